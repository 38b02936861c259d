//! Reads the case files.

use std::collections::HashSet;
use std::fs;
use std::path::{Path, PathBuf};

use ringd_testkit::transport::Transport;
use serde_json::Value;

use super::server::Profile;

/// The name of each test function, the folder of its cases, and the files that it runs.
pub const GROUPS: &[(&str, &str, &str)] = &[
    (
        "v2_http_keys",
        "v2_http",
        "index keys_badparams keys_basic keys_cond_delete keys_cond_more keys_cond_put keys_dirs keys_hidden \
         keys_inorder keys_methods keys_paths",
    ),
    ("v2_http_ttl", "v2_http", "keys_ttl"),
    ("v2_http_watch", "v2_http", "watch watch_history"),
    ("v2_http_sequences", "v2_http", "sequences"),
    ("v2_http_service", "v2_http", "cors members misc stats z_auth zz_disposable"),
    (
        "v2_ctl",
        "v2_ctl",
        "backup connecting execwatch get global help listings ls member mk mkdir rm sequences set update watch z_auth \
         zz_disposable",
    ),
    (
        "v3_grpc",
        "v3_grpc",
        "put range rangestream delete txn compact watch lease race cluster maintenance health lock election z_auth",
    ),
    ("v3_gateway", "v3_gateway", "http kv watch lease cluster maintenance lock election z_auth"),
    (
        "v3_ctl",
        "v3_ctl",
        "del downgrade elect endpoint get global lease lock maintenance member mirror put txn utl watch z_auth",
    ),
];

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

    /// The servers that the case needs.
    pub fn profile(&self) -> Profile {
        self.needs().fold(Profile::Plain, |profile, need| match need {
            "cors" => Profile::Cors,
            "cluster3" => Profile::Cluster,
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

/// Whether `glob`, in which `*` stands for any text, matches `name`.
pub fn matches(glob: &str, name: &str) -> bool {
    match glob.split_once('*') {
        None => glob == name,
        Some((head, tail)) => name.strip_prefix(head).is_some_and(|rest| {
            (0..=rest.len()).filter(|i| rest.is_char_boundary(*i)).any(|i| matches(tail, &rest[i..]))
        }),
    }
}

fn all_cases() -> Vec<Case> {
    GROUPS.iter().flat_map(|(_, kind, files)| files.split(' ').flat_map(|file| load(kind, file))).collect()
}

#[test]
fn every_case_file_belongs_to_one_group() {
    for kind in ["v2_http", "v2_ctl", "v3_grpc", "v3_gateway", "v3_ctl"] {
        let listing = fs::read_dir(cases_dir().join(kind)).expect("the cases are part of the project");
        let mut present: Vec<String> = listing
            .map(|e| e.expect("readable directory").file_name().to_string_lossy().trim_end_matches(".json").to_owned())
            .collect();
        let mut run: Vec<&str> =
            GROUPS.iter().filter(|group| group.1 == kind).flat_map(|group| group.2.split(' ')).collect();
        present.sort();
        run.sort_unstable();
        assert_eq!(present, run);
    }
}

#[test]
fn names_are_unique_and_needs_are_known() {
    let mut names = HashSet::new();
    for case in all_cases() {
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
