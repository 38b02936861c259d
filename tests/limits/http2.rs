//! HTTP/2 connections with floods of frames, and with incomplete, cancelled or unusual requests.

use ringd_testkit::load::resident;
use ringd_testkit::{Client, Instance, wait_for, wait_until};

// Types, flags and error codes of frames.
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const CONTINUATION: u8 = 9;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;
const ENHANCE_YOUR_CALM: u8 = 11;
// Fields of HPACK's static table: `:method: POST` and `:scheme: http`.
const METHOD_POST: u8 = 0x83;
const SCHEME_HTTP: u8 = 0x86;
/// Far more than the server accepts in a burst.
const FRAMES: u32 = 200_000;

/// Returns the frames at a position of the flood.
type FrameGenerator<'a> = Box<dyn Fn(u32) -> Vec<u8> + 'a>;

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = (payload.len() as u32).to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// The header block of a gRPC call.
fn header_block(path: &str) -> Vec<u8> {
    let mut block = vec![METHOD_POST, SCHEME_HTTP];
    push_field(&mut block, ":path", path);
    push_field(&mut block, "content-type", "application/grpc");
    block
}

/// Appends a field that is not added to the dynamic table.
fn push_field(block: &mut Vec<u8>, name: &str, value: &str) {
    block.extend([&[0, name.len() as u8], name.as_bytes(), &[value.len() as u8], value.as_bytes()].concat());
}

fn open(port: u16) -> Client {
    let mut client = Client::open(port).expect("a connection");
    client.send(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n");
    client.send(frame(SETTINGS, 0, 0, &[]));
    client
}

/// The error code of the GOAWAY frame, if there is one.
fn goaway_code(mut frames: &[u8]) -> Option<u8> {
    while let [l1, l2, l3, kind, _, _, _, _, _, rest @ ..] = frames {
        let length = u32::from_be_bytes([0, *l1, *l2, *l3]) as usize;
        if *kind == GOAWAY {
            return rest.get(7).copied();
        }
        frames = rest.get(length..)?;
    }
    None
}

#[test]
fn floods_of_frames_close_their_connection() {
    let instance = Instance::new();
    let _server = instance.start();
    let request = header_block("/etcdserverpb.KV/Range");
    let floods: [(&str, FrameGenerator<'_>); 5] = [
        (
            "cancelled requests",
            Box::new(|at| {
                let stream = 2 * at + 1;
                let headers = frame(HEADERS, END_HEADERS, stream, &request);
                [headers, frame(RST_STREAM, 0, stream, &[0, 0, 0, 8])].concat()
            }),
        ),
        ("pings", Box::new(|_| frame(PING, 0, 0, &[0; 8]))),
        ("settings", Box::new(|_| frame(SETTINGS, 0, 0, &[]))),
        (
            "empty data",
            Box::new(|at| if at == 0 { frame(HEADERS, END_HEADERS, 1, &request) } else { frame(DATA, 0, 1, &[]) }),
        ),
        (
            "headers without an end",
            Box::new(|at| if at == 0 { frame(HEADERS, 0, 1, &request) } else { frame(CONTINUATION, 0, 1, &[]) }),
        ),
    ];
    for (name, flood) in floods {
        let mut client = open(instance.client_port);
        for first in (0..FRAMES).step_by(1000) {
            let frames: Vec<u8> = (first..first + 1000).flat_map(&flood).collect();
            if client.try_send(&frames).is_err() {
                break;
            }
        }
        wait_until(name, || client.is_closed());
        // A connection reset can discard the GOAWAY frame.
        if let Some(code) = goaway_code(&client.take_buffer()) {
            assert_eq!(code, ENHANCE_YOUR_CALM, "{name}");
        }
        assert_eq!(instance.request("GET", "/v2/keys/", "").status, 200, "{name}");
    }
}

#[test]
fn an_empty_frame_at_the_end_of_a_request_does_not_repeat_it() {
    let instance = Instance::new();
    let _server = instance.start();
    let mut client = open(instance.client_port);
    let (form, json) = ("application/x-www-form-urlencoded", "application/json");
    for (stream, path, kind, body) in
        [(1, "/v2/keys/queue", form, "value=1"), (3, "/v3/kv/put", json, r#"{"key":"YQ==","value":"YQ=="}"#)]
    {
        let mut block = vec![METHOD_POST, SCHEME_HTTP];
        let length = body.len().to_string();
        for (name, value) in [(":path", path), ("content-type", kind), ("content-length", &length)] {
            push_field(&mut block, name, value);
        }
        let request = frame(HEADERS, END_HEADERS, stream, &block);
        // The server receives all frames at once, so that the write is in progress when the last one is processed.
        client.send([request, frame(DATA, 0, stream, body.as_bytes()), frame(DATA, END_STREAM, stream, b"")].concat());
    }
    let queue =
        wait_for("the item", || instance.try_request("GET", "/v2/keys/queue", "").filter(|queue| queue.status == 200));
    assert_eq!(queue.json()["node"]["nodes"].as_array().map(Vec::len), Some(1));
    let key = wait_for("the key", || {
        let range = instance.connect().post_json("/v3/kv/range", r#"{"key":"YQ=="}"#).expect("a response");
        range.json()["kvs"][0].as_object().cloned()
    });
    assert_eq!(key["version"], "1");
}

#[test]
fn incomplete_requests_use_bounded_memory() {
    const STREAMS: u32 = 200;
    let instance = Instance::with_flags(&["--ringd-bodies-bytes=4000000"]);
    let server = instance.start();
    let before = resident(server.pid());
    let mut client = open(instance.client_port);
    // The prefix of a message of 2 MiB. The client sends a part that fits into the flow-control window.
    let mut part = vec![0, 0, 0x1f, 0xff, 0xff];
    part.resize(16_000, b'x');
    for stream in (0..STREAMS).map(|at| 2 * at + 1) {
        let mut bytes = frame(HEADERS, END_HEADERS, stream, &header_block("/etcdserverpb.KV/Put"));
        bytes.extend(frame(DATA, 0, stream, &part));
        (0..60).for_each(|_| bytes.extend(frame(DATA, 0, stream, &part[5..])));
        if client.try_send(&bytes).is_err() {
            break;
        }
    }
    let grown = resident(server.pid()) - before;
    assert!(grown < 100e6, "{grown} bytes");
    wait_until("a write to succeed", || {
        instance.try_request("PUT", "/v2/keys/a", "value=b").is_some_and(|response| response.status < 300)
    });
}

#[test]
fn data_after_the_only_message_of_a_call_uses_no_memory_after_the_response() {
    let instance = Instance::new();
    let _server = instance.start();
    let mut client = open(instance.client_port);
    let put = [&[0, 0, 0, 0, 6][..], b"\x0a\x01a\x12\x01b"].concat();
    // The start of a message of 1 MiB.
    let mut surplus = vec![0, 0, 0x10, 0, 0];
    surplus.resize(16_000, b'x');
    let mut bytes = frame(HEADERS, END_HEADERS, 1, &header_block("/etcdserverpb.KV/Put"));
    bytes.extend(frame(DATA, 0, 1, &put));
    (0..15).for_each(|_| bytes.extend(frame(DATA, 0, 1, &surplus)));
    client.send(bytes);
    wait_until("the write", || {
        let range = instance.connect().post_json("/v3/kv/range", r#"{"key":"YQ=="}"#).expect("a response");
        range.json()["count"] == "1"
    });
    wait_until("the memory to be released", || instance.metric("ringd_bodies_bytes") == 0.0);
}

#[test]
fn a_cancelled_write_with_a_large_event_leaves_the_connection_open() {
    let instance = Instance::new();
    let _server = instance.start();
    let value = format!("value={}", "v".repeat(300_000));
    assert_eq!(instance.request("PUT", "/v2/keys/large", &value).status, 201);
    let mut client = open(instance.client_port);
    let request = |method: &str, path: &str, stream| {
        let mut block = vec![SCHEME_HTTP];
        [(":method", method), (":path", path)].iter().for_each(|(name, value)| push_field(&mut block, name, value));
        frame(HEADERS, END_HEADERS | END_STREAM, stream, &block)
    };
    for stream in (1..40).step_by(2) {
        let refresh = request("PUT", "/v2/keys/large?refresh=true&prevExist=true&ttl=1000", stream);
        // The error code is CANCEL.
        client.send([refresh, frame(RST_STREAM, 0, stream, &8_u32.to_be_bytes())].concat());
    }
    client.send(request("PUT", "/v2/keys/last?value=1", 41));
    wait_until("the last request", || instance.request("GET", "/v2/keys/last", "").status == 200);
    client.send(request("PUT", "/v2/keys/after?value=1", 43));
    wait_until("a request on the same connection", || instance.request("GET", "/v2/keys/after", "").status == 200);
}
