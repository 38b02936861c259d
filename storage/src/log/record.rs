//! Encodes and decodes the records of frames: entries, hard states, and snapshot markers. See "Records" in `FORMAT.md`.
//!
//! Decoding accepts untrusted bytes, and borrows from them. A record of an unknown type is an error, because ignoring what a
//! newer version has written would lose it.

use super::format::{HardState, SnapshotMarker};
use crate::ids::{MemberId, RaftIndex, Term};

pub const RECORD_HEADER_BYTES: usize = 8;
/// The bytes of an entry's body before its context and data.
pub const ENTRY_FIXED_BYTES: usize = 20;
/// The space that an entry takes in a frame in addition to its data and context.
pub const ENTRY_OVERHEAD_BYTES: u64 = (RECORD_HEADER_BYTES + ENTRY_FIXED_BYTES) as u64;
pub const HARD_STATE_BYTES: usize = 24;
pub const SNAPSHOT_MARKER_BYTES: usize = 16;
pub const TYPE_ENTRY: u8 = 1;
pub const TYPE_HARD_STATE: u8 = 2;
pub const TYPE_SNAPSHOT_MARKER: u8 = 3;
/// Upper bound for valid indexes, which no log reaches. The limit ensures that the next index can be calculated.
const INDEX_MAX: u64 = u64::MAX / 2;

/// The type of an entry's data, with the numbers of raft's `EntryType`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum EntryKind {
    /// A proposal, or the empty entry with which a new leader begins its term.
    Normal = 0,
    ConfChange = 1,
    /// A membership change that may use joint consensus.
    ConfChangeV2 = 2,
}

impl EntryKind {
    pub(crate) fn from_byte(byte: u8) -> Option<Self> {
        match byte {
            0 => Some(Self::Normal),
            1 => Some(Self::ConfChange),
            2 => Some(Self::ConfChangeV2),
            _ => None,
        }
    }
}

/// An entry of raft's log. The log doesn't interpret `data` and `context`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EntryRef<'a> {
    pub term: Term,
    pub index: RaftIndex,
    pub kind: EntryKind,
    pub data: &'a [u8],
    pub context: &'a [u8],
}

/// An [`EntryRef`] that owns its data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    pub term: Term,
    pub index: RaftIndex,
    pub kind: EntryKind,
    pub data: Vec<u8>,
    pub context: Vec<u8>,
}

impl Entry {
    pub fn as_ref(&self) -> EntryRef<'_> {
        EntryRef { term: self.term, index: self.index, kind: self.kind, data: &self.data, context: &self.context }
    }
}

impl From<EntryRef<'_>> for Entry {
    fn from(entry: EntryRef<'_>) -> Self {
        Self {
            term: entry.term,
            index: entry.index,
            kind: entry.kind,
            data: entry.data.to_vec(),
            context: entry.context.to_vec(),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Record<'a> {
    /// Replaces the entry with the same index and all entries after that.
    Entry(EntryRef<'a>),
    /// Replaces the previous hard state.
    HardState(HardState),
    /// Recovery may use the snapshot with this marker.
    SnapshotMarker {
        marker: SnapshotMarker,
        /// Whether the snapshot came from the leader, and replaces all entries before this record.
        replaces_log: bool,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecordError {
    /// A length exceeds the frame.
    #[error("a record ends past its frame")]
    Short,
    #[error("unknown record type {0}")]
    Type(u8),
    /// A reserved byte, the kind, a length or an index in the record is invalid.
    #[error("a record of type {0} breaks its layout")]
    Layout(u8),
    /// The frame has more bytes than its records.
    #[error("{0} bytes follow the last record")]
    Trailing(usize),
}

fn header(record_type: u8, kind: u8, body: usize) -> [u8; RECORD_HEADER_BYTES] {
    let body = u32::try_from(body).expect("a record fits its frame, and a frame's length is a u32");
    (u64::from(body) << 32 | u64::from(kind) << 8 | u64::from(record_type)).to_le_bytes()
}

#[inline]
pub(crate) fn encode_entry(mut put: impl FnMut(&[u8]), entry: &EntryRef<'_>) {
    // Each field is appended separately. A copy of an array with all fields would wait until the writes to the array leave the
    // processor's store buffer.
    let body = ENTRY_FIXED_BYTES + entry.context.len() + entry.data.len();
    put(&header(TYPE_ENTRY, entry.kind as u8, body));
    put(&entry.term.get().to_le_bytes());
    put(&entry.index.get().to_le_bytes());
    put(&(entry.context.len() as u32).to_le_bytes());
    if !entry.context.is_empty() {
        put(entry.context);
    }
    put(entry.data);
}

pub(crate) fn encode_hard_state(mut put: impl FnMut(&[u8]), state: &HardState) {
    put(&header(TYPE_HARD_STATE, 0, HARD_STATE_BYTES));
    put(&state.term.get().to_le_bytes());
    put(&state.vote.get().to_le_bytes());
    put(&state.commit.get().to_le_bytes());
}

pub(crate) fn encode_snapshot_marker(mut put: impl FnMut(&[u8]), marker: &SnapshotMarker, replaces_log: bool) {
    put(&header(TYPE_SNAPSHOT_MARKER, u8::from(replaces_log), SNAPSHOT_MARKER_BYTES));
    put(&marker.index.get().to_le_bytes());
    put(&marker.term.get().to_le_bytes());
}

/// Iterates over the records of a frame. After an error, it ends.
#[derive(Clone, Debug)]
pub struct Records<'a> {
    rest: &'a [u8],
    left: u32,
}

impl<'a> Records<'a> {
    /// `body` is the frame without its header and padding, and `count` is [`FrameHeader::records`](crate::log::format::FrameHeader).
    #[must_use]
    pub fn new(body: &'a [u8], count: u32) -> Self {
        Self { rest: body, left: count }
    }

    fn next_record(&mut self) -> Result<Record<'a>, RecordError> {
        let (head, rest) = self.rest.split_at_checked(RECORD_HEADER_BYTES).ok_or(RecordError::Short)?;
        let (record_type, kind) = (head[0], head[1]);
        let length = u32::from_le_bytes([head[4], head[5], head[6], head[7]]) as usize;
        let (body, rest) = rest.split_at_checked(length).ok_or(RecordError::Short)?;
        let layout = RecordError::Layout(record_type);
        if head[2..4] != [0, 0] || (record_type == TYPE_HARD_STATE && kind != 0) {
            return Err(layout);
        }

        let word = |at: usize| u64::from_le_bytes(body[at..at + 8].try_into().expect("eight bytes"));
        let in_range = |index: u64| if index <= INDEX_MAX { Ok(RaftIndex::new(index)) } else { Err(layout) };
        let record = match record_type {
            TYPE_ENTRY => {
                let (fixed, payload) = body.split_at_checked(ENTRY_FIXED_BYTES).ok_or(layout)?;
                let context = u32::from_le_bytes(fixed[16..20].try_into().expect("four bytes")) as usize;
                let (context, data) = payload.split_at_checked(context).ok_or(layout)?;
                Record::Entry(EntryRef {
                    term: Term::new(word(0)),
                    index: in_range(word(8))?,
                    kind: EntryKind::from_byte(kind).ok_or(layout)?,
                    data,
                    context,
                })
            }
            TYPE_HARD_STATE if body.len() == HARD_STATE_BYTES => Record::HardState(HardState {
                term: Term::new(word(0)),
                vote: MemberId::new(word(8)),
                commit: RaftIndex::new(word(16)),
            }),
            TYPE_SNAPSHOT_MARKER if body.len() == SNAPSHOT_MARKER_BYTES && kind <= 1 => Record::SnapshotMarker {
                marker: SnapshotMarker { index: in_range(word(0))?, term: Term::new(word(8)) },
                replaces_log: kind == 1,
            },
            TYPE_HARD_STATE | TYPE_SNAPSHOT_MARKER => return Err(layout),
            unknown => return Err(RecordError::Type(unknown)),
        };
        self.rest = rest;
        Ok(record)
    }
}

impl<'a> Iterator for Records<'a> {
    type Item = Result<Record<'a>, RecordError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.left == 0 {
            let trailing = std::mem::take(&mut self.rest).len();
            return (trailing > 0).then_some(Err(RecordError::Trailing(trailing)));
        }
        self.left -= 1;
        let next = self.next_record();
        if next.is_err() {
            self.left = 0;
            self.rest = &[];
        }
        Some(next)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn records_are_decoded_as_encoded() {
        let entry = EntryRef {
            term: Term::new(2),
            index: RaftIndex::new(9),
            kind: EntryKind::ConfChange,
            data: b"data",
            context: b"ctx",
        };
        let state = HardState { term: Term::new(2), vote: MemberId::new(5), commit: RaftIndex::new(8) };
        let marker = SnapshotMarker { index: RaftIndex::new(4), term: Term::new(1) };
        let mut body = Vec::new();
        encode_entry(|bytes| body.extend(bytes), &entry);
        encode_hard_state(|bytes| body.extend(bytes), &state);
        encode_snapshot_marker(|bytes| body.extend(bytes), &marker, true);
        let records: Result<Vec<_>, _> = Records::new(&body, 3).collect();
        assert_eq!(
            records.unwrap(),
            [Record::Entry(entry), Record::HardState(state), Record::SnapshotMarker { marker, replaces_log: true }]
        );
        let entry_bytes = RECORD_HEADER_BYTES + ENTRY_FIXED_BYTES + 3 + 4;
        assert_eq!(body.len(), entry_bytes + 2 * RECORD_HEADER_BYTES + HARD_STATE_BYTES + SNAPSHOT_MARKER_BYTES);
        let fewer: Result<Vec<_>, _> = Records::new(&body, 2).collect();
        assert_eq!(fewer, Err(RecordError::Trailing(24)));
        let more: Result<Vec<_>, _> = Records::new(&body, 4).collect();
        assert_eq!(more, Err(RecordError::Short));
    }

    #[test]
    fn unknown_types_and_kinds_are_errors() {
        fn collect(bytes: &[u8]) -> Result<Vec<Record<'_>>, RecordError> {
            Records::new(bytes, 1).collect()
        }
        assert_eq!(collect(&[9, 0, 0, 0, 0, 0, 0, 0]), Err(RecordError::Type(9)));
        assert_eq!(collect(&[2, 1, 0, 0, 0, 0, 0, 0]), Err(RecordError::Layout(2)));
        assert_eq!(collect(&[2, 0, 0, 0, 0, 0, 0, 0]), Err(RecordError::Layout(2)));
        let mut entry = vec![1, 3, 0, 0, 20, 0, 0, 0];
        entry.extend_from_slice(&[0; 20]);
        assert_eq!(collect(&entry), Err(RecordError::Layout(1)));
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_do_not_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200), count in 0u32..5) {
            let yielded = Records::new(&bytes, count).count();
            prop_assert!(yielded <= count as usize + 1);
        }
    }
}
