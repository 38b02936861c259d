//! Decides which snapshots are deleted, and when the layers of an incremental snapshot are merged.
//!
//! An incremental snapshot consists of layers: a file with a complete snapshot, and files with later changes.
//! [`crate::disk::log_manager`] executes the decisions. Snapshots that recovery may need are kept together with the layers on which
//! they are based. Layers are merged when their size exceeds a small multiple of the state or their number exceeds
//! [`LAYERS_MAX`], if the disk has space for the merge.

use ringd_storage::ids::RaftIndex;
use ringd_storage::log::format::SnapshotMarker;
use ringd_storage::snapshot::{Kept, snapshot_name};

/// Layers are merged when their size exceeds this multiple of the state. With this value, each byte is written about twice if
/// clients overwrite all keys, and once if they only add keys.
const LAYERS_PER_STATE: u64 = 2;
/// Layers are also merged when there are more than this, because recovery opens all of them. A process with few descriptors
/// merges them earlier ([`crate::disk::snapshot_files::layers_for`]).
pub const LAYERS_MAX: usize = 256;

/// Limits for the number of files.
#[derive(Clone, Copy, Debug)]
pub struct KeepPolicy {
    /// Maximum number of snapshots (`--max-snapshots`). `usize::MAX` keeps all, unless space is short when a snapshot is saved.
    pub snapshots: usize,
    /// Approximate maximum number of layers, usually [`LAYERS_MAX`].
    pub layers: usize,
}

/// The state of merging the layers of a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Merging {
    Not,
    /// The merge waits until this number of bytes is free.
    LacksRoom(SnapshotMarker, u64),
    /// The merge can start.
    Due(SnapshotMarker),
    Runs,
}

#[derive(Debug)]
pub(super) struct SnapshotRetention {
    policy: KeepPolicy,
    /// The newest snapshot that recovery can use.
    newest: Option<SnapshotMarker>,
    /// Upper bound for the number of snapshots up to `newest`.
    count: usize,
    /// Set if snapshots have to be deleted: the number of snapshots to keep.
    due: Option<usize>,
    /// Snapshots are being deleted.
    runs: bool,
    /// The last snapshot received from a leader, until it is installed or obsolete.
    received: Option<SnapshotMarker>,
    merging: Merging,
    /// Whether the layers were measured since the last snapshot or merge, to find out if a merge would free space.
    has_measured_layers: bool,
}

impl SnapshotRetention {
    /// Creates the state for a member whose newest usable snapshot is `newest`. The directory may contain other snapshots,
    /// whose markers were never written to the log.
    pub(crate) fn new(policy: KeepPolicy, newest: Option<SnapshotMarker>) -> Self {
        let policy = KeepPolicy { snapshots: policy.snapshots.max(1), ..policy };
        Self {
            policy,
            newest,
            count: usize::MAX,
            due: newest.map(|_| policy.snapshots),
            runs: false,
            received: None,
            merging: Merging::Not,
            has_measured_layers: false,
        }
    }

    pub(crate) const fn policy(&self) -> KeepPolicy {
        self.policy
    }

    pub(crate) const fn newest(&self) -> Option<SnapshotMarker> {
        self.newest
    }

    pub(super) const fn keeps_all(&self) -> bool {
        self.policy.snapshots == usize::MAX
    }

    /// Reports a new snapshot that recovery can use. Older ones above the permitted number become due for deletion, or
    /// all of them if space is short.
    pub(crate) fn saved(&mut self, marker: SnapshotMarker, is_short: bool) {
        self.newest = self.newest.max(Some(marker));
        self.count = self.count.saturating_add(1);
        self.has_measured_layers = false;
        self.due = Some(if is_short { 1 } else { self.policy.snapshots });
    }

    /// Reports a snapshot received from the leader.
    pub(crate) const fn received(&mut self, marker: SnapshotMarker) {
        self.received = Some(marker);
    }

    /// Reports the last applied entry. A received snapshot that is older and was not installed is deleted.
    pub(crate) fn passed(&mut self, applied: RaftIndex) {
        if self.newest.is_some() && self.received.take_if(|received| received.index < applied).is_some() {
            self.request_check();
        }
    }

    /// Requests another check of the directory, with the same number of snapshots to keep.
    fn request_check(&mut self) {
        self.due.get_or_insert(self.count.min(self.policy.snapshots));
    }

    /// Requests another check of the directory, even if the layers were measured before.
    pub(super) fn force_check(&mut self) {
        self.has_measured_layers = false;
        if self.newest.is_some() {
            self.request_check();
        }
    }

    /// Requests the deletion of all snapshots but the newest. Returns false if there are no others or the policy keeps
    /// them.
    pub(super) fn keep_newest_only(&mut self) -> bool {
        let some = self.count > 1 && self.newest.is_some() && !self.keeps_all();
        if some {
            self.due = Some(1);
        }
        some
    }

    /// Requests a measurement of the layers of the newest snapshot, because a merge may free space. Has an effect only once per
    /// snapshot or merge.
    pub(super) fn request_garbage_check(&mut self) {
        if self.newest.is_some() && !std::mem::replace(&mut self.has_measured_layers, true) {
            self.request_check();
        }
    }

    /// Whether a check for snapshots to delete is due.
    pub(crate) const fn is_due(&self) -> bool {
        self.due.is_some()
    }

    /// Whether unneeded snapshots may still exist.
    pub(super) const fn is_under_way(&self) -> bool {
        self.due.is_some() || self.runs
    }

    /// Starts a deletion. Returns the number of snapshots to keep, and the newest of them. The caller reports the result with
    /// [`Self::done`].
    pub(super) fn take_due(&mut self) -> Option<(usize, SnapshotMarker)> {
        let (keep, newest) = self.due.take().zip(self.newest)?;
        (self.count, self.runs) = (keep, true);
        Some((keep, newest))
    }

    /// Reports the end of a deletion. `kept` describes the remaining files, if known. Decides whether layers have to be merged:
    /// `live_bytes` is the size of the state, `garbage_bytes` the size of outdated data that is always acceptable, and
    /// `free_bytes` the space for a merge. If space is short, layers may add at most `tolerated_percent` to the complete
    /// snapshot on which they are based.
    pub(crate) fn done(
        &mut self,
        kept: Option<&Kept>,
        live_bytes: u64,
        garbage_bytes: u64,
        free_bytes: u64,
        tolerated_percent: Option<u64>,
    ) {
        self.runs = false;
        let Some(kept) = kept.filter(|_| self.merging != Merging::Runs) else { return };
        let is_large = kept.bytes > LAYERS_PER_STATE * live_bytes + garbage_bytes || kept.layers > self.policy.layers;
        let added = kept.bytes - kept.whole_bytes;
        let is_too_large = tolerated_percent.is_some_and(|percent| added > kept.whole_bytes / 100 * percent);
        self.merging = Merging::Not;
        if kept.layers > 1 && (is_large || is_too_large) {
            self.merging = Merging::LacksRoom(kept.mergeable, kept.bytes.min(live_bytes));
            self.has_room(free_bytes, false);
        }
    }

    /// The space for which a merge waits.
    pub(super) const fn missing_bytes(&self) -> Option<u64> {
        match self.merging {
            Merging::LacksRoom(_, bytes) => Some(bytes),
            _ => None,
        }
    }

    /// Reports the free space for a waiting merge. If no more space will become available (`is_all`), the merge starts with
    /// half of the estimated space, because keys with small values take half as much space on disk as in memory.
    pub(crate) fn has_room(&mut self, free_bytes: u64, is_all: bool) {
        let Merging::LacksRoom(marker, needed_bytes) = self.merging else { return };
        if free_bytes >= if is_all { needed_bytes / 2 } else { needed_bytes } {
            self.merging = Merging::Due(marker);
        } else if is_all {
            self.merging = Merging::Not;
        }
    }

    /// Whether [`Self::take_merge`] will return a snapshot.
    pub(super) const fn has_merge(&self) -> bool {
        matches!(self.merging, Merging::Due(_))
    }

    /// Whether a merge runs, is due, or waits for space.
    pub(super) fn merges(&self) -> bool {
        self.merging != Merging::Not
    }

    /// Whether a merge runs or is due.
    pub(crate) const fn is_merging(&self) -> bool {
        matches!(self.merging, Merging::Due(_) | Merging::Runs)
    }

    /// Gives up a merge that hasn't started, because its layers are about to be deleted. Returns false if a merge runs.
    pub(super) fn cancel_merge(&mut self) -> bool {
        if self.merging != Merging::Runs {
            self.merging = Merging::Not;
        }
        self.merging == Merging::Not
    }

    /// Starts a merge. Returns the name of the snapshot whose layers have to be merged. The caller reports the result with
    /// [`Self::merged`].
    pub(super) fn take_merge(&mut self) -> Option<String> {
        let Merging::Due(marker) = self.merging else { return None };
        self.merging = Merging::Runs;
        Some(snapshot_name(marker))
    }

    /// Reports the end of a merge. After a success, the replaced layers are deleted. A failed merge is repeated after a later
    /// snapshot.
    pub(crate) fn merged(&mut self, is_published: bool) {
        self.merging = Merging::Not;
        if is_published {
            self.force_check();
        }
    }
}
