//! Compaction: removes versions that can't be read any more.
//!
//! A compaction takes effect immediately. The memory is freed in slices, in the order of revisions, up to the
//! oldest revision that is held (`holds.rs`). Deletions of the compacted revision itself are kept, because a watch may start
//! there.

use ringd_storage::ids::Revision;
use ringd_storage::payload::item_class::ItemClass;
use ringd_storage::payload::v3::versions_prefix;
use ringd_storage::snapshot::Removal;

use super::holds::Hold;
use super::response::{Body, Rejection, Response};
use super::versions::{NONE, PREFETCHED};
use super::{FIRST_REVISION, Mvcc};

/// Number of versions per slice, which takes about half a millisecond.
const COMPACT_STEP: usize = if cfg!(test) { 2 } else { 1024 };

impl Mvcc {
    pub(super) fn compact(&mut self, revision: i64) -> Result<Response, Rejection> {
        // Before the first compaction, etcd's compacted revision is -1.
        if revision == 0 && self.compacted == Revision::ZERO {
            return Ok(self.response(Body::Compact));
        }

        let revision = Revision::new(u64::try_from(revision).unwrap_or_default());
        if revision <= self.compacted {
            return Err(Rejection::Compacted);
        }
        if revision > self.revision {
            return Err(Rejection::FutureRevision);
        }
        self.compacted = revision;
        self.hashes.get_mut().compact(revision);
        // Starts at the first log entry again, to free versions that the last compaction kept because they belonged to its
        // revision.
        self.swept = self.versions.log_first();
        Ok(self.response(Body::Compact))
    }

    /// Compacts up to `revision`, unless there is nothing to compact.
    pub(crate) fn erase_versions(&mut self, revision: Revision) {
        if revision > FIRST_REVISION.max(self.compacted) {
            let compacted = self.compact(revision.get().cast_signed());
            assert!(compacted.is_ok(), "an erased revision exists");
        }
    }

    /// Whether the versions that a compaction at `revision` removes have left the memory, so that no read or watcher has them.
    pub(crate) fn has_freed(&self, revision: Revision) -> bool {
        !self.can_sweep_to(revision.min(self.compacted))
    }

    /// Continues with revisions above `revision`, and compacts all earlier ones. Used for restored copies, so that clients
    /// notice that the history they know has ended.
    pub fn continue_above(&mut self, revision: Revision) {
        self.revision = revision.next().max(self.revision);
        (self.compacted, self.swept) = (self.revision, self.versions.log_first());
    }

    /// Whether the newest revision is compacted and ends with a deletion. The deletions of that revision can only be freed
    /// by a compaction after another write.
    #[must_use]
    pub fn keeps_compacted_deletions(&self) -> bool {
        let Self { versions, .. } = self;
        self.compacted == self.revision
            && versions.log_first() < versions.log_end()
            && versions[versions.logged(versions.log_end() - 1)].is_deleted()
    }

    /// The part of [`Mvcc::bytes`] that compacted deletions take. Limits must not count it: only the compaction of a later
    /// revision frees these deletions, and without keys, only a put creates such a revision.
    pub const fn compacted_deletion_bytes(&self) -> u64 {
        self.versions.compacted_deletion_bytes()
    }

    /// Whether [`Mvcc::compact_some`] can free memory now. Snapshots, exports, reads and watchers can prevent that.
    pub fn has_compacted(&self) -> bool {
        self.will_free_versions() && self.versions.holds.oldest().is_none_or(|held| self.can_sweep_to(held))
    }

    /// Reports that a write lacks room, so that slow clients keep compacted versions only for a short time. Returns whether
    /// the write should wait, because versions are about to be freed.
    pub fn urge_compaction(&self) -> bool {
        if self.has_versions_to_free() {
            self.versions.holds.urge();
        }
        self.will_free_versions()
    }

    /// Whether there are compacted versions that no snapshot needs.
    fn will_free_versions(&self) -> bool {
        self.capture.is_none() && self.has_versions_to_free()
    }

    /// Whether compacted versions still occupy memory.
    pub(crate) fn has_versions_to_free(&self) -> bool {
        self.can_sweep_to(self.compacted)
    }

    /// Whether the next step of the compaction only frees a version that `revision` and later ones don't need.
    fn can_sweep_to(&self, revision: Revision) -> bool {
        self.swept < self.versions.log_end() && self.versions[self.versions.logged(self.swept)].revision <= revision
    }

    /// Whether the revision of a hold can still be read. A hold of a replaced key space moves to this one if possible.
    pub(super) fn keeps(&self, hold: &mut Hold) -> bool {
        if self.versions.holds.has_created(hold) {
            return hold.revision >= self.intact;
        }

        let is_readable = hold.revision >= self.compacted;
        if is_readable {
            *hold = self.versions.holds.hold(hold.revision, hold.holder);
        }
        is_readable
    }

    /// Frees some compacted versions, and resets the cost for [`Mvcc::has_done_enough`]. This has no effect on the results
    /// of operations. Call this method once per turn of the event loop.
    pub fn compact_some(&mut self) {
        self.spent = 0;
        for step in 0..COMPACT_STEP {
            if !self.has_compacted() {
                break;
            }
            if step.is_multiple_of(PREFETCHED) {
                self.versions.prefetch_older(self.swept);
            }

            let id = self.versions.logged(self.swept);
            debug_assert!(self.versions[id].revision <= self.compacted, "only compacted versions are freed");
            debug_assert!(
                self.versions.holds.oldest().is_none_or(|held| self.versions[id].revision <= held),
                "held revisions stay in memory"
            );
            // etcd can change a key twice in one revision. The log of versions keeps all of the compacted revision.
            let older = self.versions[id].older;
            if older != NONE && self.versions[older].revision < self.compacted {
                self.versions.remove_older(id);
            }
            self.swept += 1;
            let version = &self.versions[id];
            self.intact = self.intact.max(version.revision);
            if version.revision == self.compacted {
                continue;
            }
            if version.is_deleted()
                && let Some(position) = self.index.find(&self.versions, self.versions.key(id))
                && self.index.head(position) == id
            {
                // The last version of a deleted key is freed, so the next layer has to remove the versions in older layers. For
                // other keys, a newer version hides them.
                let mut prefix = vec![ItemClass::KeyVersion as u8];
                versions_prefix(self.versions.key(id), &mut prefix);
                self.unsaved.removed(&[&prefix], Removal::Prefix);
                self.index.remove(position);
                self.versions.remove(id);
            }
            self.versions.log_pop();
        }
    }
}
