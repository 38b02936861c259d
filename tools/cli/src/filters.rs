//! Checks the filters of `ringctl log` and `ringwal log`. An unset variable of a script must not look like an empty history.

/// The value of `--namespace`.
///
/// # Errors
/// No namespace can have this name.
pub fn namespace(name: &str) -> Result<String, &'static str> {
    if name.is_empty() || name.contains('/') {
        return Err("expected the name of a Kubernetes namespace, such as kube-system");
    }
    Ok(name.to_owned())
}

/// A value of `--exclude`.
///
/// # Errors
/// The prefix is empty.
pub fn excluded_prefix(prefix: &str) -> Result<String, &'static str> {
    if prefix.is_empty() {
        return Err("expected the beginning of keys, such as /registry/leases/");
    }
    Ok(prefix.to_owned())
}
