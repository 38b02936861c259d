//! The faults that make a rejoin dangerous: a second disk is lost, the lost disk returns, or a copy of a host or an earlier one starts.
//!
//! They belong to [`FaultKind::DiskReplaced`]. A lost disk is a volume that wasn't mounted, so the simulator keeps it.

use std::time::Duration;

use ringd_core::cluster::start::{self, Decision, Disk};
use ringd_core::node::handshakes::PeerHandshake;
use ringd_storage::ids::MemberId;
use ringd_storage::log::rejoin_notes::Generations;
use ringd_storage::payload::FormatLevel;

use crate::config::FaultKind;
use crate::disk::SimDisk;
use crate::events::{HostId, Nanos, SECOND, SimEvent};
use crate::host::Host;
use crate::marks::Mark;
use crate::rng::Rng;
use crate::simulation::{FailureClass, HOSTS_MAX, Simulation};

/// With how many lost disks in a million a second one of three is lost.
const SECOND_LOSS_PPM: u32 = 300_000;
/// At how many of the operator's checks in a million a lost disk returns, if that is possible.
const RETURN_PPM: u32 = 300_000;
/// At how many of them a copy of a host starts.
const COPY_PPM: u32 = 20_000;
/// At how many of them a host boots with its disk from an earlier cluster.
const EARLIER_CLUSTER_PPM: u32 = 10_000;

pub(crate) struct LostDisks {
    rng: Rng,
    /// The last disk that each host has lost, and its member.
    unmounted: [Option<(MemberId, SimDisk)>; HOSTS_MAX],
    /// The second host of three without its disk, and when the disk returns.
    second: Option<(HostId, Nanos)>,
    /// The latest generation with which each member has served clients.
    served: Generations,
}

impl LostDisks {
    pub fn new(seed: u64) -> Self {
        Self { rng: Rng::new(seed, 1101), unmounted: Default::default(), second: None, served: Generations::new() }
    }

    pub const fn has_two(&self) -> bool {
        self.second.is_some()
    }
}

impl Simulation {
    /// Gives a stopped host an empty disk.
    pub(crate) fn unmount_disk(&mut self, host: HostId) {
        let own = &mut self.hosts[usize::from(host)];
        self.lost_disks.unmounted[usize::from(host)] = Some((own.id, own.disk.copy()));
        own.disk.replace();
        self.note_other_log(host);
    }

    /// Gives a stopped host the disk back that it has lost. Returns false if there is none.
    pub(crate) fn mount_old_disk(&mut self, host: HostId) -> bool {
        let Some((_, disk)) = self.lost_disks.unmounted[usize::from(host)].take() else { return false };
        self.note(host, format_args!("has its old disk again"));
        self.hosts[usize::from(host)].disk = disk;
        self.note_other_log(host);
        true
    }

    /// Older versions know no generations.
    fn has_rejoin_faults(&self) -> bool {
        self.rejoins.is_on
            && self.config.fault_interval(FaultKind::DiskReplaced) > 0
            && self.config.format_level == FormatLevel::CURRENT
            && self.replacement.is_none()
            && self.healed_at.is_none()
    }

    /// Sometimes takes the disk of another member for a while, after `first` has lost its own. That member loses no data.
    pub(crate) fn maybe_lose_second_disk(&mut self, first: HostId) {
        let is_other = |host: &HostId| *host != first && !self.host_faults[usize::from(*host)].removed;
        let others: Vec<HostId> = (0..self.hosts.len() as HostId).filter(is_other).collect();
        if !self.has_rejoin_faults() || others.len() != 2 || !self.lost_disks.rng.chance(SECOND_LOSS_PPM) {
            return;
        }

        let host = *self.lost_disks.rng.pick(&others);
        self.lost_disks.second = Some((host, self.now + self.lost_disks.rng.range(4 * SECOND, 10 * SECOND)));
        self.kill(host);
        self.note(host, format_args!("loses its disk, too"));
        self.unmount_disk(host);
        self.mark(Mark::TwoLostDisks);
    }

    /// Called at each check of the operator.
    pub(crate) fn advance_lost_disks(&mut self) {
        if let Some((host, _)) = self.lost_disks.second.take_if(|(_, until)| *until <= self.now) {
            // A process that waits isn't stopped, and has to find its disk by itself.
            self.rejoins.strangers[usize::from(host)] = None;
            self.mount_old_disk(host);
            self.queue.plan(self.now, SimEvent::Start(host));
        }
        self.meet_strangers();
        if !self.has_rejoin_faults() {
            return;
        }

        self.check_generations();
        if self.lost_disks.rng.chance(RETURN_PPM) {
            self.return_old_disk();
        }
        if self.lost_disks.rng.chance(COPY_PPM) {
            let host = self.lost_disks.rng.below(self.hosts.len() as u64) as HostId;
            self.start_copies(host);
        }
        if self.lost_disks.rng.chance(EARLIER_CLUSTER_PPM) {
            self.boot_earlier_cluster();
        }
    }

    /// Runs a founder with its disk from an earlier cluster for a while.
    fn boot_earlier_cluster(&mut self) {
        let host = self.lost_disks.rng.below(self.hosts.len() as u64) as HostId;
        let (own, is_removed) = (&self.hosts[usize::from(host)], self.host_faults[usize::from(host)].removed);
        if own.config.initial.len() > 1 && !is_removed && self.tolerates_data_loss() {
            self.kill(host);
            self.start_with_earlier_cluster(host);
        }
    }

    /// A member only serves clients while a quorum counts it.
    fn check_generations(&mut self) {
        for host in self.serving() {
            let id = self.hosts[usize::from(host)].id;
            let generation = self.node(host).expect("the host serves clients").generation(id);
            if self.lost_disks.served.insert(id, generation) > Some(generation) {
                self.fail(FailureClass::Correctness, format!("host {host} serves with an old directory"));
            }
        }
    }

    /// Restarts a member that has rejoined with its old disk, while the others may need its vote.
    fn return_old_disk(&mut self) {
        let has_old_disk = |at: &usize| {
            let owner = self.lost_disks.unmounted[*at].as_ref().map(|(owner, _)| *owner);
            owner == Some(self.hosts[*at].id) && !self.host_faults[*at].removed
        };
        let found = (0..self.hosts.len()).find(has_old_disk).map(|at| at as HostId);
        let Some(host) = found.filter(|_| self.tolerates_data_loss() && self.cluster_is_healthy()) else { return };

        if let Some(leader) = self.leader().filter(|leader| *leader != host) {
            let duration = self.lost_disks.rng.range(2 * SECOND, 6 * SECOND);
            self.partition(1 << leader, self.now + duration);
        }
        self.kill(host);
        self.mount_old_disk(host);
        self.forget_promises(host);
        self.data_loss_host = Some(host);
        self.queue.plan(self.now, SimEvent::Start(host));
    }

    /// Starts two copies of a member that serves clients: one with an empty disk, and one with a copy of its disk. They have other
    /// addresses, so they call the members, but get no calls and no messages.
    pub(crate) fn start_copies(&mut self, host: HostId) {
        if !self.serving().contains(&host) {
            return;
        }
        self.note(host, format_args!("is copied"));

        let round = self.round(host, true, Vec::new(), Duration::MAX);
        if let Decision::Rejoin(..) = start::decide(&Disk::Empty, &self.settings(host), &round) {
            self.fail(FailureClass::Correctness, format!("an empty copy of host {host} displaces it"));
        }

        let original = &self.hosts[usize::from(host)];
        let mut copy = Host { disk: original.disk.copy(), process: None, config: original.config.clone(), ..*original };
        let seed = self.lost_disks.rng.bits();
        // The original may have a damaged snapshot.
        drop(copy.start(self.cluster, self.now, false, false, seed, seed));
        let Some(mut process) = copy.process else { return };
        process.node.set_rejoin_notes(self.rejoin_notes(host), true);

        for peer in (0..self.hosts.len() as HostId).filter(|peer| *peer != host) {
            let (Some(node), Some(original)) = (self.node(peer), self.node(host)) else { continue };
            let id = node.config().id;
            let reached = self.are_connected(peer, host).then(|| original.process_info(id, None).process);
            let (standing, info) = (process.node.standing(id), Some(process.node.process_info(id, None)));

            match node.admit(PeerHandshake { member: copy.id, standing, info, is_response: false }, reached) {
                Err(_) => self.mark(Mark::RejectedCopy),
                Ok(input) if reached.is_none() => self.give_input(peer, input),
                Ok(_) => {
                    self.fail(FailureClass::Correctness, format!("a copy of host {host} displaces it at host {peer}"))
                }
            }
        }
    }
}
