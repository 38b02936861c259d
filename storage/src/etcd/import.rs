//! Creates a snapshot from a file of etcd: the initial state of a new cluster, or the state of a member that replaces etcd.
//!
//! - Each initial member reads the file itself. Equal files and members result in equal states.
//! - An item that ringd can't load is an error that names its bucket.
//! - The history of keys is kept, so that hashes of earlier revisions equal those of etcd. A new cluster omits members
//!   and alarms, because they belong to the cluster that has written the file.
//! - A large state is sorted in a temporary file, so that the values don't have to fit into memory.
//! - The snapshot is published before the log refers to it.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use super::file::{EtcdFault, EtcdFile};
use super::schema::{
    VersionKey, bucket, name, name_from_bytes, read_any_role, read_lease, read_number, read_role, read_user_parts,
};
use crate::ids::{AuthRevision, EtcdIndex, LeaseId, MemberId, RaftIndex, Revision, UnixNanos};
use crate::io::medium::{Medium, StoredFile};
use crate::log::format::{HardState, Identity, SnapshotMarker};
use crate::log::recover::WriteError;
use crate::log::wal::Wal;
use crate::payload::codec;
use crate::payload::item_class::ItemClass;
use crate::payload::key_value::KeyValueRecord;
use crate::payload::members::BOOTSTRAP_TERM;
use crate::payload::origin::BUMP_KEY;
use crate::payload::v3::{LeaseRecord, RevisionsRecord, version_key};
use crate::payload::v3_auth::{Access, AuthRecord, UserRecord};
use crate::payload::{MemberRecord, StoreRecord};
use crate::snapshot::{Publish, SnapshotError, SnapshotMeta, SnapshotWriter, SortedRuns, push_item, sorted_items};

/// Items are passed to the writer in chunks of about this size.
const CHUNK_BYTES: usize = 1 << 20;
/// Size of the items that are sorted in memory at once.
const RUN_BYTES: usize = 64 << 20;
/// The same for a member, which may hold its old state at the same time.
const MEMBER_RUN_BYTES: usize = 16 << 20;
/// If keys refer to a lease that the file doesn't contain, the lease is created with this TTL in seconds. It is the longest TTL
/// that etcd allows, so that the keys aren't deleted.
pub(super) const LOST_LEASE_SECONDS: u64 = 9_000_000_000;

/// An initial member of the new cluster.
#[derive(Clone, Copy, Debug)]
pub struct InitialMember<'a> {
    /// The member whose files are written.
    pub identity: Identity,
    /// All initial members, including the one whose files are written.
    pub members: &'a [MemberRecord<'a>],
    /// The creation time of the snapshot.
    pub now: UnixNanos,
}

/// The name of [`InitialMember`] in the API of released versions.
pub type Founder<'a> = InitialMember<'a>;

/// The content of the imported file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ImportSummary {
    /// The latest revision.
    pub revision: Revision,
    /// The oldest readable revision, or 0 if all are readable.
    pub compacted: Revision,
    /// The number of versions of keys.
    pub versions: u64,
    pub leases: u64,
    pub users: u64,
    /// The number of missing leases that keys refer to.
    pub lost_leases: u64,
}

/// The name of [`ImportSummary`] in the API of released versions.
pub type Found = ImportSummary;

/// The reason why the state could not be created.
#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    #[error(transparent)]
    File(#[from] EtcdFault),
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
}

/// Writes and publishes a snapshot with the initial state of a member. Call [`begin_log`] afterwards.
pub fn write_state<F: StoredFile, M: Medium>(
    file: &EtcdFile<F>,
    initial: &InitialMember<'_>,
    directory: M,
) -> Result<(SnapshotMarker, ImportSummary), ImportError> {
    write_state_in_runs(file, initial, directory, RUN_BYTES)
}

/// Like [`write_state`], but sorts about `run_bytes` in memory at once. The result doesn't depend on this size.
pub fn write_state_in_runs<F: StoredFile, M: Medium>(
    file: &EtcdFile<F>,
    initial: &InitialMember<'_>,
    directory: M,
    run_bytes: usize,
) -> Result<(SnapshotMarker, ImportSummary), ImportError> {
    // Every cluster begins with one entry per member, and this state counts as if these entries were applied.
    let marker = SnapshotMarker { index: RaftIndex::new(initial.members.len() as u64), term: BOOTSTRAP_TERM };
    let mut voters: Vec<MemberId> = initial.members.iter().map(|member| member.id).collect();
    voters.sort_unstable();
    let meta = SnapshotMeta {
        identity: initial.identity,
        marker,
        etcd_index: EtcdIndex::ZERO,
        voters,
        learners: Vec::new(),
        items: 0,
        base: None,
        created: initial.now,
    };

    let summary = write_items(meta, directory, run_bytes, |import| {
        import.members(initial.members);
        import.auth(file)?;
        import.keys(file, &mut |_| {})
    })?;
    Ok((marker, summary))
}

/// Writes and publishes the snapshot of a member that stays in etcd's cluster. The file provides the keys, leases and users of
/// the v3 API, and `chunks` all other items. `progress` gets the size of the versions that were read so far.
pub fn write_member_state<F: StoredFile, M: Medium>(
    file: &EtcdFile<F>,
    meta: SnapshotMeta,
    chunks: impl Iterator<Item = Vec<u8>>,
    directory: M,
    progress: &mut dyn FnMut(u64),
) -> Result<ImportSummary, ImportError> {
    write_items(meta, directory, MEMBER_RUN_BYTES, |import| {
        import.is_same_cluster = true;
        chunks.for_each(&mut *import.push);
        import.auth(file)?;
        import.keys(file, progress)
    })
}

/// Snapshot items as keys and values, sorted.
pub type SortedItems = Vec<(Vec<u8>, Vec<u8>)>;

/// The leases, users and roles of a file.
pub(super) fn items_without_keys<F: StoredFile>(file: &EtcdFile<F>) -> Result<SortedItems, EtcdFault> {
    let mut chunks = Vec::new();
    let push = &mut |chunk| chunks.push(chunk);
    let mut import = Import { chunk: Vec::new(), push, summary: ImportSummary::default(), is_same_cluster: true };
    import.auth(file)?;
    import.leases(file)?;

    let last = import.chunk;
    chunks.push(last);
    Ok(sorted_items(chunks))
}

/// Sorts and publishes the items that `collect` adds.
fn write_items<M: Medium>(
    meta: SnapshotMeta,
    directory: M,
    run_bytes: usize,
    collect: impl FnOnce(&mut Import<'_>) -> Result<(), EtcdFault>,
) -> Result<ImportSummary, ImportError> {
    // After an error of the temporary file, further items are dropped.
    let (mut chunks, mut runs) = (Vec::new(), None::<io::Result<SortedRuns<M::File>>>);
    let add_run = |runs: Option<_>, chunks| {
        let mut runs: SortedRuns<_> = runs.unwrap_or_else(|| SortedRuns::create(&directory))?;
        runs.add(chunks).map(|()| runs)
    };
    let mut push = |mut chunk: Vec<u8>| {
        chunk.shrink_to_fit();
        chunks.push(chunk);
        if chunks.iter().map(Vec::len).sum::<usize>() >= run_bytes {
            runs = Some(add_run(runs.take(), std::mem::take(&mut chunks)));
        }
    };
    let mut import =
        Import { chunk: Vec::new(), push: &mut push, summary: ImportSummary::default(), is_same_cluster: false };
    collect(&mut import)?;
    let (chunk, summary) = (import.chunk, import.summary);
    chunks.push(chunk);
    let publish = if runs.is_some() {
        let file = directory.path_of(&meta.file_name());
        let runs = add_run(runs, chunks).map_err(|source| SnapshotError { file, offset: 0, fault: source.into() })?;
        Publish::from_runs(directory, meta, runs)
    } else {
        let mut writer = SnapshotWriter::new(meta);
        for chunk in chunks {
            writer.push_chunk(chunk);
        }
        writer.into_publish(directory)
    };
    publish.run(&mut || {}, &mut |_| {})?;
    Ok(summary)
}

/// Writes the first frame of an empty log, so that the log begins after this snapshot. Returns when the frame is durable.
pub fn begin_log<M: Medium>(wal: &mut Wal<M>, marker: SnapshotMarker) -> Result<(), WriteError> {
    let mut frame = wal.begin();
    frame.push_snapshot_received(marker);
    frame.push_hard_state(&HardState { term: marker.term, vote: MemberId::default(), commit: marker.index });
    frame.finish()?;
    if let Some(ticket) = wal.begin_sync()? {
        ticket.run()?;
        wal.finish_sync(ticket);
    }
    Ok(())
}

/// Collects the items of the snapshot.
struct Import<'w> {
    chunk: Vec<u8>,
    push: &'w mut dyn FnMut(Vec<u8>),
    summary: ImportSummary,
    /// Whether later entries of etcd must have the same effect on the state as on the file.
    is_same_cluster: bool,
}

const fn invalid(bucket: &'static str, why: &'static str) -> EtcdFault {
    EtcdFault::Item { bucket, why }
}

impl Import<'_> {
    fn item(&mut self, class: ItemClass, rest: &[u8], value: impl FnOnce(&mut Vec<u8>)) {
        push_item(&mut self.chunk, &[&[class as u8], rest], value);
        if self.chunk.len() >= CHUNK_BYTES {
            (self.push)(std::mem::take(&mut self.chunk));
        }
    }

    /// Adds the members without their names and client URLs, and an empty key space of the v2 API.
    fn members(&mut self, members: &[MemberRecord<'_>]) {
        let record = StoreRecord { index: EtcdIndex::ZERO, cluster_version: "", stats: Vec::new(), expiry_seq: 0 };
        self.item(ItemClass::Store, &[], |out| codec::encode_into(&record, out));
        for member in members {
            let unstarted = MemberRecord { name: "", client_urls: Vec::new(), ..member.clone() };
            self.item(ItemClass::Member, &member.id.get().to_be_bytes(), |out| codec::encode_into(&unstarted, out));
        }
    }

    /// Adds users and roles. The auth revision is kept, so that etcd's signed tokens with this revision stay valid.
    fn auth<F: StoredFile>(&mut self, file: &EtcdFile<F>) -> Result<(), EtcdFault> {
        let is_enabled = file.value(bucket::AUTH, name::AUTH_ENABLED)?.is_some_and(|value| value == [1]);
        let revision = match file.value(bucket::AUTH, name::AUTH_REVISION)? {
            None => 0,
            Some(bytes) => read_number(&bytes).ok_or(invalid(bucket::AUTH, "the revision is not a number"))?,
        };

        // The first auth revision of etcd is 1.
        let revision = AuthRevision::new(revision.max(1));
        let (mut users, mut roles) = (0, 0);
        if let Some(mut items) = file.items(bucket::AUTH_USERS)? {
            while let Some(item) = items.next()? {
                let (password_hash, roles) =
                    read_user_parts(item.key, item.value).ok_or(invalid(bucket::AUTH_USERS, "a user is malformed"))?;
                let roles = roles.iter().map(|role| &**role).collect();
                let user = UserRecord { password_hash, changed: revision, roles };
                self.item(ItemClass::V3User, name_from_bytes(item.key).as_bytes(), |out| {
                    codec::encode_into(&user, out)
                });
                users += 1;
            }
        }

        if let Some(mut items) = file.items(bucket::AUTH_ROLES)? {
            while let Some(item) = items.next()? {
                let read = if self.is_same_cluster { read_any_role } else { read_role };
                let mut role = read(item.key, item.value).ok_or(invalid(bucket::AUTH_ROLES, "a role is malformed"))?;
                for ignored in role.permissions.iter_mut().filter(|one| self.is_same_cluster && one.key.is_empty()) {
                    ignored.access = Access::Unknown;
                }
                self.item(ItemClass::V3Role, name_from_bytes(item.key).as_bytes(), |out| {
                    codec::encode_into(&role, out)
                });
                roles += 1;
            }
        }

        self.summary.users = users;
        if is_enabled || users + roles > 0 || self.is_same_cluster && revision.get() > 1 {
            let record = AuthRecord { is_enabled, revision, since: revision };
            self.item(ItemClass::V3Auth, &[], |out| codec::encode_into(&record, out));
        }
        Ok(())
    }

    fn keys<F: StoredFile>(&mut self, file: &EtcdFile<F>, progress: &mut dyn FnMut(u64)) -> Result<(), EtcdFault> {
        let (finished, scheduled) = compacted(file)?;
        let compacted = finished.max(scheduled);
        // If a compaction was interrupted, it is completed here: clients can't read the versions that it would have removed.
        let kept = if scheduled > finished { Some(kept_by_compaction(file, scheduled)?) } else { None };
        let mut leases = self.leases(file)?;
        // The keys whose newest version has a lease.
        let mut leased: BTreeMap<Vec<u8>, LeaseId> = BTreeMap::new();
        let (mut last, mut item_key) = (None, Vec::new());
        let (mut bump, mut read_bytes) = (None, 0);
        let Some(mut items) = file.items(bucket::KEY)? else {
            return Err(invalid(bucket::KEY, "it is missing"));
        };

        while let Some(item) = items.next()? {
            read_bytes += (item.key.len() + item.value.len()) as u64;
            progress(read_bytes);

            let (version, record) = read_version(item.key, item.value)?;
            let at = (version.revision, version.sub);
            if last.replace(at).is_some_and(|last| last >= at) {
                return Err(invalid(bucket::KEY, "two versions have the same revision and number"));
            }

            // An empty item only raises the revision (see `read_version`).
            if record.key.is_empty() {
                bump = Some(version.revision);
                continue;
            }

            if record.lease != LeaseId::NONE {
                leased.insert(record.key.to_vec(), record.lease);
            } else {
                leased.remove(record.key);
            }

            let is_kept = |kept: &BTreeMap<Vec<u8>, _>| kept.get(record.key) == Some(&at);
            // A watch may start at the compacted revision.
            let is_watchable = self.is_same_cluster && version.is_deletion && version.revision == compacted;
            if version.revision <= compacted && !is_watchable && !kept.as_ref().is_none_or(is_kept) {
                continue;
            }

            item_key.clear();
            version_key(record.key, version.revision, version.sub as u32, &mut item_key);
            self.item(ItemClass::KeyVersion, &item_key, |out| record.encode_into(out));
            self.summary.versions += 1;
        }

        for id in leased.into_values() {
            if leases.insert(id) {
                self.lease(id, LOST_LEASE_SECONDS, false);
                self.summary.lost_leases += 1;
            }
        }

        if let Some(bump) = bump.filter(|bump| self.is_same_cluster && *bump <= compacted) {
            self.item(ItemClass::Origin, BUMP_KEY, |out| codec::encode_into(&bump, out));
        }

        let newest = last.map_or(Revision::ZERO, |(revision, _)| revision);
        let revision = newest.max(compacted).max(Revision::new(1));
        (self.summary.revision, self.summary.compacted) = (revision, compacted);
        let record = RevisionsRecord { revision, compacted };
        self.item(ItemClass::Revisions, &[], |out| codec::encode_into(&record, out));
        Ok(())
    }

    fn leases<F: StoredFile>(&mut self, file: &EtcdFile<F>) -> Result<BTreeSet<LeaseId>, EtcdFault> {
        let mut leases = BTreeSet::new();
        let is_held = !self.is_same_cluster && file.value(bucket::META, name::HOLD_LEASES)?.is_some();
        let Some(mut items) = file.items(bucket::LEASE)? else { return Ok(leases) };
        while let Some(item) = items.next()? {
            let id = item.key.try_into().map(|id| LeaseId::new(i64::from_be_bytes(id))).ok();
            let id = id.filter(|id| *id != LeaseId::NONE);
            let id = id.ok_or(invalid(bucket::LEASE, "the id of a lease is invalid"))?;
            let ttl = read_lease(id, item.value).ok_or(invalid(bucket::LEASE, "a lease is malformed"))?;
            self.lease(id, ttl, is_held);
            leases.insert(id);
        }
        self.summary.leases = leases.len() as u64;
        Ok(leases)
    }

    /// Adds a lease. The lease starts again with its full TTL, as in etcd, because the time of the last renewal is unknown.
    fn lease(&mut self, id: LeaseId, ttl: u64, is_held: bool) {
        // etcd's entries have the time zero.
        let granted = UnixNanos::ZERO.plus_seconds(if self.is_same_cluster { ttl } else { 0 });
        let deadline = if is_held { UnixNanos::MAX } else { granted };
        let record = LeaseRecord { ttl, deadline, is_open: !is_held };
        self.item(ItemClass::Lease, &id.get().to_be_bytes(), |out| codec::encode_into(&record, out));
    }
}

/// The revisions of the last finished compaction, and of the last one that was begun.
pub(crate) fn compacted<F: StoredFile>(file: &EtcdFile<F>) -> Result<(Revision, Revision), EtcdFault> {
    let revision_of = |name| -> Result<Revision, EtcdFault> {
        let Some(bytes) = file.value(bucket::META, name)? else { return Ok(Revision::ZERO) };
        let version =
            VersionKey::decode(&bytes).ok_or(invalid(bucket::META, "the revision of a compaction is malformed"))?;
        Ok(version.revision)
    };
    Ok((revision_of(name::FINISHED_COMPACTION)?, revision_of(name::SCHEDULED_COMPACTION)?))
}

/// Decodes a version. For a deletion, `mod_revision` is taken from `key`, because etcd's message doesn't contain it.
pub(crate) fn read_version<'a>(key: &[u8], value: &'a [u8]) -> Result<(VersionKey, KeyValueRecord<'a>), EtcdFault> {
    let version =
        VersionKey::decode(key).filter(|version| version.revision > Revision::ZERO && version.sub < i32::MAX as u64);
    let version = version.ok_or(invalid(bucket::KEY, "the revision of a version is malformed"))?;
    // `etcdutl snapshot restore --bump-revision` adds an empty item with the new revision.
    if value.is_empty() {
        return Ok((version, KeyValueRecord { mod_revision: version.revision, ..KeyValueRecord::default() }));
    }

    let record = KeyValueRecord::decode(value).filter(|record| !record.key.is_empty());
    let record = record.ok_or(invalid(bucket::KEY, "a version is malformed"))?;
    if version.is_deletion {
        return Ok((
            version,
            KeyValueRecord { key: record.key, mod_revision: version.revision, ..KeyValueRecord::default() },
        ));
    }

    let is_consistent = record.mod_revision == version.revision
        && (1..=i64::MAX as u64).contains(&record.version)
        && (Revision::new(1)..=version.revision).contains(&record.create_revision);
    if is_consistent {
        Ok((version, record))
    } else {
        Err(invalid(bucket::KEY, "a version has an invalid mod_revision, create_revision or version"))
    }
}

/// The versions up to this revision that are kept by a compaction: the newest one of each key that exists at the revision.
pub(crate) fn kept_by_compaction<F: StoredFile>(
    file: &EtcdFile<F>,
    compacted: Revision,
) -> Result<BTreeMap<Vec<u8>, (Revision, u64)>, EtcdFault> {
    let mut kept = BTreeMap::new();
    let Some(mut items) = file.items(bucket::KEY)? else { return Ok(kept) };
    while let Some(item) = items.next()? {
        let (version, record) = read_version(item.key, item.value)?;
        if version.revision > compacted {
            break;
        }
        if version.is_deletion {
            kept.remove(record.key);
        } else {
            kept.insert(record.key.to_vec(), (version.revision, version.sub));
        }
    }
    Ok(kept)
}
