//! Decides about the takeover, the only step of a replacement that can't be undone.
//!
//! An entry begins a *round*. Each ringd member hashes its state after that entry, runs the checks of `etcd/checks.rs`, and reports
//! both in an entry. So all members see all results, and see those of the last round again after a restart.
//!
//! Invariants:
//! 1. The takeover follows a round that has just ended, in the term of the leader that appends it.
//! 2. Each voter, and each learner that has started, has reported in that round, unless the operator has overridden this.
//! 3. Without a request of the operator, no member has reported the setting `manual`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ringd_storage::dir::usage::Usage;
use ringd_storage::ids::{MemberId, RaftIndex, Term, UnixNanos};
use ringd_storage::payload::command::Command;
use ringd_storage::payload::{ComparisonRecord, FormatLevel};

use super::comparison::{Comparison, RoundContext};
use super::shared::{OwnProposal, Shared};
use super::trial::Trial;
use crate::cluster::membership::Member;
use crate::etcd::check_step::{CheckStep, Report};
use crate::etcd::checks::{Check, Checks, Facts, Finding, Need, Weight, disk_needs};
use crate::etcd::trial::{Program, Stage};
use crate::state::machine::Machine;

/// After a round with a failure, the leader waits for this many election timeouts and this many times the time of its hash.
const RETRY_FACTOR: u64 = 10;
/// Other members may need this many times as long for their hashes.
const SLOWER_FACTOR: u64 = 3;

/// The settings on which the checks and the takeover depend.
#[derive(Clone, Copy, Debug)]
pub struct TakeoverPolicy {
    /// `--ringd-takeover manual`.
    pub is_manual: bool,
    pub quota_bytes: u64,
    /// Whether `--enable-v2` is given.
    pub serves_v2: bool,
    /// False if the directories were exchanged before the start: after a takeover, or by `--force-new-cluster`. An only voter then has
    /// nothing to wait for.
    pub is_way_back_open: bool,
}

impl Default for TakeoverPolicy {
    fn default() -> Self {
        Self { is_manual: false, quota_bytes: u64::MAX, serves_v2: true, is_way_back_open: true }
    }
}

/// A round that has ended.
#[derive(Clone, Debug)]
pub struct RoundResult {
    /// The entry that has begun it.
    pub index: RaftIndex,
    /// The overridden checks, if the operator has requested the takeover.
    pub request: Option<Checks>,
    pub findings: Vec<Finding>,
    /// Whether any member has the setting `manual`.
    pub is_manual: bool,
    /// Whether a member was too busy for its hash, so that another round may have a better result.
    pub was_busy: bool,
    /// The number of voters that have the state of this member, and of all voters.
    pub agreement: (usize, usize),
    /// The seconds since the keys of this member were last equal to those of an etcd member.
    pub equal_ago: Option<u64>,
}

#[derive(Debug)]
struct Round {
    index: RaftIndex,
    term: Term,
    request: Option<Checks>,
    /// The members that ran ringd at the beginning. Reports of others count, too, even after the end.
    awaited: Vec<MemberId>,
    reports: BTreeMap<MemberId, Report>,
    began: u64,
    /// The number of ticks that this member has needed for its hash.
    hash_ticks: u64,
    /// The tick of the end, or of the latest end while the round runs. Unknown until this member has its own hash.
    end: u64,
}

impl Round {
    /// The reports of the current members.
    fn reports<'a>(&'a self, shared: &'a Shared) -> impl Iterator<Item = (&'a Member, Report)> {
        shared.machine.members.iter().filter_map(|member| Some((member, *self.reports.get(&member.id)?)))
    }

    fn is_manual(&self, shared: &Shared) -> bool {
        self.reports(shared).any(|(_, report)| report.is_manual)
    }

    fn was_busy(&self) -> bool {
        self.reports.values().any(|report| report.hash.is_none())
    }

    /// The number of voters that have reported the state of this member, and of all voters.
    fn agreement(&self, shared: &Shared) -> (usize, usize) {
        let hash = |id| self.reports.get(&id).and_then(|report| report.hash);
        let own = hash(shared.config.id);
        let agreeing = shared.replica.voters().filter(|id| own.is_some() && hash(*id) == own);
        (agreeing.count(), shared.replica.voters().count())
    }

    /// Names the members by their states, if these differ.
    fn difference(&self, shared: &Shared) -> Option<Finding> {
        let mut groups = BTreeMap::<u64, Vec<&str>>::new();
        for (member, hash) in self.reports(shared).filter_map(|(member, report)| Some((member, report.hash?))) {
            groups.entry(hash).or_default().push(&member.name);
        }

        let groups: Vec<_> = groups.into_values().map(|names| names.join(" and ")).collect();
        (groups.len() > 1).then(|| {
            Check::States.fails(format!(
                "the state of {} at raft index {}: start etcd again on the members of the minority, and replace those that \
                 still differ",
                groups.join(" differs from that of "),
                self.index
            ))
        })
    }
}

#[derive(Debug, Default)]
pub(super) struct Takeover {
    pub(super) policy: TakeoverPolicy,
    pub(super) is_disk_full: bool,
    /// The space on the disks between two checkpoints, and the size of etcd's log.
    pub(super) space: Option<(Usage, u64)>,
    /// When the keys were last equal to those of an etcd member.
    pub(super) equal_at: Option<UnixNanos>,
    /// Whether they have differed from those of an etcd learner since then. That stops no clients, because all voters would find the
    /// same difference, and the learner may be the damaged one.
    pub(super) learner_differs: bool,
    running: Option<Round>,
    ended: Option<Round>,
    /// The last proposal of a round by this member, until any round begins.
    proposed: Option<OwnProposal>,
    /// The tick at which a member has last connected, perhaps with other settings.
    connected_at: u64,
    /// Whether a round has ended since the last [`Self::advance`].
    has_result: bool,
}

/// The checks.
impl Takeover {
    pub(super) fn facts(&self, shared: &Shared, stage: Stage, memory: Need) -> Facts {
        let machine = &shared.machine;
        let serves_v2 =
            self.policy.serves_v2 || machine.origin.is_none_or(|origin| origin.is_taken_over && origin.had_v2_keys);
        let has_auth = machine.auth.is_enabled() || machine.mvcc.auth().is_enabled();
        let is_lasting = self.policy.is_manual || expected_members(shared).next().is_some();
        let space = self.space.filter(|_| is_lasting && stage.is_trial());
        Facts {
            differs: stage == Stage::Differs,
            learner_differs: self.learner_differs,
            quota: Need { needed: machine.quota_bytes(), available: self.policy.quota_bytes },
            memory,
            disks: space.map(|(usage, log)| disk_needs(machine.quota_bytes(), log, &usage, true)).unwrap_or_default(),
            is_disk_full: self.is_disk_full,
            alarms: machine.alarms.iter().map(|alarm| alarm.kind).collect(),
            hidden_keys: if serves_v2 { 0 } else { machine.store.nodes() },
            stray_members: machine
                .members
                .iter()
                .map(|member| member.id)
                .filter(|id| !shared.replica.knows(id.get()))
                .collect(),
            release_with_auth: machine.etcd.release.filter(|_| has_auth && stage.is_trial()),
        }
    }

    /// The checks that fail as far as this member knows without a new round. While a voter runs etcd, the other members that
    /// don't run ringd are left out. So are learners that run etcd, which may follow the whole trial.
    pub(super) fn findings(&self, view: &View<'_>) -> Vec<Finding> {
        let members = expected_members(view.shared);
        let members =
            members.filter(|(member, is_voter)| *is_voter || view.trial.program_of(member.id) != Program::Etcd);
        let mut all: Vec<_> = members.filter_map(|member| member_finding(view, member, None)).collect();
        if all.iter().any(|finding| finding.check == Check::Etcd) {
            all.retain(|finding| finding.check == Check::Etcd);
        }
        all.extend(self.ended.as_ref().and_then(|round| round.difference(view.shared)));
        all.extend(self.own_findings(view));
        all
    }

    fn own_findings(&self, view: &View<'_>) -> Vec<Finding> {
        self.facts(view.shared, view.trial.stage(), view.memory).findings()
    }

    /// The last round that has ended.
    pub(super) fn result(&self, view: &View<'_>) -> Option<RoundResult> {
        let (round, shared) = (self.ended.as_ref()?, view.shared);
        let (own, mut findings) = (shared.config.id, member_findings(view, Some(round)));
        findings.extend(round.difference(shared));

        for (member, report) in round.reports(shared) {
            let name = name_of(member);
            if report.hash.is_none() {
                findings.push(Check::States.fails(format!("{name} was writing a snapshot: repeat the checks")));
            }
            let failed = report.failed.iter().filter(|_| member.id != own);
            findings
                .extend(failed.map(|check| check.fails(format!("{name} fails this check; its log has the remedy"))));
        }
        let own_name = shared.machine.members.get(own).map(name_of).unwrap_or_default();
        let named = |finding: Finding| finding.check.fails(format!("{own_name}: {}", finding.text));
        findings.extend(self.own_findings(view).into_iter().map(named));

        let is_right = |id: &MemberId| {
            let report = round.reports.get(id);
            report.is_some_and(|report| !report.failed.has_wrong_data()) && view.trial.runs_ringd(*id, shared)
        };
        let (right, voters) = (shared.replica.voters().filter(is_right).count(), shared.replica.voters().count());
        if 2 * right <= voters {
            findings.push(Check::Majority.fails(format!("this holds for {right} of {voters} voters")));
        }

        Some(RoundResult {
            index: round.index,
            request: round.request,
            findings,
            is_manual: self.policy.is_manual || round.is_manual(shared),
            was_busy: round.was_busy(),
            agreement: round.agreement(shared),
            equal_ago: self
                .equal_at
                .map(|at| Duration::from_nanos(shared.now.get().saturating_sub(at.get())).as_secs()),
        })
    }
}

/// The rounds.
impl Takeover {
    pub(super) const fn is_running(&self) -> bool {
        self.running.is_some()
    }

    /// Whether snapshots should wait, because one has spoiled the last round. Under load, some member may always be writing one.
    pub(super) fn awaits_repetition(&self, shared: &Shared) -> bool {
        let is_recent = |round: &Round| shared.tick < round.end + RETRY_FACTOR * shared.election_ticks();
        self.ended.as_ref().is_some_and(|round| round.was_busy() && is_recent(round))
    }

    pub(super) const fn member_connected(&mut self, tick: u64) {
        self.connected_at = tick;
    }

    /// Reports that a snapshot from the leader replaces the state that the rounds describe.
    pub(super) fn replace_state(&mut self) {
        (self.running, self.ended) = (None, None);
    }

    /// Proposes a round, unless that would end another one. Returns whether it has done so.
    pub(super) fn propose_round(&mut self, shared: &mut Shared, request: Option<Checks>) -> bool {
        let may_propose = !self.is_running() && !shared.is_pending(self.proposed) && shared.may_propose();
        if may_propose {
            self.proposed = Some(shared.propose(Command::Etcd(&CheckStep::Begin { request }.encode())));
        }
        may_propose
    }

    /// Processes a step that was just applied.
    pub(super) fn applied(
        &mut self,
        (proposer, step): (MemberId, CheckStep),
        context: RoundContext,
        (machine, trial, comparison): (&mut Machine, &Trial, &mut Comparison),
    ) {
        match step {
            _ if machine.origin.is_none_or(|origin| origin.is_taken_over) => {}
            CheckStep::Begin { request } => {
                let ids = machine.members.iter().map(|member| member.id);
                let awaited = ids.filter(|id| *id == context.own || trial.program_of(*id) == Program::Ringd).collect();
                let (index, term, began) = (machine.applied, machine.applied_term, context.tick);
                // The reports of a replayed round are in the log already.
                let end = if context.is_replay { began } else { u64::MAX };
                self.running =
                    Some(Round { index, term, request, awaited, reports: BTreeMap::new(), began, hash_ticks: 0, end });
                self.proposed = None;
                comparison.begin(true, context, machine);
            }
            CheckStep::Report { round: index, report } => {
                for round in self.running.iter_mut().chain(&mut self.ended).filter(|round| round.index == index) {
                    round.reports.insert(proposer, report);
                }
                self.end_round_if_complete(context.tick);
            }
        }
    }

    fn end_round_if_complete(&mut self, tick: u64) {
        let is_complete =
            |round: &mut Round| tick >= round.end || round.awaited.iter().all(|id| round.reports.contains_key(id));
        if let Some(round) = self.running.take_if(is_complete) {
            (self.ended, self.has_result) = (Some(Round { end: tick, ..round }), true);
        }
    }

    /// Reports the results of this member when its hash is complete, and ends a round whose time is over. Returns whether a round
    /// has ended since the last call.
    pub(super) fn advance(
        &mut self,
        shared: &mut Shared,
        (trial, memory): (&Trial, Need),
        comparison: &mut Comparison,
    ) -> bool {
        if let Some(ComparisonRecord::Hash { index, hash }) = comparison.take_hash_for_checks()
            && self.running.as_ref().is_some_and(|round| round.index == index && round.end == u64::MAX)
        {
            let findings = self.own_findings(&View { shared, trial, memory });
            let failed: Checks =
                findings.iter().map(|finding| finding.check).filter(|check| check.weight() != Weight::Note).collect();
            let failed =
                if self.learner_differs && trial.stage() == Stage::Trial { failed.only_by_learner() } else { failed };
            let report = Report { hash, failed, is_manual: self.policy.is_manual };
            shared.propose(Command::Etcd(&CheckStep::Report { round: index, report }.encode()));

            let round = self.running.as_mut().expect("the round runs");
            round.hash_ticks = shared.tick - round.began;
            round.end = shared.tick + shared.config.request_timeout_ticks + SLOWER_FACTOR * round.hash_ticks;
        }

        // Checkpoints wait for these rounds, and only need a majority.
        if let Some(round) = self.running.as_mut().filter(|round| round.request.is_none())
            && let (agreeing, voters) = round.agreement(shared)
            && 2 * agreeing > voters
        {
            round.end = round.end.min(shared.tick + shared.election_ticks() + SLOWER_FACTOR * round.hash_ticks);
        }
        self.end_round_if_complete(shared.tick);
        std::mem::take(&mut self.has_result)
    }
}

/// The decisions of the leader.
impl Takeover {
    /// The last round, if it belongs to the current term.
    fn current(&self, shared: &Shared) -> Option<&Round> {
        self.ended.as_ref().filter(|round| round.term == shared.replica.term())
    }

    /// Whether to append `Command::Takeover`.
    pub(super) fn is_due(&self, view: &View<'_>) -> bool {
        let shared = view.shared;
        if !self.policy.is_way_back_open && shared.is_only_voter() {
            return true;
        }

        let is_fresh = self.current(shared).is_some_and(|round| shared.tick <= round.end + shared.election_ticks());
        is_fresh.then(|| self.result(view)).flatten().is_some_and(|result| {
            let forced = result.request.unwrap_or_default();
            (result.request.is_some() || !result.is_manual)
                && !result.findings.iter().any(|found| found.check.prevents(forced))
        })
    }

    /// Whether to begin a round, because it may lead to the takeover.
    pub(super) fn wants_round(&self, view: &View<'_>) -> bool {
        let shared = view.shared;
        let next_at = match self.current(shared).filter(|round| round.began > self.connected_at) {
            _ if self.policy.is_manual || self.is_running() => u64::MAX,
            None => 0,
            Some(round) if round.is_manual(shared) => u64::MAX,
            Some(round) => {
                let hashes: BTreeSet<_> = round.reports.values().filter_map(|report| report.hash).collect();
                let has_failed =
                    hashes.len() > 1 || round.reports.values().any(|report| report.failed != Checks::default());
                let pause = shared.election_ticks() + round.hash_ticks;
                round.end + if has_failed { RETRY_FACTOR * pause } else { pause }
            }
        };
        shared.tick >= next_at && member_findings(view, None).is_empty() && self.passes_own_checks(view)
    }

    fn passes_own_checks(&self, view: &View<'_>) -> bool {
        self.own_findings(view).iter().all(|finding| finding.check.weight() == Weight::Note)
    }

    /// Whether this member is alone, and takes over as soon as it leads.
    pub(super) fn is_imminent(&self, view: &View<'_>) -> bool {
        let is_unopposed =
            || !self.policy.is_manual && expected_members(view.shared).next().is_none() && self.passes_own_checks(view);
        view.trial.stage() == Stage::Trial
            && view.shared.is_only_voter()
            && (!self.policy.is_way_back_open || is_unopposed())
    }
}

/// What the checks read.
pub(super) struct View<'a> {
    pub(super) shared: &'a Shared,
    pub(super) trial: &'a Trial,
    pub(super) memory: Need,
}

/// The other members without which there is no takeover, and whether each one is a voter.
fn expected_members(shared: &Shared) -> impl Iterator<Item = (&Member, bool)> {
    let others = shared.machine.members.iter().filter(|member| member.id != shared.config.id);
    let in_raft = others.filter(|member| shared.replica.knows(member.id.get()));
    let with_roles = in_raft.map(|member| (member, shared.replica.voters().any(|id| id == member.id)));
    with_roles.filter(|(member, is_voter)| *is_voter || !member.name.is_empty())
}

/// The other members that don't run ringd, or haven't reported in `round`.
fn member_findings(view: &View<'_>, round: Option<&Round>) -> Vec<Finding> {
    expected_members(view.shared).filter_map(|member| member_finding(view, member, round)).collect()
}

fn member_finding(
    View { shared, trial, .. }: &View<'_>,
    (member, is_voter): (&Member, bool),
    round: Option<&Round>,
) -> Option<Finding> {
    let (id, check) = (member.id, if is_voter { Check::Voters } else { Check::Learners });
    let (check, problem) = if trial.program_of(id) == Program::Etcd && is_voter {
        (Check::Etcd, "runs etcd: start ringd there")
    } else if trial.program_of(id) == Program::Etcd {
        (check, "runs etcd: start ringd there, or remove this learner just before the takeover")
    } else if shared.format_levels.get(id).is_some_and(|level| level < FormatLevel::LEVEL_6) {
        (check, "runs an older version of ringd: upgrade it")
    } else if !trial.runs_ringd(id, shared) || round.is_some_and(|round| !round.reports.contains_key(&id)) {
        match is_voter {
            true => (check, "doesn't answer: start ringd there, or remove the member if it is lost"),
            false => (check, "doesn't answer: start this learner, or remove it"),
        }
    } else {
        return None;
    };
    Some(check.fails(format!("{} {problem}", name_of(member))))
}

fn name_of(member: &Member) -> String {
    if member.name.is_empty() {
        format!("member {}", member.id)
    } else {
        format!("member {} ({})", member.name, member.id)
    }
}
