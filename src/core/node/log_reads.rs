//! Reads of entries that are only in the WAL (`replica/backlog.rs`).
//!
//! The caller gets a [`LogRead`] after a turn, runs it on a thread that may block, and reports the result. It runs one read at a
//! time, which limits their memory.

use ringd_storage::ids::RaftIndex;
use ringd_storage::io::medium::Medium;
use ringd_storage::log::finder::EntryRead;

use super::turn::MemberCore;
use crate::raft::entries::{Entry, entry_from_record};
use crate::raft::replica::backlog::{NeededEntry, ReadFailure};

/// Work for a thread that may block.
#[derive(Debug)]
pub struct LogRead<M: Medium> {
    needed: NeededEntry,
    /// `None` if the segment with the entry is retired.
    read: Option<EntryRead<M>>,
}

#[derive(Debug)]
pub struct LogReadResult {
    needed: NeededEntry,
    entries: Result<Vec<Entry>, String>,
}

/// An entry in the WAL is damaged, or the disk has failed.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum UnreadableEntry {
    /// The member continues.
    #[error(
        "the entry at raft index {0} cannot be read from the write-ahead log, so followers that need it get a snapshot: {1}; \
         check the disk, and the data directory with `ringwal verify`"
    )]
    Applied(RaftIndex, String),
    /// The process must end.
    #[error(
        "the entry at raft index {0} cannot be applied, because it cannot be read from the write-ahead log: {1}; check the \
         disk. `ringwal verify` names the remedy if the data directory is damaged"
    )]
    Unapplied(RaftIndex, String),
}

impl<M: Medium> LogRead<M> {
    #[must_use]
    pub fn run(self) -> LogReadResult {
        let entries = match self.read {
            Some(read) => read.run(entry_from_record).map_err(|error| error.to_string()),
            None => Err("no segment contains it".to_owned()),
        };
        LogReadResult { needed: self.needed, entries }
    }
}

impl<M: Medium> MemberCore<'_, M> {
    /// Whether [`Self::next_log_read`] will return a read.
    #[must_use]
    pub fn has_log_read(&self) -> bool {
        self.needed_entry().is_some()
    }

    /// The next read, if there is one. [`Self::log_read_ended`] must follow.
    #[must_use]
    pub fn next_log_read(&self) -> Option<LogRead<M>> {
        let needed = self.needed_entry()?;
        let read = self.log.wal().read_entries(needed.index, self.node.shared.replica.last_in_wal_only());
        Some(LogRead { needed, read })
    }

    fn needed_entry(&self) -> Option<NeededEntry> {
        // Values can only leave the memory through a snapshot, and a replay is faster than snapshots. On a full disk, the snapshot
        // may never end.
        let awaits_snapshot = !self.node.start.is_published()
            && self.node.snapshots.is_outrun(&self.node.shared.machine)
            && self.node.memory() > self.files.policy().memory_max
            && !self.log.lacks_room();
        self.node.shared.replica.needed_entry(!awaits_snapshot)
    }

    /// Reports the result of a read. A turn must follow.
    ///
    /// # Errors
    /// The entry is still needed, and the disk doesn't supply it.
    pub fn log_read_ended(&mut self, LogReadResult { needed, entries }: LogReadResult) -> Result<(), UnreadableEntry> {
        let replica = &mut self.node.shared.replica;
        let reason = match entries.map(|entries| replica.entries_read(needed, entries)) {
            Ok(true) => return Ok(()),
            Ok(false) => "another entry is in its place".to_owned(),
            Err(reason) => reason,
        };

        let is_retired = self.log.wal().read_entries(needed.index, needed.index).is_none();
        match replica.read_failed(needed) {
            ReadFailure::ReplacedBySnapshot if !is_retired => Err(UnreadableEntry::Applied(needed.index, reason)),
            ReadFailure::Fatal => Err(UnreadableEntry::Unapplied(needed.index, reason)),
            ReadFailure::Harmless | ReadFailure::ReplacedBySnapshot => Ok(()),
        }
    }
}
