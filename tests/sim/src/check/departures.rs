//! Checks that no write leaves its member after the client has left, or after the client's deadline.

use std::collections::BTreeMap;

use super::CheckResult;

/// A member, and a sequence number of its proposals.
type Id = (u64, u64);

struct Write<C> {
    client: C,
    deadline: u64,
    has_left: bool,
}

/// `C` identifies a request.
pub(crate) struct DepartureChecker<C> {
    writes: BTreeMap<Id, Write<C>>,
}

impl<C> Default for DepartureChecker<C> {
    fn default() -> Self {
        Self { writes: BTreeMap::new() }
    }
}

impl<C: PartialEq> DepartureChecker<C> {
    pub(crate) fn accepts(&mut self, id: Id, client: C) {
        self.writes.insert(id, Write { client, deadline: u64::MAX, has_left: false });
    }

    /// Forgets a write that raft has rejected, because the next write gets its number.
    pub(crate) fn rejects(&mut self, client: C) {
        self.writes.retain(|_, write| write.client != client);
    }

    pub(crate) fn limits(&mut self, id: Id, deadline: u64) {
        self.writes.entry(id).and_modify(|write| write.deadline = deadline);
    }

    /// Checks a write in a message of its member to the leader, or else in that member's log. A write returns to that log after it has left.
    pub(crate) fn leaves(&mut self, id: Id, is_message: bool, now: u64) -> CheckResult {
        let Some(write) = self.writes.get_mut(&id) else { return Ok(()) };
        let is_new = !std::mem::replace(&mut write.has_left, true) || is_message;
        if is_new && now >= write.deadline {
            return Err(format!("member {} sends proposal {}, whose client no longer waits", id.0, id.1));
        }
        Ok(())
    }
}

#[test]
fn late_first_attempts_and_repetitions_are_found() {
    let check = |attempts: &[(bool, u64)]| {
        let mut checker = DepartureChecker::default();
        checker.accepts((1, 10), ());
        checker.limits((1, 10), 5);
        attempts.iter().all(|&(is_message, now)| checker.leaves((1, 10), is_message, now).is_ok())
    };
    assert!(check(&[(true, 3), (true, 4), (false, 9)]));
    assert!(!check(&[(false, 5)]) && !check(&[(true, 5)]) && !check(&[(true, 4), (true, 5)]));
}
