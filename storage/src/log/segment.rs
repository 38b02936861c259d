//! The segments of an open log: the tail, which takes new frames, and the sealed segments before it.
//!
//! - Frames are stored one after the other, and never overwritten. `synced <= offset <= capacity`.
//! - The kernel may write modified pages to the disk at any time and in any order. After a crash, recovery therefore believes a
//!   frame after `synced` only if its checksum, epoch, WAL index and `prev_crc` are correct.
//! - A file is published (gets its `.wal` name) when its header and the whole previous segment are durable. Until then, the tail
//!   has the name of a spare (a prepared file), whose frames recovery ignores.
//! - Only the pages around `offset` are in memory: those that are not synced, and about 1 MiB before and after them.

use std::io;
use std::sync::Arc;

use super::format::{PAGE_BYTES, SegmentHeader, align_page, segment_name};
use super::prepare::Spare;
use super::sync::SyncStep;
use crate::ids::{RaftIndex, SegmentSeq};
use crate::io::medium::Medium;
use crate::io::region::Region;

/// The pages up to this distance after the next frame are present in memory. Must exceed the largest frame that is copied.
const PREFAULT_AHEAD_BYTES: u64 = 1 << 20;
/// Pages are made present in steps of this size, which limits the delay of a single append.
const PREFAULT_STEP_BYTES: u64 = 256 << 10;
/// Synced pages are released in steps of this size, with one system call each.
const RELEASE_STEP_BYTES: u64 = 1 << 20;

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

/// The segment that takes the next frame.
pub(crate) struct Tail<M: Medium> {
    pub file: M::File,
    pub region: M::Region,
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
    /// The file is synced up to this offset.
    pub synced: u64,
    /// The checksum of the last frame, or of the header.
    pub last_crc: u32,
    /// The highest raft index in this segment and those before it.
    pub max_raft_index: RaftIndex,
    /// Pages were loaded into memory up to this offset.
    pub present_to: u64,
    /// Pages were released up to this offset.
    pub released_to: u64,
}

impl<M: Medium> Tail<M> {
    /// Makes a spare the tail, and stores the header. If storing would block, returns the step that writes the header instead.
    pub fn begin(
        medium: &M,
        spare: Spare<M>,
        header: SegmentHeader,
        max_raft_index: RaftIndex,
    ) -> io::Result<(Self, Option<SyncStep<M>>)> {
        let Spare { name, file, mut region, bytes, zeroed: _ } = spare;
        region.prefault(0, PREFAULT_STEP_BYTES)?;
        let page = header.encode();
        let last_crc = header_crc(&page);
        let path: Arc<str> = medium.path_of(&name).into();
        let unwritten = (!region.store(0, &page)).then(|| SyncStep::Write {
            file: file.clone(),
            path: Arc::clone(&path),
            offset: 0,
            bytes: page.to_vec(),
        });
        let tail = Self {
            file,
            region,
            name: segment_name(header.seq, header.first_raft_index),
            path,
            unpublished: Some(name),
            header,
            capacity: bytes,
            space: TailSpace::Reserved,
            offset: PAGE_BYTES,
            synced: 0,
            last_crc,
            max_raft_index,
            present_to: PREFAULT_STEP_BYTES,
            released_to: 0,
        };
        Ok((tail, unwritten))
    }

    pub fn seq(&self) -> SegmentSeq {
        self.header.seq
    }

    /// Stores a frame of less than [`PREFAULT_AHEAD_BYTES`] at `at`. Returns false if storing would block. Then the next
    /// sync has to write the frame.
    pub fn store(&mut self, at: u64, frame: &[u8]) -> io::Result<bool> {
        let end = at + frame.len() as u64;
        assert!(at >= self.offset && end <= self.capacity, "a frame outside the free part of the tail");
        if self.present_to < (end + PREFAULT_AHEAD_BYTES - PREFAULT_STEP_BYTES).min(self.capacity) {
            // Usually one step. More after `skip`, which doesn't make pages present.
            let from = self.present_to.max(at);
            let to = (end + PREFAULT_AHEAD_BYTES).next_multiple_of(PREFAULT_STEP_BYTES);
            self.region.prefault(from, to)?;
            self.present_to = to;
        }
        self.offset = end;
        Ok(self.region.store(at, frame))
    }

    /// How many bytes can be appended, even on a full disk.
    pub fn room_bytes(&self) -> u64 {
        match self.space {
            TailSpace::Reserved => self.capacity - align_page(self.offset).min(self.capacity),
            TailSpace::Shared | TailSpace::Closed => 0,
        }
    }

    /// Reserves the space of a frame that the next sync will write.
    pub fn skip(&mut self, at: u64, bytes: u64) {
        assert!(at >= self.offset && at + bytes <= self.capacity, "a frame outside the free part of the tail");
        self.offset = at + bytes;
    }

    /// The file has got its segment name.
    pub fn mark_published(&mut self, medium: &M) {
        if self.unpublished.take().is_some() {
            self.path = medium.path_of(&self.name).into();
        }
    }

    /// The file is synced up to `offset`.
    pub fn mark_synced(&mut self, offset: u64) {
        assert!(self.synced <= offset && offset <= self.offset, "synced moves forward, up to what was appended");
        self.synced = offset;
        let done = offset / RELEASE_STEP_BYTES * RELEASE_STEP_BYTES;
        if done > self.released_to {
            self.region.release(self.released_to, done);
            self.released_to = done;
        }
    }

    pub fn into_sealed(self) -> Sealed {
        Sealed { name: self.name, bytes: self.capacity, max_raft_index: self.max_raft_index }
    }
}

/// The checksum of an encoded header page.
pub(crate) fn header_crc(page: &[u8]) -> u32 {
    crate::log::format::get_u32(page, crate::log::format::segment_header::CRC)
}
