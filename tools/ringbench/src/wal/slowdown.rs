//! Finds the time from which a disk has stayed slower, as when the burst credits of a cloud disk or the cache of an SSD end.

/// The numbers of seconds that a slowdown needs before and after it. Shorter changes are stalls or noise.
const BEFORE_MIN: usize = 2;
const AFTER_MIN: usize = 3;
/// The rate must fall to this share.
const SHARE_MAX: f64 = 2.0 / 3.0;

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Slowdown {
    pub seconds: usize,
    /// The medians of the rate.
    pub before: f64,
    pub after: f64,
}

fn median(rates: &[f64]) -> f64 {
    let mut sorted = rates.to_vec();
    sorted.sort_by(f64::total_cmp);
    sorted[sorted.len() / 2]
}

impl Slowdown {
    /// `rates` has an element for each second.
    pub fn find(rates: &[f64]) -> Option<Self> {
        // The step that fits the rates best has the largest weighted difference between the means on its two sides.
        let (total, count) = (rates.iter().sum::<f64>(), rates.len());
        let sums = rates.iter().scan(0.0, |sum, rate| {
            *sum += rate;
            Some(*sum)
        });
        let steps = (1..).zip(sums).filter(|(at, _)| *at >= BEFORE_MIN && at + AFTER_MIN <= count).map(|(at, sum)| {
            let (before, after) = (at as f64, (count - at) as f64);
            (at, (sum / before - (total - sum) / after) * (before * after).sqrt())
        });
        let (seconds, _) = steps.max_by(|a, b| a.1.total_cmp(&b.1))?;

        let [before, after, last] = [&rates[..seconds], &rates[seconds..], &rates[count - AFTER_MIN..]].map(median);
        (after.max(last) < SHARE_MAX * before).then_some(Self { seconds, before, after })
    }
}

#[test]
fn only_a_lasting_fall_is_a_slowdown() {
    let find = |parts: &[(usize, f64)]| {
        let rates = parts.iter().flat_map(|(seconds, rate)| std::iter::repeat_n(*rate, *seconds));
        Slowdown::find(&rates.collect::<Vec<_>>())
    };

    let credits = [(5, 250.0), (1, 0.0), (34, 240.0), (20, 60.0)];
    assert_eq!(find(&credits), Some(Slowdown { seconds: 40, before: 240.0, after: 60.0 }));
    assert_eq!(find(&[(2, 250.0), (3000, 60.0)]).map(|slowdown| slowdown.seconds), Some(2));
    for steady in
        [&[(60, 100.0)][..], &[(20, 100.0), (30, 10.0), (4, 100.0)], &[(30, 100.0), (30, 80.0)], &[(1, 9.0), (2, 1.0)]]
    {
        assert_eq!(find(steady), None, "{steady:?}");
    }
}
