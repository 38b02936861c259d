//! Checks that no lease ends much too late. `check/revisions.rs` checks that none ends early.
//!
//! A lease must end within [`LATENESS_MAX`] after its TTL, counted from its last renewal, from the last election, and from the last
//! time at which the leader couldn't write. A slow or failed follower is no excuse.

use std::collections::BTreeMap;

use ringd_storage::ids::{LeaseId, RaftIndex, Term};

use crate::events::{HostId, MILLI, Nanos, SECOND};
use crate::sickness::Pattern;
use crate::simulation::{FailureClass, Simulation};

const LATENESS_MAX: Nanos = 3 * SECOND;
/// A leader whose entries take longer can't write.
const WRITE_TIME_MAX: Nanos = 500 * MILLI;

#[derive(Default)]
pub(crate) struct LeaseEnds {
    /// For each lease, the last time at which a leader may grant or renew it.
    starts: BTreeMap<LeaseId, Nanos>,
    term: Term,
    /// The last entry of the leader at a time, until the leader has applied it.
    timed: Option<(RaftIndex, Nanos)>,
    checked_at: Nanos,
    hindered_at: Nanos,
}

impl LeaseEnds {
    /// Reports that a renewal may reach the leader until this time.
    pub(crate) fn may_be_renewed(&mut self, id: LeaseId, until: Nanos) {
        let start = self.starts.entry(id).or_default();
        *start = until.max(*start);
    }
}

impl Simulation {
    /// Called at each tick of a host.
    pub(crate) fn check_lease_ends(&mut self, host: HostId) {
        if self.leader() != Some(host) {
            return;
        }

        let disturbed_at = match self.sickness.case {
            Some(case) if case.pattern == Pattern::Follower => 0,
            _ if self.sickness.illness.is_some() || self.replacement.is_some() => self.now,
            _ => self.progress.disturbed_at,
        };
        let disturbed_at = disturbed_at.min(self.now.saturating_sub(self.healthy_time(host)));
        let process = self.hosts[usize::from(host)].process.as_ref().expect("the process is running");
        let (node, ends, now) = (&process.node, &mut self.lease_ends, self.now);

        let is_new = std::mem::replace(&mut ends.term, node.term()) != node.term();
        ends.timed.take_if(|(index, _)| is_new || *index <= node.applied());
        let (_, since) = *ends.timed.get_or_insert((node.standing(node.config().id).last_index, now));
        let was_paused = now > std::mem::replace(&mut ends.checked_at, now) + WRITE_TIME_MAX;
        if is_new || was_paused || now > since + WRITE_TIME_MAX {
            ends.hindered_at = now;
        }

        let late = node.mvcc().leases(LeaseId::LEAST).find_map(|id| {
            let start = (*ends.starts.entry(id).or_insert(now)).max(ends.hindered_at).max(disturbed_at);
            let end = start + node.mvcc().lease(id)?.granted_ttl * SECOND;
            let is_renewed = self.v3_clients.iter().any(|client| client.is_renewing(id));
            (now > end + LATENESS_MAX && !is_renewed).then_some((id.get(), end))
        });
        if let Some((id, end)) = late {
            self.fail(FailureClass::Liveness, format!("lease {id} still exists, but its TTL has passed at {end}"));
        }
    }
}
