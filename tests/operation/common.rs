//! What the tests of operation share.

use std::collections::{BTreeMap, BTreeSet};

use ringd_testkit::{Instance, Server, free_port};

pub const SIGTERM: i32 = 15;

/// All samples of `/metrics` by their names with labels. Checks the format of the text, too.
pub fn samples(instance: &Instance) -> BTreeMap<String, f64> {
    let text = instance.metrics();
    let mut types = BTreeMap::new();
    let mut helped = BTreeSet::new();
    let mut samples = BTreeMap::new();
    for line in text.lines() {
        if let Some(rest) = line.strip_prefix("# HELP ") {
            assert!(helped.insert(rest.split(' ').next().expect("a name").to_owned()), "{line}");
        } else if let Some(rest) = line.strip_prefix("# TYPE ") {
            let (name, kind) = rest.split_once(' ').expect("name and type");
            assert!(["counter", "gauge", "histogram"].contains(&kind), "{line}");
            assert!(types.insert(name.to_owned(), kind.to_owned()).is_none(), "{line}");
        } else {
            let (name, value) = line.rsplit_once(' ').expect("name and value");
            let bare = name.split('{').next().expect("a name");
            let declared = types.get(bare).map(String::as_str);
            let is_of_histogram = ["_bucket", "_sum", "_count"].iter().any(|suffix| {
                bare.strip_suffix(suffix).and_then(|family| types.get(family)).is_some_and(|kind| kind == "histogram")
            });
            assert!(declared.is_some_and(|kind| kind != "histogram") || is_of_histogram, "not declared: {line}");
            let value: f64 = value.parse().expect("a number");
            assert!(samples.insert(name.to_owned(), value).is_none(), "twice: {line}");
        }
    }
    assert!(types.keys().all(|name| helped.contains(name)), "a metric without help");
    samples
}

/// Adds a member that never starts, and doesn't count for the quorum.
pub fn add_learner(instance: &Instance) {
    let body = format!(r#"{{"peerURLs":["http://127.0.0.1:{}"],"isLearner":true}}"#, free_port());
    let response = instance.request("POST", "/v3/cluster/member/add", &body);
    assert_eq!(response.status, 200, "{}", response.text());
}

/// Stops the server and returns its log.
pub fn stop(mut server: Server) -> String {
    server.signal(SIGTERM);
    server.wait_for_exit();
    server.stderr()
}
