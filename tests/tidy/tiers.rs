//! Checks that each test belongs to a tier, and that those of `cargo test` use nothing that needs root or an idle machine.

use std::fs;

use super::{Token, lex, root, rust_files};

const TIERS: [&str; 3] = ["tests/fast.rs", "tests/system.rs", "tests/soak.rs"];
/// These have their own `Cargo.toml`.
const CRATES: [&str; 2] = ["tests/sim/", "tests/support/"];
/// Items of the testkit that are only for the system tests and the soak.
const NOT_FAST: [&str; 9] = [
    "with_elections",
    "with_network",
    "TestDisk",
    "LoopDisk",
    "FuseDisk",
    "etcd_program",
    "program_in_path",
    "installed_path",
    "Browser",
];

fn tokens(file: &str) -> Vec<Token> {
    lex(&fs::read_to_string(root().join(file)).unwrap()).into_iter().map(|(_, token)| token).collect()
}

/// The files of the modules that a test program declares.
fn files_of(tier: &str) -> Vec<String> {
    let (mut folders, mut modules) = (vec!["tests"], Vec::new());
    let tokens = tokens(tier);
    for pair in tokens.windows(2) {
        match pair {
            [Token::Word(name), Token::Mark('{')] => folders.push(name),
            [Token::Word(name), Token::Mark(';')] => modules.push(format!("{}/{name}", folders.join("/"))),
            [_, Token::Mark('}')] => drop(folders.pop()),
            _ => {}
        }
    }

    let is_in = |file: &str, module: &str| file.strip_prefix(module).is_some_and(|rest| rest.starts_with(['.', '/']));
    rust_files().into_iter().filter(|file| modules.iter().any(|module| is_in(file, module))).collect()
}

/// Cargo doesn't notice a file that no program includes.
#[test]
fn every_file_belongs_to_a_tier() {
    let included = TIERS.map(files_of).concat();
    let mut others = rust_files();
    others.retain(|file| file.starts_with("tests/") && !CRATES.iter().any(|folder| file.starts_with(folder)));
    others.retain(|file| !included.contains(file) && !TIERS.contains(&&**file));
    assert!(others.is_empty(), "add these to one of {TIERS:?}: {others:#?}");
}

#[test]
fn fast_tests_use_no_faults_and_no_other_programs() {
    let files = files_of(TIERS[0]);
    assert!(files.len() > 50, "{files:?}");
    for file in files {
        for token in tokens(&file) {
            let Token::Word(word) = token else { continue };
            assert!(!NOT_FAST.contains(&&*word), "{file} uses {word}: move the test to {}", TIERS[1]);
        }
    }
}
