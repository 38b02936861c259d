//! Clients of the v2 API: they write and read keys, change users and roles, and watch.
//!
//! A client sends one request at a time to one host, and moves to the next host when a request fails. Hosts handle
//! requests as the real server (`src/shell`) does. The keys `/k/<n>` have no TTL and are checked for linearizability,
//! the keys `/t/<n>` have a TTL, and `/q` receives in-order keys. Every value begins with a unique number.

use ringd_core::event::ClientToken;
use ringd_core::input::Input;
use ringd_core::node::admission::{ClientWrite, Obstacle};
use ringd_core::v2::auth::{V2AuthRejection, V2AuthResponse};
use ringd_core::v2::{Event as StoreEvent, PathWatchRequest, StoreErrorCode, WatchStart};
use ringd_storage::ids::EtcdIndex;
use ringd_storage::payload::command::Command;
use ringd_storage::payload::{KeyWrite, WriteMethod};

use crate::check::linear::{RegisterCall, RegisterOp};
use crate::check::watch::{V2WatchSession, check_cleared};
use crate::events::{HostId, MICRO, MILLI, Nanos, SECOND, SimEvent};
use crate::rng::Rng;
use crate::simulation::{FailureClass, Simulation};
use crate::v2_auth::{AuthRegister, AuthRequest};

/// The number of keys `/k/<n>`.
const REGISTERS: u64 = 6;
/// The number of keys `/t/<n>`.
const TTL_KEYS: u64 = 4;

/// Keys are given by their number, and values by the number with which they begin.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum V2Request {
    Set(u16),
    /// PUT with `prevExist=false`
    Create(u16),
    /// PUT with `prevValue`
    SetIfValue(u16, u64),
    /// PUT with `prevIndex`: the key, its last known value, and the index of that value.
    SetIfIndex(u16, u64, u64),
    Delete(u16),
    /// DELETE with `prevValue`
    DeleteIfValue(u16, u64),
    /// GET with `quorum=true`
    QuorumRead(u16),
    LocalRead(u16),
    /// PUT with a TTL in milliseconds
    SetWithTtl(u16, u64),
    /// PUT with `refresh=true` and a TTL in milliseconds
    Refresh(u16, u64),
    Post,
    Auth(AuthRequest),
    /// Reads a user, a role or whether authentication is enabled, with `quorum=true`.
    AuthRead(AuthRegister),
}

#[derive(Debug)]
pub enum V2Response {
    /// The connection broke, or the request timed out. The request may have had an effect.
    Unknown,
    /// The request had no effect.
    NotDone,
    Applied {
        host: HostId,
        /// The index of the write.
        index: u64,
        key: Vec<u8>,
        /// The value before the write.
        previous: Option<Vec<u8>>,
        /// The expiration date in Unix nanoseconds.
        deadline: Option<u64>,
    },
    /// The store refused the write.
    Refused {
        host: HostId,
        /// The error code of etcd.
        code: u16,
        /// The cause in etcd's error message.
        cause: Vec<u8>,
        /// The index of the store at that time.
        index: u64,
    },
    Read {
        host: HostId,
        /// The value and modified index of the key.
        found: Option<(Vec<u8>, u64)>,
        /// The index of the store.
        index: u64,
    },
    /// The outcome of a change of users or roles.
    Auth(Result<V2AuthResponse, V2AuthRejection>),
    /// The host, the value of the [`AuthRegister`], and the index of the store.
    AuthRead(HostId, Option<u64>, u64),
    /// Whether a membership change succeeded.
    Members(bool),
}

#[derive(Clone, Debug)]
pub struct V2PendingRequest {
    pub request: V2Request,
    /// The number of the value that the request writes.
    pub value: u64,
    pub begun: Nanos,
    pub host: HostId,
    /// The request was passed to the host's node, so the client notices at once if the process ends.
    pub arrived: bool,
}

pub struct V2Client {
    number: u16,
    rng: Rng,
    host: HostId,
    last_seq: u32,
    pending: Option<V2PendingRequest>,
    /// The last known value and modified index of each key `/k/<n>`.
    known: Vec<Option<(u64, u64)>>,
    /// The number of writes of keys that were acknowledged after the faults had ended.
    pub healed_writes: u64,
}

impl V2Client {
    pub fn new(seed: u64, number: u16) -> Self {
        let mut rng = Rng::new(seed, 10_000 + u64::from(number));
        let host = rng.below(3) as HostId;
        let known = vec![None; REGISTERS as usize];
        Self { number, rng, host, last_seq: 0, pending: None, known, healed_writes: 0 }
    }

    pub fn is_idle(&self) -> bool {
        self.pending.is_none()
    }

    pub fn target_host(&self) -> Option<HostId> {
        self.pending.as_ref().map(|pending| pending.host)
    }

    fn choose(&mut self) -> V2Request {
        let register = self.rng.below(REGISTERS) as u16;
        let ttl_key = self.rng.below(TTL_KEYS) as u16;
        let ttl = self.rng.range(500, 8000);
        let known = self.known[usize::from(register)];
        match (self.rng.below(100), known) {
            (0..22, _) => V2Request::Set(register),
            (22..27, _) => V2Request::Create(register),
            (27..37, Some((value, _))) => V2Request::SetIfValue(register, value),
            (37..43, Some((value, index))) => V2Request::SetIfIndex(register, value, index),
            (43..47, _) => V2Request::Delete(register),
            (47..50, Some((value, _))) => V2Request::DeleteIfValue(register, value),
            (27..66, _) => V2Request::QuorumRead(register),
            (66..74, _) => V2Request::LocalRead(register),
            (74..81, _) => V2Request::SetWithTtl(ttl_key, ttl),
            (81..87, _) => V2Request::Refresh(ttl_key, ttl),
            (87..92, _) => V2Request::Post,
            (92..97, _) => V2Request::Auth(AuthRequest::choose(&mut self.rng)),
            _ => V2Request::AuthRead(AuthRegister::choose(&mut self.rng)),
        }
    }
}

/// The number with which a value begins.
pub(crate) fn number_of(value: &[u8]) -> u64 {
    let digits = value.iter().take_while(|byte| byte.is_ascii_digit());
    digits.fold(0, |number, byte| number * 10 + u64::from(byte - b'0'))
}

/// A value that begins with the number, and has the given size if the number is not longer.
pub(crate) fn value_text(number: u64, bytes: u64) -> Vec<u8> {
    let mut text = format!("{number}-").into_bytes();
    text.resize((bytes as usize).max(text.len()), b'v');
    text
}

fn request_path(request: &V2Request) -> String {
    match request {
        V2Request::Set(key)
        | V2Request::Create(key)
        | V2Request::SetIfValue(key, _)
        | V2Request::SetIfIndex(key, ..)
        | V2Request::Delete(key) => {
            format!("/k/{key}")
        }
        V2Request::DeleteIfValue(key, _) | V2Request::QuorumRead(key) | V2Request::LocalRead(key) => {
            format!("/k/{key}")
        }
        V2Request::SetWithTtl(key, _) | V2Request::Refresh(key, _) => format!("/t/{key}"),
        V2Request::Post => "/q".to_owned(),
        V2Request::Auth(_) | V2Request::AuthRead(_) => "/".to_owned(),
    }
}

impl Simulation {
    pub(crate) fn start_v2_request(&mut self, number: u16) {
        let (hosts, now, no_new_requests) = (self.hosts.len() as u64, self.now, self.no_new_requests);
        let client = &mut self.v2_clients[usize::from(number)];
        if client.pending.is_some() || no_new_requests {
            return;
        }
        if client.rng.chance(50_000) {
            client.host = client.rng.below(hosts) as HostId;
        }
        let request = client.choose();
        self.send_v2_request(number, request, now);
    }

    pub(crate) fn send_v2_request(&mut self, number: u16, request: V2Request, now: Nanos) {
        let client = &mut self.v2_clients[usize::from(number)];
        client.last_seq += 1;
        // Unique among all clients.
        let value = u64::from(client.last_seq) * 1000 + u64::from(client.number);
        client.pending = Some(V2PendingRequest { request, value, begun: now, host: client.host, arrived: false });
        let seq = client.last_seq;
        let arrives_at = now + client.rng.range(50 * MICRO, MILLI);
        let times_out_at = now + client.rng.range(7 * SECOND, 12 * SECOND);
        self.checkers.operations += 1;
        self.queue.plan(arrives_at, SimEvent::RequestArrives(number, seq));
        self.queue.plan(times_out_at, SimEvent::RequestTimeout(number, seq));
    }

    pub(crate) fn v2_request_arrives(&mut self, number: u16, seq: u32) {
        let client = &mut self.v2_clients[usize::from(number)];
        let Some(pending) = client.pending.as_mut().filter(|_| client.last_seq == seq) else { return };
        let host = pending.host;
        let pending = pending.clone();
        let at = usize::from(host);
        let incarnation = self.hosts.get(at).map_or(0, |host| host.incarnation);
        let token = ClientToken { slot: u32::from(number), generation: incarnation, seq };
        let serves = self.hosts.get(at).and_then(|host| host.process.as_ref());
        if !serves.is_some_and(|process| process.serves_clients && !process.removed) {
            self.send_v2_response(token, V2Response::NotDone);
            return;
        }
        let wall = self.hosts[at].clock(self.now);
        let path = request_path(&pending.request);
        let value = value_text(pending.value, self.config.value_bytes);
        let mut write = KeyWrite { value: &value, ..KeyWrite::new(WriteMethod::Put, path.as_bytes()) };
        let required_value;
        match &pending.request {
            V2Request::QuorumRead(_) | V2Request::AuthRead(_) => {
                self.mark_arrived(number);
                self.give_input(host, Input::LinearRead { token });
                return;
            }
            V2Request::LocalRead(_) => {
                self.respond_to_v2_read(host, token);
                return;
            }
            // The change is proposed below, after the check for room that all writes pass.
            V2Request::Auth(_) => {}
            V2Request::Set(_) => {}
            V2Request::Create(_) => write.prev_exist = Some(false),
            V2Request::SetIfValue(_, required) => {
                required_value = value_text(*required, self.config.value_bytes);
                write.prev_value = Some(&required_value);
            }
            V2Request::SetIfIndex(_, _, index) => write.prev_index = EtcdIndex::new(*index),
            V2Request::Delete(_) => (write.method, write.value) = (WriteMethod::Delete, b""),
            V2Request::DeleteIfValue(_, required) => {
                required_value = value_text(*required, self.config.value_bytes);
                (write.method, write.value, write.prev_value) =
                    (WriteMethod::Delete, b"", Some(required_value.as_slice()));
            }
            V2Request::SetWithTtl(_, ttl) => write.expires_at = Some(add_millis(wall, *ttl)),
            V2Request::Refresh(_, ttl) => {
                (write.refresh, write.prev_exist, write.value) = (true, Some(true), b"");
                write.expires_at = Some(add_millis(wall, *ttl));
            }
            V2Request::Post => write.method = WriteMethod::Post,
        }
        if let V2Request::SetWithTtl(_, ttl) | V2Request::Refresh(_, ttl) = &pending.request {
            self.checkers.deadlines.request(path.as_bytes(), pending.value, pending.begun + ttl * MILLI);
        }
        let checked = match &pending.request {
            V2Request::Auth(_) => ClientWrite::Auth { can_grow: true },
            _ => ClientWrite::V2(&write),
        };
        let admission = self.admit_write(host, token, checked, path.len() + write.value.len());
        if let Err(why) = admission {
            self.note_refusal(host, why);
        }
        match admission {
            Ok(()) if matches!(pending.request, V2Request::Auth(_)) && !self.begin_v2_auth_change(host, token) => {
                self.send_v2_response(token, V2Response::NotDone);
            }
            Ok(()) => {
                self.mark_arrived(number);
                match &pending.request {
                    V2Request::Auth(change) => {
                        let text = String::from_utf8_lossy(&value);
                        self.give_input(host, Input::Propose { token, command: Command::Auth(change.write(&text)) });
                    }
                    _ => self.propose_for_client(host, token, Command::Keys(write)),
                }
            }
            Err(Obstacle::Later) => {
                self.queue.plan(self.now + 20 * MILLI, SimEvent::RequestArrives(number, seq));
                self.plan_file_work(host);
            }
            Err(_) => self.send_v2_response(token, V2Response::NotDone),
        }
    }

    fn mark_arrived(&mut self, number: u16) {
        if let Some(pending) = &mut self.v2_clients[usize::from(number)].pending {
            pending.arrived = true;
        }
    }

    /// Answers a read from the current state of the host.
    pub(crate) fn respond_to_v2_read(&mut self, host: HostId, token: ClientToken) {
        let request = || {
            let client = self.v2_clients.get(token.slot as usize)?;
            let pending = client.pending.as_ref().filter(|_| client.last_seq == token.seq)?;
            Some(pending.request.clone())
        };
        let request = request();
        if let Some(V2Request::AuthRead(register)) = request {
            let Some(process) = &self.hosts[usize::from(host)].process else { return };
            let (found, index) = (register.value_in(process.node.auth()), process.node.store().index().get());
            self.send_v2_response(token, V2Response::AuthRead(host, found, index));
            return;
        }
        let Some(path) =
            request.map(|request| request_path(&request).into_bytes()).or_else(|| self.scenario_read_path(token))
        else {
            return;
        };
        let Some(process) = &self.hosts[usize::from(host)].process else { return };
        let store = process.node.store();
        let index = store.index().get();
        let node = store.get(&path).ok().map(|node| (node.version_in_file(), process.value_of(&node), node.modified()));
        // Reads from the disk may fail.
        if let Some((Some(version), ..)) = &node
            && self.read_value(host, version).is_none()
        {
            return self.send_v2_response(token, V2Response::Unknown);
        }
        let found = node.map(|(_, value, modified)| (value.unwrap_or_default(), modified.get()));
        if let Some((value, modified)) = &found {
            let verdict = self.checkers.events.check_read(&path, *modified, value);
            self.fail_on_error(verdict);
        }
        self.send_v2_response(token, V2Response::Read { host, found, index });
    }

    pub(crate) fn send_v2_response(&mut self, token: ClientToken, response: V2Response) {
        if matches!(response, V2Response::Auth(_) | V2Response::NotDone) {
            self.end_v2_auth_change(token);
        }

        let number = token.slot as u16;
        let Some(client) = self.v2_clients.get_mut(usize::from(number)) else {
            self.receive_scenario_response(token, response);
            return;
        };
        let takes = client.rng.range(50 * MICRO, MILLI);
        self.queue.plan(self.now + takes, SimEvent::ResponseArrives(number, token.seq, Box::new(response)));
    }

    /// Clients whose requests have reached the stopped host notice that the connection is broken.
    pub(crate) fn break_connections(&mut self, host: HostId) {
        let mut broken = Vec::new();
        for client in &self.v2_clients {
            if let Some(pending) = &client.pending
                && pending.host == host
                && pending.arrived
            {
                broken.push((client.number, client.last_seq));
            }
        }
        for (number, seq) in broken {
            self.queue.plan(self.now + MILLI, SimEvent::ResponseArrives(number, seq, Box::new(V2Response::Unknown)));
        }
        self.break_v3_connections(host);
        self.break_watches(host);
    }

    pub(crate) fn v2_request_times_out(&mut self, number: u16, seq: u32) {
        self.abandon_write(number, seq);
        self.v2_response_arrives(number, seq, V2Response::Unknown);
    }

    /// Handles the end of a request.
    pub(crate) fn v2_response_arrives(&mut self, number: u16, seq: u32, response: V2Response) {
        let (hosts, now, faults_ended) = (self.hosts.len() as u64, self.now, self.healed_at.is_some());
        let client = &mut self.v2_clients[usize::from(number)];
        if client.last_seq != seq {
            return;
        }
        let Some(pending) = client.pending.take() else { return };
        if matches!(response, V2Response::Unknown | V2Response::NotDone) {
            client.host = ((u64::from(client.host) + 1) % hosts) as HostId;
        }
        let think = client.rng.wait(self.config.think_time) + MILLI;
        self.queue.plan(now + think, SimEvent::StartRequest(number));
        let client = &mut self.v2_clients[usize::from(number)];
        let is_key_write = matches!(response, V2Response::Applied { .. });
        self.checkers.acknowledged += u64::from(is_key_write || matches!(response, V2Response::Auth(Ok(_))));
        client.healed_writes += u64::from(faults_ended && is_key_write);
        if let (Some(key), V2Response::Applied { index, .. }) = (register_of(&pending.request), &response) {
            let is_deleted = matches!(pending.request, V2Request::Delete(..) | V2Request::DeleteIfValue(..));
            client.known[usize::from(key)] = (!is_deleted).then_some((pending.value, *index));
        }
        if let (Some(key), V2Response::Read { found, .. }) = (register_of(&pending.request), &response) {
            client.known[usize::from(key)] = found.as_ref().map(|(value, index)| (number_of(value), *index));
        }
        self.hash_event(u64::from(number) << 32 | u64::from(seq));
        self.record_v2_response(number, &pending, &response);
    }

    /// Passes a reply to the checkers.
    fn record_v2_response(&mut self, number: u16, pending: &V2PendingRequest, reply: &V2Response) {
        if let V2Response::Applied { host, index, .. }
        | V2Response::Refused { host, index, .. }
        | V2Response::Read { host, index, .. }
        | V2Response::AuthRead(host, _, index) = reply
        {
            let verdict = self.checkers.events.check_index(*host, number, *index);
            self.fail_on_error(verdict);
        }
        if self.trace.is_some() {
            let text = format!("v2 client {number} {:?} ({}) -> {reply:?}", pending.request, pending.value);
            self.note(pending.host, format_args!("{text:.300}"));
        }
        if let (
            V2Request::SetWithTtl(_, ttl) | V2Request::Refresh(_, ttl),
            V2Response::Applied { index, key, deadline, .. },
        ) = (&pending.request, reply)
        {
            self.checkers.deadlines.promise(key, *index, pending.begun, deadline.map(|_| ttl * MILLI));
        }
        if !matches!(reply, V2Response::Unknown) {
            self.checkers.deadlines.answered(request_path(&pending.request).as_bytes(), pending.value);
        }
        let value = pending.value;
        let value_of = |previous: &Option<Vec<u8>>| previous.as_ref().map(|value| number_of(value));
        let op = match (&pending.request, reply) {
            (_, V2Response::NotDone) => None,
            (V2Request::Auth(change), V2Response::Auth(response)) => change.op(value, response),
            (V2Request::Auth(change), V2Response::Unknown) => change.op_if_unanswered(value),
            (V2Request::AuthRead(_), V2Response::AuthRead(_, found, _)) => Some(RegisterOp::Read(*found)),
            (V2Request::Set(_), V2Response::Applied { previous, .. }) => {
                Some(RegisterOp::Set(value, value_of(previous)))
            }
            (V2Request::Create(_), V2Response::Applied { .. }) => Some(RegisterOp::Create(value)),
            (
                V2Request::SetIfValue(_, required) | V2Request::SetIfIndex(_, required, _),
                V2Response::Applied { previous, .. },
            ) => {
                if value_of(previous) != Some(*required) {
                    let what = format!("a write that required value {required} replaced {:?}", value_of(previous));
                    self.fail(FailureClass::Correctness, what);
                }
                Some(RegisterOp::Swap(*required, value))
            }
            (V2Request::Delete(_), V2Response::Applied { previous, .. }) => value_of(previous).map(RegisterOp::Delete),
            (V2Request::DeleteIfValue(_, required), V2Response::Applied { previous, .. }) => {
                if value_of(previous) != Some(*required) {
                    let what = format!("a deletion that required value {required} removed {:?}", value_of(previous));
                    self.fail(FailureClass::Correctness, what);
                }
                Some(RegisterOp::Delete(*required))
            }
            (V2Request::Set(_), V2Response::Unknown) => Some(RegisterOp::MaybeSet(value)),
            (V2Request::Create(_), V2Response::Unknown) => Some(RegisterOp::MaybeCreate(value)),
            (V2Request::SetIfValue(_, required) | V2Request::SetIfIndex(_, required, _), V2Response::Unknown) => {
                Some(RegisterOp::MaybeSwap(*required, value))
            }
            (V2Request::Delete(_), V2Response::Unknown) => Some(RegisterOp::MaybeDelete(None)),
            (V2Request::DeleteIfValue(_, required), V2Response::Unknown) => {
                Some(RegisterOp::MaybeDelete(Some(*required)))
            }
            (V2Request::QuorumRead(_), V2Response::Read { found, .. }) => {
                Some(RegisterOp::Read(found.as_ref().map(|(value, _)| number_of(value))))
            }
            (_, V2Response::Refused { code: 100, .. }) => Some(RegisterOp::NotFound),
            (
                V2Request::SetIfValue(_, required) | V2Request::DeleteIfValue(_, required),
                V2Response::Refused { code: 101, cause, .. },
            ) => {
                // The cause is "[wanted != found]".
                let text = String::from_utf8_lossy(cause);
                text.split(" != ").nth(1).map(|found| RegisterOp::CompareFailed(*required, number_of(found.as_bytes())))
            }
            _ => None,
        };
        let (Some(key), Some(op)) = (register_of(&pending.request), op) else { return };
        let ended = if matches!(reply, V2Response::Unknown) { u64::MAX } else { self.now };
        self.checkers.histories.push(key, RegisterCall { begun: pending.begun, ended, op });
    }
}

fn add_millis(wall: ringd_storage::ids::UnixNanos, millis: u64) -> ringd_storage::ids::UnixNanos {
    ringd_storage::ids::UnixNanos::new(wall.get() + millis * MILLI)
}

fn register_of(request: &V2Request) -> Option<u16> {
    match request {
        V2Request::Set(key)
        | V2Request::Create(key)
        | V2Request::SetIfValue(key, _)
        | V2Request::SetIfIndex(key, ..)
        | V2Request::Delete(key) => Some(*key),
        V2Request::DeleteIfValue(key, _) | V2Request::QuorumRead(key) | V2Request::LocalRead(key) => Some(*key),
        V2Request::Auth(change) => change.register().map(AuthRegister::index),
        V2Request::AuthRead(register) => Some(register.index()),
        _ => None,
    }
}

/// Paths, and whether the watch is recursive.
const WATCHED_PATHS: [(&str, bool); 6] =
    [("/", true), ("/k", true), ("/k/1", false), ("/q", true), ("/t", true), ("/k/2", false)];

/// A client that watches by long polling or a stream. When its host fails, it continues at another one.
pub struct V2Watcher {
    rng: Rng,
    path: &'static str,
    recursive: bool,
    stream: bool,
    host: HostId,
    /// The host at which the watcher waits for events.
    parked: Option<HostId>,
    /// The number of the current watch. Late events of earlier watches are ignored.
    watches: u32,
    /// The index from which the watcher continues. 0 before the first watch.
    next: u64,
    session: Option<V2WatchSession>,
    finished: Vec<V2WatchSession>,
}

impl V2Watcher {
    pub fn new(seed: u64, number: u16) -> Self {
        let mut rng = Rng::new(seed, 20_000 + u64::from(number));
        let (path, recursive) = *rng.pick(&WATCHED_PATHS);
        let stream = rng.chance(300_000);
        let host = rng.below(3) as HostId;
        Self { rng, path, recursive, stream, host, parked: None, watches: 0, next: 0, session: None, finished: vec![] }
    }

    fn begin(&mut self, from: u64) {
        self.end();
        self.next = from;
        let (path, recursive, stream) = (self.path.as_bytes().to_vec(), self.recursive, self.stream);
        self.session = Some(V2WatchSession { path, recursive, stream, from, received: vec![], complete_until: 0 });
    }

    fn end(&mut self) {
        self.finished.extend(self.session.take());
    }

    /// The received events, with one element per uninterrupted watch.
    pub fn sessions(&self) -> impl Iterator<Item = &V2WatchSession> {
        self.finished.iter().chain(&self.session)
    }

    pub fn is_parked(&self) -> bool {
        self.parked.is_some()
    }

    pub fn parked_at(&self) -> Option<HostId> {
        self.parked
    }

    /// Records that the watcher was waiting when the store was at this index. The watcher must have received all events up to
    /// the index.
    pub fn expect_events_until(&mut self, index: u64) {
        if let Some(session) = &mut self.session {
            session.complete_until = index;
        }
    }
}

impl Simulation {
    pub(crate) fn start_v2_watch(&mut self, number: u16) {
        let hosts = self.hosts.len() as u64;
        let may_be_short = self.short_histories || self.config.disk_bytes.is_some();
        let kept = if may_be_short { 1 } else { self.config.history_events as u64 };
        let watcher = &mut self.v2_watchers[usize::from(number)];
        if watcher.parked.is_some() {
            return;
        }
        let host = watcher.host;
        let at = usize::from(host);
        let process = self.hosts.get_mut(at).and_then(|host| host.process.as_mut());
        let Some(process) = process.filter(|process| process.serves_clients && !process.removed) else {
            watcher.host = watcher.rng.below(hosts) as HostId;
            let wait = watcher.rng.range(20 * MILLI, SECOND);
            self.queue.plan(self.now + wait, SimEvent::StartWatch(number));
            return;
        };
        let store = process.node.store_mut();
        let index = store.index().get();
        if watcher.next == 0 || watcher.stream {
            watcher.begin(index + 1);
        }
        watcher.watches += 1;
        let token = u64::from(number) << 32 | u64::from(watcher.watches);
        let request = PathWatchRequest {
            path: watcher.path.as_bytes(),
            recursive: watcher.recursive,
            stream: watcher.stream,
            wait_index: EtcdIndex::new(watcher.next),
        };
        match store.watch(&request, token) {
            Ok(WatchStart::Parked(_)) => watcher.parked = Some(host),
            Ok(WatchStart::Now(event)) => {
                // The answer of a long poll from the event history. If a value can't be read, the watcher tries again.
                if let Some(event) = self.complete_event(host, &event) {
                    self.deliver_v2_event(number, &event);
                }
                let wait = self.v2_watchers[usize::from(number)].rng.range(MILLI, 50 * MILLI);
                self.queue.plan(self.now + wait, SimEvent::StartWatch(number));
            }
            Err(error) => {
                let requested = watcher.next;
                watcher.begin(error.index.get() + 1);
                let wait = watcher.rng.range(MILLI, 50 * MILLI);
                self.queue.plan(self.now + wait, SimEvent::StartWatch(number));
                let verdict = if error.code == StoreErrorCode::IndexCleared {
                    check_cleared(requested, error.index.get(), kept)
                } else {
                    Err(format!("a watch failed: {error}"))
                };
                self.fail_on_error(verdict);
            }
        }
    }

    fn deliver_v2_event(&mut self, number: u16, event: &StoreEvent) {
        let index = event.index.get();
        let verdict = self.checkers.events.record(index, crate::turn::event_summary(event));
        self.fail_on_error(verdict);
        let watcher = &mut self.v2_watchers[usize::from(number)];
        watcher.next = index + 1;
        if let Some(session) = &mut watcher.session {
            session.received.push(index);
        }
    }

    /// Delivers an event to a waiting watcher.
    pub(crate) fn v2_event_fired(&mut self, token: u64, host: HostId, event: &StoreEvent, last: bool) {
        let (number, watch) = ((token >> 32) as u16, token as u32);
        let Some(watcher) = self.v2_watchers.get_mut(usize::from(number)) else { return };
        if watcher.watches != watch || watcher.parked != Some(host) {
            return;
        }
        if last {
            watcher.parked = None;
            let wait = watcher.rng.wait(30 * MILLI);
            self.queue.plan(self.now + wait, SimEvent::StartWatch(number));
        }
        self.deliver_v2_event(number, event);
    }

    /// The host has dropped the watcher, because an installed snapshot lacks some of the events. A long poll continues at its
    /// last index, and gets error 401 if that is too old. A stream starts at the current index.
    pub(crate) fn v2_watch_ended(&mut self, token: u64) {
        let (number, watch) = ((token >> 32) as u16, token as u32);
        if let Some(watcher) = self.v2_watchers.get_mut(usize::from(number)).filter(|watcher| watcher.watches == watch)
        {
            watcher.parked = None;
            self.queue.plan(self.now + MILLI, SimEvent::StartWatch(number));
        }
    }

    pub(crate) fn break_watches(&mut self, host: HostId) {
        self.break_v3_watches(host);
        for number in 0..self.v2_watchers.len() {
            if self.v2_watchers[number].parked == Some(host) {
                self.v2_watchers[number].parked = None;
                self.queue.plan(self.now + MILLI, SimEvent::StartWatch(number as u16));
            }
        }
    }
}
