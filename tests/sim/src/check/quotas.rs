//! Checks the decisions of one process about its quotas:
//!
//! 1. The alarm NOSPACE is on above the quota, unless it waits for an automatic compaction. It ends below 95 % of the quota, or within the quota on a disarm.
//! 2. A write that adds data is refused exactly while the alarm is on, or if it would take a prefix beyond its quota.
//! 3. No quota refuses a write that adds nothing.
//! 4. Of the writes in progress since [`QuotaChecker::loses_track`], at most one may exceed a quota together with those before it.

use super::CheckResult;

/// What a write means for one quota.
#[derive(Clone, Copy, Debug)]
pub struct Demand {
    pub quota: u64,
    pub used: u64,
    /// The write needs at least this much.
    pub growth: u64,
}

impl Demand {
    const fn exceeds_after(self, earlier_growth: u64) -> bool {
        self.growth > 0 && self.used + earlier_growth + self.growth > self.quota
    }
}

#[derive(Clone, Debug)]
pub struct Demands {
    pub state: Demand,
    pub prefixes: Vec<Demand>,
}

impl Demands {
    fn all(&self) -> impl Iterator<Item = Demand> {
        [self.state].into_iter().chain(self.prefixes.iter().copied())
    }
}

struct WriteInProgress<Id> {
    id: Id,
    /// In the order of [`Demands::all`].
    growth: Vec<u64>,
    may_exceed: bool,
}

pub struct QuotaChecker<Id> {
    has_alarm: bool,
    disarms: u64,
    in_progress: Vec<WriteInProgress<Id>>,
}

impl<Id> Default for QuotaChecker<Id> {
    fn default() -> Self {
        Self { has_alarm: false, disarms: 0, in_progress: Vec::new() }
    }
}

impl<Id> QuotaChecker<Id> {
    /// Check 1, after a turn. `disarms` counts the requests that the process has applied.
    pub fn alarm_is(&mut self, is_on: bool, used: u64, quota: u64, disarms: u64) -> CheckResult {
        let is_disarmed = disarms > self.disarms;
        let stays = self.has_alarm && !is_disarmed && used as f64 >= 0.95 * quota as f64;
        self.has_alarm = is_on;
        self.disarms = disarms;

        if is_on == (used > quota || stays) {
            return Ok(());
        }
        Err(format!("the alarm NOSPACE is {} at {used} of {quota} bytes", if is_on { "on" } else { "off" }))
    }

    pub const fn has_alarm(&self) -> bool {
        self.has_alarm
    }

    /// Checks 2 and 4.
    pub fn accepts(&mut self, id: Id, demands: &Demands) -> CheckResult {
        if self.has_alarm && demands.state.growth > 0 {
            return Err(format!("a write is accepted during the alarm NOSPACE: {:?}", demands.state));
        }
        if let Some(prefix) = demands.prefixes.iter().find(|prefix| prefix.exceeds_after(0)) {
            return Err(format!("a write is accepted although its prefix is full: {prefix:?}"));
        }

        let earlier_growth = |position: usize| self.in_progress.iter().map(|write| write.growth[position]).sum();
        let may_exceed = demands.all().enumerate().any(|(position, it)| it.exceeds_after(earlier_growth(position)));
        if may_exceed && self.in_progress.iter().any(|write| write.may_exceed) {
            return Err(format!("a second write in progress may exceed a quota: {demands:?}"));
        }

        let growth = demands.all().map(|demand| demand.growth).collect();
        self.in_progress.push(WriteInProgress { id, growth, may_exceed });
        Ok(())
    }

    /// Checks 2 and 3. A full memory causes the same error.
    pub fn refuses_for_state(&self, state: Demand, has_other_reason: bool) -> CheckResult {
        let has_reason = state.growth > 0 && (self.has_alarm || has_other_reason);
        if has_reason { Ok(()) } else { Err(format!("the quota refuses a write without a reason: {state:?}")) }
    }

    /// Checks 2 and 3.
    pub fn refuses_for_prefix(&self, prefix: Demand) -> CheckResult {
        if prefix.exceeds_after(0) { Ok(()) } else { Err(format!("a prefix refuses a write that fits: {prefix:?}")) }
    }

    /// Reports a snapshot from the leader, which may contain the writes in progress, or the end of a term in which lost writes weren't
    /// repeated.
    pub fn loses_track(&mut self) {
        self.in_progress.iter_mut().for_each(|write| write.may_exceed = false);
    }

    /// Forgets the writes that are no longer in progress.
    pub fn retain_writes(&mut self, is_in_progress: impl Fn(&Id) -> bool) {
        self.in_progress.retain(|write| is_in_progress(&write.id));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn demand(used: u64, growth: u64) -> Demand {
        Demand { quota: 100, used, growth }
    }

    fn of_state(used: u64, growth: u64) -> Demands {
        Demands { state: demand(used, growth), prefixes: Vec::new() }
    }

    fn with_alarm() -> QuotaChecker<u8> {
        let mut checker = QuotaChecker::default();
        checker.alarm_is(true, 101, 100, 0).unwrap();
        checker
    }

    #[test]
    fn the_alarm_begins_above_the_quota_and_ends_with_room_or_a_disarm() {
        assert!(QuotaChecker::<u8>::default().alarm_is(true, 100, 100, 0).is_err());
        for (is_on, used, disarms) in [(true, 101, 1), (true, 96, 0), (false, 96, 1), (false, 94, 0)] {
            assert_eq!(with_alarm().alarm_is(is_on, used, 100, disarms), Ok(()));
            assert!(with_alarm().alarm_is(!is_on, used, 100, disarms).is_err());
        }
    }

    #[test]
    fn the_alarm_refuses_exactly_the_writes_that_add_data() {
        assert!(with_alarm().accepts(0, &of_state(101, 1)).is_err());
        assert!(with_alarm().accepts(0, &of_state(101, 0)).is_ok());
        assert!(with_alarm().refuses_for_state(demand(101, 1), false).is_ok());
        assert!(with_alarm().refuses_for_state(demand(101, 0), true).is_err());
        assert!(QuotaChecker::<u8>::default().refuses_for_state(demand(100, 1), false).is_err());
    }

    #[test]
    fn a_prefix_refuses_exactly_the_writes_that_do_not_fit() {
        for (prefix, fits) in [(demand(90, 10), true), (demand(90, 11), false), (demand(200, 0), true)] {
            let mut checker = QuotaChecker::default();
            assert_eq!(checker.refuses_for_prefix(prefix).is_ok(), !fits);
            assert_eq!(checker.accepts(0, &Demands { prefixes: vec![prefix], ..of_state(0, 1) }).is_ok(), fits);
        }
    }

    #[test]
    fn only_one_write_in_progress_may_exceed_the_quota() {
        let mut checker = QuotaChecker::default();
        checker.accepts(0, &of_state(50, 40)).unwrap();
        checker.accepts(1, &of_state(50, 40)).unwrap();
        assert!(checker.accepts(2, &of_state(50, 40)).is_err());

        checker.retain_writes(|id| *id != 1);
        assert!(checker.accepts(2, &of_state(50, 40)).is_ok());
    }
}
