//! Long lists that clients can grow: watches during changes of roles, and the queues of locks and elections. `benches/costs`
//! measures their processor time.

use ringd_messages::v3::*;
use ringd_testkit::grpc::{GrpcCall, GrpcClient};
use ringd_testkit::v3::{delete_request, put_request, watch_request};
use ringd_testkit::wait_until;

use super::common::{process_memory, start};

#[test]
fn changes_of_roles_take_no_memory_for_each_watch() {
    const WATCHES: usize = 20_000;
    let (instance, server, admin) = start(&[]);
    admin.enable_auth(&[("al", PermissionType::Read, "k/", "k0")]);
    let [root, al] = ["root", "al"].map(|user| admin.log_in(user, user).expect("a token"));
    let (root, al) = ([("token", &*root)], [("token", &*al)]);
    let client = instance.grpc();
    let watches = client.watch(&al, watch_request("k/0", ""));
    for number in 1..WATCHES {
        watches.send_watch(WatchRequestKind::CreateRequest(watch_request(&format!("k/{number}"), "")));
    }
    assert!(watches.response::<WatchResponse>(WATCHES - 1).created);
    let observer = client.start(Method::Observe, &al, &LeaderRequest { name: b"k".to_vec() }, true);

    // Each revocation makes the server check the watches.
    let before = process_memory(&server, "RssAnon");
    admin.call_with(&root, &AuthRoleAddRequest { name: "other".into() }).expect("a role");
    let revoke =
        |role: &str| admin.call_with(&root, &AuthUserRevokeRoleRequest { name: "al".into(), role: role.into() });
    for _ in 0..100 {
        admin.call_with(&root, &AuthUserGrantRoleRequest { user: "al".into(), role: "other".into() }).expect("a grant");
        revoke("other").expect("a revocation");
    }
    let grown = process_memory(&server, "RssAnon").saturating_sub(before);
    assert!(grown < 16 << 20, "{grown} bytes");

    revoke("al").expect("a revocation");
    assert!((WATCHES..2 * WATCHES).all(|number| watches.response::<WatchResponse>(number).canceled));
    assert_eq!(observer.status().code, "PERMISSION_DENIED");
}

fn leader(client: &GrpcClient) -> Vec<u8> {
    let call = client.start(Method::Leader, &[], &LeaderRequest { name: b"k".to_vec() }, true);
    call.result::<LeaderResponse>().expect("a leader").kv.expect("a key").key
}

#[test]
fn a_queue_with_more_keys_than_a_slice_keeps_its_order() {
    let (_instance, _server, client) = start(&[]);
    client.put("k/oldest", "");
    client.put_all(&(0..5000).map(|number| format!("k/{number:04}")).collect::<Vec<_>>(), "");
    let observe = || client.start(Method::Observe, &[], &LeaderRequest { name: b"k".to_vec() }, true);
    let observed = |call: &GrpcCall, number| call.response::<LeaderResponse>(number).kv.expect("a key").key;
    let observer = observe();
    let waiter = client.start(Method::Lock, &[], &LockRequest { name: b"k".to_vec(), lease: 0 }, true);
    assert_eq!([leader(&client), observed(&observer, 0)], [b"k/oldest"; 2]);

    client.call(&delete_request("k/oldest", "")).expect("a deletion");
    assert_eq!([leader(&client), observed(&observer, 1)], [b"k/0000"; 2]);

    let keys = (0..5000).map(|number| delete_request(&format!("k/{number:04}"), "")).collect::<Vec<_>>();
    for chunk in keys.chunks(128) {
        let deletions = chunk.iter().cloned().map(RequestOpKind::RequestDeleteRange);
        client.call(&ringd_testkit::v3::txn_request(deletions)).expect("a transaction");
    }
    let key = waiter.result::<LockResponse>().expect("the lock").key;
    assert_eq!(leader(&client), key);

    // Only deleted keys are left.
    client.call(&delete_request("k/", "k0")).expect("a deletion");
    let observer = observe();
    client.call(&put_request("k/new", "")).expect("a put");
    assert_eq!(observed(&observer, 0), b"k/new");
}

#[test]
fn many_waiters_get_a_lock_in_the_order_of_their_requests() {
    const WAITERS: i64 = 200;
    let (_instance, _server, client) = start(&[]);
    // The order of the keys differs from that of the requests.
    let leases = (1..=WAITERS).rev();
    leases.clone().for_each(|id| drop(client.call(&LeaseGrantRequest { ttl: 600, id }).expect("a lease")));
    let lock = |lease| client.start(Method::Lock, &[], &LockRequest { name: b"k".to_vec(), lease }, true);
    let mut waiters: Vec<GrpcCall> = leases.map(lock).collect();
    wait_until("all waiters", || client.range("k/", "k0").count == WAITERS);

    // Each third client gives up.
    let mut is_kept = [true, false, true].into_iter().cycle();
    waiters.retain(|_| is_kept.next() == Some(true));
    for waiter in waiters {
        let key = waiter.result::<LockResponse>().expect("the lock").key;
        assert_eq!(leader(&client), key);
        client.start(Method::Unlock, &[], &UnlockRequest { key }, true).result::<HeadOnly>().expect("an unlock");
    }
}
