//! Finds entries in the segments of a log, and reads them. All functions block.
//!
//! A read begins at a frame that is close to its first entry. An open log knows that frame (`positions.rs`), even for entries
//! that aren't committed. Other readers find it by bisection over the headers of the frames.
//!
//! A read needs no lock, because entries only come from frames with a correct checksum. Damage, or a segment that is recycled,
//! wiped or deleted in the meantime, can hide an entry, but never lead to a wrong one.

use std::io;
use std::ops::RangeInclusive;

use super::format::{FRAME_ALIGN_BYTES, FrameHeader, PAGE_BYTES, parse_segment_name};
use super::frames::{Frame, Frames};
use super::positions::Stretch;
use super::record::{Entry, EntryRef, Record};
use super::scan::OpenError;
use crate::ids::{RaftIndex, Term};
use crate::io::medium::{Medium, StoredFile};

/// A step of the bisection looks for a header in twice the size of the last frame, within these limits.
const WINDOW_BYTES_MIN: u64 = 8 << 10;
const WINDOW_BYTES_MAX: u64 = 128 << 10;
/// A bisection ends too early if it hits a long frame. It is repeated after this number of frames.
const FRAMES_PER_BISECTION: usize = 128;

fn damaged() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "the frame is damaged")
}

/// Reads consecutive entries of `wanted`, at least one, from the frame at `offset` on. Ends with the frame that has the entry
/// `needed`, or before damage. `offset` follows the frames, for the message of an error.
fn read_entries<T>(
    frames: &mut Frames<impl StoredFile>,
    offset: &mut u64,
    wanted: RangeInclusive<RaftIndex>,
    needed: RaftIndex,
    convert: impl Fn(EntryRef<'_>) -> T,
) -> io::Result<Vec<T>> {
    let (first, last) = wanted.into_inner();
    debug_assert!(first <= needed && needed <= last, "the read ends at a wanted entry");

    let (mut entries, mut next) = (Vec::new(), first);
    let mut frame = frames.at(*offset)?.ok_or_else(damaged)?;
    loop {
        for record in frames.records(&frame)? {
            if let Record::Entry(entry) = record.map_err(io::Error::other)?
                && (first..=last.min(next)).contains(&entry.index)
            {
                // A frame may replace its own entries.
                entries.truncate(entry.index.steps_since(first) as usize);
                entries.push(convert(entry));
                next = entry.index.next();
            }
        }
        if next > needed {
            return Ok(entries);
        }

        frames.pass(&frame);
        *offset = frames.offset();
        match frames.peek()? {
            Some(found) => (*offset, frame) = (found.offset, found),
            None if entries.is_empty() => return Err(damaged()),
            None => return Ok(entries),
        }
    }
}

/// A read of entries in an open log, for a thread that may block. It covers about one MiB, and at least one frame.
#[derive(Debug)]
pub struct EntryRead<M: Medium> {
    pub(crate) medium: M,
    pub(crate) name: String,
    pub(crate) stretch: Stretch,
    pub(crate) first: RaftIndex,
    pub(crate) last: RaftIndex,
}

/// The reason why entries can't be read.
#[derive(Debug, thiserror::Error)]
#[error("{file} at offset {offset}: {source}")]
pub struct EntryReadError {
    pub file: String,
    pub offset: u64,
    pub source: io::Error,
}

impl<M: Medium> EntryRead<M> {
    /// Reads consecutive entries, at least one, and converts each of them. This blocks.
    pub fn run<T>(&self, convert: impl Fn(EntryRef<'_>) -> T) -> Result<Vec<T>, EntryReadError> {
        let mut offset = self.stretch.offset;
        let result = self
            .open()
            .and_then(|mut frames| read_entries(&mut frames, &mut offset, self.first..=self.last, self.last, convert));
        result.map_err(|source| EntryReadError { file: self.medium.path_of(&self.name), offset, source })
    }

    fn open(&self) -> io::Result<Frames<M::File>> {
        let frames = Frames::open(&self.medium, &self.name).map_err(|error| match error {
            OpenError::Io(error) => error,
            OpenError::Header(error) => io::Error::other(error),
        })?;
        if frames.segment.header().seq == self.stretch.segment { Ok(frames) } else { Err(damaged()) }
    }
}

/// Finds committed entries by their index and term, in the segments that existed when it was created.
#[derive(Debug)]
pub struct EntryFinder<M: Medium> {
    medium: M,
    /// The first raft index and the name of each segment, the oldest first.
    segments: Vec<(RaftIndex, String)>,
    /// The entries of the last frame that was read, because neighbours are often needed together.
    last_read: Vec<Entry>,
}

impl<M: Medium> EntryFinder<M> {
    pub fn new(medium: M) -> io::Result<Self> {
        let names = medium.list()?.into_iter();
        let segments = names.filter_map(|name| Some((parse_segment_name(&name)?.1, name))).collect();
        Ok(Self { medium, segments, last_read: Vec::new() })
    }

    /// The first entry of the oldest segment.
    pub fn first(&self) -> Option<RaftIndex> {
        self.segments.first().map(|(first, _)| *first)
    }

    /// Returns `None` if the entry is missing or can't be read.
    pub fn find(&mut self, index: RaftIndex, term: Term) -> Option<Entry> {
        if let Some(entry) = self.in_last_read(index, term) {
            return Some(entry);
        }

        // An entry that has replaced another one can be in a later segment than the names say.
        let named = self.segments.iter().rposition(|(first, _)| *first <= index)?;
        (named..self.segments.len().min(named + 2)).find_map(|segment| self.in_segment(segment, index, term))
    }

    fn in_last_read(&self, index: RaftIndex, term: Term) -> Option<Entry> {
        let position = index.steps_since(self.last_read.first()?.index) as usize;
        self.last_read.get(position).filter(|entry| (entry.index, entry.term) == (index, term)).cloned()
    }

    fn in_segment(&mut self, segment: usize, index: RaftIndex, term: Term) -> Option<Entry> {
        let mut frames = Frames::open(&self.medium, &self.segments[segment].1).ok()?;
        frames.segment.stop_reading_ahead();

        let mut frame = frames.peek_unchecked()?;
        loop {
            frame = bisect(&mut frames, frame, index);
            for _ in 0..FRAMES_PER_BISECTION {
                if may_contain(&frame.header, index) {
                    let (mut offset, first) = (frame.offset, frame.header.first_raft_index);
                    let wanted = first..=RaftIndex::new(u64::MAX);
                    self.last_read =
                        read_entries(&mut frames, &mut offset, wanted, first, |entry| entry.into()).ok()?;
                    if let Some(entry) = self.in_last_read(index, term) {
                        return Some(entry);
                    }
                }

                frames.pass(&frame);
                frame = frames.peek_unchecked()?;
            }
        }
    }
}

fn may_contain(frame: &FrameHeader, index: RaftIndex) -> bool {
    frame.first_raft_index <= index && index.steps_since(frame.first_raft_index) < u64::from(frame.records)
}

/// Moves from `low` towards a committed entry. Never passes it, because all frames after it begin with a higher index.
fn bisect(frames: &mut Frames<impl StoredFile>, mut low: Frame, index: RaftIndex) -> Frame {
    let mut high = frames.segment.bytes();
    while high > low.end() + PAGE_BYTES {
        let middle = low.end().midpoint(high).next_multiple_of(FRAME_ALIGN_BYTES);
        let window_bytes = (2 * low.header.total_bytes()).clamp(WINDOW_BYTES_MIN, WINDOW_BYTES_MAX);
        match frames.first_unchecked(middle, window_bytes) {
            Some(found) if found.header.first_raft_index <= index => low = found,
            _ => high = middle,
        }
    }
    low
}
