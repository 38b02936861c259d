//! The blocks that a reader of the change index sees, wherever they are, and their decoded form.

use std::collections::VecDeque;
use std::ops::Range;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;

use ringd_storage::change_index::{BlockReader, NoteBlock, NoteKind, NotedState, StoredBlock};
use ringd_storage::ids::RaftIndex;

use super::selection::BlockTest;
use crate::cluster::membership::{Member, Membership};

/// Number of decoded blocks that a reader keeps. Previous values are usually in the blocks that a search reads next.
const CACHED_BLOCKS_MAX: usize = 16;
/// Only the last two decoded blocks are kept beyond this number of notes.
const CACHED_NOTES_MAX: usize = 64 << 10;

pub(super) enum IndexBlock {
    Stored(StoredBlock),
    InMemory(Arc<NoteBlock>),
}

impl IndexBlock {
    /// The states before the first entry and after the last one.
    pub(super) fn bounds(&self) -> (NotedState, NotedState) {
        match self {
            Self::Stored(block) => block.bounds(),
            Self::InMemory(block) => (block.start, block.end),
        }
    }
}

/// The numbers of a block, and of a note in it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct NotePlace {
    pub block: usize,
    pub note: usize,
}

/// A [`ringd_storage::change_index::Note`] with the facts about its entry.
pub(super) struct DecodedNote {
    pub kind: NoteKind,
    pub number: u64,
    pub previous: u64,
    pub state: NotedState,
    /// The number of puts that the entry has executed before.
    pub earlier_puts: usize,
    key: Range<usize>,
    branches: Range<usize>,
}

#[derive(Default)]
pub(super) struct DecodedBlock {
    pub notes: Vec<DecodedNote>,
    /// The state after each entry.
    pub states: Vec<NotedState>,
    /// Has only the IDs and names.
    pub members: Rc<Membership>,
    /// The keys and branches of the notes.
    bytes: Vec<u8>,
}

impl DecodedBlock {
    fn new(block: &NoteBlock) -> Option<Self> {
        let mut members = Membership::default();
        for (id, name) in block.names.iter().cloned() {
            members.put(Member { id, name, peer_urls: Vec::new(), client_urls: Vec::new() });
        }

        let mut decoded = Self { members: Rc::new(members), ..Self::default() };
        for entry in block.entries() {
            let entry = entry.ok()?;
            let (state, branches, mut earlier_puts) = (entry.state, decoded.keep(entry.branches), 0);
            decoded.states.push(state);

            for note in entry.notes() {
                let note = note.ok()?;
                let (kind, number, previous, key) = (note.kind, note.number, note.previous, decoded.keep(note.key));
                let branches = branches.clone();
                decoded.notes.push(DecodedNote { kind, number, previous, state, earlier_puts, key, branches });
                earlier_puts += usize::from(matches!(kind, NoteKind::Put { .. }));
            }
        }
        Some(decoded)
    }

    fn keep(&mut self, bytes: &[u8]) -> Range<usize> {
        self.bytes.extend_from_slice(bytes);
        self.bytes.len() - bytes.len()..self.bytes.len()
    }

    pub(super) fn key(&self, note: &DecodedNote) -> &[u8] {
        &self.bytes[note.key.clone()]
    }

    pub(super) fn branches(&self, note: &DecodedNote) -> &[u8] {
        &self.bytes[note.branches.clone()]
    }
}

pub(super) struct BlockView {
    /// The oldest first. There may be gaps between them.
    pub all: Vec<IndexBlock>,
    files: BlockReader,
    /// The block that was used last comes first.
    cache: VecDeque<(usize, Rc<DecodedBlock>)>,
}

impl BlockView {
    pub(super) const fn new(all: Vec<IndexBlock>, directory: PathBuf) -> Self {
        Self { all, files: BlockReader::new(directory), cache: VecDeque::new() }
    }

    /// The last entry of the previous block, or zero.
    pub(super) fn last_before(&self, block: usize) -> RaftIndex {
        self.all[..block].last().map_or(RaftIndex::ZERO, |previous| previous.bounds().1.raft)
    }

    pub(super) fn follows_gap(&self, block: usize) -> bool {
        self.all[block].bounds().0.raft != self.last_before(block)
    }

    /// Returns false if the filter of the block proves that it has no selected note.
    pub(super) fn may_match(&mut self, block: usize, test: &BlockTest) -> bool {
        match &self.all[block] {
            IndexBlock::Stored(stored) => {
                self.files.filter(stored).is_none_or(|filter| test.passes(&filter, stored.has_directory_names()))
            }
            IndexBlock::InMemory(_) => true,
        }
    }

    /// `None` if the block is damaged, or was removed.
    pub(super) fn read(&mut self, block: usize) -> Option<Rc<DecodedBlock>> {
        let cached = self.cache.iter().position(|(cached, _)| *cached == block).and_then(|at| self.cache.remove(at));
        let decoded = match (cached, self.all.get(block)?) {
            (Some((_, decoded)), _) => decoded,
            (None, IndexBlock::Stored(stored)) => Rc::new(DecodedBlock::new(&self.files.notes(stored)?)?),
            (None, IndexBlock::InMemory(notes)) => Rc::new(DecodedBlock::new(notes)?),
        };

        self.cache.truncate(CACHED_BLOCKS_MAX - 1);
        while self.cache.len() > 1 && self.cached_notes() > CACHED_NOTES_MAX {
            self.cache.pop_back();
        }
        self.cache.push_front((block, Rc::clone(&decoded)));
        Some(decoded)
    }

    fn cached_notes(&self) -> usize {
        self.cache.iter().map(|(_, block)| block.notes.len()).sum()
    }
}
