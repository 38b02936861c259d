//! Responses of a server, and the errors that etcdctl and ringctl print for them.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread;

use super::common::{RINGCTL, text};

const INVALID: &str =
    "Error:  client: response is invalid json. The endpoint is probably not valid etcd cluster endpoint\n";
const GET: &[&str] = &["get", "/a"];
/// The server's response, the command, the error of etcdctl, and the line that ringctl adds with the server's
/// explanation. `*REASON` stands for etcdctl's lines about an endpoint that failed.
const ERRORS: &[(&str, &[&str], &str, &str)] = &[
    (
        "HTTP/1.1 500 X\r\n\r\n{\"errorCode\":300,\"message\":\"Raft Internal Error\",\
         \"cause\":\"etcdserver: mvcc: database space exceeded\",\"index\":0}",
        GET,
        "*client: etcd member {EP} has no leader",
        "{EP} answered 500: Raft Internal Error (etcdserver: mvcc: database space exceeded)\n",
    ),
    (
        "HTTP/1.1 500 X\r\nX-Ringd-Reason: not enough started members\r\n\r\n\
         {\"message\":\"Internal Server Error\"}\n",
        GET,
        "*client: etcd member {EP} has no leader",
        "{EP} answered 500: not enough started members\n",
    ),
    ("HTTP/1.1 503 X\r\n\r\n", GET, "*client: etcd member {EP} has no leader", "{EP} answered 503\n"),
    (
        "HTTP/1.1 502 X\r\n\r\n<html><head><title>502 Bad Gateway</title></head></html>",
        GET,
        "*client: etcd member {EP} returns server error [Bad Gateway]",
        "{EP} answered 502: 502 Bad Gateway\n",
    ),
    (
        "HTTP/1.1 404 X\r\n\r\n404 page not found\n",
        GET,
        INVALID,
        "{EP} answered 404: 404 page not found\nThe v2 API is off at this endpoint (--enable-v2=false), and this command needs it. \
         The commands of API 3 for keys are put, get, del and watch.\n",
    ),
    (
        "HTTP/1.0 400 X\r\n\r\nClient sent an HTTP request to an HTTPS server.\n",
        GET,
        INVALID,
        "{EP} answered 400: Client sent an HTTP request to an HTTPS server.\n",
    ),
    ("HTTP/1.1 413 X\r\n\r\ntoo large", GET, INVALID, "{EP} answered 413: too large\n"),
    ("HTTP/1.1 431 X\r\n\r\n431 Too Large", GET, INVALID, "{EP} answered 431: 431 Too Large\n"),
    ("HTTP/1.1 200 X\r\n\r\n<p>Please log in</p>", GET, INVALID, "{EP} answered 200: Please log in\n"),
    ("HTTP/1.1 200 X\r\n\r\n{\"action\":\"get\",\"no", GET, INVALID, "{EP} answered 200: {\"action\":\"get\",\"no\n"),
    ("HTTP/1.1 200 X\r\n\r\n", GET, "Error:  client: response body is empty\n", ""),
    (
        "HTTP/1.1 401 X\r\n\r\n{\"errorCode\":110,\"message\":\"The request requires user authentication\",\
         \"cause\":\"Insufficient credentials\",\"index\":0}",
        GET,
        "Error:  110: The request requires user authentication (Insufficient credentials) [0]\n",
        "",
    ),
    ("HTTP/1.1 401 X\r\n\r\n{\"message\":\"Who?\"}", GET, "Error:  0: Who? () [0]\n", ""),
    (
        "HTTP/1.1 412 X\r\n\r\n{\"errorCode\":105,\"message\":\"Key already exists\",\"cause\":\"/a\",\"index\":7}",
        &["mk", "/a", "1"],
        "Error:  105: Key already exists (/a) [7]\n",
        "",
    ),
    ("HTTP/1.1 200 X\r\nContent-Length: 99\r\n\r\n{\"action\":", GET, "*unexpected EOF", ""),
    ("HTTP/1.1 200 X\r\nTransfer-Encoding: chunked\r\n\r\n9\r\n{\"act", GET, "*unexpected EOF", ""),
    ("", GET, "*EOF", ""),
    ("HTTP/1.1 301 X\r\n\r\n", GET, "*location header not set", ""),
    ("HTTP/1.1 307 X\r\nLocation: {EP}/v2\r\n\r\n", GET, "*client: too many redirects", ""),
    // These commands print no `Error:`.
    (
        "HTTP/1.1 401 X\r\n\r\n{\"message\":\"Insufficient credentials\"}",
        &["member", "list"],
        "unexpected status code 401\n",
        "{EP} answered 401: Insufficient credentials\n",
    ),
    (
        "HTTP/1.1 401 X\r\n\r\n{\"message\":\"Insufficient credentials\"}",
        &["role", "list"],
        "unexpected status code 401\n",
        "{EP} answered 401: Insufficient credentials\n",
    ),
    (
        "HTTP/1.1 401 X\r\n\r\n{\"message\":\"Insufficient credentials\"}",
        &["user", "list"],
        "Insufficient credentials\n",
        "",
    ),
];

/// Starts a server that answers each request with `response`, in which `{EP}` stands for the server's URL. If `response` is
/// empty, the server closes the connection.
pub fn start_server(response: &str) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let endpoint = format!("http://{}", listener.local_addr().expect("an address"));
    let response = response.replace("{EP}", &endpoint);
    thread::spawn(move || listener.incoming().flatten().for_each(|stream| respond(stream, &response)));
    endpoint
}

fn respond(mut stream: TcpStream, response: &str) {
    let (mut request, mut chunk) = (Vec::new(), [0; 4096]);
    // If part of the request were unread, the client might not receive the response.
    while !is_complete(&request) {
        match stream.read(&mut chunk) {
            Ok(0) | Err(_) => return,
            Ok(read) => request.extend_from_slice(&chunk[..read]),
        }
    }
    stream.write_all(response.as_bytes()).ok();
}

fn is_complete(request: &[u8]) -> bool {
    let text = text(request);
    let Some((head, body)) = text.split_once("\r\n\r\n") else {
        // The first message of a TLS handshake.
        return request.first() == Some(&0x16);
    };
    let length = head.lines().find_map(|line| line.strip_prefix("Content-Length: ")?.parse().ok());
    body.len() >= length.unwrap_or(0)
}

/// Runs a command of the v2 API, and returns its standard error.
fn error_of(program: &Path, endpoint: &str, args: &[&str]) -> String {
    let mut command = Command::new(program);
    command.env_clear().env("RINGCTL_PROGRAM", &*RINGCTL).env("ETCDCTL_API", "2").stdin(Stdio::null());
    text(&command.args(["--no-sync", "--endpoints", endpoint]).args(args).output().expect("ringctl starts").stderr)
}

/// Checks the errors of ringctl or etcdctl. Only ringctl has explanations.
pub fn check_errors(program: &Path, has_explanations: bool) {
    for (response, command, expected, explanation) in ERRORS {
        let endpoint = start_server(response);
        let expected = match expected.strip_prefix('*') {
            None => (*expected).to_owned(),
            Some(reason) => format!(
                "Error:  client: etcd cluster is unavailable or misconfigured; error #0: {reason}\n\nerror #0: {reason}\n\n"
            ),
        };
        let [expected, explanation] = [&expected, *explanation].map(|text| text.replace("{EP}", &endpoint));
        let expected = if has_explanations { expected + &explanation } else { expected };
        assert_eq!(error_of(program, &endpoint, command), expected, "after {response:?}");
    }
}
