//! The keys under which a kube-apiserver stores objects.

/// Whether the key belongs to the Namespace `name` or to an object in it.
#[must_use]
pub fn is_in_namespace(key: &[u8], name: &str) -> bool {
    let Some(path) = key.strip_prefix(b"/registry/") else { return false };
    let mut parts = path.split(|&byte| byte == b'/');
    let first = parts.next().unwrap_or_default();

    // Custom resources begin with their group, which has a dot. Services are below `services/specs`, and Endpoints below
    // `services/endpoints`.
    if first.contains(&b'.') || first == b"services" {
        parts.next();
    }

    // Without a further part, this is the name of an object outside of all namespaces.
    parts.next() == Some(name.as_bytes()) && parts.next().is_some() != (first == b"namespaces")
}
