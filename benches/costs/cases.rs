//! The lists that clients can grow. Each function prepares a list of `n` elements, and returns the cost of using it.

use std::time::Duration;

use ringd_messages::v3::*;
use ringd_testkit::bench::Error;
use ringd_testkit::grpc::GrpcCall;
use ringd_testkit::v3::{ApiRequest, delete_request, put_request, range_request, txn_request, watch_request};

use crate::load::{Load, Token, USER, finish, finish_all, receive, send_all};

type Cost = Result<Duration, Error>;

/// The process whose processor time is measured.
pub enum Target {
    Member,
    Proxy,
}

pub struct Case {
    pub name: &'static str,
    /// The usual size of the list.
    pub size: usize,
    pub target: Target,
    pub run: fn(&Load<'_>, usize) -> Cost,
}

impl Case {
    const fn of_member(name: &'static str, size: usize, run: fn(&Load<'_>, usize) -> Cost) -> Self {
        Self { name, size, target: Target::Member, run }
    }

    const fn of_proxy(name: &'static str, size: usize, run: fn(&Load<'_>, usize) -> Cost) -> Self {
        Self { name, size, target: Target::Proxy, run }
    }
}

pub const CASES: &[Case] = &[
    Case::of_member("new watches on a stream", 5000, new_watches),
    Case::of_member("cancelled watches", 5000, cancelled_watches),
    Case::of_member("watch streams", 900, watch_streams),
    Case::of_member("watches of prefixes, with a write for each", 2000, watched_writes),
    Case::of_member("watches of keys that resume at different revisions, among 10 n changes", 500, resumed_keys),
    Case::of_member(
        "watches of prefixes that resume at different revisions, among 10 n changes",
        500,
        resumed_prefixes,
    ),
    Case::of_member("watches during n / 100 changes of roles", 5000, watches_and_roles),
    Case::of_member("v2 watchers, with a write for each", 500, v2_watchers),
    Case::of_member("waiters that get a lock in turn", 900, lock_waiters),
    Case::of_member("waiters that give up", 900, leaving_waiters),
    Case::of_member("waiters during n / 10 changes of roles", 300, waiters_and_roles),
    Case::of_member("candidates, with a call of `Leader` for each", 500, candidates),
    Case::of_member("locks and unlocks of one name without a compaction", 300, repeated_locks),
    Case::of_member("leases that are granted, listed and revoked", 2000, leases),
    Case::of_member("keep-alive streams", 900, keep_alive_streams),
    Case::of_member("keys of one lease, with a permission for each", 500, leased_keys),
    Case::of_member("users with a role and a permission each", 500, users),
    Case::of_member("roles of one user, with a write after each grant", 500, roles),
    Case::of_member("permissions of one role, with a write after each grant", 500, permissions),
    Case::of_member("patterns of one v2 role, with ten reads for each", 300, v2_patterns),
    Case::of_member("nested deletions in one transaction", 3000, nested_deletions),
    Case::of_member("nested puts in one transaction", 3000, nested_puts),
    Case::of_member("nested reads in one transaction", 3000, nested_reads),
    Case::of_member("simultaneous v2 writes on one connection", 900, v2_writes),
    Case::of_proxy("`grpc-proxy`: new watches on a stream", 5000, new_watches),
    Case::of_proxy("`grpc-proxy`: cancelled watches", 5000, cancelled_watches),
    Case::of_proxy("`grpc-proxy`: watch streams", 900, watch_streams),
    Case::of_proxy("`grpc-proxy`: keep-alive streams", 900, keep_alive_streams),
];

fn key(number: usize) -> String {
    format!("k/{number:08}")
}

fn create(request: WatchCreateRequest) -> WatchRequest {
    WatchRequest { request_union: Some(WatchRequestKind::CreateRequest(request)) }
}

/// Creates `n` watches of different keys on one stream. Their IDs start at 0.
fn watch_keys(load: &Load<'_>, token: &Token, n: usize) -> Result<GrpcCall, Error> {
    let stream = load.stream(token, (0..n).map(|number| create(watch_request(&key(number), ""))))?;
    receive(&stream, n)?;
    Ok(stream)
}

fn put_keys(load: &Load<'_>, n: usize) -> Result<(), Error> {
    load.call_all(&Token::default(), (0..n).map(|number| put_request(&key(number), "")))
}

fn new_watches(load: &Load<'_>, n: usize) -> Cost {
    load.measure(|| watch_keys(load, &Token::default(), n))
}

fn cancelled_watches(load: &Load<'_>, n: usize) -> Cost {
    let stream = watch_keys(load, &Token::default(), n)?;
    let cancel = |watch_id| WatchRequestKind::CancelRequest(WatchCancelRequest { watch_id });
    load.measure(|| {
        send_all(&stream, (0..).take(n).map(|id| WatchRequest { request_union: Some(cancel(id)) }))?;
        receive(&stream, 2 * n)
    })
}

/// Opens a stream for each request, waits for the responses, and closes the streams.
fn open_and_close(load: &Load<'_>, method: Method, requests: impl Iterator<Item = impl prost::Message>) -> Cost {
    let token = Token::default();
    load.measure(|| {
        let streams = requests.map(|request| load.start(method, &token, &request)).collect::<Result<Vec<_>, _>>()?;
        streams.iter().try_for_each(|stream| receive(stream, 1))?;
        drop(streams);
        load.call(&token, &put_request("last", ""))
    })
}

fn watch_streams(load: &Load<'_>, n: usize) -> Cost {
    open_and_close(load, Method::Watch, (0..n).map(|number| create(watch_request(&key(number), ""))))
}

fn watched_writes(load: &Load<'_>, n: usize) -> Cost {
    let requests = (0..n).map(|number| create(watch_request(&key(number), &key(number + 1))));
    let stream = load.stream(&Token::default(), requests)?;
    receive(&stream, n)?;
    load.measure(|| put_keys(load, n).and_then(|()| receive(&stream, 2 * n)))
}

/// Each watch has one event, in the second half of the changes. `end` is the end of its range.
fn resumed_watches(load: &Load<'_>, n: usize, end: fn(usize) -> String) -> Cost {
    load.client.put_all(&(0..10 * n).map(key).collect::<Vec<_>>(), "");
    let requests = (0..n).map(|number| {
        let (watched, start_revision) = (5 * (n + number), 2 + (number / 128) as i64);
        create(WatchCreateRequest { start_revision, ..watch_request(&key(watched), &end(watched)) })
    });
    load.measure(|| {
        let stream = load.stream(&Token::default(), requests)?;
        receive(&stream, 2 * n).map(|()| stream)
    })
}

fn resumed_keys(load: &Load<'_>, n: usize) -> Cost {
    resumed_watches(load, n, |_| String::new())
}

fn resumed_prefixes(load: &Load<'_>, n: usize) -> Cost {
    resumed_watches(load, n, |number| key(number + 1))
}

/// Adds a role, gives it to a user who has no calls, and deletes it, until there were `changes` changes.
fn change_roles(load: &Load<'_>, root: &Token, changes: usize) -> Result<(), Error> {
    let name = || "other".to_owned();
    load.call(root, &user_without_password(name()))?;
    let last = load.stream(root, [create(watch_request("last", ""))].into_iter())?;
    for _ in 0..changes / 3 {
        load.call(root, &AuthRoleAddRequest { name: name() })?;
        load.call(root, &AuthUserGrantRoleRequest { user: name(), role: name() })?;
        finish(&load.start(Method::RoleDelete, root, &AuthRoleDeleteRequest { role: name() })?)?;
    }

    // This event is sent after the work for other watchers that the changes have caused.
    load.call(root, &put_request("last", ""))?;
    receive(&last, 2)
}

fn watches_and_roles(load: &Load<'_>, n: usize) -> Cost {
    let [root, user] = load.enable_auth("k")?;
    let _stream = watch_keys(load, &user, n)?;
    load.measure(|| change_roles(load, &root, n / 100))
}

fn v2_watchers(load: &Load<'_>, n: usize) -> Cost {
    load.measure(|| {
        let watch = |number| load.start_v2("GET", &format!("/v2/keys/{}?wait=true", key(number)));
        let watches = (0..n).map(watch).collect::<Result<Vec<_>, _>>()?;
        finish_all((0..n).map(|number| load.start_v2("PUT", &format!("/v2/keys/{}", key(number)))))?;
        watches.iter().try_for_each(finish)
    })
}

fn grant_leases(load: &Load<'_>, token: &Token, n: usize) -> Result<(), Error> {
    load.call_all(token, (1..).take(n).map(|id| LeaseGrantRequest { ttl: 3600, id }))
}

/// Lets a client for each of the leases from 1 to `n` enter the queue `k`.
fn enter(load: &Load<'_>, method: Method, token: &Token, n: usize) -> Result<Vec<GrpcCall>, Error> {
    // A `CampaignRequest` begins with the same fields.
    let enter = |lease| load.start(method, token, &LockRequest { name: b"k".to_vec(), lease });
    let waiters = (1..).take(n).map(enter).collect::<Result<_, _>>()?;
    // The writes of a connection are applied in order.
    load.call(token, &delete_request("k/none", ""))?;
    Ok(waiters)
}

/// Waits for a lock, and releases it.
fn unlock(load: &Load<'_>, waiter: &GrpcCall) -> Result<(), Error> {
    finish(waiter)?;
    let key = waiter.response::<LockResponse>(0).key;
    finish(&load.start(Method::Unlock, &Token::default(), &UnlockRequest { key })?)
}

fn lock_waiters(load: &Load<'_>, n: usize) -> Cost {
    grant_leases(load, &Token::default(), n)?;
    load.measure(|| enter(load, Method::Lock, &Token::default(), n)?.iter().try_for_each(|waiter| unlock(load, waiter)))
}

fn leaving_waiters(load: &Load<'_>, n: usize) -> Cost {
    let token = Token::default();
    grant_leases(load, &token, n)?;
    let mut waiters = enter(load, Method::Lock, &token, n)?;
    let last = waiters.pop().ok_or("there are waiters")?;
    load.measure(|| {
        // Each deletion wakes a client that still waits.
        for waiter in waiters.drain(1..) {
            drop(waiter);
            load.call(&token, &delete_request("k/none", ""))?;
        }
        unlock(load, &waiters[0]).and_then(|()| finish(&last))
    })
}

fn waiters_and_roles(load: &Load<'_>, n: usize) -> Cost {
    let [root, user] = load.enable_auth("k")?;
    grant_leases(load, &user, n)?;
    let _waiters = enter(load, Method::Lock, &user, n)?;
    load.measure(|| change_roles(load, &root, n / 10))
}

fn candidates(load: &Load<'_>, n: usize) -> Cost {
    let token = Token::default();
    grant_leases(load, &token, n)?;
    load.measure(|| {
        let candidates = enter(load, Method::Campaign, &token, n)?;
        finish_all((0..n).map(|_| load.start(Method::Leader, &token, &LeaderRequest { name: b"k".to_vec() })))?;
        Ok(candidates)
    })
}

fn repeated_locks(load: &Load<'_>, n: usize) -> Cost {
    let lock = || load.start(Method::Lock, &Token::default(), &LockRequest { name: b"k".to_vec(), lease: 0 });
    load.measure(|| (0..n).try_for_each(|_| unlock(load, &lock()?)))
}

fn leases(load: &Load<'_>, n: usize) -> Cost {
    let token = Token::default();
    load.measure(|| {
        grant_leases(load, &token, n)?;
        finish(&load.start(Method::LeaseLeases, &token, &())?)?;
        load.call_all(&token, (1..).take(n).map(|id| LeaseRevokeRequest { id }))
    })
}

fn keep_alive_streams(load: &Load<'_>, n: usize) -> Cost {
    grant_leases(load, &Token::default(), n)?;
    open_and_close(load, Method::LeaseKeepAlive, (1..).take(n).map(|id| LeaseKeepAliveRequest { id }))
}

/// Grants the permission for one key to a role.
fn permit(role: String, number: usize) -> AuthRoleGrantPermissionRequest {
    let perm =
        Permission { perm_type: PermissionType::ReadWrite.into(), key: key(number).into(), range_end: Vec::new() };
    AuthRoleGrantPermissionRequest { name: role, perm: Some(perm) }
}

fn leased_keys(load: &Load<'_>, n: usize) -> Cost {
    let [root, user] = load.enable_auth("other")?;
    load.call_all(&root, (0..n).map(|number| permit(USER.to_owned(), number)))?;
    grant_leases(load, &user, 1)?;
    load.measure(|| load.call_all(&user, (0..n).map(|number| PutRequest { lease: 1, ..put_request(&key(number), "") })))
}

fn user_without_password(name: String) -> AuthUserAddRequest {
    AuthUserAddRequest { name, options: Some(UserAddOptions { no_password: true }), ..AuthUserAddRequest::default() }
}

fn users(load: &Load<'_>, n: usize) -> Cost {
    let token = Token::default();
    let names = || (0..n).map(key);
    load.measure(|| {
        load.call_all(&token, names().map(user_without_password))?;
        load.call_all(&token, names().map(|name| AuthRoleAddRequest { name }))?;
        load.call_all(&token, names().map(|role| AuthUserGrantRoleRequest { user: role.clone(), role }))?;
        load.call_all(&token, (0..n).map(|number| permit(key(number), number)))?;
        finish_all(names().map(|role| load.start(Method::RoleDelete, &token, &AuthRoleDeleteRequest { role })))
    })
}

/// Sends each grant, and after each one a write whose check needs the permissions of the user.
fn grant_and_write<R: ApiRequest>(load: &Load<'_>, [root, user]: &[Token; 2], grants: impl Iterator<Item = R>) -> Cost {
    let write = put_request("other/key", "");
    let calls = |grant| [load.start(R::METHOD, root, &grant), load.start(Method::Put, user, &write)];
    load.measure(|| finish_all(grants.flat_map(calls)))
}

fn roles(load: &Load<'_>, n: usize) -> Cost {
    let tokens = load.enable_auth("other")?;
    load.call_all(&tokens[0], (0..n).map(|number| AuthRoleAddRequest { name: key(number) }))?;
    load.call_all(&tokens[0], (0..n).map(|number| permit(key(number), number)))?;
    let grant = |number| AuthUserGrantRoleRequest { user: USER.to_owned(), role: key(number) };
    grant_and_write(load, &tokens, (0..n).map(grant))
}

fn permissions(load: &Load<'_>, n: usize) -> Cost {
    grant_and_write(load, &load.enable_auth("other")?, (0..n).map(|number| permit(USER.to_owned(), number)))
}

fn v2_patterns(load: &Load<'_>, n: usize) -> Cost {
    let path = |number| format!("/v2/keys/{}", key(number));
    finish_all((0..n).map(|number| load.start_v2("PUT", &path(number))))?;

    let patterns: Vec<String> = (0..n).map(|number| format!("/{}*", key(number))).collect();
    let guest = serde_json::json!({"role": "guest", "permissions": {"kv": {"read": patterns, "write": []}}});
    load.server.put("/v2/auth/roles/guest", &guest.to_string())?;
    load.server.put("/v2/auth/users/root", r#"{"user": "root", "password": "root"}"#)?;
    load.server.put("/v2/auth/enable", "")?;
    load.measure(|| finish_all((0..10 * n).map(|number| load.start_v2("GET", &path(number % n)))))
}

/// Executes a transaction with `n` nested ones, each of which has one operation on an existing key.
fn nested(load: &Load<'_>, n: usize, operation: fn(&str) -> RequestOpKind) -> Cost {
    let keys: Vec<String> = (0..n).map(key).collect();
    load.client.put_all(&keys, "");
    let request = txn_request(keys.iter().map(|key| RequestOpKind::RequestTxn(txn_request([operation(key)]))));
    load.measure(|| load.call(&Token::default(), &request))
}

fn nested_deletions(load: &Load<'_>, n: usize) -> Cost {
    nested(load, n, |key| RequestOpKind::RequestDeleteRange(delete_request(key, "")))
}

fn nested_puts(load: &Load<'_>, n: usize) -> Cost {
    nested(load, n, |key| RequestOpKind::RequestPut(put_request(key, "")))
}

fn nested_reads(load: &Load<'_>, n: usize) -> Cost {
    nested(load, n, |key| RequestOpKind::RequestRange(range_request(key, "")))
}

fn v2_writes(load: &Load<'_>, n: usize) -> Cost {
    load.measure(|| {
        let write = |number| load.start_v2("PUT", &format!("/v2/keys/{}", key(number)));
        (0..n).map(write).collect::<Result<Vec<_>, _>>()?.iter().try_for_each(finish)
    })
}
