//! Paths and names of earlier releases, so that programs that use them still compile.

pub mod writer;

use std::io;

use crate::archive::{ArchiveCopier, ArchiveQueue, Backlog, Gap};
use crate::fs::FsFile;
use crate::ids::WalIndex;
use crate::log_reader::LogReader;
use crate::medium::{Medium, StoredFile};
use crate::memory::MemoryFile;
use crate::record::Record;
use crate::scan::{NextFrame, Rest, SegmentReader};
use crate::snapshot::{SnapshotError, SnapshotStream};
use crate::step::Step;
use crate::walk::WalkError;

pub use crate::verdict::Rejection as Refusal;

#[deprecated = "each format level has its own version of layers"]
pub const LAYER_VERSION: u32 = 2;

impl MemoryFile {
    #[deprecated = "use `unsynced_writes`"]
    pub fn stores_pending(&self) -> usize {
        self.unsynced_writes()
    }

    #[deprecated = "use `sync_writes`"]
    pub fn sync_stores(&self, count: usize) {
        self.sync_writes(count);
    }
}

impl<M: Medium> LogReader<M> {
    #[deprecated = "use `read_frame`"]
    pub fn next(&mut self, visit: &mut dyn FnMut(Record<'_>)) -> Result<bool, WalkError> {
        self.read_frame(visit).map(Step::is_more)
    }
}

impl<F: StoredFile> SnapshotStream<F> {
    #[deprecated = "use `read_piece`"]
    pub fn read(&mut self, out: &mut Vec<u8>) -> Result<bool, SnapshotError> {
        self.read_piece(out).map(Step::is_more)
    }
}

impl ArchiveQueue {
    #[deprecated = "use `scan`"]
    pub fn look(&mut self) -> io::Result<Backlog> {
        self.scan()
    }
}

impl ArchiveCopier {
    #[deprecated = "use `copy_queued`"]
    pub fn carry(&self) -> io::Result<Option<Gap>> {
        self.copy_queued()
    }
}

impl FsFile {
    #[deprecated = "use `release_space`"]
    pub fn give_back(&self, rest: &mut dyn FnMut()) -> io::Result<()> {
        self.release_space(rest)
    }
}

impl<F: StoredFile> SegmentReader<F> {
    #[deprecated = "use `examine_next`"]
    pub fn judge(&mut self, cursor: u64, expect: WalIndex, prev_crc: u32) -> io::Result<(NextFrame, Rest)> {
        self.examine_next(cursor, expect, prev_crc)
    }
}
