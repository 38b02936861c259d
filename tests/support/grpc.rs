//! A gRPC client on one HTTP/2 connection, which can stop reading and cancel calls. It uses the default flow-control windows,
//! so that large messages have to wait for window updates in both directions. Like a real client, it connects again after GOAWAY.

use std::collections::BTreeMap;
use std::io::{self, BufReader, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::thread;
use std::time::{Duration, Instant};

use loona_hpack::Decoder;

use crate::http::RESPONSE_TIMEOUT;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// The initial flow-control window of a stream and of the connection.
const WINDOW: i64 = 65_535;
/// The default limit for the size of a frame.
const FRAME_BYTES_MAX: usize = 16_384;

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;
const CONTINUATION: u8 = 9;
const END_STREAM: u8 = 1;
const ACK: u8 = 1;
const END_HEADERS: u8 = 4;

/// The identifier of the setting that determines the initial flow-control window of streams.
const INITIAL_WINDOW_SIZE: [u8; 2] = [0, 4];
/// The error code for a stream that has had no effect.
const REFUSED_STREAM: u32 = 7;
/// The error code for a cancelled stream.
const CANCEL: u32 = 8;

/// The names of gRPC's status codes. Each code is the index of its name.
const STATUS_CODES: [&str; 17] = [
    "OK",
    "CANCELLED",
    "UNKNOWN",
    "INVALID_ARGUMENT",
    "DEADLINE_EXCEEDED",
    "NOT_FOUND",
    "ALREADY_EXISTS",
    "PERMISSION_DENIED",
    "RESOURCE_EXHAUSTED",
    "FAILED_PRECONDITION",
    "ABORTED",
    "OUT_OF_RANGE",
    "UNIMPLEMENTED",
    "INTERNAL",
    "UNAVAILABLE",
    "DATA_LOSS",
    "UNAUTHENTICATED",
];

/// The status of a finished call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GrpcStatus {
    /// The name of the code.
    pub code: String,
    pub message: String,
}

impl std::fmt::Display for GrpcStatus {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} {}", self.code, self.message)
    }
}

/// The responses and the state of a call.
#[derive(Default)]
pub struct CallProgress {
    /// The fields of the response's head.
    pub head: Vec<(String, String)>,
    /// Complete messages, without their prefixes. For a request without gRPC, the parts of the body.
    pub responses: Vec<Vec<u8>>,
    pub ended: Option<GrpcStatus>,
    partial: Vec<u8>,
    is_grpc: bool,
    /// The bytes that the call may still send.
    window: i64,
}

struct State {
    calls: BTreeMap<u32, CallProgress>,
    next_stream: u32,
    /// The bytes that the connection may still send.
    window: i64,
    initial_window: i64,
    /// Window updates that are held back until [`GrpcClient::resume_reading`], or `None` if updates are sent
    /// immediately.
    held_back: Option<Vec<u8>>,
    /// Why the connection has ended.
    closed: Option<String>,
    has_settings: bool,
    /// The stream numbers in the GOAWAY frames without an error.
    go_aways: Vec<u32>,
}

struct Connection {
    state: Mutex<State>,
    changed: Condvar,
    writer: Mutex<TcpStream>,
    /// `None` if the server has already closed the connection.
    server: Option<SocketAddr>,
}

/// A client whose connections are closed when it is dropped. The last connection takes new calls.
pub struct GrpcClient(Mutex<Vec<Arc<Connection>>>);

/// A call that has begun. Dropping it cancels it.
pub struct GrpcCall {
    connection: Arc<Connection>,
    stream: u32,
}

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let mut out = (payload.len() as u32).to_be_bytes()[1..].to_vec();
    out.extend_from_slice(&[kind, flags]);
    out.extend_from_slice(&stream.to_be_bytes());
    out.extend_from_slice(payload);
    out
}

/// Appends a header without adding it to the dynamic table.
fn literal(out: &mut Vec<u8>, name: &str, value: &str) {
    out.push(0);
    for text in [name, value] {
        // Lengths from 127 on take more than one byte.
        match text.len().checked_sub(127) {
            None => out.push(text.len() as u8),
            Some(rest) if rest < 128 => out.extend([127, rest as u8]),
            Some(rest) => {
                assert!(rest < 1 << 14, "the header is too long");
                out.extend([127, rest as u8 | 128, (rest >> 7) as u8]);
            }
        }
        out.extend_from_slice(text.as_bytes());
    }
}

impl GrpcClient {
    pub fn open(host_port: &str) -> io::Result<Self> {
        let socket = TcpStream::connect(host_port)?;
        socket.set_nodelay(true)?;
        Self::on(socket)
    }

    pub fn on(socket: TcpStream) -> io::Result<Self> {
        Ok(Self(Mutex::new(vec![Connection::start(socket)?])))
    }

    fn connections(&self) -> MutexGuard<'_, Vec<Arc<Connection>>> {
        self.0.lock().expect("no thread panicked while holding the lock")
    }

    fn current(&self) -> Arc<Connection> {
        Arc::clone(self.connections().last().expect("a client has a connection"))
    }

    /// The connection for a new call. If the server has stopped, the call fails on the old connection.
    fn for_call(&self) -> Arc<Connection> {
        let last = self.current();
        let server = last.server.filter(|_| !last.state().go_aways.is_empty());
        let socket =
            server.and_then(|server| TcpStream::connect(server).ok()).filter(|socket| socket.set_nodelay(true).is_ok());
        self.connections().extend(socket.and_then(|socket| Connection::start(socket).ok()));
        self.current()
    }

    /// Whether the server has sent its settings on the last connection.
    pub fn has_settings(&self) -> bool {
        self.current().state().has_settings
    }

    /// The stream numbers in the GOAWAY frames on the last connection.
    pub fn go_aways(&self) -> Vec<u32> {
        self.current().state().go_aways.clone()
    }

    /// Sends the headers of a call.
    pub fn begin(&self, path: &str, metadata: &[(String, String)]) -> io::Result<GrpcCall> {
        let mut fields = vec![(":method", "POST"), (":scheme", "http"), (":path", path), (":authority", "conformance")];
        fields.extend([("content-type", "application/grpc"), ("te", "trailers")]);
        fields.extend(metadata.iter().map(|(name, value)| (&**name, &**value)));
        self.begin_stream(&fields, END_HEADERS, true)
    }

    /// Sends the headers of a request without gRPC. With `is_last`, the request has no body.
    pub fn request(&self, fields: &[(&str, &str)], is_last: bool) -> io::Result<GrpcCall> {
        self.begin_stream(fields, if is_last { END_HEADERS | END_STREAM } else { END_HEADERS }, false)
    }

    fn begin_stream(&self, fields: &[(&str, &str)], flags: u8, is_grpc: bool) -> io::Result<GrpcCall> {
        let mut block = Vec::new();
        fields.iter().for_each(|(name, value)| literal(&mut block, name, value));
        let connection = self.for_call();
        // Locks the writer first, because stream IDs must be sent in ascending order.
        let mut writer = connection.writer.lock().expect("no thread panicked while holding the lock");
        let mut state = connection.state();
        let stream = state.next_stream;
        state.next_stream += 2;
        let window = state.initial_window;
        state.calls.insert(stream, CallProgress { window, is_grpc, ..CallProgress::default() });
        drop(state);
        writer.write_all(&frame(HEADERS, flags, stream, &block))?;
        drop(writer);
        Ok(GrpcCall { connection, stream })
    }

    /// Lets the server send a gigabyte without waiting for window updates.
    pub fn widen_windows(&self) -> io::Result<()> {
        let bytes = (1_u32 << 30).to_be_bytes();
        let setting = [&INITIAL_WINDOW_SIZE[..], &bytes].concat();
        self.current().send(&[frame(SETTINGS, 0, 0, &setting), frame(WINDOW_UPDATE, 0, 0, &bytes)].concat())
    }

    /// Stops sending window updates. To the server, the client seems to read nothing.
    pub fn stop_reading(&self) {
        self.current().state().held_back.get_or_insert_default();
    }

    /// After [`Self::stop_reading`], lets the server fill the windows once more.
    pub fn read_one_window(&self) -> io::Result<()> {
        let updates = self.current().state().held_back.replace(Vec::new()).unwrap_or_default();
        self.current().send(&updates)
    }

    pub fn resume_reading(&self) -> io::Result<()> {
        let updates = self.current().state().held_back.take().unwrap_or_default();
        self.current().send(&updates)
    }

    /// Closes the connection, which ends all calls.
    pub fn close(&self) {
        // This also ends the thread that receives.
        for connection in self.connections().iter() {
            if let Ok(writer) = connection.writer.lock() {
                writer.shutdown(Shutdown::Both).ok();
            }
        }
    }
}

impl Drop for GrpcClient {
    fn drop(&mut self) {
        self.close();
    }
}

impl GrpcCall {
    /// Sends a message. `is_last` ends the client's side of the call.
    pub fn send(&self, message: &[u8], is_last: bool) -> io::Result<()> {
        let mut bytes = vec![0];
        bytes.extend_from_slice(&(message.len() as u32).to_be_bytes());
        bytes.extend_from_slice(message);
        self.send_bytes(&bytes, is_last)
    }

    /// Sends a part of the request's body as the flow-control windows permit.
    pub fn send_bytes(&self, bytes: &[u8], is_last: bool) -> io::Result<()> {
        let mut rest = bytes;
        while !rest.is_empty() {
            let room = self.wait_for_window(rest.len().min(FRAME_BYTES_MAX))?;
            if room == 0 {
                return Ok(()); // The call has ended.
            }
            let (part, behind) = rest.split_at(room);
            rest = behind;
            let flags = if is_last && rest.is_empty() { END_STREAM } else { 0 };
            self.connection.send(&frame(DATA, flags, self.stream, part))?;
        }
        Ok(())
    }

    /// Sends a small part of a message without regard to flow control, even if the call has ended.
    pub fn send_part(&self, part: &[u8]) -> io::Result<()> {
        self.connection.send(&frame(DATA, 0, self.stream, part))
    }

    /// Ends the client's side of the call.
    pub fn finish(&self) -> io::Result<()> {
        self.connection.send(&frame(DATA, END_STREAM, self.stream, &[]))
    }

    /// Waits until the flow-control windows are open, and reserves up to `wanted` bytes of them. Returns the number of
    /// reserved bytes, or zero if the call has ended.
    fn wait_for_window(&self, wanted: usize) -> io::Result<usize> {
        let until = Instant::now() + RESPONSE_TIMEOUT;
        let mut state = self.connection.state();
        loop {
            let window = state.window;
            let Some(call) = state.calls.get_mut(&self.stream).filter(|call| call.ended.is_none()) else {
                return Ok(0);
            };
            let room = usize::try_from(window.min(call.window)).unwrap_or(0).min(wanted);
            if room > 0 {
                call.window -= room as i64;
                state.window -= room as i64;
                return Ok(room);
            }
            if let Some(why) = &state.closed {
                return Err(io::Error::other(why.clone()));
            }
            if Instant::now() >= until {
                return Err(io::Error::other("the server sends no window updates"));
            }
            state = self
                .connection
                .changed
                .wait_timeout(state, RESPONSE_TIMEOUT)
                .expect("no thread panicked while holding the lock")
                .0;
        }
    }

    /// Waits until `condition` holds, the call has ended or `timeout` has passed. Then returns the result of `take`.
    pub fn wait<T>(
        &self,
        timeout: Duration,
        condition: impl Fn(&CallProgress) -> bool,
        take: impl FnOnce(&CallProgress) -> T,
    ) -> T {
        let until = Instant::now() + timeout;
        let mut state = self.connection.state();
        loop {
            let closed = state.closed.clone();
            let call = state.calls.get_mut(&self.stream).expect("the entry exists until the call is dropped");
            if let (None, Some(why)) = (&call.ended, closed) {
                let message = format!("connection lost: {why}");
                call.ended = Some(GrpcStatus { code: "UNAVAILABLE".into(), message });
            }
            let left = until.saturating_duration_since(Instant::now());
            if call.ended.is_some() || condition(call) || left.is_zero() {
                return take(call);
            }
            state =
                self.connection.changed.wait_timeout(state, left).expect("no thread panicked while holding the lock").0;
        }
    }
}

impl Drop for GrpcCall {
    fn drop(&mut self) {
        let call = self.connection.state().calls.remove(&self.stream);
        if call.is_some_and(|call| call.ended.is_none()) {
            // Cancelling fails only when the connection is closed.
            self.connection.send(&frame(RST_STREAM, 0, self.stream, &CANCEL.to_be_bytes())).ok();
        }
    }
}

impl Connection {
    fn start(socket: TcpStream) -> io::Result<Arc<Self>> {
        let reader = BufReader::new(socket.try_clone()?);
        let state = State {
            calls: BTreeMap::new(),
            next_stream: 1,
            window: WINDOW,
            initial_window: WINDOW,
            held_back: None,
            closed: None,
            has_settings: false,
            go_aways: Vec::new(),
        };
        let connection = Arc::new(Self {
            state: Mutex::new(state),
            changed: Condvar::new(),
            server: socket.peer_addr().ok(),
            writer: Mutex::new(socket),
        });
        connection.send(&[PREFACE, &frame(SETTINGS, 0, 0, &[])].concat())?;
        let receiver = Arc::clone(&connection);
        thread::spawn(move || {
            let why = receiver.receive(reader).err().map_or_else(|| "closed".to_owned(), |e| e.to_string());
            receiver.state().closed = Some(why);
            receiver.changed.notify_all();
        });
        Ok(connection)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no thread panicked while holding the lock")
    }

    fn send(&self, bytes: &[u8]) -> io::Result<()> {
        self.writer.lock().expect("no thread panicked while holding the lock").write_all(bytes)
    }

    /// Receives frames until the connection is closed.
    fn receive(&self, mut from: impl Read) -> io::Result<()> {
        let mut decoder = Decoder::new();
        // A header block in several frames, and whether its first frame ends the stream.
        let (mut block, mut ends) = (Vec::new(), false);
        loop {
            let mut head = [0; 9];
            from.read_exact(&mut head)?;
            let length = u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize;
            if length > FRAME_BYTES_MAX {
                return Err(io::Error::other(format!("a frame of {length} bytes")));
            }
            let mut payload = vec![0; length];
            from.read_exact(&mut payload)?;
            let (kind, flags) = (head[3], head[4]);
            let stream = u32::from_be_bytes([head[5], head[6], head[7], head[8]]);
            match kind {
                DATA => {
                    if !payload.is_empty() {
                        let bytes = (payload.len() as u32).to_be_bytes();
                        let mut updates = frame(WINDOW_UPDATE, 0, 0, &bytes);
                        if flags & END_STREAM == 0 {
                            updates.extend(frame(WINDOW_UPDATE, 0, stream, &bytes));
                        }
                        let held_back = self.state().held_back.as_mut().map(|held| held.append(&mut updates)).is_some();
                        if !held_back {
                            self.send(&updates)?;
                        }
                    }
                    if let Some(call) = self.state().calls.get_mut(&stream) {
                        if call.is_grpc {
                            call.partial.extend_from_slice(&payload);
                            call.take_messages();
                        } else if !payload.is_empty() {
                            call.responses.push(payload);
                        }
                        if flags & END_STREAM != 0 {
                            call.end(&[]);
                        }
                    }
                }
                HEADERS | CONTINUATION => {
                    if kind == HEADERS {
                        ends = flags & END_STREAM != 0;
                    }
                    block.extend_from_slice(&payload);
                    if flags & END_HEADERS != 0 {
                        let headers = decoder.decode(&std::mem::take(&mut block));
                        let headers = headers.map_err(|e| io::Error::other(format!("{e:?}")))?;
                        if let Some(call) = self.state().calls.get_mut(&stream) {
                            if call.head.is_empty() {
                                let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
                                call.head = headers.iter().map(|(name, value)| (text(name), text(value))).collect();
                            }
                            if ends {
                                call.end(&headers);
                            }
                        }
                    }
                }
                RST_STREAM => {
                    let code = if payload == REFUSED_STREAM.to_be_bytes() { "UNAVAILABLE" } else { "INTERNAL" };
                    let reason = format!("stream reset: {payload:?}");
                    if let Some(call) = self.state().calls.get_mut(&stream) {
                        call.ended.get_or_insert(GrpcStatus { code: code.into(), message: reason });
                    }
                }
                SETTINGS if flags & ACK == 0 => {
                    let mut state = self.state();
                    state.has_settings = true;
                    let (settings, _) = payload.as_chunks::<6>();
                    for setting in settings.iter().filter(|setting| setting[..2] == INITIAL_WINDOW_SIZE) {
                        let value = i64::from(u32::from_be_bytes([setting[2], setting[3], setting[4], setting[5]]));
                        let by = value - std::mem::replace(&mut state.initial_window, value);
                        state.calls.values_mut().for_each(|call| call.window += by);
                    }
                    drop(state);
                    self.send(&frame(SETTINGS, ACK, 0, &[]))?;
                }
                PING if flags & ACK == 0 => self.send(&frame(PING, ACK, 0, &payload))?,
                // After a GOAWAY without an error, the server still completes the calls that have begun.
                GOAWAY if payload.get(4..8) != Some(&[0; 4]) => {
                    return Err(io::Error::other(format!("GOAWAY {payload:?}")));
                }
                GOAWAY => {
                    let last = u32::from_be_bytes(payload[..4].try_into().map_err(io::Error::other)?);
                    self.state().go_aways.push(last);
                }
                WINDOW_UPDATE => {
                    let by = i64::from(u32::from_be_bytes(payload[..].try_into().map_err(io::Error::other)?));
                    let mut state = self.state();
                    match state.calls.get_mut(&stream) {
                        Some(call) => call.window += by,
                        None if stream == 0 => state.window += by,
                        None => {}
                    }
                }
                _ => {}
            }
            self.changed.notify_all();
        }
    }
}

impl CallProgress {
    /// Stores the status of the call, which the last `headers` contain.
    fn end(&mut self, headers: &[(Vec<u8>, Vec<u8>)]) {
        let succeeded = || GrpcStatus { code: STATUS_CODES[0].to_owned(), message: String::new() };
        self.ended.get_or_insert_with(|| if self.is_grpc { status(headers) } else { succeeded() });
    }

    /// Moves complete messages to `responses`.
    fn take_messages(&mut self) {
        while let Some(length) = self.partial.get(1..5) {
            let end = 5 + u32::from_be_bytes(length.try_into().expect("four bytes")) as usize;
            if self.partial.len() < end {
                return;
            }
            let rest = self.partial.split_off(end);
            let mut message = std::mem::replace(&mut self.partial, rest);
            message.drain(..5);
            self.responses.push(message);
        }
    }
}

fn status(headers: &[(Vec<u8>, Vec<u8>)]) -> GrpcStatus {
    let value = |name: &str| headers.iter().find(|h| h.0 == name.as_bytes()).map(|h| String::from_utf8_lossy(&h.1));
    let code = value("grpc-status").and_then(|code| STATUS_CODES.get(code.parse::<usize>().ok()?));
    let code = code.map_or_else(|| format!("no status in {headers:?}"), |code| (*code).to_owned());
    let message = value("grpc-message").unwrap_or_default();
    GrpcStatus { code, message: percent_decoded(&message) }
}

fn percent_decoded(text: &str) -> String {
    let mut parts = text.split('%');
    let mut out = parts.next().unwrap_or("").as_bytes().to_vec();
    for part in parts {
        match part.get(..2).and_then(|digits| u8::from_str_radix(digits, 16).ok()) {
            Some(byte) => {
                out.push(byte);
                out.extend_from_slice(&part.as_bytes()[2..]);
            }
            None => out.extend_from_slice(format!("%{part}").as_bytes()),
        }
    }
    String::from_utf8_lossy(&out).into_owned()
}
