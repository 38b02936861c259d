//! Users, permissions and tokens of the v3 API beyond the recorded cases of `tests/conformance`.

use std::time::{Duration, Instant};

use ringd_messages::v3::*;
use ringd_testkit::grpc::{GrpcCall, GrpcClient};
use ringd_testkit::v3::{ApiRequest, delete_request, put_request, range_request, revision, watch_request};
use ringd_testkit::{Instance, Server, wait_for, wait_until};

use super::common::{enable_auth, log_in, start};

const NO_USER: &str = "INVALID_ARGUMENT etcdserver: user name is empty";
const DENIED: &str = "PERMISSION_DENIED etcdserver: permission denied";
const INVALID_TOKEN: &str = "UNAUTHENTICATED etcdserver: invalid auth token";

/// Why the call with this token was refused.
fn refusal(client: &GrpcClient, token: &str, request: &impl ApiRequest) -> String {
    let metadata = [("token", token)];
    let metadata = if token.is_empty() { &[][..] } else { &metadata };
    client.call_with(metadata, request).map(drop).expect_err("a refusal").to_string()
}

/// The loop over `Method::ALL` also covers methods that are added later.
#[test]
fn only_authenticate_auth_status_and_health_checks_work_without_a_login() {
    let (_instance, _server, client) = start(&[]);
    client.enable_auth(&[]);
    // Each method gets a request that it can decode. The first field of most requests is a text. Others have a number there,
    // or no required field.
    let text = AuthUserGetRequest { name: "a".to_owned() };
    let number = LeaseRevokeRequest { id: 5 };
    let put = ringd_testkit::v3::txn_request([RequestOpKind::RequestPut(put_request("a", ""))]);
    for &method in Method::ALL {
        if method.is_client_streaming() || method == Method::HealthWatch {
            continue;
        }
        let call = match method {
            Method::Txn => client.start(method, &[], &put, true),
            Method::Compact | Method::LeaseGrant | Method::LeaseRevoke | Method::LeaseTimeToLive => {
                client.start(method, &[], &number, true)
            }
            Method::Alarm
            | Method::MemberRemove
            | Method::MemberUpdate
            | Method::MemberPromote
            | Method::HashKv
            | Method::MoveLeader
            | Method::Campaign
            | Method::Proclaim
            | Method::Resign
            | Method::Leader
            | Method::Observe => client.start(method, &[], &(), true),
            _ => client.start(method, &[], &text, true),
        };
        let status = call.status();
        let is_open = matches!(method, Method::Authenticate | Method::AuthStatus | Method::HealthCheck);
        assert_eq!(status.message.ends_with("user name is empty"), !is_open, "{method:?}: {status}");
    }
    let raise_alarm = AlarmRequest {
        action: AlarmAction::Activate.into(),
        alarm: AlarmType::NoSpace.into(),
        ..AlarmRequest::default()
    };
    assert_eq!(refusal(&client, "", &raise_alarm), NO_USER);
}

#[test]
fn watches_end_when_the_permission_is_revoked() {
    let (_instance, _server, client) = start(&[]);
    let cancel_reason = |watch: &GrpcCall| watch.find_response(|response| response.canceled).cancel_reason;
    let guest = client.watch(&[], watch_request("a", "c"));
    client.enable_auth(&[("al", PermissionType::Read, "a", "c"), ("al", PermissionType::Read, "x", "")]);
    assert_eq!(cancel_reason(&guest), "rpc error: code = InvalidArgument desc = etcdserver: user name is empty");
    let (root, al) = (log_in(&client, "root"), log_in(&client, "al"));
    let root = [("token", root.as_str())];
    let revoked = client.watch(&[("token", &al)], watch_request("a", "c"));
    let other = client.watch(&[("token", &al)], watch_request("x", ""));
    let request =
        AuthRoleRevokePermissionRequest { role: "al".to_owned(), key: b"a".to_vec(), range_end: b"c".to_vec() };
    client.call_with(&root, &request).expect("the permission is revoked");
    assert_eq!(cancel_reason(&revoked), "rpc error: code = PermissionDenied desc = etcdserver: permission denied");
    for key in ["a", "x"] {
        client.call_with(&root, &put_request(key, "secret")).expect("a put");
    }
    assert_eq!(other.event_values(1), ["secret"]);
    assert_eq!(revoked.wait(Duration::ZERO, |_| true, |now| now.responses.len()), 2, "created and canceled");
}

#[test]
fn permissions_are_checked_before_the_quota() {
    let (_instance, _server, client) = start(&["--quota-backend-bytes=2000000"]);
    enable_auth(&client);
    let (root, al) = (log_in(&client, "root"), log_in(&client, "al"));
    let value = "x".repeat(100_000);
    let put = |number| client.call_with(&[("token", &root)], &put_request(&format!("k{number}"), &value));
    assert_eq!(
        (0..100).find_map(|number| put(number).err()).expect("the quota is exceeded").code,
        "RESOURCE_EXHAUSTED"
    );
    assert_eq!(refusal(&client, &al, &put_request("k", "v")), DENIED);
    assert_eq!(refusal(&client, &al, &delete_request("k0", "")), DENIED);
    assert_eq!(refusal(&client, "", &delete_request("k0", "")), NO_USER);
}

#[test]
fn users_can_log_in_to_end_an_alarm() {
    let (_instance, _server, client) = start(&[]);
    client.enable_auth(&[]);
    let set_alarm = |action: AlarmAction| {
        let token = log_in(&client, "root");
        let alarm = AlarmType::Corrupt.into();
        let request = AlarmRequest { action: action.into(), alarm, ..AlarmRequest::default() };
        client.call_with(&[("token", &token)], &request).expect("an alarm");
        client.call_with(&[("token", &token)], &put_request("a", "1")).map(drop).map_err(|status| status.message)
    };
    assert_eq!(set_alarm(AlarmAction::Activate), Err("etcdserver: corrupt cluster".to_owned()));
    assert_eq!(set_alarm(AlarmAction::Deactivate), Ok(()));
}

#[test]
fn users_survive_a_restart_and_tokens_are_not_stored() {
    let (instance, server, client) = start(&[]);
    enable_auth(&client);
    let token = log_in(&client, "al");
    client.call_with(&[("token", &token)], &put_request("a", "1")).expect("a put");
    let log = server.stderr();
    server.kill();
    for file in std::fs::read_dir(instance.data_dir.join("member/wal")).expect("a log") {
        let path = file.expect("a file").path();
        let bytes = std::fs::read(&path).expect("a segment");
        assert!(memchr::memmem::find(&bytes, token.as_bytes()).is_none(), "{}", path.display());
    }
    assert!(!log.contains(&token));
    let _server = instance.start();
    let client = instance.grpc();
    assert_eq!(refusal(&client, "", &range_request("a", "")), NO_USER);
    let token = log_in(&client, "al");
    client.call_with(&[("token", &token)], &range_request("a", "")).expect("a token with the same permission");
    assert!(client.log_in("al", "other").is_err());
}

/// A connection caches the user of the token that its calls repeat.
#[test]
fn changes_of_users_apply_to_the_next_call_of_a_connection() {
    let (instance, _server, client) = start(&[]);
    enable_auth(&client);
    let reader = instance.grpc();
    let root = log_in(&client, "root");
    let root = [("token", root.as_str())];
    let read = |token: &str| reader.call_with(&[("token", token)], &range_request("a", "")).map(drop);
    let reads_succeed = |token: &str| (0..4).for_each(|_| read(token).expect("a read"));
    let reads_fail = |token: &str, expected: &str| {
        (0..4).for_each(|_| assert_eq!(read(token).expect_err("a refusal").to_string(), expected));
    };
    let user = || "al".to_owned();
    let grant = |role: &str| {
        let request = AuthUserGrantRoleRequest { user: user(), role: role.to_owned() };
        client.call_with(&root, &request).expect("a role");
    };
    let revoke = |role: &str| {
        let request = AuthUserRevokeRoleRequest { name: user(), role: role.to_owned() };
        client.call_with(&root, &request).expect("the role is revoked");
    };

    let token = log_in(&client, "al");
    reads_succeed(&token);
    revoke("al");
    reads_fail(&token, DENIED);
    grant("al");
    reads_succeed(&token);
    let permission = AuthRoleRevokePermissionRequest { role: user(), key: b"a".to_vec(), range_end: b"b".to_vec() };
    client.call_with(&root, &permission).expect("the permission is revoked");
    reads_fail(&token, DENIED);
    grant("root");
    reads_succeed(&token);
    revoke("root");
    reads_fail(&token, DENIED);
    grant("root");
    reads_succeed(&token);
    let password = AuthUserChangePasswordRequest { name: user(), password: "new".to_owned(), ..Default::default() };
    client.call_with(&root, &password).expect("a password");
    reads_fail(&token, INVALID_TOKEN);
    let token = client.log_in("al", "new").expect("a token");
    reads_succeed(&token);
    client.call_with(&root, &AuthUserDeleteRequest { name: user() }).expect("the user is deleted");
    reads_fail(&token, INVALID_TOKEN);
    let add = AuthUserAddRequest { name: user(), password: "new".to_owned(), ..Default::default() };
    client.call_with(&root, &add).expect("a user");
    reads_fail(&token, INVALID_TOKEN);
    grant("root");
    reads_fail(&token, INVALID_TOKEN);
    let token = client.log_in("al", "new").expect("a token");
    reads_succeed(&token);
    client.call_empty::<HeadOnly>(Method::AuthDisable, &root).expect("auth is disabled");
    reads_succeed("any");
    client.call_empty::<HeadOnly>(Method::AuthEnable, &[]).expect("auth is enabled");
    reads_fail(&token, INVALID_TOKEN);
}

#[test]
fn a_token_expires_only_when_it_is_not_used() {
    const TTL: Duration = Duration::from_secs(2);
    let (_instance, _server, client) = start(&[&format!("--auth-token-ttl={}", TTL.as_secs())]);
    enable_auth(&client);
    let token = log_in(&client, "al");
    let begun = Instant::now();
    while begun.elapsed() < TTL * 3 / 2 {
        client.call_with(&[("token", &token)], &range_request("a", "")).expect("the token is in use");
        std::thread::sleep(Duration::from_millis(50));
    }
    std::thread::sleep(TTL);
    assert_eq!(refusal(&client, &token, &range_request("a", "")), INVALID_TOKEN);
}

#[test]
fn signed_tokens_are_valid_after_a_restart_until_the_password_changes() {
    let secret = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(secret.path(), "a secret that members share").expect("a file");
    let flag = format!("--auth-token=jwt,sign-method=HS256,priv-key={},ttl=10m", secret.path().display());
    let (instance, server, client) = start(&[&flag]);
    enable_auth(&client);
    let token = log_in(&client, "al");
    assert_eq!(token.split('.').count(), 3, "{token}");
    let al = [("authorization", token.as_str())];
    client.call_with(&al, &put_request("a", "1")).expect("a put");
    let denied = client.call_with(&al, &put_request("b", "1")).expect_err("no permission");
    assert_eq!(denied.to_string(), DENIED);
    server.kill();
    let _server = instance.start();
    let client = instance.grpc();
    client.call_with(&al, &put_request("a", "2")).expect("a put");
    let password =
        AuthUserChangePasswordRequest { name: "al".to_owned(), password: "new".to_owned(), ..Default::default() };
    client.call_with(&[("token", &log_in(&client, "root"))], &password).expect("a password");
    let invalid = client.call_with(&al, &put_request("a", "3")).expect_err("the password has changed");
    assert_eq!(invalid.to_string(), INVALID_TOKEN);
}

#[test]
fn a_root_password_also_applies_to_the_v3_api() {
    let instance = Instance::new();
    let mut command = instance.command();
    command.env("ETCD_ROOT_PASSWORD", "s3cret");
    let server = Server::spawn(command);
    // The first call comes as early as possible.
    let (client, first) = wait_for("the port", || {
        assert!(!server.has_exited(), "{}", server.stderr());
        let client = GrpcClient::open(&format!("127.0.0.1:{}", instance.client_port)).ok()?;
        let first = refusal(&client, "", &put_request("a", "1"));
        // The forwarder of `TEST_TRANSPORT` accepts connections before the server listens.
        (!first.contains("connection lost")).then_some((client, first))
    });
    assert_eq!(first, NO_USER);
    let token = client.log_in("root", "s3cret").expect("a token");
    client.call_with(&[("token", &token)], &put_request("a", "1")).expect("a put");
}

#[test]
fn locks_elections_and_compaction_work_with_auth() {
    let (instance, _server, client) = start(&["--auto-compaction-retention=300ms"]);
    client.enable_auth(&[("al", PermissionType::ReadWrite, "n/", "n0")]);
    let (root, al) = (log_in(&client, "root"), log_in(&client, "al"));
    let root = [("token", root.as_str())];
    // The requests of all these methods begin with the name of the lock or election.
    let begin = |client: &GrpcClient, method: Method, name: &str| {
        client.start(method, &[("token", &al)], &LeaderRequest { name: name.into() }, true)
    };
    for method in [Method::Leader, Method::Observe, Method::Lock] {
        let status = begin(&client, method, "secret").status();
        assert!(status.message.ends_with("permission denied"), "{method:?}: {status}");
    }
    begin(&client, Method::Lock, "n").result::<LockResponse>().expect("the lock is free");
    let wait_for_clients = |count: i64| {
        wait_until("the clients", || {
            client.call_with(&root, &range_request("n/", "n0")).expect("a response").count == count
        });
    };
    let disconnected = instance.grpc();
    let waiting = begin(&disconnected, Method::Lock, "n");
    wait_for_clients(2);
    drop((waiting, disconnected));
    wait_for_clients(1);
    let first = revision(&client.call_with(&root, &put_request("a", "1")).expect("a put").header);
    client.call_with(&root, &put_request("a", "2")).expect("a put");
    let old = RangeRequest { revision: first, ..range_request("a", "") };
    wait_until("a compaction", || client.call_with(&root, &old).is_err());
}
