//! Members compare their states. A member differs if a value in its log was changed, and the checksums were corrected.

use std::ffi::OsStr;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use ringd_messages::v3::*;
use ringd_storage::io::fs::FsFile;
use ringd_storage::log::format::{PAGE_BYTES, frame_crc, frame_header};
use ringd_storage::log::scan::{NextFrame, SegmentReader};
use ringd_testkit::cluster::{Cluster, others};
use ringd_testkit::v3::{LOW_MEMORY, delete_request, put_request, range_request, watch_request};
use ringd_testkit::{Client, PATIENCE, build_program, tail_segment, wait_until};

const RIGHT: &str = "the value of the majority";
const WRONG: &str = "the value of one minority";
const REFUSAL: &str = "differs from that of the majority";
const DIFFERENCES: &str = "ringd_state_differences_total";
/// With these flags, a test starts a comparison with [`compare`].
const AFTER_COMPACTION: [&str; 2] = ["--feature-gates=CompactHashCheck=true", "--compact-hash-check-time=100ms"];

fn comparisons(cluster: &Cluster, member: usize, result: &str) -> f64 {
    cluster.metric(member, &format!("ringd_state_comparisons_total{{result=\"{result}\"}}"))
}

fn value(cluster: &Cluster, member: usize) -> Vec<u8> {
    cluster.grpc(member).range("key", "").kvs.remove(0).value
}

/// Runs a program of the workspace, which must succeed, and returns its output.
fn run<A: AsRef<OsStr>>(program: &str, args: &[A]) -> String {
    let output = Command::new(build_program(program)).args(args).env("ETCDCTL_API", "3").output().expect("a program");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Replaces [`RIGHT`] in the log of a stopped member by a value of the same length.
fn change_log(data_dir: &Path, wrong: &str) {
    let path = tail_segment(data_dir);
    let mut bytes = std::fs::read(&path).expect("a segment");
    let at = memchr::memmem::find(&bytes, RIGHT.as_bytes()).expect("the log has the value");
    bytes[at..at + RIGHT.len()].copy_from_slice(wrong.as_bytes());

    let mut reader = SegmentReader::open(FsFile::new(std::fs::File::open(&path).expect("a file"))).expect("a segment");
    let (mut end, mut expected) = (PAGE_BYTES, reader.header().first_wal_index);
    let (mut old_crc, mut new_crc) = (reader.header_crc(), reader.header_crc());
    while let NextFrame::Frame(offset, header) = reader.next(end, expected, old_crc).expect("a readable file") {
        (end, expected, old_crc) = (offset + header.total_bytes(), expected.next(), header.crc);
        let frame = &mut bytes[offset as usize..end as usize];
        frame[frame_header::PREV_CRC.offset..][..4].copy_from_slice(&new_crc.to_le_bytes());
        new_crc = frame_crc(header.epoch, offset, frame);
        frame[frame_header::CRC.offset..][..4].copy_from_slice(&new_crc.to_le_bytes());
    }
    std::fs::write(&path, bytes).expect("a writable file");
}

/// Three members that have applied a write of [`RIGHT`].
fn cluster_with_value(flags: &[&str]) -> Cluster {
    let cluster = Cluster::new(3, flags).with_elections().started();
    cluster.grpc(0).put("key", RIGHT);
    (0..3).for_each(|member| assert_eq!(value(&cluster, member), RIGHT.as_bytes()));
    cluster
}

fn restart_with_value(cluster: &mut Cluster, member: usize, wrong: &str) {
    cluster.stop(member);
    change_log(&cluster.nodes[member].data_dir, wrong);
    cluster.restart(member);
    cluster.wait_until_served(member);
    assert_eq!(value(cluster, member), wrong.as_bytes());
}

fn compare(cluster: &Cluster, asked: usize) {
    let client = cluster.grpc(asked);
    let revision = client.put("other", "");
    client.call(&CompactionRequest { revision, physical: false }).expect("a compaction");
}

fn id_of(cluster: &Cluster, member: usize) -> String {
    cluster.member_id(member, &cluster.nodes[member].name).expect("a member")
}

fn kept_directories(cluster: &Cluster, member: usize) -> Vec<PathBuf> {
    let files = std::fs::read_dir(cluster.nodes[member].data_dir.join("member")).expect("a directory");
    let files = files.map(|file| file.expect("a file"));
    files.filter(|file| file.file_name().to_string_lossy().starts_with("differing")).map(|file| file.path()).collect()
}

fn assert_refuses_clients(cluster: &Cluster, member: usize) {
    let client = cluster.grpc(member);
    let refusals = [
        client.call(&RangeRequest { serializable: true, ..range_request("key", "") }).map(drop),
        client.call(&put_request("key", "")).map(drop),
        client.call(&HashKVRequest { revision: 0 }).map(drop),
        client.call(&LeaseKeepAliveRequest { id: 1 }).map(drop),
        client.call_empty::<HeadOnly>(Method::Snapshot, &[]).map(drop),
    ];
    for refusal in refusals.map(|result| result.expect_err("a refusal")) {
        assert!(refusal.code == "UNAVAILABLE" && refusal.message.contains(REFUSAL), "{refusal}");
    }

    let paths = ["/v2/keys/", "/v2/members", "/history?key=key", "/ui/ls", "/health?serializable=true", "/readyz"];
    let json = cluster.post_json(member, "/v3/kv/range", r#"{"key":"a2V5","serializable":true}"#).expect("a response");
    for response in paths.map(|path| cluster.request(member, "GET", path, "")).into_iter().chain([json]) {
        assert!(response.status == 503 && response.text().contains(REFUSAL), "{}{}", response.head, response.text());
    }

    assert_eq!(cluster.request(member, "GET", "/livez", "").status, 200);
    assert_eq!(cluster.metric(member, "ringd_state_differs"), 1.0);
    let status: StatusResponse = client.call_empty(Method::Status, &[]).expect("a status");
    assert!(status.errors.iter().any(|error| error.contains(REFUSAL)), "{status:?}");
}

/// Lets member 0 differ while the other members can't write a snapshot for it.
fn cluster_with_refusing_member(leader: usize) -> Cluster {
    let mut cluster = cluster_with_value(&AFTER_COMPACTION);
    restart_with_value(&mut cluster, 0, WRONG);
    cluster.grpc(0).call_empty::<HeadOnly>(Method::Defragment, &[]).expect("a snapshot to keep");
    cluster.move_leader(leader);
    for member in others(0) {
        std::fs::remove_dir(cluster.nodes[member].data_dir.join("member/snap")).expect("an empty directory");
    }

    let (id, client) = (id_of(&cluster, 0), cluster.grpc(0));
    let v3_watch = client.watch(&[], watch_request("key", ""));
    let mut v2_watch = Client::connect(cluster.nodes[0].address(), PATIENCE).expect("a connection");
    v2_watch.begin_get("/v2/keys/key?wait=true");
    let head = v2_watch.receive_head().expect("the watch begins");

    compare(&cluster, 1);
    assert!(v3_watch.status().message.contains(REFUSAL), "{}", v3_watch.status());
    v2_watch.receive_body(&head, |event| assert_eq!(event, b"")).expect("the watch ends");
    assert_refuses_clients(&cluster, 0);
    cluster.wait_for_log(0, "the member serves no clients until");
    cluster.wait_for_log(0, "kept the files of this member");
    cluster.wait_for_log(1, &format!("load a snapshot from the leader: {id}"));
    assert_eq!(comparisons(&cluster, 1, "minority"), 1.0);
    cluster
}

/// Lets the other members write snapshots again, and checks that member 0 recovers.
fn assert_recovers(cluster: &mut Cluster) {
    others(0).into_iter().for_each(|member| cluster.kill(member));
    others(0).into_iter().for_each(|member| cluster.restart(member));
    (0..3).for_each(|member| cluster.wait_until_served(member));
    assert_eq!(value(cluster, 0), RIGHT.as_bytes());
    assert_eq!([DIFFERENCES, "ringd_state_differs"].map(|name| cluster.metric(0, name)), [1.0, 0.0]);
    wait_until("the member to be ready", || cluster.request(0, "GET", "/readyz", "").status == 200);

    let [kept] = &kept_directories(cluster, 0)[..] else { panic!("{:?}", kept_directories(cluster, 0)) };
    let modes = [kept, &tail_segment(kept)].map(|path| path.metadata().expect("a file").mode() & 0o777);
    assert_eq!(modes, [0o700, 0o600]);
    assert_eq!(std::fs::read_dir(kept.join("member/snap")).expect("a directory").count(), 1);
    let kept = kept.to_str().expect("UTF-8");
    run("ringwal", &["verify", kept]);
    assert_eq!(run("ringwal", &["show", kept, "key", "--api=3"]).trim_end(), WRONG);

    cluster.kill(0);
    let (data_dir, backup) = (cluster.nodes[0].data_dir.clone(), cluster.scratch.path().join("backup"));
    run("ringctl", &[Path::new("backup"), Path::new("--data-dir"), &data_dir, Path::new("--backup-dir"), &backup]);
    cluster.restart(0);
    cluster.wait_until_served(0);
    assert_eq!(value(cluster, 0), RIGHT.as_bytes());
    assert_eq!(cluster.metric(0, DIFFERENCES), 0.0);
}

#[test]
fn a_follower_that_differs_refuses_clients_until_it_has_a_snapshot() {
    assert_recovers(&mut cluster_with_refusing_member(1));
}

#[test]
fn a_leader_that_differs_hands_over_and_remembers_that_after_a_restart() {
    let mut cluster = cluster_with_refusing_member(0);
    wait_until("another leader", || others(0).into_iter().any(|member| cluster.says_it_leads(member)));

    cluster.stop(0);
    cluster.restart(0);
    cluster.wait_for_log(0, "kept the files of this member");
    assert_recovers(&mut cluster);
}

#[test]
fn the_alarm_is_raised_if_no_state_has_a_majority() {
    let mut cluster = cluster_with_value(&AFTER_COMPACTION);
    restart_with_value(&mut cluster, 0, WRONG);
    restart_with_value(&mut cluster, 1, &WRONG.to_uppercase());

    compare(&cluster, 2);
    wait_until("the alarm", || cluster.request(2, "GET", "/health", "").text().contains("ALARM CORRUPT"));
    let refusal = cluster.grpc(2).call(&put_request("key", "")).expect_err("a refusal");
    assert_eq!(refusal.message, "etcdserver: corrupt cluster");
    for member in 0..3 {
        cluster.wait_for_log(member, "none has a majority");
        let line = cluster.wait_for_log(member, "raised the alarm CORRUPT of the cluster; asked by member ");
        assert!(line.contains("itself (state comparison)"), "{line}");
        assert_eq!([comparisons(&cluster, member, "no_majority"), cluster.metric(member, DIFFERENCES)], [1.0, 0.0]);
    }
}

#[test]
fn the_check_at_the_start_repairs_a_member_before_it_serves_clients() {
    let mut cluster = cluster_with_value(&["--experimental-initial-corrupt-check", "--corrupt-check-time=0"]);
    cluster.stop(0);
    change_log(&cluster.nodes[0].data_dir, WRONG);
    cluster.leader();
    cluster.restart(0);

    cluster.wait_for_log(0, "ready to serve client requests");
    let log = cluster.log(0);
    let (before, _) = log.split_once("ready to serve client requests").expect("the message");
    assert!(before.contains(REFUSAL) && before.contains("installed a snapshot from the leader"), "{log}");
    assert_eq!(value(&cluster, 0), RIGHT.as_bytes());
}

/// Changes all parts of the state that are compared.
fn change_everything(cluster: &Cluster, round: usize) {
    let member = round % 3;
    let client = cluster.grpc(member);
    for ttl in [2, 600] {
        let lease = client.call(&LeaseGrantRequest { ttl, id: 0 }).expect("a lease").id;
        client.call(&LeaseKeepAliveRequest { id: lease }).expect("a renewal");
        let put = client.call(&PutRequest { lease, ..put_request(&format!("leased/{round}/{ttl}"), "x") });
        assert!(put.is_ok() || ttl == 2, "{put:?}");
    }
    client.add_user(&format!("user{round}")).expect("a user");
    client.call(&AuthRoleAddRequest { name: format!("role{round}") }).expect("a role");
    client.call(&delete_request(&format!("leased/{}/", round / 2), "leased0")).expect("a deletion");

    let long = format!("value={}", "v".repeat(300 + round));
    for (method, path, form) in [
        ("PUT", format!("/v2/keys/long/{round}"), &*long),
        ("PUT", "/v2/keys/same".to_owned(), &*long),
        ("POST", "/v2/keys/queue".to_owned(), "value=x&ttl=1"),
        ("PUT", format!("/v2/keys/directory{round}"), "dir=true&ttl=600"),
    ] {
        let response = cluster.request(member, method, &path, form);
        assert!(response.status < 300, "{}", response.text());
    }
    let user = format!(r#"{{"user":"user{round}","password":"secret"}}"#);
    assert_eq!(cluster.request(member, "PUT", &format!("/v2/auth/users/user{round}"), &user).status, 201);

    let revision = client.put_long_values(round * 8..round * 8 + 16, round);
    if round % 2 == 1 {
        client.call(&CompactionRequest { revision: revision - 3, physical: false }).expect("a compaction");
    }
}

/// Waits for further comparisons, and checks that no member has differed since its start.
fn assert_equal(cluster: &Cluster) {
    for member in 0..3 {
        let before = comparisons(cluster, member, "equal");
        let failures = || ["minority", "no_majority"].map(|result| comparisons(cluster, member, result));
        wait_until("comparisons", || comparisons(cluster, member, "equal") >= before + 2.0 || failures() != [0.0; 2]);
        assert_eq!((failures(), cluster.metric(member, DIFFERENCES)), ([0.0; 2], 0.0));
    }
}

#[test]
fn healthy_members_never_differ() {
    let mut cluster = Cluster::new(3, &[LOW_MEMORY, "--corrupt-check-time=100ms"]).with_elections().started();
    (0..6).for_each(|round| change_everything(&cluster, round));
    assert_equal(&cluster);

    // The member loads its own snapshot, and then gets one from the leader.
    let follower = others(cluster.leader())[0];
    cluster.kill(follower);
    cluster.grpc(cluster.leader()).put_long_values(0..40, 9);
    cluster.restart(follower);
    cluster.wait_until_served(follower);
    (6..9).for_each(|round| change_everything(&cluster, round));
    assert_equal(&cluster);

    let file = cluster.scratch.path().join("saved").display().to_string();
    run("ringctl", &["--endpoints", &format!("http://{}", cluster.nodes[0].address()), "snapshot", "save", &file]);
    let initial = format!("--initial-cluster={}", cluster.initial(&[0, 1, 2]));
    for member in 0..3 {
        cluster.destroy(member);
        let node = &cluster.nodes[member];
        let (name, data_dir) = (format!("--name={}", node.name), format!("--data-dir={}", node.data_dir.display()));
        let peer = format!("--initial-advertise-peer-urls={}", node.peer_url);
        run("ringctl", &["snapshot", "restore", &file, &name, &data_dir, &peer, &initial]);
    }
    cluster.bootstrap(&[0, 1, 2]);
    assert_equal(&cluster);
    (9..12).for_each(|round| change_everything(&cluster, round));
    assert_equal(&cluster);
}
