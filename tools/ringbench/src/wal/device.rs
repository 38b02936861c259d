//! Names the device and the file system of a directory.

use std::fs::{self, File};
use std::os::fd::AsRawFd;
use std::path::Path;

#[derive(Debug, PartialEq)]
pub struct Device {
    /// The source of the mount, such as `/dev/nvme0n1p2`.
    pub name: String,
    pub model: Option<String>,
    pub file_system: String,
    pub options: String,
}

impl Device {
    /// `None` without `/proc`.
    pub fn of(dir: &Path) -> Option<Self> {
        let dir = File::open(dir).ok()?;
        let info = fs::read_to_string(format!("/proc/self/fdinfo/{}", dir.as_raw_fd())).ok()?;
        let mount = info.lines().find_map(|line| line.strip_prefix("mnt_id:"))?.trim();

        let mounts = fs::read("/proc/self/mountinfo").ok()?;
        Self::parse(&String::from_utf8_lossy(&mounts), mount)
    }

    /// Reads the line of a mount in the format of `proc_pid_mountinfo(5)`.
    fn parse(mounts: &str, mount: &str) -> Option<Self> {
        let line = mounts.lines().find(|line| line.split(' ').next() == Some(mount))?;
        let (general, specific) = line.split_once(" - ")?;
        let number = general.split(' ').nth(2)?;
        let [file_system, name, options] = specific.split(' ').collect::<Vec<_>>()[..] else { return None };

        // The model of a partition is that of its parent.
        let read = |parent| fs::read_to_string(format!("/sys/dev/block/{number}/{parent}/device/model")).ok();
        let model = read(".").or_else(|| read("..")).map(|model| model.trim().to_owned());
        Some(Self { name: name.to_owned(), model, file_system: file_system.to_owned(), options: options.to_owned() })
    }
}

#[test]
fn a_mount_is_found_by_its_id() {
    let mounts = "2 1 0:1 / / rw - ext4 /dev/a rw\n21 2 0:0 / /a\\040b rw shared:1 - btrfs /dev/b rw,compress=zstd:3\n";
    let (name, file_system, options) = ("/dev/b".into(), "btrfs".into(), "rw,compress=zstd:3".into());
    assert_eq!(Device::parse(mounts, "21"), Some(Device { name, model: None, file_system, options }));
    assert_eq!(Device::of(Path::new("/proc")).map(|device| device.file_system), Some("proc".into()));
}
