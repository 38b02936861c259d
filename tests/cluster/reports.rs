//! The reports of members about the cluster: statistics, warnings in the log, and the reasons of failed requests.

use std::time::{Duration, Instant};

use ringd_messages::{LeaderRequest, LeaderResponse, Method, RangeRequest};
use ringd_testkit::cluster::{Cluster, others};
use ringd_testkit::v3::{put_request, range_request, watch_request};
use ringd_testkit::{HttpResponse, wait_until};
use serde_json::Value;

use crate::grpc::{GrpcClient, GrpcStatus};
use crate::{SIGCONT, SIGSTOP, SOME};

/// Long enough for dozens of attempts to reach a killed member, and for one to reach a paused member.
const LONG: Duration = Duration::from_secs(8);

#[test]
fn all_members_accept_writes_and_report_the_same_cluster() {
    let cluster = Cluster::new(3, &[]).started();
    for member in 0..3 {
        let written = cluster.request(member, "PUT", &format!("/v2/keys/{member}"), "value=1");
        assert_eq!(written.status, 201);
        assert!(written.header("x-raft-index").is_some() && written.header("x-raft-term").is_some());
        let read = cluster.request(member, "GET", &format!("/v2/keys/{member}"), "");
        assert_eq!(read.status, 200, "a member reads what it has acknowledged");
        wait_until("a member to be healthy", || cluster.request(member, "GET", "/health", "").status == 200);
    }
    let all = |path: &str| [0, 1, 2].map(|member| cluster.request(member, "GET", path, "").body);
    for path in ["/v2/members", "/v2/members/leader", "/v2/machines", "/version"] {
        wait_until(path, || all(path).windows(2).all(|pair| pair[0] == pair[1]));
    }
    let leader = cluster.leader();
    let stats = |member| cluster.request(member, "GET", "/v2/stats/leader", "");
    assert_eq!(others(leader).map(|member| stats(member).status), [403; 2]);
    wait_until("the leader to report successes of both followers", || {
        let reported = stats(leader).json();
        let followers = reported["followers"].as_object().expect("followers");
        assert_eq!(followers.len(), 2);
        followers.values().all(|follower| follower["counts"]["success"].as_u64() > Some(0))
    });
    let stats = |member: usize| cluster.request(member, "GET", "/v2/stats/self", "").json();
    assert!(stats(leader)["sendAppendRequestCnt"].as_u64() > Some(0));
    assert!(stats(others(leader)[0])["recvAppendRequestCnt"].as_u64() > Some(0));
    let text = cluster.request(leader, "GET", "/metrics", "").text();
    assert_eq!(text.matches("etcd_network_active_peers{").count(), 2, "{text}");
}

/// Writes `times` times through a member.
fn write(cluster: &Cluster, member: usize, times: u64) {
    for number in 0..times {
        let written = cluster.request(member, "PUT", &format!("/v2/keys/{}", number % 10), "value=1");
        assert!(matches!(written.status, 200 | 201), "{written:?}");
    }
}

#[test]
fn the_leader_reports_latency_and_failures_of_followers() {
    let mut cluster = Cluster::new(3, &[]).started();
    let leader = cluster.leader();
    let number = r"[0-9]+(\.[0-9]+)?(e-?[0-9]+)?";
    // The names and their order are those of etcd 3.4.
    let follower = format!(
        r#""[0-9a-f]+":\{{"latency":\{{"current":{number},"average":{number},"standardDeviation":{number},"minimum":{number},"maximum":{number}\}},"counts":\{{"fail":[0-9]+,"success":[0-9]+\}}\}}"#
    );
    let pattern = format!(r#"^\{{"leader":"[0-9a-f]+","followers":\{{{follower},{follower}\}}\}}$"#);
    let pattern = regex::Regex::new(&pattern).expect("a pattern");
    let stats = |cluster: &Cluster| {
        let response = cluster.request(leader, "GET", "/v2/stats/leader", "");
        let text = response.text();
        assert!(response.status == 200 && pattern.is_match(&text), "{text}");
        response.json()
    };
    let count = |stats: &Value, id: &str, name: &str| stats["followers"][id]["counts"][name].as_u64().expect("a count");
    write(&cluster, leader, SOME);
    let first = stats(&cluster);
    assert_eq!(first["leader"].as_str(), cluster.member_id(leader, &cluster.nodes[leader].name).as_deref());
    let followers = others(leader);
    let ids = followers.map(|member| cluster.member_id(leader, &cluster.nodes[member].name).expect("an id"));
    for id in &ids {
        let latency = &first["followers"][id]["latency"];
        let milliseconds = |name: &str| latency[name].as_f64().unwrap_or_else(|| panic!("{id}: {first}"));
        let [current, average, minimum, maximum] = ["current", "average", "minimum", "maximum"].map(milliseconds);
        let deviation = milliseconds("standardDeviation");
        assert!(0.0 < minimum && minimum <= average && average <= maximum, "{first}");
        assert!(minimum <= current && current <= maximum, "{first}");
        assert!((0.0..=maximum - minimum).contains(&deviation), "{first}");
        assert!(maximum < 60_000.0, "{first}");
    }
    write(&cluster, leader, SOME);
    for id in &ids {
        wait_until("the acknowledgements of each follower to be counted", || {
            count(&stats(&cluster), id, "success") > count(&first, id, "success")
        });
    }
    let before = stats(&cluster);
    cluster.kill(followers[0]);
    wait_until("the failures of the killed follower to be counted", || {
        write(&cluster, leader, 10);
        count(&stats(&cluster), &ids[0], "fail") > count(&before, &ids[0], "fail")
    });
    let after = stats(&cluster);
    assert!(count(&after, &ids[1], "success") > count(&before, &ids[1], "success"), "{before} {after}");
    assert_eq!(count(&after, &ids[1], "fail"), count(&before, &ids[1], "fail"), "{before} {after}");
}

fn cause(response: &HttpResponse) -> String {
    assert_eq!(response.status, 500, "{response:?}");
    let error = response.json();
    assert_eq!((error["errorCode"].as_u64(), error["index"].as_u64()), (Some(300), Some(0)), "{error}");
    error["cause"].as_str().expect("a cause").to_owned()
}

/// Pauses the leader while each follower forwards a write to it. Returns the errors of the new leader and of the other
/// follower. `None` if a write succeeded, or if the election took longer than `limit`.
fn lose_forwarded_writes(cluster: &mut Cluster, limit: Duration) -> Option<[String; 2]> {
    let leader = cluster.leader();
    let followers = others(leader);
    cluster.signal(leader, SIGSTOP);
    let begun = Instant::now();
    let shared = &*cluster;
    let (mut responses, next, elected) = std::thread::scope(|scope| {
        let writes = followers.map(|member| {
            scope.spawn(move || shared.request(member, "PUT", &format!("/v2/keys/lost/{member}"), "value=1"))
        });
        let next = shared.wait_until_one_leads(&followers);
        let elected = begun.elapsed();
        (writes.map(|write| write.join().expect("a client")), next, elected)
    });
    cluster.signal(leader, SIGCONT);
    cluster.wait_until_served(leader);
    cluster.wait_until_equal();
    if next == followers[1] {
        responses.swap(0, 1);
    }
    let are_lost = responses.iter().all(|response| response.status == 500);
    (are_lost && elected < limit).then(|| responses.each_ref().map(cause))
}

#[test]
fn a_write_lost_with_its_leader_fails_with_the_messages_of_etcd() {
    const TRIES: usize = 20;
    /// A new leader mentions the failure of the old one in errors of requests that arrived up to two election timeouts
    /// before the election.
    const LIMIT: Duration = Duration::from_secs(2);
    let mut cluster = Cluster::new(3, &[]).with_elections().started();
    let errors = (0..TRIES).find_map(|_| lose_forwarded_writes(&mut cluster, LIMIT));
    let errors = errors.unwrap_or_else(|| panic!("in {TRIES} tries, no election within {LIMIT:?} lost both writes"));
    let plain = "etcdserver: request timed out";
    assert_eq!(errors, [&format!("{plain}, possibly due to previous leader failure"), plain]);
}

/// How often the log of a member contains a text.
fn count(cluster: &Cluster, member: usize, text: &str) -> usize {
    cluster.log(member).matches(text).count()
}

#[test]
fn a_lost_quorum_is_logged_once_with_the_missing_members() {
    let mut cluster = Cluster::new(3, &[]).with_elections().started();
    // At its start, the member may have logged that it can't reach the others, because they were still starting.
    let before = count(&cluster, 0, "cannot reach peer");
    cluster.kill(1);
    cluster.kill(2);
    let warning = cluster.wait_for_log(0, "no leader: ");
    let (m1, m2) = (cluster.nodes[1].peer_url.clone(), cluster.nodes[2].peer_url.clone());
    assert!(warning.contains(" WARN ") && warning.contains("1 of 3 voters are connected, 2 are needed"), "{warning}");
    assert!(warning.contains(&format!("m1 ({m1})")) && warning.contains(&format!("m2 ({m2})")), "{warning}");
    std::thread::sleep(LONG);
    assert_eq!(count(&cluster, 0, "no leader: "), 1, "{}", cluster.log(0));
    assert_eq!(count(&cluster, 0, "cannot reach peer"), before + 2, "{}", cluster.log(0));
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

const REQUIRE_LEADER: (&str, &str) = ("hasleader", "true");
const NO_LEADER: &str = "UNAVAILABLE etcdserver: no leader";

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
fn watches_that_require_a_leader_end_after_three_election_timeouts() {
    const ELECTION_TIMEOUT: Duration = Duration::from_secs(4);
    let mut cluster = Cluster::new(3, &[&format!("--election-timeout={}", ELECTION_TIMEOUT.as_millis())]).started();
    let client = cluster.grpc(0);
    let watch = client.watch(&[REQUIRE_LEADER], watch_request("key", ""));
    let observer = cluster.grpc(0);
    let election = LeaderRequest { name: b"election".to_vec() };
    observer.put("election/1", "leader");
    let observed = observer.start(Method::Observe, &[REQUIRE_LEADER], &election, true);
    assert_eq!(observed.response::<LeaderResponse>(0).kv.map(|kv| kv.value), Some(b"leader".to_vec()));
    let begun = Instant::now();
    cluster.kill(1);
    cluster.kill(2);
    assert_eq!([watch, observed].map(|call| call.status().to_string()), [NO_LEADER; 2]);
    // The three election timeouts begin when the member notices that it has no leader, which takes at least one
    // election timeout less a heartbeat interval.
    let waited = begun.elapsed();
    assert!(waited > 4 * ELECTION_TIMEOUT - Duration::from_secs(1), "{waited:?}");
}
