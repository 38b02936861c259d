//! Trials and takeovers.
//!
//! A node plays the part of etcd if the others are told so, and if it learns no programs itself: it then neither hands over nor
//! takes over. `tests/replace` has real etcd members.

use bytes::Bytes;
use ringd_storage::ids::LeaseId;
use ringd_storage::log::rejoin_notes::RejoinNotes;
use ringd_storage::payload::origin::{EtcdVersion, OriginRecord};
use ringd_storage::payload::v3::{Put, Write};
use ringd_storage::payload::v3_auth::{Access, Change, PermissionRecord as V3Permission};
use ringd_storage::payload::{AlarmKind, AlarmRecord, AuthWrite, PermissionRecord, RoleRecord};

use super::snapshots::{offer, snapshot, turn};
use super::v3::{put, write};
use super::*;
use crate::etcd::checks::{Check, Checks};
use crate::etcd::hash_check::{EtcdHash, HashCheck, Verdict};
use crate::etcd::mirror::Mirror;
use crate::etcd::trial::Program::{Etcd, Ringd, Unknown};
use crate::etcd::trial::{Program, Stage};
use crate::etcd::wrap::etcd_data;
use crate::node::etcd_check::{EtcdCheck, EtcdLog, Evidence};
use crate::node::takeover::TakeoverPolicy;

const LEASE: LeaseId = LeaseId::new(7);

fn id(node: usize) -> MemberId {
    MemberId::new(node as u64 + 1)
}

fn manual() -> TakeoverPolicy {
    TakeoverPolicy { is_manual: true, ..TakeoverPolicy::default() }
}

impl TestCluster {
    /// Creates a trial that has elected node 0.
    pub(super) fn in_trial(programs: &[Program]) -> Self {
        Self::with_policy(programs, TakeoverPolicy::default())
    }

    fn with_policy(programs: &[Program], policy: TakeoverPolicy) -> Self {
        let mut cluster = Self::new(programs.len() as u64);
        (0..programs.len()).for_each(|node| cluster.restart_in_trial(node, false));
        (0..programs.len()).for_each(|node| cluster.set_policy(node, policy));
        cluster.report_programs(programs);

        cluster.run();
        cluster.input(0, Input::Campaign);
        cluster.tick(2);
        cluster
    }

    fn restart_in_trial(&mut self, node: usize, may_have_forgotten: bool) {
        let mut start = recovered(&self.disks[node], self.now, may_have_forgotten);
        start.state.origin = Some(OriginRecord { version: EtcdVersion::V3_4, ..OriginRecord::default() });
        self.nodes[node] = Node::new(config(id(node).get()), start).unwrap();
        self.effects[node] = Effects::default();
    }

    /// Tells the ringd members what the others run. Members without a known program are down.
    fn report_programs(&mut self, programs: &[Program]) {
        let nodes = 0..programs.len();
        self.isolated = nodes.clone().filter(|node| programs[*node] == Unknown).collect();
        for node in nodes.clone().filter(|node| programs[*node] == Ringd) {
            for other in nodes.clone().filter(|other| *other != node) {
                self.input(node, Input::PeerProgram { member: id(other), program: programs[other] });
            }
        }
    }

    fn set_policy(&mut self, node: usize, policy: TakeoverPolicy) {
        self.nodes[node].set_takeover_policy(policy);
    }

    /// `ringctl takeover` at a node. Returns the checks that prevent it.
    fn take_over(&mut self, node: usize, forced: &[Check]) -> Vec<Check> {
        let forced = forced.iter().copied().collect();
        self.input(node, Input::RunChecks { request: Some(forced), client: Bytes::new() });
        self.tick(80);
        let findings = self.nodes[node].check_result().expect("a round has ended").findings;
        let failed: Checks =
            findings.iter().map(|finding| finding.check).filter(|check| check.prevents(forced)).collect();
        failed.iter().collect()
    }

    fn hand_over(&mut self, from: usize, to: usize) {
        self.input(from, Input::MoveLeader { token: token(0), to: id(to) });
        self.poll(from);
        self.run();
        self.responses(from);
        assert!(self.nodes[to].is_leader());
    }

    fn stages(&self) -> Vec<Stage> {
        self.nodes.iter().map(Node::stage).collect()
    }

    /// Whether etcd can read all entries after the initial ones.
    pub(super) fn etcd_can_read(&self, node: usize) -> bool {
        self.disks[node].entries[self.nodes.len()..].iter().all(|entry| etcd_data(entry.as_ref()).is_some())
    }

    fn failure(&mut self, node: usize) -> ProposalFailure {
        self.run();
        match self.responses(node).pop().map(|response| response.outcome) {
            Some(ProposalOutcome::Failed(failure)) => failure,
            _ => panic!("no request has failed"),
        }
    }
}

#[test]
fn a_trial_has_only_entries_that_etcd_can_read() {
    let mut cluster = TestCluster::in_trial(&[Etcd, Ringd, Ringd]);
    assert!(cluster.effects[1].notices.contains(&Notice::Published));
    put(&mut cluster, 1, 1, "a", 0).unwrap();

    write(&mut cluster, 1, 2, Write::Auth(Change::AddRole { name: "r" })).unwrap();
    let change = MemberChange::Update { id: id(2), peer_urls: vec!["http://moved:2380".to_owned()] };
    let command = Command::Auth(AuthWrite::CreateRole(RoleRecord {
        name: "r",
        permissions: PermissionRecord { read: None, write: None },
    }));
    for input in [Input::Members { token: token(3), change }, Input::Propose { token: token(4), command }] {
        cluster.input(1, input);
        cluster.tick(1);
        let outcome = cluster.responses(1).pop().expect("a response").outcome;
        assert!(matches!(outcome, ProposalOutcome::Members(Ok(())) | ProposalOutcome::Auth(Ok(_))));
    }
    let node = &cluster.nodes[0];
    assert!(node.mvcc().auth().role("r").is_some() && node.auth().role("r").is_ok());
    assert_eq!(node.members().get(id(2)).unwrap().peer_urls, ["http://moved:2380"]);

    cluster.tick(100);
    assert!((0..3).all(|node| cluster.etcd_can_read(node) && cluster.nodes[node].mvcc().keys() == 1));
}

#[test]
fn the_log_commits_a_write_after_a_tick() {
    for programs in [&[Etcd, Ringd, Ringd][..], &[Ringd]] {
        let mut cluster = TestCluster::with_policy(programs, manual());
        let put = Write::Put(Put::new(b"a", b""));
        cluster.input(0, Input::Propose { token: token(1), command: Command::V3(put) });
        cluster.run();
        assert_eq!(cluster.nodes[0].mvcc().keys(), 1);

        cluster.tick(2);
        assert!(cluster.disks.iter().all(|disk| disk.hard_state.commit == cluster.nodes[0].applied()), "{programs:?}");
    }
}

#[test]
fn an_only_voter_commits_a_write_at_once_only_in_the_log_of_etcd() {
    let mut cluster = TestCluster::with_policy(&[Ringd], manual());
    let before = cluster.nodes[0].applied();
    let put = Write::Put(Put::new(b"a", b""));
    cluster.input(0, Input::Propose { token: token(1), command: Command::V3(put) });
    cluster.nodes[0].poll_effects(cluster.now, &mut cluster.effects[0]);

    let mut mirror = Mirror::default();
    for append in &cluster.effects[0].appends {
        mirror.append(append);
        cluster.disks[0].append(append);
    }

    let write = mirror.take().writes.pop().unwrap();
    assert_eq!(write.hard_state.unwrap().commit, write.entries.last().unwrap().index);
    assert_eq!(cluster.disks[0].hard_state.commit, before);
}

#[test]
fn a_member_that_returns_to_etcd_no_longer_limits_the_memory() {
    let mut cluster = TestCluster::in_trial(&[Etcd, Ringd, Ringd]);
    cluster.input(1, Input::PeerCapacity { member: id(2), bytes: 1000 });
    cluster.input(1, Input::PeersAbsent { members: vec![id(0)] });
    cluster.tick(1);
    assert_eq!(cluster.nodes[1].memory.quota.limit(), 1000);

    cluster.input(1, Input::PeerProgram { member: id(2), program: Etcd });
    cluster.tick(1);
    assert_eq!(cluster.nodes[1].memory.quota.limit(), u64::MAX);
}

#[test]
fn a_leader_accepts_writes_and_hands_back_to_a_running_etcd() {
    let mut cluster = TestCluster::in_trial(&[Etcd, Ringd, Ringd]);
    cluster.hand_over(0, 1);
    for node in 0..3 {
        put(&mut cluster, node, 1, "a", 0).unwrap();
    }

    cluster.tick(100);
    assert!(cluster.nodes[1].is_leader(), "etcd may have handed over because it stalls now and then");
    cluster.tick(10);
    assert!(cluster.nodes[0].is_leader() && cluster.etcd_can_read(1));
    assert_eq!(cluster.stages(), [Stage::Trial; 3]);
}

#[test]
fn the_takeover_waits_until_the_last_member_runs_ringd() {
    let mut cluster = TestCluster::in_trial(&[Etcd, Ringd, Ringd]);
    cluster.hand_over(0, 1);
    cluster.report_programs(&[Unknown, Ringd, Ringd]);
    cluster.tick(500);
    put(&mut cluster, 2, 1, "a", 0).unwrap();
    assert!((0..3).all(|node| cluster.etcd_can_read(node)));

    cluster.report_programs(&[Ringd; 3]);
    cluster.tick(5);
    assert_eq!(cluster.stages(), [Stage::TakenOver; 3]);
}

#[test]
fn one_manual_member_keeps_the_trial_until_the_operator_asks() {
    for node in [0, 2] {
        let mut cluster = TestCluster::in_trial(&[Etcd, Ringd, Ringd]);
        cluster.set_policy(node, manual());
        assert_eq!(cluster.take_over(1, &[Check::Etcd]), [Check::Etcd]);

        cluster.report_programs(&[Ringd; 3]);
        cluster.tick(10);
        let entries = cluster.nodes[0].applied();
        cluster.tick(500);
        assert_eq!((cluster.stages(), cluster.nodes[0].applied()), (vec![Stage::Trial; 3], entries));

        assert_eq!(cluster.take_over(1, &[]), []);
        assert_eq!(cluster.stages(), [Stage::TakenOver; 3]);
    }
}

#[test]
fn a_failed_check_of_a_follower_keeps_the_trial_until_it_is_overridden() {
    let mut cluster = TestCluster::in_trial(&[Etcd, Ringd, Ringd]);
    put(&mut cluster, 1, 1, "a", 0).unwrap();
    cluster.set_policy(2, TakeoverPolicy { quota_bytes: 1, ..TakeoverPolicy::default() });
    cluster.report_programs(&[Ringd; 3]);
    cluster.tick(50);
    assert_eq!(cluster.nodes[2].findings().iter().map(|finding| finding.check).collect::<Vec<_>>(), [Check::Quota]);

    assert_eq!(cluster.take_over(1, &[Check::Voters]), [Check::Quota]);
    assert_eq!(cluster.stages(), [Stage::Trial; 3]);
    cluster.take_over(1, &[Check::Quota]);
    assert_eq!(cluster.stages(), [Stage::TakenOver; 3]);
}

#[test]
fn the_wait_for_a_missing_report_does_not_delay_the_next_round() {
    let mut cluster = TestCluster::in_trial(&[Etcd, Ringd, Ringd]);
    put(&mut cluster, 1, 1, "a", 0).unwrap();
    cluster.set_policy(1, TakeoverPolicy { quota_bytes: 1, ..TakeoverPolicy::default() });
    cluster.report_programs(&[Ringd; 3]);
    cluster.isolated = vec![2];
    cluster.input(0, Input::RunChecks { request: None, client: Bytes::new() });
    cluster.tick(80);
    let findings = cluster.nodes[0].check_result().expect("a round has ended").findings;
    assert_eq!(findings.iter().map(|finding| finding.check).collect::<Vec<_>>(), [Check::Voters, Check::Quota]);

    cluster.set_policy(1, TakeoverPolicy::default());
    cluster.isolated.clear();
    cluster.tick(110);
    assert_eq!(cluster.stages(), [Stage::TakenOver; 3]);
}

#[test]
fn a_majority_ends_a_round_unless_the_operator_requests_the_takeover() {
    for request in [None, Some(Checks::default())] {
        let mut cluster = TestCluster::with_policy(&[Ringd; 3], manual());
        cluster.isolated = vec![2];
        cluster.input(0, Input::RunChecks { request, client: Bytes::new() });
        cluster.tick(15);
        assert_eq!(cluster.nodes[0].check_result().map(|result| result.agreement), request.is_none().then_some((2, 3)));
    }
}

#[test]
fn different_states_keep_the_trial_also_after_a_restart() {
    let mut cluster = TestCluster::in_trial(&[Etcd, Ringd, Ringd]);
    cluster.nodes[2].mvcc_mut().auth_mut().apply_from_etcd(&Change::AddRole { name: "r" }, UnixNanos::ZERO).unwrap();
    cluster.report_programs(&[Ringd; 3]);
    cluster.tick(50);

    cluster.restart_in_trial(1, false);
    cluster.tick(1);
    assert!(cluster.nodes.iter().all(|node| node.findings().iter().any(|finding| finding.check == Check::States)));
    assert_eq!(cluster.stages(), [Stage::Trial; 3]);
}

#[test]
fn counters_and_orders_in_which_etcd_members_differ_become_equal() {
    let grant =
        |access, end| Change::GrantPermission { role: "r", permission: V3Permission { access, key: b"a", end } };
    let (read, write, other) = (grant(Access::Read, b"b"), grant(Access::Write, b"b"), grant(Access::Read, b"c"));
    let pasts = [&[other, read, write][..], &[other, write, read, read], &[grant(Access::ReadWrite, b"b"), other]];

    let mut cluster = TestCluster::in_trial(&[Etcd, Ringd, Ringd]);
    for (node, past) in cluster.nodes.iter_mut().zip(pasts) {
        for change in [Change::AddRole { name: "r" }].iter().chain(past) {
            node.mvcc_mut().auth_mut().apply_from_etcd(change, UnixNanos::ZERO).unwrap();
            node.store_mut().bump(UnixNanos::ZERO);
        }
    }
    let alarm = AlarmRecord { member: id(0), kind: AlarmKind::NoSpace };
    cluster.input(1, Input::Propose { token: token(1), command: Command::Alarm { alarm, is_on: true } });
    cluster.tick(1);
    cluster.report_programs(&[Ringd; 3]);
    cluster.connect();
    cluster.tick(10);

    assert_eq!(cluster.stages(), [Stage::TakenOver; 3]);
    let counters = |node: &Node| (node.mvcc().auth().revision(), node.store().index(), node.auth_bytes());
    assert!(cluster.nodes.iter().all(|node| counters(node) == counters(&cluster.nodes[0])));
    assert!(cluster.nodes.iter().all(|node| node.alarms().iter().next().is_none()), "ringd's quota replaces the alarm");
}

#[test]
fn snapshots_wait_for_the_repetition_of_a_round_that_one_has_spoiled() {
    let mut cluster = TestCluster::in_trial(&[Etcd, Ringd, Ringd]);
    cluster.set_policy(0, manual());
    cluster.report_programs(&[Ringd; 3]);
    cluster.nodes[1].start_snapshot(SnapshotKind::Full, &mut cluster.effects[1]);
    cluster.input(0, Input::RunChecks { request: None, client: Bytes::new() });
    cluster.tick(2);
    assert!(cluster.nodes[2].check_result().is_some_and(|result| result.was_busy));

    cluster.put(0, 1, "/long", &"x".repeat(1 << 20), None);
    cluster.tick(2);
    assert!(!cluster.effects[2].snapshot_begun);
    cluster.tick(200);
    assert!(cluster.effects[2].snapshot_begun, "no repetition has followed");
}

#[test]
fn only_the_operator_takes_over_without_a_lost_voter() {
    let mut cluster = TestCluster::in_trial(&[Etcd, Ringd, Ringd]);
    cluster.report_programs(&[Unknown, Ringd, Ringd]);
    cluster.tick(35);
    assert_eq!(cluster.take_over(2, &[]), [Check::Voters]);
    cluster.take_over(2, &[Check::Voters]);
    assert_eq!(cluster.stages(), [Stage::Trial, Stage::TakenOver, Stage::TakenOver]);

    cluster.report_programs(&[Etcd, Ringd, Ringd]);
    cluster.tick(50);
    assert!(cluster.etcd_can_read(0) && !cluster.nodes[0].has_leader());

    cluster.report_programs(&[Ringd; 3]);
    cluster.tick(5);
    assert_eq!(cluster.stages(), [Stage::TakenOver; 3]);
}

#[test]
fn an_only_voter_takes_over_before_it_serves_clients() {
    let cluster = TestCluster::in_trial(&[Ringd]);
    let position = |notice| cluster.effects[0].notices.iter().position(|other| *other == notice).unwrap();
    assert!(position(Notice::StageChanged(Stage::TakenOver)) < position(Notice::Published));
}

#[test]
fn a_member_that_differs_votes_but_does_not_count_for_the_takeover() {
    for differing in [1, 2] {
        let mut cluster = TestCluster::in_trial(&[Etcd, Ringd, Ringd]);
        cluster.input(differing, Input::EtcdHashDiffers);
        cluster.hand_over(0, 1);
        cluster.report_programs(&[Unknown, Ringd, Ringd]);
        cluster.tick(100);
        assert_eq!(cluster.take_over(3 - differing, &[Check::Voters, Check::Hash]), [Check::Majority]);

        put(&mut cluster, 3 - differing, 1, "a", 0).unwrap();
        assert!(cluster.nodes[differing].state_differs() && cluster.etcd_can_read(1) && cluster.etcd_can_read(2));
    }
}

#[test]
fn a_difference_from_a_learner_stops_checkpoints_and_the_takeover_but_no_client() {
    let log = Some(EtcdLog { snapshot_index: RaftIndex::ZERO, bytes: 0, entries_max: 1 });
    for is_forced in [false, true] {
        let mut cluster = TestCluster::in_trial(&[Etcd, Ringd, Ringd]);
        (1..3).for_each(|node| cluster.input(node, Input::EtcdLearnerDiffers));
        cluster.report_programs(&[Ringd; 3]);
        put(&mut cluster, 1, 1, "a", 0).unwrap();

        let earlier = HashCheck::default();
        let mut check = EtcdCheck::begin(&mut cluster.nodes[1], &earlier, log).expect("a comparison is due");
        assert_eq!(check.missing(&earlier, false, cluster.now), None, "no round can permit a checkpoint");
        assert_eq!(cluster.take_over(0, &[]), [Check::Hash]);
        assert_eq!(cluster.stages(), [Stage::Trial; 3]);

        if is_forced {
            cluster.take_over(0, &[Check::Hash]);
        } else {
            (1..3).for_each(|node| cluster.input(node, Input::EtcdHashEqual(cluster.now)));
            cluster.tick(110);
        }
        assert_eq!(cluster.stages(), [Stage::TakenOver; 3]);
    }
}

#[test]
fn a_round_replaces_a_failed_scan_unless_a_voter_runs_etcd() {
    let (earlier, log) = (HashCheck::default(), EtcdLog { snapshot_index: RaftIndex::ZERO, bytes: 0, entries_max: 1 });
    for first in [Etcd, Ringd] {
        let node = &mut TestCluster::with_policy(&[first, Ringd, Ringd], manual()).nodes[1];
        let check = EtcdCheck::begin(node, &earlier, Some(log)).expect("a checkpoint is due");
        assert_eq!(check.falls_back(node, &earlier), first == Ringd);
    }
}

#[test]
fn a_member_that_differs_needs_a_snapshot_after_the_others_have_taken_over() {
    let mut cluster = TestCluster::in_trial(&[Etcd, Ringd, Ringd]);
    cluster.input(2, Input::EtcdHashDiffers);
    cluster.report_programs(&[Ringd; 3]);
    assert_eq!(cluster.take_over(1, &[]), [Check::Hash]);
    cluster.take_over(1, &[Check::Hash]);
    assert_eq!(cluster.stages(), [Stage::TakenOver; 3]);
    assert!(cluster.nodes[2].state_differs() && cluster.nodes[2].is_blocked());
}

#[test]
fn a_member_that_differs_needs_no_second_snapshot() {
    for is_before_takeover in [true, false] {
        let mut cluster = TestCluster::in_trial(&[Etcd, Ringd, Ringd]);
        cluster.input(2, Input::EtcdHashDiffers);
        cluster.isolated = vec![2];
        let early = is_before_takeover.then(|| snapshot(&mut cluster, 0));
        cluster.report_programs(&[Ringd, Ringd, Unknown]);
        cluster.take_over(0, &[Check::Voters]);
        assert_eq!(cluster.stages(), [Stage::TakenOver, Stage::TakenOver, Stage::Differs]);

        let (items, done) = early.unwrap_or_else(|| snapshot(&mut cluster, 0));
        let (node, now) = (&mut cluster.nodes[2], cluster.now);
        let (_, ready) = turn(node, now, Input::Peer(offer(&done)));
        let (install, _) = turn(node, now, Input::Persisted { upto: ready.expect("a marker") });
        let install = install.expect("the marker is durable");
        assert!(items.iter().all(|(key, value)| node.install_item(install, key, value).unwrap()));
        assert!(node.install_done(install).unwrap());

        assert!(!node.state_differs());
        assert_eq!(node.stage(), if is_before_takeover { Stage::Trial } else { Stage::TakenOver });
    }
}

#[test]
fn a_removed_member_may_have_a_successor_before_its_replay_reaches_the_takeover() {
    let mut cluster = TestCluster::in_trial(&[Ringd; 3]);
    cluster.tick(80);
    assert_eq!(cluster.stages(), [Stage::TakenOver; 3]);

    for is_way_back_open in [true, false] {
        cluster.restart_in_trial(2, false);
        cluster.nodes[2].set_rejoin_notes(RejoinNotes::default(), true);
        cluster.set_policy(2, TakeoverPolicy { is_way_back_open, ..TakeoverPolicy::default() });

        assert!(cluster.nodes[2].is_in_trial());
        assert_eq!(cluster.nodes[2].may_have_successor(), !is_way_back_open);
    }
}

#[test]
fn etcd_replaces_a_takeover_that_only_the_leader_has() {
    for restarts in [false, true] {
        let mut cluster = TestCluster::in_trial(&[Etcd, Ringd, Ringd]);
        cluster.hand_over(0, 1);
        cluster.report_programs(&[Unknown, Ringd, Ringd]);
        cluster.tick(3);
        cluster.input(1, Input::RunChecks { request: Some(Checks::from_iter([Check::Voters])), client: Bytes::new() });
        cluster.run_until(|cluster| cluster.nodes[1].log_has_takeover());
        cluster.isolated.push(2);
        cluster.tick(1);
        if restarts {
            cluster.restart_in_trial(1, false);
        }
        assert!(cluster.nodes[1].log_has_takeover() && cluster.nodes[1].is_trial_current());

        cluster.restart_in_trial(2, false);
        cluster.report_programs(&[Etcd, Ringd, Etcd]);
        cluster.tick(60);
        put(&mut cluster, 1, 1, "a", 0).unwrap();
        assert!(!cluster.nodes[1].log_has_takeover() && (0..3).all(|node| cluster.etcd_can_read(node)));
    }
}

#[test]
fn a_leader_sends_a_checkpoint_unless_it_differs() {
    for differs in [false, true] {
        let mut cluster = TestCluster::in_trial(&[Etcd, Ringd, Etcd]);
        cluster.isolated = vec![2];
        for seq in 0..30 {
            put(&mut cluster, 1, seq, "a", 0).unwrap();
        }
        cluster.nodes[1].start_snapshot(SnapshotKind::Full, &mut Effects::default());
        cluster.complete_snapshot(1);
        if differs {
            cluster.input(1, Input::EtcdHashDiffers);
        }

        cluster.report_programs(&[Unknown, Ringd, Etcd]);
        cluster.tick(60);
        assert!(cluster.nodes[1].is_leader() && cluster.nodes[1].sends_checkpoints());
        let is_withheld = cluster.effects[1].notices.contains(&Notice::SnapshotWithheld { member: id(2) });
        assert_eq!((cluster.snapshots == 0, is_withheld), (differs, differs));
    }
}

#[test]
fn a_leader_renews_and_ends_leases_and_keys_in_a_trial() {
    let mut cluster = TestCluster::in_trial(&[Etcd, Etcd, Ringd]);
    for seq in [10, 20] {
        write(&mut cluster, 2, seq, Write::LeaseGrant { id: LEASE, ttl: 3 }).unwrap();
        cluster.tick(20);
        write(&mut cluster, 0, seq + 1, Write::LeaseRenew { id: LEASE }).unwrap();
        cluster
            .input(2, Input::Propose { token: token(seq + 2), command: Command::V3(Write::LeaseRenew { id: LEASE }) });
        assert_eq!(cluster.failure(2), ProposalFailure::NotProposed);

        cluster.put(1, seq + 3, "/t", "v", Some(cluster.now.plus_seconds(3)));
        cluster.tick(29);
        assert!(cluster.nodes[2].mvcc().lease(LEASE).is_some() && cluster.value(2, "/t").is_some());
        cluster.tick(10);
        assert!(cluster.nodes[2].mvcc().lease(LEASE).is_none() && cluster.value(2, "/t").is_none());
    }
    assert!(cluster.etcd_can_read(0));
}

#[test]
fn leases_get_their_full_ttl_at_the_takeover() {
    let mut cluster = TestCluster::in_trial(&[Etcd, Ringd, Ringd]);
    write(&mut cluster, 1, 1, Write::LeaseGrant { id: LEASE, ttl: 5 }).unwrap();
    cluster.tick(40);
    cluster.hand_over(0, 1);
    cluster.report_programs(&[Ringd; 3]);
    cluster.tick(2);
    assert_eq!(cluster.nodes[1].stage(), Stage::TakenOver);

    cluster.tick(49);
    assert!(cluster.nodes[2].mvcc().lease(LEASE).is_some());
    cluster.tick(10);
    assert!(cluster.nodes[2].mvcc().lease(LEASE).is_none());
}

#[test]
fn a_write_that_etcd_has_dropped_fails_soon_after_the_handover() {
    let mut cluster = TestCluster::in_trial(&[Etcd, Etcd, Ringd]);
    cluster.put(2, 1, "/a", "1", None);
    cluster.poll(2);
    cluster.messages.clear();

    cluster.hand_over(0, 1);
    cluster.tick(10);
    assert_eq!(cluster.failure(2), ProposalFailure::Timeout);
}

#[test]
fn a_member_that_may_have_lost_entries_needs_no_reports_from_etcd() {
    // With two members, etcd loses its leadership and needs this member's vote.
    for programs in [&[Etcd, Ringd][..], &[Etcd, Ringd, Etcd]] {
        let mut cluster = TestCluster::in_trial(programs);
        cluster.restart_in_trial(1, true);
        cluster.report_programs(programs);
        cluster.tick(80);
        assert!(cluster.effects[1].notices.contains(&Notice::TailCutFileObsolete) && cluster.etcd_can_read(0));
    }
}

#[test]
fn a_checkpoint_needs_an_equal_hash_of_its_own_comparison() {
    let mut cluster = TestCluster::in_trial(&[Etcd, Ringd, Ringd]);
    cluster.hand_over(0, 1);
    let node = &mut cluster.nodes[1];
    let own = node.mvcc().begin_hash(0).unwrap().slice(node.mvcc()).unwrap().expect("one slice");
    let etcd = |hash| EtcdHash::parse(format!(r#"{{"header":{{"revision":{}}},"hash":{hash}}}"#, own.upto).as_bytes());
    let long = Some(EtcdLog { snapshot_index: RaftIndex::ZERO, bytes: 0, entries_max: 1 });

    let mut earlier = HashCheck::default();
    for (hash, is_written) in [(Some(own.hash), true), (None, false), (Some(!own.hash), false), (Some(own.hash), true)]
    {
        let mut check = EtcdCheck::begin(node, &earlier, long).expect("a checkpoint is due");
        let verdict = hash.map(|hash| check.judge(&mut earlier, etcd(hash).unwrap(), own, 1));
        assert_eq!(verdict == Some(Verdict::Equal), is_written);
        assert_eq!(check.end(node).map(|checkpoint| checkpoint.end(node.store_mut())).is_some(), is_written);
    }
    assert!(EtcdCheck::begin(node, &earlier, None).is_none(), "nothing has changed since the equal hash");
}

#[test]
fn without_etcd_a_checkpoint_needs_the_state_of_a_majority() {
    let mut cluster = TestCluster::in_trial(&[Etcd, Ringd, Ringd]);
    (0..3).for_each(|node| cluster.set_policy(node, manual()));
    cluster.nodes[2].mvcc_mut().auth_mut().apply_from_etcd(&Change::AddRole { name: "r" }, UnixNanos::ZERO).unwrap();
    cluster.report_programs(&[Ringd; 3]);

    let (earlier, log) = (HashCheck::default(), EtcdLog { snapshot_index: RaftIndex::ZERO, bytes: 0, entries_max: 1 });
    for (node, has_etcd, is_written) in [(1, false, true), (2, false, false), (1, true, false)] {
        let mut check = EtcdCheck::begin(&mut cluster.nodes[node], &earlier, Some(log)).expect("a checkpoint is due");
        assert_eq!(check.missing(&earlier, false, cluster.now), Some(Evidence::Round));
        cluster.input(node, Input::RunChecks { request: None, client: Bytes::new() });
        cluster.tick(3);

        let node = &mut cluster.nodes[node];
        check.judge_round(&earlier, &node.check_result().expect("a round has ended"), has_etcd);
        assert_eq!(check.end(node).map(|checkpoint| checkpoint.end(node.store_mut())).is_some(), is_written);
    }
}

#[test]
fn an_entry_that_ringd_cannot_decode_stops_no_member() {
    let mut cluster = TestCluster::in_trial(&[Etcd, Ringd, Ringd]);
    cluster.input(0, Input::Propose { token: token(1), command: Command::Etcd(b"\xfa\x7c\x00") });
    cluster.tick(2);
    assert_eq!(cluster.stages(), [Stage::Differs; 3]);
}
