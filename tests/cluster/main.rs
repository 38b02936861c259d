//! Tests with clusters of real processes. Most tests kill, pause, disconnect or restart members while clients write.
//!
//! [`Load`] checks that no acknowledged write is lost, that all members have the same data, and that reads are
//! linearizable. Members have their own network namespaces. Without permission for these, all use loopback, and tests
//! that disconnect members are skipped.
#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "tests of real processes measure real time")]

mod backlog;
mod comparison;
mod discovery;
mod dns;
mod forged;
mod linear;
mod load;
mod locks;
mod long_values;
mod membership;
mod permissions;
mod reports;
mod revisions;
mod single;
mod startup;
mod transactions;
mod upgrade;

use std::time::{Duration, Instant};

use ringd_testkit::cluster::{Cluster, others};
use ringd_testkit::grpc::{self};
use ringd_testkit::{disk, snapshot_indexes, snapshots_beyond, wait_until};

use load::Load;

const SIGSTOP: i32 = 19;
const SIGCONT: i32 = 18;
/// A number of writes after which the cluster evidently works.
const SOME: u64 = 100;

#[test]
fn a_paused_follower_catches_up_with_a_snapshot() {
    // Entries that the leader keeps after a snapshot for slow followers.
    const KEPT: u64 = 500;
    const INTERVAL: u64 = 500;
    let mut cluster =
        Cluster::new(3, &[&format!("--snapshot-count={INTERVAL}"), &format!("--snapshot-catchup-entries={KEPT}")])
            .with_elections()
            .started();
    let load = Load::start(cluster.addresses());
    load.wait_for_writes(SOME);
    let follower = (cluster.leader() + 1) % 3;
    // The follower creates a snapshot, which the leader's snapshot must replace later. After its restart, the follower
    // creates no further ones.
    while snapshot_indexes(&cluster.log(follower)).next().is_none() {
        load.wait_for_writes(SOME);
    }
    cluster.stop(follower);
    let initial = cluster.initial(&[follower]);
    cluster.spawn(follower, &initial, &["--snapshot-count=100000000", "--max-snapshots=1"]);
    cluster.wait_until_served(follower);
    cluster.signal(follower, SIGSTOP);
    // For two election timeouts after the last message of a follower, the leader keeps the entries that the follower
    // lacks.
    std::thread::sleep(Duration::from_secs(3));
    let leader = cluster.leader();
    let follower_index_max = snapshot_indexes(&cluster.log(leader)).last().unwrap_or_default() + 2 * INTERVAL;
    // Waits for a few writes at a time, because each call of `wait_for_writes` has a time limit.
    let mut written = 0;
    while snapshots_beyond(&cluster.log(leader), follower_index_max + KEPT) < 2 {
        load.wait_for_writes(SOME);
        written += SOME;
        assert!(written < 200 * INTERVAL, "the leader keeps the entries: {}", cluster.log(leader));
    }
    cluster.signal(follower, SIGCONT);
    wait_until("the snapshot to be installed", || cluster.log(follower).contains("read the snapshot from the leader"));
    wait_until("older snapshots to be removed", || cluster.snapshots(follower) == 1);
    load.wait_for_writes(SOME);
    load.finish_and_check(&cluster);
}

#[test]
fn a_leader_keeps_leading_when_one_direction_to_a_follower_fails() {
    let cluster = Cluster::new(3, &[]).with_elections().with_network().started();
    let load = Load::start(cluster.addresses());
    load.wait_for_writes(SOME);
    let leader = cluster.leader();
    let follower = others(leader)[0];
    // The follower receives nothing from the leader.
    cluster.net.disconnect(leader, follower);
    load.wait_for_writes(10 * SOME);
    assert_eq!(cluster.leader(), leader);
    cluster.net.reconnect(leader, follower);
    load.wait_for_writes(SOME);
    // The other members receive nothing from a follower.
    let mute = others(cluster.leader())[0];
    others(mute).into_iter().for_each(|other| cluster.net.disconnect(mute, other));
    load.wait_for_writes(10 * SOME);
    others(mute).into_iter().for_each(|other| cluster.net.reconnect(mute, other));
    load.wait_for_writes(SOME);
    cluster.wait_until_served(mute);
    load.finish_and_check(&cluster);
}

#[test]
fn members_without_a_quorum_report_it_and_serve_local_reads() {
    let cluster = Cluster::new(3, &[]).with_elections().with_network().started();
    let load = Load::start(cluster.addresses());
    load.wait_for_writes(SOME);
    let has_leader = |member: usize| cluster.metric(member, "etcd_server_has_leader") == 1.0;
    let health = |member: usize| {
        let response = cluster.try_request(member, "GET", "/health", "")?;
        Some((response.status, response.json()["health"].as_str().expect("text").to_owned()))
    };
    for member in 0..3 {
        wait_until("a member to be healthy", || health(member) == Some((200, "true".to_owned())));
        wait_until("a member to know a leader", || has_leader(member));
    }
    let pairs = [(0, 1), (1, 0), (0, 2), (2, 0), (1, 2), (2, 1)];
    pairs.iter().for_each(|&(from, to)| cluster.net.disconnect(from, to));
    for member in 0..3 {
        wait_until("a member to miss the leader", || {
            !has_leader(member) && cluster.metric(member, "etcd_server_is_leader") == 0.0
        });
        assert_eq!(health(member), Some((503, "false".to_owned())), "m{member}");
        assert_eq!(cluster.request(member, "GET", "/v2/keys/", "").status, 200);
        assert_eq!(cluster.request(member, "GET", "/v2/stats/leader", "").status, 403);
        assert!(cluster.metric(member, "etcd_server_health_failures") > 0.0, "m{member}");
    }
    // In parallel, because each request waits for its timeout.
    std::thread::scope(|scope| {
        for member in 0..3 {
            for (method, path) in [("PUT", "/v2/keys/alone"), ("GET", "/v2/keys/?quorum=true")] {
                let cluster = &cluster;
                scope.spawn(move || {
                    let refused = cluster.request(member, method, path, "value=1");
                    assert_eq!(refused.status, 500, "{refused:?}");
                });
            }
        }
    });
    pairs.iter().for_each(|&(from, to)| cluster.net.reconnect(from, to));
    (0..3).for_each(|member| cluster.wait_until_served(member));
    (0..3).for_each(|member| wait_until("a member to find the leader", || has_leader(member)));
    load.wait_for_writes(SOME);
    load.finish_and_check(&cluster);
}

#[test]
fn a_follower_whose_disk_is_too_small_keeps_running_and_catches_up() {
    const DISK_MIB: usize = 80;
    const WRITE_BYTES: usize = 1 << 20;
    /// Writes to a few keys. Their log doesn't fit on the disk. After 256 MiB, the leader creates a snapshot, which
    /// fits.
    const OVERWRITES: usize = 280;
    /// Writes to new keys, which don't fit on the disk.
    const WRITES: usize = 75;
    /// The minimum number of these keys that fit.
    const WRITES_STORED: u64 = 15;
    let mut cluster = Cluster::new(3, &[]).with_elections().with_network();
    let dir = cluster.nodes[2].data_dir.clone();
    std::fs::create_dir(&dir).expect("a directory");
    let dir = disk::text(&dir).to_owned();
    cluster.nodes[2].prelude = format!("mount -t tmpfs -o size={DISK_MIB}m tmpfs '{dir}'");
    cluster.bootstrap(&[0, 1, 2]);
    let value = format!("value={}", "x".repeat(WRITE_BYTES));
    // The follower is paused during the writes and receives all of them when it resumes. Returns the leader.
    let write_without_follower = |keys: &mut dyn Iterator<Item = String>| {
        cluster.signal(2, SIGSTOP);
        let leader = cluster.wait_until_one_leads(&[0, 1]);
        for key in keys {
            wait_until("a write without the follower", || {
                let written = cluster.try_request(leader, "PUT", &format!("/v2/keys/{key}"), &value);
                written.is_some_and(|response| response.status < 300)
            });
        }
        cluster.signal(2, SIGCONT);
        leader
    };
    write_without_follower(&mut (0..OVERWRITES).map(|number| format!("few/{}", number % 8)));
    cluster.wait_until_equal();
    let index = |member| cluster.request(member, "GET", "/v2/keys/", "").etcd_index();
    let before = index(2);
    let leader = write_without_follower(&mut (0..WRITES).map(|number| format!("many/{number}")));
    let leader_index = index(leader);
    let mut last = index(2);
    wait_until("the follower's disk to be full", || {
        std::thread::sleep(Duration::from_secs(1));
        let previous = std::mem::replace(&mut last, index(2));
        previous == last && previous > before + WRITES_STORED
    });
    assert!(last < leader_index, "the follower stored all {WRITES} MiB on a disk of {DISK_MIB} MiB");
    // The follower reports that the log or the data doesn't fit, after it has tried to free space with a snapshot.
    let reasons = ["writes are rejected before the log runs out of space", "writes that enlarge it are rejected until"];
    wait_until("the follower to report the full disk", || reasons.iter().any(|reason| cluster.log(2).contains(reason)));
    let metrics = cluster.request(2, "GET", "/metrics", "").body;
    let received: f64 = String::from_utf8_lossy(&metrics)
        .lines()
        .filter(|line| line.starts_with("etcd_network_peer_received_bytes_total{"))
        .filter_map(|line| line.rsplit_once(' ')?.1.parse::<f64>().ok())
        .sum();
    // The leader must not send the same entries again and again.
    let sent = (OVERWRITES + WRITES) * WRITE_BYTES;
    assert!(received < (10 * sent) as f64, "the follower received {received} bytes for {sent} bytes of writes");
    let pid = cluster.server(2).pid().to_string();
    wait_until("deleted segments to be closed", || {
        let links = std::fs::read_dir(format!("/proc/{pid}/fd")).expect("the member is running").flatten();
        let mut files = links.filter_map(|link| std::fs::read_link(link.path()).ok());
        !files.any(|file| disk::text(&file).ends_with(".wal (deleted)"))
    });
    let grow = ["-t", &pid, "-m", "mount", "-o", &format!("remount,size={}m", 4 * DISK_MIB), &dir];
    disk::run("nsenter", &grow).expect("a larger disk");
    wait_until("the follower to catch up", || index(2) >= leader_index);
    // Both reports of the full disk are followed by these words.
    wait_until("the follower to report the free space", || cluster.log(2).contains("again; writes are accepted"));
    cluster.wait_until_served(2);
}

#[test]
fn a_leader_whose_disk_stalls_transfers_its_leadership() {
    /// Longer than the test takes, and than an election would take.
    const STALL: Duration = Duration::from_secs(30);
    let disk = disk::TestDisk::new();
    let mut cluster = Cluster::new(3, &[]).with_elections();
    cluster.nodes[0].data_dir = disk.mount.join("m0");
    cluster.bootstrap(&[0, 1, 2]);
    cluster.move_leader(0);
    let write = |number: u64| {
        let written = cluster.try_request(1, "PUT", &format!("/v2/keys/slow/{number}"), "value=1");
        written.filter(|response| matches!(response.status, 200 | 201)).map(|_| Instant::now())
    };
    ringd_testkit::wait_for_spare_segment(&cluster.nodes[0].data_dir);
    let before = (0..20).filter_map(write).max().expect("writes succeed");

    // Only the log's sync must stall. If ext4's journal had work, too, page faults would stop m0 before it can hand over.
    disk::run("sync", &["--file-system", disk::text(&disk.mount)]).expect("the disk works");
    let stalled = Instant::now();
    disk::lock(&disk.image).flush_time = STALL;
    let m0 = cluster.member_id(1, "m0").expect("m0 is a member");
    let (mut last, mut longest) = (before, Duration::ZERO);
    // Writes through a follower go on, because the disks of the other two members are a quorum.
    for number in 20.. {
        if let Some(written) = write(number) {
            longest = longest.max(written - last);
            last = written;
        }
        let stats = cluster.request(1, "GET", "/v2/stats/self", "").json();
        let leader = stats["leaderInfo"]["leader"].as_str().unwrap_or_default();
        if !leader.is_empty() && leader != m0 && last > before {
            break;
        }
        assert!(before.elapsed() < STALL, "m0 still leads with a stalled disk: {}", cluster.log(0));
    }
    let elected = stalled.elapsed().as_millis();
    let written = (0..10).find_map(|_| write(0)).expect("writes succeed");
    let longest = longest.max(written - last).as_millis();
    println!("new leader {elected} ms after the disk stalled; the longest gap between writes was {longest} ms");
    wait_until("m0 to log the transfer", || cluster.log(0).contains("the disk stalls; handing leadership over"));
    disk::lock(&disk.image).flush_time = Duration::ZERO;
    cluster.wait_until_equal();
    (0..3).for_each(|member| cluster.kill(member));
}
