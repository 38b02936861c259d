//! One round: starts a cluster and its clients, runs the steps, and checks the results.
//!
//! A restore divides a round into *eras*. Each era has its own clients, history and logs, and ends with all checks.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicI64};
use std::thread;

use ringd_messages::v3::*;
use ringd_testkit::v3::{put_request, txn_request};
use ringd_testkit::{StopOnDrop, wait_until};

use super::backups::{Backup, Kind};
use super::check::check;
use super::clients::{Clients, Habit};
use super::connection::{ROOT, TIMEOUT};
use super::history::{Call, History, Request};
use super::holders::Holders;
use super::hosts::{Hosts, Program};
use super::logs::Log;
use super::model::Model;
use super::operator::{Operator, WRITES};
use super::plan::{Data, Plan};
use super::random::Random;
use super::record::{Cause, Record};
use super::steps::{Needs, Step};
use super::unrecorded::{OwnWrites, add_unrecorded_writes};
use super::watchers::{run_long_watch, run_short_watches};
use super::workload::{ALL_KEYS, Workload, filler_key};
use crate::cluster::common::SIGTERM;
use crate::cluster::load::Load;

const CLIENTS: u64 = 8;
const SHORT_WATCHERS: usize = 2;
const LOCK_CLIENTS: usize = 2;
/// A member reads 1,000 keys in one slice.
const FILLERS: usize = 2100;
/// Keys always stay in memory. These take more than the 16 MiB that the smallest memory leaves for keys and values, so that each
/// snapshot moves all long values to the disk.
const BALLAST_KEYS: usize = 34;
const BALLAST_KEY_BYTES: usize = 512 << 10;

/// What a round has done, and the evidence of its last era.
pub struct Outcome {
    pub steps: Vec<Step>,
    pub history: History,
    pub logs: Vec<Log>,
    pub model: Model,
}

/// Panics if a check fails.
pub fn run(plan: &Plan, record: Record) -> Outcome {
    record.note(&format!("{plan:?}"));
    let mut operator = Operator::new(Hosts::new(plan.clone(), record));
    found_cluster(&mut operator);

    let mut steps = &plan.steps[..];
    loop {
        let (in_era, later) = steps.split_at(steps.iter().position(|step| step.is_restore()).unwrap_or(steps.len()));
        run_era(&mut operator, in_era, later.first().copied());
        let outcome = check_era(&mut operator);
        let Some((&restore, rest)) = later.split_first() else { return outcome };

        operator.hosts.clients = Arc::new(Clients::new(operator.hosts.cluster.addresses()));
        operator.run(restore);
        let start = operator.check_restore(&outcome.model);
        operator.hosts.clients.history().start = start;

        // The checker must know that the earlier revisions are compacted.
        let revision = write(&mut operator, Request::Put(put_request("restored", "")));
        write(&mut operator, Request::Compact(CompactionRequest { revision, physical: false }));
        steps = rest;
    }
}

/// Makes a recorded call until it has a result. Returns the latest revision.
fn write(operator: &mut Operator, request: Request) -> i64 {
    let is_compaction = matches!(request, Request::Compact(_));
    operator.request("a write", |operator, connection| {
        let result = operator.hosts.clients.call(connection, request.clone(), 4 * TIMEOUT)?;
        // An earlier attempt, or the leader, may have compacted the revision.
        (result.is_ok() || is_compaction).then_some(())
    });
    operator.hosts.clients.latest()
}

fn found_cluster(operator: &mut Operator) {
    let members = operator.hosts.members();
    let initial = operator.hosts.cluster.initial(&members);
    for member in members {
        operator.hosts.hosts[member].founders = Some(initial.clone());
        operator.hosts.start(member, &[]);
    }
    operator.recover();

    if operator.hosts.plan.has_auth {
        operator.change(
            &AuthUserAddRequest { name: ROOT.into(), password: ROOT.into(), ..Default::default() },
            "already exists",
        );
        operator.change(&AuthUserGrantRoleRequest { user: ROOT.into(), role: ROOT.into() }, "");
        operator.request("auth", |_, connection| {
            // Only a repeated request lacks the permission.
            connection.call_method::<HeadOnly>(Method::AuthEnable, &(), TIMEOUT).map(drop)
        });
        operator.hosts.clients.has_auth.store(true, SeqCst);
        operator.recover();
    }

    let data = operator.hosts.plan.data;
    let fillers: Vec<String> = (0..FILLERS).filter(|_| data == Data::ManyKeys).map(filler_key).collect();
    // A transaction has at most 128 operations.
    for keys in fillers.chunks(128) {
        let puts = keys.iter().map(|key| RequestOpKind::RequestPut(put_request(key, key)));
        write(operator, Request::Txn(txn_request(puts)));
    }
    for number in (0..BALLAST_KEYS).filter(|_| data == Data::ValuesOnDisk) {
        let key = format!("ballast/{number}/{}", "x".repeat(BALLAST_KEY_BYTES));
        write(operator, Request::Put(put_request(&key, "")));
    }
}

/// Runs the steps under load, lets the cluster recover, and stops it. `restore` is the step that follows.
fn run_era(operator: &mut Operator, steps: &[Step], restore: Option<Step>) {
    let clients = &*Arc::clone(&operator.hosts.clients);
    let has_ended = &AtomicBool::new(false);
    let reached: Vec<AtomicI64> = clients.members.iter().map(|_| AtomicI64::new(0)).collect();

    thread::scope(|scope| {
        let _end = StopOnDrop(has_ended);
        for (member, reached) in reached.iter().enumerate() {
            scope.spawn(move || run_long_watch(clients, member, reached, || has_ended.load(SeqCst)));
        }

        let v2_load = Load::start(clients.members.clone());
        let random = operator.hosts.plan.random(&format!("clients after step {}", operator.position));
        with_clients(clients, operator.hosts.plan.data, random, |holders| {
            clients.wait_for_writes(WRITES);
            for &step in steps {
                operator.run(step);
                operator.pass_time();
            }

            restore.into_iter().for_each(|restore| operator.prepare(restore));
            recover(operator);
            let locks = holders.locks.load(SeqCst);
            clients.wait_for_writes(WRITES);
            wait_until("a client to get the lock", || holders.locks.load(SeqCst) > locks);
        });
        v2_load.finish_and_check(&operator.hosts.cluster);
        operator.check_users();

        // Without this, a watch that stops delivering events would go unnoticed.
        operator.last_revision = write(operator, Request::Put(put_request(ALL_KEYS.0, "last")));
        for member in operator.hosts.members() {
            wait_until(&format!("the watch at m{member}"), || reached[member].load(SeqCst) >= operator.last_revision);
        }
    });
    wait_for_equal_hashes(operator);
    stop_all(operator);
}

/// Members may still apply expiries and automatic compactions at different times.
fn wait_for_equal_hashes(operator: &mut Operator) {
    operator.insist("equal hashes", |operator| {
        let hash = |member| {
            let response = operator.hosts.clients.connect(member)?.call(&HashKVRequest { revision: 0 })?.ok()?;
            Some((response.hash, response.compact_revision))
        };
        let hashes: BTreeSet<_> = operator.hosts.members().into_iter().map(hash).collect::<Option<_>>()?;
        (hashes.len() == 1).then_some(())
    });
}

/// Ends all faults, and waits until the cluster consists of serving members of this version.
fn recover(operator: &mut Operator) {
    operator.note("all faults end");
    operator.recover();
    if operator.hosts.members().iter().any(|&member| operator.hosts.hosts[member].program != Program::Ringd) {
        operator.replace_all_programs();
        operator.recover();
    }

    for host in operator.hosts.cluster.all() {
        if !operator.hosts.hosts[host].is_member {
            operator.wait_for_removed(host);
        }
    }
}

/// Runs all clients of the v3 API but the long watches during `work`.
fn with_clients(clients: &Clients, data: Data, mut random: Random, work: impl FnOnce(&Holders)) {
    let holders = &Holders::default();
    thread::scope(|scope| {
        let _stop = StopOnDrop(&clients.stop);
        for client in 0..CLIENTS {
            let habit = match client % 4 {
                0 => Habit::OneEndpoint(random.index(clients.members.len())),
                1 => Habit::Impatient,
                _ => Habit::AllEndpoints,
            };
            let workload = Workload::new(client, random.fork());
            scope.spawn(move || clients.run_workload(workload, habit));
        }

        let mut spawn = |run: fn(&Holders, &Clients, Random)| {
            let random = random.fork();
            scope.spawn(move || run(holders, clients, random));
        };
        spawn(Holders::hold_leases);
        (0..LOCK_CLIENTS).for_each(|_| spawn(Holders::take_locks));
        spawn(|_, clients, random| clients.run_compactions(random));
        spawn(|_, clients, random| clients.run_early_cancellations(random));
        (0..SHORT_WATCHERS).for_each(|_| spawn(|_, clients, random| run_short_watches(clients, random)));
        if data == Data::LargeValues {
            spawn(|_, clients, random| clients.run_large_writes(random));
        }
        work(holders);
    });
}

fn stop_all(operator: &mut Operator) {
    operator.note("all members stop");
    let members = operator.hosts.members();
    // Only now, because leases still expire, and the watches have recorded these events until they ended.
    let mut applied_index = |&member: &usize| {
        operator.insist("a status", |operator| {
            let status =
                operator.hosts.clients.connect(member)?.call_method::<StatusResponse>(Method::Status, &(), TIMEOUT);
            Some(status?.ok()?.raft_applied_index)
        })
    };
    let applied: Vec<u64> = members.iter().map(&mut applied_index).collect();

    members.iter().for_each(|&member| operator.hosts.signal(member, SIGTERM));
    members.into_iter().zip(applied).for_each(|(member, applied)| operator.hosts.wait_for_exit(member, applied));
}

/// Compares the history, the backups and the archives of an era with its logs.
fn check_era(operator: &mut Operator) -> Outcome {
    let hosts = &mut operator.hosts;
    let logs = std::mem::take(&mut hosts.logs);
    let mut history = std::mem::take(&mut *hosts.clients.history());
    let own = OwnWrites {
        compactions: hosts.plan.draws("auto-compaction-retention") || operator.done.contains(&Step::Erase),
        revocations: hosts.plan.needs(Needs::Etcd),
    };
    add_unrecorded_writes(&mut history, &logs, own);

    let replay = check(&history, &logs);
    let model = replay
        .unwrap_or_else(|violation| panic!("the rule {:?} is broken: {}", violation.rule, violation.details))
        .model;
    if let Some(Call { member, result, .. }) = history.calls.iter().find(|call| call.is_refused()) {
        let had_full_disk = hosts.record.causes.iter().any(|(cause, _)| *cause == Cause::FullDisk);
        let may_be_full = hosts.plan.needs(Needs::Quota) || had_full_disk;
        assert!(may_be_full, "no step explains that m{member} has refused a write: {result:?}");
    }

    let responses = history.watches.iter().flat_map(|watch| &watch.responses);
    let events: usize = responses.map(|(_, response)| response.events.len()).sum();
    let results = history.calls.iter().filter(|call| call.result.is_some()).count();
    hosts.record.note(&format!("checked {results} results and {events} events up to revision {}", model.revision()));
    assert!(events > 0, "the watches have received no events");

    let archives = operator.hosts.members().into_iter().filter_map(|member| operator.archive_of(member));
    let archives = archives.map(|path| Backup { kind: Kind::Directory, path, revision: operator.last_revision });
    let backups: Vec<Backup> = archives.chain(operator.backups.iter().cloned()).collect();
    backups.iter().for_each(|backup| operator.check_backup(backup, &model));
    Outcome { steps: operator.done.clone(), history, logs, model }
}
