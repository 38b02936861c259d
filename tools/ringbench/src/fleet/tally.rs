//! Counts what happens to the workers. All times count from the start of the first worker.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::failure::{CALL_FAILED, Failure};
use crate::measurement::{Measurement, Times};

/// The messages of a server may all differ, for example by an ID.
const CAUSES_MAX: usize = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FailureKind {
    /// A running server has refused a connection or a call.
    Rejected,
    Timeout,
    /// No server has accepted the TCP connection.
    Unreachable,
    /// A connection or a stream that had worked has ended.
    Interrupted,
    /// A token has expired, or has ended with a restart.
    OldToken,
}

/// The time from the first absence of a worker until all are present again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outage {
    pub begin: Duration,
    pub end: Option<Duration>,
    pub workers: usize,
}

/// A change that is reported at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Notice {
    Registered,
    Outage,
    Returned,
}

#[derive(Clone)]
pub struct Tally {
    workers: usize,
    pub registered: usize,
    pub registered_at: Option<Duration>,
    pub away: usize,
    pub outages: Vec<Outage>,
    pub notices: Vec<Notice>,
    pub lost_leases: u64,
    /// How often a lease had no renewal for a whole TTL.
    pub overdue_leases: u64,
    pub missed_events: u64,
    /// Events that were repeated, came out of order, or didn't come from the writer.
    pub unexpected_events: u64,
    /// The number of failures by kind, step and cause.
    pub failures: BTreeMap<(FailureKind, &'static str, String), u64>,
    /// The renewals and the writes together, and the failed attempts.
    pub requests: Measurement,
    pub renewals: Times,
    pub writes: Times,
    pub events: Times,
    /// How late ringbench itself began what was due.
    pub own_delay: Times,
}

impl Tally {
    pub fn new(workers: usize) -> Self {
        Self {
            workers,
            registered: 0,
            registered_at: None,
            away: 0,
            outages: Vec::new(),
            notices: Vec::new(),
            lost_leases: 0,
            overdue_leases: 0,
            missed_events: 0,
            unexpected_events: 0,
            failures: BTreeMap::new(),
            requests: Measurement::new(Duration::MAX..Duration::MAX),
            renewals: Times::default(),
            writes: Times::default(),
            events: Times::default(),
            own_delay: Times::default(),
        }
    }

    pub fn count_registration(&mut self, now: Duration) {
        self.registered += 1;
        if self.registered == self.workers {
            self.registered_at = Some(now);
            self.requests = Measurement::new(now..Duration::MAX);
            self.notices.push(Notice::Registered);
        }
    }

    /// `counted_in` is the last outage that has counted this worker.
    pub fn count_absence(&mut self, since: Duration, counted_in: &mut Option<usize>) {
        if self.away == 0 {
            self.outages.push(Outage { begin: since, end: None, workers: 0 });
            self.notices.push(Notice::Outage);
        }
        self.away += 1;

        let number = self.outages.len() - 1;
        let outage = &mut self.outages[number];
        outage.begin = outage.begin.min(since);
        outage.workers += usize::from(counted_in.replace(number) != Some(number));
    }

    pub fn count_return(&mut self, now: Duration) {
        self.away -= 1;
        if let Some(outage) = self.outages.last_mut().filter(|_| self.away == 0) {
            outage.end = Some(now);
            self.notices.push(Notice::Returned);
        }
    }

    pub fn count_failure(&mut self, kind: FailureKind, step: &'static str, cause: String, now: Duration) {
        let failure = match kind {
            FailureKind::Timeout => Failure::Timeout,
            FailureKind::Rejected | FailureKind::OldToken => Failure::Response(CALL_FAILED, cause.clone()),
            FailureKind::Unreachable | FailureKind::Interrupted => Failure::Connection(cause.clone()),
        };
        self.requests.fail(failure, now, now);

        let mut key = (kind, step, cause);
        if self.failures.len() >= CAUSES_MAX && !self.failures.contains_key(&key) {
            key.2 = "other causes".to_owned();
        }
        *self.failures.entry(key).or_default() += 1;
    }

    pub fn rejected(&self) -> u64 {
        self.failures.iter().filter(|((kind, ..), _)| *kind == FailureKind::Rejected).map(|(_, count)| count).sum()
    }

    /// Whether a time belongs to the measurement. The crowd at the start would otherwise decide the quantiles.
    fn is_measured(&self, due: Duration) -> bool {
        self.registered_at.is_some_and(|start| due >= start)
    }

    pub fn record_renewal(&mut self, due: Duration, now: Duration, has_succeeded: bool) {
        if self.is_measured(due) {
            self.renewals.record(now.saturating_sub(due));
            if has_succeeded { self.requests.succeed(due, now) } else { self.requests.wait(due, now, 1) }
        }
    }

    pub fn record_own_delay(&mut self, due: Duration, now: Duration) {
        if self.is_measured(due) {
            self.own_delay.record(now.saturating_sub(due));
        }
    }

    pub fn record_write(&mut self, planned: Duration, now: Duration) {
        self.writes.record(now.saturating_sub(planned));
        self.requests.succeed(planned, now);
    }

    pub fn record_event(&mut self, planned: Duration, now: Duration) {
        self.events.record(now.saturating_sub(planned));
    }
}

#[test]
fn an_outage_lasts_from_the_earliest_absence_until_the_last_return() {
    let (mut tally, at) = (Tally::new(2), Duration::from_secs);
    let (mut first, mut second) = (None, None);

    tally.count_absence(at(5), &mut first);
    tally.count_absence(at(3), &mut second);
    tally.count_return(at(6));
    tally.count_absence(at(7), &mut first);
    tally.count_return(at(8));
    tally.count_return(at(9));
    tally.count_absence(at(20), &mut first);

    let ended = Outage { begin: at(3), end: Some(at(9)), workers: 2 };
    assert_eq!(tally.outages, [ended, Outage { begin: at(20), end: None, workers: 1 }]);
    assert_eq!(tally.notices, [Notice::Outage, Notice::Returned, Notice::Outage]);
}

#[test]
fn a_delay_of_hours_is_not_cut_off() {
    let mut tally = Tally::new(1);
    tally.record_event(Duration::ZERO, Duration::from_secs(7200));
    assert!(tally.events.max() >= Duration::from_secs(7200));
}
