//! Memory for writes that bypass the page cache.

use std::ops::{Deref, DerefMut};

use super::medium::UNCACHED_ALIGNMENT;

/// A growing sequence of bytes whose address is a multiple of [`UNCACHED_ALIGNMENT`].
#[derive(Debug, Default)]
pub struct PageBuffer {
    /// Begins with padding. Only [`Self::reserve`] moves it.
    bytes: Vec<u8>,
    padding: usize,
}

impl PageBuffer {
    #[must_use]
    pub fn with_capacity(capacity: usize) -> Self {
        let mut bytes = Vec::<u8>::with_capacity(UNCACHED_ALIGNMENT + capacity);
        let padding = bytes.as_ptr().addr().wrapping_neg() % UNCACHED_ALIGNMENT;
        bytes.resize(padding, 0);
        Self { bytes, padding }
    }

    #[must_use]
    pub fn zeros(length: usize) -> Self {
        let mut buffer = Self::default();
        buffer.resize(length);
        buffer
    }

    #[must_use]
    pub fn capacity(&self) -> usize {
        self.bytes.capacity() - self.padding
    }

    #[inline]
    fn reserve(&mut self, additional: usize) {
        if self.len() + additional > self.capacity() {
            self.grow(additional);
        }
    }

    #[cold]
    fn grow(&mut self, additional: usize) {
        // The extra page is for the padding of a write.
        let mut larger = Self::with_capacity((self.len() + additional + UNCACHED_ALIGNMENT).max(2 * self.len()));
        larger.bytes.extend_from_slice(self);
        *self = larger;
    }

    /// Truncates the content, or appends zeros.
    #[inline]
    pub fn resize(&mut self, length: usize) {
        self.reserve(length.saturating_sub(self.len()));
        self.bytes.resize(self.padding + length, 0);
    }

    #[inline]
    pub fn extend_from_slice(&mut self, bytes: &[u8]) {
        self.append_with(bytes.len(), |end| end.extend_from_slice(bytes));
    }

    /// Lets `append` add up to `bytes_max` bytes to a vector that ends with the content.
    #[inline]
    pub fn append_with(&mut self, bytes_max: usize, append: impl FnOnce(&mut Vec<u8>)) {
        self.reserve(bytes_max);
        let end_max = self.bytes.len() + bytes_max;
        append(&mut self.bytes);
        assert!(self.bytes.len() <= end_max, "a longer vector may have lost its alignment");
    }
}

impl Deref for PageBuffer {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        &self.bytes[self.padding..]
    }
}

impl DerefMut for PageBuffer {
    #[inline]
    fn deref_mut(&mut self) -> &mut [u8] {
        &mut self.bytes[self.padding..]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_buffer_keeps_its_content_and_its_alignment_while_it_grows() {
        let (mut buffer, mut expected) = (PageBuffer::default(), Vec::new());
        for round in 1..200 {
            let piece = vec![round as u8; round * 37];
            buffer.extend_from_slice(&piece);
            expected.extend_from_slice(&piece);

            let length = expected.len() + 50 - round % 80;
            buffer.resize(length);
            expected.resize(length, 0);

            assert!(*buffer == *expected && buffer.as_ptr().addr().is_multiple_of(UNCACHED_ALIGNMENT), "{round}");
        }
    }
}
