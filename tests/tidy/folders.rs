//! The folders of the core and the storage use only what their headers permit, and the workspace doesn't use the former paths
//! of their modules.

use std::fs;

use super::{is_example, is_test, lex, paths, root, rust_files, without_tests};

/// The root of each crate, and the paths by which other crates name it.
const CRATES: [(&str, &[&str]); 2] =
    [("src/core/", &["ringd_core", "ringd::core", "crate::core"]), ("storage/src/", &["ringd_storage"])];

/// The names in backticks of the paragraph that begins with "It may use".
fn permitted(header: &str) -> Option<Vec<&str>> {
    let (_, rest) = header.split_once("//! It may use ")?;
    let paragraph = rest.lines().take_while(|line| !matches!(*line, "" | "//!"));
    Some(paragraph.flat_map(|line| line.split('`').skip(1).step_by(2)).collect())
}

/// The paths outside of unit tests, with their lines.
fn paths_in(code: &str) -> Vec<(usize, String)> {
    paths(&without_tests(&lex(code))).into_iter().map(|(line, path)| (line, path.join("::"))).collect()
}

/// The rest of each path that begins with `prefix`.
fn below(prefix: &str, paths: &[(usize, String)]) -> Vec<(usize, String)> {
    let rest = |path: &str| Some(path.strip_prefix(prefix)?.strip_prefix("::")?.to_owned());
    paths.iter().filter_map(|(line, path)| Some((*line, rest(path)?))).collect()
}

/// The paths that a file in `folder` must not use. All folders may use the files in the root of the crate.
fn forbidden(source: &str, folder: &str, paths: &[(usize, String)]) -> Vec<(usize, String)> {
    let header = fs::read_to_string(root().join(source).join(folder).join("mod.rs")).unwrap();
    let permitted = permitted(&header).unwrap_or_else(|| panic!("{source}{folder} doesn't say what it may use"));

    let mut found = below("crate", paths);
    found.retain(|(_, path)| {
        let is_inside = |module: &str| format!("{path}::").starts_with(&format!("{module}::"));
        let first = path.split("::").next().unwrap();
        let is_shared = first == "step" || root().join(format!("{source}{first}.rs")).exists();
        !(is_shared
            || first.starts_with(char::is_uppercase)
            || is_inside(folder)
            || permitted.iter().any(|m| is_inside(m)))
    });
    found
}

/// The paths that only exist for programs of earlier releases.
fn former(paths: &[(usize, String)]) -> Vec<(usize, String)> {
    let in_crate = |(source, names): (&'static str, &'static [&'static str])| {
        names.iter().flat_map(|name| below(name, paths)).filter(move |(_, path)| {
            let first = path.split("::").next().unwrap();
            let exists =
                [first.to_owned(), format!("{first}.rs")].iter().any(|name| root().join(source).join(name).exists());
            !(exists || first == "step" || first.starts_with(char::is_uppercase))
        })
    };
    CRATES.into_iter().flat_map(in_crate).collect()
}

#[test]
fn folders_use_only_what_they_may() {
    let (mut wrong, mut count) = (Vec::new(), 0);
    let has_released_paths =
        |file: &str| file.contains("compat") || file.ends_with("old_interface.rs") || is_example(file);
    for file in rust_files().iter().filter(|file| !has_released_paths(file)) {
        let paths = paths_in(&fs::read_to_string(root().join(file)).unwrap());
        let mut found = former(&paths);
        let place = CRATES.iter().find_map(|(source, _)| Some((source, file.strip_prefix(source)?.split_once('/')?.0)));
        if let Some((source, folder)) = place.filter(|_| !is_test(file)) {
            found.extend(forbidden(source, folder, &paths));
            count += 1;
        }
        wrong.extend(found.into_iter().map(|(line, path)| format!("{file}:{line}: {path}")));
    }

    assert!(count > 100, "{count}");
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn forbidden_and_former_paths_are_found() {
    let code = "use crate::{input::Input, cluster::{membership, reconfig}, raft::reads};\nuse crate::replica::Replica;";
    let expected = [(1, "cluster::reconfig".to_owned()), (2, "replica::Replica".to_owned())];
    assert_eq!(forbidden("src/core/", "raft", &paths_in(code)), expected);
    assert_eq!(former(&paths_in("use ringd_storage::{ids::Term, log::wal, wal::Wal};")), [(1, "wal::Wal".to_owned())]);
}
