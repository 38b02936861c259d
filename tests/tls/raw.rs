//! Connections, servers and proxies for TLS that `ringd_client` can't provide.

use std::io::{self, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use ringd_client::Tls;
use ringd_testkit::authority::CertificateFiles;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, ClientConnection, ServerConfig, ServerConnection, StreamOwned};

pub const READ_TIMEOUT: Duration = Duration::from_secs(30);

pub struct TlsConnection<S: io::Read + io::Write> {
    pub stream: StreamOwned<ClientConnection, S>,
    /// Text that was received but not returned yet.
    received: String,
}

/// Connects to a loopback port. The first write also performs the handshake.
pub fn connect(port: u16, config: &ClientConfig) -> TlsConnection<TcpStream> {
    let socket = TcpStream::connect(("127.0.0.1", port)).expect("the listener");
    socket.set_read_timeout(Some(READ_TIMEOUT)).expect("a socket");
    TlsConnection::new(socket, config)
}

/// Connects to a Unix socket.
pub fn connect_unix(path: &Path, config: &ClientConfig) -> TlsConnection<UnixStream> {
    let socket = UnixStream::connect(path).expect("the listener");
    socket.set_read_timeout(Some(READ_TIMEOUT)).expect("a socket");
    TlsConnection::new(socket, config)
}

impl<S: io::Read + io::Write> TlsConnection<S> {
    fn new(socket: S, config: &ClientConfig) -> Self {
        let name = ServerName::try_from("127.0.0.1").expect("an address");
        let tls = ClientConnection::new(Arc::new(config.clone()), name).expect("a valid configuration");
        Self { stream: StreamOwned::new(tls, socket), received: String::new() }
    }

    pub fn send(&mut self, text: &str) -> io::Result<()> {
        self.stream.write_all(text.as_bytes())?;
        self.stream.flush()
    }

    /// Sends a GET request and returns the head of the response.
    pub fn get(&mut self, path: &str) -> io::Result<String> {
        self.send(&format!("GET {path} HTTP/1.1\r\nHost: x\r\n\r\n"))?;
        self.read_until("\r\n\r\n")
    }

    /// Returns the received text up to and including `ending`.
    pub fn read_until(&mut self, ending: &str) -> io::Result<String> {
        loop {
            if let Some(at) = self.received.find(ending) {
                let rest = self.received.split_off(at + ending.len());
                return Ok(std::mem::replace(&mut self.received, rest));
            }
            let mut chunk = [0; 16 << 10];
            match self.stream.read(&mut chunk)? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                read => self.received.push_str(&String::from_utf8_lossy(&chunk[..read])),
            }
        }
    }
}

/// The configuration that `ringd_client` uses.
pub fn client_config(tls: &Tls) -> ClientConfig {
    ClientConfig::clone(&tls.config().expect("a valid configuration"))
}

/// The configuration of a server with a certificate.
pub fn server_config(files: &CertificateFiles, name: &str) -> ServerConfig {
    let chain = CertificateDer::pem_file_iter(files.path(&format!("{name}.crt"))).expect("a file");
    let chain = chain.collect::<Result<Vec<_>, _>>().expect("PEM");
    let key = PrivateKeyDer::from_pem_file(files.path(&format!("{name}.key"))).expect("a key");
    ServerConfig::builder_with_provider(Arc::new(ringd_trust::provider()))
        .with_safe_default_protocol_versions()
        .expect("versions")
        .with_no_client_auth()
        .with_single_cert(chain, key)
        .expect("a certificate with its key")
}

/// Starts a server that performs handshakes with a certificate, and returns its port.
pub fn start_tls_server(files: &CertificateFiles, name: &str) -> u16 {
    let (config, listener) = (Arc::new(server_config(files, name)), TcpListener::bind("127.0.0.1:0").expect("a port"));
    let port = listener.local_addr().expect("an address").port();
    std::thread::spawn(move || {
        for mut socket in listener.incoming().flatten() {
            let mut tls = ServerConnection::new(Arc::clone(&config)).expect("a valid configuration");
            let _ = tls.complete_io(&mut socket);
        }
    });
    port
}

/// Starts an HTTP proxy that supports CONNECT, and returns its port.
pub fn start_connect_proxy() -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let port = listener.local_addr().expect("an address").port();
    std::thread::spawn(move || {
        for mut client in listener.incoming().flatten() {
            std::thread::spawn(move || -> io::Result<()> {
                let (mut head, mut byte) = (Vec::new(), [0]);
                while !head.ends_with(b"\r\n\r\n") {
                    client.read_exact(&mut byte)?;
                    head.push(byte[0]);
                }
                let head = String::from_utf8_lossy(&head).into_owned();
                let address = head.strip_prefix("CONNECT ").and_then(|rest| rest.split(' ').next());
                let mut server = TcpStream::connect(address.ok_or(io::ErrorKind::InvalidData)?)?;
                client.write_all(b"HTTP/1.1 200 Connection established\r\n\r\n")?;
                let (mut from_server, mut to_client) = (server.try_clone()?, client.try_clone()?);
                std::thread::spawn(move || io::copy(&mut from_server, &mut to_client));
                io::copy(&mut client, &mut server)?;
                Ok(())
            });
        }
    });
    port
}
