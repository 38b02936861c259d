//! Prints the results as a table or as JSON, and the verdict at the end.

use std::fmt::Write;
use std::path::Path;

use serde_json::{Value, json};

use super::append::AppendMethod;
use super::measure::{AppendGroup, DiskFloor, GROUPS, InitialContent, Samples, WalMeasurement};
use super::sustained::Sustained;
use super::verdict::Verdict;

pub struct WalReport<'a> {
    pub dir: &'a Path,
    pub rounds: usize,
    pub floor: &'a DiskFloor,
    pub measurements: &'a [WalMeasurement],
    pub sustained: &'a Sustained,
}

fn content_name(content: InitialContent) -> &'static str {
    match content {
        InitialContent::ZeroFilled => "zero-filled",
        InitialContent::Recycled => "recycled",
        InitialContent::Allocated => "allocated",
    }
}

fn group_name(group: AppendGroup) -> String {
    let size = if group.record_bytes >= 1024 {
        format!("{} KiB", group.record_bytes / 1024)
    } else {
        format!("{} B", group.record_bytes)
    };
    format!("{size} x {}", group.records)
}

fn p50(samples: &Samples) -> f64 {
    samples.quantile_us(0.5)
}

fn p99(samples: &Samples) -> f64 {
    samples.quantile_us(0.99)
}

impl WalReport<'_> {
    fn floor_name(&self) -> &'static str {
        if self.floor.is_direct {
            "4 KiB O_DIRECT write + fdatasync"
        } else {
            "4 KiB cached write + fdatasync (no direct I/O here)"
        }
    }

    /// Returns the median of the floor samples that were taken in the same rounds as `measurement`.
    fn floor_p50(&self, measurement: &WalMeasurement) -> f64 {
        let group = GROUPS.iter().position(|group| *group == measurement.group).expect("all groups are in GROUPS");
        p50(&self.floor.samples[group]).max(f64::MIN_POSITIVE)
    }

    fn ratio_to_floor(&self, measurement: &WalMeasurement) -> f64 {
        p50(&measurement.append_and_sync) / self.floor_p50(measurement)
    }

    fn sync_ratio_to_floor(&self, measurement: &WalMeasurement) -> f64 {
        p50(&measurement.sync) / self.floor_p50(measurement)
    }

    /// Returns the results of a small write in ringd's way.
    fn single(&self) -> &WalMeasurement {
        let wanted = (GROUPS[0], InitialContent::ZeroFilled, AppendMethod::of_ringd(self.floor.is_direct));
        let found = self.measurements.iter().find(|m| (m.group, m.initial_content, m.method) == wanted);
        found.expect("ringd's way is always measured")
    }

    fn verdict(&self) -> Verdict {
        Verdict::new(self.sustained, self.floor_p50(self.single()), self.ratio_to_floor(self.single()))
    }

    /// Returns one object with `floor`, `rows` and `summary`. All times are in microseconds.
    pub fn json(&self) -> Value {
        let row = |m: &WalMeasurement| {
            json!({
                "record_bytes": m.group.record_bytes,
                "records": m.group.records,
                "file": content_name(m.initial_content),
                "writer": m.method.name(),
                "p50_us": p50(&m.append_and_sync),
                "p99_us": p99(&m.append_and_sync),
                "over_floor": self.ratio_to_floor(m),
                "sync_p50_us": p50(&m.sync),
                "sync_over_floor": self.sync_ratio_to_floor(m),
            })
        };
        let rows: Vec<Value> = self.measurements.iter().map(row).collect();
        let (single, verdict) = (self.single(), self.verdict());
        let floor = Samples::merged(&self.floor.samples);
        json!({
            "dir": self.dir.display().to_string(),
            "rounds": self.rounds,
            "floor": {
                "what": self.floor_name(),
                "p50_us": p50(&floor),
                "p99_us": p99(&floor),
            },
            "rows": rows,
            "summary": {
                "append_and_sync_p50_us": p50(&single.append_and_sync),
                "append_and_sync_ratio": self.ratio_to_floor(single),
                "sync_p50_us": p50(&single.sync),
                "floor_p50_us": self.floor_p50(single),
                "ratio": self.sync_ratio_to_floor(single),
                "verdict": verdict.paragraphs().join(" "),
                "good_for_ringd": verdict.suits_ringd(),
                "good_for_etcd": verdict.suits_etcd(),
                "one_client_writes_per_second": verdict.single_rate(),
                "many_clients_writes_per_second": verdict.batched_rate(),
            },
        })
    }

    pub fn text(&self) -> String {
        let mut out = String::new();
        let mut line = |text: String| writeln!(out, "{text}").expect("writing to a String cannot fail");
        line(format!("{}: {} interleaved rounds", self.dir.display(), self.rounds));
        let floor = Samples::merged(&self.floor.samples);
        line(format!("raw floor, {}: p50 {:.0} µs, p99 {:.0} µs\n", self.floor_name(), p50(&floor), p99(&floor)));
        let row = |columns: [&str; 7]| {
            let [group, content, method, p50, p99, ratio, sync_ratio] = columns;
            format!("{group:<13} {content:<12} {method:<19} {p50:>8} {p99:>8} {ratio:>8} {sync_ratio:>12}")
        };
        line(row(["group", "file", "writer", "p50 µs", "p99 µs", "x floor", "sync x floor"]));
        for group in GROUPS {
            for m in self.measurements.iter().filter(|m| m.group == group) {
                let p50 = format!("{:.0}", p50(&m.append_and_sync));
                let p99 = format!("{:.0}", p99(&m.append_and_sync));
                let ratio = format!("{:.2}", self.ratio_to_floor(m));
                let sync_ratio = format!("{:.2}", self.sync_ratio_to_floor(m));
                let (group, content) = (group_name(group), content_name(m.initial_content));
                line(row([&group, content, m.method.name(), &p50, &p99, &ratio, &sync_ratio]));
            }
        }
        line(format!("\n{}", self.verdict().paragraphs().join("\n")));
        out
    }
}
