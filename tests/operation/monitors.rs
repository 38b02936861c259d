//! `--listen-metrics-urls`, and the health checks on all ports.

use std::io::Read as _;

use ringd_testkit::{Client, HttpResponse, Instance, Server, free_port, wait_for};

fn get(port: u16, path: &str) -> HttpResponse {
    Client::open(port).expect("a connection").request("GET", path, "")
}

/// An instance with two metrics ports.
fn with_metrics_ports() -> (Instance, [u16; 2]) {
    let mut instance = Instance::new();
    let ports = [free_port(), free_port()];
    instance.flags.push(format!("--listen-metrics-urls=http://127.0.0.1:{},http://127.0.0.1:{}", ports[0], ports[1]));
    (instance, ports)
}

#[test]
fn metrics_ports_serve_metrics_and_health_only() {
    let (instance, ports) = with_metrics_ports();
    let server = instance.start();
    for port in ports {
        assert!(get(port, "/metrics").text().contains("etcd_server_has_leader 1\n"));
        let health = get(port, "/health");
        assert_eq!((health.status, &*health.text()), (200, "{\"health\":\"true\",\"reason\":\"\"}"));
        assert_eq!(health.header("access-control-allow-origin"), None);
        for path in ["/livez", "/readyz"] {
            assert_eq!((get(port, path).status, &*get(port, path).text()), (200, "ok\n"), "{path}");
        }
        for path in ["/v2/keys/", "/version", "/members", "/debug/vars", "/v2/stats/self", "/debug/pprof/", "/"] {
            assert_eq!(get(port, path).status, 404, "{path}");
        }
    }
    assert!(server.stderr().contains("listening for metrics on"), "{}", server.stderr());
}

#[test]
fn health_checks_respond_as_in_etcd_on_every_port() {
    let (instance, [metrics, _]) = with_metrics_ports();
    let server = instance.start();
    for port in [instance.client_port, instance.peer_port, metrics] {
        for (path, expected) in [
            ("/livez", "ok\n"),
            ("/livez?verbose", "[+]serializable_read ok\nok\n"),
            ("/livez/serializable_read", "ok\n"),
            ("/livez?verbose&exclude=serializable_read", "ok\n"),
            ("/readyz", "ok\n"),
            (
                "/readyz?verbose",
                "[+]data_corruption ok\n[+]serializable_read ok\n[+]non_learner ok\n[+]linearizable_read ok\nok\n",
            ),
            (
                "/readyz?verbose=&exclude=linearizable_read&exclude=data_corruption",
                "[+]serializable_read ok\n[+]non_learner ok\nok\n",
            ),
            ("/readyz/linearizable_read?verbose", "[+]linearizable_read ok\nok\n"),
        ] {
            let response = get(port, path);
            assert_eq!((response.status, &*response.text()), (200, expected), "{path}");
            assert_eq!(response.header("x-content-type-options"), Some("nosniff"), "{path}");
        }
        for path in ["/livez/linearizable_read", "/livez/nothing", "/livez/", "/readyz/NOSPACE"] {
            assert_eq!(get(port, path).status, 404, "{path}");
        }
        let mut client = Client::open(port).expect("a connection");
        let refused = client.request("PUT", "/livez", "");
        assert_eq!((refused.status, refused.header("allow")), (405, Some("GET")));
    }
    drop(server);
}

/// The cluster has two members, and only one of them starts.
#[test]
fn without_a_quorum_livez_succeeds_and_readyz_fails() {
    let (instance, [metrics, _]) = with_metrics_ports();
    let mut command = instance.command();
    let members = format!("default={},other=http://127.0.0.1:{}", instance.peer_url, free_port());
    let server = Server::spawn({
        command.args(["--initial-cluster", &members]);
        command
    });
    let livez = wait_for("the metrics port", || {
        assert!(!server.has_exited(), "{}", server.stderr());
        Client::open(metrics).and_then(|mut client| client.try_request("GET", "/livez", "")).ok()
    });
    assert_eq!((livez.status, &*livez.text()), (200, "ok\n"));
    let report = wait_for("the end of recovery", || {
        let readyz = get(metrics, "/readyz");
        let report = readyz.text();
        assert_eq!(readyz.status, 503, "{report}");
        // During recovery, the response has only one line.
        let is_recovered = report.contains("[+]data_corruption ok\n");
        assert!(is_recovered || report.contains("failed: this member "), "{report}");
        is_recovered.then_some(report)
    });
    assert!(report.contains("[-]serializable_read failed: clients are not served yet\n"), "{report}");
    assert!(report.ends_with("[-]linearizable_read failed: no quorum answered in time\n\n"), "{report}");
    assert_eq!(get(metrics, "/health").status, 503);
    assert_eq!(get(metrics, "/health?serializable=true").status, 200);
}

#[test]
fn a_metrics_port_with_tls_refuses_plain_http() {
    let mut instance = Instance::new();
    let port = free_port();
    instance.flags.extend(["--auto-tls".to_owned(), format!("--listen-metrics-urls=https://127.0.0.1:{port}")]);
    let server = instance.start();
    let mut client = Client::open(port).expect("a connection");
    client.send(b"GET /metrics HTTP/1.1\r\nHost: x\r\n\r\n");
    let refused = client.receive();
    assert_eq!(refused.status, 400, "{}", server.stderr());
}

#[test]
fn a_metrics_port_with_tls_needs_a_certificate() {
    let mut instance = Instance::new();
    let url = format!("https://127.0.0.1:{}", free_port());
    instance.flags.push(format!("--listen-metrics-urls={url}"));
    let mut server = instance.spawn();
    assert_eq!(server.wait_for_exit().code(), Some(1));
    assert!(server.stderr().contains(&format!("cannot listen on TLS for {url}")), "{}", server.stderr());
}

/// Containers without curl use shell redirections, with which lines may end with a line feed only.
#[test]
fn a_shell_can_request_health_without_curl() {
    let (instance, [metrics, _]) = with_metrics_ports();
    let _server = instance.start();
    for port in [instance.client_port, instance.peer_port, metrics] {
        for request in [
            r"GET /health HTTP/1.0\r\n",
            r"GET /health HTTP/1.1\nHost: localhost\n",
            r"GET /health HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n",
        ] {
            let script = format!("exec 3<>/dev/tcp/127.0.0.1/{port}; echo -e '{request}' >&3; cat <&3");
            let output = std::process::Command::new("bash").args(["-c", &script]).output().expect("bash runs");
            let output = String::from_utf8_lossy(&output.stdout);
            assert!(
                output.contains(" 200 OK\r\n") && output.ends_with("{\"health\":\"true\",\"reason\":\"\"}"),
                "{request}: {output}"
            );
        }
    }
}

#[test]
fn metrics_are_compressed_for_clients_that_accept_it() {
    let (instance, [metrics, _]) = with_metrics_ports();
    let _server = instance.start();
    for port in [instance.client_port, metrics] {
        let mut client = Client::open(port).expect("a connection");
        client.send(b"GET /metrics HTTP/1.1\r\nHost: x\r\nAccept-Encoding: gzip\r\n\r\n");
        let response = client.receive();
        assert_eq!(response.header("content-encoding"), Some("gzip"));
        let mut found = String::new();
        flate2::read::GzDecoder::new(&response.body[..]).read_to_string(&mut found).expect("a gzip body");
        assert!(
            found.contains("etcd_server_has_leader 1\n") && found.contains("etcd_server_learner_promote_successes 0\n")
        );
        assert_eq!(get(port, "/metrics").header("content-encoding"), None);
    }
}
