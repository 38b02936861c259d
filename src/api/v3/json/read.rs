//! Converts JSON to the bytes of a protobuf message, without an intermediate representation.
//!
//! Accepts what etcd's gateway accepts: numbers as text, whole numbers such as `60.0`, field names in camel case, and `null`
//! for a missing value. Unknown fields and unknown names of enum values are ignored. JSON can be nested up to 127 levels, the
//! limit of `serde_json`.

use std::fmt;
use std::str::FromStr;

use base64::Engine as _;
use base64::alphabet::{STANDARD, URL_SAFE};
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use serde::de::{DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Unexpected, Visitor};

use super::number::{whole_number, with_plain_numbers};
use crate::api::v3::proto::{push_sized, push_varint};
use crate::api::v3::rpc::schema::{FieldKind, FieldSchema, MessageSchema};

/// Like etcd's gateway, ignores the unused bits of the last character, and accepts missing padding.
const BASE64_OPTIONS: GeneralPurposeConfig = GeneralPurposeConfig::new()
    .with_decode_allow_trailing_bits(true)
    .with_decode_padding_mode(DecodePaddingMode::Indifferent);
/// The accepted alphabets of base64, the most common one first.
const BASE64: [GeneralPurpose; 2] =
    [GeneralPurpose::new(&STANDARD, BASE64_OPTIONS), GeneralPurpose::new(&URL_SAFE, BASE64_OPTIONS)];

/// Appends the message at the start of `json` to `out`. Returns the length of its JSON text, or `None` if `json` has only white
/// space.
///
/// # Errors
/// The JSON text is invalid or doesn't match the message. `out` can contain a part of the message.
pub fn read(message: &'static MessageSchema, json: &[u8], out: &mut Vec<u8>) -> Result<Option<usize>, String> {
    let blank = json.iter().take_while(|byte| matches!(byte, b' ' | b'\t' | b'\r' | b'\n')).count();
    if blank == json.len() {
        return Ok(None);
    }
    // Only `into_iter` reports how long a value is, but it doesn't accept a `DeserializeSeed`. So the value is parsed twice.
    let mut values = serde_json::Deserializer::from_slice(json).into_iter::<IgnoredAny>();
    match values.next() {
        Some(Ok(IgnoredAny)) => {}
        Some(Err(error)) => return Err(error.to_string()),
        None => return Ok(None),
    }
    let (length, start) = (values.byte_offset(), out.len());

    let mut convert = |json: &[u8]| {
        out.truncate(start);
        MessageSeed { message, out }.deserialize(&mut serde_json::Deserializer::from_slice(json))
    };
    // Few clients write whole numbers with a fraction or an exponent, so the text is only searched for them after an error.
    let json = &json[..length];
    convert(json).or_else(|_| convert(&with_plain_numbers(json))).map_err(|error| error.to_string())?;
    Ok(Some(length))
}

/// Parses a number in a JSON string.
fn integer<T: FromStr + TryFrom<i128>>(text: &str) -> Option<T> {
    text.parse().ok().or_else(|| whole_number(text)?.try_into().ok())
}

fn push_tag(out: &mut Vec<u8>, field: &FieldSchema, wire_type: u32) {
    push_varint(out, (field.number << 3 | wire_type).into());
}

/// Appends the fields of a message to `out`.
struct MessageSeed<'o> {
    message: &'static MessageSchema,
    out: &'o mut Vec<u8>,
}

impl<'de> DeserializeSeed<'de> for MessageSeed<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<(), D::Error> {
        from.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for MessageSeed<'_> {
    type Value = ();

    fn expecting(&self, text: &mut fmt::Formatter<'_>) -> fmt::Result {
        text.write_str("an object")
    }

    fn visit_unit<E: Error>(self) -> Result<(), E> {
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<(), A::Error> {
        while let Some(field) = members.next_key_seed(NameSeed(self.message))? {
            match field {
                Some(field) => members.next_value_seed(ValueSeed { field, is_item: false, out: self.out })?,
                None => drop(members.next_value::<IgnoredAny>()?),
            }
        }
        Ok(())
    }
}

/// Finds the field of a message by its name.
struct NameSeed(&'static MessageSchema);

impl<'de> DeserializeSeed<'de> for NameSeed {
    type Value = Option<&'static FieldSchema>;

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<Self::Value, D::Error> {
        from.deserialize_str(self)
    }
}

impl Visitor<'_> for NameSeed {
    type Value = Option<&'static FieldSchema>;

    fn expecting(&self, text: &mut fmt::Formatter<'_>) -> fmt::Result {
        text.write_str("a name")
    }

    fn visit_str<E: Error>(self, name: &str) -> Result<Self::Value, E> {
        Ok(self.0.named(name))
    }
}

/// Appends a field to `out`: its only value, or all items of its list.
struct ValueSeed<'o> {
    field: &'static FieldSchema,
    /// The value is an item of the field's list.
    is_item: bool,
    out: &'o mut Vec<u8>,
}

impl ValueSeed<'_> {
    const fn is_list(&self) -> bool {
        self.field.is_list && !self.is_item
    }

    fn push_number<E: Error>(self, number: u64) -> Result<(), E> {
        push_tag(self.out, self.field, 0);
        push_varint(self.out, number);
        Ok(())
    }
}

impl<'de> DeserializeSeed<'de> for ValueSeed<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<(), D::Error> {
        from.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for ValueSeed<'_> {
    type Value = ();

    fn expecting(&self, text: &mut fmt::Formatter<'_>) -> fmt::Result {
        let expected = match self.field.kind {
            _ if self.is_list() => "a list",
            FieldKind::Bytes => "base64",
            FieldKind::String => "text",
            FieldKind::Int64 => "a 64-bit integer",
            FieldKind::Uint64 => "a non-negative 64-bit integer",
            FieldKind::Uint32 => "a non-negative 32-bit integer",
            FieldKind::Bool => "true or false",
            FieldKind::Enum(names) => return write!(text, "one of {} for `{}`", names.join(", "), self.field.name),
            FieldKind::Message(_) => "an object",
        };
        write!(text, "{expected} for `{}`", self.field.name)
    }

    fn visit_unit<E: Error>(self) -> Result<(), E> {
        if self.is_item { Err(E::invalid_type(Unexpected::Unit, &self)) } else { Ok(()) }
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<(), E> {
        match self.field.kind {
            FieldKind::Bool if !self.is_list() => self.push_number(value.into()),
            _ => Err(E::invalid_type(Unexpected::Bool(value), &self)),
        }
    }

    fn visit_i64<E: Error>(self, value: i64) -> Result<(), E> {
        let is_valid = match self.field.kind {
            _ if self.is_list() => false,
            FieldKind::Int64 => true,
            FieldKind::Enum(_) => i32::try_from(value).is_ok(),
            _ => false,
        };
        if is_valid {
            self.push_number(value.cast_unsigned())
        } else {
            Err(E::invalid_type(Unexpected::Signed(value), &self))
        }
    }

    fn visit_u64<E: Error>(self, value: u64) -> Result<(), E> {
        let max = match self.field.kind {
            _ if self.is_list() => None,
            FieldKind::Int64 => Some(i64::MAX.cast_unsigned()),
            FieldKind::Uint64 => Some(u64::MAX),
            FieldKind::Uint32 => Some(u32::MAX.into()),
            FieldKind::Enum(_) => Some(i32::MAX.cast_unsigned().into()),
            _ => None,
        };
        if max.is_some_and(|max| value <= max) {
            self.push_number(value)
        } else {
            Err(E::invalid_type(Unexpected::Unsigned(value), &self))
        }
    }

    fn visit_str<E: Error>(self, value: &str) -> Result<(), E> {
        let number = match self.field.kind {
            _ if self.is_list() => return Err(E::invalid_type(Unexpected::Str(value), &self)),
            FieldKind::Bytes => {
                push_tag(self.out, self.field, 2);
                let mut is_valid = false;
                push_sized(self.out, value.len() / 4 * 3, |out| {
                    let begin = out.len();
                    let mut decode = |text: &str| {
                        BASE64.iter().any(|base64| {
                            out.truncate(begin);
                            base64.decode_vec(text, out).is_ok()
                        })
                    };
                    // Line breaks are allowed everywhere.
                    is_valid = if memchr::memchr2(b'\r', b'\n', value.as_bytes()).is_some() {
                        decode(&value.replace(['\r', '\n'], ""))
                    } else {
                        decode(value)
                    }
                });
                // The error doesn't quote the text, which can have several megabytes.
                return if is_valid { Ok(()) } else { Err(E::invalid_value(Unexpected::Other("text"), &self)) };
            }
            FieldKind::String => {
                push_tag(self.out, self.field, 2);
                push_varint(self.out, value.len() as u64);
                self.out.extend_from_slice(value.as_bytes());
                return Ok(());
            }
            FieldKind::Int64 => integer(value).map(i64::cast_unsigned),
            FieldKind::Uint64 => integer(value),
            FieldKind::Uint32 => integer::<u32>(value).map(u64::from),
            FieldKind::Enum(names) => match names.iter().position(|name| *name == value) {
                Some(number) => Some(number as u64),
                None => return Ok(()),
            },
            FieldKind::Bool | FieldKind::Message(_) => return Err(E::invalid_type(Unexpected::Str(value), &self)),
        };
        match number {
            Some(number) => self.push_number(number),
            None => Err(E::invalid_value(Unexpected::Str(value), &self)),
        }
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<(), A::Error> {
        if !self.is_list() {
            return Err(A::Error::invalid_type(Unexpected::Seq, &self));
        }
        while items.next_element_seed(ValueSeed { field: self.field, is_item: true, out: self.out })?.is_some() {}
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, members: A) -> Result<(), A::Error> {
        let FieldKind::Message(message) = self.field.kind else {
            return Err(A::Error::invalid_type(Unexpected::Map, &self));
        };
        if self.is_list() {
            return Err(A::Error::invalid_type(Unexpected::Map, &self));
        }
        push_tag(self.out, self.field, 2);
        let mut result = Ok(());
        push_sized(self.out, 0, |out| result = MessageSeed { message, out }.visit_map(members));
        result
    }
}
