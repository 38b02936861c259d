//! What a fleet notices of faults.

use std::net::TcpStream;
use std::path::Path;
use std::thread::sleep;
use std::time::Duration;

use ringd_testkit::bench::Error;
use ringd_testkit::bench::fleet::Fleet;
use ringd_testkit::bench::table::number;
use ringd_testkit::cluster::{Cluster, ClusterNode};
use ringd_testkit::wait_until;
use rustix::process::Signal;
use serde_json::Value;

use crate::Options;
use crate::members::Members;
use crate::workers::{Workers, millis, problems};

pub const COLUMNS: [&str; 7] = [
    "all returned after, s",
    "lost leases",
    "rejected",
    "slowest renewal, ms",
    "event delay p50 / p99 / max, ms",
    "ringbench: longest delay, ms",
    "problems",
];
/// The fleet runs for this time before the fault, so that each lease has been renewed.
const LEAD_TIME: Duration = Duration::from_secs(5);
/// Longer than the TTL.
const HANG: Duration = Duration::from_secs(14);

pub fn kill_leader(program: &Path, options: &Options) -> Result<Vec<String>, Error> {
    measure(Members::start(program, Cluster::on_disk), options, |members, _| {
        let leader = members.leader()?;
        members.cluster.kill(leader);
        Ok(())
    })
}

pub fn hang_disks(program: &Path, options: &Options) -> Result<Vec<String>, Error> {
    measure(Members::start(program, Cluster::on_loop_disks), options, |members, _| {
        let _frozen: Vec<_> = members.cluster.nodes.iter().map(ClusterNode::freeze).collect();
        sleep(HANG);
        Ok(())
    })
}

pub fn restart(program: &Path, options: &Options) -> Result<Vec<String>, Error> {
    measure(Members::start(program, Cluster::on_disk), options, |Members { cluster, secure_addresses, .. }, fleet| {
        // The kernel still accepts connections for a killed member, and then resets them. They would count as rejected, so the fleet
        // pauses until the ports are closed.
        fleet.signal(Signal::STOP);
        cluster.all().into_iter().for_each(|member| cluster.signal(member, Signal::KILL.as_raw()));
        cluster.all().into_iter().for_each(|member| drop(cluster.wait_for_exit(member)));
        wait_until("closed ports", || secure_addresses.iter().all(|address| TcpStream::connect(address).is_err()));
        fleet.signal(Signal::CONT);

        cluster.all().into_iter().for_each(|member| cluster.restart(member));
        Ok(())
    })
}

fn measure(
    mut members: Members,
    options: &Options,
    fault: impl FnOnce(&mut Members, &mut Fleet) -> Result<(), Error>,
) -> Result<Vec<String>, Error> {
    let mut workers = Workers::start(&members, options, &[])?;
    let rejected_at_start = workers.rejected_at_start;

    sleep(LEAD_TIME);
    fault(&mut members, &mut workers.fleet)?;
    sleep(options.duration());

    let report = workers.finish();
    Ok(vec![
        time_to_return(&report),
        report["lost_leases"].to_string(),
        (report["rejected"].as_u64().unwrap_or_default() - rejected_at_start).to_string(),
        millis(&report["renewal_latency_us"]["max"]),
        ["p50", "p99", "max"].map(|quantile| millis(&report["event_delay_us"][quantile])).join(" / "),
        millis(&report["own_delay_us"]["max"]),
        problems(&report),
    ])
}

/// The time from the first absence after the registration to the last return. One fault can cause several outages.
fn time_to_return(report: &Value) -> String {
    let begin = |outage: &Value| outage["begin_seconds"].as_f64();
    let end = |outage: &Value| Some(begin(outage)? + outage["seconds"].as_f64()?);

    let outages = report["outages"].as_array().into_iter().flatten();
    let is_later = |outage: &&Value| end(outage).is_none_or(|end| Some(end) > report["registered_seconds"].as_f64());
    let outages: Vec<&Value> = outages.filter(is_later).collect();

    match outages.first().zip(outages.last()) {
        _ if report["never_returned"] != 0 => "never".to_owned(),
        Some((first, last)) => number(end(last).zip(begin(first)).map(|(end, begin)| end - begin), 1),
        None => "no outage".to_owned(),
    }
}
