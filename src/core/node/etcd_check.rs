//! When a member in a trial compares its keys with those of etcd, and when it may write a checkpoint.
//!
//! A checkpoint replaces etcd's database. Its state is therefore frozen first, and written only with [`Evidence`].

use ringd_storage::ids::{RaftIndex, UnixNanos};

use super::Node;
use super::takeover::RoundResult;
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

/// What shows that the state is right.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Evidence {
    /// The hash of all keys, from an etcd member.
    Scan,
    /// A round of checks among the ringd members.
    Round,
}

impl EtcdCheck {
    /// Begins a comparison if one is due. `log` is `None` if etcd's directory is no longer kept up to date.
    pub fn begin(node: &mut Node, earlier: &HashCheck, log: Option<EtcdLog>) -> Option<Self> {
        Self::begin_for(node, earlier, log, false)
    }

    /// Like [`Self::begin`]. With `is_wanted`, a checkpoint is due even if the log is short.
    #[doc(hidden)]
    pub fn begin_for(node: &mut Node, earlier: &HashCheck, log: Option<EtcdLog>, is_wanted: bool) -> Option<Self> {
        let is_long = log.is_some_and(|log| {
            let entries = node.applied().steps_since(log.snapshot_index);
            is_wanted || checkpoint::is_due(entries, log.bytes, log.entries_max, node.state_bytes())
        });

        let occasion = node.hash_occasion();
        let checkpoint = if is_long { node.begin_checkpoint() } else { None };
        (checkpoint.is_some() || earlier.is_due(occasion)).then_some(Self { occasion, checkpoint, is_equal: false })
    }

    /// The evidence that is still missing and can be obtained. `has_etcd` tells whether an etcd member is connected.
    #[doc(hidden)]
    pub fn missing(&mut self, earlier: &HashCheck, has_etcd: bool, now: UnixNanos) -> Option<Evidence> {
        if !has_etcd {
            return self.checkpoint.is_some().then_some(Evidence::Round);
        }
        self.is_equal = !earlier.is_due(self.occasion) && earlier.has_stored_evidence(now);
        (!self.is_equal).then_some(Evidence::Scan)
    }

    /// Judges a round that has begun after this comparison, and returns whether it confirms the state. After an undecided mismatch
    /// with etcd, that needs all voters, because the others may have the same fault.
    #[doc(hidden)]
    pub fn judge_round(&mut self, earlier: &HashCheck, round: &RoundResult, has_etcd: bool) -> bool {
        let (agreeing, voters) = round.agreement;
        self.is_equal = !has_etcd && if earlier.mismatches() > 0 { agreeing == voters } else { 2 * agreeing > voters };
        self.is_equal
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
