//! Keeps the write-ahead logs of the members, and reads their committed entries.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use ringd_storage::ids::RaftIndex;
use ringd_storage::io::fs::FsMedium;
use ringd_storage::log::format::parse_segment_name;
use ringd_storage::log::log_reader::LogReader;
use ringd_storage::log::record::{Entry, Record};

/// Hard links to the segments of a member, which remain when the member removes the segments after a snapshot.
pub struct KeptLog {
    wal: PathBuf,
    links: PathBuf,
}

/// What a member has written to its log.
#[derive(Clone, Default)]
pub struct Log {
    /// The committed entries by their indexes. Those that the member received in a snapshot are missing.
    pub entries: BTreeMap<u64, Entry>,
    /// The index of each snapshot from a leader.
    pub installed: Vec<u64>,
}

impl KeptLog {
    pub fn new(data_dir: &Path) -> Self {
        let links = data_dir.with_extension("log");
        std::fs::create_dir(&links).expect("a directory");
        Self { wal: data_dir.join("member/wal"), links }
    }

    /// Must be called at least once while a segment exists, which is for megabytes of writes.
    pub fn link_segments(&self) {
        // The directory is missing before the first start of the member.
        let files = std::fs::read_dir(&self.wal).into_iter().flatten();
        let names = files.map(|file| file.expect("a file").file_name());
        for name in names.filter(|name| parse_segment_name(&name.to_string_lossy()).is_some()) {
            if let Err(error) = std::fs::hard_link(self.wal.join(&name), self.links.join(&name)) {
                assert!(matches!(error.kind(), ErrorKind::AlreadyExists | ErrorKind::NotFound), "{name:?}: {error}");
            }
        }
    }

    /// Reads the log of a stopped member that has applied the entries up to `applied`. The log itself may not say yet that the
    /// last of them are committed.
    pub fn read(&self, applied: u64) -> Log {
        self.link_segments();
        let medium = FsMedium::open(&self.links).expect("a directory");
        let mut reader = LogReader::open(medium, RaftIndex::ZERO).expect("a log");

        let (mut log, mut committed) = (Log::default(), 0);
        loop {
            // A frame with a snapshot from the leader also commits that snapshot, but not the entries that it replaces.
            let committed_before = committed;
            let mut visit = |record: Record<'_>| match record {
                Record::Entry(entry) => {
                    let index = entry.index.get();
                    assert!(
                        index > committed_before,
                        "{}: the committed entry {index} is replaced",
                        self.wal.display()
                    );
                    log.entries.split_off(&index);
                    log.entries.insert(index, entry.into());
                }
                Record::HardState(state) => committed = committed.max(state.commit.get()),
                Record::SnapshotMarker { marker, replaces_log } => {
                    if replaces_log {
                        log.entries.split_off(&(committed_before + 1));
                        log.installed.push(marker.index.get());
                    }
                    committed = committed.max(marker.index.get());
                }
            };
            if reader.read_frame(&mut visit).expect("a complete log").is_done() {
                break;
            }
        }

        log.entries.split_off(&(committed.max(applied) + 1));
        log
    }
}
