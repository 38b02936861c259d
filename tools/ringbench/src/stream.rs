//! Non-blocking connections to the server, with or without TLS.

use std::io::{self, Read, Write};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use mio::net::TcpStream;
use mio::{Interest, Registry, Token};
use rustls::client::Resumption;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection};

pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// The TLS settings for an https target.
#[derive(Clone)]
pub struct TlsTarget {
    config: Arc<ClientConfig>,
    host: ServerName<'static>,
}

impl TlsTarget {
    /// Disables session resumption, so that each connection needs a full handshake.
    ///
    /// # Errors
    /// If `host` is neither a host name nor an IP address.
    pub fn new(config: &ClientConfig, host: &str) -> Result<Self, String> {
        let mut config = config.clone();
        config.resumption = Resumption::disabled();
        let host = ServerName::try_from(host.to_owned()).map_err(|_| format!("{host:?} is not a host name"))?;
        Ok(Self { config: Arc::new(config), host })
    }

    pub fn for_http2(&self) -> Self {
        let mut config = ClientConfig::clone(&self.config);
        config.alpn_protocols = vec![b"h2".to_vec()];
        Self { config: Arc::new(config), host: self.host.clone() }
    }
}

pub enum ServerStream {
    Plain(TcpStream),
    Tls(Box<TlsConnection>),
}

pub struct TlsConnection {
    socket: TcpStream,
    session: ClientConnection,
    /// The socket was empty after the last read. Reset by the next event of the socket.
    is_drained: bool,
}

impl ServerStream {
    /// Connects, and registers the socket for events with this token. The first write starts the TLS handshake.
    pub fn connect(
        address: SocketAddr,
        tls: Option<&TlsTarget>,
        registry: &Registry,
        token: usize,
    ) -> io::Result<Self> {
        let socket = std::net::TcpStream::connect_timeout(&address, CONNECT_TIMEOUT)?;
        socket.set_nonblocking(true)?;
        Self::register(TcpStream::from_std(socket), tls, registry, token)
    }

    /// Like [`ServerStream::connect`], but doesn't wait. A read or a write reports the failure.
    pub fn dial(address: SocketAddr, tls: Option<&TlsTarget>, registry: &Registry, token: usize) -> io::Result<Self> {
        Self::register(TcpStream::connect(address)?, tls, registry, token)
    }

    fn register(mut socket: TcpStream, tls: Option<&TlsTarget>, registry: &Registry, token: usize) -> io::Result<Self> {
        registry.register(&mut socket, Token(token), Interest::READABLE | Interest::WRITABLE)?;
        Self::new(socket, tls)
    }

    pub fn new(socket: TcpStream, tls: Option<&TlsTarget>) -> io::Result<Self> {
        socket.set_nodelay(true)?;
        let Some(tls) = tls else { return Ok(Self::Plain(socket)) };
        let session = ClientConnection::new(Arc::clone(&tls.config), tls.host.clone()).map_err(io::Error::other)?;
        Ok(Self::Tls(Box::new(TlsConnection { socket, session, is_drained: false })))
    }

    /// Must be called first for each event of the socket. Sends TLS records that didn't fit into the socket before.
    pub fn handle_event(&mut self) -> io::Result<()> {
        if let Self::Tls(connection) = self {
            connection.is_drained = false;
            connection.send_records()?;
        }
        Ok(())
    }

    /// Whether the socket is empty after a read that doesn't fill its buffer. If so, the next data causes another event.
    pub fn short_read_drains(&self) -> bool {
        matches!(self, Self::Plain(_))
    }
}

impl TlsConnection {
    /// Sends TLS records until the socket is full. [`ServerStream::handle_event`] sends the rest.
    fn send_records(&mut self) -> io::Result<()> {
        while self.session.wants_write() {
            match self.session.write_tls(&mut self.socket) {
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                Err(error) => return Err(self.alert().unwrap_or(error)),
            }
        }
        Ok(())
    }

    /// The error that the server has sent before it closed the connection. With TLS 1.3, a server rejects the client's certificate only
    /// after the client has begun to send.
    fn alert(&mut self) -> Option<io::Error> {
        self.session.read_tls(&mut self.socket).ok()?;
        self.session.process_new_packets().err().map(io::Error::other)
    }

    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            match self.session.reader().read(buffer) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                result => return result,
            }
            if self.is_drained {
                return Err(io::ErrorKind::WouldBlock.into());
            }
            let mut socket = SocketReader { socket: &mut self.socket, is_drained: &mut self.is_drained };
            if self.session.read_tls(&mut socket)? == 0 {
                return Ok(0);
            }
            self.session.process_new_packets().map_err(io::Error::other)?;
            self.send_records()?;
        }
    }
}

/// Notes whether a read has emptied the socket, which saves a system call for each response. This depends on the size of the
/// buffer, which rustls chooses.
struct SocketReader<'a> {
    socket: &'a mut TcpStream,
    is_drained: &'a mut bool,
}

impl Read for SocketReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let received = self.socket.read(buffer)?;
        *self.is_drained = received < buffer.len();
        Ok(received)
    }
}

impl Read for ServerStream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Plain(socket) => socket.read(buffer),
            Self::Tls(connection) => connection.read(buffer),
        }
    }
}

impl Write for ServerStream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Plain(socket) => socket.write(bytes),
            Self::Tls(connection) => loop {
                let accepted = connection.session.writer().write(bytes)?;
                connection.send_records()?;
                if accepted > 0 || bytes.is_empty() {
                    return Ok(accepted);
                }
                // The buffer of rustls was full. It stays full until the socket has room, or until the end of the handshake.
                if connection.session.wants_write() || connection.session.is_handshaking() {
                    return Err(io::ErrorKind::WouldBlock.into());
                }
            },
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
