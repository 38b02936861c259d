//! Replaces three members while clients write, read, watch, take a lock and renew a lease.
//!
//! The [checker](crate::cluster::swarm) verifies the recorded clients. The clients of [`COUNTER`] check their own results, and move
//! to the next member with each call.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicI64, AtomicUsize};
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use prost::Message;
use ringd_messages::v3::*;
use ringd_testkit::grpc::GrpcStatus;
use ringd_testkit::v3::{ApiRequest, FailoverClient, put_request, watch_request};
use ringd_testkit::{StopOnDrop, wait_until};

use super::replacement::Program::{self, Etcd, Ringd};
use super::replacement::{Replacement, Stage, call_at};
use crate::cluster::swarm::check::check;
use crate::cluster::swarm::clients::{Clients, Habit};
use crate::cluster::swarm::history::{Call, History, Request};
use crate::cluster::swarm::holders::Holders;
use crate::cluster::swarm::logs::{FollowedLog, Log};
use crate::cluster::swarm::random::Random;
use crate::cluster::swarm::unrecorded::{OwnWrites, add_unrecorded_writes};
use crate::cluster::swarm::watchers::run_long_watch;
use crate::cluster::swarm::workload::{ALL_KEYS, Workload};

const MEMBERS: [usize; 3] = [0, 1, 2];
/// The first member goes back once.
const STEPS: [(usize, Program); 5] = [(0, Ringd), (0, Etcd), (0, Ringd), (1, Ringd), (2, Ringd)];
const RECORDED_CLIENTS: u64 = 4;
const WRITES_PER_STEP: u64 = 40;
const COUNTER: &str = "unrecorded/counter";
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
    holders: Holders,
    renewals: AtomicI64,
    /// The revision of the last event of [`COUNTER`].
    watched: AtomicI64,
}

impl Load {
    fn new(cluster: &Replacement) -> Self {
        let clients = Clients::new(cluster.addresses());
        clients.runs_etcd.iter().for_each(|runs_etcd| runs_etcd.store(true, SeqCst));
        Self { clients, calls: 0.into(), holders: Holders::default(), renewals: 0.into(), watched: 0.into() }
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

    fn wait_for_progress(&self) {
        let counters = [("a lock", &self.holders.locks), ("a renewal", &self.renewals), ("an event", &self.watched)];
        let before = counters.map(|(_, counter)| counter.load(SeqCst));

        self.clients.wait_for_writes(WRITES_PER_STEP);
        for ((what, counter), before) in counters.into_iter().zip(before) {
            wait_until(what, || counter.load(SeqCst) > before);
        }
    }

    /// Compacts the revisions that the watch has received.
    fn compact(&self, cluster: &Replacement, member: usize) {
        let request = CompactionRequest { revision: self.watched.load(SeqCst), physical: false };
        self.clients.history().calls.push(Call::unanswered(Request::Compact(request), Instant::now()));
        cluster.call_once(member, &request, "has been compacted");
    }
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
    let (load, reached) = (&Load::new(&cluster), &MEMBERS.map(|_| AtomicI64::new(0)));
    let clients = &load.clients;
    let grant = Request::LeaseGrant(LeaseGrantRequest { id: RENEWED_LEASE, ttl: LONG_TTL });
    wait_until("the lease", || clients.connect(0).and_then(|at| clients.call(&at, grant.clone(), TIMEOUT)).is_some());
    cluster.wait_for_equal_hashes();
    let identity = |cluster: &Replacement| {
        let cluster_id = cluster.status(0).header.expect("a header").cluster_id;
        (cluster_id, MEMBERS.map(|member| (cluster.id(member), cluster.member_list(member))))
    };
    let identity_before = identity(&cluster);

    let mut logs = Vec::new();

    thread::scope(|scope| {
        let _stop = StopOnDrop(&clients.stop);
        for client in 0..RECORDED_CLIENTS {
            scope.spawn(move || {
                clients.run_workload(Workload::new(client, Random::new(client + 1)), Habit::AllEndpoints)
            });
        }
        for run in [Load::count_and_renew, Load::watch_counter] {
            scope.spawn(move || run(load));
        }
        for seed in [1, 2] {
            scope.spawn(move || load.holders.take_locks(clients, Random::new(seed)));
        }
        load.wait_for_progress();

        for (step, (member, program)) in STEPS.into_iter().enumerate() {
            let begun = Instant::now();
            cluster.stop(member);
            println!("m{member} has stopped after {:?}", begun.elapsed());
            if program == Ringd {
                logs.push(Log::of_etcd(member, &cluster.nodes[member].data_dir));
            }
            clients.runs_etcd[member].store(program == Etcd, SeqCst);
            load.wait_for_progress();

            let started = Instant::now();
            cluster.start(member, program);
            println!("{program:?} serves after {:?}", started.elapsed());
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
    for member in MEMBERS {
        logs.extend(FollowedLog::start(member, &cluster.nodes[member].data_dir, None).finish(applied[member]));
    }

    let mut history = std::mem::take(&mut *clients.history());
    println!("{} calls, longest pause of writes: {:?}", history.calls.len(), longest_pause(&history));
    add_unrecorded_writes(&mut history, &logs, OwnWrites { compactions: true, revocations: true });
    if let Err(violation) = check(&history, &logs) {
        panic!("the rule {:?} is broken: {}", violation.rule, violation.details);
    }
}
