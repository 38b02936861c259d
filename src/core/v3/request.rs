//! Reads the requests of etcd's KV service, which come from clients and from etcd's log. Keys and values are borrowed from the
//! message.
//!
//! A request in the log can't be refused, so a value that a client must not send is replaced by one that has the same effect
//! in etcd.

use ringd_storage::ids::LeaseId;
use ringd_storage::payload::protobuf::{FieldValue, Malformed};
use ringd_storage::payload::v3::{
    Compare, DeleteRange, KeyRange, Op, Operand, Put, Range, Relation, SortOrder, SortTarget, Txn,
};

// The position of a value is its number in the protocol.
pub(crate) const ORDERS: [Option<SortOrder>; 3] = [None, Some(SortOrder::Ascend), Some(SortOrder::Descend)];
pub(crate) const TARGETS: [SortTarget; 5] =
    [SortTarget::Key, SortTarget::Version, SortTarget::CreateRevision, SortTarget::ModRevision, SortTarget::Value];
pub(crate) const RELATIONS: [Relation; 4] = [Relation::Equal, Relation::Greater, Relation::Less, Relation::NotEqual];

pub(crate) const COMPARE_RANGE_END: u32 = 64;

const NO_KEYS: KeyRange<'static> = KeyRange { key: b"", end: b"" };

/// A part of a well-formed request that has no meaning.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Meaningless {
    Sort,
    EmptyOperation,
}

/// What a source of requests accepts.
pub trait Rules {
    type Error: From<Malformed>;

    /// How deep transactions may be nested.
    const DEPTH_MAX: usize;
    /// The error for a transaction that is nested too deeply, or has too many operations.
    const TOO_LARGE: Self::Error;

    /// Calls `take` with the number and the value of each field.
    fn read<'a>(
        message: &'a [u8],
        take: impl FnMut(u32, FieldValue<'a>) -> Result<(), Self::Error>,
    ) -> Result<(), Self::Error>;

    /// Refuses a request, or lets it have the effect that it has in etcd.
    fn check(part: Meaningless) -> Result<(), Self::Error>;
}

fn value_of<T: Copy>(values: &[T], number: i32) -> Option<T> {
    values.get(usize::try_from(number).ok()?).copied()
}

/// An unknown order or target counts as the first one.
fn sort_choice<R: Rules, T: Copy>(values: &[T], field: FieldValue<'_>) -> Result<T, R::Error> {
    value_of(values, field.choice()?).map_or_else(|| R::check(Meaningless::Sort).map(|()| values[0]), Ok)
}

/// Also returns whether the read is serializable.
pub fn read_range<R: Rules>(message: &[u8]) -> Result<(Range<'_>, bool), R::Error> {
    let (mut range, mut is_serializable) = (Range::new(NO_KEYS), false);
    R::read(message, |field, value| {
        match field {
            1 => range.range.key = value.bytes()?,
            2 => range.range.end = value.bytes()?,
            3 => range.limit = value.int()?,
            4 => range.revision = value.int()?,
            5 => range.order = sort_choice::<R, _>(&ORDERS, value)?,
            6 => range.target = sort_choice::<R, _>(&TARGETS, value)?,
            7 => is_serializable = value.flag()?,
            8 => range.keys_only = value.flag()?,
            9 => range.count_only = value.flag()?,
            10 => range.min_mod_revision = value.int()?,
            11 => range.max_mod_revision = value.int()?,
            12 => range.min_create_revision = value.int()?,
            13 => range.max_create_revision = value.int()?,
            _ => {}
        }
        Ok(())
    })?;
    Ok((range, is_serializable))
}

pub fn read_put<R: Rules>(message: &[u8]) -> Result<Put<'_>, R::Error> {
    let mut put = Put::new(b"", b"");
    R::read(message, |field, value| {
        match field {
            1 => put.key = value.bytes()?,
            2 => put.value = value.bytes()?,
            3 => put.lease = LeaseId::new(value.int()?),
            4 => put.prev_kv = value.flag()?,
            5 => put.ignore_value = value.flag()?,
            6 => put.ignore_lease = value.flag()?,
            _ => {}
        }
        Ok(())
    })?;
    Ok(put)
}

pub fn read_delete<R: Rules>(message: &[u8]) -> Result<DeleteRange<'_>, R::Error> {
    let mut delete = DeleteRange { range: NO_KEYS, prev_kv: false };
    R::read(message, |field, value| {
        match field {
            1 => delete.range.key = value.bytes()?,
            2 => delete.range.end = value.bytes()?,
            3 => delete.prev_kv = value.flag()?,
            _ => {}
        }
        Ok(())
    })?;
    Ok(delete)
}

/// Reads a `TxnRequest` that is nested in `depth` others. `left` is the remaining number of comparisons and operations.
pub fn read_txn<'a, R: Rules>(message: &'a [u8], depth: usize, left: &mut usize) -> Result<Txn<'a>, R::Error> {
    if depth >= R::DEPTH_MAX {
        return Err(R::TOO_LARGE);
    }

    let (mut txn, mut nested) = (Txn::default(), Vec::new());
    read_outer_txn::<R>(message, &mut txn, &mut nested, left)?;

    // Only this small function is recursive, which saves stack space.
    let mut nested = nested.into_iter();
    for operation in txn.success.iter_mut().chain(&mut txn.failure) {
        if let Op::Txn(inner) = operation {
            *inner = read_txn::<R>(nested.next().expect("each nested transaction has a message"), depth + 1, left)?;
        }
    }
    Ok(txn)
}

/// Reads a transaction, but leaves nested ones empty. Appends their messages to `nested`, those of `success` first.
#[inline(never)]
fn read_outer_txn<'a, R: Rules>(
    message: &'a [u8],
    txn: &mut Txn<'a>,
    nested: &mut Vec<&'a [u8]>,
    left: &mut usize,
) -> Result<(), R::Error> {
    let mut in_failure = Vec::new();
    R::read(message, |field, value| {
        *left = left.checked_sub(1).ok_or(R::TOO_LARGE)?;
        match field {
            1 => txn.compares.push(read_compare::<R>(value.bytes()?)?),
            2 => txn.success.extend(read_operation::<R>(value.bytes()?, nested)?),
            3 => txn.failure.extend(read_operation::<R>(value.bytes()?, &mut in_failure)?),
            _ => {}
        }
        Ok(())
    })?;
    nested.append(&mut in_failure);
    Ok(())
}

/// Reads a `RequestOp`. If it has several operations, the last one counts. etcd skips it if it has none.
fn read_operation<'a, R: Rules>(message: &'a [u8], nested: &mut Vec<&'a [u8]>) -> Result<Option<Op<'a>>, R::Error> {
    let (mut operation, mut inner) = (None, &[][..]);
    R::read(message, |field, value| {
        match field {
            1 => operation = Some(Op::Range(read_range::<R>(value.bytes()?)?.0)),
            2 => operation = Some(Op::Put(read_put::<R>(value.bytes()?)?)),
            3 => operation = Some(Op::DeleteRange(read_delete::<R>(value.bytes()?)?)),
            4 => (operation, inner) = (Some(Op::Txn(Txn::default())), value.bytes()?),
            _ => {}
        }
        Ok(())
    })?;

    match operation {
        None => R::check(Meaningless::EmptyOperation)?,
        Some(Op::Txn(_)) => nested.push(inner),
        Some(_) => {}
    }
    Ok(operation)
}

/// Reads a `Compare`. If the value is of another kind than the target, the target is compared with zero or an empty value.
fn read_compare<R: Rules>(message: &[u8]) -> Result<Compare<'_>, R::Error> {
    let (mut range, mut relation, mut target, mut operand) =
        (NO_KEYS, Some(Relation::Equal), 0, (0, FieldValue::Number(0)));
    R::read(message, |field, value| {
        match field {
            1 => relation = value_of(&RELATIONS, value.choice()?),
            2 => target = value.choice()?,
            3 => range.key = value.bytes()?,
            4 | 5 | 6 | 8 => operand = (field, FieldValue::Number(value.int()?.cast_unsigned())),
            7 => operand = (field, FieldValue::Bytes(value.bytes()?)),
            COMPARE_RANGE_END => range.end = value.bytes()?,
            _ => {}
        }
        Ok(())
    })?;

    let number = |of: u32| if operand.0 == of { operand.1.int().unwrap_or(0) } else { 0 };
    let operand = match target {
        0 => Some(Operand::Version(number(4))),
        1 => Some(Operand::CreateRevision(number(5))),
        2 => Some(Operand::ModRevision(number(6))),
        3 => Some(Operand::Value(operand.1.bytes().unwrap_or_default())),
        4 => Some(Operand::Lease(number(8))),
        _ => None,
    };

    // In etcd, an unknown relation holds, except for the value of a missing key. An unknown target equals any operand.
    let (relation, operand) = match (relation, operand) {
        (Some(relation), Some(operand)) => (relation, operand),
        (None, Some(Operand::Value(_))) => (Relation::Greater, Operand::Version(0)),
        (None | Some(Relation::Equal), _) => (Relation::Greater, Operand::Version(-1)),
        (Some(_), None) => (Relation::Less, Operand::Version(0)),
    };
    Ok(Compare { range, relation, operand })
}
