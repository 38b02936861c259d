//! A rolling upgrade from a real build of the last release, under writes, in which members of both versions lead.
//!
//! `UPGRADE_FROM` is the path of that release's `ringd`. `.ci/run soak upgrade` builds it.

use std::path::{Path, PathBuf};

use ringd_messages::v3::AlarmRequest;
use ringd_storage::payload::FormatLevel;
use ringd_testkit::cluster::Cluster;
use ringd_testkit::v3::{put_request, revision};
use ringd_testkit::{Instance, ringd_program, wait_for, wait_until};

use crate::cluster::common::SOME;
use crate::cluster::load::Load;
use crate::replace::replacement::{Program, Replacement, Stage};
use crate::tools::common::{all_text, ringctl, ringctl_with, ringwal, text};

/// Each stage of the upgrade writes this key, so its history has changes of both versions.
const KEY: &str = "/stage";

fn last_release() -> PathBuf {
    PathBuf::from(std::env::var_os("UPGRADE_FROM").expect("UPGRADE_FROM names the last release's ringd"))
}

fn archive(cluster: &Cluster, member: usize) -> PathBuf {
    cluster.scratch.path().join(format!("archive-{member}"))
}

/// Checks that no member has exited or logged an error.
fn assert_all_run(cluster: &Cluster) {
    for member in cluster.running() {
        assert!(!cluster.server(member).has_exited(), "m{member} has exited");
        assert!(!cluster.log(member).contains(" ERROR "), "m{member} has logged an error");
    }
}

/// Writes [`KEY`], and returns the revision and the value.
fn mark(cluster: &Cluster, member: usize, value: String) -> (i64, String) {
    let response = wait_for("a write", || cluster.grpc(member).call(&put_request(KEY, &value)).ok());
    (revision(&response.header), value)
}

fn check_history(member: &Instance, marks: &[(i64, String)]) {
    let log = ringctl_with(member, "3", &["log", KEY]);
    for (revision, value) in marks {
        assert!(log.contains(&format!("rev:{revision} ")) && log.contains(value), "{}: {value}: {log}", member.name);
        let shown = ringctl_with(member, "3", &["show", KEY, &format!("--at=rev:{revision}")]);
        assert_eq!(shown.trim_end(), value, "{}", member.name);
    }
}

/// Restores the state after each mark from the archive of a stopped member, and starts a member with it.
fn check_archive(archive: &Path, marks: &[(i64, String)]) {
    ringwal(archive, "verify", &[]);
    for (revision, value) in marks {
        let restored = Instance::with_flags(&["--force-new-cluster"]);
        let (from, to) = (archive.display().to_string(), restored.data_dir.display().to_string());
        let at = format!("rev:{revision}");
        let output = ringctl("2", &["backup", "--data-dir", &from, "--backup-dir", &to, "--at", &at]);
        assert!(output.status.success(), "{from} at {at}: {}", all_text(&output));

        let _server = restored.start();
        assert_eq!(text(&restored.grpc().range(KEY, "").kvs[0].value), *value, "{from} at {at}");
    }
}

#[test]
fn a_rolling_upgrade_keeps_all_writes_the_history_and_the_archives() {
    let old = last_release();
    // Members keep enough entries for each other, because a snapshot from the leader would leave a gap in the history.
    let flags = ["--snapshot-count=300", "--snapshot-catchup-entries=1000000", "--max-snapshots=1"];
    let mut cluster = Cluster::new(3, &flags).with_elections().on_disk();
    for member in 0..3 {
        let flag = format!("--ringd-archive-dir={}", archive(&cluster, member).display());
        cluster.nodes[member].flags.push(flag);
        cluster.nodes[member].program.clone_from(&old);
    }
    let mut cluster = cluster.started();

    let load = Load::start(cluster.addresses());
    let mut marks = vec![mark(&cluster, 0, "before".to_owned())];
    load.wait_for_writes(10 * SOME);
    let level = |cluster: &Cluster| cluster.metric(2, "ringd_format_level");
    let old_level = level(&cluster);

    for member in 0..3 {
        assert_all_run(&cluster);
        cluster.stop(member);
        // Writes that the member must receive after its restart.
        marks.push(mark(&cluster, (member + 1) % 3, format!("without-{member}")));
        load.wait_for_writes(5 * SOME);
        cluster.nodes[member].program = ringd_program();
        cluster.restart(member);
        cluster.wait_until_served(member);

        // Until the last step, m2 runs the old version.
        for leader in [2, member] {
            cluster.move_leader(leader);
            load.wait_for_writes(SOME);
        }
    }
    marks.push(mark(&cluster, 0, "after".to_owned()));

    load.finish_and_check(&cluster);
    let current = f64::from(FormatLevel::CURRENT.get());
    wait_until("the current format level", || level(&cluster) == current);
    cluster.nodes.iter().for_each(|node| check_history(node, &marks));
    assert_all_run(&cluster);

    for member in 0..3 {
        cluster.stop(member);
        check_archive(&archive(&cluster, member), &marks);
    }

    // A member can only go back to a version that knows its format level.
    cluster.nodes[2].program = old;
    (0..3).for_each(|member| cluster.restart(member));
    if old_level == current {
        cluster.wait_until_served(2);
        cluster.wait_until_equal();
    } else {
        wait_until("the old version to exit or to be refused", || {
            cluster.log(2).contains("protocol version mismatch") || cluster.server(2).has_exited()
        });
    }
}

/// Replaces the first `replaced` of three etcd members by the last release, and then all members by this version.
fn upgrade_after_etcd(replaced: usize) {
    let mut cluster = Replacement::new(3, &["--enable-v2=true"]);
    cluster.members.iter_mut().for_each(|member| member.ringd_flags.push("--corrupt-check-time=1s".to_owned()));
    cluster.start_etcd();
    cluster.add_role_with_many_permissions();
    cluster.insist(0, "PUT", "/v2/keys/old", "value=1");

    cluster.hand_over_to(2);
    cluster.ringd = last_release();
    (0..replaced).for_each(|member| cluster.replace(member, Program::Ringd));
    cluster.wait_for_stage(0, if replaced == 3 { Stage::TakenOver } else { Stage::Trial });

    cluster.ringd = ringd_program();
    for member in 0..3 {
        cluster.replace(member, Program::Ringd);
        cluster.put(member, KEY, "value");
        // The last release leads a comparison with this version.
        if replaced == 3 && member < 2 {
            cluster.hand_over_to(2);
            wait_for_comparison(&cluster);
        }
    }

    (0..3).for_each(|member| cluster.wait_for_stage(member, Stage::TakenOver));
    let current = f64::from(FormatLevel::CURRENT.get());
    wait_until("the current format level", || cluster.metric(0, "ringd_format_level") == current);
    wait_for_comparison(&cluster);

    assert_eq!(cluster.call(0, &AlarmRequest::default()).alarms, []);
    assert_eq!(cluster.insist(0, "GET", "/v2/keys/old", "").status, 200);
    assert_all_run(&cluster);
}

/// Waits for a comparison that begins after this call, and finds equal states.
fn wait_for_comparison(cluster: &Cluster) {
    let count = || cluster.metric(2, r#"ringd_state_comparisons_total{result="equal"}"#);
    let earlier = count();
    wait_until("a comparison", || count() > earlier + 1.0);
}

#[test]
fn a_trial_of_the_last_release_is_continued() {
    upgrade_after_etcd(1);
}

#[test]
fn a_cluster_that_the_last_release_has_taken_over_gets_no_alarm() {
    upgrade_after_etcd(3);
}
