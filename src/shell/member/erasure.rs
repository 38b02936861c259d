//! Performs the tasks of the shell in an erasure of the history (`core/node/erasure.rs`): keeps the later changes, and looks for
//! copies that the member must not delete.

use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use std::{fs, io};

use futures_lite::future::{or, pending};
use glommio::timer::Timer;
use ringd_storage::archive::HELD_NAME;
use ringd_storage::dir::datadir::ReadOnlyDirs;
use ringd_storage::dir::kept;
use ringd_storage::dir::replaced;
use ringd_storage::etcd::exchange::kept_directories;
use ringd_storage::ids::RaftIndex;
use ringd_storage::io::fs::FsMedium;
use ringd_storage::log::wal::WalOptions;
use ringd_storage::payload::erasure::ErasureReport;

use super::differing;
use super::driver::LocalMember;
use crate::core::event::ErasureTask;
use crate::core::history::replay::{HistoryError, IsWanted};
use crate::core::input::Input;
use crate::history::kept::Keeping;
use crate::history::search::open_before;
use crate::shell::host::memory;
use crate::shell::host::pace::pause_for_others;
use crate::shell::host::random::random_u64;
use crate::shell::host::worker::WorkerThread;

/// Interval between checks whether the kept changes are obsolete.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The member waits this many times for the archive to take the last files, with [`ARCHIVE_PAUSE`] in between.
const ARCHIVE_CHECKS: u32 = 30;
const ARCHIVE_PAUSE: Duration = Duration::from_millis(100);
/// Maximum number of attempts to copy changes, which fail if the member removes old files in the meantime.
const ATTEMPTS: u32 = 10;
/// The changes are only copied if the process then uses at most this share of the memory, in percent.
const MEMORY_PERCENT: u64 = 75;
/// Maximum number of directories in a report, which is a log entry.
const REMAINING_MAX: usize = 64;

/// Performs the tasks of erasures as the node requests them.
pub async fn run(member: Rc<LocalMember>) {
    let (mut report, mut has_kept) = (ErasureReport::default(), true);
    loop {
        match member.erasure_task.take() {
            Some((entry, ErasureTask::KeepLaterHistory { until })) => {
                report = ErasureReport::default();
                report.later_history_lost = keep_later_history(&member, until).await.err();
                if let Some(why) = &report.later_history_lost {
                    tracing::warn!("this member also loses its history up to raft index {until}: {why}");
                }
                member.input(Input::LaterHistoryKept { entry });

                // The changes from earlier erasures may be erased now.
                let snap = member.disk.snapshots();
                let remove = move || kept::remove_unless(&snap, |end| end == until);
                has_kept = member.disk.file_worker.run(remove).await.unwrap_or_else(|error| {
                    tracing::warn!("cannot remove the changes that an earlier erasure has kept: {error}");
                    report.remaining.push(absolute(&kept::member_directory(&member.disk.snapshots())));
                    true
                });
            }
            Some((entry, ErasureTask::Report)) => {
                let mut report = std::mem::take(&mut report);
                report.remaining.extend(erase_index(&member).await);
                report.remaining.extend(find_copies(&member).await);
                report.remaining.truncate(REMAINING_MAX);
                tracing::info!("removed the erased history from the log and the snapshots");
                for path in &report.remaining {
                    tracing::warn!("{path} may still contain the erased history");
                }
                member.input(Input::ErasureReported { entry, report });
            }
            None => {
                if has_kept {
                    let (wal, snap) = (member.disk.segments().with_history(), member.disk.snapshots().with_history());
                    // After an error, the next check tries again.
                    has_kept =
                        member.disk.file_worker.run(move || kept::remove_obsolete(&wal, &snap)).await.unwrap_or(true);
                }
                let check = async {
                    if !has_kept {
                        pending::<()>().await;
                    }
                    Timer::new(CHECK_INTERVAL).await;
                };
                or(member.signals.erasure_task.wait(), check).await;
            }
        }
    }
}

/// Copies the changes after the erased ones, up to the entry `end`. Returns the reason if they are lost.
async fn keep_later_history(member: &LocalMember, end: RaftIndex) -> Result<(), String> {
    let (erased, state_memory) = {
        let node = member.node.borrow();
        let erased = node.erasure().until();
        // The erasure itself takes an index.
        if node.store().index() <= erased.index.next() && node.mvcc().revision() <= erased.revision {
            return Ok(());
        }
        (erased, node.memory())
    };

    // The copy needs a past state, and its items for the snapshot.
    let needed = memory::used().unwrap_or(0) + 2 * state_memory;
    if memory::available().is_some_and(|total| needed > total / 100 * MEMORY_PERCENT) {
        return Err("there is not enough memory to copy the later changes".to_owned());
    }
    if !member.disk.log.borrow().has_room_for_copy() {
        return Err("there is not enough disk space to copy the later changes".to_owned());
    }

    let failed = |error: io::Error| format!("cannot copy the later changes: {error}");
    let options =
        WalOptions { segment_bytes: member.disk.segment_bytes(), spares: 0, epoch_seed: random_u64().map_err(failed)? };
    let (wal, snap) = (member.disk.segments(), member.disk.snapshots());
    let is_memory_short = Arc::clone(&member.memory.process.is_short);
    let copy = move || {
        let is_wanted: IsWanted = Rc::new(move || {
            pause_for_others();
            !is_memory_short.load(Ordering::Relaxed)
        });
        copy_changes(&Keeping { erased, end, options }, wal, &snap, &is_wanted).map_err(|error| match error {
            HistoryError::Unwanted => "the memory ran short while the later changes were copied".to_owned(),
            error => format!("cannot copy the later changes: {error}"),
        })
    };
    WorkerThread::start("ringd-erase").map_err(failed)?.run(copy).await
}

fn copy_changes(keeping: &Keeping, wal: FsMedium, snap: &FsMedium, is_wanted: &IsWanted) -> Result<(), HistoryError> {
    let dirs = ReadOnlyDirs { wal, snap: Some(snap.clone()), live: true }.with_history();
    let mut attempt = 1;
    loop {
        match keeping.run(snap, &|point| open_before(&dirs, point, is_wanted), is_wanted) {
            Err(error) if error.is_retired() && attempt < ATTEMPTS => attempt += 1,
            result => return result,
        }
    }
}

/// Waits until the change index has removed the notes before the erasure, which have keys. Returns its directory if that fails.
async fn erase_index(member: &LocalMember) -> Option<String> {
    let index = Arc::clone(&member.index);
    member.disk.file_worker.run(move || index.write().err().map(|_| absolute(&index.directory()))).await
}

/// The directories that may still contain the erased history.
async fn find_copies(member: &LocalMember) -> Vec<String> {
    let archive = member.disk.archive.as_deref();
    for _ in 0..ARCHIVE_CHECKS {
        if archive.is_some_and(|archive| archive.pending() > 0) {
            Timer::new(ARCHIVE_PAUSE).await;
        }
    }

    let (wal, snap) = (member.disk.segments(), member.disk.snapshots());
    let archive = archive.map(|archive| Path::new(archive.path()).to_owned());
    let has_stray_files = member.disk.log.borrow().has_stray_files();
    let find = move || {
        let own = [wal.path(), snap.path()];
        let entries = |directory: &Path| fs::read_dir(directory).into_iter().flatten().flatten();
        let held = own.iter().map(|own| own.join(HELD_NAME)).filter(|held| entries(held).next().is_some());
        let inspected = entries(&kept::member_directory(&snap))
            .filter(|entry| entry.file_name().to_string_lossy().starts_with(differing::STEM))
            .map(|entry| entry.path());
        let stray = own.iter().filter(|_| has_stray_files).map(|own| own.to_path_buf());
        let of_etcd = kept_directories(wal.path(), snap.path());
        archive
            .into_iter()
            .chain(stray)
            .chain(held)
            .chain(inspected)
            .chain(of_etcd)
            .chain(replaced::list(&wal, &snap).into_iter().flatten().map(|(_, path)| path))
            .map(|path| absolute(&path))
            .collect()
    };
    member.disk.file_worker.run(find).await
}

/// A path for an operator who doesn't know the working directory of the member.
fn absolute(path: &Path) -> String {
    fs::canonicalize(path).as_deref().unwrap_or(path).display().to_string()
}
