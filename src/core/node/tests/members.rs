//! Membership changes.

use ringd_storage::payload::codec;

use super::*;
use crate::raft::entries::{ChangeAction, change_entry, first_append};

pub(super) fn newcomer(id: u64) -> Member {
    Member {
        id: MemberId::new(id),
        name: String::new(),
        peer_urls: vec![format!("http://127.0.0.1:{id}")],
        client_urls: Vec::new(),
    }
}

impl TestCluster {
    /// Creates a cluster of three members. Two further members can be added, but never start.
    pub(super) fn of_three() -> Self {
        let mut cluster = Self::with_leader(3);
        cluster.isolated = vec![3, 4];
        cluster.tick(3);
        cluster
    }

    pub(super) fn change(&mut self, node: usize, seq: u32, change: MemberChange) {
        self.input(node, Input::Members { token: token(seq), change });
    }

    pub(super) fn member_responses(&mut self, node: usize) -> Vec<(u32, Result<(), MemberRejection>)> {
        let responses = self.responses(node).into_iter();
        responses
            .map(|response| match response.outcome {
                ProposalOutcome::Members(result) => (response.token.seq, result),
                _ => panic!("another outcome"),
            })
            .collect()
    }
}

#[test]
fn members_are_added_updated_and_removed_permanently() {
    let mut cluster = TestCluster::of_three();
    let before = cluster.nodes[0].store().index().get();
    cluster.change(0, 1, MemberChange::Add(newcomer(4)));
    cluster.run();
    assert_eq!(cluster.member_responses(0), [(1, Ok(()))]);
    cluster.tick(2);
    for node in &cluster.nodes[..3] {
        assert_eq!(node.members().get(MemberId::new(4)), Some(&newcomer(4)));
    }
    let update = || MemberChange::Update { id: MemberId::new(4), peer_urls: vec!["http://127.0.0.1:44".to_owned()] };
    cluster.change(0, 2, update());
    cluster.run();
    assert_eq!(cluster.member_responses(0), [(2, Ok(()))]);
    assert_eq!(cluster.nodes[0].members().get(MemberId::new(4)).unwrap().peer_urls, ["http://127.0.0.1:44"]);
    cluster.change(0, 3, MemberChange::Remove(MemberId::new(4)));
    cluster.run();
    assert_eq!(cluster.member_responses(0), [(3, Ok(()))]);
    assert_eq!(cluster.nodes[0].store().index().get(), before + 4, "one index for each change, and two for a removal");
    cluster.change(0, 4, MemberChange::Remove(MemberId::new(4)));
    cluster.change(0, 5, update());
    cluster.change(0, 6, MemberChange::Remove(MemberId::new(99)));
    cluster.run();
    let mut responses = cluster.member_responses(0);
    responses.sort_by_key(|response| response.0);
    let (removed, unknown) = (Err(MemberRejection::IdRemoved), Err(MemberRejection::IdNotFound));
    assert_eq!(responses, [(4, removed), (5, removed), (6, unknown)]);
    let (items, _) = capture(&mut cluster.nodes[0]);
    assert!(items.contains_key(&[&[ItemClass::RemovedMember as u8][..], &4u64.to_be_bytes()].concat()));
}

#[test]
fn simultaneous_changes_are_applied_in_order() {
    let mut cluster = TestCluster::of_three();
    cluster.change(0, 1, MemberChange::Add(newcomer(4)));
    cluster.change(0, 2, MemberChange::Add(newcomer(4)));
    cluster.change(0, 3, MemberChange::Remove(MemberId::new(4)));
    cluster.put(0, 4, "/a", "1", None);
    cluster.run();
    cluster.tick(2);
    let responses = cluster.responses(0);
    let seqs: Vec<u32> = responses.iter().map(|response| response.token.seq).collect();
    assert_eq!(responses.len(), 4, "each request has one answer: {seqs:?}");
    for response in responses {
        match (response.token.seq, response.outcome) {
            (1 | 3, ProposalOutcome::Members(Ok(())))
            | (2, ProposalOutcome::Members(Err(MemberRejection::IdExists)))
            | (4, ProposalOutcome::V2(Ok(_))) => {}
            (seq, _) => panic!("the wrong answer for {seq}"),
        }
    }
    assert_eq!(cluster.nodes[0].members().len(), 3);
}

#[test]
fn a_follower_accepts_membership_changes() {
    let mut cluster = TestCluster::of_three();
    cluster.change(1, 1, MemberChange::Add(newcomer(4)));
    cluster.run();
    cluster.tick(2);
    assert_eq!(cluster.member_responses(1), [(1, Ok(()))]);
    assert_eq!(cluster.nodes[2].members().len(), 4);
}

#[test]
fn a_second_member_that_has_not_started_blocks_the_quorum() {
    let mut cluster = TestCluster::with_leader(1);
    cluster.isolated = vec![1];
    cluster.tick(1);
    cluster.change(0, 1, MemberChange::Add(newcomer(2)));
    cluster.run();
    assert_eq!(cluster.member_responses(0), [(1, Ok(()))]);
    cluster.put(0, 2, "/a", "1", None);
    cluster.change(0, 3, MemberChange::Remove(MemberId::new(2)));
    cluster.change(0, 4, MemberChange::Remove(MemberId::new(2)));
    cluster.tick(80);
    let responses = cluster.responses(0);
    assert_eq!(responses.len(), 3);
    for response in &responses {
        assert!(matches!(response.outcome, ProposalOutcome::Failed(ProposalFailure::Timeout)), "{:?}", response.token);
    }
    assert_eq!(cluster.nodes[0].leader(), MemberId::default(), "no leader without a quorum");
    cluster.change(0, 5, MemberChange::Add(newcomer(3)));
    cluster.tick(80);
    assert_eq!(cluster.responses(0).len(), 1, "a change that was never proposed times out");
}

#[test]
fn the_strict_check_can_be_disabled() {
    for (strict_reconfig_check, result) in [(true, Err(MemberRejection::NotEnoughStarted)), (false, Ok(()))] {
        let mut cluster = TestCluster::new(2);
        for (index, node) in cluster.nodes.iter_mut().enumerate() {
            let config = NodeConfig { strict_reconfig_check, ..config(index as u64 + 1) };
            *node = start(config, &cluster.disks[index], cluster.now);
        }
        cluster.run();
        cluster.input(0, Input::Campaign);
        cluster.run();
        cluster.tick(3);
        // The new members never start. With the second one, only two of four members have started.
        cluster.isolated = vec![2, 3];
        for (seq, id) in [(1, 3), (2, 4)] {
            cluster.change(0, seq, MemberChange::Add(newcomer(id)));
            cluster.run();
            cluster.tick(1);
        }
        assert_eq!(cluster.member_responses(0), [(1, Ok(())), (2, result)]);
    }
}

#[test]
fn a_learner_is_promoted_at_a_clients_request_when_it_has_caught_up() {
    let (mut cluster, id) = (TestCluster::of_three(), MemberId::new(4));
    let mut requests = 0;
    let mut request = |cluster: &mut TestCluster, node, change| {
        requests += 1;
        cluster.change(node, requests, change);
        cluster.run();
        cluster.tick(1);
        let responses = cluster.member_responses(node);
        assert_eq!(responses.len(), 1);
        responses[0].1
    };
    assert_eq!(request(&mut cluster, 1, MemberChange::AddLearner(newcomer(4))), Ok(()));
    for node in 0..3 {
        let rejection = request(&mut cluster, node, MemberChange::Promote(id));
        assert_eq!(rejection, Err(MemberRejection::NotInSync), "answer of node {node}");
        assert_eq!(
            request(&mut cluster, node, MemberChange::AddLearner(newcomer(5))),
            Err(MemberRejection::TooManyLearners)
        );
    }
    let (items, _) = capture(&mut cluster.nodes[2]);
    assert!(items.contains_key(&[&[ItemClass::Learner as u8][..], &4u64.to_be_bytes()].concat()));

    cluster.nodes.push(start(config(4), &MemberLog::default(), cluster.now));
    cluster.disks.push(MemberLog::default());
    cluster.effects.push(Effects::default());
    cluster.isolated = vec![4];
    cluster.tick(30);
    assert!(cluster.nodes[3].applied() == cluster.nodes[0].applied() && cluster.nodes[3].is_learner());
    assert_eq!(request(&mut cluster, 2, MemberChange::Promote(id)), Ok(()));
    assert!(cluster.nodes.iter().all(|node| node.is_voter(id) && !node.members().stays_learner(id)));
    assert_eq!(request(&mut cluster, 2, MemberChange::Promote(id)), Err(MemberRejection::NotLearner));
}

impl TestCluster {
    /// Creates a cluster whose leader, node 0, has removed itself. Node 1 has the entry with the removal but doesn't know that
    /// the entry is committed. Node 2 doesn't have the entry.
    fn with_removed_leader() -> Self {
        let mut cluster = Self::with_leader(3);
        cluster.tick(3);
        (cluster.isolated, cluster.stalled) = (vec![2], vec![0]);
        cluster.change(0, 1, MemberChange::Remove(MemberId::new(1)));
        cluster.run();
        assert!(cluster.member_responses(0).is_empty(), "the leader has not synced the entry");
        (cluster.isolated, cluster.stalled) = (vec![1, 2], Vec::new());
        cluster.run();
        assert_eq!(cluster.member_responses(0), [(1, Ok(()))]);
        assert!(cluster.effects[0].notices.contains(&Notice::Removed));
        cluster
    }

    /// Restarts nodes 1 and 2. The log of the node `truncated` may lack entries. Node 0 is reachable unless `has_left` is set.
    fn restart_others(&mut self, truncated: usize, has_left: bool) {
        for node in [1, 2] {
            let disk = self.disks[node].clone();
            self.nodes[node] = start_as(config(node as u64 + 1), &disk, self.now, node == truncated);
            self.effects[node] = Effects::default();
        }
        self.isolated.retain(|node| has_left && *node == 0);
        for _ in 0..60 {
            self.tick(1);
            self.connect();
        }
    }
}

#[test]
fn a_removed_leader_stops_when_the_others_know_of_the_removal() {
    let mut cluster = TestCluster::with_removed_leader();
    cluster.tick(40);
    cluster.connect();
    assert!(!cluster.effects[0].notices.contains(&Notice::CanStop), "no other member knows of the removal");
    cluster.restart_others(2, false);
    assert!(cluster.effects[0].notices.contains(&Notice::CanStop), "both know of the removal");
    cluster.isolated = vec![0];
    cluster.put(1, 2, "/a", "1", None);
    cluster.tick(3);
    assert_eq!(cluster.responses(1).len(), 1, "the remaining members don't need the removed one");
}

#[test]
fn entries_that_only_a_removed_member_has_do_not_block_elections() {
    let mut cluster = TestCluster::with_removed_leader();
    // Node 1 is the leader for a moment, and sends an entry that node 1 loses because the process ends before the sync.
    let last = cluster.disks[0].entries.last().expect("the removal").clone();
    let (term, index) = (cluster.nodes[0].term().get() + 1, last.index.get());
    let mut append = PeerMessage { from: 2, to: 1, term, index, log_term: last.term.get(), ..PeerMessage::default() };
    append.set_msg_type(MessageType::MsgAppend);
    append.set_entries(vec![RaftEntry { index: index + 1, term, ..RaftEntry::default() }].into());
    cluster.input(0, Input::Peer(append));
    cluster.run();
    assert_eq!(cluster.disks[0].entries.last().map(|entry| entry.index.get()), Some(index + 1));
    cluster.restart_others(1, false);
    assert!((1..3).any(|node| cluster.nodes[node].is_leader()), "the members wait for a log that can't be elected");
    assert!(cluster.effects[0].notices.contains(&Notice::CanStop), "both know of the removal");
}

#[test]
fn a_member_that_has_lost_a_removal_learns_it_from_vote_requests() {
    let mut cluster = TestCluster::with_leader(3);
    cluster.tick(3);
    cluster.change(0, 1, MemberChange::Remove(MemberId::new(1)));
    cluster.run();
    cluster.tick(20);
    cluster.connect();
    assert!(cluster.effects[0].notices.contains(&Notice::CanStop), "both know of the removal");
    // The removed member has left. The new leader has the longest log, but loses the commit index.
    let leader = (1..3).find(|node| cluster.nodes[*node].is_leader()).expect("a new leader");
    cluster.isolated = vec![0, 3 - leader];
    cluster.put(leader, 2, "/a", "1", None);
    cluster.run();
    cluster.disks[leader].hard_state.commit = RaftIndex::new(3);
    cluster.restart_others(leader, true);
    assert!((1..3).any(|node| cluster.nodes[node].is_leader()), "the members wait for one that has left");
}

#[test]
fn a_removed_leader_without_connections_stops_after_a_limited_time() {
    let mut cluster = TestCluster::with_removed_leader();
    cluster.tick(299);
    assert!(!cluster.effects[0].notices.contains(&Notice::CanStop));
    cluster.tick(1);
    assert!(cluster.effects[0].notices.contains(&Notice::CanStop));
}

#[test]
fn the_commit_index_is_written_after_a_membership_change() {
    let mut cluster = TestCluster::of_three();
    cluster.change(0, 1, MemberChange::Remove(MemberId::new(3)));
    cluster.run();
    cluster.tick(1);
    for node in 0..2 {
        let state = &cluster.disks[node].hard_state;
        assert_eq!(
            state.commit,
            cluster.nodes[node].applied(),
            "node {node} would need the removed member for its quorum"
        );
    }
}

#[test]
fn an_only_voter_sends_no_messages_before_its_new_term_is_durable() {
    let now = UnixNanos::new(1_700_000_000_000 * MILLI);
    let mut disk = MemberLog::default();
    disk.append(&bootstrap_log(&members(1)));
    let mut context = Vec::new();
    codec::encode_into(&newcomer(2).record(), &mut context);
    let index = disk.entries.last().expect("the log of a new cluster").index.next();
    let learner = change_entry(index, Term::new(1), MemberId::new(2), ChangeAction::Learner, context);
    disk.append(&first_append(vec![learner], Term::new(1), index));
    let mut node = start(config(1), &disk, now);
    let mut effects = Effects::default();
    node.poll_effects(now, &mut effects);
    node.handle_input(Input::Campaign, now);
    node.poll_effects(now, &mut effects);
    assert!(node.is_leader() && node.configuration().1 == [MemberId::new(2)]);
    let upto = effects.appends.last().expect("the new term").ready;
    assert!(effects.messages.is_empty(), "a crash could undo the term: {:?}", effects.messages);
    node.handle_input(Input::Persisted { upto }, now);
    node.poll_effects(now, &mut effects);
    let to_learner = |message: &PeerMessage| message.get_msg_type() == MessageType::MsgAppend && message.to == 2;
    assert!(effects.messages.iter().any(to_learner));
}

#[test]
fn a_member_that_may_have_lost_entries_ignores_leaders_after_its_start() {
    let now = UnixNanos::new(1_700_000_000_000 * MILLI);
    let mut disk = MemberLog::default();
    disk.append(&bootstrap_log(&members(3)));
    let mut node = start_as(config(3), &disk, now, true);
    for member in [1, 2].map(MemberId::new) {
        let voters = (1..=3).map(MemberId::new).collect();
        let (last_term, term) = (Term::new(5), Some(Term::new(5)));
        let standing = Standing { last_term, term, past_bootstrap: true, voters, ..Standing::default() };
        node.handle_input(Input::PeerStanding { member, standing }, now);
    }
    // The reports raise the term of this member.
    for _ in 0..2 {
        let mut effects = Effects::default();
        node.poll_effects(now, &mut effects);
        if let Some(append) = effects.appends.last() {
            node.handle_input(Input::Persisted { upto: append.ready }, now);
        }
    }
    let mut answers_leader = || {
        let mut message = PeerMessage { from: 1, to: 3, term: 5, ..PeerMessage::default() };
        message.set_msg_type(MessageType::MsgHeartbeat);
        node.handle_input(Input::Peer(message), now);
        let mut effects = Effects::default();
        node.poll_effects(now, &mut effects);
        let answered = !effects.appends.is_empty() || effects.messages.iter().any(|message| message.to == 1);
        node.handle_input(Input::Tick, now);
        answered
    };
    let ticks = (0..100).take_while(|_| !answers_leader()).count();
    assert_eq!(ticks, 2 * 10 + 1, "election timeouts");
}

/// Member 3 has voted for member 1 in term 6, and has lost the vote with its log.
#[test]
fn a_lost_vote_is_not_repeated() {
    let now = UnixNanos::new(1_700_000_000_000 * MILLI);
    let mut disk = MemberLog::default();
    disk.append(&bootstrap_log(&members(3)));
    let mut node = start_as(config(3), &disk, now, true);
    let end = node.standing(MemberId::new(1));
    for (member, term) in [(1, 6), (2, 5)] {
        let standing = Standing { term: Some(Term::new(term)), past_bootstrap: true, ..end.clone() };
        node.handle_input(Input::PeerStanding { member: MemberId::new(member), standing }, now);
    }
    let mut effects = Effects::default();
    node.poll_effects(now, &mut effects);
    let mut request = PeerMessage { from: 2, to: 3, term: 6, index: end.last_index.get(), ..PeerMessage::default() };
    request.set_msg_type(MessageType::MsgRequestVote);
    request.log_term = end.last_term.get();
    node.handle_input(Input::Peer(request), now);
    for _ in 0..30 {
        node.handle_input(Input::Tick, now);
        node.poll_effects(now, &mut effects);
        if let Some(append) = effects.appends.last() {
            node.handle_input(Input::Persisted { upto: append.ready }, now);
        }
    }
    let grants =
        |message: &&PeerMessage| message.get_msg_type() == MessageType::MsgRequestVoteResponse && !message.reject;
    assert_eq!(effects.messages.iter().filter(grants).count(), 0);
    let requests = effects.messages.iter().filter(|message| message.get_msg_type() == MessageType::MsgRequestPreVote);
    let terms: Vec<u64> = requests.map(|message| message.term).collect();
    assert!(!terms.is_empty() && terms.iter().all(|term| *term == 7), "{terms:?}");
}

/// Node 0 is paused as the leader. Nodes 1 and 2 commit a write without it, and node 1 loses its disk. If node 1 then followed
/// node 0, the two would form a quorum without the write.
#[test]
fn a_member_that_lost_its_disk_ignores_a_leader_that_was_paused() {
    let mut cluster = TestCluster::with_leader(3);
    cluster.run();
    let tick_only = |cluster: &mut TestCluster, nodes: [usize; 2], ticks| {
        for _ in 0..ticks {
            nodes.iter().for_each(|node| cluster.input(*node, Input::Tick));
            cluster.run();
        }
    };
    cluster.isolated = vec![0];
    tick_only(&mut cluster, [1, 2], 40);
    let leader = if cluster.nodes[1].is_leader() { 1 } else { 2 };
    cluster.put(leader, 1, "/a", "new", None);
    cluster.run();
    assert_eq!(cluster.value(leader, "/a").as_deref(), Some("new"));

    let mut disk = MemberLog::default();
    disk.append(&bootstrap_log(&members(3)));
    disk.unsynced.clear();
    cluster.nodes[1] = start_as(config(2), &disk, cluster.now, true);
    (cluster.disks[1], cluster.effects[1]) = (disk, Effects::default());
    // Node 2 is not reachable at first, and reports its log later.
    cluster.isolated = vec![2];
    for reporter in [0, 2] {
        let standing = cluster.nodes[reporter].standing(MemberId::new(2));
        cluster.input(1, Input::PeerStanding { member: MemberId::new(reporter as u64 + 1), standing });
        tick_only(&mut cluster, [1, 1], 15);
        cluster.put(0, 7, "/b", "old", None);
        cluster.run();
        assert!(
            cluster.nodes[0].is_leader() && cluster.value(0, "/b").is_none(),
            "an old leader has committed a write"
        );
    }
    cluster.isolated.clear();
    cluster.tick(60);
    for node in 0..3 {
        assert_eq!(cluster.value(node, "/a").as_deref(), Some("new"));
    }
}

#[test]
fn an_only_member_updates_its_peer_urls_after_a_restore_or_by_force() {
    let old = config(1).peer_urls;
    for (known, forced, moves) in [(old.clone(), false, false), (old, true, true), (Vec::new(), false, true)] {
        let mut cluster = TestCluster::with_leader(1);
        cluster.tick(1);
        cluster.change(0, 1, MemberChange::Update { id: MemberId::new(1), peer_urls: known.clone() });
        cluster.run();
        let index = cluster.nodes[0].store().index().get();
        let here = vec!["http://10.0.0.9:2380".to_owned()];
        let moved = NodeConfig { peer_urls: here.clone(), replace_peer_urls: forced, ..config(1) };
        cluster.nodes[0] = start(moved, &cluster.disks[0], cluster.now);
        cluster.effects[0] = Effects::default();
        cluster.input(0, Input::Campaign);
        cluster.run();
        cluster.tick(20);
        assert!(cluster.effects[0].notices.contains(&Notice::Published));
        let found = &cluster.nodes[0].members().get(MemberId::new(1)).unwrap().peer_urls;
        assert_eq!(found, if moves { &here } else { &known });
        assert_eq!(
            cluster.nodes[0].store().index().get(),
            index + u64::from(moves),
            "one index for a change, and none for a restart"
        );
        // The member doesn't undo later changes by a client.
        cluster.change(0, 2, MemberChange::Update { id: MemberId::new(1), peer_urls: known.clone() });
        cluster.run();
        cluster.tick(2);
        assert_eq!(cluster.nodes[0].members().get(MemberId::new(1)).unwrap().peer_urls, known);
    }
}
