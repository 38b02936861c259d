//! Finds the programs under test.

use std::path::PathBuf;
use std::process::Command;
use std::sync::{Mutex, PoisonError};

const REMEDY: &str = "`.ci/install` installs the programs of the system tests and of the soak";

/// The directory `TARGET_DIR/PROFILE` of the running test or benchmark.
fn profile_dir() -> PathBuf {
    let program = std::env::current_exe().expect("the path of this program");
    program.ancestors().nth(5).expect("cargo's layout: TARGET_DIR/PROFILE/build/PACKAGE/HASH/out/PROGRAM").to_owned()
}

/// The directory that Cargo passes to tests as `CARGO_TARGET_TMPDIR`.
pub(crate) fn target_tmp_dir() -> PathBuf {
    profile_dir().with_file_name("tmp")
}

/// The server. Cargo builds it before it runs a test or benchmark of the package `ringd`.
pub fn ringd_program() -> PathBuf {
    profile_dir().join("ringd")
}

/// The first file with this name in the directories of `PATH`.
pub fn find_in_path(name: &str) -> Option<PathBuf> {
    let paths = std::env::var_os("PATH")?;
    std::env::split_paths(&paths).map(|dir| dir.join(name)).find(|file| file.is_file())
}

/// A program of another project. Panics if it isn't on `PATH`.
pub fn program_in_path(name: &str) -> PathBuf {
    find_in_path(name).unwrap_or_else(|| panic!("there is no {name} on PATH: {REMEDY}"))
}

/// A file or folder that `tests/clients/install.sh` installs. Panics if it is missing.
pub fn installed_path(name: &str) -> PathBuf {
    let path = target_tmp_dir().join("clients").join(name);
    assert!(path.exists(), "there is no {}: {REMEDY}", path.display());
    path
}

/// The etcd on PATH. Panics unless it is version 3.4, whose messages and v2 API the tests expect.
pub fn etcd_program() -> PathBuf {
    let etcd = program_in_path("etcd");
    let output = Command::new(&etcd).arg("--version").output().expect("etcd runs");
    let version = String::from_utf8_lossy(&output.stdout);
    assert!(version.contains("etcd Version: 3.4."), "the tests need etcd 3.4 on PATH, as in Debian 12: {version}");
    etcd
}

/// Builds a program of another package of the workspace with the profile of this test or benchmark, and returns its path. Cargo
/// doesn't do that if only some tests are selected.
pub fn build_program(package: &str) -> PathBuf {
    static BUILT: Mutex<Vec<String>> = Mutex::new(Vec::new());

    let dir = profile_dir();
    let mut built_packages = BUILT.lock().unwrap_or_else(PoisonError::into_inner);
    if built_packages.iter().any(|built| built == package) {
        return dir.join(package);
    }

    let target_dir = dir.parent().expect("cargo's layout: TARGET_DIR/PROFILE/ringd");
    let mut cargo = Command::new(env!("CARGO"));
    // `--workspace` and `--examples` select the features that dependencies have in tests, so that they aren't rebuilt.
    cargo.args(["build", "--quiet", "--workspace", "--examples", "--bin", package, "--target-dir"]).arg(target_dir);
    cargo.current_dir(env!("CARGO_MANIFEST_DIR"));
    if let Some(profile) = dir.file_name().filter(|profile| *profile != "debug") {
        cargo.arg("--profile").arg(profile);
    }

    let built = cargo.status().unwrap_or_else(|e| panic!("cannot run cargo to build {package}: {e}"));
    assert!(built.success(), "building {package} failed: {built}");
    built_packages.push(package.to_owned());
    dir.join(package)
}

/// Builds the examples of the libraries like [`build_program`], and returns the path of one.
pub fn build_example(name: &str) -> PathBuf {
    build_program("ringctl").with_file_name("examples").join(name)
}
