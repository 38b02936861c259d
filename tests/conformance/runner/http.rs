//! HTTP requests that are sent exactly as a case describes them.

use std::io;
use std::net::{Shutdown, TcpStream};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::thread;
use std::time::{Duration, Instant};

use ringd_testkit::messages::readable;
use ringd_testkit::{Client, HttpResponse};

/// How long a request in the background waits for the connection, and for further bytes.
const BACKGROUND_TIMEOUT: Duration = Duration::from_secs(60);
/// Pause after the headers of a response, because the server may register a watcher just after it has sent them.
const REGISTRATION_TIME: Duration = Duration::from_millis(50);

#[derive(Clone, Debug)]
pub struct Request {
    pub method: String,
    /// Path and query, as they are sent.
    pub path: String,
    pub headers: Vec<(String, String)>,
    pub body: Option<Vec<u8>>,
}

pub fn connect(host_port: &str, timeout: Duration) -> io::Result<Client> {
    Client::connect(host_port.parse().map_err(io::Error::other)?, timeout)
}

impl Request {
    pub fn new(method: &str, path: &str) -> Self {
        Self { method: method.to_owned(), path: path.to_owned(), headers: Vec::new(), body: None }
    }

    fn send(&self, client: &mut Client) -> io::Result<()> {
        let host = client.stream.peer_addr()?;
        let mut head = format!("{} {} HTTP/1.1\r\nHost: {host}\r\n", self.method, self.path);
        for (name, value) in &self.headers {
            head.push_str(&format!("{name}: {value}\r\n"));
        }
        let has_length = self.headers.iter().any(|(name, _)| name.eq_ignore_ascii_case("content-length"));
        if !has_length && (self.body.is_some() || matches!(self.method.as_str(), "PUT" | "POST")) {
            head.push_str(&format!("Content-Length: {}\r\n", self.body.as_ref().map_or(0, Vec::len)));
        }
        head.push_str("\r\n");
        match client.try_send([head.as_bytes(), self.body.as_deref().unwrap_or_default()].concat()) {
            // A server may respond and close the connection before it has read a large body.
            Err(e) if matches!(e.kind(), io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionReset) => Ok(()),
            result => result,
        }
    }

    fn receive_head(&self, client: &mut Client) -> io::Result<HttpResponse> {
        loop {
            let head = client.receive_head()?;
            if head.status >= 200 {
                return Ok(head);
            }
        }
    }

    /// Receives the body, unless the method is HEAD.
    fn receive_body(&self, client: &mut Client, head: &HttpResponse, sink: impl FnMut(&[u8])) -> io::Result<()> {
        if self.method == "HEAD" { Ok(()) } else { client.receive_body(head, sink) }
    }

    /// Sends the request on an open connection and receives the response.
    pub fn send_on(&self, client: &mut Client) -> io::Result<HttpResponse> {
        self.send(client)?;
        let mut response = self.receive_head(client)?;
        let mut body = Vec::new();
        self.receive_body(client, &response, |part| body.extend_from_slice(part))?;
        response.body = body;
        Ok(response)
    }

    /// Sends the request on a new connection and receives the response.
    pub fn send_to(&self, host_port: &str, timeout: Duration) -> io::Result<HttpResponse> {
        self.send_on(&mut connect(host_port, timeout)?)
    }
}

/// What a request in the background has received.
#[derive(Default)]
pub struct RequestProgress {
    /// The head, and the part of the body that has arrived.
    pub response: Option<HttpResponse>,
    pub has_ended: bool,
    pub error: Option<String>,
}

impl RequestProgress {
    /// The complete lines of the body. The last line is complete once the response has ended.
    pub fn lines(&self) -> Vec<String> {
        let body = self.response.as_ref().map_or(&[][..], |response| &response.body);
        let mut lines: Vec<&[u8]> = body.split(|byte| *byte == b'\n').collect();
        if !self.has_ended || lines.last().is_some_and(|line| line.is_empty()) {
            lines.pop();
        }
        lines.into_iter().map(readable).collect()
    }
}

/// A request that waits in the background, such as a watch. Dropping it closes its connection.
pub struct BackgroundRequest {
    pub path: String,
    progress: Arc<(Mutex<RequestProgress>, Condvar)>,
    socket: TcpStream,
}

impl BackgroundRequest {
    /// Sends the request, and waits for at most `limit` for the headers of the response, which a watch receives at once.
    pub fn start(host_port: &str, request: Request, limit: Duration) -> io::Result<Self> {
        let mut client = connect(host_port, BACKGROUND_TIMEOUT)?;
        let socket = client.stream.try_clone()?;
        let progress = Arc::<(Mutex<RequestProgress>, Condvar)>::default();
        let (shared, path) = (Arc::clone(&progress), request.path.clone());
        thread::spawn(move || {
            let update = |change: &mut dyn FnMut(&mut RequestProgress)| {
                change(&mut shared.0.lock().expect("no thread has panicked with the lock"));
                shared.1.notify_all();
            };
            let mut receive = || {
                request.send(&mut client)?;
                let head = request.receive_head(&mut client)?;
                update(&mut |progress| progress.response = Some(head.clone()));
                request.receive_body(&mut client, &head, |part| {
                    update(&mut |progress| progress.response.as_mut().expect("a head").body.extend_from_slice(part));
                })
            };
            let error = receive().err().map(|error| error.to_string());
            update(&mut |progress| (progress.error, progress.has_ended) = (error.clone(), true));
        });
        let request = Self { path, progress, socket };
        drop(request.wait(limit, |progress| progress.response.is_some()));
        thread::sleep(REGISTRATION_TIME);
        Ok(request)
    }

    pub fn is_stream(&self) -> bool {
        self.path.contains("stream=true")
    }

    /// Waits until the request has ended or `condition` holds, for at most `limit`.
    pub fn wait(
        &self,
        limit: Duration,
        condition: impl Fn(&RequestProgress) -> bool,
    ) -> MutexGuard<'_, RequestProgress> {
        let until = Instant::now() + limit;
        let mut progress = self.progress.0.lock().expect("no thread has panicked with the lock");
        while !progress.has_ended && !condition(&progress) {
            let left = until.saturating_duration_since(Instant::now());
            if left.is_zero() {
                break;
            }
            progress = self.progress.1.wait_timeout(progress, left).expect("no thread has panicked with the lock").0;
        }
        progress
    }

    /// Closes the connection.
    pub fn close(&self) {
        // This fails if the server has already closed the connection.
        self.socket.shutdown(Shutdown::Both).ok();
    }
}

impl Drop for BackgroundRequest {
    fn drop(&mut self) {
        self.close();
    }
}
