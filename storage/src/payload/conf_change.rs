//! Raft's membership changes: the messages `ConfChange` and `ConfChangeV2` of `eraftpb.proto`. Only the fields that ringd needs
//! are read, from untrusted bytes.

use super::protobuf::{FieldValue, for_each_field, push_message, push_number};

/// The change of one member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Change {
    /// The number of a `ConfChangeType`: 0 adds a voter, 1 removes the member, 2 adds a learner.
    pub kind: u64,
    /// The id of the member.
    pub node: u64,
}

impl Change {
    #[must_use]
    pub fn kind_name(&self) -> &'static str {
        match self.kind {
            0 => "add",
            1 => "remove",
            2 => "add-learner",
            _ => "unknown",
        }
    }
}

/// A membership change of either version.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConfChange<'a> {
    pub changes: Vec<Change>,
    /// An encoded [`MemberRecord`](crate::payload::MemberRecord), or empty. raft doesn't interpret this field.
    pub context: &'a [u8],
}

/// Encodes a `ConfChange` that makes `node` a voter.
#[must_use]
pub fn encode_add(node: u64, context: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    // The kind is 0, and therefore omitted.
    push_number(&mut bytes, 3, node);
    push_message(&mut bytes, 4, context);
    bytes
}

/// Decodes a `ConfChange`. Returns `None` if `bytes` are malformed.
#[must_use]
pub fn decode_v1(bytes: &[u8]) -> Option<ConfChange<'_>> {
    let (mut change, mut context) = (Change::default(), &[][..]);
    for_each_field(bytes, |field, value| match (field, value) {
        (2, FieldValue::Number(kind)) => change.kind = kind,
        (3, FieldValue::Number(node)) => change.node = node,
        (4, FieldValue::Bytes(bytes)) => context = bytes,
        _ => {}
    })?;
    Some(ConfChange { changes: vec![change], context })
}

/// Decodes a `ConfChangeV2`. Returns `None` if `bytes` are malformed.
#[must_use]
pub fn decode_v2(bytes: &[u8]) -> Option<ConfChange<'_>> {
    let (mut changes, mut context) = (Vec::new(), &[][..]);
    for_each_field(bytes, |field, value| match (field, value) {
        (2, FieldValue::Bytes(single)) => changes.push(decode_single(single)),
        (3, FieldValue::Bytes(bytes)) => context = bytes,
        _ => {}
    })?;
    Some(ConfChange { changes: changes.into_iter().collect::<Option<_>>()?, context })
}

/// Decodes a `ConfChangeSingle`.
fn decode_single(bytes: &[u8]) -> Option<Change> {
    let mut change = Change::default();
    for_each_field(bytes, |field, value| match (field, value) {
        (1, FieldValue::Number(kind)) => change.kind = kind,
        (2, FieldValue::Number(node)) => change.node = node,
        _ => {}
    })?;
    Some(change)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_fields_are_read_and_unknown_ones_skipped() {
        // id = 1, change_type = 2, node_id = 300, context = "ab", and an unknown fixed32.
        let bytes = [8, 1, 16, 2, 24, 0xac, 2, 34, 2, b'a', b'b', 0x2d, 1, 2, 3, 4];
        let change = decode_v1(&bytes).unwrap();
        assert_eq!(change, ConfChange { changes: vec![Change { kind: 2, node: 300 }], context: b"ab" });
        assert_eq!(change.changes[0].kind_name(), "add-learner");
        let bytes = [8, 1, 18, 4, 8, 1, 16, 7, 18, 2, 16, 9, 26, 1, b'c'];
        let change = decode_v2(&bytes).unwrap();
        assert_eq!(change.changes, [Change { kind: 1, node: 7 }, Change { kind: 0, node: 9 }]);
        assert_eq!(change.context, b"c");
    }

    #[test]
    fn an_encoded_addition_is_decoded() {
        let node = u64::MAX - 300;
        let bytes = encode_add(node, &[7; 200]);
        assert_eq!(
            decode_v1(&bytes).unwrap(),
            ConfChange { changes: vec![Change { kind: 0, node }], context: &[7; 200] }
        );
    }

    #[test]
    fn malformed_changes_are_rejected_and_truncated_ones_do_not_panic() {
        assert_eq!(decode_v1(&[0xff; 20]), None);
        assert_eq!(decode_v2(&[18, 200]), None);
        assert_eq!(decode_v1(&[3]), None, "groups are not used");
        let bytes = [8, 1, 16, 2, 24, 0xac, 2, 34, 2, b'a', b'b'];
        for cut in 0..bytes.len() {
            let _ = (decode_v1(&bytes[..cut]), decode_v2(&bytes[..cut]));
        }
    }
}
