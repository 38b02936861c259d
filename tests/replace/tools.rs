//! etcd's tools stay on the host, in cron jobs and playbooks, and get the directory of a ringd member.

use std::process::Command;

use ringd_testkit::disk::text;
use ringd_testkit::wait_until;

use super::replacement::Program::{Etcd, Ringd};
use super::replacement::Replacement;

/// Runs each command that takes a data directory, whether this version of etcd has it or not, and starts ringd after it.
pub(super) fn run_tools(cluster: &mut Replacement, member: usize, check: impl Fn(&Replacement)) {
    let (data_dir, copy) = (cluster.nodes[member].data_dir.clone(), cluster.scratch.path().join("copy"));
    for (tool, api, command) in [
        ("etcdctl", "2", &["backup", "--backup-dir", text(&copy)][..]),
        ("etcdctl", "2", &["backup", "--with-v3", "--backup-dir", text(&copy)]),
        ("etcdctl", "3", &["defrag"]),
        ("etcdctl", "3", &["migrate"]),
        ("etcdutl", "3", &["backup", "--backup-dir", text(&copy)]),
        ("etcdutl", "3", &["check", "v2store"]),
        ("etcdutl", "3", &["defrag"]),
        ("etcdutl", "3", &["migrate", "--target-version", &format!("3.{}", cluster.etcd.minor)]),
    ] {
        let program = cluster.etcd.program.with_file_name(tool);
        if !program.exists() {
            continue;
        }

        cluster.stop(member);
        let _ = std::fs::remove_dir_all(&copy);
        let mut run = Command::new(program);
        run.env_clear().env("ETCDCTL_API", api).args(command).arg("--data-dir").arg(&data_dir);
        let output = run.output().expect("the tool runs");

        println!("{tool} {command:?}: {}", output.status);
        cluster.launch(member, Ringd);
        check(cluster);
    }
}

fn has_the_key(cluster: &Replacement) {
    assert_eq!(cluster.get(0, "key").as_deref(), Some("value"));
}

#[test]
fn no_command_keeps_a_member_from_starting() {
    let mut cluster = Replacement::new(1, &["--heartbeat-interval=10", "--election-timeout=100"]);
    cluster.is_manual = true;
    cluster.members[0].ringd_flags.push("--snapshot-count=5".to_owned());
    cluster.start_etcd();
    cluster.replace(0, Ringd);
    cluster.put(0, "key", "value");
    run_tools(&mut cluster, 0, has_the_key);

    cluster.replace(0, Etcd);
    has_the_key(&cluster);

    cluster.replace(0, Ringd);
    cluster.take_over(0, &["--yes"], Ok("the way back is closed"));
    run_tools(&mut cluster, 0, has_the_key);

    cluster.stop(0);
    cluster.nodes[0].data_dir = cluster.scratch.path().join("never etcd");
    cluster.start(0, Ringd);
    wait_until("a snapshot", || cluster.put(0, "key", "value") > 0 && cluster.snapshots(0) > 0);
    run_tools(&mut cluster, 0, has_the_key);
}
