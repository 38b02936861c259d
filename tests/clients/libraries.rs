//! Runs scripts that use client libraries for etcd. `install.sh` installs the libraries.

use std::fs;
use std::path::Path;

use ringd_testkit::Instance;

use super::scripts::{Library, NODE_ETCD, NODE_ETCD3, PYTHON_ETCD, PYTHON_ETCD3, run};

fn test_with_ringd(library: &Library) {
    let instance = Instance::new();
    let _server = instance.start();
    run(library.command(), &instance, library.groups);
}

#[test]
fn python_etcd_works_with_ringd() {
    test_with_ringd(&PYTHON_ETCD);
}

#[test]
fn node_etcd_works_with_ringd() {
    test_with_ringd(&NODE_ETCD);
}

#[test]
fn python_etcd3_works_with_ringd() {
    test_with_ringd(&PYTHON_ETCD3);
}

#[test]
fn node_etcd3_works_with_ringd() {
    test_with_ringd(&NODE_ETCD3);
}

#[test]
fn all_groups_of_the_scripts_are_run() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/clients");
    for (library, start) in
        [(PYTHON_ETCD, "@check(\""), (PYTHON_ETCD3, "@check(\""), (NODE_ETCD, "GROUPS."), (NODE_ETCD3, "GROUPS.")]
    {
        let script = fs::read_to_string(folder.join(library.script)).expect("the script");
        let mut found: Vec<&str> = script
            .lines()
            .filter_map(|line| line.strip_prefix(start))
            .map(|rest| rest.split(['"', ' ']).next().unwrap_or_default())
            .collect();
        found.dedup();
        assert_eq!(found, library.groups, "{}", library.script);
    }
}

#[test]
fn the_lock_file_names_no_registry() {
    // Each machine can use its own registry. The hashes identify the packages.
    let lock: serde_json::Value = serde_json::from_str(NODE_ETCD.versions).expect("JSON");
    let packages = lock["packages"].as_object().expect("packages");
    assert!(packages.len() > 1);
    for (name, package) in packages.iter().filter(|(name, _)| !name.is_empty()) {
        assert!(package["resolved"].is_null(), "{name}: install with omit-lockfile-registry-resolved=true");
        assert!(package["integrity"].is_string(), "{name} has no hash");
    }
}
