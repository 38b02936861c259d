//! Collects versions in a temporary file, because their values may exceed the memory.

use std::cell::RefCell;
use std::fs::File;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::io::{self, BufReader, BufWriter, Read as _, Seek as _, Write};
use std::os::unix::fs::FileExt as _;

use super::{Progress, Tables};
use crate::etcd::bolt_reader::word64;
use crate::etcd::schema::{VERSION_KEY_BYTES_MAX, VersionKey};
use crate::ids::Revision;
use crate::payload::detached::ValueLocation;
use crate::payload::key_value::KeyValueRecord;

/// The revision, the number in the revision, the flags, and the length of the message.
const HEAD_BYTES: usize = 32;
const BUFFER_BYTES: usize = 1 << 20;

/// A version of a key in etcd's form.
#[derive(Clone, Copy)]
pub struct Version<'a> {
    pub at: VersionKey,
    /// Has no key if the version only raises the revision.
    pub record: KeyValueRecord<'a>,
    /// Whether a compaction may have removed the version, together with the deletion of its key.
    pub is_unconfirmed: bool,
}

impl Version<'_> {
    /// Appends the value of the version's item.
    pub fn encode_into(&self, out: &mut Vec<u8>) {
        match self.record.key {
            [] => {}
            key if self.at.is_deletion => KeyValueRecord { key, ..KeyValueRecord::default() }.encode_into(out),
            _ => self.record.encode_into(out),
        }
    }
}

pub struct Spool(RefCell<Content>);

struct Content {
    file: BufWriter<File>,
    bytes: u64,
    count: usize,
    message: Vec<u8>,
}

impl Spool {
    /// The file must be empty.
    #[must_use]
    pub fn new(file: File) -> Self {
        let file = BufWriter::with_capacity(BUFFER_BYTES, file);
        Self(RefCell::new(Content { file, bytes: 0, count: 0, message: Vec::new() }))
    }

    /// Appends a version that is later than all others. Returns the offset of its value.
    pub fn push(&self, version: &Version<'_>) -> io::Result<u64> {
        let Content { file, bytes, count, message } = &mut *self.0.borrow_mut();
        message.clear();
        version.encode_into(message);

        let flags = u64::from(version.at.is_deletion) | u64::from(version.is_unconfirmed) << 1;
        let head = [version.at.revision.get(), version.at.sub, flags, message.len() as u64];
        file.write_all(head.map(u64::to_le_bytes).as_flattened())?;
        file.write_all(message)?;

        let value = KeyValueRecord::decode(message).and_then(|record| message.element_offset(record.value.first()?));
        let offset = *bytes + (HEAD_BYTES + value.unwrap_or(0)) as u64;
        *bytes += (HEAD_BYTES + message.len()) as u64;
        *count += 1;
        Ok(offset)
    }

    pub fn read_value(&self, location: ValueLocation) -> io::Result<Vec<u8>> {
        let (file, mut value) = (&mut self.0.borrow_mut().file, vec![0; location.length as usize]);
        file.flush()?;
        file.get_ref().read_exact_at(&mut value, location.offset).map(|()| value)
    }

    /// Passes each version to `visit`, with the number of earlier ones.
    pub fn for_each(
        &self,
        (step, progress): (&'static str, Progress<'_>),
        mut visit: impl FnMut(usize, Version<'_>) -> io::Result<()>,
    ) -> io::Result<()> {
        let Content { file, count, message, .. } = &mut *self.0.borrow_mut();
        file.rewind()?;

        // The loop leaves the file at its end.
        let (mut reader, mut head) = (BufReader::with_capacity(BUFFER_BYTES, file.get_ref()), [0; HEAD_BYTES]);
        for number in 0..*count {
            progress(step, number as u64, *count as u64);
            reader.read_exact(&mut head)?;
            let [revision, sub, flags, length] = [0, 8, 16, 24].map(|at| word64(&head, at));
            message.resize(length as usize, 0);
            reader.read_exact(message)?;

            let at = VersionKey { revision: Revision::new(revision), sub, is_deletion: flags & 1 != 0 };
            let record = KeyValueRecord::decode(message).ok_or(io::ErrorKind::InvalidData)?;
            visit(number, Version { at, record, is_unconfirmed: flags & 2 != 0 })?;
        }
        Ok(())
    }

    /// Writes a database with the tables, and the versions whose numbers are selected in `is_kept`.
    pub fn write(
        &self,
        tables: &Tables,
        is_kept: &[bool],
        progress: Progress<'_>,
        to: &mut dyn Write,
    ) -> io::Result<()> {
        let mut message = Vec::new();
        tables.write(to, |buckets| {
            let step = if buckets.is_measuring { "measuring the snapshot" } else { "writing the snapshot" };
            self.for_each((step, progress), |number, version| {
                if !is_kept[number] {
                    return Ok(());
                }

                message.clear();
                version.encode_into(&mut message);
                buckets.put(version.at.encode(&mut [0; VERSION_KEY_BYTES_MAX]), &message)
            })
        })
    }

    /// For each version, whether it is the last one of its key up to `revision`.
    pub fn newest_until(&self, revision: Revision, progress: Progress<'_>) -> io::Result<Vec<bool>> {
        // Hashes of 96 bits stand for the keys, which may exceed the memory.
        let (count, hasher) = (self.0.borrow().count, BuildHasherDefault::<DefaultHasher>::new());
        let mut versions = Vec::with_capacity(count);
        self.for_each(("finding the newest versions", progress), |number, version| {
            let [high, low] = [false, true].map(|half| hasher.hash_one((half, version.record.key)));
            let number = u32::try_from(number).map_err(io::Error::other)?;
            versions.extend((version.at.revision <= revision).then_some((high, low as u32, number)));
            Ok(())
        })?;
        versions.sort_unstable();

        let mut is_newest = vec![false; count];
        for of_key in versions.chunk_by(|one, other| (one.0, one.1) == (other.0, other.1)) {
            is_newest[of_key[of_key.len() - 1].2 as usize] = true;
        }
        Ok(is_newest)
    }
}
