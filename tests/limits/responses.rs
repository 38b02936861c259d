//! Large responses: the memory for those that clients don't read is limited, and they keep the order of the requests.

use std::io::{Read as _, Write as _};
use std::time::Duration;

use ringd_testkit::transport::{self, translates_to_http2};
use ringd_testkit::{HttpResponse, Instance, connect_from, form_head, wait_for, wait_until};

use super::common::{put, request, status};
use super::watchers::watch;

const VALUE_BYTES: usize = 9 << 20;
/// More than the socket buffers of client and server hold together.
const TREE_BYTES: usize = 4 * VALUE_BYTES;
/// `--ringd-answers-bytes`. Two responses with the tree exceed it, although socket buffers take a part of them.
const LIMIT_BYTES: usize = TREE_BYTES + (1 << 20);
const TREE: &str = "/v2/keys/big?recursive=true";

fn create_tree(instance: &Instance) {
    let value = format!("value={}", "x".repeat(VALUE_BYTES));
    for number in 0..TREE_BYTES / VALUE_BYTES {
        assert_eq!(instance.request("PUT", &format!("/v2/keys/big/{number}"), &value).status, 201);
    }
}

/// Calls `begin`, which requests the tree without reading the response, until unread responses use the whole limit.
fn fill_memory_limit<T>(instance: &Instance, begin: impl Fn() -> T) -> Vec<T> {
    let (mut clients, mut held) = (Vec::new(), 0.0);
    while held < LIMIT_BYTES as f64 {
        clients.push(begin());
        let before = held;
        held = wait_for("the response to be made", || {
            let now = instance.metric("ringd_answers_bytes");
            (std::mem::replace(&mut held, now) == now && now > before).then_some(now)
        });
    }
    clients
}

#[test]
fn unread_responses_share_a_memory_limit() {
    if translates_to_http2() {
        return;
    }
    let instance = Instance::with_flags(&["--ringd-answers-bytes", &LIMIT_BYTES.to_string()]);
    let _server = instance.start();
    let mut reader = instance.connect();
    create_tree(&instance);
    assert_eq!(put(&mut reader, "/small/key", "value=1").status, 201);
    let mut watcher = watch(instance.client_port, "/big?wait=true&recursive=true&stream=true");
    wait_until("the watch to begin", || instance.metric("etcd_debugging_store_watchers") == 1.0);

    let slow_clients = fill_memory_limit(&instance, || {
        let mut client = instance.connect();
        client.begin_get(TREE);
        client
    });
    assert_eq!(reader.request("HEAD", TREE, "").status, 200, "a response without a body takes no memory");
    for small in ["/v2/keys/small?recursive=true", "/v2/keys/small/key", "/v2/keys/small/key?quorum=true"] {
        assert_eq!(status(&mut reader, small), 200, "small responses don't count");
    }
    assert_eq!(instance.metric("ringd_memory_waits_total"), 0.0);

    let (linear, past) = (format!("{TREE}&quorum=true"), "/v2/keys/big?wait=true&recursive=true&waitIndex=1");
    for target in [TREE, &linear, "/v2/keys/big/0", past] {
        let response = reader.request("GET", target, "");
        assert!(response.status == 200 && response.body.len() > VALUE_BYTES, "{target}");
    }

    drop(slow_clients);
    wait_until("the memory to be freed", || instance.metric("ringd_answers_bytes") == 0.0);
    // Pipelined responses are made one after the other, so together they may exceed the limit.
    let pipelined = [TREE, TREE, &linear, &linear].map(|path| request(&format!("GET {path}")));
    reader.send(pipelined.concat());
    for _ in pipelined {
        let response = reader.receive();
        assert!(response.status == 200 && response.body.len() > TREE_BYTES);
    }
    assert_eq!(instance.metric("ringd_answers_bytes"), 0.0);

    // A large event waits in the mailbox until its client has read the event before it.
    for key in ["/v2/keys/big/0", "/v2/keys/big/1"] {
        assert_eq!(reader.request("DELETE", key, "").status, 200);
    }
    wait_until("the event to wait", || instance.metric("ringd_watch_waiting_bytes") > VALUE_BYTES as f64);
    watcher.read_exact(&mut vec![0; 2 * VALUE_BYTES]).expect("both events");
    assert_eq!(instance.metric("ringd_watch_waiting_bytes"), 0.0);
}

#[test]
fn unread_responses_of_one_address_do_not_block_other_addresses() {
    if translates_to_http2() {
        return;
    }
    let instance = Instance::with_flags(&["--ringd-answers-bytes", &LIMIT_BYTES.to_string()]);
    let _server = instance.start();
    create_tree(&instance);
    let _slow_clients = fill_memory_limit(&instance, || {
        let mut client = connect_from([127, 0, 0, 2], instance.client_port).expect("a connection");
        client.write_all(request(&format!("GET {TREE}")).as_bytes()).expect("the request is sent");
        client
    });

    // The request waits until the server has disconnected the clients that don't read.
    assert_eq!(status(&mut instance.connect(), TREE), 200);
    assert!(instance.metric("ringd_memory_waits_total") > 0.0 && instance.metric("ringd_answers_refused_total") > 0.0);
}

#[test]
fn a_directory_larger_than_the_limit_is_refused_but_a_value_is_not() {
    let instance = Instance::with_flags(&["--ringd-answers-bytes", "1000000"]);
    let _server = instance.start();
    let mut reader = instance.connect();
    let value = format!("value={}", "x".repeat(VALUE_BYTES));
    assert_eq!(put(&mut reader, "/big/0", &value).status, 201);
    let refused = reader.request("GET", TREE, "");
    let cause = refused.json()["cause"].as_str().map(str::to_owned).expect("a cause");
    assert!(refused.status == 500 && cause.contains("--ringd-answers-bytes"), "{cause}");
    let served = reader.request("GET", "/v2/keys/big/0", "");
    assert_eq!((served.status, served.body.len() / VALUE_BYTES), (200, 1));
    assert_eq!(instance.metric("ringd_answers_bytes"), 0.0);
}

#[test]
fn responses_to_pipelined_writes_are_made_one_at_a_time() {
    const WRITES: usize = 16;
    const VALUE_BYTES: usize = 3 << 20;
    let instance = Instance::new();
    let _server = instance.start();
    let mut reader = instance.connect();
    let value = format!("value={}", "x".repeat(VALUE_BYTES));
    assert_eq!(put(&mut reader, "/lock", &value).status, 201);
    let mut client = instance.connect();
    let refresh = request("PUT /v2/keys/lock?refresh=true&prevExist=true&ttl=1000");
    client.send(refresh.repeat(WRITES));
    let held = wait_for("the first response to be made", || {
        let index = reader.request("HEAD", "/v2/keys/lock", "").etcd_index();
        let held = instance.metric("ringd_answers_bytes");
        // The socket buffers are full when no further write is applied.
        let again = reader.request("HEAD", "/v2/keys/lock", "").etcd_index();
        (held > 0.0 && index == again).then_some(held)
    });
    assert!(held < (3 * VALUE_BYTES) as f64, "one response with the value and the previous value: {held}");
    for number in 0..WRITES {
        let response = client.receive();
        assert_eq!((response.status, response.body.len() / VALUE_BYTES), (200, 2), "{number}");
    }
    assert_eq!(instance.metric("ringd_answers_bytes"), 0.0);
}

#[test]
fn small_responses_wait_until_a_large_one_is_sent() {
    const ROUNDS: usize = 4;
    let instance = Instance::new();
    let _server = instance.start();
    let mut client = instance.connect();
    assert_eq!(put(&mut client, "/lock", &format!("value={}", "x".repeat(VALUE_BYTES))).status, 201);
    let large = request("PUT /v2/keys/lock?refresh=true&prevExist=true&ttl=1000");
    let small = request("PUT /v2/keys/small?value=1");
    client.send([&*large, &small, &small].concat().repeat(ROUNDS));
    for round in 0..ROUNDS {
        // The small writes are applied while the server still sends the large response.
        std::thread::sleep(Duration::from_millis(100));
        let responses = [(); 3].map(|()| client.receive());
        let sizes = responses.each_ref().map(|response| response.body.len() / VALUE_BYTES);
        assert_eq!(sizes, [2, 0, 0], "{round}");
        let indexes = responses.map(|response| response.json()["node"]["modifiedIndex"].as_u64().expect("an index"));
        assert!(indexes.is_sorted(), "{round}: {indexes:?}");
    }
}

#[test]
fn responses_of_any_size_keep_the_order_of_pipelined_requests() {
    const LENGTHS: [usize; 6] = [1, 600_000, 2, 700_000, 600_000, 3];
    let instance = Instance::new();
    let _server = instance.start();
    let mut client = instance.connect();
    let requests = LENGTHS
        .map(|length| form_head("PUT", &format!("/v2/keys/k{length}"), length + 6) + "value=" + &"x".repeat(length));
    client.send(requests.concat());
    for length in LENGTHS {
        assert_eq!(client.receive().json()["node"]["value"].as_str().map(str::len), Some(length));
    }
}

/// In JSON, the character U+0001 takes six bytes.
#[test]
fn values_that_grow_when_escaped_are_sent_completely() {
    const VALUE_BYTES: usize = 600_000;
    let instance = Instance::new();
    let _server = instance.start();
    let put = |byte: &str| instance.request("PUT", "/v2/keys/key", &format!("value={}", byte.repeat(VALUE_BYTES)));
    let length = |response: &HttpResponse, node: &str| response.json()[node]["value"].as_str().map(str::len);
    let (mut watcher, mut reader) = (instance.connect(), instance.connect());
    for byte in ["\u{1}", "x"] {
        watcher.begin_get("/v2/keys/key?wait=true");
        wait_until("the watch to begin", || instance.metric("etcd_debugging_store_watchers") == 1.0);
        assert_eq!(length(&put(byte), "node"), Some(VALUE_BYTES));
        assert_eq!(length(&watcher.receive(), "node"), Some(VALUE_BYTES));
        assert_eq!(length(&reader.request("GET", "/v2/keys/key", ""), "node"), Some(VALUE_BYTES));
    }
    assert_eq!(length(&put("\u{1}"), "prevNode"), Some(VALUE_BYTES));
}

/// Short responses of connections that are ready together are sent in one batch, which a full socket accepts only in part.
#[test]
fn short_responses_stay_whole_and_in_order_while_sockets_are_full() {
    const ROUNDS: usize = 1500;
    if translates_to_http2() {
        return;
    }
    let instance = Instance::new();
    let _server = instance.start();
    let (mut reader, values) = (instance.connect(), ["a", "b", "c"].map(|letter| letter.repeat(7000)));
    for (key, value) in values.iter().enumerate() {
        assert_eq!(put(&mut reader, &format!("/{key}"), &format!("value={value}")).status, 201);
    }

    let mut paused = [(); 3].map(|()| instance.connect());
    for round in 0..ROUNDS {
        paused.iter_mut().for_each(|client| client.begin_get(&format!("/v2/keys/{}", round % values.len())));
        assert_eq!(reader.request("GET", "/v2/keys/missing", "").status, 404);
    }

    for client in &mut paused {
        for value in values.iter().cycle().take(ROUNDS) {
            assert!(client.receive().json()["node"]["value"] == **value);
        }
    }
}

#[test]
fn short_responses_stay_whole_with_tls() {
    transport::repeat("tls", &["limits::responses::short_responses_stay_whole_and_in_order_while_sockets_are_full"]);
}
