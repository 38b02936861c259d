//! The history of keys over the API: `/history`, `/history/at`, and `log`, `show` and `restore` of `ringctl`.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::process::{Command, Stdio};
use std::thread;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ringd_messages::v3::{DeleteRangeRequest, PutRequest};
use ringd_testkit::cluster::Cluster;
use ringd_testkit::grpc::GrpcClient;
use ringd_testkit::v3::put_request;
use ringd_testkit::{Client, Instance, PATIENCE, connect_from, wait_until};
use serde_json::{Value, json};

use super::common::{ProcessGroup, RINGCTL, all_text, ask, history, lines, ringctl, ringctl_with, strings, text};

/// Connects from another loopback address. Without a login, the server takes each client address for another user.
fn connect_as_other_user(instance: &Instance, address: [u8; 4]) -> Client {
    let mut client = instance.connect();
    client.stream = connect_from(address, instance.client_port).expect("a connection");
    client.stream.set_read_timeout(Some(PATIENCE)).expect("a time limit");
    client
}

fn basic(login: &str) -> String {
    format!("Authorization: Basic {}\r\n", STANDARD.encode(login))
}

#[test]
fn changes_of_both_apis_are_found() {
    let instance = Instance::new();
    let _server = instance.start();
    let v3 = instance.grpc();
    let write = |method: &str, path: &str, form: &str| {
        let response = instance.request(method, path, form);
        assert!(response.status < 300, "{method} {path}: {response:?}");
        response.etcd_index()
    };
    let first = write("PUT", "/v2/keys/registry/a", "value=1");
    write("PUT", "/v2/keys/registry/b", "value=x");
    write("PUT", "/v2/keys/registry/a", "value=2");
    let last = write("DELETE", "/v2/keys/registry?recursive=true", "");
    for value in ["3", "4"] {
        v3.call(&put_request("/registry/a", value)).expect("a put");
    }
    v3.call(&put_request("/registry/ab", "5")).expect("a put");
    // The newest change comes first. The key exists in both APIs.
    let (found, end) = history(&instance, "/history?key=/registry/a");
    assert_eq!(strings(&found, "action"), ["put", "put", "delete", "set", "set"], "{found:?}");
    let apis: Vec<&Value> = found.iter().map(|change| &change["api"]).collect();
    assert_eq!(apis, [3, 3, 2, 2, 2]);
    assert_eq!((&found[0]["value"], &found[0]["prevValue"]), (&json!("4"), &json!("3")));
    assert_eq!((&found[2]["directory"], &found[2]["prevValue"]), (&json!("/registry"), &json!("2")));
    assert_eq!((&found[4]["index"], &found[4]["client"]), (&json!(first), &json!("127.0.0.1")));
    assert_eq!((&end["begin"]["raft"], &end["next"], &end["apis"]), (&json!(0), &Value::Null, &json!([2, 3])));
    // Selections.
    for (parameters, expected) in [
        ("key=/registry/a&api=2".to_owned(), vec!["", "2", "1"]),
        ("key=/registry/a&api=3".to_owned(), vec!["4", "3"]),
        ("key=/registry&prefix=true&api=3".to_owned(), vec!["5", "4", "3"]),
        ("key=/registry&prefix=true&api=2".to_owned(), vec!["", "2", "x", "1"]),
        (format!("key=/registry/a&api=2&to={first}"), vec!["1"]),
        (format!("key=/registry/a&api=2&from={last}"), vec![""]),
        ("key=/registry/a&from=rev:3".to_owned(), vec!["4"]),
        ("key=/registry/a&to=1h".to_owned(), vec![]),
        ("key=/registry/a&from=1h&api=3".to_owned(), vec!["4", "3"]),
        ("key=/registry/a&user=nobody".to_owned(), vec![]),
    ] {
        let (found, _) = history(&instance, &format!("/history?{parameters}"));
        assert_eq!(strings(&found, "value"), expected, "{parameters}");
    }
    // Pages have no gaps and no repetitions.
    let (all, _) = history(&instance, "/history?key=&prefix=true");
    let (mut pages, mut next) = (Vec::new(), String::new());
    loop {
        let (found, end) = history(&instance, &format!("/history?key=&prefix=true&limit=2{next}"));
        assert!(found.len() <= 2);
        pages.extend(found);
        let Some(cursor) = end["next"].as_str() else { break };
        next = format!("&continue={cursor}");
    }
    assert_eq!(pages, all);
    assert!(all.len() >= 7);
    // Earlier states.
    let (found, end) = history(&instance, &format!("/history/at?key=/registry/a&at={first}"));
    assert_eq!(strings(&found, "value"), ["1"]);
    assert_eq!(end["at"]["index"], first);
    let (found, _) = history(&instance, "/history/at?key=/registry/a&at=rev:2");
    assert_eq!((found.len(), &found[0]["api"], &found[0]["value"]), (1, &json!(3), &json!("3")));
    let (found, _) = history(&instance, &format!("/history/at?key=/none&at={last}"));
    assert_eq!(found, [] as [Value; 0]);
    let target = format!("/history/at?key=/registry&prefix=true&at={}&limit=2", last - 1);
    let (found, end) = history(&instance, &target);
    assert_eq!(strings(&found, "key"), ["/registry", "/registry/a"]);
    let (found, end) = history(&instance, &format!("{target}&continue={}", end["next"].as_str().expect("a cursor")));
    assert_eq!((strings(&found, "key"), &end["next"]), (vec!["/registry/b"], &Value::Null));
}

#[test]
fn values_can_have_any_bytes_and_sizes() {
    let instance = Instance::new();
    let _server = instance.start();
    let v3 = instance.grpc();
    let (key, long) = (b"a\0\xff\n".to_vec(), "ü".repeat(1000));
    for value in [b"\xff\x00".to_vec(), b"\"\\\n\x1b[31m</script>".to_vec(), long.clone().into_bytes(), Vec::new()] {
        v3.call(&PutRequest { key: key.clone(), value, ..PutRequest::default() }).expect("a put");
    }
    let (found, _) = history(&instance, "/history?key=a%00%ff%0a");
    assert_eq!(found.len(), 4);
    assert!(found.iter().all(|change| change["keyBase64"] == STANDARD.encode(&key) && change["key"].is_null()));
    assert_eq!((&found[0]["value"], &found[0]["valueBytes"]), (&json!(""), &json!(0)));
    assert_eq!((&found[1]["value"], &found[1]["valueBytes"]), (&json!("ü".repeat(128)), &json!(2000)));
    assert_eq!(found[2]["value"], "\"\\\n\x1b[31m</script>");
    assert_eq!((&found[3]["valueBase64"], &found[3]["value"]), (&json!("/wA="), &Value::Null));
    let (found, _) = history(&instance, "/history/at?key=a%00%ff%0a&at=rev:4");
    assert_eq!(found[0]["value"], long, "the whole value");
    for (target, expected) in [
        ("/history", "key is missing"),
        ("/history?key=a&from=never", "from: expected an index"),
        ("/history/at?key=a&at=rev:99", "this moment is later than the log"),
        ("/history/at?key=a", "at is missing"),
    ] {
        let response = ask(instance.address(), target, "");
        let error = response.json()["error"].as_str().expect("an error").to_owned();
        assert!(response.status == 400 && error.contains(expected), "{target}: {response:?}");
    }
    // DNS rebinding.
    let response = instance.request("GET", "/history?key=a", "");
    assert_eq!(response.status, 421, "the host name is x: {response:?}");
    let error = response.json()["error"].as_str().expect("an error").to_owned();
    assert!(error.contains("instead of \"x\", or add the name to --advertise-client-urls"), "{error}");
    assert_eq!(instance.request("PUT", "/history?key=a", "").status, 405);
}

/// Receives lines of a response that doesn't end.
pub struct Lines {
    client: Client,
    pending: Vec<u8>,
}

impl Lines {
    pub fn begin(address: SocketAddr, target: &str, headers: &str) -> Self {
        let mut client = Client::connect(address, PATIENCE).expect("a connection");
        client.send(format!("GET {target} HTTP/1.0\r\nHost: localhost\r\n{headers}\r\n"));
        let head = client.receive_head().expect("a response");
        assert_eq!(head.status, 200, "{head:?}");
        Self { client, pending: Vec::new() }
    }

    /// The next line, or `None` at the end of the response.
    pub fn next(&mut self) -> Option<Value> {
        loop {
            if let Some(end) = self.pending.iter().position(|byte| *byte == b'\n') {
                let line: Vec<u8> = self.pending.drain(..=end).collect();
                return Some(serde_json::from_slice(&line).expect("JSON"));
            }
            let mut received = self.client.take_buffer();
            if received.is_empty() {
                let is_closed = self.client.is_closed();
                received = self.client.take_buffer();
                assert!(is_closed || !received.is_empty(), "the server sends nothing");
                if is_closed && received.is_empty() {
                    return None;
                }
            }
            self.pending.extend(received);
        }
    }
}

#[test]
fn new_changes_are_followed() {
    let instance = Instance::with_flags(&["--snapshot-count=50"]);
    let _server = instance.start();
    instance.request("PUT", "/v2/keys/a", "value=0");
    let mut follower = Lines::begin(instance.address(), "/history?key=/a&follow=true", "");
    assert_eq!(follower.next().expect("a change")["value"], "0");
    assert_eq!(follower.next().expect("the end of the past")["end"], true);
    for value in 1..=200 {
        instance.request("PUT", "/v2/keys/other", "value=x");
        instance.request("PUT", "/v2/keys/a", &format!("value={value}"));
        // Another search doesn't interrupt the first one.
        if value == 100 {
            assert_eq!(history(&instance, "/history?key=/a&limit=1").0[0]["value"], "100");
        }
    }
    for value in 1..=200 {
        assert_eq!(follower.next().expect("a change")["value"], value.to_string());
    }
}

#[test]
fn a_log_is_followed_beyond_the_loss_of_a_member() {
    let mut cluster = Cluster::new(3, &[]).started();
    cluster.move_leader(1);
    let endpoints = cluster.nodes.iter().map(|node| format!("http://{}", node.address())).collect::<Vec<_>>().join(",");
    let write = |cluster: &Cluster, values: std::ops::Range<u32>| {
        let v3 = cluster.nodes[1].grpc();
        for value in values {
            let written = cluster.request(1, "PUT", "/v2/keys/a", &format!("value={value}"));
            assert!(written.status < 300, "{written:?}");
            v3.call(&put_request("/a", &value.to_string())).expect("a put");
        }
    };
    write(&cluster, 0..5);
    // ringctl begins with the first endpoint, whose member is killed below.
    let mut followers = [("2", "-o", "--no-sync"), ("3", "-w", "--debug=false")].map(|(api, format, other)| {
        let mut command = Command::new(&*RINGCTL);
        command.env("ETCDCTL_API", api).env_remove("ETCDCTL_ENDPOINTS").stdout(Stdio::piped());
        command.args([other, "--endpoints", &endpoints, format, "json", "log", "/a", "-f", "-n", "3"]);
        let mut follower = ProcessGroup::spawn(&mut command);
        let lines = BufReader::new(follower.0.stdout.take().expect("a pipe")).lines();
        (follower, lines)
    });
    let mut expect = |values: std::ops::Range<u32>| {
        for value in values {
            for (_, lines) in &mut followers {
                let line = lines.next().expect("a line").expect("a text");
                let change: Value = serde_json::from_str(&line).expect("JSON");
                assert_eq!(change["value"], value.to_string(), "each change once: {line}");
            }
        }
    };
    expect(2..5);
    write(&cluster, 5..10);
    expect(5..10);
    cluster.kill(0);
    write(&cluster, 10..20);
    expect(10..20);
    write(&cluster, 20..25);
    expect(20..25);
}

#[test]
fn a_log_is_followed_although_the_first_connection_is_lost_early() {
    /// The server sends the past changes in parts of 32 KiB. Each change has about 700 bytes.
    const CHANGES: usize = 150;
    /// The first connection ends within the second part.
    const FIRST_BYTES: u64 = 50_000;
    let instance = Instance::new();
    let _server = instance.start();
    let write = |n: usize| {
        let value = format!("{n}{}", "x".repeat(300));
        assert!(instance.request("PUT", "/v2/keys/a", &format!("value={value}")).status < 300);
    };
    (0..CHANGES).for_each(write);
    let listener = TcpListener::bind(("127.0.0.1", 0)).expect("a port");
    let endpoint = format!("http://{}", listener.local_addr().expect("an address"));
    let server = instance.address();
    thread::spawn(move || {
        for (number, client) in listener.incoming().flatten().enumerate() {
            let limit = if number == 0 { FIRST_BYTES } else { u64::MAX };
            let server = TcpStream::connect(server).expect("a connection");
            let (mut from_client, mut to_server) =
                (client.try_clone().expect("a socket"), server.try_clone().expect("a socket"));
            thread::spawn(move || std::io::copy(&mut from_client, &mut to_server));
            thread::spawn(move || {
                std::io::copy(&mut (&server).take(limit), &mut &client).ok();
                client.shutdown(Shutdown::Both).ok();
            });
        }
    });
    let mut command = Command::new(&*RINGCTL);
    command.env("ETCDCTL_API", "2").env_remove("ETCDCTL_ENDPOINTS").stdout(Stdio::piped());
    command.args(["--no-sync", "--endpoints", &endpoint, "-o", "json", "log", "/a", "-f"]);
    let mut follower = ProcessGroup::spawn(&mut command);
    let mut lines = BufReader::new(follower.0.stdout.take().expect("a pipe")).lines();
    let mut expect = |n: usize| {
        let line = lines.next().expect("a line").expect("a text");
        let change: Value = serde_json::from_str(&line).expect("JSON");
        assert!(change["value"].as_str().is_some_and(|value| value.trim_end_matches('x') == n.to_string()), "{n}");
    };
    (0..CHANGES).for_each(&mut expect);
    write(CHANGES);
    expect(CHANGES);
}

#[test]
fn searches_of_clients_that_have_left_end() {
    let instance = Instance::new();
    let _server = instance.start();
    let target = "/history?key=a&follow=true";
    let begin = || Lines::begin(instance.address(), target, "");
    let mut open: Vec<Lines> = (0..8).map(|_| begin()).collect();
    assert!(open.iter_mut().all(|lines| lines.next().is_some()));
    let refused = ask(instance.address(), target, "");
    assert!(refused.status == 429 && refused.text().contains("8 searches"), "{refused:?}");
    let mut other = connect_as_other_user(&instance, [127, 0, 0, 2]);
    other.send("GET /history?key=a HTTP/1.1\r\nHost: localhost\r\n\r\n");
    assert_eq!(other.receive().status, 200);
    drop(open);
    wait_until("the end of the searches", || ask(instance.address(), "/history?key=a", "").status == 200);
}

#[test]
fn searches_of_several_users_run_at_the_same_time() {
    let instance = Instance::with_flags(&["--snapshot-count=100"]);
    let _server = instance.start();
    let mut client = instance.connect();
    for value in 0..500 {
        assert!(client.request("PUT", &format!("/v2/keys/k/{}", value % 5), &format!("value={value}")).status < 300);
    }
    let search = |user: u8| {
        let mut client = connect_as_other_user(&instance, [127, 0, 0, 10 + user]);
        client.send(format!("GET /history?key=/k/{}&limit=1000 HTTP/1.1\r\nHost: localhost\r\n\r\n", user % 5));
        let found = lines(&client.receive());
        let values: Vec<usize> = found.iter().filter_map(|line| line["value"].as_str()?.parse().ok()).collect();
        let expected: Vec<usize> = (0..500).rev().filter(|value| value % 5 == usize::from(user) % 5).collect();
        assert_eq!(values, expected, "user {user}");
    };
    thread::scope(|scope| (0..10).for_each(|user| drop(scope.spawn(move || search(user)))));
}

#[test]
fn only_permitted_users_see_changes_and_only_root_sees_who_made_them() {
    let instance = Instance::new();
    let _server = instance.start();
    for args in [
        &["user", "add", "root:pw"][..],
        &["role", "add", "reader"],
        &["role", "grant", "reader", "--path", "/app/*", "--read"],
        &["user", "add", "ann:pw"],
        &["user", "grant", "ann", "--roles", "reader"],
        &["user", "add", "bob:pw"],
        &["set", "/app/a", "1"],
        &["set", "/secret", "2"],
        &["auth", "enable"],
        &["--username", "root:pw", "role", "revoke", "guest", "--path", "/*", "--readwrite"],
    ] {
        ringctl_with(&instance, "2", args);
    }
    for args in [
        &["user", "add", "root:pw3"][..],
        &["user", "grant-role", "root", "root"],
        &["role", "add", "reader"],
        &["role", "grant-permission", "reader", "read", "/app/", "/app0"],
        &["user", "add", "cid:pw3"],
        &["user", "grant-role", "cid", "reader"],
        &["put", "/app/a", "3"],
        &["put", "/secret", "4"],
        &["--user", "root:pw", "auth", "enable"],
    ] {
        ringctl_with(&instance, "3", args);
    }
    let token = |user: &str| {
        let body = json!({"name": user, "password": "pw3"}).to_string();
        let response = instance.connect().post_json("/v3/auth/authenticate", &body).expect("a response").json();
        format!("Grpc-Metadata-Token: {}\r\n", response["token"].as_str().expect("a token"))
    };
    let (v2_root, v3_root) = (basic("root:pw"), token("root"));
    for (target, headers, expected) in [
        ("key=/app/a", String::new(), Err(401)),
        ("key=/app/a", basic("ann:wrong"), Err(401)),
        ("key=/app/a", "Authorization: Bearer none\r\n".to_owned(), Err(401)),
        ("key=/app/a", basic("bob:pw"), Err(403)),
        ("key=/app/a", basic("ann:pw"), Ok((vec!["1"], false))),
        ("key=/app/&prefix=true", basic("ann:pw"), Ok((vec!["1"], false))),
        ("key=/&prefix=true", basic("ann:pw"), Err(403)),
        ("key=/secret", basic("ann:pw"), Err(403)),
        ("key=/app/a&user=root", basic("ann:pw"), Err(403)),
        ("key=/app/a", token("cid"), Ok((vec!["3"], false))),
        ("key=/app/&prefix=true", token("cid"), Ok((vec!["3"], false))),
        ("key=/secret", token("cid"), Err(403)),
        ("key=/app&prefix=true", token("cid"), Err(403)),
        ("key=/app/a", basic("ann:pw") + &token("cid"), Ok((vec!["3", "1"], false))),
        ("key=/secret", v2_root.clone(), Ok((vec!["2"], true))),
        ("key=/secret", v3_root.clone(), Ok((vec!["4"], true))),
        ("key=/secret", v2_root.clone() + &v3_root, Ok((vec!["4", "2"], true))),
    ] {
        let response = ask(instance.address(), &format!("/history?{target}"), &headers);
        let past =
            ask(instance.address(), &format!("/history/at?{}&at=0s", target.replace("&user=root", "")), &headers);
        assert_eq!(response.header("www-authenticate"), None);
        match expected {
            Err(status) => {
                assert_eq!(response.status, status, "{target} {headers}: {response:?}");
                assert!(past.status == status || target.contains("user="), "{target} {headers}: {past:?}");
            }
            Ok((values, has_clients)) => {
                let mut found = lines(&response);
                let end = found.pop().expect("a last line");
                assert_eq!(strings(&found, "value"), values, "{target} {headers}");
                assert!(found.iter().all(|change| change["client"].is_string() == has_clients), "{found:?}");
                assert!(found.iter().all(|change| change["program"].is_string() == has_clients), "{found:?}");
                assert_eq!(end["hidden"] == true, !has_clients, "{end}");
                assert_eq!(lines(&past).len(), values.len() + 1, "{target} {headers}: {past:?}");
            }
        }
    }
    // A client with `follow=true` that loses its permission gets no further changes.
    let mut follower = Lines::begin(instance.address(), "/history?key=/app/a&follow=true", &basic("ann:pw"));
    (0..2).for_each(|_| drop(follower.next().expect("a line")));
    ringctl_with(&instance, "2", &["--username", "root:pw", "user", "revoke", "ann", "--roles", "reader"]);
    ringctl_with(&instance, "2", &["--username", "root:pw", "set", "/app/a", "secret"]);
    let last = follower.next().expect("a line");
    assert!(last["error"].as_str().is_some_and(|error| error.contains("permission")), "{last}");
    assert_eq!(follower.next(), None);
}

/// One user deletes a key. Another user finds out who has deleted the key, when, and with which program, and restores it.
#[test]
fn a_deleted_key_is_explained_and_restored() {
    let instance = Instance::new();
    let _server = instance.start();
    let run = |api: &str, user: &str, args: &[&str]| {
        let flag = if api == "2" { "--username" } else { "--user" };
        ringctl_with(&instance, api, &[&[flag, user], args].concat())
    };
    for user in ["root:pw", "ann:pw", "bob:pw"] {
        ringctl_with(&instance, "2", &["user", "add", user]);
        ringctl_with(&instance, "3", &["user", "add", user]);
        let name = user.split(':').next().expect("a name");
        ringctl_with(&instance, "3", &["user", "grant-role", name, "root"]);
        if name != "root" {
            ringctl_with(&instance, "2", &["user", "grant", name, "--roles", "root"]);
        }
    }
    ringctl_with(&instance, "2", &["auth", "enable"]);
    ringctl_with(&instance, "3", &["--user", "root:pw", "auth", "enable"]);
    for (api, write, delete) in [("2", "set", "rm"), ("3", "put", "del")] {
        run(api, "ann:pw", &[write, "/svc/db", "10.0.0.7:5432"]);
        run(api, "bob:pw", &[delete, "/svc/db"]);
        let log = run(api, "ann:pw", &["log", "/svc/db"]);
        let deletion = log.lines().find(|line| line.contains("delete")).unwrap_or_else(|| panic!("{log}"));
        let program = format!("(ringctl/{})", env!("CARGO_PKG_VERSION"));
        for part in ["10.0.0.7:5432 → gone", "bob@127.0.0.1", program.as_str(), "via default"] {
            assert!(deletion.contains(part), "{part}: {log}");
        }
        assert!(log.starts_with("-- 20"), "the day: {log}");
        let json = run(api, "ann:pw", &[if api == "2" { "-o" } else { "-w" }, "json", "log", "/svc/db", "-n", "2"]);
        let put: Value = serde_json::from_str(json.lines().next().expect("a line")).expect("JSON");
        assert_eq!((&put["user"], &put["value"]), (&json!("ann"), &json!("10.0.0.7:5432")));
        let moment = format!("raft:{}", put["raft"]);
        assert_eq!(run(api, "ann:pw", &["show", "/svc/db", "--at", &moment]), "10.0.0.7:5432\n");
        let output = run(api, "ann:pw", &["restore", "/svc/db", "--at", &moment]);
        let expected = if api == "2" { "10.0.0.7:5432\nState at index " } else { "OK\nState at rev:" };
        assert!(output.starts_with(expected), "{output}");
        let value = run(api, "root:pw", &["get", "/svc/db"]);
        assert!(value.ends_with("10.0.0.7:5432\n"), "{value}");
    }
}

/// Returns the URL of a proxy that changes `/a` in both APIs before it passes on a request for an earlier value.
fn proxy_that_changes_the_key(member: SocketAddr) -> String {
    let pass_requests = move |mut client: TcpStream, mut server: TcpStream| {
        let mut buffer = [0; 4096];
        while let Ok(length @ 1..) = client.read(&mut buffer) {
            if buffer[..length].starts_with(b"GET /history/at") {
                Client::connect(member, PATIENCE).expect("a connection").request("PUT", "/v2/keys/a", "value=new");
                let v3 = GrpcClient::open(&member.to_string()).expect("a connection");
                v3.call(&put_request("/a", "new")).expect("a put");
            }
            server.write_all(&buffer[..length]).ok();
        }
    };

    let listener = TcpListener::bind(("127.0.0.1", 0)).expect("a port");
    let url = format!("http://{}", listener.local_addr().expect("an address"));
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let server = TcpStream::connect(member).expect("a connection");
            let [from_client, to_server] = [&client, &server].map(|socket| socket.try_clone().expect("a socket"));
            thread::spawn(move || pass_requests(from_client, to_server));
            thread::spawn(move || {
                std::io::copy(&mut &server, &mut &client).ok();
                client.shutdown(Shutdown::Both).ok();
            });
        }
    });
    url
}

#[test]
fn restore_never_overwrites_a_newer_change() {
    let instance = Instance::new();
    let _server = instance.start();
    let v3 = instance.grpc();
    v3.call(&put_request("/a", "old")).expect("a put");
    let index = instance.request("PUT", "/v2/keys/a", "value=old").etcd_index().to_string();
    let endpoints = instance.client_url();
    let proxy = proxy_that_changes_the_key(instance.address());
    for (api, at, flags) in [("2", index.as_str(), &["--no-sync"][..]), ("3", "rev:2", &[])] {
        let output = ringctl(api, &[flags, &["--endpoints", &proxy, "restore", "/a", "--at", at]].concat());
        assert!(!output.status.success() && text(&output.stdout).is_empty(), "{output:?}");
        assert!(all_text(&output).contains("/a has changed since it was read"), "{output:?}");
    }
    assert!(instance.request("GET", "/v2/keys/a", "").text().contains("new"));
    // Errors.
    v3.call(&DeleteRangeRequest { key: b"/a".to_vec(), ..DeleteRangeRequest::default() }).expect("a deletion");
    for (api, args, code, expected) in [
        ("2", &["show", "/none", "--at", &index][..], 1, "there was no key /none"),
        ("3", &["show", "/none", "--at", "rev:2"], 128, "there was no key /none"),
        ("2", &["show", "/a"], 1, "--at is missing"),
        ("3", &["restore", "/a", "--at", "rev:1"], 128, "there was no key /a"),
        ("3", &["log", "/a", "--since", "never"], 1, "from: expected an index"),
        ("2", &["log"], 1, "key required"),
    ] {
        let output = ringctl(api, &[&["--endpoints", endpoints.as_str()], args].concat());
        assert_eq!(output.status.code(), Some(code), "{args:?}: {output:?}");
        assert!(text(&output.stderr).contains(expected), "{args:?}: {output:?}");
    }
    // The first endpoint closes all connections.
    let broken = TcpListener::bind(("127.0.0.1", 0)).expect("a port");
    let both = format!("http://{},{endpoints}", broken.local_addr().expect("an address"));
    thread::spawn(move || broken.incoming().for_each(drop));
    let log = ringctl("2", &["--no-sync", "--endpoints", &both, "log", "/a", "-n", "1"]);
    assert!(log.status.success() && text(&log.stdout).contains("note: the log begins with the cluster"), "{log:?}");
    assert!(ringctl_with(&instance, "3", &["restore", "/a", "--at", "rev:2"]).starts_with("OK\nState at rev:2, "));
}
