//! Servers that end or misuse their connections.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener};
use std::thread;

use clap::Parser;
use rustix::net::{AddressFamily, SocketType};

use super::*;
use crate::cli::{Cli, Command};
use crate::load::requests::Verb;
use crate::load::v2::V2;
use crate::load::{Messages, V3};

/// Starts a server that sends `response` for each request, and closes a connection after `per_connection` of them.
fn start_server(response: &'static [u8], per_connection: usize) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let url = format!("http://{}", listener.local_addr().expect("bound"));
    thread::spawn(move || {
        for mut stream in listener.incoming().map_while(Result::ok) {
            thread::spawn(move || {
                for _ in 0..per_connection {
                    // Each request of these tests arrives in one read.
                    match stream.read(&mut [0; 4096]) {
                        Ok(1..) if stream.write_all(response).is_ok() => {}
                        _ => return,
                    }
                }
            });
        }
    });
    url
}

fn with_bench<T>(url: &str, flags: &[&str], run: impl FnOnce(&mut Bench<'_>, V2) -> T) -> T {
    let arguments = [&["ringbench", "get", "--clients=3", "--warmup=0", "--target", url], flags].concat();
    let Command::Get(options) = Cli::parse_from(arguments).command else { unreachable!() };
    let targets = Target::resolve_all(&options.target, &options.tls).expect("addresses");
    let mut bench =
        Bench { options: &options, targets: &targets, interrupt: &Interrupt::default(), writes: Writes::default() };
    run(&mut bench, V2::new(&options, &targets, 3))
}

fn get(number: usize) -> Request {
    Request { verb: Verb::Get, number }
}

fn get_each_key_once(url: &str, keys: usize) -> Measurement {
    with_bench(url, &[], |bench, v2| bench.batch("test", v2, keys, (0..keys).map(get))).expect("the batch ends")
}

const OK: &[u8] = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok";

#[test]
fn each_request_of_a_batch_is_sent_once() {
    let announces_its_end = b"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 0\r\n\r\n";
    for url in [start_server(OK, usize::MAX), start_server(announces_its_end, 1)] {
        let measurement = get_each_key_once(&url, 100);
        assert_eq!((measurement.failures.total(), measurement.latency.len()), (0, 100));
    }
}

#[test]
fn a_batch_ends_at_its_first_error() {
    let response = b"HTTP/1.1 404 X\r\nTransfer-Encoding: chunked\r\n\r\n11\r\n{\"message\":\"why\"}\r\n0\r\n\r\n";
    let measurement = get_each_key_once(&start_server(response, usize::MAX), 1000);
    assert_eq!((measurement.completed, measurement.failures.explanation()), (0, "3 x 404: why".into()));
}

#[test]
fn connections_move_to_the_target_that_works() {
    let urls = [start_server(OK, 0), start_server(OK, usize::MAX)].join(",");
    let result = with_bench(&urls, &["--rate=100", "--duration=300ms"], |bench, v2| bench.measure("test", v2, get));

    let LoadResult { measurement, stop, .. } = result.expect("connections");
    assert!(stop.is_none() && measurement.failures.total() <= 2, "{stop:?}, {:?}", measurement.failures);
    assert!((28..=30).contains(&measurement.latency.len()), "{measurement:?}");
}

#[test]
fn a_server_with_only_invalid_responses_ends_the_load() {
    let url = start_server(b"SSH-2.0-x\r\n\r\n", usize::MAX);
    let result =
        with_bench(&url, &["--duration=10m"], |bench, v2| bench.measure("test", v2, get)).expect("connections");
    assert!(result.stop.is_some_and(|stop| stop.to_string().contains("the server's response is invalid")));
}

#[test]
fn each_planned_request_of_a_silent_server_is_in_the_result() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let url = format!("http://{}", listener.local_addr().expect("bound"));
    let flags = ["--rate=100", "--duration=205ms", "--timeout=300ms"];
    let result = with_bench(&url, &flags, |bench, v2| bench.measure("test", v2, get)).expect("connections");

    let measurement = result.measurement;
    let (timeouts, unsent) = (measurement.failures.timeout, measurement.unsent);
    assert!(timeouts >= 3 && timeouts + unsent == 21 && measurement.latency.len() == 21, "{measurement:?}");
}

#[test]
fn a_target_that_has_stopped_is_among_the_errors_of_a_load_but_not_of_a_batch() {
    // The socket keeps the port, but doesn't listen.
    let socket = rustix::net::socket(AddressFamily::INET, SocketType::STREAM, None).expect("a socket");
    rustix::net::bind(&socket, &SocketAddr::from(([127, 0, 0, 1], 0))).expect("a free port");
    let stopped = SocketAddr::try_from(rustix::net::getsockname(&socket).expect("bound")).expect("an IP address");
    let urls = format!("http://{stopped},{}", start_server(OK, usize::MAX));

    let result = with_bench(&urls, &["--duration=50ms"], |bench, v2| bench.measure("test", v2, get));
    let errors = result.expect("connections").measurement.failures.explanation();
    assert!(errors.starts_with("1 x connection") && errors.contains(&stopped.to_string()), "{errors}");
    assert_eq!(get_each_key_once(&urls, 10).failures.total(), 0);
}

#[test]
fn a_connection_that_is_not_set_up_in_time_names_the_flag() {
    let silent = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let result =
        with_bench(&format!("http://{}", silent.local_addr().expect("bound")), &["--timeout=1ms"], |bench, _| {
            bench.measure("test", V3::new(bench.targets, Messages::new("/p", 1, 1), 1, 1), get)
        });
    assert!(result.is_err_and(|error| error.to_string().contains("--timeout")));
}
