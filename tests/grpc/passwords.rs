//! Hashed and empty passwords, and the claims of signed tokens.

use std::time::{SystemTime, UNIX_EPOCH};

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use ringd_messages::v3::*;
use ringd_testkit::Instance;
use ringd_testkit::v3::{put_request, range_request};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::common::{open, proxy, start};

const SECRET: &str = "a secret that members share";

/// Signs a token with HS256, like a service outside the cluster.
fn sign(claims: &Value) -> String {
    let signed = [&json!({"alg": "HS256"}), claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
    let keyed = |pad: u8| {
        let key: [u8; 64] = std::array::from_fn(|index| SECRET.as_bytes().get(index).unwrap_or(&0) ^ pad);
        Sha256::new_with_prefix(key)
    };
    let signature = keyed(0x5c).chain_update(keyed(0x36).chain_update(&signed).finalize()).finalize();
    format!("{signed}.{}", URL_SAFE_NO_PAD.encode(signature))
}

/// Calls a method of the Auth service in JSON. Returns the message of the error, or the response.
fn call(instance: &Instance, path: &str, request: &Value) -> Result<Value, String> {
    let response = instance.connect().post_json(&format!("/v3/auth/{path}"), &request.to_string()).expect("a response");
    let json = response.json();
    if response.status == 200 { Ok(json) } else { Err(json["message"].as_str().expect("a message").to_owned()) }
}

#[test]
fn requests_set_a_plain_password_or_a_hash_or_lock_the_user() {
    let (instance, _server, client) = start(&[]);
    let hash = bcrypt::hash("hashed", 4).expect("a hash");
    let (hashed, encoded) = (STANDARD.encode(&hash), STANDARD.encode(format!("{hash}\n")));
    let cases = [
        // The fields, and the password after `add` and after `changepw`.
        (json!({"password": "plain"}), Some("plain"), Some("plain")),
        (json!({"hashedPassword": hashed}), Some("hashed"), Some("hashed")),
        (json!({"hashedPassword": format!("{}\n{}", &encoded[..76], &encoded[76..])}), Some("hashed"), Some("hashed")),
        (json!({"password": "plain", "hashedPassword": hashed}), Some("plain"), Some("plain")),
        (json!({"password": "plain", "hashedPassword": "?"}), Some("plain"), Some("plain")),
        (json!({}), Some(""), None),
        (json!({"hashedPassword": STANDARD.encode("plain")}), None, None),
        (json!({"hashedPassword": STANDARD.encode([0xff; 60])}), None, None),
        (json!({"hashedPassword": STANDARD.encode(hash.replace("$04$", "$31$"))}), None, None),
    ];

    let mut expected = vec![("invalid".to_owned(), Some("old")), ("unlocked".to_owned(), Some("plain"))];
    for (number, (mut request, added, changed)) in cases.into_iter().enumerate() {
        for (path, password) in [("add", added), ("changepw", changed)] {
            let name = format!("{path}{number}");
            if path == "changepw" {
                call(&instance, "user/add", &json!({"name": name, "password": "old"})).expect("a user");
            }
            request["name"] = json!(name);
            call(&instance, &format!("user/{path}"), &request).expect("a password");
            expected.push((name, password));
        }
    }

    call(&instance, "user/add", &json!({"name": "invalid", "password": "old"})).expect("a user");
    let refusal = call(&instance, "user/changepw", &json!({"name": "invalid", "hashedPassword": hash}));
    assert!(refusal.expect_err("no base64").ends_with("no password user"));
    call(&instance, "user/add", &json!({"name": "unlocked", "password": "old"})).expect("a user");
    call(&instance, "user/add", &json!({"name": "none", "options": {"no_password": true}})).expect("a user");
    for name in ["unlocked", "none"] {
        call(&instance, "user/changepw", &json!({"name": name})).expect("the user is locked");
        call(&instance, "user/changepw", &json!({"name": name, "password": "plain"})).expect("a password");
    }
    expected.push(("none".to_owned(), None));

    client.enable_auth(&[]);
    for (name, password) in expected {
        let accepted = ["", "old", "plain", "hashed"].into_iter().filter(|tried| client.log_in(&name, tried).is_ok());
        assert_eq!(accepted.collect::<Vec<_>>(), password.as_slice(), "{name}");
    }
}

#[test]
fn an_expensive_hash_delays_no_other_login() {
    let (instance, _server, client) = start(&[]);
    let hash = bcrypt::hash("slow", 4).expect("a hash").replace("$04$", "$17$");
    call(&instance, "user/add", &json!({"name": "slow", "hashedPassword": STANDARD.encode(hash)})).expect("a user");
    client.enable_auth(&[]);

    // These take more time together than a test waits.
    let request = AuthenticateRequest { name: "slow".to_owned(), password: "any".to_owned() };
    let _waiting: Vec<_> = (0..70).map(|_| client.start(Method::Authenticate, &[], &request, true)).collect();
    client.log_in("root", "root").expect("a token");
}

#[test]
fn the_claims_of_signed_tokens_count_as_in_etcd() {
    let secret = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(secret.path(), SECRET).expect("a file");
    let flag = format!("--auth-token=jwt,sign-method=HS256,priv-key={}", secret.path().display());
    let (instance, _server, direct) = start(&[&flag]);
    let (_proxy, address) = proxy(&[&instance], &[]);
    let proxied = open(&address);
    direct.enable_auth(&[]);

    let status = call(&instance, "status", &json!({})).expect("a status");
    let revision: u32 = status["authRevision"].as_str().and_then(|text| text.parse().ok()).expect("a revision");
    let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("a time").as_secs_f64().floor();
    let token_with = |name: &str, value: Option<Value>| {
        let mut claims = json!({"username": "root", "revision": revision, "exp": now + 1000.0});
        let fields = claims.as_object_mut().expect("an object");
        fields.remove(name);
        fields.extend(value.map(|value| (name.to_owned(), value)));
        sign(&claims)
    };

    for (name, value, is_valid) in [
        ("exp", None, true),
        ("exp", Some(json!(0)), true),
        ("exp", Some(json!(now + 1000.5)), true),
        ("exp", Some(json!(now - 0.5)), false),
        ("exp", Some(json!(-1)), false),
        ("exp", Some(json!("never")), false),
        ("exp", Some(Value::Null), false),
        ("nbf", Some(json!(now - 0.5)), true),
        ("nbf", Some(json!(now + 1000.0)), false),
        ("nbf", Some(json!("1")), false),
        ("iat", Some(json!(now + 1000.0)), true),
        ("aud", Some(json!("etcd")), true),
        ("aud", Some(json!(["a", 1])), true),
        ("sub", Some(json!(1)), true),
        ("revision", None, false),
        ("revision", Some(json!(f64::from(revision) + 0.5)), true),
        ("revision", Some(json!(revision.to_string())), false),
        ("revision", Some(json!(revision + 1)), false),
        // The revision before `AuthEnable`, and an older one.
        ("revision", Some(json!(revision - 1)), true),
        ("revision", Some(json!(revision - 2)), false),
        ("revision", Some(json!(-1)), false),
        ("username", None, false),
        ("username", Some(json!(1)), false),
        ("username", Some(json!("nobody")), false),
    ] {
        let token = token_with(name, value.clone());
        let read = direct.call_with(&[("token", &token)], &range_request("k", ""));
        let write = proxied.call_with(&[("token", &token)], &put_request("k", ""));
        assert_eq!((read.is_ok(), write.is_ok()), (is_valid, is_valid), "{name}: {value:?}");
    }
}
