//! Sends or receives on many sockets with one system call of the kernel's io_uring.
//!
//! A batch is only a first attempt that never waits. The caller transfers the rest with ordinary calls, which also notice the end of
//! a connection. So without io_uring, a batch just transfers nothing.
#![allow(unsafe_code, reason = "an operation names its bytes by address; each block argues its safety")]

use std::os::fd::{AsRawFd as _, BorrowedFd};

use io_uring::squeue::Entry;
use io_uring::types::Fd;
use io_uring::{IoUring, opcode};
use ringd_storage::io::fallback;

use super::disk::choose;
use super::kernel::submit_all;
use crate::config::RingKind;

/// The number of sockets in a batch. The first response waits while the others are prepared.
pub const SOCKETS_MAX: usize = 32;

/// The number of bytes that each socket of a batch has transferred.
pub type Transferred = [usize; SOCKETS_MAX];

/// It has its own instance of io_uring, so that it gets no results of the disk.
pub struct SocketRing(Option<IoUring>);

impl Default for SocketRing {
    fn default() -> Self {
        Self::new(choose(None).0)
    }
}

impl SocketRing {
    fn new(kind: RingKind) -> Self {
        let warn = |error: &_| fallback::warn("no io_uring for sockets", error, "busy clients need more CPU time");
        Self((kind == RingKind::IoUring).then(|| IoUring::new(SOCKETS_MAX as u32).inspect_err(warn).ok()).flatten())
    }

    /// Whether a batch can transfer anything.
    pub const fn is_available(&self) -> bool {
        self.0.is_some()
    }

    pub fn send<'a>(&mut self, sends: impl Iterator<Item = (BorrowedFd<'a>, &'a [u8])>) -> Transferred {
        let entries = sends.map(|(socket, bytes)| {
            let send = opcode::Send::new(Fd(socket.as_raw_fd()), bytes.as_ptr(), length_of(bytes));
            send.flags(libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL).build()
        });
        // SAFETY: the sockets and the bytes are borrowed until this function returns.
        unsafe { self.run(entries) }
    }

    pub fn receive<'a>(&mut self, receives: impl Iterator<Item = (BorrowedFd<'a>, &'a mut [u8])>) -> Transferred {
        let entries = receives.map(|(socket, room)| {
            let length = length_of(room);
            opcode::Recv::new(Fd(socket.as_raw_fd()), room.as_mut_ptr(), length).flags(libc::MSG_DONTWAIT).build()
        });
        // SAFETY: the sockets and the buffers are borrowed until this function returns.
        unsafe { self.run(entries) }
    }

    /// # Safety
    /// The sockets and buffers of the entries stay valid until this function returns, which it does after all completions.
    ///
    /// # Panics
    /// There are more than [`SOCKETS_MAX`] entries.
    unsafe fn run(&mut self, entries: impl Iterator<Item = Entry>) -> Transferred {
        let mut transferred = [0; SOCKETS_MAX];
        let Some(ring) = &mut self.0 else { return transferred };

        let entries: Vec<_> = entries.zip(0..).map(|(entry, number)| entry.user_data(number)).collect();
        // SAFETY: the caller's promise.
        unsafe { ring.submission().push_multiple(&entries) }.expect("the ring has an entry for each socket");
        submit_all(ring);

        // With `MSG_DONTWAIT`, the operations usually have completed during their submission.
        while ring.completion().len() < entries.len() {
            let _ = ring.submit_and_wait(entries.len());
        }
        for completion in ring.completion() {
            transferred[completion.user_data() as usize] = usize::try_from(completion.result()).unwrap_or(0);
        }
        transferred
    }
}

fn length_of(bytes: &[u8]) -> u32 {
    u32::try_from(bytes.len()).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};
    use std::os::fd::AsFd as _;
    use std::os::unix::net::UnixStream;

    use super::*;

    #[test]
    fn a_batch_reports_what_each_socket_has_accepted_and_waits_for_none() {
        for mut ring in [SocketRing::default(), SocketRing::new(RingKind::Epoll)] {
            let [(empty, mut reader), (mut full, _idle), (small, _slow), (closed, left)] =
                [(); 4].map(|()| UnixStream::pair().unwrap());
            full.set_nonblocking(true).unwrap();
            while full.write(b"filling").is_ok() {}
            left.shutdown(std::net::Shutdown::Both).unwrap();

            let long = vec![0; 64 << 20];
            let sends = [(&closed, &b"lost"[..]), (&full, b"later"), (&small, &long), (&empty, b"whole")];
            let sent = ring.send(sends.into_iter().map(|(socket, bytes)| (socket.as_fd(), bytes)));

            empty.shutdown(std::net::Shutdown::Write).unwrap();
            let mut received = Vec::new();
            reader.read_to_end(&mut received).unwrap();
            assert_eq!(received, if ring.is_available() { &b"whole"[..] } else { b"" });
            assert_eq!((sent[0], sent[1], sent[3]), (0, 0, received.len()));
            assert_eq!((1..long.len()).contains(&sent[2]), ring.is_available());
        }
    }

    #[test]
    fn a_batch_receives_what_has_arrived_and_waits_for_no_socket() {
        for mut ring in [SocketRing::default(), SocketRing::new(RingKind::Epoll)] {
            let mut pairs = [(); 3].map(|()| UnixStream::pair().unwrap());
            pairs[1].1.write_all(b"ab").unwrap();
            pairs[2].1.write_all(b"cdefg").unwrap();

            let mut buffer = *b"---------";
            let received = ring.receive(pairs.iter().map(|(socket, _)| socket.as_fd()).zip(buffer.chunks_mut(3)));
            let expected = if ring.is_available() { ([0, 2, 3], b"---ab-cde") } else { ([0; 3], b"---------") };
            assert_eq!((&received[..3], &buffer), (&expected.0[..], expected.1));
        }
    }
}
