//! The start of a host, as in `src/shell/boot/start.rs` and `step.rs`: look at the disk, ask the others, decide, and do one step.
//!
//! A simulated backup has no keys, so a restore begins with the first entries of a new cluster.

use std::time::Duration;

use ringd_core::cluster::bootstrap::{append_alone, bootstrap_log};
use ringd_core::cluster::membership::BOOTSTRAP_TERM;
use ringd_core::cluster::start::{
    self, Answer, Backup, CALL_LIFETIME, Call, Decision, Disk, InitialState, Listed, Log, NoReport, Obstacle, Refusal,
    Report, Round, Settings, UnusableFiles,
};
use ringd_storage::ids::RaftIndex;
use ringd_storage::log::format::Identity;
use ringd_storage::log::recover::{clear_tail_cut, holds_wal};
use ringd_storage::log::rejoin_notes::{self, Generations, Loss};
use ringd_storage::payload::FormatLevel;

use crate::events::{HostId, MILLI, Nanos, SECOND, SimEvent};
use crate::host::{Loaded, StartFailure};
use crate::marks::Mark;
use crate::rng::Rng;
use crate::simulation::{FailureClass, HOSTS_MAX, Simulation, member};

/// The pause between rounds of questions.
const PAUSE: Nanos = 100 * MILLI;

/// The flags that only scenarios give to a start.
#[derive(Clone, Copy, Default)]
pub(crate) struct StartFlags {
    pub is_forced: bool,
    pub backup: Option<Backup>,
    /// The flags are those of another host of a larger cluster.
    pub is_renamed: bool,
}

/// A process that hasn't decided yet.
struct Waiting {
    begun: Nanos,
    /// What the process answers.
    report: Report,
    /// The last call of each host, and its time.
    calls: [Option<(Nanos, Call)>; HOSTS_MAX],
    /// The round on which the next decision is based. The cluster may have changed since.
    round: Option<Round>,
}

pub(crate) struct Starts {
    rng: Rng,
    waiting: [Option<Waiting>; HOSTS_MAX],
    pub flags: [StartFlags; HOSTS_MAX],
    /// The last decision of each host.
    pub decisions: [Option<Decision>; HOSTS_MAX],
    /// Whether recovery has refused the disk since a scenario has started the host.
    pub found_damage: [bool; HOSTS_MAX],
}

impl Starts {
    pub fn new(seed: u64) -> Self {
        Self {
            rng: Rng::new(seed, 1102),
            waiting: Default::default(),
            flags: Default::default(),
            decisions: Default::default(),
            found_damage: Default::default(),
        }
    }

    /// Ends the process of a host that hasn't decided yet.
    pub fn end(&mut self, host: HostId) {
        self.waiting[usize::from(host)] = None;
    }
}

impl Simulation {
    /// Runs one iteration of the start. Returns the log with which the node begins.
    pub(crate) fn decide_start(&mut self, host: HostId, random: u64) -> Result<Option<Loaded>, StartFailure> {
        let (at, settings) = (usize::from(host), self.settings(host));
        let (disk, loaded) = self.look(host, random)?;

        let Some(round) = self.take_round(host, &disk, &settings) else { return Ok(None) };
        let decision = start::decide(&disk, &settings, &round);
        if self.starts.decisions[at].replace(decision) != Some(decision) || loaded.is_none() {
            self.note(host, format_args!("decides: {decision:?}"));
        }
        if !matches!(decision, Decision::Wait(_)) {
            self.starts.end(host);
        }

        match (decision, loaded) {
            (Decision::Wait(_), _) => self.queue.plan(self.now + PAUSE, SimEvent::Start(host)),
            (Decision::Refuse(refusal), _) => self.refuse(host, refusal),
            (Decision::Resume, Some(loaded)) => return self.hosts[at].resume(loaded).map(Some),
            (Decision::Force, Some(loaded)) => return self.force(host, loaded).map(Some),
            (Decision::Found { .. }, _) if self.founds_second_cluster(host) => self.found_second_cluster(host),
            (decision, loaded) => {
                drop(loaded);
                return self.begin_log(host, &disk, (decision, &round), random).map(Some);
            }
        }
        Ok(None)
    }

    pub(crate) fn settings(&self, host: HostId) -> Settings {
        let (own, flags) = (&self.hosts[usize::from(host)], self.starts.flags[usize::from(host)]);
        let record = member(if flags.is_renamed { u64::MAX } else { own.id.get() });
        Settings {
            name: record.name,
            peer_urls: record.peer_urls,
            state: match self.config.auto_bootstrap {
                _ if own.config.initial.is_empty() => InitialState::Existing,
                true => InitialState::Auto,
                false => InitialState::New,
            },
            founding: Some(self.identity(host)),
            usual_id: Some(own.id),
            names_others: flags.is_renamed || !self.hosts_in_flags(host).is_empty(),
            may_have_peers: true,
            may_rejoin: self.rejoins.is_on,
            is_forced: flags.is_forced,
            backup: flags.backup,
            ..Settings::default()
        }
    }

    pub(crate) fn identity(&self, host: HostId) -> Identity {
        Identity { cluster: self.cluster, member: self.hosts[usize::from(host)].id }
    }

    /// The flags of a founder name the hosts that founded the cluster. Their addresses stay the same when their members are replaced.
    /// If none of them has a member any more, the operator names the current members instead, as the manual says.
    fn hosts_in_flags(&self, host: HostId) -> Vec<HostId> {
        let founders = self.hosts[usize::from(host)].config.initial.len();
        let is_member = |other: &HostId| !self.host_faults[usize::from(*other)].removed;
        let (in_flags, others): (Vec<_>, Vec<_>) = (0..self.hosts.len() as HostId)
            .filter(|other| *other != host)
            .partition(|other| usize::from(*other) < founders);
        if founders == 1 || in_flags.iter().any(is_member) {
            in_flags
        } else {
            others.into_iter().filter(is_member).collect()
        }
    }

    fn look(&mut self, host: HostId, random: u64) -> Result<(Disk, Option<Loaded>), StartFailure> {
        let (at, notes) = (usize::from(host), self.rejoin_notes(host));
        if !holds_wal(&self.hosts[at].disk.wal).expect("a directory in memory can be listed") {
            return Ok((Disk::Empty, None));
        }

        match self.hosts[at].recover(random) {
            Ok(loaded) => Ok((Disk::Log(Log::new(&loaded.recovered, &loaded.state.members, &notes)), Some(loaded))),
            Err(StartFailure::Refused(why))
                if self.data_loss_host == Some(host) || self.host_faults[at].damage.is_some() =>
            {
                self.note(host, format_args!("recovery refuses the disk: {why}"));
                self.starts.found_damage[at] = true;

                let peers = self.hosts.iter().map(|other| other.id).filter(|id| *id != self.hosts[at].id).collect();
                let owner = Some(self.identity(host));
                let files = UnusableFiles {
                    loss: Loss::Damaged,
                    owner,
                    peers,
                    knows_members: true,
                    repaired_at: notes.repaired_at,
                };
                Ok((Disk::Unusable(files), None))
            }
            Err(failure) => Err(failure),
        }
    }

    /// Returns `None` if the answers are still on their way.
    fn take_round(&mut self, host: HostId, disk: &Disk, settings: &Settings) -> Option<Round> {
        if !start::needs_round(disk, settings) {
            return Some(Round::default());
        }

        let (at, now) = (usize::from(host), self.now);
        let archive_end = if let Some(Backup::Archive(end)) = settings.backup { Some(end) } else { None };
        let report = Report { has_run: start::has_run(disk, settings), archive_end, ..self.empty_report() };
        let new = || Waiting { begun: now, report: Report::default(), calls: Default::default(), round: None };
        let mut waiting = self.starts.waiting[at].take().unwrap_or_else(new);
        waiting.report = report;

        let mut round = waiting.round.take();
        if round.is_none() {
            for other in (0..self.hosts.len() as HostId).filter(|_| settings.may_rejoin) {
                let last = &mut waiting.calls[usize::from(other)];
                last.take_if(|(at, _)| Duration::from_nanos(now - *at) >= CALL_LIFETIME);
                *last = self.call(other, host).map(|call| (now, call)).or(last.take());
            }

            let calls = waiting.calls.iter().flatten().map(|(_, call)| call.clone()).collect();
            round =
                Some(self.round(host, !matches!(disk, Disk::Empty), calls, Duration::from_nanos(now - waiting.begun)));
            if self.config.auto_bootstrap || self.config.max_turn_delay > 0 {
                waiting.round = round.take();
                self.queue.plan(now + self.starts.rng.range(MILLI, PAUSE / 2), SimEvent::Start(host));
            }
        }

        self.starts.waiting[at] = Some(waiting);
        round
    }

    /// Asks the hosts in the flags and the callers. Files name all hosts.
    pub(crate) fn round(&self, host: HostId, has_files: bool, calls: Vec<Call>, listened: Duration) -> Round {
        let in_flags = self.hosts_in_flags(host);
        let answer = |other: HostId| {
            let (id, is_in_flags) = (self.hosts[usize::from(other)].id, in_flags.contains(&other));
            let name = is_in_flags.then(|| member(id.get()).name);
            let is_known = is_in_flags || has_files || calls.iter().any(|call| call.from == id);
            (other != host && is_known).then(|| Answer { name, member: Some(id), report: self.report(other, host) })
        };

        let answers = (0..self.hosts.len() as HostId).filter_map(answer).collect();
        Round { answers, calls, listened, now: self.hosts[usize::from(host)].clock(self.now), random: self.cluster }
    }

    fn empty_report(&self) -> Report {
        Report { cluster: self.cluster, has_same_token: true, ..Report::default() }
    }

    fn report(&self, from: HostId, to: HostId) -> Result<Report, NoReport> {
        if self.network.is_cut(from, to) || self.network.is_cut(to, from) {
            return Err(NoReport::Unreachable);
        }
        let Some(node) = self.node(from) else {
            return self.starts.waiting[usize::from(from)]
                .as_ref()
                .map(|it| it.report.clone())
                .ok_or(NoReport::Unreachable);
        };
        if self.is_paused(from) {
            return Err(NoReport::Loading);
        }

        let (you, members) = (self.hosts[usize::from(to)].id, node.known_members());
        let report = Report { has_run: node.is_rejoining(), ..self.empty_report() };
        if node.standing(you).last_index == RaftIndex::ZERO {
            return Ok(report);
        }

        let has_generations = self.hosts[usize::from(from)].config.format_level >= FormatLevel::LEVEL_7;
        Ok(Report {
            members: members.iter().map(|member| member.id).collect(),
            index: node.committed(),
            you: members.get(you).map(|it| Listed { id: you, has_started: !it.name.is_empty() }),
            had_election: node.term() > BOOTSTRAP_TERM,
            generations: if has_generations {
                node.process_info(node.config().id, None).generations
            } else {
                Generations::new()
            },
            ..report
        })
    }

    pub(crate) fn call(&self, from: HostId, to: HostId) -> Option<Call> {
        let own = self.identity(to);
        self.node(from).filter(|_| self.are_connected(to, from))?.known_members().get(own.member)?;
        let handshake = self.response(from, to)?;
        Some(Call {
            from: handshake.member,
            to: own,
            standing: handshake.standing,
            info: handshake.info.unwrap_or_default(),
        })
    }

    fn refuse(&mut self, host: HostId, refusal: Refusal) {
        let faults = &mut self.host_faults[usize::from(host)];
        match refusal {
            // A supervisor starts the process again. The member that it has asked may have been behind.
            Refusal::NoCluster => self.queue.plan(self.now + SECOND, SimEvent::Start(host)),
            Refusal::Copy | Refusal::Force(_) | Refusal::UnreadableBackup => faults.manual_start = true,
            Refusal::Unusable | Refusal::RepeatedDamage | Refusal::AlreadyStarted => {
                faults.start_rejected = true;
                if refusal == Refusal::AlreadyStarted && self.data_loss_host != Some(host) {
                    self.fail(
                        FailureClass::Correctness,
                        format!("host {host} was refused because of an empty disk, but has lost no data"),
                    );
                }
            }
        }
    }

    fn force(&mut self, host: HostId, mut loaded: Loaded) -> Result<Loaded, StartFailure> {
        let (own, recovered) = (&self.hosts[usize::from(host)], &mut loaded.recovered);
        let (voters, learners) =
            recovered.snapshot.as_ref().map_or((&[][..], &[][..]), |(meta, _)| (&meta.voters, &meta.learners));
        let append = append_alone(own.id, voters, learners, &recovered.entries, &recovered.hard_state)
            .map_err(StartFailure::Refused)?;

        recovered.write(append.records()).map_err(StartFailure::later)?;
        clear_tail_cut(&own.disk.wal).map_err(StartFailure::later)?;
        recovered.must_catch_up = false;

        let loaded = own.resume(loaded)?;
        for (other, faults) in self.host_faults.iter_mut().enumerate() {
            faults.removed = other != usize::from(host);
        }
        Ok(loaded)
    }

    fn begin_log(
        &mut self,
        host: HostId,
        disk: &Disk,
        (decision, round): (Decision, &Round),
        random: u64,
    ) -> Result<Loaded, StartFailure> {
        let (at, own) = (usize::from(host), self.identity(host));
        let repaired_at =
            if matches!(disk, Disk::Unusable(_)) { Some(round.now) } else { self.rejoin_notes(host).repaired_at };
        let is_begun = matches!((disk, decision), (Disk::Log(log), Decision::Found { .. }) if log.is_empty);
        if !matches!(disk, Disk::Empty) && !is_begun {
            self.hosts[at].disk.replace();
        }

        if let Decision::Rejoin(_, generation) = decision {
            if self.lost_disks.has_two() {
                self.fail(
                    FailureClass::Correctness,
                    format!("host {host} rejoins, but only one of three members has data"),
                );
            }
            self.note_other_log(host);
            self.forget_promises(host);
            self.mark(Mark::Rejoin);

            let wal = &self.hosts[at].disk.wal;
            repaired_at.map_or(Ok(()), |at| rejoin_notes::note_repair(wal, at)).map_err(StartFailure::later)?;
            rejoin_notes::begin_rejoin(wal, own.member, generation).map_err(StartFailure::later)?;
        }

        let may_have_forgotten = !matches!(decision, Decision::Found { may_have_forgotten: false, .. });
        if !is_begun {
            self.hosts[at].create_log(own, may_have_forgotten, random)?;
        }

        let mut loaded = self.hosts[at].recover(random)?;
        if let Decision::Found { .. } = decision {
            loaded
                .recovered
                .write(bootstrap_log(&self.hosts[at].config.initial).records())
                .map_err(StartFailure::later)?;
        }
        Ok(loaded)
    }
}

/// The word for a decision in scenarios.
#[must_use]
pub const fn name_of(decision: Decision) -> &'static str {
    DECISIONS[match decision {
        Decision::Resume => 0,
        Decision::Force => 1,
        Decision::Found { .. } => 2,
        Decision::Join(_) => 3,
        Decision::Rejoin(..) => 4,
        Decision::Wait(Obstacle::Listening) => 5,
        Decision::Wait(Obstacle::NoAnswer) => 6,
        Decision::Wait(Obstacle::Conflict) => 7,
        Decision::Wait(Obstacle::NewerArchive) => 8,
        Decision::Wait(Obstacle::NotMember(_)) => 9,
        Decision::Wait(Obstacle::NoMajority) => 10,
        Decision::Wait(Obstacle::SecondCluster) => 11,
        Decision::Refuse(Refusal::Unusable) => 12,
        Decision::Refuse(Refusal::RepeatedDamage) => 13,
        Decision::Refuse(Refusal::AlreadyStarted) => 14,
        Decision::Refuse(Refusal::NoCluster) => 15,
        Decision::Refuse(Refusal::UnreadableBackup) => 16,
        Decision::Refuse(Refusal::Copy) => 17,
        Decision::Refuse(Refusal::Force(_)) => 18,
    }]
}

/// The results of [`name_of`].
pub const DECISIONS: [&str; 19] = [
    "resume",
    "force",
    "found",
    "join",
    "rejoin",
    "listening",
    "no-answer",
    "conflict",
    "newer-archive",
    "not-member",
    "no-majority",
    "second-cluster",
    "unusable",
    "repeated-damage",
    "already-started",
    "no-cluster",
    "unreadable-backup",
    "copy",
    "force-rejected",
];
