//! Finds entries in an open log, and reads them.
//!
//! The log is divided into *stretches*: consecutive frames of one segment with consecutive entries. Only the beginning of each
//! stretch is kept in memory. An entry that replaces others begins a new stretch, so a read never passes a replaced entry.
//!
//! A read needs no lock. If its segment is recycled, wiped or deleted in the meantime, the checksums of the frames don't match,
//! and the read fails.

use std::collections::VecDeque;
use std::io;

use super::record::{EntryRef, Record};
use super::scan::{NextFrame, Probe, SegmentReader};
use crate::ids::{RaftIndex, SegmentSeq};
use crate::io::medium::{Access, Medium};

/// A frame at this distance from the beginning of a stretch begins the next one. Limits the memory of a read.
const STRETCH_BYTES: u64 = 1 << 20;

/// The first entry of a stretch, and the frame that contains it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stretch {
    pub first: RaftIndex,
    pub segment: SegmentSeq,
    pub offset: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Positions {
    /// Sorted by their first entries. A stretch ends where the next one begins.
    stretches: VecDeque<Stretch>,
    last: RaftIndex,
}

impl Positions {
    /// Records that a frame has the entries from `frame.first` to `last`.
    #[inline]
    pub fn add(&mut self, frame: Stretch, last: RaftIndex) {
        let is_near =
            |newest: &Stretch| newest.segment == frame.segment && frame.offset - newest.offset < STRETCH_BYTES;
        if frame.first != self.last.next() || !self.stretches.back().is_some_and(is_near) {
            while self.stretches.pop_back_if(|replaced| replaced.first >= frame.first).is_some() {}
            self.stretches.push_back(frame);
        }
        self.last = last;
    }

    /// Forgets the segments before `oldest`.
    pub fn retire(&mut self, oldest: SegmentSeq) {
        while self.stretches.pop_front_if(|stretch| stretch.segment < oldest).is_some() {}
    }

    /// The stretch that contains an entry, and its last entry.
    pub fn find(&self, index: RaftIndex) -> Option<(Stretch, RaftIndex)> {
        let next = self.stretches.partition_point(|stretch| stretch.first <= index);
        let last = self.stretches.get(next).map_or(self.last, |next| RaftIndex::new(next.first.get() - 1));
        Some((self.stretches[next.checked_sub(1)?], last)).filter(|_| index <= last)
    }
}

/// A read of entries, for a thread that may block. It covers about one MiB, and at least one frame.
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
        let result = self.read(&mut offset, convert);
        result.map_err(|source| EntryReadError { file: self.medium.path_of(&self.name), offset, source })
    }

    /// `offset` follows the frames, for the error message.
    fn read<T>(&self, offset: &mut u64, convert: impl Fn(EntryRef<'_>) -> T) -> io::Result<Vec<T>> {
        let damaged = || io::Error::new(io::ErrorKind::InvalidData, "the frame is damaged");
        let mut segment = SegmentReader::open(self.medium.open(&self.name, Access::Read)?).map_err(io::Error::other)?;
        let Probe::Frame(mut frame) = segment.probe(*offset)? else { return Err(damaged()) };
        if segment.header().seq != self.stretch.segment {
            return Err(damaged());
        }

        let (mut entries, mut next) = (Vec::new(), self.first);
        loop {
            for record in segment.records(*offset, &frame)? {
                if let Record::Entry(entry) = record.map_err(io::Error::other)?
                    && (self.first..=self.last.min(next)).contains(&entry.index)
                {
                    // A frame may replace its own entries.
                    entries.truncate(entry.index.steps_since(self.first) as usize);
                    entries.push(convert(entry));
                    next = entry.index.next();
                }
            }
            if next > self.last {
                return Ok(entries);
            }

            *offset += frame.total_bytes();
            match segment.next(*offset, frame.wal_index.next(), frame.crc)? {
                NextFrame::Frame(at, found) => (*offset, frame) = (at, found),
                _ if entries.is_empty() => return Err(damaged()),
                // The entries before the damage are usable.
                _ => return Ok(entries),
            }
        }
    }
}
