//! The plan for given ledgers and needs. All sizes are in MiB.

use ringd_storage::io::medium::DiskSize;

use super::*;
use crate::disk::ledger::FileKind::{Copies, Deleting, History, Index, KeptChanges, Log, Replaced, Snapshots, Waiting};
use crate::disk::ledger::LedgerFile;

const MIB: u64 = 1 << 20;

/// A member with segments of 64 MiB, a log of 128 MiB, and a state of 100 MiB, on one disk.
#[derive(Clone, Copy, Debug, Default)]
struct Case {
    size: u64,
    free: u64,
    is_memory: bool,
    /// Further files.
    files: &'static [(FileKind, u64)],
    /// Further segments that only a follower needs.
    followers: u64,
    pressure: Pressure,
}

fn disk(size: u64, free: u64) -> Case {
    Case { size, free, ..Case::default() }
}

impl Case {
    const fn with(self, files: &'static [(FileKind, u64)]) -> Self {
        Self { files, ..self }
    }

    const fn behind(self, followers: u64) -> Self {
        Self { followers, ..self }
    }

    const fn under(self, pressure: Pressure) -> Self {
        Self { pressure, ..self }
    }

    fn ledger(self, is_shared: bool) -> Ledger {
        let file = |&(kind, mib): &(FileKind, u64)| {
            let place = if matches!(kind, Log | History | Waiting) { Place::Log } else { Place::Snapshots };
            LedgerFile { kind, place, path: String::new(), bytes: mib * MIB }
        };
        let files = [(Log, 128 + self.followers), (Snapshots, 100)].iter().chain(self.files).map(file).collect();

        let mut disk = Disk::default();
        (disk.size, disk.free) = (DiskSize { bytes: self.size * MIB, is_memory: self.is_memory }, self.free * MIB);
        Ledger::new(files, [disk; 2], is_shared)
    }

    fn needs(self) -> Needs {
        let size = HistorySize { segments: self.ledger(true).bytes(History), snapshots: 0 };
        Needs {
            segment_bytes: 64 * MIB,
            state_bytes: 100 * MIB,
            pressure: [self.pressure, Pressure::None],
            log: LogNeeds { follower_bytes: self.followers * MIB, has_spare: true, ..LogNeeds::default() },
            history: HistoryNeeds { is_wanted: true, size, ..HistoryNeeds::default() },
            ..Needs::default()
        }
    }

    fn plan(self) -> Plan {
        plan(&self.ledger(true), &self.needs())
    }
}

#[test]
fn files_give_way_in_their_order() {
    let remove = |kind, place, mib| Some(Job::Remove(kind, place, mib * MIB));
    let drop_follower = |lacks_space| Some(Job::DropFollower { lacks_space });
    let (small, large) = (disk(2000, 100), disk(100_000, 90_000));

    for (case, job) in [
        (large.with(&[(KeptChanges, 10), (Index, 10), (History, 900), (Waiting, 900)]).behind(900), None),
        (large.with(&[(Replaced, 900), (History, 900)]), None),
        // The disk is nearly full.
        (small.with(&[(Replaced, 10), (KeptChanges, 10), (History, 64)]), remove(Replaced, Place::Log, 0)),
        (
            small.with(&[(KeptChanges, 10), (Index, 10), (History, 64), (Waiting, 900)]),
            remove(KeptChanges, Place::Snapshots, 0),
        ),
        (small.with(&[(Index, 10), (History, 64), (Waiting, 900)]), remove(Index, Place::Snapshots, 0)),
        (small.with(&[(History, 64), (Waiting, 900)]).behind(500), Some(Job::UpdateHistory)),
        (small.with(&[(Waiting, 900)]).behind(500), remove(Waiting, Place::Log, 772)),
        (small.behind(500), drop_follower(true)),
        (small.with(&[(Waiting, 128)]).behind(128), None),
        (small.with(&[(Copies, 1500)]), None),
        // Each kind has a limit of its own.
        (large.with(&[(History, 40_000)]), Some(Job::UpdateHistory)),
        (large.with(&[(Waiting, 3000)]), remove(Waiting, Place::Log, 2048)),
        (large.behind(1500), drop_follower(false)),
        // A quota lets files fail although the disk has space.
        (large.with(&[(History, 64), (Waiting, 900)]).under(Pressure::DidNotFit), Some(Job::UpdateHistory)),
        (large.with(&[(Waiting, 900)]).behind(500).under(Pressure::DidNotFit), remove(Waiting, Place::Log, 450)),
        (large.with(&[(Waiting, 128)]).behind(128).under(Pressure::DidNotFit), None),
        (large.with(&[(Waiting, 128)]).behind(128).under(Pressure::Blocked), remove(Waiting, Place::Log, 64)),
        (large.behind(128).under(Pressure::Blocked), drop_follower(true)),
    ] {
        let plan = case.plan();
        assert_eq!((plan.job, plan.frees_space), (job, job.is_some()), "{case:?}");
    }
}

#[test]
fn the_history_leaves_space_for_writes_and_for_other_programs() {
    for (case, mib, is_crowded) in [
        (disk(10_000, 8000), 2000, false),
        (disk(10_000, 6000).with(&[(History, 2000)]), 2000, false),
        (disk(10_000, 8000).with(&[(Index, 400)]), 1700, false),
        (disk(1_000_000, 900_000), 65_536, false),
        (disk(10_000, 2200), 200, false),
        (disk(10_000, 1900), 96, true),
        (disk(1000, 700), 44, false),
        (disk(1000, 600), 0, false),
        (disk(400, 150), 0, true),
        (Case { is_memory: true, ..disk(10_000, 8000) }, 96, false),
    ] {
        let plan = case.plan();
        assert_eq!((plan.history.total / MIB, plan.is_crowded), (mib, is_crowded), "{case:?}");
        assert!(!(plan.is_crowded && plan.is_roomy), "each job would repeat the warning: {case:?}");

        let without_history = Needs { history: HistoryNeeds::default(), ..case.needs() };
        assert!(!super::plan(&case.ledger(true), &without_history).is_crowded, "{case:?}");
    }
}

#[test]
fn the_state_may_take_the_space_of_all_files_but_the_copies() {
    let limit = |case: Case| case.plan().state_bytes_max;
    let usual = limit(disk(2000, 1500));
    for files in [
        &[(History, 900)],
        &[(Replaced, 900)],
        &[(KeptChanges, 900)],
        &[(Index, 900)],
        &[(Waiting, 900)],
        &[(Deleting, 900)],
    ] {
        assert_eq!(limit(disk(2000, 600).with(files)), usual, "{files:?}");
    }
    assert_eq!(limit(disk(2000, 600).with(&[(Copies, 900)])), usual - 300 * MIB);
}

#[test]
fn a_shortage_on_one_disk_takes_nothing_from_the_other() {
    let case = disk(100_000, 90_000).with(&[(Index, 10), (Waiting, 900)]).under(Pressure::Blocked);
    assert_eq!(plan(&case.ledger(false), &case.needs()).job, Some(Job::Remove(Waiting, Place::Log, 450 * MIB)));
}

#[test]
fn nothing_waits_for_files_that_cannot_be_removed() {
    let case = disk(2000, 100).with(&[(Waiting, 900)]);
    let plan = plan(&case.ledger(true), &Needs { has_failed: true, ..case.needs() });
    assert_eq!((plan.job, plan.can_give_way), (None, false));
}

/// A leader with a state of 1,200 MiB on a disk of the documented size. `files` are all of its files.
fn catch_up(files: &[(FileKind, u64)], followers: u64, snapshots: SnapshotNeeds) -> Plan {
    const SIZE: u64 = 3 * 1200 + 256;
    let file =
        |&(kind, mib): &(FileKind, u64)| LedgerFile { kind, place: Place::Log, path: String::new(), bytes: mib * MIB };
    let mut disk = Disk::default();
    disk.size = DiskSize { bytes: SIZE * MIB, is_memory: false };
    disk.free = (SIZE - files.iter().map(|(_, mib)| mib).sum::<u64>()) * MIB;

    let log = LogNeeds {
        follower_bytes: followers * MIB,
        wants_spare: true,
        has_applied_segments: true,
        ..LogNeeds::default()
    };
    let needs = Needs { segment_bytes: 64 * MIB, state_bytes: 1200 * MIB, log, snapshots, ..Needs::default() };
    plan(&Ledger::new(files.iter().map(file).collect(), [disk; 2], true), &needs)
}

#[test]
fn a_snapshot_waits_for_a_transfer_while_it_would_still_fit_later() {
    let sent = SnapshotNeeds { is_sent: true, ..SnapshotNeeds::default() };
    assert!(catch_up(&[(Snapshots, 1200), (Log, 1000)], 0, sent).defers_snapshot);
    assert!(!catch_up(&[(Snapshots, 1200), (Log, 1000)], 0, SnapshotNeeds::default()).defers_snapshot);
    assert!(!catch_up(&[(Snapshots, 1200), (Log, 1100)], 0, sent).defers_snapshot);

    // The transfer keeps a replaced snapshot, which is freed if the follower is dropped.
    let plan = catch_up(&[(Snapshots, 1200), (Deleting, 1200), (Log, 1200)], 1000, sent);
    assert_eq!((plan.defers_snapshot, plan.frees_space), (true, false));
    assert!(catch_up(&[(Snapshots, 1200), (Deleting, 1200), (Log, 1400)], 1000, sent).frees_space);
}

#[test]
fn a_full_snapshot_takes_no_space_from_a_follower_that_catches_up() {
    let full = SnapshotNeeds { is_in_progress: true, replaced_bytes: Some(1200 * MIB), ..SnapshotNeeds::default() };
    let spare = |mib| Some(Job::CreateSpare { leave_bytes: mib * MIB });
    for written in [0, 600, 1200] {
        assert_eq!(catch_up(&[(Snapshots, 1200 + written), (Log, 1200)], 1000, full).job, spare(64), "{written}");
    }
    assert_eq!(
        catch_up(&[(Snapshots, 1200), (Deleting, 900), (Log, 1200)], 1000, SnapshotNeeds::default()).job,
        spare(364)
    );

    // The rest of the snapshot still comes first.
    assert_eq!(catch_up(&[(Snapshots, 1800), (Log, 1400)], 0, full).job, spare(664));
    assert_eq!(
        catch_up(&[(Snapshots, 1800), (Log, 1400)], 1000, full).job,
        Some(Job::DropFollower { lacks_space: true })
    );
}
