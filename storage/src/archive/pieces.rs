//! Pieces: copies of byte ranges of a segment that isn't sealed yet. They never change, so a program that uploads the archive
//! sends each of them once. They may overlap. Readers see them as one segment, whose checksums also protect the pieces.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;

use rustix::fs::{MemfdFlags, OFlags, memfd_create};

use crate::io::fs::{FsFile, FsMedium};
use crate::io::medium::{Medium as _, read_vec};
use crate::log::format::{
    PAGE_BYTES, SEGMENT_BYTES_MAX, SegmentHeader, align_page, parse_hex_pair, parse_segment_name,
};

const SUFFIX: &str = ".piece";
/// After this many small pieces, the next piece includes them. Otherwise a slow writer would fill a segment with hundreds of
/// thousands of files.
const SMALL_PIECES_MAX: usize = 60;
const SMALL_BYTES: u64 = 256 << 10;
/// How much is copied at a time.
const COPY_BYTES: usize = 1 << 20;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Piece {
    /// The file name of the segment.
    pub segment: String,
    pub from: u64,
    pub to: u64,
}

impl Piece {
    pub fn name(&self) -> String {
        format!("{}.{:016x}-{:016x}{SUFFIX}", self.segment, self.from, self.to)
    }

    pub fn parse(name: &str) -> Option<Self> {
        let (segment, range) = name.strip_suffix(SUFFIX)?.rsplit_once('.')?;
        let (from, to) = parse_hex_pair(range, "")?;
        let is_valid = parse_segment_name(segment).is_some() && from < to && to <= SEGMENT_BYTES_MAX;
        is_valid.then(|| Self { segment: segment.to_owned(), from, to })
    }
}

/// The pieces of a segment that no other piece includes, in their order.
pub(super) fn needed(names: &[String], segment: &str) -> Vec<Piece> {
    let mut pieces: Vec<_> =
        names.iter().filter(|name| name.starts_with(segment)).filter_map(|name| Piece::parse(name)).collect();
    pieces.sort_by_key(|piece| (piece.from, Reverse(piece.to)));
    pieces.dedup_by(|later, earlier| later.to <= earlier.to);
    pieces
}

/// The piece that completes a segment up to the offset `to`, if one is missing.
pub(super) fn next(names: &[String], segment: &str, to: u64) -> Option<Piece> {
    let (mut end, mut large_end, mut small) = (0, 0, 0);
    for piece in needed(names, segment) {
        if piece.from > end {
            break;
        }
        end = piece.to;
        (large_end, small) = if piece.to - piece.from < SMALL_BYTES { (large_end, small + 1) } else { (end, 0) };
    }

    let from = if small < SMALL_PIECES_MAX { end } else { large_end };
    (end < to).then(|| Piece { segment: segment.to_owned(), from, to })
}

/// The first segment after the sealed ones that has pieces. The log ends there: later pieces have overtaken the rest of this
/// segment in an upload.
pub(crate) fn tail_name(names: &[String]) -> Option<String> {
    let sealed = names.iter().filter(|name| parse_segment_name(name).is_some()).max();
    let segments = names.iter().filter_map(|name| Some(Piece::parse(name)?.segment));
    segments.filter(|segment| Some(segment) > sealed).min()
}

/// Removes from the names of an archive the segment that only exists in pieces. It is incomplete, so the log of the member
/// doesn't continue it.
pub(crate) fn without_tail(archive: &FsMedium, mut names: Vec<String>) -> Vec<String> {
    let pieced: BTreeSet<_> = names.iter().filter_map(|name| Some(Piece::parse(name)?.segment)).collect();
    names.retain(|name| !pieced.contains(name) || archive.path().join(name).exists());
    names
}

/// Joins the pieces of a segment to a file in memory. Missing bytes are zeros, which readers treat like any other damage.
///
/// # Errors
/// `NotFound` if there is no such piece.
pub(crate) fn join(directory: &FsMedium, segment: &str) -> io::Result<FsFile> {
    let pieces = if parse_segment_name(segment).is_some() { needed(&directory.list()?, segment) } else { Vec::new() };
    let end = pieces.last().ok_or(rustix::io::Errno::NOENT)?.to;

    let joined = File::from(memfd_create("segment", MemfdFlags::CLOEXEC)?);
    for piece in pieces {
        let file = directory.open_flags(&piece.name(), OFlags::RDONLY)?;
        copy_range(&file, 0..piece.to - piece.from, &joined, piece.from)?;
    }

    let mut page = [0; PAGE_BYTES as usize];
    let header = joined.read_exact_at(&mut page, 0).ok().and_then(|()| SegmentHeader::decode(&page).ok());
    let bytes = header.map_or(0, |(header, _)| header.bytes);
    joined.set_len(bytes.clamp(align_page(end), SEGMENT_BYTES_MAX))?;
    Ok(FsFile::new(joined))
}

/// Copies a part of `source` to the offset `to` of `target`. Returns the number of bytes, which is lower if `source` ends early.
pub(super) fn copy_range(source: &FsFile, range: Range<u64>, target: &File, to: u64) -> io::Result<u64> {
    let mut copied = 0;
    loop {
        let offset = range.start + copied;
        let bytes = read_vec(source, offset, COPY_BYTES.min((range.end - offset) as usize))?;
        if bytes.is_empty() {
            return Ok(copied);
        }
        target.write_all_at(&bytes, to + copied)?;
        copied += bytes.len() as u64;
    }
}
