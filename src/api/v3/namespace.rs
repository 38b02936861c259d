//! `--namespace` of a gRPC proxy: adds a prefix to the keys in its clients' requests, and removes the prefix from the
//! responses. Every range in a request is limited to keys with the prefix.
//!
//! Calls without keys aren't limited: `Snapshot` returns the whole key space, and `LeaseRevoke` deletes all keys of a
//! lease.

use ringd_storage::payload::v3::TXN_DEPTH_MAX;

use super::proto::{FieldValue, Malformed, push_sized, push_varint, read};
use super::rpc::Method;
use super::rpc::schema::{self, FieldKind, FieldSchema, MessageSchema};

/// Maximum number of messages inside each other. Responses to the deepest transactions that members accept have as many: a
/// `TxnResponse` and a `ResponseOp` for each transaction, a range and a key-value pair.
const MESSAGE_DEPTH_MAX: usize = 2 * TXN_DEPTH_MAX + 2;

/// Adds a prefix to the keys in requests, and removes it from those in responses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Namespace {
    prefix: Vec<u8>,
    /// The end of the range of all keys with the prefix.
    end: Vec<u8>,
}

#[derive(Clone, Copy, PartialEq)]
enum KeyChange {
    AddPrefix,
    RemovePrefix,
}

impl Namespace {
    /// A namespace with this prefix, which must not be empty.
    #[must_use]
    pub fn below(prefix: &str) -> Self {
        let prefix = prefix.as_bytes().to_vec();
        let mut end = prefix.clone();
        // The last byte of valid UTF-8 is never 0xff.
        if let Some(last) = end.last_mut() {
            *last += 1;
        }
        Self { prefix, end }
    }

    /// Whether the messages of a call have keys to change. The keys in the permissions of roles get no prefix.
    pub(crate) fn applies_to(method: Method) -> bool {
        const SERVICES: [&str; 4] = ["etcdserverpb.KV", "etcdserverpb.Watch", "v3lockpb.Lock", "v3electionpb.Election"];
        method == Method::LeaseTimeToLive || SERVICES.contains(&method.names().0)
    }

    /// Appends a request with the prefix added to its keys.
    ///
    /// # Errors
    /// The message is malformed, or has too many nested transactions.
    pub fn enter(&self, message: &MessageSchema, bytes: &[u8], out: &mut Vec<u8>) -> Result<(), Malformed> {
        self.rewrite(KeyChange::AddPrefix, message, bytes, out, 0)
    }

    /// Appends a response with the prefix removed from its keys.
    ///
    /// # Errors
    /// The message is malformed.
    pub fn leave(&self, message: &MessageSchema, bytes: &[u8], out: &mut Vec<u8>) -> Result<(), Malformed> {
        self.rewrite(KeyChange::RemovePrefix, message, bytes, out, 0)
    }

    /// Rewrites a message that is inside of `depth` others.
    fn rewrite(
        &self,
        change: KeyChange,
        message: &MessageSchema,
        bytes: &[u8],
        out: &mut Vec<u8>,
        depth: usize,
    ) -> Result<(), Malformed> {
        if depth >= MESSAGE_DEPTH_MAX {
            return Err(Malformed("too many nested transactions"));
        }
        let mut has_key = false;
        read::<Malformed>(bytes, |number, value| {
            match (message.numbered(number), value) {
                (Some(FieldSchema { kind: FieldKind::Message(inner), .. }), FieldValue::Bytes(bytes)) => {
                    push_tag(out, number, 2);
                    let mut result = Ok(());
                    push_sized(out, bytes.len(), |out| result = self.rewrite(change, inner, bytes, out, depth + 1));
                    return result;
                }
                (Some(field), FieldValue::Bytes(key)) if is_key(field) => {
                    has_key |= field.name != "range_end";
                    match change {
                        KeyChange::AddPrefix if field.name == "range_end" && key == b"\0" => {
                            push_bytes(out, number, &[], &self.end)
                        }
                        KeyChange::AddPrefix if field.name == "range_end" && key.is_empty() => {}
                        KeyChange::AddPrefix => push_bytes(out, number, &self.prefix, key),
                        KeyChange::RemovePrefix => match key.strip_prefix(&self.prefix[..]) {
                            Some(key) => push_bytes(out, number, &[], key),
                            // A lease may also have keys outside the namespace, which the client must not see.
                            None if field.is_list => {}
                            None => push_bytes(out, number, &[], key),
                        },
                    }
                }
                (_, FieldValue::Bytes(bytes)) => push_bytes(out, number, &[], bytes),
                (_, FieldValue::Number(value)) => {
                    push_tag(out, number, 0);
                    push_varint(out, value);
                }
                (_, FieldValue::Fixed) => {
                    return Err(Malformed("a fixed-width field, which no message of the v3 API has"));
                }
            }
            Ok(())
        })?;

        // In these messages, a missing key is the empty one, which becomes the prefix itself.
        if let Some(field) =
            message.fields.iter().find(|field| is_key(field)).filter(|_| change == KeyChange::AddPrefix && !has_key)
            && [&schema::WatchCreateRequest, &schema::LockRequest, &schema::CampaignRequest, &schema::LeaderRequest]
                .iter()
                .any(|other| std::ptr::eq(*other, message))
        {
            push_bytes(out, field.number, &self.prefix, &[]);
        }
        Ok(())
    }
}

fn is_key(field: &FieldSchema) -> bool {
    matches!(field.kind, FieldKind::Bytes) && ["key", "range_end", "name", "keys"].contains(&field.name)
}

fn push_tag(out: &mut Vec<u8>, number: u32, kind: u32) {
    push_varint(out, (number << 3 | kind).into());
}

fn push_bytes(out: &mut Vec<u8>, number: u32, first: &[u8], rest: &[u8]) {
    push_tag(out, number, 2);
    push_varint(out, (first.len() + rest.len()) as u64);
    out.extend_from_slice(first);
    out.extend_from_slice(rest);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::v3::json::read::read as read_json;
    use crate::api::v3::json::write::JsonWriter;

    /// Changes the keys in a message that is written as JSON.
    fn rewritten(change: KeyChange, message: &'static MessageSchema, json: &str) -> String {
        let (mut bytes, mut changed, mut text) = (Vec::new(), Vec::new(), Vec::new());
        read_json(message, json.as_bytes(), &mut bytes).unwrap();
        Namespace::below("ns/").rewrite(change, message, &bytes, &mut changed, 0).unwrap();
        JsonWriter::new(message, changed.len()).write_part(&changed, &mut text).unwrap();
        String::from_utf8(text).unwrap()
    }

    #[test]
    fn requests_stay_in_the_namespace() {
        // "ns/" is bnMv, "ns0" is bnMw, "a" is YQ==, "ns/a" is bnMvYQ==.
        for (method, json, expected) in [
            (Method::Range, r#"{"key":"YQ=="}"#, r#"{"key":"bnMvYQ=="}"#),
            (Method::Range, r#"{"key":"AA==","range_end":"AA=="}"#, r#"{"key":"bnMvAA==","range_end":"bnMw"}"#),
            (Method::Range, r#"{"range_end":"AA=="}"#, r#"{"range_end":"bnMw"}"#),
            (
                Method::Put,
                r#"{"key":"YQ==","value":"YQ==","lease":"5"}"#,
                r#"{"key":"bnMvYQ==","value":"YQ==","lease":"5"}"#,
            ),
            (
                Method::Watch,
                r#"{"create_request":{"range_end":"AA=="}}"#,
                r#"{"create_request":{"range_end":"bnMw","key":"bnMv"}}"#,
            ),
            (Method::Lock, r#"{"lease":"5"}"#, r#"{"lease":"5","name":"bnMv"}"#),
            (
                Method::Txn,
                r#"{"compare":[{"key":"YQ==","value":"YQ=="}],"success":[{"request_txn":{"failure":[{"request_delete_range":{"key":"YQ=="}}]}}]}"#,
                r#"{"compare":[{"key":"bnMvYQ==","value":"YQ=="}],"success":[{"request_txn":{"failure":[{"request_delete_range":{"key":"bnMvYQ=="}}]}}]}"#,
            ),
        ] {
            assert!(Namespace::applies_to(method));
            assert_eq!(rewritten(KeyChange::AddPrefix, method.messages().0, json), expected);
        }
        assert!(!Namespace::applies_to(Method::RoleGrantPermission) && !Namespace::applies_to(Method::LeaseGrant));
    }

    #[test]
    fn the_depth_of_nested_transactions_is_limited() {
        let entered = |transactions: usize| {
            // The innermost transaction reads the key "a". Field 2 is `success`, and field 4 is `request_txn`.
            let nested = [4, 2].into_iter().cycle().take(2 * (transactions - 1));
            let mut message = b"a".to_vec();
            for number in [1, 1, 2].into_iter().chain(nested) {
                let mut outer = Vec::new();
                push_bytes(&mut outer, number, &[], &message);
                message = outer;
            }
            let mut changed = Vec::new();
            Namespace::below("ns/").enter(Method::Txn.messages().0, &message, &mut changed).map(|()| changed)
        };
        assert!(entered(TXN_DEPTH_MAX).unwrap().ends_with(b"ns/a"));
        assert!(entered(2 * TXN_DEPTH_MAX).is_err());
    }

    #[test]
    fn responses_have_no_prefix() {
        for (method, json, expected) in [
            (
                Method::Range,
                r#"{"kvs":[{"key":"bnMvYQ==","value":"bnMv"}]}"#,
                r#"{"kvs":[{"key":"YQ==","value":"bnMv"}]}"#,
            ),
            (Method::LeaseTimeToLive, r#"{"keys":["bnMvYQ==","YQ=="]}"#, r#"{"keys":["YQ=="]}"#),
            (
                Method::Campaign,
                r#"{"leader":{"name":"bnMvYQ==","key":"bnMvYQ=="}}"#,
                r#"{"leader":{"name":"YQ==","key":"YQ=="}}"#,
            ),
        ] {
            assert_eq!(rewritten(KeyChange::RemovePrefix, method.messages().1, json), expected);
        }
    }
}
