//! Checks that each proposal is applied at most once, and that the numbered proposals of a process are applied in their order.
//! After its client has left, a numbered proposal must not move to a later term.

use std::collections::{BTreeMap, BTreeSet};

use super::CheckResult;

/// A member, and a sequence number of its proposals.
type Id = (u64, u64);

/// The proposals of one process.
#[derive(Default)]
struct Sequence {
    /// The number after the last one.
    end: u64,
    /// From this number on, the order is promised.
    ordered_from: Option<u64>,
    applied: BTreeSet<u64>,
}

#[derive(Default)]
pub(crate) struct ProposalChecker {
    /// By their first proposals.
    sequences: BTreeMap<Id, Sequence>,
    /// The proposals in any member's log by index and term, and whether each is a lease renewal.
    entries: BTreeMap<(u64, u64), (Id, bool)>,
    /// The term of the proposer when the client left.
    abandoned: BTreeMap<Id, u64>,
    /// The last entry that any member has applied.
    applied: u64,
}

impl ProposalChecker {
    /// Records that the process whose first proposal is `first` has used the numbers before `end`.
    pub(crate) fn proposes(&mut self, first: Id, end: u64, are_next_ordered: bool) {
        let sequence = self.sequences.entry(first).or_default();
        sequence.end = end;
        sequence.ordered_from = sequence.ordered_from.or(are_next_ordered.then_some(end));
    }

    pub(crate) fn abandons(&mut self, id: Id, term: u64) {
        self.abandoned.insert(id, term);
    }

    pub(crate) fn appends(&mut self, (index, term): (u64, u64), proposal: Option<(Id, bool)>) {
        // An only voter may lose an entry with its term, and use both again.
        self.entries.remove(&(index, term));
        self.entries.extend(proposal.map(|proposal| ((index, term), proposal)));
    }

    /// Checks the entries up to `last`, which a member has applied. `term_of` looks into its log.
    pub(crate) fn applies(&mut self, last: u64, term_of: impl Fn(u64) -> u64) -> CheckResult {
        while self.applied < last {
            self.applied += 1;
            let index = self.applied;
            let Some(((member, seq), is_renewal)) = self.entries.remove(&(index, term_of(index))) else { continue };
            let latest = self.sequences.range_mut((member, 0)..=(member, seq)).next_back();
            let Some((_, sequence)) = latest.filter(|(_, sequence)| seq < sequence.end) else { continue };

            // Below format level 7, members repeat renewals without any protection.
            let is_ordered = sequence.ordered_from.is_some_and(|first| seq >= first);
            if !sequence.applied.insert(seq) && (is_ordered || !is_renewal) {
                return Err(format!("entry {index} applies proposal {seq} of member {member} a second time"));
            }
            if is_ordered && sequence.applied.last() != Some(&seq) {
                return Err(format!("entry {index} applies proposal {seq} of member {member} after a later one"));
            }
            if is_ordered && self.abandoned.get(&(member, seq)).is_some_and(|term| *term < term_of(index)) {
                return Err(format!("entry {index} repeats proposal {seq} of member {member}, whose client had left"));
            }
        }
        Ok(())
    }
}

#[test]
fn repeated_overtaken_and_abandoned_proposals_are_found() {
    let check = |seqs: &[u64]| {
        let mut checker = ProposalChecker::default();
        checker.proposes((1, 10), 12, true);
        checker.proposes((1, 10), 20, true);
        checker.abandons((1, 14), 2);
        checker.abandons((1, 15), 1);
        (1..).zip(seqs).for_each(|(index, seq)| checker.appends((index, 2), Some(((1, *seq), false))));
        checker.applies(seqs.len() as u64, |_| 2)
    };
    assert_eq!(check(&[11, 10, 12, 14]), Ok(()));
    assert!(check(&[10, 10]).unwrap_err().ends_with("a second time"));
    assert!(check(&[15]).unwrap_err().ends_with("had left"));
    assert!(check(&[13, 12]).unwrap_err().ends_with("after a later one"));
}
