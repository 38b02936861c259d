//! Automatic compaction of the v3 key space: `--auto-compaction-mode` and `--auto-compaction-retention`.
//!
//! In periodic mode, all members record which revision was the newest at which time. The leader proposes the
//! compactions.

use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use glommio::timer::Timer;
use ringd_storage::ids::Revision;
use ringd_storage::payload::AlarmKind;
use ringd_storage::payload::command::Command;
use ringd_storage::payload::v3::Write;
use ringd_storage::payload::v3_auth::By;

use super::driver::{LocalMember, NO_CLIENT};
use crate::config::v3::AutoCompaction;
use crate::core::disk::log_manager::{Admission, SizeChange};
use crate::core::v3::auth::ROOT;
use crate::history::audit::own_client;
use crate::shell::host::clock;

/// Upper bound for the size of a compaction in the log.
const WRITE_BYTES: usize = 64;
/// Longest interval between compactions in periodic mode, as in etcd.
const INTERVAL_MAX: Duration = Duration::from_secs(3600);
/// Number of checks per interval. Each check records the newest revision, and a compaction uses one of these revisions.
const CHECKS: u32 = 10;
/// Interval between checks in revision mode, as in etcd.
const REVISION_CHECK_INTERVAL: Duration = Duration::from_secs(300);
/// Minimum time between checks.
const CHECK_MIN: Duration = Duration::from_millis(10);

struct Schedule {
    keep: AutoCompaction,
    /// The newest revision at the time of each check, oldest first.
    samples: VecDeque<(Duration, Revision)>,
    /// When a due compaction was last proposed, or skipped because it was unnecessary or this member may not propose
    /// it.
    last: Duration,
}

impl Schedule {
    const fn new(keep: AutoCompaction) -> Self {
        Self { keep, samples: VecDeque::new(), last: Duration::ZERO }
    }

    /// Time between two checks.
    fn pause(&self) -> Duration {
        match self.keep {
            AutoCompaction::Time(time) => (time.min(INTERVAL_MAX) / CHECKS).max(CHECK_MIN),
            AutoCompaction::Revisions(_) => REVISION_CHECK_INTERVAL,
        }
    }

    /// The revision to compact, if a compaction is due. It remains due until the caller sets `last`.
    fn check(&mut self, now: Duration, newest: Revision) -> Option<Revision> {
        let time = match self.keep {
            AutoCompaction::Time(time) => time,
            AutoCompaction::Revisions(count) => return newest.get().checked_sub(count).map(Revision::new),
        };
        self.samples.push_back((now, newest));
        let is_old = |sample: &(Duration, Revision)| sample.0.saturating_add(time) <= now;
        while self.samples.get(1).is_some_and(is_old) {
            self.samples.pop_front();
        }
        let due = self.samples.front().copied().filter(is_old)?.1;
        (now >= self.last + time.min(INTERVAL_MAX)).then_some(due)
    }
}

/// Runs automatic compaction forever. All members record revisions, so that a new leader can continue.
pub async fn run(member: Rc<LocalMember>, keep: AutoCompaction) {
    let (begun, mut schedule) = (clock::monotonic(), Schedule::new(keep));
    loop {
        Timer::new(schedule.pause()).await;
        let (newest, may_propose, compacted, auth) = {
            let node = member.node.borrow();
            // During a CORRUPT alarm, the history is kept for the analysis.
            let may_propose = node.is_leader() && !node.alarms().is_on(AlarmKind::Corrupt);
            let auth = node.mvcc().auth();
            let auth = auth.is_enabled().then(|| auth.revision());
            (node.mvcc().revision(), may_propose, node.mvcc().compacted(), auth)
        };

        let now = begun.elapsed();
        let Some(due) = schedule.check(now, newest) else { continue };

        if may_propose && due > compacted {
            if member.disk.admit(WRITE_BYTES, SizeChange::Shrinks) != Admission::Yes {
                // The next check tries again.
                continue;
            }
            tracing::info!("auto-compaction at revision {due}");
            let write = Write::Compact { revision: due.get().cast_signed() };
            // With auth enabled, commands need a user.
            let command = match auth {
                Some(revision) => Command::V3By { by: By { user: ROOT, revision }, write },
                None => Command::V3(write),
            };
            member.propose(NO_CLIENT, command, own_client("auto-compaction"), clock::now());
        }
        schedule.last = now;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn revisions_are_compacted_after_the_configured_time() {
        let mut schedule = Schedule::new(AutoCompaction::Time(Duration::from_secs(100)));
        assert_eq!(schedule.pause(), Duration::from_secs(10));
        let mut due = Vec::new();
        for check in 1..=40 {
            let now = Duration::from_secs(10 * check);
            if let Some(revision) = schedule.check(now, Revision::new(check)) {
                due.push((check, revision.get()));
                // There is no room for the proposal at the first attempt.
                if check != 11 {
                    schedule.last = now;
                }
            }
        }
        assert_eq!(due, [(11, 1), (12, 2), (22, 12), (32, 22)]);
        assert!(schedule.samples.len() <= 11);
        let mut days = Schedule::new(AutoCompaction::Time(Duration::from_secs(3 * 86400)));
        let due = (1..=1000).filter(|check| {
            let now = days.pause() * *check;
            let is_due = days.check(now, Revision::new(1)).is_some();
            if is_due {
                days.last = now;
            }
            is_due
        });
        assert_eq!(due.take(3).collect::<Vec<_>>(), [721, 731, 741], "once an hour after three days");
    }

    #[test]
    fn an_unlimited_retention_time_compacts_nothing() {
        let mut schedule = Schedule::new(AutoCompaction::Time(Duration::MAX));
        for hours in 0..100 {
            assert_eq!(schedule.check(INTERVAL_MAX * hours, Revision::new(1)), None);
        }
    }

    #[test]
    fn the_configured_number_of_revisions_is_kept() {
        let mut schedule = Schedule::new(AutoCompaction::Revisions(100));
        assert_eq!(schedule.check(Duration::ZERO, Revision::new(99)), None);
        assert_eq!(schedule.check(Duration::ZERO, Revision::new(150)), Some(Revision::new(50)));
    }
}
