//! A gRPC connection that is opened without blocking, and says why it or a call has failed.

use std::io;

use mio::event::Event;
use mio::net::TcpStream;
use mio::{Interest, Registry, Token};
use prost::Message;
use ringbench::grpc::{CallError, Details, GrpcConnection, GrpcEvent};
use ringd_messages::v3::Method;

use crate::connection::{Closed, Connection, Socket};
use crate::stream::ServerStream;
use crate::target::Target;

/// Why a connection has ended.
pub enum Ended {
    /// There was no TCP connection.
    Unreachable(String),
    /// The server has closed it before it has accepted HTTP/2, or the TLS handshake has failed.
    Refused(String),
    /// It has worked before.
    Interrupted(String),
}

/// A message of a call, or its end. A call that has one response also ends after that.
pub struct Response {
    pub stream: u32,
    pub result: Result<Vec<u8>, CallError>,
}

pub struct Channel {
    /// The socket until it is connected. TLS begins only then, because a fleet would compute many keys for servers that are down.
    dialing: Option<TcpStream>,
    connection: Option<Connection>,
}

fn unreachable(error: io::Error) -> Ended {
    Ended::Unreachable(ringd_client::plain(&error))
}

fn details(connection: &mut Connection) -> &mut Details {
    connection.grpc.details().expect("the connection was created with details")
}

impl Channel {
    /// Begins to connect, and registers the socket for events with the number `index`.
    pub fn dial(target: &Target, registry: &Registry, index: usize) -> Result<Self, Ended> {
        let mut socket = TcpStream::connect(target.address).map_err(unreachable)?;
        registry.register(&mut socket, Token(index), Interest::READABLE | Interest::WRITABLE).map_err(unreachable)?;
        Ok(Self { dialing: Some(socket), connection: None })
    }

    /// Whether calls can begin. Like gRPC, this waits for the settings of the server.
    pub fn is_open(&mut self) -> bool {
        self.connection.as_mut().is_some_and(|connection| details(connection).has_settings)
    }

    /// Handles an event of the socket. Responses may precede the end of the connection.
    pub fn receive(&mut self, event: &Event, target: &Target, buffer: &mut [u8]) -> (Vec<Response>, Result<(), Ended>) {
        let connected = self.finish_dialing(target).map_err(unreachable);
        let Some(connection) = &mut self.connection else { return (Vec::new(), connected) };

        let mut events = Vec::new();
        let result = read(connection, event, buffer, &mut events);
        let responses = events.into_iter().map(|event| match event {
            GrpcEvent::Message { stream, head } => Response { stream, result: Ok(head) },
            GrpcEvent::End { stream, .. } => {
                let ended = || CallError { code: "OK", message: String::new() };
                Response { stream, result: Err(details(connection).take_error(stream).unwrap_or_else(ended)) }
            }
        });
        (responses.collect(), result.map_err(|closed| ended(connection, closed)))
    }

    fn finish_dialing(&mut self, target: &Target) -> io::Result<()> {
        let Some(socket) = &self.dialing else { return Ok(()) };
        socket.take_error()?.map_or(Ok(()), Err)?;

        // mio may report an event before the socket is connected.
        if let Some(socket) = self.dialing.take_if(|socket| socket.peer_addr().is_ok()) {
            let socket = Socket::new(ServerStream::new(socket, target.grpc_tls.as_ref())?);
            let grpc = GrpcConnection::with_details(target.tls.is_some(), None);
            self.connection = Some(Connection { socket, grpc });
        }
        Ok(())
    }

    fn grpc(&mut self) -> &mut GrpcConnection {
        &mut self.connection.as_mut().expect("calls need an open channel").grpc
    }

    /// The server's limit of concurrent streams.
    pub fn streams_max(&mut self) -> usize {
        self.grpc().streams_max()
    }

    /// Begins a call, and returns its stream.
    pub fn begin(&mut self, method: Method, target: &Target, token: Option<&str>) -> u32 {
        self.grpc().start_call_with_token(method.path(), &target.authority, token)
    }

    pub fn send(&mut self, method: Method, stream: u32, request: &impl Message) {
        self.grpc().send_message(stream, &request.encode_to_vec(), !method.is_client_streaming());
    }

    pub fn cancel(&mut self, stream: u32) {
        self.grpc().cancel(stream);
    }

    pub fn flush(&mut self) -> Result<(), Ended> {
        let Some(connection) = &mut self.connection else { return Ok(()) };
        connection.flush().map_err(|closed| ended(connection, closed))
    }
}

fn read(
    connection: &mut Connection,
    event: &Event,
    buffer: &mut [u8],
    events: &mut Vec<GrpcEvent>,
) -> Result<(), Closed> {
    connection.socket.handle_event(event)?;
    while connection.receive(buffer, events)? {}
    Ok(())
}

fn ended(connection: &mut Connection, closed: Closed) -> Ended {
    let cause = closed.to_string();
    if details(connection).has_settings { Ended::Interrupted(cause) } else { Ended::Refused(cause) }
}
