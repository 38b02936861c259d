//! Searches for changes: their filters and fields, their cost, and equal results from the change index and from replays.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::{fs, thread};

use ringd::api::history::{HistoryRequest, parse};
use ringd::core::history::replay::{IsWanted, PointInTime};
use ringd::history::change::LoggedChange;
use ringd::history::search::{ChangeSearch, ChangeView, IndexStop, catch_up, open_before, read_section};
use ringd_storage::dir::datadir::ReadOnlyDirs;
use ringd_storage::ids::{RaftIndex, Revision, UnixNanos};
use ringd_storage::snapshot;
use ringd_testkit::v3::{delete_request, put_request};
use ringd_testkit::{Instance, Server, StopOnDrop, wait_until};
use serde_json::{Map, Value, json};

use super::change_index::{StoppedMember, directory, instance, write_until_stored};
use super::common::{ask, history, ringctl_with, strings};
use super::key_history::Lines;

/// A Kubernetes object in the namespace `shop`.
fn object(kind: &str, manager: &str, data: &str) -> String {
    let managed = json!([{"manager": manager, "operation": "Update", "time": "2026-01-01T00:00:00Z"}]);
    let metadata = json!({"name": "web", "namespace": "shop", "managedFields": managed});
    json!({"apiVersion": "v1", "kind": kind, "data": {"word": data}, "metadata": metadata}).to_string()
}

/// Changes keys below `/k/` in both APIs, also several with one entry. Returns the changes when they are in the index's files.
fn write_changes(instance: &Instance) -> Vec<Value> {
    let (mut v2, v3) = (instance.connect(), instance.grpc());
    for number in 0..40 {
        v3.call(&put_request(&format!("/k/{}", number % 7), &number.to_string())).expect("a put");
        assert!(v2.request("PUT", &format!("/v2/keys/k/d/{}", number % 3), &format!("value={number}")).status < 300);
        if number % 10 == 9 {
            v3.call(&delete_request("/k/", "/k0")).expect("a deletion");
            assert_eq!(v2.request("DELETE", "/v2/keys/k/d?recursive=true", "").status, 200);
        }
    }

    write_until_stored(instance, "/marker");
    let (all, _) = history(instance, "/history?key=/k/&prefix=true");
    assert_eq!(all.len(), 2 * 40 + 4 * 8);
    all
}

fn snapshots(instance: &Instance) -> Vec<RaftIndex> {
    let found = snapshot::list(&StoppedMember::of(instance).snap()).expect("snapshots");
    found.into_iter().map(|(marker, _)| marker.index).collect()
}

/// Restarts a member so that only a replay finds the changes up to the entry `last`.
fn restart_without_index(instance: &Instance, server: Server, last: RaftIndex) -> Server {
    wait_until("a later snapshot", || {
        (0..10).for_each(|_| drop(instance.request("PUT", "/v2/keys/marker", "value=1")));
        snapshots(instance).last() > Some(&last)
    });
    server.kill();
    fs::remove_dir_all(directory(instance)).expect("the index exists");
    instance.start()
}

fn entry_of(change: &Value) -> RaftIndex {
    RaftIndex::new(change["raft"].as_u64().expect("a raft index"))
}

fn all_pages(instance: &Instance, query: &str) -> Vec<Value> {
    let (mut all, mut next) = (Vec::new(), String::new());
    loop {
        let (found, end) = history(instance, &format!("/history?{query}{next}"));
        assert!(end["begin"]["time"].is_string(), "{end}");
        all.extend(found);
        let Some(cursor) = end["next"].as_str() else { return all };
        next = format!("&continue={cursor}");
    }
}

fn search(query: &str) -> ChangeSearch {
    match parse(query.as_bytes(), false, UnixNanos::ZERO) {
        Ok(HistoryRequest::Changes { query, .. }) => ChangeSearch::new(*query),
        other => panic!("{other:?}"),
    }
}

fn always() -> IsWanted {
    Rc::new(|| true)
}

fn parsed(line: impl AsRef<[u8]>) -> Value {
    serde_json::from_slice(line.as_ref()).expect("JSON")
}

#[test]
fn filters_select_deletions_prefixes_and_namespaces() {
    let instance = Instance::new();
    let _server = instance.start();
    let mut follower = Lines::begin(instance.address(), "/history?namespace=shop&deleted=true&follow=true", "");
    assert_eq!(follower.next().expect("a line")["end"], true);

    let keys @ [namespace, lease, other, pod] =
        ["/registry/namespaces/shop", "/registry/leases/shop/a", "/registry/pods/shop2/shop", "/registry/pods/shop/a"];
    let v3 = instance.grpc();
    keys.iter().for_each(|key| drop(v3.call(&put_request(key, "1")).expect("a put")));
    [other, pod].iter().for_each(|key| drop(v3.call(&delete_request(key, "")).expect("a deletion")));

    for (query, expected) in [
        ("key=/&prefix=true&deleted=true", vec![pod, other]),
        ("key=/&prefix=true&exclude=/registry/pods/&exclude=/registry/le", vec![namespace]),
        ("namespace=shop", vec![pod, pod, lease, namespace]),
        ("namespace=shop&key=/registry/leases/&prefix=true", vec![lease]),
        ("namespace=shop&deleted=true", vec![pod]),
    ] {
        let (found, end) = history(&instance, &format!("/history?{query}&limit={}", expected.len()));
        assert_eq!((strings(&found, "key"), &end["next"]), (expected, &Value::Null), "{query}");
    }
    let followed = follower.next().expect("a change");
    assert_eq!((&followed["key"], &followed["action"]), (&json!(pod), &json!("delete")));

    for (query, expected) in [
        ("deleted=yes", "deleted: expected true or false"),
        ("exclude=", "exclude: expected a prefix"),
        (&["exclude=a"; 65].join("&"), "at most 64 prefixes"),
        ("namespace=a/b", "namespace: expected a name"),
        ("namespace=%ff", "namespace: the value is not UTF-8"),
    ] {
        let response = ask(instance.address(), &format!("/history?key=a&{query}"), "");
        assert!(response.status == 400 && response.text().contains(expected), "{query}: {response:?}");
    }

    let max = u64::MAX;
    for (query, count) in [("continue=0.0", 0), (&format!("continue={max}.9"), 2), (&format!("to=raft:{max}"), 2)] {
        assert_eq!(history(&instance, &format!("/history?key={pod}&{query}")).0.len(), count, "{query}");
    }
}

#[test]
fn differences_cover_whole_values_and_hide_secrets() {
    let instance = Instance::new();
    let _server = instance.start();
    let (v3, secret) = (instance.grpc(), "/registry/secrets/shop/web");
    for (manager, word) in [("helm", "b2xk"), ("kubectl-edit", "bmV3")] {
        v3.call(&put_request("/long", &format!("{}{word}\n", "same\n".repeat(100)))).expect("a put");
        v3.call(&put_request(secret, &object("Secret", manager, word))).expect("a put");
    }
    v3.call(&delete_request(secret, "")).expect("a deletion");

    let (found, _) = history(&instance, "/history?key=/long&diff=true");
    assert!(found[0]["format"] == "text" && strings(&found, "diff")[0].ends_with("-b2xk\n+bmV3\n"), "{found:?}");

    let (found, _) = history(&instance, &format!("/history?key={secret}"));
    assert_eq!(strings(&found, "manager"), ["", "kubectl-edit", "helm"]);
    assert_eq!(strings(&found, "object"), ["Secret shop/web"; 3]);
    assert!(found[1]["diff"].is_null() && found[1]["value"].is_string(), "{found:?}");

    let (found, _) = history(&instance, &format!("/history?key={secret}&diff=true"));
    assert!(found[1]["valueBytes"].is_u64() && found[1]["prevValueBytes"].is_u64(), "{found:?}");
    for change in found {
        let text = change.to_string();
        assert!(change["secretsHidden"] == true && !text.contains("b2xk") && !text.contains("bmV3"), "{text}");
    }

    let (found, _) = history(&instance, &format!("/history?key={secret}&diff=true&secrets=true"));
    assert!(found[1]["secretsHidden"].is_null() && strings(&found, "diff")[1].contains("+  word: bmV3"), "{found:?}");
}

#[test]
fn pages_are_equal_with_and_without_the_index() {
    let instance = instance();
    let server = instance.start();
    let all = write_changes(&instance);

    let queries = [
        "key=/k/&prefix=true&diff=true",
        "key=/k/&prefix=true&deleted=true&exclude=/k/3",
        "key=/k/d/1&from=9&to=rev:33",
    ];
    let expected = queries.map(|query| all_pages(&instance, query));
    let check = || {
        for (query, expected) in queries.iter().zip(&expected) {
            assert!(expected.len() > 5, "{query}");
            assert_eq!(all_pages(&instance, &format!("{query}&limit=5")), *expected, "{query}");
        }

        // `from` includes the last entry of a block or a section.
        for from in snapshots(&instance).into_iter().take(2) {
            let found = all_pages(&instance, &format!("key=/k/&prefix=true&from=raft:{from}"));
            assert!(found.iter().eq(all.iter().filter(|change| entry_of(change) >= from)), "{from}");
        }
    };

    check();
    let _server = restart_without_index(&instance, server, entry_of(&all[0]));
    check();
}

/// Counts the changes that are formatted.
struct CountingView(Arc<AtomicUsize>);

impl ChangeView for CountingView {
    fn only_removals(&self) -> bool {
        false
    }

    fn selects(&self, _: &[u8]) -> bool {
        true
    }

    fn describe(&self, _: &LoggedChange<'_>, _: &mut Map<String, Value>) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

#[test]
fn only_returned_changes_are_formatted() {
    let instance = instance();
    let server = instance.start();
    let all = write_changes(&instance);
    server.kill();
    let (member, newest) = (StoppedMember::of(&instance), entry_of(&all[0]));

    for uses_index in [true, false] {
        let (formatted, mut reader) = (Arc::default(), member.reader());
        let mut search = search("key=/k/&prefix=true&limit=3").with_view(CountingView(Arc::clone(&formatted)));
        while !search.is_complete() {
            if uses_index {
                assert_ne!(search.read_index(&member.0, &mut reader, newest, &|| false), IndexStop::NeedsReplay);
            } else {
                read_section(&member.0, newest, &mut [&mut search], &always()).expect("a section");
            }
        }
        assert_eq!(Vec::from_iter(search.take_lines().iter().map(parsed)), all[..3]);
        assert_eq!(formatted.load(Ordering::Relaxed), 3);
    }
}

/// Counts the keys that a search has to look at to find those of the namespace `shop`.
struct NamespaceView(Arc<AtomicUsize>);

impl ChangeView for NamespaceView {
    fn only_removals(&self) -> bool {
        false
    }

    fn selects(&self, key: &[u8]) -> bool {
        self.0.fetch_add(1, Ordering::Relaxed);
        key.starts_with(b"/registry/pods/shop/")
    }

    fn describe(&self, _: &LoggedChange<'_>, _: &mut Map<String, Value>) {}

    fn namespace(&self) -> Option<&str> {
        Some("shop")
    }
}

#[test]
fn a_filter_by_namespace_skips_the_blocks_of_other_namespaces() {
    let instance = Instance::new();
    let server = instance.start();
    let v3 = instance.grpc();
    v3.put("/registry/pods/shop/web", "1");
    v3.put_all(&Vec::from_iter((0..20_000).map(|number| format!("/registry/pods/blog/{number:0100}"))), "1");
    let member = StoppedMember::of(&instance);
    wait_until("the index has the keys", || {
        std::fs::read_dir(directory(&instance))
            .into_iter()
            .flatten()
            .flatten()
            .flat_map(|file| file.metadata())
            .any(|file| file.len() > 2 << 20)
    });
    server.kill();

    let (seen, mut reader) = (Arc::default(), member.reader());
    let mut search = search("key=/registry/&prefix=true").with_view(NamespaceView(Arc::clone(&seen)));
    assert_eq!(search.read_index(&member.0, &mut reader, RaftIndex::new(150), &|| true), IndexStop::Done);
    assert_eq!(search.take_lines().len(), 1);
    assert!(seen.load(Ordering::Relaxed) < 2000, "{seen:?} keys");
}

#[test]
fn searches_share_a_replay() {
    let instance = Instance::new();
    let server = instance.start();
    let v3 = instance.grpc();
    (0..6).for_each(|number| drop(v3.call(&put_request("a", &number.to_string().repeat(100_000))).expect("a put")));
    let (expected, _) = history(&instance, "/history?key=a&limit=4");
    server.kill();

    let mut searches = Vec::from_iter((0..64).map(|_| search("key=a&limit=4")));
    let (dirs, newest) = (StoppedMember::of(&instance).0, entry_of(&expected[0]));
    read_section(&dirs, newest, &mut Vec::from_iter(&mut searches), &always()).expect("a section");
    assert_eq!(Vec::from_iter(searches[0].take_lines().iter().map(parsed)), expected);
    assert!(parsed(searches[0].summary())["next"].is_string());
}

#[test]
fn a_replay_loads_only_the_snapshot_that_it_needs() {
    thread_local!(static READS: Cell<usize> = const { Cell::new(0) });

    let instance = instance();
    let server = instance.start();
    let v3 = instance.grpc();
    wait_until("several snapshots", || {
        (0..20).for_each(|_| drop(v3.call(&put_request("a", "1")).expect("a put")));
        snapshots(&instance).len() >= 4
    });
    server.kill();

    let member = StoppedMember::of(&instance);
    let snap = member.snap().resting(|| READS.set(READS.get() + 1)).expect("a directory");
    let dirs = ReadOnlyDirs { snap: Some(snap), ..member.0 };
    let start = |point| open_before(&dirs, point, &always()).expect("a history").beginnings()[0];
    let mut previous = start(PointInTime::Raft(RaftIndex::new(1)));
    assert_eq!(READS.get(), 0, "the first entry needs no snapshot");

    for snapshot in snapshots(&instance) {
        let state = start(PointInTime::Raft(snapshot.next()));
        assert_eq!(state.after, snapshot);
        assert_eq!(start(PointInTime::Revision(state.revision)), state);
        assert_eq!(start(PointInTime::Revision(Revision::new(state.revision.get() - 1))), previous);
        previous = state;
    }
}

#[test]
fn a_follower_changes_between_index_and_replay_at_any_change() {
    let instance = instance();
    let server = instance.start();
    let all = write_changes(&instance);
    server.kill();
    let (member, newest) = (StoppedMember::of(&instance), entry_of(&all[0]));

    let mut follower = Box::new(search("key=/k/&prefix=true")).follow(RaftIndex::ZERO);
    let (mut reader, mut found) = (member.reader(), Vec::new());
    let mut sink = |line: &[u8]| {
        found.insert(0, parsed(line));
        !found.len().is_multiple_of(3)
    };
    while follower.shown() < newest {
        catch_up(&member.0, newest, &mut [(&mut follower, &mut sink)], &always()).expect("a replay");
        assert_ne!(follower.read_index(&mut reader, newest, &|| true, &mut sink), IndexStop::NeedsReplay);
    }
    assert_eq!(found, all);
}

#[test]
fn followers_get_changes_during_searches_and_after_an_erasure() {
    let instance = Instance::new();
    let _server = instance.start();
    let mut follower = Lines::begin(instance.address(), "/history?key=/a&follow=true", "");
    assert_eq!(follower.next().expect("a line")["end"], true);
    let mut expect = |value: &str| {
        instance.request("PUT", "/v2/keys/a", &format!("value={value}"));
        assert_eq!(follower.next().expect("a change")["value"], value);
    };

    let (is_done, searches) = (AtomicBool::new(false), AtomicUsize::new(0));
    thread::scope(|scope| {
        let _stop = StopOnDrop(&is_done);
        for target in ["/history?key=none", "/history/at?key=none&at=raft:1"].repeat(2) {
            scope.spawn(|| {
                while !is_done.load(Ordering::Relaxed) {
                    history(&instance, target);
                    searches.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
        wait_until("searches", || searches.load(Ordering::Relaxed) > 8);
        expect("1");
    });

    ringctl_with(&instance, "3", &["erase-history", "--before", "now", "--yes"]);
    expect("2");
}

#[test]
fn a_follower_that_reads_late_gets_all_changes() {
    let instance = Instance::new();
    let _server = instance.start();
    let mut follower = Lines::begin(instance.address(), "/history?key=k&prefix=true&follow=true&diff=true", "");
    assert_eq!(follower.next().expect("a line")["end"], true);

    let (v3, value) = (instance.grpc(), "x".repeat(100_000));
    let keys = Vec::from_iter((0..60).map(|number| format!("k{number}")));
    keys.iter().for_each(|key| drop(v3.call(&put_request(key, &value)).expect("a put")));

    // Meanwhile, others are served, with pages of a limited size.
    let (found, end) = history(&instance, "/history?key=k&prefix=true&diff=true");
    assert!(found.len() == 21 && end["next"].is_string(), "{} changes, {end}", found.len());
    keys.iter().for_each(|key| assert_eq!(follower.next().expect("a change")["key"], *key));
}
