//! The faults. A new row of the table needs only an entry in [`ROWS`].

use std::time::Duration;

use ringd_testkit::LinkFault;
use ringd_testkit::bench::table::Goal;
use ringd_testkit::cluster::others;
use rustix::process::Signal;

use crate::cloud::Cloud;

pub struct Row {
    pub name: &'static str,
    /// Runs before the clients start.
    pub prepare: fn(&Cloud),
    /// Begins the fault at this member.
    pub fault: fn(&mut Cloud, usize),
    /// Whether that member is the leader.
    pub hits_leader: bool,
    /// Whether the other two members keep running.
    pub spares_others: bool,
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
    prepare: |_| {},
    fault: |_, _| {},
    hits_leader: true,
    spares_others: true,
    rounds: 1,
    duration: Duration::from_secs(10),
    round_trip: Duration::from_millis(1),
    value_bytes: 1 << 10,
    pause_ms: Goal::None,
    title: None,
};
const FOLLOWER: Row = Row { hits_leader: false, ..HEALTHY };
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
    Row { name: "follower-killed", fault: kill, ..FOLLOWER },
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
    Row { name: "follower-cut-off", fault: |cloud, member| cloud.links.isolate(member), ..FOLLOWER },
    Row { name: "follower-stalls", fault: stall, duration: Duration::from_secs(2), ..FOLLOWER },
    Row { name: "follower-dead-disk", fault: Cloud::freeze, ..FOLLOWER },
    Row {
        name: "follower-slow-disk",
        fault: |cloud, member| cloud.disks[member].set_latency(Duration::from_millis(1200)),
        ..FOLLOWER
    },
    Row { name: "follower-catches-up", fault: catch_up, ..FOLLOWER },
    Row {
        name: "rolling-restart",
        prepare: |cloud| cloud.fill(0, "bulk", 200_000_000),
        fault: restart_all,
        spares_others: false,
        duration: Duration::from_secs(2),
        ..FOLLOWER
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

fn restart_all(cloud: &mut Cloud, _: usize) {
    cloud.cluster.all().into_iter().for_each(|member| restart(cloud, member));
}

fn stall(cloud: &mut Cloud, member: usize) {
    cloud.freeze(member);
    std::thread::sleep(Duration::from_secs(5));
    cloud.heal();
}

/// Starts a member that needs about eight seconds for the writes that it has missed.
fn catch_up(cloud: &mut Cloud, member: usize) {
    cloud.cluster.stop(member);
    cloud.fill(others(member)[0], "missed", 4_000_000);
    cloud.links.slow_down(member, LinkFault::BitsPerSecond(4_000_000));
    cloud.cluster.restart(member);
}
