//! A queue of bytes that wait to be sent.

use std::collections::VecDeque;

/// [`ByteQueue::append`] extends the last piece while it is smaller than this.
const PIECE_BYTES: usize = 64 << 10;

/// A queue of bytes. It consists of pieces, so that at most the last piece is moved when the queue grows, and memory is
/// freed while the queue is emptied.
#[derive(Debug, Default)]
pub struct ByteQueue {
    /// No piece is empty.
    pieces: VecDeque<Vec<u8>>,
    /// Number of bytes of the first piece that were removed.
    taken: usize,
    length: usize,
}

impl ByteQueue {
    pub const fn len(&self) -> usize {
        self.length
    }

    pub const fn is_empty(&self) -> bool {
        self.length == 0
    }

    /// Appends the bytes that `fill` appends. Returns their number.
    pub fn append(&mut self, fill: impl FnOnce(&mut Vec<u8>)) -> usize {
        let mut last = self.pieces.pop_back_if(|last| last.len() < PIECE_BYTES).unwrap_or_default();
        let before = last.len();
        fill(&mut last);
        let more = last.len() - before;
        self.length += more;
        if !last.is_empty() {
            self.pieces.push_back(last);
        }
        more
    }

    /// Appends a piece without copying it.
    pub fn push(&mut self, piece: Vec<u8>) {
        self.length += piece.len();
        if !piece.is_empty() {
            self.pieces.push_back(piece);
        }
    }

    /// Appends another queue, from which no bytes were removed.
    pub fn join(&mut self, other: Self) {
        debug_assert_eq!(other.taken, 0, "bytes were removed from the other queue");
        self.length += other.length;
        self.pieces.extend(other.pieces);
    }

    /// The next bytes, but not always all that are in the queue.
    pub fn first(&self) -> &[u8] {
        self.pieces.front().map_or(b"", |piece| &piece[self.taken..])
    }

    /// Removes `count` of the [`ByteQueue::first`] bytes.
    pub fn take(&mut self, count: usize) {
        self.taken += count;
        self.length -= count;
        if self.pieces.front().is_some_and(|piece| piece.len() == self.taken) {
            self.pieces.pop_front();
            self.taken = 0;
        }
    }
}

#[test]
fn keeps_the_order_of_bytes() {
    let (mut queue, mut expected, mut got) = (ByteQueue::default(), Vec::new(), Vec::new());
    let mut next = 0_u8;
    for round in 0..300 {
        let mut some = |count: usize| -> Vec<u8> {
            (0..count)
                .map(|_| {
                    next = next.wrapping_add(1);
                    next
                })
                .collect()
        };
        let (appended, pushed, joined) = (some(round * 7 % 3000), some(round % 3), some(round % 5));
        assert_eq!(queue.append(|out| out.extend_from_slice(&appended)), appended.len());
        queue.push(pushed.clone());
        let mut other = ByteQueue::default();
        other.push(joined.clone());
        queue.join(other);
        expected.extend([appended, pushed, joined].concat());
        let first = queue.first();
        let taken = first.len().min(round * 5 % 2000);
        got.extend_from_slice(&first[..taken]);
        queue.take(taken);
        assert_eq!(queue.len(), expected.len() - got.len());
    }
    while !queue.is_empty() {
        got.extend_from_slice(queue.first());
        queue.take(queue.first().len());
    }
    assert_eq!(got, expected);
}
