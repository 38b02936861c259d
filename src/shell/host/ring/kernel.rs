//! Disk operations through the kernel's io_uring.
//!
//! The number of operations in progress never exceeds the number of ring entries, so that neither queue overflows. Further
//! operations wait in this process.
#![allow(unsafe_code, reason = "operations name their buffers by address; each block argues its safety")]

use std::collections::VecDeque;
use std::os::fd::{AsRawFd as _, BorrowedFd};
use std::{fmt, io};

use io_uring::squeue::{Entry, Flags};
use io_uring::types::{Fd, FsyncFlags};
use io_uring::{IoUring, Probe, opcode};
use rustix::thread::sched_yield;

use super::abi::{FSYNC_DATASYNC, op};
use super::calls::{DurableWrite, OpId, Operation};

/// Room for one write of the log with its sync, and for reads of values from snapshot files.
const ENTRIES: u32 = 64;
/// Other operations leave two entries free, because all writes of clients wait for the log.
const OTHERS_MAX: u32 = ENTRIES - 2;
/// Identify the two operations of a [`DurableWrite`].
const WRITE: u64 = u64::MAX;
const SYNC: u64 = u64::MAX - 1;
/// Required operations. Linux 5.6 and later support them.
const OPERATIONS: [u8; 8] = [
    opcode::Readv::CODE,
    opcode::Writev::CODE,
    opcode::Fsync::CODE,
    opcode::Fallocate::CODE,
    opcode::OpenAt::CODE,
    opcode::Statx::CODE,
    opcode::Read::CODE,
    opcode::Write::CODE,
];

/// The reason why io_uring can't be used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RingRejection {
    /// The system call that failed, or the missing feature.
    pub what: &'static str,
    pub errno: i32,
}

impl fmt::Display for RingRejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let why = match self.errno {
            libc::EPERM => "not permitted, as in most containers",
            libc::ENOSYS => "not available",
            libc::ENOMEM => "the limit on locked memory is too small",
            errno => return write!(f, "{}: {}", self.what, io::Error::from_raw_os_error(errno)),
        };
        write!(f, "{}: {why}", self.what)
    }
}

/// An io_uring instance of the kernel.
pub struct Kernel {
    ring: IoUring,
    /// Operations that wait for a free ring entry, from oldest to newest.
    queue: VecDeque<Entry>,
    /// The number of operations in the ring, without those of `write`.
    in_progress: u32,
    /// The write in progress, and the result of the first of its operations that has completed.
    write: Option<(DurableWrite, Option<i32>)>,
    /// Whether the kernel has taken both operations of `write` in one call. A link doesn't span calls.
    is_linked: bool,
}

impl Kernel {
    /// Creates the instance.
    ///
    /// # Errors
    /// The error of `io_uring_setup`.
    pub fn open() -> io::Result<Self> {
        Ok(Self { ring: IoUring::new(ENTRIES)?, queue: VecDeque::new(), in_progress: 0, write: None, is_linked: false })
    }

    /// Checks that io_uring works, with a temporary instance.
    ///
    /// # Errors
    /// The first step that failed.
    pub fn try_out() -> Result<(), RingRejection> {
        let rejected =
            |what| move |error: io::Error| RingRejection { what, errno: error.raw_os_error().unwrap_or(libc::EIO) };
        let mut kernel = Self::open().map_err(rejected("io_uring_setup"))?;
        let mut probe = Probe::new();
        kernel.ring.submitter().register_probe(&mut probe).map_err(rejected("io_uring_register"))?;
        if !OPERATIONS.into_iter().all(|code| probe.is_supported(code)) {
            return Err(RingRejection { what: "operations of Linux 5.6", errno: libc::ENOSYS });
        }
        // SAFETY: a no-op has no buffers.
        unsafe { kernel.ring.submission().push(&opcode::Nop::new().build()) }.expect("an empty ring has room");
        kernel.ring.submit_and_wait(1).map_err(rejected("io_uring_enter"))?;
        Ok(())
    }

    /// Readable while results are available.
    pub fn bell(&self) -> BorrowedFd<'_> {
        let fd = self.ring.as_raw_fd();
        // SAFETY: the ring is open as long as it is borrowed.
        unsafe { BorrowedFd::borrow_raw(fd) }
    }

    /// Starts an operation as soon as the ring has a free entry.
    pub fn start(&mut self, id: OpId, operation: &Operation) {
        self.queue.push_back(entry(operation).user_data(id as u64));
        self.start_queued();
    }

    fn start_queued(&mut self) {
        if self.in_progress < OTHERS_MAX
            && let Some(entry) = self.queue.pop_front()
        {
            self.in_progress += 1;
            self.submit(&[entry]);
        }
    }

    /// Starts a write, to which its sync is linked.
    pub fn start_write(&mut self, write: &DurableWrite) {
        assert!(self.write.replace((*write, None)).is_none(), "one write at a time");
        self.is_linked = self
            .submit(&[entry(&write.write).flags(Flags::IO_LINK).user_data(WRITE), entry(&write.sync).user_data(SYNC)]);
    }

    /// See [`submit_all`].
    fn submit(&mut self, entries: &[Entry]) -> bool {
        // SAFETY: `Operation::new` guarantees that the buffers are valid until the operation completes.
        let pushed = unsafe { self.ring.submission().push_multiple(entries) };
        pushed.expect("the ring has an entry for each operation in progress");
        submit_all(&mut self.ring)
    }

    /// Takes the identifier and the result of a completed operation.
    pub fn result(&mut self) -> Option<(OpId, i32)> {
        while self.in_progress > 0 || self.write.is_some() {
            let completion = self.ring.completion().next()?;
            let (id, result) = (completion.user_data(), completion.result());
            if id != WRITE && id != SYNC {
                self.in_progress -= 1;
                self.start_queued();
                #[allow(clippy::cast_possible_truncation, reason = "`start` converted an `OpId`")]
                return Some((id as OpId, result));
            }

            match self.write.take().expect("the completion belongs to a write") {
                (write, None) => self.write = Some((write, Some(result))),
                (write, Some(first)) => {
                    let (written, synced) = if id == SYNC { (first, result) } else { (result, first) };
                    // A sync that may have begun before the end of the write proves nothing.
                    let covers_write = id == SYNC && self.is_linked;
                    let synced = if covers_write || synced < 0 { synced } else { -libc::ECANCELED };
                    return Some((DurableWrite::ID, write.result(written, synced)));
                }
            }
        }
        None
    }
}

/// Submits the queued entries. Returns whether the kernel has taken all of them in one call. It may take fewer if it lacks memory.
pub(super) fn submit_all(ring: &mut IoUring) -> bool {
    let (count, mut is_whole) = (ring.submission().len(), true);
    while !ring.submission().is_empty() {
        is_whole &= ring.submission().len() == count;
        let Err(error) = ring.submit() else { continue };
        // A signal, or a lack of kernel memory. The entries stay in the queue, so the call is repeated.
        let is_temporary = matches!(error.raw_os_error(), Some(libc::EINTR | libc::EAGAIN | libc::EBUSY));
        assert!(is_temporary, "io_uring rejects operations that it has accepted before: {error}");
        sched_yield();
    }
    is_whole
}

/// Converts a disk operation to a submission queue entry.
fn entry(operation: &Operation) -> Entry {
    #![allow(clippy::cast_possible_truncation, reason = "addresses have a register's width")]
    let submission = operation.submission();
    let (fd, address, length) = (Fd(submission.fd), submission.address as usize, submission.length);
    let (offset, flags) = (submission.offset, submission.op_flags);
    match submission.opcode {
        op::READ | op::READ_FIXED => opcode::Read::new(fd, address as *mut u8, length).offset(offset).build(),
        // Without the flag, this thread would try the write first. It could then wait for a journal or a frozen file system.
        op::WRITE | op::WRITE_FIXED => {
            opcode::Write::new(fd, address as *const u8, length).offset(offset).build().flags(Flags::ASYNC)
        }
        op::READV => opcode::Readv::new(fd, address as *const libc::iovec, length).offset(offset).build(),
        op::WRITEV => opcode::Writev::new(fd, address as *const libc::iovec, length).offset(offset).build(),
        op::FSYNC if flags & FSYNC_DATASYNC != 0 => opcode::Fsync::new(fd).flags(FsyncFlags::DATASYNC).build(),
        op::FSYNC => opcode::Fsync::new(fd).build(),
        op::FALLOCATE => {
            opcode::Fallocate::new(fd, submission.address).offset(offset).mode(length.cast_signed()).build()
        }
        op::OPENAT => {
            opcode::OpenAt::new(fd, address as *const libc::c_char).flags(flags.cast_signed()).mode(length).build()
        }
        op::STATX => opcode::Statx::new(fd, address as *const libc::c_char, offset as usize as *mut _)
            .flags(flags.cast_signed())
            .mask(length)
            .build(),
        other => unreachable!("operation {other} does not wait for the disk"),
    }
}
