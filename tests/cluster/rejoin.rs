//! Members that have lost their data, and start with their usual flags.

use std::fs;
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;

use ringd_storage::ids::{ClusterId, MemberId};
use ringd_storage::io::fs::FsMedium;
use ringd_storage::log::format::Identity;
use ringd_storage::log::rejoin_notes::{Loss, mark_unusable};
use ringd_storage::log::wal::{Wal, WalOptions};
use ringd_testkit::authority::CertificateFiles;
use ringd_testkit::cluster::Cluster;
use ringd_testkit::{flip_bit, free_port, scratch_on_disk, tail_segment, transport, wait_until};

use super::common::{SOME, damage_log, needed_byte};
use super::load::Load;
use crate::tls::common::mutual_flags;

const EXISTING: &str = "--initial-cluster-state=existing";
const WAITS_FOR_LIST: &str = "waits for a list of the members";
pub(super) const VOTES_AGAIN: &str = "has caught up, and votes again";

/// Starts a member whose flags name all nodes.
pub(super) fn start(cluster: &mut Cluster, member: usize) {
    cluster.spawn(member, &cluster.initial(&cluster.all()), &[]);
}

/// Starts a member as kubeadm does: its flags name only itself and the earlier members.
pub(super) fn start_in_order(cluster: &mut Cluster, member: usize) {
    let initial = cluster.initial(&cluster.all()[..=member]);
    cluster.spawn(member, &initial, if member == 0 { &[] } else { &[EXISTING] });
}

/// Starts the first member alone, and adds the others.
pub(super) fn grow(mut cluster: Cluster) -> Cluster {
    for member in cluster.all() {
        if member > 0 {
            cluster.add(0, member);
        }
        start_in_order(&mut cluster, member);
        cluster.wait_until_served(member);
        wait_until("a voter", || cluster.metric(member, "etcd_server_is_learner") == 0.0);
    }
    with_key(cluster)
}

pub(super) fn three(flags: &[&str]) -> Cluster {
    with_key(Cluster::new(3, flags).with_elections().started())
}

pub(super) fn three_with_secret() -> Cluster {
    let mut cluster = Cluster::new(3, &[]).with_elections();
    cluster.flags.push(secret_flag(&cluster, "right"));
    with_key(cluster.started())
}

/// Writes the key `old`, and waits until no member abstains from votes.
pub(super) fn with_key(cluster: Cluster) -> Cluster {
    put(&cluster, 0, "old");
    cluster.wait_until_equal();
    wait_until("all votes", || cluster.all().iter().all(|member| !path(&cluster, *member, "wal/tail-cut").exists()));
    cluster
}

pub(super) fn put(cluster: &Cluster, member: usize, key: &str) {
    wait_until("a write", || {
        let response = cluster.try_request(member, "PUT", &format!("/v2/keys/{key}"), "value=1");
        response.is_some_and(|response| matches!(response.status, 200 | 201))
    });
}

pub(super) fn has(cluster: &Cluster, member: usize, key: &str) -> bool {
    cluster.wait_until_served(member);
    cluster.request(member, "GET", &format!("/v2/keys/{key}"), "").status == 200
}

pub(super) fn path(cluster: &Cluster, member: usize, name: &str) -> PathBuf {
    cluster.nodes[member].data_dir.join("member").join(name)
}

fn files(directory: &Path, extension: &str) -> Vec<PathBuf> {
    let all = fs::read_dir(directory).expect("a directory").map(|entry| entry.expect("an entry").path());
    all.filter(|path| path.extension().is_some_and(|found| found == extension)).collect()
}

pub(super) fn copy(from: &Path, to: &Path) {
    assert!(Command::new("cp").arg("-a").args([from, to]).status().expect("cp runs").success());
}

fn secret_flag(cluster: &Cluster, name: &str) -> String {
    let file = cluster.scratch.path().join(name);
    fs::write(&file, name.repeat(16)).expect("a file");
    fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).expect("a file");
    format!("--ringd-peer-secret-file={}", file.display())
}

/// Waits until a member says why it doesn't start, and checks that it serves nothing.
fn assert_waits(cluster: &Cluster, member: usize, reason: &str) {
    cluster.wait_for_log(member, reason);
    assert_eq!(cluster.request(member, "GET", "/readyz", "").status, 503);
    assert!(!cluster.log(member).contains("ready to serve"), "{}", cluster.log(member));
}

/// The swarm test repairs members whose flags name all others.
#[test]
fn members_of_kubeadm_that_name_only_earlier_ones_repair_themselves() {
    let certificates = CertificateFiles::new();
    let mut cluster = Cluster::new(3, &["--snapshot-count=200", "--snapshot-catchup-entries=20"]).with_elections();
    cluster.flags.extend(mutual_flags(&certificates, "peer-", "good"));
    cluster.nodes.iter_mut().for_each(|node| node.use_https_for_peers());
    let mut cluster = grow(cluster);
    let load = Load::start(cluster.addresses());
    load.wait_for_writes(500);

    let damage_snapshots = |cluster: &mut Cluster, member| {
        cluster.kill(member);
        files(&path(cluster, member, "snap"), "snap").iter().for_each(|snapshot| flip_bit(snapshot, 20));
    };
    let mut repair = |member, fault: fn(&mut Cluster, usize), finding: &str, rejoins: f64| {
        fault(&mut cluster, member);
        start_in_order(&mut cluster, member);
        let line = cluster.wait_for_log(member, "rejoining the existing cluster");
        assert!(line.contains(finding), "{line}");

        cluster.wait_for_log(member, VOTES_AGAIN);
        assert_eq!(cluster.metric(member, "ringd_rejoins_total"), rejoins);
        load.wait_for_writes(SOME);
    };

    repair(0, damage_log, "is damaged", 1.0);
    // The new disk in between permits a second repair.
    repair(0, Cluster::destroy, "contains no log", 2.0);
    repair(0, damage_snapshots, ".snap", 3.0);
    repair(1, Cluster::destroy, "contains no log", 1.0);
    load.finish_and_check(&cluster);
}

#[test]
fn two_wiped_members_wait_for_the_operator() {
    for is_grown in [true, false] {
        let mut cluster = if is_grown { grow(Cluster::new(3, &[]).with_elections()) } else { three(&[]) };
        (0..2).for_each(|member| cluster.destroy(member));
        let start = if is_grown { start_in_order } else { start };
        (0..2).for_each(|member| start(&mut cluster, member));
        (0..2).for_each(|member| assert_waits(&cluster, member, "quorum.md"));

        // The steps of quorum.md.
        (0..3).for_each(|member| cluster.kill(member));
        cluster.spawn(2, &cluster.initial(&[2]), &["--force-new-cluster"]);
        assert!(has(&cluster, 2, "old"));
        cluster.add(2, 0);
        cluster.spawn(0, &cluster.initial(&[0, 2]), &[EXISTING]);
        assert!(has(&cluster, 0, "old"));
    }
}

#[test]
fn a_founder_stops_when_its_former_peers_call_later() {
    let mut cluster = Cluster::new(2, &[]).with_elections();
    cluster.flags.push(secret_flag(&cluster, "right"));
    let mut cluster = grow(cluster);
    cluster.kill(1);
    cluster.destroy(0);

    // A caller without the secret keeps nobody from founding a cluster, and stops nobody.
    let wrong = secret_flag(&cluster, "wrong");
    cluster.spawn(1, &cluster.initial(&[1]), &[&wrong]);
    cluster.wait_for_log(1, "cannot reach peer");
    start_in_order(&mut cluster, 0);
    assert!(!has(&cluster, 0, "old"));
    cluster.wait_for_log(1, "waiting for the cluster");
    put(&cluster, 0, "new");

    cluster.kill(1);
    cluster.restart(1);
    let line = cluster.wait_for_log(0, "has a second cluster");
    let remedies = ["move the directory aside", "stop the other members", "--initial-cluster-token"];
    assert!(remedies.iter().all(|remedy| line.contains(remedy)), "{line}");
    assert_eq!(cluster.request(0, "GET", "/readyz", "").status, 503);

    cluster.kill(0);
    start_in_order(&mut cluster, 0);
    assert_waits(&cluster, 0, "has a second cluster");
    cluster.kill(1);
    assert!(has(&cluster, 0, "new"));

    cluster.destroy(0);
    cluster.restart(1);
    cluster.wait_for_log(1, "cannot reach peer");
    start_in_order(&mut cluster, 0);
    assert!(has(&cluster, 0, "old"));

    cluster.destroy(0);
    cluster.spawn(0, &cluster.initial(&[0]), &["--initial-cluster-token=another"]);
    assert!(!has(&cluster, 0, "old"));
}

/// After a restore, the IDs don't follow from the flags of kubeadm's first member.
#[test]
fn a_founder_stops_for_former_peers_with_other_ids() {
    let mut cluster = Cluster::new(2, &["--initial-cluster-token=restore"]).with_elections();
    cluster.flags.insert(0, secret_flag(&cluster, "right"));
    let mut cluster = with_key(cluster.started());
    cluster.flags.pop();
    cluster.kill(1);
    cluster.destroy(0);

    start_in_order(&mut cluster, 0);
    assert!(!has(&cluster, 0, "old"));
    cluster.restart(1);
    cluster.wait_for_log(0, "has a second cluster");
    assert_eq!(cluster.request(0, "GET", "/readyz", "").status, 503);

    cluster.destroy(0);
    start_in_order(&mut cluster, 0);
    assert!(has(&cluster, 0, "old"));

    // A cluster that an earlier process has created, such as `snapshot restore`, may be the operator's choice.
    cluster.destroy(0);
    cluster.spawn(0, &cluster.initial(&[0]), &["--ringd-rejoin=false"]);
    put(&cluster, 0, "new");
    cluster.all().into_iter().for_each(|member| cluster.kill(member));
    start_in_order(&mut cluster, 0);
    cluster.wait_until_served(0);
    cluster.restart(1);
    cluster.wait_for_log(0, "cluster ID mismatch");
    assert!(has(&cluster, 0, "new"));
}

#[test]
fn an_old_directory_does_not_vote() {
    for mut cluster in [three(&[]), three_with_secret()] {
        let (data_dir, volume) = (cluster.nodes[0].data_dir.clone(), cluster.scratch.path().join("volume"));
        cluster.stop(0);
        fs::rename(&data_dir, &volume).expect("a rename");
        start(&mut cluster, 0);
        cluster.wait_for_log(0, VOTES_AGAIN);

        cluster.stop(2);
        put(&cluster, 0, "new");
        cluster.kill(1);
        cluster.destroy(0);
        fs::rename(&volume, &data_dir).expect("a rename");
        for member in [0, 2] {
            start(&mut cluster, member);
        }
        assert_waits(&cluster, 0, "is outdated");
        assert_waits(&cluster, 2, "waiting for the cluster");

        start(&mut cluster, 1);
        assert!(cluster.all().into_iter().all(|member| has(&cluster, member, "new")));
    }
}

#[test]
fn an_old_directory_that_knows_no_members_is_replaced() {
    let mut cluster = three(&[]);
    let (data_dir, volume) = (cluster.nodes[0].data_dir.clone(), cluster.scratch.path().join("volume"));
    cluster.destroy(0);
    // The new log stays empty for two election timeouts.
    cluster.spawn(0, &cluster.initial(&cluster.all()), &["--election-timeout=50000"]);
    cluster.wait_for_log(0, "INFO recovered");
    cluster.kill(0);
    fs::rename(&data_dir, &volume).expect("a rename");

    start(&mut cluster, 0);
    cluster.wait_for_log(0, VOTES_AGAIN);
    cluster.destroy(0);
    fs::rename(&volume, &data_dir).expect("a rename");

    start(&mut cluster, 0);
    cluster.wait_for_log(0, "is outdated");
    assert!(has(&cluster, 0, "old"));
}

#[test]
fn a_member_that_has_missed_a_rejoin_hears_of_it_from_the_others() {
    let mut cluster = with_key(Cluster::new(5, &[]).with_elections().started());
    cluster.stop(4);
    cluster.destroy(0);
    start(&mut cluster, 0);
    cluster.wait_for_log(0, VOTES_AGAIN);

    cluster.stop(0);
    start(&mut cluster, 4);
    wait_until("the note", || {
        let mut names = fs::read_dir(path(&cluster, 4, "wal")).expect("a log").flatten().map(|entry| entry.file_name());
        names.any(|name| name.to_string_lossy().starts_with("generation-"))
    });
}

#[test]
fn a_copy_of_a_host_does_not_displace_the_member() {
    for mut cluster in [three(&[]), three_with_secret()] {
        let (initial, twin) = (cluster.initial(&[0, 1, 2]), cluster.prepare_node());
        let (name, peer_url) = (cluster.nodes[0].name.clone(), cluster.nodes[0].peer_url.clone());
        let node = &mut cluster.nodes[twin];
        node.listen_peer = Some(std::mem::replace(&mut node.peer_url, peer_url));
        node.name = name;

        cluster.stop(0);
        copy(&cluster.nodes[0].data_dir, &cluster.nodes[twin].data_dir);
        cluster.restart(0);
        wait_until("all streams", || {
            let id = cluster.member_id(1, "m0").expect("a member");
            [1, 2].iter().all(|peer| cluster.log(*peer).matches(&format!("peer {id} became active")).count() > 1)
        });

        for reason in
            ["connected to another process at this member's peer URL", "no other member connects to this process"]
        {
            cluster.spawn(twin, &initial, &[]);
            assert_waits(&cluster, twin, reason);
            put(&cluster, 0, "new");
            cluster.destroy(twin);
        }
        assert!(!cluster.log(0).contains("became inactive"), "{}", cluster.log(0));
    }
}

#[test]
fn damaged_files_stay_and_are_replaced_only_once_a_day() {
    let mut cluster = three(&[]);
    cluster.stop(2);
    damage_log(&mut cluster, 0);
    let segment = tail_segment(&cluster.nodes[0].data_dir);
    let bytes = fs::read(&segment).expect("a segment");
    start(&mut cluster, 0);
    assert_waits(&cluster, 0, "quorum.md");
    assert!(fs::read(&segment).expect("the segment is in its place") == bytes);

    start(&mut cluster, 2);
    let replaced = path(&cluster, 0, "replaced-1");
    cluster.wait_for_log(0, &format!("moved the old files to {}", replaced.display()));
    cluster.wait_for_log(0, VOTES_AGAIN);
    assert!(fs::read(replaced.join("wal").join(segment.file_name().expect("a name"))).expect("the segment") == bytes);

    put(&cluster, 0, "new");
    damage_log(&mut cluster, 0);
    start(&mut cluster, 0);
    let (code, log) = cluster.wait_for_exit(0);
    assert!(code == Some(1) && log.contains("within the last day: check its disk"), "{log}");
}

#[test]
fn a_snapshot_of_the_leader_does_not_say_whose_files_are_damaged() {
    let mut cluster = three(&["--snapshot-count=10", "--snapshot-catchup-entries=1"]);
    wait_until("a snapshot", || {
        put(&cluster, 1, "new");
        cluster.snapshots(1) > 0
    });
    cluster.kill(0);
    cluster.stop(1);
    fs::remove_dir_all(path(&cluster, 0, "snap")).expect("a directory");
    copy(&path(&cluster, 1, "snap"), &path(&cluster, 0, "snap"));

    fs::remove_file(path(&cluster, 0, "owner")).expect("a file");
    files(&path(&cluster, 0, "wal"), "wal").iter().for_each(|segment| flip_bit(segment, 0));
    (0..2).for_each(|member| start(&mut cluster, member));
    let line = cluster.wait_for_log(0, "is damaged");
    assert!(has(&cluster, 0, "old"), "{line}");
}

#[test]
fn a_log_on_its_own_disk_is_replaced() {
    let (mut cluster, disk) = (Cluster::new(3, &[]).with_elections(), scratch_on_disk());
    let wal_dir = disk.path().join("wal");
    cluster.nodes[0].flags.push(format!("--wal-dir={}", wal_dir.display()));
    let mut cluster = with_key(cluster.started());

    let lose = || fs::remove_dir_all(&wal_dir).expect("a log");
    let snap_dir = path(&cluster, 0, "snap");
    let damage =
        || files(&wal_dir, "wal").iter().for_each(|segment| flip_bit(segment, needed_byte(segment, &snap_dir)));
    for fault in [&lose as &dyn Fn(), &damage] {
        put(&cluster, 0, "new");
        cluster.kill(0);
        fault();
        start(&mut cluster, 0);
        cluster.wait_for_log(0, VOTES_AGAIN);
        assert!(has(&cluster, 0, "old"));
    }
}

#[test]
fn a_member_that_was_removed_and_added_again_joins_as_the_new_one() {
    let mut cluster = three(&[]);
    let old_id = cluster.member_id(0, "m2");
    cluster.stop(2);
    cluster.remove(0, 2);
    start(&mut cluster, 2);
    assert_eq!(cluster.wait_for_exit(2).0, Some(0));
    assert!(!path(&cluster, 2, "replaced-1").exists());

    cluster.add(0, 2);
    start(&mut cluster, 2);
    cluster.wait_for_log(2, "as the new member");
    assert!(has(&cluster, 2, "old"));
    assert_ne!(cluster.member_id(2, "m2"), old_id);
    cluster.wait_for_log(2, VOTES_AGAIN);
    assert_eq!(cluster.metric(2, "ringd_rejoins_total"), 1.0);
    assert!(cluster.log(2).contains("member/replaced-1;"), "{}", cluster.log(2));
}

/// Puts a relay at the peer URL of a member. The relay drops the requests for the list of members while `drops` is set.
fn drop_lists(cluster: &mut Cluster, member: usize, drops: &Arc<AtomicBool>) {
    const REQUEST: [u8; 12] = *b"GET /members";
    let (node, port, drops) = (&mut cluster.nodes[member], free_port(), Arc::clone(drops));
    let listener = TcpListener::bind(node.peer_url.replace("http://", "")).expect("a free port");
    node.flags.push(format!("--listen-peer-urls=http://127.0.0.1:{port}"));

    let relay = move |client: TcpStream| {
        let mut first = [0; REQUEST.len()];
        client.peek(&mut first)?;
        if first == REQUEST && drops.load(SeqCst) {
            return Ok(());
        }
        transport::join(client, TcpStream::connect(("127.0.0.1", port))?)
    };
    std::thread::spawn(move || listener.incoming().flatten().map(relay).for_each(drop));
}

#[test]
fn a_member_that_learns_of_its_removal_waits_for_the_list_that_may_have_its_successor() {
    let (mut cluster, drops) = (Cluster::new(3, &[]).with_elections(), Arc::default());
    drop_lists(&mut cluster, 0, &drops);
    drop_lists(&mut cluster, 1, &drops);
    let mut cluster = with_key(cluster.started());
    cluster.stop(2);
    cluster.remove(0, 2);

    drops.store(true, SeqCst);
    start(&mut cluster, 2);
    cluster.wait_for_log(2, WAITS_FOR_LIST);
    drops.store(false, SeqCst);
    assert_eq!(cluster.wait_for_exit(2).0, Some(0));

    drops.store(true, SeqCst);
    start(&mut cluster, 2);
    cluster.wait_for_log(2, WAITS_FOR_LIST);
    cluster.stop(2);

    cluster.add(0, 2);
    start(&mut cluster, 2);
    cluster.wait_for_log(2, WAITS_FOR_LIST);
    drops.store(false, SeqCst);
    cluster.wait_for_log(2, "as the new member");
    assert!(has(&cluster, 2, "old"));
}

#[test]
fn a_lone_founder_that_was_added_again_joins_a_cluster_with_other_ids() {
    let mut cluster = three(&[]);
    cluster.destroy(0);
    cluster.remove(1, 0);
    cluster.add(1, 0);
    start_in_order(&mut cluster, 0);
    assert!(has(&cluster, 0, "old"));
}

#[test]
fn a_join_continues_after_a_crash_with_the_new_log() {
    let mut cluster = three(&[]);
    cluster.destroy(2);
    cluster.remove(0, 2);
    cluster.add(0, 2);

    let number = |hex: Option<&str>| u64::from_str_radix(hex.expect("an ID"), 16).expect("a number");
    let identity = Identity {
        cluster: ClusterId::new(number(cluster.request(0, "GET", "/v2/members", "").header("x-etcd-cluster-id"))),
        member: MemberId::new(number(cluster.member_id(0, "").as_deref())),
    };
    fs::create_dir_all(path(&cluster, 2, "wal")).expect("a directory");
    let wal_dir = FsMedium::open(&path(&cluster, 2, "wal")).expect("a directory");
    mark_unusable(&wal_dir, Loss::Missing).expect("a note");
    let options = WalOptions { segment_bytes: 4 << 20, ..WalOptions::default() };
    Wal::create(wal_dir, identity, options).expect("a log");

    start(&mut cluster, 2);
    cluster.wait_for_log(2, "lacks the log");
    assert!(has(&cluster, 2, "old"));
}

#[test]
fn a_damaged_member_that_its_cluster_has_never_seen_rejoins_and_keeps_its_files() {
    let mut cluster = three(&[]);
    put(&cluster, 2, "only-copy");
    damage_log(&mut cluster, 2);
    (0..2).for_each(|member| cluster.destroy(member));
    (0..2).for_each(|member| start(&mut cluster, member));
    put(&cluster, 0, "new");

    start(&mut cluster, 2);
    assert!(has(&cluster, 2, "new"));
    assert_keeps(&cluster, 2, "only-copy");
}

/// Checks that the old log of a member has a write, and won't be deleted.
fn assert_keeps(cluster: &Cluster, member: usize, key: &str) {
    let line = cluster.wait_for_log(member, "moved the old files");
    assert!(line.contains("they stay until you move them"), "{line}");

    let has_write = |segment| String::from_utf8_lossy(&fs::read(segment).expect("a segment")).contains(key);
    assert!(files(&path(cluster, member, "removed-1/wal"), "wal").into_iter().any(has_write));
}

#[test]
fn a_member_keeps_the_writes_that_a_forced_start_has_left_out() {
    let mut cluster = three(&[]);
    cluster.stop(0);
    put(&cluster, 1, "left-out");
    (1..3).for_each(|member| cluster.kill(member));
    cluster.spawn(0, &cluster.initial(&[0]), &["--force-new-cluster"]);
    assert!(!has(&cluster, 0, "left-out"));

    cluster.add(0, 1);
    start(&mut cluster, 1);
    assert!(has(&cluster, 1, "old"));
    assert_keeps(&cluster, 1, "left-out");
}

#[test]
fn founders_restore_the_newest_of_their_archives_and_later_ignore_the_flag() {
    let mut cluster = Cluster::new(3, &[]).with_elections();
    let archives = [0, 1, 2].map(|member| cluster.scratch.path().join(format!("archive{member}")));
    let add_flag = |cluster: &mut Cluster, flag: &str| {
        for (node, archive) in cluster.nodes.iter_mut().zip(&archives) {
            node.flags.push(format!("{flag}={}", archive.display()));
        }
    };
    add_flag(&mut cluster, "--ringd-archive-dir");
    let mut cluster = with_key(cluster.started());

    for member in [2, 1, 0] {
        if member == 1 {
            put(&cluster, 0, "late");
        }
        cluster.stop(member);
        fs::remove_dir_all(&cluster.nodes[member].data_dir).expect("a data directory");
    }
    add_flag(&mut cluster, "--ringd-restore-from");
    cluster.bootstrap(&[0, 1, 2]);
    assert!(cluster.all().into_iter().all(|member| has(&cluster, member, "late")));
    assert!(cluster.log(2).contains("has restored from the newest archive"), "{}", cluster.log(2));

    // With the flag, without it, and with a source that is gone.
    let mut cluster = with_key(cluster);
    put(&cluster, 0, "new");
    cluster.nodes[1].flags.pop();
    for (member, archive) in archives.iter().enumerate() {
        cluster.stop(member);
        fs::remove_dir_all(&cluster.nodes[member].data_dir).expect("a data directory");
        if member == 2 {
            fs::remove_dir_all(archive).expect("an archive");
        }
        start(&mut cluster, member);
        cluster.wait_for_log(member, VOTES_AGAIN);
        assert!(has(&cluster, member, "new"));
    }
    cluster.wait_for_log(1, "moved the archive of an earlier log");
}

#[test]
fn a_founder_without_the_archive_does_not_turn_a_restore_into_an_empty_cluster() {
    let mut cluster = Cluster::new(3, &[]).with_elections();
    let archive = cluster.scratch.path().join("archive");
    cluster.nodes[0].flags.push(format!("--ringd-archive-dir={}", archive.display()));
    let mut cluster = with_key(cluster.started());
    let lose_data = |cluster: &mut Cluster, member| {
        cluster.stop(member);
        fs::remove_dir_all(&cluster.nodes[member].data_dir).expect("a data directory");
    };
    let restore = |cluster: &mut Cluster, member: usize| {
        cluster.nodes[member].flags = vec![format!("--ringd-restore-from={}", archive.display())];
        start(cluster, member);
    };
    (0..3).for_each(|member| lose_data(&mut cluster, member));

    start(&mut cluster, 2);
    cluster.wait_for_log(2, "added peer");
    for member in [0, 1] {
        restore(&mut cluster, member);
        let line = cluster.wait_for_log(member, "do not agree on one cluster");
        assert!(line.contains("--ringd-restore-from"), "{line}");
    }

    lose_data(&mut cluster, 2);
    restore(&mut cluster, 2);
    assert!(cluster.all().into_iter().all(|member| has(&cluster, member, "old")));
}
