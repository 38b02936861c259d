//! `ringd grpc-proxy start` in front of members.

use std::io::Read as _;

use prost::Message as _;
use ringd_messages::v3::*;
use ringd_testkit::grpc::{GrpcCall, GrpcClient};
use ringd_testkit::v3::{put_request, range_request, txn_request, watch_request};
use ringd_testkit::{Client, Instance, PATIENCE, free_port, wait_until};

use super::common::{open, proxy, start};

pub const WATCHERS: &str = "etcd_debugging_mvcc_watcher_total";

/// The header `traceparent` of a client with its own trace.
fn traceparent(client: usize) -> String {
    format!("00-{:032x}-00f067aa0ba902b7-01", client + 1)
}

#[test]
fn the_proxy_forwards_calls_errors_and_large_responses() {
    let (instance, _server, direct) = start(&[]);
    let (_proxy, address) = proxy(&[&instance], &["--advertise-client-url", "http://proxy:1"]);
    let client = open(&address);
    client.put("a", "1");
    assert_eq!(direct.range("a", "").kvs[0].value, b"1");
    // A response that is larger than the proxy's buffer arrives while another client reads nothing.
    let keys: Vec<String> = (0..3000).map(|number| format!("long/{number:06}")).collect();
    direct.put_all(&keys, &"v".repeat(1000));
    let reader = open(&address);
    reader.stop_reading();
    let slow = reader.start(Method::Range, &[], &range_request("long/", "long0"), true);
    assert_eq!(client.range("long/", "long0").kvs.len(), 3000);
    reader.resume_reading().expect("a connection");
    assert_eq!(slow.result::<RangeResponse>().expect("a response").kvs.len(), 3000);
    let refused = client.call(&range_request("", "")).expect_err("no key");
    assert_eq!(refused.to_string(), "INVALID_ARGUMENT etcdserver: key is not provided");
    client.call_with(&[("token", "x.1")], &range_request("a", "")).expect("tokens are ignored without auth");
    let members = client.call_empty::<MemberListResponse>(Method::MemberList, &[]).expect("a list").members;
    assert_eq!(members[0].client_urls, ["http://proxy:1"]);
    let refused = client.call(&put_request(&"x".repeat(1_600_000), "")).expect_err("too large");
    assert!(refused.message.starts_with("trying to send message larger than max ("), "{refused}");
    let mut http = Client::connect(address.parse().expect("an address"), PATIENCE).expect("a connection");
    // The response to HEAD must have no body. Otherwise, the client would take the body for the next response.
    http.request("HEAD", "/health", "");
    for path in ["/health", "/proxy/health"] {
        wait_until(path, || http.request("GET", path, "").body == br#"{"health":"true","reason":""}"#);
    }
    assert!(http.request("GET", "/proxy/metrics", "").text().contains("\nprocess_resident_memory_bytes "));
    assert!(http.request("GET", "/metrics", "").text().contains(WATCHERS));
}

#[test]
fn the_metrics_address_only_serves_health_and_metrics() {
    let (instance, _server, _direct) = start(&[]);
    let port = free_port();
    let _proxy = proxy(&[&instance], &["--metrics-addr", &format!("http://127.0.0.1:{port}")]);
    let mut client = Client::open(port).expect("a connection");
    assert_eq!(client.request("GET", "/health", "").body, br#"{"health":"true","reason":""}"#);
    assert!(client.request("GET", "/metrics", "").text().contains(WATCHERS));
    let mut caller = Client::open(port).expect("a connection");
    caller.send(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n");
    assert_eq!(caller.receive().status, 505);
}

#[test]
fn a_client_that_sends_too_many_pings_receives_the_reason() {
    // The proxy counts pings even if no member runs.
    let (_proxy, address) = proxy(&[&Instance::new()], &[]);
    let mut client = Client::connect(address.parse().expect("an address"), PATIENCE).expect("a connection");
    let settings: [u8; 9] = [0, 0, 0, 4, 0, 0, 0, 0, 0];
    let ping: [u8; 17] = [0, 0, 8, 6, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
    client.send([&b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..], &settings, &ping.repeat(4)[..]].concat());
    let mut received = Vec::new();
    client.stream.read_to_end(&mut received).expect("the end of the connection");
    assert!(received.ends_with(b"too_many_pings"), "{received:?}");
}

#[test]
fn proxies_list_each_other_as_members() {
    let (instance, _server, _direct) = start(&[]);
    let flags = |url| ["--resolver-prefix", "all", "--resolver-ttl", "60", "--advertise-client-url", url];
    let (_one, address) = proxy(&[&instance], &flags("http://one:1"));
    let (_other, _) = proxy(&[&instance], &flags("http://other:1"));
    let client = open(&address);
    wait_until("both proxies", || {
        let members = client.call_empty::<MemberListResponse>(Method::MemberList, &[]).expect("a list").members;
        members.iter().flat_map(|member| &member.client_urls).eq(["http://one:1", "http://other:1"])
    });
}

#[test]
fn clients_share_a_watch_that_survives_a_restart_of_the_member() {
    const CLIENTS: usize = 20;
    let (instance, server, direct) = start(&[]);
    let (_proxy, address) = proxy(&[&instance], &[]);
    direct.put("w", "0");
    let clients: Vec<GrpcClient> = (0..CLIENTS).map(|_| open(&address)).collect();
    let watch_all = |start_revision| -> Vec<GrpcCall> {
        let request = WatchCreateRequest { start_revision, ..watch_request("w", "") };
        let watch = |(number, client): (usize, &GrpcClient)| {
            client.watch(&[("traceparent", traceparent(number).as_str())], request.clone())
        };
        clients.iter().enumerate().map(watch).collect()
    };
    let (from_now, from_first) = (watch_all(0), watch_all(1));
    let received = |watches: &[GrpcCall], expected: &[&str]| {
        watches.iter().for_each(|watch| assert_eq!(watch.event_values(expected.len()), expected));
    };
    direct.put("w", "1");
    received(&from_now, &["1"]);
    received(&from_first, &["0", "1"]);
    wait_until("one watch for all", || instance.metric(WATCHERS) == 1.0);

    // Clients miss no event and get none twice.
    drop(direct);
    server.kill();
    let _server = instance.start();
    let direct = instance.grpc();
    direct.put("w", "2");
    direct.put("w", "3");
    received(&from_now, &["1", "2", "3"]);
    received(&from_first, &["0", "1", "2", "3"]);

    // The shared watch ends with the last client.
    drop(from_now);
    direct.put("w", "4");
    received(&from_first, &["0", "1", "2", "3", "4"]);
    drop((from_first, clients));
    wait_until("no watch", || instance.metric(WATCHERS) == 0.0);
}

#[test]
fn clients_share_renewals_of_a_lease() {
    const CLIENTS: usize = 20;
    let (instance, _server, direct) = start(&[]);
    let (_proxy, address) = proxy(&[&instance], &[]);
    direct.call(&LeaseGrantRequest { ttl: 600, id: 77 }).expect("a lease");
    let clients: Vec<GrpcClient> = (0..CLIENTS).map(|_| open(&address)).collect();
    let renew = |(number, client): (usize, &GrpcClient)| {
        let traceparent = traceparent(number);
        let metadata = [("traceparent", traceparent.as_str())];
        client.start(Method::LeaseKeepAlive, &metadata, &LeaseKeepAliveRequest { id: 77 }, false)
    };
    let streams: Vec<GrpcCall> = clients.iter().enumerate().map(renew).collect();
    for stream in &streams {
        let renewal: LeaseKeepAliveResponse = stream.response(0);
        assert_eq!((renewal.id, renewal.ttl), (77, 600));
    }
    let name = "grpc_server_msg_received_total{grpc_method=\"LeaseKeepAlive\",grpc_service=\"etcdserverpb.Lease\",grpc_type=\"bidi_stream\"}";
    assert_eq!(instance.metric(name), 1.0, "{}", instance.metrics());
    let unknown = clients[0].call(&LeaseKeepAliveRequest { id: 78 }).expect("a response");
    assert_eq!((unknown.id, unknown.ttl), (78, 0));
}

#[test]
fn clients_of_a_namespace_see_only_its_keys() {
    let (instance, _server, direct) = start(&[]);
    let (_proxy, address) = proxy(&[&instance], &["--namespace", "ns/"]);
    direct.put("outside", "0");
    let client = open(&address);
    let watch = client.watch(&[], watch_request("a", "\0"));
    client.put("a", "1");
    let event = watch.response::<WatchResponse>(1).events.remove(0);
    assert_eq!(event.kv.expect("a key").key, b"a");
    let keys = |response: RangeResponse| response.kvs.into_iter().map(|kv| kv.key).collect::<Vec<_>>();
    assert_eq!(keys(client.range("\0", "\0")), [b"a"]);
    assert_eq!(direct.range("ns/a", "").count, 1);
    let txn = client.call(&txn_request([RequestOpKind::RequestRange(range_request("a", ""))])).expect("a response");
    let Some(ResponseOpKind::ResponseRange(range)) = txn.responses[0].response.clone() else { panic!("no range") };
    assert_eq!(keys(range), [b"a"]);
}

#[test]
fn the_proxy_stops_using_a_paused_member() {
    const SIGSTOP: i32 = 19;
    // The members belong to different clusters, because the test needs no common data.
    let mut members = [start(&[]), start(&[])];
    let (_proxy, address) = proxy(&[&members[0].0, &members[1].0], &[]);
    let client = open(&address);
    let watch = client.watch(&[], watch_request("w", ""));
    // The proxy prefers the first member, unless that one was slow.
    members.sort_by_cached_key(|(instance, ..)| instance.metric(WATCHERS) == 0.0);
    let [(first, paused, _), (second, _, direct)] = &members;
    assert_eq!((first.metric(WATCHERS), second.metric(WATCHERS)), (1.0, 0.0));
    paused.signal(SIGSTOP);
    wait_until("the watch at the other member", || second.metric(WATCHERS) == 1.0);
    direct.put("w", "1");
    assert_eq!(watch.event_values(1), ["1"]);
}

#[test]
fn a_watch_of_a_compacted_revision_ends_no_other_watch_of_the_key() {
    let (instance, _server, direct) = start(&[]);
    let (_proxy, address) = proxy(&[&instance], &[]);
    let (current, late) = (open(&address), open(&address));
    let watch = current.watch(&[], watch_request("w", ""));
    direct.put("w", "1");
    assert_eq!(watch.event_values(1), ["1"]);
    let revision = direct.put("w", "2");
    direct.call(&CompactionRequest { revision, physical: false }).expect("a compaction");
    let refused = late.watch(&[], WatchCreateRequest { start_revision: 1, ..watch_request("w", "") });
    let refusal: WatchResponse = refused.response(1);
    assert!(refusal.canceled && refusal.compact_revision == revision, "{refusal:?}");
    direct.put("w", "3");
    assert_eq!(watch.event_values(3), ["1", "2", "3"]);
}

#[test]
fn clients_share_a_watch_only_while_their_token_is_valid() {
    let secret = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(secret.path(), "a secret that members share").expect("a file");
    let flag = format!("--auth-token=jwt,sign-method=HS256,priv-key={},ttl=8s", secret.path().display());
    let (instance, _server, direct) = start(&[&flag]);
    let (_proxy, address) = proxy(&[&instance], &[]);
    direct.call(&LeaseGrantRequest { ttl: 600, id: 7 }).expect("a lease");
    direct.enable_auth(&[("al", PermissionType::Read, "w", "")]);

    let token = direct.log_in("al", "al").expect("a token");
    let al = [("token", token.as_str())];
    let (early, late) = (open(&address), open(&address));
    let watches = [(); 2].map(|()| early.watch(&al, watch_request("w", "")));
    let renewals = early.start(Method::LeaseKeepAlive, &al, &LeaseKeepAliveRequest { id: 7 }, false);
    assert_eq!(renewals.response::<LeaseKeepAliveResponse>(0).ttl, 600);
    let unused = late.start(Method::Watch, &al, &(), false);
    wait_until("one watch for both", || instance.metric(WATCHERS) == 1.0);
    let of_member = direct.watch(&al, watch_request("w", ""));
    wait_until("the token to expire", || direct.call_with(&al, &range_request("w", "")).is_err());

    unused.send_watch(WatchRequestKind::CreateRequest(watch_request("w", "")));
    let refusal: WatchResponse = unused.response(0);
    assert!(refusal.canceled && refusal.cancel_reason.ends_with("invalid auth token"), "{refusal:?}");
    let refusal = late.call_with(&al, &LeaseKeepAliveRequest { id: 7 }).expect_err("the token has expired");
    assert_eq!(refusal.code, "UNAUTHENTICATED");

    for stream in [&of_member, &watches[0]] {
        stream.send_watch(WatchRequestKind::CreateRequest(watch_request("w", "")));
        let refusal = stream.find_response(|response| response.canceled);
        assert!(refusal.cancel_reason.ends_with("invalid auth token"), "{refusal:?}");
    }

    // As at a member, the watches that began in time continue.
    let root = direct.log_in("root", "root").expect("a token");
    direct.call_with(&[("token", &root)], &put_request("w", "1")).expect("a put");
    watches.iter().chain([&of_member]).for_each(|watch| assert_eq!(watch.event_values(1), ["1"]));
}

#[test]
fn the_proxy_answers_nothing_that_a_member_would_refuse() {
    let (instance, _server, direct) = start(&[]);
    let (_proxy, address) = proxy(&[&instance], &["--advertise-client-url", "http://proxy:1"]);
    let (client, renewal) = (open(&address), LeaseKeepAliveRequest { id: 7 });
    direct.call(&LeaseGrantRequest { ttl: 6000, id: 7 }).expect("a lease");
    direct.call(&PutRequest { lease: 7, ..put_request("k", "1") }).expect("a put");
    let anonymous = client.start(Method::LeaseKeepAlive, &[], &renewal, false);
    anonymous.response::<LeaseKeepAliveResponse>(0);
    direct.enable_auth(&[("al", PermissionType::Write, "k", "")]);

    let no_user = "INVALID_ARGUMENT etcdserver: user name is empty";
    assert_eq!(client.call(&renewal).expect_err("no login").to_string(), no_user);
    let members = |metadata: &[(&str, &str)]| client.call_empty::<MemberListResponse>(Method::MemberList, metadata);
    assert_eq!(members(&[]).expect_err("no login").to_string(), no_user);
    let [root, al] = ["root", "al"].map(|user| client.log_in(user, user).expect("a token"));
    assert_eq!(members(&[("token", &al)]).expect("a list").members[0].client_urls, ["http://proxy:1"]);

    let renewals = client.start(Method::LeaseKeepAlive, &[("token", &al)], &renewal, false);
    renewals.response::<LeaseKeepAliveResponse>(0);
    let revoke = AuthUserRevokeRoleRequest { name: "al".to_owned(), role: "al".to_owned() };
    direct.call_with(&[("token", &root)], &revoke).expect("the role is revoked");
    renewals.send(&renewal.encode_to_vec(), true).expect("the request is sent");
    assert_eq!(renewals.status().code, "PERMISSION_DENIED");
}
