//! A fleet that only renews its leases. Nothing writes to the watched keys, so each entry in the log is caused by renewals.

use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use ringd_testkit::bench::Error;
use ringd_testkit::bench::cluster::{cpu_time, process_figure};
use ringd_testkit::bench::table::number;
use ringd_testkit::cluster::Cluster;

use crate::Options;
use crate::members::Members;
use crate::workers::{Workers, millis, problems};

pub const COLUMNS: [&str; 9] = [
    "all registered after, s",
    "rejected",
    "entries in the log",
    "CPU ms/s of all members",
    "MiB of all members",
    "p99 of renewals, ms",
    "ringbench: CPU ms/s",
    "ringbench: longest delay, ms",
    "problems",
];
/// One TTL, in which the work after the registration ends, such as snapshots.
const WARMUP: Duration = Duration::from_secs(10);

pub fn measure(program: &Path, options: &Options) -> Result<Vec<String>, Error> {
    let members = Members::start(program, Cluster::on_disk);
    let workers = Workers::start(&members, options, &["--rate=0"])?;

    // A login may add an entry, so there is only one, before the measurement. Its token lasts for five minutes, which limits `--seconds`.
    let (root, pids) = (members.root(members.leader()?)?, members.pids());
    sleep(WARMUP);

    let cpu = || pids.iter().map(|pid| cpu_time(*pid)).sum::<Result<Duration, Error>>();
    let (first_index, cpu_before, start) = (root.status()?.raft_index, cpu()?, Instant::now());
    sleep(options.duration());
    let cores = (cpu()? - cpu_before).div_duration_f64(start.elapsed());
    let entries = root.status()?.raft_index - first_index;
    let kilobytes = pids.iter().map(|pid| process_figure(*pid, "status", "VmRSS:")).sum::<Result<f64, Error>>()?;

    let report = workers.finish();
    Ok(vec![
        number(report["registered_seconds"].as_f64(), 1),
        report["rejected"].to_string(),
        entries.to_string(),
        number(Some(cores * 1e3), 0),
        number(Some(kilobytes / 1024.0), 0),
        millis(&report["renewal_latency_us"]["p99"]),
        number(report["own_cores"].as_f64().map(|cores| cores * 1e3), 0),
        millis(&report["own_delay_us"]["max"]),
        problems(&report),
    ])
}
