//! The protocol of a connection, which stores its calls. The methods hide the differences between HTTP/1 and HTTP/2.

use crate::api::v3::rpc::Method;
use crate::shell::auth::waiter::Presence;
use crate::shell::clients::CallId;
use crate::shell::clients::call::state::{Attempt, Call};
use crate::shell::memory::requests::RequestMemory;
use crate::shell::memory::responses::OUT_HIGH_BYTES;
use crate::wire::http_body::RequestReader;
use crate::wire::http2::connection::Http2Connection;
use crate::wire::http2::frame::ErrorCode;
use crate::wire::websocket::Websocket;

/// A websocket, through which the client sends the requests of a call.
pub struct OpenWebsocket {
    pub parser: Websocket,
    pub method: Method,
    /// A message has arrived.
    pub has_request: bool,
    /// Further messages belong to the call.
    pub is_receiving: bool,
    /// Another thread is converting a message.
    pub is_converting: bool,
    /// The incomplete message.
    pub memory: RequestMemory,
}

/// The state of an HTTP/1 connection. It serves one call at a time. Writes of the v2 API aren't calls, because several
/// can be in progress.
#[derive(Default)]
pub struct Http1Connection {
    pub reader: RequestReader,
    current: Option<Box<(CallId, Call)>>,
    last_id: u32,
    /// Set if the next request in the input was already tried.
    pub attempt: Option<Attempt>,
    /// Like [`Call::presence`], for a request that has no call yet.
    pub presence: Option<Presence>,
    /// The current call can continue when data was sent.
    needs_room: bool,
    /// No further request is served before the writes in progress were answered.
    pub waits_for_writes: bool,
    pub websocket: Option<Box<OpenWebsocket>>,
    /// Whether the server reads during the current call, to notice when the client has left.
    pub ends_with_client: bool,
    /// The client waits for `100 Continue`.
    pub owes_continue: bool,
    /// The connection is closed after the current response.
    pub is_last: bool,
    /// The response is incomplete, so that the connection must be reset.
    pub is_broken: bool,
}

impl Http1Connection {
    fn get(&mut self, id: CallId) -> Option<&mut Call> {
        self.current.as_deref_mut().filter(|(current, _)| *current == id).map(|(_, call)| call)
    }

    /// The ID of the current call.
    pub fn current(&self) -> Option<CallId> {
        self.current.as_ref().map(|current| current.0)
    }

    /// The ID for the next request.
    pub fn next_id(&mut self) -> CallId {
        self.last_id = self.last_id.wrapping_add(1);
        CallId::new(self.last_id)
    }

    /// Ends the call, if the call is the current one.
    fn end(&mut self, id: CallId, keep_alive: bool) -> Option<Call> {
        self.is_last |= !keep_alive;
        self.needs_room = false;
        self.current.take_if(|current| current.0 == id).map(|current| current.1)
    }
}

/// The protocol of a connection, with the state of its calls.
pub enum Transport {
    Http1(Box<Http1Connection>),
    Http2(Box<Http2Connection<Call>>),
}

impl Transport {
    /// The call with this ID, if it is open.
    #[inline]
    pub fn get(&mut self, id: CallId) -> Option<&mut Call> {
        match self {
            Self::Http1(http) => http.get(id),
            Self::Http2(http) => http.kept(id),
        }
    }

    /// The call for a request that is being served. With HTTP/1, a request that completes at once never gets one.
    pub fn get_or_start(&mut self, id: CallId) -> &mut Call {
        if let Self::Http1(http) = self
            && http.current() != Some(id)
        {
            http.current = Some(Box::new((id, Call::default())));
        }
        self.get(id).expect("the stream of a request that is being served is open")
    }

    /// The open calls for which `predicate` returns true.
    pub fn calls_where(&self, predicate: impl Fn(&Call) -> bool) -> Vec<CallId> {
        match self {
            Self::Http1(http) => {
                http.current.iter().filter(|current| predicate(&current.1)).map(|current| current.0).collect()
            }
            Self::Http2(http) => http.streams_where(predicate),
        }
    }

    /// Number of open calls.
    #[inline]
    pub fn len(&self) -> usize {
        match self {
            Self::Http1(http) => usize::from(http.current.is_some()),
            Self::Http2(http) => http.open_streams(),
        }
    }

    /// Approximate memory of the protocol and its calls.
    pub fn memory(&self) -> usize {
        match self {
            Self::Http1(http) => http.current.as_ref().map_or(0, |current| current.1.memory()),
            Self::Http2(http) => http.memory(Call::memory),
        }
    }

    /// Whether responses must have the order of the requests.
    #[inline]
    pub const fn is_ordered(&self) -> bool {
        matches!(self, Self::Http1(_))
    }

    #[inline]
    pub fn as_http1(&mut self) -> Option<&mut Http1Connection> {
        match self {
            Self::Http1(http) => Some(http),
            Self::Http2(_) => None,
        }
    }

    #[inline]
    pub fn as_http2(&mut self) -> Option<&mut Http2Connection<Call>> {
        match self {
            Self::Http1(_) => None,
            Self::Http2(http) => Some(http),
        }
    }

    pub fn websocket(&mut self) -> Option<&mut OpenWebsocket> {
        self.as_http1()?.websocket.as_deref_mut()
    }

    /// Number of bytes that may be written for the call now: the room in the output buffer for HTTP/1, and what flow
    /// control permits for HTTP/2.
    #[inline]
    pub fn room(&self, id: CallId, out: &[u8]) -> usize {
        match self {
            Self::Http1(_) => OUT_HIGH_BYTES.saturating_sub(out.len()),
            Self::Http2(http) => http.room(id),
        }
    }

    /// Makes [`Self::next_with_room`] return the call when the client can receive data.
    pub fn wait_for_room(&mut self, id: CallId) {
        match self {
            Self::Http1(http) => http.needs_room = true,
            Self::Http2(http) => http.more(id),
        }
    }

    /// Sends data that has waited for the client, until a call can add more.
    #[inline]
    pub fn next_with_room(&mut self, out: &mut Vec<u8>) -> Option<CallId> {
        match self {
            Self::Http1(_) if out.len() >= OUT_HIGH_BYTES => None,
            Self::Http1(http) => http.current().filter(|_| std::mem::take(&mut http.needs_room)),
            Self::Http2(http) => http.pump(out, OUT_HIGH_BYTES),
        }
    }

    /// Number of bytes that wait for the client's flow-control windows.
    #[inline]
    pub fn waiting_bytes(&self) -> usize {
        match self {
            Self::Http1(_) => 0,
            Self::Http2(http) => http.waiting_bytes(),
        }
    }

    /// Like [`Self::waiting_bytes`], for the calls for which `predicate` returns true.
    pub fn waiting_bytes_where(&self, predicate: impl Fn(&Call) -> bool) -> usize {
        match self {
            Self::Http1(_) => 0,
            Self::Http2(http) => http.waiting_bytes_where(predicate),
        }
    }

    /// Lets `write` append a part of an HTTP response in the form of HTTP/1.1, which is converted for HTTP/2.
    #[inline]
    pub fn write_text(&mut self, id: CallId, out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
        let Self::Http2(http) = self else { return write(out) };
        let Some(mut text) = http.kept(id).and_then(|call| call.text.take()) else { return };
        text.send(http, id, out, write);
        if let Some(call) = http.kept(id) {
            call.text = Some(text);
        }
    }

    /// Ends a complete HTTP response, and removes its call.
    #[inline]
    pub fn end_text(&mut self, id: CallId, keep_alive: bool, out: &mut Vec<u8>) -> Option<Call> {
        match self {
            Self::Http1(http) => http.end(id, keep_alive),
            Self::Http2(http) => {
                let call = http.kept(id).map(std::mem::take);
                http.finish(id, out);
                call
            }
        }
    }

    /// Resets the stream or the connection of a call, and removes the call.
    pub fn abort(&mut self, id: CallId, out: &mut Vec<u8>) -> Option<Call> {
        match self {
            Self::Http1(http) => {
                http.is_broken = true;
                http.end(id, false)
            }
            Self::Http2(http) => http.reset(id, ErrorCode::Cancel, out),
        }
    }
}
