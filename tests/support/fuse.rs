//! A FUSE file system in memory that counts the syncs of each file. Like sshfs, it ignores `O_DSYNC`. Needs root and /dev/fuse.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use fuser::{
    BackgroundSession, Config, Errno, FallocateFlags, FileAttr, FileHandle, FileType, Filesystem, FopenFlags,
    Generation, INodeNo, InitFlags, KernelConfig, LockOwner, Mode, OpenFlags, Owner, RenameFlags, ReplyAttr,
    ReplyCreate, ReplyData, ReplyDirectory, ReplyEmpty, ReplyEntry, ReplyOpen, ReplyStatfs, ReplyWrite, Request,
    SecurityContext, SetAttr, WriteFlags,
};

use crate::disk::{run, text};

const BLOCK_BYTES: u32 = 4096;
/// The size and the free space that the file system reports.
const BLOCKS: u64 = (512 << 20) / BLOCK_BYTES as u64;

/// A file or a directory.
#[derive(Default)]
struct Inode {
    is_directory: bool,
    bytes: Vec<u8>,
    is_unsynced: bool,
    /// The number of syncs that have followed a write.
    syncs: u64,
}

#[derive(Default)]
struct Files {
    /// By inode number, which begins with 1.
    inodes: Vec<Inode>,
    /// By the inode of the directory and the name: the inode, and the position in listings.
    names: BTreeMap<(u64, String), (u64, u64)>,
    positions: u64,
    named_early: Vec<String>,
    /// The calls of `fallocate` that wait for the end of a [`SlowAllocation`].
    allocations: Option<Vec<ReplyEmpty>>,
}

fn key(parent: INodeNo, name: &OsStr) -> (u64, String) {
    (parent.0, name.to_string_lossy().into_owned())
}

impl Files {
    fn inode(&mut self, number: u64) -> &mut Inode {
        &mut self.inodes[number as usize - 1]
    }

    fn attributes(&mut self, number: u64) -> FileAttr {
        let links = self.names.values().filter(|(inode, _)| *inode == number).count() as u32;
        let (inode, time) = (self.inode(number), SystemTime::UNIX_EPOCH);
        FileAttr {
            ino: INodeNo(number),
            size: inode.bytes.len() as u64,
            blocks: inode.bytes.len() as u64 / 512,
            atime: time,
            mtime: time,
            ctime: time,
            crtime: time,
            kind: if inode.is_directory { FileType::Directory } else { FileType::RegularFile },
            perm: if inode.is_directory { 0o700 } else { 0o600 },
            nlink: if inode.is_directory { 2 } else { links },
            uid: 0,
            gid: 0,
            rdev: 0,
            blksize: BLOCK_BYTES,
            flags: 0,
        }
    }

    fn add_name(&mut self, key: (u64, String), number: u64) -> FileAttr {
        if self.inode(number).is_unsynced {
            self.named_early.push(key.1.clone());
        }
        self.positions += 1;
        self.names.insert(key, (number, self.positions));
        self.attributes(number)
    }

    fn create(&mut self, key: (u64, String), is_directory: bool) -> FileAttr {
        self.inodes.push(Inode { is_directory, ..Inode::default() });
        self.add_name(key, self.inodes.len() as u64)
    }

    /// The names in a directory, with their inodes and positions.
    fn children(&self, directory: u64) -> Vec<(String, u64, u64)> {
        let names = self.names.iter().filter(|((parent, _), _)| *parent == directory);
        names.map(|((_, name), (inode, position))| (name.clone(), *inode, *position)).collect()
    }

    /// The paths and inodes of all files below a directory that has this path.
    fn below(&self, directory: u64, path: &Path) -> Vec<(PathBuf, &Inode)> {
        let of_child = |(name, number, _): (String, u64, u64)| match &self.inodes[number as usize - 1] {
            inode if inode.is_directory => self.below(number, &path.join(name)),
            inode => vec![(path.join(name), inode)],
        };
        self.children(directory).into_iter().flat_map(of_child).collect()
    }
}

#[derive(Clone)]
struct MemoryFileSystem {
    files: Arc<Mutex<Files>>,
    open_flags: FopenFlags,
}

impl MemoryFileSystem {
    fn files(&self) -> MutexGuard<'_, Files> {
        self.files.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Filesystem for MemoryFileSystem {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> std::io::Result<()> {
        // libfuse enables this by default.
        config.add_capabilities(InitFlags::FUSE_ASYNC_DIO).map_err(|_| std::io::ErrorKind::Unsupported.into())
    }

    fn lookup(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let mut files = self.files();
        match files.names.get(&key(parent, name)) {
            Some(&(number, _)) => reply.entry(&Duration::ZERO, &files.attributes(number), Generation(0)),
            None => reply.error(Errno::ENOENT),
        }
    }

    fn getattr(&self, _: &Request, node: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        reply.attr(&Duration::ZERO, &self.files().attributes(node.0));
    }

    fn setattr(&self, _: &Request, node: INodeNo, changes: SetAttr, _: Option<FileHandle>, _: bool, reply: ReplyAttr) {
        let mut files = self.files();
        if let Some(size) = changes.size {
            resize(&mut files.inode(node.0).bytes, size as usize);
        }
        reply.attr(&Duration::ZERO, &files.attributes(node.0));
    }

    fn mkdir(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        _: Mode,
        _: Mode,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        reply.entry(&Duration::ZERO, &self.files().create(key(parent, name), true), Generation(0));
    }

    fn create(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        _: Mode,
        _: Mode,
        _: OpenFlags,
        _: bool,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        let attributes = self.files().create(key(parent, name), false);
        reply.created(&Duration::ZERO, &attributes, Generation(0), FileHandle(0), self.open_flags);
    }

    fn link(&self, _: &Request, node: INodeNo, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        reply.entry(&Duration::ZERO, &self.files().add_name(key(parent, name), node.0), Generation(0));
    }

    fn unlink(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        self.files().names.remove(&key(parent, name));
        reply.ok();
    }

    fn rmdir(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let (mut files, key) = (self.files(), key(parent, name));
        if !files.children(files.names[&key].0).is_empty() {
            return reply.error(Errno::ENOTEMPTY);
        }
        files.names.remove(&key);
        reply.ok();
    }

    fn rename(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        new_parent: INodeNo,
        new_name: &OsStr,
        flags: RenameFlags,
        _: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        let (mut files, from, to) = (self.files(), key(parent, name), key(new_parent, new_name));
        let (number, _) = files.names.remove(&from).expect("the kernel has looked up the name");
        if flags.contains(RenameFlags::RENAME_EXCHANGE) {
            let (other, _) = files.names[&to];
            files.add_name(from, other);
        }
        files.add_name(to, number);
        reply.ok();
    }

    fn readdir(&self, _: &Request, node: INodeNo, _: FileHandle, offset: u64, mut reply: ReplyDirectory) {
        let mut files = self.files();
        let mut children = files.children(node.0);
        children.retain(|(_, _, position)| *position > offset);
        children.sort_by_key(|(_, _, position)| *position);

        for (name, number, position) in children {
            let is_full = reply.add(INodeNo(number), position, files.attributes(number).kind, name);
            if is_full {
                break;
            }
        }
        reply.ok();
    }

    fn open(&self, _: &Request, _: INodeNo, _: OpenFlags, _: bool, reply: ReplyOpen) {
        reply.opened(FileHandle(0), self.open_flags);
    }

    fn read(
        &self,
        _: &Request,
        node: INodeNo,
        _: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let mut files = self.files();
        let rest = files.inode(node.0).bytes.get(offset as usize..).unwrap_or_default();
        reply.data(&rest[..rest.len().min(size as usize)]);
    }

    fn write(
        &self,
        _: &Request,
        node: INodeNo,
        _: FileHandle,
        offset: u64,
        data: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let mut files = self.files();
        let (inode, range) = (files.inode(node.0), offset as usize..offset as usize + data.len());
        extend(&mut inode.bytes, range.end);
        inode.bytes[range].copy_from_slice(data);
        inode.is_unsynced = true;
        reply.written(data.len() as u32);
    }

    fn fallocate(
        &self,
        _: &Request,
        node: INodeNo,
        _: FileHandle,
        offset: u64,
        bytes: u64,
        _: FallocateFlags,
        reply: ReplyEmpty,
    ) {
        let mut files = self.files();
        extend(&mut files.inode(node.0).bytes, (offset + bytes) as usize);
        match &mut files.allocations {
            Some(waiting) => waiting.push(reply),
            None => reply.ok(),
        }
    }

    fn fsync(&self, _: &Request, node: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        let mut files = self.files();
        let inode = files.inode(node.0);
        inode.syncs += u64::from(std::mem::take(&mut inode.is_unsynced));
        reply.ok();
    }

    fn statfs(&self, _: &Request, _: INodeNo, reply: ReplyStatfs) {
        reply.statfs(BLOCKS, BLOCKS, BLOCKS, 0, 0, BLOCK_BYTES, 255, BLOCK_BYTES);
    }
}

fn resize(bytes: &mut Vec<u8>, length: usize) {
    bytes.truncate(length);
    extend(bytes, length);
}

/// Unlike `Vec::resize`, this is fast without optimizations.
fn extend(bytes: &mut Vec<u8>, length: usize) {
    bytes.extend_from_slice(&vec![0; length.saturating_sub(bytes.len())]);
}

/// The mounted file system, which is removed when dropped.
pub struct FuseDisk {
    pub mount: PathBuf,
    system: MemoryFileSystem,
    _session: BackgroundSession,
    _scratch: tempfile::TempDir,
}

impl FuseDisk {
    /// The kernel writes in another way if `has_page_cache` is false, as with the mount option `direct_io`.
    pub fn new(has_page_cache: bool) -> Self {
        let scratch = crate::scratch();
        let mount = scratch.path().join("mount");
        std::fs::create_dir(&mount).expect("a directory");

        let files = Files { inodes: vec![Inode { is_directory: true, ..Inode::default() }], ..Files::default() };
        let open_flags = if has_page_cache { FopenFlags::empty() } else { FopenFlags::FOPEN_DIRECT_IO };
        let system = MemoryFileSystem { files: Arc::new(Mutex::new(files)), open_flags };
        let session = fuser::spawn_mount(system.clone(), &mount, &Config::default());
        Self { mount, system, _session: session.expect("a FUSE mount, which needs root"), _scratch: scratch }
    }

    /// Makes `fallocate` wait. Drop the result before the servers on this disk, which can't exit until then.
    #[must_use]
    pub fn delay_allocation(&self) -> SlowAllocation<'_> {
        self.system.files().allocations = Some(Vec::new());
        SlowAllocation(self)
    }

    /// The number of syncs with new bytes that the files below `path` have received.
    pub fn syncs(&self, path: &Path) -> u64 {
        let files = self.system.files();
        let all = files.below(INodeNo::ROOT.0, &self.mount);
        all.iter().filter(|(file, _)| file.starts_with(path)).map(|(_, inode)| inode.syncs).sum()
    }

    /// The files that were written after their last sync.
    pub fn unsynced_files(&self) -> Vec<PathBuf> {
        let files = self.system.files();
        let all = files.below(INodeNo::ROOT.0, &self.mount);
        all.into_iter().filter(|(_, inode)| inode.is_unsynced).map(|(file, _)| file).collect()
    }

    /// The names that files have got by a rename or a link before their bytes were synced.
    pub fn names_before_sync(&self) -> Vec<String> {
        self.system.files().named_early.clone()
    }
}

impl Drop for FuseDisk {
    fn drop(&mut self) {
        // The kernel may keep the files of an io_uring instance open for a moment after its process has exited.
        let _ = run("umount", &["--lazy", text(&self.mount)]);
    }
}

/// Calls of `fallocate` wait until this value is dropped.
pub struct SlowAllocation<'a>(&'a FuseDisk);

impl Drop for SlowAllocation<'_> {
    fn drop(&mut self) {
        self.0.system.files().allocations.take().into_iter().flatten().for_each(ReplyEmpty::ok);
    }
}
