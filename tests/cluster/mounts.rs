//! Volumes that are mounted after a member has started. Renames stand for the mounts: open files stay in the covered directory.

use std::fs;
use std::path::Path;

use ringd_testkit::cluster::Cluster;
use ringd_testkit::wait_until;

use super::common::{SIGCONT, SIGSTOP};
use super::rejoin::{VOTES_AGAIN, has, put, start, three, with_key};

pub const DISPLACED: &str = "ringd_directory_displaced";

pub fn unmount(directory: &Path) {
    fs::rename(directory, directory.with_extension("volume")).expect("a rename");
}

pub fn mount(cluster: &Cluster, member: usize, directory: &Path) {
    let covered = directory.with_extension("covered");
    drop(fs::remove_dir_all(&covered));

    cluster.signal(member, SIGSTOP);
    fs::rename(directory, covered).expect("a rename");
    fs::rename(directory.with_extension("volume"), directory).expect("a rename");
    cluster.signal(member, SIGCONT);
}

fn wait_for_rejoins(cluster: &Cluster, member: usize, count: usize) {
    wait_until("the rejoins", || cluster.log(member).matches(VOTES_AGAIN).count() == count);
}

#[test]
fn a_waiting_member_reports_its_wait_and_finds_its_volume() {
    let mut cluster = three(&[]);
    let data_dir = cluster.nodes[0].data_dir.clone();
    (0..2).for_each(|member| cluster.kill(member));
    unmount(&data_dir);
    start(&mut cluster, 0);

    // The request comes before the member knows that it has to wait.
    cluster.wait_for_log(0, "starts as");
    wait_until("the port", || cluster.try_request(0, "GET", "/livez", "").is_some());
    let metrics = cluster.request(0, "GET", "/metrics", "").text();
    assert!(
        metrics.contains("ringd_start_waiting{reason=\"no_majority\"} 1\n")
            && metrics.contains("etcd_server_has_leader 0\n"),
        "{metrics}"
    );
    assert!(cluster.request(0, "GET", "/readyz", "").text().contains("down or without data: m1"));

    mount(&cluster, 0, &data_dir);
    assert!(has(&cluster, 0, "old"));
    assert_eq!(cluster.metric(0, "ringd_rejoins_total"), 0.0);
}

#[test]
fn a_waiting_member_reads_its_files_again() {
    let mut cluster = three(&[]);
    (0..2).for_each(|member| cluster.kill(member));
    let segment = ringd_testkit::tail_segment(&cluster.nodes[0].data_dir);
    ringd_testkit::flip_bit(&segment, 0);
    start(&mut cluster, 0);
    cluster.wait_for_log(0, "is damaged");

    ringd_testkit::flip_bit(&segment, 0);
    assert!(has(&cluster, 0, "old"));
}

#[test]
fn members_move_to_volumes_that_cover_their_directories() {
    let mut cluster = three(&[]);
    for member in cluster.all() {
        let data_dir = cluster.nodes[member].data_dir.clone();
        cluster.stop(member);
        unmount(&data_dir);
        // The last host has got a new volume.
        if member == 2 {
            fs::remove_dir_all(data_dir.with_extension("volume").join("member")).expect("a directory");
        }

        start(&mut cluster, member);
        wait_for_rejoins(&cluster, member, 1);
        mount(&cluster, member, &data_dir);
        wait_for_rejoins(&cluster, member, 2);
    }
    put(&cluster, 0, "new");

    cluster.all().into_iter().for_each(|member| cluster.kill(member));
    cluster.all().into_iter().for_each(|member| start(&mut cluster, member));
    assert!(
        cluster.all().into_iter().all(|member| has(&cluster, member, "new") && !cluster.log(member).contains("rejoin"))
    );
}

#[test]
fn either_volume_of_a_member_with_a_separate_log_may_be_late_at_each_boot() {
    let mut cluster = Cluster::new(3, &["--snapshot-count=5", "--snapshot-catchup-entries=1"]).with_elections();
    let (data_dir, wal_dir) = (cluster.nodes[0].data_dir.clone(), cluster.scratch.path().join("wal"));
    cluster.nodes[0].flags.push(format!("--wal-dir={}", wal_dir.display()));
    let mut cluster = with_key(cluster.started());

    for (boot, late) in [&wal_dir, &data_dir, &wal_dir].into_iter().enumerate() {
        (0..20).for_each(|_| put(&cluster, 1, &format!("boot{boot}")));
        cluster.stop(0);
        unmount(late);
        start(&mut cluster, 0);
        cluster.wait_until_served(0);

        mount(&cluster, 0, late);
        wait_until("the second start", || cluster.log(0).matches("ready to serve").count() == 2);
        assert!(has(&cluster, 0, &format!("boot{boot}")));
    }
}

#[test]
fn a_member_stays_below_its_outdated_volume_while_the_quorum_needs_it() {
    let mut cluster = three(&[]);
    let data_dir = cluster.nodes[0].data_dir.clone();
    cluster.stop(0);
    unmount(&data_dir);
    start(&mut cluster, 0);
    wait_for_rejoins(&cluster, 0, 1);

    cluster.stop(1);
    mount(&cluster, 0, &data_dir);
    wait_until("the alert", || cluster.metric(0, DISPLACED) == 1.0);
    put(&cluster, 0, "new");

    start(&mut cluster, 1);
    wait_for_rejoins(&cluster, 0, 2);
    assert!(has(&cluster, 0, "new") && cluster.metric(0, DISPLACED) == 0.0);
}

/// etcd does so, too, and operators rescue their data that way.
#[test]
fn members_keep_serving_after_their_files_were_removed() {
    let cluster = three(&[]);
    for member in cluster.all() {
        fs::remove_dir_all(cluster.nodes[member].data_dir.join("member")).expect("a directory");
    }

    for member in cluster.all() {
        wait_until("the alert", || cluster.metric(member, DISPLACED) == 1.0);
    }
    assert!(
        cluster
            .all()
            .into_iter()
            .all(|member| has(&cluster, member, "old") && !cluster.log(member).contains("restarts"))
    );
}

#[test]
fn a_single_member_keeps_serving_without_its_directory() {
    let cluster = with_key(Cluster::new(1, &[]).started());
    let data_dir = cluster.nodes[0].data_dir.clone();
    unmount(&data_dir);
    fs::create_dir_all(&data_dir).expect("a directory");

    assert!(cluster.wait_for_log(0, "no longer leads to the files").contains("ringctl snapshot save"));
    assert!(has(&cluster, 0, "old") && cluster.metric(0, DISPLACED) == 1.0);

    mount(&cluster, 0, &data_dir);
    wait_until("the end of the alert", || cluster.metric(0, DISPLACED) == 0.0);
    assert!(!cluster.log(0).contains("restarts"));
}
