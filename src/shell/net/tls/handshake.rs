//! TLS handshakes on accepted and outgoing connections.
//!
//! 1. Cryptographic operations run on the thread in `worker.rs`. The event loop only transfers the data.
//! 2. A handshake has time limits ([`ACCEPT_LIMIT`], [`PROMPT_LIMIT`]), and its connection counts for the connection limit. Before
//!    its first byte, a client counts as idle.
//! 3. Clients can't delay members, because the connections of members have a thread of their own.
//! 4. Rejected connections are logged with etcd's messages. The rate is limited, so that clients can't fill the disk.

use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use rustls::Error;

use super::files::TlsContext;
use super::worker::HandshakeWorker;
use crate::config::url::Url;
use crate::shell::host::clock;
use crate::shell::net::listen::ListenProtocol;
use crate::shell::net::socket::Socket;
use crate::shell::net::stream::{Stream, TlsStream};
use crate::shell::net::{resolve, transfer};
use crate::wire::certificate::CertificateRejection;
use crate::wire::tls::{PLAIN_HTTP, TlsSession, begins_handshake, words};

/// Time limit for an accepted handshake, which may wait behind those of a whole fleet. gRPC's servers have the same limit.
const ACCEPT_LIMIT: Duration = Duration::from_secs(120);
/// Time limit for an outgoing handshake, and for each further part of a client's hello.
const PROMPT_LIMIT: Duration = Duration::from_secs(10);

/// Why a handshake has failed.
enum HandshakeFailure {
    /// The connection failed or was closed.
    Io(io::Error),
    /// An error of TLS, and the server name that the client has requested.
    Tls(Error, String),
}

impl From<io::Error> for HandshakeFailure {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

/// Performs a handshake. `bytes` was already received.
async fn perform(
    worker: &HandshakeWorker,
    socket: &mut Socket,
    mut session: TlsSession,
    mut bytes: Vec<u8>,
) -> Result<TlsSession, HandshakeFailure> {
    // Only an accepted connection begins with received bytes, which are the client's hello.
    let mut is_hello = !bytes.is_empty();
    let mut has_sent = false;
    loop {
        let mut digested = Ok(());
        if !bytes.is_empty() {
            (session, digested) = worker.digest(socket, is_hello, session, bytes).await?;
            is_hello = false;
        }
        has_sent |= !session.outgoing().is_empty();
        let sent = send_outgoing(socket, &mut session).await;
        if let Err(error) = digested {
            return Err(HandshakeFailure::Tls(error, session.server_name().to_owned()));
        }
        sent?;
        if !session.is_handshaking() {
            return Ok(session);
        }
        bytes = transfer::within((!has_sent).then_some(PROMPT_LIMIT), receive(socket)).await?;
    }
}

async fn receive(socket: &mut Socket) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if transfer::receive(socket, &mut bytes).await? == 0 {
        return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "EOF"));
    }
    Ok(bytes)
}

async fn send_outgoing(socket: &mut Socket, session: &mut TlsSession) -> io::Result<()> {
    let bytes = session.outgoing().len();
    if bytes > 0 {
        transfer::send(socket, session.outgoing()).await?;
        session.sent(bytes);
    }
    Ok(())
}

/// Performs the handshake of an accepted connection, if its protocol requires one. Returns `None` if the connection was
/// rejected, which is logged here, or idle for too long. `idle_limit` is the time limit for the first byte.
pub async fn accept(protocol: &ListenProtocol, mut socket: Socket, idle_limit: Option<Duration>) -> Option<Stream> {
    let tls = match protocol {
        ListenProtocol::Plain => return Some(Stream::Plain(socket)),
        ListenProtocol::Tls(tls) => tls,
        ListenProtocol::Either(tls) => {
            let mut first = [0];
            let peeked = transfer::within(idle_limit, socket.peek(&mut first)).await.ok()?;
            if begins_handshake(&first[..peeked]) != Some(true) {
                return Some(Stream::Plain(socket));
            }
            tls
        }
    };

    let remote = socket.remote();

    let work = async {
        let bytes = transfer::within(idle_limit, receive(&mut socket)).await?;
        if begins_handshake(&bytes) == Some(false) {
            if bytes[0].is_ascii_uppercase() {
                transfer::send(&mut socket, PLAIN_HTTP).await?;
            }
            return Err(HandshakeFailure::Tls(rustls::InvalidMessage::InvalidContentType.into(), String::new()));
        }

        let config = tls.server().ok_or_else(|| io::Error::other("there is no certificate"))?;
        let session = TlsSession::accept(config).map_err(|error| HandshakeFailure::Tls(error, String::new()))?;
        let session = perform(tls.worker(), &mut socket, session, bytes).await?;

        if let (Some(certificate), Some(remote)) = (session.peer_certificates().first(), remote)
            && tls.checks_addresses()
        {
            let rejected = |why| {
                HandshakeFailure::Tls(CertificateRejection::of(certificate, why), session.server_name().to_owned())
            };
            comes_from_its_host(certificate, remote.ip()).await.map_err(rejected)?;
        }
        Ok(session)
    };

    let failure = match limited(ACCEPT_LIMIT, work).await {
        Ok(session) => {
            let user = session.peer_certificates().first().filter(|_| tls.names_users());
            let user = user.and_then(ringd_trust::common_name).map(Rc::from);
            return Some(Stream::secured(TlsStream::new(socket, session, true, user)));
        }
        Err(failure) => failure,
    };

    if tls.rejection_limit().may_log(clock::now().get() / 1_000_000_000) {
        let from = remote.map_or_else(String::new, |remote| remote.to_string());
        log_rejection(&from, &failure);
    }
    if let HandshakeFailure::Tls(..) = failure {
        // With TLS 1.3, the client may already have sent a request. Closing the socket would reset the connection, and
        // the client might not receive the alert.
        let _ = transfer::linger(&mut socket).await;
    }
    None
}

/// Logs a rejected connection with etcd's message, and the alert of the client, if any.
fn log_rejection(from: &str, failure: &HandshakeFailure) {
    match failure {
        HandshakeFailure::Io(error) => {
            tracing::warn!("rejected connection from {from:?} (error {:?}, ServerName \"\")", error.to_string());
        }
        HandshakeFailure::Tls(error, name) => {
            let alert = match error {
                Error::AlertReceived(alert) => Some(tracing::field::debug(alert)),
                _ => None,
            };
            let hosts = CertificateRejection::within(error)
                .map_or_else(String::new, |rejection| format!(", {}", rejection.hosts));
            let why = words(error, true);
            tracing::warn!(alert, "rejected connection from {from:?} (error {why:?}, ServerName {name:?}{hosts})");
        }
    }
}

/// Performs the handshake of an outgoing connection.
///
/// # Errors
/// The error of the connection, or `InvalidData` with Go's message for an error of TLS.
pub async fn dial(tls: &TlsContext, url: &Url, mut socket: Socket) -> io::Result<Stream> {
    let config = tls.client().await?;
    let failed = |error: &Error| io::Error::new(io::ErrorKind::InvalidData, words(error, false));
    let session = TlsSession::dial(Arc::clone(&config), url.host()).map_err(|error| failed(&error))?;
    match limited(PROMPT_LIMIT, perform(tls.worker(), &mut socket, session, Vec::new())).await {
        Ok(session) => Ok(Stream::secured(TlsStream::new(socket, session, false, None))),
        Err(HandshakeFailure::Io(error)) => Err(error),
        Err(HandshakeFailure::Tls(error, _)) => Err(failed(&error)),
    }
}

async fn limited<T>(
    limit: Duration,
    work: impl Future<Output = Result<T, HandshakeFailure>>,
) -> Result<T, HandshakeFailure> {
    let timeout = async {
        glommio::timer::Timer::new(limit).await;
        Err(HandshakeFailure::Io(io::Error::new(io::ErrorKind::TimedOut, "the TLS handshake took too long")))
    };
    futures_lite::future::or(work, timeout).await
}

/// Checks whether the certificate of a member is valid for its address. As in etcd, this is the case if the
/// certificate has no hosts, has the address, has a name that resolves to the address, or covers a name of the address.
async fn comes_from_its_host(
    certificate: &rustls::pki_types::CertificateDer<'_>,
    remote: std::net::IpAddr,
) -> Result<(), String> {
    let hosts = ringd_trust::Hosts::of(certificate);
    let remote = remote.to_canonical();
    if (hosts.addresses.is_empty() && hosts.names.is_empty()) || hosts.addresses.contains(&remote) {
        return Ok(());
    }
    if hosts.names.is_empty() {
        return Err(hosts.not_for(&remote.to_string()));
    }

    let mut failure = String::new();
    // A wildcard can only match a reverse lookup, which therefore comes first for such certificates.
    let mut lookups: Vec<_> = hosts.names.iter().filter(|name| !name.starts_with("*.")).map(Some).collect();
    lookups.insert(if lookups.len() < hosts.names.len() { 0 } else { lookups.len() }, None);
    for lookup in lookups {
        let matches = match lookup {
            Some(name) => {
                let found = resolve::look_up(name.clone(), 0).await.unwrap_or_default();
                found.iter().any(|address| address.ip().to_canonical() == remote)
            }
            None => {
                let found = resolve::names_of(remote).await.inspect_err(|error| failure = format!(" ({error})"));
                found.is_ok_and(|names| names.iter().any(|name| hosts.covers_reverse_name(name)))
            }
        };
        if matches {
            return Ok(());
        }
    }
    Err(format!("tls: {:?} does not match any of DNSNames {:?}{failure}", remote.to_string(), hosts.names))
}
