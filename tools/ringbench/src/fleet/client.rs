//! A client with one connection at a time. It connects, logs in, limits the time of calls, and pauses after failures.
//!
//! A call that has failed is forgotten. The [`Role`] of the client notices that it is missing, and begins it again.

use std::rc::Rc;
use std::time::Duration;

use mio::event::Event;
use prost::Message;
use ringbench::grpc::CallError;
use ringd_messages::v3::{AuthenticateResponse, Method};

use super::backoff::Backoff;
use super::context::Context;
use super::tally::FailureKind;
use crate::channel::{Channel, Ended, Response};

/// gRPC's time limit for a connection. A call that waits as long also makes the client leave its member.
const TIMEOUT: Duration = Duration::from_secs(20);
/// A member that has answered `Unavailable` this often in a row is left. A single election shouldn't cost a handshake.
const UNAVAILABLE_MAX: u32 = 2;
const CONNECT: &str = "connect";
pub const NEVER: Duration = Duration::MAX;

/// A method, and a number that tells its calls apart.
pub type CallId = (Method, u64);

/// What a client does with its connection.
pub trait Role {
    /// Begins what is due. Returns the time at which something else is due.
    fn advance(&mut self, client: &mut Client, context: &mut Context) -> Duration;

    /// Handles a message of a call.
    fn receive(&mut self, call: CallId, message: &[u8], client: &mut Client, context: &mut Context) -> Decoded;

    /// Returns `true` if this error is an answer, and not a failure.
    fn accept(&mut self, _: CallId, _: &CallError, _: &mut Client, _: &mut Context) -> bool {
        false
    }

    /// Whether the connection is no longer needed.
    fn is_finished(&self) -> bool;
}

pub type Decoded = Result<(), prost::DecodeError>;

struct Call {
    id: CallId,
    stream: u32,
    token: Option<Rc<str>>,
    waits_since: Option<Duration>,
}

pub struct Client {
    index: usize,
    target: usize,
    channel: Option<Channel>,
    dialed_at: Duration,
    calls: Vec<Call>,
    token: Option<Rc<str>>,
    /// The token has worked, or is from an earlier connection. It may have expired, or ended with a restart.
    is_token_old: bool,
    /// No connection or call begins before this time.
    paused_until: Duration,
    /// Connections in a row on which no call has succeeded.
    failed_connections: usize,
    has_answer: bool,
    unavailable: u32,
    connect_backoff: Backoff,
    call_backoff: Backoff,
}

impl Client {
    pub fn new(index: usize, targets: usize) -> Self {
        Self {
            index,
            target: index % targets,
            channel: None,
            dialed_at: Duration::ZERO,
            calls: Vec::new(),
            token: None,
            is_token_old: false,
            paused_until: Duration::ZERO,
            failed_connections: 0,
            has_answer: false,
            unavailable: 0,
            connect_backoff: Backoff::default(),
            call_backoff: Backoff::default(),
        }
    }

    /// Handles an event of the socket, if any, and does what is due. Returns the time of the next step without an event.
    pub fn step(&mut self, role: &mut impl Role, event: Option<&Event>, context: &mut Context) -> Duration {
        if let Some((event, channel)) = event.zip(self.channel.as_mut()) {
            let (responses, result) = channel.receive(event, &context.plan.targets[self.target], &mut context.buffer);
            responses.into_iter().for_each(|response| self.dispatch(response, role, context));
            result.unwrap_or_else(|ended| self.lose(ended, context));
        }

        self.check_time(context);
        if !role.is_finished() {
            self.connect(context);
        }
        let due = role.advance(self, context);

        if role.is_finished() {
            self.channel = None;
            self.calls.clear();
            return NEVER;
        }
        if let Some(Err(ended)) = self.channel.as_mut().map(Channel::flush) {
            self.lose(ended, context);
        }

        let is_waiting = self.channel.is_none() || self.paused_until > context.now;
        let resumed = if is_waiting { self.paused_until.max(context.now) } else { NEVER };
        due.min(resumed).min(self.oldest_wait().map_or(NEVER, |(since, _)| since + TIMEOUT))
    }

    fn is_open(&mut self) -> bool {
        self.channel.as_mut().is_some_and(Channel::is_open)
    }

    /// When the longest wait began, and what it is for.
    fn oldest_wait(&mut self) -> Option<(Duration, &'static str)> {
        if !self.channel.as_mut()?.is_open() {
            return Some((self.dialed_at, CONNECT));
        }
        self.calls.iter().filter_map(|call| Some((call.waits_since?, call.id.0.names().1))).min()
    }

    fn check_time(&mut self, context: &mut Context) {
        if let Some((_, step)) = self.oldest_wait().filter(|(since, _)| *since + TIMEOUT <= context.now) {
            context.count_failure(FailureKind::Timeout, step, format!("no answer in {} s", TIMEOUT.as_secs()));
            self.leave_member(context);
        }
    }

    /// Opens a connection or logs in, if that is needed and permitted.
    fn connect(&mut self, context: &mut Context) {
        let plan = context.plan;
        if context.now < self.paused_until {
            return;
        }

        if self.channel.is_none() {
            self.dialed_at = context.now;
            match Channel::dial(&plan.targets[self.target], context.poller.registry(), self.index) {
                Ok(channel) => self.channel = Some(channel),
                Err(ended) => self.lose(ended, context),
            }
        }

        let id = (Method::Authenticate, 0);
        if let Some(login) = plan.login.as_ref().filter(|_| self.token.is_none() && self.is_open() && !self.has(id)) {
            self.begin(id, context);
            self.send(id, login, context);
        }
    }

    fn lose(&mut self, ended: Ended, context: &mut Context) {
        // The client may have left the member because of the last response.
        let (kind, step, cause) = match ended {
            Ended::Unreachable(cause) => (FailureKind::Unreachable, CONNECT, cause),
            _ if self.channel.is_none() => return,
            Ended::Refused(cause) => (FailureKind::Rejected, CONNECT, cause),
            Ended::Interrupted(cause) => (FailureKind::Interrupted, "connection", cause),
        };
        context.count_failure(kind, step, cause);
        self.leave_member(context);
    }

    /// Continues with the next member. As in gRPC, a pause follows only when all members have failed.
    fn leave_member(&mut self, context: &mut Context) {
        (self.channel, self.unavailable, self.is_token_old) = (None, 0, true);
        self.calls.clear();

        // Half of a member's clients go to each of its neighbours, so that one member doesn't get all of them.
        let targets = context.plan.targets.len();
        let step = if (self.index / targets).is_multiple_of(2) { 1 } else { targets - 1 };
        self.target = (self.target + step) % targets;

        if std::mem::take(&mut self.has_answer) {
            (self.failed_connections, self.connect_backoff) = Default::default();
            return;
        }
        self.failed_connections += 1;
        if self.failed_connections.is_multiple_of(targets) {
            self.paused_until = context.now + self.connect_backoff.next(&mut context.rng);
        }
    }

    fn dispatch(&mut self, Response { stream, result }: Response, role: &mut impl Role, context: &mut Context) {
        let Some(at) = self.calls.iter().position(|call| call.stream == stream) else { return };
        let (id, token) = (self.calls[at].id, self.calls[at].token.clone());
        if result.is_err() || !id.0.is_client_streaming() {
            self.calls.swap_remove(at);
        }

        let error = match result {
            Ok(message) => match self.receive(id, &message, role, context) {
                Ok(()) => return,
                Err(_) => CallError { code: "Internal", message: "the response is invalid".to_owned() },
            },
            Err(error) if role.accept(id, &error, self, context) => return,
            Err(error) => error,
        };
        self.cancel(id);
        self.fail(id.0, token, &error, context);
    }

    fn receive(&mut self, id: CallId, message: &[u8], role: &mut impl Role, context: &mut Context) -> Decoded {
        (self.has_answer, self.unavailable) = (true, 0);
        if id.0 != Method::Authenticate {
            return role.receive(id, message, self, context);
        }

        (self.token, self.is_token_old) = (Some(AuthenticateResponse::decode(message)?.token.into()), false);
        Ok(())
    }

    /// Handles the failure of a call that had this token.
    fn fail(&mut self, method: Method, token: Option<Rc<str>>, error: &CallError, context: &mut Context) {
        let (step, cause) = (method.names().1, format!("{}: {}", error.code, error.message));
        let is_current = token == self.token;
        let may_be_stale = token.is_some() && (self.is_token_old || !is_current);
        let is_token_error = is_token_error(method, error);
        if is_token_error && is_current {
            self.token = None;
        }

        if is_token_error && may_be_stale {
            return context.count_failure(FailureKind::OldToken, step, cause);
        }
        if error.code == "OK" {
            context.count_failure(FailureKind::Interrupted, step, "the server ended the call".to_owned());
        } else {
            context.count_failure(FailureKind::Rejected, step, cause);
        }

        // Calls that fail together count as one attempt.
        if context.now >= self.paused_until {
            self.unavailable += u32::from(error.code == "Unavailable");
            if self.unavailable >= UNAVAILABLE_MAX && context.plan.targets.len() > 1 {
                self.leave_member(context);
            } else {
                self.paused_until = context.now + self.call_backoff.next(&mut context.rng);
            }
        }
    }

    /// Ends a stream whose message has reported an error.
    pub fn reject(&mut self, id: CallId, error: &CallError, context: &mut Context) {
        let token = self.call(id).and_then(|call| call.token.clone());
        self.cancel(id);
        self.fail(id.0, token, error, context);
    }

    /// Notes that the role has all that it needs, so that the next failure has the shortest pause.
    pub fn succeed(&mut self) {
        (self.call_backoff, self.is_token_old) = (Backoff::default(), true);
    }

    /// Ends a pause, which can last for minutes after a long outage.
    pub fn resume(&mut self) {
        (self.paused_until, self.connect_backoff, self.call_backoff) = Default::default();
    }

    fn call(&mut self, id: CallId) -> Option<&mut Call> {
        self.calls.iter_mut().find(|call| call.id == id)
    }

    pub fn has(&self, id: CallId) -> bool {
        self.calls.iter().any(|call| call.id == id)
    }

    pub fn is_waiting(&self, id: CallId) -> bool {
        self.calls.iter().any(|call| call.id == id && call.waits_since.is_some())
    }

    /// Begins a call unless it is open, or the client can't make calls now. If it returns `true`, a request must follow.
    pub fn try_begin(&mut self, id: CallId, context: &Context) -> bool {
        let is_logged_in = self.token.is_some() || context.plan.login.is_none();
        let begins = is_logged_in && context.now >= self.paused_until && self.is_open() && !self.has(id);
        if begins {
            self.begin(id, context);
        }
        begins
    }

    fn begin(&mut self, id: CallId, context: &Context) {
        let channel = self.channel.as_mut().expect("calls need an open channel");
        let stream = channel.begin(id.0, &context.plan.targets[self.target], self.token.as_deref());
        self.calls.push(Call { id, stream, token: self.token.clone(), waits_since: None });
    }

    /// Sends a request. A stream then waits until [`Client::end_wait`].
    pub fn send(&mut self, id: CallId, request: &impl Message, context: &Context) {
        let call = self.calls.iter_mut().find(|call| call.id == id);
        if let Some((call, channel)) = call.zip(self.channel.as_mut()) {
            call.waits_since.get_or_insert(context.now);
            channel.send(id.0, call.stream, request);
        }
    }

    pub fn end_wait(&mut self, id: CallId) {
        if let Some(call) = self.call(id) {
            call.waits_since = None;
        }
    }

    pub fn cancel(&mut self, id: CallId) {
        if let Some((at, channel)) = self.calls.iter().position(|call| call.id == id).zip(self.channel.as_mut()) {
            channel.cancel(self.calls.swap_remove(at).stream);
        }
    }
}

/// Whether another login may help. etcd has no code of its own for an outdated JWT, and only a text for a refused watch. In that text,
/// etcd 3.4 calls an invalid token a missing permission.
fn is_token_error(method: Method, error: &CallError) -> bool {
    let has = |text| error.message.contains(text);
    error.code == "Unauthenticated"
        || has("revision of auth store is old")
        || method == Method::Watch && (has("invalid auth token") || has("permission denied"))
}
