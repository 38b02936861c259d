//! `ringctl top`: the table, the JSON, and the view at a terminal.

use std::io::Write;
use std::process::{Output, Stdio};

use ringd_testkit::cluster::Cluster;
use ringd_testkit::{Instance, wait_until};
use rustix::process::{Pid, Signal, kill_process};

use super::common::{PATIENT_RINGCTL, ProcessGroup, ToolTest, read, ringctl, ringctl_with, text};

fn json(output: &Output) -> serde_json::Value {
    assert!(output.status.success(), "{output:?}");
    serde_json::from_slice(&output.stdout).expect("one JSON object")
}

#[test]
fn top_shows_a_member_as_a_table_and_as_json() {
    let test = ToolTest::new();
    for n in 0..64 {
        assert!(test.ringctl(&["set", &format!("/jobs/{n}"), "value"]).status.success());
    }
    let status = json(&test.ringctl(&["top", "--once", "--json"]));
    let member = &status["members"][0];
    assert_eq!(
        (&status["leader"], &member["role"], &member["reachable"]),
        (&member["id"], &"leader".into(), &true.into())
    );
    assert_eq!((&member["name"], &member["error"]), (&"default".into(), &serde_json::Value::Null));
    assert_eq!(member["clientURLs"], serde_json::json!([test.instance.client_url()]));
    let number = |name: &str| member[name].as_u64().unwrap_or_else(|| panic!("{name}: {status:#}"));
    assert!(number("etcdIndex") >= 64 && number("raftIndex") >= number("appliedIndex"), "{status:#}");
    assert!(number("storeBytes") > 64 && number("residentBytes") > 1 << 20, "{status:#}");
    assert_eq!((number("quotaBytes"), number("watchers"), &member["noSpace"]), (2 << 30, 0, &false.into()));
    assert!(member["opsPerSecond"].is_number() && status["etcdIndex"] == member["etcdIndex"], "{status:#}");
    assert_eq!(status["hotPrefixes"][0]["prefix"], "/jobs", "{status:#}");

    let table = test.ringctl(&["top", "--once"]);
    let table = text(&table.stdout);
    assert!(table.starts_with("leader default | 1 of 1 members reached | "), "{table}");
    for word in ["MEMBER", "SYNC P99", "default ", "leader", "\n/jobs  "] {
        assert!(table.contains(word), "{word}: {table}");
    }
    assert!(!table.contains('\u{1b}'), "{table}");

    // The view needs a terminal.
    let refused = test.ringctl(&["top"]);
    assert!(text(&refused.stderr).contains("use --once") && refused.status.code() == Some(1), "{refused:?}");
    assert_eq!(test.ringctl(&["top", "--json"]).status.code(), Some(1));
    let failed = test.ringctl(&["--endpoints", "http://127.0.0.1:1", "top", "--once"]);
    assert_eq!(failed.status.code(), Some(2), "{failed:?}");
}

#[test]
fn top_counts_requests_watchers_and_prefixes_of_the_v3_api() {
    let test = ToolTest::new();
    let api = [("ETCDCTL_API", "3")];
    let script = "for n in $(seq 20); do \"$RINGCTL\" put /jobs/$n 1 >put || exit 1; done; exec \"$RINGCTL\" watch -i";
    let mut command = test.command("sh", &["-c", script], &api);
    let mut watch = ProcessGroup::spawn(command.stdin(Stdio::piped()).stdout(Stdio::null()));
    watch.0.stdin.as_mut().expect("piped").write_all(b"watch /jobs --prefix\nwatch other\n").expect("a pipe");
    let mut reader = test.instance.connect();
    wait_until("both watches", || {
        let status = json(&test.ringctl(&["top", "--once", "--json"]));
        status["members"][0]["watchers"] == 2
    });
    // There must be reads while `top` measures.
    let mut command = test.command(PATIENT_RINGCTL, &["top", "--once", "--json"], &api);
    let mut top = command.stdout(Stdio::piped()).spawn().expect("ringctl runs");
    while top.try_wait().expect("a child").is_none() {
        assert_eq!(reader.request("POST", "/v3/kv/range", "{\"key\":\"YQ==\"}").status, 200);
    }
    let status = json(&top.wait_with_output().expect("ringctl has ended"));
    assert!(status["opsPerSecond"].as_f64() > Some(1.0), "{status:#}");
    assert!(
        status["revision"].as_u64() > Some(20) && status["members"][0]["revision"] == status["revision"],
        "{status:#}"
    );
    let prefixes = status["hotPrefixes"].as_array().expect("a list");
    assert!(prefixes.iter().any(|hot| hot["prefix"] == "/jobs"), "{status:#}");
}

#[test]
fn top_accepts_endpoints_after_the_command() {
    let test = ToolTest::new();
    let status = json(&test.ringctl(&["top", "--endpoints", &test.instance.client_url(), "--once", "--json"]));
    assert_eq!(status["members"][0]["reachable"], true, "{status:#}");
    assert_eq!(test.ringctl(&["top", "--once", "--endpoints", "http://127.0.0.1:1"]).status.code(), Some(2));
    // Commands that etcdctl also has refuse global flags after the command, like etcdctl.
    let refused = text(&test.ringctl(&["ls", "--endpoints", "http://127.0.0.1:1"]).stderr);
    assert_eq!(refused, "flag provided but not defined: -endpoints\n");
}

#[test]
fn top_uses_the_endpoint_if_the_advertised_url_is_unreachable() {
    // Like through a tunnel, where the advertised URL isn't reachable.
    let instance = Instance::with_flags(&["--advertise-client-urls=http://127.0.0.1:1"]);
    let _server = instance.start();
    let args = ["--no-sync", "--endpoints", &instance.client_url(), "top", "--once", "--json"];
    let member = &json(&ringctl("2", &args))["members"][0];
    assert_eq!((&member["reachable"], &member["role"]), (&true.into(), &"leader".into()));
}

#[test]
fn top_names_a_full_prefix() {
    let instance = Instance::with_flags(&["--ringd-quota-prefix=/fü \"ll/=100,/roomy/=1000"]);
    let _server = instance.start();
    for key in ["/fü \"ll/a", "/roomy/a"] {
        instance.grpc().put(key, &"x".repeat(85));
    }

    let problems =
        json(&ringctl("3", &["--endpoints", &instance.client_url(), "top", "--once", "--json"]))["problems"].take();
    let expected = "/fü \"ll/ uses more than 80 % of its quota: delete keys there, or raise --ringd-quota-prefix.";
    assert_eq!(problems, serde_json::json!([expected]));
}

#[test]
fn top_shows_members_that_do_not_respond() {
    let mut cluster = Cluster::new(3, &[]).started();
    let endpoints: Vec<String> = cluster.nodes.iter().map(|node| format!("http://{}", node.address())).collect();
    let leader = cluster.leader();
    let dead = (leader + 1) % 3;
    cluster.kill(dead);
    let args = ["--endpoints", &endpoints.join(","), "top", "--once"];
    let status = json(&ringctl("2", &[&args[..], &["--json"]].concat()));
    let members = status["members"].as_array().expect("members");
    assert_eq!(members.len(), 3);
    for (number, member) in members.iter().enumerate() {
        assert_eq!(member["name"], format!("m{number}"), "the members are sorted: {status:#}");
        assert_eq!(member["reachable"], number != dead, "{status:#}");
        assert_eq!(member["raftIndex"].is_null(), number == dead, "{status:#}");
        assert_eq!(member["error"].is_string(), number == dead, "{status:#}");
    }
    assert!(status["leader"].is_string() && status["raftIndex"].as_u64() > Some(0), "{status:#}");
    let table = text(&ringctl("2", &args).stdout);
    assert!(table.contains("| 2 of 3 members reached |"), "{table}");
    let line = table.lines().find(|line| line.starts_with(&format!("m{dead} "))).unwrap_or_else(|| panic!("{table}"));
    assert!(line.contains("unreachable"), "{table}");
}

#[test]
fn an_unreachable_learner_is_no_voter() {
    let (test, learner) = (ToolTest::new(), Instance::new());
    let add = ["member", "add", "new", "--learner", "--peer-urls", &learner.peer_url];
    ringctl_with(&test.instance, "3", &add);
    let members = json(&test.ringctl(&["top", "--once", "--json"]))["members"].take();
    let learners = members.as_array().expect("members").iter().filter(|member| member["role"] == "learner");
    assert_eq!(learners.map(|learner| &learner["reachable"]).collect::<Vec<_>>(), [false], "{members:#}");
}

const ALTERNATE_SCREEN: &str = "\x1b[?1049h";
const NORMAL_SCREEN: &str = "\x1b[?1049l";
const SHOW_CURSOR: &str = "\x1b[?25h";

/// Runs `ringctl top` at a terminal. When the view appears, types `keys`, or sends SIGTERM if there are none. Returns
/// everything that the terminal receives, including its settings afterwards.
fn at_terminal(test: &ToolTest, keys: Option<&str>) -> String {
    let top = format!("sh -c 'echo $$ >top.pid; exec {PATIENT_RINGCTL} top'");
    let mut terminal = test.terminal(&format!("{top}; stty -a; echo the end"), 120, &[]);
    // Instead of spaces, the terminal receives cursor movements, so the test can look only for single words.
    terminal.wait_for("hottest");
    match keys {
        Some(keys) => terminal.type_keys(keys),
        None => {
            let id = read(&test.path("top.pid")).trim().parse().expect("a process id");
            kill_process(Pid::from_raw(id).expect("a process id"), Signal::TERM).expect("the process runs");
        }
    }
    terminal.finish().1
}

#[test]
fn top_restores_the_terminal_after_a_key_or_a_signal() {
    let test = ToolTest::new();
    for keys in [Some("q"), Some("\x1b[B\x1b[A\x03"), None] {
        let output = at_terminal(&test, keys);
        let (_, rest) = output.split_once(ALTERNATE_SCREEN).unwrap_or_else(|| panic!("{output:?}"));
        let (view, after) = rest.split_once(NORMAL_SCREEN).unwrap_or_else(|| panic!("{output:?}"));
        assert!(view.contains("members"), "{view:?}");
        assert!(after.contains(" icanon") && after.contains(" echo ") && after.contains("the end"), "{after:?}");
        assert!(rest.contains(SHOW_CURSOR), "{output:?}");
    }
}
