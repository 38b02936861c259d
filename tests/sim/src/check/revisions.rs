//! Checks that all responses, events and states of the v3 API are consistent with a single history of revisions.
//!
//! - Each revision has one content. Except for serializable reads and lease renewals, a response never has an older
//!   revision than one that any client had received before the request began.
//! - Every response follows from a replay of all revisions, in which transactions are atomic.
//! - Watchers receive every change once and in order.
//! - Unless it is revoked, no lease ends before its TTL has passed since the last renewal.
//! - At most one client holds the lock.
//!
//! All times are true times, independent of the clocks of members.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use super::{CheckResult, ValueId};

/// The change of one key in a revision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyChange {
    pub key: Vec<u8>,
    /// `None` if the key was deleted.
    pub value: Option<ValueId>,
}

/// A statement of a response about its revision.
#[derive(Clone, Debug)]
pub enum Claim {
    /// The operation has created the revision, and has written this value to these keys.
    Wrote(Vec<Vec<u8>>, ValueId),
    /// The operation has deleted this number of keys in the range. If there were none, it hasn't created a revision.
    Deleted(KeySpan, u64),
    /// The keys in the range, with their values and modified revisions.
    Found(KeySpan, Vec<(Vec<u8>, ValueId, u64)>),
    /// Before the operation, the key had this modified revision, or 0 if it didn't exist.
    ConditionHeld(Vec<u8>, u64),
    /// The key had another modified revision.
    ConditionFailed(Vec<u8>, u64),
    /// Before the operation, the key existed, and its value had this order relative to the given one.
    OrderHeld(Vec<u8>, Ordering, ValueId),
    /// The key didn't exist, or its value had another order.
    OrderFailed(Vec<u8>, Ordering, ValueId),
    /// The operation has created the revision, and has written the key with the value that it had before.
    KeptValue(Vec<u8>),
}

/// From the first key up to, but not including, the second one.
pub type KeySpan = (Vec<u8>, Vec<u8>);

fn is_in((from, to): &KeySpan, key: &[u8]) -> bool {
    from.as_slice() <= key && key < to.as_slice()
}

/// The order of the bytes of two values. They begin with their number and a hyphen.
fn order(one: ValueId, other: ValueId) -> Ordering {
    format!("{one}-").cmp(&format!("{other}-"))
}

/// The changes that a watcher has received without interruption.
#[derive(Clone, Debug)]
pub struct V3WatchSession {
    pub span: KeySpan,
    /// The first watched revision.
    pub from: u64,
    pub received: Vec<(u64, KeyChange)>,
    /// The watcher must have received all changes up to this revision.
    pub complete_until: u64,
}

#[derive(Clone, Copy, Debug, Default)]
struct LeasePromise {
    /// The lease must not end before this time.
    until: u64,
    /// Whether a client has requested the revocation of the lease.
    may_end: bool,
    /// When the end of the lease was first seen.
    ended: Option<u64>,
}

#[derive(Default)]
pub struct RevisionChecker {
    revisions: BTreeMap<u64, Vec<KeyChange>>,
    claims: Vec<(u64, Claim)>,
    /// The latest revision in an answer.
    latest: u64,
    leases: BTreeMap<i64, LeasePromise>,
    /// The leases with which clients have acquired the lock.
    holders: BTreeSet<i64>,
}

impl RevisionChecker {
    /// Records the changes of a revision. Fails if other changes are known.
    pub fn record(&mut self, revision: u64, changes: Vec<KeyChange>) -> CheckResult {
        let known = self.revisions.entry(revision).or_insert_with(|| changes.clone());
        if *known == changes {
            return Ok(());
        }
        Err(format!("revision {revision} has the changes {changes:?}, but had {known:?}"))
    }

    pub const fn latest(&self) -> u64 {
        self.latest
    }

    /// Checks the revision in a response. `min_revision` was the latest known revision when the operation began. The revision
    /// of a write must be higher.
    pub fn check_revision(&mut self, min_revision: u64, revision: u64, writes: bool) -> CheckResult {
        self.latest = self.latest.max(revision);
        if revision < min_revision + u64::from(writes) {
            return Err(format!("an operation returned revision {revision}, but began after {min_revision} was known"));
        }
        Ok(())
    }

    /// Adds a statement of a response about its revision, for [`RevisionChecker::check`].
    pub fn add_claim(&mut self, revision: u64, claim: Claim) {
        self.claims.push((revision, claim));
    }

    /// Records that a client has learned at `now` that its lease lasts until `until`. Fails if the lease ended before
    /// `until`, or if two clients then hold the lock.
    pub fn promise(&mut self, lease: i64, until: u64, now: u64) -> CheckResult {
        let promise = self.leases.entry(lease).or_default();
        promise.until = promise.until.max(until);
        if let Some(ended) = promise.ended.filter(|ended| *ended < until && !promise.may_end) {
            return Err(format!(
                "lease {lease} ended at {ended}, but a later answer to a client promised that it lasts until {until}"
            ));
        }
        self.check_holders(now)
    }

    /// Records that a client has learned at `now` that it has the lock. Fails if another client still holds the lock.
    pub fn lock_acquired(&mut self, lease: i64, now: u64) -> CheckResult {
        self.holders.insert(lease);
        self.check_holders(now)
    }

    fn check_holders(&mut self, now: u64) -> CheckResult {
        let leases = &self.leases;
        let lasts = |lease: &i64| leases.get(lease).is_some_and(|promise| !promise.may_end && now < promise.until);
        let holders: Vec<&i64> = self.holders.iter().filter(|lease| lasts(lease)).collect();
        if holders.len() < 2 { Ok(()) } else { Err(format!("leases {holders:?} hold the same lock at {now}")) }
    }

    /// Records that a client requests the revocation of the lease, which may therefore end early.
    pub fn may_end(&mut self, lease: i64) {
        self.leases.entry(lease).or_default().may_end = true;
    }

    /// Records that the lease has ended, and that its key was deleted. Fails if this is too early.
    pub fn lease_ended(&mut self, lease: i64, now: u64) -> CheckResult {
        let promise = self.leases.entry(lease).or_default();
        promise.ended.get_or_insert(now);
        if promise.may_end || now >= promise.until {
            return Ok(());
        }
        Err(format!("lease {lease} ended at {now}, but should last until {}", promise.until))
    }

    /// Compares the changes that a watcher has received with the recorded revisions.
    pub fn check_watch(&self, session: &V3WatchSession) -> CheckResult {
        let complete_until = session.complete_until.max(session.received.last().map_or(0, |(revision, _)| *revision));
        let revisions = self.revisions.range(session.from..=complete_until.max(session.from));
        let changes = revisions.flat_map(|(revision, changes)| changes.iter().map(move |change| (*revision, change)));
        let mut happened =
            changes.filter(|(revision, change)| *revision <= complete_until && is_in(&session.span, &change.key));
        for (revision, change) in &session.received {
            let next = happened.next();
            if next != Some((*revision, change)) {
                return Err(format!("a watcher received {change:?} of revision {revision} instead of {next:?}"));
            }
        }
        happened.next().map_or(Ok(()), |missed| Err(format!("a watcher from {} missed {missed:?}", session.from)))
    }

    /// Replays all revisions and compares them with the answers. `last` and `state` are the final revision and keys of
    /// a member.
    pub fn check(&mut self, last: u64, state: &BTreeMap<Vec<u8>, ValueId>) -> CheckResult {
        if last < self.latest {
            return Err(format!("the cluster is at revision {last}, but {} was acknowledged", self.latest));
        }
        self.claims.sort_by_key(|(revision, _)| *revision);
        let (mut now, mut before) = (BTreeMap::<Vec<u8>, (ValueId, u64)>::new(), BTreeMap::<_, (ValueId, u64)>::new());
        let mut claims = self.claims.iter().peekable();
        let revisions: BTreeSet<u64> =
            self.revisions.keys().copied().chain(self.claims.iter().map(|(revision, _)| *revision)).collect();
        for revision in revisions {
            before.clone_from(&now);
            let changes = self.revisions.get(&revision).map_or(&[][..], Vec::as_slice);
            for KeyChange { key, value } in changes {
                match value {
                    Some(value) => drop(now.insert(key.clone(), (*value, revision))),
                    None => drop(now.remove(key)),
                }
            }
            while let Some((_, claim)) = claims.next_if(|(of, _)| *of == revision) {
                let changed = |state: &BTreeMap<Vec<u8>, (ValueId, u64)>, key| state.get(key).map_or(0, |(_, at)| *at);
                let fits = match claim {
                    Claim::Wrote(keys, value) => {
                        changes.iter().map(|c| &c.key).eq(keys) && changes.iter().all(|c| c.value == Some(*value))
                    }
                    Claim::Deleted(_, 0) => true,
                    Claim::Deleted(span, count) => {
                        changes.len() as u64 == *count
                            && changes.iter().all(|change| change.value.is_none() && is_in(span, &change.key))
                            && !now.keys().any(|key| is_in(span, key))
                    }
                    Claim::Found(span, found) => {
                        let there = now.iter().filter(|(key, _)| is_in(span, key));
                        there
                            .map(|(key, (value, at))| (key, value, at))
                            .eq(found.iter().map(|(key, value, at)| (key, value, at)))
                    }
                    Claim::ConditionHeld(key, at) => changed(&before, key) == *at,
                    Claim::ConditionFailed(key, at) => changed(&now, key) != *at,
                    Claim::OrderHeld(key, wanted, operand) => {
                        before.get(key).is_some_and(|(value, _)| order(*value, *operand) == *wanted)
                    }
                    Claim::OrderFailed(key, wanted, operand) => {
                        now.get(key).is_none_or(|(value, _)| order(*value, *operand) != *wanted)
                    }
                    Claim::KeptValue(key) => before
                        .get(key)
                        .is_some_and(|(value, _)| changes == [KeyChange { key: key.clone(), value: Some(*value) }]),
                };
                if !fits {
                    return Err(format!(
                        "an answer at revision {revision} says {claim:?}, but the changes are {changes:?} after {before:?}"
                    ));
                }
            }
        }
        if now.iter().map(|(key, (value, _))| (key, value)).eq(state) {
            return Ok(());
        }
        Err(format!("the cluster has {state:?} instead of {now:?}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(key: &str, value: ValueId) -> KeyChange {
        KeyChange { key: key.into(), value: Some(value) }
    }

    fn span(from: &str, to: &str) -> KeySpan {
        (from.into(), to.into())
    }

    fn history() -> RevisionChecker {
        let mut revisions = RevisionChecker::default();
        revisions.record(2, vec![put("a", 1), put("b", 1)]).unwrap();
        revisions.record(3, vec![put("a", 2)]).unwrap();
        revisions.record(4, vec![KeyChange { key: "b".into(), value: None }]).unwrap();
        revisions
    }

    #[test]
    fn revisions_have_one_content_and_never_go_back() {
        let mut revisions = history();
        revisions.record(3, vec![put("a", 2)]).unwrap();
        assert!(revisions.record(3, vec![put("a", 3)]).is_err());
        assert!(revisions.record(2, vec![put("a", 1)]).is_err(), "only half of the changes");
        revisions.check_revision(2, 3, true).unwrap();
        revisions.check_revision(3, 3, false).unwrap();
        assert!(revisions.check_revision(3, 3, true).is_err(), "the revision of another write");
        assert!(revisions.check_revision(3, 2, false).is_err(), "a stale read");
    }

    #[test]
    fn responses_must_match_the_revisions() {
        let end = BTreeMap::from([(b"a".to_vec(), 2)]);
        let found = |found: &[(&str, ValueId, u64)]| {
            Claim::Found(span("a", "c"), found.iter().map(|(key, value, at)| ((*key).into(), *value, *at)).collect())
        };
        let good = [
            (2, Claim::Wrote(vec!["a".into(), "b".into()], 1)),
            (2, found(&[("a", 1, 2), ("b", 1, 2)])),
            (3, found(&[("a", 2, 3), ("b", 1, 2)])),
            (3, Claim::ConditionHeld("a".into(), 2)),
            (3, Claim::ConditionFailed("a".into(), 2)),
            (3, Claim::OrderHeld("a".into(), Ordering::Less, 10)),
            (3, Claim::OrderFailed("a".into(), Ordering::Less, 10)),
            (4, Claim::OrderFailed("b".into(), Ordering::Equal, 1)),
            (4, Claim::Deleted(span("b", "c"), 1)),
            (4, Claim::Deleted(span("x", "y"), 0)),
        ];
        for (revision, claim) in good {
            let mut revisions = history();
            revisions.add_claim(revision, claim);
            revisions.check(4, &end).unwrap();
        }
        let bad = [
            (3, Claim::Wrote(vec!["a".into()], 1)),
            (2, Claim::Wrote(vec!["a".into()], 1)),
            (3, found(&[("a", 2, 3)])),
            (4, found(&[("a", 2, 3), ("b", 1, 2)])),
            (3, Claim::ConditionHeld("a".into(), 3)),
            (3, Claim::ConditionFailed("a".into(), 3)),
            (3, Claim::OrderHeld("a".into(), Ordering::Equal, 2)),
            (3, Claim::OrderFailed("a".into(), Ordering::Greater, 10)),
            (3, Claim::KeptValue("a".into())),
            (4, Claim::Deleted(span("a", "c"), 2)),
        ];
        for (revision, claim) in bad {
            let mut revisions = history();
            revisions.add_claim(revision, claim.clone());
            assert!(revisions.check(4, &end).is_err(), "{claim:?} at {revision}");
        }
        assert!(history().check(4, &BTreeMap::new()).is_err(), "a lost key");
        let mut revisions = history();
        revisions.check_revision(0, 5, true).unwrap();
        assert!(revisions.check(4, &end).is_err(), "a lost end");
    }

    #[test]
    fn wrong_watches_and_lease_ends_are_rejected() {
        let revisions = history();
        let session = |from, received: &[(u64, KeyChange)], complete_until| V3WatchSession {
            span: span("a", "b"),
            from,
            received: received.to_vec(),
            complete_until,
        };
        revisions.check_watch(&session(1, &[(2, put("a", 1)), (3, put("a", 2))], 4)).unwrap();
        revisions.check_watch(&session(3, &[(3, put("a", 2))], 0)).unwrap();
        revisions.check_watch(&session(5, &[], 4)).unwrap();
        assert!(revisions.check_watch(&session(1, &[(3, put("a", 2))], 4)).is_err(), "one is missing");
        assert!(revisions.check_watch(&session(3, &[], 4)).is_err(), "the last one is missing");
        assert!(revisions.check_watch(&session(3, &[(3, put("a", 2)), (3, put("a", 2))], 4)).is_err(), "twice");
        let mut revisions = RevisionChecker::default();
        revisions.promise(7, 1000, 0).unwrap();
        revisions.lease_ended(7, 1000).unwrap();
        assert!(revisions.lease_ended(7, 999).is_err());
        assert!(revisions.promise(7, 1001, 1010).is_err(), "the renewal had no effect");
        revisions.may_end(7);
        revisions.lease_ended(7, 1).unwrap();
        revisions.promise(7, 1002, 1010).unwrap();
    }

    #[test]
    fn second_holder_of_a_lock_is_rejected() {
        let mut revisions = RevisionChecker::default();
        for lease in [1, 2, 3] {
            revisions.promise(lease, 1000, 0).unwrap();
        }
        revisions.lock_acquired(1, 10).unwrap();
        assert!(revisions.lock_acquired(2, 999).is_err());
        revisions.lock_acquired(2, 1000).unwrap();
        revisions.promise(2, 3000, 1100).unwrap();
        assert!(revisions.promise(1, 2000, 1200).is_err(), "a late renewal makes two clients hold the lock");
        revisions.may_end(1);
        revisions.may_end(2);
        revisions.lock_acquired(3, 1300).unwrap();
    }
}
