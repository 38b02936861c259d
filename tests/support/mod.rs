//! Servers on free loopback ports, an HTTP client, and waiting, for tests with real processes. A server process is killed when
//! its [`Server`] is dropped, so also when a test fails.
#![allow(dead_code, reason = "each test binary uses a part of it")]

pub mod grpc;
pub mod transport;

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::ops::Range;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr as UnixAddress, UnixDatagram};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use ringd_storage::format::parse_spare_name;
use transport::Transport;

/// The time limit for waiting for a condition, far above what a slow machine needs.
pub const PATIENCE: Duration = Duration::from_secs(90);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
/// [`Server::stderr`] returns the log once it hasn't grown for this time, or after [`LOG_READS_MAX`] further reads.
const LOG_PAUSE: Duration = Duration::from_millis(40);
const LOG_READS_MAX: u32 = 5;
/// The ports of test servers. The kernel takes the ports of outgoing connections from a higher range, so no such connection can
/// occupy the port of a server that is restarted. Recorded cases expect that nothing listens on some ports from 21,980 on.
const PORTS: Range<u16> = 12_400..21_900;
/// The number of ports that a process reserves at once.
const PORTS_PER_BLOCK: u16 = 50;

/// A port on which nothing listens, and which no other call returns while this process runs, not even in another process.
pub fn free_port() -> u16 {
    static RESERVED: Mutex<Range<u16>> = Mutex::new(0..0);

    let mut reserved = RESERVED.lock().unwrap_or_else(PoisonError::into_inner);
    loop {
        if let Some(port) = reserved.find(|port| TcpListener::bind(("127.0.0.1", *port)).is_ok()) {
            return port;
        }
        *reserved = reserve_ports();
    }
}

/// Reserves a block of ports with an abstract socket, whose name the kernel frees when the process ends.
fn reserve_ports() -> Range<u16> {
    let reserve = |first: u16| {
        let name = UnixAddress::from_abstract_name(format!("ringd-test-ports-{first}")).expect("a short name");
        std::mem::forget(UnixDatagram::bind_addr(&name).ok()?);
        Some(first..first + PORTS_PER_BLOCK)
    };
    PORTS.step_by(PORTS_PER_BLOCK.into()).find_map(reserve).expect("a free block of ports on loopback")
}

/// Calls `ready` until it returns a value. Panics after [`PATIENCE`].
pub fn wait_for<T>(what: &str, mut ready: impl FnMut() -> Option<T>) -> T {
    let begun = Instant::now();
    loop {
        if let Some(value) = ready() {
            return value;
        }
        assert!(begun.elapsed() < PATIENCE, "timed out waiting for {what}");
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Calls `condition` until it returns true. Panics after [`PATIENCE`].
pub fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    wait_for(what, || condition().then_some(()));
}

/// Sets the flag when dropped, also during a panic, so that a thread that polls the flag stops.
pub struct StopOnDrop<'a>(pub &'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// The number of logged snapshots that end after the raft entry `index`. If there are two, the first one is durable, and the
/// member has removed the entries in it from memory, except for the last ones, which slow followers may need.
pub fn snapshots_beyond(log: &str, index: u64) -> usize {
    snapshot_indexes(log).filter(|&covered| covered > index).count()
}

/// The last entry of each snapshot that a member has logged.
pub fn snapshot_indexes(log: &str) -> impl Iterator<Item = u64> {
    let snapshots = log.split("saved snapshot at index ").skip(1);
    snapshots.filter_map(|rest| rest.split(|c: char| !c.is_ascii_digit()).next()?.parse().ok())
}

/// The log without the line that only servers on machines without io_uring write, for tests that expect an exact log.
pub fn without_ring_advice(log: &str) -> String {
    log.split_inclusive('\n').filter(|line| !line.contains("no io_uring here")).collect()
}

/// The value of a metric in the text of `/metrics`, NaN if it isn't there.
pub fn metric(text: &str, name: &str) -> f64 {
    let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    line.and_then(|value| value.trim().parse().ok()).unwrap_or(f64::NAN)
}

/// Reports that a test was skipped. `eprintln!` would be captured by the test harness.
pub fn skip(test: &str, why: &str) {
    let _ = writeln!(io::stderr(), "skipped {test}: {why}");
}

/// The etcd on PATH, if it is version 3.4, whose messages and v2 API the tests expect.
pub fn etcd_program() -> Option<PathBuf> {
    let paths = std::env::var_os("PATH")?;
    let etcd = std::env::split_paths(&paths).map(|dir| dir.join("etcd")).find(|file| file.is_file())?;
    let version = Command::new(&etcd).arg("--version").output().ok()?.stdout;
    String::from_utf8_lossy(&version).contains("etcd Version: 3.4.").then_some(etcd)
}

/// Builds a program of another package of the workspace with the profile of this test, and returns its path. Cargo doesn't do
/// that for tests by itself. `PROGRAMS_ARE_BUILT` in the environment skips the build.
pub fn build_program(package: &str) -> PathBuf {
    let dir = Path::new(env!("CARGO_BIN_EXE_ringd")).parent().expect("a program lies in a directory");
    if std::env::var_os("PROGRAMS_ARE_BUILT").is_some() {
        return dir.join(package);
    }
    let target_dir = dir.parent().expect("cargo's layout: TARGET_DIR/PROFILE/ringd");
    let mut cargo = Command::new(env!("CARGO"));
    // `--workspace` and `--examples` (there are none) select the features that dependencies have in tests, so that they aren't
    // rebuilt.
    cargo.args(["build", "--quiet", "--workspace", "--examples", "--bin", package, "--target-dir"]).arg(target_dir);
    cargo.current_dir(env!("CARGO_MANIFEST_DIR"));
    if let Some(profile) = dir.file_name().filter(|profile| *profile != "debug") {
        cargo.arg("--profile").arg(profile);
    }
    let built = cargo.status().unwrap_or_else(|e| panic!("cannot run cargo to build {package}: {e}"));
    assert!(built.success(), "building {package} failed: {built}");
    dir.join(package)
}

/// Flips one bit in the first occurrence of `value` in each snapshot file of a stopped member. `value` must be longer
/// than 20 bytes. Returns the number of changed files.
pub fn damage_value(data_dir: &Path, value: &str) -> usize {
    let files = std::fs::read_dir(data_dir.join("member/snap")).expect("a directory with snapshots");
    let mut damaged = 0;
    for path in files.map(|file| file.expect("a file").path()) {
        let mut bytes = std::fs::read(&path).expect("a readable file");
        // The search for a long value would be slow.
        let Some(at) = memchr::memmem::find(&bytes, &value.as_bytes()[..value.len().min(64)]) else { continue };
        bytes[at + 20] ^= 1;
        std::fs::write(&path, bytes).expect("a writable file");
        damaged += 1;
    }
    damaged
}

/// Waits until the running member with this data directory has prepared a spare segment of its log.
pub fn wait_for_spare_segment(data_dir: &Path) {
    wait_until("a spare segment", || {
        let files = std::fs::read_dir(data_dir.join("member/wal")).expect("a running member has a log");
        files.flatten().any(|file| parse_spare_name(&file.file_name().to_string_lossy()).is_some())
    });
}

/// The newest segment of a data directory's log.
pub fn tail_segment(data_dir: &Path) -> PathBuf {
    let mut names: Vec<PathBuf> = std::fs::read_dir(data_dir.join("member/wal"))
        .expect("a wal folder")
        .map(|entry| entry.expect("an entry").path())
        .filter(|path| path.extension().is_some_and(|extension| extension == "wal"))
        .filter(|path| !path.file_name().expect("a name").to_string_lossy().starts_with("spare"))
        .collect();
    names.sort();
    names.pop().expect("a segment")
}

/// Flips the lowest bit of a byte.
pub fn flip_bit(file: &Path, offset: u64) {
    use std::os::unix::fs::FileExt;
    let handle = std::fs::File::options().read(true).write(true).open(file).expect("open");
    let mut byte = [0];
    handle.read_exact_at(&mut byte, offset).expect("read");
    handle.write_all_at(&[byte[0] ^ 1], offset).expect("write");
    handle.sync_all().expect("sync");
}

/// The offset of the last byte that isn't zero.
pub fn last_used_byte(file: &Path) -> u64 {
    let bytes = std::fs::read(file).expect("read");
    bytes.iter().rposition(|byte| *byte != 0).expect("the file has content") as u64
}

/// Keeps `command` from inheriting `ETCD_*` variables, which would configure a server.
pub fn without_settings(mut command: Command) -> Command {
    for name in std::env::vars().map(|(name, _)| name).filter(|name| name.starts_with("ETCD_")) {
        command.env_remove(name);
    }
    command
}

/// The name, data directory and ports of a member or proxy. It can be started repeatedly on the same data.
pub struct Instance {
    pub name: String,
    pub data_dir: PathBuf,
    /// Where tests connect.
    pub client_port: u16,
    /// Where the server listens. Differs from `client_port` if `TEST_TRANSPORT` selects TLS or HTTP/2.
    server_port: u16,
    pub peer_port: u16,
    /// Additional flags of [`Instance::command`].
    pub flags: Vec<String>,
    _scratch: Option<tempfile::TempDir>,
}

impl Instance {
    /// An instance with a temporary data directory.
    pub fn new() -> Self {
        let scratch = tempfile::tempdir().expect("a scratch directory");
        let data_dir = scratch.path().join("data");
        Self { _scratch: Some(scratch), ..Self::at(&data_dir) }
    }

    pub fn with_flags(flags: &[&str]) -> Self {
        Self { flags: flags.iter().map(|&flag| flag.to_owned()).collect(), ..Self::new() }
    }

    pub fn at(data_dir: &Path) -> Self {
        let client_port = free_port();
        Self {
            name: "default".to_owned(),
            data_dir: data_dir.to_owned(),
            client_port,
            server_port: Transport::selected().server_port(client_port),
            peer_port: free_port(),
            flags: Vec::new(),
            _scratch: None,
        }
    }

    /// An instance with its data in `scratch/name`.
    pub fn named(name: &str, scratch: &Path) -> Self {
        Self { name: name.to_owned(), ..Self::at(&scratch.join(name)) }
    }

    pub fn client_url(&self) -> String {
        format!("http://127.0.0.1:{}", self.client_port)
    }

    /// The URL on which the server listens for clients.
    pub fn server_url(&self) -> String {
        format!("{}://127.0.0.1:{}", Transport::selected().scheme(), self.server_port)
    }

    pub fn peer_url(&self) -> String {
        format!("http://127.0.0.1:{}", self.peer_port)
    }

    /// The command line of `program`, which is ringd or etcd, without the flags that select its cluster.
    pub fn command_of(&self, program: &Path) -> Command {
        let (client, peer) = (self.server_url(), self.peer_url());
        let mut command = without_settings(Command::new(program));
        command.args(["--name", &self.name, "--data-dir"]).arg(&self.data_dir);
        command.args(["--listen-client-urls", &client, "--advertise-client-urls", &client]);
        command.args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer]);
        if Transport::selected().has_tls {
            let file = transport::certificate();
            command.arg("--cert-file").arg(file).arg("--key-file").arg(file);
        }
        command
    }

    /// The command line of the only member of a cluster.
    pub fn command(&self) -> Command {
        let mut command = self.command_of(Path::new(env!("CARGO_BIN_EXE_ringd")));
        command.args(["--initial-cluster", &format!("{}={}", self.name, self.peer_url())]).args(&self.flags);
        command
    }

    /// Starts the only member of a cluster and waits until it serves clients.
    pub fn start(&self) -> Server {
        self.started(self.spawn())
    }

    /// Returns `server` when it serves clients.
    pub fn started(&self, server: Server) -> Server {
        self.wait_until_served(&server);
        server
    }

    /// Starts the only member of a cluster without waiting.
    pub fn spawn(&self) -> Server {
        Server::spawn(self.command())
    }

    /// Starts ringd as a member or proxy. `args` are the flags that select its cluster.
    pub fn ringd(&self, args: &[&str]) -> Server {
        let mut command = self.command_of(Path::new(env!("CARGO_BIN_EXE_ringd")));
        command.args(args);
        Server::spawn(command)
    }

    /// Starts a real etcd.
    pub fn etcd(&self, program: &Path, args: &[&str]) -> Server {
        let mut command = self.command_of(program);
        command.args(args).arg("--enable-v2");
        Server::spawn(command)
    }

    /// Waits until a linearizable read succeeds, or is refused by a member without the v2 API.
    pub fn wait_until_served(&self, server: &Server) {
        let status = if self.flags.iter().any(|flag| flag == "--enable-v2=false") { 404 } else { 200 };
        wait_until(&format!("{} to serve", self.name), || {
            let is_served =
                self.try_request("GET", "/v2/keys/?quorum=true", "").is_some_and(|answer| answer.status == status);
            assert!(is_served || !server.has_exited(), "{} exited: {}", self.name, server.stderr());
            is_served
        });
    }

    pub fn connect(&self) -> Client {
        Client::open(self.client_port).expect("the server accepts connections")
    }

    /// Sends a request on a new connection. `None` if there is no response.
    pub fn try_request(&self, method: &str, path: &str, form: &str) -> Option<HttpResponse> {
        Client::open(self.client_port).ok()?.try_request(method, path, form).ok()
    }

    /// Sends a request on a new connection. Panics if there is no response.
    pub fn request(&self, method: &str, path: &str, form: &str) -> HttpResponse {
        self.connect().request(method, path, form)
    }

    /// The text of `/metrics`.
    pub fn metrics(&self) -> String {
        self.request("GET", "/metrics", "").text()
    }

    /// The current value of a metric, NaN if there is none.
    pub fn metric(&self, name: &str) -> f64 {
        metric(&self.metrics(), name)
    }
}

/// A server process, killed when dropped. If a test fails, this prints the end of the log.
pub struct Server {
    pub child: Child,
    log: tempfile::NamedTempFile,
}

impl Server {
    pub fn spawn(mut command: Command) -> Self {
        let log = tempfile::NamedTempFile::new().expect("a log file");
        let stderr = log.reopen().expect("a log file");
        let child = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(stderr).spawn();
        Self { child: child.expect("the server starts"), log }
    }

    /// The log up to now. A thread of the server writes it with a delay, so this waits briefly for the log to stop
    /// growing.
    pub fn stderr(&self) -> String {
        let read = || std::fs::read_to_string(self.log.path()).unwrap_or_default();
        let mut log = read();
        for _ in 0..LOG_READS_MAX {
            if self.has_exited() {
                return read();
            }
            std::thread::sleep(LOG_PAUSE);
            let before = log.len();
            log = read();
            if log.len() == before {
                break;
            }
        }
        log
    }

    /// Waits until the log contains `text`.
    pub fn wait_for_log(&self, text: &str) {
        let begun = Instant::now();
        while !self.stderr().contains(text) {
            assert!(begun.elapsed() < PATIENCE, "timed out waiting for {text:?} in {}", self.stderr());
        }
    }

    /// Kills the process (SIGKILL) and waits for its end.
    pub fn kill(mut self) {
        self.child.kill().expect("kill");
        self.child.wait().expect("wait");
    }

    pub fn has_exited(&self) -> bool {
        std::fs::read_to_string(format!("/proc/{}/stat", self.pid()))
            .map_or(true, |stat| stat.rsplit_once(") ").is_some_and(|(_, rest)| rest.starts_with('Z')))
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Sends a signal by its number.
    pub fn signal(&self, signal: i32) {
        let pid = rustix::process::Pid::from_child(&self.child);
        let signal = rustix::process::Signal::from_named_raw(signal).expect("a signal");
        rustix::process::kill_process(pid, signal).expect("kill");
    }

    /// Waits until the process exits by itself.
    pub fn wait_for_exit(&mut self) -> ExitStatus {
        let begun = Instant::now();
        loop {
            if let Some(status) = self.child.try_wait().expect("a child") {
                return status;
            }
            assert!(begun.elapsed() < PATIENCE, "the server doesn't exit: {}", self.stderr());
            std::thread::sleep(Duration::from_millis(5));
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let log = self.stderr();
            let lines: Vec<&str> = log.lines().collect();
            eprintln!(
                "the log of process {} ends with:\n{}",
                self.pid(),
                lines[lines.len().saturating_sub(50)..].join("\n")
            );
        }
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[derive(Clone, Debug)]
pub struct HttpResponse {
    pub status: u16,
    /// The status line and the headers.
    pub head: String,
    pub body: Vec<u8>,
}

impl HttpResponse {
    pub fn header(&self, name: &str) -> Option<&str> {
        self.head.lines().skip(1).find_map(|line| {
            let (key, value) = line.split_once(':')?;
            key.eq_ignore_ascii_case(name).then_some(value.trim())
        })
    }

    /// The value of `X-Etcd-Index`.
    pub fn etcd_index(&self) -> u64 {
        self.header("x-etcd-index").and_then(|value| value.parse().ok()).expect("X-Etcd-Index")
    }

    pub fn text(&self) -> String {
        String::from_utf8(self.body.clone()).expect("a UTF-8 body")
    }

    pub fn json(&self) -> serde_json::Value {
        serde_json::from_slice(&self.body).expect("a JSON body")
    }
}

/// Connects to a loopback port from another loopback address, such as 127.0.0.2. The server counts limits per address.
pub fn connect_from(address: [u8; 4], port: u16) -> io::Result<TcpStream> {
    use rustix::net::{AddressFamily, SocketType, bind, connect, socket};
    let socket = socket(AddressFamily::INET, SocketType::STREAM, None)?;
    bind(&socket, &SocketAddr::from((address, 0)))?;
    connect(&socket, &SocketAddr::from(([127, 0, 0, 1], port)))?;
    Ok(TcpStream::from(socket))
}

/// The request line and headers of a request with a form of `length` bytes.
pub fn form_head(method: &str, path: &str, length: usize) -> String {
    format!(
        "{method} {path} HTTP/1.1\r\nHost: x\r\nContent-Type: application/x-www-form-urlencoded\r\n\
         Content-Length: {length}\r\n\r\n"
    )
}

/// An HTTP/1.1 connection that is kept open between requests.
pub struct Client {
    pub stream: TcpStream,
    buffer: Vec<u8>,
}

impl Client {
    /// Connects to a loopback port.
    pub fn open(port: u16) -> io::Result<Self> {
        Self::connect(SocketAddr::from(([127, 0, 0, 1], port)), REQUEST_TIMEOUT)
    }

    /// Connects to any address. `timeout` limits the connection attempt, and each later read and write.
    pub fn connect(address: SocketAddr, timeout: Duration) -> io::Result<Self> {
        let stream = TcpStream::connect_timeout(&address, timeout)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(timeout))?;
        stream.set_write_timeout(Some(timeout))?;
        Ok(Self { stream, buffer: Vec::new() })
    }

    /// Sends a request with a form as its body. Panics if there is no response.
    pub fn request(&mut self, method: &str, path: &str, form: &str) -> HttpResponse {
        self.try_request(method, path, form).unwrap_or_else(|error| panic!("{method} {path}: no response: {error}"))
    }

    /// Sends a request with a form as its body.
    pub fn try_request(&mut self, method: &str, path: &str, form: &str) -> io::Result<HttpResponse> {
        self.try_send(form_head(method, path, form.len()) + form)?;
        self.try_receive(method == "HEAD")
    }

    /// Sends a POST request with a JSON body.
    pub fn post_json(&mut self, path: &str, body: &str) -> io::Result<HttpResponse> {
        let length = body.len();
        self.try_send(format!(
            "POST {path} HTTP/1.1\r\nHost: x\r\nContent-Type: application/json\r\nContent-Length: {length}\r\n\r\n{body}"
        ))?;
        self.try_receive(false)
    }

    /// Sends a GET request, such as a watch, without waiting for the response.
    pub fn begin_get(&mut self, path: &str) {
        self.send(format!("GET {path} HTTP/1.1\r\nHost: x\r\n\r\n"));
    }

    /// Sends bytes. Panics if the server has closed the connection.
    pub fn send(&mut self, bytes: impl AsRef<[u8]>) {
        self.try_send(bytes).expect("the connection is open");
    }

    pub fn try_send(&mut self, bytes: impl AsRef<[u8]>) -> io::Result<()> {
        self.stream.write_all(bytes.as_ref())
    }

    /// Removes and returns the received bytes that don't belong to a response that was returned.
    pub fn take_buffer(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.buffer)
    }

    fn fill(&mut self) -> io::Result<()> {
        let mut chunk = [0; 64 << 10];
        let read = loop {
            match self.stream.read(&mut chunk) {
                // This happens when the test process is stopped and continued.
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                result => break result?,
            }
        };
        if read == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        self.buffer.extend_from_slice(&chunk[..read]);
        Ok(())
    }

    fn take_line(&mut self) -> io::Result<String> {
        loop {
            if let Some(at) = self.buffer.windows(2).position(|pair| pair == b"\r\n") {
                let line = String::from_utf8_lossy(&self.buffer[..at]).into_owned();
                self.buffer.drain(..at + 2);
                return Ok(line);
            }
            self.fill()?;
        }
    }

    /// Receives the response to a request whose method isn't HEAD. Panics if there is none.
    pub fn receive(&mut self) -> HttpResponse {
        self.try_receive(false).expect("a response")
    }

    /// Receives one response. With `head_only`, the response has no body, because the method was HEAD.
    pub fn try_receive(&mut self, head_only: bool) -> io::Result<HttpResponse> {
        let mut response = self.receive_head()?;
        let mut body = Vec::new();
        if !head_only {
            self.receive_body(&response, |part| body.extend_from_slice(part))?;
        }
        response.body = body;
        Ok(response)
    }

    /// Receives a start line with its headers, and the empty line behind them.
    fn take_head(&mut self) -> io::Result<String> {
        let end = loop {
            if let Some(at) = self.buffer.windows(4).position(|four| four == b"\r\n\r\n") {
                break at + 4;
            }
            self.fill()?;
        };
        let head = String::from_utf8_lossy(&self.buffer[..end]).into_owned();
        self.buffer.drain(..end);
        Ok(head)
    }

    /// Receives the status line and the headers of a response.
    pub fn receive_head(&mut self) -> io::Result<HttpResponse> {
        let head = self.take_head()?;
        let status = head.split(' ').nth(1).and_then(|code| code.parse().ok()).ok_or(io::ErrorKind::InvalidData)?;
        Ok(HttpResponse { status, head, body: Vec::new() })
    }

    /// Receives the body of a response, and passes each part to `sink` as soon as it arrives.
    pub fn receive_body(&mut self, head: &HttpResponse, mut sink: impl FnMut(&[u8])) -> io::Result<()> {
        if head.status < 200 || head.status == 204 || head.status == 304 {
            return Ok(());
        }
        if head.header("transfer-encoding") == Some("chunked") {
            loop {
                let size = usize::from_str_radix(&self.take_line()?, 16).map_err(|_| io::ErrorKind::InvalidData)?;
                if size == 0 {
                    // Trailers may follow. An empty line ends them.
                    while !self.take_line()?.is_empty() {}
                    return Ok(());
                }
                self.receive_part(size, &mut sink)?;
                self.take_line()?;
            }
        }
        if let Some(length) = head.header("content-length").and_then(|value| value.parse().ok()) {
            return self.receive_part(length, &mut sink);
        }
        // The end of the connection ends the body.
        loop {
            sink(&self.take_buffer());
            match self.fill() {
                Err(error) if is_end(&error) => return Ok(()),
                result => result?,
            }
        }
    }

    fn receive_part(&mut self, mut length: usize, sink: &mut impl FnMut(&[u8])) -> io::Result<()> {
        while length > 0 {
            if self.buffer.is_empty() {
                self.fill()?;
            }
            let part = length.min(self.buffer.len());
            sink(&self.buffer[..part]);
            self.buffer.drain(..part);
            length -= part;
        }
        Ok(())
    }

    /// Waits until the server sends data or closes the connection. Returns whether the connection is closed.
    pub fn is_closed(&mut self) -> bool {
        self.fill().is_err_and(|error| is_end(&error))
    }
}

fn is_end(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset)
}
