//! The blocking work on the files of a member. Each job ends with a new ledger.

use std::io;

use ringd_storage::ids::RaftIndex;
use ringd_storage::io::medium::Medium;
use ringd_storage::log::format::SnapshotMarker;
use ringd_storage::log::live::LiveSegment;
use ringd_storage::log::prepare::{FillControl, PrepareError, Retired, Spare, discard, fill_all, prepare_spare_with};
use ringd_storage::log::wal::{Checked, Guarded};
use ringd_storage::snapshot::{self, retain_with_history};

use crate::disk::history_retention::{FirstClean, HistoryJob, HistoryUpdate};
use crate::disk::ledger::{Ledger, LedgerFile};

/// Work on files for a thread that may block. At most one job runs at a time.
#[derive(Debug)]
pub struct FileJob<M: Medium> {
    pub(super) wal: M,
    pub(super) snapshots: M,
    pub(super) task: FileTask<M>,
    /// The segments to which the log has written since the last job began.
    pub(super) live: [Option<LiveSegment<M::File>>; 2],
}

#[derive(Debug)]
pub(super) enum FileTask<M: Medium> {
    /// Create a spare segment of `bytes`, possibly from a segment that is no longer needed. Fails if a new file would leave
    /// less than `leave_bytes` free. With `wipes`, the spare only has zeros.
    CreateSpare {
        bytes: u64,
        recycle: Option<Retired>,
        leave_bytes: u64,
        wipes: bool,
    },
    /// Delete a segment that is no longer needed.
    DeleteSegment(Retired),
    /// Delete the snapshots up to `newest`, except for the last `keep` and their layers. Also delete later snapshots
    /// that end before `applied`, because they are obsolete. Old snapshots from `history_from` on become history files.
    DeleteSnapshots {
        keep: usize,
        newest: SnapshotMarker,
        applied: RaftIndex,
        history_from: Option<RaftIndex>,
    },
    /// Delete the earlier snapshots and history files, because they contain erased history.
    EraseSnapshots(FirstClean),
    UpdateHistory(HistoryJob),
    /// Remove files that give way.
    Remove(Vec<LedgerFile>),
    /// Check whether the log still owns the blocks of these segments.
    Check(Vec<Guarded<M>>),
}

#[derive(Debug)]
pub struct FileJobResult<M: Medium> {
    pub(super) result: FileTaskResult<M>,
    pub(super) ledger: io::Result<Ledger>,
    /// See [`LiveSegment::damage`].
    pub(super) damage: Option<String>,
}

#[derive(Debug)]
pub(super) enum FileTaskResult<M: Medium> {
    CreateSpare(Result<Spare<M>, PrepareError>),
    DeleteSegment(Result<(), PrepareError>),
    DeleteSnapshots(io::Result<Option<snapshot::Kept>>),
    EraseSnapshots(RaftIndex, io::Result<()>),
    UpdateHistory(io::Result<HistoryUpdate>),
    /// The files that were removed, and the error for the others.
    Remove(Vec<LedgerFile>, io::Result<()>),
    Check(Vec<Checked>),
}

impl<M: Medium> FileJob<M> {
    /// Lets the job use other handles for the directories of the log and of the snapshots.
    #[must_use]
    pub fn with_directories(self, wal: M, snapshots: M) -> Self {
        Self { wal, snapshots, ..self }
    }

    /// Performs the work. Calls `pace` at regular intervals during long writes.
    pub fn run(self, pace: &mut dyn FnMut()) -> FileJobResult<M> {
        self.run_with(&mut fill_all(pace))
    }

    /// Like [`Self::run`], but `control` may end the filling of a new segment.
    #[doc(hidden)]
    pub fn run_with(self, control: FillControl<'_>) -> FileJobResult<M> {
        let Self { wal, snapshots, task, live } = self;
        // The task may remove the older one of these segments.
        let damage = live.into_iter().flatten().find_map(|segment| segment.damage(&wal));

        let result = match task {
            FileTask::CreateSpare { bytes, recycle, leave_bytes, wipes } => {
                let spare = create_spare(&wal, bytes, recycle, leave_bytes, control);
                FileTaskResult::CreateSpare(if wipes {
                    spare.and_then(|spare| spare.wipe_with(&wal, control))
                } else {
                    spare
                })
            }
            FileTask::DeleteSegment(retired) => FileTaskResult::DeleteSegment(discard(&wal, &retired)),
            FileTask::DeleteSnapshots { keep, newest, applied, history_from } => {
                FileTaskResult::DeleteSnapshots(retain_with_history(&snapshots, keep, newest, applied, history_from))
            }
            FileTask::EraseSnapshots(clean) => {
                let erased = clean.erase(&wal, &snapshots).and(snapshot::remove_before(&snapshots, clean.snapshot));
                FileTaskResult::EraseSnapshots(clean.snapshot, erased)
            }
            FileTask::UpdateHistory(job) => FileTaskResult::UpdateHistory(job.run(&wal, &snapshots)),
            FileTask::Remove(files) => remove([&wal, &snapshots], files),
            FileTask::Check(guarded) => FileTaskResult::Check(guarded.into_iter().map(Guarded::check).collect()),
        };
        FileJobResult { result, ledger: Ledger::measure(&wal, &snapshots), damage }
    }
}

fn remove<M: Medium>(media: [&M; 2], mut files: Vec<LedgerFile>) -> FileTaskResult<M> {
    let mut result = Ok(());
    files.retain(|file| match media[file.place as usize].remove_path(&file.path) {
        Ok(()) => true,
        // The archive may have taken the file in the meantime.
        Err(error) if error.kind() == io::ErrorKind::NotFound => false,
        Err(error) => {
            result = Err(io::Error::new(
                error.kind(),
                format!("{}: {error}", media[file.place as usize].path_of(&file.path)),
            ));
            false
        }
    });
    FileTaskResult::Remove(files, result)
}

fn create_spare<M: Medium>(
    wal: &M,
    bytes: u64,
    mut recycle: Option<Retired>,
    leave_bytes: u64,
    control: FillControl<'_>,
) -> Result<Spare<M>, PrepareError> {
    if let Some(other_size) = recycle.take_if(|retired| retired.bytes() != bytes) {
        discard(wal, &other_size)?;
    }
    if recycle.is_none() && leave_bytes > 0 {
        let failed = |source| PrepareError::Io { what: "determine the free space of", file: wal.path_of(""), source };
        let wanted_bytes = bytes + leave_bytes;
        if wal.free_bytes().map_err(failed)? < wanted_bytes {
            return Err(PrepareError::NoSpace { file: wal.path_of(""), wanted_bytes });
        }
    }
    prepare_spare_with(wal, bytes, recycle, control)
}
