//! The calls of one connection: serves requests, processes results, and continues long responses.
//!
//! Nothing here waits. The transport of the connection (`transport`) passes requests, and `connection` calls the
//! transport again when the connection can continue.
//!
//! 1. Each call is answered as soon as its own result is available.
//! 2. A connection works for about [`SLICE`] before others are served. The time is checked only after every few
//!    requests or watchers.
//! 3. While a client doesn't read, responses aren't created. Events and keys remain in the store.

use std::collections::VecDeque;
use std::rc::Rc;
use std::time::{Duration, Instant};

use glommio::timer::Timer;

use super::calls::{Calls, Next, Starved};
use super::failure::timed_out;
use super::long::{Lifetime, Wakeup};
use super::responder::ResponseContext;
use super::results::WorkResult;
use super::state::{Attempt, Call, HttpCall, ResponseFormat, State};
use super::writers::{WritePurpose, Writer};
use crate::api::v3::auth::etcd_status;
use crate::api::v3::rpc::{CallKind, Method};
use crate::api::v3::status::{self, Status};
use crate::core::input::Input as NodeInput;
use crate::core::outcome::ProposalOutcome;
use crate::core::step::Step;
use crate::metrics;
use crate::shell::auth::history_access::{self, Versions};
use crate::shell::auth::tokens::ShownToken;
use crate::shell::clients::CallId;
use crate::shell::clients::service::ops::history;
use crate::shell::clients::service::routes;
use crate::shell::clients::service::v2;
use crate::shell::clients::service::v3::{
    auth, cluster, election, hash, health, kv, lease, lease_list, locks, maintenance, range_stream, snapshot, watch,
};
use crate::shell::clients::service::{differing, permissions};
use crate::shell::clients::transport::json::{JsonCall, JsonResponse, read_messages};
use crate::shell::clients::transport::steering;
use crate::shell::host::clock;
use crate::shell::memory::requests::KeptMessage;
use crate::shell::memory::reservation::Reservation;
use crate::shell::memory::responses::OUT_HIGH_BYTES;
use crate::wire::grpc::{Received, read_timeout, unpack};
use crate::wire::http_body::ReaderAction;
use crate::wire::http_response::{TOO_MANY_BODIES, TOO_MANY_PASSWORDS};

/// How long a connection works before others are served.
const SLICE: Duration = Duration::from_micros(500);
/// Number of requests or watchers that are processed between two checks of the time.
const PER_CHECK: u32 = 8;
/// Longer JSON texts are converted on another thread.
const CONVERTED_AT_ONCE_BYTES: usize = 16 << 10;
/// If more response data than this waits for the client's HTTP/2 flow-control windows, the client's requests wait, too.
/// Events of watches don't count, because a client that reads them slowly may use other streams of the connection.
const UNREAD_BYTES_MAX: usize = 1 << 20;
/// Number of requests that are accepted on long-lived streams without a flow-control window, while more than [`UNREAD_BYTES_MAX`]
/// waits, including events. Their responses have less than 100 bytes, and count in the pool for responses.
const UNREAD_REQUESTS_MAX: usize = 1_000_000;
/// Streams that require a leader end after this number of election timeouts without one, as in etcd.
const LEADERLESS_TIMEOUTS: u32 = 3;
/// Rounds that take longer are counted as slow. After this time, etcd asks the leader again.
const SLOW_ROUND: Duration = Duration::from_millis(500);
/// Number of compressed messages of a connection that are decompressed at the same time. The others wait, because the
/// results stay in memory while the client doesn't read.
const UNPACKED_AT_ONCE: usize = 4;
/// A closed connection with more watchers frees them in its own task.
const FREED_AT_ONCE: usize = 8;

/// The time slice of a connection. The clock is read only if there is much to do.
#[derive(Default)]
pub struct Slice {
    begun: Option<Instant>,
    count: u32,
}

impl Slice {
    /// Counts a step, and returns whether the slice is over.
    pub fn is_over(&mut self) -> bool {
        self.count += 1;
        self.count.is_multiple_of(PER_CHECK) && self.has_elapsed()
    }

    /// Like [`Slice::is_over`], for steps that can take a large part of the slice.
    pub fn has_elapsed(&mut self) -> bool {
        self.begun.get_or_insert_with(clock::monotonic).elapsed() > SLICE
    }
}

/// A question to the cluster whether this member's state is current, for several calls.
struct Round {
    number: u32,
    begun: Instant,
    calls: Vec<CallId>,
}

/// Serves the calls of one connection.
///
/// Each time the connection is served, its transport calls three kinds of methods in this order:
///
/// 1. [`Session::process_results`] handles what other tasks have delivered: applied writes, rounds of ReadIndex, values.
/// 2. [`Session::start_call`] and [`Session::receive`] serve new requests.
/// 3. [`Session::work`] starts the next round, gives long calls their turns, and sends events.
///
/// # Example
///
/// A follower receives a linearizable `Range` of 2,500 keys on stream 1, and a `Put` on stream 3:
///
/// ```text
/// method           what happens                                 stream 1         stream 3
/// receive          kv::range returns Next::AfterRound           Waiting
/// receive          kv::write proposes the Put                                    Served, with a Writer
/// work             one ReadIndex starts for all that wait
///                  (other connections are served)
/// process_results  the round has succeeded, so kv::range runs   Long(RangeRead)
///                  again, and reads the first 1,000 keys
/// work             two turns read the other keys                Long(Measuring)
///                  further turns measure the response, and
///                  send it until the client's window is full    Long(Sending)
/// process_results  the Put is applied, and gets its response                     ended
/// work             the window has opened: Wakeup::Room          ended
/// ```
///
/// A request that waits before it has done anything is simply served again ([`Next`]). Only a call with partial results needs a
/// state of its own, a [`LongCall`](super::long::LongCall).
pub struct Session {
    pub calls: Calls,
    rounds: VecDeque<Round>,
    last_round: u32,
    /// Number of calls at the start of [`Calls::stalled`] that the current pass hasn't served again.
    untried: usize,
    /// Some stalled calls wait until the client has read more. Until then, no call is served.
    is_unread: bool,
    /// See [`UNREAD_REQUESTS_MAX`].
    unread_requests: usize,
    /// Compressed messages that wait until fewer than [`UNPACKED_AT_ONCE`] others are being decompressed.
    packed: VecDeque<(CallId, Vec<u8>)>,
    /// Number of messages that are being decompressed, or whose results weren't processed.
    unpacking: usize,
    /// Results of writes that can't be processed yet.
    outcomes: Vec<(u32, ProposalOutcome)>,
    /// The second of the last check of time limits.
    checked_in: u32,
    /// The connection has had a long-lived call that requires a leader.
    needs_leader: bool,
    /// The users and roles with which the permissions of v2 watches and of searches were checked.
    auth_versions: Versions,
    /// The value of `LocalMember::differences` when the calls in progress began.
    differences: u64,
    is_closed: bool,
}

impl Session {
    pub fn new(calls: Calls) -> Self {
        Self {
            checked_in: calls.front.second.get(),
            differences: calls.front.member.differences.get(),
            calls,
            rounds: VecDeque::new(),
            last_round: 0,
            untried: 0,
            is_unread: false,
            unread_requests: 0,
            packed: VecDeque::new(),
            unpacking: 0,
            outcomes: Vec::new(),
            needs_leader: false,
            is_closed: false,
            auth_versions: Versions::default(),
        }
    }

    /// Starts a call of the v3 API.
    pub fn start_call(&mut self, id: CallId, method: Method, out: &mut Vec<u8>) {
        let calls = &mut self.calls;
        let begun = calls.front.now.get();
        metrics::add(&calls.counts(method).started, 1);
        let is_ready = calls.front.is_ready();
        let Some(call) = calls.get(id) else { return };
        call.open = Some((method, begun));

        if is_ready {
            self.accept_call(id, method, out);
        } else {
            // The connection is still read, so that a cancellation or the deadline ends the call.
            call.state = State::Receiving(method);
            call.inbox.pause();
            calls.stalled.push_back(id);
        }
    }

    /// Lets a call receive its messages, or rejects it.
    fn accept_call(&mut self, id: CallId, method: Method, out: &mut Vec<u8>) {
        let Some(call) = self.calls.get(id) else { return };
        call.state = match method {
            Method::Watch => State::Watching(Box::default()),
            Method::LeaseKeepAlive => State::KeepingAlive(lease::Renewals::default()),
            _ => State::Receiving(method),
        };

        let (needs_leader, is_resumed, has_no_end) = (call.needs_leader, steering::is_resumed(call), call.has_no_end());
        self.calls.endless += usize::from(has_no_end);

        let front = self.calls.front;
        if front.state_differs() && differing::rejects_call(method) {
            self.calls.reject(id, &status::STATE_DIFFERS, out);
        } else if needs_leader {
            self.needs_leader |= method.kind() != CallKind::Unary;
            if !front.member.node.borrow().expects_leader() {
                // This member may have ended the stream before, which then keeps the time limit of an open one.
                let is_early =
                    is_resumed && front.unavailability().is_some() && !self.time_without_leader_left().is_zero();
                self.calls.reject(id, &if is_early { steering::REPEAT } else { status::NO_LEADER }, out);
            }
        }
    }

    /// Continues a call that has begun before this member served clients.
    fn resume_early(&mut self, id: CallId, method: Method, out: &mut Vec<u8>) {
        if !self.calls.front.is_ready() {
            return self.calls.stalled.push_back(id);
        }

        self.accept_call(id, method, out);
        let Some(call) = self.open_call(id) else { return };
        let (received, is_last) = call.inbox.resume();
        call.inbox_memory = None;
        self.receive(id, &received, is_last, out);
    }

    /// Processes data of a v3 call: messages with length prefixes. `is_last` tells that the client has sent everything.
    pub fn receive(&mut self, id: CallId, mut bytes: &[u8], is_last: bool, out: &mut Vec<u8>) {
        let Some(call) = self.open_call(id) else { return };
        let mut inbox = std::mem::take(&mut call.inbox);
        let (mut memory, before) = (call.inbox_memory.take(), inbox.held_bytes());
        let message_bytes_max = self.calls.front.limits.v3.message_bytes_max();
        loop {
            match inbox.next(&mut bytes, message_bytes_max) {
                Ok(Some(Received::Message(message))) => {
                    self.receive_message(id, message, out);
                    if self.open_call(id).is_none() {
                        break;
                    }
                }
                Ok(Some(Received::Packed(message))) => {
                    let calls = &mut self.calls;
                    if calls.resize_request(id, message.len()).is_err() {
                        calls.reject(id, &status::TOO_MANY_REQUESTS, out);
                        break;
                    }

                    self.packed.push_back((id, message));
                    self.unpack_next();
                }
                Ok(None) => break,
                Err(status) => {
                    self.calls.reject(id, &status, out);
                    break;
                }
            }
        }

        let now = if self.open_call(id).is_some() { inbox.held_bytes() } else { 0 };
        let calls = &mut self.calls;
        if now != before && calls.conn.requests.try_resize(&mut memory, now).is_err() {
            metrics::add(&calls.front.member.metrics.bodies_refused, 1);
            return calls.reject(id, &status::TOO_MANY_REQUESTS, out);
        }

        let Some(call) = self.open_call(id) else { return };
        (call.inbox, call.inbox_memory) = (inbox, memory);
        if call.inbox.is_unpacking(is_last) {
            return;
        }

        match &call.state {
            State::Receiving(_) if is_last => {
                let status = call.inbox.ended();
                self.calls.reject(id, &status, out);
            }
            State::KeepingAlive(_) if is_last => lease::end_of_requests(&mut self.calls, id, out),
            State::Served
            | State::Receiving(_)
            | State::Waiting(..)
            | State::WaitingText(_)
            | State::Watching(_)
            | State::KeepingAlive(_)
            | State::Long(_)
            | State::Running(_) => {}
        }
    }

    /// A v3 call that can receive messages.
    fn open_call(&mut self, id: CallId) -> Option<&mut Call> {
        self.calls.get(id).filter(|call| call.open.is_some())
    }

    /// Starts to decompress the next messages.
    fn unpack_next(&mut self) {
        let message_bytes_max = self.calls.front.limits.v3.message_bytes_max();
        while self.unpacking < UNPACKED_AT_ONCE
            && let Some((id, message)) = self.packed.pop_front()
        {
            if self.open_call(id).is_none() {
                continue;
            }
            self.unpacking += 1;

            let (front, from) = (self.calls.front, self.calls.conn.address.get());
            let account = Rc::clone(&self.calls.conn.requests);
            self.calls.start_work(id, async move {
                let _turn = front.decompressions.take(from).await;
                let unpacked = match front.member.memory.process.is_short() {
                    true => Err(status::TOO_MANY_REQUESTS),
                    false => glommio::executor().spawn_blocking(move || unpack(&message, message_bytes_max)).await,
                };

                let message = unpacked.and_then(|message| {
                    // The message counts towards the memory limit for bodies until the session processes it, which has
                    // to wait while the client doesn't read.
                    let memory = Reservation::try_new(&account, message.len())?;
                    Ok((message, memory))
                });
                WorkResult::Unpacked(message)
            });
        }
    }

    fn receive_message(&mut self, id: CallId, message: &[u8], out: &mut Vec<u8>) {
        let calls = &mut self.calls;
        if let Some((method, _)) = calls.get(id).and_then(|call| call.open) {
            metrics::add(&calls.counts(method).received, 1);
        }
        let is_unread = calls.transport.waiting_bytes() > UNREAD_BYTES_MAX;
        // A client that pauses a watch still reads the responses to its renewals.
        let is_blocked = is_unread && calls.room(id, out) == 0;
        self.unread_requests = if is_unread { self.unread_requests + usize::from(is_blocked) } else { 0 };
        let method = match calls.state(id) {
            Some(state) if is_blocked && state.is_long_lived() && self.unread_requests > UNREAD_REQUESTS_MAX => {
                return calls.reject(id, &status::TOO_MANY_REQUESTS, out);
            }
            Some(State::Receiving(method)) => *method,
            Some(State::Watching(_)) => return watch::receive(calls, id, message, out),
            Some(State::KeepingAlive(_)) => return lease::keep_alive(calls, id, message, out),
            // A second message of a call whose request is a single message.
            Some(State::Served | State::Waiting(..) | State::WaitingText(_) | State::Long(_) | State::Running(_))
            | None => return,
        };

        calls.set_state(id, State::Served);
        self.serve(id, method, message, false, out);
    }

    /// Serves a complete request. `is_current` tells that a ReadIndex has succeeded since the request arrived.
    fn serve(&mut self, id: CallId, method: Method, message: &[u8], is_current: bool, out: &mut Vec<u8>) {
        let calls = &mut self.calls;
        // The client has given up, so it doesn't expect a write to take effect from now on.
        if calls.get(id).and_then(|call| call.deadline).is_some_and(|deadline| deadline <= clock::monotonic()) {
            return calls.reject(id, &status::DEADLINE_EXCEEDED, out);
        }

        let obstacle = permissions::check_call(calls, id, method, message).transpose();
        let next = match method {
            _ if let Some(obstacle) = obstacle => obstacle,
            _ if self.is_unread || has_unread_responses(calls) => {
                self.is_unread = true;
                Ok(Next::AfterRoom)
            }
            Method::Range => kv::range(calls, id, message, is_current, out),
            Method::RangeStream => range_stream::serve(calls, id, message, is_current),
            Method::Txn => kv::txn(calls, id, message, is_current, out),
            Method::Put | Method::DeleteRange | Method::Compact => kv::write(calls, id, method, message),
            Method::LeaseGrant | Method::LeaseRevoke => lease::write(calls, id, method, message),
            Method::LeaseTimeToLive => lease_list::time_to_live(calls, id, message, is_current, out),
            Method::LeaseLeases => lease_list::leases(calls, id, is_current, out),
            Method::Status => maintenance::status(calls, id, out),
            Method::Alarm => maintenance::alarm(calls, id, message, is_current, out),
            Method::Defragment => Ok(maintenance::defragment(calls, id)),
            Method::Hash | Method::HashKv => hash::serve(calls, id, method, message),
            Method::Snapshot => snapshot::serve(calls, id),
            Method::MoveLeader => maintenance::move_leader(calls, id, message),
            Method::Downgrade => maintenance::downgrade(calls, id, message, is_current, out),
            Method::Lock | Method::Campaign => locks::enter(calls, id, method, message),
            Method::Unlock | Method::Proclaim | Method::Resign => locks::write(calls, id, method, message),
            Method::Leader => election::leader(calls, id, message, is_current, out),
            Method::Observe => election::observe(calls, id, message, is_current, out),
            Method::MemberList => cluster::list(calls, id, message, is_current, out),
            Method::MemberAdd | Method::MemberRemove | Method::MemberUpdate | Method::MemberPromote => {
                cluster::change(calls, id, method, message)
            }
            Method::HealthCheck | Method::HealthWatch => health::serve(calls, id, method, message, out),
            Method::AuthEnable
            | Method::AuthDisable
            | Method::AuthStatus
            | Method::Authenticate
            | Method::UserAdd
            | Method::UserGet
            | Method::UserList
            | Method::UserDelete
            | Method::UserChangePassword
            | Method::UserGrantRole
            | Method::UserRevokeRole
            | Method::RoleAdd
            | Method::RoleGet
            | Method::RoleList
            | Method::RoleDelete
            | Method::RoleGrantPermission
            | Method::RoleRevokePermission => auth::serve(calls, id, method, message, is_current, out),
            Method::Watch | Method::LeaseKeepAlive => unreachable!("`start_call` gives these calls their own states"),
        };

        let next = match next {
            Ok(Next::Served) => return,
            // This member may not know the latest permissions.
            Err(status) if status.is_about_rights() && !(is_current || calls.is_current_alone()) => {
                Next::AfterRound(None)
            }
            Err(status) => return calls.reject(id, &etcd_status(method, status), out),
            Ok(next) => next,
        };
        if matches!(next, Next::AfterRound(_)) && steering::must_return_read(calls, id) {
            return calls.reject(id, &steering::REPEAT, out);
        }

        let Ok(message) = KeptMessage::new(&calls.conn.requests, message) else {
            metrics::add(&calls.front.member.metrics.bodies_refused, 1);
            return calls.reject(id, &status::TOO_MANY_REQUESTS, out);
        };
        if let Some(call) = calls.get(id) {
            (call.state, call.is_current) = (State::Waiting(method, message), is_current);
        }
        self.wait(id, &next);
    }

    /// Lets a call wait, until [`Session::resume`] serves its request again.
    pub fn wait(&mut self, id: CallId, next: &Next) {
        match next {
            Next::AfterRound(None) => self.calls.readers.push(id),
            Next::AfterRound(Some(limit)) => {
                let (number, limit) = (self.begin_round(vec![id]), *limit);
                let conn = Rc::clone(&self.calls.conn);
                glommio::spawn_local(async move {
                    Timer::new(limit).await;
                    conn.results.end_round(number, false);
                })
                .detach();
            }
            Next::AfterRoom | Next::AfterStart => self.calls.stalled.push_back(id),
            // The task resumes the call.
            Next::AfterWork => {}
            // The transport handles these.
            Next::Served | Next::ServedAlone | Next::Close | Next::AfterWrites | Next::Json(_) | Next::MemberStream => {
            }
        }
    }

    /// Serves a request again that has waited. `is_confirmed` is the result of a round, if the request has waited for
    /// one.
    fn resume(&mut self, id: CallId, is_confirmed: Option<bool>, out: &mut Vec<u8>) {
        match self.calls.take_state(id) {
            Some(State::Waiting(method, message)) => {
                // Another round would cost the request its turn for memory.
                let is_current = is_confirmed == Some(true) || self.calls.get(id).is_some_and(|call| call.is_current);
                self.serve(id, method, &message.into_bytes(), is_current, out);
            }
            Some(State::WaitingText(attempt)) => {
                let attempt = Attempt { is_confirmed: is_confirmed.or(attempt.is_confirmed), ..attempt };
                if let Some(http) = self.calls.transport.as_http1() {
                    // The request is still in the input buffer.
                    http.attempt = Some(attempt);
                    self.calls.end_text(id, true, out);
                } else {
                    self.serve_text(id, attempt, out);
                }
            }
            Some(state) => self.calls.set_state(id, state),
            None => {}
        }
    }

    /// Serves an HTTP/2 request that isn't a gRPC call, if it is complete.
    pub fn serve_text(&mut self, id: CallId, attempt: Attempt, out: &mut Vec<u8>) {
        let calls = &mut self.calls;
        let Some(mut text) = calls.get(id).and_then(|call| call.text.take()) else { return };
        let (front, conn) = (calls.front, Rc::clone(&calls.conn));
        let mut response = Vec::new();
        let next = loop {
            let body_limit = |head: &_| routes::body_limit(front, &conn, head);
            match text.reader.next_wanted(&text.request, &front.limits.http1, body_limit) {
                ReaderAction::Request(_) if self.is_unread || has_unread_responses(calls) => {
                    self.is_unread = true;
                    break Next::AfterRoom;
                }
                ReaderAction::Request(request) => {
                    let call = HttpCall::new(front, &conn, id, &request, attempt);
                    // The end of the HTTP/2 stream ends the response, so it is written as HTTP/1.0, which has no
                    // chunks.
                    let context = ResponseContext { http_minor: 0, keep_alive: false, ..call.context };
                    break routes::serve(calls, &HttpCall { context, ..call }, &mut response);
                }
                ReaderAction::Decode => text.reader.decode(&mut text.request),
                ReaderAction::Refuse(error) => {
                    response.extend_from_slice(error.response());
                    break Next::Close;
                }
                ReaderAction::NeedMore { .. } => {
                    if calls.resize_request(id, text.request.len()).is_ok() {
                        if let Some(call) = calls.get(id) {
                            call.text = Some(text);
                        }
                        return;
                    }

                    metrics::add(&front.member.metrics.bodies_refused, 1);
                    response.extend_from_slice(TOO_MANY_BODIES);
                    break Next::Close;
                }
            }
        };

        if let Next::Json(_) | Next::Served | Next::ServedAlone | Next::Close = next {
            text.is_started = true;
            // The request isn't read again, and a watch can last for days.
            if let Some(call) = calls.get(id) {
                call.request_memory = None;
            }
            text.request = Vec::new();
        } else {
            // The request waits in memory. A few bytes of compressed headers can stand for a long head.
            if calls.resize_request(id, text.request.len()).is_err() {
                metrics::add(&front.member.metrics.bodies_refused, 1);
                return calls.abort(id, out);
            }
        }

        if let Some(call) = calls.get(id) {
            call.text = Some(text);
        }
        calls.write_text(id, out, |text| text.append(&mut response));

        match next {
            Next::Json(call) => self.start_json(id, *call, out),
            // A write has a result later, and other calls have a state in which they continue.
            Next::Served | Next::ServedAlone | Next::Close => {
                let is_writing = calls.writers.calls().next_back() == Some(id);
                if !is_writing && matches!(calls.state(id), Some(State::Served)) {
                    calls.end_text(id, true, out);
                }
            }
            next => {
                calls.set_state(id, State::WaitingText(attempt));
                self.wait(id, &next);
            }
        }
    }

    /// Starts a call of the v3 API with JSON messages.
    pub fn start_json(&mut self, id: CallId, call: JsonCall, out: &mut Vec<u8>) {
        let JsonCall { method, metadata, agent, trace, context, body } = call;
        let calls = &mut self.calls;
        let token = metadata.token.map(|text| ShownToken::again(&mut calls.last_token, &text));
        let timeout = metadata.timeout.and_then(|text| read_timeout(&text));
        let deadline = timeout.and_then(|timeout| context.begun.checked_add(timeout));
        let format = JsonResponse::new(method, body.is_some().then_some(context), trace);
        let is_stream = method.kind() != CallKind::Unary;
        metrics::add(&calls.front.member.metrics.client_versions.of(None, is_stream), 1);
        let call = calls.start(id, ResponseFormat::Json(Box::new(format)), State::Served);
        (call.token, call.deadline, call.needs_leader) = (token, deadline, metadata.needs_leader);
        calls.agent = agent;
        match body {
            Some(body) => self.convert_json(id, method, body, out),
            None => self.start_call(id, method, out),
        }
    }

    /// Converts JSON to messages, and processes them. Long texts are converted on another thread, because their cost
    /// depends on the client.
    pub fn convert_json(&mut self, id: CallId, method: Method, json: Vec<u8>, out: &mut Vec<u8>) {
        if json.len() <= CONVERTED_AT_ONCE_BYTES {
            return self.receive_json(id, method, read_messages(method, &json), out);
        }
        if self.calls.resize_request(id, json.len()).is_err() {
            return self.calls.reject_json(id, &status::TOO_MANY_REQUESTS, out);
        }

        if let Some(websocket) = self.calls.transport.websocket() {
            websocket.is_converting = true;
        }
        let converted = glommio::executor().spawn_blocking(move || read_messages(method, &json));
        self.calls.start_work(id, async move { WorkResult::Messages(method, converted.await) });
    }

    /// Processes the v3 messages of a JSON text.
    fn receive_json(&mut self, id: CallId, method: Method, messages: Result<Vec<u8>, Status>, out: &mut Vec<u8>) {
        let mut is_last = true;
        if let Some(websocket) = self.calls.transport.websocket() {
            let has_request = std::mem::replace(&mut websocket.has_request, true);
            websocket.is_converting = false;
            websocket.is_receiving &= messages.is_ok() && method.is_client_streaming();
            is_last = !websocket.is_receiving;
            if messages.is_err() && has_request {
                // As in etcd, only an error in the first message is an error of the call.
                return self.receive(id, &[], true, out);
            }
        } else if messages.is_ok() {
            self.start_call(id, method, out);
        }

        match messages {
            Ok(messages) => self.receive(id, &messages, is_last, out),
            Err(status) => self.calls.reject_json(id, &status, out),
        }
    }

    /// Processes the results that have arrived, and continues calls that have waited for them.
    pub fn process_results(&mut self, out: &mut Vec<u8>) {
        let calls = &mut self.calls;
        // A count also ends the calls if a snapshot has repaired the state since the last step.
        let differences = calls.front.member.differences.get();
        if std::mem::replace(&mut self.differences, differences) != differences {
            differing::end_calls(calls, out);
        }

        calls.check_permissions();
        watch::begin_step(calls, out);
        let conn = Rc::clone(&calls.conn);
        if conn.results.has_news.replace(false) || !self.outcomes.is_empty() {
            self.outcomes.append(&mut conn.results.outcomes.borrow_mut());
            self.process_outcomes(out);
            for (number, is_confirmed) in conn.results.rounds.take() {
                let Some(index) = self.rounds.iter().position(|round| round.number == number) else { continue };
                let round = self.rounds.remove(index).expect("the index was found");
                if round.begun.elapsed() > SLOW_ROUND {
                    metrics::add(&self.calls.front.member.metrics.slow_reads, 1);
                }
                for id in round.calls {
                    self.round_ended(id, is_confirmed, out);
                }
            }
            for (id, result) in conn.results.work.take() {
                self.work_ended(id, result, out);
            }
            for id in conn.results.mailbox_calls.take() {
                self.calls.wake(id, Wakeup::Mailbox, out);
            }
        }
        self.resume_stalled(out);
        self.check_http_permissions(out);
    }

    /// Serves each stalled call again. If there are too many for a time slice, the next step continues with the others.
    fn resume_stalled(&mut self, out: &mut Vec<u8>) {
        if self.untried == 0 {
            self.untried = self.calls.stalled.len();
        }
        // Stalled calls have their own time slice, so that they don't use up that of the other calls.
        let mut slice = Slice::default();
        while self.untried > 0 && !self.is_unread && out.len() < OUT_HIGH_BYTES && !slice.is_over() {
            self.untried -= 1;
            let id = self.calls.stalled.pop_front().expect("the untried calls are stalled");
            match self.calls.state(id) {
                Some(State::Long(_)) => self.calls.wake(id, Wakeup::Admission, out),
                Some(&mut State::Receiving(method)) => self.resume_early(id, method, out),
                _ => self.resume(id, None, out),
            }
        }
        if self.is_unread {
            // All of them are served again when the client has read more.
            self.untried = 0;
        }
    }

    /// Processes results of writes. HTTP/1 needs the responses in the order of the requests.
    fn process_outcomes(&mut self, out: &mut Vec<u8>) {
        let is_ordered = self.calls.transport.is_ordered();
        let mut outcomes = std::mem::take(&mut self.outcomes);
        loop {
            let before = outcomes.len();
            let mut later = Vec::new();
            for (number, outcome) in outcomes.drain(..) {
                if is_ordered && !self.is_next(number, out) {
                    later.push((number, outcome));
                } else {
                    self.process_outcome(number, outcome, out);
                }
            }
            if later.is_empty() || later.len() == before {
                self.outcomes = if later.is_empty() { outcomes } else { later };
                return;
            }
            outcomes = later;
        }
    }

    /// Whether the result of a write can be sent on an HTTP/1 connection now.
    fn is_next(&self, number: u32, out: &[u8]) -> bool {
        match self.calls.writers.oldest() {
            Some(Writer { purpose: WritePurpose::Http(..), .. }) => {
                number == self.calls.writers.first() && self.calls.len() == 0 && out.len() < OUT_HIGH_BYTES
            }
            _ => true,
        }
    }

    /// Whether results can be processed as soon as the output was sent.
    pub fn has_results(&self) -> bool {
        self.outcomes.iter().any(|(number, _)| self.is_next(*number, &[]))
    }

    fn process_outcome(&mut self, number: u32, outcome: ProposalOutcome, out: &mut Vec<u8>) {
        let calls = &mut self.calls;
        // On HTTP/1, a write of the v2 API isn't a call. All other calls can have ended before the result of their
        // write.
        let is_plain = |purpose: &WritePurpose| matches!(purpose, WritePurpose::Http(..));
        let writer = calls.writers.remove(number).filter(|writer| {
            calls.transport.is_ordered() && is_plain(&writer.purpose) || calls.get(writer.call).is_some()
        });
        let Some(writer) = writer else {
            // The response can contain many keys.
            if let ProposalOutcome::V3(Ok(mut response)) = outcome {
                calls.free_later(move |_| {
                    let mut budget = kv::KEYS_AT_ONCE;
                    response.free_step(&mut budget)
                });
            }
            return;
        };

        let Writer { call: id, begun, purpose, .. } = writer;
        match purpose {
            WritePurpose::Keys => kv::write_ended(calls, id, begun, outcome, out),
            WritePurpose::Auth => auth::write_ended(calls, id, begun, outcome, out),
            WritePurpose::Maintenance => maintenance::write_ended(calls, id, begun, outcome, out),
            WritePurpose::Renewal(lease) => lease::renewed(calls, id, lease, begun, outcome, out),
            WritePurpose::Lock => locks::write_ended(calls, id, begun, outcome, out),
            WritePurpose::Members(change) => cluster::change_ended(calls, id, &change, begun, outcome, out),
            WritePurpose::Long => calls.wake(id, Wakeup::Written(outcome, begun), out),
            WritePurpose::Http(form, context) => v2::keys::write_ended(calls, id, form, context, outcome, out),
        }
    }

    fn round_ended(&mut self, id: CallId, is_confirmed: bool, out: &mut Vec<u8>) {
        let calls = &mut self.calls;
        match calls.state(id) {
            None => {}
            Some(State::WaitingText(_)) => self.resume(id, Some(is_confirmed), out),
            Some(_) if !is_confirmed => {
                let front = calls.front;
                let begun = calls.get(id).and_then(|call| call.open).map_or(front.now.get(), |(_, begun)| begun);
                calls.reject(id, &timed_out(front, begun).status(), out);
            }
            Some(State::Watching(_)) => watch::confirmed(calls, id, out),
            Some(State::KeepingAlive(_)) => lease::confirmed(calls, id, out),
            Some(State::Long(_)) => calls.wake(id, Wakeup::Confirmed, out),
            Some(State::Waiting(..)) => self.resume(id, Some(true), out),
            Some(State::Served | State::Receiving(_) | State::Running(_)) => {}
        }
    }

    /// Processes the result of a task that ran for a call.
    fn work_ended(&mut self, id: CallId, result: WorkResult, out: &mut Vec<u8>) {
        if let WorkResult::Unpacked(_) = result {
            self.unpacking -= 1;

            self.unpack_next();
        }

        let calls = &mut self.calls;
        let Some(call) = calls.get(id) else { return };
        match result {
            WorkResult::Messages(method, messages) => {
                call.request_memory = None;
                self.receive_json(id, method, messages, out);
            }
            WorkResult::Unpacked(message) => {
                let (later, is_last) = call.inbox.resume();
                (call.request_memory, call.inbox_memory) = (None, None);
                match message {
                    Ok((message, memory)) => {
                        // What has to stay in memory gets a new reservation.
                        drop(memory);
                        self.receive(id, &message, false, out);
                        self.receive(id, &later, is_last, out);
                    }
                    Err(status) => calls.reject(id, &status, out),
                }
            }
            WorkResult::Values(read) => {
                if !calls.values_read(id, read, out) {
                    self.resume(id, None, out);
                }
            }
            WorkResult::Task => calls.wake(id, Wakeup::Task, out),
            WorkResult::TooManyWaiting if matches!(call.state, State::WaitingText(_)) => {
                calls.write_text(id, out, |out| out.extend_from_slice(TOO_MANY_PASSWORDS));
                calls.end_text(id, false, out);
            }
            WorkResult::Password(_) | WorkResult::TooManyWaiting | WorkResult::Token(_) | WorkResult::Prepared => {
                call.work = Some(Box::new(result));
                if matches!(call.state, State::Waiting(..) | State::WaitingText(_)) {
                    self.resume(id, None, out);
                }
            }
        }
    }

    /// Ends watches of the v2 API, and searches in the history, whose clients have lost their permission.
    fn check_http_permissions(&mut self, out: &mut Vec<u8>) {
        let versions = history_access::versions(&self.calls.front.member.node.borrow());
        let before = std::mem::replace(&mut self.auth_versions, versions);
        if before == versions {
            return;
        }

        let has_v2_changed = before[0] != versions[0];
        let is_affected = |call: &Call| {
            call.state.is::<history::HistorySearch>() || has_v2_changed && call.state.is::<v2::watch::PathWatch>()
        };
        for id in self.calls.calls_where(is_affected) {
            self.calls.wake(id, Wakeup::Permissions, out);
        }
    }

    /// The calls that wait for the result of a round.
    pub fn readers(&self) -> impl Iterator<Item = CallId> {
        self.rounds.iter().flat_map(|round| &round.calls).copied()
    }

    fn begin_round(&mut self, calls: Vec<CallId>) -> u32 {
        self.last_round = self.last_round.wrapping_add(1);
        let number = self.last_round;
        self.rounds.push_back(Round { number, begun: self.calls.front.now.get(), calls });
        let token = self.calls.conn.token(number);
        self.calls.front.member.input(NodeInput::LinearRead { token });
        number
    }

    /// Starts a common round for all calls that need one.
    fn begin_rounds(&mut self) {
        if !self.calls.readers.is_empty() {
            let calls = std::mem::take(&mut self.calls.readers);
            self.begin_round(calls);
        }
    }

    /// Continues long calls, and sends events to watchers.
    pub fn work(&mut self, out: &mut Vec<u8>, slice: &mut Slice) -> Step {
        self.begin_rounds();
        let mut is_done = self.resume_starved(out).is_done();
        is_done &= self.run_long_calls(out, slice).is_done();
        is_done &= self.free_leftovers(slice).is_done();
        is_done &= self.send_events(out, slice).is_done();
        self.begin_rounds();
        // Last, because this also sends data that the steps above have queued.
        is_done &= self.use_room(out).is_done();

        if self.is_unread && !has_unread_responses(&self.calls) {
            // The requests that have waited for this are served next.
            self.is_unread = false;
            is_done = false;
        }
        self.calls.count_responses();
        Step::done_if(is_done && self.untried == 0 && self.calls.watching.deferred.is_empty())
    }

    /// Continues the calls and watchers that wait for memory, as long as it is the connection's turn.
    fn resume_starved(&mut self, out: &mut Vec<u8>) -> Step {
        // They have their own time slice, because the turn ends with this step.
        let (calls, mut slice) = (&mut self.calls, Slice::default());
        for _ in 0..calls.starved.len() {
            if !calls.conn.responses.has_turn() {
                break;
            }
            if out.len() >= OUT_HIGH_BYTES || slice.has_elapsed() {
                return Step::More;
            }
            match calls.starved.pop_front().expect("only this loop removes entries") {
                Starved::Call(id) => calls.wake(id, Wakeup::Turn, out),
                Starved::Watcher(watcher) => watch::feed(calls, watcher, out),
            }
        }
        Step::Done
    }

    /// Rejects the requests of an HTTP/2 connection that wait for its client, because other connections wait for their memory.
    #[cold]
    pub fn reject_stalled_requests(&mut self, out: &mut Vec<u8>) {
        let (calls, is_unread) = (&mut self.calls, self.is_unread);
        let is_stalled = |call: &Call| match (&call.state, &call.text) {
            (State::Waiting(..) | State::WaitingText(_), _) => is_unread,
            (_, Some(text)) => !text.is_started,
            (_, None) => call.inbox_memory.as_ref().is_some_and(|memory| memory.bytes() > 0),
        };
        for id in calls.calls_where(is_stalled) {
            metrics::add(&calls.front.member.metrics.bodies_refused, 1);
            if calls.get(id).is_some_and(|call| call.text.is_some() && !call.is_json()) {
                calls.write_text(id, out, |out| out.extend_from_slice(TOO_MANY_BODIES));
                calls.end_text(id, false, out);
            } else {
                calls.reject(id, &status::TOO_MANY_REQUESTS, out);
            }
        }
        calls.conn.requests.share.note_work();
    }

    /// Gives the long calls their turns, until the slice is over.
    fn run_long_calls(&mut self, out: &mut Vec<u8>, slice: &mut Slice) -> Step {
        let calls = &mut self.calls;
        while let Some(id) = calls.runnable.pop_front() {
            if out.len() >= OUT_HIGH_BYTES || slice.has_elapsed() {
                calls.runnable.push_front(id);
                return Step::More;
            }
            calls.wake(id, Wakeup::Turn, out);
        }
        Step::Done
    }

    /// Frees large states of calls that have ended, until the slice is over.
    fn free_leftovers(&mut self, slice: &mut Slice) -> Step {
        let calls = &mut self.calls;
        while let Some(mut free_step) = calls.leftovers.pop() {
            if free_step(calls).is_more() {
                calls.leftovers.push(free_step);
            }
            if slice.has_elapsed() {
                break;
            }
        }
        Step::done_if(calls.leftovers.is_empty())
    }

    /// Releases everything that belongs to the calls of a closed connection, in parts.
    pub fn close(&mut self) -> Step {
        if !std::mem::replace(&mut self.is_closed, true) {
            for id in self.calls.calls_where(|_| true) {
                if let Some(call) = self.calls.get(id).map(std::mem::take) {
                    self.calls.forget(call);
                }
            }
            if self.calls.watching.all.len() > FREED_AT_ONCE {
                return Step::More;
            }
        }
        self.free_leftovers(&mut Slice::default())
    }

    /// Sends events to watchers.
    fn send_events(&mut self, out: &mut Vec<u8>, slice: &mut Slice) -> Step {
        let calls = &mut self.calls;
        calls.watching.ready.extend(calls.conn.results.watchers.borrow_mut().drain(..));
        while let Some(watcher) = calls.watching.ready.pop_front() {
            if out.len() >= OUT_HIGH_BYTES || slice.is_over() {
                calls.watching.ready.push_front(watcher);
                return Step::More;
            }
            watch::feed(calls, watcher, out);
        }

        while let Some(&id) = calls.watching.unchecked.front() {
            if out.len() >= OUT_HIGH_BYTES || slice.is_over() {
                return Step::More;
            }
            if check_permission(calls, id, out).is_done() {
                calls.watching.unchecked.pop_front();
            }
        }

        for id in std::mem::take(&mut calls.watching.want_progress) {
            watch::respond_with_progress(calls, id, out);
        }
        Step::Done
    }

    /// Sends data that has waited for the client.
    fn use_room(&mut self, out: &mut Vec<u8>) -> Step {
        let calls = &mut self.calls;
        while let Some(id) = calls.transport.next_with_room(out) {
            if let Some(State::Watching(watches)) = calls.state(id) {
                let watchers = std::mem::take(&mut watches.without_window);
                calls.watching.ready.extend(watchers);
            } else {
                calls.wake(id, Wakeup::Room, out);
            }
        }
        Step::done_if(out.len() < OUT_HIGH_BYTES && calls.watching.ready.is_empty() && calls.runnable.is_empty())
    }

    /// Sends due progress notifications. Checks time limits, at most once per second, and returns whether it was time for
    /// that. With `is_closing`, always
    /// checks, and ends long-lived calls.
    pub fn check_time(&mut self, is_closing: bool, out: &mut Vec<u8>) -> bool {
        if !is_closing && self.calls.conn.results.is_progress_due(self.calls.front.progress_step.get()) {
            watch::send_progress(&mut self.calls, out);
        }

        let second = self.calls.front.second.get();
        if std::mem::replace(&mut self.checked_in, second) == second && !is_closing {
            return false;
        }
        let calls = &mut self.calls;
        let now = calls.front.now.get();
        let reading = self.rounds.iter().flat_map(|round| &round.calls).chain(&calls.stalled).copied();
        let starved = calls.starved.iter().filter_map(|one| if let Starved::Call(id) = one { Some(*id) } else { None });
        let waits = |call: &Call| {
            call.presence.is_some() || matches!(call.state.lifetime(), Lifetime::Blocked | Lifetime::Endless)
        };
        let waiting = calls.calls_where(|call| call.deadline.is_some() && waits(call));
        for id in calls.writers.calls().chain(reading).chain(starved).chain(waiting).collect::<Vec<_>>() {
            if calls.get(id).is_some_and(|call| call.deadline.is_some_and(|deadline| deadline < now)) {
                calls.reject(id, &status::DEADLINE_EXCEEDED, out);
            }
        }
        let is_leaderless = self.needs_leader && self.time_without_leader_left().is_zero();
        let calls = &mut self.calls;
        if is_closing || is_leaderless {
            let ends = |call: &Call| match call.state.lifetime() {
                Lifetime::Bounded | Lifetime::Expensive => false,
                Lifetime::Blocked => is_closing,
                Lifetime::Endless => is_closing || call.needs_leader,
            };
            let status = if is_closing { status::STOPPED } else { status::NO_LEADER };
            for id in calls.calls_where(ends) {
                calls.interrupt(id, &status, out);
            }
        }
        true
    }

    fn time_without_leader_left(&self) -> Duration {
        let leadership = &self.calls.front.member.leadership;
        let without_leader = leadership.lost.get().map_or(Duration::ZERO, |lost| lost.elapsed());
        (LEADERLESS_TIMEOUTS * leadership.election_timeout).saturating_sub(without_leader)
    }

    /// Schedules the next check of time limits. `transport_limit` is the number of seconds until the transport needs
    /// one.
    pub fn schedule_check(&self, transport_limit: u32) {
        let calls = &self.calls;
        let limit = if calls.len() > calls.endless || !calls.starved.is_empty() {
            1
        } else if calls.endless > 0 && self.needs_leader {
            transport_limit.min(self.time_without_leader_left().as_secs() as u32 + 1)
        } else {
            transport_limit
        };
        calls.conn.results.check_at(calls.front.second.get().wrapping_add(limit));
    }
}

/// Whether the client has to read responses before it gets others.
fn has_unread_responses(calls: &Calls) -> bool {
    calls.transport.waiting_bytes() > UNREAD_BYTES_MAX
        && calls.transport.waiting_bytes_where(|call| !call.state.is_long_lived()) > UNREAD_BYTES_MAX
}

/// Checks a call, or the next watch of a call, whose client may have lost a permission.
fn check_permission(calls: &mut Calls, id: CallId, out: &mut Vec<u8>) -> Step {
    if calls.get(id).is_some_and(|call| std::mem::take(&mut call.is_unchecked)) {
        calls.wake(id, Wakeup::Permissions, out);
        return Step::Done;
    }
    watch::check_next(calls, id, out)
}
