//! `/v2/keys`: parses requests, and renders nodes and events as JSON. A plain GET is parsed without allocating.

use ringd_storage::ids::{EtcdIndex, UnixNanos};
use ringd_storage::payload::{KeyWrite, WriteMethod};

use super::error::{ApiError, ErrorCode};
use super::params::{self, ParamText};
use crate::api::json;
use crate::api::router::Method;
use crate::core::v2::{Event, NodeView};

/// A valid request to `/v2/keys`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeysRequest<'a> {
    Get {
        path: &'a [u8],
        /// Read the whole subtree instead of one level.
        recursive: bool,
        /// Sort children by name.
        sorted: bool,
        /// Make the read linearizable.
        quorum: bool,
    },
    Watch {
        path: &'a [u8],
        /// Include events below the key.
        recursive: bool,
        /// Keep the watch open after the first event.
        stream: bool,
        /// The first index of interest. Zero waits for the next event.
        wait_index: EtcdIndex,
    },
    Write {
        write: KeyWrite<'a>,
        /// Answer a success with the action only, except for removals.
        no_value_on_success: bool,
    },
}

impl KeysRequest<'_> {
    /// Whether the request covers everything below its key.
    pub const fn is_recursive(&self) -> bool {
        match self {
            Self::Get { recursive, .. } | Self::Watch { recursive, .. } => *recursive,
            Self::Write { write, .. } => write.recursive,
        }
    }
}

/// The known parameters. The numbers are indexes into [`FirstValues`].
#[derive(Clone, Copy)]
enum Parameter {
    Value,
    Ttl,
    Dir,
    PrevExist,
    PrevValue,
    PrevIndex,
    Refresh,
    NoValueOnSuccess,
    Recursive,
    Sorted,
    Quorum,
    Wait,
    Stream,
    WaitIndex,
}

const PARAMETERS: usize = Parameter::WaitIndex as usize + 1;

impl Parameter {
    fn of(text: &[u8]) -> Option<Self> {
        Some(match text {
            b"value" => Self::Value,
            b"ttl" => Self::Ttl,
            b"dir" => Self::Dir,
            b"prevExist" => Self::PrevExist,
            b"prevValue" => Self::PrevValue,
            b"prevIndex" => Self::PrevIndex,
            b"refresh" => Self::Refresh,
            b"noValueOnSuccess" => Self::NoValueOnSuccess,
            b"recursive" => Self::Recursive,
            b"sorted" => Self::Sorted,
            b"quorum" => Self::Quorum,
            b"wait" => Self::Wait,
            b"stream" => Self::Stream,
            b"waitIndex" => Self::WaitIndex,
            _ => return None,
        })
    }
}

/// The first value of each parameter. Escaped ones point into the buffer of decoded text.
#[derive(Default)]
struct FirstValues<'a>([Option<ParamText<'a>>; PARAMETERS]);

impl<'a> FirstValues<'a> {
    fn read(&mut self, text: &'a [u8], decoded: &mut Vec<u8>) -> Result<(), ApiError> {
        params::walk_pairs(text, decoded, |name, value| {
            if let Some(name) = Parameter::of(name) {
                self.0[name as usize].get_or_insert(value);
            }
        })
        .map_err(|words| ApiError::request(ErrorCode::InvalidForm, words))
    }
}

/// All parameters of a request, with the buffer of decoded text.
struct Parameters<'a> {
    values: FirstValues<'a>,
    decoded: &'a [u8],
}

impl<'a> Parameters<'a> {
    fn text(&self, name: Parameter) -> Option<&'a [u8]> {
        self.values.0[name as usize].map(|value| value.text(self.decoded))
    }

    /// `name_in_error` has quotes only if the name has them in etcd's message.
    fn flag(&self, name: Parameter, name_in_error: &str) -> Result<bool, ApiError> {
        self.text(name).map_or(Ok(false), |text| {
            params::parse_bool(text).ok_or_else(|| invalid(ErrorCode::InvalidField, name_in_error))
        })
    }

    fn index(&self, name: Parameter, name_in_error: &str) -> Result<EtcdIndex, ApiError> {
        self.text(name).map_or(Ok(EtcdIndex::ZERO), |text| {
            let number = params::parse_u64(text).ok_or_else(|| invalid(ErrorCode::IndexNotANumber, name_in_error))?;
            Ok(EtcdIndex::new(number))
        })
    }
}

fn invalid(code: ErrorCode, name: &str) -> ApiError {
    ApiError::request(code, format!("invalid value for {name}"))
}

/// Parses a request to the key space.
///
/// `path` is the key of [`crate::api::router::Route::Keys`], and `query` the raw query. `body` is only read for PUT and POST. A TTL
/// is counted from `now`. `decoded` is a reusable buffer from which the request may borrow.
///
/// HEAD and methods that keys don't allow are read as GET.
///
/// # Errors
/// The first error in etcd's order of checks, with index zero.
pub fn parse<'a>(
    method: Method,
    path: &'a [u8],
    query: &'a [u8],
    content_type: Option<&[u8]>,
    body: &'a [u8],
    now: UnixNanos,
    decoded: &'a mut Vec<u8>,
) -> Result<KeysRequest<'a>, ApiError> {
    if method == Method::Get && query.is_empty() {
        // Most reads have no parameters to check.
        return Ok(KeysRequest::Get { path, recursive: false, sorted: false, quorum: false });
    }
    let has_form = matches!(method, Method::Put | Method::Post) && params::is_form(content_type)?;
    decoded.clear();
    let mut values = FirstValues::default();
    if has_form {
        values.read(body, decoded)?;
    }
    values.read(query, decoded)?;
    interpret(method, path, &Parameters { values, decoded }, now)
}

/// Makes all of etcd's checks in etcd's order, whatever the method.
fn interpret<'a>(
    method: Method,
    path: &'a [u8],
    params: &Parameters<'a>,
    now: UnixNanos,
) -> Result<KeysRequest<'a>, ApiError> {
    let prev_index = params.index(Parameter::PrevIndex, "\"prevIndex\"")?;
    let wait_index = params.index(Parameter::WaitIndex, "\"waitIndex\"")?;
    let recursive = params.flag(Parameter::Recursive, "\"recursive\"")?;
    let sorted = params.flag(Parameter::Sorted, "\"sorted\"")?;
    let wait = params.flag(Parameter::Wait, "\"wait\"")?;
    let dir = params.flag(Parameter::Dir, "\"dir\"")?;
    let quorum = params.flag(Parameter::Quorum, "\"quorum\"")?;
    let stream = params.flag(Parameter::Stream, "\"stream\"")?;

    if wait && method != Method::Get {
        return Err(ApiError::request(ErrorCode::InvalidField, "\"wait\" can only be used with GET requests"));
    }
    let prev_value = params.text(Parameter::PrevValue);
    if prev_value.is_some_and(<[u8]>::is_empty) {
        return Err(ApiError::request(ErrorCode::PrevValueRequired, "\"prevValue\" cannot be empty"));
    }
    let no_value_on_success = params.flag(Parameter::NoValueOnSuccess, "\"noValueOnSuccess\"")?;

    let ttl = match params.text(Parameter::Ttl) {
        None | Some(b"") => None,
        Some(text) => Some(params::parse_u64(text).ok_or_else(|| invalid(ErrorCode::TtlNotANumber, "\"ttl\""))?),
    };
    let prev_exist = match params.text(Parameter::PrevExist) {
        None => None,
        Some(_) => Some(params.flag(Parameter::PrevExist, "prevExist")?),
    };

    let refresh = params.flag(Parameter::Refresh, "refresh")?;
    let value = params.text(Parameter::Value).unwrap_or_default();
    if refresh && !value.is_empty() {
        return Err(ApiError::request(ErrorCode::RefreshValue, "A value was provided on a refresh"));
    }
    if refresh && ttl.is_none() {
        return Err(ApiError::request(ErrorCode::RefreshTtlRequired, "No TTL value set"));
    }

    let new = |method| KeyWrite { dir, ..KeyWrite::new(method, path) };
    let write = |write| KeysRequest::Write { write, no_value_on_success };
    let expires_at = ttl.map(|seconds| now.plus_seconds(seconds));
    Ok(match method {
        Method::Put => {
            let put = new(WriteMethod::Put);
            write(KeyWrite { value, refresh, prev_exist, prev_value, prev_index, expires_at, ..put })
        }
        Method::Post => write(KeyWrite { value, expires_at, ..new(WriteMethod::Post) }),
        Method::Delete => write(KeyWrite { recursive, prev_value, prev_index, ..new(WriteMethod::Delete) }),
        Method::Get | Method::Head | Method::Options | Method::Other => {
            if wait && !quorum {
                KeysRequest::Watch { path, recursive, stream, wait_index }
            } else {
                KeysRequest::Get { path, recursive, sorted, quorum }
            }
        }
    })
}

/// The HTTP status for a successful write. A watch always answers 200.
#[must_use]
pub fn event_status(event: &Event) -> u16 {
    if event.is_created() { 201 } else { 200 }
}

/// Appends the body for an event: the response to a write, or a line of a watch. `no_value` leaves the nodes out, except for
/// removals. A `ttl` is the time that was left when the event happened.
///
/// # Panics
/// A value of the event isn't in memory.
pub fn render_event(out: &mut Vec<u8>, event: &Event, no_value: bool) {
    assert!(event.is_in_memory(), "the values must be read from their files first");
    push_action(out, event);
    if !no_value || event.action.removes() {
        out.extend_from_slice(b",\"node\":");
        push_node(out, &event.node(), event.at);
        if let Some(prev) = event.prev() {
            out.extend_from_slice(b",\"prevNode\":");
            push_node(out, &prev, event.at);
        }
    }
    out.extend_from_slice(b"}\n");
}

/// Appends the start of the body for an event.
pub(super) fn push_action(out: &mut Vec<u8>, event: &Event) {
    out.extend_from_slice(b"{\"action\":\"");
    out.extend_from_slice(event.action.name().as_bytes());
    out.push(b'"');
}

fn push_node(out: &mut Vec<u8>, node: &NodeView<'_>, now: UnixNanos) {
    open_node(out, node, now);
    close_node(out, node);
}

/// Appends a node without its children and its end. The root has no key and no indexes.
pub(super) fn open_node(out: &mut Vec<u8>, node: &NodeView<'_>, now: UnixNanos) {
    if node.key == b"/" {
        out.extend_from_slice(b"{\"dir\":true");
        return;
    }
    push_key(out, node.key);
    if let Some(value) = node.value {
        out.extend_from_slice(b",\"value\":");
        json::push_string(out, value);
    }
    push_kind(out, node, now);
}

/// Appends the start of a node up to its key.
pub(super) fn push_key(out: &mut Vec<u8>, key: &[u8]) {
    out.extend_from_slice(b"{\"key\":");
    json::push_string(out, key);
}

/// Appends the fields of a node that follow its value: `dir`, `expiration` and `ttl`.
pub(super) fn push_kind(out: &mut Vec<u8>, node: &NodeView<'_>, now: UnixNanos) {
    if node.dir {
        out.extend_from_slice(b",\"dir\":true");
    }
    if let Some(expires_at) = node.expires_at {
        out.extend_from_slice(b",\"expiration\":");
        json::push_time(out, expires_at);
        let ttl = ttl_seconds(expires_at, now);
        if ttl != 0 {
            out.extend_from_slice(b",\"ttl\":");
            json::push_i64(out, ttl);
        }
    }
}

pub(super) fn close_node(out: &mut Vec<u8>, node: &NodeView<'_>) {
    if node.key != b"/" {
        out.extend_from_slice(b",\"modifiedIndex\":");
        json::push_u64(out, node.modified.get());
        out.extend_from_slice(b",\"createdIndex\":");
        json::push_u64(out, node.created.get());
    }
    out.push(b'}');
}

/// The seconds until `expires_at`, rounded up. As in etcd, the result is negative if the time has passed.
fn ttl_seconds(expires_at: UnixNanos, now: UnixNanos) -> i64 {
    const NANOS: u64 = 1_000_000_000;
    let ahead = expires_at.nanos_since(now).div_ceil(NANOS) as i64;
    let behind = (now.nanos_since(expires_at) / NANOS) as i64;
    ahead - behind
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const FORM: Option<&[u8]> = Some(b"application/x-www-form-urlencoded");
    const NOW: UnixNanos = UnixNanos::new(1_700_000_000_000_000_000);

    fn rejection(method: Method, query: &str, body: &str) -> String {
        let mut decoded = Vec::new();
        let error = parse(method, b"/k", query.as_bytes(), FORM, body.as_bytes(), NOW, &mut decoded).unwrap_err();
        assert_eq!((error.status(), error.index), (400, EtcdIndex::ZERO));
        format!("{} {}", error.code as u16, String::from_utf8(error.cause).unwrap())
    }

    fn write<'a>(
        method: Method,
        query: &'a str,
        content_type: Option<&[u8]>,
        body: &'a [u8],
        decoded: &'a mut Vec<u8>,
    ) -> (KeyWrite<'a>, bool) {
        match parse(method, b"/k", query.as_bytes(), content_type, body, NOW, decoded).unwrap() {
            KeysRequest::Write { write, no_value_on_success } => (write, no_value_on_success),
            other => panic!("not a write: {other:?}"),
        }
    }

    #[test]
    fn the_first_failing_check_is_reported() {
        let expected = [
            ("prevIndex=x", "203 invalid value for \"prevIndex\""),
            ("waitIndex=", "203 invalid value for \"waitIndex\""),
            ("recursive=2", "209 invalid value for \"recursive\""),
            ("sorted=", "209 invalid value for \"sorted\""),
            ("wait=maybe", "209 invalid value for \"wait\""),
            ("dir=yes", "209 invalid value for \"dir\""),
            ("quorum=x", "209 invalid value for \"quorum\""),
            ("stream=x", "209 invalid value for \"stream\""),
            ("prevValue=", "201 \"prevValue\" cannot be empty"),
            ("noValueOnSuccess=", "209 invalid value for \"noValueOnSuccess\""),
            ("ttl=1.5", "202 invalid value for \"ttl\""),
            ("prevExist=", "209 invalid value for prevExist"),
            ("refresh=x", "209 invalid value for refresh"),
        ];
        let mut query = String::new();
        for (bad, words) in expected.iter().rev() {
            assert_eq!(rejection(Method::Get, bad, ""), *words);
            query = format!("{bad}&{query}");
            assert_eq!(rejection(Method::Get, &query, ""), *words);
        }
        assert_eq!(rejection(Method::Put, "wait=1&prevValue=", ""), "209 \"wait\" can only be used with GET requests");
        assert_eq!(rejection(Method::Put, "refresh=true&value=x", ""), "211 A value was provided on a refresh");
        assert_eq!(rejection(Method::Put, "refresh=true&ttl=", ""), "212 No TTL value set");
        assert_eq!(rejection(Method::Put, "x=%zz", "value=a;b"), "210 invalid semicolon separator in query");
        assert_eq!(rejection(Method::Delete, "x=%zz", "value=a;b"), "210 invalid URL escape \"%zz\"");
    }

    #[test]
    fn the_body_wins_over_the_query_and_the_first_value_over_later_ones() {
        let mut decoded = Vec::new();
        let (got, quiet) = write(
            Method::Put,
            "value=q&ttl=5&noValueOnSuccess=1",
            FORM,
            b"value=a%2Bb+c&value=second&ttl=",
            &mut decoded,
        );
        assert_eq!((got.value, got.expires_at, quiet), (&b"a+b c"[..], None, true));
        let (got, _) = write(Method::Put, "value=q&ttl=5", Some(b"application/json"), b"value=b", &mut decoded);
        assert_eq!((got.value, got.expires_at), (&b"q"[..], Some(NOW.plus_seconds(5))));
        let (got, _) = write(Method::Delete, "recursive=1&prevValue=x", FORM, b"prevValue=y", &mut decoded);
        assert_eq!((got.prev_value, got.recursive, got.method), (Some(&b"x"[..]), true, WriteMethod::Delete));
    }

    #[test]
    fn waiting_with_quorum_is_a_quorum_read() {
        let mut decoded = Vec::new();
        let parsed = parse(Method::Get, b"/k", b"wait=true&quorum=true", None, b"", NOW, &mut decoded).unwrap();
        assert_eq!(parsed, KeysRequest::Get { path: b"/k", recursive: false, sorted: false, quorum: true });
        let parsed = parse(Method::Get, b"/k", b"wait=t&stream=1&waitIndex=7", None, b"", NOW, &mut decoded).unwrap();
        let wait_index = EtcdIndex::new(7);
        assert_eq!(parsed, KeysRequest::Watch { path: b"/k", recursive: false, stream: true, wait_index });
    }

    #[test]
    fn a_plain_get_allocates_nothing() {
        let mut decoded = Vec::new();
        parse(Method::Get, b"/k", b"recursive=false&sorted=true", None, b"", NOW, &mut decoded).unwrap();
        assert_eq!(decoded.capacity(), 0);
    }

    #[test]
    fn remaining_ttls_round_up_and_passed_ones_down() {
        let at = |nanos| UnixNanos::new(nanos);
        assert_eq!(ttl_seconds(at(10_000_000_000), at(0)), 10);
        assert_eq!(ttl_seconds(at(10_000_000_001), at(0)), 11);
        assert_eq!(ttl_seconds(at(5), at(5)), 0);
        assert_eq!(ttl_seconds(at(0), at(999_999_999)), 0);
        assert_eq!(ttl_seconds(at(0), at(1_000_000_000)), -1);
    }

    proptest! {
        #[test]
        fn any_bytes_are_parsed_or_rejected(
            method in 0..5_usize,
            query in proptest::collection::vec(any::<u8>(), 0..48),
            body in proptest::collection::vec(any::<u8>(), 0..48),
            content_type in proptest::option::of(proptest::collection::vec(any::<u8>(), 0..24)),
        ) {
            let method = [Method::Get, Method::Head, Method::Put, Method::Post, Method::Delete][method];
            let mut decoded = Vec::new();
            let parsed = parse(method, b"/k", &query, content_type.as_deref(), &body, NOW, &mut decoded);
            if let Err(error) = parsed {
                prop_assert_eq!((error.status(), error.index), (400, EtcdIndex::ZERO));
            }
        }

        /// A value survives any choice of escapes, in the query and in a form.
        #[test]
        fn an_encoded_value_is_decoded(
            value in proptest::collection::vec(any::<u8>(), 0..48),
            plain in proptest::collection::vec(any::<bool>(), 48),
        ) {
            let mut encoded = String::from("x=1&value=");
            for (byte, plain) in value.iter().zip(plain) {
                match byte {
                    b' ' if plain => encoded.push('+'),
                    b'a'..=b'z' | b'0'..=b'9' | b'/' | b'=' if plain => encoded.push(*byte as char),
                    _ => encoded.push_str(&format!("%{byte:02x}")),
                }
            }
            let mut decoded = Vec::new();
            prop_assert_eq!(write(Method::Put, &encoded, None, b"", &mut decoded).0.value, &value[..]);
            prop_assert_eq!(write(Method::Post, "", FORM, encoded.as_bytes(), &mut decoded).0.value, &value[..]);
        }
    }
}
