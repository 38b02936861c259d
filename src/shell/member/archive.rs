//! Copies finished log segments and snapshots to the archive (`--ringd-archive-dir`).
//!
//! A separate thread writes to the archive, so the node never waits for the archive's disk. Before the node removes a
//! file, the file gets a second hard link in the data directory until it is archived, or until the waiting files exceed
//! [`WAITING_BYTES_MAX`].

use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use ringd_storage::archive::{ArchiveCopier, ArchiveQueue, Backlog, Gap, WAITING_BYTES_MAX};
use ringd_storage::datadir::DataDir;
use ringd_storage::snapshot::parse_snapshot_name;

/// Interval between checks for finished files.
const PAUSE: Duration = Duration::from_secs(1);

/// Niceness of the thread. On a busy processor it gets about a tenth of the time.
const NICENESS: i32 = 10;

/// The files that wait to be copied to the archive.
#[derive(Debug)]
pub struct Archive {
    waiting: Mutex<ArchiveQueue>,
    pending: AtomicU64,
    /// See [`Archive::take_gap`].
    lacks_snapshot: AtomicBool,
    /// The last error of [`Archive::hold`], so that it isn't repeated every second.
    hold_error: Mutex<String>,
    /// The last error of [`Archive::copy_files`].
    copy_error: Mutex<String>,
    /// The path of the archive, which log messages contain.
    path: String,
}

impl Archive {
    fn new(wal: &Path, snap: &Path, target: &Path) -> io::Result<Self> {
        Ok(Self {
            waiting: Mutex::new(ArchiveQueue::open(wal, snap, WAITING_BYTES_MAX)?),
            pending: AtomicU64::new(0),
            lacks_snapshot: AtomicBool::new(false),
            hold_error: Mutex::default(),
            copy_error: Mutex::default(),
            path: target.display().to_string(),
        })
    }

    /// Starts the archive thread, which runs until the process ends.
    ///
    /// # Errors
    /// The member's own directories can't be used, or the thread can't be created.
    pub fn begin(directory: &DataDir, target: &Path) -> io::Result<Arc<Self>> {
        let (wal, snap) = (directory.wal().path(), directory.snap().path());
        let archive = Arc::new(Self::new(wal, snap, target)?);
        let (copier, own) = (ArchiveCopier::new(wal, snap, target), Arc::clone(&archive));
        let run = move || {
            // Without the permission to change its priority, the thread runs at normal priority.
            let _ = rustix::process::nice(NICENESS);
            loop {
                own.hold();
                own.copy_files(&copier);
                // Updates the number of waiting files.
                own.hold();
                std::thread::sleep(PAUSE);
            }
        };
        std::thread::Builder::new().name("archive".to_owned()).spawn(run)?;
        Ok(archive)
    }

    /// The directory of the archive.
    pub fn path(&self) -> &str {
        &self.path
    }

    /// Number of files that are not archived yet.
    pub fn pending(&self) -> u64 {
        self.pending.load(Ordering::Relaxed)
    }

    /// Whether a snapshot was removed before it could be archived, since the last call. Snapshots that are based on it
    /// can't be read from the archive, so the next one must have the whole state.
    pub fn take_gap(&self) -> bool {
        self.lacks_snapshot.swap(false, Ordering::Relaxed)
    }

    /// Preserves all finished files until they are archived. Blocks for the member's own disk, but not for the archive.
    pub fn hold(&self) {
        match self.waiting.lock().unwrap_or_else(PoisonError::into_inner).scan() {
            Ok(Backlog { files, given_up }) => {
                self.pending.store(files, Ordering::Relaxed);
                if given_up.iter().any(|name| parse_snapshot_name(name).is_some()) {
                    self.lacks_snapshot.store(true, Ordering::Relaxed);
                }
                if !given_up.is_empty() {
                    tracing::error!(
                        "the archive {} will lack {}, because the files that wait for it need too much space",
                        self.path,
                        given_up.join(", ")
                    );
                }
                self.hold_error.lock().unwrap_or_else(PoisonError::into_inner).clear();
            }
            Err(error) => self.log_error(&self.hold_error, &error),
        }
    }

    fn copy_files(&self, copier: &ArchiveCopier) {
        match copier.copy_queued() {
            Ok(gap) => {
                if let Some(Gap(newest, next)) = gap {
                    tracing::error!(
                        "the archive {} lacks the segments between {newest} and {next}, which were deleted before they were \
                         copied",
                        self.path
                    );
                }
                self.copy_error.lock().unwrap_or_else(PoisonError::into_inner).clear();
            }
            Err(error) => self.log_error(&self.copy_error, &error),
        }
    }

    /// Logs an error, unless it equals `last`.
    fn log_error(&self, last: &Mutex<String>, error: &io::Error) {
        let text = error.to_string();
        let mut last = last.lock().unwrap_or_else(PoisonError::into_inner);
        if *last != text {
            let most = WAITING_BYTES_MAX >> 20;
            tracing::error!(
                "cannot archive to {}: {text}; up to {most} MiB each of segments and snapshots are kept for it",
                self.path
            );
            *last = text;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};

    use ringd_storage::format::segment_name;
    use ringd_storage::ids::{RaftIndex, SegmentSeq};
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
        let archive = Archive::new(&wal, &snap, &target).expect("an empty queue");
        for number in [1, 2] {
            File::create(wal.join(segment_name(SegmentSeq::new(number), RaftIndex::new(number)))).expect("a segment");
        }
        // The snapshots of the member can't be read.
        fs::remove_dir_all(&snap).expect("a directory");
        // The archive can't be created, because this is a file.
        File::create(&target).expect("a file");
        let copier = ArchiveCopier::new(&wal, &snap, &target);
        let logged = Arc::new(AtomicU64::new(0));
        tracing::subscriber::with_default(MessageCounter(Arc::clone(&logged)), || {
            for _ in 0..3 {
                archive.hold();
                archive.copy_files(&copier);
            }
        });
        assert_eq!(logged.load(Ordering::Relaxed), 2, "one message for each disk");
    }
}
