//! Finds the beginning of a history, and the state from which a moment can be replayed.

use ringd_storage::dir::datadir::ReadOnlyDirs;
use ringd_storage::ids::{RaftIndex, UnixNanos};
use ringd_storage::io::fs::FsMedium;
use ringd_storage::log::log_reader::LogReader;
use ringd_storage::log::record::{EntryKind, Record};
use ringd_storage::payload::Proposal;
use ringd_storage::snapshot;

use crate::history::kept;
use crate::history::replay::{HistoryError, HistoryStart, IsWanted, LogHistory, PointInTime, oldest_start};

/// Number of frames in which the time of the first proposal is sought. Entries from etcd have no time.
const FIRST_FRAMES_MAX: usize = 1000;

/// The beginning of the whole history, with its time if that is known. Loads no state.
pub(super) fn beginning(dirs: &ReadOnlyDirs) -> Result<HistoryStart, HistoryError> {
    let mut log = LogReader::open(dirs.wal.clone(), RaftIndex::ZERO)?;
    let mut start = oldest_start(&dirs.wal, dirs.snap.as_ref().unwrap_or(&dirs.wal), &log)?;
    if let Some((_, kept)) = kept::before(dirs, start.after, log.identity()) {
        return Ok(kept);
    }

    if start.at == UnixNanos::ZERO {
        start.at = first_time(&mut log, start.after).unwrap_or_default();
    }
    Ok(start)
}

/// The time of the first proposal after an entry. Damage here must not fail a search for newer changes.
fn first_time(log: &mut LogReader<FsMedium>, after: RaftIndex) -> Option<UnixNanos> {
    let mut time = None;
    for _ in 0..FIRST_FRAMES_MAX {
        let step = log.read_frame(&mut |record| match record {
            Record::Entry(entry) if time.is_none() && entry.kind == EntryKind::Normal && entry.index > after => {
                time = Proposal::decode_head(entry.data).ok().map(|(_, at)| at).filter(|at| *at != UnixNanos::ZERO);
            }
            _ => {}
        });
        if time.is_some() || step.ok()?.is_done() {
            break;
        }
    }
    time
}

/// Opens the history at the newest snapshot that is known to precede `point`, in the log or in the changes that an erasure has
/// kept. These end where the log begins.
///
/// # Errors
/// [`HistoryError`].
pub fn open_before(
    dirs: &ReadOnlyDirs,
    point: PointInTime,
    is_wanted: &IsWanted,
) -> Result<LogHistory<FsMedium>, HistoryError> {
    let history = open_log_before(dirs, point, is_wanted)?;
    let start = history.beginnings()[0];
    let is_earlier = !start.knows(point) || point == PointInTime::Raft(start.after);
    match is_earlier.then(|| kept::before(dirs, history.oldest().after, history.identity())).flatten() {
        Some((kept, _)) => {
            drop(history);
            open_log_before(&kept, point, is_wanted)
        }
        None => Ok(history),
    }
}

fn open_log_before(
    dirs: &ReadOnlyDirs,
    point: PointInTime,
    is_wanted: &IsWanted,
) -> Result<LogHistory<FsMedium>, HistoryError> {
    // If there is no directory for snapshots, the directory of the log is used, which contains no snapshots.
    let snap = dirs.snap.as_ref().unwrap_or(&dirs.wal);
    let open =
        |before| LogHistory::open_in_background(&dirs.wal, snap.clone(), Some(before), IsWanted::clone(is_wanted));
    if !matches!(point, PointInTime::Revision(_)) {
        return open(point);
    }

    // The first entry of each section. If the directory can't be listed, `open` reports it.
    let snapshots = snapshot::list(snap).unwrap_or_default();
    let mut sections = vec![RaftIndex::ZERO];
    sections.extend(snapshots.iter().map(|(marker, _)| marker.index.next()));

    // The revision of a snapshot is only known after it was loaded. The bisection begins with the newest one, which most requests need.
    let (mut candidates, mut tried) = (0..sections.len(), sections.len() - 1);
    loop {
        let history = open(PointInTime::Raft(sections[tried]))?;
        let start = history.beginnings()[0];
        if start.knows(point) || start.after <= history.oldest().after || tried == candidates.start {
            candidates.start = tried;
        } else {
            candidates.end = tried;
        }

        if candidates == (tried..tried + 1) {
            return Ok(history);
        }
        tried = candidates.start.midpoint(candidates.end);
    }
}
