//! Opens a file with etcd's v3 data: a snapshot written by `etcdctl snapshot save`, or the database of a stopped etcd. Only a
//! snapshot ends with the SHA-256 hash of its content, which is checked before anything of the file is used. A database may
//! lack acknowledged writes, so it is compared with etcd's log.

mod log;

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::path::Path;

use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;
use sha2::{Digest, Sha256};

pub use self::log::{MissingWrites, is_database};
use super::bolt_reader::{BoltFault, BoltReader, Items};
use super::foreign::COPY_END;
use super::schema::{VersionKey, bucket, name, read_number};
use crate::io::fs::FsFile;
use crate::io::medium::{StoredFile, read_vec};

/// The length of the hash at the end of a snapshot.
pub const HASH_BYTES: u64 = 32;
/// The length of a database is a multiple of this, so the remainder shows whether the file ends with a hash.
const LENGTH_ALIGN_BYTES: u64 = 512;
/// How much is hashed at a time.
const CHUNK_BYTES: usize = 1 << 20;

/// The reason why a file can't be used.
#[derive(Debug, thiserror::Error)]
pub enum EtcdFault {
    #[error("it does not end with its hash, as a snapshot does: it is truncated, or a copy of a database")]
    NoHash,
    #[error("expected sha256 {expected}, got {found}: the file is damaged")]
    OtherHash {
        /// The hash at the end of the file.
        expected: String,
        /// The hash of the content.
        found: String,
    },
    #[error("etcd is using it: stop etcd, or take a snapshot")]
    InUse,
    #[error(transparent)]
    Bolt(#[from] BoltFault),
    /// The pages are valid, but their content isn't.
    #[error("bucket {bucket}: {why}")]
    Item { bucket: &'static str, why: &'static str },
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// An [`EtcdFault`] with the path of the file.
#[derive(Debug, thiserror::Error)]
#[error("{path}: {fault}")]
pub struct EtcdFileError {
    pub path: String,
    pub fault: EtcdFault,
}

/// An open file. If the file ends with a hash, all of its content was checked.
#[derive(Debug)]
pub struct EtcdFile<F> {
    pub(super) bolt: BoltReader<F>,
    /// The name and the value of each bucket.
    pub(super) buckets: BTreeMap<Vec<u8>, Vec<u8>>,
    /// The SHA-256 hash of the pages.
    digest: [u8; 32],
    /// Whether etcd may have written to a log after this file: false for snapshots, and for ringctl's copies of them.
    may_have_log: bool,
}

/// The information that `etcdctl snapshot status` shows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// The CRC-32C of the names, keys and values of all buckets.
    pub hash: u32,
    /// The latest revision.
    pub revision: u64,
    /// The number of items in all buckets.
    pub keys: u64,
    /// The size of all pages.
    pub bytes: u64,
}

/// Opens the file at `path` for a restore. With `is_hash_optional`, a file without a hash is accepted. A database in etcd's
/// data directory must pass [`EtcdFile::check_log`].
pub fn open(path: &Path, is_hash_optional: bool) -> Result<EtcdFile<FsFile>, EtcdFileError> {
    let file = inspect(path, is_hash_optional)?;
    if is_database(path)
        && let Err(missing) = file.check_log(path)
    {
        return Err(EtcdFileError { path: path.display().to_string(), fault: io::Error::other(missing).into() });
    }
    Ok(file)
}

/// Like [`open`], but also accepts a database that lacks writes.
pub fn inspect(path: &Path, is_hash_optional: bool) -> Result<EtcdFile<FsFile>, EtcdFileError> {
    let read = || {
        let file = File::open(path)?;
        // Other errors are ignored: if the file system doesn't support locks, etcd can't hold one either.
        if flock(&file, FlockOperation::NonBlockingLockShared) == Err(Errno::WOULDBLOCK) {
            return Err(EtcdFault::InUse);
        }
        EtcdFile::read(FsFile::new(file), is_hash_optional)
    };
    read().map_err(|fault| EtcdFileError { path: path.display().to_string(), fault })
}

impl<F: StoredFile> EtcdFile<F> {
    /// Reads the whole file. With `is_hash_optional`, a file without a hash is accepted.
    pub fn read(file: F, is_hash_optional: bool) -> Result<Self, EtcdFault> {
        let length = file.len_bytes()?;
        let has_hash = ends_with_hash(length);
        let bytes = if has_hash { length - HASH_BYTES } else { length };
        let (mut hash, mut at) = (Sha256::new(), 0);
        while at < bytes {
            let piece = read_vec(&file, at, CHUNK_BYTES.min((bytes - at) as usize))?;
            if piece.is_empty() {
                return Err(BoltFault::Cut.into());
            }
            hash.update(&piece);
            at += piece.len() as u64;
        }

        let digest: [u8; 32] = hash.finalize().into();
        if has_hash {
            let expected = read_vec(&file, bytes, HASH_BYTES as usize)?;
            if expected != digest {
                return Err(EtcdFault::OtherHash { expected: hex(&expected), found: hex(&digest) });
            }
        }

        let end = read_vec(&file, length.saturating_sub(COPY_END.len() as u64), COPY_END.len())?;
        let may_have_log = !has_hash && end != COPY_END;
        // This comes before the check for a missing hash, so that a file that is no bbolt file is reported as such.
        let bolt = BoltReader::open(file, bytes)?;
        if !has_hash && !is_hash_optional {
            return Err(EtcdFault::NoHash);
        }

        Self::of_pages(bolt, digest, may_have_log)
    }

    /// Opens the database of a member without reading all of it. [`EtcdFile::token`] has no meaning for the result.
    pub fn read_unhashed(file: F) -> Result<Self, EtcdFault> {
        let bytes = file.len_bytes()?;
        Self::of_pages(BoltReader::open(file, bytes)?, [0; 32], true)
    }

    pub(super) fn of_pages(bolt: BoltReader<F>, digest: [u8; 32], may_have_log: bool) -> Result<Self, EtcdFault> {
        let mut buckets = BTreeMap::new();
        let mut items = bolt.buckets()?;
        while let Some(item) = items.next()? {
            if item.is_bucket {
                buckets.insert(item.key.to_vec(), item.value.to_vec());
            }
        }
        Ok(Self { bolt, buckets, digest, may_have_log })
    }

    /// Checks that the file at `path` is a snapshot, or a database with all writes of the log in its data directory.
    pub fn check_log(&self, path: &Path) -> Result<(), MissingWrites> {
        if !self.may_have_log {
            return Ok(());
        }
        let applied = self.value(bucket::META, name::CONSISTENT_INDEX);
        let applied = applied.map_err(|fault| MissingWrites::Unknown(fault.to_string()))?;
        log::check(path, applied.and_then(|bytes| read_number(&bytes)).unwrap_or(0))
    }

    /// Appends the hash of the content to `token`, the `--initial-cluster-token` of a new cluster that begins with this file.
    /// The ids of the cluster and its members are derived from the result, so they differ for different files.
    #[must_use]
    pub fn token(&self, token: &str) -> String {
        format!("{token} {}", hex(&self.digest))
    }

    /// Iterates over the items of a bucket. Returns `None` if the bucket doesn't exist.
    pub fn items(&self, name: &str) -> Result<Option<Items<'_, F>>, BoltFault> {
        self.buckets.get(name.as_bytes()).map(|bucket| self.bolt.items(bucket)).transpose()
    }

    /// Reads a single value.
    pub fn value(&self, bucket: &str, key: &str) -> Result<Option<Vec<u8>>, BoltFault> {
        let Some(mut items) = self.items(bucket)? else { return Ok(None) };
        while let Some(item) = items.next()? {
            if item.key == key.as_bytes() {
                return Ok(Some(item.value.to_vec()));
            }
        }
        Ok(None)
    }

    /// Reads the whole file.
    pub fn status(&self) -> Result<Status, BoltFault> {
        let mut status = Status { bytes: self.bolt.bytes(), ..Status::default() };
        for (name, value) in &self.buckets {
            status.hash = crc32c::crc32c_append(status.hash, name);
            let mut items = self.bolt.items(value)?;
            while let Some(item) = items.next()? {
                status.hash = crc32c::crc32c_append(crc32c::crc32c_append(status.hash, item.key), item.value);
                status.keys += 1;
                if name == bucket::KEY.as_bytes()
                    && let Some(version) = VersionKey::decode(item.key)
                {
                    status.revision = version.revision.get();
                }
            }
        }
        Ok(status)
    }
}

/// Whether a file with this length is a snapshot.
pub(super) const fn ends_with_hash(length: u64) -> bool {
    length % LENGTH_ALIGN_BYTES == HASH_BYTES
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
