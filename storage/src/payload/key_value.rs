//! A version of a v3 key, encoded as etcd's protobuf message `KeyValue`. Responses, events and snapshots contain the same
//! bytes.
//!
//! The fields are in the order of their numbers, and those that are zero or empty are omitted, as by every protobuf library.

use crate::ids::{LeaseId, Revision};
use crate::payload::protobuf::{bytes_tag, number_tag, push_bytes, push_number, take_varint};

const KEY: u8 = bytes_tag(1);
const CREATE_REVISION: u8 = number_tag(2);
const MOD_REVISION: u8 = number_tag(3);
const VERSION: u8 = number_tag(4);
const VALUE: u8 = bytes_tag(5);
const LEASE: u8 = number_tag(6);

/// The fields of a `KeyValue`. The message of a deletion has only `key` and `mod_revision`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyValueRecord<'a> {
    pub key: &'a [u8],
    /// The revision in which the key was created, or 0 for a deletion.
    pub create_revision: Revision,
    /// The revision of this version.
    pub mod_revision: Revision,
    /// The number of puts since the key was created, or 0 for a deletion.
    pub version: u64,
    pub value: &'a [u8],
    pub lease: LeaseId,
}

impl<'a> KeyValueRecord<'a> {
    /// Appends the message to `out`.
    pub fn encode_into(&self, out: &mut Vec<u8>) {
        push_bytes(out, 1, self.key);
        push_number(out, 2, self.create_revision.get());
        push_number(out, 3, self.mod_revision.get());
        push_number(out, 4, self.version);
        push_bytes(out, 5, self.value);
        push_number(out, 6, self.lease.get() as u64);
    }

    /// Decodes a message, whose fields may have any order. Returns `None` if it is malformed or has unknown fields.
    #[inline]
    #[must_use]
    pub fn decode(mut bytes: &'a [u8]) -> Option<Self> {
        let mut record = Self::default();
        while let Some((&tag, rest)) = bytes.split_first() {
            bytes = rest;
            let number = take_varint(&mut bytes).ok()??;
            match tag {
                KEY | VALUE => {
                    let (field, rest) = bytes.split_at_checked(usize::try_from(number).ok()?)?;
                    bytes = rest;
                    *(if tag == KEY { &mut record.key } else { &mut record.value }) = field;
                }
                CREATE_REVISION => record.create_revision = Revision::new(number),
                MOD_REVISION => record.mod_revision = Revision::new(number),
                VERSION => record.version = number,
                LEASE => record.lease = LeaseId::new(number as i64),
                _ => return None,
            }
        }
        Some(record)
    }
}

/// Decodes only the key of a message.
#[inline]
#[must_use]
pub fn key_of(message: &[u8]) -> Option<&[u8]> {
    match message {
        // The length of most keys takes one byte.
        [KEY, length, rest @ ..] if *length < 0x80 => rest.get(..usize::from(*length)),
        _ => KeyValueRecord::decode(message).map(|record| record.key),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_encoded_as_by_protobuf_libraries() {
        let (create_revision, mod_revision) = (Revision::new(300), Revision::new(1 << 40));
        let (version, lease) = (7, LeaseId::new(5));
        let record = KeyValueRecord { key: b"ab", create_revision, mod_revision, version, value: b"xyz", lease };
        let mut bytes = Vec::new();
        record.encode_into(&mut bytes);
        assert_eq!(bytes, b"\x0a\x02ab\x10\xac\x02\x18\x80\x80\x80\x80\x80\x20\x20\x07\x2a\x03xyz\x30\x05");
        assert_eq!((KeyValueRecord::decode(&bytes), key_of(&bytes)), (Some(record), Some(&b"ab"[..])));
        bytes.clear();
        KeyValueRecord { key: b"a", mod_revision: Revision::new(3), ..KeyValueRecord::default() }
            .encode_into(&mut bytes);
        assert_eq!(bytes, b"\x0a\x01a\x18\x03");
    }

    #[test]
    fn long_keys_and_large_numbers_are_decoded_as_encoded() {
        let long = vec![b'k'; 300];
        for (key, value, lease) in
            [(&b"a"[..], &b""[..], 0), (b"a", &long, -7), (&long, b"v", i64::MAX), (&long, b"", 1)]
        {
            let record =
                KeyValueRecord { key, value, lease: LeaseId::new(lease), version: u64::MAX, ..Default::default() };
            let mut bytes = Vec::new();
            record.encode_into(&mut bytes);
            assert_eq!((KeyValueRecord::decode(&bytes), key_of(&bytes)), (Some(record), Some(key)));
            for cut in [1, bytes.len() / 2, bytes.len() - 1] {
                assert_ne!(KeyValueRecord::decode(&bytes[..cut]), Some(record));
            }
        }
    }
}
