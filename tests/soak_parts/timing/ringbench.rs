//! The latencies and forecasts that `ringbench` reports.

use std::process::{Command, Stdio};
use std::time::Duration;

use ringd_testkit::disk::{TestDisk, lock, text};
use ringd_testkit::{Instance, build_program, wait_for_spare_segment, wait_until};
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

#[test]
fn a_slow_disk_is_rejected_and_its_forecast_is_within_a_third() {
    let disk = TestDisk::with_size(512 << 20);
    let instance = Instance::at(&disk.mount.join("data"));
    // With shorter flushes, an unoptimized server would be limited by the processor.
    lock(&disk.image).flush_time = Duration::from_millis(40);
    let ringbench = |args: &[&str]| {
        let output =
            Command::new(build_program("ringbench")).args(args).arg("--json").output().expect("ringbench runs");
        serde_json::from_slice::<Value>(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"))
    };
    let summary = ringbench(&["wal", "--quick", "--samples=15", text(&disk.mount)])["summary"].take();
    assert!(summary["good_for_ringd"] == false && summary["good_for_etcd"] == false, "{summary}");

    let _server = instance.start();
    wait_for_spare_segment(&instance.data_dir);
    for (clients, forecast) in [("1", "one_client_writes_per_second"), ("256", "many_clients_writes_per_second")] {
        let load = [
            "put",
            "--clients",
            clients,
            "--value-size=1KiB",
            "--warmup=6s",
            "--duration=4s",
            "--target",
            &instance.client_url(),
        ];
        let rate = ringbench(&load)["requests_per_second"].as_f64().expect("a rate");
        let ratio = summary[forecast].as_f64().expect("a forecast") / rate;
        assert!((0.66..1.34).contains(&ratio), "{clients} clients make {rate:.0} writes per second: {summary}");
    }
}
