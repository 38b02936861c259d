//! The operations of a sync. [`crate::log::wal::Wal::begin_sync`] returns them, and the caller performs them with io_uring or on a
//! helper thread.
//!
//! - Each operation begins after the previous one has succeeded. None is repeated, unless it has found the disk full.
//! - A segment is renamed after its first write and the whole previous segment are durable.

use std::io;
use std::sync::{Arc, OnceLock};

use super::format::{newest_name, parse_segment_name};
use super::prepare::is_no_space;
use crate::compat::sync::SyncStep;
use crate::ids::{SegmentSeq, WalIndex};
use crate::io::medium::{Medium, StoredFile};
use crate::io::pages::PageBuffer;

pub(crate) const WRITE: &str = "write";
pub(crate) const SYNC: &str = "sync";
pub(crate) const PUBLISH: &str = "publish";
const RENAME: &str = "rename a spare to";

#[derive(Clone, Debug)]
pub enum SyncOperation<M: Medium> {
    Write(SegmentWrite<M::File>),
    /// Rename a spare to its segment name, and sync the directory.
    Publish {
        medium: M,
        from: String,
        to: String,
    },
}

impl<M: Medium> SyncOperation<M> {
    /// Performs the operation, and blocks until it is durable.
    pub fn run(&self) -> Result<(), SyncError> {
        match self {
            Self::Write(write) => write.run(),
            Self::Publish { medium, from, to } => publish(medium, from, to),
        }
    }

    /// The error of an operation that was performed in another way.
    #[must_use]
    pub fn failed(&self, source: io::Error) -> SyncError {
        match self {
            Self::Write(write) => write.failed(source),
            Self::Publish { medium, to, .. } => SyncError { what: PUBLISH, file: medium.path_of(to), source },
        }
    }
}

/// A write of whole pages, and the `fdatasync` after it.
///
/// `O_DSYNC` can't replace that call: btrfs may complete such a write without the metadata that locates its blocks, and FUSE
/// without any sync.
#[derive(Clone, Debug)]
pub struct SegmentWrite<F> {
    pub file: F,
    /// The same file from [`Medium::open_direct`].
    pub direct: Option<F>,
    /// The path of the file, for messages.
    pub(crate) path: Arc<str>,
    pub offset: u64,
    pub pages: Arc<PageBuffer>,
}

impl<F: StoredFile> SegmentWrite<F> {
    pub(crate) fn run(&self) -> Result<(), SyncError> {
        if let Some(direct) = &self.direct {
            let written = direct.write_at(&self.pages, self.offset);
            return written.and_then(|()| direct.sync_data()).map_err(|source| self.failed(source));
        }

        self.file.write_at(&self.pages, self.offset).map_err(|source| self.error(WRITE, source))?;
        self.file.sync_data().map_err(|source| self.error(SYNC, source))
    }

    /// The error of a direct write or of its sync. Unlike a second sync alone, a second direct write sends all bytes again, so both
    /// can be repeated after a full disk.
    fn failed(&self, source: io::Error) -> SyncError {
        self.error(if is_no_space(&source) { WRITE } else { SYNC }, source)
    }

    fn error(&self, what: &'static str, source: io::Error) -> SyncError {
        SyncError { what, file: self.path.to_string(), source }
    }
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

/// Performs [`SyncOperation::Publish`].
pub(crate) fn publish<M: Medium>(medium: &M, from: &str, to: &str) -> Result<(), SyncError> {
    let failed = |what| move |source| SyncError { what, file: medium.path_of(to), source };
    // The longer name may need another block for the directory.
    medium.rename(from, to).map_err(failed(RENAME))?;
    medium.sync_dir().map_err(failed(PUBLISH))?;

    if let Some((seq, _)) = parse_segment_name(to) {
        note_newest(medium, seq);
    }
    Ok(())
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
    pub(crate) operations: Vec<SyncOperation<M>>,
    /// The result of [`Self::steps`].
    pub(crate) steps: OnceLock<Vec<SyncStep<M>>>,
}

impl<M: Medium> SyncTicket<M> {
    /// The last frame that the sync makes durable.
    pub fn upto(&self) -> WalIndex {
        self.upto
    }

    /// The operations in their order. Usually there is one write.
    #[doc(hidden)]
    pub fn operations(&self) -> &[SyncOperation<M>] {
        &self.operations
    }

    /// Performs the sync up to the first error, and blocks until it is complete.
    pub fn run(&self) -> Result<(), SyncError> {
        self.operations.iter().try_for_each(SyncOperation::run)
    }
}
