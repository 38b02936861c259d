//! The hash by which members compare their states. `storage/FORMAT.md` defines it, because all versions must agree on it.
//!
//! The hash is calculated from the items of a snapshot, so the state can continue to change in the meantime. Values in files
//! aren't read, because their checksums are in memory. The hash omits what may differ between correct members: the events of the
//! v2 API, its counters, and the deadlines of leases, which each member sets by its own clock when it restores a backup.
//!
//! In a cluster from etcd, it covers only what clients can observe, because working etcd members differ in the rest.

use ringd_storage::ids::{AuthRevision, Revision};
use ringd_storage::mix::splitmix;
use ringd_storage::payload::codec;
use ringd_storage::payload::detached::{ValueLocation, ValueRecord, split, values_in};
use ringd_storage::payload::item_class::ItemClass;
use ringd_storage::payload::key_value::KeyValueRecord;
use ringd_storage::payload::v3::LeaseRecord;
use ringd_storage::payload::v3_auth::{AuthRecord, PermissionRecord, RoleRecord, UserRecord};
use ringd_storage::snapshot::ITEM_HEADER_BYTES;

use super::machine::Machine;
use crate::v3::auth::access_by_range;

/// Each etcd member raises short TTLs to one and a half of its own election timeout, which is at most 50 seconds.
const ETCD_RAISED_TTL_MAX: u64 = 75;

/// Iterates over the keys and values that the capture of a whole state has written.
pub fn items_of(mut rest: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> {
    std::iter::from_fn(move || {
        let (head, tail) = rest.split_at_checked(ITEM_HEADER_BYTES)?;
        let word = |at: usize| u32::from_le_bytes(head[at..at + 4].try_into().expect("four bytes")) as usize;
        let (key, after) = tail.split_at(word(0));
        let (value, next) = after.split_at(word(4));
        rest = next;
        Some((key, value))
    })
}

/// A hash in progress. The key spaces can't be captured for a snapshot in the meantime.
#[derive(Debug)]
pub(crate) struct StateHasher {
    /// The sum of the hashes of the items, whose order differs between members.
    sum: u64,
    /// Whether the v3 key space has more items.
    has_versions: bool,
    /// In a cluster from etcd, the compacted revision. Its deletions are omitted, because only some versions of etcd keep them.
    compacted: Option<Revision>,
    items: Vec<u8>,
}

impl StateHasher {
    /// Starts the hash of the current state.
    pub(crate) fn begin(machine: &mut Machine) -> Self {
        machine.store.capture_begin(0);
        machine.mvcc.capture_begin();
        let mut items = Vec::new();
        machine.auth.write_items(&mut items);
        let compacted = machine.origin.map(|_| machine.mvcc.compacted());
        let index = machine.store.index().get();
        let sum = match compacted {
            None => splitmix(index, 1),
            Some(compacted) => {
                let revisions = splitmix(machine.mvcc.revision().get(), 2) ^ splitmix(compacted.get(), 3);
                splitmix(if machine.store.has_keys() { index } else { 0 }, 1) ^ revisions
            }
        };
        Self { sum, has_versions: true, compacted, items }
    }

    /// Processes about `budget_bytes` of the state. Returns the hash after the last slice.
    pub(crate) fn slice(&mut self, machine: &mut Machine, budget_bytes: usize) -> Option<u64> {
        let mut has_more = true;
        if self.has_versions {
            self.has_versions = machine.mvcc.capture_step(&mut self.items, budget_bytes).is_more();
        } else {
            has_more = machine.store.capture_step(&mut self.items, budget_bytes).is_more();
        }

        let mut scratch = Vec::new();
        let hashes = items_of(&self.items).filter_map(|(key, item)| {
            if self
                .compacted
                .is_some_and(|revision| is_deletion_at(revision, key[0], item) || is_optional(key[0], item))
            {
                return None;
            }
            let common = machine.origin.as_ref().and_then(|_| common_part(key[0], item));
            hash_item(key, common.as_deref().unwrap_or(item), &mut scratch)
        });
        self.sum = hashes.fold(self.sum, u64::wrapping_add);
        self.items.clear();
        (!has_more).then_some(self.sum)
    }

    pub(crate) fn abandon(self, machine: &mut Machine) {
        machine.mvcc.capture_end();
        machine.store.capture_end();
    }
}

fn is_deletion_at(revision: Revision, class: u8, item: &[u8]) -> bool {
    let record = || KeyValueRecord::decode(split(class, item)?.1);
    class == ItemClass::KeyVersion as u8 && record().is_some_and(|kv| kv.version == 0 && kv.mod_revision == revision)
}

/// Whether a member lacks this item if its auth revision is zero.
fn is_optional(class: u8, item: &[u8]) -> bool {
    class == ItemClass::Revisions as u8
        || class == ItemClass::V3Auth as u8 && codec::decode(item).is_ok_and(|auth: AuthRecord| !auth.is_enabled)
}

/// An item of a cluster from etcd without the fields in which correct members may differ, or `None` if it has none. Each
/// member of etcd 3.4 has salted the passwords itself, and the order of permissions depends on the version of Go.
fn common_part(class: u8, item: &[u8]) -> Option<Vec<u8>> {
    let mut common = Vec::new();
    if class == ItemClass::V3User as u8 {
        let user = codec::decode(item).ok()?;
        codec::encode_into(&UserRecord { password_hash: None, changed: AuthRevision::ZERO, ..user }, &mut common);
    } else if class == ItemClass::V3Auth as u8 {
        let none = AuthRevision::ZERO;
        codec::encode_into(&AuthRecord { revision: none, since: none, ..codec::decode(item).ok()? }, &mut common);
    } else if class == ItemClass::V3Role as u8 {
        let merged = access_by_range(codec::decode::<RoleRecord<'_>>(item).ok()?.permissions).into_iter();
        let permissions = merged.map(|((key, end), access)| PermissionRecord { access, key, end }).collect();
        codec::encode_into(&RoleRecord { permissions }, &mut common);
    } else if class == ItemClass::Lease as u8 {
        let lease: LeaseRecord = codec::decode(item).ok()?;
        codec::encode_into(&LeaseRecord { ttl: lease.ttl.max(ETCD_RAISED_TTL_MAX), ..lease }, &mut common);
    }
    (!common.is_empty()).then_some(common)
}

/// The hash of an item, or `None` if the item isn't compared.
fn hash_item(key: &[u8], item: &[u8], record: &mut Vec<u8>) -> Option<u64> {
    let class = key[0];
    if class == ItemClass::Store as u8 || class == ItemClass::Event as u8 {
        return None;
    }

    record.clear();
    let (mut value_checksum, mut value_length) = (0, 0);
    if class == ItemClass::Lease as u8 {
        let lease: LeaseRecord = codec::decode(item).expect("the capture has encoded the lease");
        record.extend_from_slice(&lease.ttl.to_le_bytes());
    } else if values_in(class) > 0 {
        let ([location, _], encoded) = split(class, item).expect("the capture has encoded the location");
        let mut decoded = ValueRecord::decode(class, encoded).expect("the capture has encoded the record");
        let [value, _] = decoded.values();
        let location = location.unwrap_or_else(|| ValueLocation::new(0, 0, value));
        (value_checksum, value_length) = (location.checksum(), location.length);
        if !value.is_empty() {
            decoded.set_value(0, b"");
        }
        decoded.encode_into(record);
    } else {
        record.extend_from_slice(item);
    }

    let checksum = crc32c::crc32c_append(crc32c::crc32c(key), record);
    Some(splitmix(u64::from(checksum) << 32 | u64::from(value_checksum), u64::from(value_length) + 1))
}

#[cfg(test)]
mod tests {
    use ringd_storage::ids::{LeaseId, MemberId, RaftIndex, Term, UnixNanos};
    use ringd_storage::payload::v3::{Put, Write};
    use ringd_storage::payload::{KeyWrite, WriteMethod};

    use super::*;
    use crate::raft::proposals::Proposals;
    use crate::state::install::State;
    use crate::v2::StoreOptions;
    use crate::v3::ApplyContext;

    /// A state with a node, a key and a lease, which a member has granted at `at`.
    fn machine(v2_value: &[u8], v3_value: &[u8], ttl: u64, at: u64) -> Machine {
        let state = State::empty(&StoreOptions { hash_seed: at, ..StoreOptions::default() });
        let proposals = Proposals::new(MemberId::new(1), UnixNanos::ZERO);
        let mut machine = Machine::new(state, proposals, (RaftIndex::ZERO, Term::ZERO));

        let write = KeyWrite { value: v2_value, ..KeyWrite::new(WriteMethod::Put, b"/dir/a") };
        machine.store.apply(&write, UnixNanos::new(at), &mut Vec::new()).unwrap();
        apply(&mut machine, &Write::Put(Put::new(b"a", v3_value)), at);
        apply(&mut machine, &Write::LeaseGrant { id: LeaseId::new(7), ttl }, at);
        machine
    }

    fn apply(machine: &mut Machine, write: &Write<'_>, at: u64) {
        let context = ApplyContext { at: UnixNanos::new(at), term: Term::new(1), is_awaited: false };
        machine.mvcc.apply(write, context).unwrap().unwrap();
    }

    /// The hash of the current state, while each slice is followed by a write.
    fn hash(mut machine: Machine) -> u64 {
        let mut hasher = StateHasher::begin(&mut machine);
        loop {
            apply(&mut machine, &Write::Put(Put::new(b"a", b"later")), 1);
            if let Some(hash) = hasher.slice(&mut machine, 1) {
                return hash;
            }
        }
    }

    #[test]
    fn the_hash_depends_on_keys_and_leases_but_not_on_clocks() {
        let usual = hash(machine(b"x", b"y", 60, 1));
        assert_eq!(usual, 1_448_529_141_647_428_334, "members of all versions must calculate the same hash");
        assert_eq!(hash(machine(b"x", b"y", 60, 2)), usual);
        for other in [machine(b"X", b"y", 60, 1), machine(b"x", b"Y", 60, 1), machine(b"x", b"y", 61, 1)] {
            assert_ne!(hash(other), usual);
        }
    }
}
