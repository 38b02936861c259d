//! `--ringd-restore-from` with archives.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use ringd_testkit::{Instance, flip_bit, scratch};
use serde_json::Value;

use super::archiving::{archiving, files, stop};
use super::common::{all_text, ringctl, ringctl_with};

fn flag(source: &Path) -> String {
    format!("--ringd-restore-from={}", source.display())
}

fn get(instance: &Instance, key: &str) -> String {
    ringctl_with(instance, "3", &["get", key, "--print-value-only"]).trim_end().to_owned()
}

fn header(instance: &Instance, field: &str) -> u64 {
    let response: Value = serde_json::from_str(&ringctl_with(instance, "3", &["get", "k", "-w=json"])).expect("JSON");
    response["header"][field].as_u64().expect("a number")
}

/// Runs a member to replace the value of the key `k`. Returns its ID, which follows from the cluster token.
fn replace(instance: &Instance, old: &str, new: &str) -> u64 {
    let server = instance.start();
    assert_eq!(get(instance, "k"), old, "{}", server.stderr());
    ringctl_with(instance, "3", &["put", "k", new]);
    let id = header(instance, "member_id");
    stop(server);
    id
}

fn lose_disk(instance: &Instance) {
    fs::remove_dir_all(&instance.data_dir).expect("a directory");
}

fn copy(from: &Path, to: &Path) {
    assert!(Command::new("cp").arg("-a").args([from, to]).status().expect("cp runs").success());
}

fn assert_refused(source: &Path, reason: &str) {
    let instance = Instance::with_flags(&[&flag(source)]);
    let mut server = instance.spawn();
    assert_eq!(server.wait_for_exit().code(), Some(1));
    server.wait_for_log(reason);
}

#[test]
fn a_restored_cluster_has_the_archived_writes_and_continues_above_the_lost_ones() {
    let scratch = scratch();
    let mut instance = archiving(scratch.path(), &["--snapshot-count=5"]);
    let (server, long) = (instance.start(), "x".repeat(20_000));
    ringctl_with(&instance, "3", &["put", "long", &long]);
    (1..=20).for_each(|n| assert!(instance.request("PUT", "/v2/keys/n", &format!("value={n}")).status < 300));
    stop(server);

    instance.flags.clear();
    let lost_id = replace(&instance, "", "not archived");

    // The second restore of the archive must also exceed the revisions of the first one.
    instance.flags.push(flag(scratch.path()));
    let mut seen = 3;
    for _ in 0..2 {
        lose_disk(&instance);
        let server = instance.start();
        server.wait_for_log("the last write in this state is from ");
        assert!(get(&instance, "long") == long && get(&instance, "k").is_empty());
        assert_eq!(ringctl_with(&instance, "2", &["get", "/n"]), "20\n");
        assert_ne!(header(&instance, "member_id"), lost_id);

        let read = ringctl("3", &["--endpoints", &instance.client_url(), "get", "k", &format!("--rev={seen}")]);
        assert!(all_text(&read).contains("has been compacted"), "{read:?}");
        ringctl_with(&instance, "3", &["put", "k", "new"]);
        seen = header(&instance, "revision");
        stop(server);
    }
    replace(&instance, "new", "a member with data ignores the flag");
}

#[test]
fn the_newest_of_several_archives_is_restored_and_all_give_the_same_ids() {
    let scratch = scratch();
    let path = |name| scratch.path().join(name);
    let mut instance = archiving(&path("b"), &[]);
    replace(&instance, "", "1");
    ["a", "c"].into_iter().for_each(|name| copy(&path("b"), &path(name)));
    replace(&instance, "1", "2");

    // A download from S3 has no empty directories.
    fs::remove_dir_all(path("a/member/snap")).expect("a directory");
    let ids = [("a", "1"), ("", "2")].map(|(source, value)| {
        lose_disk(&instance);
        instance.flags = vec![flag(&path(source))];
        replace(&instance, value, "3")
    });
    assert_eq!(ids[0], ids[1]);

    replace(&archiving(&path("d"), &[]), "", "unrelated");
    assert_refused(scratch.path(), "are archives of different clusters");
}

#[test]
fn the_archive_of_a_restored_cluster_is_preferred_to_its_source() {
    let scratch = scratch();
    let [first, second] = ["first", "second"].map(|name| scratch.path().join(name));
    replace(&archiving(&first, &[]), "", "1");
    let instance = archiving(&second, &[&flag(&first)]);
    replace(&instance, "1", "2");

    replace(&Instance::with_flags(&[&flag(scratch.path())]), "2", "3");
    lose_disk(&instance);
    replace(&instance, "2", "3");
}

#[test]
fn an_empty_or_damaged_archive_is_refused_with_a_remedy() {
    let scratch = scratch();
    assert_refused(scratch.path(), "it contains no archive");

    let [archive, saved] = ["archive", "saved"].map(|name| scratch.path().join(name));
    let instance = archiving(&archive, &[]);
    for (old, new) in [("", "intact"), ("intact", "to be damaged"), ("to be damaged", "last")] {
        replace(&instance, old, new);
    }
    for file in files(&archive.join("member/wal")) {
        let mut bytes = fs::read(&file).expect("a file");
        if let Some(at) = bytes.windows(13).position(|window| window == b"to be damaged") {
            bytes[at] ^= 1;
            fs::write(&file, bytes).expect("a file");
        }
    }
    assert_refused(&archive, "`ringctl backup --salvage");

    let [from, to] = [&archive, &saved].map(|path| path.display().to_string());
    assert!(ringctl("2", &["backup", "--salvage", "--data-dir", &from, "--backup-dir", &to]).status.success());
    replace(&Instance::with_flags(&[&flag(&saved)]), "intact", "new");
}

#[test]
fn each_restored_cluster_archives_to_the_same_directory() {
    let scratch = scratch();
    let archive = scratch.path();
    let mut instance = archiving(archive, &[]);
    replace(&instance, "", "1");
    let log_of = |archive: &Path| -> Vec<_> {
        files(&archive.join("member/wal")).iter().map(|file| fs::read(file).expect("a file")).collect()
    };
    let first_log = log_of(archive);

    instance.flags.push(flag(archive));
    for (old, new) in [("1", "2"), ("2", "3")] {
        lose_disk(&instance);
        replace(&instance, old, "before a restart");
        replace(&instance, "before a restart", new);
    }
    let [first, _, newest] = &files(archive)[..] else { panic!("{:?}", files(archive)) };
    assert!(log_of(first) == first_log);
    replace(&Instance::with_flags(&[&flag(first)]), "1", "new");

    // The last cluster is lost before it has archived anything.
    fs::remove_dir_all(newest).expect("a directory");
    lose_disk(&instance);
    replace(&instance, "2", "4");
}

/// Moves an archive like a member that begins its own.
fn set_aside(archive: &Path) -> PathBuf {
    let aside = archive.join("before-1");
    fs::create_dir(&aside).and_then(|()| fs::rename(archive.join("member"), aside.join("member"))).expect("an archive");
    aside
}

#[test]
fn the_archive_of_a_cluster_that_was_founded_by_mistake_does_not_hide_the_good_one() {
    let scratch = scratch();
    let archive = scratch.path();
    let mut instance = archiving(archive, &[]);
    replace(&instance, "", "good");

    lose_disk(&instance);
    let aside = set_aside(archive);
    replace(&instance, "", "founded by mistake");
    for candidate in [&aside, archive] {
        assert_refused(archive, &format!("{} (up to raft index", candidate.join("member").display()));
    }

    // The mistake doesn't hinder the restore after the next loss.
    for (source, old, new) in [(aside.as_path(), "good", "restored"), (archive, "restored", "again")] {
        lose_disk(&instance);
        instance.flags = archiving(archive, &[&flag(source)]).flags;
        replace(&instance, old, new);
    }
}

#[test]
fn a_damaged_archive_that_was_set_aside_still_counts_if_a_new_cluster_has_followed_it() {
    let scratch = scratch();
    let instance = archiving(scratch.path(), &[]);
    replace(&instance, "", "good");
    let aside = set_aside(scratch.path());
    let first_piece = files(&aside.join("member/wal")).remove(0);
    flip_bit(&first_piece, 4096 + 60);

    lose_disk(&instance);
    replace(&instance, "", "founded by mistake");
    assert_refused(scratch.path(), "`ringctl backup --salvage");
}

#[test]
fn a_leftover_flag_finds_the_restored_cluster_behind_an_empty_one() {
    let scratch = scratch();
    let [first, second] = ["first", "second"].map(|name| scratch.path().join(name));
    replace(&archiving(&first, &[]), "", "1");
    replace(&archiving(&second, &[&flag(&first)]), "1", "2");

    set_aside(&second);
    replace(&archiving(&second, &[]), "", "founded by mistake");
    replace(&archiving(&second, &[&flag(&first)]), "2", "3");
}
