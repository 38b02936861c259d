//! `ringwal` reads what follows the damage in the files of a member.

use std::path::{Path, PathBuf};
use std::process::Command;

use ringd_storage::mix::splitmix;
use ringd_testkit::{Instance, build_program, flip_bit, last_used_byte, snapshots_beyond, wait_until};
use serde_json::Value;

use super::common::text;

const PUTS: usize = 120;

fn value(number: usize) -> String {
    format!("value {number} {}", "x".repeat(40_000))
}

/// A stopped member with several segments and snapshots. The put with the number 2 has revision 2.
fn stopped_member() -> Instance {
    let member = Instance::with_flags(&["--snapshot-count=50", "--max-wals=0", "--max-snapshots=0"]);
    let (mut server, client) = (member.start(), member.grpc());
    for number in 2..PUTS {
        client.put(&format!("key/{number}"), &value(number));
        if number == 60 {
            wait_until("a snapshot", || snapshots_beyond(&server.stderr(), 40) > 0);
        }
    }

    client.put("last", "value");
    server.signal(15);
    server.wait_for_exit();
    member
}

fn files(member: &Instance, kind: &str) -> Vec<PathBuf> {
    let paths = std::fs::read_dir(member.data_dir.join("member").join(kind)).unwrap().map(|file| file.unwrap().path());
    let mut paths = Vec::from_iter(paths.filter(|path| path.extension().is_some_and(|extension| extension == kind)));
    paths.sort();
    paths
}

/// Runs a command while a bit is flipped. Returns its lines, and whether it has reported that file.
fn with_flipped_bit(member: &Instance, (file, offset): (&Path, u64), args: &[&str]) -> (Vec<Value>, bool) {
    flip_bit(file, offset);
    let output =
        Command::new(build_program("ringwal")).args(args).arg("--json").arg(&member.data_dir).output().unwrap();
    flip_bit(file, offset);

    let is_named = text(&output.stderr).contains(&format!("{} is damaged at byte", file.display()));
    assert_eq!(output.status.code(), Some(is_named.into()), "{offset}: {}", text(&output.stderr));
    (text(&output.stdout).lines().map(|line| serde_json::from_str(line).unwrap()).collect(), is_named)
}

#[test]
fn the_log_continues_with_requests_up_to_the_next_snapshot() {
    let member = stopped_member();
    let segments = files(&member, "wal");
    assert!(segments.len() > 1);

    let (lines, is_named) =
        with_flipped_bit(&member, (&segments[0], offset_of(&segments[0], "value 10 ")), &["log", "--api=3"]);
    assert!(is_named && lines.len() == PUTS - 2 && lines[8]["key"] == "key/11" && lines[8]["request"] == true);
    assert_eq!(lines.last().unwrap()["revision"], PUTS);

    // Byte 40 is in the header.
    for offset in (0..4).map(|draw| splitmix(1, draw) % last_used_byte(&segments[0])).chain([40]) {
        let (mut lines, is_named) = with_flipped_bit(&member, (&segments[0], offset), &["log", "--api=3"]);
        assert!(is_named || lines.len() == PUTS - 1);
        assert_eq!(lines.pop().unwrap()["key"], "last");
        assert!(lines.iter().all(|line| line["request"] == true || line["key"] == format!("key/{}", line["revision"])));
    }
}

#[test]
fn the_log_replaces_a_damaged_snapshot() {
    let member = stopped_member();
    let newest = files(&member, "snap").pop().unwrap();
    let (keys, is_named) = with_flipped_bit(&member, (&newest, offset_of(&newest, "key/")), &["ls"]);
    assert!(is_named && keys.len() == PUTS - 1 && keys.iter().all(|key| key["modRevision"].is_number()));
}

fn offset_of(file: &Path, text: &str) -> u64 {
    memchr::memmem::find(&std::fs::read(file).unwrap(), text.as_bytes()).unwrap() as u64
}
