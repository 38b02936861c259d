//! The disk space that the log and the snapshots take, and that they could take.

use std::io;

use crate::io::medium::{Access, Medium, StoredFile};

/// The sizes of the files and of the free space, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Usage {
    /// All files in the WAL directory.
    pub log: u64,
    /// All files in the snapshot directory, and those that were removed from it but are still open.
    pub snapshots: u64,
    /// The free space on the disk of the log.
    pub log_free: u64,
    /// The free space on the disk of the snapshots.
    pub snapshots_free: u64,
    /// Both directories are on the same disk, so that `log_free` and `snapshots_free` are the same space.
    pub is_shared: bool,
}

impl Usage {
    /// Measures both directories. This blocks.
    pub fn measure<M: Medium>(wal: &M, snapshots: &M) -> io::Result<Self> {
        Ok(Self {
            log: bytes_in(wal)?,
            snapshots: bytes_in(snapshots)? + snapshots.removed_bytes(),
            log_free: wal.free_bytes()?,
            snapshots_free: snapshots.free_bytes()?,
            is_shared: wal.shares_disk(snapshots)?,
        })
    }

    /// The size that the log could have if there were no snapshots.
    pub const fn log_room(&self) -> u64 {
        self.log_free.saturating_add(self.log).saturating_add(if self.is_shared { self.snapshots } else { 0 })
    }

    /// The size that snapshots could have if there was no log.
    pub const fn snapshots_room(&self) -> u64 {
        self.snapshots_free.saturating_add(self.snapshots).saturating_add(if self.is_shared { self.log } else { 0 })
    }
}

fn bytes_in<M: Medium>(medium: &M) -> io::Result<u64> {
    let mut bytes = 0;
    for name in medium.list()? {
        match medium.open(&name, Access::Read).and_then(|file| file.len_bytes()) {
            Ok(length) => bytes += length,
            // The file was renamed or removed in the meantime.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::io::fs::FsMedium;
    use crate::io::memory::MemoryMedium;

    #[test]
    fn a_limit_for_both_directories_reduces_the_free_space() {
        let directories = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let [wal, snapshots] = [0, 1].map(|at| FsMedium::open(directories[at].path()).unwrap());
        std::fs::write(wal.path().join("a"), [0; 300]).unwrap();
        std::fs::write(snapshots.path().join("b"), [0; 200]).unwrap();
        for (bytes_max, free) in [(800, 300), (400, 0)] {
            assert_eq!(FsMedium::limit_space(&[&wal, &snapshots], bytes_max), 500);
            let usage = Usage::measure(&wal, &snapshots).unwrap();
            assert_eq!((usage.log_free, usage.snapshots_free), (free, free));
        }
    }

    #[test]
    fn room_is_the_free_space_and_the_files_of_the_node() {
        let (wal, snapshots) = (MemoryMedium::new(), MemoryMedium::new());
        wal.put_file("a", vec![0; 3000]);
        wal.put_file("b", vec![0; 2000]);
        snapshots.put_file("c", vec![0; 100]);
        wal.set_capacity(Some(6000));
        snapshots.set_capacity(Some(400));
        let apart = Usage::measure(&wal, &snapshots).unwrap();
        assert_eq!((apart.log_room(), apart.snapshots_room()), (6000, 400));
        snapshots.share_disk(&wal);
        let shared = Usage::measure(&wal, &snapshots).unwrap();
        assert_eq!((shared.log, shared.snapshots, shared.log_free, shared.snapshots_free), (5000, 100, 900, 900));
        assert_eq!((shared.log_room(), shared.snapshots_room()), (6000, 6000));
    }
}
