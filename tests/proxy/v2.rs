//! Proxies for the v2 API, while members fail and misbehave.

use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use ringd_testkit::cluster::Cluster;
use ringd_testkit::{Instance, scratch, wait_for, wait_until};

use super::common::{check_readonly, check_requests, check_watches, endpoints, proxy};
use super::fake::{Behavior, FakeMember};

#[test]
fn a_proxy_of_ringd_forwards_requests_and_watches() {
    let scratch = scratch();
    let upstream = Cluster::new(1, &[]).started();
    check_requests(&upstream, scratch.path());
    check_watches(&upstream, scratch.path());
    check_readonly(&upstream, scratch.path());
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
    let scratch = scratch();
    let upstream = Cluster::new(1, &[]).started();
    let (instance, server) =
        proxy("proxy", scratch.path(), &upstream.initial(&upstream.all()), &["--ringd-bodies-bytes", "1000000"]);
    let form = format!("value={}", "x".repeat(1_500_000));
    let (most, rest) = form.as_bytes().split_at(form.len() - 10);
    let begin = || {
        let mut client = instance.connect();
        let head = format!(
            "PUT /v2/keys/big HTTP/1.1\r\nHost: x\r\nContent-Type: application/x-www-form-urlencoded\r\n\
             Expect: 100-continue\r\nContent-Length: {}\r\n\r\n",
            form.len()
        );
        client.send(head.as_bytes());
        assert_eq!(client.try_receive(true).expect("a response").status, 100);
        client.send(most);
        client
    };
    let put = || assert_eq!(instance.request("PUT", "/v2/keys/big", &form).status / 100, 2);

    // One body may exceed the limit, and its memory is free when the member has received it.
    let mut first = begin();
    assert_eq!(instance.request("PUT", "/v2/keys/small", "value=1").status, 201, "small bodies don't count");
    first.send(rest);
    assert_eq!(first.receive().status, 201);
    let stored = instance.request("GET", "/v2/keys/big", "").json();
    assert_eq!(stored["node"]["value"].as_str(), Some(&form["value=".len()..]));
    put();
    drop(begin());
    put();
    assert_eq!(first.request("GET", "/v2/keys/small", "").status, 200);

    // Other bodies wait for one that makes no progress, until that is rejected. It counts only when the proxy has received it.
    let mut stalled = begin();
    wait_until("the stalled body to be rejected", || {
        put();
        server.stderr().contains("rejected a large request body")
    });
    let refusal = stalled.receive();
    assert!(refusal.status == 503 && refusal.text().contains("etcdserver: too many requests"), "{refusal:?}");

    // A chunked body, followed by a pipelined request.
    let parts: String = form.as_bytes().chunks(9973).fold(String::new(), |parts, part| {
        parts + &format!("{:x}\r\n{}\r\n", part.len(), String::from_utf8_lossy(part))
    });
    let both = format!(
        "PUT /v2/keys/parts HTTP/1.1\r\nHost: x\r\nContent-Type: application/x-www-form-urlencoded\r\n\
         Transfer-Encoding: chunked\r\n\r\n{parts}0\r\n\r\nGET /v2/keys/parts HTTP/1.1\r\nHost: x\r\n\r\n"
    );
    let mut client = instance.connect();
    client.send(both);
    assert_eq!(client.receive().status, 201);
    assert_eq!(client.receive().json()["node"]["value"].as_str(), Some(&form["value=".len()..]));
}
