//! Turns noisy samples into a steady statement of whether a member is slow, and why.

use std::time::Duration;

use super::Cause;

/// A named member has recovered after this time without being slow.
const RECOVERY_TIME: Duration = Duration::from_secs(5);

/// The time for which a condition has held, less twice the time for which it hasn't.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Streak(pub Duration);

impl Streak {
    pub(super) fn advance(&mut self, holds: bool, passed: Duration, limit: Duration) {
        self.0 = if holds { limit.min(self.0 + passed) } else { self.0.saturating_sub(2 * passed) };
    }
}

#[derive(Debug, Default)]
pub(super) struct Verdict {
    cause: Option<Cause>,
    /// For how long the member has been slow for another reason than `cause`.
    streak: Streak,
    /// The part of the streak's samples that has pointed to each cause.
    shares: [Duration; Cause::ALL.len()],
    fast_for: Duration,
}

impl Verdict {
    /// Adds a sample, which has a likely cause if the member is slow.
    pub(super) fn advance(&mut self, likely: Option<Cause>, period: Duration, patience: Duration) {
        if self.streak.0.is_zero() {
            self.shares.fill(Duration::ZERO);
        }

        let other = likely.filter(|_| likely != self.cause);
        if let Some(other) = other {
            self.shares[other as usize] += period;
        }
        self.streak.advance(other.is_some(), period, patience);
        self.fast_for = if likely.is_some() { Duration::ZERO } else { self.fast_for + period };

        if self.streak.0 >= patience {
            self.cause = Cause::ALL.into_iter().max_by_key(|cause| self.shares[*cause as usize]);
            self.streak = Streak::default();
        } else if self.fast_for >= RECOVERY_TIME {
            self.cause = None;
        }
    }

    pub(super) const fn cause(&self) -> Option<Cause> {
        self.cause
    }

    pub(super) const fn is_suspect(&self) -> bool {
        self.cause.is_some() || !self.streak.0.is_zero()
    }
}

#[test]
fn the_last_sample_does_not_decide_about_the_cause() {
    let mut verdict = Verdict::default();
    for likely in [Cause::Processor, Cause::Processor, Cause::Link] {
        verdict.advance(Some(likely), Duration::from_secs(1), Duration::from_secs(3));
    }
    assert_eq!(verdict.cause(), Some(Cause::Processor));
}
