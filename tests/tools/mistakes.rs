//! Mistakes of operators that could split a cluster or lose writes, and the remedies that ringd prints for them.

use std::net::SocketAddr;
use std::path::Path;

use ringd_testkit::cluster::Cluster;
use ringd_testkit::{free_port, wait_for, wait_until, without_ring_advice};

use super::advice::{Shell, commands, find_command};

const FORCE: &str = "--force-new-cluster";
const ALL: [usize; 3] = [0, 1, 2];

fn started(members: usize) -> Cluster {
    let mut cluster = Cluster::new(members, &[]).with_elections();
    cluster.bootstrap(&ALL[..members]);
    put(&cluster, 0, "old");
    cluster
}

fn put(cluster: &Cluster, member: usize, key: &str) {
    wait_until("a write", || {
        let response = cluster.try_request(member, "PUT", &format!("/v2/keys/{key}"), "value=1");
        response.is_some_and(|response| matches!(response.status, 200 | 201))
    });
}

fn assert_has(cluster: &Cluster, member: usize, key: &str) {
    let path = format!("/v2/keys/{key}?quorum=true");
    let read = || cluster.try_request(member, "GET", &path, "").filter(|response| response.status < 500);
    assert_eq!(wait_for("a read", read).status, 200, "{key}");
}

/// Starts a member that must exit with an error, and returns its log.
fn rejected(cluster: &mut Cluster, member: usize, initial: &str, flags: &[&str]) -> String {
    cluster.spawn(member, initial, flags);
    let (code, log) = cluster.wait_for_exit(member);
    assert_eq!(code, Some(1), "{log}");
    without_ring_advice(&log)
}

/// Writes a key of the v3 API, and saves a snapshot.
fn save_snapshot(shell: &Shell, source: &Cluster, file: &str) {
    let endpoint = format!("http://{}", source.nodes[0].address());
    shell.output(&format!("export ETCDCTL_API=3; ringctl put {file} 1 && ringctl snapshot save {file}"), &endpoint);
}

fn restore(shell: &Shell, file: &str, data_dir: &Path, flags: &str) {
    shell.output(
        &format!("ETCDCTL_API=3 ringctl snapshot restore {file} --data-dir {} {flags}", data_dir.display()),
        "",
    );
}

fn peer_urls(cluster: &Cluster, member: usize) -> serde_json::Value {
    cluster.request(member, "GET", "/v2/members", "").json()["members"][0]["peerURLs"].clone()
}

/// Gives a stopped member another peer URL, and returns the old one.
fn change_address(cluster: &mut Cluster, member: usize) -> String {
    let new = format!("http://{}", SocketAddr::new(cluster.net.address(member), free_port()));
    std::mem::replace(&mut cluster.nodes[member].peer_url, new)
}

#[test]
fn one_backup_starts_on_only_one_member() {
    let (shell, source) = (Shell::new(), started(1));
    shell.output(&format!("ringctl backup --data-dir {} --backup-dir backup", source.nodes[0].data_dir.display()), "");
    let mut copies = Cluster::new(3, &[]).with_elections();
    let initial = copies.initial(&ALL);
    for member in ALL {
        shell.output(&format!("cp -a backup {}", copies.nodes[member].data_dir.display()), "");
        let log = rejected(&mut copies, member, &initial, &[]);
        assert!(log.contains("--initial-cluster names several members") && log.contains("member add"), "{log}");
    }

    copies.spawn(0, &initial, &[FORCE]);
    copies.wait_until_served(0);
    let log = rejected(&mut copies, 1, &initial, &[FORCE]);
    assert!(log.contains(&format!("m0 at {} was started with the same one", copies.nodes[0].peer_url)), "{log}");

    // From now on, `--initial-cluster` is only outdated.
    copies.stop(0);
    copies.spawn(0, &initial, &[]);
    assert_has(&copies, 0, "old");
}

#[test]
fn a_snapshot_restored_without_flags_starts_one_member_at_the_given_address() {
    let (shell, source) = (Shell::new(), started(1));
    save_snapshot(&shell, &source, "saved");
    let mut cluster = Cluster::new(3, &[]).with_elections();
    restore(&shell, "saved", &cluster.nodes[0].data_dir, "");
    let initial = cluster.initial(&ALL);
    let log = rejected(&mut cluster, 0, &initial, &[]);
    assert!(log.contains("`ringctl snapshot restore` on each of them"), "{log}");

    cluster.bootstrap(&[0]);
    assert_eq!(peer_urls(&cluster, 0), serde_json::json!([cluster.nodes[0].peer_url]));

    // Later starts keep the URL, and print the command that changes it.
    cluster.stop(0);
    let old = change_address(&mut cluster, 0);
    cluster.bootstrap(&[0]);
    let advice = commands(&cluster.wait_for_log(0, "member update"));
    assert_eq!(peer_urls(&cluster, 0), serde_json::json!([old]));
    shell.output(&format!("unset ETCDCTL_ENDPOINTS; {}", find_command(&advice, "ETCDCTL_API=3 ringctl")), "");
    assert_eq!(peer_urls(&cluster, 0), serde_json::json!([cluster.nodes[0].peer_url]));
}

#[test]
fn members_with_different_snapshots_are_told_to_restore_the_same() {
    let (shell, source) = (Shell::new(), started(1));
    let mut cluster = Cluster::new(2, &[]).with_elections();
    let initial = cluster.initial(&[0, 1]);
    for node in &cluster.nodes {
        let (name, url) = (&node.name, &node.peer_url);
        save_snapshot(&shell, &source, name);
        let flags = format!("--name {name} --initial-cluster {initial} --initial-advertise-peer-urls {url}");
        restore(&shell, name, &node.data_dir, &flags);
    }

    (0..2).for_each(|member| cluster.spawn(member, &initial, &[]));
    for member in 0..2 {
        let warning = cluster.wait_for_log(member, "cluster ID mismatch");
        assert!(warning.contains("was not restored from the same file") && warning.contains("aside"), "{warning}");
    }
}

#[test]
fn members_with_different_bumps_are_told_the_flag() {
    let shell = Shell::new();
    save_snapshot(&shell, &started(1), "saved");
    let mut cluster = Cluster::new(3, &[]).with_elections();
    let initial = cluster.initial(&ALL);
    for (node, bump) in cluster.nodes.iter().zip([1000, 1000, 2000]) {
        let flags = format!(
            "--name {} --initial-cluster {initial} --initial-advertise-peer-urls {} --bump-revision {bump} --mark-compacted",
            node.name, node.peer_url
        );
        restore(&shell, "saved", &node.data_dir, &flags);
    }

    // The working majority and the odd member give different advice.
    (0..2).for_each(|member| cluster.spawn(member, &initial, &[]));
    put(&cluster, 0, "new");
    cluster.spawn(2, &initial, &[]);

    for member in [0, 2] {
        let warning = cluster.wait_for_log(member, "cluster ID mismatch");
        assert!(warning.contains("--bump-revision"), "{warning}");
    }
}

#[test]
fn a_new_cluster_is_not_forced_beside_a_running_quorum() {
    let mut cluster = started(3);
    cluster.stop(0);
    put(&cluster, 1, "new");
    let initial = cluster.initial(&ALL);
    let log = rejected(&mut cluster, 0, &initial, &[FORCE]);
    assert!(log.contains("has not lost its quorum"), "{log}");

    cluster.restart(0);
    assert_has(&cluster, 0, "new");
}

#[test]
fn a_forced_member_that_returns_does_not_stop_the_majority() {
    let mut cluster = started(3);
    cluster.stop(0);
    put(&cluster, 1, "new");
    (1..3).for_each(|member| cluster.stop(member));
    let initial = cluster.initial(&ALL);
    cluster.spawn(0, &initial, &[FORCE]);
    cluster.wait_until_served(0);

    // The others hear of their removal before they have a leader.
    cluster.flags = vec!["--election-timeout=2000".to_owned()];
    (1..3).for_each(|member| cluster.restart(member));
    for member in 1..3 {
        cluster.wait_for_log(member, "it is a separate cluster");
        assert_has(&cluster, member, "new");
        put(&cluster, member, "newer");
    }
    let warning = cluster.wait_for_log(0, "it was removed from this cluster");
    assert!(warning.contains("move its data directory aside") && !warning.contains("delete"), "{warning}");
}

#[test]
fn a_removed_member_is_not_forced_and_its_data_starts_with_the_printed_command() {
    let mut cluster = started(2);
    // The quorum of two members includes both, so the removed one has the entry that removes it.
    cluster.remove(0, 1);
    cluster.wait_for_exit(1);
    cluster.stop(0);
    let initial = cluster.initial(&[1]);
    let log = rejected(&mut cluster, 1, &initial, &[FORCE]);
    assert!(log.contains("was removed from cluster"), "{log}");

    Shell::new().output(find_command(&commands(&log), "ringctl backup"), "");
    cluster.nodes[1].data_dir.set_extension("new");
    cluster.restart(1);
    assert_has(&cluster, 1, "old");
}

#[test]
fn a_member_with_a_new_address_returns_with_the_printed_command() {
    let mut cluster = started(3);
    cluster.wait_until_equal();
    cluster.stop(2);
    let old = change_address(&mut cluster, 2);
    cluster.restart(2);
    let warning = cluster.wait_for_log(2, "none of them connects");
    assert!(warning.contains(&old), "{warning}");

    let (shell, advice) = (Shell::new(), commands(&warning));
    let update = format!("unset ETCDCTL_ENDPOINTS; {}", find_command(&advice, "ETCDCTL_API=3 ringctl"));
    wait_until(&update, || shell.run(&update, "").status.success());
    assert_has(&cluster, 2, "old");
}
