//! Two ways to append frames to a single file, for measurements of a disk. ringd doesn't use them.
//!
//! - [`MappedWriter`] copies a frame into the mapped file, and syncs with `fdatasync`.
//! - [`DirectWriter`] collects whole pages, and writes them with `O_DIRECT` and `RWF_DSYNC`.
//!
//! Both write a valid segment. A file must have only one writer, because mapped and direct access don't see each other.

use std::io::{self, IoSlice};

use rustix::fs::OFlags;
use rustix::io::ReadWriteFlags;

use super::STAGED_BYTES;
use crate::ids::{ClusterId, MemberId, RaftIndex, SegmentSeq, Term, WalIndex};
use crate::io::fs::{FsFile, FsMedium};
use crate::io::medium::{Access, Medium, StoredFile};
use crate::io::region::{FsRegion, Region};
use crate::log::format::{
    FRAME_HEADER_BYTES, FrameHeader, HardState, Identity, PAGE_BYTES, SegmentHeader, TEMPORARY_SUFFIX, align_frame,
    align_page,
};
use crate::log::prepare::{PrepareError, is_no_space, lay_out};
use crate::log::record::{EntryKind, EntryRef, encode_entry};
use crate::log::segment::{header_crc, seal_frame};

/// Appends groups of records to one file and syncs them.
pub trait GroupWriter {
    /// A short name for tables.
    fn name(&self) -> &'static str;

    /// Adds one frame with an entry per record. Returns its size on disk.
    ///
    /// # Errors
    /// `StorageFull` when the file has no room left; the device's error.
    fn append(&mut self, records: &[&[u8]]) -> io::Result<u64>;

    /// Makes everything appended durable.
    ///
    /// # Errors
    /// The device's error.
    fn sync(&mut self) -> io::Result<()>;

    /// Bytes left in the file.
    fn room_bytes(&self) -> u64;
}

/// What a measured file looks like before the first append.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileState {
    /// As the WAL prepares a spare.
    ZeroFilled,
    /// As a retired segment comes back: full of old bytes.
    Recycled,
    /// `fallocate` and nothing else.
    Allocated,
}

/// Makes `name` with `bytes` bytes in that state. Blocks; `pace` is called as in [`lay_out`].
///
/// # Errors
/// [`PrepareError`].
pub fn lay_out_state(
    medium: &FsMedium,
    name: &str,
    bytes: u64,
    state: FileState,
    pace: &mut dyn FnMut(),
) -> Result<(), PrepareError> {
    let failed = |what, source| match is_no_space(&source) {
        true => PrepareError::NoSpace { file: medium.path_of(name), wanted_bytes: bytes },
        false => PrepareError::Io { what, file: medium.path_of(name), source },
    };
    if state == FileState::Allocated {
        return allocate(medium, name, bytes).map_err(|source| failed("allocate", source));
    }

    let file = lay_out(medium, name, bytes, pace)?;
    if state == FileState::Recycled {
        let stale = [0xa5u8; PAGE_BYTES as usize];
        let written = (0..bytes).step_by(PAGE_BYTES as usize).try_for_each(|at| {
            pace();
            file.write_at(&stale, at)
        });
        written.and_then(|()| file.sync_data()).map_err(|source| failed("fill", source))?;
    }
    Ok(())
}

/// Creates a durable file whose blocks were never written.
fn allocate(medium: &FsMedium, name: &str, bytes: u64) -> io::Result<()> {
    let temporary = format!("{name}{TEMPORARY_SUFFIX}");
    let file = medium.create(&temporary)?;
    let named = file.allocate(bytes).and_then(|()| file.sync_data()).and_then(|()| medium.rename(&temporary, name));
    named.inspect_err(|_| drop(medium.remove(&temporary)))?;
    medium.sync_dir()
}

fn header(epoch: u64, bytes: u64) -> SegmentHeader {
    SegmentHeader {
        flags: 0,
        identity: Identity { cluster: ClusterId::new(1), member: MemberId::new(1) },
        bytes,
        seq: SegmentSeq::new(1),
        epoch,
        first_wal_index: WalIndex::new(1),
        first_raft_index: RaftIndex::new(1),
        prev_end: 0,
        prev_crc: 0,
        hard_state: HardState::default(),
        snapshot: None,
    }
}

/// Numbers and seals frames for a writer.
#[derive(Debug)]
struct Framer {
    frame: Vec<u8>,
    epoch: u64,
    appended: WalIndex,
    durable: WalIndex,
    raft: RaftIndex,
    last_crc: u32,
}

impl Framer {
    fn new(epoch: u64, last_crc: u32) -> Self {
        let (appended, durable) = (WalIndex::ZERO, WalIndex::ZERO);
        Self { frame: Vec::new(), epoch, appended, durable, raft: RaftIndex::ZERO, last_crc }
    }

    /// Returns the sealed frame for `offset`, or `None` if it doesn't fit before `capacity`.
    fn seal(&mut self, records: &[&[u8]], offset: u64, capacity: u64) -> Option<&[u8]> {
        assert!(!records.is_empty(), "a group has records");
        self.frame.resize(FRAME_HEADER_BYTES as usize, 0);
        let first_raft_index = self.raft.next();
        for data in records {
            self.raft = self.raft.next();
            let (term, kind) = (Term::new(1), EntryKind::Normal);
            let entry = EntryRef { term, index: self.raft, kind, data, context: &[] };
            encode_entry(|bytes| self.frame.extend_from_slice(bytes), &entry);
        }

        let end = self.frame.len();
        self.frame.resize(align_frame(end as u64) as usize, 0);
        if offset + self.frame.len() as u64 > capacity {
            return None;
        }

        self.appended = self.appended.next();
        self.last_crc = seal_frame(
            &mut self.frame,
            end,
            offset,
            FrameHeader {
                epoch: self.epoch,
                wal_index: self.appended,
                first_raft_index,
                term: Term::new(1),
                durable: self.durable,
                prev_crc: self.last_crc,
                crc: 0,
                length: 0,
                records: records.len() as u32,
            },
        );
        Some(&self.frame)
    }
}

fn full() -> io::Error {
    io::ErrorKind::StorageFull.into()
}

/// Copies frames into the mapped file.
pub struct MappedWriter {
    file: FsFile,
    region: FsRegion,
    /// The end of the last frame.
    offset: u64,
    framer: Framer,
}

impl MappedWriter {
    /// Takes over a file made by [`lay_out_state`]; `epoch` is any random number but zero.
    ///
    /// # Errors
    /// The file can't be opened, mapped or synced.
    pub fn open(medium: &FsMedium, name: &str, epoch: u64) -> io::Result<Self> {
        let file = medium.open(name, Access::ReadWrite)?;
        let bytes = file.len_bytes()?;
        let mut region = medium.map(&file, bytes, true)?;
        region.prefault(0, bytes)?;

        let page = header(epoch, bytes).encode();
        file.write_at(&page, 0)?;
        file.sync_data()?;
        Ok(Self { file, region, offset: PAGE_BYTES, framer: Framer::new(epoch, header_crc(&page)) })
    }

    /// The file, for a caller that syncs it on a ring and then calls [`MappedWriter::mark_synced`].
    pub fn file(&self) -> &FsFile {
        &self.file
    }

    /// Everything appended so far was synced elsewhere.
    pub fn mark_synced(&mut self) {
        self.framer.durable = self.framer.appended;
    }
}

impl GroupWriter for MappedWriter {
    fn name(&self) -> &'static str {
        "mmap+fdatasync"
    }

    fn append(&mut self, records: &[&[u8]]) -> io::Result<u64> {
        let frame = self.framer.seal(records, self.offset, self.region.len_bytes()).ok_or_else(full)?;
        let bytes = frame.len() as u64;
        if bytes >= STAGED_BYTES || !self.region.store(self.offset, frame) {
            self.file.write_at(frame, self.offset)?;
        }
        self.offset += bytes;
        Ok(bytes)
    }

    fn sync(&mut self) -> io::Result<()> {
        self.file.sync_data()?;
        self.mark_synced();
        Ok(())
    }

    fn room_bytes(&self) -> u64 {
        self.region.len_bytes() - self.offset
    }
}

/// Writes whole pages without the page cache. They are durable when the write returns.
pub struct DirectWriter {
    file: FsFile,
    capacity: u64,
    framer: Framer,
    /// Memory with a page-aligned run inside, which begins at `aligned`.
    memory: Vec<u8>,
    aligned: usize,
    /// The file offset of the buffer's first byte: the page the next write begins with.
    page_at: u64,
    /// How many bytes of the run are in use.
    filled: usize,
}

/// Groups up to this size are collected between two syncs.
const DIRECT_BUFFER_BYTES: usize = 4 << 20;

impl DirectWriter {
    /// Takes over a file made by [`lay_out_state`]; `epoch` is any random number but zero.
    ///
    /// # Errors
    /// `InvalidInput` where the file system has no direct I/O; other errors if the file can't be opened.
    pub fn open(medium: &FsMedium, name: &str, epoch: u64) -> io::Result<Self> {
        let file = medium.open_flags(name, OFlags::RDWR | OFlags::DIRECT)?;
        let capacity = file.len_bytes()?;
        let page = header(epoch, capacity).encode();
        let memory = vec![0u8; DIRECT_BUFFER_BYTES + PAGE_BYTES as usize];
        let aligned = memory.as_ptr().align_offset(PAGE_BYTES as usize);
        let framer = Framer::new(epoch, header_crc(&page));
        let mut writer = Self { file, capacity, framer, memory, aligned, page_at: 0, filled: page.len() };
        writer.memory[aligned..aligned + page.len()].copy_from_slice(&page);
        writer.sync()?;
        Ok(writer)
    }
}

impl GroupWriter for DirectWriter {
    fn name(&self) -> &'static str {
        "O_DIRECT+RWF_DSYNC"
    }

    fn append(&mut self, records: &[&[u8]]) -> io::Result<u64> {
        let offset = self.page_at + self.filled as u64;
        let frame = self.framer.seal(records, offset, self.capacity).ok_or_else(full)?;
        if self.filled + frame.len() > DIRECT_BUFFER_BYTES {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        let start = self.aligned + self.filled;
        self.memory[start..start + frame.len()].copy_from_slice(frame);
        self.filled += frame.len();
        Ok(frame.len() as u64)
    }

    fn sync(&mut self) -> io::Result<()> {
        let whole = align_page(self.filled as u64) as usize;
        self.memory[self.aligned + self.filled..self.aligned + whole].fill(0);
        let mut done = 0;
        while done < whole {
            let rest = &self.memory[self.aligned + done..self.aligned + whole];
            let at = self.page_at + done as u64;
            match rustix::io::pwritev2(&self.file, &[IoSlice::new(rest)], at, ReadWriteFlags::DSYNC) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(written) => done += written,
                Err(rustix::io::Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
        }
        // The last page is written again while it is not full.
        let kept = self.filled % PAGE_BYTES as usize;
        let from = self.aligned + self.filled - kept;
        self.memory.copy_within(from..from + kept, self.aligned);
        self.page_at += (self.filled - kept) as u64;
        self.filled = kept;
        self.framer.durable = self.framer.appended;
        Ok(())
    }

    fn room_bytes(&self) -> u64 {
        self.capacity - self.page_at - self.filled as u64
    }
}

/// Removes what a measurement left, finished or not.
///
/// # Errors
/// A file exists and can't be removed.
pub fn remove_measured(medium: &FsMedium, name: &str) -> io::Result<()> {
    for name in [name.to_owned(), format!("{name}{TEMPORARY_SUFFIX}")] {
        match medium.remove(&name) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(())
}
