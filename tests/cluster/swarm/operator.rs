//! Runs the steps of a round, and ends their faults.
//!
//! A fault lasts for some of the following steps, and no step waits until a process has started or stopped. So steps overlap. The
//! operator only ends faults early if a step can't succeed with them, or would lose data that no other member has.

use std::collections::BTreeMap;
use std::thread::sleep;
use std::time::{Duration, Instant};

use ringd_testkit::wait_for;

use super::backups::Backup;
use super::connection::Connection;
use super::faults::Fault;
use super::hosts::Hosts;
use super::random::Random;
use super::steps::Step;

/// The number of writes that shows that the cluster works.
pub const WRITES: u64 = 40;
/// The most further steps that a fault lasts.
const OVERLAP_MAX: u64 = 3;
/// Long enough for a start or a compaction, but too short for an election.
const STALL_MILLISECONDS_MAX: u64 = 600;
/// More than two election timeouts. A leader then steps down without a quorum, and keeps no entries for a silent follower.
const OUTAGE: Duration = Duration::from_millis(2200);
/// When a request has failed for this time, the operator ends a fault.
const REQUEST_PATIENCE: Duration = Duration::from_secs(2);

pub struct Operator {
    /// The oldest first, each with the number of steps that it still lasts. A frozen disk must thaw before the hosts are dropped.
    faults: Vec<(Fault, u64)>,
    pub hosts: Hosts,
    /// The sequence of the current step.
    pub random: Random,
    /// The backups since the last restore.
    pub backups: Vec<Backup>,
    /// The backup from which the last restore has begun, until the new cluster has been compared with it.
    pub restored: Option<Backup>,
    /// The revision of the last write before the members have stopped.
    pub last_revision: i64,
    /// The password of each user that a step has added, or `None` if the user was deleted.
    pub users: BTreeMap<String, Option<String>>,
    /// The steps that were possible.
    pub done: Vec<Step>,
    /// The number of steps so far.
    pub position: usize,
}

/// Steps.
impl Operator {
    pub fn new(hosts: Hosts) -> Self {
        Self {
            faults: Vec::new(),
            random: hosts.plan.random("start"),
            hosts,
            backups: Vec::new(),
            restored: None,
            last_revision: 0,
            users: BTreeMap::new(),
            done: Vec::new(),
            position: 0,
        }
    }

    /// Runs a step, without the time that follows it.
    pub fn run(&mut self, step: Step) {
        self.position += 1;
        self.random = self.hosts.plan.random(&format!("step {}", self.position));
        self.note(&format!("step {}: {step:?} at revision {}", self.position, self.hosts.clients.latest()));

        self.hosts.assert_no_exits();
        match step.run(self) {
            Some(()) => self.done.push(step),
            None => self.note("  the step is impossible"),
        }
    }

    /// Lets time pass after a step, and ends the faults that are due.
    pub fn pass_time(&mut self) {
        self.random = self.hosts.plan.random(&format!("after step {}", self.position));
        match self.random.below(6) {
            0 => {}
            1 | 2 => self.stall(),
            3 => sleep(OUTAGE),
            _ if self.must_accept_writes() => self.wait_for_writes(),
            _ => sleep(OUTAGE),
        }

        while let Some(position) = self.faults.iter().position(|(_, steps)| *steps == 0) {
            self.end_at(position);
        }
        self.faults.iter_mut().for_each(|(_, steps)| *steps -= 1);

        match self.random.below(3) {
            0 => self.stall(),
            _ if self.faults.is_empty() => self.wait_for_writes(),
            _ => {}
        }
    }

    fn stall(&mut self) {
        sleep(Duration::from_millis(self.random.below(STALL_MILLISECONDS_MAX)));
    }

    fn wait_for_writes(&self) {
        self.note("  the cluster must accept writes");
        self.hosts.clients.wait_for_writes(WRITES);
    }

    pub fn note(&self, line: &str) {
        self.hosts.record.note(line);
    }
}

/// Faults.
impl Operator {
    pub fn faults(&self) -> impl Iterator<Item = &Fault> {
        self.faults.iter().map(|(fault, _)| fault)
    }

    /// Registers a fault that has just begun.
    pub fn add(&mut self, fault: Fault) {
        let steps = self.random.below(OVERLAP_MAX + 1);
        self.note(&format!("  {fault:?} for {steps} further steps"));
        self.faults.push((fault, steps));
    }

    fn end_at(&mut self, position: usize) {
        let (fault, _) = self.faults.remove(position);
        self.note(&format!("  end of {fault:?}"));
        self.undo(fault);
    }

    /// Ends the faults that `is_due` selects.
    pub fn end(&mut self, is_due: impl Fn(&Fault) -> bool) {
        while let Some(position) = self.faults.iter().position(|(fault, _)| is_due(fault)) {
            self.end_at(position);
        }
    }

    /// Lets a member that is down stay down.
    pub fn cancel_start(&mut self, member: usize) {
        self.faults.retain(|(fault, _)| !matches!(fault, Fault::Down(down) if *down == member));
    }

    /// The members without a fault.
    pub fn unharmed(&self) -> Vec<usize> {
        let mut members = self.hosts.members();
        members.retain(|&member| !self.faults().any(|fault| fault.harms(member)));
        members
    }

    /// The members without a fault that have served since their start. Any other one may not vote yet.
    pub fn healthy(&mut self) -> Vec<usize> {
        let mut members = self.unharmed();
        members.retain(|&member| self.hosts.probe(member));
        members
    }

    fn must_accept_writes(&mut self) -> bool {
        let has_majority = 2 * self.healthy().len() > self.hosts.members().len();
        self.faults.is_empty() || has_majority && !self.faults().any(|fault| fault.may_stop_writes(&self.hosts))
    }

    /// Calls `attempt` until it returns a value. As long as that fails, one fault after the other ends.
    pub fn insist<T>(&mut self, what: &str, mut attempt: impl FnMut(&mut Self) -> Option<T>) -> T {
        let mut since = Instant::now();
        wait_for(what, || {
            self.hosts.assert_no_exits();
            if since.elapsed() > REQUEST_PATIENCE && !self.faults.is_empty() {
                self.end_at(0);
                since = Instant::now();
            }
            attempt(self)
        })
    }

    /// Like [`Operator::insist`], with a connection to any healthy member.
    pub fn request<T>(&mut self, what: &str, mut attempt: impl FnMut(&mut Self, &Connection) -> Option<T>) -> T {
        self.insist(what, |operator| {
            let healthy = operator.healthy();
            let member = operator.choose(&healthy)?;
            let connection = operator.hosts.clients.connect(member)?;
            attempt(operator, &connection)
        })
    }

    /// Waits until these members have all acknowledged writes on their disks, or have had them after the last change of members.
    pub fn wait_for_data(&mut self, members: &[usize]) {
        self.insist(&format!("the data of the members {members:?}"), |operator| {
            operator.healthy();
            members.iter().all(|&member| operator.hosts.hosts[member].has_data).then_some(())
        });
    }

    /// Ends all faults, and waits until all members serve without further help.
    pub fn recover(&mut self) {
        self.end(|_| true);
        self.hosts.hosts.iter_mut().for_each(|host| host.has_served = false);
        self.insist("all members to serve", |operator| (operator.healthy() == operator.hosts.members()).then_some(()));
    }
}

/// Targets.
impl Operator {
    pub fn choose(&mut self, members: &[usize]) -> Option<usize> {
        (!members.is_empty()).then(|| self.random.pick(members))
    }

    /// Returns one of the members that `is_suitable` accepts, and prefers the leader.
    pub fn target(&mut self, is_suitable: impl Fn(&Self, usize) -> bool) -> Option<usize> {
        let mut members = self.hosts.members();
        members.retain(|&member| is_suitable(self, member));
        let any = self.choose(&members)?;
        if self.random.one_in(2) {
            return Some(any);
        }
        Some(self.leader().filter(|leader| members.contains(leader)).unwrap_or(any))
    }

    /// The leader, unless it has a fault.
    pub fn leader(&self) -> Option<usize> {
        self.unharmed().into_iter().find(|&member| self.hosts.says_it_leads(member))
    }

    /// All members but one.
    pub fn others(&self, member: usize) -> Vec<usize> {
        self.hosts.members().into_iter().filter(|&other| other != member).collect()
    }
}
