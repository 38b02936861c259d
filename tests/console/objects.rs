//! Kubernetes objects in protobuf, as a kube-apiserver stores them.

/// A field with a length.
fn field(number: u8, content: impl AsRef<[u8]>) -> Vec<u8> {
    let mut bytes = Vec::new();
    prost::encoding::bytes::encode(number.into(), &content.as_ref().to_vec(), &mut bytes);
    bytes
}

fn stored(version: &str, kind: &str, fields: &[Vec<u8>]) -> Vec<u8> {
    [b"k8s\0".to_vec(), field(1, [field(1, version), field(2, kind)].concat()), field(2, fields.concat())].concat()
}

/// A Deployment in the namespace `shop`. Its image comes after the first 256 bytes.
pub fn deployment(name: &str, image: &str, manager: &str) -> Vec<u8> {
    let labels = ["component", "instance", "managed-by", "name", "owner", "part-of", "team"]
        .map(|label| field(11, [field(1, format!("app.kubernetes.io/{label}")), field(2, "shop")].concat()));
    let managed = [field(1, manager), field(2, "Update"), field(3, "apps/v1")].concat();
    let metadata = [field(1, name), field(3, "shop"), labels.concat(), field(17, managed)].concat();
    let container = [field(1, name), field(2, image)].concat();
    stored("apps/v1", "Deployment", &[field(1, metadata), field(2, field(3, field(2, field(2, container))))])
}

/// The Namespace `shop`. Its deletion begins when it gets a `deletionTimestamp`.
pub fn namespace(is_terminating: bool) -> Vec<u8> {
    let deletion = if is_terminating { field(9, [8, 1]) } else { Vec::new() };
    stored("v1", "Namespace", &[field(1, [field(1, "shop"), deletion].concat())])
}

/// The Secret `shop/db`.
pub fn secret(password: &str) -> Vec<u8> {
    let metadata = [field(1, "db"), field(3, "shop")].concat();
    stored("v1", "Secret", &[field(1, metadata), field(2, [field(1, "password"), field(2, password)].concat())])
}
