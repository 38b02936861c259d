//! Operations of the v3 API, and their encoded request messages.

use clap::ValueEnum;
use ringd_storage::payload::protobuf::{push_message, push_varint};

use crate::rng::Rng;

/// Number of digits in a key name. `--key-space` allows at most 10^8 keys.
const KEY_DIGITS: usize = 8;
/// The ID of the first lease of a run. The other leases have the following IDs.
pub const FIRST_LEASE: u64 = 0x7269_6e67_0000_0000;
/// Long enough that no lease expires during a test.
const LEASE_TTL_SECONDS: u64 = 3600;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum V3Operation {
    /// Read random keys
    Get,
    /// Read all keys below --prefix with each request
    List,
    /// Write random keys
    Put,
    /// Write random keys in transactions like those of Kubernetes: put if the key exists, otherwise get
    Txn,
    /// Write one key that all streams watch, and count each event
    Watch,
    /// Let each stream watch its own key range, write to a random one of these ranges, and count each event
    Prefixes,
    /// Renew leases, one on each stream
    Lease,
}

impl V3Operation {
    pub fn name(self) -> &'static str {
        match self {
            V3Operation::Get => "v3 get",
            V3Operation::List => "v3 list",
            V3Operation::Put => "v3 put",
            V3Operation::Txn => "v3 txn",
            V3Operation::Watch => "v3 watch",
            V3Operation::Prefixes => "v3 prefixes",
            V3Operation::Lease => "v3 lease",
        }
    }

    /// Path of the gRPC method that is measured.
    pub fn path(self) -> &'static str {
        match self {
            V3Operation::Get | V3Operation::List => "/etcdserverpb.KV/Range",
            V3Operation::Put => "/etcdserverpb.KV/Put",
            V3Operation::Txn => "/etcdserverpb.KV/Txn",
            V3Operation::Watch | V3Operation::Prefixes => "/etcdserverpb.Watch/Watch",
            V3Operation::Lease => "/etcdserverpb.Lease/LeaseKeepAlive",
        }
    }
}

/// An encoded request message. Key names have a fixed width, so that a message for another key only needs other digits.
#[derive(Clone, Debug)]
pub struct MessageTemplate {
    bytes: Vec<u8>,
    /// Positions of the keys' digits in `bytes`.
    digits_at: Vec<usize>,
}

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

impl MessageTemplate {
    /// Builds the request for keys below `prefix`. The letters of a written value depend on `seed`.
    pub fn new(operation: V3Operation, prefix: &str, value_size: usize, seed: u64) -> Self {
        let name = format!("{prefix}/k{}", "0".repeat(KEY_DIGITS));
        let key = |field| bytes_field(field, name.as_bytes());
        let put = [key(1), bytes_field(2, &Rng::new(seed).letters(value_size))].concat();
        let message = match operation {
            V3Operation::Get => key(1),
            V3Operation::List => {
                // The range ends at the character after the slash.
                let (start, end) = (format!("{prefix}/"), format!("{prefix}0"));
                [bytes_field(1, start.as_bytes()), bytes_field(2, end.as_bytes())].concat()
            }
            V3Operation::Put => put,
            V3Operation::Txn => {
                // The key exists if its modification revision is greater than zero.
                let compare = [number_field(1, 1), number_field(2, 2), key(3), number_field(6, 0)].concat();
                let (success, failure) = (bytes_field(2, &put), bytes_field(1, &key(1)));
                [bytes_field(1, &compare), bytes_field(2, &success), bytes_field(3, &failure)].concat()
            }
            V3Operation::Watch => bytes_field(1, &key(1)),
            V3Operation::Prefixes => {
                // The range has the key, and longer names that continue with a digit: `:` is the character after `9`.
                let end = bytes_field(2, format!("{name}:").as_bytes());
                bytes_field(1, &[key(1), end].concat())
            }
            V3Operation::Lease => renew_lease(FIRST_LEASE),
        };
        let is_key = |at: &usize| message[*at..].starts_with(name.as_bytes());
        let digits_at = (0..message.len()).filter(is_key).map(|at| at + name.len() - KEY_DIGITS).collect();
        Self { bytes: message, digits_at }
    }

    /// Returns the message for the key with this number.
    pub fn message(&mut self, key: usize) -> &[u8] {
        let digits = format!("{key:0KEY_DIGITS$}");
        for at in &self.digits_at {
            self.bytes[*at..at + KEY_DIGITS].copy_from_slice(digits.as_bytes());
        }
        &self.bytes
    }
}

/// Encodes a request for a new lease. If `id` is zero, the server chooses the ID.
pub fn grant_lease(id: u64) -> Vec<u8> {
    [number_field(1, LEASE_TTL_SECONDS), number_field(2, id)].concat()
}

pub fn renew_lease(id: u64) -> Vec<u8> {
    number_field(1, id)
}

pub fn authenticate(name: &str, password: &str) -> Vec<u8> {
    [bytes_field(1, name.as_bytes()), bytes_field(2, password.as_bytes())].concat()
}

/// Returns the token in an `AuthenticateResponse`: field 2, after the header in field 1.
pub fn authentication_token(response: &[u8]) -> Option<&str> {
    let Some((&[0x0a, header_length], rest)) = response.split_first_chunk() else { return None };
    let mut rest = rest.get(header_length.into()..)?.strip_prefix(&[0x12])?;
    let (mut length, mut shift) = (0, 0);
    while let Some((&byte, after)) = rest.split_first() {
        rest = after;
        length |= usize::from(byte & 0x7f).checked_shl(shift)?;
        shift += 7;
        if byte < 0x80 {
            return std::str::from_utf8(rest.get(..length)?).ok();
        }
    }
    None
}

#[test]
fn tokens_of_all_lengths_are_decoded() {
    for length in [1, 127, 128, 300] {
        let token = "t".repeat(length);
        let response = [bytes_field(1, b"header"), bytes_field(2, token.as_bytes())].concat();
        assert_eq!(authentication_token(&response), Some(&*token));
        assert_eq!(authentication_token(&response[..response.len() - 1]), None);
    }
    assert_eq!((authentication_token(b""), authentication_token(&bytes_field(1, b"header"))), (None, None));
}

#[test]
fn all_keys_of_a_message_are_replaced() {
    assert_eq!(MessageTemplate::new(V3Operation::Get, "/p", 1, 1).message(42), b"\x0a\x0c/p/k00000042");
    let mut txn = MessageTemplate::new(V3Operation::Txn, "/p", 3, 1);
    let text = String::from_utf8_lossy(txn.message(7)).into_owned();
    assert_eq!(text.matches("/p/k00000007").count(), 3, "{text:?}");
}
