//! Takes notes about the keys that applied entries change, for the change index ([`crate::history::index`]).
//!
//! Notes aren't part of the replicated state. An entry has all its notes, or is left out.

use ringd_storage::change_index::{Note, NoteBlock, NotedEntry, NotedState};
use ringd_storage::ids::UnixNanos;
use ringd_storage::payload::codec;

use crate::cluster::membership::Membership;

/// A block ends with the entry that reaches this size. A search decodes a whole block to find one change.
pub(crate) const BLOCK_BYTES: usize = 32 << 10;
/// The event loop leaves an entry with more notes out, and a replay notes it later. This is a deletion of about 50,000 keys.
const ENTRY_BYTES_MAX: usize = 4 << 20;

/// The notes of a key space about the entry that is being applied.
#[derive(Debug, Default)]
pub(crate) struct EntryNotes {
    /// Zero while no notes are taken.
    bytes_max: usize,
    notes: Vec<u8>,
    branches: Vec<u8>,
}

impl EntryNotes {
    #[inline]
    pub(crate) fn add<'k>(&mut self, note: impl FnOnce() -> Note<'k>) {
        if self.notes.len() < self.bytes_max {
            codec::encode_into(&note(), &mut self.notes);
        }
    }

    /// Notes the results of the comparisons in a transaction. Read-only transactions have no notes, and don't call this.
    pub(crate) fn set_branches(&mut self, outcomes: &[bool]) {
        if self.bytes_max > 0 {
            self.branches.extend(outcomes.iter().map(|held| u8::from(*held)));
        }
    }

    /// Prepares for the next entry.
    fn reset(&mut self) {
        self.branches.clear();
        self.notes.clear();
        self.notes.shrink_to(BLOCK_BYTES);
    }
}

/// Notes on their way to the change index, which joins batches to blocks.
#[derive(Debug)]
pub struct NoteBatch {
    pub(crate) block: NoteBlock,
    /// Later entries belong to another block.
    pub(crate) ends_block: bool,
}

/// Collects the notes of the entries of a turn.
#[derive(Debug, Default)]
pub(crate) struct NoteTaker {
    open: NoteBlock,
    finished: Vec<NoteBatch>,
    /// The time of the last proposal that had one.
    at: UnixNanos,
    is_unlimited: bool,
}

impl NoteTaker {
    pub(crate) fn unlimited() -> Self {
        Self { is_unlimited: true, ..Self::default() }
    }

    /// Continues at a state that didn't result from the noted entries.
    pub(crate) fn begin_at(&mut self, state: NotedState, spaces: [&mut EntryNotes; 2], members: &Membership) {
        self.end_block();
        (self.open.start, self.open.end, self.at) = (state, state, state.at);
        self.update_names(members);
        for space in spaces {
            space.bytes_max = if self.is_unlimited { usize::MAX } else { ENTRY_BYTES_MAX };
            space.reset();
        }
    }

    #[inline]
    pub(crate) fn set_time(&mut self, at: UnixNanos) {
        if at != UnixNanos::ZERO {
            self.at = at;
        }
    }

    /// Takes the notes of an entry from both key spaces. Ignores the time in `state`.
    pub(crate) fn end_entry(&mut self, state: NotedState, [v2, v3]: [&mut EntryNotes; 2], members: &Membership) {
        debug_assert!(v2.notes.is_empty() || v3.notes.is_empty(), "an entry changes the keys of one API");
        let state = NotedState { at: self.at, ..state };
        if v2.notes.len().max(v3.notes.len()) >= v3.bytes_max {
            return self.begin_at(state, [v2, v3], members);
        }

        let space = if v2.notes.is_empty() { v3 } else { v2 };
        self.open.push(&NotedEntry { state, branches: &space.branches, notes: &space.notes });
        // An entry that changes keys doesn't change members.
        if space.notes.is_empty() {
            self.update_names(members);
        }
        space.reset();

        if self.open.entries.len() >= BLOCK_BYTES {
            self.end_block();
        }
    }

    fn update_names(&mut self, members: &Membership) {
        let known = self.open.names.iter().map(|(id, name)| (*id, name));
        if !known.eq(members.iter().map(|member| (member.id, &member.name))) {
            self.end_batch(false);
            self.open.names = members.iter().map(|member| (member.id, member.name.clone())).collect();
        }
    }

    /// Lets the next entry begin a block.
    pub(crate) fn end_block(&mut self) {
        self.end_batch(true);
    }

    fn end_batch(&mut self, ends_block: bool) {
        if ends_block || !self.open.entries.is_empty() {
            self.finished.push(NoteBatch { block: self.open.clone(), ends_block });
            self.open.start = self.open.end;
            self.open.entries.clear();
            self.open.entries.shrink_to(2 * BLOCK_BYTES);
        }
    }

    /// The notes since the last call.
    pub(crate) fn take(&mut self) -> impl Iterator<Item = NoteBatch> {
        self.end_batch(false);
        self.finished.drain(..)
    }
}
