//! A queue that consists of chunks, so that growth never moves elements.
//!
//! A `VecDeque` moves all elements when its capacity doubles. With a million log entries, this blocks the event loop for a
//! tenth of a second.
//!
//! All chunks except the first and the last are full, and none is empty.

use std::collections::VecDeque;
use std::ops::{Index, Range};

/// Elements per chunk. Allocating or freeing a chunk takes less than 0.1 ms.
const CHUNK: usize = 1 << 10;

#[derive(Debug)]
pub(crate) struct ChunkedQueue<T> {
    chunks: VecDeque<VecDeque<T>>,
    len: usize,
}

impl<T> ChunkedQueue<T> {
    pub(crate) const fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn get(&self, position: usize) -> Option<&T> {
        let first = self.chunks.front()?;
        match position.checked_sub(first.len()) {
            None => first.get(position),
            Some(behind) => self.chunks.get(1 + behind / CHUNK)?.get(behind % CHUNK),
        }
    }

    /// Iterates over a range of positions.
    ///
    /// # Panics
    /// The iterator panics at positions outside of the queue.
    pub(crate) fn range(&self, positions: Range<usize>) -> impl DoubleEndedIterator<Item = &T> {
        positions.map(|position| &self[position])
    }

    pub(crate) fn push(&mut self, value: T) {
        if self.chunks.back().is_none_or(|last| last.len() == CHUNK) {
            self.chunks.push_back(VecDeque::with_capacity(CHUNK));
        }
        self.chunks.back_mut().expect("the last chunk has room").push_back(value);
        self.len += 1;
    }

    /// Removes the newest elements until `len` are left.
    pub(crate) fn truncate(&mut self, len: usize) {
        while self.len > len {
            let last = self.chunks.back_mut().expect("the queue is not empty");
            let kept = last.len() - last.len().min(self.len - len);
            self.len -= last.len() - kept;
            last.truncate(kept);
            if kept == 0 {
                self.chunks.pop_back();
            }
        }
    }

    /// Removes up to `count` of the oldest elements, as the iterator advances.
    pub(crate) fn take_oldest(&mut self, count: usize) -> impl Iterator<Item = T> {
        (0..count).map_while(|_| {
            let first = self.chunks.front_mut()?;
            let oldest = first.pop_front();
            if first.is_empty() {
                self.chunks.pop_front();
            }
            self.len -= 1;
            oldest
        })
    }
}

impl<T> Default for ChunkedQueue<T> {
    fn default() -> Self {
        Self { chunks: VecDeque::new(), len: 0 }
    }
}

impl<T> Index<usize> for ChunkedQueue<T> {
    type Output = T;

    fn index(&self, position: usize) -> &T {
        self.get(position).expect("a position within the queue")
    }
}

impl<T> Extend<T> for ChunkedQueue<T> {
    fn extend<I: IntoIterator<Item = T>>(&mut self, values: I) {
        for value in values {
            self.push(value);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_chunked_queue_behaves_like_a_deque(steps in prop::collection::vec((0..3_u8, 0..3 * CHUNK), 1..40)) {
            let (mut queue, mut plain, mut next) = (ChunkedQueue::default(), VecDeque::new(), 0);
            for (what, count) in steps {
                match what {
                    0 => {
                        queue.extend(next..next + count);
                        plain.extend(next..next + count);
                        next += count;
                    }
                    1 => {
                        let taken = queue.take_oldest(count).collect::<Vec<_>>();
                        prop_assert_eq!(taken, plain.drain(..count.min(plain.len())).collect::<Vec<_>>());
                    }
                    _ => {
                        queue.truncate(count);
                        plain.truncate(count);
                    }
                }
                prop_assert_eq!(queue.len(), plain.len());
                prop_assert!(queue.range(0..plain.len()).eq(&plain));
                prop_assert!(queue.range(0..plain.len()).rev().eq(plain.iter().rev()));
                prop_assert_eq!(queue.get(plain.len()), None);
                let inner = queue.chunks.iter().skip(1).rev().skip(1);
                prop_assert!(inner.map(VecDeque::len).all(|len| len == CHUNK));
                prop_assert!(queue.chunks.iter().all(|chunk| !chunk.is_empty() && chunk.capacity() < 2 * CHUNK));
            }
        }
    }
}
