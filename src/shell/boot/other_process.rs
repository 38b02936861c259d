//! `--check-process`: the settings of a running etcd or ringd, which are often spread over a unit and the files that it names.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, Stat, stat, statat};
use rustix::process::{Gid, Uid, geteuid};
use rustix::thread::{set_thread_gid, set_thread_groups, set_thread_uid};

use crate::config::server::Config;
use crate::shell::host::messages::why;

/// A running member.
pub struct OtherProcess {
    /// Its root directory, with its mounts.
    root: File,
    /// Without the name of the program.
    pub args: Vec<OsString>,
    pub variables: Vec<(OsString, OsString)>,
}

impl OtherProcess {
    /// Reads the settings, and takes the working directory, the user and the groups of the process. Threads that exist already
    /// would keep their user, so there must be none.
    ///
    /// # Errors
    /// The process isn't a member, or belongs to another user and this one isn't root.
    pub fn imitate(pid: &str) -> Result<Self, String> {
        let path = Path::new("/proc").join(pid);
        let fail = |error: io::Error| match error.kind() {
            io::ErrorKind::NotFound => {
                format!("there is no process {pid}: start etcd, and give the output of `pidof etcd`")
            }
            _ => format!("cannot check process {pid}: {}. Run this command as root", why(&error)),
        };

        let mut args = words(&path.join("cmdline")).map_err(fail)?;
        let program = PathBuf::from(if args.is_empty() { OsString::new() } else { args.remove(0) });
        let name = program.file_name().unwrap_or_default().as_bytes();
        if !name.starts_with(b"etcd") && !name.starts_with(b"ringd") {
            return Err(format!("process {pid} runs {program:?}, not etcd or ringd: give the output of `pidof etcd`"));
        }

        let variables = words(&path.join("environ")).map_err(fail)?.iter().filter_map(|word| variable(word)).collect();
        std::env::set_current_dir(path.join("cwd")).map_err(fail)?;
        let root = File::open(path.join("root")).map_err(fail)?;
        take_user(&path).map_err(fail)?;
        Ok(Self { root, args, variables })
    }

    /// A message if the path of the data directory means another directory for the process, or none.
    #[must_use]
    pub fn problem(&self, config: &Config) -> Option<String> {
        let directory = &config.data_dir;
        let identity = |found: Stat| (found.st_dev, found.st_ino);
        // Below the other root, the kernel would resolve absolute symbolic links in this process's root.
        let is_same = std::fs::canonicalize(directory).is_ok_and(|real| {
            let theirs = statat(&self.root, real.strip_prefix("/").unwrap_or(&real), AtFlags::empty());
            theirs.is_ok() && theirs.map(identity) == stat(&real).map(identity)
        });

        (!is_same).then(|| {
            format!(
                "the data directory {} of the process isn't at this path here, as in a container. Run `ringd --check-config` with \
                 the settings above and the paths of this machine",
                directory.display()
            )
        })
    }
}

/// The parts of a file, each of which ends with a zero byte.
fn words(path: &Path) -> io::Result<Vec<OsString>> {
    let bytes = std::fs::read(path)?;
    let words = bytes.split_inclusive(|&byte| byte == 0).map(|word| word.strip_suffix(b"\0").unwrap_or(word));
    Ok(words.map(|word| OsStr::from_bytes(word).to_owned()).collect())
}

fn variable(word: &OsStr) -> Option<(OsString, OsString)> {
    let mut parts = word.as_bytes().splitn(2, |&byte| byte == b'=').map(|part| OsStr::from_bytes(part).to_owned());
    Some((parts.next()?, parts.next()?))
}

/// Only then the check sees the permissions that a start will have.
fn take_user(process: &Path) -> io::Result<()> {
    if !geteuid().is_root() {
        return Ok(());
    }

    let status = std::fs::read(process.join("status"))?;
    let status = String::from_utf8_lossy(&status);
    let numbers = |field: &str| -> Vec<u32> {
        let line = status.lines().find_map(|line| line.strip_prefix(field)).unwrap_or_default();
        line.split_whitespace().filter_map(|number| number.parse().ok()).collect()
    };
    // The real ID comes first.
    let effective = |field| numbers(field).get(1).copied().ok_or(io::ErrorKind::InvalidData);

    set_thread_groups(&numbers("Groups:").into_iter().map(Gid::from_raw).collect::<Vec<_>>())?;
    set_thread_gid(Gid::from_raw(effective("Gid:")?))?;
    Ok(set_thread_uid(Uid::from_raw(effective("Uid:")?))?)
}
