//! Requests of the KV service. Keys and values are borrowed from the received message. Requests that can't succeed in any
//! state of the key space are rejected here, before they are proposed.

use ringd_storage::ids::LeaseId;
use ringd_storage::payload::v3::{
    Compare, DeleteRange, KeyRange, Op, Operand, Put, Range, Relation, SortOrder, SortTarget, TXN_DEPTH_MAX, Txn, Write,
};

use super::proto::{FieldValue, read};
use super::status::{self, Code, Status};
use crate::core::v3::check;

/// The limit for all comparisons and operations of a transaction and its nested ones, as a multiple of the limit for a single
/// list. etcd has no such limit, but nested lists could multiply until a request blocks all others.
const NESTED_OPS_FACTOR: usize = 32;

const NO_KEYS: KeyRange<'static> = KeyRange { key: b"", end: b"" };

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RangeQuery<'a> {
    pub range: Range<'a>,
    /// Any member may answer from its own state, which may be behind.
    pub is_serializable: bool,
}

/// Reads a request of `KV.Range`.
///
/// # Errors
/// The message is malformed, or can't succeed. The same applies to the functions below.
pub fn range(message: &[u8]) -> Result<RangeQuery<'_>, Status> {
    let request = read_range(message)?;
    if request.range.range.key.is_empty() { Err(status::KEY_MISSING) } else { Ok(request) }
}

/// Reads a request of `KV.RangeStream`, which supports fewer options than `KV.Range`. As in etcd, a sort target without
/// an order is accepted, and stands for ascending order.
pub fn range_stream(message: &[u8]) -> Result<RangeQuery<'_>, Status> {
    let request = range(message)?;
    let range = &request.range;
    if range.order.is_some() && (range.order, range.target) != (Some(SortOrder::Ascend), SortTarget::Key) {
        return Err(Status::fixed(Code::Unimplemented, "RangeStream does not support custom sort orders"));
    }
    let filters =
        [range.min_mod_revision, range.max_mod_revision, range.min_create_revision, range.max_create_revision];
    if filters != [0; 4] {
        return Err(Status::fixed(Code::Unimplemented, "RangeStream does not support revision filters"));
    }
    Ok(request)
}

/// Reads a request of `KV.Put`.
pub fn put(message: &[u8]) -> Result<Write<'_>, Status> {
    checked(Write::Put(read_put(message)?), 0)
}

/// Reads a request of `KV.DeleteRange`.
pub fn delete_range(message: &[u8]) -> Result<Write<'_>, Status> {
    checked(Write::DeleteRange(read_delete(message)?), 0)
}

/// Reads a request of `KV.Txn`. `ops_max` limits the number of comparisons, and of operations in each branch.
pub fn txn(message: &[u8], ops_max: usize) -> Result<Txn<'_>, Status> {
    let mut left = ops_max.saturating_mul(NESTED_OPS_FACTOR);
    match checked(Write::Txn(read_txn(message, 0, &mut left)?), ops_max)? {
        Write::Txn(txn) => Ok(txn),
        _ => unreachable!("`checked` returns the given write"),
    }
}

/// Whether a request of `KV.Txn` has operations, and all of them are serializable reads. As in etcd, a nested transaction
/// doesn't count as one.
pub fn is_serializable_txn(message: &[u8]) -> Result<bool, Status> {
    let (mut has_operations, mut are_serializable) = (false, true);
    read::<Status>(message, |field, operation| {
        if matches!(field, 2 | 3) {
            has_operations = true;
            read::<Status>(operation.bytes()?, |kind, request| {
                match kind {
                    1 => are_serializable &= read_range(request.bytes()?)?.is_serializable,
                    2..=4 => are_serializable = false,
                    _ => {}
                }
                Ok(())
            })?;
        }
        Ok(())
    })?;
    Ok(has_operations && are_serializable)
}

/// Reads a request of `KV.Compact`. The field `physical` makes no difference here.
pub fn compact(message: &[u8]) -> Result<Write<'_>, Status> {
    let mut revision = 0;
    read::<Status>(message, |field, value| {
        if field == 1 {
            revision = value.int()?;
        }
        Ok(())
    })?;
    Ok(Write::Compact { revision })
}

fn checked(write: Write<'_>, ops_max: usize) -> Result<Write<'_>, Status> {
    check(&write, ops_max)?;
    Ok(write)
}

fn read_range(message: &[u8]) -> Result<RangeQuery<'_>, Status> {
    let (mut range, mut is_serializable) = (Range::new(NO_KEYS), false);
    read(message, |field, value| {
        match field {
            1 => range.range.key = value.bytes()?,
            2 => range.range.end = value.bytes()?,
            3 => range.limit = value.int()?,
            4 => range.revision = value.int()?,
            5 => {
                range.order = match value.choice()? {
                    0 => None,
                    1 => Some(SortOrder::Ascend),
                    2 => Some(SortOrder::Descend),
                    _ => return Err(status::INVALID_SORT),
                };
            }
            6 => {
                range.target = match value.choice()? {
                    0 => SortTarget::Key,
                    1 => SortTarget::Version,
                    2 => SortTarget::CreateRevision,
                    3 => SortTarget::ModRevision,
                    4 => SortTarget::Value,
                    _ => return Err(status::INVALID_SORT),
                };
            }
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
    Ok(RangeQuery { range, is_serializable })
}

fn read_put(message: &[u8]) -> Result<Put<'_>, Status> {
    let mut put = Put::new(b"", b"");
    read::<Status>(message, |field, value| {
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

fn read_delete(message: &[u8]) -> Result<DeleteRange<'_>, Status> {
    let mut delete = DeleteRange { range: NO_KEYS, prev_kv: false };
    read::<Status>(message, |field, value| {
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
fn read_txn<'a>(message: &'a [u8], depth: usize, left: &mut usize) -> Result<Txn<'a>, Status> {
    if depth >= TXN_DEPTH_MAX {
        return Err(status::TOO_MANY_OPS);
    }
    let mut txn = Txn::default();
    read(message, |field, value| {
        *left = left.checked_sub(1).ok_or(status::TOO_MANY_OPS)?;
        match field {
            1 => txn.compares.push(compare(value.bytes()?)?),
            2 => txn.success.push(operation(value.bytes()?, depth, left)?),
            3 => txn.failure.push(operation(value.bytes()?, depth, left)?),
            _ => {}
        }
        Ok::<_, Status>(())
    })?;
    Ok(txn)
}

/// Reads a `RequestOp`. If it has several operations, the last one counts.
fn operation<'a>(message: &'a [u8], depth: usize, left: &mut usize) -> Result<Op<'a>, Status> {
    let mut operation = None;
    read::<Status>(message, |field, value| {
        operation = match field {
            1 => Some(Op::Range(read_range(value.bytes()?)?.range)),
            2 => Some(Op::Put(read_put(value.bytes()?)?)),
            3 => Some(Op::DeleteRange(read_delete(value.bytes()?)?)),
            4 => Some(Op::Txn(read_txn(value.bytes()?, depth + 1, left)?)),
            _ => return Ok(()),
        };
        Ok(())
    })?;
    // These are etcd's words for a missing operation.
    operation.ok_or(status::KEY_NOT_FOUND)
}

/// Reads a `Compare`. If the value is of another kind than the target, the target is compared with zero or an empty value.
fn compare(message: &[u8]) -> Result<Compare<'_>, Status> {
    let (mut range, mut relation, mut target, mut operand) = (NO_KEYS, Relation::Equal, 0, (0, FieldValue::Number(0)));
    read(message, |field, value| {
        match field {
            1 => {
                relation = match value.choice()? {
                    0 => Relation::Equal,
                    1 => Relation::Greater,
                    2 => Relation::Less,
                    3 => Relation::NotEqual,
                    // etcd treats an unknown comparison as true. ringd rejects it, because its meaning is undefined.
                    other => return Err(unknown("compare result", other)),
                };
            }
            2 => target = value.choice()?,
            3 => range.key = value.bytes()?,
            4 | 5 | 6 | 8 => operand = (field, FieldValue::Number(value.int()?.cast_unsigned())),
            7 => operand = (field, FieldValue::Bytes(value.bytes()?)),
            64 => range.end = value.bytes()?,
            _ => {}
        }
        Ok(())
    })?;

    let number = |of: u32| if operand.0 == of { operand.1.int().unwrap_or(0) } else { 0 };
    let operand = match target {
        0 => Operand::Version(number(4)),
        1 => Operand::CreateRevision(number(5)),
        2 => Operand::ModRevision(number(6)),
        3 => Operand::Value(operand.1.bytes().unwrap_or_default()),
        4 => Operand::Lease(number(8)),
        other => return Err(unknown("compare target", other)),
    };
    Ok(Compare { range, relation, operand })
}

fn unknown(what: &str, number: i32) -> Status {
    Status::new(Code::InvalidArgument, format!("etcdserver: unknown {what} {number}"))
}
