//! What members log and answer while others are unreachable.

use std::time::Duration;

use ringd_messages::v3::RangeRequest;
use ringd_testkit::cluster::{Cluster, others};
use ringd_testkit::grpc::{GrpcClient, GrpcStatus};
use ringd_testkit::v3::{put_request, range_request, watch_request};
use ringd_testkit::wait_until;

use super::common::{SIGCONT, SIGSTOP};

/// Long enough for dozens of attempts to reach a killed member, and for one to reach a paused member.
const LONG: Duration = Duration::from_secs(8);
const REQUIRE_LEADER: (&str, &str) = ("hasleader", "true");
const NO_LEADER: &str = "UNAVAILABLE etcdserver: no leader";

/// How often the log of a member contains a text.
fn count(cluster: &Cluster, member: usize, text: &str) -> usize {
    cluster.log(member).matches(text).count()
}

#[test]
fn a_lost_quorum_is_logged_once_with_the_missing_members() {
    let mut cluster = Cluster::new(3, &[]).with_elections().started();
    // At its start, the member may have logged that it can't reach the others, because they were still starting.
    wait_until("both streams", || count(&cluster, 0, "became active") >= 2);
    let before = count(&cluster, 0, "cannot reach peer");
    cluster.kill(1);
    cluster.kill(2);
    let warning = cluster.wait_for_log(0, "no leader: ");
    let (m1, m2) = (cluster.nodes[1].peer_url.clone(), cluster.nodes[2].peer_url.clone());
    assert!(warning.contains(" WARN ") && warning.contains("1 of 3 voters are connected, 2 are needed"), "{warning}");
    assert!(warning.contains(&format!("m1 ({m1})")) && warning.contains(&format!("m2 ({m2})")), "{warning}");
    std::thread::sleep(LONG);
    assert_eq!(count(&cluster, 0, "no leader: "), 1, "{}", cluster.log(0));

    // The first attempt may still reach the dying process, and then fails for another reason than the later ones.
    let log = cluster.log(0);
    let reasons: Vec<_> =
        log.lines().filter_map(|line| Some(line.split_once("cannot reach peer")?.1)).skip(before).collect();
    let count_of = |text: &str| reasons.iter().filter(|reason| reason.contains(text)).count();
    assert!(reasons.iter().all(|reason| count_of(reason) == 1), "{log}");
    assert!([m1, m2].iter().all(|url| (1..=2).contains(&count_of(url))), "{log}");

    cluster.restart(1);
    cluster.wait_for_log(0, "there is a quorum again");
}

#[test]
fn a_member_that_accepts_connections_without_answering_is_logged_once() {
    const TEXT: &str = "it accepts connections but doesn't answer";
    let cluster = Cluster::new(3, &[]).with_elections().started();
    let leader = cluster.leader();
    let paused = others(leader)[0];
    cluster.signal(paused, SIGSTOP);
    let warning = cluster.wait_for_log(leader, TEXT);
    assert!(warning.contains(&cluster.nodes[paused].peer_url), "{warning}");
    std::thread::sleep(LONG);
    assert_eq!(count(&cluster, leader, TEXT), 1, "{}", cluster.log(leader));
    cluster.signal(paused, SIGCONT);
    cluster.wait_until_served(paused);
}

#[test]
fn a_member_without_quorum_serves_only_serializable_v3_reads() {
    let mut cluster = Cluster::new(3, &[]).with_elections().started();
    let clients: Vec<GrpcClient> = (0..3).map(|member| cluster.grpc(member)).collect();
    for (member, client) in clients.iter().enumerate() {
        client.put(&format!("key{member}"), "value");
    }
    assert!(clients.iter().all(|client| client.range("key", "kez").count == 3), "reads are linearizable");
    let client = &clients[0];
    let requires_leader = client.watch(&[REQUIRE_LEADER], watch_request("key", "kez"));
    let other = client.watch(&[], watch_request("key", "kez"));
    cluster.kill(1);
    cluster.kill(2);
    assert_eq!(requires_leader.status().to_string(), NO_LEADER);
    let serializable = RangeRequest { serializable: true, ..range_request("key", "kez") };
    let refusal = |result: Result<_, GrpcStatus>| result.map(drop).expect_err("a refusal").to_string();
    assert_eq!(refusal(client.call_with(&[REQUIRE_LEADER], &serializable)), NO_LEADER);
    client.call(&serializable).expect("local data");
    let limited = client.call_with(&[("grpc-timeout", "500m")], &range_request("key", ""));
    assert_eq!(refusal(limited), "DEADLINE_EXCEEDED context deadline exceeded");
    let refused = refusal(client.call(&range_request("key", "")));
    assert!(refused.starts_with("UNAVAILABLE etcdserver: request timed out"), "{refused}");
    other.wait(Duration::ZERO, |_| true, |now| assert_eq!(now.ended, None));
    cluster.restart(1);
    wait_until("a leader", || client.call(&put_request("key9", "new")).is_ok());
    assert_eq!(other.event_values(1), ["new"]);
}

#[test]
fn calls_that_require_a_leader_succeed_during_handovers() {
    let cluster = Cluster::new(3, &[]).started();
    let client = cluster.grpc(2);
    let read = RangeRequest { serializable: true, ..range_request("key", "") };

    std::thread::scope(|scope| {
        let handovers = scope.spawn(|| {
            for number in 0..20 {
                cluster.move_leader(number % 2);
                cluster.wait_until_served(2);
            }
        });
        while !handovers.is_finished() {
            client.call_with(&[REQUIRE_LEADER], &read).expect("a leader or its successor");
        }
    });
}
