//! The calls of a connection that are in progress, with their watchers, writes and shares in the memory limits.
//!
//! 1. Incomplete requests, and requests that wait, count for the limit of request bodies (`memory/bodies.rs`). Long
//!    responses count for the limit of responses (`memory/limits.rs`).
//! 2. Everything that belongs to a call ends with the call, for example its watchers.

use std::collections::VecDeque;
use std::rc::Rc;
use std::time::{Duration, Instant};

use foldhash::fast::FixedState;
use hashbrown::HashMap;
use ringd_storage::ids::{AuthRevision, UnixNanos};
use ringd_storage::payload::Command;
use ringd_storage::payload::client::TraceId;
use ringd_storage::payload::v3::Write;

use super::results::{FoundValues, WorkResult};
use super::state::{Call, LockWaiter, ResponseFormat, State, Watch};
use super::writers::{WritePurpose, Writer, Writers};
use crate::api::v3::method::Method;
use crate::api::v3::response::ResponsePieces;
use crate::api::v3::status::{self, Code, Status};
use crate::core::event::ClientToken;
use crate::core::log_manager::{Admission, SizeChange, WriteRejection};
use crate::core::node::Node;
use crate::core::v3::WatcherId;
use crate::core::v3::auth::Login;
use crate::metrics::CallCounts;
use crate::shell::auth::tokens::ShownToken;
use crate::shell::clients::CallId;
use crate::shell::clients::connection::table::Conn;
use crate::shell::clients::frontend::Frontend;
use crate::shell::clients::transport::json::JsonCall;
use crate::shell::clients::transport::state::Transport;
use crate::shell::memory::limits::AUTH_FREE_BYTES;

/// Minimum limit for the requests and watches of a connection. It suffices for 100,000 watches.
const HELD_LIMIT_MIN: usize = 32 << 20;
/// Number of messages of the maximum size that can be received at the same time.
const LARGEST_MESSAGES: usize = 4;
/// Size of the log entry that deletes a lock entry, without its key.
const LOCK_DELETION_BYTES: usize = 512;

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

/// The watchers of a connection in the v3 key space.
#[derive(Default)]
pub struct Watching {
    /// The call of each watcher, and the ID of its watch.
    pub all: HashMap<WatcherId, (CallId, i64), FixedState>,
    /// Watchers with new events.
    pub ready: VecDeque<WatcherId>,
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
    pub conn: Rc<Conn>,
    pub transport: Transport,
    pub writers: Writers,
    /// Calls with a long response that is being created.
    pub gathering: VecDeque<CallId>,
    /// Large states of calls that have ended. They are dropped in parts.
    pub leftovers: Vec<State>,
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
    /// Size of the requests in memory, and its limit.
    held: usize,
    held_max: usize,
    /// Size of the long responses in memory.
    held_responses: usize,
}

impl Calls {
    pub fn new(front: &'static Frontend, conn: Rc<Conn>, transport: Transport) -> Self {
        let bodies = usize::try_from(front.member.memory.ceilings().bodies).unwrap_or(usize::MAX);
        let largest = front.limits.v3.message_bytes_max().saturating_mul(LARGEST_MESSAGES);
        Self {
            front,
            conn,
            transport,
            writers: Writers::default(),
            gathering: VecDeque::new(),
            leftovers: Vec::new(),
            watching: Watching::default(),
            readers: Vec::new(),
            agent: Box::default(),
            last_token: None,
            text_values: None,
            endless: 0,
            held: 0,
            held_max: largest.max(bodies).max(HELD_LIMIT_MIN),
            held_responses: 0,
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

    /// Sets a state in which the call lasts until the client ends it.
    pub fn set_long_lived(&mut self, id: CallId, state: State) {
        let Some(call) = self.get(id) else { return };
        call.state = state;
        self.endless += usize::from(self.get(id).is_some_and(|call| call.has_no_end()));
    }

    /// The open calls for which `predicate` returns true.
    pub fn calls_where(&self, predicate: impl Fn(&Call) -> bool) -> Vec<CallId> {
        self.transport.calls_where(predicate)
    }

    /// Starts a call, or changes the call of an HTTP/2 stream.
    pub fn start(&mut self, id: CallId, format: ResponseFormat, state: State) -> &mut Call {
        let is_endless = state.is_long_lived();
        self.endless += usize::from(is_endless);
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
        self.transport.memory() + head + self.held + self.held_responses
    }

    /// Number of bytes that may be written for the call now.
    pub fn room(&self, id: CallId, out: &[u8]) -> usize {
        self.transport.room(id, out)
    }

    /// Continues the call when the client can receive data.
    pub fn continue_with_room(&mut self, id: CallId) {
        self.transport.wait_for_room(id);
    }

    /// Changes the size of a request in memory from `before` to `now`. Returns false if the limit is reached. The
    /// request then doesn't count any more.
    pub fn hold(&mut self, before: usize, now: usize) -> bool {
        self.held = self.held - before + now;
        let has_room = (now <= before || self.held <= self.held_max) && self.conn.input.hold(self.held);
        if !has_room {
            self.held -= now;
            self.conn.input.hold(self.held);
        }
        has_room
    }

    /// Changes the size of a long response in memory from `before` to `now`.
    pub fn hold_response(&mut self, before: usize, now: usize) {
        self.held_responses = self.held_responses - before + now;
        self.count_responses();
    }

    /// Updates the connection's share in the limit for responses.
    pub fn count_responses(&self) {
        let bytes = self.held_responses + self.transport.waiting_bytes();
        self.front.member.memory.hold_responses(&self.conn.response_bytes, bytes);
    }

    /// Checks whether a write can be proposed. `growth` is the size that the write may add to the state. Rejected
    /// writes are counted in the metrics.
    pub fn admit(&self, bytes: usize, growth: u64, change: impl Fn(&Node) -> SizeChange) -> Admission {
        let admission = self.front.member.admit_write(self.conn.id(), bytes, growth, change);
        if let Admission::Refused(rejection) = admission {
            let (quota, overload) = (rejection == WriteRejection::OverQuota, rejection == WriteRejection::Overload);
            self.front.member.metrics.write_rejected(quota, overload);
        }
        admission
    }

    /// Checks whether a change of users and roles can be proposed. `can_grow` tells whether it may need more memory.
    pub fn admit_auth(&self, bytes: usize, can_grow: bool) -> Admission {
        if can_grow && self.front.member.node.borrow().auth_bytes() > AUTH_FREE_BYTES {
            self.admit(bytes, bytes as u64, |_| SizeChange::Grows)
        } else {
            self.admit_administration(bytes)
        }
    }

    /// Checks whether a change of members or alarms can be proposed. Only the disk limits them, because operators may
    /// need them to resolve an overload.
    pub fn admit_administration(&self, bytes: usize) -> Admission {
        self.front.member.disk.admit(bytes, SizeChange::Unchanged)
    }

    /// Calls `propose` if a change of members or alarms can be proposed for a call of the v3 API.
    pub fn administrate(&mut self, bytes: usize, propose: impl FnOnce(&mut Self)) -> CallResult {
        match self.admit_administration(bytes) {
            Admission::Yes => propose(self),
            Admission::Later => return Ok(Next::AfterRoom),
            Admission::Refused(WriteRejection::Overload) => return Err(status::TOO_MANY_REQUESTS),
            Admission::Refused(_) => return Err(status::NO_SPACE),
        }
        Ok(Next::Served)
    }

    /// Registers a write, and returns the token for its proposal.
    pub fn expect_result(&mut self, call: CallId, purpose: WritePurpose) -> ClientToken {
        let begun = self.front.now.get();
        let number = self.writers.add(Some(Writer { call, begun, purpose }));
        self.conn.token(number)
    }

    /// Proposes a write of a call.
    pub fn propose(&mut self, call: CallId, purpose: WritePurpose, command: Command<'_>) {
        let token = self.expect_result(call, purpose);
        let (is_anonymous, trace) = self.get(call).map_or((false, None), |call| (call.is_json(), call.trace()));
        self.propose_with(token, is_anonymous, trace, command);
    }

    /// Proposes a write, and ignores the result.
    pub fn propose_without_result(&mut self, is_json: bool, command: Command<'_>) {
        let number = self.writers.add(None);
        self.propose_with(self.conn.token(number), is_json, None, command);
    }

    /// `is_anonymous` tells that the user in the client certificate doesn't count. See `json.rs`.
    fn propose_with(&self, token: ClientToken, is_anonymous: bool, trace: Option<TraceId>, command: Command<'_>) {
        // With `None`, `sign` records the user of the certificate. The user of a token is already in the command.
        let user = is_anonymous.then_some("");
        let client = self.conn.sign(user, Some(&self.agent), trace, self.front.log_clients);
        self.front.member.propose(token, command, client, self.now());
    }

    /// The counters of a method.
    pub fn counts(&self, method: Method) -> &'static CallCounts {
        self.front.member.metrics.calls.of(method as usize)
    }

    pub(crate) fn count_end(&self, counted: Option<(Method, Instant)>, code: Code) {
        if let Some((method, begun)) = counted {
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
            let is_new = match self.state(id) {
                Some(State::Watching(watches)) => watches.unchecked_from.replace(i64::MIN).is_none(),
                Some(State::ObservingElection(observer)) => !std::mem::replace(&mut observer.is_unchecked, true),
                _ => false,
            };
            self.watching.unchecked.extend(is_new.then_some(id));
        }
    }

    /// Removes the watcher of a watch, and releases the memory shares of the watch.
    pub fn unwatch(&mut self, watch: &Watch) {
        self.hold(watch.held, 0);
        self.hold_response(watch.partial.len(), 0);
        self.stop_watching(watch.watcher);
    }

    pub fn stop_watching(&mut self, watcher: WatcherId) {
        self.watching.all.remove(&watcher);
        self.front.member.node.borrow_mut().mvcc_mut().unwatch(watcher);
    }

    /// Deletes the queue entry of a client that doesn't wait for its lock any more.
    fn stop_waiting_for_lock(&mut self, waiter: &LockWaiter, login: Option<&Login>) {
        self.hold(waiter.held, 0);
        if let Some(watcher) = waiter.watcher {
            self.stop_watching(watcher);
        }
        let Some(position) = waiter.position else { return };
        // If the log has no room, the entry remains until its lease ends.
        let bytes = LOCK_DELETION_BYTES + 2 * waiter.entry.key.len();
        if self.front.member.disk.admit(bytes, SizeChange::Shrinks) == Admission::Yes {
            let deletion = in_name_of(login, waiter.entry.give_up(position.created));
            self.propose_without_result(waiter.is_json, deletion);
        }
    }

    /// Drops a part of the large states of calls that have ended. Returns false if there are none.
    pub fn drop_leftovers(&mut self, keys_max: usize) -> bool {
        let Some(mut state) = self.leftovers.pop() else { return false };
        let is_dropped = if let State::Watching(watches) = &mut state {
            for _ in 0..keys_max {
                let Some((_, watch)) = watches.all.pop_first() else { break };
                self.unwatch(&watch);
            }
            watches.all.is_empty()
        } else {
            state.drop_part(keys_max)
        };
        if !is_dropped {
            self.leftovers.push(state);
        }
        true
    }

    /// Releases the watchers and the memory shares of a call that has ended.
    pub fn forget(&mut self, call: Call) {
        self.endless -= usize::from(call.has_no_end());
        // If the end wasn't counted yet, the client has ended the call.
        self.count_end(call.counted, Code::Cancelled);
        self.hold(call.inbox.held_bytes() + call.held + call.text.map_or(0, |text| text.held), 0);
        match call.state {
            State::Waiting(_, message) => {
                self.hold(message.len(), 0);
            }
            State::Sending(response) => {
                self.hold_response(response.pieces.length(), 0);
                self.leftovers.push(State::Sending(response));
            }
            State::StreamingRange(stream) => {
                self.hold_response(stream.sorting_bytes + stream.part.as_ref().map_or(0, ResponsePieces::length), 0);
                self.leftovers.push(State::StreamingRange(stream));
            }
            State::ReadingTxn(message, reader) => {
                self.hold(message.len(), 0);
                self.leftovers.push(State::ReadingTxn(Box::default(), reader));
            }
            State::ListingLeases(list) => self.hold_response(list.parts.len(), 0),
            State::SendingLarge(response) => {
                self.hold_response(response.held, 0);
                self.leftovers.push(State::SendingLarge(response));
            }
            State::Watching(mut watches) => {
                let waiting = std::mem::take(&mut watches.waiting_requests);
                self.hold(waiting.iter().map(|message| message.len()).sum(), 0);
                self.leftovers.push(State::Watching(watches));
            }
            State::WatchingPath(watch) => {
                self.conn.results.mailboxes.borrow_mut().remove(&watch.mailbox.key());
                if let Some(watcher) = watch.mailbox.watcher {
                    self.front.member.node.borrow_mut().store_mut().unwatch(watcher);
                }
            }
            State::WaitingForLock(waiter) => self.stop_waiting_for_lock(&waiter, call.login.as_deref()),
            State::ObservingElection(observer) => {
                self.hold(observer.held, 0);
                if let Some(watcher) = observer.watcher {
                    self.stop_watching(watcher);
                }
            }
            large @ (State::ReadingRange(_) | State::Measuring(..)) => self.leftovers.push(large),
            _ => {}
        }
    }
}

impl Drop for Calls {
    fn drop(&mut self) {
        let mut node = self.front.member.node.borrow_mut();
        for watcher in self.watching.all.keys() {
            node.mvcc_mut().unwatch(*watcher);
        }
    }
}
