//! HTTP/2 connections: gRPC calls, and ordinary HTTP requests, which `text.rs` converts.

use std::cell::Cell;
use std::rc::Rc;

use super::Progress;
use super::state::Transport;
use super::steering::Steering;
use super::text::TextStream;
use crate::api::v3::rpc::{self, CallKind, Method};
use crate::api::v3::status;
use crate::core::step::Step;
use crate::metrics;
use crate::shell::auth::tokens::ShownToken;
use crate::shell::clients::call::calls::Calls;
use crate::shell::clients::call::session::{Session, Slice};
use crate::shell::clients::call::state::{Attempt, Call, ResponseFormat, State};
use crate::shell::clients::frontend::Frontend;
use crate::shell::memory::responses::OUT_HIGH_BYTES;
use crate::shell::net::deadlines::Phase;
use crate::shell::net::input::Input;
use crate::shell::net::listen::Audience;
use crate::wire::grpc::{GrpcCall, GrpcCallError, Inbox};
use crate::wire::http2::connection::{Http2Connection, Http2Event};
use crate::wire::http2::field::HeaderField;
use crate::wire::http2::frame::{ErrorCode, StreamId};

/// A stream is reset if its client sends no more data of a request, or receives no data of a response, for this time.
/// The limit doesn't apply to long-lived streams.
const STREAM_TIMEOUT_SECONDS: u32 = 60;

/// A gRPC call as described by its head. Most calls of a client have the same head.
struct CallHead {
    /// See [`Http2Head::generation`](crate::wire::http2::head::Http2Head::generation).
    generation: u64,
    grpc: GrpcCall,
    method: Method,
    token: Option<Rc<ShownToken>>,
    is_from_go: bool,
    /// The number of calls with this version of the client library.
    count: Rc<Cell<u64>>,
}

pub struct Http2State {
    last_head: Option<CallHead>,
    /// The second in which the client has sent something for the last time.
    received_in: u32,
    /// The second in which a ping was sent, if the client has sent nothing since.
    pinged_in: Option<u32>,
    steering: Steering,
    /// A call of the connection has announced that its messages may be compressed.
    has_gzip: bool,
    /// Further frames wait for room in the pool for requests.
    is_paused: bool,
    must_close: bool,
}

impl Http2State {
    pub fn memory(&self) -> usize {
        self.steering.memory()
    }
}

/// Begins a connection. The settings of the server may follow later.
pub fn begin(calls: &Calls, out: &mut Vec<u8>) -> (Transport, Http2State) {
    let (limits, second) = (&calls.front.limits.v3, calls.front.second.get());
    let mut settings = Vec::new();
    let http = Http2Connection::with_streams(limits.streams_max, second, &mut settings);
    let state = Http2State {
        last_head: None,
        received_in: second,
        pinged_in: None,
        steering: Steering::begin(calls, settings, out),
        has_gzip: false,
        is_paused: false,
        must_close: false,
    };
    (Transport::Http2(Box::new(http.with_ping_pause(limits.ping_pause))), state)
}

/// Ends a connection whose client is idle or too slow.
pub fn time_out(session: &mut Session, phase: Phase, out: &mut Vec<u8>) -> Progress {
    let calls = &mut session.calls;
    let Transport::Http2(http) = &mut calls.transport else { return Progress::Close };
    if phase != Phase::Idle {
        http.leave(out);
        return Progress::Close;
    }

    http.tick(calls.front.second.get());
    http.begin_leaving(out);
    calls.conn.deadline.serve();
    Progress::Continue { reads: true }
}

/// Processes results and input.
pub fn step(session: &mut Session, state: &mut Http2State, input: &mut Input, out: &mut Vec<u8>) -> Progress {
    let Some(mut held) = state.steering.take_output() else { return exchange(session, state, input, out) };

    let progress = exchange(session, state, input, &mut held);
    if matches!(progress, Progress::Close) {
        state.steering.end_silence();
    }
    state.steering.hold_or_send(&session.calls, held, out);
    progress
}

fn exchange(session: &mut Session, state: &mut Http2State, input: &mut Input, out: &mut Vec<u8>) -> Progress {
    let front = session.calls.front;
    let is_closing = front.is_closing(session.calls.conn.audience);
    // No call has begun, and the client would get no GOAWAY to confirm.
    if is_closing && state.steering.is_silent() && !front.is_ready() {
        return Progress::Reset;
    }

    if let Transport::Http2(http) = &mut session.calls.transport {
        http.tick(front.second.get());
        if is_closing {
            http.begin_leaving(out);
        }
        http.continue_leaving(out);
    }

    let is_check_due = session.check_time(is_closing, out);
    // While the connection isn't read, nothing shows whether the client is silent.
    if is_check_due && !state.is_paused && !state.steering.is_silent() {
        check_client(session, state, out);
    }
    if session.calls.conn.requests.share.is_stalled() {
        session.reject_stalled_requests(out);
    }
    session.process_results(out);
    state.steering.move_open_calls(session, is_check_due, out);

    let mut slice = Slice::default();
    let has_taken_all = state.must_close || take_frames(session, state, input, out, &mut slice).is_done();
    let is_done = session.work(out, &mut slice).is_done() && has_taken_all;
    state.steering.move_connection(session, out);

    let Transport::Http2(http) = &session.calls.transport else { return Progress::Close };
    if state.must_close || http.has_left() {
        return Progress::Close;
    }

    let is_busy = state.is_paused || http.awaits_confirmation() || state.steering.has_streams_to_move(&session.calls);
    session.schedule_check(if is_busy { 1 } else { seconds_to_ping(front, state) });
    // The calls may have released their requests in this step.
    let is_done = is_done && !(state.is_paused && session.calls.conn.requests.may_receive());
    let reads = has_taken_all && !state.is_paused;
    if !is_done {
        return Progress::Continue { reads };
    }

    let phase = match input.len() {
        _ if state.steering.is_silent() || state.is_paused => Phase::Served,
        0 if session.calls.len() == 0 => Phase::Idle,
        0 => Phase::Served,
        _ => Phase::Head,
    };
    session.calls.conn.deadline.enter(phase, front.second.get());
    Progress::Wait { reads }
}

/// Sends a ping if the client has been silent, and resets streams that make no progress.
fn check_client(session: &mut Session, state: &mut Http2State, out: &mut Vec<u8>) {
    let calls = &mut session.calls;
    let (second, limits) = (calls.front.second.get(), &calls.front.limits.v3);
    let Transport::Http2(http) = &mut calls.transport else { return };
    match state.pinged_in {
        Some(pinged_in) if second.wrapping_sub(pinged_in) > limits.keepalive_timeout => {
            tracing::debug!("a client did not answer a ping");
            state.must_close = true;
            return;
        }
        None if second.wrapping_sub(state.received_in) >= limits.keepalive_interval => {
            http.ping(out);
            state.pinged_in = Some(second);
        }
        _ => {}
    }

    for id in http.overdue(second, STREAM_TIMEOUT_SECONDS, |call| call.state.is_long_lived()) {
        calls.abort(id, out);
    }
}

/// Number of seconds until a ping has to be sent, or its answer is overdue.
fn seconds_to_ping(front: &Frontend, state: &Http2State) -> u32 {
    let limits = &front.limits.v3;
    let (since, limit) = match state.pinged_in {
        Some(pinged_in) => (pinged_in, limits.keepalive_timeout + 1),
        None => (state.received_in, limits.keepalive_interval),
    };
    limit.saturating_sub(front.second.get().wrapping_sub(since)).max(1)
}

/// Processes the complete frames in the input.
fn take_frames(
    session: &mut Session,
    state: &mut Http2State,
    input: &mut Input,
    out: &mut Vec<u8>,
    slice: &mut Slice,
) -> Step {
    let front = session.calls.front;
    let second = front.second.get();
    while out.len() < OUT_HIGH_BYTES {
        if slice.is_over() || session.calls.watching.requests_left == 0 {
            return Step::More;
        }
        state.is_paused = !session.calls.conn.requests.may_receive();
        if state.is_paused {
            return Step::Done;
        }

        let Transport::Http2(http) = &mut session.calls.transport else { return Step::Done };
        let (used, event) = match http.take(input.unread(), second, out) {
            Ok(taken) => taken,
            Err(error) => {
                tracing::debug!(%error, "closed an HTTP/2 connection");
                state.must_close = true;
                return Step::Done;
            }
        };

        if used > 0 {
            (state.received_in, state.pinged_in) = (second, None);
            session.calls.conn.requests.share.note_progress(used);
        }
        if !matches!(event, Http2Event::NeedMore) {
            // The call may end in this step, after which the time limit must begin again.
            session.calls.conn.deadline.serve();
        }
        match event {
            Http2Event::NeedMore => {
                session.calls.early_arrival = None;
                input.advance(used);
                return Step::Done;
            }
            Http2Event::Head { stream, is_over } => begin_stream(session, state, stream, is_over, out),
            Http2Event::Data { stream, bytes, is_over } => {
                receive(session, stream, bytes, is_over, out);
                // Small messages are decompressed on this thread, which can take as long as many other frames.
                if state.has_gzip && slice.has_elapsed() {
                    input.advance(used);
                    return Step::More;
                }
            }
            Http2Event::Reset { kept, .. } => session.calls.forget(*kept),
        }
        input.advance(used);
    }
    Step::More
}

/// Starts a gRPC call or an ordinary request.
fn begin_stream(session: &mut Session, state: &mut Http2State, id: StreamId, is_last: bool, out: &mut Vec<u8>) {
    let calls = &mut session.calls;
    let Transport::Http2(http) = &mut calls.transport else { return };
    let head = http.head();
    let known = state.last_head.as_ref().filter(|known| known.generation == head.generation());
    let (grpc, method, token, is_from_go) = match known {
        Some(CallHead { grpc, method, token, is_from_go, count, .. }) => {
            metrics::add(count, 1);
            (grpc.clone(), Ok(*method), token.clone(), *is_from_go)
        }
        None => {
            let (grpc, method) = match GrpcCall::read(head) {
                _ if calls.conn.audience != Audience::Clients => return begin_text(session, state, id, is_last, out),
                Ok(grpc) => (grpc, rpc::of(head.path())),
                Err(GrpcCallError::Refused(status)) => (GrpcCall::default(), Err(status)),
                Err(GrpcCallError::OtherContent) => return begin_text(session, state, id, is_last, out),
                Err(GrpcCallError::Malformed) => {
                    http.reset(id, ErrorCode::ProtocolError, out);
                    return;
                }
            };
            let token = GrpcCall::token(head).map(|text| ShownToken::again(&mut calls.last_token, text));
            let agent = head.get(HeaderField::UserAgent).unwrap_or_default();
            if *calls.agent != *agent {
                calls.agent = agent.into();
            }
            let version = head.get(HeaderField::ClientVersion);
            let is_from_go = version.is_some();
            if let Ok(method) = method {
                let (generation, grpc, token) = (head.generation(), grpc.clone(), token.clone());
                let count = calls.front.member.metrics.client_versions.of(version, method.kind() != CallKind::Unary);
                metrics::add(&count, 1);
                state.last_head = Some(CallHead { generation, grpc, method, token, is_from_go, count });
            }
            (grpc, method, token, is_from_go)
        }
    };

    state.has_gzip |= grpc.has_gzip;
    let arrival = calls.early_arrival.unwrap_or(calls.front.now.get());
    let deadline = grpc.timeout.and_then(|timeout| arrival.checked_add(timeout));
    let memory = calls.conn.watches.reserve_stream(matches!(method, Ok(Method::Watch))).ok();
    let method = if memory.is_some() { method } else { Err(status::TOO_MANY_REQUESTS) };
    let Some(call) = calls.get(id) else { return };
    call.stream_memory = memory;
    (call.deadline, call.needs_leader, call.token, call.is_from_go) = (deadline, grpc.needs_leader, token, is_from_go);
    if grpc.has_gzip {
        call.inbox = Inbox::new(true);
    }

    call.format = ResponseFormat::Grpc(grpc);
    match method {
        Ok(method) => session.start_call(id, method, out),
        Err(status) => calls.reject(id, &status, out),
    }

    if is_last {
        session.receive(id, &[], true, out);
    }
}

fn begin_text(session: &mut Session, state: &mut Http2State, id: StreamId, is_last: bool, out: &mut Vec<u8>) {
    state.steering.end_silence();

    let Transport::Http2(http) = &mut session.calls.transport else { return };
    let Ok(memory) = session.calls.conn.watches.reserve_stream(false) else {
        http.reset(id, ErrorCode::RefusedStream, out);
        return;
    };
    let text = TextStream::new(http.head(), is_last);
    if let Some(call) = http.kept(id) {
        (call.text, call.stream_memory) = (Some(Box::new(text)), Some(memory));
    }
    serve_text(session, id, out);
}

/// Processes data of a request.
fn receive(session: &mut Session, id: StreamId, bytes: &[u8], is_last: bool, out: &mut Vec<u8>) {
    let Some(call) = session.calls.get(id) else { return };
    let Call { text: Some(text), state, .. } = call else { return session.receive(id, bytes, is_last, out) };
    if text.is_started {
        return;
    }
    text.receive(bytes, is_last);
    if !matches!(state, State::WaitingText(_)) {
        return serve_text(session, id, out);
    }
    // The request is served again later, for example when the client's password was verified.
    let now = text.request.len();
    if session.calls.resize_request(id, now).is_err() {
        metrics::add(&session.calls.front.member.metrics.bodies_refused, 1);
        session.calls.abort(id, out);
    }
}

fn serve_text(session: &mut Session, id: StreamId, out: &mut Vec<u8>) {
    let attempt =
        Attempt { begun: session.calls.early_arrival.unwrap_or(session.calls.front.now.get()), is_confirmed: None };
    session.serve_text(id, attempt, out);
}
