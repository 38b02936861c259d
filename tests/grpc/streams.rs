//! Watches, cancelled calls and large requests, as client libraries use them under load.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use flate2::Compression;
use flate2::write::GzEncoder;
use prost::Message as _;
use ringd_messages::v3::*;
use ringd_testkit::grpc::{GrpcCall, GrpcClient};
use ringd_testkit::transport::translates_to_http2;
use ringd_testkit::v3::{delete_request, put_request, range_request, revision, txn_request, watch_request};
use ringd_testkit::{Instance, PATIENCE, wait_until};
use serde_json::{Value, json};
use tungstenite::protocol::{Message as SocketMessage, WebSocket};

use super::common::{proxy, start, streamed_keys};
use super::gateway::{open_websocket, receive_json};

const KEYS: usize = 9000;

fn key(number: usize) -> String {
    format!("many/{number:06}")
}

/// A request for a watch with previous values. With `fragment`, the server splits large responses.
fn create(watch_id: i64, first: usize, end: usize, fragment: bool) -> WatchRequestKind {
    let request = watch_request(&key(first), &key(end));
    WatchRequestKind::CreateRequest(WatchCreateRequest { prev_kv: true, watch_id, fragment, ..request })
}

/// The part of a watch response that these tests compare.
struct Fragment {
    id: i64,
    created: bool,
    has_more: bool,
    /// The revision and key of each event.
    events: Vec<(i64, Vec<u8>)>,
}

impl From<WatchResponse> for Fragment {
    fn from(response: WatchResponse) -> Self {
        let kvs = response.events.into_iter().map(|event| event.kv.expect("a key"));
        let events = kvs.map(|kv| (kv.mod_revision, kv.key)).collect();
        Self { id: response.watch_id, created: response.created, has_more: response.fragment, events }
    }
}

/// Receives responses until they have this number of events.
fn receive(stream: &GrpcCall, events: usize) -> Vec<Fragment> {
    let (mut all, mut count) = (Vec::new(), 0);
    while count < events {
        let fragment = Fragment::from(stream.response::<WatchResponse>(all.len()));
        count += fragment.events.len();
        all.push(fragment);
    }
    all
}

/// Joins the events of each watch. Like etcd's Go client, this function requires that no other response arrives between the
/// fragments of a response.
fn join(fragments: &[Fragment]) -> BTreeMap<i64, Vec<(i64, Vec<u8>)>> {
    let (mut watches, mut incomplete) = (BTreeMap::<i64, Vec<_>>::new(), None);
    for part in fragments {
        let follows = incomplete.is_none_or(|id| id == part.id && !part.created);
        assert!(follows, "a response of watch {} between fragments of {incomplete:?}", part.id);
        watches.entry(part.id).or_default().extend(part.events.iter().cloned());
        incomplete = part.has_more.then_some(part.id);
    }
    watches
}

fn put_keys(client: &GrpcClient) {
    client.put_all(&(0..KEYS).map(key).collect::<Vec<_>>(), &"v".repeat(100));
}

#[test]
fn a_stream_with_a_sort_target_has_the_order_of_a_range() {
    let (instance, _server, client) = start(&[]);
    put_keys(&client);
    for number in [7000, 5, 3000, 5] {
        client.put(&key(number), &number.to_string());
    }

    // The targets are the version, the two revisions, and the value.
    for (sort_target, limit) in (1..=4).flat_map(|target| [(target, 0), (target, 2500)]) {
        let request = RangeRequest { sort_target, limit, ..range_request(&key(0), &key(KEYS)) };
        let streamed = streamed_keys(&client.start(Method::RangeStream, &[], &request, true));
        assert!(streamed == client.call(&request).expect("a response").kvs, "target {sort_target}, limit {limit}");
    }
    wait_until("the memory to be released", || instance.metric("ringd_answers_bytes") == 0.0);
}

/// Deletes all keys and returns the revision.
fn delete_keys(client: &GrpcClient) -> i64 {
    revision(&client.call(&delete_request(&key(0), &key(KEYS))).expect("a deletion").header)
}

/// Watches overlapping ranges on one stream, while the client creates and cancels other watches and requests progress
/// notifications.
fn check_fragments(client: &GrpcClient, direct: &GrpcClient) {
    const WATCHES: i64 = 4;
    put_keys(direct);
    let first_key = |id: i64| id as usize * 500;
    let request = |id| WatchRequest { request_union: Some(create(id, first_key(id), KEYS, id != WATCHES)) };
    let stream = client.start(Method::Watch, &[], &request(1), false);
    (2..=WATCHES).for_each(|id| stream.send_watch(request(id).request_union.expect("a request")));
    assert!((0..4).all(|number| stream.response::<WatchResponse>(number).created));
    let first = delete_keys(direct);
    for id in 100..120 {
        stream.send_watch(create(id, 0, 1, true));
        stream.send_watch(WatchRequestKind::ProgressRequest(()));
        stream.send_watch(WatchRequestKind::CancelRequest(WatchCancelRequest { watch_id: id }));
    }
    put_keys(direct);
    let last = delete_keys(direct);
    // Each key is deleted, put and deleted again.
    let expected = |id| (KEYS - first_key(id)) * 3;
    let fragments = receive(&stream, (1..=WATCHES).map(expected).sum());
    assert!(fragments.iter().any(|part| part.has_more), "the responses are large enough for fragments");
    let watches = join(&fragments);
    for id in 1..=WATCHES {
        let events = &watches[&id];
        assert_eq!(events.len(), expected(id), "watch {id}");
        assert!(events.is_sorted_by(|one, next| one < next), "watch {id}");
        let count = |revision| events.iter().filter(|event| event.0 == revision).count();
        assert_eq!((count(first), count(last)), (expected(id) / 3, expected(id) / 3), "watch {id}");
    }
}

#[test]
fn fragments_of_watches_on_one_stream_are_not_mixed() {
    let (instance, _server, direct) = start(&[]);
    check_fragments(&instance.grpc(), &direct);
    let (_proxy, address) = proxy(&[&instance], &[]);
    check_fragments(&GrpcClient::open(&address).expect("a connection"), &direct);
}

#[test]
fn fragments_of_watches_on_one_websocket_are_not_mixed() {
    if translates_to_http2() {
        return;
    }
    const WATCHES: i64 = 4;
    let (instance, _server, direct) = start(&[]);
    put_keys(&direct);
    let mut socket: WebSocket<TcpStream> = open_websocket(&instance, "/v3/watch", "").expect("a websocket");
    for id in 1..=WATCHES {
        let create = json!({"create_request": {
            "key": STANDARD.encode(key(0)), "range_end": STANDARD.encode(key(KEYS)), "prev_kv": true, "fragment": true,
            "watch_id": id.to_string(),
        }});
        socket.send(SocketMessage::text(create.to_string())).expect("sent");
        assert_eq!(receive_json(&mut socket)["result"]["created"], true);
    }
    delete_keys(&direct);
    let (mut fragments, mut count) = (Vec::new(), 0);
    while count < KEYS * WATCHES as usize {
        let response = receive_json(&mut socket);
        let number = |value: &Value| value.as_str().expect("a number").parse::<i64>().expect("a number");
        let event = |event: &Value| {
            let key = STANDARD.decode(event["kv"]["key"].as_str().expect("text")).expect("base64");
            (number(&event["kv"]["mod_revision"]), key)
        };
        let events: Vec<_> = response["result"]["events"].as_array().into_iter().flatten().map(event).collect();
        count += events.len();
        let (id, has_more) = (number(&response["result"]["watch_id"]), response["result"]["fragment"] == true);
        fragments.push(Fragment { id, created: false, has_more, events });
    }
    assert!(join(&fragments).values().all(|events| events.len() == KEYS));
}

#[test]
fn a_large_response_to_a_slow_client_blocks_no_other_stream_of_its_connection() {
    let (instance, _server, direct) = start(&[]);
    put_keys(&direct);
    let (_proxy, address) = proxy(&[&instance], &[]);
    for client in [instance.grpc(), GrpcClient::open(&address).expect("a connection")] {
        let request = WatchRequest { request_union: Some(create(1, 0, KEYS, false)) };
        let stream = client.start(Method::Watch, &[], &request, false);
        (2..=3).for_each(|id| stream.send_watch(create(id, 0, KEYS, true)));
        assert!((0..3).all(|number| stream.response::<WatchResponse>(number).created));
        client.stop_reading();
        delete_keys(&direct);
        put_keys(&direct);
        // The closed flow-control window holds back the responses, but the server processes the requests.
        let written = client.start(Method::Put, &[], &put_request("other", ""), true);
        let renewal = client.start(Method::LeaseKeepAlive, &[], &LeaseKeepAliveRequest { id: 5 }, false);
        wait_until("the write", || direct.range("other", "").count == 1);
        client.resume_reading().expect("a connection");
        written.result::<PutResponse>().expect("a response");
        renewal.response::<LeaseKeepAliveResponse>(0);
        renewal.wait(Duration::ZERO, |_| true, |now| assert_eq!(now.ended, None));
        let watches = join(&receive(&stream, 6 * KEYS));
        assert!(watches.values().all(|events| events.len() == 2 * KEYS && events.is_sorted_by(|one, next| one < next)));
        direct.call(&delete_request("other", "")).expect("a deletion");
    }
}

/// The server doesn't serve requests while too much response data waits for their client.
#[test]
fn thousands_of_calls_wait_until_their_client_reads() {
    const CALLS: usize = 3000;
    let (instance, _server, direct) = start(&[]);
    direct.put("large", &"v".repeat(1_400_000));
    let client = instance.grpc();
    client.stop_reading();
    let large = client.start(Method::Range, &[], &range_request("large", ""), true);
    let calls: Vec<GrpcCall> =
        (0..CALLS).map(|_| client.start(Method::Put, &[], &put_request("small", ""), true)).collect();
    client.resume_reading().expect("a connection");
    assert_eq!(large.result::<RangeResponse>().expect("a response").count, 1);
    assert!(calls.iter().all(|call| call.status().code == "OK"));
    assert_eq!(direct.range("small", "").kvs[0].version, CALLS as i64);
}

/// The server decompresses only a few long messages of a connection at the same time.
#[test]
fn many_compressed_requests_are_served() {
    const CALLS: usize = 100;
    let (_instance, _server, client) = start(&[]);
    let value = "v".repeat(100_000);
    let put = |number: usize| {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(&put_request(&key(number), &value).encode_to_vec()).expect("memory");
        let packed = encoder.finish().expect("memory");
        let call = client.begin(Method::Put.path(), &[("grpc-encoding".to_owned(), "gzip".to_owned())]);
        let call = call.expect("the connection is open");
        let message = [&[1][..], &(packed.len() as u32).to_be_bytes(), &packed].concat();
        call.send_bytes(&message, true).expect("the connection is open");
        call
    };
    let calls: Vec<GrpcCall> = (0..CALLS).map(put).collect();
    assert!(calls.iter().all(|call| call.status().code == "OK"));
    assert_eq!(client.range(&key(0), &key(CALLS)).count, CALLS as i64);
}

/// Programs cancel thousands of calls at once, for example when their deadlines pass.
#[test]
fn thousands_of_cancelled_calls_leave_the_connection_open() {
    const CALLS: usize = 20_000;
    let (_instance, _server, client) = start(&[]);
    let watch = client.watch(&[], watch_request("a", ""));
    for number in 0..CALLS {
        if number % 3 == 0 {
            client.begin(Method::Put.path(), &[]).expect("the connection is open");
        } else {
            client.start(Method::Put, &[], &put_request("b", "1"), number % 3 == 1);
        }
    }
    client.put("a", "1");
    assert_eq!(watch.event_values(1), ["1"]);
}

/// Clients go on sending their requests for some time, because they don't know yet that the requests were refused.
#[test]
fn large_requests_that_are_refused_leave_the_connection_open() {
    const CALLS: usize = 1000;
    const PARTS: usize = 20;
    let (_instance, _server, client) = start(&[]);
    let watch = client.watch(&[], watch_request("a", ""));
    let begin = |_| client.begin(Method::Put.path(), &[]).expect("the connection is open");
    let calls: Vec<GrpcCall> = (0..CALLS).map(begin).collect();
    // The prefix of a message of 3 MiB.
    let parts = [&[0, 0, 0x30, 0, 0][..]].into_iter().chain([&b"x"[..]; PARTS]);
    for part in parts {
        calls.iter().for_each(|call| call.send_part(part).expect("the connection is open"));
    }
    assert!(calls.iter().all(|call| call.status().code == "RESOURCE_EXHAUSTED"));
    client.put("a", "1");
    assert_eq!(watch.event_values(1), ["1"]);
}

#[test]
fn max_request_bytes_applies_to_grpc_json_websockets_and_the_v2_api() {
    if translates_to_http2() {
        return;
    }
    const LIMIT: usize = 20 << 20;
    let (instance, _server, direct) = start(&[&format!("--max-request-bytes={LIMIT}")]);
    let (_proxy, address) = proxy(&[&instance], &["--max-send-bytes", &LIMIT.to_string()]);
    let value = "v".repeat(LIMIT - 1000);
    let check = |key: &str| assert!(direct.range(key, "").kvs[0].value == value.as_bytes(), "{key}");
    direct.put("direct", &value);
    check("direct");
    GrpcClient::open(&address).expect("a connection").put("proxy", &value);
    check("proxy");
    let json =
        |key: &str, value: &str| json!({"key": STANDARD.encode(key), "value": STANDARD.encode(value)}).to_string();
    assert_eq!(instance.request("POST", "/v3/kv/put", &json("json", &value)).status, 200);
    check("json");
    let mut websocket = open_websocket(&instance, "/v3/kv/put", "").expect("a websocket");
    websocket.send(SocketMessage::text(json("socket", &value))).expect("sent");
    assert!(receive_json(&mut websocket)["header"].is_object());
    check("socket");
    let put_v2 = instance.request("PUT", "/v2/keys/v2", &format!("value={value}"));
    assert_eq!((put_v2.status, put_v2.json()["node"]["value"].as_str().map(str::len)), (201, Some(value.len())));

    // Up to 512 KiB above the limit, the server reads the request and refuses it with etcd's own error.
    for (excess, code, message) in [
        (1000, "INVALID_ARGUMENT", "etcdserver: request is too large"),
        (600 << 10, "RESOURCE_EXHAUSTED", "grpc: received message larger than max"),
    ] {
        let value = "x".repeat(LIMIT + excess);
        let refused = direct.call(&put_request("k", &value)).expect_err("too large");
        assert!(refused.code == code && refused.message.starts_with(message), "{refused}");
        assert!(instance.request("POST", "/v3/kv/put", &json("k", &value)).text().contains(message));
    }
}

/// Clients resume a watch after the revision of the last progress notification. With an earlier revision, they would
/// receive events from before the watch's start revision.
#[test]
fn a_watch_of_a_later_revision_gets_no_notification_of_earlier_ones() {
    let (_instance, _server, client) = start(&["--experimental-watch-progress-notify-interval=1s"]);
    let now = client.put("a", "1");
    let begin = |start_revision| {
        let request = WatchCreateRequest { start_revision, progress_notify: true, ..watch_request("a", "") };
        let stream = client.watch(&[], request);
        stream.send_watch(WatchRequestKind::ProgressRequest(()));
        stream
    };
    let (later, next) = (begin(now + 3), begin(now + 1));
    // `next` receives the requested notification and two periodic ones. `later` must have received none by then.
    next.response::<WatchResponse>(3);
    later.wait(PATIENCE, |_| true, |progress| assert_eq!(progress.responses.len(), 1, "created"));
    for value in ["2", "3", "4"] {
        client.put("a", value);
    }
    assert_eq!(later.event_values(1), ["4"]);
    assert_eq!(revision(&later.response::<WatchResponse>(2).header), now + 3);
}

/// The percent-encoded error message is larger than an HTTP/2 frame.
#[test]
fn long_error_messages_arrive_completely() {
    let (_instance, _server, client) = start(&[]);
    let call = client.begin(&format!("/{}/C", "%".repeat(12_000)), &[]).expect("a stream");
    call.finish().expect("the connection is open");
    let message = call.status().message;
    assert!(message.starts_with("unknown service %%%") && message.len() > 12_000, "{}", message.len());
    client.put("a", "1");
}

#[test]
fn a_client_that_answers_no_ping_is_disconnected() {
    const PING: &[u8] = b"\0\0\x08\x06\0\0\0\0\0";
    let instance = Instance::with_flags(&["--grpc-keepalive-interval=1s", "--grpc-keepalive-timeout=1s"]);
    let _server = instance.start();
    let mut socket = TcpStream::connect(("127.0.0.1", instance.client_port)).expect("a connection");
    socket.set_read_timeout(Some(PATIENCE)).expect("a timeout");
    // The start of an HTTP/2 connection with empty settings.
    socket.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").expect("the server reads");
    let mut received = Vec::new();
    socket.read_to_end(&mut received).expect("the server closes the connection");
    assert!(received.windows(PING.len()).any(|part| part == PING), "{received:?}");
}

#[test]
fn results_of_cancelled_writes_use_no_memory() {
    let (instance, _server, client) = start(&["--ringd-answers-bytes=100000"]);
    client.put("large", &"v".repeat(1 << 20));
    let put = RequestOpKind::RequestPut(PutRequest { key: b"small".to_vec(), ..PutRequest::default() });
    let txn = txn_request([put, RequestOpKind::RequestRange(range_request("large", ""))]);
    for _ in 0..50 {
        drop(client.start(Method::Txn, &[], &txn, true));
    }
    client.put("small", "last");
    wait_until("the results to be dropped", || instance.metric("ringd_answers_bytes") == 0.0);
    assert_eq!(instance.grpc().range("large", "").count, 1);
}
