//! The record of a round: what the operator has done, and the output of each process. It stays if the round fails.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use ringd_testkit::scratch_on_disk;
use tempfile::TempDir;
use time::OffsetDateTime;

/// Members log these texts only because of a defect, at any level.
const DEFECTS: [&str; 4] =
    ["panic", "invalid raft message", "a copy of the data directory is in use", "is connected to another process"];

/// Something that a step has done to a host, and that its processes may report as an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cause {
    Removal,
    /// A mount has covered the directory of a running process.
    LateMount,
    FullDisk,
}

/// The errors that each cause explains. Any other error fails the round.
const EXPLAINED: &[(Cause, &str)] = &[
    (Cause::Removal, "the member has been permanently removed from the cluster"),
    (Cause::LateMount, "no longer leads to the files that this member has open"),
    (Cause::FullDisk, "writes are rejected before the log runs out of space"),
    (Cause::FullDisk, "there is only disk space for snapshots of"),
    (Cause::FullDisk, "doesn't fit on this member's disk"),
    (Cause::FullDisk, "No space left on device"),
    (Cause::FullDisk, "this member's disk has no space for the"),
    // The archive must still restore all writes when the member has stopped.
    (Cause::FullDisk, "because the files that wait for it need too much space"),
    (Cause::FullDisk, "which were deleted before they were copied"),
];

pub struct Record {
    /// Each cause with its host.
    pub causes: BTreeSet<(Cause, usize)>,
    dir: TempDir,
    steps: File,
    processes: usize,
}

impl Record {
    pub fn new() -> Self {
        let dir = scratch_on_disk();
        let steps = File::create(dir.path().join("steps")).expect("a file");
        Self { causes: BTreeSet::new(), dir, steps, processes: 0 }
    }

    pub fn path(&self) -> &Path {
        self.dir.path()
    }

    /// Adds a line to the file `steps`, with the time as in the members' output.
    pub fn note(&self, line: &str) {
        let (hour, minute, second, milli) = OffsetDateTime::now_utc().to_hms_milli();
        writeln!(&self.steps, "{hour:02}:{minute:02}:{second:02}.{milli:03} {line}").expect("a file");
    }

    /// The file for the output of a new process.
    pub fn new_output(&mut self, name: &str) -> PathBuf {
        self.processes += 1;
        self.path().join(format!("{:02}-{name}.log", self.processes))
    }

    /// Checks that a process has logged no defect, and no error without a cause. Processes on no host of the cluster have none.
    pub fn check_output(&self, host: Option<usize>, file: &Path) {
        let has_cause = |cause| host.is_some_and(|host| self.causes.contains(&(cause, host)));
        let is_explained = |line: &str| EXPLAINED.iter().any(|&(cause, text)| has_cause(cause) && line.contains(text));
        let is_wrong = |line: &&str| {
            DEFECTS.iter().any(|text| line.contains(text)) || line.contains(" ERROR ") && !is_explained(line)
        };

        let output = String::from_utf8_lossy(&fs::read(file).expect("a file")).into_owned();
        if let Some(line) = output.lines().find(is_wrong) {
            panic!("no step explains this line of {}:\n{line}", file.display());
        }
    }

    /// Copies a directory into the record.
    pub fn keep(&self, directory: &Path, name: &str) {
        let mut copy = Command::new("cp");
        copy.args(["--archive", "--sparse=always"]).arg(directory).arg(self.path().join(name));
        // This runs during a panic, and `cp` prints its errors.
        copy.status().ok();
    }
}

impl Drop for Record {
    fn drop(&mut self) {
        self.dir.disable_cleanup(std::thread::panicking());
    }
}
