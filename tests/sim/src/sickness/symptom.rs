//! The ways in which a host is slow.

use std::collections::BTreeMap;

use ringd_core::raft::delays::Cause;

use crate::events::{HostId, MILLI, Nanos, SECOND};
use crate::rng::Rng;
use crate::simulation::Simulation;

/// The shortest time after which TCP repeats a packet.
const RETRANSMISSION_TIME: Nanos = 200 * MILLI;
/// A control group gets new processor time at this interval.
const STEPS_PER_PERIOD: u64 = 100 * MILLI / super::STEP;
const STEPS_PER_STALL: u64 = 4 * SECOND / super::STEP;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Symptom {
    /// Each step of a sync takes this much longer.
    Syncs(Nanos),
    /// The same for each job on the files of the log.
    FileJobs(Nanos),
    /// The same for each message from or to the host.
    Delay(Nanos),
    /// Each stream from or to the host carries this many bytes per second.
    Bandwidth(u64),
    /// So many messages in a million need a retransmission, which holds up their stream.
    Loss(u32),
    /// The process doesn't run for this part of each period.
    Pauses(Nanos),
    /// The same every few seconds, so that the host seems healthy in between.
    Stalls(Nanos),
}

impl Symptom {
    pub(super) const fn cause(self) -> Cause {
        match self {
            Self::Syncs(_) | Self::FileJobs(_) => Cause::Disk,
            Self::Delay(_) | Self::Bandwidth(_) | Self::Loss(_) => Cause::Link,
            Self::Pauses(_) | Self::Stalls(_) => Cause::Processor,
        }
    }
}

/// A symptom, and the hosts that have it now.
pub(crate) struct Illness {
    symptom: Symptom,
    hosts: Vec<HostId>,
    /// Nothing is delayed beyond this time.
    end: Nanos,
    /// When each narrow stream has sent its last message.
    busy_until: BTreeMap<(HostId, HostId), Nanos>,
    rng: Rng,
}

impl Illness {
    pub(super) fn new(seed: u64, symptom: Symptom, end: Nanos) -> Self {
        Self { symptom, end, hosts: Vec::new(), busy_until: BTreeMap::new(), rng: Rng::new(seed, 60_002) }
    }
}

impl Simulation {
    /// Gives the symptom to these hosts for the step with this number.
    pub(super) fn infect(&mut self, hosts: Vec<HostId>, step: u64) {
        self.note_disturbance();
        let illness = self.sickness.illness.as_mut().expect("the symptom has begun");
        illness.hosts = hosts;

        let (duration, period, offset) = match illness.symptom {
            Symptom::Pauses(duration) => (duration, STEPS_PER_PERIOD, 0),
            Symptom::Stalls(duration) => (duration, STEPS_PER_STALL, STEPS_PER_STALL / 2),
            _ => return,
        };
        for &host in illness.hosts.iter().filter(|host| (step + u64::from(**host)) % period == offset) {
            let paused_until = &mut self.host_faults[usize::from(host)].paused_until;
            *paused_until = (self.now + duration).max(*paused_until);
        }
    }

    pub(crate) fn symptom_of(&self, host: HostId) -> Option<Symptom> {
        let illness = self.sickness.illness.as_ref().filter(|illness| illness.hosts.contains(&host))?;
        let left = illness.end - self.now;
        Some(match illness.symptom {
            Symptom::Syncs(delay) => Symptom::Syncs(delay.min(left)),
            Symptom::FileJobs(delay) => Symptom::FileJobs(delay.min(left)),
            other => other,
        })
    }

    /// The time that a symptom adds to a packet that waits behind no other.
    pub(crate) fn packet_delay(&mut self, from: HostId, to: HostId) -> Nanos {
        match self.symptom_of(from).or(self.symptom_of(to)).zip(self.sickness.illness.as_mut()) {
            Some((Symptom::Delay(delay), _)) => delay,
            Some((Symptom::Loss(ppm), illness)) => RETRANSMISSION_TIME * u64::from(illness.rng.chance(ppm)),
            _ => 0,
        }
    }

    /// The time that a symptom adds to a message of this size.
    pub(crate) fn message_delay(&mut self, from: HostId, to: HostId, bytes: u64) -> Nanos {
        match self.symptom_of(from).or(self.symptom_of(to)).zip(self.sickness.illness.as_mut()) {
            Some((Symptom::Bandwidth(rate), illness)) => {
                let busy_until = illness.busy_until.entry((from, to)).or_default();
                *busy_until = self.now.max(*busy_until) + bytes * SECOND / rate;
                illness.end.min(*busy_until) - self.now
            }
            _ => self.packet_delay(from, to),
        }
    }
}
