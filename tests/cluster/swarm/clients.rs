//! Clients that send requests to the members and record them.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::thread::sleep;
use std::time::{Duration, Instant};

use prost::Message;
use ringd_messages::v3::*;
use ringd_testkit::grpc::GrpcStatus;
use ringd_testkit::v3::{put_request, revision};
use ringd_testkit::{Client, PATIENCE, wait_for, wait_until};

use super::connection::{Connection, TIMEOUT};
use super::history::{Body, Call, History, Request, Response, is_unavailable};
use super::random::Random;
use super::workload::Workload;

/// The longest pause between two calls. Without pauses, the clients would take the processors from other tests.
const PAUSE_MILLISECONDS_MAX: u64 = 30;
/// The average number of calls after which a client continues with another member.
const CALLS_PER_MEMBER: u64 = 20;
/// About the duration of a write, so that cancellations meet each of its stages.
const IMPATIENT_MICROSECONDS_MAX: u64 = 5000;
/// Each round draws one of these intervals.
const COMPACTION_MILLISECONDS: [u64; 3] = [200, 200, 1000];
const LARGE_WRITE_INTERVAL: Duration = Duration::from_millis(700);
/// Two such entries don't fit into one message of the leader.
const LARGE_VALUE_BYTES: usize = 900_000;
/// After this time without settings, a member is probably still starting.
const SETTINGS_TIME: Duration = Duration::from_millis(30);
/// etcd's Go client repeats even a write after this error.
const WITHOUT_EFFECT: &str = "there is no connection available";

/// How a client uses the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Habit {
    AllEndpoints,
    OneEndpoint(usize),
    /// Uses all endpoints, and cancels half of its calls after a moment.
    Impatient,
}

/// The state that all clients of a cluster share.
pub struct Clients {
    pub members: Vec<SocketAddr>,
    /// Set to end the threads that make calls.
    pub stop: AtomicBool,
    /// Whether the clients log in as root.
    pub has_auth: AtomicBool,
    /// Whether each member runs etcd. Must be set before etcd starts, and until it has exited.
    pub runs_etcd: Vec<AtomicBool>,
    /// Like `runs_etcd`, for the last release.
    pub runs_release: Vec<AtomicBool>,
    latest: AtomicI64,
    writes: AtomicU64,
    history: Mutex<History>,
}

impl Clients {
    pub fn new(members: Vec<SocketAddr>) -> Self {
        Self {
            runs_etcd: members.iter().map(|_| AtomicBool::new(false)).collect(),
            runs_release: members.iter().map(|_| AtomicBool::new(false)).collect(),
            members,
            stop: AtomicBool::new(false),
            has_auth: AtomicBool::new(false),
            latest: AtomicI64::new(1),
            writes: AtomicU64::new(0),
            history: Mutex::default(),
        }
    }

    pub fn is_stopped(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    /// The highest revision in any response.
    pub fn latest(&self) -> i64 {
        self.latest.load(Ordering::Relaxed)
    }

    pub fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().expect("no client panicked while holding the lock")
    }

    /// Waits until `count` further writes are acknowledged.
    pub fn wait_for_writes(&self, count: u64) {
        let target = self.writes.load(Ordering::Relaxed) + count;
        wait_until("writes to be acknowledged", || self.writes.load(Ordering::Relaxed) >= target);
    }

    /// `None` if the member is unavailable.
    pub fn connect(&self, member: usize) -> Option<Connection> {
        let mut connection = Connection::open(member, self.members[member])?;
        connection.is_to_etcd = self.runs_etcd[member].load(Ordering::SeqCst);
        if self.has_auth.load(Ordering::SeqCst) {
            connection.log_in_as_root()?;
        }
        Some(connection)
    }

    /// Sends a request to a member until it succeeds.
    pub fn insist(&self, member: usize, request: &Request) -> Response {
        wait_for("a response", || self.call(&self.connect(member)?, request.clone(), PATIENCE)?.ok())
    }

    /// Sends the requests of a workload until the clients are stopped.
    pub fn run_workload(&self, mut workload: Workload, habit: Habit) {
        let mut session = Session::new(self, workload.random.fork(), habit);
        while !self.is_stopped() {
            let request = workload.next(self.latest());
            if let Some(response) = session.call(request.clone()) {
                workload.observe(&request, &response);
            }
            sleep(Duration::from_millis(workload.random.below(PAUSE_MILLISECONDS_MAX)));
        }
    }

    /// Compacts at the latest revision or shortly before it, until the clients are stopped.
    pub fn run_compactions(&self, mut random: Random) {
        let interval = Duration::from_millis(random.pick(&COMPACTION_MILLISECONDS));
        let mut session = Session::new(self, random.fork(), Habit::AllEndpoints);
        while !self.is_stopped() {
            sleep(interval);
            let revision = if random.one_in(4) { random.recent(self.latest()) } else { self.latest() };
            session.call(Request::Compact(CompactionRequest { revision, physical: false }));
        }
    }

    /// Writes large values until the clients are stopped. No watch has their key, because it would fall behind.
    pub fn run_large_writes(&self, random: Random) {
        let mut session = Session::new(self, random, Habit::AllEndpoints);
        for number in (0..).take_while(|_| !self.is_stopped()) {
            let value = format!("{number:09}.").repeat(LARGE_VALUE_BYTES / 10);
            session.call(Request::Put(put_request("large", &value)));
            sleep(LARGE_WRITE_INTERVAL);
        }
    }

    /// Sends writes to members that are starting, and cancels them, until the clients are stopped.
    pub fn run_early_cancellations(&self, mut random: Random) {
        for number in (0..).take_while(|_| !self.is_stopped()) {
            self.cancel_if_starting(random.index(self.members.len()), number);
            sleep(Duration::from_millis(random.below(PAUSE_MILLISECONDS_MAX)));
        }
    }

    /// A write that is cancelled before the member is ready isn't recorded, so that the check rejects its entry.
    fn cancel_if_starting(&self, member: usize, number: u64) -> Option<()> {
        // Opened first, so that only the process with the write can answer it.
        let mut probe = Client::connect(self.members[member], TIMEOUT).ok()?;
        let connection = Connection::open(member, self.members[member])?;
        sleep(SETTINGS_TIME);
        if connection.has_settings() || self.runs_etcd[member].load(Ordering::SeqCst) {
            return None;
        }

        let (request, begin) = (Request::Put(put_request("cancelled", &number.to_string())), Instant::now());
        let result = send(&connection, &request, SETTINGS_TIME);

        let is_starting = |text: &str| {
            text.contains("[-]serializable_read") && !text.contains("is stopping") && !text.contains("differs")
        };
        let was_starting =
            probe.try_request("GET", "/readyz?verbose", "").is_ok_and(|response| is_starting(&response.text()));
        let runs_other = [&self.runs_etcd, &self.runs_release].iter().any(|runs| runs[member].load(Ordering::SeqCst));
        if result.is_some() || !was_starting || runs_other {
            self.history().calls.push(Call { member, ..Call::unanswered(request, begin) });
        }

        // The connection stays open, so that only the reset of the stream cancels the write.
        let until = Instant::now() + TIMEOUT;
        wait_until("the member", || connection.has_settings() || Instant::now() > until);
        Some(())
    }

    /// Makes a call and records it. Returns `None` if the member was unavailable or didn't respond in time.
    pub fn call(
        &self,
        connection: &Connection,
        request: Request,
        timeout: Duration,
    ) -> Option<Result<Response, GrpcStatus>> {
        let begin = Instant::now();
        let result = send(connection, &request, timeout);
        // The call isn't recorded, so that the check rejects an entry for it.
        if matches!(&result, Some(Err(status)) if status.message == WITHOUT_EFFECT) {
            return None;
        }

        let result = result.filter(|result| !result.as_ref().is_err_and(is_unavailable));
        let mut call = Call { member: connection.member, request, begin, end: Instant::now(), result: result.clone() };

        if let Some(response) = call.response() {
            self.latest.fetch_max(response.revision, Ordering::Relaxed);
            self.writes.fetch_add(u64::from(!call.request.is_read()), Ordering::Relaxed);
        }
        if connection.is_to_etcd && !is_modelled_for_etcd(&call) {
            call.result = None;
        }
        self.history().calls.push(call);
        result
    }
}

/// Whether the model predicts etcd's answer to a call. The model is that of etcd 3.7, whose reads differ from those of earlier
/// versions, and it doesn't know the errors of an etcd that stops. Successful writes show that the cluster loses none.
fn is_modelled_for_etcd(call: &Call) -> bool {
    // etcd responds to a compaction with a later revision than that of its entry.
    let is_write = !call.request.is_read() && !matches!(call.request, Request::Compact(_));
    call.response().is_some() && is_write && !format!("{:?}", call.request).contains("keys_only: true")
}

/// A client that uses one member for a while, or until a call has no result.
pub struct Session<'a> {
    clients: &'a Clients,
    random: Random,
    habit: Habit,
    connection: Option<Connection>,
}

impl<'a> Session<'a> {
    pub fn new(clients: &'a Clients, random: Random, habit: Habit) -> Self {
        Self { clients, random, habit, connection: None }
    }

    /// Makes a recorded call. Returns the response if it has succeeded.
    pub fn call(&mut self, request: Request) -> Option<Response> {
        let clients = self.clients;
        if self.habit == Habit::Impatient && self.random.one_in(2) {
            let timeout = Duration::from_micros(self.random.below(IMPATIENT_MICROSECONDS_MAX));
            // The connection stays open, so that only the stream is reset.
            return self.with_connection(|connection| Some(clients.call(connection, request, timeout)))??.ok();
        }
        self.with_connection(|connection| clients.call(connection, request, TIMEOUT))?.ok()
    }

    /// Calls `work` with a connection, which is closed if there is no result.
    pub fn with_connection<T>(&mut self, work: impl FnOnce(&Connection) -> Option<T>) -> Option<T> {
        let mut connection = self.connection.take().or_else(|| match self.habit {
            Habit::OneEndpoint(member) => self.clients.connect(member),
            _ => self.clients.connect(self.random.index(self.clients.members.len())),
        })?;
        connection.is_from_go = self.random.one_in(2);
        let result = work(&connection)?;
        if !self.random.one_in(CALLS_PER_MEMBER) {
            self.connection = Some(connection);
        }
        Some(result)
    }
}

fn send(connection: &Connection, request: &Request, timeout: Duration) -> Option<Result<Response, GrpcStatus>> {
    let (method, message) = request.encode();
    Some(connection.exchange(method, &message, timeout)?.map(|messages| decode(request, &messages)))
}

fn decode(request: &Request, messages: &[Vec<u8>]) -> Response {
    fn only<M: Message + Default>(messages: &[Vec<u8>]) -> M {
        assert_eq!(messages.len(), 1, "a call has one response");
        M::decode(&messages[0][..]).expect("a response")
    }
    macro_rules! split {
        ($body:path, $message:expr) => {{
            let mut message = $message;
            Response { revision: revision(&message.header.take()), body: $body(message) }
        }};
    }

    match request {
        Request::Range(_) => split!(Body::Range, only::<RangeResponse>(messages)),
        Request::RangeStream(_) => {
            // Protobuf merges concatenated messages, which appends the keys of each part.
            let joined = RangeStreamResponse::decode(&messages.concat()[..]).expect("parts of a response");
            split!(Body::Range, joined.range_response.expect("a part"))
        }
        Request::Put(_) => split!(Body::Put, only::<PutResponse>(messages)),
        Request::DeleteRange(_) => split!(Body::DeleteRange, only::<DeleteRangeResponse>(messages)),
        Request::Txn(_) => split!(Body::Txn, only::<TxnResponse>(messages)),
        Request::LeaseGrant(_) => split!(Body::LeaseGrant, only::<LeaseGrantResponse>(messages)),
        Request::Compact(_) | Request::LeaseRevoke(_) => {
            Response { revision: revision(&only::<HeadOnly>(messages).header), body: Body::Empty }
        }
    }
}
