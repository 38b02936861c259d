//! The data of Secrets appears only on request.

use ringd_values::{Format, Secrets, decode, diff, summary};

use crate::{SECRET_KEY, secret};

/// Its base64 and its hex can be recognized at any offset.
const PASSWORD: &str = "zzzzzzzzzzzz";

fn has_password(text: &str) -> bool {
    ["zzzz", "enp6", "7a 7a"].iter().any(|part| text.contains(part))
}

#[test]
fn data_is_hidden_until_it_is_requested() {
    let json = br#"{"kind":"Secret","apiVersion":"v1","data":{"password":"enp6"}}"#;
    for (key, value) in [(SECRET_KEY, &*secret(PASSWORD)), (b"/copy", &secret(PASSWORD)), (b"/copy", json)] {
        let hidden = decode(key, value, Secrets::Hidden);
        assert!(hidden.has_hidden && hidden.text.contains("password: (hidden)") && !has_password(&hidden.text));

        let shown = decode(key, value, Secrets::Shown);
        assert!(!shown.has_hidden && shown.text.contains("password: enp6"));

        let truncated = decode(key, &value[..value.len() - 1], Secrets::Hidden);
        assert!(truncated.has_hidden && !has_password(&truncated.text));
    }
    assert_eq!(decode(SECRET_KEY, b"k8s:enc:kms:v2:vault:\0", Secrets::Hidden).format, Format::Encrypted);
}

#[test]
fn annotations_may_be_encoded_copies() {
    let json = br#"{"kind":"Secret","apiVersion":"v1","metadata":{"annotations":{"applied":"H4sIenp6"}}}"#;
    assert!(decode(SECRET_KEY, json, Secrets::Hidden).text.contains("applied: (hidden)"));
}

#[test]
fn a_diff_names_the_data_that_has_changed() {
    let text = diff(SECRET_KEY, Some(&secret("old")), Some(&secret(PASSWORD)), Secrets::Hidden).text;
    assert!(text.contains("-  password: (hidden)\n+  password: (hidden, changed)\n   user: (hidden)\n"), "{text}");
    assert!(!has_password(&text), "{text}");
}

#[test]
fn damage_does_not_reveal_data() {
    let intact = secret(PASSWORD);
    for (at, byte) in (0..intact.len()).flat_map(|at| (0..=255).map(move |byte| (at, byte))) {
        // Damage in the middle of a word can't change the structure.
        if intact[at.saturating_sub(1)..=at].iter().all(u8::is_ascii_alphabetic) && byte != 0 {
            continue;
        }
        let mut value = intact.clone();
        value[at] = byte;

        let text = decode(SECRET_KEY, &value, Secrets::Hidden).text + &summary(&value).unwrap_or_default();
        assert!(!has_password(&text), "byte {at} is {byte}: {text}");
    }
}
