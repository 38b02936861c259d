//! Three simulated kube-apiservers: their connections, calls and watches. A *directory* is the key prefix of one kind
//! of Kubernetes object, such as `/registry/pods/`.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::{Duration, Instant};

use mio::Events;
use ringbench::grpc::{GrpcEvent, StreamMap};

use super::messages::*;
use super::objects::{
    DIRECTORIES, Kind, NAMESPACE_PODS, Values, directory_prefix, namespace_prefix, push_key, written_at,
};
use super::results::{Group, Results};
use crate::connection::{Closed, Connection, READ_BUFFER_BYTES, Socket, take_error};
use crate::error::BenchError;
use crate::failure::Failure;
use crate::poller::Poller;
use crate::quota::{self, QuotaGuard};
use crate::stream::ServerStream;
use crate::target::Target;

pub const APISERVERS: usize = 3;
/// Maximum number of open calls per connection. Further calls wait in the client, as in Go's gRPC client. ringd accepts
/// 10,000 open calls per connection.
const MAX_CALLS: usize = 8000;
/// How much of each response is kept: enough for its header, and for the first watch event up to the write time that is
/// stored in the event's value.
const HEAD_BYTES: usize = 256;
/// More than the key of any object.
const KEY_BYTES: usize = 60;
/// Bytes of new objects in one transaction of [`Apiservers::load`].
const LOAD_BYTES: usize = 48 << 10;
/// Number of concurrent transactions of [`Apiservers::load`] on each connection.
const LOAD_CALLS: usize = 16;
/// etcd's default for `--max-txn-ops`.
const MAX_OPERATIONS: usize = 128;
/// Objects per page in the list requests of `kubectl`, and of a kube-apiserver that fills its cache.
const CLIENT_PAGE: u32 = 500;
const CACHE_PAGE: u32 = 10_000;
/// Maximum number of events for which a kube-apiserver uses the same lease.
const EVENTS_PER_LEASE: u32 = 1000;

/// How long the test waits for responses at its beginning and its end.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

const ALWAYS: Range<Duration> = Duration::ZERO..Duration::MAX;

const RANGE: &str = "/etcdserverpb.KV/Range";
const RANGE_STREAM: &str = "/etcdserverpb.KV/RangeStream";
const TXN: &str = "/etcdserverpb.KV/Txn";
const COMPACT: &str = "/etcdserverpb.KV/Compact";
const GRANT: &str = "/etcdserverpb.Lease/LeaseGrant";
const WATCH: &str = "/etcdserverpb.Watch/Watch";

// HTTP statuses with which the kube-apiserver would respond.
const CONFLICT: u16 = 409;
const GONE: u16 = 410;

/// Special values in the field `Apiservers::objects`, which otherwise has modification revisions.
const MISSING: u64 = 0;
const BEING_WRITTEN: u64 = u64::MAX;
/// The state after a failed write. No object has this revision, so the comparison of the next write fails, and its
/// response has the actual revision.
const UNKNOWN: u64 = u64::MAX / 4;

/// A list of the objects in a directory, or of the pods in a namespace.
#[derive(Clone, Copy, Debug)]
struct List {
    kind: Kind,
    /// `None` for the whole directory.
    namespace: Option<u32>,
    /// The objects with the numbers `next..end` remain to be listed.
    next: u32,
    end: u32,
    page: u32,
    /// The revision at which all pages are read. If it is 0, the first page reads the latest revision, and the other
    /// pages use that revision.
    revision: u64,
}

impl List {
    /// Whether the next page is the first one.
    fn is_new(&self) -> bool {
        self.next == self.namespace.map_or(0, |namespace| namespace * NAMESPACE_PODS)
    }
}

#[derive(Clone, Copy, Debug)]
enum Request {
    /// Creates objects in one transaction.
    Load {
        kind: Kind,
        first: u32,
        end: u32,
    },
    Put {
        kind: Kind,
        number: u32,
        revision: u64,
    },
    Delete {
        kind: Kind,
        number: u32,
        revision: u64,
    },
    Get {
        kind: Kind,
        number: u32,
    },
    /// Reads the latest revision of the server, from which a watch can start.
    Revision {
        starts_watch: bool,
    },
    Page(List),
    Stream(List),
    Watch,
    Grant,
    BeginCompaction,
    Compact {
        revision: u64,
    },
}

impl Request {
    /// The cost for the quota.
    fn cost(self) -> u64 {
        match self {
            Request::Load { kind, first, end } => u64::from(end - first) * cost_of(kind),
            Request::Put { kind, .. } => cost_of(kind),
            _ => 0,
        }
    }

    fn group(self) -> Group {
        match self {
            Request::Put { kind: Kind::Lease, .. } => Group::Leases,
            Request::Put { kind: Kind::Node, .. } => Group::Nodes,
            Request::Put { kind: Kind::Event, .. } | Request::Grant => Group::Events,
            Request::Put { .. } | Request::Delete { .. } | Request::Get { .. } => Group::Pods,
            Request::Page(_) | Request::Stream(_) => Group::Lists,
            Request::BeginCompaction | Request::Compact { .. } => Group::Compactions,
            Request::Load { .. } | Request::Revision { .. } | Request::Watch => Group::Reads,
        }
    }
}

pub fn cost_of(kind: Kind) -> u64 {
    quota::cost(KEY_BYTES + kind.value_bytes())
}

#[derive(Clone, Copy, Debug)]
struct Call {
    request: Request,
    planned_at: Duration,
    /// The transaction found another revision than expected.
    has_conflict: bool,
}

/// One connection of a kube-apiserver, for one directory.
struct Client {
    connection: Connection,
    calls: StreamMap<Call>,
    /// Calls that wait because [`MAX_CALLS`] calls are open.
    waiting: VecDeque<Call>,
    watch: Option<u32>,
}

pub struct Apiservers<'a> {
    targets: &'a [Target],
    guard: QuotaGuard,
    /// The guard has refused a write. The next turn returns this error.
    refusal: Option<BenchError>,
    poller: Poller,
    sockets: Events,
    /// One connection for each kube-apiserver and each of the [`DIRECTORIES`], ordered by kube-apiserver.
    clients: Vec<Client>,
    /// Connections that may have more data than was read.
    readable: Vec<usize>,
    /// The modification revision or state of each lease, node and pod.
    objects: [Vec<u64>; 3],
    /// Loading continues with these objects.
    to_load: [Range<u32>; 3],
    values: Values,
    /// Calls without a response, except watches.
    active_calls: usize,
    /// The latest revision that a response had.
    revision: u64,
    /// The version of [`COMPACTION_KEY`], and the revision up to which the next compaction removes the history.
    compaction: (u64, u64),
    /// The IDs of all leases that were granted.
    pub leases: Vec<u64>,
    /// For each kube-apiserver, the ID of the etcd lease for new Kubernetes events, and the number of events that use
    /// the lease.
    event_leases: [(u64, u32); APISERVERS],
    /// Whether the server has `RangeStream`, which is new in etcd 3.7.
    has_streams: bool,
    /// Calls that are planned before `measured_from` aren't measured. After `measured_until`, lists request no further
    /// pages.
    measured_from: Duration,
    measured_until: Duration,
    pub results: Results,
    key: Vec<u8>,
    value: Vec<u8>,
    message: Vec<u8>,
    read_buffer: Vec<u8>,
}

fn target_of(targets: &[Target], client: usize) -> &Target {
    &targets[client / DIRECTORIES.len() % targets.len()]
}

impl<'a> Apiservers<'a> {
    pub fn connect(targets: &'a [Target], guard: QuotaGuard) -> Result<Self, BenchError> {
        let poller = Poller::new()?;
        let mut clients = Vec::new();
        for index in 0..APISERVERS * DIRECTORIES.len() {
            let target = target_of(targets, index);
            let stream = ServerStream::connect(target.address, target.grpc_tls.as_ref(), poller.registry(), index);
            let socket = Socket::new(stream.map_err(|error| target.explain(&error.into()))?);
            let connection = Connection { socket, grpc: target.grpc(HEAD_BYTES) };
            clients.push(Client { connection, calls: StreamMap::default(), waiting: VecDeque::new(), watch: None });
        }

        Ok(Self {
            targets,
            guard,
            refusal: None,
            poller,
            sockets: Events::with_capacity(1024),
            clients,
            readable: Vec::new(),
            objects: Default::default(),
            to_load: Default::default(),
            values: Values::new(),
            active_calls: 0,
            revision: 0,
            compaction: (0, 0),
            leases: Vec::new(),
            event_leases: Default::default(),
            has_streams: true,
            measured_from: Duration::MAX,
            measured_until: Duration::MAX,
            results: Results::new(ALWAYS),
            key: Vec::new(),
            value: Vec::new(),
            message: Vec::new(),
            read_buffer: vec![0; READ_BUFFER_BYTES],
        })
    }

    /// The time since the start.
    pub fn now(&self) -> Duration {
        self.poller.now()
    }

    /// Resets the results, and sets the period of the measurement.
    pub fn measure(&mut self, time: Range<Duration>) {
        (self.measured_from, self.measured_until) = (time.start, time.end);
        self.results = Results::new(time);
    }

    /// Ends the measurement now. The calls that have begun still count.
    pub fn stop(&mut self) {
        self.measured_until = self.measured_until.min(self.now());
        self.results.total.stop(self.measured_until);
    }

    /// Counts the open calls as failures, and returns the results.
    pub fn take_results(&mut self, failure: &Failure) -> Results {
        let (now, mut results) = (self.now(), std::mem::replace(&mut self.results, Results::new(ALWAYS)));
        let open = self.clients.iter().flat_map(|client| client.calls.values().chain(&client.waiting));
        for call in open.filter(|call| !matches!(call.request, Request::Watch)) {
            results.count(call.request.group(), Err(failure.clone()), call.planned_at, now);
        }
        results
    }

    pub fn has_compacted(&self) -> bool {
        self.compaction.0 > 0
    }

    pub fn objects(&self, kind: Kind) -> u32 {
        self.objects[kind.index()].len() as u32
    }

    /// Creates objects until there are this many leases, nodes and pods. `progress` receives the fraction of the
    /// missing objects that has been sent, and can end the work with an error.
    pub fn load(
        &mut self,
        counts: [u32; 3],
        mut progress: impl FnMut(f64) -> Result<(), BenchError>,
    ) -> Result<(), BenchError> {
        self.results = Results::new(ALWAYS);
        let mut missing = 0;
        for (kind, count) in counts.into_iter().enumerate() {
            let existing = self.objects[kind].len() as u32;
            self.to_load[kind] = existing..count.max(existing);
            missing += self.to_load[kind].len();
            self.objects[kind].resize(count.max(existing) as usize, MISSING);
        }
        for apiserver in 0..APISERVERS {
            for kind in [Kind::Lease, Kind::Node, Kind::Pod] {
                (0..LOAD_CALLS).for_each(|_| self.load_next(apiserver, kind));
            }
        }
        let mut last_response = Instant::now();
        while self.active_calls > 0 {
            let before = self.active_calls;
            let waiting: usize = self.to_load.iter().map(ExactSizeIterator::len).sum();
            progress(1.0 - waiting as f64 / missing.max(1) as f64)?;
            let revision = self.revision;
            self.turn(self.now() + Duration::from_millis(50))?;
            if self.revision != revision || self.active_calls != before {
                last_response = Instant::now();
            } else if last_response.elapsed() > RESPONSE_TIMEOUT {
                return Err(BenchError::RequestsFailed { action: "create the objects", errors: "timeout".to_owned() });
            }
        }

        self.refusal.take().map_or(Ok(()), Err)?;
        self.results.total.failures.check("create the objects")
    }

    fn load_next(&mut self, apiserver: usize, kind: Kind) {
        let range = &mut self.to_load[kind.index()];
        let count = (LOAD_BYTES / (kind.value_bytes() + 120)).min(MAX_OPERATIONS) as u32;
        let (first, end) = (range.start, range.end.min(range.start + count));
        if first < end {
            range.start = end;
            let planned_at = self.now();
            self.call(apiserver * DIRECTORIES.len() + kind.index(), Request::Load { kind, first, end }, planned_at);
        }
    }

    /// Watches all directories except that of events, for which each kube-apiserver gets a lease instead.
    pub fn watch(&mut self) -> Result<(), BenchError> {
        for client in 0..self.clients.len() {
            let (apiserver, directory) = (client / DIRECTORIES.len(), client % DIRECTORIES.len());
            if directory == Kind::Event.index() {
                if self.event_leases[apiserver].0 == 0 {
                    self.call(client, Request::Grant, Duration::ZERO);
                }
            } else if self.clients[client].watch.is_none() {
                self.call(client, Request::Revision { starts_watch: true }, Duration::ZERO);
            }
        }
        match self.finish_calls(RESPONSE_TIMEOUT)? {
            0 => Ok(()),
            _ => Err(BenchError::RequestsFailed { action: "start the watches", errors: "timeout".to_owned() }),
        }
    }

    /// Waits for the responses to all calls. Returns the number of calls that still have no response after `limit`.
    pub fn finish_calls(&mut self, limit: Duration) -> Result<usize, BenchError> {
        let end = self.now() + limit;
        while self.active_calls > 0 && self.now() < end {
            self.turn(end.min(self.now() + Duration::from_millis(50)))?;
        }
        Ok(self.active_calls)
    }

    /// The index in `clients` of the connection for calls about an object. All of these calls go through the same
    /// kube-apiserver, which has a connection for each kind of object.
    fn client_of(kind: Kind, number: u32) -> usize {
        number as usize % APISERVERS * DIRECTORIES.len() + kind.index()
    }

    /// Marks the object as being written and returns its previous state, if `is_wanted` accepts that state. If the
    /// object's last write has no response yet, returns `None` and counts the skipped write as a timeout.
    fn take(&mut self, kind: Kind, number: u32, is_wanted: impl Fn(u64) -> bool, planned_at: Duration) -> Option<u64> {
        let (now, state) = (self.now(), &mut self.objects[kind.index()][number as usize]);
        if *state == BEING_WRITTEN {
            if planned_at >= self.measured_from {
                self.results.count_skipped(planned_at, now);
            }
            return None;
        }
        is_wanted(*state).then(|| std::mem::replace(state, BEING_WRITTEN))
    }

    pub fn update(&mut self, kind: Kind, number: u32, planned_at: Duration) {
        if let Some(revision) = self.take(kind, number, |state| state != MISSING, planned_at) {
            self.call(Self::client_of(kind, number), Request::Put { kind, number, revision }, planned_at);
        }
    }

    pub fn create(&mut self, kind: Kind, number: u32, planned_at: Duration) {
        if let Some(revision) = self.take(kind, number, |state| state == MISSING, planned_at) {
            self.call(Self::client_of(kind, number), Request::Put { kind, number, revision }, planned_at);
        }
    }

    pub fn delete(&mut self, kind: Kind, number: u32, planned_at: Duration) {
        if let Some(revision) = self.take(kind, number, |state| state != MISSING, planned_at) {
            self.call(Self::client_of(kind, number), Request::Delete { kind, number, revision }, planned_at);
        }
    }

    /// Reads an object before its deletion.
    pub fn get(&mut self, kind: Kind, number: u32, planned_at: Duration) {
        self.call(Self::client_of(kind, number), Request::Get { kind, number }, planned_at);
    }

    /// Creates a Kubernetes event of a pod. Requests a new lease after every [`EVENTS_PER_LEASE`] events.
    pub fn create_event(&mut self, pod: u32, planned_at: Duration) {
        let client = Self::client_of(Kind::Event, pod);
        let uses = &mut self.event_leases[client / DIRECTORIES.len()].1;
        *uses += 1;
        if *uses == EVENTS_PER_LEASE {
            *uses = 0;
            self.call(client, Request::Grant, planned_at);
        }
        self.call(client, Request::Put { kind: Kind::Event, number: pod, revision: MISSING }, planned_at);
    }

    /// Reads the latest revision and requests a progress notification of the directory's watch. A kube-apiserver does
    /// this to check that its cache is current before it serves a consistent read.
    pub fn read_from_cache(&mut self, apiserver: usize, kind: Kind, planned_at: Duration) {
        let index = apiserver * DIRECTORIES.len() + kind.index();
        self.call(index, Request::Revision { starts_watch: false }, planned_at);
        let client = &mut self.clients[index];
        if let Some(watch) = client.watch {
            self.message.clear();
            push_progress(&mut self.message);
            client.connection.grpc.send_message(watch, &self.message, false);
        }
    }

    /// Lists the pods of a namespace at the latest known revision, with pages or with one stream. The caches don't
    /// serve such lists.
    pub fn list_namespace(&mut self, apiserver: usize, namespace: u32, is_stream: bool, planned_at: Duration) {
        let first = namespace * NAMESPACE_PODS;
        let end = self.objects(Kind::Pod).min(first + NAMESPACE_PODS);
        let (kind, namespace, revision) = (Kind::Pod, Some(namespace), self.revision);
        let list = List { kind, namespace, next: first, end, page: CLIENT_PAGE, revision };
        let request = if is_stream && self.has_streams { Request::Stream(list) } else { Request::Page(list) };
        self.call(apiserver * DIRECTORIES.len() + Kind::Pod.index(), request, planned_at);
    }

    /// Lists the leases, nodes and pods, whose numbers are in `counts`, as a kube-apiserver does when it starts. At
    /// that time, a kube-apiserver has no other requests, so the lists use connections of idle directories.
    pub fn list_all(&mut self, apiserver: usize, counts: [u32; 3], planned_at: Duration) {
        for (kind, end) in [Kind::Lease, Kind::Node, Kind::Pod].into_iter().zip(counts) {
            let list = List { kind, namespace: None, next: 0, end, page: CACHE_PAGE, revision: 0 };
            let idle = Kind::Event.index() + 1 + kind.index();
            self.call(apiserver * DIRECTORIES.len() + idle, Request::Page(list), planned_at);
        }
    }

    pub fn compact(&mut self, planned_at: Duration) {
        self.call(Kind::Event.index(), Request::BeginCompaction, planned_at);
    }

    /// Starts a call, or queues it if the connection has too many.
    fn call(&mut self, client: usize, request: Request, planned_at: Duration) {
        if let Err(refusal) = self.guard.reserve(request.cost()) {
            return self.refusal = Some(refusal);
        }

        self.active_calls += 1;
        let call = Call { request, planned_at, has_conflict: false };
        if self.clients[client].calls.len() < MAX_CALLS {
            self.send(client, call);
        } else {
            self.clients[client].waiting.push_back(call);
        }
    }

    fn send(&mut self, index: usize, call: Call) {
        self.message.clear();
        let path = self.encode(index, call);
        let authority = &target_of(self.targets, index).authority;
        let client = &mut self.clients[index];
        let stream = client.connection.grpc.start_call(path, authority);
        let is_watch = matches!(call.request, Request::Watch);
        client.connection.grpc.send_message(stream, &self.message, !is_watch);
        client.calls.insert(stream, call);
    }

    /// Encodes a request into `self.message`, and returns the path of its method.
    fn encode(&mut self, index: usize, call: Call) -> &'static str {
        let Self { message, key, value, values, .. } = self;
        let written_at = call.planned_at.as_nanos() as u64;
        key.clear();

        match call.request {
            Request::Load { kind, first, end } => {
                for number in first..end {
                    key.clear();
                    push_key(key, kind, number, 0);
                    push_has_revision(message, key, MISSING);
                }
                for number in first..end {
                    key.clear();
                    push_key(key, kind, number, 0);
                    value.clear();
                    values.push(value, kind, number, 0);
                    push_put(message, key, value, 0);
                }
            }
            Request::Put { kind, number, revision } => {
                push_key(key, kind, number, written_at);
                value.clear();
                values.push(value, kind, number, written_at);
                let lease = if kind == Kind::Event { self.event_leases[index / DIRECTORIES.len()].0 } else { 0 };
                push_has_revision(message, key, revision);
                push_put(message, key, value, lease);
                if revision != MISSING {
                    push_get_otherwise(message, key);
                }
            }
            Request::Delete { kind, number, revision } => {
                push_key(key, kind, number, 0);
                push_has_revision(message, key, revision);
                push_delete(message, key);
                push_get_otherwise(message, key);
            }
            Request::Get { kind, number } => {
                push_key(key, kind, number, 0);
                push_get(message, key);
                return RANGE;
            }
            Request::Revision { .. } => {
                let directory = directory_prefix(index % DIRECTORIES.len());
                push_get(message, &directory[..directory.len() - 1]);
                return RANGE;
            }
            Request::Page(list) | Request::Stream(list) => {
                let prefix = list.namespace.map_or_else(|| directory_prefix(list.kind.index()), namespace_prefix);
                if list.is_new() {
                    key.extend_from_slice(&prefix);
                } else {
                    push_key(key, list.kind, list.next, 0);
                }
                let is_page = matches!(call.request, Request::Page(_));
                push_page(message, &prefix, key, if is_page { list.page.into() } else { 0 }, list.revision);
                return if is_page { RANGE } else { RANGE_STREAM };
            }
            Request::Watch => {
                push_watch(message, &directory_prefix(index % DIRECTORIES.len()), self.revision + 1);
                return WATCH;
            }
            Request::Grant => {
                push_grant(message);
                return GRANT;
            }
            Request::BeginCompaction => push_begin_compaction(message, self.compaction.0, self.compaction.1),
            Request::Compact { revision } => {
                push_compact(message, revision);
                return COMPACT;
            }
        }
        TXN
    }

    /// Sends all requests, and handles responses. Waits for sockets until `end` at the latest.
    pub fn turn(&mut self, end: Duration) -> Result<(), BenchError> {
        self.refusal.take().map_or(Ok(()), Err)?;
        for (index, client) in self.clients.iter_mut().enumerate() {
            client.connection.flush().map_err(|closed| target_of(self.targets, index).explain(&closed))?;
        }

        let mut readable = std::mem::take(&mut self.readable);
        let end = if readable.is_empty() { end } else { Duration::ZERO };
        for event in self.poller.wait(&mut self.sockets, end)? {
            let index = event.token().0;
            let handled = self.clients[index].connection.socket.handle_event(event);
            handled.map_err(|closed| target_of(self.targets, index).explain(&closed))?;
            if !readable.contains(&index) {
                readable.push(index);
            }
        }

        let mut events = Vec::new();
        for index in readable {
            let received = self.clients[index].connection.receive(&mut self.read_buffer, &mut events);
            if received.map_err(|closed| target_of(self.targets, index).explain(&closed))? {
                self.readable.push(index);
            }
            let now = self.now();
            for event in events.drain(..) {
                match event {
                    GrpcEvent::Message { stream, head } => self.handle_message(index, stream, &head, now),
                    GrpcEvent::End { stream, succeeded } => self.handle_end(index, stream, succeeded, now)?,
                }
            }
        }
        Ok(())
    }

    fn handle_message(&mut self, index: usize, stream: u32, head: &[u8], now: Duration) {
        let client = &mut self.clients[index];
        let Some(call) = client.calls.get_mut(&stream) else { return };

        let revision = number_at(head, &[1, 3]);
        self.revision = self.revision.max(revision);

        match call.request {
            Request::Watch => {
                if client.watch.is_none() {
                    client.watch = Some(stream);
                    self.active_calls -= 1;
                }
                let written_at = bytes_at(head, &[11, 2, 5]).and_then(written_at).map(Duration::from_nanos);
                if let Some(written_at) = written_at.filter(|at| *at >= self.measured_from) {
                    self.results.watch_delay.record(now.saturating_sub(written_at));
                }
                // The server has canceled the watch, as it does if a compaction removes events that the watch hasn't
                // received.
                if number_at(head, &[4]) != 0 {
                    client.calls.remove(&stream);
                    client.watch = None;
                    let failure = Failure::Response(GONE, "the server has cancelled a watch".to_owned());
                    self.results.total.fail(failure, now, now);
                    self.call(index, Request::Revision { starts_watch: true }, now);
                }
            }
            Request::Load { kind, first, end } => {
                call.has_conflict = number_at(head, &[2]) == 0;
                self.objects[kind.index()][first as usize..end as usize].fill(revision);
            }
            Request::Put { kind, number, .. } | Request::Delete { kind, number, .. } => {
                call.has_conflict = number_at(head, &[2]) == 0;
                if kind != Kind::Event {
                    self.objects[kind.index()][number as usize] = if call.has_conflict {
                        // The revision of the returned object.
                        number_at(head, &[3, 1, 2, 3])
                    } else if matches!(call.request, Request::Delete { .. }) {
                        MISSING
                    } else {
                        revision
                    };
                }
            }
            Request::Page(list) if list.revision == 0 => call.request = Request::Page(List { revision, ..list }),
            Request::Grant => {
                let lease = number_at(head, &[2]);
                self.event_leases[index / DIRECTORIES.len()].0 = lease;
                self.leases.push(lease);
            }
            Request::BeginCompaction => self.compaction.0 += 1,
            _ => {}
        }
    }

    fn handle_end(&mut self, index: usize, stream: u32, succeeded: bool, now: Duration) -> Result<(), BenchError> {
        let client = &mut self.clients[index];
        let Some(Call { request, planned_at, has_conflict }) = client.calls.remove(&stream) else { return Ok(()) };
        let error = take_error(&mut client.connection.grpc, stream);
        if matches!(request, Request::Watch) {
            let closed = Closed::WatchEnded(Failure::of_call(error).to_string());
            return Err(target_of(self.targets, index).explain(&closed));
        }

        self.guard.settle(request.cost(), !succeeded);
        self.active_calls -= 1;
        if let Some(call) = client.waiting.pop_front() {
            self.send(index, call);
        }

        if let Request::Stream(list) = request
            && !succeeded
        {
            self.has_streams = false;
            self.call(index, Request::Page(list), planned_at);
            return Ok(());
        }
        if planned_at >= self.measured_from || matches!(request, Request::Load { .. }) {
            let result = match (succeeded, has_conflict) {
                (false, _) => Err(Failure::of_call(error)),
                (true, true) => Err(Failure::Response(CONFLICT, "an object had another revision".to_owned())),
                (true, false) => Ok(()),
            };
            self.results.count(request.group(), result, planned_at, now);
        }

        match request {
            Request::Load { kind, .. } if succeeded => self.load_next(index / DIRECTORIES.len(), kind),
            Request::Put { kind, number, .. } | Request::Delete { kind, number, .. }
                if !succeeded && kind != Kind::Event =>
            {
                self.objects[kind.index()][number as usize] = UNKNOWN;
            }
            Request::Revision { starts_watch: true } => self.call(index, Request::Watch, now),
            Request::Page(list) if succeeded && now < self.measured_until && list.next + list.page < list.end => {
                self.call(index, Request::Page(List { next: list.next + list.page, ..list }), now);
            }
            Request::BeginCompaction => {
                let compacted = std::mem::replace(&mut self.compaction.1, self.revision);
                if compacted > 0 {
                    self.call(index, Request::Compact { revision: compacted }, now);
                }
            }
            _ => {}
        }
        Ok(())
    }
}
