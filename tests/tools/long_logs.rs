//! The history and the archive of a log with several segments.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::path::Path;

use ringd_testkit::cluster::Cluster;
use ringd_testkit::{Instance, scratch, wait_until};
use serde_json::json;

use super::common::{ask, history, lines, ringwal, strings, text};
use super::copies::{backup, start_copy};

/// Writes keys until the member has deleted its first segment.
fn write_until_log_is_cut(instance: &Instance) {
    let first = instance.data_dir.join("member/wal");
    let names = || -> Vec<String> {
        let files = std::fs::read_dir(&first).expect("a directory").flatten();
        files.filter_map(|file| file.file_name().into_string().ok()).filter(|name| name.ends_with(".wal")).collect()
    };
    let before = names();
    let filler = format!("value={}", "x".repeat(512 << 10));
    let mut client = instance.connect();
    let is_cut = || {
        let now = names();
        before.iter().any(|name| !name.starts_with("spare") && !now.contains(name))
    };
    // Only their number limits the writes, because they can take minutes on a busy machine.
    for _ in (0..1000).take_while(|_| !is_cut()) {
        assert!(client.request("PUT", "/v2/keys/filler?noValueOnSuccess=true", &filler).status < 300);
    }
    wait_until("the member to delete its first segment", is_cut);
}

#[test]
fn an_archive_extends_the_history() {
    let scratch = scratch();
    let archive = format!("--ringd-archive-dir={}", scratch.path().join("archive").display());
    for flags in [
        &["--snapshot-count=100", "--max-snapshots=1"][..],
        &["--snapshot-count=100", "--max-snapshots=1", archive.as_str()],
    ] {
        let has_archive = flags.len() == 3;
        let instance = Instance::with_flags(&[flags, &["--ringd-history-retention=0"]].concat());
        let _server = instance.start();
        let index = instance.request("PUT", "/v2/keys/a", "value=first").etcd_index();
        write_until_log_is_cut(&instance);
        wait_until("the archive", || !has_archive || instance.metric("ringd_archive_pending") == 0.0);
        instance.request("PUT", "/v2/keys/a", "value=last");
        let (found, end) = history(&instance, "/history?key=/a");
        let past = ask(instance.address(), &format!("/history/at?key=/a&at={index}"), "");
        if has_archive {
            assert_eq!((strings(&found, "value"), &end["begin"]["raft"]), (vec!["last", "first"], &json!(0)));
            assert_eq!(lines(&past)[0]["value"], "first");
        } else {
            assert_eq!(strings(&found, "value"), ["last"]);
            assert!(end["begin"]["raft"].as_u64() > Some(0) && end["begin"]["time"].is_string(), "{end}");
            assert!(past.status == 400 && past.text().contains("precedes the log"), "{past:?}");
        }
    }
}

#[test]
fn missing_changes_of_a_member_that_was_behind_are_reported() {
    let mut cluster = Cluster::new(3, &["--snapshot-count=50", "--max-snapshots=1"]).started();
    let write = |cluster: &Cluster, value: u32| cluster.request(0, "PUT", "/v2/keys/a", &format!("value={value}"));
    write(&cluster, 0);
    cluster.wait_until_equal();
    cluster.stop_and_forget(2);
    let (client, filler) = (cluster.grpc(0), "x".repeat(100 << 10));
    for value in 1..=1000 {
        write(&cluster, value);
        client.put("filler", &filler);
    }
    cluster.restart(2);
    cluster.wait_until_served(2);
    write(&cluster, 1001);
    cluster.wait_until_equal();
    let found = |member: usize| {
        let response = ask(cluster.nodes[member].address(), "/history?key=/a&limit=1000&from=1", "");
        let mut found = lines(&response);
        let end = found.pop().expect("a last line");
        (found, end)
    };
    let (changes, end) = found(2);
    assert_eq!(changes[0]["value"], "1001");
    assert!(changes.len() < 1000, "the member has received a snapshot: {end}");
    let has_gap = end["gaps"]
        .as_array()
        .is_some_and(|gaps| gaps.iter().any(|gap| gap["until"]["raft"].as_u64() > gap["after"]["raft"].as_u64()));
    assert!(has_gap || end["begin"]["raft"].as_u64() > Some(0), "{end}");
    let (changes, _) = found(0);
    assert_eq!(changes[0]["value"], "1001");
}

#[test]
fn an_archive_keeps_deleted_segments_and_restores_any_earlier_state() {
    // Large values fill the segments quickly.
    const VALUE_BYTES: usize = 512 << 10;
    const WRITES_MIN: usize = 300;
    let scratch = scratch();
    let archive = scratch.path().join("archive");
    // A file has the name of the archive's directory, so archiving fails. Writes must continue.
    std::fs::write(&archive, "").expect("a file");
    let archive_flag = format!("--ringd-archive-dir={}", archive.display());
    let instance = Instance::with_flags(&[&archive_flag, "--snapshot-count=100", "--max-snapshots=1"]);
    let server = instance.start();
    let segments = |data_dir: &Path| {
        let files = std::fs::read_dir(data_dir.join("member/wal")).into_iter().flatten().flatten();
        let names = files.map(|file| file.file_name().into_string().expect("UTF-8"));
        names.filter(|name| name.ends_with(".wal")).collect::<BTreeSet<String>>()
    };
    let first = segments(&instance.data_dir);
    let filler = format!("value={}", "x".repeat(VALUE_BYTES));
    let client = RefCell::new(instance.connect());
    let mut indexes = Vec::new();
    // Until the server has deleted the first segment.
    while segments(&instance.data_dir).is_superset(&first) || indexes.len() < WRITES_MIN {
        assert!(indexes.len() < 5000, "{:?}", segments(&instance.data_dir));
        assert!(client.borrow_mut().request("PUT", "/v2/keys/filler?noValueOnSuccess=true", &filler).status < 300);
        let response = client.borrow_mut().request("PUT", "/v2/keys/n", &format!("value={}", indexes.len()));
        indexes.push(response.etcd_index());
    }
    let pending = || instance.metric("ringd_archive_pending");
    wait_until("all complete segments to wait", || pending() > segments(&instance.data_dir).len() as f64);
    server.wait_for_log("cannot archive to ");
    std::fs::remove_file(&archive).expect("the file");
    wait_until("an archive without pending segments", || pending() == 0.0);
    drop(server);
    assert!(segments(&archive).is_superset(&first), "the archive has the deleted segments");
    let at = |n: usize| indexes[n].to_string();
    for n in [0, 7, 40] {
        assert_eq!(text(&ringwal(&archive, "show", &["/n", "--at", &at(n)]).stdout), format!("{n}\n"));
    }
    let changes = ringwal(&archive, "diff", &[&at(0), &at(7)]);
    assert_eq!(text(&changes.stdout), "~ /n\n", "the value of the filler is the same");
    for (command, expected) in [("ls", "/filler"), ("blame", "/filler"), ("top", "/n"), ("plot", "writes per")] {
        assert!(text(&ringwal(&archive, command, &[]).stdout).contains(expected), "{command}");
    }
    let history = ringwal(&instance.data_dir, "log", &["/n", "--json", "--archive", &archive.display().to_string()]);
    assert_eq!(text(&history.stdout).lines().count(), indexes.len(), "no write is missing or repeated");
    let target = scratch.path().join("copy");
    backup(&["--at", &at(7)], &archive, &target);
    let (copy, _server) = start_copy(&target);
    assert_eq!(copy.request("GET", "/v2/keys/n", "").json()["node"]["value"], "7");
}
