//! The traces of a restore or a backup that hasn't finished. No member starts with them, and the next attempt replaces them.
//!
//! A directory that can be renamed has a temporary name until it is complete. Other directories, such as mount points, contain
//! a marker instead. The markers count only until the data directory has its owner file, so that a single step completes the
//! snapshots and the log, even on different disks.

use std::io;
use std::path::{Path, PathBuf};

use crate::io::fs::FsMedium;
use crate::io::medium::Medium as _;
use crate::log::format::{
    OWNER_NAME, TAIL_CUT_NAME, TEMPORARY_SUFFIX, parse_newest_name, parse_segment_name, parse_spare_name,
};
use crate::snapshot::parse_snapshot_name;

pub(crate) const MARKER_NAME: &str = "incomplete";
/// The temporary name of `member`, and of the directory for temporary files inside it.
pub(crate) const STAGED_NAME: &str = "member.partial";

/// The temporary name of a directory.
pub(crate) fn partial(directory: &Path) -> PathBuf {
    // Without a slash at the end.
    let mut path = directory.components().collect::<PathBuf>().into_os_string();
    path.push(".partial");
    path.into()
}

/// Finds an incomplete directory that belongs to a data directory with its log in `wal`.
pub(crate) fn find(data_dir: &Path, wal: &Path) -> Option<PathBuf> {
    if data_dir.join("member").join(OWNER_NAME).exists() {
        return None;
    }

    let root = if data_dir.exists() { data_dir.to_owned() } else { partial(data_dir) };
    let places = [root.join(STAGED_NAME), root.join("member").join(STAGED_NAME)];
    if let Some(staged) = places.into_iter().find(|path| path.exists()) {
        return Some(staged);
    }
    let names = || FsMedium::open(wal).and_then(|wal| wal.list()).unwrap_or_default();
    (is_marked(wal) && names().iter().any(|name| is_data(name))).then(|| wal.to_owned())
}

pub(crate) fn is_marked(directory: &Path) -> bool {
    directory.join(MARKER_NAME).exists()
}

/// Whether a file is a segment or a snapshot, or proves that there was a segment.
pub(crate) fn is_data(name: &str) -> bool {
    parse_segment_name(name).is_some() || parse_snapshot_name(name).is_some() || parse_newest_name(name).is_some()
}

/// Whether a restore or a backup writes files with this name into the directories of the log and the snapshots.
pub(crate) fn is_written(name: &str) -> bool {
    let name = name.strip_suffix(TEMPORARY_SUFFIX).unwrap_or(name);
    is_data(name) || parse_spare_name(name).is_some() || name == TAIL_CUT_NAME
}

/// Marks a directory. It must have no data, because [`discard`] would remove them.
pub(crate) fn mark(directory: &FsMedium) -> io::Result<()> {
    match directory.create(MARKER_NAME) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
        _ => directory.sync_dir(),
    }
}

/// Declares the files of a directory complete.
pub(crate) fn unmark(directory: &FsMedium) -> io::Result<()> {
    match directory.remove(MARKER_NAME) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result.and_then(|()| directory.sync_dir()),
    }
}

/// Removes the log and the snapshots of a marked directory, and then the marker. Does nothing in other directories.
pub(crate) fn discard(directory: &FsMedium) -> io::Result<()> {
    let names = directory.list()?;
    if !names.iter().any(|name| name == MARKER_NAME) {
        return Ok(());
    }

    names.iter().filter(|name| is_written(name)).try_for_each(|name| directory.remove(name))?;
    directory.sync_dir()?;
    unmark(directory)
}
