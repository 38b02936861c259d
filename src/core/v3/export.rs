//! Exports the key space as an etcd snapshot file, in slices while the key space continues to change.
//!
//! The first page of the file contains the file's size, so the items are processed twice: first to calculate the size, then to
//! write the file. The export needs little memory: a few pages, the TTLs of all leases, and a few numbers for each key that a
//! compaction has kept.
//!
//! Invariants:
//! 1. The file contains the key space at one revision, with its readable history.
//! 2. The file contains exactly the leases that existed at the start of the export.
//! 3. Versions that later compactions remove are kept until the export ends. A client's export is cancelled if writes need their
//!    room (`holds.rs`).
//! 4. A version with a damaged value becomes a deletion of its key, so that a restored cluster has no wrong value. The size of
//!    the file is known before the damage is found, so the deletion has the size of the version.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::ops::Bound;
use std::rc::Rc;

use ringd_storage::etcd::bolt::Shape;
use ringd_storage::etcd::bolt_writer::BoltWriter;
use ringd_storage::etcd::rescue::Tables;
use ringd_storage::etcd::schema::{
    VERSION_KEY_BYTES_MAX, VersionKey, bucket, name, name_to_bytes, push_lease, push_role, push_user,
};
use ringd_storage::ids::{LeaseId, RaftIndex, Revision, Term};
use ringd_storage::payload::v3::KeyRange;
use ringd_storage::payload::v3_auth::{RoleRecord, UserRecord};

use super::Mvcc;
use super::auth::{AuthStore, Permission};
use super::holds::{Hold, Holder};
use super::key_value::Parts;
use super::lease::LeaseChanges;
use super::needed::NeededValues;
use super::versions::{NONE, Versions, end_of};
use crate::step::Step;

/// Number of versions per slice, which takes a few tenths of a millisecond.
const SLICE: usize = if cfg!(test) { 3 } else { 512 };
/// Writing this many bytes takes about as long as finding a version.
const STEP_BYTES: usize = 2048;
/// Approximate maximum output of a slice. Each slice is hashed and sent at once.
const SLICE_BYTES: usize = 32 << 10;
/// Number of versions whose values are requested together.
const AHEAD: u64 = 64;
/// The cluster version in the file, except in a trial.
const CLUSTER_VERSION: &[u8] = b"3.4.0";

/// The tag of the field `value` in the message `KeyValue`, and the length 0.
const EMPTY_VALUE: [u8; 2] = [0x2a, 0];

/// The keys and values of a bucket.
type Items = Vec<(Vec<u8>, Vec<u8>)>;

/// The content of a bucket.
enum BucketContent {
    Items(Items),
    Versions,
    Leases,
}

impl BucketContent {
    fn sorted(mut items: Items) -> Self {
        items.sort_unstable();
        Self::Items(items)
    }
}

/// The items of a file that describe the cluster, by bucket and in any order.
#[derive(Default)]
pub(crate) struct ClusterItems {
    pub(crate) alarms: Items,
    pub(crate) cluster: Items,
    pub(crate) members: Items,
    pub(crate) removed: Items,
    pub(crate) meta: Items,
    /// Whether the file has the deletions of the compacted revision, at which a watch may start.
    pub(crate) keeps_deletions: bool,
}

impl ClusterItems {
    /// The items with which each version of etcd can restore the file.
    pub(crate) fn for_any_version(term: Term) -> Self {
        let cluster = vec![named(name::CLUSTER_VERSION, CLUSTER_VERSION.to_vec())];
        Self { cluster, meta: vec![named(name::TERM, word(term.get()))], ..Self::default() }
    }
}

/// The next step of an export.
enum ExportStage {
    /// Collect leases, starting with this one.
    Leases(LeaseId),
    /// Find the versions that a compaction has kept, starting with this key.
    Keys(Vec<u8>),
    /// Sort the versions that a compaction has kept by revision.
    Order,
    /// Calculate the layout of the file.
    Measure,
    /// Write the file in the calculated layout.
    Write,
}

/// A position in the items of all buckets.
#[derive(Default)]
struct ItemCursor {
    bucket: usize,
    /// Number of processed items in the bucket, or the identifier of the last lease.
    passed: u64,
}

/// The export can't be completed, because a snapshot from the leader has replaced the key space, or writes needed the room of the
/// compacted versions that it kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Replaced;

/// An export in progress.
pub struct Export {
    era: u64,
    revision: Revision,
    compacted: Revision,
    /// Holds the revision before `first_whole`.
    hold: Hold,
    /// The list of changes of leases during exports, and its length at the start of this export. `None` after the changes
    /// from this position on were undone in `leases`.
    changes: Option<(LeaseChanges, usize)>,
    /// TTLs of leases in seconds. The identifiers are unsigned, because etcd's files are sorted that way.
    leases: BTreeMap<u64, u64>,
    /// Versions that a compaction has kept, with their revision and their position in the revision.
    unordered: BinaryHeap<Reverse<(Revision, u32, u32)>>,
    /// The slots of the versions from `unordered`, sorted by revision. [`NONE`] stands for [`Mvcc::bump`].
    remaining: Vec<u32>,
    /// The first revision of which the file has all versions.
    first_whole: Revision,
    /// Position of the first version of `first_whole` in the log of versions.
    log_from: u64,
    buckets: Vec<(&'static str, BucketContent)>,
    stage: ExportStage,
    cursor: ItemCursor,
    shape: Shape,
    writer: Option<BoltWriter>,
    needed: NeededValues,
}

fn word(number: u64) -> Vec<u8> {
    number.to_be_bytes().to_vec()
}

fn named(name: &str, value: Vec<u8>) -> (Vec<u8>, Vec<u8>) {
    (name_to_bytes(name).into_owned(), value)
}

impl Mvcc {
    /// Starts an export of the current revision. `applied` and `term` identify the last applied entry. The result is never `None`.
    #[must_use]
    pub fn begin_export(&self, applied: RaftIndex, term: Term) -> Option<Export> {
        Some(self.begin_download(applied, ClusterItems::for_any_version(term)))
    }

    /// All that an export has besides the versions.
    pub(crate) fn tables(&self, applied: RaftIndex, term: Term) -> Tables {
        let mut tables = Tables::default();
        for (name, content) in self.begin_download(applied, ClusterItems::for_any_version(term)).buckets {
            let items = tables.bucket_mut(name);
            match content {
                BucketContent::Items(found) => items.extend(found),
                BucketContent::Leases => items.extend(self.leases.written_from(LeaseId::LEAST).map(|(id, lease)| {
                    let mut value = Vec::new();
                    push_lease(id, lease.ttl, &mut value);
                    (id.get().to_be_bytes().to_vec(), value)
                })),
                BucketContent::Versions => {}
            }
        }
        tables
    }

    /// Starts an export for a client.
    pub(crate) fn begin_download(&self, applied: RaftIndex, items: ClusterItems) -> Export {
        self.begin_export_for(Holder::Download, applied, items)
    }

    /// Starts an export for the database of a member.
    pub(crate) fn begin_checkpoint(&self, applied: RaftIndex, items: ClusterItems) -> Export {
        self.begin_export_for(Holder::Checkpoint, applied, items)
    }

    fn begin_export_for(&self, holder: Holder, applied: RaftIndex, items: ClusterItems) -> Export {
        let mut meta = items.meta;
        meta.push(named(name::CONSISTENT_INDEX, word(applied.get())));
        if self.compacted > Revision::ZERO {
            let revision = VersionKey { revision: self.compacted, sub: 0, is_deletion: false };
            for name in [name::FINISHED_COMPACTION, name::SCHEDULED_COMPACTION] {
                meta.push(named(name, revision.encode(&mut [0; VERSION_KEY_BYTES_MAX]).to_vec()));
            }
        }

        let [auth, roles, users] = auth_buckets(&self.auth);
        let buckets = vec![
            (bucket::ALARM, BucketContent::sorted(items.alarms)),
            (bucket::AUTH, auth),
            (bucket::AUTH_ROLES, roles),
            (bucket::AUTH_USERS, users),
            (bucket::CLUSTER, BucketContent::sorted(items.cluster)),
            (bucket::KEY, BucketContent::Versions),
            (bucket::LEASE, BucketContent::Leases),
            (bucket::MEMBERS, BucketContent::sorted(items.members)),
            (bucket::MEMBERS_REMOVED, BucketContent::sorted(items.removed)),
            (bucket::META, BucketContent::sorted(meta)),
        ];

        let first_whole = if items.keeps_deletions { self.compacted } else { self.compacted.next() };
        Export {
            era: self.era,
            revision: self.revision,
            compacted: self.compacted,
            hold: self.versions.holds.hold(Revision::new(first_whole.get().saturating_sub(1)), holder),
            changes: Some((Rc::clone(&self.leases.changes), self.leases.changes.borrow().len())),
            leases: BTreeMap::new(),
            unordered: BinaryHeap::new(),
            remaining: Vec::new(),
            first_whole,
            log_from: self.versions.log_find(first_whole),
            buckets,
            stage: ExportStage::Leases(LeaseId::LEAST),
            cursor: ItemCursor::default(),
            shape: Shape::default(),
            writer: None,
            needed: NeededValues::default(),
        }
    }
}

/// The buckets with users, roles and the status of authentication.
fn auth_buckets(auth: &AuthStore) -> [BucketContent; 3] {
    // etcd only adds a missing revision at its start, and not to a snapshot from the leader.
    let mut switch = vec![named(name::AUTH_REVISION, word(auth.etcd_revision().get()))];
    switch.extend(auth.is_enabled().then(|| named(name::AUTH_ENABLED, vec![1])));

    let role = |name: &str| {
        let permissions = auth.role(name).unwrap_or_default().iter().map(Permission::record).collect();
        let mut value = Vec::new();
        push_role(name, &RoleRecord { permissions }, &mut value);
        named(name, value)
    };
    let user = |name: &str| {
        let user = auth.user(name).expect("the user exists");
        let (password_hash, roles) = (user.password_hash(), user.roles().collect());
        let mut value = Vec::new();
        push_user(name, &UserRecord { password_hash, changed: auth.revision(), roles }, &mut value);
        named(name, value)
    };
    [switch, auth.roles().map(role).collect(), auth.users().map(user).collect()].map(BucketContent::sorted)
}

impl Export {
    /// The size of the file, available when [`Export::is_measured`] is true.
    pub const fn bytes(&self) -> u64 {
        self.shape.bytes()
    }

    /// Whether the size of the file is known and slices produce output.
    pub const fn is_measured(&self) -> bool {
        matches!(self.stage, ExportStage::Write)
    }

    /// Whether the export has ended because writes needed the room of the compacted versions that it kept.
    #[doc(hidden)]
    pub fn is_cancelled(&self) -> bool {
        self.hold.has_ended()
    }

    /// The values that must be provided before the export can continue. In place of a damaged value, the caller provides the
    /// version without its value.
    pub const fn needed(&mut self) -> &mut NeededValues {
        &mut self.needed
    }

    /// Processes the next slice, and appends its output to `out`. Is done at the end of the file.
    ///
    /// # Errors
    /// [`Replaced`].
    pub fn step(&mut self, store: &Mvcc, out: &mut Vec<u8>) -> Result<Step, Replaced> {
        if self.era != store.era || self.is_cancelled() {
            return Err(Replaced);
        }

        match &mut self.stage {
            ExportStage::Leases(from) => {
                let from = *from;
                self.collect_leases(store, from);
            }
            ExportStage::Keys(from) => {
                let from = std::mem::take(from);
                self.find_remaining(store, &from);
            }
            ExportStage::Order => {
                self.remaining.extend((0..SLICE).map_while(|_| self.unordered.pop()).map(|Reverse((_, _, id))| id));
                if self.unordered.is_empty() {
                    self.unordered = BinaryHeap::new();
                    self.stage = ExportStage::Measure;
                }
            }
            ExportStage::Measure => {
                if let Some(shape) = self.put_some(store, &mut Vec::new()) {
                    (self.shape, self.cursor, self.stage) = (shape, ItemCursor::default(), ExportStage::Write);
                }
            }
            ExportStage::Write => return Ok(Step::more_if(self.put_some(store, out).is_none())),
        }
        Ok(Step::More)
    }

    fn collect_leases(&mut self, store: &Mvcc, from: LeaseId) {
        let mut leases = store.leases.written_from(from);
        let some = leases.by_ref().take(SLICE);
        self.leases.extend(some.map(|(id, record)| (id.get().cast_unsigned(), record.ttl)));
        self.stage = match leases.next() {
            Some((next, _)) => ExportStage::Leases(next),
            None => {
                if let Some((changes, first)) = self.changes.take() {
                    for &(id, before) in changes.borrow()[first..].iter().rev() {
                        match before {
                            Some(ttl) => self.leases.insert(id.get().cast_unsigned(), ttl),
                            None => self.leases.remove(&id.get().cast_unsigned()),
                        };
                    }
                }
                let was_compacted = self.compacted != Revision::ZERO;
                if was_compacted { ExportStage::Keys(vec![0]) } else { ExportStage::Measure }
            }
        };
    }

    fn find_remaining(&mut self, store: &Mvcc, from: &[u8]) {
        if self.unordered.capacity() == 0 {
            // Allocated at once, to avoid copying during growth.
            self.unordered.reserve(store.index.live() as usize);
        }
        let (mut steps, mut next) = (SLICE, None);
        store.walk(&KeyRange { key: from, end: b"\0" }, |head| {
            if steps == 0 {
                next = Some(store.versions.key(head).to_vec());
                return false;
            }
            steps -= 1;
            if let Some(id) = store.versions.visible_before(head, end_of(self.compacted), &mut steps)
                && store.versions[id].revision < self.first_whole
            {
                let version = &store.versions[id];
                self.unordered.push(Reverse((version.revision, version.sub(), id)));
            }
            true
        });
        if let (None, Some(bump)) = (&next, store.bump) {
            self.unordered.push(Reverse((bump, 0, NONE)));
        }
        self.stage = next.map_or(ExportStage::Order, ExportStage::Keys);
    }

    /// Processes the next items. Returns the layout of the file after the last item.
    fn put_some(&mut self, store: &Mvcc, out: &mut Vec<u8>) -> Option<Shape> {
        let (shape, writes) = (self.shape, self.is_measured());
        let mut writer = self.writer.take().unwrap_or_else(|| BoltWriter::begin(shape, out));
        let (mut steps, limit) = (SLICE, out.len() + SLICE_BYTES);
        while steps > 0 && out.len() < limit {
            let Some((name, content)) = self.buckets.get(self.cursor.bucket) else { return Some(writer.finish(out)) };
            let passed = &mut self.cursor.passed;
            let put = match content {
                BucketContent::Items(items) => items.get(*passed as usize).map(|(key, value)| {
                    *passed += 1;
                    writer.put(key, value, out);
                    value.len()
                }),
                BucketContent::Leases => {
                    let next = self.leases.range((Bound::Excluded(*passed), Bound::Unbounded)).next();
                    next.map(|(&id, &ttl)| {
                        *passed = id;
                        let mut value = Vec::new();
                        push_lease(LeaseId::new(id.cast_signed()), ttl, &mut value);
                        writer.put(&id.to_be_bytes(), &value, out);
                        value.len()
                    })
                }
                BucketContent::Versions => {
                    let (remaining, log_from) = (&self.remaining, self.log_from);
                    let nth = |number: u64| match number.checked_sub(remaining.len() as u64) {
                        None => Some(remaining[number as usize]),
                        Some(behind) => (log_from + behind < store.versions.log_end())
                            .then(|| store.versions.logged(log_from + behind)),
                    };
                    match nth(*passed).filter(|&id| id == NONE || store.versions[id].revision <= self.revision) {
                        None => None,
                        Some(NONE) => store.bump.map(|revision| {
                            *passed += 1;
                            let key = VersionKey { revision, sub: 0, is_deletion: false };
                            writer.put(key.encode(&mut [0; VERSION_KEY_BYTES_MAX]), &[], out);
                            0
                        }),
                        Some(id) => {
                            let needed = writes.then_some(&mut self.needed);
                            let Some(bytes) = put_version(&store.versions, id, needed, &mut writer, out) else {
                                for later in (*passed + 1..*passed + AHEAD).map_while(nth).filter(|&id| id != NONE) {
                                    self.needed.request(&store.versions.message(later));
                                }
                                break;
                            };
                            *passed += 1;
                            Some(bytes)
                        }
                    }
                }
            };
            if put.is_none() {
                writer.end_bucket(name.as_bytes(), out);
                self.cursor = ItemCursor { bucket: self.cursor.bucket + 1, passed: 0 };
            }
            steps = steps.saturating_sub(1 + put.unwrap_or_default() / STEP_BYTES);
        }
        self.writer = Some(writer);
        None
    }
}

/// Writes a version in etcd's format. Returns its size, or `None` if its value has to be read first. Without `needed`, only the
/// size matters, and the value can be missing.
fn put_version(
    versions: &Versions,
    id: u32,
    needed: Option<&mut NeededValues>,
    writer: &mut BoltWriter,
    out: &mut Vec<u8>,
) -> Option<usize> {
    let (version, kv) = (&versions[id], versions.message(id));
    let (mut buffer, is_deletion) = ([0; VERSION_KEY_BYTES_MAX], version.is_deleted());
    let position = VersionKey { revision: version.revision, sub: version.sub().into(), is_deletion };
    let key = position.encode(&mut buffer);
    let length = kv.encoded_len();
    if is_deletion {
        let mut only_key = Vec::new();
        Parts { key: kv.key(), ..Parts::default() }.encode_into(&mut only_key);
        writer.put(key, &only_key, out);
    } else if let Some(needed) = needed {
        let found = needed.get(&kv)?;
        if found.is_in_memory() {
            writer.put(key, found.bytes(), out);
        } else {
            let item_bytes = key.len() + length;
            let key = VersionKey { is_deletion: true, ..position }.encode(&mut buffer);
            writer.put(key, &padded_deletion(kv.key(), item_bytes - key.len()), out);
        }
    } else if kv.is_in_memory() {
        writer.put(key, kv.bytes(), out);
    } else {
        writer.put(key, &vec![0; length], out);
    }
    Some(length)
}

/// The message of a deletion with exactly this length. The padding repeats the field `value`, of which decoders only keep the
/// last, empty occurrence.
fn padded_deletion(key: &[u8], length: usize) -> Vec<u8> {
    let mut message = Vec::with_capacity(length);
    Parts { key, ..Parts::default() }.encode_into(&mut message);
    if !(length - message.len()).is_multiple_of(EMPTY_VALUE.len()) {
        Parts { value: &[0], ..Parts::default() }.encode_into(&mut message);
    }
    while message.len() < length {
        message.extend_from_slice(&EMPTY_VALUE);
    }
    message
}
