//! Faults of members and of the network. The cluster recovers from each fault before the next one.

use std::thread::sleep;
use std::time::Duration;

use ringd_testkit::cluster::{Cluster, others};

use super::clients::Clients;
use super::workload::Random;
use crate::cluster::common::{SIGCONT, SIGSTOP};

const SIGKILL: i32 = 9;
const SIGTERM: i32 = 15;
/// The number of writes that a fault lasts, and that follow it.
pub const WRITES: u64 = 40;
/// Long enough for several compactions, but too short for an election.
const STALL: Duration = Duration::from_millis(600);
/// More than two election timeouts. A leader then steps down without a quorum, and keeps no entries for a silent follower.
const OUTAGE: Duration = Duration::from_millis(2200);
/// Members log these texts only because of a defect.
const DEFECTS: [&str; 2] = ["panic", "invalid raft message"];

#[derive(Clone, Copy, Debug)]
pub enum Fault {
    KillLeader,
    KillFollower,
    KillAll,
    RestartAny,
    PauseLeader,
    PauseFollower,
    StallFollower,
    IsolateLeader,
    CutOneDirection,
    IsolateAll,
}

impl Fault {
    /// All faults in random order.
    pub fn shuffled(random: &mut Random) -> Vec<Self> {
        let mut faults = vec![Self::KillLeader, Self::KillFollower, Self::KillAll, Self::RestartAny];
        faults.extend([Self::PauseLeader, Self::PauseFollower, Self::StallFollower]);
        faults.extend([Self::IsolateLeader, Self::CutOneDirection, Self::IsolateAll]);
        for last in (1..faults.len()).rev() {
            faults.swap(last, random.index(last + 1));
        }
        faults
    }

    /// Causes the fault in a cluster of three, ends it, and waits until all members serve clients.
    pub fn inject(self, cluster: &mut Cluster, clients: &Clients, random: &mut Random) {
        let leader = cluster.leader();
        let follower = others(leader)[random.index(2)];
        let writes = || clients.wait_for_writes(WRITES);
        let outage_with_writes = || {
            sleep(OUTAGE);
            writes();
        };
        let election = |cluster: &Cluster| {
            cluster.wait_until_one_leads(&others(leader));
            writes();
        };

        match self {
            Self::KillLeader => while_down(cluster, &[leader], SIGKILL, writes),
            Self::KillFollower => while_down(cluster, &[follower], SIGKILL, outage_with_writes),
            Self::KillAll => while_down(cluster, &[0, 1, 2], SIGKILL, || {}),
            Self::RestartAny => while_down(cluster, &[random.index(3)], SIGTERM, writes),
            Self::PauseLeader => while_paused(cluster, leader, || election(cluster)),
            Self::PauseFollower => while_paused(cluster, follower, outage_with_writes),
            Self::StallFollower => while_paused(cluster, follower, || sleep(STALL)),
            Self::IsolateLeader => {
                let links = others(leader).map(|other| [(leader, other), (other, leader)]).concat();
                while_cut(cluster, &links, || election(cluster));
            }
            Self::CutOneDirection => while_cut(cluster, &[(leader, follower)], writes),
            Self::IsolateAll => while_cut(cluster, &[(0, 1), (1, 0), (0, 2), (2, 0), (1, 2), (2, 1)], || sleep(OUTAGE)),
        }

        (0..3).for_each(|member| cluster.wait_until_served(member));
        writes();
    }
}

/// Kills all members, and checks their logs.
pub fn kill_all(cluster: &mut Cluster) {
    end(cluster, &cluster.running(), SIGKILL);
}

/// Ends members at the same time. Checks that they have run until now, and haven't logged a defect.
fn end(cluster: &mut Cluster, members: &[usize], signal: i32) {
    for &member in members {
        let has_exited = cluster.server(member).has_exited();
        assert!(!has_exited, "m{member} has exited: {}", cluster.log(member));
    }
    members.iter().for_each(|&member| cluster.signal(member, signal));

    for &member in members {
        let (_, log) = cluster.wait_for_exit(member);
        let defect = log.lines().find(|line| DEFECTS.iter().any(|text| line.contains(text)));
        assert!(defect.is_none(), "m{member} has logged {defect:?}:\n{log}");
    }
}

fn while_down(cluster: &mut Cluster, members: &[usize], signal: i32, wait: impl FnOnce()) {
    end(cluster, members, signal);
    wait();
    members.iter().for_each(|&member| cluster.restart(member));
}

fn while_paused(cluster: &Cluster, member: usize, wait: impl FnOnce()) {
    cluster.signal(member, SIGSTOP);
    wait();
    cluster.signal(member, SIGCONT);
}

fn while_cut(cluster: &Cluster, links: &[(usize, usize)], wait: impl FnOnce()) {
    links.iter().for_each(|&(from, to)| cluster.net.disconnect(from, to));
    wait();
    links.iter().for_each(|&(from, to)| cluster.net.reconnect(from, to));
}
