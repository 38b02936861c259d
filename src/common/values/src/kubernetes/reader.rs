//! Converts the messages of one object to JSON, within limits for memory and the stack.

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::{Map, Number, Value};

use super::table::{Field, Form, Message, Shape, TABLE, Type};
use super::wire::{self, Data};
use super::{Part, forms};
use crate::{json, plain};

/// The most fields and items of an object. Two stored bytes can take a hundred bytes of memory.
const NODES_MAX: usize = 200_000;
/// The deepest nesting of messages. Schemas of custom resources are recursive.
const DEPTH_MAX: usize = 64;

/// Each method returns `None` if the object is damaged or exceeds a limit.
#[derive(Default)]
pub(super) struct Reader {
    nodes: usize,
}

impl Reader {
    pub fn json(&mut self, bytes: &[u8]) -> Option<Value> {
        let text = str::from_utf8(bytes).ok()?;
        self.count(json::tokens(text).filter(|token| matches!(*token, "," | "[" | "{")).count())?;
        serde_json::from_str(text).ok()
    }

    pub fn fields(
        &mut self,
        message: &Message,
        mut rest: &[u8],
        part: Part,
        depth: usize,
    ) -> Option<Map<String, Value>> {
        let mut object = Map::new();
        let mut singles = Vec::new();
        while !rest.is_empty() {
            let (number, data) = wire::take_field(&mut rest)?;
            let field = message.fields.iter().find(|field| field.number == number);
            if part == Part::Metadata && field.is_none_or(|field| field.name != "metadata") {
                continue;
            }

            let Some(field) = field else {
                add_unknown(&mut object, number.to_string(), self.unknown(data, depth)?);
                continue;
            };
            match (field.shape, data) {
                // Kubernetes never repeats such a field, so this is another one with a damaged number.
                (Shape::Single, _) if singles.contains(&number) => return None,
                (Shape::Single, _) => {
                    singles.push(number);
                    self.add_single(&mut object, field, data, depth)?;
                }
                (Shape::List, _) => {
                    let list = object.entry(field.name).or_insert_with(|| Value::Array(Vec::new()));
                    list.as_array_mut()?.push(self.value(field.item, data, depth)?);
                }
                (Shape::Map, Data::Bytes(entry)) => {
                    let [name, value] = wire::numbered(entry)?;
                    let value = self.value(field.item, Data::Bytes(value.unwrap_or_default()), depth)?;
                    let map = object.entry(field.name).or_insert_with(|| Map::new().into());
                    map.as_object_mut()?.insert(str::from_utf8(name?).ok()?.to_owned(), value);
                }
                (Shape::Map, _) => return None,
            }
        }
        Some(object)
    }

    fn add_single(
        &mut self,
        object: &mut Map<String, Value>,
        field: &Field,
        data: Data<'_>,
        depth: usize,
    ) -> Option<()> {
        match self.value(field.item, data, depth)? {
            value if value.is_null() || (field.omits_zero && is_zero(&value)) => self.nodes -= 1,
            Value::Object(inline) if field.name.is_empty() => {
                // Both messages can have an unknown field with the same number.
                let qualify = |name: String| if is_unknown(&name) { format!("{}.{name}", field.number) } else { name };
                object.extend(inline.into_iter().map(|(name, value)| (qualify(name), value)));
            }
            value => drop(object.insert(field.name.to_owned(), value)),
        }
        Some(())
    }

    fn value(&mut self, item: Type, data: Data<'_>, depth: usize) -> Option<Value> {
        self.count(1)?;
        Some(match (item, data) {
            // Go permits any bytes in strings, such as the last output of a container, and replaces them in JSON too.
            (Type::String, Data::Bytes(bytes)) => String::from_utf8_lossy(bytes).into(),
            (Type::Bytes, Data::Bytes(bytes)) => BASE64.encode(bytes).into(),
            (Type::Bool, Data::Varint(number @ 0..=1)) => (number == 1).into(),
            (Type::Int, Data::Varint(number)) => number.cast_signed().into(),
            (Type::Double, Data::Fixed64(bits)) => f64::from_bits(bits).to_string().parse::<Number>().ok()?.into(),
            (Type::Message(index), Data::Bytes(bytes)) if depth < DEPTH_MAX => {
                self.message(&TABLE.messages[index], bytes, depth + 1)?
            }
            _ => return None,
        })
    }

    fn message(&mut self, message: &Message, bytes: &[u8], depth: usize) -> Option<Value> {
        if message.form != Form::Json {
            return forms::convert(message.form, self.fields(message, bytes, Part::Whole, depth)?);
        }

        match wire::numbered(bytes)? {
            [None | Some([])] => Some(Value::Null),
            // A `RawExtension` may also contain other encodings.
            [Some(raw)] => Some(self.json(raw).unwrap_or_else(|| BASE64.encode(raw).into())),
        }
    }

    /// Guesses the type of a field that the table lacks.
    fn unknown(&mut self, data: Data<'_>, depth: usize) -> Option<Value> {
        self.count(1)?;
        let bytes = match data {
            Data::Varint(number) => return Some(number.cast_signed().into()),
            Data::Fixed64(bits) => return Some(bits.into()),
            Data::Fixed32(bits) => return Some(bits.into()),
            Data::Bytes(bytes) => bytes,
        };

        // The tags of the first fields of a message are control characters.
        let text = plain::text(bytes);
        if text.is_none_or(|text| text.starts_with(char::is_control)) && depth < DEPTH_MAX {
            let message = Message { form: Form::Object, fields: Vec::new() };
            if let Some(fields) = self.fields(&message, bytes, Part::Whole, depth + 1) {
                return Some(fields.into());
            }
        }
        Some(text.map_or_else(|| BASE64.encode(bytes), str::to_owned).into())
    }

    fn count(&mut self, nodes: usize) -> Option<()> {
        self.nodes += nodes;
        (self.nodes <= NODES_MAX).then_some(())
    }
}

/// Whether a field of a message is named by its number.
pub(super) fn is_unknown(name: &str) -> bool {
    name.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.') && name != "."
}

/// An unknown field becomes a list when it appears again.
fn add_unknown(object: &mut Map<String, Value>, name: String, value: Value) {
    match object.entry(name).or_insert(Value::Null) {
        absent @ Value::Null => *absent = value,
        Value::Array(items) => items.push(value),
        first => *first = vec![first.take(), value].into(),
    }
}

fn is_zero(value: &Value) -> bool {
    match value {
        Value::Object(fields) => fields.is_empty(),
        Value::String(text) => text.is_empty(),
        Value::Bool(is_set) => !is_set,
        other => other.as_i64() == Some(0),
    }
}
