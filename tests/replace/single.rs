//! Starts on the directory of a single etcd member, and the refusals that precede any change.

use std::fs::{self, File};
use std::io::Read as _;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::process::Command;

use ringd_messages::v3::*;
use ringd_storage::etcd::dir::EtcdDir;
use ringd_storage::payload::protobuf::{number_in, push_bytes, push_message, push_number, push_varint};
use ringd_testkit::disk::text;
use ringd_testkit::v3::{delete_request, put_request, range_request, txn_request};
use ringd_testkit::wait_until;

use super::replacement::Program::{Etcd, Ringd};
use super::replacement::{Replacement, Stage};

const LEASE: i64 = 77;

/// A running etcd without other members, which elects itself quickly.
pub fn single_etcd(etcd_flags: &[&str], has_v2: bool) -> Replacement {
    let mut cluster = Replacement::new(1, &["--heartbeat-interval=10", "--election-timeout=100"]);
    let v2 = (has_v2 && cluster.etcd.minor < 6).then_some(&"--enable-v2");
    cluster.members[0].etcd_flags.extend(etcd_flags.iter().chain(v2).map(|&flag| flag.to_owned()));
    cluster.start_etcd();
    cluster
}

fn write_keys(cluster: &Replacement) {
    cluster.call_once(0, &LeaseGrantRequest { ttl: 3600, id: LEASE }, "already exists");
    cluster.call(0, &PutRequest { lease: LEASE, ..put_request("leased", "x") });
    for number in 0..12 {
        cluster.put(0, &format!("key/{}", number % 5), &"v".repeat(number * 40));
    }
    cluster.call(0, &delete_request("key/1", ""));
}

/// The keys, the hash of their history, and the lease of [`write_keys`].
fn content(cluster: &Replacement) -> (Vec<KeyValue>, u32, i64, Vec<Vec<u8>>) {
    // Entries are applied in order, so no write that has timed out is still pending after this one.
    cluster.call(0, &delete_request("missing", ""));

    let lease = cluster.call(0, &LeaseTimeToLiveRequest { id: LEASE, keys: true });
    let hash = cluster.call(0, &HashKVRequest { revision: 0 }).hash;
    (cluster.call(0, &range_request("\0", "\0")).kvs, hash, lease.granted_ttl, lease.keys)
}

fn check_config(cluster: &mut Replacement) -> (bool, String) {
    let output = cluster.command_of(0, Ringd).arg("--check-config").output().expect("ringd runs");
    (output.status.success(), String::from_utf8(output.stdout).expect("text"))
}

/// All paths below a directory, with the time of their last change.
fn files_below(directory: &Path) -> Vec<(PathBuf, i64, i64)> {
    let mut files = Vec::new();
    for path in fs::read_dir(directory).into_iter().flatten().map(|entry| entry.expect("an entry").path()) {
        let metadata = path.metadata().expect("metadata");
        files.extend(files_below(&path));
        files.push((path, metadata.ctime(), metadata.ctime_nsec()));
    }
    files.sort();
    files
}

/// Checks that `--check-config` and a start fail with this reason, and change nothing.
fn assert_refused(cluster: &mut Replacement, reason: &str) {
    let before = files_below(&cluster.nodes[0].data_dir);

    let (is_good, report) = check_config(cluster);
    assert!(!is_good && report.contains(reason), "{reason}: {report}");
    let log = cluster.refused(0, Ringd);
    assert!(log.contains(reason), "{reason}: {log}");

    assert_eq!(files_below(&cluster.nodes[0].data_dir), before);
}

/// Writes an entry with one request at the end of a short log, performs `test`, and removes the entry. ringd's writer would take
/// locks, which the child processes of other tests inherit.
fn with_request(cluster: &mut Replacement, (field, request): (u64, &[u8]), test: impl FnOnce(&mut Replacement)) {
    let data_dir = &cluster.nodes[0].data_dir;
    let path = data_dir.join("member/wal/0000000000000000-0000000000000000.wal");
    let mut file = File::options().read(true).write(true).open(path).expect("etcd's log");

    let (mut end, mut crc, mut header) = (0, 0, [0; 8]);
    while file.read_exact(&mut header).is_ok() && header != [0; 8] {
        let length = u64::from_le_bytes(header) as u32 as usize;
        let mut record = vec![0; length.next_multiple_of(8)];
        file.read_exact(&mut record).expect("a record");
        (end, crc) = (end + 8 + record.len() as u64, number_in(&record[..length], 2).expect("a checksum") as u32);
    }

    let etcd = EtcdDir::inspect(data_dir, None).expect("a valid directory");
    let (mut data, mut entry, mut record) = (Vec::new(), Vec::new(), Vec::new());
    push_varint(&mut data, field << 3 | 2);
    push_varint(&mut data, request.len() as u64);
    push_number(&mut entry, 2, etcd.hard_state.term.get());
    push_number(&mut entry, 3, etcd.last_index.next().get());
    push_bytes(&mut entry, 4, &[&data, request].concat());
    push_number(&mut record, 1, 2);
    push_number(&mut record, 2, crc32c::crc32c_append(crc, &entry).into());
    push_message(&mut record, 3, &entry);

    let padding = record.len().next_multiple_of(8) - record.len();
    let mut frame = [&(record.len() as u64).to_le_bytes()[..], &record].concat();
    frame[7] = if padding == 0 { 0 } else { 0x80 | padding as u8 };

    file.write_all_at(&frame, end).expect("a write");
    test(cluster);
    file.write_all_at(&vec![0; frame.len()], end).expect("a write");
}

#[test]
fn a_killed_etcd_is_continued_with_the_writes_that_are_only_in_its_log() {
    let mut cluster = single_etcd(&[], true);
    cluster.members[0].ringd_flags.push("--enable-v2".to_owned());
    let has_v2 = cluster.etcd.minor < 6;
    let v2_keys = |cluster: &Replacement| {
        has_v2.then(|| cluster.insist(0, "GET", "/v2/keys/dir?quorum=true&sorted=true", "").json())
    };
    let identity =
        |cluster: &Replacement| (cluster.status(0).header.expect("a header").cluster_id, cluster.member_list(0));

    cluster.insist(0, "PUT", "/v2/keys/dir/early", "value=1");
    write_keys(&cluster);
    let (data_dir, saved) = (cluster.nodes[0].data_dir.clone(), cluster.scratch.path().join("db"));
    cluster.stop(0);
    fs::copy(data_dir.join("member/snap/db"), &saved).expect("a copy");

    // These entries don't fit into one frame of ringd's log.
    cluster.start(0, Etcd);
    cluster.insist(0, "PUT", "/v2/keys/dir/late", "value=2");
    for key in ["large/1", "large/2", "large/3"] {
        cluster.put(0, key, &"x".repeat(200_000));
    }
    let before = (content(&cluster), v2_keys(&cluster), identity(&cluster));

    // etcd writes its database at times that a test can't control, so an older one stands for the one that a crash leaves.
    cluster.kill(0);
    fs::copy(&saved, data_dir.join("member/snap/db")).expect("a copy");

    let (is_good, report) = check_config(&mut cluster);
    let lines = ["takes over at once", "only in WAL", "about 1 s", "MiB besides etcd's files"];
    assert!(is_good && lines.iter().all(|line| report.contains(line)), "{report}");

    for _ in 0..2 {
        cluster.start(0, Ringd);
        cluster.wait_for_stage(0, Stage::TakenOver);
        assert!((content(&cluster), v2_keys(&cluster), identity(&cluster)) == before);

        cluster.kill(0);
        cluster.refused(0, Etcd);
    }
    assert_eq!(fs::read_dir(&data_dir).expect("a directory").count(), 1, "restore scripts only remove `member`");
    assert!(
        fs::read(data_dir.join("member/member.etcd/snap/db")).expect("etcd's database")
            == fs::read(saved).expect("a copy")
    );
}

#[test]
fn an_etcd_without_writes_is_continued() {
    let mut cluster = single_etcd(&["--backend-batch-interval=1h"], false);
    let members = cluster.member_list(0);

    for value in ["first start", "second start"] {
        cluster.kill(0);
        cluster.start(0, Ringd);
        cluster.wait_for_stage(0, Stage::TakenOver);
        cluster.put(0, value, value);
    }
    assert_eq!((cluster.member_list(0), cluster.get(0, "first start").is_some()), (members, true));
}

#[test]
fn a_directory_that_etcd_has_restored_is_continued() {
    let mut cluster = single_etcd(&[], false);
    let tool = cluster.etcd.program.with_file_name(if cluster.etcd.minor < 5 { "etcdctl" } else { "etcdutl" });
    write_keys(&cluster);
    let (before, snapshot) = (content(&cluster), cluster.scratch.path().join("snapshot"));
    wait_until("a snapshot", || cluster.ctl(0, &["snapshot", "save", text(&snapshot)]).status.success());
    cluster.kill(0);

    cluster.nodes[0].data_dir.set_extension("restored");
    let (member, mut restore) = (&cluster.nodes[0], Command::new(tool));
    restore.env_clear().args(["snapshot", "restore", text(&snapshot), "--data-dir", text(&member.data_dir)]);
    restore.args(["--name", &member.name, "--initial-cluster", &cluster.initial(&[0])]);
    let output = restore.args(["--initial-advertise-peer-urls", &member.peer_url]).output().expect("the tool runs");
    assert!(output.status.success(), "{output:?}");

    cluster.start(0, Ringd);
    cluster.wait_for_stage(0, Stage::TakenOver);
    assert_eq!(content(&cluster), before);
    assert_eq!(cluster.member_list(0)[0].client_urls, [cluster.members[0].tls_url.clone()]);
}

#[test]
fn a_new_cluster_is_forced_after_etcd_has_lost_its_quorum() {
    let mut cluster = single_etcd(&["--strict-reconfig-check=false"], false);
    write_keys(&cluster);
    let (before, id) = (content(&cluster), cluster.id(0));

    // The second member never starts.
    let lost = cluster.prepare_member();
    let request = MemberAddRequest { peer_urls: vec![cluster.nodes[lost].peer_url.clone()], is_learner: false };
    wait_until("a second member", || cluster.member_list(0).len() == 2 || cluster.try_call(0, &request).is_ok());
    cluster.kill(0);
    assert!(check_config(&mut cluster).1.contains("begins a trial"));

    cluster.members[0].ringd_flags.push("--force-new-cluster".to_owned());
    for _ in 0..2 {
        cluster.start(0, Ringd);
        cluster.wait_for_stage(0, Stage::TakenOver);
        assert_eq!(content(&cluster), before);
        assert_eq!(cluster.member_list(0).iter().map(|member| member.id).collect::<Vec<_>>(), [id]);

        cluster.kill(0);
        cluster.members[0].ringd_flags.clear();
    }
    cluster.refused(0, Etcd);
}

#[test]
fn a_refused_start_changes_nothing() {
    let mut cluster = single_etcd(&[], false);
    write_keys(&cluster);
    let before = content(&cluster);

    let second = cluster.prepare_member();
    cluster.nodes[second].data_dir = cluster.nodes[0].data_dir.clone();
    assert!(cluster.refused(second, Ringd).contains("is in use by another process"));
    cluster.members.pop();
    wait_until("a report beside etcd", || {
        check_config(&mut cluster).1.contains("a member is running with this directory")
    });
    cluster.stop(0);

    for (request, reason) in [
        ((1999, &b""[..]), "ringd can't apply entry"),
        ((1300, b"\x0a\x053.9.0"), "the cluster has version 3.9"),
        ((1302, b"\x08\x01\x12\x053.4.0"), "a downgrade of etcd is in progress"),
    ] {
        with_request(&mut cluster, request, |cluster| assert_refused(cluster, reason));
    }

    for (flag, reason) in [
        ("--wal-dir", "there is no log of etcd"),
        ("--ringd-archive-dir", "add the flag after the takeover"),
        ("--ringd-restore-from", "only works for a new cluster"),
    ] {
        cluster.members[0].ringd_flags = vec![format!("{flag}={}", text(&cluster.scratch.path().join("other")))];
        assert_refused(&mut cluster, reason);
    }

    cluster.start(0, Etcd);
    assert_eq!(content(&cluster), before);
}

#[test]
fn short_keys_fit_the_same_quota() {
    const QUOTA: i64 = 1 << 20;
    let mut cluster = single_etcd(&["--backend-batch-limit=100"], false);
    for round in 0.. {
        if cluster.status(0).db_size > QUOTA * 3 / 4 {
            break;
        }
        let put = |number| RequestOpKind::RequestPut(put_request(&format!("/index/{round:06}/{number:06}"), "1"));
        cluster.call(0, &txn_request((0..128).map(put)));
    }

    cluster.flags.push(format!("--quota-backend-bytes={QUOTA}"));
    cluster.replace(0, Ringd);
    cluster.wait_for_stage(0, Stage::TakenOver);
    cluster.put(0, "after", "1");
}
