//! Results and errors of requests to the v3 key space. The API layer adds status codes and messages.

use ringd_storage::ids::{LeaseId, Revision};

use super::auth::AuthStoreRejection;
use super::key_value::KeyValue;
use super::pinned::PinnedRange;
use crate::step::Step;

/// The result of a request, or of one operation in a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Response {
    /// The newest revision that the request has seen, including its own.
    pub revision: Revision,
    pub body: Body,
}

impl Response {
    /// The versions whose values are necessary for the response and not in memory.
    pub fn versions_on_disk(&mut self) -> Vec<&mut KeyValue> {
        let mut found = Vec::new();
        self.body.versions_on_disk(&mut found);
        found
    }

    /// Frees up to `left` keys of the response, and reduces `left` accordingly, because freeing many keys at once takes too
    /// long.
    pub fn free_step(&mut self, left: &mut usize) -> Step {
        let kvs = match &mut self.body {
            Body::Range(result) => &mut result.kvs,
            Body::DeleteRange { prevs, .. } => prevs,
            Body::Txn { responses, .. } => {
                return Step::done_if(responses.iter_mut().all(|response| response.free_step(left).is_done()));
            }
            _ => return Step::Done,
        };
        let gone = kvs.len().min(*left);
        kvs.truncate(kvs.len() - gone);
        *left -= gone;
        Step::done_if(kvs.is_empty())
    }
}

/// The part of a response that depends on the type of the request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Body {
    Range(RangeResult),
    /// A long range, only after [`Mvcc::pin_ranges_above`](super::Mvcc::pin_ranges_above) or from
    /// [`Mvcc::pin_range`](super::Mvcc::pin_range).
    PinnedRange(PinnedRange),
    Put {
        /// The previous value, if it existed and was requested.
        prev: Option<KeyValue>,
    },
    DeleteRange {
        /// Number of deleted keys.
        deleted: u64,
        /// The deleted keys in order, if requested.
        prevs: Vec<KeyValue>,
    },
    Txn {
        /// Whether all comparisons were true.
        succeeded: bool,
        /// One response per operation of the executed branch.
        responses: Vec<Response>,
    },
    Compact,
    LeaseGrant {
        id: LeaseId,
        /// In seconds.
        ttl: u64,
    },
    LeaseRevoke,
    /// Leases have expired. No client waits for this response.
    LeaseExpire,
    /// The remaining time of leases was recorded. No client waits for this response.
    LeaseCheckpoint,
    LeaseRenew {
        /// In seconds.
        ttl: u64,
    },
    /// Users, roles or the status of authentication have changed.
    Auth,
    /// A login in etcd's format, which has this token instead of the proposed one.
    Token(Box<str>),
}

impl Body {
    fn versions_on_disk<'a>(&'a mut self, found: &mut Vec<&'a mut KeyValue>) {
        let is_missing = |kv: &&mut KeyValue| !kv.is_in_memory();
        match self {
            Self::Range(result) if !result.keys_only => found.extend(result.kvs.iter_mut().filter(is_missing)),
            Self::Put { prev } => found.extend(prev.iter_mut().filter(is_missing)),
            Self::DeleteRange { prevs, .. } => found.extend(prevs.iter_mut().filter(is_missing)),
            Self::Txn { responses, .. } => {
                responses.iter_mut().for_each(|response| response.body.versions_on_disk(found));
            }
            _ => {}
        }
    }
}

/// The result of a range request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RangeResult {
    /// The keys after sorting, filters and the limit.
    pub kvs: Vec<KeyValue>,
    /// Number of keys in the range, regardless of filters and the limit.
    pub count: u64,
    /// Whether the limit has removed keys.
    pub more: bool,
    /// Whether the response omits values and leases ([`KeyValue::write_without_value`]).
    pub keys_only: bool,
}

/// The reason why a request has failed, without any effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rejection {
    Compacted,
    FutureRevision,
    LeaseNotFound,
    LeaseExists,
    LeaseTtlTooLarge,
    /// The request keeps the value or the lease of a key that doesn't exist.
    KeyNotFound,
    /// The request has an empty key.
    KeyMissing,
    /// The request has both `ignore_value` and a value.
    ValueProvided,
    /// The request has both `ignore_lease` and a lease.
    LeaseProvided,
    /// A transaction writes a key twice.
    DuplicateKey,
    /// A transaction has too many comparisons or operations, or its nesting is too deep.
    TooManyOps,
    /// The range of a watch can't contain any keys.
    EmptyRange,
    /// The client has no permission, or a change of users and roles is invalid.
    Auth(AuthStoreRejection),
    /// An entry in etcd's format has followed the alarm NOSPACE.
    NoSpace,
    /// An entry in etcd's format has followed the alarm CORRUPT.
    Corrupt,
}
