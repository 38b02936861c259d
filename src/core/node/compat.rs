//! The released inputs and effects, which can't grow, and the methods that take them. Their successors in `input.rs` and `effects.rs`
//! describe the fields and variants.

use std::mem::swap;
use std::time::Duration;

use bytes::Bytes;
use ringd_storage::ids::{MemberId, RaftIndex, Term, UnixNanos};
use ringd_storage::io::medium::Medium;
use ringd_storage::log::format::SnapshotMarker;
use ringd_storage::payload::Command;
use ringd_storage::payload::FormatLevel;
use ringd_storage::payload::erasure::ErasureReport;

use super::Node;
use super::snapshots::SnapshotKind;
use super::turn::MemberCore;
use crate::cluster::membership::MemberChange;
use crate::cluster::reconfig::OwnRemoval;
use crate::disk::log_manager::LogManager;
use crate::disk::repair::ValueMessage;
use crate::etcd::trial::{Program, Stage};
use crate::event::{
    ClientToken, ComparisonResult, ErasureTask, Install, LostValueConsequence, LostWatcher, ProposalResponse,
    SnapshotLimit, Standing, WatchEvent,
};
use crate::raft::entries::{Append, Entry, ReadyNumber};
use crate::raft::message::{MessageRejection, PeerMessage};
use crate::raft::replica::handover::Handover;
use crate::raft::replica::{ReadStates, Replica};
use crate::state::machine::Machine;
use crate::v3;
use crate::{effects, input};

/// What can happen to a node. An input only changes the state, and [`Node::poll`] returns the effects.
///
/// This type gets no new fields or variants. Its successor is `input::Input`, which is hidden because it may change.
#[derive(Debug)]
pub enum Input<'a> {
    Tick,
    TickDelayed { by: Duration },
    Peer(PeerMessage),
    PeerUnreachable { member: MemberId },
    PeerStanding { member: MemberId, standing: Standing },
    PeerCapacity { member: MemberId, bytes: u64 },
    SnapshotSent { to: MemberId, ok: bool },
    TransferLeadership,
    MoveLeader { token: ClientToken, to: MemberId },
    DiskStalled { for_ms: u64 },
    TailCutFileRemoved,
    Sender { client: Bytes },
    Propose { token: ClientToken, command: Command<'a> },
    Members { token: ClientToken, change: MemberChange },
    LinearRead { token: ClientToken },
    Persisted { upto: ReadyNumber },
    SnapshotUnreadable,
    SnapshotStored { index: RaftIndex },
    SnapshotAdopted { index: RaftIndex },
    Defragment { token: ClientToken },
    OldSnapshotsDeleted,
    FilesKept,
    SnapshotFailed,
    DiskSpace { can_expire: bool, needs_snapshot: bool, snapshot_limit: SnapshotLimit },
    Values { found: Vec<(v3::KeyValue, v3::KeyValue)> },
    ValueDamaged { kv: v3::KeyValue },
    ValueMessage(ValueMessage),
    Campaign,
    LaterHistoryKept { entry: RaftIndex },
    ErasureReported { entry: RaftIndex, report: ErasureReport },
    PeerProgram { member: MemberId, program: Program },
    RemovedByEtcd { member: MemberId },
    EtcdHashDiffers,
}

impl<'a> From<Input<'a>> for input::Input<'a> {
    fn from(input: Input<'a>) -> Self {
        match input {
            Input::Tick => Self::Tick,
            Input::TickDelayed { by } => Self::TickDelayed { by },
            Input::Peer(value) => Self::Peer(value),
            Input::PeerUnreachable { member } => Self::PeerUnreachable { member },
            Input::PeerStanding { member, standing } => Self::PeerStanding { member, standing },
            Input::PeerCapacity { member, bytes } => Self::PeerCapacity { member, bytes },
            Input::SnapshotSent { to, ok } => Self::SnapshotSent { to, ok },
            Input::TransferLeadership => Self::TransferLeadership,
            Input::MoveLeader { token, to } => Self::MoveLeader { token, to },
            Input::DiskStalled { for_ms } => Self::DiskStalled { for_ms },
            Input::TailCutFileRemoved => Self::TailCutFileRemoved,
            Input::Sender { client } => Self::Sender { client },
            Input::Propose { token, command } => Self::Propose { token, command: command.into() },
            Input::Members { token, change } => Self::Members { token, change },
            Input::LinearRead { token } => Self::LinearRead { token },
            Input::Persisted { upto } => Self::Persisted { upto },
            Input::SnapshotUnreadable => Self::SnapshotUnreadable,
            Input::SnapshotStored { index } => Self::SnapshotStored { index },
            Input::SnapshotAdopted { index } => Self::SnapshotAdopted { index },
            Input::Defragment { token } => Self::Defragment { token },
            Input::OldSnapshotsDeleted => Self::OldSnapshotsDeleted,
            Input::FilesKept => Self::FilesKept,
            Input::SnapshotFailed => Self::SnapshotFailed,
            Input::DiskSpace { can_expire, needs_snapshot, snapshot_limit } => {
                Self::DiskSpace { can_expire, needs_snapshot, snapshot_limit }
            }
            Input::Values { found } => Self::Values { found },
            Input::ValueDamaged { kv } => Self::ValueDamaged { kv },
            Input::ValueMessage(value) => Self::ValueMessage(value),
            Input::Campaign => Self::Campaign,
            Input::LaterHistoryKept { entry } => Self::LaterHistoryKept { entry },
            Input::ErasureReported { entry, report } => Self::ErasureReported { entry, report },
            Input::PeerProgram { member, program } => Self::PeerProgram { member, program },
            Input::RemovedByEtcd { member } => Self::RemovedByEtcd { member },
            Input::EtcdHashDiffers => Self::EtcdHashDiffers,
        }
    }
}

/// A change of the node's state for the operator's log, the metrics, and other parts of the process.
///
/// This type gets no new fields or variants. Its successor is `effects::Notice`, which is hidden because it may change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notice {
    BecameLeader { term: Term },
    LeaderChanged { leader: MemberId, term: Term },
    Published,
    ClusterVersion(String),
    FormatLevel(FormatLevel),
    MembershipChanged,
    LearnerPromoted,
    PermissionsChanged,
    Removed,
    CanStop,
    NotLeading,
    TransferringLeadership { to: MemberId, stalled_ms: u64 },
    TailCutFileObsolete,
    SnapshotInstalled { index: RaftIndex },
    ValueRestored { version: String, from: MemberId },
    MessageRefused { from: MemberId, why: MessageRejection },
    SnapshotStarted { index: RaftIndex },
    ValueLost { index: RaftIndex, version: String, consequence: LostValueConsequence },
    StatesCompared { index: RaftIndex, result: ComparisonResult },
    StateDiffers { index: RaftIndex },
    Erasure { entry: RaftIndex, task: ErasureTask },
    RootsSeparated,
    StageChanged(Stage),
    EtcdNotFollowed(String),
    SnapshotWithheld { member: MemberId },
}

/// Converts notices in both directions. Each variant in the list serves as a pattern and as an expression.
macro_rules! convert_notices {
    ($($variant:ident $(($value:ident))? $({ $($field:ident),* })?,)*) => {
        impl From<Notice> for effects::Notice {
            fn from(notice: Notice) -> Self {
                match notice {
                    $(Notice::$variant $(($value))? $({ $($field),* })? => Self::$variant $(($value))? $({ $($field),* })?,)*
                }
            }
        }

        impl Notice {
            fn from_current(notice: effects::Notice) -> Option<Self> {
                use effects::Notice as Current;
                Some(match notice {
                    $(Current::$variant $(($value))? $({ $($field),* })? => Self::$variant $(($value))? $({ $($field),* })?,)*
                    #[allow(unreachable_patterns, reason = "for later notices")]
                    _ => return None,
                })
            }
        }
    };
}

convert_notices! {
    BecameLeader { term },
    LeaderChanged { leader, term },
    Published,
    ClusterVersion(value),
    FormatLevel(value),
    MembershipChanged,
    LearnerPromoted,
    PermissionsChanged,
    Removed,
    CanStop,
    NotLeading,
    TransferringLeadership { to, stalled_ms },
    TailCutFileObsolete,
    SnapshotInstalled { index },
    ValueRestored { version, from },
    MessageRefused { from, why },
    SnapshotStarted { index },
    ValueLost { index, version, consequence },
    StatesCompared { index, result },
    StateDiffers { index },
    Erasure { entry, task },
    RootsSeparated,
    StageChanged(value),
    EtcdNotFollowed(value),
    SnapshotWithheld { member },
}

/// The effects of a turn, as returned by [`Node::poll`]. The shell sends `messages`, writes `appends` to the log, and then responds to
/// its clients.
///
/// This type gets no new fields or variants. Its successor is `effects::Effects`, which is hidden because it may change.
#[derive(Default)]
pub struct Effects {
    pub messages: Vec<PeerMessage>,
    pub appends: Vec<Append>,
    pub answers: Vec<ProposalResponse>,
    pub watch_events: Vec<WatchEvent>,
    pub reads_ready: Vec<ClientToken>,
    pub reads_failed: Vec<ClientToken>,
    pub notices: Vec<Notice>,
    pub snapshot_begun: bool,
    pub install: Option<Install>,
    pub adopted: Option<SnapshotMarker>,
    pub needed_values: Vec<v3::KeyValue>,
    pub value_requests: Vec<ValueMessage>,
    pub requested_values: Vec<(MemberId, v3::KeyValue)>,
    pub lost_watchers: Vec<LostWatcher>,
    pub fatal: Option<String>,
}

impl Effects {
    /// Removes all effects, and keeps the allocations for the next turn.
    pub fn clear(&mut self) {
        self.as_current(effects::Effects::clear);
    }

    /// Lends the content to `work`. Effects that this type lacks are dropped.
    pub(crate) fn as_current<T>(&mut self, work: impl FnOnce(&mut effects::Effects) -> T) -> T {
        let mut current = effects::Effects::default();
        self.swap_with(&mut current);
        let result = work(&mut current);
        self.swap_with(&mut current);
        result
    }

    fn swap_with(&mut self, current: &mut effects::Effects) {
        swap(&mut self.messages, &mut current.messages);
        swap(&mut self.appends, &mut current.appends);
        swap(&mut self.watch_events, &mut current.watch_events);
        swap(&mut self.reads_ready, &mut current.reads_ready);
        swap(&mut self.reads_failed, &mut current.reads_failed);
        swap(&mut self.snapshot_begun, &mut current.snapshot_begun);
        swap(&mut self.install, &mut current.install);
        swap(&mut self.adopted, &mut current.adopted);
        swap(&mut self.needed_values, &mut current.needed_values);
        swap(&mut self.value_requests, &mut current.value_requests);
        swap(&mut self.requested_values, &mut current.requested_values);
        swap(&mut self.lost_watchers, &mut current.lost_watchers);
        swap(&mut self.fatal, &mut current.fatal);

        let own = self.answers.drain(..).map(Into::into).collect();
        self.answers.extend(std::mem::replace(&mut current.answers, own).into_iter().map(Into::into));

        let own = self.notices.drain(..).map(Into::into).collect();
        let others = std::mem::replace(&mut current.notices, own);
        self.notices.extend(others.into_iter().filter_map(Notice::from_current));
    }
}

impl Node {
    /// Processes an input. Its effects are returned by the next [`Node::poll`].
    pub fn handle(&mut self, input: Input<'_>, now: UnixNanos) {
        self.handle_input(input.into(), now);
    }

    /// Processes everything that is due, and adds the effects that the shell has to perform.
    pub fn poll(&mut self, now: UnixNanos, effects: &mut Effects) {
        effects.as_current(|effects| self.poll_effects(now, effects));
    }

    /// Starts a full snapshot.
    ///
    /// # Panics
    /// Another snapshot is in progress.
    pub fn force_snapshot(&mut self, effects: &mut Effects) {
        effects.as_current(|effects| self.start_snapshot(SnapshotKind::Full, effects));
    }
}

impl<M: Medium> MemberCore<'_, M> {
    /// Tells the node what has happened on the disk, and polls it. After the effects' appends, [`Self::end_turn`] must follow.
    pub fn begin_turn(&mut self, effects: &mut Effects) {
        effects.as_current(|effects| self.start_turn(effects));
    }

    /// Tells the disk's managers about a turn. Returns whether requests that wait for space have to be checked again.
    #[must_use]
    pub fn end_turn(&mut self, effects: &Effects) -> bool {
        // `finish_turn` reads no other fields.
        let notices = effects.notices.iter().cloned().map(Into::into).collect();
        self.finish_turn(&effects::Effects { notices, adopted: effects.adopted, ..effects::Effects::default() })
    }
}

impl<M: Medium> LogManager<M> {
    /// The input for the node at the start of a turn.
    #[must_use]
    pub fn room(&self) -> Input<'static> {
        let input::Input::DiskSpace { can_expire, needs_snapshot, snapshot_limit, .. } = self.disk_space() else {
            unreachable!("`disk_space` returns no other input");
        };
        Input::DiskSpace { can_expire, needs_snapshot, snapshot_limit }
    }
}

impl Replica {
    /// Adds raft's messages and appends to `effects`, and passes committed entries to `apply` while `may_apply` is set. `apply`
    /// returns whether it accepts another entry.
    ///
    /// # Errors
    /// The error of `apply`. The node must stop, or apply no further entries.
    pub fn process_ready(
        &mut self,
        effects: &mut Effects,
        may_apply: bool,
        mut apply: impl FnMut(&mut Self, Entry, &mut Effects) -> Result<bool, String>,
    ) -> Result<ReadStates, String> {
        let apply = |replica: &mut Self, entry, current: &mut effects::Effects| {
            let mut released = Effects::default();
            released.swap_with(current);
            let result = apply(replica, entry, &mut released);
            released.swap_with(current);
            result
        };
        effects.as_current(|effects| self.drain_ready(effects, may_apply, apply))
    }
}

impl Handover {
    /// Starts and ends transfers of the leadership.
    pub fn advance(&mut self, replica: &mut Replica, tick: u64, election_ticks: u64, effects: &mut Effects) {
        effects.as_current(|effects| self.poll(replica, tick, election_ticks, effects));
    }
}

impl OwnRemoval {
    /// Adds the notices that are due. `ticks` are the current tick and the election timeout, and `voters` the other voters.
    pub fn advance(
        &mut self,
        is_removed: bool,
        ticks: (u64, u64),
        voters: impl Iterator<Item = MemberId>,
        notices: &mut Vec<Notice>,
    ) {
        let mut due = Vec::new();
        self.poll(is_removed, ticks, voters, &mut due);
        notices.extend(due.into_iter().filter_map(Notice::from_current));
    }
}

impl Machine {
    /// Continues the unfinished entry.
    pub fn resume(&mut self, effects: &mut Effects) {
        effects.as_current(|effects| self.resume_entry(effects));
    }

    /// Adds the notifications for watchers to `effects`.
    pub fn tell_watchers(&mut self, effects: &mut Effects) {
        effects.as_current(|effects| self.notify_watchers(effects));
    }
}
