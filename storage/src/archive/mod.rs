//! Copies finished files (sealed segments and snapshots) to an archive, which has the layout of a data directory.
//!
//! [`ArchiveQueue`] gives each finished file a second name (a hard link, or a copy if links are impossible) in the subdirectory
//! `held`, and [`ArchiveCopier`] moves the files from there to the archive. Both block, but only the copier depends on the
//! archive's disk. [`ArchiveWriter`] uses the copier, adds the segment that isn't finished yet, and removes expired files.
//!
//! - A file in the archive is complete and synced, unless its name ends with [`TEMPORARY_SUFFIX`].
//! - Hard links share their content, so a member never writes again to a file that has another name
//!   ([`crate::io::medium::StoredFile::has_other_names`]).
//! - The member may remove waiting files that only exist in `held`. The archive then has a gap.
//! - A merged snapshot doesn't wait, because it adds nothing to its layers. The copier takes the newest one from the member.
//!
//! It may use `io`, `log`, `snapshot` and `dir`.

mod expiry;
mod limit;
pub(crate) mod pieces;
mod source;
mod writer;

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use self::source::SourceDir;
use crate::dir::ownership::create_subdirectory;
use crate::ids::SegmentSeq;
use crate::io::fs::{FsFile, FsMedium};
use crate::io::medium::{Access, Medium as _, StoredFile as _};
use crate::log::format::{TEMPORARY_SUFFIX, parse_segment_name};
use crate::snapshot::{self, LayerReader, parse_snapshot_name};

pub use writer::ArchiveWriter;
#[doc(hidden)]
pub use writer::OtherLog;

/// The most bytes of segments in `held` that the member itself no longer has. The same limit applies to snapshots.
pub const WAITING_BYTES_MAX: u64 = 1 << 30;
/// The subdirectory with the files that wait for the archive.
pub const HELD_NAME: &str = "held";
/// The file with the ID of an archive, in both of its directories.
pub const ID_NAME: &str = "archive-id";
/// Begins the name of the subdirectory to which an archive moves when a later log needs its place. Later names sort last.
#[doc(hidden)]
pub const SET_ASIDE_PREFIX: &str = "before-";

/// Gives each finished file a second name, so that the file still exists when the member removes its own name.
#[derive(Debug)]
pub struct ArchiveQueue {
    dirs: [SourceDir; 2],
    /// Finished files that already got their second name, even if that name was removed after archiving.
    known: BTreeSet<String>,
    /// Removed files that [`Self::scan`] has not reported yet, because a later step failed.
    given_up: Vec<String>,
    bytes_max: u64,
}

/// The name of [`ArchiveQueue`] in the API of released versions.
pub type Waiting = ArchiveQueue;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Backlog {
    /// The number of files that wait.
    pub files: u64,
    /// The names of waiting files that were removed to free space, and are missing in the archive.
    pub given_up: Vec<String>,
}

impl ArchiveQueue {
    /// `bytes_max` is the limit of [`Self::scan`], usually [`WAITING_BYTES_MAX`].
    pub fn open(wal: &Path, snap: &Path, bytes_max: u64) -> io::Result<Self> {
        [wal, snap].into_iter().try_for_each(create_subdirectory)?;
        Self::of_dirs(SourceDir::at_paths(wal, snap), bytes_max)
    }

    /// The queue of a running member, in the directories that the member has open. [`Self::scan`] has no limit.
    #[doc(hidden)]
    pub fn of_member(wal: &FsMedium, snap: &FsMedium) -> io::Result<Self> {
        Self::of_dirs(SourceDir::of_member(wal, snap), u64::MAX)
    }

    fn of_dirs(dirs: [SourceDir; 2], bytes_max: u64) -> io::Result<Self> {
        for dir in dirs.iter().filter(|dir| dir.held().is_err()) {
            dir.own()?.subdirectory(HELD_NAME)?;
        }
        Ok(Self { dirs, known: BTreeSet::new(), given_up: Vec::new(), bytes_max })
    }

    /// Makes the next scan add all finished files again, for an archive that may lack them.
    pub fn forget(&mut self) {
        self.known.clear();
    }

    /// Adds the files that were finished since the last call. Must be called before the member removes any file. After an
    /// error, the next call continues. Returns the number of files that wait.
    #[doc(hidden)]
    pub fn hold(&mut self) -> io::Result<u64> {
        self.hold_with(|dir, _| Ok(dir.names(&dir.held()?)?.len() as u64))
    }

    /// `count` returns the number of files that wait in a directory. It may give up some, and adds their names to its argument.
    fn hold_with(&mut self, count: impl Fn(&SourceDir, &mut Vec<String>) -> io::Result<u64>) -> io::Result<u64> {
        let (mut files, mut present) = (0, BTreeSet::new());
        for dir in &self.dirs {
            let (own, held) = (dir.own()?, dir.held()?);
            let mut names = dir.names(&own)?;
            if dir.has_segments {
                // The newest segment is still written to.
                names.pop();
            }
            for name in names {
                if !self.known.contains(&name) {
                    link_or_copy(&own, &held, &name)?;
                }
                present.insert(name);
            }
            files += count(dir, &mut self.given_up)?;
        }
        self.known = present;
        Ok(files)
    }
}

fn remove(directory: &FsMedium, name: &str) -> io::Result<()> {
    match directory.remove(name) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Moves the waiting files to the archive.
#[derive(Debug)]
pub struct ArchiveCopier {
    dirs: [SourceDir; 2],
    target: PathBuf,
    /// The name of the last snapshot that [`Self::copy_whole_state`] has dealt with.
    whole_state: Mutex<String>,
}

/// The name of [`ArchiveCopier`] in the API of released versions.
pub type Carrier = ArchiveCopier;

/// Two segments of an archive between which segments are missing, because they were removed before they could be archived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Gap(pub SegmentSeq, pub SegmentSeq);

impl ArchiveCopier {
    /// `target` is created when the first file is archived.
    #[must_use]
    pub fn new(wal: &Path, snap: &Path, target: &Path) -> Self {
        Self::of_dirs(SourceDir::at_paths(wal, snap), target)
    }

    fn of_dirs(dirs: [SourceDir; 2], target: &Path) -> Self {
        Self { dirs, target: target.join("member"), whole_state: Mutex::default() }
    }

    /// Archives the waiting files, and returns the gap between archived segments, if there is one. Stops before a second gap,
    /// which the next call returns. After an error, the next call continues.
    pub fn copy_queued(&self) -> io::Result<Option<Gap>> {
        self.copy_from(&self.dirs)
    }

    fn copy_from(&self, dirs: &[SourceDir]) -> io::Result<Option<Gap>> {
        let mut gap = None;
        match self.copy_until_second_gap(dirs, &mut gap) {
            // The next call wouldn't find the gap again, but it returns the error if the error persists.
            Err(_) if gap.is_some() => Ok(gap),
            result => result.map(|()| gap),
        }
    }

    fn copy_until_second_gap(&self, dirs: &[SourceDir], gap: &mut Option<Gap>) -> io::Result<()> {
        for dir in dirs {
            let target = self.target.join(if dir.has_segments { "wal" } else { "snap" });
            if !dir.has_segments {
                self.copy_whole_state(dir, &target)?;
            }

            let held = dir.held()?;
            let names = dir.names(&held)?;
            if names.is_empty() {
                continue;
            }

            let target = create_and_open(&target)?;
            let seq = |name: &String| parse_segment_name(name).map(|(seq, _)| seq);
            let mut newest = dir.names(&target)?.last().and_then(seq);
            for name in names {
                let next = seq(&name);
                let new_gap = newest.zip(next).filter(|(newest, next)| *next > newest.next());
                if gap.is_some() && new_gap.is_some() {
                    return Ok(());
                }
                if link_or_copy(&held, &target, &name)? {
                    *gap = gap.or(new_gap.map(|(newest, next)| Gap(newest, next)));
                    newest = newest.max(next);
                }
                // Also necessary if the archive already had the file: an earlier attempt may have ended before this sync.
                target.sync_dir()?;
                remove(&held, &name)?;
            }
        }
        Ok(())
    }

    /// Archives the member's newest snapshot without a base, in place of the layer with its name. Otherwise each snapshot in the archive
    /// would need all earlier ones, and none could expire.
    fn copy_whole_state(&self, dir: &SourceDir, target: &Path) -> io::Result<()> {
        let mut last = self.whole_state.lock().unwrap_or_else(PoisonError::into_inner);
        let own = dir.own()?;
        let mut newer = dir.names(&own)?.into_iter().rev().take_while(|name| *name > *last);
        let Some((reader, name)) = newer.find_map(|name| open_whole_state(&own, &name).zip(Some(name))) else {
            return Ok(());
        };

        let is_archived = FsMedium::open(target).is_ok_and(|target| open_whole_state(&target, &name).is_some());
        if !is_archived && reader.verify().is_ok() {
            let target = create_and_open(target)?;
            let partial = format!("whole{TEMPORARY_SUFFIX}");
            remove(&target, &partial)?;

            // The reader keeps the content, even if the member removes the file during a slow copy.
            let copy = |_| snapshot::copy_file(reader.file(), &create_anew(&target, &partial)?);
            own.link_into(&name, &target, &partial).or_else(copy).inspect_err(|_| drop(remove(&target, &partial)))?;

            target.rename(&partial, &name)?;
            target.sync_dir()?;
        }

        *last = name;
        Ok(())
    }
}

fn create_and_open(directory: &Path) -> io::Result<FsMedium> {
    create_subdirectory(directory)?;
    FsMedium::open(directory)
}

fn create_anew(directory: &FsMedium, name: &str) -> io::Result<FsFile> {
    remove(directory, name)?;
    directory.create(name)
}

fn open_whole_state(directory: &FsMedium, name: &str) -> Option<LayerReader<FsFile>> {
    let reader = LayerReader::open(directory, name).ok()?;
    reader.meta().base.is_none().then_some(reader)
}

/// Links a file into `target`, or copies it if links are impossible. Returns false if `target` already has the file, or if the
/// file was removed from `source` meanwhile.
fn link_or_copy(source: &FsMedium, target: &FsMedium, name: &str) -> io::Result<bool> {
    if target.contains(name) {
        return Ok(false);
    }
    match source.link_into(name, target, name) {
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::AlreadyExists) => Ok(false),
        Err(_) => copy(source, target, name),
        Ok(()) => Ok(true),
    }
}

fn copy(source: &FsMedium, target: &FsMedium, name: &str) -> io::Result<bool> {
    let partial = format!("{name}{TEMPORARY_SUFFIX}");
    let copied = source.open(name, Access::Read).and_then(|from| {
        // The copy isn't checked, so it must not come from pages that were read while the log wrote them.
        from.forget_cache();
        let to = create_anew(target, &partial)?;
        match io::copy(&mut from.as_file(), &mut to.as_file()) {
            // A damaged value must not keep this snapshot and all later ones out of the archive.
            Err(error) if parse_snapshot_name(name).is_some() && snapshot::is_bad_sector(&error) => {
                snapshot::copy_file(&from, &create_anew(target, &partial)?)
            }
            copied => copied.and_then(|_| to.as_file().sync_all()),
        }
    });

    // If the source was removed during the copy, the member may have recycled the file for another segment, and the copy may
    // have parts of both segments.
    if !source.contains(name) {
        drop(target.remove(&partial));
        return Ok(false);
    }

    // On a full disk, the incomplete copy would leave no space for the log.
    copied.inspect_err(|_| drop(target.remove(&partial)))?;
    target.rename(&partial, name)?;
    Ok(true)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::MetadataExt;

    use super::*;
    use crate::ids::RaftIndex;
    use crate::log::format::segment_name;

    const BYTES: u64 = 1000;

    struct Member {
        root: tempfile::TempDir,
        waiting: ArchiveQueue,
    }

    impl Member {
        fn new(bytes_max: u64) -> Self {
            let root = tempfile::tempdir().unwrap();
            let (wal, snap) = (root.path().join("wal"), root.path().join("snap"));
            for directory in [&wal, &snap] {
                fs::create_dir(directory).unwrap();
            }
            Self { waiting: ArchiveQueue::open(&wal, &snap, bytes_max).unwrap(), root }
        }

        fn segment(&self, seq: u64) -> PathBuf {
            self.root.path().join("wal").join(segment_name(SegmentSeq::new(seq), RaftIndex::new(seq * 10)))
        }

        fn write(&self, seq: u64) {
            fs::write(self.segment(seq), vec![seq as u8; BYTES as usize]).unwrap();
        }

        fn copier(&self, target: &Path) -> ArchiveCopier {
            ArchiveCopier::new(&self.root.path().join("wal"), &self.root.path().join("snap"), target)
        }
    }

    fn archived(target: &Path) -> Vec<u8> {
        let mut files: Vec<_> =
            fs::read_dir(target.join("member/wal")).unwrap().map(|file| file.unwrap().path()).collect();
        files.sort();
        files.iter().map(|file| fs::read(file).unwrap()[0]).collect()
    }

    #[test]
    fn copies_are_private() {
        use std::os::unix::fs::PermissionsExt;
        let root = tempfile::tempdir().unwrap();
        let (source, target) = (root.path().join("file"), root.path().join("archive/file"));
        fs::write(&source, "keys").unwrap();
        fs::set_permissions(&source, fs::Permissions::from_mode(0o644)).unwrap();
        let archive = create_and_open(&root.path().join("archive")).unwrap();
        assert!(copy(&FsMedium::open(root.path()).unwrap(), &archive, "file").unwrap());
        assert_eq!(
            (fs::read_to_string(&target).unwrap().as_str(), target.metadata().unwrap().mode() & 0o777),
            ("keys", 0o600)
        );
    }

    #[test]
    fn finished_files_wait_until_they_are_archived() {
        let mut member = Member::new(WAITING_BYTES_MAX);
        let target = member.root.path().join("archive");
        // The archive isn't available: its path is a file.
        fs::write(&target, "").unwrap();
        let copier = member.copier(&target);
        (1..=3).for_each(|seq| member.write(seq));
        assert_eq!(
            member.waiting.scan().unwrap(),
            Backlog { files: 2, given_up: vec![] },
            "the newest segment is still written to"
        );
        assert!(copier.copy_queued().is_err());
        // The member removes its own names.
        fs::remove_file(member.segment(1)).unwrap();
        fs::remove_file(member.segment(2)).unwrap();
        member.write(4);
        assert_eq!(member.waiting.scan().unwrap().files, 3);
        fs::remove_file(&target).unwrap();
        assert_eq!(copier.copy_queued().unwrap(), None);
        assert_eq!(archived(&target), [1, 2, 3]);
        assert_eq!(member.waiting.scan().unwrap().files, 0, "no file is archived twice");
        // After a restart, the finished files are linked again, and found in the archive.
        member.waiting.forget();
        assert_eq!(member.waiting.scan().unwrap().files, 1);
        assert_eq!((copier.copy_queued().unwrap(), member.waiting.scan().unwrap().files), (None, 0));
    }

    #[test]
    fn the_oldest_files_are_given_up_when_too_many_wait() {
        let mut member = Member::new(2 * BYTES);
        let target = member.root.path().join("archive");
        (1..=2).for_each(|seq| member.write(seq));
        member.waiting.scan().unwrap();
        member.copier(&target).copy_queued().unwrap();
        (3..=7).for_each(|seq| member.write(seq));
        let backlog = member.waiting.scan().unwrap();
        assert_eq!(backlog, Backlog { files: 5, given_up: vec![] }, "links take no space");
        (1..=6).for_each(|seq| fs::remove_file(member.segment(seq)).unwrap());
        let names = |seqs: std::ops::RangeInclusive<u64>| {
            seqs.map(|seq| member.segment(seq).file_name().unwrap().to_str().unwrap().to_owned()).collect::<Vec<_>>()
        };
        let expected = Backlog { files: 2, given_up: names(2..=4) };
        assert_eq!(member.waiting.scan().unwrap(), expected);
        let gap = member.copier(&target).copy_queued().unwrap();
        assert_eq!(gap, Some(Gap(SegmentSeq::new(1), SegmentSeq::new(5))));
        assert_eq!(archived(&target), [1, 5, 6]);
    }

    #[test]
    fn gaps_and_removed_files_are_reported_despite_later_errors() {
        let mut member = Member::new(BYTES);
        let target = member.root.path().join("archive");
        (1..=2).for_each(|seq| member.write(seq));
        member.waiting.scan().unwrap();
        member.copier(&target).copy_queued().unwrap();
        (3..=5).for_each(|seq| member.write(seq));
        member.waiting.scan().unwrap();
        (1..=4).for_each(|seq| fs::remove_file(member.segment(seq)).unwrap());
        // Snapshots can neither wait nor be archived.
        let held = member.root.path().join("snap/held");
        fs::remove_dir(&held).unwrap();
        assert!(member.waiting.scan().is_err());
        fs::create_dir(&held).unwrap();
        assert_eq!(member.waiting.scan().unwrap().given_up.len(), 2, "the failed call has removed segments");
        fs::write(held.join(format!("{:016x}-{:016x}.snap", 1, 1)), "").unwrap();
        fs::write(target.join("member/snap"), "").unwrap();
        assert_eq!(member.waiting.scan().unwrap(), Backlog { files: 2, given_up: vec![] });
        let copier = member.copier(&target);
        assert_eq!(copier.copy_queued().unwrap(), Some(Gap(SegmentSeq::new(1), SegmentSeq::new(4))));
        assert!(copier.copy_queued().is_err());
    }

    #[test]
    fn each_gap_is_reported() {
        let mut member = Member::new(WAITING_BYTES_MAX);
        let target = member.root.path().join("archive");
        for seq in [1, 3, 5, 6] {
            member.write(seq);
        }
        member.waiting.scan().unwrap();
        let copier = member.copier(&target);
        let gap = |from, to| Some(Gap(SegmentSeq::new(from), SegmentSeq::new(to)));
        assert_eq!([(); 3].map(|()| copier.copy_queued().unwrap()), [gap(1, 3), gap(3, 5), None]);
        assert_eq!(archived(&target), [1, 3, 5]);
    }

    #[test]
    fn files_are_copied_to_another_file_system() {
        let mut member = Member::new(WAITING_BYTES_MAX);
        let other = tempfile::tempdir_in("/dev/shm").unwrap();
        (1..=3).for_each(|seq| member.write(seq));
        fs::write(member.root.path().join("snap").join("x"), "").unwrap();
        member.waiting.scan().unwrap();
        member.copier(other.path()).copy_queued().unwrap();
        assert_eq!(archived(other.path()), [1, 2]);
        let links = fs::metadata(member.segment(1)).unwrap().nlink();
        assert!(links == 1 || other.path().metadata().unwrap().dev() == member.root.path().metadata().unwrap().dev());
    }
}
