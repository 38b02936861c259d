//! A connection to the server, with the bytes that wait on either side.

use std::io::{self, Read, Write};

use mio::event::Event;
use ringbench::grpc::{CallError, GrpcConnection, GrpcEvent};

use crate::stream::ServerStream;

pub const READ_BUFFER_BYTES: usize = 256 << 10;

/// Why a connection has ended.
#[derive(Debug, thiserror::Error)]
pub enum Closed {
    #[error("the server closed the connection")]
    ByServer,
    #[error("the server sent GOAWAY")]
    GoAway,
    #[error("the server's response is invalid")]
    Invalid,
    #[error("a watch has ended: {0}")]
    WatchEnded(String),
    #[error("{}", if .0.raw_os_error().is_some() { ringd_client::plain(.0) } else { ringd_client::tls_words(.0) })]
    Broken(#[from] io::Error),
}

pub struct Socket {
    stream: ServerStream,
    /// Received bytes that the caller couldn't use yet.
    input: Vec<u8>,
    /// The end of the connection has arrived, so no further event follows.
    is_ending: bool,
}

impl Socket {
    pub fn new(stream: ServerStream) -> Self {
        Self { stream, input: Vec::new(), is_ending: false }
    }

    /// Must be called first for each event of the socket.
    pub fn handle_event(&mut self, event: &Event) -> Result<(), Closed> {
        self.is_ending |= event.is_read_closed() || event.is_error();
        Ok(self.stream.handle_event()?)
    }

    /// Reads from the socket once. `consume` gets all unused bytes, and returns how many it has used. Returns whether the
    /// socket may have more data.
    pub fn receive(
        &mut self,
        buffer: &mut [u8],
        consume: impl FnOnce(&[u8]) -> Result<usize, Closed>,
    ) -> Result<bool, Closed> {
        let read = match self.stream.read(buffer) {
            Ok(0) => return Err(Closed::ByServer),
            Ok(read) => read,
            Err(e) if e.kind() == io::ErrorKind::WouldBlock && self.is_ending => return Err(Closed::ByServer),
            Err(e) if e.kind() == io::ErrorKind::WouldBlock => return Ok(false),
            Err(e) if e.kind() == io::ErrorKind::Interrupted => return Ok(true),
            Err(e) => return Err(e.into()),
        };

        if self.input.is_empty() {
            let consumed = consume(&buffer[..read])?;
            self.input.extend_from_slice(&buffer[consumed..read]);
        } else {
            self.input.extend_from_slice(&buffer[..read]);
            let consumed = consume(&self.input)?;
            self.input.drain(..consumed);
        }
        Ok(read == buffer.len() || self.is_ending || !self.stream.short_read_drains())
    }

    /// Sends and removes `output` until the socket is full. The next event of the socket continues.
    pub fn flush(&mut self, output: &mut Vec<u8>) -> Result<(), Closed> {
        let mut sent = 0;
        while sent < output.len() {
            match self.stream.write(&output[sent..]) {
                Ok(written) => sent += written,
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => break,
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                Err(e) => return Err(e.into()),
            }
        }
        output.drain(..sent);
        Ok(())
    }
}

/// Like [`GrpcConnection::receive`], with the cause of the end.
pub fn receive_frames(grpc: &mut GrpcConnection, input: &[u8], events: &mut Vec<GrpcEvent>) -> Result<usize, Closed> {
    grpc.receive(input, events).ok_or_else(|| match grpc.details() {
        Some(details) if details.has_go_away => Closed::GoAway,
        _ => Closed::Invalid,
    })
}

/// Removes the error of a call that has ended.
pub fn take_error(grpc: &mut GrpcConnection, stream: u32) -> Option<CallError> {
    grpc.details()?.take_error(stream)
}

/// A socket with gRPC calls.
pub struct Connection {
    pub socket: Socket,
    pub grpc: GrpcConnection,
}

impl Connection {
    /// Like [`Socket::receive`]. Appends the resulting gRPC events to `events`.
    pub fn receive(&mut self, buffer: &mut [u8], events: &mut Vec<GrpcEvent>) -> Result<bool, Closed> {
        self.socket.receive(buffer, |input| receive_frames(&mut self.grpc, input, events))
    }

    pub fn flush(&mut self) -> Result<(), Closed> {
        self.socket.flush(&mut self.grpc.output)
    }
}
