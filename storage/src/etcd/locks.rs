//! The locks that etcd holds while it runs. Each lasts until its file is closed.

use std::fs::File;
use std::io;
use std::path::Path;

use rustix::fs::{FlockOperation, flock};

use super::error::{DirError, failed};
use crate::dir::datadir::{LOCK_RETRY, LOCK_TRIES};
use crate::io::sys;

/// Locks a database, as bbolt does.
pub(super) fn lock_database(file: &File, path: &Path) -> Result<(), DirError> {
    lock(path, || Ok(flock(file, FlockOperation::NonBlockingLockExclusive)?))
}

/// Locks a file of the log, which must be open for writing. etcd doesn't start without the lock of the newest file.
pub(super) fn lock_log(file: &File, path: &Path) -> Result<(), DirError> {
    lock(path, || sys::lock_description(file))
}

fn lock(path: &Path, attempt: impl Fn() -> io::Result<()>) -> Result<(), DirError> {
    for _ in 0..LOCK_TRIES {
        match attempt() {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => std::thread::sleep(LOCK_RETRY),
            result => return result.map_err(failed("lock", path)),
        }
    }
    Err(DirError::InUse { path: path.to_owned() })
}
