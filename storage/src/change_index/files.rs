//! Writes, finds, reads and removes the blocks in the directory of the change index. All functions block.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::filter;
use super::notes::{NoteBlock, NotedState};
use crate::dir::ownership::create_subdirectory;
use crate::ids::RaftIndex;
use crate::io::fs::FsMedium;
use crate::io::medium::{Access, Medium as _, StoredFile as _};
use crate::log::format::Identity;
use crate::payload::{FormatLevel, codec};

/// The name of the directory, beside that of the snapshots.
pub const DIRECTORY_NAME: &str = "index";
const SUFFIX: &str = ".index";
const MAGIC: &[u8] = b"RINGDIDX";
const FIRST_VERSION: u32 = 1;
/// Its filters also have the names of directories. It needs format level 6.
const NAMES_VERSION: u32 = 2;
/// The size of the checksum before each part of a block.
const CRC_BYTES: usize = 4;
/// The size of a block's head with its checksum and padding.
const HEAD_BYTES: u32 = 104;

/// The first part of a block.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct BlockHead {
    start: NotedState,
    end: NotedState,
    filter_bytes: u32,
    body_bytes: u32,
}

/// The place of a block in the files.
#[derive(Clone, Copy, Debug)]
pub struct StoredBlock {
    head: BlockHead,
    /// The number in the name of the file.
    file: RaftIndex,
    offset: u64,
    version: u32,
}

impl StoredBlock {
    /// The states before the first entry and after the last one.
    pub const fn bounds(&self) -> (NotedState, NotedState) {
        (self.head.start, self.head.end)
    }

    #[doc(hidden)]
    pub const fn has_directory_names(&self) -> bool {
        self.version >= NAMES_VERSION
    }

    const fn filter_offset(&self) -> u64 {
        self.offset + HEAD_BYTES as u64
    }

    const fn body_offset(&self) -> u64 {
        self.filter_offset() + self.head.filter_bytes as u64
    }

    const fn end_offset(&self) -> u64 {
        self.body_offset() + self.head.body_bytes as u64
    }
}

fn file_name(file: RaftIndex) -> String {
    format!("{:016x}{SUFFIX}", file.get())
}

/// The number in the name of a file of the index. `None` for other names.
#[doc(hidden)]
#[must_use]
pub fn parse_file_name(name: &str) -> Option<RaftIndex> {
    let file = RaftIndex::new(u64::from_str_radix(name.strip_suffix(SUFFIX)?, 16).ok()?);
    (name == file_name(file)).then_some(file)
}

fn with_checksum(part: &[u8]) -> Vec<u8> {
    [&crc32fast::hash(part).to_le_bytes(), part].concat()
}

/// Reads a part of a block without its checksum. `None` if it is damaged.
fn read_part(file: &File, offset: u64, bytes: u32) -> Option<Vec<u8>> {
    let mut part = vec![0; bytes as usize];
    file.read_exact_at(&mut part, offset).ok()?;
    let (crc, rest) = part.split_first_chunk::<CRC_BYTES>()?;
    (crc32fast::hash(rest) == u32::from_le_bytes(*crc)).then(|| part.split_off(CRC_BYTES))
}

/// An operator may delete the index at any time.
fn ignore_missing<T: Default>(result: io::Result<T>) -> io::Result<T> {
    result.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(T::default()) } else { Err(error) })
}

/// The files of the change index. After an error, they have to be opened again.
#[derive(Debug)]
pub struct IndexFiles {
    directory: PathBuf,
    identity: Identity,
    /// The version of new files.
    version: u32,
    /// Sorted, and without overlaps. The blocks that fill a gap can lie between those of another file.
    blocks: Vec<StoredBlock>,
}

impl IndexFiles {
    /// Finds the blocks that end at or before the entry `last`. Removes all other blocks, those after a damaged head, and
    /// the files of other members and of unknown versions. The directory doesn't have to exist.
    pub fn open(directory: &Path, identity: Identity, last: RaftIndex) -> io::Result<Self> {
        let mut files = Self { directory: directory.to_owned(), identity, version: FIRST_VERSION, blocks: Vec::new() };

        let names = ignore_missing(FsMedium::open(directory).and_then(|medium| medium.list()))?;
        for name in names.iter().filter(|name| name.ends_with(SUFFIX)) {
            let file = File::options().read(true).write(true).open(directory.join(name))?;
            let length = file.metadata()?.len();

            // Other entries may get the same indexes, so a crash must not bring the removed blocks back.
            match files.find_blocks(&file, (name, length), last) {
                Some(end) if end == length => {}
                Some(end) => file.set_len(end).and_then(|()| file.sync_data())?,
                None => fs::remove_file(directory.join(name)).and_then(|()| files.sync_removals())?,
            }
        }
        Ok(files)
    }

    /// Lets new blocks have the newest format that this level permits.
    #[doc(hidden)]
    pub fn set_format_level(&mut self, level: FormatLevel) {
        self.version = if level >= FormatLevel::LEVEL_6 { NAMES_VERSION } else { FIRST_VERSION };
    }

    /// The beginning of a file.
    fn header(&self, version: u32) -> Vec<u8> {
        let Identity { cluster, member } = self.identity;
        [MAGIC, &version.to_le_bytes(), &cluster.get().to_le_bytes(), &member.get().to_le_bytes()].concat()
    }

    /// Where a block belongs among the others. `None` if it overlaps one of them.
    fn place_of(&self, start: RaftIndex, end: RaftIndex) -> Option<usize> {
        let place = self.blocks.partition_point(|block| block.head.end.raft <= start);
        (start < end && self.blocks.get(place).is_none_or(|next| end <= next.head.start.raft)).then_some(place)
    }

    /// Adds the usable blocks of a file. Returns their end, if there are any.
    fn find_blocks(&mut self, file: &File, (name, length): (&str, u64), last: RaftIndex) -> Option<u64> {
        let number = parse_file_name(name)?;
        let mut header = self.header(FIRST_VERSION);
        file.read_exact_at(&mut header, 0).ok()?;
        let version = (FIRST_VERSION..=NAMES_VERSION).find(|version| header == self.header(*version))?;

        let (mut end, mut first_place) = (None, 0);
        loop {
            let offset = end.unwrap_or(header.len() as u64);
            let head = read_part(file, offset, HEAD_BYTES).and_then(|head| codec::decode_head::<BlockHead>(&head).ok());
            let Some(head) = head else { return end };

            let block = StoredBlock { head, file: number, offset, version };
            let is_whole = head.end.raft <= last && block.end_offset() <= length;
            let place = self.place_of(head.start.raft, head.end.raft).filter(|place| is_whole && *place >= first_place);
            let Some(place) = place else { return end };

            self.blocks.insert(place, block);
            first_place = place + 1;
            end = Some(block.end_offset());
        }
    }

    /// The blocks, the oldest first.
    pub fn blocks(&self) -> &[StoredBlock] {
        &self.blocks
    }

    /// The last entry of the newest block, or zero.
    pub fn last(&self) -> RaftIndex {
        self.blocks.last().map_or(RaftIndex::ZERO, |block| block.head.end.raft)
    }

    /// The size of all blocks.
    pub fn bytes(&self) -> u64 {
        self.blocks.iter().map(|block| block.end_offset() - block.offset).sum()
    }

    /// Adds a block that overlaps no other one. It continues the file of the previous block, unless that has reached `file_bytes`.
    pub fn append(&mut self, block: &NoteBlock, file_bytes: u64) -> io::Result<()> {
        let place = self.place_of(block.start.raft, block.end.raft).ok_or(io::ErrorKind::InvalidInput)?;
        let filter = with_checksum(&filter::build(block, self.version >= NAMES_VERSION).map_err(io::Error::other)?);
        let mut encoded = Vec::new();
        codec::encode_into(block, &mut encoded);
        let body = with_checksum(&encoded);

        let length = |part: &[u8]| u32::try_from(part.len()).map_err(io::Error::other);
        let head = BlockHead {
            start: block.start,
            end: block.end,
            filter_bytes: length(&filter)?,
            body_bytes: length(&body)?,
        };
        encoded.clear();
        codec::encode_into(&head, &mut encoded);
        encoded.resize(HEAD_BYTES as usize - CRC_BYTES, 0);

        let (earlier, later) = self.blocks.split_at(place);
        let ends_file = |last: &&StoredBlock| later.iter().all(|block| block.file != last.file);
        let stored = match earlier.last().filter(ends_file) {
            Some(last) if last.version == self.version && last.end_offset() < file_bytes => {
                StoredBlock { head, offset: last.end_offset(), ..*last }
            }
            _ => {
                self.create_file(block.start.raft)?;
                StoredBlock {
                    head,
                    file: block.start.raft,
                    offset: self.header(self.version).len() as u64,
                    version: self.version,
                }
            }
        };
        let file = FsMedium::open(&self.directory)?.open(&file_name(stored.file), Access::ReadWrite)?;
        file.write_at(&[with_checksum(&encoded), filter, body].concat(), stored.offset)?;
        self.blocks.insert(place, stored);
        Ok(())
    }

    fn create_file(&self, number: RaftIndex) -> io::Result<()> {
        // A data directory that was moved or deleted must not appear again.
        if self.directory.parent().is_some_and(Path::is_dir) {
            create_subdirectory(&self.directory)?;
        }
        FsMedium::open(&self.directory)?.create(&file_name(number))?.write_at(&self.header(self.version), 0)
    }

    /// The entry before the oldest file, and the last entry in it.
    pub fn oldest_file(&self) -> Option<(RaftIndex, RaftIndex)> {
        let first = self.blocks.first()?;
        let last = self.blocks.iter().rfind(|block| block.file == first.file)?;
        Some((first.head.start.raft, last.head.end.raft))
    }

    pub fn remove_oldest_file(&mut self) -> io::Result<()> {
        if let Some(&StoredBlock { file, .. }) = self.blocks.first() {
            ignore_missing(fs::remove_file(self.directory.join(file_name(file))))?;
            self.blocks.retain(|block| block.file != file);
        }
        Ok(())
    }

    /// Forgets the blocks in the oldest files, if these are gone.
    #[doc(hidden)]
    pub fn forget_missing_files(&mut self) {
        while let Some(&StoredBlock { file, .. }) = self.blocks.first()
            && !self.directory.join(file_name(file)).exists()
        {
            self.blocks.retain(|block| block.file != file);
        }
    }

    /// Ensures that removed files don't return after a crash.
    pub fn sync_removals(&self) -> io::Result<()> {
        ignore_missing(File::open(&self.directory).and_then(|directory| directory.sync_all()))
    }
}

/// Reads blocks while their files may be extended and removed. Results are `None` for missing and damaged blocks.
#[derive(Debug)]
pub struct BlockReader {
    directory: PathBuf,
    open: Option<(RaftIndex, File)>,
}

impl BlockReader {
    #[must_use]
    pub const fn new(directory: PathBuf) -> Self {
        Self { directory, open: None }
    }

    /// The filter for [`super::FilterItem::may_be_in`].
    pub fn filter(&mut self, block: &StoredBlock) -> Option<Vec<u8>> {
        read_part(self.file(block.file)?, block.filter_offset(), block.head.filter_bytes)
    }

    pub fn notes(&mut self, block: &StoredBlock) -> Option<NoteBlock> {
        let body = read_part(self.file(block.file)?, block.body_offset(), block.head.body_bytes)?;
        codec::decode::<NoteBlock>(&body).ok().filter(|notes| (notes.start, notes.end) == block.bounds())
    }

    fn file(&mut self, number: RaftIndex) -> Option<&File> {
        if self.open.as_ref().is_none_or(|(open, _)| *open != number) {
            self.open = Some((number, File::open(self.directory.join(file_name(number))).ok()?));
        }
        self.open.as_ref().map(|(_, file)| file)
    }
}
