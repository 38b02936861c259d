//! Appends to etcd's log, so that etcd can read it after a crash at any moment.
//!
//! - Space is allocated and synced before it is used. So a full disk leaves no incomplete record, and a crash leaves no record
//!   that exceeds its file.
//! - Each write has at most one hard state, at its end, and is synced. The reader relies on that to recognize damage.
//! - A new file gets its name when its first records are durable.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::{Errno, retry_on_intr};

use super::error::{DirError, failed, sync_directory};
use super::locks::lock_log;
use super::snap::EtcdSnapshot;
use super::temporary::TemporaryFile;
use super::wal_format::{CHECKSUM, Frames, WalRecord};
use super::wal_reader::{Position, WalFile};
use crate::dir::ownership::parent;
use crate::ids::{RaftIndex, SegmentSeq};
use crate::log::format::{HardState, Identity, segment_name};
use crate::log::record::Entry;

/// The log continues in a new file after this length, as in etcd.
const FILE_BYTES: u64 = 64_000_000;
/// A file grows in steps of this size.
const ALLOCATION_BYTES: u64 = 1 << 20;

/// The newest file, which is locked.
#[derive(Debug)]
pub(super) struct Tail {
    file: File,
    path: PathBuf,
    seq: SegmentSeq,
    /// The end of the records. Zeros follow up to `allocated`.
    end: u64,
    allocated: u64,
    checksum: u32,
}

impl Tail {
    /// Removes everything after `end` from a locked file. Also makes the rest durable, which etcd may not have done.
    pub fn open(file: File, WalFile { seq, path, .. }: WalFile, end: Position) -> Result<Self, DirError> {
        file.set_len(end.offset).map_err(failed("truncate", &path))?;
        let tail = Self { file, path, seq, end: end.offset, allocated: end.offset, checksum: end.checksum };
        tail.sync()?;
        sync_directory(parent(&tail.path))?;
        Ok(tail)
    }

    /// Creates a file that begins with `records` and continues `checksum`.
    pub fn create(
        directory: &Path,
        (seq, first): (SegmentSeq, RaftIndex),
        checksum: u32,
        records: &[WalRecord<'_>],
    ) -> Result<Self, DirError> {
        let mut frames = Frames::after(checksum);
        frames.push_raw(CHECKSUM, &[]);
        records.iter().for_each(|record| frames.push(record));

        let mut new = TemporaryFile::with_content(directory, &frames.bytes)?;
        let file = new.file.try_clone().map_err(failed("open", &new.path))?;
        lock_log(&file, &new.path)?;
        new.keep_as(&segment_name(seq, first))?;
        sync_directory(directory)?;

        let end = frames.bytes.len() as u64;
        Ok(Self { file, path: new.path.clone(), seq, end, allocated: end, checksum: frames.checksum })
    }

    fn write(&mut self, frames: &Frames) -> Result<(), DirError> {
        let end = self.end + frames.bytes.len() as u64;
        if end > self.allocated {
            let length = end.next_multiple_of(ALLOCATION_BYTES);
            self.allocate(length).map_err(failed("extend", &self.path))?;
            self.sync()?;
            self.allocated = length;
        }

        self.file.write_all_at(&frames.bytes, self.end).map_err(failed("write to", &self.path))?;
        self.sync()?;
        (self.end, self.checksum) = (end, frames.checksum);
        Ok(())
    }

    fn allocate(&self, length: u64) -> io::Result<()> {
        let added = length - self.allocated;
        match retry_on_intr(|| fallocate(&self.file, FallocateFlags::empty(), self.allocated, added)) {
            Err(Errno::OPNOTSUPP | Errno::NOSYS) => self.file.write_all_at(&vec![0; added as usize], self.allocated),
            result => Ok(result?),
        }
    }

    fn sync(&self) -> Result<(), DirError> {
        self.file.sync_data().map_err(|source| DirError::Sync { path: self.path.clone(), source })
    }
}

/// The end of etcd's log. All changes are durable when they return.
#[derive(Debug)]
pub(super) struct WalWriter {
    pub tail: Tail,
    pub identity: Identity,
    pub hard_state: HardState,
    pub last_index: RaftIndex,
}

impl WalWriter {
    /// Appends entries in etcd's format, and returns the length of the records. After [`DirError::Io`], the next call must have
    /// the same arguments.
    pub fn append(&mut self, entries: &[Entry], hard_state: Option<HardState>) -> Result<u64, DirError> {
        if self.tail.end >= FILE_BYTES {
            self.cut(self.last_index.next(), None, self.hard_state)?;
        }

        let (mut frames, mut last_index) = (Frames::after(self.tail.checksum), self.last_index);
        for entry in entries {
            assert!(entry.index <= last_index.next(), "entry {} doesn't continue etcd's log", entry.index);
            frames.push(&WalRecord::Entry(entry.as_ref()));
            last_index = entry.index;
        }

        // A snapshot record only counts up to the commit index, which a checkpoint may have raised.
        let hard_state = hard_state.map(|new| HardState { commit: new.commit.max(self.hard_state.commit), ..new });
        if let Some(state) = hard_state {
            assert!(state.commit <= last_index, "etcd doesn't start if its log lacks committed entries");
            frames.push(&WalRecord::HardState(state));
        }

        self.tail.write(&frames)?;
        (self.last_index, self.hard_state) = (last_index, hard_state.unwrap_or(self.hard_state));
        Ok(frames.bytes.len() as u64)
    }

    /// Records a snapshot of entries in this log. The record begins a new file, so that the next snapshot makes this one obsolete.
    pub fn record_checkpoint(&mut self, snapshot: &EtcdSnapshot) -> Result<(), DirError> {
        assert!(snapshot.marker.index <= self.last_index, "only durable entries are applied");
        let commit = self.hard_state.commit.max(snapshot.marker.index);
        self.cut(self.last_index.next(), Some(snapshot), HardState { commit, ..self.hard_state })
    }

    /// Records a snapshot from the leader. The new file has the snapshot's index in its name, so etcd takes no entries from
    /// earlier files.
    pub fn replace(&mut self, snapshot: &EtcdSnapshot, hard_state: Option<HardState>) -> Result<(), DirError> {
        let index = snapshot.marker.index;
        self.cut(index, Some(snapshot), HardState { commit: index, ..hard_state.unwrap_or(self.hard_state) })?;
        self.last_index = index;
        Ok(())
    }

    /// Continues in a new file.
    fn cut(&mut self, first: RaftIndex, snapshot: Option<&EtcdSnapshot>, state: HardState) -> Result<(), DirError> {
        // This frees the unused space, and removes what a failed write has left.
        let tail = &mut self.tail;
        tail.file.set_len(tail.end).map_err(failed("truncate", &tail.path))?;
        tail.allocated = tail.end;
        tail.sync()?;

        let mut records = vec![WalRecord::Metadata(self.identity), WalRecord::HardState(state)];
        records.extend(snapshot.cloned().map(WalRecord::Snapshot));
        *tail = Tail::create(parent(&tail.path), (tail.seq.next(), first), tail.checksum, &records)?;
        self.hard_state = state;
        Ok(())
    }
}
