//! Disk operations: executed by the kernel's io_uring, or by a thread pool if io_uring is not permitted or not wanted.

use std::fmt::Display;
use std::io;
use std::os::fd::BorrowedFd;
use std::sync::OnceLock;

use ringd_storage::io::fallback;

use crate::config::RingKind;

use super::calls::{DurableWrite, OpId, Operation};
use super::kernel::{Kernel, RingRejection};
use super::workers::{Job, Workers};

static CHOSEN: OnceLock<(RingKind, Option<RingRejection>)> = OnceLock::new();

/// Chooses the implementation of disk operations for the process. Also returns the reason if io_uring is not available.
/// Only the first call has an effect: it tries io_uring, unless `requested` asks for threads.
pub fn choose(requested: Option<RingKind>) -> &'static (RingKind, Option<RingRejection>) {
    CHOSEN.get_or_init(|| {
        if requested == Some(RingKind::Epoll) {
            return (RingKind::Epoll, None);
        }
        match Kernel::try_out() {
            Ok(()) => (RingKind::IoUring, None),
            Err(rejection) => (RingKind::Epoll, Some(rejection)),
        }
    })
}

/// Logs once that io_uring can't be used.
pub fn warn_of_threads(cause: impl Display) {
    let effect = "threads read and write the disk instead, and busy clients need more CPU time. `ringd --print-seccomp` \
                  prints a container profile that allows io_uring, and `--ringd-ring epoll` avoids this warning";
    fallback::warn("no io_uring here", cause, effect);
}

/// The implementation in use.
pub enum DiskBackend {
    Kernel(Box<Kernel>),
    Threads(Workers),
}

impl DiskBackend {
    /// Opens an io_uring instance if `kind` asks for one. Falls back to threads if the kernel rejects this.
    ///
    /// # Errors
    /// The process has no free file descriptor.
    pub fn new(kind: RingKind) -> io::Result<Self> {
        if kind == RingKind::IoUring
            && let Ok(kernel) = Kernel::open().inspect_err(|error| warn_of_threads(error))
        {
            return Ok(Self::Kernel(Box::new(kernel)));
        }
        Workers::new().map(Self::Threads)
    }

    /// Becomes readable when an operation ends while the executor thread sleeps.
    pub fn bell(&self) -> BorrowedFd<'_> {
        match self {
            Self::Kernel(kernel) => kernel.bell(),
            Self::Threads(workers) => workers.bell(),
        }
    }

    /// Starts an operation.
    ///
    /// # Errors
    /// No worker thread exists and none can be created.
    pub fn start(&mut self, id: OpId, operation: &Operation) -> io::Result<()> {
        match self {
            Self::Kernel(kernel) => {
                kernel.start(id, operation);
                Ok(())
            }
            Self::Threads(workers) => workers.start(Job::Call(id, operation.call(false))),
        }
    }

    /// Like [`Self::start`]. The result has the identifier [`DurableWrite::ID`].
    pub fn start_write(&mut self, write: &DurableWrite) -> io::Result<()> {
        match self {
            Self::Kernel(kernel) => {
                kernel.start_write(write);
                Ok(())
            }
            Self::Threads(workers) => workers.start(Job::Write(*write)),
        }
    }

    /// Takes the identifier and the result of a completed operation. Each result is returned once.
    pub fn result(&mut self) -> Option<(OpId, i32)> {
        match self {
            Self::Kernel(kernel) => kernel.result(),
            Self::Threads(workers) => workers.result(),
        }
    }

    /// Announces whether the executor thread is about to sleep. Results that arrived before this call don't signal
    /// [`Self::bell`], so the caller checks [`Self::result`] once more before sleeping.
    pub fn will_sleep(&self, sleeps: bool) {
        if let Self::Threads(workers) = self {
            workers.will_sleep(sleeps);
        }
    }
}
