//! More writes than a server can process, and a log that grows because snapshots fail.

use std::fs;
use std::time::Instant;

use ringd_testkit::{Instance, PATIENCE};

use super::common::{TOO_MANY, assert_refused, put, status};

#[test]
fn writes_above_the_limit_for_pending_bytes_get_status_503() {
    // Two of these writes exceed the limit.
    let instance = Instance::with_flags(&["--ringd-writes-pending-bytes", "600000"]).on_disk();
    let server = instance.start();
    let big = format!("value={}", "x".repeat(400 << 10));
    let begun = Instant::now();
    let clients: Vec<_> = (0..8)
        .map(|number| {
            let (big, mut client) = (big.clone(), instance.connect());
            std::thread::spawn(move || {
                loop {
                    let response = put(&mut client, &format!("/big/{number}"), &big);
                    if response.status == 503 {
                        return assert_refused(&response, 503, TOO_MANY);
                    }
                    assert!(matches!(response.status, 200 | 201), "{}", response.status);
                    assert!(begun.elapsed() < PATIENCE, "no write was refused");
                }
            })
        })
        .collect();
    let mut reader = instance.connect();
    while clients.iter().any(|client| !client.is_finished()) {
        assert!(matches!(status(&mut reader, "/v2/keys/big/0"), 200 | 404));
        // Clients stop after their first refusal, so the last one needs other writes beside its own.
        let _ = put(&mut reader, "/big/own", &big);
    }
    clients.into_iter().for_each(|client| client.join().unwrap_or_else(|_| panic!("{}", server.stderr())));
    assert_eq!(put(&mut reader, "/big/own", &big).status / 100, 2, "a single write is accepted");
    assert!(instance.metric("ringd_writes_refused_total{reason=\"overload\"}") >= 8.0);
    assert_eq!(instance.metric("ringd_writes_pending_bytes"), 0.0);
}

#[test]
fn writes_succeed_and_the_log_leaves_the_memory_while_snapshots_fail() {
    const SNAPSHOT_COUNT: u64 = 500;
    let count = SNAPSHOT_COUNT.to_string();
    let instance = Instance::with_flags(&["--snapshot-count", &count, "--ringd-log-bytes", "500000"]);
    let server = instance.start();
    let mut client = instance.connect();
    let term = instance.metric("ringd_raft_term") as u64;
    // Directories with the names of the next temporary snapshot files make snapshots fail, also for root.
    let snapshots = instance.data_dir.join("member/snap");
    let obstacles: Vec<_> = (SNAPSHOT_COUNT / 2..2 * SNAPSHOT_COUNT)
        .map(|index| snapshots.join(format!("{term:016x}-{index:016x}.snap.tmp")))
        .collect();
    for obstacle in &obstacles {
        fs::create_dir(obstacle).expect("a directory");
    }
    let form = format!("value={}", "x".repeat(2000));
    for key in 0..SNAPSHOT_COUNT + 100 {
        let response = put(&mut client, &format!("/k/{key}"), &form);
        assert_eq!(response.status, 201, "{}", response.text());
    }
    server.wait_for_log("snapshot begins");
    assert!(instance.metric("ringd_log_bytes") <= 500_000.0);

    server.kill();
    for obstacle in &obstacles {
        fs::remove_dir(obstacle).expect("an empty directory");
    }
    let _server = instance.start();
    assert_eq!(status(&mut instance.connect(), "/v2/keys/k/0?quorum=true"), 200);
    assert!(instance.metric("ringd_log_bytes") <= 500_000.0);
}
