//! Execution of commands that create revisions: puts, deletions, transactions and the end of leases.
//!
//! All versions of a revision are in the log of versions before the revision becomes visible.

use ringd_storage::change_index::{Note, NoteKind};
use ringd_storage::ids::{LeaseId, Term, UnixNanos};
use ringd_storage::payload::codec;
use ringd_storage::payload::v3::{DeleteRange, KeyRange, LeaseRecord, Op, Put, Txn, Write};

use super::index::KeyPosition;
use super::key_value::{KeyValue, Parts};
use super::lease::{LEASE_TTL_MAX, LEASED_KEY_BYTES};
use super::needed::NeededValues;
use super::progress::{Changes, Deleting, RunningTxn, STEP, UnfinishedCommand};
use super::response::{Body, Rejection, Response};
use super::txn::decoding_cost;
use super::versions::{NONE, VERSION_OVERHEAD_BYTES, Version};
use super::{ApplyContext, Mvcc};
use crate::step::Step;

/// Upper bound for the size of an encoded version without its key and value, including the overhead of the allocator.
const VERSION_FIXED_BYTES: u64 = 96;
/// Number of keys of an ending lease that share one search. A step may exceed its budget by the cost of their watchers.
const DETACHED_AT_ONCE: usize = 16;

/// Maximum number of bytes that a write adds to [`Mvcc::bytes`], without the values of [`Mvcc::kept_bytes`] and the versions
/// that record deletions.
#[must_use]
pub fn growth_max(write: &Write<'_>) -> u64 {
    fn put(put: &Put<'_>) -> u64 {
        // A lease also stores its keys.
        let key = put.key.len() as u64;
        let leased = if put.lease == LeaseId::NONE && !put.ignore_lease { 0 } else { key + LEASED_KEY_BYTES };
        key + leased + put.value.len() as u64 + VERSION_FIXED_BYTES + VERSION_OVERHEAD_BYTES
    }

    fn txn(of: &Txn<'_>) -> u64 {
        let branch = |ops: &[Op<'_>]| {
            let sizes = ops.iter().map(|op| match op {
                Op::Put(one) => put(one),
                Op::Txn(nested) => txn(nested),
                Op::Range(_) | Op::DeleteRange(_) => 0,
            });
            sizes.sum::<u64>()
        };
        branch(&of.success).max(branch(&of.failure))
    }

    match write {
        Write::Put(one) => put(one),
        Write::Txn(one) => txn(one),
        Write::LeaseGrant { .. } => super::lease::LEASE_BYTES,
        _ => 0,
    }
}

impl Mvcc {
    /// The changes of the next revision, initially none.
    pub(super) const fn begin(&self) -> Changes {
        Changes::new(self.revision.next())
    }

    /// Makes a revision visible, unless it has no changes.
    pub(super) const fn commit(&mut self, changes: Changes) {
        if changes.count > 0 {
            debug_assert!(changes.revision.get() == self.revision.get() + 1, "invariant 2: revisions are consecutive");
            self.revision = changes.revision;
        }
    }

    /// Size of the values that the puts of a write copy to new versions, because of `ignore_value`. Of a transaction,
    /// the branch with the larger size counts.
    #[must_use]
    pub fn kept_bytes(&self, write: &Write<'_>) -> u64 {
        let of_put = |put: &Put<'_>| match put.ignore_value {
            true => self.get(put.key, self.revision).map_or(0, |kv| kv.value_len() as u64),
            false => 0,
        };
        fn of_txn(txn: &Txn<'_>, of_put: &impl Fn(&Put<'_>) -> u64) -> u64 {
            let of_op = |op: &Op<'_>| match op {
                Op::Put(put) => of_put(put),
                Op::Txn(nested) => of_txn(nested, of_put),
                Op::Range(_) | Op::DeleteRange(_) => 0,
            };
            txn.success.iter().map(of_op).sum::<u64>().max(txn.failure.iter().map(of_op).sum())
        }
        match write {
            Write::Put(put) => of_put(put),
            Write::Txn(txn) => of_txn(txn, &of_put),
            _ => 0,
        }
    }

    pub const fn is_unfinished(&self) -> bool {
        self.unfinished.is_some()
    }

    /// Checks the lease of a put, and whether the key exists if the put keeps its value or lease.
    pub(super) fn check_put(&self, put: &Put<'_>) -> Result<(), Rejection> {
        if put.ignore_value || put.ignore_lease {
            self.get(put.key, self.revision).ok_or(Rejection::KeyNotFound)?;
        }
        if put.lease == LeaseId::NONE || self.leases.contains(put.lease) {
            Ok(())
        } else {
            Err(Rejection::LeaseNotFound)
        }
    }

    pub(super) fn put_alone(&mut self, put: &Put<'_>, budget: &mut usize) -> Result<Response, Rejection> {
        if put.lease != LeaseId::NONE && !self.leases.contains(put.lease) {
            return Err(Rejection::LeaseNotFound);
        }
        let mut changes = self.begin();
        let prev = self.put(put, &mut changes)?;
        changes.pay(budget);
        self.commit(changes);
        Ok(self.response(Body::Put { prev }))
    }

    /// Puts a key. Returns the previous version if it was requested.
    ///
    /// # Errors
    /// [`Rejection::KeyNotFound`] if the put keeps the value or lease of a key that doesn't exist.
    pub(super) fn put(&mut self, put: &Put<'_>, changes: &mut Changes) -> Result<Option<KeyValue>, Rejection> {
        self.put_at(self.index.find(&self.versions, put.key), put, changes)
    }

    /// Like [`Self::put`], for a caller that has searched the index for the key.
    pub(super) fn put_at(
        &mut self,
        position: Option<KeyPosition>,
        put: &Put<'_>,
        changes: &mut Changes,
    ) -> Result<Option<KeyValue>, Rejection> {
        let head = position.map_or(NONE, |position| self.index.head(position));
        let old = (head != NONE).then(|| &self.versions[head]).filter(|old| !old.is_deleted());
        if (put.ignore_value || put.ignore_lease) && old.is_none() {
            return Err(Rejection::KeyNotFound);
        }

        let before = old.map(|old| old.kv.parts()).unwrap_or_default();
        let parts = Parts {
            key: put.key,
            create_revision: if old.is_some() { before.create_revision } else { changes.revision },
            mod_revision: changes.revision,
            version: before.version + 1,
            value: if put.ignore_value { before.value } else { put.value },
            lease: if put.ignore_lease { before.lease } else { put.lease },
        };
        let (old_lease, lease) = (before.lease, parts.lease);
        self.notes.add(|| Note {
            kind: NoteKind::Put { lease, keeps_value: put.ignore_value },
            key: put.key,
            number: changes.revision.get(),
            previous: before.mod_revision.get(),
        });

        // A value that stays in its file isn't read, so the put doesn't depend on the disk.
        let kv = match old.filter(|_| put.ignore_value).and_then(|old| old.kv.location()) {
            Some(location) => KeyValue::in_file(&parts, location),
            None => KeyValue::build(&parts, &mut self.scratch),
        };
        let prev = old.filter(|_| put.prev_kv).map(|old| old.kv.clone());
        changes.add_value(parts.value.len());
        let id = self.versions.insert(Version::new(kv, changes.revision, changes.count, head, false));
        match position {
            Some(position) => self.index.set_head(&self.versions, position, id),
            None => self.index.insert(&self.versions, id),
        }

        if lease != old_lease {
            self.leases.detach(old_lease, put.key);
            self.leases.attach(lease, put.key);
        }
        self.publish(id, changes);
        Ok(prev)
    }

    /// Adds a new version to the log of versions, and notifies its watchers.
    fn publish(&mut self, id: u32, changes: &mut Changes) {
        debug_assert!(self.versions[id].revision > self.revision, "invariant 3: an incomplete revision is invisible");
        self.unsaved.changed(id);
        let number = self.versions.log(id);
        if !self.queues.get_mut().is_empty() {
            changes.add_queues(self.queues.get_mut().update(&self.versions, id));
        }
        changes.add(if self.watchers.is_empty() { 0 } else { self.watchers.notify(&self.versions, id, number) });
    }

    /// Deletes the key at `position`. Returns its last version, or `None` if it was already deleted.
    fn delete(&mut self, position: KeyPosition, changes: &mut Changes) -> Option<&KeyValue> {
        let head = self.index.head(position);
        let old = &self.versions[head];
        if old.is_deleted() {
            return None;
        }

        let Parts { key, lease, .. } = old.kv.parts();
        self.leases.detach(lease, key);
        Some(self.delete_detached(position, changes))
    }

    /// Deletes an existing key that no lease lists. Returns its last version.
    fn delete_detached(&mut self, position: KeyPosition, changes: &mut Changes) -> &KeyValue {
        let head = self.index.head(position);
        assert!(!self.versions[head].is_deleted(), "a key is deleted once");
        let Parts { key, mod_revision, .. } = self.versions[head].kv.parts();
        let (number, previous) = (changes.revision.get(), mod_revision.get());
        self.notes.add(|| Note { kind: NoteKind::Delete, key, number, previous });

        let id = self.versions.insert_deletion(changes.revision, changes.count, head);
        self.index.set_head(&self.versions, position, id);
        self.publish(id, changes);
        &self.versions[head].kv
    }

    /// Deletes the keys of a range until `budget` is used up.
    pub(super) fn delete_some(
        &mut self,
        range: &KeyRange<'_>,
        deleting: &mut Deleting,
        changes: &mut Changes,
        budget: &mut usize,
    ) -> Step {
        let mut at = if range.is_one() {
            self.index.find(&self.versions, range.key)
        } else {
            let from = if deleting.from.is_empty() { range.key } else { &deleting.from };
            self.index.seek(&self.versions, from)
        };

        while let Some(position) = at {
            let key = self.versions.key(self.index.head(position));
            if !range.contains(key) {
                break;
            }
            if *budget == 0 {
                deleting.from = key.to_vec();
                return Step::More;
            }
            *budget -= 1;
            if let Some(prev) = self.delete(position, changes) {
                deleting.deleted += 1;
                if let Some(prevs) = &mut deleting.prevs {
                    prevs.push(prev.clone());
                }
                changes.pay(budget);
            }
            at = if range.is_one() { None } else { self.index.next(position) };
        }
        Step::Done
    }

    pub(super) fn delete_alone(
        &mut self,
        delete: &DeleteRange<'_>,
        context: ApplyContext,
        budget: &mut usize,
    ) -> Option<Result<Response, Rejection>> {
        let deleting = Deleting::new(delete.prev_kv && context.is_awaited);
        self.continue_deletion(delete.range, deleting, self.begin(), budget)
    }

    fn continue_deletion(
        &mut self,
        range: KeyRange<'_>,
        mut deleting: Deleting,
        mut changes: Changes,
        budget: &mut usize,
    ) -> Option<Result<Response, Rejection>> {
        if self.delete_some(&range, &mut deleting, &mut changes, budget).is_more() {
            self.unfinished = Some(UnfinishedCommand::Delete { changes, end: range.end.to_vec(), deleting });
            return None;
        }
        self.commit(changes);
        let Deleting { deleted, prevs, .. } = deleting;
        Some(Ok(self.response(Body::DeleteRange { deleted, prevs: prevs.unwrap_or_default() })))
    }

    pub(super) fn txn(
        &mut self,
        txn: &Txn<'_>,
        context: ApplyContext,
        budget: &mut usize,
    ) -> Option<Result<Response, Rejection>> {
        if let Some(result) = self.put_if_unchanged(txn, budget) {
            return Some(result);
        }

        let mut running = RunningTxn::new(self.begin(), self.revision, context.is_awaited);
        let result = self.run(txn, &mut running, budget);
        if result.is_none() {
            let mut bytes = Vec::new();
            codec::encode_into(txn, &mut bytes);
            self.unfinished = Some(UnfinishedCommand::Txn(bytes, Box::new(running)));
        }
        result
    }

    pub(super) fn grant_lease(&mut self, id: LeaseId, ttl: u64, at: UnixNanos) -> Result<Response, Rejection> {
        if ttl > LEASE_TTL_MAX {
            return Err(Rejection::LeaseTtlTooLarge);
        }
        if self.leases.contains(id) || id == LeaseId::NONE {
            return Err(Rejection::LeaseExists);
        }
        self.keep_for_capture(id);
        self.leases.insert(id, LeaseRecord { ttl, deadline: at.plus_seconds(ttl), is_open: false });
        Ok(self.response(Body::LeaseGrant { id, ttl }))
    }

    pub(super) fn renew_lease_by_entry(&mut self, id: LeaseId, at: UnixNanos) -> Result<Response, Rejection> {
        self.keep_for_capture(id);
        let ttl = self.leases.renew_by_entry(id, at).ok_or(Rejection::LeaseNotFound)?;
        Ok(self.response(Body::LeaseRenew { ttl }))
    }

    pub(super) fn revoke_lease(&mut self, id: LeaseId, budget: &mut usize) -> Option<Result<Response, Rejection>> {
        if !self.leases.contains(id) {
            return Some(Err(Rejection::LeaseNotFound));
        }
        self.end_leases(vec![id], self.begin(), true, budget)
    }

    pub(super) fn expire_leases(
        &mut self,
        term: Term,
        ids: &[LeaseId],
        context: ApplyContext,
        budget: &mut usize,
    ) -> Option<Result<Response, Rejection>> {
        let ends = |id: &LeaseId| term == context.term && self.leases.ends_at(*id, context.at);
        let mut ids: Vec<LeaseId> = ids.iter().copied().filter(ends).collect();
        ids.reverse();
        self.end_leases(ids, self.begin(), false, budget)
    }

    /// Ends leases, starting with the last element of `ids`. The keys of each lease are deleted in a revision of their own.
    fn end_leases(
        &mut self,
        mut ids: Vec<LeaseId>,
        mut changes: Changes,
        is_revoke: bool,
        budget: &mut usize,
    ) -> Option<Result<Response, Rejection>> {
        while let Some(&id) = ids.last() {
            if *budget == 0 {
                self.unfinished = Some(UnfinishedCommand::EndLeases { changes, ids, is_revoke });
                return None;
            }

            let mut positions = Vec::new();
            let find = |key: &[u8]| self.index.find(&self.versions, key).expect("the index has the keys of leases");
            self.leases.detach_first(id, DETACHED_AT_ONCE.min(*budget), |key| positions.push(find(key)));
            *budget -= positions.len().max(1);
            for position in &positions {
                self.delete_detached(*position, &mut changes);
                changes.pay(budget);
            }

            if positions.is_empty() {
                ids.pop();
                self.keep_for_capture(id);
                self.leases.end(id);
                self.commit(changes);
                changes = self.begin();
            }
        }
        Some(Ok(self.response(if is_revoke { Body::LeaseRevoke } else { Body::LeaseExpire })))
    }

    /// The values that the unfinished command needs, if there is one.
    pub fn needed(&mut self) -> Option<&mut NeededValues> {
        match &mut self.unfinished {
            Some(UnfinishedCommand::Txn(_, running)) => Some(&mut running.needed),
            _ => None,
        }
    }

    /// Whether the unfinished command waits for values.
    #[must_use]
    pub fn needs_values(&self) -> bool {
        match &self.unfinished {
            Some(UnfinishedCommand::Txn(_, running)) => running.needed.is_waiting(),
            _ => false,
        }
    }

    /// Continues the unfinished command. Returns `None` if it needs further steps.
    ///
    /// # Panics
    /// No command is unfinished.
    pub fn resume(&mut self) -> Option<Result<Response, Rejection>> {
        let mut budget = STEP;
        let result = match self.unfinished.take().expect("a command is unfinished") {
            UnfinishedCommand::Delete { changes, end, deleting } => {
                // The rest of the range starts at the next key.
                let from = deleting.from.clone();
                self.continue_deletion(KeyRange { key: &from, end: &end }, deleting, changes, &mut budget)
            }
            UnfinishedCommand::Txn(bytes, mut running) => {
                let txn = Txn::decode_trusted(&bytes).expect("this module has encoded the transaction");
                budget += decoding_cost(&txn);
                let result = self.run(&txn, &mut running, &mut budget);
                if result.is_none() {
                    self.unfinished = Some(UnfinishedCommand::Txn(bytes, running));
                }
                result
            }
            UnfinishedCommand::EndLeases { changes, ids, is_revoke } => {
                self.end_leases(ids, changes, is_revoke, &mut budget)
            }
        };
        self.spent += STEP.saturating_sub(budget);
        result
    }
}
