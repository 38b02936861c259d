//! Where the entries of an open log are.
//!
//! The log is divided into *stretches*: consecutive frames of one segment with consecutive entries. Only the beginning of each
//! stretch is kept in memory. An entry that replaces others begins a new stretch, so a read never passes a replaced entry.

use std::collections::VecDeque;

use crate::ids::{RaftIndex, SegmentSeq};

/// A frame at this distance from the beginning of a stretch begins the next one. Limits the memory of a read.
const STRETCH_BYTES: u64 = 1 << 20;

/// The first entry of a stretch, and the frame that contains it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stretch {
    pub first: RaftIndex,
    pub segment: SegmentSeq,
    pub offset: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Positions {
    /// Sorted by their first entries. A stretch ends where the next one begins.
    stretches: VecDeque<Stretch>,
    last: RaftIndex,
}

impl Positions {
    /// Records that a frame has the entries from `frame.first` to `last`.
    #[inline]
    pub fn add(&mut self, frame: Stretch, last: RaftIndex) {
        let is_near =
            |newest: &Stretch| newest.segment == frame.segment && frame.offset - newest.offset < STRETCH_BYTES;
        if frame.first != self.last.next() || !self.stretches.back().is_some_and(is_near) {
            while self.stretches.pop_back_if(|replaced| replaced.first >= frame.first).is_some() {}
            self.stretches.push_back(frame);
        }
        self.last = last;
    }

    /// Forgets the segments before `oldest`.
    pub fn retire(&mut self, oldest: SegmentSeq) {
        while self.stretches.pop_front_if(|stretch| stretch.segment < oldest).is_some() {}
    }

    /// The first entry, or the next one if there is none.
    pub fn first(&self) -> RaftIndex {
        self.stretches.front().map_or(self.last.next(), |stretch| stretch.first)
    }

    /// The stretch that contains an entry, and its last entry.
    pub fn find(&self, index: RaftIndex) -> Option<(Stretch, RaftIndex)> {
        let next = self.stretches.partition_point(|stretch| stretch.first <= index);
        let last = self.stretches.get(next).map_or(self.last, |next| RaftIndex::new(next.first.get() - 1));
        (index <= last).then_some((self.stretches[next.checked_sub(1)?], last))
    }
}
