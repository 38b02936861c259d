//! Reads the records of etcd's log one after the other, and tells a torn end from damage.
//!
//! Only records with a valid checksum are returned. The memory is that of the longest record.

pub(super) mod records;

use std::fs::File;
use std::path::{Path, PathBuf};

use super::error::{DirError, failed};
use super::layout;
pub use super::wal_format::WalRecord;
use super::wal_format::{CHECKSUM, ENTRY, FIELDS_BYTES_MAX, HARD_STATE, HEAD_BYTES, RecordStart, lengths};
use crate::ids::{RaftIndex, SegmentSeq};
use crate::io::fs::FsFile;
use crate::io::medium::{StoredFile as _, read_vec};
use crate::log::format::parse_segment_name;

/// How much is read at a time.
const WINDOW_BYTES: u64 = 256 << 10;
/// A power failure keeps or loses whole sectors.
const SECTOR_BYTES: u64 = 512;
/// The limit of etcd's raft messages.
const RECORD_BYTES_MAX: u64 = 512 << 20;
const HEAD: u64 = HEAD_BYTES as u64;
static ZEROS: [u8; 4096] = [0; 4096];

/// A file of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WalFile {
    pub seq: SegmentSeq,
    /// Earlier files aren't needed for a snapshot with this or a later index.
    pub first: RaftIndex,
    pub path: PathBuf,
}

/// The files of the log in a directory, the oldest first.
pub fn list(directory: &Path) -> Result<Vec<WalFile>, DirError> {
    let file = |name: &String| {
        let (seq, first) = parse_segment_name(name)?;
        Some(WalFile { seq, first, path: directory.join(name) })
    };
    Ok(layout::names(directory)?.iter().filter_map(file).collect())
}

/// The position after a record.
#[derive(Clone, Copy, Debug, Default)]
pub struct Position {
    /// The number of earlier files.
    pub file: usize,
    pub offset: u64,
    pub checksum: u32,
    /// Whether an incomplete write follows.
    pub is_torn: bool,
}

/// A frame whose length matches the fields of its record.
#[derive(Clone, Copy)]
struct Frame {
    start: RecordStart,
    data_at: u64,
    end: u64,
}

/// An open file, of which one part is in memory.
struct Window {
    file: FsFile,
    path: PathBuf,
    length: u64,
    offset: u64,
    bytes: Vec<u8>,
}

impl Window {
    fn open(path: &Path) -> Result<Self, DirError> {
        let file = FsFile::new(File::open(path).map_err(failed("open", path))?);
        let length = file.len_bytes().map_err(failed("read", path))?;
        Ok(Self { file, path: path.to_owned(), length, offset: 0, bytes: Vec::new() })
    }

    /// The `count` bytes at `at`, or fewer at the end of the file.
    fn get(&mut self, at: u64, count: u64) -> Result<&[u8], DirError> {
        let left = self.length.saturating_sub(at);
        if at < self.offset || at + count.min(left) > self.offset + self.bytes.len() as u64 {
            let wanted = count.max(WINDOW_BYTES).min(left) as usize;
            self.bytes = read_vec(&self.file, at, wanted).map_err(failed("read", &self.path))?;
            self.offset = at;
        }

        let rest = &self.bytes[(at - self.offset) as usize..];
        Ok(&rest[..rest.len().min(count as usize)])
    }

    /// The position of the first byte in `from..to` that isn't zero.
    fn find_data(&mut self, from: u64, to: u64) -> Result<Option<u64>, DirError> {
        for at in (from..to.min(self.length)).step_by(ZEROS.len()) {
            let bytes = self.get(at, (to - at).min(ZEROS.len() as u64))?;
            if bytes != &ZEROS[..bytes.len()] {
                return Ok(bytes.iter().position(|byte| *byte != 0).map(|found| at + found as u64));
            }
        }
        Ok(None)
    }

    /// The length of the record in the frame at `at`, the end of the frame, and the fields of the record. Nothing is checked.
    fn head(&mut self, at: u64) -> Result<(u64, u64, Option<RecordStart>), DirError> {
        let bytes = self.get(at, HEAD + FIELDS_BYTES_MAX as u64)?;
        let (head, rest) = bytes.split_first_chunk().unwrap_or((&[0; HEAD_BYTES], &[]));
        let (length, padding) = lengths(*head);
        Ok((length, at + HEAD + length + padding, RecordStart::decode(rest)))
    }

    /// The frame at `at`, if it is complete and continues the checksum `previous`.
    fn frame(&mut self, at: u64, previous: Option<u32>) -> Result<Option<Frame>, DirError> {
        let (length, end, Some(start)) = self.head(at)? else { return Ok(None) };
        if start.record_bytes() != length || length > RECORD_BYTES_MAX || end > self.length {
            return Ok(None);
        }

        let frame = Frame { start, data_at: at + HEAD + start.bytes, end };
        let is_valid = match previous {
            // The oldest file continues the checksum of a removed one.
            Some(0) if start.kind == CHECKSUM => true,
            Some(sum) => crc32c::crc32c_append(sum, self.get(frame.data_at, start.data_bytes)?) == start.checksum,
            None => true,
        };
        Ok(is_valid.then_some(frame))
    }

    /// Whether a crash during the last write explains the invalid frame at `at`.
    fn is_torn(&mut self, at: u64) -> Result<bool, DirError> {
        let (length, end, start) = self.head(at)?;

        // The write has ended early. A wrong length could hide later records, so the fields must not contradict it.
        let written = if end > self.length { at + HEAD + length } else { at + HEAD + length.saturating_sub(1) };
        if start.is_none_or(|start| start.record_bytes() == length) && self.find_data(written, u64::MAX)?.is_none() {
            return Ok(!self.has_later_sync(at)?);
        }

        // The disk has stored the sectors in another order.
        let end = match start.filter(|start| start.record_bytes() != length) {
            Some(start) => at + HEAD + start.bytes,
            None => end.min(self.length),
        };
        Ok(self.has_empty_sector(at, end, u64::MAX)? && !self.has_later_sync(at)?)
    }

    /// Whether one of the sectors with the bytes `from..end` has only zeros. Bytes before `from` or from `limit` on don't count.
    fn has_empty_sector(&mut self, mut from: u64, end: u64, limit: u64) -> Result<bool, DirError> {
        while from < end {
            let to = (from + 1).next_multiple_of(SECTOR_BYTES);
            if self.find_data(from, to.min(limit))?.is_none() {
                return Ok(true);
            }
            from = to;
        }
        Ok(false)
    }

    /// Whether the records after `at` prove that the file was synced after the frame at `at` was written. A write with entries
    /// ends with at most one hard state, and is synced before the next record is written.
    fn has_later_sync(&mut self, mut at: u64) -> Result<bool, DirError> {
        while let Some(found) = self.find_data(at + HEAD, u64::MAX)? {
            at = found - found % HEAD;
            if let Some(entry) = self.frame(at, None)?.filter(|frame| frame.start.kind == ENTRY)
                && let Some(state) = self.frame(entry.end, Some(entry.start.checksum))?
                && state.start.kind == HARD_STATE
                && self.frame(state.end, Some(state.start.checksum))?.is_some()
            {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

impl WalFile {
    /// Whether the file ends within the record at `at`.
    #[doc(hidden)]
    pub fn is_cut_at(&self, at: u64) -> Result<bool, DirError> {
        let mut window = Window::open(&self.path)?;
        let (_, end, _) = window.head(at)?;
        Ok(end > window.length)
    }
}

/// Why etcd refuses the incomplete record at the end of its log. ringd accepts more of them.
pub(super) fn refusal_of_torn_end(path: &Path, at: u64) -> Result<Option<&'static str>, DirError> {
    let mut window = Window::open(path)?;
    let (length, end, _) = window.head(at)?;
    Ok(if length == 0 {
        None
    } else if end > window.length {
        Some("the last record is longer than the rest of the file, which some releases of etcd don't repair")
    } else {
        (!window.has_empty_sector(at + HEAD, end, end)?)
            .then_some("the last record is incomplete in a way that etcd doesn't repair")
    })
}

/// Reads consecutive files up to the newest one. etcd may be writing to it.
pub struct WalReader<'a> {
    files: &'a [WalFile],
    window: Option<Window>,
    position: Position,
}

impl<'a> WalReader<'a> {
    #[must_use]
    pub fn new(files: &'a [WalFile]) -> Self {
        Self { files, window: None, position: Position::default() }
    }

    /// The position after the last record that was returned.
    #[must_use]
    pub const fn position(&self) -> Position {
        self.position
    }

    /// The next record, or `None` at the end of the log.
    #[expect(clippy::should_implement_trait, reason = "records borrow from the reader")]
    pub fn next(&mut self) -> Result<Option<WalRecord<'_>>, DirError> {
        self.find(|kind| kind != CHECKSUM)
    }

    /// The next record whose type `is_wanted` accepts.
    pub(super) fn find(&mut self, mut is_wanted: impl FnMut(u64) -> bool) -> Result<Option<WalRecord<'_>>, DirError> {
        let Frame { start, data_at, .. } = loop {
            match self.next_frame()? {
                Some(frame) if is_wanted(frame.start.kind) => break frame,
                Some(_) => {}
                None => return Ok(None),
            }
        };

        let (path, at) = (&self.files[self.position.file].path, data_at - start.bytes - HEAD);
        let data = self.window.as_mut().expect("a frame was read").get(data_at, start.data_bytes)?;
        let unknown = || DirError::Damaged { path: path.clone(), at, why: "the record has an unknown format" };
        WalRecord::decode(start.kind, data).map(Some).ok_or_else(unknown)
    }

    fn next_frame(&mut self) -> Result<Option<Frame>, DirError> {
        while let Some(WalFile { path, .. }) = self.files.get(self.position.file) {
            let window = match &mut self.window {
                Some(window) => window,
                closed => closed.insert(Window::open(path)?),
            };
            let Position { file, offset, checksum, .. } = self.position;
            if let Some(frame) = window.frame(offset, Some(checksum))? {
                (self.position.offset, self.position.checksum) = (frame.end, frame.start.checksum);
                return Ok(Some(frame));
            }

            // Files are allocated in advance. The checksum at the beginning of the next file shows whether this one is complete.
            let has_rest = window.find_data(offset, u64::MAX)?.is_some();
            let is_newest = file + 1 == self.files.len();
            if !has_rest && !is_newest {
                (self.window, self.position.file, self.position.offset) = (None, file + 1, 0);
                continue;
            }

            // A running etcd may have written the frame in the meantime.
            let has_grown = || Window::open(path)?.frame(offset, Some(checksum)).map(|frame| frame.is_some());
            // A file gets its name when its first records are durable.
            if is_newest && offset > 0 && (!has_rest || window.is_torn(offset)? || has_grown()?) {
                self.position.is_torn = has_rest;
                break;
            }

            let why = match offset {
                0 if file > 0 => "the file doesn't continue the previous one",
                _ => "the record has a wrong length or checksum",
            };
            return Err(DirError::Damaged { path: path.clone(), at: offset, why });
        }
        Ok(None)
    }
}
