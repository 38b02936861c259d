//! Tests of decoding and differences. `tests/tools/kubernetes_values.rs` compares objects with a real kube-apiserver.

mod diffs;
mod formats;
mod fuzz;
mod metadata;
mod secrets;

use ringd_values::{Decoded, Secrets, decode};

const SECRET_KEY: &[u8] = b"/registry/secrets/shop/web";

fn shown(value: impl AsRef<[u8]>) -> Decoded {
    decode(b"/key", value.as_ref(), Secrets::Shown)
}

fn varint(number: u64) -> Vec<u8> {
    if number < 0x80 { vec![number as u8] } else { [vec![number as u8 | 0x80], varint(number >> 7)].concat() }
}

fn int(field: u64, value: i64) -> Vec<u8> {
    [varint(field << 3), varint(value.cast_unsigned())].concat()
}

fn bytes(field: u64, value: impl AsRef<[u8]>) -> Vec<u8> {
    let value = value.as_ref();
    [&varint(field << 3 | 2), &varint(value.len() as u64), value].concat()
}

fn message(field: u64, fields: &[Vec<u8>]) -> Vec<u8> {
    bytes(field, fields.concat())
}

fn pair(field: u64, first: &str, second: &str) -> Vec<u8> {
    message(field, &[bytes(1, first), bytes(2, second)])
}

fn object(version: &str, kind: &str, fields: &[Vec<u8>]) -> Vec<u8> {
    [b"k8s\0".to_vec(), pair(1, version, kind), message(2, fields)].concat()
}

fn metadata(more: &[Vec<u8>]) -> Vec<u8> {
    message(1, &[bytes(1, "web"), bytes(2, ""), bytes(3, "shop"), more.concat()])
}

fn deployment(image: &str) -> Vec<u8> {
    let limits = message(8, &[message(1, &[bytes(1, "cpu"), message(2, &[bytes(1, "500m")])])]);
    let port = message(1, &[int(1, 1), int(2, 0), bytes(3, "http")]);
    let probe = message(10, &[message(1, &[message(3, &[port])]), int(2, 0)]);
    let container = message(2, &[bytes(1, "web"), bytes(2, image), limits, probe]);
    let spec = message(2, &[int(1, 0), message(3, &[message(2, &[container])])]);

    let manager = message(17, &[bytes(1, "kubectl"), message(7, &[bytes(1, r#"{"f:spec":{}}"#)])]);
    object("apps/v1", "Deployment", &[metadata(&[message(8, &[int(1, 1_700_000_000)]), manager]), spec])
}

fn secret(password: &str) -> Vec<u8> {
    let applied = format!(r#"{{"stringData":{{"password":"{password}"}}}}"#);
    let applied = pair(12, "kubectl.kubernetes.io/last-applied-configuration", &applied);
    let fields = [metadata(&[applied]), pair(2, "password", password), pair(2, "user", "admin"), bytes(3, "Opaque")];
    object("v1", "Secret", &fields)
}
