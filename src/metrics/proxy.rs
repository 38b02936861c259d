//! Metrics of the proxies, with etcd's names.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use prometheus::proto::{Metric, MetricFamily, MetricType};
use prometheus::{Encoder, TextEncoder};

use super::cells::float;
use super::scrape::ProcessStats;
use super::table::{counter, gauge, histogram};
use super::{HTTP_BOUNDS, Histogram, nanos};

/// Label values of methods. The last one stands for all other methods, so that clients can't create an unlimited number
/// of labels.
const METHODS: [&str; 7] = ["GET", "HEAD", "PUT", "POST", "DELETE", "PATCH", "OTHER"];

/// The reason why a request was dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DropReason {
    /// No endpoint is available.
    ZeroEndpoints,
    /// One endpoint didn't respond. Counted for each endpoint that was tried.
    FailedSending,
    /// No endpoint responded, or the request can't be repeated safely at another one.
    FailedGetting,
}

impl DropReason {
    const fn label(self) -> &'static str {
        match self {
            Self::ZeroEndpoints => "zero_endpoints",
            Self::FailedSending => "failed_sending_request",
            Self::FailedGetting => "failed_getting_response",
        }
    }
}

type CountMap<K> = RefCell<BTreeMap<K, u64>>;

#[derive(Debug, Default)]
pub struct ProxyMetrics {
    requests: CountMap<&'static str>,
    handled: CountMap<(u16, &'static str)>,
    dropped: CountMap<(&'static str, DropReason)>,
    durations: RefCell<BTreeMap<&'static str, Histogram>>,
    certificate_expiries: CountMap<String>,
}

fn method_label(method: &[u8]) -> &'static str {
    let (other, known) = METHODS.split_last().expect("not empty");
    known.iter().find(|name| name.as_bytes() == method).unwrap_or(other)
}

fn bump<K: Ord>(counts: &CountMap<K>, key: K) {
    *counts.borrow_mut().entry(key).or_default() += 1;
}

impl ProxyMetrics {
    pub fn arrived(&self, method: &[u8]) {
        bump(&self.requests, method_label(method));
    }

    /// Records a response of a member. `took` is the time until its head arrived.
    pub fn handled(&self, method: &[u8], status: u16, took: Duration) {
        let method = method_label(method);
        bump(&self.handled, (status, method));
        let mut durations = self.durations.borrow_mut();
        durations.entry(method).or_insert_with(|| Histogram::of_seconds(&HTTP_BOUNDS)).observe(nanos(took));
    }

    /// Records a request that could not be forwarded or wasn't answered.
    pub fn dropped(&self, method: &[u8], reason: DropReason) {
        bump(&self.dropped, (method_label(method), reason));
    }

    /// Sets the time at which the first certificate of each file expires, in seconds since 1970.
    pub fn set_certificate_expiries(&self, expiries: BTreeMap<String, u64>) {
        self.certificate_expiries.replace(expiries);
    }

    /// Appends the text of `/metrics`.
    pub fn render(&self, out: &mut Vec<u8>) {
        fn samples<K>(counts: &CountMap<K>, labels: impl Fn(&K) -> Vec<(&'static str, String)>) -> Vec<Metric> {
            counts.borrow().iter().map(|(key, count)| counter((labels(key), float(*count)))).collect()
        }
        let method = |name: &str| ("method", name.to_owned());
        let (durations, expiries) = (self.durations.borrow(), self.certificate_expiries.borrow());

        let families = [
            (
                "etcd_proxy_dropped_total",
                "Counter of requests dropped on the proxy.",
                MetricType::COUNTER,
                samples(&self.dropped, |(name, reason)| {
                    vec![method(name), ("proxying_error", reason.label().to_owned())]
                }),
            ),
            (
                "etcd_proxy_handled_total",
                "Counter of requests fully handled (by authoratitave servers)",
                MetricType::COUNTER,
                samples(&self.handled, |(code, name)| vec![("code", code.to_string()), method(name)]),
            ),
            (
                "etcd_proxy_handling_duration_seconds",
                "Bucketed histogram of handling time of successful events (non-watches), by method (GET/PUT etc.).",
                MetricType::HISTOGRAM,
                durations.iter().map(|(name, durations)| histogram(vec![method(name)], durations)).collect(),
            ),
            (
                "etcd_proxy_requests_total",
                "Counter requests incoming by method.",
                MetricType::COUNTER,
                samples(&self.requests, |name| vec![method(name)]),
            ),
            (
                "ringd_certificate_expiry_timestamp_seconds",
                "Time at which the first certificate of a file in use expires, in seconds since 1970.",
                MetricType::GAUGE,
                expiries.iter().map(|(file, time)| gauge((vec![("file", file.clone())], float(*time)))).collect(),
            ),
        ];

        encode(out, families);
    }
}

/// Appends the text of the gRPC proxy's `/proxy/metrics`.
pub fn render_process(out: &mut Vec<u8>, process: &ProcessStats) {
    let cpu = vec![counter((Vec::new(), process.cpu_seconds))];
    let gauges = [
        ("process_max_fds", "Limit of open descriptors.", process.max_fds),
        ("process_open_fds", "Open descriptors.", process.open_fds),
        ("process_resident_memory_bytes", "Resident memory, in bytes.", process.resident_bytes),
        ("process_virtual_memory_bytes", "Address space in use, in bytes.", process.virtual_bytes),
    ];
    encode(out, [("process_cpu_seconds_total", "User and system CPU time, in seconds.", MetricType::COUNTER, cpu)]);
    encode(
        out,
        gauges.map(|(name, help, value)| (name, help, MetricType::GAUGE, vec![gauge((Vec::new(), float(value)))])),
    );
}

/// Appends the metrics that have samples. Each has a name, a help text and a type.
fn encode<const N: usize>(out: &mut Vec<u8>, families: [(&str, &str, MetricType, Vec<Metric>); N]) {
    let families = families.map(|(name, help, kind, samples)| {
        let mut family = MetricFamily::default();
        family.set_name(name.to_owned());
        family.set_help(help.to_owned());
        family.set_field_type(kind);
        family.set_metric(samples);
        family
    });
    let nonempty: Vec<MetricFamily> = families.into_iter().filter(|family| !family.get_metric().is_empty()).collect();
    TextEncoder::new()
        .encode(&nonempty, out)
        .expect("every family has a name and samples, and writing to memory cannot fail");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_labels_are_those_of_etcd() {
        let metrics = ProxyMetrics::default();
        let text = |metrics: &ProxyMetrics| {
            let mut out = Vec::new();
            metrics.render(&mut out);
            String::from_utf8(out).unwrap()
        };
        assert_eq!(text(&metrics), "");
        metrics.arrived(b"GET");
        metrics.arrived(b"BREW");
        metrics.handled(b"GET", 200, Duration::from_millis(3));
        metrics.dropped(b"PUT", DropReason::ZeroEndpoints);
        let text = text(&metrics);
        for line in [
            "etcd_proxy_requests_total{method=\"GET\"} 1\n",
            "etcd_proxy_requests_total{method=\"OTHER\"} 1\n",
            "etcd_proxy_handled_total{code=\"200\",method=\"GET\"} 1\n",
            "etcd_proxy_dropped_total{method=\"PUT\",proxying_error=\"zero_endpoints\"} 1\n",
            "etcd_proxy_handling_duration_seconds_bucket{method=\"GET\",le=\"0.004\"} 1\n",
        ] {
            assert!(text.contains(line), "{line}{text}");
        }
    }
}
