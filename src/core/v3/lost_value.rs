//! Transactions that need a value which is damaged in its snapshot file.
//!
//! The checksum of a value is in memory. It shows that an operand differs from the value, and an operand that matches the
//! checksum is a copy of the value, just like bytes from the disk or from another member. Only the order of a different operand
//! is unknown without the value.

use ringd_storage::payload::v3::{Compare, Op, Operand, Relation, Txn};

use super::Mvcc;
use super::key_value::KeyValue;
use super::needed::NeededValues;
use super::progress::{PartialOperation, UnfinishedCommand};

/// How the unfinished command continues without a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WithoutValue {
    SameResponse,
    /// The command has its usual effect, but its reads are skipped.
    NoResponse,
}

/// The first result of `visit` for the comparisons of a transaction and of all nested ones that compare the value of `key`.
fn find_in_comparisons<T>(txn: &Txn<'_>, key: &[u8], visit: &impl Fn(Relation, &[u8]) -> Option<T>) -> Option<T> {
    let of_compare = |compare: &Compare<'_>| match compare.operand {
        Operand::Value(operand) if compare.range.contains(key) => visit(compare.relation, operand),
        _ => None,
    };
    let of_op = |op: &Op<'_>| if let Op::Txn(nested) = op { find_in_comparisons(nested, key, visit) } else { None };
    txn.compares.iter().find_map(of_compare).or_else(|| txn.success.iter().chain(&txn.failure).find_map(of_op))
}

/// Whether a transaction may compare the order of the value of `kv`.
pub(crate) fn orders_by_value(txn: &Txn<'_>, kv: &KeyValue) -> bool {
    let is_order = |relation, _: &[u8]| matches!(relation, Relation::Greater | Relation::Less).then_some(());
    find_in_comparisons(txn, kv.key(), &is_order).is_some()
}

impl Mvcc {
    /// Whether `kv` is the newest version of its key.
    pub(crate) fn is_current(&self, kv: &KeyValue) -> bool {
        self.get(kv.key(), self.revision).is_some_and(|current| current.is_same_version(kv))
    }

    /// Lets the unfinished command continue without the value of `kv`. Returns `None` if its effect depends on the value.
    pub(crate) fn continue_without(&mut self, kv: &KeyValue) -> Option<WithoutValue> {
        let Some(UnfinishedCommand::Txn(bytes, running)) = &mut self.unfinished else { return None };
        if matches!(running.operation, PartialOperation::Range(_)) {
            (running.is_awaited, running.needed) = (false, NeededValues::default());
            return Some(WithoutValue::NoResponse);
        }

        let txn = Txn::decode_trusted(bytes).expect("the transaction was encoded when it was interrupted");
        let whole = find_in_comparisons(&txn, kv.key(), &|_, operand| kv.with_value(operand))?;
        running.needed.provide([(kv.clone(), whole)]);
        Some(WithoutValue::SameResponse)
    }

    /// Ends the unfinished command, which waits for a value to compare, without an effect.
    pub(crate) fn skip_unfinished(&mut self) {
        let Some(UnfinishedCommand::Txn(_, running)) = self.unfinished.take() else {
            panic!("only transactions wait for values");
        };
        assert_eq!(running.changes.count, 0, "all comparisons precede the first write");
    }
}
