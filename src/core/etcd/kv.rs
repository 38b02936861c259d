//! Requests of the KV service in etcd's log, in both directions.
//!
//! Unlike a request of a client, a request in the log can't be refused. Unknown values of enums are replaced by known ones
//! that have the same effect in etcd.

use ringd_storage::ids::LeaseId;
use ringd_storage::payload::protobuf::{
    FieldValue, Malformed, number_tag, push_bytes, push_message, push_nested, push_number, push_varint,
};
use ringd_storage::payload::v3::{
    Compare, DeleteRange, KeyRange, Op, Operand, Put, Range, Relation, SortOrder, SortTarget, Txn,
};

use super::fields::{Message, fields, push_field};

/// How deep transactions may be nested, so that the stack can't overflow. etcd's limit is `--max-txn-ops`, 128 by default.
const DEPTH_MAX: usize = 1024;

// The position of a value is its number in the protocol.
const ORDERS: [Option<SortOrder>; 3] = [None, Some(SortOrder::Ascend), Some(SortOrder::Descend)];
const TARGETS: [SortTarget; 5] =
    [SortTarget::Key, SortTarget::Version, SortTarget::CreateRevision, SortTarget::ModRevision, SortTarget::Value];
const RELATIONS: [Relation; 4] = [Relation::Equal, Relation::Greater, Relation::Less, Relation::NotEqual];

const COMPARE_RANGE_END: u32 = 64;

fn value_of<T: Copy>(values: &[T], number: i32) -> Option<T> {
    values.get(usize::try_from(number).ok()?).copied()
}

fn number_of<T: PartialEq>(values: &[T], value: &T) -> u64 {
    values.iter().position(|known| known == value).expect("the list is complete") as u64
}

pub(super) fn read_put(message: &[u8]) -> Result<Put<'_>, Malformed> {
    let put = Message::<6>::read(message)?;
    Ok(Put {
        key: put.bytes(1)?,
        value: put.bytes(2)?,
        lease: LeaseId::new(put.int(3)?),
        prev_kv: put.flag(4)?,
        ignore_value: put.flag(5)?,
        ignore_lease: put.flag(6)?,
    })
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

pub(super) fn read_delete(message: &[u8]) -> Result<DeleteRange<'_>, Malformed> {
    let delete = Message::<3>::read(message)?;
    Ok(DeleteRange { range: KeyRange { key: delete.bytes(1)?, end: delete.bytes(2)? }, prev_kv: delete.flag(3)? })
}

pub(super) fn push_delete(out: &mut Vec<u8>, field: u8, delete: &DeleteRange<'_>) {
    push_nested(out, field, 0, |out| {
        push_bytes(out, 1, delete.range.key);
        push_bytes(out, 2, delete.range.end);
        push_number(out, 3, delete.prev_kv.into());
    });
}

fn read_range(message: &[u8]) -> Result<Range<'_>, Malformed> {
    let range = Message::<13>::read(message)?;
    Ok(Range {
        range: KeyRange { key: range.bytes(1)?, end: range.bytes(2)? },
        limit: range.int(3)?,
        revision: range.int(4)?,
        order: value_of(&ORDERS, range.choice(5)?).flatten(),
        target: value_of(&TARGETS, range.choice(6)?).unwrap_or(SortTarget::Key),
        keys_only: range.flag(8)?,
        count_only: range.flag(9)?,
        min_mod_revision: range.int(10)?,
        max_mod_revision: range.int(11)?,
        min_create_revision: range.int(12)?,
        max_create_revision: range.int(13)?,
    })
}

fn push_range(out: &mut Vec<u8>, field: u8, range: &Range<'_>) {
    push_nested(out, field, 0, |out| {
        push_bytes(out, 1, range.range.key);
        push_bytes(out, 2, range.range.end);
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

fn read_compare(message: &[u8]) -> Result<Compare<'_>, Malformed> {
    let compare = Message::<8>::read(message)?;
    let end = fields(message).flatten().filter(|(number, _)| *number == COMPARE_RANGE_END).last();
    let range = KeyRange { key: compare.bytes(3)?, end: end.map_or(Ok(&[][..]), |(_, end)| end.bytes())? };
    let operand = match compare.choice(2)? {
        0 => Some(Operand::Version(compare.int(4)?)),
        1 => Some(Operand::CreateRevision(compare.int(5)?)),
        2 => Some(Operand::ModRevision(compare.int(6)?)),
        3 => Some(Operand::Value(compare.bytes(7)?)),
        4 => Some(Operand::Lease(compare.int(8)?)),
        _ => None,
    };

    // In etcd, an unknown relation holds, except for the value of a missing key. An unknown target equals any operand.
    let (relation, operand) = match (value_of(&RELATIONS, compare.choice(1)?), operand) {
        (Some(relation), Some(operand)) => (relation, operand),
        (None, Some(Operand::Value(_))) => (Relation::Greater, Operand::Version(0)),
        (None | Some(Relation::Equal), _) => (Relation::Greater, Operand::Version(-1)),
        (Some(_), None) => (Relation::Less, Operand::Version(0)),
    };
    Ok(Compare { range, relation, operand })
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
            push_field(out, COMPARE_RANGE_END, |out| out.extend_from_slice(compare.range.end));
        }
    });
}

/// Reads a transaction that is nested in `depth` others.
pub(super) fn read_txn(message: &[u8], depth: usize) -> Result<Txn<'_>, Malformed> {
    if depth >= DEPTH_MAX {
        return Err(Malformed("transactions are nested too deeply"));
    }

    let mut txn = Txn::default();
    let mut nested = Vec::new();
    read_outer_txn(message, &mut txn, &mut nested)?;

    // Only this small function is recursive, which saves stack space.
    let mut nested = nested.into_iter();
    for operation in txn.success.iter_mut().chain(&mut txn.failure) {
        if let Op::Txn(inner) = operation {
            *inner = read_txn(nested.next().expect("each nested transaction has a message"), depth + 1)?;
        }
    }
    Ok(txn)
}

/// Reads a transaction, but leaves nested ones empty. Appends their messages to `nested`, those of `success` first.
#[inline(never)]
fn read_outer_txn<'a>(message: &'a [u8], txn: &mut Txn<'a>, nested: &mut Vec<&'a [u8]>) -> Result<(), Malformed> {
    let mut in_failure = Vec::new();
    for field in fields(message) {
        match field? {
            (1, value) => txn.compares.push(read_compare(value.bytes()?)?),
            (2, value) => txn.success.extend(read_operation(value, nested)?),
            (3, value) => txn.failure.extend(read_operation(value, &mut in_failure)?),
            _ => {}
        }
    }
    nested.append(&mut in_failure);
    Ok(())
}

/// `None` for an empty operation, which etcd skips.
fn read_operation<'a>(message: FieldValue<'a>, nested: &mut Vec<&'a [u8]>) -> Result<Option<Op<'a>>, Malformed> {
    let mut last = None;
    for field in fields(message.bytes()?) {
        if let (number @ 1..=4, request) = field? {
            last = Some((number, request.bytes()?));
        }
    }

    Ok(match last {
        None => None,
        Some((1, request)) => Some(Op::Range(read_range(request)?)),
        Some((2, request)) => Some(Op::Put(read_put(request)?)),
        Some((3, request)) => Some(Op::DeleteRange(read_delete(request)?)),
        Some((_, request)) => {
            nested.push(request);
            Some(Op::Txn(Txn::default()))
        }
    })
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
