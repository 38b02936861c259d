//! The `unsafe` code of the shell: a file descriptor that is passed to the executor, the handler for SIGBUS, the scheduling
//! policy of a thread, the send queue of a socket, the size of the memory, and calls of the allocator.
#![allow(unsafe_code, reason = "these calls have no safe interface; each block argues its safety")]

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, IntoRawFd};

use glommio::io::BufferedFile;
// Links the library that contains `mi_collect`.
use mimalloc as _;

// SAFETY: the declarations match `mimalloc.h`, and any thread may call the functions at any time. An option is a single word.
unsafe extern "C" {
    safe fn mi_collect(force: bool);
    safe fn mi_option_set_default(option: libc::c_int, value: libc::c_long);
}

/// `mi_option_purge_delay`. Options keep their numbers in all versions of the allocator.
const PURGE_DELAY: libc::c_int = 15;

/// Sets how long the allocator keeps free memory before it returns it to the kernel, unless `MIMALLOC_PURGE_DELAY` is set.
pub fn keep_free_memory(milliseconds: u16) {
    mi_option_set_default(PURGE_DELAY, milliseconds.into());
}

/// Returns free memory to the kernel. The allocator does that by itself only during later allocations.
pub fn release_free_memory() {
    mi_collect(true);
}

/// Like [`release_free_memory`], for the memory that has been free for the time of [`keep_free_memory`].
pub fn release_expired_memory() {
    mi_collect(false);
}

/// Creates the executor's handle for a file. The handle has its own descriptor.
///
/// # Errors
/// The process has no free file descriptor.
pub fn adopt_file(file: BorrowedFd<'_>) -> io::Result<BufferedFile> {
    let duplicate = file.try_clone_to_owned()?;
    // SAFETY: `into_raw_fd` gives up the ownership of the new descriptor, and the handle closes it.
    Ok(unsafe { BufferedFile::from_raw_fd(duplicate.into_raw_fd()) })
}

/// Number of bytes that the kernel keeps until the peer of a socket has received them.
#[must_use]
pub fn send_queue_bytes(socket: BorrowedFd<'_>) -> usize {
    let mut bytes: libc::c_int = 0;
    // SAFETY: this request writes one `int`, which lives until the call returns. After an error, the value stays 0.
    unsafe { libc::ioctl(socket.as_raw_fd(), libc::TIOCOUTQ, &raw mut bytes) };
    usize::try_from(bytes).unwrap_or(0)
}

/// The memory of the machine in bytes.
///
/// # Errors
/// A sandbox forbids the call. `rustix::system::sysinfo` would not report that.
pub fn machine_bytes() -> io::Result<u64> {
    let mut found = std::mem::MaybeUninit::<libc::sysinfo>::zeroed();
    // SAFETY: the kernel writes one `sysinfo`, which lives until the call returns.
    if unsafe { libc::sysinfo(found.as_mut_ptr()) } != 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: all fields are numbers, and the memory began as zeros.
    let found = unsafe { found.assume_init() };
    Ok(found.totalram.saturating_mul(found.mem_unit.into()))
}

/// Makes SIGBUS end the process with a message. The kernel sends SIGBUS when a mapped file was truncated or can't be
/// read from the disk. The next start checks the file.
///
/// # Errors
/// The handler can't be installed.
pub fn die_on_sigbus() -> io::Result<()> {
    const MESSAGE: &[u8] = b"ringd: SIGBUS: a segment of the write-ahead log was truncated or can't be read; \
        check the disk, and then the data directory with `ringwal verify`\n";
    let handler = || {
        let _ = rustix::io::write(rustix::stdio::stderr(), MESSAGE);
        std::process::abort();
    };
    // SAFETY: the handler only calls write(2) and abort(3), which are async-signal-safe, and accesses no shared state.
    unsafe { signal_hook::low_level::register(signal_hook::consts::SIGBUS, handler) }.map(|_| ())
}

/// Keeps the calling thread from interrupting others when it wakes up. It still gets its fair share of the processors.
///
/// # Errors
/// The system doesn't permit the policy.
pub fn run_as_batch() -> io::Result<()> {
    let parameters = libc::sched_param { sched_priority: 0 };
    // SAFETY: the kernel only reads the parameters, which live until the call returns. 0 is the calling thread.
    match unsafe { libc::sched_setscheduler(0, libc::SCHED_BATCH, &raw const parameters) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}
