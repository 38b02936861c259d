//! Prepares segment files, so that the log can continue in them without delay. Everything here blocks, and must be called on a
//! helper thread, with at most one call at a time per directory.
//!
//! A new file is filled with zeros, because the first write to an allocated block also changes the journal of the file system,
//! which doubles the flushes of the disk. The caller may end the filling early: blocks that are only allocated read as zeros,
//! too. A recycled file, which was a segment before, keeps its old frames. They are invalid in
//! the new segment, because each frame must repeat the epoch, a random number in the segment's header.
//!
//! The zeros bypass the page cache. They are written in parts, and synced several times, because the log's own writes have to
//! wait for the device's queue and cache. A whole segment would delay them by a tenth of a second or more.

use std::io;
use std::ops::ControlFlow;

use super::format::{PAGE_BYTES, SEGMENT_BYTES_MAX, SEGMENT_BYTES_MIN, TEMPORARY_SUFFIX, parse_spare_name, spare_name};
use super::segment::SegmentFile;
use crate::io::medium::{Access, Medium, StoredFile};
use crate::io::pages::PageBuffer;

/// The number of bytes that are written at a time, which takes a device a few milliseconds. `pace` is called after each part,
/// and may sleep so that syncs of the log aren't delayed.
pub const PACE_BYTES: u64 = 1 << 20;
/// The most bytes in the device's cache, which the next sync of any file has to write.
const CACHED_BYTES: u64 = 4 << 20;

/// Called before the first zeros and after each [`PACE_BYTES`], with the filled part of the file in thousandths. It may sleep. After
/// `Break`, no further zeros are written, if the file system can supply them.
#[doc(hidden)]
pub type FillControl<'a> = &'a mut dyn FnMut(u64) -> ControlFlow<()>;

/// A [`FillControl`] that fills the whole file, and calls `pace` after each [`PACE_BYTES`].
#[doc(hidden)]
pub fn fill_all(pace: &mut dyn FnMut()) -> impl FnMut(u64) -> ControlFlow<()> {
    let mut has_begun = false;
    move |_| {
        if std::mem::replace(&mut has_begun, true) {
            pace();
        }
        ControlFlow::Continue(())
    }
}

/// A prepared file with the name `spare-<n>`, which can become the next segment of the log.
#[derive(Debug)]
pub struct Spare<M: Medium> {
    pub(crate) name: String,
    pub(crate) open: SegmentFile<M::File>,
    pub(crate) bytes: u64,
    /// The file only has zeros.
    pub(crate) zeroed: bool,
}

impl<M: Medium> Spare<M> {
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Overwrites the frames of earlier segments with zeros, and syncs the file. Calls `pace` after each [`PACE_BYTES`].
    pub fn wipe(self, medium: &M, pace: &mut dyn FnMut()) -> Result<Self, PrepareError> {
        self.wipe_with(medium, &mut fill_all(pace))
    }

    /// Like [`Self::wipe`], but the file system may be left to supply a part of the zeros.
    #[doc(hidden)]
    pub fn wipe_with(mut self, medium: &M, control: FillControl<'_>) -> Result<Self, PrepareError> {
        if !self.zeroed {
            let failed = |(what, source)| PrepareError::Io { what, file: medium.path_of(&self.name), source };
            fill(&self.open.file, self.bytes, control).map_err(failed)?;
            self.zeroed = true;
        }
        Ok(self)
    }
}

/// The file of a segment or spare that was removed from the log. The caller recycles or deletes the file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Retired {
    pub(crate) name: String,
    pub(crate) bytes: u64,
}

impl Retired {
    /// The name of the file in the WAL directory.
    pub fn name(&self) -> &str {
        &self.name
    }

    pub fn bytes(&self) -> u64 {
        self.bytes
    }
}

/// The reason why a spare could not be created.
#[derive(Debug, thiserror::Error)]
pub enum PrepareError {
    /// The disk is full.
    #[error("no space for a segment of {wanted_bytes} bytes at {file}")]
    NoSpace { file: String, wanted_bytes: u64 },
    #[error("cannot {what} {file}: {source}")]
    Io { what: &'static str, file: String, source: io::Error },
}

/// Whether the error means that the disk or a disk quota is full.
#[must_use]
pub fn is_no_space(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Creates a file of `bytes` zeros, which is durable. Calls `pace` after each [`PACE_BYTES`].
pub fn lay_out<M: Medium>(medium: &M, name: &str, bytes: u64, pace: &mut dyn FnMut()) -> Result<M::File, PrepareError> {
    create_zeroed(medium, name, bytes, &mut fill_all(pace))
}

fn create_zeroed<M: Medium>(
    medium: &M,
    name: &str,
    bytes: u64,
    control: FillControl<'_>,
) -> Result<M::File, PrepareError> {
    let temporary = format!("{name}{TEMPORARY_SUFFIX}");
    let failed = |what, source: io::Error| {
        let file = medium.path_of(&temporary);
        if is_no_space(&source) {
            PrepareError::NoSpace { file, wanted_bytes: bytes }
        } else {
            PrepareError::Io { what, file, source }
        }
    };
    let file = medium.create(&temporary).map_err(|e| failed("create", e))?;
    file.expect_overwrites();
    let filled = fill(&file, bytes, control).map_err(|(what, e)| failed(what, e));
    let named = filled.and_then(|()| {
        medium.rename(&temporary, name).map_err(|e| failed("rename", e))?;
        medium.sync_dir().map_err(|e| failed("sync the directory of", e))
    });
    if let Err(error) = named {
        // Truncating frees the blocks even if another process has the file open. If the cleanup fails, the next start removes
        // the file.
        drop(file.truncate());
        drop(medium.remove(&temporary));
        return Err(error);
    }
    Ok(file)
}

fn fill<F: StoredFile>(file: &F, bytes: u64, control: FillControl<'_>) -> Result<(), (&'static str, io::Error)> {
    let is_new = file.len_bytes().map_err(|e| ("measure", e))? == 0;
    let has_zeros = match file.allocate(bytes) {
        // Without support for this, writing zeros allocates the blocks.
        Err(error) if error.kind() == io::ErrorKind::Unsupported => false,
        result => result.map(|()| is_new).map_err(|e| ("allocate", e))?,
    };

    let zeros = PageBuffer::zeros(PACE_BYTES.min(bytes) as usize);
    let mut flow = control(0);
    for offset in (0..bytes).step_by(PACE_BYTES as usize) {
        if flow.is_break() && (has_zeros || file.zero_range(offset, bytes).is_ok()) {
            break;
        }

        let end = bytes.min(offset + PACE_BYTES);
        file.write_uncached_at(&zeros[..(end - offset) as usize], offset).map_err(|e| ("fill", e))?;
        if end.is_multiple_of(CACHED_BYTES) {
            file.sync_data().map_err(|e| ("sync", e))?;
        }
        if end.is_multiple_of(PACE_BYTES) {
            flow = control(end * 1000 / bytes);
        }
    }
    file.sync_data().map_err(|e| ("sync", e))
}

/// Prepares a spare of `segment_bytes`, if possible from the retired segment `recycle`. Otherwise, that segment is deleted.
///
/// # Panics
/// If `segment_bytes` is invalid: see [`WalOptions`](crate::log::wal::WalOptions).
pub fn prepare_spare<M: Medium>(
    medium: &M,
    segment_bytes: u64,
    recycle: Option<Retired>,
    pace: &mut dyn FnMut(),
) -> Result<Spare<M>, PrepareError> {
    prepare_spare_with(medium, segment_bytes, recycle, &mut fill_all(pace))
}

/// Like [`prepare_spare`], but a new file may be filled only in part.
#[doc(hidden)]
pub fn prepare_spare_with<M: Medium>(
    medium: &M,
    segment_bytes: u64,
    recycle: Option<Retired>,
    control: FillControl<'_>,
) -> Result<Spare<M>, PrepareError> {
    assert!(segment_bytes.is_multiple_of(PAGE_BYTES), "segments are whole pages");
    assert!((SEGMENT_BYTES_MIN..=SEGMENT_BYTES_MAX).contains(&segment_bytes), "segment size out of range");
    let io = |what, name: &str, source| PrepareError::Io { what, file: medium.path_of(name), source };
    let taken = medium.list().map_err(|e| io("list the directory of", "", e))?;
    let number = taken.iter().filter_map(|name| parse_spare_name(name.trim_end_matches(TEMPORARY_SUFFIX))).max();
    let name = spare_name(number.map_or(1, |highest| highest + 1));
    if let Some(retired) = recycle.as_ref().filter(|retired| retired.bytes == segment_bytes) {
        match medium.rename(&retired.name, &name) {
            // A full XFS can remove a file, but not rename it.
            Err(error) if is_no_space(&error) => {
                discard(medium, retired)?;
                return prepare_spare_with(medium, segment_bytes, None, control);
            }
            renamed => renamed.map_err(|e| io("recycle", &retired.name, e))?,
        }
        // Otherwise, the file could have its old name and a new header after a crash.
        medium.sync_dir().map_err(|e| io("sync the directory of", &name, e))?;
        let file = medium.open(&name, Access::ReadWrite).map_err(|e| io("open", &name, e))?;
        // A file with a hard link in the archive must not be overwritten. The archive links files by their segment names, so no
        // link can be added after the rename above.
        if !file.has_other_names() && file.reserve(0, segment_bytes).is_ok_and(|is_reserved| is_reserved) {
            return Ok(adopt(medium, name, file, segment_bytes, false, true));
        }
        medium.remove(&name).map_err(|e| io("remove", &name, e))?;
    } else if let Some(retired) = recycle {
        discard(medium, &retired)?;
    }

    let file = create_zeroed(medium, &name, segment_bytes, control)?;
    let is_reserved = file.reserve(0, segment_bytes).unwrap_or(false);
    Ok(adopt(medium, name, file, segment_bytes, true, is_reserved))
}

/// Uses a complete file as a spare. `zeroed` is set if it only has zeros. `is_reserved` is the result of
/// [`StoredFile::reserve`].
pub(crate) fn adopt<M: Medium>(
    medium: &M,
    name: String,
    file: M::File,
    bytes: u64,
    zeroed: bool,
    is_reserved: bool,
) -> Spare<M> {
    Spare { open: SegmentFile::new(medium, &name, file, is_reserved), name, bytes, zeroed }
}

/// Deletes the file of a retired segment or spare. Segments must be deleted in the order in which
/// [`Wal::retire`](crate::log::wal::Wal::retire) returned them, so that a crash in between doesn't leave a gap in the log.
pub fn discard<M: Medium>(medium: &M, retired: &Retired) -> Result<(), PrepareError> {
    let io = |what, source| PrepareError::Io { what, file: medium.path_of(&retired.name), source };
    medium.remove(&retired.name).map_err(|e| io("remove", e))?;
    medium.sync_dir().map_err(|e| io("sync the directory of", e))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::io::fs::FsMedium;
    use crate::io::memory::MemoryMedium;

    #[test]
    fn a_new_spare_is_full_of_zeros_and_durable() {
        let medium = MemoryMedium::new();
        let mut paces = 0;
        let spare = prepare_spare(&medium, 2560 << 10, None, &mut || paces += 1).unwrap();
        assert_eq!((spare.name.as_str(), spare.bytes(), spare.zeroed, paces), ("spare-1", 2560 << 10, true, 2));
        let disk = medium.crash(&mut |_| 0);
        assert_eq!(disk.list().unwrap(), ["spare-1"]);
        assert_eq!(disk.contents("spare-1").unwrap(), vec![0; 2560 << 10]);
        assert_eq!(prepare_spare(&medium, 8192, None, &mut || {}).unwrap().name, "spare-2");
    }

    #[test]
    fn a_spare_whose_filling_has_ended_early_is_complete_and_durable() {
        for calls in [vec![0], vec![0, 250, 500]] {
            let (medium, mut seen) = (MemoryMedium::new(), Vec::new());
            let mut control = |per_mille| {
                seen.push(per_mille);
                if seen == calls { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
            };
            assert!(prepare_spare_with(&medium, 4 << 20, None, &mut control).unwrap().zeroed);
            assert_eq!(seen, calls);
            assert!(medium.crash(&mut |_| 0).contents("spare-1") == Some(vec![0; 4 << 20]));
        }
    }

    /// Wipes a used spare, and ends the writing after its first MiB. Returns the number of MiB that were written.
    fn wipe_late<M: Medium>(medium: &M) -> usize {
        let file = medium.create("spare-1").unwrap();
        file.write_at(&vec![7; 4 << 20], 0).unwrap();
        file.sync_data().unwrap();
        medium.sync_dir().unwrap();

        let mut written = 0;
        let mut control = |per_mille| {
            written += usize::from(per_mille > 0);
            if per_mille > 0 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        };
        let used = adopt(medium, "spare-1".to_owned(), file, 4 << 20, false, true);
        assert!(used.wipe_with(medium, &mut control).unwrap().zeroed);
        written
    }

    #[test]
    fn a_late_wipe_writes_no_further_zeros_and_leaves_no_old_frames() {
        let medium = MemoryMedium::new();
        assert_eq!(wipe_late(&medium), 1);
        assert!(medium.crash(&mut |_| 0).contents("spare-1") == Some(vec![0; 4 << 20]));
    }

    #[test]
    fn a_late_wipe_leaves_no_old_frames_on_real_file_systems() {
        // tmpfs can't zero a range.
        for parent in [std::env::temp_dir(), "/dev/shm".into()] {
            let directory = tempfile::tempdir_in(parent).unwrap();
            wipe_late(&FsMedium::open(directory.path()).unwrap());
            assert!(std::fs::read(directory.path().join("spare-1")).unwrap() == vec![0; 4 << 20]);
        }
    }

    #[test]
    fn a_full_disk_leaves_no_file_behind() {
        let medium = MemoryMedium::new();
        medium.set_capacity(Some(10_000));
        let error = prepare_spare(&medium, 16384, None, &mut || {}).unwrap_err();
        assert!(matches!(error, PrepareError::NoSpace { wanted_bytes: 16384, .. }), "{error}");
        assert_eq!(medium.list().unwrap(), [""; 0]);
        prepare_spare(&medium, 8192, None, &mut || {}).unwrap();
    }

    #[test]
    fn the_error_of_a_failed_sync_names_the_step() {
        let medium = MemoryMedium::new();
        medium.fail_next_sync(1);
        let error = prepare_spare(&medium, 8192, None, &mut || {}).unwrap_err();
        assert!(matches!(error, PrepareError::Io { what: "sync", .. }), "{error}");
    }

    #[test]
    fn files_are_recycled_only_if_they_have_the_right_size() {
        let medium = MemoryMedium::new();
        medium.put_file("old", vec![7; 8192]);
        medium.put_file("odd", vec![7; 4096]);
        let retired = |name: &str, bytes| Some(Retired { name: name.to_owned(), bytes });
        let spare = prepare_spare(&medium, 8192, retired("old", 8192), &mut || {}).unwrap();
        assert!(!spare.zeroed);
        assert_eq!(medium.contents("spare-1").unwrap(), vec![7; 8192]);
        let spare = prepare_spare(&medium, 8192, retired("odd", 4096), &mut || {}).unwrap();
        assert!(spare.zeroed);
        assert_eq!(medium.crash(&mut |_| 0).list().unwrap(), ["spare-1", "spare-2"]);
    }
}
