//! Full pools of memory make calls wait, and no call fails because of another client.

use ringd_messages::v3::*;
use ringd_testkit::v3::{delete_request, put_request, range_request, txn_request, watch_request};
use ringd_testkit::wait_until;

use super::common::{process_memory, start, streamed_keys};

const SMALL_POOL: &str = "--ringd-answers-bytes=100000";
const RESPONSES: &str = "ringd_answers_bytes";
const VALUE_BYTES: usize = 1 << 20;

fn keys(count: usize) -> Vec<String> {
    (0..count).map(|number| format!("k/{number:030}")).collect()
}

#[test]
fn large_reads_and_events_arrive_while_an_unread_response_fills_the_pool() {
    const KEYS: usize = 5000;
    let (instance, _server, client) = start(&[SMALL_POOL]);
    client.put("large", &"v".repeat(VALUE_BYTES));
    client.put_all(&keys(KEYS), "v");
    let read = range_request("large", "");
    let slow = instance.grpc();
    slow.stop_reading();
    let _unread = slow.start(Method::Range, &[], &read, true);
    wait_until("an unread response", || instance.metric(RESPONSES) > 100_000.0);

    let reads: Vec<_> = (0..8).map(|_| client.start(Method::Range, &[], &read, true)).collect();
    for call in reads {
        assert_eq!(call.result::<RangeResponse>().expect("a response").kvs[0].value.len(), VALUE_BYTES);
    }
    client.call(&txn_request([RequestOpKind::RequestRange(read)])).expect("a transaction");
    let sorted = RangeRequest { sort_order: SortOrder::Descend.into(), ..range_request("k/", "k0") };
    assert_eq!(client.call(&sorted).expect("a range").kvs.len(), KEYS);
    let streamed = streamed_keys(&client.start(Method::RangeStream, &[], &range_request("k/", "k0"), true));
    assert_eq!(streamed.len(), KEYS);
    let replace = PutRequest { prev_kv: true, ..put_request("large", "") };
    assert_eq!(client.call(&replace).expect("a response").prev_kv.map(|kv| kv.value.len()), Some(VALUE_BYTES));

    // One revision with many events, for several clients.
    let watchers = [(); 3].map(|()| instance.grpc());
    let watches = watchers.each_ref().map(|watcher| watcher.watch(&[], watch_request("k/", "k0")));
    client.call(&delete_request("k/", "k0")).expect("a deletion");
    for watch in watches {
        assert_eq!(watch.response::<WatchResponse>(1).events.len(), KEYS);
    }
}

#[test]
fn a_transaction_with_many_ranges_and_a_write_keeps_no_keys_in_memory() {
    const KEYS: usize = 3000;
    let (instance, server, client) = start(&[]);
    client.put_all(&keys(KEYS), "v");
    let before = process_memory(&server, "RssAnon");
    let all = RequestOpKind::RequestRange(range_request("k/", "k0"));
    let put = |key| RequestOpKind::RequestPut(put_request(key, "new"));

    // The references to the keys of these ranges would take 120 MB.
    let inner = RequestOpKind::RequestTxn(txn_request(vec![all.clone(); 50]));
    let slow = instance.grpc();
    slow.stop_reading();
    let unread = slow.start(Method::Txn, &[], &txn_request(vec![inner; 50].into_iter().chain([put("x")])), true);
    wait_until("the write", || client.range("x", "").count == 1);
    let grown = process_memory(&server, "RssAnon").saturating_sub(before);
    assert!(grown < 60 << 20, "{grown} bytes");
    drop(unread);

    // Each range sees the writes before it, but not those after it.
    let response = client.call(&txn_request([all.clone(), put("k/a"), all.clone(), put("k/b"), all]));
    let counts = response.expect("a transaction").responses.into_iter().filter_map(|op| match op.response {
        Some(ResponseOpKind::ResponseRange(range)) => Some((range.kvs.len(), range.count as usize)),
        _ => None,
    });
    assert_eq!(counts.collect::<Vec<_>>(), [KEYS, KEYS + 1, KEYS + 2].map(|count| (count, count)));
}

#[test]
fn concurrent_large_requests_succeed_with_a_pool_for_less_than_one() {
    let (instance, _server, _client) = start(&["--ringd-bodies-bytes=100000"]);
    let key = "k".repeat(VALUE_BYTES);
    let clients = [(); 4].map(|()| instance.grpc());
    std::thread::scope(|scope| {
        for client in clients.iter().cycle().take(12) {
            scope.spawn(|| assert_eq!(client.range(&key, "").count, 0));
        }
    });
}

#[test]
fn watches_have_their_own_pool_whose_limit_ends_no_stream() {
    let (instance, _server, client) = start(&["--ringd-bodies-bytes=1000000"]);
    let watches = client.watch(&[], watch_request("a", ""));
    let large = WatchRequestKind::CreateRequest(watch_request(&"w".repeat(VALUE_BYTES), ""));
    let rejected = (1..40).find_map(|number| {
        watches.send_watch(large.clone());
        Some(watches.response::<WatchResponse>(number)).filter(|response| response.canceled)
    });
    assert!(rejected.expect("the pool has 32 MiB").cancel_reason.contains("--ringd-bodies-bytes"));

    instance.grpc().put("a", &"v".repeat(500_000));
    watches.find_response(|response| !response.events.is_empty());
    assert_eq!(instance.metric("ringd_bodies_bytes"), 0.0);
}
