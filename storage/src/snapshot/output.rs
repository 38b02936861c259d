//! Appends to a snapshot file without the page cache, and in such a way that a sync of the log doesn't have to wait for the whole
//! snapshot. Filling the cache would cost more processor time than all other work on the file.

use std::io;

use super::PUSH_BYTES;
use crate::io::medium::StoredFile;
use crate::io::pages::PageBuffer;

/// The size of a write.
const PART_BYTES: usize = PUSH_BYTES as usize;

/// A file that is written from its start.
pub(super) struct Output<F> {
    file: F,
    written: u64,
    /// The bytes for the next write.
    part: PageBuffer,
}

impl<F: StoredFile> Output<F> {
    pub fn new(file: F) -> Self {
        Self { file, written: 0, part: PageBuffer::default() }
    }

    /// The size of the file.
    pub const fn written(&self) -> u64 {
        self.written
    }

    pub fn append(&mut self, mut piece: &[u8]) -> io::Result<()> {
        while let Some((now, later)) = piece.split_at_checked(PART_BYTES - self.part.len()) {
            self.part.extend_from_slice(now);
            self.file.write_uncached_at(&self.part, self.written)?;
            // The file system may have used the page cache nevertheless.
            self.file.push_out(self.written, PUSH_BYTES)?;

            self.part.resize(0);
            self.written += PUSH_BYTES;
            piece = later;
        }
        self.part.extend_from_slice(piece);
        Ok(())
    }

    /// Writes the rest, whose length isn't aligned.
    pub fn finish(&mut self) -> io::Result<()> {
        let rest = std::mem::take(&mut self.part);
        self.file.write_at(&rest, self.written)?;
        self.written += rest.len() as u64;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::io::fs::FsFile;

    #[test]
    fn a_file_has_the_appended_bytes_whatever_the_pieces() {
        let bytes: Vec<u8> = (0..3 * PART_BYTES + 77).map(|at| (at % 251) as u8).collect();
        for length in [0, 1, PART_BYTES - 1, PART_BYTES, PART_BYTES + 1, bytes.len()] {
            for piece_bytes in [1000, PART_BYTES, 2 * PART_BYTES + 5] {
                let file = FsFile::new(tempfile::tempfile().unwrap());
                let mut output = Output::new(file.clone());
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
