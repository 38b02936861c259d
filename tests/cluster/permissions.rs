//! Users, tokens and permissions, as all members apply them.

use ringd_messages::v3::*;
use ringd_testkit::cluster::{Cluster, others};
use ringd_testkit::grpc::GrpcClient;
use ringd_testkit::v3::{put_request, range_request, watch_request};
use ringd_testkit::{Client, PATIENCE, wait_until};

// Credentials of `root:pw` and `ann:pw`.
const ROOT: &str = "Authorization: Basic cm9vdDpwdw==";

const ANN: &str = "Authorization: Basic YW5uOnB3";
/// A header without meaning, for requests without credentials.
const GUEST: &str = "X: y";
/// Revokes all permissions of ann.
const REVOKE: (&str, &str) = ("PUT /v2/auth/users/ann", r#"{"user":"ann","revoke":["reader"]}"#);

/// Sends a request to a member without waiting for the response.
fn send(cluster: &Cluster, member: usize, credentials: &str, target: &str, body: &str) -> Client {
    let mut client = Client::connect(cluster.nodes[member].address(), PATIENCE).expect("a connection");
    let length = body.len();
    client.send(format!("{target} HTTP/1.1\r\nHost: x\r\n{credentials}\r\nContent-Length: {length}\r\n\r\n{body}"));
    client
}

fn status(cluster: &Cluster, member: usize, credentials: &str, target: &str) -> u16 {
    send(cluster, member, credentials, target, "").receive().status
}

fn send_as_root(cluster: &Cluster, member: usize, (target, body): (&str, &str)) {
    let status = send(cluster, member, ROOT, target, body).receive().status;
    assert!(status < 300, "{target} {body}: {status}");
}

/// Enables auth. Ann may read `/a`, the keys below it, and `/b`. Guests may do nothing.
fn enable_auth(cluster: &Cluster) {
    for request in [
        ("PUT /v2/auth/users/root", r#"{"user":"root","password":"pw"}"#),
        ("PUT /v2/auth/roles/reader", r#"{"role":"reader","permissions":{"kv":{"read":["/a","/a/*","/b"]}}}"#),
        ("PUT /v2/auth/users/ann", r#"{"user":"ann","password":"pw","roles":["reader"]}"#),
        ("PUT /v2/auth/enable", ""),
        ("PUT /v2/auth/roles/guest", r#"{"role":"guest","revoke":{"kv":{"read":["/*"],"write":["/*"]}}}"#),
    ] {
        send_as_root(cluster, 0, request);
    }
}

#[test]
fn revoking_a_permission_at_one_member_ends_watches_at_all_members() {
    let cluster = Cluster::new(3, &["--ringd-strict-permissions"]).started();
    enable_auth(&cluster);
    send_as_root(&cluster, 0, ("PUT /v2/keys/b/c?value=1", ""));
    let mut watchers: Vec<Client> = (0..3)
        .map(|member| {
            wait_until("the member to apply the changes", || {
                status(&cluster, member, ANN, "GET /v2/keys/b/c") == 401
                    && status(&cluster, member, ROOT, "GET /v2/keys/b/c") == 200
            });
            assert_eq!(status(&cluster, member, ANN, "GET /v2/keys/b"), 401, "`/b` is a directory, m{member}");
            send(&cluster, member, ANN, "GET /v2/keys/a?wait=true&recursive=true&stream=true", "")
        })
        .collect();
    wait_until("the watches", || (0..3).all(|member| cluster.metric(member, "etcd_debugging_store_watchers") == 1.0));
    send_as_root(&cluster, 0, REVOKE);
    for (member, watcher) in watchers.iter_mut().enumerate() {
        let end = watcher.try_receive(false).unwrap_or_else(|error| panic!("the watch at m{member} goes on: {error}"));
        assert_eq!(end.body, b"", "m{member}");
    }
}

/// A disconnected member doesn't know that a permission was revoked, so it accepts a linearizable read. When it has the
/// result, it must check the permission again.
#[test]
fn a_linearizable_read_checks_permissions_as_of_its_result() {
    let cluster = Cluster::new(3, &[]).with_network().started();
    let leader = cluster.leader();
    enable_auth(&cluster);
    let [away, other] = others(leader);
    let secret = "GET /v2/keys/a/secret";
    wait_until("the member to apply the changes", || {
        status(&cluster, away, ANN, secret) == 404 && status(&cluster, away, GUEST, secret) == 401
    });
    let pairs = [(away, leader), (leader, away), (away, other), (other, away)];
    pairs.iter().for_each(|&(from, to)| cluster.net.disconnect(from, to));
    send_as_root(&cluster, leader, REVOKE);
    send_as_root(&cluster, leader, ("PUT /v2/keys/a/secret?value=1", ""));
    let mut ann = send(&cluster, away, ANN, "GET /v2/keys/a/secret?quorum=true", "");
    assert_eq!(
        status(&cluster, away, ANN, secret),
        404,
        "the disconnected member knows neither the key nor the revocation"
    );
    pairs.iter().for_each(|&(from, to)| cluster.net.reconnect(from, to));
    let response = ann.receive();
    assert_eq!(response.status, 401, "{}", response.text());
}

/// A member that doesn't know a token, user or permission yet waits for the changes that were made before the call.
#[test]
fn tokens_and_permissions_are_valid_at_all_members_at_once() {
    let cluster = Cluster::new(3, &[]).started();
    let clients: Vec<GrpcClient> = (0..3).map(|member| cluster.grpc(member)).collect();
    clients[0].enable_auth(&[("ann", PermissionType::ReadWrite, "a", "b")]);
    let root = clients[1].log_in("root", "root").expect("a token");
    let root = [("token", root.as_str())];
    for round in 0..9 {
        let [first, second, third] = [0, 1, 2].map(|step| &clients[(round + step) % 3]);
        let user = format!("user{round}");
        let add = AuthUserAddRequest { name: user.clone(), password: "pw".to_owned(), ..Default::default() };
        first.call_with(&root, &add).expect("a user");
        let token = second.log_in(&user, "pw").expect("a token");
        let token = [("token", token.as_str())];
        let refused = third.call_with(&token, &put_request("a", "1")).expect_err("no permission");
        assert_eq!(refused.code, "PERMISSION_DENIED");
        let grant = AuthUserGrantRoleRequest { user: user.clone(), role: "ann".to_owned() };
        first.call_with(&root, &grant).expect("a role");
        second.call_with(&token, &put_request("a", "1")).expect("a permission");
        third.call_with(&token, &range_request("a", "b")).expect("a permission");

        // Each call uses a new token from another member.
        let latest = second.log_in(&user, "pw").expect("a token");
        let latest = [("token", latest.as_str())];
        let lease = third.call_with(&latest, &LeaseGrantRequest { ttl: 60, id: 0 }).expect("a lease").id;
        first.call_with(&latest, &PutRequest { lease, ..put_request("a", "") }).expect("a key of the lease");
        let latest = first.log_in(&user, "pw").expect("a token");
        let renewed = third.call_with(&[("token", &latest)], &LeaseKeepAliveRequest { id: lease });
        assert_eq!(renewed.expect("a renewal").ttl, 60);
        let latest = second.log_in(&user, "pw").expect("a token");
        third.call_empty::<LeaseLeasesResponse>(Method::LeaseLeases, &[("token", &latest)]).expect("a list");
        let latest = first.log_in(&user, "pw").expect("a token");
        let watch =
            third.watch(&[("token", &latest)], WatchCreateRequest { start_revision: 1, ..watch_request("a", "b") });
        assert_eq!(watch.event_values(1).first().map(String::as_str), Some("1"));

        second.call_with(&root, &AuthUserDeleteRequest { name: user }).expect("the user is deleted");
        let refused = first.call_with(&token, &range_request("a", "b")).expect_err("the token is invalid");
        assert_eq!(refused.message, "etcdserver: invalid auth token");
        watch.find_response(|response| response.canceled);
    }
}
