//! Commands of `ringctl` in scripts and at a terminal, with unusual arguments, keys and values.

use std::ffi::OsStr;
use std::fs::File;
use std::io::Write;
use std::os::unix::ffi::OsStrExt;
use std::process::{Command, Output, Stdio};

use ringd_testkit::cluster::Cluster;
use ringd_testkit::{Instance, free_port, wait_until};

use super::common::{PATIENT_RINGCTL, ProcessGroup, RINGCTL, ToolTest, all_text, read, ringctl, ringctl_with, text};

const V3: (&str, &str) = ("ETCDCTL_API", "3");
const GREEN: &str = "\x1b[32m";
const RED: &str = "\x1b[31m";

/// Runs ringctl at a terminal, and returns everything that the terminal receives.
pub fn at_terminal(test: &ToolTest, arguments: &str, env: &[(&str, &str)]) -> String {
    test.terminal(&format!("exec {PATIENT_RINGCTL} {arguments}"), 80, env).finish().1
}

#[test]
fn only_terminals_get_colors_progress_bars_and_advice() {
    let test = ToolTest::new();
    assert!(at_terminal(&test, "cluster-health", &[]).contains(&format!("{GREEN}cluster is healthy")));
    for env in [("NO_COLOR", "1"), ("TERM", "dumb")] {
        let output = at_terminal(&test, "cluster-health", &[env]);
        assert!(output.contains("cluster is healthy") && !output.contains('\x1b'), "{env:?}: {output:?}");
    }
    let output = at_terminal(&test, "--endpoints http://127.0.0.1:1 get /a", &[]);
    assert!(output.contains(RED) && output.contains("No endpoint answered."), "{output:?}");
    let data_dir = test.instance.data_dir.display();
    let output = at_terminal(&test, &format!("backup --data-dir {data_dir} --backup-dir copy"), &[]);
    assert!(output.contains("copying"), "a progress bar: {output:?}");

    assert!(!all_text(&test.ringctl(&["cluster-health"])).contains('\x1b'));
    let output = all_text(&test.ringctl(&["--endpoints", "http://127.0.0.1:1", "get", "/a"]));
    assert!(!output.contains("No endpoint answered."), "{output}");
    let output = test.ringctl(&["backup", "--data-dir", &data_dir.to_string(), "--backup-dir", "copy2"]);
    assert!(output.status.success() && !all_text(&output).contains("copying"));
}

#[test]
fn errors_include_the_reason_that_the_server_gives() {
    const REASON: &str = "re-configuration failed due to not enough started members";
    let test = ToolTest::new();
    let members = text(&test.ringctl(&["member", "list"]).stdout);
    let id = members.split(':').next().expect("an id");
    let output = at_terminal(&test, &format!("member remove {id}"), &[]);
    assert!(output.contains("has no leader") && output.contains(REASON), "{output:?}");
    let output = all_text(&test.ringctl(&["member", "remove", id]));
    assert!(output.contains("has no leader") && output.ends_with(&format!("{REASON}\n")), "{output}");
}

/// Runs a shell command at a terminal, and types `keys` when it asks for a new password. Returns everything that the
/// terminal receives.
fn type_password(test: &ToolTest, line: &str, keys: &str) -> String {
    let mut terminal = test.terminal(line, 80, &[]);
    terminal.wait_for("New password: ");
    terminal.type_keys(keys);
    terminal.finish().1
}

#[test]
fn an_interrupt_at_the_password_prompt_restores_the_terminal() {
    let test = ToolTest::new();
    // The shell gets the signal, too.
    let line = format!("trap 'echo interrupted' INT; {PATIENT_RINGCTL} user add alice; stty -a");
    let output = type_password(&test, &line, "sec\x03");
    assert!(output.contains("interrupted") && !output.contains("created"), "{output:?}");
    assert!(output.contains(" echo ") && output.contains("intr = ^C"), "{output:?}");
}

#[test]
fn a_typed_password_does_not_appear() {
    let test = ToolTest::new();
    let line = format!("printf 'secret\\n' | {PATIENT_RINGCTL} user add alice");
    let output = test.command("sh", &["-c", &line], &[]).output().expect("sh runs");
    assert_eq!(text(&output.stdout), "New password: \nUser alice created\n");
    let line = format!("{PATIENT_RINGCTL} user passwd alice");
    let output = type_password(&test, &line, "another\n");
    assert!(output.contains("Password updated") && !output.contains("another"), "{output:?}");
}

#[test]
fn import_copies_the_keys_that_ls_has_printed() {
    let (from, to) = (ToolTest::new(), ToolTest::new());
    let import = |args: &[&str]| {
        let output = to.ringctl(&[&["import"], args].concat());
        (output.status.code(), text(&output.stdout), text(&output.stderr))
    };
    for n in 0..300 {
        let key = format!("/d{}/k {n}", n % 7);
        assert!(from.ringctl(&["set", &key, &format!("value {n}")]).status.success());
    }
    assert!(from.ringctl(&["set", "--ttl", "100", "/short", "1"]).status.success());
    assert!(from.ringctl(&["set", "/_hidden/a", "1"]).status.success());
    assert!(from.ringctl(&["mkdir", "/empty"]).status.success());
    let keys = from.ringctl(&["-o", "json", "ls", "--recursive", "/"]).stdout;
    std::fs::write(to.path("snap.json"), keys).expect("a scratch file");
    let (_, output, notes) = import(&["--snap", "snap.json", "-c", "4"]);
    assert_eq!(output, "finished importing 301 keys\n", "{notes}");
    assert!(notes.contains("extending key /short's ttl to 300 seconds"), "{notes}");
    assert!(notes.contains("/empty. --dirs includes them") && notes.contains("omits hidden nodes"), "{notes}");
    assert_eq!(import(&["--snap", "snap.json", "--dirs"]).0, Some(0));
    let sorted = |test: &ToolTest| text(&test.ringctl(&["ls", "--recursive", "--sort", "/"]).stdout);
    assert_eq!(sorted(&from), sorted(&to));
    assert_eq!(text(&to.ringctl(&["get", "/d2/k 16"]).stdout), "value 16\n");

    // The format of etcd's snapshots, which contain hidden keys.
    let store = br#"{"Root":{"Path":"/","Children":{"_hidden":{"Path":"/_hidden","Children":{"a":{"Path":"/_hidden/a",
        "Value":"2","ExpireTime":"0001-01-01T00:00:00Z"}}}}}}"#;
    std::fs::write(to.path("store.json"), store).expect("a scratch file");
    let (_, output, notes) = import(&["--snap", "store.json"]);
    assert_eq!(output, "finished importing 0 keys\n");
    assert!(notes.contains("--hidden /_hidden includes this one"), "{notes}");
    let expected = (Some(0), "finished importing 1 keys\n".to_owned(), String::new());
    assert_eq!(import(&["--snap", "store.json", "--hidden", "/_hidden"]), expected);
    assert_eq!(text(&to.ringctl(&["get", "/_hidden/a"]).stdout), "2\n");

    for (args, error) in [
        (&[][..], "no snapshot file provided (use --snap)\n"),
        (&["--snap", "nowhere"], "cannot read snapshot file nowhere\n"),
    ] {
        assert_eq!(import(args), (Some(1), String::new(), error.to_owned()));
    }
}

#[test]
fn import_reads_a_snapshot_of_ringd() {
    let from = Instance::with_flags(&["--snapshot-count=20"]);
    let server = from.start();
    let mut client = from.connect();
    for n in 0..100 {
        assert_eq!(client.request("PUT", &format!("/v2/keys/k{n}"), "value=1").status, 201);
    }
    let newest = || {
        let files = std::fs::read_dir(from.data_dir.join("member/snap")).ok()?.flatten().map(|file| file.path());
        files.filter(|path| path.extension().is_some_and(|extension| extension == "snap")).max()
    };
    wait_until("a snapshot", || newest().is_some());
    drop(server);
    let to = ToolTest::new();
    let output = to.ringctl(&["import", "--snap", &newest().expect("a snapshot").display().to_string()]);
    assert!(output.status.success(), "{output:?}");
    assert_eq!(text(&to.ringctl(&["get", "/k3"]).stdout), "1\n");
}

#[test]
fn a_command_of_the_other_api_gets_an_explanation() {
    let run = |api: &str, args: &[&str]| {
        let output = Command::new(&*RINGCTL).env("ETCDCTL_API", api).args(args).output().expect("ringctl runs");
        (output.status.code(), text(&output.stderr))
    };
    let (code, error) = run("3", &["set", "a", "1"]);
    assert!(code == Some(1) && error.contains("API 2: ETCDCTL_API=2 ringctl set"), "{error}");
    let (code, error) = run("2", &["put", "a", "1"]);
    assert!(code == Some(3) && error.contains("API 3: ETCDCTL_API=3 ringctl put"), "{error}");
    assert_eq!(run("5", &["put", "a", "1"]), (Some(1), "unsupported API version 5\n".to_owned()));
}

#[test]
fn variables_may_contain_quotes_spaces_and_windows_line_ends() {
    let test = ToolTest::new();
    let endpoint = test.instance.client_url();
    for list in [format!("\"{endpoint}\""), format!("'{endpoint}'\r"), format!(" {endpoint} , {endpoint},\r\n")] {
        for (api, args) in [("\"3\"", ["get", "a"]), ("2\r", ["ls", "/"])] {
            let env = [("ETCDCTL_API", api), ("ETCDCTL_ENDPOINTS", &list)];
            let output = test.command(&*RINGCTL, &args, &env).output().expect("ringctl runs");
            assert!(output.status.success(), "{api:?} {list:?}: {output:?}");
        }
    }
}

#[test]
fn endpoint_health_needs_no_scheme_and_no_password() {
    let test = ToolTest::new();
    let address = format!("127.0.0.1:{}", test.instance.client_port);
    let check = |args: &[&str], env: &[(&str, &str)]| {
        let output = test.command(PATIENT_RINGCTL, args, env).output().expect("ringctl runs");
        assert!(output.status.success() && output.stdout.is_empty(), "{args:?} {env:?}: {output:?}");
        assert!(text(&output.stderr).contains(&format!("{address} is healthy")), "{args:?} {env:?}: {output:?}");
    };
    for api in ["", "2", "3"] {
        check(&["endpoint", "health"], &[("ETCDCTL_API", api), ("ETCDCTL_ENDPOINTS", &address)]);
    }
    let user = [("ETCDCTL_USERNAME", "root")];
    check(&["--endpoints", &address, "endpoint", "health"], &user);
    check(&["endpoint", "health", "--endpoints", &address], &user);
    let output = test.ringctl(&["endpoint", "health", "--endpoints", ","]);
    assert_eq!((output.status.code(), all_text(&output)), (Some(1), "the list of endpoints is empty\n".to_owned()));
}

#[test]
fn values_of_unknown_variables_are_hidden_if_they_may_be_secret() {
    let test = ToolTest::new();
    let env = [V3, ("ETCDCTL_PASSWD", "s3cret"), ("ETCDCTL_NOPE", "1")];
    let output = test.command(&*RINGCTL, &["get", "a"], &env).output().expect("ringctl runs");
    let log = text(&output.stderr);
    assert!(log.contains("variable ETCDCTL_PASSWD=...\n") && log.contains("variable ETCDCTL_NOPE=1\n"), "{log}");
}

#[test]
fn passwords_are_read_in_several_encodings_and_invisible_characters_are_refused() {
    let test = ToolTest::new();
    let run = |args: &[&str], input: &[u8]| -> Output {
        let mut command = test.command(PATIENT_RINGCTL, args, &[V3]);
        let command = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().expect("ringctl runs");
        // The write fails if the command needs no input and has exited.
        child.stdin.take().expect("a pipe").write_all(input).ok();
        child.wait_with_output().expect("ringctl ends")
    };
    assert!(run(&["user", "add", "root:pw"], b"").status.success());
    let utf16: Vec<u8> = "\u{feff}secret\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
    for (name, input) in [("a", "\u{feff}secret\n".as_bytes()), ("b", b"secret\r\n"), ("c", &utf16)] {
        let output = run(&["user", "add", name, "--interactive=false"], input);
        assert!(output.status.success(), "{name}: {output:?}");
    }
    for (args, input, reason) in [
        (&["user", "add", "d", "--interactive=false"][..], &b"two words\n"[..], "white space"),
        (&["user", "add", "d", "--interactive=false"], b"", "empty password"),
        (&["user", "add", "d:pw\r"], b"", "the password ends with a carriage return"),
        (
            &["user", "add", "d\u{a0}", "--new-user-password=x"],
            b"",
            "the user name contains the invisible character U+00A0",
        ),
        (&["role", "add", "r\r"], b"", "the role name ends with a carriage return"),
    ] {
        let output = run(args, input);
        assert!(output.status.code() == Some(128) && text(&output.stderr).contains(reason), "{args:?}: {output:?}");
    }
    assert!(run(&["auth", "enable"], b"").status.success());
    for name in ["a", "b", "c"] {
        // The login succeeds, but the user has no role.
        let output = run(&["--user", &format!("{name}:secret"), "get", "x"], b"");
        assert!(text(&output.stderr).contains("permission denied"), "{name}: {output:?}");
        let output = run(&["--user", name, "get", "x"], "\u{feff}secret\r\n".as_bytes());
        assert!(text(&output.stderr).contains("permission denied"), "{name}: {output:?}");
    }
    for (user, reason) in
        [("root:pw\r", "the user ends with a carriage return"), ("\"root:pw\"", "the user is in quotes")]
    {
        let command = test.command(PATIENT_RINGCTL, &["get", "x"], &[V3, ("ETCDCTL_USER", user)]).output();
        let output = command.expect("ringctl runs");
        assert!(output.status.code() == Some(2) && text(&output.stderr).contains(reason), "{user:?}: {output:?}");
    }
}

#[test]
fn deep_directories_can_be_listed_and_imported() {
    const LEVELS: usize = 200;
    let (from, to) = (ToolTest::new(), ToolTest::new());
    let key = "/d".repeat(LEVELS);
    assert_eq!(from.instance.request("PUT", &format!("/v2/keys{key}"), "value=1").status, 201);
    let output = from.ringctl(&["ls", "--recursive", "/"]);
    assert_eq!(text(&output.stdout).lines().count(), LEVELS, "{}", text(&output.stderr));
    let output = from.ringctl(&["-o", "json", "ls", "--recursive", "/"]);
    assert_eq!(text(&output.stdout).matches("\"key\":\"/d").count(), LEVELS, "{}", text(&output.stderr));
    std::fs::write(to.path("deep.json"), &output.stdout).expect("a scratch file");
    let output = to.ringctl(&["import", "--snap", "deep.json"]);
    assert_eq!(text(&output.stdout), "finished importing 1 keys\n", "{}", text(&output.stderr));
    assert_eq!(text(&to.ringctl(&["get", &key]).stdout), "1\n");
}

#[test]
fn exec_watch_passes_values_that_do_not_fit_a_variable_as_input() {
    let test = ToolTest::new();
    let script = "echo ${ETCD_WATCH_VALUE-none} $(wc -c) >>out";
    let args = ["exec-watch", "--recursive", "--after-index", "1", "/w", "--", "sh", "-c", script];
    let mut watch = ProcessGroup::spawn(test.command(PATIENT_RINGCTL, &args, &[]).stderr(Stdio::null()));
    let large = "x".repeat(200_000);
    let cases = [
        ("/w/a", "first", "first 0"),
        ("/w/a", &large, "none 200000"),
        ("/w/a", "a%00b", "none 3"),
        ("/w/nul%00", "b", "none 1"),
        ("/w/a", "last", "last 0"),
    ];
    for (count, (key, value, expected)) in cases.into_iter().enumerate() {
        assert!(test.instance.request("PUT", &format!("/v2/keys{key}"), &format!("value={value}")).status < 300);
        // The programs of several events run at the same time, so the test waits for each.
        wait_until("the program", || read(&test.path("out")).lines().count() > count);
        assert_eq!(read(&test.path("out")).lines().last(), Some(expected), "{key}");
    }
    assert!(!watch.has_exited());
}

#[test]
fn keys_and_values_may_contain_any_bytes() {
    let test = ToolTest::new();
    let run = |command: &str, args: &[&[u8]]| {
        let mut command = test.command(PATIENT_RINGCTL, &[command], &[]);
        command.args(args.iter().map(|bytes| OsStr::from_bytes(bytes))).output().expect("ringctl runs")
    };
    assert!(run("set", &[b"/raw\xff", b"v\xfe"]).status.success());
    assert_eq!(test.instance.request("PUT", "/v2/keys/raw%FF?prevValue=v%FE", "value=w").status, 200);
    assert_eq!(text(&run("get", &[b"/raw\xff"]).stdout), "w\n");
    assert!(run("rm", &[b"/raw\xff"]).status.success());
}

#[test]
fn watches_and_snapshots_of_the_v3_api_continue_with_another_member() {
    const KEYS: usize = 12;
    let mut cluster = Cluster::new(3, &[]).started();
    cluster.move_leader(1);
    let endpoints: Vec<String> = cluster.nodes.iter().map(|node| node.address().to_string()).collect();
    let out = cluster.scratch.path().join("events");
    let mut watch = Command::new(PATIENT_RINGCTL);
    watch.env("RINGCTL_PROGRAM", &*RINGCTL).env("ETCDCTL_API", "3").stdin(Stdio::null());
    watch.args(["--endpoints", &endpoints.join(","), "watch", "--prefix", "k", "--rev=1"]);
    let _watch = ProcessGroup::spawn(watch.stdout(File::create(&out).expect("a scratch file")));
    let put = |endpoints: &str, n: usize| {
        let output = ringctl("3", &["--endpoints", endpoints, "put", &format!("k{n}"), &n.to_string()]);
        assert!(output.status.success(), "{output:?}");
    };
    let events = |count: usize| (0..count).map(|n| format!("PUT\nk{n}\n{n}\n")).collect::<String>();
    put(&endpoints[1], 0);
    wait_until("the first event", || read(&out) == events(1));

    // The first endpoint stops responding.
    cluster.kill(0);
    (1..KEYS).for_each(|n| put(&endpoints.join(","), n));
    wait_until("all events", || read(&out).len() >= events(KEYS).len());
    assert_eq!(read(&out), events(KEYS));

    let file = cluster.scratch.path().join("snapshot.db");
    let output = ringctl("3", &["--endpoints", &endpoints.join(","), "snapshot", "save", &file.display().to_string()]);
    assert_eq!(text(&output.stdout), format!("Snapshot saved at {}\n", file.display()), "{output:?}");
    // Pages of 4 KiB and a hash.
    assert_eq!(std::fs::metadata(&file).expect("the file").len() % 4096, 32);
}

#[test]
fn commands_about_members_print_hexadecimal_ids_in_json() {
    let test = ToolTest::new();
    let run = |command: &str| -> serde_json::Value {
        let output = ringctl_with(&test.instance, "3", &Vec::from_iter(command.split(' ')));
        serde_json::from_str(&output).expect("JSON")
    };

    let mut expected = run("member list -w json");
    for path in ["/header/cluster_id", "/header/member_id", "/members/0/ID"] {
        let id = expected.pointer_mut(path).expect("an ID");
        *id = format!("{:x}", id.as_u64().expect("a number")).into();
    }
    assert_eq!(run("member list -w json --hex"), expected);

    let added = run(&format!("member add new --learner --peer-urls=http://127.0.0.1:{} -w json --hex", free_port()));
    assert!(added["member"]["ID"].is_string());
    assert!(run("get key -w json --hex")["header"]["member_id"].is_u64());
}
