//! Reads the footer of a snapshot file: the metadata and the index of the blocks.
//!
//! The index contains the first key of each block. With long keys, the index is almost as large as all keys together, so the
//! footer is read in parts, and only checksums of the keys stay in memory.

use std::io::{self, BufReader, Read};
use std::ops::Range;

use super::{BLOCK_BYTES, BLOCK_HEADER_BYTES, INDEX_ENTRY_BYTES, SnapshotFault, SnapshotMeta, level_of_version};
use crate::io::medium::StoredFile;
use crate::payload::FormatLevel;

/// The limit for the metadata, which consists of a few numbers and the ids of members.
pub(super) const META_BYTES_MAX: u64 = 64 << 10;

/// An entry of the index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct BlockEntry {
    pub(super) offset: u64,
    pub(super) length: u32,
    pub(super) items: u32,
    first_key_crc: u32,
}

impl BlockEntry {
    pub(super) fn begins_with(&self, key: &[u8]) -> bool {
        crc32fast::hash(key) == self.first_key_crc
    }
}

/// A part of a file, and the checksum of the bytes that were read from this part.
struct FilePart<'f, F> {
    file: &'f F,
    unread: Range<u64>,
    hasher: crc32fast::Hasher,
}

impl<F: StoredFile> Read for FilePart<'_, F> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let wanted = (buffer.len() as u64).min(self.unread.end - self.unread.start) as usize;
        let read = if wanted == 0 { 0 } else { self.file.read_at(&mut buffer[..wanted], self.unread.start)? };
        self.hasher.update(&buffer[..read]);
        self.unread.start += read as u64;
        Ok(read)
    }
}

/// Reads the footer at `position`, and verifies its checksum in `trailer`.
pub(super) fn read(
    file: &impl StoredFile,
    version: u32,
    position: Range<u64>,
    trailer: &[u8],
) -> Result<(SnapshotMeta, Vec<BlockEntry>), SnapshotFault> {
    let part = FilePart { file, unread: position.clone(), hasher: crc32fast::Hasher::new() };
    let mut input = BufReader::with_capacity(BLOCK_BYTES, part);
    let decoded = match decode(version, &mut input, position.start) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => None,
        decoded => decoded?,
    };
    // A wrong checksum is the better explanation of an invalid layout.
    io::copy(&mut input, &mut io::sink())?;
    let mut hasher = input.into_inner().hasher;
    hasher.update(&trailer[..16]);
    if hasher.finalize().to_le_bytes() != trailer[16..20] {
        return Err(SnapshotFault::Crc("footer"));
    }
    decoded.ok_or(SnapshotFault::Layout("footer"))
}

/// Returns `None` unless the blocks fill the file from its start to the footer. Only long values can be between the blocks.
fn decode(version: u32, input: &mut impl Read, footer_at: u64) -> io::Result<Option<(SnapshotMeta, Vec<BlockEntry>)>> {
    let mut head = Vec::new();
    input.take(META_BYTES_MAX).read_to_end(&mut head)?;
    let Some((meta, count, rest)) = SnapshotMeta::decode(version, &head) else { return Ok(None) };
    let mut input = rest.chain(input);
    let (mut blocks, mut offset, mut items) = (Vec::new(), 0u64, 0u64);
    for _ in 0..count {
        let entry = decode_entry(&mut input)?;
        let is_next =
            entry.offset == offset || level_of_version(version) >= FormatLevel::LEVEL_4 && entry.offset > offset;
        offset = entry.offset.saturating_add(entry.length.into());
        if !is_next || offset > footer_at || (entry.length as usize) < BLOCK_HEADER_BYTES || entry.items == 0 {
            return Ok(None);
        }
        items += u64::from(entry.items);
        blocks.push(entry);
    }
    let is_at_end = input.read(&mut [0])? == 0;
    Ok((is_at_end && offset == footer_at && items == meta.items).then_some((meta, blocks)))
}

fn decode_entry(input: &mut impl Read) -> io::Result<BlockEntry> {
    let mut fixed = [0; INDEX_ENTRY_BYTES];
    input.read_exact(&mut fixed)?;
    let word = |at: usize| u32::from_le_bytes(fixed[at..at + 4].try_into().expect("four bytes"));
    let (mut hasher, mut left, mut buffer) = (crc32fast::Hasher::new(), word(16) as usize, [0; 512]);
    while left > 0 {
        let length = left.min(buffer.len());
        input.read_exact(&mut buffer[..length])?;
        hasher.update(&buffer[..length]);
        left -= length;
    }
    let offset = u64::from_le_bytes(fixed[..8].try_into().expect("eight bytes"));
    Ok(BlockEntry { offset, length: word(8), items: word(12), first_key_crc: hasher.finalize() })
}
