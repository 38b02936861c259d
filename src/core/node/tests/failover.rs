//! Requests whose messages are lost or have to wait, and elections after a crash. The simulator's scenarios have further cases.

use ringd_storage::ids::LeaseId;
use ringd_storage::payload::v3::Write;

use super::*;
use crate::raft::replica::intake::LogRoom;

const LEADER_GONE: Input<'static> = Input::PeerGone { member: MemberId::new(1) };

impl TestCluster {
    /// Three members, of which the last one has this format level.
    pub(super) fn of_level(level: FormatLevel) -> Self {
        let mut cluster = Self::new(3);
        cluster.restart_as(&[FormatLevel::CURRENT, FormatLevel::CURRENT, level]);
        assert_eq!(cluster.nodes[0].format_level(), level);
        cluster
    }

    /// Sends each write to `/a` in a message of its own.
    fn put_each(&mut self, node: usize, count: u32, value: &str) {
        for seq in 0..count {
            self.put(node, seq, "/a", value, None);
            self.poll(node);
        }
    }

    /// The numbers of the answered writes with their failures, in the order of the answers.
    fn results(&mut self, node: usize) -> Vec<(u32, Option<ProposalFailure>)> {
        let result = |ProposalResponse { token, outcome }| match outcome {
            ProposalOutcome::Failed(failure) => (token.seq, Some(failure)),
            _ => (token.seq, None),
        };
        self.responses(node).into_iter().map(result).collect()
    }

    fn set_room(&mut self, node: usize, free: u64, entry_max: u64) {
        self.nodes[node].shared.replica.set_log_room(LogRoom { free, entry_max });
    }

    /// Lets both followers notice the crash of node 0 at the same time.
    pub(super) fn crash_leader(&mut self) {
        self.isolated.push(0);
        self.run();
        self.input(1, LEADER_GONE);
        self.input(2, LEADER_GONE);
        self.run();
    }
}

fn successes(count: u32) -> Vec<(u32, Option<ProposalFailure>)> {
    (0..count).map(|seq| (seq, None)).collect()
}

#[test]
fn a_transfer_loses_none_of_many_messages() {
    for level in [FormatLevel::LEVEL_6, FormatLevel::CURRENT] {
        let mut cluster = TestCluster::of_level(level);
        let before = cluster.nodes[1].store().index().get();
        cluster.input(0, Input::TransferLeadership);
        cluster.poll(0);
        cluster.put_each(1, 200, "v");

        cluster.run_until(|cluster| cluster.effects[0].notices.contains(&Notice::NotLeading));
        assert_eq!(cluster.nodes[0].leader(), MemberId::new(3), "the process stops when it knows its successor");
        cluster.run();
        assert_eq!(cluster.results(1), successes(200));
        assert_eq!(cluster.nodes[1].store().index().get(), before + 200);
    }
}

#[test]
fn writes_beyond_the_queue_of_the_leader_are_repeated_or_reported() {
    for (level, succeeded) in [(FormatLevel::LEVEL_6, 4), (FormatLevel::CURRENT, 9)] {
        let mut cluster = TestCluster::of_level(level);
        cluster.set_room(0, 0, u64::MAX);
        cluster.put_each(1, 9, &"v".repeat(1 << 20));
        cluster.tick(2);
        assert_eq!(cluster.results(1), []);

        cluster.set_room(0, u64::MAX, u64::MAX);
        cluster.tick(2);
        assert_eq!(cluster.results(1), successes(succeeded));
        assert_eq!(cluster.effects[0].notices.contains(&Notice::ProposalsDropped { count: 5 }), succeeded == 4);
    }
}

#[test]
fn a_write_that_never_fits_fails_at_once_and_alone() {
    // The second time, the proposer becomes the leader, and has reserved no space for the repetition.
    for crashes in [false, true] {
        let mut cluster = TestCluster::of_three();
        (0..3).for_each(|node| cluster.set_room(node, 5000, 5000));
        for (seq, bytes) in [(0, 1), (1, 6000), (2, 1)] {
            cluster.put(1, seq, &format!("/{seq}"), &"v".repeat(bytes), None);
        }
        if crashes {
            cluster.crash_leader();
        }
        cluster.run();

        let refusal = Some(ProposalFailure::NoRoomAtLeader);
        assert_eq!(cluster.results(1), [(1, refusal), (0, None), (2, None)]);
        assert_eq!(cluster.value(1, "/1"), None);
    }
}

#[test]
fn the_last_message_is_repeated_without_further_writes() {
    let mut cluster = TestCluster::of_three();
    cluster.put_each(1, 1, "v");
    cluster.messages.clear();
    cluster.tick(1);
    assert_eq!(cluster.results(1), successes(1));
}

#[test]
fn a_follower_keeps_its_own_proposals_only_until_the_timeout() {
    let mut cluster = TestCluster::of_three();
    let before = cluster.nodes[0].applied().get();
    cluster.isolated.push(1);
    for ticks in [5, cluster.nodes[1].config().request_timeout_ticks - 4] {
        cluster.nodes[1].shared.propose(Command::Expire { limit: 0 });
        cluster.run();
        cluster.tick(ticks as usize);
    }

    cluster.isolated.pop();
    cluster.tick(2);
    assert_eq!(cluster.nodes[0].applied().get(), before + 1);
}

#[test]
fn a_restarted_proposer_is_not_mistaken_for_its_earlier_process() {
    let mut cluster = TestCluster::of_three();
    for _ in 0..2 {
        cluster.put_each(1, 3, "v");
        cluster.run();
        assert_eq!(cluster.results(1), successes(3));

        cluster.nodes[1] = start(config(2), &cluster.disks[1], UnixNanos::new(1));
        cluster.tick(2);
    }
}

#[test]
fn writes_are_not_repeated_after_their_clients_have_left_or_got_an_error() {
    let mut cluster = TestCluster::of_three();
    cluster.isolated.push(1);
    cluster.put(1, 0, "/late", "v", None);
    cluster.tick(40);
    cluster.put(1, 1, "/left", "v", None);
    cluster.put(1, 2, "/waits", "v", None);
    cluster.input(1, Input::Deadline { token: token(1), at: Duration::ZERO });
    cluster.tick(40);

    cluster.isolated.pop();
    cluster.tick(2);
    let timeout = Some(ProposalFailure::Timeout);
    assert_eq!(cluster.results(1), [(0, timeout.clone()), (1, timeout), (2, None)]);
    assert_eq!(["/late", "/left"].map(|path| cluster.value(0, path)), [None, None]);
    assert_eq!(cluster.nodes[1].write_bytes_outstanding(), 0);
}

#[test]
fn requests_that_wait_for_a_leader_are_not_sent_after_their_deadlines() {
    for level in [FormatLevel::LEVEL_6, FormatLevel::CURRENT] {
        let mut cluster = TestCluster::of_level(level);
        cluster.isolated.push(1);
        cluster.tick(25);
        assert!(!cluster.nodes[1].has_leader());

        for (seq, seconds) in [(0, 1), (1, 3), (2, 3)] {
            cluster.put(1, seq, &format!("/{seq}"), "v", None);
            cluster.input(1, Input::Deadline { token: token(seq), at: Duration::from_secs(seconds) });
        }
        cluster.input(1, Input::Members { token: token(3), change: MemberChange::Remove(MemberId::new(3)) });
        for seq in [1, 3] {
            cluster.input(1, Input::Deadline { token: token(seq), at: Duration::ZERO });
        }
        cluster.input(1, Input::Uptime(Duration::from_secs(2)));

        cluster.isolated.pop();
        cluster.tick(2);
        let timeout = Some(ProposalFailure::Timeout);
        assert_eq!(cluster.results(1), [(0, timeout.clone()), (1, timeout.clone()), (3, timeout), (2, None)]);
        assert_eq!(["/0", "/1"].map(|path| cluster.value(0, path)), [None, None]);
        assert_eq!(cluster.nodes[0].members().iter().count(), 3);
    }
}

#[test]
fn the_decision_of_a_former_leader_is_not_repeated() {
    let mut cluster = TestCluster::of_three();
    cluster.nodes[0].shared.propose(Command::ClusterVersion("9.0.0"));
    cluster.crash_leader();
    cluster.isolated.pop();
    cluster.tick(3);
    assert_eq!((cluster.nodes[0].leader(), cluster.nodes[0].cluster_version()), (MemberId::new(2), "3.4.0"));
}

#[test]
fn only_renewals_are_repeated_after_a_snapshot() {
    let mut cluster = TestCluster::of_three();
    cluster.put(2, 0, "/a", "v", None);
    let command = Command::V3(Write::LeaseRenew { id: LeaseId::new(1) });
    cluster.input(2, Input::Propose { token: token(1), command });
    cluster.poll(2);

    let term = cluster.nodes[2].term();
    cluster.nodes[2].shared.machine.proposals.skip_entries(term);
    cluster.crash_leader();
    assert_eq!(cluster.results(2), [(1, None)]);
}

#[test]
fn reads_and_membership_changes_survive_a_crash_without_a_tick() {
    let mut cluster = TestCluster::of_three();
    let term = cluster.nodes[0].term();
    for node in [1, 2] {
        cluster.input(node, Input::LinearRead { token: token(0) });
    }
    cluster.change(2, 1, MemberChange::Add(newcomer(4)));
    cluster.crash_leader();

    assert_eq!(cluster.nodes[1].term(), term.next(), "one election, without a split vote");
    assert_eq!(cluster.member_responses(2), [(1, Ok(()))]);
    assert!(cluster.effects[1..].iter().all(|effects| effects.reads_ready == [token(0)]));
}

#[test]
fn a_read_is_repeated_on_a_new_connection() {
    let mut cluster = TestCluster::of_three();
    cluster.input(1, Input::LinearRead { token: token(0) });
    cluster.poll(1);
    cluster.messages.clear();
    cluster.connect();
    assert_eq!(cluster.effects[1].reads_ready, [token(0)]);
}

#[test]
fn the_longer_log_wins_whichever_follower_notices_the_crash_first() {
    for order in [[1, 2], [2, 1]] {
        let mut cluster = TestCluster::of_three();
        cluster.isolated = vec![1];
        cluster.put_each(0, 1, "v");
        cluster.run();

        cluster.isolated = vec![0];
        for node in order {
            cluster.input(node, LEADER_GONE);
            cluster.run();
        }
        assert!(cluster.nodes[2].is_leader(), "{order:?}");
    }
}

#[test]
fn a_lost_request_for_a_vote_costs_one_tick() {
    for kind in [MessageType::MsgRequestPreVote, MessageType::MsgRequestVote] {
        let mut cluster = TestCluster::of_three();
        cluster.isolated.push(0);
        (1..3).for_each(|node| cluster.input(node, LEADER_GONE));
        cluster.run_until(|cluster| cluster.messages.iter().any(|message| message.get_msg_type() == kind));
        cluster.messages.clear();
        cluster.tick(1);
        assert!(cluster.nodes[1].is_leader(), "{kind:?}");
    }
}

#[test]
fn one_follower_that_misses_the_leader_causes_no_election() {
    let mut cluster = TestCluster::of_three();
    let term = cluster.nodes[0].term();
    for _ in 0..30 {
        cluster.input(1, LEADER_GONE);
        cluster.run();
        assert!(!cluster.nodes[1].has_leader());
        cluster.tick(1);
    }
    assert!(cluster.nodes.iter().all(|node| (node.leader(), node.term()) == (MemberId::new(1), term)));
}

#[test]
fn a_leader_is_expected_for_one_timeout_while_a_majority_is_present() {
    let mut cluster = TestCluster::of_three();
    cluster.isolated = vec![0, 1];
    for (node, absent) in [(1, vec![1, 3]), (2, vec![1])] {
        cluster.input(node, LEADER_GONE);
        cluster.input(node, Input::PeersAbsent { members: absent.into_iter().map(MemberId::new).collect() });
    }
    assert!(!cluster.nodes[1].expects_leader());

    cluster.tick(10);
    assert!(cluster.nodes[2].expects_leader());
    cluster.tick(1);
    assert!(!cluster.nodes[2].expects_leader());
}

#[test]
fn a_crowd_of_writes_waits_for_the_first_leader() {
    let mut cluster = TestCluster::new(3);
    (0..17_000).for_each(|seq| cluster.put(1, seq, "/a", "v", None));
    cluster.run();
    assert_eq!(cluster.results(1), []);

    cluster.input(0, Input::Campaign);
    cluster.run();
    assert!(cluster.results(1).into_iter().eq((0..17_000).map(|seq| (seq, None))));
}
