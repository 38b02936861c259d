//! Requests of the KV service. Keys and values are borrowed from the received message. Requests that can't succeed in any
//! state of the key space are rejected here, before they are proposed.

use ringd_storage::payload::v3::{Range, SortOrder, SortTarget, TXN_DEPTH_MAX, Txn, Write};

use super::proto::{FieldValue, read};
use super::status::{self, Code, Status};
use crate::core::v3::check;
use crate::core::v3::request::{Meaningless, Rules, read_delete, read_put, read_range, read_txn};

/// The limit for all comparisons and operations of a transaction and its nested ones is at least this multiple of the limit for a
/// single list. etcd has no such limit, but nested lists could multiply until a request blocks all others.
const NESTED_OPS_FACTOR: usize = 32;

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
    let request = read_query(message)?;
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
    checked(Write::Put(read_put::<ClientRules>(message)?), 0)
}

/// Reads a request of `KV.DeleteRange`.
pub fn delete_range(message: &[u8]) -> Result<Write<'_>, Status> {
    checked(Write::DeleteRange(read_delete::<ClientRules>(message)?), 0)
}

/// Reads a request of `KV.Txn`. `ops_max` limits the number of comparisons, and of operations in each branch.
pub fn txn(message: &[u8], ops_max: usize) -> Result<Txn<'_>, Status> {
    // This suffices for all that etcd accepts with one level of nesting.
    let mut left = ops_max.saturating_mul(ops_max.saturating_mul(2).max(NESTED_OPS_FACTOR));
    match checked(Write::Txn(read_txn::<ClientRules>(message, 0, &mut left)?), ops_max)? {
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
                    1 => are_serializable &= read_query(request.bytes()?)?.is_serializable,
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

fn read_query(message: &[u8]) -> Result<RangeQuery<'_>, Status> {
    read_range::<ClientRules>(message).map(|(range, is_serializable)| RangeQuery { range, is_serializable })
}

/// Rejects the requests without a meaning that etcd rejects before its log.
struct ClientRules;

impl Rules for ClientRules {
    type Error = Status;

    const DEPTH_MAX: usize = TXN_DEPTH_MAX;
    const TOO_LARGE: Status = status::TOO_MANY_OPS;

    fn read<'a>(message: &'a [u8], take: impl FnMut(u32, FieldValue<'a>) -> Result<(), Status>) -> Result<(), Status> {
        read(message, take)
    }

    fn check(part: Meaningless) -> Result<(), Status> {
        Err(match part {
            Meaningless::Sort => status::INVALID_SORT,
            // These are etcd's words for a missing operation.
            Meaningless::EmptyOperation => status::KEY_NOT_FOUND,
        })
    }
}
