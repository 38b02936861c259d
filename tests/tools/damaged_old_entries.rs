//! A member, its key history, its archive and the tools after damage in entries that a snapshot covers.

use std::fs;
use std::path::Path;
use std::process::Command;

use ringd_testkit::{Instance, flip_bit, scratch, tail_segment};

use super::archiving::{archiving, files, stop};
use super::common::{RINGWAL, all_text, history, ringctl, ringctl_with, strings};

const KEYS: usize = 60;

fn put(instance: &Instance, key: &str) {
    assert_eq!(instance.request("PUT", &format!("/v2/keys/{key}"), &format!("value=of-{key}.")).status, 201);
}

fn assert_has_all_keys(instance: &Instance, more: usize) {
    assert_eq!(ringctl_with(instance, "2", &["ls", "/"]).lines().count(), KEYS + more);
}

/// Damages the entry of a key in each file of a directory that has it.
fn damage(directory: &Path, key: &str) {
    for file in files(directory) {
        let bytes = fs::read(&file).unwrap_or_default();
        memchr::memmem::find(&bytes, format!("of-{key}.").as_bytes()).inspect(|at| flip_bit(&file, *at as u64));
    }
}

#[test]
fn damage_in_covered_entries_only_costs_their_history() {
    let scratch = scratch();
    let [archive, backup] = ["archive", "backup"].map(|name| scratch.path().join(name));
    let instance = archiving(&archive, &["--snapshot-count=10", "--max-snapshots=0"]);
    let server = instance.start();
    for key in 0..KEYS {
        put(&instance, &format!("k{key}"));
        if key % 10 == 9 {
            ringctl_with(&instance, "3", &["defrag"]);
        }
    }
    stop(server);

    // The first frame, one in the middle, and one in the last page that the archive has.
    let segment = tail_segment(&instance.data_dir);
    flip_bit(&segment, 4096 + 60);
    ["k25", "k58"].iter().for_each(|key| damage(segment.parent().expect("a directory"), key));
    for (more, key) in ["first", "second"].into_iter().enumerate() {
        // Without the index, searches replay the log.
        fs::remove_dir_all(instance.data_dir.join("member/index")).ok();
        let server = instance.start();
        server.wait_for_log(&format!("{} is damaged at offset 4096", segment.display()));
        put(&instance, key);
        assert_has_all_keys(&instance, more + 1);

        let (changes, end) = history(&instance, "/history?prefix=true&key=/&limit=1000");
        let keys = strings(&changes, "key");
        assert!(["/k15", "/k45", "/first"].iter().all(|key| keys.contains(key)), "{keys:?} {end}");
        assert!(!keys.contains(&"/k25") && end["gaps"].as_array().is_some_and(|gaps| !gaps.is_empty()), "{end}");

        let log = stop(server);
        assert!(!log.contains("cannot archive") && !log.contains("incomplete"), "{log}");
    }

    let verified = Command::new(&*RINGWAL).arg("verify").arg(&instance.data_dir).output().expect("ringwal runs");
    assert_eq!(verified.status.code(), Some(1));
    assert_eq!(all_text(&verified).matches("the member starts with all data").count(), 3, "{verified:?}");

    let [from, to] = [&instance.data_dir, &backup].map(|path| path.display().to_string());
    let saved = ringctl("2", &["backup", "--data-dir", &from, "--backup-dir", &to]);
    assert!(saved.status.success(), "{saved:?}");

    damage(&archive.join("member/wal"), "k35");
    for source in [archive, backup] {
        let restored = Instance::with_flags(&[&format!("--ringd-restore-from={}", source.display())]);
        let _server = restored.start();
        assert_has_all_keys(&restored, 2);
    }
}
