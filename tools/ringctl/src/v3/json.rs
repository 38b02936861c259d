//! Converts protobuf messages to the JSON that etcdctl prints. Like in protobuf, fields that are zero or empty are left out.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use prost::Message;
use prost::encoding::{WireType, decode_key, decode_varint};
use ringd_messages::v3::schema::{self, FieldKind, MessageSchema};
use serde_json::{Map, Value, json};

/// Converts `message` to a JSON object.
pub fn object(schema: &MessageSchema, message: &impl Message) -> Map<String, Value> {
    read(schema, &message.encode_to_vec()).unwrap_or_default()
}

/// Combines the fields of the header with others in one object, like etcdctl for leases.
pub fn beside_head(header: Option<&impl Message>, rest: Value) -> Value {
    let mut all = header.map(|header| object(&schema::ResponseHeader, header)).unwrap_or_default();
    if let Value::Object(rest) = rest {
        all.extend(rest);
    }
    Value::Object(all)
}

/// Replaces the IDs of the cluster and its members by hexadecimal text.
pub fn with_hex_ids(value: Value) -> Value {
    let convert = |(name, value): (String, Value)| match (name.as_str(), value.as_u64()) {
        ("cluster_id" | "member_id" | "ID", Some(id)) => (name, json!(format!("{id:x}"))),
        _ => (name, with_hex_ids(value)),
    };
    match value {
        Value::Object(fields) => fields.into_iter().map(convert).collect(),
        Value::Array(items) => items.into_iter().map(with_hex_ids).collect(),
        other => other,
    }
}

fn read(schema: &MessageSchema, mut bytes: &[u8]) -> Option<Map<String, Value>> {
    let mut out = Map::new();
    while !bytes.is_empty() {
        let (number, wire) = decode_key(&mut bytes).ok()?;
        let value = decode_varint(&mut bytes).ok()?;
        let inner = match wire {
            WireType::Varint => &[],
            // `value` is the length of the contents.
            _ => bytes.split_off(..usize::try_from(value).ok()?)?,
        };

        let Some(field) = schema.numbered(number) else { continue };
        let value = match field.kind {
            FieldKind::Int64 | FieldKind::Enum(_) => json!(value.cast_signed()),
            FieldKind::Uint64 | FieldKind::Uint32 => json!(value),
            FieldKind::Bool => json!(value != 0),
            FieldKind::String => json!(String::from_utf8_lossy(inner)),
            FieldKind::Bytes => json!(STANDARD.encode(inner)),
            FieldKind::Message(schema) if schema.name == "ResponseOp" => go_oneof("Response", read(schema, inner)?),
            FieldKind::Message(schema) => Value::Object(read(schema, inner)?),
        };

        match out.get_mut(field.name) {
            Some(Value::Array(earlier)) => earlier.push(value),
            _ if field.is_list => drop(out.insert(field.name.to_owned(), json!([value]))),
            _ => drop(out.insert(field.name.to_owned(), value)),
        }
    }
    Some(out)
}

/// Go prints a `oneof` as an object of its own, with the names of Go's fields: `ResponsePut` for `response_put`.
fn go_oneof(name: &str, fields: Map<String, Value>) -> Value {
    let capitalize = |word: &str| word[..1].to_uppercase() + &word[1..];
    let go_name = |name: &str| name.split('_').map(capitalize).collect::<String>();
    let fields: Map<String, Value> = fields.into_iter().map(|(name, value)| (go_name(&name), value)).collect();
    json!({ name: fields })
}

#[cfg(test)]
mod tests {
    use ringd_messages::v3::{
        DeleteRangeResponse, KeyValue, RangeResponse, ResponseHeader, ResponseOp, ResponseOpKind, TxnResponse,
    };

    use super::*;

    #[test]
    fn responses_have_the_json_of_etcdctl() {
        let header = Some(ResponseHeader { cluster_id: u64::MAX, member_id: 2, revision: -1, raft_term: 0 });
        let kv = KeyValue { key: b"a\0".to_vec(), create_revision: 5, ..KeyValue::default() };
        let found = RangeResponse { header, kvs: vec![kv.clone(), kv], more: true, count: 9 };
        let gone = DeleteRangeResponse { header: Some(ResponseHeader::default()), ..DeleteRangeResponse::default() };
        let responses = [ResponseOpKind::ResponseRange(found), ResponseOpKind::ResponseDeleteRange(gone)];
        let responses = responses.map(|response| ResponseOp { response: Some(response) }).to_vec();
        let txn = TxnResponse { header, succeeded: true, responses };
        let shown = Value::Object(object(&schema::TxnResponse, &txn)).to_string();
        let head = r#""header":{"cluster_id":18446744073709551615,"member_id":2,"revision":-1}"#;
        let kv = r#"{"key":"YQA=","create_revision":5}"#;
        let wanted = format!(
            r#"{{{head},"succeeded":true,"responses":[{{"Response":{{"ResponseRange":{{{head},"kvs":[{kv},{kv}],"more":true,"count":9}}}}}},{{"Response":{{"ResponseDeleteRange":{{"header":{{}}}}}}}}]}}"#
        );
        assert_eq!(shown, wanted);
    }
}
