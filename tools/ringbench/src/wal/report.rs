//! Prints the results as a table or as JSON, and the verdict at the end.

use ringd_input::terminal;
use serde_json::{Value, json};

use super::append::AppendMethod;
use super::device::Device;
use super::measure::{AppendGroup, DiskFloor, GROUPS, InitialContent, WalMeasurement};
use super::sustained::{BYTES_PER_WRITE, CLIENTS, Sustained};
use super::verdict::Verdict;
use crate::cli::WalBenchOptions;
use crate::format::{Outcome, latency_json, micros, percentiles_json, times_header, times_row};
use crate::measurement::Times;
use crate::output;

pub struct WalReport<'a> {
    pub options: &'a WalBenchOptions,
    pub device: Option<Device>,
    pub rounds: usize,
    pub floor: &'a DiskFloor,
    pub measurements: &'a [WalMeasurement],
    pub sustained: &'a Sustained,
    pub stalled_share: f64,
    pub is_interrupted: bool,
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

fn p50(samples: &Times) -> f64 {
    micros(samples.quantile(0.5))
}

fn p99(samples: &Times) -> f64 {
    micros(samples.quantile(0.99))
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

    /// `None` if the measurements are incomplete.
    pub fn verdict(&self) -> Option<Verdict> {
        let single = (!self.is_interrupted).then(|| self.single())?;
        Some(Verdict::new(self.sustained, self.floor_p50(single), self.ratio_to_floor(single), self.stalled_share))
    }

    fn whole_floor(&self) -> Times {
        let mut floor = Times::default();
        self.floor.samples.iter().for_each(|samples| floor.add(samples));
        floor
    }

    fn outcome(&self) -> Outcome<'_> {
        let (label, measurement) = (self.options.label.as_deref(), &self.sustained.full_load);
        let problems = self.is_interrupted.then(|| "interrupted before the verdict".to_owned());
        Outcome { label, measurement, is_interrupted: self.is_interrupted, problems: problems.into_iter().collect() }
    }

    fn summary(&self) -> Option<Value> {
        let (mut summary, single) = (self.verdict()?.json(), self.single());
        summary["append_and_sync_p50_us"] = p50(&single.append_and_sync).into();
        summary["append_and_sync_ratio"] = self.ratio_to_floor(single).into();
        summary["sync_p50_us"] = p50(&single.sync).into();
        summary["floor_p50_us"] = self.floor_p50(single).into();
        summary["ratio"] = self.sync_ratio_to_floor(single).into();
        Some(summary)
    }

    /// The seconds before the slowdown, and the bytes per second before and after it.
    fn slowdown(&self) -> Option<(usize, [f64; 2])> {
        let slowdown = self.sustained.slowdown?;
        Some((slowdown.seconds, [slowdown.before, slowdown.after].map(|rate| rate * BYTES_PER_WRITE as f64)))
    }

    /// The common fields describe the full load.
    pub fn json(&self) -> String {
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
        let syncs = |times: &Times| json!({"count": times.len(), "latency_us": latency_json(times), "percentiles": percentiles_json(times)});
        let slowdown = self.slowdown().map(|(seconds, [before, after])| {
            json!({"seconds": seconds, "bytes_per_second_before": before, "bytes_per_second_after": after})
        });

        let (floor, device) = (self.whole_floor(), self.device.as_ref());
        self.outcome().json(json!({
            "command": "wal",
            "dir": self.options.dir.display().to_string(),
            "device": device.map(|device| &device.name),
            "model": device.and_then(|device| device.model.as_ref()),
            "file_system": device.map(|device| &device.file_system),
            "mount_options": device.map(|device| &device.options),
            "rounds": self.rounds,
            "floor": {
                "what": self.floor_name(),
                "p50_us": p50(&floor),
                "p99_us": p99(&floor),
            },
            "rows": rows,
            "summary": self.summary(),
            "ringd_syncs": syncs(&self.sustained.ringd),
            "etcd_syncs": syncs(&self.sustained.etcd),
            "slowdown": slowdown,
        }))
    }

    pub fn text(&self) -> String {
        let Sustained { full_load, ringd, etcd, .. } = self.sustained;
        let mut lines = self.table();

        lines.push(String::new());
        lines.extend(self.device.iter().map(|Device { name, model, file_system, .. }| {
            let model = model.as_ref().map_or_else(String::new, |model| format!(" ({model})"));
            format!("device          {}", terminal::item(&format!("{name}{model}, {file_system}")))
        }));
        let (seconds, megabytes) =
            (full_load.elapsed().as_secs_f64(), full_load.per_second() * BYTES_PER_WRITE as f64 / 1e6);
        lines.push(format!("full load       {CLIENTS} clients for {seconds:.1} s, {megabytes:.0} MB/s"));
        lines.extend(self.outcome().text(15));

        lines.push(times_header());
        let syncs =
            [("syncs of ringd", ringd), ("syncs of etcd", etcd)].into_iter().filter(|(_, times)| !times.is_empty());
        lines.extend(syncs.map(|(name, times)| times_row(name, times)));

        lines.push(String::new());
        lines.extend(self.slowdown().map(|(seconds, rates)| {
            let [before, after] = rates.map(|bytes| bytes / 1e6);
            format!(
                "After {seconds} s of full load, the disk slowed down from {before:.0} to {after:.0} MB/s for the rest of the test, as \
                 when burst credits end. The following figures are from after that."
            )
        }));
        lines.extend(self.verdict().iter().flat_map(Verdict::paragraphs));
        output::lines(&lines)
    }

    fn table(&self) -> Vec<String> {
        let mut lines = vec![format!("{}: {} interleaved rounds", self.options.dir.display(), self.rounds)];
        if self.measurements.is_empty() {
            return lines;
        }

        let (floor, mut line) = (self.whole_floor(), |text: String| lines.push(text));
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
        lines
    }
}
