//! C functions that replace liburing's system calls. The linker option `--wrap` redirects the calls here (see `src/build.rs`).
//!
//! * `__sys_io_uring_setup`, `_enter` and `_enter2` are implemented by [`super::epoll`], and `_register` by this module.
//! * `getrlimit64` reports at least [`LOCKED_BYTES_WANTED`] bytes of lockable memory. glommio rejects to start with
//!   less, but the emulated rings lock no memory.
#![allow(unsafe_code, reason = "the linker's --wrap is a C interface; each block argues its safety")]

use std::cell::RefCell;
use std::ffi::{c_int, c_uint, c_void};
use std::os::fd::IntoRawFd as _;
use std::time::Duration;

use super::abi::{
    ENTER_EXT_ARG, OP_SUPPORTED, ProbeOp, REGISTER_BUFFERS, REGISTER_PROBE, SetupParams, SupportedOps, Timespec,
    UNREGISTER_BUFFERS, WaitArgument, op,
};
use super::disk::choose;
use super::epoll::Rings;

/// The minimum that glommio requires in `Reactor::new`.
const LOCKED_BYTES_WANTED: libc::rlim64_t = 512 << 10;

thread_local! {
    static RINGS_HERE: RefCell<Option<Rings>> = const { RefCell::new(None) };
}

unsafe extern "C" {
    fn __real_getrlimit64(resource: c_int, limit: *mut libc::rlimit64) -> c_int;
}

/// Converts a result to the convention of C wrappers: -1 and `errno` for an error.
fn returned(result: Result<c_int, c_int>) -> c_int {
    result.unwrap_or_else(|errno| {
        // SAFETY: the address of this thread's `errno`.
        unsafe { *libc::__errno_location() = errno };
        -1
    })
}

/// Calls `work` with the rings of the current thread, which are created at the first call.
pub(super) fn with_rings<T>(work: impl FnOnce(&mut Rings) -> Result<T, c_int>) -> Result<T, c_int> {
    let number = |error: std::io::Error| error.raw_os_error().unwrap_or(libc::ENOMEM);
    RINGS_HERE
        .try_with(|here| {
            let mut here = here.borrow_mut();
            if here.is_none() {
                *here = Some(Rings::new(choose(None).0).map_err(number)?);
            }
            work(here.as_mut().expect("the rings were created above"))
        })
        .unwrap_or(Err(libc::EBADF))
}

/// Completes the timeouts that are due. The kernel would do that at any time, but the emulation runs only when it is called.
pub fn expire_timeouts() {
    RINGS_HERE.with_borrow_mut(|rings| rings.as_mut().map(Rings::expire_now));
}

/// Replaces `io_uring_setup(2)`.
///
/// # Safety
/// `params` points to a writable `struct io_uring_params`.
#[unsafe(no_mangle)]
unsafe extern "C" fn __wrap___sys_io_uring_setup(entries: c_uint, params: *mut SetupParams) -> c_int {
    // SAFETY: the caller's promise.
    let params = unsafe { &mut *params };
    returned(with_rings(|rings| rings.setup(entries, params).map(|ring| ring.into_raw_fd())))
}

/// Replaces `io_uring_enter(2)` with an extended argument.
///
/// # Safety
/// The requirements of the system call apply: the buffers of all submissions are valid, and `argument` has the type that
/// `flags` determine.
#[unsafe(no_mangle)]
unsafe extern "C" fn __wrap___sys_io_uring_enter2(
    ring: c_int,
    submitted: c_uint,
    wanted: c_uint,
    flags: c_uint,
    argument: *const c_void,
    _: c_int,
) -> c_int {
    let mut limit = None;
    if flags & ENTER_EXT_ARG != 0 && !argument.is_null() {
        #[allow(clippy::cast_possible_truncation, reason = "addresses have a register's width")]
        // SAFETY: with this flag the argument is a `WaitArgument`, whose limit is null or a `Timespec`.
        let time = unsafe { ((*argument.cast::<WaitArgument>()).limit as usize as *const Timespec).as_ref() };
        limit = time
            .map(|time| Duration::new(time.seconds.try_into().unwrap_or(0), time.nanoseconds.try_into().unwrap_or(0)));
    }
    returned(with_rings(|rings| rings.enter(ring, submitted, wanted, flags, limit)).map(u32::cast_signed))
}

/// Replaces `io_uring_enter(2)` without an extended argument. glommio passes no signal mask.
///
/// # Safety
/// See [`__wrap___sys_io_uring_enter2`].
#[unsafe(no_mangle)]
unsafe extern "C" fn __wrap___sys_io_uring_enter(
    ring: c_int,
    submitted: c_uint,
    wanted: c_uint,
    flags: c_uint,
    signals: *const c_void,
) -> c_int {
    /// Size of the kernel's `sigset_t`.
    const SIGNALS_BYTES: c_int = 8;
    // SAFETY: the caller's promise.
    unsafe { __wrap___sys_io_uring_enter2(ring, submitted, wanted, flags, signals, SIGNALS_BYTES) }
}

/// Replaces `io_uring_register(2)`.
///
/// # Safety
/// `argument` has the type that `what` determines.
#[unsafe(no_mangle)]
unsafe extern "C" fn __wrap___sys_io_uring_register(
    _: c_int,
    what: c_uint,
    argument: *mut c_void,
    count: c_uint,
) -> c_int {
    returned(match what {
        // The emulated rings accept any buffer, so there is nothing to register.
        REGISTER_BUFFERS | UNREGISTER_BUFFERS => Ok(0),
        REGISTER_PROBE => {
            let probe = argument.cast::<SupportedOps>();
            for op in op::ALL.into_iter().filter(|op| c_uint::from(*op) < count) {
                let known = ProbeOp { op, flags: OP_SUPPORTED, ..ProbeOp::default() };
                // SAFETY: there is room for `count` operations, and `op` is below that.
                unsafe { (&raw mut (*probe).ops).cast::<ProbeOp>().add(op.into()).write(known) };
            }
            // SAFETY: as above.
            unsafe {
                (*probe).last_op = op::RECV;
                (*probe).ops_len = (op::RECV + 1).min(u8::try_from(count).unwrap_or(u8::MAX));
            }
            Ok(0)
        }
        _ => Err(libc::EINVAL),
    })
}

/// Replaces `getrlimit64`, and raises only the limit of lockable memory.
///
/// # Safety
/// `limit` is writable.
#[unsafe(no_mangle)]
unsafe extern "C" fn __wrap_getrlimit64(resource: c_int, limit: *mut libc::rlimit64) -> c_int {
    // SAFETY: the arguments are the caller's own.
    let result = unsafe { __real_getrlimit64(resource, limit) };
    if result == 0 && resource == libc::RLIMIT_MEMLOCK as c_int {
        // SAFETY: the call above has filled it.
        let limit = unsafe { &mut *limit };
        limit.rlim_cur = limit.rlim_cur.max(LOCKED_BYTES_WANTED);
        limit.rlim_max = limit.rlim_max.max(limit.rlim_cur);
    }
    result
}
