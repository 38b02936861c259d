//! `snapshot restore --bump-revision`: copies a snapshot with a higher revision. The history before that revision counts as
//! compacted, so that clients don't mistake the restored keys for the ones that they have read at the same revision.

use std::fs::File;
use std::io::{self, Write};
use std::path::Path;

use ringd_storage::dir::private;
use ringd_storage::etcd::file::{self, EtcdFault, EtcdFile};
use ringd_storage::etcd::hash::hash_keys;
use ringd_storage::etcd::output::write_database;
use ringd_storage::etcd::schema::{VERSION_KEY_BYTES_MAX, VersionKey, bucket, name};
use ringd_storage::ids::Revision;
use ringd_storage::io::fs::FsFile;

use crate::new_dir::bumped;

/// All buckets of etcd, in the order that the file needs.
const BUCKETS: [&str; 10] = [
    bucket::ALARM,
    bucket::AUTH,
    bucket::AUTH_ROLES,
    bucket::AUTH_USERS,
    bucket::CLUSTER,
    bucket::KEY,
    bucket::LEASE,
    bucket::MEMBERS,
    bucket::MEMBERS_REMOVED,
    bucket::META,
];

/// Writes a copy of `original` whose revision is higher by `amount`, and opens the copy.
pub fn copy(original: &EtcdFile<FsFile>, amount: u64, path: &Path) -> Result<EtcdFile<FsFile>, String> {
    let write = || -> Result<EtcdFile<FsFile>, EtcdFault> {
        let revision = bumped(hash_keys(original, None)?.revision, amount).map_err(io::Error::other)?;
        write_copy(original, revision, &mut private::create(path)?)?;
        file::open(path, true).map_err(|error| error.fault)
    };
    write().map_err(|fault| format!("cannot copy the snapshot to {}: {fault}", path.display()))
}

fn write_copy(original: &EtcdFile<FsFile>, revision: Revision, to: &mut File) -> Result<(), EtcdFault> {
    let newest = VersionKey { revision, sub: 0, is_deletion: false }.encode(&mut [0; VERSION_KEY_BYTES_MAX]).to_vec();
    // Like etcdutl, this adds an empty item with the new revision, and schedules a compaction at this revision.
    let compaction = name::SCHEDULED_COMPACTION.as_bytes();
    write_with_items(original, &[(bucket::KEY, &newest, b""), (bucket::META, compaction, &newest)], to)
}

/// The bucket, the key and the value of an item.
type Item<'a> = (&'a str, &'a [u8], &'a [u8]);

/// Writes a copy of a database in which `added` are added or replaced, at most one in each bucket.
pub fn write_with_items(original: &EtcdFile<FsFile>, added: &[Item<'_>], to: &mut dyn Write) -> Result<(), EtcdFault> {
    write_database(to, |buckets| {
        for bucket in BUCKETS {
            let Some(mut items) = original.items(bucket)? else { continue };
            let mut added = added.iter().find(|(name, ..)| *name == bucket).map(|&(_, key, value)| (key, value));

            while let Some(item) = items.next()? {
                if let Some((key, value)) = added.take_if(|(key, _)| *key <= item.key) {
                    buckets.put(key, value)?;
                    if key == item.key {
                        continue;
                    }
                }
                buckets.put(item.key, item.value)?;
            }

            if let Some((key, value)) = added {
                buckets.put(key, value)?;
            }
            buckets.end_bucket(bucket);
        }
        Ok(())
    })
}
