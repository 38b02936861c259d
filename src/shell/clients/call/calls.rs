//! The calls of a connection that are in progress, with their watchers, writes and shares in the memory limits.
//!
//! 1. Incomplete requests, requests that wait, watches, and the buffers of responses count in the pools of `memory`.
//! 2. Everything that belongs to a call ends with the call, for example its watchers.

use std::collections::VecDeque;
use std::rc::Rc;
use std::time::{Duration, Instant};

use foldhash::fast::FixedState;
use hashbrown::HashMap;
use ringd_storage::ids::{AuthRevision, UnixNanos};
use ringd_storage::payload::client::TraceId;
use ringd_storage::payload::command::Command;
use ringd_storage::payload::v3::Write;

use super::results::{FoundValues, WorkResult};
use super::state::{Call, ResponseFormat, State};
use super::writers::{WritePurpose, Writer, Writers};
use crate::api::v3::rpc::Method;
use crate::api::v3::status::{self, Code, Status};
use crate::core::event::ClientToken;
use crate::core::input::Input;
use crate::core::node::admission::{ClientWrite, Obstacle, Verdict};
use crate::core::step::Step;
use crate::core::v3::WatcherId;
use crate::core::v3::auth::Login;
use crate::metrics::CallCounts;
use crate::shell::auth::tokens::ShownToken;
use crate::shell::clients::CallId;
use crate::shell::clients::connection::table::ConnectionHandle;
use crate::shell::clients::frontend::Frontend;
use crate::shell::clients::service::permissions;
use crate::shell::clients::transport::json::JsonCall;
use crate::shell::clients::transport::state::Transport;
use crate::shell::clients::transport::steering;
use crate::shell::host::clock;
use crate::shell::memory::requests::RequestMemory;
use crate::shell::memory::reservation::{NoRoom, Reservation};
use crate::shell::memory::responses::ResponseMemory;
use crate::shell::memory::watches::WatchMemory;

/// An HTTP/1 client that has left looks like one that has only closed its sending side. The writes of both may leave this member for this
/// time after their arrival.
const HALF_CLOSED_PATIENCE: Duration = Duration::from_millis(500);

/// A command for a write in the name of a user, whose permissions are checked again when the entry is applied.
pub fn in_name_of<'a>(login: Option<&'a Login>, write: Write<'a>) -> Command<'a> {
    match login.map(Login::by) {
        Some(by) => Command::V3By { by, write },
        None => Command::V3(write),
    }
}

/// How a request continues after a service has processed it.
pub enum Next {
    /// The response was written, or the call has a state in which it continues.
    Served,
    /// Like `Served`, but the connection must serve nothing else before the response.
    ServedAlone,
    /// Like `Served`, but the connection can't be used after the response.
    Close,
    /// Serve the request again when all earlier writes of the connection were answered.
    AfterWrites,
    /// Serve the request again after a round of ReadIndex, or after this time limit.
    AfterRound(Option<Duration>),
    /// Serve the request again when there may be room for a write or a response.
    AfterRoom,
    /// Serve the request again when the task that was started for the call is complete.
    AfterWork,
    /// Serve the request again when this member serves clients.
    AfterStart,
    /// The request is a call of the v3 API with JSON messages.
    Json(Box<JsonCall>),
    /// The request opens a stream between members.
    MemberStream,
}

/// How a call of the v3 API continues, or the error for the client.
pub type CallResult = Result<Next, Status>;

/// Frees the next part of a large state.
pub type Leftover = Box<dyn FnMut(&mut Calls) -> Step>;

impl From<NoRoom> for Status {
    fn from(_: NoRoom) -> Self {
        status::TOO_MANY_REQUESTS
    }
}

/// Something that waits for the pool for responses.
pub enum Starved {
    Call(CallId),
    Watcher(WatcherId),
}

/// The watchers of a connection in the v3 key space.
#[derive(Default)]
pub struct Watching {
    /// The call of each watcher, and the ID of its watch.
    pub all: HashMap<WatcherId, (CallId, i64), FixedState>,
    /// Watchers with new events.
    pub ready: VecDeque<WatcherId>,
    /// Number of further requests of `Watch` that the connection may process in this step.
    pub requests_left: usize,
    /// Calls whose requests wait for the next step.
    pub deferred: VecDeque<CallId>,
    /// Calls with a progress request.
    pub want_progress: Vec<CallId>,
    /// Calls whose permissions have to be checked again.
    pub unchecked: VecDeque<CallId>,
    /// The last restriction of permissions for which calls were added to `unchecked`.
    restricted_in: AuthRevision,
}

/// The calls in progress on one connection.
pub struct Calls {
    pub front: &'static Frontend,
    pub conn: Rc<ConnectionHandle>,
    pub transport: Transport,
    pub writers: Writers,
    /// Long calls that can run their next step.
    pub runnable: VecDeque<CallId>,
    /// Calls that wait for room for a write or a response, or until this member serves clients.
    pub stalled: VecDeque<CallId>,
    /// Long calls and watchers that wait for memory, oldest first.
    pub starved: VecDeque<Starved>,
    /// Large states of calls that have ended ([`Calls::free_later`]).
    pub leftovers: Vec<Leftover>,
    pub watching: Watching,
    /// Calls that wait for ReadIndex. They share the next round ([`Next::AfterRound`]).
    pub readers: Vec<CallId>,
    /// `User-Agent` of the last call.
    pub agent: Box<[u8]>,
    pub last_token: Option<Rc<ShownToken>>,
    /// The values that were read for the HTTP request that is served next ([`Calls::read_for_text`]).
    pub text_values: Option<Result<FoundValues, Status>>,
    /// Number of calls for which [`Call::has_no_end`] is true.
    pub endless: usize,
    /// When the input that is being processed has arrived, if that was before the node has started.
    pub early_arrival: Option<Instant>,
    pub opened_at: Instant,
}

impl Calls {
    pub fn new(front: &'static Frontend, conn: Rc<ConnectionHandle>, transport: Transport) -> Self {
        Self {
            front,
            conn,
            transport,
            writers: Writers::default(),
            runnable: VecDeque::new(),
            stalled: VecDeque::new(),
            starved: VecDeque::new(),
            leftovers: Vec::new(),
            watching: Watching::default(),
            readers: Vec::new(),
            agent: Box::default(),
            last_token: None,
            text_values: None,
            endless: 0,
            early_arrival: None,
            opened_at: clock::monotonic(),
        }
    }

    /// The time at which the current requests arrived.
    pub fn now(&self) -> UnixNanos {
        self.front.member.clock.wall(self.front.now.get())
    }

    /// Whether this member's state is current without asking a quorum: it is the only voter, and has applied all
    /// acknowledged entries.
    pub fn is_current_alone(&self) -> bool {
        self.front.member.node.borrow().is_current_alone()
    }

    /// The call with this ID, if it is open.
    #[inline]
    pub fn get(&mut self, id: CallId) -> Option<&mut Call> {
        self.transport.get(id)
    }

    pub fn state(&mut self, id: CallId) -> Option<&mut State> {
        self.get(id).map(|call| &mut call.state)
    }

    /// Replaces the state with [`State::Served`].
    pub fn take_state(&mut self, id: CallId) -> Option<State> {
        self.state(id).map(std::mem::take)
    }

    pub fn set_state(&mut self, id: CallId, state: State) {
        if let Some(known) = self.state(id) {
            *known = state;
        }
    }

    /// The open calls for which `predicate` returns true.
    pub fn calls_where(&self, predicate: impl Fn(&Call) -> bool) -> Vec<CallId> {
        self.transport.calls_where(predicate)
    }

    /// Starts a call, or changes the call of an HTTP/2 stream.
    pub fn start(&mut self, id: CallId, format: ResponseFormat, state: State) -> &mut Call {
        let call = self.transport.get_or_start(id);
        (call.format, call.state) = (format, state);
        call
    }

    /// Number of open calls.
    pub fn len(&self) -> usize {
        self.transport.len()
    }

    /// Approximate memory of all calls.
    pub fn memory(&self) -> usize {
        let head = self.agent.len() + self.last_token.as_ref().map_or(0, ShownToken::memory);
        let reserved = self.conn.requests.bytes() + self.conn.responses.reserved_bytes() + self.conn.watches.bytes();
        self.transport.memory() + head + reserved
    }

    /// Number of bytes that may be written for the call now.
    pub fn room(&self, id: CallId, out: &[u8]) -> usize {
        self.transport.room(id, out)
    }

    /// Continues the call when the client can receive data.
    pub fn continue_with_room(&mut self, id: CallId) {
        self.transport.wait_for_room(id);
    }

    /// Reserves memory for a request, if the limits permit it.
    pub fn reserve_request(&self, bytes: usize) -> Result<RequestMemory, NoRoom> {
        Reservation::try_new(&self.conn.requests, bytes)
    }

    /// Reserves memory for a watch, a lock or an observer, if the limit permits it.
    pub fn reserve_watch(&self, bytes: usize) -> Result<WatchMemory, NoRoom> {
        Reservation::try_new(&self.conn.watches, bytes)
    }

    /// Whether a read may begin that keeps `bytes` without asking again. Otherwise, the request waits with [`Next::AfterRoom`].
    /// The reads of a connection count together, because it can have thousands.
    #[inline]
    pub fn admits_read(&self, bytes: usize) -> bool {
        self.conn.responses.admits(self.conn.responses.reserved_bytes() + bytes)
    }

    /// Reserves memory for a long response, regardless of the limit.
    pub fn reserve_response(&self, bytes: usize) -> ResponseMemory {
        self.count_responses();
        ResponseMemory::new(&self.conn.responses, bytes)
    }

    /// Sets the size of [`Call::request_memory`], if the limits permit it.
    pub fn resize_request(&mut self, id: CallId, bytes: usize) -> Result<(), NoRoom> {
        self.transport.get(id).map_or(Ok(()), |call| self.conn.requests.try_resize(&mut call.request_memory, bytes))
    }

    /// Updates the connection's share in the limit for responses.
    pub fn count_responses(&self) {
        self.conn.responses.set_waiting(self.transport.waiting_bytes());
    }

    /// Checks whether a write of `bytes` can be proposed.
    #[inline]
    pub fn admit(&self, write: ClientWrite<'_>, bytes: usize) -> Verdict {
        self.front.member.admit_write(self.conn.id(), write, bytes)
    }

    /// Like [`Calls::admit`], for a call of the v3 API. Returns false if the call has to wait.
    pub fn admit_v3(&mut self, id: CallId, write: ClientWrite<'_>, bytes: usize) -> Result<bool, Status> {
        match self.admit(write, bytes) {
            // A lack of space and an alarm keep their own errors, which name the remedy.
            Ok(()) | Err(Obstacle::Later | Obstacle::Overload) if steering::must_return(self, id) => {
                Err(steering::REPEAT)
            }
            Ok(()) => Ok(true),
            Err(Obstacle::Later) => Ok(false),
            Err(Obstacle::DiskFull | Obstacle::OverQuota) => Err(status::NO_SPACE),
            Err(Obstacle::PrefixFull(position)) => {
                Err(status::prefix_full(&self.front.member.node.borrow().quotas().prefixes[position]))
            }
            Err(Obstacle::Corrupt) => Err(status::CORRUPT),
            Err(Obstacle::Overload) => Err(status::TOO_MANY_REQUESTS),
        }
    }

    /// Calls `propose` if a change of members or alarms can be proposed for a call of the v3 API.
    pub fn administrate(&mut self, id: CallId, bytes: usize, propose: impl FnOnce(&mut Self)) -> CallResult {
        if !self.admit_v3(id, ClientWrite::Administration, bytes)? {
            return Ok(Next::AfterRoom);
        }
        propose(self);
        Ok(Next::Served)
    }

    /// Registers a write, and returns the token for its proposal.
    pub fn expect_result(&mut self, call: CallId, purpose: WritePurpose) -> ClientToken {
        let begun = self.front.now.get();
        let number = self.writers.add(Some(Writer { call, begun, purpose, is_abandoned: false }));
        if let Some(call) = self.get(call) {
            call.last_write = Some(number);
        }
        self.conn.token(number)
    }

    /// Gives the writes a deadline, because the client has closed its side of the connection.
    pub fn limit_writes(&mut self) {
        for number in self.writers.numbers() {
            let Some(writer) = self.writers.abandon(number) else { continue };
            let arrival = match &writer.purpose {
                WritePurpose::Http(_, context) => Some(context.begun),
                _ => self.transport.get(writer.call).and_then(|call| call.json_arrival()),
            };
            self.set_deadline(self.conn.token(number), arrival.map(|arrival| arrival + HALF_CLOSED_PATIENCE));
        }
    }

    fn abandon_write(&mut self, number: u32) {
        if self.writers.abandon(number).is_some() {
            self.set_deadline(self.conn.token(number), None);
        }
    }

    /// Tells the node until when a write may leave this member. With `None`, it may no longer.
    fn set_deadline(&self, token: ClientToken, deadline: Option<Instant>) {
        let member = &self.front.member;
        let at = deadline.map_or(Duration::ZERO, |deadline| member.clock.uptime(deadline));
        member.input_at(Input::Deadline { token, at }, self.now());
    }

    /// Passes the deadline of a call to the node, which has just got its write.
    pub fn pass_deadline(&mut self, call: CallId, token: ClientToken) {
        if let Some(deadline) = self.get(call).and_then(|call| call.deadline) {
            self.set_deadline(token, Some(deadline));
        }
    }

    /// Proposes a write of a call.
    pub fn propose(&mut self, call: CallId, purpose: WritePurpose, command: Command<'_>) {
        let token = self.expect_result(call, purpose);
        let trace = self.get(call).and_then(|call| call.trace());
        self.propose_with(token, trace, command);
        self.pass_deadline(call, token);
    }

    /// Like [`Self::propose`], for a call that root of either API may make.
    pub fn propose_as_root(&mut self, call: CallId, purpose: WritePurpose, command: Command<'_>) {
        let token = self.expect_result(call, purpose);
        let client = permissions::sign_root_call(self, call);
        self.front.member.propose(token, command, client, self.now());
        self.pass_deadline(call, token);
    }

    /// Proposes a write, and ignores the result.
    pub fn propose_without_result(&mut self, command: Command<'_>) {
        let number = self.writers.add(None);
        self.propose_with(self.conn.token(number), None, command);
    }

    fn propose_with(&self, token: ClientToken, trace: Option<TraceId>, command: Command<'_>) {
        // With `None`, `sign` records the user of the certificate. The user of a token is already in the command.
        let client = self.conn.sign(None, Some(&self.agent), trace, self.front.log_clients);
        self.front.member.propose(token, command, client, self.now());
    }

    /// The counters of a method.
    pub fn counts(&self, method: Method) -> &'static CallCounts {
        self.front.member.metrics.calls.of(method as usize)
    }

    pub(crate) fn count_end(&self, open: Option<(Method, Instant)>, code: Code) {
        if let Some((method, begun)) = open {
            let now = self.front.now.get();
            // Most calls are answered in the iteration in which they arrive.
            let took = if now == begun { Duration::ZERO } else { now.saturating_duration_since(begun) };
            self.front.member.metrics.calls.count_end(method as usize, code as u8, took);
        }
    }

    /// Runs a task for a call, which continues with the result.
    pub fn start_work(&self, id: CallId, work: impl Future<Output = WorkResult> + 'static) {
        let conn = Rc::downgrade(&self.conn);
        glommio::spawn_local(async move {
            let result = work.await;
            if let Some(conn) = conn.upgrade() {
                conn.results.add_work(id, result);
            }
        })
        .detach();
    }

    /// Schedules a check of the watches and observers whose clients may have lost a permission.
    pub fn check_permissions(&mut self) {
        if self.watching.all.is_empty() {
            return;
        }
        let node = self.front.member.node.borrow();
        let auth = node.mvcc().auth();
        let before = std::mem::replace(&mut self.watching.restricted_in, auth.restricted_in());
        if before == auth.restricted_in() {
            return;
        }

        // The revision can decrease if a snapshot repairs the state.
        let before = if before < auth.restricted_in() { before } else { AuthRevision::default() };
        let is_restricted = |call: &Call| auth.has_restricted(call.login.as_deref().map(Login::by), before);
        for id in self.calls_where(|call| call.state.is_long_lived() && is_restricted(call)) {
            let call = self.get(id).expect("the call was just found");
            let is_new = match &mut call.state {
                State::Watching(watches) => watches.schedule_check(),
                // The session checks HTTP requests separately, because they have no login.
                State::Long(_) => call.open.is_some() && !std::mem::replace(&mut call.is_unchecked, true),
                // Each renewal is checked.
                State::KeepingAlive(_) => false,
                State::Served
                | State::Receiving(_)
                | State::Waiting(..)
                | State::WaitingText(_)
                | State::Running(_) => false,
            };
            self.watching.unchecked.extend(is_new.then_some(id));
        }
    }

    pub fn stop_watching(&mut self, watcher: WatcherId) {
        self.watching.all.remove(&watcher);
        self.front.member.node.borrow_mut().mvcc_mut().unwatch(watcher);
    }

    /// Calls `free_step` in later time slices until it is done, so that no drop blocks the event loop for long.
    pub fn free_later(&mut self, free_step: impl FnMut(&mut Self) -> Step + 'static) {
        self.leftovers.push(Box::new(free_step));
    }

    /// Cleans up after a call that has ended.
    pub fn forget(&mut self, call: Call) {
        self.endless -= usize::from(call.has_no_end());
        // If the response is incomplete, the client has ended the call.
        self.count_end(call.open, Code::Cancelled);
        if let Some(number) = call.last_write {
            self.abandon_write(number);
        }

        match call.state {
            State::Watching(watches) => watches.end(self),
            State::Long(long) => long.end(self),
            // The step cleans up when it ends.
            State::Running(_) => {}
            State::Served
            | State::Receiving(_)
            | State::Waiting(..)
            | State::WaitingText(_)
            | State::KeepingAlive(_) => {}
        }
    }
}

impl Drop for Calls {
    fn drop(&mut self) {
        self.writers.numbers().for_each(|number| self.abandon_write(number));

        let mut node = self.front.member.node.borrow_mut();
        for watcher in self.watching.all.keys() {
            node.mvcc_mut().unwatch(*watcher);
        }
    }
}
