//! The settings of a node, and the recovered state with which it starts.

use std::time::Duration;

use ringd_storage::ids::{ClusterId, MemberId, RaftIndex, Term, UnixNanos};
use ringd_storage::io::medium::Medium;
use ringd_storage::log::record::EntryRef;
use ringd_storage::log::recover::{Recovered, Selection};
use ringd_storage::payload::FormatLevel;
use ringd_storage::payload::command::{Command, Proposal};

use super::snapshots::SnapshotPolicy;
use crate::cluster::logged_members::affects_members;
use crate::cluster::silence::probe_period;
use crate::raft::delays::meter::Timing;
use crate::raft::entries::entry_from_record;
use crate::raft::raft_log::RaftLog;
use crate::state::install::State;
use crate::v2::StoreOptions;

#[derive(Clone, Debug)]
pub struct NodeConfig {
    pub id: MemberId,
    pub cluster: ClusterId,
    pub name: String,
    /// The URLs that the member announces to clients.
    pub client_urls: Vec<String>,
    /// The URLs that the member announces to other members.
    pub peer_urls: Vec<String>,
    /// Whether `peer_urls` replace the URLs in the log if this is the only member. Set if `--initial-advertise-peer-urls` is
    /// given with `--force-new-cluster`, or at the first start after `snapshot restore`.
    pub replace_peer_urls: bool,
    /// The election timeout as a number of heartbeat intervals.
    pub election_ticks: usize,
    /// The heartbeat interval, which is the time between two [`Input::Tick`](crate::input::Input::Tick).
    pub heartbeat: Duration,
    /// Number of heartbeat intervals after which writes and linearizable reads fail (etcd: 5 s + 2 election timeouts).
    pub request_timeout_ticks: u64,
    pub snapshots: SnapshotPolicy,
    /// Maximum size in the log of proposals that wait for a leader. They are appended in one turn, which has room for a segment
    /// at most, so the limit is half a segment.
    pub queued_bytes: u64,
    /// Whether to reject membership changes that leave too few started members (`--strict-reconfig-check`).
    pub strict_reconfig_check: bool,
    /// Maximum number of learners that stay learners until a client requests their promotion. Each one costs the leader as much
    /// as a voter.
    pub learners_max: u64,
    /// The cluster version that this member supports.
    pub cluster_version: &'static str,
    /// The format level that this member supports: [`FormatLevel::CURRENT`], or a lower one in tests of upgrades.
    pub format_level: FormatLevel,
    /// Replaces the random source of raft.
    pub seed: u64,
}

/// The recovered state of a node.
pub struct NodeStart {
    /// The log after the snapshot.
    pub log: RaftLog,
    /// The last entry in the snapshot, or zero.
    pub applied: RaftIndex,
    /// The term of that entry.
    pub applied_term: Term,
    /// The state in the snapshot.
    pub state: State,
    /// The options for the v2 key spaces in snapshots from a leader.
    pub store_options: StoreOptions,
    /// The time of the start.
    pub now: UnixNanos,
    /// Whether this member may have lost acknowledged entries, because the tail of its log was damaged, or because its
    /// directory was empty and the cluster may have existed before. Its votes are then restricted until
    /// [`Input::TailCutFileRemoved`](crate::input::Input::TailCutFileRemoved).
    pub may_have_forgotten: bool,
}

/// Whether a node has to know an entry before it applies the entry.
fn is_needed_at_start(entry: EntryRef<'_>) -> bool {
    affects_members(entry)
        || matches!(
            Proposal::decode(entry.data),
            Ok(Proposal { command: Command::Takeover | Command::HistoryId(_), .. })
        )
}

impl NodeStart {
    /// The entries that a recovery has to keep in memory for [`Self::recovered`], with a tail of `tail_bytes`.
    #[must_use]
    pub const fn selection(tail_bytes: u64) -> Selection {
        Selection { newest_bytes: tail_bytes, keeps_older: is_needed_at_start }
    }

    /// The start after a recovery. `state` is the content of the snapshot that the recovery has chosen.
    #[must_use]
    pub fn recovered(
        recovered: &Recovered<impl Medium>,
        state: State,
        store_options: StoreOptions,
        now: UnixNanos,
    ) -> Self {
        let base = recovered.snapshot.as_ref().map(|(meta, _)| meta);
        let marker = base.map(|meta| meta.marker).unwrap_or_default();
        let (voters, learners) = base.map_or((&[][..], &[][..]), |meta| (&meta.voters, &meta.learners));
        let entries = recovered.entries.iter().map(|entry| entry_from_record(entry.as_ref())).collect();
        let empty = RaftLog::recovered(&recovered.hard_state, voters, learners, marker.index, marker.term, Vec::new());
        Self {
            log: empty.with_outline(recovered.outline.clone(), entries),
            applied: marker.index,
            applied_term: marker.term,
            state,
            store_options,
            now,
            may_have_forgotten: recovered.must_catch_up,
        }
    }
}

impl NodeConfig {
    /// The length of this many ticks.
    pub(super) fn duration(&self, ticks: u64) -> Duration {
        self.heartbeat.saturating_mul(u32::try_from(ticks).unwrap_or(u32::MAX))
    }

    pub(super) fn timing(&self) -> Timing {
        let election_timeout = self.duration(self.election_ticks as u64);
        Timing {
            heartbeat: self.heartbeat,
            probe_period: probe_period(election_timeout),
            election_timeout,
            request_timeout: self.duration(self.request_timeout_ticks),
        }
    }
}
