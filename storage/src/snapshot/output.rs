//! Appends to a snapshot file in such a way that a sync of the log doesn't have to wait for the whole snapshot.

use std::io;

use super::PUSH_BYTES;
use crate::io::medium::{StoredFile, UNCACHED_ALIGNMENT};

/// Size of a write that bypasses the page cache.
const UNCACHED_BYTES: usize = 256 << 10;

/// A file that is written from its start.
pub(super) struct Output<F> {
    file: F,
    written: u64,
    /// Number of bytes that have reached the device.
    pushed: u64,
    /// The bytes for the next write that bypasses the page cache. `None` if the page cache is used.
    uncached: Option<AlignedBuffer>,
}

/// Up to [`UNCACHED_BYTES`] at an aligned address.
struct AlignedBuffer {
    /// Begins with padding, and never exceeds its first capacity.
    bytes: Vec<u8>,
    padding: usize,
}

impl AlignedBuffer {
    fn new() -> Self {
        let mut bytes = Vec::<u8>::with_capacity(UNCACHED_ALIGNMENT + UNCACHED_BYTES);
        let padding = bytes.as_ptr().addr().wrapping_neg() % UNCACHED_ALIGNMENT;
        bytes.resize(padding, 0);
        Self { bytes, padding }
    }

    fn content(&self) -> &[u8] {
        &self.bytes[self.padding..]
    }
}

impl<F: StoredFile> Output<F> {
    pub fn new(file: F, is_uncached: bool) -> Self {
        Self { file, written: 0, pushed: 0, uncached: is_uncached.then(AlignedBuffer::new) }
    }

    /// The size of the file.
    pub const fn written(&self) -> u64 {
        self.written
    }

    pub fn append(&mut self, mut piece: &[u8]) -> io::Result<()> {
        let Some(buffer) = &mut self.uncached else { return self.append_cached(piece) };
        while let Some((now, later)) = piece.split_at_checked(UNCACHED_BYTES - buffer.content().len()) {
            buffer.bytes.extend_from_slice(now);
            self.file.write_uncached_at(buffer.content(), self.written)?;
            buffer.bytes.truncate(buffer.padding);
            self.written += UNCACHED_BYTES as u64;
            self.pushed = self.written;
            piece = later;
        }
        buffer.bytes.extend_from_slice(piece);
        Ok(())
    }

    /// Writes the rest, whose length isn't aligned.
    pub fn finish(&mut self) -> io::Result<()> {
        self.uncached.take().map_or(Ok(()), |buffer| self.append_cached(buffer.content()))
    }

    fn append_cached(&mut self, piece: &[u8]) -> io::Result<()> {
        self.file.write_at(piece, self.written)?;
        self.written += piece.len() as u64;
        if self.written - self.pushed >= PUSH_BYTES {
            self.file.push_out(self.pushed, self.written - self.pushed)?;
            self.pushed = self.written;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::io::fs::FsFile;

    #[test]
    fn a_file_has_the_same_bytes_with_and_without_the_page_cache() {
        let bytes: Vec<u8> = (0..3 * UNCACHED_BYTES + 77).map(|at| (at % 251) as u8).collect();
        for length in [0, 1, UNCACHED_BYTES - 1, UNCACHED_BYTES, UNCACHED_BYTES + 1, bytes.len()] {
            for (piece_bytes, is_uncached) in [(1000, false), (1000, true), (UNCACHED_BYTES, true), (1 << 20, true)] {
                let file = FsFile::new(tempfile::tempfile().unwrap());
                let mut output = Output::new(file.clone(), is_uncached);
                bytes[..length].chunks(piece_bytes).for_each(|piece| output.append(piece).unwrap());
                output.finish().unwrap();
                let mut read = vec![0; length + 1];
                assert_eq!((file.read_at(&mut read, 0).unwrap(), output.written()), (length, length as u64));
                assert!(read[..length] == bytes[..length], "{length} bytes in pieces of {piece_bytes}");
            }
        }
    }

    #[test]
    fn a_write_that_cannot_bypass_the_page_cache_uses_the_page_cache() {
        let (file, mut read) = (FsFile::new(tempfile::tempfile().unwrap()), [1; 5]);
        file.write_uncached_at(b"odd", 1).unwrap();
        assert_eq!((file.read_at(&mut read, 0).unwrap(), &read), (4, b"\0odd\x01"));
    }
}
