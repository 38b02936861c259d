//! Finds the values to which notes refer: in the entry that has written them, or else in a snapshot.
//!
//! All results are `None` if only a replay can tell.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::rc::Rc;

use ringd_storage::change_index::NotedState;
use ringd_storage::dir::datadir::ReadOnlyDirs;
use ringd_storage::ids::{ClusterId, RaftIndex, Revision, UnixNanos};
use ringd_storage::io::fs::{FsFile, FsMedium};
use ringd_storage::log::finder::EntryFinder;
use ringd_storage::log::format::SnapshotMarker;
use ringd_storage::payload::NodeRecord;
use ringd_storage::payload::codec;
use ringd_storage::payload::command::{Command, Proposal};
use ringd_storage::payload::key_value::KeyValueRecord;
use ringd_storage::payload::v3::{Op, Put, Txn, Write};
use ringd_storage::snapshot::{self, ItemFinder, SnapshotReader};

use super::blocks::{BlockView, DecodedBlock, DecodedNote, NotePlace};
use super::selection::KeyFilter;
use crate::history::describe_etcd::readable;
use crate::history::replay::ReplayedEntry;
use crate::raft::entries::entry_from_record;

/// Limit for the keys and values in [`ValueFinder::kept`].
const KEPT_BYTES_MAX: usize = 1 << 20;

/// What a path of the v2 API was at some time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PastNode {
    Absent,
    Directory,
    Value { modified: u64 },
}

/// A value that a key has kept during several changes.
struct KeptValue {
    is_v2: bool,
    numbers: RangeInclusive<u64>,
    value: Rc<[u8]>,
}

/// Opens its files only when they are needed, because most polls of a follower find nothing.
pub(super) struct ValueFinder {
    dirs: ReadOnlyDirs,
    cluster: ClusterId,
    entries: Option<EntryFinder<FsMedium>>,
    /// The entries that were used last: usually that of a change, and that of its previous value.
    last_entries: [Option<Rc<ReplayedEntry>>; 2],
    snapshots: Option<Vec<(SnapshotMarker, String)>>,
    /// In a section, the snapshots from which it was replayed. Others may be damaged.
    bases: Option<Vec<RaftIndex>>,
    last_snapshot: Option<(RaftIndex, ItemFinder<FsFile>)>,
    /// Without it, each refresh of a key would follow all earlier refreshes back to the value.
    kept: BTreeMap<Vec<u8>, KeptValue>,
    kept_bytes: usize,
}

impl ValueFinder {
    pub(super) fn new(dirs: ReadOnlyDirs, cluster: ClusterId) -> Self {
        let (entries, last_entries, snapshots, last_snapshot, kept) = Default::default();
        Self { dirs, cluster, entries, last_entries, snapshots, bases: None, last_snapshot, kept, kept_bytes: 0 }
    }

    pub(super) fn of_section(dirs: ReadOnlyDirs, cluster: ClusterId, bases: Vec<RaftIndex>) -> Self {
        Self { bases: Some(bases), ..Self::new(dirs, cluster) }
    }

    /// Whether a value that isn't found counts as damaged.
    pub(super) const fn is_final(&self) -> bool {
        self.bases.is_some()
    }

    /// The entry with a proposal that has led to a state.
    pub(super) fn entry(&mut self, state: NotedState) -> Option<Rc<ReplayedEntry>> {
        let is_wanted =
            |entry: &Option<Rc<ReplayedEntry>>| entry.as_ref().is_some_and(|entry| entry.index() == state.raft);
        if !is_wanted(&self.last_entries[0]) {
            self.last_entries.swap(0, 1);
        }
        if !is_wanted(&self.last_entries[0]) {
            self.last_entries[0] = self.read_entry(state).map(Rc::new);
        }
        self.last_entries[0].clone()
    }

    fn read_entry(&mut self, state: NotedState) -> Option<ReplayedEntry> {
        if self.entries.is_none() {
            self.entries = EntryFinder::new(self.dirs.wal.clone()).ok();
        }
        let entry = self.entries.as_mut()?.find(state.raft, state.term)?;

        // A restored cluster uses indexes and terms again, and an archive may still have the old entries.
        let (_, at) = Proposal::decode_head(&entry.data).ok()?;
        let is_same = at == state.at || at == UnixNanos::ZERO;
        is_same.then(|| ReplayedEntry::committed(entry_from_record(entry.as_ref()), state.at))
    }

    /// The value that the entry of a note contains.
    pub(super) fn written_value(&mut self, block: &DecodedBlock, note: &DecodedNote) -> Option<Rc<[u8]>> {
        let entry = self.entry(note.state)?;
        let write = match readable(entry.decode_proposal()?).command {
            Command::Keys(write) if note.kind.is_v2() => return Some(write.value.into()),
            Command::V3(write) | Command::V3By { write, .. } => write,
            _ => return None,
        };

        let mut puts = Vec::new();
        match &write {
            Write::Put(put) => puts.push(put),
            Write::Txn(txn) => add_executed_puts(txn, &mut block.branches(note).iter(), &mut puts)?,
            _ => {}
        }
        puts.get(note.earlier_puts).filter(|put| put.key == block.key(note)).map(|put| put.value.into())
    }

    /// The value of `key` before the note at `place`. `previous` is the number of the key's last change before that note.
    pub(super) fn value_before(
        &mut self,
        blocks: &mut BlockView,
        mut place: NotePlace,
        key: &[u8],
        previous: u64,
    ) -> Option<Rc<[u8]>> {
        let block = blocks.read(place.block)?;
        let (is_v2, entry) = (block.notes[place.note].kind.is_v2(), block.notes[place.note].state.raft);

        // Each round steps over a change that has kept the value.
        let mut number = previous;
        let value = loop {
            if let Some(kept) = self.kept.get(key).filter(|kept| kept.is_v2 == is_v2 && kept.numbers.contains(&number))
            {
                return Some(Rc::clone(&kept.value));
            }

            let Some((block, found)) = find_note(blocks, place, (is_v2, key, number)) else {
                break self.snapshot_value(entry, (is_v2, key, number))?;
            };
            let note = &block.notes[found.note];
            if !note.kind.keeps_value() {
                break self.written_value(&block, note).or_else(|| self.snapshot_value(entry, (is_v2, key, number)))?;
            }
            if self.snapshot_before(entry).is_some_and(|(snapshot, _)| note.state.raft <= snapshot.index) {
                break self.snapshot_value(entry, (is_v2, key, number))?;
            }
            (place, number) = (found, note.previous);
        };

        if number < previous {
            self.keep(key, KeptValue { is_v2, numbers: number + 1..=previous, value: Rc::clone(&value) });
        }
        Some(value)
    }

    fn keep(&mut self, key: &[u8], kept: KeptValue) {
        if self.kept_bytes > KEPT_BYTES_MAX {
            (self.kept, self.kept_bytes) = Default::default();
        }
        self.kept_bytes += key.len() + kept.value.len() + size_of::<KeptValue>();
        self.kept.insert(key.to_vec(), kept);
    }

    /// What a path was before the note at `place`, according to the notes since the last snapshot, or else to that snapshot.
    pub(super) fn node_before(&mut self, blocks: &mut BlockView, place: NotePlace, path: &[u8]) -> Option<PastNode> {
        // No node has such a path, and the filter would remove the slash.
        if path.ends_with(b"/") {
            return Some(PastNode::Absent);
        }

        let entry = blocks.read(place.block)?.notes[place.note].state.raft;
        let snapshot = self.snapshot_before(entry).map_or(RaftIndex::ZERO, |(marker, _)| marker.index);
        let filter = KeyFilter { key: path, is_prefix: true, v2: true, v3: false, only_removals: false };
        let test = filter.block_test();

        for number in (0..=place.block).rev() {
            if blocks.may_match(number, &test) {
                let block = blocks.read(number)?;
                let earlier = if number == place.block { &block.notes[..place.note] } else { &block.notes };
                if let Some(node) = earlier.iter().rev().find_map(|note| node_after(note, block.key(note), filter)) {
                    return Some(node);
                }
            }

            match blocks.all[number].bounds().0.raft {
                RaftIndex::ZERO => return Some(PastNode::Absent),
                start if start <= snapshot => break,
                _ if blocks.follows_gap(number) => return None,
                _ => {}
            }
        }

        let Some(item) = self.open_snapshot(entry)?.node(path).ok()? else { return Some(PastNode::Absent) };
        let node: NodeRecord<'_> = codec::decode(&item).ok()?;
        Some(node.value.map_or(PastNode::Directory, |_| PastNode::Value { modified: node.modified.get() }))
    }

    /// The value of a version in the last snapshot before an entry.
    fn snapshot_value(&mut self, entry: RaftIndex, (is_v2, key, number): VersionName<'_>) -> Option<Rc<[u8]>> {
        let snapshot = self.open_snapshot(entry)?;
        if is_v2 {
            let item = snapshot.node(key).ok()??;
            let node: NodeRecord<'_> = codec::decode(&item).ok()?;
            node.value.filter(|_| node.modified.get() == number).map(Into::into)
        } else {
            let item = snapshot.version(key, Revision::new(number)).ok()??;
            KeyValueRecord::decode(&item).map(|version| version.value.into())
        }
    }

    fn snapshot_before(&mut self, entry: RaftIndex) -> Option<&(SnapshotMarker, String)> {
        if self.snapshots.is_none() {
            self.snapshots = snapshot::list(self.dirs.snap.as_ref()?).ok();
        }
        let is_base = |marker: &SnapshotMarker| self.bases.as_ref().is_none_or(|bases| bases.contains(&marker.index));
        self.snapshots.as_ref()?.iter().rfind(|(marker, _)| marker.index < entry && is_base(marker))
    }

    fn open_snapshot(&mut self, entry: RaftIndex) -> Option<&mut ItemFinder<FsFile>> {
        let (marker, name) = self.snapshot_before(entry)?.clone();
        if self.last_snapshot.as_ref().is_none_or(|(open, _)| *open != marker.index) {
            self.last_snapshot = None;
            let reader = SnapshotReader::open(self.dirs.snap.as_ref()?, &name).ok()?;
            // After a restore, snapshots may belong to the source of this cluster.
            let is_ours = reader.meta().identity.cluster == self.cluster;
            self.last_snapshot = is_ours.then(|| (marker.index, ItemFinder::new(reader)));
        }
        self.last_snapshot.as_mut().map(|(_, finder)| finder)
    }
}

/// Whether a key belongs to the v2 API, the key, and the number of one of its changes.
type VersionName<'k> = (bool, &'k [u8], u64);

/// The last note of a version before `place`. A transaction from etcd can change a key twice in one revision.
fn find_note(
    blocks: &mut BlockView,
    place: NotePlace,
    (is_v2, key, number): VersionName<'_>,
) -> Option<(Rc<DecodedBlock>, NotePlace)> {
    let is_earlier = |state: NotedState| number > if is_v2 { state.index.get() } else { state.revision.get() };
    let found = blocks.all[..place.block].partition_point(|block| is_earlier(block.bounds().1));
    if !is_earlier(blocks.all[found].bounds().0) {
        return None;
    }

    let block = blocks.read(found)?;
    let earlier = if found == place.block { &block.notes[..place.note] } else { &block.notes };
    let is_wanted = |note: &DecodedNote| note.number == number && note.kind.is_v2() == is_v2 && block.key(note) == key;
    let note = earlier.iter().rposition(is_wanted)?;
    Some((block, NotePlace { block: found, note }))
}

/// What the path of `filter` is after a note about `key`. `None` if the note doesn't tell.
fn node_after(note: &DecodedNote, key: &[u8], filter: KeyFilter<'_>) -> Option<PastNode> {
    if filter.loses_directory(note.kind, key) {
        return Some(PastNode::Absent);
    }
    filter.selects(note.kind, key).then(|| match note.kind {
        _ if key != filter.path() => PastNode::Directory,
        kind if kind.removes() => PastNode::Absent,
        kind if kind.is_dir() => PastNode::Directory,
        _ => PastNode::Value { modified: note.number },
    })
}

fn add_executed_puts<'t, 'a>(
    txn: &'t Txn<'a>,
    branches: &mut std::slice::Iter<'_, u8>,
    puts: &mut Vec<&'t Put<'a>>,
) -> Option<()> {
    for op in if *branches.next()? == 1 { &txn.success } else { &txn.failure } {
        match op {
            Op::Put(put) => puts.push(put),
            Op::Txn(nested) => add_executed_puts(nested, branches, puts)?,
            Op::Range(_) | Op::DeleteRange(_) => {}
        }
    }
    Some(())
}
