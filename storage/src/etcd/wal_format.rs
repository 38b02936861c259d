//! The frames and records of etcd's log.

use super::snap::EtcdSnapshot;
use crate::ids::{ClusterId, MemberId, RaftIndex, Term};
use crate::log::format::{HardState, Identity, SnapshotMarker};
use crate::log::record::{EntryKind, EntryRef};
use crate::payload::protobuf::{
    FieldValue, bytes_tag, for_each_field, number_tag, push_bytes, push_message, push_varint, take_varint,
};

/// The length before each record. Since etcd 3, frames are aligned to it.
pub(super) const HEAD_BYTES: usize = 8;
/// The maximum length of a record without its data.
pub(super) const FIELDS_BYTES_MAX: usize = 19;
/// No log reaches this index or term. The limit ensures that the next one can be calculated.
pub(super) const NUMBER_MAX: u64 = u64::MAX / 2;

pub(super) const METADATA: u64 = 1;
pub(super) const ENTRY: u64 = 2;
pub(super) const HARD_STATE: u64 = 3;
pub(crate) const CHECKSUM: u64 = 4;
pub(super) const SNAPSHOT: u64 = 5;

/// The content of a record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WalRecord<'a> {
    Metadata(Identity),
    /// Replaces the entry with the same index and all entries after that. The data is in etcd's format.
    Entry(EntryRef<'a>),
    HardState(HardState),
    /// Has no store, and before etcd 3.5 no members.
    Snapshot(EtcdSnapshot),
}

/// The fields 1 to 4 of a message, by their types. Missing fields are zero or empty.
pub(super) fn fields(message: &[u8]) -> Option<([u64; 4], [&[u8]; 4])> {
    let (mut numbers, mut strings) = ([0; 4], [&[][..]; 4]);
    for_each_field(message, |field, value| match (field, value) {
        (1..=4, FieldValue::Number(number)) => numbers[field as usize - 1] = number,
        (1..=4, FieldValue::Bytes(bytes)) => strings[field as usize - 1] = bytes,
        _ => {}
    })?;
    Some((numbers, strings))
}

/// Appends integer fields, numbered from `first` on. Like etcd, it doesn't leave out zeros.
pub(super) fn push_numbers(out: &mut Vec<u8>, first: u8, numbers: &[u64]) {
    for (field, number) in (first..).zip(numbers) {
        out.push(number_tag(field));
        push_varint(out, *number);
    }
}

pub(super) fn marker(index: u64, term: u64) -> Option<SnapshotMarker> {
    (index.max(term) <= NUMBER_MAX).then_some(SnapshotMarker { index: RaftIndex::new(index), term: Term::new(term) })
}

impl<'a> WalRecord<'a> {
    pub(super) fn decode(kind: u64, data: &'a [u8]) -> Option<Self> {
        Some(match (kind, fields(data)?) {
            (METADATA, ([member, cluster, ..], _)) => {
                Self::Metadata(Identity { cluster: ClusterId::new(cluster), member: MemberId::new(member) })
            }
            (ENTRY, ([kind, term, index, _], [.., data])) if index > 0 => {
                let SnapshotMarker { index, term } = marker(index, term)?;
                let kind = EntryKind::from_byte(kind.try_into().ok()?)?;
                Self::Entry(EntryRef { term, index, kind, data, context: &[] })
            }
            (HARD_STATE, ([term, vote, commit, _], _)) => {
                let SnapshotMarker { index: commit, term } = marker(commit, term)?;
                Self::HardState(HardState { term, vote: MemberId::new(vote), commit })
            }
            (SNAPSHOT, ([index, term, ..], [_, _, members, _])) => {
                Self::Snapshot(EtcdSnapshot::with_members(marker(index, term)?, members)?)
            }
            _ => return None,
        })
    }

    /// Appends the data of the record, and returns its type.
    fn encode(&self, out: &mut Vec<u8>) -> u64 {
        match self {
            Self::Metadata(identity) => {
                push_numbers(out, 1, &[identity.member.get(), identity.cluster.get()]);
                METADATA
            }
            Self::Entry(entry) => {
                push_numbers(out, 1, &[entry.kind as u64, entry.term.get(), entry.index.get()]);
                push_bytes(out, 4, entry.data);
                ENTRY
            }
            Self::HardState(state) => {
                push_numbers(out, 1, &[state.term.get(), state.vote.get(), state.commit.get()]);
                HARD_STATE
            }
            Self::Snapshot(snapshot) => {
                push_numbers(out, 1, &[snapshot.marker.index.get(), snapshot.marker.term.get()]);
                if snapshot.marker.index > RaftIndex::ZERO {
                    push_message(out, 3, &snapshot.encode_members());
                }
                SNAPSHOT
            }
        }
    }
}

/// The length of a record and of the padding after it.
pub(super) fn lengths(head: [u8; HEAD_BYTES]) -> (u64, u64) {
    let head = u64::from_le_bytes(head);
    (head & (u64::MAX >> 8), if head >> 63 == 1 { (head >> 56) & 7 } else { 0 })
}

/// The fields of a record that precede its data.
#[derive(Clone, Copy, Debug)]
pub(super) struct RecordStart {
    pub kind: u64,
    /// The CRC-32C of the data of all records up to this one.
    pub checksum: u32,
    /// The length of these fields.
    pub bytes: u64,
    pub data_bytes: u64,
}

impl RecordStart {
    /// Returns `None` if a field is missing.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut rest = bytes;
        let mut number = |tag: u8| {
            rest = rest.strip_prefix(&[tag])?;
            take_varint(&mut rest).ok()?
        };

        let kind = number(number_tag(1))?;
        let checksum = number(number_tag(2))?.try_into().ok()?;
        // Data is never empty, so a length of 0 wasn't written yet.
        let data_bytes = if kind == CHECKSUM { 0 } else { number(bytes_tag(3)).filter(|bytes| *bytes > 0)? };
        Some(Self { kind, checksum, bytes: (bytes.len() - rest.len()) as u64, data_bytes })
    }

    pub const fn record_bytes(&self) -> u64 {
        self.bytes.saturating_add(self.data_bytes)
    }
}

/// Encoded records that continue a log.
#[derive(Debug)]
pub(crate) struct Frames {
    pub bytes: Vec<u8>,
    /// The checksum of the last record.
    pub checksum: u32,
}

impl Frames {
    pub const fn after(checksum: u32) -> Self {
        Self { bytes: Vec::new(), checksum }
    }

    pub fn push(&mut self, record: &WalRecord<'_>) {
        let mut data = Vec::new();
        let kind = record.encode(&mut data);
        self.push_raw(kind, &data);
    }

    pub fn push_raw(&mut self, kind: u64, data: &[u8]) {
        self.checksum = crc32c::crc32c_append(self.checksum, data);
        let start = self.bytes.len() + HEAD_BYTES;
        self.bytes.resize(start, 0);
        push_numbers(&mut self.bytes, 1, &[kind, self.checksum.into()]);
        push_bytes(&mut self.bytes, 3, data);

        let length = self.bytes.len() - start;
        let padding = length.next_multiple_of(HEAD_BYTES) - length;
        let head = length as u64 | if padding > 0 { (0x80 | padding as u64) << 56 } else { 0 };
        self.bytes[start - HEAD_BYTES..start].copy_from_slice(&head.to_le_bytes());
        self.bytes.resize(start + length + padding, 0);
    }
}
