//! Iterates over the frames of one segment. Each frame must be valid, and continue the previous one.

use std::io;

use super::format::{
    FRAME_ALIGN_BYTES, FRAME_HEADER_BYTES, FrameHeader, PAGE_BYTES, SEGMENT_FLAG_ZEROED, align_page, frame_header,
};
use super::record::Records;
use super::scan::{NextFrame, OpenError, Probe, SegmentReader};
use super::verdict::Reason;
use crate::ids::WalIndex;
use crate::io::medium::{Access, Medium, StoredFile};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Frame {
    pub offset: u64,
    pub header: FrameHeader,
}

impl Frame {
    pub fn end(&self) -> u64 {
        self.offset + self.header.total_bytes()
    }
}

/// What a segment has in the place of the next frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Found {
    /// That frame. `is_new` tells that a node has appended it while the segment was examined.
    Next {
        frame: Frame,
        is_new: bool,
    },
    /// A valid frame with another WAL index or `prev_crc`.
    Other(Frame),
    Gap(Gap),
}

/// The next frame is missing or incomplete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Gap {
    /// The offset at which that frame begins, or would begin.
    pub offset: u64,
    /// A later frame that proves that the missing one was synced.
    pub voucher: Option<Frame>,
    pub has_later_frames: bool,
    /// Whether the header of an incomplete frame follows.
    pub has_header: bool,
    /// Whether anything of an incomplete frame follows. In a file that was full of zeros, that is any other byte.
    pub is_torn: bool,
    /// The end of the last bytes that aren't zero.
    pub nonzero_end: u64,
}

impl Gap {
    /// The reason to refuse the log, if the missing frame was synced.
    pub(super) fn vouched(&self) -> Option<Reason> {
        self.voucher
            .map(|frame| Reason::DamagedButVouched { voucher: frame.header.wal_index, voucher_offset: frame.offset })
    }
}

/// As an iterator, it ends at the first frame that is missing or damaged. [`Frames::examine`] tells these cases apart.
#[derive(Debug)]
pub struct Frames<F: StoredFile> {
    pub segment: SegmentReader<F>,
    offset: u64,
    wal_index: WalIndex,
    prev_crc: u32,
}

impl<F: StoredFile> Frames<F> {
    /// Begins with the first frame.
    pub fn new(segment: SegmentReader<F>) -> Self {
        Self {
            offset: PAGE_BYTES,
            wal_index: segment.header().first_wal_index,
            prev_crc: segment.header_crc(),
            segment,
        }
    }

    pub fn open(medium: &impl Medium<File = F>, name: &str) -> Result<Self, OpenError> {
        SegmentReader::open(medium.open(name, Access::Read)?).map(Self::new)
    }

    /// The end of the last frame that was passed.
    pub fn offset(&self) -> u64 {
        self.offset
    }

    /// The index that the next frame must have.
    pub fn wal_index(&self) -> WalIndex {
        self.wal_index
    }

    /// The checksum that the next frame must repeat.
    pub fn prev_crc(&self) -> u32 {
        self.prev_crc
    }

    /// Continues after a frame of this segment, which needn't be the next one.
    pub fn pass(&mut self, frame: &Frame) {
        let next = WalIndex::new(frame.header.wal_index.get().saturating_add(1));
        (self.offset, self.wal_index, self.prev_crc) = (frame.end(), next, frame.header.crc);
    }

    /// Makes a later frame of this segment the next one.
    pub(super) const fn continue_at(&mut self, frame: &Frame) {
        (self.offset, self.wal_index, self.prev_crc) = (frame.offset, frame.header.wal_index, frame.header.prev_crc);
    }

    /// The next frame, without passing it.
    pub fn peek(&mut self) -> io::Result<Option<Frame>> {
        Ok(match self.segment.next(self.offset, self.wal_index, self.prev_crc)? {
            NextFrame::Frame(offset, header) => Some(Frame { offset, header }),
            NextFrame::Other(..) | NextFrame::Absent { .. } => None,
        })
    }

    /// Like [`Frames::peek`], but reads the rest of the segment if the frame is missing. See [`SegmentReader::examine_next`].
    pub fn examine(&mut self) -> io::Result<Found> {
        let (next, rest) = self.segment.examine_next(self.offset, self.wal_index, self.prev_crc)?;
        let torn = match next {
            NextFrame::Frame(offset, header) => {
                return Ok(Found::Next { frame: Frame { offset, header }, is_new: rest.has_grown });
            }
            NextFrame::Other(offset, header) => return Ok(Found::Other(Frame { offset, header })),
            NextFrame::Absent { torn } => torn,
        };

        let has_header = torn.is_some() || rest.this_epoch;
        let was_zeroed = self.segment.header().flags & SEGMENT_FLAG_ZEROED != 0;
        let voucher = rest.voucher.filter(|_| rest.vouches_for(self.wal_index));
        Ok(Found::Gap(Gap {
            offset: torn.unwrap_or(self.offset),
            voucher: voucher.map(|(offset, header)| Frame { offset, header }),
            has_later_frames: rest.voucher.is_some(),
            has_header,
            is_torn: has_header || was_zeroed && rest.nonzero_end > self.offset,
            nonzero_end: rest.nonzero_end,
        }))
    }

    /// The valid frame at an offset, if there is one.
    pub(super) fn at(&mut self, offset: u64) -> io::Result<Option<Frame>> {
        let mut found = self.segment.probe(offset)?;
        if !matches!(found, Probe::Frame(_)) {
            self.segment.reread_from(offset);
            found = self.segment.probe(offset)?;
        }
        Ok(if let Probe::Frame(header) = found { Some(Frame { offset, header }) } else { None })
    }

    /// Like [`Frames::peek`], but reads only the header, so the frame may be damaged.
    pub(super) fn peek_unchecked(&mut self) -> Option<Frame> {
        [self.offset, align_page(self.offset)].into_iter().find_map(|at| self.first_unchecked(at, FRAME_HEADER_BYTES))
    }

    /// The first frame whose header is in a part of the file. The frame may be damaged.
    pub(super) fn first_unchecked(&mut self, from: u64, bytes: u64) -> Option<Frame> {
        let (epoch, end) = (self.segment.header().epoch, self.segment.bytes());
        let window = self.segment.view(from, bytes as usize).ok()?;
        let (words, _) = window.get(frame_header::EPOCH.offset..)?.as_chunks();
        let at = words.iter().position(|word| u64::from_le_bytes(*word) == epoch)? * FRAME_ALIGN_BYTES as usize;

        Some(Frame { offset: from + at as u64, header: FrameHeader::decode(&window[at..])? })
            .filter(|frame| frame.end() <= end)
    }

    /// The first valid frame after damage.
    pub fn after_damage(&mut self) -> io::Result<Option<Frame>> {
        Ok(self.segment.find(self.offset)?.map(|(offset, header)| Frame { offset, header }))
    }

    pub fn records(&mut self, frame: &Frame) -> io::Result<Records<'_>> {
        self.segment.records(frame.offset, &frame.header)
    }
}

impl<F: StoredFile> Iterator for Frames<F> {
    type Item = io::Result<Frame>;

    fn next(&mut self) -> Option<Self::Item> {
        Some(self.peek().transpose()?.inspect(|frame| self.pass(frame)))
    }
}
