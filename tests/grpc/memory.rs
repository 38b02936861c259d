//! `--ringd-memory`: with several times more data than memory, both APIs read most values from snapshot files.

use std::ops::Range;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ringd_messages::v3::*;
use ringd_testkit::grpc::GrpcClient;
use ringd_testkit::v3::{
    LONG_VALUES, LOW_MEMORY, delete_request, long_key, long_value, put_request, range_request, revision, txn_request,
    watch_request,
};
use ringd_testkit::{Client, Instance, Server, damage_value, wait_until};
use serde_json::{Value, json};

use super::common::{process_memory, start, streamed_keys};

/// Keys that are written a second time.
const REWRITTEN: Range<usize> = 0..40;
/// The memory that the server may use with [`LOW_MEMORY`], for any build of the program. The data is larger.
const MEMORY_BYTES_MAX: u64 = 160 << 20;

/// The memory of the process without the pages of files, which the kernel can free at any time.
fn used_memory(server: &Server) -> u64 {
    process_memory(server, "RssAnon")
}

/// Writes all keys, and then some of them again. Returns the revision after the first round.
fn fill(server: &Server, client: &GrpcClient) -> i64 {
    let first = client.put_long_values(0..LONG_VALUES, 1);
    client.put_long_values(REWRITTEN, 2);
    wait_until("values to leave the memory", || used_memory(server) < MEMORY_BYTES_MAX);
    first
}

/// The current value of a key after [`fill`].
fn current(number: usize) -> String {
    long_value(number, if REWRITTEN.contains(&number) { 2 } else { 1 })
}

fn assert_kvs(kvs: &[KeyValue], numbers: impl IntoIterator<Item = usize>, value: impl Fn(usize) -> String) {
    let numbers: Vec<usize> = numbers.into_iter().collect();
    assert_eq!(kvs.len(), numbers.len());
    for (kv, number) in kvs.iter().zip(numbers) {
        // `assert_eq` would print the whole values.
        let is_equal = kv.key == long_key(number).as_bytes() && kv.value == value(number).as_bytes();
        assert!(is_equal, "{} instead of {number}", kv.key.escape_ascii());
    }
}

/// Reads the keys with `Range`, `RangeStream` and a transaction. `before` is a revision before the second round.
fn check_reads(client: &GrpcClient, before: i64) {
    let all = range_request("long/", "long0");
    let read = |request: RangeRequest| client.call(&request).expect("a range");
    assert_kvs(&read(all.clone()).kvs, 0..LONG_VALUES, current);
    let keys = read(RangeRequest { keys_only: true, ..all.clone() }).kvs;
    assert_kvs(&keys, 0..LONG_VALUES, |_| String::new());

    let newest = RangeRequest { limit: 5, sort_target: SortTarget::Mod.into(), ..all.clone() };
    let newest = read(RangeRequest { sort_order: SortOrder::Descend.into(), ..newest });
    assert_eq!((newest.more, newest.count), (true, LONG_VALUES as i64));
    assert_kvs(&newest.kvs, REWRITTEN.rev().take(5), current);
    let by_value = RangeRequest { limit: 3, sort_target: SortTarget::Value.into(), ..all.clone() };
    assert_kvs(&read(by_value.clone()).kvs, REWRITTEN.end..REWRITTEN.end + 3, current);
    let streamed = streamed_keys(&client.start(Method::RangeStream, &[], &by_value, true));
    assert_kvs(&streamed, REWRITTEN.end..REWRITTEN.end + 3, current);
    // Without a limit, sorting by value needs all values in memory.
    let unlimited = RangeRequest { limit: 0, ..by_value };
    let stream = client.start(Method::RangeStream, &[], &unlimited, true);
    for refused in [stream.status(), client.call(&unlimited).expect_err("a refusal")] {
        assert!(refused.message.contains("--ringd-answers-bytes"), "{refused}");
    }

    let stream = client.start(Method::RangeStream, &[], &all, true);
    assert_eq!(stream.status().code, "OK");
    let (mut streamed, mut number) = (Vec::new(), 0);
    while streamed.len() < LONG_VALUES {
        let part: RangeStreamResponse = stream.response(number);
        streamed.extend(part.range_response.expect("a part").kvs);
        number += 1;
    }
    assert_kvs(&streamed, 0..LONG_VALUES, current);

    let earlier = RangeRequest { revision: before, ..range_request(&long_key(0), &long_key(50)) };
    assert_kvs(&read(earlier).kvs, 0..50, |number| long_value(number, 1));
    let reads = [7, 700].map(|number| RequestOpKind::RequestRange(range_request(&long_key(number), "")));
    let responses = client.call(&txn_request(reads)).expect("a transaction").responses;
    let found = responses.into_iter().map(|response| match response.response {
        Some(ResponseOpKind::ResponseRange(range)) => range.kvs[0].clone(),
        other => panic!("{other:?}"),
    });
    assert_kvs(&found.collect::<Vec<_>>(), [7, 700], current);
}

#[test]
fn reads_find_all_values_before_and_after_a_compaction_and_a_restart() {
    let (instance, server, client) = start(&[LOW_MEMORY]);
    let before = fill(&server, &client);
    check_reads(&client, before);
    let hashes = [before, 0].map(|revision| client.hash(revision));
    assert_ne!(hashes[0].hash, hashes[1].hash);
    server.kill();

    let server = instance.start();
    let client = instance.grpc();
    assert_eq!([before, 0].map(|revision| client.hash(revision)), hashes);
    assert_kvs(&client.range(&long_key(0), &long_key(100)).kvs, 0..100, current);
    assert!(used_memory(&server) < MEMORY_BYTES_MAX, "{}", used_memory(&server));

    let now = revision(&client.range(&long_key(0), "").header);
    client.call(&CompactionRequest { revision: now, physical: true }).expect("a compaction");
    let old = RangeRequest { revision: before, ..range_request(&long_key(0), "") };
    let refused = client.call(&old).expect_err("the revision is compacted");
    assert_eq!(refused.message, "etcdserver: mvcc: required revision has been compacted");
    let compacted = client.hash(0);
    assert_eq!(compacted.compact_revision, now);
    drop(server);

    let _server = instance.start();
    let client = instance.grpc();
    assert_eq!(client.hash(0), compacted);
    assert_kvs(&client.range(&long_key(0), &long_key(100)).kvs, 0..100, current);
}

fn post(instance: &Instance, path: &str, request: &Value) -> Value {
    let response = instance.connect().post_json(path, &request.to_string()).expect("a response");
    assert_eq!(response.status, 200, "{path}: {}", response.text());
    response.json()
}

#[test]
fn writes_watches_and_elections_use_values_that_are_not_in_memory() {
    const LEASE: i64 = 7;
    let (instance, server, client) = start(&[LOW_MEMORY]);
    client.call(&LeaseGrantRequest { ttl: 3600, id: LEASE }).expect("a lease");
    // This value leaves the memory when the others are written.
    let (name, value) = (STANDARD.encode("e"), STANDARD.encode(long_value(0, 3)));
    let campaign = json!({"name": name, "lease": LEASE.to_string(), "value": value});
    let elected = post(&instance, "/v3/election/campaign", &campaign);
    fill(&server, &client);

    let leader = post(&instance, "/v3/election/leader", &json!({"name": name}));
    assert!(leader["kv"]["value"] == value.as_str(), "the leader has another value");
    let observed = client.start(Method::Observe, &[], &LeaderRequest { name: b"e".to_vec() }, true);
    let value_of = |number| observed.response::<LeaderResponse>(number).kv.expect("a leader").value;
    assert!(value_of(0) == long_value(0, 3).as_bytes(), "the first observed value differs");
    post(&instance, "/v3/election/proclaim", &json!({"leader": elected["leader"], "value": STANDARD.encode("new")}));
    assert_eq!(value_of(1), b"new");

    // The watch begins with the second round, whose previous values are those of the first one.
    let start_revision = client.range(&long_key(REWRITTEN.start), "").kvs[0].mod_revision;
    let request = watch_request(&long_key(0), &long_key(REWRITTEN.end));
    let watch = client.watch(&[], WatchCreateRequest { start_revision, prev_kv: true, ..request });
    let (mut events, mut number) = (Vec::new(), 1);
    while events.len() < REWRITTEN.len() {
        events.extend(watch.response::<WatchResponse>(number).events);
        number += 1;
    }
    let (kvs, prevs): (Vec<_>, Vec<_>) =
        events.into_iter().map(|event| (event.kv.expect("a key"), event.prev_kv.expect("a previous value"))).unzip();
    assert_kvs(&kvs, REWRITTEN, current);
    assert_kvs(&prevs, REWRITTEN, |number| long_value(number, 1));

    // A comparison of one value, and of the values of a range.
    let compare = |result: CompareResult, range: (usize, Option<usize>), value: String| Compare {
        result: result.into(),
        target: CompareTarget::Value.into(),
        key: long_key(range.0).into(),
        range_end: range.1.map(long_key).unwrap_or_default().into(),
        target_union: Some(CompareTargetUnion::Value(value.into())),
    };
    let range = (100, Some(200));
    for (compare, expected) in [
        (compare(CompareResult::Equal, (500, None), current(500)), true),
        (compare(CompareResult::Equal, (500, None), current(501)), false),
        (compare(CompareResult::Greater, range, current(99)), true),
        (compare(CompareResult::Greater, range, current(100)), false),
    ] {
        let write = RequestOpKind::RequestPut(put_request("compared", ""));
        let request = TxnRequest { compare: vec![compare], ..txn_request([write]) };
        assert_eq!(client.call(&request).expect("a transaction").succeeded, expected);
    }

    // A new lease doesn't change the value.
    let put = PutRequest { key: long_key(300).into(), lease: LEASE, ignore_value: true, ..PutRequest::default() };
    client.call(&put).expect("a put");
    let found = client.range(&long_key(300), "").kvs;
    assert_eq!((found[0].lease, found[0].version), (LEASE, 2));
    assert_kvs(&found, [300], current);

    let replaced = client.call(&PutRequest { prev_kv: true, ..put_request(&long_key(400), "") }).expect("a put");
    assert_kvs(&[replaced.prev_kv.expect("a previous value")], [400], current);
    let request = DeleteRangeRequest { prev_kv: true, ..delete_request(&long_key(600), &long_key(620)) };
    assert_kvs(&client.call(&request).expect("a deletion").prev_kvs, 600..620, current);

    // Revoking the lease deletes both of its keys: key 300 and that of the election's leader.
    let deleted = client.watch(&[], WatchCreateRequest { prev_kv: true, ..watch_request(&long_key(300), "") });
    client.call(&LeaseRevokeRequest { id: LEASE }).expect("a lease");
    let event = deleted.response::<WatchResponse>(1).events.remove(0);
    assert_kvs(&[event.prev_kv.expect("a previous value")], [300], current);
    assert_eq!(client.range("e/", "e0").count, 0);
    assert!(used_memory(&server) < MEMORY_BYTES_MAX, "{}", used_memory(&server));
}

#[test]
fn a_single_member_reports_a_damaged_value_and_its_key() {
    let (instance, server, client) = start(&[LOW_MEMORY]);
    fill(&server, &client);
    server.kill();
    let (number, _) = (REWRITTEN.end..LONG_VALUES)
        .map(|number| (number, damage_value(&instance.data_dir, &long_value(number, 1))))
        .find(|(_, copies)| *copies > 0)
        .expect("the member has snapshots with values");

    let _server = instance.start();
    let client = instance.grpc();
    let refused = client.call(&range_request(&long_key(number), "")).expect_err("the value is damaged");
    assert_eq!(refused.code, "DATA_LOSS");
    let expected = format!("the value of key \"{}\"", long_key(number));
    assert!(refused.message.contains(&expected) && refused.message.contains("write the key again"), "{refused}");
    // All other keys can be read, and the key can be written again.
    assert_kvs(&client.range(&long_key(number + 1), "").kvs, [number + 1], current);
    client.put_long_values(number..number + 1, 3);
    assert_kvs(&client.range(&long_key(number), "").kvs, [number], |number| long_value(number, 3));
}

/// The path of a v2 key. Each directory has ten keys.
fn v2_key(number: usize) -> String {
    format!("/v2/keys/long/{:02}/{}", number / 10, number % 10)
}

/// Whether a node has this value. `assert_eq` would print the whole values.
fn has_value(node: &Value, value: &str) -> bool {
    node["value"].as_str() == Some(value)
}

#[test]
fn the_v2_api_has_more_data_than_memory() {
    let instance = Instance::with_flags(&[LOW_MEMORY]);
    let server = instance.start();
    let mut client = instance.connect();
    let mut put = |number, round, condition: &str| {
        let response =
            client.request("PUT", &v2_key(number), &format!("value={}{condition}", long_value(number, round)));
        (response.status, response.json())
    };
    for number in 0..LONG_VALUES {
        assert_eq!(put(number, 1, "&noValueOnSuccess=true").0, 201);
    }
    wait_until("values to leave the memory", || used_memory(&server) < MEMORY_BYTES_MAX);

    // Responses have the previous value, and comparisons use the value, in memory or on disk.
    for number in REWRITTEN {
        let condition = if number % 2 == 0 { format!("&prevValue={}", long_value(number, 1)) } else { String::new() };
        let (status, event) = put(number, 2, &condition);
        assert_eq!(status, 200);
        assert!(has_value(&event["prevNode"], &long_value(number, 1)), "{number}");
    }
    let (status, error) = put(500, 2, "&prevValue=other");
    assert_eq!((status, &error["errorCode"]), (412, &json!(101)));
    assert!(error["cause"].as_str() == Some(&format!("[other != {}]", long_value(500, 1))), "another cause");
    let refresh = client.request("PUT", &v2_key(600), "refresh=true&prevExist=true&ttl=3600").json();
    assert!(has_value(&refresh["node"], &long_value(600, 1)), "a refresh keeps the value");
    let deleted = client.request("DELETE", &v2_key(LONG_VALUES - 1), "");
    assert!(has_value(&deleted.json()["prevNode"], &long_value(LONG_VALUES - 1, 1)), "another value was deleted");

    let check = |client: &mut Client| {
        for number in (0..LONG_VALUES - 1).step_by(7) {
            let response = client.request("GET", &v2_key(number), "");
            assert!(has_value(&response.json()["node"], &current(number)), "another value of {number}");
        }
        let listed = client.request("GET", "/v2/keys/long/03?sorted=true", "").json();
        let nodes = listed["node"]["nodes"].as_array().expect("a directory");
        assert_eq!(nodes.len(), 10);
        assert!((30..40).zip(nodes).all(|(number, node)| has_value(node, &current(number))), "another listing");
        client.send("GET /ui/value?path=/long/70/1 HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n");
        let value = client.receive();
        assert!(value.text() == long_value(701, 1), "the console shows another value");
        // The watch returns the deletion from the event history.
        let past = format!("{}?wait=true&waitIndex={}", v2_key(LONG_VALUES - 1), deleted.etcd_index());
        let event = client.request("GET", &past, "").json();
        assert!(has_value(&event["prevNode"], &long_value(LONG_VALUES - 1, 1)), "the event has another value");
    };
    check(&mut client);
    // A watcher gets the previous value from the disk.
    let mut watcher = instance.connect();
    watcher.begin_get(&format!("{}?wait=true", v2_key(300)));
    wait_until("the watch to begin", || instance.metric("etcd_debugging_store_watchers") == 1.0);
    assert_eq!(client.request("PUT", &v2_key(300), &format!("value={}", current(300))).status, 200);
    assert!(has_value(&watcher.receive().json()["prevNode"], &current(300)), "the watcher gets another value");
    assert!(used_memory(&server) < MEMORY_BYTES_MAX, "{}", used_memory(&server));
    server.kill();

    let server = instance.start();
    check(&mut instance.connect());
    assert!(used_memory(&server) < MEMORY_BYTES_MAX, "{}", used_memory(&server));
}

/// Writes long keys from `0` to `1` until one is rejected.
fn fill_with_keys(instance: &Instance, client: &GrpcClient) {
    let mut count = 0;
    wait_until("a full memory", || {
        while client.call(&put_request(&format!("{count:05}{}", "k".repeat(100_000)), "")).is_ok() {
            count += 1;
            assert!(count < 1200, "the keys exceed the capacity");
        }
        instance.metric("ringd_memory_full") == 1.0
    });
}

#[test]
fn keys_that_do_not_fit_into_the_memory_are_rejected_until_others_are_deleted() {
    let (instance, server, client) = start(&[LOW_MEMORY]);
    server.wait_for_small_pages();
    client.put("lease", &"1".repeat(500));
    fill_with_keys(&instance, &client);

    let rejected = client.call(&put_request("new", "")).expect_err("a rejection");
    assert_eq!(rejected.message, "etcdserver: mvcc: database space exceeded");
    let health = instance.request("GET", "/health", "");
    assert!(health.status == 503 && health.text().contains("ALARM NOSPACE: the memory is full"), "{}", health.text());
    let status: StatusResponse = client.call_empty(Method::Status, &[]).expect("a status");
    assert!(status.errors[0].contains("alarm:NOSPACE") && status.errors[1].contains("--ringd-memory"), "{status:?}");
    assert_eq!(instance.metric("ringd_alarm_nospace"), 1.0);

    // The fixed memory doesn't depend on the history of the process.
    let fixed_bytes = instance.metric("ringd_memory_fixed_bytes");
    server.kill();
    let (_server, client) = (instance.start(), instance.grpc());
    assert_eq!([instance.metric("ringd_memory_fixed_bytes"), instance.metric("ringd_memory_full")], [fixed_bytes, 1.0]);

    // kube-apiserver renews leases, and writes a key before it compacts.
    client.put("lease", &"2".repeat(500));
    client.call(&LeaseGrantRequest { ttl: 3600, ..Default::default() }).expect("a lease");
    client.call(&delete_request("0", "00100")).expect("a full member accepts deletions");
    let revision = client.put("compact_rev_key", "1");
    client.call(&CompactionRequest { revision, physical: true }).expect("a compaction");
    wait_until("the end of the alarm", || instance.request("GET", "/health", "").status == 200);
    client.put("new", "");
}

#[test]
fn the_memory_of_an_idle_member_follows_its_data() {
    let (_instance, server, client) = start(&["--ringd-memory=8GiB"]);
    server.wait_for_small_pages();

    client.put_long_values(0..400, 1);
    assert!(used_memory(&server) > 100_000_000);
    client.call(&delete_request("long/", "long0")).expect("a deletion");
    client.call(&CompactionRequest { revision: client.put("key", ""), physical: true }).expect("a compaction");
    wait_until("the kernel to get the memory back", || used_memory(&server) < 50_000_000);
}

#[test]
fn values_that_short_entries_copy_start_a_snapshot() {
    let (instance, _server, client) = start(&[LOW_MEMORY]);
    client.put("key", &"v".repeat(1 << 20));
    for _ in 0..18 {
        client.call(&PutRequest { ignore_value: true, ..put_request("key", "") }).expect("a put");
    }
    wait_until("a snapshot", || instance.metric("ringd_snapshot_time_seconds") > 0.0);
}

#[test]
fn a_damaged_v2_value_is_reported_with_its_key() {
    let instance = Instance::with_flags(&[LOW_MEMORY]);
    let server = instance.start();
    let mut client = instance.connect();
    for number in 0..40 {
        let value = format!("value={}", long_value(number, 1));
        assert_eq!(client.request("PUT", &v2_key(number), &value).status, 201);
    }
    server.kill();
    let damaged = (0..40).find(|&number| damage_value(&instance.data_dir, &long_value(number, 1)) > 0);
    let damaged = damaged.expect("a snapshot has a value");
    let _server = instance.start();
    let mut client = instance.connect();
    let path = format!("/long/{:02}/{}", damaged / 10, damaged % 10);
    for (method, form) in [("GET", String::new()), ("PUT", format!("value=1&prevValue={}", long_value(damaged, 1)))] {
        let response = client.request(method, &v2_key(damaged), &form);
        let error = response.json();
        assert_eq!((response.status, &error["errorCode"]), (500, &json!(300)));
        let cause = error["cause"].as_str().expect("a text");
        assert!(cause.contains(&format!("the value of key \"{path}\" at index")), "{cause}");
        assert!(cause.ends_with("write the key again, or restore a backup"), "{cause}");
    }
    // The write is successful, although the response can't have the old value.
    let response = client.request("PUT", &v2_key(damaged), "value=new");
    assert!(response.text().contains("the write was successful"), "{}", response.text());
    assert!(has_value(&client.request("GET", &v2_key(damaged), "").json()["node"], "new"));
}
