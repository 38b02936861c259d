//! One round: starts a cluster and its clients, causes the faults, and collects the history and the logs.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::thread::{self, sleep};
use std::time::Duration;

use ringd_messages::v3::*;
use ringd_testkit::cluster::Cluster;
use ringd_testkit::v3::{LOW_MEMORY, put_request, txn_request};
use ringd_testkit::{StopOnDrop, wait_for, wait_until};

use super::clients::Clients;
use super::faults::{self, Fault, WRITES};
use super::history::{History, Request};
use super::logs::{KeptLog, Log};
use super::relay::Relay;
use super::watchers::{run_long_watch, run_short_watches};
use super::workload::{ALL_KEYS, Random, Workload, filler_key};
use crate::cluster::load::V2Load;

const MEMBERS: [usize; 3] = [0, 1, 2];
const CLIENTS: u64 = 8;
const SHORT_WATCHERS: usize = 2;
const LINK_INTERVAL: Duration = Duration::from_millis(20);
/// The most bits that each relay flips during one fault.
const FLIPS_PER_FAULT: u32 = 3;
/// Keys always stay in memory. These take more than the 16 MiB that [`LOW_MEMORY`] leaves for keys and values, so that each
/// snapshot moves all long values to the disk.
const BALLAST_KEYS: usize = 34;
const BALLAST_KEY_BYTES: usize = 512 << 10;

/// How a round differs from one with default settings.
#[derive(Clone, Copy, Default)]
pub struct Variant {
    pub flags: &'static [&'static str],
    /// The members use TLS, and relays between them flip bits.
    pub damages_peer_tls: bool,
    pub has_large_writes: bool,
    pub has_values_on_disk: bool,
    /// The number of further keys between the ten that change.
    pub fillers: usize,
    /// The cluster begins with one member, and grows while the clients run.
    pub grows: bool,
    /// The data is on a disk, whose syncs take time.
    pub is_on_disk: bool,
    pub omits_faults: bool,
}

/// Returns the history and the log of each member.
pub fn run(variant: Variant, seed: u64) -> (History, Vec<Log>) {
    let mut random = Random::new(seed);
    let mut cluster = Cluster::new(MEMBERS.len(), variant.flags).with_elections().with_network();
    if variant.is_on_disk {
        cluster = cluster.on_disk();
    }
    let relays = if variant.damages_peer_tls { add_relays(&mut cluster, &mut random) } else { Vec::new() };
    cluster.flags.extend(variant.has_values_on_disk.then(|| LOW_MEMORY.to_owned()));
    let kept: Vec<KeptLog> = cluster.nodes.iter().map(|node| KeptLog::new(&node.data_dir)).collect();
    let clients = &Clients::new(cluster.addresses());
    let (has_ended, reached) = (&AtomicBool::new(false), &MEMBERS.map(|_| AtomicI64::new(0)));
    let is_done = || has_ended.load(Ordering::Relaxed);

    thread::scope(|scope| {
        let _end = StopOnDrop(has_ended);
        scope.spawn(|| {
            while !is_done() {
                kept.iter().for_each(KeptLog::link_segments);
                sleep(LINK_INTERVAL);
            }
        });
        cluster.bootstrap(if variant.grows { &MEMBERS[..1] } else { &MEMBERS });
        write_initial_keys(clients, variant);
        for member in MEMBERS {
            scope.spawn(move || run_long_watch(clients, member, &reached[member], is_done));
        }

        let v2_load = V2Load::start(cluster.addresses());
        with_clients(clients, variant, random.fork(), || {
            clients.wait_for_writes(5 * WRITES);
            if variant.grows {
                grow(&mut cluster, clients);
            }
            for fault in Fault::shuffled(&mut random).into_iter().filter(|_| !variant.omits_faults) {
                println!("{fault:?} at revision {}", clients.latest());
                relays.iter().for_each(|relay| relay.allow_flips(FLIPS_PER_FAULT));
                fault.inject(&mut cluster, clients, &mut random);
            }
        });
        v2_load.finish_and_check(&cluster);

        // Without this, a watch that stops delivering events would go unnoticed.
        let last = clients.insist(0, &Request::Put(put_request(ALL_KEYS.0, "last"))).revision;
        for member in MEMBERS {
            wait_until(&format!("the watch at m{member}"), || reached[member].load(Ordering::Relaxed) >= last);
        }
    });

    // Only now, because leases still expire, and the watches have recorded these events until they ended.
    let applied = MEMBERS.map(|member| wait_for("a status", || applied_index(clients, member)));
    faults::kill_all(&mut cluster);

    let flipped: u32 = relays.iter().map(Relay::flipped).sum();
    assert_eq!(flipped > 0, variant.damages_peer_tls, "{flipped} bits were flipped");
    let logs = kept.iter().zip(applied).map(|(log, applied)| log.read(applied)).collect();
    (std::mem::take(&mut *clients.history()), logs)
}

/// Lets the members reach each other with TLS, and only through relays.
fn add_relays(cluster: &mut Cluster, random: &mut Random) -> Vec<Relay> {
    cluster.flags.push("--peer-auto-tls".to_owned());
    let add_relay = |member: usize| {
        let node = &mut cluster.nodes[member];
        let own: SocketAddr = node.peer_url.trim_start_matches("http://").parse().expect("an address");
        let relay = Relay::start(cluster.net.listen(member), own, random.fork());
        (node.peer_url, node.listen_peer) = (format!("https://{}", relay.address), Some(format!("https://{own}")));
        relay
    };
    MEMBERS.map(add_relay).into()
}

fn write_initial_keys(clients: &Clients, variant: Variant) {
    let fillers: Vec<String> = (0..variant.fillers).map(filler_key).collect();
    // A transaction has at most 128 operations.
    for keys in fillers.chunks(128) {
        let puts = keys.iter().map(|key| RequestOpKind::RequestPut(put_request(key, key)));
        clients.insist(0, &Request::Txn(txn_request(puts)));
    }

    for number in (0..BALLAST_KEYS).filter(|_| variant.has_values_on_disk) {
        let key = format!("ballast/{number}/{}", "x".repeat(BALLAST_KEY_BYTES));
        clients.insist(0, &Request::Put(put_request(&key, "")));
    }
}

/// Runs all clients but the long watches during `work`.
fn with_clients(clients: &Clients, variant: Variant, mut random: Random, work: impl FnOnce()) {
    thread::scope(|scope| {
        let _stop = StopOnDrop(&clients.stop);
        let mut spawn = |run: fn(&Clients, Random)| {
            let random = random.fork();
            scope.spawn(move || run(clients, random));
        };
        spawn(Clients::run_compactions);
        (0..SHORT_WATCHERS).for_each(|_| spawn(run_short_watches));
        if variant.has_large_writes {
            spawn(Clients::run_large_writes);
        }
        for client in 0..CLIENTS {
            let workload = Workload::new(client, random.fork());
            scope.spawn(move || clients.run_workload(workload));
        }
        work();
    });
}

fn grow(cluster: &mut Cluster, clients: &Clients) {
    for member in 1..MEMBERS.len() {
        cluster.add(0, member);
        let initial = cluster.initial(&MEMBERS[..=member]);
        cluster.spawn(member, &initial, &["--initial-cluster-state=existing"]);
        cluster.wait_until_served(member);
        wait_until("the new member to vote", || cluster.metric(member, "etcd_server_is_learner") == 0.0);
        clients.wait_for_writes(WRITES);
    }
}

fn applied_index(clients: &Clients, member: usize) -> Option<u64> {
    let status: StatusResponse = clients.connect(member)?.call_empty(Method::Status, &[]).ok()?;
    Some(status.raft_applied_index)
}
