//! Creates data directories under temporary names. A directory gets its final name when it is complete.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use ringd_storage::datadir::{DataDir, DataDirError};
use ringd_storage::private::FILE_MODE;
use ringd_storage::snapshot::SnapshotError;
use ringd_storage::wal::{AppendError, CreateError, SyncError};
use ringd_storage::walk::WalkError;

/// Suffix of the name of an incomplete directory. The next attempt replaces such a directory.
const PARTIAL_SUFFIX: &str = ".partial";

/// Why a backup or a restore failed.
#[derive(Debug, thiserror::Error)]
pub enum NewDirError {
    /// A file or a directory is missing or can't be used.
    #[error("{what} {path}: {why}")]
    Path { what: &'static str, path: PathBuf, why: String },
    #[error(transparent)]
    Source(#[from] WalkError),
    /// A snapshot of the source can't be read, or one of the target can't be written.
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    /// The target is in use or can't be created.
    #[error(transparent)]
    Target(#[from] DataDirError),
    /// The source's log contains an entry that ringd doesn't write.
    #[error("the entry at raft index {index} {why}: `ringwal dump` prints it")]
    Entry { index: u64, why: String },
    #[error("cannot write the log of the backup: {0}")]
    Log(String),
    /// Another error, with its complete message.
    #[error("{0}")]
    Other(String),
    #[error("the copy differs from its source: {0}")]
    Differs(String),
}

impl From<AppendError> for NewDirError {
    fn from(error: AppendError) -> Self {
        NewDirError::Log(error.to_string())
    }
}

impl From<SyncError> for NewDirError {
    fn from(error: SyncError) -> Self {
        NewDirError::Log(error.to_string())
    }
}

impl From<CreateError> for NewDirError {
    fn from(error: CreateError) -> Self {
        NewDirError::Log(error.to_string())
    }
}

/// The error for a failed step with a path, in etcdctl's words.
pub fn path_error<'a>(what: &'static str, path: &'a Path) -> impl FnOnce(io::Error) -> NewDirError + 'a {
    move |error| {
        let why = match error.kind() {
            io::ErrorKind::NotFound => "no such file or directory".to_owned(),
            _ => error.to_string(),
        };
        NewDirError::Path { what, path: path.to_owned(), why }
    }
}

/// Creates a data directory, which gets its final name after `write` has filled it.
pub fn create<T>(
    target: &Path,
    target_wal: Option<&Path>,
    write: impl FnOnce(&DataDir) -> Result<T, NewDirError>,
) -> Result<T, NewDirError> {
    let StagingPaths { partial, partial_wal, renames } = StagingPaths::new(target, target_wal);
    for directory in [Some(&partial), partial_wal.as_ref()].into_iter().flatten() {
        remove_leftover(directory)?;
    }
    let directory = DataDir::open(&partial, partial_wal.as_deref());
    let written = directory.map_err(NewDirError::from).and_then(|directory| write(&directory));
    if written.is_err() {
        // If the directory can't be removed, its name shows that it is incomplete.
        for directory in [Some(&partial), partial_wal.as_ref()].into_iter().flatten() {
            fs::remove_dir_all(directory).ok();
        }
        return written;
    }
    renames.iter().try_for_each(|(from, to)| publish(from, to))?;
    written
}

fn partial_path(target: &Path) -> PathBuf {
    sibling(target, PARTIAL_SUFFIX)
}

/// The path of `target` with `suffix` appended to the name.
fn sibling(target: &Path, suffix: &str) -> PathBuf {
    let mut name = target.file_name().unwrap_or(target.as_os_str()).to_owned();
    name.push(suffix);
    target.with_file_name(name)
}

/// A temporary file next to a data directory. The file is deleted when this value is dropped.
pub struct TemporaryFile(PathBuf);

impl TemporaryFile {
    /// Creates an empty file. Never replaces an existing file, because a snapshot of the user may have any name.
    pub fn create(data_dir: &Path) -> Result<TemporaryFile, NewDirError> {
        let path = sibling(data_dir, &format!(".{:016x}.snapshot", random_id()?));
        let created = OpenOptions::new().write(true).create_new(true).mode(FILE_MODE).open(&path);
        created.map_err(path_error("create", &path))?;
        Ok(TemporaryFile(path))
    }

    pub fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for TemporaryFile {
    fn drop(&mut self) {
        // The file isn't needed any more, so it doesn't matter if this fails.
        fs::remove_file(&self.0).ok();
    }
}

/// Removes the incomplete directory of an interrupted attempt. Fails if another process is still writing to the directory.
fn remove_leftover(partial: &Path) -> Result<(), NewDirError> {
    if !partial.exists() {
        return Ok(());
    }
    if partial.join("member").is_dir() {
        drop(DataDir::open(partial, None)?);
    }
    fs::remove_dir_all(partial).map_err(path_error("remove", partial))
}

/// Gives a complete directory its final name, and syncs the parent directory.
fn publish(partial: &Path, target: &Path) -> Result<(), NewDirError> {
    fs::rename(partial, target).map_err(path_error("rename to", target))?;
    let parent = target.parent().filter(|p| !p.as_os_str().is_empty()).unwrap_or(Path::new("."));
    File::open(parent).and_then(|directory| directory.sync_all()).map_err(path_error("sync", parent))
}

/// A random number for an ID.
pub fn random_id() -> Result<u64, NewDirError> {
    let mut bytes = [0; 8];
    let got = rustix::rand::getrandom(&mut bytes, rustix::rand::GetRandomFlags::empty());
    got.map_err(|e| NewDirError::Other(format!("no random numbers: {e}")))?;
    // 0 means that there is no ID.
    Ok(u64::from_ne_bytes(bytes).max(1))
}

/// Temporary paths for a data directory and its log. If one directory is inside the other, only the outer one is renamed.
#[derive(Debug, PartialEq, Eq)]
struct StagingPaths {
    partial: PathBuf,
    partial_wal: Option<PathBuf>,
    /// Renames in order: from, to. The log comes first, because the data directory needs it.
    renames: Vec<(PathBuf, PathBuf)>,
}

impl StagingPaths {
    fn new(target: &Path, target_wal: Option<&Path>) -> StagingPaths {
        let partial = partial_path(target);
        let name = (partial.clone(), target.to_owned());
        let Some(wal) = target_wal else { return StagingPaths { partial, partial_wal: None, renames: vec![name] } };
        if let Some(inner) = below(wal, target) {
            return StagingPaths { partial_wal: Some(partial.join(inner)), partial, renames: vec![name] };
        }
        let partial_wal = partial_path(wal);
        let wal_name = (partial_wal.clone(), wal.to_owned());
        if let Some(inner) = below(target, wal) {
            return StagingPaths {
                partial: partial_wal.join(inner),
                partial_wal: Some(partial_wal),
                renames: vec![wal_name],
            };
        }
        StagingPaths { partial, partial_wal: Some(partial_wal), renames: vec![wal_name, name] }
    }
}

/// The path of `inner` relative to `outer`. `None` if `inner` isn't inside `outer`.
fn below(inner: &Path, outer: &Path) -> Option<PathBuf> {
    // An invalid path is reported when it is opened.
    let absolute = |path: &Path| std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    absolute(inner).strip_prefix(absolute(outer)).ok().map(Path::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_temporary_name_is_next_to_the_target() {
        for (target, partial) in [("/a/b", "/a/b.partial"), ("b", "b.partial"), ("/a/b/", "/a/b.partial")] {
            assert_eq!(partial_path(Path::new(target)), Path::new(partial));
        }
    }

    #[test]
    fn temporary_files_replace_no_other_file() {
        let dir = tempfile::tempdir().expect("a scratch directory");
        let (data_dir, snapshot) = (dir.path().join("x"), dir.path().join("x.snapshot"));
        fs::write(&snapshot, "of the user").expect("a scratch file");
        let files = [(); 2].map(|()| TemporaryFile::create(&data_dir).expect("a free name"));
        assert_ne!(files[0].path(), files[1].path());
        assert!(files.iter().all(|file| file.path().exists()));
        drop(files);
        let left = fs::read_dir(dir.path()).expect("a directory").map(|entry| entry.expect("an entry").path());
        assert_eq!(left.collect::<Vec<_>>(), [snapshot]);
    }

    #[test]
    fn an_inner_directory_is_not_renamed() {
        let plan = |target: &str, wal: &str| {
            let StagingPaths { partial, partial_wal, renames } =
                StagingPaths::new(Path::new(target), Some(Path::new(wal)));
            let text = |path: &Path| path.display().to_string();
            let renames: Vec<String> =
                renames.iter().map(|(from, to)| format!("{}>{}", text(from), text(to))).collect();
            (text(&partial), text(&partial_wal.expect("a log apart")), renames.join(" "))
        };
        let wanted = |partial: &str, wal: &str, renames: &str| (partial.to_owned(), wal.to_owned(), renames.to_owned());
        assert_eq!(plan("/b", "/w"), wanted("/b.partial", "/w.partial", "/w.partial>/w /b.partial>/b"));
        assert_eq!(plan("/b", "/b//wal/"), wanted("/b.partial", "/b.partial/wal", "/b.partial>/b"));
        assert_eq!(plan("b", "./b/x/wal"), wanted("b.partial", "b.partial/x/wal", "b.partial>b"));
        assert_eq!(plan("/w/b", "/w"), wanted("/w.partial/b", "/w.partial", "/w.partial>/w"));
        assert_eq!(plan("/b", "/bb"), wanted("/b.partial", "/bb.partial", "/bb.partial>/bb /b.partial>/b"));
    }
}
