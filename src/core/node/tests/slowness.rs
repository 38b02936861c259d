//! Handovers because the leader is slow. The simulator has the cases that need a load.

use super::*;
use crate::effects::Unavailability;
use crate::raft::delays::Cause;
use crate::raft::delays::report::Report;

/// Lets ticks pass in which the members exchange probes. A round trip takes the sum of both members' `link_ms`.
pub(super) fn probe(cluster: &mut TestCluster, link_ms: [u64; 3], ticks: usize) {
    for _ in 0..ticks {
        for (from, to) in [(0, 1), (0, 2), (1, 0), (1, 2), (2, 0), (2, 1)] {
            let (member, round_trip) =
                (cluster.nodes[to].config().id, Duration::from_millis(link_ms[from] + link_ms[to]));
            let asker = cluster.nodes[from].config().id;
            cluster.nodes[to].shared.format_levels.connected(asker, Some(FormatLevel::CURRENT));

            let report = Box::new(cluster.nodes[to].report_for(asker).expect("a report"));
            cluster.input(from, Input::ProbeAnswered { member, round_trip });
            cluster.input(from, Input::PeerReport { member, report });
        }
        cluster.tick(1);
    }
}

#[test]
fn a_snapshot_transfer_outlasts_a_link_that_clients_hardly_feel() {
    let (mut cluster, _) = super::snapshots::with_transfer();
    probe(&mut cluster, [300, 1, 1], 100);
    assert!(cluster.nodes[0].is_leader());

    probe(&mut cluster, [600, 1, 1], 45);
    assert!(!cluster.nodes[0].is_leader());
}

#[test]
fn after_move_leader_only_a_new_fault_moves_the_leader() {
    for (between, then) in [(100, 400), (1, 100)] {
        let mut cluster = TestCluster::with_leader(3);
        probe(&mut cluster, [1, 1, 100], 30);
        cluster.input(0, Input::MoveLeader { token: token(1), to: MemberId::new(3) });
        probe(&mut cluster, [1, 1, 100], 200);
        probe(&mut cluster, [1, 1, between], 70);
        assert!(cluster.nodes[2].is_leader());

        probe(&mut cluster, [1, 1, then], 25);
        assert!(!cluster.nodes[2].is_leader(), "{between} {then}");
    }
}

#[test]
fn a_second_fault_waits_for_the_pause_and_overload_for_ten_minutes() {
    for (healthy_ticks, slow_ticks) in [(50, 40), (0, 5990)] {
        let mut cluster = TestCluster::with_leader(3);
        probe(&mut cluster, [100, 1, 1], 25);
        probe(&mut cluster, [1; 3], healthy_ticks);
        probe(&mut cluster, [1, 100, 1], slow_ticks);
        assert!(cluster.nodes[1].is_leader(), "{healthy_ticks}");

        probe(&mut cluster, [1, 100, 1], 15);
        assert!(!cluster.nodes[1].is_leader(), "{healthy_ticks}");
    }
}

#[test]
fn the_report_of_a_leader_that_has_lost_its_quorum_starts_the_election() {
    let mut cluster = TestCluster::with_leader(3);
    cluster.tick(3);
    cluster.isolated = vec![0];
    // Appends that trickle in would keep the followers' timeouts from advancing, too.
    while cluster.nodes[0].is_leader() {
        cluster.input(0, Input::Tick);
        cluster.run();
    }

    probe(&mut cluster, [1; 3], 2);
    assert!(cluster.nodes[1].is_leader() || cluster.nodes[2].is_leader());
}

#[test]
fn a_leader_that_stops_avoids_a_slow_successor() {
    let mut cluster = TestCluster::with_leader(3);
    probe(&mut cluster, [1, 1, 100], 30);
    cluster.input(0, Input::TransferLeadership);
    cluster.tick(2);
    assert!(cluster.nodes[1].is_leader());
}

#[test]
fn a_slow_cluster_expires_keys_later_by_its_delay() {
    let mut cluster = TestCluster::with_leader(3);
    probe(&mut cluster, [500; 3], 10);
    cluster.put(0, 1, "/a", "1", Some(cluster.now.plus_seconds(2)));
    probe(&mut cluster, [500; 3], 30);
    assert!(cluster.value(0, "/a").is_some());

    probe(&mut cluster, [500; 3], 7);
    assert_eq!(cluster.value(0, "/a"), None);
}

#[test]
fn a_new_leader_waits_for_repeated_renewals() {
    let mut cluster = TestCluster::with_leader(3);
    probe(&mut cluster, [1; 3], 10);
    cluster.put(0, 1, "/a", "1", Some(cluster.now.plus_seconds(2)));
    cluster.run();
    cluster.nodes[0].expiry.has_disk_space = false;
    probe(&mut cluster, [1; 3], 40);

    cluster.input(0, Input::MoveLeader { token: token(2), to: MemberId::new(2) });
    cluster.run();
    probe(&mut cluster, [1; 3], 4);
    assert!(cluster.nodes[1].is_leader() && cluster.value(1, "/a").is_some());

    probe(&mut cluster, [1; 3], 2);
    assert_eq!(cluster.value(1, "/a"), None);
}

#[test]
fn a_distant_member_is_named_again_when_its_disk_fails() {
    let mut cluster = TestCluster::with_leader(3);
    let mut cause_after = |for_ms, ticks| {
        for _ in 0..ticks {
            cluster.input(2, Input::DiskStalled { for_ms });
            probe(&mut cluster, [1, 1, 100], 1);
        }
        cluster.nodes[0].member_delays()[2].slow
    };

    assert_eq!(cause_after(0, 30), Some(Cause::Link));
    assert_eq!(cause_after(900, 10), Some(Cause::Link), "a brief stall is noise");
    assert_eq!(cause_after(900, 20), Some(Cause::Disk));
    assert_eq!(cause_after(0, 40), Some(Cause::Link));
}

#[test]
fn long_pauses_of_a_process_are_not_blamed_on_its_link() {
    let mut cluster = TestCluster::with_leader(3);
    for _ in 0..4 {
        for late in [400, 0] {
            cluster.input(2, Input::ProbesSent { late: Duration::from_millis(late) });
        }
        probe(&mut cluster, [1, 1, 400], 3);
        probe(&mut cluster, [1; 3], 5);
    }
    assert_eq!(cluster.nodes[0].member_delays()[2].slow, Some(Cause::Processor));
}

/// Reports that a sync of node 0 hasn't completed for each of these times, one per tick.
fn stall(cluster: &mut TestCluster, for_ms: std::ops::RangeInclusive<u64>) {
    for for_ms in for_ms.step_by(cluster.nodes[0].config().heartbeat.as_millis() as usize) {
        cluster.input(0, Input::DiskStalled { for_ms });
        cluster.tick(1);
    }
}

#[test]
fn a_leader_with_a_stalled_disk_transfers_its_leadership() {
    let mut cluster = TestCluster::with_leader(3);
    cluster.tick(3);
    cluster.stalled = vec![0];
    cluster.put(0, 1, "/a", "1", None);
    cluster.run();
    stall(&mut cluster, 100..=400);
    assert!(cluster.nodes[0].is_leader(), "the sync is slow, but not stalled");
    stall(&mut cluster, 500..=600);
    let leader = (1..3).find(|node| cluster.nodes[*node].is_leader()).expect("a new leader");
    cluster.put(leader, 2, "/a", "2", None);
    cluster.run();
    assert_eq!(cluster.responses(leader).len(), 1, "the cluster doesn't wait for the slow disk");
}

#[test]
fn a_stall_counts_from_half_of_the_election_timeout_on() {
    let mut cluster = TestCluster::new(3);
    let patient = NodeConfig { heartbeat: Duration::from_millis(500), ..config(1) };
    cluster.nodes[0] = start(patient, &cluster.disks[0], cluster.now);
    cluster.run();
    cluster.input(0, Input::Campaign);
    cluster.tick(3);

    cluster.stalled = vec![0];
    cluster.put(0, 1, "/a", "1", None);
    cluster.run();
    stall(&mut cluster, 500..=2000);
    assert!(cluster.nodes[0].is_leader());
    stall(&mut cluster, 2500..=3000);
    assert!(!cluster.nodes[0].is_leader());
}

#[test]
fn a_leader_that_sends_a_snapshot_stays_until_a_stall_endangers_requests() {
    let (mut cluster, _) = super::snapshots::with_transfer();
    cluster.stalled = vec![0];
    cluster.put(0, 100, "/a", "1", None);
    cluster.run();
    for for_ms in (100..=3500).step_by(100) {
        assert!(cluster.nodes[0].is_leader(), "{for_ms}");
        cluster.input(0, Input::DiskStalled { for_ms });
        probe(&mut cluster, [0; 3], 1);
    }
    cluster.tick(1);
    assert!(!cluster.nodes[0].is_leader());
}

#[test]
fn a_leader_stays_if_the_disks_of_its_followers_stall_too() {
    let mut cluster = TestCluster::with_leader(3);
    cluster.tick(3);
    cluster.stalled = vec![0, 1, 2];
    cluster.put(0, 1, "/a", "1", None);
    cluster.run();
    stall(&mut cluster, 100..=900);
    // One disk completes its sync slightly earlier, which doesn't prove that the disk is faster.
    cluster.stalled = vec![0, 2];
    stall(&mut cluster, 1000..=1100);
    assert!(cluster.nodes[0].is_leader());
    cluster.stalled.clear();
    cluster.run();
    assert_eq!(cluster.responses(0).len(), 1);
    // The next stall is independent, once the first one has left the samples.
    cluster.put(0, 3, "/a", "3", None);
    cluster.tick(12);
    cluster.stalled = vec![0];
    cluster.put(0, 2, "/a", "2", None);
    cluster.run();
    stall(&mut cluster, 600..=700);
    assert!(cluster.nodes[0].is_leader());
    stall(&mut cluster, 800..=1000);
    assert!(!cluster.nodes[0].is_leader());
}

/// The number of ticks after which a node has become unavailable, with the reason.
fn ticks_until_unavailable(cluster: &mut TestCluster, node: usize) -> (u64, Unavailability) {
    let tick = |ticks| {
        cluster.tick(1);
        Some(ticks).zip(cluster.nodes[node].unavailability())
    };
    (1..100).find_map(tick).expect("a change")
}

#[test]
fn an_isolated_member_moves_its_clients_after_about_two_election_timeouts() {
    for (node, ticks) in [(0, 11..=21), (1, 19..=22)] {
        let mut cluster = TestCluster::of_three();
        cluster.tick(3);
        cluster.isolated.push(node);
        let (after, state) = ticks_until_unavailable(&mut cluster, node);
        assert!(ticks.contains(&after) && state == Unavailability::NoLeader, "{after} {state:?}");

        cluster.isolated.pop();
        cluster.tick(3);
        assert!(cluster.nodes.iter().all(|node| node.unavailability().is_none()));
    }
}

#[test]
fn a_member_that_applies_entries_within_the_timeout_is_slow_and_not_stalled() {
    for (lag_ticks, expected) in [(15, None), (40, Some(Unavailability::Slow)), (90, Some(Unavailability::Stalled))] {
        let mut cluster = TestCluster::of_three();
        probe(&mut cluster, [1; 3], 20);
        let leader = cluster.nodes[0].report_for(MemberId::new(2)).expect("a report");

        // Each tick has a write, and the leader claims to have applied the writes of the next ticks, too.
        for seq in 0..120 {
            cluster.put(0, seq, "/a", "v", None);
            let serves_at = Some(RaftIndex::new(cluster.nodes[0].applied().get() + lag_ticks));
            let report = Box::new(Report { serves_at, ..leader.clone() });
            cluster.input(1, Input::PeerReport { member: MemberId::new(1), report });
            cluster.tick(1);
        }
        assert_eq!(cluster.nodes[1].unavailability(), expected, "{lag_ticks}");
    }
}

#[test]
fn only_the_first_of_frequent_stalls_counts_as_a_stall() {
    let mut cluster = TestCluster::of_three();
    probe(&mut cluster, [1; 3], 20);
    let leader = cluster.nodes[0].report_for(MemberId::new(2)).expect("a report");

    for (pause, expected) in [(0, Unavailability::Stalled), (5, Unavailability::Slow), (25, Unavailability::Stalled)] {
        cluster.tick(pause);
        for _ in 0..25 {
            let serves_at = Some(cluster.nodes[0].applied().next());
            let report = Box::new(Report { serves_at, ..leader.clone() });
            cluster.input(1, Input::PeerReport { member: MemberId::new(1), report });
            cluster.tick(1);
        }
        assert_eq!(cluster.nodes[1].unavailability(), Some(expected), "{pause}");

        cluster.put(0, 0, "/a", "v", None);
        cluster.tick(1);
        assert_eq!(cluster.nodes[1].unavailability(), None);
    }
}
