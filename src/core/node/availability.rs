//! Whether this member sends its clients to the others.
//!
//! It does so after it has been behind or without a leader for two election timeouts. Only the time counts in which another member serves.
//! A member that refuses doesn't serve, so a cluster never refuses everything.

use std::collections::VecDeque;
use std::time::Duration;

use ringd_storage::ids::RaftIndex;

use super::shared::Shared;
use crate::effects::Notice;
use crate::raft::delays::meter::Meter;

#[derive(Default)]
pub(super) struct Availability {
    /// For each of the last ticks, the last entry that a serving member had applied, unless this member has caught up with it.
    missed: VecDeque<RaftIndex>,
    /// Whether this member is more than half-way to refusing.
    is_behind: bool,
    is_unavailable: bool,
}

impl Availability {
    pub(super) fn tick(&mut self, shared: &Shared, meter: &Meter, follows_etcd: bool) {
        // etcd reports nothing, but never refuses either.
        let of_etcd = (follows_etcd && shared.replica.has_leader_contact()).then(|| shared.replica.committed());
        match meter.reports().filter_map(|report| report.serves_at).chain(of_etcd).max() {
            Some(index) => self.missed.push_back(index),
            None => self.missed.clear(),
        }

        if self.lag(shared) > meter.timing.patience() + shared.config.heartbeat {
            self.missed.pop_front();
        }
    }

    fn lag(&self, shared: &Shared) -> Duration {
        shared.config.duration(self.missed.len() as u64)
    }

    /// Follows the entries of each turn, so that a member that has caught up serves at once.
    pub(super) fn update(&mut self, shared: &Shared, meter: &Meter, notices: &mut Vec<Notice>) {
        let has_leader = shared.replica.has_leader_contact();
        while self.missed.pop_front_if(|index| has_leader && *index <= shared.machine.applied).is_some() {}

        let (lag, limit) = (self.lag(shared), meter.timing.patience());
        self.is_behind = lag > limit / 2;
        let is_unavailable = lag > limit || self.is_unavailable && self.is_behind;
        if std::mem::replace(&mut self.is_unavailable, is_unavailable) != is_unavailable {
            notices.push(Notice::AvailabilityChanged { is_unavailable });
        }
    }

    pub(super) const fn is_behind(&self) -> bool {
        self.is_behind
    }

    pub(super) const fn is_unavailable(&self) -> bool {
        self.is_unavailable
    }
}
