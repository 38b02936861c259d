//! Finds changes and moments in the change index.

use std::rc::Rc;

use ringd_storage::change_index::NotedState;
use ringd_storage::ids::RaftIndex;

use super::blocks::{BlockView, IndexBlock, NotePlace};
use super::loaded::LoadedChange;
use super::selection::KeyFilter;
use super::values::{PastNode, ValueFinder};
use crate::history::change::ApiVersion;
use crate::history::replay::{HistoryStart, PointInTime, ReplayedEntry};

/// Consecutive entries.
#[derive(Debug)]
pub enum Span {
    /// The selected changes between two states, the oldest first.
    Indexed { start: HistoryStart, end: HistoryStart, changes: Vec<IndexedChange> },
    /// Entries that have to be replayed. `last` is the highest index if the index has no later entries.
    Missing { after: RaftIndex, last: RaftIndex },
}

/// A change without its values. Only the reader that has found it can load them.
#[derive(Clone, Debug)]
pub struct IndexedChange {
    pub api: ApiVersion,
    pub key: Vec<u8>,
    pub removes: bool,
    pub is_dir: bool,
    /// The state after the entry, with the time of the entry.
    pub state: HistoryStart,
    place: NotePlace,
    /// For a node that was removed with a directory above it: the node. The note is that of the directory.
    implied: Option<PastNode>,
}

impl IndexedChange {
    /// Whether the entry is at or after a point.
    #[must_use]
    pub fn is_at(&self, point: PointInTime) -> bool {
        is_at(self.state, point)
    }
}

fn is_at(state: HistoryStart, point: PointInTime) -> bool {
    match point {
        PointInTime::Index(index) => state.index >= index,
        PointInTime::Revision(revision) => state.revision >= revision,
        PointInTime::Raft(index) => state.after >= index,
        PointInTime::Time(time) => state.at >= time,
    }
}

const fn position(state: NotedState) -> HistoryStart {
    HistoryStart { after: state.raft, index: state.index, revision: state.revision, at: state.at }
}

/// A view of the change index at one time. It blocks, and keeps files open.
///
/// It has no errors: what it can't read has to be replayed, and the replay reports damage in the log and the snapshots.
pub struct IndexReader {
    blocks: BlockView,
    values: ValueFinder,
    /// The member has applied at least the entries up to this one.
    applied: RaftIndex,
}

impl IndexReader {
    pub(super) const fn new(blocks: BlockView, values: ValueFinder, applied: RaftIndex) -> Self {
        Self { blocks, values, applied }
    }

    /// The block or the gap that contains an entry.
    pub fn span(&mut self, entry: RaftIndex, filter: KeyFilter<'_>) -> Span {
        self.span_in(entry, filter, None)
    }

    /// Like [`IndexReader::span`], but may leave out the changes outside of a Kubernetes namespace.
    pub(crate) fn span_in(&mut self, entry: RaftIndex, filter: KeyFilter<'_>, namespace: Option<&str>) -> Span {
        let block = self.blocks.all.partition_point(|block| block.bounds().1.raft < entry);
        let after = self.blocks.last_before(block);
        match self.blocks.all.get(block).map(IndexBlock::bounds) {
            None => Span::Missing { after, last: RaftIndex::new(u64::MAX) },
            Some((start, _)) if entry <= start.raft => Span::Missing { after, last: start.raft },
            Some((start, end)) => match self.select(block, filter, namespace) {
                Some(changes) => Span::Indexed { start: position(start), end: position(end), changes },
                None => Span::Missing { after: start.raft, last: end.raft },
            },
        }
    }

    fn select(&mut self, number: usize, filter: KeyFilter<'_>, namespace: Option<&str>) -> Option<Vec<IndexedChange>> {
        let (mut changes, (start, end)) = (Vec::new(), self.blocks.all[number].bounds());
        let has_api = filter.v2 && start.index != end.index || filter.v3 && start.revision != end.revision;
        if !has_api || !self.blocks.may_match(number, &filter.block_test().within(namespace)) {
            return Some(changes);
        }

        let block = self.blocks.read(number)?;
        for (at, note) in block.notes.iter().enumerate() {
            let (kind, key, place) = (note.kind, block.key(note), NotePlace { block: number, note: at });
            let (key, is_dir, implied) = if filter.selects(kind, key) {
                (key, kind.is_dir(), None)
            } else if filter.loses_directory(kind, key) {
                // No version has this number, so the deletion is shown with a damaged value.
                let damaged = self.values.is_final().then_some(PastNode::Value { modified: u64::MAX });
                match self.values.node_before(&mut self.blocks, place, filter.path()).or(damaged)? {
                    PastNode::Absent => continue,
                    node => (filter.path(), node == PastNode::Directory, Some(node)),
                }
            } else {
                continue;
            };

            let api = if kind.is_v2() { ApiVersion::V2 } else { ApiVersion::V3 };
            let (key, state) = (key.to_vec(), position(note.state));
            changes.push(IndexedChange { api, key, removes: kind.removes(), is_dir, state, place, implied });
        }
        Some(changes)
    }

    /// The last entry that a replay up to a point applies. `None` if that may be an entry which the index lacks.
    pub fn locate(&mut self, point: PointInTime) -> Option<RaftIndex> {
        // A replay ends before the first entry with a later time, but after the first one that reaches a number.
        let is_time = matches!(point, PointInTime::Time(_));
        let ends = |state| if is_time { !position(state).knows(point) } else { is_at(position(state), point) };

        let Some(block) = self.blocks.all.iter().position(|block| ends(block.bounds().1)) else {
            return Some(self.blocks.last_before(self.blocks.all.len())).filter(|last| *last >= self.applied);
        };

        let (start, _) = self.blocks.all[block].bounds();
        let end = self.blocks.read(block)?.states.iter().copied().find(|state| ends(*state))?;
        let last = if ends(start) { start.raft } else { RaftIndex::new(end.raft.get() - u64::from(is_time)) };
        if !self.blocks.follows_gap(block) {
            return Some(last);
        }

        // Only an earlier time after the gap proves that the point isn't in the gap.
        let has_time = |state: &NotedState| state.raft == last && state.at.get() > 0;
        (last > start.raft && (!is_time || self.blocks.read(block)?.states.iter().any(has_time))).then_some(last)
    }

    /// Reads the entry of a change, without [`ReplayedEntry::done`].
    pub fn entry(&mut self, change: &IndexedChange) -> Option<Rc<ReplayedEntry>> {
        let block = self.blocks.read(change.place.block)?;
        self.values.entry(block.notes.get(change.place.note)?.state)
    }

    /// Reads the entry and both values of a change.
    pub fn load(&mut self, change: &IndexedChange) -> Option<LoadedChange> {
        let (entry, block) = (self.entry(change)?, self.blocks.read(change.place.block)?);
        let note = &block.notes[change.place.note];

        let previous = match change.implied {
            Some(PastNode::Value { modified }) => modified,
            _ => note.previous,
        };
        // The outer `None` means that there is no such value, and the inner one that it wasn't found.
        let before =
            (previous != 0).then(|| self.values.value_before(&mut self.blocks, change.place, &change.key, previous));
        let value = match note.kind {
            kind if kind.removes() || kind.is_dir() => None,
            kind if kind.keeps_value() => before.clone(),
            _ => Some(Some(self.values.written_value(&block, note)?)),
        };
        let damage = [&value, &before].map(|value| matches!(value, Some(None)));
        if damage.contains(&true) && !self.values.is_final() {
            return None;
        }

        Some(LoadedChange {
            found: change.clone(),
            kind: note.kind,
            number: note.number,
            directory: change.implied.map(|_| block.key(note).to_vec()),
            members: Rc::clone(&block.members),
            entry,
            value: value.flatten(),
            before: before.flatten(),
            damage,
        })
    }
}
