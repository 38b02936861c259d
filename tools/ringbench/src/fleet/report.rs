//! The results and notices of a fleet, as text or JSON.

use std::cmp::Reverse;
use std::time::Duration;

use serde_json::json;

use super::tally::{FailureKind, Notice, Outage, Tally};
use crate::cli::FleetOptions;
use crate::error::BenchError;
use crate::format::{Outcome, latency_json, times_header, times_row};
use crate::{output, process, target};

/// The text lists only the longest outages.
const OUTAGES_MAX: usize = 10;

pub struct Report<'a> {
    pub options: &'a FleetOptions,
    /// The prefix of the run's keys.
    pub root: &'a str,
    pub tally: Tally,
    pub is_interrupted: bool,
    /// The guard of the quota has ended the writes.
    pub refusal: Option<BenchError>,
    /// CPU time of ringbench during the measurement.
    pub own_cpu: Duration,
    /// Workers that are away at the end, or whose last renewal has no answer.
    pub never_returned: usize,
    pub failed_writes: u64,
    pub left_leases: usize,
    pub has_left_keys: bool,
}

fn kind_name(kind: FailureKind) -> &'static str {
    match kind {
        FailureKind::Rejected => "rejected",
        FailureKind::Timeout => "timeout",
        FailureKind::Unreachable => "unreachable",
        FailureKind::Interrupted => "interrupted",
        FailureKind::OldToken => "old token",
    }
}

fn length(outage: &Outage) -> Option<f64> {
    outage.end.map(|end| (end - outage.begin).as_secs_f64())
}

/// The line for a change that is reported at once.
pub fn notice(notice: Notice, now: Duration, tally: &Tally, is_json: bool) -> String {
    let (name, text) = match notice {
        Notice::Registered => ("registered", "all workers have registered"),
        Notice::Outage => ("outage", "workers are away"),
        Notice::Returned => ("returned", "all workers have returned"),
    };
    let seconds = now.as_secs_f64();
    if is_json {
        json!({"notice": name, "seconds": seconds, "rejected": tally.rejected()}).to_string()
    } else {
        format!("{seconds:.1} s: {text}")
    }
}

impl Report<'_> {
    fn target(&self) -> String {
        target::list(&self.options.target)
    }

    fn outcome(&self) -> Outcome<'_> {
        let (label, measurement) = (self.options.label.as_deref(), &self.tally.requests);
        Outcome { label, measurement, is_interrupted: self.is_interrupted, problems: self.problems() }
    }

    fn never_registered(&self) -> usize {
        self.options.workers - self.tally.registered
    }

    fn own_cores(&self) -> f64 {
        process::cores(self.own_cpu, self.tally.requests.elapsed())
    }

    /// Why the run has failed. Empty if it has passed.
    pub fn problems(&self) -> Vec<String> {
        let counts = [
            ("workers that never registered", self.never_registered() as u64),
            ("workers that never returned", self.never_returned as u64),
            ("lost leases", self.tally.lost_leases),
            ("leases without a renewal within their TTL", self.tally.overdue_leases),
            ("missed events", self.tally.missed_events),
            ("unexpected events", self.tally.unexpected_events),
            ("writes that never succeeded", self.failed_writes),
            ("leases that are left to expire", self.left_leases as u64),
        ];
        let counts = counts.iter().filter(|(_, count)| *count > 0).map(|(name, count)| format!("{name}: {count}"));
        let keys = format!("keys may be left: delete them with `ringctl del --prefix {}`", self.root);
        counts.chain(self.has_left_keys.then_some(keys)).chain(self.refusal.iter().map(ToString::to_string)).collect()
    }

    pub fn json(&self) -> String {
        let tally = &self.tally;
        let outages = tally.outages.iter().map(|outage| {
            json!({"begin_seconds": outage.begin.as_secs_f64(), "seconds": length(outage), "workers": outage.workers})
        });
        let failures = tally.failures.iter().map(|((kind, step, cause), count)| {
            json!({"kind": kind_name(*kind), "step": step, "cause": cause, "count": count})
        });

        self.outcome().json(json!({
            "command": "fleet",
            "target": self.target(),
            "workers": self.options.workers,
            "ttl_seconds": self.options.ttl.as_secs(),
            "rate": self.options.rate,
            "registered_seconds": tally.registered_at.map(|time| time.as_secs_f64()),
            "never_registered": self.never_registered(),
            "never_returned": self.never_returned,
            "outages": outages.collect::<Vec<_>>(),
            "lost_leases": tally.lost_leases,
            "overdue_leases": tally.overdue_leases,
            "rejected": tally.rejected(),
            "failures": failures.collect::<Vec<_>>(),
            "renewals": tally.renewals.len(),
            "renewal_latency_us": latency_json(&tally.renewals),
            "writes": tally.writes.len(),
            "failed_writes": self.failed_writes,
            "write_latency_us": latency_json(&tally.writes),
            "events": tally.events.len(),
            "missed_events": tally.missed_events,
            "unexpected_events": tally.unexpected_events,
            "event_delay_us": latency_json(&tally.events),
            "own_delay_us": latency_json(&tally.own_delay),
            "own_cores": self.own_cores(),
            "has_passed": self.problems().is_empty(),
        }))
    }

    pub fn text(&self) -> String {
        let (tally, workers, ttl) = (&self.tally, self.options.workers, self.options.ttl.as_secs());
        let seconds = tally.requests.elapsed().as_secs_f64();
        let mut lines = vec![format!("fleet {}: {workers} workers, TTL {ttl} s, {seconds:.1} s", self.target())];

        lines.push(match tally.registered_at {
            Some(time) => format!("registered      all after {:.1} s", time.as_secs_f64()),
            None => format!("registered      only {}", tally.registered),
        });
        lines.push(format!("outages         {}", tally.outages.len()));
        lines.extend(self.longest_outages());
        lines.push(format!("lost leases     {}", tally.lost_leases));
        lines.push(format!("overdue leases  {}", tally.overdue_leases));
        lines.push(format!("missed events   {}", tally.missed_events));
        lines.push(format!("rejected        {}", tally.rejected()));

        lines.push(format!("failed attempts {}", tally.failures.values().sum::<u64>()));
        for ((kind, step, cause), count) in &tally.failures {
            lines.push(format!("  {count} x {} ({step}): {}", kind_name(*kind), ringd_input::terminal::item(cause)));
        }

        lines.push(format!("ringbench CPU   {:.2} cores", self.own_cores()));
        lines.push(times_header());
        let times = [
            ("renewals", &tally.renewals),
            ("writes", &tally.writes),
            ("event delay", &tally.events),
            ("ringbench delay", &tally.own_delay),
        ];
        lines.extend(times.iter().filter(|(_, times)| !times.is_empty()).map(|(name, times)| times_row(name, times)));
        lines.extend(self.outcome().text(15));

        let verdict = if self.problems().is_empty() { "passed" } else { "FAILED" };
        lines.push(format!("result          {verdict}"));
        lines.extend(self.problems().iter().map(|problem| format!("  {problem}")));
        output::lines(&lines)
    }

    fn longest_outages(&self) -> impl Iterator<Item = String> {
        let mut outages: Vec<&Outage> = self.tally.outages.iter().collect();
        outages.sort_by_key(|outage| Reverse(outage.end.map_or(Duration::MAX, |end| end - outage.begin)));
        outages.truncate(OUTAGES_MAX);
        outages.sort_by_key(|outage| outage.begin);

        outages.into_iter().map(|outage| {
            let end = match length(outage) {
                Some(seconds) => format!("all returned after {seconds:.1} s"),
                None => format!("{} never returned", self.tally.away),
            };
            format!("  at {:.1} s: {} workers, {end}", outage.begin.as_secs_f64(), outage.workers)
        })
    }
}
