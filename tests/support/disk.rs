//! A disk for tests of power cuts: a file system on a loop device, whose backing file this process serves by FUSE. The process
//! records which sectors were flushed, and can cut the power, make flushes slow, limit the speed, or fail with EIO.
//! Needs root, /dev/fuse, losetup, mkfs.ext4 and mount.
//!
//! After a power cut, a sector has its flushed content or any version written since. The version of each sector is
//! chosen independently. A disk without a write cache loses no sector, but gets no flushes. Writes and flushes fail from the moment of the cut, so that a server can't acknowledge
//! anything afterwards.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use fuser::{
    BackgroundSession, Config, Errno, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, Generation, INodeNo,
    InitFlags, KernelConfig, LockOwner, OpenFlags, ReplyAttr, ReplyData, ReplyEmpty, ReplyEntry, ReplyOpen, ReplyWrite,
    Request, WriteFlags,
};

use crate::throttle::{DiskSpeed, Throttle};

/// The unit that a disk writes atomically.
const SECTOR: usize = 512;
/// Room for two WAL segments of 64 MiB, snapshots, and the metadata of the file system.
const IMAGE_BYTES: usize = 208 << 20;
/// How long the kernel caches file attributes, which never change.
const ATTRIBUTE_TTL: Duration = Duration::from_secs(3600);
/// A slow flush checks at this interval whether [`DiskImage::flush_time`] has been reduced.
const FLUSH_CHECK_INTERVAL: Duration = Duration::from_millis(5);
/// The number of transfers that can overlap on a disk with a [`DiskSpeed`].
const TRANSFERS_MAX: u16 = 256;
const FILE: INodeNo = INodeNo(2);
const FILE_NAME: &str = "disk";

/// Runs a program. Returns its output, or its errors if it fails.
pub fn run(program: &str, args: &[&str]) -> Result<String, String> {
    let output = Command::new(program).args(args).output().map_err(|error| format!("{program}: {error}"))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned());
    }
    Err(format!("{program}: {}", String::from_utf8_lossy(&output.stderr).trim()))
}

/// A path as an argument.
pub fn text(path: &Path) -> &str {
    path.to_str().expect("a UTF-8 path")
}

/// Unmounts the file system at `mount`, if there is one.
pub fn unmount(mount: &Path) {
    let device = |path: &Path| std::fs::metadata(path).map(|found| found.dev()).ok();
    let is_mounted = || device(mount) != mount.parent().and_then(device);
    // The kernel may keep io_uring instances, and with them the mount, for a moment after their process has exited.
    for _ in 0..100 {
        if !is_mounted() || run("umount", &[text(mount)]).is_ok() {
            break;
        }
        std::thread::sleep(Duration::from_millis(100));
    }
}

pub struct DiskImage {
    /// The content that reads return.
    current: Vec<u8>,
    /// The content that survives a power cut.
    flushed: Vec<u8>,
    /// The versions of each sector since the last flush, by sector number.
    unflushed: BTreeMap<usize, Vec<[u8; SECTOR]>>,
    has_power: bool,
    has_cache: bool,
    /// The number of restarts after power cuts. A file handle from before the last restart is invalid: a process may
    /// keep the old mount alive, and its file system must not write to the disk after the restart.
    generation: u64,
    pub flushes: u64,
    /// The duration of each flush. During a flush, all other FUSE requests wait.
    pub flush_time: Duration,
    /// Whether reads fail with EIO.
    pub fails_reads: bool,
    /// Whether writes and flushes fail with EIO.
    pub fails_writes: bool,
    throttle: Option<Throttle>,
}

pub type SharedImage = Arc<Mutex<DiskImage>>;

pub fn lock(image: &SharedImage) -> MutexGuard<'_, DiskImage> {
    image.lock().unwrap_or_else(PoisonError::into_inner)
}

impl DiskImage {
    fn new(bytes: usize) -> Self {
        let empty = || vec![0; bytes];
        Self {
            current: empty(),
            flushed: empty(),
            unflushed: BTreeMap::new(),
            has_power: true,
            has_cache: true,
            generation: 0,
            flushes: 0,
            flush_time: Duration::ZERO,
            fails_reads: false,
            fails_writes: false,
            throttle: None,
        }
    }

    fn write(&mut self, at: usize, data: &[u8]) {
        self.current[at..at + data.len()].copy_from_slice(data);
        if !self.has_cache {
            return self.flushed[at..at + data.len()].copy_from_slice(data);
        }

        for sector in at / SECTOR..(at + data.len()).div_ceil(SECTOR) {
            let version = self.current[sector * SECTOR..][..SECTOR].try_into().expect("a sector");
            self.unflushed.entry(sector).or_default().push(version);
        }
    }

    fn flush(&mut self) {
        for sector in std::mem::take(&mut self.unflushed).into_keys() {
            let range = sector * SECTOR..(sector + 1) * SECTOR;
            self.flushed[range.clone()].copy_from_slice(&self.current[range]);
        }
        self.flushes += 1;
    }

    /// Cuts the power. `random` returns a number below its argument. Returns how many sectors lost their last version.
    pub fn cut(&mut self, random: &mut impl FnMut(usize) -> usize) -> usize {
        let mut lost = 0;
        for (sector, versions) in std::mem::take(&mut self.unflushed) {
            // Most sectors keep either their flushed version or their last one, as with real caches.
            let kept = match random(5) {
                0 | 1 => 0,
                2 | 3 => versions.len(),
                _ => random(versions.len() + 1),
            };
            lost += usize::from(kept < versions.len());
            if let Some(survivor) = kept.checked_sub(1).map(|at| versions[at]) {
                self.flushed[sector * SECTOR..][..SECTOR].copy_from_slice(&survivor);
            }
        }
        self.has_power = false;
        lost
    }

    fn power_on(&mut self) {
        self.current.copy_from_slice(&self.flushed);
        (self.has_power, self.fails_reads, self.fails_writes) = (true, false, false);
        self.generation += 1;
    }

    /// Calls `complete` as soon as the speed of the disk permits.
    fn transfer(&mut self, bytes: u32, complete: impl FnOnce() + Send + 'static) {
        match &mut self.throttle {
            Some(throttle) => throttle.transfer(bytes, complete),
            None => complete(),
        }
    }

    /// Whether this file handle may write and flush.
    fn is_valid(&self, handle: FileHandle) -> bool {
        self.has_power && !self.fails_writes && handle.0 == self.generation
    }
}

/// Waits for the duration of a flush. Tests can access the image during each `pause`.
fn wait_for_flush(image: &SharedImage, pause: impl Fn(Duration)) {
    let flush_time = || lock(image).flush_time;
    let begun = Instant::now();
    while begun.elapsed() < flush_time() {
        pause(FLUSH_CHECK_INTERVAL.min(flush_time()));
    }
}

/// A file system with one file, the image.
struct ImageFileSystem(SharedImage);

fn attributes(node: INodeNo, image: &SharedImage) -> FileAttr {
    let is_file = node == FILE;
    let time = SystemTime::UNIX_EPOCH;
    FileAttr {
        ino: node,
        size: if is_file { lock(image).current.len() as u64 } else { 0 },
        blocks: 0,
        atime: time,
        mtime: time,
        ctime: time,
        crtime: time,
        kind: if is_file { FileType::RegularFile } else { FileType::Directory },
        perm: 0o700,
        nlink: 1,
        uid: 0,
        gid: 0,
        rdev: 0,
        blksize: 4096,
        flags: 0,
    }
}

impl Filesystem for ImageFileSystem {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> std::io::Result<()> {
        // These settings only affect a loop device with direct I/O.
        config.set_max_background(TRANSFERS_MAX).expect("a limit above zero");
        config.add_capabilities(InitFlags::FUSE_ASYNC_DIO).map_err(|_| std::io::ErrorKind::Unsupported.into())
    }

    fn lookup(&self, _: &Request, _: INodeNo, name: &OsStr, reply: ReplyEntry) {
        if name == FILE_NAME {
            reply.entry(&ATTRIBUTE_TTL, &attributes(FILE, &self.0), Generation(0));
        } else {
            reply.error(Errno::ENOENT);
        }
    }

    fn getattr(&self, _: &Request, node: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        reply.attr(&ATTRIBUTE_TTL, &attributes(node, &self.0));
    }

    fn open(&self, _: &Request, _: INodeNo, _: OpenFlags, _: bool, reply: ReplyOpen) {
        // Without direct I/O, the kernel would cache content that a power cut has removed.
        reply.opened(FileHandle(lock(&self.0).generation), FopenFlags::FOPEN_DIRECT_IO);
    }

    fn read(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let mut image = lock(&self.0);
        if image.fails_reads {
            return reply.error(Errno::EIO);
        }
        let from = usize::try_from(offset).unwrap_or(usize::MAX).min(image.current.len());
        let to = (from + size as usize).min(image.current.len());
        let data = image.current[from..to].to_vec();
        image.transfer(size, move || reply.data(&data));
    }

    fn write(
        &self,
        _: &Request,
        _: INodeNo,
        handle: FileHandle,
        offset: u64,
        data: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let mut image = lock(&self.0);
        let at = usize::try_from(offset).unwrap_or(image.current.len());
        if !image.is_valid(handle) || at + data.len() > image.current.len() {
            return reply.error(Errno::EIO);
        }
        image.write(at, data);
        let bytes = u32::try_from(data.len()).expect("FUSE writes are small");
        image.transfer(bytes, move || reply.written(bytes));
    }

    fn fsync(&self, _: &Request, _: INodeNo, handle: FileHandle, _: bool, reply: ReplyEmpty) {
        wait_for_flush(&self.0, std::thread::sleep);
        let mut image = lock(&self.0);
        if !image.is_valid(handle) {
            return reply.error(Errno::EIO);
        }
        image.flush();
        reply.ok();
    }

    /// FUSE calls this when a file is closed. Unlike `fsync`, it makes nothing durable.
    fn flush(&self, _: &Request, _: INodeNo, _: FileHandle, _: LockOwner, reply: ReplyEmpty) {
        reply.ok();
    }
}

/// The disk with its loop device and its mounted file system.
pub struct TestDisk {
    pub image: SharedImage,
    /// Where the image is mounted as a file.
    image_dir: PathBuf,
    /// Where the file system of the disk is mounted.
    pub mount: PathBuf,
    device: Option<String>,
    block_bytes: usize,
    remount_options: &'static str,
    _session: BackgroundSession,
    _scratch: tempfile::TempDir,
}

impl TestDisk {
    /// Creates a disk with an empty file system.
    pub fn new() -> Self {
        Self::with_size(IMAGE_BYTES)
    }

    /// Like [`TestDisk::new`]. The disk takes up to twice its size in memory.
    pub fn with_size(bytes: usize) -> Self {
        // The superblock has two sectors. If a power cut keeps only one of them, a checksum would prevent the next mount.
        Self::formatted(&["mkfs.ext4", "-q", "-F", "-m", "0", "-O", "^metadata_csum"], bytes, SECTOR)
    }

    /// Creates a disk with the file system that the command `mkfs` creates. Transfers must be multiples of `block_bytes`.
    pub fn formatted(mkfs: &[&str], bytes: usize, block_bytes: usize) -> Self {
        let scratch = crate::scratch();
        let (image_dir, mount) = (scratch.path().join("image"), scratch.path().join("mount"));
        for dir in [&image_dir, &mount] {
            std::fs::create_dir(dir).expect("a directory");
        }

        let image = Arc::new(Mutex::new(DiskImage::new(bytes)));
        let session = fuser::spawn_mount(ImageFileSystem(Arc::clone(&image)), &image_dir, &Config::default());
        let _session = session.expect("a FUSE mount, which needs root");
        // The mount namespace of another test may keep the mount from before a power cut, and XFS refuses a duplicate.
        let remount_options = if mkfs[0] == "mkfs.xfs" { "nouuid" } else { "defaults" };
        let mut disk =
            Self { image, image_dir, mount, device: None, block_bytes, remount_options, _session, _scratch: scratch };

        let device = disk.attach();
        run(mkfs[0], &[&mkfs[1..], &[&device]].concat()).expect("a file system");
        run("mount", &[&device, text(&disk.mount)]).expect("a mount");
        disk
    }

    /// Returns the path of the loop device.
    fn attach(&mut self) -> String {
        let (block_bytes, image) = (self.block_bytes.to_string(), self.image_dir.join(FILE_NAME));
        let device = run("losetup", &["--find", "--show", "--sector-size", &block_bytes, text(&image)]);
        let device = self.device.insert(device.expect("a loop device")).clone();
        self.announce_cache(lock(&self.image).has_cache);
        device
    }

    /// Removes the write cache, which disks in servers lack or protect. The kernel then completes some writes in another way.
    #[must_use]
    pub fn without_cache(mut self) -> Self {
        self.detach();
        let mut image = lock(&self.image);
        image.flush();
        image.has_cache = false;
        drop(image);

        self.power_on();
        self
    }

    /// Creates a disk like the network disks of clouds: each transfer takes time, and there is no write cache to flush.
    pub fn with_speed(bytes: usize, speed: DiskSpeed) -> Self {
        // Otherwise, the kernel would initialize the inodes in the background, which takes a part of the speed.
        let disk = Self::formatted(
            &["mkfs.ext4", "-q", "-F", "-N", "8192", "-E", "lazy_itable_init=0,lazy_journal_init=1"],
            bytes,
            SECTOR,
        );
        // Without direct I/O, a loop device has one transfer at a time.
        run("losetup", &["--direct-io=on", disk.device.as_ref().expect("a loop device")]).expect("direct I/O");
        disk.announce_cache(false);

        let mut image = lock(&disk.image);
        image.flush();
        image.has_cache = false;
        image.throttle = Some(Throttle::new(speed));
        drop(image);
        disk
    }

    /// Changes the latency of a disk from [`Self::with_speed`].
    pub fn set_latency(&self, latency: Duration) {
        lock(&self.image).throttle.as_mut().expect("a disk with a speed").speed.latency = latency;
    }

    /// Tells the kernel whether the loop device has a write cache. The setting outlives the use of the device.
    fn announce_cache(&self, has_cache: bool) {
        let Some(name) = self.device.as_ref().and_then(|device| device.rsplit('/').next()) else { return };
        let mode = if has_cache { "write back" } else { "write through" };
        std::fs::write(format!("/sys/block/{name}/queue/write_cache"), mode).expect("a setting of the loop device");
    }

    /// Unmounts the file system and removes the loop device, with or without power.
    pub fn detach(&mut self) {
        lock(&self.image).flush_time = Duration::ZERO;
        unmount(&self.mount);
        self.announce_cache(true);
        if let Some(device) = self.device.take() {
            let _ = run("losetup", &["--detach", &device]);
        }
    }

    /// Restores the power, ends all errors, and mounts the file system, which replays its journal.
    pub fn power_on(&mut self) {
        lock(&self.image).power_on();
        run("mount", &["-o", self.remount_options, &self.attach(), text(&self.mount)])
            .expect("the journal is replayed");
    }
}

impl Default for TestDisk {
    fn default() -> Self {
        Self::new()
    }
}

impl Drop for TestDisk {
    fn drop(&mut self) {
        self.detach();
        // The kernel detaches a loop device in the background, so an ordinary unmount could fail and leave the mount.
        let _ = run("umount", &["--lazy", text(&self.image_dir)]);
    }
}

#[test]
fn the_test_disk_loses_only_unflushed_sectors() {
    let mut disk = DiskImage::new(IMAGE_BYTES);
    disk.write(0, &[1; 2 * SECTOR]);
    disk.flush();
    disk.write(SECTOR, &[2; SECTOR]);
    disk.write(SECTOR, &[3; SECTOR]);
    assert_eq!(disk.cut(&mut |_| 0), 1, "no version of the sector survives");
    disk.power_on();
    assert_eq!(disk.current[..2 * SECTOR], [1; 2 * SECTOR]);
    disk.write(SECTOR, &[4; SECTOR]);
    assert_eq!(disk.cut(&mut |_| 2), 0, "all versions survive");
    assert!(!disk.is_valid(FileHandle(1)), "without power");
    disk.power_on();
    assert!(disk.is_valid(FileHandle(2)) && !disk.is_valid(FileHandle(1)), "a handle from before the cut");
    assert_eq!(disk.current[..SECTOR], [1; SECTOR]);
    assert_eq!(disk.current[SECTOR..2 * SECTOR], [4; SECTOR]);
}

#[test]
fn a_slow_flush_does_not_lock_the_image_while_it_waits() {
    let image = Arc::new(Mutex::new(DiskImage::new(IMAGE_BYTES)));
    lock(&image).flush_time = Duration::MAX;
    wait_for_flush(&image, |_| image.try_lock().expect("no other lock").flush_time = Duration::ZERO);
}
