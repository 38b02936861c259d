//! Selects the history files that stay.
//!
//! A history consists of consecutive segments, and of *starts*: snapshots from which these segments can be replayed. It reaches
//! back to its oldest start. Later starts shorten replays, and let the history expire in steps.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ringd_storage::dir::history_files::{SegmentFile, SnapshotFile};
use ringd_storage::ids::UnixNanos;
use ringd_storage::log::format::{Identity, SnapshotMarker};
use ringd_storage::snapshot::SnapshotMeta;

use super::{Allowance, HistorySize};

/// A start stays if the log since the previous one is this many times as large as the files that it adds.
const LOG_PER_START: u64 = 2;
/// In this comparison, a file has at least the size of a segment divided by this number, which limits the number of files.
const FILES_PER_SEGMENT: u64 = 16;

#[derive(Debug)]
pub(super) struct Rules {
    pub own: Identity,
    pub now: UnixNanos,
    /// How far the history should reach back.
    pub time: Duration,
    pub segment_bytes: u64,
    pub allowance: Allowance,
}

#[derive(Debug)]
pub(super) struct Selection {
    /// The history's segments that go.
    pub expired: Vec<SegmentFile>,
    /// The history's snapshot files that stay, sorted by name.
    pub snapshots: Vec<SnapshotFile>,
    /// The size of the files that stay.
    pub size: HistorySize,
    /// When further files may become too old.
    pub next_expiry: Option<UnixNanos>,
}

impl Rules {
    /// Both lists have all files of their directory, sorted by name. `is_complete` is set if the segments for recovery still begin
    /// with the first entry of the cluster, so that they can be replayed without a start.
    pub(super) fn select(&self, segments: Vec<SegmentFile>, is_complete: bool, files: &[SnapshotFile]) -> Selection {
        let (mut log, mut expired) = split_at_gap(segments);
        let in_history = log.iter().take_while(|segment| segment.is_history).count();

        let snapshots = Snapshots::new(files);
        let mut starts = snapshots.starts(self.own, &log);

        // The newest start that is old enough makes all earlier files unnecessary.
        let old_enough = starts.iter().rposition(|start| self.expiry(start) <= self.now);
        let first = old_enough.map_or(0, |at| starts[at].segment.min(in_history));
        starts.drain(..old_enough.unwrap_or(0));
        self.thin(&mut starts, &snapshots, &log, is_complete);

        // Segments go one by one, even if no start precedes the next ones, so that each can be recycled.
        let files_from = |first: usize| snapshots.files_of(starts.iter().filter(|start| start.segment >= first));
        let is_too_large = |first: &usize| !self.allowance.covers(history_size(&log[*first..], &files_from(*first)));
        let first = first + Vec::from_iter(first..in_history).partition_point(is_too_large);
        let kept = if is_too_large(&first) { Vec::new() } else { files_from(first) };

        expired.extend(log.drain(..first));
        let size = history_size(&log, &kept);
        let next_expiry = starts.iter().map(|start| self.expiry(start)).filter(|at| *at > self.now).min();
        Selection { expired, snapshots: kept, size, next_expiry: next_expiry.filter(|_| size.total() > 0) }
    }

    /// When the history before a start is too old.
    fn expiry(&self, start: &Start<'_>) -> UnixNanos {
        let nanos = u64::try_from(self.time.as_nanos()).unwrap_or(u64::MAX);
        UnixNanos::new(start.meta.created.get().saturating_add(nanos))
    }

    /// Removes the starts that aren't worth their space.
    fn thin(&self, starts: &mut Vec<Start<'_>>, snapshots: &Snapshots<'_>, log: &[SegmentFile], is_complete: bool) {
        let file_bytes_min = self.segment_bytes / FILES_PER_SEGMENT;
        let (mut kept, mut previous) = (BTreeSet::new(), is_complete.then_some(0));

        starts.retain(|start| {
            let added: Vec<_> = snapshots.history_layers(start).take_while(|file| !kept.contains(&file.name)).collect();
            let cost: u64 = added.iter().map(|file| file.bytes.max(file_bytes_min)).sum();
            let log_since = |at: usize| log[at..start.segment].iter().map(|segment| segment.bytes).sum::<u64>();

            // The entries before a snapshot from the leader are missing, so no earlier start can replace it.
            let is_received = start.meta.identity != self.own;
            let stays = is_received || previous.is_none_or(|at| log_since(at) >= LOG_PER_START * cost);
            if stays {
                kept.extend(added.iter().map(|file| &file.name));
                previous = Some(start.segment);
            }
            stays
        });
    }
}

fn history_size(segments: &[SegmentFile], snapshots: &[SnapshotFile]) -> HistorySize {
    HistorySize {
        segments: segments.iter().filter(|file| file.is_history).map(|file| file.bytes).sum(),
        snapshots: snapshots.iter().filter(|file| file.is_history).map(|file| file.bytes).sum(),
    }
}

/// Returns the log with the history files that lead to it, and the other history files. An older release leaves a gap, because it
/// deletes its segments.
fn split_at_gap(segments: Vec<SegmentFile>) -> (Vec<SegmentFile>, Vec<SegmentFile>) {
    let (history, mut log): (Vec<_>, Vec<_>) = segments.into_iter().rev().partition(|segment| segment.is_history);
    let mut others = Vec::new();
    for segment in history {
        let is_next = log.last().is_some_and(|oldest| segment.seq.next() == oldest.seq);
        if is_next { &mut log } else { &mut others }.push(segment);
    }

    log.reverse();
    (log, others)
}

struct Start<'a> {
    meta: &'a SnapshotMeta,
    /// The position in the log of the segment with the next entry.
    segment: usize,
}

/// The snapshots of which all layers are readable.
struct Snapshots<'a>(BTreeMap<SnapshotMarker, (&'a SnapshotFile, &'a SnapshotMeta)>);

impl<'a> Snapshots<'a> {
    fn new(files: &'a [SnapshotFile]) -> Self {
        // Later history files belong to a log that was replaced.
        let end = files.iter().rposition(|file| !file.is_history).map_or(0, |newest| newest + 1);

        let mut complete = BTreeMap::new();
        for (file, meta) in files[..end].iter().filter_map(|file| Some((file, file.meta.as_ref()?))) {
            if meta.base.is_none_or(|base| complete.contains_key(&base)) {
                complete.entry(meta.marker).or_insert((file, meta));
            }
        }
        Self(complete)
    }

    /// The snapshots that the log continues, the oldest first.
    fn starts(&self, own: Identity, log: &[SegmentFile]) -> Vec<Start<'a>> {
        let start = |meta: &'a SnapshotMeta| {
            Some(Start { meta, segment: log.iter().rposition(|segment| segment.first <= meta.marker.index.next())? })
        };
        self.0
            .values()
            .map(|(_, meta)| *meta)
            .filter(|meta| meta.identity.cluster == own.cluster)
            .filter_map(start)
            .collect()
    }

    /// The history files that a start needs, the newest first.
    fn history_layers(&self, start: &Start<'_>) -> impl Iterator<Item = &'a SnapshotFile> {
        let layers = std::iter::successors(self.0.get(&start.meta.marker), |(_, meta)| self.0.get(&meta.base?));
        layers.map(|(file, _)| *file).filter(|file| file.is_history)
    }

    /// The history files that these starts need, sorted by name.
    fn files_of<'s>(&self, starts: impl Iterator<Item = &'s Start<'s>>) -> Vec<SnapshotFile> {
        let mut files = BTreeMap::new();
        for start in starts {
            for file in self.history_layers(start) {
                if files.insert(&file.name, file).is_some() {
                    break;
                }
            }
        }
        files.into_values().cloned().collect()
    }
}
