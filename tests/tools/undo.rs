//! `ringctl restore` with a preview, and the plan that the server makes for it.

use ringd_testkit::Instance;
use ringd_testkit::v3::put_request;
use serde_json::{Value, json};

use super::archiving::{archiving, stop};
use super::common::{RINGCTL, RINGWAL, ToolTest, all_text, history, ringctl, ringctl_with};

/// ringctl for one API of a server.
pub struct Api<'a>(pub &'a Instance, pub &'static str);

impl Api<'_> {
    /// Without controllers, a restore needn't wait.
    fn words<'l>(&self, line: &'l str) -> Vec<&'l str> {
        let waits = self.1 == "3" && line.contains("restore ") && !line.contains("--settle");
        line.split(' ').chain(waits.then_some("--settle=0s")).collect()
    }

    pub fn run(&self, line: &str) -> String {
        ringctl_with(self.0, self.1, &self.words(line))
    }

    pub fn fail(&self, line: &str) -> String {
        let line = format!("--endpoints {} {line}", self.0.client_url());
        let output = ringctl(self.1, &self.words(&line));
        assert!(!output.status.success(), "{line}: {output:?}");
        all_text(&output)
    }

    /// The commands that the feed prints for accidents, the oldest one first.
    pub fn undo_commands(&self, options: &str) -> Vec<String> {
        let feed = self.run(&format!("log --feed{options}"));
        feed.lines().filter_map(|line| Some(format!("{} --yes", line.split_once("undo: ringctl ")?.1))).collect()
    }

    fn put(&self, key: &str, value: &str) {
        if self.1 == "2" {
            assert!(self.0.request("PUT", &format!("/v2/keys{key}"), &format!("value={value}")).status < 300);
        } else {
            let client = self.0.grpc();
            client.call(&put_request(key, value)).expect("a put");
        }
    }

    fn delete(&self, key: &str) {
        self.run(&format!("{} {key}", if self.1 == "2" { "rm" } else { "del" }));
    }

    fn get(&self, key: &str) -> String {
        self.run(&format!("get {key}")).lines().last().unwrap_or_default().to_owned()
    }

    fn now(&self) -> String {
        if self.1 == "2" {
            return self.0.request("GET", "/v2/keys/", "").etcd_index().to_string();
        }
        let response: Value = serde_json::from_str(&self.run("get none -w json")).expect("JSON");
        format!("rev:{}", response["header"]["revision"])
    }
}

#[track_caller]
pub fn assert_has(output: &str, expected: &str) {
    assert!(output.contains(expected), "{expected:?} is missing in:\n{output}");
}

#[track_caller]
pub fn assert_lacks(output: &str, unwanted: &str) {
    assert!(!output.contains(unwanted), "{unwanted:?} is in:\n{output}");
}

#[test]
fn a_prefix_is_restored_after_a_preview() {
    let test = ToolTest::new();
    for api in ["2", "3"].map(|api| Api(&test.instance, api)) {
        ["/a/changed", "/a/d/_gone", "/a/equal", "/a/same", "/ab"].iter().for_each(|key| api.put(key, "old"));
        let at = api.now();
        ["/a/changed", "/a/later", "/ab"].iter().for_each(|key| api.put(key, "new"));
        api.put("/a/equal", "old");
        api.delete("/a/d/_gone");

        let (restore, before) = (format!("restore --prefix /a/ --at {at}"), api.now());
        let counts = format!("Preview for --at {at}: 1 to create, 1 to replace. All other keys stay.");
        let preview = api.run(&format!("{restore} --dry-run --yes"));
        let state = format!("State at {}{at}, ", if api.1 == "2" { "index " } else { "" });
        assert!(
            preview.starts_with(&format!("replace  /a/changed\ncreate   /a/d/_gone\n{counts}\n{state}")),
            "{preview}"
        );
        assert!(preview.ends_with(" ago)\n"), "{preview}");
        assert_has(&api.run(&format!("{restore} --dry-run --exclude /a/d/")), "0 to create, 1 to replace");
        assert_has(&api.run(&format!("restore /a/changed --at {at} --dry-run -p")), "\n+old\n");
        assert_has(&api.fail(&restore), "nothing was restored");
        assert_has(&api.fail(&format!("{restore} --yes --dryrun")), "dryrun");
        assert_has(&api.fail(&format!("restore --prefix /none --at {at}")), "had no keys with the prefix /none");
        assert_has(&api.fail("restore --prefix /a/"), "--at is missing");
        let of_other_api = if api.1 == "2" { "rev:1" } else { "1" };
        assert_has(&api.fail(&format!("restore --prefix /a/ --at {of_other_api} --yes")), "only API");
        assert_eq!(api.now(), before);

        assert_has(&api.run(&format!("{restore} --deleted --yes")), "Restored 1 key.");
        assert_eq!(["/a/d/_gone", "/a/changed"].map(|key| api.get(key)), ["old", "new"]);
        assert_has(&api.run(&format!("{restore} --yes")), "Restored 1 key.");
        assert_eq!(["/a/changed", "/a/later", "/ab"].map(|key| api.get(key)), ["old", "new", "new"]);
        assert_has(&api.run(&restore), "Restored 0 keys.");
    }
}

#[test]
fn without_a_moment_the_last_deletion_is_undone() {
    let test = ToolTest::new();
    for api in ["2", "3"].map(|api| Api(&test.instance, api)) {
        api.put("/a/k", "first");
        assert_has(&api.fail("restore /a/k"), "the history has no deletion of /a/k");
        api.delete("/a/k");
        api.put("/a/k", "last");
        assert_has(&api.fail("restore /a/k"), "/a/k exists again");

        api.run(if api.1 == "2" { "rm -r /a" } else { "del --prefix /a/" });
        assert_has(&api.fail("restore /a/k --at="), "--at is missing");
        assert_has(&api.run("restore /a/k"), "before the last deletion");
        assert_eq!(api.get("/a/k"), "last");
    }
}

#[test]
fn a_range_selects_deletions() {
    let test = ToolTest::new();
    for api in ["2", "3"].map(|api| Api(&test.instance, api)) {
        ["/before", "/after", "/live", "/again", "/a/changed", "/a/d/k"].iter().for_each(|key| api.put(key, "old"));
        api.delete("/before");
        api.delete("/again");
        let since = api.now();
        ["/live", "/again", "/a/changed", "/a/young"].iter().for_each(|key| api.put(key, "new"));
        api.run(if api.1 == "2" { "rm -r /a" } else { "del --prefix /a/" });
        let until = api.now();
        api.put("/live", "newer");
        api.delete("/after");

        let restore = format!("restore --since {since} --until {until}");
        assert_eq!(api.undo_commands("").pop(), Some(format!("restore --since {until} --until {until} --yes")));
        assert_has(&api.fail(&restore), &format!("repeat the command with --since {since} --until {until} --yes"));
        assert_has(&api.run(&format!("{restore} /a/d/ --dry-run")), "create   /a/d/k\nPreview");
        assert_has(&api.run(&format!("{restore} /a/young --dry-run")), "1 to create");
        assert_has(&api.run(&format!("{restore} --yes")), "Restored 3 keys.");
        assert_eq!(
            ["/a/changed", "/a/d/k", "/a/young", "/again", "/live"].map(|key| api.get(key)),
            ["new", "old", "new", "new", "newer"]
        );
        assert_has(&api.run("restore --since 1h --dry-run"), "create   /after\ncreate   /before\nPreview");

        for (options, error) in [
            (format!("--since {until} --until {since}"), "until is before since"),
            (format!("--since {since} --at {since}"), "exclude each other"),
            (format!("--since {since} --until="), "--until is missing"),
            (format!("--until {until}"), "--since is missing"),
            (format!("--since {since} /live"), "was deleted in this range"),
            (format!("--since {}", if api.1 == "2" { "rev:2" } else { "2" }), "only API"),
        ] {
            assert_has(&api.fail(&format!("restore --yes {options}")), error);
        }
    }
}

#[test]
fn the_help_has_the_options_of_both_apis() {
    for words in [["restore", "--help"], ["help", "restore"]] {
        let output = std::process::Command::new(&*RINGCTL).env_clear().args(words).output().expect("ringctl runs");
        assert_has(&all_text(&output), "--namespace");
    }
}

#[test]
fn a_time_in_the_future_changes_nothing() {
    let test = ToolTest::new();
    let api = Api(&test.instance, "3");
    ["old", "new"].iter().for_each(|value| api.put("/k", value));

    for line in ["restore --prefix / --yes --at", "show /k --at", "log /k --since", "erase-history --yes --before"] {
        assert_has(&api.fail(&format!("{line} 2400-01-01T12:00+02:00")), "2400-01-01 10:00:00 UTC is in the future");
    }
    assert_has(&api.run("log /k --since 1h30m --until 2400-01-01"), "old");
}

#[test]
fn an_erasure_shows_its_moment_before_it_asks() {
    let test = ToolTest::new();
    let api = Api(&test.instance, "3");
    ["first", "second", "third"].iter().for_each(|value| api.put("/k", value));

    for (answer, is_erased) in [("n\n", false), ("y\n", true)] {
        let mut terminal = test.terminal("\"$RINGCTL\" erase-history --before rev:3", 400, &[]);
        terminal.wait_for("ALL keys up to rev:3, ");
        terminal.wait_for("Erase it? [y/N]");
        terminal.type_keys(answer);
        assert_eq!(terminal.finish().0.success(), is_erased);

        let log = api.run("log /k");
        assert!(log.contains("third") && log.contains("first") != is_erased, "{log}");
    }
}

#[test]
fn keys_of_both_apis_return_from_an_archive() {
    let test = ToolTest::new();
    let archive = test.path("archive");
    let source = archiving(&archive, &[]);
    let server = source.start();
    for api in ["2", "3"].map(|api| Api(&source, api)) {
        ["/a/changed", "/a/gone", "/a/same"].iter().for_each(|key| api.put(key, "old"));
    }
    stop(server);

    for api in ["2", "3"].map(|api| Api(&test.instance, api)) {
        api.put("/a/changed", "new");
        api.put("/a/same", "old");
        let restore = format!("restore --prefix /a/ --at now --data-dir {}", archive.display());
        assert_has(&api.fail(&restore), "replace  /a/changed\ncreate   /a/gone\nPreview");
        assert_has(&api.run(&format!("{restore} --yes")), "warning: the log ends at ");
        assert_eq!(["/a/changed", "/a/gone"].map(|key| api.get(key)), ["old", "old"]);
        assert_has(&api.fail("restore /a/gone --at now --data-dir /none"), "--data-dir: cannot read \"/none\"");
    }
}

#[test]
fn changes_after_the_preview_are_kept() {
    let test = ToolTest::new();
    for api in ["2", "3"].map(|api| Api(&test.instance, api)) {
        let keys = ["/a/changed", "/a/created", "/a/quiet"];
        keys.iter().for_each(|key| api.put(key, "old"));
        let at = api.now();
        api.put(keys[0], "new");
        keys[1..].iter().for_each(|key| api.delete(key));

        let line = format!("\"$RINGCTL\" restore --prefix /a/ --at {at}");
        let mut terminal = test.terminal(&line, 200, &[("ETCDCTL_API", api.1)]);
        terminal.wait_for("Restore 3 keys? [y/N]");

        keys[..2].iter().for_each(|key| api.put(key, "concurrent"));
        terminal.type_keys("y\n");
        let (status, screen) = terminal.finish();
        assert!(!status.success());
        assert_has(&screen, "/a/created has changed since the preview");
        assert_eq!(keys.map(|key| api.get(key)), ["concurrent", "concurrent", "old"]);
    }
}

#[test]
fn keys_never_lose_their_lease_without_a_warning() {
    let test = ToolTest::new();
    let api = Api(&test.instance, "3");
    let [ended, alive] = ["/l/ended", "/l/alive"].map(|key| {
        let lease = api.run("lease grant 3600").split(' ').nth(1).expect("an ID").to_owned();
        api.run(&format!("put --lease {lease} {key} owner"));
        lease
    });
    api.run(&format!("lease revoke {ended}"));
    api.delete("/l/alive");

    let output = api.run("restore --prefix /l/ --at rev:3 --yes");
    assert_has(&output, "2 keys had a lease or a TTL, and will be restored only with --leased");
    assert_eq!(api.run("get --prefix /l/"), "");
    assert_has(&api.run("restore --prefix /l/ --at rev:3 --yes --leased"), "will never expire: /l/ended\n");
    assert_has(&api.run(&format!("lease timetolive --keys {alive}")), "/l/alive");

    api.delete("/l/ended");
    assert_has(&api.run("restore /l/ended --at rev:3"), "ago)\nwarning: /l/ended had a lease");
    let output = api.run("restore /l/alive --at rev:3");
    assert!(output.starts_with("OK\nState at rev:3") && !output.contains("warning"), "{output}");
}

#[test]
fn directories_and_ttls_are_considered() {
    let test = ToolTest::new();
    let api = Api(&test.instance, "2");
    for line in ["mkdir /a/empty", "mkdir --ttl 3600 /a/short", "set --ttl 3600 /a/ttl 1"] {
        api.run(line);
    }
    ["/a/short/k", "/a/key", "/a/dir/k"].iter().for_each(|key| api.put(key, "old"));
    let at = api.now();
    api.run("rm -r /a");
    ["/a/key/k", "/a/dir"].iter().for_each(|key| api.put(key, "new"));

    let output = api.fail(&format!("restore --prefix / --at {at} --yes"));
    for line in ["blocked  /a/dir/k", "create   /a/empty", "blocked  /a/key", "skip     /a/short/k", "skip     /a/ttl"]
    {
        assert_has(&output, line);
    }
    assert_eq!(api.run("ls --sort -p /a"), "/a/dir\n/a/empty/\n/a/key/\n");
    assert_has(&api.fail(&format!("restore /a/ttl --at {at} --yaml")), "also got --yaml");
    assert_has(&api.run(&format!("restore /a/ttl --at {at}")), "warning: /a/ttl had a TTL");
}

#[test]
fn a_namespace_returns_in_the_order_of_its_creation() {
    let test = ToolTest::new();
    let api = Api(&test.instance, "3");
    let keys = ["/registry/namespaces/shop", "/registry/services/specs/shop/a", "/registry/example.com/carts/shop/a"];
    let others = ["/registry/namespaces/shop2", "/registry/pods/blog/shop"];
    keys.iter().chain(&others).for_each(|key| api.put(key, "old"));
    let metadata = json!({"name": "a", "namespace": "shop", "deletionTimestamp": "2026-01-01T00:00:00Z"});
    api.put(keys[2], &json!({"apiVersion": "example.com/v1", "kind": "Cart", "metadata": metadata}).to_string());
    api.run("del --prefix /registry/");

    // The option selects the v3 API.
    let patience = [("ETCDCTL_DIAL_TIMEOUT", "60s"), ("ETCDCTL_COMMAND_TIMEOUT", "60s")];
    let mut command = test.command(&*RINGCTL, &["restore", "--namespace", "shop", "--at", "rev:7"], &patience);
    assert_has(&all_text(&command.output().expect("ringctl runs")), "1 key had a deletionTimestamp");
    assert_has(&api.fail("restore --namespace= --at rev:6 --yes"), "namespace: expected the name");
    assert_has(&api.run("restore /registry/services/ --namespace shop --at rev:6 --dry-run -w json"), r#""create":1,"#);

    assert_has(&api.run("restore --namespace shop --at rev:6 --yes"), "Restored 3 keys.");
    let restored = api.run("get --prefix /registry/ --keys-only --sort-by CREATE");
    assert_eq!(restored.split_whitespace().collect::<Vec<_>>(), keys);
}

#[test]
fn pages_have_each_key_once_with_its_whole_value() {
    let test = ToolTest::with_flags(&["--snapshot-count", "5", "--max-snapshots", "0"]);
    let apis = ["2", "3"].map(|api| Api(&test.instance, api));
    let put_all = |value: &str| apis.iter().for_each(|api| (0..4).for_each(|n| api.put(&format!("/p/{n}"), value)));
    let long = "x".repeat(1000);
    put_all(&long);
    let raft = history(&test.instance, "/history?key=/p/3&limit=1").0[0]["raft"].take();
    put_all("new");

    let (mut found, mut next) = (Vec::new(), String::new());
    loop {
        let (page, end) =
            history(&test.instance, &format!("/history/at?undo=true&key=/p/&prefix=true&at=raft:{raft}&limit=3{next}"));
        assert!(page.len() <= 3 && page.iter().all(|line| line["value"] == long), "{page:?}");
        found.extend(page.iter().map(|line| json!([line["key"], line["api"]])));
        let Some(cursor) = end["next"].as_str() else { break };
        next = format!("&continue={cursor}");
    }
    assert_eq!(found, (0..8).map(|n| json!([format!("/p/{}", n / 2), 2 + n % 2])).collect::<Vec<_>>());

    // JSON needs six bytes for each of these, so they exceed a page.
    let api = &apis[1];
    (0..5).for_each(|n| api.put(&format!("/q/{n}"), &"\u{1}".repeat(200_000)));
    let at = api.now();
    api.run("del --prefix /q/");
    assert_has(&api.run(&format!("restore --prefix /q/ --at {at} --yes")), "Restored 5 keys.");
}

#[test]
fn a_restore_needs_permissions_and_respects_an_erasure() {
    let test = ToolTest::with_flags(&["--ringd-key-history", "readers"]);
    let api = Api(&test.instance, "3");
    api.put("/a/k", "old");
    api.put("/a/k", "new");
    for line in [
        "user add root:pw",
        "user add ann:pw",
        "role add reader",
        "role grant-permission reader --prefix read /a/",
        "user grant-role ann reader",
        "auth enable",
    ] {
        api.run(line);
    }

    for selection in ["--prefix /", "--namespace shop"] {
        assert_has(&api.fail(&format!("--user ann:pw restore {selection} --at rev:2 --dry-run")), "no permission");
    }
    let restore = "restore --prefix /a/ --at rev:2 --yes";
    assert_has(&api.fail(&format!("--user ann:pw {restore}")), "The restore has stopped at /a/k");

    api.run("--user root:pw erase-history --before now --yes");
    assert_has(&api.fail(&format!("--user root:pw {restore}")), "this moment precedes");
}

#[test]
fn revisions_before_the_log_are_found_unless_they_are_compacted() {
    let test = ToolTest::new();
    let (source, file) = (Api(&test.instance, "3"), test.path("saved").display().to_string());
    // Long values stay in the snapshot file during a search.
    let good = "good".repeat(100);
    ["compacted", &good, "bad"].iter().for_each(|value| source.put("/config", value));
    source.run("compaction 3");
    source.run(&format!("snapshot save {file}"));

    let copy = Instance::with_flags(&["--ringd-restore-from", &file]);
    let _server = copy.start();
    let api = Api(&copy, "3");
    assert_eq!(api.run("show /config --at rev:3").trim_end(), good);
    assert_has(&api.fail("show /config --at rev:2"), "this moment precedes");

    let mut ringwal = test.command(&*RINGWAL, &["show"], &[]);
    let shown = ringwal.arg(&copy.data_dir).args(["/config", "--at", "rev:3"]).output().expect("ringwal runs");
    assert_has(&all_text(&shown), &good);

    api.run("restore --prefix / --at rev:3 --yes");
    assert_eq!(api.get("/config"), good);
}

#[test]
fn the_command_in_the_feed_is_one_line_for_any_key() {
    let test = ToolTest::new();
    let (api, prefix) = (Api(&test.instance, "3"), "/it's\n\x1b/");
    ["a", "b"].iter().for_each(|name| api.put(&format!("{prefix}{name}"), "old"));
    api.run(&format!("del --prefix {prefix}"));

    let mut ringwal = test.command(&*RINGWAL, &["log", "--feed"], &[]);
    let from_files = all_text(&ringwal.arg(&test.instance.data_dir).arg(prefix).output().expect("ringwal runs"));
    assert_has(&from_files, r" $'/it\'s\n\x1b/'");

    let line = format!("\"$RINGCTL\" {}", api.undo_commands(&format!(" --prefix {prefix}"))[0]);
    let output = test.command("bash", &["-c", &line], &[("ETCDCTL_API", "3")]).output().expect("bash runs");
    assert_has(&all_text(&output), "Restored 2 keys.");
}
