//! Reads the files of the newest snapshot in the background, so that damage is found before a start needs them.
//!
//! The blocks of a file have the keys and the short values, which the member also has in memory. So a full snapshot repairs them.
//! Long values have their own checksums, and come from other members ([`super::repair`]).

use std::io;

use ringd_storage::io::medium::Medium;
use ringd_storage::log::format::SnapshotMarker;
use ringd_storage::snapshot::{LayerReader, SnapshotError, SnapshotFault, is_bad_sector, snapshot_name};

/// A file, and the number of a block in it.
type Position = (SnapshotMarker, usize);

/// The progress of the check.
#[derive(Debug, Default)]
pub(crate) struct SnapshotCheck {
    /// `None` between two passes.
    next: Option<Position>,
    /// The last damaged file. It stays until the next full snapshot is stored.
    reported: Option<SnapshotMarker>,
}

/// Work for a thread that may block.
#[derive(Debug)]
pub struct BlockCheck<M> {
    medium: M,
    /// The remaining files of the pass, each with its first unchecked block.
    files: Vec<Position>,
    budget_bytes: u64,
}

/// The position after a [`BlockCheck`], or the file that can't be read.
#[derive(Debug)]
pub struct BlockCheckResult(Result<Option<Position>, (SnapshotMarker, SnapshotError)>);

impl SnapshotCheck {
    /// The next step, which reads about `budget_bytes`. `layers` are the files of the newest snapshot in their order.
    pub(crate) fn next<M>(
        &self,
        medium: M,
        layers: impl Iterator<Item = SnapshotMarker>,
        budget_bytes: u64,
    ) -> BlockCheck<M> {
        let (first, block) = self.next.unwrap_or_default();
        let files =
            layers.filter(|marker| *marker >= first).map(|marker| (marker, if marker == first { block } else { 0 }));
        BlockCheck { medium, files: files.collect(), budget_bytes }
    }

    /// Processes the result of a step. Returns the error of a damaged file, and whether it is new. `is_layer` tells whether a file
    /// still belongs to the newest snapshot.
    pub(crate) fn finish(
        &mut self,
        BlockCheckResult(result): BlockCheckResult,
        is_layer: impl Fn(SnapshotMarker) -> bool,
    ) -> Option<(SnapshotError, bool)> {
        self.next = result.as_ref().ok().copied().flatten();
        if matches!(result, Ok(None)) {
            self.reported = None;
        }

        let (marker, error) = result.err().filter(|(marker, error)| is_layer(*marker) && is_damage(error))?;
        Some((error, self.reported.replace(marker) != Some(marker)))
    }

    pub(crate) const fn is_in_pass(&self) -> bool {
        self.next.is_some()
    }
}

/// Whether the file is the cause, and not the state of the process, such as a lack of descriptors.
fn is_damage(error: &SnapshotError) -> bool {
    match &error.fault {
        SnapshotFault::Io(source) => source.kind() == io::ErrorKind::NotFound || is_bad_sector(source),
        _ => true,
    }
}

impl<M: Medium> BlockCheck<M> {
    #[must_use]
    pub fn run(mut self) -> BlockCheckResult {
        for (marker, first) in self.files {
            let file = LayerReader::open(&self.medium, &snapshot_name(marker));
            match file.and_then(|file| file.verify_some_blocks(first, &mut self.budget_bytes)) {
                Ok(None) => {}
                Ok(Some(next)) => return BlockCheckResult(Ok(Some((marker, next)))),
                Err(error) => return BlockCheckResult(Err((marker, error))),
            }
        }
        BlockCheckResult(Ok(None))
    }
}
