//! Plans when each operation begins, independent of the speed of the server.

use std::time::Duration;

/// A prime that is larger than any number of objects, so multiplying by it modulo that number permutes the objects.
const STRIDE: u64 = 4_294_967_291;
/// Operations begin at multiples of this time, so that the load generator doesn't wake up for each operation.
const TICK: Duration = Duration::from_millis(1);

/// The first time after `now` at which an operation can be planned.
pub fn next_tick(now: Duration) -> Duration {
    round_up(now.as_nanos() + 1)
}

fn round_up(nanos: u128) -> Duration {
    Duration::from_nanos((nanos as u64).next_multiple_of(TICK.as_nanos() as u64))
}

/// An operation on each of several objects, evenly distributed over a period that repeats.
#[derive(Clone, Debug)]
pub struct Schedule {
    start: Duration,
    objects: u32,
    period: Duration,
    /// Number of operations that have begun.
    begun: u64,
    next_time: Option<Duration>,
}

impl Schedule {
    pub fn new(start: Duration, objects: u32, period: Duration) -> Self {
        let schedule = Self { start, objects, period, begun: 0, next_time: None };
        Self { next_time: schedule.plan_next(), ..schedule }
    }

    /// Operations on `objects` objects in turn, `rate` per second in all.
    pub fn with_rate(start: Duration, objects: u32, rate: f64) -> Self {
        Self::new(start, objects, Duration::from_secs_f64(f64::from(objects) / rate))
    }

    pub fn per_second(&self) -> f64 {
        f64::from(self.objects) / self.period.as_secs_f64()
    }

    /// The planned time of the next operation. `None` without objects.
    pub fn next_time(&self) -> Option<Duration> {
        self.next_time
    }

    fn plan_next(&self) -> Option<Duration> {
        let objects = u64::from(self.objects);
        let (round, place) = (self.begun.checked_div(objects)?, self.begun % objects);
        let nanos = u128::from(round) * self.period.as_nanos()
            + u128::from(place) * self.period.as_nanos() / u128::from(objects)
            + self.start.as_nanos();
        Some(round_up(nanos))
    }

    /// Returns the next operation if its time has come: the number of an object, and the planned time.
    pub fn take_due(&mut self, now: Duration) -> Option<(u32, Duration)> {
        let planned_at = self.next_time.filter(|time| *time <= now)?;
        let objects = u64::from(self.objects);
        let place = self.begun % objects;
        self.begun += 1;
        self.next_time = self.plan_next();

        // The permutation spreads consecutive operations over the keys.
        Some(((place * STRIDE % objects) as u32, planned_at))
    }
}

#[test]
fn each_object_has_its_turn_once_in_a_period() {
    for objects in [1, 2, 10, 999, 5000] {
        let mut schedule = Schedule::new(Duration::from_secs(5), objects, Duration::from_secs(10));
        assert_eq!(schedule.take_due(Duration::from_millis(4999)), None);
        for round in 0..2 {
            let end = Duration::from_millis(14_999 + round * 10_000);
            let due: Vec<(u32, Duration)> = std::iter::from_fn(|| schedule.take_due(end)).collect();
            assert!(due.is_sorted_by_key(|(_, planned_at)| *planned_at));
            let mut numbers: Vec<u32> = due.into_iter().map(|(number, _)| number).collect();
            numbers.sort_unstable();
            assert_eq!(numbers, (0..objects).collect::<Vec<_>>());
        }
    }
}

#[test]
fn without_objects_nothing_is_due() {
    let mut schedule = Schedule::new(Duration::ZERO, 0, Duration::from_secs(10));
    assert_eq!(schedule.take_due(Duration::from_secs(60)), None);
}
