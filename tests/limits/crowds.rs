//! Many handshakes, logins, streams and watches at the same time, as from a fleet of workers that returns after an outage.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use prost::Message as _;
use ringd_messages::v3::*;
use ringd_testkit::authority::CertificateFiles;
use ringd_testkit::cluster::Cluster;
use ringd_testkit::grpc::{GrpcCall, GrpcClient};
use ringd_testkit::v3::watch_request;
use ringd_testkit::{Client, Instance, PATIENCE, Server, connect_from, metric, wait_for, wait_until};
use rustls::ClientConnection;
use rustls::pki_types::ServerName;

use crate::grpc::common::start;
use crate::tls::common::{certificate_flags, start_member, tls};
use crate::tls::raw::{client_config, connect};

const WATCHERS: &str = "etcd_debugging_mvcc_watcher_total";

/// Stops the server while `send` runs, so that everything arrives at the same time.
fn all_at_once(server: &Server, send: impl FnOnce()) {
    server.signal(libc::SIGSTOP);
    wait_until("all threads to stop", || {
        let mut threads =
            std::fs::read_dir(format!("/proc/{}/task", server.pid())).expect("the process runs").flatten();
        threads
            .all(|thread| std::fs::read_to_string(thread.path().join("stat")).is_ok_and(|stat| stat.contains(") T ")))
    });
    send();
    server.signal(libc::SIGCONT);
}

#[test]
fn all_waiting_handshakes_are_answered() {
    let files = CertificateFiles::new();
    let member = start_member(certificate_flags(&files, "", "good"));
    let (config, mut hello) = (client_config(&tls(&files, None, "ca.crt")), Vec::new());
    let name = ServerName::try_from("127.0.0.1").expect("an address");
    ClientConnection::new(Arc::new(config), name).expect("a configuration").write_tls(&mut hello).expect("bytes");

    let mut sockets = Vec::new();
    all_at_once(&member.server, || {
        for _ in 0..400 {
            let mut socket = TcpStream::connect(("127.0.0.1", member.https_port)).expect("the listener");
            socket.write_all(&hello).expect("sent");
            sockets.push(socket);
        }
    });
    for mut socket in sockets {
        socket.set_read_timeout(Some(PATIENCE)).expect("a socket");
        socket.read_exact(&mut [0]).expect("the hello of the server");
    }
}

#[test]
fn a_busy_client_may_begin_its_handshake_late() {
    let files = CertificateFiles::new();
    let member = start_member(certificate_flags(&files, "", "good"));
    let mut late = connect(member.https_port, &client_config(&tls(&files, None, "ca.crt")));
    // This hello stops after its first byte, and times out later than one of `late` would.
    let mut incomplete = Client::open(member.https_port).expect("the listener");
    incomplete.send([0x16]);
    assert!(incomplete.is_closed());
    late.get("/version").expect("a response");
}

#[test]
fn connections_above_the_limit_wait_during_a_start() {
    let mut cluster = Cluster::new(3, &["--initial-cluster-state=auto", "--ringd-connections-max=2"]);
    cluster.spawn(0, &cluster.initial(&cluster.all()), &[]);
    let connect = || wait_for("the listener", || Client::connect(cluster.nodes[0].address(), PATIENCE).ok());
    let idle = [connect(), connect()];
    let mut waiting = [(); 20].map(|()| connect());
    waiting.iter_mut().for_each(|client| client.begin_get("/livez"));

    drop(idle);
    for mut client in waiting {
        assert_eq!(client.receive().status, 200);
    }
}

fn begin_login(client: &GrpcClient, user: &str, password: &str) -> GrpcCall {
    let request = AuthenticateRequest { name: user.to_owned(), password: password.to_owned() };
    client.start(Method::Authenticate, &[], &request, true)
}

fn add_slow_user(instance: &Instance, hash: &str) {
    let user = serde_json::json!({"name": "slow", "hashedPassword": STANDARD.encode(hash)});
    assert_eq!(instance.connect().post_json("/v3/auth/user/add", &user.to_string()).expect("a response").status, 200);
}

/// Enables auth, with a user `slow` whose password is the name. The checks of [`guess`] take longer than a test waits.
fn start_with_slow_user() -> (Instance, Server, GrpcClient) {
    let (instance, server, client) = start(&[]);
    add_slow_user(&instance, &bcrypt::hash("slow", 12).expect("a hash"));
    client.enable_auth(&[]);
    (instance, server, client)
}

/// Returns when the server has queued at least a thousand wrong passwords.
fn guess(client: &GrpcClient) -> Vec<GrpcCall> {
    let count = 500 * processors().max(2);
    let guesses = (0..count).map(|number| begin_login(client, "slow", &number.to_string())).collect();
    wait_for_earlier_calls(client);
    guesses
}

fn processors() -> usize {
    std::thread::available_parallelism().expect("the number of processors").get()
}

fn wait_for_earlier_calls(client: &GrpcClient) {
    client.begin("/no/method", &[]).expect("a stream").status();
}

#[test]
fn all_waiting_logins_succeed() {
    let (_instance, _server, client) = start_with_slow_user();
    for login in (0..1000).map(|_| begin_login(&client, "slow", "slow")).collect::<Vec<_>>() {
        login.result::<AuthenticateResponse>().expect("a token");
    }
}

#[test]
fn passwords_are_checked_on_all_processors() {
    let (_instance, server, client) = start_with_slow_user();
    let _guesses = guess(&client);
    wait_until("a thread for each processor", || {
        let threads = std::fs::read_dir(format!("/proc/{}/task", server.pid())).expect("the process runs").flatten();
        let states = threads.filter_map(|thread| std::fs::read_to_string(thread.path().join("stat")).ok());
        states.filter(|state| state.contains("(bcrypt) R")).count() == processors()
    });
}

#[test]
fn the_passwords_of_cancelled_calls_and_closed_connections_are_not_checked() {
    let (instance, _server, client) = start_with_slow_user();
    let (before, after) = (instance.grpc(), instance.grpc());
    let guesses = [guess(&client), guess(&before)];
    let login = begin_login(&client, "slow", "slow");
    let later_guesses = [guess(&client), guess(&after)];

    [before, after].iter().for_each(GrpcClient::close);
    drop((guesses, later_guesses));
    login.result::<AuthenticateResponse>().expect("a token");
}

#[test]
fn a_login_leaves_the_queue_at_its_deadline_or_soon_after_the_end_of_its_input() {
    let (instance, _server, client) = start(&[]);
    let hash = bcrypt::hash("slow", 4).expect("a hash").replace("$04$", "$17$");
    add_slow_user(&instance, &hash);
    client.enable_auth(&[]);

    let _guesses = guess(&client);
    let request = AuthenticateRequest { name: "slow".to_owned(), password: "any".to_owned() };
    let login = client.start(Method::Authenticate, &[("grpc-timeout", "500m")], &request, true);
    let (mut socket, body) = (TcpStream::connect(instance.address()).expect("a connection"), r#"{"name":"slow"}"#);
    write!(socket, "POST /v3/auth/authenticate HTTP/1.1\r\nHost: x\r\nContent-Length: {}\r\n\r\n{body}", body.len())
        .expect("sent");
    socket.shutdown(Shutdown::Write).expect("a socket");
    let _later_guesses = guess(&client);

    assert_eq!(login.status().code, "DEADLINE_EXCEEDED");
    socket.set_read_timeout(Some(PATIENCE)).expect("a socket");
    let response = std::io::read_to_string(socket).expect("a response");
    assert!(response.contains("too many requests"), "{response}");
}

#[test]
fn wrong_passwords_do_not_lock_out_another_address() {
    let (instance, _server, client) = start_with_slow_user();
    let other = connect_from([127, 0, 0, 2], instance.client_port).and_then(GrpcClient::on).expect("a connection");
    let _guesses = guess(&client);
    let login = begin_login(&other, "slow", "slow");
    wait_for_earlier_calls(&other);
    let _later_guesses = guess(&client);
    login.result::<AuthenticateResponse>().expect("a token");
}

fn create_watch(number: usize) -> WatchRequest {
    WatchRequest { request_union: Some(WatchRequestKind::CreateRequest(watch_request(&format!("{number:06}"), ""))) }
}

/// Sends many requests on a stream of `Watch`, in as few frames as possible.
pub fn create_watches(stream: &GrpcCall, numbers: std::ops::Range<usize>) {
    let messages = numbers.map(|number| create_watch(number).encode_to_vec());
    let framed = messages.flat_map(|message| [vec![0, 0, 0, 0, message.len() as u8], message].concat());
    stream.send_bytes(&framed.collect::<Vec<_>>(), false).expect("a connection");
}

/// Begins a stream for each watch, like etcd's client for Java.
pub fn begin_watch_streams(client: &GrpcClient, numbers: std::ops::Range<usize>) -> Vec<GrpcCall> {
    numbers.map(|number| client.start(Method::Watch, &[], &create_watch(number), false)).collect()
}

#[test]
fn a_connection_has_more_than_ten_thousand_streams() {
    let (_instance, _server, client) = start(&[]);
    let watches = begin_watch_streams(&client, 0..10_100);
    assert!(watches[10_099].response::<WatchResponse>(0).created);
    client.put("010099", "value");
    assert_eq!(watches[10_099].event_values(1), ["value"]);
}

#[test]
fn streams_are_limited_by_their_memory() {
    let (instance, _server, client) = start(&["--ringd-bodies-bytes=1000000"]);
    // The pool has 32 MiB, of which these keys leave less than two.
    let large = watch_request(&"w".repeat(1 << 20), "");
    let _large: Vec<_> = (0..30).map(|_| client.watch(&[], large.clone())).collect();
    let streams: Vec<_> = (0..3000).map(|_| client.begin(Method::Watch.path(), &[]).expect("a stream")).collect();
    assert_eq!(streams[2999].status().code, "RESOURCE_EXHAUSTED");

    client.put("other calls", "work");
    instance.grpc().watch(&[], watch_request("other connections", ""));
    drop(streams);
    client.watch(&[], watch_request("again", ""));
}

#[test]
fn a_client_creates_its_watches_before_it_reads_the_responses() {
    const WATCHES: usize = 100_000;
    let (instance, _server, client) = start(&[]);
    let stream = client.begin(Method::Watch.path(), &[]).expect("a stream");
    client.stop_reading();
    create_watches(&stream, 0..WATCHES);
    wait_until("the watches", || instance.metric(WATCHERS) == WATCHES as f64);

    client.resume_reading().expect("a connection");
    assert_eq!(stream.response::<WatchResponse>(WATCHES - 1).watch_id, WATCHES as i64 - 1);
    assert_eq!(stream.wait(Duration::ZERO, |_| true, |now| now.ended.clone()), None);
}

#[test]
fn another_client_is_served_while_many_connections_create_watches() {
    const WATCHES: usize = 1000;
    let (instance, server, _client) = start(&[]);
    let clients = [(); 20].map(|()| instance.grpc());
    let streams = clients.each_ref().map(|client| client.begin(Method::Watch.path(), &[]).expect("a stream"));
    clients.iter().for_each(wait_for_earlier_calls);
    let mut other = instance.connect();
    other.request("GET", "/version", "");

    all_at_once(&server, || {
        streams.iter().for_each(|stream| create_watches(stream, 0..WATCHES));
        other.begin_get("/metrics");
    });
    let created = metric(&other.receive().text(), WATCHERS);
    assert!(created < (streams.len() * WATCHES / 2) as f64, "{created}");
    for stream in streams {
        assert_eq!(stream.response::<WatchResponse>(WATCHES - 1).watch_id, WATCHES as i64 - 1);
    }
}
