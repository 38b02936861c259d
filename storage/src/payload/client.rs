//! A description of the client that sent a write, which is the context of normal log entries, for people who read the log.
//! Applying an entry ignores the context. The context contains no secrets, and at most [`CLIENT_BYTES_MAX`] bytes.

use std::fmt;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::payload::codec;

/// The first byte of a context without a trace. Contexts of unknown versions are ignored.
pub const CLIENT_VERSION: u8 = 1;
/// The first byte of a context that ends with a trace. Members need [`super::FormatLevel::LEVEL_4`] to read the trace.
pub const TRACED_CLIENT_VERSION: u8 = 2;
/// Names of users and programs are truncated to this length.
pub const CLIENT_NAME_BYTES_MAX: usize = 64;
/// The version, the address, two names with their lengths, and the trace.
pub const CLIENT_BYTES_MAX: usize = 1 + 18 + 2 * (1 + CLIENT_NAME_BYTES_MAX) + TRACE_ID_BYTES;
const TRACE_ID_BYTES: usize = 16;

/// Identifies the distributed trace of a request (W3C Trace Context). Its text has 32 hex digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TraceId([u8; TRACE_ID_BYTES]);

impl TraceId {
    /// Returns `None` for zeros, which are invalid.
    #[must_use]
    pub fn new(bytes: [u8; TRACE_ID_BYTES]) -> Option<Self> {
        (bytes != [0; TRACE_ID_BYTES]).then_some(Self(bytes))
    }
}

impl fmt::Display for TraceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", u128::from_be_bytes(self.0))
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Client<'a> {
    /// Empty if the client is not authenticated.
    pub user: &'a str,
    pub address: Option<IpAddr>,
    /// The first word of the `User-Agent`.
    pub program: &'a str,
    /// Appended after the fields that serde encodes.
    #[serde(skip)]
    pub trace: Option<TraceId>,
}

impl<'a> Client<'a> {
    /// Appends the context to `out`, with truncated names.
    pub fn encode_into(&self, out: &mut Vec<u8>) {
        out.push(if self.trace.is_some() { TRACED_CLIENT_VERSION } else { CLIENT_VERSION });
        codec::encode_into(&Self { user: truncate(self.user), program: truncate(self.program), ..*self }, out);
        out.extend(self.trace.iter().flat_map(|trace| trace.0));
    }

    /// Decodes the context of an entry of kind normal. Returns `None` if it is empty, malformed, or of a later version.
    #[must_use]
    pub fn decode(context: &'a [u8]) -> Option<Self> {
        let (fields, trace) = match context.split_first()? {
            (&CLIENT_VERSION, fields) => (fields, None),
            (&TRACED_CLIENT_VERSION, rest) => {
                let (fields, trace) = rest.split_last_chunk()?;
                (fields, TraceId::new(*trace))
            }
            _ => return None,
        };
        Some(Self { trace, ..codec::decode(fields).ok()? })
    }
}

/// Adds a trace to a context that is empty or has no trace.
#[must_use]
pub fn with_trace(context: &[u8], trace: TraceId) -> Vec<u8> {
    let mut traced = Vec::with_capacity(CLIENT_BYTES_MAX);
    match context.split_first() {
        Some((_, fields)) => {
            traced.push(TRACED_CLIENT_VERSION);
            traced.extend_from_slice(fields);
            traced.extend_from_slice(&trace.0);
        }
        None => Client { trace: Some(trace), ..Client::default() }.encode_into(&mut traced),
    }
    traced
}

/// The context without its trace, for members that can't read the trace. `None` if the context has no trace.
#[must_use]
pub fn without_trace(context: &[u8]) -> Option<Vec<u8>> {
    let traced = context.strip_prefix(&[TRACED_CLIENT_VERSION])?;
    let (fields, _) = traced.split_last_chunk::<TRACE_ID_BYTES>()?;
    Some([&[CLIENT_VERSION], fields].concat())
}

fn truncate(name: &str) -> &str {
    &name[..name.floor_char_boundary(CLIENT_NAME_BYTES_MAX)]
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn any_bytes_are_decoded_without_a_panic(bytes: Vec<u8>, user: String, program: String) {
            let _ = Client::decode(&bytes);
            for version in [CLIENT_VERSION, TRACED_CLIENT_VERSION] {
                let context = [&[version], bytes.as_slice()].concat();
                let _ = (Client::decode(&context), without_trace(&context));
            }
            let mut context = Vec::new();
            Client { user: &user, program: &program, ..Client::default() }.encode_into(&mut context);
            prop_assert!(Client::decode(&context).is_some_and(|found| user.starts_with(found.user)));
        }
    }

    #[test]
    fn contexts_are_decoded_as_encoded_with_truncated_names() {
        let long = "ü".repeat(CLIENT_NAME_BYTES_MAX);
        for (user, program) in [("", ""), ("deploy", "curl/8.5"), (&long, &long)] {
            let addresses = [None, Some("10.0.0.7".parse().unwrap()), Some("fd00::7".parse().unwrap())];
            for (address, trace) in addresses.into_iter().flat_map(|address| [(address, None), (address, Some(TRACE))])
            {
                let mut context = Vec::new();
                Client { user, address, program, trace }.encode_into(&mut context);
                assert!(context.len() <= CLIENT_BYTES_MAX, "{} bytes", context.len());
                let found = Client::decode(&context).expect("a valid context");
                assert_eq!((found.address, found.user, found.trace), (address, truncate(user), trace));
                assert!(program.starts_with(found.program) && found.program.len() >= program.len().min(63));
                for end in 0..context.len() {
                    assert_eq!(Client::decode(&context[..end]), None);
                }
            }
        }
    }

    const TRACE: TraceId = TraceId(*b"0123456789abcdef");

    #[test]
    fn the_bytes_are_as_documented() {
        let address = Some("10.0.0.7".parse().unwrap());
        let client = Client { user: "al", address, program: "curl", trace: None };
        let (mut context, mut traced) = (Vec::new(), Vec::new());
        client.encode_into(&mut context);
        assert_eq!(context, b"\x01\x02al\x01\x00\x0a\x00\x00\x07\x04curl");
        Client { trace: Some(TRACE), ..client }.encode_into(&mut traced);
        assert_eq!(traced, b"\x02\x02al\x01\x00\x0a\x00\x00\x07\x04curl0123456789abcdef");
        assert_eq!((with_trace(&context, TRACE), without_trace(&traced)), (traced, Some(context)));
    }

    #[test]
    fn a_trace_can_be_added_to_an_empty_context() {
        let context = with_trace(b"", TRACE);
        assert_eq!(Client::decode(&context), Some(Client { trace: Some(TRACE), ..Client::default() }));
        assert_eq!(without_trace(b"\x01\x00\x00\x00"), None);
        assert_eq!(without_trace(b""), None);
    }

    #[test]
    fn empty_and_later_contexts_are_ignored() {
        assert_eq!(Client::decode(b""), None);
        assert_eq!(Client::decode(&[TRACED_CLIENT_VERSION + 1, 0, 0, 0]), None);
    }
}
