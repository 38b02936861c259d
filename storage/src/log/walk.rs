//! Reads a log from its oldest segment to its end, without changing anything. Recovery and `ringwal` use it.
//!
//! The visitor gets all frames in their order. Each of them is valid, and repeats the checksum of the previous one, or of the
//! header if it is the first frame of its segment. [`verdict`] decides what happens at the first missing or damaged frame.
//!
//! If a number is missing in the sequence of segments, the segments with lower numbers count as leftovers, which aren't read:
//! retired segments that still exist although a later one was removed. If the missing segment was lost instead, and no snapshot
//! has its entries, recovery refuses the log with [`Reason::Gap`].

use std::io;

use super::format::{FrameHeader, SegmentHeader, TAIL_CUT_NAME, parse_newest_name, parse_segment_name};
use super::record::Records;
use super::scan::{NextFrame, OpenError, Rest, SegmentReader};
use super::verdict::{AtCursor, Reason, Rejection, SegmentKind, Verdict, verdict};
use crate::ids::{RaftIndex, SegmentSeq, WalIndex};
use crate::io::medium::{Access, Medium};

/// Receives the content of a log.
pub trait Visitor {
    /// Called at the beginning of each segment. `bytes` is the length of the file.
    fn segment(&mut self, path: &str, header: &SegmentHeader, bytes: u64) {
        let _ = (path, header, bytes);
    }

    /// Called for each frame. An error refuses the log.
    fn frame(&mut self, offset: u64, frame: &FrameHeader, records: Records<'_>) -> Result<(), Reason>;
}

/// The end of the log in the tail.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TailEnd {
    /// The offset at which the next frame would begin.
    pub offset: u64,
    /// The incomplete frames after `offset`.
    pub torn: Option<TailCut>,
}

/// Incomplete frames at the end of the log. They are normal after a crash, and were never acknowledged, unless the disk has lost
/// synced data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TailCut {
    /// The path of the segment.
    pub file: String,
    /// The end of the log.
    pub offset: u64,
    /// The index that the next frame would have.
    pub wal_index: WalIndex,
    /// The distance from `offset` to the end of the last bytes that aren't zero. In a recycled file, these may be old frames.
    pub bytes: u64,
}

#[derive(Clone, Debug)]
pub struct WalkedSegment {
    pub name: String,
    pub header: SegmentHeader,
    /// The length of the file.
    pub bytes: u64,
    /// The offset at which the frames end.
    pub end: u64,
    /// The checksum of the last frame, or of the header if there is no frame.
    pub last_crc: u32,
    /// The highest raft index in this segment and those before it.
    pub max_raft_index: RaftIndex,
    /// The number of frames.
    pub frames: u64,
}

/// The result of reading a log.
#[derive(Clone, Debug)]
pub struct Walk {
    /// The oldest segment first, and the tail last. Never empty.
    pub segments: Vec<WalkedSegment>,
    /// The names of segments that should have been removed: see the module documentation.
    pub leftovers: Vec<String>,
    /// The index of the last frame.
    pub last: WalIndex,
    pub end: TailEnd,
}

/// The reason why a log can't be read.
#[derive(Debug, thiserror::Error)]
pub enum WalkError {
    /// The directory has no segment, and no file that marks the newest one.
    #[error("{0} holds no WAL segment")]
    Empty(String),
    #[error(transparent)]
    Refused(#[from] Box<Rejection>),
    #[error("cannot {what} {file}: {source}")]
    Io { what: &'static str, file: String, source: io::Error },
}

impl From<Rejection> for WalkError {
    fn from(rejection: Rejection) -> Self {
        Self::Refused(Box::new(rejection))
    }
}

/// The relevant file names in a WAL directory.
#[derive(Debug, Default)]
pub(crate) struct Names {
    /// As in [`Walk::leftovers`].
    pub leftovers: Vec<String>,
    /// The names of the other published segments.
    pub segments: Vec<String>,
    /// The newest segment that was ever published, according to the name of the file `newest-<n>`.
    pub newest: Option<SegmentSeq>,
    /// The file [`TAIL_CUT_NAME`] exists.
    pub must_catch_up: bool,
}

pub(crate) fn names<M: Medium>(medium: &M) -> Result<Names, WalkError> {
    let io = |source| WalkError::Io { what: "list", file: medium.path_of(""), source };
    // The list is sorted by name, and therefore by number.
    let mut run: Vec<(u64, String)> = Vec::new();
    let mut found = Names::default();
    for name in medium.list().map_err(io)? {
        found.newest = found.newest.max(parse_newest_name(&name));
        found.must_catch_up |= name == TAIL_CUT_NAME;
        let Some((seq, _)) = parse_segment_name(&name) else { continue };
        if run.last().is_some_and(|(last, _)| *last + 1 != seq.get()) {
            found.leftovers.extend(run.drain(..).map(|(_, name)| name));
        }
        run.push((seq.get(), name));
    }
    found.segments = run.into_iter().map(|(_, name)| name).collect();
    Ok(found)
}

/// The required values of the next frame.
struct ExpectedFrame {
    wal_index: WalIndex,
    /// The checksum that the next frame has to repeat.
    prev_crc: u32,
    /// The index of the next entry, for messages.
    raft_index: RaftIndex,
    /// The highest raft index so far.
    max_raft_index: RaftIndex,
}

/// Reads the log in `medium`.
pub fn walk<M: Medium>(medium: &M, visitor: &mut dyn Visitor) -> Result<Walk, WalkError> {
    let Names { leftovers, segments: names, newest, .. } = names(medium)?;
    let last = names.last().and_then(|name| parse_segment_name(name)).map(|(seq, _)| seq);
    if let Some(newest) = newest.filter(|newest| last.is_none_or(|last| last < *newest)) {
        let reason = Reason::NewestMissing { newest };
        return Err(rejection(medium.path_of(""), 0, WalIndex::ZERO, RaftIndex::ZERO, reason));
    }

    if names.is_empty() {
        return Err(WalkError::Empty(medium.path_of("").trim_end_matches('/').to_owned()));
    }

    let mut readers = Vec::with_capacity(names.len());
    for name in names {
        readers.push((open(medium, &name)?, name));
    }
    let first = readers[0].0.header();
    let mut expected = ExpectedFrame {
        wal_index: first.first_wal_index,
        prev_crc: 0,
        raft_index: first.first_raft_index,
        max_raft_index: RaftIndex::new(first.first_raft_index.get() - 1),
    };
    check_chain(medium, &readers)?;
    let mut segments = Vec::with_capacity(readers.len());
    let mut end = None;
    for at in 0..readers.len() {
        let sealed_end = readers.get(at + 1).map(|(next, _)| next.header().prev_end);
        let (reader, name) = &mut readers[at];
        let path = medium.path_of(name);
        let found = walk_segment(reader, &path, &mut expected, sealed_end, visitor)?;
        segments.push(WalkedSegment {
            name: name.clone(),
            header: *reader.header(),
            bytes: reader.bytes(),
            end: found.end.offset,
            last_crc: expected.prev_crc,
            max_raft_index: expected.max_raft_index,
            frames: found.frames,
        });
        if let Some((next, name)) = readers.get(at + 1) {
            check_successor(&medium.path_of(name), next.header(), &expected)?;
        } else {
            end = Some(found.end);
        }
    }
    let last = WalIndex::new(expected.wal_index.get() - 1);
    Ok(Walk { segments, leftovers, last, end: end.expect("the last segment is the tail") })
}

fn rejection(file: String, offset: u64, wal_index: WalIndex, raft_index: RaftIndex, reason: Reason) -> WalkError {
    Rejection::new(file, offset, wal_index, raft_index, reason).into()
}

fn open<M: Medium>(medium: &M, name: &str) -> Result<SegmentReader<M::File>, WalkError> {
    let path = medium.path_of(name);
    let (_, raft) = parse_segment_name(name).expect("only segment names were listed");
    let file =
        medium.open(name, Access::Read).map_err(|source| WalkError::Io { what: "open", file: path.clone(), source })?;
    let opened = SegmentReader::open(file).map_err(|error| match error {
        OpenError::Io(source) => Reason::Unreadable(source),
        OpenError::Header(header) => Reason::Header(header),
    });
    let whole = opened.and_then(|reader| match reader.header().check_length(reader.bytes()) {
        Ok(()) => Ok(reader),
        Err(length) => Err(Reason::Header(length)),
    });
    whole.map_err(|reason| rejection(path, 0, WalIndex::ZERO, raft, reason))
}

/// Checks each header against its file name and the first header.
fn check_chain<M: Medium>(medium: &M, readers: &[(SegmentReader<M::File>, String)]) -> Result<(), WalkError> {
    let owner = readers[0].0.header().identity;
    for (reader, name) in readers {
        let header = reader.header();
        let (seq, raft) = parse_segment_name(name).expect("only segment names were listed");
        let checks = [
            ("sequence", header.seq.get(), seq.get()),
            ("first raft index", header.first_raft_index.get(), raft.get()),
            ("cluster id", header.identity.cluster.get(), owner.cluster.get()),
            ("member id", header.identity.member.get(), owner.member.get()),
        ];
        check_fields(&medium.path_of(name), header, &checks)?;
    }
    Ok(())
}

/// Checks the header of a segment against the last frame before it.
fn check_successor(path: &str, header: &SegmentHeader, expected: &ExpectedFrame) -> Result<(), WalkError> {
    let checks = [
        ("first WAL index", header.first_wal_index.get(), expected.wal_index.get()),
        ("checksum of the frame before", u64::from(header.prev_crc), u64::from(expected.prev_crc)),
    ];
    check_fields(path, header, &checks)
}

/// Refuses the log if a field of the header differs. Each check has the name, the value and the expected value of a field.
fn check_fields(path: &str, header: &SegmentHeader, checks: &[(&'static str, u64, u64)]) -> Result<(), WalkError> {
    match checks.iter().find(|(_, found, expected)| found != expected) {
        None => Ok(()),
        Some(&(field, found, expected)) => {
            let (found, expected) = (format!("{found:x}"), format!("{expected:x}"));
            let reason = Reason::HeaderMismatch { field, found, expected };
            Err(rejection(path.to_owned(), 0, header.first_wal_index, header.first_raft_index, reason))
        }
    }
}

struct SegmentEnd {
    end: TailEnd,
    frames: u64,
}

/// Reads the frames of one segment. `sealed_end` is the offset at which they end, or `None` for the tail.
fn walk_segment<F: crate::io::medium::StoredFile>(
    reader: &mut SegmentReader<F>,
    path: &str,
    expected: &mut ExpectedFrame,
    sealed_end: Option<u64>,
    visitor: &mut dyn Visitor,
) -> Result<SegmentEnd, WalkError> {
    let kind = if sealed_end.is_some() { SegmentKind::Sealed } else { SegmentKind::Tail };
    visitor.segment(path, reader.header(), reader.bytes());
    expected.prev_crc = reader.header_crc();
    let mut offset = crate::log::format::PAGE_BYTES;
    let mut frames = 0;
    loop {
        if sealed_end == Some(offset) {
            return Ok(SegmentEnd { end: TailEnd { offset, torn: None }, frames });
        }

        let reject = |expected: &ExpectedFrame, at, reason| {
            rejection(path.to_owned(), at, expected.wal_index, expected.raft_index, reason)
        };
        let unreadable = |expected: &ExpectedFrame, source| reject(expected, offset, Reason::Unreadable(source));
        let (next, rest) =
            reader.examine_next(offset, expected.wal_index, expected.prev_crc).map_err(|e| unreadable(expected, e))?;
        let found = match next {
            NextFrame::Frame(..) => AtCursor::ValidNext,
            NextFrame::Other(..) => AtCursor::ValidOther,
            NextFrame::Absent { .. } => AtCursor::ZeroOrTorn,
        };
        match (verdict(found, rest.vouches_for(expected.wal_index), kind), next) {
            (Verdict::Keep, NextFrame::Frame(at, frame)) => {
                let records = reader.records(at, &frame).map_err(|e| unreadable(expected, e))?;
                visitor.frame(at, &frame, records).map_err(|reason| reject(expected, at, reason))?;
                let records = reader.records(at, &frame).map_err(|e| unreadable(expected, e))?;
                track_raft_index(records, expected);
                offset = at + frame.total_bytes();
                expected.wal_index = expected.wal_index.next();
                expected.prev_crc = frame.crc;
                frames += 1;
            }
            (Verdict::Refuse, NextFrame::Other(at, frame)) => {
                return Err(reject(expected, at, Reason::OtherFrame { found: frame.wal_index }));
            }
            (Verdict::Refuse, absent) => {
                let at = if let NextFrame::Absent { torn: Some(at) } = absent { at } else { offset };
                let reason = match (rest.voucher.filter(|_| rest.vouches_for(expected.wal_index)), sealed_end) {
                    (Some((voucher_offset, frame)), _) => {
                        Reason::DamagedButVouched { voucher: frame.wal_index, voucher_offset }
                    }
                    (None, end) => Reason::DamagedInSealed { end: end.unwrap_or(0) },
                };
                return Err(reject(expected, at, reason));
            }
            (Verdict::EndHere, _) => {
                let torn = torn_part(reader, path, expected.wal_index, offset, next, &rest);
                return Ok(SegmentEnd { end: TailEnd { offset, torn }, frames });
            }
            (Verdict::Keep, _) => unreachable!("only a valid next frame is kept"),
        }
    }
}

/// Updates the raft indexes, without checking the records.
fn track_raft_index(records: Records<'_>, expected: &mut ExpectedFrame) {
    use crate::log::record::Record;
    for record in records.flatten() {
        let last = match record {
            Record::Entry(entry) => entry.index,
            Record::SnapshotMarker { marker, replaces_log: true } => marker.index,
            _ => continue,
        };
        expected.raft_index = RaftIndex::new(last.get().saturating_add(1));
        expected.max_raft_index = expected.max_raft_index.max(last);
    }
}

/// Finds incomplete frames after the end of the log. In a file that was full of zeros, any other byte belongs to an incomplete
/// frame. In a recycled file, only a frame header with the epoch of this segment does.
fn torn_part<F: crate::io::medium::StoredFile>(
    reader: &SegmentReader<F>,
    path: &str,
    wal_index: WalIndex,
    offset: u64,
    next: NextFrame,
    rest: &Rest,
) -> Option<TailCut> {
    let zeroed = reader.header().flags & crate::log::format::SEGMENT_FLAG_ZEROED != 0;
    let begun =
        matches!(next, NextFrame::Absent { torn: Some(_) }) || rest.this_epoch || (zeroed && rest.nonzero_end > offset);
    begun.then(|| TailCut { file: path.to_owned(), offset, wal_index, bytes: rest.nonzero_end.max(offset) - offset })
}
