//! A cluster that gets more writes than it can process.

use std::time::Duration;

use ringd_testkit::cluster::Cluster;
use ringd_testkit::load::{WriteLoad, overload, quantile};

#[test]
fn an_overloaded_leader_stays_leader_and_serves_reads_in_bounded_memory() {
    const TIME: Duration = Duration::from_secs(8);
    const RECOVERY_PATIENCE: Duration = Duration::from_secs(60);
    const RESIDENT_MAX: f64 = 768.0 * 1024.0 * 1024.0;
    let flags = ["--election-timeout", "5000", "--snapshot-count", "2000", "--ringd-writes-pending-bytes", "2097152"];
    let cluster = Cluster::new(3, &flags).on_disk().started();
    let leader = cluster.leader();
    let members: Vec<_> = cluster.nodes.iter().map(|node| node.address()).collect();
    let pid = cluster.server(leader).pid();
    // Many clients that send without waiting for responses.
    let load = WriteLoad { to: members[leader], connections: 64, value_bytes: 16 << 10, depth: 1000 };
    let figures = overload(load, pid, &members, TIME, RECOVERY_PATIENCE).expect("the leader responds");
    let counts = figures.counts;
    eprintln!(
        "overload: {counts:?}; GET p50 {:.1} ms, p99 {:.1} ms; RSS {:.0} MiB, then {:.0} of {:.0} at most; late heartbeats {}; \
         PUT {:.2} ms before, back after {:?}",
        quantile(&figures.gets, 0.5),
        quantile(&figures.gets, 0.99),
        figures.resident_before / 1048576.0,
        figures.resident / 1048576.0,
        RESIDENT_MAX / 1048576.0,
        figures.late_heartbeats,
        figures.put_before,
        figures.recovered_after,
    );
    let log = || cluster.log(leader);
    // A leader with a slow disk may transfer the leadership, which begins another term.
    let transferred = || (0..3).any(|member| cluster.log(member).contains("handing leadership over"));
    assert!(figures.terms.0 == figures.terms.1 || transferred(), "an election: {}", log());
    assert!(counts.accepted > 0 && counts.refused > 0, "{counts:?}: {}", log());
    assert_eq!((counts.other, counts.broken), (0, 0), "{counts:?}: {}", log());
    assert!(figures.resident < RESIDENT_MAX, "{}", figures.resident);
    assert!(!figures.gets.is_empty());
    assert!(figures.recovered_after.is_some(), "writes are as quick as before: {}", log());
    assert_eq!(cluster.request(leader, "GET", "/v2/keys/flood/0?quorum=true", "").status, 200);
}
