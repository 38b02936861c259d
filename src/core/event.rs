//! The inputs of a node, and the effects that it asks the shell to perform. The shell is the program around the node:
//! `src/shell` in the server, and the simulator in tests.
//!
//! The types contain no socket, clock or executor, so the same node runs in both programs.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use ringd_storage::ids::{EtcdIndex, MemberId, RaftIndex, Term};
use ringd_storage::log::format::SnapshotMarker;
use ringd_storage::payload::erasure::ErasureReport;
use ringd_storage::payload::{AlarmRecord, Command, FormatLevel};

use crate::cluster::membership::{MemberChange, MemberRejection};
use crate::disk::repair::ValueMessage;
use crate::etcd::trial::{Program, Stage};
use crate::raft::entries::{Append, ReadyNumber};
use crate::raft::message::{MessageRejection, MessageType, PeerMessage};
use crate::v2::auth::{V2AuthRejection, V2AuthResponse};
use crate::v2::{Event, Fired, PathWatcherId, StoreError};
use crate::v3;

#[doc(hidden)]
pub use crate::compat::ProposalAnswer;

/// Identifies a client's request. The core returns the token with the answer and never interprets it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ClientToken {
    /// The shell's slot for the connection.
    pub slot: u32,
    /// Distinguishes the connections that have used the slot one after the other.
    pub generation: u32,
    /// The number of the write or the linearizable read on its connection. Writes and reads are numbered separately.
    pub seq: u32,
}

/// The snapshots that the free disk space permits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SnapshotLimit {
    /// None. The free space is needed to merge the layers of the existing snapshots, which frees more space.
    NoSnapshot,
    /// Only an incremental snapshot, because a full one doesn't fit.
    IncrementalOnly,
    /// An incremental or a full snapshot.
    Any,
    /// Only a full snapshot. Further incremental layers would use up the space that a full snapshot needs.
    FullOnly,
}

/// Everything that can happen to a node. An input only changes the state, and [`crate::node::Node::poll`] returns the effects.
#[derive(Debug)]
pub enum Input<'a> {
    /// One heartbeat interval has passed.
    Tick,
    /// The time between the previous and the next [`Input::Tick`] exceeds the heartbeat interval by this duration, as measured
    /// by the monotonic clock. The node needs it to measure leases and TTLs.
    TickDelayed { by: Duration },
    /// A message from another member. Before a `MsgSnapshot` is passed to the node, the snapshot file must be verified,
    /// durable, and present in `snap/` under its final name.
    Peer(PeerMessage),
    /// Messages to this member can't be delivered. If this node is the leader, it determines the position of the follower again
    /// before it sends further entries.
    PeerUnreachable { member: MemberId },
    /// A connection to this member was established, and the member has sent the result of [`crate::node::Node::standing`] in
    /// the handshake.
    PeerStanding { member: MemberId, standing: Standing },
    /// This member has announced the result of [`crate::node::Node::capacity_for`].
    PeerCapacity { member: MemberId, bytes: u64 },
    /// The transfer of a snapshot that was offered by a `MsgSnapshot` in [`Effects::messages`] has ended.
    SnapshotSent {
        to: MemberId,
        /// Whether the follower has stored the file durably and has received the message.
        ok: bool,
    },
    /// The process is about to stop, so the node transfers its leadership to the voter with the longest log. The node reports
    /// the end with [`Notice::NotLeading`].
    TransferLeadership,
    /// A client requests that another voter becomes the leader. The request fails if that voter isn't the leader within
    /// an election timeout.
    MoveLeader { token: ClientToken, to: MemberId },
    /// A sync of the log has not completed for this time. Reported about once per heartbeat interval. A leader with a slow disk
    /// transfers its leadership if a follower has a faster one.
    DiskStalled { for_ms: u64 },
    /// The file `tail-cut` was removed durably, as requested by [`Notice::TailCutFileObsolete`]. The file marks a member that
    /// may have lost acknowledged entries. Without the file, the votes of this member aren't restricted.
    TailCutFileRemoved,
    /// The client that the log entry of the next [`Input::Propose`] records, in the format of
    /// `ringd_storage::payload::client`. Empty if no client is recorded. Has no effect on the result of the proposal.
    Sender { client: Bytes },
    /// A client's write. Each write receives one [`ProposalResponse`].
    Propose { token: ClientToken, command: Command<'a> },
    /// A client's membership change. Each change receives one [`ProposalResponse`].
    Members { token: ClientToken, change: MemberChange },
    /// A linearizable read. The token is returned in [`Effects::reads_ready`] when the local state is recent enough, or in
    /// [`Effects::reads_failed`].
    LinearRead { token: ClientToken },
    /// All appends up to this number are durable.
    Persisted { upto: ReadyNumber },
    /// The snapshot on which the next incremental one would be based can't be read. The node starts a full snapshot as soon as
    /// possible.
    SnapshotUnreadable,
    /// The snapshot from [`crate::node::Node::capture_step`] with this last entry is durable.
    SnapshotStored { index: RaftIndex },
    /// The marker from [`Effects::adopted`] is durable.
    SnapshotAdopted { index: RaftIndex },
    /// A client requests a full snapshot that replaces all older ones. Each request receives one [`ProposalResponse`].
    Defragment { token: ClientToken },
    /// The snapshots before the one of [`Input::Defragment`] were deleted.
    OldSnapshotsDeleted,
    /// The files of this member were kept for inspection, as far as possible, after [`Notice::StateDiffers`].
    FilesKept,
    /// The snapshot couldn't be written. The log keeps its entries, and the node starts another snapshot later.
    SnapshotFailed,
    /// The state of the disk that contains the log and the snapshots.
    DiskSpace {
        /// Whether the log has space for entries that expire keys and leases. The remaining space is reserved for
        /// clients' deletions, elections and membership changes. Also false for a short time while a new segment is
        /// prepared, when clients' writes have to wait, too.
        can_expire: bool,
        /// Whether space will soon run out and a snapshot would free some. The node starts one with a minimum of history.
        needs_snapshot: bool,
        snapshot_limit: SnapshotLimit,
    },
    /// Key versions that were read from their files, such as those in [`Effects::needed_values`]. Each pair contains the
    /// requested version, and the same version with its value.
    Values { found: Vec<(v3::KeyValue, v3::KeyValue)> },
    /// The value of this key version can't be read from its snapshot file. The node requests the value from other members.
    ValueDamaged { kv: v3::KeyValue },
    /// A message from another member about a damaged value.
    ValueMessage(ValueMessage),
    /// Start an election immediately instead of waiting for a timeout. The only voter of a cluster does that by itself.
    Campaign,
    /// [`ErasureTask::KeepLaterHistory`] has ended, with or without success.
    LaterHistoryKept { entry: RaftIndex },
    /// The result of [`ErasureTask::Report`].
    ErasureReported { entry: RaftIndex, report: ErasureReport },
    /// The program of this member has changed. Precedes the first message from etcd. [`Input::PeerStanding`] implies ringd.
    PeerProgram { member: MemberId, program: Program },
    /// This etcd member has refused a connection because this member was removed from the cluster.
    RemovedByEtcd { member: MemberId },
    /// The hash of this member's keys differs from that of an etcd member.
    EtcdHashDiffers,
}

pub enum ProposalOutcome {
    /// The result of a write to the v2 key space, which is the same on all members.
    V2(Result<Rc<Event>, StoreError>),
    /// The result of a change of the v2 API's users and roles, which is the same on all members.
    Auth(Result<V2AuthResponse, V2AuthRejection>),
    Members(Result<(), MemberRejection>),
    /// There is no result.
    Failed(ProposalFailure),
    /// The result of a write to the v3 key space, which is the same on all members.
    V3(Result<v3::Response, v3::Rejection>),
    /// The alarm that was activated or deactivated. `None` if an alarm to be deactivated was not active, or if the member of an
    /// alarm to be activated doesn't exist.
    Alarm(Option<AlarmRecord>),
    /// The requested member is the leader.
    LeaderMoved,
    /// The cluster version was set.
    ClusterVersion,
    /// The snapshot of [`Input::Defragment`] has replaced the older ones.
    Defragmented,
    /// The state no longer has the erased history, and the members remove it from their files.
    ErasureBegun,
}

/// A notification for a watcher.
pub enum WatchEvent {
    V2(Fired),
    /// The watcher has new events, which [`v3::Mvcc::read_watch`] returns.
    V3(v3::Woken),
}

impl WatchEvent {
    /// Whether two notifications share the same event in memory, possibly for different watchers.
    #[must_use]
    pub fn is_same(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::V2(one), Self::V2(other)) => Rc::ptr_eq(&one.event, &other.event),
            _ => false,
        }
    }

    /// Whether the notification contains its event and therefore counts towards the limit for undelivered events.
    pub const fn is_kept(&self) -> bool {
        matches!(self, Self::V2(_))
    }

    /// The approximate memory of the event in bytes.
    #[must_use]
    pub fn weight(&self) -> u64 {
        match self {
            Self::V2(fired) => fired.event.weight() as u64,
            // The key space contains the events of v3 watchers.
            Self::V3(_) => 0,
        }
    }
}

/// The reason why a proposal has no result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProposalFailure {
    /// No quorum has confirmed the proposal in time. It may still be applied later.
    Timeout,
    /// Nothing was proposed, because there is no leader or the leader accepts no more proposals. The client can try again.
    NotProposed,
    /// Nothing was proposed, because a member can't read the command. The text for the client names this member and the remedy.
    Unsupported(Rc<str>),
    /// The request needs a damaged value. The text for the client names the key, and says whether the write has had an effect.
    DamagedValue(Rc<str>),
    /// The requested snapshot wasn't written. The text for the client names the cause.
    NoSnapshot(&'static str),
}

pub struct ProposalResponse {
    pub token: ClientToken,
    pub outcome: ProposalOutcome,
}

impl ProposalResponse {
    pub(super) const fn failed(token: ClientToken, failure: ProposalFailure) -> Self {
        Self { token, outcome: ProposalOutcome::Failed(failure) }
    }
}

/// The report about its log that a member sends to another member in the handshake of a connection.
///
/// A leader finds out which followers have lost a part of their logs. A member that may have lost acknowledged entries needs
/// the reports to decide when it may vote ([`crate::raft::vote_guard`]).
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct Standing {
    /// The last entry of the log. A removed member reports its last applied entry instead, because it can't be elected and
    /// later entries may never have been committed.
    pub last_index: RaftIndex,
    /// The term of that entry.
    pub last_term: Term,
    /// The member's current term, in which the member may have requested votes. Early versions don't report it.
    pub term: Option<Term>,
    /// Whether the log contains more than the initial entries of a cluster.
    pub past_bootstrap: bool,
    /// The result of [`crate::node::Node::known_voters`]. Empty if the member doesn't know any yet.
    pub voters: Vec<MemberId>,
    /// Whether the sender knows the name of the receiver, which has therefore run before. If the receiver then has only the
    /// initial log of a cluster, the receiver has lost its disk, and its votes stay restricted.
    pub knows_you: bool,
    /// Whether the receiver of the report was removed from the cluster. The receiver must stop.
    pub removed_you: bool,
    /// The highest format level that the member supports. Members below level 3 don't announce it.
    pub format_level: Option<FormatLevel>,
}

/// A snapshot from the leader that replaces the state of this node.
///
/// When the node requests the installation, the snapshot file is durable, and so is the frame in the log that contains the
/// snapshot's marker and the hard state. If the process ends before that frame is durable, the next start recovers the old
/// state, and otherwise the new one.
///
/// The shell reads the file in slices between turns. It passes each item to [`crate::node::Node::install_item`] and then calls
/// [`crate::node::Node::install_done`]. Until then, the old state answers reads, and new entries are logged and acknowledged
/// but not applied. A newer `Install` replaces one in progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Install {
    /// The last entry in the snapshot.
    pub index: RaftIndex,
    /// The term of that entry.
    pub term: Term,
}

impl Install {
    /// The snapshot that a `MsgSnapshot` offers. The file is transferred separately. `None` for other messages.
    #[must_use]
    pub fn offered_by(message: &PeerMessage) -> Option<Self> {
        if message.get_msg_type() != MessageType::MsgSnapshot {
            return None;
        }
        let meta = message.get_snapshot().get_metadata();
        Some(Self { index: RaftIndex::new(meta.index), term: Term::new(meta.term) })
    }
}

/// A watcher of the v2 key space that was removed because an installed snapshot doesn't contain all of its events. The
/// response of its client ends as for a slow watcher. If the client continues with its last index, it receives etcd's
/// error 401, unless the event history in the snapshot contains that index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LostWatcher {
    /// The token that was passed when the watcher was registered.
    pub token: u64,
    pub watcher: PathWatcherId,
}

/// A change of the node's state for the operator's log, the metrics, and other parts of the process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notice {
    /// This node has become the leader.
    BecameLeader { term: Term },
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
    /// A learner was promoted at a client's request.
    LearnerPromoted,
    /// Permissions in the v3 key space have changed, so watchers have to be checked again.
    PermissionsChanged,
    /// This member was removed from the cluster. It must stop serving clients, but continue to serve raft messages until
    /// [`Notice::CanStop`].
    Removed,
    /// The remaining members no longer need this removed member. The process can end.
    CanStop,
    /// The process can stop after [`Input::TransferLeadership`]: this node is not the leader, there is no other voter, or the
    /// transfer has taken longer than an election timeout.
    NotLeading,
    /// This leader transfers its leadership because a sync has lasted for `stalled_ms`.
    TransferringLeadership { to: MemberId, stalled_ms: u64 },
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

/// The part of the shell in an erasure of the history. Recovery doesn't depend on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErasureTask {
    /// The log up to this entry is about to be deleted. The shell copies the part that isn't erased, and reports
    /// [`Input::LaterHistoryKept`].
    KeepLaterHistory { until: RaftIndex },
    /// The log and the snapshots are free of the erased history. The shell looks for other copies, and reports
    /// [`Input::ErasureReported`].
    Report,
}

/// What a node does with an entry that needs a value which neither its disk nor another member supplies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LostValueConsequence {
    /// The entry is applied without the value.
    Applied,
    /// The entry has no effect.
    Skipped,
    /// The node applies no further entries, doesn't lead, and requests a snapshot.
    Blocked,
}

/// The result of a comparison of the members' states.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ComparisonResult {
    /// A majority of the voters has reported the same hash, and no member another one.
    Equal,
    /// These members differ from the majority of the voters.
    Minority(Vec<MemberId>),
    /// Voters differ, and no hash has a majority. The leader raises the alarm CORRUPT.
    NoMajority,
    /// Too few members have reported a hash.
    Incomplete,
}

/// The metadata of a snapshot that a node has captured.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotSummary {
    /// The last entry in the snapshot.
    pub index: RaftIndex,
    /// The term of that entry.
    pub term: Term,
    pub voters: Vec<MemberId>,
    pub learners: Vec<MemberId>,
    /// The index of the v2 key space.
    pub etcd_index: EtcdIndex,
    /// The snapshot on which this one is based if it is incremental.
    pub base: Option<SnapshotMarker>,
}

/// The effects of a turn, as returned by [`crate::node::Node::poll`]. The shell performs them in this order:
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
