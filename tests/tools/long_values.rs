//! Programs that read the data of a member with `--ringd-memory`, whose data doesn't fit into memory.

use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::process::Command;

use ringd_testkit::v3::{LOW_MEMORY, long_key, long_value};
use ringd_testkit::{Instance, flip_bit, scratch};

use super::common::{RINGWAL, all_text, history, ringctl, ringctl_with, ringwal, text};

/// Number of keys. Their values exceed [`LOW_MEMORY`].
const KEYS: usize = 300;

/// The snapshot files of a member.
fn snapshots(instance: &Instance) -> Vec<PathBuf> {
    let files = std::fs::read_dir(instance.data_dir.join("member/snap")).expect("a directory").flatten();
    let files = files.map(|file| file.path());
    files.filter(|file| file.extension().is_some_and(|extension| extension == "snap")).collect()
}

#[test]
fn backups_snapshots_and_ringwal_have_all_values() {
    let instance = Instance::with_flags(&[LOW_MEMORY]);
    let server = instance.start();
    let client = instance.grpc();
    client.put_long_values(0..KEYS, 1);
    let revision = client.put_long_values(0..10, 2);
    let hash = client.hash(revision);
    let dir = scratch();
    let path = |name: &str| dir.path().join(name).display().to_string();

    let mut copies = Vec::new();
    ringctl_with(&instance, "3", &["snapshot", "save", &path("file")]);
    let mut restored = Instance::at(&dir.path().join("restored"));
    let (peer, cluster) = (restored.peer_url.clone(), format!("default={}", restored.peer_url));
    let target = restored.data_dir.display().to_string();
    let restore = ["snapshot", "restore", &path("file"), "--data-dir", &target, "--initial-cluster", &cluster];
    let output = ringctl("3", &[&restore[..], &["--initial-advertise-peer-urls", &peer]].concat());
    assert!(output.status.success(), "{}", all_text(&output));
    restored.flags = vec![LOW_MEMORY.to_owned()];
    copies.push(restored);

    let from = instance.data_dir.display().to_string();
    let output = ringctl("2", &["backup", "--data-dir", &from, "--backup-dir", &path("backup")]);
    assert!(output.status.success(), "{}", all_text(&output));
    let mut backup = Instance::at(&dir.path().join("backup"));
    backup.flags = vec![LOW_MEMORY.to_owned(), "--force-new-cluster".to_owned()];
    copies.push(backup);

    for copy in copies {
        let _server = copy.start();
        let client = copy.grpc();
        assert_eq!(client.hash(revision), hash, "{}", copy.data_dir.display());
        let value = client.range(&long_key(200), "").kvs.remove(0).value;
        assert!(value == long_value(200, 1).as_bytes(), "another value in {}", copy.data_dir.display());
    }

    ringwal(&instance.data_dir, "verify", &[]);
    for (number, round) in [(5, 2), (200, 1)] {
        let shown = text(&ringwal(&instance.data_dir, "show", &[&long_key(number), "--api", "3"]).stdout);
        assert!(shown.trim_end() == long_value(number, round), "ringwal shows another value of key {number}");
    }
    let listed = text(&ringwal(&instance.data_dir, "ls", &["--api", "3"]).stdout);
    assert_eq!(listed.lines().count(), KEYS);
    let last = text(&ringwal(&instance.data_dir, "log", &["--api", "3", "--lines", "1"]).stdout);
    assert!(last.contains(&long_key(9)), "{last}");
    server.kill();

    // Flips one bit of a long value at the start of a snapshot file.
    let begins_with_value = |file: &PathBuf| {
        let mut start = [0; 7];
        std::fs::File::open(file).and_then(|file| file.read_exact_at(&mut start, 0)).expect("a snapshot");
        start[1] == b'.' && start[6] == b'.'
    };
    let damaged = snapshots(&instance).into_iter().find(begins_with_value).expect("a long value");
    flip_bit(&damaged, 1000);
    let output = Command::new(&*RINGWAL).arg("verify").arg(&instance.data_dir).output().expect("ringwal runs");
    let name = damaged.file_name().expect("a name").to_string_lossy();
    let report = all_text(&output);
    assert_eq!(output.status.code(), Some(1), "{report}");
    assert!(report.contains(&*name) && report.contains("the checksum of the value"), "{report}");
    // Recovery doesn't need the value.
    assert!(!report.contains("refused"), "{report}");
    drop(instance.start());
}

#[test]
fn the_history_of_the_v2_api_has_values_that_are_on_disk() {
    let instance = Instance::with_flags(&[LOW_MEMORY, "--ringd-history-retention=0"]);
    let _server = instance.start();
    let mut client = instance.connect();
    let mut put = |number, round| {
        let path = format!("/v2/keys/{}", long_key(number));
        let response = client.request("PUT", &path, &format!("value={}", long_value(number, round)));
        assert!(response.status < 300, "{}", response.text());
        response.etcd_index()
    };
    let before = (0..KEYS).map(|number| put(number, 1)).last().expect("an index");
    let after = put(5, 2);
    let shown = |value: &str| value[..256].to_owned();

    // The log doesn't contain the first round any more, so the previous value is in a snapshot.
    let (found, end) = history(&instance, &format!("/history?key=/{}&api=2", long_key(5)));
    assert_eq!((found.len(), &found[0]["index"]), (1, &after.into()), "{end}");
    assert_eq!(found[0]["value"], shown(&long_value(5, 2)));
    assert_eq!(found[0]["prevValue"], shown(&long_value(5, 1)));

    for (at, round) in [(before, 1), (after, 2)] {
        let (found, _) = history(&instance, &format!("/history/at?key=/{}&at={at}", long_key(5)));
        assert!(found[0]["value"] == long_value(5, round), "another value at index {at}");
        let (found, _) = history(&instance, &format!("/history/at?key=/long/&prefix=true&at={at}&limit=10"));
        let expected = (0..10).map(|number| shown(&long_value(number, if number == 5 { round } else { 1 })));
        assert!(found.iter().map(|key| key["value"].as_str().unwrap().to_owned()).eq(expected), "{found:?}");
    }
}
