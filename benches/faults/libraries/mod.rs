//! Measures real gRPC libraries, whose choice of members decides what a fault costs.
//!
//! A kube-apiserver starts slowly, so all rows of a run share a cluster, which is repaired after each row.

mod balancer;
mod clients;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use balancer::Balancer;
use clients::{Client, Observations, PERIOD, TICKING_KEY};
use ringd_messages::v3::LeaseGrantRequest;
use ringd_testkit::bench::Error;
use ringd_testkit::bench::table::Table;
use ringd_testkit::grpc::CallProgress;
use ringd_testkit::kubernetes::Kubernetes;
use ringd_testkit::v3::{FailoverClient, put_request};
use ringd_testkit::{StopOnDrop, wait_until};

use crate::cloud::Cloud;
use crate::rows::Row;

const KINDS: [&str; 3] = ["all endpoints", "one endpoint", "balancer"];
const LIBRARIES: [&str; 2] = ["Go", "Python"];
const COLUMNS: [&str; 4] = ["failed", "after 3 s", "events, s", "renewals, s"];
/// The member that has the fault. It is the first of all endpoints, which Python prefers.
const AFFECTED: usize = 0;
const HEALTHY: usize = 1;
const LEASE_TTL_SECONDS: i64 = 10;
/// The time in which a member should have moved its clients.
const REACTION_TIME: Duration = Duration::from_secs(3);

/// The values of [`COLUMNS`] for one client in one row.
type Figures = [f64; COLUMNS.len()];

/// Returns the table. The programs take turns.
pub fn report(rows: &[&Row], programs: &[PathBuf], runs: usize) -> Result<String, Error> {
    let mut results = vec![Vec::new(); programs.len()];
    for _ in 0..runs {
        for (program, of_program) in programs.iter().zip(&mut results) {
            // The members run in another directory.
            of_program.push(run(rows, &std::path::absolute(program)?)?);
        }
    }

    let servers = ["ringd", "etcd"].into_iter().take(programs.len());
    let columns: Vec<String> = servers.flat_map(|server| COLUMNS.map(|column| format!("{server}: {column}"))).collect();
    let mut table =
        Table::new(&["fault", "client"].into_iter().chain(columns.iter().map(String::as_str)).collect::<Vec<_>>());

    let clients = LIBRARIES.map(|library| KINDS.map(|kind| format!("{library}, {kind}"))).concat();
    let lines = rows.iter().flat_map(|row| clients.iter().map(|client| vec![row.name.to_owned(), client.clone()]));
    for (line, mut cells) in lines.enumerate() {
        for of_program in &results {
            cells.extend((0..COLUMNS.len()).map(|column| spread(of_program.iter().map(|run| run[line][column]))));
        }
        table.row(cells);
    }
    Ok(table.markdown())
}

fn spread(values: impl Iterator<Item = f64> + Clone) -> String {
    let [least, most] = [f64::min, f64::max].map(|choose| values.clone().reduce(choose).unwrap_or_default().round());
    if least == most { format!("{least}") } else { format!("{least}–{most}") }
}

/// Returns the figures of each client in each row.
fn run(rows: &[&Row], program: &Path) -> Result<Vec<Figures>, Error> {
    let mut cloud = Cloud::start(program, Duration::from_millis(1));
    let members = cloud.secure_addresses.clone();
    let balancer = Balancer::start(&members)?;
    let endpoints = [members.clone(), vec![members[AFFECTED]], vec![balancer.address]];

    let files = &cloud.certificates;
    let apiservers = thread::scope(|scope| {
        let start = |(kind, endpoints): (usize, &Vec<SocketAddr>)| {
            let endpoints = endpoints.clone();
            scope.spawn(move || clients::start_apiserver(&endpoints, files, &format!("/registry-{kind}")))
        };
        let starting: Vec<_> = endpoints.iter().enumerate().map(start).collect();
        starting.into_iter().map(|thread| thread.join().expect("a kube-apiserver starts")).collect()
    });

    let (setup, mut all) = (Setup { endpoints, apiservers, balancer }, Vec::new());
    for row in rows {
        let figures = setup.measure(&mut cloud, row)?;
        eprintln!("faults: {} | {} | {figures:.1?}", row.name, program.display());
        all.extend(figures);
        cloud.repair(AFFECTED);
    }
    Ok(all)
}

/// The parts that all rows share. The lists follow [`KINDS`].
struct Setup {
    endpoints: [Vec<SocketAddr>; KINDS.len()],
    apiservers: Vec<Kubernetes>,
    balancer: Balancer,
}

impl Setup {
    fn measure(&self, cloud: &mut Cloud, row: &Row) -> Result<Vec<Figures>, Error> {
        (row.prepare)(cloud);
        let leader = if row.hits_leader { AFFECTED } else { HEALTHY };
        cloud.move_leader(leader);

        // The clients of the balancer begin at the affected member.
        self.balancer.choose(&cloud.secure_addresses[AFFECTED..=AFFECTED]);
        self.balancer.close_connections();
        self.apiservers.iter().for_each(|api| wait_until("a kube-apiserver", || clients::create(api)));

        let start = |start: fn(_, _, _) -> _| {
            let grant = || cloud.cluster.grpc(leader).call(&LeaseGrantRequest { ttl: LEASE_TTL_SECONDS, id: 0 });
            let clients =
                self.endpoints.iter().map(|to| start(&to[..], &cloud.certificates, grant().expect("a lease").id));
            clients.collect::<Result<Vec<Client>, std::io::Error>>()
        };
        let (go, mut python) = (start(Client::go)?, start(Client::python)?);

        let (stop, mut members) = (&AtomicBool::new(false), cloud.cluster.addresses());
        members.remove(AFFECTED);
        let period = thread::scope(|scope| {
            let _stop = StopOnDrop(stop);
            scope.spawn(|| tick(&members, stop));
            for (client, api) in go.iter().zip(&self.apiservers) {
                scope.spawn(|| client.call_apiserver(api, stop));
            }
            wait_until("all clients", || go.iter().chain(&python).all(|client| has_begun(&client.seen())));

            self.balancer.choose(&cloud.secure_addresses);
            let begun = Instant::now();
            (row.fault)(cloud, AFFECTED);
            thread::sleep(row.duration);

            python.iter_mut().for_each(Client::end_input);
            begun..Instant::now()
        });

        python.iter_mut().try_for_each(Client::wait)?;
        Ok(go.iter().chain(&python).map(|client| figures(&client.seen(), &period)).collect())
    }
}

/// Causes the events, until `stop` is set.
fn tick(members: &[SocketAddr], stop: &AtomicBool) {
    let mut clients: Vec<_> = members.iter().map(|member| FailoverClient::new(&[*member], 0)).collect();
    while !stop.load(Ordering::Relaxed) {
        // Each member gets a write, so that none can delay the events.
        let calls: Vec<_> =
            clients.iter_mut().map(|client| client.begin(&put_request(TICKING_KEY, "tick"), true)).collect();
        thread::sleep(PERIOD);

        let has_failed = |now: &CallProgress| now.ended.is_some() && now.responses.is_empty();
        for (client, call) in clients.iter_mut().zip(calls) {
            if call.is_none_or(|call| call.wait(Duration::ZERO, |_| true, has_failed)) {
                client.use_next_member();
            }
        }
    }
}

fn has_begun(seen: &Observations) -> bool {
    seen.calls.iter().filter(|(_, has_succeeded)| *has_succeeded).count() >= 10
        && !seen.events.is_empty()
        && !seen.renewals.is_empty()
}

fn figures(seen: &Observations, period: &std::ops::Range<Instant>) -> Figures {
    let failed = |since: Instant| {
        seen.calls.iter().filter(|(begun, has_succeeded)| (since..period.end).contains(begun) && !has_succeeded).count()
            as f64
    };
    let longest_gap = |times: &[Instant]| {
        let first = times.partition_point(|time| *time < period.start).saturating_sub(1);
        let times: Vec<&Instant> =
            times[first..].iter().filter(|time| **time < period.end).chain([&period.end]).collect();
        times.windows(2).map(|pair| *pair[1] - *pair[0]).max().unwrap_or_default().as_secs_f64()
    };
    [failed(period.start), failed(period.start + REACTION_TIME), longest_gap(&seen.events), longest_gap(&seen.renewals)]
}
