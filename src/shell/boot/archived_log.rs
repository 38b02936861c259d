//! Turns the log in an archive into the first state of a new cluster. All functions block.

use std::collections::VecDeque;
use std::fmt::Display;
use std::path::{Path, PathBuf};

use ringd_storage::archive::ID_NAME;
use ringd_storage::dir::datadir::ReadOnlyDirs;
use ringd_storage::etcd::import::InitialMember;
use ringd_storage::ids::{ClusterId, EtcdIndex, RaftIndex, Revision, UnixNanos};
use ringd_storage::io::damage::DamageList;
use ringd_storage::io::fs::FsMedium;
use ringd_storage::log::format::SnapshotMarker;
use ringd_storage::log::log_reader::LogReader;
use ringd_storage::log::record::{Entry, EntryKind, Record};
use ringd_storage::log::recover;
use ringd_storage::log::walk::WalkError;
use ringd_storage::payload::command::Proposal;
use ringd_storage::payload::members::{KnownMember, Members};
use ringd_storage::snapshot::{SnapshotError, SnapshotMeta, SnapshotReader, verify_state};

use crate::core::cluster::membership::{BOOTSTRAP_TERM, Member};
use crate::core::history::age::{describe_age, end_time};
use crate::core::history::replay::{HistoryError, LogHistory};
use crate::shell::host::clock;

/// The new cluster skips at least this many revisions and indexes, which clients may have seen after the archive's end. It also
/// skips this many raft indexes, so that its archives end later than all those of the lost cluster.
const GAP: u64 = 1_000_000_000;
/// One more revision is skipped for each such interval of the archive's age. This covers an archive that has ended long before
/// its cluster, and a cluster that was already restored from the same archive.
const NANOS_PER_REVISION: u64 = 100_000;

/// An archive whose log and snapshot were checked.
pub struct ArchivedLog {
    /// The directory that contains `wal` and `snap`.
    pub path: PathBuf,
    pub cluster: ClusterId,
    /// The last entry.
    pub end: SnapshotMarker,
    /// The members after the last entry, which needn't be committed.
    pub members: Vec<Member>,
    pub(super) period: Period,
    /// Begins with the time at which the archive was created. A backup has none.
    id: Option<String>,
    /// The time of the snapshot, for a log without proposals.
    snapshot_time: Option<UnixNanos>,
    wal: FsMedium,
    snap: FsMedium,
}

/// When the entries of a log were proposed. This tells clusters apart that have the same ID, because they have the same flags.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Period {
    /// The first proposal with a time.
    first: Option<(RaftIndex, UnixNanos)>,
    latest: Option<UnixNanos>,
    commit: RaftIndex,
}

impl Period {
    /// Reads the beginning and the end of a log, as far as they are intact.
    pub(super) fn of(path: &Path) -> Result<Self, String> {
        let wal = ReadOnlyDirs::find(path).map_err(|error| format!("{}: {error}", path.display()))?.wal;
        match Self::read(&wal) {
            Err(error @ WalkError::Io { .. }) => Err(error.to_string()),
            result => Ok(result.unwrap_or_default()),
        }
    }

    fn read(wal: &FsMedium) -> Result<Self, WalkError> {
        let open = |covered| LogReader::open_with(wal.clone(), RaftIndex::new(covered), Some(&DamageList::default()));
        let mut period = Self::default();

        let mut log = open(0)?;
        while period.first.is_none() && log.read_frame(&mut |record| period.add(record))?.is_more() {}

        // The newest segment may have no proposal yet.
        let mut log = open(open(u64::MAX - 1)?.first_raft_index().get().saturating_sub(2))?;
        while log.read_frame(&mut |record| period.add(record))?.is_more() {}
        Ok(period)
    }

    fn add(&mut self, record: Record<'_>) {
        match record {
            Record::Entry(entry) if entry.kind == EntryKind::Normal => {
                let at = Proposal::decode_head(entry.data).ok().map(|(_, at)| at).filter(|at| *at != UnixNanos::ZERO);
                self.first = self.first.or(at.map(|at| (entry.index, at)));
                self.latest = self.latest.max(at);
            }
            Record::HardState(state) => self.commit = self.commit.max(state.commit),
            Record::Entry(_) | Record::SnapshotMarker { .. } => {}
        }
    }

    /// Whether this log has used a raft index again that `other` had committed: its proposal there is later than all of `other`.
    /// A log that continues the same history has the same proposal there, or begins behind it.
    pub(super) fn starts_over(&self, other: &Self) -> bool {
        self.first.zip(other.latest).is_some_and(|((index, at), latest)| index <= other.commit && at > latest)
    }
}

impl ArchivedLog {
    /// Reads the files like a starting member, because a replay alone wouldn't notice all damage.
    pub fn open(path: &Path) -> Result<Self, String> {
        let dirs = ReadOnlyDirs::find(path).map_err(|error| format!("{}: {error}", path.display()))?;
        // A download has no directory for snapshots if there were none.
        let (snap, wal) = (dirs.snap.unwrap_or_else(|| dirs.wal.clone()), dirs.wal);
        let skipped = DamageList::default();
        let found = recover::inspect_listing(&wal, &snap, &skipped).map_err(|error| unusable(path, &error))?;
        for damage in skipped.take() {
            tracing::warn!("{damage}. A snapshot contains these entries, so a restore lacks nothing");
        }
        if found.last == RaftIndex::ZERO {
            return Err(format!("{}: its log has no entries. Choose the archive of another member", path.display()));
        }

        Ok(Self {
            path: path.to_owned(),
            cluster: found.walk.segments.last().expect("a walk has a tail").header.identity.cluster,
            end: SnapshotMarker { index: found.last, term: found.last_term },
            members: read_members(&wal, &snap, found.snapshot.as_ref()).map_err(|error| unusable(path, &error))?,
            period: Period::of(path)?,
            id: std::fs::read_to_string(wal.path().join(ID_NAME)).ok(),
            snapshot_time: found.snapshot.map(|(meta, _)| meta.created),
            wal,
            snap,
        })
    }

    /// Whether this archive has begun later than `other`, and its cluster has skipped the raft indexes of a restore. That may
    /// have used a shorter archive than `other`, so half of the gap suffices.
    pub fn succeeds(&self, other: &Self) -> bool {
        let has_skipped = self.end.index.get() > other.end.index.get() + GAP / 2;
        self.cluster != other.cluster && has_skipped && other.id.is_some() && self.id > other.id
    }

    /// Describes the archive for an operator who has to choose.
    pub(super) fn summary(&self) -> String {
        let names: Vec<_> = self.members.iter().map(|member| &member.name).collect();
        let age = describe_age(&self.wal, self.end.index, clock::now());
        format!("{} (up to raft index {}, members {names:?}; {age})", self.path.display(), self.end.index)
    }

    /// Writes the newest state as a snapshot. Its revision depends on the time, so only one member of a cluster may do this.
    pub fn write_state(&self, initial: &InitialMember<'_>, target: &FsMedium) -> Result<SnapshotMarker, String> {
        let (path, unusable) = (self.path.display(), |why: &dyn Display| unusable(&self.path, why));
        let mut history = LogHistory::newest_with_files(&self.wal, self.snap.clone()).map_err(|why| unusable(&why))?;
        let machine = &mut history.replay().machine;
        let (last, archived_revision) = (machine.applied, machine.mvcc.revision().get());
        if last < self.end.index {
            return Err(unusable(&format!("the entries after raft index {last} can't be read")));
        }

        let ended = end_time(&self.wal).or(self.snapshot_time).unwrap_or(initial.now);
        let skipped = GAP + initial.now.get().saturating_sub(ended.get()) / NANOS_PER_REVISION;
        machine.store.continue_above(EtcdIndex::new(machine.store.index().get() + skipped));
        machine.mvcc.continue_above(Revision::new(archived_revision + skipped));
        let revision = machine.mvcc.revision().get();

        let marker = SnapshotMarker { index: RaftIndex::new(last.get() + GAP), term: BOOTSTRAP_TERM };
        let meta =
            history.write_first_state(initial, marker, target.clone()).map_err(|error| format!("{path}: {error}"))?;
        if let Err(error) = verify_state(target, &meta.file_name()) {
            tracing::warn!("{path} has damaged values, whose keys can't be read until they are written again: {error}");
        }

        let age = describe_age(&self.wal, last, initial.now);
        tracing::warn!(archived_revision, revision, "restored {path}: {age}. Any later writes are lost");
        Ok(marker)
    }
}

/// The members in a snapshot and the entries after it. Loads no keys, because a restore opens all archives that it finds.
fn read_members(
    wal: &FsMedium,
    snap: &FsMedium,
    snapshot: Option<&(SnapshotMeta, String)>,
) -> Result<Vec<Member>, HistoryError> {
    // The restore reports items and entries that can't be decoded.
    let mut members = Members::default();
    if let Some((_, name)) = snapshot {
        SnapshotReader::open(snap, name)?.for_each_with_locations(|key, value| {
            drop(members.restore(key, value));
            Ok::<_, SnapshotError>(())
        })?;
    }

    let marker = snapshot.map(|(meta, _)| meta.marker);
    let covered = marker.unwrap_or_default().index;
    let mut log = LogReader::open_bridging(wal.clone(), covered, Vec::from_iter(marker))?;
    let mut uncommitted: VecDeque<Entry> = VecDeque::new();
    let mut follow = |record: Record<'_>| match record {
        Record::Entry(entry) => {
            while uncommitted.pop_back_if(|replaced| replaced.index >= entry.index).is_some() {}
            uncommitted.extend((entry.index > covered).then(|| Entry::from(entry)));
        }
        Record::HardState(state) => {
            while let Some(entry) = uncommitted.pop_front_if(|entry| entry.index <= state.commit) {
                drop(members.apply(&entry));
            }
        }
        Record::SnapshotMarker { replaces_log: true, .. } => uncommitted.clear(),
        Record::SnapshotMarker { .. } => {}
    };
    while log.read_frame(&mut follow)?.is_more() {}
    uncommitted.iter().for_each(|entry| drop(members.apply(entry)));

    let convert = |KnownMember { id, name, peer_urls, client_urls }| Member { id, name, peer_urls, client_urls };
    Ok(members.iter().cloned().map(convert).collect())
}

fn unusable(path: &Path, why: &dyn Display) -> String {
    format!(
        "{}: the archive is damaged or incomplete: {why}. Set --ringd-restore-from to another archive, or to the intact part \
         of this one, which `ringctl backup --salvage --data-dir ARCHIVE --backup-dir NEW` saves",
        path.display()
    )
}

#[cfg(test)]
mod tests {
    use ringd_storage::dir::datadir::DataDir;
    use ringd_storage::ids::MemberId;
    use ringd_storage::log::format::Identity;
    use ringd_storage::log::wal::{Wal, WalOptions};

    use super::*;
    use crate::core::cluster::bootstrap::bootstrap_log;

    fn member(id: u64) -> Member {
        let peer_urls = vec![format!("http://127.0.0.1:{id}")];
        Member { id: MemberId::new(id), name: format!("m{id}"), peer_urls, client_urls: Vec::new() }
    }

    #[test]
    fn the_members_follow_from_the_entries_or_from_the_snapshot() {
        let scratch = tempfile::tempdir().unwrap();
        let identity = Identity { cluster: ClusterId::new(1), member: MemberId::new(1) };
        let options = WalOptions { segment_bytes: 64 << 10, ..WalOptions::default() };
        let create = |name: &str| {
            let dir = DataDir::open(&scratch.path().join(name), None).unwrap();
            drop(Wal::create(dir.wal().clone(), identity, options).unwrap());
            (recover::recover(dir.wal().clone(), dir.snap(), options).unwrap(), dir)
        };
        let open = |name: &str| ArchivedLog::open(&scratch.path().join(name).join("member")).unwrap();
        let peers = |members: &[Member]| Vec::from_iter(members.iter().map(|it| (it.id, it.peer_urls.clone())));

        let (mut log, _dir) = create("first");
        let founders = [1, 2, 3].map(member);
        log.write(bootstrap_log(&founders).records()).unwrap();
        assert_eq!(peers(&open("first").members), peers(&founders));

        let (mut log, dir) = create("restored");
        let others = [1, 4].map(member);
        let initial = InitialMember { identity, members: &others.each_ref().map(Member::record), now: UnixNanos::ZERO };
        let marker = open("first").write_state(&initial, dir.snap()).unwrap();
        ringd_storage::etcd::import::begin_log(&mut log.wal, marker).unwrap();
        assert_eq!(peers(&open("restored").members), peers(&others));
    }
}
