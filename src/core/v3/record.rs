//! Stores versions that no command has created, for a history that reads them from etcd's database or takes them from requests.
//! Watchers don't see these versions.

use ringd_storage::ids::{LeaseId, Revision, UnixNanos};
use ringd_storage::payload::detached::ValueLocation;
use ringd_storage::payload::v3::LeaseRecord;

use super::versions::{NONE, Version};
use super::{KeyValue, Mvcc, Parts};

impl KeyValue {
    /// With a location, the value stays in its file.
    pub(crate) fn of_parts(parts: &Parts<'_>, location: Option<ValueLocation>) -> Self {
        match location {
            Some(location) => Self::in_file(parts, location),
            None => Self::build(parts, &mut Vec::with_capacity(parts.key.len() + parts.value.len() + 64)),
        }
    }
}

impl Mvcc {
    /// The key after the last change.
    pub(crate) fn newest(&self, key: &[u8]) -> Option<&KeyValue> {
        self.get(key, Revision::new(u64::MAX))
    }

    /// Sets the revision of the following calls of [`Mvcc::record`]. No stored version may be later.
    pub(crate) fn move_to(&mut self, revision: Revision) {
        self.forget_old_versions();
        self.revision = revision;
    }

    /// Sets or deletes a key in the current revision. Returns the version before.
    pub(crate) fn record(&mut self, key: &[u8], kv: Option<KeyValue>) -> Option<KeyValue> {
        let position = self.index.find(&self.versions, key);
        let head = position.map_or(NONE, |position| self.index.head(position));
        let old =
            (head != NONE).then(|| &self.versions[head]).filter(|old| !old.is_deleted()).map(|old| old.kv.clone());
        debug_assert!(head == NONE || self.versions[head].revision <= self.revision, "versions are recorded in order");

        // The revision changes although it is complete.
        self.lists.take();
        old.iter().for_each(|old| self.leases.detach(old.parts().lease, key));
        let id = match kv {
            Some(kv) => {
                self.leases.attach(kv.parts().lease, key);
                self.versions.insert(Version::new(kv, self.revision, 0, head, false))
            }
            None if old.is_some() => self.versions.insert_deletion(self.revision, 0, head),
            None => return None,
        };

        match position {
            Some(position) => self.index.set_head(&self.versions, position, id),
            None => self.index.insert(&self.versions, id),
        }
        self.versions.log(id);
        old
    }

    /// Adds a lease whose grant is unknown, so that its end finds its keys.
    pub(crate) fn record_lease(&mut self, id: LeaseId) {
        if id != LeaseId::NONE && !self.leases.contains(id) {
            self.leases.insert(id, LeaseRecord { ttl: 1, deadline: UnixNanos::ZERO, is_open: false });
        }
    }

    /// Frees the value of a key's newest version, which a file has at `location`.
    pub(crate) fn move_to_file(&mut self, kv: &KeyValue, location: ValueLocation) {
        let head = self.index.find(&self.versions, kv.key()).map(|position| self.index.head(position));
        if let Some(head) = head.filter(|head| self.versions[*head].kv.is_same(kv)) {
            self.versions.replace(head, KeyValue::in_file(&kv.parts(), location));
        }
    }

    /// Frees the versions that only earlier revisions have. Unlike a compaction, this makes no later command fail.
    pub(crate) fn forget_old_versions(&mut self) {
        let compacted = std::mem::replace(&mut self.compacted, self.revision.next());
        self.swept = self.versions.log_first();
        while self.has_compacted() {
            self.compact_some();
        }

        self.compacted = compacted;
        self.unsaved.forget_removed();
        self.versions.files.forget_shared();
    }

    /// Passes each version that the last compaction has left to `visit`, and whether it is the current value of its key.
    #[doc(hidden)]
    pub fn visit_versions(&self, mut visit: impl FnMut(&KeyValue, bool)) {
        self.walk(&super::KeyRange { key: b"\0", end: b"\0" }, |head| {
            let mut id = head;
            while id != NONE {
                let version = &self.versions[id];
                let is_compacted = version.revision <= self.compacted;
                if !(is_compacted && version.is_deleted()) {
                    visit(&self.versions.message(id), id == head && !version.is_deleted());
                }
                id = if is_compacted { NONE } else { version.older };
            }
            true
        });
    }
}
