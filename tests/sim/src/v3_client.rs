//! Clients of the v3 API: they use transactions, ranges, leases, a lock and compactions, and watch.
//!
//! A client sends one request at a time to one host, and moves to the next host when a request fails. The keys `/a/<n>`
//! and `/b/<n>` form a pair. The key `/l/<client>` has the lease of that client. The key `/l/lock` is a lock that one client at
//! a time may hold, and has the lease of its holder.
//!
//! Reads take several slices of a few keys, between which the host applies writes and compactions.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use ringd_core::event::ClientToken;
use ringd_core::input::Input;
use ringd_core::node::admission::{ClientWrite, Obstacle};
use ringd_core::outcome::{ProposalFailure, ProposalOutcome};
use ringd_core::state::memory_quota::MemoryCapacity;
use ringd_core::v3::auth::AuthStoreRejection;
use ringd_core::v3::{
    Body, Event as V3Event, KeyValue, LeaseRenewal, Mvcc, NeededValues, RangeReader, Rejection, Response, TxnReader,
    WatchRead, WatchRequest, WatcherId, Woken,
};
use ringd_storage::ids::LeaseId;
use ringd_storage::payload::command::Command;
use ringd_storage::payload::v3::{
    Compare, DeleteRange, KeyRange, Op, Operand, Put, Range, Relation, SortTarget, Txn, Write,
};
use ringd_storage::payload::v3_auth::By;

use crate::check::ValueId;
use crate::check::revisions::{Claim, KeyChange, KeySpan, V3WatchSession};
use crate::events::{HostId, MICRO, MILLI, Nanos, SECOND, SimEvent};
use crate::plan::{Feature, Plan};
use crate::rng::Rng;
use crate::simulation::{FailureClass, Simulation, TICK};
use crate::turn::OBSERVER;
use crate::v2_client::{number_of, value_text};

/// The lowest `slot` in the tokens of v3 clients.
const SLOT: u32 = 1 << 24;
const LOCK: &str = "/l/lock";
/// The number of pairs of keys.
const PAIRS: u64 = 5;
/// Small, so that most watchers need several reads.
const WATCH_BYTES: usize = 200;
/// A watcher is up to date if its unread events have waited at most this long.
const WATCH_DELAY_MAX: Nanos = 5 * SECOND;
/// The same for watchers and streams on a host whose writes may lack memory, or have lacked room in the quota or on the disk.
const URGENT_DELAY_MAX: Nanos = SECOND - TICK;

pub enum V3ClientEvent {
    /// Starts the next request.
    Act,
    /// The request with this number arrives at its host, or its read continues there.
    Arrive(u32),
    Reply(u32, V3Response),
    Timeout(u32),
    /// Starts to watch, or reads the next events.
    Watch,
}

#[derive(Debug)]
pub enum V3Response {
    /// The connection broke, or the request timed out. The request may have had an effect.
    Unknown,
    /// The request had no effect.
    NotDone,
    Answer(Result<Response, Rejection>),
}

/// Pairs of keys are given by their number, and leases by their ID.
#[derive(Clone, Debug)]
enum V3Request {
    /// Writes both keys of a pair if the first one has this modified revision. Otherwise reads the first one.
    PutPair(u64, u64),
    /// Writes the first key of a pair.
    Put(u64),
    /// Writes the first key of a pair if its value has this order relative to the given one.
    PutIfValue(u64, Ordering, ValueId),
    /// Writes the first key of a pair with `ignore_value`, if the key exists.
    Touch(u64),
    /// Reads a range at a revision, or at the latest one if it is 0. The flag asks for a linearizable read.
    Read(KeySpan, u64, bool),
    Delete(KeySpan),
    /// Grants a lease with a TTL in seconds.
    Grant(i64, u64),
    /// Writes the key of this client with its lease.
    PutWithLease(i64),
    /// Acquires the lock if it is free.
    Lock(i64),
    Renew(i64),
    Revoke(i64),
    /// Compacts up to the revision that is this far behind the latest one.
    Compact(u64),
}

struct V3PendingRequest {
    request: V3Request,
    value: ValueId,
    begun: Nanos,
    host: HostId,
    arrived: bool,
    /// The latest revision that any client knew when this request began.
    min_revision: u64,
    read: Option<SlicedRead>,
}

/// A read that a host has begun.
struct SlicedRead {
    token: ClientToken,
    /// See [`Mvcc::era`].
    era: u64,
    reader: Reader,
}

enum Reader {
    Range(RangeReader),
    /// With the keys that were taken so far.
    Stream(RangeReader, Vec<KeyValue>),
    /// A transaction that reads the range twice.
    Txn(TxnReader),
}

impl Reader {
    fn begin(mvcc: &Mvcc, query: &Range<'_>, rng: &mut Rng) -> Result<Self, Rejection> {
        Ok(match rng.below(4) {
            0 => Self::Range(mvcc.begin_range(query)?),
            1 => Self::Range(mvcc.begin_range(&Range { target: SortTarget::Value, ..*query })?),
            2 => Self::Stream(mvcc.begin_stream(query)?, Vec::new()),
            _ => Self::Txn(mvcc.begin_read_txn()),
        })
    }

    const fn needed(&mut self) -> &mut NeededValues {
        match self {
            Self::Range(reader) | Self::Stream(reader, _) => reader.needed(),
            Self::Txn(reader) => reader.needed(),
        }
    }

    /// Processes about `keys_max` keys. Takes the reader out of `read` when it has a response.
    fn slice(
        read: &mut Option<SlicedRead>,
        mvcc: &mut Mvcc,
        query: Range<'_>,
        keys_max: usize,
    ) -> Result<Option<Response>, Rejection> {
        let has_more = match &mut read.as_mut().expect("a read has begun").reader {
            Self::Range(reader) => reader.step(mvcc, keys_max)?.is_more(),
            Self::Stream(reader, taken) => {
                let has_more = reader.step(mvcc, keys_max)?.is_more();
                taken.extend(reader.take_found());
                has_more
            }
            Self::Txn(reader) => {
                let txn = Txn { success: vec![Op::Range(query), Op::Range(query)], ..Txn::default() };
                return mvcc.read_txn(&txn, reader, keys_max).transpose();
            }
        };

        let (reader, taken) = match read.take_if(|_| !has_more).map(|read| read.reader) {
            Some(Self::Range(reader)) => (reader, Vec::new()),
            Some(Self::Stream(reader, taken)) => (reader, taken),
            Some(Self::Txn(_)) | None => return Ok(None),
        };
        let mut response = reader.finish(mvcc);
        if let Body::Range(result) = &mut response.body {
            result.kvs.extend(taken);
            result.kvs.sort_by(|one, other| one.key().cmp(other.key()));
        }
        Ok(Some(response))
    }
}

/// A client that sends requests, and watches at the same time.
pub struct V3Client {
    number: u16,
    rng: Rng,
    host: HostId,
    /// Whether clients often compact the latest revision, and are slow enough that this overtakes their reads and watchers.
    /// Other runs keep more history for resumed watches and reads of old revisions.
    is_overtaken: bool,
    last_seq: u32,
    pending: Option<V3PendingRequest>,
    /// The last known modified revision of the first key of each pair.
    known: BTreeMap<u64, u64>,
    /// The last known value of the first key of each pair.
    known_values: BTreeMap<u64, ValueId>,
    /// The ID, and the TTL in seconds.
    lease: Option<(i64, u64)>,
    watched_span: KeySpan,
    watching: Option<(HostId, WatcherId)>,
    session: Option<V3WatchSession>,
    finished: Vec<V3WatchSession>,
    /// The watcher has read all events.
    is_caught_up: bool,
    /// When the watcher was started or woken, and the host's [`Mvcc::era`] when it was started or had read all events. `None`
    /// if it has started at a compacted revision.
    current_at: Option<(Nanos, u64)>,
}

impl V3Client {
    pub fn new(seed: u64, number: u16) -> Self {
        let mut rng = Rng::new(seed, 30_000 + u64::from(number));
        let spans = [("/", "0"), ("/a/", "/a0"), ("/b/1", "/b/3"), ("/l/", "/l0")];
        let (from, to) = *rng.pick(&spans);
        let host = rng.below(3) as HostId;
        Self {
            number,
            rng,
            host,
            is_overtaken: false,
            last_seq: 0,
            pending: None,
            known: BTreeMap::new(),
            known_values: BTreeMap::new(),
            lease: None,
            watched_span: (from.into(), to.into()),
            watching: None,
            session: None,
            finished: Vec::new(),
            is_caught_up: false,
            current_at: None,
        }
    }

    pub(crate) fn of(plan: &Plan, number: u16) -> Self {
        Self { is_overtaken: plan.has(Feature::SlowReaders), ..Self::new(plan.seed, number) }
    }

    /// Whether no request is pending and the watcher has read all events.
    pub const fn is_idle(&self) -> bool {
        self.pending.is_none() && self.watching.is_some() && self.is_caught_up
    }

    pub(crate) fn is_renewing(&self, lease: LeaseId) -> bool {
        matches!(self.pending, Some(V3PendingRequest { request: V3Request::Renew(id), .. }) if id == lease.get())
    }

    pub fn target_host(&self) -> Option<HostId> {
        self.pending.as_ref().map(|pending| pending.host)
    }

    /// The time until the next slice of a read, or until a woken watcher reads.
    fn read_delay(&mut self) -> Nanos {
        self.rng.wait(if self.is_overtaken { 200 * MILLI } else { MILLI })
    }

    /// `orders` are the possible conditions for values.
    fn choose(&mut self, latest: u64, orders: &[Ordering]) -> V3Request {
        if self.is_overtaken && self.rng.chance(250_000) {
            return V3Request::Compact(0);
        }
        // Clients with even numbers mostly renew their leases.
        if let Some((id, _)) = self.lease
            && self.number.is_multiple_of(2)
            && self.rng.chance(600_000)
        {
            return match self.rng.below(8) {
                0 => V3Request::PutWithLease(id),
                1 => V3Request::Lock(id),
                _ => V3Request::Renew(id),
            };
        }
        let pair = self.rng.below(PAIRS);
        let known = self.known.get(&pair).copied().unwrap_or_default();
        match (self.rng.below(100), self.lease) {
            (0..17, _) => V3Request::PutPair(pair, known),
            (17..23, _) => {
                let operand = self.known_values.get(&pair).copied().unwrap_or_default();
                V3Request::PutIfValue(pair, *self.rng.pick(orders), operand)
            }
            (23..25, _) => V3Request::Touch(pair),
            (25..32, _) => V3Request::Put(pair),
            (32..46, _) => V3Request::Read(("/a/".into(), "/b0".into()), 0, true),
            (46..51, _) => V3Request::Read((format!("/b/{pair}").into(), "/b0".into()), 0, false),
            (51..56, _) => {
                V3Request::Read(("/a/".into(), "/b0".into()), latest.saturating_sub(self.rng.below(30)), false)
            }
            (56..60, _) => V3Request::Delete((format!("/a/{pair}").into(), format!("/a/{}", pair + 2).into())),
            (60..97, None) => {
                let id = i64::from(self.last_seq) * 1000 + i64::from(self.number) + 1;
                V3Request::Grant(id, self.rng.range(2, 6))
            }
            (60..67, Some((id, _))) => V3Request::PutWithLease(id),
            (67..74, Some((id, _))) => V3Request::Lock(id),
            (74..95, Some((id, _))) => V3Request::Renew(id),
            (95..97, Some((id, _))) => V3Request::Revoke(id),
            _ => V3Request::Compact(self.rng.below(40)),
        }
    }
}

/// A transaction that writes the key if its value has the order `wanted` relative to `operand`.
pub(crate) fn put_if_value<'a>(key: &'a [u8], value: &'a [u8], wanted: Ordering, operand: &'a [u8]) -> Write<'a> {
    let relation = match wanted {
        Ordering::Less => Relation::Less,
        Ordering::Equal => Relation::Equal,
        Ordering::Greater => Relation::Greater,
    };
    let compares = vec![Compare { range: KeyRange::one(key), relation, operand: Operand::Value(operand) }];
    Write::Txn(Txn { compares, success: vec![Op::Put(Put::new(key, value))], failure: vec![] })
}

fn write_for<'a>(
    request: &'a V3Request,
    keys: &'a [Vec<u8>],
    value: &'a [u8],
    operand: &'a [u8],
    latest: u64,
) -> Option<Write<'a>> {
    let put = |key: &'a [u8]| Op::Put(Put::new(key, value));
    let read = |key: &'a [u8]| Op::Range(Range::new(KeyRange::one(key)));
    Some(match request {
        V3Request::PutPair(_, known) => {
            let relation = Relation::Equal;
            let compares = vec![Compare {
                range: KeyRange::one(&keys[0]),
                relation,
                operand: Operand::ModRevision(*known as i64),
            }];
            let nested = Txn { compares: vec![], success: vec![put(&keys[1])], failure: vec![] };
            Write::Txn(Txn { compares, success: vec![put(&keys[0]), Op::Txn(nested)], failure: vec![read(&keys[0])] })
        }
        V3Request::Put(_) => Write::Put(Put::new(&keys[0], value)),
        V3Request::PutIfValue(_, wanted, _) => put_if_value(&keys[0], value, *wanted, operand),
        V3Request::Touch(_) => {
            let operand = Operand::Version(0);
            let compares = vec![Compare { range: KeyRange::one(&keys[0]), relation: Relation::Greater, operand }];
            let put = Op::Put(Put { ignore_value: true, ..Put::new(&keys[0], b"") });
            Write::Txn(Txn { compares, success: vec![put], failure: vec![] })
        }
        V3Request::Delete((from, to)) => {
            Write::DeleteRange(DeleteRange { range: KeyRange { key: from, end: to }, prev_kv: false })
        }
        V3Request::Grant(id, ttl) => Write::LeaseGrant { id: LeaseId::new(*id), ttl: *ttl },
        V3Request::PutWithLease(id) => Write::Put(Put { lease: LeaseId::new(*id), ..Put::new(&keys[0], value) }),
        V3Request::Lock(id) => {
            let operand = Operand::ModRevision(0);
            let compares = vec![Compare { range: KeyRange::one(&keys[0]), relation: Relation::Equal, operand }];
            let put = Op::Put(Put { lease: LeaseId::new(*id), ..Put::new(&keys[0], value) });
            Write::Txn(Txn { compares, success: vec![put], failure: vec![read(&keys[0])] })
        }
        V3Request::Renew(id) => Write::LeaseRenew { id: LeaseId::new(*id) },
        V3Request::Revoke(id) => Write::LeaseRevoke { id: LeaseId::new(*id) },
        V3Request::Compact(back) => Write::Compact { revision: latest as i64 - *back as i64 },
        V3Request::Read(..) => return None,
    })
}

fn range_for((from, to): &KeySpan, revision: u64) -> Range<'_> {
    Range { revision: revision as i64, ..Range::new(KeyRange { key: from, end: to }) }
}

/// The keys that the request writes by name.
fn named_keys(request: &V3Request, number: u16) -> Vec<Vec<u8>> {
    match request {
        V3Request::PutPair(pair, _) => vec![format!("/a/{pair}").into(), format!("/b/{pair}").into()],
        V3Request::Put(pair) | V3Request::PutIfValue(pair, ..) | V3Request::Touch(pair) => {
            vec![format!("/a/{pair}").into()]
        }
        V3Request::PutWithLease(_) => vec![format!("/l/{number}").into()],
        V3Request::Lock(_) => vec![LOCK.into()],
        _ => Vec::new(),
    }
}

/// The keys of each range in the response to a read. `None` for other responses.
fn range_results(body: &Body) -> Option<Vec<&[KeyValue]>> {
    match body {
        Body::Range(result) => Some(vec![&result.kvs]),
        Body::Txn { responses, .. } if let [first, second] = &responses[..] => {
            Some([range_results(&first.body)?, range_results(&second.body)?].concat())
        }
        _ => None,
    }
}

pub(crate) fn key_change(event: &V3Event) -> (u64, KeyChange) {
    let parts = event.kv.parts();
    let value = (!event.deleted).then(|| number_of(parts.value));
    (parts.mod_revision.get(), KeyChange { key: parts.key.to_vec(), value })
}

/// The client that a token belongs to, if it is one of the v3 API.
fn v3_client_of(token: ClientToken) -> Option<u16> {
    token.slot.checked_sub(SLOT).and_then(|number| u16::try_from(number).ok())
}

pub(crate) fn is_v3_client(token: ClientToken) -> bool {
    v3_client_of(token).is_some()
}

impl Simulation {
    pub(crate) fn handle_v3_client_event(&mut self, number: u16, event: V3ClientEvent) {
        match event {
            V3ClientEvent::Act => self.start_v3_request(number),
            V3ClientEvent::Arrive(seq) => self.v3_request_arrives(number, seq),
            V3ClientEvent::Reply(seq, response) => self.v3_response_arrives(number, seq, response),
            V3ClientEvent::Timeout(seq) => self.v3_response_arrives(number, seq, V3Response::Unknown),
            V3ClientEvent::Watch => self.start_v3_watch(number),
        }
    }

    fn plan_v3_client_event(&mut self, number: u16, after: Nanos, event: V3ClientEvent) {
        self.queue.plan(self.now + after, SimEvent::V3Client(number, Box::new(event)));
    }

    fn start_v3_request(&mut self, number: u16) {
        let (hosts, no_new_requests, min_revision) =
            (self.hosts.len() as u64, self.no_new_requests, self.checkers.revisions.latest());
        let client = &mut self.v3_clients[usize::from(number)];
        if client.pending.is_some() || no_new_requests {
            return;
        }
        if client.rng.chance(50_000) {
            client.host = client.rng.below(hosts) as HostId;
        }
        client.last_seq += 1;
        // A single member stops if its replay needs the order of a value that it can't read. Only an operator can help then.
        let has_others = self.config.members > 1;
        let orders: &[_] =
            if has_others { &[Ordering::Less, Ordering::Equal, Ordering::Greater] } else { &[Ordering::Equal] };
        let request = client.choose(min_revision, orders);
        if let V3Request::Revoke(id) = request {
            self.checkers.revisions.may_end(id);
        }
        // Unique among all clients of the v3 API.
        let value = u64::from(client.last_seq) * 1000 + u64::from(number);
        // Clients with even numbers send renewals through any member.
        let uses_any_member = matches!(request, V3Request::Renew(_)) && number.is_multiple_of(2);
        let host = if uses_any_member { client.rng.below(hosts) as HostId } else { client.host };
        client.pending =
            Some(V3PendingRequest { request, value, begun: self.now, host, arrived: false, min_revision, read: None });
        let seq = client.last_seq;
        let (latency, timeout) = (client.rng.range(50 * MICRO, MILLI), client.rng.range(7 * SECOND, 12 * SECOND));
        self.checkers.operations += 1;
        self.plan_v3_client_event(number, latency, V3ClientEvent::Arrive(seq));
        self.plan_v3_client_event(number, timeout, V3ClientEvent::Timeout(seq));
    }

    fn v3_request_arrives(&mut self, number: u16, seq: u32) {
        let renewed_by_etcd = match self.v3_clients[usize::from(number)].pending {
            Some(V3PendingRequest { request: V3Request::Renew(id), .. }) => self.renew_at_etcd(LeaseId::new(id)),
            _ => None,
        };
        let client = &mut self.v3_clients[usize::from(number)];
        let Some(pending) = client.pending.as_mut().filter(|_| client.last_seq == seq) else { return };
        if pending.read.is_some() {
            return self.continue_v3_read(number);
        }
        let (host, request, value) = (pending.host, pending.request.clone(), pending.value);
        let (at, latest) = (usize::from(host), self.checkers.revisions.latest());
        let incarnation = self.hosts.get(at).map_or(0, |host| host.incarnation);
        let token = ClientToken { slot: SLOT + u32::from(number), generation: incarnation, seq };
        let process = self.hosts.get_mut(at).and_then(|host| host.process.as_mut());
        let Some(process) = process.filter(|process| process.serves_clients && !process.removed) else {
            return self.send_v3_response(token, V3Response::NotDone);
        };
        if let V3Request::Renew(id) = request {
            let forwarded = renewed_by_etcd.map(|ttl| LeaseRenewal::Renewed { ttl });
            match forwarded.unwrap_or_else(|| process.node.renew_lease(LeaseId::new(id))) {
                LeaseRenewal::Renewed { ttl } => {
                    let response =
                        Response { revision: process.node.mvcc().revision(), body: Body::LeaseRenew { ttl } };
                    return self.send_v3_response(token, V3Response::Answer(Ok(response)));
                }
                LeaseRenewal::NotFound => {
                    return self.send_v3_response(token, V3Response::Answer(Err(Rejection::LeaseNotFound)));
                }
                LeaseRenewal::Propose => {}
            }
        }
        let (keys, value) = (named_keys(&request, number), value_text(value, self.config.value_bytes));
        let operand = match request {
            V3Request::PutIfValue(_, _, operand) => value_text(operand, self.config.value_bytes),
            _ => Vec::new(),
        };
        let Some(write) = write_for(&request, &keys, &value, &operand, latest) else {
            let V3Request::Read(_, _, linear) = request else { return };
            pending.arrived = true;
            if linear {
                self.give_input(host, Input::LinearRead { token });
            } else {
                self.respond_to_v3_read(host, token);
            }
            return;
        };
        match self.admit_write(host, token, ClientWrite::V3(&write), 2 * value.len() + 200) {
            Ok(()) => {
                self.v3_clients[usize::from(number)].pending.as_mut().expect("the request is pending").arrived = true;
                self.propose_as_root(host, token, write);
            }
            Err(Obstacle::Later) => {
                self.plan_v3_client_event(number, 20 * MILLI, V3ClientEvent::Arrive(seq));
                self.plan_file_work(host);
            }
            Err(why) => {
                self.note_refusal(host, why);
                self.send_v3_response(token, V3Response::NotDone);
            }
        }
    }

    pub(crate) fn propose_as_root(&mut self, host: HostId, token: ClientToken, write: Write<'_>) {
        let auth = self.node(host).expect("the process is running").mvcc().auth();
        let by = By { user: "root", revision: auth.revision() };
        let command = if auth.is_enabled() { Command::V3By { by, write } } else { Command::V3(write) };
        self.give_input(host, Input::Propose { token, command });
    }

    /// Begins a read at the current state of the host, if the token belongs to a v3 client. Returns whether it does.
    pub(crate) fn respond_to_v3_read(&mut self, host: HostId, token: ClientToken) -> bool {
        let Some(number) = v3_client_of(token) else { return false };
        let client = &mut self.v3_clients[usize::from(number)];
        let pending = client.pending.as_mut().filter(|_| client.last_seq == token.seq);
        if let Some(V3PendingRequest { request: V3Request::Read(span, revision, _), read, .. }) = pending
            && let Some(process) = &self.hosts[usize::from(host)].process
        {
            let mvcc = process.node.mvcc();
            match Reader::begin(mvcc, &range_for(span, *revision), &mut client.rng) {
                Ok(reader) => {
                    *read = Some(SlicedRead { token, era: mvcc.era(), reader });
                    self.plan_v3_client_event(number, 0, V3ClientEvent::Arrive(token.seq));
                }
                Err(rejection) => self.send_v3_response(token, V3Response::Answer(Err(rejection))),
            }
        }
        true
    }

    /// Processes the next slice of a read.
    fn continue_v3_read(&mut self, number: u16) {
        let client = &mut self.v3_clients[usize::from(number)];
        let Some(V3PendingRequest { request: V3Request::Read(span, revision, _), host, read, begun, .. }) =
            &mut client.pending
        else {
            return;
        };
        let Some(SlicedRead { token, era, .. }) = *read else { return };
        let (host, state) = (*host, &mut self.hosts[usize::from(*host)]);
        let Some(process) = state.process.as_mut().filter(|_| state.incarnation == token.generation) else { return };

        let was_limited = state.config.memory != MemoryCapacity::UNLIMITED
            || Some(*begun) < self.memory_enlarged_at
            || self.quotas.has_lacked_room(host, *begun);
        let may_be_cut = was_limited && self.now - *begun > URGENT_DELAY_MAX;
        let keys_max = 1 + client.rng.below(4) as usize;
        let reply = match Reader::slice(read, process.node.mvcc_mut(), range_for(span, *revision), keys_max) {
            Ok(Some(response)) => self.v3_response(host, Ok(response)),
            Ok(None) => {
                let needed = read.as_mut().expect("the read continues").reader.needed();
                let missing = needed.take_missing().into_iter();
                needed.provide(missing.filter_map(|kv| process.with_value(&kv).map(|whole| (kv, whole))));
                if !needed.is_waiting() {
                    let wait = client.read_delay();
                    return self.plan_v3_client_event(number, wait, V3ClientEvent::Arrive(token.seq));
                }
                V3Response::Unknown
            }
            // A stream can't start again after a snapshot, so the server tells the client to do that.
            Err(Rejection::Compacted)
                if (process.node.mvcc().era() != era || may_be_cut)
                    && matches!(read, Some(SlicedRead { reader: Reader::Stream(..), .. })) =>
            {
                V3Response::NotDone
            }
            Err(rejection) => V3Response::Answer(Err(rejection)),
        };
        self.send_v3_response(token, reply);
    }

    /// Adds the values that are on the host's disk to an answer. The reply is `Unknown` if one of them can't be read.
    fn v3_response(&mut self, host: HostId, answer: Result<Response, Rejection>) -> V3Response {
        match answer {
            Ok(response) => {
                self.complete(host, response).map_or(V3Response::Unknown, |response| V3Response::Answer(Ok(response)))
            }
            // etcd's rules refuse a write if users or roles have changed since its proposal.
            Err(Rejection::Auth(AuthStoreRejection::OldRevision)) => V3Response::NotDone,
            Err(rejection) => V3Response::Answer(Err(rejection)),
        }
    }

    /// Passes an outcome on, if it belongs to a v3 client. Returns whether it does.
    pub(crate) fn v3_outcome(&mut self, host: HostId, token: ClientToken, outcome: &ProposalOutcome) -> bool {
        if v3_client_of(token).is_none() {
            return false;
        }
        let response = match outcome {
            ProposalOutcome::V3(result) => self.v3_response(host, result.clone()),
            ProposalOutcome::Failed(
                ProposalFailure::NotProposed | ProposalFailure::NoRoomAtLeader | ProposalFailure::Unsupported(_),
            ) => V3Response::NotDone,
            _ => V3Response::Unknown,
        };
        self.send_v3_response(token, response);
        true
    }

    pub(crate) fn send_v3_response(&mut self, token: ClientToken, response: V3Response) {
        let Some(number) = v3_client_of(token) else { return };
        let takes = self.v3_clients[usize::from(number)].rng.range(50 * MICRO, MILLI);
        self.plan_v3_client_event(number, takes, V3ClientEvent::Reply(token.seq, response));
    }

    fn v3_response_arrives(&mut self, number: u16, seq: u32, reply: V3Response) {
        let hosts = self.hosts.len() as u64;
        let client = &mut self.v3_clients[usize::from(number)];
        if client.last_seq != seq {
            return;
        }
        let Some(pending) = client.pending.take() else { return };
        if matches!(reply, V3Response::Unknown | V3Response::NotDone) {
            client.host = ((u64::from(client.host) + 1) % hosts) as HostId;
        }
        if let V3Request::Renew(id) = pending.request {
            // The member may have sent the renewal again just before the response, and that message takes as long as the first.
            self.lease_ends.may_be_renewed(LeaseId::new(id), 2 * self.now - pending.begun);
        }
        let think = client.rng.wait(self.config.think_time) + MILLI;
        self.plan_v3_client_event(number, think, V3ClientEvent::Act);
        self.hash_event(u64::from(number) << 40 | u64::from(seq));
        if self.trace.is_some() {
            let text = format!("v3 client {number} {:?} ({}) -> {reply:?}", pending.request, pending.value);
            self.note(pending.host, format_args!("{text:.300}"));
        }
        match reply {
            V3Response::Answer(Ok(response)) => self.record_v3_response(number, &pending, &response),
            V3Response::Answer(Err(Rejection::LeaseNotFound)) => self.v3_clients[usize::from(number)].lease = None,
            V3Response::Answer(Err(Rejection::Compacted | Rejection::FutureRevision)) => {
                if !matches!(pending.request, V3Request::Compact(_) | V3Request::Read(_, 1.., false)) {
                    self.fail(FailureClass::Correctness, format!("{:?} was refused", pending.request));
                }
            }
            V3Response::Answer(Err(rejection)) => {
                self.fail(FailureClass::Correctness, format!("{:?} was refused: {rejection:?}", pending.request));
            }
            V3Response::Unknown | V3Response::NotDone => {}
        }
    }

    /// Passes the contents of a reply to the checkers.
    fn record_v3_response(&mut self, number: u16, pending: &V3PendingRequest, response: &Response) {
        let V3PendingRequest { request, value, begun, min_revision, .. } = pending;
        let revision = response.revision.get();
        let keys = named_keys(request, number);
        let client = &mut self.v3_clients[usize::from(number)];
        let revisions = &mut self.checkers.revisions;
        let (mut writes, mut lock) = (true, Ok(()));
        let contents = |kvs: &[KeyValue]| -> Vec<(Vec<u8>, ValueId, u64)> {
            let parts = kvs.iter().map(KeyValue::parts);
            parts.map(|kv| (kv.key.to_vec(), number_of(kv.value), kv.mod_revision.get())).collect()
        };
        match (request, &response.body) {
            (V3Request::PutPair(pair, known), Body::Txn { succeeded: true, .. }) => {
                revisions.add_claim(revision, Claim::ConditionHeld(keys[0].clone(), *known));
                revisions.add_claim(revision, Claim::Wrote(keys, *value));
                client.known.insert(*pair, revision);
                client.known_values.insert(*pair, *value);
            }
            (V3Request::PutIfValue(pair, wanted, operand), Body::Txn { succeeded: true, .. }) => {
                revisions.add_claim(revision, Claim::OrderHeld(keys[0].clone(), *wanted, *operand));
                revisions.add_claim(revision, Claim::Wrote(keys, *value));
                client.known_values.insert(*pair, *value);
            }
            (V3Request::PutIfValue(_, wanted, operand), Body::Txn { succeeded: false, .. }) => {
                writes = false;
                revisions.add_claim(revision, Claim::OrderFailed(keys[0].clone(), *wanted, *operand));
            }
            (V3Request::Touch(_), Body::Txn { succeeded: true, .. }) => {
                revisions.add_claim(revision, Claim::KeptValue(keys[0].clone()));
            }
            (V3Request::Touch(_), Body::Txn { succeeded: false, .. }) => {
                writes = false;
                let end = [&keys[0][..], b"\0"].concat();
                revisions.add_claim(revision, Claim::Found((keys[0].clone(), end), Vec::new()));
            }
            (V3Request::PutPair(pair, known), Body::Txn { succeeded: false, responses }) => {
                writes = false;
                revisions.add_claim(revision, Claim::ConditionFailed(keys[0].clone(), *known));
                if let [Response { body: Body::Range(read), .. }] = &responses[..] {
                    let found = contents(&read.kvs);
                    client.known.insert(*pair, found.first().map_or(0, |(_, _, at)| *at));
                    client.known_values.extend(found.first().map(|(_, value, _)| (*pair, *value)));
                    let end = [&keys[0][..], b"\0"].concat();
                    revisions.add_claim(revision, Claim::Found((keys[0].clone(), end), found));
                }
            }
            (V3Request::Lock(id), Body::Txn { succeeded: true, .. }) => {
                revisions.add_claim(revision, Claim::ConditionHeld(keys[0].clone(), 0));
                revisions.add_claim(revision, Claim::Wrote(keys, *value));
                lock = revisions.lock_acquired(*id, self.now);
            }
            (V3Request::Lock(_), Body::Txn { succeeded: false, .. }) => {
                writes = false;
                revisions.add_claim(revision, Claim::ConditionFailed(keys[0].clone(), 0));
            }
            (V3Request::Put(_) | V3Request::PutWithLease(_), Body::Put { .. }) => {
                revisions.add_claim(revision, Claim::Wrote(keys, *value))
            }
            (V3Request::Delete(span), Body::DeleteRange { deleted, .. }) => {
                writes = *deleted > 0;
                revisions.add_claim(revision, Claim::Deleted(span.clone(), *deleted));
            }
            (V3Request::Read(span, at, linear), body) if let Some(results) = range_results(body) => {
                let as_of = if *at > 0 { *at } else { revision };
                for kvs in results {
                    revisions.add_claim(as_of, Claim::Found(span.clone(), contents(kvs)));
                }
                if !linear {
                    return;
                }
                writes = false;
            }
            (
                V3Request::Grant(id, _) | V3Request::Renew(id),
                Body::LeaseGrant { ttl, .. } | Body::LeaseRenew { ttl },
            ) => {
                writes = false;
                client.lease = Some((*id, *ttl));
                lock = revisions.promise(*id, begun + ttl * SECOND, self.now);
                if matches!(request, V3Request::Renew(_)) {
                    // The member may have answered on its own, before it had applied the latest entries. So the
                    // revision can be an older one.
                    return self.fail_on_error(lock);
                }
            }
            (V3Request::Revoke(_), Body::LeaseRevoke) => {
                writes = false;
                client.lease = None;
            }
            (V3Request::Compact(_), Body::Compact) => writes = false,
            (request, body) => {
                let what = format!("{request:?} was answered with {body:?}");
                return self.fail(FailureClass::Correctness, what);
            }
        }
        self.checkers.acknowledged += u64::from(writes);
        let verdict = self.checkers.revisions.check_revision(*min_revision, revision, writes);
        self.fail_on_error(verdict.and(lock));
    }

    /// Starts to watch, or reads the next events.
    fn start_v3_watch(&mut self, number: u16) {
        let hosts = self.hosts.len() as u64;
        let client = &mut self.v3_clients[usize::from(number)];
        if let Some((host, watcher)) = client.watching {
            return self.continue_v3_watch(number, host, watcher);
        }
        let host = client.host;
        let process = self.hosts.get_mut(usize::from(host)).and_then(|host| host.process.as_mut());
        let Some(process) = process.filter(|process| process.serves_clients && !process.removed) else {
            client.host = client.rng.below(hosts) as HostId;
            let wait = client.rng.range(20 * MILLI, SECOND);
            return self.plan_v3_client_event(number, wait, V3ClientEvent::Watch);
        };
        let mvcc = process.node.mvcc_mut();
        let session = client.session.get_or_insert_with(|| {
            let from = mvcc.revision().next().get();
            V3WatchSession { span: client.watched_span.clone(), from, received: Vec::new(), complete_until: 0 }
        });
        // The client always receives all changes of a revision at once, so the watch continues with the next revision.
        let start = session.received.last().map_or(session.from, |(revision, _)| revision + 1);
        let range = KeyRange { key: &client.watched_span.0, end: &client.watched_span.1 };
        let request =
            WatchRequest { range, start_revision: start as i64, no_put: false, no_delete: false, prev_kv: false };
        let watcher = mvcc.watch(&request, u64::from(number)).expect("the range is not empty");
        client.watching = Some((host, watcher));
        client.current_at = (start >= mvcc.compacted().get()).then_some((self.now, mvcc.era()));
        self.continue_v3_watch(number, host, watcher);
    }

    fn continue_v3_watch(&mut self, number: u16, host: HostId, watcher: WatcherId) {
        let is_unlimited = self.hosts[usize::from(host)].config.memory == MemoryCapacity::UNLIMITED;
        let delay_max = |since| {
            let had_room = Some(since) >= self.memory_enlarged_at && !self.quotas.has_lacked_room(host, since);
            if is_unlimited && had_room { WATCH_DELAY_MAX } else { URGENT_DELAY_MAX }
        };
        let Some(process) = &mut self.hosts[usize::from(host)].process else { return };
        let client = &mut self.v3_clients[usize::from(number)];
        let (mut events, mut read) = (Vec::new(), WatchRead::MidRevision);
        while read == WatchRead::MidRevision {
            read = process.node.mvcc_mut().read_watch(watcher, WATCH_BYTES, &mut events);
        }
        if !events.iter_mut().all(|event| process.with_value(&event.kv).map(|kv| event.kv = kv).is_some()) {
            // The server waits until the value is restored. Here, the client watches again.
            (client.watching, client.is_caught_up) = (None, false);
            return self.plan_v3_client_event(number, 100 * MILLI, V3ClientEvent::Watch);
        }
        let session = client.session.as_mut().expect("a watch was started");
        session.received.extend(events.iter().map(key_change));
        client.is_caught_up = read == WatchRead::CaughtUp;
        let era = process.node.mvcc().era();
        match read {
            WatchRead::CaughtUp => client.current_at = Some((self.now, era)),
            WatchRead::Compacted(revision) => {
                let next = session.received.last().map_or(session.from, |(last, _)| last + 1);
                client.watching = None;
                client.finished.extend(client.session.take());
                if revision.get() <= next {
                    let what = format!("a watcher at {next} ended because of a compaction at {revision}");
                    return self.fail(FailureClass::Correctness, what);
                }
                if client.current_at.is_some_and(|(since, then)| then == era && self.now - since <= delay_max(since)) {
                    let what = format!("a compaction at {revision} ended a watcher at {next} that was up to date");
                    return self.fail(FailureClass::Correctness, what);
                }
                self.plan_v3_client_event(number, MILLI, V3ClientEvent::Watch);
            }
            WatchRead::More | WatchRead::MidRevision => {
                let wait = client.rng.wait(30 * MILLI);
                self.plan_v3_client_event(number, wait, V3ClientEvent::Watch);
            }
            WatchRead::Gone => {
                self.fail(FailureClass::Correctness, format!("the watcher of v3 client {number} is gone"))
            }
        }
    }

    /// Watches all v3 keys of the host.
    pub(crate) fn observe_v3(&mut self, host: HostId) {
        let Some(process) = &mut self.hosts[usize::from(host)].process else { return };
        let range = KeyRange { key: b"\0", end: b"\0" };
        let request = WatchRequest { range, start_revision: 0, no_put: false, no_delete: false, prev_kv: true };
        let watcher = process.node.mvcc_mut().watch(&request, OBSERVER).expect("the range is not empty");
        self.record_v3_events(host, watcher);
    }

    /// Passes the events of the host to the checkers.
    fn record_v3_events(&mut self, host: HostId, watcher: WatcherId) {
        let Some(process) = &mut self.hosts[usize::from(host)].process else { return };
        let mut events = Vec::new();
        let end = loop {
            match process.node.mvcc_mut().read_watch(watcher, usize::MAX / 4, &mut events) {
                WatchRead::More | WatchRead::MidRevision => {}
                end => break end,
            }
        };
        let damaged: Vec<_> = events.extract_if(.., |event| process.with_value(&event.kv).is_none()).collect();
        // Revisions with a damaged value are recorded by other hosts.
        events
            .retain(|event| damaged.iter().all(|other| other.kv.parts().mod_revision != event.kv.parts().mod_revision));
        events
            .iter_mut()
            .for_each(|event| event.kv = process.with_value(&event.kv).expect("the value was read before"));
        for event in events.iter().filter(|event| event.deleted && event.kv.key().starts_with(b"/l/")) {
            if let Some(prev) = &event.prev {
                let verdict = self.checkers.revisions.lease_ended(prev.parts().lease.get(), self.now);
                self.fail_on_error(verdict);
            }
        }
        let changes: Vec<(u64, KeyChange)> = events.iter().map(key_change).collect();
        for revision in changes.chunk_by(|a, b| a.0 == b.0) {
            let whole = revision.iter().map(|(_, change)| change.clone()).collect();
            let verdict = self.checkers.revisions.record(revision[0].0, whole);
            self.fail_on_error(verdict.map_err(|what| format!("host {host}: {what}")));
        }
        if end != WatchRead::CaughtUp {
            self.observe_v3(host);
        }
    }

    /// Lets a watcher read its new events.
    pub(crate) fn wake_v3_watcher(&mut self, host: HostId, woken: Woken) {
        if woken.token == OBSERVER {
            return self.record_v3_events(host, woken.watcher);
        }
        let number = woken.token as u16;
        let client = &mut self.v3_clients[usize::from(number)];
        if client.watching == Some((host, woken.watcher)) {
            if std::mem::take(&mut client.is_caught_up)
                && let Some((since, _)) = &mut client.current_at
            {
                *since = self.now;
            }
            let wait = client.read_delay();
            self.plan_v3_client_event(number, wait, V3ClientEvent::Watch);
        }
    }

    /// Clients whose requests have reached the stopped host notice that the connection is broken.
    pub(crate) fn break_v3_connections(&mut self, host: HostId) {
        for number in 0..self.v3_clients.len() {
            let client = &mut self.v3_clients[number];
            if client.pending.as_ref().is_some_and(|pending| pending.host == host && pending.arrived) {
                let seq = client.last_seq;
                self.plan_v3_client_event(number as u16, MILLI, V3ClientEvent::Reply(seq, V3Response::Unknown));
            }
        }
    }

    /// Watchers at the host connect again, because it has stopped or its member was removed.
    pub(crate) fn break_v3_watches(&mut self, host: HostId) {
        for number in 0..self.v3_clients.len() {
            let client = &mut self.v3_clients[number];
            if client.watching.is_some_and(|(at, _)| at == host) {
                (client.watching, client.is_caught_up) = (None, false);
                self.plan_v3_client_event(number as u16, MILLI, V3ClientEvent::Watch);
            }
        }
    }

    /// Runs the checks of the v3 API that need complete histories.
    pub(crate) fn check_v3_at_end(&mut self) {
        let running = self.hosts.iter().zip(&self.host_faults).filter(|(_, host_faults)| !host_faults.removed);
        let processes: Vec<_> = running.filter_map(|(host, _)| host.process.as_ref()).collect();
        let all = Range::new(KeyRange { key: b"\0", end: b"\0" });
        let mut verdicts = Vec::new();
        for client in &mut self.v3_clients {
            // Use the revision of the watched host, because a removed member may not have the latest revisions.
            let watched = client.watching.and_then(|(host, _)| self.hosts[usize::from(host)].process.as_ref());
            let revision = watched.map_or(0, |process| process.node.mvcc().revision().get());
            client.session.iter_mut().for_each(|session| session.complete_until = revision);
            let sessions = client.finished.iter().chain(&client.session);
            verdicts.extend(sessions.map(|session| self.checkers.revisions.check_watch(session)));
        }
        for process in processes {
            let Ok(Response { revision, body: Body::Range(mut read) }) = process.node.mvcc().range(&all) else {
                continue;
            };
            let is_complete = read.kvs.iter_mut().all(|kv| process.with_value(kv).map(|whole| *kv = whole).is_some());
            if !is_complete {
                verdicts.push(Err(format!("member {}: a damaged value was not restored", process.node.config().id)));
                continue;
            }
            let parts = read.kvs.iter().map(KeyValue::parts);
            let state = parts.map(|kv| (kv.key.to_vec(), number_of(kv.value))).collect();
            verdicts.push(self.checkers.revisions.check(revision.get(), &state));
        }
        for verdict in verdicts {
            self.fail_on_error(verdict);
        }
    }
}
