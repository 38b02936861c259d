//! What clients see of a member that can't serve, because its disk is frozen or because it has no quorum.

use std::process::{Child, Command, Stdio};

use ringd_client::{Client, Condition, Options, SetOptions};
use ringd_messages::v3::*;
use ringd_testkit::cluster::Cluster;
use ringd_testkit::grpc::{GrpcCall, GrpcClient};
use ringd_testkit::v3::{put_request, range_request, watch_request};
use ringd_testkit::{PATIENCE, installed_path, program_in_path, wait_until};

use super::slow_member::{HEALTHY, SICK, recover, stall, start, wait_until_moving};
use crate::tools::common::{all_text, ringctl};

const GO: &[(&str, &str)] = &[("client-api-version", "3.6")];
const REPEAT: &str = "UNAVAILABLE there is no connection available";
const BEHIND: &str = "this member can't keep up with the cluster";
const SERVING: i64 = 1;
const NOT_SERVING: i64 = 2;

/// `LeaseStatus` has the encoding of the response.
fn health(client: &GrpcClient) -> i64 {
    client.call_empty::<LeaseStatus>(Method::HealthCheck, &[]).expect("a status").id
}

/// Waits for both steps of GOAWAY.
fn wait_until_moved(client: &GrpcClient) {
    wait_until("GOAWAY", || client.go_aways().len() == 2);
    assert!(matches!(client.go_aways()[..], [first, last] if first == u32::MAX / 2 && last < first));
}

fn is_open(call: &GrpcCall) -> bool {
    call.wait(std::time::Duration::ZERO, |_| true, |now| now.ended.is_none())
}

#[test]
fn connections_move_and_calls_wait_for_the_recovery() {
    let cluster = start(HEALTHY, &[]);
    let (idle, client) = (cluster.grpc(SICK), cluster.grpc(SICK));
    idle.put("key", "old");
    let watch = client.watch(&[], watch_request("key", ""));
    let health_watch = client.start(Method::HealthWatch, &[], &(), true);

    let frozen = stall(&cluster);
    [&idle, &client].into_iter().for_each(wait_until_moved);

    // These calls need no quorum, and keep their new connection.
    let local = client.call(&RangeRequest { serializable: true, ..range_request("key", "") });
    assert_eq!(local.expect("a local read").kvs[0].value, b"old");
    let status: StatusResponse = client.call_empty(Method::Status, &[]).expect("a status");
    assert!(status.errors.concat().contains(BEHIND), "{status:?}");
    assert_eq!(health(&client), NOT_SERVING);
    assert!(client.go_aways().is_empty());

    let write = client.start(Method::Put, &[], &put_request("other", ""), true);
    wait_until_moved(&client);
    let read = client.start(Method::Range, &[], &range_request("key", ""), true);
    wait_until_moved(&client);
    let mut http = cluster.nodes[SICK].connect();
    http.begin_get("/v2/keys/?quorum=true");

    recover(&cluster, frozen);
    write.result::<PutResponse>().expect("a write");
    assert_eq!(read.result::<RangeResponse>().expect("a read").kvs[0].value, b"missed");
    assert_eq!(http.receive().status, 200);
    assert_eq!(watch.event_values(1), ["missed"]);
    assert_eq!(
        [0, 1, 2].map(|number| health_watch.response::<LeaseStatus>(number).id),
        [SERVING, NOT_SERVING, SERVING]
    );
}

#[test]
fn probes_fail_at_once() {
    let cluster = start(HEALTHY, &[]);
    let _frozen = stall(&cluster);

    for path in ["/health", "/readyz"] {
        let response = cluster.request(SICK, "GET", path, "");
        assert!(response.status == 503 && response.text().contains(BEHIND), "{response:?}");
    }
    for path in ["/v2/keys/", "/v2/members", "/livez", "/health?serializable=true"] {
        assert_eq!(cluster.request(SICK, "GET", path, "").status, 200, "{path}");
    }
}

#[test]
fn the_go_client_gets_back_what_has_had_no_effect() {
    let cluster = start(HEALTHY, &[]);
    let client = cluster.grpc(SICK);
    client.call(&LeaseGrantRequest { id: 1, ttl: 600 }).expect("a lease");
    let watch = client.watch(GO, watch_request("key", ""));
    let renewals = client.start(Method::LeaseKeepAlive, GO, &LeaseKeepAliveRequest { id: 1 }, false);
    renewals.response::<()>(0);

    let frozen = cluster.nodes[SICK].freeze();
    cluster.grpc(HEALTHY).put("key", "missed");
    let proposed = client.start(Method::Put, GO, &put_request("proposed", ""), true);
    let read = client.start(Method::Range, GO, &range_request("key", ""), true);
    wait_until_moving(&cluster, true);
    assert_eq!([watch, renewals, read].map(|call| call.status().to_string()), [REPEAT; 3]);

    let calls: [&dyn Fn() -> GrpcCall; 5] = [
        &|| client.start(Method::Put, GO, &put_request("returned", ""), true),
        &|| client.start(Method::Range, &[GO[0], ("grpc-timeout", "60S")], &range_request("key", ""), true),
        &|| client.start(Method::Lock, GO, &LockRequest { name: b"returned".to_vec(), lease: 1 }, true),
        &|| client.start(Method::MemberRemove, GO, &MemberRemoveRequest { id: 1 }, true),
        &|| client.watch(GO, watch_request("key", "")),
    ];
    for call in calls {
        assert_eq!(call().status().to_string(), REPEAT);
        assert!(!client.go_aways().is_empty(), "the client would repeat the call on the same connection");
    }

    let patient = client.start(Method::Range, GO, &range_request("key", ""), true);
    wait_until_moved(&client);

    recover(&cluster, frozen);
    patient.result::<RangeResponse>().expect("a read");
    assert_ne!(proposed.status().to_string(), REPEAT);
    client.put("key", "new");
    assert_eq!(client.range("returned", "returnee").count, 0);
}

#[test]
fn a_watch_only_moves_if_it_can_be_resumed() {
    let cluster = start(HEALTHY, &[]);
    let client = cluster.grpc(SICK);
    let quiet = client.watch(GO, watch_request("quiet", ""));
    let notified = client.watch(GO, WatchCreateRequest { progress_notify: true, ..watch_request("quiet", "") });
    let active = client.watch(GO, watch_request("active", ""));
    let revision = (0..3).map(|_| client.put("active", "")).last().expect("a revision");
    client.call(&CompactionRequest { revision, physical: false }).expect("a compaction");

    let _frozen = stall(&cluster);
    assert_eq!([&notified, &active].map(|call| call.status().to_string()), [REPEAT; 2]);
    assert_eq!(notified.response::<WatchResponse>(1).header.expect("a header").revision, revision);
    assert!(is_open(&quiet));
}

fn etcdctl(program: &std::path::Path, endpoint: &str, args: &[&str]) -> Child {
    let mut command = Command::new(program);
    command.env("ETCDCTL_API", "3").args(["--endpoints", endpoint, "--dial-timeout=90s", "--command-timeout=90s"]);
    command.args(args).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("etcdctl starts")
}

/// The repetition depends on a text that etcd doesn't document.
#[test]
fn etcdctl_repeats_a_write_until_its_only_member_has_recovered() {
    let returned = r#"grpc_server_handled_total{grpc_code="Unavailable",grpc_method="Put",grpc_service="etcdserverpb.KV",grpc_type="unary"}"#;

    for program in &[program_in_path("etcdctl"), installed_path("etcd-3.5/etcdctl")] {
        let cluster = start(HEALTHY, &[]);
        let frozen = stall(&cluster);
        let put = etcdctl(program, &cluster.nodes[SICK].client_url(), &["put", "once", "value"]);
        wait_until("three attempts", || cluster.metric(SICK, returned) >= 3.0);

        recover(&cluster, frozen);
        let output = put.wait_with_output().expect("etcdctl ends");
        assert!(output.status.success(), "{}", all_text(&output));
        assert_eq!(cluster.grpc(HEALTHY).range("once", "").kvs[0].version, 1);
    }
}

#[test]
fn without_a_quorum_calls_are_answered_as_by_etcd() {
    let mut cluster = Cluster::new(3, &[]).with_elections().started();
    let client = cluster.grpc(SICK);
    let revision = client.put("key", "old");
    let open = client.watch(&[("hasleader", "true")], watch_request("key", ""));
    [1, 2].into_iter().for_each(|member| cluster.kill(member));
    wait_until_moving(&cluster, true);

    let url = cluster.nodes[SICK].client_url();
    for args in [&["endpoint", "status"][..], &["member", "list"], &["get", "--consistency=s", "key"]] {
        let output = etcdctl(&program_in_path("etcdctl"), &url, args).wait_with_output().expect("etcdctl ends");
        assert!(output.status.success(), "{}", all_text(&output));
    }
    assert_eq!(health(&client), SERVING);

    let history = client.watch(GO, WatchCreateRequest { start_revision: revision, ..watch_request("key", "") });
    assert_eq!(history.event_values(1), ["old"]);

    assert_eq!(open.status().message, "etcdserver: no leader");
    let needs_leader = [GO[0], ("hasleader", "true")];
    for method in [Method::Put, Method::Watch] {
        assert_eq!(client.start(method, &needs_leader, &(), true).status().message, "etcdserver: no leader");
    }
}

#[test]
fn a_stopping_member_moves_its_connections_and_refuses_new_ones() {
    let mut cluster = Cluster::new(1, &[]).started();
    let client = cluster.grpc(0);
    let health_watch = client.start(Method::HealthWatch, &[], &(), true);
    health_watch.response::<()>(0);
    // An incomplete call delays the exit.
    let write = client.begin(Method::Put.path(), &[]).expect("a call");

    cluster.signal(0, 15);
    wait_until_moved(&client);
    assert_eq!(health_watch.response::<LeaseStatus>(1).id, NOT_SERVING);
    let refusal = std::net::TcpStream::connect(cluster.nodes[0].address()).expect_err("no listener");
    assert_eq!(refusal.kind(), std::io::ErrorKind::ConnectionRefused);

    write.send(&prost::Message::encode_to_vec(&put_request("key", "")), true).expect("the request is sent");
    write.result::<PutResponse>().expect("a write");
    cluster.wait_for_exit(0);
}

#[test]
fn ringctl_and_the_library_write_at_another_member() {
    let cluster = start(HEALTHY, &[]);
    let urls = [SICK, HEALTHY].map(|member| cluster.nodes[member].client_url());
    let _frozen = stall(&cluster);

    let options = Options { request_timeout: PATIENCE, total_timeout: None, ..Options::default() };
    let mut library = Client::new(urls.iter().map(|url| url.parse().expect("a URL")).collect(), options);
    library.check_members();
    let create =
        SetOptions { condition: Condition { exists: Some(false), ..Condition::default() }, ..SetOptions::default() };
    library.set("/library", "1", &create).expect("a write at the second member");

    for (api, command) in [("2", "mk"), ("3", "put")] {
        let output = ringctl(api, &["--endpoints", &urls.join(","), command, "/ringctl", "1"]);
        assert!(output.status.success(), "{}", all_text(&output));
    }
}
