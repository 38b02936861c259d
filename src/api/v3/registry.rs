//! The list of a cluster's gRPC proxies. Each proxy registers with a key in the cluster, in the format of etcd's proxies.

use serde_json::{Value, json};

use super::proto::{Malformed, push_bytes, push_nested, push_number, read};

/// The host name and address of a proxy.
pub type RegisteredProxy = (String, String);

/// Appends the `PutRequest` that registers a proxy below a prefix, for as long as the lease exists.
pub fn push_registration(out: &mut Vec<u8>, prefix: &str, (name, url): &RegisteredProxy, lease: i64) {
    let value = json!({"Op": 0, "Addr": url, "Metadata": json!({"name": name}).to_string()});
    push_bytes(out, 1, format!("{prefix}/{url}").as_bytes());
    push_bytes(out, 2, value.to_string().as_bytes());
    push_number(out, 3, lease.cast_unsigned());
}

/// Appends the `RangeRequest` for all proxies below a prefix.
pub fn push_question(out: &mut Vec<u8>, prefix: &str) {
    push_bytes(out, 1, format!("{prefix}/").as_bytes());
    push_bytes(out, 2, format!("{prefix}0").as_bytes());
}

/// The proxies in the answer to [`push_question`].
///
/// # Errors
/// The message is malformed.
pub fn proxies(response: &[u8]) -> Result<Vec<RegisteredProxy>, Malformed> {
    let mut found = Vec::new();
    read::<Malformed>(response, |field, value| {
        if field == 2 {
            read::<Malformed>(value.bytes()?, |field, value| {
                if field == 5 {
                    found.extend(proxy(value.bytes()?));
                }
                Ok(())
            })?;
        }
        Ok(())
    })?;
    Ok(found)
}

fn proxy(value: &[u8]) -> Option<RegisteredProxy> {
    let value: Value = serde_json::from_slice(value).ok()?;
    let metadata: Value = serde_json::from_str(value["Metadata"].as_str()?).ok()?;
    Some((metadata["name"].as_str()?.to_owned(), value["Addr"].as_str()?.to_owned()))
}

/// Appends a `MemberListResponse` that lists proxies instead of members.
pub fn push_list(out: &mut Vec<u8>, proxies: &[RegisteredProxy]) {
    for (name, url) in proxies {
        push_nested(out, 2, 64, |out| {
            push_bytes(out, 2, name.as_bytes());
            push_bytes(out, 4, url.as_bytes());
        });
    }
}

#[test]
fn proxies_are_registered_and_found_like_etcds() {
    use super::proto::push_message;
    let own = ("vm".to_owned(), "http://127.0.0.1:24792".to_owned());
    let mut put = Vec::new();
    push_registration(&mut put, "pfx", &own, 7);
    let value = br#"{"Op":0,"Addr":"http://127.0.0.1:24792","Metadata":"{\"name\":\"vm\"}"}"#;
    assert!(put.windows(value.len()).any(|part| part == value));
    assert!(put.windows(26).any(|part| part == b"pfx/http://127.0.0.1:24792"));
    let kv = |value: &[u8]| {
        let (mut kv, mut field) = (Vec::new(), Vec::new());
        push_bytes(&mut kv, 5, value);
        push_message(&mut field, 2, &kv);
        field
    };
    assert_eq!(proxies(&[kv(value), kv(b"something else")].concat()), Ok(vec![own]));
}
