//! Checks whether the process can use or create a directory, and says what the operator has to change otherwise.

use std::fmt;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use rustix::fs::{Access, access};

use crate::shell::host::messages::why;

/// The reason why a directory can't be used.
#[derive(Debug)]
pub struct Unusable {
    directory: PathBuf,
    /// The directory itself, or the parent at which the check has failed.
    at: PathBuf,
    error: io::Error,
}

impl Unusable {
    /// What the operator has to change, if the owner of the directory or the sandbox of a service may be the cause.
    pub fn remedy(&self) -> Option<String> {
        let in_unit =
            |line: &str| format!("If ringd runs under systemd, add `{line}` to [Service] with `systemctl edit`");
        let at = std::path::absolute(&self.at).ok()?;
        let give = format!("Give {} to the user of ringd with `chown -R`", self.directory.display());

        match self.error.kind() {
            ErrorKind::ReadOnlyFilesystem => {
                let quote = if at.to_string_lossy().contains(' ') { "\"" } else { "" };
                let line = format!("ReadWritePaths={quote}{}{quote}", at.display());
                Some(format!("{}. Otherwise, mount the disk for writing", in_unit(&line)))
            }
            ErrorKind::PermissionDenied if at.starts_with("/home") || at.starts_with("/root") => {
                Some(format!("{give}. {}", in_unit("ProtectHome=false")))
            }
            ErrorKind::PermissionDenied => Some(give),
            _ => None,
        }
    }
}

impl fmt::Display for Unusable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "cannot use directory {}: {}: {}", self.directory.display(), self.at.display(), why(&self.error))?;
        self.remedy().map_or(Ok(()), |remedy| write!(f, ". {remedy}"))
    }
}

/// Checks the directory, or its closest parent that exists.
///
/// # Errors
/// That isn't a directory which the process may read and change.
pub fn check(directory: &Path) -> Result<(), Unusable> {
    let mut at = directory;
    loop {
        let here = if at.as_os_str().is_empty() { Path::new(".") } else { at };
        let fail = |error| Unusable { directory: directory.to_owned(), at: here.to_owned(), error };
        match std::fs::metadata(here) {
            Ok(found) if !found.is_dir() => return Err(fail(ErrorKind::NotADirectory.into())),
            Ok(_) => {
                let wanted = Access::READ_OK | Access::WRITE_OK | Access::EXEC_OK;
                return access(here, wanted).map_err(|error| fail(error.into()));
            }
            Err(error) if error.kind() == ErrorKind::NotFound => at = at.parent().ok_or_else(|| fail(error))?,
            Err(error) => return Err(fail(error)),
        }
    }
}
