//! Reads the records of etcd's log with their places, and continues behind damage.

use std::path::Path;

use super::{DirError, Frame, HEAD, Position, WalFile, WalReader, WalRecord, Window, list};
use crate::etcd::wal_format::{CHECKSUM, fields};
use crate::io::damage::DamageList;
use crate::log::record::EntryKind;

/// After this number of damaged records, the rest of a file is skipped. Each of them can cost a pass over the file.
const SKIPS_PER_FILE_MAX: u32 = 200;

/// Where a record is.
#[derive(Clone, Copy, Debug)]
pub struct RecordPlace {
    /// The number of earlier files.
    pub file: usize,
    pub offset: u64,
    /// For an entry, the offset of its data.
    pub data_offset: u64,
}

/// What [`Records::read`] finds.
pub enum Found<'a> {
    Record(WalRecord<'a>, RecordPlace),
    /// Records were skipped.
    Damage,
    End,
}

pub struct Records {
    files: Vec<WalFile>,
    window: Option<Window>,
    position: Position,
    damage: DamageList,
    /// The last file with damage, and its number of damaged records.
    skips: (usize, u32),
}

impl Records {
    #[must_use]
    pub fn new(files: &[WalFile], damage: &DamageList) -> Self {
        Self {
            files: files.to_vec(),
            window: None,
            position: Position::default(),
            damage: damage.clone(),
            skips: (0, 0),
        }
    }

    #[must_use]
    pub const fn position(&self) -> Position {
        self.position
    }

    /// Lets the next read find what etcd has written since the end was reached.
    pub(crate) fn refresh(&mut self, directory: Option<&Path>) -> Result<(), DirError> {
        let newest = self.files.last().map(|file| file.seq);
        let listed = directory.map(list).transpose()?.unwrap_or_default();
        self.files.extend(listed.into_iter().filter(|file| Some(file.seq) > newest));
        self.window = None;
        Ok(())
    }

    /// Fails only if a file can't be read.
    pub fn read(&mut self) -> Result<Found<'_>, DirError> {
        let mut reader = WalReader { files: &self.files, window: self.window.take(), position: self.position };
        let is_checksum = |frame: &Result<Frame, _>| frame.as_ref().is_ok_and(|frame| frame.start.kind == CHECKSUM);
        let frame = std::iter::from_fn(|| reader.next_frame().transpose()).find(|frame| !is_checksum(frame));
        (self.window, self.position) = (reader.window, reader.position);

        let Frame { start, data_at, end } = match frame {
            None => return Ok(Found::End),
            Some(Err(DirError::Damaged { why, .. })) => return self.skip_damage(why).map(|()| Found::Damage),
            Some(frame) => frame?,
        };

        let (file, offset) = (self.position.file, data_at - start.bytes - HEAD);
        let (window, padded) =
            (self.window.as_mut().expect("a frame was read"), (data_at + start.data_bytes).next_multiple_of(HEAD));
        if end != padded && window.frame(padded, Some(start.checksum))?.is_some() {
            self.damage.add(self.files[file].path.display(), offset, "the record has a wrong padding");
            self.position.offset = padded;
        }

        let data = window.get(data_at, start.data_bytes)?;
        let Some(record) = WalRecord::decode(start.kind, data).filter(|record| fits_type(record, data)) else {
            self.damage.add(self.files[file].path.display(), offset, "the record has an unknown format");
            return Ok(Found::Damage);
        };

        let first = if let WalRecord::Entry(entry) = &record { entry.data.first() } else { None };
        let data_offset = data_at + first.and_then(|first| data.element_offset(first)).unwrap_or(0) as u64;
        Ok(Found::Record(record, RecordPlace { file, offset, data_offset }))
    }

    fn skip_damage(&mut self, why: &str) -> Result<(), DirError> {
        let Position { file, offset, checksum, .. } = self.position;
        self.skips = (file, if self.skips.0 == file { self.skips.1 + 1 } else { 1 });

        let window = self.window.as_mut().expect("the damaged file is open");
        let next = if self.skips.1 < SKIPS_PER_FILE_MAX { window.after_damage(offset, checksum)? } else { None };
        let path = self.files[file].path.display();
        if let Some((end, checksum)) = next {
            self.damage.add(path, offset, format_args!("{why}; reading continues at byte {end}"));
            (self.position.offset, self.position.checksum) = (end, checksum);
        } else {
            self.damage.add(path, offset, format_args!("{why}; the rest of the file can't be read"));
            (self.window, self.position) = (None, Position { file: file + 1, ..Position::default() });
        }
        Ok(())
    }
}

/// Whether etcd can have written the fields with this type of record. The checksum doesn't cover the type.
fn fits_type(record: &WalRecord<'_>, data: &[u8]) -> bool {
    let ([first, _, third, _], [_, _, members, payload]) = fields(data).unwrap_or_default();
    match record {
        WalRecord::Entry(entry) => entry.kind == EntryKind::Normal || !payload.is_empty(),
        WalRecord::HardState(_) => payload.is_empty() && (first > 0 || third == 0),
        WalRecord::Metadata(_) => first > 0 && third == 0 && members.is_empty(),
        WalRecord::Snapshot(_) => true,
    }
}

impl Window {
    /// The offset and the checksum with which the log continues behind the damaged frame at `at`.
    ///
    /// Each checksum continues the one before it. So the first frame that has its fields is only the start of a new chain, and its
    /// record is lost. Usually that is the damaged frame.
    fn after_damage(&mut self, mut at: u64, previous: u32) -> Result<Option<(u64, u32)>, DirError> {
        if let Some(Frame { start, data_at, end }) = self.frame(at, None)? {
            // Either the data or its checksum is wrong.
            let computed = crc32c::crc32c_append(previous, self.get(data_at, start.data_bytes)?);
            return Ok(Some((end, if self.frame(end, Some(computed))?.is_some() { computed } else { start.checksum })));
        }

        // Either the length of the frame or that of the data is wrong.
        if let (_, end, Some(start)) = self.head(at)? {
            for end in [end, at + HEAD + start.record_bytes().min(self.length).next_multiple_of(HEAD)] {
                if end < self.length && self.frame(end, Some(start.checksum))?.is_some() {
                    return Ok(Some((end, start.checksum)));
                }
            }
        }

        while let Some(found) = self.find_data(at - at % HEAD + HEAD, u64::MAX)? {
            at = found - found % HEAD;
            if let Some(frame) = self.frame(at, None)? {
                return Ok(Some((frame.end, frame.start.checksum)));
            }
        }
        Ok(None)
    }
}
