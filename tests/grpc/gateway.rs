//! The JSON gateway of the v3 API beyond the recorded cases of `tests/conformance`: over HTTP/1.1, HTTP/2 and
//! websockets.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ringd_testkit::transport::translates_to_http2;
use ringd_testkit::{Client, Instance, PATIENCE, wait_until};
use serde_json::{Value, json};
use tungstenite::protocol::{Message, Role, WebSocket};

use super::common::start;

const WATCHERS: &str = "etcd_debugging_mvcc_watcher_total";
const READ_A: &str = r#"{"key":"YQ=="}"#;

fn post(client: &mut Client, path: &str, request: &Value) -> (u16, Value) {
    let response = client.request("POST", path, &request.to_string());
    (response.status, response.json())
}

fn post_request(path: &str, headers: &str, body: &str) -> String {
    format!("POST {path} HTTP/1.1\r\nHost: x\r\n{headers}Content-Length: {}\r\n\r\n{body}", body.len())
}

#[test]
fn the_gateway_answers_large_and_pipelined_requests_on_one_connection() {
    let (instance, _server, direct) = start(&[]);
    let keys: Vec<String> = (0..5000).map(|number| format!("long/{number:06}")).collect();
    direct.put_all(&keys, &"v".repeat(300));
    let mut client = instance.connect();
    let all = json!({"key": STANDARD.encode("long/"), "range_end": STANDARD.encode("long0")});
    for _ in 0..2 {
        let (status, response) = post(&mut client, "/v3/kv/range", &all);
        let kvs = response["kvs"].as_array().expect("a list");
        assert_eq!((status, kvs.len(), response["count"].as_str()), (200, 5000, Some("5000")));
        assert!(kvs.iter().all(|kv| kv["value"] == STANDARD.encode("v".repeat(300))));
    }
    let put = post_request("/v3/kv/put", "", r#"{"key":"YQ==","value":"MQ=="}"#);
    client.send(put + &post_request("/v3/kv/range", "", READ_A));
    assert_eq!(client.receive().status, 200);
    assert_eq!(client.receive().json()["kvs"][0]["value"], "MQ==");
    // The first request is larger than `--max-request-bytes` allows. The second is also larger than the gateway reads.
    for (size, expected) in
        [(2_100_000, "grpc: received message larger than max"), (5_000_000, "too large for the gateway")]
    {
        let request = json!({"key": "YQ==", "value": STANDARD.encode("v".repeat(size))});
        let (status, response) = post(&mut instance.connect(), "/v3/kv/put", &request);
        let message = response["message"].as_str().expect("a message");
        assert!(status == 429 && message.contains(expected), "{response}");
    }
}

#[test]
fn streams_tell_reverse_proxies_not_to_buffer_them() {
    let (instance, _server, _direct) = start(&[]);
    let v2_watch = "GET /v2/keys/w?wait=true&stream=true HTTP/1.1\r\nHost: x\r\n\r\n".to_owned();
    for request in [v2_watch, post_request("/v3/watch", "", r#"{"create_request":{"key":"dw=="}}"#)] {
        let mut client = instance.connect();
        client.send(&request);
        let head = client.receive_head().expect("a response");
        assert_eq!(head.header("X-Accel-Buffering"), Some("no"), "{request}");
    }
}

#[test]
fn closing_the_connection_cancels_watches_and_waiting_lock_requests() {
    let (instance, _server, direct) = start(&[]);
    let mut watching = instance.connect();
    watching.send(post_request("/v3/watch", "", r#"{"create_request":{"key":"dw=="}}"#));
    wait_until("the watch to begin", || instance.metric(WATCHERS) == 1.0);
    drop(watching);
    wait_until("the watch to end", || instance.metric(WATCHERS) == 0.0);

    let (status, held) = post(&mut instance.connect(), "/v3/lock/lock", &json!({"name": "bA=="}));
    assert_eq!(status, 200, "{held}");
    let mut waiting = instance.connect();
    waiting.send(post_request("/v3/lock/lock", "", r#"{"name":"bA=="}"#));
    // The key is visible a moment before the call learns of it, and stays until its lease ends if the client leaves in between.
    wait_until("the second client to wait", || instance.metric(WATCHERS) == 1.0);
    assert_eq!(direct.range("l/", "l0").count, 2);
    drop(waiting);
    wait_until("the second client to leave the queue", || direct.range("l/", "l0").count == 1);
}

/// Opens a websocket. The error is the head of the response that refuses it.
pub fn open_websocket(instance: &Instance, path: &str, headers: &str) -> Result<WebSocket<TcpStream>, String> {
    let mut stream = TcpStream::connect(("127.0.0.1", instance.client_port)).expect("a connection");
    stream.set_read_timeout(Some(PATIENCE)).expect("a timeout");
    let key = "Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==";
    let request = format!(
        "GET {path} HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n{key}\r\n{headers}\r\n"
    );
    stream.write_all(request.as_bytes()).expect("sent");
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        let mut byte = [0];
        stream.read_exact(&mut byte).expect("a response");
        head.push(byte[0]);
    }
    let head = String::from_utf8(head).expect("text");
    let is_accepted =
        head.starts_with("HTTP/1.1 101 ") && head.contains("Sec-WebSocket-Accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=");
    if is_accepted { Ok(WebSocket::from_raw_socket(stream, Role::Client, None)) } else { Err(head) }
}

/// Receives a message. `Null` if the server closes the websocket.
pub fn receive_json(socket: &mut WebSocket<TcpStream>) -> Value {
    match socket.read().expect("a message") {
        Message::Text(text) => serde_json::from_str(&text).expect("JSON"),
        Message::Close(_) => Value::Null,
        other => panic!("{other:?}"),
    }
}

#[test]
fn calls_work_over_websockets() {
    if translates_to_http2() {
        return;
    }
    let (instance, _server, direct) = start(&[]);
    let send = |socket: &mut WebSocket<TcpStream>, text: &str| socket.send(text.into()).expect("sent");
    let mut watch = open_websocket(&instance, "/v3/watch", "").expect("a websocket");
    send(&mut watch, r#"{"create_request":{"key":"YQ=="}}"#);
    assert_eq!(receive_json(&mut watch)["result"]["created"], true);
    direct.put("a", "1");
    assert_eq!(receive_json(&mut watch)["result"]["events"][0]["kv"]["value"], "MQ==");
    // A message may hold several requests.
    send(&mut watch, r#"{"create_request":{"key":"Yg=="}} {"cancel_request":{"watch_id":0}}"#);
    assert_eq!(receive_json(&mut watch)["result"]["watch_id"], "1");
    assert_eq!(receive_json(&mut watch)["result"]["canceled"], true);
    watch.send(Message::Ping(Vec::new().into())).expect("sent");
    assert!(watch.read().expect("a pong").is_pong());
    // An invalid request ends the client's side of the stream. The watch goes on.
    send(&mut watch, "x");
    direct.put("b", "2");
    assert_eq!(receive_json(&mut watch)["result"]["events"][0]["kv"]["value"], "Mg==");
    watch.close(None).expect("sent");
    assert!(watch.read().expect("a close frame").is_close());
    wait_until("the watch to end", || instance.metric(WATCHERS) == 0.0);

    // After the response of a unary call, the server closes the websocket.
    let long = "v".repeat(1 << 20);
    direct.put("long", &long);
    for (path, request, field, expected) in [
        ("/v3/kv/put", r#"{"key":"YQ==","value":"Mw=="}"#, "/header/revision", "5"),
        ("/v3/kv/range", READ_A, "/kvs/0/value", "Mw=="),
        ("/v3/kv/range", r#"{"key":"bG9uZw=="}"#, "/kvs/0/value", &STANDARD.encode(long)),
        ("/v3/kv/put", "{}", "/message", "etcdserver: key is not provided"),
        ("/v3beta/kv/range", "x", "/code", ""),
        ("/v3/watch", "x", "/code", ""),
    ] {
        let mut socket = open_websocket(&instance, path, "").expect("a websocket");
        send(&mut socket, request);
        let response = receive_json(&mut socket);
        let found = response.pointer(field).unwrap_or_else(|| panic!("{path} {request}: {response}"));
        assert!(found.is_number() || found == expected, "{path} {request}");
        assert_eq!(receive_json(&mut socket), Value::Null);
    }
    assert!(open_websocket(&instance, "/v3/nothing", "").is_err_and(|head| head.starts_with("HTTP/1.1 404 ")));
}

/// Browsers open websockets without a CORS preflight request, so the server itself must check the origin.
#[test]
fn websockets_from_an_unlisted_origin_are_refused() {
    if translates_to_http2() {
        return;
    }
    let (instance, _server, _direct) = start(&["--cors=http://good:80"]);
    for origin in ["", "Origin: http://good\r\n"] {
        assert!(open_websocket(&instance, "/v3/kv/put", origin).is_ok());
    }
    let refused = open_websocket(&instance, "/v3/kv/put", "Origin: http://bad\r\n").expect_err("a refusal");
    assert!(refused.starts_with("HTTP/1.1 403 "), "{refused}");
}

#[test]
fn headers_set_the_timeout_and_the_token_of_a_call() {
    if translates_to_http2() {
        return;
    }
    let (instance, _server, direct) = start(&[]);
    let send = |headers: &str, path: &str, body: &str| {
        let mut client = instance.connect();
        client.send(post_request(path, headers, body));
        let response = client.receive();
        (response.status, response.text())
    };
    let (status, error) = send("Grpc-Timeout: soon\r\n", "/v3/kv/range", READ_A);
    let expected = r#"{"error":"invalid grpc-timeout: soon","message":"invalid grpc-timeout: soon","code":3}"#;
    assert_eq!((status, &*error), (400, expected));
    assert_eq!(send("Grpc-Timeout: 0S\r\n", "/v3/kv/range", READ_A).0, 200);
    let (status, watch) = send("Grpc-Timeout: 300m\r\n", "/v3/watch", r#"{"create_request":{"key":"YQ=="}}"#);
    let end = r#"{"error":{"grpc_code":4,"http_code":504,"message":"context deadline exceeded","http_status":"Gateway Timeout"}}"#;
    assert!(status == 200 && watch.contains("\"created\":true") && watch.ends_with(end), "{watch}");

    direct.enable_auth(&[]);
    let token = direct.log_in("root", "root").expect("a token");
    let header = |name: &str| format!("{name}: {token}\r\n");
    for (headers, expected) in [
        (header("Authorization"), 200),
        (header("Grpc-Metadata-Token"), 200),
        (header("Grpc-Metadata-Token") + "Authorization: x\r\n", 200),
        (header("Authorization") + "Grpc-Metadata-Token: x\r\n", 401),
        (header("Token"), 400),
    ] {
        assert_eq!(send(&headers, "/v3/kv/range", READ_A).0, expected, "{headers}");
    }
    for (headers, is_accepted) in [
        (format!("Sec-WebSocket-Protocol: Bearer, {token}\r\n"), true),
        (header("Authorization"), true),
        (format!("Cookie: token={token}\r\n"), false),
    ] {
        let mut socket = open_websocket(&instance, "/v3/kv/range", &headers).expect("a websocket");
        socket.send(READ_A.into()).expect("sent");
        assert_eq!(receive_json(&mut socket)["header"].is_object(), is_accepted, "{headers}");
    }
}
