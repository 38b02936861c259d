//! The start of clusters: `--initial-cluster-state auto`, members that start late, and peer URLs with host names and
//! unix sockets.

use std::fmt::Write as _;
use std::net::IpAddr;
use std::time::Duration;

use ringd_testkit::cluster::{Cluster, others};
use ringd_testkit::net::TestNetwork;
use ringd_testkit::{Client, PATIENCE, Server, flip_bit, last_used_byte, scratch, tail_segment, wait_for, wait_until};

use super::common::SOME;
use super::load::Load;

const AUTO: &str = "--initial-cluster-state=auto";

/// Starts a member with all nodes in `--initial-cluster`.
fn start(cluster: &mut Cluster, member: usize) {
    let initial = cluster.initial(&(0..cluster.nodes.len()).collect::<Vec<_>>());
    cluster.spawn(member, &initial, &[]);
}

fn three_auto() -> Cluster {
    let mut cluster = Cluster::new(3, &[AUTO]).with_elections();
    (0..3).for_each(|member| start(&mut cluster, member));
    (0..3).for_each(|member| cluster.wait_until_served(member));
    cluster
}

fn put(cluster: &Cluster, member: usize, key: &str) {
    let written = cluster.request(member, "PUT", &format!("/v2/keys/{key}"), "value=1");
    assert!(matches!(written.status, 200 | 201), "{written:?}");
}

fn cluster_id(cluster: &Cluster, member: usize) -> String {
    cluster.request(member, "GET", "/v2/members", "").header("x-etcd-cluster-id").expect("an id").to_owned()
}

fn has_log(cluster: &Cluster, member: usize) -> bool {
    let files = std::fs::read_dir(cluster.nodes[member].data_dir.join("member/wal"));
    files.is_ok_and(|files| files.flatten().any(|file| file.file_name().to_string_lossy().ends_with(".wal")))
}

#[test]
fn auto_members_form_one_cluster_in_any_start_order() {
    let (none, short, long) = (Duration::ZERO, Duration::from_millis(150), Duration::from_secs(4));
    for (order, pauses) in
        [([0, 1, 2], [none, none]), ([2, 0, 1], [short, short]), ([1, 2, 0], [short, long]), ([0, 2, 1], [long, none])]
    {
        let mut cluster = Cluster::new(3, &[AUTO]).with_elections();
        start(&mut cluster, order[0]);
        for (member, pause) in order[1..].iter().zip(pauses) {
            std::thread::sleep(pause);
            start(&mut cluster, *member);
        }
        (0..3).for_each(|member| cluster.wait_until_served(member));
        (0..3).for_each(|member| put(&cluster, member, &member.to_string()));
        cluster.wait_until_equal();
        let members = cluster.request(0, "GET", "/v2/members", "").json();
        assert_eq!(members["members"].as_array().map(Vec::len), Some(3), "{order:?}");
        assert!((1..3).all(|member| cluster_id(&cluster, member) == cluster_id(&cluster, 0)), "{order:?}");
    }
}

#[test]
fn auto_members_wait_until_all_have_started() {
    let mut cluster = Cluster::new(3, &[AUTO]).with_elections();
    start(&mut cluster, 0);
    start(&mut cluster, 1);
    for member in [0, 1] {
        let line =
            "waiting for m2: a new cluster is bootstrapped only after all members of --initial-cluster have confirmed";
        wait_until(line, || cluster.log(member).contains(line));
        assert_eq!(cluster.log(member).matches(line).count(), 1);
        assert!(!has_log(&cluster, member));
        let status = |path| cluster.request(member, "GET", path, "").status;
        assert_eq!((status("/livez"), status("/readyz"), status("/health"), status("/version")), (200, 503, 503, 200));
    }
    // A request that comes too early waits until the cluster has formed.
    let address = cluster.nodes[0].address();
    let early =
        std::thread::spawn(move || Client::connect(address, PATIENCE)?.try_request("PUT", "/v2/keys/early", "value=1"));
    std::thread::sleep(Duration::from_millis(200));
    start(&mut cluster, 2);
    assert_eq!(early.join().expect("a client").expect("a response").status, 201);
    (0..3).for_each(|member| cluster.wait_until_served(member));
}

#[test]
fn an_auto_member_without_its_data_is_restored() {
    let mut cluster = three_auto();
    put(&cluster, 0, "a");
    cluster.wait_until_equal();
    for lost in [others(cluster.leader())[0], cluster.leader()] {
        cluster.destroy(lost);
        start(&mut cluster, lost);
        cluster.wait_until_served(lost);
        let no_votes = cluster.nodes[lost].data_dir.join("member/wal").join(ringd_storage::log::format::TAIL_CUT_NAME);
        wait_until("the member to vote again", || !no_votes.exists());
        cluster.wait_until_equal();
        // While one of the other members is stopped, the cluster needs the restored one for a quorum.
        let away = others(lost)[0];
        cluster.kill(away);
        wait_until("a write with the restored member", || {
            let written = cluster.try_request(lost, "PUT", "/v2/keys/a", "value=2");
            written.is_some_and(|response| response.status == 200)
        });
        start(&mut cluster, away);
        cluster.wait_until_served(away);
        cluster.wait_until_equal();
    }
}

#[test]
fn an_auto_member_waits_until_it_is_added() {
    let mut cluster = Cluster::new(4, &[AUTO]).with_elections();
    let initial = cluster.initial(&[0, 1, 2]);
    (0..3).for_each(|member| cluster.spawn(member, &initial, &[]));
    (0..3).for_each(|member| cluster.wait_until_served(member));
    start(&mut cluster, 3);
    let advice = format!("`ringctl member add m3 {}`", cluster.nodes[3].peer_url);
    wait_until("the member to log this advice", || cluster.log(3).contains(&advice));
    assert!(!has_log(&cluster, 3));
    cluster.add(0, 3);
    cluster.wait_until_served(3);
    put(&cluster, 3, "a");
    cluster.wait_until_equal();
}

#[test]
fn an_auto_member_that_names_no_other_starts_a_new_cluster_only_without_rejoins() {
    let mut cluster = Cluster::new(2, &[AUTO]).with_elections();
    let alone = cluster.initial(&[0]);
    cluster.spawn(0, &alone, &[]);
    cluster.wait_until_served(0);
    put(&cluster, 0, "a");
    cluster.add(0, 1);
    start(&mut cluster, 1);
    cluster.wait_until_served(1);
    let before = cluster_id(&cluster, 0);
    assert_eq!(cluster_id(&cluster, 1), before);
    cluster.destroy(0);
    cluster.spawn(0, &alone, &["--ringd-rejoin=false"]);
    cluster.wait_until_served(0);
    assert_ne!(cluster_id(&cluster, 0), before);
    wait_until("both members to log the mismatch", || {
        (0..2).all(|member| cluster.log(member).contains("cluster ID mismatch"))
    });
    put(&cluster, 0, "b");
    assert_eq!(cluster.request(1, "GET", "/v2/keys/a", "").status, 200, "the other member keeps its data");
    // By default, m0 finds its old cluster, although that has a random ID.
    cluster.destroy(0);
    cluster.spawn(0, &alone, &[]);
    let found = format!("joining the existing cluster {before}");
    wait_until("the member to find its cluster", || cluster.log(0).contains(&found));
}

#[test]
fn a_member_without_its_cluster_serves_version_and_health() {
    let mut cluster = Cluster::new(3, &[]).with_elections();
    let initial = cluster.initial(&[0, 1, 2]);
    cluster.spawn(0, &initial, &[]);
    let version = wait_for("the version", || cluster.try_request(0, "GET", "/version", ""));
    assert_eq!(version.json()["etcdcluster"], "not_decided");
    let health = cluster.request(0, "GET", "/health", "");
    assert_eq!((health.status, &*health.text()), (503, "{\"health\":\"false\",\"reason\":\"RAFT NO LEADER\"}\n"));
    wait_until("the reason in the log", || cluster.log(0).contains("waiting for the cluster"));
    assert!(!cluster.log(0).contains("may lack"), "a new member has lost nothing: {}", cluster.log(0));
    cluster.spawn(1, &initial, &[]);
    cluster.wait_until_served(0);
    cluster.wait_until_served(1);
}

#[test]
fn peer_urls_may_be_unix_sockets_and_unknown_host_names() {
    let mut cluster = Cluster::new(3, &[]).with_elections();
    for (member, name) in ["m0:1", "m1:1"].into_iter().enumerate() {
        cluster.nodes[member].peer_url = format!("unix://{name}");
    }
    cluster.nodes[2].peer_url = "http://m2.invalid:1".to_owned();
    let initial = cluster.initial(&[0, 1, 2]);
    cluster.spawn(0, &initial, &[]);
    cluster.spawn(1, &initial, &[]);
    cluster.wait_until_served(0);
    cluster.wait_until_served(1);
    for member in [0, 1] {
        assert!(matches!(cluster.request(member, "PUT", "/v2/keys/a", "value=1").status, 200 | 201));
    }
    cluster.nodes.truncate(2);
    cluster.wait_until_equal();
}

/// Writes the hosts file that members have in place of `/etc/hosts`. Names without an address are unknown.
fn write_hosts(cluster: &Cluster, addresses: [Option<IpAddr>; 3]) {
    let mut text = "127.0.0.1 localhost\n".to_owned();
    for (member, address) in addresses.into_iter().enumerate() {
        if let Some(address) = address {
            writeln!(text, "{address} m{member}.ring.test").expect("text grows");
        }
    }
    // Keeps the inode, because the members have mounted this file.
    std::fs::write(cluster.scratch.path().join("hosts"), text).expect("the hosts file");
}

#[test]
fn host_names_of_members_may_resolve_late_and_change() {
    let mut cluster = Cluster::new(3, &[]).with_elections().with_network();
    let [m0, m1, m2] = [0, 1, 2].map(|member| Some(cluster.net.address(member)));
    write_hosts(&cluster, [None; 3]);
    let hosts = cluster.scratch.path().join("hosts");
    for (member, node) in cluster.nodes.iter_mut().enumerate() {
        node.prelude = format!("mount --bind '{}' /etc/hosts", hosts.display());
        let address = node.peer_url.strip_prefix("http://").expect("a URL").to_owned();
        let port = address.rsplit_once(':').expect("a port").1;
        node.peer_url = format!("http://m{member}.ring.test:{port}");
        node.listen_peer = Some(format!("http://{address}"));
    }
    let initial = cluster.initial(&[0, 1, 2]);
    (0..3).for_each(|member| cluster.spawn(member, &initial, &[]));
    for member in 0..3 {
        wait_until("the unreachable peers in the log", || cluster.log(member).contains("cannot reach peer"));
        let health = wait_for("a response", || cluster.try_request(member, "GET", "/health", ""));
        assert_eq!(health.status, 503);
    }
    write_hosts(&cluster, [m0, m1, None]);
    (0..2).for_each(|member| cluster.wait_until_served(member));
    let load = Load::start(vec![cluster.nodes[0].address(), cluster.nodes[1].address()]);
    load.wait_for_writes(SOME);
    // The third member knows the others, but they don't know its address, so it has no data.
    assert_ne!(cluster.request(2, "GET", "/health", "").status, 200);
    write_hosts(&cluster, [m0, m1, m2]);
    cluster.wait_until_served(2);
    load.wait_for_writes(SOME);

    // The third member restarts at another address.
    cluster.kill(2);
    let moved = cluster.net.add_address(2);
    let listen = cluster.nodes[2].listen_peer.take().expect("the address was set above");
    cluster.nodes[2].listen_peer = Some(listen.replace(&cluster.net.address(2).to_string(), &moved.to_string()));
    cluster.restart(2);
    wait_for("a response", || cluster.try_request(2, "GET", "/health", ""));
    std::thread::sleep(Duration::from_secs(1));
    assert_ne!(cluster.request(2, "GET", "/health", "").status, 200, "the others use its old address");
    write_hosts(&cluster, [m0, m1, Some(moved)]);
    cluster.wait_until_served(2);
    // While one of the other members is stopped, the cluster needs the third one for a quorum.
    let leader = cluster.leader();
    if let Some(follower) = (0..2).find(|&member| member != leader) {
        cluster.kill(follower);
        load.wait_for_writes(SOME);
        cluster.restart(follower);
        cluster.wait_until_served(follower);
    }
    load.finish_and_check(&cluster);
}

#[test]
fn members_with_another_cluster_token_are_refused() {
    let mut cluster = Cluster::new(3, &[]).with_elections();
    let initial = cluster.initial(&[0, 1, 2]);
    cluster.spawn(0, &initial, &[]);
    cluster.spawn(1, &initial, &[]);
    cluster.wait_until_served(0);
    cluster.spawn(2, &initial, &["--initial-cluster-token=another"]);
    let mismatch =
        r"cluster ID mismatch( \(got [0-9a-f]+ want [0-9a-f]+\)|: peer\[[0-9a-f]+\]=[0-9a-f]+, local=[0-9a-f]+)";
    let mismatch = regex::Regex::new(mismatch).expect("a pattern");
    for member in 0..3 {
        wait_until(&format!("the mismatch in the log of m{member}"), || mismatch.is_match(&cluster.log(member)));
    }
    assert_eq!(cluster.request(0, "PUT", "/v2/keys/a", "value=1").status, 201);
}

#[test]
fn a_member_with_a_torn_log_reports_it_while_it_waits_for_others() {
    let mut cluster = Cluster::new(3, &[]).with_elections().started();
    cluster.request(0, "PUT", "/v2/keys/a", "value=1");
    cluster.wait_until_equal();
    (0..3).for_each(|member| cluster.kill(member));
    let segment = tail_segment(&cluster.nodes[0].data_dir);
    flip_bit(&segment, last_used_byte(&segment));
    cluster.restart(0);
    wait_until("the reason in the log", || cluster.log(0).contains("may lack its last entries"));
    let log = cluster.log(0);
    let consequence = "not acknowledged, unless the disk has lost synced data";
    assert!(log.contains(consequence) && log.contains("its end was torn: "), "{log}");
    cluster.restart(1);
    cluster.restart(2);
    (0..3).for_each(|member| cluster.wait_until_served(member));
}

#[test]
fn local_cluster_script_starts_and_stops_three_members() {
    // The script uses fixed ports, so it needs a network of its own.
    let net = TestNetwork::new(1);
    let scratch = scratch();
    let mut command = net.command(0, "", concat!(env!("CARGO_MANIFEST_DIR"), "/tools/local-cluster.sh"));
    command.env("RINGD", env!("CARGO_BIN_EXE_ringd")).env("RINGD_LOCAL_DIR", scratch.path());
    let mut script = Server::spawn(command);
    let log = |name: &str| std::fs::read_to_string(scratch.path().join(name)).unwrap_or_default();
    let names = ["infra1.log", "infra2.log", "infra3.log"];
    for name in names {
        wait_until(name, || log(name).contains("ready to serve client"));
    }
    script.signal(15);
    script.wait_for_exit();
    for name in names {
        assert!(log(name).contains("stopped"), "{name}: {}", log(name));
    }
}
