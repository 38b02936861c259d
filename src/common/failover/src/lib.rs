//! The rule by which `ringctl` and all proxies choose and leave a member. This crate has no sockets and no clock: callers
//! check the members, and report the results to a [`Roster`].
//!
//! 1. Requests go to the member with the best [`Health`]. Among equal members, the one in use stays in use.
//! 2. No member is excluded. If all have failed, all are tried.
//! 3. If there is a choice, a member is checked before its first request, and then every [`CHECK_INTERVAL`].
//! 4. Reads, watches and renewals leave a member that can't serve while another one can.
//! 5. A write goes to a second member only if the first one hasn't received it, or has rejected it before any effect, as with
//!    [`NO_LEADER`].

use std::time::Duration;

/// Time between two checks of a member.
pub const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A member that doesn't answer a check in this time is [`Health::Silent`].
pub const CHECK_LIMIT: Duration = Duration::from_secs(2);
/// The check over HTTP, for [`Health::of_response`]. Alarms don't count, because they apply to all members.
pub const CHECK_PATH: &str = "/health?exclude=NOSPACE&exclude=CORRUPT";
/// The error with which members reject a request before it has any effect.
pub const NO_LEADER: &str = "etcdserver: no leader";
/// Like [`NO_LEADER`], from a member with ringd 0.5.0 that knows that others can serve.
#[doc(hidden)]
pub const REFUSED: &str =
    "etcdserver: this member can't keep up with the cluster, and has refused the request: use another member";

/// See [`Roster::should_leave`]. It is longer than the time in which all members learn of a new leader.
const LEAVE_AFTER: Duration = Duration::from_secs(1);
/// See [`ChoiceLimits::first`].
const HEAD_START: Duration = Duration::from_millis(300);

/// What is known about a member, from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Health {
    /// The member has passed its last check, or wasn't checked yet.
    Serving,
    /// The member responds, but has no leader or rejects requests for another reason. It may still serve local reads.
    Unavailable,
    /// The member doesn't respond in time. It may be paused, or still starting.
    Silent,
    /// A connection to the member has failed.
    Unreachable,
}

impl Health {
    /// The meaning of the body of a response to [`CHECK_PATH`]. Other errors than a failed health check don't count: a member
    /// that rejects further connections still serves the existing ones.
    #[must_use]
    pub fn of_response(body: &[u8]) -> Self {
        const FAILED: &[u8] = br#""health":"false""#;
        if body.windows(FAILED.len()).any(|part| part == FAILED) { Self::Unavailable } else { Self::Serving }
    }
}

/// Time limits for the checks before a request that waits for them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChoiceLimits {
    /// The other members are only checked if the preferred one hasn't passed its check in this time.
    pub first: Duration,
    /// After this time, the request goes to the best member that was found.
    pub all: Duration,
}

impl ChoiceLimits {
    /// The limits for a client with these timeouts for a connection and for a request. Half of the time is left for the request.
    #[must_use]
    pub fn new(connect_timeout: Duration, request_timeout: Duration) -> Self {
        let all = connect_timeout.min(request_timeout / 2);
        Self { first: HEAD_START.min(all / 2), all }
    }
}

#[derive(Clone, Debug)]
struct Entry<M> {
    member: M,
    health: Health,
    /// When the member began or ceased to serve.
    since: Duration,
    /// The end of the time in which other serving members are preferred.
    held_until: Duration,
}

impl<M> Entry<M> {
    fn rank(&self, now: Duration) -> (Health, bool) {
        (self.health, self.health == Health::Serving && now < self.held_until)
    }
}

/// The members that a client can use, and their health. All times are measured from the same moment.
#[derive(Clone, Debug)]
pub struct Roster<M> {
    entries: Vec<Entry<M>>,
    /// Index of the member in use.
    current: usize,
    hold_off: Duration,
}

impl<M: Clone + PartialEq> Roster<M> {
    /// Creates a roster that uses the first member. For `hold_off` after a member was unreachable, other serving members are
    /// preferred.
    pub fn new(members: impl IntoIterator<Item = M>, hold_off: Duration) -> Self {
        let mut roster = Self { entries: Vec::new(), current: 0, hold_off };
        roster.replace(members);
        roster
    }

    /// Replaces the members. Those that remain keep their health, and the one in use stays in use.
    pub fn replace(&mut self, members: impl IntoIterator<Item = M>) {
        let in_use = self.in_use().cloned();
        let entry = |member| match self.entry(&member) {
            Some(known) => known.clone(),
            None => Entry { member, health: Health::Serving, since: Duration::ZERO, held_until: Duration::ZERO },
        };
        self.entries = members.into_iter().map(entry).collect();
        self.current = in_use.and_then(|member| self.index_of(&member)).unwrap_or(0);
    }

    /// The member in use. `None` if there are no members.
    pub fn in_use(&self) -> Option<&M> {
        self.entries.get(self.current).map(|entry| &entry.member)
    }

    /// Prefers `member` to others with the same health.
    pub fn use_member(&mut self, member: &M) {
        self.current = self.index_of(member).unwrap_or(self.current);
    }

    /// Prefers the members after `member` to others with the same health.
    pub fn use_next_after(&mut self, member: &M) {
        self.current = self.index_of(member).map_or(self.current, |index| (index + 1) % self.entries.len());
    }

    /// Returns the first member of [`Roster::order`], which is then in use.
    pub fn choose(&mut self, now: Duration) -> Option<&M> {
        self.current = self.rotation().min_by_key(|&index| self.entries[index].rank(now))?;
        self.in_use()
    }

    /// All members, in the order in which to try them.
    #[must_use]
    pub fn order(&self, now: Duration) -> Vec<M> {
        let mut entries: Vec<&Entry<M>> = self.rotation().map(|index| &self.entries[index]).collect();
        entries.sort_by_key(|entry| entry.rank(now));
        entries.into_iter().map(|entry| entry.member.clone()).collect()
    }

    /// The members that serve and weren't unreachable recently. They are the start of [`Roster::order`].
    #[must_use]
    pub fn available(&self, now: Duration) -> Vec<M> {
        let entries = self.rotation().map(|index| &self.entries[index]);
        entries.filter(|entry| entry.rank(now) == (Health::Serving, false)).map(|entry| entry.member.clone()).collect()
    }

    /// Whether there is more than one member.
    pub fn has_choice(&self) -> bool {
        self.entries.len() > 1
    }

    #[must_use]
    pub fn is_serving(&self, member: &M) -> bool {
        self.entry(member).is_some_and(|entry| entry.health == Health::Serving)
    }

    /// Records the result of a check or of a failed request. Returns true if the member has begun or ceased to serve.
    pub fn report(&mut self, member: &M, health: Health, now: Duration) -> bool {
        let mut has_changed = false;
        for entry in self.entries.iter_mut().filter(|entry| entry.member == *member) {
            if (entry.health == Health::Serving) != (health == Health::Serving) {
                (entry.since, has_changed) = (now, true);
            }
            if health == Health::Unreachable {
                entry.held_until = now.saturating_add(self.hold_off);
            }
            entry.health = health;
        }
        has_changed
    }

    /// Whether a proxy should interrupt its clients at a member that was just checked. This is the case if the member has
    /// been unable to serve for some time in which another one has served. An election therefore interrupts no client.
    #[must_use]
    pub fn should_leave(&self, member: &M, now: Duration) -> bool {
        let has_lasted = |entry: &Entry<M>| now.saturating_sub(entry.since) >= LEAVE_AFTER;
        self.entry(member).is_some_and(|entry| entry.health != Health::Serving && has_lasted(entry))
            && self.entries.iter().any(|other| other.health == Health::Serving && has_lasted(other))
    }

    /// All indexes, beginning with the one in use.
    fn rotation(&self) -> impl Iterator<Item = usize> + use<M> {
        (self.current..self.entries.len()).chain(0..self.current)
    }

    fn index_of(&self, member: &M) -> Option<usize> {
        self.rotation().find(|&index| self.entries[index].member == *member)
    }

    fn entry(&self, member: &M) -> Option<&Entry<M>> {
        self.entries.iter().find(|entry| entry.member == *member)
    }
}

#[cfg(test)]
mod tests {
    use super::Health::*;
    use super::*;

    const fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    fn order(roster: &Roster<char>, seconds: u64) -> String {
        roster.order(at(seconds)).into_iter().collect()
    }

    #[test]
    fn members_are_ordered_by_health_and_none_is_excluded() {
        let mut roster = Roster::new("abcd".chars(), at(0));
        for (member, health) in [('a', Unreachable), ('b', Silent), ('c', Unavailable)] {
            assert!(roster.report(&member, health, at(1)));
        }
        assert_eq!((order(&roster, 1).as_str(), roster.available(at(1))), ("dcba", vec!['d']));

        for member in "abcd".chars() {
            assert_eq!(roster.report(&member, Unreachable, at(2)), member == 'd');
        }
        assert_eq!((order(&roster, 2).as_str(), roster.available(at(2))), ("abcd", vec![]));
    }

    #[test]
    fn the_member_in_use_stays_in_use_until_another_one_is_better() {
        let mut roster = Roster::new("abc".chars(), at(0));
        roster.report(&'a', Silent, at(1));
        assert_eq!(roster.choose(at(1)), Some(&'b'));
        roster.report(&'a', Serving, at(2));
        assert_eq!(roster.choose(at(2)), Some(&'b'));

        roster.report(&'c', Unavailable, at(3));
        roster.replace("cdb".chars());
        assert_eq!(order(&roster, 3), "bdc");
        roster.use_next_after(&'b');
        assert_eq!(order(&roster, 3), "dbc");

        roster.replace([]);
        assert_eq!(roster.choose(at(4)), None);
    }

    #[test]
    fn a_member_that_was_unreachable_comes_after_other_serving_members() {
        let mut roster = Roster::new("abc".chars(), at(60));
        roster.report(&'a', Unreachable, at(1));
        roster.report(&'a', Serving, at(2));
        roster.report(&'b', Unavailable, at(2));
        assert_eq!((order(&roster, 60).as_str(), order(&roster, 61).as_str()), ("cab", "acb"));
    }

    #[test]
    fn an_election_interrupts_no_client() {
        let mut roster = Roster::new("ab".chars(), at(0));
        roster.report(&'a', Unavailable, at(10));
        assert!(!roster.should_leave(&'a', at(10)), "the other member wasn't checked yet");
        roster.report(&'b', Unavailable, at(10));
        assert!(!roster.should_leave(&'a', at(20)), "no member is better");
        roster.report(&'b', Serving, at(20));
        assert!(!roster.should_leave(&'a', at(20)), "the leader is new");
        assert!(roster.should_leave(&'a', at(21)) && !roster.should_leave(&'b', at(21)));
    }

    #[test]
    fn only_a_failed_health_check_counts() {
        assert_eq!(Health::of_response(br#"{"health":"false","reason":"RAFT NO LEADER"}"#), Unavailable);
        for body in [&br#"{"health":"true"}"#[..], b"too many connections", b""] {
            assert_eq!(Health::of_response(body), Serving);
        }
    }

    #[test]
    fn checks_leave_time_for_the_request() {
        assert_eq!(ChoiceLimits::new(at(2), at(5)), ChoiceLimits { first: HEAD_START, all: at(2) });
        let short = ChoiceLimits::new(at(2), Duration::from_millis(400));
        assert_eq!((short.first.as_millis(), short.all.as_millis()), (100, 200));
    }
}
