//! The thread for the cryptographic operations of handshakes, which take 0.1 to 1 ms.
//!
//! Client addresses take turns ([`Turns`]). An operation is skipped if its task was dropped in the meantime, or if it
//! is for the first message of a client that has left. Later messages have their own queue, so that handshakes in progress
//! don't wait for a crowd of new ones.

use std::cell::OnceCell;
use std::future::poll_fn;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::mpsc;
use std::task::Poll;

use futures_channel::oneshot;
use futures_lite::future::or;
use rustls::Error;

use crate::shell::net::socket::Socket;
use crate::shell::net::turns::Turns;
use crate::wire::tls::TlsSession;

/// Number of operations of each queue that are passed to the thread at once, so that the next one is available when the first ends.
const AT_ONCE: usize = 2;

/// Received data for a session, and the channel for the result.
struct HandshakeJob {
    session: TlsSession,
    bytes: Vec<u8>,
    done: oneshot::Sender<(TlsSession, Result<(), Error>)>,
}

/// Runs the cryptographic operations of handshakes. The thread is started for the first handshake.
pub struct HandshakeWorker {
    jobs: OnceCell<mpsc::Sender<HandshakeJob>>,
    hellos: Turns,
    later_messages: Turns,
}

impl Default for HandshakeWorker {
    fn default() -> Self {
        Self { jobs: OnceCell::new(), hellos: Turns::new(AT_ONCE), later_messages: Turns::new(AT_ONCE) }
    }
}

impl HandshakeWorker {
    /// Processes data in a session. `is_hello` is set for the first message of a client, which is ignored if the client
    /// has left. Later messages are always processed, because they may contain an alert that says why the client has
    /// left.
    pub(super) async fn digest(
        &self,
        socket: &Socket,
        is_hello: bool,
        session: TlsSession,
        bytes: Vec<u8>,
    ) -> io::Result<(TlsSession, Result<(), Error>)> {
        let gone = || io::Error::other("the thread for handshakes is gone");
        let address = socket.remote().map(|remote| remote.ip());
        let _turn = if is_hello {
            let left = poll_fn(|context| if socket.poll_end(context) { Poll::Ready(None) } else { Poll::Pending });
            let turn = or(left, async { Some(self.hellos.take(address).await) }).await;
            // The event loop may not have seen the end yet.
            turn.filter(|_| !socket.has_left()).ok_or_else(|| io::Error::new(io::ErrorKind::UnexpectedEof, "EOF"))?
        } else {
            self.later_messages.take(address).await
        };
        let (done, back) = oneshot::channel();
        if self.jobs.get().is_none() {
            let (sender, jobs) = mpsc::channel();
            std::thread::Builder::new().name("handshakes".to_owned()).spawn(move || work(&jobs))?;
            self.jobs.set(sender).map_err(|_| gone())?;
        }
        self.jobs.get().ok_or_else(gone)?.send(HandshakeJob { session, bytes, done }).map_err(|_| gone())?;
        back.await.map_err(|_| gone())
    }
}

fn work(jobs: &mpsc::Receiver<HandshakeJob>) {
    for HandshakeJob { mut session, bytes, done } in jobs.iter().filter(|job| !job.done.is_canceled()) {
        // A panic only ends its connection, because `done` is dropped.
        let _ = catch_unwind(AssertUnwindSafe(move || {
            let digested = session.digest(&bytes);
            // The connection may have timed out.
            let _ = done.send((session, digested));
        }));
    }
}
