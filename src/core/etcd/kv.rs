//! Requests of the KV service in etcd's log, in both directions.

use ringd_storage::payload::protobuf::{
    FieldValue, Malformed, number_tag, push_bytes, push_message, push_nested, push_number, push_varint,
};
use ringd_storage::payload::v3::{Compare, DeleteRange, KeyRange, Op, Operand, Put, Range, Txn};

use super::fields::{fields, push_field};
use crate::v3::request::{COMPARE_RANGE_END, Meaningless, ORDERS, RELATIONS, Rules, TARGETS};

/// Accepts every request that etcd has accepted.
pub(super) struct LogRules;

impl Rules for LogRules {
    type Error = Malformed;

    /// The stack can't overflow at this depth. etcd's limit is `--max-txn-ops`, 128 by default.
    const DEPTH_MAX: usize = 1024;
    const TOO_LARGE: Malformed = Malformed("transactions are nested too deeply");

    fn read<'a>(
        message: &'a [u8],
        mut take: impl FnMut(u32, FieldValue<'a>) -> Result<(), Malformed>,
    ) -> Result<(), Malformed> {
        fields(message).try_for_each(|field| field.and_then(|(number, value)| take(number, value)))
    }

    fn check(_: Meaningless) -> Result<(), Malformed> {
        Ok(())
    }
}

fn number_of<T: PartialEq>(values: &[T], value: &T) -> u64 {
    values.iter().position(|known| known == value).expect("the list is complete") as u64
}

/// Whether a range ends before its start. Whether etcd permits such a range depends on the shape of its tree of permissions.
fn is_reversed(range: &KeyRange<'_>) -> bool {
    !range.is_one() && range.limit().is_some_and(|limit| limit < range.key)
}

pub(super) fn has_reversed_range(txn: &Txn<'_>) -> bool {
    let is_in_operation = |operation: &Op<'_>| match operation {
        Op::Range(Range { range, .. }) | Op::DeleteRange(DeleteRange { range, .. }) => is_reversed(range),
        Op::Txn(nested) => has_reversed_range(nested),
        Op::Put(_) => false,
    };
    txn.compares.iter().any(|compare| is_reversed(&compare.range))
        || txn.success.iter().chain(&txn.failure).any(is_in_operation)
}

/// A reversed range becomes the empty range at its start. For that range, both etcd and ringd require the permission for the start.
fn end_of<'a>(range: &KeyRange<'a>) -> &'a [u8] {
    if is_reversed(range) { range.key } else { range.end }
}

pub(super) fn push_put(out: &mut Vec<u8>, field: u8, put: &Put<'_>) {
    push_nested(out, field, put.key.len() + put.value.len(), |out| {
        push_bytes(out, 1, put.key);
        push_bytes(out, 2, put.value);
        push_number(out, 3, put.lease.get().cast_unsigned());
        push_number(out, 4, put.prev_kv.into());
        push_number(out, 5, put.ignore_value.into());
        push_number(out, 6, put.ignore_lease.into());
    });
}

pub(super) fn push_delete(out: &mut Vec<u8>, field: u8, delete: &DeleteRange<'_>) {
    push_nested(out, field, 0, |out| {
        push_bytes(out, 1, delete.range.key);
        push_bytes(out, 2, end_of(&delete.range));
        push_number(out, 3, delete.prev_kv.into());
    });
}

fn push_range(out: &mut Vec<u8>, field: u8, range: &Range<'_>) {
    push_nested(out, field, 0, |out| {
        push_bytes(out, 1, range.range.key);
        push_bytes(out, 2, end_of(&range.range));
        push_number(out, 3, range.limit.cast_unsigned());
        push_number(out, 4, range.revision.cast_unsigned());
        push_number(out, 5, number_of(&ORDERS, &range.order));
        push_number(out, 6, number_of(&TARGETS, &range.target));
        push_number(out, 8, range.keys_only.into());
        push_number(out, 9, range.count_only.into());
        push_number(out, 10, range.min_mod_revision.cast_unsigned());
        push_number(out, 11, range.max_mod_revision.cast_unsigned());
        push_number(out, 12, range.min_create_revision.cast_unsigned());
        push_number(out, 13, range.max_create_revision.cast_unsigned());
    });
}

fn push_compare(out: &mut Vec<u8>, field: u8, compare: &Compare<'_>) {
    let (target, number, value) = match compare.operand {
        Operand::Version(number) => (0, number, None),
        Operand::CreateRevision(number) => (1, number, None),
        Operand::ModRevision(number) => (2, number, None),
        Operand::Value(value) => (3, 0, Some(value)),
        Operand::Lease(number) => (4, number, None),
    };

    push_nested(out, field, 0, |out| {
        push_number(out, 1, number_of(&RELATIONS, &compare.relation));
        push_number(out, 2, u64::from(target));
        push_bytes(out, 3, compare.range.key);
        // The operand is a `oneof`, which is written even if it is zero or empty.
        if let Some(value) = value {
            push_message(out, 4 + target, value);
        } else {
            out.push(number_tag(4 + target));
            push_varint(out, number.cast_unsigned());
        }
        if !compare.range.is_one() {
            push_field(out, COMPARE_RANGE_END, |out| out.extend_from_slice(end_of(&compare.range)));
        }
    });
}

pub(super) fn push_txn(out: &mut Vec<u8>, field: u8, txn: &Txn<'_>) {
    push_nested(out, field, 0, |out| {
        txn.compares.iter().for_each(|compare| push_compare(out, 1, compare));
        for (branch, operations) in [(2, &txn.success), (3, &txn.failure)] {
            for operation in operations {
                push_nested(out, branch, 0, |out| match operation {
                    Op::Range(range) => push_range(out, 1, range),
                    Op::Put(put) => push_put(out, 2, put),
                    Op::DeleteRange(delete) => push_delete(out, 3, delete),
                    Op::Txn(nested) => push_txn(out, 4, nested),
                });
            }
        }
    });
}
