//! Lets tests that speak plain HTTP/1.1 use servers over TLS and HTTP/2.
//!
//! `TEST_TRANSPORT` selects TLS, HTTP/2 or both. Then a forwarder in the test process listens where the test connects. The
//! forwarder encrypts connections, and translates HTTP/1.1 requests to HTTP/2. HTTP/2 requests of gRPC clients aren't changed.

use std::io::{self, Read, Write};
use std::net::{IpAddr, Ipv4Addr, Shutdown, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use ringd_client::Tls;
use rustix::event::{PollFd, PollFlags, poll};
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection};

use super::grpc::{CallProgress, GrpcCall, GrpcClient};
use super::programs::target_tmp_dir;
use super::{Client, HttpResponse, connect_from};

/// The first bytes of every HTTP/2 connection.
const HTTP2_PREFACE: [u8; 3] = *b"PRI";
/// The interval at which the state of a connection is checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(1);
/// How long a watch may wait for its response. No test takes longer.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3600);
/// How long a response waits for the end of the request's body.
const BODY_END_PAUSE: Duration = Duration::from_millis(50);
const BUFFER_BYTES: usize = 16 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Transport {
    pub has_tls: bool,
    /// HTTP/1.1 requests are translated to HTTP/2.
    pub is_http2: bool,
}

impl Transport {
    /// The transport that `TEST_TRANSPORT` selects.
    pub fn selected() -> Self {
        let name = std::env::var("TEST_TRANSPORT").unwrap_or_default();
        let (has_tls, is_http2) = match &*name {
            "" | "plain" => (false, false),
            "tls" => (true, false),
            "http2" => (false, true),
            "http2-tls" => (true, true),
            _ => panic!("TEST_TRANSPORT is {name:?}; use plain, tls, http2 or http2-tls"),
        };
        Self { has_tls, is_http2 }
    }

    pub fn scheme(self) -> &'static str {
        if self.has_tls { "https" } else { "http" }
    }

    /// Returns the port on which the server has to listen, so that clients can connect to `port`. Unless the transport
    /// is plain HTTP/1.1, starts a forwarder on `port`.
    pub fn server_port(self, port: u16) -> u16 {
        if self == (Self { has_tls: false, is_http2: false }) {
            return port;
        }
        let to = super::free_port();
        // Another test process may be checking whether the port is free.
        let listener = super::wait_for("a free port", || TcpListener::bind((Ipv4Addr::LOCALHOST, port)).ok());
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                // An error closes the client's connection, so the client notices it.
                thread::spawn(move || self.forward(client, to).ok());
            }
        });
        to
    }

    fn forward(self, client: TcpStream, to: u16) -> io::Result<()> {
        let IpAddr::V4(address) = client.peer_addr()?.ip() else { return Err(io::ErrorKind::Unsupported.into()) };
        client.set_nodelay(true)?;
        let server = connect_from(address.octets(), to)?;
        server.set_nodelay(true)?;
        let Some(speaks_http2) = speaks_http2(&client, &server)? else {
            copy(&server, &client);
            return Ok(());
        };
        let protocol = if self.is_http2 || speaks_http2 { "h2" } else { "http/1.1" };
        match (self.has_tls, self.is_http2 && !speaks_http2) {
            (true, true) => {
                let (plain, other_end) = pair()?;
                encrypt(other_end, server, protocol)?;
                translate(&client, &GrpcClient::on(plain)?)
            }
            (true, false) => encrypt(client, server, protocol),
            (false, true) => translate(&client, &GrpcClient::on(server)?),
            (false, false) => join(client, server),
        }
    }
}

/// Waits for the first bytes of the client, and returns whether they begin an HTTP/2 connection. `None` if the server responds
/// earlier or closes the connection.
fn speaks_http2(client: &TcpStream, server: &TcpStream) -> io::Result<Option<bool>> {
    let mut first = [0; HTTP2_PREFACE.len()];
    loop {
        let mut sockets = [client, server].map(|socket| PollFd::new(socket, PollFlags::IN));
        poll(&mut sockets, None)?;
        if !sockets[1].revents().is_empty() {
            return Ok(None);
        }
        match client.peek(&mut first)? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            read if read == first.len() => return Ok(Some(first == HTTP2_PREFACE)),
            _ => thread::sleep(CHECK_INTERVAL),
        }
    }
}

/// Whether `TEST_TRANSPORT` translates requests to HTTP/2, so that a test that needs HTTP/1.1 has to return. Proxies and
/// websockets need it, and the translation hides from the server that a client sends or reads slowly.
pub fn translates_to_http2() -> bool {
    Transport::selected().is_http2
}

/// Runs tests of this program again with another transport.
pub fn repeat(transport: &str, tests: &[&str]) {
    let mut program = Command::new(std::env::current_exe().expect("the program of this test"));
    program.env("TEST_TRANSPORT", transport).arg("--exact").args(tests);
    let output = program.output().expect("the program runs");
    // With the prefix, programs that read the output don't count these results.
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).replace('\n', "\n> ");
    assert!(output.status.success() && text.contains(&format!(" {} passed", tests.len())), "{transport}: {text}");
}

/// A certificate for 127.0.0.1 and its key in one file. All tests use the same one.
pub fn certificate() -> &'static Path {
    static FILE: LazyLock<PathBuf> = LazyLock::new(|| {
        let path = target_tmp_dir().join("test-transport.pem");
        if !path.exists() {
            let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).expect("a certificate");
            // Another process must not read an incomplete file.
            let mut file = tempfile::NamedTempFile::new_in(target_tmp_dir()).expect("a file");
            write!(file, "{}{}", made.cert.pem(), made.signing_key.serialize_pem()).expect("a file");
            file.persist(&path).expect("a file");
        }
        path
    });
    &FILE
}

/// Two ends of a connection.
fn pair() -> io::Result<(TcpStream, TcpStream)> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let one = TcpStream::connect(listener.local_addr()?)?;
    let (other, _) = listener.accept()?;
    one.set_nodelay(true)?;
    other.set_nodelay(true)?;
    Ok((one, other))
}

/// Starts threads that copy between two connections.
pub fn join(client: TcpStream, server: TcpStream) -> io::Result<()> {
    let (to_server, to_client) = (server.try_clone()?, client.try_clone()?);
    thread::spawn(move || copy(&client, &to_server));
    thread::spawn(move || copy(&server, &to_client));
    Ok(())
}

/// Copies until the connection `from` ends, and then ends `to`.
fn copy(mut from: &TcpStream, mut to: &TcpStream) {
    let is_lost = io::copy(&mut from, &mut to).is_err();
    // These fail if the connection is closed already.
    to.shutdown(Shutdown::Write).ok();
    if is_lost {
        from.shutdown(Shutdown::Both).ok();
    }
}

/// Performs a handshake with `server`. Then threads encrypt the data from `plain`, and decrypt the responses.
fn encrypt(plain: TcpStream, mut server: TcpStream, protocol: &str) -> io::Result<()> {
    static CONFIG: LazyLock<Arc<ClientConfig>> = LazyLock::new(|| {
        Tls::load(None, None, Some(certificate())).expect("a readable file").config().expect("a valid configuration")
    });
    let mut config = ClientConfig::clone(&CONFIG);
    config.alpn_protocols = vec![protocol.as_bytes().to_vec()];
    let name = ServerName::from(IpAddr::from(Ipv4Addr::LOCALHOST));
    let mut tls = ClientConnection::new(Arc::new(config), name).map_err(io::Error::other)?;
    while tls.is_handshaking() {
        tls.complete_io(&mut server)?;
    }
    let tls = Arc::new(Mutex::new(tls));
    let (sender, to_server, from_client) = (Arc::clone(&tls), server.try_clone()?, plain.try_clone()?);
    thread::spawn(move || {
        let result = send_encrypted(&sender, &from_client, &to_server);
        to_server.shutdown(Shutdown::Write).ok();
        if result.is_err() {
            from_client.shutdown(Shutdown::Both).ok();
        }
    });
    thread::spawn(move || {
        let result = receive_encrypted(&tls, &server, &plain);
        plain.shutdown(Shutdown::Write).ok();
        if result.is_err() {
            server.shutdown(Shutdown::Both).ok();
        }
    });
    Ok(())
}

fn send_encrypted(tls: &Mutex<ClientConnection>, mut from: &TcpStream, mut to: &TcpStream) -> io::Result<()> {
    let mut buffer = [0; BUFFER_BYTES];
    loop {
        let read = from.read(&mut buffer)?;
        let mut encrypted = Vec::new();
        // The lock is released before the write to the socket, which can block until the server reads. Meanwhile, the other
        // thread needs the lock to receive responses.
        let mut tls = tls.lock().expect("no thread panicked while holding the lock");
        match read {
            0 => tls.send_close_notify(),
            _ => tls.writer().write_all(&buffer[..read])?,
        }
        while tls.wants_write() {
            tls.write_tls(&mut encrypted)?;
        }
        drop(tls);
        to.write_all(&encrypted)?;
        if read == 0 {
            return Ok(());
        }
    }
}

fn receive_encrypted(tls: &Mutex<ClientConnection>, mut from: &TcpStream, mut to: &TcpStream) -> io::Result<()> {
    let mut buffer = [0; BUFFER_BYTES];
    let mut read = 0;
    loop {
        let mut received = &buffer[..read];
        let mut decrypted = Vec::new();
        let mut tls = tls.lock().expect("no thread panicked while holding the lock");
        loop {
            // The first round takes the data that arrived with the handshake.
            let length = tls.process_new_packets().map_err(io::Error::other)?.plaintext_bytes_to_read();
            let begun = decrypted.len();
            decrypted.resize(begun + length, 0);
            tls.reader().read_exact(&mut decrypted[begun..])?;
            if received.is_empty() {
                break;
            }
            tls.read_tls(&mut received)?;
        }
        drop(tls);
        to.write_all(&decrypted)?;
        read = from.read(&mut buffer)?;
        if read == 0 {
            return Ok(());
        }
    }
}

/// Serves HTTP/1.1 to `client` with the responses of an HTTP/2 server. A request begins when the previous response has ended.
fn translate(client: &TcpStream, server: &GrpcClient) -> io::Result<()> {
    let mut requests = Client { stream: client.try_clone()?, buffer: Vec::new() };
    loop {
        let head = requests.take_head()?;
        let mut first = head.split(' ');
        let (method, path) = (first.next().unwrap_or_default(), first.next().unwrap_or_default());
        let mut fields = vec![(":method", method), (":scheme", "http"), (":path", path)];
        let own = head.lines().skip(1).filter_map(|line| line.split_once(':'));
        let own: Vec<(String, &str)> = own.map(|(name, value)| (name.to_ascii_lowercase(), value.trim())).collect();
        let authority = own.iter().find(|(name, _)| name == "host").map(|&(_, host)| (":authority", host));
        fields.extend(authority);
        let only_http1 = ["host", "connection", "transfer-encoding", "keep-alive"];
        fields.extend(own.iter().map(|(name, value)| (&**name, *value)).filter(|(name, _)| !only_http1.contains(name)));
        let head = HttpResponse { status: 200, head: head.clone(), body: Vec::new() };
        let has_body = head.header("transfer-encoding").is_some()
            || head.header("content-length").is_some_and(|length| length != "0");
        let call = server.request(&fields, !has_body)?;
        let is_sent = AtomicBool::new(!has_body);
        let must_close = own.iter().any(|(name, value)| name == "connection" && value.eq_ignore_ascii_case("close"));
        thread::scope(|scope| {
            scope.spawn(|| {
                if send_response(&call, client, method == "HEAD", (&is_sent, must_close)).is_err() {
                    client.shutdown(Shutdown::Both).ok();
                }
            });
            let mut receive = || {
                if has_body {
                    let mut result = Ok(());
                    requests.receive_body(&head, |part| result = call.send_bytes(part, false))?;
                    result?;
                    is_sent.store(true, Ordering::Relaxed);
                    call.finish()?;
                }
                // Waits until the client sends its next request or closes its connection.
                if requests.buffer.is_empty() { requests.fill() } else { Ok(()) }
            };
            // If the client closes its connection, the end of the connection to the server cancels the request.
            receive().inspect_err(|_| server.close())
        })?;
    }
}

/// Sends the response of `call` to `client` as HTTP/1.1. Like an HTTP/1.1 server, then closes the connection if the
/// request's body was incomplete when the response began, or if the client sent `Connection: close`.
fn send_response(
    call: &GrpcCall,
    mut client: &TcpStream,
    is_head: bool,
    (is_sent, must_close): (&AtomicBool, bool),
) -> io::Result<()> {
    let lost = || io::Error::other("the server ended the stream without a response");
    let fields = call.wait(RESPONSE_TIMEOUT, |now| !now.head.is_empty(), |now| now.head.clone());
    let (_, status) = fields.first().filter(|(name, _)| name == ":status").ok_or_else(lost)?;
    let mut head = format!("HTTP/1.1 {status} \r\n");
    for (name, value) in &fields[1..] {
        head.push_str(&format!("{name}: {value}\r\n"));
    }
    let has_body = !is_head && !["204", "304"].contains(&&**status);
    let is_chunked = has_body && !fields.iter().any(|(name, _)| name == "content-length");
    if is_chunked {
        head.push_str("transfer-encoding: chunked\r\n");
    }
    // The server can respond before the other thread has set `is_sent` for a complete body.
    let until = Instant::now() + BODY_END_PAUSE;
    while !is_sent.load(Ordering::Relaxed) && Instant::now() < until {
        thread::sleep(CHECK_INTERVAL);
    }
    let is_last = must_close || !is_sent.load(Ordering::Relaxed);
    if is_last {
        head.push_str("connection: close\r\n");
    }
    client.write_all((head + "\r\n").as_bytes())?;
    for number in 0.. {
        let part = |now: &CallProgress| (now.responses.get(number).cloned(), now.ended.clone());
        match call.wait(RESPONSE_TIMEOUT, |now| now.responses.len() > number, part) {
            (Some(part), _) if is_chunked => {
                client.write_all(&[format!("{:x}\r\n", part.len()).as_bytes(), &part, b"\r\n"].concat())?;
            }
            (Some(part), _) => client.write_all(&part)?,
            (None, Some(status)) if status.code == "OK" => break,
            (None, _) => return Err(lost()),
        }
    }
    if is_chunked {
        client.write_all(b"0\r\n\r\n")?;
    }
    if is_last { client.shutdown(Shutdown::Write) } else { Ok(()) }
}
