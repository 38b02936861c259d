//! Changes single fields of a stored object. In protobuf, all other bytes stay as they are, including fields that the table lacks.
//!
//! Each function returns `None` if the object has a form that it can't change.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::Value;

use super::table::{Field, Form, Message, Shape, TABLE, Type};
use super::wire::{self, Data};
use super::{MAGIC, Part, read, text};

/// An object in its stored form, and decoded.
#[derive(Clone)]
pub(super) struct Stored {
    pub bytes: Vec<u8>,
    pub object: Value,
}

impl Stored {
    pub fn read(bytes: &[u8]) -> Option<Self> {
        Some(Self { object: read(bytes, Part::Whole)?, bytes: bytes.to_vec() })
    }

    /// A field, or null.
    pub fn at(&self, path: &[&str]) -> &Value {
        path.iter().fold(&self.object, |value, name| &value[name])
    }

    pub fn remove(&mut self, path: &[&str]) -> Option<()> {
        self.set(path, &Value::Null)
    }

    /// Null and an empty list remove the field. In protobuf, the value can't contain times.
    pub fn set(&mut self, path: &[&str], value: &Value) -> Option<()> {
        let value = if value.as_array().is_some_and(Vec::is_empty) { &Value::Null } else { value };
        self.replace(path, value, &|field| encode(field, value))
    }

    /// Takes a field from another version of the object.
    pub fn copy(&mut self, path: &[&str], other: &Self) -> Option<()> {
        let is_same_version = self.object["apiVersion"] == other.object["apiVersion"];
        self.replace(path, other.at(path), &|field| match other.body() {
            Some(body) if is_same_version => encoded(other.message(), body, path),
            _ => encode(field, other.at(path)),
        })
    }

    fn replace(&mut self, path: &[&str], value: &Value, fields: &dyn Fn(&Field) -> Option<Vec<u8>>) -> Option<()> {
        if self.at(path) == value {
            return Some(());
        }

        let bytes = match self.bytes.strip_prefix(MAGIC) {
            Some(envelope) => {
                let mut body = Vec::new();
                wire::put_bytes(&mut body, BODY, &replace_in(self.message(), self.body()?, path, fields)?);
                [MAGIC, &splice(envelope, BODY, |_| false, &body)?].concat()
            }
            None => {
                let (name, parents) = path.split_last()?;
                let mut object = self.object.clone();
                let parent =
                    parents.iter().try_fold(&mut object, |value, name| value.get_mut(name))?.as_object_mut()?;
                match value {
                    Value::Null => parent.shift_remove(*name),
                    _ => parent.insert((*name).to_owned(), value.clone()),
                };
                format!("{object}\n").into_bytes()
            }
        };
        *self = Self::read(&bytes)?;
        Some(())
    }

    fn message(&self) -> &'static Message {
        TABLE.kind(text(&self.object["apiVersion"]), text(&self.object["kind"]))
    }

    /// The message of an object in protobuf.
    fn body(&self) -> Option<&[u8]> {
        let [_, body, _, content_type] = wire::numbered(self.bytes.strip_prefix(MAGIC)?)?;
        body.filter(|_| content_type != Some(b"application/json"))
    }
}

/// The number of the field with the object in `runtime.Unknown`.
const BODY: u32 = 2;

/// Replaces the field at `path` by the result of `fields`. The last name can also be a key in a map, which is removed.
fn replace_in(
    message: &Message,
    bytes: &[u8],
    path: &[&str],
    fields: &dyn Fn(&Field) -> Option<Vec<u8>>,
) -> Option<Vec<u8>> {
    let (name, rest) = path.split_first()?;
    let field = message.fields.iter().find(|field| field.name == *name)?;
    match (rest, field.shape, field.item) {
        ([], ..) => splice(bytes, field.number, |_| false, &fields(field)?),
        ([key], Shape::Map, _) if fields(field)?.is_empty() => {
            let is_other = |entry: &[u8]| wire::numbered(entry).is_none_or(|[name, _]| name != Some(key.as_bytes()));
            splice(bytes, field.number, is_other, &[])
        }
        (_, Shape::Single, Type::Message(index)) => {
            let inner = replace_in(&TABLE.messages[index], content(bytes, field.number)?, rest, fields)?;
            let mut new = Vec::new();
            wire::put_bytes(&mut new, field.number, &inner);
            splice(bytes, field.number, |_| false, &new)
        }
        _ => None,
    }
}

/// The fields of a message with their numbers, their data, and all their bytes.
fn split(mut rest: &[u8]) -> Option<Vec<(u32, Data<'_>, &[u8])>> {
    let mut fields = Vec::new();
    while !rest.is_empty() {
        let all = rest;
        let (number, data) = wire::take_field(&mut rest)?;
        fields.push((number, data, &all[..all.len() - rest.len()]));
    }
    Some(fields)
}

/// Removes the fields with a number, unless `keeps` wants their data, and inserts `new` in the order of the numbers.
fn splice(message: &[u8], number: u32, keeps: impl Fn(&[u8]) -> bool, new: &[u8]) -> Option<Vec<u8>> {
    let mut fields = split(message)?;
    fields.retain(|(other, data, _)| *other != number || matches!(data, Data::Bytes(bytes) if keeps(bytes)));

    let mut parts = Vec::from_iter(fields.iter().map(|(_, _, bytes)| *bytes));
    parts.insert(fields.iter().take_while(|(other, ..)| *other <= number).count(), new);
    Some(parts.concat())
}

/// The nested message with this number. It is empty if it is missing.
fn content(message: &[u8], number: u32) -> Option<&[u8]> {
    match split(message)?.into_iter().find(|(other, ..)| *other == number) {
        Some((_, Data::Bytes(bytes), _)) => Some(bytes),
        Some(_) => None,
        None => Some(&[]),
    }
}

/// All bytes of the field at `path`.
fn encoded(message: &Message, bytes: &[u8], path: &[&str]) -> Option<Vec<u8>> {
    let (name, rest) = path.split_first()?;
    let field = message.fields.iter().find(|field| field.name == *name)?;
    if rest.is_empty() {
        let own = split(bytes)?.into_iter().filter(|(number, ..)| *number == field.number);
        return Some(own.flat_map(|(_, _, bytes)| bytes).copied().collect());
    }

    let Type::Message(index) = field.item else { return None };
    encoded(&TABLE.messages[index], content(bytes, field.number)?, rest)
}

fn encode(field: &Field, value: &Value) -> Option<Vec<u8>> {
    let values = match (field.shape, value) {
        (_, Value::Null) => &[][..],
        (Shape::Single, value) => std::slice::from_ref(value),
        (Shape::List, Value::Array(items)) => items,
        _ => return None,
    };

    let mut out = Vec::new();
    for value in values {
        match field.item {
            Type::String => wire::put_bytes(&mut out, field.number, value.as_str()?.as_bytes()),
            Type::Bytes => wire::put_bytes(&mut out, field.number, &BASE64.decode(value.as_str()?).ok()?),
            Type::Bool => wire::put_number(&mut out, field.number, value.as_bool()?.into()),
            Type::Int => wire::put_number(&mut out, field.number, value.as_i64()?.cast_unsigned()),
            Type::Message(index) if TABLE.messages[index].form == Form::Object => {
                let fields = TABLE.messages[index].fields.iter().map(|field| encode(field, &value[field.name]));
                wire::put_bytes(&mut out, field.number, &fields.collect::<Option<Vec<_>>>()?.concat());
            }
            Type::Message(_) | Type::Double => return None,
        }
    }
    Some(out)
}
