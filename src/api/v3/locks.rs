//! The Lock and Election services. Each client that wants a lock, or wants to lead, creates a key below the name of the lock or
//! election. The client with the oldest key has the lock, or leads.
//!
//! The keys equal those of etcd's client library, so that its users and those of this service can share locks.

use ringd_storage::ids::{LeaseId, Revision};
use ringd_storage::payload::v3::{
    Compare, DeleteRange, KeyRange, Op, Operand, Put, Range, Relation, SortOrder, SortTarget, Txn, Write,
};

use super::proto::{Malformed, push_bytes, push_message, push_nested, push_number, read};
use super::response::Origin;
use super::rpc::Method;
use super::status::{self, Code, Status};
use crate::core::v3::{Body, KeyValue, Rejection, Response};

pub use super::compat::write;
#[doc(hidden)]
pub use crate::compat::api_v3_locks::*;

/// The keys below the name of a lock or election.
#[derive(Clone, Debug)]
pub struct LockQueue {
    prefix: Vec<u8>,
    end: Vec<u8>,
}

impl LockQueue {
    #[must_use]
    pub fn named(name: &[u8]) -> Self {
        Self { prefix: [name, b"/"].concat(), end: [name, b"0"].concat() }
    }

    /// The range of all keys in the queue.
    pub fn keys(&self) -> KeyRange<'_> {
        KeyRange { key: &self.prefix, end: &self.end }
    }

    /// A query for the oldest key.
    pub fn first(&self) -> Range<'_> {
        let order = Some(SortOrder::Ascend);
        Range { target: SortTarget::CreateRevision, order, limit: 1, ..Range::new(self.keys()) }
    }

    /// A query for the youngest key that was created before a revision.
    #[must_use]
    pub fn last_before(&self, created: Revision) -> Range<'_> {
        let max_create_revision = created.get().cast_signed() - 1;
        Range { order: Some(SortOrder::Descend), max_create_revision, ..self.first() }
    }
}

/// A client's key in the queue of a lock or election.
#[derive(Clone, Debug)]
pub struct LockEntry {
    pub queue: LockQueue,
    /// The prefix of the queue, and the lease's id in hexadecimal form.
    pub key: Vec<u8>,
    /// The key is deleted when this lease ends.
    pub lease: LeaseId,
    /// The value that a candidate proclaims.
    value: Vec<u8>,
    /// The name of the election, or `None` for a lock.
    election: Option<Vec<u8>>,
}

/// The position of an entry when it was created or found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LockPosition {
    pub created: Revision,
    pub is_first: bool,
    /// The revision in the header of the answer to `Campaign`. If the same transaction has replaced the value of an existing key,
    /// this is the revision before, as in etcd.
    pub revision: Revision,
}

impl LockEntry {
    /// Reads a request of `Lock` or `Campaign`. A request without a lease gets the lease `fresh`, which the caller must create.
    ///
    /// # Errors
    /// The message is malformed.
    pub(crate) fn parse(method: Method, message: &[u8], fresh: LeaseId) -> Result<Self, Status> {
        let (mut name, mut lease, mut value) = (&b""[..], LeaseId::NONE, &b""[..]);
        read::<Status>(message, |field, got| {
            match field {
                1 => name = got.bytes()?,
                2 => lease = LeaseId::new(got.int()?),
                3 => value = got.bytes()?,
                _ => {}
            }
            Ok(())
        })?;
        if lease == LeaseId::NONE {
            lease = fresh;
        }
        let queue = LockQueue::named(name);
        let sign = if lease.get() < 0 { "-" } else { "" };
        let key = [&queue.prefix, format!("{sign}{:x}", lease.get().unsigned_abs()).as_bytes()].concat();
        let election = (method == Method::Campaign).then(|| name.to_vec());
        let value = if election.is_some() { value.to_vec() } else { Vec::new() };
        Ok(Self { queue, key, lease, value, election })
    }

    fn put(&self) -> Op<'_> {
        Op::Put(Put { lease: self.lease, ..Put::new(&self.key, &self.value) })
    }

    /// A transaction that creates the key. If the key exists under the same lease, a candidate proclaims its new value.
    pub fn take(&self) -> Write<'_> {
        let differs = Compare {
            range: KeyRange::one(&self.key),
            relation: Relation::NotEqual,
            operand: Operand::Value(&self.value),
        };
        let proclaim = || Txn { compares: vec![differs], success: vec![self.put()], failure: Vec::new() };
        self.create_or(self.election.is_some().then(proclaim))
    }

    /// Like [`LockEntry::take`], but an existing key gets a new version with the same content.
    pub(crate) fn rewrite(&self) -> Write<'_> {
        let put = Put { ignore_value: true, ignore_lease: true, ..Put::new(&self.key, b"") };
        self.create_or(Some(Txn { success: vec![Op::Put(put)], ..Txn::default() }))
    }

    fn create_or<'a>(&'a self, update: Option<Txn<'a>>) -> Write<'a> {
        let success = vec![self.put(), Op::Range(self.queue.first())];
        let mut failure = vec![Op::Range(Range::new(KeyRange::one(&self.key))), Op::Range(self.queue.first())];
        failure.extend(update.map(Op::Txn));
        Write::Txn(Txn { compares: vec![created_at(&self.key, 0)], success, failure })
    }

    /// The revision at which [`LockEntry::take`] or [`LockEntry::rewrite`] has written the key, if it has.
    pub(crate) fn written(response: &Response) -> Option<Revision> {
        let Body::Txn { succeeded, responses } = &response.body else { return None };
        (*succeeded || has_updated(responses)).then_some(response.revision)
    }

    /// Reads the result of [`LockEntry::take`]. `None` if the response doesn't have the form of such a result.
    #[must_use]
    pub fn taken(response: &Response) -> Option<LockPosition> {
        let Body::Txn { succeeded, responses } = &response.body else { return None };
        let created = |at: usize| match &responses.get(at)?.body {
            Body::Range(found) => found.kvs.first().map(|kv| kv.parts().create_revision),
            _ => None,
        };
        let own = if *succeeded { response.revision } else { created(0)? };
        let revision = Revision::new(response.revision.get() - u64::from(has_updated(responses)));
        Some(LockPosition { created: own, is_first: created(1)? == own, revision })
    }

    /// A transaction that deletes the key if its last write has this revision.
    pub(crate) fn withdraw(&self, written: Revision) -> Write<'_> {
        self.delete_if(Operand::ModRevision(written.get().cast_signed()))
    }

    pub(super) fn delete_if(&self, operand: Operand<'static>) -> Write<'_> {
        let range = KeyRange::one(&self.key);
        let delete = DeleteRange { range, prev_kv: false };
        let compares = vec![Compare { range, relation: Relation::Equal, operand }];
        Write::Txn(Txn { compares, success: vec![Op::DeleteRange(delete)], failure: Vec::new() })
    }

    /// Appends the response to `Lock` or `Campaign`, once this entry is first in the queue. `now` is the current
    /// revision.
    pub fn push_won(&self, out: &mut Vec<u8>, origin: Origin, position: &LockPosition, now: Revision) {
        let Some(name) = &self.election else {
            origin.push(out, now);
            return push_bytes(out, 2, &self.key);
        };
        origin.push(out, position.revision);
        push_nested(out, 2, name.len() + self.key.len(), |out| {
            push_bytes(out, 1, name);
            push_bytes(out, 2, &self.key);
            push_number(out, 3, position.created.get());
            push_number(out, 4, self.lease.get().cast_unsigned());
        });
    }

    /// The error for a client whose key was deleted while it waited.
    pub const fn lost(&self) -> Status {
        if self.election.is_some() { status::ELECTION_NOT_LEADER } else { status::LOCK_EXPIRED }
    }
}

/// Whether the `update` of [`LockEntry::create_or`] has written the key.
fn has_updated(responses: &[Response]) -> bool {
    responses.get(2).is_some_and(|op| matches!(op.body, Body::Txn { succeeded: true, .. }))
}

const fn created_at(key: &[u8], revision: i64) -> Compare<'_> {
    Compare { range: KeyRange::one(key), relation: Relation::Equal, operand: Operand::CreateRevision(revision) }
}

/// Reads a request of `Leader` or `Observe`.
///
/// # Errors
/// The message is malformed.
pub fn election(message: &[u8]) -> Result<LockQueue, Status> {
    let mut name = &b""[..];
    read::<Malformed>(message, |field, value| {
        if field == 1 {
            name = value.bytes()?;
        }
        Ok(())
    })?;
    Ok(LockQueue::named(name))
}

/// The write for a request of `Unlock`, `Proclaim` or `Resign`.
///
/// # Errors
/// The message is malformed, or has no key or leader.
pub(crate) fn parse_write(method: Method, message: &[u8]) -> Result<Write<'_>, Status> {
    let (mut first, mut value) = (None, &b""[..]);
    read::<Status>(message, |field, got| {
        match field {
            1 => first = Some(got.bytes()?),
            2 => value = got.bytes()?,
            _ => {}
        }
        Ok(())
    })?;

    if method == Method::Unlock {
        let range = KeyRange::one(first.filter(|key| !key.is_empty()).ok_or_else(|| rejected(Rejection::KeyMissing))?);
        return Ok(Write::DeleteRange(DeleteRange { range, prev_kv: false }));
    }

    let (mut key, mut created, mut lease) = (&b""[..], 0, LeaseId::NONE);
    read::<Status>(first.ok_or(status::LEADER_MISSING)?, |field, got| {
        match field {
            2 => key = got.bytes()?,
            3 => created = got.int()?,
            4 => lease = LeaseId::new(got.int()?),
            _ => {}
        }
        Ok(())
    })?;
    if key.is_empty() {
        return Err(rejected(Rejection::KeyMissing));
    }

    let op = if method == Method::Proclaim {
        Op::Put(Put { lease, ..Put::new(key, value) })
    } else {
        Op::DeleteRange(DeleteRange { range: KeyRange::one(key), prev_kv: false })
    };
    Ok(Write::Txn(Txn { compares: vec![created_at(key, created)], success: vec![op], failure: Vec::new() }))
}

/// The error for a write that was rejected. As in etcd, its code is always `Unknown`.
#[must_use]
pub fn rejected(rejection: Rejection) -> Status {
    Status { code: Code::Unknown, ..Status::from(rejection) }
}

/// Appends an answer to `Leader` or `Observe`.
pub fn push_leader(out: &mut Vec<u8>, origin: Origin, revision: Revision, leader: &KeyValue) {
    origin.push(out, revision);
    push_message(out, 2, leader.bytes());
}
