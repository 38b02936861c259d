//! The state of an HTTP/2 connection (RFC 9113), and the frames that it receives. `send.rs` sends data, and `client.rs` has
//! everything that only clients need.
//!
//! The events don't depend on how the received bytes are split into pieces. The memory for a peer is limited by
//! [`BLOCK_BYTES_MAX`], `head.rs`, `hpack.rs` and the number of streams, and unnecessary work by `budget.rs`.
//!
//! Received data is passed to the caller without a copy. The receive windows are opened without waiting for the caller,
//! except for those of streams on connections that [`Http2Connection::held_back`] creates. A caller that stores data
//! has to limit its size.

use std::collections::VecDeque;

use super::budget::{Budget, Cost};
use super::frame::{
    ErrorCode, FrameHead, HEAD_BYTES, PAYLOAD_MAX, PREFACE, StreamId, WINDOW_DEFAULT, WINDOW_MAX, flag, kind, push,
    push_go_away, push_reset, push_settings, push_window, setting, unpadded,
};
use super::head::{HEADER_LIST_BYTES_MAX, HeadError, Http2Head};
use super::hpack::{HpackDecoder, HpackEncoder, TableChange};
use super::stream::{ClosedStreams, Http2Stream, StreamTable};

/// Maximum number of open streams of a client's side, and of a server from [`Http2Connection::new`].
pub const STREAMS_MAX: usize = 10_000;
/// Size of the receive windows of the connection and of each stream. It suffices for 1 Gbit/s with a round trip time of 8 ms.
pub const WINDOW: u32 = 1 << 20;
/// Maximum size of an encoded header block in all of its frames. The limit for decoded fields suffices, because the
/// Huffman code makes only strings of rare bytes longer (by a factor of up to 3.75).
pub const BLOCK_BYTES_MAX: usize = HEADER_LIST_BYTES_MAX;
/// Some frames don't reduce the budget if they have at least this size: CONTINUATION, because [`BLOCK_BYTES_MAX`]
/// allows only a few of them, and DATA for a closed stream, because the rest of a rejected request can be long.
const FREE_BYTES: usize = 1 << 10;
/// The data of the ping between the two GOAWAY frames.
const LEAVING_PING: &[u8; 8] = b"leaving.";
/// The second GOAWAY frame waits for the answer to that ping for this time, and at most a second longer.
const LEAVING_SECONDS: u32 = 2;

#[derive(Debug, PartialEq, Eq)]
pub enum Http2Event<'i, T> {
    /// The remaining bytes, if any, are an incomplete frame or preface.
    NeedMore,
    /// For a server, the start of a request. For a client, the head of a response or its trailers. [`Http2Connection::head`]
    /// has the fields until the next call of [`Http2Connection::take`].
    Head {
        stream: StreamId,
        /// The request or response has no further frames.
        is_over: bool,
    },
    /// Data of a body. An event has the data of one frame.
    Data {
        stream: StreamId,
        /// Can be empty only if `is_over` is true.
        bytes: &'i [u8],
        /// The body is complete.
        is_over: bool,
    },
    /// The stream was reset by the peer or because of an error of the peer, or the server has sent GOAWAY and won't answer.
    Reset {
        stream: StreamId,
        /// The data of the caller. It is boxed, so that the other events are small.
        kept: Box<T>,
    },
}

/// An error that ends the connection. The output contains a GOAWAY frame with the reason, after which nothing must be sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{why} ({code:?})")]
pub struct Http2Error {
    pub code: ErrorCode,
    pub why: &'static str,
}

const fn connection_error<X>(code: ErrorCode, why: &'static str) -> Result<X, Http2Error> {
    Err(Http2Error { code, why })
}

/// A header block that continues in the next frame.
struct PartialHeaderBlock {
    stream: StreamId,
    is_over: bool,
    bytes: Vec<u8>,
}

/// The limits that the peer has set.
pub(super) struct PeerLimits {
    /// Number of bytes that can be sent on all streams together.
    pub window: i64,
    /// Initial window of new streams.
    pub initial: i64,
    /// Maximum size of a frame's payload.
    pub payload: usize,
    /// Maximum size of the decoded fields of a header block.
    pub fields_bytes: usize,
}

/// The next part of the start of the connection that the peer has to send.
#[derive(PartialEq)]
pub(super) enum Greeting {
    /// The fixed bytes with which a client begins a connection.
    Preface,
    /// The first SETTINGS frame.
    Settings,
    Done,
}

/// A connection. `T` is the data of the caller for each stream.
pub struct Http2Connection<T> {
    pub(super) greeting: Greeting,
    decoder: HpackDecoder,
    pub(super) head: Http2Head,
    /// The encoded block from which `head` was decoded, if it would still give the same fields. Otherwise empty.
    last_block: Vec<u8>,
    block: Option<PartialHeaderBlock>,
    /// The highest stream ID that the client has used.
    pub(super) last_stream: StreamId,
    /// Number of bytes received on all streams for which no WINDOW_UPDATE was sent.
    window_used: u32,
    /// There are no new requests, because GOAWAY was sent by a server or received by a client, or a client has used all
    /// stream IDs.
    pub(super) is_leaving: bool,
    /// The second of [`Http2Connection::begin_leaving`].
    leaving_since: Option<u32>,
    /// Maximum number of open streams.
    pub(super) streams_max: usize,
    pub(super) is_client: bool,
    /// The receive windows of streams are opened only by [`Http2Connection::give_back`].
    pub(super) is_held_back: bool,
    /// Requests that the server won't answer, because it has sent GOAWAY.
    pub(super) outstanding: Vec<StreamId>,
    pub(super) encoder: HpackEncoder,
    pub(super) streams: StreamTable<T>,
    pub(super) closed: ClosedStreams,
    pub(super) peer_limits: PeerLimits,
    pub(super) budget: Budget,
    /// Streams that can send waiting data. Each one sends a frame and then returns to the end of the queue.
    pub(super) send_queue: VecDeque<StreamId>,
    /// Number of bytes that wait for windows on all streams.
    pub(super) pending_bytes: usize,
}

impl<T: Default> Http2Connection<T> {
    /// Creates the server's side of a connection, and appends its settings to `out`. `second` is the current time in seconds
    /// since any fixed moment.
    #[must_use]
    pub fn new(second: u32, out: &mut Vec<u8>) -> Self {
        Self::with_streams(STREAMS_MAX, second, out)
    }

    /// Like [`Http2Connection::new`], with another maximum number of streams. At this limit, gRPC clients hold all further calls
    /// back. So a server that counts the memory of its streams should set none, with `usize::MAX`.
    #[must_use]
    pub fn with_streams(streams_max: usize, second: u32, out: &mut Vec<u8>) -> Self {
        // Some clients keep the setting in a signed number.
        let streams_max = streams_max.min(i32::MAX as usize);
        push_settings(
            out,
            &[
                (setting::MAX_CONCURRENT_STREAMS, streams_max as u32),
                (setting::INITIAL_WINDOW_SIZE, WINDOW),
                (setting::MAX_HEADER_LIST_SIZE, HEADER_LIST_BYTES_MAX as u32),
            ],
        );
        push_window(out, StreamId::CONNECTION, WINDOW - WINDOW_DEFAULT);
        Self::initial(streams_max, second)
    }

    /// The state of a new connection.
    pub(super) fn initial(streams_max: usize, second: u32) -> Self {
        Self {
            greeting: Greeting::Preface,
            decoder: HpackDecoder::default(),
            head: Http2Head::default(),
            last_block: Vec::new(),
            block: None,
            last_stream: StreamId::CONNECTION,
            window_used: 0,
            is_leaving: false,
            leaving_since: None,
            streams_max,
            is_client: false,
            is_held_back: false,
            outstanding: Vec::new(),
            encoder: HpackEncoder::default(),
            streams: StreamTable::new(),
            closed: ClosedStreams::default(),
            peer_limits: PeerLimits {
                window: WINDOW_DEFAULT.into(),
                initial: WINDOW_DEFAULT.into(),
                payload: PAYLOAD_MAX,
                fields_bytes: usize::MAX,
            },
            budget: Budget::new(second),
            send_queue: VecDeque::new(),
            pending_bytes: 0,
        }
    }

    /// Sets the minimum interval between two pings of the client. See [`Budget::ping`].
    #[must_use]
    pub fn with_ping_pause(mut self, seconds: u32) -> Self {
        self.budget.want_ping_pause(seconds);
        self
    }

    /// The fields of the last [`Http2Event::Head`].
    pub const fn head(&self) -> &Http2Head {
        &self.head
    }

    /// The data of the caller for a stream. Returns `None` if the stream isn't open.
    pub fn kept(&mut self, stream: StreamId) -> Option<&mut T> {
        self.streams.get_mut(stream).map(|stream| &mut *stream.kept)
    }

    /// Number of open streams.
    pub fn open_streams(&self) -> usize {
        self.streams.len()
    }

    /// Approximate memory of the connection. `memory_of` returns the memory to which the caller's data for a stream refers.
    #[must_use]
    pub fn memory(&self, memory_of: impl Fn(&T) -> usize) -> usize {
        let stream_bytes = size_of::<Http2Stream<T>>() + size_of::<T>();
        let streams: usize = self.streams.iter().map(|(_, stream)| stream_bytes + memory_of(&stream.kept)).sum();
        let blocks = self.last_block.capacity() + self.block.as_ref().map_or(0, |block| block.bytes.capacity());
        size_of::<Self>() + streams + blocks + self.head.memory() + self.pending_bytes
    }

    /// Processes frames at the start of `input` until there is an event. Returns the number of processed bytes, which
    /// the caller removes. The caller repeats the call until the event is [`Http2Event::NeedMore`], but pauses while
    /// `out` is too large. Without the pause, a client that reads nothing could enlarge `out` without limit.
    pub fn take<'i>(
        &mut self,
        input: &'i [u8],
        second: u32,
        out: &mut Vec<u8>,
    ) -> Result<(usize, Http2Event<'i, T>), Http2Error> {
        self.budget.tick(second);
        self.advance(input, out).inspect_err(|error| push_go_away(out, self.last_stream, error.code, error.why))
    }

    /// Sets the current time, like [`Http2Connection::take`]. The caller does this before sending data, because the
    /// time limit of [`Http2Connection::overdue`] starts when data begins to wait for a window.
    pub fn tick(&mut self, second: u32) {
        self.budget.tick(second);
    }

    fn advance<'i>(&mut self, input: &'i [u8], out: &mut Vec<u8>) -> Result<(usize, Http2Event<'i, T>), Http2Error> {
        if let Some(event) = self.next_outstanding() {
            return Ok((0, event));
        }
        let mut used = 0;
        if self.greeting == Greeting::Preface {
            let received = &input[..input.len().min(PREFACE.len())];
            if !PREFACE.starts_with(received) {
                return connection_error(ErrorCode::ProtocolError, "no connection preface");
            }
            if received.len() < PREFACE.len() {
                return Ok((0, Http2Event::NeedMore));
            }
            self.greeting = Greeting::Settings;
            used = PREFACE.len();
        }
        while let Some(frame) = FrameHead::read(&input[used..]) {
            if frame.length > PAYLOAD_MAX {
                return connection_error(ErrorCode::FrameSizeError, "frame too large");
            }
            let Some(payload) = input[used + HEAD_BYTES..].get(..frame.length) else { break };
            used += HEAD_BYTES + frame.length;
            if let Some(event) = self.frame(frame, payload, out)? {
                return Ok((used, event));
            }
        }
        Ok((used, Http2Event::NeedMore))
    }

    fn frame<'i>(
        &mut self,
        frame: FrameHead,
        payload: &'i [u8],
        out: &mut Vec<u8>,
    ) -> Result<Option<Http2Event<'i, T>>, Http2Error> {
        if self.block.is_some() && frame.kind != kind::CONTINUATION {
            return connection_error(ErrorCode::ProtocolError, "header block not continued");
        }
        if self.greeting == Greeting::Settings {
            if frame.kind != kind::SETTINGS || frame.has(flag::ACK) {
                return connection_error(ErrorCode::ProtocolError, "no settings after the preface");
            }
            self.greeting = Greeting::Done;
        }

        let is_for_connection = frame.stream == StreamId::CONNECTION;
        match frame.kind {
            kind::DATA | kind::HEADERS | kind::PRIORITY | kind::RST_STREAM | kind::CONTINUATION
                if is_for_connection =>
            {
                return connection_error(ErrorCode::ProtocolError, "frame without a stream");
            }
            kind::SETTINGS | kind::PING | kind::GOAWAY if !is_for_connection => {
                return connection_error(ErrorCode::ProtocolError, "frame with a stream");
            }
            kind::DATA => return self.data(frame, payload, out),
            kind::HEADERS => {
                let block = unpadded(frame, payload);
                let priority_bytes = if frame.has(flag::PRIORITY) { 5 } else { 0 };
                let Some(block) = block.and_then(|block| block.get(priority_bytes..)) else {
                    return connection_error(ErrorCode::ProtocolError, "more padding than frame");
                };
                let is_over = frame.has(flag::END_STREAM);
                if frame.has(flag::END_HEADERS) {
                    return self.headers(frame.stream, is_over, block, out);
                }
                self.block = Some(PartialHeaderBlock { stream: frame.stream, is_over, bytes: block.to_vec() });
            }
            kind::CONTINUATION => {
                if payload.len() < FREE_BYTES {
                    self.spend(Cost::Idle)?;
                }
                let Some(mut block) = self.block.take().filter(|block| block.stream == frame.stream) else {
                    return connection_error(ErrorCode::ProtocolError, "nothing to continue");
                };
                if block.bytes.len() + payload.len() > BLOCK_BYTES_MAX {
                    return connection_error(ErrorCode::EnhanceYourCalm, "header block too large");
                }
                block.bytes.extend_from_slice(payload);
                if frame.has(flag::END_HEADERS) {
                    return self.headers(block.stream, block.is_over, &block.bytes, out);
                }
                self.block = Some(block);
            }
            kind::RST_STREAM => {
                if payload.len() != 4 {
                    return connection_error(ErrorCode::FrameSizeError, "reset of a wrong length");
                }
                self.check_opened(frame.stream)?;
                return self.reset_by_peer(frame.stream);
            }
            kind::SETTINGS => self.settings(frame, payload, out)?,
            kind::PING => {
                if payload.len() != 8 {
                    return connection_error(ErrorCode::FrameSizeError, "ping of a wrong length");
                }
                self.spend(Cost::Idle)?;
                if !frame.has(flag::ACK) {
                    push(out, kind::PING, flag::ACK, StreamId::CONNECTION, payload);
                    if !self.budget.ping(!self.streams.is_empty()) {
                        return connection_error(ErrorCode::EnhanceYourCalm, "too_many_pings");
                    }
                } else if payload == LEAVING_PING && self.leaving_since.is_some() {
                    self.leave(out);
                }
            }
            kind::WINDOW_UPDATE => return self.window_update(frame.stream, payload, out),
            kind::PUSH_PROMISE => return connection_error(ErrorCode::ProtocolError, "push isn't supported"),
            kind::PRIORITY if payload.len() != 5 => {
                return self.stream_error(frame.stream, ErrorCode::FrameSizeError, out);
            }
            kind::PRIORITY => self.spend(Cost::Small)?,
            kind::GOAWAY if self.is_client => return Ok(self.receive_goaway(payload)),
            // Includes GOAWAY from a client, which closes the connection itself.
            _ => self.spend(Cost::Idle)?,
        }
        Ok(None)
    }

    fn spend(&mut self, cost: Cost) -> Result<(), Http2Error> {
        if self.budget.spend(cost) {
            Ok(())
        } else {
            connection_error(ErrorCode::EnhanceYourCalm, "too many frames that aren't part of a request")
        }
    }

    /// Ignores a frame for a stream that this side has closed or doesn't process. The cost is small, because a client
    /// can send such frames before it knows this (RFC 9113, section 5.1).
    fn ignore<'i>(&mut self) -> Result<Option<Http2Event<'i, T>>, Http2Error> {
        if !self.is_client {
            self.spend(Cost::Small)?;
        }
        Ok(None)
    }

    /// Checks that a stream was opened before.
    fn check_opened(&self, stream: StreamId) -> Result<(), Http2Error> {
        if stream > self.last_stream && !self.is_leaving {
            connection_error(ErrorCode::ProtocolError, "stream was not opened")
        } else {
            Ok(())
        }
    }

    /// Resets a stream because of an error of the peer.
    pub(super) fn stream_error<'i>(
        &mut self,
        stream: StreamId,
        code: ErrorCode,
        out: &mut Vec<u8>,
    ) -> Result<Option<Http2Event<'i, T>>, Http2Error> {
        self.spend(Cost::Wrong)?;
        push_reset(out, stream, code);
        Ok(self.forget(stream, true).map(|kept| Http2Event::Reset { stream, kept }))
    }

    /// Removes a stream, and returns the data of the caller.
    pub(super) fn forget(&mut self, stream: StreamId, was_reset: bool) -> Option<Box<T>> {
        self.closed.add(stream, was_reset);
        let removed = self.streams.remove(stream)?;
        if let Some(pending) = removed.pending {
            self.pending_bytes -= pending.data.len();
            if pending.is_queued {
                self.send_queue.retain(|id| *id != stream);
            }
        }
        Some(removed.kept)
    }

    fn reset_by_peer<'i>(&mut self, stream: StreamId) -> Result<Option<Http2Event<'i, T>>, Http2Error> {
        let second = self.budget.second();
        // Complete requests don't count, because clients cancel thousands of them at once when a deadline passes, and they cost
        // no more than answered ones. Incomplete requests count, and those whose response has no window.
        let is_suspicious = |open: &Http2Stream<T>| if open.has_head { open.pending.is_some() } else { !open.is_over };
        match self.streams.get(stream) {
            _ if self.is_client => {}
            None => self.spend(Cost::Small)?,
            Some(open) if open.last_progress == second && is_suspicious(open) => self.spend(Cost::Reset)?,
            Some(_) => {}
        }
        // `false`, because further frames of the peer are an error.
        Ok(self.forget(stream, false).map(|kept| Http2Event::Reset { stream, kept }))
    }

    fn data<'i>(
        &mut self,
        frame: FrameHead,
        payload: &'i [u8],
        out: &mut Vec<u8>,
    ) -> Result<Option<Http2Event<'i, T>>, Http2Error> {
        let length = payload.len() as u32;
        self.window_used += length;
        if self.window_used > WINDOW {
            return connection_error(ErrorCode::FlowControlError, "more data than the connection's window");
        }
        if self.window_used > WINDOW / 2 {
            push_window(out, StreamId::CONNECTION, std::mem::take(&mut self.window_used));
        }

        let Some(bytes) = unpadded(frame, payload) else {
            return connection_error(ErrorCode::ProtocolError, "more padding than frame");
        };
        let (id, is_over) = (frame.stream, frame.has(flag::END_STREAM));
        self.check_opened(id)?;

        let second = self.budget.second();
        let Some(stream) = self.streams.get_mut(id) else {
            // A client that doesn't know yet that its request was rejected sends the rest of it. Data is an error only
            // after the client has ended the stream itself.
            if self.is_leaving || self.is_client || self.closed.was_reset(id) != Some(false) {
                return if payload.len() < FREE_BYTES { self.ignore() } else { Ok(None) };
            }
            return self.stream_error(id, ErrorCode::StreamClosed, out);
        };
        if stream.is_over {
            return self.stream_error(id, ErrorCode::StreamClosed, out);
        }

        stream.window_used += length;
        if stream.window_used > WINDOW {
            return self.stream_error(id, ErrorCode::FlowControlError, out);
        }
        if let Some(left) = &mut stream.content_left {
            match left.checked_sub(bytes.len() as u64) {
                Some(new_left) if new_left == 0 || !is_over => *left = new_left,
                _ => return self.stream_error(id, ErrorCode::ProtocolError, out),
            }
        }

        if is_over {
            stream.is_over = true;
        } else if stream.window_used > WINDOW / 2 && !self.is_held_back {
            push_window(out, id, std::mem::take(&mut stream.window_used));
        }
        if bytes.is_empty() && !is_over {
            self.spend(Cost::Idle)?;
            return Ok(None);
        }
        stream.last_progress = second;
        Ok(Some(Http2Event::Data { stream: id, bytes, is_over }))
    }

    /// Whether `head` already has the fields of an encoded block. Most calls of a client have the same few bytes, which
    /// refer to the HPACK table.
    fn is_repeated(&self, block: &[u8]) -> bool {
        !block.is_empty() && self.last_block == block
    }

    /// Decodes a block into `head`. Returns false if it is invalid.
    fn decode(&mut self, block: &[u8]) -> bool {
        self.head.clear();
        self.last_block.clear();
        let head = &mut self.head;
        let decoded = self.decoder.decode(block, |field, name, value| head.add(field, name, value));
        if let Ok(TableChange::Same) = decoded {
            self.last_block.extend_from_slice(block);
        }
        decoded.is_ok()
    }

    /// Processes a complete header block.
    fn headers<'i>(
        &mut self,
        id: StreamId,
        is_over: bool,
        block: &[u8],
        out: &mut Vec<u8>,
    ) -> Result<Option<Http2Event<'i, T>>, Http2Error> {
        // The blocks of rejected requests are decoded, too, because they can change the table for later blocks.
        if !self.is_repeated(block) && !self.decode(block) {
            return connection_error(ErrorCode::CompressionError, "header block cannot be decoded");
        }

        if self.is_client {
            return self.response_headers(id, is_over, out);
        }
        if id <= self.last_stream {
            return self.trailers(id, is_over, out);
        }
        if id.get().is_multiple_of(2) {
            return connection_error(ErrorCode::ProtocolError, "stream with an even number");
        }
        if self.is_leaving {
            // After GOAWAY, the client knows that this request isn't processed.
            return self.ignore();
        }

        self.last_stream = id;
        if self.streams.len() >= self.streams_max {
            // The cost is small, because clients can open streams before they know the limit.
            self.spend(Cost::Small)?;
            push_reset(out, id, ErrorCode::RefusedStream);
            self.closed.add(id, true);
            return Ok(None);
        }

        let content_left = self.head.content_length();
        match self.head.check_request() {
            Ok(()) if is_over && content_left.is_some_and(|length| length > 0) => {
                return self.stream_error(id, ErrorCode::ProtocolError, out);
            }
            Ok(()) => {}
            Err(HeadError::Malformed) => return self.stream_error(id, ErrorCode::ProtocolError, out),
            Err(HeadError::TooLarge) => return self.reject_large_head(id, is_over, out).map(|()| None),
        }

        let stream =
            Http2Stream { content_left, is_over, ..Http2Stream::new(self.peer_limits.initial, self.budget.second()) };
        self.streams.insert(id, stream);
        Ok(Some(Http2Event::Head { stream: id, is_over }))
    }

    /// Responds with status 431, as over HTTP/1.1. A reset wouldn't tell the client what is wrong.
    fn reject_large_head(&mut self, id: StreamId, is_over: bool, out: &mut Vec<u8>) -> Result<(), Http2Error> {
        self.spend(Cost::Wrong)?;

        let mut block = Vec::new();
        self.encoder.begin(&mut block).status(431);
        push(out, kind::HEADERS, flag::END_HEADERS | flag::END_STREAM, id, &block);
        if !is_over {
            push_reset(out, id, ErrorCode::NoError);
        }
        self.closed.add(id, !is_over);
        Ok(())
    }

    fn trailers<'i>(
        &mut self,
        id: StreamId,
        is_over: bool,
        out: &mut Vec<u8>,
    ) -> Result<Option<Http2Event<'i, T>>, Http2Error> {
        let Some(stream) = self.streams.get_mut(id) else {
            return match self.closed.was_reset(id) {
                Some(true) => self.ignore(),
                Some(false) => connection_error(ErrorCode::StreamClosed, "headers on a closed stream"),
                // The end of a request that was rejected a while ago.
                None if is_over && self.head.check_trailers().is_ok() => self.ignore(),
                None => connection_error(ErrorCode::ProtocolError, "stream numbers must increase"),
            };
        };
        if stream.is_over {
            return self.stream_error(id, ErrorCode::StreamClosed, out);
        }
        if !is_over || self.head.check_trailers().is_err() || stream.content_left.is_some_and(|left| left > 0) {
            return self.stream_error(id, ErrorCode::ProtocolError, out);
        }
        stream.is_over = true;
        Ok(Some(Http2Event::Data { stream: id, bytes: &[], is_over: true }))
    }

    fn settings(&mut self, frame: FrameHead, payload: &[u8], out: &mut Vec<u8>) -> Result<(), Http2Error> {
        let (settings, rest) = payload.as_chunks::<6>();
        if !rest.is_empty() || (frame.has(flag::ACK) && !payload.is_empty()) {
            return connection_error(ErrorCode::FrameSizeError, "settings of a wrong length");
        }
        if frame.has(flag::ACK) {
            return self.spend(Cost::Small);
        }

        self.spend(Cost::Settings)?;
        let mut initial = self.peer_limits.initial;
        for &[i1, i2, v1, v2, v3, v4] in settings {
            let value = u32::from_be_bytes([v1, v2, v3, v4]);
            match u16::from_be_bytes([i1, i2]) {
                setting::HEADER_TABLE_SIZE => self.encoder.resize(value),
                setting::ENABLE_PUSH if value > 1 => {
                    return connection_error(ErrorCode::ProtocolError, "push must be 0 or 1");
                }
                setting::MAX_CONCURRENT_STREAMS if self.is_client => self.streams_max = STREAMS_MAX.min(value as usize),
                setting::INITIAL_WINDOW_SIZE if i64::from(value) > WINDOW_MAX => {
                    return connection_error(ErrorCode::FlowControlError, "window too large");
                }
                setting::INITIAL_WINDOW_SIZE => initial = value.into(),
                setting::MAX_FRAME_SIZE => match value as usize {
                    size @ PAYLOAD_MAX..=0xff_ffff => self.peer_limits.payload = size,
                    _ => return connection_error(ErrorCode::ProtocolError, "invalid frame size"),
                },
                setting::MAX_HEADER_LIST_SIZE => self.peer_limits.fields_bytes = value as usize,
                _ => {}
            }
        }

        // A frame can contain thousands of values, and there can be thousands of streams.
        if initial != self.peer_limits.initial {
            self.resize_windows(initial)?;
        }

        push(out, kind::SETTINGS, flag::ACK, StreamId::CONNECTION, &[]);
        Ok(())
    }

    fn resize_windows(&mut self, initial: i64) -> Result<(), Http2Error> {
        // The work grows with the number of streams.
        (0..self.streams.len() / STREAMS_MAX).try_for_each(|_| self.spend(Cost::Settings))?;

        let difference = initial - self.peer_limits.initial;
        self.peer_limits.initial = initial;
        let mut is_too_large = false;
        for (id, stream) in self.streams.iter_mut() {
            stream.window += difference;
            is_too_large |= stream.window > WINDOW_MAX;
            queue(&mut self.send_queue, id, stream);
        }
        if is_too_large { connection_error(ErrorCode::FlowControlError, "window too large") } else { Ok(()) }
    }

    fn window_update<'i>(
        &mut self,
        id: StreamId,
        payload: &[u8],
        out: &mut Vec<u8>,
    ) -> Result<Option<Http2Event<'i, T>>, Http2Error> {
        let Ok(more) = <[u8; 4]>::try_from(payload) else {
            return connection_error(ErrorCode::FrameSizeError, "window update of a wrong length");
        };
        self.spend(Cost::Small)?;
        self.check_opened(id)?;
        let more = i64::from(u32::from_be_bytes(more) & 0x7fff_ffff);
        if id == StreamId::CONNECTION {
            self.peer_limits.window += more;
            return match (more, self.peer_limits.window) {
                (0, _) => connection_error(ErrorCode::ProtocolError, "window update of 0"),
                (_, ..=WINDOW_MAX) => Ok(None),
                _ => connection_error(ErrorCode::FlowControlError, "window too large"),
            };
        }
        let Some(stream) = self.streams.get_mut(id) else { return Ok(None) };
        stream.window += more;
        if more == 0 || stream.window > WINDOW_MAX {
            let code = if more == 0 { ErrorCode::ProtocolError } else { ErrorCode::FlowControlError };
            return self.stream_error(id, code, out);
        }
        queue(&mut self.send_queue, id, stream);
        Ok(None)
    }

    /// Tells the client to send further requests on another connection. Requests in progress are answered, and the caller can
    /// close the connection when no stream is open.
    pub fn leave(&mut self, out: &mut Vec<u8>) {
        if !std::mem::replace(&mut self.is_leaving, true) {
            push_go_away(out, self.last_stream, ErrorCode::NoError, "");
        }
    }

    /// Like [`Http2Connection::leave`], but still accepts the requests that are on their way (RFC 9113, section 6.8). gRPC repeats a
    /// refused call only once. The caller must call [`Http2Connection::continue_leaving`] each second.
    pub(crate) fn begin_leaving(&mut self, out: &mut Vec<u8>) {
        if self.leaving_since.is_none() && !self.is_leaving {
            self.leaving_since = Some(self.budget.second());
            push_go_away(out, StreamId::new(u32::MAX), ErrorCode::NoError, "");
            push(out, kind::PING, 0, StreamId::CONNECTION, LEAVING_PING);
        }
    }

    /// Stops waiting for a client that doesn't confirm [`Http2Connection::begin_leaving`].
    pub(crate) fn continue_leaving(&mut self, out: &mut Vec<u8>) {
        if self.leaving_since.is_some_and(|since| self.budget.second().wrapping_sub(since) > LEAVING_SECONDS) {
            self.leave(out);
        }
    }

    /// Whether the connection is between the two steps of leaving.
    pub(crate) const fn awaits_confirmation(&self) -> bool {
        self.leaving_since.is_some() && !self.is_leaving
    }

    /// Whether no request is open, and none can follow.
    pub(crate) fn has_left(&self) -> bool {
        self.is_leaving && self.streams.is_empty()
    }

    /// Sends a ping to check whether the peer is alive. Anything that the peer sends is an answer.
    pub fn ping(&self, out: &mut Vec<u8>) {
        push(out, kind::PING, 0, StreamId::CONNECTION, &[0; 8]);
    }

    /// The streams for which `predicate` returns true. It receives the data of the caller ([`Http2Connection::kept`]).
    pub fn streams_where(&self, predicate: impl Fn(&T) -> bool) -> Vec<StreamId> {
        self.streams.iter().filter(|(_, stream)| predicate(&stream.kept)).map(|(id, _)| id).collect()
    }

    /// The streams without progress for more than `timeout` seconds, because the client hasn't sent the rest of a
    /// request or opened a window for a response. A stream is omitted if `may_wait` returns true for the data of the
    /// caller.
    pub fn overdue(&self, second: u32, timeout: u32, may_wait: impl Fn(&T) -> bool) -> Vec<StreamId> {
        let is_overdue = |stream: &Http2Stream<T>| {
            let has_no_window =
                stream.pending.as_ref().is_some_and(|pending| !pending.is_queued) || self.peer_limits.window <= 0;
            let waits_for_client = !stream.is_over || (stream.pending.is_some() && has_no_window);
            waits_for_client && second.wrapping_sub(stream.last_progress) > timeout && !may_wait(&stream.kept)
        };
        self.streams.iter().filter(|(_, stream)| is_overdue(stream)).map(|(id, _)| id).collect()
    }
}

/// Adds a stream to the queue if it has waiting data and a window.
pub(super) fn queue<T>(send_queue: &mut VecDeque<StreamId>, id: StreamId, stream: &mut Http2Stream<T>) {
    if let Some(pending) = stream.pending.as_mut().filter(|pending| !pending.is_queued && stream.window > 0) {
        pending.is_queued = true;
        send_queue.push_back(id);
    }
}
