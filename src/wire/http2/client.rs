//! The parts of an HTTP/2 connection that only clients need.
//!
//! A complete response doesn't close its stream. The caller closes each stream with [`Http2Connection::close_stream`], which
//! resets it if the request or the response isn't complete.

use super::connection::{Greeting, Http2Connection, Http2Error, Http2Event, STREAMS_MAX, WINDOW};
use super::frame::{ErrorCode, PREFACE, StreamId, WINDOW_DEFAULT, push_settings, push_window, setting};
use super::head::HEADER_LIST_BYTES_MAX;
use super::hpack::FieldWriter;
use super::send::push_headers;
use super::stream::Http2Stream;

impl<T: Default> Http2Connection<T> {
    /// Creates the client's side of a connection, and appends the preface and settings to `out`. `second` is the current
    /// time in seconds since any fixed moment.
    #[must_use]
    pub fn to_server(second: u32, out: &mut Vec<u8>) -> Self {
        Self::to_server_within(WINDOW, second, out)
    }

    /// Like [`Http2Connection::to_server`], for a caller that forwards responses. The server can send `window` bytes of a
    /// response until the caller calls [`Http2Connection::give_back`].
    #[must_use]
    pub fn held_back(window: u32, second: u32, out: &mut Vec<u8>) -> Self {
        let mut connection = Self::to_server_within(window, second, out);
        connection.is_held_back = true;
        connection
    }

    fn to_server_within(window: u32, second: u32, out: &mut Vec<u8>) -> Self {
        out.extend_from_slice(PREFACE);
        push_settings(
            out,
            &[
                (setting::ENABLE_PUSH, 0),
                (setting::INITIAL_WINDOW_SIZE, window),
                (setting::MAX_HEADER_LIST_SIZE, HEADER_LIST_BYTES_MAX as u32),
            ],
        );
        push_window(out, StreamId::CONNECTION, WINDOW - WINDOW_DEFAULT);
        let mut connection = Self::initial(STREAMS_MAX, second);
        connection.greeting = Greeting::Settings;
        connection.is_client = true;
        connection
    }

    /// Whether the connection can have another request.
    pub fn has_room(&self) -> bool {
        !self.is_leaving && self.open_streams() < self.streams_max
    }

    /// Sends the head of a request. `kept` is the data of the caller for the stream. [`Http2Connection::send`] and
    /// [`Http2Connection::finish`] send the body.
    pub fn ask(&mut self, kept: T, out: &mut Vec<u8>, fields: impl FnOnce(&mut FieldWriter<'_>)) -> StreamId {
        let id = StreamId::new(if self.last_stream == StreamId::CONNECTION { 1 } else { self.last_stream.get() + 2 });
        self.last_stream = id;
        // There are no higher stream IDs.
        self.is_leaving |= id.get() > u32::MAX / 2 - 2;
        self.streams.insert(
            id,
            Http2Stream { kept: Box::new(kept), ..Http2Stream::new(self.peer_limits.initial, self.budget.second()) },
        );
        push_headers(&mut self.encoder, &self.peer_limits, out, 0, id, fields);
        id
    }

    /// Opens the window of a stream after the caller has forwarded the received data.
    pub fn give_back(&mut self, id: StreamId, out: &mut Vec<u8>) {
        if let Some(stream) = self.streams.get_mut(id).filter(|stream| stream.window_used > 0 && !stream.is_over) {
            push_window(out, id, std::mem::take(&mut stream.window_used));
        }
    }

    /// Closes a stream after the response, or cancels the request. Returns the data of the caller.
    pub fn close_stream(&mut self, id: StreamId, out: &mut Vec<u8>) -> Option<T> {
        if self.streams.get(id)?.is_done() {
            self.forget(id, false).map(|kept| *kept)
        } else {
            self.reset(id, ErrorCode::Cancel, out)
        }
    }

    /// Processes the head or the trailers of a response.
    pub(super) fn response_headers<'i>(
        &mut self,
        id: StreamId,
        is_over: bool,
        out: &mut Vec<u8>,
    ) -> Result<Option<Http2Event<'i, T>>, Http2Error> {
        let Some(stream) = self.streams.get_mut(id) else { return Ok(None) };
        let status =
            if stream.has_head { self.head.check_trailers().map(|()| 200) } else { self.head.check_response() };
        match status {
            // An interim response.
            Ok(100..=199) if !is_over => return Ok(None),
            Ok(_) if !stream.is_over && (is_over || !stream.has_head) => {}
            _ => return self.stream_error(id, ErrorCode::ProtocolError, out),
        }
        stream.has_head = true;
        stream.is_over = is_over;
        Ok(Some(Http2Event::Head { stream: id, is_over }))
    }

    /// Processes GOAWAY. The server doesn't answer requests with a higher number than the one in the frame.
    pub(super) fn receive_goaway<'i>(&mut self, payload: &[u8]) -> Option<Http2Event<'i, T>> {
        self.is_leaving = true;
        if let Some(last) = payload.first_chunk() {
            let last = StreamId::new(u32::from_be_bytes(*last));
            self.outstanding = self.streams.iter().map(|(id, _)| id).filter(|id| *id > last).collect();
        }
        self.next_outstanding()
    }

    /// Removes a request that the server won't answer.
    pub(super) fn next_outstanding<'i>(&mut self) -> Option<Http2Event<'i, T>> {
        while let Some(stream) = self.outstanding.pop() {
            if let Some(kept) = self.forget(stream, true) {
                return Some(Http2Event::Reset { stream, kept });
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::wire::http2::field::HeaderField;
    use crate::wire::http2::frame::{PAYLOAD_MAX, push_go_away};

    /// The received data of a stream.
    type Received = Vec<u8>;

    /// Processes the input, and returns the streams that are complete.
    fn take(side: &mut Http2Connection<Received>, input: &mut Vec<u8>, out: &mut Vec<u8>) -> Vec<StreamId> {
        let (mut start, mut complete) = (0, Vec::new());
        loop {
            let (used, event) = side.take(&input[start..], 0, out).expect("valid frames");
            match event {
                Http2Event::NeedMore => {
                    start += used;
                    break;
                }
                Http2Event::Head { is_over: false, .. } => {}
                Http2Event::Head { stream, .. } => {
                    assert_eq!(side.head().get(HeaderField::GrpcStatus), Some(&b"0"[..]));
                    complete.push(stream);
                }
                Http2Event::Data { stream, bytes, is_over } => {
                    side.kept(stream).expect("an open stream").extend_from_slice(bytes);
                    complete.extend(is_over.then_some(stream));
                }
                Http2Event::Reset { .. } => panic!("an unexpected reset"),
            }
            start += used;
        }
        input.drain(..start);
        complete
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        /// The server returns the body of each request.
        #[test]
        fn transfers_bodies_of_any_size(sizes in proptest::collection::vec(0_usize..200_000, 1..6), piece_bytes in 1_usize..70_000) {
            let (mut to_server, mut to_client) = (Vec::new(), Vec::new());
            let mut client = Http2Connection::<Received>::to_server(0, &mut to_server);
            let mut server = Http2Connection::<Received>::new(0, &mut to_client);
            for size in &sizes {
                let stream = client.ask(Received::default(), &mut to_server, |fields| {
                    fields.field(b":method", b"POST");
                    fields.field(b":scheme", b"http");
                    fields.field(b":path", b"/x");
                    // Longer than a frame.
                    fields.field(b"authorization", &vec![b'x'; PAYLOAD_MAX + 5]);
                });
                client.send(stream, &mut to_server, |out| out.extend((0..*size).map(|index| index as u8)));
                client.finish(stream, &mut to_server);
            }
            let mut responses = Vec::new();
            let (mut server_input, mut client_input) = (Vec::new(), Vec::new());
            while responses.len() < sizes.len() {
                let length = to_server.len().min(piece_bytes);
                server_input.extend(to_server.drain(..length));
                for stream in take(&mut server, &mut server_input, &mut to_client) {
                    let body = std::mem::take(server.kept(stream).expect("an open stream"));
                    server.begin(stream, &mut to_client, |fields| fields.status(200));
                    server.send(stream, &mut to_client, |out| out.extend_from_slice(&body));
                    server.end(stream, &mut to_client, |fields| fields.field(b"grpc-status", b"0"));
                }
                server.pump(&mut to_client, usize::MAX);
                let length = to_client.len().min(piece_bytes);
                client_input.extend(to_client.drain(..length));
                for stream in take(&mut client, &mut client_input, &mut to_server) {
                    let body = client.close_stream(stream, &mut to_server).expect("an open stream");
                    responses.push((stream, body));
                }
                client.pump(&mut to_server, usize::MAX);
            }
            responses.sort_by_key(|response| response.0);
            for ((_, body), size) in responses.iter().zip(&sizes) {
                prop_assert!(body.iter().copied().eq((0..*size).map(|index| index as u8)));
            }
            prop_assert_eq!((client.open_streams(), server.open_streams()), (0, 0));
        }
    }

    #[test]
    fn goaway_resets_requests_that_are_not_answered() {
        let mut out = Vec::new();
        let mut client = Http2Connection::<u8>::to_server(0, &mut out);
        let streams = [1, 2, 3].map(|kept| client.ask(kept, &mut out, |_| {}));
        assert!(client.has_room());
        let mut input = Vec::new();
        push_settings(&mut input, &[(setting::MAX_CONCURRENT_STREAMS, 7)]);
        push_go_away(&mut input, streams[0], ErrorCode::NoError, "");
        let reset = |stream: usize| Http2Event::Reset { stream: streams[stream], kept: Box::new(stream as u8 + 1) };
        // Callers wait for more input after `NeedMore`, so the resets come first.
        assert_eq!(client.take(&input, 0, &mut out), Ok((input.len(), reset(2))));
        assert_eq!(client.take(&[], 0, &mut out), Ok((0, reset(1))));
        assert_eq!(client.take(&[], 0, &mut out), Ok((0, Http2Event::NeedMore)));
        assert!(!client.has_room() && client.open_streams() == 1);
    }
}
