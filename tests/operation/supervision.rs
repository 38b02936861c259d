//! Notifications to systemd.

use std::os::unix::net::UnixDatagram;
use std::time::{Duration, Instant};

use ringd_testkit::{Instance, PATIENCE, Server, free_port, scratch};

use super::common::SIGTERM;

const SIGCONT: i32 = 18;
const SIGSTOP: i32 = 19;

/// Starts a server with a notification socket, and with a watchdog interval of two seconds if `watchdog` is set.
fn spawn_supervised(instance: &Instance, watchdog: bool) -> (Server, UnixDatagram, tempfile::TempDir) {
    let dir = scratch();
    let path = dir.path().join("notify");
    let socket = UnixDatagram::bind(&path).expect("a socket");
    socket.set_read_timeout(Some(PATIENCE)).expect("a timeout");
    let mut command = instance.command();
    command.env("NOTIFY_SOCKET", &path).env_remove("WATCHDOG_PID").env_remove("WATCHDOG_USEC");
    if watchdog {
        command.env("WATCHDOG_USEC", "2000000");
    }
    (Server::spawn(command), socket, dir)
}

/// Waits for a notification with this line, and returns the earlier notifications.
fn receive_until(socket: &UnixDatagram, line: &str) -> Vec<String> {
    let begun = Instant::now();
    let mut before = Vec::new();
    loop {
        assert!(begun.elapsed() < PATIENCE, "no {line} but {before:?}");
        let mut bytes = [0; 4096];
        let length = socket.recv(&mut bytes).unwrap_or_else(|error| panic!("no {line} but {before:?}: {error}"));
        let message = String::from_utf8_lossy(&bytes[..length]).into_owned();
        if message.lines().any(|found| found == line) {
            return before;
        }
        before.push(message);
    }
}

#[test]
fn systemd_is_notified_of_start_watchdog_and_stop() {
    let instance = Instance::new();
    let (mut server, socket, _dir) = spawn_supervised(&instance, true);
    let before = receive_until(&socket, "READY=1");
    server.wait_for_log("ready to serve client requests");
    assert!(before.iter().any(|message| message.contains("EXTEND_TIMEOUT_USEC=")), "{before:?}");
    for _ in 0..2 {
        receive_until(&socket, "WATCHDOG=1");
    }
    // A paused process stands for one that hangs.
    server.signal(SIGSTOP);
    socket.set_nonblocking(true).expect("a mode");
    while socket.recv(&mut [0; 4096]).is_ok() {}
    socket.set_nonblocking(false).expect("a mode");
    socket.set_read_timeout(Some(Duration::from_secs(3))).expect("a timeout");
    assert!(socket.recv(&mut [0; 4096]).is_err(), "a paused process has sent a notification");
    socket.set_read_timeout(Some(PATIENCE)).expect("a timeout");
    server.signal(SIGCONT);
    receive_until(&socket, "WATCHDOG=1");
    server.signal(SIGTERM);
    receive_until(&socket, "STOPPING=1");
    server.wait_for_exit();
}

#[test]
fn a_member_without_its_cluster_is_not_reported_as_ready() {
    let mut instance = Instance::new();
    let members = format!("default={},other=http://127.0.0.1:{}", instance.peer_url, free_port());
    instance.flags.push(format!("--initial-cluster={members}"));
    let (server, socket, _dir) = spawn_supervised(&instance, false);
    let before = receive_until(&socket, "STATUS=waiting for the cluster");
    assert!(!before.iter().any(|message| message.contains("READY=1")), "{before:?}");
    drop(server);
}
