//! A control group that limits the memory of a server, with version 1 or 2 of the kernel's interface.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use ringd_testkit::bench::Error;

const REMOVAL_ATTEMPTS: usize = 50;
const REMOVAL_PAUSE: Duration = Duration::from_millis(20);

/// Removed when dropped. Its processes must have ended before.
pub struct MemoryGroup {
    path: PathBuf,
    /// The file that counts the processes that the kernel has killed because the group had no more memory.
    events: &'static str,
}

impl MemoryGroup {
    /// Creates a group below [`parent_group`].
    pub fn create(limit_bytes: u64) -> Result<MemoryGroup, Error> {
        let (parent, is_v2) = parent_group()?;
        let path = parent.join(format!("ringd-bench-{}", std::process::id()));
        let failed = |error: io::Error| {
            format!(
                "cannot create the control group {} to limit the memory of the servers: {error}. Run the benchmark as \
                 a user who may create control groups, such as root",
                path.display()
            )
        };
        fs::create_dir(&path).map_err(failed)?;
        let (limit, swap, events) = if is_v2 {
            ("memory.max", "memory.swap.max", "memory.events")
        } else {
            ("memory.limit_in_bytes", "memory.swappiness", "memory.oom_control")
        };
        // The group is removed if its limit can't be set.
        let group = MemoryGroup { path: path.clone(), events };
        fs::write(path.join(limit), limit_bytes.to_string()).map_err(failed)?;
        // Without swap space, the kernel may not have this file.
        fs::write(path.join(swap), "0").ok();
        Ok(group)
    }

    /// The file to which a process writes its ID to join the group.
    pub fn processes(&self) -> PathBuf {
        self.path.join("cgroup.procs")
    }

    /// Whether the kernel has killed a process because the group had no more memory.
    pub fn has_killed(&self) -> Result<bool, Error> {
        let text = fs::read_to_string(self.path.join(self.events))?;
        let count = text.lines().find_map(|line| line.strip_prefix("oom_kill "));
        Ok(count.ok_or("the kernel doesn't count killed processes")? != "0")
    }
}

impl Drop for MemoryGroup {
    fn drop(&mut self) {
        // The kernel may need a moment to release the last process.
        for _ in 0..REMOVAL_ATTEMPTS {
            match fs::remove_dir(&self.path) {
                Err(error) if error.kind() == io::ErrorKind::ResourceBusy => thread::sleep(REMOVAL_PAUSE),
                Err(error) => return eprintln!("small_memory: cannot remove {}: {error}", self.path.display()),
                Ok(()) => return,
            }
        }
        eprintln!("small_memory: cannot remove {}, because it still has processes", self.path.display());
    }
}

/// The group below which a group with a memory limit can be created, and whether the kernel's interface has version 2.
fn parent_group() -> Result<(PathBuf, bool), Error> {
    let text = fs::read_to_string("/proc/self/cgroup")?;
    // Each line is `NUMBER:CONTROLLERS:PATH`. Version 2 has no controllers there.
    let groups = || text.lines().filter_map(|line| line.split_once(':')?.1.split_once(':'));
    let v1 = groups().find(|(controllers, _)| controllers.split(',').any(|controller| controller == "memory"));
    let v2 = groups().find(|(controllers, _)| controllers.is_empty());
    let (root, (_, path), is_v2) = match (v1, v2) {
        (Some(v1), _) => (Path::new("/sys/fs/cgroup/memory"), v1, false),
        (None, Some(v2)) => (Path::new("/sys/fs/cgroup"), v2, true),
        (None, None) => return Err("the kernel has no control groups, which limit the memory of the servers".into()),
    };
    // In a container, the path may be that on the host, and `root` is the group itself. In version 2, a group with
    // processes, such as that of this process, can't limit the memory of the groups below it.
    // So the nearest ancestor that exists (version 1) or enables the memory controller (version 2) is used.
    let group = root.join(path.trim_start_matches('/'));
    let can_limit = |group: &&Path| {
        let controllers = fs::read_to_string(group.join("cgroup.subtree_control")).unwrap_or_default();
        if is_v2 { controllers.split_whitespace().any(|name| name == "memory") } else { group.is_dir() }
    };
    let parent = group.ancestors().take_while(|group| group.starts_with(root)).find(can_limit);
    let parent = parent.ok_or_else(|| {
        format!(
            "the control groups in {} can't limit the memory of the servers: the memory controller is off",
            root.display()
        )
    })?;
    Ok((parent.to_owned(), is_v2))
}
