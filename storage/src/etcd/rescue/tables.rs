//! The buckets of a database other than that of the versions. They are small enough for the memory.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Write};

use rustix::fs::{MemfdFlags, memfd_create};

use crate::etcd::file::EtcdFile;
use crate::etcd::import::{LOST_LEASE_SECONDS, SortedItems, items_without_keys};
use crate::etcd::inspect::REVISION_LIMIT;
use crate::etcd::output::{Buckets, write_database};
use crate::etcd::schema::{
    VERSION_KEY_BYTES_MAX, VersionKey, bucket, name, push_lease, read_alarm, read_any_role, read_lease, read_number,
    read_user_parts,
};
use crate::ids::{LeaseId, RaftIndex, Revision};
use crate::io::fs::FsFile;
use crate::payload::AlarmRecord;
use crate::payload::origin::EtcdVersion;

/// The items by bucket and key.
#[derive(Clone, Debug, Default)]
pub struct Tables(pub(super) BTreeMap<String, BTreeMap<Vec<u8>, Vec<u8>>>);

/// Whether etcd can have written an item.
pub(super) fn is_valid(bucket: &str, key: &[u8], value: &[u8]) -> bool {
    match (bucket, std::str::from_utf8(key).unwrap_or_default()) {
        (bucket::AUTH, name::AUTH_REVISION) | (bucket::META, name::CONSISTENT_INDEX) => read_number(value).is_some(),
        (bucket::META, name::FINISHED_COMPACTION | name::SCHEDULED_COMPACTION) => {
            VersionKey::decode(value).is_some_and(|at| at.revision < REVISION_LIMIT)
        }
        (bucket::AUTH_ROLES, _) => read_any_role(key, value).is_some(),
        (bucket::AUTH_USERS, _) => read_user_parts(key, value).is_some(),
        (bucket::LEASE, _) => {
            let id = key.try_into().map_or(LeaseId::NONE, |id| LeaseId::new(i64::from_be_bytes(id)));
            id != LeaseId::NONE && read_lease(id, value).is_some()
        }
        _ => true,
    }
}

impl Tables {
    /// Creates the bucket if it is missing.
    pub fn bucket_mut(&mut self, bucket: &str) -> &mut BTreeMap<Vec<u8>, Vec<u8>> {
        self.0.entry(bucket.to_owned()).or_default()
    }

    fn get(&self, bucket: &str, key: impl AsRef<[u8]>) -> Option<&[u8]> {
        self.0.get(bucket)?.get(key.as_ref()).map(Vec::as_slice)
    }

    pub fn keys(&self, bucket: &str) -> impl Iterator<Item = &[u8]> {
        self.0.get(bucket).into_iter().flat_map(BTreeMap::keys).map(Vec::as_slice)
    }

    /// The last entry that the database contains.
    #[must_use]
    pub fn applied(&self) -> RaftIndex {
        RaftIndex::new(self.get(bucket::META, name::CONSISTENT_INDEX).and_then(read_number).unwrap_or(0))
    }

    fn revision(&self, name: &str) -> Revision {
        self.get(bucket::META, name).and_then(VersionKey::decode).map_or(Revision::ZERO, |at| at.revision)
    }

    /// The last compaction that has removed all its versions.
    #[must_use]
    pub fn swept(&self) -> Revision {
        self.revision(name::FINISHED_COMPACTION)
    }

    /// The oldest complete revision, or zero.
    #[must_use]
    pub fn compacted(&self) -> Revision {
        self.swept().max(self.revision(name::SCHEDULED_COMPACTION))
    }

    pub fn set_compacted(&mut self, revision: Revision) {
        let at = VersionKey { revision, sub: 0, is_deletion: false }.encode(&mut [0; VERSION_KEY_BYTES_MAX]).to_vec();
        for name in [name::FINISHED_COMPACTION, name::SCHEDULED_COMPACTION] {
            self.bucket_mut(bucket::META).insert(name.into(), at.clone());
        }
    }

    #[must_use]
    pub fn version(&self) -> EtcdVersion {
        let text = String::from_utf8_lossy(self.get(bucket::CLUSTER, name::CLUSTER_VERSION).unwrap_or_default());
        EtcdVersion::parse(&text).unwrap_or_default()
    }

    pub fn alarms(&self) -> impl Iterator<Item = AlarmRecord> {
        self.keys(bucket::ALARM).filter_map(read_alarm).flatten()
    }

    /// The IDs in hex, and the attributes as JSON.
    pub fn members(&self) -> impl Iterator<Item = (&Vec<u8>, &Vec<u8>)> {
        self.0.get(bucket::MEMBERS).into_iter().flatten()
    }

    #[must_use]
    pub fn has_auth(&self) -> bool {
        self.get(bucket::AUTH, name::AUTH_ENABLED) == Some(&[1])
    }

    /// Turns authentication off if nobody could manage the users. Returns whether it did.
    pub fn unlock_without_root(&mut self) -> bool {
        let is_locked = self.has_auth() && self.get(bucket::AUTH_USERS, "root").is_none();
        is_locked && self.bucket_mut(bucket::AUTH).remove(name::AUTH_ENABLED.as_bytes()).is_some()
    }

    #[must_use]
    pub fn has_lease(&self, id: LeaseId) -> bool {
        self.get(bucket::LEASE, id.get().to_be_bytes()).is_some()
    }

    /// Adds a lease whose TTL is unknown. Its keys stay until it is revoked.
    pub fn add_lost_lease(&mut self, id: LeaseId) {
        let mut value = Vec::new();
        push_lease(id, LOST_LEASE_SECONDS, &mut value);
        self.bucket_mut(bucket::LEASE).insert(id.get().to_be_bytes().into(), value);
    }

    /// Writes a database with these tables. `add_versions` is called once in each pass.
    pub(super) fn write(
        &self,
        file: &mut dyn Write,
        mut add_versions: impl FnMut(&mut Buckets<'_>) -> io::Result<()>,
    ) -> io::Result<()> {
        write_database(file, |buckets| {
            for (name, items) in &self.0 {
                items.iter().try_for_each(|(key, value)| buckets.put(key, value))?;
                if name == bucket::KEY {
                    add_versions(buckets)?;
                }
                buckets.end_bucket(name);
            }
            Ok(())
        })
    }

    /// The leases, users and roles, as the items of a snapshot.
    pub fn snapshot_items(&self) -> io::Result<SortedItems> {
        let mut file = File::from(memfd_create("tables", MemfdFlags::CLOEXEC)?);
        self.write(&mut file, |_| Ok(()))?;
        EtcdFile::read_unhashed(FsFile::new(file)).and_then(|file| items_without_keys(&file)).map_err(io::Error::other)
    }
}
