//! Counters for calls of the v3 API, with the names and labels of Go's gRPC servers. Methods that were never called aren't
//! exported.

use std::cell::{Cell, OnceCell};
use std::time::Duration;

use ringd_messages::v3::CODES;

use super::cells::{Histogram, LabeledValue, add, doubling, get, nanos};

/// The default buckets of Prometheus, which Go's servers use: 5 ms to 10 s.
const GO_BOUNDS: [u64; 11] = {
    const MS: u64 = 1_000_000;
    [5 * MS, 10 * MS, 25 * MS, 50 * MS, 100 * MS, 250 * MS, 500 * MS, 1000 * MS, 2500 * MS, 5000 * MS, 10_000 * MS]
};
/// etcd's buckets for requests: 1 ms to 8.192 s.
const REQUEST_BOUNDS: [u64; 14] = doubling(1_000_000);
/// etcd's buckets for reads: 0.1 ms to 52 s.
const RANGE_BOUNDS: [u64; 20] = doubling(100_000);
/// All of the above bounds, so that a duration is recorded only once.
const BOUNDS: [u64; 45] = {
    let mut all = [0; 45];
    let mut count = 0;
    while count < all.len() {
        let bound = match count {
            0..11 => GO_BOUNDS[count],
            11..25 => REQUEST_BOUNDS[count - 11],
            _ => RANGE_BOUNDS[count - 25],
        };
        let mut index = count;
        while index > 0 && all[index - 1] > bound {
            all[index] = all[index - 1];
            index -= 1;
        }
        all[index] = bound;
        count += 1;
    }
    all
};

/// Unary calls that take long on a healthy member. They wait for other clients or members, hash a password, or process all
/// keys.
const LONG_CALLS: [&str; 15] = [
    "Authenticate",
    "Campaign",
    "Compact",
    "Defragment",
    "Downgrade",
    "Hash",
    "HashKV",
    "Lock",
    "MemberAdd",
    "MemberPromote",
    "MemberRemove",
    "MemberUpdate",
    "MoveLeader",
    "UserAdd",
    "UserChangePassword",
];

/// The labels of a method.
#[derive(Clone, Copy, Debug)]
pub struct CallName {
    /// Such as `etcdserverpb.KV`.
    pub service: &'static str,
    pub method: &'static str,
    /// `unary`, `bidi_stream` or `server_stream`.
    pub kind: &'static str,
}

/// The counters of one method.
#[derive(Debug)]
pub struct CallCounts {
    name: CallName,
    pub started: Cell<u64>,
    /// Number of messages from clients.
    pub received: Cell<u64>,
    /// Number of messages to clients.
    pub sent: Cell<u64>,
    /// Number of completed calls by status code.
    ended: [Cell<u64>; CODES.len()],
    /// The durations of successful and failed calls.
    durations: [Histogram; 2],
    /// The numbers of successful and failed calls that began and ended in the current step of the event loop. Their
    /// duration is that of the step, which is not known yet.
    in_step: [Cell<u64>; 2],
}

/// The labels of a histogram, and its values.
pub(super) type LabeledHistogram = (Vec<(&'static str, String)>, Histogram);

/// The counters of all methods.
#[derive(Debug, Default)]
pub struct CallMetrics {
    /// [`CallMetrics::begin`] creates them.
    counts: OnceCell<Box<[CallCounts]>>,
    /// Bit `n` is set if the method with number `n` has calls in [`CallCounts::in_step`].
    in_step: Cell<u64>,
}

impl CallCounts {
    fn labels(&self) -> Vec<(&'static str, String)> {
        let CallName { service, method, kind } = self.name;
        [("grpc_method", method), ("grpc_service", service), ("grpc_type", kind)]
            .map(|(name, value)| (name, value.to_owned()))
            .into()
    }
}

impl CallMetrics {
    /// Creates the counters for these methods. The index of a method is its number.
    pub fn begin(&self, names: impl Iterator<Item = CallName>) {
        let counts = |name| CallCounts {
            name,
            started: Cell::default(),
            received: Cell::default(),
            sent: Cell::default(),
            ended: Default::default(),
            durations: [Histogram::of_seconds(&BOUNDS), Histogram::of_seconds(&BOUNDS)],
            in_step: Default::default(),
        };
        let all = self.counts.get_or_init(|| names.map(counts).collect());
        assert!(all.len() <= u64::BITS as usize, "`in_step` has a bit for each method");
    }

    /// Records the end of a call with this status code. If the call also began in the current step, `took` is zero, and the end
    /// of the step determines the duration.
    #[inline]
    pub fn count_end(&self, number: usize, code: u8, took: Duration) {
        let (counts, result) = (self.of(number), usize::from(code != 0));
        if let Some(count) = counts.ended.get(usize::from(code)) {
            add(count, 1);
        }
        if took.is_zero() {
            add(&counts.in_step[result], 1);
            self.in_step.set(self.in_step.get() | 1 << number);
        } else {
            counts.durations[result].observe(nanos(took));
        }
    }

    /// Records the duration of a step, in nanoseconds, for each call that began and ended in that step.
    #[inline]
    pub(super) fn step_ended(&self, took: u64) {
        let mut methods = self.in_step.take();
        while methods != 0 {
            let counts = self.of(methods.trailing_zeros() as usize);
            for (durations, count) in counts.durations.iter().zip(&counts.in_step) {
                let count = count.take();
                if count > 0 {
                    durations.observe_many(took, count);
                }
            }
            methods &= methods - 1;
        }
    }

    /// The counters of a method.
    ///
    /// # Panics
    /// No method has this number.
    #[inline]
    #[must_use]
    pub fn of(&self, number: usize) -> &CallCounts {
        &self.counts.get().expect("`begin` was called before")[number]
    }

    fn called(&self) -> impl Iterator<Item = &CallCounts> {
        self.counts.get().into_iter().flatten().filter(|counts| counts.started.get() > 0)
    }

    /// The value of a counter for each method.
    pub(super) fn samples(&self, read: fn(&CallCounts) -> &Cell<u64>) -> Vec<LabeledValue> {
        self.called().map(|counts| (counts.labels(), get(read(counts)))).collect()
    }

    /// Number of completed calls for each method and status code.
    pub(super) fn ended(&self) -> Vec<LabeledValue> {
        let of_codes = |counts: &CallCounts| {
            let codes = CODES.iter().zip(&counts.ended).filter(|(_, count)| count.get() > 0);
            let sample = |(code, count): (&&str, &Cell<u64>)| {
                let labels = [vec![("grpc_code", (*code).to_owned())], counts.labels()].concat();
                (labels, get(count))
            };
            codes.map(sample).collect::<Vec<_>>()
        };
        self.called().flat_map(of_codes).collect()
    }

    /// The duration of calls for each method. etcd's alert for slow calls has one limit for all of them, and etcd exports the
    /// durations only with `--metrics extensive`. So [`LONG_CALLS`] need that flag, too.
    pub(super) fn durations(&self, is_extensive: bool) -> Vec<LabeledHistogram> {
        let of_method = |counts: &CallCounts| {
            let all = Histogram::of_seconds(&GO_BOUNDS);
            counts.durations.iter().for_each(|durations| all.absorb(durations));
            (counts.labels(), all)
        };
        self.called()
            .filter(|counts| is_extensive || !LONG_CALLS.contains(&counts.name.method))
            .map(of_method)
            .collect()
    }

    /// The duration of requests as etcd exports them: for each type of request, and separately for failures.
    pub(super) fn request_durations(&self) -> Vec<LabeledHistogram> {
        let of_method = |counts: &'_ CallCounts| {
            let kind = request_type(&counts.name)?;
            Some(with_results(counts, &REQUEST_BOUNDS, &[("type", kind)]))
        };
        self.called().filter_map(of_method).flatten().collect()
    }

    /// The duration of `Range`.
    pub(super) fn range_durations(&self) -> Vec<LabeledHistogram> {
        let ranges = self.called().filter(|counts| counts.name.method == "Range");
        ranges.flat_map(|counts| with_results(counts, &RANGE_BOUNDS, &[])).collect()
    }
}

fn with_results(
    counts: &CallCounts,
    bounds: &'static [u64],
    labels: &[(&'static str, String)],
) -> Vec<LabeledHistogram> {
    let results = counts.durations.iter().zip(["true", "false"]).filter(|(durations, _)| durations.count() > 0);
    let histogram = |(durations, success): (&Histogram, &str)| {
        let all = Histogram::of_seconds(bounds);
        all.absorb(durations);
        ([&[("success", success.to_owned())], labels].concat(), all)
    };
    results.map(histogram).collect()
}

/// etcd's name for a type of request. `None` if etcd doesn't measure it.
fn request_type(name: &CallName) -> Option<String> {
    let method = name.method;
    match (name.service, method) {
        ("etcdserverpb.KV", "Compact") => Some("Compaction".to_owned()),
        ("etcdserverpb.KV", "RangeStream") => None,
        ("etcdserverpb.KV", _) | ("etcdserverpb.Lease", "LeaseGrant" | "LeaseRevoke") => Some(method.to_owned()),
        ("etcdserverpb.Maintenance", "Alarm") => Some(method.to_owned()),
        ("etcdserverpb.Auth", _) if method.starts_with("Auth") => Some(method.to_owned()),
        ("etcdserverpb.Auth", _) => Some(format!("Auth{method}")),
        _ => None,
    }
}
