//! Non-blocking sockets, connected and listening, registered with the thread's epoll instance.
//!
//! They replace glommio's streams, which submit an io_uring operation after each read. Such an operation takes as long as
//! processing a request, whereas a single `epoll_wait` reports all sockets that have become ready, and idle connections
//! cost nothing.

use std::cell::RefCell;
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use futures_lite::{AsyncRead, AsyncWrite};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::net::{
    AddressFamily, RecvFlags, SendAncillaryBuffer, SendFlags, Shutdown, SocketFlags, SocketType, accept_with, bind,
    connect, getpeername, ipproto, recv, send, sendmsg, shutdown, socket_with, sockopt,
};

use super::transfer::limited;
use crate::shell::host::raw;
use crate::shell::host::readiness::{Poller, Registration};

/// The kernel's memory for a socket with empty buffers, which counts towards the limit of a control group.
pub const SOCKET_BYTES: usize = 4 << 10;

/// A socket of any family.
pub struct Socket {
    // Fields are dropped in order: the registration ends before the descriptor is closed.
    readiness: Registration,
    socket: OwnedFd,
    /// See [`Socket::add_received`].
    received: RefCell<Vec<u8>>,
}

impl Socket {
    /// Takes over a socket, which must already be in non-blocking mode.
    ///
    /// # Errors
    /// The socket can't be registered with epoll.
    pub fn adopt(socket: OwnedFd) -> io::Result<Self> {
        Ok(Self { readiness: Poller::here()?.watch(&socket)?, socket, received: RefCell::default() })
    }

    /// Connects to an address within `limit`. Without `local`, the kernel chooses the source address.
    ///
    /// # Errors
    /// The error of the kernel, or `TimedOut`.
    pub async fn connect(local: Option<IpAddr>, address: SocketAddr, limit: Duration) -> io::Result<Self> {
        let family = if address.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        let socket = socket_with(family, SocketType::STREAM, flags, Some(ipproto::TCP))?;
        if let Some(local) = local {
            bind(&socket, &SocketAddr::new(local, 0)).map_err(|error| {
                let remedy = "advertise an address of this host, or turn SetMemberLocalAddr off";
                io::Error::new(error.kind(), format!("cannot connect from {local}: {error}: {remedy}"))
            })?;
        }

        match connect(&socket, &address) {
            Ok(()) | Err(Errno::INPROGRESS) => {}
            Err(error) => return Err(error.into()),
        }
        let socket = Self::adopt(socket)?;
        limited(limit, poll_fn(|context| socket.poll_connected(context))).await?;
        Ok(socket)
    }

    fn poll_connected(&self, context: &Context<'_>) -> Poll<io::Result<()>> {
        match sockopt::socket_error(&self.socket) {
            Ok(Ok(())) if self.remote().is_some() => Poll::Ready(Ok(())),
            Ok(Ok(())) => {
                self.readiness.writer.wait(context);
                Poll::Pending
            }
            Ok(Err(error)) | Err(error) => Poll::Ready(Err(error.into())),
        }
    }

    /// Accepts the next connection of a listening socket.
    ///
    /// # Errors
    /// The error of the kernel, for example if the process has no free file descriptor.
    pub async fn accept(&self) -> io::Result<Self> {
        let accepted = poll_fn(|context| {
            loop {
                match accept_with(&self.socket, SocketFlags::CLOEXEC | SocketFlags::NONBLOCK) {
                    Ok(accepted) => return Poll::Ready(Ok(accepted)),
                    Err(Errno::AGAIN) => {
                        self.readiness.reader.wait(context);
                        return Poll::Pending;
                    }
                    // `ECONNABORTED`: the client has closed the connection in the meantime.
                    Err(Errno::INTR | Errno::CONNABORTED) => {}
                    Err(error) => return Poll::Ready(Err(error)),
                }
            }
        });
        Self::adopt(accepted.await?)
    }

    /// Whether a caller may make the next system call for a read itself. The kernel returns each error only once, so a socket with a
    /// known error is left to a read. A reset that this call is the first to meet looks like the end of the input.
    pub fn may_receive_ahead(&self) -> bool {
        self.readiness.has_only_data() && self.received.borrow().is_empty()
    }

    /// Keeps the bytes of such a call for the next read. `room` is the size of the caller's buffer.
    pub fn add_received(&self, bytes: &[u8], room: usize) {
        if (1..room).contains(&bytes.len()) {
            self.readiness.was_short();
        }
        self.received.borrow_mut().extend_from_slice(bytes);
    }

    fn poll_receive(&self, context: &Context<'_>, into: &mut [u8], flags: RecvFlags) -> Poll<io::Result<usize>> {
        let mut received = self.received.borrow_mut();
        if received.is_empty() {
            return self.poll_kernel(context, into, flags);
        }

        let length = received.len().min(into.len());
        let (start, rest) = into.split_at_mut(length);
        start.copy_from_slice(&received[..length]);
        if !flags.contains(RecvFlags::PEEK) {
            *received = received[length..].to_vec();
        }

        // Callers would copy a request that arrives in two parts.
        let wants_more = !rest.is_empty() && self.readiness.has_only_data();
        let more = if wants_more { self.poll_kernel(context, rest, flags)? } else { Poll::Pending };
        Poll::Ready(Ok(length + if let Poll::Ready(bytes) = more { bytes } else { 0 }))
    }

    fn poll_kernel(&self, context: &Context<'_>, into: &mut [u8], flags: RecvFlags) -> Poll<io::Result<usize>> {
        while !self.readiness.is_drained() {
            match recv(&self.socket, &mut *into, flags) {
                Ok((_, read)) => {
                    if read < into.len() && !flags.contains(RecvFlags::PEEK) {
                        self.readiness.was_short();
                    }
                    return Poll::Ready(Ok(read));
                }
                Err(Errno::AGAIN) => self.readiness.was_empty(),
                Err(Errno::INTR) => {}
                Err(error) => return Poll::Ready(Err(error.into())),
            }
        }
        self.readiness.reader.wait(context);
        Poll::Pending
    }

    #[inline]
    fn poll_send(&self, context: &Context<'_>, send: impl Fn() -> Result<usize, Errno>) -> Poll<io::Result<usize>> {
        loop {
            match send() {
                Ok(sent) => return Poll::Ready(Ok(sent)),
                Err(Errno::AGAIN) => {
                    self.readiness.writer.wait(context);
                    return Poll::Pending;
                }
                Err(Errno::INTR) => {}
                Err(error) => return Poll::Ready(Err(error.into())),
            }
        }
    }

    /// A writer that can send several buffers with one system call. After `WouldBlock`, `waker` is woken when there is room.
    pub fn writer<'a>(&'a self, waker: &'a Waker) -> impl io::Write + 'a {
        SocketWriter { socket: self, waker }
    }

    /// Reads the next bytes without removing them from the receive buffer.
    ///
    /// # Errors
    /// The error of the kernel.
    pub async fn peek(&self, into: &mut [u8]) -> io::Result<usize> {
        poll_fn(|context| self.poll_receive(context, into, RecvFlags::PEEK)).await
    }

    /// The address of the peer, or `None` if the socket is not connected or not an IP socket. IPv4-mapped IPv6
    /// addresses are converted to IPv4.
    pub fn remote(&self) -> Option<SocketAddr> {
        let address = SocketAddr::try_from(getpeername(&self.socket).ok()??).ok()?;
        Some(SocketAddr::new(address.ip().to_canonical(), address.port()))
    }

    #[cfg(test)]
    pub fn local(&self) -> Option<SocketAddr> {
        rustix::net::getsockname(&self.socket).ok()?.try_into().ok()
    }

    /// The time without data after which the kernel sends keepalive probes, if it does.
    #[cfg(test)]
    pub fn probe_interval(&self) -> Option<Duration> {
        let is_probed = sockopt::socket_keepalive(&self.socket) == Ok(true);
        sockopt::tcp_keepidle(&self.socket).ok().filter(|_| is_probed)
    }

    /// Disables Nagle's algorithm, because responses are written as a whole. Has no effect on other sockets than TCP.
    pub fn send_at_once(&self) {
        let _ = sockopt::set_tcp_nodelay(&self.socket, true);
        // Some systems use BBR by default, which paces packets with timers. On loopback connections this adds 10 % or
        // more to the time of a small response and has no benefit.
        if self.remote().is_some_and(|remote| remote.ip().is_loopback()) {
            let _ = sockopt::set_tcp_congestion(&self.socket, "reno");
        }
    }

    /// Makes the kernel close the connection if the peer has acknowledged neither data nor keepalive probes for about
    /// `limit`. Has no effect on other sockets than TCP.
    pub fn watch_peer(&self, limit: Duration) {
        let _ = sockopt::set_socket_keepalive(&self.socket, true);
        let _ = sockopt::set_tcp_keepidle(&self.socket, limit);
        let _ = sockopt::set_tcp_keepintvl(&self.socket, Duration::from_secs(1));
        let milliseconds = u32::try_from(limit.as_millis()).unwrap_or(u32::MAX);
        let _ = sockopt::set_tcp_user_timeout(&self.socket, milliseconds);
    }

    /// Whether the peer has closed its side.
    pub fn has_left(&self) -> bool {
        let mut polled = [PollFd::new(&self.socket, PollFlags::RDHUP)];
        poll(&mut polled, Some(&Timespec::default())).is_ok_and(|ready| ready > 0)
    }

    /// Like [`Self::has_left`], without a system call. Wakes the current task when the result changes.
    pub fn poll_end(&self, context: &Context<'_>) -> bool {
        self.readiness.poll_end(context)
    }

    /// Number of bytes in the kernel's buffers for both directions.
    pub fn queued_bytes(&self) -> usize {
        rustix::io::ioctl_fionread(&self.socket).unwrap_or(0) as usize + raw::send_queue_bytes(self.socket.as_fd())
    }

    /// Makes closing the socket reset the connection, which discards unsent data.
    pub fn reset_on_close(&self) {
        let _ = sockopt::set_socket_linger(&self.socket, Some(Duration::ZERO));
    }
}

impl AsFd for Socket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

struct SocketWriter<'a> {
    socket: &'a Socket,
    waker: &'a Waker,
}

impl io::Write for SocketWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_vectored(&[IoSlice::new(bytes)])
    }

    fn write_vectored(&mut self, buffers: &[IoSlice<'_>]) -> io::Result<usize> {
        let socket = &self.socket.socket;
        let sent = self.socket.poll_send(&Context::from_waker(self.waker), || match buffers {
            // This call is cheaper.
            [bytes] => send(socket, bytes, SendFlags::NOSIGNAL),
            _ => sendmsg(socket, buffers, &mut SendAncillaryBuffer::default(), SendFlags::NOSIGNAL),
        });
        match sent {
            Poll::Ready(sent) => sent,
            Poll::Pending => Err(io::ErrorKind::WouldBlock.into()),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl AsyncRead for Socket {
    #[inline]
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut [u8]) -> Poll<io::Result<usize>> {
        self.poll_receive(context, into, RecvFlags::empty())
    }
}

impl AsyncWrite for Socket {
    #[inline]
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_send(context, || send(&self.socket, bytes, SendFlags::NOSIGNAL))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_close(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(shutdown(&self.socket, Shutdown::Write).map_err(io::Error::from))
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::net::{Ipv4Addr, TcpListener};
    use std::rc::Rc;

    use futures_lite::future::zip;

    use super::*;
    use crate::shell::host::{clock, executor};
    use crate::shell::net::transfer::{receive, send as send_all};

    const LIMIT: Duration = Duration::from_secs(60);

    fn run<T>(work: impl Future<Output = T>) -> T {
        glommio::LocalExecutorBuilder::default().make().expect("an executor").run(work)
    }

    fn listener() -> (Socket, SocketAddr) {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a listener");
        listener.set_nonblocking(true).expect("a nonblocking socket");
        let socket = Socket::adopt(listener.into()).expect("memory");
        let address = socket.local().expect("an address");
        (socket, address)
    }

    async fn pair() -> (Socket, Socket) {
        let (listener, address) = listener();
        let (accepted, connected) = zip(listener.accept(), Socket::connect(None, address, LIMIT)).await;
        (accepted.expect("accepted"), connected.expect("connected"))
    }

    #[test]
    fn large_transfers_work_in_both_directions_at_once() {
        run(async {
            let (mut one, mut other) = pair().await;
            let bytes = |seed: usize| (0..8 << 20).map(|at| ((at * seed) >> 8) as u8).collect::<Vec<_>>();
            let (first, second) = (bytes(3), bytes(5));
            let echo = async {
                let mut got = Vec::new();
                while got.len() < first.len() {
                    assert!(receive(&mut other, &mut got).await.unwrap() > 0);
                }
                send_all(&mut other, &second).await.unwrap();
                got
            };
            let ask = async {
                send_all(&mut one, &first).await.unwrap();
                let mut got = Vec::new();
                while got.len() < second.len() {
                    assert!(receive(&mut one, &mut got).await.unwrap() > 0);
                }
                got
            };
            let (got_first, got_second) = zip(echo, ask).await;
            assert!(got_first == first && got_second == second);
        });
    }

    #[test]
    fn data_that_the_peer_has_not_read_is_queued() {
        run(async {
            let (mut one, other) = pair().await;
            assert_eq!((one.queued_bytes(), other.queued_bytes()), (0, 0));
            let sent = poll_fn(|context| Pin::new(&mut one).poll_write(context, &vec![0; 16 << 20])).await.unwrap();
            other.peek(&mut [0]).await.unwrap();
            let (unsent, unread) = (one.queued_bytes(), other.queued_bytes());
            assert!(unsent > 0 && unread > 0 && unsent + unread >= sent, "{unsent} + {unread} of {sent}");
        });
    }

    #[test]
    fn bytes_that_were_received_ahead_come_first() {
        run(async {
            let (mut one, mut other) = pair().await;
            send_all(&mut one, b"abcdefg").await.unwrap();
            let mut bytes = [0; 4];
            other.peek(&mut bytes).await.unwrap();
            assert_eq!(recv(&other, &mut bytes[..], RecvFlags::empty()).unwrap().0, 4);
            other.add_received(&bytes, 4);
            assert!(!other.may_receive_ahead());

            assert_eq!((other.peek(&mut bytes[..1]).await.unwrap(), bytes[0]), (1, b'a'));
            assert_eq!(futures_lite::AsyncReadExt::read(&mut other, &mut bytes[..3]).await.unwrap(), 3);
            let mut rest = Vec::new();
            receive(&mut other, &mut rest).await.unwrap();
            assert_eq!((&bytes[..3], &rest[..]), (&b"abc"[..], &b"defg"[..]));
        });
    }

    #[test]
    fn loopback_connections_use_reno() {
        run(async {
            let (one, other) = pair().await;
            other.send_at_once();
            assert_eq!(sockopt::tcp_congestion(&other.socket).unwrap(), "reno");
            drop(one);
        });
    }

    #[test]
    fn the_end_of_a_stream_is_noticed_with_and_after_data() {
        run(async {
            for pause in [Duration::ZERO, Duration::from_millis(20)] {
                let (mut one, mut other) = pair().await;
                send_all(&mut one, b"last").await.unwrap();
                glommio::timer::sleep(pause).await;
                let mut first = [0; 1];
                assert_eq!((other.peek(&mut first).await.unwrap(), first), (1, *b"l"));
                drop(one);
                if pause.is_zero() {
                    glommio::timer::sleep(Duration::from_millis(20)).await;
                }
                let mut got = Vec::new();
                assert_eq!(receive(&mut other, &mut got).await.unwrap(), 4);
                for _ in 0..3 {
                    assert_eq!(limited(LIMIT, receive(&mut other, &mut got)).await.unwrap(), 0);
                }
                assert!(got == b"last" && other.has_left());
            }
        });
    }

    #[test]
    fn a_refused_connection_is_an_error() {
        run(async {
            let (listener, address) = listener();
            drop(listener);
            let error = Socket::connect(None, address, LIMIT).await.err().expect("no socket listens there");
            assert_eq!(error.kind(), io::ErrorKind::ConnectionRefused);
        });
    }

    #[test]
    fn sockets_are_polled_while_other_tasks_are_always_ready() {
        run(async {
            let (mut one, mut other) = pair().await;
            let is_received = Rc::new(Cell::new(false));
            let of_reader = Rc::clone(&is_received);
            glommio::spawn_local(async move {
                assert_eq!(receive(&mut other, &mut Vec::new()).await.unwrap(), 1);
                of_reader.set(true);
            })
            .detach();
            glommio::timer::sleep(Duration::from_millis(5)).await;
            send_all(&mut one, b"!").await.unwrap();
            let begun = clock::monotonic();
            while !is_received.get() {
                assert!(begun.elapsed() < LIMIT, "the reader was not woken");
                executor::yield_now().await;
            }
        });
    }

    #[test]
    fn closed_sockets_are_deregistered() {
        for _ in 0..2 {
            run(async {
                for _ in 0..3 {
                    drop(pair().await);
                    assert_eq!(Poller::here().unwrap().watched(), 0);
                }
            });
        }
    }
}
