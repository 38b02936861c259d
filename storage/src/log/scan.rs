//! Reads the frames of a segment file, including those after damage. The callers decide how to treat damage.
//!
//! Every byte is untrusted: a frame is valid only if its epoch, length and checksum are correct at its offset. The file is
//! mapped in windows of 1 MiB, or of the size of a larger frame, and time is linear in the size of the file.

use std::io;
use std::ops::ControlFlow;

use super::format::{
    FRAME_ALIGN_BYTES, FRAME_HEADER_BYTES, FrameHeader, HeaderError, PAGE_BYTES, SegmentHeader, align_page, frame_crc,
    frame_header,
};
use super::record::Records;
use crate::ids::WalIndex;
use crate::io::medium::StoredFile;

/// How much is read at a time.
const WINDOW_BYTES: usize = 1 << 20;
/// The first window after the end of the log was reached. Most of a larger one would be read from the disk in vain.
const END_WINDOW_BYTES: usize = 16 << 10;
/// The most bytes whose checksums a scan computes, as a multiple of the segment size. In a log, valid frames don't overlap, and
/// few are torn, so only a manipulated file exceeds this.
const CHECKS_PER_SEGMENT: u64 = 8;

/// The content of a segment at an offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Probe {
    Frame(FrameHeader),
    /// The header of a frame of this segment, but not a valid frame.
    Torn,
    /// Zeros, old bytes of a recycled file, or a frame whose epoch is damaged.
    Nothing,
}

/// The content of a segment after a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NextFrame {
    /// The next frame and its offset.
    Frame(u64, FrameHeader),
    /// A valid frame that isn't the next one, because its WAL index or `prev_crc` differs, and its offset.
    Other(u64, FrameHeader),
    /// The next frame is missing or incomplete.
    Absent {
        /// The offset at which the next frame begins. `None` if there is neither a part of this frame nor a later frame on the
        /// next page.
        torn: Option<u64>,
    },
}

/// The name of [`NextFrame`] in the API of released versions.
pub type Next = NextFrame;

/// The content of a segment after an offset.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rest {
    /// There is a frame header with the epoch of this segment. The frame may be invalid.
    pub this_epoch: bool,
    /// The end of the last 8 bytes that aren't all zero, or the starting offset if there are only zeros.
    pub nonzero_end: u64,
    /// The valid frame with the highest `durable` field, and its offset.
    pub voucher: Option<(u64, FrameHeader)>,
    /// A node has appended the next frame while the segment was read.
    pub has_grown: bool,
}

impl Rest {
    /// Whether a later frame proves that frame `wal_index` was synced.
    #[must_use]
    pub fn vouches_for(&self, wal_index: WalIndex) -> bool {
        self.voucher.is_some_and(|(_, frame)| frame.durable >= wal_index)
    }
}

/// An open segment file.
#[derive(Debug)]
pub struct SegmentReader<F: StoredFile> {
    file: F,
    header: SegmentHeader,
    header_crc: u32,
    bytes: u64,
    window: Vec<u8>,
    window_at: u64,
    /// The size of the next window. Zero if only the requested bytes are read.
    ahead_bytes: usize,
    /// Number of bytes for which a checksum was computed.
    checked_bytes: u64,
    /// Whether a frame was found where it had been absent.
    has_grown: bool,
}

/// The reason why a segment can't be read.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Header(#[from] HeaderError),
}

impl<F: StoredFile> SegmentReader<F> {
    /// Reads the header page. The caller may check the length of the file with [`SegmentHeader::check_length`]. Frames can also
    /// be read from a truncated file.
    pub fn open(file: F) -> Result<Self, OpenError> {
        file.expect_random_reads();
        let bytes = file.len_bytes()?;
        let page = crate::io::medium::read_vec(&file, 0, PAGE_BYTES as usize)?;
        let (header, header_crc) = SegmentHeader::decode(&page)?;
        Ok(Self {
            file,
            header,
            header_crc,
            bytes,
            window: Vec::new(),
            window_at: 0,
            ahead_bytes: WINDOW_BYTES,
            checked_bytes: 0,
            has_grown: false,
        })
    }

    pub fn header(&self) -> &SegmentHeader {
        &self.header
    }

    /// The checksum of the header, which the first frame repeats.
    pub fn header_crc(&self) -> u32 {
        self.header_crc
    }

    /// The length of the file.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Discards buffered bytes, because the file may have changed.
    pub fn refresh(&mut self) {
        self.window.clear();
    }

    /// Makes the next reads from `offset` on return what is on the disk. A page that was read while the log was written can stay
    /// in the page cache without the new frames.
    pub(super) fn reread_from(&mut self, offset: u64) {
        self.file.forget_cache_from(offset);
        self.window.clear();
        self.ahead_bytes = self.ahead_bytes.min(END_WINDOW_BYTES);
    }

    /// Reads only the requested bytes from now on.
    pub(super) fn stop_reading_ahead(&mut self) {
        self.ahead_bytes = 0;
    }

    /// Returns `bytes` bytes at `offset`, or less at the end of the file.
    pub(super) fn view(&mut self, offset: u64, bytes: usize) -> io::Result<&[u8]> {
        let inside = offset >= self.window_at && offset + bytes as u64 <= self.window_at + self.window.len() as u64;
        if !inside {
            let wanted = bytes.max(self.ahead_bytes).min(self.bytes.saturating_sub(offset) as usize);
            self.window.resize(wanted, 0);
            // A map would cost several times as much as the few bytes of a lookup.
            let read = if self.ahead_bytes == 0 || wanted == 0 {
                self.file.read_at(&mut self.window, offset)
            } else {
                self.file.read_mapped_at(&mut self.window, offset)
            };
            if self.ahead_bytes == WINDOW_BYTES {
                // The device reads the next window while this one is processed.
                self.file.expect_read(offset + wanted as u64, WINDOW_BYTES as u64);
            }
            self.ahead_bytes = WINDOW_BYTES.min(2 * self.ahead_bytes);

            self.window.truncate(*read.as_ref().unwrap_or(&0));
            self.window_at = offset;
            read?;
        }
        let start = (offset - self.window_at) as usize;
        let end = (start + bytes).min(self.window.len());
        Ok(&self.window[start.min(end)..end])
    }

    /// Checks whether a frame begins at `offset`.
    pub fn probe(&mut self, offset: u64) -> io::Result<Probe> {
        let (epoch, left) = (self.header.epoch, self.bytes.saturating_sub(offset));
        let Some(header) = FrameHeader::decode(self.view(offset, FRAME_HEADER_BYTES as usize)?) else {
            return Ok(Probe::Nothing);
        };
        if header.epoch != epoch {
            return Ok(Probe::Nothing);
        }
        let total = header.total_bytes();
        if total > left || header.wal_index == WalIndex::ZERO || header.records == 0 {
            return Ok(Probe::Torn);
        }
        self.checked_bytes += total;
        let frame = self.view(offset, total as usize)?;
        let whole = frame.len() as u64 == total && frame_crc(epoch, offset, frame) == header.crc;
        Ok(if whole { Probe::Frame(header) } else { Probe::Torn })
    }

    /// The records of a valid frame at `offset`.
    pub fn records(&mut self, offset: u64, frame: &FrameHeader) -> io::Result<Records<'_>> {
        let body = self.view(offset + FRAME_HEADER_BYTES, frame.length as usize)?;
        Ok(Records::new(body, frame.records))
    }

    /// Looks for the frame that follows at `cursor`. It must have the WAL index `expect`, and repeat the checksum `prev_crc`.
    pub fn next(&mut self, cursor: u64, expect: WalIndex, prev_crc: u32) -> io::Result<NextFrame> {
        if let found @ NextFrame::Frame(..) = self.next_in_cache(cursor, expect, prev_crc)? {
            return Ok(found);
        }
        self.reread_from(cursor);
        self.next_in_cache(cursor, expect, prev_crc)
    }

    fn next_in_cache(&mut self, cursor: u64, expect: WalIndex, prev_crc: u32) -> io::Result<NextFrame> {
        let follows = |frame: &FrameHeader| frame.wal_index == expect && frame.prev_crc == prev_crc;
        let here = self.probe(cursor)?;
        if let Probe::Frame(frame) = here {
            return Ok(if follows(&frame) { NextFrame::Frame(cursor, frame) } else { NextFrame::Other(cursor, frame) });
        }
        // Up to 0.3.0, the first frame that was appended during a sync began on the next page.
        let page = align_page(cursor);
        let there = if page == cursor { Probe::Nothing } else { self.probe(page)? };
        Ok(match there {
            Probe::Frame(frame) if follows(&frame) => NextFrame::Frame(page, frame),
            // With a later index, the frame follows a missing one. Otherwise the log has two histories.
            Probe::Frame(frame) if frame.wal_index <= expect => NextFrame::Other(page, frame),
            Probe::Torn if here != Probe::Torn => NextFrame::Absent { torn: Some(page) },
            Probe::Nothing if here != Probe::Torn => {
                let begun = self.resembles(cursor, expect, prev_crc)?;
                let torn = if begun { Some(cursor) } else { self.resembles(page, expect, prev_crc)?.then_some(page) };
                NextFrame::Absent { torn }
            }
            _ => NextFrame::Absent { torn: Some(cursor) },
        })
    }

    /// Like [`SegmentReader::next`], but if there is no valid frame, also examines the rest of the segment. Before damage is
    /// reported, everything is read again: if a node uses the log, it may have appended frames in the meantime.
    ///
    /// The segment of a running member ends when it has grown for the second time, because the reader might never catch up. By
    /// then, the reader has seen all frames from before it began.
    ///
    /// # Errors
    /// `NotFound` if the node has retired the segment and uses the file for another segment.
    pub fn examine_next(&mut self, cursor: u64, expect: WalIndex, prev_crc: u32) -> io::Result<(NextFrame, Rest)> {
        let first = self.next_in_cache(cursor, expect, prev_crc)?;
        if matches!(first, NextFrame::Frame(..)) {
            return Ok((first, Rest::default()));
        }

        let (mut is_second_try, mut was_absent) = (false, matches!(first, NextFrame::Absent { .. }));
        loop {
            self.reread_from(cursor);
            let next = self.next_in_cache(cursor, expect, prev_crc)?;
            let is_absent = matches!(next, NextFrame::Absent { .. });
            let rest = if is_absent { self.rest(cursor)? } else { Rest { has_grown: was_absent, ..Rest::default() } };
            let has_grown = rest.has_grown && matches!(next, NextFrame::Frame(..));
            if has_grown && std::mem::replace(&mut self.has_grown, true) && self.file.is_live() {
                return Ok((NextFrame::Absent { torn: None }, Rest::default()));
            }

            let is_suspicious = matches!(next, NextFrame::Other(..)) || rest.voucher.is_some();
            if !is_suspicious {
                return Ok((next, rest));
            }
            if is_second_try {
                return if self.is_recycled()? { Err(retired()) } else { Ok((next, rest)) };
            }
            (is_second_try, was_absent) = (true, is_absent);
        }
    }

    /// Whether the file has become another segment since it was opened.
    pub(crate) fn is_recycled(&self) -> io::Result<bool> {
        let page = crate::io::medium::read_vec(&self.file, 0, PAGE_BYTES as usize)?;
        Ok(!SegmentHeader::decode(&page).is_ok_and(|(_, crc)| crc == self.header_crc))
    }

    /// Whether the bytes at `offset` can be the header of the expected frame, with a damaged epoch. Old frames in a recycled
    /// file have lower indexes.
    fn resembles(&mut self, offset: u64, expect: WalIndex, prev_crc: u32) -> io::Result<bool> {
        let header = FrameHeader::decode(self.view(offset, FRAME_HEADER_BYTES as usize)?);
        Ok(header.is_some_and(|found| found.wal_index == expect || (found.prev_crc == prev_crc && prev_crc != 0)))
    }

    /// Examines the segment from `from` on. Frames may begin at every multiple of 8.
    pub fn rest(&mut self, from: u64) -> io::Result<Rest> {
        let mut voucher: Option<(u64, FrameHeader)> = None;
        let mut rest = self.scan(from, &mut |at, frame| {
            if voucher.is_none_or(|(_, best)| frame.durable > best.durable) {
                voucher = Some((at, *frame));
            }
            ControlFlow::Continue(())
        })?;
        rest.voucher = voucher;
        Ok(rest)
    }

    /// Finds the first valid frame at `from` or later, where reading can continue after damage.
    pub fn find(&mut self, from: u64) -> io::Result<Option<(u64, FrameHeader)>> {
        let mut found = None;
        self.scan(from, &mut |at, frame| {
            found = Some((at, *frame));
            ControlFlow::Break(())
        })?;
        Ok(found)
    }

    /// Calls `visit` for each valid frame from `from` on. The returned [`Rest`] has no voucher.
    fn scan(&mut self, from: u64, visit: &mut dyn FnMut(u64, &FrameHeader) -> ControlFlow<()>) -> io::Result<Rest> {
        const WORD: u64 = FRAME_ALIGN_BYTES;
        let epoch_at = frame_header::EPOCH.offset as u64;
        let epoch = self.header.epoch;
        let mut rest = Rest { nonzero_end: from, ..Rest::default() };
        let checked_bytes_max = self.checked_bytes + CHECKS_PER_SEGMENT * self.bytes;
        let mut at = from.next_multiple_of(WORD);
        let mut candidates = Vec::new();
        while at + WORD <= self.bytes {
            let chunk = self.view(at, WINDOW_BYTES.min((self.bytes - at) as usize))?;
            if (chunk.len() as u64) < WORD {
                break; // The file was truncated while it was read.
            }

            for_each_nonzero_word(chunk, at, &mut |word_at, word| {
                rest.nonzero_end = word_at + WORD;
                if word == epoch && word_at >= from + epoch_at {
                    candidates.push(word_at - epoch_at);
                }
            });

            at += chunk.len() as u64 / WORD * WORD;
            for candidate in candidates.drain(..) {
                rest.this_epoch = true;
                if self.checked_bytes > checked_bytes_max {
                    let reason = "the segment has many frame headers without valid frames, unlike any log";
                    return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
                }
                if let Probe::Frame(frame) = self.probe(candidate)?
                    && visit(candidate, &frame).is_break()
                {
                    return Ok(rest);
                }
            }
        }
        Ok(rest)
    }
}

fn retired() -> io::Error {
    io::Error::new(io::ErrorKind::NotFound, "the segment was retired while it was read")
}

/// Calls `visit` with the offset and the value of every 8 bytes of `chunk` that aren't all zero. `at` is the offset of `chunk`.
///
/// Every start reads the whole tail with this function. The function isn't generic, and never inlined, so that its code is in
/// this crate, which is optimized in debug builds as well.
#[inline(never)]
fn for_each_nonzero_word(chunk: &[u8], at: u64, visit: &mut dyn FnMut(u64, u64)) {
    const WORD: usize = FRAME_ALIGN_BYTES as usize;
    // Nearly all of the tail is zero. The OR of a whole page is computed with vector instructions.
    for (page_at, page) in (at..).step_by(PAGE_BYTES as usize).zip(chunk.chunks(PAGE_BYTES as usize)) {
        if page.iter().fold(0, |sum, byte| sum | byte) == 0 {
            continue;
        }
        for (word_at, bytes) in (page_at..).step_by(WORD).zip(page.as_chunks::<WORD>().0) {
            let word = u64::from_le_bytes(*bytes);
            if word != 0 {
                visit(word_at, word);
            }
        }
    }
}
