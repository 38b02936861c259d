//! Proxies for the v2 API, in front of ringd and etcd, while members fail, join and misbehave.
#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "tests of real processes measure real time")]

mod fake;
mod gateway;

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::time::Duration;

use ringd_testkit::{Instance, Server, etcd_program, free_port, scratch, wait_for, wait_until};

use fake::{Behavior, FakeMember};
use ringd_testkit::cluster::Cluster;

/// Starts a proxy and waits until it knows its endpoints.
fn proxy(name: &str, scratch: &Path, initial: &str, flags: &[&str]) -> (Instance, Server) {
    let instance = Instance::named(name, scratch);
    let server = instance.ringd(&[&["--initial-cluster", initial, "--proxy", "on"][..], flags].concat());
    server.wait_for_log("v2 proxy started listening");
    wait_until("the proxy to know its members", || !endpoints(&instance).is_empty());
    (instance, server)
}

/// The endpoints that the proxy reports.
fn endpoints(instance: &Instance) -> Vec<String> {
    let reported = instance.request("GET", "/v2/config/local/proxy", "").json();
    reported["endpoints"].as_array().expect("a list").iter().filter_map(|url| url.as_str().map(str::to_owned)).collect()
}

fn check_requests(upstream: &Cluster, scratch: &Path) {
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

fn check_watches(upstream: &Cluster, scratch: &Path) {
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

fn check_readonly(upstream: &Cluster, scratch: &Path) {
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

#[test]
fn a_proxy_of_ringd_forwards_requests_and_watches() {
    let scratch = scratch();
    let upstream = Cluster::new(1, &[]).started();
    check_requests(&upstream, scratch.path());
    check_watches(&upstream, scratch.path());
    check_readonly(&upstream, scratch.path());
}

#[test]
fn a_proxy_of_etcd_forwards_requests_and_watches() {
    let scratch = scratch();
    let mut upstream = Cluster::new(1, &["--enable-v2"]).with_elections();
    upstream.nodes[0].program = etcd_program();
    upstream.bootstrap(&[0]);
    check_requests(&upstream, scratch.path());
    check_watches(&upstream, scratch.path());
    check_readonly(&upstream, scratch.path());
}

#[test]
fn etcd_can_be_a_proxy_of_ringd() {
    let scratch = scratch();
    let program = etcd_program();
    let upstream = Cluster::new(2, &[]).started();
    let instance = Instance::named("etcd", scratch.path());
    let server = instance.etcd(&program, &["--proxy", "on", "--initial-cluster", &upstream.initial(&upstream.all())]);
    instance.wait_until_served(&server);
    assert_eq!(instance.request("PUT", "/v2/keys/a", "value=1").status, 201);
    assert_eq!(endpoints(&instance).len(), 2);
    // ringd can continue with the directory of etcd's proxy.
    server.kill();
    let server = instance.ringd(&[]);
    instance.wait_until_served(&server);
    assert!(server.stderr().contains("from cluster file"), "{}", server.stderr());
    assert_eq!(instance.request("GET", "/v2/keys/a?quorum=true", "").json()["node"]["value"], "1");
}

#[test]
fn requests_continue_with_the_next_member_when_one_dies() {
    let scratch = scratch();
    let mut upstream = Cluster::new(3, &[]).started();
    let flags = ["--proxy-failure-wait", "600000"];
    let (instance, server) = proxy("proxy", scratch.path(), &upstream.initial(&upstream.all()), &flags);
    let mut client = instance.connect();
    assert_eq!(client.request("PUT", "/v2/keys/a", "value=1").status, 201);
    let first = wait_for("an endpoint", || endpoints(&instance).into_iter().next());
    let member = upstream.nodes.iter().position(|instance| instance.client_url() == first).expect("a member");
    upstream.move_leader((member + 1) % 3);
    upstream.kill(member);
    // The client keeps its connection.
    wait_until("a write without the first member", || {
        let response = client.request("PUT", "/v2/keys/a", "value=2");
        response.status < 300
    });
    server.wait_for_log(&format!("marked endpoint {first} unavailable"));
    let left = wait_for("both other members", || Some(endpoints(&instance)).filter(|left| left.len() == 2));
    assert!(!left.contains(&first), "{left:?}");
    assert_eq!(instance.request("GET", "/v2/keys/a?quorum=true", "").json()["node"]["value"], "2");
}

#[test]
fn a_failed_endpoint_is_used_again_after_proxy_failure_wait() {
    let scratch = scratch();
    let mut upstream = Cluster::new(1, &[]).started();
    let flags = ["--proxy-failure-wait", "400"];
    let (instance, server) = proxy("proxy", scratch.path(), &upstream.initial(&upstream.all()), &flags);
    upstream.kill(0);
    let refused = instance.request("GET", "/v2/keys/", "");
    assert_eq!(refused.status, 502);
    assert_eq!(refused.json()["message"], "httpproxy: unable to get response from 1 endpoint(s)");
    upstream.restart(0);
    upstream.wait_until_served(0);
    wait_for("the endpoint to be back", || {
        instance.try_request("GET", "/v2/keys/?quorum=true", "").filter(|response| response.status == 200)
    });
    server.wait_for_log("available, to retest connectivity");
}

#[test]
fn a_new_member_becomes_an_endpoint() {
    let scratch = scratch();
    let mut upstream = Cluster::new(1, &[]).started();
    let flags = ["--proxy-refresh-interval", "200"];
    let (instance, server) = proxy("proxy", scratch.path(), &upstream.initial(&upstream.all()), &flags);
    let new = upstream.prepare_node();
    upstream.add(0, new);
    upstream.spawn(new, &upstream.initial(&[0, new]), &["--initial-cluster-state=existing"]);
    upstream.wait_until_served(new);
    let new_member = &upstream.nodes[new];
    wait_until("both endpoints", || {
        let mut found = endpoints(&instance);
        found.sort();
        let mut wanted = vec![upstream.nodes[0].client_url(), new_member.client_url()];
        wanted.sort();
        found == wanted
    });
    let file = wait_for("both in the file", || {
        let file = std::fs::read_to_string(instance.data_dir.join("proxy/cluster")).expect("the file");
        file.contains(&new_member.peer_url).then_some(file)
    });
    assert!(file.contains(&upstream.nodes[0].peer_url), "{file}");
    server.wait_for_log("proxy: updated peer urls in cluster file from");
}

#[test]
fn a_proxy_starts_from_its_file_while_the_members_are_down() {
    let scratch = scratch();
    let mut upstream = Cluster::new(1, &[]).started();
    let (instance, first) = proxy("proxy", scratch.path(), &upstream.initial(&upstream.all()), &[]);
    assert_eq!(instance.request("PUT", "/v2/keys/a", "value=1").status, 201);
    first.kill();
    upstream.kill(0);
    // Without `--proxy` and the URLs of the cluster, the proxy uses the file in its directory.
    let second = instance.ringd(&["--initial-cluster", "x=http://127.0.0.1:1"]);
    second.wait_for_log("v2 proxy started listening");
    assert!(second.stderr().contains("as proxy before, starting as etcd proxy"), "{}", second.stderr());
    assert!(second.stderr().contains("could not retrieve cluster information from the given URLs"));
    let refused = instance.request("GET", "/v2/keys/a", "");
    assert_eq!(refused.status, 503);
    assert_eq!(refused.body, b"{\"message\":\"httpproxy: zero endpoints currently available\"}");
    assert_eq!(instance.request("GET", "/v2/config/local/proxy", "").body, b"{\"endpoints\":[]}\n");
    upstream.restart(0);
    wait_for("the member to be found", || {
        instance.try_request("GET", "/v2/keys/a", "").filter(|response| response.status == 200)
    });
    let mut second = second;
    second.signal(15);
    second.wait_for_exit();
}

#[test]
fn a_directory_of_a_member_and_a_proxy_is_refused() {
    let scratch = scratch();
    let instance = Instance::named("both", scratch.path());
    std::fs::create_dir_all(instance.data_dir.join("member")).expect("a directory");
    std::fs::create_dir_all(instance.data_dir.join("proxy")).expect("a directory");
    let mut server = instance.ringd(&[]);
    assert_eq!(server.wait_for_exit().code(), Some(1));
    assert!(server.stderr().contains("invalid datadir. Both member and proxy directories exist."));
}

#[test]
fn a_failed_write_is_not_repeated_but_a_read_is() {
    let scratch = scratch();
    // Both members close the connection on every request.
    let other = FakeMember::start(Behavior::Close, &[]);
    let fake = FakeMember::start(Behavior::Close, &[other.url()]);
    let initial = format!("x={}", fake.url());
    let flags = ["--proxy-failure-wait", "1"];
    let (instance, _server) = proxy("proxy", scratch.path(), &initial, &flags);
    assert_eq!(instance.request("GET", "/v2/keys/read", "").status, 502);
    wait_until("both to be asked for a read", || fake.requests().len() == 1 && other.requests().len() == 1);
    wait_until("both to be back", || endpoints(&instance).len() == 2);
    let written = instance.request("POST", "/v2/keys/write", "value=1");
    assert_eq!(written.status, 502);
    let requests = [fake.requests(), other.requests()].concat();
    let writes: Vec<&String> = requests.iter().filter(|request| request.starts_with("POST ")).collect();
    assert_eq!(writes.len(), 1, "{requests:?}");
    assert!(writes[0].contains("X-Forwarded-For: 127.0.0.1\r\n") && writes[0].contains("Host: x\r\n"), "{}", writes[0]);
}

#[test]
fn a_member_without_responses_is_unavailable_after_proxy_read_timeout() {
    let scratch = scratch();
    let fake = FakeMember::start(Behavior::NoResponse, &[]);
    let flags = ["--proxy-read-timeout", "300", "--proxy-failure-wait", "600000"];
    let (instance, server) = proxy("proxy", scratch.path(), &format!("x={}", fake.url()), &flags);
    assert_eq!(instance.request("GET", "/v2/keys/", "").status, 502);
    server.wait_for_log("failed to direct request to");
    assert_eq!(endpoints(&instance), [""; 0]);
    // There is no better member, so it is tried again.
    assert_eq!(instance.request("GET", "/v2/keys/", "").status, 502);
    wait_until("both requests", || fake.requests().len() == 2);
}

#[test]
fn a_request_whose_body_no_member_reads_fails_after_proxy_write_timeout() {
    let scratch = scratch();
    let fake = FakeMember::start(Behavior::ReadNoBody, &[]);
    let flags = ["--proxy-write-timeout", "300"];
    let (instance, server) = proxy("proxy", scratch.path(), &format!("x={}", fake.url()), &flags);
    // More than the socket buffers hold, and less than the limit for a form.
    let refused = instance.request("PUT", "/v2/keys/a", &format!("value={}", "x".repeat(9 << 20)));
    assert_eq!(refused.status, 502, "{}", server.stderr());
    wait_until("the head to be read", || fake.requests().len() == 1);
}

#[test]
fn an_unreachable_member_is_unavailable_after_proxy_dial_timeout() {
    let scratch = scratch();
    // A listener whose queue is full ignores further connection attempts.
    let full = rustix::net::socket(rustix::net::AddressFamily::INET, rustix::net::SocketType::STREAM, None);
    let full = full.expect("a socket");
    rustix::net::bind(&full, &SocketAddr::from(([127, 0, 0, 1], 0))).expect("a port");
    rustix::net::listen(&full, 0).expect("a listener");
    let address = rustix::net::getsockname(&full).expect("an address");
    let address = SocketAddr::try_from(address).expect("an IP address");
    let mut queued = Vec::new();
    while let Ok(stream) = TcpStream::connect_timeout(&address, Duration::from_millis(300)) {
        queued.push(stream);
        assert!(queued.len() < 1000, "the queue never fills");
    }
    let other = format!("http://{address}");
    let fake = FakeMember::start(
        Behavior::Respond(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"),
        std::slice::from_ref(&other),
    );
    let flags = ["--proxy-dial-timeout", "2000", "--proxy-failure-wait", "600000", "--proxy-refresh-interval", "100"];
    let (instance, server) = proxy("proxy", scratch.path(), &format!("x={}", fake.url()), &flags);
    // All requests succeed, whether or not the unreachable member is the first in the list.
    wait_until("the unreachable member to be marked", || {
        assert_eq!(instance.request("POST", "/v2/keys/a", "value=1").status, 200, "{}", server.stderr());
        server.stderr().contains(&format!("marked endpoint {other} unavailable"))
    });
}

#[test]
fn an_incomplete_response_is_incomplete_for_the_client() {
    let scratch = scratch();
    for (name, response) in [
        ("length", &b"HTTP/1.1 200 OK\r\nContent-Length: 100\r\n\r\nonly this"[..]),
        ("chunks", b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nhello\r\n"),
        ("garbled", b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\nzz\r\n"),
    ] {
        let fake = FakeMember::start(Behavior::Respond(response), &[]);
        let (instance, _server) = proxy(name, scratch.path(), &format!("x={}", fake.url()), &[]);
        let mut client = instance.connect();
        client.send(b"GET /v2/keys/ HTTP/1.1\r\nHost: x\r\n\r\n");
        assert!(client.try_receive(false).is_err(), "{name}: an incomplete response seems complete");
    }
    // Without a length, a response ends with its connection.
    let fake = FakeMember::start(Behavior::Respond(b"HTTP/1.1 200 OK\r\n\r\nall of it"), &[]);
    let (instance, _server) = proxy("endless", scratch.path(), &format!("x={}", fake.url()), &[]);
    assert_eq!(instance.request("GET", "/v2/keys/", "").body, b"all of it");
    // A response that is not HTTP counts as no response.
    let fake = FakeMember::start(Behavior::Respond(b"SSH-2.0-x\r\n\r\n"), &[]);
    let (instance, _server) = proxy("nohttp", scratch.path(), &format!("x={}", fake.url()), &[]);
    assert_eq!(instance.request("GET", "/v2/keys/", "").status, 502);
}

#[test]
fn the_proxy_refuses_invalid_requests_itself() {
    let scratch = scratch();
    let fake = FakeMember::start(Behavior::Close, &[]);
    let flags = ["--ringd-request-body-max", "100", "--ringd-header-timeout", "1", "--ringd-connections-max", "4"];
    let (instance, _server) = proxy("proxy", scratch.path(), &format!("x={}", fake.url()), &flags);
    assert_eq!(instance.request("PUT", "/v2/keys/a", &format!("value={}", "x".repeat(200))).status, 500);
    let mut garbage = instance.connect();
    garbage.send(b"GET / HTTP/1.1\r\nBad Header: x\r\n\r\n");
    assert_eq!(garbage.try_receive(true).expect("a response").status, 400);
    let mut slow = instance.connect();
    slow.send(b"GET / HT");
    assert_eq!(slow.try_receive(true).expect("a response").status, 408);
    drop((garbage, slow));
    wait_until("a connection beyond the limit to be refused", || {
        let clients: Vec<_> = (0..5).map(|_| instance.connect()).collect();
        clients
            .into_iter()
            .rev()
            .any(|mut client| client.try_receive(true).is_ok_and(|response| response.status == 503))
    });
    assert!(fake.requests().is_empty(), "{:?}", fake.requests());
}

#[test]
fn a_disconnected_client_with_unread_requests_is_removed() {
    let scratch = scratch();
    let fake = FakeMember::start(Behavior::NoResponse, &[]);
    let flags = ["--ringd-connections-max", "1"];
    let (instance, server) = proxy("proxy", scratch.path(), &format!("x={}", fake.url()), &flags);
    let mut client = wait_for("a connection within the limit", || {
        let mut client = instance.connect();
        let response = client.try_request("GET", "/v2/config/local/proxy", "").ok()?;
        (response.status == 200).then_some(client)
    });
    client.send(b"GET /v2/keys/w?wait=true HTTP/1.1\r\nHost: x\r\n\r\n");
    wait_until("the watch at the member", || fake.requests().len() == 1);
    client.send(b"GET /v2/keys/w HTTP/1.1\r\nHost: x\r\n\r\n".repeat(5000));
    drop(client);
    wait_for("the connection to be removed", || {
        instance.try_request("GET", "/v2/config/local/proxy", "").filter(|response| response.status == 200)
    });
    server.wait_for_log("closed the connection of a client that sent many requests");
    assert_eq!(fake.requests().len(), 1);
}

#[test]
fn large_bodies_share_a_memory_limit() {
    const BODY_BYTES: usize = 700_000;
    let scratch = scratch();
    let upstream = Cluster::new(1, &[]).started();
    let (instance, server) =
        proxy("proxy", scratch.path(), &upstream.initial(&upstream.all()), &["--ringd-bodies-bytes", "1000000"]);
    let form = format!("value={}", "x".repeat(BODY_BYTES));
    let begin = || {
        let mut client = instance.connect();
        let head = format!(
            "PUT /v2/keys/big HTTP/1.1\r\nHost: x\r\nContent-Type: application/x-www-form-urlencoded\r\n\
             Expect: 100-continue\r\nContent-Length: {}\r\n\r\n",
            form.len()
        );
        client.send(head.as_bytes());
        let status = client.try_receive(true).expect("a response").status;
        (client, status)
    };
    let (mut first, status) = begin();
    assert_eq!(status, 100);
    let (most, rest) = form.as_bytes().split_at(BODY_BYTES - 10);
    first.send(most);
    // Only the part of the first body that the proxy has received counts.
    wait_for("a second body to be refused", || {
        let (mut second, status) = begin();
        assert_eq!(status, 100);
        // The proxy refuses the body before it has received all of it.
        let _ = second.try_send(form.as_bytes());
        let refusal = second.try_receive(false).ok().filter(|response| response.status == 503)?;
        assert!(refusal.text().contains("etcdserver: too many requests"), "{refusal:?}");
        Some(())
    });
    server.wait_for_log("rejected a large request body");
    assert_eq!(instance.request("PUT", "/v2/keys/small", "value=1").status, 201, "small bodies don't count");
    first.send(rest);
    assert!(first.receive().status < 300);
    assert_eq!(
        instance.request("GET", "/v2/keys/big", "").json()["node"]["value"].as_str(),
        Some(&form["value=".len()..])
    );
    // The memory is free after the member has received the body, although the client is still connected.
    let is_accepted = || instance.try_request("PUT", "/v2/keys/big", &form).is_some_and(|put| put.status == 200);
    assert!(is_accepted());
    let (mut third, _) = begin();
    third.send(most);
    drop(third);
    wait_until("the memory of a disconnected client to be free", is_accepted);
    assert_eq!(first.request("GET", "/v2/keys/small", "").status, 200);

    // A chunked body, followed by a pipelined request.
    let parts: String = form.as_bytes().chunks(9973).fold(String::new(), |parts, part| {
        parts + &format!("{:x}\r\n{}\r\n", part.len(), String::from_utf8_lossy(part))
    });
    let both = format!(
        "PUT /v2/keys/parts HTTP/1.1\r\nHost: x\r\nContent-Type: application/x-www-form-urlencoded\r\n\
         Transfer-Encoding: chunked\r\n\r\n{parts}0\r\n\r\nGET /v2/keys/parts HTTP/1.1\r\nHost: x\r\n\r\n"
    );
    wait_for("a chunked body to be accepted", || {
        let mut client = instance.connect();
        // After a refusal, the connection may be closed.
        client.try_send(both.as_bytes()).ok()?;
        let created = client.try_receive(false).ok().filter(|response| response.status < 300)?;
        assert_eq!(created.status, 201);
        let read = client.receive().json();
        assert_eq!(read["node"]["value"].as_str(), Some(&form["value=".len()..]));
        Some(())
    });
}
