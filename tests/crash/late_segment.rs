//! Clients fill the log before its next segment is ready.

use ringd_messages::v3::{LeaseGrantRequest, LockRequest, Method};
use ringd_testkit::grpc::{GrpcCall, GrpcClient};
use ringd_testkit::v3::{delete_request, put_request};
use ringd_testkit::{FuseDisk, Instance, wait_for, wait_until};

const VALUE_BYTES: usize = 60_000;

/// Returns after the earlier writes of the client, unless they wait for room. The log has a reserve for deletions.
fn delete(client: &GrpcClient, key: &str) -> i64 {
    client.call(&delete_request(key, "")).expect("a deletion").deleted
}

/// Returns the first put that has to wait.
fn fill_log(client: &GrpcClient) -> GrpcCall {
    let request = put_request("large", &"x".repeat(VALUE_BYTES));
    wait_for("a full log", || {
        let put = client.start(Method::Put, &[], &request, true);
        (delete(client, "large") == 0).then_some(put)
    })
}

#[test]
fn a_lock_that_has_to_write_its_key_again_waits_like_other_writes() {
    let disk = FuseDisk::new(true);
    let mut instance = Instance::at(&disk.mount.join("data"));
    // Writes wait for a segment for two election timeouts.
    instance.flags.push("--election-timeout=50000".to_owned());
    let _server = instance.start();
    let slow = disk.delay_allocation();
    let client = instance.grpc();

    // With this name, the lock needs more room than a put.
    let name = "n".repeat(VALUE_BYTES / 4);
    let holder = format!("{name}/holder");
    client.put(&holder, "");
    client.call(&LeaseGrantRequest { ttl: 600, id: 1 }).expect("a lease");
    let [earlier, later] = [1.0, 2.0].map(|waiters| {
        let call = client.start(Method::Lock, &[], &LockRequest { name: name.clone().into(), lease: 1 }, true);
        wait_until("the call to wait", || instance.metric("etcd_debugging_mvcc_watcher_total") == waiters);
        call
    });

    let put = fill_log(&client);
    delete(&client, &holder);
    assert_eq!(later.status().code, "OK");
    delete(&client, "other");
    let version = || client.range(&format!("{name}/1"), "").kvs[0].version;
    assert_eq!(version(), 2);

    drop(slow);
    assert_eq!([put, earlier].map(|call| call.status().code), ["OK"; 2]);
    assert_eq!(version(), 3);
}
