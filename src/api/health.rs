//! `/health`, `/livez` and `/readyz`: their queries, and responses in etcd 3.6's words. The caller runs the checks.

/// Explains the alarm NOSPACE if the fixed memory exceeds its quota.
pub const MEMORY_IS_FULL: &str = "the memory is full; writes that add data are rejected: delete keys and compact their history, \
    or give the members more memory (--ringd-memory)";

/// The raw query of a health probe. Unknown parameters are ignored.
#[derive(Clone, Copy, Debug)]
pub struct ProbeQuery<'a>(pub &'a [u8]);

impl<'a> ProbeQuery<'a> {
    /// Names and values. A name without `=` has an empty value.
    fn pairs(self) -> impl Iterator<Item = (&'a [u8], &'a [u8])> {
        self.0.split(|&byte| byte == b'&').map(|pair| match pair.iter().position(|&byte| byte == b'=') {
            Some(at) => (&pair[..at], &pair[at + 1..]),
            None => (pair, &b""[..]),
        })
    }

    /// `exclude=NAME`: a failure of this check doesn't count.
    #[must_use]
    pub fn excludes(self, name: &str) -> bool {
        self.pairs().any(|pair| pair == (&b"exclude"[..], name.as_bytes()))
    }

    /// `serializable=true`: the response covers this member only, without asking a quorum.
    pub fn is_serializable(self) -> bool {
        self.pairs().any(|pair| pair == (&b"serializable"[..], &b"true"[..]))
    }

    /// `verbose`, with any value: the response lists the checks even if all succeed.
    pub fn is_verbose(self) -> bool {
        self.pairs().any(|(name, _)| name == b"verbose")
    }
}

/// The name of a check, and its error if it failed.
pub type CheckResult = (&'static str, Result<(), String>);

/// The body of `/health`. `reason` tells why the member isn't healthy. As in etcd, only the failure ends with a newline.
#[must_use]
pub fn health(reason: Option<&str>) -> String {
    match reason {
        None => r#"{"health":"true","reason":""}"#.to_owned(),
        Some(reason) => format!("{{\"health\":\"false\",\"reason\":\"{reason}\"}}\n"),
    }
}

/// The status and body of `/livez` and `/readyz`. The checks are listed if one failed, or if `verbose` is set.
#[must_use]
pub fn render(results: &[CheckResult], verbose: bool) -> (u16, Vec<u8>) {
    let failed = results.iter().any(|(_, result)| result.is_err());
    let mut body = String::new();
    if failed || verbose {
        for (name, result) in results {
            match result {
                Ok(()) => body.push_str(&format!("[+]{name} ok\n")),
                Err(reason) => body.push_str(&format!("[-]{name} failed: {reason}\n")),
            }
        }
    }
    // etcd sends a failure with Go's `http.Error`, which appends a newline.
    body.push_str(if failed { "\n" } else { "ok\n" });
    (if failed { 503 } else { 200 }, body.into_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parameters_are_read() {
        let query = ProbeQuery(b"exclude=NOSPACE&a&serializable=true&verbose&exclude=x");
        assert!(query.excludes("NOSPACE") && query.excludes("x") && !query.excludes("NO"));
        assert!(query.is_serializable() && query.is_verbose());
        let other = ProbeQuery(b"serializable=false&verbosely&exclude=&=&excluded=x&");
        assert!(!other.is_serializable() && !other.is_verbose() && !other.excludes("x"));
        assert!(!ProbeQuery(b"").is_verbose());
        assert!(ProbeQuery(b"verbose=").is_verbose());
    }

    #[test]
    fn responses_equal_etcds() {
        let passed: [CheckResult; 2] = [("a", Ok(())), ("b", Ok(()))];
        assert_eq!(render(&passed, false), (200, b"ok\n".to_vec()));
        assert_eq!(render(&passed, true), (200, b"[+]a ok\n[+]b ok\nok\n".to_vec()));
        assert_eq!(render(&[], true), (200, b"ok\n".to_vec()));
        let failed: [CheckResult; 2] = [("a", Ok(())), ("b", Err("why".to_owned()))];
        for verbose in [false, true] {
            assert_eq!(render(&failed, verbose), (503, b"[+]a ok\n[-]b failed: why\n\n".to_vec()));
        }
    }

    proptest::proptest! {
        #[test]
        fn any_bytes_are_a_query(bytes in proptest::collection::vec(proptest::prelude::any::<u8>(), 0..64)) {
            let query = ProbeQuery(&bytes);
            let _ = (query.excludes("x"), query.is_serializable(), query.is_verbose());
        }
    }
}
