//! The log, the metrics and the ports of a server that starts.

use std::process::Command;

use ringd_testkit::{
    Client, Instance, build_program, scratch, snapshots_beyond, wait_until, without_ring_advice, without_settings,
};

use super::common::{samples, stop};

#[test]
fn the_log_of_a_start_has_the_lines_that_programs_wait_for() {
    let instance = Instance::new();
    let log = stop(instance.start());
    let url = instance.client_url();
    let published = log.lines().find(|line| line.contains("published")).expect("the published line");
    assert!(published.contains("Name:default") && published.contains(&url), "{published}");
    for phrase in ["enabled capabilities for version 3.7", "ready to serve client requests", "stopped"] {
        assert!(log.contains(phrase), "{phrase}: {log}");
    }
    let check_first_line = |log: &str, before: &str| {
        let log = without_ring_advice(log);
        let first = log.lines().next().unwrap_or_default();
        let data = format!("data in {} ({before})", instance.data_dir.display());
        let version = format!("ringd {} ", env!("CARGO_PKG_VERSION"));
        assert!([version, data, url.clone()].iter().all(|part| first.contains(part)), "{first}");
    };
    check_first_line(&log, "new");
    check_first_line(&stop(instance.start()), "used before");
}

#[test]
fn a_port_in_use_is_logged_at_once_and_ends_the_start_after_some_retries() {
    let instance = Instance::new();
    let _listener = std::net::TcpListener::bind(("127.0.0.1", instance.client_port)).expect("a free port");
    let mut server = instance.spawn();
    let error = format!("listen tcp 127.0.0.1:{}: bind: Address already in use", instance.client_port);
    server.wait_for_log(&format!("{error} (os error 98); retrying"));
    assert!(!server.has_exited(), "{}", server.stderr());
    assert_eq!(server.wait_for_exit().code(), Some(1));
    assert_eq!(server.stderr().matches(&error).count(), 2, "{}", server.stderr());
}

#[test]
fn only_an_unoptimized_build_says_so() {
    let log = stop(Instance::new().start());
    let is_debug_build = ringd_testkit::ringd_program().ends_with("debug/ringd");
    assert_eq!(log.contains("this build is unoptimized"), is_debug_build, "{log}");
}

#[test]
fn a_refused_addition_of_a_member_is_logged() {
    let instance = Instance::new();
    let server = instance.start();
    let add = |port: u16| {
        let body = format!("{{\"peerURLs\":[\"http://127.0.0.1:{port}\"]}}");
        instance.connect().post_json("/v2/members", &body).expect("a response").status
    };
    assert_eq!(add(1), 201, "a cluster of one member can grow");
    assert_eq!(add(2), 500, "the second member has not started");
    let log = stop(server);
    let text = "re-configuration failed due to not enough started members";
    assert!(log.lines().any(|line| line.contains("WARN") && line.contains(text)), "{log}");
}

#[test]
fn metrics_count_requests_and_writes() {
    let instance = Instance::new();
    let server = instance.start();
    let before = samples(&instance);
    let mut client = instance.connect();
    for round in 0..3 {
        assert!(client.request("PUT", "/v2/keys/a", &format!("value={round}")).status < 300);
    }
    assert_eq!(client.request("GET", "/v2/keys/a", "").status, 200);
    assert_eq!(client.request("GET", "/v2/keys/a?quorum=true", "").status, 200);
    assert_eq!(client.request("GET", "/v2/keys/none", "").status, 404);
    assert_eq!(client.request("DELETE", "/v2/keys/none", "").status, 404);
    assert_eq!(instance.request("GET", "/health", "").json()["health"], "true");
    let after = samples(&instance);
    let growth = |name: &str| after.get(name).unwrap_or(&0.0) - before.get(name).unwrap_or(&0.0);
    for (name, by) in [
        ("etcd_http_received_total{method=\"PUT\"}", 3.0),
        ("etcd_http_received_total{method=\"GET\"}", 2.0),
        ("etcd_http_received_total{method=\"QGET\"}", 1.0),
        ("etcd_http_failed_total{code=\"404\",method=\"GET\"}", 1.0),
        ("etcd_http_failed_total{code=\"404\",method=\"DELETE\"}", 1.0),
        ("etcd_http_successful_duration_seconds_count{method=\"PUT\"}", 3.0),
        ("etcd_http_successful_duration_seconds_count{method=\"GET\"}", 1.0),
        ("etcd_http_successful_duration_seconds_count{method=\"QGET\"}", 1.0),
        ("etcd_debugging_store_writes_total{action=\"set\"}", 3.0),
        ("etcd_debugging_store_writes_failed_total{action=\"delete\"}", 1.0),
        ("etcd_server_health_success", 1.0),
        ("etcd_server_proposals_failed_total", 0.0),
        ("ringd_store_nodes", 1.0),
        ("ringd_store_index", 3.0),
    ] {
        assert!((growth(name) - by).abs() < 0.5, "{name} grew by {}, not {by}", growth(name));
    }
    for name in [
        "etcd_disk_wal_fsync_duration_seconds_count",
        "etcd_disk_wal_write_bytes_total",
        "etcd_network_client_grpc_received_bytes_total",
        "etcd_network_client_grpc_sent_bytes_total",
        "ringd_sync_duration_seconds_count",
        "ringd_batch_entries_count",
        "ringd_loop_stall_seconds_count",
        "ringd_connections_accepted_total",
        "etcd_disk_wal_write_duration_seconds_count",
    ] {
        assert!(growth(name) > 0.0, "{name} did not grow");
    }
    for name in
        ["os_fd_used", "process_resident_memory_bytes", "process_max_fds", "ringd_ready_seconds", "ringd_connections"]
    {
        assert!(after[name] > 0.0, "{name}");
    }
    let longest = after["ringd_loop_stall_longest_seconds{step=\"turn\"}"];
    assert!(longest > 0.0 && longest <= after["ringd_loop_stall_recent_seconds"] + 1e-9, "{longest}");
    for (name, value) in [
        ("etcd_server_has_leader", 1.0),
        ("etcd_server_is_leader", 1.0),
        ("etcd_server_is_learner", 0.0),
        ("etcd_server_leader_changes_seen_total", 1.0),
        ("etcd_server_version{server_version=\"3.7.1\"}", 1.0),
        ("etcd_cluster_version{cluster_version=\"3.7\"}", 1.0),
    ] {
        assert!(after.get(name).is_some_and(|found| (found - value).abs() < 0.5), "{name}: {:?}", after.get(name));
    }
    drop(server);
}

#[test]
fn the_peer_port_sends_no_headers_for_browsers() {
    let instance = Instance::new();
    let server = instance.start();
    let mut peer = Client::open(instance.peer_port).expect("a connection");
    let health = peer.request("GET", "/health", "");
    assert_eq!((health.status, health.header("access-control-allow-origin")), (200, None));
    assert_eq!(peer.request("GET", "/metrics", "").status, 200);
    let members = peer.request("GET", "/members", "");
    assert_eq!((members.status, members.json()[0]["name"].as_str()), (200, Some("default")));
    assert_eq!(peer.request("GET", "/v2/keys/", "").status, 404);
    assert_eq!(instance.request("GET", "/health", "").header("access-control-allow-origin"), Some("*"));
    drop(server);
}

#[test]
fn health_checks_accept_the_options_of_etcd() {
    let instance = Instance::new();
    let server = instance.start();
    for query in ["", "?serializable=true", "?exclude=NOSPACE"] {
        let health = instance.request("GET", &format!("/health{query}"), "");
        assert_eq!((health.status, &health.body[..]), (200, &b"{\"health\":\"true\",\"reason\":\"\"}"[..]), "{query}");
    }
    drop(server);
}

/// Programs wait for the line with the cluster version, also when a snapshot has replaced the entry that sets it.
#[test]
fn a_start_from_a_snapshot_logs_its_content_and_the_cluster_version() {
    let instance = Instance::with_flags(&["--snapshot-count=10"]);
    let server = instance.start();
    for number in 0..60 {
        let body = format!("{{\"key\":\"{}\",\"value\":\"eA==\"}}", ["YQ==", "Yg==", "Yw=="][number % 3]);
        assert_eq!(instance.request("POST", "/v3/kv/put", &body).status, 200);
    }
    wait_until("snapshots", || snapshots_beyond(&server.stderr(), 20) >= 2);
    server.kill();
    for _ in 0..2 {
        let server = instance.start();
        let log = server.stderr();
        assert_eq!(log.matches("enabled capabilities for version 3.").count(), 1, "{log}");
        let recovered = log.lines().find(|line| line.contains("recovered ")).expect("the recovered state");
        // Revision 60 or 61, because the server may have been killed before it stored the commit index of the last put.
        assert!(recovered.contains("keys=3 revision=6"), "{recovered}");
    }
}

#[test]
fn clients_reach_a_socket_file_with_an_absolute_path() {
    let scratch = scratch();
    let path = scratch.path().join("c.sock").display().to_string();
    let mut instance = Instance::new();
    instance.flags = vec![format!("--listen-client-urls={},unix://{path}", instance.server_url())];

    std::fs::write(&path, "data").expect("a file");
    let mut rejected = instance.spawn();
    assert!(!rejected.wait_for_exit().success());
    rejected.wait_for_log("the file exists and is not a socket");
    std::fs::rename(&path, scratch.path().join("moved")).expect("the file was kept");

    let _server = instance.start();
    for url in [format!("unix://{path}"), format!("unix:{path}"), "unix:c.sock".to_owned()] {
        let mut command = without_settings(Command::new(build_program("ringctl")));
        command.args(["--dial-timeout=60s", "--command-timeout=60s", "--max-request-bytes=1MiB", "--endpoints", &url]);
        let output = command.args(["put", "a", "1"]).env("ETCDCTL_API", "3").current_dir(scratch.path()).output();
        let output = output.expect("ringctl runs");
        assert_eq!(String::from_utf8_lossy(&output.stdout), "OK\n", "{url}: {output:?}");
    }
}

#[test]
fn ring_epoll_uses_epoll_where_io_uring_exists() {
    let instance = Instance::with_flags(&["--ringd-ring=epoll"]);
    let server = instance.start();
    assert_eq!(instance.metric("ringd_ring{kind=\"epoll\"}"), 1.0);
    assert!(!stop(server).contains("no io_uring here"));
}
