//! Reads single committed entries from the segments of a log, by bisection over the headers of the frames.
//!
//! Headers only guide the search. A result comes from a frame with a correct checksum, and its index and term identify it. So
//! damage, replaced entries and recycled segments can hide an entry, but never lead to a wrong one.

use std::io;

use super::format::{
    FRAME_ALIGN_BYTES, FRAME_HEADER_BYTES, FrameHeader, PAGE_BYTES, SegmentHeader, align_page, frame_crc, frame_header,
    parse_segment_name,
};
use super::record::{Entry, Record, Records};
use crate::ids::{RaftIndex, Term};
use crate::io::medium::{Access, Medium, StoredFile, read_vec};

/// A step of the bisection looks for a header in twice the size of the last frame, within these limits.
const WINDOW_BYTES_MIN: u64 = 8 << 10;
const WINDOW_BYTES_MAX: u64 = 128 << 10;
/// A bisection ends too early if it hits a long frame. It is repeated after this number of frames.
const FRAMES_PER_BISECTION: usize = 128;

/// The offset and the header of a frame.
type FramePlace = (u64, FrameHeader);

/// Finds entries in the segments that existed when it was created. It blocks.
#[derive(Debug)]
pub struct EntryFinder<M: Medium> {
    medium: M,
    /// The first raft index and the name of each segment, the oldest first.
    segments: Vec<(RaftIndex, String)>,
    /// The last frame that was read, because neighbours are often needed together.
    frame: Option<(FrameHeader, Vec<u8>)>,
}

impl<M: Medium> EntryFinder<M> {
    pub fn new(medium: M) -> io::Result<Self> {
        let names = medium.list()?.into_iter();
        let segments = names.filter_map(|name| Some((parse_segment_name(&name)?.1, name))).collect();
        Ok(Self { medium, segments, frame: None })
    }

    /// The first entry of the oldest segment.
    pub fn first(&self) -> Option<RaftIndex> {
        self.segments.first().map(|(first, _)| *first)
    }

    /// Returns `None` if the entry is missing or can't be read.
    pub fn find(&mut self, index: RaftIndex, term: Term) -> Option<Entry> {
        if let Some(entry) = self.in_last_frame(index, term) {
            return Some(entry);
        }

        // An entry that has replaced another one can be in a later segment than the names say.
        let named = self.segments.iter().rposition(|(first, _)| *first <= index)?;
        (named..self.segments.len().min(named + 2)).find_map(|segment| self.in_segment(segment, index, term))
    }

    fn in_last_frame(&self, index: RaftIndex, term: Term) -> Option<Entry> {
        let (header, bytes) = self.frame.as_ref().filter(|(header, _)| may_contain(header, index))?;
        let body = bytes.get(FRAME_HEADER_BYTES as usize..)?.get(..header.length as usize)?;
        Records::new(body, header.records).map_while(Result::ok).find_map(|record| match record {
            Record::Entry(entry) if (entry.index, entry.term) == (index, term) => Some(entry.into()),
            _ => None,
        })
    }

    fn in_segment(&mut self, segment: usize, index: RaftIndex, term: Term) -> Option<Entry> {
        let frames = SegmentFrames::open(self.medium.open(&self.segments[segment].1, Access::Read).ok()?)?;
        let mut place = frames.at(PAGE_BYTES)?;
        loop {
            place = frames.bisect(place, index);
            for _ in 0..FRAMES_PER_BISECTION {
                let (offset, header) = place;
                if may_contain(&header, index) {
                    self.frame = Some((header, frames.read(place)?));
                    if let Some(entry) = self.in_last_frame(index, term) {
                        return Some(entry);
                    }
                }

                let end = offset + header.total_bytes();
                place = frames.at(end).or_else(|| frames.at(align_page(end)))?;
            }
        }
    }
}

fn may_contain(frame: &FrameHeader, index: RaftIndex) -> bool {
    frame.first_raft_index <= index && index.steps_since(frame.first_raft_index) < u64::from(frame.records)
}

/// The frames of a segment, for short reads at any offset.
struct SegmentFrames<F> {
    file: F,
    epoch: u64,
    bytes: u64,
}

impl<F: StoredFile> SegmentFrames<F> {
    fn open(file: F) -> Option<Self> {
        file.expect_random_reads();
        let (header, _) = SegmentHeader::decode(&read_vec(&file, 0, PAGE_BYTES as usize).ok()?).ok()?;
        Some(Self { epoch: header.epoch, bytes: file.len_bytes().ok()?, file })
    }

    fn at(&self, offset: u64) -> Option<FramePlace> {
        self.first_in(offset, FRAME_HEADER_BYTES)
    }

    /// The first header in a part of the file.
    fn first_in(&self, offset: u64, bytes: u64) -> Option<FramePlace> {
        let window = read_vec(&self.file, offset, bytes as usize).ok()?;
        let (words, _) = window.get(frame_header::EPOCH.offset..)?.as_chunks();
        let at = words.iter().position(|word| u64::from_le_bytes(*word) == self.epoch)? * FRAME_ALIGN_BYTES as usize;

        let (offset, header) = (offset + at as u64, FrameHeader::decode(&window[at..])?);
        (offset + header.total_bytes() <= self.bytes).then_some((offset, header))
    }

    /// Moves from `low` towards a committed entry. Never passes it, because all frames after it begin with a higher index.
    fn bisect(&self, mut low: FramePlace, index: RaftIndex) -> FramePlace {
        let mut high = self.bytes;
        loop {
            let (end, frame_bytes) = (low.0 + low.1.total_bytes(), low.1.total_bytes());
            if high <= end + PAGE_BYTES {
                return low;
            }

            let middle = end.midpoint(high).next_multiple_of(FRAME_ALIGN_BYTES);
            match self.first_in(middle, (2 * frame_bytes).clamp(WINDOW_BYTES_MIN, WINDOW_BYTES_MAX)) {
                Some(found) if found.1.first_raft_index <= index => low = found,
                _ => high = middle,
            }
        }
    }

    /// Reads a whole frame, and verifies its checksum.
    fn read(&self, (offset, header): FramePlace) -> Option<Vec<u8>> {
        let frame = read_vec(&self.file, offset, header.total_bytes() as usize).ok()?;
        let is_whole = frame.len() as u64 == header.total_bytes();
        (is_whole && frame_crc(self.epoch, offset, &frame) == header.crc).then_some(frame)
    }
}
