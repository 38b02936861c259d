//! The operator of a replacement, and the faults that are aimed at its steps.
//!
//! While faults happen, the operator changes the programs in both directions, without regard to the state of the cluster.
//! Afterwards a trial must accept writes with the programs that it has. Only then are the remaining etcd members replaced.

use ringd_core::cluster::membership::{Member, MemberChange};
use ringd_core::etcd::checks::Check;
use ringd_core::etcd::trial::{Program, Stage};
use ringd_core::input::Input;
use ringd_core::node::Node;
use ringd_storage::ids::{AuthRevision, MemberId};
use ringd_storage::payload::command::Command;
use ringd_storage::payload::v3::Write;
use ringd_storage::payload::v3_auth::{Access, By, Change, PermissionRecord};

use super::TrialHost;
use super::member::EtcdProcess;
use super::requests::{self, ChangeType};
use crate::config::FaultKind;
use crate::events::{HostId, MILLI, Nanos, SECOND, SimEvent};
use crate::marks::Mark;
use crate::operator::IGNORED;
use crate::rng::Rng;
use crate::simulation::{Simulation, member};

/// The interval in which members connect, and the operator looks at the cluster.
const STEP: Nanos = 50 * MILLI;
/// How many steps of a replacement in a million are followed by a fault of each enabled kind.
const AIMED_PPM: u32 = 300_000;
/// A cluster with this number of founders can lose the last one during the trial. Smaller ones can get `ADDED_MEMBER`.
const REMOVED_MEMBER: u64 = 5;
const ADDED_MEMBER: u64 = 50;
/// A change of the members takes effect within this time, or never.
const CHANGE_MAX: Nanos = 10 * SECOND;

impl Simulation {
    pub(crate) fn replacement_step(&mut self) {
        // As in etcd, v2 keys expire by the leader's wall clock.
        self.checkers.deadlines.snapshot_loaded(self.now + STEP);
        self.follow_voters();
        let all = 0..self.hosts.len() as HostId;
        for host in all.clone() {
            all.clone().for_each(|other| self.connect(host, other));
        }

        let members: Vec<HostId> = all.filter(|host| !self.host_faults[usize::from(*host)].removed).collect();
        let learner = self.learner();
        let (now, changed_at) = (self.now, self.replacement().changed_members_at);
        let is_settled = learner.is_none() && changed_at.is_none_or(|at| now > at + CHANGE_MAX);
        if is_settled && members.iter().all(|host| self.stage_of(*host) == Some(Stage::TakenOver)) {
            return self.end_replacement();
        }
        self.queue.plan(self.now + STEP, SimEvent::Replace);

        if self.healed_at.is_some() {
            self.finish_replacement(&members);
        } else if self.now >= self.replacement().next_action_at {
            let (now, replacement) = (self.now, self.replacement());
            replacement.next_action_at = now + replacement.rng.wait(replacement.pace);
            self.act_at_random(&members);
        }
    }

    /// Replaces this many followers by ringd, with a pause before and after each. Nothing else is replaced until the faults end.
    /// Returns the etcd that leads.
    pub(crate) fn prepare_trial(&mut self, count: u8, pause: Nanos) -> Option<HostId> {
        self.replacement().next_action_at = Nanos::MAX;
        self.run_until(2 * pause);

        let members = self.config.members;
        let leader = (0..members).find(|host| self.etcd_process(*host).is_some_and(EtcdProcess::leads))?;
        for distance in 1..=count {
            self.switch_program((leader + distance) % members, Program::Ringd);
            self.run_until(self.now + pause);
        }
        Some(leader)
    }

    pub(super) fn stage_of(&self, host: HostId) -> Option<Stage> {
        self.hosts[usize::from(host)].process.as_ref().map(|process| process.node.stage())
    }

    fn hosts_with_etcd(&mut self, members: &[HostId]) -> Vec<HostId> {
        members.iter().copied().filter(|host| self.trial_host(*host).wanted == Program::Etcd).collect()
    }

    fn act_at_random(&mut self, members: &[HostId]) {
        let with_etcd = self.hosts_with_etcd(members);
        let rng = &mut self.replacement().rng;
        let host = *rng.pick(members);
        match rng.below(130) {
            0..55 if !with_etcd.is_empty() => {
                let next = *rng.pick(&with_etcd);
                self.switch_program(next, Program::Ringd);
            }
            55..80 => self.switch_program(host, Program::Etcd),
            80..95 => with_etcd.into_iter().for_each(|host| self.move_etcd_leader(host)),
            100..110 => self.change_roles(host),
            110..120 => self.promote_learner(),
            120..130 => self.request_takeover(host, true),
            95..100 if self.stage_of(host) == Some(Stage::Trial) && !with_etcd.is_empty() && !self.is_paused(host) => {
                self.host_faults[usize::from(host)].is_diverged = true;
                self.give_input(host, Input::EtcdHashDiffers);
            }
            0..10 if self.stage_of(host) == Some(Stage::Trial) && !self.is_paused(host) => {
                self.give_input(host, Input::EtcdLearnerDiffers);
            }
            _ => {}
        }
    }

    fn finish_replacement(&mut self, members: &[HostId]) {
        if let Some(&host) = members.iter().find(|host| self.stage_of(**host) == Some(Stage::Differs)) {
            self.switch_program(host, Program::Etcd);
        }

        for &host in members {
            let state = &self.hosts[usize::from(host)];
            if state.process.as_ref().is_some_and(|process| process.node.facts().learner_differs)
                && !self.is_paused(host)
            {
                self.give_input(host, Input::EtcdHashEqual(state.clock(self.now)));
            }
        }
        self.promote_learner();

        // After the takeover, an etcd member is as good as stopped, and a member with a cut log waits for all others.
        let is_taken_over = members.iter().any(|host| self.stage_of(*host) == Some(Stage::TakenOver));

        // Only ringd serves the simulated clients.
        let with_etcd = self.hosts_with_etcd(members);
        if with_etcd.len() == members.len() {
            self.switch_program(with_etcd[0], Program::Ringd);
        } else if with_etcd.is_empty() {
            let host = *self.replacement().rng.pick(members);
            if members.iter().any(|host| self.trial_host(*host).is_manual) {
                self.request_takeover(host, false);
            }
        } else if is_taken_over || self.v2_clients.iter().all(|client| client.healed_writes > 0) {
            with_etcd.into_iter().for_each(|host| self.switch_program(host, Program::Ringd));
        }
    }

    /// `ringctl takeover --yes`, if the host runs ringd. With `may_force`, it sometimes has `--force`.
    fn request_takeover(&mut self, host: HostId, may_force: bool) {
        if self.is_paused(host) || !self.stage_of(host).is_some_and(Stage::is_trial) {
            return;
        }

        let replacement = self.replacement();
        let is_forced = may_force && replacement.rng.chance(300_000);
        (replacement.has_requested, replacement.has_forced) = (true, replacement.has_forced || is_forced);
        let request = Some(is_forced.then_some(Check::Voters).into_iter().collect());
        self.give_input(host, Input::RunChecks { request, client: Default::default() });
    }

    /// Adds a role through etcd, or changes one through ringd.
    fn change_roles(&mut self, host: HostId) {
        let replacement = self.replacement();
        let (name, revision) = (*replacement.rng.pick(&["a", "b"]), replacement.committed.auth_revision());
        let permission = PermissionRecord {
            access: Access::Read,
            key: b"/a",
            end: replacement.rng.pick(&[b"/b", b"/c"]).as_slice(),
        };
        let changes =
            [Change::AddRole { name }, Change::GrantPermission { role: name, permission }, Change::DeleteRole { name }];
        let write = Write::Auth(*replacement.rng.pick(&changes));

        if self.is_paused(host) {
            return;
        }
        if self.stage_of(host).is_some() {
            let by = By { user: "root", revision: AuthRevision::new(revision) };
            self.give_input(host, Input::Propose { token: IGNORED, command: Command::V3By { by, write } });
        } else {
            self.propose_at_etcd(host, requests::add_role(0, revision, name));
        }
    }

    /// The added member, if any member knows it as a learner.
    fn learner(&self) -> Option<MemberId> {
        let (added, replacement) = (MemberId::new(ADDED_MEMBER), self.replacement.as_ref()?);
        let mut nodes = self.hosts.iter().flat_map(|host| &host.process).map(|process| &process.node);
        let is_in_trial = nodes.clone().all(Node::is_in_trial);
        let of_etcd = is_in_trial && replacement.committed.state.machine.members.stays_learner(added);
        (of_etcd || nodes.any(|node| node.members().stays_learner(added))).then_some(added)
    }

    /// Sends the promotion to the leader, as the other members do.
    fn promote_learner(&mut self) {
        let Some(learner) = self.learner() else { return };
        for host in (0..self.hosts.len() as HostId).filter(|host| !self.is_paused(*host)).collect::<Vec<_>>() {
            if self.etcd_process(host).is_some_and(|etcd| etcd.may_promote(learner.get())) {
                self.propose_at_etcd(host, requests::change(ChangeType::Promote, learner.get()));
            } else if self.hosts[usize::from(host)].process.as_ref().is_some_and(|process| process.node.is_leader()) {
                self.give_input(host, Input::Members { token: IGNORED, change: MemberChange::Promote(learner) });
            }
        }
    }

    fn end_replacement(&mut self) {
        self.note(0, format_args!("all members have taken over"));
        self.mark(Mark::Takeover);
        self.replacement = None;
        self.hosts.iter_mut().for_each(|host| host.config.is_from_etcd = false);
        self.v2_clients.iter_mut().for_each(|client| client.healed_writes = 0);
    }

    fn switch_program(&mut self, host: HostId, program: Program) {
        self.note(host, format_args!("the operator restarts the member with {program:?}"));
        self.trial_host(host).wanted = program;
        if self.runs_etcd(host) {
            self.aim_fault(host);
            self.stop_etcd(host);
        } else {
            self.kill(host);
        }
    }

    /// Random faults rarely hit the few milliseconds of a handover, a takeover or an exchange.
    pub(super) fn aim_fault(&mut self, host: HostId) {
        for kind in [FaultKind::Kill, FaultKind::PowerCut, FaultKind::Partition] {
            let is_enabled = self.healed_at.is_none() && self.config.fault_interval(kind) > 0;
            let hosts = self.hosts.len() as u64;
            let rng = self.fault_rng(kind);
            if !is_enabled || !rng.chance(AIMED_PPM) {
                continue;
            }

            let any = rng.below(hosts) as HostId;
            let (target, effects, duration) =
                (*rng.pick(&[host, any]), rng.below(12) as u32, rng.range(SECOND, 8 * SECOND));
            if kind == FaultKind::Partition {
                self.partition(1 << target, self.now + duration);
            } else {
                self.host_faults[usize::from(target)].crash_after = Some((effects, kind == FaultKind::PowerCut));
            }
            self.count(kind);
        }
    }

    /// Requests a membership change from either program. A repeated addition or removal is invalid, but enters etcd's log.
    pub(crate) fn change_etcd_members(&mut self, host: HostId, changes_voters: bool) -> bool {
        let (kind, id) = match u64::from(self.config.members) {
            _ if self.is_paused(host) || !self.runs_etcd(host) && self.stage_of(host) != Some(Stage::Trial) => {
                return false;
            }
            REMOVED_MEMBER if changes_voters => (ChangeType::Remove, REMOVED_MEMBER),
            _ if changes_voters && self.replacement().adds_learners => (ChangeType::AddLearner, ADDED_MEMBER),
            _ if changes_voters => (ChangeType::Add, ADDED_MEMBER),
            _ => (ChangeType::Update, 1),
        };
        self.note(host, format_args!("the operator requests: {kind:?} {id:x}"));
        if self.runs_etcd(host) {
            self.propose_at_etcd(host, requests::change(kind, id));
            return true;
        }

        let new = Member { name: String::new(), client_urls: Vec::new(), ..member(id) };
        let change = match kind {
            ChangeType::Add => MemberChange::Add(new),
            ChangeType::AddLearner => MemberChange::AddLearner(new),
            ChangeType::Remove => MemberChange::Remove(new.id),
            ChangeType::Promote | ChangeType::Update => MemberChange::Update { id: new.id, peer_urls: new.peer_urls },
        };
        self.replacement().changed_members_at = Some(self.now);
        self.give_input(host, Input::Members { token: IGNORED, change });
        true
    }

    /// Starts the added member with an empty directory, or stops the removed one.
    fn follow_voters(&mut self) {
        let (added, removed) = (MemberId::new(ADDED_MEMBER), MemberId::new(REMOVED_MEMBER));
        // A change may be committed together with the takeover, which etcd's directories don't record.
        let of_ringd = self.hosts.iter().flat_map(|host| &host.process).map(|process| process.node.members());
        let of_etcd = self.replacement.iter().map(|replacement| &replacement.committed.state.machine.members);
        let mut lists = of_ringd.chain(of_etcd);
        let is_added = lists.clone().any(|members| members.get(added).is_some());
        let is_removed = lists.any(|members| members.is_removed(removed));

        if is_added && self.host_of(added).is_none() {
            let mut rng = Rng::new(self.seed, 50_001);
            self.queue.plan(self.now + rng.below(3 * SECOND), SimEvent::Start(self.hosts.len() as HostId));
            self.add_host(added, self.host_config(Vec::new()), &mut rng);
            let wanted = *rng.pick(&[Program::Etcd, Program::Ringd]);
            self.replacement().hosts.push(TrialHost { wanted, ..TrialHost::default() });
        }
        if let Some(host) =
            self.host_of(removed).filter(|host| is_removed && !self.host_faults[usize::from(*host)].unused)
        {
            let faults = &mut self.host_faults[usize::from(host)];
            (faults.removed, faults.unused) = (true, true);
            self.kill(host);
            self.close_streams(host);
        }
    }
}
