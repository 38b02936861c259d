//! The two streams that an etcd member pulls from each other member. Numbers have eight bytes, in big-endian order.
//!
//! - `message` is a sequence of lengths and messages. A heartbeat without a sender keeps it alive.
//! - `msgapp` has only appends. Each item begins with a byte: 0 keeps the stream alive, 2 precedes a length and a message, and 1
//!   precedes a short append. That consists of a count, lengths and entries, and the commit index, and it continues where the
//!   previous append has ended.

use bytes::{Buf as _, Bytes, BytesMut};
use ringd_storage::ids::MemberId;
use ringd_storage::payload::protobuf::{Malformed, push_bytes, push_number};

use super::message::{ENTRIES_MAX, NotForEtcd, decode, decode_entry, encode};
use crate::core::etcd::wrap::wrap;
use crate::core::raft::message::{MessageType, PeerMessage};
use crate::wire::peer_frame::FRAME_BYTES_MAX;

/// Maximum size of a message. It is the same as between ringd members, which pass the entries on.
pub const MESSAGE_BYTES_MAX: usize = FRAME_BYTES_MAX;
const NUMBER_BYTES: usize = 8;
const TOO_LONG: Malformed = Malformed(
    "a message is too long: if etcd has a --max-request-bytes above 60 MiB, start etcd again on this member, and lower that limit on all members",
);

const ITEM_KEEP_ALIVE: u8 = 0;
const ITEM_SHORT_APPEND: u8 = 1;
const ITEM_MESSAGE: u8 = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StreamKind {
    Messages,
    Appends,
}

impl StreamKind {
    /// The path of the stream, which the ID of the pulling member follows.
    pub const fn path(self) -> &'static str {
        match self {
            Self::Messages => "/raft/stream/message/",
            Self::Appends => "/raft/stream/msgapp/",
        }
    }

    /// The bytes that keep an idle stream alive.
    pub const fn keep_alive(self) -> &'static [u8] {
        match self {
            Self::Messages => &[0, 0, 0, 0, 0, 0, 0, 2, 8, MessageType::MsgHeartbeat as u8],
            Self::Appends => &[ITEM_KEEP_ALIVE],
        }
    }
}

/// Appends a message with its length, for the stream `message`.
///
/// # Errors
/// etcd can't read the message. `out` is unchanged.
pub fn push_message(out: &mut Vec<u8>, message: &PeerMessage) -> Result<(), NotForEtcd> {
    let start = out.len();
    out.extend_from_slice(&[0; NUMBER_BYTES]);
    encode(out, message).inspect_err(|_| out.truncate(start))?;

    let length = (out.len() - start - NUMBER_BYTES) as u64;
    out[start..][..NUMBER_BYTES].copy_from_slice(&length.to_be_bytes());
    Ok(())
}

/// Appends the message that precedes the database of a snapshot, with its length. `snapshot` is a `raftpb.Snapshot`.
#[doc(hidden)]
pub fn push_snapshot(out: &mut Vec<u8>, message: &PeerMessage, snapshot: &[u8]) {
    let mut encoded = Vec::new();
    let numbers = [MessageType::MsgSnapshot as u64, message.to, message.from, message.term];
    (1..).zip(numbers).for_each(|(field, number)| push_number(&mut encoded, field, number));
    push_bytes(&mut encoded, 9, snapshot);

    out.extend((encoded.len() as u64).to_be_bytes());
    out.extend(encoded);
}

/// Removes a length and that many bytes from `buffer`. Returns `None` if they are incomplete.
///
/// # Errors
/// The length exceeds `bytes_max`.
pub fn take_sized(buffer: &mut BytesMut, bytes_max: usize) -> Result<Option<Bytes>, Malformed> {
    let Some(length) = buffer.first_chunk().copied().map(u64::from_be_bytes) else { return Ok(None) };
    let length = usize::try_from(length).ok().filter(|length| *length <= bytes_max);
    let length = length.ok_or(TOO_LONG)?;
    if buffer.len() - NUMBER_BYTES < length {
        return Ok(None);
    }
    buffer.advance(NUMBER_BYTES);
    Ok(Some(buffer.split_to(length).freeze()))
}

fn take_number(buffer: &mut BytesMut) -> Option<u64> {
    (buffer.len() >= NUMBER_BYTES).then(|| buffer.get_u64())
}

/// The next part of a stream.
#[derive(Clone, Copy, Debug)]
enum Expected {
    Item,
    Message,
    Count,
    /// The remaining entries of a short append, and then its commit index.
    Entries {
        count: u64,
        bytes_max: usize,
    },
}

/// Decodes a stream. The result doesn't depend on how the bytes are split into pieces.
#[derive(Debug)]
pub struct StreamDecoder {
    kind: StreamKind,
    expected: Expected,
    /// The next short append, as far as it is known.
    append: PeerMessage,
}

impl StreamDecoder {
    #[must_use]
    pub fn new(kind: StreamKind, from: MemberId, to: MemberId) -> Self {
        let mut append = PeerMessage { from: from.get(), to: to.get(), ..PeerMessage::default() };
        append.set_msg_type(MessageType::MsgAppend);
        Self { kind, expected: Expected::Item, append }
    }

    /// Removes the next message from `buffer`. Returns `None` if more bytes are needed.
    ///
    /// # Errors
    /// The stream is damaged, and has to be closed.
    pub fn next(&mut self, buffer: &mut BytesMut) -> Result<Option<PeerMessage>, Malformed> {
        while !buffer.is_empty() {
            self.expected = match self.expected {
                Expected::Item if self.kind == StreamKind::Messages => Expected::Message,
                Expected::Item => match buffer.get_u8() {
                    ITEM_KEEP_ALIVE => Expected::Item,
                    ITEM_SHORT_APPEND => Expected::Count,
                    ITEM_MESSAGE => Expected::Message,
                    _ => return Err(Malformed("an item has an unknown type")),
                },
                Expected::Message => {
                    let Some(bytes) = take_sized(buffer, MESSAGE_BYTES_MAX)? else { break };
                    let (message, _) = decode(&bytes)?;
                    if message.get_msg_type() != MessageType::MsgHeartbeat || message.from != 0 {
                        return Ok(Some(self.continue_after(message)));
                    }
                    Expected::Item
                }
                Expected::Count => match take_number(buffer) {
                    None => break,
                    Some(count) if count > ENTRIES_MAX as u64 => {
                        return Err(Malformed("a message has too many entries"));
                    }
                    Some(count) => Expected::Entries { count, bytes_max: MESSAGE_BYTES_MAX },
                },
                Expected::Entries { count: 0, .. } => {
                    let Some(commit) = take_number(buffer) else { break };
                    let entries = self.append.take_entries();
                    return Ok(Some(self.continue_after(PeerMessage { entries, commit, ..self.append.clone() })));
                }
                Expected::Entries { count, bytes_max } => {
                    let Some(bytes) = take_sized(buffer, bytes_max)? else { break };
                    self.append.entries.push(wrap(&decode_entry(&bytes)?));
                    Expected::Entries { count: count - 1, bytes_max: bytes_max - bytes.len() }
                }
            };
        }
        Ok(None)
    }

    /// Prepares for the item after `message`, and returns that message.
    fn continue_after(&mut self, message: PeerMessage) -> PeerMessage {
        self.expected = Expected::Item;
        (self.append.term, self.append.log_term) = (message.term, message.term);
        self.append.index = message.entries.last().map_or(message.index, |entry| entry.index);
        message
    }
}
