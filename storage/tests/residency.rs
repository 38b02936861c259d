//! Checks that only a small part of a segment is in memory. This test has its own binary, because it reads counters of the
//! whole process.

mod files {
    pub mod common;
}

use files::common::{IDENTITY, append, entry, options, sync};
use ringd_storage::dir::datadir::DataDir;
use ringd_storage::log::format::SEGMENT_BYTES;
use ringd_storage::log::prepare::prepare_spare;
use ringd_storage::log::wal::Wal;

/// The memory in KiB that the mapped files of this process occupy.
fn resident_file_kib() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find(|line| line.starts_with("RssFile:")).unwrap();
    line.split_whitespace().nth(1).unwrap().parse().unwrap()
}

#[test]
fn only_a_small_part_of_the_tail_is_in_memory() {
    let root = tempfile::tempdir().unwrap();
    let data = DataDir::open(root.path(), None).unwrap();
    let mut wal = Wal::create(data.wal().clone(), IDENTITY, options(SEGMENT_BYTES)).unwrap();
    wal.add_spare(prepare_spare(wal.medium(), SEGMENT_BYTES, None, &mut || {}).unwrap());
    let before = resident_file_kib();
    let mut highest = 0;
    let mut rolled = false;
    for index in 1..=1600 {
        // Every fourth frame is too large to be copied, and is written by the sync.
        let bytes = if index % 4 == 0 { 80 << 10 } else { 48 << 10 };
        rolled |= append(&mut wal, &[entry(1, index, &vec![7; bytes])]).rolled;
        sync(&mut wal);
        highest = highest.max(resident_file_kib().saturating_sub(before));
    }
    assert!(rolled, "the test must include a change to the next segment");
    assert!(highest < 6 << 10, "{highest} KiB of the segments were in memory");
}
