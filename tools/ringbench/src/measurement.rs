//! Records the requests of a load. All times count from the origin of the load's clock.
//!
//! The rate and the rows have the requests that end within the period of the measurement. The latencies, the failures and the
//! longest stall also have the requests that end later or never, because these are the slowest ones.

use std::ops::Range;
use std::time::Duration;

use hdrhistogram::Histogram;

use crate::failure::{Failure, Failures};

const ROW: Duration = Duration::from_secs(1);

/// Durations in nanoseconds, with 3 significant digits. The histogram grows, because a stall can last for any time.
#[derive(Clone, Debug)]
pub struct Times(Histogram<u64>);

impl Default for Times {
    fn default() -> Self {
        Self(Histogram::new(3).expect("a valid precision"))
    }
}

impl Times {
    pub fn record(&mut self, time: Duration) {
        self.record_many(time, 1);
    }

    fn record_many(&mut self, time: Duration, count: u64) {
        self.0.record_n(time.as_nanos() as u64, count).expect("the histogram grows");
    }

    pub fn add(&mut self, other: &Times) {
        self.0.add(&other.0).expect("the histogram grows");
    }

    pub fn len(&self) -> u64 {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// `quantile` is from 0 to 1. Returns zero without times.
    pub fn quantile(&self, quantile: f64) -> Duration {
        Duration::from_nanos(self.0.value_at_quantile(quantile))
    }

    pub fn max(&self) -> Duration {
        Duration::from_nanos(self.0.max())
    }

    pub fn mean_micros(&self) -> f64 {
        self.0.mean() / 1e3
    }
}

/// The requests that have ended in one second. The last row may be shorter.
#[derive(Clone, Debug, PartialEq)]
pub struct Row {
    pub length: Duration,
    pub successes: u64,
    pub failures: u64,
    /// The median, the 99th percentile and the maximum. `None` if no request has succeeded or timed out.
    pub latency: Option<[Duration; 3]>,
}

impl Row {
    pub fn per_second(&self) -> f64 {
        self.successes as f64 / self.length.as_secs_f64()
    }
}

#[derive(Clone, Debug)]
pub struct Measurement {
    period: Range<Duration>,
    /// Requests that have succeeded within the period.
    pub completed: u64,
    /// Requests that have succeeded after the period.
    late: u64,
    /// Requests that were given up after the period.
    pub unanswered: u64,
    /// Requests that were due, but had no free connection before the end.
    pub unsent: u64,
    /// Of the requests that have succeeded. Those without a response count with the time that they have waited.
    pub latency: Times,
    pub failures: Failures,
    pub rows: Vec<Row>,
    /// The longest time in which a request waited, and none succeeded.
    pub longest_stall: Range<Duration>,

    /// The end of the current row. `Duration::MAX` after the period.
    row_end: Duration,
    row_successes: u64,
    row_failures: u64,
    /// These times are added to `latency` at the end of the row.
    row_latency: Times,

    last_success: Duration,
    /// The last time without a success that could exceed `longest_stall`. The request that has waited longest may end later.
    gap: Range<Duration>,
    /// The earliest planned time of the requests that have failed since the last success.
    failing_since: Duration,
}

fn length(times: &Range<Duration>) -> Duration {
    times.end.saturating_sub(times.start)
}

impl Measurement {
    /// Requests that end before `period` are ignored.
    pub fn new(period: Range<Duration>) -> Self {
        let start = period.start;
        Self {
            completed: 0,
            late: 0,
            unanswered: 0,
            unsent: 0,
            latency: Times::default(),
            failures: Failures::default(),
            rows: Vec::new(),
            longest_stall: start..start,
            row_end: start.saturating_add(ROW).min(period.end),
            row_successes: 0,
            row_failures: 0,
            row_latency: Times::default(),
            last_success: start,
            gap: start..start,
            failing_since: Duration::MAX,
            period,
        }
    }

    pub fn period(&self) -> Range<Duration> {
        self.period.clone()
    }

    pub fn elapsed(&self) -> Duration {
        length(&self.period)
    }

    pub fn per_second(&self) -> f64 {
        self.completed as f64 / self.elapsed().as_secs_f64().max(f64::MIN_POSITIVE)
    }

    /// The begin of the longest stall within the period, and its length.
    pub fn stall(&self) -> (Duration, Duration) {
        (self.longest_stall.start.saturating_sub(self.period.start), length(&self.longest_stall))
    }

    pub fn succeed(&mut self, planned: Duration, now: Duration) {
        self.succeed_many(planned, now, 1);
    }

    pub fn succeed_many(&mut self, planned: Duration, now: Duration, count: u64) {
        if now < self.period.start {
            return;
        }

        self.wait(planned, now, count);
        if now < self.period.end {
            self.completed += count;
            self.row_successes += count;
        } else {
            self.late += count;
        }
        (self.last_success, self.failing_since) = (now, Duration::MAX);
    }

    /// Counts a request that has ended with an error. Its latency says nothing about the work that is measured.
    pub fn fail(&mut self, failure: Failure, planned: Duration, now: Duration) {
        if now < self.period.start {
            return;
        }

        self.advance(now);
        self.failing_since = self.failing_since.min(planned);
        self.note_stall(planned, now);
        self.failures.add(failure);
        self.row_failures += 1;
    }

    /// Counts a request that is given up. It would have had `responses` latencies.
    pub fn time_out(&mut self, planned: Duration, now: Duration, responses: u64) {
        if now >= self.period.start {
            self.fail(Failure::Timeout, planned, now);
            self.wait(planned, now, responses);
            self.unanswered += u64::from(now >= self.period.end);
        }
    }

    /// Counts requests that were planned for this time, and are still waiting at the end of the period.
    pub fn leave_unsent(&mut self, planned: Duration, count: u64, responses: u64) {
        if !self.period.is_empty() {
            self.unsent += count;
            self.wait(planned, self.period.end, count * responses);
        }
    }

    /// Records how long requests have waited, without an outcome.
    pub fn wait(&mut self, planned: Duration, now: Duration, count: u64) {
        self.advance(now);
        let times = if now < self.period.end { &mut self.row_latency } else { &mut self.latency };
        times.record_many(now.saturating_sub(planned), count);
        self.note_stall(planned, now);
    }

    fn note_stall(&mut self, planned: Duration, now: Duration) {
        let longest = length(&self.longest_stall);
        if now.saturating_sub(self.last_success) > longest {
            self.gap = self.last_success..now;
        }

        let stall = self.gap.start.max(planned.min(self.failing_since))..self.gap.end;
        if length(&stall) > longest {
            self.longest_stall = stall;
        }
    }

    /// Completes the rows that end by `now`.
    fn advance(&mut self, now: Duration) {
        while now >= self.row_end && self.row_end != Duration::MAX {
            let row_start = self.period.start + ROW * self.rows.len() as u32;
            let times = &mut self.row_latency;
            let row = Row {
                length: self.row_end.saturating_sub(row_start),
                successes: std::mem::take(&mut self.row_successes),
                failures: std::mem::take(&mut self.row_failures),
                latency: (!times.is_empty()).then(|| [times.quantile(0.5), times.quantile(0.99), times.max()]),
            };
            self.rows.extend((!row.length.is_zero()).then_some(row));
            self.latency.add(times);
            times.0.reset();

            let is_last = self.row_end == self.period.end;
            self.row_end = if is_last { Duration::MAX } else { (self.row_end + ROW).min(self.period.end) };
        }
    }

    /// Ends the period, at the latest at its planned end. Only then are the rows and the latencies complete.
    pub fn stop(&mut self, now: Duration) {
        if now < self.period.end {
            self.period.end = now.max(self.period.start);
            self.row_end = self.row_end.min(self.period.end);
        }
        self.advance(self.period.end);
    }

    /// Why the figures don't describe a working server.
    pub fn problem(&self) -> Option<String> {
        let errors = self.failures.explanation();
        if self.completed == 0 && self.late > 0 {
            let errors = if self.failures.total() > 0 { format!(" ({errors})") } else { String::new() };
            Some(format!("no request succeeded before the end{errors}: raise --duration"))
        } else if self.completed == 0 {
            Some(format!("no request succeeded ({errors})"))
        } else if self.unanswered > 0 {
            Some(format!("the server hangs: {} requests had no response at the end ({errors})", self.unanswered))
        } else if self.failures.total() > self.completed + self.late {
            Some(format!("most requests failed ({errors})"))
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    fn millis(time: Duration) -> u32 {
        (time.as_secs_f64() * 1e3).round() as u32
    }

    fn stall(measurement: &Measurement) -> [u32; 2] {
        <[Duration; 2]>::from(measurement.stall()).map(millis)
    }

    #[test]
    fn a_stall_delays_all_requests_that_are_planned_for_its_time() {
        let mut measurement = Measurement::new(1000 * MS..9000 * MS);
        let resumed = 5500 * MS;
        // After the stall, the newest request is answered first.
        let order = (0..2500).chain((2500..5500).rev()).chain(5500..9000);
        for (number, planned) in order.map(|number| (number, number * MS)) {
            measurement.succeed(planned, if (2500..5500).contains(&number) { resumed } else { planned + MS / 10 });
        }
        measurement.stop(9000 * MS);

        assert_eq!((measurement.completed, stall(&measurement), measurement.problem()), (8000, [1500, 3000], None));
        let percentiles = [0.5, 0.9, 0.99].map(|quantile| millis(measurement.latency.quantile(quantile)) / 10);
        assert_eq!(percentiles, [0, 220, 292]);
        let rows: Vec<u64> = measurement.rows.iter().map(|row| row.successes).collect();
        assert_eq!(rows, [1000, 500, 0, 0, 3500, 1000, 1000, 1000]);
        assert_eq!(measurement.rows[2].latency, None);
    }

    #[test]
    fn a_pause_between_planned_requests_is_no_stall() {
        let mut measurement = Measurement::new(Duration::ZERO..10_000 * MS);
        (0..3).for_each(|number| measurement.succeed(3000 * number * MS, (3000 * number + 2 + number) * MS));
        assert_eq!(stall(&measurement), [6000, 4]);
    }

    #[test]
    fn a_time_with_only_failures_is_a_stall() {
        let mut measurement = Measurement::new(Duration::ZERO..10_000 * MS);
        measurement.succeed(Duration::ZERO, MS);
        for at in 1000..3000 {
            measurement.fail(Failure::Response(503, "no leader".into()), at * MS, (at + 1) * MS);
        }
        measurement.succeed(3000 * MS, 3001 * MS);
        measurement.stop(3500 * MS);

        assert_eq!(stall(&measurement), [1000, 2001]);
        assert_eq!(measurement.rows.iter().map(|row| millis(row.length)).collect::<Vec<_>>(), [1000, 1000, 1000, 500]);
        assert_eq!(measurement.problem().as_deref(), Some("most requests failed (2000 x 503: no leader)"));
    }

    #[test]
    fn requests_that_end_late_or_never_are_in_the_latencies_but_not_in_the_rate() {
        let mut measurement = Measurement::new(Duration::ZERO..2000 * MS);
        measurement.succeed(Duration::ZERO, MS);
        measurement.stop(2001 * MS);
        measurement.leave_unsent(1900 * MS, 2, 1);
        measurement.succeed(1000 * MS, 2500 * MS);
        assert_eq!((measurement.per_second(), measurement.latency.len(), measurement.problem()), (0.5, 4, None));

        measurement.time_out(1000 * MS, 7_201_000 * MS, 1);
        assert!(measurement.latency.max() >= 7_200_000 * MS);
        assert!(measurement.problem().is_some_and(|problem| problem.starts_with("the server hangs: 1 requests")));
        assert_eq!(measurement.rows.len(), 2);
    }

    #[test]
    fn a_measurement_that_is_shorter_than_a_request_says_so() {
        let mut measurement = Measurement::new(Duration::ZERO..MS);
        measurement.succeed(Duration::ZERO, 2 * MS);
        assert!(measurement.problem().is_some_and(|problem| problem.contains("raise --duration")));

        measurement.fail(Failure::Response(503, "no leader".into()), Duration::ZERO, MS / 2);
        assert!(measurement.problem().is_some_and(|problem| problem.contains("(1 x 503: no leader)")));
    }

    #[test]
    fn a_measurement_that_stops_in_the_warmup_is_empty() {
        let mut measurement = Measurement::new(1000 * MS..2000 * MS);
        measurement.succeed(Duration::ZERO, MS);
        measurement.stop(500 * MS);
        assert_eq!((measurement.elapsed(), measurement.rows.len(), measurement.completed), (Duration::ZERO, 0, 0));
    }
}
