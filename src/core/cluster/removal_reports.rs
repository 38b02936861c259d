//! Decides whether a member believes other members that report its removal.
//!
//! A member that was removed while it was away never receives the entry, so it depends on these reports. But a member
//! that was started with `--force-new-cluster` also reports all others as removed, although they may still be a working
//! majority. The reports therefore count only if the voters that have not left this member behind can't be a quorum, or
//! if these have no leader for a long time.

use std::collections::BTreeMap;

use ringd_storage::ids::MemberId;

use crate::event::Standing;

/// Maximum number of stored reports, which is above any cluster size.
const REPORTS_MAX: usize = 64;

#[derive(Debug, Default)]
pub(super) struct RemovalReports {
    /// The members that report the removal, and the voters with which each of them continues.
    reports: BTreeMap<MemberId, Vec<MemberId>>,
    /// The tick of the first report since this member has last heard from a leader.
    leaderless_since: Option<u64>,
}

impl RemovalReports {
    /// Stores the newest report of another member. Rejected connections are retried, so reports are repeated.
    pub(crate) fn record_report(&mut self, member: MemberId, standing: &Standing, tick: u64) {
        if !standing.removed_you {
            self.reports.remove(&member);
        } else if self.reports.len() < REPORTS_MAX || self.reports.contains_key(&member) {
            self.reports.insert(member, standing.voters.clone());
            self.leaderless_since.get_or_insert(tick);
        }
        if self.reports.is_empty() {
            self.leaderless_since = None;
        }
    }

    /// Records that the cluster of this member works.
    pub(super) const fn record_leader_contact(&mut self) {
        self.leaderless_since = None;
    }

    pub(super) fn reporters(&self) -> impl Iterator<Item = MemberId> {
        self.reports.keys().copied()
    }

    /// Whether so many of `voters` continue without this member that the others are no quorum.
    pub(super) fn leave_no_quorum(&self, voters: &[MemberId]) -> bool {
        let has_left = |id: &MemberId| self.reports.iter().any(|(from, with)| from == id || with.contains(id));
        !self.reports.is_empty() && voters.iter().filter(|id| !has_left(id)).count() <= voters.len() / 2
    }

    /// Number of ticks for which there has been a report and no leader.
    pub(super) fn leaderless_ticks(&self, tick: u64) -> u64 {
        self.leaderless_since.map_or(0, |since| tick.saturating_sub(since))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(ids: &[u64]) -> Vec<MemberId> {
        ids.iter().copied().map(MemberId::new).collect()
    }

    fn record_report(reports: &mut RemovalReports, member: u64, voters: &[u64], tick: u64) {
        let standing = Standing { removed_you: true, voters: ids(voters), ..Standing::default() };
        reports.record_report(MemberId::new(member), &standing, tick);
    }

    #[test]
    fn one_report_suffices_after_an_ordinary_removal() {
        for size in 2..8 {
            let voters: Vec<u64> = (1..=size).collect();
            let mut reports = RemovalReports::default();
            assert!(!reports.leave_no_quorum(&ids(&voters)));
            record_report(&mut reports, 2, &voters[1..], 0);
            assert!(reports.leave_no_quorum(&ids(&voters)), "{size} members");
        }
    }

    #[test]
    fn a_forced_minority_leaves_a_quorum() {
        let (five, mut reports) = (ids(&[1, 2, 3, 4, 5]), RemovalReports::default());
        record_report(&mut reports, 2, &[2, 8, 9], 0);
        record_report(&mut reports, 3, &[3], 0);
        assert!(!reports.leave_no_quorum(&five));
        record_report(&mut reports, 4, &[4], 0);
        assert!(reports.leave_no_quorum(&five));
        reports.record_report(MemberId::new(4), &Standing::default(), 0);
        assert!(!reports.leave_no_quorum(&five), "the member has returned with its earlier data");
    }

    #[test]
    fn a_leader_outdates_earlier_reports() {
        let mut reports = RemovalReports::default();
        record_report(&mut reports, 2, &[2], 10);
        record_report(&mut reports, 2, &[2], 20);
        assert_eq!(reports.leaderless_ticks(30), 20);
        reports.record_leader_contact();
        assert_eq!(reports.leaderless_ticks(1000), 0);
    }
}
