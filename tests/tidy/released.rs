//! Only the code for earlier releases uses the released types that have a successor.

use std::fs;

use super::{absolute, lex, paths, root, rust_files};

/// The end of each released path, and the module of its successor.
const SUCCESSORS: &[(&str, &str)] = &[
    ("payload::Command", "payload::command"),
    ("payload::Proposal", "payload::command"),
    ("members::Meaning", "payload::command"),
    ("payload::ItemClass", "payload::item_class"),
    ("event::Input", "input"),
    ("event::Effects", "effects"),
    ("event::Notice", "effects"),
    ("event::ProposalFailure", "outcome"),
    ("event::ProposalOutcome", "outcome"),
    ("event::ProposalResponse", "outcome"),
    ("api::route", "api::router"),
    ("v3::method", "v3::rpc"),
    ("json::schema", "v3::rpc"),
    ("config::Config", "config::server"),
    ("metrics::Scrape", "metrics::scrape"),
    ("peer_frame::PeerFrame", "peer_frame"),
];

fn successor(path: &str) -> Option<&'static str> {
    if path.starts_with("ringd_messages::") && !path.starts_with("ringd_messages::v3") {
        return Some("ringd_messages::v3");
    }

    let path = format!("::{path}::");
    SUCCESSORS.iter().find(|(released, _)| path.contains(&format!("::{released}::"))).map(|(_, module)| *module)
}

fn violations(file: &str, code: &str) -> Vec<String> {
    let describe = |(line, segments): (usize, Vec<String>)| {
        let path = absolute(file, &segments).join("::");
        successor(&path).map(|module| format!("{file}:{line}: {path} can't grow: use its successor in {module}"))
    };
    paths(&lex(code)).into_iter().filter_map(describe).collect()
}

#[test]
fn the_workspace_uses_the_successors() {
    let files = rust_files().into_iter().filter(|file| !file.contains("compat") && !file.ends_with("old_interface.rs"));
    let wrong: Vec<_> =
        files.flat_map(|file| violations(&file, &fs::read_to_string(root().join(&file)).unwrap())).collect();
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn released_paths_are_found() {
    let count = |code| violations("src/api/access.rs", code).len();
    assert_eq!(
        count(
            "use super::route::Route; use ringd_messages::Method; use ringd_storage::payload::{Command, ProposalId};"
        ),
        3
    );
    assert_eq!(
        count(
            "use super::router::Route; use ringd_messages::v3::Method; use ringd_storage::payload::command::Command;"
        ),
        0
    );
}
