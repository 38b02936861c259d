//! Checks that members make progress while faults happen, as far as the faults permit it:
//!
//! 1. No write is refused for lack of space, if the disk has the size that the manual asks for.
//! 2. No member ends itself, unless a majority runs without it.
//! 3. A member that has received a snapshot catches up from the log, unless the leader has said why it can't.

use ringd_core::disk::log_manager::{PlanNotice, WriteRejection};
use ringd_core::raft::message::{MessageType, PeerMessage};
use ringd_storage::ids::{MemberId, RaftIndex};

use crate::events::{HostId, Incarnation, Nanos, SECOND};
use crate::marks::Mark;
use crate::simulation::{FailureClass, HOSTS_MAX, Simulation};

/// The manual asks for a disk with space for this many copies of the state, and for [`DISK_SEGMENTS`].
const DISK_STATES: u64 = 3;
const DISK_SEGMENTS: u64 = 4;
/// How long a member may need to notice that a full disk has space again, and to use it.
const SPACE_DELAY: Nanos = 5 * SECOND;
/// A leader waits a little longer than this for a silent member that has received a snapshot.
const CATCH_UP_TIME: Nanos = 50 * SECOND;

#[derive(Default)]
pub(crate) struct Progress {
    hosts: [HostProgress; HOSTS_MAX],
}

#[derive(Default)]
struct HostProgress {
    /// Until then, the host may refuse writes for lack of space.
    may_be_full_until: Nanos,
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

        let node = &mut self.hosts[at].process.as_mut().expect("the process is running").node;
        node.set_absent(absent.clone());
        self.progress.hosts[at].absent = absent;

        if node.is_blocked() {
            self.permit_snapshot(host);
        }
        self.note_disk_size(host);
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

    /// Extends the permission for refusals by a time in which the host can't free any space.
    pub(crate) fn note_standstill(&mut self, host: HostId, until: Nanos) {
        let progress = &mut self.progress.hosts[usize::from(host)];
        if self.now < progress.may_be_full_until {
            progress.may_be_full_until = progress.may_be_full_until.max(until + SPACE_DELAY);
        }
    }

    pub(crate) fn note_refusal(&mut self, host: HostId, why: WriteRejection) {
        match why {
            WriteRejection::DiskFull => self.check_refusal_for_space(host),
            WriteRejection::OverQuota => self.mark(Mark::FullMemory),
            WriteRejection::Overload => {}
        }
    }

    /// Check 1.
    fn check_refusal_for_space(&mut self, host: HostId) {
        self.note_disk_size(host);
        if self.now >= self.progress.hosts[usize::from(host)].may_be_full_until {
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
        let at = usize::from(to);
        let (receiver, begun) = (self.hosts[at].incarnation, self.now);
        let earlier = self.progress.hosts[at].transfer.replace(Transfer {
            term,
            index,
            receiver,
            begun,
            has_arrived: false,
            acknowledged: 0,
        });
        let Some(earlier) = earlier.filter(|earlier| earlier.has_arrived && earlier.index < index) else { return };

        // Erasures and damaged values are resolved by snapshots. The server has no limit of its own for the followers' entries.
        let may_need_snapshots = self.config.erases || self.scans_values || self.config.lagging_bytes < u64::MAX;
        if (earlier.term, earlier.receiver) == (term, receiver)
            && begun < earlier.begun + CATCH_UP_TIME
            && !may_need_snapshots
        {
            let what = format!("host {to} has received snapshot {}, but needs a second snapshot", earlier.index);
            self.fail(FailureClass::Liveness, what);
        }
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
        for notice in process.log.take_plan_notices() {
            self.note(host, format_args!("{notice:?}"));
            if let PlanNotice::FollowerDropped { member, .. } = notice
                && let Some(follower) = self.host_of(member)
            {
                self.permit_snapshot(follower);
            }
        }
    }

    fn permit_snapshot(&mut self, host: HostId) {
        self.progress.hosts[usize::from(host)].transfer = None;
    }
}
