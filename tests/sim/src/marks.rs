//! Coverage marks: states that few runs reach.
//!
//! A change of the code changes the run of a seed, and the timing of a scenario. So a test that exists for the sake of a state
//! asserts that its run still has the mark.

use crate::simulation::Simulation;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mark {
    /// A cluster that began with an older version has enabled the current format level.
    Upgrade,
    /// A member has finished an erasure, and its files were searched for erased values.
    Erasure,
    /// A member has refused a write because of the quota for its memory.
    FullMemory,
    /// A member has refused a write during its alarm NOSPACE.
    FullQuota,
    /// A member has refused a write because of the quota of a prefix.
    FullPrefix,
    /// A process has ended while a member was slow.
    CrashDuringSickness,
    /// The read of a value has ended after a snapshot from the leader had closed its file.
    LateRead,
    /// A candidate has lost its data, and then voted for another member in the same term.
    ForgottenCandidacy,
    /// A snapshot from the leader has taken the name of another file, from which the member reads values.
    ReplacedLayer,
    /// A snapshot from an earlier term has arrived while its sender leads again.
    OutdatedTransfer,
    /// A leader has given up a transfer, because its log no longer has the entries after the snapshot.
    AbandonedTransfer,
    /// All members of a cluster from etcd have taken over.
    Takeover,
    /// A leader in a trial has sent a checkpoint as its snapshot.
    SentCheckpoint,
    /// A member has begun a log that replaces a lost one.
    Rejoin,
    /// Two of three members have lost their disks.
    TwoLostDisks,
    /// A member has started with a log that it had replaced, and has learned that.
    OldDirectory,
    /// A member has rejected the call of a copy of another one.
    RejectedCopy,
    /// A founder without its disk has founded its cluster again.
    SecondCluster,
    /// A host has run with its disk from an earlier cluster.
    EarlierCluster,
}

impl Simulation {
    /// Records that the run has reached a state while faults happen. Unlike a note, this doesn't change the trace hash.
    pub(crate) fn mark(&mut self, mark: Mark) {
        if self.healed_at.is_none() {
            self.marks.insert(mark);
        }
    }
}
