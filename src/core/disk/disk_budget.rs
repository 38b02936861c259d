//! Derives limits from the size of the disk: for log segments, the log between two snapshots, the event history and the state.
//!
//! The largest permitted state always leaves room for its snapshot layers, the file into which they are merged, and the
//! required part of the log.

use ringd_storage::dir::usage::Usage;
use ringd_storage::log::format::{PAGE_BYTES, SEGMENT_BYTES, SEGMENT_BYTES_MAX};

use crate::raft::message::MESSAGE_BYTES_MAX;

/// Maximum of [`reserve_bytes`].
const RESERVE_BYTES_MAX: u64 = 1 << 20;
/// Segments are made so small that this many fit on the disk, unless large writes or [`SEGMENT_BYTES_LEAST`] need larger ones.
const SEGMENTS_PER_DISK: u64 = 32;
/// Large writes enlarge segments only as far as this many still fit on the disk.
const LARGEST_SEGMENTS_PER_DISK: u64 = 8;
/// Minimum segment size. A segment must have room for a message of another member.
const SEGMENT_BYTES_LEAST: u64 = 2 * MESSAGE_BYTES_MAX;
/// A snapshot starts when the log since the last one has reached the size of the disk divided by this number, but at least one
/// segment and at most [`SNAPSHOT_BYTES`].
const LOGS_PER_DISK: u64 = 8;
/// Maximum size of the log between two snapshots. Four segments, which a restart replays in seconds, or 100,000 entries of 2.6
/// KiB.
const SNAPSHOT_BYTES: u64 = 256 << 20;
/// The event history gets the space for snapshots divided by this number. The disk may contain three snapshots, each with the
/// history.
const HISTORIES_PER_DISK: u64 = 16;
/// Minimum number of log segments: the one in use, and the one before or after it.
const SEGMENTS_KEPT: u64 = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskBudget {
    /// Size of new segments.
    pub segment_bytes: u64,
    /// Bytes of log after which a snapshot is due.
    pub snapshot_bytes: u64,
    /// Maximum size of the event history.
    pub history_bytes: u64,
}

impl DiskBudget {
    /// Calculates the limits for writes of up to `write_bytes`. Segment sizes are powers of two, so that small changes of the
    /// free space don't change them at the next start.
    #[must_use]
    pub fn new(usage: &Usage, write_bytes: u64) -> Self {
        let room = usage.log_room();
        let usual = floor(room / SEGMENTS_PER_DISK).min(SEGMENT_BYTES);
        let wanted = usual.max(segment_for(write_bytes));
        let segment_bytes = wanted.min(floor(room / LARGEST_SEGMENTS_PER_DISK)).max(SEGMENT_BYTES_LEAST);
        let share = (room / LOGS_PER_DISK).max(segment_bytes);
        Self {
            segment_bytes,
            snapshot_bytes: share.min(SNAPSHOT_BYTES),
            history_bytes: usage.snapshots_room() / HISTORIES_PER_DISK,
        }
    }
}

/// The space of a segment that is reserved for elections, membership changes and snapshot markers. Deletions, expiry and
/// entries from the leader may use a part of it.
#[must_use]
pub const fn reserve_bytes(segment_bytes: u64) -> u64 {
    let share = segment_bytes / 8;
    if share < RESERVE_BYTES_MAX { share } else { RESERVE_BYTES_MAX }
}

/// The largest state for which the disks have room: for two complete snapshots, for layers that are as large as one of
/// them, and for the minimum log.
#[must_use]
pub fn state_bytes_max(usage: &Usage, segment_bytes: u64) -> u64 {
    state_bytes_in(usage.snapshots_room(), usage.is_shared, segment_bytes)
}

/// Like [`state_bytes_max`], for a disk with room for `bytes` of snapshots. `has_log` is set if the log needs some of it.
pub(super) const fn state_bytes_in(bytes: u64, has_log: bool, segment_bytes: u64) -> u64 {
    bytes.saturating_sub(if has_log { SEGMENTS_KEPT * segment_bytes } else { 0 }) / 3
}

/// The largest power of two up to `bytes`.
fn floor(bytes: u64) -> u64 {
    bytes.checked_ilog2().map_or(0, |bits| 1 << bits)
}

/// The smallest segment size for writes of `write_bytes`.
fn segment_for(write_bytes: u64) -> u64 {
    let with_overhead = write_bytes.saturating_add(2 * PAGE_BYTES);
    let mut segment = SEGMENT_BYTES_LEAST;
    while segment - reserve_bytes(segment) < with_overhead && segment < SEGMENT_BYTES_MAX {
        segment *= 2;
    }
    segment
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn disk(room: u64) -> Usage {
        Usage { log: 0, snapshots: 0, log_free: room, snapshots_free: room, is_shared: true }
    }

    #[test]
    fn sizes_follow_the_disk() {
        let budget = |room| {
            let budget = DiskBudget::new(&disk(room), 10 * MIB);
            let state = state_bytes_max(&disk(room), budget.segment_bytes);
            [budget.segment_bytes, budget.snapshot_bytes, budget.history_bytes, state].map(|bytes| bytes / MIB)
        };
        assert_eq!(budget(20 * MIB), [2, 2, 1, 5]);
        assert_eq!(budget(60 * MIB), [4, 7, 3, 17]);
        assert_eq!(budget(272 * MIB), [16, 34, 17, 80]);
        assert_eq!(budget(1024 * MIB), [32, 128, 64, 320]);
        assert_eq!(budget(100 << 30), [64, 256, 6400, 34090]);
    }

    #[test]
    fn two_snapshots_and_three_segments_fit_on_the_disk() {
        for room in (16 * MIB..3000 * MIB).step_by(997 * 1024) {
            let usage = disk(room);
            let budget = DiskBudget::new(&usage, 10 * MIB);
            let snapshot = state_bytes_max(&usage, budget.segment_bytes);
            assert!(2 * snapshot + 3 * budget.segment_bytes <= room, "{room}: {budget:?}");
        }
    }

    #[test]
    fn on_a_large_disk_a_segment_has_room_for_the_largest_write() {
        for write in [1, MIB, 10 * MIB, 60 * MIB, 100 * MIB] {
            let segment = DiskBudget::new(&disk(10 << 30), write).segment_bytes;
            assert!(segment - reserve_bytes(segment) > write && segment >= SEGMENT_BYTES);
        }
        assert_eq!(DiskBudget::new(&disk(u64::MAX), u64::MAX).segment_bytes, SEGMENT_BYTES_MAX);
    }
}
