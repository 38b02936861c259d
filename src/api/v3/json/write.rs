//! Converts a protobuf message to JSON while it arrives.
//!
//! The JSON text doesn't depend on how the bytes are split into parts. Between two parts only the nesting is stored:
//! `bytes` values are written as they arrive, and numbers and strings when they are complete. Fields that the schema
//! lacks are left out, as in etcd's gateway.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use crate::api::json::{push_i64, push_string, push_u64};
use crate::api::v3::proto::{Malformed, take_varint};
use crate::api::v3::rpc::schema::{FieldKind, FieldSchema, MessageSchema};

const WRONG_TYPE: Malformed = Malformed("a field that doesn't match the schema or the length of its message");

/// A value whose JSON text has begun, but isn't complete.
enum OpenValue {
    Message {
        message: &'static MessageSchema,
        bytes_left: usize,
        /// The number of the list field whose `[` isn't closed. 0 means none.
        list: u32,
        is_empty: bool,
    },
    Bytes {
        bytes_left: usize,
    },
}

/// Writes one message as JSON. The innermost open value is the last one.
pub struct JsonWriter(Vec<OpenValue>);

/// The start of an encoded field.
struct FieldStart {
    /// Length of the field's start itself.
    bytes: usize,
    number: u32,
    /// 0 for a number, 2 for a value with a length.
    wire_type: u64,
    /// The number, or the length of the value that follows.
    value: u64,
}

/// Reads the start of a field. Returns `None` if `bytes` ends before it is complete.
fn field_start(bytes: &[u8]) -> Result<Option<FieldStart>, Malformed> {
    let mut rest = bytes;
    let Some(tag) = take_varint(&mut rest)? else { return Ok(None) };
    let wire_type = tag & 7;
    if wire_type != 0 && wire_type != 2 {
        return Err(WRONG_TYPE);
    }
    let Some(value) = take_varint(&mut rest)? else { return Ok(None) };
    Ok(Some(FieldStart { bytes: bytes.len() - rest.len(), number: (tag >> 3) as u32, wire_type, value }))
}

impl JsonWriter {
    /// A writer for a message with a length of `length` bytes.
    #[must_use]
    pub fn new(message: &'static MessageSchema, length: usize) -> Self {
        Self(vec![OpenValue::Message { message, bytes_left: length, list: 0, is_empty: true }])
    }

    /// Whether the whole message was written.
    pub const fn is_done(&self) -> bool {
        self.0.is_empty()
    }

    /// Writes the next part of the message, and returns how many of its bytes were used. The caller passes the unused bytes
    /// again, with those that follow. Bytes after the end of the message aren't used.
    ///
    /// # Errors
    /// The bytes aren't a message of this type.
    pub fn write_part(&mut self, bytes: &[u8], out: &mut Vec<u8>) -> Result<usize, Malformed> {
        let mut used = 0;
        while let Some(value) = self.0.last_mut() {
            match value {
                OpenValue::Bytes { bytes_left } => {
                    let available = bytes.len() - used;
                    // Base64 encodes three bytes as four letters. Only the end of a value can have fewer.
                    let now = if available < *bytes_left { available / 3 * 3 } else { *bytes_left };
                    push_base64(out, &bytes[used..used + now]);
                    used += now;
                    *bytes_left -= now;
                    if *bytes_left > 0 {
                        return Ok(used);
                    }
                    out.push(b'"');
                    self.0.pop();
                }
                OpenValue::Message { bytes_left: 0, list, is_empty, .. } => {
                    if *is_empty {
                        out.push(b'{');
                    }
                    if *list != 0 {
                        out.push(b']');
                    }
                    out.push(b'}');
                    self.0.pop();
                }
                OpenValue::Message { message, bytes_left, list, is_empty } => {
                    let Some(start) = field_start(&bytes[used..])? else { return Ok(used) };

                    let length =
                        if start.wire_type == 2 { usize::try_from(start.value).unwrap_or(usize::MAX) } else { 0 };
                    let field = message.numbered(start.number);
                    let can_be_split =
                        field.is_some_and(|field| matches!(field.kind, FieldKind::Bytes | FieldKind::Message(_)));
                    let value = &bytes[used + start.bytes..];
                    if !can_be_split && value.len() < length {
                        return Ok(used);
                    }

                    let left = bytes_left.checked_sub(start.bytes).and_then(|left| left.checked_sub(length));
                    *bytes_left = left.ok_or(WRONG_TYPE)?;
                    used += start.bytes;
                    let Some(field) = field else {
                        used += length;
                        continue;
                    };
                    push_name(out, field, list, is_empty);

                    match (field.kind, start.wire_type) {
                        (FieldKind::Message(message), 2) => {
                            self.0.push(OpenValue::Message { message, bytes_left: length, list: 0, is_empty: true });
                        }
                        (FieldKind::Bytes, 2) => {
                            out.push(b'"');
                            self.0.push(OpenValue::Bytes { bytes_left: length });
                        }
                        (FieldKind::String, 2) => {
                            push_string(out, &value[..length]);
                            used += length;
                        }
                        (kind, 0) => push_number(out, kind, start.value)?,
                        _ => return Err(WRONG_TYPE),
                    }
                }
            }
        }
        Ok(used)
    }
}

/// Appends the name of a field, or only a comma before a further item of the open list.
fn push_name(out: &mut Vec<u8>, field: &FieldSchema, list: &mut u32, is_empty: &mut bool) {
    if field.is_list && *list == field.number {
        out.push(b',');
        return;
    }
    if std::mem::take(list) != 0 {
        out.push(b']');
    }
    out.push(if std::mem::take(is_empty) { b'{' } else { b',' });
    out.push(b'"');
    out.extend_from_slice(field.name.as_bytes());
    out.extend_from_slice(b"\":");
    if field.is_list {
        out.push(b'[');
        *list = field.number;
    }
}

fn push_number(out: &mut Vec<u8>, kind: FieldKind, number: u64) -> Result<(), Malformed> {
    match kind {
        FieldKind::Bool => out.extend_from_slice(if number != 0 { b"true" } else { b"false" }),
        FieldKind::Uint32 => push_u64(out, number),
        FieldKind::Enum(names) => match usize::try_from(number).ok().and_then(|number| names.get(number)) {
            Some(name) => push_string(out, name.as_bytes()),
            None => push_i64(out, number.cast_signed()),
        },
        FieldKind::Int64 | FieldKind::Uint64 => {
            out.push(b'"');
            if let FieldKind::Int64 = kind {
                push_i64(out, number.cast_signed())
            } else {
                push_u64(out, number)
            }
            out.push(b'"');
        }
        FieldKind::Bytes | FieldKind::String | FieldKind::Message(_) => return Err(WRONG_TYPE),
    }
    Ok(())
}

fn push_base64(out: &mut Vec<u8>, bytes: &[u8]) {
    let at = out.len();
    out.resize(at + bytes.len().div_ceil(3) * 4, 0);
    STANDARD.encode_slice(bytes, &mut out[at..]).expect("the buffer has the length of the text");
}
