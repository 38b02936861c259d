//! A damaged value of a single member affects only its own key: in backups, saved snapshots, the history and watches.

use std::process::Command;

use ringd_messages::v3::{PutRequest, WatchCreateRequest, WatchResponse};
use ringd_testkit::Instance;
use ringd_testkit::v3::{put_request, range_request, watch_request};

use super::common::{RINGWAL, all_text, history, ringctl, ringwal, text};
use super::damaged_member::{DAMAGED, Fixture, KEYS, back_up, check_saved_snapshot, set, value};

/// Checks that reads of the keys in `damaged` fail, and that the others of [`KEYS`] have their values.
fn assert_only_damaged(instance: &Instance, damaged: &[&str]) {
    let client = instance.grpc();
    for key in KEYS {
        let (v2, v3) = (instance.request("GET", &format!("/v2/keys{key}"), ""), client.call(&range_request(key, "")));
        if damaged.contains(&key) {
            assert_eq!((v2.status, &*v3.expect_err("the value is damaged").code), (500, "DATA_LOSS"), "{key}");
        } else {
            assert_eq!(v2.json()["node"]["value"], value(2, key));
            assert_eq!(text(&v3.expect("an intact value").kvs[0].value), value(3, key));
        }
    }
}

#[test]
fn backups_name_the_damaged_keys_until_they_are_written_again() {
    let fixture = Fixture::new();
    let _server = fixture.member.start();
    let check = |stage: &str, damaged: &[&str]| {
        let at = format!("rev:{}", fixture.member.grpc().put("last", ""));
        for (number, flags) in [&[][..], &["--salvage"], &["--at", &at]].into_iter().enumerate() {
            let (copy, output) = back_up(&fixture.member.data_dir, &fixture.path(&format!("{stage}{number}")), flags);
            let warning = "4 keys have damaged values in the source: /k/a, /k/a, /k/d, /k/d. In the backup, reads";
            assert!(
                if damaged.is_empty() { !output.contains("warning") } else { output.contains(warning) },
                "{output}"
            );
            let _server = copy.start();
            assert_only_damaged(&copy, damaged);
        }
    };
    check("damaged", &DAMAGED);
    fixture.repair();
    check("repaired", &[]);
}

#[test]
fn backups_take_damaged_values_from_the_log_if_it_has_them() {
    let fixture = Fixture::new();
    for (name, flags) in [("plain", &[][..]), ("salvaged", &["--salvage"])] {
        let (copy, output) = back_up(&fixture.original.data_dir, &fixture.path(name), flags);
        assert!(!output.contains("warning"), "{output}");
        let _server = copy.start();
        assert_only_damaged(&copy, &[]);
    }
}

#[test]
fn saved_snapshots_have_deletions_in_place_of_damaged_values() {
    check_saved_snapshot(|restored, args| {
        assert!(ringctl("3", args).status.success());
        restored.start()
    });
}

#[test]
fn the_history_marks_damaged_values_and_has_all_others() {
    let fixture = Fixture::new();
    let (member, data_dir) = (&fixture.member, &fixture.member.data_dir);
    let _server = member.start();
    let at = format!("rev:{}", member.grpc().put("last", ""));
    let failure = |args: &[&str]| {
        let output = Command::new(&*RINGWAL).arg(args[0]).arg(data_dir).args(&args[1..]).output();
        let output = output.expect("ringwal runs");
        assert!(!output.status.success(), "{args:?}");
        all_text(&output)
    };
    assert!(failure(&["verify"]).contains("the checksum of the value"));
    for api in [2, 3] {
        let flag = format!("--api={api}");
        assert_eq!(text(&ringwal(data_dir, "show", &["/k/b", &flag]).stdout).trim_end(), value(api, "/k/b"));
        assert!(failure(&["show", "/k/a", &flag]).contains("the value of /k/a is damaged"));
        assert_eq!(text(&ringwal(data_dir, "ls", &["/k", &flag]).stdout).lines().collect::<Vec<_>>(), KEYS);
    }
    assert!(text(&ringwal(data_dir, "stat", &["--json"]).stdout).contains("garbageBytes"));
    let source = data_dir.display().to_string();
    for api in ["2", "3"] {
        let import = |key| ringctl(api, &["--endpoints", &member.client_url(), "import", "--data-dir", &source, key]);
        assert!(import("/k/b").status.success(), "{}", all_text(&import("/k/b")));
        let refused = import("/k/a");
        assert!(!refused.status.success() && all_text(&refused).contains("/k/a"), "{}", all_text(&refused));
    }

    fixture.repair();
    let (keys, _) = history(member, &format!("/history/at?key=/k/&prefix=true&at={at}"));
    let marks = keys.iter().map(|key| (key["valueDamaged"] == true, key["value"].is_string()));
    assert!(marks.eq(KEYS.iter().flat_map(|key| [(DAMAGED.contains(key), !DAMAGED.contains(key)); 2])), "{keys:?}");
    let (changes, _) = history(member, "/history?key=/k/&prefix=true");
    let marked = changes.iter().filter(|change| change["prevValueDamaged"] == true && change["prevValue"].is_null());
    assert_eq!(marked.count(), 4, "{changes:?}");
    assert_eq!(text(&ringwal(data_dir, "log", &["--json"]).stdout).matches("prevValueDamaged").count(), 4);
}

#[test]
fn a_damaged_key_that_is_deleted_with_its_directory_is_in_the_history() {
    let fixture = Fixture::new();
    let _server = fixture.member.start();
    assert_eq!(fixture.member.request("DELETE", "/v2/keys/k?recursive=true", "").status, 200);

    let (changes, _) = history(&fixture.member, "/history?key=/k/a&api=2&limit=1");
    assert!(changes[0]["directory"] == "/k" && changes[0]["prevValueDamaged"] == true, "{changes:?}");
}

#[test]
fn v2_watches_omit_a_damaged_previous_value() {
    let fixture = Fixture::new();
    let member = &fixture.member;
    let _server = member.start();
    let watch = |index: u64| format!("/v2/keys/k?wait=true&recursive=true&waitIndex={index}");
    let next = member.request("GET", "/v2/keys/", "").etcd_index() + 1;
    let mut watcher = member.connect();
    watcher.begin_get(&watch(next));
    let head = watcher.receive_head().expect("the watch begins");

    set(member, "/k/a", "again");
    assert!(member.request("DELETE", "/v2/keys/k/d", "").text().contains("the write was successful"));
    let [replaced, deleted] = [next, next + 1].map(|index| member.request("GET", &watch(index), "").json());
    assert!(replaced["node"]["value"] == "again" && deleted["action"] == "delete", "{replaced} {deleted}");
    for (event, key) in [(&replaced, "/k/a"), (&deleted, "/k/d")] {
        assert!(event["prevNode"]["key"] == key && event["prevNode"]["value"].is_null(), "{event}");
    }
    let mut body = Vec::new();
    watcher.receive_body(&head, |part| body.extend_from_slice(part)).expect("an event");
    assert_eq!(serde_json::from_slice::<serde_json::Value>(&body).expect("JSON"), replaced);

    let damaged = deleted["prevNode"]["modifiedIndex"].as_u64().expect("an index");
    assert_eq!(member.request("GET", &watch(damaged), "").json()["errorCode"], 401);
}

#[test]
fn v3_watches_treat_damaged_values_as_compacted() {
    let fixture = Fixture::new();
    let _server = fixture.member.start();
    let client = fixture.member.grpc();
    let request = WatchCreateRequest { prev_kv: true, ..watch_request("/k/", "/k0") };
    let watch = client.watch(&[], request.clone());

    let put = PutRequest { prev_kv: true, ..put_request("/k/a", "again") };
    let refused = client.call(&put).expect_err("the previous value is damaged");
    assert!(refused.code == "DATA_LOSS" && refused.message.contains("written or deleted successfully"), "{refused}");
    assert_eq!(watch.event_values(1), ["again"]);
    assert_eq!(watch.response::<WatchResponse>(1).events[0].prev_kv, None);
    client.put("/k/b", "next");
    assert_eq!(watch.event_values(2), ["again", "next"]);

    // The keys were first written at the revisions 2 to 5.
    let old = client.watch(&[], WatchCreateRequest { start_revision: 3, ..request.clone() });
    let start_revision = old.find_response(|response| response.canceled).compact_revision;
    assert_eq!(start_revision, 6);
    assert_eq!(client.watch(&[], WatchCreateRequest { start_revision, ..request }).event_values(2), ["again", "next"]);
}
