//! Checks that the log needs no page cache. This test has its own binary, because it reads counters of the whole process.

mod files {
    pub mod common;
}

use std::os::unix::fs::FileExt as _;

use files::common::{IDENTITY, append, entry, options, sync};
use ringd_storage::dir::datadir::DataDir;
use ringd_storage::log::format::SEGMENT_BYTES;
use ringd_storage::log::prepare::prepare_spare;
use ringd_storage::log::wal::Wal;

fn counter(label: &str) -> u64 {
    let counters = std::fs::read_to_string("/proc/self/io").unwrap();
    counters.lines().find_map(|line| line.strip_prefix(label)).unwrap().parse().unwrap()
}

/// The number of system calls with which this process has written.
fn write_calls() -> u64 {
    counter("syscw: ")
}

/// The number of bytes that the disk has read for this process.
fn fetched_bytes() -> u64 {
    counter("read_bytes: ")
}

#[test]
fn zeros_and_frames_are_written_in_large_parts_without_the_page_cache() {
    const BATCHES: u64 = 300;
    let root = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let data = DataDir::open(root.path(), None).unwrap();
    let mut wal = Wal::create(data.wal().clone(), IDENTITY, options(SEGMENT_BYTES)).unwrap();

    let before = write_calls();
    wal.add_spare(prepare_spare(wal.medium(), SEGMENT_BYTES, None, &mut || {}).unwrap());
    assert_eq!(write_calls() - before, SEGMENT_BYTES >> 20);

    let before = write_calls();
    for batch in 0..BATCHES {
        append(&mut wal, &[entry(1, 2 * batch + 1, &vec![7; 256 << 10])]);
        append(&mut wal, &[entry(1, 2 * batch + 2, b"short")]);
        sync(&mut wal);
    }
    assert_eq!(wal.segments(), 2);
    assert!((BATCHES..=BATCHES + 1).contains(&(write_calls() - before)), "only a new segment can split a batch");

    for name in std::fs::read_dir(data.wal().path()).unwrap() {
        let path = name.unwrap().path();
        let file = std::fs::File::open(&path).unwrap();

        // A read also loads the pages after it. `RWF_NOWAIT` is no test of the cache: it succeeds if the disk is fast enough.
        for offset in (0..4).rev().map(|quarter| quarter * SEGMENT_BYTES / 4) {
            let before = fetched_bytes();
            let is_inside = file.read_at(&mut [0], offset).unwrap() == 1;
            assert!(!is_inside || fetched_bytes() > before, "byte {offset} of {} was cached", path.display());
        }
    }
}
