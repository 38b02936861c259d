//! The released frames between members, which can't grow. Their successor in `peer_frame.rs` describes the variants.

use bytes::{Bytes, BytesMut};

use super::peer_frame::{Frame, FrameError, take_frame};
use super::peer_proof::PROOF_BYTES;
use crate::core::disk::repair::ValueMessage;
use crate::core::raft::message::PeerMessage;

/// A frame up to format level 6.
///
/// This type gets no new fields or variants. Its successor is `wire::peer_frame::Frame`, which is hidden because it may change.
#[derive(Clone, Debug, PartialEq)]
pub enum PeerFrame {
    Messages(Vec<PeerMessage>),
    Ping(u64),
    Pong(u64),
    Chunk(Bytes),
    Stored(bool),
    Value(ValueMessage),
    MemoryIsFull(bool),
    Capacity(u64),
    Proof(Option<[u8; PROOF_BYTES]>),
}

/// Removes the next frame from `buffer`. Returns `None` if the frame isn't complete.
pub fn next_frame(buffer: &mut BytesMut) -> Result<Option<PeerFrame>, FrameError> {
    let Some(frame) = take_frame(buffer)? else { return Ok(None) };
    Ok(Some(match frame {
        Frame::Messages(value) => PeerFrame::Messages(value),
        Frame::Ping(value) => PeerFrame::Ping(value),
        Frame::Pong(value) => PeerFrame::Pong(value),
        Frame::Chunk(value) => PeerFrame::Chunk(value),
        Frame::Stored(value) => PeerFrame::Stored(value),
        Frame::Value(value) => PeerFrame::Value(value),
        Frame::MemoryIsFull(value) => PeerFrame::MemoryIsFull(value),
        Frame::Capacity(value) => PeerFrame::Capacity(value),
        Frame::Proof(value) => PeerFrame::Proof(value),
        #[allow(unreachable_patterns, reason = "for later frames")]
        _ => return Err(FrameError::Layout("its kind belongs to a later format level")),
    }))
}
