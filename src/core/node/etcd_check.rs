//! When a member in a trial compares its keys with those of etcd, and when it may write a checkpoint.
//!
//! A checkpoint replaces etcd's database. Its state is therefore frozen before the comparison, and written only after an equal hash.

use ringd_storage::ids::RaftIndex;

use super::Node;
use crate::etcd::checkpoint::{self, Checkpoint};
use crate::etcd::hash_check::{EtcdHash, HashCheck, Occasion, Verdict};
use crate::v3::KeySpaceHash;

/// The log in etcd's directory, since its last checkpoint.
#[derive(Clone, Copy, Debug)]
pub struct EtcdLog {
    pub snapshot_index: RaftIndex,
    pub bytes: u64,
    /// `--snapshot-count`.
    pub entries_max: u64,
}

/// One comparison with etcd, and the checkpoint that waits for it. [`EtcdCheck::end`] must follow.
pub struct EtcdCheck {
    occasion: Occasion,
    checkpoint: Option<Checkpoint>,
    is_equal: bool,
}

impl EtcdCheck {
    /// Begins a comparison if one is due. `log` is `None` if etcd's directory is no longer kept up to date.
    pub fn begin(node: &mut Node, earlier: &HashCheck, log: Option<EtcdLog>) -> Option<Self> {
        let is_long = log.is_some_and(|log| {
            let entries = node.applied().steps_since(log.snapshot_index);
            checkpoint::is_due(entries, log.bytes, log.entries_max, node.state_bytes())
        });

        let occasion = node.hash_occasion();
        let checkpoint = if is_long { node.begin_checkpoint() } else { None };
        (checkpoint.is_some() || earlier.is_due(occasion)).then_some(Self { occasion, checkpoint, is_equal: false })
    }

    /// See [`HashCheck::judge`].
    pub fn judge(
        &mut self,
        earlier: &mut HashCheck,
        etcd: EtcdHash,
        own: KeySpaceHash,
        etcd_members: usize,
    ) -> Verdict {
        let verdict = earlier.judge(self.occasion, etcd, own, etcd_members);
        self.is_equal = verdict == Verdict::Equal;
        verdict
    }

    /// Returns the checkpoint to write, if one is due and the hashes were equal.
    pub fn end(self, node: &mut Node) -> Option<Checkpoint> {
        if self.is_equal {
            return self.checkpoint;
        }
        self.checkpoint?.end(node.store_mut());
        None
    }
}
