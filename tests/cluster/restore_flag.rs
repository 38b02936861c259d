//! `--ringd-restore-from` beside members that still run, or that have only a part of the data.

use std::fs;
use std::path::{Path, PathBuf};

use ringd_testkit::cluster::Cluster;

use super::rejoin::{VOTES_AGAIN, grow, has, path, put, start, start_in_order, with_key};

/// Three members, of which the first has an archive.
fn with_archive() -> (Cluster, PathBuf) {
    let mut cluster = Cluster::new(3, &[]).with_elections();
    let archive = cluster.scratch.path().join("archive");
    cluster.nodes[0].flags.push(format!("--ringd-archive-dir={}", archive.display()));
    (cluster, archive)
}

fn lose_data(cluster: &mut Cluster, member: usize) {
    cluster.stop(member);
    fs::remove_dir_all(&cluster.nodes[member].data_dir).expect("a data directory");
}

/// Restarts a member with the flag, and without an archive of its own.
fn restore(cluster: &mut Cluster, member: usize, archive: &Path) {
    cluster.nodes[member].flags = vec![format!("--ringd-restore-from={}", archive.display())];
    start(cluster, member);
}

#[test]
fn a_leftover_flag_makes_no_lasting_second_cluster() {
    let (cluster, archive) = with_archive();
    let mut cluster = grow(cluster);
    cluster.nodes[0].flags.push(format!("--ringd-restore-from={}", archive.display()));

    lose_data(&mut cluster, 0);
    start_in_order(&mut cluster, 0);
    cluster.wait_for_log(0, "ignoring --ringd-restore-from, because cluster");
    cluster.wait_for_log(0, VOTES_AGAIN);
    put(&cluster, 0, "new");

    // Nothing tells this from the loss of all hosts, until the others run again. The member has restarted by then.
    lose_data(&mut cluster, 0);
    (1..3).for_each(|member| cluster.kill(member));
    for _ in 0..2 {
        start_in_order(&mut cluster, 0);
        assert!(has(&cluster, 0, "old"));
        cluster.stop(0);
    }
    start_in_order(&mut cluster, 0);
    (1..3).for_each(|member| cluster.restart(member));
    cluster.wait_for_log(0, "has a second cluster");
    assert_eq!(cluster.request(0, "GET", "/readyz", "").status, 503);
}

#[test]
fn waiting_members_get_the_flag_one_after_another() {
    let (cluster, archive) = with_archive();
    let mut cluster = with_key(cluster.started());
    (0..2).for_each(|member| lose_data(&mut cluster, member));
    (0..2).for_each(|member| start(&mut cluster, member));
    cluster.wait_for_log(1, "quorum.md");

    cluster.kill(0);
    restore(&mut cluster, 0, &archive);
    cluster.wait_for_log(0, "restores nothing while a member of this cluster runs with files of its own (m2)");

    lose_data(&mut cluster, 2);
    restore(&mut cluster, 2, &archive);
    cluster.wait_for_log(1, "do not agree on one cluster");
    cluster.kill(1);
    restore(&mut cluster, 1, &archive);
    assert!(cluster.all().into_iter().all(|member| has(&cluster, member, "old")));
}

#[test]
fn an_unfinished_rejoin_does_not_block_a_restore() {
    let (cluster, archive) = with_archive();
    let mut cluster = with_key(cluster.started());
    lose_data(&mut cluster, 2);
    // The new log stays empty for two election timeouts.
    cluster.spawn(2, &cluster.initial(&cluster.all()), &["--election-timeout=50000"]);
    cluster.wait_for_log(2, "INFO recovered");
    cluster.kill(2);
    assert!(path(&cluster, 2, "wal/rejoining").exists());

    (0..2).for_each(|member| lose_data(&mut cluster, member));
    (0..3).for_each(|member| restore(&mut cluster, member, &archive));
    assert!(cluster.all().into_iter().all(|member| has(&cluster, member, "old")));
}

#[test]
fn a_wiped_member_that_boots_first_returns_to_a_restored_cluster() {
    let (cluster, archive) = with_archive();
    let mut cluster = with_key(cluster.started());
    (0..3).for_each(|member| lose_data(&mut cluster, member));
    (0..3).for_each(|member| restore(&mut cluster, member, &archive));
    let mut cluster = with_key(cluster);

    lose_data(&mut cluster, 0);
    (1..3).for_each(|member| cluster.kill(member));
    cluster.nodes[0].flags.clear();
    start(&mut cluster, 0);
    cluster.wait_for_log(0, "added peer");

    (1..3).for_each(|member| start(&mut cluster, member));
    cluster.wait_for_log(0, VOTES_AGAIN);
    assert!(has(&cluster, 0, "old"));
}
