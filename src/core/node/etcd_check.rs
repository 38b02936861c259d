//! When a member in a trial compares its keys with those of etcd, and when it may write a checkpoint.
//!
//! A checkpoint replaces etcd's database. Its state is therefore frozen first, and written only with [`Evidence`].

use ringd_storage::ids::{MemberId, RaftIndex, UnixNanos};

use super::Node;
use super::takeover::RoundResult;
use crate::etcd::checkpoint::{self, Checkpoint};
use crate::etcd::hash_check::{EtcdHash, HashCheck, Occasion, Verdict, Witnesses};
use crate::etcd::trial::Program;
use crate::input::Input;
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
    /// Whether the comparison is needed even without the checkpoint.
    is_due: bool,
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
        let is_due = earlier.is_due(occasion) || is_learner_due(node);
        let checkpoint = if is_long && !node.differs_from_etcd() { node.begin_checkpoint() } else { None };
        (checkpoint.is_some() || is_due).then_some(Self { occasion, checkpoint, is_due, is_equal: false })
    }

    /// The evidence that is still missing and can be obtained. `has_etcd` tells whether an etcd member is connected.
    #[doc(hidden)]
    pub fn missing(&mut self, earlier: &HashCheck, has_etcd: bool, now: UnixNanos) -> Option<Evidence> {
        if !has_etcd {
            return self.checkpoint.is_some().then_some(Evidence::Round);
        }
        self.is_equal = !self.is_due && earlier.has_stored_evidence(now);
        (!self.is_equal).then_some(Evidence::Scan)
    }

    /// Whether a round replaces a scan that has had no result. A learner that can't keep up must not let etcd's log fill the disk.
    #[doc(hidden)]
    pub fn falls_back(&self, node: &Node, earlier: &HashCheck) -> bool {
        self.checkpoint.is_some() && earlier.mismatches() == 0 && count_etcd(node, true) == 0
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
        self.judge_among(earlier, etcd, own, Witnesses::Voters(etcd_members))
    }

    /// Like [`Self::judge`], for members of either role.
    #[doc(hidden)]
    pub fn judge_among(
        &mut self,
        earlier: &mut HashCheck,
        etcd: EtcdHash,
        own: KeySpaceHash,
        witnesses: Witnesses,
    ) -> Verdict {
        let verdict = earlier.judge_among(self.occasion, etcd, own, witnesses);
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

impl Witnesses {
    /// The etcd members with the role of `member`.
    #[must_use]
    pub fn like(node: &Node, member: MemberId) -> Self {
        if node.is_voter(member) {
            Self::Voters(count_etcd(node, true))
        } else {
            Self::Learners(count_etcd(node, false))
        }
    }

    /// What the node has to learn after [`Verdict::Differs`].
    #[must_use]
    pub const fn difference(self) -> Input<'static> {
        match self {
            Self::Voters(_) => Input::EtcdHashDiffers,
            Self::Learners(_) => Input::EtcdLearnerDiffers,
        }
    }
}

/// The number of connected voters or learners that run etcd.
fn count_etcd(node: &Node, are_voters: bool) -> usize {
    let ids = node.members().iter().map(|member| member.id);
    ids.filter(|id| node.program_of(*id) == Program::Etcd && node.is_voter(*id) == are_voters).count()
}

/// Whether the last comparison is old, and a learner can repeat it. The scan of a learner delays no client.
fn is_learner_due(node: &Node) -> bool {
    // Usually, the comparison for a checkpoint comes first.
    let interval = 2 * checkpoint::age_max(node.state_bytes()).as_secs();
    count_etcd(node, false) > 0 && node.equal_to_etcd_at().is_none_or(|at| at.plus_seconds(interval) <= node.shared.now)
}
