//! The loads `put`, `get` and `v3`. Each checks its targets, writes what it needs, measures, prints the result, and may clean up.

mod engine;
mod http;
mod messages;
mod report;
mod requests;
mod v2;
mod v3;
mod watch;

use std::time::Duration;

use ringd_client::{Condition, Failure, SetOptions};
use ringd_messages::v3::{HeadOnly, LeaseGrantRequest, LeaseGrantResponse, LeaseRevokeRequest, Method};

use crate::cli::{LoadOptions, V3Operation, V3Options};
use crate::direct::{Direct, login};
use crate::error::BenchError;
use crate::format::Outcome;
use crate::interrupt::Interrupt;
use crate::measurement::Measurement;
use crate::quota::{self, QuotaGuard};
use crate::rng::Rng;
use crate::stream::CONNECT_TIMEOUT;
use crate::target::{IS_DOWN, IS_MISMATCHED, IS_UNHEALTHY, Target};
use crate::{output, process};
use engine::{Bench, LoadResult, Protocol};
use messages::Messages;
use report::LoadReport;
pub use requests::Verb;
use requests::{KEY_DIGITS, Request, Writes};
use v2::V2;
use v3::V3;
use watch::Watches;

/// Long enough for etcd to commit its database, which it does every 100 ms by default.
const ETCD_COMMIT_WAIT: Duration = Duration::from_millis(500);
const FILL: &str = "write the keys that the test reads";
const CLEAN_UP: &str = "remove them";
const ONLY_WRITES_MIX: &str = "--read-percent only works with `put`, `v3 put` and `v3 txn`";

/// `verb` is `Get` or `Put`.
pub fn run_v2(verb: Verb, options: &LoadOptions, interrupt: &Interrupt) -> Result<(), BenchError> {
    if verb == Verb::Get && options.read_percent > 0 {
        return Err(BenchError::Unsupported(ONLY_WRITES_MIX));
    }
    let targets = Target::resolve_all(&options.target, &options.tls)?;
    targets.iter().try_for_each(check_v2_target)?;

    let fills = !options.no_fill && (verb == Verb::Get || options.read_percent > 0);
    let mut bench = start(options, &targets, interrupt, fills || verb == Verb::Put)?;
    let v2 = |requests: usize| V2::new(options, &targets, options.clients.min(requests));

    // The clean-up may only remove a directory that this run has created.
    let mut client = targets[0].client(options.user.as_deref(), options.timeout);
    let condition = Condition { exists: Some(false), ..Condition::default() };
    let new_directory = SetOptions { condition, ttl: None, dir: true };
    let owns_directory = options.clean_up && client.set(&options.prefix, "", &new_directory).is_ok();

    let mut measure = || {
        if fills {
            let filled =
                bench.batch("fill", v2(options.key_space), options.key_space, each(Verb::Put, options.key_space))?;
            check_v2_is_on(&filled)?;
            filled.failures.check(FILL)?;
        }

        let name = if verb == Verb::Put { "put" } else { "get" };
        let result = bench.measure(name, v2(usize::MAX), random_keys(verb, options))?;
        // Reads also get the status 404 for a missing key.
        if verb == Verb::Put && options.read_percent < 100 {
            check_v2_is_on(&result.measurement)?;
        }
        print(name, None, &bench, &result)
    };
    let measured = measure();

    let cleaned = delete_keys(&mut bench, v2);
    if owns_directory {
        // This fails if the directory has other keys.
        client.delete(&options.prefix, &Condition::default(), true, false).ok();
    }
    BenchError::with_clean_up(measured, cleaned)
}

fn check_v2_target(target: &Target) -> Result<(), BenchError> {
    target.client(None, CONNECT_TIMEOUT).fetch(&target.endpoint, "/version").map(drop).map_err(
        |failure| match failure {
            Failure::Dial { why, .. } => target.unusable(why, IS_DOWN),
            Failure::HeaderTimeout { .. } => target.unusable("no answer", IS_UNHEALTHY),
            _ => target.unusable(failure, IS_MISMATCHED),
        },
    )
}

/// Writes of the v2 API have no other reason for the status 404.
fn check_v2_is_on(writes: &Measurement) -> Result<(), BenchError> {
    if writes.completed == 0 && writes.failures.by_status.contains_key(&404) {
        Err(BenchError::V2IsOff)
    } else {
        Ok(())
    }
}

pub fn run_v3(options: &V3Options, interrupt: &Interrupt) -> Result<(), BenchError> {
    use V3Operation::{Get, Lease, List, Prefixes, Put, Txn, Watch};

    let V3Options { operation, streams, writers, load } = options;
    let (operation, slots) = (*operation, load.clients * streams);
    if *writers > 1 && operation != Prefixes || *writers > slots {
        return Err(BenchError::Unsupported(
            "--writers only works with `prefixes`, and needs a stream for each writer",
        ));
    }
    if load.new_connections {
        return Err(BenchError::Unsupported("--new-connections only works with `put` and `get`"));
    }
    if load.read_percent > 0 && !matches!(operation, Put | Txn) {
        return Err(BenchError::Unsupported(ONLY_WRITES_MIX));
    }

    let mut targets = Target::resolve_all(&load.target, &load.tls)?;
    let lasting_streams = if matches!(operation, Watch | Prefixes | Lease) { *streams } else { 0 };
    for target in &mut targets {
        target.token = check_v3_target(target, load, lasting_streams)?;
    }

    let fills = !load.no_fill && (matches!(operation, Get | List | Txn) || load.read_percent > 0);
    let mut bench = start(load, &targets, interrupt, fills || !matches!(operation, Get | List | Lease))?;
    bench.writes.keeps_versions = true;
    let messages = Messages::new(&load.prefix, load.value_size, load.seed);
    let v3 = |requests: usize| V3::new(&targets, messages.clone(), load.clients.min(requests), *streams);

    let mut measure = || {
        if fills {
            let filled = bench.batch("fill", v3(load.key_space), load.key_space, each(Verb::Put, load.key_space))?;
            filled.failures.check(FILL)?;
            wait_for_fast_reads(&targets[0])?;
        }

        let (name, mut rng) = (operation.name(), Rng::new(load.seed));
        let watches = || Watches::new(options, &targets, messages.clone());
        let put = |number| Request { verb: Verb::Put, number };
        let result = match operation {
            Get => bench.measure(name, v3(slots), random_keys(Verb::Get, load)),
            List => bench.measure(name, v3(slots), random_keys(Verb::List, load)),
            Put => bench.measure(name, v3(slots), random_keys(Verb::Put, load)),
            Txn => bench.measure(name, v3(slots), random_keys(Verb::Txn, load)),
            Watch => bench.measure(name, watches(), |_| put(0)),
            Prefixes => {
                let of_writer = |writer: usize| put(writer + writers * rng.below((slots - writer).div_ceil(*writers)));
                bench.measure(name, watches(), of_writer)
            }
            Lease => {
                bench.batch("fill", v3(slots), slots, each(Verb::Grant, slots))?.failures.check("grant the leases")?;
                bench.measure(name, v3(slots), |number| Request { verb: Verb::Renew, number })
            }
        };
        print(name, Some(*streams), &bench, &result?)
    };
    let measured = measure();

    let cleaned = if load.clean_up && operation == Lease {
        bench.batch("clean", v3(slots), slots, each(Verb::Revoke, slots)).and_then(|done| done.failures.check(CLEAN_UP))
    } else {
        delete_keys(&mut bench, v3)
    };
    BenchError::with_clean_up(measured, cleaned)
}

/// Returns the user's token. `lasting_streams` stay open on each connection, so they can't wait for each other.
fn check_v3_target(
    target: &Target,
    options: &LoadOptions,
    lasting_streams: usize,
) -> Result<Option<String>, BenchError> {
    let mut direct = Direct::open(target, login(options.user.as_deref()).as_ref())?;
    match direct.channel.streams_max() {
        limit if limit < lasting_streams => {
            Err(target.unusable(format!("it permits {limit} streams on a connection"), "lower --streams"))
        }
        _ => Ok(direct.token),
    }
}

/// After writes, etcd 3.4 copies its write buffer for each read, until it has committed twice without a write to a key. This
/// function waits for these commits. Each lease gives etcd something to commit.
fn wait_for_fast_reads(target: &Target) -> Result<(), BenchError> {
    let mut direct = Direct::open(target, None)?;
    for _ in 0..3 {
        std::thread::sleep(ETCD_COMMIT_WAIT);
        let lease: LeaseGrantResponse = direct.call(Method::LeaseGrant, &LeaseGrantRequest { ttl: 60, id: 0 })?;
        direct.call::<HeadOnly>(Method::LeaseRevoke, &LeaseRevokeRequest { id: lease.id })?;
    }
    Ok(())
}

fn start<'a>(
    options: &'a LoadOptions,
    targets: &'a [Target],
    interrupt: &'a Interrupt,
    has_writes: bool,
) -> Result<Bench<'a>, BenchError> {
    process::check_exists(options.server_pid)?;
    let cost = quota::cost(options.prefix.len() + "/k".len() + KEY_DIGITS + options.value_size);
    let guard = QuotaGuard::start(targets, options.ignore_quota || !has_writes, cost);

    interrupt.catch()?;
    Ok(Bench { options, targets, interrupt, writes: Writes { guard, cost, ..Writes::default() } })
}

fn each(verb: Verb, count: usize) -> impl Iterator<Item = Request> {
    (0..count).map(move |number| Request { verb, number })
}

fn random_keys(verb: Verb, options: &LoadOptions) -> impl FnMut(usize) -> Request {
    let (mut rng, read_percent) = (Rng::new(options.seed), options.read_percent.into());
    move |_| {
        let is_read = read_percent > 0 && rng.below(100) < read_percent;
        Request { verb: if is_read { Verb::Get } else { verb }, number: rng.below(options.key_space) }
    }
}

/// With `--clean-up`, deletes the written keys one by one. A range could have the keys of others.
fn delete_keys<P: Protocol>(bench: &mut Bench<'_>, protocol: impl Fn(usize) -> P) -> Result<(), BenchError> {
    let keys = std::mem::take(&mut bench.writes.keys);
    if !bench.options.clean_up || keys.len() == 0 {
        return Ok(());
    }

    let requests = keys.iter().map(|number| Request { verb: Verb::Delete, number });
    bench.batch("clean", protocol(keys.len()), keys.len(), requests)?.failures.check(CLEAN_UP)
}

fn print(name: &'static str, streams: Option<usize>, bench: &Bench<'_>, result: &LoadResult) -> Result<(), BenchError> {
    let (options, measurement) = (bench.options, &result.measurement);
    let problem = result.stop.as_ref().map(ToString::to_string).or_else(|| measurement.problem());
    let is_interrupted = bench.interrupt.has_happened();
    let outcome = Outcome {
        label: options.label.as_deref(),
        measurement,
        is_interrupted,
        problems: problem.into_iter().collect(),
    };

    let report = LoadReport { name, streams, options, result };
    output::print(&if options.json { report.json(&outcome) } else { report.text(&outcome) });
    BenchError::check(outcome.problems)
}
