//! Messages of the v3 API as JSON, for tests that compare messages of any type.

use ringd_messages::v3::schema::{FieldKind, MessageSchema};
use serde_json::{Map, Value, json};

/// Bytes as text. Bytes that aren't UTF-8 appear as `\xNN`.
pub fn readable(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        text.push_str(chunk.valid());
        chunk.invalid().iter().for_each(|byte| text.push_str(&format!("\\x{byte:02x}")));
    }
    text
}

fn take_varint(bytes: &mut &[u8]) -> Option<u64> {
    let mut value = 0;
    for shift in (0..64).step_by(7) {
        let (&byte, rest) = bytes.split_first()?;
        *bytes = rest;
        value |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(value);
        }
    }
    None
}

/// The fields whose value isn't the default. `None` if the message is malformed, or has an unknown field.
pub fn decode(message: &MessageSchema, mut bytes: &[u8]) -> Option<Value> {
    let mut members = Map::new();
    while !bytes.is_empty() {
        let tag = take_varint(&mut bytes)?;
        let field = message.numbered(u32::try_from(tag >> 3).ok()?)?;
        let (value, is_default) = match tag & 7 {
            0 => {
                let value = take_varint(&mut bytes)?;
                let shown = match field.kind {
                    FieldKind::Enum(names) if value < names.len() as u64 => json!(names[value as usize]),
                    FieldKind::Bool => json!(value != 0),
                    FieldKind::Uint64 | FieldKind::Uint32 => json!(value),
                    _ => json!(value.cast_signed()),
                };
                (shown, value == 0)
            }
            2 => {
                let length = usize::try_from(take_varint(&mut bytes)?).ok()?;
                let (part, rest) = bytes.split_at_checked(length)?;
                bytes = rest;
                match field.kind {
                    FieldKind::Message(message) => (decode(message, part)?, false),
                    _ => (json!(readable(part)), part.is_empty()),
                }
            }
            _ => return None,
        };
        if field.is_list {
            let items = members.entry(field.name).or_insert_with(|| json!([]));
            items.as_array_mut()?.push(value);
        } else if !is_default {
            members.insert(field.name.to_owned(), value);
        }
    }
    Some(Value::Object(members))
}
