//! etcd's protocol between members: streams, single messages, snapshots, and the requests that are refused.

use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use ringd_messages::v3::*;
use ringd_testkit::v3::{put_request, txn_request};
use ringd_testkit::{Client, HttpResponse, PATIENCE, wait_until};

use super::replacement::Program::{Etcd, Ringd};
use super::replacement::{Replacement, Stage};

/// etcd keeps 5,000 entries before its last snapshot for slow followers.
const ENTRIES_FOR_A_SNAPSHOT: usize = 5600;
const WRITERS: usize = 56;

/// A cluster whose peer URLs have no TLS.
fn plain_cluster(members: usize, flags: &[&str]) -> Replacement {
    let mut cluster = Replacement::new(members, flags);
    cluster.nodes.iter_mut().for_each(|member| member.peer_url = member.peer_url.replace("https:", "http:"));
    cluster
}

/// Sends a request to a peer URL. `ids` are those of the cluster, the sender and the addressee.
fn ask(cluster: &Replacement, member: usize, request: &str, ids: [u64; 3], body: &str) -> HttpResponse {
    let ([id, from, to], length) = (ids, body.len());
    let address = cluster.nodes[member].peer_url.trim_start_matches("http://").parse().unwrap();
    let mut client = Client::connect(address, PATIENCE).unwrap();
    client.send(format!(
        "{request} HTTP/1.1\r\nHost: peer\r\nX-Etcd-Cluster-ID: {id:x}\r\nX-Server-From: {from:x}\r\nX-Raft-To: {to:x}\r\n\
         Content-Length: {length}\r\n\r\n{body}"
    ));
    client.receive()
}

fn write_many_entries(cluster: &Replacement) {
    scope(|scope| {
        for _ in 0..WRITERS {
            let client = cluster.grpc(0);
            let put = move |_| wait_until("a write", || client.call(&put_request("k", "v")).is_ok());
            scope.spawn(move || (0..ENTRIES_FOR_A_SNAPSHOT / WRITERS).for_each(put));
        }
    });
}

fn cluster_id(cluster: &Replacement) -> u64 {
    cluster.status(0).header.unwrap().cluster_id
}

#[test]
fn a_snapshot_of_etcd_is_installed_in_both_directories() {
    let mut cluster = Replacement::new(3, &["--election-timeout=1000", "--strict-reconfig-check=false"]);
    cluster.members.iter_mut().for_each(|member| member.etcd_flags.push("--snapshot-count=200".to_owned()));
    cluster.start_etcd();
    cluster.stop(2);

    let long = "x".repeat(1_200_000);
    cluster.put(0, "in the snapshot", &long);
    write_many_entries(&cluster);
    // etcd drops the entries in the background, after it has saved its snapshot.
    for member in [0, 1] {
        wait_until("etcd to drop the entries", || {
            let log = cluster.log(member);
            let mut indexes =
                log.split("\"compact-index\":").filter_map(|rest| rest.split_once('}')?.0.parse::<u64>().ok());
            // Since 3.6, it does that at once, and without a log message.
            cluster.etcd.minor >= 6 || indexes.any(|index| index > 200)
        });
    }

    cluster.start(2, Ringd);
    cluster.wait_for_log(2, "received database snapshot");
    cluster.put(2, "in both streams", &long[..200_000]);
    cluster.wait_for_equal_hashes();
    let active = format!("etcd_network_active_peers{{Local=\"{:x}\",Remote=\"{:x}\"}}", cluster.id(0), cluster.id(2));
    wait_until("etcd to count ringd as active", || cluster.metric(0, &active) == 1.0);

    cluster.kill(2);
    cluster.start(2, Etcd);
    cluster.wait_for_equal_hashes();
    assert!(!cluster.log(2).contains("receiving database snapshot"), "etcd's directory lacks the snapshot");

    // A member that was removed while it was stopped learns that from etcd's refusal of its streams.
    let id = cluster.id(2);
    cluster.stop(2);
    cluster.call_once(0, &MemberRemoveRequest { id }, "not found");
    cluster.launch(2, Ringd);
    cluster.wait_for_exit(2);
    assert!(cluster.log(2).contains("permanently removed"));
    // Without a rejoin, each start with this directory ends in the same way.
    assert!(cluster.log(2).contains("If it was removed in a trial, or has --ringd-rejoin=false, first move its data"));
}

#[test]
fn an_etcd_without_streams_elects_ringd_and_invalid_requests_are_refused() {
    let mut cluster = plain_cluster(2, &["--election-timeout=1000", "--strict-reconfig-check=false"]);
    cluster.start_etcd();
    cluster.replace(1, Ringd);

    let [id, etcd, ringd] = [cluster_id(&cluster), cluster.id(0), cluster.id(1)];
    let (valid, stream) = ([id, etcd, ringd], format!("GET /raft/stream/message/{etcd:x}"));
    let version = format!("\"etcdserver\":\"3.{}.0\"", cluster.etcd.minor);
    for (request, ids, body, status, text) in [
        (&*stream, [7, etcd, ringd], "", 412, "cluster ID mismatch"),
        (&stream, [id, etcd, 7], "", 412, "member ID mismatch"),
        ("POST /raft", [id, 7, ringd], "", 404, "no known member"),
        ("POST /raft", valid, "\x08\x63", 412, "unknown type"),
        ("POST /raft/snapshot", valid, "\0\0\0\0\0\0\0\x01\x0b", 412, "its message is damaged"),
        ("POST /raft/snapshot", valid, "too long", 412, "provide more memory"),
        ("GET /raft/probing", valid, "", 200, "\"OK\":true"),
        ("GET /members/hashkv", valid, "{\"revision\":1}", 404, ""),
        ("GET /version", valid, "", 200, &version),
    ] {
        let response = ask(&cluster, 1, request, ids, body);
        assert!(response.status == status && response.text().contains(text), "{request}: {}", response.text());
    }
    assert_eq!(cluster.insist(1, "GET", "/raft/probing", "").status, 404, "a client URL has none of these routes");

    // The new member gets the list of members from ringd. It has no streams until it has the log or a snapshot.
    let new = cluster.add_voter(0);
    cluster.kill(0);
    wait_until("ringd to lose the quorum", || cluster.metric(1, "etcd_server_has_leader") == 0.0);
    wait_until("the new member to follow ringd", || {
        // etcd ends if it can't reach any member within a short time.
        cluster.nodes[new].server.take_if(|server| server.has_exited());
        if !cluster.running().contains(&new) {
            cluster.launch(new, Etcd);
        }
        cluster.log(new).contains(&format!("elected leader {ringd:x}"))
    });

    cluster.start(0, Etcd);
    cluster.put(new, "k", "v");
    cluster.wait_for_equal_hashes();
}

#[test]
fn a_member_that_replays_its_takeover_tells_a_new_member_of_no_trial() {
    let mut cluster = plain_cluster(1, &["--election-timeout=1000"]);
    cluster.is_manual = true;
    cluster.start_etcd();
    let long = "x".repeat(1000);
    cluster.put(0, "long", &long);
    cluster.replace(0, Ringd);
    // A member only answers during its replay after an entry has waited for a value from the disk.
    let compare = Compare {
        key: "long".into(),
        target: CompareTarget::Value.into(),
        target_union: Some(CompareTargetUnion::Value(long.into())),
        ..Compare::default()
    };
    cluster.call(
        0,
        &TxnRequest { compare: vec![compare], ..txn_request([RequestOpKind::RequestPut(put_request("k", "v"))]) },
    );
    write_many_entries(&cluster);
    cluster.take_over(0, &["--yes"], Ok("ringd has taken over"));
    cluster.add_voter(0);

    cluster.kill(0);
    cluster.launch(0, Ringd);
    let address = cluster.nodes[0].peer_url.trim_start_matches("http://").parse().unwrap();
    // The replay is over sooner than the pause of `wait_for`.
    let begun = Instant::now();
    let members = loop {
        let response =
            Client::connect(address, PATIENCE).and_then(|mut client| client.try_request("GET", "/members", ""));
        if let Some(response) = response.ok().filter(|response| response.status == 200) {
            break response;
        }
        assert!(begun.elapsed() < PATIENCE, "no list of members");
        sleep(Duration::from_millis(1));
    };
    assert!(members.header("X-Raft-Term").is_some(), "a list without a term comes from a trial");
}

#[test]
fn only_a_trial_accepts_etcds_requests() {
    let mut cluster = plain_cluster(1, &["--election-timeout=1000"]);
    cluster.start_etcd();
    cluster.replace(0, Ringd);
    cluster.wait_for_stage(0, Stage::TakenOver);

    let ids = [cluster_id(&cluster), 7, cluster.id(0)];
    let requests = ["GET /raft/stream/message/7", "POST /raft", "POST /raft/snapshot"];
    for request in requests {
        let response = ask(&cluster, 0, request, ids, "");
        assert!(response.status == 412 && response.text().contains("start ringd instead of etcd"), "{request}");
    }
    assert_eq!(ask(&cluster, 0, "POST /leases", ids, "\x08\x07").status, 503, "404 would end the lease of a client");

    cluster.stop(0);
    cluster.nodes[0].data_dir = cluster.scratch.path().join("never etcd");
    cluster.start(0, Ringd);
    for request in requests.into_iter().chain(["POST /leases"]) {
        assert_eq!(ask(&cluster, 0, request, ids, "").text(), "404 page not found\n", "{request}");
    }
}
