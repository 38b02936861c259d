//! Finds the place where a log continues behind a *hole*: frames that were synced, and whose bytes are wrong now.
//!
//! A hole costs no entry if a snapshot has all entries before the first one behind it. Whatever the hole has appended or replaced
//! up to there is in the snapshot, and the frames behind it replace all later entries.

use super::format::{SnapshotMarker, parse_segment_name};
use super::frames::{Frame, Frames};
use super::scan::OpenError;
use super::verdict::{Reason, Rejection};
use super::walk::{self, WalkError};
use crate::ids::{RaftIndex, Term};
use crate::io::medium::Medium;

/// The first intact part of a log behind a hole.
#[derive(Clone, Debug)]
pub(super) struct HoleEnd {
    /// The name of the segment.
    pub name: String,
    /// `None` for the beginning of the segment.
    pub frame: Option<Frame>,
    /// The entries up to this one may be in the hole.
    pub last: RaftIndex,
}

impl HoleEnd {
    /// Returns `None` if nothing follows, or if `damage` is no hole. Valid bytes that contradict each other are none, because they
    /// leave open which of them are right.
    pub fn find<M: Medium>(medium: &M, damage: &Rejection) -> Result<Option<Self>, WalkError> {
        let has_header = match damage.reason {
            Reason::Header(_) if damage.reason.is_damage() => false,
            Reason::DamagedButVouched { .. } => true,
            Reason::DamagedInSealed { end } if damage.offset < end => true,
            _ => return Ok(None),
        };

        let mut names =
            walk::names(medium)?.segments.into_iter().skip_while(|name| medium.path_of(name) != damage.file);
        let (Some(name), successor) = (names.next(), names.next()) else { return Ok(None) };
        if has_header && let Some(frame) = next_frame(medium, &name, successor.as_deref(), damage.offset)? {
            let end = Self::before(name, Some(frame), frame.header.first_raft_index);
            return Ok((frame.header.wal_index > damage.wal_index).then_some(end));
        }

        Ok(successor.map(|name| {
            let (_, first) = parse_segment_name(&name).expect("only segment names were listed");
            Self::before(name, None, first)
        }))
    }

    fn before(name: String, frame: Option<Frame>, first: RaftIndex) -> Self {
        Self { name, frame, last: RaftIndex::new(first.get().saturating_sub(1)) }
    }

    /// The highest term in the hole is at most this one. 0 at the beginning of a segment, whose header has the hard state and the
    /// newest marker.
    pub fn term(&self) -> Term {
        self.frame.map_or(Term::ZERO, |frame| frame.header.term)
    }

    /// The oldest of the sorted `snapshots` that covers the hole.
    pub fn covering(&self, snapshots: &[SnapshotMarker]) -> Option<SnapshotMarker> {
        snapshots.iter().find(|marker| marker.index >= self.last).copied()
    }
}

/// The first valid frame of the log in a segment, from the offset `from` on.
fn next_frame<M: Medium>(
    medium: &M,
    name: &str,
    successor: Option<&str>,
    from: u64,
) -> Result<Option<Frame>, WalkError> {
    let failed = |name, source| WalkError::Io { what: "read", file: medium.path_of(name), source };
    let open = |name| match Frames::open(medium, name) {
        Ok(frames) => Ok(Some(frames.segment)),
        Err(OpenError::Header(_)) => Ok(None),
        Err(OpenError::Io(source)) => Err(failed(name, source)),
    };

    // On a full disk, a segment is sealed with its torn end, whose valid frames don't belong to the log.
    let end = match successor {
        Some(successor) => open(successor)?.map_or(0, |next| next.header().prev_end),
        None => u64::MAX,
    };
    let Some(mut segment) = open(name)? else { return Ok(None) };
    let found = segment.find(from).map_err(|source| failed(name, source))?;
    Ok(found.map(|(offset, header)| Frame { offset, header }).filter(|frame| frame.end() <= end))
}
