//! Checks that members make progress while faults happen, as far as the faults permit it:
//!
//! 1. No write is refused for lack of space, if the disk has the size that the manual asks for.
//! 2. No member ends itself, unless a majority runs without it.
//! 3. A member catches up with one snapshot, unless a fault interferes, or the writes are faster than the transfer.
//! 4. That takes little longer than the transfer.

use ringd_core::disk::log_manager::PlanNotice;
use ringd_core::input::Input;
use ringd_core::node::Node;
use ringd_core::node::admission::Obstacle;
use ringd_core::raft::message::{MessageType, PeerMessage};
use ringd_storage::ids::{MemberId, RaftIndex};

use crate::events::{HostId, Incarnation, Nanos, SECOND};
use crate::marks::Mark;
use crate::simulation::{FailureClass, HOSTS_MAX, Simulation};

/// The manual asks for a disk with space for this many copies of the state, and for [`DISK_SEGMENTS`].
const DISK_STATES: u64 = 3;
const DISK_SEGMENTS: u64 = 4;
/// The manual's limit for the log of a slow follower.
const FOLLOWER_STATES: u64 = 4;
const FOLLOWER_SEGMENTS: u64 = 16;
/// How long a member may need to notice that a full disk has space again, and to use it.
const SPACE_DELAY: Nanos = 5 * SECOND;
/// A leader waits a little longer than this for a silent member that has received a snapshot.
const LOADING_TIME: Nanos = 50 * SECOND;
/// How long a member may need to catch up, in addition to the transfer.
const CATCH_UP_TIME: Nanos = 10 * SECOND;
/// A shorter stall of a disk explains neither a second snapshot nor a delay.
const LONG_STALL: Nanos = 3 * SECOND;
/// How long an election may take after its cause.
const ELECTION_TIME: Nanos = 3 * SECOND;

#[derive(Default)]
pub(crate) struct Progress {
    hosts: [HostProgress; HOSTS_MAX],
    /// When there last was a fault that can cause an election.
    pub(crate) disturbed_at: Nanos,
}

#[derive(Default)]
struct HostProgress {
    /// Until then, the host may refuse writes for lack of space.
    may_be_full_until: Nanos,
    /// Until then, the transfer of a snapshot to the host may last.
    receives_snapshot_until: Nanos,
    /// The members that didn't answer at the host's last tick.
    absent: Vec<MemberId>,
    /// The snapshot after which the host must catch up from the log.
    transfer: Option<Transfer>,
}

struct Transfer {
    term: u64,
    index: RaftIndex,
    receiver: Incarnation,
    begun: Nanos,
    has_arrived: bool,
    /// The last entry that the receiver has acknowledged since.
    acknowledged: u64,
    /// Since when nothing has kept the receiver from catching up. `None` after it has caught up.
    unhindered_since: Option<Nanos>,
    /// The leader's commit index at the receiver's last tick.
    goal: RaftIndex,
}

impl Simulation {
    /// Called at each tick of a host, before its node gets the tick.
    pub(crate) fn observe_progress(&mut self, host: HostId) {
        let at = usize::from(host);
        let is_absent = |other: &HostId| {
            let is_down = self.hosts[usize::from(*other)].process.is_none() || self.is_paused(*other);
            is_down || self.network.is_cut(host, *other) || self.network.is_cut(*other, host)
        };
        let absent = (0..self.hosts.len() as HostId).filter(is_absent);
        let absent: Vec<_> = absent.map(|other| self.hosts[usize::from(other)].id).collect();

        let wall = self.hosts[at].clock(self.now);
        let node = &mut self.hosts[at].process.as_mut().expect("the process is running").node;
        node.handle_input(Input::PeersAbsent { members: absent.clone() }, wall);
        self.progress.hosts[at].absent = absent;

        if node.is_blocked() {
            self.permit_snapshot(host);
        }
        self.note_disk_size(host);
        self.note_disturbances();
        self.check_catch_up_time(host);
        self.check_lease_ends(host);
    }

    fn note_disturbances(&mut self) {
        let hosts = 0..self.hosts.len() as HostId;
        let is_disturbed = |host: HostId| {
            let faults = &self.host_faults[usize::from(host)];
            let Some(process) = &self.hosts[usize::from(host)].process else { return !faults.removed };
            let is_stalled = process.sync_duration(self.now).is_some_and(|lasts| lasts >= LONG_STALL);
            let is_cut_off = hosts.clone().any(|other| self.network.is_cut(host, other));
            is_stalled
                || is_cut_off
                || self.may_be_full(host)
                || self.is_paused(host)
                || faults.removed
                || process.node.is_blocked()
        };

        if hosts.clone().any(is_disturbed) {
            self.note_disturbance();
        } else if self.healed_at.is_none() && self.config.loss_ppm + self.config.delay_ppm > 0 {
            // Single messages can decide about an election, but hardly delay a member.
            self.progress.disturbed_at = self.now;
        }
    }

    /// Reports a fault that can cause an election, and can delay a member that catches up.
    pub(crate) fn note_disturbance(&mut self) {
        self.progress.disturbed_at = self.now;
        let transfers = self.progress.hosts.iter_mut().filter_map(|host| host.transfer.as_mut());
        transfers.filter_map(|transfer| transfer.unhindered_since.as_mut()).for_each(|since| *since = self.now);
    }

    /// Check 4.
    fn check_catch_up_time(&mut self, host: HostId) {
        let node_of =
            |host: HostId| &self.hosts[usize::from(host)].process.as_ref().expect("the process is running").node;
        let leader = self.leader().map(node_of);
        if leader.is_some_and(|leader| leader.members().is_removed(self.hosts[usize::from(host)].id)) {
            // The leader sends no further entries.
            return self.permit_snapshot(host);
        }

        let (applied, committed) = (node_of(host).applied(), leader.map(Node::committed));
        let (receiver, limit) = (self.hosts[usize::from(host)].incarnation, self.transfer_time_max() + CATCH_UP_TIME);
        let transfer = self.progress.hosts[usize::from(host)].transfer.as_mut();
        let Some(transfer) = transfer.filter(|transfer| transfer.receiver == receiver) else { return };

        if applied >= transfer.goal {
            transfer.unhindered_since = None;
        }
        transfer.goal = committed.unwrap_or(transfer.goal);
        if transfer.unhindered_since.is_some_and(|since| self.now > since + limit) {
            self.fail(FailureClass::Liveness, format!("host {host} hasn't caught up after {} s", limit / SECOND));
        }
    }

    /// Permits refusals for a while, if the disk is too small at the moment.
    pub(crate) fn note_disk_size(&mut self, host: HostId) {
        let at = usize::from(host);
        let (disk, process) = (&self.hosts[at].disk, self.hosts[at].process.as_ref());
        let state_bytes = process.map_or(0, |process| process.node.state_bytes());
        if disk.is_smaller_than(DISK_STATES * state_bytes + DISK_SEGMENTS * self.config.segment_bytes) {
            let (progress, faults) = (&mut self.progress.hosts[at], &self.host_faults[at]);
            progress.may_be_full_until =
                progress.may_be_full_until.max(self.now.max(faults.paused_until) + SPACE_DELAY);
        }
    }

    pub(crate) fn may_be_full(&self, host: HostId) -> bool {
        self.now < self.progress.hosts[usize::from(host)].may_be_full_until
    }

    /// Extends the permission for refusals by a time in which the host can't free any space.
    pub(crate) fn note_standstill(&mut self, host: HostId, until: Nanos) {
        let progress = &mut self.progress.hosts[usize::from(host)];
        if self.now < progress.may_be_full_until {
            progress.may_be_full_until = progress.may_be_full_until.max(until + SPACE_DELAY);
        }
    }

    pub(crate) fn note_refusal(&mut self, host: HostId, why: Obstacle) {
        match why {
            Obstacle::DiskFull => self.check_refusal_for_space(host),
            Obstacle::OverQuota if self.node(host).is_some_and(Node::is_over_quota) => self.mark(Mark::FullQuota),
            Obstacle::OverQuota => self.mark(Mark::FullMemory),
            Obstacle::PrefixFull(_) => self.mark(Mark::FullPrefix),
            Obstacle::Later | Obstacle::Corrupt | Obstacle::Overload => {}
        }
    }

    /// Check 1.
    fn check_refusal_for_space(&mut self, host: HostId) {
        self.note_disk_size(host);
        if !self.may_be_full(host) {
            let process = self.hosts[usize::from(host)].process.as_ref().expect("the process is running");
            let what = format!(
                "host {host} refuses a write for lack of space, but its disk is large enough: {:?}",
                process.log
            );
            self.fail(FailureClass::Liveness, what);
        }
    }

    /// Check 2, for a member that is too small for the state. The operator then starts it with the memory of the others.
    pub(crate) fn end_outgrown_host(&mut self, host: HostId) {
        let at = usize::from(host);
        let (voters, _) = self.hosts[at].process.as_ref().expect("the process is running").node.configuration();
        let remains =
            |voter: &&MemberId| **voter != self.hosts[at].id && !self.progress.hosts[at].absent.contains(voter);
        if voters.iter().filter(remains).count() <= voters.len() / 2 {
            self.fail(FailureClass::Liveness, format!("host {host} ends itself, although the quorum needs it"));
        }

        self.note(host, format_args!("is too small for the state, and gets more memory"));
        self.hosts[at].config.memory = self.config.memory;
        self.kill(host);
    }

    /// Check 3, when a leader begins to send a snapshot.
    pub(crate) fn check_transfer(&mut self, to: HostId, term: u64, index: RaftIndex) {
        let (at, now) = (usize::from(to), self.now);
        self.progress.hosts[at].receives_snapshot_until = now + self.transfer_time_max() + SECOND;

        let receiver = self.hosts[at].incarnation;
        let earlier = self.progress.hosts[at].transfer.take().filter(|earlier| earlier.receiver == receiver);
        let unexplained = earlier
            .as_ref()
            .filter(|earlier| now < earlier.begun + LOADING_TIME && !self.explains_transfer(earlier, term, index));

        // A handover may have been under way when the transfer began.
        let is_overtaken = |earlier: &Transfer| earlier.term < term && now < earlier.begun + ELECTION_TIME;
        if let Some(earlier) = unexplained.filter(|earlier| !is_overtaken(earlier)) {
            let what = format!("host {to} was sent snapshot {}, but needs a second snapshot", earlier.index);
            self.fail(FailureClass::Liveness, what);
        }

        // A repetition of the same snapshot gets no further time, or it could go on forever.
        let continued = unexplained.or(earlier.as_ref().filter(|earlier| earlier.index == index));
        self.progress.hosts[at].transfer = Some(Transfer {
            term,
            index,
            receiver,
            begun: now,
            has_arrived: false,
            acknowledged: 0,
            unhindered_since: continued.and_then(|earlier| earlier.unhindered_since).or(Some(now)),
            goal: index,
        });
    }

    /// Whether there is a reason for a further transfer, with this term and snapshot.
    fn explains_transfer(&self, earlier: &Transfer, term: u64, index: RaftIndex) -> bool {
        // Erasures and damaged values are resolved by snapshots. The server has no limit of its own for the followers' entries.
        let may_need_snapshots = self.config.erases || self.scans_values || self.config.lagging_bytes < u64::MAX;
        let is_after_fault = earlier.term != term && earlier.begun < self.progress.disturbed_at + ELECTION_TIME;
        // An outdated answer of the receiver makes raft repeat a snapshot.
        let is_repeated = earlier.has_arrived && (earlier.term, earlier.index) == (term, index);
        may_need_snapshots || is_after_fault || is_repeated
    }

    pub(crate) fn transfer_arrived(&mut self, to: HostId, term: u64, index: RaftIndex) {
        let transfer = self.progress.hosts[usize::from(to)].transfer.as_mut();
        if let Some(transfer) = transfer.filter(|transfer| (transfer.term, transfer.index) == (term, index)) {
            transfer.has_arrived = true;
        }
    }

    /// Notices an answer to an append that a later one has overtaken, which a real stream doesn't permit. It tells the leader that the
    /// follower has lost entries.
    pub(crate) fn note_answer(&mut self, from: HostId, message: &PeerMessage) {
        let Some(transfer) = &mut self.progress.hosts[usize::from(from)].transfer else { return };
        match message.get_msg_type() {
            MessageType::MsgAppendResponse if !message.reject => {
                transfer.acknowledged = transfer.acknowledged.max(message.index)
            }
            MessageType::MsgAppendResponse if message.reject_hint < transfer.acknowledged => self.permit_snapshot(from),
            _ => {}
        }
    }

    /// Handles what the host's plan for its disk has told the operator.
    pub(crate) fn take_plan_notices(&mut self, host: HostId) {
        let Some(process) = &mut self.hosts[usize::from(host)].process else { return };
        let notices = process.log.take_plan_notices();
        // The plan has just retired one further segment.
        let log_bytes = (process.log.wal().segments() as u64 + 1) * self.config.segment_bytes;
        let state_bytes = process.node.state_bytes();

        for notice in notices {
            self.note(host, format_args!("{notice:?}"));
            let PlanNotice::FollowerDropped { member, .. } = notice else { continue };

            self.note_disk_size(host);
            let is_outrun = log_bytes > self.promised_log_bytes(state_bytes);
            if let Some(follower) = self.host_of(member).filter(|_| self.may_be_full(host) || is_outrun) {
                self.permit_snapshot(follower);
            }
        }
    }

    /// The log that a leader must be able to keep for a follower. On the smallest disk, the manual asks for a transfer that is twice as
    /// fast as the writes, so they reach half of the state.
    fn promised_log_bytes(&self, state_bytes: u64) -> u64 {
        let segment_bytes = self.config.segment_bytes;
        let beside_log = DISK_STATES * state_bytes - state_bytes / 2 + (DISK_SEGMENTS - 1) * segment_bytes;
        let room = self.config.disk_bytes.map_or(u64::MAX, |bytes| bytes.saturating_sub(beside_log));
        room.min(FOLLOWER_STATES * state_bytes + FOLLOWER_SEGMENTS * segment_bytes)
    }

    /// Whether the host's disk may be full, or the host is catching up with a snapshot.
    pub(crate) fn lacks_space_or_log(&self, host: HostId) -> bool {
        let progress = &self.progress.hosts[usize::from(host)];
        self.now < progress.may_be_full_until.max(progress.receives_snapshot_until)
    }

    /// Reports a reason for which the host may need a further snapshot.
    pub(crate) fn permit_snapshot(&mut self, host: HostId) {
        self.progress.hosts[usize::from(host)].transfer = None;
    }
}
