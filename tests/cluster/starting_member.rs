//! What clients see of a member that hasn't been ready yet, and what becomes of the writes that they give up.

use std::net::Shutdown;
use std::thread::sleep;
use std::time::Duration;

use ringd_messages::v3::*;
use ringd_testkit::cluster::Cluster;
use ringd_testkit::grpc::GrpcClient;
use ringd_testkit::v3::{put_request, watch_request};
use ringd_testkit::{Client, form_head, wait_until};

use crate::tools::common::{RINGCTL, all_text};

const ALONE: usize = 0;
/// Longer than the silence of a member that has been ready, and than the patience with a client that has closed its sending side.
const A_WHILE: Duration = Duration::from_secs(1);

/// How far the member gets without the others.
#[derive(Clone, Copy, PartialEq)]
enum Stage {
    /// It doesn't know yet whether the cluster exists, and has no node.
    Asking,
    /// Its node has no leader.
    Unready,
    /// It has served before the others were stopped.
    Leaderless,
}

fn start_alone(stage: Stage) -> Cluster {
    let mut cluster = Cluster::new(3, &["--initial-cluster-state=auto"]).with_elections();
    if stage == Stage::Asking {
        cluster.spawn(ALONE, &cluster.initial(&cluster.all()), &[]);
    } else {
        cluster = cluster.started();
        [1, 2].into_iter().for_each(|member| cluster.stop(member));
    }

    match stage {
        Stage::Asking => {}
        Stage::Unready => {
            cluster.stop(ALONE);
            cluster.restart(ALONE);
            cluster.wait_for_log(ALONE, "waiting for the cluster");
        }
        Stage::Leaderless => wait_until("the loss of the leader", || cluster.metric(ALONE, "ringd_unavailable") == 1.0),
    }
    wait_until("the member", || cluster.try_request(ALONE, "GET", "/livez", "").is_some());
    cluster
}

fn start_others(cluster: &mut Cluster) {
    let initial = cluster.initial(&cluster.all());
    [1, 2].into_iter().for_each(|member| cluster.spawn(member, &initial, &[]));
    cluster.wait_until_served(ALONE);
}

fn connect(cluster: &Cluster) -> GrpcClient {
    GrpcClient::open(&cluster.nodes[ALONE].address().to_string()).expect("a connection")
}

#[test]
fn only_requests_without_grpc_are_answered_before_the_member_is_ready() {
    for stage in [Stage::Asking, Stage::Unready] {
        let mut cluster = start_alone(stage);
        let (waiting, eager, probe) = (connect(&cluster), connect(&cluster), connect(&cluster));
        let create = WatchRequest { request_union: Some(WatchRequestKind::CreateRequest(watch_request("key", ""))) };
        let watch = eager.start(Method::Watch, &[], &create, false);
        let write = eager.start(Method::Put, &[], &put_request("key", "early"), true);

        let fields = [(":method", "GET"), (":scheme", "http"), (":authority", "member"), (":path", "/livez")];
        assert_eq!(probe.request(&fields, true).expect("a request").status().code, "OK");
        sleep(A_WHILE);
        assert!(!waiting.has_settings() && !eager.has_settings());

        start_others(&mut cluster);
        wait_until("the settings", || waiting.has_settings());
        write.result::<PutResponse>().expect("a write");
        assert_eq!(watch.event_values(1), ["early"]);
    }
}

fn post(cluster: &Cluster, headers: &str, key: &str, value_bytes: usize) -> Client {
    let body = format!(r#"{{"key":"{key}","value":"{}"}}"#, "A".repeat(value_bytes));
    let mut client = cluster.nodes[ALONE].connect();
    client
        .send(format!("POST /v3/kv/put HTTP/1.1\r\nHost: x\r\n{headers}Content-Length: {}\r\n\r\n{body}", body.len()));
    client
}

#[test]
fn no_write_takes_effect_after_its_client_has_given_up() {
    for stage in [Stage::Asking, Stage::Unready, Stage::Leaderless] {
        let mut cluster = start_alone(stage);
        let (client, closing) = (connect(&cluster), connect(&cluster));
        let cancelled = client.start(Method::Put, &[], &put_request("cancelled", ""), true);
        let _late = client.start(Method::Put, &[("grpc-timeout", "200m")], &put_request("late", ""), true);
        let _closed = closing.start(Method::Put, &[], &put_request("closed", ""), true);

        // The member stops reading behind a large request.
        let mut http = [4, 80_000].map(|bytes| post(&cluster, "", "Y2xvc2Vk", bytes)).into_iter().collect::<Vec<_>>();
        let _late_json = post(&cluster, "Grpc-Timeout: 200m\r\n", "bGF0ZQ==", 4);
        http.push(cluster.nodes[ALONE].connect());
        http[2].send(form_head("PUT", "/v2/keys/closed", 7) + "value=1");

        drop(cancelled);
        sleep(A_WHILE);
        closing.close();
        http.iter().for_each(|client| client.stream.shutdown(Shutdown::Both).expect("an open connection"));
        start_others(&mut cluster);

        // This write follows all that the member has proposed before.
        let after = cluster.grpc(ALONE);
        after.put("waiting", "");
        let keys: Vec<_> = after.range("\0", "\0").kvs.into_iter().map(|pair| String::from_utf8(pair.key)).collect();
        assert_eq!(keys, [Ok("waiting".to_owned())]);
        assert_eq!(cluster.request(ALONE, "GET", "/v2/keys/closed", "").status, 404);
    }
}

#[test]
fn ringctl_does_not_wait_for_the_history_without_a_limit() {
    let cluster = start_alone(Stage::Unready);
    for api in ["2", "3"] {
        let mut command = std::process::Command::new("timeout");
        command.arg("60").arg(&*RINGCTL).env("ETCDCTL_API", api);
        let output = command.args(["--endpoints", &cluster.nodes[ALONE].client_url(), "log", "key"]).output();
        let output = output.expect("ringctl runs");
        assert!(matches!(output.status.code(), Some(1..124)), "{:?} {}", output.status, all_text(&output));
    }
}
