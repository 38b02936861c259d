//! Servers, proxies and clients for the tests of the v3 API.

use std::process::Command;

use ringd_messages::v3::*;
use ringd_testkit::grpc::{GrpcCall, GrpcClient};
use ringd_testkit::{Instance, PATIENCE, Server, free_port};

pub const WATCHERS: &str = "etcd_debugging_store_watchers";

pub fn start(flags: &[&str]) -> (Instance, Server, GrpcClient) {
    let instance = Instance::with_flags(flags);
    let server = instance.start();
    let client = instance.grpc();
    (instance, server, client)
}

/// Runs curl over HTTP/2. Returns the response, followed by a line with the HTTP version and the status.
pub fn curl(arguments: &[&str]) -> String {
    let mut program = Command::new("curl");
    program.args(["-sS", "--max-time", "60", "--http2-prior-knowledge", "-w", "\n%{http_version} %{http_code}"]);
    let output = program.args(arguments).output().expect("curl runs");
    String::from_utf8(output.stdout).expect("text")
}

/// The value of a field in `/proc/PID/status`, such as `VmRSS`, in bytes.
pub fn process_memory(server: &Server, field: &str) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{}/status", server.pid())).expect("the process runs");
    let line = status.lines().find_map(|line| line.strip_prefix(field)).expect("a line with the memory");
    line.trim_start_matches(':').trim().trim_end_matches(" kB").parse::<u64>().expect("a number") << 10
}

/// Starts a gRPC proxy for these members. Returns the process and the proxy's address.
pub fn proxy(members: &[&Instance], flags: &[&str]) -> (Server, String) {
    let address = format!("127.0.0.1:{}", free_port());
    let endpoints: Vec<String> = members.iter().map(|member| format!("127.0.0.1:{}", member.client_port)).collect();
    let mut command = Command::new(env!("CARGO_BIN_EXE_ringd"));
    command.args(["grpc-proxy", "start", "--listen-addr", &address, "--endpoints", &endpoints.join(",")]).args(flags);
    let server = Server::spawn(command);
    server.wait_for_log("listening for grpc-proxy client requests on");
    (server, address)
}

pub fn open(address: &str) -> GrpcClient {
    GrpcClient::open(address).expect("a connection")
}

pub fn enable_auth(client: &GrpcClient) {
    client.enable_auth(&[("al", PermissionType::ReadWrite, "a", "b")]);
}

/// Returns the token of a user whose password is the name.
pub fn log_in(client: &GrpcClient, user: &str) -> String {
    client.log_in(user, user).expect("a token")
}

/// The keys in all messages of a `RangeStream` that must succeed.
pub fn streamed_keys(stream: &GrpcCall) -> Vec<KeyValue> {
    assert_eq!(stream.status().code, "OK");
    let count = stream.wait(PATIENCE, |_| true, |progress| progress.responses.len());
    let part = |number| stream.response::<RangeStreamResponse>(number).range_response.expect("a part");
    (0..count).flat_map(|number| part(number).kvs).collect()
}
