//! Reads a log frame by frame, beginning at any segment, also while a node appends to the log. Each returned frame is valid, and
//! follows the previous one. In contrast, [`crate::log::walk`] reads and checks a whole log.

use std::io;

use super::format::{Identity, SnapshotMarker, parse_segment_name};
use super::frames::{Found, Frames};
use super::hole::HoleEnd;
use super::record::Record;
use super::scan::OpenError;
use super::verdict::{Reason, Rejection};
use super::walk::{self, WalkError};
use crate::ids::{RaftIndex, WalIndex};
use crate::io::damage::DamageList;
use crate::io::medium::Medium;
use crate::snapshot::is_bad_sector;
use crate::step::Step;

#[derive(Debug)]
pub struct LogReader<M: Medium> {
    medium: M,
    name: String,
    frames: Frames<M::File>,
    /// The index of the next entry, for messages.
    raft: RaftIndex,
    /// Set if damage is skipped.
    damage: Option<DamageList>,
    /// The number of times that damage was skipped.
    skips: u64,
    /// Whether the rest of the newest segment was searched for frames behind damage. A running node appends only valid ones.
    is_end_checked: bool,
    /// See [`LogReader::open_bridging`].
    snapshots: Vec<SnapshotMarker>,
    /// The snapshot that stands for a hole before the first frame.
    first_bridge: Option<SnapshotMarker>,
    /// The commit index in the frames so far.
    commit: RaftIndex,
}

impl<M: Medium> LogReader<M> {
    /// Begins with the segment that has the entry after `covered`, or with the oldest segment.
    pub fn open(medium: M, covered: RaftIndex) -> Result<Self, WalkError> {
        Self::open_with(medium, covered, None)
    }

    /// Like [`LogReader::open`]. With `damage`, the reader adds damaged frames and segments to that list, and skips them.
    #[doc(hidden)]
    pub fn open_with(medium: M, covered: RaftIndex, damage: Option<&DamageList>) -> Result<Self, WalkError> {
        let names = walk::names(&medium)?.segments;
        let is_before = |name: &String| parse_segment_name(name).is_some_and(|(_, first)| first <= covered.next());
        let (earlier, later) = names.split_at(names.iter().rposition(is_before).unwrap_or(0));

        let mut failure = WalkError::Empty(medium.path_of("").trim_end_matches('/').to_owned());
        for (skips, name) in (0..).zip(later.iter().chain(earlier.iter().rev())) {
            match open(&medium, name) {
                Ok(frames) => {
                    return Ok(Self { damage: damage.cloned(), skips, ..Self::new(medium, name.clone(), frames) });
                }
                Err(error) => failure = tolerate(error, damage)?,
            }
        }
        Err(failure)
    }

    /// Like [`LogReader::open`], but passes the damage that recovery would skip with one of the sorted `snapshots`. In its place,
    /// the reader returns the marker of the oldest such snapshot, as if that had come from the leader.
    #[doc(hidden)]
    pub fn open_bridging(medium: M, covered: RaftIndex, snapshots: Vec<SnapshotMarker>) -> Result<Self, WalkError> {
        let (mut reader, first_bridge) = match Self::open(medium.clone(), covered) {
            Ok(reader) => (reader, None),
            Err(error) => {
                let (name, frames, marker) = bridge(&medium, &snapshots, error)?;
                (Self::new(medium, name, frames), Some(marker))
            }
        };
        (reader.snapshots, reader.first_bridge) = (snapshots, first_bridge);
        Ok(reader)
    }

    fn new(medium: M, name: String, frames: Frames<M::File>) -> Self {
        let header = *frames.segment.header();
        Self {
            medium,
            name,
            frames,
            raft: header.first_raft_index,
            damage: None,
            skips: 0,
            is_end_checked: false,
            snapshots: Vec::new(),
            first_bridge: None,
            commit: header.hard_state.commit,
        }
    }

    /// Rises whenever frames are skipped.
    #[doc(hidden)]
    pub const fn skips(&self) -> u64 {
        self.skips
    }

    pub fn identity(&self) -> Identity {
        self.frames.segment.header().identity
    }

    /// The index after the last entry before the current segment.
    pub fn first_raft_index(&self) -> RaftIndex {
        self.frames.segment.header().first_raft_index
    }

    /// Calls `visit` for each record of the next frame. Is done if there is no further frame yet.
    ///
    /// # Errors
    /// `NotFound` if the node has removed or recycled the segment, or the next one, while the log was read.
    pub fn read_frame(&mut self, visit: &mut dyn FnMut(Record<'_>)) -> Result<Step, WalkError> {
        if let Some(marker) = self.first_bridge.take() {
            visit(Record::SnapshotMarker { marker, replaces_log: true });
            return Ok(Step::More);
        }

        let result = match self.read_next(visit) {
            Ok(Step::Done) if !self.is_end_checked && self.may_pass_hole() => {
                self.check_end().inspect(|()| self.is_end_checked = true).map(|()| Step::Done)
            }
            result => result,
        };
        match result {
            Err(error) if self.damage.is_some() => {
                tolerate(error, self.damage.as_ref()).and_then(|_| self.skip_damage())
            }
            Err(error) => {
                let marker;
                (self.name, self.frames, marker) = bridge(&self.medium, &self.snapshots, error)?;
                visit(Record::SnapshotMarker { marker, replaces_log: true });
                Ok(Step::More)
            }
            result => result,
        }
    }

    /// Whether it is worth reading the rest of the newest segment, where a hole looks like the end of the log. Committed entries are
    /// never replaced, so no snapshot covers a hole behind later ones.
    fn may_pass_hole(&self) -> bool {
        self.damage.is_some() || self.snapshots.last().is_some_and(|newest| self.commit <= newest.index)
    }

    /// Moves to the next valid frame. Is done if there is none.
    fn skip_damage(&mut self) -> Result<Step, WalkError> {
        self.skips += 1;
        if let Ok(Some(frame)) = self.frames.after_damage() {
            // The next frame is itself the damage if the disk has failed to read it.
            match self.frames.peek() {
                Ok(Some(next)) => self.frames.pass(&next),
                _ => self.frames.continue_at(&frame),
            }
            return Ok(Step::More);
        }

        for name in walk::names(&self.medium)?.segments.into_iter().filter(|name| *name > self.name) {
            match open(&self.medium, &name) {
                Ok(frames) => {
                    (self.name, self.frames) = (name, frames);
                    return Ok(Step::More);
                }
                Err(error) => drop(tolerate(error, self.damage.as_ref())?),
            }
        }
        Ok(Step::Done)
    }

    fn read_next(&mut self, visit: &mut dyn FnMut(Record<'_>)) -> Result<Step, WalkError> {
        loop {
            if self.take_frame(visit)? {
                return Ok(Step::More);
            }

            // A frame may have been appended to this segment since the first attempt, but none is appended once the next
            // segment exists. So a second attempt after the search for that segment misses no frame.
            let successor = self.successor()?;
            if self.take_frame(visit)? {
                return Ok(Step::More);
            }

            let Some(name) = successor else { return Ok(Step::Done) };
            let next = open(&self.medium, &name)?;
            let header = *next.segment.header();
            if (header.prev_end, header.first_wal_index, header.prev_crc)
                != (self.frames.offset(), self.frames.wal_index(), self.frames.prev_crc())
            {
                if self.frames.segment.is_recycled().map_err(|error| self.unreadable(error))? {
                    return Err(self.io("read", io::ErrorKind::NotFound.into()));
                }
                // In an archive, the sealed segment replaces the pieces that were read so far.
                self.frames.segment = open(&self.medium, &self.name)?.segment;
                if self.take_frame(visit)? {
                    return Ok(Step::More);
                }
                return Err(self.rejection(self.frames.offset(), Reason::DamagedInSealed { end: header.prev_end }));
            }
            (self.name, self.frames) = (name, next);
        }
    }

    /// Checks whether frames are missing where [`LogReader::read_frame`] found no further frame.
    pub fn check_end(&mut self) -> Result<(), WalkError> {
        match self.frames.examine().map_err(|error| self.unreadable(error))? {
            Found::Other(frame) => {
                Err(self.rejection(frame.offset, Reason::OtherFrame { found: frame.header.wal_index }))
            }
            Found::Gap(gap) if let Some(reason) = gap.vouched() => Err(self.rejection(gap.offset, reason)),
            Found::Gap(_) | Found::Next { .. } => Ok(()),
        }
    }

    fn take_frame(&mut self, visit: &mut dyn FnMut(Record<'_>)) -> Result<bool, WalkError> {
        let Some(frame) = self.frames.peek().map_err(|error| self.unreadable(error))? else { return Ok(false) };
        let records = match self.frames.records(&frame) {
            Ok(records) => records,
            Err(error) => return Err(self.unreadable(error)),
        };
        let (mut raft, mut commit, mut broken) = (self.raft, self.commit, None);
        for record in records {
            match record {
                Ok(record) => {
                    match &record {
                        Record::Entry(entry) => raft = entry.index.next(),
                        Record::HardState(state) => commit = state.commit,
                        Record::SnapshotMarker { .. } => {}
                    }
                    visit(record);
                }
                Err(error) => broken = Some(error),
            }
        }

        (self.raft, self.commit) = (raft, commit);
        if let Some(error) = broken {
            return Err(self.rejection(frame.offset, Reason::Record(error)));
        }
        self.frames.pass(&frame);
        Ok(true)
    }

    /// The name of the next segment, if it is published. Returns `NotFound` if only later segments exist, because the node has
    /// removed or recycled it.
    fn successor(&self) -> Result<Option<String>, WalkError> {
        let wanted = self.frames.segment.header().seq.next();
        let names = self.medium.list().map_err(|error| self.io("list the directory of", error))?;
        let later = names.into_iter().filter_map(|name| Some((parse_segment_name(&name)?.0, name)));
        match later.filter(|(seq, _)| *seq >= wanted).min() {
            Some((seq, _)) if seq > wanted => Err(self.io("find the successor of", io::ErrorKind::NotFound.into())),
            next => Ok(next.map(|(_, name)| name)),
        }
    }

    fn io(&self, what: &'static str, source: io::Error) -> WalkError {
        WalkError::Io { what, file: self.medium.path_of(&self.name), source }
    }

    fn unreadable(&self, error: io::Error) -> WalkError {
        if error.kind() == io::ErrorKind::NotFound {
            return self.io("read", error);
        }
        self.rejection(self.frames.offset(), Reason::Unreadable(error))
    }

    fn rejection(&self, offset: u64, reason: Reason) -> WalkError {
        Rejection::new(self.medium.path_of(&self.name), offset, self.frames.wal_index(), self.raft, reason).into()
    }
}

/// Opens the log behind the hole that has caused `error`. Returns the name of the segment, its frames, and the snapshot that covers
/// the hole. Fails with the error if there is no such snapshot.
fn bridge<M: Medium>(
    medium: &M,
    snapshots: &[SnapshotMarker],
    mut error: WalkError,
) -> Result<(String, Frames<M::File>, SnapshotMarker), WalkError> {
    loop {
        let end = match &error {
            WalkError::Refused(damage) if !snapshots.is_empty() => HoleEnd::find(medium, damage)?,
            _ => None,
        };
        let Some((marker, end)) = end.and_then(|end| Some((end.covering(snapshots)?, end))) else { return Err(error) };

        match open(medium, &end.name) {
            Ok(mut frames) => {
                end.frame.inspect(|frame| frames.continue_at(frame));
                return Ok((end.name, frames, marker));
            }
            Err(next) => error = next,
        }
    }
}

/// Adds an error to the list if it is damage or a bad sector. Fails with the error otherwise, and without a list.
fn tolerate(error: WalkError, damage: Option<&DamageList>) -> Result<WalkError, WalkError> {
    let is_bad = |reason: &Reason| matches!(reason, Reason::Unreadable(source) if is_bad_sector(source));
    match (&error, damage) {
        (WalkError::Refused(found), Some(damage)) if found.reason.is_damage() || is_bad(&found.reason) => {
            damage.add(&found.file, found.offset, &found.reason);
            Ok(error)
        }
        _ => Err(error),
    }
}

fn open<M: Medium>(medium: &M, name: &str) -> Result<Frames<M::File>, WalkError> {
    let file = medium.path_of(name);
    match Frames::open(medium, name) {
        Ok(frames) => Ok(frames),
        Err(OpenError::Io(source)) => Err(WalkError::Io { what: "open", file, source }),
        Err(OpenError::Header(error)) => {
            Err(Rejection::new(file, 0, WalIndex::ZERO, RaftIndex::ZERO, Reason::Header(error)).into())
        }
    }
}
