//! Checks the table of v3 calls in `tools/manual/src/permissions.md` against a running server.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ringd::api::v3::json::calls::method_at;
use ringd::api::v3::json::read::read;
use ringd_messages::v3::*;
use ringd_testkit::grpc::GrpcClient;
use ringd_testkit::v3::put_request;
use ringd_testkit::{Instance, PATIENCE};
use serde_json::{Value, json};

use super::common::start;

/// A client without a login, and a user of each kind. Their passwords are their names.
const USERS: [&str; 6] = ["", "plain", "reader", "writer", "both", "root"];
/// The id of the lease in the requests. The lease has a key.
const LEASE: &str = "77";

/// Whether a user has the permission that the table requires.
fn is_allowed(requires: &str, user: &str) -> bool {
    let users: &[&str] = match requires {
        "nothing" => &USERS,
        "a login" => &USERS[1..],
        "read access" => &["reader", "both", "root"],
        "write access" => &["writer", "both", "root"],
        "read and write access" => &["both", "root"],
        "root" | "root of either API" => &["root"],
        other => panic!("an unknown requirement: {other:?}"),
    };
    users.contains(&user)
}

/// The paths of the JSON gateway below `/v3/`. `RangeStream` and the health service have none.
const JSON_ROUTES: &str = "kv/range kv/put kv/deleterange kv/txn kv/compaction watch lease/grant lease/revoke lease/keepalive \
    lease/timetolive lease/leases cluster/member/list cluster/member/add cluster/member/remove cluster/member/update \
    cluster/member/promote maintenance/status maintenance/alarm maintenance/defragment maintenance/hash maintenance/hashkv \
    maintenance/snapshot maintenance/downgrade maintenance/transfer-leadership lock/lock lock/unlock election/campaign \
    election/proclaim election/leader election/observe election/resign auth/authenticate auth/status auth/enable auth/disable \
    auth/user/get auth/user/list auth/user/add auth/user/delete auth/user/changepw auth/user/grant auth/user/revoke auth/role/get \
    auth/role/list auth/role/add auth/role/delete auth/role/grant auth/role/revoke";

/// The cells of the table in a section of the page, without its head.
pub fn rows(section: &str) -> Vec<Vec<String>> {
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("tools/manual/src/permissions.md");
    let text = std::fs::read_to_string(page).expect("the manual");
    let (_, text) = text.split_once(&format!("\n## {section}\n")).expect("the section");

    let is_row = |line: &&str| line.starts_with('|');
    let rows = text.lines().skip_while(|line| !is_row(line)).take_while(is_row).skip(2);
    rows.map(|line| line.trim_matches('|').split('|').map(|cell| cell.trim().to_owned()).collect()).collect()
}

/// Each call in the table of the v3 API, with its requirement.
pub fn calls() -> Vec<(String, String)> {
    let mut calls = Vec::new();
    for row in rows("The v3 API") {
        calls.extend(row[1].split(", ").map(|name| (name.to_owned(), row[0].clone())));
    }
    calls
}

pub fn json_route(method: Method) -> Option<String> {
    let path =
        JSON_ROUTES.split(' ').find(|path| method_at(path.as_bytes()).expect("a route of the gateway") == method);
    path.map(|path| format!("/v3/{path}"))
}

/// The texts between backquotes in a cell.
pub fn codes(cell: &str) -> impl Iterator<Item = &str> {
    cell.split('`').skip(1).step_by(2)
}

/// A request for a row of the v3 table. `unique` gives locks and elections different names.
pub fn request(row: &str, unique: &str) -> (Method, Value) {
    let key = |name: &str| STANDARD.encode(format!("k/{name}"));
    let leader = json!({"name": key("e"), "key": key("e/1"), "rev": "1"});
    match row {
        "`Range`" => (Method::Range, json!({"key": key("a")})),
        "`RangeStream`" => (Method::RangeStream, json!({"key": key("a")})),
        "`Put`" => (Method::Put, json!({"key": key("a")})),
        "`Put` with `prev_kv`" => (Method::Put, json!({"key": key("a"), "prev_kv": true})),
        "`Put` with `lease`" => (Method::Put, json!({"key": key("a"), "lease": LEASE})),
        "`DeleteRange`" => (Method::DeleteRange, json!({"key": key("none")})),
        "`DeleteRange` with `prev_kv`" => (Method::DeleteRange, json!({"key": key("none"), "prev_kv": true})),
        "`Txn`" => (Method::Txn, json!({})),
        // A future revision, so that nothing is compacted.
        "`Compact`" => (Method::Compact, json!({"revision": "1000000"})),
        "`Watch`" => (Method::Watch, json!({"create_request": {"key": key("a")}})),
        "`LeaseGrant`" => (Method::LeaseGrant, json!({"TTL": "60"})),
        "`LeaseRevoke`" => (Method::LeaseRevoke, json!({"ID": LEASE})),
        "`LeaseKeepAlive`" => (Method::LeaseKeepAlive, json!({"ID": LEASE})),
        "`LeaseTimeToLive`" => (Method::LeaseTimeToLive, json!({"ID": LEASE})),
        "`LeaseTimeToLive` with `keys`" => (Method::LeaseTimeToLive, json!({"ID": LEASE, "keys": true})),
        "`LeaseLeases`" => (Method::LeaseLeases, json!({})),
        "`MemberList`" => (Method::MemberList, json!({})),
        "`MemberAdd`" => (Method::MemberAdd, json!({"peerURLs": ["no URL"]})),
        "`MemberRemove`" => (Method::MemberRemove, json!({"ID": "1"})),
        "`MemberUpdate`" => (Method::MemberUpdate, json!({"ID": "1", "peerURLs": ["http://127.0.0.1:1"]})),
        "`MemberPromote`" => (Method::MemberPromote, json!({"ID": "1"})),
        "`Status`" => (Method::Status, json!({})),
        "`Alarm` with the action `GET`" => (Method::Alarm, json!({})),
        "`Alarm` with another action" => (Method::Alarm, json!({"action": "DEACTIVATE", "alarm": "NOSPACE"})),
        "`Defragment`" => (Method::Defragment, json!({})),
        "`Hash`" => (Method::Hash, json!({})),
        "`HashKV`" => (Method::HashKv, json!({})),
        "`Snapshot`" => (Method::Snapshot, json!({})),
        "`Downgrade`" => (Method::Downgrade, json!({"version": "3.6"})),
        "`MoveLeader`" => (Method::MoveLeader, json!({"targetID": "1"})),
        "`Lock`" => (Method::Lock, json!({"name": key(unique)})),
        "`Unlock`" => (Method::Unlock, json!({"key": key("none")})),
        "`Campaign`" => (Method::Campaign, json!({"name": key(unique)})),
        "`Proclaim`" => (Method::Proclaim, json!({"leader": leader})),
        "`Leader`" => (Method::Leader, json!({"name": key("led")})),
        "`Observe`" => (Method::Observe, json!({"name": key("led")})),
        "`Resign`" => (Method::Resign, json!({"leader": leader})),
        "`Authenticate`" => (Method::Authenticate, json!({"name": "plain", "password": "plain"})),
        "`AuthStatus`" => (Method::AuthStatus, json!({})),
        "`AuthEnable`" => (Method::AuthEnable, json!({})),
        "`AuthDisable`" => (Method::AuthDisable, json!({})),
        "`UserGet`" => (Method::UserGet, json!({"name": "root"})),
        "`UserList`" => (Method::UserList, json!({})),
        "`UserAdd`" => (Method::UserAdd, json!({"name": "new", "password": "new"})),
        "`UserDelete`" => (Method::UserDelete, json!({"name": "none"})),
        "`UserChangePassword`" => (Method::UserChangePassword, json!({"name": "none", "password": "new"})),
        "`UserGrantRole`" => (Method::UserGrantRole, json!({"user": "none", "role": "none"})),
        "`UserRevokeRole`" => (Method::UserRevokeRole, json!({"name": "none", "role": "none"})),
        "`RoleGet`" => (Method::RoleGet, json!({"role": "root"})),
        "`RoleList`" => (Method::RoleList, json!({})),
        "`RoleAdd`" => (Method::RoleAdd, json!({"name": "new"})),
        "`RoleDelete`" => (Method::RoleDelete, json!({"role": "none"})),
        "`RoleGrantPermission`" => (Method::RoleGrantPermission, json!({"name": "none", "perm": {"key": key("a")}})),
        "`RoleRevokePermission`" => (Method::RoleRevokePermission, json!({"role": "none", "key": key("a")})),
        "`grpc.health.v1.Health/Check`" => (Method::HealthCheck, json!({})),
        "`grpc.health.v1.Health/Watch`" => (Method::HealthWatch, json!({})),
        other => panic!("there is no request for the row {other}"),
    }
}

/// Makes a call over gRPC. Returns its status and first response as text.
pub fn call_over_grpc(client: &GrpcClient, method: Method, token: &str, request: &Value) -> String {
    let mut message = Vec::new();
    read(method.messages().0, request.to_string().as_bytes(), &mut message).expect("a request");
    let metadata: Vec<_> = (!token.is_empty()).then_some(("token".to_owned(), token.to_owned())).into_iter().collect();
    let call = client.begin(method.path(), &metadata).expect("a stream");
    call.send(&message, true).expect("the request is sent");
    call.wait(
        PATIENCE,
        |now| !now.responses.is_empty(),
        |now| format!("{:?} {}", now.ended, String::from_utf8_lossy(&now.responses.concat())),
    )
}

/// Sends an HTTP request. Returns the response, or only the first message of an endless response.
fn call_over_http(instance: &Instance, route: &str, authorization: &str, body: &str) -> String {
    let mut stream = TcpStream::connect(("127.0.0.1", instance.client_port)).expect("a connection");
    stream.set_read_timeout(Some(PATIENCE)).expect("a limit");
    let head = [
        format!("{route} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n"),
        if authorization.is_empty() { String::new() } else { format!("Authorization: {authorization}\r\n") },
        format!("Content-Length: {}\r\n\r\n{body}", body.len()),
    ];
    stream.write_all(head.concat().as_bytes()).expect("sent");
    let (mut response, mut part) = (Vec::new(), [0; 4096]);
    while !response.windows(2).any(|end| end == b"}\n") {
        match stream.read(&mut part).expect("a response") {
            0 => break,
            length => response.extend_from_slice(&part[..length]),
        }
    }
    String::from_utf8_lossy(&response).into_owned()
}

/// The part of the response that says that a permission is missing.
pub fn refusal(response: &str) -> Option<&'static str> {
    ["user name is empty", "permission denied"].into_iter().find(|text| response.contains(text))
}

#[test]
fn every_v3_call_requires_the_permission_in_the_manual() {
    let (instance, _server, client) = start(&[]);
    client.add_user("plain").expect("a user");
    client.enable_auth(&[
        ("reader", PermissionType::Read, "k", "l"),
        ("writer", PermissionType::Write, "k", "l"),
        ("both", PermissionType::ReadWrite, "k", "l"),
    ]);
    let log_in =
        || USERS.map(|user| if user.is_empty() { String::new() } else { client.log_in(user, user).expect("a token") });
    let mut tokens = log_in();
    // An election with a leader, for `Leader` and `Observe`.
    let (method, campaign) = request("`Campaign`", "led");
    assert!(refusal(&call_over_grpc(&client, method, &tokens[5], &campaign)).is_none());

    let (mut checked, mut failures) = (Vec::new(), Vec::new());
    for (name, requires) in &calls() {
        let route = json_route(request(name, "").0);
        assert_eq!(route.is_none(), name.contains("RangeStream") || name.contains("grpc.health"), "{name}");
        for route in [None].into_iter().chain(route.as_ref().map(Some)) {
            for (at, user) in USERS.iter().enumerate() {
                if name.contains("Lease") || name.contains("`lease`") {
                    // An earlier request may have revoked the lease.
                    let root = [("token", tokens[5].as_str())];
                    let id = LEASE.parse().expect("a number");
                    let _ = client.call_with(&root, &LeaseRevokeRequest { id });
                    client.call_with(&root, &LeaseGrantRequest { ttl: 60, id }).expect("a lease");
                    client.call_with(&root, &PutRequest { lease: id, ..put_request("k/leased", "") }).expect("a key");
                }
                let unique = format!("{}{user}{}", name.trim_matches('`'), route.is_some());
                let (method, request) = request(name, &unique);
                checked.push(method);
                let response = match route {
                    None => call_over_grpc(&client, method, &tokens[at], &request),
                    Some(route) => {
                        call_over_http(&instance, &format!("POST {route}"), &tokens[at], &request.to_string())
                    }
                };
                let expected = match is_allowed(requires, user) {
                    true => None,
                    false if user.is_empty() => Some("user name is empty"),
                    false => Some("permission denied"),
                };
                if refusal(&response) != expected {
                    failures.push(format!("{name} {route:?} by {user:?}: expected {expected:?}, got {response}"));
                }
                // If the call has disabled auth, enables it again, which makes the old tokens invalid.
                let enable_again = || client.call_empty::<HeadOnly>(Method::AuthEnable, &[]).is_ok();
                if method == Method::AuthDisable && enable_again() {
                    tokens = log_in();
                }
            }
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    let missing: Vec<_> = Method::ALL.iter().filter(|method| !checked.contains(method)).collect();
    assert!(missing.is_empty(), "the manual has no row for {missing:?}");
}
