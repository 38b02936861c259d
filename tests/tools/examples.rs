//! Runs the examples on the first pages of the libraries' documentation against a real member.

use std::ffi::OsStr;
use std::process::Command;
use std::thread;

use ringd_testkit::{Instance, build_example};

fn run_example(name: &str, argument: impl AsRef<OsStr>) -> String {
    let output = Command::new(build_example(name)).arg(argument).output().expect("the example runs");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).expect("UTF-8")
}

#[test]
fn concurrent_counters_get_different_numbers() {
    let instance = Instance::new();
    let _server = instance.start();
    let url = instance.client_url();

    let mut counts = thread::scope(|scope| {
        let counters = [(); 8].map(|()| scope.spawn(|| run_example("counter", &url)));
        counters.map(|counter| counter.join().expect("no panic"))
    });

    counts.sort();
    assert_eq!(counts.concat(), "1\n2\n3\n4\n5\n6\n7\n8\n");
}

#[test]
fn writers_lists_the_clients_of_a_running_and_of_a_stopped_member() {
    let instance = Instance::new();
    let server = instance.start();
    for _ in 0..2 {
        run_example("counter", instance.client_url());
    }

    let writers = run_example("writers", &instance.data_dir);
    let client = format!(": 127.0.0.1, user \"\", program \"ringctl/{}\"", env!("CARGO_PKG_VERSION"));
    assert_eq!(writers.lines().map(|line| line.ends_with(&client)).collect::<Vec<_>>(), [true, true], "{writers}");

    server.kill();
    assert_eq!(run_example("writers", &instance.data_dir), writers);
}
