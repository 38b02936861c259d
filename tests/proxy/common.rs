//! Starts v2 proxies, and checks them with any server behind them.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::time::Duration;

use ringd_testkit::cluster::Cluster;
use ringd_testkit::{Instance, Server, free_port, wait_until};

/// Starts a proxy and waits until it knows its endpoints.
pub fn proxy(name: &str, scratch: &Path, initial: &str, flags: &[&str]) -> (Instance, Server) {
    let instance = Instance::named(name, scratch);
    let server = instance.ringd(&[&["--initial-cluster", initial, "--proxy", "on"][..], flags].concat());
    server.wait_for_log("v2 proxy started listening");
    wait_until("the proxy to know its members", || !endpoints(&instance).is_empty());
    (instance, server)
}

/// The endpoints that the proxy reports.
pub fn endpoints(instance: &Instance) -> Vec<String> {
    let reported = instance.request("GET", "/v2/config/local/proxy", "").json();
    reported["endpoints"].as_array().expect("a list").iter().filter_map(|url| url.as_str().map(str::to_owned)).collect()
}

pub fn check_requests(upstream: &Cluster, scratch: &Path) {
    let metrics_port = free_port();
    let metrics_url = format!("http://127.0.0.1:{metrics_port}");
    let (instance, server) =
        proxy("proxy", scratch, &upstream.initial(&upstream.all()), &["--listen-metrics-urls", &metrics_url]);
    assert!(server.stderr().contains("proxy: this proxy supports v2 API only!"));
    // The proxy of etcd 3.4.23 doesn't open the metrics port either, but logs no warning.
    server.wait_for_log("proxy: ignored --listen-metrics-urls");
    assert!(TcpStream::connect(("127.0.0.1", metrics_port)).is_err());
    assert!(!instance.data_dir.join("member").exists());
    let file = std::fs::read_to_string(instance.data_dir.join("proxy/cluster")).expect("etcd's file");
    assert_eq!(file, format!("{{\"PeerURLs\":[\"{}\"]}}", upstream.nodes[0].peer_url));
    assert_eq!(endpoints(&instance), [upstream.nodes[0].client_url()]);

    let created = instance.request("PUT", "/v2/keys/a", "value=1");
    assert_eq!((created.status, created.json()["node"]["value"].as_str()), (201, Some("1")));
    assert!(created.etcd_index() > 0);
    let origins = created.head.lines().filter(|line| line.starts_with("Access-Control-Allow-Origin:")).count();
    assert_eq!(origins, 1, "{}", created.head);
    assert_eq!(instance.request("GET", "/v2/keys/a?quorum=true", "").json()["node"]["value"], "1");
    assert_eq!(upstream.nodes[0].request("GET", "/v2/keys/a", "").json()["node"]["value"], "1");
    assert_eq!(instance.request("PUT", "/v2/keys/a?prevValue=2", "value=3").status, 412);
    assert_eq!(instance.request("GET", "/v2/keys/none", "").status, 404);
    assert_eq!(instance.request("DELETE", "/v2/keys/a", "").status, 200);
    let version = instance.request("GET", "/version", "").json()["etcdserver"].clone();
    assert!(version.as_str().is_some_and(|version| version.starts_with("3.")), "{version}");
    assert_eq!(instance.request("GET", "/health", "").json()["health"], "true");
    assert_eq!(instance.request("OPTIONS", "/v2/keys/a", "").status, 200);
    let refused = instance.request("POST", "/v2/config/local/proxy", "");
    assert_eq!((refused.status, refused.header("allow")), (405, Some("GET")));
    let head = instance.connect().try_request("HEAD", "/v2/keys/", "");
    assert_eq!(head.expect("a response").status, 200);

    // A large value, and responses in the order of pipelined requests.
    let big = "x".repeat(700_000);
    assert_eq!(instance.request("PUT", "/v2/keys/big", &format!("value={big}")).status, 201);
    assert_eq!(instance.request("GET", "/v2/keys/big", "").json()["node"]["value"], big.as_str());
    let mut client = instance.connect();
    let get = |path: &str| format!("GET {path} HTTP/1.1\r\nHost: x\r\n\r\n");
    client.send([get("/v2/keys/big"), get("/v2/keys/none"), get("/version")].concat().as_bytes());
    let statuses: Vec<u16> = (0..3).map(|_| client.receive().status).collect();
    assert_eq!(statuses, [200, 404, 200]);
    // A request with bare line feeds, as shell scripts write it. The connection is closed after the response.
    let mut shell = instance.connect();
    shell.send([&b"GET /health HTTP/1.1\nHost: x\n\n"[..], get("/version").as_bytes()].concat().as_slice());
    let health = shell.receive();
    assert_eq!((health.status, health.header("connection")), (200, Some("close")));
    assert!(shell.is_closed() && shell.take_buffer().is_empty());

    let metrics = String::from_utf8(instance.request("GET", "/metrics", "").body).expect("text");
    assert!(metrics.contains("etcd_proxy_requests_total{method=\"PUT\"} 3\n"), "{metrics}");
    assert!(metrics.contains("etcd_proxy_handled_total{code=\"412\",method=\"PUT\"} 1\n"), "{metrics}");
    server.kill();
}

pub fn check_watches(upstream: &Cluster, scratch: &Path) {
    let (instance, server) = proxy("watcher", scratch, &upstream.initial(&upstream.all()), &[]);
    let watchers = || {
        let text = String::from_utf8(upstream.nodes[0].request("GET", "/metrics", "").body).expect("text");
        let line = text.lines().find_map(|line| line.strip_prefix("etcd_debugging_store_watchers "))?;
        line.parse::<u64>().ok()
    };
    let put = |value: u64| {
        let created = upstream.nodes[0].request("PUT", "/v2/keys/w", &format!("value={value}"));
        assert!(created.status < 300, "{created:?}");
    };
    // A watch for one event.
    let mut poll = instance.connect();
    poll.send(b"GET /v2/keys/w?wait=true HTTP/1.1\r\nHost: x\r\n\r\n");
    wait_until("the watch to begin", || watchers() == Some(1));
    put(1);
    assert_eq!(poll.receive().json()["node"]["value"], "1");
    assert_eq!(poll.request("GET", "/v2/keys/w", "").json()["node"]["value"], "1");
    // A stream of events.
    let mut stream = TcpStream::connect(("127.0.0.1", instance.client_port)).expect("a connection");
    stream.set_read_timeout(Some(Duration::from_secs(20))).expect("a timeout");
    stream.write_all(b"GET /v2/keys/w?wait=true&stream=true HTTP/1.0\r\n\r\n").expect("sent");
    wait_until("the watch to begin", || watchers() == Some(1));
    let mut seen = String::new();
    for value in 2..=4 {
        put(value);
        let mark = format!("\"node\":{{\"key\":\"/w\",\"value\":\"{value}\"");
        while !seen.contains(&mark) {
            let mut chunk = [0; 4096];
            let read = stream.read(&mut chunk).expect("an event in time");
            assert!(read > 0, "the stream ended: {seen}");
            seen.push_str(&String::from_utf8_lossy(&chunk[..read]));
        }
    }
    assert!(seen.starts_with("HTTP/1.0 200 OK\r\n") && !seen.to_ascii_lowercase().contains("chunked"), "{seen}");
    // When the client disconnects, the watch at the member ends.
    drop(stream);
    wait_until("the watch to end", || watchers() == Some(0));
    server.kill();
}

pub fn check_readonly(upstream: &Cluster, scratch: &Path) {
    let (instance, server) = proxy("readonly", scratch, &upstream.initial(&upstream.all()), &["--proxy", "readonly"]);
    for method in ["PUT", "POST", "DELETE", "OPTIONS", "HEAD"] {
        let refused = instance.connect().request(method, "/v2/keys/ro", "");
        assert_eq!((refused.status, refused.body.len()), (501, 0), "{method}");
    }
    assert_eq!(instance.request("GET", "/v2/keys/?quorum=true", "").status, 200);
    assert_eq!(instance.request("GET", "/v2/config/local/proxy", "").status, 200);
    assert_eq!(upstream.nodes[0].request("GET", "/v2/keys/ro", "").status, 404);
    server.kill();
}
