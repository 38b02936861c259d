//! Loads and validates snapshots of the key space. Invalid items result in an error, never in a panic.

use std::collections::BTreeMap;

use ringd_storage::ids::{LeaseId, Revision};
use ringd_storage::payload::codec;
use ringd_storage::payload::item_class::ItemClass;
use ringd_storage::payload::origin::BUMP_KEY;
use ringd_storage::payload::v3::{LeaseRecord, RevisionsRecord, version_key};

use super::Mvcc;
use super::key_value::KeyValue;
use super::versions::{NONE, Version};
use crate::step::Step;

/// Number of revisions whose versions are sorted together.
const BUCKET: u64 = 1024;
/// Larger groups are sorted in place, which is slower, because a start must not need more memory than the running member.
const COPIED_VERSIONS_MAX: usize = 1 << 18;

/// Builds a key space from snapshot items, which arrive one by one in the order of their keys.
pub struct MvccLoader {
    store: Mvcc,
    has_revisions: bool,
    /// The last loaded version. More versions of the same key may follow.
    last: u32,
    /// The slots for the log of versions, in groups of [`BUCKET`] revisions.
    log: BTreeMap<u64, Vec<u32>>,
    item_key: Vec<u8>,
}

impl MvccLoader {
    /// The memory of the items that were loaded so far.
    pub(crate) const fn memory(&self) -> u64 {
        self.store.memory()
    }

    #[must_use]
    pub fn new(hash_seed: u64) -> Self {
        let store = Mvcc::new(hash_seed);
        Self { store, has_revisions: false, last: NONE, log: BTreeMap::new(), item_key: Vec::new() }
    }

    /// Loads the next item. Returns false if the item doesn't belong to the v3 key space.
    ///
    /// # Errors
    /// A message if the item is invalid or out of order. The loader can't be used afterwards.
    pub fn item(&mut self, key: &[u8], value: &[u8]) -> Result<bool, String> {
        let Some((&class, rest)) = key.split_first() else { return Ok(false) };
        let result = if class == ItemClass::Revisions as u8 {
            self.revisions(rest, value)
        } else if class == ItemClass::Lease as u8 {
            self.lease(rest, value)
        } else if class == ItemClass::KeyVersion as u8 {
            self.version(rest, value)
        } else if class == ItemClass::Origin as u8 && rest == BUMP_KEY {
            self.store.bump = codec::decode(value).ok().filter(|bump| *bump <= self.store.compacted);
            self.store.bump.map(drop).ok_or_else(|| "the bumped revision isn't a compacted one".to_owned())
        } else {
            match self.store.auth.read_item(class, rest, value) {
                Ok(false) => return Ok(false),
                result => result.map(drop),
            }
        };
        result.map(|()| true).map_err(|reason| format!("snapshot item {}: {reason}", key.escape_ascii()))
    }

    fn revisions(&mut self, rest: &[u8], value: &[u8]) -> Result<(), String> {
        let record: RevisionsRecord = codec::decode(value).map_err(|error| error.to_string())?;
        if self.has_revisions || !rest.is_empty() {
            return Err("the record of revisions is a duplicate, or has an invalid key".to_owned());
        }
        if record.revision < record.compacted || record.revision < self.store.revision {
            return Err("the revision is zero, or less than the compacted revision".to_owned());
        }
        self.has_revisions = true;
        (self.store.revision, self.store.compacted) = (record.revision, record.compacted);
        Ok(())
    }

    fn lease(&mut self, rest: &[u8], value: &[u8]) -> Result<(), String> {
        let record: LeaseRecord = codec::decode(value).map_err(|error| error.to_string())?;
        let id = rest.try_into().map_err(|_| "the lease ID doesn't have 8 bytes")?;
        let id = LeaseId::new(i64::from_be_bytes(id));
        if !self.has_revisions || id == LeaseId::NONE || self.store.leases.contains(id) {
            return Err("the lease ID is zero or a duplicate, or the record of revisions is missing".to_owned());
        }
        self.store.leases.insert(id, record);
        Ok(())
    }

    fn version(&mut self, rest: &[u8], value: &[u8]) -> Result<(), String> {
        let store = &mut self.store;
        let kv = KeyValue::read(value, &mut store.scratch).ok_or("the value isn't an encoded version of a key")?;
        let (parts, sub) = (kv.parts(), rest.last_chunk::<4>().copied().map_or(0, u32::from_be_bytes));
        self.item_key.clear();
        version_key(parts.key, parts.mod_revision, sub, &mut self.item_key);
        if self.item_key != rest || sub >= i32::MAX as u32 {
            return Err("the item's key doesn't match the key and the revision in the value".to_owned());
        }

        let is_deleted = parts.version == 0;
        let is_consistent = if is_deleted {
            parts.create_revision == Revision::ZERO && parts.value.is_empty() && parts.lease == LeaseId::NONE
        } else {
            (Revision::new(1)..=parts.mod_revision).contains(&parts.create_revision)
        };
        if !self.has_revisions || !is_consistent || parts.mod_revision > store.revision {
            return Err("the version has invalid fields, or is newer than the snapshot".to_owned());
        }

        let revision = parts.mod_revision;
        let is_same_key = self.last != NONE && store.versions.key(self.last) == parts.key;
        let older = if is_same_key { self.last } else { NONE };
        if older != NONE && (store.versions[older].revision, store.versions[older].sub()) >= (revision, sub) {
            return Err("the versions of the key aren't sorted by revision".to_owned());
        }
        if !is_same_key {
            self.end_key()?;
        }
        let store = &mut self.store;
        self.last = if is_deleted && older != NONE && !store.versions[older].is_deleted() {
            store.versions.insert_deletion(revision, sub, older)
        } else {
            store.versions.insert(Version::new(kv, revision, sub, older, is_deleted))
        };

        if revision >= store.compacted {
            self.log.entry(revision.get() / BUCKET).or_default().push(self.last);
        }
        Ok(())
    }

    /// Completes a key after its last version.
    fn end_key(&mut self) -> Result<(), String> {
        let store = &mut self.store;
        if self.last == NONE {
            return Ok(());
        }
        store.index.insert(&store.versions, self.last);
        let Some(version) = store.versions.visible(self.last, store.revision) else { return Ok(()) };
        let parts = version.kv.parts();
        if parts.lease != LeaseId::NONE {
            if !store.leases.contains(parts.lease) {
                return Err("the lease of the last loaded key doesn't exist".to_owned());
            }
            store.leases.attach(parts.lease, parts.key);
        }
        Ok(())
    }

    /// Returns the complete key space.
    ///
    /// # Errors
    /// A message if items contradict each other.
    pub fn finish(mut self) -> Result<Mvcc, String> {
        self.end_key()?;
        let mut store = self.store;
        for (_, mut bucket) in self.log {
            let position = |id: &u32| (store.versions[*id].revision, store.versions[*id].sub());
            if bucket.len() <= COPIED_VERSIONS_MAX {
                bucket.sort_by_cached_key(position);
            } else {
                bucket.sort_unstable_by_key(position);
            }
            if bucket.windows(2).any(|pair| position(&pair[0]) == position(&pair[1])) {
                return Err("two versions have the same position in a revision".to_owned());
            }
            for id in bucket {
                store.versions.log(id);
            }
        }
        Ok(store)
    }
}

impl Mvcc {
    /// Takes over the watchers, the logins and the counters of `old`, the key space that this one replaces.
    pub fn take_over(&mut self, old: &mut Self) {
        self.leases.take_over(&old.leases);
        self.era = old.era + 1;
        self.txn_keys_max = old.txn_keys_max;
        self.auth.take_over(&mut old.auth);
        self.counter = std::mem::take(&mut old.counter);
        std::mem::swap(&mut self.watchers, &mut old.watchers);
        self.swept += self.versions.number_after(old.versions.log_end());
        self.watchers.change_versions(&old.versions, old.revision, &self.versions, self.compacted);
    }

    /// Frees a part of a replaced key space, which takes about 100 µs. Is done when only small parts are left.
    pub fn free_step(&mut self) -> Step {
        self.leases.free_step().and_then(|| self.index.free_step()).and_then(|| self.versions.free_step())
    }
}
