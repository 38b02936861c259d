//! Frees the space of removed files in small steps.
//!
//! A file system with the option `discard` passes freed blocks to the device, and all syncs wait for that: about 50 ms for a
//! segment of 64 MiB. So a large file stays open when it is removed, and is then truncated in steps.
//!
//! A file is truncated only after its removal is durable, and only if it has no other name and nobody else has opened or mapped it.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::sync::{Arc, Mutex, MutexGuard};

use crate::io::sys;
use crate::step::Step;

/// How much of a file is freed at a time, which delays a sync by a few milliseconds.
pub const STEP_BYTES: u64 = 4 << 20;
/// Smaller files are freed at once.
const KEPT_BYTES_MIN: u64 = 2 * STEP_BYTES;
/// Each file takes a descriptor. Further files are freed at once.
pub const KEPT_FILES_MAX: usize = 8;

/// A file without a name. Dropping it frees the rest of its space at once.
#[derive(Debug)]
pub struct RemovedFile {
    file: Arc<File>,
    bytes: u64,
}

impl RemovedFile {
    /// The size that isn't freed yet.
    pub const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Frees [`STEP_BYTES`]. Is done if nothing is left, or if someone else may still use the file. This blocks.
    pub fn release_step(&mut self) -> io::Result<Step> {
        if self.file.metadata()?.nlink() > 0 || sys::is_open_elsewhere(&self.file).unwrap_or(true) {
            return Ok(Step::Done);
        }
        self.bytes = self.bytes.saturating_sub(STEP_BYTES);
        self.file.set_len(self.bytes)?;
        Ok(Step::done_if(self.bytes == 0))
    }
}

/// Collects the large files that are removed from a directory: see [`crate::io::fs::FsMedium::keeping_removed`].
#[derive(Clone, Debug)]
pub struct RemovedFiles {
    /// Files are freed at once if their disk has less free space.
    free_bytes_min: u64,
    files: Arc<Mutex<Files>>,
}

#[derive(Debug, Default)]
struct Files {
    /// A crash could bring their names back.
    unsynced: Vec<RemovedFile>,
    durable: Vec<RemovedFile>,
}

impl RemovedFiles {
    #[must_use]
    pub fn new(free_bytes_min: u64) -> Self {
        Self { free_bytes_min, files: Arc::default() }
    }

    fn files(&self) -> MutexGuard<'_, Files> {
        self.files.lock().expect("no holder of this lock panics")
    }

    /// Keeps a file that was just removed from a disk with `free_bytes`, unless it should be freed at once.
    pub(crate) fn add(&self, file: Arc<File>, free_bytes: u64) {
        let (bytes, mut files) = (file.metadata().map_or(0, |metadata| metadata.len()), self.files());
        let has_room = files.unsynced.len() + files.durable.len() < KEPT_FILES_MAX;
        if has_room && bytes >= KEPT_BYTES_MIN && free_bytes >= self.free_bytes_min.saturating_add(bytes) {
            files.unsynced.push(RemovedFile { file, bytes });
        }
    }

    /// Runs the `sync` of the directory, which makes the removals so far durable.
    pub(crate) fn sync(&self, sync: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let synced = std::mem::take(&mut self.files().unsynced);
        sync().map(|()| self.files().durable.extend(synced))
    }

    /// Returns the files whose removal is durable, and closes the others. This blocks.
    #[must_use]
    pub fn take(&self) -> Vec<RemovedFile> {
        std::mem::take(&mut *self.files()).durable
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::io::fs::FsMedium;
    use crate::io::medium::Medium as _;

    /// Creates a sparse file, calls `before` with its path, and removes the file.
    fn remove<T>(free_bytes_min: u64, syncs: bool, before: impl FnOnce(&Path) -> T) -> (Option<RemovedFile>, T) {
        let (directory, removed) = (tempfile::tempdir().unwrap(), RemovedFiles::new(free_bytes_min));
        let medium = FsMedium::open(directory.path()).unwrap().keeping_removed(&removed);
        let path = directory.path().join("large");
        File::create(&path).unwrap().set_len(KEPT_BYTES_MIN + 1).unwrap();
        let result = before(&path);

        medium.remove("large").unwrap();
        assert!(!path.exists());
        if syncs {
            medium.sync_dir().unwrap();
        }
        (removed.take().pop(), result)
    }

    fn length(removed: &RemovedFile) -> u64 {
        removed.file.metadata().unwrap().len()
    }

    #[test]
    fn a_large_file_is_freed_in_steps() {
        let mut file = remove(0, true, |_| ()).0.unwrap();
        let mut lengths = Vec::new();
        while file.release_step().unwrap().is_more() {
            lengths.push(length(&file) / STEP_BYTES);
        }
        assert_eq!((lengths, length(&file)), (vec![1, 0], 0));
    }

    #[test]
    fn a_file_is_not_kept_on_a_full_disk_or_if_a_crash_could_restore_its_name() {
        assert!(remove(u64::MAX, true, |_| ()).0.is_none());
        assert!(remove(0, false, |_| ()).0.is_none());
    }

    #[test]
    fn a_file_that_is_open_mapped_or_linked_keeps_its_content() {
        let archive = tempfile::tempdir().unwrap();
        let (open, _reader) = remove(0, true, |path| File::open(path).unwrap());
        let map = |path: &Path| memmap2::MmapOptions::new().map_raw_read_only(&File::open(path).unwrap()).unwrap();
        let (mapped, _map) = remove(0, true, map);
        let (linked, ()) = remove(0, true, |path| std::fs::hard_link(path, archive.path().join("link")).unwrap());

        for mut file in [open, mapped, linked].map(Option::unwrap) {
            assert!(file.release_step().unwrap().is_done());
            assert_eq!(length(&file), KEPT_BYTES_MIN + 1);
        }
    }
}
