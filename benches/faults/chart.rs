//! Draws the latency of writes over the time of a fault, for the README.

use std::collections::{BTreeMap, BTreeSet};

use ringd_testkit::bench::plot::{self, Axis, Line, Plot};

use crate::history::{History, Kind};
use crate::measure::{LEAD_TIME, Outcome};

/// The seconds that one point covers.
const STEP: f64 = 0.2;

/// The slowest successful write among those that began in each step, and the steps with failed writes.
pub fn line<'a>(server: &'a str, outcome: &Outcome) -> Line<'a> {
    let mut slowest = BTreeMap::new();
    let mut failed = BTreeSet::new();
    for write in outcome.histories.iter().flat_map(History::measured).filter(|request| request.kind == Kind::Write) {
        let step = ((write.planned - outcome.begun).as_secs_f64() / STEP) as u32;
        if let Some(latency) = write.latency() {
            let longest = slowest.entry(step).or_insert(latency);
            *longest = latency.max(*longest);
        } else {
            failed.insert(step);
        }
    }

    let middle = |step: u32| (f64::from(step) + 0.5) * STEP;
    Line {
        name: server,
        points: slowest.into_iter().map(|(step, latency)| (middle(step), latency.as_secs_f64() * 1e3)).collect(),
        failures: failed.into_iter().map(|step| (middle(step), "")).collect(),
    }
}

pub fn svg(plots: &[Plot<'_>]) -> String {
    let title = format!("seconds. The fault begins after {} s, and × marks failed writes", LEAD_TIME.as_secs());
    plot::svg(&Axis { title: &title, is_log: false }, plots)
}
