//! Reads the values to which items refer by location ([`crate::payload::detached`]), and decides which of them are damaged.

use std::collections::BTreeMap;
use std::io;

use rustix::io::Errno;

use super::SnapshotFault;
use crate::io::medium::{StoredFile, read_vec};
use crate::payload::detached::{Locations, ValueLocation, ValueRecord, is_detached, push_locations, split, values_in};

/// How many bytes of long values are read at once.
const WINDOW_BYTES: u64 = 256 << 10;

/// The class of an item that has locations in place of values. `None` for all other items.
pub(super) fn detached_class(key: &[u8], item: &[u8]) -> Option<u8> {
    key.first().copied().filter(|&class| values_in(class) > 0 && is_detached(item))
}

/// Whether a read has failed because of the bytes on the disk, and not because of the state of the process or the machine.
/// Drivers and file systems have several codes for bad sectors and wrong checksums.
#[must_use]
pub fn is_bad_sector(error: &io::Error) -> bool {
    matches!(
        Errno::from_io_error(error),
        Some(Errno::IO | Errno::NODATA | Errno::ILSEQ | Errno::BADMSG | Errno::UCLEAN | Errno::BADE)
    )
}

/// The reason why a value wasn't read.
#[derive(Debug)]
pub(super) struct ValueError {
    pub(super) location: ValueLocation,
    pub(super) fault: SnapshotFault,
}

impl ValueError {
    /// Whether the bytes of the value are wrong, unreadable or missing.
    fn is_damage(&self) -> bool {
        match &self.fault {
            SnapshotFault::Io(error) => is_bad_sector(error),
            fault => matches!(fault, SnapshotFault::Crc(_)),
        }
    }
}

/// What a [`ValueReader`] does with a damaged value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OnDamage {
    Fail,
    /// The item keeps the location in place of the value.
    KeepLocation,
    /// Like `KeepLocation` for a lost value, which has only zeros, and like `Fail` for all others.
    KeepLost,
}

/// Puts values into items. The items should be sorted like those in the files, because several values are read at once.
#[derive(Debug)]
pub(super) struct ValueReader<F> {
    files: BTreeMap<u32, Window<F>>,
    on_damage: OnDamage,
    /// Buffers for the values of an item.
    values: [Vec<u8>; 2],
    /// Buffer for the item with its values.
    item: Vec<u8>,
}

impl<F: StoredFile> ValueReader<F> {
    /// `files` are the files with the numbers that they have in locations.
    pub(super) fn new(files: impl IntoIterator<Item = (u32, F)>, on_damage: OnDamage) -> Self {
        let window = |file| Window { file, bytes: Vec::new(), offset: 0, unreadable_until: 0 };
        let files = files.into_iter().map(|(number, file)| (number, window(file))).collect();
        Self { files, on_damage, values: Default::default(), item: Vec::new() }
    }

    /// Returns the item with its values in place of their locations.
    pub(super) fn fill<'a>(&'a mut self, key: &[u8], item: &'a [u8]) -> Result<&'a [u8], ValueError> {
        let Some(class) = detached_class(key, item) else { return Ok(item) };
        let malformed = |location| ValueError { location, fault: SnapshotFault::Layout("item with a long value") };
        let (locations, record) = split(class, item).ok_or_else(|| malformed(ValueLocation::default()))?;
        let first = locations.into_iter().flatten().next().unwrap_or_default();
        let mut record = ValueRecord::decode(class, record).ok_or_else(|| malformed(first))?;

        let mut damaged = Locations::default();
        for (position, value) in self.values.iter_mut().enumerate() {
            let Some(location) = locations[position] else { continue };
            let closed = || ValueError { location, fault: io::Error::from(io::ErrorKind::NotFound).into() };
            let Err(error) = self.files.get_mut(&location.file).ok_or_else(closed)?.read(location, value) else {
                record.set_value(position, value);
                continue;
            };
            let is_kept = match self.on_damage {
                OnDamage::Fail => false,
                OnDamage::KeepLocation => true,
                OnDamage::KeepLost => is_lost(location, value),
            };
            if !(is_kept && error.is_damage()) {
                return Err(error);
            }
            damaged[position] = Some(location);
        }

        self.item.clear();
        if damaged.iter().any(Option::is_some) {
            push_locations(class, &damaged, &mut self.item);
        }
        record.encode_into(&mut self.item);
        Ok(&self.item)
    }
}

/// Whether the bytes at a location are the zeros that a writer has put in place of a damaged value.
fn is_lost(location: ValueLocation, bytes: &[u8]) -> bool {
    bytes.len() == location.length as usize && bytes.iter().all(|&byte| byte == 0)
}

/// A file, and the part of it that was read in advance.
#[derive(Debug)]
struct Window<F> {
    file: F,
    bytes: Vec<u8>,
    offset: u64,
    /// The end of the last part that has a bad sector. Values before it are read one by one, because a disk can take seconds
    /// for each read that fails.
    unreadable_until: u64,
}

impl<F: StoredFile> Window<F> {
    /// Replaces `value` by the bytes at a location, as far as they can be read, and checks them.
    fn read(&mut self, location: ValueLocation, value: &mut Vec<u8>) -> Result<(), ValueError> {
        let check = |read: io::Result<()>, value: &[u8]| match read {
            Ok(()) if location.is_of(value) => Ok(()),
            Ok(()) => Err(ValueError { location, fault: SnapshotFault::Crc("value") }),
            Err(error) => Err(ValueError { location, fault: error.into() }),
        };
        value.clear();
        match check(self.read_buffered(location, value), value) {
            Err(error) if error.is_damage() => {}
            result => return result,
        }

        // The file may be deleted after a copy, so a value only counts as damaged after a second read from the disk. Without
        // the announcement, the kernel reads large folios, which fail as a whole.
        if !is_lost(location, value) {
            self.file.expect_random_reads();
            self.file.forget_cache();
        }
        value.clear();
        check(self.read_alone(location, value), value)
    }

    fn read_buffered(&mut self, location: ValueLocation, value: &mut Vec<u8>) -> io::Result<()> {
        let (offset, length) = (location.offset, u64::from(location.length));
        if offset < self.offset || offset + length > self.offset + self.bytes.len() as u64 {
            if offset < self.unreadable_until {
                return self.read_alone(location, value);
            }
            self.offset = offset;
            self.bytes.resize(WINDOW_BYTES.max(length) as usize, 0);
            let read = self.file.read_at(&mut self.bytes, offset);
            self.bytes.truncate(*read.as_ref().unwrap_or(&0));
            if read.as_ref().is_err_and(is_bad_sector) {
                // The sector may belong to another value.
                self.unreadable_until = offset + WINDOW_BYTES;
                return self.read_alone(location, value);
            }
            read?;
        }
        let rest = &self.bytes[(offset - self.offset) as usize..];
        value.extend_from_slice(&rest[..rest.len().min(length as usize)]);
        Ok(())
    }

    fn read_alone(&self, location: ValueLocation, value: &mut Vec<u8>) -> io::Result<()> {
        *value = read_vec(&self.file, location.offset, location.length as usize)?;
        Ok(())
    }
}
