//! `ringbench fleet` with ringd.

use std::process::Command;

use ringd_messages::v3::{CompactionRequest, PermissionType};
use ringd_testkit::bench::fleet::Fleet;
use ringd_testkit::cluster::Cluster;
use ringd_testkit::v3::{put_request, revision};
use ringd_testkit::{Instance, build_program, free_port, metric, ringd_program, wait_until};
use rustix::process::Signal;
use serde_json::json;

use super::common::{all_text, text};
use super::fleet_cases::{PATIENT, check_restart, check_revoked_lease, has_failure, keys, registered, wait_for_writes};

fn target(instance: &Instance) -> String {
    format!("--target={}", instance.client_url())
}

#[test]
fn workers_return_after_a_restart() {
    check_restart(&ringd_program());
}

#[test]
fn a_revoked_lease_is_lost() {
    check_revoked_lease(&ringd_program());
}

#[test]
fn workers_whose_leases_have_expired_register_again() {
    let instance = Instance::new();
    let (_server, member) = (instance.start(), instance.grpc());
    let mut fleet = registered(&[target(&instance)], &["--ttl=2", "--rate=0", "--duration=200s"]);

    fleet.signal(Signal::STOP);
    wait_until("the leases to expire", || keys(&member, &[]).count == 0);
    fleet.signal(Signal::CONT);
    wait_until("new keys", || keys(&member, &[]).count == 12);

    let report = fleet.finish();
    assert!(report["lost_leases"].as_u64() >= Some(12) && report["has_passed"] == false, "{report}");
    assert_eq!(report["never_returned"], 0, "{report}");
}

#[test]
fn the_workers_of_a_stopped_member_continue_at_the_others() {
    let mut cluster = Cluster::new(3, &[]).started();
    let targets: Vec<String> = cluster.nodes.iter().map(|node| target(node)).collect();
    let mut fleet = registered(&targets, &[&PATIENT[..], &["--rate=50"]].concat());
    let leader = cluster.leader();
    wait_for_writes(&cluster.grpc(leader), &[]);

    cluster.stop((leader + 1) % 3);
    fleet.notice("returned");

    let report = fleet.finish();
    assert!(report["has_passed"] == true && has_failure(&report, "interrupted"), "{report}");
    assert_eq!(keys(&cluster.grpc(leader), &[]).count, 0);
}

#[test]
fn events_that_were_compacted_during_an_outage_are_missed() {
    let instance = Instance::new();
    let server = instance.start();
    let mut fleet = registered(&[target(&instance)], &[&PATIENT[..], &["--rate=50"]].concat());
    wait_for_writes(&instance.grpc(), &[]);

    fleet.signal(Signal::STOP);
    server.kill();
    let (_server, member) = (instance.start(), instance.grpc());
    let watched = keys(&member, &[]).kvs.into_iter().find(|pair| pair.key.ends_with(b"/watched/0")).expect("a key");
    member.put(&text(&watched.key), "0");
    member.put(&text(&watched.key), "0");
    let revision = revision(&member.call(&put_request("other", "")).expect("a put").header);
    member.call(&CompactionRequest { revision, physical: true }).expect("a compaction");
    fleet.signal(Signal::CONT);
    fleet.notice("returned");

    // Only a further write shows the gap. Without it, the workers would wait for the missing events.
    wait_until("a write to each key", || {
        keys(&member, &[]).kvs.iter().all(|pair| pair.lease != 0 || pair.mod_revision > revision)
    });

    let report = fleet.finish();
    assert!(report["missed_events"].as_u64() >= Some(10) && report["has_passed"] == false, "{report}");
    assert_eq!(report["never_returned"], 0, "{report}");
}

#[test]
fn a_server_that_stalls_fails_the_run() {
    let instance = Instance::new();
    let server = instance.start();
    let mut fleet = registered(&[target(&instance)], &["--ttl=2", "--duration=200s"]);

    server.signal(Signal::STOP.as_raw());
    fleet.notice("outage");

    // Each signal ends a phase.
    wait_until("the end of ringbench", || {
        fleet.signal(Signal::INT);
        fleet.has_exited()
    });
    let report = fleet.report();
    assert_eq!(report["never_returned"], 12, "{report}");
    assert!(report["overdue_leases"] != 0 || report["lost_leases"] != 0, "{report}");
    assert!(report["problems"].to_string().contains("keys may be left"), "{report}");
}

#[test]
fn workers_that_are_rejected_are_counted_by_cause() {
    let instance = Instance::with_flags(&["--ringd-connections-max=8"]);
    let _server = instance.start();

    let mut observer = instance.connect();
    let mut refused = || metric(&observer.request("GET", "/metrics", "").text(), "ringd_connections_refused_total");
    assert_eq!(refused(), 0.0);

    // With more refusals than clients, one of them has noticed its refusal and tried again.
    let fleet = Fleet::start(&[target(&instance)], &[&PATIENT[..], &["--workers=12"]].concat());
    wait_until("repeated attempts", || refused() > 13.0);

    let report = fleet.finish();
    assert!(report["never_registered"].as_u64() >= Some(4), "{report}");
    assert_eq!((&report["registered_seconds"], &report["has_passed"]), (&json!(null), &json!(false)), "{report}");
    assert!(has_failure(&report, "rejected"), "{report}");
}

/// Runs ringbench with a limit of open files.
fn run_with_limit(limit: &str, args: &[&str]) -> std::process::Output {
    let mut command = Command::new("sh");
    command.args(["-c", r#"ulimit $0 && exec "$@""#, limit]).arg(build_program("ringbench")).arg("fleet");
    command.args(args).output().expect("ringbench runs")
}

#[test]
fn the_soft_limit_of_open_files_is_raised() {
    let instance = Instance::new();
    let _server = instance.start();

    let output = run_with_limit("-Sn 20", &[&target(&instance), "--workers=40", "--ttl=10m", "--duration=100ms"]);
    assert!(output.status.success() && text(&output.stdout).ends_with("result          passed\n"), "{output:?}");
    assert_eq!(keys(&instance.grpc(), &[]).count, 0);
}

#[test]
fn mistakes_are_reported_with_their_remedy() {
    let (open, locked) = (Instance::new(), Instance::new());
    let _servers = (open.start(), locked.start());
    locked.grpc().enable_auth(&[("reader", PermissionType::Read, "/", "0")]);
    let (other, nobody) = (Instance::new(), format!("--target=http://127.0.0.1:{}", free_port()));
    let _other_server = other.start();
    let (open, locked, other) = (&*target(&open), &*target(&locked), &*target(&other));

    for (args, remedy) in [
        (&[open, "--workers=1000"][..], "ulimit -n 1032"),
        (&[open, "--workers=20001"], "add URLs to --target"),
        (&[open, "--ttl=1500ms"], "a whole number of seconds"),
        (&[open, &nobody, "--workers=1"], "start the server, or remove it from --target"),
        (&[open, other, "--workers=1"], "list the members of one cluster"),
        (&[open, "--workers=1", "--user=root:root"], "leave out --user"),
        (&[locked, "--workers=1"], "log in with --user"),
        (&[locked, "--workers=1", "--user=root:wrong"], "check the name and the password"),
        (&[locked, "--workers=1", "--user=reader:reader"], "may read and write below --prefix"),
    ] {
        let output = run_with_limit("-n 100", args);
        assert!(!output.status.success() && all_text(&output).contains(remedy), "{args:?}: {output:?}");
    }
}
