//! Clients of the v3 API that use transactions, a watch and leases while members fail, and checks of the responses.
//!
//! Each transaction appends a link to a chain. A link contains the id of the previous link, and the transaction
//! succeeds only if the previous link is still the last. A lost, repeated or reordered transaction breaks the chain.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{JoinHandle, sleep, spawn};
use std::time::{Duration, Instant};

use prost::Message;
use ringd_messages::v3::*;
use ringd_testkit::cluster::Cluster;
use ringd_testkit::v3::{FailoverClient, put_request, txn_request, watch_request};
use ringd_testkit::{wait_for, wait_until};

const APPENDERS: u64 = 2;
const PAUSE: Duration = Duration::from_millis(10);
/// Short, so that leases expire during the tests. Members raise TTLs of less than 1.5 election timeouts.
const TTL_SECONDS: i64 = 3;
/// The key with the id of the last link.
const HEAD: &str = "chain-head";
const LINKS: &str = "link/";
/// The first key after all that begin with [`LINKS`].
const LINKS_END: &str = "link0";

/// An acknowledged link, with the time of its transaction.
struct Link {
    id: u64,
    revision: i64,
    begin: Instant,
    end: Instant,
}

#[derive(Default)]
struct Observations {
    links: Vec<Link>,
    /// The revisions and keys of links, in the order of the watch events.
    watched: Vec<(i64, Vec<u8>)>,
    expired_leases: usize,
}

/// Running clients of the v3 API.
pub struct Transactions {
    appenders: Vec<JoinHandle<()>>,
    watcher: JoinHandle<()>,
    lease_holder: JoinHandle<()>,
    stop: Arc<AtomicBool>,
    stop_watching: Arc<AtomicBool>,
    observations: Arc<Mutex<Observations>>,
}

/// Appends links with the ids `number + k * APPENDERS`.
fn append(number: u64, mut client: FailoverClient, stop: &AtomicBool, observations: &Mutex<Observations>) {
    let mut id = number;
    while !stop.load(Ordering::Relaxed) {
        sleep(PAUSE);
        let Some(found) = client.range(HEAD, "") else { continue };
        let head = found.kvs.first();
        id += APPENDERS;
        let unchanged = Compare {
            target: CompareTarget::Mod.into(),
            key: HEAD.into(),
            target_union: Some(CompareTargetUnion::ModRevision(head.map_or(0, |head| head.mod_revision))),
            ..Compare::default()
        };
        let link = PutRequest {
            value: head.map_or_else(Vec::new, |head| head.value.clone()),
            ..put_request(&format!("{LINKS}{id}"), "")
        };
        let puts = [put_request(HEAD, &id.to_string()), link].map(RequestOpKind::RequestPut);
        let request = TxnRequest { compare: vec![unchanged], ..txn_request(puts) };
        let begin = Instant::now();
        let Some(response) = client.call(&request) else { continue };
        if response.succeeded {
            let revision = response.header.expect("a header").revision;
            let link = Link { id, revision, begin, end: Instant::now() };
            observations.lock().expect("no client panicked while holding the lock").links.push(link);
        }
    }
}

/// Watches the links. When a stream ends, continues with another member after the last event.
fn watch(mut client: FailoverClient, stop: &AtomicBool, observations: &Mutex<Observations>) {
    let mut next = 1;
    while !stop.load(Ordering::Relaxed) {
        let create = WatchCreateRequest { start_revision: next, ..watch_request(LINKS, LINKS_END) };
        let request = WatchRequest { request_union: Some(WatchRequestKind::CreateRequest(create)) };
        let Some(call) = client.begin(&request, false) else {
            client.use_next_member();
            continue;
        };
        let (mut received, mut has_ended) = (0, false);
        while !has_ended && !stop.load(Ordering::Relaxed) {
            let responses;
            (responses, has_ended) = call.wait(
                Duration::from_millis(200),
                |now| now.responses.len() > received,
                |now| (now.responses[received..].to_vec(), now.ended.is_some()),
            );
            received += responses.len();
            for response in responses {
                let response = WatchResponse::decode(&response[..]).expect("a response");
                assert!(!response.canceled, "{} at revision {next}", response.cancel_reason);
                let mut observations = observations.lock().expect("no client panicked while holding the lock");
                for event in response.events {
                    let link = event.kv.expect("a link");
                    observations.watched.push((link.mod_revision, link.key));
                    next = link.mod_revision + 1;
                }
            }
        }
        client.use_next_member();
    }
}

/// Grants one lease after the other, renews it some times, and checks that it doesn't expire too early.
fn hold_leases(mut client: FailoverClient, stop: &AtomicBool, observations: &Mutex<Observations>) {
    let mut number = 0;
    while !stop.load(Ordering::Relaxed) {
        number += 1;
        let mut renewed = Instant::now();
        let Some(lease) = client.call(&LeaseGrantRequest { ttl: TTL_SECONDS, id: 0 }) else { continue };
        let (id, ttl) = (lease.id, Duration::from_secs(lease.ttl.unsigned_abs()));
        let key = format!("held/{number}");
        if client.call(&PutRequest { lease: id, ..put_request(&key, "") }).is_none() {
            continue;
        }
        for _ in 0..number % 4 {
            let begin = Instant::now();
            if client.call(&LeaseKeepAliveRequest { id }).is_some_and(|renewal| renewal.ttl > 0) {
                renewed = begin;
            }
            sleep(ttl / 6);
        }
        loop {
            sleep(5 * PAUSE);
            match client.range(&key, "") {
                Some(found) if found.kvs.is_empty() => break,
                _ if stop.load(Ordering::Relaxed) => return,
                _ => {}
            }
        }
        assert!(renewed.elapsed() >= ttl, "a lease of {ttl:?} expired {:?} after its renewal", renewed.elapsed());
        observations.lock().expect("no client panicked while holding the lock").expired_leases += 1;
    }
}

impl Transactions {
    /// Starts clients at different members. They continue with another member when one doesn't respond.
    pub fn start(servers: &[SocketAddr]) -> Self {
        let [stop, stop_watching] = [const { AtomicBool::new(false) }; 2].map(Arc::new);
        let observations = Arc::new(Mutex::new(Observations::default()));
        let run =
            |first: usize, stop: &Arc<AtomicBool>, work: fn(u64, FailoverClient, &AtomicBool, &Mutex<Observations>)| {
                let client = FailoverClient::new(servers, first);
                let (stop, observations) = (Arc::clone(stop), Arc::clone(&observations));
                spawn(move || work(first as u64, client, &stop, &observations))
            };
        let appenders = (0..APPENDERS).map(|number| run(number as usize, &stop, append)).collect();
        let watcher = run(1, &stop_watching, |_, client, stop, observations| watch(client, stop, observations));
        let lease_holder = run(2, &stop, |_, client, stop, observations| hold_leases(client, stop, observations));
        Self { appenders, watcher, lease_holder, stop, stop_watching, observations }
    }

    /// Stops the clients, and compares the responses with the data of the cluster.
    pub fn finish_and_check(self, cluster: &Cluster) {
        self.stop.store(true, Ordering::Relaxed);
        for thread in self.appenders {
            thread.join().expect("an appender");
        }
        self.lease_holder.join().expect("the lease holder");
        let running: Vec<SocketAddr> =
            cluster.running().into_iter().map(|member| cluster.nodes[member].address()).collect();
        let mut client = FailoverClient::new(&running, 0);
        let stored = wait_for("the links", || client.range(LINKS, LINKS_END)).kvs;
        let revisions: BTreeMap<i64, Vec<u8>> =
            stored.iter().map(|link| (link.mod_revision, link.key.clone())).collect();
        let last = revisions.keys().last().copied().unwrap_or_default();
        wait_until("the watch to receive the last link", || {
            let observations = self.observations.lock().expect("no client has panicked");
            observations.watched.last().map_or(0, |(revision, _)| *revision) >= last || self.watcher.is_finished()
        });
        self.stop_watching.store(true, Ordering::Relaxed);
        self.watcher.join().expect("the watcher");
        let observations = std::mem::take(&mut *self.observations.lock().expect("clients have ended"));
        let expected: Vec<_> = revisions.into_iter().collect();
        assert!(observations.watched == expected, "the watch missed, repeated or reordered links");

        let previous: BTreeMap<&[u8], &[u8]> =
            stored.iter().map(|link| (&link.key[LINKS.len()..], &link.value[..])).collect();
        let head = wait_for("the head", || client.range(HEAD, "")).kvs;
        let (mut at, mut chain) = (head.first().map_or(&[][..], |head| &head.value), BTreeSet::new());
        while !at.is_empty() {
            assert!(chain.insert(at), "the chain has a cycle at {}", String::from_utf8_lossy(at));
            at = previous.get(at).expect("the previous link exists");
        }
        assert_eq!(chain.len(), stored.len(), "a transaction was applied partly or undone");
        let mut acknowledged = observations.links;
        acknowledged.sort_unstable_by_key(|link| link.revision);
        assert!(!acknowledged.is_empty(), "no transaction was acknowledged");
        let mut latest_begin = acknowledged[0].begin;
        for link in &acknowledged {
            assert!(chain.contains(link.id.to_string().as_bytes()), "the acknowledged link {} is lost", link.id);
            assert!(link.end >= latest_begin, "link {} follows one that began after its end", link.id);
            latest_begin = latest_begin.max(link.begin);
        }

        let hash = |member: SocketAddr| {
            let response =
                wait_for("a hash", || FailoverClient::new(&[member], 0).call(&HashKVRequest { revision: last }));
            (response.hash, response.compact_revision)
        };
        let hashes: BTreeSet<_> = running.iter().map(|&member| hash(member)).collect();
        assert_eq!(hashes.len(), 1, "the data of the members differs");
        println!("{} links, {} leases expired in time", stored.len(), observations.expired_leases);
    }
}
