//! The encoded requests of the v3 API.

use ringd_messages::v3::Method;
use ringd_storage::payload::protobuf::{push_message, push_number, push_varint};

use super::requests::{KEY_DIGITS, Request, Verb, write_digits};
use crate::rng::Rng;

/// The ID of the first lease of a run. The other leases have the following IDs.
const FIRST_LEASE: u64 = 0x7269_6e67_0000_0000;
/// Long enough that no lease expires during a test.
const LEASE_TTL_SECONDS: u64 = 3600;

/// A message with the positions of its keys' digits.
#[derive(Clone)]
struct Template {
    bytes: Vec<u8>,
    digits_at: Vec<usize>,
}

impl Template {
    /// `name` is the key with the number 0.
    fn new(bytes: Vec<u8>, name: &str) -> Self {
        let is_key = |at: &usize| bytes[*at..].starts_with(name.as_bytes());
        let digits_at = (0..bytes.len()).filter(is_key).map(|at| at + name.len() - KEY_DIGITS).collect();
        Self { bytes, digits_at }
    }

    fn with_key(&mut self, number: usize) -> &[u8] {
        self.digits_at.iter().for_each(|at| write_digits(&mut self.bytes[*at..], number));
        &self.bytes
    }
}

#[derive(Clone)]
pub struct Messages {
    /// A read and a deletion of one key have the same fields.
    key: Template,
    list: Vec<u8>,
    put: Template,
    txn: Template,
    watch: Template,
    watch_range: Template,
    lease: Vec<u8>,
}

/// Unlike `push_number`, this also encodes zero.
fn number_field(field: u8, value: u64) -> Vec<u8> {
    let mut out = vec![field << 3];
    push_varint(&mut out, value);
    out
}

fn bytes_field(field: u8, value: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    push_message(&mut out, field, value);
    out
}

impl Messages {
    /// Builds the requests for keys below `prefix`. The letters of a written value depend on `seed`.
    pub fn new(prefix: &str, value_size: usize, seed: u64) -> Self {
        let name = format!("{prefix}/k{}", "0".repeat(KEY_DIGITS));
        let key = |field| bytes_field(field, name.as_bytes());
        let put = [key(1), bytes_field(2, &Rng::new(seed).letters(value_size))].concat();

        // The range ends at the character after the slash.
        let list = [bytes_field(1, format!("{prefix}/").as_bytes()), bytes_field(2, format!("{prefix}0").as_bytes())];

        // The key exists if its modification revision is greater than zero.
        let compare = [number_field(1, 1), number_field(2, 2), key(3), number_field(6, 0)].concat();
        let (success, failure) = (bytes_field(2, &put), bytes_field(1, &key(1)));
        let txn = [bytes_field(1, &compare), bytes_field(2, &success), bytes_field(3, &failure)].concat();

        // The range has the key, and longer names that continue with a digit: `:` is the character after `9`.
        let range = [key(1), bytes_field(2, format!("{name}:").as_bytes())].concat();

        let template = |bytes| Template::new(bytes, &name);
        Self {
            key: template(key(1)),
            list: list.concat(),
            put: template(put),
            txn: template(txn),
            watch: template(bytes_field(1, &key(1))),
            watch_range: template(bytes_field(1, &range)),
            lease: Vec::new(),
        }
    }

    pub fn encode(&mut self, Request { verb, number }: Request) -> (Method, &[u8]) {
        let lease = FIRST_LEASE + number as u64;
        match verb {
            Verb::Get => (Method::Range, self.key.with_key(number)),
            Verb::Delete => (Method::DeleteRange, self.key.with_key(number)),
            Verb::List => (Method::Range, &self.list),
            Verb::Put => (Method::Put, self.put.with_key(number)),
            Verb::Txn => (Method::Txn, self.txn.with_key(number)),
            Verb::Grant => (Method::LeaseGrant, self.with_numbers(&[LEASE_TTL_SECONDS, lease])),
            Verb::Renew => (Method::LeaseKeepAlive, self.with_numbers(&[lease])),
            Verb::Revoke => (Method::LeaseRevoke, self.with_numbers(&[lease])),
        }
    }

    /// A message with these numbers in the fields 1, 2, …
    fn with_numbers(&mut self, numbers: &[u64]) -> &[u8] {
        self.lease.clear();
        (1..).zip(numbers).for_each(|(field, number)| push_number(&mut self.lease, field, *number));
        &self.lease
    }

    /// Watches the range that begins at the key with this number, or else the first key.
    pub fn watch(&mut self, range: Option<usize>) -> &[u8] {
        range.map_or(&self.watch.bytes, |number| self.watch_range.with_key(number))
    }
}

#[test]
fn all_keys_of_a_message_are_replaced() {
    let mut messages = Messages::new("/p", 3, 1);
    assert_eq!(messages.encode(Request { verb: Verb::Get, number: 42 }).1, b"\x0a\x0c/p/k00000042");
    let text = String::from_utf8_lossy(messages.encode(Request { verb: Verb::Txn, number: 7 }).1).into_owned();
    assert_eq!(text.matches("/p/k00000007").count(), 3, "{text:?}");
}
