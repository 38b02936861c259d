//! The choice of the API by `ringctl`, and its hints about the other API.

use ringd_testkit::build_program;

use super::common::{RINGCTL, ToolTest, all_text, text};
use super::ringctl::at_terminal;
use super::without_v2::{LIMITS, RECIPE, ROOT, V2, V3, check_without_v2, run_at, succeed};

/// Runs ringctl without `ETCDCTL_API`. Returns the exit code, standard output and standard error.
fn run(test: &ToolTest, line: &str) -> (Option<i32>, String, String) {
    run_at(&test.instance, line, &[])
}

#[test]
fn commands_and_options_of_only_one_api_select_it() {
    let test = ToolTest::new();
    let success = |output: &str| (Some(0), output.to_owned(), String::new());
    for (line, output) in [
        ("put message v3", "OK\n"),
        ("set /message v2", "v2\n"),
        // Both APIs have `get` and `user`, so an option or a subcommand can select the API.
        ("get message", "v2\n"),
        ("get --prefix message", "message\nv3\n"),
        ("get message --print-value-only", "v3\n"),
        ("--limit=1 get message", "message\nv3\n"),
        ("get --quorum message", "v2\n"),
        // Commands of the v2 API ignore unknown options after a key, so older scripts may contain these.
        ("get message --endpoints http://127.0.0.1:1", "v2\n"),
        ("get message --nope", "v2\n"),
        ("user list", ""),
        ("user add root:v3 --no-password", "User root:v3 created\n"),
        ("user delete root:v3", "User root:v3 deleted\n"),
        ("del message", "1\n"),
        ("ls", "/message\n"),
    ] {
        assert_eq!(run(&test, line), success(output), "{line}");
    }
    // Flags before the command, help, and commands without a server.
    assert!(run(&test, "-w json get message").1.starts_with("{\"header\":{"));
    assert!(run(&test, "-o json get message").1.starts_with("{\"action\":\"get\""));
    assert!(
        run(&test, "help put").1.contains("--ignore-lease") && run(&test, "put --help").1.contains("--ignore-lease")
    );
    assert!(run(&test, "help set").1.contains("--swap-with-value"));
    assert!(run(&test, "version").1.starts_with("etcdctl version: 3."));
}

#[test]
fn errors_are_those_of_the_api_that_knows_the_command() {
    let test = ToolTest::new();
    for (line, code, error) in [
        // Typing errors don't become commands of the v3 API, which can be abbreviated.
        ("ge message", 3, "No help topic for 'ge'\n"),
        ("member lst", 3, "No help topic for 'lst'\n"),
        ("get --nope message", 1, "flag provided but not defined: -nope\n"),
        ("put message", 128, "Error: put command needs 1 argument and input from stdin or 2 arguments\n"),
        (
            "get --limit=x message",
            1,
            "Error: invalid argument \"x\" for \"--limit\" flag: strconv.ParseInt: parsing \"x\"",
        ),
        ("put --nope a b", 1, "Error: unknown flag: --nope\n"),
    ] {
        let (found, _, errors) = run(&test, line);
        assert!(found == Some(code) && errors.starts_with(error), "{line}: {found:?} {errors}");
    }
}

#[test]
fn hints_at_a_terminal_mention_the_other_api() {
    let test = ToolTest::new();
    for (line, env, expected) in [
        ("get none", V2, "API 3 has its own keys: ETCDCTL_API=3 ringctl get"),
        ("get none", V3, "API 2 has its own keys: ETCDCTL_API=2 ringctl get"),
        ("user list", V3, "API 2 has its own users: ETCDCTL_API=2 ringctl user list"),
        ("user add root:pw", &[], "This applies to API 2. API 3 is unchanged"),
        ("user add root:pw", V3, "This applies to API 3. API 2 is unchanged"),
        ("auth enable", V3, "Warning: API 2 (v2) is still open"),
        ("get none", &[], "API 3 may have this key"),
        ("log none", V3, "Log in with --user"),
        ("defrag", V3, "Log in with --user"),
        ("auth enable", &[], "Log in with --username"),
        ("-u root:pw auth enable", &[], "Authentication Enabled"),
        ("member list --endpoints x", &[("ETCDCTL_API", "2")], "ringctl --endpoints ... member list"),
    ] {
        let output = at_terminal(&test, line, env);
        assert!(output.contains(expected), "{line} {env:?}: {output:?}");
    }
    // Scripts get the output of etcdctl.
    assert_eq!(all_text(&test.ringctl(&["--username", "root:pw", "user", "add", "al:pw"])), "User al created\n");
    assert!(!all_text(&test.ringctl(&["--username", "root:pw", "get", "none"])).contains("API 3"));
}

#[test]
fn scripts_for_v2_need_no_further_requests() {
    let test = ToolTest::new();
    for line in ["set /a 1", "get /a", "--no-sync get /a", "member list", "cluster-health", "ls"] {
        let line = format!("--debug {line}");
        assert_eq!(run(&test, &line), run_at(&test.instance, &line, V2), "{line}");
    }
    for line in ["get /none", "get /a/b", "get /", "get", "user add", "member remove"] {
        assert_eq!(run(&test, line), run_at(&test.instance, line, V2), "{line}");
    }
    let nowhere = "--endpoints http://127.0.0.1:1";
    for line in ["get /a", "user add", "user list", "--no-sync user list"].map(|line| format!("{nowhere} {line}")) {
        assert_eq!(run(&test, &line), run_at(&test.instance, &line, V2), "{line}");
    }
}

#[test]
fn endpoints_without_a_scheme_select_v3() {
    let test = ToolTest::new();
    let (url, address) = (test.instance.client_url(), format!("127.0.0.1:{}", test.instance.client_port));
    succeed(&test.instance, "set k v2", &[]);
    succeed(&test.instance, "put k v3", &[]);
    for line in [
        format!("--endpoints={address} get k"),
        format!("get k --endpoints {address}"),
        format!("--timeout 60s --endpoints {url},localhost:1 get k"),
        format!("--endpoints 127.0.0.1:1,{address} get k"),
    ] {
        assert_eq!(succeed(&test.instance, &line, &[]), "k\nv3\n", "{line}");
    }
    assert!(succeed(&test.instance, "member list", &[("ETCDCTL_ENDPOINTS", &address)]).contains(", started, "));

    // The v2 API ignores an option after the key, and can't reach its endpoint.
    let line = format!("get k --endpoints {url}");
    assert_eq!(succeed(&test.instance, &line, &[("ETCDCTL_ENDPOINTS", "http://127.0.0.1:1")]), "k\nv3\n");
}

#[test]
fn get_prints_the_v3_key_if_v2_has_none() {
    let test = ToolTest::new();
    let server = &test.instance;
    for line in ["put k v3", "put /file/k v3", "set /file v2"] {
        succeed(server, line, &[]);
    }
    assert_eq!(succeed(server, "get /file/k", &[]), "/file/k\nv3\n");
    for flags in ["--no-sync".to_owned(), format!("--endpoints http://127.0.0.1:1,{}", server.client_url())] {
        assert_eq!(succeed(server, &format!("{flags} get k"), &[]), "k\nv3\n");
    }
    for (line, env) in [("get k", V2), ("get --quorum k", &[]), ("-o json get k", &[])] {
        assert_eq!(run_at(server, line, env).0, Some(4), "{line}");
    }

    for line in RECIPE.into_iter().chain(["--user root:pw user add al:pw"]) {
        succeed(server, line, V3);
    }
    let missing = run_at(server, "get k", V2);
    for user in ["", "root", "root:wrong", "al:pw"] {
        assert_eq!(run_at(server, "get k", &[("ETCDCTL_USER", user)]), missing, "{user}");
    }
    assert_eq!(succeed(server, "get k", ROOT), "k\nv3\n");
    assert_eq!(succeed(server, "-u root:pw get k", &[]), "k\nv3\n");
}

#[test]
fn commands_about_the_history_use_the_api_of_the_moment_or_the_key() {
    let test = ToolTest::new();
    for line in ["set /both v2", "put /both first", "put /both second", "put /only first", "put /gone v3", "del /gone"]
    {
        assert_eq!(run(&test, line).0, Some(0), "{line}");
    }
    for line in ["set /earlier v2", "rm /earlier", "put /earlier v3"] {
        assert_eq!(run(&test, line).0, Some(0), "{line}");
    }

    for (line, expected) in [
        ("restore /both --at rev:2", "OK\n"),
        ("get /both", "v2\n"),
        ("get /both --print-value-only", "first\n"),
        ("show /both --at now", "v2\n"),
        ("show /only --at now", "first\n"),
        ("restore /gone", "OK\n"),
        ("restore /earlier", "v2\n"),
    ] {
        assert_eq!(run(&test, line).1, expected, "{line}");
    }
    assert!(run(&test, "log /only").1.contains("rev:4"));
}

#[test]
fn the_usual_commands_protect_the_keys_of_v3_and_then_of_v2() {
    let test = ToolTest::new();
    let server = &test.instance;
    let link = test.path("etcdctl");
    std::os::unix::fs::symlink(&*RINGCTL, &link).expect("a link");
    let mut last = String::new();
    for line in ["put salary 1"].into_iter().chain(RECIPE) {
        let output = test.command(&link, &line.split(' ').collect::<Vec<_>>(), &LIMITS).output().expect("it runs");
        assert!(output.status.success(), "{line}: {output:?}");
        last = text(&output.stderr);
    }
    assert!(last.starts_with("Warning: API 2 (v2) is still open"), "{last}");
    assert!(run(&test, "put salary 2").2.contains("user name is empty"));

    // Without a login, the keys can't be counted.
    assert!(run(&test, "user add eve:pw").2.contains("user name is empty"));
    assert_eq!(succeed(server, "user list", ROOT), "root\n");
    assert_eq!(succeed(server, "-u root:pw user list", &[]), "root\n");
    let members = succeed(server, "member list", ROOT);
    let update = format!("member update {} {}", members.split(':').next().expect("an ID"), server.peer_url);
    assert_eq!(run(&test, &update).0, Some(1));
    assert!(succeed(server, &update, ROOT).contains("updated in cluster"));

    // The remedy in the warning.
    for line in ["user add root:pw", "--username root:pw auth enable", "--username root:pw role remove guest"] {
        assert!(!succeed(server, line, V2).contains("open"), "{line}");
    }
    assert_eq!(run(&test, "set salary 2").0, Some(4));
    assert_eq!(succeed(server, "get salary", ROOT), "salary\n1\n");
    assert_eq!(succeed(server, "role list", ROOT), "root\n");
}

#[test]
fn the_usual_commands_say_that_they_used_v2_in_a_new_cluster() {
    let test = ToolTest::new();
    let [add, _, grant, enable] = RECIPE.map(|line| run(&test, line));
    assert_eq!(add, (Some(0), "User root created\n".to_owned(), String::new()));
    assert!(grant.0 == Some(1) && grant.2.contains("Set ETCDCTL_API=3, and repeat all commands"), "{grant:?}");
    assert!(enable.0 == Some(0) && enable.2.starts_with("Warning: API 3 (v3) is still open"), "{enable:?}");

    // Keys of the v3 API don't change the choice while v2 has users.
    succeed(&test.instance, "put k v", &[]);
    assert!(succeed(&test.instance, "-u root:pw user get root", &[]).starts_with("User: root\n"));

    // The remedy in the warning.
    for line in ["user add root:pw", "--user root:pw auth enable"] {
        assert!(!succeed(&test.instance, line, V3).contains("open"), "{line}");
    }
    assert_eq!(run(&test, "put k v").0, Some(1));
}

#[test]
fn scripts_that_select_the_api_are_warned_about_the_other_one() {
    let test = ToolTest::new();
    let server = &test.instance;
    succeed(server, "user add root:pw", V2);
    assert_eq!(succeed(server, "auth enable", V2), "Authentication Enabled\n");
    succeed(server, "-u root:pw auth disable", V2);
    succeed(server, "user add root:pw", V3);
    assert!(succeed(server, "auth enable", V2).contains("Warning: API 3 (v3) is still open"));
    succeed(server, "-u root:pw auth disable", V2);
    assert!(succeed(server, "auth enable", V3).contains(r#"{"level":"warn","msg":"API 2 (v2) is still open"#));
}

#[test]
fn commands_work_if_ringd_has_no_v2_api() {
    let test = ToolTest::with_flags(&["--enable-v2=false"]);
    check_without_v2(&test.instance);
    assert!(succeed(&test.instance, "log k", ROOT).contains("put"));
    assert_eq!(succeed(&test.instance, "show k --at 0s", ROOT), "v\n");

    for command in ["put", "get"] {
        let arguments = [command, "--target", &test.instance.client_url(), "--duration", "1s", "--warmup", "0s"];
        let output = test.command(build_program("ringbench"), &arguments, &[]).output().expect("ringbench runs");
        assert!(!output.status.success() && text(&output.stderr).contains("v2 API is off"), "{output:?}");
    }
}

#[test]
fn top_sends_its_login_for_the_hot_prefixes() {
    let test = ToolTest::new();
    succeed(&test.instance, "user add root:pw", V3);
    succeed(&test.instance, "auth enable", V3);
    let mut client = test.instance.connect();
    for n in 0..256 {
        assert_eq!(client.request("PUT", &format!("/v2/keys/jobs/{n}"), "value=1").status, 201);
    }
    assert!(succeed(&test.instance, "top --once", &[]).contains("1 of 1 members reached"));
    for line in ["-u root:pw top --once", "top --once --user root:pw"] {
        assert!(succeed(&test.instance, line, &[]).contains("/jobs"), "{line}");
    }
}

#[test]
fn log_shows_why_the_server_has_no_history() {
    let test = ToolTest::with_flags(&["--ringd-key-history=off"]);
    for env in [V2, V3] {
        let (code, _, errors) = run_at(&test.instance, "log k", env);
        assert!(code != Some(0) && errors.contains("--ringd-key-history"), "{errors}");
    }
}

#[test]
fn a_restore_of_a_file_names_the_command_for_snapshots() {
    let test = ToolTest::new();
    std::fs::write(test.path("monday"), "").expect("a file");
    for api in ["", "2", "3"] {
        let has_hint = |args: &[&str]| {
            let output = test.command(&*RINGCTL, args, &[("ETCDCTL_API", api)]).output().expect("ringctl runs");
            text(&output.stderr).contains("`ringctl snapshot restore FILE`")
        };
        assert!(has_hint(&["restore", "backup.db"]) && has_hint(&["restore", "--name=a", "backup.db"]), "{api}");
        assert!(has_hint(&["restore", "monday", "--data-dir=new"]), "{api}");
        assert!(!has_hint(&["restore", "key"]) && !has_hint(&["snapshot", "restore", "backup.db"]), "{api}");
    }
}
