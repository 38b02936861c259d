//! Snapshot items whose values are in a snapshot file, and not in memory.
//!
//! Versions of v3 keys and nodes of the v2 API have one value. Events of the v2 API have two, that of the node and that of the
//! previous node. Such an item has the location of each value in place of the value:
//!
//! ```text
//! 255 u8 | one or two locations: file u32, length u32, offset u64, crc u32 | the encoded record without these values
//! ```
//!
//! A location with the length 0 means that the value is in the record. No encoded record begins with 255, so both forms can be
//! distinguished. This form only exists in memory, and its numbers have the byte order of the machine.

use std::io;

use super::item_class::ItemClass;
use super::key_value::KeyValueRecord;
use super::{EventRecord, NodeRecord};
use crate::io::medium::{StoredFile, read_vec};
use crate::payload::codec;

const MARK: u8 = u8::MAX;
/// The size of an encoded [`ValueLocation`].
pub const LOCATION_BYTES: usize = 20;
/// The bytes before an encoded record with one value.
const HEAD_BYTES: usize = 1 + LOCATION_BYTES;

/// The locations of an item's values, as far as the values are in a file.
pub type Locations = [Option<ValueLocation>; 2];

/// The number of values that items of a class can have in a file.
#[must_use]
pub const fn values_in(class: u8) -> usize {
    const VERSION: u8 = ItemClass::KeyVersion as u8;
    const NODE: u8 = ItemClass::Node as u8;
    const EVENT: u8 = ItemClass::Event as u8;
    match class {
        VERSION | NODE => 1,
        EVENT => 2,
        _ => 0,
    }
}

/// A decoded item with values.
#[derive(Clone, Debug)]
pub enum ValueRecord<'a> {
    Version(KeyValueRecord<'a>),
    Node(NodeRecord<'a>),
    Event(EventRecord<'a>),
}

impl<'a> ValueRecord<'a> {
    /// Returns `None` if the record is malformed, or if items of this class have no values.
    #[must_use]
    pub fn decode(class: u8, record: &'a [u8]) -> Option<Self> {
        if class == ItemClass::KeyVersion as u8 {
            KeyValueRecord::decode(record).map(Self::Version)
        } else if class == ItemClass::Node as u8 {
            codec::decode(record).ok().map(Self::Node)
        } else if class == ItemClass::Event as u8 {
            codec::decode(record).ok().map(Self::Event)
        } else {
            None
        }
    }

    pub fn encode_into(&self, out: &mut Vec<u8>) {
        match self {
            Self::Version(record) => record.encode_into(out),
            Self::Node(record) => codec::encode_into(record, out),
            Self::Event(record) => codec::encode_into(record, out),
        }
    }

    /// The values. Missing ones are empty.
    #[must_use]
    pub fn values(&self) -> [&'a [u8]; 2] {
        match self {
            Self::Version(record) => [record.value, b""],
            Self::Node(record) => [record.value.unwrap_or_default(), b""],
            Self::Event(EventRecord { node, prev, .. }) => {
                [node.value.unwrap_or_default(), prev.as_ref().and_then(|prev| prev.value).unwrap_or_default()]
            }
        }
    }

    /// Replaces the value with this position in [`ValueRecord::values`].
    pub fn set_value(&mut self, position: usize, value: &'a [u8]) {
        match self {
            Self::Version(record) => record.value = value,
            Self::Node(record) => record.value = Some(value),
            Self::Event(record) if position == 0 => record.node.value = Some(value),
            Self::Event(record) => record.prev.iter_mut().for_each(|prev| prev.value = Some(value)),
        }
    }
}

/// Appends the mark and the locations, which precede the record of an item with values in a file.
pub fn push_locations(class: u8, locations: &Locations, out: &mut Vec<u8>) {
    out.push(MARK);
    for location in &locations[..values_in(class)] {
        push_location(location.unwrap_or_default(), out);
    }
}

/// Splits an item into the locations of its values and the encoded record. Returns `None` if the item is malformed.
#[must_use]
pub fn split(class: u8, item: &[u8]) -> Option<(Locations, &[u8])> {
    let mut locations = Locations::default();
    if !is_detached(item) {
        return Some((locations, item));
    }
    let mut rest = &item[1..];
    for location in &mut locations[..values_in(class)] {
        let (bytes, after) = rest.split_first_chunk()?;
        *location = Some(read_location(bytes)).filter(|location| location.length > 0);
        rest = after;
    }
    Some((locations, rest))
}

/// The location of a value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ValueLocation {
    /// The number that the process has given to the file. A file that is opened after the start has a higher number
    /// than all earlier ones.
    pub file: u32,
    pub length: u32,
    pub offset: u64,
    pub(crate) crc: u32,
}

impl ValueLocation {
    /// # Panics
    /// The value is longer than 4 GiB.
    #[must_use]
    pub fn new(file: u32, offset: u64, value: &[u8]) -> Self {
        let length = u32::try_from(value.len()).expect("values are far below 4 GiB");
        Self { file, length, offset, crc: crc(offset, value) }
    }

    /// Whether these bytes are the value, according to their length and checksum.
    #[must_use]
    pub fn is_of(&self, value: &[u8]) -> bool {
        value.len() == self.length as usize && crc(self.offset, value) == self.crc
    }

    /// The CRC-32 of the value, which is the same at every offset. This doesn't read the value.
    pub fn checksum(&self) -> u32 {
        self.crc ^ crc_of_offset(self.offset, self.length)
    }

    /// The location of a copy of the value at another offset. The checksum is that of the original value, even if the
    /// copy is damaged.
    #[must_use]
    pub(crate) fn moved_to(self, file: u32, offset: u64) -> Self {
        Self { file, offset, crc: self.checksum() ^ crc_of_offset(offset, self.length), ..self }
    }

    /// Reads the value from its file.
    ///
    /// # Errors
    /// [`io::ErrorKind::InvalidData`] if the bytes are damaged.
    pub fn read(&self, file: &impl StoredFile) -> io::Result<Vec<u8>> {
        let value = read_vec(file, self.offset, self.length as usize)?;
        if self.is_of(&value) { Ok(value) } else { Err(io::ErrorKind::InvalidData.into()) }
    }
}

/// The effect of the offset on the checksum of a value with this length.
fn crc_of_offset(offset: u64, length: u32) -> u32 {
    let mut hasher = crc32fast::Hasher::new_with_initial((offset as u32) ^ ((offset >> 32) as u32));
    hasher.combine(&crc32fast::Hasher::new_with_initial_len(0, length.into()));
    hasher.finalize()
}

/// The offset is a part of the checksum, so that intact bytes from another offset are detected.
fn crc(offset: u64, value: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new_with_initial((offset as u32) ^ ((offset >> 32) as u32));
    hasher.update(value);
    hasher.finalize()
}

/// Appends a version of a v3 key with the location of its value to `out`.
pub fn detach(version: &KeyValueRecord<'_>, location: ValueLocation, out: &mut Vec<u8>) {
    push_locations(ItemClass::KeyVersion as u8, &[Some(location), None], out);
    KeyValueRecord { value: b"", ..*version }.encode_into(out);
}

fn push_location(location: ValueLocation, out: &mut Vec<u8>) {
    let ValueLocation { file, length, offset, crc } = location;
    for word in [file, length] {
        out.extend_from_slice(&word.to_ne_bytes());
    }
    out.extend_from_slice(&offset.to_ne_bytes());
    out.extend_from_slice(&crc.to_ne_bytes());
}

fn read_location(bytes: &[u8; LOCATION_BYTES]) -> ValueLocation {
    let word = |at: usize| u32::from_ne_bytes(bytes[at..at + 4].try_into().expect("four bytes"));
    let offset = u64::from_ne_bytes(bytes[8..16].try_into().expect("eight bytes"));
    ValueLocation { file: word(0), length: word(4), offset, crc: word(16) }
}

/// Whether some values of an item are in a file.
#[inline]
#[must_use]
pub fn is_detached(item: &[u8]) -> bool {
    item.first() == Some(&MARK)
}

/// The encoded version of a v3 key without its value. Returns `version` itself if the value isn't in a file.
#[inline]
#[must_use]
pub fn without_location(version: &[u8]) -> &[u8] {
    if is_detached(version) { version.get(HEAD_BYTES..).unwrap_or_default() } else { version }
}

/// The location of the value of a v3 key's version, if the value is in a file.
#[must_use]
pub fn location_of(version: &[u8]) -> Option<ValueLocation> {
    if is_detached(version) { version[1..].first_chunk().map(read_location) } else { None }
}

/// Appends the encoded version of a v3 key with `value` to `out`.
///
/// # Panics
/// `version` isn't the output of [`detach`].
pub fn attach(version: &[u8], value: &[u8], out: &mut Vec<u8>) {
    let record = KeyValueRecord::decode(without_location(version)).expect("`detach` has encoded the version");
    KeyValueRecord { value, ..record }.encode_into(out);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{LeaseId, Revision};
    use crate::io::medium::Medium as _;
    use crate::io::memory::MemoryMedium;

    #[test]
    fn the_checksum_of_a_value_does_not_depend_on_its_offset() {
        for length in [0, 1, 128, 4095, 1 << 20] {
            let value: Vec<u8> = (0..length).map(|at| (at % 251) as u8).collect();
            for offset in [0, 1, 77_777, 5 << 32, u64::MAX] {
                assert_eq!(ValueLocation::new(3, offset, &value).checksum(), crc32fast::hash(&value));
            }
        }
    }

    #[test]
    fn values_return_from_their_file_unless_they_are_damaged() {
        let record = KeyValueRecord {
            key: b"k",
            create_revision: Revision::new(2),
            mod_revision: Revision::new(300),
            version: 7,
            value: b"value",
            lease: LeaseId::new(-1),
        };
        let (mut whole, mut detached, mut attached) = (Vec::new(), Vec::new(), Vec::new());
        record.encode_into(&mut whole);
        let location = ValueLocation::new(3, 2, record.value);
        detach(&record, location, &mut detached);
        assert!(is_detached(&detached) && !is_detached(&whole));
        assert_eq!((location_of(&detached), location_of(&whole)), (Some(location), None));
        let without_value = KeyValueRecord::decode(without_location(&detached)).unwrap();
        assert_eq!(without_value, KeyValueRecord { value: b"", ..record });

        let medium = MemoryMedium::new();
        let file = medium.create("a").unwrap();
        file.write_at(b"a value and more", 0).unwrap();
        let value = location.read(&file).unwrap();
        attach(&detached, &value, &mut attached);
        assert_eq!(attached, whole);
        assert_eq!(location.moved_to(4, 1 << 33), ValueLocation::new(4, 1 << 33, record.value));
        for damaged in [&b"a valuE and more"[..], b" value", b"a va"] {
            file.truncate().unwrap();
            file.write_at(damaged, 0).unwrap();
            assert_eq!(location.read(&file).unwrap_err().kind(), io::ErrorKind::InvalidData);
        }
    }
}
