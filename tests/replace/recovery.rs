//! etcd's recovery from a disaster during a trial: a restore, and `--force-new-cluster`.

use std::path::Path;
use std::process::Command;

use ringd_messages::v3::*;
use ringd_testkit::wait_until;

use super::replacement::Program::{Etcd, Ringd};
use super::replacement::Replacement;

fn start_trial(members: usize) -> Replacement {
    let mut cluster = Replacement::new(members, &["--election-timeout=1000"]);
    cluster.is_manual = true;
    cluster.start_etcd();
    cluster.replace(0, Ringd);
    cluster
}

/// Replaces the directories of all members with etcd's tool. The members get new IDs.
fn restore(cluster: &mut Replacement, backup: &Path, token: &str) {
    for member in cluster.all() {
        cluster.kill(member);
        let node = &cluster.nodes[member];
        std::fs::remove_dir_all(&node.data_dir).unwrap();

        let mut tool = Command::new(cluster.etcd.program.with_file_name(if cluster.etcd.minor < 5 {
            "etcdctl"
        } else {
            "etcdutl"
        }));
        tool.env_clear().args(["snapshot", "restore"]).arg(backup).arg("--data-dir").arg(&node.data_dir);
        tool.args(["--name", &format!("m{member}"), "--initial-advertise-peer-urls", &node.peer_url]);
        tool.args(["--initial-cluster", &cluster.initial(&cluster.all()), "--initial-cluster-token", token]);
        let output = tool.output().expect("the tool runs");
        assert!(output.status.success(), "{output:?}");
    }
}

#[test]
fn a_backup_is_restored_with_either_program_on_any_member() {
    const PASSWORD: &str = "only its hash is stored";

    let mut cluster = start_trial(3);
    cluster.put(0, "key", "saved");
    let (backup, minor) = (cluster.save_snapshot(0), cluster.etcd.minor);

    for programs in [[Ringd, Etcd, Etcd], [Ringd; 3]] {
        restore(&mut cluster, &backup, &format!("{programs:?}"));
        let wait_for_version = |cluster: &Replacement, prefix: &str| {
            let expected = format!("\"etcdcluster\":\"{prefix}");
            wait_until(&expected, || cluster.insist(1, "GET", "/version", "").text().contains(&expected));
        };

        // While a member is missing, etcd up to 3.5 sets the version 3.0.
        (0..2).for_each(|member| cluster.launch(member, programs[member]));
        wait_for_version(&cluster, "3.");
        let user = AuthUserAddRequest { name: "al".into(), password: PASSWORD.into(), ..Default::default() };
        cluster.wait_for_reads(0);
        cluster.call_once(0, &user, "already exists");

        let files = ringd_storage::etcd::wal_reader::list(&cluster.nodes[0].data_dir.join("member/wal")).unwrap();
        let log: Vec<u8> = files.iter().flat_map(|file| std::fs::read(&file.path).unwrap_or_default()).collect();
        assert!(minor == 4 || !String::from_utf8_lossy(&log).contains(PASSWORD));

        cluster.start(2, programs[2]);
        wait_for_version(&cluster, &format!("3.{minor}."));
        cluster.wait_for_equal_hashes();

        for (member, program) in programs.into_iter().enumerate() {
            cluster.replace(member, if program == Etcd { Ringd } else { Etcd });
            assert_eq!(cluster.get(member, "key").as_deref(), Some("saved"));
        }
        cluster.hand_over_to(1);
        cluster.wait_for_equal_hashes();
    }
}

#[test]
fn a_cluster_reaches_its_version_although_ringd_has_started_before() {
    let mut cluster = Replacement::new(3, &["--election-timeout=1000"]);
    let has_version = |cluster: &Replacement, minor| {
        cluster.insist(1, "GET", "/version", "").text().contains(&format!("\"etcdcluster\":\"3.{minor}."))
    };
    (0..2).for_each(|member| cluster.launch(member, Etcd));
    wait_until("the lowest version", || has_version(&cluster, 0));
    cluster.put(0, "key", "value");

    cluster.replace(0, Ringd);
    cluster.start(2, Etcd);
    wait_until("etcd's version", || has_version(&cluster, cluster.etcd.minor));
}

#[test]
fn a_forced_start_of_etcd_has_the_last_write_before_a_crash() {
    let mut cluster = start_trial(1);
    cluster.put(0, "key", "acknowledged");
    cluster.kill(0);

    cluster.members[0].etcd_flags.push("--force-new-cluster".to_owned());
    cluster.start(0, Etcd);
    assert_eq!(cluster.get(0, "key").as_deref(), Some("acknowledged"));
}
