//! Finds the beginning of a history, and the state from which a moment can be replayed.

use ringd_storage::dir::datadir::ReadOnlyDirs;
use ringd_storage::ids::{RaftIndex, Revision, UnixNanos};
use ringd_storage::io::fs::FsMedium;
use ringd_storage::log::log_reader::LogReader;
use ringd_storage::log::record::{EntryKind, Record};
use ringd_storage::payload::command::Proposal;

use crate::history::kept;
use crate::history::replay::{HistoryError, HistoryStart, IsWanted, LogHistory, PointInTime, oldest_start, open_log};

/// Number of frames in which the time of the first proposal is sought. Entries from etcd have no time.
const FIRST_FRAMES_MAX: usize = 1000;

/// The beginning of the whole history, with its time if that is known. Loads no state.
pub(crate) fn beginning(dirs: &ReadOnlyDirs) -> Result<HistoryStart, HistoryError> {
    let snap = dirs.snap.as_ref().unwrap_or(&dirs.wal);
    let mut log = open_log(&dirs.wal, snap, RaftIndex::ZERO)?;
    let mut start = oldest_start(&dirs.wal, snap, &log)?;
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
    Ok(open_with_dirs(dirs, point, is_wanted)?.0)
}

/// Like [`open_before`], but also returns the directories that the history reads.
pub(crate) fn open_with_dirs(
    dirs: &ReadOnlyDirs,
    point: PointInTime,
    is_wanted: &IsWanted,
) -> Result<(LogHistory<FsMedium>, ReadOnlyDirs), HistoryError> {
    let history = open_log_before(dirs, point, is_wanted)?;
    let start = history.beginnings()[0];
    let is_earlier = !start.knows(point) || point == PointInTime::Raft(start.after);
    match is_earlier.then(|| kept::before(dirs, history.oldest().after, history.identity())).flatten() {
        Some((kept, _)) => {
            drop(history);
            Ok((open_log_before(&kept, point, is_wanted)?, kept))
        }
        None => Ok((history, dirs.clone())),
    }
}

fn open_log_before(
    dirs: &ReadOnlyDirs,
    point: PointInTime,
    is_wanted: &IsWanted,
) -> Result<LogHistory<FsMedium>, HistoryError> {
    // If there is no directory for snapshots, the directory of the log is used, which contains no snapshots.
    let snap = dirs.snap.as_ref().unwrap_or(&dirs.wal);

    // A snapshot that has the revision itself is early enough, because only its v3 keys matter.
    let before = match point {
        PointInTime::Revision(revision) => PointInTime::Revision(Revision::new(revision.get().saturating_add(1))),
        point => point,
    };
    LogHistory::open_in_background(&dirs.wal, snap.clone(), Some(before), IsWanted::clone(is_wanted))
}
