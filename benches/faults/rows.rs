//! The faults. A new row of the table needs only an entry in [`ROWS`].

use std::time::Duration;

use ringd_testkit::LinkFault;
use ringd_testkit::bench::table::Goal;
use rustix::process::Signal;

use crate::cloud::Cloud;

pub struct Row {
    pub name: &'static str,
    /// Begins the fault at this member. The clients use the other two.
    pub fault: fn(&mut Cloud, usize),
    /// Whether that member is the leader.
    pub hits_leader: bool,
    /// How often the fault happens. To be repeated, it must leave all members running.
    pub rounds: usize,
    /// How long the measurement continues after `fault` has returned.
    pub duration: Duration,
    pub round_trip: Duration,
    /// The values have one to four times this size.
    pub value_bytes: usize,
    /// ringd's goal for the longest pause.
    pub pause_ms: Goal,
    /// The title of its plot, if the chart shows this row.
    pub title: Option<&'static str>,
}

const HEALTHY: Row = Row {
    name: "healthy",
    fault: |_, _| {},
    hits_leader: true,
    rounds: 1,
    duration: Duration::from_secs(10),
    round_trip: Duration::from_millis(1),
    value_bytes: 1 << 10,
    pause_ms: Goal::None,
    title: None,
};
/// Writes 2.3 MB per second.
const BUSY: Row = Row { name: "healthy-busy", value_bytes: 6000, duration: Duration::from_secs(20), ..HEALTHY };

pub const ROWS: &[Row] = &[
    HEALTHY,
    Row {
        name: "leader-killed",
        fault: kill,
        pause_ms: Goal::AtMost(300.0),
        title: Some("The leader is killed: slowest write, ms"),
        ..HEALTHY
    },
    Row {
        name: "leader-paused",
        fault: |cloud, member| cloud.cluster.signal(member, Signal::STOP.as_raw()),
        pause_ms: Goal::AtMost(2200.0),
        ..HEALTHY
    },
    Row {
        name: "leader-cut-off",
        fault: |cloud, member| cloud.links.isolate(member),
        pause_ms: Goal::AtMost(2200.0),
        ..HEALTHY
    },
    Row {
        name: "connections-dropped",
        fault: |cloud, _| cloud.links.forget_connections(),
        pause_ms: Goal::AtMost(2500.0),
        ..HEALTHY
    },
    Row {
        name: "ten-restarts",
        fault: restart,
        rounds: 10,
        duration: Duration::from_secs(1),
        round_trip: Duration::from_millis(20),
        pause_ms: Goal::AtMost(200.0),
        ..HEALTHY
    },
    Row { name: "follower-killed", fault: kill, hits_leader: false, ..HEALTHY },
    Row {
        name: "leader-throttled",
        fault: |cloud, member| cloud.limit_processor(member, 5),
        title: Some("The leader gets 5 % of a core: slowest write, ms"),
        ..HEALTHY
    },
    Row {
        name: "leader-far",
        fault: |cloud, member| cloud.links.slow_down(member, LinkFault::RoundTrip(Duration::from_millis(200))),
        ..HEALTHY
    },
    Row {
        name: "leader-lossy",
        fault: |cloud, member| cloud.links.slow_down(member, LinkFault::LossPercent(10)),
        ..HEALTHY
    },
    Row {
        name: "leader-narrow",
        fault: |cloud, member| cloud.links.slow_down(member, LinkFault::BitsPerSecond(4_000_000)),
        ..HEALTHY
    },
    BUSY,
    Row {
        name: "leader-slow-disk",
        fault: |cloud, member| cloud.disks[member].set_latency(Duration::from_millis(400)),
        ..BUSY
    },
];

fn kill(cloud: &mut Cloud, member: usize) {
    cloud.cluster.kill(member);
}

fn restart(cloud: &mut Cloud, member: usize) {
    cloud.cluster.stop(member);
    cloud.cluster.restart(member);
    cloud.wait_until_served(member);
}
