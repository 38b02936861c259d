//! The change index that a server writes gives the same changes as a replay of its log, whatever parts of it are missing.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ringd::core::history::replay::{LogHistory, PointInTime};
use ringd::history::change::{changes, entry_context};
use ringd::history::index::{ChangeIndex, IndexReader, KeyFilter, Span};
use ringd::history::select::KeySelection;
use ringd_storage::change_index::{BlockReader, IndexFiles};
use ringd_storage::dir::datadir::ReadOnlyDirs;
use ringd_storage::ids::{RaftIndex, SegmentSeq};
use ringd_storage::io::fs::FsMedium;
use ringd_storage::log::format::segment_name;
use ringd_storage::mix::splitmix;
use ringd_testkit::v3::delete_request;
use ringd_testkit::{Client, Instance, flip_bit, tail_segment, wait_until};
use serde_json::{Value, json};

use super::common::{all_text, history, ringctl};

const KEYS: [&str; 8] = ["/a", "/a/b", "/a/b/c", "/a/b/d", "/a/e", "/ab", "/f/g", "/f"];
const ALL_ENTRIES: RaftIndex = RaftIndex::new(u64::MAX);

/// Each snapshot ends a block.
pub fn instance() -> Instance {
    Instance::with_flags(&["--snapshot-count", "40", "--max-snapshots", "0"])
}

pub fn directory(instance: &Instance) -> PathBuf {
    instance.data_dir.join("member/index")
}

fn files(instance: &Instance) -> Vec<PathBuf> {
    fs::read_dir(directory(instance)).into_iter().flatten().flatten().map(|file| file.path()).collect()
}

fn is_in_files(instance: &Instance, key: &str) -> bool {
    files(instance).iter().flat_map(fs::read).any(|bytes| memchr::memmem::find(&bytes, key.as_bytes()).is_some())
}

/// Writes a new key until it is in the files of the index, and with it all earlier changes.
pub fn write_until_stored(instance: &Instance, key: &str) {
    let mut client = instance.connect();
    wait_until("the index has the key", || {
        (0..10).for_each(|_| drop(client.request("PUT", &format!("/v2/keys{key}"), "value=1")));
        is_in_files(instance, key)
    });
}

/// Sends seeded writes of all kinds. Many of them fail, which is intended.
struct RandomWriter {
    client: Client,
    count: u64,
}

impl RandomWriter {
    fn below(&mut self, end: usize) -> usize {
        self.count += 1;
        splitmix(60, self.count) as usize % end
    }

    fn key(&mut self) -> &'static str {
        KEYS[self.below(KEYS.len())]
    }

    /// An empty value, a short one, or one that snapshots store outside of their blocks.
    fn value(&mut self) -> String {
        self.count.to_string().repeat([0, 1, 1, 200][self.below(4)])
    }

    fn call(&mut self, path: &str, request: &Value) -> Value {
        self.client.post_json(&format!("/v3/{path}"), &request.to_string()).expect("a response").json()
    }

    fn put(&mut self, key: &str) -> Value {
        let (key, value) = (STANDARD.encode(key), STANDARD.encode(self.value()));
        match self.below(6) {
            0 => json!({"key": key, "ignore_value": true}),
            1 => json!({"key": key, "value": value, "lease": 7}),
            _ => json!({"key": key, "value": value}),
        }
    }

    /// Both branches put the first key, with different values. A nested transaction writes the others.
    fn txn(&mut self, keys: &[&str]) -> Value {
        let [success, failure] = [(); 2].map(|()| {
            let nested = (keys.len() > 1).then(|| json!({"request_txn": self.txn(&keys[1..])}));
            nested.into_iter().chain([json!({"request_put": self.put(keys[0])})]).collect::<Value>()
        });
        let compare = json!({"key": STANDARD.encode(self.key()), "target": "VERSION", "result": "LESS", "version": 2});
        json!({"compare": [compare], "success": success, "failure": failure})
    }

    fn write_v3(&mut self) {
        let key = self.key();
        let (path, request) = match self.below(12) {
            0 => ("kv/deleterange", json!({"key": STANDARD.encode(key), "range_end": STANDARD.encode("/b")})),
            1 => ("lease/revoke", json!({"ID": 7})),
            2 | 3 => ("lease/grant", json!({"ID": 7, "TTL": 1000})),
            4..=6 => ("kv/txn", self.txn(&KEYS[1..4])),
            7 => (
                "kv/compaction",
                json!({"revision": self.call("kv/range", &json!({"key": "AA=="}))["header"]["revision"]}),
            ),
            _ => ("kv/put", self.put(key)),
        };
        self.call(path, &request);
    }

    fn write_v2(&mut self) {
        let (key, value) = (self.key(), self.value());
        let (method, query) = match self.below(12) {
            0..=2 => ("DELETE", "recursive=true".to_owned()),
            3 => ("PUT", "dir=true&ttl=1000".to_owned()),
            4 | 5 => ("PUT", "refresh=true&ttl=900&prevExist=true".to_owned()),
            6 => ("POST", format!("value={value}")),
            7 => ("PUT", format!("value={value}&prevExist=true")),
            _ => ("PUT", format!("value={value}")),
        };
        self.client.request(method, &format!("/v2/keys{key}?{query}"), "");
    }

    fn write(&mut self, rounds: usize) {
        for _ in 0..rounds {
            self.write_v2();
            self.write_v3();
        }
    }
}

/// The files of a stopped member.
pub struct StoppedMember(pub ReadOnlyDirs);

impl StoppedMember {
    pub fn of(instance: &Instance) -> Self {
        Self(ReadOnlyDirs::find(&instance.data_dir).expect("a data directory"))
    }

    pub fn snap(&self) -> FsMedium {
        self.0.snap.clone().expect("snapshots")
    }

    fn replay(&self) -> LogHistory<FsMedium> {
        LogHistory::open(&self.0.wal, self.snap(), None).expect("a history")
    }

    fn index(&self) -> ChangeIndex {
        ChangeIndex::new(self.replay().identity(), self.0.wal.clone(), self.snap(), ALL_ENTRIES)
    }

    pub fn reader(&self) -> IndexReader {
        self.index().reader(&self.0)
    }

    /// The selected changes with their entries.
    fn replayed(&self, filter: KeyFilter<'_>) -> Vec<(RaftIndex, Value)> {
        let (mut log, mut found) = (self.replay(), Vec::new());
        let mut selection = KeySelection::one(filter.key, filter.is_prefix);
        while let Some(mut step) = log.next(None).expect("an entry") {
            step.is_committed = true;
            for change in changes(&step).into_iter().flat_map(|change| selection.filter(change)) {
                if change.refused.is_none() && (change.removes || !filter.only_removals) {
                    let object = change.object(&entry_context(&step), &log.replay().machine.members);
                    found.push((step.index(), object.into()));
                }
            }
        }
        found
    }

    /// Compares the index with the replay. Returns the actions that it has, and whether it has gaps.
    fn compare(&self, replays: &[(KeyFilter<'_>, Vec<(RaftIndex, Value)>)]) -> (BTreeSet<String>, bool) {
        let (mut reader, mut actions, mut has_gaps) = (self.reader(), BTreeSet::new(), false);
        for &(filter, ref replayed) in replays {
            let (key, mut done) = (filter.key.escape_ascii(), RaftIndex::ZERO);
            while done < ALL_ENTRIES {
                match reader.span(done.next(), filter) {
                    Span::Missing { last, .. } => (done, has_gaps) = (last, has_gaps || last < ALL_ENTRIES),
                    Span::Indexed { start, end, changes } => {
                        assert_eq!(start.after, done);
                        let mut expected =
                            replayed.iter().filter(|(entry, _)| (done.next()..=end.after).contains(entry));
                        for change in changes {
                            let loaded = reader.load(&change).unwrap_or_else(|| panic!("no values for {change:?}"));
                            let object = loaded.change().object(&loaded.context(), loaded.members());
                            assert_eq!(Some(&(change.state.after, object.into())), expected.next(), "{key}");
                            actions.insert(format!("{:?} {}", change.api, loaded.change().action));
                        }
                        assert_eq!(expected.next(), None, "{key}");
                        done = end.after;
                    }
                }
            }
        }
        (actions, has_gaps)
    }

    /// Compares the entries at which the index and the replay find moments. Returns how many the index has found.
    fn compare_moments(&self) -> usize {
        let mut times = Vec::new();
        let (mut log, mut points) = (self.replay(), [const { Vec::new() }; 3]);
        while let Some(step) = log.next(None).expect("an entry") {
            times.extend(step.asked_at());
            points[0].push(PointInTime::Index(log.replay().machine.store.index()));
            points[1].push(PointInTime::Revision(log.replay().machine.mvcc.revision()));
        }

        // Clocks can go back, and then a time has no certain place.
        if times.is_sorted() {
            points[2].extend(times.into_iter().map(PointInTime::Time));
        }

        let (mut reader, mut count) = (self.reader(), 0);
        for points in points {
            let mut log = self.replay();
            for point in points {
                while log.next(Some(point)).expect("an entry").is_some() {}
                if let Some(found) = reader.locate(point) {
                    assert_eq!(found, log.replay().machine.applied, "{point:?}");
                    count += 1;
                }
            }
        }
        count
    }
}

#[test]
fn the_index_has_the_changes_of_a_replay() {
    let instance = instance();
    let server = instance.start();
    let mut writer = RandomWriter { client: instance.connect(), count: 0 };
    // A slow machine may let the lease expire before it has a key.
    let leased = STANDARD.encode("/leased");
    wait_until("a key has a short lease", || {
        writer.call("lease/grant", &json!({"ID": 1, "TTL": 1}));
        writer.call("kv/put", &json!({"key": leased, "value": leased, "lease": 1}))["header"].is_object()
    });
    instance.request("PUT", "/v2/keys/t/u", "value=1");
    instance.request("PUT", "/v2/keys/t", "dir=true&prevExist=true&ttl=1");
    wait_until("the lease has expired", || writer.call("kv/range", &json!({"key": leased}))["kvs"].is_null());
    wait_until("the directory has expired", || instance.request("GET", "/v2/keys/t", "").status == 404);

    for round in 0..6 {
        writer.write(40);
        write_until_stored(&instance, &format!("/round-{round}"));
    }
    server.kill();

    let member = StoppedMember::of(&instance);
    let keys = KEYS.into_iter().chain(["/t/u"]).map(|key| (key, false, false));
    let prefixes = [("", true, false), ("", true, true), ("/a", true, false), ("/a/b/", true, true)];
    let filters = keys.chain(prefixes).map(|(key, is_prefix, only_removals)| KeyFilter {
        key: key.as_bytes(),
        is_prefix,
        v2: true,
        v3: true,
        only_removals,
    });
    let replays: Vec<_> = filters.map(|filter| (filter, member.replayed(filter))).collect();

    let (actions, has_gaps) = member.compare(&replays);
    let v2 = ["create", "delete", "expire", "refresh", "set", "update"].map(|action| format!("V2 {action}"));
    let v3 = ["delete", "expire", "put"].map(|action| format!("V3 {action}"));
    assert_eq!((actions, has_gaps), (v2.into_iter().chain(v3).collect(), false));
    assert!(member.compare_moments() > 800);

    // Without every other block, previous values and the contents of directories come from the snapshots.
    let open = |last| IndexFiles::open(&directory(&instance), member.replay().identity(), last).expect("the index");
    let mut reader = BlockReader::new(directory(&instance));
    let blocks: Vec<_> = open(ALL_ENTRIES).blocks().iter().map(|block| reader.notes(block).expect("a block")).collect();
    let snapshots = ringd_storage::snapshot::list(&member.snap()).expect("a list");
    let after_snapshots = blocks.iter().filter(|block| snapshots.iter().any(|(at, _)| at.index == block.start.raft));
    for first in 0..2 {
        let mut thinned = open(RaftIndex::ZERO);
        after_snapshots.clone().skip(first).step_by(2).for_each(|block| thinned.append(block, 0).expect("a write"));
        assert!(member.compare(&replays).1);
        assert!(member.compare_moments() > 0);
    }
}

#[test]
fn searches_survive_restarts_and_a_damaged_or_deleted_index() {
    let instance = instance();
    let mut server = instance.start();
    RandomWriter { client: instance.connect(), count: 0 }.write(60);
    let search = || history(&instance, "/history?key=/a&prefix=true&limit=1000").0;
    let expected = search();
    assert!(expected.len() > 20);

    for is_damaged in [false, true] {
        write_until_stored(&instance, &format!("/before-{is_damaged}"));
        server.kill();
        assert!(is_in_files(&instance, "/before-false"), "a restart keeps the index");
        for file in files(&instance).iter().filter(|_| is_damaged) {
            flip_bit(file, file.metadata().expect("a file").len() / 4);
        }
        server = instance.start();
        assert_eq!(search(), expected);
    }

    fs::rename(directory(&instance), instance.data_dir.join("moved")).expect("the index exists");
    assert_eq!(search(), expected);
    write_until_stored(&instance, "/afterwards");
    assert_eq!(search(), expected);
}

#[test]
fn an_erasure_removes_keys_from_the_index() {
    let instance = instance();
    let _server = instance.start();
    write_until_stored(&instance, "/top-secret");
    instance.request("DELETE", "/v2/keys/top-secret", "");

    let output = ringctl("3", &["--endpoints", &instance.client_url(), "erase-history", "--before", "now", "--yes"]);
    assert!(output.status.success(), "{}", all_text(&output));
    assert!(!is_in_files(&instance, "/top-secret"));

    // The note about the deletion may have been in memory.
    write_until_stored(&instance, "/later");
    assert!(!is_in_files(&instance, "/top-secret"));
}

#[test]
fn the_index_ends_with_the_log() {
    let instance = instance();
    let server = instance.start();
    write_until_stored(&instance, "/key");
    server.kill();

    let member = StoppedMember::of(&instance);
    let index = member.index();
    index.write().expect("a write");
    assert!(is_in_files(&instance, "/key"));

    let segment = tail_segment(&instance.data_dir);
    let later = segment_name(SegmentSeq::new(2), RaftIndex::new(1 << 40));
    fs::rename(&segment, segment.with_file_name(later)).expect("a new name");
    index.write().expect("a write");
    assert_eq!(files(&instance), [] as [PathBuf; 0]);
}

#[test]
fn a_replay_notes_the_entries_that_the_member_has_left_out() {
    let instance = instance();
    let server = instance.start();
    let v3 = instance.grpc();
    v3.put_all(&(0..2000).map(|number| format!("/many/{number}")).collect::<Vec<_>>(), "1");
    v3.call(&delete_request("/many/", "/many0")).expect("a deletion");
    write_until_stored(&instance, "/between");

    // Together, these keys exceed the limit for the notes of an entry.
    for number in 0..10 {
        v3.put(&format!("/long/{number}{}", "x".repeat(500_000)), "1");
    }
    v3.call(&delete_request("/long/", "/long0")).expect("a deletion");
    write_until_stored(&instance, "/last");

    // Each key is in the files once for its put, and once for its deletion.
    let count = |bytes: Vec<u8>| memchr::memmem::find_iter(&bytes, "/long/9x").count();
    wait_until("the gap is filled", || files(&instance).iter().flat_map(fs::read).map(count).sum::<usize>() == 2);
    write_until_stored(&instance, "/afterwards");
    server.kill();
    assert_eq!(deletions_and_gaps(&instance), (2010, 0));
}

#[test]
fn a_deleted_index_is_made_again_without_a_search() {
    let instance = instance();
    let server = instance.start();
    let v3 = instance.grpc();
    for number in 0..100 {
        v3.put(&format!("/key/{number}"), "1");
        v3.call(&delete_request(&format!("/key/{number}"), "")).expect("a deletion");
    }
    write_until_stored(&instance, "/before");
    server.kill();
    fs::remove_dir_all(directory(&instance)).expect("the index exists");

    let server = instance.start();
    wait_until("the oldest section is back", || is_in_files(&instance, "/key/0"));
    write_until_stored(&instance, "/afterwards");
    server.kill();
    assert_eq!(deletions_and_gaps(&instance), (100, 0));
}

/// Counts the removals in the index of a stopped member, and the gaps before its last block.
fn deletions_and_gaps(instance: &Instance) -> (usize, usize) {
    let filter = KeyFilter { key: b"", is_prefix: true, v2: true, v3: true, only_removals: true };
    let (mut reader, mut done, mut deletions, mut gaps) = (StoppedMember::of(instance).reader(), RaftIndex::ZERO, 0, 0);
    loop {
        match reader.span(done.next(), filter) {
            Span::Indexed { end, changes, .. } => (done, deletions) = (end.after, deletions + changes.len()),
            Span::Missing { last: ALL_ENTRIES, .. } => return (deletions, gaps),
            Span::Missing { last, .. } => (done, gaps) = (last, gaps + 1),
        }
    }
}
