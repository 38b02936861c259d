//! What the shell tells a node.

use std::time::Duration;

use bytes::Bytes;
use ringd_storage::etcd::notes::EtcdRelease;
use ringd_storage::ids::{LeaseId, MemberId, RaftIndex, UnixNanos};
use ringd_storage::log::rejoin_notes::Generations;
use ringd_storage::payload::command::Command;
use ringd_storage::payload::erasure::ErasureReport;

use crate::cluster::membership::MemberChange;
use crate::disk::repair::ValueMessage;
use crate::etcd::checks::Checks;
use crate::etcd::trial::Program;
use crate::event::{ClientToken, SnapshotLimit, Standing};
use crate::raft::delays::report::Report;
use crate::raft::entries::ReadyNumber;
use crate::raft::message::PeerMessage;
use crate::v3;
#[cfg(doc)]
use crate::{
    effects::{Effects, Notice},
    event::ErasureTask,
    outcome::ProposalResponse,
};

/// Everything that can happen to a node. An input only changes the state, and [`crate::node::Node::poll_effects`] returns the effects.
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
    /// This member has no stream to this node, and an attempt to connect to it has failed.
    PeerGone { member: MemberId },
    /// A connection to this member was established, and the member has sent the result of [`crate::node::Node::standing`] in
    /// the handshake.
    PeerStanding { member: MemberId, standing: Standing },
    /// Like [`Input::PeerStanding`], but the report must not end a restriction of this node's votes.
    PeerConnected { member: MemberId, standing: Standing },
    /// The result of [`crate::node::Node::new_generations`]. The shell closes the streams from these members, and sends the generations
    /// on all its streams before any further message.
    Generations(Generations),
    /// The result of [`crate::node::Node::unstored_generations`] is durable.
    GenerationsStored(Generations),
    /// This member has announced the result of [`crate::node::Node::capacity_for`].
    PeerCapacity { member: MemberId, bytes: u64 },
    /// These members haven't answered for a few seconds. Precedes each [`Input::Tick`].
    PeersAbsent { members: Vec<MemberId> },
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
    /// A sync of the log has not completed for this time. Reported about once per heartbeat interval.
    DiskStalled { for_ms: u64 },
    /// The event loop has sent the probes this much later than planned.
    ProbesSent { late: Duration },
    /// This member has answered a probe, which has waited behind this node's earlier messages.
    ProbeAnswered { member: MemberId, round_trip: Duration },
    /// This member has sent the result of [`crate::node::Node::report_for`].
    PeerReport { member: MemberId, report: Box<Report> },
    /// The file `tail-cut` was removed durably, as requested by [`Notice::TailCutFileObsolete`]. The file marks a member that
    /// may have lost acknowledged entries. Without the file, the votes of this member aren't restricted.
    TailCutFileRemoved,
    /// The client that the log entry of the next [`Input::Propose`] records, in the format of
    /// `ringd_storage::payload::client`. Empty if no client is recorded. Has no effect on the result of the proposal.
    Sender { client: Bytes },
    /// A client's write. Each write receives one [`ProposalResponse`].
    Propose { token: ClientToken, command: Command<'a> },
    /// The client of a write or a membership change waits until this [`Input::Uptime`], which is zero if the client has left. From then on,
    /// the request isn't sent to a leader. It still receives its response.
    Deadline { token: ClientToken, at: Duration },
    /// The monotonic clock. Precedes each turn.
    Uptime(Duration),
    /// A client's membership change. Each change receives one [`ProposalResponse`].
    Members { token: ClientToken, change: MemberChange },
    /// A linearizable read. The token is returned in [`Effects::reads_ready`] when the local state is recent enough, or in
    /// [`Effects::reads_failed`].
    LinearRead { token: ClientToken },
    /// Asks the leader for the remaining seconds of a lease. The answer has the form of that to a renewal.
    TimeToLive { token: ClientToken, id: LeaseId },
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
    /// The hash of this member's keys differs from that of an etcd voter.
    EtcdHashDiffers,
    /// Like [`Input::EtcdHashDiffers`], for a learner.
    EtcdLearnerDiffers,
    /// The hash of this member's keys was equal to that of an etcd member at this time.
    EtcdHashEqual(UnixNanos),
    /// The lowest release among the etcd members, when there last were any.
    EtcdRelease(Option<EtcdRelease>),
    /// Proposes a round of checks, if that is possible now. With a `request`, the takeover follows if all other checks pass, and
    /// the entry records `client`.
    RunChecks { request: Option<Checks>, client: Bytes },
}
