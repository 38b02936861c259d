//! Memory for writes that bypass the page cache.

use std::ops::{Deref, DerefMut};

use super::huge_pages::{HUGE_PAGE_BYTES, HugePage};
use super::medium::UNCACHED_ALIGNMENT;

/// A smaller buffer doesn't get a huge page, so that a member with few writes doesn't pay for one.
const HUGE_BYTES_MIN: usize = 128 << 10;

/// A growing sequence of bytes whose address is a multiple of [`UNCACHED_ALIGNMENT`].
#[derive(Debug)]
pub struct PageBuffer(Memory);

#[derive(Debug)]
enum Memory {
    /// `bytes` begins with padding. Only [`PageBuffer::grow`] moves it.
    Heap {
        bytes: Vec<u8>,
        padding: usize,
    },
    Huge {
        page: HugePage,
        length: usize,
    },
}

impl Default for PageBuffer {
    fn default() -> Self {
        Self(Memory::Heap { bytes: Vec::new(), padding: 0 })
    }
}

impl PageBuffer {
    #[must_use]
    pub fn with_capacity(capacity: usize) -> Self {
        let page = (HUGE_BYTES_MIN..=HUGE_PAGE_BYTES).contains(&capacity).then(HugePage::new).and_then(Result::ok);
        page.map_or_else(|| Self::on_heap(capacity), |page| Self(Memory::Huge { page, length: 0 }))
    }

    fn on_heap(capacity: usize) -> Self {
        let mut bytes = Vec::<u8>::with_capacity(UNCACHED_ALIGNMENT + capacity);
        let padding = bytes.as_ptr().addr().wrapping_neg() % UNCACHED_ALIGNMENT;
        bytes.resize(padding, 0);
        Self(Memory::Heap { bytes, padding })
    }

    #[must_use]
    pub fn zeros(length: usize) -> Self {
        let mut buffer = Self::default();
        buffer.resize(length);
        buffer
    }

    #[must_use]
    #[inline]
    pub fn capacity(&self) -> usize {
        match &self.0 {
            Memory::Heap { bytes, padding } => bytes.capacity() - padding,
            Memory::Huge { .. } => HUGE_PAGE_BYTES,
        }
    }

    #[inline]
    fn reserve(&mut self, additional: usize) {
        if self.len() + additional > self.capacity() {
            self.grow(additional, Self::with_capacity);
        }
    }

    #[cold]
    fn grow(&mut self, additional: usize, create: fn(usize) -> Self) {
        // The extra page is for the padding of a write.
        let mut larger = create((self.len() + additional + UNCACHED_ALIGNMENT).max(2 * self.len()));
        larger.extend_from_slice(self);
        *self = larger;
    }

    /// Truncates the content, or appends zeros.
    #[inline]
    pub fn resize(&mut self, length: usize) {
        self.reserve(length.saturating_sub(self.len()));
        match &mut self.0 {
            Memory::Heap { bytes, padding } => bytes.resize(*padding + length, 0),
            Memory::Huge { page, length: old } => {
                page[length.min(*old)..length].fill(0);
                *old = length;
            }
        }
    }

    #[inline]
    pub fn extend_from_slice(&mut self, added: &[u8]) {
        self.reserve(added.len());
        match &mut self.0 {
            Memory::Heap { bytes, .. } => bytes.extend_from_slice(added),
            Memory::Huge { page, length } => {
                page[*length..][..added.len()].copy_from_slice(added);
                *length += added.len();
            }
        }
    }

    /// Lets `append` add up to `bytes_max` bytes to a vector that ends with the content.
    pub fn append_with(&mut self, bytes_max: usize, append: impl FnOnce(&mut Vec<u8>)) {
        if matches!(self.0, Memory::Huge { .. }) || self.len() + bytes_max > self.capacity() {
            self.grow(bytes_max, Self::on_heap);
        }
        let Memory::Heap { bytes, .. } = &mut self.0 else { unreachable!("the content has moved to the heap") };

        let end_max = bytes.len() + bytes_max;
        append(bytes);
        assert!(bytes.len() <= end_max, "a longer vector may have lost its alignment");
    }
}

impl Deref for PageBuffer {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match &self.0 {
            Memory::Heap { bytes, padding } => &bytes[*padding..],
            Memory::Huge { page, length } => &page[..*length],
        }
    }
}

impl DerefMut for PageBuffer {
    #[inline]
    fn deref_mut(&mut self) -> &mut [u8] {
        match &mut self.0 {
            Memory::Heap { bytes, padding } => &mut bytes[*padding..],
            Memory::Huge { page, length } => &mut page[..*length],
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_buffer_keeps_its_content_and_its_alignment_while_it_grows() {
        let (mut buffer, mut expected) = (PageBuffer::default(), Vec::new());
        for round in 1..200 {
            let piece = vec![round as u8; round * 137];
            if round % 90 == 0 {
                buffer.append_with(piece.len(), |end| end.extend_from_slice(&piece));
            } else {
                buffer.extend_from_slice(&piece);
            }
            expected.extend_from_slice(&piece);

            let length = expected.len() + 50 - round % 80;
            buffer.resize(length);
            expected.resize(length, 0);

            assert!(*buffer == *expected && buffer.as_ptr().addr().is_multiple_of(UNCACHED_ALIGNMENT), "{round}");
        }
        assert!(buffer.len() > HUGE_PAGE_BYTES);
    }

    #[test]
    fn a_reused_page_shows_nothing_of_its_earlier_content() {
        for _ in 0..3 {
            let mut buffer = PageBuffer::zeros(HUGE_BYTES_MIN);
            assert!(matches!(buffer.0, Memory::Huge { .. }) && buffer.iter().all(|byte| *byte == 0));
            buffer.fill(1);
        }
    }
}
