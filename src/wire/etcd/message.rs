//! Raft messages in etcd's encoding (`raftpb.Message`).
//!
//! Decoding wraps log entries, and encoding unwraps them, so the rest of the process sees only wrapped entries. etcd and
//! raft-rs agree about the fields 1 to 12. Higher fields have different meanings, and are neither read nor written.

use bytes::Bytes;
use ringd_storage::payload::protobuf::{
    self as proto, FieldValue, Malformed, NUMBER_FIELD_BYTES_MAX, push_bytes, push_nested, push_number,
};

use crate::core::etcd::wrap::{unwrap, wrap};
use crate::core::raft::entries::{Entry, EntryType};
use crate::core::raft::message::{MessageType, PeerMessage};

/// Maximum number of entries in a message. etcd sends up to 1 MiB of entries, each of which has at least four bytes.
pub const ENTRIES_MAX: usize = 1 << 18;

/// The types that members send to each other. etcd and raft-rs give them the same numbers.
const MESSAGE_TYPES: [MessageType; 14] = [
    MessageType::MsgPropose,
    MessageType::MsgAppend,
    MessageType::MsgAppendResponse,
    MessageType::MsgRequestVote,
    MessageType::MsgRequestVoteResponse,
    MessageType::MsgSnapshot,
    MessageType::MsgHeartbeat,
    MessageType::MsgHeartbeatResponse,
    MessageType::MsgTransferLeader,
    MessageType::MsgTimeoutNow,
    MessageType::MsgReadIndex,
    MessageType::MsgReadIndexResp,
    MessageType::MsgRequestPreVote,
    MessageType::MsgRequestPreVoteResponse,
];

/// A message that must not be sent to etcd, because it has an entry or a snapshot in ringd's format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("etcd can't read the message")]
pub struct NotForEtcd;

/// Whether the entries of a message are log entries. Those of other messages contain the context of a read.
fn has_log_entries(message: &PeerMessage) -> bool {
    matches!(message.get_msg_type(), MessageType::MsgAppend | MessageType::MsgPropose)
}

fn number(value: FieldValue<'_>) -> Result<u64, Malformed> {
    value.int().map(i64::cast_unsigned)
}

/// Decodes a message. Also returns its `raftpb.Snapshot`, which the decoded message doesn't contain.
///
/// # Errors
/// The bytes are not a message that a member sends.
pub fn decode(bytes: &Bytes) -> Result<(PeerMessage, &[u8]), Malformed> {
    let (mut message, mut kind, mut snapshot) = (PeerMessage::default(), 0, &[][..]);
    proto::read(bytes, |field, value| {
        match field {
            1 => kind = value.int()?,
            2 => message.to = number(value)?,
            3 => message.from = number(value)?,
            4 => message.term = number(value)?,
            5 => message.log_term = number(value)?,
            6 => message.index = number(value)?,
            7 if message.entries.len() == ENTRIES_MAX => return Err(Malformed("a message has too many entries")),
            7 => message.entries.push(decode_entry(&bytes.slice_ref(value.bytes()?))?),
            8 => message.commit = number(value)?,
            9 => snapshot = value.bytes()?,
            10 => message.reject = value.flag()?,
            11 => message.reject_hint = number(value)?,
            12 => message.context = bytes.slice_ref(value.bytes()?),
            _ => {}
        }
        Ok(())
    })?;

    let kind = MESSAGE_TYPES.into_iter().find(|known| *known as i64 == kind);
    message.set_msg_type(kind.ok_or(Malformed("a message has an unknown type"))?);
    if has_log_entries(&message) {
        message.entries.iter_mut().for_each(|entry| *entry = wrap(entry));
    }
    Ok((message, snapshot))
}

/// Decodes a `raftpb.Entry` without wrapping it.
pub(super) fn decode_entry(bytes: &Bytes) -> Result<Entry, Malformed> {
    let mut entry = Entry::default();
    proto::read(bytes, |field, value| {
        match field {
            1 => entry.set_entry_type(match value.int()? {
                0 => EntryType::EntryNormal,
                1 => EntryType::EntryConfChange,
                _ => return Err(Malformed("an entry has an unknown type")),
            }),
            2 => entry.term = number(value)?,
            3 => entry.index = number(value)?,
            4 => entry.data = bytes.slice_ref(value.bytes()?),
            _ => {}
        }
        Ok(())
    })?;
    Ok(entry)
}

/// Appends a message. After an error, `out` can end with a part of it.
pub(super) fn encode(out: &mut Vec<u8>, message: &PeerMessage) -> Result<(), NotForEtcd> {
    let kind = message.get_msg_type();
    if kind == MessageType::MsgSnapshot {
        return Err(NotForEtcd);
    }

    let numbers = [kind as u64, message.to, message.from, message.term, message.log_term, message.index];
    (1..).zip(numbers).for_each(|(field, number)| push_number(out, field, number));
    for entry in &message.entries {
        if has_log_entries(message) {
            push_entry(out, &unwrap(entry).ok_or(NotForEtcd)?);
        } else {
            push_entry(out, entry);
        }
    }
    push_number(out, 8, message.commit);
    push_number(out, 10, message.reject.into());
    push_number(out, 11, message.reject_hint);
    push_bytes(out, 12, &message.context);
    Ok(())
}

fn push_entry(out: &mut Vec<u8>, entry: &Entry) {
    push_nested(out, 7, entry.data.len() + NUMBER_FIELD_BYTES_MAX, |out| {
        push_number(out, 1, entry.get_entry_type() as u64);
        push_number(out, 2, entry.term);
        push_number(out, 3, entry.index);
        push_bytes(out, 4, &entry.data);
    });
}
