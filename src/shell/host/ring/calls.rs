//! Translates io_uring operations to system calls.
//!
//! Only [`DurableWrite::run`] and [`SystemCall::run`] are expected to block, the latter only for operations whose execution is
//! [`Execution::Blocks`] or [`Execution::ReadyOrBlocks`].
#![allow(unsafe_code, reason = "operations name their buffers by address; each block argues its safety")]

use std::ffi::c_long;
use std::os::fd::BorrowedFd;
use std::time::Duration;

use rustix::event::epoll::EventFlags;

use super::abi::{FSYNC_DATASYNC, Submission, Timespec, op};

/// The result of a call that would have to wait.
pub const WOULD_BLOCK: i32 = -libc::EAGAIN;
/// Timeouts of this length (34 years) and above never expire.
const FOREVER_SECONDS: u64 = 1 << 30;

/// Identifies an operation in progress.
pub type OpId = usize;

/// An operation that was submitted and has not completed yet.
///
/// The submitter keeps the operation's buffers valid until the completion is posted. io_uring has the same rule, and the
/// system calls below rely on it.
#[derive(Clone, Copy, Debug)]
pub struct Operation(Submission);

/// The system call of an [`Operation`]: number and raw arguments, so that another thread can execute the call.
#[derive(Clone, Copy, Debug)]
pub struct SystemCall {
    number: c_long,
    arguments: [usize; 6],
}

/// A write, and the `fdatasync` that follows if all bytes were written. Together they have one result.
#[derive(Clone, Copy, Debug)]
pub struct DurableWrite {
    pub write: Operation,
    pub sync: Operation,
}

/// How an operation is executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Execution {
    /// Attempted immediately, and again when the file is ready for these events.
    Tries(EventFlags),
    /// Attempted when the file is ready for these events. Files that don't support epoll are handled like [`Self::Blocks`].
    ReadyOrBlocks(EventFlags),
    /// May wait for a disk, so the operation never runs on the executor thread.
    Blocks,
    /// Runs on the executor thread, because the operation (`close`) is expected to return at once.
    Quick,
}

impl Operation {
    /// Wraps a submission.
    ///
    /// # Safety
    /// The buffers of the submission stay valid until the operation completes. The value must not be used after that.
    pub unsafe fn new(submission: Submission) -> Self {
        Self(submission)
    }

    pub fn submission(&self) -> &Submission {
        &self.0
    }

    /// How the operation is executed, or `None` for operations without a system call, such as timeouts.
    pub fn execution(&self) -> Option<Execution> {
        Some(match self.0.opcode {
            op::RECV | op::RECVMSG | op::ACCEPT => Execution::Tries(EventFlags::IN),
            op::SEND | op::SENDMSG | op::CONNECT => Execution::Tries(EventFlags::OUT),
            op::READ | op::READV | op::READ_FIXED => Execution::ReadyOrBlocks(EventFlags::IN),
            op::WRITE | op::WRITEV | op::WRITE_FIXED => Execution::ReadyOrBlocks(EventFlags::OUT),
            op::FSYNC | op::FALLOCATE | op::OPENAT | op::STATX => Execution::Blocks,
            op::CLOSE => Execution::Quick,
            _ => return None,
        })
    }

    /// The file of the operation.
    pub fn file(&self) -> BorrowedFd<'_> {
        assert!(self.0.fd >= 0, "a negative number names no file");
        // SAFETY: the submitter keeps the file open until the operation completes. If it is closed too early, system
        // calls return `EBADF`.
        unsafe { BorrowedFd::borrow_raw(self.0.fd) }
    }

    /// The system call of an operation that has an [`Execution`]. `ignores_offset` selects the variant for files
    /// without an offset (sockets, pipes, eventfds).
    pub fn call(&self, ignores_offset: bool) -> SystemCall {
        #![allow(clippy::cast_possible_truncation, reason = "addresses and descriptors have a register's width")]
        let submission = &self.0;
        let (fd, address, length) = (submission.fd as usize, submission.address as usize, submission.length as usize);
        let (offset, flags) = (submission.offset as usize, submission.op_flags as usize);
        let message = flags | (libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL) as usize;

        // An offset of -1 stands for the file's current position.
        let plain = ignores_offset || submission.offset == u64::MAX;
        let (number, arguments) = match submission.opcode {
            op::RECV => (libc::SYS_recvfrom, [fd, address, length, message, 0, 0]),
            op::RECVMSG => (libc::SYS_recvmsg, [fd, address, message, 0, 0, 0]),
            op::SEND => (libc::SYS_sendto, [fd, address, length, message, 0, 0]),
            op::SENDMSG => (libc::SYS_sendmsg, [fd, address, message, 0, 0, 0]),
            op::ACCEPT => (libc::SYS_accept4, [fd, address, offset, flags, 0, 0]),
            op::CONNECT => (libc::SYS_connect, [fd, address, offset, 0, 0, 0]),
            op::READ | op::READ_FIXED if plain => (libc::SYS_read, [fd, address, length, 0, 0, 0]),
            op::READ | op::READ_FIXED => (libc::SYS_pread64, [fd, address, length, offset, 0, 0]),
            op::WRITE | op::WRITE_FIXED if plain => (libc::SYS_write, [fd, address, length, 0, 0, 0]),
            op::WRITE | op::WRITE_FIXED => (libc::SYS_pwrite64, [fd, address, length, offset, 0, 0]),
            op::READV if plain => (libc::SYS_readv, [fd, address, length, 0, 0, 0]),
            op::READV => (libc::SYS_preadv, [fd, address, length, offset, 0, 0]),
            op::WRITEV if plain => (libc::SYS_writev, [fd, address, length, 0, 0, 0]),
            op::WRITEV => (libc::SYS_pwritev, [fd, address, length, offset, 0, 0]),
            op::FSYNC if submission.op_flags & FSYNC_DATASYNC != 0 => (libc::SYS_fdatasync, [fd, 0, 0, 0, 0, 0]),
            op::FSYNC => (libc::SYS_fsync, [fd, 0, 0, 0, 0, 0]),
            op::FALLOCATE => (libc::SYS_fallocate, [fd, length, offset, address, 0, 0]),
            op::OPENAT => (libc::SYS_openat, [fd, address, flags, length, 0, 0]),
            op::STATX => (libc::SYS_statx, [fd, address, flags, length, offset, 0]),
            op::CLOSE => (libc::SYS_close, [fd, 0, 0, 0, 0, 0]),
            other => unreachable!("operation {other} has no system call"),
        };
        SystemCall { number, arguments }
    }

    /// Executes the call without blocking, even if the file is in blocking mode. Returns the result, `-errno`, or
    /// [`WOULD_BLOCK`]. `again` is set for all attempts but the first.
    pub fn attempt(&self, again: bool) -> i32 {
        let (submission, call) = (&self.0, self.call(true));
        match submission.opcode {
            op::RECV | op::RECVMSG | op::SEND | op::SENDMSG => call.run(),
            op::CONNECT if again => connected(submission.fd),
            op::CONNECT => match without_waiting(submission.fd, || call.run()) {
                error if error == -libc::EINPROGRESS => WOULD_BLOCK,
                result => result,
            },
            _ => without_waiting(submission.fd, || call.run()),
        }
    }

    /// The duration of a timeout, or `None` for other operations and for timeouts that never expire. Valid only while the
    /// timeout is being submitted.
    pub fn span(&self) -> Option<Duration> {
        #![allow(clippy::cast_possible_truncation, reason = "addresses have a register's width")]
        if !matches!(self.0.opcode, op::TIMEOUT | op::LINK_TIMEOUT) {
            return None;
        }
        // SAFETY: the address of a timeout operation points to a `Timespec` that is valid during submission.
        let Timespec { seconds, nanoseconds } =
            unsafe { (self.0.address as usize as *const Timespec).read_unaligned() };
        let (seconds, nanoseconds) = (u64::try_from(seconds).ok()?, u32::try_from(nanoseconds).ok()?);
        (seconds < FOREVER_SECONDS && nanoseconds < 1_000_000_000).then(|| Duration::new(seconds, nanoseconds))
    }
}

impl DurableWrite {
    /// Identifies the result. At most one such write is in progress.
    pub const ID: OpId = OpId::MAX;

    pub fn new(write: Operation) -> Self {
        let sync = Submission { opcode: op::FSYNC, fd: write.0.fd, op_flags: FSYNC_DATASYNC, ..Submission::default() };
        Self { write, sync: Operation(sync) }
    }

    fn is_complete(&self, written: i32) -> bool {
        u32::try_from(written) == Ok(self.write.0.length)
    }

    /// Combines the results of both operations: zero if the bytes are durable, or else `-errno`. After a short write, it is
    /// `-ECANCELED`, like that of a sync that hasn't run.
    pub fn result(&self, written: i32, synced: i32) -> i32 {
        let has_sync_failed = synced < 0 && synced != -libc::ECANCELED;
        if self.is_complete(written) || has_sync_failed {
            synced
        } else if written < 0 {
            written
        } else {
            -libc::ECANCELED
        }
    }

    /// Executes both calls, and returns their [`Self::result`].
    pub fn run(&self) -> i32 {
        let written = self.write.call(false).run();
        let synced = if self.is_complete(written) { self.sync.call(false).run() } else { -libc::ECANCELED };
        self.result(written, synced)
    }
}

impl SystemCall {
    /// Executes the call. Returns its result or `-errno`.
    pub fn run(&self) -> i32 {
        let [a, b, c, d, e, f] = self.arguments;
        // SAFETY: `Operation::new` guarantees valid buffers, and the kernel checks the other arguments.
        let result = unsafe { libc::syscall(self.number, a, b, c, d, e, f) };
        if result < 0 { -errno() } else { i32::try_from(result).unwrap_or(i32::MAX) }
    }
}

/// The result of a `connect` in progress, or [`WOULD_BLOCK`].
fn connected(fd: i32) -> i32 {
    let mut state = libc::pollfd { fd, events: libc::POLLOUT, revents: 0 };
    // SAFETY: `state` is one valid element, and a limit of zero does not wait.
    if unsafe { libc::poll(&raw mut state, 1, 0) } == 0 {
        return WOULD_BLOCK;
    }
    let (mut error, mut length) = (0i32, size_of::<i32>() as libc::socklen_t);
    // SAFETY: both pointers are valid for what the option writes: an `int`.
    let result =
        unsafe { libc::getsockopt(fd, libc::SOL_SOCKET, libc::SO_ERROR, (&raw mut error).cast(), &raw mut length) };
    if result < 0 { -errno() } else { -error }
}

/// Sets `O_NONBLOCK` on the file during `call`, for system calls without a non-blocking flag. No other thread uses the
/// file, because the file belongs to this thread's executor.
fn without_waiting(fd: i32, call: impl FnOnce() -> i32) -> i32 {
    // SAFETY: `F_GETFL` and `F_SETFL` access no memory.
    let flags = unsafe { libc::fcntl(fd, libc::F_GETFL) };
    if flags < 0 {
        return -errno();
    }
    let set = |flags: i32| {
        // SAFETY: as above.
        unsafe { libc::fcntl(fd, libc::F_SETFL, flags) }
    };
    if flags & libc::O_NONBLOCK != 0 {
        return call();
    }
    set(flags | libc::O_NONBLOCK);
    let result = call();
    set(flags);
    result
}

/// The error number of this thread's last system call.
pub fn errno() -> i32 {
    std::io::Error::last_os_error().raw_os_error().unwrap_or(libc::EIO)
}
