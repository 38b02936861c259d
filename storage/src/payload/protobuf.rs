//! Protobuf's wire format. Fields are read in place, without copying or allocating. Like other libraries, the functions
//! that write fields leave out zeros and empty strings, but not empty messages.

/// The error for a malformed message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Malformed(pub &'static str);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FieldValue<'a> {
    /// An integer, `bool` or `enum`.
    Number(u64),
    /// Bytes, a string or a message.
    Bytes(&'a [u8]),
    /// A fixed value of four or eight bytes. No message that ringd reads has one.
    Fixed,
}

impl<'a> FieldValue<'a> {
    /// The value of an integer field.
    ///
    /// # Errors
    /// The field has another type. The same applies to the methods below.
    #[inline]
    pub const fn int(self) -> Result<i64, Malformed> {
        match self {
            Self::Number(number) => Ok(number.cast_signed()),
            _ => Err(Malformed("proto: wrong wireType for an integer")),
        }
    }

    /// The value of an `enum` field. As in other libraries, only its lower 32 bits count.
    #[inline]
    pub const fn choice(self) -> Result<i32, Malformed> {
        match self.int() {
            Ok(number) => Ok(number as i32),
            Err(error) => Err(error),
        }
    }

    /// The value of a `bool` field.
    #[inline]
    pub const fn flag(self) -> Result<bool, Malformed> {
        match self.int() {
            Ok(number) => Ok(number != 0),
            Err(error) => Err(error),
        }
    }

    /// The value of a field with bytes, a string or a message.
    #[inline]
    pub const fn bytes(self) -> Result<&'a [u8], Malformed> {
        match self {
            Self::Bytes(bytes) => Ok(bytes),
            _ => Err(Malformed("proto: wrong wireType for bytes")),
        }
    }
}

/// Calls `take` with the number and value of each field in order. `take` ignores fields that it doesn't know.
///
/// # Errors
/// The message is malformed, or `take` has failed.
pub fn read<'a, E: From<Malformed>>(
    mut bytes: &'a [u8],
    mut take: impl FnMut(u32, FieldValue<'a>) -> Result<(), E>,
) -> Result<(), E> {
    const CUT: Malformed = Malformed("unexpected EOF");
    while !bytes.is_empty() {
        let tag = varint(&mut bytes)?;
        let number = u32::try_from(tag >> 3).ok().filter(|&number| number > 0);
        let number = number.ok_or(Malformed("proto: illegal tag"))?;
        let value = match tag & 7 {
            0 => FieldValue::Number(varint(&mut bytes)?),
            2 => {
                let length = usize::try_from(varint(&mut bytes)?).unwrap_or(usize::MAX);
                let (field, rest) = bytes.split_at_checked(length).ok_or(CUT)?;
                bytes = rest;
                FieldValue::Bytes(field)
            }
            kind @ (1 | 5) => {
                bytes = bytes.get(if kind == 1 { 8 } else { 4 }..).ok_or(CUT)?;
                FieldValue::Fixed
            }
            _ => return Err(Malformed("proto: illegal wireType").into()),
        };
        take(number, value)?;
    }
    Ok(())
}

/// Like [`read`], for a `take` that can't fail. Returns `None` if `bytes` are not a message.
pub fn for_each_field<'a>(bytes: &'a [u8], mut take: impl FnMut(u32, FieldValue<'a>)) -> Option<()> {
    let take = |number, value| {
        take(number, value);
        Ok::<_, Malformed>(())
    };
    read(bytes, take).ok()
}

/// The value of an integer field: the last one if there are several, 0 if there is none.
///
/// # Errors
/// The message is malformed, or the field has another type.
pub fn number_in(message: &[u8], wanted: u32) -> Result<i64, Malformed> {
    let mut found = 0;
    read::<Malformed>(message, |field, value| {
        if field == wanted {
            found = value.int()?;
        }
        Ok(())
    })?;
    Ok(found)
}

#[inline(always)]
fn varint(bytes: &mut &[u8]) -> Result<u64, Malformed> {
    take_varint(bytes)?.ok_or(Malformed("unexpected EOF"))
}

/// Removes a varint from the start of `bytes`. `None` if its end is missing.
///
/// # Errors
/// The varint is longer than ten bytes.
#[inline(always)]
pub fn take_varint(bytes: &mut &[u8]) -> Result<Option<u64>, Malformed> {
    // All tags and most lengths have one or two bytes.
    let (value, rest) = match **bytes {
        [low @ ..0x80, ref rest @ ..] => (u64::from(low), rest),
        [low, high @ ..0x80, ref rest @ ..] => (u64::from(low & 0x7f) | u64::from(high) << 7, rest),
        _ => return take_long_varint(bytes),
    };
    *bytes = rest;
    Ok(Some(value))
}

#[inline]
fn take_long_varint(bytes: &mut &[u8]) -> Result<Option<u64>, Malformed> {
    let mut value = 0;
    for (at, &byte) in bytes.iter().enumerate().take(10) {
        value |= u64::from(byte & 0x7f) << (7 * at);
        if byte < 0x80 {
            *bytes = &bytes[at + 1..];
            return Ok(Some(value));
        }
    }
    if bytes.len() < 10 { Ok(None) } else { Err(Malformed("proto: integer overflow")) }
}

const VARINT_BYTES_MAX: usize = 10;
/// The maximum length of an integer field whose field number is below 16.
pub const NUMBER_FIELD_BYTES_MAX: usize = 1 + VARINT_BYTES_MAX;

/// The tag of an integer field. The field's number must be below 16, as in all functions below.
#[inline]
pub const fn number_tag(field: u8) -> u8 {
    field << 3
}

/// The tag of a field with bytes, a string or a message.
#[inline]
pub const fn bytes_tag(field: u8) -> u8 {
    field << 3 | 2
}

/// The number of bytes that a varint takes.
#[inline]
pub const fn varint_len(number: u64) -> usize {
    (70 - (number | 1).leading_zeros() as usize) / 7
}

/// Appends a varint.
#[inline]
pub fn push_varint(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

/// Writes a varint at the index `at`, and returns the index after it.
#[inline]
fn put_varint(into: &mut [u8], mut at: usize, mut number: u64) -> usize {
    while number >= 0x80 {
        into[at] = number as u8 | 0x80;
        number >>= 7;
        at += 1;
    }
    into[at] = number as u8;
    at + 1
}

/// Appends an integer field, unless it is zero.
#[inline]
pub fn push_number(out: &mut Vec<u8>, field: u8, number: u64) {
    if number != 0 {
        out.push(number_tag(field));
        push_varint(out, number);
    }
}

/// Writes an integer field at the index `at`, unless it is zero. Returns the index after the field.
#[inline]
pub fn put_number(into: &mut [u8], at: usize, field: u8, number: u64) -> usize {
    if number == 0 {
        return at;
    }
    into[at] = number_tag(field);
    put_varint(into, at + 1, number)
}

/// Appends a field with bytes or a string, unless it is empty.
#[inline]
pub fn push_bytes(out: &mut Vec<u8>, field: u8, bytes: &[u8]) {
    if !bytes.is_empty() {
        push_message(out, field, bytes);
    }
}

/// Appends a field with a message, even if it is empty.
#[inline]
pub fn push_message(out: &mut Vec<u8>, field: u8, message: &[u8]) {
    out.push(bytes_tag(field));
    push_varint(out, message.len() as u64);
    out.extend_from_slice(message);
}

/// Appends a field with a message that `fill` appends. `expected` is an estimate of the message's length. If the varint of the
/// length isn't as long as that of the estimate, the message is moved afterwards, which takes time.
pub fn push_nested(out: &mut Vec<u8>, field: u8, expected: usize, fill: impl FnOnce(&mut Vec<u8>)) {
    out.push(bytes_tag(field));
    push_sized(out, expected, fill);
}

/// Appends the length of a message and the message, like [`push_nested`], but without a tag.
pub fn push_sized(out: &mut Vec<u8>, expected: usize, fill: impl FnOnce(&mut Vec<u8>)) {
    let (at, reserved) = (out.len(), varint_len(expected as u64));
    out.resize(at + reserved, 0);
    fill(out);
    let length = out.len() - at - reserved;
    let needed = varint_len(length as u64);
    if needed != reserved {
        let end = out.len();
        out.resize(end.max(end + needed - reserved), 0);
        out.copy_within(at + reserved..end, at + needed);
        out.truncate(at + needed + length);
    }
    let mut rest = length;
    for (position, byte) in out[at..at + needed].iter_mut().enumerate() {
        *byte = (rest & 0x7f) as u8 | if position + 1 < needed { 0x80 } else { 0 };
        rest >>= 7;
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn fields(bytes: &[u8]) -> Result<Vec<(u32, FieldValue<'_>)>, Malformed> {
        let mut all = Vec::new();
        read(bytes, |number, value| {
            all.push((number, value));
            Ok::<_, Malformed>(())
        })?;
        Ok(all)
    }

    #[test]
    fn fields_are_read_in_order() {
        let all = [
            (1, FieldValue::Number(150)),
            (2, FieldValue::Bytes(b"abc")),
            (3, FieldValue::Fixed),
            (4, FieldValue::Fixed),
        ];
        let bytes = b"\x08\x96\x01\x12\x03abc\x19\0\0\0\0\0\0\0\0\x25\0\0\0\0\x82\x04\x00";
        assert_eq!(fields(bytes).unwrap(), [&all[..], &[(64, FieldValue::Bytes(b""))]].concat());
        assert_eq!(fields(b"\x08\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01").unwrap()[0].1.int(), Ok(-1));
    }

    #[test]
    fn malformed_messages_are_rejected() {
        for bytes in [
            &b"\x08"[..],
            b"\x08\x80",
            b"\x12\x05abc",
            b"\x12\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01",
            b"\x19\0\0",
            b"\x0b",
            b"\x00\x01",
            b"\x08\x80\x80\x80\x80\x80\x80\x80\x80\x80\x80\x80\x01",
        ] {
            assert!(fields(bytes).is_err(), "{bytes:x?}");
        }
        assert!(
            FieldValue::Number(1).bytes().is_err()
                && FieldValue::Fixed.int().is_err()
                && FieldValue::Bytes(b"").flag().is_err()
        );
    }

    #[test]
    fn the_length_of_nested_messages_is_correct_for_any_estimate() {
        for length in [0, 1, 127, 128, 300, 16_383, 16_384, 40_000] {
            for expected in [0, 127, 128, 20_000, 3_000_000] {
                let mut out = b"before".to_vec();
                push_nested(&mut out, 5, expected, |out| out.extend((0..length).map(|at| at as u8)));
                let mut same = b"before".to_vec();
                push_message(&mut same, 5, &(0..length).map(|at| at as u8).collect::<Vec<_>>());
                assert_eq!(out, same, "{length}, {expected}");
            }
        }
    }

    proptest! {
        #[test]
        fn varints_are_read_back(number in any::<u64>(), shift in 0..64) {
            let number = number >> shift;
            let mut out = Vec::new();
            push_varint(&mut out, number);
            prop_assert_eq!(out.len(), varint_len(number));
            prop_assert_eq!(varint(&mut &out[..]), Ok(number));
        }
    }
}
