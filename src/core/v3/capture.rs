//! Writes snapshots of the key space in slices while the key space continues to change.
//!
//! A snapshot is either complete or a layer, which contains the changes since the previous snapshot. Loading a snapshot with its
//! layers restores exactly the data that was readable at [`Mvcc::capture_begin`]. Versions of keys never change and are not freed
//! in the meantime, and users and roles are encoded at the start, so only the old state of leases has to be kept. A layer may
//! contain compacted versions, which the reader of the layers skips. Therefore a compaction only adds the removals of deleted
//! keys to the next layer. If a value is in an earlier snapshot file, its item contains the location of the value, and the writer
//! of the snapshot reads the value from there.

use std::collections::BTreeMap;
use std::sync::Arc;

use ringd_storage::ids::{LeaseId, Revision};
use ringd_storage::payload::codec;
use ringd_storage::payload::item_class::ItemClass;
use ringd_storage::payload::v3::{KeyRange, LeaseRecord, RevisionsRecord, version_key};
use ringd_storage::snapshot::{Removal, push_item, push_removal, push_shared};

use super::versions::{NONE, Versions};
use super::{FIRST_REVISION, Mvcc, MvccCapture, MvccCaptureStage};
use crate::step::Step;

/// Number of bytes that the key of a version's snapshot item adds to the client's key. Each zero byte in the client's key adds
/// another one.
const VERSION_KEY_BYTES: usize = 15;
/// Checking a version takes about as long as writing this many bytes.
const CHECK_COST_BYTES: usize = 64;
/// Shorter versions are copied, because a reference would save little.
const SHARED_BYTES_MIN: usize = 256;
/// Sharing a version takes about as long as writing this many bytes.
const SHARE_COST_BYTES: usize = 192;

/// The shared values of a [`Chunk`](ringd_storage::snapshot::Chunk), or `None` if all values are copied.
pub(crate) type SharedValues<'a> = Option<&'a mut Vec<Arc<[u8]>>>;

impl Mvcc {
    /// Starts a complete snapshot of the current state.
    ///
    /// # Panics
    /// Another snapshot is being written, or a command is unfinished.
    pub fn capture_begin(&mut self) {
        assert!(self.capture.is_none() && self.unfinished.is_none(), "one capture at a time, between commands");
        let has_no_keys = self.revision == FIRST_REVISION && self.leases(LeaseId::LEAST).next().is_none();
        let is_untouched = has_no_keys && self.compacted == Revision::ZERO && self.auth.is_untouched();
        let stage = if is_untouched { MvccCaptureStage::Auth } else { MvccCaptureStage::Revisions };
        let (revision, compacted) = (self.revision, self.compacted);
        let mut auth = Vec::new();
        self.auth.write_items(&mut auth);
        self.capture = Some(MvccCapture {
            revision,
            compacted,
            oldest: compacted,
            stage,
            is_layer: false,
            changed: BTreeMap::new(),
            auth,
        });
    }

    /// Like [`Mvcc::capture_begin`], but omits the versions that only revisions before `oldest` need. These revisions don't count
    /// as compacted, because replayed transactions that read them would fail. So the snapshot is only suitable for replays.
    pub(crate) fn capture_begin_from(&mut self, oldest: Revision) {
        self.capture_begin();
        let capture = self.capture.as_mut().expect("a capture has begun");
        capture.oldest = capture.oldest.max(oldest);
    }

    /// Starts a snapshot on which later layers can be based. If `is_layer` is set, the snapshot is a layer itself: it contains
    /// only the changes since the last stored snapshot, or since the key space was loaded. The caller reports the result with
    /// [`Mvcc::snapshot_stored`] or [`Mvcc::snapshot_failed`].
    ///
    /// # Panics
    /// See [`Mvcc::capture_begin`].
    pub fn snapshot_begin(&mut self, is_layer: bool) {
        self.capture_begin();
        self.unsaved.begin_snapshot();
        self.leases.begin_saving();
        let capture = self.capture.as_mut().expect("a capture has begun");
        capture.is_layer = is_layer;
        if is_layer && !self.auth.is_untouched() {
            // Layers contain all users and roles, because there are few.
            let items = std::mem::take(&mut capture.auth);
            push_removal(&mut capture.auth, &[&[ItemClass::V3Auth as u8]], Removal::Key);
            for class in [ItemClass::V3User, ItemClass::V3Role] {
                push_removal(&mut capture.auth, &[&[class as u8]], Removal::Prefix);
            }
            capture.auth.extend(items);
        }
        if is_layer && self.leases.next_saving(LeaseId::LEAST).is_some() {
            // Even if no leases exist any more, earlier layers may contain some that the new layer has to remove.
            capture.stage = MvccCaptureStage::Revisions;
        }
    }

    /// Ends a capture before its last slice.
    pub(crate) fn capture_end(&mut self) {
        self.capture = None;
    }

    /// Drops the list of removed keys for the next layer if the list exceeds `bytes_max`. A compaction of many deleted keys
    /// would otherwise need memory for a copy of each key.
    pub fn limit_removals(&mut self, bytes_max: u64) {
        self.unsaved.limit_removed(bytes_max);
    }

    /// Whether the next snapshot can be a layer. That is impossible after [`Mvcc::limit_removals`] has dropped keys.
    pub const fn can_write_layer(&self) -> bool {
        self.unsaved.is_complete()
    }

    /// Reports that the last snapshot is durable.
    pub fn snapshot_stored(&mut self) {
        self.unsaved.snapshot_stored();
        self.leases.saved();
    }

    /// Reports that the last snapshot failed. The next layer includes its changes.
    pub fn snapshot_failed(&mut self) {
        self.unsaved.snapshot_failed();
    }

    /// Appends about `budget_bytes` of items to `out`.
    ///
    /// # Panics
    /// No snapshot is being written.
    pub fn capture_step(&mut self, out: &mut Vec<u8>, budget_bytes: usize) -> Step {
        self.capture_step_sharing(out, None, budget_bytes)
    }

    /// Like [`Mvcc::capture_step`], but adds long versions to `shared` instead of copying them.
    pub(crate) fn capture_step_sharing(
        &mut self,
        out: &mut Vec<u8>,
        mut shared: SharedValues<'_>,
        budget_bytes: usize,
    ) -> Step {
        let mut limit = out.len().saturating_add(budget_bytes);
        let mut capture = self.capture.take().expect("a capture is running");
        while out.len() < limit {
            capture.stage = match std::mem::replace(&mut capture.stage, MvccCaptureStage::Auth) {
                MvccCaptureStage::Revisions => {
                    let record = RevisionsRecord { revision: capture.revision, compacted: capture.compacted };
                    push_item(out, &[&[ItemClass::Revisions as u8]], |out| codec::encode_into(&record, out));
                    MvccCaptureStage::Leases(LeaseId::LEAST)
                }
                MvccCaptureStage::Leases(from) => match self.next_captured_lease(from, &mut capture) {
                    Some((id, record)) => {
                        let key = [&[ItemClass::Lease as u8][..], &id.get().to_be_bytes()];
                        match record {
                            Some(record) => push_item(out, &key, |out| codec::encode_into(&record, out)),
                            None if capture.is_layer => push_removal(out, &key, Removal::Key),
                            None => {}
                        }
                        id.get()
                            .checked_add(1)
                            .map_or(capture.after_leases(), |next| MvccCaptureStage::Leases(LeaseId::new(next)))
                    }
                    None => capture.after_leases(),
                },
                MvccCaptureStage::Keys(from, version) => {
                    self.capture_keys(&capture, from, version, &mut limit, out, &mut shared)
                }
                MvccCaptureStage::Removed(chunk) => match self.unsaved.begun_removed(chunk) {
                    Some(removed) => {
                        out.extend_from_slice(removed);
                        MvccCaptureStage::Removed(chunk + 1)
                    }
                    None => MvccCaptureStage::Changed(0),
                },
                MvccCaptureStage::Changed(next) => match self.unsaved.begun_changed(next) {
                    Some(id) => {
                        let version = &self.versions[id];
                        // The slot may be free, or contain a later version.
                        if version.revision > Revision::ZERO && version.revision <= capture.revision {
                            limit = limit.saturating_sub(push_version(&self.versions, id, out, &mut shared));
                        }
                        limit = limit.saturating_sub(CHECK_COST_BYTES);
                        MvccCaptureStage::Changed(id + 1)
                    }
                    None => MvccCaptureStage::Auth,
                },
                MvccCaptureStage::Auth => {
                    out.append(&mut capture.auth);
                    return Step::Done;
                }
            };
        }
        self.capture = Some(capture);
        Step::More
    }

    /// The first lease from `from` on that exists, or existed when the snapshot started. For a layer, only changed leases
    /// count.
    fn next_captured_lease(
        &self,
        from: LeaseId,
        MvccCapture { changed, is_layer, .. }: &mut MvccCapture,
    ) -> Option<(LeaseId, Option<LeaseRecord>)> {
        if *is_layer {
            let id = self.leases.next_saving(from)?;
            return Some((id, changed.remove(&id).unwrap_or_else(|| self.leases.written(id))));
        }
        let present = self.leases.written_from(from).next();
        match changed.first_key_value() {
            Some((&id, _)) if present.is_none_or(|(other, _)| id <= other) => changed.pop_first(),
            _ => present.map(|(id, record)| (id, Some(record))),
        }
    }

    /// Keeps the old state of a lease for a snapshot in progress, and adds the lease to the next layer. Call this method before
    /// each change of a lease.
    pub(super) fn keep_for_capture(&mut self, id: LeaseId) {
        self.leases.mark_changed(id);
        let Some(capture) = &mut self.capture else { return };
        let is_to_come = match capture.stage {
            MvccCaptureStage::Revisions => true,
            MvccCaptureStage::Leases(from) => id >= from,
            MvccCaptureStage::Keys(..)
            | MvccCaptureStage::Removed(_)
            | MvccCaptureStage::Changed(_)
            | MvccCaptureStage::Auth => false,
        };
        if is_to_come {
            let leases = &self.leases;
            capture.changed.entry(id).or_insert_with(|| leases.written(id));
        }
    }

    /// Writes the versions of the keys from `from` on. For the first key, starts with version `next`. Work that doesn't
    /// lengthen `out` lowers the `limit` for its length.
    fn capture_keys(
        &self,
        capture: &MvccCapture,
        from: Vec<u8>,
        mut next: u32,
        limit: &mut usize,
        out: &mut Vec<u8>,
        shared: &mut SharedValues<'_>,
    ) -> MvccCaptureStage {
        let mut rest = MvccCaptureStage::Auth;
        self.walk(&KeyRange { key: &from, end: b"\0" }, |head| {
            let mut id = if next == NONE { head } else { next };
            next = NONE;
            while id != NONE {
                let version = &self.versions[id];
                if out.len() >= *limit {
                    rest = MvccCaptureStage::Keys(self.versions.key(id).to_vec(), if id == head { NONE } else { id });
                    return false;
                }
                let is_forgotten = version.is_deleted() && version.revision < capture.oldest;
                let is_captured = version.revision <= capture.revision && !is_forgotten;
                let cost = if is_captured { push_version(&self.versions, id, out, shared) } else { CHECK_COST_BYTES };
                *limit = limit.saturating_sub(cost);
                id = if version.revision <= capture.oldest { NONE } else { version.older };
            }
            true
        });
        rest
    }
}

impl MvccCapture {
    fn after_leases(&self) -> MvccCaptureStage {
        if self.is_layer { MvccCaptureStage::Removed(0) } else { MvccCaptureStage::Keys(Vec::new(), NONE) }
    }
}

/// Returns the cost in addition to the appended bytes.
fn push_version(versions: &Versions, id: u32, out: &mut Vec<u8>, shared: &mut SharedValues<'_>) -> usize {
    let (version, kv) = (&versions[id], versions.message(id));
    let mut key = Vec::with_capacity(kv.key().len() + VERSION_KEY_BYTES);
    key.push(ItemClass::KeyVersion as u8);
    version_key(kv.key(), version.revision, version.sub(), &mut key);

    match shared {
        // A reference to a version without its value would keep the value's file open.
        Some(shared) if kv.stored().len() >= SHARED_BYTES_MIN && kv.is_in_memory() => {
            push_shared(out, shared, &key, kv.share());
            SHARE_COST_BYTES
        }
        _ => {
            push_item(out, &[&key], |out| out.extend_from_slice(kv.stored()));
            0
        }
    }
}
