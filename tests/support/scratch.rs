//! Temporary directories.

use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use rustix::fs::{StatVfs, StatVfsMountFlags, statvfs};
use tempfile::TempDir;

use crate::programs::target_tmp_dir;

const MEMORY_DIR: &str = "/dev/shm";
/// Enough for all tests that run at the same time.
const MEMORY_FREE_BYTES_MIN: u64 = 3 << 30;
/// The ID of the process follows this in the name of each directory.
const PREFIX: &str = "ringd-test-";

/// A temporary directory, in memory if there is room. Syncs take no time there, so tests don't delay each other.
pub fn scratch() -> TempDir {
    static ROOT: LazyLock<PathBuf> = LazyLock::new(|| {
        remove_leftovers(Path::new(MEMORY_DIR));
        let is_suitable = |found: StatVfs| {
            found.f_bavail * found.f_frsize >= MEMORY_FREE_BYTES_MIN
                && !found.f_flag.intersects(StatVfsMountFlags::NOEXEC | StatVfsMountFlags::RDONLY)
        };
        if statvfs(MEMORY_DIR).is_ok_and(is_suitable) { MEMORY_DIR.into() } else { std::env::temp_dir() }
    });

    create_in(&ROOT)
}

/// A temporary directory on the file system of Cargo's target directory. `/tmp` may be in memory, too.
pub fn scratch_on_disk() -> TempDir {
    create_in(&target_tmp_dir())
}

fn create_in(root: &Path) -> TempDir {
    let prefix = format!("{PREFIX}{}-", std::process::id());
    let created = tempfile::Builder::new().prefix(&prefix).tempdir_in(root);
    created.unwrap_or_else(|error| panic!("cannot create a directory in {}: {error}", root.display()))
}

/// Removes the directories of interrupted runs, which would occupy memory until the next boot.
fn remove_leftovers(root: &Path) {
    for entry in std::fs::read_dir(root).into_iter().flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let Some((process, _)) = name.strip_prefix(PREFIX).and_then(|rest| rest.split_once('-')) else { continue };
        if !Path::new("/proc").join(process).exists() {
            // The directory may belong to another user.
            let _ = std::fs::remove_dir_all(entry.path());
        }
    }
}

#[test]
fn only_directories_of_ended_processes_are_leftovers() {
    let root = scratch();
    let own = create_in(root.path());
    // No process has this ID.
    let [left, foreign] = [format!("{PREFIX}0-x"), "other-0-x".to_owned()].map(|name| root.path().join(name));
    [&left, &foreign].into_iter().for_each(|dir| std::fs::create_dir(dir).expect("a directory"));

    remove_leftovers(root.path());
    assert_eq!([own.path(), &left, &foreign].map(Path::exists), [true, false, true]);
}
