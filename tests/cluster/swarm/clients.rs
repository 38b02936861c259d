//! Clients that send requests to any member and record them.

use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::thread::sleep;
use std::time::{Duration, Instant};

use prost::Message;
use ringd_messages::v3::*;
use ringd_testkit::grpc::{GrpcClient, GrpcStatus};
use ringd_testkit::v3::{put_request, revision};
use ringd_testkit::{PATIENCE, wait_for, wait_until};

use super::history::{Body, Call, History, Request, Response, is_unavailable};
use super::workload::{Random, Workload};

/// Short, so that clients also reach the other members while one doesn't respond.
const TIMEOUT: Duration = Duration::from_millis(1500);
/// The longest pause between two calls. Without pauses, the clients would take the processors from other tests.
const PAUSE_MILLISECONDS_MAX: u64 = 30;
/// The average number of calls after which a client continues with another member.
const CALLS_PER_MEMBER: u64 = 20;
const COMPACTION_INTERVAL: Duration = Duration::from_millis(200);
const LARGE_WRITE_INTERVAL: Duration = Duration::from_millis(700);
/// Two such entries don't fit into one message of the leader.
const LARGE_VALUE_BYTES: usize = 900_000;

/// The state that all clients of a round share.
pub struct Clients {
    pub members: Vec<SocketAddr>,
    /// Set to end the threads that make calls.
    pub stop: AtomicBool,
    latest: AtomicI64,
    writes: AtomicU64,
    history: Mutex<History>,
}

impl Clients {
    pub fn new(members: Vec<SocketAddr>) -> Self {
        let (stop, writes, history) = Default::default();
        Self { members, stop, latest: AtomicI64::new(1), writes, history }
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

    pub fn connect(&self, member: usize) -> Option<GrpcClient> {
        let socket = TcpStream::connect_timeout(&self.members[member], TIMEOUT).ok()?;
        socket.set_nodelay(true).ok()?;
        socket.set_write_timeout(Some(TIMEOUT)).ok()?;
        GrpcClient::on(socket).ok()
    }

    /// Sends a request to a member until it succeeds.
    pub fn insist(&self, member: usize, request: &Request) -> Response {
        wait_for("a response", || self.call(member, &self.connect(member)?, request.clone(), PATIENCE)?.ok())
    }

    /// Sends the requests of a workload until the clients are stopped.
    pub fn run_workload(&self, mut workload: Workload) {
        let mut session = Session::new(self, workload.random.fork());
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
        let mut session = Session::new(self, random.fork());
        while !self.is_stopped() {
            sleep(COMPACTION_INTERVAL);
            let revision = if random.one_in(4) { random.recent(self.latest()) } else { self.latest() };
            session.call(Request::Compact(CompactionRequest { revision, physical: false }));
        }
    }

    /// Writes large values until the clients are stopped. No watch has their key, because it would fall behind.
    pub fn run_large_writes(&self, random: Random) {
        let mut session = Session::new(self, random);
        for number in (0..).take_while(|_| !self.is_stopped()) {
            let value = format!("{number:09}.").repeat(LARGE_VALUE_BYTES / 10);
            session.call(Request::Put(put_request("large", &value)));
            sleep(LARGE_WRITE_INTERVAL);
        }
    }

    /// Makes a call, records it, and returns [`Call::result`].
    fn call(
        &self,
        member: usize,
        connection: &GrpcClient,
        request: Request,
        timeout: Duration,
    ) -> Option<Result<Response, GrpcStatus>> {
        let begin = Instant::now();
        let result = send(connection, &request, timeout);
        let call = Call { member, request, begin, end: Instant::now(), result: result.clone() };

        if let Some(response) = call.response() {
            self.latest.fetch_max(response.revision, Ordering::Relaxed);
            self.writes.fetch_add(u64::from(!call.request.is_read()), Ordering::Relaxed);
        }
        self.history().calls.push(call);
        result
    }
}

/// A client that uses one member for a while, or until a call has no result.
struct Session<'a> {
    clients: &'a Clients,
    random: Random,
    connection: Option<(usize, GrpcClient)>,
}

impl<'a> Session<'a> {
    fn new(clients: &'a Clients, random: Random) -> Self {
        Self { clients, random, connection: None }
    }

    fn call(&mut self, request: Request) -> Option<Response> {
        let (member, connection) = self.connection.take().or_else(|| {
            let member = self.random.index(self.clients.members.len());
            Some((member, self.clients.connect(member)?))
        })?;
        let result = self.clients.call(member, &connection, request, TIMEOUT)?;
        if !self.random.one_in(CALLS_PER_MEMBER) {
            self.connection = Some((member, connection));
        }
        result.ok()
    }
}

fn send(connection: &GrpcClient, request: &Request, timeout: Duration) -> Option<Result<Response, GrpcStatus>> {
    let (method, message) = request.encode();
    let call = connection.begin(method.path(), &[]).ok()?;
    call.send(&message, true).ok()?;

    let (status, messages) = call.wait(timeout, |_| false, |now| Some((now.ended.clone()?, now.responses.clone())))?;
    if status.code == "OK" {
        return Some(Ok(decode(request, &messages)));
    }
    (!is_unavailable(&status)).then_some(Err(status))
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
