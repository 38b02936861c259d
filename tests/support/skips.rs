//! Reports tests that this machine cannot run, which Cargo counts as passed.

use std::fs::File;
use std::io::{self, Write as _};

use crate::programs::find_in_path;

/// Reports that a test or a part of it was skipped. `tests/run` counts the reports in the file that `SKIPPED_TESTS_FILE` names.
pub fn skip(test: &str, why: &str) {
    // `eprintln!` would be captured by the test harness. Each line is one write, so that lines of several tests don't mix.
    let _ = io::stderr().write_all(format!("skipped {test}: {why}\n").as_bytes());

    let Some(path) = std::env::var_os("SKIPPED_TESTS_FILE") else { return };
    let program = std::env::current_exe().expect("the path of this program");
    // `test` may describe a part of a test, or several tests. The harness names the thread after the test.
    let thread = std::thread::current();
    let name = thread.name().filter(|name| *name != "main").unwrap_or(test);
    let line = format!("{}\t{name}\t{}\n", program.display(), why.replace(['\t', '\n'], " "));
    let file = File::options().create(true).append(true).open(path);
    file.and_then(|mut file| file.write_all(line.as_bytes())).expect("SKIPPED_TESTS_FILE names a writable file");
}

/// Whether a program is on PATH. If not, reports that the running test is skipped.
pub fn has_program(program: &str) -> bool {
    let is_found = find_in_path(program).is_some();
    if !is_found {
        skip(std::thread::current().name().unwrap_or("a test"), &format!("{program} is not installed"));
    }
    is_found
}
