//! The pools of memory, as the metrics show them.

use std::io::Write as _;
use std::net::TcpStream;

use ringd_messages::v3::*;
use ringd_testkit::v3::{range_request, txn_request, watch_request};
use ringd_testkit::wait_until;

use super::common::{WATCHERS, start};

const REQUESTS: &str = "ringd_bodies_bytes";
const RESPONSES: &str = "ringd_answers_bytes";
const WATCHES: &str = "ringd_watches_bytes";
const EVENTS: &str = "ringd_watch_waiting_bytes";

#[test]
fn all_pools_are_empty_after_the_last_connection_has_closed() {
    let (instance, _server, writer) = start(&[]);
    let keys: Vec<String> = (0..5000).map(|number| format!("long/{number:06}")).collect();
    writer.put_all(&keys, &"v".repeat(300));
    let name = vec![b'n'; 30 << 10];
    let lock = LockRequest { name: name.clone(), lease: 0 };
    writer.start(Method::Lock, &[], &lock, true).result::<LockResponse>().expect("the lock is free");

    let client = instance.grpc();
    let mut calls = vec![client.watch(&[], watch_request(&"w".repeat(100 << 10), ""))];
    let requests_grow = |call| {
        let before = instance.metric(WATCHES);
        let call = client.start(call, &[], &lock, true);
        wait_until("the request to count", || instance.metric(WATCHES) >= before + (4 * name.len()) as f64);
        call
    };
    // The message of `Observe` has the name in the same field.
    calls.extend([Method::Lock, Method::Observe].map(requests_grow));
    let incomplete = client.begin("/etcdserverpb.KV/Put", &[]).expect("a stream");
    // Only large requests count.
    incomplete.send_bytes(&[&[0, 0, 2, 0, 0][..], &[7; 100 << 10]].concat(), false).expect("a connection");
    wait_until("the incomplete request to count", || instance.metric(REQUESTS) > 0.0);

    client.stop_reading();
    let all = range_request("long/", "long0");
    let txn = txn_request([RequestOpKind::RequestRange(all.clone())]);
    calls.extend([Method::Range, Method::RangeStream].map(|method| client.start(method, &[], &all, true)));
    calls.push(client.start(Method::Txn, &[], &txn, true));
    calls.push(client.start(Method::Snapshot, &[], &(), true));
    wait_until("the responses to count", || instance.metric(RESPONSES) > 0.0);

    let mut watcher = TcpStream::connect(("127.0.0.1", instance.client_port)).expect("a connection");
    watcher.write_all(b"GET /v2/keys/a?wait=true&stream=true HTTP/1.1\r\nHost: x\r\n\r\n").expect("a connection");
    wait_until("the watch of the v2 API", || instance.metric(WATCHERS) == 1.0);
    let form = format!("value={}", "v".repeat(500 << 10));
    wait_until("events to wait for the client", || {
        instance.request("PUT", "/v2/keys/a", &form);
        instance.metric(EVENTS) > 0.0
    });

    client.close();
    writer.close();
    drop(watcher);
    for pool in [REQUESTS, RESPONSES, WATCHES, EVENTS] {
        wait_until(&format!("{pool} to be 0"), || instance.metric(pool) == 0.0);
    }
}
