//! Inspects and damages data directories.

use std::path::{Path, PathBuf};

use ringd_storage::log::format::parse_spare_name;

use crate::wait_until;

/// Flips one bit in the first occurrence of `value` in each snapshot file of a stopped member. `value` must be longer
/// than 20 bytes. Returns the number of changed files.
pub fn damage_value(data_dir: &Path, value: &str) -> usize {
    let files = std::fs::read_dir(data_dir.join("member/snap")).expect("a directory with snapshots");
    // A member reads no values from history files, and may remove them at any time.
    let is_history = |path: &Path| path.extension().is_some_and(|extension| extension == "history");
    let mut damaged = 0;
    for path in files.map(|file| file.expect("a file").path()).filter(|path| !is_history(path)) {
        let mut bytes = std::fs::read(&path).expect("a readable file");
        // The search for a long value would be slow.
        let Some(at) = memchr::memmem::find(&bytes, &value.as_bytes()[..value.len().min(64)]) else { continue };
        bytes[at + 20] ^= 1;
        std::fs::write(&path, bytes).expect("a writable file");
        damaged += 1;
    }
    damaged
}

/// Waits until the running member with this data directory has prepared a spare segment of its log.
pub fn wait_for_spare_segment(data_dir: &Path) {
    wait_until("a spare segment", || {
        let files = std::fs::read_dir(data_dir.join("member/wal")).expect("a running member has a log");
        files.flatten().any(|file| parse_spare_name(&file.file_name().to_string_lossy()).is_some())
    });
}

/// The newest segment of a data directory's log.
pub fn tail_segment(data_dir: &Path) -> PathBuf {
    let mut names: Vec<PathBuf> = std::fs::read_dir(data_dir.join("member/wal"))
        .expect("a wal folder")
        .map(|entry| entry.expect("an entry").path())
        .filter(|path| path.extension().is_some_and(|extension| extension == "wal"))
        .filter(|path| !path.file_name().expect("a name").to_string_lossy().starts_with("spare"))
        .collect();
    names.sort();
    names.pop().expect("a segment")
}

/// Flips the lowest bit of a byte.
pub fn flip_bit(file: &Path, offset: u64) {
    use std::os::unix::fs::FileExt;
    let handle = std::fs::File::options().read(true).write(true).open(file).expect("open");
    let mut byte = [0];
    handle.read_exact_at(&mut byte, offset).expect("read");
    handle.write_all_at(&[byte[0] ^ 1], offset).expect("write");
    handle.sync_all().expect("sync");
}

/// The offset of the last byte that isn't zero.
pub fn last_used_byte(file: &Path) -> u64 {
    let bytes = std::fs::read(file).expect("read");
    bytes.iter().rposition(|byte| *byte != 0).expect("the file has content") as u64
}
