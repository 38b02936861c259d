//! Frozen states of the tree, from which snapshots and long listings are read while the tree changes.
//!
//! A frozen state consists of the old content of all slots that have changed since the state was frozen. All other slots are
//! read from the tree. While no state is frozen, a change of the tree costs one additional comparison. A frozen state contains
//! no nodes that were created later, so it needs at most the memory of the tree at that time. The memory of discarded states is
//! freed in slices.

use hashbrown::HashMap;
use hashbrown::hash_map::IntoIter;

use super::node::{TreeNode, VALUE_BYTES_PER_NODE, cost};
use crate::step::Step;

type Slots<T> = HashMap<u32, T, foldhash::fast::FixedState>;

/// A map from slots to values. Consists of many tables, so that a growing table never copies many entries at once.
pub(super) struct Tables<T>([Slots<T>; TABLES]);

const TABLES: usize = 64;

/// Old content of changed slots.
pub(super) type Saved = Tables<TreeNode>;

/// Number of saved slots freed per slice.
const DROPPED_PER_SLICE: usize = 2048;

impl<T> Tables<T> {
    fn table_mut(&mut self, id: u32) -> &mut Slots<T> {
        &mut self.0[id as usize % TABLES]
    }

    pub(super) fn get(&self, id: u32) -> Option<&T> {
        self.0[id as usize % TABLES].get(&id)
    }
}

impl<T> Default for Tables<T> {
    fn default() -> Self {
        Self(std::array::from_fn(|_| Slots::default()))
    }
}

struct FrozenState {
    number: u64,
    saved: Saved,
    /// The size of `saved`. The state is discarded when this exceeds `bytes_max`.
    bytes: u64,
    bytes_max: u64,
}

impl FrozenState {
    fn discard(self, discarded: &mut Vec<IntoIter<u32, TreeNode>>) {
        discarded.extend(self.saved.0.into_iter().filter(|slots| !slots.is_empty()).map(HashMap::into_iter));
    }
}

#[derive(Default)]
pub(super) struct FrozenStates {
    /// Frozen states, oldest first.
    frozen: Vec<FrozenState>,
    /// For slots that were filled while a state was frozen: the number of the first state that includes the new node.
    born: Tables<u64>,
    next: u64,
    /// Saved slots of discarded states, which are freed in slices.
    discarded: Vec<IntoIter<u32, TreeNode>>,
}

impl FrozenStates {
    /// Freezes the current content of all slots until [`FrozenStates::thaw`], or until the saved slots exceed `bytes_max`.
    /// Returns the number of the frozen state. Numbers increase.
    pub(super) fn freeze(&mut self, bytes_max: u64) -> u64 {
        let number = self.next;
        self.next += 1;
        self.frozen.push(FrozenState { number, saved: Saved::default(), bytes: 0, bytes_max });
        number
    }

    /// Discards a frozen state, if it still exists.
    pub(super) fn thaw(&mut self, number: u64) {
        if let Some(position) = self.frozen.iter().position(|state| state.number == number) {
            self.frozen.remove(position).discard(&mut self.discarded);
            self.clear_born_if_unused();
        }
    }

    /// Continues the numbering of a replaced tree, so that the numbers of the old tree's states stay invalid.
    pub(super) fn number_after(&mut self, old: &Self) {
        self.next = old.next;
    }

    /// The saved slots of a state, or `None` if the state was discarded.
    pub(super) fn saved(&self, number: u64) -> Option<&Saved> {
        self.frozen.iter().find(|state| state.number == number).map(|state| &state.saved)
    }

    /// Whether no state is frozen.
    #[inline]
    pub(super) const fn is_empty(&self) -> bool {
        self.frozen.is_empty()
    }

    /// Records that a free slot has received a node.
    #[inline]
    pub(super) fn filled(&mut self, id: u32) {
        if !self.frozen.is_empty() {
            self.born.table_mut(id).insert(id, self.next);
        }
    }

    /// Whether a frozen state includes the node in a slot.
    pub(super) fn includes(&self, number: u64, id: u32) -> bool {
        self.born.get(id).is_none_or(|&born| number >= born)
    }

    /// A removed node and its descendants may only be freed when no state with a number below the returned one is frozen.
    pub(super) fn readers_below(&self, id: u32) -> u64 {
        let born = self.born.get(id).copied().unwrap_or_default();
        if self.frozen.last().is_some_and(|state| state.number >= born) { self.next } else { 0 }
    }

    fn clear_born_if_unused(&mut self) {
        if self.frozen.is_empty() {
            self.born = Tables::default();
        }
    }

    /// Whether a state with a lower number is frozen.
    pub(super) fn any_before(&self, number: u64) -> bool {
        self.frozen.first().is_some_and(|state| state.number < number)
    }

    /// Whether [`FrozenStates::free_discarded`] has work to do.
    pub(super) const fn has_discarded(&self) -> bool {
        !self.discarded.is_empty()
    }

    /// Discards all states of a discarded tree, and frees a part of their memory.
    pub(super) fn free_step(&mut self) -> Step {
        let Self { frozen, discarded, .. } = self;
        frozen.drain(..).for_each(|state| state.discard(discarded));
        let step = Step::more_if(self.has_discarded());
        self.free_discarded();
        step
    }

    /// Frees a part of the memory of discarded states.
    pub(super) fn free_discarded(&mut self) {
        let Some(discarded) = self.discarded.last_mut() else { return };
        let mut budget = DROPPED_PER_SLICE;
        while budget > 0 {
            let Some((_, node)) = discarded.next() else {
                self.discarded.pop();
                return;
            };
            budget = budget.saturating_sub(1 + node.image.len() / VALUE_BYTES_PER_NODE);
        }
    }

    /// Saves the content of a slot that is about to change.
    #[cold]
    pub(super) fn save(&mut self, id: u32, node: &TreeNode) {
        let mut is_over_limit = false;
        let born = self.born.get(id).copied().unwrap_or_default();
        for state in self.frozen.iter_mut().filter(|state| state.number >= born) {
            state.saved.table_mut(id).entry(id).or_insert_with(|| {
                state.bytes += cost(&node.image);
                node.clone()
            });
            is_over_limit |= state.bytes > state.bytes_max;
        }
        if is_over_limit {
            let FrozenStates { frozen, discarded, .. } = self;
            let over_limit = frozen.extract_if(.., |state| state.bytes > state.bytes_max);
            over_limit.for_each(|state| state.discard(discarded));
            self.clear_born_if_unused();
        }
    }
}
