//! Compares etcd's database with the log next to it.
//!
//! etcd acknowledges a write when the write is in its log, and stores it in the database later. Only the log shows whether a
//! database has all writes. Each record of the log follows its length, and has a type (field 1) and data (field 3).

use std::io;
use std::path::{Path, PathBuf};

use crate::format::parse_segment_name;
use crate::payload::protobuf::{FieldValue, for_each_field};

/// The type of a record with a raft entry.
const ENTRY_RECORD: u64 = 2;
/// The type of a raft entry that isn't a change of members.
const NORMAL_ENTRY: u64 = 0;
/// The field that all requests of the v3 API have, and none of the v2 API.
const HEADER_FIELD: u32 = 100;
/// The end of the name of a database that the leader has sent, and that etcd hasn't begun to use.
const RECEIVED_SUFFIX: &str = ".snap.db";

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

    let received = |name: &str| u64::from_str_radix(name.strip_suffix(RECEIVED_SUFFIX)?, 16).ok();
    if let Some((_, file)) = files(&member.join("snap"), received)?.pop().filter(|(index, _)| *index > applied) {
        return Err(MissingWrites::Found(file));
    }

    let wal = member.join("wal");
    for ((_, first), file) in files(&wal, parse_segment_name)?.into_iter().rev() {
        let bytes = std::fs::read(&file).map_err(|error| unreadable(&file, &error))?;
        match has_write_after(&bytes, applied) {
            Some(true) => return Err(MissingWrites::Found(file)),
            Some(false) if first.get() <= applied.saturating_add(1) => return Ok(()),
            Some(false) => {}
            None => return Err(MissingWrites::Unknown(format!("{} has an invalid record", file.display()))),
        }
    }
    Err(MissingWrites::Unknown(format!("{} lacks the entries after {applied}", wal.display())))
}

fn unreadable(path: &Path, error: &io::Error) -> MissingWrites {
    MissingWrites::Unknown(format!("{}: {error}", path.display()))
}

/// The files of a directory whose names `parse` accepts, sorted by its result.
fn files<T: Ord>(directory: &Path, parse: impl Fn(&str) -> Option<T>) -> Result<Vec<(T, PathBuf)>, MissingWrites> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(directory).map_err(|error| unreadable(directory, &error))? {
        let entry = entry.map_err(|error| unreadable(directory, &error))?;
        files.extend(entry.file_name().to_str().and_then(&parse).map(|parsed| (parsed, entry.path())));
    }
    files.sort_unstable();
    Ok(files)
}

/// Whether a file of the log has a write after entry `applied`. Returns `None` if a record is invalid.
fn has_write_after(mut bytes: &[u8], applied: u64) -> Option<bool> {
    // etcd allocates its files in advance, so zeros follow the last record.
    while let Some((frame, rest)) = bytes.split_first_chunk::<8>().filter(|(frame, _)| **frame != [0; 8]) {
        // The highest byte has the length of the padding.
        let length = usize::try_from(u64::from_le_bytes(*frame) & (u64::MAX >> 8)).ok()?;
        let (record, rest) = rest.split_at_checked(length)?;
        bytes = rest.get(usize::from(frame[7] & 7)..)?;

        let (kind, _, entry) = parts(record, 3)?;
        if kind == ENTRY_RECORD {
            let (kind, index, request) = parts(entry, 4)?;
            if kind == NORMAL_ENTRY && index > applied && is_write(request)? {
                return Some(true);
            }
        }
    }
    bytes.iter().all(|byte| *byte == 0).then_some(false)
}

/// The type, the index and the data of a record or an entry. Records have no index.
fn parts(message: &[u8], data_field: u32) -> Option<(u64, u64, &[u8])> {
    let (mut kind, mut index, mut data) = (0, 0, &[][..]);
    for_each_field(message, |field, value| match (field, value) {
        (1, FieldValue::Number(number)) => kind = number,
        (3, FieldValue::Number(number)) => index = number,
        (_, FieldValue::Bytes(bytes)) if field == data_field => data = bytes,
        _ => {}
    })?;
    Some((kind, index, data))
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
    use crate::payload::protobuf::{push_bytes, push_number};

    /// Requests with empty fields: 4 and 100, 100 and 1012, and only 4.
    const PUT: &[u8] = &[0x22, 0, 0xa2, 0x06, 0];
    const LOGIN: &[u8] = &[0xa2, 0x06, 0, 0xa2, 0x3f, 0];
    const V2_PUT: &[u8] = &[0x22, 0];

    /// A file of the log with entries from index `first` on.
    fn log_file(first: u64, requests: &[&[u8]]) -> Vec<u8> {
        let mut file = Vec::new();
        for (index, request) in (first..).zip(requests) {
            let (mut entry, mut record) = (Vec::new(), Vec::new());
            push_number(&mut entry, 3, index);
            push_bytes(&mut entry, 4, request);
            push_number(&mut record, 1, ENTRY_RECORD);
            push_bytes(&mut record, 3, &entry);

            let padding = record.len().next_multiple_of(8) - record.len();
            file.extend((record.len() as u64 | (0x80 | padding as u64) << 56).to_le_bytes());
            file.extend(record);
            file.resize(file.len() + padding, 0);
        }
        file.resize(file.len() + 64, 0);
        file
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
