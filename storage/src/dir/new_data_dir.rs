//! Creates a data directory from a snapshot or a backup, so that it is either complete or unusable.
//!
//! - A directory that exists is never renamed or replaced, and nothing is created next to it. So it may be a mount point or a
//!   symbolic link, its parent may be read-only, and it keeps its owner and its mode.
//! - The files are written to `member.partial`, which becomes `member` at the end. A data directory that doesn't exist yet has a
//!   temporary name as well. A separate log directory has a marker instead, and so have the directories in a `member` that exists.
//! - After an error, everything is removed. After a crash, the next attempt removes what is left.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::path::{Component, Path, PathBuf};

use rustix::fs::{FlockOperation, flock};

use super::datadir::{self, DataDir, DataDirError, LOCK_NAME, io_error, name_owner};
use super::incomplete::{self, MARKER_NAME, STAGED_NAME, partial};
use super::ownership::{create_subdirectory, parent};
use crate::etcd::foreign::DATABASE_NAME;
use crate::etcd::layout::{KEPT_NAME, OWN_NAME};
use crate::io::fs::FsMedium;
use crate::io::medium::Medium as _;
use crate::log::format::{Identity, OWNER_NAME};

/// Directories that stay when a script removes `member`, and that a restore leaves alone: that of every ext4 file system, the
/// certificates of `--auto-tls`, and those of a trial or a takeover by 0.3.0 or 0.4.0. A dot and a suffix may follow.
const UNRELATED: [&str; 4] = ["lost+found", "fixtures", OWN_NAME, KEPT_NAME];

/// A data directory that is being written. It is removed when this value is dropped, unless it was published.
#[derive(Debug)]
pub struct NewDataDir {
    // Closed before `staging` removes the files, because NFS keeps a name for each open file.
    directory: DataDir,
    staging: Staging,
}

/// The temporary state of the directories.
#[derive(Debug)]
struct Staging {
    /// The final name of the data directory.
    target: PathBuf,
    /// Its name until it is complete.
    root: PathBuf,
    /// The name of `member` until it is complete.
    member: PathBuf,
    /// The directories that keep their names, once they are marked.
    marked: Vec<FsMedium>,
    /// The directories that didn't exist, inner ones first.
    created: Vec<PathBuf>,
    is_published: bool,
    /// Excludes other attempts.
    _lock: File,
}

impl NewDataDir {
    /// Begins a data directory, with its log in `wal_dir` if that is given. Both directories must be missing or empty.
    ///
    /// # Errors
    /// [`DataDirError::Io`] with [`io::ErrorKind::DirectoryNotEmpty`] and the given path if one has other files.
    pub fn create(data_dir: &Path, wal_dir: Option<&Path>) -> Result<Self, DataDirError> {
        let begun = Self::begin(data_dir, wal_dir);
        begun.map_err(|error| {
            let is_about_wal = |wal: &&Path| matches!(&error, DataDirError::Io { path, .. } if path.starts_with(wal));
            let directory = wal_dir.filter(is_about_wal).unwrap_or(data_dir);
            name_owner(error, directory, rustix::process::geteuid().as_raw())
        })
    }

    fn begin(data_dir: &Path, wal_dir: Option<&Path>) -> Result<Self, DataDirError> {
        let target = destination(data_dir);
        let root = if target.exists() { target.clone() } else { partial(&target) };
        let (published, staged) = (target.join("member"), root.join(STAGED_NAME));
        let is_in_place = published.is_dir();
        let member = if is_in_place { published.clone() } else { staged.clone() };
        let wal = wal_dir.map(|wal| match (below(wal, &published), below(wal, &target)) {
            (Some(inner), _) => member.join(inner),
            (None, Some(inner)) => root.join(inner),
            (None, None) => destination(wal),
        });

        // The directories may contain each other, and what an earlier attempt has left.
        let parts = [member.join("wal"), member.join("snap")];
        let mut own = vec![target.clone(), staged, member.join(STAGED_NAME)];
        own.extend(parts.iter().chain(&wal).cloned());
        own.extend(incomplete::is_marked(&parts[1]).then(|| parts[1].join(DATABASE_NAME)));
        check_empty(data_dir, data_dir, &own)?;
        if is_in_place {
            [&member].into_iter().chain(&parts).try_for_each(|inner| check_empty(data_dir, inner, &own))?;
            // A member has used the directory, and its log may be on another disk.
            let is_attempt = member.join(STAGED_NAME).exists() || incomplete::is_marked(&parts[1]);
            if member.join(LOCK_NAME).exists() && !is_attempt {
                return Err(not_empty(data_dir, "member".as_ref()));
            }
        }
        wal_dir.map_or(Ok(()), |wal| check_empty(wal, wal, &own))?;
        if root != target {
            own.push(root.join("member"));
            check_empty(&root, &root, &own)?;
        }

        let ancestors = parts.iter().chain(&wal).flat_map(|path| path.ancestors());
        let mut created: Vec<PathBuf> = ancestors.filter(|path| !path.exists()).map(Path::to_owned).collect();
        created.sort_by(|one, other| other.cmp(one));
        datadir::create(&root, None)?;
        let lock = lock(&root, data_dir)?;
        if datadir::is_locked(&root.join("member").join(LOCK_NAME)) {
            return Err(DataDirError::Locked { directory: root, pid: None });
        }

        let mut staging =
            Staging { target, root, member, marked: Vec::new(), created, is_published: false, _lock: lock };
        staging.remove_temporary()?;
        let scratch = staging.scratch();
        create_subdirectory(&scratch).map_err(io_error("create", &scratch))?;
        let directory = DataDir::open_member(&staging.root, staging.member.clone(), wal.as_deref())?;

        let staying = [(is_in_place || wal.is_some()).then(|| directory.wal()), is_in_place.then(|| directory.snap())];
        for part in staying.into_iter().flatten() {
            discard(part).and_then(|()| incomplete::mark(part)).map_err(io_error("write to", part.path()))?;
            staging.marked.push(part.clone());
        }
        Ok(Self { directory, staging })
    }

    /// The directories to fill.
    pub const fn directory(&self) -> &DataDir {
        &self.directory
    }

    /// An unused path on the same disk for a temporary file or directory. It is removed at the end.
    #[must_use]
    pub fn scratch_path(&self, name: &str) -> PathBuf {
        self.staging.scratch().join(name)
    }

    /// Makes the directory usable for the member `owner`. The caller must have synced all files.
    pub fn publish(mut self, owner: &Identity) -> Result<(), DataDirError> {
        let (staged, member) = (self.staging.member.clone(), self.staging.root.join("member"));
        let scratch = self.staging.scratch();
        fs::remove_dir_all(&scratch).map_err(io_error("remove", &scratch))?;
        sync(&staged.join("snap"))?;
        self.directory.write_owner(owner)?;

        let Staging { target, root, is_published, .. } = &mut self.staging;
        if staged != member {
            fs::rename(&staged, &member).map_err(io_error("rename to", &member))?;
        }
        *is_published = root == target;
        sync(root)?;
        if root != target {
            fs::rename(&*root, &*target).map_err(io_error("rename to", target))?;
            *is_published = true;
            sync(parent(target))?;
        }
        self.directory.unmark()
    }
}

impl Staging {
    /// The directory for temporary files. Its name keeps a member from starting before the marked directories have files.
    fn scratch(&self) -> PathBuf {
        self.member.join(STAGED_NAME)
    }

    /// Removes the temporary directories of this or an earlier attempt.
    fn remove_temporary(&self) -> Result<(), DataDirError> {
        // An attempt may have ended between its two renames.
        let renamed = (self.root != self.target).then(|| self.root.join("member"));
        let mut found =
            renamed.into_iter().chain([self.root.join(STAGED_NAME), self.scratch()]).filter(|path| path.exists());
        found.try_for_each(|path| fs::remove_dir_all(&path).map_err(io_error("remove", &path)))
    }
}

impl Drop for Staging {
    /// Ignores errors, because what remains is still recognized as incomplete.
    fn drop(&mut self) {
        if self.is_published {
            return;
        }

        // Before the first marker, these files may belong to a member that has just started.
        if !self.marked.is_empty() {
            let _ = [OWNER_NAME, LOCK_NAME].map(|name| fs::remove_file(self.member.join(name)));
        }
        for part in self.marked.drain(..) {
            let _ = discard(&part).and_then(|()| part.remove(LOCK_NAME));
        }
        let _ = self.remove_temporary();
        let temporary = (self.root != self.target).then_some(&self.root);
        for directory in temporary.into_iter().chain(&self.created) {
            let _ = fs::remove_dir(directory);
        }
    }
}

/// Like [`incomplete::discard`], and also removes the file of [`DataDir::leave_copy`].
fn discard(directory: &FsMedium) -> io::Result<()> {
    if incomplete::is_marked(directory.path()) && directory.path().join(DATABASE_NAME).is_file() {
        directory.remove(DATABASE_NAME)?;
    }
    incomplete::discard(directory)
}

/// The path at which a directory is or will be. It differs from `path` for a symbolic link to a missing directory.
fn destination(path: &Path) -> PathBuf {
    let path: PathBuf = path.components().collect();
    match (path.try_exists(), fs::read_link(&path)) {
        (Ok(false), Ok(link)) => destination(&parent(&path).join(link)),
        _ => path,
    }
}

/// The path of `inner` relative to `outer`. `None` if `inner` isn't `outer` or inside it. Neither has to exist.
fn below(inner: &Path, outer: &Path) -> Option<PathBuf> {
    let resolved = |path: &Path| {
        path.ancestors().find_map(|known| Some(known.canonicalize().ok()?.join(path.strip_prefix(known).ok()?)))
    };
    let relative = |inner: &Path, outer: &Path| {
        let rest = inner.strip_prefix(outer).ok()?;
        rest.components().all(|part| part != Component::ParentDir).then(|| rest.to_owned())
    };
    let (inner, outer) = (std::path::absolute(inner).ok()?, std::path::absolute(outer).ok()?);
    relative(&inner, &outer).or_else(|| relative(&resolved(&inner)?, &resolved(&outer)?))
}

/// Checks that a directory is missing or has no data. It may contain the paths `own`, and the files of an incomplete log.
/// The error is about `given`, which is that directory or contains it.
fn check_empty(given: &Path, directory: &Path, own: &[PathBuf]) -> Result<(), DataDirError> {
    let entries = match fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries.map_err(io_error("open", directory))?,
    };

    let own: Vec<PathBuf> = own.iter().filter_map(|path| below(path, directory)).collect();
    let is_marked = incomplete::is_marked(directory);
    let is_expected = |name: &OsStr| {
        [LOCK_NAME, MARKER_NAME].iter().any(|known| name == *known)
            || UNRELATED.iter().any(|known| name == *known || Path::new(name).file_stem() == Some(known.as_ref()))
            || own.iter().any(|path| path.starts_with(name))
            || is_marked && name.to_str().is_some_and(incomplete::is_written)
    };
    for entry in entries {
        let name = entry.map_err(io_error("list", directory))?.file_name();
        if !is_expected(&name) {
            let name = directory.strip_prefix(given).ok().and_then(|inner| inner.iter().next()).unwrap_or(&name);
            return Err(not_empty(given, name));
        }
    }
    Ok(())
}

fn not_empty(directory: &Path, name: &OsStr) -> DataDirError {
    let why = format!("it is not empty: move {name:?} away, or choose another directory");
    io_error("write to", directory)(io::Error::new(io::ErrorKind::DirectoryNotEmpty, why))
}

/// Locks the directory itself, so that no file remains in it.
fn lock(root: &Path, data_dir: &Path) -> Result<File, DataDirError> {
    let opened = File::open(root).map_err(io_error("open", root))?;
    match flock(&opened, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(opened),
        Err(rustix::io::Errno::WOULDBLOCK) => Err(DataDirError::Locked { directory: data_dir.to_owned(), pid: None }),
        Err(error) => Err(io_error("lock", root)(error.into())),
    }
}

fn sync(directory: &Path) -> Result<(), DataDirError> {
    File::open(directory).and_then(|opened| opened.sync_all()).map_err(io_error("sync", directory))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;
    use crate::ids::{ClusterId, MemberId};
    use crate::log::wal::{Wal, WalOptions};

    const OWNER: Identity = Identity { cluster: ClusterId::new(1), member: MemberId::new(2) };
    /// The data directory, the log directory, and the directories that exist before.
    const LAYOUTS: [(&str, Option<&str>, &[&str]); 16] = [
        ("a/data/", None, &[]),
        ("data", None, &["data/lost+found"]),
        ("link", None, &["data"]),
        ("link", None, &[]),
        ("data", Some("a/wal"), &[]),
        ("data", Some("wal"), &["data/lost+found", "wal/lost+found"]),
        ("data", Some("data/a/wal"), &[]),
        ("link", Some("data/wal"), &["data/wal/lost+found"]),
        ("data", Some("data/member/wal"), &["data"]),
        ("data", Some("data"), &["data"]),
        ("data", Some("data/../wal"), &["data"]),
        ("wal/data", Some("wal"), &[]),
        ("data", None, &["data/member/lost+found"]),
        ("data", None, &["data/member/wal/lost+found", "data/member/snap"]),
        ("data", Some("wal"), &["data/member"]),
        ("data", Some("data/member/wal"), &["data/member/wal/lost+found"]),
    ];

    fn paths_below(directory: &Path) -> Vec<PathBuf> {
        let entries = fs::read_dir(directory).into_iter().flatten().map(|entry| entry.unwrap().path());
        let mut paths: Vec<_> = entries.flat_map(|path| [paths_below(&path), vec![path]].concat()).collect();
        paths.sort();
        paths
    }

    fn write_log(directory: &DataDir) {
        let options = WalOptions { segment_bytes: 16 << 10, spares: 0, epoch_seed: 1 };
        Wal::create(directory.wal().clone(), OWNER, options).unwrap();
    }

    /// Calls `test` with the scratch directory and both directories of each layout.
    fn for_each_layout(test: impl Fn(&Path, &Path, Option<&Path>)) {
        for (data, wal, existing) in LAYOUTS {
            eprintln!("{data}, {wal:?}, {existing:?}");
            let scratch = tempfile::tempdir().unwrap();
            let path = |name| scratch.path().join(name);
            existing.iter().for_each(|name| fs::create_dir_all(path(*name)).unwrap());
            symlink("data", path("link")).unwrap();
            test(scratch.path(), &path(data), wal.map(path).as_deref());
        }
    }

    #[test]
    fn a_failed_attempt_leaves_nothing() {
        for_each_layout(|scratch, data, wal| {
            let before = paths_below(scratch);
            write_log(NewDataDir::create(data, wal).unwrap().directory());
            assert_eq!(paths_below(scratch), before);
        });
    }

    #[test]
    fn an_interrupted_attempt_is_unusable_and_can_be_repeated() {
        for_each_layout(|scratch, data, wal| {
            let mut killed = NewDataDir::create(data, wal).unwrap();
            write_log(killed.directory());
            assert!(matches!(NewDataDir::create(data, wal), Err(DataDirError::Locked { .. })));
            // Like a killed process, this only closes the files.
            killed.staging.is_published = true;
            let root = killed.staging.root.clone();
            drop(killed);
            for directory in [data, &root] {
                let error = DataDir::open(directory, wal).unwrap_err().to_string();
                assert!(error.contains("has not finished") || data.is_symlink() && !data.exists(), "{error}");
            }

            let new = NewDataDir::create(data, wal).unwrap();
            write_log(new.directory());
            new.publish(&OWNER).unwrap();
            let left = format!("{:?}", paths_below(scratch)).replace(scratch.to_str().unwrap(), "");
            assert!(!left.contains(".partial") && !left.contains(MARKER_NAME), "{left}");
            assert!(DataDir::open(data, wal).unwrap().has_owner());
            assert!(scratch.join("link").is_symlink());

            let complete = paths_below(scratch);
            assert!(NewDataDir::create(data, wal).unwrap_err().to_string().contains("it is not empty"));
            assert_eq!(paths_below(scratch), complete);
        });
    }

    #[test]
    fn the_files_of_others_are_never_replaced() {
        let scratch = tempfile::tempdir().unwrap();
        let path = |name| scratch.path().join(name);
        write_log(&DataDir::open(&path("old"), Some(&path("wal"))).unwrap());
        fs::create_dir_all(path("mine.partial/notes")).unwrap();
        let before = paths_below(scratch.path());

        for (data, wal) in [("new", Some("wal")), ("old", None), ("old", Some("old/member/wal")), ("mine", None)] {
            let error = NewDataDir::create(&path(data), wal.map(path).as_deref()).unwrap_err();
            assert!(error.to_string().contains("it is not empty"), "{error}");
            assert_eq!(paths_below(scratch.path()), before);
        }
    }

    #[test]
    fn a_marker_no_longer_counts_after_the_rename() {
        let scratch = tempfile::tempdir().unwrap();
        let (data, wal) = (scratch.path().join("data"), scratch.path().join("wal"));
        let new = NewDataDir::create(&data, Some(&wal)).unwrap();
        write_log(new.directory());
        new.publish(&OWNER).unwrap();
        fs::write(wal.join(MARKER_NAME), "").unwrap();

        DataDir::discard_incomplete(&data, Some(&wal)).unwrap();
        DataDir::open(&data, Some(&wal)).unwrap().note_owner(&OWNER).unwrap();
        assert!(!incomplete::is_marked(&wal));
    }
}
