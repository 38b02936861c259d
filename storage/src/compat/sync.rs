//! A sync as writes into the page cache that are followed by `fdatasync`, for programs that perform the steps themselves.

use std::io;
use std::sync::Arc;

use crate::io::medium::{Medium, StoredFile};
use crate::log::sync::{PUBLISH, SYNC, SegmentWrite, SyncError, SyncOperation, SyncTicket, WRITE, publish};

#[derive(Debug)]
pub enum SyncStep<M: Medium> {
    /// Write frames, and the header of a new segment.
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

impl<M: Medium> SyncStep<M> {
    /// Performs the step, and blocks until it is complete.
    pub fn run(&self) -> Result<(), SyncError> {
        let failed = |source| self.failed(source);
        match self {
            Self::Write { file, offset, bytes, .. } => file.write_at(bytes, *offset).map_err(failed),
            Self::SyncData { file, .. } => file.sync_data().map_err(failed),
            Self::Publish { medium, from, to } => publish(medium, from, to),
        }
    }

    /// The error of a step that was performed with io_uring.
    #[must_use]
    pub fn failed(&self, source: io::Error) -> SyncError {
        let (what, file) = match self {
            Self::Write { path, .. } => (WRITE, path.to_string()),
            Self::SyncData { path, .. } => (SYNC, path.to_string()),
            Self::Publish { medium, to, .. } => (PUBLISH, medium.path_of(to)),
        };
        SyncError { what, file, source }
    }
}

impl<M: Medium> SyncTicket<M> {
    /// The steps in their order. They copy the frames, which [`Self::run`] doesn't.
    pub fn steps(&self) -> &[SyncStep<M>] {
        let steps_of = |operation| match operation {
            SyncOperation::Write(SegmentWrite { file, path, offset, pages, .. }) => vec![
                SyncStep::Write { file: Clone::clone(&file), path: Arc::clone(&path), offset, bytes: pages.to_vec() },
                SyncStep::SyncData { file, path },
            ],
            SyncOperation::<M>::Publish { medium, from, to } => vec![SyncStep::Publish { medium, from, to }],
        };
        self.steps.get_or_init(|| self.operations.iter().cloned().flat_map(steps_of).collect())
    }

    /// Performs the steps from `first` on, and blocks until they are complete. The error has the number of the failed step.
    /// It may only be repeated if [`SyncError::is_repeatable`] says so.
    pub fn run_from(&self, first: usize) -> Result<(), (usize, SyncError)> {
        let mut steps = self.steps().iter().enumerate().skip(first);
        steps.try_for_each(|(number, step)| step.run().map_err(|error| (number, error)))
    }
}
