//! Runs all commands in the README and the manual exactly as they are written.
//!
//! Each page has its own network namespace and directory. At the start of a section (`##`), no program is running and
//! there is a new shell, set up as the first page of the manual says, but the files of earlier sections exist. A block of `sh` must
//! succeed, or start a server, which runs until the end of the section. A block of `text` is the expected output of the last
//! commands. Numbers and ages in it may differ.
//!
//! Comments in the Markdown, which don't appear in the manual, control the test:
//!
//! * `<!-- not run: REASON -->`: the test skips the next block. `links.rs` lists the permitted reasons.
//! * `<!-- run before: COMMANDS -->`: the test also runs these commands, which can use [`SETUP_FUNCTIONS`]. `stop` ends all programs, and `interrupt` the
//!   newest one.
//! * `<!-- run on: infra1 infra2 -->`: the next commands run at the same time for each of these hosts, with `$name` and `$ip`.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Instant;

use ringd_testkit::{PATIENCE, build_program, scratch, wait_for, wait_until};
use rustix::process::Signal;

use super::pages::{HOSTS, PageStep, ROOT, pages, parse_page};
use crate::tools::common::{ProcessGroup, read};

/// Functions in place of two programs. `cargo run` and `cargo build --release` use the programs that are built already, and other
/// commands of cargo fail. For `curl`, the error status of a response is an error.
const FUNCTIONS: &str = r#"
cargo() {
    case $* in
        run) .built/ringd ;;
        'build --release') mkdir -p target && ln -sfn ../.built target/release ;;
        *) return 1 ;;
    esac
}
curl() { command curl --fail --silent --show-error --max-time 60 "$@"; }
"#;
/// Functions for the hidden commands. `member PROGRAM FLAG...` starts a member on a host. `wait_for_etcd ADDRESS` waits until etcd has
/// stored the version of its cluster. `write_settings` creates the file with the usual settings of a host.
const SETUP_FUNCTIONS: &str = r#"
member() {
    "$@" --name $name --data-dir $name.etcd --listen-client-urls http://$ip:2379 --advertise-client-urls http://$ip:2379 \
        --listen-peer-urls http://$ip:2380 --initial-advertise-peer-urls http://$ip:2380 \
        --initial-cluster ${cluster:-$name=http://$ip:2380}
}
member_of_three() {
    cluster=infra1=http://10.0.1.10:2380,infra2=http://10.0.1.11:2380,infra3=http://10.0.1.12:2380
    member ringd
}
write_settings() {
    printf 'ETCD_%s\n' NAME=$name DATA_DIR=$name.etcd INITIAL_CLUSTER_STATE=auto \
        LISTEN_CLIENT_URLS=http://$ip:2379 ADVERTISE_CLIENT_URLS=http://$ip:2379 \
        LISTEN_PEER_URLS=http://$ip:2380 INITIAL_ADVERTISE_PEER_URLS=http://$ip:2380 \
        INITIAL_CLUSTER=infra1=http://10.0.1.10:2380,infra2=http://10.0.1.11:2380,infra3=http://10.0.1.12:2380 > $name.conf
}
wait_for_etcd() {
    etcdctl --endpoints $1:2379 --command-timeout 60s put /message hello
    until curl http://$1:2379/version | grep -q 'cluster":"3.[4-9]'; do sleep 0.2; done
}
"#;
/// The output of programs that are ready, but don't end.
const READY: &[&str] = &[
    "ready to serve client requests",
    "serving client traffic insecurely",
    "v2 proxy started listening on client requests",
    "ready to proxy client requests",
    "Ctrl-C stops them",
    // `ringctl migrate` continues to copy changes.
    "equal at ",
];

/// The programs, the network and the directory of a page. They are dropped in this order.
struct PageRun {
    /// With their output files.
    running: Vec<(ProcessGroup, PathBuf)>,
    /// A process that keeps the network namespace open.
    network: ProcessGroup,
    dir: tempfile::TempDir,
    count: usize,
}

impl PageRun {
    fn new() -> Self {
        let dir = scratch();
        for name in ["tools", "tests"] {
            symlink(Path::new(ROOT).join(name), dir.path().join(name)).expect("a link");
        }
        let built = dir.path().join(".built");
        fs::create_dir(&built).expect("a directory");
        for name in ["ringd", "ringctl", "ringwal", "ringbench"] {
            symlink(build_program(name), built.join(name)).expect("a link");
        }

        let addresses = HOSTS.iter().map(|(_, ip)| format!("ip addr add {ip}/32 dev lo; "));
        let commands = format!("ip link set lo up; {} touch up; exec sleep 3600", addresses.collect::<String>());
        let mut holder = Command::new("unshare");
        holder.args(["--net", "sh", "-ec", &commands]).current_dir(dir.path()).stdin(Stdio::null());
        let mut network = ProcessGroup::spawn(&mut holder);
        wait_until("the network", || {
            assert!(!network.has_exited(), "cannot create a network namespace, which needs root");
            dir.path().join("up").exists()
        });
        Self { dir, network, running: Vec::new(), count: 0 }
    }

    /// Forgets the variables of earlier commands, and runs `setup`.
    fn open_shell(&mut self, setup: &str) {
        fs::write(self.dir.path().join(".exported"), "").expect("a file");
        self.run(setup, &[]);
    }

    /// Ends all programs like Ctrl-C.
    fn stop(&mut self) {
        self.running.iter().for_each(|(program, _)| program.signal(Signal::INT));
        for (mut program, _) in self.running.drain(..) {
            wait_until("the programs to end", || program.has_exited());
        }
    }

    /// Ends the newest program that still runs like Ctrl-C.
    fn interrupt(&mut self) {
        let program = self
            .running
            .iter_mut()
            .rev()
            .map(|(program, _)| program)
            .find_map(|program| (!program.has_exited()).then_some(program));
        let program = program.expect("a running program");
        program.signal(Signal::INT);
        wait_until("the program to end", || program.has_exited());
    }

    /// Starts commands, and returns the file with their output.
    fn start(&mut self, commands: &str, host: Option<&str>) -> (ProcessGroup, PathBuf) {
        self.count += 1;
        let output = self.dir.path().join(format!(".output-{}", self.count));
        let file = fs::File::create(&output).expect("a file");
        let mut command = Command::new("nsenter");
        command.args(["--net", "--target", &self.network.0.id().to_string()]);
        // Exported variables stay until the end of the section, unless the commands run in several shells.
        let save = if host.is_none() { "export -p > .exported" } else { "" };
        // `set -e` ignores a failure before `&&`, so the status is checked.
        let script = format!(". ./.exported\nset -eu\n{FUNCTIONS}{SETUP_FUNCTIONS}{commands}\n[ $? = 0 ]\n{save}\n");
        // A test that runs in the background of a shell ignores SIGINT, and so would its children.
        command
            .args(["env", "--default-signal=INT", "sh", "-c", &script])
            .current_dir(self.dir.path())
            .stdin(Stdio::null());
        command.stdout(file.try_clone().expect("a file")).stderr(file);
        // Only what every shell has.
        command.env_clear().envs(std::env::vars().filter(|(name, _)| name == "PATH" || name == "HOME"));
        if let Some(host) = host {
            let (name, ip) = HOSTS.iter().find(|(name, _)| *name == host).expect("a host of the examples");
            command.env("name", name).env("ip", ip);
        }
        (ProcessGroup::spawn(&mut command), output)
    }

    /// Runs commands until they succeed or are ready.
    fn run(&mut self, commands: &str, hosts: &[String]) {
        let begun = Instant::now();
        let started: Vec<_> = if hosts.is_empty() {
            vec![self.start(commands, None)]
        } else {
            hosts.iter().map(|host| self.start(commands, Some(host))).collect()
        };
        for (mut program, output) in started {
            wait_for("commands of the manual", || {
                // Read before the exit status, so that the status also shows a failure just after the ready message.
                let is_ready = READY.iter().any(|text| read(&output).contains(text));
                if let Some(status) = program.0.try_wait().expect("a child") {
                    assert!(status.success(), "{status} after:\n{commands}\n{}", self.outputs(&output));
                    return Some(());
                }
                // Fails before `wait_for` does, to show the outputs.
                let is_late = begun.elapsed() > PATIENCE * 9 / 10;
                assert!(is_ready || !is_late, "no end of:\n{commands}\n{}", self.outputs(&output));
                is_ready.then_some(())
            });
            self.running.push((program, output));
        }
    }

    /// An output, followed by those of the other programs.
    fn outputs(&self, first: &Path) -> String {
        let others = self.running.iter().map(|(_, output)| format!("--- {}", read(output)));
        format!("{}\n{}", read(first), others.collect::<Vec<_>>().join("\n"))
    }
}

/// Replaces each number by a zero, and removes what depends on numbers: indentation, and the unit of an age.
fn without_numbers(text: &str) -> String {
    let mut out = String::new();
    for c in text.lines().flat_map(|line| line.trim().chars().chain(['\n'])) {
        let c = if c.is_ascii_digit() { '0' } else { c };
        if c != '0' || !out.ends_with('0') {
            out.push(c);
        }
    }
    ["second", "seconds", "minutes"].iter().fold(out, |out, unit| out.replace(&format!("(0 {unit} ago)"), "(0 ago)"))
}

/// The commands with which the first page of the manual sets up a shell.
fn shell_setup() -> String {
    let (mut steps, _) = parse_page(&read(&Path::new(ROOT).join("tools/manual/src/README.md")));
    steps.retain(|step| *step != PageStep::Section);
    let [PageStep::Run { commands, .. }] = &steps[..] else { panic!("one block of commands: {steps:?}") };
    commands.clone()
}

fn has_commands(steps: &[PageStep]) -> bool {
    steps.iter().any(|step| matches!(step, PageStep::Run { .. }))
}

fn run_page(page: &str, setup: &str) {
    let (steps, _) = parse_page(&read(&Path::new(ROOT).join(page)));
    assert!(has_commands(&steps), "{page} has no commands");

    let mut run = PageRun::new();
    run.open_shell(setup);
    for step in &steps {
        match step {
            PageStep::Section => {
                run.stop();
                run.open_shell(setup);
            }
            PageStep::Stop => run.stop(),
            PageStep::Interrupt => run.interrupt(),
            PageStep::Run { commands, hosts } => run.run(commands, hosts),
            PageStep::Output(expected) => {
                let output = read(&run.running.last().expect("a block of text follows commands").1);
                assert_eq!(without_numbers(&output), without_numbers(expected), "{output}");
            }
        }
    }
    run.stop();
}

#[test]
fn readme() {
    run_page("README.md", "");
}

/// With an empty file of settings, the next block would found a cluster at the address of the new member.
#[test]
fn a_failed_member_add_leaves_no_settings() {
    let texts: Vec<String> = pages().iter().map(|page| read(page)).collect();
    let additions: Vec<&str> =
        texts.iter().flat_map(|text| text.lines()).filter(|line| line.contains("> join.env")).collect();
    assert!(!additions.is_empty());

    // No member runs in the network of the test.
    let mut run = PageRun::new();
    run.open_shell(&shell_setup());
    for addition in additions {
        run.run(&format!("{addition} || true\n[ ! -e join.env ]"), &[]);
    }
}

/// Defines a test for each page of the manual. An underscore stands for a hyphen in the name of the file.
macro_rules! tests_of_pages {
    ($($page:ident)*) => {
        $(#[test]
        fn $page() {
            run_page(&format!("tools/manual/src/{}.md", stringify!($page).replace('_', "-")), &shell_setup());
        })*

        #[test]
        fn every_page_with_commands_has_a_test() {
            let pages = pages().into_iter().filter(|page| has_commands(&parse_page(&read(page)).0));
            let names = pages.map(|page| page.file_stem().expect("a name").to_string_lossy().replace('-', "_"));
            let names: Vec<String> = names.filter(|name| name != "README").collect();
            assert_eq!(names, [$(stringify!($page)),*]);
        }
    };
}

tests_of_pages! {
    applications archive backups benchmarks certificates checklist clusters compaction configuration etcd_files etcd fleets
    history_reference history kubernetes learners migrate monitoring operating programs proxies quorum recipes rescue restore ringbench
    secure_cluster tls troubleshooting undo upgrade
}
