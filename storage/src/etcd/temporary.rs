//! Files in etcd's directories that are removed unless they are completed.

use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use super::error::{DirError, failed};
use super::layout;
use crate::dir::ownership::{self, Ownership};
use crate::dir::private::FILE_MODE;
use crate::log::format::TEMPORARY_SUFFIX;

/// Since version 3.5, etcd removes files that begin with `tmp` from `snap`.
const PREFIX: &str = "tmp-ringd-";

/// A new file. It is removed when this value is dropped, also after a rename, unless it was kept.
#[derive(Debug)]
pub(super) struct TemporaryFile {
    pub file: File,
    pub path: PathBuf,
    is_kept: bool,
}

impl TemporaryFile {
    pub fn create(directory: &Path) -> Result<Self, DirError> {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        let path = directory.join(format!("{PREFIX}{}{TEMPORARY_SUFFIX}", NEXT.fetch_add(1, Ordering::Relaxed)));

        let file = File::options().read(true).write(true).create_new(true).mode(FILE_MODE).open(&path);
        let file = file.map_err(failed("create a file in", directory))?;
        ownership::give(&file, Ownership::inside_path(directory));
        Ok(Self { file, path, is_kept: false })
    }

    /// Creates a file with durable content.
    pub fn with_content(directory: &Path, content: &[u8]) -> Result<Self, DirError> {
        let mut new = Self::create(directory)?;
        new.file.write_all(content).and_then(|()| new.file.sync_all()).map_err(failed("write a file in", directory))?;
        Ok(new)
    }

    /// Gives the file another name in its directory.
    pub fn rename(&mut self, name: &str) -> Result<(), DirError> {
        let path = self.path.with_file_name(name);
        fs::rename(&self.path, &path).map_err(failed("create", &path))?;
        self.path = path;
        Ok(())
    }

    pub const fn keep(&mut self) {
        self.is_kept = true;
    }

    /// Renames the file and keeps it.
    pub fn keep_as(&mut self, name: &str) -> Result<(), DirError> {
        self.rename(name).map(|()| self.keep())
    }
}

impl Drop for TemporaryFile {
    fn drop(&mut self) {
        if !self.is_kept {
            // The next start removes what is left.
            let _ = fs::remove_file(&self.path);
        }
    }
}

/// Removes the files that still have their temporary names.
pub(super) fn remove_all(directory: &Path) -> Result<(), DirError> {
    let names = layout::names(directory)?;
    names.iter().filter(|name| is_temporary(name)).try_for_each(|name| layout::remove(&directory.join(name)))
}

pub(crate) fn is_temporary(name: &str) -> bool {
    name.starts_with(PREFIX)
}
