//! Listening sockets, with their protocol and the API that they serve.
//!
//! If a port stays in use for some seconds, the start fails. `0.0.0.0` also accepts IPv6 connections if the host
//! supports them.

use std::io;
use std::net::{Ipv6Addr, SocketAddr};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::rc::Rc;
use std::time::{Duration, Instant};

use glommio::timer::Timer;

use super::socket::Socket;
use super::tls::files::TlsContext;
use crate::config::url::{ListenAddress, Url};
use crate::shell::host::clock;

/// Maximum number of connections that wait to be accepted. The kernel reduces this to `net.core.somaxconn`, which etcd uses, too.
const BACKLOG: i32 = i32::MAX;
/// Number of attempts to open a port that is in use, because the previous process may still be ending.
const BIND_TRIES: u32 = 100;
/// Pause between these attempts, which take five seconds in total.
const BIND_PAUSE: Duration = Duration::from_millis(50);

/// Interval between the keepalive probes on idle connections, as in etcd.
const PROBE_INTERVAL: Duration = Duration::from_secs(30);

/// Pause after a failed accept. Usually there is no free file descriptor until a connection ends.
const ACCEPT_ERROR_PAUSE: Duration = Duration::from_millis(50);
/// Minimum time between messages about failed accepts.
const FAILURE_LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The API that a listener serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Audience {
    /// The API for clients.
    Clients,
    /// The API for other members.
    Members,
    /// Only metrics and health checks.
    Monitors,
}

/// The protocol of a listener.
#[derive(Clone)]
pub enum ListenProtocol {
    /// HTTP without TLS.
    Plain,
    Tls(Rc<TlsContext>),
    /// Both, because the same address is configured with and without TLS. The first byte of a connection decides.
    Either(Rc<TlsContext>),
}

pub struct Listener {
    socket: Socket,
    pub protocol: ListenProtocol,
    failures: u64,
    failure_logged: Option<Instant>,
}

impl Listener {
    #[must_use]
    pub const fn new(socket: Socket, protocol: ListenProtocol) -> Self {
        Self { socket, protocol, failures: 0, failure_logged: None }
    }

    /// Accepts the next connection. Errors are logged, and accepting continues after a pause.
    pub async fn accept(&mut self) -> Socket {
        loop {
            match self.socket.accept().await {
                Ok(stream) => return stream,
                Err(error) => {
                    self.failures += 1;
                    if self.failure_logged.is_none_or(|time| time.elapsed() >= FAILURE_LOG_INTERVAL) {
                        tracing::warn!(%error, failures = self.failures, "accept failed");
                        self.failure_logged = Some(clock::monotonic());
                    }
                    Timer::new(ACCEPT_ERROR_PAUSE).await;
                }
            }
        }
    }
}

/// Determines the protocol of `address` from the URLs with this address.
#[must_use]
pub fn spoken_at(address: &ListenAddress, urls: &[Url], tls: &Rc<TlsContext>) -> ListenProtocol {
    let mut here = urls.iter().filter(|url| url.listen_address().as_ref() == Ok(address)).map(Url::is_secure);
    let first = here.next().unwrap_or(false);
    match (first, here.all(|other| other == first)) {
        (_, false) => ListenProtocol::Either(Rc::clone(tls)),
        (true, true) => ListenProtocol::Tls(Rc::clone(tls)),
        (false, true) => ListenProtocol::Plain,
    }
}

/// Opens listening sockets. Ports in use are tried again for some seconds. With `reuse_port`, other processes can
/// listen on the same ports.
///
/// # Errors
/// The kernel's error, with the address.
pub async fn open_all(addresses: &[ListenAddress], reuse_port: bool) -> io::Result<Vec<Socket>> {
    let mut opened = Vec::new();
    for address in addresses {
        let mut tries = 1;
        opened.push(loop {
            match open(address, reuse_port) {
                Err(error) if error.kind() == io::ErrorKind::AddrInUse && tries < BIND_TRIES => {
                    if tries == 1 {
                        let limit = BIND_PAUSE * BIND_TRIES;
                        tracing::warn!("{error}; retrying for {limit:?}, in case the previous process is still ending");
                    }
                    tries += 1;
                    Timer::new(BIND_PAUSE).await;
                }
                result => break result?,
            }
        });
    }
    Ok(opened)
}

/// Opens a listening socket.
fn open(address: &ListenAddress, reuse_port: bool) -> io::Result<Socket> {
    let opened = match address {
        ListenAddress::Tcp(address) => open_tcp(*address, reuse_port),
        ListenAddress::Unix(path) => open_unix(path),
    };
    let opened = opened.map_err(|error| io::Error::new(error.kind(), format!("listen {address}: bind: {error}")))?;
    Socket::adopt(opened)
}

/// Like etcd, replaces an existing socket file. Unlike etcd, keeps a file that has content.
fn open_unix(path: &Path) -> io::Result<OwnedFd> {
    if std::fs::symlink_metadata(path).is_ok_and(|found| found.is_dir() || (found.is_file() && found.len() > 0)) {
        let why = "the file exists and is not a socket: choose another path";
        return Err(io::Error::new(io::ErrorKind::AlreadyExists, why));
    }

    let _ = std::fs::remove_file(path);
    let listener = UnixListener::bind(path)?;
    listener.set_nonblocking(true)?;
    Ok(listener.into())
}

/// As in Go, an unspecified IPv4 address includes all IPv6 addresses, unless the host has no IPv6.
fn open_tcp(address: SocketAddr, reuse_port: bool) -> io::Result<OwnedFd> {
    if address.ip().is_unspecified() {
        match listen_at((Ipv6Addr::UNSPECIFIED, address.port()).into(), reuse_port) {
            Err(error) if error.kind() != io::ErrorKind::AddrInUse => {}
            result => return result,
        }
    }
    listen_at(address, reuse_port)
}

fn listen_at(address: SocketAddr, reuse_port: bool) -> io::Result<OwnedFd> {
    use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, ipproto, listen, socket_with, sockopt};
    let family = if address.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let socket =
        socket_with(family, SocketType::STREAM, SocketFlags::CLOEXEC | SocketFlags::NONBLOCK, Some(ipproto::TCP))?;
    sockopt::set_socket_reuseaddr(&socket, true)?;
    if reuse_port {
        sockopt::set_socket_reuseport(&socket, true)?;
    }
    if address.is_ipv6() {
        // Overrides `net.ipv6.bindv6only`.
        sockopt::set_ipv6_v6only(&socket, false)?;
    }
    // Accepted connections inherit these options. Without them, a connection whose client has lost its power or network
    // would stay open forever if the server has nothing to send.
    sockopt::set_socket_keepalive(&socket, true)?;
    sockopt::set_tcp_keepidle(&socket, PROBE_INTERVAL)?;
    sockopt::set_tcp_keepintvl(&socket, PROBE_INTERVAL)?;
    bind(&socket, &address).and_then(|()| listen(&socket, BACKLOG))?;
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, TcpStream};

    use super::*;

    #[test]
    fn an_unspecified_address_accepts_ipv4_and_ipv6() {
        let executor = glommio::LocalExecutorBuilder::default().make().unwrap();
        executor.run(async {
            let listener = open(&ListenAddress::Tcp((Ipv4Addr::UNSPECIFIED, 0).into()), false).unwrap();
            let port = listener.local().unwrap().port();
            let _client = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).unwrap();
            let accepted = listener.accept().await.unwrap();
            assert_eq!(accepted.remote().map(|remote| remote.ip()), Some(Ipv4Addr::LOCALHOST.into()));
            assert_eq!(accepted.probe_interval(), Some(PROBE_INTERVAL));
            // Skipped on hosts without IPv6.
            if std::net::TcpListener::bind((Ipv6Addr::LOCALHOST, 0)).is_ok() {
                let _client = TcpStream::connect((Ipv6Addr::LOCALHOST, port)).unwrap();
                assert_eq!(
                    listener.accept().await.unwrap().remote().map(|remote| remote.ip()),
                    Some(Ipv6Addr::LOCALHOST.into())
                );
            }
        });
    }
}
