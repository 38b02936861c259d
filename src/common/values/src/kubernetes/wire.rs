//! Splits a protobuf message into fields, and writes fields. Each function that reads returns `None` for damaged input.

/// The data of a field, whose meaning depends on the field's type.
#[derive(Clone, Copy)]
pub(super) enum Data<'a> {
    Varint(u64),
    Fixed64(u64),
    Fixed32(u32),
    Bytes(&'a [u8]),
}

/// Removes the first field from `rest`, and returns its number and data.
pub(super) fn take_field<'a>(rest: &mut &'a [u8]) -> Option<(u32, Data<'a>)> {
    let tag = u32::try_from(take_varint(rest)?).ok()?;
    let data = match tag & 7 {
        0 => Data::Varint(take_varint(rest)?),
        1 => Data::Fixed64(u64::from_le_bytes(rest.split_off(..8)?.try_into().ok()?)),
        2 => {
            let length = usize::try_from(take_varint(rest)?).ok()?;
            Data::Bytes(rest.split_off(..length)?)
        }
        5 => Data::Fixed32(u32::from_le_bytes(rest.split_off(..4)?.try_into().ok()?)),
        _ => return None,
    };
    (tag >> 3 != 0).then_some((tag >> 3, data))
}

fn take_varint(rest: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for shift in (0..64).step_by(7) {
        let byte = *rest.split_off_first()?;
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}

/// Reads a message that has only the fields 1 to `N`, each with bytes and at most once.
pub(super) fn numbered<const N: usize>(mut message: &[u8]) -> Option<[Option<&[u8]>; N]> {
    let mut fields = [None; N];
    while !message.is_empty() {
        let (number, Data::Bytes(bytes)) = take_field(&mut message)? else { return None };
        if fields.get_mut(number as usize - 1)?.replace(bytes).is_some() {
            return None;
        }
    }
    Some(fields)
}

pub(super) fn put_bytes(out: &mut Vec<u8>, number: u32, bytes: &[u8]) {
    put_varint(out, u64::from(number) << 3 | 2);
    put_varint(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

pub(super) fn put_number(out: &mut Vec<u8>, number: u32, value: u64) {
    put_varint(out, u64::from(number) << 3);
    put_varint(out, value);
}

fn put_varint(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number.to_le_bytes()[0] | 0x80);
        number >>= 7;
    }
    out.push(number.to_le_bytes()[0]);
}
