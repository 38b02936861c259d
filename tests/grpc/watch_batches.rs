//! Which events share a response of a watch.

use std::thread::sleep;
use std::time::Duration;

use ringd_messages::v3::*;
use ringd_testkit::grpc::{GrpcCall, GrpcClient};
use ringd_testkit::transport::translates_to_http2;
use ringd_testkit::v3::{delete_request, put_request, revision, watch_request};
use ringd_testkit::{PATIENCE, wait_until};
use serde_json::Value;
use tungstenite::Message;

use super::common::{open, proxy, start};
use super::gateway::{open_websocket, receive_json};

/// Watches the keys from `w` to `x`.
const JSON_WATCH: &str = r#"{"create_request":{"key":"dw==","range_end":"eA=="}}"#;

/// Puts keys without waiting in between, so that the server applies several revisions at once.
fn put_together(client: &GrpcClient, count: usize, value: &str) {
    let put = |number| client.start(Method::Put, &[], &put_request(&format!("w{number}"), value), true);
    let calls: Vec<_> = (0..count).map(put).collect();
    assert!(calls.iter().all(|call| call.status().code == "OK"));
}

/// The revision in the header of a response, and the number of its events.
fn shape(watch: &GrpcCall, number: usize) -> (i64, usize) {
    let response: WatchResponse = watch.response(number);
    (revision(&response.header), response.events.len())
}

fn json_shape(message: &Value) -> (i64, usize) {
    let revision = message["result"]["header"]["revision"].as_str().expect("a revision");
    (revision.parse().expect("a number"), message["result"]["events"].as_array().map_or(0, Vec::len))
}

#[test]
fn a_current_watch_gets_a_response_for_each_revision_in_all_transports() {
    if translates_to_http2() {
        return;
    }
    const KEYS: usize = 100;
    let (instance, _server, client) = start(&[]);
    let (_proxy, address) = proxy(&[&instance], &[]);
    let proxied = open(&address);
    let watches =
        [(&client, false), (&client, true), (&proxied, false), (&proxied, false)].map(|(client, fragment)| {
            client.watch(&[], WatchCreateRequest { fragment, prev_kv: true, ..watch_request("w", "x") })
        });

    let head = [(":method", "POST"), (":scheme", "http"), (":path", "/v3/watch"), (":authority", "test")];
    let json = client.request(&head, false).expect("a stream");
    json.send_bytes(JSON_WATCH.as_bytes(), true).expect("the request is sent");
    let json_line = |number: usize| {
        let line = |parts: &[Vec<u8>]| {
            serde_json::Deserializer::from_slice(&parts.concat()).into_iter::<Value>().nth(number)?.ok()
        };
        json.wait(PATIENCE, |now| line(&now.responses).is_some(), |now| line(&now.responses)).expect("a line")
    };
    let mut socket = open_websocket(&instance, "/v3/watch", "").expect("a websocket");
    socket.send(Message::text(JSON_WATCH)).expect("the request is sent");
    assert_eq!([json_shape(&json_line(0)), json_shape(&receive_json(&mut socket))], [(1, 0); 2]);

    // With its previous values, the deletion takes several reads.
    put_together(&client, KEYS, &"v".repeat(1000));
    client.call(&delete_request("w", "x")).expect("a deletion");

    for number in 1..=KEYS + 1 {
        let expected = (number as i64 + 1, if number > KEYS { KEYS } else { 1 });
        assert_eq!(watches.each_ref().map(|watch| shape(watch, number)), [expected; 4]);
        assert_eq!([json_shape(&json_line(number)), json_shape(&receive_json(&mut socket))], [expected; 2]);
    }
}

#[test]
fn only_the_revisions_before_a_watch_share_a_response() {
    let (_instance, _server, client) = start(&[]);
    put_together(&client, 10, "");
    let current = client.put("other", "");
    let watch = client.watch(&[], WatchCreateRequest { start_revision: 1, ..watch_request("w", "x") });
    assert_eq!(shape(&watch, 1), (current, 10));

    put_together(&client, 10, "");
    assert!((1..=10).all(|number| shape(&watch, number + 1) == (current + number as i64, 1)));
}

#[test]
fn a_client_that_stays_behind_gets_several_revisions_in_a_response() {
    const KEYS: usize = 500;
    let (instance, _server, client) = start(&[]);
    let slow = instance.grpc();
    let watch = slow.watch(&[], watch_request("w", "x"));
    slow.stop_reading();

    // In each round, the client reads one window, which is less than what is written.
    wait_until("a response with several revisions", || {
        put_together(&client, KEYS, &"v".repeat(300));
        slow.read_one_window().expect("the connection is open");
        sleep(Duration::from_millis(200));
        let received = watch.wait(Duration::ZERO, |_| true, |now| now.responses.len());
        shape(&watch, received - 1).1 > 1
    });
}
