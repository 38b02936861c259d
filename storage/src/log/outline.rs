//! The terms and sizes of consecutive log entries, without their data. An entry takes four bytes.

use std::collections::VecDeque;

use crate::ids::{RaftIndex, Term};

#[derive(Clone, Debug, Default)]
pub struct Outline {
    /// The index of the first entry. Meaningless without entries.
    first: RaftIndex,
    /// The size of each entry's data and context.
    sizes: VecDeque<u32>,
    /// Each term with the index at which it begins.
    terms: VecDeque<(RaftIndex, Term)>,
    bytes: u64,
}

impl Outline {
    /// Adds an entry. As in raft, it replaces the entry with the same index and all entries after that.
    ///
    /// # Panics
    /// Entries are missing between the last entry and this one.
    #[inline]
    pub fn push(&mut self, index: RaftIndex, term: Term, bytes: usize) {
        if index.get() != self.end() {
            self.truncate(index);
            if self.is_empty() {
                self.first = index;
            }
            assert_eq!(index.get(), self.end(), "gap in the raft log");
        }

        if self.terms.back().is_none_or(|(_, last)| *last != term) {
            self.terms.push_back((index, term));
        }
        self.sizes.push_back(u32::try_from(bytes).expect("an entry fits into a frame"));
        self.bytes += bytes as u64;
    }

    /// Removes the entries from `from` on.
    pub fn truncate(&mut self, from: RaftIndex) {
        let kept = self.count_before(from);
        self.bytes -= self.sizes.drain(kept..).map(u64::from).sum::<u64>();
        while self.terms.pop_back_if(|(begin, _)| kept == 0 || *begin >= from).is_some() {}
    }

    /// Removes the entries up to and including `last`.
    pub fn compact(&mut self, last: RaftIndex) {
        let count = self.count_before(last.next());
        self.bytes -= self.sizes.drain(..count).map(u64::from).sum::<u64>();
        self.first = RaftIndex::new(self.first.get() + count as u64);
        while self.terms.get(1).is_some_and(|(begin, _)| *begin <= self.first) {
            self.terms.pop_front();
        }
    }

    /// The term of an entry, if the outline has the entry.
    #[inline]
    #[must_use]
    pub fn term(&self, index: RaftIndex) -> Option<Term> {
        if index < self.first || index.get() >= self.end() {
            return None;
        }
        self.terms.iter().rfind(|(begin, _)| *begin <= index).map(|(_, term)| *term)
    }

    /// The sizes of the entries up to and including `last`, oldest first.
    pub fn sizes_up_to(&self, last: RaftIndex) -> impl DoubleEndedIterator<Item = u64> {
        self.sizes.range(..self.count_before(last.next())).copied().map(u64::from)
    }

    /// The size of the data and contexts of all entries.
    pub const fn bytes(&self) -> u64 {
        self.bytes
    }

    #[inline]
    pub fn len(&self) -> usize {
        self.sizes.len()
    }

    pub fn is_empty(&self) -> bool {
        self.sizes.is_empty()
    }

    /// The index after the last entry.
    #[inline]
    fn end(&self) -> u64 {
        self.first.get() + self.sizes.len() as u64
    }

    fn count_before(&self, index: RaftIndex) -> usize {
        index.get().min(self.end()).saturating_sub(self.first.get()) as usize
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn an_outline_agrees_with_a_list_of_entries(steps in prop::collection::vec((0..4u8, 0..6u64, 1..4u64), 0..60)) {
            let (mut outline, mut list, mut base) = (Outline::default(), Vec::new(), 0);
            for (kind, distance, term) in steps {
                let count = (distance as usize).min(list.len());
                if kind == 0 {
                    list.drain(..count);
                    base += count as u64;
                    outline.compact(RaftIndex::new(base));
                } else {
                    list.truncate(list.len() - if kind == 1 { count } else { 0 });
                    list.push((Term::new(term), distance));
                    outline.push(RaftIndex::new(base + list.len() as u64), Term::new(term), distance as usize);
                }

                prop_assert_eq!(outline.bytes(), list.iter().map(|(_, bytes)| bytes).sum::<u64>());
                for index in 0..70u64 {
                    let expected = index.checked_sub(base + 1).and_then(|at| list.get(at as usize));
                    prop_assert_eq!(outline.term(RaftIndex::new(index)), expected.map(|(term, _)| *term));
                }
            }
        }
    }
}
