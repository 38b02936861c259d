//! Keeps old segments and snapshots as [history files](ringd_storage::dir::history_files), for a time and within a share of the disk.
//!
//! Recovery never reads these files, so they can go at any time. They leave so much space free that [`crate::disk::log_manager`] only
//! finds the disk short when they are gone.

use std::collections::VecDeque;
use std::io;
use std::time::Duration;

use ringd_storage::dir::history_files::{self, SegmentFile, SnapshotFile, former_name};
use ringd_storage::dir::usage::Usage;
use ringd_storage::ids::{RaftIndex, SegmentSeq, UnixNanos};
use ringd_storage::io::medium::Medium;
use ringd_storage::log::format::{Identity, parse_segment_name};
use ringd_storage::log::log_reader::LogReader;
use ringd_storage::log::prepare::Retired;
use ringd_storage::snapshot::parse_snapshot_name;

use self::selection::{Rules, Selection};
pub(crate) use self::space::HistoryLimit;
use self::space::HistorySize;
use crate::history::replay::first_entry;

mod selection;
mod space;

/// The pause after a job has failed.
const RETRY_SECONDS: u64 = 10;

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
    now: UnixNanos,
    size: HistorySize,
    /// When the next job is due, even if there is enough space.
    due: Option<UnixNanos>,
    /// Whether a file didn't fit. With a disk quota, the free space doesn't show this.
    must_shrink: bool,
    /// Whether the last job has failed. Nothing waits for the space of the history then.
    has_failed: bool,
    known: Vec<SnapshotFile>,
}

impl HistoryRetention {
    /// The first job finds the files of earlier processes, and removes them if `time` is zero.
    pub(crate) fn new(time: Duration) -> Self {
        Self { time, due: Some(UnixNanos::ZERO), ..Self::default() }
    }

    pub(crate) const fn set_time(&mut self, now: UnixNanos) {
        self.now = now;
    }

    pub(crate) const fn bytes(&self) -> u64 {
        self.size.total()
    }

    pub(crate) fn bytes_max(&self, limit: HistoryLimit, usage: &Usage) -> u64 {
        if self.time.is_zero() { 0 } else { limit.allowance(usage, self.size).total }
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

    /// Reports that a file didn't fit on the disk. Returns whether the next job frees space.
    pub(crate) const fn give_way(&mut self) -> bool {
        self.must_shrink = self.bytes() > 0 && !self.has_failed;
        self.must_shrink
    }

    pub(crate) fn is_due(&self, limit: HistoryLimit, usage: &Usage) -> bool {
        let is_too_large = self.bytes() > 0 && !self.has_failed && !limit.allowance(usage, self.size).covers(self.size);
        is_too_large || self.must_shrink || self.due.is_some_and(|due| due <= self.now)
    }

    /// The next job, which takes the segments from `first_clean` on out of `retired`. [`Self::finish`] must follow.
    pub(crate) fn next_job(
        &mut self,
        retired: &mut VecDeque<Retired>,
        (own, first_clean): (Identity, SegmentSeq),
        mut limit: HistoryLimit,
        usage: &Usage,
    ) -> Option<HistoryJob> {
        // Expired and erased segments go first: the former still take space, and the log must lose its segments in order.
        let seq = |file: &Retired| parse_segment_name(file.name()).map(|(seq, _)| seq);
        if retired.iter().any(|file| is_expired(file) || seq(file).is_some_and(|seq| seq < first_clean)) {
            return None;
        }

        let mut added = VecDeque::new();
        if self.bytes_max(limit, usage) > 0 {
            (added, *retired) = retired.drain(..).partition(|file| seq(file).is_some());
        }
        if added.is_empty() && !self.is_due(limit, usage) {
            return None;
        }

        if std::mem::take(&mut self.must_shrink) {
            limit = limit.at_most(self.bytes() / 2);
        }
        if self.time.is_zero() {
            limit = limit.at_most(0);
        }
        let rules = Rules { own, now: self.now, time: self.time, limit };
        Some(HistoryJob { added, rules, known: std::mem::take(&mut self.known) })
    }

    /// Processes the result of a job, and puts the expired segments at the front of `retired`.
    pub(crate) fn finish(
        &mut self,
        result: io::Result<HistoryUpdate>,
        retired: &mut VecDeque<Retired>,
    ) -> io::Result<()> {
        self.has_failed = result.is_err();
        self.due = Some(self.now.plus_seconds(RETRY_SECONDS));

        let HistoryUpdate(selection) = result?;
        (self.size, self.due, self.known) = (selection.size, selection.next_expiry, selection.snapshots);
        selection.expired.into_iter().rev().for_each(|segment| retired.push_front(segment.into_retired()));
        Ok(())
    }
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
        let first = LogReader::open(wal.clone(), RaftIndex::ZERO).ok().and_then(|log| first_entry(wal, &log).ok());
        let is_complete = first == Some(RaftIndex::ZERO.next());
        let selection = self.rules.select(segments, is_complete, &snapshots, &Usage::measure(wal, snap)?);

        history_files::remove(snap, |name| {
            selection.snapshots.binary_search_by_key(&name, |file| &file.name).is_err()
        })?;
        Ok(HistoryUpdate(selection))
    }
}
