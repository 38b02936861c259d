//! Sends requests within the server's flow-control windows and its limit of concurrent streams (RFC 9113, sections 5.1.2 and 5.2).

use std::collections::{BTreeSet, VecDeque};

use super::{
    CANCEL, DATA, DEFAULT_WINDOW_BYTES, END_HEADERS, END_STREAM, HEADERS, MAX_FRAME_BYTES, MESSAGE_PREFIX_BYTES,
    RST_STREAM, Stream, StreamMap, push_frame, push_frame_head,
};

// Identifiers of settings.
const MAX_CONCURRENT_STREAMS: u16 = 3;
const INITIAL_WINDOW_SIZE: u16 = 4;

/// The half of a stream that the client sends.
#[derive(Default)]
pub(super) struct StreamRequest {
    /// Sent bytes, less those that the server has returned to the stream's window.
    used_window: i64,
    /// Messages with their prefixes. The first `sent` bytes are in the output.
    queue: Vec<u8>,
    sent: usize,
    has_last_message: bool,
}

impl StreamRequest {
    pub(super) fn is_complete(&self) -> bool {
        self.has_last_message && self.queue.is_empty()
    }
}

/// Appends the frames for `prefix`, which is short, and `bytes`.
fn push_data(out: &mut Vec<u8>, stream: u32, mut prefix: &[u8], mut bytes: &[u8], is_last: bool) {
    while !(prefix.is_empty() && bytes.is_empty()) {
        let (part, rest) = bytes.split_at(bytes.len().min(MAX_FRAME_BYTES - prefix.len()));
        let flags = if is_last && rest.is_empty() { END_STREAM } else { 0 };
        push_frame_head(out, DATA, flags, stream, prefix.len() + part.len());
        out.extend_from_slice(prefix);
        out.extend_from_slice(part);
        (prefix, bytes) = (&[], rest);
    }
}

pub(super) struct Flow {
    /// The bytes that the window of the connection still permits.
    window: i64,
    stream_window: i64,
    pub(super) streams_max: usize,
    has_settings: bool,
    open_streams: usize,
    /// The streams that wait to be opened, with their headers. Each header block depends on all earlier ones.
    unopened: VecDeque<(u32, Vec<u8>)>,
    /// The streams with queued messages.
    blocked: BTreeSet<u32>,
}

impl Flow {
    /// `streams_max` applies until the server's settings arrive.
    pub(super) fn new(streams_max: usize) -> Self {
        let (window, (unopened, blocked)) = (DEFAULT_WINDOW_BYTES.into(), Default::default());
        Self { window, stream_window: window, streams_max, has_settings: false, open_streams: 0, unopened, blocked }
    }

    fn is_opened(&self, stream: u32) -> bool {
        self.unopened.front().is_none_or(|(first, _)| stream < *first)
    }

    /// The bytes that the windows of the connection and of a stream permit.
    fn room(&self, request: &StreamRequest) -> usize {
        usize::try_from(self.window.min(self.stream_window - request.used_window)).unwrap_or(0)
    }

    fn use_room(&mut self, request: &mut StreamRequest, bytes: usize) {
        self.window -= bytes as i64;
        request.used_window += bytes as i64;
    }

    pub(super) fn open(&mut self, out: &mut Vec<u8>, stream: u32, headers: Vec<u8>) {
        if self.unopened.is_empty() && self.open_streams < self.streams_max {
            self.open_streams += 1;
            push_frame(out, HEADERS, END_HEADERS, stream, &headers);
        } else {
            self.unopened.push_back((stream, headers));
        }
    }

    /// Forgets a stream that has ended. [`Flow::resume`] resets a stream that isn't open yet.
    pub(super) fn close(&mut self, out: &mut Vec<u8>, stream: u32, needs_reset: bool) {
        self.blocked.remove(&stream);
        if self.is_opened(stream) {
            self.open_streams -= 1;
            if needs_reset {
                push_frame(out, RST_STREAM, 0, stream, &CANCEL.to_be_bytes());
            }
        }
    }

    pub(super) fn send(
        &mut self,
        out: &mut Vec<u8>,
        stream: u32,
        request: &mut StreamRequest,
        message: &[u8],
        is_last: bool,
    ) {
        request.has_last_message = is_last;
        let (is_opened, bytes) = (self.is_opened(stream), MESSAGE_PREFIX_BYTES + message.len());
        let mut prefix = [0; MESSAGE_PREFIX_BYTES];
        prefix[1..].copy_from_slice(&(message.len() as u32).to_be_bytes());

        // Most messages needn't wait, and aren't copied to the queue.
        if is_opened && request.queue.is_empty() && bytes <= self.room(request) {
            self.use_room(request, bytes);
            return push_data(out, stream, &prefix, message, is_last);
        }

        request.queue.extend_from_slice(&prefix);
        request.queue.extend_from_slice(message);
        self.blocked.insert(stream);
        if is_opened {
            self.send_queue(out, stream, request);
        }
    }

    fn send_queue(&mut self, out: &mut Vec<u8>, stream: u32, request: &mut StreamRequest) {
        let rest = &request.queue[request.sent..];
        let bytes = rest.len().min(self.room(request));
        push_data(out, stream, &[], &rest[..bytes], request.has_last_message && bytes == rest.len());
        request.sent += bytes;
        self.use_room(request, bytes);

        if request.sent == request.queue.len() {
            (request.queue, request.sent) = Default::default();
            self.blocked.remove(&stream);
        }
    }

    /// Sends what has waited and is now permitted, the oldest stream first.
    pub(super) fn resume(&mut self, out: &mut Vec<u8>, streams: &mut StreamMap<Stream>) {
        while let Some((stream, headers)) = self.unopened.pop_front_if(|_| self.open_streams < self.streams_max) {
            self.open_streams += 1;
            push_frame(out, HEADERS, END_HEADERS, stream, &headers);
            if !streams.contains_key(&stream) {
                self.close(out, stream, true);
            }
        }

        let mut next = 0;
        while let Some(&stream) = self.blocked.range(next..).next()
            && self.window > 0
            && self.is_opened(stream)
        {
            self.send_queue(out, stream, &mut streams.get_mut(&stream).expect("a blocked stream exists").request);
            next = stream + 1;
        }
    }

    pub(super) fn apply_settings(&mut self, payload: &[u8]) {
        if !std::mem::replace(&mut self.has_settings, true) {
            self.streams_max = usize::MAX;
        }
        for &[high, low, value @ ..] in payload.as_chunks::<6>().0 {
            match u16::from_be_bytes([high, low]) {
                MAX_CONCURRENT_STREAMS => self.streams_max = u32::from_be_bytes(value) as usize,
                INITIAL_WINDOW_SIZE => self.stream_window = u32::from_be_bytes(value).into(),
                _ => {}
            }
        }
    }

    /// Handles a `WINDOW_UPDATE`.
    pub(super) fn widen(&mut self, stream: u32, payload: &[u8], streams: &mut StreamMap<Stream>) {
        let bytes = i64::from(payload.first_chunk().map_or(0, |bytes| u32::from_be_bytes(*bytes) & (u32::MAX >> 1)));
        if stream == 0 {
            self.window += bytes;
        } else if let Some(stream) = streams.get_mut(&stream) {
            stream.request.used_window -= bytes;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::{ACK, GrpcConnection, PREFACE, SETTINGS, WINDOW_UPDATE};
    use super::*;

    /// Gives the connection a frame, and returns the type, flags, stream and length of each frame of its output.
    fn exchange(grpc: &mut GrpcConnection, frame: (u8, u8, u32), payload: &[u8]) -> Vec<(u8, u8, u8, usize)> {
        let mut input = Vec::new();
        push_frame(&mut input, frame.0, frame.1, frame.2, payload);
        assert_eq!(grpc.receive(&input, &mut Vec::new()), Some(input.len()));

        let output = std::mem::take(&mut grpc.output);
        let (mut rest, mut frames) = (output.strip_prefix(PREFACE).unwrap_or(&output), Vec::new());
        while let [0, high, low, frame_type, flags, 0, 0, 0, stream, after @ ..] = rest {
            let length = u16::from_be_bytes([*high, *low]).into();
            frames.push((*frame_type, *flags, *stream, if *frame_type == DATA { length } else { 0 }));
            rest = &after[length..];
        }
        frames.retain(|(_, _, stream, _)| *stream > 0);
        frames
    }

    #[test]
    fn messages_wait_for_both_windows() {
        let mut grpc = GrpcConnection::with_details(false, None);
        let stream = grpc.start_call("/p", "h");
        grpc.send_message(stream, &[0; 70_000 - MESSAGE_PREFIX_BYTES], true);
        assert_eq!(exchange(&mut grpc, (SETTINGS, ACK, 0), &[]), []);

        let small_windows = [0, 4, 0, 0, 0, 100];
        let opened = [(HEADERS, END_HEADERS, 1, 0), (DATA, 0, 1, 100)];
        assert_eq!(exchange(&mut grpc, (SETTINGS, 0, 0), &small_windows), opened);

        let frames = exchange(&mut grpc, (WINDOW_UPDATE, 0, stream), &100_000_u32.to_be_bytes());
        assert_eq!(frames.iter().map(|frame| frame.3).collect::<Vec<_>>(), [16_384, 16_384, 16_384, 16_283]);

        let frames = exchange(&mut grpc, (WINDOW_UPDATE, 0, 0), &100_000_u32.to_be_bytes());
        assert_eq!(frames, [(DATA, END_STREAM, 1, 70_000 - 65_535)]);
    }

    #[test]
    fn calls_wait_for_a_free_stream() {
        let mut grpc = GrpcConnection::with_details(false, None);
        let [first, cancelled, last] = [(); 3].map(|()| grpc.start_call("/p", "h"));
        grpc.send_message(first, b"a", false);
        grpc.send_message(cancelled, b"b", true);
        grpc.send_message(last, b"c", true);
        grpc.cancel(cancelled);

        let one_stream = [0, 3, 0, 0, 0, 1];
        assert_eq!(exchange(&mut grpc, (SETTINGS, 0, 0), &one_stream), [(HEADERS, END_HEADERS, 1, 0), (DATA, 0, 1, 6)]);

        let expected = [
            (RST_STREAM, 0, 1, 0),
            (HEADERS, END_HEADERS, 3, 0),
            (RST_STREAM, 0, 3, 0),
            (HEADERS, END_HEADERS, 5, 0),
            (DATA, END_STREAM, 5, 6),
        ];
        assert_eq!(exchange(&mut grpc, (HEADERS, END_HEADERS | END_STREAM, first), b"\x88"), expected);
    }
}
