//! The parts that all results have in common, as text and as JSON.

use std::time::{Duration, SystemTime};

use ringd_input::terminal;
use serde_json::{Value, json};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::failure::Failures;
use crate::measurement::{Measurement, Row, Times};

pub const QUANTILES: [(&str, f64); 4] = [("p50", 0.5), ("p90", 0.9), ("p99", 0.99), ("p99.9", 0.999)];
/// The points of the chart of percentiles.
const PERCENTS: [f64; 17] =
    [0.0, 25.0, 50.0, 60.0, 70.0, 80.0, 90.0, 95.0, 98.0, 99.0, 99.5, 99.8, 99.9, 99.95, 99.98, 99.99, 99.999];
/// In a longer run, each line of the text stands for several seconds.
const TIMELINE_LINES_MAX: usize = 20;

pub fn micros(time: Duration) -> f64 {
    time.as_nanos() as f64 / 1e3
}

pub fn millis(time: Duration) -> f64 {
    time.as_nanos() as f64 / 1e6
}

/// Returns an object with the mean, the quantiles and the maximum in microseconds.
pub fn latency_json(latency: &Times) -> Value {
    let mut latencies = json!({"mean": latency.mean_micros()});
    for (name, quantile) in QUANTILES {
        latencies[name] = json!(micros(latency.quantile(quantile)));
    }
    latencies["max"] = json!(micros(latency.max()));
    latencies
}

/// Returns a list of the percentiles that this number of times can tell apart.
pub fn percentiles_json(latency: &Times) -> Value {
    let known = PERCENTS.iter().filter(|percent| (100.0 - **percent) * latency.len() as f64 >= 100.0);
    known.map(|percent| json!({"percent": percent, "latency_us": micros(latency.quantile(percent / 100.0))})).collect()
}

fn row_json((second, row): (usize, &Row)) -> Value {
    json!({
        "second": second,
        "requests": row.successes,
        "requests_per_second": row.per_second(),
        "errors": row.failures,
        "p50_us": row.latency.map(|[p50, ..]| micros(p50)),
        "p99_us": row.latency.map(|[_, p99, _]| micros(p99)),
        "max_us": row.latency.map(|[.., max]| micros(max)),
    })
}

/// What a result says about its run.
pub struct Outcome<'a> {
    pub label: Option<&'a str>,
    pub measurement: &'a Measurement,
    pub is_interrupted: bool,
    /// Why the run is invalid.
    pub problems: Vec<String>,
}

impl Outcome<'_> {
    /// Adds the common fields to the object `result`, and returns it as a line.
    pub fn json(&self, mut result: Value) -> String {
        let measurement = self.measurement;
        let (stall_begin, stall) = measurement.stall();
        let date = OffsetDateTime::from(SystemTime::now()).truncate_to_second().format(&Rfc3339).ok();

        for (name, value) in [
            ("label", json!(self.label)),
            ("date", json!(date)),
            ("version", json!(env!("CARGO_PKG_VERSION"))),
            ("seconds", json!(measurement.elapsed().as_secs_f64())),
            ("requests", json!(measurement.completed)),
            ("requests_per_second", json!(measurement.per_second())),
            ("latency_us", latency_json(&measurement.latency)),
            ("errors", measurement.failures.json()),
            ("unsent", json!(measurement.unsent)),
            ("longest_stall", json!({"begin_seconds": stall_begin.as_secs_f64(), "seconds": stall.as_secs_f64()})),
            ("is_interrupted", json!(self.is_interrupted)),
            ("problems", json!(self.problems)),
            ("percentiles", percentiles_json(&measurement.latency)),
            ("timeline", measurement.rows.iter().enumerate().map(row_json).collect()),
        ] {
            result[name] = value;
        }
        format!("{result}\n")
    }

    /// The lines about the longest stall and the end of the run, and the table of the seconds. Names have `width` characters.
    pub fn text(&self, width: usize) -> Vec<String> {
        let (begin, stall) = self.measurement.stall();
        let mut lines =
            vec![format!("{:width$} {:.1} ms at {:.1} s", "longest stall", millis(stall), begin.as_secs_f64())];
        if let unsent @ 1.. = self.measurement.unsent {
            lines.push(format!("{:width$} {unsent} were due, but had no free connection before the end", "unsent"));
        }
        if self.is_interrupted {
            lines.push(format!("{:width$} after {:.1} s", "interrupted", self.measurement.elapsed().as_secs_f64()));
        }

        lines.extend(timeline(&self.measurement.rows));
        lines
    }
}

fn timeline(rows: &[Row]) -> Vec<String> {
    let line = |[second, rate, failures, p99, max]: [&str; 5]| {
        format!("{second:>11}{rate:>13}{failures:>10}{p99:>11}{max:>12}")
    };
    let step = rows.len().div_ceil(TIMELINE_LINES_MAX).max(1);

    let lines = (0..).step_by(step).zip(rows.chunks(step)).map(|(first, rows)| {
        let seconds = if rows.len() == 1 { format!("{first}") } else { format!("{first}-{}", first + rows.len() - 1) };
        let length: Duration = rows.iter().map(|row| row.length).sum();
        let rate = rows.iter().map(|row| row.successes).sum::<u64>() as f64 / length.as_secs_f64();
        let failures: u64 = rows.iter().map(|row| row.failures).sum();
        let [p99, max] = [1, 2].map(|at| {
            let worst = rows.iter().filter_map(|row| Some(row.latency?[at])).max();
            worst.map_or("-".to_owned(), |time| format!("{:.1}", millis(time)))
        });
        line([&seconds, &format!("{rate:.0}"), &failures.to_string(), &p99, &max])
    });
    let header = (!rows.is_empty()).then(|| line(["second", "successes/s", "failures", "99 % ms", "longest ms"]));
    header.into_iter().chain(lines).collect()
}

/// A line for each message of the server.
pub fn message_lines(failures: &Failures) -> impl Iterator<Item = String> {
    failures.messages().into_iter().map(|(message, count)| format!("  {count} x {}", terminal::item(message)))
}

/// The first line of a table of [`times_row`].
pub fn times_header() -> String {
    format!("{:15}{:>9}{:>9}{:>9}{:>9}{:>10}", "ms", "p50", "p99", "p99.9", "max", "number")
}

/// Formats the quantiles and the maximum in milliseconds, and the number of times.
pub fn times_row(name: &str, times: &Times) -> String {
    let [p50, p99, p999] = [0.5, 0.99, 0.999].map(|quantile| millis(times.quantile(quantile)));
    let (max, number) = (millis(times.max()), times.len());
    format!("{name:15}{p50:9.1}{p99:9.1}{p999:9.1}{max:9.1}{number:10}")
}

#[test]
fn a_line_of_a_long_run_has_its_worst_second() {
    let second = Duration::from_secs(1);
    let row = |millis| Row { length: second, successes: 10, failures: 1, latency: Some([second / 1000 * millis; 3]) };
    let mut rows = vec![row(1); 59];
    rows[4] = row(700);

    let lines = timeline(&rows);
    let cells = |line: usize| lines[line].split_whitespace().collect::<Vec<_>>();
    assert_eq!((lines.len(), cells(2), cells(20)[0]), (21, vec!["3-5", "10", "3", "700.0", "700.0"], "57-58"));
}
