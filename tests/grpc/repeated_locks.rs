//! Several calls of `Lock` or `Campaign` with one lease, which share a key.

use ringd_messages::v3::*;
use ringd_testkit::grpc::{GrpcCall, GrpcClient};
use ringd_testkit::v3::delete_request;
use ringd_testkit::wait_until;

use super::common::start;

/// Runs `test` for a lock and for an election, with two calls that wait for the key `job/holder`.
fn with_two_attempts(test: impl Fn(&GrpcClient, [GrpcCall; 2])) {
    for method in [Method::Lock, Method::Campaign] {
        let (instance, _server, client) = start(&[]);
        client.put("job/holder", "");
        client.call(&LeaseGrantRequest { ttl: 600, id: 1 }).expect("a lease");
        let attempts = [1.0, 2.0].map(|waiters| {
            let call = client.start(method, &[], &LockRequest { name: "job".into(), lease: 1 }, true);
            wait_until("the call to wait", || instance.metric("etcd_debugging_mvcc_watcher_total") == waiters);
            call
        });
        test(&client, attempts);
    }
}

#[test]
fn the_end_of_an_earlier_attempt_leaves_the_key_to_the_later_one() {
    with_two_attempts(|client, [earlier, later]| {
        drop(earlier);
        client.call(&delete_request("job/holder", "")).expect("a deletion");
        assert_eq!(later.status().code, "OK");
        assert_eq!(client.range("job/1", "").count, 1);
    });
}

#[test]
fn the_key_ends_with_the_last_attempt() {
    with_two_attempts(|client, attempts| {
        drop(attempts);
        wait_until("the deletion of the key", || client.range("job/1", "").count == 0);
    });
}

#[test]
fn an_earlier_attempt_does_not_win_with_a_version_that_the_later_one_may_delete() {
    with_two_attempts(|client, [earlier, _later]| {
        let before = client.range("job/1", "").kvs.remove(0);
        client.call(&delete_request("job/holder", "")).expect("a deletion");
        assert_eq!(earlier.status().code, "OK");

        let after = client.range("job/1", "").kvs.remove(0);
        assert_eq!(
            (after.create_revision, after.lease, after.version),
            (before.create_revision, 1, before.version + 1)
        );
    });
}
