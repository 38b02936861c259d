//! The ledger: every file that a member owns, with its kind and size, and the disks that have these files.
//!
//! A file with several names counts once, for the kind that needs it longest. A removed file counts until it is closed.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use ringd_storage::archive::HELD_NAME;
use ringd_storage::change_index::{self, DIRECTORY_NAME};
use ringd_storage::dir::history_files::former_name;
use ringd_storage::dir::usage::Usage;
use ringd_storage::dir::{kept, replaced};
use ringd_storage::etcd::foreign::DATABASE_NAME;
use ringd_storage::ids::RaftIndex;
use ringd_storage::io::medium::{DirEntry, DiskSize, Medium};
use ringd_storage::log::format::{TAIL_CUT_NAME, parse_segment_name};
use ringd_storage::mutation::ProgressMutation;
use ringd_storage::snapshot::parse_snapshot_name;

/// The depth of the files in a copy of a data directory.
const DEPTH_MAX: usize = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileKind {
    /// Segments and spares.
    Log,
    Snapshots,
    /// See [`ringd_storage::dir::history_files`].
    History,
    /// See [`ringd_storage::dir::kept`].
    KeptChanges,
    Index,
    /// See [`ringd_storage::dir::replaced`]. They count as copies until the member has caught up.
    Replaced,
    /// Files that only the archive still needs.
    Waiting,
    /// Files that may be the only copy of something: those of etcd, and those of a state that differed.
    Copies,
    /// Files without a name whose space isn't free yet.
    Deleting,
}

impl FileKind {
    pub const ALL: [Self; 9] = [
        Self::Log,
        Self::Snapshots,
        Self::History,
        Self::KeptChanges,
        Self::Index,
        Self::Replaced,
        Self::Waiting,
        Self::Copies,
        Self::Deleting,
    ];

    /// The name in metrics and in the output of tools.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Log => "log",
            Self::Snapshots => "snapshots",
            Self::History => "history",
            Self::KeptChanges => "kept_changes",
            Self::Index => "index",
            Self::Replaced => "replaced",
            Self::Waiting => "archive_queue",
            Self::Copies => "copies",
            Self::Deleting => "deleting",
        }
    }

    /// The number in the name of a file that gives way. `None` if the name isn't one of ringd's, so the file is somebody else's.
    fn number_in(self, name: &str) -> Option<u64> {
        let index = match self {
            Self::Replaced => return replaced::parse_name(name),
            Self::Index => change_index::parse_file_name(name),
            Self::KeptChanges => kept::parse_name(name),
            _ => parse_segment_name(name).map(|(_, first)| first).or_else(|| Some(parse_snapshot_name(name)?.index)),
        };
        index.map(RaftIndex::get)
    }
}

/// One of the two directories of a member, which may be on different disks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Place {
    Log,
    Snapshots,
}

impl Place {
    pub(crate) const BOTH: [Self; 2] = [Self::Log, Self::Snapshots];
}

/// A file, or a directory that only counts as a whole.
#[derive(Clone, Debug)]
pub(crate) struct LedgerFile {
    pub kind: FileKind,
    pub place: Place,
    /// Relative to the directory of `place`.
    pub path: String,
    pub bytes: u64,
}

impl LedgerFile {
    pub(crate) fn name(&self) -> &str {
        self.path.rsplit('/').next().unwrap_or_default()
    }
}

/// A disk, and the member's files on it.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Disk {
    pub size: DiskSize,
    pub free: u64,
    files: [u64; FileKind::ALL.len()],
}

impl Disk {
    pub(crate) const fn bytes(&self, kind: FileKind) -> u64 {
        self.files[kind as usize]
    }

    /// The size of all files but the copies, which stay.
    fn usable_bytes(&self) -> u64 {
        self.files.iter().sum::<u64>() - self.bytes(FileKind::Copies)
    }

    /// The space that the log and the snapshots can have.
    pub(crate) fn capacity(&self) -> u64 {
        self.free.saturating_add(self.usable_bytes())
    }
}

#[derive(Clone, Debug)]
pub struct Ledger {
    files: Vec<LedgerFile>,
    /// By [`Place`]. If the disk is shared, both have all files.
    disks: [Disk; 2],
    is_shared: bool,
}

impl Ledger {
    /// Lists the files of a member with these directories. This blocks.
    ///
    /// # Errors
    /// One of the two directories can't be read. Other directories count as empty then.
    pub fn measure<M: Medium>(wal: &M, snapshots: &M) -> io::Result<Self> {
        // In this order, space that changes its owner meanwhile may be missed, but never counts twice.
        let free_before = [wal.free_bytes()?, snapshots.free_bytes()?];
        let mut listing = Listing { media: [wal, snapshots], files: Vec::new(), seen: BTreeSet::new() };
        listing.add_all()?;

        let mut disks = [Disk::default(); 2];
        for ((disk, medium), before) in disks.iter_mut().zip([wal, snapshots]).zip(free_before) {
            (disk.size, disk.free) = (medium.disk_size()?, medium.free_bytes()?.min(before));
        }
        Ok(Self::new(listing.files, disks, wal.shares_disk(snapshots)?))
    }

    /// `disks` have no files yet.
    pub(crate) fn new(files: Vec<LedgerFile>, mut disks: [Disk; 2], is_shared: bool) -> Self {
        for file in &files {
            for place in Place::BOTH.into_iter().filter(|place| is_shared || *place == file.place) {
                disks[place as usize].files[file.kind as usize] += file.bytes;
            }
        }
        Self { files, disks, is_shared }
    }

    /// A ledger that only knows the totals.
    pub(crate) fn estimate(usage: &Usage) -> Self {
        let file = |kind, place, bytes| LedgerFile { kind, place, path: String::new(), bytes };
        let files = vec![
            file(FileKind::Log, Place::Log, usage.log),
            file(FileKind::Snapshots, Place::Snapshots, usage.snapshots),
        ];
        Self::new(
            files,
            [usage.log_free, usage.snapshots_free].map(|free| Disk { free, ..Disk::default() }),
            usage.is_shared,
        )
    }

    /// The totals, with all files whose space the log and the snapshots can have.
    #[must_use]
    pub fn usage(&self) -> Usage {
        let usable = || self.files.iter().filter(|file| file.kind != FileKind::Copies);
        let [log, snapshots] =
            Place::BOTH.map(|place| usable().filter(|file| file.place == place).map(|file| file.bytes).sum());
        let [log_free, snapshots_free] = self.disks.map(|disk| disk.free);
        Usage { log, snapshots, log_free, snapshots_free, is_shared: self.is_shared }
    }

    /// The size of all files of a kind.
    #[must_use]
    pub const fn bytes(&self, kind: FileKind) -> u64 {
        self.disks[0].bytes(kind) + if self.is_shared { 0 } else { self.disks[1].bytes(kind) }
    }

    /// The free space of the disk that has less.
    #[must_use]
    pub fn free_bytes(&self) -> u64 {
        self.disks[0].free.min(self.disks[1].free)
    }

    pub(crate) const fn disk(&self, place: Place) -> &Disk {
        &self.disks[place as usize]
    }

    pub(crate) const fn is_shared(&self) -> bool {
        self.is_shared
    }

    /// The oldest files of a kind on a disk, without which the others take at most `bytes_max`.
    pub(crate) fn oldest(&self, kind: FileKind, place: Place, bytes_max: u64) -> Vec<LedgerFile> {
        let is_meant = |file: &&LedgerFile| file.kind == kind && (self.is_shared || file.place == place);
        let mut files: Vec<_> = self.files.iter().filter(is_meant).cloned().collect();
        files.sort_by_key(|file| kind.number_in(file.name()));

        let mut left = self.disk(place).bytes(kind);
        files.retain(|file| {
            let must_go = left > bytes_max;
            left -= file.bytes;
            must_go
        });
        files
    }
}

/// The search for the files.
struct Listing<'a, M> {
    /// By [`Place`].
    media: [&'a M; 2],
    files: Vec<LedgerFile>,
    seen: BTreeSet<(u64, u64)>,
}

impl<M: Medium> Listing<'_, M> {
    fn add_all(&mut self) -> io::Result<()> {
        for (place, medium) in Place::BOTH.into_iter().zip(self.media) {
            let bytes = medium.removed_bytes();
            self.files.push(LedgerFile { kind: FileKind::Deleting, place, path: String::new(), bytes });
        }

        let own = [self.media[0].entries("")?, self.media[1].entries("")?];
        let is_copy = |entry: &DirEntry| {
            ["member.etcd", "differing", replaced::REMOVED_PREFIX].iter().any(|prefix| entry.name.starts_with(prefix))
        };
        for (place, kind) in Place::BOTH.into_iter().zip([FileKind::Log, FileKind::Snapshots]) {
            let is_needed = |entry: &DirEntry| entry.bytes.is_some() && former_name(&entry.name).is_none();
            self.add(kind, place, "", &own[place as usize], |entry| is_needed(entry) && entry.name != DATABASE_NAME);
        }

        // In a trial, `wal` and `snap` beside `member.ringd` are etcd's. 0.3.0 and 0.4.0 had that directory beside `member`, where
        // it stays after a restore.
        let (snapshots, path) = (Place::Snapshots, self.media[1].path_of(""));
        let is_trial = Path::new(&path).parent().is_some_and(|member| member.ends_with("member.ringd"));
        let others: &[&str] = if is_trial { &["wal", "snap", "member"] } else { &["member.ringd"] };
        let [beside, above] = ["../", "../../"].map(|path| self.entries(snapshots, path));
        self.add(FileKind::Copies, snapshots, "../", &beside, is_copy);
        self.add(FileKind::Copies, snapshots, "../../", &above, |entry| {
            is_copy(entry) || others.contains(&entry.name.as_str())
        });
        for place in Place::BOTH {
            self.add(FileKind::Copies, place, "", &own[place as usize], |entry| {
                is_copy(entry) || entry.name == DATABASE_NAME
            });
            self.add(FileKind::History, place, "", &own[place as usize], |entry| former_name(&entry.name).is_some());
        }

        let is_catching_up = own[0].iter().any(|entry| entry.name == TAIL_CUT_NAME);
        let kind = if is_catching_up { FileKind::Copies } else { FileKind::Replaced };
        for (place, directory, entries) in
            [(Place::Log, "", &own[0]), (snapshots, "", &own[1]), (snapshots, "../", &beside)]
        {
            self.add(kind, place, directory, entries, |entry| replaced::parse_name(&entry.name).is_some());
        }

        self.add_own(FileKind::KeptChanges, snapshots, "../");
        self.add_own(FileKind::Index, snapshots, &format!("../{DIRECTORY_NAME}/"));
        for place in Place::BOTH.into_iter().filter(|_| !ProgressMutation::KeepWaitingFiles.is_on()) {
            self.add_own(FileKind::Waiting, place, &format!("{HELD_NAME}/"));
        }
        Ok(())
    }

    fn entries(&self, place: Place, directory: &str) -> Vec<DirEntry> {
        self.media[place as usize].entries(directory).unwrap_or_default()
    }

    /// Adds the files of a kind that gives way.
    fn add_own(&mut self, kind: FileKind, place: Place, directory: &str) {
        self.add(kind, place, directory, &self.entries(place, directory), |entry| {
            kind.number_in(&entry.name).is_some()
        });
    }

    /// Adds those `entries` of `directory` that are of the kind, and take space that doesn't count yet.
    fn add(
        &mut self,
        kind: FileKind,
        place: Place,
        directory: &str,
        entries: &[DirEntry],
        is_of_kind: impl Fn(&DirEntry) -> bool,
    ) {
        for entry in entries.iter().filter(|entry| is_of_kind(entry)) {
            let bytes = self.new_bytes(place, directory, entry, DEPTH_MAX);
            if bytes > 0 {
                self.files.push(LedgerFile { kind, place, path: format!("{directory}{}", entry.name), bytes });
            }
        }
    }

    fn new_bytes(&mut self, place: Place, directory: &str, entry: &DirEntry, depth_max: usize) -> u64 {
        match entry.bytes {
            _ if depth_max == 0 || entry.id.is_some_and(|id| !self.seen.insert(id)) => 0,
            Some(bytes) => bytes,
            None => {
                let inner = format!("{directory}{}/", entry.name);
                self.entries(place, &inner)
                    .iter()
                    .map(|entry| self.new_bytes(place, &inner, entry, depth_max - 1))
                    .sum()
            }
        }
    }
}
