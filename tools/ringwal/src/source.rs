//! Finds the log or the snapshot at a path from the command line. For the directory of a running member, this lowers the
//! priority of the process and adds pauses between reads, to slow down the member less.

use std::path::Path;

use ringd_storage::dir::datadir::ReadOnlyDirs;
use ringd_storage::etcd::foreign::DATABASE_NAME;
use ringd_storage::etcd::inspect::EtcdFiles;
use ringd_storage::io::fs::{FsFile, FsMedium};
use ringd_storage::io::medium::{Access, Medium, StoredFile};
use ringd_storage::io::pace::pause_after_work;
use ringd_storage::log::format::{parse_segment_name, parse_spare_name};
use ringd_storage::log::scan::OpenError;
use ringd_storage::snapshot::{SNAPSHOT_MAGIC, SnapshotError, SnapshotFault, parse_snapshot_name};

use crate::CommandError;

/// The lowest priority for the scheduler.
const LOWEST_PRIORITY: i32 = 19;

pub enum InspectedPath {
    /// A directory of segments, and its snapshots if they can be found.
    Directory(ReadOnlyDirs),
    /// A segment or spare segment, and its directory.
    Segment(FsMedium, String),
    /// A snapshot, and its directory.
    Snapshot(FsMedium, String),
    Etcd(EtcdFiles),
}

impl InspectedPath {
    /// `wal_dir` is the directory of the log, if it isn't in the data directory `path`.
    pub fn find(path: &Path, wal_dir: Option<&Path>) -> Result<Self, CommandError> {
        let fail = |error: std::io::Error| CommandError::Message(format!("{}: {error}", path.display()));
        let metadata = std::fs::metadata(path).map_err(fail)?;
        if metadata.is_dir() {
            check_access(path)?;
        }
        if let Some(files) = EtcdFiles::find(path, wal_dir)? {
            return Ok(Self::Etcd(files));
        }

        if metadata.is_dir() {
            let found = match wal_dir {
                Some(wal_dir) => ReadOnlyDirs::with_separate_wal(path, wal_dir),
                None => ReadOnlyDirs::find(path),
            };
            let mut dirs = found.map_err(fail)?;
            if dirs.live {
                // If the priority can't be changed, reading still works.
                let _ = rustix::process::nice(LOWEST_PRIORITY);
                dirs.wal = dirs.wal.resting(pause_after_work).map_err(fail)?;
                if let Some(snap) = &mut dirs.snap {
                    *snap = snap.resting(pause_after_work).map_err(fail)?;
                }
            }
            return Ok(Self::Directory(dirs));
        }

        if !metadata.is_file() {
            return Err(CommandError::Message(format!("{} is neither a file nor a directory", path.display())));
        }

        // `FsMedium` doesn't follow symbolic links, but the path from the command line may be one.
        let path = path.canonicalize().map_err(fail)?;
        let name = path.file_name().and_then(|name| name.to_str());
        let name = name.ok_or_else(|| CommandError::Message(format!("{}: the name is not UTF-8", path.display())))?;
        let parent = FsMedium::open(path.parent().unwrap_or(Path::new("/"))).map_err(fail)?;
        let file = parent.open(name, Access::Read).map_err(fail)?;

        if parse_snapshot_name(name).is_some() || name.ends_with(".snap") || ends_like_a_snapshot(&file) {
            Ok(Self::Snapshot(parent, name.to_owned()))
        } else {
            let is_live = ReadOnlyDirs::find(parent.path()).is_ok_and(|found| found.live);
            Ok(Self::Segment(FsMedium::open_live(parent.path(), is_live).map_err(fail)?, name.to_owned()))
        }
    }
}

/// Without access, a directory would look like one that has no files.
fn check_access(path: &Path) -> Result<(), CommandError> {
    for directory in ["", "member", "member/wal", "member/snap", "wal", "snap"].map(|name| path.join(name)) {
        let files = std::fs::read_dir(&directory).map_err(|error| (directory.clone(), error));
        let is_of_member = directory.ends_with("wal") || directory.ends_with("snap");
        let opened = files.and_then(|files| {
            let mut files = files.flatten().map(|file| file.path()).filter(|file| is_of_member && is_data(file));
            files.try_for_each(|file| std::fs::File::open(&file).map(drop).map_err(|error| (file, error)))
        });

        if let Err((path, error)) = opened
            && error.kind() == std::io::ErrorKind::PermissionDenied
        {
            return Err(CommandError::Message(format!(
                "{}: {error}. Run ringwal as its owner, or as root",
                path.display()
            )));
        }
    }
    Ok(())
}

fn is_data(file: &Path) -> bool {
    file.is_file() && (file.ends_with(DATABASE_NAME) || file.extension().is_some_and(|suffix| suffix == "wal"))
}

/// Whether a running member has removed the segment since it was listed.
pub fn is_retired(error: &OpenError) -> bool {
    matches!(error, OpenError::Io(error) if error.kind() == std::io::ErrorKind::NotFound)
}

/// Whether a running member has removed the snapshot since it was listed.
pub fn is_removed(error: &SnapshotError) -> bool {
    matches!(&error.fault, SnapshotFault::Io(error) if error.kind() == std::io::ErrorKind::NotFound)
}

fn ends_like_a_snapshot(file: &FsFile) -> bool {
    let magic = SNAPSHOT_MAGIC.len() as u64;
    let mut end = [0u8; SNAPSHOT_MAGIC.len()];
    let at = file.len_bytes().ok().and_then(|bytes| bytes.checked_sub(magic));
    at.is_some_and(|at| file.read_at(&mut end, at).is_ok()) && end == SNAPSHOT_MAGIC
}

/// The names of the segments in order, and of the spare segments.
pub fn segment_files(wal: &FsMedium) -> Result<(Vec<String>, Vec<String>), CommandError> {
    let names = wal.list().map_err(|error| CommandError::Message(format!("{}: {error}", wal.path().display())))?;
    let spares = names.iter().filter(|name| parse_spare_name(name).is_some()).cloned().collect();
    Ok((names.into_iter().filter(|name| parse_segment_name(name).is_some()).collect(), spares))
}
