//! The operator of a replacement, and the faults that are aimed at its steps.
//!
//! While faults happen, the operator changes the programs in both directions, without regard to the state of the cluster.
//! Afterwards a trial must accept writes with the programs that it has. Only then are the remaining etcd members replaced.

use ringd_core::etcd::trial::{Program, Stage};
use ringd_core::event::Input;
use ringd_storage::ids::MemberId;

use super::TrialHost;
use super::requests::{self, ChangeType};
use crate::config::FaultKind;
use crate::events::{HostId, MILLI, Nanos, SECOND, SimEvent};
use crate::marks::Mark;
use crate::rng::Rng;
use crate::simulation::Simulation;

/// The interval in which members connect, and the operator looks at the cluster.
const STEP: Nanos = 50 * MILLI;
/// How many steps of a replacement in a million are followed by a fault of each enabled kind.
const AIMED_PPM: u32 = 300_000;
/// A cluster with this number of founders can lose the last one during the trial. Smaller ones can get `ADDED_MEMBER`.
const REMOVED_MEMBER: u64 = 5;
const ADDED_MEMBER: u64 = 50;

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
        if members.iter().all(|host| self.stage_of(*host) == Some(Stage::TakenOver)) {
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
        match rng.below(100) {
            0..55 if !with_etcd.is_empty() => {
                let next = *rng.pick(&with_etcd);
                self.switch_program(next, Program::Ringd);
            }
            55..80 => self.switch_program(host, Program::Etcd),
            80..95 => with_etcd.into_iter().for_each(|host| self.move_etcd_leader(host)),
            95.. if self.stage_of(host) == Some(Stage::Trial) && !with_etcd.is_empty() && !self.is_paused(host) => {
                self.host_faults[usize::from(host)].is_diverged = true;
                self.input(host, Input::EtcdHashDiffers);
            }
            _ => {}
        }
    }

    fn finish_replacement(&mut self, members: &[HostId]) {
        if let Some(&host) = members.iter().find(|host| self.stage_of(**host) == Some(Stage::Differs)) {
            self.switch_program(host, Program::Etcd);
        }

        // After a change of the voters, each quorum may have an etcd member that needs a snapshot, which ringd doesn't send.
        let lacks_snapshot =
            self.replacement().has_withheld_snapshot && members.len() != usize::from(self.config.members);
        // After the takeover, an etcd member is as good as stopped, and a member with a cut log waits for all others.
        let is_taken_over = members.iter().any(|host| self.stage_of(*host) == Some(Stage::TakenOver));

        // Only ringd serves the simulated clients.
        let with_etcd = self.hosts_with_etcd(members);
        if with_etcd.len() == members.len() {
            self.switch_program(with_etcd[0], Program::Ringd);
        } else if lacks_snapshot || is_taken_over || self.v2_clients.iter().all(|client| client.healed_writes > 0) {
            with_etcd.into_iter().for_each(|host| self.switch_program(host, Program::Ringd));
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

    /// Requests a membership change from etcd. A repeated addition or removal is invalid, but enters the log.
    pub(crate) fn change_etcd_members(&mut self, host: HostId, changes_voters: bool) -> bool {
        let (kind, id) = match u64::from(self.config.members) {
            _ if !self.runs_etcd(host) || self.is_paused(host) => return false,
            REMOVED_MEMBER if changes_voters => (ChangeType::Remove, REMOVED_MEMBER),
            _ if changes_voters => (ChangeType::Add, ADDED_MEMBER),
            _ => (ChangeType::Update, 1),
        };
        self.note(host, format_args!("the operator requests from etcd: {kind:?} {id:x}"));
        self.propose_at_etcd(host, requests::change(kind, id));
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
