//! Histograms and counters that consist of `Cell`s.

use std::cell::Cell;
use std::time::Duration;

#[inline]
pub fn add(counter: &Cell<u64>, more: u64) {
    counter.set(counter.get() + more);
}

#[inline]
#[must_use]
pub fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

/// A value with its labels.
pub(super) type LabeledValue = (Vec<(&'static str, String)>, f64);

#[expect(clippy::cast_precision_loss, reason = "Prometheus' numbers are doubles")]
pub(super) fn float(value: u64) -> f64 {
    value as f64
}

pub(super) fn get(cell: &Cell<u64>) -> f64 {
    float(cell.get())
}

/// `N` upper bounds of buckets. Each one is twice the previous one.
#[must_use]
pub const fn doubling<const N: usize>(first: u64) -> [u64; N] {
    let mut bounds = [first; N];
    let mut index = 1;
    while index < N {
        bounds[index] = bounds[index - 1] * 2;
        index += 1;
    }
    bounds
}

#[derive(Debug)]
pub struct Histogram {
    /// Inclusive upper bounds in ascending order.
    bounds: &'static [u64],
    /// Exported values are the observed ones divided by this number.
    divisor: f64,
    /// Number of observations in each bucket. The last one has no bound.
    counts: Box<[Cell<u64>]>,
    sum: Cell<u64>,
}

impl Histogram {
    fn new(bounds: &'static [u64], divisor: f64) -> Self {
        assert!(bounds.is_sorted(), "bounds must ascend");
        Self { bounds, divisor, counts: vec![Cell::new(0); bounds.len() + 1].into_boxed_slice(), sum: Cell::new(0) }
    }

    /// Observes nanoseconds and exports seconds.
    #[must_use]
    pub fn of_seconds(bounds: &'static [u64]) -> Self {
        Self::new(bounds, 1e9)
    }

    /// Exports values as they were observed.
    #[must_use]
    pub fn of_units(bounds: &'static [u64]) -> Self {
        Self::new(bounds, 1.0)
    }

    #[inline]
    pub fn observe(&self, value: u64) {
        self.observe_many(value, 1);
    }

    /// Records `times` observations of the same value. Most values are small, so that the search ends at the first buckets.
    #[inline]
    pub fn observe_many(&self, value: u64, times: u64) {
        let bucket = self.bounds.iter().position(|&bound| value <= bound).unwrap_or(self.bounds.len());
        add(&self.counts[bucket], times);
        self.sum.set(self.sum.get().saturating_add(value.saturating_mul(times)));
    }

    /// Adds the observations of `other`, whose bounds include all bounds of this histogram.
    pub(super) fn absorb(&self, other: &Self) {
        for (index, count) in other.counts.iter().enumerate() {
            let bound = other.bounds.get(index).copied().unwrap_or(u64::MAX);
            let bucket = self.bounds.iter().position(|&own| bound <= own).unwrap_or(self.bounds.len());
            add(&self.counts[bucket], count.get());
        }
        self.sum.set(self.sum.get().saturating_add(other.sum.get()));
    }

    /// Number of all observations.
    pub fn count(&self) -> u64 {
        self.counts.iter().map(Cell::get).sum()
    }

    pub(super) fn proto(&self) -> prometheus::proto::Histogram {
        let mut cumulative = 0;
        let buckets = self.bounds.iter().zip(&self.counts).map(|(&bound, count)| {
            cumulative += count.get();
            let mut bucket = prometheus::proto::Bucket::default();
            bucket.set_upper_bound(float(bound) / self.divisor);
            bucket.set_cumulative_count(cumulative);
            bucket
        });
        let mut histogram = prometheus::proto::Histogram::default();
        histogram.set_bucket(buckets.collect());
        histogram.set_sample_count(self.count());
        histogram.set_sample_sum(get(&self.sum) / self.divisor);
        histogram
    }
}
