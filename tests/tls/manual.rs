//! Runs the commands of the manual's section "Secure a member" with other ports.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use ringd_testkit::{Server, build_program, free_port, scratch, wait_until};

/// The blocks of shell commands in a section of the manual.
fn command_blocks(section: &str) -> Vec<String> {
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("tools/manual/src/tls.md");
    let page = std::fs::read_to_string(page).expect("the manual");
    let text = page.split_once(&format!("\n## {section}\n")).expect("the section").1;
    let text = text.split("\n## ").next().expect("its text");
    text.split("```sh\n").skip(1).map(|rest| rest.split("```").next().expect("an end").to_owned()).collect()
}

fn shell(commands: &str, dir: &Path) -> Command {
    let programs: PathBuf = Path::new(env!("CARGO_BIN_EXE_ringd")).parent().expect("a directory").to_owned();
    let path = std::env::var_os("PATH").unwrap_or_default();
    let dirs = [programs].into_iter().chain(std::env::split_paths(&path));
    let mut shell = Command::new("sh");
    shell.arg("-euc").arg(commands).current_dir(dir).stdin(Stdio::null());
    shell.env("ETCDCTL_API", "3");
    shell.env("PATH", std::env::join_paths(dirs).expect("a PATH"));
    shell
}

fn run(commands: &str, dir: &Path) -> String {
    let output = shell(commands, dir).output().expect("a shell");
    assert!(output.status.success(), "{commands}\n{output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[test]
fn the_commands_of_the_manual_secure_a_member() {
    build_program("ringctl");
    let scratch = scratch();
    let dir = scratch.path();
    let (client_port, peer_port) = (free_port().to_string(), free_port().to_string());
    let blocks = command_blocks("Secure a member");
    let [create_certificates, start_server, use_client, revoke] = &blocks[..] else { panic!("4 blocks: {blocks:?}") };
    let with_ports = |commands: &str| commands.replace("2379", &client_port).replace("2380", &peer_port);
    let page = concat!(env!("CARGO_MANIFEST_DIR"), "/tools/manual/src/secure-cluster.md");
    run(&format!("sed -n '/^cat > ringd-ca/,/^chmod/p' '{page}' | sh -eu"), dir);
    run(create_certificates, dir);
    let server = Server::spawn(shell(&format!("exec {}", with_ports(start_server)), dir));
    server.wait_for_log("ready to serve client requests");
    let output = run(&with_ports(use_client), dir);
    assert!(output.contains("world"), "{output}");
    run(revoke, dir);
    wait_until("the revocation", || !shell(&with_ports(use_client), dir).output().expect("a shell").status.success());
    server.wait_for_log("transport: certificate serial ");
}
