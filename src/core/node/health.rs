//! Connects the node with the measurement of delays (`raft/delays.rs`).

use std::time::Duration;

use ringd_storage::ids::MemberId;
use ringd_storage::payload::FormatLevel;

use super::Node;
use super::shared::Shared;
use crate::effects::Unavailability;
use crate::etcd::trial::{Program, Stage};
use crate::raft::delays::MemberDelay;
use crate::raft::delays::report::Report;

impl Node {
    #[doc(hidden)]
    pub const fn set_hands_over_when_slow(&mut self, is_on: bool) {
        self.handover.stays_when_slow = !is_on;
    }

    /// The delays of this member, and of those that have reported theirs recently.
    #[doc(hidden)]
    pub fn member_delays(&self) -> Vec<MemberDelay> {
        self.handover.meter.by_cause().collect()
    }

    /// Why this member moves its clients to the others, if it does.
    #[doc(hidden)]
    pub const fn unavailability(&self) -> Option<Unavailability> {
        self.availability.state()
    }

    /// See [`Unavailability::is_lagging`].
    #[doc(hidden)]
    pub fn is_lagging(&self) -> bool {
        self.unavailability().is_some_and(Unavailability::is_lagging)
    }

    /// What this member adds to its answers to another member's probes, if that member can read it.
    #[doc(hidden)]
    pub fn report_for(&self, member: MemberId) -> Option<Report> {
        self.shared.member_reads(member, FormatLevel::LEVEL_7).then(|| Report {
            measurements: self.handover.meter.own(),
            serves_at: self.serves_with_quorum().then(|| self.applied()),
            ended_term: self.shared.replica.ended_term(),
            handovers: self.handover.history,
        })
    }

    pub(super) fn receive_report(&mut self, member: MemberId, report: Report) {
        if let Some(term) = report.ended_term {
            self.shared.replica.end_term(term);
        }
        self.handover.history.merge(report.handovers);
        self.handover.meter.receive(member, report);
    }

    pub(super) fn tick_health(&mut self, has_lost_quorum: bool) {
        if self.start.is_published() {
            if has_lost_quorum {
                self.availability.lose_quorum(&self.handover.meter);
            }

            let follows_etcd = self.program_of(self.leader()) == Program::Etcd;
            self.availability.tick(&self.shared, &self.handover.meter, follows_etcd);
        }

        self.handover.meter.observed.can_lead =
            self.is_current_voter() && self.shared.replica.may_campaign() && !self.takeover.is_disk_full;
    }

    /// For how long a renewal may have been on its way into this leader's state: on a link, for the disk, or in a queue.
    pub(super) fn renewal_lag(&self) -> Duration {
        let Shared { config, replica, tick, .. } = &self.shared;
        if !replica.is_leader() {
            return Duration::ZERO;
        }

        // In a trial, the renewals of other members wait like reads.
        let arrivals = [replica.oldest_in_intake(), self.lease_queries.oldest(), self.reads.oldest()];
        let queued = config.duration(arrivals.into_iter().flatten().min().map_or(0, |oldest| tick - oldest));

        // The clients of a follower that is slower than the quorum are moved to other members.
        let meter = &self.handover.meter;
        let of_quorum = meter.delays().delay(config.id).unwrap_or_default();
        queued.max(meter.disk_wait()) + of_quorum.min(meter.timing.request_timeout)
    }

    fn is_current_voter(&self) -> bool {
        let has_state = self.start.is_published() && !self.is_blocked() && self.stage() != Stage::Differs;
        has_state && !self.is_lagging() && self.is_voter(self.shared.config.id)
    }

    fn serves_with_quorum(&self) -> bool {
        let meter = &self.handover.meter;
        let (delays, own) = (meter.delays(), self.shared.config.id);

        // A leader stays in office while its links are full, or the disks of all its followers hang.
        let to_leader = delays.round_trip(own, self.leader()).unwrap_or_default();
        let can_commit = delays.delay(own).is_some_and(|delay| delay.max(to_leader) < meter.timing.stall());
        let is_current = self.is_current_voter() && !self.availability.is_behind();
        can_commit && is_current && self.shared.replica.has_leader_contact()
    }
}
