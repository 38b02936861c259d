//! Restricts the votes of a member that may have lost acknowledged log entries.
//!
//! A member with a truncated log tail, or with an empty data directory in an existing cluster, could vote for a candidate that
//! lacks an entry which this member has acknowledged earlier. The entry would be lost ("Protocol-Aware Recovery for
//! Consensus-Based Storage", FAST '18). Such a member has the file `tail-cut` on disk, and this guard restricts its votes,
//! based on the reports of other members about their logs ([`Standing`]).
//!
//! # When the restriction ends
//!
//! The restriction ends in one of these cases. The file is removed durably first.
//! 1. An entry that this member has proposed since its start was applied. All entries that it acknowledged earlier precede that
//!    entry in the leader's log or were never committed.
//! 2. This member and enough voters for a quorum have only the initial log of the cluster, and no other member reports more.
//!    There are no entries to lose yet. (Known gap, as in etcd: a member loses its disk within the first moments of a cluster,
//!    while the only member with further entries is unavailable.)
//! 3. This member is the only voter at the end of its log (`node/start.rs`).
//!
//! Until then, if all other voters have reported the end of their logs, this member votes for candidates whose log
//! reaches the furthest of these positions and the end of its own log. Otherwise no leader could be elected after a
//! power failure that truncated all logs.
//!
//! # Which members count
//!
//! The voters are those of the committed configuration of the member with the furthest log. (Known gap: two consecutive
//! membership changes were committed but not applied there, and the only other member with the acknowledged entry was
//! added by the second one.)
//!
//! Learners don't count. A leader sends entries before it has synced them, so after a power failure a learner may have a longer
//! log than any voter. Learners can't be elected, so waiting for such a log would never end. (Known gap: the acknowledgement of
//! a just-promoted learner was needed for a quorum, and the only member that has applied the promotion has lost synced data.)
//!
//! A removed member continues to run for some time (`reconfig.rs`) and does count, because its acknowledgement may have been
//! needed to commit the last entries. A removed member can't be elected either, and entries that a new leader sent to it may
//! exist on no other disk. Therefore its log only counts up to its last applied entry ([`Standing::last_index`]). This is
//! sufficient: a leader that commits an entry with the help of the removed member has not applied the removal. If the removed
//! member was that leader, it has applied the entry. If the leader has an intact log, the leader has the entry. If this member
//! was the leader, it informed the removed member about the commit before it responded to a client. (Known gap: that message
//! was lost, and this member then lost synced data.)
//!
//! This member may also have lost the commit index, and with it the removal of a member that has left since then. In this case,
//! the pre-vote requests of other members contain the index and term of a committed entry (`replica/validation.rs`). If this
//! log has the entry, it also has all entries before it, so this member can commit them and apply the removal.
//!
//! # Promises to newer leaders
//!
//! This member may have lost the term of a newer leader, or its own vote. If it then acknowledged entries of an older leader,
//! that leader could commit them, although the newer leader has committed others. Two rules prevent this
//! (`replica/validation.rs`):
//! 1. This member ignores all leaders for two election timeouts after its start. An old leader without a quorum steps down
//!    within this time, unless its process is paused.
//! 2. Afterwards, this member ignores leaders below [`VoteGuard::leader_floor`], because a leader whose process was paused
//!    continues when the pause ends. (Known gap: etcd's followers report nothing, so in a trial, the reports that have
//!    arrived must suffice.)
//!
//! This member may have lost a vote, too, and must not vote again in the same term, not even for itself. The candidate of the
//! lost vote reports its term with the end of its log. Therefore this member begins with the highest reported term and a vote
//! for itself in that term ([`VoteFloor::From`]). (Known gap: early versions of ringd don't report their term. For them, this
//! member assumes the term after the one of their last entry.)

use std::collections::BTreeMap;

use ringd_storage::ids::{MemberId, Term};

use super::replica::{LogPosition, VoteFloor};
use crate::event::Standing;

/// Maximum number of stored reports, which is above any cluster size.
const REPORTS_MAX: usize = 64;

#[derive(Debug, Default)]
pub struct VoteGuard {
    heard: BTreeMap<MemberId, Standing>,
    /// Whether an entry that this member has proposed since its start was applied.
    is_proven: bool,
    /// Whether this member is known to have lost its whole log. Only members with their data report then.
    pub(crate) is_rejoining: bool,
    /// Whether the restriction has ended, so that only the file `tail-cut` has to be removed.
    pub is_free: bool,
}

/// The current restriction of this member's votes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VoteRestriction {
    /// The restriction ends as soon as the file `tail-cut` is removed.
    Free,
    /// Only candidates that satisfy the [`VoteFloor`] get a vote.
    Limited(VoteFloor),
}

impl VoteGuard {
    /// Stores the newest report of another member.
    pub fn record_report(&mut self, member: MemberId, standing: Standing) {
        if self.heard.len() < REPORTS_MAX || self.heard.contains_key(&member) {
            self.heard.insert(member, standing);
        }
    }

    /// Reports that an entry which this member has proposed since its start was applied.
    pub fn prove(&mut self) {
        self.is_proven = true;
    }

    /// Whether the cluster seems to be new: this member has only the initial log (`is_fresh`), and no other member has reported
    /// further entries, earlier contact with this member, or the removal of this member.
    #[must_use]
    pub fn is_founding(&self, is_fresh: bool) -> bool {
        is_fresh
            && !self.is_rejoining
            && self.heard.values().all(|report| !report.past_bootstrap && !report.knows_you && !report.removed_you)
    }

    /// The lowest term of the leaders that member `own` may follow. `None` before enough voters have reported.
    ///
    /// If a newer leader was elected or has committed entries with the help of this member, which has lost them, at least one of
    /// the reporting voters has helped, too, and reports the term. A legitimate leader is in contact with a quorum, so these
    /// reports arrive soon.
    #[must_use]
    pub fn leader_floor(&self, own: MemberId, position: LogPosition, voters: &[MemberId]) -> Option<Term> {
        let (furthest, voters) = self.furthest(position, voters);
        if !voters.contains(&own) && !self.is_rejoining {
            // Leaders don't need the acknowledgements of learners. After a rejoin, the list may be too old to show the role.
            return Some(Term::ZERO);
        }
        let others = voters.iter().filter(|voter| **voter != own);
        let reports = others.clone().filter(|voter| self.heard.contains_key(voter)).count();
        (2 * reports > others.count()).then(|| furthest.0.max(self.highest_term()))
    }

    /// The highest term that another member has reported.
    pub(crate) fn highest_term(&self) -> Term {
        self.heard.values().filter_map(|report| report.term).max().unwrap_or_default()
    }

    /// The end of the furthest log of any voter or of this member, and the voters in the configuration of the member with that
    /// log. Older configurations may contain members that have left and will never report.
    fn furthest<'a>(&'a self, position: LogPosition, voters: &'a [MemberId]) -> (LogPosition, &'a [MemberId]) {
        let counts = |member: &MemberId| {
            voters.contains(member) || self.heard.values().any(|report| report.voters.contains(member))
        };
        let of_voters = self.heard.iter().filter(|(member, _)| counts(member));
        let logs = of_voters.map(|(_, report)| ((report.last_term, report.last_index), report.voters.as_slice()));
        logs.chain([(position, voters)]).max().expect("the iterator contains this member's log")
    }

    /// The restriction for member `own`, whose log ends at `position`. `is_fresh` is set if this is the initial log of a
    /// cluster.
    #[must_use]
    pub fn verdict(
        &self,
        own: MemberId,
        position: LogPosition,
        is_fresh: bool,
        voters: &[MemberId],
    ) -> VoteRestriction {
        let mut others = voters.iter().filter(|voter| **voter != own).peekable();
        let is_alone = voters.contains(&own) && others.peek().is_none();
        let of_voters: Vec<&Standing> = others.filter_map(|voter| self.heard.get(voter)).collect();
        let is_new_cluster =
            self.is_founding(is_fresh) && voters.contains(&own) && of_voters.len() + 1 > voters.len() / 2;
        if self.is_proven || is_alone || is_new_cluster {
            return VoteRestriction::Free;
        }
        let (furthest, voters) = self.furthest(position, voters);
        let all_heard = voters.iter().all(|voter| *voter == own || self.heard.contains_key(voter));
        if all_heard && !voters.is_empty() {
            let next = |report: &Standing| Term::new(report.last_term.get() + 1);
            let terms = self.heard.values().map(|report| report.term.unwrap_or_else(|| next(report)));
            VoteRestriction::Limited(VoteFloor::From { position: furthest, last_vote: terms.max().unwrap_or_default() })
        } else {
            VoteRestriction::Limited(VoteFloor::NoCandidate)
        }
    }
}

#[cfg(test)]
mod tests {
    use ringd_storage::ids::RaftIndex;

    use super::*;

    const OWN: MemberId = MemberId::new(1);

    fn voters() -> Vec<MemberId> {
        (1..=3).map(MemberId::new).collect()
    }

    fn at(term: u64, index: u64) -> LogPosition {
        (Term::new(term), RaftIndex::new(index))
    }

    fn standing(term: u64, index: u64) -> Standing {
        let (last_term, last_index) = at(term, index);
        let term = Some(Term::new(9));
        Standing {
            last_index,
            last_term,
            term,
            past_bootstrap: last_term.get() > 1,
            voters: voters(),
            ..Standing::default()
        }
    }

    fn from(term: u64, index: u64) -> VoteFloor {
        VoteFloor::From { position: at(term, index), last_vote: Term::new(9) }
    }

    #[test]
    fn votes_in_a_new_cluster_are_unrestricted_after_reports_from_a_quorum() {
        let mut guard = VoteGuard::default();
        assert_eq!(guard.verdict(OWN, at(1, 3), true, &voters()), VoteRestriction::Limited(VoteFloor::NoCandidate));
        assert!(guard.is_founding(true) && !guard.is_founding(false));
        guard.record_report(MemberId::new(2), standing(1, 3));
        assert_eq!(guard.verdict(OWN, at(1, 3), true, &voters()), VoteRestriction::Free);
        guard.record_report(MemberId::new(3), standing(4, 90));
        assert!(!guard.is_founding(true));
        let from = VoteRestriction::Limited(from(4, 90));
        assert_eq!(guard.verdict(OWN, at(1, 3), true, &voters()), from, "the cluster exists");
        guard.record_report(MemberId::new(3), Standing { voters: vec![OWN, MemberId::new(3)], ..standing(4, 90) });
        let mut guard = VoteGuard { heard: guard.heard.split_off(&MemberId::new(3)), ..VoteGuard::default() };
        assert_eq!(guard.verdict(OWN, at(1, 3), true, &voters()), from, "member 2 has left");
        guard.record_report(MemberId::new(3), standing(4, 90));
        assert_eq!(guard.verdict(OWN, at(1, 3), true, &voters()), VoteRestriction::Limited(VoteFloor::NoCandidate));
    }

    #[test]
    fn a_member_whose_name_is_known_has_lost_its_log() {
        let mut guard = VoteGuard::default();
        guard.record_report(MemberId::new(2), Standing { knows_you: true, ..standing(1, 3) });
        assert_eq!(guard.verdict(OWN, at(1, 3), true, &voters()), VoteRestriction::Limited(VoteFloor::NoCandidate));
    }

    #[test]
    fn a_member_with_a_truncated_log_votes_for_the_longest_log_after_all_reports() {
        let mut guard = VoteGuard::default();
        guard.record_report(MemberId::new(2), standing(3, 50));
        assert_eq!(guard.verdict(OWN, at(3, 60), false, &voters()), VoteRestriction::Limited(VoteFloor::NoCandidate));
        guard.record_report(MemberId::new(3), standing(4, 40));
        assert_eq!(guard.verdict(OWN, at(3, 60), false, &voters()), VoteRestriction::Limited(from(4, 40)));
        guard.record_report(MemberId::new(3), standing(3, 40));
        assert_eq!(guard.verdict(OWN, at(3, 60), false, &voters()), VoteRestriction::Limited(from(3, 60)));
        guard.prove();
        assert_eq!(guard.verdict(OWN, at(3, 60), false, &voters()), VoteRestriction::Free);
    }

    #[test]
    fn the_log_of_a_learner_does_not_count() {
        let mut guard = VoteGuard::default();
        guard.record_report(MemberId::new(2), Standing { voters: vec![OWN, MemberId::new(2)], ..standing(4, 47) });
        guard.record_report(MemberId::new(64), Standing { voters: vec![OWN, MemberId::new(2)], ..standing(4, 50) });
        let voters = [OWN, MemberId::new(2)];
        assert_eq!(guard.verdict(OWN, at(4, 46), false, &voters), VoteRestriction::Limited(from(4, 47)));
        let promoted = vec![OWN, MemberId::new(2), MemberId::new(64)];
        guard.record_report(MemberId::new(2), Standing { voters: promoted, ..standing(4, 47) });
        let floor = VoteRestriction::Limited(from(4, 50));
        assert_eq!(guard.verdict(OWN, at(4, 46), false, &voters), floor, "another member has applied its promotion");
    }

    #[test]
    fn a_new_member_votes_after_reports_from_all_voters() {
        let mut guard = VoteGuard::default();
        assert_eq!(guard.verdict(OWN, at(0, 0), true, &[]), VoteRestriction::Limited(VoteFloor::NoCandidate));
        guard.record_report(MemberId::new(9), Standing { voters: Vec::new(), ..standing(0, 0) });
        guard.record_report(MemberId::new(2), Standing { voters: vec![OWN, MemberId::new(2)], ..standing(4, 40) });
        assert_eq!(guard.verdict(OWN, at(0, 0), true, &[]), VoteRestriction::Limited(from(4, 40)));
        guard.record_report(MemberId::new(2), Standing { voters: voters(), ..standing(5, 50) });
        assert_eq!(
            guard.verdict(OWN, at(0, 0), true, &[]),
            VoteRestriction::Limited(VoteFloor::NoCandidate),
            "one is missing"
        );
    }

    #[test]
    fn leaders_are_followed_after_reports_that_show_every_newer_leader() {
        let voters: Vec<MemberId> = (1..=5).map(MemberId::new).collect();
        let report = |term| Standing { voters: voters.clone(), term: Some(Term::new(term)), ..standing(term, 9) };
        let mut guard = VoteGuard::default();
        for (member, term, floor) in
            [(2, 3, None), (3, 3, None), (4, 5, Some(Term::new(5))), (5, 3, Some(Term::new(5)))]
        {
            guard.record_report(MemberId::new(member), report(term));
            assert_eq!(guard.leader_floor(OWN, at(1, 3), &voters), floor);
        }
        let learner = MemberId::new(9);
        assert_eq!(VoteGuard::default().leader_floor(learner, at(0, 0), &voters), Some(Term::ZERO));
    }

    #[test]
    fn an_only_voter_is_unrestricted() {
        assert_eq!(VoteGuard::default().verdict(OWN, at(3, 9), false, &[OWN]), VoteRestriction::Free);
    }
}
