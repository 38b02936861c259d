//! The replicated v3 key space, including snapshots, leases and alarms.

use ringd_storage::ids::{LeaseId, Revision};
use ringd_storage::payload::v3::{DeleteRange, KeyRange, Put, Range, Write};
use ringd_storage::payload::v3_auth::{Access, By, Change, PermissionRecord};
use ringd_storage::payload::{AlarmKind, AlarmRecord};

use super::*;
use crate::event::WatchEvent;
use crate::state::install::StateLoader;
use crate::v3::auth::AuthStoreRejection;
use crate::v3::{Body, LeaseRenewal, Rejection, Response, WatchRead, WatchRequest};

const ALL: KeyRange<'static> = KeyRange { key: b"\0", end: b"\0" };

pub(super) fn write(cluster: &mut TestCluster, node: usize, seq: u32, write: Write<'_>) -> Result<Response, Rejection> {
    cluster.input(node, Input::Propose { token: token(seq), command: Command::V3(write) });
    cluster.run();
    let responses = cluster.responses(node);
    let [ProposalResponse { outcome: ProposalOutcome::V3(result), .. }] = &responses[..] else {
        panic!("{} answers", responses.len())
    };
    result.clone()
}

pub(super) fn put(
    cluster: &mut TestCluster,
    node: usize,
    seq: u32,
    key: &str,
    lease: i64,
) -> Result<Response, Rejection> {
    let put = Put { lease: LeaseId::new(lease), ..Put::new(key.as_bytes(), b"v") };
    write(cluster, node, seq, Write::Put(put))
}

fn keys(node: &Node) -> u64 {
    node.mvcc().keys()
}

#[test]
fn writes_are_answered_by_their_member_and_applied_by_all() {
    let mut cluster = TestCluster::with_leader(3);
    for (seq, node) in [0, 1, 2, 1].into_iter().enumerate() {
        let response = put(&mut cluster, node, seq as u32, &format!("k{seq}"), 0).unwrap();
        assert_eq!(response.revision, Revision::new(2 + seq as u64));
    }
    assert_eq!(put(&mut cluster, 2, 9, "k", 7), Err(Rejection::LeaseNotFound));
    cluster.tick(1);
    let states = cluster.nodes.iter().map(|node| node.mvcc().range(&Range::new(ALL)).unwrap());
    let states: Vec<Response> = states.collect();
    assert!(states.windows(2).all(|pair| pair[0] == pair[1]));
    assert_eq!(cluster.nodes[0].store().nodes(), 0, "the v2 key space is separate");
}

#[test]
fn a_write_is_rejected_if_its_permission_is_revoked_before_it_is_applied() {
    let mut cluster = TestCluster::with_leader(1);
    let permission = PermissionRecord { access: Access::ReadWrite, key: b"a", end: b"" };
    let changes = [
        Change::AddUser { name: "root", password_hash: Some("$2") },
        Change::GrantRole { user: "root", role: "root" },
        Change::AddUser { name: "al", password_hash: Some("$2") },
        Change::AddRole { name: "some" },
        Change::GrantRole { user: "al", role: "some" },
        Change::GrantPermission { role: "some", permission },
        Change::Enable,
    ];
    for (seq, change) in (0..).zip(changes) {
        write(&mut cluster, 0, seq, Write::Auth(change)).unwrap();
    }
    let revision = cluster.nodes[0].mvcc().auth().revision();
    let put = || ("al", Write::Put(Put::new(b"a", b"1")));
    let revoke = ("root", Write::Auth(Change::RevokeRole { user: "al", role: "some" }));
    for (seq, (user, write)) in (10..).zip([put(), revoke, put()]) {
        let command = Command::V3By { by: By { user, revision }, write };
        cluster.input(0, Input::Propose { token: token(seq), command });
    }
    cluster.run();
    let results: Vec<_> = cluster
        .responses(0)
        .into_iter()
        .map(|response| match response.outcome {
            ProposalOutcome::V3(result) => result.map(drop),
            _ => panic!("the response to a write of the v3 API"),
        })
        .collect();
    assert_eq!(results, [Ok(()), Ok(()), Err(Rejection::Auth(AuthStoreRejection::PermissionDenied))]);
}

#[test]
fn a_full_snapshot_replaces_a_long_list_of_compacted_keys() {
    let mut cluster = TestCluster::with_leader(1);
    let mut next_seq = 0..;
    // Returns whether the snapshots after the write are incremental.
    let mut run = |cluster: &mut TestCluster, command: Write<'_>| {
        write(cluster, 0, next_seq.next().unwrap(), command).unwrap();
        let mut are_incremental = Vec::new();
        while cluster.nodes[0].capturing() {
            let (_, done) = read_snapshot(&mut cluster.nodes[0]);
            are_incremental.push(done.base.is_some());
            cluster.input(0, Input::SnapshotStored { index: done.index });
            cluster.run();
        }
        are_incremental
    };
    for (keys, is_incremental) in [(20, true), (50, false), (20, true)] {
        for number in 0..keys {
            run(&mut cluster, Write::Put(Put::new(&vec![b'A' + number; 100_000], b"")));
        }
        run(&mut cluster, Write::DeleteRange(DeleteRange { range: ALL, prev_kv: false }));
        let large = vec![b'v'; 1 << 20];
        run(&mut cluster, Write::Put(Put::new(b"large", &large)));
        let revision = cluster.nodes[0].mvcc().revision().get().cast_signed();
        run(&mut cluster, Write::Compact { revision });
        assert!(!cluster.nodes[0].mvcc().has_compacted());
        assert_eq!(run(&mut cluster, Write::Put(Put::new(b"large", &large))), [is_incremental], "{keys} keys");
    }
}

#[test]
fn a_long_deletion_is_applied_in_steps_before_the_next_entry() {
    let mut cluster = TestCluster::with_leader(1);
    for seq in 0..20 {
        put(&mut cluster, 0, seq, &format!("k{seq}"), 0).unwrap();
    }
    let watcher = {
        let request = WatchRequest { range: ALL, start_revision: 0, no_put: false, no_delete: false, prev_kv: false };
        let mvcc = cluster.nodes[0].mvcc_mut();
        let watcher = mvcc.watch(&request, 5).unwrap();
        assert_eq!(mvcc.read_watch(watcher, 1000, &mut Vec::new()), WatchRead::CaughtUp);
        watcher
    };
    let delete = Write::DeleteRange(DeleteRange { range: ALL, prev_kv: false });
    cluster.input(0, Input::Propose { token: token(50), command: Command::V3(delete) });
    cluster.put(0, 51, "/a", "after", None);
    let (applied, mut turns) = (cluster.nodes[0].applied(), 0);
    loop {
        cluster.poll(0);
        let synced = cluster.disks[0].unsynced.drain(..).next_back();
        if let Some(upto) = synced {
            cluster.input(0, Input::Persisted { upto });
            cluster.poll(0);
        }
        if !cluster.nodes[0].has_more_to_do() {
            break;
        }
        turns += 1;
        assert_eq!((keys(&cluster.nodes[0]) < 20, cluster.nodes[0].applied()), (true, applied));
        let Body::Range(all) = cluster.nodes[0].mvcc().range(&Range::new(ALL)).unwrap().body else { panic!("a range") };
        assert_eq!(all.count, 20, "a partial deletion is not visible");
        assert!(cluster.effects[0].answers.is_empty() && cluster.effects[0].watch_events.is_empty());
        assert_eq!(cluster.value(0, "/a"), None);
    }
    assert!(turns > 3);
    let outcomes: Vec<ProposalOutcome> = cluster.responses(0).into_iter().map(|response| response.outcome).collect();
    let [ProposalOutcome::V3(Ok(deleted)), ProposalOutcome::V2(Ok(_))] = &outcomes[..] else {
        panic!("two answers in order")
    };
    assert_eq!(deleted.body, Body::DeleteRange { deleted: 20, prevs: vec![] });
    let [WatchEvent::V3(woken)] = &cluster.effects[0].watch_events[..] else { panic!("one notification") };
    assert_eq!((woken.token, woken.watcher), (5, watcher));
    let mut events = Vec::new();
    while cluster.nodes[0].mvcc_mut().read_watch(watcher, 1000, &mut events) != WatchRead::CaughtUp {}
    assert_eq!(events.len(), 20);
}

#[test]
fn a_snapshot_restores_the_v3_key_space() {
    let mut cluster = TestCluster::with_leader(1);
    write(&mut cluster, 0, 0, Write::LeaseGrant { id: LeaseId::new(7), ttl: 60 }).unwrap();
    for seq in 0..20 {
        put(&mut cluster, 0, seq, &format!("k{}", seq % 7), i64::from(seq % 2) * 7).unwrap();
    }
    write(&mut cluster, 0, 30, Write::Compact { revision: 15 }).unwrap();
    let (items, _) = capture(&mut cluster.nodes[0]);
    let mut loader = StateLoader::new(&StoreOptions::default());
    items.iter().for_each(|(key, value)| loader.item(key, value).unwrap());
    let loaded = loader.finish().unwrap().mvcc;
    for revision in 15..=21 {
        let read = Range { revision, ..Range::new(ALL) };
        assert_eq!(loaded.range(&read), cluster.nodes[0].mvcc().range(&read));
    }
    assert_eq!(loaded.lease_keys(LeaseId::new(7), b"").count(), 4);
}

#[test]
fn long_leases_survive_a_change_of_the_leader_and_end_without_renewals() {
    let mut cluster = TestCluster::with_leader(3);
    let (kept, lost) = (LeaseId::new(1), LeaseId::new(2));
    for id in [kept, lost] {
        write(&mut cluster, 0, 0, Write::LeaseGrant { id, ttl: 60 }).unwrap();
        put(&mut cluster, 0, 1, &format!("k{}", id.get()), id.get()).unwrap();
    }
    write(&mut cluster, 1, 2, Write::LeaseRenew { id: kept }).unwrap();
    for _ in 0..5 {
        cluster.tick(4);
        let applied = cluster.nodes[0].applied();
        let renewed = write(&mut cluster, 0, 2, Write::LeaseRenew { id: kept }).unwrap();
        assert_eq!(
            (renewed.body, cluster.nodes[0].applied()),
            (Body::LeaseRenew { ttl: 60 }, applied),
            "without an entry"
        );
    }
    let renewed_at = cluster.now;
    cluster.isolated.push(0);
    cluster.tick(25);
    let leader = (1..3).find(|node| cluster.nodes[*node].is_leader()).expect("a new leader");
    assert_eq!(keys(&cluster.nodes[leader]), 2, "both leases have some time left");
    while keys(&cluster.nodes[leader]) == 2 {
        cluster.tick(1);
    }
    assert_eq!(cluster.nodes[leader].mvcc().leases(LeaseId::LEAST).collect::<Vec<_>>(), [kept]);
    while keys(&cluster.nodes[leader]) == 1 {
        cluster.tick(1);
    }
    let lasted = cluster.now.nanos_since(renewed_at) / MILLI;
    assert!((60_000..64_000).contains(&lasted), "the lease lasted {lasted} ms after the last renewal");
}

/// Pauses the leader of three members until `ticks` after the election of another leader, and then requests the renewal of a
/// lease from the paused leader. Returns whether this leader has answered before it knew its successor, and the answer.
fn renewed_after_a_pause(ticks: usize) -> (bool, Result<Response, Rejection>) {
    let (mut cluster, id) = (TestCluster::with_leader(3), LeaseId::new(1));
    write(&mut cluster, 0, 0, Write::LeaseGrant { id, ttl: 5 }).unwrap();
    write(&mut cluster, 0, 1, Write::LeaseRenew { id }).unwrap();
    cluster.isolated.push(0);
    let mut left = ticks;
    while left > 0 {
        for node in [1, 2] {
            cluster.input(node, Input::Tick);
        }
        cluster.run();
        left -= usize::from(cluster.nodes[1].is_leader() || cluster.nodes[2].is_leader());
    }
    assert!(cluster.nodes[0].is_leader(), "the paused leader doesn't know of its successor");
    assert_eq!(cluster.nodes[0].renew_lease(id), LeaseRenewal::Propose);
    cluster.input(0, Input::Propose { token: token(2), command: Command::V3(Write::LeaseRenew { id }) });
    cluster.run();
    let is_early = !cluster.responses(0).is_empty();
    cluster.isolated.clear();
    cluster.tick(10);
    let responses = cluster.responses(0);
    let [ProposalResponse { outcome: ProposalOutcome::V3(result), .. }] = &responses[..] else {
        panic!("{} answers", responses.len())
    };
    assert_eq!(cluster.nodes[1].mvcc().lease(id).is_some(), result.is_ok());
    (is_early, result.clone())
}

#[test]
fn a_paused_leader_renews_leases_only_with_a_quorum() {
    let (is_early, result) = renewed_after_a_pause(1);
    assert_eq!((is_early, result.map(|response| response.body)), (false, Ok(Body::LeaseRenew { ttl: 5 })));
    assert_eq!(renewed_after_a_pause(60), (false, Err(Rejection::LeaseNotFound)));
}

#[test]
fn a_single_member_renews_leases_immediately() {
    let (mut cluster, id) = (TestCluster::with_leader(1), LeaseId::new(1));
    write(&mut cluster, 0, 0, Write::LeaseGrant { id, ttl: 5 }).unwrap();
    write(&mut cluster, 0, 1, Write::LeaseRenew { id }).unwrap();
    assert_eq!(cluster.nodes[0].renew_lease(id), LeaseRenewal::Renewed { ttl: 5 });
    assert_eq!(cluster.nodes[0].renew_lease(LeaseId::new(2)), LeaseRenewal::NotFound);
}

#[test]
fn only_renewals_are_repeated_while_a_member_is_older() {
    let mut cluster = TestCluster::of_level(FormatLevel::LEVEL_6);
    let id = LeaseId::new(1);
    write(&mut cluster, 0, 0, Write::LeaseGrant { id, ttl: 60 }).unwrap();
    cluster.isolated.push(0);
    // Before the election timeout, the followers still forward proposals to the old leader, which appends its own.
    for node in 0..3 {
        let put = Write::Put(Put::new(b"k", b"v"));
        cluster.input(node, Input::Propose { token: token(1), command: Command::V3(Write::LeaseRenew { id }) });
        cluster.input(node, Input::Propose { token: token(2), command: Command::V3(put) });
    }
    cluster.run();
    while !(1..3).any(|node| cluster.nodes[node].is_leader()) {
        assert_eq!((0..3).map(|node| cluster.responses(node).len()).sum::<usize>(), 0);
        cluster.tick(1);
    }
    cluster.isolated.clear();
    cluster.tick(10);
    for node in 0..3 {
        let responses = cluster.responses(node);
        let [ProposalResponse { token: renewed, outcome: ProposalOutcome::V3(Ok(response)) }] = &responses[..] else {
            panic!("{} answers of node {node}", responses.len())
        };
        assert_eq!((*renewed, &response.body), (token(1), &Body::LeaseRenew { ttl: 60 }));
    }
    assert_eq!(keys(&cluster.nodes[0]), 0, "other writes are not repeated");
}

#[test]
fn alarms_are_replicated_and_part_of_snapshots() {
    let mut cluster = TestCluster::with_leader(3);
    let set = |cluster: &mut TestCluster, member, is_on| {
        let alarm = AlarmRecord { member: MemberId::new(member), kind: AlarmKind::NoSpace };
        cluster.input(1, Input::Propose { token: token(1), command: Command::Alarm { alarm, is_on } });
        cluster.run();
        cluster.tick(1);
        let responses = cluster.responses(1);
        let [ProposalResponse { outcome: ProposalOutcome::Alarm(changed), .. }] = &responses[..] else {
            panic!("{} answers", responses.len())
        };
        changed.is_some()
    };
    assert!(set(&mut cluster, 3, true) && set(&mut cluster, 3, true) && !set(&mut cluster, 9, true));
    assert!(cluster.nodes.iter().all(|node| node.alarms().is_on(AlarmKind::NoSpace)));
    assert!(!cluster.nodes[0].alarms().is_on(AlarmKind::Corrupt));
    let (items, _) = capture(&mut cluster.nodes[0]);
    let mut loader = StateLoader::new(&StoreOptions::default());
    items.iter().for_each(|(key, value)| loader.item(key, value).unwrap());
    assert_eq!(loader.finish().unwrap().alarms.iter().count(), 1);
    assert!(set(&mut cluster, 3, false) && !set(&mut cluster, 3, false));
    // Clients that name no member activate an alarm for the whole cluster, with the identifier zero.
    assert!(set(&mut cluster, 0, true) && cluster.nodes[1].alarms().is_on(AlarmKind::NoSpace));
    assert!(set(&mut cluster, 0, false));
    assert_eq!(cluster.nodes[2].alarms().iter().count(), 0);
}
