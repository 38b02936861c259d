//! Watches of the v2 API: slow and disconnected watchers, and the events that are kept for watches that begin in the
//! past.

use std::io::{Read, Write};
use std::net::TcpStream;

use ringd_testkit::transport::translates_to_http2;
use ringd_testkit::{Instance, PATIENCE, Server, wait_until};

use super::common::{put, request};

/// The number of sockets of a server. Files don't count, because the server opens and closes them in the background.
pub fn open_sockets(server: &Server) -> usize {
    let links = std::fs::read_dir(format!("/proc/{}/fd", server.pid())).expect("a process").flatten();
    let targets = links.filter_map(|link| std::fs::read_link(link.path()).ok());
    targets.filter(|target| target.to_string_lossy().starts_with("socket:")).count()
}

/// Begins a watch and reads the headers of the response.
pub fn watch(port: u16, path: &str) -> TcpStream {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).expect("connect");
    stream.set_read_timeout(Some(PATIENCE)).expect("a timeout");
    stream.write_all(request(&format!("GET /v2/keys{path}")).as_bytes()).expect("send");
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        let mut byte = [0];
        stream.read_exact(&mut byte).expect("the head");
        head.extend_from_slice(&byte);
    }
    assert!(head.starts_with(b"HTTP/1.1 200 "), "{}", head.escape_ascii());
    stream
}

/// Reads until the received bytes end with `end`.
pub fn read_until(stream: &mut TcpStream, end: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut chunk = [0; 64 << 10];
    while !bytes.ends_with(end) {
        let read = stream.read(&mut chunk).expect("more of the stream");
        assert_ne!(read, 0, "the stream ended early: {}", bytes.escape_ascii());
        bytes.extend_from_slice(&chunk[..read]);
    }
    bytes
}

/// The indexes of the events in a stream.
pub fn indexes(stream: &[u8]) -> Vec<u64> {
    let lines = stream.split(|&byte| byte == b'\n').filter(|line| line.starts_with(b"{"));
    let events = lines.map(|line| serde_json::from_slice::<serde_json::Value>(line.trim_ascii()).expect("an event"));
    events.map(|event| event["node"]["modifiedIndex"].as_u64().expect("an index")).collect()
}

fn assert_consecutive(indexes: &[u64]) {
    assert!(indexes.windows(2).all(|pair| pair[0] + 1 == pair[1]), "{indexes:?}");
}

#[test]
fn a_stream_ends_when_its_client_does_not_read() {
    if translates_to_http2() {
        return;
    }
    // 52 MB of events, each with the new and the previous value: more than the socket buffers and the server's limit
    // for one watcher.
    const WRITES: usize = 1600;
    let instance = Instance::new();
    let _server = instance.start();
    let mut slow = watch(instance.client_port, "/slow?wait=true&stream=true");
    let mut writer = instance.connect();
    let value = format!("value={}", "x".repeat(16 << 10));
    for _ in 0..WRITES {
        assert_eq!(put(&mut writer, "/slow", &value).status / 100, 2);
    }
    let received = indexes(&read_until(&mut slow, b"\r\n0\r\n\r\n"));
    assert!(!received.is_empty() && received.len() < WRITES, "{} of {WRITES} events", received.len());
    assert_consecutive(&received);
    // The response has ended correctly, so the connection can be used again.
    slow.write_all(b"GET /v2/keys/none HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").expect("send");
    let mut rest = Vec::new();
    slow.read_to_end(&mut rest).expect("an answer");
    assert!(rest.starts_with(b"HTTP/1.1 404 "), "{}", rest.escape_ascii());
}

#[test]
fn a_stream_has_all_events_of_many_writes_at_once() {
    const WRITES: usize = 6000;
    let instance = Instance::new();
    let _server = instance.start();
    let mut reader = watch(instance.client_port, "/many?wait=true&stream=true&recursive=true");
    let events = std::thread::spawn(move || {
        let mut bytes = Vec::new();
        let last = format!("\"/many/{}\"", WRITES - 1).into_bytes();
        while memchr::memmem::find(&bytes, &last).is_none() || !bytes.ends_with(b"\r\n") {
            bytes.extend(read_until(&mut reader, b"\r\n"));
        }
        indexes(&bytes)
    });
    let mut writer = instance.connect();
    let requests = (0..WRITES).map(|key| request(&format!("PUT /v2/keys/many/{key}?value=1")));
    writer.send(requests.collect::<String>());
    for _ in 0..WRITES {
        assert_eq!(writer.receive().status, 201);
    }
    let events = events.join().expect("the reader");
    assert_eq!(events.len(), WRITES);
    assert_consecutive(&events);
}

#[test]
fn all_watchers_get_an_event_and_disconnected_ones_are_removed() {
    let instance = Instance::new();
    let server = instance.start();
    let mut writer = instance.connect();
    put(&mut writer, "/d/a", "value=0");
    let before = open_sockets(&server);
    let watch_all = |path| (0..300).map(|_| watch(instance.client_port, path)).collect::<Vec<_>>();
    let (mut connected, disconnected) =
        (watch_all("/d?wait=true&recursive=true"), watch_all("/d/a?wait=true&stream=true"));
    assert!(open_sockets(&server) >= before + 600);
    drop(disconnected);
    wait_until("the disconnected watchers to be removed", || open_sockets(&server) <= before + 300);
    put(&mut writer, "/d/a", "value=1");
    for stream in &mut connected {
        let event = read_until(stream, b"\r\n0\r\n\r\n");
        assert_eq!(indexes(&event).len(), 1);
    }
    drop(connected);
    wait_until("all watchers to be removed", || open_sockets(&server) <= before);
}

#[test]
fn a_disconnected_watcher_with_unread_requests_is_removed() {
    if translates_to_http2() {
        return;
    }
    let instance = Instance::new();
    let _server = instance.start();
    let watchers = || instance.metric("etcd_debugging_store_watchers");
    let mut watcher = watch(instance.client_port, "/never?wait=true");
    assert_eq!(watchers(), 1.0);
    let request = request("GET /v2/keys/x");
    // The server may close the connection before it has received all requests.
    let _ = watcher.write_all(request.repeat((256 << 10) / request.len()).as_bytes());
    drop(watcher);
    wait_until("the watcher to be removed", || watchers() == 0.0);
}

#[test]
fn the_history_of_events_is_limited_by_number_and_size() {
    for (flag, kept) in [(["--ringd-history-events", "3"], 3), (["--ringd-history-bytes", "1"], 1)] {
        let instance = Instance::with_flags(&flag);
        let _server = instance.start();
        let mut client = instance.connect();
        let put = |value| put(&mut client, "/h", &format!("value={value}")).etcd_index();
        let indexes: Vec<u64> = (0..5).map(put).collect();
        for (number, index) in indexes.iter().enumerate() {
            let response = client.request("GET", &format!("/v2/keys/h?wait=true&waitIndex={index}"), "");
            let error = response.json()["errorCode"].as_u64();
            let expected = if number + kept < indexes.len() { (400, Some(401)) } else { (200, None) };
            assert_eq!((response.status, error), expected, "{flag:?}, {number}");
        }
    }
}

#[test]
fn a_restart_changes_no_index_and_keeps_recent_events_for_watches() {
    // The restart reads most events from a snapshot.
    let instance = Instance::with_flags(&["--snapshot-count=10"]);
    let server = instance.start();
    let mut client = instance.connect();
    let indexes: Vec<u64> =
        (0..100).map(|value| put(&mut client, "/h", &format!("value={value}")).etcd_index()).collect();
    server.kill();
    let _server = instance.start();
    let mut client = instance.connect();
    assert_eq!(Some(client.request("GET", "/v2/keys/h", "").etcd_index()), indexes.last().copied());
    for (value, index) in indexes.iter().enumerate() {
        let event = client.request("GET", &format!("/v2/keys/h?wait=true&waitIndex={index}"), "").json();
        assert_eq!(event["node"]["value"], value.to_string(), "{event}");
    }
}
