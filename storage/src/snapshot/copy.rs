//! Copies snapshot files that may have bad sectors.

use std::io;

use super::values::is_bad_sector;
use crate::io::medium::StoredFile;
use crate::log::format::PAGE_BYTES;

/// How many bytes are copied at once.
const PART_BYTES: u64 = 1 << 20;

/// Copies a snapshot file into an empty file, and syncs the copy. The copy gets zeros in place of unreadable pages, so that its
/// checksums reveal the same damage, and everything else stays usable. This blocks.
pub fn copy_file(from: &impl StoredFile, to: &impl StoredFile) -> io::Result<()> {
    let (bytes, mut part) = (from.len_bytes()?, Vec::new());
    for offset in (0..bytes).step_by(PART_BYTES as usize) {
        part.resize(PART_BYTES.min(bytes - offset) as usize, 0);
        if !read(from, &mut part, offset)? {
            // Without the announcement, the kernel reads large folios, which fail as a whole.
            from.expect_random_reads();
            from.forget_cache();
            for (number, page) in (0..).zip(part.chunks_mut(PAGE_BYTES as usize)) {
                if !read(from, page, offset + number * PAGE_BYTES)? {
                    page.fill(0);
                }
            }
        }
        to.write_at(&part, offset)?;
    }
    to.sync_data()
}

/// Fills `buffer`. Returns false if this part of the file has a bad sector.
fn read(file: &impl StoredFile, buffer: &mut [u8], offset: u64) -> io::Result<bool> {
    match file.read_at(buffer, offset) {
        Ok(read) if read == buffer.len() => Ok(true),
        Ok(_) => Err(io::ErrorKind::UnexpectedEof.into()),
        Err(error) if is_bad_sector(&error) => Ok(false),
        Err(error) => Err(error),
    }
}
