//! The quotas that the operator sets for a member, and its alarm NOSPACE. They aren't replicated: a member only checks the writes of
//! its own clients (`node/admission.rs`), so different quotas never lead to different states.

/// The alarm ends below this percentage of the quota, so that alternating writes and deletions at the limit don't change the alarm
/// with each request.
pub const CLEAR_PERCENT: u64 = 95;

/// A limit for [`Mvcc::prefix_bytes`](crate::v3::Mvcc::prefix_bytes).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PrefixQuota {
    pub prefix: String,
    pub bytes: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Quotas {
    /// The limit for [`Node::quota_bytes`](crate::node::Node::quota_bytes).
    pub state_bytes: u64,
    /// The limit for the writes in progress. A single write may exceed it.
    pub pending_bytes: u64,
    pub prefixes: Vec<PrefixQuota>,
}

impl Default for Quotas {
    fn default() -> Self {
        Self { state_bytes: u64::MAX, pending_bytes: u64::MAX, prefixes: Vec::new() }
    }
}

/// Whether the state has exceeded its quota.
#[derive(Debug, Default)]
pub(crate) struct QuotaAlarm {
    is_on: bool,
    /// [`Alarms::disarm_count`](super::alarms::Alarms::disarm_count) at the last update.
    disarm_count: u64,
}

impl QuotaAlarm {
    pub(crate) const fn is_on(&self) -> bool {
        self.is_on
    }

    /// As in etcd, `alarm disarm` ends the alarm at any size within the quota.
    pub(crate) fn update(&mut self, used_bytes: u64, quota_bytes: u64, disarm_count: u64) {
        let is_disarmed = std::mem::replace(&mut self.disarm_count, disarm_count) < disarm_count;
        let is_near = u128::from(used_bytes) * 100 >= u128::from(quota_bytes) * u128::from(CLEAR_PERCENT);
        self.is_on = used_bytes > quota_bytes || self.is_on && is_near && !is_disarmed;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The alarm after each turn, which has a size and a number of disarms.
    fn alarms<const N: usize>(quota_bytes: u64, turns: [(u64, u64); N]) -> [bool; N] {
        let mut alarm = QuotaAlarm::default();
        turns.map(|(used_bytes, disarm_count)| {
            alarm.update(used_bytes, quota_bytes, disarm_count);
            alarm.is_on()
        })
    }

    #[test]
    fn the_alarm_is_cleared_below_a_lower_limit() {
        let turns = [1000, 1001, 2000, 1000, 951, 950, 949, 1000].map(|bytes| (bytes, 0));
        assert_eq!(alarms(1000, turns), [false, true, true, true, true, true, false, false]);
    }

    #[test]
    fn disarming_clears_the_alarm_within_the_quota() {
        assert_eq!(alarms(1000, [(1001, 0), (1001, 1), (990, 1), (990, 2)]), [true, true, true, false]);
    }

    #[test]
    fn the_largest_quota_does_not_overflow() {
        assert_eq!(alarms(u64::MAX, [(u64::MAX, 0)]), [false]);
    }
}
