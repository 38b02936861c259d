//! What a client has seen in one round, and the figures that follow from it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

pub const LEASE_TTL: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Write,
    Read,
    Renewal,
}

pub struct Request {
    pub kind: Kind,
    /// The key of a write or a read.
    pub key: String,
    /// The lease of a renewal.
    pub lease: i64,
    pub planned: Instant,
    pub is_measured: bool,
    pub succeeded: Option<Instant>,
}

impl Request {
    /// `None` if the request has failed.
    pub fn latency(&self) -> Option<Duration> {
        self.succeeded.map(|time| time - self.planned)
    }
}

pub struct History {
    /// In the order of their outcomes.
    pub requests: Vec<Request>,
    /// When the watch has delivered events.
    pub events: Vec<Instant>,
    pub expired_leases: BTreeSet<i64>,
    pub end: Instant,
}

impl History {
    pub fn new() -> Self {
        Self { requests: Vec::new(), events: Vec::new(), expired_leases: BTreeSet::new(), end: Instant::now() }
    }

    fn of_kind(&self, kind: Kind) -> impl Iterator<Item = &Request> {
        self.requests.iter().filter(move |request| request.kind == kind)
    }

    pub fn measured(&self) -> impl Iterator<Item = &Request> {
        self.requests.iter().filter(|request| request.is_measured)
    }

    pub fn acknowledged_keys(&self) -> impl Iterator<Item = &str> {
        self.of_kind(Kind::Write).filter(|write| write.succeeded.is_some()).map(|write| &*write.key)
    }

    /// The longest time from a request to the next success of any request of its kind.
    pub fn pause(&self, kind: Kind) -> Duration {
        let successes: Vec<Instant> = self.of_kind(kind).filter_map(|request| request.succeeded).collect();
        self.longest_wait(kind, &successes)
    }

    /// The longest time from a write to the next event.
    pub fn pause_of_events(&self) -> Duration {
        self.longest_wait(Kind::Write, &self.events)
    }

    fn longest_wait(&self, kind: Kind, successes: &[Instant]) -> Duration {
        let wait = |request: &Request| {
            let next = successes.get(successes.partition_point(|time| *time < request.planned));
            *next.unwrap_or(&self.end) - request.planned
        };
        self.of_kind(kind).filter(|request| request.is_measured).map(wait).max().unwrap_or_default()
    }
}

/// The number of leases that have expired, or that had no successful renewal for a TTL, after which etcd's client gives them up.
/// `histories` must be in the order of their rounds.
pub fn lost_leases(histories: &[History], leases: &[i64], granted: Instant) -> usize {
    let mut renewed: BTreeMap<i64, Instant> = leases.iter().map(|lease| (*lease, granted)).collect();
    let mut lost: BTreeSet<i64> = histories.iter().flat_map(|history| &history.expired_leases).copied().collect();

    let renewals = histories.iter().flat_map(|history| history.of_kind(Kind::Renewal));
    let successes = renewals.filter_map(|renewal| Some((renewal.lease, renewal.succeeded?)));
    let end = histories.last().map_or(granted, |history| history.end);
    for (lease, time) in successes.chain(leases.iter().map(|lease| (*lease, end))) {
        if renewed.insert(lease, time).is_some_and(|before| time - before > LEASE_TTL) {
            lost.insert(lease);
        }
    }
    lost.len()
}
