//! Syncs of the log, and blocking work on its files.
//!
//! Invariants:
//! 1. At most one sync is in progress. Entries that are appended in the meantime belong to the next one (group commit
//!    without a timer).
//! 2. Entries are reported as durable only after the success of a sync that began after their append.
//! 3. Any failed write or sync ends the process, because another fsync could report success although data was lost.
//! 4. At most one job on files is in progress.
//! 5. As an exception to invariant 3, a write or rename that fails because the disk is full has no effect, and is repeated until
//!    there is space.

use std::ops::ControlFlow;
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use futures_lite::future::or;
use glommio::timer::Timer;
use ringd_storage::dir::removed::RemovedFiles;
use ringd_storage::io::fs::FsMedium;
use ringd_storage::log::sync::{SegmentWrite, SyncError, SyncOperation, SyncTicket};
use ringd_storage::snapshot::restore_names;

use super::driver::LocalMember;
use super::log::Disk;
use crate::core::disk::log_manager::{FillSchedule, LogManager};
use crate::core::input::Input;
use crate::core::node::log_reads::UnreadableEntry;
use crate::metrics::nanos;
use crate::shell::host::ending::die;
use crate::shell::host::{clock, ring};

/// Interval between checks of the disk, and between attempts to write to a full one.
pub(super) const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// Longer syncs are logged, as in etcd.
const SLOW_SYNC: Duration = Duration::from_secs(1);

/// Syncs appended data, one sync after the other.
pub async fn sync(member: Rc<LocalMember>) {
    let disk = &member.disk;
    loop {
        disk.sync_wanted.wait().await;
        while let Some((ticket, upto)) = disk.begin_sync() {
            let begun = clock::monotonic();
            disk.syncing_since.set(Some(begun));
            disk.mirror.sync_beside(&member, perform_all(&member, &ticket)).await;
            disk.syncing_since.set(None);
            let took = begun.elapsed();
            member.metrics.sync.observe(nanos(took));
            member.metrics.wal_fsync.observe(nanos(took));
            if took > SLOW_SYNC {
                tracing::warn!(?took, "expected-duration" = ?SLOW_SYNC, "slow fdatasync");
            }
            disk.log.borrow_mut().finish_sync(ticket);
            disk.log.borrow_mut().sync_took(took);
            disk.syncs.set(disk.syncs.get() + 1);
            member.input(Input::Persisted { upto });
            // This turn applies the durable entries and appends the next ones, so that their sync begins immediately.
            member.turn();
        }
    }
}

/// Performs the operations of a sync, and repeats those that find the disk full.
async fn perform_all(member: &LocalMember, ticket: &SyncTicket<FsMedium>) {
    let set_shortage = |reason| {
        member.disk.change(|log| log.set_block_shortage(reason));
        member.retry_waiting();
    };

    let mut was_full = false;
    for operation in ticket.operations() {
        while let Err(error) = perform(&member.disk, operation).await {
            if !error.is_repeatable() {
                stop(&member.disk, &error.to_string());
            }

            if !std::mem::replace(&mut was_full, true) {
                let is_write = matches!(operation, SyncOperation::Write(_));
                let cause = if is_write { ", whose blocks are shared with a copy of the file" } else { "" };
                set_shortage(Some(format!("no space to {} {}{cause}", error.what, error.file)));
            }
            Timer::new(RETRY_PAUSE).await;
        }
    }

    if was_full {
        set_shortage(None);
    }
}

async fn perform(disk: &Disk, operation: &SyncOperation<FsMedium>) -> Result<(), SyncError> {
    if let SyncOperation::Write(SegmentWrite { direct: Some(file), pages, offset, .. }) = operation
        && let Some(result) = ring::write_and_sync(file, pages, *offset).await
    {
        return result.map_err(|source| operation.failed(source));
    }

    let operation = operation.clone();
    disk.log_worker.run(move || operation.run()).await
}

fn stop(disk: &Disk, message: &str) -> ! {
    let _ = disk.log.borrow_mut().poison(message);
    die(message)
}

/// Reads entries that have left the memory, for followers and for applying.
pub async fn read_entries(member: Rc<LocalMember>) {
    loop {
        member.disk.read_wanted.wait().await;
        let Some(read) = member.change(|core| core.next_log_read()) else { continue };

        let result = member.disk.read_worker.run(move || read.run()).await;

        match member.change(|core| core.log_read_ended(result)) {
            Ok(()) => {}
            Err(error @ UnreadableEntry::Applied(..)) => tracing::error!("{error}"),
            Err(error @ UnreadableEntry::Unapplied(..)) => die(&error.to_string()),
        }
    }
}

/// Lets the thread that fills a spare segment pause or stop, as the schedule demands at that moment.
fn fill_control(schedule: Arc<Mutex<FillSchedule>>) -> impl FnMut(u64) -> ControlFlow<()> {
    let mut writes_since: Option<Instant> = None;
    move |filled_per_mille| {
        let schedule = *schedule.lock().expect("no holder of this lock panics");
        let write_time = writes_since.map_or(Duration::ZERO, |since| since.elapsed());
        let Some(pause) = schedule.pause(filled_per_mille, write_time) else { return ControlFlow::Break(()) };

        std::thread::sleep(pause);
        writes_since = Some(clock::monotonic());
        ControlFlow::Continue(())
    }
}

/// Performs the jobs of the log manager, one after the other.
pub async fn work_on_files(member: Rc<LocalMember>) {
    let disk = &member.disk;
    loop {
        let Some(job) = disk.change(LogManager::next_job) else {
            let poll = async {
                Timer::new(RETRY_PAUSE).await;
                disk.change(LogManager::poll_disk);
            };
            or(disk.job_wanted.wait(), poll).await;
            continue;
        };

        let mut control = fill_control(Arc::clone(&disk.fill_schedule));
        let removed = [(); 2].map(|()| RemovedFiles::new(0));
        let job = if !disk.releases.is_full() && disk.log.borrow().can_free_slowly(0) {
            job.with_directories(
                disk.segments().keeping_removed(&removed[0]),
                disk.snapshots().keeping_removed(&removed[1]),
            )
        } else {
            job
        };
        let (archive, snapshots) = (disk.archive.clone(), disk.snapshots());
        let run = move || {
            // The job reports a disk that fails.
            let _ = restore_names(&snapshots);
            // The job may delete or overwrite files that are not archived yet.
            archive.inspect(|archive| archive.hold());
            (job.run_with(&mut control), removed.iter().flat_map(RemovedFiles::take).collect())
        };

        let (done, removed) = disk.file_worker.run(run).await;
        disk.releases.add(removed);

        if disk.change(|log| log.finish(done)) {
            member.retry_waiting();
        }
    }
}
