//! Flags, variables, configuration files and `--check-config`, compared with a real etcd where one is installed.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use ringd::config::flags::{self, FLAGS, FlagGroup, FlagKind, FlagStatus, IGNORED};
use ringd_testkit::authority::CertificateFiles;
use ringd_testkit::{Instance, Server, free_port, scratch, without_settings};
use serde_json::json;

use super::starts::{check_unusual_settings, etcd_flags, ringd, run};

/// The flags in the output of `etcd --help` of version 3.4.23, with their defaults.
const ETCD_FLAGS: &str = include_str!("etcd-flags.txt");
/// The flags of etcd 3.5 to 3.7 and of 3.4.31. The first lines describe the format.
const LATER_FLAGS: &str = include_str!("etcd-flags-later.txt");
/// Flags whose default isn't the text that etcd's help shows, with the reason.
const DIFFERENT_DEFAULTS: &[(&str, &str)] = &[
    ("data-dir", "etcd shows the template of the same default"),
    ("initial-cluster", "the same default, made of the name and the advertised URL"),
    ("enable-v2", "earlier releases always served the v2 API"),
    ("max-snapshots", "one more than the newest protects against damage, and each one takes disk space"),
    ("logger", "etcd's formats can be chosen by their names"),
    ("max-concurrent-streams", "the same default, written as a number"),
    ("experimental-corrupt-check-time", "members compare their states by default"),
];

#[test]
fn every_flag_of_etcd_is_supported_or_has_a_reason() {
    let listed = etcd_flags(ETCD_FLAGS);
    assert!(listed.len() >= 80, "{}", listed.len());
    for (name, default) in &listed {
        let flag = flags::find(name).unwrap_or_else(|| panic!("--{name} is not in the table"));
        assert_eq!(flag.variable(), Some(format!("ETCD_{}", name.to_uppercase().replace('-', "_"))));
        let shown = if *name == "data-dir" { "" } else { flag.default };
        let differs = DIFFERENT_DEFAULTS.iter().any(|(known, _)| known == name);
        assert!(differs || shown == *default, "--{name}: {shown:?} and etcd's {default:?}");
        if let FlagStatus::NoEffect(reason) = flag.status {
            assert!(reason.len() > 10, "--{name} says why: {reason}");
        }
    }
    // Flags that etcd accepts, but doesn't show in its help.
    for name in
        ["enable-grpc-gateway", "unsafe-no-fsync", "experimental-enable-lease-checkpoint-persist", "config-file"]
    {
        assert!(flags::find(name).is_some(), "{name}");
    }
}

#[test]
fn a_configuration_file_replaces_flags_and_variables() {
    let instance = Instance::new();
    let scratch = scratch();
    let file = scratch.path().join("ringd.yml");
    let (client, peer) = (instance.client_port, instance.peer_port);
    let text = format!(
        "name: from-file\ndata_dir: {}\nlisten-client-urls: http://127.0.0.1:{client}\nadvertise-client-urls: \
         http://127.0.0.1:{client}\nlisten-peer-urls: http://127.0.0.1:{peer}\ninitial-advertise-peer-urls: \
         http://127.0.0.1:{peer}\ninitial-cluster: from-file=http://127.0.0.1:{peer}\ninitial-cluster-state: auto\n\
         wal-dir:\nlogger: capnslog\n\
         client-transport-security:\n  cert-file:\n",
        instance.data_dir.display()
    );
    std::fs::write(&file, text).expect("a file");
    let mut command = Command::new(env!("CARGO_BIN_EXE_ringd"));
    command.env("ETCD_CONFIG_FILE", &file).env("ETCD_NOPE", "1").args(["--name", "from-flag"]);
    let server = instance.started(Server::spawn(command));
    let members = instance.request("GET", "/v2/members", "").json();
    assert_eq!(members["members"][0]["name"], "from-file");
    let log = server.stderr();
    let shown = file.display();
    assert!(
        log.contains(&format!(
            "I | etcdmain: Loading server configuration from {:?}. Other configuration command line flags and environment \
         variables will be ignored if provided.",
            shown.to_string()
        )),
        "{log}"
    );
    assert!(log.contains("W | etcdmain: ignored beside") && log.contains("--name, ETCD_NOPE"), "{log}");
}

#[test]
fn the_sample_file_of_etcd_is_valid() {
    let scratch = scratch();
    let sample = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/operation/etcd.conf.yml");
    let result = ringd(scratch.path(), &["--check-config", "--config-file", sample], &[]);
    assert_eq!((result.code, result.err.as_str()), (Some(0), ""), "{}", result.out);
    for part in ["--name=sample  (file, line 4)", "--logger=zap", "the configuration is good", "sample.etcd"] {
        assert!(result.out.contains(part), "{part}: {}", result.out);
    }
    assert!(!result.out.contains("unknown key"), "{}", result.out);
}

#[test]
fn check_config_finds_errors_of_a_start_and_writes_nothing() {
    let scratch = scratch();
    let files = CertificateFiles::new();
    let dir = scratch.path();
    std::fs::write(dir.join("a-file"), "").expect("a file");
    std::fs::write(dir.join("bad.yml"), "name: x\nsnapshot-count: many\n").expect("a file");
    let before = listing(dir);
    let (cert, key, other) = (files.text("good.crt"), files.text("good.key"), files.text("foreign.crt"));
    let check = |args: &[&str]| ringd(dir, &[&["--check-config"], args].concat(), &[]);

    let good = check(&["--name", "x", "--cert-file", &cert, "--key-file", &key, "--pre-vote"]);
    assert_eq!(good.code, Some(0), "{}{}", good.out, good.err);
    for part in [
        "--name=x  (flag)",
        "x=http://localhost:2380",
        "heartbeat 100 ms, election 1000 ms",
        "warning: --pre-vote has no effect",
        "warning: The scheme of client url",
        "the configuration is good",
    ] {
        assert!(good.out.contains(part), "{part}: {}", good.out);
    }
    let by_variable = ringd(dir, &["--check-config"], &[("ETCD_NAME", "v"), ("ETCD_NOPE", "1")]);
    assert!(by_variable.out.contains("--name=v  (variable)"), "{}", by_variable.out);
    assert!(by_variable.out.contains("warning: unrecognized environment variable ETCD_NOPE=1"), "{}", by_variable.out);
    let others = ["--check-config", "--initial-cluster=default=http://localhost:2380,b=http://127.0.0.1:1"];
    let auto = ringd(dir, &others, &[("ETCD_INITIAL_CLUSTER_STATE", "auto")]);
    assert!(auto.out.contains("otherwise bootstraps it with the others"), "{}", auto.out);

    for (args, error) in [
        (&["--cert-file", "none.crt", "--key-file", &key][..], "open none.crt: no such file or directory"),
        (&["--cert-file", &other, "--key-file", &key], "tls: "),
        (&["--cert-file", &cert, "--key-file", &cert], "failed to find any PEM data in key input"),
        (&["--peer-trusted-ca-file", "a-file"], "failed to find any PEM data"),
        (&["--data-dir", "a-file/x"], "cannot use directory a-file/x"),
        (&["--wal-dir", "a-file"], "cannot use directory a-file: a-file: not a directory"),
        (&["--log-outputs", "none/log"], "cannot log to none/log: none: no such file or directory"),
        (&["--initial-cluster", "b=http://127.0.0.1:1"], "couldn't find local name \"default\""),
    ] {
        let result = check(args);
        assert_eq!(result.code, Some(1), "{args:?}: {}", result.out);
        assert!(result.out.contains(error), "{args:?}: {}", result.out);
        assert!(result.out.ends_with("the configuration cannot be used\n"), "{}", result.out);
    }
    for (args, code, error) in [
        (&["--nope"][..], 2, "flag provided but not defined: -nope"),
        (&["--config-file", "bad.yml"], 1, "bad.yml:2: \"snapshot-count\": invalid value \"many\""),
        (&["--discovery-token", "x"], 1, "both --discovery-token and --discovery-endpoints must be set"),
    ] {
        let result = check(args);
        assert_eq!(result.code, Some(code), "{args:?}");
        assert!(result.err.contains(error), "{args:?}: {}", result.err);
    }
    assert_eq!(listing(dir), before, "the check has written a file");
}

#[test]
fn check_config_warns_of_a_quota_that_the_disk_cannot_hold() {
    let instance = Instance::new();
    let warns = |quota| {
        let result =
            instance.command().args(["--check-config", "--quota-backend-bytes", quota]).output().expect("a program");
        assert!(result.status.success(), "{result:?}");
        String::from_utf8_lossy(&result.stdout).contains("but the disk has room for only")
    };
    assert_eq!(["1MiB", "1000PiB", "-1"].map(warns), [false, true, false]);

    let _server = instance.start();
    assert_eq!(["1MiB", "1000PiB"].map(warns), [false, true]);
}

#[test]
fn check_config_works_for_a_running_member() {
    let instance = Instance::new();
    let server = instance.start();
    let mut command = instance.command();
    let result = command.args(["--check-config"]).output().expect("the program starts");
    let text = String::from_utf8_lossy(&result.stdout);
    assert!(result.status.success(), "{text}");
    assert!(text.contains("a member that has been started before"), "{text}");
    assert_eq!(instance.request("GET", "/health", "").status, 200);
    drop(server);
}

#[test]
fn data_directories_that_other_users_can_read_cause_a_warning() {
    let instance = Instance::new();
    std::fs::create_dir(&instance.data_dir).expect("a directory");
    for (mode, has_warning) in [(0o755, true), (0o700, false)] {
        std::fs::set_permissions(&instance.data_dir, std::fs::Permissions::from_mode(mode))
            .expect("a directory of this user");
        let checked = instance.command().arg("--check-config").output().expect("the program starts");
        assert!(checked.status.success());
        let log = instance.start().stderr();
        for result in [String::from_utf8_lossy(&checked.stdout).into_owned(), log] {
            let remedy = format!("possible unprivileged access to the data: chmod 700 {}", instance.data_dir.display());
            let lines = result.lines().filter(|line| line.contains("check file permission") && line.contains(&remedy));
            assert_eq!(lines.count(), usize::from(has_warning), "{mode:o}: {result}");
        }
    }
}

fn listing(dir: &Path) -> Vec<String> {
    let mut names: Vec<String> = std::fs::read_dir(dir)
        .expect("a directory")
        .map(|entry| entry.expect("an entry").file_name().to_string_lossy().into_owned())
        .collect();
    names.sort();
    names
}

#[test]
fn manual_pages_and_completions_list_all_flags() {
    let scratch = scratch();
    let page = ringd(scratch.path(), &["--markdown"], &[]).out;
    let stored = include_str!("../../tools/manual/src/settings.md");
    assert!(page == stored, "run `cargo run -- --markdown > tools/manual/src/settings.md`");
    let man = ringd(scratch.path(), &["--man"], &[]).out.replace("\\-", "-");
    let bash = ringd(scratch.path(), &["--completion", "bash"], &[]).out;
    for flag in FLAGS {
        assert!(page.contains(&format!("| `--{}` |", flag.name)), "{}", flag.name);
        assert!(man.contains(&format!("--{}", flag.name)), "{} in the manual", flag.name);
        assert!(bash.contains(&format!("--{}", flag.name)), "{} in the completion", flag.name);
        assert!(
            flag.group == FlagGroup::About || flag.variable().is_some_and(|name| page.contains(&name)),
            "{}",
            flag.name
        );
    }
    for part in [".TH ringd 1", ".SH EXIT STATUS", ".SH SIGNALS"] {
        assert!(man.contains(part), "{part}");
    }
    for shell in ["zsh", "fish"] {
        assert!(ringd(scratch.path(), &["--completion", shell], &[]).out.contains("listen-client-urls"), "{shell}");
    }
    assert_eq!(ringd(scratch.path(), &["--completion", "csh"], &[]).code, Some(2));
}

#[test]
fn under_the_name_etcd_the_version_begins_with_the_line_of_etcd() {
    let scratch = scratch();
    let link = scratch.path().join("etcd");
    std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_ringd"), &link).expect("a link");

    let own = ringd(scratch.path(), &["--version"], &[]).out;
    assert!(own.starts_with("ringd Version: "), "{own}");
    let linked = run(link.to_str().expect("UTF-8"), scratch.path(), &["--version"], &[]).out;
    assert_eq!(linked, format!("etcd Version: {}\n{own}", ringd::config::ETCD_LEVEL));
}

/// The name, the value and the key in a configuration file of each flag in [`LATER_FLAGS`] that has a value.
fn later_flags(fill: impl Fn(&str) -> String) -> Vec<(&'static str, String, &'static str)> {
    let lines = LATER_FLAGS.lines().filter_map(|line| line.strip_prefix("--"));
    let flags = lines.map(|line| {
        let words: Vec<&str> = line.split(' ').collect();
        (words[0], fill(words[1]), *words.get(2).unwrap_or(&words[0]))
    });
    flags.filter(|(_, value, _)| value != "''").collect()
}

/// A configuration file in the form of etcd's files. JSON is YAML, too.
fn later_file(settings: &[(&str, String, &str)]) -> String {
    let mut root = json!({});
    for (name, value, key) in settings.iter().filter(|(name, ..)| !IGNORED.contains(name)) {
        let mut field = &mut root;
        for part in key.split('.') {
            field = &mut field[part];
        }
        let is_text = flags::find(name).is_some_and(|flag| matches!(flag.kind, FlagKind::Text | FlagKind::Exact));
        *field = if is_text { json!(value) } else { serde_json::from_str(value).unwrap_or_else(|_| json!(value)) };
    }
    root.to_string()
}

#[test]
fn all_settings_of_later_versions_of_etcd_start_ringd() {
    let files = CertificateFiles::new();
    for source in ["flags", "variables", "a file"] {
        let scratch = scratch();
        let instance = Instance::at(&scratch.path().join("data"));
        let url = || format!("http://127.0.0.1:{}", free_port());
        let mut placeholders = vec![
            ("{client}", instance.client_url()),
            ("{peer}", instance.peer_url.clone()),
            ("{http}", url()),
            ("{metrics}", url()),
            ("{dir}", scratch.path().display().to_string()),
        ];
        let names = ["{good.crt}", "{good.key}", "{ca.crt}", "{crl.pem}"];
        placeholders.extend(names.map(|name| (name, files.text(name.trim_matches(['{', '}'])))));
        let fill =
            |text: &str| placeholders.iter().fold(text.to_owned(), |text, (name, value)| text.replace(name, value));
        let settings = later_flags(fill);
        assert!(settings.len() > 130, "{}", settings.len());
        let mut command = without_settings(Command::new(env!("CARGO_BIN_EXE_ringd")));
        match source {
            "flags" => _ = command.args(settings.iter().map(|(name, value, _)| format!("--{name}={value}"))),
            "variables" => {
                _ = command.envs(settings.iter().map(|(name, value, _)| (flags::etcd_variable(name), value)))
            }
            _ => {
                let path = scratch.path().join("etcd.yml");
                std::fs::write(&path, later_file(&settings)).expect("a file");
                command.arg("--config-file").arg(path);
            }
        }
        let server = instance.started(Server::spawn(command));
        let log = server.stderr();
        assert!(!log.contains("unknown key") && !log.contains("unrecognized"), "{source}: {log}");
        for (name, value, _) in &settings {
            let Some(flag) = flags::find(name) else { continue };
            if let FlagStatus::NoEffect(reason) = flag.status
                && *value != flag.default
            {
                let notice = format!("--{name} has no effect: {reason}");
                assert_eq!(log.matches(&notice).count(), 1, "{source}: {notice}: {log}");
            }
        }
    }
}

#[test]
fn unusual_settings_are_accepted() {
    check_unusual_settings(&ringd_testkit::ringd_program());
}
