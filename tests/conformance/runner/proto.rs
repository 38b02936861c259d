//! Converts messages of the v3 API between the JSON of the cases and the bytes that are sent. Decoded messages have only the
//! fields whose value isn't the default. A field that `ringd_messages` doesn't know is an error.

use std::sync::LazyLock;

use ringd_messages::v3::Method;
use ringd_messages::v3::schema::{FieldKind, FieldSchema, MessageSchema};
use ringd_testkit::messages::decode;
use serde_json::Value;

use super::context::Context;
use super::matching::Mismatch;

static ESCAPE: LazyLock<regex::bytes::Regex> =
    LazyLock::new(|| regex::bytes::Regex::new(r"\\x([0-9a-f]{2})").expect("constant pattern"));

/// The method that a step names. `service` has no package name.
pub fn method(service: &str, name: &str) -> Result<Method, Mismatch> {
    let is_named = |method: &&Method| method.names().1 == name && method.names().0.rsplit('.').next() == Some(service);
    Method::ALL.iter().find(is_named).copied().ok_or_else(|| Mismatch(format!("no method {service}/{name}")))
}

/// The request that a step describes, as bytes.
pub fn encode_request(method: Method, ctx: &Context, request: &Value) -> Result<Vec<u8>, Mismatch> {
    encode(ctx, method.messages().0, request)
}

/// Converts a response into the JSON of the cases.
pub fn decode_response(method: Method, response: &[u8]) -> Result<Value, Mismatch> {
    let message = method.messages().1;
    decode(message, response).ok_or_else(|| Mismatch(format!("not a {}: {response:?}", message.name)))
}

fn put_varint(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

fn put_bytes(out: &mut Vec<u8>, number: u32, bytes: &[u8]) {
    put_varint(out, (number << 3 | 2).into());
    put_varint(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

fn encode(ctx: &Context, message: &MessageSchema, value: &Value) -> Result<Vec<u8>, Mismatch> {
    let mut out = Vec::new();
    for (name, value) in value.as_object().into_iter().flatten() {
        let field = message.fields.iter().find(|field| field.name == name);
        let field = field.ok_or_else(|| Mismatch(format!("no field {name} in {}", message.name)))?;
        // `{"$times": [item, n]}` is a list of n items, in which `{N}` counts.
        if let Some(times) = value.get("$times") {
            for round in 0..times[1].as_u64().unwrap_or(0) {
                let ctx = Context { round: Some(round as usize), ..ctx.clone() };
                encode_one(&ctx, field, &times[0], &mut out)?;
            }
            continue;
        }
        match value {
            Value::Array(items) => items.iter().try_for_each(|item| encode_one(ctx, field, item, &mut out))?,
            one => encode_one(ctx, field, one, &mut out)?,
        }
    }
    Ok(out)
}

fn encode_one(ctx: &Context, field: &FieldSchema, value: &Value, out: &mut Vec<u8>) -> Result<(), Mismatch> {
    let names = match field.kind {
        FieldKind::Message(message) => {
            put_bytes(out, field.number, &encode(ctx, message, value)?);
            return Ok(());
        }
        FieldKind::Bytes | FieldKind::String => {
            put_bytes(out, field.number, &bytes_of(ctx, value)?);
            return Ok(());
        }
        FieldKind::Enum(names) => names,
        _ => &[],
    };
    let number = match value {
        Value::Bool(flag) => Some(i64::from(*flag)),
        Value::String(text) => names.iter().position(|name| name == text).map(|number| number as i64).or_else(|| {
            let text = ctx.expand(text);
            text.parse().ok().or_else(|| text.parse().ok().map(u64::cast_signed))
        }),
        other => other.as_i64().or_else(|| other.as_u64().map(u64::cast_signed)),
    };
    let number = number.ok_or_else(|| Mismatch(format!("not a number for {}: {value}", field.name)))?;
    put_varint(out, (field.number << 3).into());
    put_varint(out, number.cast_unsigned());
    Ok(())
}

/// The bytes of `"text"`, `{"$bytes": "text with \xNN"}` or `{"$repeat": [text, times]}`.
fn bytes_of(ctx: &Context, value: &Value) -> Result<Vec<u8>, Mismatch> {
    if let Some(text) = value.as_str() {
        return Ok(ctx.expand(text).into_bytes());
    }
    if let Some(text) = value["$bytes"].as_str() {
        let byte = |found: &regex::bytes::Captures<'_>| {
            let digits = std::str::from_utf8(&found[1]).expect("digits are ASCII");
            vec![u8::from_str_radix(digits, 16).expect("two hexadecimal digits")]
        };
        return Ok(ESCAPE.replace_all(ctx.expand(text).as_bytes(), byte).into_owned());
    }
    match (value["$repeat"][0].as_str(), value["$repeat"][1].as_u64()) {
        (Some(text), Some(times)) => Ok(ctx.expand(text).repeat(times as usize).into_bytes()),
        _ => Err(Mismatch(format!("not a value of bytes: {value}"))),
    }
}

#[test]
fn encodes_and_decodes_messages() {
    use ringd_messages::v3::schema::{PutRequest, TxnRequest};
    use serde_json::json;
    let ctx = Context::example();
    let request = json!({"compare": [{"target": "MOD", "key": "{P}", "mod_revision": 300}],
        "success": [{"request_put": {"key": {"$bytes": "a\\xff"}, "value": {"$repeat": ["x", 3]}, "lease": -1}}],
        "failure": {"$times": [{"request_range": {"key": "{N}"}}, 2]}});
    let bytes = encode(&ctx, &TxnRequest, &request).expect("a request");
    let expected = json!({"compare": [{"target": "MOD", "key": "cKx", "mod_revision": 300}],
        "success": [{"request_put": {"key": "a\\xff", "value": "xxx", "lease": -1}}],
        "failure": [{"request_range": {"key": "0"}}, {"request_range": {"key": "1"}}]});
    assert_eq!(decode(&TxnRequest, &bytes), Some(expected));
    assert!(encode(&ctx, &PutRequest, &json!({"nonsense": 1})).is_err());
    assert_eq!(decode(&PutRequest, &bytes[..bytes.len() - 1]), None);
}
