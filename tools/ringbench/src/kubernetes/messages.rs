//! Requests in the form in which a kube-apiserver sends them, and the fields of responses that the test needs.

use ringd_storage::payload::protobuf::{push_message, push_nested, push_number, push_varint, take_varint};

/// A compaction of the kube-apiservers begins with a write to this key, which only one of them can make.
pub const COMPACTION_KEY: &[u8] = b"compact_rev_key";
/// Kubernetes events expire after an hour. The kube-apiserver adds a minute, in which further events can use the same
/// lease.
const EVENT_TTL_SECONDS: u64 = 3660;

// Fields of `TxnRequest`.
const COMPARE: u8 = 1;
const SUCCESS: u8 = 2;
const FAILURE: u8 = 3;
// Fields of `RequestOp`.
const RANGE: u8 = 1;
const PUT: u8 = 2;
const DELETE: u8 = 3;

/// Appends the condition of a transaction that the key has this modification revision. Missing keys have the revision
/// 0.
pub fn push_has_revision(txn: &mut Vec<u8>, key: &[u8], revision: u64) {
    push_nested(txn, COMPARE, key.len() + 10, |out| {
        push_number(out, 2, 2);
        push_message(out, 3, key);
        // The field is part of a `oneof`, so 0 isn't left out.
        out.push(6 << 3);
        push_varint(out, revision);
    });
}

/// Appends a write to a transaction.
pub fn push_put(txn: &mut Vec<u8>, key: &[u8], value: &[u8], lease: u64) {
    let expected = key.len() + value.len() + 5;
    push_nested(txn, SUCCESS, expected + 3, |out| {
        push_nested(out, PUT, expected, |out| {
            push_message(out, 1, key);
            push_message(out, 2, value);
            push_number(out, 3, lease);
        });
    });
}

pub fn push_delete(txn: &mut Vec<u8>, key: &[u8]) {
    push_nested(txn, SUCCESS, key.len() + 4, |out| {
        push_nested(out, DELETE, key.len() + 2, |out| push_message(out, 1, key));
    });
}

/// Appends a read of the key to the failure branch of a transaction.
pub fn push_get_otherwise(txn: &mut Vec<u8>, key: &[u8]) {
    push_nested(txn, FAILURE, key.len() + 4, |out| {
        push_nested(out, RANGE, key.len() + 2, |out| push_message(out, 1, key));
    });
}

/// The transaction that begins a compaction. It fails if another kube-apiserver was faster.
pub fn push_begin_compaction(txn: &mut Vec<u8>, version: u64, revision: u64) {
    push_nested(txn, COMPARE, COMPACTION_KEY.len() + 4, |out| {
        push_message(out, 3, COMPACTION_KEY);
        out.push(4 << 3);
        push_varint(out, version);
    });
    push_put(txn, COMPACTION_KEY, revision.to_string().as_bytes(), 0);
    push_get_otherwise(txn, COMPACTION_KEY);
}

pub fn push_compact(out: &mut Vec<u8>, revision: u64) {
    push_number(out, 1, revision);
}

/// Returns the end of the range with all keys that start with `prefix`, which ends with a slash.
fn end_of(prefix: &[u8]) -> Vec<u8> {
    [&prefix[..prefix.len() - 1], b"0"].concat()
}

/// Appends a request for at most `limit` keys from `key` to the end of `prefix`. The revision 0 is the latest one.
pub fn push_page(out: &mut Vec<u8>, prefix: &[u8], key: &[u8], limit: u64, revision: u64) {
    push_message(out, 1, key);
    push_message(out, 2, &end_of(prefix));
    push_number(out, 3, limit);
    push_number(out, 4, revision);
}

pub fn push_get(out: &mut Vec<u8>, key: &[u8]) {
    push_message(out, 1, key);
    push_number(out, 3, 1);
}

/// Appends the request for a watch with previous values and progress notifications.
pub fn push_watch(out: &mut Vec<u8>, prefix: &[u8], revision: u64) {
    push_nested(out, 1, 2 * prefix.len() + 12, |out| {
        push_message(out, 1, prefix);
        push_message(out, 2, &end_of(prefix));
        push_number(out, 3, revision);
        push_number(out, 4, 1);
        push_number(out, 6, 1);
    });
}

pub fn push_progress(out: &mut Vec<u8>) {
    push_message(out, 3, &[]);
}

pub fn push_grant(out: &mut Vec<u8>) {
    push_number(out, 1, EVENT_TTL_SECONDS);
}

/// Removes the first field from a message, which may be truncated. Returns the field's number, its integer (the length,
/// for a length-delimited field), and its bytes.
fn take_field<'a>(message: &mut &'a [u8]) -> Option<(u64, u64, &'a [u8])> {
    let tag = take_varint(message).ok()??;
    let number = take_varint(message).ok()??;
    if tag & 7 != 2 {
        return Some((tag >> 3, number, &[]));
    }
    let (bytes, rest) = message.split_at(message.len().min(number as usize));
    *message = rest;
    Some((tag >> 3, number, bytes))
}

/// Follows a path of field numbers through nested messages. If a field is repeated, uses its first occurrence.
fn find<'a>(mut message: &'a [u8], path: &[u64]) -> Option<(u64, &'a [u8])> {
    let (first, rest) = path.split_first()?;
    loop {
        let (field, number, bytes) = take_field(&mut message)?;
        if field == *first {
            return if rest.is_empty() { Some((number, bytes)) } else { find(bytes, rest) };
        }
    }
}

/// Returns the integer at a path of field numbers, 0 if there is none.
pub fn number_at(message: &[u8], path: &[u64]) -> u64 {
    find(message, path).map_or(0, |(number, _)| number)
}

/// Returns the received part of the bytes at a path of field numbers.
pub fn bytes_at<'a>(message: &'a [u8], path: &[u64]) -> Option<&'a [u8]> {
    find(message, path).map(|(_, bytes)| bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_are_found_in_incomplete_messages() {
        let mut message = Vec::new();
        push_nested(&mut message, 1, 0, |out| push_number(out, 3, 300));
        push_number(&mut message, 2, 1);
        push_nested(&mut message, 11, 0, |out| push_message(out, 5, b"abcdef"));
        assert_eq!((number_at(&message, &[1, 3]), number_at(&message, &[2])), (300, 1));
        assert_eq!((number_at(&message, &[4]), number_at(&message, &[1, 9])), (0, 0));
        assert_eq!(bytes_at(&message[..message.len() - 2], &[11, 5]), Some(&b"abcd"[..]));
        for end in 0..message.len() {
            number_at(&message[..end], &[11, 5, 1]);
        }
    }

    #[test]
    fn new_keys_are_compared_with_revision_zero() {
        let mut txn = Vec::new();
        push_has_revision(&mut txn, b"k", 0);
        assert_eq!(txn, [0x0a, 7, 0x10, 2, 0x1a, 1, b'k', 0x30, 0]);
    }
}
