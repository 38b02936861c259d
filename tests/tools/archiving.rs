//! Starts members with an archive, and reads it.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use ringd_testkit::{Instance, Server};
use rustix::process::Signal;

use super::common::{RINGWAL, text};

pub fn archiving(archive: &Path, flags: &[&str]) -> Instance {
    Instance::with_flags(&[&[format!("--ringd-archive-dir={}", archive.display()).as_str()], flags].concat())
}

/// The value of a key, or the reason why the archive has none.
pub fn show(archive: &Path, key: &str) -> String {
    let output = Command::new(&*RINGWAL).arg("show").arg(archive).arg(key).output().expect("ringwal runs");
    text(if output.status.success() { &output.stdout } else { &output.stderr }).trim_end().to_owned()
}

/// Stops a member cleanly, and returns its messages.
pub fn stop(mut server: Server) -> String {
    server.signal(Signal::TERM.as_raw());
    server.wait_for_exit();
    server.wait_for_log("stopped");
    server.stderr()
}

pub fn files(directory: &Path) -> Vec<PathBuf> {
    let mut files: Vec<_> = fs::read_dir(directory).into_iter().flatten().flatten().map(|file| file.path()).collect();
    files.sort();
    files
}
