//! When a slow leader follows [`Delays::successor`](super::Delays::successor). A needless election is worse than a late one.
//!
//! Invariants:
//! 1. The leader must have been slow for two election timeouts, unless its disk stalls.
//! 2. A pause follows each handover, and doubles with the next one. If the successor is slow from the start, the load is the cause, and the
//!    longest pause begins.
//! 3. A handover would end the catch-up of a follower, because the next leader begins again with a snapshot of its own. So it then needs
//!    delays of half an election timeout.
//! 4. During a pause or a catch-up, a stall must endanger requests.
//! 5. A leader that the operator has chosen may stay as slow as it was then.

use std::time::Duration;

use ringd_storage::ids::{MemberId, Term};
use serde::{Deserialize, Serialize};

use super::FACTOR;
use super::meter::Meter;
use super::verdict::Streak;

pub(super) const FIRST_PAUSE: Duration = Duration::from_secs(10);
pub(super) const PAUSE_MAX: Duration = Duration::from_secs(600);
/// A slow successor may be noticed this late, because no member looks faster until the predecessor's queues have drained.
const OVERLOAD_PATIENCES: u32 = 10;
/// Members that share a disk stall together, and their reports need this many probes to show it.
const CONFIRMING_PROBES: u32 = 3;

/// A handover because of slowness.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct LastHandover {
    term: Term,
    from: MemberId,
    /// The delay of that member.
    delay: Duration,
    pause: Duration,
    age: Duration,
}

/// What the next leader has to know. All members pass it on, so it survives their restarts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Handovers {
    last: Option<LastHandover>,
    /// The term of the last `move-leader`, and its target.
    pub chosen: Option<(Term, MemberId)>,
}

impl Handovers {
    pub fn merge(&mut self, other: Self) {
        let order = |of: &Self| of.last.map(|last| (last.term, last.pause));
        if order(&other) > order(self) {
            self.last = other.last;
        }
        self.chosen = self.chosen.max(other.chosen);
    }

    pub fn advance(&mut self, passed: Duration) {
        self.last.iter_mut().for_each(|last| last.age = last.age.saturating_add(passed));
    }

    /// Begins the pause after a handover. The earlier ones count until the cluster has been calm for long.
    pub fn record(&mut self, term: Term, from: MemberId, delay: Duration) {
        let recent = self.last.filter(|last| last.age.saturating_sub(last.pause) < PAUSE_MAX);
        // The last pause may come from another member's report, and so have any length.
        let pause = recent.map_or(FIRST_PAUSE, |last| last.pause.saturating_mul(2).clamp(FIRST_PAUSE, PAUSE_MAX));
        self.last = Some(LastHandover { term, from, delay, pause, age: Duration::ZERO });
        debug_assert!(self.is_paused(), "invariant 2: a pause follows each handover");
    }

    fn is_paused(&self) -> bool {
        self.last.is_some_and(|last| last.age < last.pause)
    }
}

/// One term in which this member leads.
#[derive(Debug)]
pub(crate) struct Tenure {
    pub term: Term,
    leader: MemberId,
    /// The delay at the election, until the leader has recovered from it.
    first_delay: Option<Duration>,
    streak: Streak,
    age: Duration,
    /// Whether this leader has been much faster than the last one that has handed over.
    has_helped: bool,
}

impl Tenure {
    pub fn begin(term: Term, leader: MemberId, meter: &Meter) -> Self {
        Self {
            term,
            leader,
            first_delay: meter.delays().delay(leader),
            streak: Streak::default(),
            age: Duration::ZERO,
            has_helped: false,
        }
    }

    /// The member to hand over to after a tick of the length `passed`.
    pub fn due_successor(
        &mut self,
        meter: &Meter,
        handovers: &mut Handovers,
        is_catching_up: bool,
        passed: Duration,
    ) -> Option<MemberId> {
        let timing = meter.timing;
        let danger = timing.request_timeout / 2;

        self.first_delay.take_if(|_| !meter.is_suspect(self.leader));
        let is_chosen = handovers.chosen == Some((Term::new(self.term.get() - 1), self.leader));
        let mut accepted = self.first_delay.filter(|_| is_chosen).unwrap_or_default();
        let mut patience = timing.patience();
        if is_catching_up {
            accepted = accepted.max(timing.stall() / FACTOR);
            patience *= 2;
        }

        let successor = meter.delays().successor(self.leader, accepted);
        self.streak.advance(successor.is_some(), passed, patience);
        let has_lasted = self.streak.0 >= patience;

        self.age += passed;
        if let Some(last) = handovers.last {
            // The first samples are those of a follower, and queues need time to fill.
            let delay = meter.delays().delay(self.leader).filter(|_| self.age >= timing.patience());
            self.has_helped |= !meter.is_suspect(self.leader) && delay.is_some_and(|delay| delay < last.delay / FACTOR);
        }
        if has_lasted {
            self.suspect_overload(handovers, patience);
        }

        let is_paused = handovers.is_paused();
        let stall = if is_paused || is_catching_up { danger } else { timing.stall() };
        let is_stalled = meter.disk_wait() >= stall && self.streak.0 >= timing.probe_period * CONFIRMING_PROBES;
        let successor = successor.filter(|_| is_stalled || has_lasted && !is_paused)?;

        let delay = meter.delays().delay(self.leader);
        let has_been_slow = self.age >= timing.patience() && self.streak.0 >= timing.patience();
        let is_in_danger = meter.disk_wait() >= danger;
        let has_stall = is_in_danger || meter.disk_wait() >= timing.stall();
        debug_assert!(has_been_slow || has_stall, "invariant 1: the slowness has lasted, or the disk stalls");
        debug_assert!(!is_paused || is_in_danger, "invariants 2 and 4: only a dangerous stall ends a pause");
        debug_assert!(!is_catching_up || delay > Some(timing.stall()), "invariant 3: only long delays end a catch-up");
        debug_assert!(!is_catching_up || has_been_slow || is_in_danger, "invariant 4: no short stall ends a catch-up");
        debug_assert!(!is_chosen || delay > self.first_delay, "invariant 5: a chosen leader has become slower");
        Some(successor)
    }

    /// Reports that this leader can't keep up. Begins the longest pause if it has never done better than its predecessor.
    pub fn suspect_overload(&self, handovers: &mut Handovers, patience: Duration) {
        if let Some(last) = &mut handovers.last
            && last.term < self.term
            && last.from != self.leader
            && last.age <= patience * OVERLOAD_PATIENCES
            && !self.has_helped
        {
            last.pause = PAUSE_MAX;
        }
    }
}

#[test]
fn pauses_double_up_to_ten_minutes_and_are_forgotten_after_a_calm_time() {
    let mut handovers = Handovers::default();
    let pauses = [0, 10, 20, 40, 80, 160, 320, 1199, 1200].map(|seconds| {
        handovers.advance(Duration::from_secs(seconds));
        handovers.record(Term::new(1), MemberId::new(1), Duration::ZERO);
        handovers.last.unwrap().pause.as_secs()
    });
    assert_eq!(pauses, [10, 20, 40, 80, 160, 320, 600, 600, 10]);
}

#[test]
fn a_pause_follows_a_handover_whatever_another_member_has_reported() {
    let from = MemberId::new(1);
    let last =
        LastHandover { term: Term::new(1), from, delay: Duration::ZERO, pause: Duration::ZERO, age: Duration::ZERO };
    let mut handovers = Handovers::default();
    handovers.merge(Handovers { last: Some(last), chosen: None });

    handovers.record(Term::new(2), from, Duration::ZERO);
    assert_eq!(handovers.last.unwrap().pause, FIRST_PAUSE);
}
