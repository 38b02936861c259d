//! Clients hold locks and wait for them while the leader is unreachable for longer than a lease lasts.
//!
//! `LOCK_ROUNDS=10` plays ten rounds instead of one, in which the leader is unreachable for 25 s.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use ringd_testkit::cluster::{Cluster, others};
use ringd_testkit::{build_program, wait_for, wait_until};
use rustix::process::{Pid, Signal, kill_process};

use super::common::{SIGCONT, SIGSTOP};

/// Each lock has a client that holds it and one that waits for it.
const LOCKS: usize = 6;
/// How long the leader is unreachable in each round if `LOCK_ROUNDS` is set.
const LONG: Duration = Duration::from_secs(25);
/// A lock whose lease isn't renewed is released within this time: the TTL of `ringctl lock`, and time for the next
/// leader to revoke the lease.
const EXPIRY: Duration = Duration::from_secs(13);
/// The interval between the starts of the clients, so that they renew their leases at different times.
const START_INTERVAL: Duration = Duration::from_millis(550);

/// The reason why the leader is unreachable.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum LeaderFault {
    Kill,
    Pause,
    Disconnect,
}

impl LeaderFault {
    pub fn begin(self, cluster: &mut Cluster, leader: usize) {
        match self {
            Self::Kill => cluster.kill(leader),
            Self::Pause => cluster.signal(leader, SIGSTOP),
            Self::Disconnect => others(leader).into_iter().for_each(|other| {
                cluster.net.disconnect(leader, other);
                cluster.net.disconnect(other, leader);
            }),
        }
    }

    pub fn end(self, cluster: &mut Cluster, leader: usize) {
        match self {
            Self::Kill => cluster.restart(leader),
            Self::Pause => cluster.signal(leader, SIGCONT),
            Self::Disconnect => others(leader).into_iter().for_each(|other| {
                cluster.net.reconnect(leader, other);
                cluster.net.reconnect(other, leader);
            }),
        }
    }
}

/// A running `ringctl lock`, which prints its key when it gets the lock.
pub struct LockClient {
    pub process: Child,
    pub output: PathBuf,
    pub errors: PathBuf,
}

impl LockClient {
    /// Starts a client whose first endpoint is the member `first`.
    pub fn start(program: &Path, cluster: &Cluster, name: &str, role: &str, first: usize) -> Self {
        let endpoints = [0, 1, 2].map(|step| cluster.nodes[(first + step) % 3].address().to_string()).join(",");
        let file = |kind: &str| cluster.scratch.path().join(format!("{}-{role}.{kind}", name.replace('/', "-")));
        let (output, errors) = (file("out"), file("err"));
        let mut command = Command::new(program);
        for name in std::env::vars().map(|(name, _)| name).filter(|name| name.starts_with("ETCDCTL_")) {
            command.env_remove(name);
        }
        command.env("ETCDCTL_API", "3").args(["--endpoints", &endpoints, "lock", name]).stdin(Stdio::null());
        command.stdout(File::create(&output).expect("a scratch file"));
        command.stderr(File::create(&errors).expect("a scratch file"));
        Self { process: command.spawn().expect("ringctl starts"), output, errors }
    }

    pub fn has_lock(&self) -> bool {
        std::fs::metadata(&self.output).is_ok_and(|file| file.len() > 0)
    }

    /// Describes the problem if the client has exited, has printed errors, or doesn't hold the lock as expected.
    pub fn problem(&mut self, has_lock: bool) -> Option<String> {
        let exited = self.process.try_wait().expect("a child");
        let errors = std::fs::read_to_string(&self.errors).unwrap_or_default();
        (exited.is_some() || self.has_lock() != has_lock || !errors.is_empty())
            .then(|| format!("exited: {exited:?}, has the lock: {}, errors: {errors:?}", self.has_lock()))
    }

    /// Interrupts the client and waits until it has released the lock.
    pub fn release(&mut self) {
        kill_process(Pid::from_child(&self.process), Signal::INT).expect("the process runs");
        let status = wait_for("the lock to be released", || self.process.try_wait().expect("a child"));
        assert!(status.success(), "{status}: {}", std::fs::read_to_string(&self.errors).unwrap_or_default());
    }
}

impl Drop for LockClient {
    fn drop(&mut self) {
        // The process may have exited before.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Makes the leader unavailable for at least `length`, while some clients hold locks and other clients wait for them.
/// Returns the problems.
fn play_round(cluster: &mut Cluster, round: usize, fault: LeaderFault, length: Duration) -> Vec<String> {
    let program = build_program("ringctl");
    let names: Vec<String> = (0..LOCKS).map(|lock| format!("round{round}/lock{lock}")).collect();
    let start = |cluster: &Cluster, role: &str, shift: usize| -> Vec<LockClient> {
        let start = |(at, name): (usize, &String)| {
            sleep(START_INTERVAL);
            LockClient::start(&program, cluster, name, role, at + shift)
        };
        names.iter().enumerate().map(start).collect()
    };
    let mut holders = start(cluster, "holds", 0);
    wait_until("the locks", || holders.iter().all(LockClient::has_lock));
    let mut waiters = start(cluster, "waits", 1);
    let client = cluster.grpc(0);
    let (first, end) = (format!("round{round}/"), format!("round{round}0"));
    wait_until("the other clients to wait", || client.range(&first, &end).count == 2 * LOCKS as i64);
    let leader = cluster.leader();
    let begun = Instant::now();
    fault.begin(cluster, leader);
    cluster.wait_until_one_leads(&others(leader));
    let elected = begun.elapsed();
    sleep(length.saturating_sub(elected));
    fault.end(cluster, leader);
    sleep(EXPIRY.saturating_sub(begun.elapsed()));
    cluster.wait_until_served(leader);

    let (mut problems, mut kept) = (Vec::new(), 0);
    for ((name, holder), waiter) in names.iter().zip(&mut holders).zip(&mut waiters) {
        let lost = holder.problem(true).map(|problem| format!("{fault:?} {name}: holder {problem}"));
        let stolen = waiter.problem(false).map(|problem| format!("{fault:?} {name}: waiter {problem}"));
        if lost.is_none() && stolen.is_none() {
            kept += 1;
            holder.release();
            wait_until("the next client to get the lock", || waiter.has_lock());
            waiter.release();
        }
        problems.extend(lost.into_iter().chain(stolen));
    }
    println!("{fault:?} {round}: elected after {elected:?}, {kept} of {LOCKS} locks kept");
    problems
}

pub fn check_locks(fault: LeaderFault) {
    let mut cluster = Cluster::new(3, &[]).with_elections().with_network().started();
    let rounds = std::env::var("LOCK_ROUNDS").ok().map(|rounds| rounds.parse().expect("a number of rounds"));
    // Both durations are longer than the TTL: a client that only asks the old leader loses its lease, and so the lock.
    let length = if rounds.is_some() { LONG } else { EXPIRY };
    let problems: Vec<String> =
        (0..rounds.unwrap_or(1)).flat_map(|round| play_round(&mut cluster, round, fault, length)).collect();
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}
