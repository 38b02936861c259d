//! Converts log entries between etcd's form and the *wrapped* form, which they have everywhere inside ringd.
//!
//! Invariants:
//! 1. Both forms have the same index, term and type.
//! 2. The wrapped form depends only on etcd's form, so it is equal on all members, whichever program has sent it.
//! 3. Unwrapping restores etcd's bytes, even if ringd can't decode them.

use bytes::Bytes;
use ringd_storage::ids::{MemberId, UnixNanos};
use ringd_storage::log::record::{EntryKind, EntryRef};
use ringd_storage::payload::ProposalId;
use ringd_storage::payload::client::CLIENT_BYTES_MAX;
use ringd_storage::payload::command::{Command, Proposal};
use ringd_storage::payload::protobuf::{Malformed, push_bytes, push_number};

use super::change::{EtcdChange, original, wrap_change};
use super::fields::{Message, push_field};
use super::request::{DecodeError, Envelope, decode, field};
use crate::raft::entries::{Entry, EntryType, entry_ref};

/// The version, the ID, the time, the command and the length in a wrapped entry.
const WRAPPING_BYTES_MAX: usize = 1 + 3 * 9 + 1 + 9;

/// The parts of a proposal that etcd's requests lack. A ringd member adds them to its requests.
pub(super) struct Stamp<'a> {
    pub(super) id: ProposalId,
    pub(super) at: UnixNanos,
    /// The context of the wrapped entry.
    pub(super) client: &'a [u8],
}

impl<'a> Stamp<'a> {
    /// The stamp of a request. For the requests of etcd members, the origin and the time are 0.
    pub(super) fn of(data: &'a [u8]) -> Self {
        let envelope = Envelope::read(data).unwrap_or_default();
        let stamp = envelope.stamp.and_then(|stamp| Self::read(stamp).ok());
        stamp.filter(|stamp| stamp.client.len() <= CLIENT_BYTES_MAX).unwrap_or(Self {
            id: ProposalId { origin: MemberId::new(0), seq: envelope.header.id },
            at: UnixNanos::ZERO,
            client: &[],
        })
    }

    fn read(message: &'a [u8]) -> Result<Self, Malformed> {
        let stamp = Message::<4>::read(message)?;
        Ok(Self {
            id: ProposalId { origin: MemberId::new(stamp.unsigned(1)?), seq: stamp.unsigned(2)? },
            at: UnixNanos::new(stamp.unsigned(3)?),
            client: stamp.bytes(4)?,
        })
    }

    pub(super) fn append_to(&self, request: &mut Vec<u8>) {
        debug_assert!(self.client.len() <= CLIENT_BYTES_MAX, "invariant 2: other members accept the stamp");
        push_field(request, field::STAMP, |out| {
            push_number(out, 1, self.id.origin.get());
            push_number(out, 2, self.id.seq);
            push_number(out, 3, self.at.get());
            push_bytes(out, 4, self.client);
        });
    }

    /// The data of the wrapped entry for a request with this stamp.
    pub(super) fn wrap(&self, request: &[u8]) -> Vec<u8> {
        let mut data = Vec::with_capacity(WRAPPING_BYTES_MAX + request.len());
        Proposal { id: self.id, at: self.at, command: Command::Etcd(request) }.encode_into(&mut data);
        data
    }
}

fn with_content(entry: &Entry, data: Bytes, context: Bytes) -> Entry {
    Entry { entry_type: entry.entry_type, term: entry.term, index: entry.index, data, context, ..Entry::default() }
}

/// Wraps an entry of etcd. [`check`] tells whether ringd can apply the result.
#[must_use]
pub fn wrap(entry: &Entry) -> Entry {
    match entry.get_entry_type() {
        EntryType::EntryNormal if entry.data.is_empty() => with_content(entry, Bytes::new(), Bytes::new()),
        EntryType::EntryNormal => {
            let stamp = Stamp::of(&entry.data);
            with_content(entry, stamp.wrap(&entry.data).into(), Bytes::copy_from_slice(stamp.client))
        }
        _ => with_content(entry, wrap_change(&entry.data).into(), Bytes::new()),
    }
}

/// etcd's form of an entry. `None` if the entry has ringd's format.
#[must_use]
pub fn unwrap(entry: &Entry) -> Option<Entry> {
    etcd_data(entry_ref(entry)).map(|data| with_content(entry, entry.data.slice_ref(data), Bytes::new()))
}

/// The data of etcd's form of an entry. `None` if the entry has ringd's format.
#[must_use]
pub fn etcd_data(entry: EntryRef<'_>) -> Option<&[u8]> {
    match entry.kind {
        EntryKind::Normal if entry.data.is_empty() => Some(entry.data),
        EntryKind::Normal => match Proposal::decode(entry.data).ok()?.command {
            Command::Etcd(data) => Some(data),
            _ => None,
        },
        EntryKind::ConfChange | EntryKind::ConfChangeV2 => original(entry.data),
    }
}

/// Whether an entry can be unwrapped.
#[must_use]
pub fn is_for_etcd(entry: &Entry) -> bool {
    etcd_data(entry_ref(entry)).is_some()
}

#[must_use]
pub fn is_takeover(entry: &Entry) -> bool {
    entry.get_entry_type() == EntryType::EntryNormal
        && entry.data.len() <= WRAPPING_BYTES_MAX
        && matches!(Proposal::decode(&entry.data), Ok(Proposal { command: Command::Takeover, .. }))
}

/// Checks that the content of a wrapped entry can be decoded. Accepts all entries in ringd's format.
///
/// # Errors
/// The request or the membership change is unknown or malformed.
pub fn check(entry: &Entry) -> Result<(), DecodeError> {
    match (EtcdChange::of(entry), etcd_data(entry_ref(entry))) {
        (Some(change), _) => change.map(drop),
        (None, Some(data)) if !entry.data.is_empty() => decode(data).map(drop),
        (None, _) => Ok(()),
    }
}
