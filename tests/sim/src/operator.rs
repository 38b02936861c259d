//! The operator, who adds, removes and replaces members one at a time, through any member that serves clients, and requests
//! full snapshots.
//!
//! If a member has lost its data and doesn't rejoin, the operator removes the member and adds a new one with an
//! empty disk on the same host, as the manual says. Processes of other removed members end by themselves.

use ringd_core::cluster::membership::{MemberChange, MemberRejection};
use ringd_core::event::ClientToken;
use ringd_core::input::Input;
use ringd_core::outcome::ProposalOutcome;
use ringd_storage::ids::MemberId;

use crate::events::{HostId, MILLI, SECOND, SimEvent};
use crate::plan::Feature;
use crate::rng::Rng;
use crate::simulation::{HOSTS_MAX, Simulation, member};

/// The `slot` in the tokens of the operator's requests.
pub(crate) const OPERATOR_SLOT: u32 = u32::MAX;
/// The token of the requests whose responses the operator doesn't read.
pub(crate) const IGNORED: ClientToken = ClientToken { slot: OPERATOR_SLOT, generation: 0, seq: 0 };

/// How many of the operator's checks in a million request a full snapshot, in runs with such requests.
const DEFRAGMENT_PPM: u32 = 50_000;
/// The number of members that a growing cluster reaches.
const GROWN_MEMBERS: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum MembershipStep {
    Remove(MemberId),
    Add(MemberId),
}

#[derive(Clone, Copy, Debug)]
struct OperatorTask {
    host: HostId,
    step: MembershipStep,
    /// The host gets a new member afterwards.
    rejoins: bool,
    sent_at: Option<u64>,
    /// The number of the last request of earlier tasks. Answers to earlier tasks may still arrive, and are ignored.
    earlier_requests: u32,
}

#[derive(Default)]
pub struct Operator {
    task: Option<OperatorTask>,
    requests: u32,
    /// Decides about full snapshots, in runs that have them.
    defragments: Option<Rng>,
}

impl Operator {
    pub(crate) fn new(seed: u64, defragments: bool) -> Self {
        Self { defragments: defragments.then(|| Rng::named(seed, Feature::Defragments.name())), ..Self::default() }
    }

    pub fn is_idle(&self) -> bool {
        self.task.is_none()
    }
}

impl Simulation {
    /// Starts to add a member, or to remove the member of the host. Returns `false` if that isn't possible now.
    pub(crate) fn change_members(&mut self, host: HostId, adds: bool) -> bool {
        if self.replacement.is_some() {
            return self.change_etcd_members(host, adds);
        }

        let all_undamaged =
            self.host_faults.iter().all(|host_faults| !host_faults.start_rejected && host_faults.damage.is_none());
        if self.operator.task.is_some() || self.data_loss_host.is_some() || !all_undamaged || !self.cluster_is_healthy()
        {
            return false;
        }
        // The checkers know lost values only on the member that has lost them.
        if !self.hosts[0].config.lost_values.is_empty() || self.has_damaged_values() {
            return false;
        }

        let at = usize::from(host);
        let members = self.host_faults.iter().filter(|host_faults| !host_faults.removed).count();
        if adds {
            let host = match self.host_faults.iter().position(|host_faults| host_faults.unused) {
                Some(unused) => unused as HostId,
                None if self.hosts.len() < HOSTS_MAX && members < 6 => {
                    let config = self.host_config(Vec::new());
                    let mut rng = Rng::new(self.seed, 40_000 + self.hosts.len() as u64);
                    self.add_host(MemberId::default(), config, &mut rng);
                    self.host_faults.last_mut().expect("a host was added above").removed = true;
                    (self.hosts.len() - 1) as HostId
                }
                None => return false,
            };
            self.begin_add(host);
            return true;
        }
        if members <= 2 || self.host_faults[at].removed {
            return false;
        }
        let step = MembershipStep::Remove(self.hosts[at].id);
        self.note(host, format_args!("the operator starts: {step:?}"));
        self.begin_task(host, step, false);
        true
    }

    fn begin_task(&mut self, host: HostId, step: MembershipStep, rejoins: bool) {
        let earlier_requests = self.operator.requests;
        self.operator.task = Some(OperatorTask { host, step, rejoins, sent_at: None, earlier_requests });
    }

    fn begin_add(&mut self, host: HostId) {
        let at = usize::from(host);
        let id = self.next_member;
        self.next_member += 1;
        self.host_faults[at].unused = true;
        self.hosts[at].disk.replace();
        self.starts.end(host);
        self.checkers.events.reset_host(host);
        self.hosts[at].id = MemberId::new(id);
        self.hosts[at].config = self.host_config(Vec::new());
        self.note(host, format_args!("the operator adds member {id:x}"));
        self.begin_task(host, MembershipStep::Add(MemberId::new(id)), true);
    }

    /// Notes that the new member belongs to the cluster.
    fn admit_member(&mut self, host: HostId) {
        let host_faults = &mut self.host_faults[usize::from(host)];
        (host_faults.removed, host_faults.unused) = (false, false);
    }

    /// Adds the next member to a growing cluster. The founder first needs a snapshot in which it is the only voter.
    fn grow(&mut self) {
        let has_snapshot = self.hosts[0].process.as_ref().is_some_and(|process| process.files.layers() > 0);
        if self.config.grows && self.hosts.len() < GROWN_MEMBERS && has_snapshot {
            self.change_members(0, true);
        }
    }

    fn maybe_defragment(&mut self) {
        let serving = self.serving();
        let Some(rng) = &mut self.operator.defragments else { return };
        if rng.chance(DEFRAGMENT_PPM) && !serving.is_empty() {
            let host = *rng.pick(&serving);
            self.note(host, format_args!("the operator requests a full snapshot"));
            self.give_input(host, Input::Defragment { token: IGNORED });
        }
    }

    /// Starts to replace a member whose disk was refused, if there is no other task. Sends the request of the task, and
    /// repeats the request if there is no answer.
    pub(crate) fn operate(&mut self) {
        self.queue.plan(self.now + 300 * MILLI, SimEvent::Operate);
        self.advance_lost_disks();
        if self.healed_at.is_none() {
            self.grow();
            self.maybe_defragment();
            self.maybe_erase();
            self.maybe_resolve_alarm();
            self.change_client_memory();
        }

        if self.operator.task.is_none() {
            let rejected = (0..self.hosts.len()).find(|at| self.host_faults[*at].start_rejected);
            let Some(at) = rejected.filter(|_| self.host_faults.len() > 1) else { return };
            let step = MembershipStep::Remove(self.hosts[at].id);
            self.note(at as HostId, format_args!("the operator replaces the member"));
            self.begin_task(at as HostId, step, true);
        }
        let (now, serving) = (self.now, self.serving());
        let Some(task) = &mut self.operator.task else { return };
        if task.sent_at.is_some_and(|sent| now < sent + 10 * SECOND) {
            return;
        }
        if let (MembershipStep::Add(_), Some(_)) = (task.step, task.sent_at) {
            // The unanswered request may have added the member. In this case, the cluster may need the new member for its
            // quorum.
            let host = task.host;
            self.admit_member(host);
            self.queue.plan(now, SimEvent::Start(host));
        }
        let Some(task) = &mut self.operator.task else { return };
        let change = match task.step {
            MembershipStep::Remove(id) => MemberChange::Remove(id),
            MembershipStep::Add(id) => {
                let added = member(id.get());
                MemberChange::Add(ringd_core::cluster::membership::Member {
                    name: String::new(),
                    client_urls: vec![],
                    ..added
                })
            }
        };
        if serving.is_empty() {
            return;
        }
        let via = serving[(self.rng.below(serving.len() as u64)) as usize];
        // Before repeating a request, the operator checks whether the last one had an effect.
        let done = self.hosts[usize::from(via)].process.as_ref().is_some_and(|process| match change {
            MemberChange::Remove(id) => process.node.members().is_removed(id),
            MemberChange::Add(ref added) => process.node.members().get(added.id).is_some(),
            MemberChange::AddLearner(_) | MemberChange::Promote(_) | MemberChange::Update { .. } => false,
        });
        if done {
            self.operator_response_arrives(u32::MAX, ProposalOutcome::Members(Ok(())));
            return;
        }
        let Some(task) = &mut self.operator.task else { return };
        task.sent_at = Some(now);
        self.operator.requests += 1;
        let token = ClientToken { slot: OPERATOR_SLOT, generation: 0, seq: self.operator.requests };
        self.give_input(via, Input::Members { token, change });
    }

    /// Handles the answer to a request of the operator.
    pub(crate) fn operator_response_arrives(&mut self, request: u32, outcome: ProposalOutcome) {
        if self.operator.task.is_some_and(|task| request <= task.earlier_requests) {
            return;
        }
        let ProposalOutcome::Members(result) = outcome else {
            if let Some(task) = &mut self.operator.task {
                task.sent_at = None;
            }
            return;
        };
        let Some(task) = self.operator.task else { return };
        self.note(task.host, format_args!("the operator gets {result:?} for {:?}", task.step));
        let at = usize::from(task.host);

        // If an earlier request has timed out and added the member, the quorum is checked before the ID.
        let is_member = |id| {
            self.hosts.iter().flat_map(|host| &host.process).any(|process| process.node.members().get(id).is_some())
        };
        let result = match (task.step, result) {
            (MembershipStep::Add(id), Err(MemberRejection::NotEnoughStarted)) if is_member(id) => Ok(()),
            (_, result) => result,
        };
        match (task.step, result) {
            (MembershipStep::Remove(_), Ok(()) | Err(MemberRejection::IdNotFound | MemberRejection::IdRemoved)) => {
                self.operator.task = None;
                self.host_faults[at].removed = true;
                if task.rejoins {
                    self.host_faults[at].start_rejected = false;
                    self.host_faults[at].damage = None;
                    self.begin_add(task.host);
                }
            }
            (MembershipStep::Add(_), Ok(()) | Err(MemberRejection::IdExists)) => {
                self.operator.task = None;
                self.admit_member(task.host);
                self.host_faults[at].start_rejected = false;
                if self.data_loss_host == Some(task.host) {
                    self.data_loss_host = None;
                }
                self.queue.plan(self.now + 100 * MILLI, SimEvent::Start(task.host));
            }
            _ => {
                if let Some(task) = &mut self.operator.task {
                    task.sent_at = None;
                }
            }
        }
    }
}
