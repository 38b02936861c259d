//! The state of a data directory at a moment in its history.

use std::path::Path;

use ringd_core::history::replay::{HistoryError, LogHistory, PointInTime};
use ringd_storage::io::fs::FsMedium;
use ringd_storage::log::walk::WalkError;

pub use point::parse as parse_moment;
use ringd_cli::point;

/// Maximum number of attempts to read the files. A running member may remove a file that is being read. This happens once in
/// thousands of writes.
const ATTEMPTS: usize = 10;

/// The state at `point`, or the newest state. The member may be running.
pub fn state_at(wal: &Path, snap: &Path, point: Option<PointInTime>) -> Result<LogHistory<FsMedium>, HistoryError> {
    read(wal, snap, |wal, snap| replay_until(wal, &snap, point))
}

/// Reads history files only for a moment that needs them, so that their length or their damage doesn't affect other moments.
pub fn replay_until(
    wal: &FsMedium,
    snap: &FsMedium,
    point: Option<PointInTime>,
) -> Result<LogHistory<FsMedium>, HistoryError> {
    match LogHistory::at(wal, snap.clone(), point) {
        Err(HistoryError::Before(_) | HistoryError::Missed(_)) => {
            LogHistory::at(&wal.with_history(), snap.with_history(), point)
        }
        result => result,
    }
}

/// The newest state, whose long values stay in the snapshot files, because they may exceed the memory.
pub fn newest_state_with_files(wal: &Path, snap: &Path) -> Result<LogHistory<FsMedium>, HistoryError> {
    read(wal, snap, LogHistory::newest_with_files)
}

fn read(
    wal: &Path,
    snap: &Path,
    replay: impl Fn(&FsMedium, FsMedium) -> Result<LogHistory<FsMedium>, HistoryError>,
) -> Result<LogHistory<FsMedium>, HistoryError> {
    let open = |path: &Path| {
        let file = path.display().to_string();
        FsMedium::open(path).map_err(|source| WalkError::Io { what: "open", file, source })
    };
    let (wal, snap) = (open(wal)?, open(snap)?);
    let mut attempt = 1;
    loop {
        match replay(&wal, snap.clone()) {
            Err(error) if error.is_retired() && attempt < ATTEMPTS => attempt += 1,
            Ok(mut history) => {
                history.check_end()?;
                return Ok(history);
            }
            Err(error) => return Err(error),
        }
    }
}
