//! Runs recorded cases against `ringd` and `ringctl`. `../README.md` describes the cases.
//!
//! Cases compare index numbers and revisions, so a server runs one case at a time.

pub mod cases;
mod context;
mod ctl;
mod gateway;
mod grpc_steps;
mod http;
mod matching;
mod proto;
mod server;
mod steps;

use std::path::{Path, PathBuf};

use ringd_testkit::transport::Transport;
use ringd_testkit::{build_program, ringd_program};

use cases::Case;
use server::Servers;
pub use server::{MEMBERS, Profile};

fn setting(name: &str) -> Option<String> {
    std::env::var(format!("RINGD_CONFORMANCE_{name}")).ok().filter(|value| !value.is_empty())
}

fn is_named(program: &Path, name: &str) -> bool {
    program.file_name().is_some_and(|file_name| file_name == name)
}

/// Whether `RINGD_CONFORMANCE_ONLY` selects the case, and the case is for this client and transport.
fn is_selected(case: &Case) -> bool {
    let is_etcdctl = setting("CTL").is_some_and(|program| is_named(Path::new(&program), "etcdctl"));
    setting("ONLY").is_none_or(|only| only.split(',').any(|glob| cases::matches(glob, &case.name)))
        && case.suits(Transport::selected())
        && !(is_etcdctl && case.needs().any(|need| need == "documented"))
}

/// Runs cases one after the other, each on the servers that `profile_of` returns. Panics with the reports of all cases that failed.
pub fn run(mut cases: Vec<Case>, profile_of: impl Fn(&Case) -> Profile) {
    assert!(!cases.is_empty(), "the test has no cases");
    cases.retain(is_selected);
    cases.sort_by_key(&profile_of);
    let server = setting("SERVER").map_or_else(ringd_program, PathBuf::from);
    let ctl = setting("CTL").map_or_else(|| build_program("ringctl"), PathBuf::from);

    let mut failures = Vec::new();
    let needs_same_servers = |first: &Case, second: &Case| {
        profile_of(first) == profile_of(second) && profile_of(first) != Profile::Disposable
    };
    for batch in cases.chunk_by(needs_same_servers) {
        let servers = Servers::start(&server, &ctl, profile_of(&batch[0]));
        for case in batch {
            let run_case = match case.name.split('/').next() {
                Some("v3_grpc" | "v3_gateway") => grpc_steps::run_case,
                Some("v3_ctl") => grpc_steps::run_ctl_case,
                _ => steps::run_case,
            };
            let result = run_case(&servers.target, &case.content);
            assert!(!servers.has_exited(), "a server has exited during {}: {result:?}", case.name);
            failures.extend(result.err().map(|failure| format!("FAIL {}\n{failure}", case.name)));
        }
    }

    assert!(failures.is_empty(), "{} of {} cases failed\n\n{}\n", failures.len(), cases.len(), failures.join("\n\n"));
}
