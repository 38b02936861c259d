//! Counts the calls of the v3 API by the version of the client library, which etcd's clients send as `client-api-version`.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use super::cells::{LabeledValue, get};

/// Number of counters after which the calls of further versions are counted together, because clients can send any
/// text. A version can have two counters: for unary and for streaming calls.
const COUNTERS_MAX: usize = 100;
/// Versions are shorter than this. Other texts are counted as the version `other`.
const VERSION_BYTES_MAX: usize = 32;

/// The number of unary or of streaming calls from clients of one version.
#[derive(Debug)]
struct VersionCount {
    version: Box<str>,
    is_stream: bool,
    calls: Rc<Cell<u64>>,
}

#[derive(Debug, Default)]
pub struct ClientVersions(RefCell<Vec<VersionCount>>);

impl ClientVersions {
    /// The counter for the calls of a client.
    #[must_use]
    pub fn of(&self, version: Option<&[u8]>, is_stream: bool) -> Rc<Cell<u64>> {
        let mut counts = self.0.borrow_mut();
        let mut version = match version {
            None => "unknown",
            Some(text) => std::str::from_utf8(text).ok().filter(|_| text.len() < VERSION_BYTES_MAX).unwrap_or("other"),
        };
        let find = |counts: &[VersionCount], version: &str| {
            let same = counts.iter().find(|count| (&*count.version, count.is_stream) == (version, is_stream));
            same.map(|count| Rc::clone(&count.calls))
        };
        if let Some(calls) = find(&counts, version) {
            return calls;
        }
        if counts.len() >= COUNTERS_MAX {
            version = "other";
            if let Some(calls) = find(&counts, version) {
                return calls;
            }
        }
        let calls = Rc::default();
        counts.push(VersionCount { version: version.into(), is_stream, calls: Rc::clone(&calls) });
        calls
    }

    pub(super) fn samples(&self) -> Vec<LabeledValue> {
        let sample = |count: &VersionCount| {
            let kind = if count.is_stream { "stream" } else { "unary" };
            (vec![("client_api_version", count.version.to_string()), ("type", kind.to_owned())], get(&count.calls))
        };
        self.0.borrow().iter().map(sample).collect()
    }
}

#[test]
fn the_number_of_versions_is_limited() {
    let versions = ClientVersions::default();
    let count = |version: Option<&[u8]>, is_stream| super::add(&versions.of(version, is_stream), 1);
    count(None, false);
    count(Some(b"3.7"), false);
    count(Some(b"3.7"), true);
    count(Some(b"3.7"), false);
    count(Some(b"\xff"), false);
    count(Some(&[b'x'; 1000]), false);
    (0..1000).for_each(|number| count(Some(format!("v{number}").as_bytes()), false));
    let samples = versions.samples();
    let value = |version: &str, kind: &str| {
        let labels = vec![("client_api_version", version.to_owned()), ("type", kind.to_owned())];
        samples.iter().find(|(known, _)| *known == labels).map(|(_, value)| *value)
    };
    assert_eq!((value("unknown", "unary"), value("3.7", "unary")), (Some(1.0), Some(2.0)));
    assert_eq!((value("3.7", "stream"), value("v0", "unary")), (Some(1.0), Some(1.0)));
    assert!(samples.len() == COUNTERS_MAX && value("other", "unary") > Some(900.0));
}
