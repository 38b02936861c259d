//! How slow each member is, and who should therefore lead. These are pure functions of the numbers that `meter.rs` collects.
//!
//! A member's *delay* is the time that a write would take if that member led: its own sync, or the round trips and syncs of the
//! fastest quorum, whichever takes longer.

use std::collections::BTreeMap;
use std::time::Duration;

use ringd_storage::ids::MemberId;
use serde::{Deserialize, Serialize};

pub(crate) mod meter;
pub(crate) mod probation;
pub mod report;
pub(crate) mod succession;
mod verdict;

/// A member is slow if its delay exceeds this multiple of the best one by [`MARGIN`].
const FACTOR: u32 = 3;
/// Smaller differences are noise, whatever their ratio.
const MARGIN: Duration = Duration::from_millis(10);
/// A sync or a round trip waits for the event loop up to this many times.
const WAITS_FOR_PROCESSOR: u32 = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    Disk,
    Link,
    Processor,
}

impl Cause {
    pub const ALL: [Self; 3] = [Self::Disk, Self::Link, Self::Processor];

    pub const fn name(self) -> &'static str {
        match self {
            Self::Disk => "disk",
            Self::Link => "link",
            Self::Processor => "processor",
        }
    }
}

/// What the operator sees of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemberDelay {
    pub member: MemberId,
    /// How long entries wait for their sync, or for room in the log.
    pub disk: Duration,
    /// The round trip to a quorum, or to a fast leader if that takes much longer.
    pub link: Duration,
    /// How late the event loop runs.
    pub processor: Duration,
    /// Set if the member has been slow for a while.
    pub slow: Option<Cause>,
}

impl MemberDelay {
    pub const fn of(&self, cause: Cause) -> Duration {
        match cause {
            Cause::Disk => self.disk,
            Cause::Link => self.link,
            Cause::Processor => self.processor,
        }
    }

    /// The lasting cause, or else that of the current numbers. The processor comes first, because a late event loop makes the disk and
    /// the links look slow, too.
    pub fn likely_cause(&self) -> Cause {
        if let Some(lasting) = self.slow {
            lasting
        } else if self.processor.saturating_mul(WAITS_FOR_PROCESSOR) > self.disk.max(self.link) {
            Cause::Processor
        } else if self.disk >= self.link {
            Cause::Disk
        } else {
            Cause::Link
        }
    }
}

/// The numbers of one member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Measurements {
    pub disk: Duration,
    pub processor: Duration,
    /// `None` for etcd and older versions, which report nothing. `disk` is then the time until they acknowledge an append.
    pub round_trips: Option<BTreeMap<MemberId, Duration>>,
    pub can_lead: bool,
}

impl Measurements {
    /// The time for storing an entry. Members whose pauses overlap don't see them in their round trips.
    fn work(&self) -> Duration {
        self.disk.max(self.processor)
    }
}

/// The highest delay that isn't slow beside this one.
const fn limit_beside(delay: Duration) -> Duration {
    delay.saturating_mul(FACTOR).saturating_add(MARGIN)
}

/// The numbers of all members that answer.
#[derive(Debug, Default)]
pub(crate) struct Delays {
    pub leader: MemberId,
    pub voters: Vec<MemberId>,
    pub members: BTreeMap<MemberId, Measurements>,
}

impl Delays {
    /// The voter that should replace `leader`, if there is one. Delays up to `accepted` count as healthy.
    pub fn successor(&self, leader: MemberId, accepted: Duration) -> Option<MemberId> {
        let (best, successor) = self.best_except(leader)?;
        (self.delay(leader)? > limit_beside(best.max(accepted))).then_some(successor)
    }

    /// Whether a member would have to hand over if it led, or gets its entries much later than the quorum.
    pub fn is_slow(&self, member: MemberId) -> bool {
        self.successor(member, Duration::ZERO).is_some() || self.slow_link_to_leader(member).is_some()
    }

    /// A follower's narrow link is only full towards the leader. The round trips of a slow leader say nothing about its followers.
    fn slow_link_to_leader(&self, member: MemberId) -> Option<Duration> {
        if self.successor(self.leader, Duration::ZERO).is_some() {
            return None;
        }

        let limit = limit_beside(self.delay(self.leader)?);
        self.round_trip(member, self.leader).filter(|round_trip| *round_trip > limit)
    }

    pub fn best_except(&self, member: MemberId) -> Option<(Duration, MemberId)> {
        let candidates = self.other_voters(member).filter(|(_, other)| other.can_lead);
        candidates.filter_map(|(id, _)| Some((self.delay(id)?, id))).min()
    }

    /// `None` if the member reaches no quorum.
    pub fn delay(&self, member: MemberId) -> Option<Duration> {
        Some(self.members.get(&member)?.work().max(self.time_for_quorum(member, Measurements::work)?))
    }

    /// `None` if the member reports nothing.
    pub fn by_cause(&self, member: MemberId) -> Option<MemberDelay> {
        let &Measurements { disk, processor, .. } =
            self.members.get(&member).filter(|own| own.round_trips.is_some())?;
        let link =
            self.time_for_quorum(member, |_| Duration::ZERO).max(self.slow_link_to_leader(member)).unwrap_or_default();
        Some(MemberDelay { member, disk, link, processor, slow: None })
    }

    /// The time until enough voters have answered a member, if each needs the time `work` for its answer.
    fn time_for_quorum(&self, member: MemberId, work: fn(&Measurements) -> Duration) -> Option<Duration> {
        let answer = |(id, other)| Some(self.round_trip(member, id)?.saturating_add(work(other)));
        let mut times: Vec<_> = self.other_voters(member).filter_map(answer).collect();
        times.extend(self.voters.contains(&member).then_some(Duration::ZERO));

        times.sort_unstable();
        times.get(self.voters.len() / 2).copied()
    }

    /// The slower of the two streams between these members. `None` if one of them is missing.
    pub fn round_trip(&self, one: MemberId, other: MemberId) -> Option<Duration> {
        match (&self.members.get(&one)?.round_trips, &self.members.get(&other)?.round_trips) {
            (Some(there), Some(back)) => Some(*there.get(&other)?.max(back.get(&one)?)),
            (Some(there), None) => Some(there.get(&other).copied().unwrap_or_default()),
            (None, _) => Some(Duration::ZERO),
        }
    }

    fn other_voters(&self, member: MemberId) -> impl Iterator<Item = (MemberId, &Measurements)> {
        self.voters.iter().filter(move |id| **id != member).filter_map(|id| Some((*id, self.members.get(id)?)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const IDS: [MemberId; 3] = [MemberId::new(1), MemberId::new(2), MemberId::new(3)];

    /// Takes milliseconds. A round trip is the sum of both members' `links`.
    fn delays(disks: [u64; 3], links: [u64; 3]) -> Delays {
        let measurements = |at: usize| Measurements {
            disk: Duration::from_millis(disks[at]),
            processor: Duration::ZERO,
            round_trips: Some((0..3).map(|to| (IDS[to], Duration::from_millis(links[at] + links[to]))).collect()),
            can_lead: true,
        };
        Delays { leader: IDS[0], voters: IDS.to_vec(), members: (0..3).map(|at| (IDS[at], measurements(at))).collect() }
    }

    fn successor(delays: &Delays) -> Option<u64> {
        delays.successor(IDS[0], Duration::ZERO).map(MemberId::get)
    }

    #[test]
    fn only_a_much_faster_voter_succeeds_the_leader() {
        for (disks, links, expected) in [
            ([16, 2, 2], [0, 0, 0], None),
            ([17, 2, 2], [0, 0, 0], Some(2)),
            ([2, 2, 2], [200, 1, 1], Some(2)),
            ([2, 2, 2], [100, 100, 100], None),
            ([400, 400, 400], [1, 1, 1], None),
            ([2, 400, 2], [1, 200, 1], None),
            // Each quorum has a slow member.
            ([400, 400, 2], [1, 1, 1], None),
        ] {
            assert_eq!(successor(&delays(disks, links)), expected, "{disks:?} {links:?}");
        }
    }

    #[test]
    fn a_successor_must_be_able_to_lead_and_to_reach_a_fast_quorum() {
        let mut delays = delays([400, 2, 2], [1, 1, 1]);
        delays.members.get_mut(&IDS[1]).unwrap().can_lead = false;
        assert_eq!(successor(&delays), Some(3));

        delays.members.get_mut(&IDS[1]).unwrap().round_trips.as_mut().unwrap().remove(&IDS[2]);
        assert_eq!(successor(&delays), None);
    }

    #[test]
    fn a_follower_is_not_slow_because_the_link_of_the_leader_is_full() {
        let slow_members = |round_trips: [u64; 2]| {
            let mut delays = delays([2, 2, 2], [1, 1, 1]);
            let measured = delays.members.get_mut(&IDS[0]).unwrap().round_trips.as_mut().unwrap();
            measured.extend(IDS[1..].iter().copied().zip(round_trips.map(Duration::from_millis)));
            IDS.map(|member| delays.is_slow(member))
        };

        assert_eq!(slow_members([2, 900]), [false, false, true]);
        assert_eq!(slow_members([200, 900]), [true, false, false]);
    }
}
