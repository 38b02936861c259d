//! A client that sends each batch with one write, and only to a member that sleeps. A faster or slower member then gets the same work.

use std::fs;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::sync::Arc;
use std::time::Instant;

use ringbench::grpc::{GrpcConnection, GrpcEvent};
use ringd_client::Tls;
use ringd_testkit::PATIENCE;
use ringd_testkit::authority::CertificateFiles;
use ringd_testkit::bench::Error;
use rustls::{ClientConfig, ClientConnection, StreamOwned};

use crate::counter::Counted;
use crate::requests::Case;

trait Stream: Read + Write {}

impl<S: Read + Write> Stream for S {}

pub struct Client<'a> {
    case: &'a Case,
    messages: Vec<Vec<u8>>,
    server_pid: u32,
    stream: Box<dyn Stream>,
    grpc: GrpcConnection,
    /// The start of an incomplete frame.
    input: Vec<u8>,
}

impl<'a> Client<'a> {
    /// Runs a round, which has the handshakes, lets buffers grow, and lets valgrind translate the code.
    pub fn warmed_up(server: &Counted, case: &'a Case, certificates: &CertificateFiles) -> Result<Self, Error> {
        let port = if case.has_tls { server.tls_port } else { server.instance.client_port };
        let socket = TcpStream::connect((Ipv4Addr::LOCALHOST, port))?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(PATIENCE))?;

        let mut client = Self {
            case,
            messages: (0..case.calls).map(|number| (case.request)(&format!("/counts/k{number:08}"))).collect(),
            server_pid: server.process.pid(),
            stream: if case.has_tls { Box::new(encrypted(socket, certificates)?) } else { Box::new(socket) },
            grpc: GrpcConnection::new(None),
            input: Vec::new(),
        };
        client.run_round()?;
        Ok(client)
    }

    pub fn run_round(&mut self) -> Result<(), Error> {
        (0..self.case.batches).try_for_each(|_| self.run_batch())
    }

    fn run_batch(&mut self) -> Result<(), Error> {
        for message in &self.messages {
            let stream = self.grpc.start_call(self.case.method.path(), "counts");
            self.grpc.send_message(stream, message, true);
        }

        let (mut open, mut events, mut buffer) = (self.case.calls, Vec::new(), [0; 16 << 10]);
        while open > 0 {
            self.stream.write_all(&std::mem::take(&mut self.grpc.output))?;
            self.stream.flush()?;

            let read = self.stream.read(&mut buffer)?;
            self.input.extend_from_slice(&buffer[..read]);
            let used = self.grpc.receive(&self.input, &mut events).filter(|_| read > 0);
            self.input.drain(..used.ok_or("the member has ended the connection")?);

            for event in events.drain(..) {
                match event {
                    GrpcEvent::End { succeeded: true, .. } => open -= 1,
                    GrpcEvent::End { .. } => return Err(format!("{} has failed", self.case.name).into()),
                    GrpcEvent::Message { .. } => {}
                }
            }
        }
        self.wait_until_server_sleeps()
    }

    /// Polls, because a pause would let further threads of the member fall asleep.
    fn wait_until_server_sleeps(&self) -> Result<(), Error> {
        let start = Instant::now();
        while !fs::read_to_string(format!("/proc/{}/stat", self.server_pid))?.contains(") S ") {
            if start.elapsed() > PATIENCE {
                return Err("the event loop doesn't sleep after its responses".into());
            }
            std::thread::yield_now();
        }
        Ok(())
    }
}

fn encrypted(socket: TcpStream, certificates: &CertificateFiles) -> Result<impl Stream + use<>, Error> {
    let [certificate, key, authority] = ["good.crt", "good.key", "ca.crt"].map(|name| certificates.path(name));
    let mut config = ClientConfig::clone(&*Tls::load(Some(&certificate), Some(&key), Some(&authority))?.config()?);
    config.alpn_protocols = vec![b"h2".to_vec()];
    let name = socket.peer_addr()?.ip().into();
    Ok(StreamOwned::new(ClientConnection::new(Arc::new(config), name)?, socket))
}
