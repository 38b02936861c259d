//! Runs one seed: a period with faults, then a period in which the cluster must recover, then the final checks. Also
//! shrinks failures to the faults and features that they need.
//!
//! Safety is checked all the time, and so is the progress that `progress.rs` describes.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::panic::{self, AssertUnwindSafe};
use std::sync::Once;

use ringd_storage::io::medium::Medium as _;

use crate::check::digest;
use crate::config::{DisabledFaults, FAULT_KINDS, FaultKind, RunConfig};
use crate::events::{HostId, MILLI, Nanos, SECOND};
use crate::marks::Mark;
use crate::plan::{Feature, Plan};
use crate::sickness::Case;
use crate::simulation::{FailureClass, RunFailure, Simulation};

/// How long recovery may take in virtual time. An election takes 1 to 2 s, the timeout of a write 7 s, and the timeout
/// of a membership change 10 s. Replacing a member takes two membership changes.
const RECOVERY_MAX: Nanos = 90 * SECOND;
/// The minimum time for which the clients continue after the faults have ended.
const LOAD_AFTER_FAULTS: Nanos = 6 * SECOND;

#[derive(Clone, Debug)]
pub struct RunOutcome {
    pub seed: u64,
    pub disabled: DisabledFaults,
    pub failure: Option<RunFailure>,
    /// The virtual time that has passed.
    pub simulated: Nanos,
    /// How often each kind of fault has happened.
    pub counts: [u64; FAULT_KINDS.len()],
    /// The number of requests that clients have started.
    pub operations: u64,
    /// The number of acknowledged writes.
    pub acknowledged: u64,
    /// See [`Simulation::trace_hash`].
    pub trace_hash: u64,
    /// Empty unless the run was traced.
    pub trace: Vec<String>,
    /// The number of handled events.
    pub steps: u64,
}

thread_local! {
    /// The location and message of this thread's last panic.
    static PANIC: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Records panics for the report instead of printing them. Call this once before [`run`].
pub fn catch_panics() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        panic::set_hook(Box::new(|info| {
            let place = info.location().map(|at| format!("{}:{}", at.file(), at.line())).unwrap_or_default();
            let text = info.payload_as_str().unwrap_or("a panic without text").to_owned();
            PANIC.with(|last| *last.borrow_mut() = Some(format!("{place}: {text}")));
        }));
    });
}

/// Runs one seed without the given kinds of faults.
pub fn run(seed: u64, disabled: DisabledFaults, traced: bool) -> RunOutcome {
    run_plan(&Plan::draw(seed).with_disabled(disabled), traced).0
}

/// Also returns the states that the run has reached.
#[doc(hidden)]
pub fn run_plan(plan: &Plan, traced: bool) -> (RunOutcome, BTreeSet<Mark>) {
    let mut sim = Simulation::with_plan(plan.clone(), RunConfig::of(plan), traced);
    sim.sickness.case = Case::measured_in(plan);
    (run_to_end(&mut sim), sim.marks)
}

/// Runs one seed with slow members instead of random faults.
#[doc(hidden)]
pub fn run_with_sickness(seed: u64, case: Case, traced: bool) -> RunOutcome {
    let mut sim = Simulation::new(seed, case.config(seed), traced);
    sim.sickness.case = Some(case);
    run_to_end(&mut sim)
}

fn run_to_end(sim: &mut Simulation) -> RunOutcome {
    let result = panic::catch_unwind(AssertUnwindSafe(|| run_phases(sim)));
    if result.is_err() {
        let what = PANIC.with(|last| last.borrow_mut().take()).unwrap_or_default();
        sim.failure = None;
        sim.fail(FailureClass::Crash, format!("panic at {what}"));
    }
    RunOutcome {
        seed: sim.seed,
        disabled: sim.plan.disabled,
        failure: sim.failure.take(),
        simulated: sim.now,
        counts: sim.counts,
        operations: sim.checkers.operations,
        acknowledged: sim.checkers.acknowledged,
        trace_hash: sim.trace_hash(),
        trace: sim.trace.take().unwrap_or_default(),
        steps: sim.steps,
    }
}

fn run_phases(sim: &mut Simulation) {
    let features = sim.plan.names();
    sim.note(0, format_args!("features: {features}"));

    if let Some(case) = sim.sickness.case {
        sim.run_case(case);
    }
    if let Some(rng) = sim.plan.stream(Feature::SlowMember) {
        sim.run_with_symptom(rng);
    }
    sim.run_until(sim.config.fault_period);
    sim.heal();
    let healed_at = sim.now;
    sim.run_until(healed_at + LOAD_AFTER_FAULTS);
    let deadline = healed_at + RECOVERY_MAX;
    let mut unsettled = None;
    while sim.failure.is_none() {
        sim.no_new_requests = sim.replacement.is_none() && sim.v2_clients.iter().all(|client| client.healed_writes > 0);
        unsettled = sim.why_unsettled();
        if unsettled.is_none() || sim.now >= deadline {
            break;
        }
        sim.run_until(sim.now + 200 * MILLI);
    }
    if let Some(unsettled) = unsettled {
        sim.note_host_states();
        sim.fail(FailureClass::Liveness, format!("{} s after all faults ended: {unsettled}", RECOVERY_MAX / SECOND));
    }
    if sim.failure.is_none() {
        sim.check_at_end();
    }
}

impl Simulation {
    /// Adds the state of each host to the trace.
    fn note_host_states(&mut self) {
        for host in 0..self.hosts.len() {
            let state = self.hosts[host].process.as_ref().map(|process| {
                let node = &process.node;
                let standing = node.standing(self.hosts[host].id);
                let forgot = node.may_have_forgotten();
                format!("{standing:?} (may have forgotten: {forgot}) {:?} {:?}", node.raft_status(), process.log)
            });
            let removed = self.host_faults[host].removed;
            self.note(host as HostId, format_args!("state: {state:?} (removed: {removed})"));
        }
    }

    /// Describes the work that is still in progress. Returns `None` if all members are equal and all clients idle.
    pub fn why_unsettled(&self) -> Option<String> {
        if let Some(client) = self.v2_clients.iter().position(|client| client.healed_writes == 0) {
            return Some(format!("v2 client {client} has not completed a write"));
        }
        if self.replacement.is_some() {
            let results = self.hosts.iter().filter_map(|host| host.process.as_ref()?.node.check_result());
            let findings = results.take(1).flat_map(|result| result.findings);
            return Some(
                findings.fold("a member has not taken over".to_owned(), |text, next| format!("{text}; {next}")),
            );
        }
        if let Some(client) = self.v2_clients.iter().position(|client| !client.is_idle()) {
            return Some(format!("v2 client {client} waits for an answer"));
        }
        if !self.operator.is_idle() {
            return Some("the operator has an unfinished task".to_owned());
        }
        let mut applied_indexes = Vec::new();
        let mut index = None;
        for (at, host) in self.hosts.iter().enumerate() {
            if self.host_faults[at].removed {
                continue;
            }
            let Some(process) = &host.process else { return Some(format!("host {at} is down")) };
            if !process.serves_clients {
                return Some(format!("host {at} has not caught up"));
            }
            if process.node.may_have_forgotten() {
                return Some(format!("host {at} still abstains from votes"));
            }
            if process.node.erasure().is_pending_on(host.id) {
                return Some(format!("host {at} has not erased its history"));
            }
            if process.node.is_learner() {
                let leader = self.leader().and_then(|leader| self.hosts[usize::from(leader)].process.as_ref());
                let status = leader.map(|leader| leader.node.raft_status());
                return Some(format!("host {at} is still a learner: {status:?}"));
            }
            applied_indexes.push(process.node.applied());
            index = Some(process.node.store().index().get());
            if process.node.committed() != process.node.applied() {
                return Some(format!("host {at} has committed entries to apply"));
            }
        }
        if applied_indexes.iter().any(|applied| *applied != applied_indexes[0]) {
            return Some(format!("hosts have applied different entries: {applied_indexes:?}"));
        }
        if self.leader().is_none() {
            return Some("there is no leader".to_owned());
        }
        let is_connected = |watcher: &crate::v2_client::V2Watcher| watcher.is_parked();
        if !self.v2_watchers.iter().all(is_connected) {
            return Some("a v2 watcher is not connected".to_owned());
        }
        if !self.v3_clients.iter().all(crate::v3_client::V3Client::is_idle) {
            return Some("a v3 client waits for an answer or for events".to_owned());
        }
        if index.is_none() {
            return Some("all members were removed".to_owned());
        }
        (0..self.hosts.len()).filter(|at| !self.host_faults[*at].removed).find_map(|at| self.why_files_unsettled(at))
    }

    /// Describes what a host has yet to do with its snapshot files.
    fn why_files_unsettled(&self, at: usize) -> Option<String> {
        let (process, removed_bytes) = (self.hosts[at].process.as_ref()?, self.hosts[at].disk.snap.removed_bytes());
        if !self.scans_values && removed_bytes == 0 {
            return None;
        }

        let damaged = process.damaged_versions();
        if let Some(kv) =
            damaged.iter().find(|kv| self.scans_values && self.hosts.len() > 1 && !process.node.is_lost(kv))
        {
            return Some(format!("host {at} has not restored the value of {}", kv.name()));
        }
        // A lost value keeps its file open.
        let is_wasted = removed_bytes > 0 && damaged.is_empty();
        is_wasted.then(|| format!("host {at} keeps {removed_bytes} bytes of removed snapshot files open"))
    }

    /// Runs the checks that need complete histories.
    fn check_at_end(&mut self) {
        for number in 0..self.v2_watchers.len() {
            let index = self.v2_watchers[number]
                .parked_at()
                .and_then(|host| self.hosts[usize::from(host)].process.as_ref())
                .map_or(0, |process| process.node.store().index().get());
            self.v2_watchers[number].expect_events_until(index);
        }
        let broken = self
            .v2_watchers
            .iter()
            .flat_map(|watcher| watcher.sessions())
            .find_map(|session| session.check(&self.checkers.events).err());
        if let Some(what) = broken {
            self.fail(FailureClass::Correctness, what);
        }
        self.check_v3_at_end();
        let linear = self.checkers.histories.check();
        self.fail_on_error(linear);
        for at in 0..self.hosts.len() {
            let verdict = self.check_log_replay(at);
            self.fail_on_error(verdict);
            let Some(process) = self.hosts[at].process.as_ref().filter(|_| !self.host_faults[at].removed) else {
                continue;
            };
            for prefix in ["/k", "/q"] {
                let mut found = BTreeMap::new();
                if let Ok(directory) = process.node.store().get(prefix.as_bytes()) {
                    for node in directory.children() {
                        let value = digest(&[&process.value_of(&node).unwrap_or_default()]);
                        found.insert(node.key().to_vec(), (node.modified().get(), value));
                    }
                }
                let prefix = format!("{prefix}/");
                if let Err(what) = self.checkers.events.check_state(prefix.as_bytes(), &found) {
                    self.fail(FailureClass::Correctness, format!("host {at}: {what}"));
                    return;
                }
            }
        }
    }
}

/// Disables each kind of fault without which the run still fails in the same class. Returns the traced run with the
/// remaining kinds.
pub fn shrink(seed: u64, class: FailureClass, disabled: DisabledFaults) -> RunOutcome {
    run_plan(&without_needless_faults(Plan::draw(seed).with_disabled(disabled), class), true).0
}

/// Removes each kind of fault and each feature without which the run still fails in the same class.
#[doc(hidden)]
pub fn shrink_plan(plan: Plan, class: FailureClass) -> Plan {
    let mut best = without_needless_faults(plan, class);
    for feature in Feature::all() {
        let tried = best.without(feature);
        if tried != best && fails_in(&tried, class) {
            best = tried;
        }
    }
    best
}

fn without_needless_faults(mut best: Plan, class: FailureClass) -> Plan {
    for kind in FAULT_KINDS {
        let tried = best.with_disabled(best.disabled | 1 << kind.index());
        if tried != best && (!best.has_fault(kind) || fails_in(&tried, class)) {
            best = tried;
        }
    }
    best
}

fn fails_in(plan: &Plan, class: FailureClass) -> bool {
    run_plan(plan, false).0.failure.is_some_and(|failure| failure.class == class)
}

/// The names of these kinds of faults, separated by commas.
pub fn fault_names(disabled: DisabledFaults) -> String {
    let names: Vec<&str> = FAULT_KINDS
        .iter()
        .filter(|kind| disabled & (1 << kind.index()) != 0)
        .map(|kind: &FaultKind| kind.name())
        .collect();
    names.join(",")
}

/// The exit code for the worst class in `failed`: 1 for correctness, otherwise 3 for a crash, otherwise 2 for liveness.
/// 0 without failures.
pub fn exit_code(failed: &[FailureClass]) -> u8 {
    let code = |class: &FailureClass| match class {
        FailureClass::Correctness => 1,
        FailureClass::Crash => 3,
        FailureClass::Liveness => 2,
    };
    [1, 3, 2].into_iter().find(|wanted| failed.iter().any(|class| code(class) == *wanted)).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::events::SimEvent;

    fn sim_without_faults() -> Simulation {
        Simulation::new(5, RunConfig { v2_clients: 1, ..RunConfig::without_faults(3) }, false)
    }

    fn class(mut sim: Simulation) -> Option<FailureClass> {
        run_to_end(&mut sim).failure.map(|failure| failure.class)
    }

    #[test]
    fn failures_have_the_right_class() {
        assert_eq!(class(sim_without_faults()), None);
        let mut silent = sim_without_faults();
        silent.host_faults[0].manual_start = true;
        silent.host_faults[1].manual_start = true;
        assert_eq!(class(silent), Some(FailureClass::Liveness), "there is never a quorum");
        let mut panics = sim_without_faults();
        panics.queue.plan(SECOND, SimEvent::Fault(u8::MAX));
        assert_eq!(class(panics), Some(FailureClass::Crash), "the index of the fault is invalid");
        let mut wrong = sim_without_faults();
        wrong.checkers.states.record_leader(77, 2).unwrap();
        assert_eq!(class(wrong), Some(FailureClass::Correctness), "another member leads in that term");
    }

    #[test]
    fn replayed_logs_give_the_states_of_members() {
        let mut sim = sim_without_faults();
        run_phases(&mut sim);
        assert!(sim.checkers.states.replayed >= 3, "{} states were compared", sim.checkers.states.replayed);
    }

    #[test]
    fn exit_code_is_that_of_the_worst_class() {
        let (correctness, liveness, crash) = (FailureClass::Correctness, FailureClass::Liveness, FailureClass::Crash);
        assert_eq!(exit_code(&[]), 0);
        assert_eq!(exit_code(&[correctness]), 1);
        assert_eq!(exit_code(&[liveness, liveness]), 2);
        assert_eq!(exit_code(&[liveness, crash]), 3);
        assert_eq!(exit_code(&[crash, liveness, correctness]), 1);
    }
}
