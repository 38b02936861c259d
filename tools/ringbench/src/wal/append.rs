//! Methods of making an append durable. All of them write the same bytes to the same positions.

use std::fs::{File, OpenOptions};
use std::io::{self, IoSlice};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use ringd_storage::ENTRY_OVERHEAD_BYTES;
use ringd_storage::io::fs::{FsFile, FsMedium, FsRegion};
use ringd_storage::io::medium::{Access, Medium, StoredFile};
use ringd_storage::io::pages::PageBuffer;
use ringd_storage::io::region::Region;
use ringd_storage::log::format::{FRAME_HEADER_BYTES, PAGE_BYTES, align_frame, frame_crc};
use ringd_storage::log::wal::STAGED_BYTES;
use rustix::io::{Errno, ReadWriteFlags};

const PAGE: usize = PAGE_BYTES as usize;
/// Maximum size of the frames between two syncs, plus the partly filled page that the previous sync has left.
const BUFFER_BYTES: usize = 1 << 20;
/// Mapped pages are loaded ahead of the appends in steps of this size.
const PREFAULT_BYTES: u64 = 256 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AppendMethod {
    /// Copy to a memory map, then fdatasync.
    Mapped,
    /// Write to the page cache, then fdatasync. ringd does this if the file system has no direct I/O.
    Pwrite,
    /// Write whole pages with O_DIRECT, then fdatasync. ringd does this.
    Direct,
    /// Write whole pages with O_DIRECT and RWF_DSYNC, without a separate sync. Some file systems don't make them durable.
    DirectDsync,
}

impl AppendMethod {
    pub const ALL: [AppendMethod; 4] =
        [AppendMethod::Mapped, AppendMethod::Pwrite, AppendMethod::Direct, AppendMethod::DirectDsync];

    pub fn name(self) -> &'static str {
        match self {
            AppendMethod::Mapped => "mmap+fdatasync",
            AppendMethod::Pwrite => "pwrite+fdatasync",
            AppendMethod::Direct => "O_DIRECT+fdatasync",
            AppendMethod::DirectDsync => "O_DIRECT+RWF_DSYNC",
        }
    }

    /// The method of ringd on a file system with or without direct I/O.
    pub fn of_ringd(has_direct_io: bool) -> AppendMethod {
        if has_direct_io { AppendMethod::Direct } else { AppendMethod::Pwrite }
    }

    /// Whether the method needs a file system with direct I/O.
    pub fn is_direct(self) -> bool {
        matches!(self, AppendMethod::Direct | AppendMethod::DirectDsync)
    }
}

pub fn open_direct(path: &Path) -> io::Result<File> {
    OpenOptions::new().read(true).write(true).custom_flags(rustix::fs::OFlags::DIRECT.bits().cast_signed()).open(path)
}

pub struct LogAppender {
    method: AppendMethod,
    file: FsFile,
    /// Only for [`AppendMethod::Mapped`].
    map: Option<FsRegion>,
    /// The pages of the map before this file offset are in memory.
    prefaulted_to: u64,
    buffer: PageBuffer,
    /// The file offset of the buffer's first byte, a multiple of the page size.
    page_at: u64,
    /// Number of used bytes in the buffer. The first `synced` of them are durable.
    filled: usize,
    synced: usize,
    capacity: u64,
}

impl LogAppender {
    pub fn open(method: AppendMethod, medium: &FsMedium, name: &str) -> io::Result<LogAppender> {
        let file = if method.is_direct() {
            FsFile::new(open_direct(&medium.path().join(name))?)
        } else {
            medium.open(name, Access::ReadWrite)?
        };
        let capacity = file.len_bytes()?;
        let mut buffer = PageBuffer::zeros(BUFFER_BYTES);

        // Each method gets the state of the page cache that suits it: none for direct I/O, and small folios for the others.
        file.forget_cache();
        if !method.is_direct() {
            file.expect_random_reads();
            (0..capacity).step_by(BUFFER_BYTES).try_for_each(|at| file.read_at(&mut buffer, at).map(drop))?;
        }

        let map = (method == AppendMethod::Mapped).then(|| medium.map(&file, capacity, true)).transpose()?;
        // The first page belongs to the header of the segment.
        Ok(LogAppender {
            method,
            file,
            map,
            prefaulted_to: 0,
            buffer,
            page_at: PAGE_BYTES,
            filled: 0,
            synced: 0,
            capacity,
        })
    }

    /// Whether the file has room for the frames of any further sync.
    pub fn has_room(&self) -> bool {
        self.page_at + BUFFER_BYTES as u64 <= self.capacity
    }

    /// Continues at the beginning of the file.
    pub fn rewind(&mut self) {
        (self.page_at, self.filled, self.synced) = (PAGE_BYTES, 0, 0);
    }

    /// Appends a frame with an entry for each record. Only [`AppendMethod::Mapped`] writes to the file before the sync.
    pub fn append(&mut self, records: &[&[u8]]) -> io::Result<()> {
        let payload: usize = records.iter().map(|r| r.len() + ENTRY_OVERHEAD_BYTES as usize).sum();
        let bytes = align_frame(FRAME_HEADER_BYTES + payload as u64) as usize;
        let offset = self.page_at + self.filled as u64;
        let end = offset + bytes as u64;
        if end > self.capacity || self.filled + bytes > BUFFER_BYTES {
            return Err(io::ErrorKind::StorageFull.into());
        }

        let frame = &mut self.buffer[self.filled..self.filled + bytes];
        frame.fill(1); // in place of real headers
        let mut at = FRAME_HEADER_BYTES as usize;
        for record in records {
            at += ENTRY_OVERHEAD_BYTES as usize;
            frame[at..at + record.len()].copy_from_slice(record);
            at += record.len();
        }
        let crc = frame_crc(1, offset, frame);
        frame[..4].copy_from_slice(&crc.to_le_bytes());

        if let Some(map) = &mut self.map {
            if self.prefaulted_to < end {
                let from = self.prefaulted_to.max(offset);
                self.prefaulted_to = end + PREFAULT_BYTES;
                map.prefault(from, self.prefaulted_to)?;
            }
            if bytes as u64 >= STAGED_BYTES || !map.store(offset, frame) {
                self.file.write_at(frame, offset)?;
            }
        }
        self.filled += bytes;
        Ok(())
    }

    /// Makes all appended frames durable.
    pub fn sync(&mut self) -> io::Result<()> {
        let filled = self.filled;
        // Direct I/O writes whole pages, so a partly filled page is written again by the next sync.
        let (start, end) =
            if self.method.is_direct() { (0, filled.next_multiple_of(PAGE)) } else { (self.synced, filled) };
        let buffer = &mut *self.buffer;
        buffer[filled..end].fill(0);
        let (unsynced, offset) = (&buffer[start..end], self.page_at + start as u64);
        match self.method {
            AppendMethod::Mapped => self.file.sync_data()?,
            AppendMethod::Pwrite | AppendMethod::Direct => {
                self.file.write_at(unsynced, offset)?;
                self.file.sync_data()?;
            }
            AppendMethod::DirectDsync => write_durably(&self.file, unsynced, offset)?,
        }
        let unfinished = filled % PAGE;
        buffer.copy_within(filled - unfinished..filled, 0);
        self.page_at += (filled - unfinished) as u64;
        (self.filled, self.synced) = (unfinished, unfinished);
        Ok(())
    }
}

fn write_durably(file: &FsFile, mut bytes: &[u8], mut offset: u64) -> io::Result<()> {
    while !bytes.is_empty() {
        match rustix::io::pwritev2(file, &[IoSlice::new(bytes)], offset, ReadWriteFlags::DSYNC) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(written) => {
                bytes = &bytes[written..];
                offset += written as u64;
            }
            Err(Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_methods_write_the_same_bytes_to_the_same_positions() {
        let root = tempfile::tempdir().expect("a temporary directory");
        let medium = FsMedium::open(root.path()).expect("a new directory");
        let mut contents = Vec::new();
        for method in AppendMethod::ALL {
            let path = root.path().join(method.name());
            std::fs::write(&path, vec![0u8; 1 << 20]).expect("a new file");
            let mut appender = match LogAppender::open(method, &medium, method.name()) {
                Err(error) if error.kind() == io::ErrorKind::InvalidInput => continue, // no direct I/O on this file system
                opened => opened.expect("a new file"),
            };
            for length in [1usize, 100, 5000, 3] {
                appender.append(&[&vec![7u8; length], b"end"]).expect("the file has space");
                appender.sync().expect("a new file");
            }
            let large = vec![7u8; 300 << 10];
            let full = (0..10).find_map(|_| {
                let outcome = appender.append(&[&large]);
                appender.sync().expect("a new file");
                outcome.err()
            });
            assert_eq!(full.map(|e| e.kind()), Some(io::ErrorKind::StorageFull));
            contents.push(std::fs::read(&path).expect("a new file"));
        }
        assert!(contents.windows(2).all(|pair| pair[0] == pair[1]));
        assert!(contents[0].windows(3).any(|w| w == b"end"));
    }
}
