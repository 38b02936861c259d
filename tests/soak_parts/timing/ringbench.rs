//! The latencies that `ringbench` reports.

use std::process::Stdio;
use std::time::Duration;

use ringd_testkit::wait_until;
use rustix::process::Signal;
use serde_json::Value;

use crate::tools::common::kubernetes;

#[test]
fn a_stall_of_the_server_delays_all_requests_of_that_time() {
    let (instance, mut command) = kubernetes();
    let server = instance.start();
    let child = command.stdout(Stdio::piped()).spawn().expect("ringbench runs");
    let client = instance.grpc();
    wait_until("the first event", || client.range("/registry/events/", "/registry/events0").count > 0);
    server.signal(Signal::STOP.as_raw());
    std::thread::sleep(Duration::from_secs(1));
    server.signal(Signal::CONT.as_raw());
    let output = child.wait_with_output().expect("an output");
    let report: Value = serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"));
    // The server was stopped for a third of the measurement. If each client waited for a response before its next
    // request, only a few requests would be slow.
    assert!(report["latency_us"]["p90"].as_f64() > Some(100_000.0), "{report}");
}
