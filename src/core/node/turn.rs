//! Connects a node with the disk space and the snapshot files of its member.
//!
//! The server and the simulator both use this code around each turn, and when work on files has ended, so that neither has
//! rules of its own for which snapshots count and which files are deleted.

use ringd_storage::ids::{Term, UnixNanos};
use ringd_storage::io::medium::Medium;
use ringd_storage::log::format::SnapshotMarker;
use ringd_storage::log::prepare::is_no_space;
use ringd_storage::snapshot::{SnapshotError, SnapshotFault};

use super::Node;
use super::erasure::{ErasedFiles, OwnErasure};
use crate::disk::log_manager::{LogManager, SnapshotOrigin};
use crate::disk::snapshot_check::BlockCheckResult;
use crate::disk::snapshot_files::{SnapshotFiles, layers_limit};
use crate::effects::{Effects, Notice};
use crate::event::{SnapshotLimit, SnapshotSummary};
use crate::input::Input;

/// The parts of a member, borrowed for one call.
pub struct MemberCore<'a, M: Medium> {
    pub node: &'a mut Node,
    pub log: &'a mut LogManager<M>,
    pub files: &'a mut SnapshotFiles<M>,
    pub now: UnixNanos,
}

impl<M: Medium> MemberCore<'_, M> {
    /// Tells the node what has happened on the disk, and polls it. After the effects' appends, [`Self::finish_turn`] must follow.
    #[doc(hidden)]
    pub fn start_turn(&mut self, effects: &mut Effects) {
        let Self { node, log, files, now } = self;
        log.set_time(*now);

        while let Some((marker, origin)) = log.take_durable_marker() {
            if origin == SnapshotOrigin::Adopted {
                node.handle_input(Input::SnapshotAdopted { index: marker.index }, *now);
                continue;
            }
            node.handle_input(Input::SnapshotStored { index: marker.index }, *now);
            log.snapshot_stored(marker);
            files.written(marker, origin == SnapshotOrigin::Whole);
            if node.snapshots.defragmentation.is_stored() {
                log.keep_newest_snapshot_only();
            }
        }

        if node.snapshots.defragmentation.is_stored() && !log.retains() {
            node.handle_input(Input::OldSnapshotsDeleted, *now);
        }

        if log.take_lost_layer() {
            node.handle_input(Input::SnapshotUnreadable, *now);
        }

        node.shared.now = *now;
        let erased = ErasedFiles { log, snapshot: &mut node.snapshots.erasing, has_replaced: &|| files.has_replaced() };
        let (is_up_to_date, notices) = (node.start.is_published(), &mut node.early_effects.notices);
        OwnErasure::advance(&mut node.erasure, &mut node.shared, is_up_to_date, erased, notices);

        let mut room = log.disk_space();
        if let Input::DiskSpace { snapshot_limit: limit @ SnapshotLimit::Any, .. } = &mut room
            && files.layers() >= layers_limit(log.keep_policy().layers)
        {
            *limit = if log.is_merging() { SnapshotLimit::NoSnapshot } else { SnapshotLimit::FullOnly };
        }

        node.handle_input(room, *now);
        node.snapshots.resources.is_merging = log.is_merging();
        node.snapshots.resources.is_deferred = log.defers_snapshot();
        node.takeover.is_disk_full = log.is_full();
        node.shared.replica.set_log_room(log.room_for_proposals());
        node.handover.meter.set_awaits_room(log.awaits_segment());
        if let Some(time) = log.take_sync_time() {
            node.handover.meter.observed.last_sync = time;
        }
        node.poll_effects(*now, effects);

        // The writes that lack room may arrive through other members.
        if node.exceeds_quota() || log.is_full() {
            node.mvcc().urge_compaction();
        }

        // The only voter keeps running, because its memory has the only complete copy of the data.
        if log.has_lost_segment() && !node.shared.is_only_voter() {
            let message = "the log lacks entries that this member has acknowledged: start it again to repair it";
            effects.fatal.get_or_insert_with(|| message.to_owned());
        }
    }

    /// Tells the disk's managers about a turn. Returns whether requests that wait for space have to be checked again.
    #[must_use]
    #[doc(hidden)]
    pub fn finish_turn(&mut self, effects: &Effects) -> bool {
        let Self { node, log, files, .. } = self;
        for notice in &effects.notices {
            match *notice {
                Notice::SnapshotStarted { index } => {
                    log.snapshot_begins_at(index, node.snapshots.is_full_in_progress())
                }
                Notice::SnapshotInstalled { index } => {
                    // The marker is only an upper bound for the snapshots that count, so the highest term includes this one.
                    log.snapshot_installed(SnapshotMarker { index, term: Term::new(u64::MAX) });
                    files.installed();
                }
                _ => {}
            }
        }
        if let Some(marker) = effects.adopted {
            log.mark_snapshot(marker, SnapshotOrigin::Adopted);
        }

        files.note_memory(node);

        let tail_bytes = node.config().snapshots.log_bytes;
        node.shared.replica.trim_log(tail_bytes);
        node.shared.replica.set_first_in_wal(log.wal().first_entry());
        log.set_slowest_follower(node.shared.replica.slowest_follower());
        log.set_sends_snapshot(node.shared.replica.sends_snapshot());

        log.set_awaits_snapshot(node.is_blocked());
        log.set_compacted_deletion_bytes(node.mvcc().compacted_deletion_bytes());
        log.set_snapshot_index_bytes(node.mvcc().snapshot_index_bytes());
        if let Some(bytes) = node.shared.replica.awaited_room() {
            log.await_room(bytes);
        }
        let has_changed =
            log.end_turn(node.shared.machine.proposals.queued_bytes(), node.state_bytes(), node.applied());
        node.compactor.disk_room = log.room_for_state();
        log.limit_wait(node.shared.tick, node.config().request_timeout_ticks) || has_changed
    }

    /// Reports that the file of the captured snapshot was published, or why not. A turn must follow. Returns whether the error
    /// may mean that files are damaged.
    pub fn snapshot_ended(&mut self, summary: &SnapshotSummary, error: Option<&SnapshotError>) -> bool {
        let Some(error) = error else {
            let origin = if summary.base.is_some() { SnapshotOrigin::Layer } else { SnapshotOrigin::Whole };
            self.log.mark_snapshot(SnapshotMarker { index: summary.index, term: summary.term }, origin);
            return false;
        };

        // The file with the earlier layers may be missing.
        if summary.base.is_some() && !lacks_space(error) {
            self.node.handle_input(Input::SnapshotUnreadable, self.now);
        }
        if lacks_space(error) {
            self.log.snapshot_did_not_fit();
        }
        self.log.snapshot_failed();
        self.node.handle_input(Input::SnapshotFailed, self.now);
        !lacks_space(error)
    }

    /// Reports the result of [`SnapshotFiles::next_check`]. A turn must follow. Returns the error of a damaged file once.
    #[doc(hidden)]
    pub fn check_ended(&mut self, result: BlockCheckResult) -> Option<SnapshotError> {
        let (error, is_new) = self.files.check_ended(result)?;
        self.node.handle_input(Input::SnapshotUnreadable, self.now);
        is_new.then_some(error)
    }

    /// Reports that a snapshot from the leader has its final name.
    pub fn snapshot_received(&mut self, marker: SnapshotMarker) {
        self.log.snapshot_received(marker);
        self.files.received(marker);
    }

    /// Reports the snapshot whose layers were merged, or the error. A turn must follow. Returns whether the error may mean that
    /// files are damaged.
    pub fn merge_ended(&mut self, result: Result<SnapshotMarker, &SnapshotError>) -> bool {
        self.log.merge_ended(result.is_ok());
        match result {
            Ok(marker) => self.files.merged(marker),
            Err(error) if lacks_space(error) => self.log.snapshot_did_not_fit(),
            Err(_) => {
                self.node.handle_input(Input::SnapshotUnreadable, self.now);
                return true;
            }
        }
        false
    }
}

fn lacks_space(error: &SnapshotError) -> bool {
    matches!(&error.fault, SnapshotFault::Io(source) if is_no_space(source))
}
