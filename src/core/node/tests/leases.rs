//! Renewals at any member, and the time that counts for a lease.

use ringd_storage::ids::LeaseId;
use ringd_storage::payload::v3::Write;

use super::v3::write;
use super::*;
use crate::v3::{Body, Rejection};

const ID: LeaseId = LeaseId::new(1);

impl TestCluster {
    fn with_lease(ttl: u64) -> Self {
        let mut cluster = Self::of_three();
        write(&mut cluster, 0, 0, Write::LeaseGrant { id: ID, ttl }).unwrap();
        cluster
    }

    fn send(&mut self, node: usize, seq: u32, write: Write<'_>) {
        self.input(node, Input::Propose { token: token(seq), command: Command::V3(write) });
    }

    /// The numbers of the answered renewals with their TTLs.
    fn ttls(&mut self, node: usize) -> Vec<(u32, Result<u64, Rejection>)> {
        let ttl = |ProposalResponse { token, outcome }| match outcome {
            ProposalOutcome::V3(Ok(response)) if let Body::LeaseRenew { ttl } = response.body => {
                Some((token.seq, Ok(ttl)))
            }
            ProposalOutcome::V3(Err(rejection)) => Some((token.seq, Err(rejection))),
            _ => None,
        };
        self.responses(node).into_iter().filter_map(ttl).collect()
    }

    fn renew(&mut self, node: usize) -> Result<u64, Rejection> {
        self.send(node, 9, Write::LeaseRenew { id: ID });
        self.run();
        let [(9, ttl)] = self.ttls(node)[..] else { panic!("node {node} hasn't answered") };
        ttl
    }

    fn last_index(&self) -> RaftIndex {
        self.nodes[0].shared.replica.last_index()
    }

    fn has_lease(&self, node: usize) -> bool {
        self.nodes[node].mvcc().lease(ID).is_some()
    }
}

#[test]
fn only_the_first_renewal_of_a_long_lease_is_an_entry() {
    for (ttl, entries) in [(2, 0), (59, 0), (60, 1), (100, 1)] {
        let mut cluster = TestCluster::with_lease(ttl);
        cluster.tick(3);
        let before = cluster.last_index();

        for node in [1, 2, 0, 1] {
            assert_eq!(cluster.renew(node), Ok(ttl));
            cluster.tick(ttl as usize * 8);
        }
        assert_eq!(cluster.last_index().get(), before.get() + entries, "TTL {ttl}");
    }
}

#[test]
fn renewals_continue_while_disks_hang() {
    for first in [vec![0], vec![1], vec![1, 2], vec![0, 1, 2]] {
        let mut cluster = TestCluster::with_lease(2);
        // The other disks may still commit this write.
        cluster.stalled.clone_from(&first);
        cluster.put(0, 1, "/a", "v", None);
        cluster.run();

        cluster.stalled = vec![0, 1, 2];
        for node in (0..3).cycle().take(14) {
            assert_eq!(cluster.renew(node), Ok(2), "{first:?}");
            cluster.tick(10);
        }

        cluster.stalled.clear();
        cluster.tick(5);
        assert!(cluster.has_lease(0), "{first:?}");
    }
}

#[test]
fn a_leader_that_lags_behind_contradicts_no_acknowledged_grant_or_revocation() {
    let (mut cluster, other) = (TestCluster::with_lease(10), LeaseId::new(2));
    cluster.stalled = vec![0];
    write(&mut cluster, 1, 1, Write::LeaseRevoke { id: ID }).unwrap();
    write(&mut cluster, 1, 2, Write::LeaseGrant { id: other, ttl: 5 }).unwrap();
    assert!(cluster.has_lease(0));

    cluster.send(2, 3, Write::LeaseRenew { id: ID });
    cluster.send(2, 4, Write::LeaseRenew { id: other });
    cluster.run();
    assert_eq!(cluster.ttls(2), [(3, Err(Rejection::LeaseNotFound)), (4, Ok(5))]);
}

#[test]
fn a_crowd_of_renewals_waits_for_the_next_leader() {
    let mut cluster = TestCluster::with_lease(10);
    (0..20_000).for_each(|seq| cluster.send(2, seq, Write::LeaseRenew { id: ID }));
    let before = cluster.last_index();
    cluster.crash_leader();

    assert!(cluster.ttls(2).into_iter().eq((0..20_000).map(|seq| (seq, Ok(10)))));
    assert_eq!(cluster.nodes[2].applied(), before.next());
}

#[test]
fn a_late_answer_reaches_the_right_client() {
    let mut cluster = TestCluster::with_lease(50);
    cluster.send(1, 1, Write::LeaseRenew { id: ID });
    cluster.poll(1);
    let mut held = std::mem::take(&mut cluster.messages);

    // The next round has two queries, of which the first times out.
    cluster.send(1, 2, Write::LeaseRenew { id: LeaseId::new(2) });
    cluster.nodes[1].shared.tick += 1;
    cluster.send(1, 3, Write::LeaseRenew { id: ID });
    cluster.messages.append(&mut held);
    cluster.run_until(|cluster| !cluster.effects[1].answers.is_empty());
    let Node { lease_queries, shared, .. } = &mut cluster.nodes[1];
    lease_queries.expire(shared.tick, &mut Vec::new());

    cluster.run();
    assert_eq!(cluster.ttls(1), [(1, Ok(50)), (3, Ok(50))]);
}

#[test]
fn renewals_reach_the_leader_while_its_answers_are_late() {
    let mut cluster = TestCluster::with_lease(2);
    cluster.send(1, 0, Write::LeaseRenew { id: LeaseId::new(2) });

    for seq in 1..50 {
        (0..3).for_each(|node| cluster.input(node, Input::Tick));
        let is_answer = |message: &PeerMessage| message.get_msg_type() == MessageType::MsgReadIndexResp;
        cluster.run_until(|cluster| cluster.messages.iter().any(is_answer));
        cluster.messages.retain(|message| !is_answer(message));

        // A renewal in the first round would reach the leader with each repetition.
        cluster.send(1, seq, Write::LeaseRenew { id: ID });
    }
    assert!(cluster.has_lease(0));

    cluster.tick(5);
    let ttls = cluster.ttls(1);
    assert!(
        ttls.into_iter().eq([(0, Err(Rejection::LeaseNotFound))].into_iter().chain((1..50).map(|seq| (seq, Ok(2)))))
    );
}

#[test]
fn an_older_member_keeps_its_rules_for_leases() {
    let mut cluster = TestCluster::of_level(FormatLevel::LEVEL_7);
    write(&mut cluster, 0, 0, Write::LeaseGrant { id: ID, ttl: 5 }).unwrap();
    let before = cluster.last_index();
    assert_eq!(cluster.renew(0), Ok(5));
    assert_eq!(cluster.last_index(), before.next(), "the older member wouldn't start a closed lease again");

    cluster.input(0, Input::MoveLeader { token: token(1), to: MemberId::new(3) });
    cluster.tick(2);
    cluster.send(1, 2, Write::LeaseRenew { id: ID });
    cluster.poll(1);
    assert!(cluster.messages.iter().all(|message| message.get_msg_type() == MessageType::MsgPropose));
    cluster.run();
    assert_eq!(cluster.ttls(1), [(2, Ok(5))]);
}

#[test]
fn a_follower_asks_the_leader_for_the_remaining_time() {
    let mut cluster = TestCluster::with_lease(10);
    cluster.tick(30);
    cluster.renew(2).unwrap();

    for expected in [8, 6, 4, 2] {
        cluster.tick(20);
        assert!(cluster.nodes[1].mvcc().is_lease_measured_elsewhere(ID));
        cluster.input(1, Input::TimeToLive { token: token(1), id: ID });
        cluster.run();
        assert_eq!(cluster.ttls(1), [(1, Ok(expected))]);
    }
}

#[test]
fn time_without_a_leader_counts_for_no_lease() {
    for ttl in [5, 60] {
        let mut cluster = TestCluster::with_lease(ttl);
        cluster.isolated = vec![0, 1, 2];
        cluster.tick(700);

        cluster.isolated.clear();
        cluster.tick(ttl as usize * 10 - 25);
        assert!(cluster.has_lease(1), "TTL {ttl}");
        cluster.tick(60);
        assert!(!cluster.has_lease(1), "TTL {ttl}");
    }
}

#[test]
fn a_slow_follower_delays_no_expiry() {
    let mut cluster = TestCluster::with_lease(3);
    slowness::probe(&mut cluster, [1, 1, 7000], 30);
    assert!(cluster.has_lease(0));

    slowness::probe(&mut cluster, [1, 1, 7000], 5);
    assert!(!cluster.has_lease(0));
}

#[test]
fn a_delay_that_has_passed_delays_no_expiry() {
    let mut cluster = TestCluster::with_lease(2);
    slowness::probe(&mut cluster, [3000; 3], 30);
    assert!(cluster.has_lease(0));

    slowness::probe(&mut cluster, [1; 3], 15);
    assert!(!cluster.has_lease(0));
}
