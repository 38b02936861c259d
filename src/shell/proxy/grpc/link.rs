//! An HTTP/2 connection of the gRPC proxy, to a client or to a member. Any task can write to it, and the task of the
//! connection transfers the data.
//!
//! While [`OUT_HIGH_BYTES`] of output wait for a client, its requests are not read. Connections to members are always
//! read, because otherwise both sides could wait for each other.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::task::Poll;
use std::time::Instant;

use futures_lite::AsyncWrite as _;

use crate::api::v3::status::Status;
use crate::shell::host::clock;
use crate::shell::host::notify::Notify;
use crate::shell::memory::proxy_account::ProxyReservation;
use crate::shell::memory::responses::OUT_HIGH_BYTES;
use crate::shell::net::stream::Stream;
use crate::shell::net::transfer::poll_receive;
use crate::wire::http2::connection::{Http2Connection, Http2Event};
use crate::wire::http2::frame::StreamId;

/// An HTTP/2 connection that several tasks share. `T` is the state of a stream.
pub struct Http2Link<T> {
    http: RefCell<Http2Connection<T>>,
    out: RefCell<Vec<u8>>,
    /// Number of bytes of `out` that were already sent.
    sent: Cell<usize>,
    /// Whether the peer is a client.
    serves: bool,
    wake: Notify,
    begun: Instant,
}

impl<T: Default> Http2Link<T> {
    /// Creates a connection to a client if `serves` is set, and to a member otherwise.
    pub fn new(serves: bool, begin: impl FnOnce(&mut Vec<u8>) -> Http2Connection<T>) -> Self {
        let mut out = Vec::new();
        let http = RefCell::new(begin(&mut out));
        Self {
            http,
            out: RefCell::new(out),
            sent: Cell::new(0),
            serves,
            wake: Notify::default(),
            begun: clock::monotonic(),
        }
    }

    /// Accesses the connection, and wakes its task to send the output.
    pub fn with<R>(&self, act: impl FnOnce(&mut Http2Connection<T>, &mut Vec<u8>) -> R) -> R {
        let done = self.access(act);
        self.wake.notify();
        done
    }

    /// Like [`Self::with`], but doesn't wake the task. For callers that add no output, and for the connection's own
    /// task.
    pub fn access<R>(&self, act: impl FnOnce(&mut Http2Connection<T>, &mut Vec<u8>) -> R) -> R {
        act(&mut self.http.borrow_mut(), &mut self.out.borrow_mut())
    }

    /// Size of the output that waits for the socket or for flow-control windows.
    pub fn unsent_bytes(&self) -> usize {
        self.out.borrow().len() - self.sent.get() + self.http.borrow().waiting_bytes()
    }

    /// Seconds since the start of the connection, which is the time of [`Http2Connection`].
    pub fn second(&self) -> u32 {
        self.begun.elapsed().as_secs() as u32
    }

    /// Removes the output that wasn't sent yet.
    pub fn take_output(&self) -> Vec<u8> {
        let mut out = self.out.take();
        out.drain(..self.sent.take());
        out
    }

    /// Parses the next event in `input`. Returns it with the number of processed bytes.
    ///
    /// # Errors
    /// The peer has violated the protocol. The error contains an
    /// [`Http2Error`](crate::wire::http2::connection::Http2Error), and the output ends with a GOAWAY frame.
    pub fn take<'i>(&self, input: &'i [u8]) -> io::Result<(usize, Http2Event<'i, T>)> {
        let taken = self.http.borrow_mut().take(input, self.second(), &mut self.out.borrow_mut());
        taken.map_err(|broken| io::Error::new(io::ErrorKind::InvalidData, broken))
    }

    /// Sends the output until data was received and added to `input`, a large output was sent, or the task was woken. Without
    /// `input`, nothing is received. Returns false at the end of the stream.
    ///
    /// # Errors
    /// The error of the stream.
    pub async fn exchange(&self, stream: &mut Stream, mut input: Option<&mut Vec<u8>>) -> io::Result<bool> {
        let mut woken = pin!(self.wake.wait());
        poll_fn(|context| {
            let mut out = self.out.borrow_mut();
            let was_high = out.len() - self.sent.get() >= OUT_HIGH_BYTES;
            while self.sent.get() < out.len() {
                match Pin::new(&mut *stream).poll_write(context, &out[self.sent.get()..]) {
                    Poll::Ready(Ok(0)) => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                    Poll::Ready(taken) => self.sent.set(self.sent.get() + taken?),
                    Poll::Pending => break,
                }
            }
            // The rest is only moved when at least as much was sent, so that each byte is moved at most once on average.
            if self.sent.get() * 2 >= out.len() {
                out.drain(..self.sent.take());
                if out.is_empty() && out.capacity() > OUT_HIGH_BYTES {
                    *out = Vec::new();
                }
            }
            let is_high = out.len() - self.sent.get() >= OUT_HIGH_BYTES;
            drop(out);

            if let Some(input) = input.as_mut().filter(|_| !(self.serves && is_high))
                && let Poll::Ready(read) = poll_receive(stream, context, |bytes| input.extend_from_slice(bytes))
            {
                return Poll::Ready(read.map(|bytes| bytes > 0));
            }
            if was_high && !is_high {
                return Poll::Ready(Ok(true));
            }
            woken.as_mut().poll(context).map(|()| Ok(true))
        })
        .await
    }
}

/// A client of the proxy, as watches and lease renewals see it.
pub trait ClientHandle {
    /// The number that identifies the client in this process.
    fn number(&self) -> u64;
    /// Counts the memory of a watch or a renewal.
    ///
    /// # Errors
    /// The client, or all clients together, have too many.
    fn reserve_lasting(&self, bytes: usize) -> Result<ProxyReservation, Status>;
    /// Sends a message on a stream. Returns false if the client doesn't read its messages or has left. The stream has
    /// ended in this case.
    fn send(&self, id: StreamId, message: &[u8]) -> bool;
    /// Whether the client can receive events. If not, [`WatchGroup::resume`](super::watches::WatchGroup::resume) is
    /// called later.
    fn takes_events(&self) -> bool;
    /// Sends the events of a watch, in one or more messages. Never ends the stream.
    fn send_events(&self, id: StreamId, parts: &[Vec<u8>]);
    fn end(&self, id: StreamId, outcome: Result<(), Status>);
    /// Reports that a lease renewal on a stream is complete.
    fn renewed(&self, id: StreamId);
}
