//! Checks that members have equal states after the same entry, that each term has one leader, and that the applied
//! entry, the committed entry and the store index of a running member never go back.

use std::collections::BTreeMap;

use super::CheckResult;

/// For how many applied entries digests are kept. Members that are further behind are compared when they have caught up.
const KEPT_ENTRIES: u64 = 4000;

#[derive(Default)]
pub struct StateChecker {
    /// The digest of the state after each applied entry, and the first host that had this state.
    digests: BTreeMap<u64, (u64, u8)>,
    /// The digests of the events for watchers, by the last applied entry and the first event that is kept. Members that
    /// took a snapshot on a full disk keep fewer events.
    histories: BTreeMap<(u64, u64), (u64, u8)>,
    /// The leader of each term.
    leaders: BTreeMap<u64, u64>,
    /// How many states that were rebuilt from logs have been compared.
    pub replayed: u64,
    /// For each host: its number of starts, applied entry, committed entry, and store index.
    positions: BTreeMap<u8, (u32, [u64; 3])>,
}

impl StateChecker {
    /// Compares the state of a host after the entry `applied` with that of other hosts.
    pub fn check_digest(&mut self, host: u8, applied: u64, digest: u64) -> CheckResult {
        let (known, of) = *self.digests.entry(applied).or_insert((digest, host));
        if known != digest {
            return Err(format!("hosts {of} and {host} differ after applying entry {applied}"));
        }
        while self.digests.first_key_value().is_some_and(|(first, _)| first + KEPT_ENTRIES < applied) {
            self.digests.pop_first();
        }
        Ok(())
    }

    /// Compares a state that was rebuilt from the host's log, if it has a digest, and the one after that entry is known.
    pub fn check_replay(&mut self, host: u8, applied: u64, digest: impl FnOnce() -> Option<u64>) -> CheckResult {
        let Some((known, _)) = self.digests.get(&applied) else { return Ok(()) };
        let Some(digest) = digest() else { return Ok(()) };
        self.replayed += 1;
        if digest == *known {
            return Ok(());
        }
        Err(format!("the replayed log of host {host} gives another state after entry {applied} than the members had"))
    }

    /// Compares the events that a host keeps for watchers with those of hosts that keep the same first event.
    pub fn check_history(&mut self, host: u8, applied: u64, (first, digest): (u64, u64)) -> CheckResult {
        let (known, of) = *self.histories.entry((applied, first)).or_insert((digest, host));
        if known != digest {
            return Err(format!("the histories of hosts {of} and {host} differ after entry {applied}"));
        }
        while self.histories.first_key_value().is_some_and(|((oldest, _), _)| oldest + KEPT_ENTRIES < applied) {
            self.histories.pop_first();
        }
        Ok(())
    }

    /// Fails if the term has another leader.
    pub fn record_leader(&mut self, member: u64, term: u64) -> CheckResult {
        let known = *self.leaders.entry(term).or_insert(member);
        if known != member {
            return Err(format!("members {known:x} and {member:x} both lead in term {term}"));
        }
        Ok(())
    }

    /// Checks the applied entry, the committed entry, and the store index. Fails if one of them was higher before, unless
    /// the host was restarted.
    pub fn check_positions(&mut self, host: u8, incarnation: u32, positions: [u64; 3]) -> CheckResult {
        let (known_incarnation, known) = self.positions.entry(host).or_insert((incarnation, positions));
        if *known_incarnation != incarnation {
            (*known_incarnation, *known) = (incarnation, positions);
        }
        if let Some(at) = (0..3).find(|&at| positions[at] < known[at]) {
            let what = ["applied entry", "committed entry", "index"][at];
            return Err(format!("the {what} of host {host} moved back from {} to {}", known[at], positions[at]));
        }
        *known = positions;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_states_pass_and_different_ones_are_rejected() {
        let mut states = StateChecker::default();
        states.check_digest(1, 10, 77).unwrap();
        states.check_digest(2, 10, 77).unwrap();
        assert!(states.check_digest(3, 10, 78).is_err(), "another state");
        states.check_replay(1, 10, || Some(77)).unwrap();
        states.check_replay(1, 11, || Some(78)).unwrap();
        assert!(states.check_replay(1, 10, || Some(78)).is_err() && states.replayed == 2, "another replayed state");
        states.check_history(1, 10, (4, 77)).unwrap();
        states.check_history(2, 10, (5, 78)).unwrap();
        assert!(states.check_history(3, 10, (4, 78)).is_err(), "another history");
        states.record_leader(1, 5).unwrap();
        states.record_leader(1, 5).unwrap();
        assert!(states.record_leader(2, 5).is_err(), "two leaders");
        states.check_positions(1, 1, [5, 6, 7]).unwrap();
        assert!(states.check_positions(1, 1, [4, 6, 7]).is_err(), "applied goes back");
        assert!(states.check_positions(1, 1, [5, 6, 6]).is_err(), "the index goes back");
        states.check_positions(1, 2, [3, 3, 3]).unwrap();
    }
}
