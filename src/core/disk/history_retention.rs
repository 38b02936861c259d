//! Keeps old segments and snapshots as [history files](ringd_storage::dir::history_files), for a time and within the allowance of
//! the [plan](super::plan). Recovery never reads these files, so they can go at any time.

use std::collections::VecDeque;
use std::io;
use std::time::Duration;

use ringd_storage::dir::history_files::{self, SegmentFile, SnapshotFile, former_name};
use ringd_storage::ids::{RaftIndex, SegmentSeq, UnixNanos};
use ringd_storage::io::medium::Medium;
use ringd_storage::log::format::{Identity, parse_segment_name};
use ringd_storage::log::prepare::Retired;
use ringd_storage::snapshot::parse_snapshot_name;

use self::selection::{Rules, Selection};
use super::plan::HistoryNeeds;
use crate::history::replay::first_entry;

mod selection;

/// The pause after a job has failed.
pub(super) const RETRY_SECONDS: u64 = 10;

/// The bytes of history files.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct HistorySize {
    pub segments: u64,
    pub snapshots: u64,
}

impl HistorySize {
    const fn total(self) -> u64 {
        self.segments + self.snapshots
    }
}

/// The largest permitted history.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Allowance {
    parts: HistorySize,
    pub total: u64,
}

impl Allowance {
    /// For segments and snapshots on one disk.
    pub(super) const fn shared(total: u64) -> Self {
        Self { parts: HistorySize { segments: total, snapshots: total }, total }
    }

    pub(super) fn separate(segments: u64, snapshots: u64, total_max: u64) -> Self {
        Self { parts: HistorySize { segments, snapshots }, total: (segments + snapshots).min(total_max) }
    }

    pub(super) const fn covers(self, size: HistorySize) -> bool {
        size.segments <= self.parts.segments && size.snapshots <= self.parts.snapshots && size.total() <= self.total
    }
}

/// The first files without erased history.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct FirstClean {
    pub segment: SegmentSeq,
    pub snapshot: RaftIndex,
}

impl FirstClean {
    /// Removes the earlier history files. Blocks.
    pub(crate) fn erase<M: Medium>(self, wal: &M, snapshots: &M) -> io::Result<()> {
        let is_erased = |name: &str| {
            parse_segment_name(name).is_some_and(|(seq, _)| seq < self.segment)
                || parse_snapshot_name(name).is_some_and(|marker| marker.index < self.snapshot)
        };
        history_files::remove(wal, is_erased).and(history_files::remove(snapshots, is_erased))
    }
}

/// Decides when the history files have to be selected again. The default keeps none.
#[derive(Debug, Default)]
pub(crate) struct HistoryRetention {
    time: Duration,
    size: HistorySize,
    /// When the next job is due, even if there is enough space.
    due: Option<UnixNanos>,
    known: Vec<SnapshotFile>,
}

impl HistoryRetention {
    /// The first job finds the files of earlier processes, and removes them if `time` is zero.
    pub(crate) fn new(time: Duration) -> Self {
        Self { time, due: Some(UnixNanos::ZERO), ..Self::default() }
    }

    pub(crate) const fn bytes(&self) -> u64 {
        self.size.total()
    }

    /// Reports that snapshots or history files were added or removed.
    pub(crate) const fn files_changed(&mut self) {
        if !self.time.is_zero() {
            self.due = Some(UnixNanos::ZERO);
        }
    }

    /// Whether there may be history files that the next or the running job removes.
    pub(crate) const fn has_unselected_files(&self) -> bool {
        matches!(self.due, Some(UnixNanos::ZERO))
    }

    /// What the plan has to know. The segments before `first_clean` contain erased history.
    pub(crate) fn needs(&self, retired: &VecDeque<Retired>, first_clean: SegmentSeq, now: UnixNanos) -> HistoryNeeds {
        HistoryNeeds {
            is_wanted: !self.time.is_zero(),
            size: self.size,
            is_due: self.due.is_some_and(|due| due <= now),
            has_new_segments: retired.iter().any(|file| seq(file).is_some()),
            must_wait: retired.iter().any(|file| is_expired(file) || seq(file).is_some_and(|seq| seq < first_clean)),
        }
    }

    /// A job that takes the segments out of `retired`, unless there is no allowance. [`Self::finish`] must follow.
    pub(crate) fn job(
        &mut self,
        retired: &mut VecDeque<Retired>,
        (own, segment_bytes): (Identity, u64),
        allowance: Allowance,
        now: UnixNanos,
    ) -> HistoryJob {
        let added;
        (added, *retired) = retired.drain(..).partition(|file| allowance.total > 0 && seq(file).is_some());
        let rules = Rules { own, now, time: self.time, segment_bytes, allowance };
        HistoryJob { added, rules, known: std::mem::take(&mut self.known) }
    }

    /// Processes the result of a job, and puts the expired segments at the front of `retired`.
    pub(crate) fn finish(
        &mut self,
        result: io::Result<HistoryUpdate>,
        retired: &mut VecDeque<Retired>,
        now: UnixNanos,
    ) -> io::Result<()> {
        self.due = Some(now.plus_seconds(RETRY_SECONDS));

        let HistoryUpdate(selection) = result?;
        (self.size, self.due, self.known) = (selection.size, selection.next_expiry, selection.snapshots);
        selection.expired.into_iter().rev().for_each(|segment| retired.push_front(segment.into_retired()));
        Ok(())
    }
}

/// The number of a segment. `None` for spares and history files.
fn seq(file: &Retired) -> Option<SegmentSeq> {
    parse_segment_name(file.name()).map(|(seq, _)| seq)
}

/// Whether the file is a segment that the history has given up.
pub(crate) fn is_expired(file: &Retired) -> bool {
    former_name(file.name()).is_some()
}

/// Adds segments to the history, selects the files that stay, and removes the other snapshots.
#[derive(Debug)]
pub(crate) struct HistoryJob {
    added: VecDeque<Retired>,
    rules: Rules,
    known: Vec<SnapshotFile>,
}

/// The result of a [`HistoryJob`].
#[derive(Debug)]
pub(crate) struct HistoryUpdate(Selection);

impl HistoryJob {
    /// Blocks.
    pub(crate) fn run<M: Medium>(self, wal: &M, snap: &M) -> io::Result<HistoryUpdate> {
        // One by one, so that a crash leaves no gap in the log.
        for segment in &self.added {
            history_files::keep(wal, segment.name())?;
            wal.sync_dir()?;
        }

        let (segments, snapshots) = (SegmentFile::list(wal)?, SnapshotFile::list(snap, &self.known)?);
        let first = first_entry(wal).ok();
        let is_complete = first == Some(RaftIndex::ZERO.next());
        let selection = self.rules.select(segments, is_complete, &snapshots);

        history_files::remove(snap, |name| {
            selection.snapshots.binary_search_by_key(&name, |file| &file.name).is_err()
        })?;
        Ok(HistoryUpdate(selection))
    }
}
