//! Reads the case files.

use std::collections::HashSet;
use std::fs;
use std::path::{Path, PathBuf};

use ringd_testkit::transport::Transport;
use serde_json::Value;

use super::server::Profile;

/// The folders of the cases.
pub const KINDS: [&str; 5] = ["v2_http", "v2_ctl", "v3_grpc", "v3_gateway", "v3_ctl"];

/// Cases that aren't run if the server has TLS.
const ONLY_WITHOUT_TLS: [&str; 3] = [
    // The expected output contains `http://`.
    "v2_ctl/member/health",
    "v2_ctl/member/health_forever",
    // The case sets `--cacert`, which conflicts with the variable `ETCDCTL_CACERT` of commands over TLS.
    "v3_ctl/global/empty_values",
];

#[derive(Clone, Debug)]
pub struct Case {
    /// Begins with the folder: `v2_http/keys_basic/get`.
    pub name: String,
    pub content: Value,
}

fn cases_dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/conformance/cases")
}

impl Case {
    pub fn needs(&self) -> impl Iterator<Item = &str> {
        self.content["needs"].as_array().into_iter().flatten().filter_map(Value::as_str)
    }

    /// Whether the case can run with a server that uses `transport`.
    pub fn suits(&self, transport: Transport) -> bool {
        !transport.has_tls || !ONLY_WITHOUT_TLS.contains(&&*self.name)
    }

    /// Whether the case can run on a member of a cluster.
    pub fn suits_a_cluster(&self) -> bool {
        self.needs().all(|need| need == "cluster3" || need == "default-cors")
    }

    /// The servers that the case needs.
    pub fn profile(&self) -> Profile {
        self.needs().fold(Profile::Plain, |profile, need| match need {
            "cors" => Profile::Cors,
            "cluster3" => Profile::Follower,
            "disposable" => Profile::Disposable,
            "single" | "default-cors" | "data-dir" | "documented" => profile,
            other => panic!("{} has an unknown need: {other}", self.name),
        })
    }

    /// Whether the case builds a long value by repeating a text.
    pub fn has_long_value(&self) -> bool {
        let text = self.content.to_string();
        text.contains("\"body_repeat\"") || text.contains("\"$repeat\"")
    }
}

/// The cases of one file.
pub fn load(kind: &str, file: &str) -> Vec<Case> {
    let path = cases_dir().join(format!("{kind}/{file}.json"));
    let bytes = fs::read(&path).unwrap_or_else(|e| panic!("cannot read {}: {e}", path.display()));
    let content: Value = serde_json::from_slice(&bytes).unwrap_or_else(|e| panic!("{}: {e}", path.display()));
    let cases = content["cases"].as_array().unwrap_or_else(|| panic!("{}: no cases", path.display()));
    let named = |case: &Value| format!("{kind}/{}", case["name"].as_str().unwrap_or("?"));
    cases.iter().map(|case| Case { name: named(case), content: case.clone() }).collect()
}

/// The names of the files of a kind, without their extension.
pub fn files(kind: &str) -> Vec<String> {
    let listing = fs::read_dir(cases_dir().join(kind)).expect("the cases are part of the project");
    let names = listing.map(|entry| entry.expect("a file").file_name().to_string_lossy().replace(".json", ""));
    let mut names: Vec<String> = names.collect();
    names.sort();
    names
}

/// The cases of all files of a kind.
pub fn load_all(kind: &str) -> Vec<Case> {
    files(kind).iter().flat_map(|file| load(kind, file)).collect()
}

/// Whether `glob`, in which `*` stands for any text, matches `name`.
pub fn matches(glob: &str, name: &str) -> bool {
    match glob.split_once('*') {
        None => glob == name,
        Some((head, tail)) => name.strip_prefix(head).is_some_and(|rest| {
            (0..=rest.len()).filter(|i| rest.is_char_boundary(*i)).any(|i| matches(tail, &rest[i..]))
        }),
    }
}

#[test]
fn names_are_unique_and_needs_are_known() {
    let mut names = HashSet::new();
    for case in KINDS.into_iter().flat_map(load_all) {
        case.profile();
        assert!(names.insert(case.name.clone()), "{}", case.name);
    }
}

#[test]
fn star_matches_any_text() {
    assert!(matches("v2_http/watch/*", "v2_http/watch/set"));
    assert!(matches("*/stream_*", "v2_http/watch/stream_three"));
    assert!(!matches("v2_http/watch/*", "v2_http/watch_history/x"));
    assert!(!matches("v2_http/watch", "v2_http/watch/x"));
}
