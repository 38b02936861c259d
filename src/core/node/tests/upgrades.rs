//! Members of different versions in one cluster. Older members have a lower format level, and stop at entries that they can't
//! read. Members below level 3 don't announce their level.

use ringd_storage::payload::client::{Client, TraceId};
use ringd_storage::payload::v3::{DeleteRange, KeyRange, Op, Put, Txn, Write};

use super::*;
use crate::state::install::StateLoader;

const LEVEL_1: FormatLevel = FormatLevel::LEVEL_1;
const LEVEL_2: FormatLevel = FormatLevel::LEVEL_2;
const CURRENT: FormatLevel = FormatLevel::CURRENT;

impl TestCluster {
    /// Restarts the nodes as versions with these levels. Node 0 becomes the leader.
    pub(super) fn restart_as(&mut self, levels: &[FormatLevel]) {
        for (node, level) in levels.iter().enumerate() {
            self.replace(node, *level);
        }
        self.connect();
        self.input(0, Input::Campaign);
        self.run();
        assert!(self.nodes[0].is_leader());
        self.tick(1);
    }

    fn replace(&mut self, node: usize, level: FormatLevel) {
        let config = NodeConfig { format_level: level, learners_max: 2, ..config(node as u64 + 1) };
        self.nodes[node] = start(config, &self.disks[node], self.now);
        self.effects[node] = Effects::default();
    }

    /// Connects all nodes that aren't isolated, and adds the levels that older versions don't announce, as the shell does.
    pub(super) fn connect(&mut self) {
        let connected: Vec<usize> = (0..self.nodes.len()).filter(|node| !self.isolated.contains(node)).collect();
        for &from in &connected {
            for &to in connected.iter().filter(|to| **to != from) {
                let mut standing = self.nodes[from].standing(MemberId::new(to as u64 + 1));
                standing.format_level.get_or_insert(self.nodes[from].config().format_level);
                self.input(to, Input::PeerStanding { member: MemberId::new(from as u64 + 1), standing });
            }
        }
        self.run();
    }

    /// Writes through both APIs of a member. Returns the reason if the v3 write was refused.
    fn write_both(&mut self, node: usize) -> Option<String> {
        self.put(node, 1, "/a", "1", None);
        self.run();
        assert!(matches!(&self.responses(node)[..], [ProposalResponse { outcome: ProposalOutcome::V2(Ok(_)), .. }]));
        self.write_v3(node)
    }

    fn write_v3(&mut self, node: usize) -> Option<String> {
        let command = Command::V3(Write::Put(Put::new(b"k", b"v")));
        self.input(node, Input::Propose { token: token(2), command });
        self.run();
        match &self.responses(node)[..] {
            [ProposalResponse { outcome: ProposalOutcome::V3(Ok(_)), .. }] => None,
            [ProposalResponse { outcome: ProposalOutcome::Failed(ProposalFailure::Unsupported(why)), .. }] => {
                Some(why.to_string())
            }
            responses => panic!("{} answers, or another outcome", responses.len()),
        }
    }

    fn levels(&self) -> Vec<u32> {
        self.nodes.iter().map(|node| node.format_level().get()).collect()
    }
}

#[test]
fn the_v3_api_is_available_when_all_members_support_it() {
    let mut cluster = TestCluster::new(3);
    cluster.restart_as(&[LEVEL_1; 3]);
    for replaced in 0..3 {
        cluster.replace(replaced, CURRENT);
        cluster.connect();
        cluster.tick(30);
        for node in 0..=replaced {
            let rejection = cluster.write_both(node);
            if replaced == 2 {
                assert_eq!(rejection, None);
                continue;
            }
            let why = rejection.expect("an old member is present");
            assert!(why.contains("member n") && why.contains("older version") && why.contains("upgrade it"), "{why}");
        }
        cluster.put(2, 7, "/by-old", "1", None);
        cluster.run();
        assert_eq!(cluster.responses(2).len(), 1);
    }
    assert_eq!(cluster.levels(), [CURRENT.get(); 3]);
}

#[test]
fn v3_writes_are_possible_during_an_upgrade_from_level_2() {
    for has_v3_data in [true, false] {
        let mut cluster = TestCluster::new(3);
        cluster.restart_as(&[LEVEL_2; 3]);
        if has_v3_data {
            assert_eq!(cluster.write_v3(1), None);
        }
        for replaced in 0..3 {
            cluster.replace(replaced, CURRENT);
            cluster.connect();
            cluster.tick(30);
            for node in 0..3 {
                assert_eq!(cluster.write_both(node), None, "node {node} after node {replaced} was replaced");
            }
        }
        assert_eq!(cluster.levels(), [CURRENT.get(); 3]);
    }
}

#[test]
fn the_level_does_not_fall_after_restarts_or_failures_of_members() {
    let mut cluster = TestCluster::with_leader(3);
    cluster.tick(1);
    assert_eq!(cluster.levels(), [CURRENT.get(); 3]);
    (0..3).for_each(|node| cluster.replace(node, CURRENT));
    cluster.isolated = vec![2];
    cluster.tick(30);
    let leader = cluster.nodes.iter().position(Node::is_leader).expect("two of three elect a leader");
    assert_eq!(cluster.write_v3(leader), None, "node 2 was not reachable since the restart");
    assert_eq!(cluster.nodes[0].level_above(MemberId::new(3), Some(CURRENT)), None);
    assert_eq!(cluster.nodes[0].level_above(MemberId::new(3), None), Some(CURRENT), "an old member can't come back");
}

#[test]
fn an_old_member_cannot_join_while_a_higher_level_is_being_committed() {
    let mut cluster = TestCluster::new(3);
    cluster.isolated = vec![2];
    cluster.connect();
    cluster.input(0, Input::Campaign);
    cluster.run_until(|cluster| cluster.disks[0].entries.iter().any(|entry| entry.as_ref().index.get() == 5));

    assert_eq!(cluster.levels(), [1; 3]);
    assert_eq!(cluster.nodes[0].level_above(MemberId::new(3), Some(LEVEL_2)), Some(CURRENT));
    assert_eq!(cluster.nodes[0].level_above(MemberId::new(3), Some(CURRENT)), None);
}

#[test]
fn a_member_that_was_down_during_the_upgrade_delays_it() {
    let mut cluster = TestCluster::new(3);
    cluster.restart_as(&[LEVEL_1; 3]);
    cluster.isolated = vec![2];
    (0..2).for_each(|node| cluster.replace(node, CURRENT));
    cluster.connect();
    cluster.tick(30);
    let leader = cluster.nodes.iter().position(Node::is_leader).expect("two of three elect a leader");
    let why = cluster.write_both(leader).expect("the version of a member is unknown");
    assert!(why.contains("member n3 (3) has not been reached"), "{why}");
    cluster.input(leader, Input::Members { token: token(5), change: MemberChange::Remove(MemberId::new(3)) });
    cluster.run();
    assert_eq!(cluster.responses(leader).len(), 1);
    cluster.tick(1);
    assert_eq!(cluster.write_v3(leader), None, "member 3 was removed");
}

#[test]
fn a_removed_member_applies_nothing_after_an_entry_that_it_cannot_read() {
    let mut cluster = TestCluster::new(3);
    cluster.restart_as(&[CURRENT, CURRENT, LEVEL_1]);
    cluster.isolated = vec![2];
    cluster.change(0, 5, MemberChange::Remove(MemberId::new(3)));
    cluster.run();
    cluster.tick(1);
    assert_eq!(cluster.member_responses(0), [(5, Ok(()))]);
    assert_eq!(cluster.write_v3(0), None);
    // The removed member receives its removal, the higher format level and the write at once.
    let log = &cluster.disks[0].entries;
    let known = cluster.disks[2].entries.last().expect("an entry");
    let (term, commit) = (cluster.nodes[0].term().get(), log.last().expect("an entry").index.get());
    let (index, log_term) = (known.index.get(), known.term.get());
    let mut append = PeerMessage { from: 1, to: 3, term, index, log_term, commit, ..PeerMessage::default() };
    append.set_msg_type(MessageType::MsgAppend);
    let missing = log.iter().filter(|entry| entry.index > known.index);
    append.set_entries(missing.map(|entry| entry_from_record(entry.as_ref())).collect::<Vec<_>>().into());
    cluster.input(2, Input::Peer(append));
    cluster.run();
    cluster.tick(1);
    let notices = &cluster.effects[2].notices;
    let stops = notices.iter().filter(|notice| matches!(notice, Notice::Removed | Notice::CanStop));
    assert_eq!(stops.collect::<Vec<_>>(), [&Notice::Removed, &Notice::CanStop]);
}

#[test]
fn a_leader_drops_forwarded_proposals_that_a_member_cannot_read() {
    let mut cluster = TestCluster::new(3);
    cluster.restart_as(&[CURRENT, LEVEL_2, LEVEL_1]);
    let command = Command::V3(Write::Put(Put::new(b"k", b"v")));
    cluster.input(1, Input::Propose { token: token(2), command });
    cluster.tick(3);
    assert!(cluster.responses(1).is_empty() && cluster.nodes.iter().all(|node| node.mvcc().keys() == 0));
    cluster.replace(2, CURRENT);
    cluster.connect();
    cluster.tick(30);
    assert_eq!(cluster.write_v3(1), None);
}

#[test]
fn manually_promoted_learners_need_the_upgrade_of_all_members() {
    let mut cluster = TestCluster::new(3);
    cluster.restart_as(&[CURRENT, CURRENT, LEVEL_1]);
    for change in [MemberChange::AddLearner(newcomer(4)), MemberChange::Promote(MemberId::new(4))] {
        cluster.input(0, Input::Members { token: token(5), change });
        cluster.run();
        let responses = cluster.responses(0);
        assert!(matches!(
            &responses[..],
            [ProposalResponse { outcome: ProposalOutcome::Failed(ProposalFailure::Unsupported(_)), .. }]
        ));
    }
}

#[test]
fn several_manually_promoted_learners_need_the_upgrade_of_all_members() {
    let rejection = Err(MemberRejection::TooManyLearners);
    for (level, expected) in
        [(FormatLevel::LEVEL_3, [Ok(()), rejection, rejection]), (FormatLevel::LEVEL_4, [Ok(()), Ok(()), rejection])]
    {
        let mut cluster = TestCluster::new(3);
        cluster.restart_as(&[CURRENT, CURRENT, level]);
        // The learners never start.
        cluster.isolated = vec![3, 4, 5];
        let results = [4, 5, 6].map(|id| {
            let change = MemberChange::AddLearner(newcomer(id));
            cluster.input(1, Input::Members { token: token(5), change });
            cluster.run();
            cluster.tick(1);
            match &cluster.responses(1)[..] {
                [ProposalResponse { outcome: ProposalOutcome::Members(result), .. }] => *result,
                responses => panic!("{} answers, or another outcome", responses.len()),
            }
        });
        assert_eq!(results, expected, "level {level}");
        assert!(cluster.nodes.iter().all(|node| node.members().learners().eq(cluster.nodes[0].members().learners())));
    }
}

#[test]
fn a_snapshot_contains_the_level_only_if_all_members_can_read_it() {
    for (levels, expected) in [([CURRENT; 1], CURRENT.get()), ([LEVEL_2; 1], 1)] {
        let mut cluster = TestCluster::new(1);
        cluster.restart_as(&levels);
        assert_eq!(cluster.levels(), [expected]);
        let (items, _) = capture(&mut cluster.nodes[0]);
        let mut reader = StateLoader::new(&StoreOptions::default());
        items.iter().for_each(|(key, value)| reader.item(key, value).unwrap());
        assert_eq!(reader.finish().unwrap().format_level.get(), expected);
    }
}

#[test]
fn nested_transactions_need_what_their_operations_need() {
    let put = || Op::Put(Put::new(b"k", b"v"));
    let inner = Txn { success: vec![put()], ..Txn::default() };
    let outer = Txn { failure: vec![put(), Op::Txn(inner)], ..Txn::default() };
    assert_eq!(Command::V3(Write::Txn(outer)).format_level(), LEVEL_2);
    // Older members refuse transactions that delete a key in one branch and put the same key in the other.
    for (end, level) in
        [(&b""[..], LEVEL_2), (b"k", LEVEL_2), (b"l", FormatLevel::LEVEL_4), (b"\0", FormatLevel::LEVEL_4)]
    {
        let delete = Op::DeleteRange(DeleteRange { range: KeyRange { key: b"a", end }, prev_kv: false });
        let inner = Txn { success: vec![delete], failure: vec![put()], ..Txn::default() };
        let outer = Txn { failure: vec![Op::Txn(inner)], ..Txn::default() };
        assert_eq!(Command::V3(Write::Txn(outer)).format_level(), level, "{end:?}");
    }
    assert_eq!(Command::raise_format_level(LEVEL_2).format_level(), LEVEL_2);
    assert_eq!(Command::raise_format_level(CURRENT).format_level(), CURRENT);
}

#[test]
fn traces_are_recorded_when_all_members_can_read_them() {
    let client = Client { user: "al", program: "curl", trace: TraceId::new([7; 16]), ..Client::default() };
    let mut cluster = TestCluster::new(3);
    cluster.restart_as(&[FormatLevel::LEVEL_3; 3]);
    for replaced in 0..3 {
        cluster.replace(replaced, CURRENT);
        cluster.connect();
        cluster.tick(30);
        for node in 0..=replaced {
            let mut context = Vec::new();
            client.encode_into(&mut context);
            cluster.input(node, Input::Sender { client: context.into() });
            assert_eq!(cluster.write_v3(node), None);
            let expected = Client { trace: client.trace.filter(|_| replaced == 2), ..client };
            for disk in &cluster.disks {
                let entry = disk.entries.last().expect("an entry");
                assert_eq!(
                    Client::decode(&entry.context),
                    Some(expected),
                    "node {node}, after node {replaced} was replaced"
                );
            }
        }
    }
}

/// While an older member is present, keys expire with `Command::Expire`. This command names no keys, and removes those with the
/// earliest deadlines. So the leader must not propose it while a pending write gives another key an earlier deadline.
#[test]
fn keys_do_not_expire_in_place_of_others_while_an_older_member_is_present() {
    let mut cluster = TestCluster::new(1);
    cluster.restart_as(&[LEVEL_2]);
    let now = cluster.now;
    // The first key comes from a member whose clock is ten seconds ahead.
    cluster.now = now.plus_seconds(10);
    cluster.put(0, 1, "/first", "1", Some(now.plus_seconds(11)));
    cluster.run();
    cluster.now = now;
    cluster.tick(8);
    cluster.stalled = vec![0];
    cluster.put(0, 2, "/second", "2", Some(now.plus_seconds(8)));
    cluster.run();
    cluster.tick(20);
    cluster.stalled.clear();
    cluster.run();
    assert_eq!(cluster.value(0, "/second").as_deref(), Some("2"), "expired after two of seven seconds");
    cluster.tick(90);
    assert_eq!((cluster.value(0, "/first"), cluster.value(0, "/second")), (None, None));
}

#[test]
fn a_leader_that_was_paused_and_replaced_expires_no_keys_of_its_successor() {
    let mut cluster = TestCluster::new(3);
    cluster.restart_as(&[LEVEL_2, LEVEL_2, LEVEL_2]);
    let now = cluster.now;
    cluster.put(0, 1, "/first", "1", Some(now.plus_seconds(1)));
    cluster.run();
    cluster.tick(8);
    // Node 0 is paused until another leader has expired the key.
    cluster.isolated = vec![0];
    for _ in 0..60 {
        for node in [1, 2] {
            cluster.input(node, Input::Tick);
        }
        cluster.run();
    }
    let leader = if cluster.nodes[1].is_leader() { 1 } else { 2 };
    assert_eq!(cluster.value(leader, "/first"), None);
    // This key comes from a member whose clock is an hour behind.
    cluster.now = UnixNanos::new(now.get() - 3600 * 1000 * MILLI);
    cluster.put(leader, 2, "/second", "2", Some(cluster.now.plus_seconds(100)));
    cluster.run();
    cluster.now = now;
    cluster.isolated.clear();
    for _ in 0..8 {
        cluster.input(0, Input::Tick);
    }
    cluster.input(leader, Input::Tick);
    cluster.poll(leader);
    for message in std::mem::take(&mut cluster.messages) {
        cluster.input(message.to as usize - 1, Input::Peer(message));
    }
    cluster.tick(5);
    assert!(!cluster.nodes[0].is_leader());
    assert_eq!(cluster.value(leader, "/second").as_deref(), Some("2"));
}
