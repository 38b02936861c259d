//! The fleet of a row, and the figures of its report.

use ringd_testkit::bench::Error;
use ringd_testkit::bench::fleet::Fleet;
use ringd_testkit::bench::table::number;
use serde_json::Value;

use crate::Options;
use crate::members::Members;

pub struct Workers {
    pub fleet: Fleet,
    pub rejected_at_start: u64,
}

impl Workers {
    /// Waits until all workers have registered. They run until [`Workers::finish`].
    pub fn start(members: &Members, options: &Options, flags: &[&str]) -> Result<Self, Error> {
        let workers = format!("--workers={}", options.workers);
        let mut fleet =
            Fleet::start(&members.targets, &[&[&workers, "--duration=600m", "--timeout=5m"], flags].concat());

        match fleet.notice("registered") {
            Some(notice) => Ok(Self { fleet, rejected_at_start: notice["rejected"].as_u64().unwrap_or_default() }),
            None => Err(problems(&fleet.report()).into()),
        }
    }

    /// Waits until all workers have returned, and returns the report. Its failed attempts are printed, because no table has room for them.
    pub fn finish(self) -> Value {
        let report = self.fleet.finish();
        for failure in report["failures"].as_array().into_iter().flatten() {
            eprintln!("fleet: {failure}");
        }
        report
    }
}

/// Formats a time in microseconds as milliseconds.
pub fn millis(micros: &Value) -> String {
    number(micros.as_f64().map(|micros| micros / 1e3), 1)
}

pub fn problems(report: &Value) -> String {
    let problems: Vec<&str> = report["problems"].as_array().into_iter().flatten().filter_map(Value::as_str).collect();
    if problems.is_empty() { "none".to_owned() } else { problems.join("; ") }
}
