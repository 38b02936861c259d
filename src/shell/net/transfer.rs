//! Helpers for sending and receiving on any stream, and for closing connections.

use std::cell::RefCell;
use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_lite::future::{or, poll_fn};
use futures_lite::{AsyncRead, AsyncWrite};
use glommio::timer::Timer;

use crate::config::REQUEST_BYTES_MAX;
use crate::shell::host::executor;

/// Maximum number of bytes per read.
pub const READ_BYTES: usize = 64 << 10;
/// Maximum number of bytes that are read and discarded after closing this side. The largest JSON requests have about
/// this size.
const LINGER_BYTES_MAX: usize = 2 * REQUEST_BYTES_MAX as usize;
/// Time limit for discarding data.
const LINGER_TIME: Duration = Duration::from_secs(2);

thread_local! {
    /// The buffer for [`poll_receive`].
    static RECEIVED: RefCell<Vec<u8>> = RefCell::new(vec![0; READ_BYTES]);
}

/// Runs `work` with a time limit.
///
/// # Errors
/// `TimedOut`, or the error of `work`.
pub async fn limited<T>(limit: Duration, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let timeout = async {
        Timer::new(limit).await;
        Err(io::ErrorKind::TimedOut.into())
    };
    or(work, timeout).await
}

/// Runs `work` with an optional time limit. Creates a timer only if the work can't be completed immediately.
///
/// # Errors
/// `TimedOut`, or the error of `work`.
pub async fn within<T>(limit: Option<Duration>, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let Some(limit) = limit else { return work.await };
    let mut work = pin!(work);
    let at_once = poll_fn(|context| match work.as_mut().poll(context) {
        Poll::Ready(done) => Poll::Ready(Some(done)),
        Poll::Pending => Poll::Ready(None),
    });
    match at_once.await {
        Some(done) => done,
        None => limited(limit, work).await,
    }
}

/// Sends all of `bytes`.
///
/// # Errors
/// The error of the stream.
pub async fn send<S: AsyncWrite + Unpin>(stream: &mut S, bytes: &[u8]) -> io::Result<()> {
    send_within(None, stream, bytes).await
}

/// Sends all of `bytes`. `limit` is the maximum time without progress.
///
/// # Errors
/// The error of the stream, or `TimedOut`.
pub async fn send_within<S: AsyncWrite + Unpin>(
    limit: Option<Duration>,
    stream: &mut S,
    bytes: &[u8],
) -> io::Result<()> {
    let mut sent = 0;
    while sent < bytes.len() {
        let write = poll_fn(|context| Pin::new(&mut *stream).poll_write(context, &bytes[sent..]));
        match within(limit, write).await? {
            0 => return Err(io::ErrorKind::WriteZero.into()),
            more => sent += more,
        }
    }
    Ok(())
}

/// Reads into a buffer that all connections of this thread share, and passes the data to `process`, which must not read
/// from another stream. Returns 0 at the end of the stream.
pub fn poll_receive<S: AsyncRead + Unpin>(
    stream: &mut S,
    context: &mut Context<'_>,
    process: impl FnOnce(&[u8]),
) -> Poll<io::Result<usize>> {
    RECEIVED.with_borrow_mut(|buffer| {
        let read = ready!(Pin::new(stream).poll_read(context, buffer))?;
        process(&buffer[..read]);
        Poll::Ready(Ok(read))
    })
}

/// Appends the next received bytes to `into`. Returns their number, or 0 at the end of the stream.
///
/// # Errors
/// The error of the stream.
pub async fn receive<S: AsyncRead + Unpin>(stream: &mut S, into: &mut Vec<u8>) -> io::Result<usize> {
    poll_fn(|context| poll_receive(stream, context, |bytes| into.extend_from_slice(bytes))).await
}

/// Closes this side of the connection, and discards further data from the peer for a limited time. Closing the socket
/// while the peer is sending would reset the connection, and the peer could lose the last response.
///
/// # Errors
/// The error of the stream, or `TimedOut` if the peer doesn't read and a TLS closing message can't be sent.
pub async fn linger<S: AsyncRead + AsyncWrite + Unpin>(stream: &mut S) -> io::Result<()> {
    limited(LINGER_TIME, poll_fn(|context| Pin::new(&mut *stream).poll_close(context))).await?;
    let discarded = async {
        let mut left = LINGER_BYTES_MAX;
        while left > 0 {
            match poll_fn(|context| poll_receive(stream, context, |_| {})).await? {
                0 => break,
                read => left = left.saturating_sub(read),
            }
            executor::yield_if_needed().await;
        }
        Ok(())
    };
    // Errors and the time limit don't matter here, because the response was sent.
    let _ = limited(LINGER_TIME, discarded).await;
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Poll};

    use super::*;

    /// A stream that never makes progress.
    struct Full;

    impl AsyncWrite for Full {
        fn poll_write(self: Pin<&mut Self>, _: &mut Context<'_>, _: &[u8]) -> Poll<io::Result<usize>> {
            Poll::Pending
        }

        fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Pending
        }

        fn poll_close(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Pending
        }
    }

    impl AsyncRead for Full {
        fn poll_read(self: Pin<&mut Self>, _: &mut Context<'_>, _: &mut [u8]) -> Poll<io::Result<usize>> {
            Poll::Pending
        }
    }

    #[test]
    fn closing_has_a_time_limit() {
        let executor = glommio::LocalExecutorBuilder::default().make().expect("an executor");
        let closed = executor.run(linger(&mut Full));
        assert_eq!(closed.unwrap_err().kind(), io::ErrorKind::TimedOut);
    }
}
