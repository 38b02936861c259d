//! The address families on which a server listens, compared with etcd, with and without IPv6.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use ringd_testkit::{Server, etcd_program, free_port, ringd_program, scratch, wait_for, without_settings};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const LOOPBACKS: [IpAddr; 2] = [IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(Ipv6Addr::LOCALHOST)];
const BOTH: [bool; 2] = [true, true];
const IPV4: [bool; 2] = [true, false];
const IPV6: [bool; 2] = [false, true];

/// Whether the port accepts connections over IPv4, and over IPv6.
fn accepts(port: u16) -> [bool; 2] {
    LOOPBACKS.map(|ip| TcpStream::connect_timeout(&SocketAddr::new(ip, port), CONNECT_TIMEOUT).is_ok())
}

/// Starts a program whose listeners for clients, peers and metrics are at `host`. Returns their ports, or `None` if it
/// exits.
fn start(command: Command, host: &str, dir: &Path, flags: &[&str]) -> (Server, Option<[u16; 3]>) {
    let ports = [free_port(), free_port(), free_port()];
    let [client, peer, metrics] = ports;
    let mut command = without_settings(command);
    command.args(["--name", "x", "--data-dir"]).arg(dir);
    command.args(["--listen-client-urls", &format!("http://{host}:{client}")]);
    command.args(["--advertise-client-urls", &format!("http://127.0.0.1:{client}")]);
    command.args(["--listen-peer-urls", &format!("http://{host}:{peer}")]);
    command.args(["--initial-advertise-peer-urls", &format!("http://127.0.0.1:{peer}")]);
    command.args(["--initial-cluster", &format!("x=http://127.0.0.1:{peer}")]);
    command.args(["--listen-metrics-urls", &format!("http://{host}:{metrics}")]).args(flags);
    let server = Server::spawn(command);
    let serves = wait_for(&format!("the start at {host}"), || {
        let log = server.stderr();
        let serves = log.contains("ready to serve client requests") || log.contains("v2 proxy started listening");
        (serves || server.has_exited()).then_some(serves)
    });
    (server, serves.then_some(ports))
}

#[test]
fn unspecified_addresses_listen_on_ipv4_and_ipv6_as_in_etcd() {
    let scratch = scratch();
    for (number, program) in [ringd_program(), etcd_program()].iter().enumerate() {
        for (host, expected) in
            [("0.0.0.0", BOTH), ("[::]", BOTH), ("127.0.0.1", IPV4), ("localhost", IPV4), ("[::1]", IPV6)]
        {
            let dir = scratch.path().join(format!("{number}-{host}"));
            let (_member, ports) = start(Command::new(program), host, &dir, &[]);
            let found = ports.expect("the server is ready").map(accepts);
            assert_eq!(found, [expected; 3], "{} at {host}: clients, peers, metrics", program.display());
        }
        let dir = scratch.path().join(format!("{number}-proxy"));
        let (_proxy, ports) = start(Command::new(program), "0.0.0.0", &dir, &["--proxy", "on"]);
        assert_eq!(accepts(ports.expect("the server is ready")[0]), BOTH, "{} as a proxy", program.display());
    }
}

#[test]
fn without_ipv6_a_server_listens_on_ipv4() {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/operation/no_ipv6.py");
    let without = |program: &Path| {
        let mut command = Command::new("python3");
        command.arg(script).arg(program);
        command
    };
    let scratch = scratch();
    for (number, program) in [ringd_program(), etcd_program()].iter().enumerate() {
        for host in ["0.0.0.0", "[::]", "[::1]"] {
            let dir = scratch.path().join(format!("{number}-{host}"));
            let (server, ports) = start(without(program), host, &dir, &[]);
            let name = program.display();
            match ports {
                Some(ports) => assert!(host != "[::1]" && ports.map(accepts) == [IPV4; 3], "{name} at {host}"),
                None => assert!(host == "[::1]", "{name} at {host}: {}", server.stderr()),
            }
        }
    }
}
