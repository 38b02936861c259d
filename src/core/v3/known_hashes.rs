//! Remembers results of `HashKV` (`hash.rs`).
//!
//! A compaction changes the hash at its revision. Since version 3.5, etcd computes the old hash in each compaction and
//! returns it afterwards. That would read all values, so a member only remembers a hash that a client has requested before.
//! In a trial, it keeps the compacted versions until it has computed that hash, too.

use std::collections::VecDeque;

use ringd_storage::ids::Revision;

use super::holds::Hold;

/// Number of remembered hashes of compactions, as in etcd.
const COMPACTIONS_MAX: usize = 10;
/// Number of remembered hashes since the last compaction.
const RECENT_MAX: usize = 256;

/// The result of a hash computation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeySpaceHash {
    pub hash: u32,
    /// The newest revision at the start of the computation.
    pub revision: Revision,
    /// The revision of the hash.
    pub upto: Revision,
    /// The revision of the last compaction, or zero.
    pub compacted: Revision,
}

/// Hashes that were computed earlier, oldest first. Not part of the replicated state.
#[derive(Default)]
pub(super) struct KnownHashes {
    /// The results since the last compaction.
    recent: VecDeque<KeySpaceHash>,
    /// The hashes at the revisions of compactions, from before these compactions.
    of_compactions: VecDeque<KeySpaceHash>,
    /// The compactions whose hashes are still to be computed. Each holds the revision of the compaction before it.
    deferred: VecDeque<(Revision, Hold)>,
}

impl KnownHashes {
    /// The hash at the revision of a compaction, from before this compaction.
    pub(super) fn of_compaction(&self, revision: Revision) -> Option<KeySpaceHash> {
        self.of_compactions.iter().copied().find(|known| known.upto == revision)
    }

    pub(super) fn add(&mut self, hash: KeySpaceHash) {
        self.recent.retain(|known| known.upto != hash.upto);
        if self.recent.len() == RECENT_MAX {
            self.recent.pop_front();
        }
        self.recent.push_back(hash);
    }

    /// Keeps the hash at the revision of a new compaction, and forgets the other recent ones.
    pub(super) fn compact(&mut self, revision: Revision) {
        let known = self.recent.drain(..).find(|known| known.upto == revision);
        known.into_iter().for_each(|hash| self.add_of_compaction(hash));
    }

    pub(super) fn defer(&mut self, revision: Revision, hold: Hold) {
        self.deferred.push_back((revision, hold));
        if self.deferred.len() > COMPACTIONS_MAX {
            self.deferred.pop_front();
        }
    }

    /// The compactions whose hashes can still be computed, each with the revision of the compaction before it.
    pub(super) fn deferred(&self) -> impl Iterator<Item = (Revision, Revision)> {
        self.deferred.iter().filter(|(_, hold)| !hold.has_ended()).map(|(revision, hold)| (*revision, hold.revision))
    }

    pub(super) fn forget_deferred(&mut self) {
        self.deferred.clear();
    }

    /// Keeps a hash from before the last compaction, if it is a deferred one.
    pub(super) fn add_late(&mut self, hash: KeySpaceHash) {
        if self.deferred.iter().any(|(revision, hold)| (*revision, hold.revision) == (hash.upto, hash.compacted)) {
            self.add_of_compaction(hash);
        }
    }

    fn add_of_compaction(&mut self, hash: KeySpaceHash) {
        self.deferred.retain(|(revision, _)| *revision != hash.upto);
        self.of_compactions.insert(self.of_compactions.partition_point(|known| known.upto < hash.upto), hash);
        if self.of_compactions.len() > COMPACTIONS_MAX {
            self.of_compactions.pop_front();
        }
    }
}
