//! The fields of protobuf messages in etcd's log.
//!
//! etcd keeps the unknown fields of a client's request in the log. The reader therefore accepts everything that etcd skips,
//! including groups, which [`ringd_storage::payload::protobuf::read`] refuses.

use ringd_storage::payload::protobuf::{FieldValue, Malformed, push_sized, push_varint, take_varint};

const CUT: Malformed = Malformed("unexpected EOF");

/// The numbers and values of the fields of a message. Ends after an error.
pub(super) fn fields(mut message: &[u8]) -> impl Iterator<Item = Result<(u32, FieldValue<'_>), Malformed>> {
    std::iter::from_fn(move || (!message.is_empty()).then(|| take_field(&mut message).inspect_err(|_| message = &[])))
}

fn take_field<'a>(bytes: &mut &'a [u8]) -> Result<(u32, FieldValue<'a>), Malformed> {
    let mut open_groups = 0_usize;
    loop {
        let tag = take_varint(bytes)?.ok_or(CUT)?;
        let value = match tag & 7 {
            0 => FieldValue::Number(take_varint(bytes)?.ok_or(CUT)?),
            2 => {
                let length = usize::try_from(take_varint(bytes)?.ok_or(CUT)?).unwrap_or(usize::MAX);
                FieldValue::Bytes(bytes.split_off(..length).ok_or(CUT)?)
            }
            kind @ (1 | 5) => {
                bytes.split_off(..if kind == 1 { 8 } else { 4 }).ok_or(CUT)?;
                FieldValue::Fixed
            }
            3 => {
                open_groups += 1;
                continue;
            }
            // No known field is a group, or has the number 0.
            4 if open_groups == 1 => return Ok((0, FieldValue::Fixed)),
            4 if open_groups > 1 => {
                open_groups -= 1;
                continue;
            }
            _ => return Err(Malformed("proto: illegal wireType")),
        };
        if open_groups == 0 {
            return Ok(((tag >> 3) as u32, value));
        }
    }
}

/// The last value of each field with a number from 1 to `N`.
pub(super) struct Message<'a, const N: usize>([Option<FieldValue<'a>>; N]);

impl<'a, const N: usize> Message<'a, N> {
    pub(super) fn read(message: &'a [u8]) -> Result<Self, Malformed> {
        let mut values = [None; N];
        for field in fields(message) {
            let (number, value) = field?;
            if let Some(last) = values.get_mut((number as usize).wrapping_sub(1)) {
                *last = Some(value);
            }
        }
        Ok(Self(values))
    }

    pub(super) const fn get(&self, field: usize) -> Option<FieldValue<'a>> {
        self.0[field - 1]
    }

    pub(super) fn int(&self, field: usize) -> Result<i64, Malformed> {
        self.get(field).map_or(Ok(0), FieldValue::int)
    }

    pub(super) fn unsigned(&self, field: usize) -> Result<u64, Malformed> {
        self.int(field).map(i64::cast_unsigned)
    }

    pub(super) fn choice(&self, field: usize) -> Result<i32, Malformed> {
        self.get(field).map_or(Ok(0), FieldValue::choice)
    }

    pub(super) fn flag(&self, field: usize) -> Result<bool, Malformed> {
        self.get(field).map_or(Ok(false), FieldValue::flag)
    }

    pub(super) fn bytes(&self, field: usize) -> Result<&'a [u8], Malformed> {
        self.get(field).map_or(Ok(&[]), FieldValue::bytes)
    }
}

/// Appends a field with bytes or a message, which `fill` appends. The field may have any number.
pub(super) fn push_field(out: &mut Vec<u8>, field: u32, fill: impl FnOnce(&mut Vec<u8>)) {
    push_varint(out, u64::from(field) << 3 | 2);
    push_sized(out, 0, fill);
}
