//! The write-ahead log and the data directory of the member. The [`LogManager`] decides when to sync, create and delete
//! files, and `sync.rs` performs these operations.

use std::cell::{Cell, RefCell};
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use ringd_storage::dir::datadir::DataDir;
use ringd_storage::io::fs::FsMedium;
use ringd_storage::log::wal::{AppendError, SyncTicket};

use super::archive::Archive;
use super::disk_messages::{log_notice, log_plan_notice};
use super::etcd::mirror::DiskMirror;
use super::release::ReleaseQueue;
use crate::config::RingKind;
use crate::core::disk::ledger::FileKind;
use crate::core::disk::log_manager::{Admission, FillSchedule, LogManager, SizeChange};
use crate::core::raft::entries::{Append, ReadyNumber};
use crate::shell::host::ending::die;
use crate::shell::host::notify::Notify;
use crate::shell::host::worker::WorkerThread;

/// The write-ahead log, and the state of its syncs and jobs.
pub struct Disk {
    pub(super) log: RefCell<LogManager<FsMedium>>,
    /// Keeps the data directory locked, so that no other process can use it.
    directory: DataDir,
    pub(super) sync_wanted: Notify,
    pub(super) job_wanted: Notify,
    pub(super) merge_wanted: Notify,
    pub(super) read_wanted: Notify,
    /// Writes wait for room, or may have to wait soon, so snapshots are written without pauses.
    pub(super) hurry: Arc<AtomicBool>,
    /// See [`Node::is_log_long`](crate::core::node::Node::is_log_long).
    pub(super) is_log_long: Cell<bool>,
    /// For the thread that fills the next spare segment.
    pub(super) fill_schedule: Arc<Mutex<FillSchedule>>,
    /// Renames segments, and writes them if direct I/O is missing or io_uring cancels a write. It has no other work, because all writes wait for it.
    pub(super) log_worker: WorkerThread,
    /// Creates and deletes files of the log, which can take seconds.
    pub(super) file_worker: WorkerThread,
    pub(super) releases: ReleaseQueue,
    /// Reads entries that have left the memory.
    pub(super) read_worker: WorkerThread,
    /// Number of completed syncs.
    pub syncs: Cell<u64>,
    pub(super) syncing_since: Cell<Option<Instant>>,
    pub archive: Option<Arc<Archive>>,
    pub mirror: DiskMirror,
}

impl std::fmt::Debug for Disk {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Disk").field("syncs", &self.syncs).finish_non_exhaustive()
    }
}

impl Disk {
    /// Uses a recovered or new log.
    ///
    /// # Errors
    /// The threads can't be created.
    pub fn new(log: LogManager<FsMedium>, directory: DataDir, archive: Option<Arc<Archive>>) -> io::Result<Self> {
        let disk = Self {
            log_worker: WorkerThread::start("ringd-log")?,
            file_worker: WorkerThread::start("ringd-files")?,
            releases: ReleaseQueue::default(),
            read_worker: WorkerThread::start("ringd-entries")?,
            log: RefCell::new(log),
            mirror: DiskMirror::new(directory.snap().clone()),
            directory,
            sync_wanted: Notify::default(),
            job_wanted: Notify::default(),
            merge_wanted: Notify::default(),
            read_wanted: Notify::default(),
            hurry: Arc::new(AtomicBool::new(false)),
            is_log_long: Cell::new(false),
            fill_schedule: Arc::default(),
            syncs: Cell::new(0),
            syncing_since: Cell::default(),
            archive,
        };
        disk.job_wanted.notify();
        Ok(disk)
    }

    /// Logs how the log is written.
    pub fn report_method(&self, ring: RingKind) {
        match (self.log.borrow().wal().is_direct(), ring) {
            (true, RingKind::IoUring) => tracing::info!("the log is written with direct I/O through io_uring"),
            (true, RingKind::Epoll) => tracing::info!("the log is written with direct I/O on a thread"),
            (false, _) => tracing::warn!(
                "the log is written with pwrite and fdatasync on a thread, because its file system has no direct I/O in pages \
                 of 4 KiB"
            ),
        }
    }

    /// The directory of the log.
    pub fn segments(&self) -> FsMedium {
        self.directory.wal().clone()
    }

    /// The directory of the snapshots.
    pub fn snapshots(&self) -> FsMedium {
        self.directory.snap().clone()
    }

    /// Calls `change`, starts the tasks that became necessary, and logs the manager's messages.
    pub fn change<T>(&self, change: impl FnOnce(&mut LogManager<FsMedium>) -> T) -> T {
        let mut log = self.log.borrow_mut();
        let response = change(&mut log);
        self.hurry.store(log.is_spare_urgent() || self.is_log_long.get(), Ordering::Relaxed);
        *self.fill_schedule.lock().expect("no holder of this lock panics") = log.fill_schedule();
        if log.has_job() {
            self.job_wanted.notify();
        }
        if log.has_merge() {
            self.merge_wanted.notify();
        }
        let (news, of_plan) = (log.take_notices(), log.take_plan_notices());
        let copies_bytes = log.ledger().bytes(FileKind::Copies);
        drop(log);
        news.iter().for_each(|notice| log_notice(notice, self.mirror.is_active(), copies_bytes));
        of_plan.iter().for_each(log_plan_notice);
        response
    }

    /// Checks whether the log has space for a write of the member itself. See [`LogManager::admit`].
    pub fn admit(&self, bytes: usize, change: SizeChange) -> Admission {
        let admission = self.log.borrow_mut().admit(bytes, || change);
        // Only a write that waits changes the plan.
        if admission == Admission::Later {
            self.change(|_| ());
        }
        admission
    }

    /// The size of each kind of file, and the free space.
    pub fn usage(&self) -> (Vec<(&'static str, u64)>, u64) {
        let log = self.log.borrow();
        (FileKind::ALL.map(|kind| (kind.name(), log.ledger().bytes(kind))).into(), log.ledger().free_bytes())
    }

    /// Whether writes, or at least those that enlarge the key space, are rejected until there is more space.
    pub fn is_full(&self) -> bool {
        self.log.borrow().is_full()
    }

    /// See [`LogManager::history_bytes`].
    pub fn history_bytes(&self) -> u64 {
        self.log.borrow().history_bytes()
    }

    /// See [`LogManager::history_bytes_max`].
    pub fn history_bytes_max(&self) -> u64 {
        self.log.borrow().history_bytes_max()
    }

    /// Total size of all appended frames.
    pub fn appended_bytes(&self) -> u64 {
        self.log.borrow().appended_bytes()
    }

    /// Appends the records of a turn.
    ///
    /// # Errors
    /// The log can't be written. The process must end.
    pub fn append(&self, append: &Append) -> Result<(), AppendError> {
        self.mirror.append(append);
        self.log.borrow_mut().append(append)
    }

    /// Requests a sync if there is data that isn't durable, and no sync is in progress.
    pub fn request_sync(&self) {
        let log = self.log.borrow();
        let wal = log.wal();
        if wal.appended() > wal.durable() && !wal.sync_in_flight() {
            self.sync_wanted.notify();
        }
    }

    /// The size of a segment, except for the first one.
    pub(super) fn segment_bytes(&self) -> u64 {
        self.log.borrow().wal().options().segment_bytes
    }

    /// When the sync in progress has begun.
    pub fn syncing_since(&self) -> Option<Instant> {
        self.syncing_since.get()
    }

    /// Whether all appended data is durable.
    pub fn is_clean(&self) -> bool {
        let log = self.log.borrow();
        log.wal().appended() == log.wal().durable()
    }

    /// Begins the next sync, if there is data to sync.
    pub(super) fn begin_sync(&self) -> Option<(SyncTicket<FsMedium>, ReadyNumber)> {
        self.log.borrow_mut().begin_sync().unwrap_or_else(|error| die(&error.to_string()))
    }
}
