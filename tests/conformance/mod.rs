//! Runs the conformance cases against the `ringd` and `ringctl` binaries. `README.md` describes the cases.
//!
//! Cases compare index numbers and revisions, so a server runs one case at a time. Several servers share the cases of a group.

mod cases;
mod context;
mod ctl;
mod gateway;
mod grpc_steps;
mod http;
mod matching;
mod proto;
mod server;
mod steps;

use std::collections::BTreeMap;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Condvar, Mutex};
use std::thread;
use std::time::Instant;

use ringd_testkit::transport::{self, Transport};

use cases::{Case, GROUPS};
use server::{MEMBERS, Profile, Programs, Servers};

/// The default number of servers that share the [`Profile::Plain`] cases of a group. Most cases wait for disks, TTLs or
/// watches, and need little processor time.
const SERVERS: usize = 4;

/// Writes a line to the terminal. `eprintln!` would be captured by the test harness.
fn report(line: &str) {
    writeln!(std::io::stderr(), "conformance: {line}").ok();
}

fn setting(name: &str) -> Option<String> {
    std::env::var(format!("RINGD_CONFORMANCE_{name}")).ok().filter(|value| !value.is_empty())
}

/// How many servers share a group, by the value of `RINGD_CONFORMANCE_SERVERS`.
fn servers_of_a_group(number: Option<&str>) -> usize {
    let Some(number) = number else { return SERVERS };
    let servers = number.parse::<usize>().ok().filter(|servers| *servers > 0);
    servers.unwrap_or_else(|| panic!("RINGD_CONFORMANCE_SERVERS is {number:?}; use a number from 1"))
}

/// Whether a case runs on this member, by the value of `RINGD_CONFORMANCE_MEMBER`.
fn is_member_selected(selection: Option<&str>, member: usize, position: usize) -> bool {
    match selection {
        None => position % MEMBERS == member,
        Some("all") => true,
        Some(number) => {
            let selected = number.parse::<usize>().ok().filter(|selected| *selected < MEMBERS);
            selected.unwrap_or_else(|| panic!("RINGD_CONFORMANCE_MEMBER is {number:?}; use 0, 1, 2 or all")) == member
        }
    }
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

/// Cases for servers with the same profile.
struct Batch {
    profile: Profile,
    /// The member of the cluster that receives the requests.
    member: usize,
    /// Each case with its position in the report.
    cases: Vec<(usize, Case)>,
}

#[derive(Default)]
struct Results {
    passed: usize,
    /// By the position in the report.
    failures: BTreeMap<usize, String>,
}

fn run_group(name: &str) {
    let (_, kind, files) = GROUPS.iter().find(|group| group.0 == name).expect("the test names a group");
    let mut batches: BTreeMap<Profile, Vec<(usize, Case)>> = BTreeMap::new();
    for case in files.split(' ').flat_map(|file| cases::load(kind, file)).filter(is_selected).enumerate() {
        batches.entry(case.1.profile()).or_default().push(case);
    }
    run(name, kind, batches.into_iter().map(|(profile, cases)| Batch { profile, member: 0, cases }).collect());
}

/// Runs the cases that need at most `cluster3` and `default-cors` against clusters of three members. Each case runs on one
/// member, or on those that `RINGD_CONFORMANCE_MEMBER` selects.
fn run_on_members(kind: &str) {
    let selection = setting("MEMBER");
    let files = GROUPS.iter().filter(|group| group.1 == kind).flat_map(|group| group.2.split(' '));
    let suits_any_server = |case: &Case| case.needs().all(|need| need == "cluster3" || need == "default-cors");
    let cases: Vec<Case> = files.flat_map(|file| cases::load(kind, file)).filter(suits_any_server).collect();
    let batches = |member| {
        let cases = cases.iter().enumerate().filter(|(position, case)| {
            is_member_selected(selection.as_deref(), member, *position) && is_selected(case)
        });
        let cases = cases.map(|(position, case)| (position * MEMBERS + member, case.clone()));
        let (long, short) = cases.partition(|(_, case)| case.has_long_value());
        [(Profile::Cluster, short), (Profile::PatientCluster, long)].map(|(profile, cases)| Batch {
            profile,
            member,
            cases,
        })
    };
    run(&format!("{kind} on members"), kind, (0..MEMBERS).flat_map(batches).collect());
}

/// The permission to run a group. Each group has up to 18 servers, and cases with TTLs of a second fail if these have to wait for a
/// processor.
struct GroupPermit;

static RUNNING_GROUPS: Mutex<usize> = Mutex::new(0);
static GROUP_ENDED: Condvar = Condvar::new();

impl GroupPermit {
    fn acquire() -> Self {
        let groups_max = thread::available_parallelism().map_or(1, usize::from) + 1;
        let running =
            RUNNING_GROUPS.lock().and_then(|running| GROUP_ENDED.wait_while(running, |running| *running >= groups_max));
        *running.expect("no thread has panicked with the lock") += 1;
        Self
    }
}

impl Drop for GroupPermit {
    fn drop(&mut self) {
        *RUNNING_GROUPS.lock().expect("no thread has panicked with the lock") -= 1;
        GROUP_ENDED.notify_one();
    }
}

/// Runs batches at the same time, and panics with the reports of all cases that failed.
fn run(group: &str, kind: &str, mut batches: Vec<Batch>) {
    let servers_max = servers_of_a_group(setting("SERVERS").as_deref());
    let _permit = GroupPermit::acquire();
    let begun = Instant::now();
    batches.retain(|batch| !batch.cases.is_empty());
    let server = setting("SERVER").map_or_else(|| env!("CARGO_BIN_EXE_ringd").into(), PathBuf::from);
    let ctl = match setting("CTL") {
        Some(path) => path.into(),
        None if kind.ends_with("_ctl") && !batches.is_empty() => ringd_testkit::build_program("ringctl"),
        None => PathBuf::new(),
    };
    let programs = Programs { server, ctl };
    let results = Mutex::new(Results::default());
    thread::scope(|scope| {
        for batch in &batches {
            scope.spawn(|| batch.run(&programs, servers_max, &results));
        }
    });
    let Results { passed, failures } = results.into_inner().expect("no thread has panicked with the lock");
    let (failed, seconds) = (failures.len(), begun.elapsed().as_secs());
    report(&format!("{group}: {passed} passed, {failed} failed ({seconds} s)"));
    let failures: Vec<String> = failures.into_values().collect();
    assert!(failures.is_empty(), "{failed} cases failed\n\n{}\n", failures.join("\n\n"));
}

impl Batch {
    /// Runs the cases on up to `servers_max` servers.
    fn run(&self, programs: &Programs, servers_max: usize, results: &Mutex<Results>) {
        let servers = match self.profile {
            Profile::Plain => servers_max,
            Profile::Cors | Profile::Cluster | Profile::PatientCluster | Profile::Disposable => 1,
        };
        let next = AtomicUsize::new(0);
        thread::scope(|scope| {
            for _ in 0..servers.min(self.cases.len()) {
                scope.spawn(|| self.run_on_one_server(programs, &next, results));
            }
        });
    }

    /// Takes cases until none is left, and runs them one after the other. `next` is the next case for all servers of the batch.
    fn run_on_one_server(&self, programs: &Programs, next: &AtomicUsize, results: &Mutex<Results>) {
        let mut servers = None;
        while let Some((position, case)) = self.cases.get(next.fetch_add(1, Ordering::Relaxed)) {
            let begun = Instant::now();
            let result = self.run_case(programs, &mut servers, case);
            if setting("VERBOSE").is_some() {
                let word = if result.is_ok() { "ok  " } else { "FAIL" };
                report(&format!("{word} {} ({:.1} s)", case.name, begun.elapsed().as_secs_f64()));
            }
            let mut results = results.lock().expect("no thread has panicked with the lock");
            match result {
                Ok(()) => results.passed += 1,
                Err(failure) => {
                    results.failures.insert(*position, format!("FAIL {}\n{failure}", case.name));
                }
            }
        }
    }

    /// Runs a case on the servers in `running`, or on new ones if it is `None`. Afterwards, `running` has the servers that the
    /// next case can use.
    fn run_case(&self, programs: &Programs, running: &mut Option<Servers>, case: &Case) -> Result<(), String> {
        let servers = running.take().unwrap_or_else(|| Servers::start(programs, self.profile, self.member));
        let run_case = match case.name.split('/').next() {
            Some("v3_grpc" | "v3_gateway") => grpc_steps::run_case,
            Some("v3_ctl") => grpc_steps::run_ctl_case,
            _ => steps::run_case,
        };
        let result = run_case(&servers.target, &case.content);
        if let Some(log) = servers.log_of_exited() {
            return Err(format!("{}\n  the server exited\n{log}", result.err().unwrap_or_default()));
        }
        if self.profile != Profile::Disposable {
            *running = Some(servers);
        }
        result
    }
}

#[test]
fn settings_that_select_no_server_are_refused() {
    assert_eq!((servers_of_a_group(None), servers_of_a_group(Some("7"))), (SERVERS, 7));
    for number in ["0", "-1", "two"] {
        assert!(std::panic::catch_unwind(|| servers_of_a_group(Some(number))).is_err(), "{number}");
    }
    assert_eq!([0, 1, 2].map(|member| is_member_selected(Some("1"), member, 0)), [false, true, false]);
    for member in ["3", "m1"] {
        assert!(std::panic::catch_unwind(|| is_member_selected(Some(member), 0, 0)).is_err(), "{member}");
    }
}

#[test]
fn some_groups_over_http2_with_tls() {
    let _permit = GroupPermit::acquire();
    transport::repeat("http2-tls", &["conformance::v2_http_sequences", "conformance::v3_gateway"]);
}

#[test]
fn v2_http_keys() {
    run_group("v2_http_keys");
}

#[test]
fn v2_http_ttl() {
    run_group("v2_http_ttl");
}

#[test]
fn v2_http_watch() {
    run_group("v2_http_watch");
}

#[test]
fn v2_http_sequences() {
    run_group("v2_http_sequences");
}

#[test]
fn v2_http_service() {
    run_group("v2_http_service");
}

#[test]
fn v2_ctl() {
    run_group("v2_ctl");
}

#[test]
fn v2_http_on_members() {
    run_on_members("v2_http");
}

#[test]
fn v2_ctl_on_members() {
    run_on_members("v2_ctl");
}

#[test]
fn v3_grpc() {
    run_group("v3_grpc");
}

#[test]
fn v3_grpc_on_members() {
    run_on_members("v3_grpc");
}

#[test]
fn v3_gateway() {
    run_group("v3_gateway");
}

#[test]
fn v3_gateway_on_members() {
    run_on_members("v3_gateway");
}

#[test]
fn v3_ctl() {
    run_group("v3_ctl");
}

#[test]
fn v3_ctl_on_members() {
    run_on_members("v3_ctl");
}
