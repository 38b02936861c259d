//! Gives the files that root creates in a data directory to the owner of that directory. Otherwise a restore or a single start
//! with `sudo` would leave files that the service's user can't open.

use std::fs::{DirBuilder, File};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _, fchown};
use std::path::Path;

use rustix::thread::{CapabilitySet, capabilities};

use super::private::FILE_MODE;

/// As in etcd.
pub(crate) const DIRECTORY_MODE: u32 = 0o700;

/// The user and the group that new files get.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ownership {
    user: u32,
    group: u32,
}

impl Ownership {
    /// The ownership for new files in a directory. `None` if they belong to the user of this process, because the directory
    /// does, or because the process can't give files away and still use them.
    #[must_use]
    pub fn inside(directory: impl AsFd) -> Option<Self> {
        let found = rustix::fs::fstat(directory).ok()?;
        let needed = CapabilitySet::CHOWN | CapabilitySet::DAC_OVERRIDE;
        let is_foreign = found.st_uid != rustix::process::geteuid().as_raw();
        let inherits = is_foreign && capabilities(None).is_ok_and(|sets| sets.effective.contains(needed));
        inherits.then_some(Self { user: found.st_uid, group: found.st_gid })
    }

    /// Like [`Self::inside`]. Also `None` if the directory doesn't exist.
    #[must_use]
    pub fn inside_path(directory: &Path) -> Option<Self> {
        Self::inside(File::options().read(true).custom_flags(libc::O_DIRECTORY).open(directory).ok()?)
    }

    /// Whether an existing file belongs to the same user.
    #[must_use]
    pub fn owns(self, file: &Path) -> bool {
        file.metadata().is_ok_and(|found| found.uid() == self.user)
    }
}

/// Changes the owner of a file that this process has just created. A failure is ignored, because some file systems have no
/// owners or don't trust root, and the file is still usable.
pub fn give(file: &File, ownership: Option<Ownership>) {
    if let Some(Ownership { user, group }) = ownership {
        let _ = fchown(file, Some(user), Some(group));
    }
}

/// Creates a private file for the owner of its directory. An earlier one is removed, because it may be a link to any file.
#[doc(hidden)]
pub fn create_file(path: &Path) -> io::Result<File> {
    let _ = std::fs::remove_file(path);
    let file = File::options().write(true).create_new(true).mode(FILE_MODE).open(path)?;
    give(&file, Ownership::inside_path(parent(path)));
    Ok(file)
}

/// Creates a directory and its missing parents, for the owner of the closest parent that exists.
pub fn create_subdirectory(path: &Path) -> io::Result<()> {
    create_directory(path, None)
}

/// Creates a directory and its missing parents with mode 700, and makes their names durable. Existing ones don't change.
/// Without `ownership`, each one gets the owner of its parent.
pub(crate) fn create_directory(path: &Path, ownership: Option<Ownership>) -> io::Result<()> {
    if path.is_dir() {
        return Ok(());
    }
    create_directory(parent(path), ownership)?;

    let ownership = ownership.or_else(|| Ownership::inside_path(parent(path)));
    match DirBuilder::new().mode(DIRECTORY_MODE).create(path) {
        // Another process has created it at the same time.
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists && path.is_dir() => {}
        Err(error) => return Err(error),
        // The owner of the parent may have replaced the directory by a link.
        Ok(()) => {
            give(&File::options().read(true).custom_flags(libc::O_DIRECTORY | libc::O_NOFOLLOW).open(path)?, ownership)
        }
    }
    File::open(parent(path))?.sync_all()
}

/// The directory that contains `path`.
pub(crate) fn parent(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}
