//! What a node asks the shell to do.

use std::time::Duration;

use bytes::Bytes;
use ringd_storage::ids::{MemberId, RaftIndex, Revision, Term};
use ringd_storage::log::format::SnapshotMarker;
use ringd_storage::payload::{FormatLevel, ProposalId};

use crate::cluster::membership::MemberChange;
use crate::disk::repair::ValueMessage;
use crate::etcd::trial::Stage;
use crate::event::{
    ClientToken, ComparisonResult, ErasureTask, Install, LostValueConsequence, LostWatcher, WatchEvent,
};
#[cfg(doc)]
use crate::input::Input;
use crate::outcome::ProposalResponse;
use crate::raft::causes::{Departure, ElectionCause};
use crate::raft::delays::MemberDelay;
use crate::raft::entries::Append;
use crate::raft::message::{MessageRejection, PeerMessage};
use crate::v3;

/// The effects of a turn, as returned by [`crate::node::Node::poll_effects`]. The shell performs them in this order:
///
/// 1. It sends `messages` immediately, so that the disks of the followers work at the same time as its own (raft thesis,
///    section 10.2.1). A `MsgSnapshot` contains no data. The shell sends the snapshot's file from `snap/` and reports
///    [`Input::SnapshotSent`].
/// 2. It writes `appends` to the log, in order. After a sync of those with [`Append::must_sync`], it reports
///    [`Input::Persisted`].
/// 3. It sends `answers`, `watch_events` and the answers to `reads_ready` to the clients. Their content is durable on a quorum.
#[derive(Default)]
pub struct Effects {
    pub messages: Vec<PeerMessage>,
    pub appends: Vec<Append>,
    pub answers: Vec<ProposalResponse>,
    pub watch_events: Vec<WatchEvent>,
    /// Linearizable reads that the local state can answer now.
    pub reads_ready: Vec<ClientToken>,
    /// Linearizable reads that no quorum has confirmed in time.
    pub reads_failed: Vec<ClientToken>,
    pub notices: Vec<Notice>,
    /// The node has started a snapshot. The shell calls [`crate::node::Node::capture_step`] until it returns the summary.
    pub snapshot_begun: bool,
    pub install: Option<Install>,
    /// A snapshot that this node has requested from the leader, and whose entries its log contains, too. The log stays as it is,
    /// and gets the marker of the snapshot. The shell reports [`Input::SnapshotAdopted`].
    pub adopted: Option<SnapshotMarker>,
    /// Key versions whose values are in a snapshot file and decide about the result of an entry. The shell reads the values and
    /// reports [`Input::Values`] or [`Input::ValueDamaged`]. No further entries are applied until then.
    pub needed_values: Vec<v3::KeyValue>,
    /// Requests to other members for values that are damaged on the disk of this member.
    pub value_requests: Vec<ValueMessage>,
    /// Key versions that another member has requested, because their values are damaged on its disk. The shell reads and sends
    /// the values.
    pub requested_values: Vec<(MemberId, v3::KeyValue)>,
    pub lost_watchers: Vec<LostWatcher>,
    /// The node can't continue. The process must end with this message.
    pub fatal: Option<String>,
}

impl Effects {
    /// Removes all effects, and keeps the allocations for the next turn.
    pub fn clear(&mut self) {
        self.messages.clear();
        self.appends.clear();
        self.answers.clear();
        self.watch_events.clear();
        self.reads_ready.clear();
        self.reads_failed.clear();
        self.notices.clear();
        self.snapshot_begun = false;
        self.install = None;
        self.adopted = None;
        self.needed_values.clear();
        self.value_requests.clear();
        self.requested_values.clear();
        self.lost_watchers.clear();
        self.fatal = None;
    }
}

/// Why a member moves its clients to the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unavailability {
    /// The member is isolated, or the cluster has no quorum.
    NoLeader,
    /// Other members serve, and this one would let requests time out.
    Stalled,
    /// Other members serve, and this one needs seconds for a request.
    Slow,
}

impl Unavailability {
    /// Whether other members are known to serve.
    #[must_use]
    pub const fn is_lagging(self) -> bool {
        matches!(self, Self::Stalled | Self::Slow)
    }

    /// Whether requests that need the quorum can only succeed after a recovery.
    #[must_use]
    pub const fn is_stuck(self) -> bool {
        matches!(self, Self::NoLeader | Self::Stalled)
    }
}

/// A change of the node's state for the operator's log, the metrics, and other parts of the process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notice {
    /// This node has become the leader.
    BecameLeader { term: Term },
    /// This node asks for votes.
    Campaigning(ElectionCause),
    /// This leader begins a transfer `to` another member, or has left without a successor.
    Departing { why: Departure, to: Option<MemberId> },
    /// There is a new leader, or the leader is unknown (identifier zero).
    LeaderChanged { leader: MemberId, term: Term },
    /// The cluster knows the current name and client URLs of this member, and this member has applied all entries that
    /// were acknowledged before its start. This member can serve clients.
    Published,
    /// The cluster version was set. Contains the stored text for [`crate::cluster::cluster_version::read`].
    ClusterVersion(String),
    /// All members support this format level, and the log records it.
    FormatLevel(FormatLevel),
    /// Members were added, updated, promoted or removed.
    MembershipChanged,
    /// An entry with this `data` has changed users, roles, alarms or peer URLs, or has compacted the keys. `client` is its context.
    /// Entries from before [`Notice::Published`] aren't reported, because they are old or were reported by other members.
    Changed { index: RaftIndex, data: Bytes, client: Bytes },
    /// The same for an entry that changes raft's configuration. It has no room for the `client`, which only the member of the
    /// `proposal` knows. The leader promotes a new member without a proposal.
    MemberChanged { index: RaftIndex, change: MemberChange, proposal: Option<ProposalId>, client: Bytes },
    /// A learner was promoted at a client's request.
    LearnerPromoted,
    /// Permissions in the v3 key space have changed, so watchers have to be checked again.
    PermissionsChanged,
    /// This member was removed from the cluster. It must stop serving clients, but continue to serve raft messages until
    /// [`Notice::CanStop`].
    Removed,
    /// The remaining members no longer need this removed member. The process can end.
    CanStop,
    /// The process can stop after [`Input::TransferLeadership`]: this node didn't lead or knows its successor, there is no other
    /// voter, or the transfer has taken longer than an election timeout.
    NotLeading,
    /// This leader transfers its leadership because its writes take `stalled_ms`.
    TransferringLeadership { to: MemberId, stalled_ms: u64 },
    /// A member, which may be this one, has been slow for a while.
    MemberSlow(MemberDelay),
    /// The same for a follower that reports no cause.
    AcknowledgesLate { member: MemberId, after: Duration },
    /// Follows one of these two notices.
    MemberRecovered { member: MemberId },
    /// The result of [`crate::node::Node::unavailability`] has changed.
    AvailabilityChanged(Option<Unavailability>),
    /// This member can't harm the cluster with its vote anymore. The shell removes the file `tail-cut` durably and reports
    /// [`Input::TailCutFileRemoved`].
    TailCutFileObsolete,
    /// A snapshot from the leader has replaced the state. Older snapshots and log segments can be deleted.
    SnapshotInstalled { index: RaftIndex },
    /// Another member has sent the value of a key version that is damaged on the disk of this member. `version` is the result
    /// of [`v3::KeyValue::name`].
    ValueRestored { version: String, from: MemberId },
    /// A message was rejected that no correct member sends. Reported at a limited rate.
    MessageRefused { from: MemberId, why: MessageRejection },
    /// This member has dropped forwarded proposals that their members can't repeat. Reported at a limited rate.
    ProposalsDropped { count: usize },
    /// This leader has proposed the regular compaction of its retention.
    AutoCompaction { revision: Revision },
    /// The node has started a snapshot that ends with this entry.
    SnapshotStarted { index: RaftIndex },
    /// The entry with this index needs the damaged value of `version`, which is the result of [`v3::KeyValue::name`].
    ValueLost { index: RaftIndex, version: String, consequence: LostValueConsequence },
    /// The members have compared their states after the entry with this index.
    StatesCompared { index: RaftIndex, result: ComparisonResult },
    /// The state of this member after the entry with this index differs from that of the majority. The member must serve no
    /// clients until [`Notice::SnapshotInstalled`]. The shell keeps the member's files and reports [`Input::FilesKept`].
    StateDiffers { index: RaftIndex },
    /// The erasure that this entry has begun waits for the shell.
    Erasure { entry: RaftIndex, task: ErasureTask },
    /// The users root of both APIs were one account, but only one of them has got a new password.
    RootsSeparated,
    /// The result of [`crate::node::Node::stage`] has changed.
    StageChanged(Stage),
    /// An entry has had an effect in etcd that it can't have in ringd, for this reason.
    EtcdNotFollowed(String),
    /// This leader can't update a member, because it sends no snapshots in a trial. Reported once per term.
    SnapshotWithheld { member: MemberId },
}
