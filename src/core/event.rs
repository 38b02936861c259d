//! The values in the inputs of a node, and in the effects that it asks the shell to perform. The shell is the program around the
//! node: `src/shell` in the server, and the simulator in tests.
//!
//! The types contain no socket, clock or executor, so the same node runs in both programs.

use std::rc::Rc;

use ringd_storage::ids::{EtcdIndex, MemberId, RaftIndex, Term};
use ringd_storage::log::format::SnapshotMarker;
use ringd_storage::payload::FormatLevel;

use crate::raft::message::{MessageType, PeerMessage};
use crate::v2::{Fired, PathWatcherId};
use crate::v3;

#[doc(hidden)]
pub use crate::compat::ProposalAnswer;
pub use crate::node::compat::{Effects, Input, Notice};
pub use crate::outcome::compat::{ProposalFailure, ProposalOutcome, ProposalResponse};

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
