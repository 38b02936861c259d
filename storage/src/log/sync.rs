//! The steps of a sync. [`crate::log::wal::Wal::begin_sync`] returns them, and the caller performs them with io_uring or on a
//! helper thread.
//!
//! - Each step begins after the previous one has succeeded. No step is repeated, except for writes and renames that found the
//!   disk full.
//! - A segment is renamed after it and the whole previous segment are synced.

use std::io;
use std::sync::Arc;

use super::format::{newest_name, parse_segment_name};
use super::prepare::is_no_space;
use crate::ids::{SegmentSeq, WalIndex};
use crate::io::medium::{Medium, StoredFile};

const WRITE: &str = "write";
const RENAME: &str = "rename a spare to";

#[derive(Debug)]
pub enum SyncStep<M: Medium> {
    /// Write a frame or a segment header that was not stored at once, because it is large or storing it would have blocked.
    Write {
        file: M::File,
        /// The path of the file, for messages.
        path: Arc<str>,
        offset: u64,
        bytes: Vec<u8>,
    },
    /// Sync a file with `fdatasync`.
    SyncData {
        file: M::File,
        /// The path of the file, for messages.
        path: Arc<str>,
    },
    /// Rename a spare to its segment name, and sync the directory. This blocks, and happens once per segment.
    Publish { medium: M, from: String, to: String },
}

/// A step of a sync failed. The log must not be used any longer: see [`crate::log::wal`].
#[derive(Debug, thiserror::Error)]
#[error(
    "cannot {what} {file}: {source}; the WAL on disk is intact up to the last acknowledged write: check the disk, then \
     start again"
)]
pub struct SyncError {
    pub what: &'static str,
    pub file: String,
    #[source]
    pub source: io::Error,
}

impl SyncError {
    /// Whether the step has found the disk full, and may be repeated. This never holds for the sync of a file or directory,
    /// because a second one could report success although data was lost.
    #[must_use]
    pub fn is_repeatable(&self) -> bool {
        matches!(self.what, WRITE | RENAME) && is_no_space(&self.source)
    }
}

impl<M: Medium> SyncStep<M> {
    /// Performs the step, and blocks until it is complete.
    pub fn run(&self) -> Result<(), SyncError> {
        let failed = |source| self.failed(source);
        match self {
            Self::Write { file, offset, bytes, .. } => file.write_at(bytes, *offset).map_err(failed),
            Self::SyncData { file, .. } => file.sync_data().map_err(failed),
            Self::Publish { medium, from, to } => {
                // The longer name may need another block for the directory.
                medium.rename(from, to).map_err(|source| SyncError { what: RENAME, ..failed(source) })?;
                medium.sync_dir().map_err(failed)?;
                if let Some((seq, _)) = parse_segment_name(to) {
                    note_newest(medium, seq);
                }
                Ok(())
            }
        }
    }

    /// The error of a step that was performed with io_uring.
    #[must_use]
    pub fn failed(&self, source: io::Error) -> SyncError {
        let (what, file) = match self {
            Self::Write { path, .. } => (WRITE, path.to_string()),
            Self::SyncData { path, .. } => ("sync", path.to_string()),
            Self::Publish { medium, to, .. } => ("publish", medium.path_of(to)),
        };
        SyncError { what, file, source }
    }
}

/// Renames or creates the empty file that marks the newest segment. Recovery then notices if that segment gets lost. The file
/// name becomes durable with the next sync of the directory, at the latest when the next spare is prepared.
pub(crate) fn note_newest<M: Medium>(medium: &M, seq: SegmentSeq) {
    let (previous, newest) = (newest_name(SegmentSeq::new(seq.get() - 1)), newest_name(seq));
    if medium.rename(&previous, &newest).is_err() {
        // There is no such file for the first segment, and after versions that didn't create one. An error doesn't affect the
        // log.
        drop(medium.create(&newest));
    }
}

/// A sync in progress. The caller returns it with [`crate::log::wal::Wal::finish_sync`], or reports an error with
/// [`crate::log::wal::Wal::poison`].
#[derive(Debug)]
#[must_use = "without the ticket, no later sync can begin"]
pub struct SyncTicket<M: Medium> {
    pub(crate) upto: WalIndex,
    pub(crate) tail: SegmentSeq,
    pub(crate) tail_offset: u64,
    pub(crate) steps: Vec<SyncStep<M>>,
}

impl<M: Medium> SyncTicket<M> {
    /// The last frame that the sync makes durable.
    pub fn upto(&self) -> WalIndex {
        self.upto
    }

    /// The steps in their order.
    pub fn steps(&self) -> &[SyncStep<M>] {
        &self.steps
    }

    /// Performs all steps up to the first error, and blocks until they are complete.
    pub fn run(&self) -> Result<(), SyncError> {
        self.run_from(0).map_err(|(_, error)| error)
    }

    /// Performs the steps from `first` on, and blocks until they are complete. The error has the number of the failed step.
    /// It may only be repeated if [`SyncError::is_repeatable`] says so.
    pub fn run_from(&self, first: usize) -> Result<(), (usize, SyncError)> {
        let mut steps = self.steps.iter().enumerate().skip(first);
        steps.try_for_each(|(number, step)| step.run().map_err(|error| (number, error)))
    }
}
