//! One simulated cluster: its hosts, network, clients and operator, and the loop that handles the next event.
//!
//! Start here. `turn.rs` performs the effects of a node, `faults.rs` injects faults, `check/` has the checkers. A run
//! is determined by the seed, the configuration, and the steps of a scenario. The first violation of a checked property
//! ends it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Arguments;
use std::time::Duration;

use ringd_core::cluster::membership::Member;
use ringd_core::effects::Effects;
use ringd_core::input::Input;
use ringd_core::state::memory_quota::MemoryCapacity;
use ringd_storage::ids::{ClusterId, MemberId};
use ringd_storage::payload::FormatLevel;

use crate::check::events::EventChecker;
use crate::check::linear::LinearizabilityChecker;
use crate::check::revisions::RevisionChecker;
use crate::check::state::StateChecker;
use crate::check::ttl::TtlChecker;
use crate::check::votes::VoteChecker;
use crate::config::{FAULT_KINDS, FaultKind, RunConfig};
use crate::disk::SimDisk;
use crate::erasure::Secrets;
use crate::etcd::Replacement;
use crate::events::{EventQueue, HOUR, HostId, MILLI, Nanos, SECOND, SimEvent};
use crate::failover::Failovers;
use crate::faults::HostFaults;
use crate::handshakes::Rejoins;
use crate::host::{Host, HostConfig, StartFailure};
use crate::lease_ends::LeaseEnds;
use crate::log_replay::VisibleState;
use crate::lost_disks::LostDisks;
use crate::marks::Mark;
use crate::network::Network;
use crate::operator::Operator;
use crate::plan::{Feature, Plan};
use crate::probes::Probes;
use crate::progress::Progress;
use crate::quotas::QuotaState;
use crate::rng::Rng;
use crate::scenario::ScenarioInbox;
use crate::sickness::Sickness;
use crate::side_files::SideFiles;
use crate::start::Starts;
use crate::v2_client::{V2Client, V2Watcher};
use crate::v3_client::{V3Client, V3ClientEvent};

/// The heartbeat interval of the members.
pub const TICK: Nanos = 100 * MILLI;
/// The maximum number of hosts of founding members and members that are added later.
pub const HOSTS_MAX: usize = 8;
/// The number of ticks between two scans of all values, after a disk was damaged.
const SCAN_TICKS: u64 = 20;
/// How many clocks in a million are an hour off, if clocks differ at all.
const HOUR_OFF_PPM: u32 = 250_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailureClass {
    /// A checked property was violated.
    Correctness,
    /// A member made no progress although it could, or the cluster did not recover in time after the faults had ended.
    Liveness,
    /// ringd or the simulator panicked.
    Crash,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RunFailure {
    pub class: FailureClass,
    /// Describes the problem in a sentence.
    pub what: String,
    pub at: Nanos,
}

#[derive(Default)]
pub struct Checkers {
    /// For v2 keys without a TTL, and for auth settings.
    pub histories: LinearizabilityChecker,
    pub events: EventChecker,
    pub revisions: RevisionChecker,
    /// For v2 keys with a TTL.
    pub deadlines: TtlChecker,
    pub states: StateChecker,
    pub votes: VoteChecker,
    /// The number of requests that clients have started.
    pub operations: u64,
    /// The number of acknowledged writes.
    pub acknowledged: u64,
}

pub struct Simulation {
    pub seed: u64,
    pub config: RunConfig,
    pub(crate) plan: Plan,
    pub now: Nanos,
    pub(crate) queue: EventQueue,
    pub hosts: Vec<Host>,
    pub(crate) host_faults: Vec<HostFaults>,
    pub(crate) network: Network,
    pub(crate) probes: Probes,
    pub(crate) v2_clients: Vec<V2Client>,
    pub(crate) v2_watchers: Vec<V2Watcher>,
    pub(crate) v3_clients: Vec<V3Client>,
    pub(crate) operator: Operator,
    pub(crate) rejoins: Rejoins,
    pub(crate) starts: Starts,
    pub(crate) lost_disks: LostDisks,
    /// Set until all members of a cluster from etcd have taken over.
    pub(crate) replacement: Option<Replacement>,
    pub(crate) secrets: Secrets,
    pub(crate) side_files: SideFiles,
    pub(crate) quotas: QuotaState,
    pub(crate) progress: Progress,
    pub(crate) lease_ends: LeaseEnds,
    pub(crate) failovers: Failovers,
    pub(crate) sickness: Sickness,
    pub(crate) scenario_inbox: ScenarioInbox,
    pub checkers: Checkers,
    /// How often each kind of fault has happened.
    pub counts: [u64; FAULT_KINDS.len()],
    pub(crate) marks: BTreeSet<Mark>,
    /// When the faults ended.
    pub healed_at: Option<Nanos>,
    /// The host whose member may have forgotten something that it acknowledged, because its disk was damaged or
    /// replaced. There is at most one at a time, because raft tolerates no more.
    pub(crate) data_loss_host: Option<HostId>,
    /// Whether members read all their values at intervals, as the server always does. Set by the first random damage, because
    /// scans find nothing before.
    pub(crate) scans_values: bool,
    /// Whether a scenario has changed the state of a member, so that comparisons of states may find differences.
    pub(crate) has_diverged: bool,
    /// When the limit for the memory of the hosts has ended.
    pub(crate) memory_enlarged_at: Option<Nanos>,
    /// The hosts on which a scenario delays the reads of values that entries need.
    pub(crate) held_reads: BTreeSet<HostId>,
    /// A disk was full, a snapshot has failed, the history was erased or the state was imported, so some member may keep fewer
    /// events for watchers than configured.
    pub(crate) short_histories: bool,
    /// If set, collects the state of the members by the last entry they had applied.
    pub(crate) recorded_states: Option<BTreeMap<u64, VisibleState>>,
    pub failure: Option<RunFailure>,
    /// Clients finish their requests, but start no new ones.
    pub no_new_requests: bool,
    pub(crate) fault_rngs: Vec<Rng>,
    pub(crate) rng: Rng,
    pub(crate) effects: Effects,
    /// The lines of the trace, if one is wanted.
    pub trace: Option<Vec<String>>,
    trace_hash: u64,
    /// The largest possible difference between two clocks.
    pub(crate) max_clock_difference: Nanos,
    pub(crate) cluster: ClusterId,
    pub(crate) next_member: u64,
    /// The number of handled events.
    pub steps: u64,
}

pub(crate) fn member(id: u64) -> Member {
    Member {
        id: MemberId::new(id),
        name: format!("m{id}"),
        peer_urls: vec![format!("http://m{id}:2380")],
        client_urls: vec![format!("http://m{id}:2379")],
    }
}

impl Simulation {
    /// Plans the start of all hosts, clients and faults.
    pub fn new(seed: u64, config: RunConfig, traced: bool) -> Self {
        Self::with_plan(Plan::bare(seed), config, traced)
    }

    /// Like [`Self::new`], with the features that `config` has no fields for.
    pub(crate) fn with_plan(plan: Plan, config: RunConfig, traced: bool) -> Self {
        let seed = plan.seed;
        let mut rng = Rng::new(seed, 1);
        let initial: Vec<Member> = (1..=u64::from(config.members)).map(member).collect();
        let fault_rngs = FAULT_KINDS.iter().map(|kind| Rng::new(seed, 3000 + kind.index() as u64)).collect();
        let mut sim = Self {
            seed,
            now: 0,
            queue: EventQueue::default(),
            hosts: Vec::new(),
            host_faults: Vec::new(),
            short_histories: config.replaces_etcd,
            network: Network::new(seed),
            probes: Probes::new(seed),
            v2_clients: (0..config.v2_clients).map(|number| V2Client::new(seed, number)).collect(),
            v2_watchers: (0..config.v2_watchers).map(|number| V2Watcher::new(seed, number)).collect(),
            v3_clients: (0..config.v3_clients).map(|number| V3Client::of(&plan, number)).collect(),
            operator: Operator::new(seed, config.defragments),
            rejoins: Rejoins::new(!plan.has(Feature::NoRejoin)),
            starts: Starts::new(seed),
            lost_disks: LostDisks::new(seed),
            replacement: config.replaces_etcd.then(|| Replacement::new(seed, config.members, config.fault_period)),
            secrets: Secrets::new(seed),
            side_files: SideFiles::draw(&plan),
            quotas: QuotaState::draw(&plan, config.value_bytes),
            progress: Progress::default(),
            lease_ends: LeaseEnds::default(),
            failovers: Failovers::default(),
            sickness: Sickness::default(),
            scenario_inbox: ScenarioInbox::default(),
            checkers: Checkers::default(),
            counts: [0; FAULT_KINDS.len()],
            marks: BTreeSet::new(),
            healed_at: None,
            data_loss_host: None,
            scans_values: false,
            has_diverged: false,
            memory_enlarged_at: None,
            held_reads: BTreeSet::new(),
            recorded_states: None,
            failure: None,
            no_new_requests: false,
            fault_rngs,
            effects: Effects::default(),
            trace: traced.then(Vec::new),
            trace_hash: 0,
            max_clock_difference: 0,
            cluster: ClusterId::new(99),
            next_member: 100,
            steps: 0,
            rng: Rng::new(seed, 2),
            config,
            plan,
        };
        for member in &initial {
            let config = sim.host_config(if sim.config.replaces_etcd { Vec::new() } else { initial.clone() });
            sim.add_host(member.id, config, &mut rng);
        }
        if let Some(first) = sim.hosts.first_mut() {
            first.config.memory = sim.config.first_memory(&sim.plan);
        }
        for host in 0..sim.hosts.len() {
            let at = rng.below(200 * MILLI);
            sim.queue.plan(at, SimEvent::Start(host as HostId));
        }
        for client in 0..sim.config.v2_clients {
            sim.queue.plan(SECOND + rng.below(SECOND), SimEvent::StartRequest(client));
        }
        for watcher in 0..sim.config.v2_watchers {
            sim.queue.plan(SECOND + rng.below(SECOND), SimEvent::StartWatch(watcher));
        }
        for client in 0..sim.config.v3_clients {
            sim.queue.plan(SECOND + rng.below(SECOND), SimEvent::V3Client(client, Box::new(V3ClientEvent::Act)));
            sim.queue.plan(SECOND + rng.below(SECOND), SimEvent::V3Client(client, Box::new(V3ClientEvent::Watch)));
        }
        sim.queue.plan(SECOND, SimEvent::Operate);
        if sim.config.replaces_etcd {
            sim.queue.plan(SECOND, SimEvent::Replace);
        }
        for kind in FAULT_KINDS {
            sim.plan_fault(kind);
        }
        if sim.config.clock_skew > 0 {
            sim.count(FaultKind::ClockSkew);
        }
        sim
    }

    pub(crate) fn host_config(&self, initial: Vec<Member>) -> HostConfig {
        HostConfig {
            snapshot_entries: self.config.snapshot_entries,
            catch_up_entries: self.config.catch_up_entries,
            layers: self.config.layers,
            history: self.config.history,
            lagging_bytes: self.config.lagging_bytes,
            values_on_disk: self.config.values_on_disk,
            applied_per_turn: self.config.applied_per_turn,
            comparisons: self.config.comparisons,
            memory: self.config.memory,
            may_skip_entries: false,
            lost_values: Vec::new(),
            log_bytes: self.config.log_bytes,
            history_events: self.config.history_events,
            segment_bytes: self.config.segment_bytes,
            format_level: if initial.is_empty() { FormatLevel::CURRENT } else { self.config.format_level },
            is_from_etcd: self.replacement.is_some(),
            initial,
        }
    }

    pub(crate) fn add_host(&mut self, id: MemberId, config: HostConfig, rng: &mut Rng) {
        let skew = self.config.clock_skew;
        let hour_off = skew > 0 && rng.chance(HOUR_OFF_PPM);
        let clock_offset =
            rng.below(skew + 1) as i64 + if hour_off { *rng.pick(&[-(HOUR as i64), HOUR as i64]) } else { 0 };
        // Up to 50 ppm, as with a poor quartz.
        let clock_rate = if skew > 0 { rng.below(101) as i64 - 50 } else { 0 };
        self.max_clock_difference =
            self.max_clock_difference.max(if skew > 0 { 2 * HOUR + skew + 20 * MILLI } else { 0 });
        let disk = SimDisk::new(self.config.disk_bytes);
        self.hosts.push(Host { id, disk, process: None, incarnation: 0, config, clock_offset, clock_rate });
        self.host_faults.push(HostFaults::default());
    }

    /// Runs until the given time, or until the first failure.
    pub fn run_until(&mut self, until: Nanos) {
        while self.failure.is_none() {
            let next_probe = self.probes.next_time().filter(|at| *at <= until);
            if let Some((at, event)) = self.queue.pop(next_probe.unwrap_or(until)) {
                self.now = at;
                self.steps += 1;
                self.handle_event(event);
            } else if next_probe.is_some() {
                self.step_probe();
            } else {
                self.now = self.now.max(until);
                return;
            }
        }
    }

    /// If the event concerns a paused process, returns when the pause ends.
    fn paused_until(&self, event: &SimEvent) -> Option<Nanos> {
        let until = |host: HostId| {
            let until = self.host_faults.get(usize::from(host)).map_or(0, |host_faults| host_faults.paused_until);
            (until > self.now).then_some(until)
        };
        match event {
            SimEvent::Tick(host, _)
            | SimEvent::Turn(host, _)
            | SimEvent::SyncStep(host, _)
            | SimEvent::FileWork(host, _)
            | SimEvent::CheckDisk(host, _)
            | SimEvent::SnapshotStep(host, _)
            | SimEvent::MergeStep(host, _)
            | SimEvent::PlaceStep(host, _)
            | SimEvent::ReadLog(host, _)
            | SimEvent::ReadValue(host, ..)
            | SimEvent::SendValue(host, ..)
            | SimEvent::CheckValues(host, _)
            | SimEvent::InstallStep(host, _)
            | SimEvent::DeliverSnapshot(host, _)
            | SimEvent::SnapshotSent(host, ..)
            | SimEvent::Unreachable(host, ..)
            | SimEvent::Standing(host, ..)
            | SimEvent::Leave(host, _) => until(*host),
            SimEvent::Deliver(_, message) => self.host_of(MemberId::new(message.to)).and_then(until),
            SimEvent::Handshake(from, to) => until(*from).or_else(|| until(*to)),
            SimEvent::RequestArrives(client, _) => self.v2_clients[usize::from(*client)].target_host().and_then(until),
            SimEvent::V3Client(number, step) if matches!(**step, V3ClientEvent::Arrive(_)) => {
                self.v3_clients[usize::from(*number)].target_host().and_then(until)
            }
            _ => None,
        }
    }

    fn handle_event(&mut self, event: SimEvent) {
        if let Some(until) = self.paused_until(&event) {
            return self.queue.plan(until, event);
        }
        match event {
            SimEvent::Tick(host, incarnation) if self.runs_etcd(host) => self.tick_etcd(host, incarnation),
            SimEvent::Tick(host, incarnation) => self.tick(host, incarnation),
            SimEvent::Turn(host, incarnation) => {
                if self.is_running(host, incarnation) {
                    self.turn(host);
                }
            }
            SimEvent::SyncStep(host, incarnation) => self.sync_step(host, incarnation),
            SimEvent::FileWork(host, incarnation) => self.file_work(host, incarnation),
            SimEvent::CheckDisk(host, incarnation) => self.check_disk_again(host, incarnation),
            SimEvent::SnapshotStep(host, incarnation) => self.snapshot_step(host, incarnation),
            SimEvent::MergeStep(host, incarnation) => self.merge_step(host, incarnation),
            SimEvent::PlaceStep(host, incarnation) => self.place_step(host, incarnation),
            SimEvent::ReadLog(host, incarnation) => self.read_log(host, incarnation),
            SimEvent::ReadValue(host, incarnation, kv) => self.read_needed_value(host, incarnation, *kv),
            SimEvent::SendValue(host, incarnation, requested) => self.send_value(host, incarnation, *requested),
            SimEvent::DeliverValue(from, message) => self.deliver_value(from, *message),
            SimEvent::CheckValues(host, incarnation) => self.check_values(host, incarnation),
            SimEvent::InstallStep(host, incarnation) => self.install_step(host, incarnation),
            SimEvent::Deliver(from, message) => self.deliver(from, *message),
            SimEvent::DeliverSnapshot(to, transfer) => self.deliver_snapshot(to, *transfer),
            SimEvent::SnapshotSent(host, incarnation, to, ok) => {
                if self.is_running(host, incarnation) {
                    self.end_transfer(host, to, ok);
                }
            }
            SimEvent::Unreachable(host, incarnation, member) => {
                if self.is_running(host, incarnation) {
                    self.report_unreachable(host, member);
                }
            }
            SimEvent::Handshake(from, to) => self.handshake(from, to),
            SimEvent::Standing(host, incarnation, member, standing) => {
                self.receive_standing(host, incarnation, member, *standing)
            }
            SimEvent::StartRequest(client) => self.start_v2_request(client),
            SimEvent::RequestArrives(client, number) => self.v2_request_arrives(client, number),
            SimEvent::ResponseArrives(client, number, response) => self.v2_response_arrives(client, number, *response),
            SimEvent::RequestTimeout(client, number) => self.v2_request_times_out(client, number),
            SimEvent::StartWatch(watcher) => self.start_v2_watch(watcher),
            SimEvent::V3Client(number, step) => self.handle_v3_client_event(number, *step),
            SimEvent::Fault(index) => self.fault(FAULT_KINDS[usize::from(index)]),
            SimEvent::Start(host) => self.start(host),
            SimEvent::HealLink(from, to, cut) => self.network.heal_link(from, to, cut),
            SimEvent::Leave(host, incarnation) => {
                if self.is_running(host, incarnation) {
                    self.host_faults[usize::from(host)].unused = true;
                    self.kill(host);
                }
            }
            SimEvent::DiskFreed(host) => self.free_disk(host),
            SimEvent::Operate => self.operate(),
            SimEvent::Replace => self.replacement_step(),
        }
    }

    /// Starts the process of the host, unless the process is running or must not be started.
    pub fn start(&mut self, host: HostId) {
        let at = usize::from(host);
        if self.hosts[at].process.is_some() || self.host_faults[at].must_stay_down() || !self.choose_program(host) {
            return;
        }
        if self.rejoins.strangers[at].is_some() {
            return;
        }

        let (seed, random) = (self.rng.bits(), self.rng.bits());
        let (cluster, now) = (self.cluster, self.now);
        if self.hosts[at].incarnation > 0 || self.is_too_old_to_join(host) {
            self.hosts[at].config.format_level = FormatLevel::CURRENT;
        }

        // A trial follows etcd's rules.
        let started = match self.replacement {
            Some(_) => self.hosts[at].start(cluster, now, false, false, seed, random),
            None => match self.decide_start(host, random).transpose() {
                Some(loaded) => loaded.and_then(|loaded| self.hosts[at].run(loaded, now, seed)),
                None => return,
            },
        };

        match started {
            Ok(()) => {
                let notes = self.rejoin_notes(host);
                let process = self.hosts[at].process.as_mut().expect("the process was started");
                process.node.set_rejoin_notes(notes, self.rejoins.is_on);
                if self.plan.has(Feature::PacedSnapshots) {
                    process.node.pace_snapshots();
                }
                if self.starts.flags[at].is_forced {
                    process.node.set_forced();
                }
                process.node.set_hands_over_when_slow(!self.plan.has(Feature::NoHandover));
                self.set_quotas(host);
                self.set_takeover_policy(host);
                self.after_start(host);
            }
            Err(StartFailure::Later(why)) => {
                self.note(host, format_args!("can't start now: {why}"));
                self.queue.plan(now + SECOND, SimEvent::Start(host));
            }
            Err(StartFailure::Refused(why)) => {
                self.note(host, format_args!("recovery refuses the disk: {why}"));
                self.fail(FailureClass::Correctness, format!("host {host} refuses its undamaged disk: {why}"));
            }
        }
    }

    /// The format level doesn't wait for a member that has never run. Servers then refuse the streams of an older version, and
    /// tell the operator to upgrade it.
    fn is_too_old_to_join(&self, host: HostId) -> bool {
        let Host { id, config, .. } = &self.hosts[usize::from(host)];
        let mut nodes = (0..self.hosts.len() as HostId).filter_map(|other| self.node(other));
        nodes.any(|node| node.level_above(*id, Some(config.format_level)).is_some())
    }

    fn after_start(&mut self, host: HostId) {
        let at = usize::from(host);
        let process = self.hosts[at].process.as_ref().expect("the process was started");
        let (incarnation, applied, cut, fresh) =
            (self.hosts[at].incarnation, process.node.applied(), process.cut, process.is_fresh);
        // Whether acknowledged entries may be missing after the recovery. The checker of votes tests that the node then abstains
        // from votes.
        let forgot = process.must_catch_up;
        let log = process.node.standing(self.hosts[at].id);
        self.checkers.votes.restarts(self.hosts[at].id.get(), (log.last_term.get(), log.last_index.get()));
        self.note(
            host,
            format_args!(
                "starts with applied entry {applied} (log cut: {cut}, new log: {fresh}, may have forgotten: {forgot})"
            ),
        );
        if let Some(damage) = self.host_faults[at].damage.take()
            && !forgot
            && damage.must_be_detected
        {
            self.fail(
                FailureClass::Correctness,
                format!("host {host} started without noticing damage: {}", damage.text),
            );
            return;
        }
        if !forgot && self.data_loss_host == Some(host) {
            self.queue.plan(self.now, SimEvent::CheckValues(host, incarnation));
        }
        if cut && self.data_loss_host.is_some_and(|other| other != host) {
            // This process was killed while it wrote a large batch. Its member would wait forever for a report of the member
            // that has lost its data.
            self.note(host, format_args!("the operator knows that nothing was lost, and removes the file `tail-cut`"));
            drop(ringd_storage::log::recover::clear_tail_cut(&self.hosts[at].disk.wal));
            self.kill(host);
            return;
        }
        self.host_faults[at].reset_for_start();
        self.checkers.deadlines.snapshot_loaded(self.now);
        self.observe_v2(host);
        self.observe_v3(host);
        self.observe_proposals(host);
        self.probes.plan_round((host, incarnation), self.now);
        self.queue.plan(self.now + self.rng.below(TICK), SimEvent::Tick(host, incarnation));
        for other in 0..self.hosts.len() as HostId {
            if other != host {
                self.queue.plan(self.now + MILLI, SimEvent::Handshake(host, other));
            }
        }
        if self.config.format_level < FormatLevel::CURRENT {
            self.exchange_format_levels(host);
        } else {
            self.announce_capacities();
        }
        self.turn(host);
        self.plan_file_work(host);
    }

    /// Exchanges the format levels between the host and all other hosts before any message arrives. Older versions
    /// don't announce their level, so the real server detects it.
    fn exchange_format_levels(&mut self, host: HostId) {
        let others = (0..self.hosts.len() as HostId).filter(|other| *other != host);
        for (from, to) in others.flat_map(|other| [(host, other), (other, host)]) {
            let (sender, receiver) = (&self.hosts[usize::from(from)], self.hosts[usize::from(to)].id);
            let Some(process) = &sender.process else { continue };
            let (member, mut standing) = (sender.id, process.node.standing(receiver));
            standing.format_level.get_or_insert(sender.config.format_level);
            self.give_input(to, Input::PeerConnected { member, standing });
        }
        self.announce_capacities();
    }

    /// Tells each running host the capacities of the others, if their memory is or was limited.
    pub(crate) fn announce_capacities(&mut self) {
        if self.config.memory == MemoryCapacity::UNLIMITED && self.memory_enlarged_at.is_none() {
            return;
        }
        for (from, to) in (0..self.hosts.len()).flat_map(|from| (0..from).flat_map(move |to| [(from, to), (to, from)]))
        {
            let (sender, receiver) = (&self.hosts[from], self.hosts[to].id);
            if let Some(bytes) = sender.process.as_ref().and_then(|process| process.node.capacity_for(receiver)) {
                self.give_input(to as HostId, Input::PeerCapacity { member: sender.id, bytes });
            }
        }
    }

    /// Gives all hosts enough memory for any write.
    pub(crate) fn enlarge_memory(&mut self) {
        for host in &mut self.hosts {
            host.config.memory = MemoryCapacity::UNLIMITED;
            host.process.iter_mut().for_each(|process| process.node.set_memory_capacity(MemoryCapacity::UNLIMITED));
        }
        self.announce_capacities();
        if self.config.memory != MemoryCapacity::UNLIMITED {
            self.memory_enlarged_at = Some(self.now);
        }
        self.config.memory = MemoryCapacity::UNLIMITED;
    }

    /// Whether the host is running and has not been restarted since that incarnation.
    pub fn is_running(&self, host: HostId, incarnation: u32) -> bool {
        let host = &self.hosts[usize::from(host)];
        host.incarnation == incarnation && host.process.is_some()
    }

    /// Gives the node an input and plans the turn that performs the resulting effects. Without a `max_turn_delay`, the
    /// turn runs at once.
    pub(crate) fn give_input(&mut self, host: HostId, input: Input<'_>) {
        let at = usize::from(host);
        let wall = self.hosts[at].clock(self.now);
        let Some(process) = &mut self.hosts[at].process else { return };
        process.node.handle_input(input, wall);
        self.plan_turn(host);
    }

    pub(crate) fn plan_turn(&mut self, host: HostId) {
        let at = usize::from(host);
        let incarnation = self.hosts[at].incarnation;
        let Some(process) = &mut self.hosts[at].process else { return };
        if process.turn_planned {
            return;
        }
        if self.config.max_turn_delay == 0 {
            self.turn(host);
        } else {
            process.turn_planned = true;
            let wait = self.rng.below(self.config.max_turn_delay);
            self.queue.plan(self.now + wait, SimEvent::Turn(host, incarnation));
        }
    }

    fn tick(&mut self, host: HostId, incarnation: u32) {
        if !self.is_running(host, incarnation) {
            return;
        }
        let at = usize::from(host);
        // A fast clock has shorter ticks. `clock_rate` is its gain in nanoseconds per millisecond.
        let interval = TICK.saturating_add_signed(-self.hosts[at].clock_rate * (TICK / MILLI) as i64);
        self.queue.plan(self.now + interval, SimEvent::Tick(host, incarnation));
        let late = self.now.saturating_sub(self.host_faults[at].last_tick + interval);
        // The monotonic clock of a virtual machine may have been paused, too. Then the node doesn't learn of the delay.
        if late > 0 && self.host_faults[at].ticks > 0 && self.fault_rng(FaultKind::Pause).chance(500_000) {
            self.give_input(host, Input::TickDelayed { by: Duration::from_nanos(late) });
            if !self.is_running(host, incarnation) {
                return;
            }
        }
        self.host_faults[at].last_tick = self.now;
        let process = self.hosts[at].process.as_ref().expect("the process is running");
        if let Some(lasts) = process.sync_duration(self.now).filter(|lasts| *lasts >= TICK) {
            self.give_input(host, Input::DiskStalled { for_ms: lasts / MILLI });
        }
        if !self.is_running(host, incarnation) {
            return;
        }
        let process = self.hosts[at].process.as_ref().expect("the process is running");
        self.host_faults[at].ticks += 1;
        let must_scan = process.suspects_damage || self.scans_values && self.host_faults[at].ticks % SCAN_TICKS == 1;
        // Members that may have lost acknowledged entries, and removed members, repeat their handshakes about once per
        // second to get the other members' reports (`Standing`).
        let reconnects = process.node.may_have_forgotten() || self.host_faults[at].removed;
        if reconnects && self.host_faults[at].ticks.is_multiple_of(10) {
            for other in (0..self.hosts.len() as HostId).filter(|other| *other != host) {
                self.queue.plan(self.now + MILLI, SimEvent::Handshake(host, other));
            }
        }
        if self.hosts[at].process.as_ref().is_some_and(|process| process.files.has_replaced()) {
            self.plan_placement(host);
        }
        if must_scan {
            self.scan_values(host);
        }
        if self.is_running(host, incarnation) {
            self.write_side_files(host);
            self.advance_transfers(host);
            self.probe_streams(host);
            self.observe_progress(host);
            self.observe_health(host);
            self.give_input(host, Input::Tick);
        }
    }

    /// Ends the run. Later failures are ignored.
    pub fn fail(&mut self, class: FailureClass, what: String) {
        if self.failure.is_none() {
            self.note(0, format_args!("FAILURE: {what}"));
            self.failure = Some(RunFailure { class, what, at: self.now });
        }
    }

    pub(crate) fn fail_on_error(&mut self, verdict: Result<(), String>) {
        if let Err(what) = verdict {
            self.fail(FailureClass::Correctness, what);
        }
    }

    /// Adds a line to the trace, if there is one. Every call also changes the trace hash.
    pub(crate) fn note(&mut self, host: HostId, what: Arguments<'_>) {
        self.hash_event(u64::from(host) ^ 0x7e);
        if let Some(trace) = &mut self.trace {
            trace.push(format!("{:>12.6} h{host} {what}", self.now as f64 / SECOND as f64));
        }
    }

    /// Adds an event to the trace hash.
    pub(crate) fn hash_event(&mut self, what: u64) {
        let mixed = self.trace_hash ^ what.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ self.now;
        self.trace_hash = mixed.rotate_left(23).wrapping_mul(0xd134_2543_de82_ef95);
    }

    /// A hash of the run's events, for detecting runs that differ. Tracing adds notes about replies, so a traced and an
    /// untraced run of the same seed have different hashes.
    pub fn trace_hash(&self) -> u64 {
        self.trace_hash
    }

    pub(crate) fn count(&mut self, kind: FaultKind) {
        self.counts[kind.index()] += 1;
    }

    pub(crate) fn fault_rng(&mut self, kind: FaultKind) -> &mut Rng {
        &mut self.fault_rngs[kind.index()]
    }

    pub fn is_paused(&self, host: HostId) -> bool {
        self.host_faults[usize::from(host)].paused_until > self.now
    }

    /// The running hosts that serve clients and are not paused.
    pub fn serving(&self) -> Vec<HostId> {
        let serves =
            |host: &Host| host.process.as_ref().is_some_and(|process| process.serves_clients && !process.removed);
        let hosts = (0..self.hosts.len() as HostId).filter(|host| serves(&self.hosts[usize::from(*host)]));
        hosts.filter(|host| !self.is_paused(*host)).collect()
    }

    pub fn host_of(&self, member: MemberId) -> Option<HostId> {
        self.hosts.iter().position(|host| host.id == member).map(|at| at as HostId)
    }

    /// The leader of the highest term.
    pub fn leader(&self) -> Option<HostId> {
        let leads = |at: &usize| self.hosts[*at].process.as_ref().is_some_and(|process| process.node.is_leader());
        let term = |at: &usize| self.hosts[*at].process.as_ref().map(|process| process.node.term());
        (0..self.hosts.len()).filter(leads).max_by_key(term).map(|at| at as HostId)
    }
}
