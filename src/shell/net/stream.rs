//! The stream type of all connections: with or without TLS.
//!
//! A plain stream has no overhead compared to its socket except for one branch. TLS handshakes are in
//! `tls/handshake.rs`.

use std::io;
use std::net::IpAddr;
use std::os::fd::{AsFd as _, BorrowedFd};
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_lite::{AsyncRead, AsyncWrite};

use super::socket::{SOCKET_BYTES, Socket};
use crate::wire::tls::{TlsRead, TlsSession, words};

/// The most plaintext in a TLS record.
const RECORD_BYTES: usize = 16 << 10;
/// Approximate size of a TLS session with its keys and an incomplete record.
const TLS_SESSION_BYTES: usize = 24 << 10;
/// The same between two records.
pub const IDLE_TLS_SESSION_BYTES: usize = 10 << 10;

/// A connection to a client or to another member.
pub enum Stream {
    Plain(Socket),
    Tls(Box<TlsStream>),
}

const _: () = assert!(size_of::<Stream>() == size_of::<Socket>(), "a plain stream is no larger than its socket");

/// A socket with its TLS session.
pub struct TlsStream {
    socket: Socket,
    session: TlsSession,
    /// Length of the plaintext whose records were not completely sent yet. `poll_write` returns this length when the
    /// records are sent.
    accepted: usize,
    closing: bool,
    serves: bool,
    user: Option<Rc<str>>,
}

impl TlsStream {
    /// Creates a stream after the handshake. `serves` is set on the server side. `user` is the user name in the client
    /// certificate.
    #[must_use]
    pub fn new(socket: Socket, session: TlsSession, serves: bool, user: Option<Rc<str>>) -> Self {
        Self { socket, session, accepted: 0, closing: false, serves, user }
    }

    fn failed(&self, error: &rustls::Error) -> io::Error {
        io::Error::new(io::ErrorKind::InvalidData, words(error, self.serves))
    }

    /// Sends all pending TLS records.
    fn poll_drain(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.session.send(&mut self.socket.writer(context.waker())) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Poll::Pending,
            sent => Poll::Ready(sent),
        }
    }

    fn poll_read(&mut self, context: &mut Context<'_>, into: &mut [u8]) -> Poll<io::Result<usize>> {
        loop {
            match self.session.read(into) {
                Ok(TlsRead::Bytes(bytes)) => return Poll::Ready(Ok(bytes)),
                Ok(TlsRead::End) => return Poll::Ready(Ok(0)),
                Ok(TlsRead::NeedMore) => {}
                Err(error) => return Poll::Ready(Err(self.failed(&error))),
            }
            // Encrypted data is read into the caller's buffer, so that idle connections need no buffer of their own. The
            // room before it is for the plaintext of a record that has begun in an earlier read.
            let start = RECORD_BYTES.min(into.len() / 2);
            let bytes = ready!(Pin::new(&mut self.socket).poll_read(context, &mut into[start..]))?;
            if bytes == 0 {
                return Poll::Ready(Ok(0));
            }
            let decrypted = self.session.decrypt(into, start..start + bytes);
            // Sends alerts and key updates. If the socket's buffer is full, they are sent with the next write.
            if let Poll::Ready(Err(error)) = self.poll_drain(context)
                && decrypted.is_ok()
            {
                return Poll::Ready(Err(error));
            }
            match decrypted {
                Ok(0) => {}
                Ok(bytes) => return Poll::Ready(Ok(bytes)),
                Err(error) => return Poll::Ready(Err(self.failed(&error))),
            }
        }
    }

    /// After `Pending`, the caller must pass the same bytes again, because they are already encrypted.
    fn poll_write(&mut self, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.poll_drain(context))?;
        if self.accepted == 0 {
            self.accepted = self.session.write(bytes);
            if self.accepted == 0 && !bytes.is_empty() {
                let why = "tls: the connection has ended after an error";
                return Poll::Ready(Err(io::Error::new(io::ErrorKind::BrokenPipe, why)));
            }
            ready!(self.poll_drain(context))?;
        }
        Poll::Ready(Ok(std::mem::take(&mut self.accepted)))
    }

    fn poll_close(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.closing {
            self.closing = true;
            self.session.close();
        }
        ready!(self.poll_drain(context))?;
        Pin::new(&mut self.socket).poll_close(context)
    }
}

impl Stream {
    #[must_use]
    pub fn secured(secured: TlsStream) -> Self {
        Self::Tls(Box::new(secured))
    }

    pub fn socket(&self) -> &Socket {
        match self {
            Self::Plain(socket) => socket,
            Self::Tls(secured) => &secured.socket,
        }
    }

    /// Begins a write of `bytes` for a caller that makes the first system call itself. [`Self::end_write`] must follow.
    pub fn begin_write(&mut self, bytes: &[u8]) {
        if let Self::Tls(secured) = self
            && secured.accepted == 0
        {
            secured.accepted = secured.session.write(bytes);
        }
    }

    /// The arguments of that system call.
    pub fn begun_write<'a>(&'a mut self, bytes: &'a [u8]) -> (BorrowedFd<'a>, &'a [u8]) {
        match self {
            Self::Plain(socket) => (Socket::as_fd(socket), bytes),
            Self::Tls(secured) => (secured.socket.as_fd(), secured.session.outgoing()),
        }
    }

    /// Reports that the socket has accepted `sent` bytes. Returns how many of the caller's bytes are written. The next write must
    /// have the other ones.
    pub fn end_write(&mut self, sent: usize) -> usize {
        let Self::Tls(secured) = self else { return sent };
        secured.session.sent(sent);
        0
    }

    pub const fn is_secure(&self) -> bool {
        matches!(self, Self::Tls(_))
    }

    /// The IP address of the peer, if any.
    pub fn address(&self) -> Option<IpAddr> {
        self.socket().remote().map(|remote| remote.ip())
    }

    /// Approximate memory of the stream, in the kernel and in the process. Needs two system calls.
    pub fn memory(&self) -> usize {
        let session_bytes = if let Self::Tls(secured) = self { TLS_SESSION_BYTES + secured.accepted } else { 0 };
        SOCKET_BYTES + self.queued_bytes() + session_bytes
    }

    /// Like [`Self::memory`], while no data is on its way.
    pub const fn idle_memory(&self) -> usize {
        SOCKET_BYTES + if self.is_secure() { IDLE_TLS_SESSION_BYTES } else { 0 }
    }

    /// See [`Socket::queued_bytes`].
    pub fn queued_bytes(&self) -> usize {
        self.socket().queued_bytes()
    }

    /// See [`Socket::send_at_once`].
    pub fn send_at_once(&self) {
        self.socket().send_at_once();
    }

    /// See [`Socket::reset_on_close`].
    pub fn reset_on_close(&self) {
        self.socket().reset_on_close();
    }

    /// See [`Socket::watch_peer`].
    pub fn watch_peer(&self, limit: Duration) {
        self.socket().watch_peer(limit);
    }

    /// The user name in the verified client certificate, if `--client-cert-auth` is enabled.
    pub fn user(&self) -> Option<&Rc<str>> {
        if let Self::Tls(secured) = self { secured.user.as_ref() } else { None }
    }

    /// Whether the client has chosen [`ringd_trust::DIRECT_HTTP_1`].
    pub fn is_direct(&self) -> bool {
        matches!(self, Self::Tls(secured) if secured.session.protocol() == Some(ringd_trust::DIRECT_HTTP_1))
    }
}

impl AsyncRead for Stream {
    #[inline]
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut [u8]) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Plain(socket) => Pin::new(socket).poll_read(context, into),
            Self::Tls(secured) => secured.poll_read(context, into),
        }
    }
}

impl AsyncWrite for Stream {
    #[inline]
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Plain(socket) => Pin::new(socket).poll_write(context, bytes),
            Self::Tls(secured) => secured.poll_write(context, bytes),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(socket) => Pin::new(socket).poll_flush(context),
            Self::Tls(secured) => secured.poll_drain(context),
        }
    }

    fn poll_close(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(socket) => Pin::new(socket).poll_close(context),
            Self::Tls(secured) => secured.poll_close(context),
        }
    }
}
