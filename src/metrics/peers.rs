//! Counters for the connections to other members.

use std::cell::{Cell, RefCell};

use super::{Histogram, doubling};

/// etcd's buckets for round trips: 0.1 ms to 3.2768 s.
const ROUND_TRIP_BOUNDS: [u64; 16] = doubling(100_000);
/// A probe contributes this part of the average round trip time, as in TCP.
const SMOOTHING: u64 = 8;
/// The minimum latency that etcd reports before the first measurement.
const NO_LATENCY_YET: f64 = 9_223_372_036_854_775_808.0;

/// Time in which a follower acknowledges appends, in milliseconds. `/v2/stats/leader` reports it.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Latency {
    /// The latency of the last measured append.
    pub current: f64,
    pub average: f64,
    /// The standard deviation.
    pub deviation: f64,
    pub minimum: f64,
    pub maximum: f64,
    /// Number of acknowledged appends whose latency was measured.
    pub success: u64,
    /// Number of messages that could not be sent.
    pub fail: u64,
    /// Sum of the squares of all measurements.
    squares: f64,
}

impl Default for Latency {
    fn default() -> Self {
        Self {
            current: 0.0,
            average: 0.0,
            deviation: 0.0,
            minimum: NO_LATENCY_YET,
            maximum: 0.0,
            success: 0,
            fail: 0,
            squares: 0.0,
        }
    }
}

impl Latency {
    /// Records an acknowledged append.
    #[expect(clippy::cast_precision_loss, reason = "counts stay far below 2^53")]
    pub fn record_success(&mut self, milliseconds: f64) {
        let total = self.average * self.success as f64 + milliseconds;
        self.squares += milliseconds * milliseconds;
        self.success += 1;
        let count = self.success as f64;
        self.current = milliseconds;
        self.average = total / count;
        self.deviation = (self.squares / count - self.average * self.average).max(0.0).sqrt();
        self.minimum = self.minimum.min(milliseconds);
        self.maximum = self.maximum.max(milliseconds);
    }
}

/// The counters for one other member.
#[derive(Debug)]
pub struct PeerMetrics {
    /// Member ID in hexadecimal form.
    pub id: String,
    /// Whether this member has a connection to the other member.
    pub active: Cell<bool>,
    pub sent_bytes: Cell<u64>,
    pub received_bytes: Cell<u64>,
    /// Messages that were dropped instead of sent.
    pub sent_failures: Cell<u64>,
    /// Connections from the other member that ended because of invalid data.
    pub received_failures: Cell<u64>,
    /// The moving average of the round trip times after each probe, in nanoseconds.
    pub round_trip: Histogram,
    round_trip_average: Cell<Option<u64>>,
    pub latency: RefCell<Latency>,
}

impl PeerMetrics {
    #[must_use]
    pub fn new(id: String) -> Self {
        Self {
            id,
            active: Cell::default(),
            sent_bytes: Cell::default(),
            received_bytes: Cell::default(),
            sent_failures: Cell::default(),
            received_failures: Cell::default(),
            round_trip: Histogram::of_seconds(&ROUND_TRIP_BOUNDS),
            round_trip_average: Cell::default(),
            latency: RefCell::default(),
        }
    }

    /// Records the round trip time of a probe, in nanoseconds. Like etcd, exports a moving average, because etcd's alert for
    /// slow communication would otherwise fire if one in a hundred probes is late.
    pub fn record_probe(&self, took: u64) {
        let average = self.round_trip_average.get().map_or(took, |old| old - old / SMOOTHING + took / SMOOTHING);
        self.round_trip_average.set(Some(average));
        self.round_trip.observe(average);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The limit of etcd's alert is 0.15 seconds.
    #[test]
    fn only_lasting_delays_count_as_slow_round_trips() {
        const MS: u64 = 1_000_000;
        let peer = PeerMetrics::new("2b".to_owned());
        let slow = || {
            let proto = peer.round_trip.proto();
            let fast = proto.get_bucket().iter().rfind(|bucket| bucket.upper_bound() < 0.15).expect("a bucket");
            proto.get_sample_count() - fast.cumulative_count()
        };

        (1..=100).for_each(|probe| peer.record_probe(if probe % 10 == 0 { 300 * MS } else { MS }));
        assert_eq!(slow(), 0);

        (0..100).for_each(|_| peer.record_probe(300 * MS));
        assert!(slow() > 90);
    }

    #[test]
    fn summarizes_latencies_like_etcd() {
        let mut latency = Latency::default();
        assert!(latency.minimum > 9e18);
        [2.0, 4.0, 6.0].into_iter().for_each(|milliseconds| latency.record_success(milliseconds));
        assert!((latency.average - 4.0).abs() < 1e-9 && (latency.deviation - (8.0_f64 / 3.0).sqrt()).abs() < 1e-9);
        assert_eq!((latency.current, latency.minimum, latency.maximum, latency.success), (6.0, 2.0, 6.0, 3));
    }
}
