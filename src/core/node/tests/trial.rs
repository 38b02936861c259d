//! Trials and takeovers.
//!
//! A node plays the part of etcd if the others are told so, and if it learns no programs itself: it then neither hands over nor
//! takes over. `tests/replace` has real etcd members.

use ringd_storage::ids::LeaseId;
use ringd_storage::payload::origin::{EtcdVersion, OriginRecord};
use ringd_storage::payload::v3::Write;
use ringd_storage::payload::v3_auth::Change;

use super::snapshots::{offer, snapshot, turn};
use super::v3::{put, write};
use super::*;
use crate::etcd::hash_check::{EtcdHash, HashCheck, Verdict};
use crate::etcd::trial::Program::{Etcd, Ringd, Unknown};
use crate::etcd::trial::{Program, Stage};
use crate::etcd::wrap::etcd_data;
use crate::node::etcd_check::{EtcdCheck, EtcdLog};

const LEASE: LeaseId = LeaseId::new(7);

fn id(node: usize) -> MemberId {
    MemberId::new(node as u64 + 1)
}

impl TestCluster {
    /// Creates a trial that has elected node 0.
    fn in_trial(programs: &[Program]) -> Self {
        let mut cluster = Self::new(programs.len() as u64);
        (0..programs.len()).for_each(|node| cluster.restart_in_trial(node, false));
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
    fn etcd_can_read(&self, node: usize) -> bool {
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

    let command = Command::V3(Write::Auth(Change::AddRole { name: "r" }));
    let change = MemberChange::Remove(id(2));
    for input in [Input::Propose { token: token(2), command }, Input::Members { token: token(3), change }] {
        cluster.input(1, input);
        assert!(matches!(cluster.failure(1), ProposalFailure::Unsupported(text) if text.contains("to an etcd member")));
    }

    cluster.tick(100);
    assert!((0..3).all(|node| cluster.etcd_can_read(node) && cluster.nodes[node].mvcc().keys() == 1));
}

#[test]
fn a_leader_accepts_writes_and_hands_back_to_a_running_etcd() {
    let mut cluster = TestCluster::in_trial(&[Etcd, Ringd, Ringd]);
    cluster.hand_over(0, 1);
    for node in 0..3 {
        put(&mut cluster, node, 1, "a", 0).unwrap();
    }

    cluster.tick(100);
    assert!(cluster.nodes[0].is_leader() && cluster.etcd_can_read(1));
    assert_eq!(cluster.stages(), [Stage::Trial; 3]);
}

#[test]
fn the_takeover_follows_the_stop_of_the_last_etcd() {
    let mut cluster = TestCluster::in_trial(&[Etcd, Ringd, Ringd]);
    cluster.hand_over(0, 1);
    cluster.report_programs(&[Unknown, Ringd, Ringd]);
    cluster.tick(5);
    assert_eq!(cluster.stages(), [Stage::Trial, Stage::TakenOver, Stage::TakenOver]);
    write(&mut cluster, 2, 1, Write::Auth(Change::AddRole { name: "r" })).unwrap();

    cluster.report_programs(&[Etcd, Ringd, Ringd]);
    cluster.tick(50);
    assert!(cluster.etcd_can_read(0) && !cluster.nodes[0].has_leader() && cluster.nodes[1].is_leader());

    cluster.report_programs(&[Ringd; 3]);
    cluster.tick(5);
    assert_eq!(cluster.stages(), [Stage::TakenOver; 3]);
}

#[test]
fn the_takeover_after_a_crash_waits_but_writes_do_not() {
    let mut cluster = TestCluster::in_trial(&[Etcd, Ringd, Ringd]);
    cluster.report_programs(&[Unknown, Ringd, Ringd]);
    cluster.tick(35);
    put(&mut cluster, 1, 1, "a", 0).unwrap();
    assert_eq!(cluster.stages(), [Stage::Trial; 3]);

    cluster.tick(35);
    assert_eq!(cluster.stages()[1..], [Stage::TakenOver; 2]);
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

        put(&mut cluster, 3 - differing, 1, "a", 0).unwrap();
        assert!(cluster.nodes[differing].state_differs() && cluster.etcd_can_read(1) && cluster.etcd_can_read(2));
    }
}

#[test]
fn a_member_that_differs_needs_a_snapshot_after_the_others_have_taken_over() {
    let mut cluster = TestCluster::in_trial(&[Etcd, Ringd, Ringd]);
    cluster.input(2, Input::EtcdHashDiffers);
    cluster.report_programs(&[Ringd; 3]);
    cluster.tick(3);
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
        cluster.tick(40);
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
fn etcd_replaces_a_takeover_that_only_the_leader_has() {
    for restarts in [false, true] {
        let mut cluster = TestCluster::in_trial(&[Etcd, Ringd, Ringd]);
        cluster.hand_over(0, 1);
        cluster.report_programs(&[Unknown, Ringd, Ringd]);
        cluster.tick(3);
        cluster.isolated.push(2);
        cluster.tick(1);
        if restarts {
            cluster.restart_in_trial(1, false);
        }
        assert!(cluster.nodes[1].log_has_takeover());

        cluster.restart_in_trial(2, false);
        cluster.report_programs(&[Etcd, Ringd, Etcd]);
        cluster.tick(60);
        put(&mut cluster, 1, 1, "a", 0).unwrap();
        assert!(!cluster.nodes[1].log_has_takeover() && (0..3).all(|node| cluster.etcd_can_read(node)));
    }
}

#[test]
fn snapshots_wait_for_the_takeover_which_does_not_wait_for_them() {
    let mut cluster = TestCluster::in_trial(&[Etcd, Ringd, Ringd]);
    cluster.isolated = vec![2];
    for seq in 0..30 {
        put(&mut cluster, 1, seq, "a", 0).unwrap();
    }
    cluster.nodes[1].force_snapshot(&mut Effects::default());
    cluster.complete_snapshot(1);

    cluster.report_programs(&[Unknown, Ringd, Ringd]);
    cluster.tick(39);
    assert!(cluster.effects[1].notices.contains(&Notice::SnapshotWithheld { member: id(2) }));
    assert_eq!(cluster.snapshots, 0);

    cluster.tick(20);
    assert!(cluster.nodes[1].log_has_takeover() && cluster.snapshots > 0);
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
    cluster.isolated = vec![0];
    cluster.tick(31);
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
