//! `ETCD_ROOT_PASSWORD`, a variable for containers: the first request already needs the password.

use std::process::Command;

use base64::Engine as _;
use ringd_storage::payload::FormatLevel;
use ringd_testkit::cluster::Cluster;
use ringd_testkit::{Client, HttpResponse, Instance, Server, wait_for, wait_until};
use serde_json::{Value, json};

/// Starts a member with this root password and waits until it is ready.
fn start(instance: &Instance, password: &str) -> Server {
    let server = spawn(instance.command(), password);
    wait_until_ready(instance, &server);
    server
}

fn spawn(mut command: Command, password: &str) -> Server {
    command.env("ETCD_ROOT_PASSWORD", password);
    Server::spawn(command)
}

fn wait_until_ready(instance: &Instance, server: &Server) {
    wait_until("the member to be ready", || {
        assert!(!server.has_exited(), "{}", server.stderr());
        send(instance, "GET", "/readyz", None).is_some_and(|response| response.status == 200)
    });
}

/// Sends a request, as root if there is a password.
fn send(instance: &Instance, method: &str, target: &str, password: Option<&str>) -> Option<HttpResponse> {
    let mut client = Client::open(instance.client_port).ok()?;
    let credentials = password.map_or(String::new(), |password| {
        let encoded = base64::engine::general_purpose::STANDARD.encode(format!("root:{password}"));
        format!("Authorization: Basic {encoded}\r\n")
    });
    client.try_send(format!("{method} {target} HTTP/1.1\r\nHost: x\r\n{credentials}\r\n")).ok()?;
    client.try_receive(false).ok()
}

/// The statuses of a write without a password and as root.
fn statuses(instance: &Instance, password: &str) -> (u16, u16) {
    let put = |password| send(instance, "PUT", "/v2/keys/a?value=1", password).expect("a response").status;
    (put(None), put(Some(password)))
}

/// Sends JSON, with a value for `Authorization` unless that is empty.
fn send_json(instance: &Instance, target: &str, authorization: &str, body: &Value) -> HttpResponse {
    let header = if authorization.is_empty() { String::new() } else { format!("Authorization: {authorization}\r\n") };
    let (mut client, body) = (instance.connect(), body.to_string());
    let head = format!("{target} HTTP/1.1\r\nHost: x\r\nContent-Type: application/json\r\n{header}");
    client.send(format!("{head}Content-Length: {}\r\n\r\n{body}", body.len()));
    client.receive()
}

/// A token of root for the v3 API.
fn log_in(instance: &Instance, password: &str) -> Option<String> {
    let response =
        send_json(instance, "POST /v3/auth/authenticate", "", &json!({"name": "root", "password": password}));
    response.json()["token"].as_str().map(str::to_owned)
}

/// Whether the v2 API and the v3 API accept a password. The login comes first, because it waits for earlier writes.
fn accepted(instance: &Instance, password: &str) -> (bool, bool) {
    let in_v3 = log_in(instance, password).is_some();
    (send(instance, "GET", "/v2/keys/", Some(password)).expect("a response").status == 200, in_v3)
}

/// Sets the password of root through the v2 API, without a login if `old` is empty.
fn change_in_v2(instance: &Instance, old: &str, new: &str) {
    let encoded = base64::engine::general_purpose::STANDARD.encode(format!("root:{old}"));
    let login = if old.is_empty() { String::new() } else { format!("Basic {encoded}") };
    let response = send_json(instance, "PUT /v2/auth/users/root", &login, &json!({"user": "root", "password": new}));
    assert!(response.status < 300, "{}", response.text());
}

fn call_v3(instance: &Instance, path: &str, token: &str, request: &Value) {
    let response = send_json(instance, &format!("POST /v3/auth/{path}"), token, request);
    assert_eq!(response.status, 200, "{}", response.text());
}

fn change_in_v3(instance: &Instance, token: &str, new: &str) {
    call_v3(instance, "user/changepw", token, &json!({"name": "root", "password": new}));
}

#[test]
fn the_root_password_applies_to_the_first_request() {
    let instance = Instance::new();
    let server = spawn(instance.command(), "s3cret");
    let first = wait_for("the first response", || {
        assert!(!server.has_exited(), "{}", server.stderr());
        send(&instance, "GET", "/v2/keys/", None)
    });
    assert_eq!(first.status, 401, "{}", server.stderr());
    assert_eq!(statuses(&instance, "s3cret"), (401, 201));
    assert_eq!(statuses(&instance, "other"), (401, 401));
    assert_eq!(send(&instance, "GET", "/health", None).expect("a response").status, 200, "needs no password");
    let log = server.stderr();
    assert!(log.contains("auth is on") && !log.contains("s3cret"), "{log}");
    server.kill();

    // Another value of the variable doesn't change the stored password, and causes a warning.
    let server = start(&instance, "another");
    assert_eq!((statuses(&instance, "another"), statuses(&instance, "s3cret")), ((401, 401), (401, 200)));
    let log = server.stderr();
    assert!(log.contains("another password than ETCD_ROOT_PASSWORD"), "{log}");
}

#[test]
fn a_root_password_enables_auth_for_existing_data_at_each_start() {
    let instance = Instance::new();
    let server = instance.start();
    assert_eq!(send(&instance, "PUT", "/v2/keys/a?value=1", None).expect("a response").status, 201);
    server.kill();
    let server = start(&instance, "s3cret");
    assert_eq!(statuses(&instance, "s3cret"), (401, 200));
    assert_eq!(send(&instance, "DELETE", "/v2/auth/enable", Some("s3cret")).expect("a response").status, 200);
    assert_eq!(statuses(&instance, "s3cret").0, 200, "root can disable auth until the next start");
    server.kill();
    let _server = start(&instance, "s3cret");
    assert_eq!(statuses(&instance, "s3cret"), (401, 200));
}

#[test]
fn three_members_can_have_the_same_root_password() {
    let mut cluster = Cluster::new(3, &[]);
    for member in 0..3 {
        let mut command = cluster.command(member, &cluster.initial(&[0, 1, 2]));
        command.env("ETCD_ROOT_PASSWORD", "s3cret");
        cluster.spawn_command(member, command);
    }
    let (instances, servers) = (&cluster.nodes, [0, 1, 2].map(|member| cluster.server(member)));
    for (instance, server) in instances.iter().zip(servers) {
        wait_until_ready(instance, server);
        let (guest, root) = statuses(instance, "s3cret");
        assert!(guest == 401 && matches!(root, 200 | 201), "{guest} {root}: {}", server.stderr());
        assert!(!server.stderr().contains("another password"), "{}", server.stderr());
    }

    // Root is one account, whichever member has created it.
    servers[0].wait_for_log(&format!("all members support format level {}", FormatLevel::CURRENT));
    let has_only = |new: &str, old: &str| {
        for instance in instances {
            assert_eq!((accepted(instance, new), accepted(instance, old)), ((true, true), (false, false)));
        }
    };
    let token = log_in(&instances[0], "s3cret").expect("a token");
    change_in_v2(&instances[0], "s3cret", "second");
    has_only("second", "s3cret");
    assert_eq!(send_json(&instances[0], "POST /v3/auth/user/list", &token, &json!({})).status, 401);
    change_in_v3(&instances[1], &log_in(&instances[1], "second").expect("a token"), "third");
    has_only("third", "second");
}

#[test]
fn separate_roots_become_one_account_only_with_the_password_of_the_variable() {
    let instance = Instance::new();
    let server = instance.start();
    change_in_v2(&instance, "", "s3cret");
    call_v3(&instance, "user/add", "", &json!({"name": "root", "password": "s3cret"}));
    change_in_v3(&instance, "", "other");
    server.kill();

    let server = start(&instance, "s3cret");
    assert_eq!((accepted(&instance, "s3cret"), accepted(&instance, "other")), ((true, false), (false, true)));
    change_in_v3(&instance, &log_in(&instance, "other").expect("a token"), "s3cret");
    server.kill();

    let server = start(&instance, "s3cret");
    change_in_v2(&instance, "s3cret", "new");
    server.kill();
    let _server = start(&instance, "s3cret");
    assert_eq!((accepted(&instance, "new"), accepted(&instance, "s3cret")), ((true, true), (false, false)));
}

#[test]
fn a_change_without_a_login_does_not_reach_the_api_with_auth() {
    let instance = Instance::new();
    let server = start(&instance, "s3cret");
    assert_eq!(send(&instance, "DELETE", "/v2/auth/enable", Some("s3cret")).expect("a response").status, 200);
    change_in_v2(&instance, "", "taken");
    assert!(log_in(&instance, "taken").is_none() && log_in(&instance, "s3cret").is_some());
    server.wait_for_log("the password of root has changed in only one API");

    let instance = Instance::new();
    let _server = start(&instance, "s3cret");
    call_v3(&instance, "disable", &log_in(&instance, "s3cret").expect("a token"), &json!({}));
    change_in_v3(&instance, "", "taken");
    assert!(!accepted(&instance, "taken").0 && accepted(&instance, "s3cret").0);
}

#[test]
fn a_proxy_with_a_root_password_does_not_start() {
    let instance = Instance::new();
    let mut command = instance.command();
    command.args(["--proxy", "on"]);
    let mut server = spawn(command, "s3cret");
    assert_eq!(server.wait_for_exit().code(), Some(1));
    assert!(server.stderr().contains("a proxy has no users"), "{}", server.stderr());
}
