//! Compactions, and the writes, reads and watches that meet them.

use ringd_messages::v3::*;
use ringd_testkit::grpc::{GrpcCall, GrpcClient};
use ringd_testkit::v3::{put_request, range_request, watch_request};
use ringd_testkit::{Instance, wait_until};

use super::common::{start, streamed_keys};

pub const SIZE: &str = "etcd_mvcc_db_total_size_in_bytes";
const EVENTS: usize = 300;

fn compact(client: &GrpcClient, revision: i64) {
    client.call(&CompactionRequest { revision, physical: false }).expect("a compaction");
}

/// Starts a watch whose client doesn't read, writes more events than its connection can take, and compacts them. Returns the
/// connection, the watch and the last revision.
pub fn stall_watch(instance: &Instance, client: &GrpcClient) -> (GrpcClient, GrpcCall, i64) {
    let slow = instance.grpc();
    let watch = slow.watch(&[], watch_request("key", ""));
    slow.stop_reading();
    let last = (0..EVENTS).fold(0, |_, _| client.put("key", &"x".repeat(1000)));
    compact(client, last);
    (slow, watch, last)
}

#[test]
fn a_watch_that_reads_its_events_soon_survives_their_compaction() {
    let (instance, _server, client) = start(&[]);
    let (slow, watch, _) = stall_watch(&instance, &client);
    slow.resume_reading().expect("a connection");
    assert_eq!(watch.event_values(EVENTS).len(), EVENTS);
    wait_until("the events to be freed", || instance.metric(SIZE) < 100_000.0);
}

#[test]
fn a_stalled_watch_makes_no_write_exceed_the_quota() {
    let (instance, _server, client) = start(&["--quota-backend-bytes=400000"]);
    let _stalled = stall_watch(&instance, &client);
    for number in 0..6 {
        client.call(&put_request(&format!("other/{number}"), &"x".repeat(50_000))).expect("the quota has room");
    }
}

#[test]
fn a_stalled_download_of_a_snapshot_makes_no_write_exceed_the_quota() {
    let (instance, _server, client) = start(&["--quota-backend-bytes=4000000"]);
    let value = "x".repeat(100_000);
    let write_all = || (0..15).fold(0, |_, number| client.put(&format!("key/{number}"), &value));
    write_all();

    let slow = instance.grpc();
    slow.stop_reading();
    let download = slow.start(Method::Snapshot, &[], &(), true);
    download.response::<SnapshotResponse>(0);
    (0..4).for_each(|_| compact(&client, write_all()));

    slow.resume_reading().expect("a connection");
    assert!(download.status().message.contains("the snapshot was cancelled"), "{}", download.status());
}

#[test]
fn a_stream_of_the_current_state_survives_a_compaction() {
    let (instance, _server, client) = start(&[]);
    let keys: Vec<String> = (0..5000).map(|number| format!("long/{number:06}")).collect();
    client.put_all(&keys, &"v".repeat(300));
    let reader = instance.grpc();
    reader.stop_reading();
    let stream = reader.start(Method::RangeStream, &[], &range_request("long/", "long0"), true);
    wait_until("a message to be created", || instance.metric("ringd_answers_bytes") > 0.0);

    compact(&client, client.put(&keys[4999], "new"));
    reader.resume_reading().expect("a connection");
    let kvs = streamed_keys(&stream);
    assert!(kvs.len() == keys.len() && kvs.iter().all(|kv| kv.value == [b'v'; 300]));
}

#[test]
fn a_compaction_at_revision_0_succeeds_before_the_first_real_one() {
    let (_instance, _server, client) = start(&[]);
    let revision = client.put("key", "");
    compact(&client, 0);
    assert_eq!(client.call(&RangeRequest { revision: 1, ..range_request("key", "") }).expect("a read").count, 0);

    compact(&client, revision);
    assert_eq!(client.call(&CompactionRequest::default()).unwrap_err().code, "OUT_OF_RANGE");
}

#[test]
fn a_member_compacts_before_the_quota_rejects_a_write() {
    let flags = ["--quota-backend-bytes=1000000", "--auto-compaction-mode=revision", "--auto-compaction-retention=10"];
    let (_instance, server, client) = start(&flags);
    let put = put_request("key", &"x".repeat(20_000));
    let calls: Vec<_> = (0..300).map(|_| client.start(Method::Put, &[], &put, true)).collect();
    calls.iter().for_each(|call| assert_eq!(call.status().code, "OK"));

    let read = |revision| client.call(&RangeRequest { revision, ..range_request("key", "") });
    assert!(read(2).is_err() && read(301 - 10).is_ok());
    assert!(!server.stderr().contains("NOSPACE"), "{}", server.stderr());
}
