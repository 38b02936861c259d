//! Measured runs, in which members are slow, but nothing crashes and no message is lost. `amid_faults.rs` has the other slow members.
//!
//! A steady load (`load.rs`) measures the healthy cluster first. Then a symptom begins (`symptom.rs`), and these checks apply:
//!
//! 1. With one sick member, no request fails at the others, and after 5 s none takes more than four times the healthy time.
//! 2. No lease ends that a client of a healthy member renews. `lease_ends.rs` checks that the other leases end.
//! 3. There are no more elections than [`Pattern::elections_max`].
//! 4. The others name the sick member with the right cause, and name nobody else.
//! 5. A member with a dead disk moves its clients. `failover.rs` checks that no healthy member does.

mod amid_faults;
mod load;
mod symptom;

use std::collections::BTreeSet;

use ringd_core::effects::Unavailability;
use ringd_core::event::ClientToken;
use ringd_storage::ids::MemberId;
pub use symptom::Symptom;

use crate::config::{FIRST_TAKEOVER_SEED, RunConfig};
use crate::events::{HostId, MICRO, MILLI, Nanos, SECOND};
use crate::operator::IGNORED;
use crate::plan::{Feature, Plan};
use crate::rng::Rng;
use crate::simulation::{FailureClass, Simulation};
use load::Load;
use symptom::Illness;

const STEP: Nanos = 10 * MILLI;
/// The time for the first election, and for each change of the leader that a case prepares.
const SETTLING_TIME: Nanos = 5 * SECOND;
const HEALTHY_TIME: Nanos = 3 * SECOND;
/// Long enough for a second handover, if the members flap.
const SICK_TIME: Nanos = 20 * SECOND;
const REACTION_TIME: Nanos = 5 * SECOND;
const MOVING_TIME: Nanos = 3 * SECOND;
const SLOWDOWN_MAX: u64 = 4;
/// The token of `move-leader`. It differs from that of the operator's other requests, which must not fail.
const MOVE: ClientToken = ClientToken { generation: 1, ..IGNORED };

/// Who has the symptom.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pattern {
    Leader,
    Follower,
    All,
    /// Whoever leads at the moment.
    Overload,
    /// The leader, for 300 ms of every three seconds.
    Noise,
    /// A follower, to which the operator then moves the leadership.
    ChosenLeader,
    /// The leader, with `--ringd-slow-leader-handover=false`.
    KeptLeader,
    /// The etcd that leads in a trial, until the operator moves the leadership to ringd. `true` if there is a second etcd.
    Etcd(bool),
}

impl Pattern {
    const fn elections_max(self) -> u64 {
        match self {
            Self::Follower | Self::All | Self::Noise | Self::KeptLeader => 0,
            // Until another member has tried, overload looks like a sick leader.
            Self::Overload | Self::ChosenLeader | Self::Etcd(false) => 1,
            Self::Leader | Self::Etcd(true) => 2,
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub struct Case {
    pub pattern: Pattern,
    pub symptom: Symptom,
}

impl Case {
    /// The case that replaces the random faults of a run.
    pub(crate) fn measured_in(plan: &Plan) -> Option<Self> {
        Some(Self::draw(&mut plan.stream(Feature::Measured)?, plan.seed >= FIRST_TAKEOVER_SEED))
    }

    fn draw(rng: &mut Rng, is_etcd_sick: bool) -> Self {
        use Pattern::{All, ChosenLeader, Etcd, Follower, KeptLeader, Leader, Noise, Overload};
        let pattern = if is_etcd_sick {
            Etcd(rng.chance(500_000))
        } else {
            *rng.pick(&[Leader, Leader, Leader, Leader, Follower, All, Overload, Noise, ChosenLeader, KeptLeader])
        };

        let delay = Symptom::Delay(rng.range(40 * MILLI, 150 * MILLI));
        let pauses = Symptom::Pauses(rng.range(8, 10) * STEP);
        let syncs = Symptom::Syncs(rng.range(60 * MILLI, 200 * MILLI));
        let loss = Symptom::Loss(rng.range(100_000, 200_000) as u32);
        let narrow = Symptom::Bandwidth(load::BYTES_PER_SECOND * rng.range(20, 80) / 100);
        let (dead, file_jobs) = (Symptom::Syncs(SICK_TIME), Symptom::FileJobs(rng.range(8 * SECOND, SICK_TIME)));
        let symptom = match pattern {
            Leader | Follower | KeptLeader => *rng.pick(&[delay, pauses, syncs, loss, narrow, dead, file_jobs]),
            // Narrow links are only full at the leader.
            Overload => *rng.pick(&[delay, pauses, syncs, narrow]),
            All | Noise => *rng.pick(&[delay, pauses, syncs]),
            // `move-leader` itself fails unless its target is elected within an election timeout.
            ChosenLeader => *rng.pick(&[delay, pauses, Symptom::Syncs(60 * MILLI)]),
            // The model of etcd has no disk.
            Etcd(_) => {
                let stalls = Symptom::Stalls(rng.range(300 * MILLI, 2 * SECOND));
                *rng.pick(&[delay, loss, stalls])
            }
        };
        Self { pattern, symptom }
    }

    pub(crate) fn config(self, seed: u64) -> RunConfig {
        let mut rng = Rng::new(seed, 60_001);
        let replaces_etcd = matches!(self.pattern, Pattern::Etcd(_));
        RunConfig {
            replaces_etcd,
            v2_clients: 2,
            v2_watchers: 1,
            v3_clients: 1,
            latency: (rng.range(50 * MICRO, 500 * MICRO), rng.range(100 * MICRO, MILLI)),
            sync_time: rng.range(500 * MICRO, 2 * MILLI),
            max_turn_delay: *rng.pick(&[0, 100 * MICRO]),
            lagging_bytes: u64::MAX,
            history_events: 10,
            ..RunConfig::without_faults(if replaces_etcd { 3 } else { *rng.pick(&[3, 3, 5]) })
        }
    }
}

/// The state of such a run.
#[derive(Default)]
pub(crate) struct Sickness {
    pub(crate) case: Option<Case>,
    pub(crate) illness: Option<Illness>,
    /// Which host has named which member as slow, and for which cause.
    pub(crate) named: BTreeSet<(HostId, MemberId, &'static str)>,
    pub(crate) handovers: u64,
    load: Load,
}

impl Simulation {
    /// Replaces the period with random faults.
    pub(crate) fn run_case(&mut self, case: Case) {
        self.note(0, format_args!("{case:?}"));
        if let Err(what) = self.check_case(case) {
            self.fail(FailureClass::Liveness, format!("{case:?}: {what}"));
        }
        self.sickness.illness = None;
    }

    fn check_case(&mut self, case: Case) -> Result<(), String> {
        let sick = self.prepare_case(case.pattern).ok_or("there is no leader")?;
        let others: Vec<_> = self.serving().into_iter().filter(|host| *host != sick).collect();

        self.begin_load(&others);
        for _ in 0..HEALTHY_TIME / STEP {
            self.step_load();
        }
        let healthy = self.sickness.load.longest_since(0, self.now);

        let first_term = self.highest_term();
        let felt_at = self.run_symptom(case, sick)?;

        // raft itself replaces a leader whose heartbeats are stuck behind its appends.
        let may_starve = matches!(case.symptom, Symptom::Bandwidth(_))
            && matches!(case.pattern, Pattern::Overload | Pattern::KeptLeader);
        let elections = if may_starve { self.sickness.handovers } else { self.highest_term() - first_term };

        let load = &self.sickness.load;
        let longest = load.longest_since(felt_at + REACTION_TIME, self.now);
        // etcd drops writes while it hands over.
        let promised_from = if self.config.replaces_etcd { felt_at + REACTION_TIME } else { 0 };
        let has_way_out = matches!(case.pattern, Pattern::Leader | Pattern::Follower | Pattern::Etcd(_));
        if elections > case.pattern.elections_max() {
            Err(format!("there were {elections} elections"))
        } else if has_way_out && load.has_failed_since(promised_from) {
            Err("a request has failed at a healthy member".to_owned())
        } else if has_way_out && longest > SLOWDOWN_MAX * healthy {
            Err(format!("a request at a healthy member took {} ms instead of {}", longest / MILLI, healthy / MILLI))
        } else {
            self.check_names(case, sick, &others)
        }
    }

    /// Check 4.
    fn check_names(&self, Case { pattern, symptom }: Case, sick: HostId, others: &[HostId]) -> Result<(), String> {
        let expected = match pattern {
            Pattern::Leader | Pattern::Follower | Pattern::ChosenLeader | Pattern::KeptLeader => {
                others.iter().map(|host| (*host, self.hosts[usize::from(sick)].id, symptom.cause().name())).collect()
            }
            Pattern::All | Pattern::Noise | Pattern::Etcd(_) => BTreeSet::new(),
            Pattern::Overload => return Ok(()),
        };

        let named: BTreeSet<_> = self.sickness.named.iter().filter(|(by, ..)| *by != sick).copied().collect();
        if named == expected { Ok(()) } else { Err(format!("the hosts name {named:?} instead of {expected:?}")) }
    }

    /// Lets the cluster start, and returns the host that falls ill.
    fn prepare_case(&mut self, pattern: Pattern) -> Option<HostId> {
        if let Pattern::Etcd(has_second) = pattern {
            return self.prepare_trial(if has_second { 1 } else { 2 }, SETTLING_TIME);
        }

        self.run_until(SETTLING_TIME);
        for process in self.hosts.iter_mut().flat_map(|host| &mut host.process) {
            process.node.set_hands_over_when_slow(pattern != Pattern::KeptLeader);
        }

        let is_follower = matches!(pattern, Pattern::Follower | Pattern::ChosenLeader);
        Some((self.leader()? + u8::from(is_follower)) % self.config.members)
    }

    /// Continues the load while the symptom lasts. Returns the time from which the symptom has had an effect.
    fn run_symptom(&mut self, Case { pattern, symptom }: Case, sick: HostId) -> Result<Nanos, String> {
        self.note(sick, format_args!("falls ill"));
        self.sickness.illness = Some(Illness::new(self.seed, symptom, self.now + SICK_TIME));

        let mut felt_at = None;
        for passed in (0..SICK_TIME).step_by(STEP as usize) {
            self.spread(pattern, sick, passed);
            let must_move = symptom == Symptom::Syncs(SICK_TIME) && pattern != Pattern::KeptLeader;
            if must_move
                && passed >= MOVING_TIME
                && !self.node(sick).is_some_and(|node| node.unavailability() == Some(Unavailability::Stalled))
            {
                return Err("the member with the dead disk keeps its clients".to_owned());
            }

            // Slow jobs on files do no harm until the spare segments are used up.
            let has_room =
                || self.hosts[usize::from(sick)].process.iter().all(|process| !process.log.is_spare_urgent());
            if !(matches!(symptom, Symptom::FileJobs(_)) && has_room()) {
                felt_at.get_or_insert(self.now);
            }
            self.step_load();
        }
        felt_at.ok_or_else(|| "the symptom had no effect".to_owned())
    }

    /// Gives the symptom to the hosts that have it for the next step, and performs the operator's part of the pattern.
    fn spread(&mut self, pattern: Pattern, sick: HostId, passed: Nanos) {
        let hosts = match pattern {
            Pattern::All => (0..self.hosts.len() as HostId).collect(),
            Pattern::Overload => self.leader().into_iter().collect(),
            Pattern::Noise if passed % (3 * SECOND) >= 300 * MILLI => Vec::new(),
            _ => vec![sick],
        };
        self.infect(hosts, passed / STEP);

        match pattern {
            Pattern::ChosenLeader if passed == SETTLING_TIME => self.move_leader_to(sick, MOVE),
            Pattern::Etcd(_) if passed == 0 => self.move_etcd_leader_to(sick, self.serving()[0]),
            _ => {}
        }
    }

    fn highest_term(&self) -> u64 {
        self.hosts.iter().flat_map(|host| &host.process).map(|process| process.node.term().get()).max().unwrap_or(0)
    }
}
