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
use super::frames::{Found, Frames};
use super::hole::HoleEnd;
use super::record::Records;
use super::scan::{OpenError, SegmentReader};
use super::verdict::{AtCursor, Reason, Rejection, SegmentKind, Verdict, verdict};
use crate::ids::{RaftIndex, SegmentSeq, WalIndex};
use crate::io::medium::{Access, Medium, StoredFile};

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

/// The raft indexes in the frames so far.
struct RaftIndexes {
    /// The index of the next entry, for messages.
    next: RaftIndex,
    max: RaftIndex,
}

/// Reads the log in `medium`.
pub fn walk<M: Medium>(medium: &M, visitor: &mut dyn Visitor) -> Result<Walk, WalkError> {
    walk_from(medium, None, visitor)
}

/// Like [`walk`], but may begin behind a hole. Then the result lacks the segments before it.
pub(super) fn walk_from<M: Medium>(
    medium: &M,
    start: Option<&HoleEnd>,
    visitor: &mut dyn Visitor,
) -> Result<Walk, WalkError> {
    let Names { leftovers, segments: mut names, newest, .. } = names(medium)?;
    names.retain(|name| start.is_none_or(|start| *name >= start.name));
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
        readers.push((Frames::new(open(medium, &name)?), name));
    }
    check_chain(medium, &readers)?;

    let (oldest, name) = &mut readers[0];
    let mut first = oldest.segment.header().first_raft_index;
    if let Some(start) = start {
        if *name != start.name {
            // A running member has retired the segment.
            let file = medium.path_of(&start.name);
            return Err(WalkError::Io { what: "open", file, source: io::ErrorKind::NotFound.into() });
        }
        start.frame.inspect(|frame| oldest.continue_at(frame));
        first = start.last.next();
    }

    let mut raft = RaftIndexes { next: first, max: RaftIndex::new(first.get() - 1) };
    let mut segments = Vec::with_capacity(readers.len());
    let mut rest = readers.into_iter().peekable();
    loop {
        let (mut frames, name) = rest.next().expect("the last segment is the tail");
        let sealed_end = rest.peek().map(|(next, _)| next.segment.header().prev_end);
        let torn = walk_segment(&mut frames, &medium.path_of(&name), &mut raft, sealed_end, visitor)?;

        let header = *frames.segment.header();
        segments.push(WalkedSegment {
            name,
            header,
            bytes: frames.segment.bytes(),
            end: frames.offset(),
            last_crc: frames.prev_crc(),
            max_raft_index: raft.max,
            frames: frames.wal_index().steps_since(header.first_wal_index),
        });

        let Some((next, name)) = rest.peek() else {
            let last = WalIndex::new(frames.wal_index().get() - 1);
            return Ok(Walk { segments, leftovers, last, end: TailEnd { offset: frames.offset(), torn } });
        };
        check_successor(&medium.path_of(name), next.segment.header(), &frames)?;
    }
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
fn check_chain<M: Medium>(medium: &M, readers: &[(Frames<M::File>, String)]) -> Result<(), WalkError> {
    let owner = readers[0].0.segment.header().identity;
    for (frames, name) in readers {
        let header = frames.segment.header();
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
fn check_successor(path: &str, header: &SegmentHeader, before: &Frames<impl StoredFile>) -> Result<(), WalkError> {
    let checks = [
        ("first WAL index", header.first_wal_index.get(), before.wal_index().get()),
        ("checksum of the frame before", u64::from(header.prev_crc), u64::from(before.prev_crc())),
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

/// Reads the frames of one segment. `sealed_end` is the offset at which they end, or `None` for the tail. Returns the incomplete
/// frames at the end of the tail.
fn walk_segment(
    frames: &mut Frames<impl StoredFile>,
    path: &str,
    raft: &mut RaftIndexes,
    sealed_end: Option<u64>,
    visitor: &mut dyn Visitor,
) -> Result<Option<TailCut>, WalkError> {
    let kind = if sealed_end.is_some() { SegmentKind::Sealed } else { SegmentKind::Tail };
    visitor.segment(path, frames.segment.header(), frames.segment.bytes());

    while sealed_end != Some(frames.offset()) {
        let (offset, wal_index, raft_index) = (frames.offset(), frames.wal_index(), raft.next);
        let reject = |at, reason| rejection(path.to_owned(), at, wal_index, raft_index, reason);
        let unreadable = |source| reject(offset, Reason::Unreadable(source));

        let found = frames.examine().map_err(unreadable)?;
        let (at_cursor, is_vouched) = match found {
            Found::Next { .. } => (AtCursor::ValidNext, false),
            Found::Other(_) => (AtCursor::ValidOther, false),
            Found::Gap(gap) => (AtCursor::ZeroOrTorn, gap.voucher.is_some()),
        };
        match (verdict(at_cursor, is_vouched, kind), found) {
            (Verdict::Keep, Found::Next { frame, .. }) => {
                let records = frames.records(&frame).map_err(unreadable)?;
                visitor.frame(frame.offset, &frame.header, records).map_err(|reason| reject(frame.offset, reason))?;
                track_raft_index(frames.records(&frame).map_err(unreadable)?, raft);
                frames.pass(&frame);
            }
            (Verdict::Refuse, Found::Other(frame)) => {
                return Err(reject(frame.offset, Reason::OtherFrame { found: frame.header.wal_index }));
            }
            (Verdict::Refuse, Found::Gap(gap)) => {
                let reason = gap.vouched().unwrap_or(Reason::DamagedInSealed { end: sealed_end.unwrap_or(0) });
                return Err(reject(gap.offset, reason));
            }
            (Verdict::EndHere, Found::Gap(gap)) => {
                let bytes = gap.nonzero_end.max(offset) - offset;
                return Ok(gap.is_torn.then(|| TailCut { file: path.to_owned(), offset, wal_index, bytes }));
            }
            _ => unreachable!("only the next frame is kept, and only a gap ends the log"),
        }
    }
    Ok(None)
}

/// Updates the raft indexes, without checking the records.
fn track_raft_index(records: Records<'_>, raft: &mut RaftIndexes) {
    use crate::log::record::Record;
    for record in records.flatten() {
        let last = match record {
            Record::Entry(entry) => entry.index,
            Record::SnapshotMarker { marker, replaces_log: true } => marker.index,
            _ => continue,
        };
        raft.next = RaftIndex::new(last.get().saturating_add(1));
        raft.max = raft.max.max(last);
    }
}
