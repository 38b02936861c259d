//! Connecting to a URL, with or without TLS.
//!
//! Host names are resolved for each connection, because their addresses may change.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use glommio::timer::Timer;

use super::resolve::look_up;
use super::socket::Socket;
use super::stream::Stream;
use super::tls;
use super::tls::files::TlsContext;
use super::transfer::limited;
use crate::config::url::Url;
use crate::core::cluster::silence::SILENCE_LIMIT;

/// Time limit for connecting a socket to one address.
pub const CONNECT_LIMIT: Duration = Duration::from_secs(1);
/// Pause between attempts to connect to a Unix socket whose listener has a full queue.
const FULL_QUEUE_PAUSE: Duration = Duration::from_millis(5);

/// Connects to a URL, with TLS if its scheme requires that.
///
/// # Errors
/// Errors of the resolver and the kernel, or `InvalidData` with Go's message for an invalid certificate.
pub async fn reach(tls: &TlsContext, url: &Url) -> io::Result<Stream> {
    reach_within(tls, url, CONNECT_LIMIT).await
}

/// Like [`reach`], with a time limit for each address of the host.
///
/// # Errors
/// See [`reach`].
pub async fn reach_within(tls: &TlsContext, url: &Url, limit: Duration) -> io::Result<Stream> {
    reach_reporting(tls, url, limit, || ()).await
}

/// Like [`reach_within`], and calls `on_accept` before the TLS handshake, in which a process that hangs doesn't answer.
///
/// # Errors
/// See [`reach`].
pub async fn reach_reporting(
    tls: &TlsContext,
    url: &Url,
    limit: Duration,
    on_accept: impl FnOnce(),
) -> io::Result<Stream> {
    let socket = connect_socket_from(tls.local_address(), url, limit).await?;
    on_accept();
    if url.is_secure() { tls::handshake::dial(tls, url, socket).await } else { Ok(Stream::Plain(socket)) }
}

/// Connects a socket to the host of a URL, without TLS even if the scheme requires it. `limit` applies to each address
/// of the host.
///
/// # Errors
/// Errors of the resolver and the kernel.
pub async fn connect_socket(url: &Url, limit: Duration) -> io::Result<Socket> {
    connect_socket_from(None, url, limit).await
}

async fn connect_socket_from(local: Option<IpAddr>, url: &Url, limit: Duration) -> io::Result<Socket> {
    if let Some(path) = url.socket_path() {
        return connect_unix_socket(&path, limit).await;
    }

    // Addresses of the other IP version can't be reached from `local`, so they are the last resort.
    let source_for = |address: &SocketAddr| local.filter(|local| local.is_ipv4() == address.is_ipv4());
    let mut addresses = resolve(url).await?;
    addresses.sort_by_key(|address| source_for(address).is_none());

    let mut failure = io::Error::new(io::ErrorKind::NotFound, format!("{} has no address", url.host()));
    for address in addresses {
        match Socket::connect(source_for(&address), address, limit).await {
            Ok(stream) => {
                stream.send_at_once();
                stream.watch_peer(SILENCE_LIMIT);
                return Ok(stream);
            }
            Err(error) => failure = error,
        }
    }
    Err(failure)
}

/// Connects to a Unix socket. This succeeds or fails immediately, unless the listener's queue is full. In this case the
/// attempt is repeated, because a busy process accepts further connections soon.
async fn connect_unix_socket(path: &Path, limit: Duration) -> io::Result<Socket> {
    use rustix::net::{AddressFamily, SocketAddrUnix, SocketFlags, SocketType, connect, socket_with};
    let address = SocketAddrUnix::new(path)?;
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = socket_with(AddressFamily::UNIX, SocketType::STREAM, flags, None)?;
    let connected = async {
        while let Err(error) = connect(&socket, &address) {
            if error != rustix::io::Errno::AGAIN {
                return Err(io::Error::from(error));
            }
            Timer::new(FULL_QUEUE_PAUSE).await;
        }
        Ok(())
    };
    limited(limit, connected).await.map_err(|error| match error.kind() {
        io::ErrorKind::TimedOut => {
            let why = format!("{}: the process that listens there doesn't accept connections", path.display());
            io::Error::new(error.kind(), why)
        }
        _ => error,
    })?;
    Socket::adopt(socket)
}

async fn resolve(url: &Url) -> io::Result<Vec<SocketAddr>> {
    let port = url.port().ok_or(io::ErrorKind::InvalidInput)?;
    if let Some(address) = url.address() {
        return Ok(vec![SocketAddr::new(address, port)]);
    }
    look_up(url.host().to_owned(), port).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shell::net::transfer::{receive, send};

    fn run<T>(work: impl Future<Output = T>) -> T {
        glommio::LocalExecutorBuilder::default().make().expect("an executor").run(work)
    }

    #[test]
    fn connecting_to_a_full_unix_socket_times_out_without_blocking() {
        use rustix::net::{AddressFamily, SocketAddrUnix, SocketFlags, SocketType, bind, connect, listen, socket_with};
        let scratch = tempfile::tempdir().expect("a scratch directory");
        let path = scratch.path().join("full");
        let address = SocketAddrUnix::new(&path).expect("an address");
        let socket = || socket_with(AddressFamily::UNIX, SocketType::STREAM, SocketFlags::NONBLOCK, None);
        let listener = socket().expect("a socket");
        bind(&listener, &address).and_then(|()| listen(&listener, 0)).expect("a listener");
        let mut waiting = Vec::new();
        let full = loop {
            let socket = socket().expect("a socket");
            match connect(&socket, &address) {
                Ok(()) => waiting.push(socket),
                Err(error) => break error,
            }
            assert!(waiting.len() < 100, "the queue never fills");
        };
        assert_eq!(full, rustix::io::Errno::AGAIN);

        // On a separate thread, because a blocking connect would never end.
        let (sender, receiver) = std::sync::mpsc::channel();
        let tried = path.clone();
        std::thread::spawn(move || {
            let tried = run(async { connect_unix_socket(&tried, Duration::from_millis(50)).await.map(drop) });
            let _ = sender.send(tried);
        });
        let error = receiver.recv_timeout(Duration::from_secs(60)).expect("the attempt ends").unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        assert!(error.to_string().contains("doesn't accept"), "{error}");

        // When there is room again, bytes go both ways.
        let accepted = std::thread::spawn(move || {
            use std::io::{Read as _, Write as _};
            rustix::io::ioctl_fionbio(&listener, false).expect("a blocking socket");
            for _ in &waiting {
                rustix::net::accept(&listener).expect("a waiting connection");
            }
            let last = rustix::net::accept(&listener).expect("the last");
            let mut last = std::os::unix::net::UnixStream::from(last);
            let mut question = [0; 4];
            last.read_exact(&mut question).expect("a question");
            std::thread::sleep(Duration::from_millis(20));
            last.write_all(b"yes").expect("sent");
            question
        });
        let response = run(async {
            let mut stream = connect_unix_socket(&path, Duration::from_secs(60)).await.expect("a connection");
            send(&mut stream, b"now?").await.expect("sent");
            let mut bytes = Vec::new();
            while receive(&mut stream, &mut bytes).await.expect("an answer") > 0 {}
            bytes
        });
        assert_eq!((response.as_slice(), &accepted.join().expect("no panic")), (&b"yes"[..], b"now?"));
    }
}
