//! The memory of `ringd grpc-proxy`, and clients with many requests.

use std::io::Write as _;
use std::time::Duration;

use flate2::Compression;
use flate2::write::GzEncoder;
use prost::Message as _;
use ringd_messages::v3::*;
use ringd_testkit::grpc::GrpcCall;
use ringd_testkit::v3::{range_request, watch_request};
use ringd_testkit::{Server, wait_until};

use super::common::{open, process_memory, proxy, start};
use super::proxy::WATCHERS;

/// Each test requests more than twice as much data.
const MEMORY_BYTES_MAX: u64 = 200 << 20;

fn assert_is_small(proxy: &Server) {
    let peak = process_memory(proxy, "VmHWM");
    assert!(peak < MEMORY_BYTES_MAX, "{} MiB", peak >> 20);
}

#[test]
fn compressed_requests_wait_for_the_member() {
    let (instance, _server, _direct) = start(&[]);
    let (server, address) = proxy(&[&instance], &[]);
    let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
    encoder.write_all(&range_request(&"k".repeat(1_400_000), "").encode_to_vec()).expect("memory");
    let packed = encoder.finish().expect("memory");
    let message = [&[1][..], &(packed.len() as u32).to_be_bytes(), &packed].concat();

    let client = open(&address);
    let send = |_| {
        let call = client.begin(Method::Range.path(), &[("grpc-encoding".into(), "gzip".into())]).expect("a stream");
        call.send_bytes(&message, true).expect("the request is sent");
        call
    };
    let calls: Vec<GrpcCall> = (0..300).map(send).collect();
    open(&address).put("other", "1");
    calls.iter().for_each(|call| assert_eq!(call.result::<RangeResponse>().expect("a response").count, 0));
    assert_is_small(&server);
}

#[test]
fn a_client_that_reads_nothing_gets_only_some_large_responses() {
    let (instance, _server, direct) = start(&["--ringd-answers-bytes=2000000000"]);
    let (server, address) = proxy(&[&instance], &[]);
    direct.put("k", &"v".repeat(250_000));
    let reader = open(&address);
    reader.stop_reading();
    let calls: Vec<GrpcCall> =
        (0..2000).map(|_| reader.start(Method::Range, &[], &range_request("k", ""), true)).collect();
    // Any call can be among the first that reach the member, and then waits for the reader.
    let is_rejected = |call: &&GrpcCall| {
        let status = call.wait(Duration::ZERO, |_| true, |now| now.ended.clone());
        status.is_some_and(|status| status.code == "RESOURCE_EXHAUSTED")
    };
    wait_until("most calls to be rejected", || calls.iter().filter(is_rejected).count() > calls.len() / 2);

    assert_eq!(open(&address).range("k", "").count, 1);
    reader.resume_reading().expect("a connection");
    assert!(calls.iter().any(|call| call.result::<RangeResponse>().is_ok()));
    assert_is_small(&server);
}

#[test]
fn an_event_is_not_copied_for_all_equal_watches_at_once() {
    const WATCHES: usize = 1000;
    let (instance, _server, direct) = start(&[]);
    let (server, address) = proxy(&[&instance], &[]);
    let (slow, other) = (open(&address), open(&address));
    let watches = slow.watch(&[], watch_request("w", ""));
    (1..WATCHES).for_each(|_| watches.send_watch(WatchRequestKind::CreateRequest(watch_request("w", ""))));
    watches.response::<WatchResponse>(WATCHES - 1);
    let watch = other.watch(&[], watch_request("w", ""));
    wait_until("one watch for all", || instance.metric(WATCHERS) == 1.0);

    slow.stop_reading();
    direct.put("w", &"v".repeat(500_000));
    watch.event_values(1);
    assert_is_small(&server);
}

#[test]
fn paused_watches_receive_each_event_once() {
    const WATCHES: usize = 100;
    let (instance, _server, direct) = start(&[]);
    let (_proxy, address) = proxy(&[&instance], &[]);
    let slow = open(&address);
    let watches = slow.watch(&[], watch_request("w", ""));
    (1..WATCHES).for_each(|_| watches.send_watch(WatchRequestKind::CreateRequest(watch_request("w", ""))));
    watches.response::<WatchResponse>(WATCHES - 1);

    slow.stop_reading();
    let revisions = ["a", "b", "c"].map(|letter| direct.put("w", &letter.repeat(100_000)));
    slow.resume_reading().expect("a connection");
    let (mut received, mut missing) = (vec![Vec::new(); WATCHES], WATCHES * revisions.len());
    for number in WATCHES.. {
        let response: WatchResponse = watches.response(number);
        missing -= response.events.len();
        let events = response.events.into_iter().map(|event| event.kv.expect("a key").mod_revision);
        received[usize::try_from(response.watch_id).expect("an ID")].extend(events);
        if missing == 0 {
            break;
        }
    }
    assert!(received.iter().all(|received| *received == revisions), "{received:?}");
}

#[test]
fn many_watches_and_renewals_of_one_client_end_no_stream_of_another() {
    const COUNT: usize = 10_000;
    let (instance, _server, direct) = start(&[]);
    let (_proxy, address) = proxy(&[&instance], &[]);
    let (busy, other) = (open(&address), open(&address));
    let watch = other.watch(&[], watch_request("w", ""));

    let watches = busy.watch(&[], watch_request("0", ""));
    let renewals = busy.start(Method::LeaseKeepAlive, &[], &LeaseKeepAliveRequest { id: 1 }, false);
    for number in 1..COUNT {
        watches.send_watch(WatchRequestKind::CreateRequest(watch_request(&number.to_string(), "")));
        let renewal = LeaseKeepAliveRequest { id: number as i64 + 1 };
        renewals.send(&renewal.encode_to_vec(), false).expect("the request is sent");
    }
    assert_eq!(watches.response::<WatchResponse>(COUNT - 1).watch_id, COUNT as i64 - 1);
    renewals.response::<LeaseKeepAliveResponse>(COUNT - 1);
    drop((watches, renewals, busy));
    wait_until("the watches to end", || instance.metric(WATCHERS) == 1.0);

    let huge = other.watch(&[], watch_request("w", ""));
    huge.send_watch(WatchRequestKind::CreateRequest(watch_request(&"k".repeat(2_097_140), "")));
    assert_eq!(huge.status().code, "RESOURCE_EXHAUSTED");
    direct.put("w", "1");
    assert_eq!(watch.event_values(1), ["1"]);
}
