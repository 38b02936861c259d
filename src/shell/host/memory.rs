//! The memory that this process can use.

use std::fs::read_to_string;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use ringd_storage::io::fallback;
use ringd_storage::io::fs::FsMedium;

const GROUPS: &str = "/sys/fs/cgroup";
const OWN_GROUPS: &str = "/proc/self/cgroup";

/// The limit of the process's control groups, or the memory of the machine if that is less. `None` if it can't be determined.
#[must_use]
pub fn available() -> Option<u64> {
    lowest_limit().map(|(limit, _)| limit).into_iter().chain(of_machine()).min()
}

/// The [`available`] memory without the part for the directories of a member, whose space is limited to that part.
///
/// Files on tmpfs count towards the limit of the control group that writes them. They get half of that limit, so that they run
/// out of space like a small disk. Without such a limit, only the size of the tmpfs limits them.
#[must_use]
pub fn available_beside(directories: [&FsMedium; 2]) -> Option<u64> {
    let available = available()?;
    let Some(tmpfs_bytes) = directories.iter().filter_map(|directory| directory.tmpfs_bytes()).max() else {
        return Some(available);
    };

    let on_tmpfs: Vec<_> = directories.into_iter().filter(|directory| directory.tmpfs_bytes().is_some()).collect();
    if of_machine() == Some(available) {
        FsMedium::limit_space(&on_tmpfs, u64::MAX);
        return Some(available);
    }

    let part_bytes = tmpfs_bytes.min(available / 2);
    let used_bytes = FsMedium::limit_space(&on_tmpfs, part_bytes);
    Some(available.saturating_sub(part_bytes.max(used_bytes)))
}

/// Warns if a limit may exist that [`available`] can't see.
pub fn warn_of_hidden_limits() {
    let has_groups = || std::fs::read_dir(GROUPS)?.next().unwrap_or_else(|| Err(ErrorKind::NotFound.into()));
    if let Err(error) = read_to_string(OWN_GROUPS).and_then(|_| has_groups()) {
        let effect =
            "ringd assumes that it has the whole machine. Mount /proc and /sys/fs/cgroup, or set --ringd-memory";
        fallback::warn("cannot read the limits of the control group", error, effect);
    }
}

/// systemd can hide `/proc/meminfo`. In containers of LXC, only that file shows their limit.
fn of_machine() -> Option<u64> {
    let shown = read_to_string("/proc/meminfo").ok().and_then(|meminfo| total_bytes(&meminfo));
    super::raw::machine_bytes().ok().into_iter().chain(shown).min()
}

/// The lowest memory limit of the process's control groups, and the directory of the group with this limit.
fn lowest_limit() -> Option<(u64, PathBuf)> {
    let groups = read_to_string(OWN_GROUPS).ok()?;
    groups.lines().filter_map(|line| limit_of(line, Path::new(GROUPS))).min()
}

/// The kernel's buffers for sockets, which count towards the limit of a control group of version 2.
pub struct SocketBuffers {
    /// The statistics of the group. `None` if no limit includes the buffers.
    statistics: Option<PathBuf>,
}

impl SocketBuffers {
    #[must_use]
    pub fn find() -> Self {
        let group = lowest_limit().map(|(_, group)| group).filter(|group| group.join("memory.max").exists());
        Self { statistics: group.map(|group| group.join("memory.stat")) }
    }

    /// The current size of the buffers of all processes in the group.
    pub fn bytes(&self) -> u64 {
        let text = self.statistics.as_ref().and_then(|path| read_to_string(path).ok()).unwrap_or_default();
        text.lines().find_map(|line| line.strip_prefix("sock ")?.parse().ok()).unwrap_or(0)
    }
}

/// The memory of this process without the pages of files, which the kernel can free at any time.
#[must_use]
pub fn used() -> Option<u64> {
    let effect = "ringd doesn't notice when it runs out of memory, and lacks the metrics of its process. Mount /proc";
    let warn = |error: &io::Error| fallback::warn("cannot read /proc/self/statm", error, effect);
    let statm = read_to_string("/proc/self/statm").inspect_err(warn).ok()?;
    let mut pages = statm.split(' ').skip(1).map(str::parse::<u64>);
    let (resident, of_files) = (pages.next()?.ok()?, pages.next()?.ok()?);
    Some(resident.saturating_sub(of_files) * rustix::param::page_size() as u64)
}

/// The [`used`] memory, if it exceeds `limit_bytes` even after the release of free memory.
#[must_use]
pub fn used_above(limit_bytes: u64) -> Option<u64> {
    let exceeding = || used().filter(|used| *used > limit_bytes);
    exceeding()?;
    super::raw::release_free_memory();
    exceeding()
}

/// Makes the allocator return free memory almost at once. Within a second, snapshots free more than a small process has to spare.
pub fn return_free_memory() {
    super::raw::keep_free_memory(10);
}

/// The value of `MemTotal` in `/proc/meminfo`.
fn total_bytes(meminfo: &str) -> Option<u64> {
    let line = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    line.trim().strip_suffix("kB")?.trim().parse::<u64>().ok().map(|kib| kib << 10)
}

/// Like [`lowest_limit`], for the control group in a line of `/proc/self/cgroup` and the groups that contain that group. `root`
/// is where the groups are mounted. In a container, the line may contain the path on the host, which doesn't exist there, and
/// `root` is the directory of the container's own group.
fn limit_of(line: &str, root: &Path) -> Option<(u64, PathBuf)> {
    let mut fields = line.splitn(3, ':');
    let (_, controllers, path) = (fields.next()?, fields.next()?, fields.next()?);
    // Above `memory.high`, the kernel slows the process down until it is useless.
    let (root, files): (_, &[&str]) = if controllers.is_empty() {
        (root.to_path_buf(), &["memory.max", "memory.high"])
    } else if controllers.split(',').any(|controller| controller == "memory") {
        (root.join("memory"), &["memory.limit_in_bytes"])
    } else {
        return None;
    };
    let group = root.join(path.trim_start_matches('/'));
    let groups = group.ancestors().take_while(|group| group.starts_with(&root));
    // Groups without a limit have the text `max`, or a number above the size of any memory.
    groups
        .flat_map(|group| files.iter().map(move |file| (group, file)))
        .filter_map(|(group, file)| {
            Some((read_to_string(group.join(file)).ok()?.trim().parse().ok()?, group.to_owned()))
        })
        .min()
}

#[cfg(test)]
mod tests {
    use std::fs::{create_dir_all, write};

    use super::*;

    #[test]
    fn the_lowest_limit_of_nested_groups_counts() {
        let root = tempfile::tempdir().unwrap();
        create_dir_all(root.path().join("a/b")).unwrap();
        create_dir_all(root.path().join("memory/a")).unwrap();
        write(root.path().join("a/memory.max"), "1048576\n").unwrap();
        write(root.path().join("a/b/memory.max"), "max\n").unwrap();
        write(root.path().join("memory/memory.limit_in_bytes"), "4096\n").unwrap();
        let limit = |line| limit_of(line, root.path());
        assert_eq!(limit("0::/a/b"), Some((1 << 20, root.path().join("a"))));
        write(root.path().join("a/b/memory.high"), "8192\n").unwrap();
        assert_eq!(limit("0::/a/b"), Some((8192, root.path().join("a/b"))));
        assert_eq!(limit("0::/../../other"), None);
        assert_eq!(limit("5:cpu,memory:/a"), Some((4096, root.path().join("memory"))));
        assert_eq!((limit("6:cpu:/a"), limit("")), (None, None));
    }

    #[test]
    fn socket_buffers_are_read_from_the_statistics_of_the_group() {
        let file = tempfile::NamedTempFile::new().unwrap();
        write(&file, "anon 4096\nsock_throttled 7\nsock 8192\nshmem 0\n").unwrap();
        assert_eq!(SocketBuffers { statistics: Some(file.path().to_owned()) }.bytes(), 8192);
        assert_eq!(SocketBuffers { statistics: None }.bytes(), 0);
    }

    #[test]
    fn the_memory_of_the_machine_is_read() {
        assert_eq!(total_bytes("MemTotal:       24576 kB\nMemFree: 1 kB\n"), Some(24 << 20));
        assert!(available().is_some_and(|bytes| bytes > 1 << 20));
    }
}
