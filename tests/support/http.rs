//! An HTTP/1.1 client that shares no code with the server.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

/// How long a test waits for a response that must come. A server closes stalled connections after 60 s by default, so with a longer
/// wait, a test of an earlier close would always pass.
pub(crate) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(55);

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
    pub(crate) buffer: Vec<u8>,
}

impl Client {
    /// Connects to a loopback port.
    pub fn open(port: u16) -> io::Result<Self> {
        Self::connect(SocketAddr::from(([127, 0, 0, 1], port)), RESPONSE_TIMEOUT)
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

    pub(crate) fn fill(&mut self) -> io::Result<()> {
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
    pub(crate) fn take_head(&mut self) -> io::Result<String> {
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
