//! Members that connect to each other with TLS.

use std::time::Duration;

use ringd_testkit::authority::CertificateFiles;
use ringd_testkit::{Instance, Server, snapshots_beyond, wait_until};

use crate::kinds::all_kinds;
use crate::{https_peer_url, mutual_flags, use_https_for_peers};

/// The number of entries that a leader keeps for slow followers: the default of `--snapshot-catchup-entries`.
const CATCH_UP_ENTRIES: u64 = 5_000;
/// Requests that are sent without waiting for the responses.
const BATCH: usize = 200;
/// Far more batches than two snapshots take on a busy machine.
const BATCHES_MAX: usize = 1_000;

/// Starts three members with HTTPS peer URLs. `flags` returns the flags for the member with the given number.
pub fn start_cluster(flags: impl Fn(usize) -> Vec<String>) -> Vec<(Instance, Server)> {
    let mut instances: Vec<Instance> = (0..3).map(|_| Instance::new()).collect();
    for (i, instance) in instances.iter_mut().enumerate() {
        instance.name = format!("m{i}");
        instance.flags = flags(i);
        use_https_for_peers(instance);
    }
    let cluster: Vec<String> = instances.iter().map(|i| format!("{}={}", i.name, https_peer_url(i))).collect();
    let start = |mut instance: Instance| {
        instance.flags.push(format!("--initial-cluster={}", cluster.join(",")));
        let server = instance.spawn();
        (instance, server)
    };
    instances.into_iter().map(start).collect()
}

/// Whether a member accepts a write. A member that the others refuse doesn't respond.
pub fn can_write(instance: &Instance) -> bool {
    let address = ([127, 0, 0, 1], instance.client_port).into();
    let client = ringd_testkit::Client::connect(address, Duration::from_secs(3));
    let response = client.and_then(|mut client| client.try_request("PUT", "/v2/keys/a", "value=1"));
    response.is_ok_and(|response| matches!(response.status, 200 | 201))
}

#[test]
fn members_with_valid_certificates_form_a_cluster() {
    let files = CertificateFiles::new();
    let flags = [mutual_flags(&files, "peer-", "good"), vec!["--peer-cert-allowed-cn=ringd".to_owned()]].concat();
    for (instance, _server) in &start_cluster(|_| flags.clone()) {
        wait_until("a write", || can_write(instance));
    }
}

#[test]
fn members_with_certificates_of_several_kinds_form_a_cluster() {
    if !ringd_testkit::has_program("openssl") {
        return;
    }
    let files = all_kinds();
    for (instance, _server) in
        &start_cluster(|i| mutual_flags(&files, "peer-", ["self-signed", "authority", "p521"][i]))
    {
        wait_until("a write", || can_write(instance));
    }
}

#[test]
fn members_can_have_a_separate_certificate_for_outgoing_connections() {
    let files = CertificateFiles::new();
    let mut flags = mutual_flags(&files, "peer-", "server-only");
    flags.push(format!("--peer-client-cert-file={}", files.text("good.crt")));
    flags.push(format!("--peer-client-key-file={}", files.text("good.key")));
    for (instance, _server) in &start_cluster(|_| flags.clone()) {
        wait_until("a write", || can_write(instance));
    }
}

#[test]
fn members_join_over_tls_and_receive_a_snapshot() {
    let files = CertificateFiles::new();
    let new_instance = |name: &str| {
        let mut instance = Instance::new();
        instance.name = name.to_owned();
        instance.flags = mutual_flags(&files, "peer-", "good");
        use_https_for_peers(&mut instance);
        instance.flags.push("--snapshot-count=300".to_owned());
        instance
    };
    let first = new_instance("m0");
    let mut servers = vec![first.start()];
    let mut client = first.connect();
    let mut batch = 0;
    while snapshots_beyond(&servers[0].stderr(), CATCH_UP_ENTRIES) < 2 {
        for n in batch * BATCH..(batch + 1) * BATCH {
            let body = format!("value={}-{n}", "x".repeat(100));
            client.send(ringd_testkit::form_head("PUT", &format!("/v2/keys/k{n}"), body.len()) + &body);
        }
        for _ in 0..BATCH {
            assert_eq!(client.receive().status, 201);
        }
        batch += 1;
        assert!(batch < BATCHES_MAX, "there are no two snapshots after entry {CATCH_UP_ENTRIES}");
    }
    let mut cluster = format!("m0={}", https_peer_url(&first));
    for name in ["m1", "m2"] {
        let mut instance = new_instance(name);
        let url = https_peer_url(&instance);
        wait_until("the new member", || {
            let request = format!(r#"{{"peerURLs":["{url}"]}}"#);
            let response = first.connect().post_json("/v2/members", &request);
            // 409: an earlier request was successful, but its response was late.
            response.is_ok_and(|response| matches!(response.status, 201 | 409))
        });
        cluster.push_str(&format!(",{name}={url}"));
        instance.flags.extend([format!("--initial-cluster={cluster}"), "--initial-cluster-state=existing".to_owned()]);
        let server = instance.spawn();
        server.wait_for_log("read the snapshot from the leader");
        assert!(first.request("PUT", "/v2/keys/last", "value=1").status < 300);
        wait_until("the value on the new member", || {
            let response = instance.try_request("GET", "/v2/keys/last?quorum=true", "");
            response.is_some_and(|response| response.status == 200 && response.json()["node"]["value"] == "1")
        });
        servers.push(server);
    }
}

#[test]
fn members_with_peer_auto_tls_form_a_cluster_and_one_without_data_can_return() {
    let flags = ["--peer-auto-tls", "--initial-cluster-state=auto"];
    let mut members = start_cluster(|_| flags.map(str::to_owned).to_vec());
    for (instance, _) in &members {
        wait_until("a write", || can_write(instance));
        assert!(instance.data_dir.join("fixtures/peer/cert.pem").exists());
    }
    let (instance, server) = members.pop().expect("three members");
    server.kill();
    std::fs::remove_dir_all(&instance.data_dir).expect("a data directory");
    let server = instance.spawn();
    wait_until("a write", || can_write(&instance));
    server.wait_for_log("joining the existing cluster");
}
