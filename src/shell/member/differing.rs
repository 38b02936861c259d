//! Keeps the files of a member whose state differs from that of the majority, before a snapshot from the leader replaces them.
//!
//! They are kept in `member/differing-INDEX`, which has the layout of a data directory, and gets its name when it is complete.
//! Snapshots and sealed segments are hard links, because a member never writes again to a file that has another name.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Read as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use ringd_storage::dir::private;
use ringd_storage::ids::RaftIndex;
use ringd_storage::io::fs::{FsFile, FsMedium};
use ringd_storage::io::medium::Medium as _;
use ringd_storage::log::format::{TEMPORARY_SUFFIX, parse_segment_name};
use ringd_storage::log::frames::Frames;
use ringd_storage::log::scan::SegmentReader;
use ringd_storage::snapshot::parse_snapshot_name;

use super::driver::LocalMember;
use crate::core::input::Input;

/// The beginning of the names of all directories with kept files, including incomplete ones.
pub(super) const STEM: &str = "differing";

/// Keeps the files whenever the member differs, and then lets the node request a snapshot.
pub async fn run(member: Rc<LocalMember>) {
    loop {
        member.signals.state_differs.wait().await;
        let (index, has_room) = (member.differed_at.get(), member.disk.log.borrow().has_room_for_copy());
        let (wal, snap) = (member.disk.segments(), member.disk.snapshots());

        // Only this thread deletes and recycles files, so none disappears in the meantime.
        match member.disk.file_worker.run(move || keep(&wal, &snap, index, has_room)).await {
            Ok(directory) => tracing::warn!(
                "kept the files of this member in {}; inspect them with ringwal, and move them to another disk to free their space",
                directory.display()
            ),
            Err(error) => tracing::warn!("the files of this member are not kept for inspection: {error}"),
        }
        member.input(Input::FilesKept);
    }
}

/// Returns the directory with the files, which may be from before a restart. Blocks.
fn keep(wal: &FsMedium, snap: &FsMedium, index: RaftIndex, has_room: bool) -> io::Result<PathBuf> {
    let target = snap.path().with_file_name(format!("{STEM}-{index}"));
    if target.exists() {
        return Ok(target);
    }

    let partial = snap.path().with_file_name(format!("{STEM}{TEMPORARY_SUFFIX}"));
    if partial.exists() {
        fs::remove_dir_all(&partial)?;
    }
    if !has_room {
        return Err(io::Error::new(io::ErrorKind::StorageFull, "the disk would lack space for the leader's snapshot"));
    }

    if let Err(error) = fill(wal, snap, &partial).and_then(|()| fs::rename(&partial, &target)) {
        // The member still has all of these files, and needs the space.
        let _ = fs::remove_dir_all(&partial);
        return Err(io::Error::new(error.kind(), format!("cannot create {}: {error}", target.display())));
    }
    sync_directory(&target.join(".."))?;
    Ok(target)
}

fn fill(wal: &FsMedium, snap: &FsMedium, directory: &Path) -> io::Result<()> {
    let member = directory.join("member");
    let (kept_wal, kept_snap) = (member.join("wal"), member.join("snap"));
    for directory in [&kept_wal, &kept_snap] {
        DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    }

    // The snapshots come first, so that the log has the markers of all of them.
    for name in snap.list()?.iter().filter(|name| parse_snapshot_name(name).is_some()) {
        link_or_copy(&snap.path().join(name), &kept_snap.join(name))?;
    }

    let mut segments = wal.list()?;
    segments.retain(|name| parse_segment_name(name).is_some());
    if let Some((tail, sealed)) = segments.split_last() {
        sealed.iter().try_for_each(|name| link_or_copy(&wal.path().join(name), &kept_wal.join(name)))?;
        copy_tail(&wal.path().join(tail), &kept_wal.join(tail))?;
    }

    [&kept_wal, &kept_snap, &member, directory].into_iter().try_for_each(sync_directory)
}

/// Links are impossible if the log has its own disk.
fn link_or_copy(source: &Path, target: &Path) -> io::Result<()> {
    fs::hard_link(source, target).or_else(|_| copy(File::open(source)?, target, u64::MAX))
}

/// Copies the frames that are complete now. The member continues to append, so a copy of the whole file could have a gap
/// between frames, which looks like damage.
fn copy_tail(source: &Path, target: &Path) -> io::Result<()> {
    let mut frames = Frames::new(SegmentReader::open(FsFile::new(File::open(source)?)).map_err(io::Error::other)?);
    frames.try_for_each(|frame| frame.map(drop))?;

    copy(File::open(source)?, target, frames.offset())
}

/// Creates a file of the same length, with zeros after the first `bytes_max` bytes.
fn copy(source: File, target: &Path, bytes_max: u64) -> io::Result<()> {
    let (mut copy, length) = (private::create(target)?, source.metadata()?.len());
    io::copy(&mut source.take(bytes_max), &mut copy)?;
    copy.set_len(length)?;
    copy.sync_all()
}

fn sync_directory(directory: &Path) -> io::Result<()> {
    File::open(directory)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_is_kept_without_space_and_partial_copies_are_removed() {
        let scratch = tempfile::tempdir().unwrap();
        let [wal, snap, _] = ["wal", "snap", &format!("differing{TEMPORARY_SUFFIX}")].map(|name| {
            fs::create_dir(scratch.path().join(name)).unwrap();
            FsMedium::open(&scratch.path().join(name)).unwrap()
        });
        let names = || FsMedium::open(scratch.path()).unwrap().list().unwrap();

        let error = keep(&wal, &snap, RaftIndex::new(7), false).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::StorageFull);
        assert_eq!(names(), ["snap", "wal"]);

        keep(&wal, &snap, RaftIndex::new(7), true).unwrap();
        assert_eq!(names(), ["differing-7", "snap", "wal"]);
    }
}
