//! Ends a run in which a test hangs, with the name of the test and the logs of its servers.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, Once, PoisonError};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

use crate::output::log_end;
use crate::server::read_log;

/// A test hangs if one of its servers runs for longer. `TEST_SECONDS_MAX` sets another limit.
const SECONDS_MAX: u64 = 300;
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// The exit code of a test program with a failed test.
const FAILED: i32 = 101;

struct Watched {
    test: String,
    pid: Pid,
    log: PathBuf,
    started: Instant,
}

fn watched() -> MutexGuard<'static, Vec<Watched>> {
    static WATCHED: Mutex<Vec<Watched>> = Mutex::new(Vec::new());
    WATCHED.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Watches a server until [`forget`], if a test has started it.
pub(crate) fn watch(pid: Pid, log: &Path) {
    static START: Once = Once::new();

    // The test harness names each thread after its test. Benchmarks have no such threads, and may run for hours.
    let thread = std::thread::current();
    let Some(test) = thread.name().filter(|name| *name != "main") else { return };
    watched().push(Watched { test: test.to_owned(), pid, log: log.to_owned(), started: Instant::now() });

    START.call_once(|| {
        let seconds = std::env::var("TEST_SECONDS_MAX")
            .map_or(SECONDS_MAX, |text| text.parse().expect("TEST_SECONDS_MAX is a number"));
        std::thread::spawn(move || run(Duration::from_secs(seconds)));
    });
}

/// Must be called when the process is waited for, because another process can then get its ID.
pub(crate) fn forget(pid: Pid) {
    watched().retain(|server| server.pid != pid);
}

fn run(limit: Duration) {
    loop {
        std::thread::sleep(CHECK_INTERVAL);
        let servers = watched();
        let Some(hung) = servers.iter().find(|server| server.started.elapsed() > limit) else { continue };

        let mut report = format!("\ntest {} has not ended after {limit:?}\n", hung.test);
        for server in servers.iter().filter(|server| server.test == hung.test) {
            let log = read_log(&server.log);
            report += &format!("the log of process {} ends with:\n{}\n", server.pid.as_raw_nonzero(), log_end(&log));
        }
        // The test harness would capture `eprintln!`.
        let _ = std::io::stderr().write_all(report.as_bytes());

        for server in &*servers {
            let _ = kill_process(server.pid, Signal::KILL);
        }
        std::process::exit(FAILED);
    }
}

/// The test runs itself in a second process, in which it hangs.
#[test]
fn a_hung_test_ends_with_its_name_and_the_logs_of_its_servers() {
    use std::process::Command;

    const NAME: &str = "watchdog::a_hung_test_ends_with_its_name_and_the_logs_of_its_servers";
    if std::env::var_os("HANG").is_some() {
        let log = tempfile::NamedTempFile::new_in(".").expect("a file");
        std::fs::write(&log, "last words\n").expect("a file");
        let _server = crate::Server::spawn_with_log(Command::new("sleep").arg("600"), log.path()).expect("a process");
        loop {
            std::thread::park();
        }
    }

    let dir = crate::scratch();
    let mut program = Command::new(std::env::current_exe().expect("the program of this test"));
    program.args(["--exact", NAME]).env("HANG", "1").env("TEST_SECONDS_MAX", "0").current_dir(dir.path());
    let output = program.output().expect("the program runs");

    let report = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(FAILED), "{report}");
    assert!(report.contains(&format!("test {NAME} has not ended")) && report.contains("last words"), "{report}");
}
