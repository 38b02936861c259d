//! What the loads of ringbench report about a server that fails, and what they leave behind.

use std::os::unix::process::ExitStatusExt;

use ringd_messages::v3::PermissionType;
use ringd_testkit::{Instance, ringd_program, wait_until};
use rustix::process::Signal;
use serde_json::json;

use super::ringbench_cases::*;

const WRITING_LOADS: [&str; 4] = [
    "put --clients=2 --key-space=50 --duration=600s --timeout=600s",
    "v3 put --clients=2 --duration=600s --timeout=600s --rate=200",
    "v3 watch --clients=2 --duration=600s --timeout=600s",
    "kubernetes --nodes=30 --pods-per-node=1 --pod-lifetime=10s",
];

/// Also waits until `kubernetes` has created its objects.
fn measuring(instance: &Instance, load: &str) -> Load {
    let running = writing(instance, load);
    if load.starts_with("kubernetes") {
        wait_until("events", || instance.grpc().range("/registry/events/", "/registry/events0").count > 5);
    }
    running
}

#[test]
fn large_values_are_written_or_rejected_in_the_words_of_the_server() {
    check_large_values(&ringd_program());
}

#[test]
fn loads_stop_before_the_quota_is_full() {
    check_quota(&ringd_program());
}

#[test]
fn the_clean_up_removes_only_what_the_load_has_written() {
    check_clean_up(&ringd_program());
}

#[test]
fn the_cause_of_a_failed_connection_is_named() {
    check_failed_connections(&ringd_program());
}

#[test]
fn after_ctrl_c_the_result_has_the_requests_that_a_hung_server_has_not_answered() {
    for load in WRITING_LOADS {
        let instance = Instance::new();
        let server = instance.start();
        let running = measuring(&instance, load);
        server.signal(Signal::STOP.as_raw());
        // The paced loads then have further requests that are due.
        std::thread::sleep(std::time::Duration::from_millis(300));

        let Ended { status, result, message } = running.interrupt();
        assert_eq!((status.signal(), &result["is_interrupted"]), (Some(Signal::INT.as_raw()), &json!(true)), "{load}");
        assert!(result["requests"].as_u64() > Some(0) && result["timeline"][0].is_object(), "{result}");
        assert!(result["errors"]["timeout"].as_u64() > Some(0) && message.contains("timeout"), "{result}: {message}");
    }
}

#[test]
fn a_server_that_stops_ends_the_load_with_its_result() {
    for load in WRITING_LOADS {
        let instance = Instance::new();
        let server = instance.start();
        let running = measuring(&instance, load);
        server.kill();

        let ended = running.wait();
        ended.assert_failed_with("cannot use 127.0.0.1");
        assert!(ended.result["requests"].as_u64() > Some(0) && ended.result["problems"][0].is_string(), "{ended:?}");
    }
}

#[test]
fn a_load_with_mostly_errors_fails() {
    let instance = Instance::new();
    let _server = instance.start();
    assert_eq!(instance.request("PUT", "/v2/keys/ringbench/k00000000", "value=1").status, 201);

    let failures = || instance.request("GET", "/v2/stats/store", "").json()["getsFail"].as_u64().expect("a count");
    for load in ["get", "put --read-percent=100 --prefix=/empty"] {
        let (before, arguments) = (failures(), format!("{load} --no-fill --key-space=10 --clients=20 {PATIENT}"));
        let running = Load::start(&instance.client_url(), &arguments);
        wait_until("failed reads", || failures() > before + 500);
        let result = running.interrupt().result;
        assert!(result["problems"][0].as_str().is_some_and(|text| text.contains("x 404: Key not found")), "{result}");
    }

    let ended = Load::start(&instance.client_url(), "get --no-fill --key-space=10 --duration=200ms").wait();
    ended.assert_failed_with("request");
}

#[test]
fn a_mix_of_reads_and_writes_reaches_all_targets() {
    // Separate servers show where the requests arrive.
    let instances = [Instance::new(), Instance::new()];
    let _servers = instances.each_ref().map(Instance::start);
    let targets = instances.each_ref().map(Instance::client_url).join(",");

    let running =
        Load::start(&targets, &format!("v3 put --no-fill --read-percent=75 --rate=1000 --clients=4 {PATIENT}"));
    wait_until("writes at both targets", || instances.iter().all(|instance| revision(instance) > 100));
    let result = running.interrupt().result;

    let [reads, writes] =
        ["reads", "writes"].map(|group| result["groups"][group]["requests"].as_f64().expect("a group"));
    assert!((2.4..3.8).contains(&(reads / writes)), "{result}");
}

#[test]
fn the_load_and_its_clean_up_go_on_without_a_target_that_has_stopped() {
    let instances = [Instance::new(), Instance::new()];
    let [first, _second] = instances.each_ref().map(Instance::start);
    let targets = instances.each_ref().map(Instance::client_url).join(",");

    let running = Load::start(&targets, &format!("v3 put --clients=2 --key-space=20 --clean-up {PATIENT}"));
    wait_until("writes", || revision(&instances[0]) > 10);
    first.kill();
    let before = revision(&instances[1]);
    wait_until("further writes", || revision(&instances[1]) > before + 100);

    let ended = running.interrupt();
    assert!(ended.result["is_interrupted"] == true && !ended.message.contains("cannot use"), "{ended:?}");
    assert_eq!(instances[1].grpc().range("/", "0").count, 0);
}

#[test]
fn calls_wait_for_the_streams_that_the_server_permits() {
    let instance = Instance::with_flags(&["--max-concurrent-streams=2"]);
    let _server = instance.start();

    let ended = writing(&instance, &format!("v3 put --clients=1 --streams=8 {PATIENT}")).interrupt();
    assert_eq!(ended.result["errors"]["by_status"], json!({}), "{ended:?}");
    Load::start(&instance.client_url(), "v3 lease --streams=8").wait().assert_failed_with("it permits 2 streams");
}

#[test]
fn missing_permissions_are_reported_in_the_words_of_the_server() {
    let instance = Instance::new();
    let _server = instance.start();
    instance.grpc().enable_auth(&[("reader", PermissionType::Read, "/ringbench/", "/ringbench0")]);

    for (load, words) in [
        ("v3 get --user=reader:wrong", "check the name and the password"),
        ("v3 get --user=reader:reader", "PermissionDenied: etcdserver: permission denied"),
        ("v3 watch --user=reader:reader", "PermissionDenied: etcdserver: permission denied"),
        ("v3 watch --user=reader:reader --prefix=/other", "a watch has ended: "),
    ] {
        Load::start(&instance.client_url(), load).wait().assert_failed_with(words);
    }
}

#[test]
fn the_quota_is_filled_on_request() {
    let instance = Instance::with_flags(&["--quota-backend-bytes=100000"]);
    let _server = instance.start();
    let ended = Load::start(&instance.client_url(), "v3 get --value-size=4KiB --ignore-quota").wait();
    ended.assert_failed_with("ResourceExhausted: etcdserver: mvcc: database space exceeded");
}

#[test]
fn a_fleet_stops_before_the_quota_is_full() {
    let instance = Instance::with_flags(&["--quota-backend-bytes=100000"]);
    let _server = instance.start();
    let fleet = super::fleet_cases::registered(
        &[format!("--target={}", instance.client_url())],
        &[&super::fleet_cases::PATIENT[..], &["--rate=1000"]].concat(),
    );

    let report = fleet.report();
    assert!(report["problems"].to_string().contains("80 % of its quota") && report["rejected"] == 0, "{report}");
    assert!(report["timeline"][0]["requests"].is_u64(), "{report}");
}
