//! The v3 API beyond the recorded cases of `tests/conformance`: large responses, slow clients, many streams, limits and
//! shutdown.

use std::time::Duration;

use prost::Message as _;
use ringd_messages::v3::*;
use ringd_testkit::grpc::{GrpcCall, GrpcClient};
use ringd_testkit::v3::{delete_request, put_request, range_request, revision, txn_request, watch_request};
use ringd_testkit::{wait_for, wait_until};

use super::common::{process_memory, start};
use super::compaction;

const SIGTERM: i32 = 15;

#[test]
fn a_large_response_is_complete_and_delays_no_other_call() {
    let (instance, _server, client) = start(&[]);
    let keys: Vec<String> = (0..20_000).map(|number| format!("long/{number:06}")).collect();
    client.put_all(&keys, &"v".repeat(300));
    let reader = instance.grpc();
    reader.stop_reading();
    let ranges = instance.metric("etcd_mvcc_range_total");
    let large = reader.start(Method::Range, &[], &range_request("long/", "long0"), true);
    wait_until("the response to begin", || instance.metric("etcd_mvcc_range_total") > ranges);
    // The flow-control windows of the reader are closed. Other clients aren't affected.
    for _ in 0..100 {
        client.put("long/000000", "new");
    }
    assert_eq!(client.range("long/000000", "").count, 1);
    reader.resume_reading().expect("a connection");
    let large: RangeResponse = large.result().expect("a response");
    assert_eq!((large.kvs.len(), large.count), (20_000, 20_000));
    assert_eq!(large.kvs[0].value.len(), 300, "the response shows one revision");
    assert!(large.kvs.iter().map(|kv| &kv.key[..]).eq(keys.iter().map(|key| key.as_bytes())));
}

#[test]
fn the_messages_of_a_stream_show_one_revision() {
    const ANSWERS: &str = "ringd_answers_bytes";
    let (instance, _server, client) = start(&[]);
    let keys: Vec<String> = (0..5000).map(|number| format!("long/{number:06}")).collect();
    client.put_all(&keys, &"v".repeat(300));
    let reader = instance.grpc();
    let begin = || {
        reader.stop_reading();
        let stream = reader.start(Method::RangeStream, &[], &range_request("long/", "long0"), true);
        wait_until("a message to be created", || instance.metric(ANSWERS) > 0.0);
        stream
    };
    let stream = begin();
    client.put_all(&keys, &"w".repeat(300));
    reader.resume_reading().expect("a connection");
    let (mut kvs, mut number, mut count) = (Vec::new(), 0, 0);
    while count == 0 {
        let part = stream.response::<RangeStreamResponse>(number).range_response.expect("a part");
        (number, count) = (number + 1, part.count);
        kvs.extend(part.kvs);
    }
    assert_eq!(stream.status().code, "OK");
    assert_eq!(count, 5000);
    assert!(number > 1, "the response has several messages");
    assert!(kvs.iter().map(|kv| &kv.key[..]).eq(keys.iter().map(|key| key.as_bytes())));
    assert!(kvs.iter().all(|kv| kv.value == [b'v'; 300]));
    wait_until("the memory to be released", || instance.metric(ANSWERS) == 0.0);

    begin();
    reader.close();
    wait_until("the memory to be released", || instance.metric(ANSWERS) == 0.0);
}

#[test]
fn requests_over_http2_keep_all_headers() {
    let (_instance, _server, client) = start(&[]);
    let status_of = |path: &str, headers: &[(&str, &str)]| {
        let start = [(":method", "GET"), (":scheme", "http"), (":path", path), (":authority", "localhost")];
        let request = client.request(&[&start[..], headers].concat(), true).expect("a connection");
        let head = request.wait(ringd_testkit::PATIENCE, |call| !call.head.is_empty(), |call| call.head.clone());
        head.into_iter().find(|(name, _)| name == ":status").expect("a response").1
    };
    assert_eq!(status_of("/", &[]), "404");
    assert!(status_of("/", &[("accept", "text/html")]).starts_with("30"));

    let many = [("x-tag", "a"); 1100];
    assert_eq!(status_of("/version", &many[..900]), "200");
    assert_eq!(status_of("/version", &many), "431");
    client.call_with(&many, &put_request("a", "1")).expect("metadata is only limited by its size");
}

/// Kubernetes and load balancers send health checks without a login.
#[test]
fn grpc_health_checks_need_no_login() {
    let (instance, mut server, client) = start(&[]);
    client.enable_auth(&[]);
    // `AuthUserGetRequest` and `LeaseStatus` stand in for the messages of health checks, which have the same encoding.
    let begin = |method: Method, service: &str| {
        client.start(method, &[], &AuthUserGetRequest { name: service.to_owned() }, true)
    };
    let check = |service: &str| begin(Method::HealthCheck, service).result::<LeaseStatus>().map(|status| status.id);
    assert_eq!(check(""), Ok(1), "SERVING");
    assert_eq!(check("etcdserverpb.KV").unwrap_err().to_string(), "NOT_FOUND unknown service");
    let (watch, unknown) = (begin(Method::HealthWatch, ""), begin(Method::HealthWatch, "x"));
    let first = |call: &GrpcCall| call.response::<LeaseStatus>(0).id;
    assert_eq!((first(&watch), first(&unknown)), (1, 3), "SERVING, SERVICE_UNKNOWN");
    assert!(watch.wait(Duration::from_secs(2), |_| false, |now| now.ended.is_none()), "the watch goes on");
    let text = instance.metrics();
    let counted = "grpc_method=\"Check\",grpc_service=\"grpc.health.v1.Health\",grpc_type=\"unary\"";
    assert!(text.contains(counted), "{text}");
    server.signal(SIGTERM);
    watch.status();
    server.wait_for_exit();
}

#[test]
fn thousands_of_leases_and_leased_keys_are_listed() {
    const KEYS: usize = 5000;
    const LEASES: i64 = 2500;
    let (_instance, _server, client) = start(&[]);
    for id in 1..=LEASES {
        client.call(&LeaseGrantRequest { ttl: 600, id }).expect("a lease");
    }
    let leases = client.call_empty::<LeaseLeasesResponse>(Method::LeaseLeases, &[]).expect("a list").leases;
    assert!(leases.into_iter().map(|lease| lease.id).eq(1..=LEASES));
    let puts: Vec<_> =
        (0..KEYS).map(|key| PutRequest { lease: 7, ..put_request(&format!("leased/{key:06}"), "") }).collect();
    for chunk in puts.chunks(100) {
        let chunk = chunk.iter().cloned().map(RequestOpKind::RequestPut);
        client.call(&txn_request(chunk)).expect("a transaction");
    }
    let lease = client.call(&LeaseTimeToLiveRequest { id: 7, keys: true }).expect("a lease");
    assert_eq!((lease.keys.len(), &lease.keys[0][..], lease.granted_ttl), (KEYS, &b"leased/000000"[..], 600));
    assert!(lease.keys.is_sorted());

    // All keys are deleted in one revision, whose events are in one response.
    let watch = client.watch(&[], watch_request("leased/", "leased0"));
    let revoked = client.call(&LeaseRevokeRequest { id: 7 }).expect("a lease");
    let events = watch.response::<WatchResponse>(1).events;
    assert_eq!(events.len(), KEYS);
    let is_deletion = |event: &Event| {
        let revision_of_event = event.kv.as_ref().expect("a key").mod_revision;
        event.kind == EventType::Delete as i32 && revision_of_event == revision(&revoked.header)
    };
    assert!(events.iter().all(is_deletion));
}

#[test]
fn responses_that_wait_for_a_slow_reader_use_no_memory() {
    const CALLS: usize = 100;
    const VALUE_BYTES: usize = 1 << 20;
    let (instance, server, client) = start(&[]);
    client.put("large", &"v".repeat(VALUE_BYTES));
    let reader = instance.grpc();
    reader.stop_reading();
    let before = process_memory(&server, "VmRSS");
    // Each transaction writes a key, and returns the large one.
    let write = RequestOpKind::RequestPut(put_request("small", ""));
    let request = txn_request([write, RequestOpKind::RequestRange(range_request("large", ""))]);
    let calls: Vec<_> = (0..CALLS).map(|_| reader.start(Method::Txn, &[], &request, true)).collect();
    wait_until("all writes", || client.range("small", "").kvs.first().is_some_and(|kv| kv.version == CALLS as i64));
    let grown = process_memory(&server, "VmRSS").saturating_sub(before);
    assert!(grown < (CALLS * VALUE_BYTES / 4) as u64, "{grown} bytes");
    reader.resume_reading().expect("a connection");
    for call in calls {
        let response: TxnResponse = call.result().expect("a response");
        let Some(ResponseOpKind::ResponseRange(read)) = &response.responses[1].response else { panic!("no range") };
        assert_eq!((read.count, read.kvs[0].value.len()), (1, VALUE_BYTES));
    }
}

#[test]
fn a_slow_watcher_receives_all_events() {
    const EVENTS: usize = 5000;
    let (instance, _server, client) = start(&[]);
    let slow = instance.grpc();
    let slow_watch = slow.watch(&[], watch_request("slow/", "slow0"));
    slow.stop_reading();
    let value = "x".repeat(1000);
    for number in 0..EVENTS {
        client.put("slow/key", &format!("{number}{value}"));
    }
    let other = client.watch(&[], watch_request("slow/", "slow0"));
    client.put("slow/key", "last");
    assert_eq!(other.event_values(1), ["last"], "other watchers don't wait");
    slow.resume_reading().expect("a connection");
    let received = slow_watch.event_values(EVENTS + 1);
    let expected = (0..EVENTS).map(|number| format!("{number}{value}")).chain(["last".to_owned()]);
    assert!(received.iter().eq(&expected.collect::<Vec<_>>()), "{} events", received.len());
}

#[test]
fn compaction_cancels_a_watch_that_has_not_read_the_events() {
    let (instance, _server, client) = start(&[]);
    let (slow, watch, last) = compaction::stall_watch(&instance, &client);
    wait_until("the events to be freed", || instance.metric(compaction::SIZE) < 100_000.0);
    slow.resume_reading().expect("a connection");
    let end = watch.find_response(|response| response.canceled);
    assert_eq!((end.compact_revision, revision(&end.header)), (last, 0));
}

#[test]
fn watches_send_progress_notifications_and_end_at_their_deadline() {
    let (instance, _server, client) = start(&["--experimental-watch-progress-notify-interval=1s"]);
    let request = WatchCreateRequest { progress_notify: true, ..watch_request("a", "") };
    let watch = client.watch(&[], request.clone());
    let written = client.put("b", "1");
    watch.find_response(|response| !response.created && revision(&response.header) >= written);
    let other = instance.grpc();
    let only_watch = other.watch(&[("grpc-timeout", "1H")], request.clone());
    only_watch.find_response(|response| !response.created);
    let limited = client.watch(&[("grpc-timeout", "1S")], request);
    assert_eq!(limited.status().to_string(), "DEADLINE_EXCEEDED context deadline exceeded");
}

#[test]
fn progress_notifications_repeat_at_intervals_below_a_second() {
    let (_instance, _server, client) = start(&["--watch-progress-notify-interval=100ms"]);
    let watch = client.watch(&[], WatchCreateRequest { progress_notify: true, ..watch_request("a", "") });
    for _ in 0..3 {
        let written = client.put("b", "1");
        watch.find_response(|response| !response.created && revision(&response.header) >= written);
    }
}

#[test]
fn keys_only_omits_leases_unless_the_keys_are_sorted_by_value() {
    let (_instance, _server, client) = start(&[]);
    client.call(&LeaseGrantRequest { ttl: 3600, id: 7 }).expect("a lease");
    client.call(&PutRequest { lease: 7, ..put_request("a", "1") }).expect("a put");
    for end in ["", "b"] {
        for (target, lease) in [(SortTarget::Key, 0), (SortTarget::Value, 7)] {
            let request = RangeRequest { keys_only: true, sort_target: target.into(), ..range_request("a", end) };
            let kv = client.call(&request).expect("a range").kvs.remove(0);
            assert_eq!((kv.version, kv.value.len(), kv.lease), (1, 0, lease), "{request:?}");
        }
    }
}

#[test]
fn a_write_after_its_deadline_is_not_stored() {
    let (_instance, _server, client) = start(&[]);
    let before = client.put("other", "1");
    let expired = client.call_with(&[("grpc-timeout", "1n")], &put_request("a", "1"));
    assert_eq!(expired.expect_err("an error").code, "DEADLINE_EXCEEDED");

    // The message arrives after the deadline, which the end of a later call with the same timeout proves.
    let timeout = [("grpc-timeout".to_owned(), "100m".to_owned())];
    let late = client.begin(Method::Put.path(), &timeout).expect("a connection");
    let clock = client.start(Method::Watch, &[("grpc-timeout", "100m")], &WatchRequest::default(), false);
    assert_eq!(clock.status().code, "DEADLINE_EXCEEDED");
    late.send(&put_request("a", "2").encode_to_vec(), true).expect("a connection");
    assert_eq!(late.status().code, "DEADLINE_EXCEEDED");
    assert_eq!(client.put("other", "2"), before + 1);
}

/// The server converts the request into a transaction that contains the value several times. The size limit applies only to
/// the request.
#[test]
fn a_candidate_can_campaign_with_a_large_value() {
    let (_instance, _server, client) = start(&[]);
    let request = CampaignRequest { name: b"e".to_vec(), value: vec![b'v'; 1 << 20], ..CampaignRequest::default() };
    client.start(Method::Campaign, &[], &request, true).result::<CampaignResponse>().expect("the candidate leads");
    assert_eq!(client.range("e/", "e0").kvs[0].value.len(), 1 << 20);
}

#[test]
fn max_txn_ops_limits_the_operations_of_a_transaction() {
    let (_instance, _server, client) = start(&["--max-txn-ops=2"]);
    let put = |count: u8| {
        let puts = (0..count).map(|number| RequestOpKind::RequestPut(put_request(&number.to_string(), "")));
        client.call(&txn_request(puts)).map(drop).map_err(|status| status.message)
    };
    assert_eq!(put(2), Ok(()));
    assert_eq!(put(3), Err("etcdserver: too many operations in txn request".to_owned()));
}

#[test]
fn one_write_reaches_thousands_of_watches() {
    const CONNECTIONS: usize = 10;
    const STREAMS: usize = 300;
    let (instance, _server, client) = start(&[]);
    let connections: Vec<GrpcClient> = (0..CONNECTIONS).map(|_| instance.grpc()).collect();
    let watch = |client| (0..STREAMS).map(move |_| GrpcClient::watch(client, &[], watch_request("all", "")));
    let watches: Vec<_> = connections.iter().flat_map(watch).collect();
    client.put("all", "news");
    assert!(watches.iter().all(|watch| watch.event_values(1) == ["news"]));
    drop(watches);
    drop(connections);
    client.put("all", "unseen");
    let text = instance.metrics();
    let ended = format!(
        "grpc_method=\"Watch\",grpc_service=\"etcdserverpb.Watch\",grpc_type=\"bidi_stream\"}} {}",
        CONNECTIONS * STREAMS
    );
    assert!(text.contains(&ended), "{text}");
    assert!(text.contains("grpc_server_handled_total{grpc_code=\"OK\",grpc_method=\"Put\""), "{text}");
}

#[test]
fn a_stopping_server_ends_watches_with_a_status() {
    let (_instance, mut server, client) = start(&[]);
    let watch = client.watch(&[], watch_request("a", ""));
    server.signal(SIGTERM);
    assert_eq!(watch.status().to_string(), "UNAVAILABLE etcdserver: server stopped");
    server.wait_for_exit();
}

#[test]
fn the_quota_refuses_v3_puts_until_keys_are_deleted_and_compacted() {
    let (_instance, _server, client) = start(&["--quota-backend-bytes=2000000"]);
    let value = "x".repeat(100_000);
    let put = |number: usize| client.call(&put_request(&format!("full/{number}"), &value));
    let refused = (0..100).find_map(|number| put(number).err()).expect("a refusal");
    assert_eq!(refused.to_string(), "RESOURCE_EXHAUSTED etcdserver: mvcc: database space exceeded");
    let alarms = || client.call(&AlarmRequest::default()).expect("a list").alarms.len();
    assert_eq!(alarms(), 1);
    let deleted = client.call(&delete_request("full/", "full0")).expect("deletions are accepted");
    assert!(deleted.deleted > 10);
    let compaction = CompactionRequest { revision: revision(&deleted.header), physical: false };
    client.call(&compaction).expect("a compaction");
    wait_until("puts to be accepted", || put(0).is_ok());
    assert_eq!(alarms(), 0);
}

#[test]
fn puts_that_keep_their_value_count_for_the_quota() {
    const QUOTA: f64 = 2_000_000.0;
    let (instance, _server, client) = start(&["--quota-backend-bytes=2000000"]);
    client.put("kept", &"x".repeat(100_000));
    let put = PutRequest { key: b"kept".to_vec(), ignore_value: true, ..PutRequest::default() };
    let calls: Vec<_> = (0..200).map(|_| client.start(Method::Put, &[], &put, true)).collect();
    let refused = calls.iter().filter(|call| call.status().code != "OK").count();
    assert!(refused > 150, "{refused}");
    assert!(instance.metric("etcd_mvcc_db_total_size_in_bytes") < QUOTA + 200_000.0);
}

#[test]
fn auto_compaction_removes_old_revisions() {
    let (_instance, _server, client) = start(&["--auto-compaction-retention=300ms"]);
    let first = client.put("a", "1");
    client.put("a", "2");
    let old = RangeRequest { revision: first, ..range_request("a", "") };
    let refused = wait_for("a compaction", || client.call(&old).err());
    assert_eq!(refused.message, "etcdserver: mvcc: required revision has been compacted");
    assert_eq!(client.range("a", "").count, 1);
}

#[test]
fn a_disconnected_client_no_longer_waits_for_a_lock() {
    let (instance, _server, client) = start(&[]);
    let lock =
        |client: &GrpcClient| client.start(Method::Lock, &[], &LockRequest { name: b"n".to_vec(), lease: 0 }, true);
    let wait_for_clients = |count: i64| wait_until("the clients", || client.range("n/", "n0").count == count);
    let held: LockResponse = lock(&client).result().expect("the lock is free");
    let (disconnected, connected) = (instance.grpc(), instance.grpc());
    let second = lock(&disconnected);
    wait_for_clients(2);
    let third = lock(&connected);
    wait_for_clients(3);
    drop((second, disconnected));
    wait_for_clients(2);
    assert!(third.wait(Duration::from_millis(100), |_| false, |now| now.ended.is_none()), "the lock is held");
    client.call(&DeleteRangeRequest { key: held.key, ..DeleteRangeRequest::default() }).expect("a deletion");
    third.result::<LockResponse>().expect("the lock");
}

#[test]
fn a_client_whose_lease_has_ended_gets_no_lock() {
    let (_instance, _server, client) = start(&[]);
    client.call(&LeaseGrantRequest { ttl: 1, id: 7 }).expect("a lease");
    let lock = |lease| client.start(Method::Lock, &[], &LockRequest { name: b"n".to_vec(), lease }, true);
    let held: LockResponse = lock(0).result().expect("the lock is free");
    let waiting = lock(7);
    wait_until("the second client to wait", || client.range("n/", "n0").count == 2);
    wait_until("the lease of the second client to end", || client.range("n/", "n0").count == 1);
    client.call(&DeleteRangeRequest { key: held.key, ..DeleteRangeRequest::default() }).expect("a deletion");
    let refused = waiting.result::<LockResponse>().expect_err("the lease has ended");
    assert_eq!(refused.to_string(), "UNKNOWN mutex: session is expired");
}

#[test]
fn a_requested_progress_notification_follows_all_events() {
    let (_instance, _server, client) = start(&[]);
    let watch = client.watch(&[], watch_request("p/", "p0"));
    let last = (0..500).fold(0, |_, number| client.put("p/key", &number.to_string()));
    watch.send_watch(WatchRequestKind::ProgressRequest(()));
    let mut events = 0;
    let progress = watch.find_response(|response| {
        events += response.events.len();
        response.watch_id == -1
    });
    assert_eq!(events, 500);
    assert!(revision(&progress.header) >= last);
    assert_eq!(progress, WatchResponse { header: progress.header, watch_id: -1, ..WatchResponse::default() });
}

#[test]
fn invalid_calls_get_the_errors_of_etcd() {
    let (_instance, _server, client) = start(&[]);
    let range = range_request("a", "").encode_to_vec();
    let refusal = |path: &str, metadata: &[(&str, &str)], message: Option<&[u8]>| {
        let metadata: Vec<_> = metadata.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())).collect();
        let call = client.begin(path, &metadata).expect("a stream");
        match message {
            Some(message) => call.send(message, true),
            None => call.finish(),
        }
        .expect("the connection is open");
        call.status().to_string()
    };
    for (path, metadata, message, expected) in [
        ("/nope", &[][..], Some(&range[..]), "RESOURCE_EXHAUSTED malformed method name: \"/nope\""),
        ("/a.B/C", &[], Some(&range), "UNIMPLEMENTED unknown service a.B"),
        ("/etcdserverpb.KV/Scan", &[], Some(&range), "UNIMPLEMENTED unknown method Scan for service etcdserverpb.KV"),
        (
            "/etcdserverpb.KV/Range",
            &[("grpc-encoding", "deflate")],
            Some(&range),
            "UNIMPLEMENTED grpc: Decompressor is not installed for grpc-encoding \"deflate\"",
        ),
        ("/etcdserverpb.KV/Range", &[], None, "UNKNOWN EOF"),
        ("/etcdserverpb.KV/Range", &[], Some(b""), "INVALID_ARGUMENT etcdserver: key is not provided"),
    ] {
        assert_eq!(refusal(path, metadata, message), expected);
    }
    let malformed = refusal("/etcdserverpb.KV/Range", &[], Some(b"\x0a\xff"));
    assert!(malformed.starts_with("INTERNAL grpc: error unmarshalling request: "), "{malformed}");
}
