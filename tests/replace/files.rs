//! Unusual states of etcd's directory: a torn log, a pending database, a full disk, mount points, and an interrupted exchange.

use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use ringd_storage::dir::usage::Usage;
use ringd_storage::etcd::dir::EtcdDir;
use ringd_storage::etcd::wal_reader::{self, WalReader};
use ringd_storage::io::fs::FsMedium;
use ringd_storage::log::format::parse_spare_name;
use ringd_testkit::v3::put_request;
use ringd_testkit::wait_until;

use super::replacement::Program::{Etcd, Ringd};
use super::replacement::{Replacement, Stage};

/// A process with a mount namespace of its own. Its mounts end with the test, even if that is killed.
struct Mounts {
    holder: Child,
    /// The scratch directory of the cluster with these mounts.
    root: PathBuf,
}

impl Mounts {
    /// Runs shell commands in the scratch directory.
    fn new(cluster: &Replacement, commands: &str) -> Self {
        let mut command = Command::new("unshare");
        command.args(["--map-root-user", "--mount", "sh", "-ec", &format!("{commands}; echo; exec cat")]);
        command.current_dir(cluster.scratch.path());
        let mut holder = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        holder.stdout.as_mut().unwrap().read_exact(&mut [0]).expect("the mounts succeed");
        Self { root: format!("/proc/{}/cwd", holder.id()).into(), holder }
    }
}

impl Drop for Mounts {
    fn drop(&mut self) {
        // This closes the input of the process.
        let _ = self.holder.wait();
    }
}

fn names(directory: &Path) -> Vec<String> {
    let entries = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap());
    let mut names: Vec<_> = entries.map(|entry| entry.file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

/// Appends the beginning of a record with 2,000 bytes to a complete log.
fn tear(wal: &Path) {
    let files = wal_reader::list(wal).unwrap();
    let mut reader = WalReader::new(&files);
    while reader.next().unwrap().is_some() {}

    let start = [&2000_u64.to_le_bytes()[..], &[0x08, 2, 0x10, 1, 0x1a, 0xc9, 0x0f], &[b'x'; 700]].concat();
    let newest = File::options().write(true).open(&files.last().unwrap().path).unwrap();
    newest.write_all_at(&start, reader.position().offset).unwrap();
}

/// Starts etcd, which must fail at the guard and leave the log and the snapshots alone.
fn assert_etcd_refuses(cluster: &mut Replacement, wal: &Path, snap: &Path) {
    let files = || [names(wal), names(snap)].concat().into_iter().filter(|name| name != "db").collect::<Vec<_>>();
    let before = files();

    let log = cluster.refused(0, Etcd);
    assert!(log.contains("crc mismatch"), "{log}");
    assert_eq!(files(), before);
}

/// The index of the last snapshot that etcd has logged. etcd 3.8 writes no file for a snapshot.
fn last_snapshot(log: &str) -> Option<u64> {
    let line = log.lines().rfind(|line| line.contains("saved snapshot"))?;
    serde_json::from_str::<serde_json::Value>(line).ok()?["snapshot-index"].as_u64()
}

#[test]
fn a_trial_continues_a_torn_log_and_a_pending_database() {
    let mut cluster = Replacement::new(3, &["--election-timeout=1000"]);
    let data = cluster.nodes[2].data_dir.clone();
    let (wal, snap) = (cluster.scratch.path().join("wal"), data.join("member/snap"));
    cluster.nodes[2].flags.push(format!("--wal-dir={}", wal.display()));
    cluster.members[2].etcd_flags.push("--snapshot-count=3".to_owned());
    cluster.start_etcd();

    let read = || EtcdDir::inspect(&data, Some(&wal)).unwrap();
    cluster.stop(2);
    let (old_database, old_index) = (fs::read(snap.join("db")).unwrap(), read().last_index);
    cluster.start(2, Etcd);
    wait_until("a snapshot after the copy of the database", || {
        cluster.put(2, "before", "1");
        last_snapshot(&cluster.log(2)) > Some(old_index.get())
    });
    cluster.stop(2);

    // etcd has crashed after it had recorded a snapshot from the leader.
    let pending = snap.join(format!("{:016x}.snap.db", last_snapshot(&cluster.log(2)).unwrap()));
    fs::rename(snap.join("db"), &pending).unwrap();
    fs::write(snap.join("db"), old_database).unwrap();
    tear(&wal);
    assert!(read().torn_end.is_some());
    assert_eq!(read().database, Some(pending));

    cluster.start(2, Ringd);
    cluster.put(2, "during", "2");
    cluster.wait_for_equal_hashes();
    let applied = cluster.status(2).raft_applied_index;
    cluster.kill(2);
    assert!(read().last_index.get() >= applied);

    cluster.start(2, Etcd);
    cluster.wait_for_equal_hashes();
    assert_eq!(cluster.get(2, "during").as_deref(), Some("2"));
}

#[test]
fn a_member_with_a_full_disk_waits_and_keeps_the_way_back() {
    let mut cluster = Replacement::new(3, &["--election-timeout=2000"]);
    // etcd allocates two files of 64 MB.
    let mounts = Mounts::new(&cluster, "mkdir disk; mount -t tmpfs -o size=300m tmpfs disk");
    let (wal, filler) = (mounts.root.join("disk/wal"), mounts.root.join("disk/filler"));
    cluster.nodes[2].flags.push(format!("--wal-dir={}", wal.display()));
    cluster.start_etcd();
    cluster.replace(2, Ringd);
    wait_until("room in ringd's own log", || {
        names(&wal.join("member.ringd/wal")).iter().any(|name| parse_spare_name(name).is_some())
    });

    let (mut file, value) = (File::create(&filler).unwrap(), "x".repeat(300_000));
    wait_until("etcd's log to lack space", || {
        while file.write_all(value.as_bytes()).is_ok() {}
        cluster.put(0, "large", &value);

        // The next write waits for this member, so that its own log doesn't fill up first.
        let index = cluster.status(0).raft_applied_index;
        let is_full = || cluster.log(2).contains("rejects writes and deletions");
        wait_until("the write to arrive", || is_full() || cluster.status(2).raft_applied_index >= index);
        is_full()
    });
    assert!(cluster.try_call(2, &put_request("rejected", "1")).is_err());
    assert_eq!(EtcdDir::inspect(&cluster.nodes[2].data_dir, Some(&wal)).unwrap().torn_end, None);

    file.set_len(0).unwrap();
    cluster.wait_for_log(2, "there is space for etcd's log again");
    cluster.put(2, "after", "1");
    cluster.kill(2);
    cluster.start(2, Etcd);
    cluster.wait_for_equal_hashes();
}

#[test]
fn a_member_that_lacks_space_fails_the_check_but_starts_again() {
    let mut cluster = Replacement::new(1, &["--election-timeout=1000"]);
    let mounts = Mounts::new(&cluster, "mkdir disk; mount -t tmpfs -o size=400m tmpfs disk");
    cluster.nodes[0].data_dir = mounts.root.join("disk/m0");
    cluster.is_manual = true;
    cluster.start_etcd();
    (0..30).for_each(|number| _ = cluster.put(0, &number.to_string(), &"x".repeat(1 << 20)));
    cluster.replace(0, Ringd);
    cluster.take_over(0, &["--dry-run"], Ok("enough space"));

    // This is enough for writes, but not for a checkpoint beside them.
    let filler = File::create(mounts.root.join("disk/filler")).unwrap();
    let leave_room = |cluster: &Replacement| {
        let directories = EtcdDir::inspect(&cluster.nodes[0].data_dir, None).unwrap().own_directories();
        let [wal, snap] = directories.map(|path| FsMedium::open(&path.unwrap()).unwrap());
        let room = Usage::measure(&wal, &snap).unwrap().snapshots_room();
        std::io::copy(&mut std::io::repeat(0).take(room.saturating_sub(130 << 20)), &mut &filler).unwrap();
    };
    cluster.kill(0);
    leave_room(&cluster);
    cluster.start(0, Ringd);
    cluster.put(0, "key", "value");
    cluster.take_over(0, &["--dry-run"], Err("besides etcd's files"));

    // After etcd has run, it should stay.
    cluster.replace(0, Etcd);
    cluster.put(0, "key", "value");
    cluster.stop(0);
    leave_room(&cluster);
    assert!(cluster.refused(0, Ringd).contains("(check disk)"));
}

#[test]
fn the_exchange_works_inside_mount_points_and_can_be_interrupted() {
    let mut cluster = Replacement::new(1, &["--election-timeout=1000"]);
    cluster.start_etcd();
    cluster.put(0, "before", "1");
    cluster.stop(0);

    let commands = "mkdir wal; mount --bind m0/member m0/member; mount --bind m0/member/wal wal";
    let mounts = Mounts::new(&cluster, commands);
    let (member, wal) = (mounts.root.join("m0/member"), mounts.root.join("wal"));
    let snap = member.join("snap");
    cluster.nodes[0].data_dir = mounts.root.join("m0");
    cluster.nodes[0].flags = vec![format!("--wal-dir={}", wal.display())];

    // A directory with the name of one of ringd's files interrupts the exchange after etcd's files have moved.
    let obstacle = wal.join("newest-0000000000000001");
    fs::create_dir(&obstacle).unwrap();
    let log = cluster.refused(0, Ringd);
    assert!(log.contains("start ringd to complete it"), "{log}");
    assert_etcd_refuses(&mut cluster, &wal, &snap);

    fs::remove_dir(&obstacle).unwrap();
    cluster.start(0, Ringd);
    cluster.wait_for_stage(0, Stage::TakenOver);
    cluster.put(0, "after", "2");
    cluster.kill(0);
    assert_etcd_refuses(&mut cluster, &wal, &snap);

    cluster.start(0, Ringd);
    assert_eq!(["before", "after"].map(|key| cluster.get(0, key)), [Some("1".into()), Some("2".into())]);
    cluster.kill(0);

    // The kept files are a complete directory of etcd.
    fs::create_dir(member.join("back")).unwrap();
    fs::rename(member.join("member.etcd"), member.join("back/member")).unwrap();
    cluster.nodes[0].data_dir = member.join("back");
    cluster.nodes[0].flags = vec![format!("--wal-dir={}", wal.join("member.etcd/wal").display())];
    cluster.start(0, Etcd);
    assert_eq!(["before", "after"].map(|key| cluster.get(0, key)), [Some("1".into()), None]);
}
