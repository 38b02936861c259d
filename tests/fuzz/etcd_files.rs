//! etcd's log and its raft snapshots.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;

use ringd_storage::etcd::dir::EtcdDir;
use ringd_storage::etcd::snap::EtcdSnapshot;
use ringd_storage::etcd::wal_scan::WalScan;
use ringd_storage::ids::RaftIndex;
use ringd_storage::log::record::Entry;
use ringd_storage::payload::protobuf::{push_bytes, push_varint};

use super::{Rng, corpus, mutate, run};

const WORDS: &[&[u8]] =
    &[&[0; 8], &[0; 512], &[0xff; 9], b"\x08\x02\x10", b"\x1a\x01", b"\x18\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01"];

/// A data directory whose log has one file.
struct Directory {
    data: tempfile::TempDir,
    log: File,
}

impl Directory {
    fn new() -> Self {
        let data = tempfile::tempdir().unwrap();
        fs::create_dir_all(data.path().join("member/wal")).unwrap();
        let log = File::create(data.path().join("member/wal/0000000000000000-0000000000000000.wal")).unwrap();
        Self { data, log }
    }

    /// The entries of a log with these bytes, or `None` if it is rejected.
    fn read(&self, bytes: &[u8]) -> Option<Vec<Entry>> {
        // The file keeps its length, because truncating it would wait for the disk.
        let mut filled = bytes.to_vec();
        filled.resize(4096, 0);
        self.log.write_all_at(&filled, 0).unwrap();

        let scan = WalScan::read(&self.data.path().join("member/wal")).ok()?;
        let mut entries = scan.entries(RaftIndex::ZERO);
        std::iter::from_fn(|| entries.next().map(|entry| entry.map(Entry::from)).transpose()).map(Result::ok).collect()
    }
}

#[test]
fn a_damaged_log_yields_only_entries_that_were_written() {
    let directory = Directory::new();
    let written = directory.read(&corpus("etcd_wal")[0].1).unwrap();
    assert!(written.len() > 5);

    run("etcd_wal", WORDS, |input, _| {
        // The checksum doesn't cover the type of a record, so a hard state can look like an entry without data.
        for entry in directory.read(input).unwrap_or_default() {
            assert!(entry.data.is_empty() || written.contains(&entry), "{entry:?}");
        }
    });
}

/// A log with valid checksums, whose records have small random numbers, and sometimes parts of `noise`.
fn random_log(noise: &[u8], rng: &mut Rng) -> Vec<u8> {
    let (mut log, mut checksum, mut index) = (Vec::new(), 0, 0);
    for number in 0..rng.below(10) {
        let (term, earlier) = (rng.below(3) as u8, rng.below(usize::from(index) + 2) as u8);
        let (kind, mut data) = match rng.below(6) {
            _ if number == 0 => (1, vec![0x08, 1, 0x10, 2]),
            0 => (3, vec![0x08, term, 0x18, earlier]),
            1 => (5, vec![0x08, earlier, 0x10, term, 0x1a, 2, 0x08, 1]),
            choice => {
                index = 1 + if choice == 2 { earlier } else { index };
                (2, vec![0x10, term, 0x18, index])
            }
        };
        if rng.below(10) == 0 {
            mutate(&mut data, &[(String::new(), noise.to_vec())], WORDS, rng);
        }

        checksum = crc32c::crc32c_append(checksum, &data);
        let mut record = vec![0x08, kind, 0x10];
        push_varint(&mut record, checksum.into());
        push_bytes(&mut record, 3, &data);
        log.extend((record.len() as u64).to_le_bytes());
        log.extend(record);
    }
    log
}

#[test]
fn an_accepted_directory_has_all_entries_up_to_its_end() {
    let directory = Directory::new();
    run("etcd_snap", WORDS, |noise, rng| {
        directory.read(&random_log(noise, rng));
        let Ok(dir) = EtcdDir::inspect(directory.data.path(), None) else { return };

        let (mut entries, mut last) = (dir.entries(dir.applied.index), dir.applied);
        while let Some(entry) = entries.next().unwrap() {
            assert!(entry.index == last.index.next() && entry.term >= last.term);
            (last.index, last.term) = (entry.index, entry.term);
        }
        assert!(
            last.index == dir.last_index && dir.hard_state.commit <= last.index && dir.hard_state.term >= last.term
        );
    });
}

#[test]
fn snapshots_can_be_encoded_again() {
    run("etcd_snap", WORDS, |input, _| {
        if let Some(snapshot) = EtcdSnapshot::decode(input) {
            assert_eq!(EtcdSnapshot::decode(&snapshot.encode()), Some(snapshot));
        }
    });
}
