//! Paths and names of earlier releases, so that programs that use them still compile.

pub(crate) mod sync;
pub mod writer;

use std::io;

use crate::archive::{ArchiveCopier, ArchiveQueue, Backlog, Gap};
use crate::ids::WalIndex;
use crate::io::fs::FsFile;
use crate::io::medium::{Medium, StoredFile};
use crate::io::memory::MemoryFile;
use crate::log::log_reader::LogReader;
use crate::log::record::Record;
use crate::log::scan::{NextFrame, Rest, SegmentReader};
use crate::log::walk::WalkError;
use crate::snapshot::{Publish, SnapshotError, SnapshotStream};
use crate::step::Step;

pub use crate::log::verdict::Rejection as Refusal;

/// The modules that were in the root of the crate. They stay in the documentation, because `cargo-semver-checks` skips hidden
/// paths.
pub mod modules {
    pub use crate::dir::{datadir, history_files, new_data_dir, ownership, private, removed, usage};
    pub use crate::io::{fs, medium, memory};
    pub use crate::log::{format, log_reader, outline, prepare, record};
    pub use crate::log::{recover, remedy, salvage, scan, verdict, wal, walk};

    pub mod entry_finder {
        pub use crate::log::finder::EntryFinder;
    }

    pub mod positions {
        pub use crate::log::finder::{EntryRead, EntryReadError};
    }

    pub mod region {
        pub use crate::io::region::{MappedRegion, Region};
    }

    // A re-export of a module that is hidden itself would be hidden, too.
    pub mod bolt {
        pub use crate::etcd::bolt::*;
    }

    pub mod bolt_reader {
        pub use crate::etcd::bolt_reader::*;
    }

    pub mod bolt_writer {
        pub use crate::etcd::bolt_writer::*;
    }

    pub mod etcd_file {
        pub use crate::etcd::file::*;
    }

    pub mod etcd_hash {
        pub use crate::etcd::hash::*;
    }

    pub mod etcd_import {
        pub use crate::etcd::import::*;
    }

    pub mod etcd_schema {
        pub use crate::etcd::schema::*;
    }

    pub mod foreign {
        pub use crate::etcd::foreign::*;
    }

    pub mod codec {
        pub use crate::payload::codec::*;
    }

    pub mod conf_change {
        pub use crate::payload::conf_change::*;
    }

    pub mod members {
        pub use crate::payload::members::*;
    }
}

/// [`writer::MappedWriter`] writes frames of at least this size with a system call. The log treats all frames alike.
pub const STAGED_BYTES: u64 = 64 << 10;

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

impl<M: Medium> Publish<M> {
    #[deprecated = "the writes always bypass the page cache"]
    #[must_use]
    pub fn uncached(self, _is_uncached: bool) -> Self {
        self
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
