//! Decides how far the next segment is filled with zeros.
//!
//! Zeros make the later syncs cheaper, because the first write to a block that is only allocated also changes the journal of the
//! file system. But they cost as much bandwidth as the log itself, so they are left out if they are late or don't pay.

use std::time::Duration;

/// The shortest pause after each MiB while a spare is filled faster than necessary. On a fast disk, filling then delays syncs by at most
/// 10 %.
const EARLY_PAUSE: Duration = Duration::from_millis(16);
/// If a MiB takes this long, even late zeros pause, because hurrying would almost stop the log. No pause is longer, because the spare
/// may be needed in the meantime.
const SLOW_WRITE: Duration = Duration::from_millis(100);
/// The zeros for smaller syncs always cost less than the journal.
const LARGE_SYNC_BYTES: u64 = 256 << 10;
/// The journal adds the latency of two writes to a sync, and the zeros double the time of its transfer. Both cost the same if the
/// sync takes this multiple of the latency.
const BREAK_EVEN_LATENCIES: u32 = 5;
/// On a faster disk, the journal costs more than its writes.
const LATENCY_MIN: Duration = Duration::from_millis(1);
/// The averages cover about this many syncs.
const AVERAGED_SYNCS: u32 = 16;

/// The state of the log, as far as the filling depends on it.
#[derive(Clone, Copy, Debug, Default)]
pub struct FillSchedule {
    /// See [`super::LogManager::spare_due_per_mille`].
    pub(super) due_per_mille: u64,
    /// See [`SyncStatistics::lacks_bandwidth`].
    pub(super) lacks_bandwidth: bool,
}

impl FillSchedule {
    /// The pause before the next zeros, if the last ones took `write_time`. `None` if the rest of the file stays as it was allocated.
    #[must_use]
    pub fn pause(self, filled_per_mille: u64, write_time: Duration) -> Option<Duration> {
        if self.due_per_mille >= 1000 || self.lacks_bandwidth {
            None
        } else if filled_per_mille < self.due_per_mille && write_time < SLOW_WRITE {
            Some(Duration::ZERO)
        } else {
            Some(write_time.clamp(EARLY_PAUSE, SLOW_WRITE))
        }
    }
}

/// The sizes and durations of the log's syncs.
#[derive(Debug, Default)]
pub(super) struct SyncStatistics {
    average_bytes: u64,
    average_time: Duration,
    shortest_time: Option<Duration>,
    pub(super) last_time: Option<Duration>,
    /// The size of all frames when the last sync began.
    appended_bytes: u64,
}

impl SyncStatistics {
    pub(super) fn sync_begins(&mut self, appended_bytes: u64) {
        let bytes = appended_bytes - std::mem::replace(&mut self.appended_bytes, appended_bytes);
        self.average_bytes = (self.average_bytes * u64::from(AVERAGED_SYNCS - 1) + bytes) / u64::from(AVERAGED_SYNCS);
    }

    pub(super) fn sync_took(&mut self, time: Duration) {
        self.last_time = Some(time);
        self.average_time = (self.average_time * (AVERAGED_SYNCS - 1) + time) / AVERAGED_SYNCS;
        self.shortest_time = Some(self.shortest_time.map_or(time, |shortest| shortest.min(time)));
    }

    /// Whether the recent syncs were large, and mostly waited for the transfer of their bytes.
    pub(super) fn lacks_bandwidth(&self) -> bool {
        let latency = self.shortest_time.unwrap_or_default().max(LATENCY_MIN);
        self.average_bytes >= LARGE_SYNC_BYTES && self.average_time >= latency * BREAK_EVEN_LATENCIES
    }
}
