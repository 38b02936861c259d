//! The pauses between attempts, with the default values of gRPC's connection backoff.

use std::time::Duration;

use crate::rng::Rng;

const FIRST: Duration = Duration::from_secs(1);
const LONGEST: Duration = Duration::from_secs(120);
const FACTOR: f64 = 1.6;
const JITTER: f64 = 0.2;

#[derive(Default)]
pub struct Backoff {
    /// The last pause, without its jitter.
    last: Option<Duration>,
}

impl Backoff {
    pub fn next(&mut self, rng: &mut Rng) -> Duration {
        let pause = self.last.map_or(FIRST, |last| last.mul_f64(FACTOR).min(LONGEST));
        self.last = Some(pause);
        pause.mul_f64(1.0 + JITTER * (rng.below(2001) as f64 / 1000.0 - 1.0))
    }
}

#[test]
fn pauses_grow_from_a_second_to_two_minutes() {
    let (mut backoff, mut rng) = (Backoff::default(), Rng::new(1));
    let pauses: Vec<f64> = (0..20).map(|_| backoff.next(&mut rng).as_secs_f64()).collect();

    for (attempt, expected) in [(0, 1.0), (1, 1.6), (2, 2.56), (18, 120.0), (19, 120.0)] {
        assert!((0.8..=1.2).contains(&(pauses[attempt] / expected)), "{pauses:?}");
    }
    assert_ne!(pauses[18], pauses[19]);
}
