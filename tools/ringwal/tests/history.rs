//! Tests the commands that read the history of a log, with a log whose entries are known.

mod support;

use std::io::{BufRead, BufReader, Seek};
use std::net::{IpAddr, Ipv4Addr};
use std::process::{Command, Output, Stdio};

use ringd_storage::ids::{LeaseId, MemberId, RaftIndex, Term, UnixNanos};
use ringd_storage::log::format::HardState;
use ringd_storage::log::prepare::prepare_spare;
use ringd_storage::log::record::{Entry, EntryKind};
use ringd_storage::payload::client::{Client, TraceId};
use ringd_storage::payload::codec;
use ringd_storage::payload::command::{Command as Replicated, Proposal};
use ringd_storage::payload::conf_change::encode_add;
use ringd_storage::payload::v3::{Compare, KeyRange, Op, Operand, Put, Relation, Txn, Write};
use ringd_storage::payload::{KeyWrite, MemberRecord, ProposalId, WriteMethod};
use support::{AT, IDENTITY, TestLog, empty_log, json_lines, text, write};

const SECOND: u64 = 1_000_000_000;

/// Writes the log of a member, with one entry per second.
struct HistoryBuilder {
    log: TestLog,
    last: u64,
}

impl HistoryBuilder {
    /// A new cluster with one member.
    fn new() -> Self {
        let mut history = Self { log: empty_log(), last: 0 };
        let record = history.add_member(IDENTITY.member);
        history.propose("", Replicated::Publish(MemberRecord { name: "a", ..record }));
        history
    }

    fn add_member(&mut self, id: MemberId) -> MemberRecord<'static> {
        let record = MemberRecord { id, name: "", peer_urls: vec!["http://p:1"], client_urls: vec![] };
        let mut context = Vec::new();
        codec::encode_into(&record, &mut context);
        self.push(EntryKind::ConfChange, encode_add(id.get(), &context), Vec::new());
        record
    }

    fn push(&mut self, kind: EntryKind, data: Vec<u8>, context: Vec<u8>) {
        self.last += 1;
        let entry = Entry { term: Term::new(1), index: RaftIndex::new(self.last), kind, data, context };
        self.log.append(&[entry]);
        self.log.sync();
    }

    fn now(&self) -> UnixNanos {
        UnixNanos::new(AT.get() + (self.last + 1) * SECOND)
    }

    fn propose(&mut self, user: &str, command: Replicated<'_>) {
        let id = ProposalId { origin: IDENTITY.member, seq: self.last };
        let (mut data, mut context) = (Vec::new(), Vec::new());
        Proposal { id, at: self.now(), command }.encode_into(&mut data);
        if !user.is_empty() {
            let address = Some(IpAddr::V4(Ipv4Addr::new(10, 0, 0, 7)));
            let trace = TraceId::new([0xb0; 16]).filter(|_| user == "bo");
            Client { user, address, program: "curl/8.5", trace }.encode_into(&mut context);
        }
        self.push(EntryKind::Normal, data, context);
    }

    fn write_key(&mut self, user: &str, write: KeyWrite<'_>) {
        self.propose(user, Replicated::Keys(write));
    }

    fn finish(mut self) -> TestLog {
        let state = HardState { term: Term::new(1), vote: MemberId::new(0), commit: RaftIndex::new(self.last) };
        let mut frame = self.log.wal.begin();
        frame.push_hard_state(&state);
        frame.finish().unwrap();
        self.log.sync();
        self.log
    }
}

/// A history of both key spaces with writes, refused requests, deletions and expired keys.
fn example_history() -> TestLog {
    let mut history = HistoryBuilder::new();
    history.write_key("al", write(b"/svc/web/1", b"10.0.0.1:80"));
    let ends = Some(history.now().plus_seconds(2));
    history.write_key("al", KeyWrite { expires_at: ends, ..write(b"/svc/web/2", b"10.0.0.2:80") });
    history.write_key("bo", KeyWrite { prev_value: Some(b"other"), ..write(b"/svc/web/1", b"new") });
    history.write_key(
        "al",
        KeyWrite { prev_exist: Some(true), refresh: true, expires_at: ends, ..write(b"/svc/web/2", b"") },
    );
    history.propose("", Replicated::Expire { limit: 100 });
    history.write_key("bo", KeyWrite { recursive: true, ..KeyWrite::new(WriteMethod::Delete, b"/svc") });
    let put = |value| Write::Put(Put::new(b"/svc/web/1", value));
    history.propose("", Replicated::V3(put(b"three")));
    let compares = vec![Compare {
        range: KeyRange::one(b"/svc/web/1"),
        relation: Relation::Equal,
        operand: Operand::Value(b"four"),
    }];
    let txn = Txn { compares, success: vec![Op::Put(Put::new(b"k", b"\xff"))], failure: vec![] };
    history.propose("", Replicated::V3(Write::Txn(txn)));
    history.propose("", Replicated::V3(Write::LeaseGrant { id: LeaseId::new(10), ttl: 60 }));
    history.propose("", Replicated::V3(Write::Put(Put { lease: LeaseId::new(10), ..Put::new(b"k", b"\xff") })));
    history.propose("", Replicated::V3(Write::LeaseRevoke { id: LeaseId::new(10) }));
    history.finish()
}

fn run(log: &TestLog, command: &str, args: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_ringwal")).arg(command).arg(log.path()).args(args).output().unwrap()
}

#[test]
fn log_shows_changes_of_a_key_and_their_authors() {
    let log = example_history();
    let output = run(&log, "log", &["/svc/web/1", "--api", "2", "--refused"]);
    let expected = "\
-- 2023-11-14 --
       3  22:13:23.000  set       10.0.0.1:80  al@10.0.0.7 (curl/8.5) via a
       -  22:13:25.000  compareAndSwap  new  refused: 101 compare failed [other != 10.0.0.1:80]  bo@10.0.0.7 (curl/8.5) via a  trace b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0
       7  22:13:28.000  delete    10.0.0.1:80 → gone  with /svc/  bo@10.0.0.7 (curl/8.5) via a  trace b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0
note: the log begins with the cluster, 2023-11-14 22:13:22
";
    assert_eq!(text(&output), expected);
    assert!(output.status.success());
}

#[test]
fn json_has_both_key_spaces_and_every_field() {
    let log = example_history();
    let lines = json_lines(&run(&log, "log", &["--json", "--refused"]));
    let short = |line: &serde_json::Value| {
        let number = line["index"].as_u64().or(line["revision"].as_u64());
        (number, line["action"].as_str().unwrap().to_owned(), line["key"].as_str().unwrap_or_default().to_owned())
    };
    let found: Vec<_> = lines.iter().map(short).collect();
    let expected = [
        (None, "members", ""),
        (Some(3), "set", "/svc/web/1"),
        (Some(4), "set", "/svc/web/2"),
        (None, "compareAndSwap", "/svc/web/1"),
        (Some(5), "refresh", "/svc/web/2"),
        (Some(6), "expire", "/svc/web/2"),
        (Some(7), "delete", "/svc"),
        (Some(2), "put", "/svc/web/1"),
        (None, "txn", "/svc/web/1"),
        (None, "txn", "k"),
        (Some(3), "put", "k"),
        (Some(4), "delete", "k"),
    ];
    assert_eq!(found, expected.map(|(number, action, key)| (number, action.to_owned(), key.to_owned())));
    let (set, rejected, expired, put) = (&lines[2], &lines[3], &lines[5], &lines[10]);
    assert_eq!((set["ttl"].as_u64(), set["value"].as_str()), (Some(2), Some("10.0.0.2:80")));
    for (name, value) in [("user", "al"), ("client", "10.0.0.7"), ("program", "curl/8.5"), ("member", "a")] {
        assert_eq!(set[name], value);
    }
    assert_eq!((set["raft"].as_u64(), set["term"].as_u64()), (Some(4), Some(1)));
    assert_eq!(rejected["refused"]["code"], 101);
    assert_eq!((expired["prevValue"].as_str(), expired["user"].as_str()), (Some("10.0.0.2:80"), None));
    assert_eq!((put["valueBase64"].as_str(), put["lease"].as_str()), (Some("/w=="), Some("000000000000000a")));
}

#[test]
fn rejected_requests_without_a_key_are_shown() {
    let mut history = HistoryBuilder::new();
    history.propose("", Replicated::V3(Write::Compact { revision: 99 }));
    history.propose("", Replicated::V3(Write::LeaseRevoke { id: LeaseId::new(10) }));
    let log = history.finish();
    let rejected = |line: &serde_json::Value| {
        let cause = line["refused"]["cause"].as_str()?;
        Some((line["action"].as_str()?.to_owned(), cause.to_owned()))
    };
    let lines = json_lines(&run(&log, "log", &["--json", "--refused"]));
    let expected = [("v3-compact", "future revision"), ("lease-revoke", "lease not found")];
    let expected = expected.map(|(action, cause)| (action.to_owned(), cause.to_owned()));
    assert_eq!(lines.iter().filter_map(rejected).collect::<Vec<_>>(), expected);
    assert!(json_lines(&run(&log, "log", &["--json"])).iter().all(|line| line["refused"].is_null()));
}

/// At a terminal, a pager would hide notes that are printed earlier.
#[test]
fn notes_are_printed_after_the_output() {
    let log = example_history();
    for (command, args) in [("diff", &["3", "4"][..]), ("blame", &["--json"]), ("log", &["--json"])] {
        let mut file = tempfile::tempfile().unwrap();
        let mut ringwal = Command::new(env!("CARGO_BIN_EXE_ringwal"));
        ringwal.arg(command).arg(log.path()).args(args);
        ringwal.stdout(file.try_clone().unwrap()).stderr(file.try_clone().unwrap());
        assert!(ringwal.status().unwrap().success());
        file.rewind().unwrap();
        let shown = std::io::read_to_string(file).unwrap();
        let lines: Vec<&str> = shown.lines().collect();
        assert!(lines.len() > 1 && lines[lines.len() - 1].starts_with("note: the log begins"), "{command}: {shown}");
    }
}

#[test]
fn uncommitted_entries_are_marked_and_replaced_ones_are_hidden() {
    let mut history = HistoryBuilder::new();
    // From now on, entries are only committed when the second member has them, which never happens.
    history.add_member(MemberId::new(7));
    history.write_key("al", write(b"/a", b"1"));
    history.write_key("al", write(b"/b", b"of a leader that nobody heard"));
    history.last -= 1;
    history.write_key("bo", write(b"/b", b"2"));
    history.last -= 1;
    let log = history.finish();
    let lines = json_lines(&run(&log, "log", &["--json", "--api", "2"]));
    let shown_changes: Vec<_> =
        lines.iter().map(|line| (line["value"].as_str().unwrap(), line["committed"].as_bool())).collect();
    assert_eq!(shown_changes, [("1", None), ("2", Some(false))]);
    let shown = text(&run(&log, "log", &["/b"]));
    assert!(shown.contains("not known to be committed") && !shown.contains("nobody heard"), "{shown}");
}

#[test]
fn log_is_filtered_by_moment_action_number_and_key() {
    let log = example_history();
    let numbers = |args: &[&str]| {
        let lines = json_lines(&run(&log, "log", &[&["--json", "--api", "2"], args].concat()));
        lines.iter().map(|line| line["index"].as_u64().unwrap()).collect::<Vec<_>>()
    };
    assert_eq!(numbers(&[]), [3, 4, 5, 6, 7]);
    assert_eq!(numbers(&["--since", "4", "--until", "6"]), [4, 5, 6]);
    assert_eq!(numbers(&["--since", "raft:6", "--until", "raft:7"]), [5, 6]);
    assert_eq!(numbers(&["--since", "2023-11-14T22:13:24", "--until", "2023-11-14T22:13:26"]), [4, 5]);
    assert_eq!(numbers(&["--action", "expire,delete"]), [6, 7]);
    assert_eq!(numbers(&["-n", "2"]), [6, 7]);
    assert_eq!(numbers(&["-r", "-n", "3"]), [7, 6, 5]);
    assert_eq!(numbers(&["/svc/web/"]), [3, 4, 5, 6, 7]);
    assert_eq!(numbers(&["/svc/web/2"]), [4, 5, 6]);
    assert_eq!(numbers(&["/never"]), [0; 0]);
}

#[test]
fn show_ls_and_diff_read_past_states() {
    let log = example_history();
    let said = |command: &str, args: &[&str]| {
        let output = run(&log, command, args);
        (output.status.code(), String::from_utf8(output.stdout).unwrap(), String::from_utf8(output.stderr).unwrap())
    };
    let is = |text: &str| (Some(0), text.to_owned(), String::new());
    assert_eq!(said("show", &["/svc/web/1", "--at", "5"]), is("10.0.0.1:80\n"));
    assert_eq!(said("show", &["/svc/web/1"]), is("three\n"), "the v2 key is gone");
    let (code, _, why) = said("show", &["/svc/web/2", "--at", "6"]);
    assert!(code == Some(2) && why.contains("there was no key /svc/web/2") && why.contains("the log begins"), "{why}");
    let (code, _, why) = said("show", &["/x", "--at", "99"]);
    assert!(code == Some(2) && why.contains("later than the log, which ends at index 7, rev:4"), "{why}");
    // Commands that print one line per key write the note to standard error.
    let is = |text: &str| (Some(0), text.to_owned(), "note: the log begins with the cluster\n".to_owned());
    assert_eq!(said("ls", &["--recursive", "--at", "5"]), is("/svc/\n/svc/web/\n/svc/web/1\n/svc/web/2\n"));
    assert_eq!(said("ls", &["/svc", "--at", "5"]), is("/svc/web/\n"));
    assert_eq!(said("ls", &["--at", "rev:3"]), is("/svc/web/1\nk\n"));
    assert_eq!(said("diff", &["3", "4"]), is("+ /svc/web/2\n"));
    let changed = "- /svc/\n- /svc/web/\n- /svc/web/1  \"10.0.0.1:80\"\n+ /svc/web/1  \"three\"\n";
    assert_eq!(said("diff", &["-p", "3", "rev:2"]), is(changed), "each API has keys of its own");
    assert_eq!(said("diff", &["-p", "rev:2", "rev:4", "--api", "3"]), is(""));
}

#[test]
fn similar_keys_are_suggested_for_a_key_that_never_existed() {
    let log = example_history();
    let said = |args: &[&str]| {
        let output = run(&log, args[0], &args[1..]);
        assert!(output.status.success(), "{args:?}: {output:?}");
        (String::from_utf8(output.stdout).unwrap(), String::from_utf8(output.stderr).unwrap())
    };
    let similar = |key: &str, names: &str| format!("note: the log has no key {key}; similar keys: {names}\n");
    let end = "note: the log begins with the cluster, 2023-11-14 22:13:22\n";
    for (key, names) in [
        ("/svc/wbe/1", "/svc/web/1"),
        ("svc/web/1", "/svc/web/1"),
        ("/SVC/web/2", "/svc/web/2"),
        ("/svc/web/3", "/svc/web/1  /svc/web/2"),
        ("/svc/we", "/svc/web/"),
        ("/k", "k"),
    ] {
        assert_eq!(said(&["log", key]), (end.to_owned(), similar(key, names)));
    }
    let (shown, note) = said(&["log", "/a b\u{1b}", "k", "--api", "3"]);
    assert!(shown.lines().count() > 3, "the other key has changes: {shown}");
    assert_eq!(note, "note: the log has no key /a\\x20b\\x1b\n");
    assert_eq!(
        said(&["log", "k", "--api", "2"]).1,
        "note: k is a key of API 3, but nothing about it matches the arguments\n"
    );
    assert_eq!(said(&["log", "/svc/web/1", "--since", "7"]).1, "", "it has changes before that");

    let wrong = similar("/svx", "/svc/");
    for args in [&["ls", "/svx"][..], &["blame", "/svx"], &["diff", "3", "4", "/svx"]] {
        let (shown, notes) = said(args);
        assert!(notes.contains(&wrong) && !shown.contains("svc"), "{args:?}: {notes}");
    }
    let output = run(&log, "show", &["/Svc/web/1"]);
    let why = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.code() == Some(2) && why.contains("similar keys: /svc/web/1"), "{why}");
}

#[test]
fn ls_blame_and_diff_accept_a_single_v2_key() {
    let log = example_history();
    let said = |command: &str, args: &[&str]| String::from_utf8(run(&log, command, args).stdout).unwrap();
    assert_eq!(said("ls", &["/svc/web/1", "--at", "5"]), "/svc/web/1\n");
    assert!(said("blame", &["/svc/web/1", "--at", "5"]).contains("al@10.0.0.7"));
    assert_eq!(said("diff", &["2", "3", "/svc/web/1"]), "+ /svc/web/1\n");
}

#[test]
fn blame_top_and_plot_agree_with_the_log() {
    let log = example_history();
    let blamed = text(&run(&log, "blame", &["/svc/", "--at", "5"]));
    let lines: Vec<&str> = blamed.lines().collect();
    assert!(lines[0].starts_with("       3  2023-11-14 22:13:23  al@10.0.0.7 (curl/8.5) via a"), "{blamed}");
    assert!(lines[0].ends_with("/svc/web/1") && lines[1].ends_with("/svc/web/2") && lines.len() == 3, "{blamed}");
    let top = json_lines(&run(&log, "top", &["--json", "--by", "client"]));
    let of = |name: &str| top.iter().find(|line| line["name"] == name).map(|line| (&line["writes"], &line["refused"]));
    assert_eq!(of("al@10.0.0.7 (curl/8.5)"), Some((&3.into(), &0.into())));
    assert_eq!(of("bo@10.0.0.7 (curl/8.5)"), Some((&1.into(), &1.into())));
    let plot = json_lines(&run(&log, "plot", &["--json"]));
    let sum = |name: &str| plot.iter().map(|bar| bar[name].as_u64().unwrap()).sum::<u64>();
    assert_eq!((sum("writes"), sum("refused"), sum("leaderChanges")), (8, 3, 0));
    let picture = log.path().join("plot.svg");
    assert!(run(&log, "plot", &["--svg", picture.to_str().unwrap()]).status.success());
    assert!(std::fs::read_to_string(picture).unwrap().starts_with("<svg"));
}

#[test]
fn log_follows_a_running_member() {
    let mut history = HistoryBuilder::new();
    history.write_key("al", write(b"/a", b"1"));
    let mut command = Command::new(env!("CARGO_BIN_EXE_ringwal"));
    command.arg("log").arg(history.log.path()).args(["-f", "--json", "--api", "2"]).stdout(Stdio::piped());
    let mut child = command.spawn().unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let mut next = || {
        let line: serde_json::Value = serde_json::from_str(&lines.next().unwrap().unwrap()).unwrap();
        (line["key"].as_str().unwrap().to_owned(), line["value"].as_str().unwrap().len())
    };
    assert_eq!(next(), ("/a".to_owned(), 1));
    // Large enough to continue in the next segment.
    let value = [b'v'; 100_000];
    for key in [b"/b", b"/c", b"/d", b"/e"] {
        if history.log.wal.spares_ready() == 0 {
            let spare = prepare_spare(history.log.data.wal(), 256 << 10, None, &mut || {}).unwrap();
            history.log.wal.add_spare(spare);
        }
        history.write_key("al", write(key, &value));
        assert_eq!(next(), (String::from_utf8(key.to_vec()).unwrap(), value.len()));
    }
    child.kill().unwrap();
    child.wait().unwrap();
}

#[test]
fn log_with_a_number_of_lines_follows_every_change() {
    for order in [&[][..], &["--reverse"]] {
        let mut history = HistoryBuilder::new();
        history.write_key("al", write(b"/a", b"1"));
        history.write_key("al", write(b"/b", b"1"));
        let mut command = Command::new(env!("CARGO_BIN_EXE_ringwal"));
        command.arg("log").arg(history.log.path()).args(["-f", "-n", "1", "--json", "--api", "2"]).args(order);
        let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let mut next = || {
            let line: serde_json::Value = serde_json::from_str(&lines.next().unwrap().unwrap()).unwrap();
            line["key"].as_str().unwrap().to_owned()
        };
        assert_eq!(next(), "/b");
        // Changes that may be uncommitted are shown together after a while.
        history.write_key("al", write(b"/c", b"1"));
        history.write_key("al", write(b"/d", b"1"));
        assert_eq!([next(), next()], ["/c", "/d"]);
        child.kill().unwrap();
        child.wait().unwrap();
    }
}

#[test]
fn log_without_its_snapshot_is_rejected() {
    use ringd_storage::log::format::SnapshotMarker;
    let mut log = empty_log();
    let marker = SnapshotMarker { index: RaftIndex::new(40), term: Term::new(1) };
    let mut frame = log.wal.begin();
    frame.push_snapshot_received(marker);
    frame.finish().unwrap();
    log.sync();
    let output = run(&log, "log", &[]);
    assert!(text(&output).contains("has no snapshot from which its log continues"), "{}", text(&output));
}

#[test]
fn the_entries_behind_damage_are_requests() {
    use std::os::unix::fs::FileExt as _;
    let log = example_history();
    let file = std::fs::OpenOptions::new().write(true).open(log.segment()).unwrap();
    let ascii = String::from_utf8(std::fs::read(log.segment()).unwrap().iter().map(|byte| byte % 128).collect());
    let at = ascii.unwrap().find("/svc/web/2").expect("the key was written") as u64;
    file.write_all_at(b"X", at).unwrap();
    let output = run(&log, "log", &["--json", "--api", "2"]);
    assert_eq!(output.status.code(), Some(1), "{}", text(&output));
    assert!(String::from_utf8_lossy(&output.stderr).contains(".wal is damaged at byte"), "{}", text(&output));

    let lines = json_lines(&output);
    assert!(lines.len() == 4 && lines[0]["index"].is_number() && lines[0]["request"].is_null(), "{lines:?}");
    assert!(lines[1..].iter().all(|line| line["request"] == true && line["index"].is_null()), "{lines:?}");
    assert!(lines[3]["action"] == "delete" && lines[3]["user"] == "bo" && lines[3]["time"].is_string(), "{lines:?}");

    let output = run(&log, "ls", &["--json"]);
    assert_eq!(output.status.code(), Some(1));
    assert_eq!(json_lines(&output), [serde_json::json!({"key": "/svc/web/1", "value": "three", "request": true})]);
    assert!(text(&run(&log, "show", &["k", "--at", "rev:3"])).contains("give raft:N or a time"));
}
