//! Converts protobuf messages to the JSON that etcdctl prints. Like in protobuf, fields that are zero or empty are left out.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use prost::Message;
use prost::encoding::{WireType, decode_key, decode_varint};
use serde_json::{Map, Value, json};

#[derive(Clone, Copy)]
pub enum JsonKind {
    Int,
    Uint,
    Flag,
    Text,
    Bytes,
    Inner(JsonShape),
    /// One of several messages, in an object with this name.
    Choice(&'static str, JsonShape),
}

/// A protobuf field: its number, its name in JSON, whether it is repeated, and what it contains.
pub type JsonField = (u32, &'static str, bool, JsonKind);
pub type JsonShape = &'static [JsonField];

const fn one(number: u32, name: &'static str, kind: JsonKind) -> JsonField {
    (number, name, false, kind)
}

const fn many(number: u32, name: &'static str, kind: JsonKind) -> JsonField {
    (number, name, true, kind)
}

const HEAD: JsonField = one(1, "header", JsonKind::Inner(HEADER));
pub const HEADER: JsonShape = &[
    one(1, "cluster_id", JsonKind::Uint),
    one(2, "member_id", JsonKind::Uint),
    one(3, "revision", JsonKind::Int),
    one(4, "raft_term", JsonKind::Uint),
];
/// Answers that only have a header.
pub const HEAD_ONLY: JsonShape = &[HEAD];
const KEY_VALUE: JsonShape = &[
    one(1, "key", JsonKind::Bytes),
    one(2, "create_revision", JsonKind::Int),
    one(3, "mod_revision", JsonKind::Int),
    one(4, "version", JsonKind::Int),
    one(5, "value", JsonKind::Bytes),
    one(6, "lease", JsonKind::Int),
];
pub const EVENT: JsonShape = &[
    one(1, "type", JsonKind::Int),
    one(2, "kv", JsonKind::Inner(KEY_VALUE)),
    one(3, "prev_kv", JsonKind::Inner(KEY_VALUE)),
];
pub const RANGE: JsonShape =
    &[HEAD, many(2, "kvs", JsonKind::Inner(KEY_VALUE)), one(3, "more", JsonKind::Flag), one(4, "count", JsonKind::Int)];
pub const PUT: JsonShape = &[HEAD, one(2, "prev_kv", JsonKind::Inner(KEY_VALUE))];
pub const DELETE: JsonShape =
    &[HEAD, one(2, "deleted", JsonKind::Int), many(3, "prev_kvs", JsonKind::Inner(KEY_VALUE))];
pub const TXN: JsonShape =
    &[HEAD, one(2, "succeeded", JsonKind::Flag), many(3, "responses", JsonKind::Choice("Response", OPERATION))];
const OPERATION: JsonShape = &[
    one(1, "ResponseRange", JsonKind::Inner(RANGE)),
    one(2, "ResponsePut", JsonKind::Inner(PUT)),
    one(3, "ResponseDeleteRange", JsonKind::Inner(DELETE)),
];
const MEMBER: JsonShape = &[
    one(1, "ID", JsonKind::Uint),
    one(2, "name", JsonKind::Text),
    many(3, "peerURLs", JsonKind::Text),
    many(4, "clientURLs", JsonKind::Text),
    one(5, "isLearner", JsonKind::Flag),
];
pub const MEMBERS: JsonShape = &[HEAD, many(2, "members", JsonKind::Inner(MEMBER))];
pub const MEMBER_ADDED: JsonShape =
    &[HEAD, one(2, "member", JsonKind::Inner(MEMBER)), many(3, "members", JsonKind::Inner(MEMBER))];
pub const STATUS: JsonShape = &[
    HEAD,
    one(2, "version", JsonKind::Text),
    one(3, "dbSize", JsonKind::Int),
    one(4, "leader", JsonKind::Uint),
    one(5, "raftIndex", JsonKind::Uint),
    one(6, "raftTerm", JsonKind::Uint),
    one(7, "raftAppliedIndex", JsonKind::Uint),
    many(8, "errors", JsonKind::Text),
    one(9, "dbSizeInUse", JsonKind::Int),
    one(10, "isLearner", JsonKind::Flag),
    one(11, "storageVersion", JsonKind::Text),
    one(12, "dbSizeQuota", JsonKind::Int),
    one(13, "downgradeInfo", JsonKind::Inner(DOWNGRADE_INFO)),
];
const DOWNGRADE_INFO: JsonShape = &[one(1, "enabled", JsonKind::Flag), one(2, "targetVersion", JsonKind::Text)];
pub const HASH_KV: JsonShape = &[
    HEAD,
    one(2, "hash", JsonKind::Uint),
    one(3, "compact_revision", JsonKind::Int),
    one(4, "hash_revision", JsonKind::Int),
];
pub const DOWNGRADE: JsonShape = &[HEAD, one(2, "version", JsonKind::Text)];
pub const AUTH_STATUS: JsonShape = &[HEAD, one(2, "enabled", JsonKind::Flag), one(3, "authRevision", JsonKind::Uint)];
const ALARM: JsonShape = &[one(1, "memberID", JsonKind::Uint), one(2, "alarm", JsonKind::Int)];
pub const ALARMS: JsonShape = &[HEAD, many(2, "alarms", JsonKind::Inner(ALARM))];
/// For `user get` and `role list`.
pub const ROLES: JsonShape = &[HEAD, many(2, "roles", JsonKind::Text)];
pub const USERS: JsonShape = &[HEAD, many(2, "users", JsonKind::Text)];
const PERMISSION: JsonShape =
    &[one(1, "permType", JsonKind::Int), one(2, "key", JsonKind::Bytes), one(3, "range_end", JsonKind::Bytes)];
pub const ROLE: JsonShape = &[HEAD, many(2, "perm", JsonKind::Inner(PERMISSION))];

/// Converts `message` to a JSON object.
pub fn object(shape: JsonShape, message: &impl Message) -> Map<String, Value> {
    read(shape, &message.encode_to_vec()).unwrap_or_default()
}

/// Combines the fields of the header with others in one object, like etcdctl for leases.
pub fn beside_head(header: Option<&impl Message>, rest: Value) -> Value {
    let mut all = header.map(|header| object(HEADER, header)).unwrap_or_default();
    if let Value::Object(rest) = rest {
        all.extend(rest);
    }
    Value::Object(all)
}

fn read(shape: JsonShape, mut bytes: &[u8]) -> Option<Map<String, Value>> {
    let mut out = Map::new();
    while !bytes.is_empty() {
        let (number, wire) = decode_key(&mut bytes).ok()?;
        let value = decode_varint(&mut bytes).ok()?;
        let inner = match wire {
            WireType::Varint => &[],
            // `value` is the length of the contents.
            _ => bytes.split_off(..usize::try_from(value).ok()?)?,
        };
        let Some((_, name, is_repeated, kind)) = shape.iter().find(|field| field.0 == number) else { continue };
        let value = match kind {
            JsonKind::Int => json!(value.cast_signed()),
            JsonKind::Uint => json!(value),
            JsonKind::Flag => json!(value != 0),
            JsonKind::Text => json!(String::from_utf8_lossy(inner)),
            JsonKind::Bytes => json!(STANDARD.encode(inner)),
            JsonKind::Inner(shape) => Value::Object(read(shape, inner)?),
            JsonKind::Choice(name, shape) => json!({ *name: read(shape, inner)? }),
        };
        match out.get_mut(*name) {
            Some(Value::Array(earlier)) => earlier.push(value),
            _ if *is_repeated => drop(out.insert((*name).to_owned(), json!([value]))),
            _ => drop(out.insert((*name).to_owned(), value)),
        }
    }
    Some(out)
}

#[cfg(test)]
mod tests {
    use ringd_messages::{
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
        let shown = Value::Object(object(TXN, &txn)).to_string();
        let head = r#""header":{"cluster_id":18446744073709551615,"member_id":2,"revision":-1}"#;
        let kv = r#"{"key":"YQA=","create_revision":5}"#;
        let wanted = format!(
            r#"{{{head},"succeeded":true,"responses":[{{"Response":{{"ResponseRange":{{{head},"kvs":[{kv},{kv}],"more":true,"count":9}}}}}},{{"Response":{{"ResponseDeleteRange":{{"header":{{}}}}}}}}]}}"#
        );
        assert_eq!(shown, wanted);
    }
}
