//! Finds out which entries of etcd's log count, and reads them.
//!
//! A later record can replace entries, so a first pass notes where the remaining ones are. Its memory grows with the number of
//! terms and files, and not with the number of entries.

use std::path::Path;

use super::error::DirError;
use super::snap::EtcdSnapshot;
use super::wal_format::ENTRY;
use super::wal_reader::{self, Position, WalFile, WalReader, WalRecord};
use crate::ids::{RaftIndex, Term};
use crate::log::format::{HardState, Identity, SnapshotMarker};
use crate::log::record::EntryRef;

/// Consecutive entries of one term, without replaced ones between their records.
#[derive(Clone, Copy, Debug)]
struct Run {
    first: u64,
    count: u64,
    term: Term,
    /// The number of entry records before the first entry.
    ordinal: u64,
}

impl Run {
    const fn end(&self) -> u64 {
        self.first + self.count
    }
}

/// The result of reading a whole log.
#[derive(Debug, Default)]
pub struct WalScan {
    pub(super) files: Vec<WalFile>,
    pub(super) identity: Option<Identity>,
    pub(super) hard_state: HardState,
    /// The snapshot records, each with the number of entry records before it.
    pub(super) snapshots: Vec<(EtcdSnapshot, u64)>,
    pub(super) end: Position,
    /// Sorted by index. A snapshot from the leader leaves a gap.
    runs: Vec<Run>,
    /// For each file, the number of entry records before it, and the length of its records.
    sizes: Vec<(u64, u64)>,
}

impl WalScan {
    /// Reads and checks all files in a directory.
    pub fn read(directory: &Path) -> Result<Self, DirError> {
        let files = wal_reader::list(directory)?;
        let (mut scan, mut reader, mut ordinal) = (Self::default(), WalReader::new(&files), 0);

        while let Some(record) = reader.next()? {
            let (before, mut is_foreign) = (ordinal, false);
            match record {
                WalRecord::Metadata(found) => is_foreign = *scan.identity.get_or_insert(found) != found,
                WalRecord::HardState(state) => scan.hard_state = state,
                WalRecord::Snapshot(snapshot) => scan.snapshots.push((snapshot, ordinal)),
                WalRecord::Entry(entry) => {
                    scan.add(Run { first: entry.index.get(), count: 1, term: entry.term, ordinal });
                    ordinal += 1;
                }
            }

            let Position { file, offset, .. } = reader.position();
            if is_foreign {
                let why = "it belongs to another member than the files before it".to_owned();
                return Err(DirError::Invalid { path: files[file].path.clone(), why });
            }
            scan.sizes.resize(file + 1, (before, 0));
            scan.sizes[file].1 = offset;
        }

        Ok(Self { end: reader.position(), files, ..scan })
    }

    fn add(&mut self, entry: Run) {
        while self.runs.pop_if(|run| run.first >= entry.first).is_some() {}
        if let Some(run) = self.runs.last_mut() {
            run.count = run.count.min(entry.first - run.first);
            if (run.end(), run.term, run.ordinal + run.count) == (entry.first, entry.term, entry.ordinal) {
                run.count += 1;
                return;
            }
        }
        self.runs.push(entry);
    }

    /// The runs from the one with the first entry after `index` on.
    fn runs_after(&self, index: RaftIndex) -> &[Run] {
        &self.runs[self.runs.partition_point(|run| run.end() - 1 <= index.get())..]
    }

    pub(super) fn term_of(&self, index: RaftIndex) -> Option<Term> {
        self.runs.iter().find(|run| (run.first..run.end()).contains(&index.get())).map(|run| run.term)
    }

    pub(super) fn last(&self) -> Option<SnapshotMarker> {
        self.runs.last().map(|run| SnapshotMarker { index: RaftIndex::new(run.end() - 1), term: run.term })
    }

    /// Forgets the entries that were written before the record of a snapshot, unless they lead to that snapshot. They remain in
    /// the files if the leader has sent the snapshot.
    pub(super) fn drop_replaced(&mut self, snapshot: SnapshotMarker, ordinal: u64) {
        if self.term_of(snapshot.index) == Some(snapshot.term) {
            return;
        }
        // The files with the snapshot's last entry may have been removed.
        if self.runs.first().is_some_and(|run| run.first == snapshot.index.get() + 1 && run.term >= snapshot.term) {
            return;
        }
        self.runs.retain(|run| run.ordinal + run.count > ordinal);
    }

    /// The number of the file with the first entry after `index`, or of the newest file.
    fn file_after(&self, index: RaftIndex) -> usize {
        let ordinal = |run: &Run| run.ordinal + (index.get() + 1).saturating_sub(run.first);
        let ordinal = self.runs_after(index).first().map_or(u64::MAX, ordinal);
        self.sizes.partition_point(|(before, _)| *before <= ordinal).saturating_sub(1)
    }

    /// The length of the records in the files with the entries after `index`.
    pub(super) fn bytes_after(&self, index: RaftIndex) -> u64 {
        self.sizes[self.file_after(index)..].iter().map(|(_, bytes)| bytes).sum()
    }

    /// Checks that no entry after `index` is missing.
    pub(super) fn check_after(&self, index: RaftIndex) -> Result<(), DirError> {
        let mut wanted = index.next();
        for run in self.runs_after(index) {
            if run.first > wanted.get() {
                return Err(DirError::Gap { found: RaftIndex::new(run.first), wanted });
            }
            wanted = RaftIndex::new(run.end());
        }
        Ok(())
    }

    /// Whether no entry after a snapshot has an earlier term than the one before it.
    pub(super) fn has_rising_terms(&self, snapshot: SnapshotMarker) -> bool {
        std::iter::once(snapshot.term).chain(self.runs_after(snapshot.index).iter().map(|run| run.term)).is_sorted()
    }

    /// Reads the entries after `index`, except for those that were replaced.
    #[must_use]
    pub fn entries(&self, index: RaftIndex) -> Entries<'_> {
        let file = self.file_after(index);
        let ordinal = self.sizes.get(file).map_or(0, |(before, _)| *before);
        Entries { scan: self, reader: WalReader::new(&self.files[file..]), ordinal, last: index }
    }
}

/// Consecutive entries, with data in etcd's format.
pub struct Entries<'a> {
    scan: &'a WalScan,
    reader: WalReader<'a>,
    /// The number of entry records before the reader's position.
    ordinal: u64,
    last: RaftIndex,
}

impl Entries<'_> {
    /// The next entry, or `None` after the last one.
    #[expect(clippy::should_implement_trait, reason = "entries borrow from the iterator")]
    pub fn next(&mut self) -> Result<Option<EntryRef<'_>>, DirError> {
        let Some(run) = self.scan.runs_after(self.last).first() else { return Ok(None) };
        let wanted = self.last.next();
        let Some(offset) = wanted.get().checked_sub(run.first) else {
            return Err(DirError::Gap { found: RaftIndex::new(run.first), wanted });
        };

        let found = self.reader.find(|kind| {
            self.ordinal += u64::from(kind == ENTRY);
            self.ordinal > run.ordinal + offset
        })?;
        match found {
            Some(WalRecord::Entry(entry)) if entry.index == wanted => {
                self.last = wanted;
                Ok(Some(entry))
            }
            _ => Err(DirError::InUse { path: self.scan.files[self.scan.file_after(self.last)].path.clone() }),
        }
    }
}
