//! The reports of members about the cluster: statistics, warnings in the log, and the reasons of failed requests.

use ringd_testkit::cluster::{Cluster, others};
use ringd_testkit::wait_until;
use serde_json::Value;

use super::common::{SOME, write};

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
