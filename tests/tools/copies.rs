//! Makes backups, and starts members with them.

use std::path::Path;

use ringd_testkit::{Instance, Server};

use super::common::{all_text, ringctl};

pub fn try_backup(args: &[&str], from: &Path, to: &Path) -> (bool, String) {
    let (from, to) = (from.display().to_string(), to.display().to_string());
    let output = ringctl("2", &[&["backup", "--data-dir", &from, "--backup-dir", &to], args].concat());
    (output.status.success(), all_text(&output))
}

/// Makes a backup and returns what ringctl prints.
pub fn backup(args: &[&str], from: &Path, to: &Path) -> String {
    let (succeeded, output) = try_backup(args, from, to);
    assert!(succeeded, "{output}");
    output
}

/// Starts a new cluster with the data of a backup.
pub fn start_copy(data_dir: &Path) -> (Instance, Server) {
    let mut instance = Instance::at(data_dir);
    instance.flags = vec!["--force-new-cluster".to_owned()];
    let server = instance.start();
    (instance, server)
}
