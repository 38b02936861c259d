//! Runs ringd or etcd with given settings.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

use ringd::config::flags::IGNORED;
use ringd_testkit::{Server, free_port, scratch, wait_for, without_settings};

/// The name that the settings of the following tests give to the member.
const NAME: &str = "odd";

/// The exit code and output of a program.
pub struct RunResult {
    pub code: Option<i32>,
    pub out: String,
    pub err: String,
}

/// Runs a program in `dir` with these variables, and without other variables of etcd.
pub fn run(program: &str, dir: &Path, args: &[&str], variables: &[(&str, &str)]) -> RunResult {
    let mut command = without_settings(Command::new(program));
    let output =
        command.args(args).envs(variables.iter().copied()).current_dir(dir).output().expect("the program starts");
    let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
    RunResult { code: output.status.code(), out: text(output.stdout), err: text(output.stderr) }
}

pub fn ringd(dir: &Path, args: &[&str], variables: &[(&str, &str)]) -> RunResult {
    run(env!("CARGO_BIN_EXE_ringd"), dir, args, variables)
}

/// The name and default of each flag in the output of `etcd --help`.
pub fn etcd_flags(list: &str) -> BTreeMap<&str, &str> {
    let lines = list.lines().map(str::trim).filter_map(|line| line.strip_prefix("--"));
    lines
        .map(|line| line.split_once(' ').unwrap_or((line, "")))
        .map(|(name, value)| (name, value.trim_matches('\'')))
        .collect()
}

/// Checks that a server starts with unusual settings and has the name [`NAME`]. `configure`
/// sets flags or variables of the command. The data directory and the URLs are flags, unless `configure` returns a
/// function, which receives them as lines of YAML and returns a configuration file.
fn check_start(program: &Path, configure: impl Fn(&mut Command, &Path) -> Option<fn(&str) -> String>) {
    let scratch = scratch();
    let (client, peer) = (free_port(), free_port());
    let lines = [
        ("data-dir", scratch.path().join("data").display().to_string()),
        ("listen-client-urls", format!("http://127.0.0.1:{client}")),
        ("advertise-client-urls", format!("http://127.0.0.1:{client}")),
        ("listen-peer-urls", format!("http://127.0.0.1:{peer}")),
        ("enable-v2", "true".to_owned()),
    ];
    let mut command = without_settings(Command::new(program));
    if let Some(file) = configure(&mut command, scratch.path()) {
        let lines: String = lines.iter().map(|(key, value)| format!("{key}: {value}\n")).collect();
        let path = scratch.path().join("odd.yml");
        std::fs::write(&path, file(&lines)).expect("a file");
        command.arg("--config-file").arg(path);
    } else {
        command.args(lines.iter().map(|(key, value)| format!("--{key}={value}")));
    }
    let server = Server::spawn(command);
    let members = wait_for(&format!("{} to serve", program.display()), || {
        assert!(!server.has_exited(), "{}: {}", program.display(), server.stderr());
        let response = ringd_testkit::Client::open(client).ok()?.try_request("GET", "/v2/members", "").ok()?;
        (response.status == 200).then(|| response.json())
    });
    assert_eq!(members["members"][0]["name"], NAME, "{}", program.display());
}

fn start_with_undocumented_flags(program: &Path) {
    check_start(program, |command, _| {
        command.args(IGNORED.iter().map(|name| format!("--{name}=1")));
        command.args(["--log-output=stderr", "--quota-backend-bytes=-1", "--unsafe-no-fsync", "--metrics=x", "--name"]);
        command.arg(NAME);
        None
    });
}

fn start_with_repeated_keys_and_several_documents(program: &Path) {
    check_start(program, |_, _| {
        Some(|lines| {
            format!(
                "name: a\nheartbeat-interval: x\nname: {NAME}\n{lines}heartbeat-interval: 50\n---\nname: b\n[ : ]]\n"
            )
        })
    });
}

fn start_with_the_default_cluster_and_no_advertised_urls(program: &Path) {
    check_start(program, |_, _| {
        Some(|lines| {
            let lines: Vec<&str> = lines.lines().filter(|line| !line.starts_with("advertise")).collect();
            format!("name: {NAME}\ninitial-cluster: default=http://localhost:2380\n{}\n", lines.join("\n"))
        })
    });
}

fn start_with_a_large_request_limit_and_unused_tls_files(program: &Path) {
    check_start(program, |command, _| {
        command.args(["--name", NAME, "--max-request-bytes=104857600", "--cert-file=none.crt", "--key-file=none.key"]);
        None
    });
}

/// systemd doesn't support comments after values: it reads `ETCD_INITIAL_CLUSTER_TOKEN=a # b` as `a # b`, and
/// `ETCD_WAL_DIR="x" # c` as `x# c`.
fn start_with_comments_and_empty_variables(program: &Path) {
    check_start(program, |command, scratch| {
        command.envs([("ETCD_NAME", NAME), ("ETCD_INITIAL_CLUSTER_TOKEN", "a # b"), ("ETCD_CORS", "")]);
        command.env("ETCD_WAL_DIR", scratch.join("x# c")).env("ETCD_SNAPSHOT", "1");
        None
    });
}

/// Starts ringd or etcd with each kind of unusual settings.
pub fn check_unusual_settings(program: &Path) {
    start_with_undocumented_flags(program);
    start_with_repeated_keys_and_several_documents(program);
    start_with_the_default_cluster_and_no_advertised_urls(program);
    start_with_a_large_request_limit_and_unused_tls_files(program);
    start_with_comments_and_empty_variables(program);
}
