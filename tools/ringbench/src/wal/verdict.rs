//! Forecasts the speed of a member on the measured disk, and judges the disk by the limits of the manual's checklist.

use std::time::Duration;

use serde_json::{Value, json};

use super::sustained::{CLIENTS, Sustained};
use crate::cli::Program;
use crate::format::micros;

/// The limit for the 99th percentile of a sync.
pub const SYNC_MAX: Duration = Duration::from_millis(10);
/// Both programs write each value at least twice, and a member that catches up writes its whole state.
pub const BYTES_PER_SECOND_MIN: f64 = 20e6;
/// After a stall of this length, a leader hands over.
const STALL_MAX: Duration = Duration::from_millis(500);
/// The limit for the share of the time that stalls take. With a lower one, a single slow sync would decide a quick run.
const STALLED_SHARE_MAX: f64 = 0.05;
/// A disk whose smallest durable write takes less than this only writes to a volatile cache.
const MIN_PLAUSIBLE_MICROS: f64 = 8.0;
/// A 99th percentile above this multiple of the median causes a warning.
const UNSTEADY_FACTOR: f64 = 10.0;

/// The time that a request over loopback takes beside the disk, alone and in a batch. Both were measured on the machine of
/// `benches/RESULTS.md`, and matter only on fast disks.
const REQUEST_MICROS: f64 = 150.0;
const BATCHED_REQUEST_MICROS: f64 = 10.0;

/// The figures on which the verdict depends.
#[derive(Clone, Copy, Debug)]
pub struct Verdict {
    /// The median of the smallest durable write.
    pub floor_micros: f64,
    /// The time of a small write of ringd, divided by that of the floor.
    pub over_floor: f64,
    pub mean_micros: f64,
    pub p50_micros: f64,
    pub p99_micros: f64,
    pub etcd_p99_micros: f64,
    pub disk_writes_per_second: f64,
    pub bytes_per_second: f64,
    pub longest_stall: Duration,
    pub stalled_share: f64,
}

impl Verdict {
    pub fn new(sustained: &Sustained, floor_micros: f64, over_floor: f64, stalled_share: f64) -> Verdict {
        Verdict {
            floor_micros,
            over_floor,
            mean_micros: sustained.ringd.mean_micros(),
            p50_micros: micros(sustained.ringd.quantile(0.5)),
            p99_micros: micros(sustained.ringd.quantile(0.99)),
            etcd_p99_micros: micros(sustained.etcd.quantile(0.99)),
            disk_writes_per_second: sustained.writes_per_second,
            bytes_per_second: sustained.bytes_per_second,
            longest_stall: sustained.full_load.stall().1,
            stalled_share,
        }
    }

    /// The writes per second of one client of a single member.
    pub fn single_rate(&self) -> f64 {
        1e6 / (self.mean_micros + REQUEST_MICROS)
    }

    /// The writes per second of [`CLIENTS`] clients.
    pub fn batched_rate(&self) -> f64 {
        1e6 / (1e6 / self.disk_writes_per_second + BATCHED_REQUEST_MICROS)
    }

    pub fn suits(&self, program: Program) -> bool {
        self.faults(program).is_empty()
    }

    fn p99_micros_of(&self, program: Program) -> f64 {
        match program {
            Program::Ringd => self.p99_micros,
            Program::Etcd => self.etcd_p99_micros,
        }
    }

    /// The reasons against the disk.
    fn faults(&self, program: Program) -> Vec<String> {
        let p99_micros = self.p99_micros_of(program);
        let mut faults = Vec::new();
        if self.floor_micros < MIN_PLAUSIBLE_MICROS {
            faults.push("no disk is this fast, so written data will be lost in a power failure".to_owned());
        }
        if p99_micros >= micros(SYNC_MAX) {
            let (found, limit) = (p99_micros / 1e3, micros(SYNC_MAX) / 1e3);
            faults.push(format!("1 % of its syncs take {found:.1} ms or more, and the limit is {limit} ms"));
        }
        if self.longest_stall >= STALL_MAX {
            let (found, limit) = (self.longest_stall.as_secs_f64(), STALL_MAX.as_secs_f64());
            faults.push(format!("it has stalled for {found:.1} s, and the limit is {limit} s"));
        }
        if self.stalled_share > STALLED_SHARE_MAX {
            let (found, limit) = (self.stalled_share * 100.0, STALLED_SHARE_MAX * 100.0);
            faults.push(format!("stalls take {found:.1} % of the time, and the limit is {limit} %"));
        }
        if self.bytes_per_second < BYTES_PER_SECOND_MIN {
            let (found, limit) = (self.bytes_per_second / 1e6, BYTES_PER_SECOND_MIN / 1e6);
            faults.push(format!("long writes reach {found:.1} MB/s, and should reach {limit} MB/s"));
        }
        faults
    }

    fn judge(&self, program: Program) -> String {
        let (faults, p99_micros, program) = (self.faults(program), self.p99_micros_of(program), program.name());
        if !faults.is_empty() {
            return format!("This disk is not good enough for {program}: {}.", faults.join("; "));
        }
        format!(
            "This disk is good enough for {program}: 99 % of its syncs take at most {:.1} ms, and long writes reach {:.0} MB/s.",
            p99_micros / 1e3,
            self.bytes_per_second / 1e6
        )
    }

    /// The forecast, and the verdicts for ringd and for etcd.
    pub fn paragraphs(&self) -> [String; 3] {
        let single_rate = self.single_rate();
        let mut forecast = format!(
            "On this disk, a single small write takes {:.0} µs ({single_rate:.0}/s one after the other), and 1 % of these writes take \
             more than {:.0} µs. {CLIENTS} clients can write about {:.0}/s of 1 KiB. The single write takes {:.2} times as long as the \
             floor.",
            self.p50_micros + REQUEST_MICROS,
            self.p99_micros + REQUEST_MICROS,
            self.batched_rate(),
            self.over_floor
        );
        if self.mean_micros < 2.0 * REQUEST_MICROS {
            forecast.push_str(" The disk is so fast that these rates also depend on the processor.");
        }
        if self.floor_micros >= MIN_PLAUSIBLE_MICROS && self.p99_micros > UNSTEADY_FACTOR * self.p50_micros {
            forecast.push_str(" Some syncs are much slower, probably because another program uses this disk.");
        }
        [forecast, self.judge(Program::Ringd), self.judge(Program::Etcd)]
    }

    /// The fields of the summary.
    pub fn json(&self) -> Value {
        json!({
            "verdict": self.paragraphs().join(" "),
            "good_for_ringd": self.suits(Program::Ringd),
            "good_for_etcd": self.suits(Program::Etcd),
            "one_client_writes_per_second": self.single_rate(),
            "many_clients_writes_per_second": self.batched_rate(),
            "ringd_sync_p50_us": self.p50_micros,
            "ringd_sync_p99_us": self.p99_micros,
            "etcd_sync_p99_us": self.etcd_p99_micros,
            "bytes_per_second": self.bytes_per_second,
            "longest_stall_us": micros(self.longest_stall),
            "stalled_percent": self.stalled_share * 100.0,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A disk on which a write takes `millis`. A sync of etcd needs three writes.
    fn disk(millis: f64, megabytes_per_second: f64) -> Verdict {
        let micros = millis * 1e3;
        Verdict {
            floor_micros: micros,
            over_floor: 1.0,
            mean_micros: micros,
            p50_micros: micros,
            p99_micros: micros,
            etcd_p99_micros: 3.0 * micros,
            disk_writes_per_second: 128e6 / micros,
            bytes_per_second: megabytes_per_second * 1e6,
            longest_stall: Duration::from_secs_f64(millis / 1e3),
            stalled_share: 0.0,
        }
    }

    #[test]
    fn the_verdict_names_its_reasons() {
        for (verdict, suits, reason) in [
            (disk(2.0, 125.0), [true, true], "good enough for etcd: 99 % of its syncs take at most 6.0 ms"),
            (disk(4.0, 125.0), [true, false], "not good enough for etcd: 1 % of its syncs take 12.0 ms or more"),
            (disk(50.0, 125.0), [false, false], "not good enough for ringd: 1 % of its syncs take 50.0 ms or more"),
            (disk(2.0, 10.0), [false, false], "not good enough for ringd: long writes reach 10.0 MB/s"),
            (disk(0.002, 5000.0), [false, false], "will be lost in a power failure"),
            (Verdict { stalled_share: 0.3, ..disk(2.0, 125.0) }, [false, false], "stalls take 30.0 % of the time"),
            (Verdict { longest_stall: STALL_MAX, ..disk(2.0, 125.0) }, [false, false], "has stalled for 0.5 s"),
        ] {
            let text = verdict.paragraphs().join(" ");
            assert_eq!([Program::Ringd, Program::Etcd].map(|program| verdict.suits(program)), suits, "{text}");
            assert!(text.contains(reason), "{text}");
        }
    }

    #[test]
    fn the_forecast_for_a_fast_disk_depends_on_the_processor() {
        let (fast, usual) = (disk(0.1, 1000.0), disk(2.0, 125.0));
        assert_eq!([fast, usual].map(|disk| disk.paragraphs()[0].contains("on the processor")), [true, false]);
        assert_eq!([fast, usual].map(|disk| disk.batched_rate().round()), [92_754.0, 39_024.0]);
    }
}
