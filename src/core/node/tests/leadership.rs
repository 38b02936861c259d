//! Elections and transfers of the leadership.

use super::*;
use crate::raft::entries::ENTRY_ROOM_BYTES;
use crate::raft::message::is_forwarded_proposal;

/// The duration of a sync, which is longer than an election timeout.
const SYNC_TICKS: u64 = 15;

#[test]
fn a_leader_is_elected_although_syncs_take_longer_than_an_election_timeout() {
    let mut cluster = TestCluster::with_leader(3);
    cluster.isolated.push(0);
    cluster.stalled = vec![1, 2];
    let mut syncs = [None; 3];
    let mut answered_at = None;
    for tick in 0..250 {
        cluster.tick(1);
        for node in [1, 2] {
            let unsynced = &mut cluster.disks[node].unsynced;
            match syncs[node] {
                None => syncs[node] = unsynced.back().map(|upto| (tick, *upto)),
                Some((started, upto)) if tick >= started + SYNC_TICKS => {
                    unsynced.retain(|ready| *ready > upto);
                    syncs[node] = None;
                    cluster.input(node, Input::Persisted { upto });
                }
                Some(_) => {}
            }
        }
        cluster.run();
        if tick == 100 {
            assert!(cluster.nodes[1].is_leader() || cluster.nodes[2].is_leader());
            cluster.put(1, 1, "/a", "1", None);
        }
        if !cluster.responses(1).is_empty() {
            answered_at = Some(tick);
        }
    }
    assert!(answered_at.is_some());
    assert_eq!(cluster.value(1, "/a").as_deref(), Some("1"));
}

#[test]
fn a_leader_transfers_its_leadership_before_it_stops() {
    let mut cluster = TestCluster::with_leader(3);
    cluster.tick(3);
    cluster.input(0, Input::TransferLeadership);
    cluster.tick(2);
    assert!(!cluster.nodes[0].is_leader() && cluster.nodes[0].has_leader());
    assert!(cluster.effects[0].notices.contains(&Notice::NotLeading));
    let mut alone = TestCluster::with_leader(1);
    alone.input(0, Input::TransferLeadership);
    alone.run();
    assert!(alone.effects[0].notices.contains(&Notice::NotLeading));
}

#[test]
fn a_client_can_move_the_leadership() {
    let mut cluster = TestCluster::with_leader(3);
    cluster.tick(3);
    cluster.input(0, Input::MoveLeader { token: token(1), to: MemberId::new(3) });
    cluster.tick(2);
    assert!(cluster.nodes[2].is_leader());
    assert!(matches!(&cluster.responses(0)[..], [ProposalResponse { outcome: ProposalOutcome::LeaderMoved, .. }]));
    cluster.isolated = vec![1];
    cluster.input(2, Input::MoveLeader { token: token(2), to: MemberId::new(2) });
    cluster.tick(10);
    assert!(matches!(
        &cluster.responses(2)[..],
        [ProposalResponse { outcome: ProposalOutcome::Failed(ProposalFailure::Timeout), .. }]
    ));
    cluster.put(2, 3, "/a", "1", None);
    cluster.tick(1);
    assert_eq!(cluster.responses(2).len(), 1, "the leader continues");
}

#[test]
fn followers_with_slow_disks_are_not_regarded_as_lost() {
    let mut cluster = TestCluster::with_leader(3);
    cluster.tick(3);
    let term = cluster.nodes[0].term();
    cluster.stalled = vec![1, 2];
    // For several election timeouts.
    for round in 0..50 {
        cluster.put(0, round, "/a", "1", None);
        cluster.tick(1);
    }
    assert!(cluster.nodes[0].is_leader(), "the followers respond to heartbeats");
    assert_eq!(cluster.nodes[0].term(), term);
    assert!(cluster.responses(0).is_empty(), "the writes are not durable on a quorum");
    cluster.stalled.clear();
    cluster.run();
    assert_eq!(cluster.responses(0).len(), 50);
}

/// Starts a leadership transfer from node 0, writes through every member, and calls `meanwhile` before the messages are
/// delivered.
fn write_everywhere(cluster: &mut TestCluster, meanwhile: impl FnOnce(&mut TestCluster)) {
    cluster.input(0, Input::TransferLeadership);
    cluster.poll(0);
    for node in 0..3 {
        cluster.put(node, 1, &format!("/{node}"), "x", None);
        cluster.poll(node);
    }
    meanwhile(cluster);
}

fn count_responses(cluster: &mut TestCluster) -> usize {
    let is_event = |response: &ProposalResponse| matches!(response.outcome, ProposalOutcome::V2(Ok(_)));
    (0..3).map(|node| cluster.responses(node).iter().filter(|response| is_event(response)).count()).sum()
}

#[test]
fn writes_during_a_transfer_reach_the_next_leader() {
    let mut cluster = TestCluster::with_leader(3);
    cluster.tick(3);
    write_everywhere(&mut cluster, |_| ());
    cluster.run();
    cluster.tick(2);
    assert!(!cluster.nodes[0].is_leader() && cluster.nodes[0].has_leader());
    assert_eq!(count_responses(&mut cluster), 3);
}

#[test]
fn writes_that_reach_the_old_leader_late_are_forwarded() {
    let mut cluster = TestCluster::with_leader(3);
    cluster.tick(3);
    let mut late = VecDeque::new();
    write_everywhere(&mut cluster, |cluster| {
        late = cluster.messages.iter().filter(|message| is_forwarded_proposal(message)).cloned().collect();
        cluster.messages.retain(|message| !is_forwarded_proposal(message));
    });
    cluster.run();
    assert!(!cluster.nodes[0].is_leader());
    assert_eq!(late.len(), 2, "both followers forward their writes");
    cluster.messages = late;
    cluster.run();
    cluster.tick(2);
    assert_eq!(count_responses(&mut cluster), 3);
}

#[test]
fn a_failed_transfer_keeps_the_writes() {
    let mut cluster = TestCluster::with_leader(3);
    cluster.tick(3);
    // The request for the transfer is lost.
    write_everywhere(&mut cluster, |cluster| cluster.messages.retain(is_forwarded_proposal));
    cluster.run();
    assert!(cluster.nodes[0].queued_bytes() > 3 * ENTRY_ROOM_BYTES, "space for all three writes is reserved");
    cluster.tick(15);
    assert_eq!(count_responses(&mut cluster), 3);
    assert_eq!(cluster.nodes[0].queued_bytes(), 0);
}
