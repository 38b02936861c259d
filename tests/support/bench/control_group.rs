//! A control group that limits the memory or the processor time of a server, with version 1 or 2 of the kernel's interface.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use super::Error;

const REMOVAL_ATTEMPTS: usize = 50;
const REMOVAL_PAUSE: Duration = Duration::from_millis(20);

/// Removed when dropped. Its processes must have ended before.
pub struct ControlGroup {
    path: PathBuf,
    is_v2: bool,
}

impl ControlGroup {
    pub fn with_memory(limit_bytes: u64) -> Result<Self, Error> {
        let group = Self::create("memory")?;
        let (limit, swap) = if group.is_v2 {
            ("memory.max", "memory.swap.max")
        } else {
            ("memory.limit_in_bytes", "memory.swappiness")
        };
        fs::write(group.path.join(limit), limit_bytes.to_string())?;
        // Without swap space, the kernel may not have this file.
        fs::write(group.path.join(swap), "0").ok();
        Ok(group)
    }

    /// The group gets this part of one core in each of the kernel's periods of 100 ms.
    pub fn with_processor(percent: u32) -> Result<Self, Error> {
        let group = Self::create("cpu")?;
        let limit = if group.is_v2 { "cpu.max" } else { "cpu.cfs_quota_us" };
        fs::write(group.path.join(limit), (percent * 1000).to_string())?;
        Ok(group)
    }

    fn create(controller: &str) -> Result<Self, Error> {
        let (parent, is_v2) = parent_group(controller)?;
        let path = parent.join(format!("ringd-bench-{}", std::process::id()));
        fs::create_dir(&path).map_err(|error| {
            format!(
                "cannot create the control group {} to limit the servers: {error}. Run the benchmark as a user who may \
                 create control groups, such as root",
                path.display()
            )
        })?;
        Ok(Self { path, is_v2 })
    }

    /// The file to which a process writes its ID to join the group.
    pub fn processes(&self) -> PathBuf {
        self.path.join("cgroup.procs")
    }

    /// Whether the kernel has killed a process because the group had no more memory.
    pub fn has_killed(&self) -> Result<bool, Error> {
        let text = fs::read_to_string(self.path.join(if self.is_v2 { "memory.events" } else { "memory.oom_control" }))?;
        let count = text.lines().find_map(|line| line.strip_prefix("oom_kill "));
        Ok(count.ok_or("the kernel doesn't count killed processes")? != "0")
    }
}

impl Drop for ControlGroup {
    fn drop(&mut self) {
        // The kernel may need a moment to release the last process.
        for _ in 0..REMOVAL_ATTEMPTS {
            match fs::remove_dir(&self.path) {
                Err(error) if error.kind() == io::ErrorKind::ResourceBusy => thread::sleep(REMOVAL_PAUSE),
                Err(error) => return eprintln!("cannot remove {}: {error}", self.path.display()),
                Ok(()) => return,
            }
        }
        eprintln!("cannot remove {}, because it still has processes", self.path.display());
    }
}

/// The group below which a group with this controller can be created, and whether the kernel's interface has version 2.
fn parent_group(controller: &str) -> Result<(PathBuf, bool), Error> {
    let text = fs::read_to_string("/proc/self/cgroup")?;
    // Each line is `NUMBER:CONTROLLERS:PATH`. Version 2 has no controllers there.
    let groups = || text.lines().filter_map(|line| line.split_once(':')?.1.split_once(':'));
    let v1 = groups().find(|(controllers, _)| controllers.split(',').any(|name| name == controller));
    let v2 = groups().find(|(controllers, _)| controllers.is_empty());
    let (root, (_, path), is_v2) = match (v1, v2) {
        (Some(v1), _) => (Path::new("/sys/fs/cgroup").join(controller), v1, false),
        (None, Some(v2)) => (PathBuf::from("/sys/fs/cgroup"), v2, true),
        (None, None) => return Err("the kernel has no control groups, which limit the servers".into()),
    };
    // In a container, the path may be that on the host, and `root` is the group itself. In version 2, a group with
    // processes, such as that of this process, can't limit the groups below it.
    // So the nearest ancestor that exists (version 1) or enables the controller (version 2) is used.
    let group = root.join(path.trim_start_matches('/'));
    let can_limit = |group: &&Path| {
        let controllers = fs::read_to_string(group.join("cgroup.subtree_control")).unwrap_or_default();
        if is_v2 { controllers.split_whitespace().any(|name| name == controller) } else { group.is_dir() }
    };
    let parent = group.ancestors().take_while(|group| group.starts_with(&root)).find(can_limit);
    let parent = parent.ok_or_else(|| {
        format!("the control groups in {} can't limit the servers: the {controller} controller is off", root.display())
    })?;
    Ok((parent.to_owned(), is_v2))
}
