//! Recognizes etcd's files, which have the same names as those of ringd, so that they aren't reported as damaged.
//!
//! Two databases are ignored: the copy by `ringctl snapshot restore`, which ends with [`COPY_END`], and the empty one that etcd
//! creates if it is started by mistake in a data directory of ringd.

use std::io;
use std::path::{Path, PathBuf};

use super::bolt::MAGIC;
use super::bolt_reader::{BoltFault, BoltReader};
use super::schema::bucket;
use crate::io::fs::FsMedium;
use crate::io::medium::{Access, Medium, StoredFile as _, read_vec};
use crate::log::format::{OWNER_NAME, parse_segment_name};
use crate::log::remedy::quoted;
use crate::snapshot::parse_snapshot_name;

/// etcd's database, which is next to its snapshots.
pub const DATABASE_NAME: &str = "db";
/// The last bytes of a copy by `ringctl snapshot restore`. With them, the file has the length of neither a database nor a
/// snapshot.
pub const COPY_END: &[u8] = b"\na copy of what ringd was given: the next start of it removes it\n";
/// How many of a file's first bytes are examined.
pub(super) const START_BYTES: usize = 32;

/// There are files of etcd in the data directory.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{file} was written by etcd. It is data of etcd, not damaged data of ringd, and was left unchanged. Until a \
     takeover, use ringwal or etcd's tools with it. To continue with this data, start ringd with etcd's flags, in a directory without \
     files of another member. To copy only its v2 keys, start ringd with another --data-dir, and run \
     `ringctl import --dirs --hidden / --data-dir {}`.",
    data_dir(file)
)]
pub struct EtcdData {
    pub file: PathBuf,
}

/// The data directory of a file, quoted for a shell, or a placeholder if the file isn't in a subdirectory of `member`.
fn data_dir(file: &Path) -> String {
    let member = file.parent().and_then(Path::parent).filter(|folder| folder.ends_with("member"));
    let data_dir = member.and_then(Path::parent).map(|path| path.to_string_lossy());
    data_dir.map_or_else(|| "DIRECTORY".to_owned(), |path| quoted(&path).into_owned())
}

/// Whether a file begins like etcd's log: with a length, and a record of type 4 with a checksum.
pub(super) fn begins_log(bytes: &[u8]) -> bool {
    let Some((length, record)) = bytes.split_first_chunk::<8>() else { return false };
    // The highest byte is the length of the padding.
    let length = u64::from_le_bytes(*length) & (u64::MAX >> 8);
    (4..=8).contains(&length) && record.starts_with(&[8, 4, 16])
}

/// Whether a file begins like a bbolt file: with a page header and the magic number.
#[must_use]
#[doc(hidden)]
pub fn begins_database(bytes: &[u8]) -> bool {
    bytes.get(16..20) == Some(&MAGIC.to_le_bytes())
}

/// Whether a file begins like a snapshot of etcd 2: with a checksum, and a message that begins with its first field.
pub(super) fn begins_snapshot(bytes: &[u8]) -> bool {
    let varint_length = |bytes: &[u8]| bytes.iter().take(10).position(|byte| byte & 0x80 == 0).map(|at| at + 1);
    let after_crc = bytes.strip_prefix(&[8]).and_then(|rest| rest.get(varint_length(rest)?..));
    let data = after_crc.and_then(|rest| rest.strip_prefix(&[18])).and_then(|rest| rest.get(varint_length(rest)?..));
    data.is_some_and(|data| data.first() == Some(&10))
}

/// Returns an error if the file begins like one that etcd has written.
pub fn check_file(medium: &FsMedium, name: &str) -> Result<(), EtcdData> {
    let start = medium.open(name, Access::Read).and_then(|file| read_vec(&file, 0, START_BYTES));
    match start {
        Ok(bytes) if begins_log(&bytes) || begins_database(&bytes) || begins_snapshot(&bytes) => {
            Err(EtcdData { file: medium.path().join(name) })
        }
        // Errors are reported when the file is used.
        _ => Ok(()),
    }
}

/// Whether the database is a copy by `ringctl snapshot restore`.
pub fn holds_copy(snap: &FsMedium) -> io::Result<bool> {
    let file = match snap.open(DATABASE_NAME, Access::Read) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        file => file?,
    };
    let end = file.len_bytes()?.saturating_sub(COPY_END.len() as u64);
    Ok(read_vec(&file, end, COPY_END.len())? == COPY_END)
}

/// Whether the database has keys of the v3 API. Also true if it can't be read.
fn has_keys(snap: &FsMedium) -> bool {
    let read = || -> Result<bool, BoltFault> {
        let file = snap.open(DATABASE_NAME, Access::Read)?;
        let bytes = file.len_bytes()?;
        let database = BoltReader::open(file, bytes)?;
        let mut buckets = database.buckets()?;
        while let Some(found) = buckets.next()? {
            if found.key == bucket::KEY.as_bytes() {
                return Ok(database.items(found.value)?.next()?.is_some());
            }
        }
        Ok(false)
    };
    read().unwrap_or(true)
}

/// Returns an error if a WAL or snapshot directory has files of etcd.
pub fn check_directory(path: &Path) -> Result<(), EtcdData> {
    let Ok(medium) = FsMedium::open(path) else { return Ok(()) };
    let names = medium.list().unwrap_or_default();
    let is_ours = path.parent().is_some_and(|member| member.join(OWNER_NAME).exists());
    let is_data = || !holds_copy(&medium).unwrap_or(false) && (!is_ours || has_keys(&medium));
    let is_relevant = |name: &&String| {
        parse_segment_name(name).is_some() || parse_snapshot_name(name).is_some() || *name == DATABASE_NAME && is_data()
    };
    names.iter().filter(is_relevant).try_for_each(|name| check_file(&medium, name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::etcd::bolt::Shape;
    use crate::etcd::bolt_writer::BoltWriter;

    /// The first bytes of etcd's first log file, and of a later one, which begins with the checksum of the file before.
    const LOG: &[u8] = &[4, 0, 0, 0, 0, 0, 0, 0x84, 8, 4, 16, 0, 0, 0, 0, 0];
    const LATER_LOG: &[u8] = &[8, 0, 0, 0, 0, 0, 0, 0, 8, 4, 16, 0x9a, 0xd2, 0xe8, 0xd2, 3];

    #[test]
    fn files_of_etcd_are_recognized() {
        assert!(begins_log(LOG) && begins_log(LATER_LOG));
        let mut page = [0; START_BYTES];
        page[16..20].copy_from_slice(&[0xed, 0xda, 0x0c, 0xed]);
        assert!(begins_database(&page));
        assert!(begins_snapshot(&[8, 0xa6, 0xba, 0xa3, 0xc5, 12, 18, 0xb4, 0x20, 10, 0x9a, 0x20, b'{']));
        let header = crate::log::format::SEGMENT_MAGIC;
        for other in [&b""[..], &[0; START_BYTES], &[0xff; START_BYTES], &header, &LOG[..8]] {
            assert!(!begins_log(other) && !begins_database(other) && !begins_snapshot(other), "{other:?}");
        }
    }

    #[test]
    fn only_files_with_relevant_names_are_checked() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(check_directory(&dir.path().join("missing")), Ok(()));
        std::fs::write(dir.path().join("notes"), LOG).unwrap();
        assert_eq!(check_directory(dir.path()), Ok(()));
        let file = dir.path().join("0000000000000000-0000000000000000.wal");
        std::fs::write(&file, LOG).unwrap();
        assert_eq!(check_directory(dir.path()), Err(EtcdData { file }));
    }

    #[test]
    fn copies_and_empty_databases_are_ignored() {
        let dir = tempfile::tempdir().unwrap();
        let snap = dir.path().join("snap");
        std::fs::create_dir(&snap).unwrap();
        let database = |keys: u8| {
            let (mut shape, mut bytes) = (Shape::default(), Vec::new());
            for _ in 0..2 {
                bytes.clear();
                let mut writer = BoltWriter::begin(shape, &mut bytes);
                (0..keys).for_each(|key| writer.put(&[key], b"value", &mut bytes));
                writer.end_bucket(bucket::KEY.as_bytes(), &mut bytes);
                shape = writer.finish(&mut bytes);
            }
            bytes
        };
        for (bytes, beside_a_log, is_data) in [
            (database(1), false, true),
            (database(1), true, true),
            ([&database(1), COPY_END].concat(), false, false),
            (database(0), true, false),
            (database(0), false, true),
            (database(0)[..4096].to_vec(), true, true),
        ] {
            std::fs::write(snap.join(DATABASE_NAME), bytes).unwrap();
            let owner = dir.path().join(OWNER_NAME);
            if beside_a_log {
                std::fs::write(owner, "").unwrap()
            } else {
                std::fs::remove_file(owner).unwrap_or(())
            };
            assert_eq!(check_directory(&snap).is_err(), is_data);
        }
    }
}
