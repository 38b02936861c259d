//! Finds out whether etcd would start with a data directory: by the checks of ringd's own start, and those in which etcd is stricter.

use std::path::{Path, PathBuf};

use super::{EtcdFiles, ReadError};
use crate::etcd::dir::{DirError, EtcdDir};
use crate::etcd::layout::Layout;
use crate::etcd::wal_reader::refusal_of_torn_end;
use crate::ids::RaftIndex;
use crate::io::damage::Damage;
use crate::payload::origin::EtcdVersion;
use crate::snapshot::snapshot_name;

/// What etcd would make of its log, its snapshots, and the last entry of its database.
#[derive(Clone, Debug)]
pub enum Start {
    Succeeds,
    Fails(Damage),
    /// etcd starts, but skips the next entries that it gets, up to the last one in its database.
    SkipsEntries(Damage),
}

fn place(path: &Path, offset: u64, what: impl Into<String>) -> Damage {
    Damage { file: path.display().to_string(), offset, what: what.into() }
}

impl EtcdFiles {
    /// `None` if the files aren't those of a stopped member. `version` is that of the cluster.
    pub fn start(&self, version: EtcdVersion) -> Result<Option<Start>, ReadError> {
        let Some(member) = self.member.as_ref().filter(|_| !self.is_in_use()) else { return Ok(None) };
        let layout = Layout::with_member(member, member.clone(), self.log_directory.as_deref());
        let (wal, snap) = (layout.wal.path.clone(), layout.snap.path.clone());

        let refusal = match EtcdDir::inspect_layout(layout) {
            Ok(directory) => stricter_refusal(&directory, version, snap)?,
            Err(DirError::DatabaseAhead { path, applied, last }) => {
                let what = format!("the database has entry {applied}, but the log ends with entry {last}");
                return Ok(Some(Start::SkipsEntries(place(&path, 0, what))));
            }
            Err(DirError::NoLog { path }) => Some(place(&path, 0, "there is no log. A separate one needs --wal-dir")),
            Err(DirError::Damaged { path, at, why }) => Some(place(&path, at, why)),
            Err(DirError::Invalid { path, why }) => Some(place(&path, 0, why)),
            Err(DirError::Gap { found, wanted }) => {
                Some(place(&wal, 0, format!("the log has entry {found} instead of entry {wanted}")))
            }
            Err(error) => return Err(ReadError::File(error)),
        };
        Ok(Some(refusal.map_or(Start::Succeeds, Start::Fails)))
    }
}

fn stricter_refusal(directory: &EtcdDir, version: EtcdVersion, snap: PathBuf) -> Result<Option<Damage>, DirError> {
    let (files, end) = (&directory.scan.files, directory.scan.end);

    let without_file = directory.snapshot.as_ref().filter(|found| found.store.is_empty());
    if let Some(snapshot) = without_file.filter(|_| version < EtcdVersion::V3_7) {
        return Ok(Some(place(&snap.join(snapshot_name(snapshot.marker)), 0, "this snapshot is missing or damaged")));
    }

    // etcd chooses the files by their names.
    let index = directory.snapshot.as_ref().map_or(RaftIndex::ZERO, |snapshot| snapshot.marker.index);
    let Some(first) = files.iter().rposition(|file| file.first <= index) else {
        let what = format!("an earlier file is missing, with the beginning of the log after entry {index}");
        return Ok(Some(place(&files[0].path, 0, what)));
    };
    if let Some([_, later]) = files[first..].array_windows().find(|[one, later]| one.seq.next() != later.seq) {
        return Ok(Some(place(&later.path, 0, "the file with the previous number is missing")));
    }

    let path = &files[end.file].path;
    let refusal = if end.is_torn { refusal_of_torn_end(path, end.offset)? } else { None };
    Ok(refusal.map(|why| place(path, end.offset, why)))
}
