//! Small disks with real file systems. Needs root, `losetup`, `mount` and the `mkfs` of the file system.

use std::fs::File;
use std::path::{Path, PathBuf};

use crate::disk::{run, text, unmount};
use crate::scratch;

/// A file system on a loop device, removed when dropped.
pub struct LoopDisk {
    device: String,
    pub mount: PathBuf,
    _scratch: tempfile::TempDir,
}

impl LoopDisk {
    /// Creates a disk with an empty ext4 file system.
    pub fn new(bytes: u64) -> Self {
        Self::formatted(&["mkfs.ext4", "-q", "-F", "-m", "0"], bytes)
    }

    /// Creates a disk with the file system that the command `mkfs` creates.
    pub fn formatted(mkfs: &[&str], bytes: u64) -> Self {
        Self::formatted_in(scratch(), mkfs, bytes)
    }

    /// Like [`LoopDisk::formatted`], with the image and the mount point in `scratch`.
    pub fn formatted_in(scratch: tempfile::TempDir, mkfs: &[&str], bytes: u64) -> Self {
        let (image, mount) = (scratch.path().join("image"), scratch.path().join("mount"));
        std::fs::create_dir(&mount).expect("a directory");
        File::create(&image).and_then(|file| file.set_len(bytes)).expect("an image");
        run(mkfs[0], &[&mkfs[1..], &[text(&image)]].concat()).expect("a file system");

        let device = run("losetup", &["--find", "--show", text(&image)]).expect("a loop device, which needs root");
        let disk = Self { device, mount, _scratch: scratch };
        run("mount", &[&disk.device, text(&disk.mount)]).expect("the kernel supports the file system");
        disk
    }

    /// Makes all writes wait. Drop the result before the servers on this disk, which can't exit until then.
    #[must_use]
    pub fn freeze(&self) -> Frozen {
        Frozen::new(&self.mount)
    }
}

impl Drop for LoopDisk {
    fn drop(&mut self) {
        unmount(&self.mount);
        let _ = run("losetup", &["--detach", &self.device]);
    }
}

/// A frozen file system, which thaws when this value is dropped.
#[derive(Debug)]
pub struct Frozen(PathBuf);

impl Frozen {
    #[must_use]
    pub fn new(mount: &Path) -> Self {
        run("fsfreeze", &["--freeze", text(mount)]).expect("a freeze");
        Self(mount.to_owned())
    }
}

impl Drop for Frozen {
    fn drop(&mut self) {
        let _ = run("fsfreeze", &["--unfreeze", text(&self.0)]);
    }
}
