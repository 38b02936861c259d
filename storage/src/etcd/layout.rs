//! Where the files of both programs are before and after the exchange.
//!
//! `member.ringd` and `member.etcd` are inside `member`, because scripts remove that directory and expect that nothing is left.
//! The exchange renames files, which only works within one mount, so a mount point further down has its own two.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use super::error::{DirError, failed};
use super::temporary::TemporaryFile;
use crate::dir::datadir;
use crate::dir::ownership::create_subdirectory;
use crate::io::fs::FsMedium;
use crate::io::medium::Medium as _;

/// Has ringd's files during a trial.
pub(crate) const OWN_NAME: &str = "member.ringd";
/// Has etcd's files after the exchange.
pub(crate) const KEPT_NAME: &str = "member.etcd";

/// The directory of the log or of the snapshots.
#[derive(Clone, Debug)]
pub(super) struct Part {
    /// Has etcd's files before the exchange, and ringd's afterwards.
    pub path: PathBuf,
    /// The name of its counterparts in [`OWN_NAME`] and [`KEPT_NAME`].
    pub name: &'static str,
    /// The directories that may contain those two, the preferred one first.
    roots: Vec<PathBuf>,
}

impl Part {
    /// The directory that contains [`OWN_NAME`] with this part.
    pub fn root(&self) -> Option<&PathBuf> {
        self.roots.iter().find(|root| root.join(OWN_NAME).join(self.name).is_dir())
    }

    /// Creates the directory for ringd's files at the first place from which they can be renamed.
    pub fn create_own(&self) -> Result<PathBuf, DirError> {
        let probe = TemporaryFile::create(&self.path)?;
        let is_reachable = |root: &&PathBuf| {
            let target = root.join(format!("{OWN_NAME}.tmp"));
            fs::rename(&probe.path, &target).and_then(|()| fs::remove_file(&target)).is_ok()
        };

        let own = self.roots.iter().find(is_reachable).unwrap_or(&self.path).join(OWN_NAME).join(self.name);
        create_subdirectory(&own).map_err(failed("create", &own))?;
        Ok(own)
    }
}

/// The directories of a member.
#[derive(Clone, Debug)]
pub(super) struct Layout {
    pub member: PathBuf,
    pub wal: Part,
    pub snap: Part,
    has_separate_wal: bool,
}

impl Layout {
    pub fn new(data_dir: &Path, wal_dir: Option<&Path>) -> Self {
        Self::with_member(data_dir, data_dir.join("member"), wal_dir)
    }

    /// In a copy, the directory `member` can have another name.
    pub fn with_member(data_dir: &Path, member: PathBuf, wal_dir: Option<&Path>) -> Self {
        let part = |name| {
            let path = member.join(name);
            // Only 0.3.0 and 0.4.0 have used the last one, because the one before it is always reachable.
            Part { roots: vec![member.clone(), path.clone(), data_dir.to_owned()], path, name }
        };
        let separate = |path: &Path| Part { path: path.to_owned(), name: "wal", roots: vec![path.to_owned()] };

        let (wal, snap) = (wal_dir.map_or_else(|| part("wal"), separate), part("snap"));
        Self { member, wal, snap, has_separate_wal: wal_dir.is_some() }
    }

    pub const fn parts(&self) -> [&Part; 2] {
        [&self.wal, &self.snap]
    }

    /// Takes the locks of an ordinary data directory. etcd ignores their files.
    pub fn lock(&self) -> Result<Vec<File>, DirError> {
        let directories = [Some(&self.member), self.has_separate_wal.then_some(&self.wal.path)];
        directories.into_iter().flatten().map(|directory| Ok(datadir::lock(directory)?)).collect()
    }

    /// The existing directories of ringd's log and snapshots.
    pub fn own(&self) -> [Option<PathBuf>; 2] {
        self.parts().map(|part| Some(part.root()?.join(OWN_NAME).join(part.name)))
    }

    /// Removes [`OWN_NAME`] with all its files.
    pub fn remove_own(&self) -> Result<(), DirError> {
        let all = self.parts().into_iter().flat_map(|part| &part.roots).map(|root| root.join(OWN_NAME));
        all.filter(|own| own.exists()).try_for_each(|own| fs::remove_dir_all(&own).map_err(failed("remove", &own)))
    }
}

/// The names in a directory, sorted.
pub(super) fn names(directory: &Path) -> Result<Vec<String>, DirError> {
    FsMedium::open(directory).and_then(|medium| medium.list()).map_err(failed("list", directory))
}

/// Removes a file if it exists.
pub(super) fn remove(path: &Path) -> Result<(), DirError> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result.map_err(failed("remove", path)),
    }
}
