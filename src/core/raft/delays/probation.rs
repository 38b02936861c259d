//! When a member may get the leadership from a healthy leader, as etcd does in a trial.
//!
//! A member that stalls now and then looks healthy in between. So one that has led must first be fit without a break, for a time that
//! doubles with each attempt until it spans the stalls.

use std::time::Duration;

use super::succession::{FIRST_PAUSE, PAUSE_MAX};

#[derive(Debug, Default)]
pub(crate) struct Probation {
    length: Duration,
    fit_for: Duration,
    led_for: Duration,
}

impl Probation {
    pub fn advance(&mut self, leads: bool, is_fit: bool, passed: Duration) {
        self.fit_for = if is_fit && !leads { self.fit_for + passed } else { Duration::ZERO };
        self.led_for = if leads { self.led_for + passed } else { Duration::ZERO };

        if leads && (self.length.is_zero() || self.led_for >= PAUSE_MAX) {
            self.length = FIRST_PAUSE;
        }
    }

    pub fn is_over(&self) -> bool {
        self.fit_for > self.length
    }

    /// Reports an attempt to hand over. One that fails counts as well, because it holds up all writes.
    pub fn restart(&mut self) {
        self.length = (2 * self.length).clamp(FIRST_PAUSE, PAUSE_MAX);
        self.fit_for = Duration::ZERO;
    }
}

#[test]
fn each_attempt_doubles_the_probation_until_the_member_has_led_for_long() {
    let mut probation = Probation::default();
    let waits = [0, 1, 0, 599, 600].map(|led_seconds| {
        probation.advance(led_seconds > 0, false, Duration::from_secs(led_seconds));
        while !probation.is_over() {
            probation.advance(false, true, Duration::from_millis(100));
        }

        let wait = probation.fit_for.as_secs();
        probation.restart();
        wait
    });
    assert_eq!(waits, [0, 10, 20, 40, 10]);
}
