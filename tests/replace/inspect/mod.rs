//! `ringwal` and `ringctl restore` read the files of a real etcd, and must agree with what that etcd answers.

mod backups;
mod copies;
mod damage;
mod incidents;
mod members;
mod pages;
mod refusals;
mod rescue;
mod restore;
mod results;
mod store;
mod workload;

use std::path::Path;
use std::process::Command;

use ringd_testkit::build_program;
use serde_json::Value;

use super::replacement::Replacement;
use crate::tools::common::text;

fn started(members: usize, flags: &[&str]) -> Replacement {
    let mut cluster = Replacement::new(members, flags);
    cluster.start_etcd();
    cluster
}

/// The exit code, standard output and standard error of a command. The path follows its first word.
fn ringwal(path: &Path, line: &str) -> (i32, String, String) {
    let mut words = line.split(' ');
    let output = Command::new(build_program("ringwal")).args(words.next()).arg(path).args(words).output().unwrap();
    (output.status.code().expect("no signal"), text(&output.stdout), text(&output.stderr))
}

/// The output of a command that must end with this code.
fn printed(code: i32, path: &Path, line: &str) -> String {
    let (found, out, err) = ringwal(path, line);
    assert_eq!(found, code, "{line} {}: {err}", path.display());
    out
}

fn objects(code: i32, path: &Path, line: &str) -> Vec<Value> {
    printed(code, path, &format!("{line} --json")).lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}
