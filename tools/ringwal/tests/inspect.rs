//! Tests `dump`, `verify` and `stat` with undamaged, live, torn and damaged directories, and with random data.

mod support;

use std::io::{BufRead, BufReader, Read};
use std::os::unix::fs::FileExt;
use std::process::{Command, Stdio};

use ringd_storage::ids::{EtcdIndex, MemberId, RaftIndex, Term};
use ringd_storage::log::format::{HardState, SnapshotMarker};
use ringd_storage::log::record::EntryKind;
use ringd_storage::payload::codec;
use ringd_storage::payload::command::Command as Replicated;
use ringd_storage::payload::{KeyWrite, MemberRecord, NodeRecord, WriteMethod};
use ringd_storage::snapshot::{SnapshotMeta, SnapshotWriter, push_item};
use support::{AT, IDENTITY, TestLog, empty_log, entry, json_lines, proposal, ringwal, text, write};

fn snapshot_meta(marker: SnapshotMarker) -> SnapshotMeta {
    SnapshotMeta {
        identity: IDENTITY,
        marker,
        etcd_index: EtcdIndex::new(2),
        voters: vec![IDENTITY.member],
        learners: Vec::new(),
        items: 0,
        base: None,
        created: AT,
    }
}

/// A log with every kind of record, and a snapshot.
fn log_with_every_record() -> TestLog {
    let mut log = empty_log();
    let record =
        MemberRecord { id: MemberId::new(300), name: "m1", peer_urls: vec!["http://p:1"], client_urls: vec![] };
    let mut context = Vec::new();
    codec::encode_into(&record, &mut context);
    // eraftpb.ConfChange: type AddNode, node 300, context.
    let mut change = vec![16, 0, 24, 0xac, 2, 34, context.len() as u8];
    change.extend_from_slice(&context);
    let conditions = KeyWrite {
        prev_exist: Some(true),
        prev_value: Some(b"old"),
        prev_index: EtcdIndex::new(9),
        expires_at: Some(AT.plus_seconds(30)),
        ..write(b"/b", b"\xff\x00z")
    };
    let delete = KeyWrite { method: WriteMethod::Delete, recursive: true, dir: true, ..write(b"/b", b"") };
    log.append(&[
        entry(1, EntryKind::Normal, Vec::new()),
        entry(2, EntryKind::ConfChange, change),
        entry(3, EntryKind::Normal, proposal(Replicated::Keys(write(b"/a b", b"one\ntwo")))),
        entry(4, EntryKind::Normal, proposal(Replicated::Keys(conditions))),
    ]);
    log.sync();
    log.append(&[
        entry(5, EntryKind::Normal, proposal(Replicated::Keys(delete))),
        entry(6, EntryKind::Normal, proposal(Replicated::Expire { limit: 100 })),
        entry(7, EntryKind::Normal, proposal(Replicated::Publish(record))),
        entry(8, EntryKind::Normal, proposal(Replicated::ClusterVersion("2.3.0"))),
        entry(9, EntryKind::Normal, b"\x09garbage".to_vec()),
    ]);
    log.sync();
    let marker = SnapshotMarker { index: RaftIndex::new(4), term: Term::new(2) };
    let mut writer = SnapshotWriter::new(snapshot_meta(marker));
    let mut chunk = Vec::new();
    let node = NodeRecord {
        created: EtcdIndex::new(1),
        modified: EtcdIndex::new(2),
        expires_at: None,
        expiry_seq: 0,
        value: Some(b"one\ntwo"),
    };
    push_item(&mut chunk, &[&[3], b"/a b"], |out| codec::encode_into(&node, out));
    push_item(&mut chunk, &[&[9], b"later"], |out| out.push(1));
    writer.push_chunk(chunk);
    writer.publish(log.data.snap().clone(), &mut || {}).unwrap();
    let mut frame = log.wal.begin();
    frame.push_snapshot_taken(marker);
    frame.push_hard_state(&HardState { term: Term::new(2), vote: IDENTITY.member, commit: RaftIndex::new(9) });
    frame.finish().unwrap();
    log.sync();
    log
}

#[test]
fn dump_shows_every_record() {
    let log = log_with_every_record();
    let output = ringwal(&["dump"], log.path());
    assert!(output.status.success(), "{}", text(&output));
    let text = text(&output);
    let lines: Vec<&str> = text.lines().collect();
    assert_eq!(lines.len(), 11, "{text}");
    assert!(lines[0].starts_with("entry term=2 index=1 command=empty"), "{}", lines[0]);
    for part in ["confchange", "change=add", "member=12c", "name=\"m1\"", "http://p:1"] {
        assert!(lines[1].contains(part), "{part}: {}", lines[1]);
    }
    assert!(lines[2].contains(r#"method=PUT path="/a b" value="one\ntwo""#), "{}", lines[2]);
    let conditions =
        r#"value="\xff\x00z" prevExist=true prevValue="old" prevIndex=9 ttl=30 expiration=2023-11-14T22:13:50Z"#;
    assert!(lines[3].contains(conditions), "{}", lines[3]);
    assert!(lines[4].contains(r#"method=DELETE path="/b" dir=true recursive=true"#), "{}", lines[4]);
    assert!(
        lines[8].contains("command=unknown") && lines[8].contains("newer version of ringd (format level 9"),
        "{}",
        lines[8]
    );
    assert!(lines[9].starts_with("snapshot term=2 index=4"), "{}", lines[9]);
    assert!(lines[10].starts_with("hardstate term=2 vote=abcd commit=9"), "{}", lines[10]);
}

#[test]
fn json_has_one_object_per_line_and_keeps_every_byte() {
    let log = log_with_every_record();
    let lines = json_lines(&ringwal(&["dump", "--json"], log.path()));
    assert_eq!(lines.len(), 11);
    let put = &lines[3];
    assert_eq!((put["type"].as_str(), put["term"].as_u64(), put["index"].as_u64()), (Some("entry"), Some(2), Some(4)));
    assert_eq!((put["method"].as_str(), put["path"].as_str()), (Some("PUT"), Some("/b")));
    assert_eq!(put["value_hex"], "ff007a");
    assert_eq!(
        (put["prevExist"].as_bool(), put["prevIndex"].as_u64(), put["ttl"].as_u64()),
        (Some(true), Some(9), Some(30))
    );
    assert_eq!(put["prevValue"], "old");
    assert_eq!(lines[1]["peerURLs"][0], "http://p:1");
    let filtered = json_lines(&ringwal(&["dump", "--json", "--from", "3", "--to", "4"], log.path()));
    assert_eq!(filtered, lines[2..4]);
    let member = log.path().join("member");
    for same in [member.clone(), member.join("wal"), log.segment()] {
        assert_eq!(json_lines(&ringwal(&["dump", "--json"], &same)), lines, "{}", same.display());
    }
    let snapshot = std::fs::read_dir(member.join("snap")).unwrap().next().unwrap().unwrap().path();
    let items = json_lines(&ringwal(&["dump", "--json"], &snapshot));
    assert_eq!((items[0]["type"].as_str(), items[0]["path"].as_str()), (Some("node"), Some("/a b")));
    assert_eq!((items[1]["type"].as_str(), items[1]["data_hex"].as_str()), (Some("unknown"), Some("01")));
}

#[test]
fn live_directory_with_an_unfinished_frame_is_undamaged() {
    let mut log = log_with_every_record();
    log.append(&[entry(10, EntryKind::Normal, vec![1; 5000])]);
    log.sync();
    let file = std::fs::OpenOptions::new().write(true).open(log.segment()).unwrap();
    file.write_all_at(&[0; 512], 8192).unwrap();
    let output = ringwal(&["verify"], log.path());
    let report = text(&output);
    assert!(output.status.success(), "{report}");
    assert!(report.contains("still being written") && report.contains("a member is running"), "{report}");
    assert!(report.contains("on snapshot"), "{report}");
    let before = std::fs::read(log.segment()).unwrap();
    let dumped = text(&ringwal(&["dump"], log.path()));
    assert!(dumped.lines().last().unwrap().starts_with("torn "), "{dumped}");
    assert_eq!(std::fs::read(log.segment()).unwrap(), before, "looking changes nothing");
}

#[test]
fn damage_is_reported_with_file_offset_verdict_and_remedy() {
    let log = log_with_every_record();
    let (path, segment) = (log.path().to_owned(), log.segment());
    let file = std::fs::OpenOptions::new().read(true).write(true).open(&segment).unwrap();
    let mut byte = [0];
    file.read_exact_at(&mut byte, 4096 + 60).unwrap();
    file.write_all_at(&[byte[0] ^ 4], 4096 + 60).unwrap();

    // The damaged entries are only needed without the snapshot.
    let output = ringwal(&["verify"], &path);
    assert!(output.status.code() == Some(1) && text(&output).contains("starts with all data"), "{}", text(&output));
    std::fs::remove_file(path.join(format!("member/snap/{:016x}-{:016x}.snap", 2, 4))).unwrap();

    for target in [&path, &segment] {
        let output = ringwal(&["verify"], target);
        let report = text(&output);
        assert_eq!(output.status.code(), Some(1), "{report}");
        let name = segment.file_name().unwrap().to_str().unwrap();
        for part in [name, "offset:  4096", "verdict: refused", "remedy:"] {
            assert!(report.contains(part), "{part}: {report}");
        }
    }
    let output = ringwal(&["verify", "--json"], &path);
    assert_eq!(json_lines(&output)[0]["findings"][0]["offset"], 4096);
    let output = ringwal(&["dump", "--json"], &path);
    assert_eq!(output.status.code(), Some(1));
    let lines = json_lines(&output);
    assert_eq!((lines[0]["type"].as_str(), lines[0]["offset"].as_u64()), (Some("damage"), Some(4096)));
    assert_eq!(lines[1]["index"], 5, "what follows the damage is still shown");
    let output = ringwal(&["stat"], &path);
    assert_eq!(output.status.code(), Some(1), "{}", text(&output));
    let (_, without_reader) = std::io::pipe().unwrap();
    let verified = Command::new(env!("CARGO_BIN_EXE_ringwal")).arg("verify").arg(&path).stdout(without_reader).status();
    assert_eq!(verified.unwrap().code(), Some(1), "a closed output doesn't hide the damage");
}

#[test]
fn a_closed_output_does_not_hide_damage_with_a_long_report() {
    let log = log_with_every_record();
    for index in 100..200 {
        std::fs::write(log.path().join(format!("member/snap/{:016x}-{index:016x}.snap", 9)), "damaged").unwrap();
    }
    let report = text(&ringwal(&["verify"], log.path()));
    assert!(report.len() > 16 << 10, "the report exceeds the output buffer: {report}");
    let (_, without_reader) = std::io::pipe().unwrap();
    let mut verify = Command::new(env!("CARGO_BIN_EXE_ringwal"));
    assert_eq!(verify.arg("verify").arg(log.path()).stdout(without_reader).status().unwrap().code(), Some(1));
}

#[test]
fn damaged_snapshot_is_reported_even_if_recovery_does_not_need_it() {
    let log = log_with_every_record();
    let snapshot = std::fs::read_dir(log.path().join("member/snap")).unwrap().next().unwrap().unwrap().path();
    let mut bytes = std::fs::read(&snapshot).unwrap();
    bytes[20] ^= 1;
    std::fs::write(&snapshot, bytes).unwrap();
    let output = ringwal(&["verify"], log.path());
    let report = text(&output);
    assert_eq!(output.status.code(), Some(1), "{report}");
    assert!(report.contains(".snap") && report.contains("checksum of the block"), "{report}");
}

/// Continues the checksum `crc`, like `crc32fast`.
fn crc32(crc: u32, bytes: &[u8]) -> u32 {
    let shift = |crc: u32, _| if crc & 1 == 1 { (crc >> 1) ^ 0xedb8_8320 } else { crc >> 1 };
    !bytes.iter().fold(!crc, |crc, byte| (0..8).fold(crc ^ u32::from(*byte), shift))
}

#[test]
fn an_invalid_block_of_a_snapshot_is_reported_with_its_offset() {
    const HEADER_BYTES: usize = 16;
    let log = empty_log();
    let marker = SnapshotMarker { index: RaftIndex::new(4), term: Term::new(2) };
    let mut writer = SnapshotWriter::new(snapshot_meta(marker));
    let mut chunk = Vec::new();
    // The second block has the last two items.
    for (key, bytes) in [(b"a", 60_000), (b"b", 60_000), (b"c", 1)] {
        push_item(&mut chunk, &[key], |out| out.resize(out.len() + bytes, 1));
    }
    writer.push_chunk(chunk);
    let (name, _) = writer.publish(log.data.snap().clone(), &mut || {}).unwrap();
    let path = log.data.snap().path().join(name);
    let mut bytes = std::fs::read(&path).unwrap();
    let end_of_block = |bytes: &[u8], at: usize| {
        at + HEADER_BYTES + u32::from_le_bytes(bytes[at + 4..at + 8].try_into().unwrap()) as usize
    };
    let block = end_of_block(&bytes, 0);
    let end = end_of_block(&bytes, block);
    // The length of the value of `b` becomes one less, so `c` begins in the wrong place.
    bytes[block + HEADER_BYTES + 4] -= 1;
    let crc = crc32(block as u32, &bytes[block + 4..end]);
    bytes[block..block + 4].copy_from_slice(&crc.to_le_bytes());
    std::fs::write(&path, bytes).unwrap();
    let output = ringwal(&["dump", "--json"], &path);
    let lines = json_lines(&output);
    let damage: Vec<_> = lines.iter().filter(|line| line["type"] == "damage").collect();
    assert_eq!((output.status.code(), damage.len()), (Some(1), 1));
    assert_eq!(damage[0]["offset"].as_u64(), Some(block as u64), "{}", damage[0]);
    assert!(damage[0]["error"].as_str().unwrap().contains("the block is invalid"), "{}", damage[0]);
}

#[test]
fn an_invalid_record_is_reported_with_the_path_of_its_file() {
    const FRAME: usize = 4096;
    const HEADER_BYTES: usize = 56;
    let mut log = empty_log();
    log.append(&[entry(1, EntryKind::Normal, Vec::new())]);
    log.sync();
    let segment = log.segment();
    let mut bytes = std::fs::read(&segment).unwrap();
    // The type of the record is unknown, but the checksum of the frame is correct.
    bytes[FRAME + HEADER_BYTES] = 99;
    let number = |at: usize| u32::from_le_bytes(bytes[at..at + 4].try_into().unwrap());
    let end = (FRAME + HEADER_BYTES + number(FRAME + 4) as usize).next_multiple_of(8);
    let crc = crc32(number(FRAME + 8) ^ number(FRAME + 12) ^ FRAME as u32, &bytes[FRAME + 4..end]);
    bytes[FRAME..FRAME + 4].copy_from_slice(&crc.to_le_bytes());
    std::fs::write(&segment, bytes).unwrap();
    let output = ringwal(&["dump", "--json"], log.path());
    let damage = &json_lines(&output)[0];
    assert!(damage["error"].as_str().unwrap().contains("unknown record type 99"), "{damage}");
    assert_eq!(damage["file"].as_str(), segment.to_str());
}

#[test]
fn stat_counts_segments_frames_and_entries() {
    let log = log_with_every_record();
    let output = ringwal(&["stat", "--json"], log.path());
    let stat = &json_lines(&output)[0];
    assert!(output.status.success(), "{stat}");
    for (name, expected) in [("segments", 1), ("frames", 3), ("records", 11), ("entries", 9), ("spares", 0)] {
        assert_eq!(stat[name], expected, "{name}");
    }
    assert_eq!((stat["raftIndex"][1].as_u64(), stat["terms"][0].as_u64()), (Some(9), Some(2)));
    assert_eq!((stat["snapshots"][0]["items"].as_u64(), stat["live"].as_bool()), (Some(2), Some(true)));
    let has_files = ["log", "snapshots", "history"].map(|kind| stat["diskBytes"][kind].as_u64().map(|bytes| bytes > 0));
    assert_eq!(has_files, [Some(true), Some(true), Some(false)], "{stat}");
    let words = text(&ringwal(&["stat"], log.path()));
    assert!(words.contains("raftIndex") && words.contains("1 to 9"), "{words}");
}

#[test]
fn garbage_causes_errors_and_no_panic() {
    let root = tempfile::tempdir().unwrap();
    let mut garbage = vec![0u8; 20_000];
    let mut state = 1u32;
    for byte in &mut garbage {
        state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        *byte = (state >> 24) as u8;
    }
    std::fs::create_dir(root.path().join("wal")).unwrap();
    for (name, bytes) in [
        ("empty", &[][..]),
        ("short.wal", &garbage[..100]),
        ("garbage", &garbage[..]),
        ("garbage.snap", &garbage[..]),
        ("empty.snap", &[][..]),
        ("wal/0000000000000001-0000000000000001.wal", &garbage[..]),
    ] {
        std::fs::write(root.path().join(name), bytes).unwrap();
        for command in ["dump", "verify", "stat"] {
            let output = ringwal(&[command], &root.path().join(name));
            assert_eq!(output.status.code(), Some(1), "{command} {name}: {}", text(&output));
            assert!(!text(&output).contains("panicked"), "{command} {name}");
        }
    }
    for command in ["log", "blame", "show", "ls", "top", "plot"] {
        let output = ringwal(&[command], root.path());
        assert!(!output.status.success() && !text(&output).contains("panicked"), "{command}: {}", text(&output));
    }
    for command in ["dump", "verify", "stat"] {
        assert_eq!(ringwal(&[command], root.path()).status.code(), Some(1), "{command}");
        let missing = ringwal(&[command], &root.path().join("missing"));
        assert_eq!(missing.status.code(), Some(2));
        assert!(text(&missing).contains("missing"));
    }
}

/// Changes bytes at many places of a segment. The exit code must always be 0 or 1.
#[test]
fn no_damaged_byte_causes_a_panic() {
    let log = log_with_every_record();
    let segment = std::fs::read(log.segment()).unwrap();
    let end = segment.iter().rposition(|byte| *byte != 0).unwrap() + 1;
    let root = tempfile::tempdir().unwrap();
    let path = root.path().join("0000000000000001-0000000000000001.wal");
    for at in (0..200).chain(4096..end).step_by(97) {
        let mut damaged = segment.clone();
        damaged[at] ^= 0xff;
        std::fs::write(&path, damaged).unwrap();
        for command in ["dump", "verify"] {
            let code = ringwal(&[command], &path).status.code();
            assert!(matches!(code, Some(0 | 1)), "{command} byte {at}: {code:?}");
        }
    }
}

#[test]
fn closed_output_is_no_error() {
    let mut log = empty_log();
    for index in 1..=300 {
        log.append(&[entry(index, EntryKind::Normal, proposal(Replicated::Keys(write(b"/k", &[b'v'; 300]))))]);
    }
    log.sync();
    let mut child = Command::new(env!("CARGO_BIN_EXE_ringwal"))
        .arg("dump")
        .arg(log.path())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut first = String::new();
    BufReader::with_capacity(64, child.stdout.take().unwrap()).read_line(&mut first).unwrap();
    assert!(first.starts_with("entry"), "{first}");
    let mut complaints = String::new();
    child.stderr.take().unwrap().read_to_string(&mut complaints).unwrap();
    assert!(child.wait().unwrap().success());
    assert_eq!(complaints, "");
}

#[test]
fn manual_page_has_every_command() {
    let output = Command::new(env!("CARGO_BIN_EXE_ringwal")).arg("man").output().unwrap();
    let page = text(&output).replace("\\-", "-");
    assert!(output.status.success() && page.starts_with(".ie"), "{page}");
    for part in [".SH \"dump PATH\"", ".SH \"verify PATH\"", ".SH \"stat PATH\"", "--from", "--json", "Data directory"]
    {
        assert!(page.contains(part), "{part} is missing: {page}");
    }
}

#[test]
fn a_separate_log_directory_is_found_with_its_snapshots() {
    let log = log_with_every_record();
    let wal = tempfile::tempdir().unwrap();
    let separate = wal.path().join("log");
    std::fs::rename(log.path().join("member/wal"), &separate).unwrap();
    let separate = separate.to_str().expect("UTF-8");
    let stat = &json_lines(&ringwal(&["stat", "--json", "--wal-dir", separate], log.path()))[0];
    assert_eq!(stat["snapshots"].as_array().map(Vec::len), Some(1), "{stat}");
    let verified = ringwal(&["verify", "--wal-dir", separate], log.path());
    assert!(text(&verified).contains("raft index 9"), "{verified:?}");
}
