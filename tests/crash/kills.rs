//! A server that is killed, stopped or paused: acknowledged writes survive, and `X-Etcd-Index` never decreases.

use std::os::unix::process::ExitStatusExt as _;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use ringd_testkit::{Client, Instance, StopOnDrop};

use super::common::LastValues;

const WRITERS: usize = 16;
const SIGCONT: i32 = 18;
const SIGSTOP: i32 = 19;

/// Writes increasing numbers until a request gets no response. Raises `highest` to the highest `X-Etcd-Index` of the responses.
fn write_until_failure(port: u16, writer: usize, mut last: LastValues, highest: &AtomicU64) -> LastValues {
    let Ok(mut client) = Client::open(port) else { return last };
    loop {
        last.sent += 1;
        let Ok(response) =
            client.try_request("PUT", &format!("/v2/keys/crash/w{writer}"), &format!("value={}", last.sent))
        else {
            return last;
        };
        assert!(matches!(response.status, 200 | 201), "{response:?}");
        highest.fetch_max(response.etcd_index(), Ordering::Relaxed);
        last.acknowledged = last.sent;
    }
}

/// Runs all writers while `interrupt` waits for some time and then ends the server. Returns the new values of the writers.
fn write_during(
    instance: &Instance,
    last: [LastValues; WRITERS],
    highest: &AtomicU64,
    interrupt: impl FnOnce(),
) -> [LastValues; WRITERS] {
    std::thread::scope(|scope| {
        let mut writer = 0;
        let writers = last.map(|last| {
            writer += 1;
            scope.spawn(move || write_until_failure(instance.client_port, writer - 1, last, highest))
        });
        interrupt();
        writers.map(|writer| writer.join().expect("a writer"))
    })
}

/// Checks that the server has the last acknowledged value of each writer, or a value that was sent later. Returns the stored
/// values as the acknowledged ones.
fn check(instance: &Instance, last: [LastValues; WRITERS]) -> [LastValues; WRITERS] {
    let mut client = instance.connect();
    let mut writer = 0;
    last.map(|last| {
        writer += 1;
        let response = client.request("GET", &format!("/v2/keys/crash/w{}", writer - 1), "");
        if last.acknowledged == 0 && response.status == 404 {
            return last;
        }
        let value = response.json()["node"]["value"].as_str().expect("a value").parse().expect("a number");
        assert!(
            (last.acknowledged..=last.sent).contains(&value),
            "writer {} has {value}, acknowledged {}, sent {}",
            writer - 1,
            last.acknowledged,
            last.sent
        );
        LastValues { acknowledged: value, sent: last.sent }
    })
}

/// `RINGD_CRASH_ROUNDS` sets how often the server is killed (20 by default).
#[test]
fn kills_lose_no_acknowledged_write_and_never_decrease_the_index() {
    let rounds = std::env::var("RINGD_CRASH_ROUNDS").map_or(20, |rounds| rounds.parse().expect("a number"));
    // Frequent snapshots, so that kills also interrupt them and the recycling of segments.
    let instance = Instance::with_flags(&["--snapshot-count", "2000", "--max-snapshots", "1"]).on_disk();
    let highest = AtomicU64::new(0);
    let mut last = [LastValues::default(); WRITERS];
    for round in 0..rounds {
        let server = instance.start();
        let index = instance.request("GET", "/v2/keys/", "").etcd_index();
        let before = highest.load(Ordering::Relaxed);
        assert!(index >= before, "round {round}: index {index} is below {before}");
        last = check(&instance, last);
        last = write_during(&instance, last, &highest, || {
            // The delay varies between 5 and 154 ms, so that the kills interrupt the server at different points.
            std::thread::sleep(Duration::from_millis(5 + (round * 37) % 150));
            server.kill();
        });
    }
    assert!(last.iter().any(|last| last.acknowledged > 0), "no write was acknowledged");
}

#[test]
fn a_signal_ends_the_server_without_data_loss_and_is_its_exit_status() {
    for signal in [15, 2] {
        let instance = Instance::new();
        let mut server = instance.start();
        let written = instance.request("PUT", "/v2/keys/a", "value=1");
        assert_eq!(written.status, 201);
        server.signal(signal);
        assert_eq!(server.wait_for_exit().signal(), Some(signal), "etcd exits with the same status");
        let _server = instance.start();
        let read = instance.request("GET", "/v2/keys/a", "");
        assert_eq!(read.json()["node"]["value"], "1");
        assert!(read.etcd_index() >= written.etcd_index());
    }
}

#[test]
fn a_signal_loses_no_acknowledged_writes() {
    let instance = Instance::new();
    let mut server = instance.start();
    let last = write_during(&instance, [LastValues::default(); WRITERS], &AtomicU64::new(0), || {
        std::thread::sleep(Duration::from_millis(300));
        server.signal(15);
        server.wait_for_exit();
    });
    let _server = instance.start();
    check(&instance, last);
}

#[test]
fn a_second_server_on_the_same_data_is_refused() {
    let instance = Instance::new();
    let _server = instance.start();
    let mut second = Instance::at(&instance.data_dir).spawn();
    assert_eq!(second.wait_for_exit().code(), Some(1));
    let log = second.stderr();
    assert!(log.contains(&instance.data_dir.display().to_string()), "the message names the directory: {log}");
}

/// The kernel may pause a process at any time, for example on a busy machine. The executor must not sleep while a task
/// is ready, although its preemption timer fires during a pause (see `NAP_FIRST` in `src/shell/host/ring/epoll.rs`).
#[test]
fn a_server_that_is_paused_repeatedly_answers_every_request() {
    const DURATION: Duration = Duration::from_secs(4);
    /// In microseconds: four times the interval of the preemption timer.
    const PAUSE_MAX: u64 = 4000;
    let instance = Instance::new();
    let server = instance.start();
    let done = AtomicBool::new(false);
    let written = std::thread::scope(|scope| {
        scope.spawn(|| {
            for step in 1_u64.. {
                if done.load(Ordering::Relaxed) {
                    return;
                }
                // Both factors are coprime to `PAUSE_MAX`, so the lengths of pauses and runs spread over the range below it.
                server.signal(SIGSTOP);
                std::thread::sleep(Duration::from_micros(step * 701 % PAUSE_MAX));
                server.signal(SIGCONT);
                std::thread::sleep(Duration::from_micros(step * 397 % PAUSE_MAX));
            }
        });
        let _stop_pauses = StopOnDrop(&done);
        let mut client = instance.connect();
        let begun = Instant::now();
        let mut written = 0;
        while begun.elapsed() < DURATION {
            // A request without a response fails by its timeout.
            let path = format!("/v2/keys/p/{written}");
            assert_eq!(client.request("PUT", &path, &format!("value={written}")).status, 201);
            assert_eq!(client.request("GET", &path, "").status, 200);
            written += 1;
        }
        written
    });
    server.kill();
    let _server = instance.start();
    let mut client = instance.connect();
    for number in 0..written {
        let read = client.request("GET", &format!("/v2/keys/p/{number}"), "");
        assert_eq!(read.json()["node"]["value"], number.to_string());
    }
}
