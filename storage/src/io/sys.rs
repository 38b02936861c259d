//! Memory maps, and system calls for which there is no safe interface.
#![allow(unsafe_code)]

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;

use memmap2::{Advice, MmapOptions};

use super::fallback;

/// Fills `buffer` from a read-only map of the file.
///
/// The bytes are copied, because the file may change between the check of a checksum and the use of the bytes.
///
/// # Errors
/// If a page can't be read or is after the end of the file, and before Linux 5.14. The error doesn't tell the cause.
pub(crate) fn read_mapped(file: &File, buffer: &mut [u8], offset: u64) -> io::Result<()> {
    let map = MmapOptions::new().offset(offset).len(buffer.len()).map_raw_read_only(file)?;
    // Otherwise, a bad sector would raise SIGBUS.
    map.advise(Advice::PopulateRead)?;

    // SAFETY: The map is as long as `buffer`, and can't overlap it. There is no reference to mapped bytes, so they may change.
    unsafe { std::ptr::copy_nonoverlapping(map.as_ptr(), buffer.as_mut_ptr(), buffer.len()) };
    Ok(())
}

/// Implements [`crate::io::medium::StoredFile::push_out`]. Does nothing on file systems without support for it.
pub(crate) fn push_out(file: &File, offset: u64, bytes: u64) -> io::Result<()> {
    const ALL: libc::c_uint =
        libc::SYNC_FILE_RANGE_WAIT_BEFORE | libc::SYNC_FILE_RANGE_WRITE | libc::SYNC_FILE_RANGE_WAIT_AFTER;
    let range = i64::try_from(offset).and_then(|offset| Ok((offset, i64::try_from(bytes)?)));
    let (offset, bytes) = range.map_err(|_| io::ErrorKind::InvalidInput)?;
    // SAFETY: The call doesn't access memory of this process, and `file` keeps the descriptor open.
    if unsafe { libc::sync_file_range(file.as_raw_fd(), offset, bytes, ALL) } == 0 {
        return Ok(());
    }
    match io::Error::last_os_error() {
        error if matches!(error.raw_os_error(), Some(libc::ENOSYS | libc::EOPNOTSUPP | libc::EINVAL)) => {
            fallback::warn("no sync_file_range here", error, "large files are flushed at once, which delays writes");
            Ok(())
        }
        error => Err(error),
    }
}

/// Whether this or another process has opened the file a second time, or has mapped it. The kernel grants a write lease only
/// otherwise. Fails if the file system has no leases, or if the file belongs to another user.
pub(crate) fn is_open_elsewhere(file: &File) -> io::Result<bool> {
    /// From `asm-generic/fcntl.h`.
    const F_SETSIG: libc::c_int = 10;
    let control = |command, argument: libc::c_int| {
        // SAFETY: These commands take a number and don't access memory of this process. `file` keeps the descriptor open.
        if unsafe { libc::fcntl(file.as_raw_fd(), command, argument) } == 0 {
            Ok(())
        } else {
            Err(io::Error::last_os_error())
        }
    };

    // If the file is opened during the lease, the kernel sends a signal. SIGIO would end the process, whereas SIGURG is ignored.
    control(F_SETSIG, libc::SIGURG)?;
    match control(libc::F_SETLEASE, libc::F_WRLCK) {
        Ok(()) => control(libc::F_SETLEASE, libc::F_UNLCK).map(|()| false),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(true),
        Err(error) => {
            fallback::warn(
                "cannot take a lease on a file",
                &error,
                "large files are freed at once, which delays writes",
            );
            Err(error)
        }
    }
}

/// Takes a write lock on the whole file without waiting. The lock belongs to the open file description, like those of etcd.
pub(crate) fn lock_description(file: &File) -> io::Result<()> {
    set_lock(file, libc::F_OFD_SETLK, libc::F_WRLCK)
}

/// Waits until no description has the lock of [`lock_description`], and prevents that lock until `file` is closed.
pub(crate) fn wait_for_unlock(file: &File) -> io::Result<()> {
    set_lock(file, libc::F_OFD_SETLKW, libc::F_RDLCK)
}

fn set_lock(file: &File, command: libc::c_int, kind: libc::c_int) -> io::Result<()> {
    let lock = libc::flock { l_type: kind as _, l_whence: libc::SEEK_SET as _, l_start: 0, l_len: 0, l_pid: 0 };
    // SAFETY: Both commands only read `lock`, which outlives the call. `file` keeps the descriptor open.
    while unsafe { libc::fcntl(file.as_raw_fd(), command, &raw const lock) } != 0 {
        let error = io::Error::last_os_error();
        if error.kind() != io::ErrorKind::Interrupted {
            return Err(error);
        }
    }
    Ok(())
}

/// Where the process gets huge pages. Since Linux 6.18, there is a third mode between on and off: only where advised.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HugePageMode(libc::c_ulong);

impl HugePageMode {
    pub(crate) const OFF: Self = Self(1);

    /// `None` if a sandbox forbids the call.
    pub(crate) fn current() -> Option<Self> {
        prctl(libc::PR_GET_THP_DISABLE, 0, 0).try_into().ok().map(Self)
    }
}

pub(crate) fn set_huge_page_mode(HugePageMode(mode): HugePageMode) {
    // The lowest bit disables huge pages, and the other bits are flags for that.
    prctl(libc::PR_SET_THP_DISABLE, mode & 1, mode & !1);
}

fn prctl(option: libc::c_int, first: libc::c_ulong, second: libc::c_ulong) -> libc::c_int {
    const UNUSED: libc::c_ulong = 0;
    // SAFETY: The options for huge pages take numbers, and don't access memory of this process.
    unsafe { libc::prctl(option, first, second, UNUSED, UNUSED) }
}

/// `struct fiemap` of `linux/fiemap.h`, with space for the result.
#[repr(C)]
#[derive(Default)]
struct Fiemap {
    start: u64,
    length: u64,
    flags: u32,
    mapped: u32,
    room: u32,
    reserved: u32,
    extents: [FiemapExtent; EXTENTS_PER_CALL],
}

/// `struct fiemap_extent`.
#[repr(C)]
#[derive(Clone, Copy, Default)]
struct FiemapExtent {
    logical: u64,
    physical: u64,
    length: u64,
    reserved: [u64; 2],
    flags: u32,
    reserved_too: [u32; 3],
}

const EXTENTS_PER_CALL: usize = 32;
/// `FS_IOC_FIEMAP`. It contains the size of `struct fiemap` without extents.
const FS_IOC_FIEMAP: libc::c_ulong = 0xc020_660b;
/// `FIEMAP_EXTENT_SHARED`: the blocks belong to another file as well.
const FIEMAP_EXTENT_SHARED: u32 = 0x2000;

/// Whether each byte of `from..to` has a block that belongs to no other file, nor to a snapshot of the file system.
///
/// # Errors
/// If the file system doesn't support this query.
pub(crate) fn has_own_blocks(file: &File, from: u64, to: u64) -> io::Result<bool> {
    let mut at = from;
    while at < to {
        let mut map = Fiemap { start: at, length: to - at, room: EXTENTS_PER_CALL as u32, ..Fiemap::default() };
        // SAFETY: The kernel writes at most `room` extents, for which `map` has the space.
        if unsafe { libc::ioctl(file.as_raw_fd(), FS_IOC_FIEMAP as _, &raw mut map) } != 0 {
            return Err(io::Error::last_os_error());
        }
        let found = &map.extents[..(map.mapped as usize).min(EXTENTS_PER_CALL)];
        for extent in found {
            if extent.logical > at || extent.flags & FIEMAP_EXTENT_SHARED != 0 {
                return Ok(false);
            }
            at = extent.logical + extent.length;
        }
        if found.is_empty() {
            return Ok(false);
        }
    }
    Ok(true)
}
