//! Tests of nodes that communicate without a network, a disk or a clock.
//!
//! [`TestCluster`] delivers the messages and completes the syncs, so that a test can delay each of them.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use ringd_storage::ids::{ClusterId, EtcdIndex, MemberId, RaftIndex, Term, UnixNanos};
use ringd_storage::log::format::{HardState, SnapshotMarker};
use ringd_storage::payload::command::{Command, Proposal};
use ringd_storage::payload::item_class::ItemClass;
use ringd_storage::payload::{AuthWrite, FormatLevel, KeyWrite, ProposalId, UserChange, WriteMethod};

use crate::cluster::bootstrap::{append_alone, bootstrap_log};
use crate::cluster::cluster_version;
use crate::cluster::membership::{Member, MemberChange, MemberRejection};
use crate::effects::{Effects, Notice};
use crate::event::{ClientToken, SnapshotLimit, SnapshotSummary, Standing};
use crate::input::Input;
use crate::node::snapshots::SnapshotKind;
use crate::node::{Node, NodeConfig, NodeStart, SnapshotPolicy};
use crate::outcome::{ProposalFailure, ProposalOutcome, ProposalResponse};
use crate::raft::entries::{Append, Entry as RaftEntry, ReadyNumber, entry_from_record};
use crate::raft::message::{MessageType, PeerMessage};
use crate::raft::raft_log::RaftLog;
use crate::state::install::State;
use crate::v2::auth::{V2Auth, V2AuthRejection, V2AuthResponse};
use crate::v2::{Loader, StoreOptions};
use ringd_storage::log::record::{Entry, Record};

mod admission;
mod compaction;
mod failover;
mod history_id;
mod leadership;
mod leases;
mod long_entries;
mod members;
mod messages;
mod slowness;
mod snapshots;
mod start;
mod trial;
mod upgrades;
mod v3;

use members::newcomer;

const MILLI: u64 = 1_000_000;
const SPACE: Input<'static> =
    Input::DiskSpace { can_expire: true, needs_snapshot: false, snapshot_limit: SnapshotLimit::Any };
const NO_SPACE: Input<'static> =
    Input::DiskSpace { can_expire: false, needs_snapshot: false, snapshot_limit: SnapshotLimit::Any };

/// The log of a member, and its appends that are not synced yet.
#[derive(Default, Clone)]
struct MemberLog {
    entries: Vec<Entry>,
    hard_state: HardState,
    unsynced: VecDeque<ReadyNumber>,
}

impl MemberLog {
    fn append(&mut self, append: &Append) {
        for record in append.records() {
            match record {
                Record::Entry(entry) => {
                    self.entries.retain(|kept| kept.index < entry.index);
                    self.entries.push(entry.into());
                }
                Record::HardState(state) => self.hard_state = state,
                Record::SnapshotMarker { .. } => unreachable!("nodes do not write markers"),
            }
        }
        self.unsynced.push_back(append.ready);
    }
}

/// A cluster in which the node at index `n` has the member ID `n + 1`.
struct TestCluster {
    nodes: Vec<Node>,
    disks: Vec<MemberLog>,
    messages: VecDeque<PeerMessage>,
    effects: Vec<Effects>,
    now: UnixNanos,
    /// Indexes of the nodes whose syncs don't complete.
    stalled: Vec<usize>,
    /// Indexes of the nodes that neither send nor receive messages.
    isolated: Vec<usize>,
    /// Number of snapshots that leaders have offered. They are not delivered.
    snapshots: usize,
}

fn members(count: u64) -> Vec<Member> {
    (1..=count)
        .map(|id| Member {
            id: MemberId::new(id),
            name: format!("n{id}"),
            peer_urls: vec![format!("http://127.0.0.1:{id}")],
            client_urls: vec![format!("http://127.0.0.1:1{id}")],
        })
        .collect()
}

fn config(id: u64) -> NodeConfig {
    NodeConfig {
        id: MemberId::new(id),
        cluster: ClusterId::new(99),
        name: format!("n{id}"),
        client_urls: vec![format!("http://127.0.0.1:1{id}")],
        peer_urls: vec![format!("http://127.0.0.1:{id}")],
        replace_peer_urls: false,
        election_ticks: 10,
        heartbeat: Duration::from_millis(100),
        request_timeout_ticks: 70,
        snapshots: SnapshotPolicy {
            entries: 1_000_000,
            bytes: 1 << 20,
            catch_up_entries: 10,
            lagging_bytes: 16384,
            log_bytes: 65536,
        },
        queued_bytes: 32 << 20,
        strict_reconfig_check: true,
        learners_max: 1,
        cluster_version: "3.4.0",
        format_level: FormatLevel::CURRENT,
        seed: 7,
    }
}

fn start(config: NodeConfig, disk: &MemberLog, now: UnixNanos) -> Node {
    start_as(config, disk, now, false)
}

fn start_as(config: NodeConfig, disk: &MemberLog, now: UnixNanos, may_have_forgotten: bool) -> Node {
    Node::new(config, recovered(disk, now, may_have_forgotten)).unwrap()
}

fn recovered(disk: &MemberLog, now: UnixNanos, may_have_forgotten: bool) -> NodeStart {
    let entries = disk.entries.iter().map(|entry| entry_from_record(entry.as_ref())).collect();
    let log = RaftLog::recovered(&disk.hard_state, &[], &[], RaftIndex::ZERO, Term::ZERO, entries);
    NodeStart {
        log,
        applied: RaftIndex::ZERO,
        applied_term: Term::ZERO,
        state: State::empty(&StoreOptions::default()),
        store_options: StoreOptions::default(),
        now,
        may_have_forgotten,
    }
}

impl TestCluster {
    fn new(count: u64) -> Self {
        let members = members(count);
        let now = UnixNanos::new(1_700_000_000_000 * MILLI);
        let mut disk = MemberLog::default();
        disk.append(&bootstrap_log(&members));
        disk.unsynced.clear();
        let nodes = (1..=count).map(|id| start(config(id), &disk, now)).collect();
        Self {
            nodes,
            disks: vec![disk; count as usize],
            messages: VecDeque::new(),
            effects: (0..count).map(|_| Effects::default()).collect(),
            now,
            stalled: Vec::new(),
            isolated: Vec::new(),
            snapshots: 0,
        }
    }

    /// Creates a cluster that has elected node 0.
    fn with_leader(count: u64) -> Self {
        let mut cluster = Self::new(count);
        cluster.run();
        cluster.input(0, Input::Campaign);
        cluster.run();
        assert!(cluster.nodes[0].is_leader());
        cluster
    }

    fn input(&mut self, node: usize, input: Input<'_>) {
        self.nodes[node].handle_input(input, self.now);
    }

    fn poll(&mut self, node: usize) {
        let effects = &mut self.effects[node];
        self.nodes[node].poll_effects(self.now, effects);
        assert_eq!(effects.fatal, None);
        for append in effects.appends.drain(..) {
            self.disks[node].append(&append);
        }
        self.messages.extend(effects.messages.drain(..));
    }

    /// Delivers messages and completes syncs until the nodes have nothing left to do.
    fn run(&mut self) {
        self.run_until(|_| false);
    }

    /// Like [`Cluster::run`], but stops with messages under way once `is_done` holds.
    fn run_until(&mut self, is_done: impl Fn(&Self) -> bool) {
        loop {
            for node in 0..self.nodes.len() {
                self.poll(node);
            }
            if is_done(self) {
                return;
            }

            let mut has_more = self.nodes.iter().any(Node::has_more_to_do);
            for node in 0..self.nodes.len() {
                if self.stalled.contains(&node) {
                    continue;
                }
                let upto = self.disks[node].unsynced.drain(..).next_back();
                if let Some(upto) = upto {
                    self.input(node, Input::Persisted { upto });
                    has_more = true;
                }
            }
            while let Some(message) = self.messages.pop_front() {
                let (from, to) = (message.from as usize - 1, message.to as usize - 1);
                if message.get_msg_type() == MessageType::MsgSnapshot {
                    self.snapshots += 1;
                    continue;
                }
                if !self.isolated.contains(&from) && !self.isolated.contains(&to) {
                    self.input(to, Input::Peer(message));
                    has_more = true;
                }
            }
            if !has_more {
                return;
            }
        }
    }

    fn tick(&mut self, times: usize) {
        for _ in 0..times {
            self.now = UnixNanos::new(self.now.get() + 100 * MILLI);
            for node in 0..self.nodes.len() {
                self.input(node, Input::Tick);
            }
            self.run();
        }
    }

    fn put(&mut self, node: usize, seq: u32, path: &str, value: &str, expires_at: Option<UnixNanos>) {
        let write =
            KeyWrite { value: value.as_bytes(), expires_at, ..KeyWrite::new(WriteMethod::Put, path.as_bytes()) };
        self.input(node, Input::Propose { token: token(seq), command: Command::Keys(write) });
    }

    /// Captures the rest of the snapshot in progress, and reports it as durable.
    fn complete_snapshot(&mut self, node: usize) {
        let done = loop {
            if let Some(done) = self.nodes[node].capture_step(&mut Vec::new(), 1 << 20) {
                break done;
            }
        };
        self.input(node, Input::SnapshotStored { index: done.index });
        self.run();
    }

    fn responses(&mut self, node: usize) -> Vec<ProposalResponse> {
        std::mem::take(&mut self.effects[node].answers)
    }

    fn value(&self, node: usize, path: &str) -> Option<String> {
        let found = self.nodes[node].store().get(path.as_bytes()).ok()?;
        Some(String::from_utf8_lossy(found.value().unwrap_or_default()).into_owned())
    }
}

fn token(seq: u32) -> ClientToken {
    ClientToken { slot: 1, generation: 1, seq }
}

#[test]
fn a_single_member_answers_after_its_sync() {
    let mut cluster = TestCluster::with_leader(1);
    cluster.stalled.push(0);
    cluster.put(0, 1, "/a", "1", None);
    cluster.run();
    assert!(cluster.responses(0).is_empty(), "answered before the sync");
    assert_eq!(cluster.value(0, "/a"), None, "applied before the sync");
    cluster.stalled.clear();
    cluster.run();
    let responses = cluster.responses(0);
    assert!(matches!(&responses[..], [ProposalResponse { outcome: ProposalOutcome::V2(Ok(_)), .. }]));
    assert_eq!(cluster.value(0, "/a").as_deref(), Some("1"));
}

#[test]
fn a_new_cluster_of_one_has_used_three_indexes_like_etcd() {
    let mut cluster = TestCluster::with_leader(1);
    cluster.tick(1);
    assert_eq!(cluster.nodes[0].store().index(), EtcdIndex::new(3));
    assert!(cluster.effects[0].notices.contains(&Notice::Published));
    assert_eq!(cluster.nodes[0].cluster_version(), "3.4.0");
}

#[test]
fn a_downgrade_lasts_until_it_is_cancelled() {
    let mut cluster = TestCluster::with_leader(3);
    let versions = |cluster: &TestCluster| {
        let of_node = |node: &Node| (node.cluster_version().to_owned(), node.is_downgraded());
        cluster.nodes.iter().map(of_node).collect::<Vec<_>>()
    };
    let set = |cluster: &mut TestCluster, version: &str| {
        cluster.input(1, Input::Propose { token: token(1), command: Command::ClusterVersion(version) });
        cluster.tick(1);
        let responses = cluster.responses(1);
        assert!(matches!(&responses[..], [ProposalResponse { outcome: ProposalOutcome::ClusterVersion, .. }]));
        cluster.tick(20);
    };
    cluster.tick(1);
    assert_eq!(versions(&cluster), vec![("3.4.0".to_owned(), false); 3]);
    set(&mut cluster, &cluster_version::downgraded_to("3.3.0"));
    cluster.input(0, Input::TransferLeadership);
    cluster.tick(20);
    assert!(!cluster.nodes[0].is_leader());
    assert_eq!(versions(&cluster), vec![("3.3.0".to_owned(), true); 3]);
    set(&mut cluster, "3.4.0");
    assert_eq!(versions(&cluster), vec![("3.4.0".to_owned(), false); 3]);
}

#[test]
fn the_proposals_of_a_turn_are_one_append_and_answered_in_order() {
    let mut cluster = TestCluster::with_leader(1);
    cluster.run();
    for seq in 0..50 {
        cluster.put(0, seq, &format!("/k{seq}"), "v", None);
    }
    cluster.nodes[0].poll_effects(cluster.now, &mut cluster.effects[0]);
    let appends: Vec<Append> = std::mem::take(&mut cluster.effects[0].appends);
    assert_eq!(appends.iter().map(Append::entry_count).collect::<Vec<_>>(), [50]);
    cluster.disks[0].append(&appends[0]);
    cluster.run();
    let seqs: Vec<u32> = cluster.responses(0).iter().map(|response| response.token.seq).collect();
    assert_eq!(seqs, (0..50).collect::<Vec<_>>());
}

#[test]
fn a_write_needs_a_quorum_on_disk() {
    let mut cluster = TestCluster::with_leader(3);
    cluster.stalled = vec![1, 2];
    cluster.put(0, 1, "/a", "1", None);
    cluster.run();
    assert!(cluster.responses(0).is_empty(), "two of three members have not synced");
    cluster.stalled = vec![2];
    cluster.run();
    assert_eq!(cluster.responses(0).len(), 1);
    cluster.stalled.clear();
    cluster.tick(1);
    assert_eq!(cluster.value(1, "/a").as_deref(), Some("1"));
    assert_eq!(cluster.value(2, "/a").as_deref(), Some("1"));
}

#[test]
fn a_follower_forwards_writes_and_answers_its_client() {
    let mut cluster = TestCluster::with_leader(3);
    cluster.put(1, 9, "/f", "x", None);
    cluster.run();
    cluster.tick(1);
    let responses = cluster.responses(1);
    assert_eq!(responses.len(), 1);
    assert_eq!(responses[0].token, token(9));
    assert!(cluster.responses(0).is_empty(), "the leader has no client");
}

#[test]
fn without_a_quorum_writes_and_linearizable_reads_time_out() {
    let mut cluster = TestCluster::with_leader(3);
    cluster.isolated = vec![1, 2];
    cluster.put(0, 1, "/a", "1", None);
    cluster.input(0, Input::LinearRead { token: token(2) });
    cluster.tick(80);
    let responses = cluster.responses(0);
    assert!(matches!(
        &responses[..],
        [ProposalResponse { outcome: ProposalOutcome::Failed(ProposalFailure::Timeout), .. }]
    ));
    assert_eq!(cluster.effects[0].reads_failed, [token(2)]);
    assert!(cluster.effects[0].reads_ready.is_empty());
}

#[test]
fn a_linearizable_read_is_confirmed_on_any_member() {
    let mut cluster = TestCluster::with_leader(3);
    cluster.put(0, 1, "/a", "1", None);
    cluster.run();
    for node in 0..3 {
        cluster.input(node, Input::LinearRead { token: token(5) });
        cluster.tick(1);
        assert_eq!(std::mem::take(&mut cluster.effects[node].reads_ready), [token(5)]);
        assert_eq!(cluster.value(node, "/a").as_deref(), Some("1"), "node {node} read an old state");
    }
}

#[test]
fn a_new_leader_has_all_acknowledged_writes() {
    let mut cluster = TestCluster::with_leader(3);
    cluster.put(0, 1, "/a", "1", None);
    cluster.run();
    assert_eq!(cluster.responses(0).len(), 1);
    cluster.isolated = vec![0];
    cluster.tick(40);
    let leader = (1..3).find(|node| cluster.nodes[*node].is_leader()).expect("a new leader");
    assert_eq!(cluster.value(leader, "/a").as_deref(), Some("1"));
    cluster.put(leader, 2, "/b", "2", None);
    cluster.run();
    assert_eq!(cluster.responses(leader).len(), 1);
    cluster.isolated.clear();
    cluster.tick(5);
    assert_eq!(cluster.value(0, "/b").as_deref(), Some("2"));
    assert!(!cluster.nodes[0].is_leader());
}

#[test]
fn a_lost_leader_is_replaced_within_one_and_a_half_election_timeouts() {
    let mut seen = std::collections::BTreeSet::new();
    for seed in 0..40 {
        let mut cluster = TestCluster::new(3);
        for (index, node) in cluster.nodes.iter_mut().enumerate() {
            *node = start(NodeConfig { seed, ..config(index as u64 + 1) }, &cluster.disks[index], cluster.now);
        }
        cluster.run();
        cluster.input(0, Input::Campaign);
        cluster.run();
        cluster.tick(3);
        cluster.isolated = vec![0];
        // Members tick at different times.
        let order = if seed % 2 == 0 { [1, 2] } else { [2, 1] };
        let mut ticks = 0;
        while order.iter().all(|node| !cluster.nodes[*node].is_leader()) {
            ticks += 1;
            assert!(ticks < 15, "seed {seed}: no leader after {ticks} ticks");
            for node in order {
                cluster.input(node, Input::Tick);
                cluster.run();
            }
        }
        assert!(ticks > 10, "seed {seed}: the election came too early");
        seen.insert(ticks);
    }
    assert!(seen.len() > 1, "the election timeout is not random: {seen:?} ticks");
}

#[test]
fn a_member_that_was_isolated_does_not_depose_the_leader() {
    let mut cluster = TestCluster::with_leader(3);
    cluster.tick(3);
    let term = cluster.nodes[0].term();
    cluster.isolated = vec![2];
    cluster.tick(100);
    assert!(!cluster.nodes[2].has_leader(), "an isolated member doesn't know a leader");
    cluster.isolated.clear();
    cluster.tick(30);
    assert!(cluster.nodes[0].is_leader());
    // The term hasn't changed, because the pre-vote (raft thesis, 9.6) has failed.
    assert!(cluster.nodes.iter().all(|node| node.term() == term && node.leader() == MemberId::new(1)));
}

#[test]
fn a_leader_without_a_quorum_steps_down() {
    let mut cluster = TestCluster::with_leader(3);
    cluster.isolated = vec![1, 2];
    cluster.tick(21);
    assert!(!cluster.nodes[0].is_leader(), "after two election timeouts at most");
}

#[test]
fn expiry_waits_for_space_in_the_log() {
    let mut cluster = TestCluster::with_leader(1);
    let deadline = cluster.now.plus_seconds(1);
    cluster.put(0, 1, "/t", "v", Some(deadline));
    cluster.run();
    let before = cluster.nodes[0].applied();
    cluster.input(0, NO_SPACE);
    cluster.tick(30);
    assert_eq!(cluster.nodes[0].applied(), before, "an expiry has used reserved space");
    assert!(cluster.value(0, "/t").is_some());
    cluster.input(0, SPACE);
    cluster.tick(6);
    assert_eq!(cluster.value(0, "/t"), None);
}

#[test]
fn expiry_of_many_keys_stops_when_the_log_is_full() {
    let mut cluster = TestCluster::with_leader(1);
    let deadline = cluster.now.plus_seconds(1);
    for seq in 0..2500 {
        cluster.put(0, seq, &format!("/t{seq}"), "v", Some(deadline));
    }
    cluster.run();
    let before = cluster.nodes[0].store().index().get();
    cluster.stalled = vec![0];
    cluster.tick(15);
    // The log becomes full after the first entry was appended.
    cluster.input(0, NO_SPACE);
    cluster.stalled.clear();
    cluster.run();
    cluster.tick(30);
    assert_eq!(cluster.nodes[0].store().index().get(), before + 1000, "only the keys of the first entry");
    cluster.input(0, SPACE);
    cluster.tick(6);
    assert_eq!(cluster.nodes[0].store().index().get(), before + 2500);
}

#[test]
fn many_keys_expire_in_several_entries_and_never_early() {
    let mut cluster = TestCluster::with_leader(1);
    let deadline = cluster.now.plus_seconds(2);
    for seq in 0..2500 {
        cluster.put(0, seq, &format!("/t{seq}"), "v", Some(deadline));
    }
    cluster.run();
    let before = cluster.nodes[0].store().index().get();
    while cluster.now.get() + 100 * MILLI < deadline.get() {
        cluster.tick(1);
        assert_eq!(cluster.nodes[0].store().index().get(), before, "expired early");
    }
    let applied = cluster.nodes[0].applied();
    cluster.tick(6);
    assert_eq!(cluster.nodes[0].store().index().get(), before + 2500);
    assert_eq!(cluster.nodes[0].applied().steps_since(applied), 3, "entries with 1000, 1000 and 500 keys");
}

#[test]
fn keys_last_for_their_ttl_if_clocks_are_wrong() {
    let hour = 3_600_000 * MILLI;
    for format_level in [FormatLevel::LEVEL_2, FormatLevel::LEVEL_3] {
        let mut cluster = TestCluster::new(1);
        let config = NodeConfig { format_level, ..config(1) };
        cluster.nodes[0] = start(config, &cluster.disks[0], cluster.now);
        cluster.run();
        cluster.input(0, Input::Campaign);
        cluster.tick(1);
        let right = cluster.now;
        for (seq, clock) in [(0, right.get() - hour), (1, right.get()), (2, right.get() + hour)] {
            cluster.now = UnixNanos::new(clock);
            let deadline = cluster.now.plus_seconds(2);
            cluster.put(0, seq, &format!("/t{seq}"), "v", Some(deadline));
            cluster.run();
        }
        // The clock of the leader changes, too.
        cluster.now = UnixNanos::new(right.get() + 2 * hour);
        cluster.tick(19);
        assert!((0..3).all(|key| cluster.value(0, &format!("/t{key}")).is_some()), "{format_level:?}: expired early");
        cluster.tick(6);
        assert!((0..3).all(|key| cluster.value(0, &format!("/t{key}")).is_none()), "{format_level:?}: not expired");
    }
}

#[test]
fn a_restart_restores_the_state_from_the_log() {
    let mut cluster = TestCluster::with_leader(1);
    for seq in 0..100 {
        cluster.put(0, seq, &format!("/d{}/k{seq}", seq % 7), &format!("v{seq}"), None);
    }
    cluster.run();
    // The commit index, which a process writes when it stops.
    if let Some(append) = cluster.nodes[0].take_pending_hard_state() {
        cluster.disks[0].append(&append);
    }
    let mut from_log = start(config(1), &cluster.disks[0], cluster.now);
    let mut turns = 0;
    while turns == 0 || from_log.has_more_to_do() {
        let before = from_log.applied();
        from_log.poll_effects(cluster.now, &mut Effects::default());
        assert!(from_log.applied().steps_since(before) <= 32, "the duration of a turn is limited");
        turns += 1;
    }
    assert_eq!(turns, 4);
    assert_eq!(capture(&mut from_log), capture(&mut cluster.nodes[0]));
}

#[test]
fn a_restarted_member_serves_clients_after_it_has_applied_all_acknowledged_writes() {
    let mut cluster = TestCluster::with_leader(1);
    cluster.put(0, 1, "/a", "1", None);
    cluster.run();
    assert_eq!(cluster.responses(0).len(), 1, "acknowledged");
    // After a crash, the log doesn't contain the commit index of the last write.
    let mut again = start(config(1), &cluster.disks[0], cluster.now);
    let mut effects = Effects::default();
    assert!(again.committed() < cluster.nodes[0].committed(), "the write is not known to be committed");
    (0..3).for_each(|_| again.poll_effects(cluster.now, &mut effects));
    assert!(!effects.notices.contains(&Notice::Published), "published too early");
    assert!(again.store().get(b"/a").is_ok(), "the disk of the only voter is the quorum");
    assert!(
        again.is_current_alone(),
        "an only voter answers reads before the first entry of its term is durable, because the disk may be full"
    );
    let upto = effects.appends.last().expect("the new term's entry").ready;
    again.handle_input(Input::Persisted { upto }, cluster.now);
    again.poll_effects(cluster.now, &mut effects);
    assert!(effects.notices.contains(&Notice::Published));
}

#[test]
fn a_follower_restarted_within_a_term_asks_the_leader_before_it_serves_clients() {
    let mut cluster = TestCluster::with_leader(3);
    cluster.put(1, 1, "/a", "1", None);
    cluster.run();
    cluster.tick(1);
    assert_eq!(cluster.responses(1).len(), 1, "acknowledged by the follower");
    cluster.nodes[1] = start(config(2), &cluster.disks[1].clone(), cluster.now);
    cluster.effects[1] = Effects::default();
    cluster.poll(1);
    // The follower receives a heartbeat, but no response to its read.
    cluster.input(0, Input::Tick);
    cluster.poll(0);
    while let Some(message) = cluster.messages.pop_front() {
        if message.to == 2 {
            cluster.input(1, Input::Peer(message));
        }
    }
    cluster.poll(1);
    assert!(!cluster.effects[1].notices.contains(&Notice::Published), "clients may have read newer data before");
    cluster.tick(2);
    assert!(cluster.effects[1].notices.contains(&Notice::Published));
    assert!(cluster.effects[1].reads_ready.is_empty(), "the startup read belongs to no client");
}

/// Creates a full snapshot of a node. Returns its items, sorted by key.
fn capture(node: &mut Node) -> (BTreeMap<Vec<u8>, Vec<u8>>, SnapshotSummary) {
    node.start_snapshot(SnapshotKind::Full, &mut Effects::default());
    read_snapshot(node)
}

/// Captures the snapshot in progress. Returns its items, without removals.
fn read_snapshot(node: &mut Node) -> (BTreeMap<Vec<u8>, Vec<u8>>, SnapshotSummary) {
    let mut bytes = Vec::new();
    let done = loop {
        if let Some(done) = node.capture_step(&mut bytes, 1000) {
            break done;
        }
    };
    let mut items = BTreeMap::new();
    let mut rest = &bytes[..];
    while !rest.is_empty() {
        let word = |at: usize| u32::from_le_bytes(rest[at..at + 4].try_into().unwrap()) as usize;
        let (key, value) = (word(0), word(4));
        if value >= u32::MAX as usize - 1 {
            // A removal.
            rest = &rest[8 + key..];
            continue;
        }
        items.insert(rest[8..8 + key].to_vec(), rest[8 + key..8 + key + value].to_vec());
        rest = &rest[8 + key + value..];
    }
    (items, done)
}

#[test]
fn a_snapshot_restores_the_state() {
    let mut cluster = TestCluster::with_leader(1);
    for seq in 0..100 {
        cluster.put(0, seq, &format!("/k{seq}"), "v", None);
    }
    cluster.run();
    let (items, done) = capture(&mut cluster.nodes[0]);
    cluster.input(0, Input::SnapshotStored { index: done.index });
    cluster.run();
    assert_eq!(done.voters, [MemberId::new(1)]);
    assert!(items.keys().any(|key| key[0] == ItemClass::Member as u8), "members are in the snapshot");
    let mut loader = Loader::new(&StoreOptions::default());
    for (key, value) in &items {
        loader.item(key, value).unwrap();
    }
    let loaded = loader.finish().unwrap();
    assert_eq!(loaded.index(), cluster.nodes[0].store().index());
    assert_eq!(loaded.get(b"/k42").unwrap().value(), Some(&b"v"[..]));
}

/// Isolates node 2 during `puts` writes and a snapshot of the leader. Returns whether it catches up without that snapshot.
fn catches_up_from_the_log(puts: u32) -> bool {
    let mut cluster = TestCluster::with_leader(3);
    cluster.isolated.push(2);
    for seq in 0..puts {
        cluster.put(0, seq, "/k", &format!("{seq:0100}"), None);
        cluster.run();
    }
    let (_, done) = capture(&mut cluster.nodes[0]);
    cluster.input(0, Input::SnapshotStored { index: done.index });
    cluster.run();
    cluster.isolated.clear();
    cluster.tick(2);
    let is_complete = cluster.value(2, "/k") == Some(format!("{:0100}", puts - 1));
    assert_eq!(is_complete, cluster.snapshots == 0);
    is_complete
}

#[test]
fn an_outdated_handshake_causes_no_snapshot() {
    let mut cluster = TestCluster::with_leader(3);
    let outdated = cluster.nodes[1].standing(MemberId::new(1));
    (0..3).for_each(|seq| cluster.put(0, seq, "/k", "old", None));
    cluster.run();

    // Raft's log still lists these entries, but neither the memory nor a segment has them.
    let replica = &mut cluster.nodes[0].shared.replica;
    replica.trim_log(0);
    replica.set_first_in_wal(RaftIndex::new(replica.last_index().get() + 1));
    cluster.input(0, Input::PeerStanding { member: MemberId::new(2), standing: outdated });
    assert!(cluster.nodes[0].shared.replica.needed_entry(false).is_none(), "a failed read would cause a snapshot");

    cluster.put(0, 3, "/k", "new", None);
    cluster.tick(1);
    assert_eq!((cluster.value(1, "/k").as_deref(), cluster.snapshots), (Some("new"), 0));
}

#[test]
fn entries_that_active_followers_lack_are_kept_within_a_limit() {
    assert!(config(1).snapshots.catch_up_entries < 30);
    assert!(catches_up_from_the_log(30), "the log has the entries");
    assert!(!catches_up_from_the_log(300), "the entries exceed the memory limit");
}

#[test]
fn a_snapshot_also_starts_after_a_few_large_writes() {
    let mut cluster = TestCluster::with_leader(1);
    let large = "v".repeat(100 << 10);
    for seq in 0..20 {
        cluster.put(0, seq, "/k", &large, None);
        cluster.run();
        let has_started =
            cluster.effects[0].notices.iter().any(|notice| matches!(notice, Notice::SnapshotStarted { .. }));
        assert_eq!(has_started, seq >= 10, "after {} KiB", (seq + 1) * 100);
        assert_eq!(cluster.nodes[0].capturing(), has_started);
    }
    cluster.complete_snapshot(0);
    assert!(!cluster.nodes[0].capturing(), "the size counts from the start of the snapshot");
    for seq in 20..22 {
        cluster.put(0, seq, "/k", &large, None);
        cluster.run();
    }
    assert!(cluster.nodes[0].capturing());
}

#[test]
fn auth_changes_are_replicated_and_survive_a_restart() {
    let mut cluster = TestCluster::with_leader(1);
    cluster.tick(1);
    let before = cluster.nodes[0].store().index().get();
    let root = || UserChange { name: "root", password_hash: Some("h"), roles: None, grant: vec![], revoke: vec![] };
    cluster.input(0, Input::Propose { token: token(1), command: Command::Auth(AuthWrite::PutUser(root())) });
    cluster.input(0, Input::Propose { token: token(2), command: Command::Auth(AuthWrite::Enable) });
    cluster.input(0, Input::Propose { token: token(3), command: Command::Auth(AuthWrite::Enable) });
    cluster.run();
    let responses = cluster.responses(0);
    assert_eq!(responses.len(), 3);
    assert!(matches!(&responses[0].outcome, ProposalOutcome::Auth(Ok(V2AuthResponse::User { created: true, .. }))));
    assert!(matches!(&responses[1].outcome, ProposalOutcome::Auth(Ok(V2AuthResponse::Empty))));
    assert!(matches!(&responses[2].outcome, ProposalOutcome::Auth(Err(V2AuthRejection::AlreadyEnabled))));
    assert_eq!(cluster.nodes[0].store().index().get(), before + 4 + 1 + 2);
    if let Some(append) = cluster.nodes[0].take_pending_hard_state() {
        cluster.disks[0].append(&append);
    }
    let mut again = start(config(1), &cluster.disks[0], cluster.now);
    again.poll_effects(cluster.now, &mut Effects::default());
    assert!(again.auth().is_enabled());
    assert_eq!(again.auth(), cluster.nodes[0].auth());
    let (items, _) = capture(&mut again);
    let mut restored = V2Auth::default();
    let count = items.iter().filter(|(key, value)| restored.read_item(key, value).unwrap()).count();
    assert_eq!(count, 3, "the auth record, user root and role guest");
    assert!(restored.is_enabled() && restored.is_root("root"));
}

#[test]
fn a_forced_new_cluster_keeps_the_data_and_removes_other_members() {
    let mut cluster = TestCluster::of_three();
    cluster.put(0, 1, "/a", "1", None);
    cluster.run();
    cluster.tick(2);
    let mut disk = cluster.disks[2].clone();
    if let Some(append) = cluster.nodes[2].take_pending_hard_state() {
        disk.append(&append);
    }
    let append = append_alone(MemberId::new(3), &[], &[], &disk.entries, &disk.hard_state).unwrap();
    disk.append(&append);
    let mut alone = start(config(3), &disk, cluster.now);
    let mut effects = Effects::default();
    alone.poll_effects(cluster.now, &mut effects);
    assert!(alone.is_only_voter() && alone.members().len() == 1);
    alone.handle_input(Input::Campaign, cluster.now);
    alone.poll_effects(cluster.now, &mut effects);
    assert!(alone.is_leader());
    assert_eq!(alone.store().get(b"/a").unwrap().value(), Some(&b"1"[..]));
    assert_eq!(alone.members().removed().collect::<Vec<_>>(), [MemberId::new(1), MemberId::new(2)]);
}

#[test]
fn a_forced_member_stops_the_others_only_if_they_have_no_leader() {
    let forced = MemberId::new(3);
    let standing = Standing { removed_you: true, voters: vec![forced], ..Standing::default() };
    let mut cluster = TestCluster::of_three();
    let report_for_long = |cluster: &mut TestCluster| {
        for _ in 0..32 {
            (0..2).for_each(|at| cluster.input(at, Input::PeerStanding { member: forced, standing: standing.clone() }));
            (0..config(1).election_ticks).for_each(|_| cluster.tick(1));
        }
    };

    cluster.isolated = vec![2];
    report_for_long(&mut cluster);
    for at in 0..2 {
        assert!(cluster.nodes[at].doubts_removal() && cluster.nodes[at].has_leader());
        assert!(!cluster.effects[at].notices.contains(&Notice::Removed));
    }

    cluster.isolated = vec![0, 1, 2];
    report_for_long(&mut cluster);
    report_for_long(&mut cluster);
    assert!(cluster.effects[..2].iter().all(|effects| effects.notices.contains(&Notice::CanStop)));
}

#[test]
fn a_new_member_starts_as_a_learner() {
    let mut cluster = TestCluster::of_three();
    cluster.change(0, 1, MemberChange::Add(newcomer(4)));
    cluster.run();
    assert_eq!(cluster.member_responses(0), [(1, Ok(()))]);
    assert_eq!(cluster.nodes[0].configuration().1, [MemberId::new(4)], "a learner");
    cluster.isolated = vec![2, 3, 4];
    cluster.put(0, 2, "/a", "1", None);
    cluster.run();
    assert_eq!(cluster.responses(0).len(), 1, "the learner doesn't count for the quorum");
}

#[test]
fn a_removed_leader_steps_down() {
    let mut cluster = TestCluster::of_three();
    cluster.change(1, 1, MemberChange::Remove(MemberId::new(1)));
    cluster.run();
    cluster.tick(2);
    assert!(cluster.effects[0].notices.contains(&Notice::Removed));
    assert!(!cluster.nodes[0].is_leader());
    cluster.tick(15);
    let leader = (1..3).find(|node| cluster.nodes[*node].is_leader()).expect("a new leader");
    assert!(cluster.nodes[leader].standing(MemberId::new(1)).removed_you);
}

#[test]
fn a_member_that_may_have_lost_entries_votes_after_an_own_entry_was_applied() {
    let mut cluster = TestCluster::with_leader(3);
    cluster.tick(2);
    let disk = cluster.disks[1].clone();
    cluster.nodes[1] = start_as(config(2), &disk, cluster.now, true);
    cluster.poll(1);
    assert!(cluster.nodes[1].may_have_forgotten());
    // The leader is isolated, and the vote of the other follower is not sufficient.
    cluster.isolated = vec![0];
    cluster.tick(60);
    assert!((1..3).all(|node| !cluster.nodes[node].is_leader()), "elected by a member that may have lost entries");
    cluster.isolated.clear();
    for reporter in [0, 2] {
        let standing = cluster.nodes[reporter].standing(MemberId::new(2));
        cluster.input(1, Input::PeerStanding { member: MemberId::new(reporter as u64 + 1), standing });
    }
    cluster.tick(60);
    assert!(cluster.effects[1].notices.contains(&Notice::TailCutFileObsolete));
    cluster.input(1, Input::TailCutFileRemoved);
    cluster.run();
    cluster.isolated = vec![0];
    cluster.tick(60);
    assert!((1..3).any(|node| cluster.nodes[node].is_leader()));
}
