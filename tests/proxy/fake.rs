//! A fake member that returns a list of members, and reacts to all other requests as a test needs.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// The reaction to a request, after its headers have been received.
#[derive(Clone, Copy, Debug)]
pub enum Behavior {
    Close,
    /// Keeps the connection open, and never responds.
    NoResponse,
    /// Like `NoResponse`, but with a small receive buffer, so that the proxy can't send a large body.
    ReadNoBody,
    /// Sends these bytes and closes the connection.
    Respond(&'static [u8]),
}

pub struct FakeMember {
    pub port: u16,
    requests: Arc<Mutex<Vec<String>>>,
}

impl FakeMember {
    /// Starts a member of a cluster in which `others` are the client URLs of the other members.
    pub fn start(behavior: Behavior, others: &[String]) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a listener");
        if matches!(behavior, Behavior::ReadNoBody) {
            // Accepted connections inherit the small buffer, which is full soon.
            rustix::net::sockopt::set_socket_recv_buffer_size(&listener, 4096).expect("a smaller buffer");
        }
        let port = listener.local_addr().expect("an address").port();
        let requests = Arc::new(Mutex::new(Vec::new()));
        let mut urls = vec![format!("http://127.0.0.1:{port}")];
        urls.extend_from_slice(others);
        let list: Vec<String> = urls
            .iter()
            .enumerate()
            .map(|(id, url)| {
                format!(
                    r#"{{"id":{},"peerURLs":["http://127.0.0.1:{port}"],"name":"x","clientURLs":["{url}"]}}"#,
                    id + 1
                )
            })
            .collect();
        let members = format!("[{}]", list.join(","));
        let recorded = Arc::clone(&requests);
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let (members, requests) = (members.clone(), Arc::clone(&recorded));
                std::thread::spawn(move || serve(stream, behavior, &members, &requests));
            }
        });
        Self { port, requests }
    }

    pub fn url(&self) -> String {
        format!("http://127.0.0.1:{}", self.port)
    }

    /// The received requests, except those for the list of members and for the health.
    pub fn requests(&self) -> Vec<String> {
        self.requests.lock().expect("no thread panicked while holding the lock").clone()
    }
}

fn serve(mut stream: TcpStream, behavior: Behavior, members: &str, requests: &Mutex<Vec<String>>) {
    let mut request = Vec::new();
    let mut chunk = [0; 4096];
    while !request.windows(4).any(|end| end == b"\r\n\r\n") {
        match stream.read(&mut chunk) {
            Ok(read @ 1..) => request.extend_from_slice(&chunk[..read]),
            _ => return,
        }
    }
    let text = String::from_utf8_lossy(&request).into_owned();
    if text.starts_with("GET /members ") {
        let _ = write!(
            stream,
            "HTTP/1.1 200 OK\r\nX-Etcd-Cluster-Id: 7\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{members}",
            members.len()
        );
        return;
    }
    if text.starts_with("GET /health?") {
        let _ = stream
            .write_all(b"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 17\r\n\r\n{\"health\":\"true\"}");
        return;
    }
    requests.lock().expect("no thread panicked while holding the lock").push(text);
    match behavior {
        Behavior::Close => {}
        Behavior::NoResponse | Behavior::ReadNoBody => std::thread::sleep(Duration::from_secs(3600)),
        Behavior::Respond(bytes) => {
            let _ = stream.write_all(bytes);
            let _ = stream.shutdown(Shutdown::Write);
            let _ = stream.read(&mut chunk);
        }
    }
}
