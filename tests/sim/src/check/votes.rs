//! Checks the votes in messages between members. The promises of a member remain binding after a crash.
//!
//! A member votes for one candidate per term. It never votes for a candidate, including itself, whose log lacks entries that
//! the member has acknowledged, unless a later leader has replaced these entries (raft paper, sections 5.2 and 5.4.1).
//!
//! That also holds after the member has lost its data, while another member has the entries. A leader sends entries before it writes
//! them, so its crash can destroy their last copy. They were never on a quorum then, and no candidate can have them.

use std::collections::BTreeMap;

use super::CheckResult;

/// The term and index of a log's last entry. Raft compares logs by them.
type LogEnd = (u64, u64);

/// The end of the log that a member has acknowledged.
#[derive(Clone, Copy, Debug)]
struct Acknowledgement {
    /// The term of the leader that received the acknowledgement.
    leader_term: u64,
    /// The term may be lower than the real one, if not all entries were seen.
    log_end: LogEnd,
    /// Whether the member has lost data since.
    is_lost: bool,
}

#[derive(Default)]
pub struct VoteChecker {
    /// The candidate that a member voted for in a term.
    votes_given: BTreeMap<(u64, u64), u64>,
    /// Where the log of a candidate ends in a term.
    candidate_logs: BTreeMap<(u64, u64), LogEnd>,
    /// By term of the leader and term of the entries: the lowest index at which such an entry was seen.
    term_starts: BTreeMap<u64, BTreeMap<u64, u64>>,
    acknowledged: BTreeMap<u64, Acknowledgement>,
    /// The leader of each term, unless it has lost data since.
    intact_leaders: BTreeMap<u64, u64>,
}

impl VoteChecker {
    /// A candidate requests votes, which implies that it votes for itself.
    pub fn requests_vote(&mut self, candidate: u64, term: u64, log_end: (u64, u64)) -> CheckResult {
        self.candidate_logs.insert((candidate, term), log_end);
        self.votes(candidate, term, candidate)
    }

    /// A member votes for a candidate.
    pub fn votes(&mut self, member: u64, term: u64, candidate: u64) -> CheckResult {
        let known = *self.votes_given.entry((member, term)).or_insert(candidate);
        if known != candidate {
            return Err(format!("member {member:x} votes for {known:x} and for {candidate:x} in term {term}"));
        }
        let (Some(acknowledged), Some(log_end)) =
            (self.acknowledged.get(&member), self.candidate_logs.get(&(candidate, term)))
        else {
            return Ok(());
        };
        if *log_end < acknowledged.log_end {
            return Err(format!(
                "member {member:x} votes in term {term} for {candidate:x}, whose log ends at {log_end:?} (term, index), but \
                 has acknowledged {:?}",
                acknowledged.log_end
            ));
        }
        Ok(())
    }

    /// Whether a member has requested votes in a term, even if it has forgotten that.
    pub(crate) fn was_candidate(&self, member: u64, term: u64) -> bool {
        self.candidate_logs.contains_key(&(member, term))
    }

    /// A member has lost data, and with it the candidacies for which no other member has voted. Such a candidacy has
    /// ended with the process and can't win, so the member may give its vote of that term to another candidate.
    pub fn loses_data(&mut self, member: u64) {
        let of_others = self.votes_given.iter().filter(|((voter, _), vote)| *voter != member && **vote == member);
        let supported_terms: Vec<u64> = of_others.map(|((_, term), _)| *term).collect();
        self.votes_given
            .retain(|(voter, term), vote| (*voter, *vote) != (member, member) || supported_terms.contains(term));

        self.intact_leaders.retain(|_, leader| *leader != member);
        if let Some(known) = self.acknowledged.get_mut(&member) {
            known.is_lost = true;
        }
    }

    /// A member has started with this log, which lacks the entries that it has sent as a leader but not written.
    pub(crate) fn restarts(&mut self, member: u64, log_end: LogEnd) {
        let intact = self.acknowledged.values().filter(|known| !known.is_lost);
        let last_copy = intact.map(|known| known.log_end).fold(log_end, Ord::max);

        for known in self.acknowledged.values_mut().filter(|known| known.is_lost) {
            if self.intact_leaders.get(&known.leader_term) == Some(&member) {
                known.log_end = known.log_end.min(last_copy);
            }
        }
    }

    /// A member has sent entries in this term.
    pub(crate) fn leads(&mut self, member: u64, term: u64) {
        self.intact_leaders.insert(term, member);
    }

    /// The leader of the term `leader_term` has sent or mentioned this entry.
    pub fn leader_has_entry(&mut self, leader_term: u64, entry_term: u64, index: u64) {
        let first = self.term_starts.entry(leader_term).or_default().entry(entry_term).or_insert(index);
        *first = index.min(*first);
    }

    /// A member acknowledges the log of a leader up to `index`.
    pub fn acknowledges(&mut self, member: u64, leader_term: u64, index: u64) {
        // Terms never decrease along a log. So the term of the entry is at least the highest one that starts at or
        // before it.
        let term_starts = self.term_starts.get(&leader_term).into_iter().flatten();
        let Some(term) = term_starts.filter(|(_, first)| **first <= index).map(|(term, _)| *term).max() else { return };
        let new = Acknowledgement { leader_term, log_end: (term, index), is_lost: false };
        let known = self.acknowledged.entry(member).or_insert(new);
        if (new.leader_term, new.log_end) >= (known.leader_term, known.log_end) {
            *known = new;
        }
    }

    /// Records that a member has received entries or a snapshot from a leader. A later leader may replace entries that the
    /// member has acknowledged.
    pub fn receives_from_leader(&mut self, member: u64, leader_term: u64) {
        if self.acknowledged.get(&member).is_some_and(|known| known.leader_term < leader_term) {
            self.acknowledged.remove(&member);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn acknowledged() -> VoteChecker {
        let mut votes = VoteChecker::default();
        votes.leader_has_entry(4, 2, 5);
        votes.leader_has_entry(4, 4, 9);
        votes.acknowledges(1, 4, 10);
        votes.acknowledges(1, 4, 7);
        votes
    }

    #[test]
    fn allowed_votes_pass() {
        let mut votes = acknowledged();
        votes.requests_vote(2, 5, (4, 10)).unwrap();
        votes.votes(1, 5, 2).unwrap();
        votes.votes(1, 5, 2).unwrap();
        votes.requests_vote(3, 6, (5, 3)).unwrap();
        votes.votes(1, 6, 3).unwrap();
        votes.requests_vote(2, 7, (3, 8)).unwrap();
        votes.votes(3, 7, 2).unwrap();
        votes.receives_from_leader(1, 4);
        votes.receives_from_leader(1, 6);
        votes.votes(1, 7, 2).unwrap();
    }

    #[test]
    fn a_loss_of_data_only_frees_votes_for_candidacies_without_support() {
        let mut votes = VoteChecker::default();
        votes.votes(1, 4, 2).unwrap();
        votes.requests_vote(1, 5, (3, 9)).unwrap();
        votes.votes(2, 5, 1).unwrap();
        votes.requests_vote(1, 6, (3, 9)).unwrap();
        votes.loses_data(1);
        assert!(votes.votes(1, 4, 3).is_err(), "the vote for another member is binding");
        assert!(votes.votes(1, 5, 3).is_err(), "the member may have been the leader of term 5");
        votes.votes(1, 6, 3).unwrap();
    }

    #[test]
    fn an_acknowledgement_only_ends_with_the_last_copy_of_an_entry_that_the_leader_never_wrote() {
        // Member 2 leads, member 1 has acknowledged entry 10, and the restarted member has entry 9.
        for (losers, third_has, restarted, required) in
            [(&[1][..], 9, 2, 9), (&[], 9, 2, 10), (&[1], 10, 2, 10), (&[1], 9, 3, 10), (&[1, 2], 9, 2, 10)]
        {
            let mut votes = acknowledged();
            votes.leads(2, 4);
            votes.acknowledges(3, 4, third_has);
            losers.iter().for_each(|member| votes.loses_data(*member));
            votes.restarts(restarted, (4, 9));

            assert!(votes.requests_vote(1, 5, (4, required - 1)).is_err(), "{losers:?}");
            assert_eq!(votes.requests_vote(1, 6, (4, required)), Ok(()));
        }
    }

    #[test]
    fn forbidden_votes_are_rejected() {
        let mut votes = acknowledged();
        votes.requests_vote(2, 5, (4, 12)).unwrap();
        votes.votes(1, 5, 2).unwrap();
        votes.requests_vote(3, 5, (4, 12)).unwrap();
        assert!(votes.votes(1, 5, 3).is_err(), "two votes in one term");
        assert!(votes.votes(2, 5, 3).is_err(), "it has already voted for itself");
        assert!(votes.requests_vote(1, 5, (4, 12)).is_err(), "it has already voted for another candidate");
        votes.requests_vote(3, 6, (4, 9)).unwrap();
        assert!(votes.votes(1, 6, 3).is_err(), "the candidate lacks entry 10");
        assert!(votes.requests_vote(1, 8, (4, 9)).is_err(), "the candidate itself lacks entry 10");
        votes.requests_vote(3, 7, (3, 40)).unwrap();
        votes.receives_from_leader(1, 4);
        assert!(votes.votes(1, 7, 3).is_err(), "a longer log of an earlier term");
    }
}
