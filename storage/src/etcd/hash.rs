//! Computes the hash of a file's keys that etcd uses to compare members (`HashKV`).
//!
//! The hash at a revision includes all versions after the last compaction up to this revision. Of the versions that the
//! compaction has kept, it includes those whose keys didn't change between the compaction and the revision. If no key exists at
//! the revision, it includes all of them.

use std::collections::BTreeMap;

use super::file::{EtcdFault, EtcdFile};
use super::import::{compacted, kept_by_compaction, read_version};
use super::schema::bucket;
use crate::ids::Revision;
use crate::io::medium::StoredFile;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyHash {
    pub hash: u32,
    /// The revision of the hash.
    pub revision: Revision,
    /// The revision of the last compaction, or 0.
    pub compacted: Revision,
}

/// Computes the hash at a revision, or at the latest one.
pub fn hash_keys<F: StoredFile>(file: &EtcdFile<F>, revision: Option<Revision>) -> Result<KeyHash, EtcdFault> {
    let (finished, scheduled) = compacted(file)?;
    let compacted = finished.max(scheduled);
    let upto = revision.unwrap_or(Revision::new(u64::MAX));
    let kept = kept_by_compaction(file, compacted)?;
    // The keys that exist at the revision, and whether they are unchanged since the compaction.
    let mut existing: BTreeMap<Vec<u8>, bool> = kept.keys().map(|key| (key.clone(), true)).collect();
    let mut found = KeyHash { hash: crc32c::crc32c(bucket::KEY.as_bytes()), revision: compacted, compacted };
    let Some(mut items) = file.items(bucket::KEY)? else { return Ok(found) };
    while let Some(item) = items.next()? {
        let (version, record) = read_version(item.key, item.value)?;
        if version.revision > compacted && version.revision <= upto {
            if version.is_deletion {
                existing.remove(record.key);
            } else {
                existing.insert(record.key.to_vec(), false);
            }
        }
    }

    let mut items = file.items(bucket::KEY)?.expect("the bucket was read above");
    while let Some(item) = items.next()? {
        let (version, record) = read_version(item.key, item.value)?;
        let is_included = if version.revision <= compacted {
            kept.get(record.key) == Some(&(version.revision, version.sub))
                && (existing.is_empty() || existing.get(record.key) == Some(&true))
        } else {
            version.revision <= upto
        };
        if is_included {
            found.hash = crc32c::crc32c_append(crc32c::crc32c_append(found.hash, item.key), item.value);
        }
        if version.revision <= upto {
            found.revision = found.revision.max(version.revision);
        }
    }
    Ok(found)
}
