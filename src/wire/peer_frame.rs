//! The frames that members exchange, such as batches of raft messages, pings, and parts of a snapshot.
//!
//! A frame consists of a header of [`FRAME_HEADER_BYTES`] and a payload. The header contains, in little-endian order, the
//! length of the payload (u32), the CRC-32 of the rest of the frame (u32), the kind (u8), and three zero bytes. The
//! payload of a frame with messages is a sequence of lengths (u32) and messages (`eraftpb.Message` in protobuf).
//!
//! The library protobuf 2.28 can overflow its stack on nested groups (RUSTSEC-2024-0437). It therefore only gets bytes
//! with a valid checksum that contain no groups. Raft's messages have none.

use bytes::{Buf as _, Bytes, BytesMut};
use protobuf::Message as _;
use ringd_storage::ids::{Generation, MemberId, RaftIndex, Revision, Term, UnixNanos};
use ringd_storage::payload::codec;
use ringd_storage::payload::protobuf::{self as proto, Malformed};

use super::peer_proof::PROOF_BYTES;
use crate::core::disk::repair::ValueMessage;
use crate::core::raft::delays::report::Report;
use crate::core::raft::entries::EntryType;
use crate::core::raft::message::{MessageType, PeerMessage};

pub use super::compat::{PeerFrame, next_frame};

/// The version of the frames and the handshake. Members with different versions can't connect.
pub const PROTOCOL_VERSION: u32 = 1;
pub const FRAME_HEADER_BYTES: usize = 12;
/// Maximum length of a payload. A raft message has at most 1 MiB of entries or a single entry, which
/// `config::REQUEST_BYTES_MAX` limits.
pub const FRAME_BYTES_MAX: usize = 64 << 20;
/// Further messages start a new frame after this size, so that the receiver can process a large batch while it arrives.
const FRAME_BYTES_TARGET: usize = 1 << 20;
/// Size of the length before each message.
const MESSAGE_HEADER_BYTES: usize = 4;
/// Size of the fields before the key in a [`Frame::Value`]: the revision (u64), the length of the key (u32), and flags
/// (u8).
const VALUE_HEADER_BYTES: usize = 13;
/// A value follows the key.
const FLAG_VALUE: u8 = 1;
/// The key is the path of a node of the v2 API, and the revision is its `modifiedIndex`.
const FLAG_NODE: u8 = 2;

const KIND_MESSAGES: u8 = 1;
const KIND_PING: u8 = 2;
const KIND_PONG: u8 = 3;
const KIND_CHUNK: u8 = 4;
const KIND_STORED: u8 = 5;
const KIND_PROOF: u8 = 6;
const KIND_VALUE: u8 = 7;
const KIND_MEMORY: u8 = 8;
const KIND_CAPACITY: u8 = 9;
const KIND_GENERATION: u8 = 10;
const KIND_REPORT: u8 = 11;

/// Invalid data from another member. The connection has to be closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    #[error("a frame has {0} bytes, more than the maximum of {FRAME_BYTES_MAX}")]
    TooLong(usize),
    #[error("the checksum of a frame does not match")]
    Crc,
    /// The checksum is correct, but the content is invalid.
    #[error("a frame has an invalid layout: {0}")]
    Layout(&'static str),
}

impl From<Malformed> for FrameError {
    fn from(Malformed(why): Malformed) -> Self {
        Self::Layout(why)
    }
}

/// A message is too long for a frame. The caller drops the message, which raft and the restoration of values tolerate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a message of {0} bytes is too long for a frame")]
pub struct MessageTooLong(pub usize);

#[derive(Clone, Debug, PartialEq)]
#[doc(hidden)]
pub enum Frame {
    Messages(Vec<PeerMessage>),
    /// The receiver answers with a pong that has the same number.
    Ping(u64),
    Pong(u64),
    /// Follows the answers to pings, in bincode. Members below format level 7 don't know this frame.
    Report(Box<Report>),
    /// A part of a snapshot file.
    Chunk(Bytes),
    /// Whether the receiver of a snapshot has verified and synced the file.
    Stored(bool),
    /// A request for a value that is damaged on the sender's disk, or the answer. Members below format level 4 don't
    /// know this frame.
    Value(ValueMessage),
    /// Whether the memory of the sender is full. Members of format level 4 send this frame, and it has no effect.
    MemoryIsFull(bool),
    /// The sender's capacity for fixed memory in bytes. Members below format level 5 don't know this frame.
    Capacity(u64),
    /// A member and its latest known generation, as three numbers (u64). Only for members whose handshake describes their process.
    Generation(MemberId, Generation),
    /// The proof that the sender has the shared secret (see [`super::peer_proof`]). `None` means that the proof of the
    /// receiver was wrong.
    Proof(Option<[u8; PROOF_BYTES]>),
}

/// The kinds of raft messages that the network code distinguishes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MessageClass {
    Append {
        /// Index of the last entry in the message, or of the entry before if the message has none.
        last: RaftIndex,
    },
    AppendResponse {
        /// Index of the last entry that the response is about.
        upto: RaftIndex,
    },
    /// The metadata of a snapshot. The file is sent on a separate connection.
    Snapshot {
        /// Index of the last entry that the snapshot contains.
        index: RaftIndex,
        /// Term of this entry.
        term: Term,
    },
    Other,
}

#[must_use]
pub fn addressee(message: &PeerMessage) -> MemberId {
    MemberId::new(message.to)
}

#[must_use]
pub fn sender(message: &PeerMessage) -> MemberId {
    MemberId::new(message.from)
}

#[must_use]
pub fn classify(message: &PeerMessage) -> MessageClass {
    match message.get_msg_type() {
        MessageType::MsgAppend => {
            MessageClass::Append { last: RaftIndex::new(message.index.saturating_add(message.entries.len() as u64)) }
        }
        MessageType::MsgAppendResponse => MessageClass::AppendResponse { upto: RaftIndex::new(message.index) },
        MessageType::MsgSnapshot => {
            let meta = message.get_snapshot().get_metadata();
            MessageClass::Snapshot { index: RaftIndex::new(meta.index), term: Term::new(meta.term) }
        }
        _ => MessageClass::Other,
    }
}

/// The encoded frames for one member. The last frame can be incomplete until [`Outbox::seal`] is called.
#[derive(Debug, Default)]
pub struct Outbox {
    bytes: Vec<u8>,
    /// Start of the incomplete frame.
    open: Option<usize>,
}

impl Outbox {
    /// Adds a message to the incomplete frame, or to a new one.
    pub fn push(&mut self, message: &PeerMessage) -> Result<(), MessageTooLong> {
        let bytes = message.compute_size() as usize;
        if bytes + MESSAGE_HEADER_BYTES > FRAME_BYTES_MAX {
            return Err(MessageTooLong(bytes));
        }
        if let Some(start) = self.open
            && self.bytes.len() - start + bytes > FRAME_BYTES_TARGET
        {
            self.seal();
        }
        if self.open.is_none() {
            self.open = Some(self.bytes.len());
            begin_frame(&mut self.bytes, KIND_MESSAGES);
        }
        self.bytes.extend_from_slice(&u32::try_from(bytes).expect("the length was checked above").to_le_bytes());
        message.write_to_vec(&mut self.bytes).expect("a raft message always encodes into memory");
        Ok(())
    }

    /// Adds a message about a damaged value.
    pub fn push_value(&mut self, message: &ValueMessage) -> Result<(), MessageTooLong> {
        let ValueMessage { is_node, key, revision, value, .. } = message;
        let bytes = VALUE_HEADER_BYTES + key.len() + value.as_ref().map_or(0, Bytes::len);
        if bytes > FRAME_BYTES_MAX {
            return Err(MessageTooLong(bytes));
        }
        self.seal();
        let start = self.bytes.len();
        begin_frame(&mut self.bytes, KIND_VALUE);
        self.bytes.extend_from_slice(&revision.get().to_le_bytes());
        self.bytes.extend_from_slice(&u32::try_from(key.len()).expect("the length was checked above").to_le_bytes());
        self.bytes.push(if value.is_some() { FLAG_VALUE } else { 0 } | if *is_node { FLAG_NODE } else { 0 });
        self.bytes.extend_from_slice(key);
        self.bytes.extend_from_slice(value.as_deref().unwrap_or_default());
        end_frame(&mut self.bytes, start);
        Ok(())
    }

    /// Adds a [`Frame::MemoryIsFull`].
    pub fn push_memory_report(&mut self, is_full: bool) {
        self.seal();
        append_flag(&mut self.bytes, KIND_MEMORY, is_full);
    }

    /// Adds a [`Frame::Capacity`].
    pub fn push_capacity(&mut self, bytes: u64) {
        self.seal();
        append_number(&mut self.bytes, KIND_CAPACITY, bytes);
    }

    /// Adds a [`Frame::Generation`].
    pub(crate) fn push_generation(&mut self, member: MemberId, generation: Generation) {
        self.seal();
        let start = self.bytes.len();
        begin_frame(&mut self.bytes, KIND_GENERATION);
        self.bytes.extend([member.get(), generation.rejoins, generation.at.get()].map(u64::to_le_bytes).as_flattened());
        end_frame(&mut self.bytes, start);
    }

    /// Adds a ping, which the receiver answers with the same number.
    pub fn ping(&mut self, number: u64) {
        self.seal();
        append_number(&mut self.bytes, KIND_PING, number);
    }

    /// Completes the last frame.
    pub fn seal(&mut self) {
        if let Some(start) = self.open.take() {
            end_frame(&mut self.bytes, start);
        }
    }

    /// Replaces the content of `out` by all frames. The outbox reuses the previous buffer of `out`.
    pub fn take(&mut self, out: &mut Vec<u8>) {
        self.seal();
        out.clear();
        std::mem::swap(&mut self.bytes, out);
    }

    pub fn len(&self) -> usize {
        self.bytes.len()
    }

    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Removes all frames and frees the buffer.
    pub fn clear(&mut self) {
        self.bytes = Vec::new();
        self.open = None;
    }
}

pub fn append_pong(out: &mut Vec<u8>, number: u64) {
    append_number(out, KIND_PONG, number);
}

/// Tells the member that has opened a stream that its data arrives. All versions accept a ping in this direction, and don't answer it.
pub(crate) fn append_progress(out: &mut Vec<u8>) {
    append_number(out, KIND_PING, 0);
}

pub(crate) fn append_report(out: &mut Vec<u8>, report: &Report) {
    let start = out.len();
    begin_frame(out, KIND_REPORT);
    codec::encode_into(report, out);
    end_frame(out, start);
}

/// Appends the result of a snapshot transfer. See [`Frame::Stored`].
pub fn append_stored(out: &mut Vec<u8>, ok: bool) {
    append_flag(out, KIND_STORED, ok);
}

/// Appends a proof. See [`Frame::Proof`].
pub fn append_proof(out: &mut Vec<u8>, proof: Option<&[u8; PROOF_BYTES]>) {
    let start = out.len();
    begin_frame(out, KIND_PROOF);
    out.extend_from_slice(proof.map_or(&[], |proof| &proof[..]));
    end_frame(out, start);
}

/// Appends a part of a snapshot file, whose bytes `fill` appends.
///
/// # Errors
/// The error of `fill`, after which `out` contains an incomplete frame.
pub fn append_chunk<E>(out: &mut Vec<u8>, fill: impl FnOnce(&mut Vec<u8>) -> Result<(), E>) -> Result<(), E> {
    let start = out.len();
    begin_frame(out, KIND_CHUNK);
    fill(out)?;
    end_frame(out, start);
    Ok(())
}

fn append_flag(out: &mut Vec<u8>, kind: u8, flag: bool) {
    let start = out.len();
    begin_frame(out, kind);
    out.push(u8::from(flag));
    end_frame(out, start);
}

fn append_number(out: &mut Vec<u8>, kind: u8, number: u64) {
    let start = out.len();
    begin_frame(out, kind);
    out.extend_from_slice(&number.to_le_bytes());
    end_frame(out, start);
}

fn begin_frame(out: &mut Vec<u8>, kind: u8) {
    out.extend_from_slice(&[0, 0, 0, 0, 0, 0, 0, 0, kind, 0, 0, 0]);
}

fn end_frame(out: &mut [u8], start: usize) {
    let length = out.len() - start - FRAME_HEADER_BYTES;
    assert!(length <= FRAME_BYTES_MAX, "the frame is too long");
    let crc = crc32fast::hash(&out[start + 8..]);
    out[start..start + 4].copy_from_slice(&u32::try_from(length).expect("the length was checked above").to_le_bytes());
    out[start + 4..start + 8].copy_from_slice(&crc.to_le_bytes());
}

/// Makes room for the rest of a long incomplete frame and for `more` bytes after it, so that its start is moved only once.
pub fn reserve_for_frame(buffer: &mut BytesMut, more: usize) {
    let Some(length) = buffer.first_chunk().map(|length| u32::from_le_bytes(*length) as usize) else { return };
    // The length isn't verified yet, so a frame that is longer than usual gets its memory as it arrives.
    if length > more && length <= 2 * FRAME_BYTES_TARGET {
        buffer.reserve((FRAME_HEADER_BYTES + length + more).saturating_sub(buffer.len()));
    }
}

/// Removes the next frame from `buffer`. Returns `None` if the frame isn't complete.
#[doc(hidden)]
pub fn take_frame(buffer: &mut BytesMut) -> Result<Option<Frame>, FrameError> {
    let Some(header) = buffer.first_chunk::<FRAME_HEADER_BYTES>() else { return Ok(None) };
    let word = |start: usize| u32::from_le_bytes(header[start..start + 4].try_into().expect("four bytes"));
    let (length, crc, kind) = (word(0) as usize, word(4), header[8]);
    if length > FRAME_BYTES_MAX {
        return Err(FrameError::TooLong(length));
    }

    let total = FRAME_HEADER_BYTES + length;
    if buffer.len() < total {
        return Ok(None);
    }

    if crc32fast::hash(&buffer[8..total]) != crc {
        return Err(FrameError::Crc);
    }
    if header[9..] != [0; 3] {
        return Err(FrameError::Layout("padding"));
    }

    let mut payload = buffer.split_to(total).freeze();
    payload.advance(FRAME_HEADER_BYTES);

    let number = |payload: &Bytes| {
        <[u8; 8]>::try_from(payload.as_ref()).map(u64::from_le_bytes).map_err(|_| FrameError::Layout("number"))
    };
    let flag = |meaning| match payload.as_ref() {
        [0] => Ok(false),
        [1] => Ok(true),
        _ => Err(FrameError::Layout(meaning)),
    };

    let frame = match kind {
        KIND_MESSAGES => Frame::Messages(messages(payload)?),
        KIND_PING => Frame::Ping(number(&payload)?),
        KIND_PONG => Frame::Pong(number(&payload)?),
        KIND_REPORT => Frame::Report(codec::decode(&payload).map_err(|_| FrameError::Layout("report"))?),
        KIND_CHUNK => Frame::Chunk(payload),
        KIND_STORED => Frame::Stored(flag("result of a snapshot transfer")?),
        KIND_MEMORY => Frame::MemoryIsFull(flag("report about memory")?),
        KIND_GENERATION => {
            let (&[member, rejoins, at], []) = payload.as_chunks() else {
                return Err(FrameError::Layout("generation"));
            };
            let [member, rejoins, at] = [member, rejoins, at].map(u64::from_le_bytes);
            Frame::Generation(MemberId::new(member), Generation { rejoins, at: UnixNanos::new(at) })
        }
        KIND_CAPACITY => Frame::Capacity(number(&payload)?),
        KIND_VALUE => Frame::Value(value_message(payload)?),
        KIND_PROOF if payload.is_empty() => Frame::Proof(None),
        KIND_PROOF => {
            let proof = payload.as_ref().try_into().map_err(|_| FrameError::Layout("proof"))?;
            Frame::Proof(Some(proof))
        }
        _ => return Err(FrameError::Layout("unknown kind")),
    };
    Ok(Some(frame))
}

/// Decodes a message about a damaged value. The caller must set [`ValueMessage::peer`] to the sender.
fn value_message(mut payload: Bytes) -> Result<ValueMessage, FrameError> {
    if payload.len() < VALUE_HEADER_BYTES {
        return Err(FrameError::Layout("message about a value"));
    }
    let (revision, key_length, flags) = (payload.get_u64_le(), payload.get_u32_le() as usize, payload.get_u8());
    let (has_value, is_node) = (flags & FLAG_VALUE != 0, flags & FLAG_NODE != 0);
    if key_length > payload.len() || flags > FLAG_VALUE | FLAG_NODE || !has_value && key_length < payload.len() {
        return Err(FrameError::Layout("message about a value"));
    }
    let key = payload.split_to(key_length);
    let value = has_value.then_some(payload);
    Ok(ValueMessage { peer: MemberId::default(), is_node, key, revision: Revision::new(revision), value })
}

fn messages(mut payload: Bytes) -> Result<Vec<PeerMessage>, FrameError> {
    let mut messages = Vec::new();
    while !payload.is_empty() {
        if payload.len() < MESSAGE_HEADER_BYTES {
            return Err(FrameError::Layout("message length"));
        }
        let length = payload.get_u32_le() as usize;
        if length > payload.len() {
            return Err(FrameError::Layout("message length"));
        }
        messages.push(message(&payload.split_to(length))?);
    }
    Ok(messages)
}

/// Decodes a message. The entries refer to the memory of the frame.
fn message(bytes: &Bytes) -> Result<PeerMessage, FrameError> {
    check_fields(bytes, &MESSAGE)?;
    let message: PeerMessage =
        PeerMessage::parse_from_carllerche_bytes(bytes).map_err(|_| FrameError::Layout("raft message"))?;
    // The data of a membership change is a protobuf message, too, which is decoded when the entry is applied.
    for entry in &message.entries {
        if entry.get_entry_type() != EntryType::EntryNormal {
            check_fields(&entry.data, &CHANGE)?;
        }
    }
    Ok(message)
}

/// The fields of a message type that contain messages, with their numbers.
struct Nested(&'static [(u32, &'static Nested)]);

const FLAT: Nested = Nested(&[]);
const METADATA: Nested = Nested(&[(1, &FLAT)]);
const SNAPSHOT: Nested = Nested(&[(2, &METADATA)]);
/// `eraftpb.Message`, with entries and a snapshot.
const MESSAGE: Nested = Nested(&[(7, &FLAT), (9, &SNAPSHOT)]);
/// `ConfChange` and `ConfChangeV2`. Field 2 contains messages only in the latter. In the former, it is a number.
const CHANGE: Nested = Nested(&[(2, &FLAT)]);

/// Checks that a protobuf message contains no groups and no field beyond its end.
fn check_fields(bytes: &[u8], nested: &Nested) -> Result<(), FrameError> {
    proto::read(bytes, |number, value| match (nested.0.iter().find(|(known, _)| *known == number), value.bytes()) {
        (Some((_, inner)), Ok(field)) => check_fields(field, inner),
        _ => Ok(()),
    })
}

#[cfg(test)]
mod tests {
    use crate::core::raft::entries::Entry;

    use super::*;

    fn append(index: u64, sizes: &[usize]) -> PeerMessage {
        let mut message = PeerMessage::default();
        message.set_msg_type(MessageType::MsgAppend);
        message.to = 2;
        message.from = 1;
        message.index = index;
        for (position, &size) in sizes.iter().enumerate() {
            let data = vec![position as u8; size].into();
            message.entries.push(Entry { term: 3, index: index + 1 + position as u64, data, ..Entry::default() });
        }
        message
    }

    fn read_all(bytes: &[u8]) -> Result<Vec<Frame>, FrameError> {
        let mut buffer = BytesMut::from(bytes);
        let mut frames = Vec::new();
        while let Some(frame) = take_frame(&mut buffer)? {
            frames.push(frame);
        }
        assert!(buffer.is_empty(), "an incomplete frame");
        Ok(frames)
    }

    #[test]
    fn splits_large_batches_into_frames() {
        let mut outbox = Outbox::default();
        let sent = [append(1, &[10, 20]), append(9, &[]), append(3, &[5])];
        sent.iter().for_each(|message| outbox.push(message).unwrap());
        outbox.seal();
        outbox.ping(7);
        let mut bytes = Vec::new();
        outbox.take(&mut bytes);
        assert!(outbox.is_empty());
        assert_eq!(read_all(&bytes).unwrap(), [Frame::Messages(sent.to_vec()), Frame::Ping(7)]);
        let large = append(1, &[FRAME_BYTES_TARGET]);
        (0..3).for_each(|_| outbox.push(&large).unwrap());
        outbox.take(&mut bytes);
        assert_eq!(read_all(&bytes).unwrap().len(), 3);
    }

    #[test]
    fn parses_reports_about_memory() {
        let (mut outbox, mut bytes) = (Outbox::default(), Vec::new());
        outbox.push_memory_report(true);
        outbox.push_memory_report(false);
        outbox.take(&mut bytes);
        assert_eq!(read_all(&bytes).unwrap(), [true, false].map(Frame::MemoryIsFull));
        outbox.push_capacity(1 << 40);
        outbox.take(&mut bytes);
        assert_eq!(read_all(&bytes).unwrap(), [Frame::Capacity(1 << 40)]);
    }

    #[test]
    fn parses_frames_without_raft_messages() {
        let mut out = Vec::new();
        append_pong(&mut out, 1 << 40);
        append_stored(&mut out, true);
        append_proof(&mut out, Some(&[3; PROOF_BYTES]));
        append_proof(&mut out, None);
        append_chunk(&mut out, |out| {
            out.extend_from_slice(b"piece");
            Ok::<(), ()>(())
        })
        .unwrap();
        let mut outbox = Outbox::default();
        let request = ValueMessage {
            peer: MemberId::default(),
            is_node: false,
            key: Bytes::from_static(b"key"),
            revision: Revision::new(7),
            value: None,
        };
        let response = ValueMessage { is_node: true, value: Some(Bytes::from_static(b"value")), ..request.clone() };
        outbox.push_value(&request).unwrap();
        outbox.push_value(&response).unwrap();
        let mut bytes = Vec::new();
        outbox.take(&mut bytes);
        assert_eq!(read_all(&bytes).unwrap(), [Frame::Value(request), Frame::Value(response)]);
        let (proof, rejected) = (Frame::Proof(Some([3; PROOF_BYTES])), Frame::Proof(None));
        let chunk = Frame::Chunk(Bytes::from_static(b"piece"));
        let expected = [Frame::Pong(1 << 40), Frame::Stored(true), proof, rejected, chunk];
        assert_eq!(read_all(&out).unwrap(), expected);
    }

    #[test]
    fn classifies_messages() {
        let message = append(7, &[1, 1]);
        assert_eq!(classify(&message), MessageClass::Append { last: RaftIndex::new(9) });
        assert_eq!((addressee(&message), sender(&message)), (MemberId::new(2), MemberId::new(1)));
        let mut snapshot = PeerMessage::default();
        snapshot.set_msg_type(MessageType::MsgSnapshot);
        snapshot.mut_snapshot().mut_metadata().index = 5;
        snapshot.mut_snapshot().mut_metadata().term = 2;
        assert_eq!(classify(&snapshot), MessageClass::Snapshot { index: RaftIndex::new(5), term: Term::new(2) });
    }

    fn frame(kind: u8, payload: &[u8]) -> Vec<u8> {
        let mut out = Vec::new();
        begin_frame(&mut out, kind);
        out.extend_from_slice(payload);
        end_frame(&mut out, 0);
        out
    }

    #[test]
    fn rejects_invalid_frames() {
        let mut long = frame(KIND_PING, &[0; 8]);
        long[0..4].copy_from_slice(&u32::MAX.to_le_bytes());
        assert_eq!(read_all(&long), Err(FrameError::TooLong(u32::MAX as usize)));
        let mut flipped = frame(KIND_PING, &[0; 8]);
        *flipped.last_mut().unwrap() ^= 1;
        assert_eq!(read_all(&flipped), Err(FrameError::Crc));
        assert_eq!(read_all(&frame(KIND_PING, &[0; 7])), Err(FrameError::Layout("number")));
        let value_frame = |end: &[u8]| read_all(&frame(KIND_VALUE, &[&[1; 8][..], end].concat()));
        for end in [&[0; 4][..], &[2, 0, 0, 0, 1, b'k'], &[1, 0, 0, 0, 4, b'k'], &[1, 0, 0, 0, 0, b'k', b'v']] {
            assert_eq!(value_frame(end), Err(FrameError::Layout("message about a value")), "{end:?}");
        }
        assert_eq!(read_all(&frame(KIND_REPORT, &[1])), Err(FrameError::Layout("report")));
        assert_eq!(read_all(&frame(12, &[])), Err(FrameError::Layout("unknown kind")));
        assert_eq!(read_all(&frame(KIND_GENERATION, &[0; 25])), Err(FrameError::Layout("generation")));
        assert_eq!(read_all(&frame(KIND_PROOF, &[0; 31])), Err(FrameError::Layout("proof")));
        assert_eq!(read_all(&frame(KIND_MESSAGES, &[1, 0, 0])), Err(FrameError::Layout("message length")));
        assert_eq!(read_all(&frame(KIND_MESSAGES, &[9, 0, 0, 0, 8])), Err(FrameError::Layout("message length")));
    }

    #[test]
    fn rejects_nested_groups() {
        let nested_groups = |field: u8| vec![field << 3 | 3; 100_000];
        let wrapped = |bytes: &[u8]| {
            let mut payload = u32::try_from(bytes.len()).unwrap().to_le_bytes().to_vec();
            payload.extend_from_slice(bytes);
            read_all(&frame(KIND_MESSAGES, &payload))
        };
        assert_eq!(wrapped(&nested_groups(15)), Err(FrameError::Layout("proto: illegal wireType")));
        let mut bytes = Vec::new();
        proto::push_message(&mut bytes, 7, &nested_groups(9));
        assert_eq!(wrapped(&bytes), Err(FrameError::Layout("proto: illegal wireType")));
        let mut change = append(1, &[0]);
        change.entries[0].set_entry_type(EntryType::EntryConfChange);
        change.entries[0].data = nested_groups(3).into();
        assert_eq!(wrapped(&change.write_to_bytes().unwrap()), Err(FrameError::Layout("proto: illegal wireType")));
    }
}
