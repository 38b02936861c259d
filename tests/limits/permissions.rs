//! Users and permissions of the v2 API. Watches end when their user loses the permission.

use ringd_testkit::transport::translates_to_http2;
use ringd_testkit::{Client, Instance, wait_until};

use super::common::{ROOT, proxy_of, send, start_with_users};

pub const ANN: &str = "Authorization: Basic YW5uOnB3";
const BOB: &str = "Authorization: Basic Ym9iOnB3";
pub const WRONG: &str = "Authorization: Basic cm9vdDpubw==";
/// Another header, for requests without credentials.
pub const NOBODY: &str = "X: y";

fn root_request((target, body): (&str, &str)) -> String {
    format!("{target} HTTP/1.1\r\nHost: x\r\n{ROOT}\r\nContent-Length: {}\r\n\r\n{body}", body.len())
}

fn send_as_root(instance: &Instance, target: &str, body: &str) {
    let mut root = instance.connect();
    root.send(root_request((target, body)));
    let response = root.receive();
    assert!(response.status < 300, "{target} {body}: {}", response.head);
}

fn get(credentials: &str, path: &str) -> String {
    format!("GET {path} HTTP/1.1\r\nHost: x\r\n{credentials}\r\n\r\n")
}

/// Begins recursive watches of `/a`, each with credentials and more parameters, and waits until the server has all of
/// them.
fn watch(instance: &Instance, port: u16, watchers: &[(&str, &str)]) -> Vec<Client> {
    let begin = |(credentials, parameters): &(&str, &str)| {
        let mut client = Client::open(port).expect("a connection");
        client.send(get(credentials, &format!("/v2/keys/a?wait=true&recursive=true{parameters}")));
        client
    };
    let clients = watchers.iter().map(begin).collect();
    wait_until("the watches", || instance.metric("etcd_debugging_store_watchers") == watchers.len() as f64);
    clients
}

/// Changes by which ann loses the permission to watch, each with the change that restores it. They don't concern bob.
const CHANGES: &[[(&str, &str); 2]] = &[
    [
        ("PUT /v2/auth/users/ann", r#"{"user":"ann","revoke":["reader"]}"#),
        ("PUT /v2/auth/users/ann", r#"{"user":"ann","grant":["reader"]}"#),
    ],
    [
        ("PUT /v2/auth/roles/reader", r#"{"role":"reader","revoke":{"kv":{"read":["/a*"]}}}"#),
        ("PUT /v2/auth/roles/reader", r#"{"role":"reader","grant":{"kv":{"read":["/a*"]}}}"#),
    ],
    [
        ("PUT /v2/auth/users/ann", r#"{"user":"ann","password":"another"}"#),
        ("PUT /v2/auth/users/ann", r#"{"user":"ann","password":"pw"}"#),
    ],
    [
        ("DELETE /v2/auth/users/ann", ""),
        ("PUT /v2/auth/users/ann", r#"{"user":"ann","password":"pw","roles":["reader"]}"#),
    ],
];

#[test]
fn watches_end_without_events_when_the_permission_is_revoked() {
    if translates_to_http2() {
        return;
    }
    let instance = Instance::new();
    let _server = start_with_users(&instance);
    let (proxy, _proxy_server) = proxy_of(&instance, &[]);
    for role in ["reader", "other"] {
        let permissions = format!(r#"{{"role":"{role}","permissions":{{"kv":{{"read":["/a*"]}}}}}}"#);
        send_as_root(&instance, &format!("PUT /v2/auth/roles/{role}"), &permissions);
    }
    send_as_root(&instance, "PUT /v2/auth/users/ann", r#"{"user":"ann","grant":["reader"]}"#);
    send_as_root(&instance, "PUT /v2/auth/users/bob", r#"{"user":"bob","password":"pw","roles":["other"]}"#);
    let everywhere = CHANGES.iter().map(|change| (instance.client_port, change));
    for (port, [revoke, restore]) in everywhere.chain([(proxy.client_port, &CHANGES[0])]) {
        for event_follows_at_once in [false, true] {
            let mut clients = watch(&instance, port, &[(ANN, ""), (ANN, "&stream=true"), (BOB, "")]);
            let mut bob = clients.pop().expect("three");
            let event = ("PUT /v2/keys/a/secret?value=1", "");
            if event_follows_at_once {
                let mut root = instance.connect();
                root.send([*revoke, event].map(root_request).concat());
                assert!((0..2).all(|_| root.receive().status < 300), "{revoke:?}");
            } else {
                send_as_root(&instance, revoke.0, revoke.1);
            }
            for ann in &mut clients {
                let end =
                    ann.try_receive(false).unwrap_or_else(|error| panic!("{revoke:?}: the watch goes on: {error}"));
                assert_eq!((end.status, &*end.body), (200, &b""[..]), "{revoke:?}");
                ann.send(get(ANN, "/v2/keys/a?wait=true&recursive=true"));
                assert_eq!(ann.receive().status, 401, "{revoke:?}");
            }
            if !event_follows_at_once {
                send_as_root(&instance, event.0, event.1);
            }
            assert_eq!(bob.receive().json()["node"]["key"], "/a/secret", "{revoke:?}");
            send_as_root(&instance, restore.0, restore.1);
        }
    }
}

#[test]
fn watches_of_guests_end_when_auth_is_enabled() {
    let instance = Instance::new();
    let _server = start_with_users(&instance);
    send_as_root(&instance, "DELETE /v2/auth/enable", "");
    let mut clients = watch(&instance, instance.client_port, &[(NOBODY, ""), (NOBODY, "&stream=true")]);
    send_as_root(&instance, "PUT /v2/auth/enable", "");
    for client in &mut clients {
        assert_eq!(client.receive().body, b"");
    }
}

/// The permission for `/sec` covers only the key `/sec`. As in etcd, it also lets users and guests list that directory
/// and create keys in it, and lets guests read and delete it recursively. With `--ringd-strict-permissions`, all of this
/// also needs a permission for `/sec/*`.
#[test]
fn strict_permissions_require_a_permission_for_the_content_of_directories() {
    for is_strict in [false, true] {
        let instance = Instance::with_flags(if is_strict { &["--ringd-strict-permissions"] } else { &[] });
        let _server = start_with_users(&instance);
        let granted = |patterns: &str| format!(r#""kv":{{"read":[{patterns}],"write":[{patterns}]}}"#);
        let role = format!(r#"{{"role":"one","permissions":{{{}}}}}"#, granted(r#""/sec","/file""#));
        send_as_root(&instance, "PUT /v2/auth/roles/one", &role);
        send_as_root(&instance, "PUT /v2/auth/users/ann", r#"{"user":"ann","grant":["one"]}"#);
        let role = format!(r#"{{"role":"guest","grant":{{{}}}}}"#, granted(r#""/sec","/file""#));
        send_as_root(&instance, "PUT /v2/auth/roles/guest", &role);
        let create_keys = || {
            for key in ["sec/a", "sec/b/c", "file"] {
                send_as_root(&instance, &format!("PUT /v2/keys/{key}?value=1"), "");
            }
        };
        let status = |credentials: &str, target: &str| {
            let head = [&format!("{target} HTTP/1.1"), "Host: x", credentials, "Content-Length: 0"];
            send(instance.client_port, &head, b"").status / 100
        };
        let recursive = [
            "GET /v2/keys/sec?recursive=true",
            "GET /v2/keys/sec?recursive=true&quorum=true",
            "HEAD /v2/keys/sec?recursive=true",
            "GET /v2/keys/sec?wait=true&recursive=true&waitIndex=1",
            "DELETE /v2/keys/sec?recursive=true",
        ];
        let direct = ["GET /v2/keys/sec", "GET /v2/keys/sec?quorum=true", "POST /v2/keys/sec?value=1"];
        for (credentials, may_recurse) in [(NOBODY, !is_strict), (ANN, false)] {
            for (targets, is_permitted) in [(&direct[..], !is_strict), (&recursive[..], may_recurse)] {
                create_keys();
                for target in targets {
                    let expected = if is_permitted { 2 } else { 4 };
                    assert_eq!(status(credentials, target), expected, "{target} by {credentials}, strict: {is_strict}");
                }
            }
            for target in ["GET /v2/keys/file", "PUT /v2/keys/file?value=2", "GET /v2/keys/file?wait=true&waitIndex=1"]
            {
                assert_eq!(status(credentials, target), 2, "{target} by {credentials}, strict: {is_strict}");
            }
        }
        if is_strict {
            for role in ["one", "guest"] {
                let more = format!(r#"{{"role":"{role}","grant":{{{}}}}}"#, granted(r#""/sec/*""#));
                send_as_root(&instance, &format!("PUT /v2/auth/roles/{role}"), &more);
            }
            for credentials in [NOBODY, ANN] {
                for target in direct.iter().chain(&recursive) {
                    create_keys();
                    assert_eq!(status(credentials, target), 2, "{target} by {credentials}, with all permissions");
                }
            }
        }
    }
}

#[test]
fn only_root_changes_the_log_level() {
    let instance = Instance::new();
    let _server = start_with_users(&instance);
    let body = r#"{"Level":"INFO"}"#;
    let length = format!("Content-Length: {}", body.len());
    for (credentials, status) in [(NOBODY, 401), (ANN, 401), (WRONG, 401), (ROOT, 204)] {
        let head = ["PUT /config/local/log HTTP/1.1", "Host: x", credentials, &length];
        assert_eq!(send(instance.client_port, &head, body.as_bytes()).status, status, "{credentials}");
    }
}
