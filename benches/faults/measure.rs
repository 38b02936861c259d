//! Runs one row with one program, on a new cluster.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::thread;
use std::time::{Duration, Instant};

use ringd_messages::v3::RangeRequest;
use ringd_testkit::StopOnDrop;
use ringd_testkit::bench::Error;
use ringd_testkit::cluster::others;
use ringd_testkit::v3::range_request;

use crate::cloud::Cloud;
use crate::history::{History, lost_leases};
use crate::load::{Client, grant_leases};
use crate::rows::Row;

/// The load runs for this time before each fault.
pub const LEAD_TIME: Duration = Duration::from_secs(1);
/// The time in which a cluster should have dealt with a slow member.
const REACTION_TIME: Duration = Duration::from_secs(5);

pub struct Outcome {
    /// The time of the first request.
    pub begun: Instant,
    pub histories: Vec<History>,
    pub lost_leases: usize,
    pub elections: u64,
    pub missing_writes: usize,
}

impl Outcome {
    /// Returns the time [`REACTION_TIME`] after the first fault.
    pub fn settled(&self) -> Instant {
        self.begun + LEAD_TIME + REACTION_TIME
    }
}

pub fn run(row: &Row, program: &Path) -> Result<Outcome, Error> {
    let mut cloud = Cloud::start(program, row.round_trip);
    (row.prepare)(&cloud);
    let first_term = cloud.term(0);
    let leases = [(); 2].map(|()| grant_leases(&cloud.cluster.grpc(0)));
    let granted = Instant::now();

    let (mut histories, mut victim) = (Vec::new(), 0);
    for round in 0..row.rounds {
        let leader = cloud.cluster.wait_until_one_leads(&cloud.cluster.all());
        victim = if row.hits_leader { leader } else { others(leader)[0] };

        histories.extend(run_round(&mut cloud, row, round, victim, &leases)?);
    }

    // A member that returns can cause another election, so the terms are read first.
    let [one, other] = others(victim);
    let elections = cloud.term(one).max(cloud.term(other)) - first_term;
    cloud.heal();

    let missing_writes = missing_writes(&cloud, others(victim), &histories);
    let lost_leases = lost_leases(&histories, &leases.concat(), granted);
    let begun = histories[0].measured().map(|request| request.planned).min().expect("a request");
    Ok(Outcome { begun, histories, lost_leases, elections, missing_writes })
}

/// Causes the fault once, while each of the other members has a client.
fn run_round(
    cloud: &mut Cloud,
    row: &Row,
    round: usize,
    victim: usize,
    leases: &[Vec<i64>],
) -> Result<Vec<History>, Error> {
    let stop = &AtomicBool::new(false);
    thread::scope(|scope| {
        let (mut threads, busy) = (Vec::new(), Arc::new(()));
        for (member, leases) in others(victim).into_iter().zip(leases) {
            let (address, prefix, busy) =
                (cloud.cluster.nodes[member].address(), format!("/{round}/{member}"), Arc::clone(&busy));
            threads
                .push(scope.spawn(move || Client::connect(address, prefix, leases, row.value_bytes)?.run(stop, busy)));
        }
        drop(busy);

        let measuring = StopOnDrop(stop);
        thread::sleep(LEAD_TIME);
        (row.fault)(cloud, victim);
        thread::sleep(row.duration);
        drop(measuring);

        threads.into_iter().map(|thread| thread.join().expect("the client doesn't panic")).collect()
    })
}

/// The number of acknowledged writes that one of these members lacks.
fn missing_writes(cloud: &Cloud, members: [usize; 2], histories: &[History]) -> usize {
    let request = RangeRequest { keys_only: true, ..range_request("/", "0") };
    let keys_of = |member| cloud.read(member, &request).kvs.into_iter().map(|pair| pair.key).collect::<BTreeSet<_>>();
    let stored = members.map(keys_of);

    let acknowledged = histories.iter().flat_map(History::acknowledged_keys);
    acknowledged.filter(|key| stored.iter().any(|keys| !keys.contains(key.as_bytes()))).count()
}
