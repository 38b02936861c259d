//! The segments of an open log: the tail, which takes new frames, and the sealed segments before it.
//!
//! - Frames follow each other in memory until a write takes them. `written <= offset <= capacity`.
//! - A write consists of whole pages, so it repeats the earlier frames of its first page. Their bytes don't change, so they
//!   survive a crash whichever sectors of the write reach the disk.
//! - After a crash, recovery believes a frame only if its checksum, epoch, WAL index and `prev_crc` are correct.
//! - A file is published (gets its `.wal` name) when its header and the whole previous segment are durable. Until then, the tail
//!   has the name of a spare (a prepared file), whose frames recovery ignores.

use std::sync::Arc;

use super::format::{
    FRAME_HEADER_BYTES, FrameHeader, PAGE_BYTES, SegmentHeader, align_frame, frame_crc, frame_header, put_u32,
    segment_name,
};
use super::prepare::Spare;
use super::sync::SegmentWrite;
use crate::ids::{RaftIndex, SegmentSeq};
use crate::io::medium::{Medium, StoredFile};
use crate::io::pages::PageBuffer;

/// A segment that gets no further frames.
#[derive(Clone, Debug)]
pub(crate) struct Sealed {
    pub name: String,
    pub bytes: u64,
    /// The highest raft index in this segment and those before it.
    pub max_raft_index: RaftIndex,
}

/// Whether the free part of the tail can be written to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TailSpace {
    /// Yes, even when the disk is full.
    Reserved,
    /// Only while the disk has free blocks, because the file shares its blocks with another one. If there is a spare, it is
    /// used instead.
    Shared,
    /// No, so the next frame begins a new segment.
    Closed,
}

/// The file of a spare or of the tail.
#[derive(Debug)]
pub(crate) struct SegmentFile<F> {
    pub file: F,
    /// See [`Medium::open_direct`].
    pub direct: Option<F>,
    /// See [`Wal::guarded`](super::wal::Wal::guarded).
    pub is_guarded: bool,
}

impl<F: StoredFile> SegmentFile<F> {
    /// Prepares a file for the writes of the log. `is_reserved` is the result of [`StoredFile::reserve`]. This blocks.
    pub fn new(medium: &impl Medium<File = F>, name: &str, file: F, is_reserved: bool) -> Self {
        // Otherwise, each direct write would have to remove its pages from the cache.
        file.forget_cache();
        Self { direct: medium.open_direct(name), is_guarded: is_reserved && file.may_share_blocks(), file }
    }
}

/// The segment that takes the next frame.
pub(crate) struct Tail<M: Medium> {
    pub open: SegmentFile<M::File>,
    pub header: SegmentHeader,
    /// The name after publication.
    pub name: String,
    /// The current path, for messages.
    pub path: Arc<str>,
    /// The name of the spare, until the segment is published.
    pub unpublished: Option<String>,
    pub capacity: u64,
    pub space: TailSpace,
    /// The end of the last frame.
    pub offset: u64,
    /// Writes have taken the bytes up to this offset.
    pub written: u64,
    /// The bytes from the page of `written` to `offset`, and then a frame that is under construction or was discarded.
    pub pages: PageBuffer,
    /// The checksum of the last frame, or of the header.
    pub last_crc: u32,
    /// The highest raft index in this segment and those before it.
    pub max_raft_index: RaftIndex,
}

impl<M: Medium> Tail<M> {
    /// Makes a spare the tail. Its first write has the header.
    pub fn begin(medium: &M, spare: Spare<M>, header: SegmentHeader, max_raft_index: RaftIndex) -> Self {
        let Spare { name, open, bytes, zeroed: _ } = spare;
        let mut pages = PageBuffer::default();
        pages.extend_from_slice(&header.encode());

        Self {
            open,
            name: segment_name(header.seq, header.first_raft_index),
            path: medium.path_of(&name).into(),
            unpublished: Some(name),
            header,
            capacity: bytes,
            space: TailSpace::Reserved,
            offset: PAGE_BYTES,
            written: 0,
            last_crc: header_crc(&pages),
            pages,
            max_raft_index,
        }
    }

    pub fn seq(&self) -> SegmentSeq {
        self.header.seq
    }

    /// How many bytes can be appended, even on a full disk.
    pub fn room_bytes(&self) -> u64 {
        match self.space {
            TailSpace::Reserved => self.capacity - self.offset,
            TailSpace::Shared | TailSpace::Closed => 0,
        }
    }

    /// The position in `pages` at which the complete frames end.
    pub fn filled(&self) -> usize {
        (self.offset - page_start(self.written)) as usize
    }

    /// Begins a frame, whose records the caller appends to `pages`.
    pub fn begin_frame(&mut self) {
        // `seal_frame` overwrites what a discarded frame has left in the place of the header.
        self.pages.resize(self.filled() + FRAME_HEADER_BYTES as usize);
    }

    /// The frame under construction.
    pub fn frame(&self) -> &[u8] {
        &self.pages[self.filled()..]
    }

    /// Completes the frame under construction. `header` needs no `crc` and `length`.
    pub fn finish_frame(&mut self, header: FrameHeader) {
        let (start, length) = (self.filled(), self.frame().len());
        let bytes = align_frame(length as u64);
        assert!(self.offset + bytes <= self.capacity, "a frame outside the free part of the tail");

        self.pages.resize(start + bytes as usize);
        self.last_crc = seal_frame(&mut self.pages[start..], length, self.offset, header);
        self.offset += bytes;
    }

    /// The write of all frames since the last one, if there are any. Later frames go to the memory of `next`.
    pub fn take_write(&mut self, next: &mut PageBuffer) -> Option<SegmentWrite<M::File>> {
        if self.written == self.offset {
            return None;
        }

        let (offset, filled) = (page_start(self.written), self.filled());
        let mut pages = std::mem::replace(&mut self.pages, std::mem::take(next));
        self.pages.resize(0);
        self.pages.extend_from_slice(&pages[page_start(filled as u64) as usize..filled]);
        self.written = self.offset;

        pages.resize(filled);
        pages.resize(filled.next_multiple_of(PAGE_BYTES as usize));
        let (file, direct) = (self.open.file.clone(), self.open.direct.clone());
        Some(SegmentWrite { file, direct, path: Arc::clone(&self.path), offset, pages: Arc::new(pages) })
    }

    /// The file has got its segment name.
    pub fn mark_published(&mut self, medium: &M) {
        if self.unpublished.take().is_some() {
            self.path = medium.path_of(&self.name).into();
        }
    }

    pub fn into_sealed(self) -> Sealed {
        Sealed { name: self.name, bytes: self.capacity, max_raft_index: self.max_raft_index }
    }
}

/// The offset of the page that has this offset.
pub(crate) const fn page_start(offset: u64) -> u64 {
    offset / PAGE_BYTES * PAGE_BYTES
}

/// Writes the header of a frame for `offset` of a segment. `frame` has space for the header, records up to `end`, and the padding.
/// Returns the checksum, which the next frame repeats.
pub(crate) fn seal_frame(frame: &mut [u8], end: usize, offset: u64, header: FrameHeader) -> u32 {
    let length = u32::try_from(end - FRAME_HEADER_BYTES as usize).expect("the frame fits into a segment");
    FrameHeader { length, ..header }.encode_into(frame);

    let crc = frame_crc(header.epoch, offset, frame);
    put_u32(frame, frame_header::CRC, crc);
    crc
}

/// The checksum of an encoded header page.
pub(crate) fn header_crc(page: &[u8]) -> u32 {
    crate::log::format::get_u32(page, crate::log::format::segment_header::CRC)
}
