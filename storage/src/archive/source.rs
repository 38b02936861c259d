//! The directories from which an archive is copied.

use std::io;
use std::path::{Path, PathBuf};

use super::HELD_NAME;
use crate::io::fs::FsMedium;
use crate::log::format::parse_segment_name;
use crate::snapshot::parse_snapshot_name;

/// How a directory is found.
#[derive(Clone, Debug)]
enum Origin {
    Path(PathBuf),
    /// The directory that a member has open. After a mount, its path leads to the files of another log.
    Open(FsMedium),
}

/// The WAL or the snapshot directory of a member.
#[derive(Clone, Debug)]
pub(super) struct SourceDir {
    origin: Origin,
    pub has_segments: bool,
}

impl SourceDir {
    pub fn at_paths(wal: &Path, snap: &Path) -> [Self; 2] {
        Self::pair([wal, snap].map(|path| Origin::Path(path.to_owned())))
    }

    pub fn of_member(wal: &FsMedium, snap: &FsMedium) -> [Self; 2] {
        Self::pair([wal, snap].map(|open| Origin::Open(open.clone())))
    }

    fn pair([wal, snap]: [Origin; 2]) -> [Self; 2] {
        // Segments are archived first, so that the archive has the log that belongs to a snapshot.
        [Self { origin: wal, has_segments: true }, Self { origin: snap, has_segments: false }]
    }

    /// The directory with the member's own files.
    pub fn own(&self) -> io::Result<FsMedium> {
        match &self.origin {
            Origin::Path(path) => FsMedium::open(path),
            Origin::Open(open) => open.open_inside("."),
        }
    }

    /// The directory with the files that wait for the archive.
    pub fn held(&self) -> io::Result<FsMedium> {
        self.own()?.open_inside(HELD_NAME)
    }

    /// The names of the segments or the snapshots in `directory`, the oldest first.
    pub fn names(&self, directory: &FsMedium) -> io::Result<Vec<String>> {
        let mut names = directory.stored_names()?;
        names.retain(|name| {
            if self.has_segments { parse_segment_name(name).is_some() } else { parse_snapshot_name(name).is_some() }
        });
        names.sort();
        Ok(names)
    }
}
