//! The directories of members that run, lose their quorum, are restored, or are in a trial.

use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};

use ringd_messages::v3::{Method, PermissionType};
use ringd_testkit::cluster::others;
use ringd_testkit::v3::{delete_request, put_request};
use ringd_testkit::{Instance, StopOnDrop, build_program, etcd_program, wait_for, wait_until};

use super::copies::DirectoryCopy;
use super::store::Rescue;
use super::workload::{compact, state_at};
use super::{Replacement, objects, printed, ringwal, started};
use crate::replace::replacement::Program::{Etcd, Ringd};
use crate::tools::common::{ProcessGroup, read, strings};

#[test]
fn entries_that_were_never_committed_change_no_state() {
    let mut cluster = started(3, &[]);
    cluster.put(0, "key", "committed");

    // A leader without a quorum appends entries only until it steps down.
    let alone = wait_for("an entry in only one log", || {
        let leader = cluster.claimed_leader();
        let (client, path) = (cluster.grpc(leader), cluster.nodes[leader].data_dir.clone());
        cluster.put(leader, "other", "committed");
        others(leader).into_iter().for_each(|member| cluster.kill(member));

        let _call = client.start(Method::Put, &[], &put_request("key", "lost"), true);
        wait_until("the leader to step down", || cluster.status(leader).leader == 0);
        cluster.kill(leader);
        if printed(0, &path, "dump").contains("\"lost\"") {
            return Some(leader);
        }
        cluster.start_etcd();
        None
    });

    let path = cluster.nodes[alone].data_dir.clone();
    let lost = objects(0, &path, "log key").pop().unwrap();
    assert!(lost["value"] == "lost" && lost["committed"] == false && lost["revision"].is_null(), "{lost}");
    assert_eq!(printed(0, &path, "show key"), "committed\n");
    assert_eq!(Rescue::of(&path, "").listed["key"], "uncommitted");

    others(alone).into_iter().for_each(|member| cluster.launch(member, Etcd));
    cluster.put(others(alone)[0], "other", "later");
    cluster.start(alone, Etcd);
    let state = state_at(&cluster.grpc(alone), 0);
    cluster.stop(alone);
    assert!(printed(0, &path, "dump").contains("\"lost\"") && !printed(0, &path, "log --refused").contains("lost"));
    assert_eq!(objects(0, &path, "ls"), state);
}

#[test]
fn a_running_etcd_is_read_and_followed() {
    let cluster = started(1, &["--backend-batch-interval=5ms"]);
    let (path, client, is_stopped) = (&cluster.nodes[0].data_dir, cluster.grpc(0), AtomicBool::new(false));
    client.put_all(&Vec::from_iter((0..2000).map(|number| format!("old/{number}"))), &"x".repeat(500));

    let out = cluster.scratch.path().join("followed");
    let mut follow = Command::new(build_program("ringwal"));
    let _follower =
        ProcessGroup::spawn(follow.args(["log", "-f"]).arg(path).stdout(std::fs::File::create(&out).unwrap()));

    std::thread::scope(|scope| {
        let _stop = StopOnDrop(&is_stopped);
        scope.spawn(|| {
            let client = cluster.grpc(0);
            for number in (0..20_000).take_while(|_| !is_stopped.load(Ordering::Relaxed)) {
                client.put(&format!("new/{}", number % 20), &format!("{number:0>300}"));
            }
        });

        for round in 0..4 {
            let acknowledged = client.put("round", &round.to_string());
            let state = objects(0, path, "ls");
            let revision = state.iter().filter_map(|line| line["modRevision"].as_i64()).max().unwrap();
            assert!(revision >= acknowledged && state == state_at(&client, revision), "{revision}");
        }
    });

    let revision = client.put("end", "seen");
    wait_until("the follower", || read(&out).contains(&format!("rev:{revision}  put       end  seen")));
}

#[test]
fn users_are_shown_and_a_denied_request_gets_no_change() {
    let mut cluster = started(1, &[]);
    let client = cluster.grpc(0);
    client.enable_auth(&[("alice", PermissionType::Write, "own", "")]);
    for (user, key, is_allowed) in [("alice", "own", true), ("alice", "other", false), ("root", "other", true)] {
        let token = client.log_in(user, user).unwrap();
        assert_eq!(client.call_with(&[("token", &token)], &put_request(key, "same")).is_ok(), is_allowed);
    }
    drop(client);
    cluster.stop(0);

    let path = &cluster.nodes[0].data_dir;
    assert!(printed(0, path, "blame own").contains("alice"));
    let lines = Vec::from_iter(objects(0, path, "log other").into_iter().filter(|line| line["revision"].is_number()));
    assert!(lines.len() == 1 && lines[0]["user"] != "alice", "{lines:?}");
    assert!(!printed(0, &path.join("member/snap/db"), "dump").contains("$2a$"), "hashes of passwords are hidden");
}

#[test]
fn the_log_of_a_restored_member_does_not_begin_with_an_empty_store() {
    let mut cluster = started(1, &[]);
    cluster.put(0, "old", "from the backup");
    let (snapshot, path) = (cluster.save_snapshot(0), cluster.nodes[0].data_dir.clone());
    cluster.stop(0);
    std::fs::remove_dir_all(&path).unwrap();

    let mut restore =
        Command::new(cluster.etcd.program.with_file_name(if cluster.etcd.minor < 6 { "etcdctl" } else { "etcdutl" }));
    restore.args([
        "snapshot",
        "restore",
        "--name",
        &cluster.nodes[0].name,
        "--initial-cluster",
        &cluster.initial(&[0]),
    ]);
    restore.args(["--initial-advertise-peer-urls", &cluster.nodes[0].peer_url, "--data-dir"]).args([&path, &snapshot]);
    assert!(restore.output().unwrap().status.success());

    cluster.start(0, Etcd);
    cluster.grpc(0).put("new", "gone soon");
    cluster.call(0, &delete_request("new", ""));
    compact(&cluster.grpc(0), cluster.put(0, "last", ""));

    let lines = objects(0, &path, "log new");
    assert!(lines.len() == 2 && lines.iter().all(|line| line["revision"].is_null()), "{lines:?}");
    let (_, _, advice) = ringwal(&path, "show new");
    let moment = advice.split_whitespace().last().unwrap();
    assert_eq!(strings(&objects(0, &path, &format!("ls --at {moment}")), "value"), ["gone soon", "from the backup"]);
}

#[test]
fn a_trial_has_the_changes_of_both_programs() {
    let mut cluster = Replacement::new(1, &[]);
    cluster.is_manual = true;
    cluster.start_etcd();
    cluster.grpc(0).put("key", "etcd");
    cluster.replace(0, Ringd);
    cluster.grpc(0).put("key", "ringd");

    let path = &cluster.nodes[0].data_dir;
    let lines = objects(0, path, "log key");
    assert_eq!(strings(&lines, "value"), ["etcd", "ringd"]);
    assert!(lines[0]["time"].is_null() && lines[1]["time"].is_string());
    assert_eq!(objects(0, path, "ls"), state_at(&cluster.grpc(0), 0));
}

#[test]
fn keys_of_the_v2_api_are_replayed_from_a_snap_file() {
    let etcd = Instance::new();
    let cluster = format!("--initial-cluster={}={}", etcd.name, etcd.peer_url);
    let mut server = etcd.started(etcd.etcd(&etcd_program(), &[&cluster, "--snapshot-count=20"]));
    let nodes = Vec::from_iter(
        (0..50).map(|value| etcd.request("PUT", "/v2/keys/d/k", &format!("value={value}")).json()["node"].take()),
    );
    server.signal(15);
    server.wait_for_exit();

    let copy = DirectoryCopy::of(&etcd.data_dir);
    for first in [1, 12] {
        copy.purge_before(first);
        assert_eq!(objects(0, &copy.path, &format!("show /d/k --at {}", nodes[45]["modifiedIndex"]))[0], nodes[45]);
        assert_eq!(objects(0, &copy.path, "show /d/k")[0], nodes[49]);
        assert_eq!(objects(0, &copy.path, "log /d/k")[0]["request"] == true, first > 1);
    }
}
