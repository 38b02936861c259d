//! Sends headers and data on an HTTP/2 connection, as its flow-control windows allow.
//!
//! Data without a window waits in [`ByteQueue`]. Streams with waiting data send one frame each in turn, so that a large
//! response doesn't delay small ones. A caller with much data provides it only when there is a window
//! ([`Http2Connection::more`]).

use std::collections::VecDeque;

use super::budget::Budget;
use super::byte_queue::ByteQueue;
use super::connection::{Http2Connection, PeerLimits, queue};
use super::frame::{ErrorCode, FrameHead, HEAD_BYTES, StreamId, flag, kind, push, push_reset, push_with, set_length};
#[cfg(doc)]
use super::hpack::FIELD_EXTRA_BYTES;
use super::hpack::{FieldWriter, HpackEncoder};
use super::stream::Http2Stream;

/// Smaller frames don't count as progress for [`Http2Connection::overdue`], so that a client can't keep a response in memory
/// forever by reading single bytes.
const TINY_FRAME_BYTES: usize = 256;
/// Up to this size, [`Http2Connection::send`] doesn't let other streams send between the frames of its data.
const UNINTERRUPTED_BYTES_MAX: usize = 32 << 10;

impl<T: Default> Http2Connection<T> {
    /// Sends the head of a response. Like [`Self::send`], [`Self::send_parts`] and [`Self::end`], this function returns false if
    /// the stream isn't open.
    pub fn begin(&mut self, id: StreamId, out: &mut Vec<u8>, fields: impl FnOnce(&mut FieldWriter<'_>)) -> bool {
        let Some(stream) = self.streams.get_mut(id) else { return false };
        debug_assert!(!stream.has_head, "a response has one head");
        stream.has_head = true;
        push_headers(&mut self.encoder, &self.peer_limits, out, 0, id, fields);
        self.budget.record_response();
        true
    }

    /// Whether the head of the response was sent.
    #[must_use]
    pub fn has_begun(&self, id: StreamId) -> bool {
        self.streams.get(id).is_some_and(|stream| stream.has_head)
    }

    /// The peer's limit for the decoded fields of a header block, with [`FIELD_EXTRA_BYTES`] for each one. Some clients close
    /// the connection if a block is larger.
    pub const fn fields_bytes_max(&self) -> usize {
        self.peer_limits.fields_bytes
    }

    /// Sends the data that `fill` appends. Data that is large or doesn't fit into a window is copied again, which
    /// [`Http2Connection::writer`] avoids.
    pub fn send(&mut self, id: StreamId, out: &mut Vec<u8>, fill: impl FnOnce(&mut Vec<u8>)) -> bool {
        let Some(stream) = self.streams.get_mut(id) else { return false };
        if let Some(pending) = &mut stream.pending {
            self.pending_bytes += pending.data.append(fill);
            queue(&mut self.send_queue, id, stream);
            return true;
        }
        let start = out.len();
        let length = push_with(out, kind::DATA, 0, id, fill);
        let payload_max = self.peer_limits.payload;
        if length > payload_max.max(UNINTERRUPTED_BYTES_MAX)
            || length as i64 > self.peer_limits.window.min(stream.window)
        {
            let mut parts = ByteQueue::default();
            parts.push(out.split_off(out.len() - length));
            out.truncate(start);
            self.send_parts(id, parts);
        } else {
            self.peer_limits.window -= length as i64;
            stream.window -= length as i64;
            self.budget.earn();
            if length > payload_max {
                split_data(out, start, payload_max);
                (1..length.div_ceil(payload_max)).for_each(|_| self.budget.earn());
            }
        }
        true
    }

    /// Adds data that [`Http2Connection::pump`] sends.
    pub fn send_parts(&mut self, id: StreamId, parts: ByteQueue) -> bool {
        let Some(stream) = self.streams.get_mut(id) else { return false };
        self.pending_bytes += parts.len();
        stream.waiting(self.budget.second()).data.join(parts);
        queue(&mut self.send_queue, id, stream);
        true
    }

    /// Returns a writer for large data. Returns `None` if the stream isn't open.
    pub fn writer<'a>(&'a mut self, id: StreamId, out: &'a mut Vec<u8>) -> Option<DataWriter<'a, T>> {
        let stream = self.streams.get_mut(id)?;
        let Self { peer_limits, send_queue, pending_bytes, budget, .. } = self;
        Some(DataWriter { id, stream, peer_limits, send_queue, pending_bytes, budget, out, frame: None })
    }

    /// Announces that the caller has more data. [`Http2Connection::pump`] returns the stream when the data can be sent.
    pub fn more(&mut self, id: StreamId) {
        if let Some(stream) = self.streams.get_mut(id) {
            stream.waiting(self.budget.second()).has_more = true;
            queue(&mut self.send_queue, id, stream);
        }
    }

    /// Number of bytes that the stream can send now.
    #[must_use]
    pub fn room(&self, id: StreamId) -> usize {
        self.streams.get(id).map_or(0, |stream| room(&self.peer_limits, stream))
    }

    /// Ends a response with these fields after its data, or with a head that is the whole response. If the request isn't
    /// complete, the stream is reset, so that the client stops sending.
    pub fn end(&mut self, id: StreamId, out: &mut Vec<u8>, fields: impl FnOnce(&mut FieldWriter<'_>)) -> bool {
        let Some(stream) = self.streams.get_mut(id) else { return false };
        match &mut stream.pending {
            Some(pending) if !pending.data.is_empty() => {
                let mut block = Vec::new();
                fields(&mut FieldWriter::timeless(&mut block));
                pending.trailers = Some(block);
                pending.has_more = false;
            }
            _ => {
                push_headers(&mut self.encoder, &self.peer_limits, out, flag::END_STREAM, id, fields);
                self.budget.record_response();
                self.close(id, out);
            }
        }
        true
    }

    /// Ends a response, or the request of a client, without trailers.
    pub fn finish(&mut self, id: StreamId, out: &mut Vec<u8>) {
        let Some(stream) = self.streams.get_mut(id) else { return };
        match &mut stream.pending {
            Some(pending) if !pending.data.is_empty() => {
                pending.trailers = Some(Vec::new());
                pending.has_more = false;
            }
            _ => {
                push(out, kind::DATA, flag::END_STREAM, id, &[]);
                self.close(id, out);
            }
        }
    }

    /// Resets a stream, and returns the caller's state for it. Returns `None` if the stream isn't open.
    pub fn reset(&mut self, id: StreamId, code: ErrorCode, out: &mut Vec<u8>) -> Option<T> {
        let kept = *self.forget(id, true)?;
        push_reset(out, id, code);
        Some(kept)
    }

    /// Closes this side of a stream after END_STREAM was sent.
    fn close(&mut self, id: StreamId, out: &mut Vec<u8>) {
        if self.is_client {
            if let Some(stream) = self.streams.get_mut(id) {
                stream.is_request_sent = true;
            }
            return;
        }
        let is_over = self.streams.get(id).is_none_or(|stream| stream.is_over);
        if !is_over {
            push_reset(out, id, ErrorCode::NoError);
        }
        self.forget(id, !is_over);
    }

    /// Sends waiting data until `out` has `bytes_max` bytes or nothing more can be sent. If it returns a stream for which the
    /// caller has announced [`more`](Self::more) data, the caller sends this data and calls the function again.
    pub fn pump(&mut self, out: &mut Vec<u8>, bytes_max: usize) -> Option<StreamId> {
        while out.len() < bytes_max && self.peer_limits.window > 0 {
            let id = self.send_queue.pop_front()?;
            let stream = self.streams.get_mut(id).expect("closed streams are removed from the queue");
            let room = window(&self.peer_limits, stream).min(self.peer_limits.payload);
            let pending = stream.pending.as_mut().expect("queued streams have waiting data");
            pending.is_queued = false;

            let length = pending.data.first().len().min(room);
            if length > 0 {
                push(out, kind::DATA, 0, id, &pending.data.first()[..length]);
                pending.data.take(length);
                self.pending_bytes -= length;
                self.peer_limits.window -= length as i64;
                stream.window -= length as i64;
                self.budget.earn();
                if length >= TINY_FRAME_BYTES {
                    stream.last_progress = self.budget.second();
                }
                if !pending.data.is_empty() {
                    queue(&mut self.send_queue, id, stream);
                    continue;
                }
            } else if !pending.data.is_empty() {
                // The peer has reduced the window. A WINDOW_UPDATE adds the stream to the queue again.
                continue;
            }

            if let Some(block) = pending.trailers.take() {
                if block.is_empty() {
                    push(out, kind::DATA, flag::END_STREAM, id, &[]);
                } else {
                    let raw = |fields: &mut FieldWriter<'_>| fields.raw(&block);
                    push_headers(&mut self.encoder, &self.peer_limits, out, flag::END_STREAM, id, raw);
                }
                self.close(id, out);
            } else if !pending.has_more {
                stream.pending = None;
            } else if stream.window > 0 {
                stream.pending = None;
                stream.continued_in = self.budget.second();
                return Some(id);
            }
        }
        None
    }

    /// Number of bytes that wait for windows on all streams. The caller has to limit them, because a client can request much
    /// data and never open a window.
    pub const fn waiting_bytes(&self) -> usize {
        self.pending_bytes
    }

    /// Number of bytes that wait for windows on the streams for whose state `T` the predicate returns true.
    pub fn waiting_bytes_where(&self, predicate: impl Fn(&T) -> bool) -> usize {
        let waiting = |stream: &Http2Stream<T>| stream.pending.as_ref().map_or(0, |pending| pending.data.len());
        self.streams.iter().filter(|(_, stream)| predicate(&stream.kept)).map(|(_, stream)| waiting(stream)).sum()
    }
}

/// Appends a header block. If it is larger than the peer's maximum frame size, the rest follows in CONTINUATION frames.
pub(super) fn push_headers(
    encoder: &mut HpackEncoder,
    peer_limits: &PeerLimits,
    out: &mut Vec<u8>,
    flags: u8,
    id: StreamId,
    fields: impl FnOnce(&mut FieldWriter<'_>),
) {
    let start = out.len();
    let length = push_with(out, kind::HEADERS, flags | flag::END_HEADERS, id, |out| fields(&mut encoder.begin(out)));
    if length > peer_limits.payload {
        split_headers(out, start, peer_limits.payload);
    }
}

/// Splits the HEADERS frame at `start`, which is the last one in `out`, into frames of at most `payload_max` bytes.
#[cold]
fn split_headers(out: &mut Vec<u8>, start: usize, payload_max: usize) {
    let whole = FrameHead::read(&out[start..]).expect("a frame begins at `start`");
    let rest = out.split_off(start + HEAD_BYTES + payload_max);
    let first = FrameHead { length: payload_max, flags: whole.flags & !flag::END_HEADERS, ..whole };
    out[start..start + HEAD_BYTES].copy_from_slice(&first.bytes());
    let mut parts = rest.chunks(payload_max).peekable();
    while let Some(part) = parts.next() {
        let flags = if parts.peek().is_none() { flag::END_HEADERS } else { 0 };
        push(out, kind::CONTINUATION, flags, whole.stream, part);
    }
}

/// Like [`split_headers`], for a DATA frame without flags. Moves each later part once, to make room for the heads.
fn split_data(out: &mut Vec<u8>, start: usize, payload_max: usize) {
    let whole = FrameHead::read(&out[start..]).expect("a frame begins at `start`");
    let frames = whole.length.div_ceil(payload_max);
    out.resize(out.len() + (frames - 1) * HEAD_BYTES, 0);

    for number in (0..frames).rev() {
        let (from, head) = (start + HEAD_BYTES + number * payload_max, start + number * (HEAD_BYTES + payload_max));
        let length = payload_max.min(whole.length - number * payload_max);
        if number > 0 {
            out.copy_within(from..from + length, head + HEAD_BYTES);
        }
        out[head..head + HEAD_BYTES].copy_from_slice(&FrameHead { length, ..whole }.bytes());
    }
}

fn window<T>(peer_limits: &PeerLimits, stream: &Http2Stream<T>) -> usize {
    usize::try_from(peer_limits.window.min(stream.window)).unwrap_or(0)
}

/// Number of bytes that can be sent without overtaking waiting data.
fn room<T>(peer_limits: &PeerLimits, stream: &Http2Stream<T>) -> usize {
    if stream.pending.as_ref().is_some_and(|pending| !pending.data.is_empty()) {
        0
    } else {
        window(peer_limits, stream)
    }
}

/// Writes the data of a stream directly into frames.
pub struct DataWriter<'a, T> {
    id: StreamId,
    stream: &'a mut Http2Stream<T>,
    peer_limits: &'a mut PeerLimits,
    send_queue: &'a mut VecDeque<StreamId>,
    pending_bytes: &'a mut usize,
    budget: &'a mut Budget,
    out: &'a mut Vec<u8>,
    /// Start of the last frame, and the length of its payload.
    frame: Option<(usize, usize)>,
}

impl<T: Default> DataWriter<'_, T> {
    /// Number of bytes that can be written without waiting for a window.
    pub fn room(&self) -> usize {
        room(self.peer_limits, self.stream)
    }

    /// Writes data. If the window is too small, the rest is copied and waits.
    pub fn put(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let room = self.room();
            if room == 0 {
                let waiting = &mut self.stream.waiting(self.budget.second()).data;
                *self.pending_bytes += waiting.append(|out| out.extend_from_slice(bytes));
                queue(self.send_queue, self.id, self.stream);
                return;
            }
            let (start, length) = match self.frame {
                Some((start, length)) if length < self.peer_limits.payload => (start, length),
                _ => {
                    self.budget.earn();
                    let start = self.out.len();
                    push(self.out, kind::DATA, 0, self.id, &[]);
                    (start, 0)
                }
            };
            let added = bytes.len().min(room).min(self.peer_limits.payload - length);
            self.out.extend_from_slice(&bytes[..added]);
            set_length(self.out, start, length + added);
            self.frame = Some((start, length + added));
            if length + added >= TINY_FRAME_BYTES {
                self.stream.last_progress = self.budget.second();
            }
            self.peer_limits.window -= added as i64;
            self.stream.window -= added as i64;
            bytes = &bytes[added..];
        }
    }
}

#[test]
fn a_long_frame_is_split_in_place() {
    let id = StreamId::new(3);
    for length in [11, 20, 21, 45] {
        let data: Vec<u8> = (0..length).collect();
        let (mut split, mut expected) = (b"before".to_vec(), b"before".to_vec());
        push(&mut split, kind::DATA, 0, id, &data);
        split_data(&mut split, b"before".len(), 10);
        data.chunks(10).for_each(|part| push(&mut expected, kind::DATA, 0, id, part));
        assert_eq!(split, expected);
    }
}
