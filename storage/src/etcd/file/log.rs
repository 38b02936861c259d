//! Compares etcd's database with the log next to it.
//!
//! etcd acknowledges a write when the write is in its log, and stores it in the database later. Only the log shows whether a
//! database has all writes.

use std::io;
use std::path::{Path, PathBuf};

use crate::etcd::dir::DirError;
use crate::etcd::snap::parse_pending_name;
use crate::etcd::wal_reader::{self, WalReader, WalRecord};
use crate::io::fs::FsMedium;
use crate::io::medium::Medium as _;
use crate::log::record::EntryKind;
use crate::payload::protobuf::for_each_field;

/// The field that all requests of the v3 API have, and none of the v2 API.
const HEADER_FIELD: u32 = 100;

const REMEDY: &str =
    "Start etcd with this data directory, save a snapshot with `etcdctl snapshot save FILE`, and restore that file";

/// The reason why a database may lack writes that etcd has acknowledged.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum MissingWrites {
    #[error("etcd's log has later writes than this database, in {}. {REMEDY}", .0.display())]
    Found(PathBuf),
    #[error("etcd's log (member/wal) may have later writes than this database, and can't be checked: {0}. {REMEDY}")]
    Unknown(String),
}

/// Whether the path is that of a database in etcd's data directory.
#[must_use]
pub fn is_database(path: &Path) -> bool {
    path.ends_with("snap/db")
}

/// Checks that etcd's directory has no writes after `applied`, the last entry in the database at `path`.
pub(super) fn check(path: &Path, applied: u64) -> Result<(), MissingWrites> {
    let path = std::path::absolute(path).map_err(|error| unreadable(path, &error))?;
    let Some(member) = path.ancestors().nth(2).filter(|_| is_database(&path)) else {
        return Err(MissingWrites::Unknown("the file isn't in etcd's data directory".to_owned()));
    };

    let snap = member.join("snap");
    let names = FsMedium::open(&snap).and_then(|snap| snap.list()).map_err(|error| unreadable(&snap, &error))?;
    if let Some(name) = names.iter().rfind(|name| parse_pending_name(name).is_some_and(|index| index.get() > applied)) {
        return Err(MissingWrites::Found(snap.join(name)));
    }

    let wal = member.join("wal");
    let files = wal_reader::list(&wal).map_err(unknown)?;
    let first = files.iter().rposition(|file| file.first.get() <= applied.saturating_add(1));
    let files = &files[first.unwrap_or(0)..];

    let mut reader = WalReader::new(files);
    while let Some(record) = reader.next().map_err(unknown)? {
        let WalRecord::Entry(entry) = record else { continue };
        if entry.kind == EntryKind::Normal && entry.index.get() > applied {
            match (is_write(entry.data), &files[reader.position().file].path) {
                (Some(true), file) => return Err(MissingWrites::Found(file.clone())),
                (Some(false), _) => {}
                (None, file) => return Err(invalid(file)),
            }
        }
    }

    match (reader.position(), first) {
        (end, _) if end.is_torn => Err(invalid(&files[end.file].path)),
        (_, None) => Err(MissingWrites::Unknown(format!("{} lacks the entries after {applied}", wal.display()))),
        (_, Some(_)) => Ok(()),
    }
}

fn unreadable(path: &Path, error: &io::Error) -> MissingWrites {
    MissingWrites::Unknown(format!("{}: {error}", path.display()))
}

fn invalid(file: &Path) -> MissingWrites {
    MissingWrites::Unknown(format!("{} has an invalid record", file.display()))
}

fn unknown(error: DirError) -> MissingWrites {
    match error {
        DirError::Io { path, source, .. } => unreadable(&path, &source),
        DirError::Damaged { path, .. } => invalid(&path),
        other => MissingWrites::Unknown(other.to_string()),
    }
}

/// Whether a request can change keys or leases of the v3 API (fields 4 to 9), or its users and roles. Before version 3.5,
/// etcd doesn't record in the database that it has applied other requests.
fn is_write(request: &[u8]) -> Option<bool> {
    let (mut is_v3, mut changes) = (false, false);
    for_each_field(request, |field, _| {
        is_v3 |= field == HEADER_FIELD;
        changes |= matches!(field, 4..=9 | 1000 | 1011 | 1100 | 1101 | 1103..=1105 | 1200 | 1201 | 1203 | 1204);
    })?;
    Some(is_v3 && changes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::etcd::wal_format::{CHECKSUM, Frames};
    use crate::ids::{RaftIndex, Term};
    use crate::log::record::EntryRef;

    /// Requests with empty fields: 4 and 100, 100 and 1012, and only 4.
    const PUT: &[u8] = &[0x22, 0, 0xa2, 0x06, 0];
    const LOGIN: &[u8] = &[0xa2, 0x06, 0, 0xa2, 0x3f, 0];
    const V2_PUT: &[u8] = &[0x22, 0];

    /// A file of the log with entries from index `first` on.
    fn log_file(first: u64, requests: &[&[u8]]) -> Vec<u8> {
        let mut frames = Frames::after(0);
        frames.push_raw(CHECKSUM, &[]);
        for (index, data) in (first..).map(RaftIndex::new).zip(requests) {
            frames.push(&WalRecord::Entry(EntryRef {
                term: Term::new(1),
                index,
                kind: EntryKind::Normal,
                data,
                context: &[],
            }));
        }
        [frames.bytes, vec![0; 64]].concat()
    }

    /// Checks a log with one file. Returns `None` if the result is unknown.
    fn has_write_after(file: &[u8], applied: u64) -> Option<bool> {
        let dir = tempfile::tempdir().unwrap();
        ["wal", "snap"].iter().for_each(|name| std::fs::create_dir(dir.path().join(name)).unwrap());
        std::fs::write(dir.path().join("wal/0000000000000000-0000000000000000.wal"), file).unwrap();
        match check(&dir.path().join("snap/db"), applied) {
            Err(MissingWrites::Unknown(_)) => None,
            result => Some(result.is_err()),
        }
    }

    #[test]
    fn only_later_writes_of_the_v3_api_count() {
        let file = log_file(1, &[PUT, PUT, LOGIN, V2_PUT, &[]]);
        assert_eq!(has_write_after(&file, 1), Some(true));
        assert_eq!(has_write_after(&file, 2), Some(false));
        assert_eq!(has_write_after(&file[..12], 2), None);
        assert_eq!(has_write_after(&[&[0; 8], &file[..]].concat(), 2), None, "records follow a gap");
    }

    #[test]
    fn all_files_after_the_last_applied_entry_are_checked() {
        let dir = tempfile::tempdir().unwrap();
        let write = |name: &str, bytes: &[u8]| {
            std::fs::create_dir_all(dir.path().join(name).parent().unwrap()).unwrap();
            std::fs::write(dir.path().join(name), bytes).unwrap();
        };
        let after = |applied| check(&dir.path().join("snap/db"), applied);
        write("snap/db", b"");
        assert!(matches!(after(5), Err(MissingWrites::Unknown(_))), "there is no log");

        write("wal/0000000000000002-0000000000000006.wal", &log_file(6, &[LOGIN]));
        assert!(after(5).is_ok());
        assert!(matches!(after(4), Err(MissingWrites::Unknown(_))), "entry 5 is missing");

        write("wal/0000000000000001-0000000000000004.wal", &log_file(4, &[PUT, PUT]));
        assert!(matches!(after(4), Err(MissingWrites::Found(_))));

        write("snap/0000000000000009.snap.db", b"");
        assert!(matches!(after(5), Err(MissingWrites::Found(_))));
    }
}
