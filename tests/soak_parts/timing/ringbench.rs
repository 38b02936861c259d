//! The latencies and forecasts that `ringbench` reports.

use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::Duration;

use ringd_testkit::bench::fleet::Fleet;
use ringd_testkit::disk::{TestDisk, lock, run, text};
use ringd_testkit::{DiskSpeed, Instance, Server, build_program, wait_for_spare_segment, wait_until};
use rustix::process::Signal;
use serde_json::Value;

use crate::tools::common::ProcessGroup;
use crate::tools::ringbench_cases::Load;

/// Each load has a steady rate for six seconds.
const LOADS: [&str; 10] = [
    "put --rate=200 --clients=4",
    "get --rate=200 --clients=4 --key-space=10",
    "v3 put --rate=200 --clients=2 --streams=2 --read-percent=50 --key-space=10",
    "v3 get --rate=200 --clients=4 --key-space=10",
    "v3 list --rate=200 --clients=4 --key-space=10",
    "v3 txn --rate=200 --clients=4 --key-space=10",
    "v3 lease --rate=200 --clients=4",
    "v3 watch --rate=50 --clients=4",
    "v3 prefixes --rate=200 --clients=4 --writers=4",
    "kubernetes --nodes=200 --pods-per-node=1",
];

fn figure(result: &Value, pointer: &str) -> f64 {
    result.pointer(pointer).and_then(Value::as_f64).unwrap_or_else(|| panic!("{pointer} in {result}"))
}

/// Waits until the measurement has run for about a second. The loads of the v3 API that write their keys first then pause for etcd.
fn wait_for_measurement(load: &str) {
    sleep(Duration::from_millis(if load.starts_with("v3") && load.contains("--key-space") { 2700 } else { 1500 }));
}

/// A third of the requests is planned for the stall, and their waits are spread evenly up to its length.
fn assert_stall_of_two_seconds(result: &Value) {
    for (pointer, expected) in [
        ("/latency_us/p50", 0.0..50e3),
        ("/latency_us/p90", 1.25e6..1.6e6),
        ("/latency_us/p99", 1.8e6..2.15e6),
        ("/longest_stall/seconds", 1.85..2.15),
        ("/errors/total", 0.0..1.0),
    ] {
        assert!(expected.contains(&figure(result, pointer)), "{pointer} in {result}");
    }
    let rows = result["timeline"].as_array().expect("rows");
    assert!(rows.len() >= 6 && rows.iter().any(|row| row["requests"] == 0), "{result}");
}

fn stall(server: &Server) {
    server.signal(Signal::STOP.as_raw());
    sleep(Duration::from_secs(2));
    server.signal(Signal::CONT.as_raw());
}

#[test]
fn a_stall_of_the_server_delays_all_requests_of_that_time() {
    let instance = Instance::new();
    let server = instance.start();
    for load in LOADS {
        let running = Load::start(&instance.client_url(), &format!("{load} --duration=6s"));
        wait_for_measurement(load);
        stall(&server);

        let ended = running.wait();
        assert!(ended.status.success(), "{ended:?}");
        assert_stall_of_two_seconds(&ended.result);
    }

    let flags = ["--workers=2", "--rate=200", "--duration=6s", "--ttl=60s"];
    let mut fleet = Fleet::start(&[format!("--target={}", instance.client_url())], &flags);
    fleet.notice("registered");
    sleep(Duration::from_secs(1));
    stall(&server);
    assert_stall_of_two_seconds(&fleet.report());
}

#[test]
fn a_server_that_hangs_fails_each_load() {
    for load in LOADS.map(|load| load.split(" --rate").next().expect("a command").to_owned()) {
        let instance = Instance::new();
        let server = instance.start();
        let flags = if load.starts_with("kubernetes") { "" } else { " --timeout=2s --key-space=10 --clients=4" };
        let running = Load::start(&instance.client_url(), &format!("{load}{flags} --duration=4s"));
        sleep(Duration::from_millis(2700));
        server.signal(Signal::STOP.as_raw());

        let ended = running.wait();
        ended.assert_failed_with("timeout");
        assert!(figure(&ended.result, "/latency_us/max") >= 2e6, "{ended:?}");
        assert!(figure(&ended.result, "/longest_stall/seconds") >= 2.0, "{ended:?}");
    }
}

#[test]
fn a_rate_beyond_the_server_leaves_requests_unsent_but_is_no_stall() {
    let instance = Instance::new();
    let _server = instance.start();
    let ended = Load::start(&instance.client_url(), "v3 get --no-fill --rate=1000000 --duration=10s").wait();

    assert!(ended.status.success() && figure(&ended.result, "/unsent") > 5e6, "{ended:?}");
    assert!(figure(&ended.result, "/latency_us/p50") > 3e6, "{ended:?}");
    assert!(figure(&ended.result, "/longest_stall/seconds") < 0.2, "{ended:?}");
}

fn start_wal(disk: &TestDisk, flags: &[&str]) -> Load {
    let mut command = Command::new(build_program("ringbench"));
    command.args(["wal", "--quick", "--json"]).args(flags).arg(&disk.mount);
    Load(ProcessGroup::spawn(command.stdout(Stdio::piped()).stderr(Stdio::piped())))
}

fn network_disk(latency_micros: u64) -> TestDisk {
    let latency = Duration::from_micros(latency_micros);
    TestDisk::with_speed(256 << 20, DiskSpeed { latency, transfers_per_second: 3000, bytes_per_second: 125_000_000 })
}

/// The mean time of a write with its sync, in microseconds.
fn fio(disk: &TestDisk, job: &str) -> f64 {
    let directory = format!("--directory={}", text(&disk.mount));
    let common = [
        &directory,
        "--rw=write",
        "--ioengine=sync",
        "--fdatasync=1",
        "--size=16m",
        "--runtime=3",
        "--output-format=json",
    ];
    let output = run("fio", &[&job.split(' ').collect::<Vec<_>>()[..], &common].concat()).expect("fio runs");
    1e6 / figure(&serde_json::from_str(&output).expect("JSON"), "/jobs/0/write/iops")
}

#[test]
fn the_times_of_syncs_are_within_a_quarter_of_those_of_fio() {
    let disks: [fn() -> TestDisk; 3] = [
        || network_disk(1000),
        || network_disk(4000),
        || {
            let disk = TestDisk::with_size(256 << 20);
            lock(&disk.image).flush_time = Duration::from_millis(8);
            disk
        },
    ];
    for new_disk in disks {
        let disk = new_disk();
        let result = start_wal(&disk, &[]).wait().result;
        for (syncs, job) in
            [("ringd_syncs", "--name=ringd --bs=4k --direct=1 --overwrite=1"), ("etcd_syncs", "--name=etcd --bs=2300")]
        {
            let (own, theirs) = (figure(&result, &format!("/{syncs}/latency_us/mean")), fio(&disk, job));
            println!("{syncs}: {own:.0} µs, fio: {theirs:.0} µs");
            assert!((0.75..1.25).contains(&(own / theirs)), "{syncs}: {own:.0} µs, fio: {theirs:.0} µs");
        }
    }
}

#[test]
fn a_long_run_shows_when_the_disk_slows_down() {
    let disk = network_disk(1000);
    let running = start_wal(&disk, &["--duration=12s", "--samples=10"]);
    wait_until("the full load", || disk.mount.join(format!("ringbench-wal-{}/spare", running.0.0.id())).exists());
    sleep(Duration::from_secs(6));
    disk.set_latency(Duration::from_millis(15));

    let result = running.wait().result;
    assert!((5.0..=7.0).contains(&figure(&result, "/slowdown/seconds")), "{result}");
    assert_eq!(result["summary"]["good_for_ringd"], false, "{result}");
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
