//! What clients and operators see of a member whose file system is frozen.

use ringd_client::{Client, Condition, Options, SetOptions};
use ringd_messages::v3::*;
use ringd_testkit::cluster::{Cluster, others};
use ringd_testkit::grpc::{GrpcCall, GrpcClient};
use ringd_testkit::v3::{put_request, range_request, watch_request};
use ringd_testkit::{Frozen, HttpResponse, PATIENCE, wait_until};

use crate::tools::common::{ringctl, ringctl_with, text};

const SICK: usize = 0;
const HEALTHY: usize = 1;
const HANDOVERS: &str = "ringd_slow_leader_handovers_total";
const REFUSED_STREAM: &str = "UNAVAILABLE stream reset: [0, 0, 0, 7]";
const BEHIND: &str = "this member can't keep up with the cluster";

fn start(leader: usize, flags: &[&str]) -> Cluster {
    // Long enough that a busy machine causes no election. The refusals begin after two timeouts.
    let cluster = Cluster::new(3, &[&["--election-timeout=3000"], flags].concat()).on_loop_disks().started();
    cluster.move_leader(leader);
    cluster.wait_until_served(SICK);
    cluster
}

fn wait_until_refusing(cluster: &Cluster, is_refusing: bool) {
    wait_until("a change of the refusals", || cluster.metric(SICK, "ringd_unavailable") == f64::from(is_refusing));
}

/// Lets the sick member miss a write, and waits until it refuses requests.
fn stall(cluster: &Cluster) -> Frozen {
    let frozen = cluster.nodes[SICK].freeze();
    cluster.grpc(HEALTHY).put("key", "missed");
    wait_until_refusing(cluster, true);
    frozen
}

fn recover(cluster: &Cluster, frozen: Frozen) {
    drop(frozen);
    wait_until_refusing(cluster, false);
}

/// The name and the labels of a metric about the disk of the sick member.
fn disk_series(cluster: &Cluster, metric: &str) -> String {
    let id = cluster.member_id(HEALTHY, "m0").expect("a member");
    format!(r#"{metric}{{cause="disk",member="{id}",name="m0"}}"#)
}

fn is_serving(client: &GrpcClient) -> bool {
    // `LeaseStatus` has the encoding of the response.
    client.call_empty::<LeaseStatus>(Method::HealthCheck, &[]).expect("a status").id == 1
}

#[track_caller]
fn assert_unavailable(response: &HttpResponse) {
    assert!(response.status == 503 && response.text().contains(BEHIND), "{}{}", response.head, response.text());
}

/// A reset would tell the client that the call has had no effect.
#[track_caller]
fn assert_interrupted(call: &GrpcCall) {
    assert_eq!(call.status().to_string(), format!("UNAVAILABLE etcdserver: {BEHIND}: use another member"));
}

#[test]
fn grpc_calls_that_need_the_quorum_are_refused_without_effect() {
    let cluster = start(HEALTHY, &[]);
    let client = cluster.grpc(SICK);
    client.put("key", "old");
    let frozen = cluster.nodes[SICK].freeze();
    let proposed = client.start(Method::Put, &[], &put_request("key", "proposed"), true);
    wait_until_refusing(&cluster, true);

    let calls = [
        client.start(Method::Put, &[], &put_request("refused", ""), true),
        client.start(Method::Range, &[], &range_request("key", ""), true),
        client.start(Method::LeaseGrant, &[], &LeaseGrantRequest { id: 1, ttl: 600 }, true),
        client.start(Method::Lock, &[], &LockRequest { name: b"refused".to_vec(), lease: 0 }, true),
        client.start(Method::MemberRemove, &[], &MemberRemoveRequest { id: 1 }, true),
        client.begin(Method::LeaseKeepAlive.path(), &[]).expect("a call"),
        client.begin(Method::Watch.path(), &[]).expect("a call"),
    ];
    assert_eq!(calls.map(|call| call.status().to_string()), [REFUSED_STREAM; 7]);
    assert!(!is_serving(&client));

    let local = client.call(&RangeRequest { serializable: true, ..range_request("key", "") });
    assert_eq!(local.expect("a local read").kvs[0].value, b"old");
    let status: StatusResponse = client.call_empty(Method::Status, &[]).expect("a status");
    assert!(status.errors.concat().contains(BEHIND), "{status:?}");

    recover(&cluster, frozen);
    assert_ne!(proposed.status().to_string(), REFUSED_STREAM);
    client.put("key", "new");
    assert_eq!(client.range("refused", "refusee").count, 0);
    assert!(is_serving(&client));
}

#[test]
fn http_requests_that_need_the_quorum_get_status_503() {
    let cluster = start(HEALTHY, &[]);
    let mut client = cluster.nodes[SICK].connect();
    let frozen = stall(&cluster);

    assert_unavailable(&client.request("PUT", "/v2/keys/refused", "value=1"));
    assert_unavailable(&client.request("DELETE", "/v2/members/1", ""));
    for path in ["/v2/keys/?quorum=true", "/v2/keys/key?wait=true", "/health", "/readyz"] {
        assert_unavailable(&client.request("GET", path, ""));
    }
    for path in ["/v3/kv/put", "/v3/kv/range", "/v3/watch", "/v3/lease/keepalive", "/v3/election/observe"] {
        assert_unavailable(&cluster.post_json(SICK, path, r#"{"key":"YQ=="}"#).expect("a response"));
    }
    for path in ["/v2/keys/", "/v2/members", "/livez", "/health?serializable=true"] {
        assert_eq!(client.request("GET", path, "").status, 200, "{path}");
    }

    recover(&cluster, frozen);
    assert_eq!(client.request("PUT", "/v2/keys/refused?prevExist=false", "value=2").status, 201);
}

#[test]
fn open_streams_end_and_a_waiter_for_a_lock_keeps_its_place() {
    let cluster = start(HEALTHY, &[]);
    let (client, other) = (cluster.grpc(SICK), cluster.grpc(HEALTHY));
    let [first, second] = [1, 2].map(|lease| {
        client.call(&LeaseGrantRequest { id: lease, ttl: 600 }).expect("a lease");
        LockRequest { name: b"lock".to_vec(), lease }
    });
    other.call(&first).expect("the lock");
    let waiter = client.start(Method::Lock, &[], &second, true);
    wait_until("the waiter", || client.range("lock/2", "").count == 1);
    let place = client.range("lock/2", "").kvs.remove(0);

    let watch = client.watch(&[], watch_request("key", ""));
    let renewals = client.start(Method::LeaseKeepAlive, &[], &LeaseKeepAliveRequest { id: 2 }, false);
    let observer = client.start(Method::Observe, &[], &LeaderRequest { name: b"lock".to_vec() }, true);
    let streams = [watch, renewals, observer, client.start(Method::HealthWatch, &[], &(), true)];
    streams.iter().for_each(|stream| stream.response::<()>(0));
    let mut v2 = cluster.nodes[SICK].connect();
    v2.begin_get("/v2/keys/key?wait=true");
    let head = v2.receive_head().expect("a watch");

    let frozen = stall(&cluster);
    streams.iter().chain([&waiter]).for_each(assert_interrupted);
    v2.receive_body(&head, |part| assert!(part.is_empty())).expect("the end of the watch");

    other.call(&LeaseRevokeRequest { id: 1 }).expect("the end of the first lease");
    let won = other.call(&second).expect("the lock").header.expect("a header").revision;
    recover(&cluster, frozen);
    // This write follows all that the member has proposed before.
    client.put("key", "new");
    assert_eq!(client.range("lock/2", "").kvs, [KeyValue { mod_revision: won, version: 2, ..place }]);
}

#[test]
fn nothing_is_refused_without_a_quorum() {
    let mut cluster = start(HEALTHY, &[]);
    let _frozen = stall(&cluster);

    cluster.kill(HEALTHY);
    wait_until_refusing(&cluster, false);

    let client = cluster.grpc(SICK);
    client.watch(&[], watch_request("key", ""));
    let error = client.call_with(&[("grpc-timeout", "100m")], &range_request("key", "")).expect_err("no quorum");
    assert_eq!(error.code, "DEADLINE_EXCEEDED");
}

#[test]
fn ringctl_and_the_library_write_at_another_member() {
    let cluster = start(HEALTHY, &[]);
    let urls = [SICK, HEALTHY].map(|member| cluster.nodes[member].client_url());
    let _frozen = stall(&cluster);

    // Without checks of the members, the write goes to the first one.
    let options = Options { request_timeout: PATIENCE, total_timeout: None, ..Options::default() };
    let mut library = Client::new(urls.iter().map(|url| url.parse().expect("a URL")).collect(), options);
    let create =
        SetOptions { condition: Condition { exists: Some(false), ..Condition::default() }, ..SetOptions::default() };
    library.set("/library", "1", &create).expect("a write at the second member");

    for (api, command) in [("2", "mk"), ("3", "put")] {
        let output = ringctl(api, &["--endpoints", &urls.join(","), command, "/ringctl", "1"]);
        assert!(output.status.success(), "{}", text(&output.stderr));
    }
}

#[test]
fn a_slow_leader_hands_over_and_all_members_name_it() {
    let cluster = start(SICK, &[]);
    let slow = disk_series(&cluster, "ringd_member_slow");
    let frozen = stall(&cluster);

    cluster.wait_until_one_leads(&others(SICK));
    cluster.wait_for_log(SICK, "handing leadership over");
    cluster.wait_for_log(SICK, "this member refuses requests");
    assert!(cluster.metric(SICK, HANDOVERS) >= 1.0);

    let id = cluster.member_id(HEALTHY, "m0").expect("a member");
    for member in cluster.all() {
        cluster.wait_for_log(member, &format!("member m0 ({id}) is slow because of its disk"));
        wait_until("the gauge", || cluster.metric(member, &slow) == 1.0);
        assert!(cluster.metric(member, &disk_series(&cluster, "ringd_member_delay_seconds")) > 0.0);
    }

    let top = ringctl_with(&cluster.nodes[SICK], "3", &["top", "--once"]);
    assert!(top.contains("Member m0 is slow because of its disk, and refuses requests"), "{top}");
    let top = ringctl_with(&cluster.nodes[SICK], "2", &["top", "--once", "--json"]);
    let row = &serde_json::from_str::<serde_json::Value>(&top).expect("JSON")["members"][SICK];
    assert!(row["slow"] == "disk" && row["unavailable"] == true, "{top}");

    recover(&cluster, frozen);
    wait_until("the end of the report", || cluster.metric(HEALTHY, &slow) == 0.0);
}

#[test]
fn a_flag_keeps_a_slow_leader() {
    let cluster = start(SICK, &["--ringd-slow-leader-handover=false"]);
    let (client, slow) = (cluster.grpc(HEALTHY), disk_series(&cluster, "ringd_member_slow"));
    let _frozen = cluster.nodes[SICK].freeze();
    let _write = client.start(Method::Put, &[], &put_request("key", "missed"), true);

    // A stall causes a handover long before this report.
    wait_until("the gauge", || cluster.metric(SICK, &slow) == 1.0);

    assert!(cluster.says_it_leads(SICK));
    assert_eq!(cluster.metric(SICK, HANDOVERS), 0.0);
}
