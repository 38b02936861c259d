//! Copies the log and the snapshots to the archive (`--ringd-archive-dir`).
//!
//! Separate threads write to the archive, so the node never waits for the archive's disk. Before the node removes a
//! file, the file gets a second hard link in the data directory until it is archived, or until the plan for the disk
//! gives it up. After a gap, the archive continues with the member's own snapshots, which still wait with all their layers.
//!
//! A member only writes to the archive of its own log. It sets another archive aside if it is that log's successor ([`is_successor`]).
//! Otherwise it reports that archive when it has caught up, because until then a rejoin may replace its own log.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use futures_lite::future::{or, zip};
use glommio::timer::Timer;
use ringd_storage::archive::{ArchiveQueue, ArchiveWriter, Gap, OtherLog};
use ringd_storage::ids::{MemberId, SegmentSeq, UnixNanos};
use ringd_storage::io::fs::FsMedium;
use ringd_storage::log::format::Identity;
use time::OffsetDateTime;

use super::driver::LocalMember;
use super::own_read::OwnRead;
use crate::metrics::nanos;
use crate::shell::host::clock;
use crate::shell::host::worker::WorkerThread;

/// Interval between two copies.
const PAUSE: Duration = Duration::from_secs(1);
/// Interval for checking whether a linearizable read is ready.
const READ_POLL: Duration = Duration::from_millis(10);
/// Outdated pieces stay at least for this time: see [`ArchiveWriter::remove_outdated`].
const OUTDATED_PAUSE: Duration = Duration::from_secs(20);
/// How often expired files are searched within the retention time. Each search may read a whole snapshot.
const EXPIRIES_PER_RETENTION: u32 = 24;
/// How long a stop waits for the archive. Kubernetes kills a process after 30 seconds.
const STOP_PATIENCE: Duration = Duration::from_secs(20);

/// The result of copying the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LogCopy {
    /// The archive has all frames that were durable when the copy began.
    Complete,
    Incomplete,
    /// The archive has another log, and the member hasn't caught up.
    Postponed,
}

/// Keeps the archive up to date, if there is one. `retention` is `None` if no files expire.
pub async fn run(member: Rc<LocalMember>, retention: Option<Duration>) {
    let Some(archive) = &member.disk.archive else { return };
    let log = async {
        loop {
            let (begun, time) = (clock::monotonic(), clock::now());
            let is_current = is_current(&member).await;
            if update_log(&member, archive).await == LogCopy::Complete && is_current {
                *lock(&archive.complete_at) = begun;
                // A snapshot that still waits may be the only one from which the log can be replayed.
                if archive.pending() == 0 {
                    *lock(&archive.restores_until) = Some(time);
                }
            }
            Timer::new(PAUSE).await;
        }
    };

    let snapshots = async {
        let mut expired_at: Option<Instant> = None;
        loop {
            Timer::new(PAUSE).await;
            update_snapshots(archive).await;

            let is_due = |kept: &Duration| expired_at.is_none_or(|at| at.elapsed() >= *kept / EXPIRIES_PER_RETENTION);
            if let Some(retention) = retention.filter(is_due) {
                let own = Arc::clone(archive);
                if archive.snapshot_worker.run(move || own.expire(retention)).await {
                    expired_at = Some(clock::monotonic());
                }
            }
        }
    };
    zip(log, snapshots).await;
}

/// Completes the archive of a member that stops, and whose log is durable.
pub async fn complete(member: &LocalMember) {
    let Some(archive) = &member.disk.archive else { return };
    let copied = async {
        match update_log(member, archive).await {
            LogCopy::Complete if !update_snapshots(archive).await => LogCopy::Incomplete,
            copied => copied,
        }
    };
    let timeout = async {
        Timer::new(STOP_PATIENCE).await;
        LogCopy::Incomplete
    };

    match or(copied, timeout).await {
        LogCopy::Complete => {}
        LogCopy::Incomplete => tracing::error!(
            "the archive {} is incomplete; keep the data directory, from which the next start completes it",
            archive.path
        ),
        LogCopy::Postponed => tracing::warn!(
            "nothing was archived, because {} has another log, and this member hasn't caught up; keep the archive and the \
             data directory",
            archive.path
        ),
    }
}

/// Whether the member has all writes that the cluster had acknowledged at the call.
async fn is_current(member: &LocalMember) -> bool {
    let (read, begun) = (OwnRead::begin(member), clock::monotonic());
    while !read.is_ready() && begun.elapsed() < PAUSE {
        Timer::new(READ_POLL).await;
    }
    read.is_ready()
}

async fn update_log(member: &LocalMember, archive: &Arc<Archive>) -> LogCopy {
    *lock(&archive.has_room) = member.disk.log.borrow().has_room_for_archive();
    let (end, own) = (member.disk.log.borrow().wal().synced_end(), Arc::clone(archive));
    let removed = archive.may_set_aside.load(Ordering::Relaxed).then(|| removed_members(member)).flatten();
    archive.log_worker.run(move || own.copy_log(end, removed.as_deref())).await
}

/// `None` until the member has caught up, because a new member learns of earlier removals from its log.
fn removed_members(member: &LocalMember) -> Option<Vec<MemberId>> {
    let node = member.node.borrow();
    node.is_published().then(|| node.members().removed().collect())
}

async fn update_snapshots(archive: &Arc<Archive>) -> bool {
    let own = Arc::clone(archive);
    archive.snapshot_worker.run(move || own.copy_snapshots()).await
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The ID for an archive that begins now. It tells operators which of several uploaded archives is the newest.
fn new_id(identity: Identity) -> String {
    let now = OffsetDateTime::UNIX_EPOCH + Duration::from_nanos(clock::now().get());
    let (hour, minute, second, milli) = now.to_hms_milli();
    format!("{}T{hour:02}{minute:02}{second:02}.{milli:03}Z-{}", now.date(), identity.member)
}

/// What a member knows about the beginning of its log.
#[derive(Clone, Copy, Debug, Default)]
pub struct LogOrigin {
    /// The log has replaced another one, by a rejoin or a restore.
    pub replaces_earlier: bool,
    /// The log was created for a cluster that existed already.
    pub has_joined: bool,
}

/// Whether a member takes the place of the one that has written `other`.
fn is_successor(other: OtherLog, origin: LogOrigin, removed: &[MemberId]) -> bool {
    match other {
        // A cluster that is founded again by mistake has the same IDs, too. Its members leave the only copy of the data alone.
        OtherLog::SameMember => origin.replaces_earlier || origin.has_joined,
        OtherLog::Peer(owner) => removed.contains(&owner),
        OtherLog::Unrelated => origin.replaces_earlier,
    }
}

/// The archive, and the files that wait for it.
pub struct Archive {
    writer: ArchiveWriter,
    identity: Identity,
    log_worker: WorkerThread,
    snapshot_worker: WorkerThread,
    /// The result of the last [`ArchiveWriter::claim`].
    claimed: Mutex<Option<String>>,
    origin: LogOrigin,
    /// Only the first archive that this process finds may be set aside. Otherwise two processes with the same directory could
    /// displace each other forever, or while the other one still writes.
    may_set_aside: AtomicBool,
    /// The archive has all writes that were acknowledged before this time. Before the first copy, it is the time of the start.
    complete_at: Mutex<Instant>,
    restores_until: Mutex<Option<UnixNanos>>,
    /// The outdated pieces, and when they were found.
    outdated: Mutex<(BTreeSet<String>, Instant)>,
    waiting: Mutex<ArchiveQueue>,
    pending: AtomicU64,
    /// See [`LogManager::has_room_for_archive`](crate::core::disk::log_manager::LogManager::has_room_for_archive).
    has_room: Mutex<[bool; 2]>,
    /// The last error of each kind of work, so that it isn't repeated every second.
    hold_error: Mutex<String>,
    log_error: Mutex<String>,
    snapshot_error: Mutex<String>,
    /// The path of the archive, which log messages contain.
    path: String,
}

impl Archive {
    /// `wal` and `snap` are the directories of the member. [`run`] begins to copy them.
    ///
    /// # Errors
    /// The member's own directories can't be used, or the threads can't be created.
    pub fn new(
        wal: &FsMedium,
        snap: &FsMedium,
        target: &Path,
        identity: Identity,
        origin: LogOrigin,
    ) -> io::Result<Arc<Self>> {
        Ok(Arc::new(Self {
            writer: ArchiveWriter::of_member(wal, snap, target, identity),
            identity,
            log_worker: WorkerThread::start("archive-log")?,
            snapshot_worker: WorkerThread::start("archive")?,
            claimed: Mutex::default(),
            origin,
            may_set_aside: AtomicBool::new(true),
            complete_at: Mutex::new(clock::monotonic()),
            restores_until: Mutex::default(),
            outdated: Mutex::new((BTreeSet::new(), clock::monotonic())),
            waiting: Mutex::new(ArchiveQueue::of_member(wal, snap)?),
            pending: AtomicU64::new(0),
            has_room: Mutex::new([true; 2]),
            hold_error: Mutex::default(),
            log_error: Mutex::default(),
            snapshot_error: Mutex::default(),
            path: target.display().to_string(),
        }))
    }

    /// The time for which the archive may lack writes.
    pub fn age(&self) -> Duration {
        lock(&self.complete_at).elapsed()
    }

    /// The archive can restore all writes before this time. `None` if it hasn't been complete since the start.
    pub fn restores_until(&self) -> Option<UnixNanos> {
        *lock(&self.restores_until)
    }

    /// The directory of the archive.
    pub fn path(&self) -> &str {
        &self.path
    }

    /// Number of files that are not archived yet.
    pub fn pending(&self) -> u64 {
        self.pending.load(Ordering::Relaxed)
    }

    /// Preserves all finished files until they are archived. Blocks for the member's own disk, but not for the archive.
    pub fn hold(&self) {
        self.try_hold();
    }

    fn try_hold(&self) -> bool {
        let files = self.report(&self.hold_error, lock(&self.waiting).hold());
        files.inspect(|files| self.pending.store(*files, Ordering::Relaxed)).is_some()
    }

    /// Fails if the archive is on a disk of the member, and would take the space of writes. It could never give that back.
    fn check_room(&self) -> io::Result<()> {
        let (shared, has_room) = (self.writer.shared_disks()?, *lock(&self.has_room));
        if shared.into_iter().zip(has_room).any(|(is_shared, has_room)| is_shared && !has_room) {
            return Err(io::Error::other("the member needs the rest of this disk: use another one for the archive"));
        }
        Ok(())
    }

    /// Copies the log up to `end`. `removed` is the result of [`removed_members`].
    fn copy_log(&self, end: (SegmentSeq, u64), removed: Option<&[MemberId]>) -> LogCopy {
        let mut report_gap = |Gap(newest, next)| {
            tracing::error!(
                "the archive {} lacks the segments between {newest} and {next}, which were deleted before they were copied",
                self.path
            );
            // Without hard links, the files that were given up may be copies of files that the member still has.
            lock(&self.waiting).forget();
        };
        let copied = self.claim(removed).and_then(|is_claimed| {
            if !is_claimed {
                return Ok(LogCopy::Postponed);
            }

            // This comes first, because it makes room on a full disk.
            self.remove_outdated()?;
            self.check_room()?;
            let is_complete = self.try_hold() && self.writer.copy_log(end, &mut report_gap)?;
            Ok(if is_complete { LogCopy::Complete } else { LogCopy::Incomplete })
        });

        // Updates the number of waiting files.
        self.hold();
        self.report(&self.log_error, copied).unwrap_or(LogCopy::Incomplete)
    }

    /// Returns false while it is unknown whether this member may replace the archive.
    fn claim(&self, removed: Option<&[MemberId]>) -> io::Result<bool> {
        let new_id = new_id(self.identity);
        if self.may_set_aside.load(Ordering::Relaxed)
            && let Some(other) = self.writer.other_log()?
        {
            if is_successor(other, self.origin, removed.unwrap_or_default()) {
                let aside = self.writer.set_aside(&new_id)?;
                tracing::warn!("moved the archive of an earlier log to {}, where it doesn't expire", aside.display());
            } else if removed.is_none() {
                return Ok(false);
            }
            self.may_set_aside.store(false, Ordering::Relaxed);
        }

        let id = self.writer.claim(&new_id);
        let earlier = std::mem::replace(&mut *lock(&self.claimed), id.as_ref().ok().cloned());
        if earlier != Some(id?) {
            lock(&self.waiting).forget();
            lock(&self.restores_until).take();
        }

        // After an error, the disk with the earlier archive may still come.
        self.may_set_aside.store(false, Ordering::Relaxed);
        Ok(true)
    }

    fn is_claimed(&self) -> bool {
        self.writer.id().is_ok_and(|id| id.is_some() && id == *lock(&self.claimed))
    }

    fn remove_outdated(&self) -> io::Result<()> {
        let (pieces, found_at) = &mut *lock(&self.outdated);
        if found_at.elapsed() < OUTDATED_PAUSE {
            return Ok(());
        }
        *found_at = clock::monotonic();
        self.writer.remove_outdated(pieces)
    }

    fn copy_snapshots(&self) -> bool {
        // The thread for the log reports a lack of room.
        let may_copy = self.is_claimed() && self.check_room().is_ok();
        let is_copied = may_copy && self.report(&self.snapshot_error, self.writer.copy_snapshots()).is_some();
        self.hold();
        is_copied
    }

    /// Returns false if the archive isn't available.
    fn expire(&self, retention: Duration) -> bool {
        let is_claimed = self.is_claimed();
        if is_claimed {
            let since = UnixNanos::new(clock::now().get().saturating_sub(nanos(retention)));
            if let Err(error) = self.writer.expire(since) {
                tracing::error!("cannot remove expired files from the archive {}: {error}", self.path);
            }
        }
        is_claimed
    }

    /// Logs an error, unless it equals `last`.
    fn report<T>(&self, last: &Mutex<String>, result: io::Result<T>) -> Option<T> {
        let text = result.as_ref().err().map(ToString::to_string).unwrap_or_default();
        let mut last = lock(last);
        if result.is_err() && *last != text {
            tracing::error!(
                "cannot archive to {}: {text}; files wait for it as far as the member has space",
                self.path
            );
        }
        *last = text;
        result.ok()
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};

    use ringd_storage::ids::{ClusterId, RaftIndex};
    use ringd_storage::log::format::segment_name;
    use tracing::span::{Attributes, Id, Record};
    use tracing::{Event, Metadata, Subscriber};

    use super::*;

    /// Counts the log messages of a thread.
    struct MessageCounter(Arc<AtomicU64>);

    impl Subscriber for MessageCounter {
        fn enabled(&self, _: &Metadata<'_>) -> bool {
            true
        }

        fn new_span(&self, _: &Attributes<'_>) -> Id {
            Id::from_u64(1)
        }

        fn record(&self, _: &Id, _: &Record<'_>) {}

        fn record_follows_from(&self, _: &Id, _: &Id) {}

        fn event(&self, _: &Event<'_>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }

        fn enter(&self, _: &Id) {}

        fn exit(&self, _: &Id) {}
    }

    #[test]
    fn simultaneous_errors_of_both_disks_are_logged_once() {
        let scratch = tempfile::tempdir().expect("a scratch directory");
        let [wal, snap, target] = ["wal", "snap", "archive"].map(|name| scratch.path().join(name));
        [&wal, &snap].into_iter().for_each(|directory| fs::create_dir(directory).expect("a directory"));
        let identity = Identity { cluster: ClusterId::new(1), member: MemberId::new(1) };
        let [open_wal, open_snap] = [&wal, &snap].map(|directory| FsMedium::open(directory).expect("a directory"));
        let archive =
            Archive::new(&open_wal, &open_snap, &target, identity, LogOrigin::default()).expect("an empty queue");
        for number in [1, 2] {
            File::create(wal.join(segment_name(SegmentSeq::new(number), RaftIndex::new(number)))).expect("a segment");
        }
        // The snapshots of the member can't be read.
        fs::remove_dir_all(&snap).expect("a directory");
        // The archive can't be created, because this is a file.
        File::create(&target).expect("a file");
        let logged = Arc::new(AtomicU64::new(0));
        tracing::subscriber::with_default(MessageCounter(Arc::clone(&logged)), || {
            for _ in 0..3 {
                assert_eq!(archive.copy_log((SegmentSeq::new(2), 0), None), LogCopy::Incomplete);
                assert!(!archive.copy_snapshots());
            }
        });
        assert_eq!(logged.load(Ordering::Relaxed), 2, "one message for each disk");
    }
}
