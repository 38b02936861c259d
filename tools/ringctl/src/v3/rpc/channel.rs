//! One gRPC connection: HTTP/2 on a socket, and the frames around messages. A message only takes memory for the bytes
//! that have arrived. If the server doesn't answer a ping while calls are open, the connection is closed.

use std::cell::Cell;
use std::future::poll_fn;
use std::rc::Rc;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use h2::client::{Builder, ResponseFuture, SendRequest};
use h2::{Ping, PingPong, RecvStream, SendStream};
use http::{Request, StatusCode};
use prost::Message;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::watch;
use tokio::task::spawn_local;
use tokio::time::{sleep, timeout};

use super::error::RpcError;

/// Flow-control window of a stream and of the connection. It is sufficient for a fast connection to a distant server.
const WINDOW_BYTES: u32 = 8 << 20;
/// Each message begins with a compression flag and its length.
const MESSAGE_HEADER_BYTES: usize = 5;
/// The default limit for answers, which is that of etcdctl.
const RESPONSE_BYTES_MAX: usize = i32::MAX as usize;
/// The shortest time between pings, as in gRPC for Go. Servers close connections whose clients ping too often.
const PING_INTERVAL_MIN: Duration = Duration::from_secs(10);

/// When to ping the server.
#[derive(Clone, Copy, Debug)]
pub struct PingTimes {
    /// Time between two pings.
    pub interval: Duration,
    /// Time limit for the answer to a ping.
    pub timeout: Duration,
}

/// Maximum sizes of messages in bytes.
#[derive(Clone, Copy, Debug)]
pub struct MessageLimits {
    request: usize,
    response: usize,
}

impl MessageLimits {
    /// 0 stands for the default.
    pub fn new(request: i64, response: i64) -> MessageLimits {
        let or = |limit: i64, default| usize::try_from(limit).ok().filter(|limit| *limit > 0).unwrap_or(default);
        MessageLimits {
            request: or(request, usize::MAX).min(u32::MAX as usize),
            response: or(response, RESPONSE_BYTES_MAX),
        }
    }
}

/// An HTTP/2 connection. Clones share it.
#[derive(Clone)]
pub struct Channel {
    limits: MessageLimits,
    requests: SendRequest<Bytes>,
    /// `http://HOST:PORT`.
    origin: Rc<str>,
    state: Rc<ChannelState>,
}

/// What a connection and its calls share.
#[derive(Default)]
struct ChannelState {
    /// Number of open calls.
    open: Cell<usize>,
    /// Size of all answers so far.
    received_bytes: Cell<u64>,
    /// See [`Channel::leave`].
    is_left: watch::Sender<bool>,
}

impl Channel {
    /// Starts HTTP/2 on `socket`. `origin` is the URL of the server.
    pub async fn start<S>(
        socket: S,
        origin: &str,
        keep_alive: PingTimes,
        limits: MessageLimits,
    ) -> Result<Channel, RpcError>
    where
        S: AsyncRead + AsyncWrite + Unpin + 'static,
    {
        let mut builder = Builder::new();
        builder.initial_window_size(WINDOW_BYTES).initial_connection_window_size(WINDOW_BYTES).enable_push(false);
        let (requests, mut connection) =
            builder.handshake(socket).await.map_err(|error| RpcError::not_connected(error.to_string()))?;
        let state = Rc::<ChannelState>::default();
        let pings = connection.ping_pong().expect("only the first call returns None");
        let silent = server_is_silent(pings, keep_alive, state.clone());
        spawn_local(async move {
            // If the connection fails, each call gets its own error.
            tokio::select! {
                _ = connection => {}
                () = silent => {}
            }
        });
        Ok(Channel { limits, requests, origin: origin.into(), state })
    }

    pub fn is_same(&self, other: &Channel) -> bool {
        Rc::ptr_eq(&self.state, &other.state)
    }

    pub fn has_calls(&self) -> bool {
        self.state.open.get() > 0
    }

    pub fn received_bytes(&self) -> u64 {
        self.state.received_bytes.get()
    }

    /// Ends the calls that can move to another member with [`RpcError::member_left`].
    pub fn leave(&self) {
        self.state.is_left.send_replace(true);
    }

    /// Begins a call of `path`. For `can_move`, see [`Channel::leave`].
    pub async fn begin(
        &self,
        path: &str,
        metadata: &[(&'static str, &str)],
        can_move: bool,
    ) -> Result<GrpcStream, RpcError> {
        let mut request = Request::post(format!("{}{path}", self.origin))
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .header("user-agent", concat!("ringctl/", env!("CARGO_PKG_VERSION")));
        for (name, value) in metadata {
            request = request.header(*name, *value);
        }
        let request = request.body(()).map_err(|error| RpcError::not_connected(error.to_string()))?;
        // An error before the request is sent means that no server has received the call.
        let ready = self.requests.clone().ready().await;
        let mut requests = ready.map_err(|error| RpcError::not_connected(error.to_string()))?;
        let (response, out) =
            requests.send_request(request, false).map_err(|error| RpcError::not_connected(error.to_string()))?;
        self.state.open.set(self.state.open.get() + 1);
        let (response, pending) = (GrpcResponse::Head(response), BytesMut::new());
        Ok(GrpcStream { limits: self.limits, out, response, pending, can_move, state: self.state.clone() })
    }
}

/// Ends when the server doesn't answer a ping while calls are open.
async fn server_is_silent(mut pings: PingPong, keep_alive: PingTimes, state: Rc<ChannelState>) {
    loop {
        sleep(keep_alive.interval.max(PING_INTERVAL_MIN)).await;
        if state.open.get() > 0 && !matches!(timeout(keep_alive.timeout, pings.ping(Ping::opaque())).await, Ok(Ok(_))) {
            return;
        }
    }
}

/// The state of the server's answer.
enum GrpcResponse {
    Head(ResponseFuture),
    Body(RecvStream),
}

/// An open call. Dropping it cancels the call.
pub struct GrpcStream {
    limits: MessageLimits,
    out: SendStream<Bytes>,
    response: GrpcResponse,
    /// Received bytes that [`GrpcStream::next`] has not returned yet.
    pending: BytesMut,
    can_move: bool,
    state: Rc<ChannelState>,
}

impl Drop for GrpcStream {
    fn drop(&mut self) {
        self.state.open.set(self.state.open.get() - 1);
    }
}

impl GrpcStream {
    /// Sends a message. After the `last` one, the client's side of the call is closed.
    pub async fn send(&mut self, message: &[u8], last: bool) -> Result<(), RpcError> {
        if message.len() > self.limits.request {
            return Err(RpcError::too_large("trying to send", message.len(), self.limits.request));
        }
        let mut frame = BytesMut::with_capacity(MESSAGE_HEADER_BYTES + message.len());
        frame.put_u8(0);
        frame.put_u32(message.len() as u32);
        frame.put_slice(message);
        let mut rest = frame.freeze();
        // The flow-control window of the server may be smaller than the message.
        while !rest.is_empty() {
            self.out.reserve_capacity(rest.len());
            if self.out.capacity() == 0 {
                match poll_fn(|context| self.out.poll_capacity(context)).await {
                    Some(room) => drop(room?),
                    // The server has already ended the call. Its answer has the reason.
                    None => return Ok(()),
                }
            }
            let part = rest.split_to(self.out.capacity().min(rest.len()));
            if !part.is_empty() {
                self.out.send_data(part, last && rest.is_empty())?;
            }
        }
        Ok(())
    }

    /// The next message of the server. `None` if the call has ended successfully.
    pub async fn next(&mut self) -> Result<Option<Bytes>, RpcError> {
        let (mut is_left, can_move) = (self.state.is_left.subscribe(), self.can_move);
        tokio::select! {
            biased;
            message = self.receive() => message,
            _ = is_left.wait_for(|is_left| *is_left), if can_move => Err(RpcError::member_left()),
        }
    }

    async fn receive(&mut self) -> Result<Option<Bytes>, RpcError> {
        loop {
            if let Some(message) = take_message(&mut self.pending, self.limits.response)? {
                return Ok(Some(message));
            }
            match &mut self.response {
                GrpcResponse::Head(head) => {
                    let response = head.await?;
                    if response.status() != StatusCode::OK {
                        let why = format!("answered {} to a gRPC call", response.status());
                        return Err(RpcError::unexpected_response(why));
                    }
                    if let Some(ended) = RpcError::from_headers(response.headers()) {
                        return ended.map(|()| None);
                    }
                    self.response = GrpcResponse::Body(response.into_body());
                }
                GrpcResponse::Body(body) => {
                    let Some(chunk) = body.data().await else {
                        let trailers = body.trailers().await?.unwrap_or_default();
                        let incomplete = || Err(RpcError::unexpected_response("the answer is incomplete"));
                        return RpcError::from_headers(&trailers).unwrap_or_else(incomplete).map(|()| None);
                    };
                    let chunk = chunk?;
                    body.flow_control().release_capacity(chunk.len())?;
                    self.state.received_bytes.update(|bytes| bytes + chunk.len() as u64);
                    self.pending.extend_from_slice(&chunk);
                }
            }
        }
    }

    /// The next message, decoded.
    pub async fn next_message<M: Message + Default>(&mut self) -> Result<Option<M>, RpcError> {
        self.next().await?.map(|bytes| decode(bytes)).transpose()
    }
}

pub fn decode<M: Message + Default>(bytes: Bytes) -> Result<M, RpcError> {
    M::decode(bytes).map_err(|error| RpcError::unexpected_response(format!("the answer is invalid: {error}")))
}

/// Removes the first message from `pending`, if that is complete.
fn take_message(pending: &mut BytesMut, bytes_max: usize) -> Result<Option<Bytes>, RpcError> {
    let Some(mut head) = pending.get(..MESSAGE_HEADER_BYTES) else { return Ok(None) };
    let (is_compressed, length) = (head.get_u8() != 0, head.get_u32() as usize);
    if is_compressed {
        return Err(RpcError::unexpected_response("the answer is compressed"));
    }
    if length > bytes_max {
        return Err(RpcError::too_large("grpc: received", length, bytes_max));
    }
    if pending.len() < MESSAGE_HEADER_BYTES + length {
        return Ok(None);
    }
    pending.advance(MESSAGE_HEADER_BYTES);
    Ok(Some(pending.split_to(length).freeze()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_separated_for_all_sizes_of_chunks() {
        let all = b"\0\0\0\0\x02ab\0\0\0\0\0\0\0\0\0\x01c";
        for step in 1..=all.len() {
            let (mut pending, mut found) = (BytesMut::new(), Vec::new());
            for part in all.chunks(step) {
                pending.extend_from_slice(part);
                while let Some(message) = take_message(&mut pending, RESPONSE_BYTES_MAX).expect("valid frames") {
                    found.push(message);
                }
            }
            assert_eq!(found, [&b"ab"[..], b"", b"c"], "{step} bytes at a time");
            assert!(pending.is_empty());
        }
    }

    #[test]
    fn compressed_and_too_large_messages_are_rejected() {
        let rejected = |bytes: &[u8], max| take_message(&mut BytesMut::from(bytes), max).is_err();
        assert!(
            rejected(b"\x01\0\0\0\x01a", RESPONSE_BYTES_MAX) && rejected(b"\0\xff\xff\xff\xff", RESPONSE_BYTES_MAX)
        );
        assert!(rejected(b"\0\0\0\0\x02ab", 1) && !rejected(b"\0\0\0\0\x02ab", 2));
    }
}
