//! The disk space that history files may take.

use ringd_storage::dir::usage::Usage;

/// The history gets the space that would be free without it, divided by this number.
const SHARES: u64 = 4;
/// The history leaves space for this many full snapshots and as many segments. The log manager begins to save space below two,
/// and a snapshot and a merge may be in progress.
const FREE_SNAPSHOTS: u64 = 4;
/// The history is at most as large as this many segments, because searches and jobs list all files.
const SEGMENTS_MAX: u64 = 1024;

/// The bytes of history files.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct HistorySize {
    pub segments: u64,
    pub snapshots: u64,
}

impl HistorySize {
    pub(super) const fn total(self) -> u64 {
        self.segments + self.snapshots
    }
}

/// The largest permitted history. Its parts may be on different disks.
#[derive(Clone, Copy, Debug)]
pub(super) struct Allowance {
    parts: HistorySize,
    pub total: u64,
}

impl Allowance {
    pub(super) const fn covers(self, size: HistorySize) -> bool {
        size.segments <= self.parts.segments && size.snapshots <= self.parts.snapshots && size.total() <= self.total
    }
}

/// What limits the size of the history, apart from the free space.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HistoryLimit {
    pub(super) segment_bytes: u64,
    state_bytes: u64,
    bytes_max: u64,
}

impl HistoryLimit {
    pub(crate) const fn new(segment_bytes: u64, state_bytes: u64) -> Self {
        Self { segment_bytes, state_bytes, bytes_max: SEGMENTS_MAX * segment_bytes }
    }

    pub(crate) fn at_most(self, bytes: u64) -> Self {
        Self { bytes_max: self.bytes_max.min(bytes), ..self }
    }

    /// The space that stays free on the disk of the snapshots.
    pub(crate) const fn free_bytes_min(self) -> u64 {
        FREE_SNAPSHOTS * (self.state_bytes + self.segment_bytes)
    }

    /// `usage` was measured with history files of `size`.
    pub(super) fn allowance(self, usage: &Usage, size: HistorySize) -> Allowance {
        let share = |free: u64, used: u64, free_min: u64| {
            let room = free.saturating_add(used);
            (room / SHARES).min(room.saturating_sub(free_min)).min(self.bytes_max)
        };

        if usage.is_shared {
            let total = share(usage.snapshots_free, size.total(), self.free_bytes_min());
            return Allowance { parts: HistorySize { segments: total, snapshots: total }, total };
        }

        let parts = HistorySize {
            segments: share(usage.log_free, size.segments, FREE_SNAPSHOTS * self.segment_bytes),
            snapshots: share(usage.snapshots_free, size.snapshots, self.free_bytes_min()),
        };
        Allowance { parts, total: parts.total().min(self.bytes_max) }
    }
}
