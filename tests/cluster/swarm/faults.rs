//! Faults of processes, networks and disks that lose no data.

use std::fs::{self, File};
use std::path::PathBuf;
use std::time::Duration;

use ringd_messages::v3::CompactionRequest;
use ringd_testkit::v3::{delete_request, put_request};
use ringd_testkit::{Frozen, LinkFault};
use rustix::fs::{FallocateFlags, fallocate};

use super::connection::TIMEOUT;
use super::history::Request;
use super::hosts::{Hosts, Program};
use super::operator::Operator;
use super::record::Cause;
use super::relay::Relay;
use crate::cluster::common::{SIGCONT, SIGKILL, SIGSTOP, SIGTERM};

/// The most bits that each relay flips during one fault.
const FLIPS_PER_FAULT: u32 = 3;
/// The range of the keys that fill the quota.
pub const FILL_KEYS: (&str, &str) = ("fill/", "fill0");
const FILL_VALUE_BYTES: usize = 500_000;

/// A fault that has begun.
#[derive(Debug)]
pub enum Fault {
    /// The process has got SIGTERM or SIGKILL, and may still run.
    Down(usize),
    Paused(usize),
    /// No packet passes these links. The members that aren't in `harmed` all reach each other.
    Cut {
        harmed: Vec<usize>,
        links: Vec<(usize, usize)>,
    },
    SlowLink(usize),
    ForgottenConnections,
    FlippedBits,
    FrozenDisk(usize, Frozen),
    FullDisk(usize),
    FullQuota,
}

impl Fault {
    pub fn harms(&self, member: usize) -> bool {
        match self {
            Self::Down(own)
            | Self::Paused(own)
            | Self::SlowLink(own)
            | Self::FrozenDisk(own, _)
            | Self::FullDisk(own) => *own == member,
            Self::Cut { harmed, .. } => harmed.contains(&member),
            Self::ForgottenConnections | Self::FlippedBits | Self::FullQuota => false,
        }
    }

    /// Whether the manual permits that no write succeeds, although a majority is healthy.
    pub fn may_stop_writes(&self, hosts: &Hosts) -> bool {
        match self {
            Self::SlowLink(member) | Self::FrozenDisk(member, _) => {
                hosts.is_trial || hosts.flag(*member, "--ringd-slow-leader-handover") == Some("false")
            }
            Self::FullDisk(_) | Self::FullQuota => true,
            _ => false,
        }
    }

    /// Whether the fault keeps the process of a member from exiting.
    pub fn blocks(&self, member: usize) -> bool {
        matches!(self, Self::Paused(own) | Self::FrozenDisk(own, _) if *own == member)
    }

    /// Whether a request between members can stay without an answer or an error for as long as the fault lasts.
    const fn silences_peers(&self) -> bool {
        matches!(self, Self::Paused(_) | Self::Cut { .. } | Self::ForgottenConnections)
    }
}

/// Processes.
impl Operator {
    /// Kills a member, which may be starting or stopping.
    pub fn kill(&mut self) -> Option<()> {
        let member = self.target(|_, _| true)?;
        self.take_down(member, SIGKILL);
        Some(())
    }

    pub fn kill_all(&mut self) -> Option<()> {
        self.hosts.members().into_iter().for_each(|member| self.take_down(member, SIGKILL));
        Some(())
    }

    pub fn stop(&mut self) -> Option<()> {
        let member = self.target(|_, _| true)?;
        self.take_down(member, SIGTERM);
        Some(())
    }

    pub fn pause(&mut self) -> Option<()> {
        let member = self.target(|_, _| true)?;
        self.end(|fault| matches!(fault, Fault::Paused(paused) if *paused == member));
        self.hosts.signal(member, SIGSTOP);
        self.add(Fault::Paused(member));
        Some(())
    }

    /// Sends SIGTERM or SIGKILL. The member starts again when the fault ends.
    pub fn take_down(&mut self, member: usize, signal: i32) {
        self.note(&format!("  m{member} gets signal {signal}"));
        self.hosts.signal(member, signal);
        self.cancel_start(member);
        self.add(Fault::Down(member));
    }

    /// Stops or kills a member, and waits for its exit, so that a step can change its files or its settings.
    pub fn shut_down(&mut self, member: usize) {
        let signal = self.random.pick(&[SIGTERM, SIGKILL]);
        self.take_down(member, signal);
        self.wait_for_exit(member);
    }

    pub fn wait_for_exit(&mut self, member: usize) {
        self.end(|fault| fault.blocks(member));

        // An etcd leader asks its peers for their versions without a time limit, and doesn't exit before they have answered.
        if self.hosts.hosts[member].program == Program::Etcd && self.faults().any(Fault::silences_peers) {
            self.note(&format!("  m{member} gets signal {SIGKILL}, because etcd may wait for a silent peer"));
            self.hosts.signal(member, SIGKILL);
        }

        self.hosts.wait_for_exit(member, 0);
    }
}

/// The network.
impl Operator {
    pub fn isolate(&mut self) -> Option<()> {
        let member = self.target(|operator, member| !operator.others(member).is_empty())?;
        let links = self.others(member).into_iter().flat_map(|other| [(member, other), (other, member)]).collect();
        self.cut(vec![member], links);
        Some(())
    }

    pub fn isolate_all(&mut self) -> Option<()> {
        let members = Some(self.hosts.members()).filter(|members| members.len() > 1)?;
        let links = members.iter().flat_map(|&from| self.others(from).into_iter().map(move |to| (from, to))).collect();
        self.cut(members, links);
        Some(())
    }

    /// Drops the packets from one member to another one.
    pub fn cut_link(&mut self) -> Option<()> {
        let from = self.target(|_, _| true)?;
        let to = self.choose(&self.others(from))?;
        self.cut(vec![from], vec![(from, to)]);
        Some(())
    }

    fn cut(&mut self, harmed: Vec<usize>, mut links: Vec<(usize, usize)>) {
        links.retain(|link| {
            !self.faults().any(|fault| matches!(fault, Fault::Cut { links, .. } if links.contains(link)))
        });
        links.iter().for_each(|&(from, to)| self.hosts.cluster.net.disconnect(from, to));
        self.add(Fault::Cut { harmed, links });
    }

    /// Delays or drops some packets of a member, or limits its bandwidth.
    pub fn slow_link(&mut self) -> Option<()> {
        let member = self.target(|operator, member| !operator.others(member).is_empty())?;
        let slowness = self.random.pick(&[
            LinkFault::RoundTrip(Duration::from_millis(200)),
            LinkFault::LossPercent(10),
            LinkFault::BitsPerSecond(20_000_000),
        ]);

        self.heal_links();
        self.hosts.links.as_ref().expect("links").slow_down(member, slowness);
        self.add(Fault::SlowLink(member));
        Some(())
    }

    /// Drops the packets of all open connections between members, like a firewall that has lost its state.
    pub fn forget_connections(&mut self) -> Option<()> {
        self.heal_links();
        self.hosts.links.as_ref().expect("links").forget_connections();
        self.add(Fault::ForgottenConnections);
        Some(())
    }

    /// The links can only end all of their faults at once.
    fn heal_links(&mut self) {
        self.end(|fault| matches!(fault, Fault::SlowLink(_) | Fault::ForgottenConnections));
    }

    /// Damages the TLS records between members.
    pub fn flip_bits(&mut self) -> Option<()> {
        self.target(|operator, member| !operator.others(member).is_empty())?;
        self.end(|fault| matches!(fault, Fault::FlippedBits));

        let flipped = |operator: &Self| operator.hosts.relays.iter().map(Relay::flipped).sum::<u32>();
        let before = flipped(self);
        self.hosts.relays.iter().for_each(|relay| relay.allow_flips(FLIPS_PER_FAULT));
        self.insist("a flipped bit", |operator| (flipped(operator) > before).then_some(()));
        self.add(Fault::FlippedBits);
        Some(())
    }
}

/// Disks and quotas.
impl Operator {
    /// Makes all writes of a member's disk wait.
    pub fn freeze_disk(&mut self) -> Option<()> {
        let member = self.target(|_, _| true)?;
        self.thaw(member);
        let frozen = self.hosts.cluster.nodes[member].freeze();
        self.add(Fault::FrozenDisk(member, frozen));
        Some(())
    }

    /// Lets this process write to the disk of a member.
    pub fn thaw(&mut self, member: usize) {
        self.end(|fault| matches!(fault, Fault::FrozenDisk(frozen, _) if *frozen == member));
    }

    /// Lets another program take all free space of a member's disk.
    pub fn fill_disk(&mut self) -> Option<()> {
        // etcd exits on a full disk, and the model lacks its alarms.
        let member = self.target(|operator, _| !operator.hosts.is_trial)?;
        self.free_disk(member);
        // A member that can't create its files exits, as etcd does.
        self.wait_for_data(&[member]);
        self.hosts.record.causes.insert((Cause::FullDisk, member));

        let file = File::create(self.filler(member)).expect("a file");
        fallocate(&file, FallocateFlags::empty(), 0, 1 << 40).expect_err("the disk is smaller");
        self.add(Fault::FullDisk(member));
        Some(())
    }

    /// Ends the faults of a member's disk.
    pub fn free_disk(&mut self, member: usize) {
        self.thaw(member);
        self.end(|fault| matches!(fault, Fault::FullDisk(full) if *full == member));
    }

    fn filler(&self, member: usize) -> PathBuf {
        self.hosts.data_dir(member).with_file_name("filler")
    }

    /// Writes until a member refuses that.
    pub fn fill_quota(&mut self) -> Option<()> {
        // In a trial, a write that exceeds the quota can be in the log, which the model doesn't know.
        if self.hosts.is_trial {
            return None;
        }
        self.end(|fault| matches!(fault, Fault::FullQuota));

        let mut keys = 0;
        self.request("a full quota", |operator, connection| {
            loop {
                keys += 1;
                let key = format!("{}{}-{keys}", FILL_KEYS.0, operator.position);
                let put = Request::Put(put_request(&key, &".".repeat(FILL_VALUE_BYTES)));
                if operator.hosts.clients.call(connection, put, 4 * TIMEOUT)?.is_err() {
                    return Some(());
                }
            }
        });
        self.add(Fault::FullQuota);
        Some(())
    }

    /// Follows the manual: deletes keys, and compacts.
    fn free_quota(&mut self) {
        self.request("a free quota", |operator, connection| {
            let call = |request| operator.hosts.clients.call(connection, request, TIMEOUT);
            let revision = call(Request::DeleteRange(delete_request(FILL_KEYS.0, FILL_KEYS.1)))?.ok()?.revision;
            // Another client may have been faster.
            call(Request::Compact(CompactionRequest { revision, physical: false })).map(drop)
        });
    }
}

impl Operator {
    pub fn undo(&mut self, fault: Fault) {
        match fault {
            Fault::Down(member) => {
                self.wait_for_exit(member);
                self.hosts.start(member, &[]);
            }
            Fault::Paused(member) => self.hosts.signal(member, SIGCONT),
            Fault::Cut { links, .. } => links.iter().for_each(|&(from, to)| self.hosts.cluster.net.reconnect(from, to)),
            Fault::SlowLink(_) | Fault::ForgottenConnections => self.hosts.links.as_ref().expect("links").heal(),
            Fault::FlippedBits => self.hosts.relays.iter().for_each(|relay| relay.allow_flips(0)),
            Fault::FrozenDisk(_, frozen) => drop(frozen),
            Fault::FullDisk(member) => {
                self.thaw(member);
                fs::remove_file(self.filler(member)).expect("a file");
            }
            Fault::FullQuota => self.free_quota(),
        }
    }
}
