//! Notes about changed keys, and the blocks that contain them.

use std::iter;

use serde::{Deserialize, Serialize};

use crate::ids::{EtcdIndex, LeaseId, MemberId, RaftIndex, Revision, Term, UnixNanos};
use crate::payload::codec::{self, CodecError};

/// The position of the state after an entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NotedState {
    pub raft: RaftIndex,
    pub term: Term,
    pub index: EtcdIndex,
    pub revision: Revision,
    /// The time of the last proposal that has one. Zero if it isn't known.
    pub at: UnixNanos,
}

/// What has happened to a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NoteKind {
    /// A put of the v3 API.
    Put { lease: LeaseId, keeps_value: bool },
    /// A deletion of the v3 API, for any reason.
    Delete,
    /// A write of the v2 API. `action` is numbered as in snapshots, and `ttl` is in seconds.
    SetNode { action: u8, is_dir: bool, is_refresh: bool, ttl: Option<u64> },
    /// A removal of the v2 API. The nodes below a directory have no notes.
    RemoveNode { action: u8, is_dir: bool },
}

impl NoteKind {
    pub const fn is_v2(self) -> bool {
        matches!(self, Self::SetNode { .. } | Self::RemoveNode { .. })
    }

    pub const fn removes(self) -> bool {
        matches!(self, Self::Delete | Self::RemoveNode { .. })
    }

    pub const fn is_dir(self) -> bool {
        matches!(self, Self::SetNode { is_dir: true, .. } | Self::RemoveNode { is_dir: true, .. })
    }

    /// Whether the new value is the previous one, and not in the entry.
    pub const fn keeps_value(self) -> bool {
        matches!(self, Self::Put { keeps_value: true, .. } | Self::SetNode { is_refresh: true, is_dir: false, .. })
    }
}

/// The change of one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Note<'a> {
    pub kind: NoteKind,
    #[serde(with = "serde_bytes")]
    pub key: &'a [u8],
    /// The revision of the change, or its index in the v2 API.
    pub number: u64,
    /// The number of the previous change of the key, or 0 if the key had no value.
    pub previous: u64,
}

/// An applied entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NotedEntry<'a> {
    pub state: NotedState,
    /// For a transaction and each nested one that ran, in this order: 1 if its comparisons held, otherwise 0.
    #[serde(with = "serde_bytes")]
    pub branches: &'a [u8],
    /// Encoded [`Note`]s, in the order of the changes.
    #[serde(with = "serde_bytes")]
    pub notes: &'a [u8],
}

impl<'a> NotedEntry<'a> {
    pub fn notes(&self) -> impl Iterator<Item = Result<Note<'a>, CodecError>> + use<'a> {
        decode_all(self.notes)
    }
}

/// The notes of consecutive, whole entries.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NoteBlock {
    /// The state before the first entry.
    pub start: NotedState,
    /// The state after the last entry.
    pub end: NotedState,
    /// The names that the members had during these entries.
    pub names: Vec<(MemberId, String)>,
    /// Encoded [`NotedEntry`]s.
    #[serde(with = "serde_bytes")]
    pub entries: Vec<u8>,
}

impl NoteBlock {
    /// Adds the entry after `self.end`.
    pub fn push(&mut self, entry: &NotedEntry<'_>) {
        codec::encode_into(entry, &mut self.entries);
        self.end = entry.state;
    }

    pub fn entries(&self) -> impl Iterator<Item = Result<NotedEntry<'_>, CodecError>> {
        decode_all(&self.entries)
    }
}

/// Decodes one value after the other. An error is the last item.
fn decode_all<'a, T: Deserialize<'a>>(mut bytes: &'a [u8]) -> impl Iterator<Item = Result<T, CodecError>> {
    iter::from_fn(move || {
        let all = std::mem::take(&mut bytes);
        (!all.is_empty()).then(|| {
            let (value, rest) = codec::decode_first(all)?;
            bytes = rest;
            Ok(value)
        })
    })
}
