//! A connection to the server, with the gRPC calls on its streams.

use std::io::{self, Read, Write};
use std::net::SocketAddr;
use std::rc::Rc;

use mio::Registry;
use ringbench::grpc::{GrpcConnection, GrpcEvent};

use crate::results::BenchError;
use crate::stream::{ServerStream, TlsTarget};

pub const READ_BUFFER_BYTES: usize = 256 << 10;

/// The connection is closed, or broken with this error.
#[derive(Debug)]
pub struct Closed(pub Option<io::Error>);

pub struct Connection {
    stream: ServerStream,
    pub grpc: GrpcConnection,
    /// Received bytes that don't form a complete frame.
    input: Vec<u8>,
}

impl Connection {
    /// Connects, and registers the socket for events with the number `index`. `token` is the user's authentication
    /// token.
    pub fn open(
        address: SocketAddr,
        tls: Option<&TlsTarget>,
        registry: &Registry,
        index: usize,
        token: Option<Rc<str>>,
    ) -> Result<Self, BenchError> {
        let stream = ServerStream::connect(address, tls, registry, index)?;
        Ok(Self::new(stream, GrpcConnection::new(token)))
    }

    pub fn new(stream: ServerStream, grpc: GrpcConnection) -> Self {
        Self { stream, grpc, input: Vec::new() }
    }

    /// Must be called first for each event of the socket.
    pub fn handle_event(&mut self) -> Result<(), Closed> {
        self.stream.handle_event().map_err(|error| Closed(Some(error)))
    }

    /// Reads from the socket once, and appends the resulting gRPC events to `events`. Returns whether the socket may
    /// have more data.
    pub fn receive(&mut self, buffer: &mut [u8], events: &mut Vec<GrpcEvent>) -> Result<bool, Closed> {
        let read = match self.stream.read(buffer) {
            Ok(0) => return Err(Closed(None)),
            Ok(read) => read,
            Err(e) if e.kind() == io::ErrorKind::WouldBlock => return Ok(false),
            Err(e) if e.kind() == io::ErrorKind::Interrupted => return Ok(true),
            Err(e) => return Err(Closed(Some(e))),
        };
        if self.input.is_empty() {
            let consumed = self.grpc.receive(&buffer[..read], events).ok_or(Closed(None))?;
            self.input.extend_from_slice(&buffer[consumed..read]);
        } else {
            self.input.extend_from_slice(&buffer[..read]);
            let consumed = self.grpc.receive(&self.input, events).ok_or(Closed(None))?;
            self.input.drain(..consumed);
        }
        Ok(read == buffer.len() || !self.stream.short_read_drains())
    }

    /// Sends the output until the socket is full. The next event of the socket continues.
    pub fn flush(&mut self) -> Result<(), Closed> {
        while !self.grpc.output.is_empty() {
            match self.stream.write(&self.grpc.output) {
                Ok(written) => drop(self.grpc.output.drain(..written)),
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                Err(e) => return Err(Closed(Some(e))),
            }
        }
        Ok(())
    }
}
