//! Automatic compaction of the v3 key space: `--auto-compaction-mode` and `--auto-compaction-retention`.
//!
//! The leader compacts at etcd's intervals. Any member also compacts when its room for writes runs out, because quotas and disks
//! differ between members, and the leader may run etcd.
//!
//! Invariants:
//! 1. No compaction removes a revision that the retention of its proposer keeps.
//! 2. A member has at most one compaction in progress, and a store that stays full isn't compacted for each write.

use std::collections::VecDeque;
use std::time::Duration;

use ringd_storage::ids::{AuthRevision, Revision};
use ringd_storage::payload::AlarmKind;
use ringd_storage::payload::command::Command;
use ringd_storage::payload::v3::Write;
use ringd_storage::payload::v3_auth::By;

use super::Node;
use super::shared::{OwnProposal, Shared};
use crate::effects::Notice;
use crate::history::audit::own_client;
use crate::state::memory_quota::MemoryNeed;
use crate::v3::auth::ROOT;

/// The longest interval between regular compactions for a [`Retention::Time`], as in etcd.
const TIME_INTERVAL_MAX: Duration = Duration::from_secs(3600);
/// The interval for [`Retention::Revisions`], as in etcd.
const REVISIONS_INTERVAL: Duration = Duration::from_secs(300);
/// The number of revisions whose times a member remembers.
const SAMPLES_MAX: u32 = 1024;
/// The compactions that follow each other without a pause in a shortage. One isn't enough, because the clients of other members may
/// take the room first.
const ATTEMPTS_MAX: u32 = 8;
/// Further ones wait for the regular interval divided by this number.
const PAUSE_DIVISOR: u32 = 10;
/// This limit doesn't apply in a trial, because etcd reads its whole database for each compaction.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// The earlier versions that automatic compaction keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retention {
    Time(Duration),
    Revisions(u64),
}

impl Retention {
    fn interval(self) -> Duration {
        match self {
            Self::Time(time) => time.min(TIME_INTERVAL_MAX),
            Self::Revisions(_) => REVISIONS_INTERVAL,
        }
    }
}

/// The bytes that writes can still add to the quota, the memory and the disk. Zero during an alarm.
type Room = [u64; 3];

#[derive(Default)]
pub(super) struct Compactor {
    retention: Option<Retention>,
    /// See [`Input::Uptime`](crate::input::Input::Uptime). Ticks would make the retention longer, because they are late under load.
    pub(super) now: Duration,
    /// See [`LogManager::room_for_state`](crate::disk::log_manager::LogManager::room_for_state).
    pub(super) disk_room: Option<u64>,
    /// Revisions that are younger than the retention, each with a time at which it existed.
    samples: VecDeque<(Duration, Revision)>,
    /// The newest revision that may be compacted.
    horizon: Revision,
    /// The compacted revision in the last turn.
    compacted: Revision,
    /// The most room since the last compaction.
    most_room: Room,
    shortage: Option<Shortage>,
    /// When the last regular compaction was due. All members follow the schedule, so that a new leader continues it.
    scheduled_at: Option<Duration>,
    last: Option<ProposedCompaction>,
}

/// A time without room.
#[derive(Clone, Copy)]
struct Shortage {
    since_tick: u64,
    attempts: u32,
}

#[derive(Clone, Copy)]
struct ProposedCompaction {
    proposal: OwnProposal,
    at: Duration,
    revision: Revision,
    /// A later change of users may invalidate the entry.
    auth: Option<AuthRevision>,
}

impl Compactor {
    fn advance_horizon(&mut self, retention: Retention, newest: Revision, heartbeat: Duration) {
        let time = match retention {
            Retention::Time(time) => time,
            Retention::Revisions(count) => return self.horizon = Revision::new(newest.get().saturating_sub(count)),
        };

        let (now, step) = (self.now, heartbeat.max(time / SAMPLES_MAX));
        if self.samples.back().is_none_or(|(at, revision)| newest > *revision && at.saturating_add(step) <= now) {
            self.samples.push_back((now, newest));
        }
        while let Some((_, revision)) = self.samples.pop_front_if(|(at, _)| at.saturating_add(time) <= now) {
            self.horizon = revision;
        }
    }

    fn follow_room(&mut self, room: Room, shared: &Shared) {
        let compacted = shared.machine.mvcc.compacted();
        let is_new = std::mem::replace(&mut self.compacted, compacted) != compacted;
        self.most_room = std::array::from_fn(|at| if is_new { room[at] } else { room[at].max(self.most_room[at]) });

        let begun = Shortage { since_tick: shared.tick, attempts: 0 };
        self.shortage = room.contains(&0).then(|| self.shortage.unwrap_or(begun));
    }

    /// Whether writes have taken half of the room. The other half is for the writes during the compaction, which frees nothing while a
    /// snapshot is captured. Members that can rely on the leader wait for three quarters, so that usually only one proposes.
    fn is_filling(&self, room: Room, is_first: bool) -> bool {
        let divisor = if is_first { 2 } else { 4 };
        room.into_iter().zip(self.most_room).any(|(left, most)| left < most / divisor)
    }

    fn command(&self, shared: &Shared) -> Command<'static> {
        let write = Write::Compact { revision: self.horizon.get().cast_signed() };
        match auth_revision(shared) {
            Some(revision) => Command::V3By { by: By { user: ROOT, revision }, write },
            None => Command::V3(write),
        }
    }

    fn is_in_progress(&self, shared: &Shared) -> bool {
        self.last.is_some_and(|last| {
            last.revision > shared.machine.mvcc.compacted()
                && last.auth == auth_revision(shared)
                && shared.is_pending(Some(last.proposal))
        })
    }

    /// Whether compactions have so often or so long failed to end the shortage that writes no longer wait for further ones.
    fn has_given_up(&self, shared: &Shared) -> bool {
        self.shortage.is_some_and(|Shortage { since_tick, attempts }| {
            attempts >= ATTEMPTS_MAX || shared.tick - since_tick > shared.config.request_timeout_ticks
        })
    }

    fn has_paused(&self, retention: Retention, is_in_trial: bool) -> bool {
        let pause = retention.interval() / PAUSE_DIVISOR;
        let pause = if is_in_trial { pause } else { pause.min(PAUSE_MAX) };
        self.last.is_none_or(|last| last.at + pause <= self.now)
    }
}

/// With auth enabled, commands need a user.
fn auth_revision(shared: &Shared) -> Option<AuthRevision> {
    let auth = shared.machine.mvcc.auth();
    auth.is_enabled().then(|| auth.revision())
}

impl Node {
    /// Without a retention, only clients compact.
    #[doc(hidden)]
    pub const fn set_retention(&mut self, retention: Option<Retention>) {
        self.compactor.retention = retention;
    }

    /// Whether room is missing, and an automatic compaction may soon free some. Writes then wait instead of being rejected.
    #[doc(hidden)]
    pub fn is_making_room(&self) -> bool {
        let Self { compactor, shared, .. } = self;
        if compactor.retention.is_none() || !self.room().contains(&0) {
            return false;
        }
        shared.machine.mvcc.has_versions_to_free() && !self.is_blocked()
            || self.can_compact() && shared.expects_leader() && !compactor.has_given_up(shared)
    }

    pub(super) fn compact_if_due(&mut self, notices: &mut Vec<Notice>) {
        let Some(retention) = self.compactor.retention else { return };
        let (room, is_leader, is_in_trial) = (self.room(), self.is_leader(), self.is_in_trial());
        self.compactor.advance_horizon(retention, self.mvcc().revision(), self.shared.config.heartbeat);
        if !self.start.is_published() {
            return;
        }

        self.compactor.follow_room(room, &self.shared);
        let can_compact = self.can_compact();
        let Self { compactor, shared, .. } = self;
        let is_scheduled = *compactor.scheduled_at.get_or_insert(compactor.now) + retention.interval() <= compactor.now;
        let is_needed = compactor.is_filling(room, is_leader || is_in_trial)
            || compactor.shortage.is_some()
                && (!compactor.has_given_up(shared) || compactor.has_paused(retention, is_in_trial));

        let is_due = can_compact && (is_scheduled && is_leader || is_needed);
        if is_due && (!shared.may_propose() || compactor.is_in_progress(shared)) {
            return;
        }
        if is_scheduled {
            compactor.scheduled_at = Some(compactor.now);
        }
        if is_due && is_scheduled && is_leader {
            notices.push(Notice::AutoCompaction { revision: compactor.horizon });
        }
        if is_due {
            self.propose_compaction();
        }
    }

    fn propose_compaction(&mut self) {
        self.set_sender(own_client("auto-compaction"));
        let proposal = self.shared.propose(self.compactor.command(&self.shared));
        let (revision, auth) = (self.compactor.horizon, auth_revision(&self.shared));
        self.compactor.last = Some(ProposedCompaction { proposal, at: self.compactor.now, revision, auth });
        self.compactor.shortage.iter_mut().for_each(|shortage| shortage.attempts = shortage.attempts.saturating_add(1));
    }

    /// During the alarm CORRUPT, the history is kept for the analysis.
    fn can_compact(&self) -> bool {
        self.compactor.horizon > self.mvcc().compacted()
            && self.compactor.disk_room.is_some()
            && !self.is_blocked()
            && !self.state_differs()
            && !self.alarms().is_on(AlarmKind::Corrupt)
            && self.shared.may_write(&self.compactor.command(&self.shared))
    }

    fn room(&self) -> Room {
        let quota = if self.is_over_quota() { 0 } else { self.quotas().state_bytes };
        // A member with less memory than the majority would exit.
        let memory = self.memory.quota.limit_for(MemoryNeed::Adds).min(self.memory.quota.capacity().fixed);
        [
            quota.saturating_sub(self.quota_bytes()),
            memory.saturating_sub(self.fixed_memory().total()),
            self.compactor.disk_room.unwrap_or(0),
        ]
    }
}
