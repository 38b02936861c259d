//! Checks of JSON texts that etcd's gateway accepts, rejects and sends.

use proptest::prelude::*;

use super::calls;
use super::read::read;
use super::write::JsonWriter;
use crate::api::v3::rpc::schema::{MessageSchema, RangeRequest, RangeResponse, TxnRequest};
use crate::api::v3::status::{NO_LEADER, Status};

fn to_json(message: &'static MessageSchema, bytes: &[u8]) -> String {
    let mut out = Vec::new();
    let mut writer = JsonWriter::new(message, bytes.len());
    assert_eq!(writer.write_part(bytes, &mut out).map(|used| (used, writer.is_done())), Ok((bytes.len(), true)));
    String::from_utf8(out).unwrap()
}

/// Converts JSON to a message and back.
fn round_trip(message: &'static MessageSchema, json: &str) -> Result<String, String> {
    let mut out = Vec::new();
    read(message, json.as_bytes(), &mut out).map(|_| to_json(message, &out))
}

#[test]
fn accepts_the_same_json_as_etcd() {
    let canonical = r#"{"key":"Zm9v","range_end":"Zm9w","limit":"5","sort_order":"DESCEND"}"#;
    for (json, expected) in [
        (canonical, canonical),
        (r#"{"key":"Zm9v","rangeEnd":"Zm9w","limit":5,"sortOrder":2,"nope":[1,{"a":null}]} x"#, canonical),
        (r#"{"key":"Zm\n9v","range_end":"Zm9w","limit":"5","sort_order":2,"serializable":null}"#, canonical),
        (r#"{"key":"YR=="}"#, r#"{"key":"YQ=="}"#),
        (r#"{"key":"Pz8_","range_end":"YQ"}"#, r#"{"key":"Pz8/","range_end":"YQ=="}"#),
        (r#"{"sort_order":9}"#, r#"{"sort_order":9}"#),
        (r#"{"sort_order":"SIDEWAYS","limit":"5"}"#, r#"{"limit":"5"}"#),
        (
            r#"{"limit":"-5","min_mod_revision":"9223372036854775807"}"#,
            r#"{"limit":"-5","min_mod_revision":"9223372036854775807"}"#,
        ),
        ("  null", "{}"),
        (" \n", "{}"),
    ] {
        assert_eq!(round_trip(&RangeRequest, json).as_deref(), Ok(expected), "{json}");
    }
}

#[test]
fn whole_numbers_can_have_a_fraction_or_an_exponent() {
    for (number, expected) in [
        ("60.0", Some(60)),
        ("6e1", Some(60)),
        ("0.06E+3", Some(60)),
        ("-600e-1", Some(-60)),
        ("1e18", Some(1_000_000_000_000_000_000)),
        ("9007199254740993.0", Some((1 << 53) + 1)),
        ("9.223372036854775807e18", Some(i64::MAX)),
        ("-9223372036854775808.0", Some(i64::MIN)),
        ("9223372036854775808.0", None),
        ("60.00000000000000000001", None),
        ("6e-1", None),
        ("1e300", None),
        ("6.", None),
        ("6e", None),
    ] {
        for json in [format!(r#"{{"limit":{number}}}"#), format!(r#"{{"limit":"{number}"}}"#)] {
            let expected = expected.map(|limit: i64| format!(r#"{{"limit":"{limit}"}}"#));
            assert_eq!(round_trip(&RangeRequest, &json).ok(), expected, "{json}");
        }
    }
    // Text that looks like a number stays as it is.
    let json = r#"{"x":"\"","key":"10e1","serializable":true,"limit":-0.0,"sort_order":2.0}"#;
    let expected = round_trip(&RangeRequest, r#"{"key":"10e1","serializable":true,"limit":0,"sort_order":2}"#);
    assert_eq!(round_trip(&RangeRequest, json), Ok(expected.unwrap()));
}

#[test]
fn errors_name_the_field_and_its_type() {
    for (json, expected) in [
        ("[]", "an object"),
        ("{", "EOF"),
        ("nonsense", "expected ident"),
        (r#"{"key":5}"#, "base64 for `key`"),
        (r#"{"key":"%%%"}"#, "base64 for `key`"),
        (r#"{"key":"Y"}"#, "base64 for `key`"),
        (r#"{"limit":"abc"}"#, "a 64-bit integer for `limit`"),
        (r#"{"sort_order":true}"#, "one of NONE, ASCEND, DESCEND for `sort_order`"),
        (r#"{"limit":""}"#, "a 64-bit integer for `limit`"),
        (r#"{"limit":1.5}"#, "a 64-bit integer for `limit`"),
        (r#"{"limit":9223372036854775808}"#, "a 64-bit integer for `limit`"),
        (r#"{"serializable":"true"}"#, "true or false for `serializable`"),
        (r#"{"key":["YQ=="]}"#, "base64 for `key`"),
    ] {
        let error = read(&RangeRequest, json.as_bytes(), &mut Vec::new()).unwrap_err();
        assert!(error.contains(expected), "{json}: {error}");
    }
    for json in [r#"{"success":{}}"#, r#"{"success":[null]}"#, r#"{"success":"x"}"#] {
        let error = read(&TxnRequest, json.as_bytes(), &mut Vec::new()).unwrap_err();
        assert!(error.contains("`success`"), "{json}: {error}");
    }
    let deep = [r#"{"success":[{"request_txn":"#.repeat(1000), "{}".to_owned(), "}]}".repeat(1000)].concat();
    assert!(read(&TxnRequest, deep.as_bytes(), &mut Vec::new()).unwrap_err().contains("recursion limit"));
}

#[test]
fn fields_outside_of_the_schema_are_left_out() {
    // Field 1001 with a string, `more`, field 1002 with a number, and `count`.
    let bytes = b"\xca\x3e\x03abc\x18\x01\xd0\x3e\x07\x20\x02";
    for cut in 0..bytes.len() {
        let (mut writer, mut out) = (JsonWriter::new(&RangeResponse, bytes.len()), Vec::new());
        let used = writer.write_part(&bytes[..cut], &mut out).unwrap();
        writer.write_part(&bytes[used..], &mut out).unwrap();
        assert_eq!((writer.is_done(), &out[..]), (true, &br#"{"more":true,"count":"2"}"#[..]), "{cut}");
    }
}

#[test]
fn nested_transactions_round_trip() {
    let json = r#"{"compare":[{"target":"CREATE","key":"YQ==","create_revision":"7","range_end":"YXg="}],"success":[{"request_put":{"key":"YQ==","value":"MQ=="}},{"request_txn":{"failure":[{"request_range":{}}]}}]}"#;
    assert_eq!(round_trip(&TxnRequest, json).as_deref(), Ok(json));
}

#[test]
fn errors_have_the_same_form_as_in_etcd() {
    let text = |push: fn(&mut Vec<u8>, &Status)| {
        let mut out = Vec::new();
        push(&mut out, &NO_LEADER);
        String::from_utf8(out).unwrap()
    };
    let words = "etcdserver: no leader";
    assert_eq!(text(calls::push_rejection), format!(r#"{{"error":"{words}","message":"{words}","code":14}}"#));
    assert_eq!(
        text(calls::push_stream_rejection),
        format!(
            r#"{{"error":{{"grpc_code":14,"http_code":503,"message":"{words}","http_status":"Service Unavailable"}}}}"#
        )
    );
}

proptest! {
    #[test]
    fn json_does_not_depend_on_how_a_message_is_split(
        values in proptest::collection::vec(proptest::collection::vec(any::<u8>(), 0..50), 0..6),
        part_bytes in 1_usize..40,
    ) {
        let items = values.iter().map(|value| {
            let value = serde_json::json!({"key": "YQ==", "value": base64::Engine::encode(&base64::engine::general_purpose::STANDARD, value)});
            value.to_string()
        });
        let json = format!(r#"{{"header":{{"revision":"5"}},"kvs":[{}],"count":"3"}}"#, items.collect::<Vec<_>>().join(","));
        let mut bytes = Vec::new();
        read(&RangeResponse, json.as_bytes(), &mut bytes).unwrap();
        let expected = to_json(&RangeResponse, &bytes);
        prop_assert_eq!(&expected, &json.replace("\"kvs\":[],", ""));
        let (mut writer, mut out, mut pending) = (JsonWriter::new(&RangeResponse, bytes.len()), Vec::new(), Vec::new());
        for part in bytes.chunks(part_bytes) {
            pending.extend_from_slice(part);
            let used = writer.write_part(&pending, &mut out).unwrap();
            pending.drain(..used);
        }
        prop_assert!(writer.is_done() && pending.is_empty());
        prop_assert_eq!(String::from_utf8(out).unwrap(), expected);
    }

    #[test]
    fn random_bytes_do_not_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200), length in 0_usize..300) {
        let mut out = Vec::new();
        let _ = JsonWriter::new(&RangeResponse, length).write_part(&bytes, &mut out);
        let _ = read(&TxnRequest, &bytes, &mut out);
    }
}
