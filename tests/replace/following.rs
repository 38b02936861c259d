//! Replaces three members while clients write, read, watch, take a lock and renew a lease.
//!
//! The [checker](crate::cluster::swarm) verifies the recorded clients. The other clients check their own results, use keys below
//! [`UNRECORDED`] and leases from [`RENEWED_LEASE`] on, and move to the next member with each call.

use std::ops::Range;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicUsize};
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use prost::Message;
use ringd_core::etcd::wrap::wrap;
use ringd_core::raft::entries::{entry_from_record, entry_ref};
use ringd_messages::v3::*;
use ringd_storage::etcd::dir::EtcdDir;
use ringd_storage::ids::RaftIndex;
use ringd_testkit::grpc::GrpcStatus;
use ringd_testkit::v3::{ApiRequest, FailoverClient, put_request, watch_request};
use ringd_testkit::{StopOnDrop, wait_until};

use super::replacement::Program::{self, Etcd, Ringd};
use super::replacement::{Replacement, Stage, call_at};
use crate::cluster::swarm::check::check;
use crate::cluster::swarm::clients::Clients;
use crate::cluster::swarm::entries::write_of;
use crate::cluster::swarm::history::{Call, History, Request};
use crate::cluster::swarm::logs::{KeptLog, Log};
use crate::cluster::swarm::model::Write;
use crate::cluster::swarm::watchers::run_long_watch;
use crate::cluster::swarm::workload::{ALL_KEYS, Random, Workload};

const MEMBERS: [usize; 3] = [0, 1, 2];
/// The first member goes back once.
const STEPS: [(usize, Program); 5] = [(0, Ringd), (0, Etcd), (0, Ringd), (1, Ringd), (2, Ringd)];
const RECORDED_CLIENTS: u64 = 4;
const WRITES_PER_STEP: u64 = 40;
const UNRECORDED: &str = "unrecorded/";
const COUNTER: &str = "unrecorded/counter";
const LOCK: &str = "unrecorded/lock";
const RENEWED_LEASE: i64 = 1 << 60;
/// No stall of the machine ends such a lease.
const LONG_TTL: i64 = 600;
const TIMEOUT: Duration = Duration::from_secs(3);
/// The pause between the calls of an unrecorded client, which limits the load.
const PAUSE: Duration = Duration::from_millis(40);
/// A watch is short, because etcd waits for it when it stops.
const WATCH_TIME: Duration = Duration::from_millis(200);

struct Load {
    clients: Clients,
    calls: AtomicUsize,
    last_lease: AtomicI64,
    is_locked: AtomicBool,
    locks: AtomicI64,
    renewals: AtomicI64,
    /// The revision of the last event of [`COUNTER`].
    watched: AtomicI64,
}

impl Load {
    fn new(cluster: &Replacement) -> Self {
        let clients = Clients::new(cluster.addresses());
        let (calls, is_locked, locks, renewals, watched) = Default::default();
        Self { clients, calls, last_lease: RENEWED_LEASE.into(), is_locked, locks, renewals, watched }
    }

    fn call<R: ApiRequest>(&self, request: &R) -> Result<R::Response, GrpcStatus> {
        sleep(PAUSE);
        let member = self.calls.fetch_add(1, SeqCst) % MEMBERS.len();
        call_at(self.clients.members[member], R::METHOD, &[], request, TIMEOUT)
    }

    fn count_and_renew(&self) {
        while !self.clients.is_stopped() {
            self.call(&PutRequest { lease: RENEWED_LEASE, ..put_request(COUNTER, "") }).ok();

            if let Ok(renewed) = self.call(&LeaseKeepAliveRequest { id: RENEWED_LEASE }) {
                assert_eq!(renewed.ttl, LONG_TTL, "the lease is lost: {renewed:?}");
                self.renewals.fetch_add(1, SeqCst);
            }
        }
    }

    /// Continues one watch at one member after the other. A missing or repeated event shows in the key's version.
    fn watch_counter(&self) {
        let (mut client, mut version) = (FailoverClient::new(&self.clients.members, 0), 0);
        while !self.clients.is_stopped() {
            client.use_next_member();
            let watch =
                WatchCreateRequest { start_revision: self.watched.load(SeqCst) + 1, ..watch_request(COUNTER, "") };
            let request = WatchRequest { request_union: Some(WatchRequestKind::CreateRequest(watch)) };
            let Some(call) = client.begin(&request, false) else { continue };

            call.wait(TIMEOUT, |now| now.responses.len() > 1, |_| ());
            for message in call.wait(WATCH_TIME, |_| false, |now| now.responses.clone()) {
                let response = WatchResponse::decode(&message[..]).expect("a response");
                assert!(!response.canceled, "{response:?}");

                for kv in response.events.into_iter().map(|event| event.kv.expect("a key")) {
                    version += 1;
                    assert_eq!(kv.version, version, "the watch has a gap: {:?}", response.header);
                    self.watched.store(kv.mod_revision, SeqCst);
                }
            }
        }
    }

    /// Each attempt has its own lease, so that a call that takes effect late can't release a later lock.
    fn take_locks(&self) {
        while !self.clients.is_stopped() {
            let id = self.last_lease.fetch_add(1, SeqCst) + 1;
            if self.call(&LeaseGrantRequest { id, ttl: LONG_TTL }).is_err() {
                continue;
            }

            if self.call(&LockRequest { name: LOCK.into(), lease: id }).is_ok() {
                assert!(!self.is_locked.swap(true, SeqCst), "two clients hold the lock");
                sleep(PAUSE);
                self.is_locked.store(false, SeqCst);
                self.locks.fetch_add(1, SeqCst);
            }

            wait_until("the release of the lock", || {
                let error = self.call(&LeaseRevokeRequest { id }).err();
                self.clients.is_stopped() || error.is_none_or(|error| error.message.contains("lease not found"))
            });
        }
    }

    fn wait_for_progress(&self) {
        let counters = [("a lock", &self.locks), ("a renewal", &self.renewals), ("an event", &self.watched)];
        let before = counters.map(|(_, counter)| counter.load(SeqCst));

        self.clients.wait_for_writes(WRITES_PER_STEP);
        for ((what, counter), before) in counters.into_iter().zip(before) {
            wait_until(what, || counter.load(SeqCst) > before);
        }
    }

    /// Compacts the revisions that the watch has received.
    fn compact(&self, cluster: &Replacement, member: usize) {
        let request = CompactionRequest { revision: self.watched.load(SeqCst), physical: false };
        self.clients.history().calls.push(unanswered(Request::Compact(request), Instant::now()));
        cluster.call_once(member, &request, "has been compacted");
    }
}

fn unanswered(request: Request, begin: Instant) -> Call {
    Call { member: 0, request, begin, end: begin, result: None }
}

/// The committed entries in the WAL of a stopped etcd, as ringd stores them.
fn etcd_log(cluster: &Replacement, member: usize) -> Log {
    let dir = EtcdDir::inspect(&cluster.nodes[member].data_dir, None).expect("etcd's directory");
    let mut entries = dir.entries(dir.snapshot.as_ref().map_or(RaftIndex::ZERO, |snapshot| snapshot.marker.index));

    let mut log = Log::default();
    while let Some(entry) = entries.next().expect("an entry").filter(|entry| entry.index <= dir.hard_state.commit) {
        log.entries.insert(entry.index.get(), entry_ref(&wrap(&entry_from_record(entry))).into());
    }
    log
}

/// Adds the writes of `logs` that no recorded client has sent. In etcd's log, the expiry of a lease is a revocation.
fn add_unrecorded_writes(history: &mut History, logs: &[Log]) {
    for write in logs.iter().flat_map(|log| log.entries.values()).filter_map(write_of) {
        let Write::Request { request, .. } = write else { continue };
        let is_unrecorded = match &request {
            Request::LeaseGrant(grant) => grant.id >= RENEWED_LEASE,
            Request::LeaseRevoke(_) | Request::Compact(_) => true,
            _ => String::from_utf8_lossy(&request.encode().1).contains(UNRECORDED),
        };
        history.calls.extend(is_unrecorded.then(|| unanswered(request, Instant::now())));
    }
}

/// Whether the model predicts etcd's answer to a call. The model is that of etcd 3.7, whose reads differ from those of earlier
/// versions, and it doesn't know the errors of an etcd that stops. Successful writes show that the cluster loses none.
fn is_modelled_for_etcd(call: &Call) -> bool {
    call.response().is_some() && !call.request.is_read() && !format!("{:?}", call.request).contains("keys_only: true")
}

/// The longest time in which no write was acknowledged.
fn longest_pause(history: &History) -> Duration {
    let writes = history.calls.iter().filter(|call| call.response().is_some() && !call.request.is_read());
    let mut ends: Vec<Instant> = writes.map(|call| call.end).collect();
    ends.sort();
    ends.windows(2).map(|pair| pair[1] - pair[0]).max().expect("writes")
}

/// A stall of the last etcd may cause an early takeover, which changes none of the results.
#[test]
fn three_members_are_replaced_under_load() {
    // Without snapshots, the logs keep all entries for the checker.
    let mut cluster = Replacement::new(3, &["--election-timeout=1000", "--snapshot-count=1000000"]);
    cluster.start_etcd();
    cluster.call_once(0, &LeaseGrantRequest { id: RENEWED_LEASE, ttl: LONG_TTL }, "already exists");
    cluster.wait_for_equal_hashes();
    let identity = |cluster: &Replacement| {
        let cluster_id = cluster.status(0).header.expect("a header").cluster_id;
        (cluster_id, MEMBERS.map(|member| (cluster.id(member), cluster.member_list(member))))
    };
    let identity_before = identity(&cluster);

    let (load, reached) = (&Load::new(&cluster), &MEMBERS.map(|_| AtomicI64::new(0)));
    let clients = &load.clients;
    let mut etcd_logs = Vec::new();
    let mut etcd_times: Vec<(usize, Range<Instant>)> = Vec::new();
    let mut started = [Instant::now(); 3];

    thread::scope(|scope| {
        let _stop = StopOnDrop(&clients.stop);
        for client in 0..RECORDED_CLIENTS {
            scope.spawn(move || clients.run_workload(Workload::new(client, Random::new(client + 1))));
        }
        for run in [Load::count_and_renew, Load::watch_counter, Load::take_locks, Load::take_locks] {
            scope.spawn(move || run(load));
        }
        load.wait_for_progress();

        for (step, (member, program)) in STEPS.into_iter().enumerate() {
            let begun = Instant::now();
            cluster.stop(member);
            println!("m{member} has stopped after {:?}", begun.elapsed());
            if program == Ringd {
                etcd_times.push((member, started[member]..Instant::now()));
                etcd_logs.push(etcd_log(&cluster, member));
            }
            load.wait_for_progress();

            started[member] = Instant::now();
            cluster.start(member, program);
            println!("{program:?} serves after {:?}", started[member].elapsed());
            if STEPS[step + 1..].iter().all(|&(later, _)| later != member) {
                scope.spawn(move || run_long_watch(clients, member, &reached[member], || clients.is_stopped()));
            }
            load.compact(&cluster, member);
            load.wait_for_progress();
        }

        MEMBERS.into_iter().for_each(|member| cluster.wait_for_stage(member, Stage::TakenOver));
        let last = clients.insist(0, &Request::Put(put_request(ALL_KEYS.0, "last"))).revision;
        wait_until("all events", || reached.iter().chain([&load.watched]).all(|reached| reached.load(SeqCst) >= last));
    });

    cluster.wait_for_equal_hashes();
    assert_eq!(identity(&cluster), identity_before);
    assert_eq!(cluster.call(2, &LeaseTimeToLiveRequest { id: RENEWED_LEASE, keys: true }).keys, [COUNTER.as_bytes()]);

    let applied = MEMBERS.map(|member| cluster.status(member).raft_applied_index);
    MEMBERS.into_iter().for_each(|member| cluster.kill(member));
    let ringd_logs = MEMBERS.map(|member| KeptLog::new(&cluster.nodes[member].data_dir).read(applied[member]));
    let logs: Vec<Log> = ringd_logs.into_iter().chain(etcd_logs).collect();

    let mut history = std::mem::take(&mut *clients.history());
    println!("{} calls, longest pause of writes: {:?}", history.calls.len(), longest_pause(&history));
    for call in &mut history.calls {
        let is_at_etcd = etcd_times.iter().any(|(member, time)| *member == call.member && time.contains(&call.begin));
        if is_at_etcd && !is_modelled_for_etcd(call) {
            call.result = None;
        }
    }
    add_unrecorded_writes(&mut history, &logs);
    if let Err(violation) = check(&history, &logs) {
        panic!("the rule {:?} is broken: {}", violation.rule, violation.details);
    }
}
