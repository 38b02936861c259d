//! The part of a running member's log that searches may read, on another thread.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

use ringd_storage::ids::RaftIndex;
use ringd_storage::payload::erasure::ErasedUntil;

#[derive(Debug, Default)]
pub struct LogProgress {
    applied: AtomicU64,
    erased: Mutex<ErasedUntil>,
    /// Changes when an erasure begins, and when this member has finished it.
    erasure_version: AtomicU64,
}

impl LogProgress {
    /// The last applied entry.
    pub fn applied(&self) -> RaftIndex {
        RaftIndex::new(self.applied.load(Ordering::Acquire))
    }

    /// The end of the erased history.
    pub fn erased(&self) -> ErasedUntil {
        *self.erased.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A number that changes when readers have to open the log again, because an erasure deletes their files.
    pub fn erasure_version(&self) -> u64 {
        self.erasure_version.load(Ordering::Acquire)
    }

    /// Reports that the log contains all entries up to the applied one.
    pub fn set_applied(&self, applied: RaftIndex) {
        self.applied.store(applied.get(), Ordering::Release);
    }

    /// `entry` has begun the last erasure, and `is_pending` is set until this member has finished it.
    pub fn set_erased(&self, erased: ErasedUntil, entry: RaftIndex, is_pending: bool) {
        let version = entry.get() << 1 | u64::from(is_pending);
        if version != self.erasure_version() {
            *self.erased.lock().unwrap_or_else(PoisonError::into_inner) = erased;
            self.erasure_version.store(version, Ordering::Release);
        }
    }
}
