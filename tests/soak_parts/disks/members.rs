//! Members of a cluster whose disks are too small or stall.

use std::time::{Duration, Instant};

use ringd_testkit::cluster::Cluster;
use ringd_testkit::{disk, wait_until};

use crate::cluster::common::{SIGCONT, SIGSTOP};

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
