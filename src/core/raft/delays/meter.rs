//! Measures this member's delays, and collects those of the others.
//!
//! Each quantity gets one sample per period. What is still in progress counts with its age, so a sync or a stream that hangs is noticed.

use std::collections::BTreeMap;
use std::time::Duration;

use ringd_storage::ids::{MemberId, RaftIndex, UnixNanos};

use super::report::Report;
use super::verdict::Verdict;
use super::{Cause, Delays, Measurements, MemberDelay};
use crate::effects::Notice;
use crate::raft::replica::Replica;

const SAMPLES: usize = 10;
/// Shorter election timeouts don't speed up the decisions, because noise lasts just as long.
const TIMEOUT_MIN: Duration = Duration::from_secs(1);
/// Without new appends, the time of the last acknowledgement loses this fraction per sample.
const DECAY_DIVISOR: u32 = 32;

/// The times of the rule, which follow from the settings.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timing {
    pub heartbeat: Duration,
    pub probe_period: Duration,
    pub election_timeout: Duration,
    pub request_timeout: Duration,
}

impl Default for Timing {
    fn default() -> Self {
        let heartbeat = Duration::from_millis(100);
        Self { heartbeat, probe_period: heartbeat, election_timeout: 10 * heartbeat, request_timeout: 70 * heartbeat }
    }
}

impl Timing {
    fn sample_period(self) -> Duration {
        self.probe_period.max(TIMEOUT_MIN / SAMPLES as u32)
    }

    /// How long slowness must last. A single incident leaves the samples in half of this time.
    pub fn patience(self) -> Duration {
        2 * self.election_timeout.max(self.sample_period().max(self.heartbeat) * SAMPLES as u32)
    }

    /// A disk that takes this long is at fault, whatever the others need.
    pub fn stall(self) -> Duration {
        self.election_timeout.max(TIMEOUT_MIN) / 2
    }
}

/// The latest samples of a quantity.
#[derive(Debug, Default)]
struct Series {
    samples: [Duration; SAMPLES],
    count: usize,
}

impl Series {
    const fn push(&mut self, sample: Duration) {
        self.samples[self.count % SAMPLES] = sample;
        self.count += 1;
    }

    /// The second highest sample. The median would miss packet loss and processor limits: they spare most probes, but hardly any write,
    /// which has more steps.
    fn value(&self) -> Duration {
        let mut sorted = self.samples;
        sorted.sort_unstable();
        sorted[SAMPLES - 2]
    }
}

/// The probes on this member's stream to another one.
#[derive(Debug, Default)]
struct Probes {
    round_trips: Series,
    /// The longest round trip since the last sample.
    longest: Option<Duration>,
    /// The length of the periods without an answer.
    silence: Duration,
}

/// The appends to a follower that reports nothing. One is timed at a time.
#[derive(Debug, Default)]
struct Appends {
    times: Series,
    /// The entry, with the wall clock and [`Meter::clock`] at its append.
    timed: Option<(RaftIndex, UnixNanos, Duration)>,
    last_time: Duration,
}

/// What the shell and the node have observed since the last sample.
#[derive(Debug, Default)]
pub(crate) struct Observations {
    pub now: UnixNanos,
    /// The age of the sync in progress, at this tick.
    pub sync_age: Duration,
    pub last_sync: Duration,
    pub can_lead: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Meter {
    pub timing: Timing,
    pub observed: Observations,
    /// The sum of the ticks' lengths.
    clock: Duration,
    sampled_at: Duration,
    /// Since when entries wait for the next segment.
    lacks_room_since: Option<Duration>,
    /// For how long the oldest entry has waited for the disk.
    disk_wait: Duration,
    /// The longest delay of the event loop since the last sample.
    loop_delay: Duration,
    disk: Series,
    processor: Series,
    probes: BTreeMap<MemberId, Probes>,
    appends: BTreeMap<MemberId, Appends>,
    /// Each with the time of its arrival.
    reports: BTreeMap<MemberId, (Report, Duration)>,
    delays: Delays,
    verdicts: BTreeMap<MemberId, Verdict>,
}

impl Meter {
    pub fn new(timing: Timing) -> Self {
        Self { timing, ..Self::default() }
    }

    pub fn probes_sent(&mut self, late: Duration) {
        self.loop_delay = self.loop_delay.max(late);
    }

    pub fn probe_answered(&mut self, member: MemberId, round_trip: Duration) {
        let probes = self.probes.entry(member).or_default();
        probes.longest = probes.longest.max(Some(round_trip));
    }

    pub fn receive(&mut self, member: MemberId, report: Report) {
        self.reports.insert(member, (report, self.clock));
    }

    /// Reports that the process of a member has ended. It is absent, and not slow.
    pub fn forget(&mut self, member: MemberId) {
        self.probes.remove(&member);
        self.reports.remove(&member);
        self.appends.remove(&member);
    }

    pub fn set_awaits_room(&mut self, awaits: bool) {
        self.lacks_room_since = awaits.then(|| self.lacks_room_since.unwrap_or(self.clock));
    }

    /// Must follow each turn.
    pub fn time_appends(&mut self, replica: &Replica) {
        let (now, clock, heartbeat) = (self.observed.now, self.clock, self.timing.heartbeat);
        for (member, appends) in &mut self.appends {
            let matched = replica.matched(*member);
            if let Some((_, since, by_ticks)) = appends.timed.take_if(|(index, ..)| *index <= matched) {
                // The ticks limit the effect of a wall clock that jumps.
                appends.last_time = Duration::from_nanos(now.nanos_since(since)).min(clock - by_ticks + heartbeat);
            }
            if matched < replica.last_index() {
                appends.timed.get_or_insert((replica.last_index(), now, clock));
            }
        }
    }

    /// Advances the time by a tick of this length.
    pub fn tick(&mut self, replica: &Replica, passed: Duration, notices: &mut Vec<Notice>) {
        let room_wait = self.clock - self.lacks_room_since.unwrap_or(self.clock);
        self.disk_wait = std::mem::take(&mut self.observed.sync_age).max(room_wait);
        self.clock += passed;

        let period = self.clock - self.sampled_at;
        if period >= self.timing.sample_period() {
            self.sampled_at = self.clock;
            self.update_members(replica);
            self.take_samples(period);
            self.delays = self.collect(replica);
            self.update_verdicts(period, notices);
        }
    }

    fn update_members(&mut self, replica: &Replica) {
        let oldest = self.clock.saturating_sub(self.timing.patience());
        self.reports.retain(|member, (_, at)| *at >= oldest && replica.knows(member.get()));
        self.probes.retain(|member, _| replica.knows(member.get()));

        let mut earlier = std::mem::take(&mut self.appends);
        let unreported = replica.answering_followers().filter(|member| !self.reports.contains_key(member));
        self.appends = unreported.map(|member| (member, earlier.remove(&member).unwrap_or_default())).collect();
    }

    fn take_samples(&mut self, period: Duration) {
        self.disk.push(std::mem::take(&mut self.observed.last_sync).max(self.disk_wait));

        // No samples are taken during a pause, so the next one makes up for them. The others see the pause in several round trips.
        let late = std::mem::take(&mut self.loop_delay);
        self.processor.push(late);
        if late >= 2 * self.timing.sample_period() {
            self.processor.push(late - self.timing.sample_period());
        }

        for probes in self.probes.values_mut() {
            // The first silent period doesn't count, because it may have had no probe.
            probes.round_trips.push(probes.longest.unwrap_or(probes.silence));
            probes.silence = probes.longest.take().map_or(probes.silence + period, |_| Duration::ZERO);
        }

        for appends in self.appends.values_mut() {
            let age = appends.timed.map(|(_, since, by_ticks)| {
                Duration::from_nanos(self.observed.now.nanos_since(since)).min(self.clock - by_ticks)
            });
            appends.times.push(appends.last_time.max(age.unwrap_or_default()));
            appends.last_time -= appends.last_time / DECAY_DIVISOR;
        }
    }

    fn collect(&self, replica: &Replica) -> Delays {
        let reported = self.reports.iter().map(|(member, (report, _))| (*member, report.measurements.clone()));
        let estimated = self.appends.iter().map(|(member, appends)| {
            let round_trip = self.probes.get(member).map(|probes| probes.round_trips.value());
            let disk = appends.times.value().max(round_trip.unwrap_or_default());
            (*member, Measurements { disk, can_lead: appends.times.count > SAMPLES / 2, ..Measurements::default() })
        });

        let mut members: BTreeMap<_, _> = reported.chain(estimated).chain([(replica.id(), self.own())]).collect();
        members.iter_mut().for_each(|(member, known)| known.can_lead &= !replica.needs_snapshot(*member));
        Delays { leader: replica.leader(), voters: replica.voters().collect(), members }
    }

    fn update_verdicts(&mut self, period: Duration, notices: &mut Vec<Notice>) {
        self.verdicts.retain(|member, _| self.delays.members.contains_key(member));

        for (&member, measurements) in &self.delays.members {
            let verdict = self.verdicts.entry(member).or_default();
            let by_cause = self.delays.by_cause(member);
            let is_stalled = by_cause.is_some() && measurements.disk >= self.timing.stall();
            let is_slow = is_stalled || self.delays.is_slow(member);
            let likely = is_slow.then(|| by_cause.map_or(Cause::Disk, |delay| delay.likely_cause()));

            let earlier = verdict.cause();
            verdict.advance(likely, period, self.timing.patience());
            if verdict.cause() != earlier {
                notices.push(match (verdict.cause(), by_cause) {
                    (None, _) => Notice::MemberRecovered { member },
                    (slow, Some(delay)) => Notice::MemberSlow(MemberDelay { slow, ..delay }),
                    (_, None) => Notice::AcknowledgesLate { member, after: measurements.disk },
                });
            }
        }
    }

    pub fn own(&self) -> Measurements {
        let round_trips = self.probes.iter().map(|(member, probes)| (*member, probes.round_trips.value()));
        Measurements {
            disk: self.disk.value(),
            processor: self.processor.value(),
            round_trips: Some(round_trips.collect()),
            can_lead: self.observed.can_lead,
        }
    }

    pub const fn delays(&self) -> &Delays {
        &self.delays
    }

    pub const fn disk_wait(&self) -> Duration {
        self.disk_wait
    }

    pub fn reports(&self) -> impl Iterator<Item = &Report> {
        self.reports.values().map(|(report, _)| report)
    }

    /// Whether a member is slow, or has only just recovered.
    pub fn is_suspect(&self, member: MemberId) -> bool {
        self.verdicts.get(&member).is_some_and(Verdict::is_suspect)
    }

    /// Whether a member is known to be a good leader.
    pub fn is_fit(&self, member: MemberId) -> bool {
        self.delays.members.get(&member).is_some_and(|known| known.can_lead) && !self.is_suspect(member)
    }

    pub fn by_cause(&self) -> impl Iterator<Item = MemberDelay> {
        let with_verdict = |(member, verdict): (&MemberId, &Verdict)| {
            Some(MemberDelay { slow: verdict.cause(), ..self.delays.by_cause(*member)? })
        };
        self.verdicts.iter().filter_map(with_verdict)
    }
}
