//! Tests of the history files.

use std::time::Duration;

use ringd_storage::dir::history_files::{SegmentFile, SnapshotFile, former_name};
use ringd_storage::io::medium::Access;

use super::*;

const HOUR: u64 = 3600;
const DAY: Duration = Duration::from_secs(24 * HOUR);
const DISK_BYTES: u64 = 64 * SEGMENT_BYTES;

impl LogHarness {
    fn with_history(disk_bytes: Option<u64>) -> Self {
        let member = Self::new(disk_bytes);
        Self { log: member.log.with_history(DAY), state_bytes: 100_000, ..member }
    }

    fn restart(&mut self, history: Duration) {
        let wal = recover(self.wal.clone(), &self.snapshots, self.log.wal().options()).unwrap().wal;
        let usage = Usage::measure(&self.wal, &self.snapshots).unwrap();
        let (snapshots, newest) = ((self.snapshots.clone(), self.log.keep_policy()), self.base.map(|base| base.0));
        self.log = LogManager::new(wal, snapshots, newest, usage).with_history(history);
        self.wait(0);
    }

    fn wait(&mut self, hours: u64) {
        self.now = self.now.plus_seconds(hours * HOUR);
        self.log.set_time(self.now);
        self.turn(None);
        self.work();
    }

    /// Writes about a segment and a snapshot per hour.
    fn write_for(&mut self, hours: u64) {
        for _ in 0..hours {
            assert!((0..5).all(|_| self.write(48_000, SizeChange::Grows)), "{:?}", self.log);
            self.log.snapshot_begins();
            self.save();
            self.wait(1);
        }
    }

    fn history_files(&self) -> Vec<String> {
        let names = [&self.wal, &self.snapshots].into_iter().flat_map(|medium| medium.list().unwrap());
        names.filter(|name| former_name(name).is_some()).collect()
    }

    /// The age of the oldest complete snapshot that the segments continue.
    fn history_hours(&self) -> u64 {
        let segments = SegmentFile::list(&self.wal).unwrap();
        assert!(segments.windows(2).all(|pair| pair[0].seq.next() == pair[1].seq), "{segments:?}");

        let files = SnapshotFile::list(&self.snapshots, &[]).unwrap();
        let metas: Vec<_> = files.into_iter().map(|file| file.meta.unwrap()).collect();
        assert!(metas.iter().filter_map(|meta| meta.base).all(|base| metas.iter().any(|meta| meta.marker == base)));

        let oldest = metas.iter().find(|meta| meta.marker.index.next() >= segments[0].first).unwrap();
        Duration::from_nanos(self.now.nanos_since(oldest.created)).as_secs() / HOUR
    }
}

#[test]
fn the_history_lasts_for_its_time_and_expires_without_writes() {
    let mut member = LogHarness::with_history(None);
    member.write_for(30);
    for _ in 0..30 {
        member.write_for(1);
        assert!((24..30).contains(&member.history_hours()), "{}", member.history_hours());
        assert!(member.log.wal().has_used_spare(), "expired segments are recycled");
    }

    member.restart(DAY);
    assert!(member.history_hours() >= 24 && member.log.history_bytes() > 0);

    member.wait(24);
    assert_eq!((member.history_files(), member.log.history_bytes()), (Vec::new(), 0));
}

#[test]
fn large_snapshots_are_thinned() {
    let mut member = LogHarness { state_bytes: 600_000, ..LogHarness::with_history(None) };
    member.write_for(50);

    let files = SnapshotFile::list(&member.snapshots, &[]).unwrap();
    let bytes: u64 = files.iter().filter(|file| file.is_history).map(|file| file.bytes).sum();
    assert!(bytes < member.log.history_bytes() / 2, "{files:?}");
    assert!(member.history_hours() >= 24);
}

#[test]
fn the_history_stays_within_its_share_of_the_disk() {
    let mut member = LogHarness::with_history(Some(DISK_BYTES));
    member.write_for(20);
    for _ in 0..20 {
        member.write_for(1);
        assert!((DISK_BYTES / 8..DISK_BYTES / 4).contains(&member.log.history_bytes()), "{:?}", member.log);
        assert!(member.history_hours() >= 6, "{}", member.history_hours());
    }
}

#[test]
fn the_history_gives_way_when_another_program_fills_the_disk() {
    for is_noticed in [false, true] {
        let mut member = LogHarness::with_history(Some(DISK_BYTES));
        member.write_for(12);
        let before = member.log.history_bytes();

        member.wal.set_capacity(Some(DISK_BYTES - member.wal.free_bytes().unwrap()));
        if is_noticed {
            member.log.check_disk();
            member.work();
            assert!((1..=before / 4).contains(&member.log.history_bytes()), "{:?}", member.log);
        }

        member.write_for(10);
        assert_eq!(member.notices, []);
    }
}

#[test]
fn the_history_gives_way_to_a_growing_state() {
    let mut member = LogHarness::with_history(Some(DISK_BYTES));
    member.write_for(12);
    while (member.state_bytes as u64) < DISK_BYTES / 4 {
        member.state_bytes += 240_000;
        member.write_for(1);
    }
    assert!(member.history_files().is_empty() && member.notices.is_empty() && !member.has_failed, "{:?}", member.log);
}

#[test]
fn the_history_gives_way_to_a_waiting_sync_and_a_snapshot_from_the_leader() {
    let shortages: [fn(&mut LogManager<MemoryMedium>); 3] =
        [LogManager::make_room, |log| log.set_block_shortage(Some(String::new())), |log| log.set_mirror_shortage(true)];
    for report in shortages {
        let mut member = LogHarness::with_history(None);
        member.write_for(8);
        report(&mut member.log);
        member.work();
        assert_eq!(member.history_files(), [""; 0]);
    }
}

#[test]
fn a_start_removes_history_files_that_are_unusable_or_unwanted() {
    let mut member = LogHarness::with_history(None);
    member.write_for(20);
    let files = member.history_files();
    assert_eq!(files[0], "0000000000000001-0000000000000001.wal.history");

    let damaged = files.last().unwrap();
    member.snapshots.put_file(damaged, vec![0; 100]);
    member.wal.remove(&files[5]).unwrap();
    member.restart(DAY);
    assert!(member.history_files()[0] == files[6] && !member.history_files().contains(damaged));
    assert!(member.history_hours() > 8);

    member.restart(Duration::ZERO);
    assert_eq!(member.history_files(), [""; 0]);
    member.write_for(5);
    assert_eq!(member.history_files(), [""; 0]);
}

#[test]
fn files_that_give_way_have_the_names_of_ringd() {
    let own = ["../history-7", "../index/0000000000000001.index", "held/0000000000000001-0000000000000002.snap"];
    let foreign = ["../history-old", "../index/notes.index", "held/notes"];
    let mut member = LogHarness::with_history(Some(DISK_BYTES));
    for path in own.into_iter().chain(foreign) {
        member.snapshots.put_file(path, vec![1; 3 * SEGMENT_BYTES as usize]);
    }

    // Another program also takes the space that the first files leave.
    for filler in ["../first", "../second"] {
        member.wal.put_file(filler, vec![1; member.wal.free_bytes().unwrap() as usize]);
        member.log.check_disk();
        member.work();
    }

    let exists = |path| member.snapshots.open(path, Access::Read).is_ok();
    assert_eq!((own.map(exists), foreign.map(exists)), ([false; 3], [true; 3]));
    assert!(member.log.take_plan_notices().contains(&PlanNotice::KeptChangesRemoved));
}
