//! Tests the client against scripted servers: what it sends, what it repeats, and how it handles invalid answers.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use ringd_client::{Client, ClientError, Condition, Endpoint, Failure, GetOptions, Options, Said, SetOptions};

/// The reaction of a scripted server to one request.
#[derive(Clone, Copy)]
enum Reaction {
    /// Sends this answer, and waits for the next request.
    Respond(&'static str),
    /// Closes the connection without an answer.
    Close,
    /// Reads the request and never answers.
    Ignore,
}

struct ScriptedServer {
    endpoint: Endpoint,
    requests: Arc<Mutex<Vec<String>>>,
}

impl ScriptedServer {
    fn start(script: Vec<Reaction>) -> ScriptedServer {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("bound");
        let requests = Arc::new(Mutex::new(Vec::new()));
        let received = Arc::clone(&requests);
        thread::spawn(move || {
            let mut script = script.into_iter();
            for stream in listener.incoming() {
                let Ok(mut stream) = stream else { return };
                serve(&mut stream, &mut script, &received);
            }
        });
        ScriptedServer { endpoint: format!("http://{address}").parse().expect("an address"), requests }
    }

    fn requests(&self) -> Vec<String> {
        self.requests.lock().expect("not poisoned").clone()
    }
}

fn serve(stream: &mut TcpStream, script: &mut impl Iterator<Item = Reaction>, requests: &Mutex<Vec<String>>) {
    while let Some(request) = read_request(stream) {
        requests.lock().expect("not poisoned").push(request);
        match script.next() {
            Some(Reaction::Respond(response)) => stream.write_all(response.as_bytes()).expect("the client reads"),
            Some(Reaction::Ignore) => drop(read_request(stream)),
            Some(Reaction::Close) | None => return,
        }
    }
}

/// The first line and the body of a request, separated by a space. `None` if the client has closed the connection.
fn read_request(stream: &mut TcpStream) -> Option<String> {
    let mut bytes = Vec::new();
    let mut byte = [0];
    while !bytes.ends_with(b"\r\n\r\n") {
        stream.read_exact(&mut byte).ok()?;
        bytes.push(byte[0]);
    }
    let head = String::from_utf8(bytes).expect("ASCII");
    let length = head.lines().find_map(|l| l.strip_prefix("Content-Length: ")?.parse().ok()).unwrap_or(0);
    let mut body = vec![0; length];
    stream.read_exact(&mut body).ok()?;
    let first = head.lines().next().unwrap_or("").trim_end_matches(" HTTP/1.1").to_owned();
    Some(format!("{first} {}", String::from_utf8(body).expect("ASCII")).trim_end().to_owned())
}

const GOT: &str = "HTTP/1.1 200 OK\r\nX-Etcd-Index: 9\r\nContent-Length: 74\r\n\r\n\
                   {\"action\":\"get\",\"node\":{\"key\":\"/a\",\"value\":\"1\",\"modifiedIndex\":5,\"x\":0}} \n";
const GOT_CHUNKED: &str = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n\
                           12\r\n{\"action\":\"get\",\"n\r\n19\r\node\":{\"modifiedIndex\":7}}\r\n0\r\n\r\n";
const MISSING: &str = "HTTP/1.1 404 Not Found\r\nContent-Length: 70\r\n\r\n\
                       {\"errorCode\":100,\"message\":\"Key not found\",\"cause\":\"/a\",\"index\":3}  \n\n";

fn client(endpoints: &[&Endpoint]) -> Client {
    let timeout = Duration::from_secs(20);
    let options = Options { request_timeout: timeout, total_timeout: Some(4 * timeout), ..Options::default() };
    Client::new(endpoints.iter().map(|e| (*e).clone()).collect(), options)
}

/// An endpoint that refuses connections.
fn unused_port() -> Endpoint {
    format!("http://127.0.0.1:{}", ringd_testkit::free_port()).parse().expect("an address")
}

#[test]
fn chunked_and_fixed_length_answers_share_a_connection() {
    let server =
        ScriptedServer::start(vec![Reaction::Respond(GOT), Reaction::Respond(GOT_CHUNKED), Reaction::Respond(MISSING)]);
    let mut client = client(&[&server.endpoint]);
    let first = client.get("/a", GetOptions::default()).expect("answered");
    assert_eq!((first.index, first.node.map(|n| n.value)), (9, Some("1".into())));
    let second = client.get("a b", GetOptions { quorum: true, ..GetOptions::default() }).expect("answered");
    assert_eq!(second.node.map(|n| n.modified_index), Some(7));
    let third = client.get("/a", GetOptions::default()).expect_err("refused");
    assert_eq!(third.to_string(), "100: Key not found (/a) [3]");
    assert_eq!(server.requests()[1], "GET /v2/keys/a%20b?quorum=true&recursive=false&sorted=false");
}

#[test]
fn endpoints_without_a_server_are_skipped() {
    let server = ScriptedServer::start(vec![Reaction::Respond(GOT), Reaction::Respond(GOT)]);
    let mut client = client(&[&unused_port(), &server.endpoint]);
    client.get("/a", GetOptions::default()).expect("the second endpoint answers");
    client.set("/a", "v", &SetOptions::default()).expect("and is used from then on");
    assert_eq!(server.requests()[1], "PUT /v2/keys/a value=v");
}

#[test]
fn a_conditional_write_that_may_have_arrived_is_not_repeated() {
    let (broken, healthy) =
        (ScriptedServer::start(vec![Reaction::Close]), ScriptedServer::start(vec![Reaction::Respond(GOT)]));
    let mut client = client(&[&broken.endpoint, &healthy.endpoint]);
    let options = SetOptions { condition: Condition { index: 7, ..Condition::default() }, ..SetOptions::default() };
    let error = client.set("/a", "1", &options).expect_err("the write may have been applied");
    assert!(matches!(&error, ClientError::Unavailable(f) if matches!(f[..], [Failure::Broken { .. }])), "{error}");
    assert_eq!(broken.requests(), ["PUT /v2/keys/a?prevIndex=7 value=1"]);
    assert_eq!(healthy.requests(), [""; 0]);
}

#[test]
fn other_writes_are_only_repeated_after_a_rejection() {
    let writes: [fn(&mut Client) -> bool; 3] = [
        |client| client.set("/a", "1", &SetOptions::default()).is_ok(),
        |client| client.set("/a", "", &SetOptions::default()).is_ok(),
        |client| client.remove_member("1").is_ok(),
    ];
    let failed = |cause| {
        let body = format!(r#"{{"errorCode":300,"message":"Raft Internal Error","cause":"etcdserver: {cause}"}}"#);
        respond(format!("HTTP/1.1 500 X\r\nContent-Length: {}\r\n\r\n{body}", body.len()))
    };
    for write in writes {
        for (reaction, repetitions) in
            [(Reaction::Close, 0), (failed("request timed out"), 0), (failed("no leader"), 1)]
        {
            let (first, second) = (ScriptedServer::start(vec![reaction]), ScriptedServer::start(vec![Reaction::Close]));
            assert!(!write(&mut client(&[&first.endpoint, &second.endpoint])));
            assert_eq!((first.requests().len(), second.requests().len()), (1, repetitions));
        }
    }
}

#[test]
fn replacing_a_value_with_itself_is_repeated() {
    let (broken, healthy) =
        (ScriptedServer::start(vec![Reaction::Close]), ScriptedServer::start(vec![Reaction::Respond(GOT)]));
    let mut client = client(&[&broken.endpoint, &healthy.endpoint]);
    let condition = Condition { value: "me".to_owned(), ..Condition::default() };
    client.set("/lock", "me", &SetOptions { condition, ttl: Some(9), ..SetOptions::default() }).expect("renewed");
    assert_eq!(healthy.requests(), ["PUT /v2/keys/lock?prevValue=me ttl=9&value=me"]);
}

#[test]
fn reads_are_repeated_at_the_next_endpoint() {
    let broken = ScriptedServer::start(vec![Reaction::Close]);
    let failing = ScriptedServer::start(vec![Reaction::Respond("HTTP/1.1 503 X\r\nContent-Length: 0\r\n\r\n")]);
    let healthy = ScriptedServer::start(vec![Reaction::Respond(GOT)]);
    let mut client = client(&[&broken.endpoint, &failing.endpoint, &healthy.endpoint]);
    client.get("/a", GetOptions::default()).expect("the third one answers");
}

#[test]
fn a_missing_response_is_a_timeout() {
    let server = ScriptedServer::start(vec![Reaction::Ignore]);
    // The total timeout is long, so that it can't expire first on a slow machine.
    let total_timeout = Some(Duration::from_secs(60));
    let options = Options { request_timeout: Duration::from_millis(300), total_timeout, ..Options::default() };
    let mut client = Client::new(vec![server.endpoint.clone()], options);
    let error = client.get("/a", GetOptions::default()).expect_err("no answer");
    assert!(
        matches!(&error, ClientError::Unavailable(f) if matches!(f[..], [Failure::HeaderTimeout { .. }])),
        "{error}"
    );
    let server = ScriptedServer::start(vec![Reaction::Ignore]);
    let options = Options { total_timeout: Some(Duration::from_millis(50)), ..Options::default() };
    let mut client = Client::new(vec![server.endpoint.clone()], options);
    assert_eq!(client.get("/a", GetOptions::default()), Err(ClientError::Deadline(Vec::new())));

    // A timeout at a later endpoint doesn't hide the answer of an earlier one.
    let busy = "HTTP/1.1 503 X\r\nContent-Length: 4\r\n\r\nbusy";
    let (busy, silent) =
        (ScriptedServer::start(vec![Reaction::Respond(busy)]), ScriptedServer::start(vec![Reaction::Ignore]));
    let options =
        Options { request_timeout: Duration::ZERO, total_timeout: Some(Duration::from_secs(3)), ..Options::default() };
    let mut client = Client::new(vec![busy.endpoint.clone(), silent.endpoint.clone()], options);
    let error = client.get("/a", GetOptions::default()).expect_err("no answer");
    assert_eq!(error.said().iter().map(|said| said.reason.as_str()).collect::<Vec<_>>(), ["busy"], "{error}");
}

#[test]
fn responses_of_other_servers_are_errors() {
    for (response, wanted) in [
        ("HTTP/1.1 404 X\r\nContent-Length: 2\r\n\r\n{}", ClientError::UnexpectedStatus as fn(Said) -> ClientError),
        ("HTTP/1.1 404 X\r\nContent-Length: 4\r\n\r\nnope", ClientError::InvalidJson),
        ("HTTP/1.1 200 X\r\nContent-Length: 4\r\n\r\nnope", ClientError::InvalidJson),
    ] {
        let server = ScriptedServer::start(vec![Reaction::Respond(response)]);
        let status = if response.contains("404") { 404 } else { 200 };
        let reason = if response.ends_with("nope") { "nope" } else { "{}" }.to_owned();
        let said = Said { endpoint: server.endpoint.to_string(), status, reason };
        assert_eq!(client(&[&server.endpoint]).get("/a", GetOptions::default()), Err(wanted(said)));
    }
    for garbage in ["SSH-2.0-x\r\n\r\n", "HTTP/1.1 200 X\r\nTransfer-Encoding: chunked\r\n\r\nzz\r\n"] {
        let server = ScriptedServer::start(vec![Reaction::Respond(garbage)]);
        let error = client(&[&server.endpoint]).get("/a", GetOptions::default()).expect_err("garbage");
        assert!(matches!(error, ClientError::Unavailable(_)), "{error}");
    }
}

/// An answer with a text that is created at run time. The text is leaked.
fn respond(text: String) -> Reaction {
    Reaction::Respond(Box::leak(text.into_boxed_str()))
}

fn redirect(to: &str) -> Reaction {
    respond(format!("HTTP/1.1 307 X\r\nLocation: {to}\r\nContent-Length: 0\r\n\r\n"))
}

#[test]
fn a_redirect_is_followed_with_the_whole_request() {
    let target = ScriptedServer::start(vec![Reaction::Respond(GOT), Reaction::Respond(GOT)]);
    let there = format!("{}/elsewhere?x=1", target.endpoint);
    let server = ScriptedServer::start(vec![redirect(&there), redirect("/near"), redirect(&there), redirect("ftp:x")]);
    let mut client = client(&[&server.endpoint]);
    client.set("/a", "v", &SetOptions::default()).expect("the other server answers");
    client.get("/a", GetOptions::default()).expect("the other server answers");
    assert_eq!(target.requests(), ["PUT /elsewhere?x=1 value=v", "GET /elsewhere?x=1"]);
    assert_eq!(server.requests()[2], "GET /near");
    let error = client.get("/a", GetOptions::default()).expect_err("no URL");
    assert!(error.to_string().contains("location header not valid URL: ftp:x"), "{error}");
}

#[test]
fn passwords_are_not_sent_to_other_hosts_or_without_tls() {
    let options = || Options { credentials: Some("root:secret".to_owned()), ..Options::default() };
    let server = ScriptedServer::start(vec![redirect("http://localhost:1/v2")]);
    let result = Client::new(vec![server.endpoint.clone()], options()).get("/a", GetOptions::default());
    let error = result.expect_err("another host").to_string();
    assert!(error.contains("http://localhost:1 was not used: the password would be sent to another host"), "{error}");

    // If one endpoint has TLS, the password isn't sent to endpoints without TLS.
    let secure: Endpoint = unused_port().to_string().replace("http", "https").parse().expect("an address");
    let plain = ScriptedServer::start(vec![Reaction::Respond(GOT)]);
    let mixed = Client::new(vec![secure.clone(), plain.endpoint.clone()], options());
    let other_cluster = Client::new(vec![secure.clone()], options()).sibling_at(vec![plain.endpoint.clone()]);
    for mut client in [mixed, other_cluster] {
        let error = client.get("/a", GetOptions::default()).expect_err("no endpoint may get the password").to_string();
        assert!(
            error.contains(&format!("{} was not used: the password would be sent without TLS", plain.endpoint)),
            "{error}"
        );
    }
    assert!(plain.requests().is_empty(), "{:?}", plain.requests());
    // Without a password, all endpoints are used.
    let open = Options::default();
    Client::new(vec![secure, plain.endpoint.clone()], open).get("/a", GetOptions::default()).expect("answered");
}

#[test]
fn a_request_timeout_of_zero_means_no_limit() {
    let server = ScriptedServer::start(vec![Reaction::Respond(GOT)]);
    let total_timeout = Some(Duration::from_secs(60));
    let options = Options { request_timeout: Duration::ZERO, total_timeout, ..Options::default() };
    Client::new(vec![server.endpoint.clone()], options).get("/a", GetOptions::default()).expect("answered");
}

#[test]
fn the_total_timeout_includes_the_time_to_send_the_request() {
    // The system accepts the connection and a part of the request, which nothing reads.
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let endpoint: Endpoint = format!("http://{}", listener.local_addr().expect("bound")).parse().expect("an address");
    let total_timeout = Some(Duration::from_millis(100));
    let options = Options { request_timeout: Duration::ZERO, total_timeout, ..Options::default() };
    let result = Client::new(vec![endpoint], options).set("/a", "x".repeat(64 << 20), &SetOptions::default());
    assert_eq!(result, Err(ClientError::Deadline(Vec::new())));
}

#[test]
fn each_new_socket_is_prepared() {
    static PREPARED: AtomicUsize = AtomicUsize::new(0);
    let server = ScriptedServer::start(vec![Reaction::Respond(GOT); 3]);
    let mut first = client(&[&server.endpoint]);
    first.prepare_sockets(|_| {
        PREPARED.fetch_add(1, Ordering::Relaxed);
    });
    first.get("/a", GetOptions::default()).expect("answered");
    first.get("/a", GetOptions::default()).expect("answered on the same connection");
    let mut second = first.sibling();
    // The server has one connection at a time.
    drop(first);
    second.get("/a", GetOptions::default()).expect("answered");
    assert_eq!(PREPARED.load(Ordering::Relaxed), 2);
}

#[test]
fn the_response_is_read_if_the_server_closes_during_the_request() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let endpoint: Endpoint = format!("http://{}", listener.local_addr().expect("bound")).parse().expect("an address");
    let server = thread::spawn(move || {
        let (mut stream, _) = listener.accept().expect("a client");
        assert!(stream.read(&mut [0; 100]).expect("a head") > 0);
        stream.write_all(b"HTTP/1.1 413 X\r\nContent-Length: 9\r\n\r\ntoo large").expect("the client is connected");
        // The rest of the request is unread, so the system resets the connection.
    });
    let error = client(&[&endpoint]).set("/a", "x".repeat(64 << 20), &SetOptions::default());
    assert!(matches!(&error, Err(ClientError::InvalidJson(said)) if said.reason == "too large"), "{error:?}");
    server.join().expect("the server ends");
}

#[test]
fn a_watch_continues_after_the_last_event() {
    let empty = "HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n";
    let server =
        ScriptedServer::start(vec![Reaction::Respond(empty), Reaction::Respond(GOT_CHUNKED), Reaction::Respond(GOT)]);
    let mut client = client(&[&server.endpoint]);
    let mut watch = client.watch("/a", 3, true);
    watch.next_event().expect("an event");
    watch.next_event().expect("another");
    let requests = ["4", "4", "8"].map(|n| format!("GET /v2/keys/a?recursive=true&wait=true&waitIndex={n}"));
    assert_eq!(server.requests(), requests);
}

#[test]
fn a_watch_without_an_index_misses_no_event_between_two_requests() {
    let empty = "HTTP/1.1 200 OK\r\nX-Etcd-Index: 5\r\nContent-Length: 0\r\n\r\n";
    let cleared = "HTTP/1.1 400 X\r\nContent-Length: 17\r\n\r\n{\"errorCode\":401}";
    let server = ScriptedServer::start([empty, cleared, GOT].map(Reaction::Respond).to_vec());
    client(&[&server.endpoint]).watch("/a", 0, false).next_event().expect("an event");
    let requests = ["", "&waitIndex=6", ""].map(|index| format!("GET /v2/keys/a?recursive=false&wait=true{index}"));
    assert_eq!(server.requests(), requests);
}

#[test]
fn sync_uses_the_published_urls_and_keeps_the_working_one() {
    let members = "HTTP/1.1 200 OK\r\nContent-Length: 84\r\n\r\n\
                   {\"members\":[{\"id\":\"1\",\"clientURLs\":[\"http://h:1\",\"http://h:2\"]},{\"clientURLs\":[]}]} ";
    let server = ScriptedServer::start(vec![
        Reaction::Respond(members),
        Reaction::Respond("HTTP/1.1 404 X\r\nContent-Length: 0\r\n\r\n"),
    ]);
    let mut client = client(&[&server.endpoint]);
    client.sync().expect("answered");
    let own = server.endpoint.to_string();
    assert_eq!(
        client.endpoints().iter().map(ToString::to_string).collect::<Vec<_>>(),
        ["http://h:1", "http://h:2", &own]
    );
    // The published names can't be resolved here, like outside of a container network.
    let rejected = client.get("/a", GetOptions::default()).expect_err("a 404 without a body");
    assert!(!rejected.is_connection_error(), "{rejected}");
}
