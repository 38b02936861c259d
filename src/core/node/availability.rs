//! Whether this member moves its clients to the others.
//!
//! It does so after it has been behind a member that serves, or without a leader, for two election timeouts. An isolated member can't
//! tell whether the others have a quorum, so moving must never fail a client that has nowhere to go.

use std::collections::VecDeque;
use std::time::Duration;

use ringd_storage::ids::RaftIndex;

use super::shared::Shared;
use crate::effects::{Notice, Unavailability};
use crate::raft::delays::meter::Meter;

#[derive(Default)]
pub(super) struct Availability {
    /// For each of the last ticks, the last entry that a serving member had applied, unless this member has caught up with it.
    missed: VecDeque<RaftIndex>,
    /// For how long the leader or the quorum has been silent. Zero while there is contact.
    silence: Duration,
    /// Whether this member is more than half-way to lagging.
    is_behind: bool,
    /// The last tick in which this member was behind, and has applied an entry within the timeout of a request. It outlasts a short
    /// recovery, because a slow member recovers again and again.
    advanced_at: Option<u64>,
    state: Option<Unavailability>,
}

impl Availability {
    pub(super) fn tick(&mut self, shared: &Shared, meter: &Meter, follows_etcd: bool) {
        // etcd reports nothing, but always tries to serve.
        let of_etcd = (follows_etcd && shared.replica.has_leader_contact()).then(|| shared.replica.committed());
        match meter.reports().filter_map(|report| report.serves_at).chain(of_etcd).max() {
            Some(index) => self.missed.push_back(index),
            None => self.missed.clear(),
        }

        if self.lag(shared) > meter.timing.request_timeout.max(meter.timing.patience()) + shared.config.heartbeat {
            self.missed.pop_front();
        }

        // The contact ends after an election timeout.
        self.silence = self.silence.max(meter.timing.patience() / 2) + shared.config.heartbeat;
    }

    /// Reports that this member has stepped down. A leader needs up to two election timeouts to notice that its quorum is silent.
    pub(super) fn lose_quorum(&mut self, meter: &Meter) {
        self.silence = meter.timing.patience();
    }

    fn lag(&self, shared: &Shared) -> Duration {
        shared.config.duration(self.missed.len() as u64)
    }

    /// Follows the entries of each turn, so that a member that has caught up serves at once.
    pub(super) fn update(&mut self, shared: &Shared, meter: &Meter, notices: &mut Vec<Notice>) {
        if shared.replica.has_leader_contact() {
            self.silence = Duration::ZERO;
            while self.missed.pop_front_if(|index| *index <= shared.machine.applied).is_some() {
                if self.is_behind {
                    self.advanced_at = Some(shared.tick);
                }
            }
        }

        let (lag, limit) = (self.lag(shared), meter.timing.patience());
        let is_leaderless = self.silence > limit;
        self.is_behind = lag > limit / 2;
        let memory = if self.is_behind { meter.timing.request_timeout } else { limit };
        self.advanced_at.take_if(|tick| is_leaderless || shared.config.duration(shared.tick - *tick) > memory);

        let is_lagging = lag > limit || self.is_behind && self.state.is_some_and(Unavailability::is_lagging);
        let state = match () {
            () if is_lagging && self.advanced_at.is_some() => Some(Unavailability::Slow),
            () if is_lagging => Some(Unavailability::Stalled),
            () => is_leaderless.then_some(Unavailability::NoLeader),
        };
        if std::mem::replace(&mut self.state, state) != state {
            notices.push(Notice::AvailabilityChanged(state));
        }
    }

    pub(super) const fn is_behind(&self) -> bool {
        self.is_behind
    }

    pub(super) const fn state(&self) -> Option<Unavailability> {
        self.state
    }
}
