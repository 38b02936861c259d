//! Injects faults: when each one happens, what it does, and how long it lasts.
//!
//! The simulator never injects faults that no cluster can survive. Only one member at a time may lose data that it has
//! acknowledged. Members are added and removed one at a time. While a member lacks such data, the only membership
//! change is its replacement.

use ringd_core::cluster::bootstrap::Decision;
use ringd_core::input::Input;
use ringd_storage::ids::MemberId;
use ringd_storage::payload::FormatLevel;

use crate::config::FaultKind;
use crate::events::{HOUR, HostId, MILLI, Nanos, SECOND, SimEvent};
use crate::host::{Host, MemberProcess};
use crate::marks::Mark;
use crate::simulation::Simulation;

/// How many power cuts in a million affect all hosts at once.
const BLACKOUT_PPM: u32 = 250_000;
/// How many damaged members in a million restart while the leader can't be reached, so that the lost entries could affect the
/// next election. This needs a run with partitions.
const ISOLATED_LEADER_PPM: u32 = 600_000;

/// How many jumps of a clock in a million may be longer than any TTL.
const LONG_JUMP_PPM: u32 = 300_000;

/// How many kills in a million follow a handover, as after a signal.
const PLANNED_STOP_PPM: u32 = 250_000;
/// How many pauses in a million are aimed at the leader. The others affect a random host, which may be the leader, too.
const PAUSED_LEADER_PPM: u32 = 500_000;
/// After how many pauses in a million the network of the host returns later than its process.
const LATE_NETWORK_PPM: u32 = 500_000;

pub struct DiskDamage {
    /// A description of the damage for the trace.
    pub text: String,
    /// Recovery must refuse the disk, or report that entries may be missing.
    pub must_be_detected: bool,
}

/// The current faults of a host, and its state as the operator sees it.
#[derive(Default)]
pub struct HostFaults {
    /// The host dies after it has performed this many effects of its node (`turn.rs`). `true` if it also loses power.
    pub crash_after: Option<(u32, bool)>,
    /// Until then, syncs take `slow_by` times as long.
    pub slow_until: Nanos,
    pub slow_by: u64,
    /// The current step of a sync doesn't end before this time.
    pub stuck_until: Nanos,
    pub sync_fails: bool,
    /// Damage to the disk since the process stopped.
    pub damage: Option<DiskDamage>,
    /// The versions whose values the simulator has damaged. Older snapshots keep the damage after a repair.
    pub damaged_values: Vec<String>,
    /// The host doesn't start, because its disk is damaged or empty. The operator must replace the member.
    pub start_rejected: bool,
    /// Only released programs use this field.
    pub bootstrap_response: Option<(Nanos, Option<Decision>)>,
    /// The host's member was removed from the cluster, or is not yet added. Other members may still need the log of a
    /// removed member, so the host is restarted after faults until the process ends by itself.
    pub removed: bool,
    /// The process of the removed member has ended, and the host has no new member yet.
    pub unused: bool,
    /// Only the step `start` of a scenario starts the host.
    pub manual_start: bool,
    pub paused_until: Nanos,
    pub last_tick: Nanos,
    /// The number of ticks since the last start.
    pub ticks: u64,
    /// The last applied entry at which the state was compared with other members.
    pub last_digest: u64,
    /// A scenario has changed the state, and no snapshot has replaced it since.
    pub is_diverged: bool,
}

impl HostFaults {
    pub fn must_stay_down(&self) -> bool {
        self.start_rejected || self.unused || self.manual_start
    }

    pub(crate) fn reset_for_start(&mut self) {
        self.crash_after = None;
        self.sync_fails = false;
        self.ticks = 0;
        self.last_digest = 0;
    }
}

impl Simulation {
    pub(crate) fn plan_fault(&mut self, kind: FaultKind) {
        let mean = self.config.fault_interval(kind);
        if mean > 0 && self.healed_at.is_none() {
            let wait = self.fault_rng(kind).wait(mean);
            // Faults begin after the first second. Until then, delayed and lost messages disturb the start of the
            // cluster enough.
            let at = self.now.max(SECOND) + wait;
            self.queue.plan(at, SimEvent::Fault(kind.index() as u8));
        }
    }

    /// Injects one fault of this kind, and plans the next one.
    pub(crate) fn fault(&mut self, kind: FaultKind) {
        if self.healed_at.is_some() {
            return;
        }
        self.plan_fault(kind);
        let hosts = self.hosts.len() as u64;
        let host = self.fault_rng(kind).below(hosts) as HostId;
        let at = usize::from(host);
        let duration = self.fault_rng(kind).range(100 * MILLI, 6 * SECOND);
        let until = self.now + duration;
        match kind {
            FaultKind::Reorder => {
                self.network.reorder(host, until);
                self.count(kind);
            }
            FaultKind::OneWay => {
                let other = self.fault_rng(kind).below(hosts) as HostId;
                if other != host {
                    let cut = self.network.new_cut();
                    self.network.cut_link(host, other, cut);
                    self.queue.plan(until, SimEvent::HealLink(host, other, cut));
                    self.note(host, format_args!("can't reach host {other}"));
                    self.count(kind);
                }
            }
            FaultKind::Partition => {
                match self.fault_rng(kind).below(1 << hosts) {
                    0 => self.drop_streams(),
                    side => self.partition(side, until),
                }
                self.count(kind);
            }
            FaultKind::PowerCut if self.fault_rng(kind).chance(BLACKOUT_PPM) => {
                self.count(kind);
                for host in 0..self.hosts.len() as HostId {
                    self.crash(host, true);
                }
            }
            FaultKind::Kill if self.hosts[at].process.is_some() && self.fault_rng(kind).chance(PLANNED_STOP_PPM) => {
                self.note(host, format_args!("is asked to stop"));
                self.note_disturbance();
                self.give_input(host, Input::TransferLeadership);
                self.count(kind);
            }
            FaultKind::Kill | FaultKind::PowerCut => {
                if self.hosts[at].process.is_some() || self.runs_etcd(host) {
                    let effects = self.fault_rng(kind).below(60) as u32;
                    self.host_faults[at].crash_after = Some((effects, kind == FaultKind::PowerCut));
                    self.count(kind);
                }
            }
            FaultKind::SlowSync => {
                let by = self.fault_rng(kind).range(3, 40);
                let host_faults = &mut self.host_faults[at];
                (host_faults.slow_until, host_faults.slow_by) = (until, by);
                self.count(kind);
            }
            FaultKind::StuckSync => {
                self.host_faults[at].stuck_until = until;
                self.note_standstill(host, until);
                self.count(kind);
            }
            FaultKind::SyncError => self.host_faults[at].sync_fails = true,
            FaultKind::NoSpace => {
                self.hosts[at].disk.fill(true);
                self.note_disk_size(host);
                self.short_histories = true;
                self.note(host, format_args!("disk is full"));
                self.queue.plan(until, SimEvent::DiskFreed(host));
                self.count(kind);
            }
            FaultKind::ClockJump => {
                let most = if self.fault_rng(kind).chance(LONG_JUMP_PPM) { 2 * HOUR } else { 4 * SECOND };
                let jump = self.fault_rng(kind).below(2 * most) as i64 - most as i64;
                self.hosts[at].clock_offset += jump;
                // Jumps may add up, so the limit grows by the length of each jump.
                self.max_clock_difference += jump.unsigned_abs();
                self.note(host, format_args!("clock jumps by {} ms", jump / MILLI as i64));
                self.count(kind);
            }
            FaultKind::Pause => {
                let leader = self.leader().filter(|_| self.fault_rng(kind).chance(PAUSED_LEADER_PPM));
                let host = leader.unwrap_or(host);
                let at = usize::from(host);
                let duration = self.fault_rng(kind).range(SECOND, 12 * SECOND);
                // Events that wait for the end of a longer pause would otherwise stay behind.
                let paused_until = &mut self.host_faults[at].paused_until;
                *paused_until = (self.now + duration).max(*paused_until);
                self.note_standstill(host, self.now + duration);
                self.note(host, format_args!("is paused for {} ms", duration / MILLI));
                if self.fault_rng(kind).chance(LATE_NETWORK_PPM) {
                    // The process continues before its network works again, so it can't learn from other members that it was
                    // replaced as the leader.
                    let later = self.fault_rng(kind).range(100 * MILLI, 3 * SECOND);
                    self.partition(1 << host, self.now + duration + later);
                }
                self.count(kind);
            }
            // The bytes of etcd's files are not simulated.
            FaultKind::BitFlip | FaultKind::LostWrite | FaultKind::DiskReplaced | FaultKind::DamagedValue
                if self.replacement.is_some() => {}
            FaultKind::BitFlip | FaultKind::LostWrite | FaultKind::DiskReplaced => self.damage(host, kind),
            FaultKind::DamagedValue => self.damage_running_host(host),
            FaultKind::Membership => {
                let adds = self.fault_rng(kind).chance(500_000);
                if self.change_members(host, adds) {
                    self.count(kind);
                }
            }
            FaultKind::Loss
            | FaultKind::Delay
            | FaultKind::Duplicate
            | FaultKind::ClockSkew
            | FaultKind::SnapshotBreak
            | FaultKind::BadRead => {}
        }
    }

    /// Cuts all links between the hosts whose bits in `side` are set and the other hosts.
    pub fn partition(&mut self, side: u64, until: Nanos) {
        let cut = self.network.new_cut();
        let hosts = self.hosts.len() as HostId;
        for from in 0..hosts {
            for to in 0..hosts {
                if from != to && (side >> from & 1) != (side >> to & 1) {
                    self.network.cut_link(from, to, cut);
                    self.queue.plan(until, SimEvent::HealLink(from, to, cut));
                }
            }
        }
        self.note(0, format_args!("partition: bits of the hosts on one side {side:b}"));
    }

    /// Whether the cluster tolerates that a member loses data now.
    ///
    /// All members must serve clients. Until they do, a member with an empty disk may not be distinguishable from one
    /// of a new cluster (case 2 in `src/core/raft/vote_guard.rs`).
    ///
    /// All members must run. A stopped one may lose the end of its log, and then waits for an answer of every other
    /// member, which a member with a refused disk can't give.
    pub(crate) fn tolerates_data_loss(&self) -> bool {
        let members = self.host_faults.iter().filter(|host_faults| !host_faults.removed).count();
        let is_undamaged = |at: usize| {
            let remembers = |process: &MemberProcess| process.serves_clients && !process.node.may_have_forgotten();
            self.host_faults[at].removed
                || !self.host_faults[at].start_rejected
                    && self.host_faults[at].damage.is_none()
                    && self.hosts[at].process.as_ref().is_some_and(remembers)
        };
        members >= 3
            && self.data_loss_host.is_none()
            && self.operator.is_idle()
            && (0..self.hosts.len()).all(is_undamaged)
            && !self.has_damaged_values()
    }

    /// Damages a value. A cluster must restore it, and a single member must continue without it.
    fn damage_running_host(&mut self, host: HostId) {
        let at = usize::from(host);
        // Older versions can neither restore values nor keep them outside of blocks.
        if self.config.format_level < FormatLevel::CURRENT {
            return;
        }

        if self.hosts.len() == 1 && !self.config.grows {
            let Some(original) = self.damage_random_value(host) else { return };
            let Host { process, config, .. } = &mut self.hosts[at];
            process.as_mut().expect("the process is running").lost_values.push(original.clone());
            config.lost_values.push(original);
        } else if self.tolerates_data_loss()
            && !self.host_faults[at].removed
            && self.cluster_is_healthy()
            && self.damage_random_value(host).is_some()
        {
            self.data_loss_host = Some(host);
            self.queue.plan(self.now, SimEvent::CheckValues(host, self.hosts[at].incarnation));
        }
    }

    fn damage(&mut self, host: HostId, kind: FaultKind) {
        let at = usize::from(host);
        if !self.tolerates_data_loss() || self.host_faults[at].removed || !self.cluster_is_healthy() {
            return;
        }
        let leader = self.leader().filter(|leader| *leader != host);
        self.kill(host);
        let mut rng = self.fault_rng(kind).clone();
        let disk = &mut self.hosts[at].disk;
        let intact = (kind == FaultKind::LostWrite).then(|| disk.recoverable()).flatten();
        let text = match kind {
            FaultKind::BitFlip => disk.flip(&mut rng),
            FaultKind::LostWrite => disk.lose_sector(&mut rng),
            _ => {
                self.unmount_disk(host);
                self.maybe_lose_second_disk(host);
                // With its first flags, an only founder would found a second cluster.
                if self.config.members == 1 && !self.rejoins.is_on {
                    self.hosts[at].config.initial.clear();
                }
                Some("a new disk".to_owned())
            }
        };
        *self.fault_rng(kind) = rng;
        let down = self.fault_rng(kind).range(200 * MILLI, 3 * SECOND);
        self.queue.plan(self.now + down, SimEvent::Start(host));
        let Some(text) = text else { return };
        self.note(host, format_args!("disk damaged: {text}"));
        self.forget_promises(host);
        self.count(kind);
        let isolates_leader = self.fault_rng(kind).chance(ISOLATED_LEADER_PPM);
        let duration = self.fault_rng(kind).range(2 * SECOND, 6 * SECOND);
        if let Some(leader) = leader.filter(|_| isolates_leader && self.config.fault_interval(FaultKind::Partition) > 0)
        {
            self.partition(1 << leader, self.now + down + duration);
            self.count(FaultKind::Partition);
        }
        // A changed bit may be where recovery doesn't look: after the end of the log, or in an old snapshot.
        let must_be_detected = kind == FaultKind::LostWrite && !self.hosts[at].disk.reports_damage_and_has(intact);
        self.host_faults[at].damage = Some(DiskDamage { text, must_be_detected });
        self.scans_values |= kind == FaultKind::BitFlip;
        self.data_loss_host = Some(host);
    }

    /// Whether every member votes, a majority has all committed entries, and all members have applied the newest
    /// configuration.
    pub(crate) fn cluster_is_healthy(&self) -> bool {
        let Some(leader) = self.leader() else { return false };
        let Some(process) = &self.hosts[usize::from(leader)].process else { return false };
        let status = process.node.raft_status();
        let members = process.node.members().len();
        let has_all_committed =
            |progress: &ringd_core::raft::replica::MemberProgress| progress.matched >= status.committed;
        status.progress.len() == members
            && status.progress.iter().filter(|progress| has_all_committed(progress)).count() > members / 2
            && status.progress.iter().all(|progress| process.node.is_voter(progress.id))
            && self.all_members_know(&process.node.configuration())
    }

    /// Whether all members have applied this configuration. Otherwise a damaged member may be the only one that has
    /// applied it, and the others would have to wait for this member, as in etcd.
    fn all_members_know(&self, configuration: &(Vec<MemberId>, Vec<MemberId>)) -> bool {
        let knows =
            |host: &Host| host.process.as_ref().is_some_and(|process| process.node.configuration() == *configuration);
        self.hosts.iter().zip(&self.host_faults).all(|(host, host_faults)| host_faults.removed || knows(host))
    }

    /// Ends the process at once. The data that it has written remains, because the kernel keeps it.
    pub fn kill(&mut self, host: HostId) {
        self.crash(host, false);
    }

    /// Ends the process at once, with or without a power cut, and plans its restart.
    pub fn crash(&mut self, host: HostId, power: bool) {
        let at = usize::from(host);
        // While another member may have lost acknowledged data, this host loses none.
        let spared = self.data_loss_host.is_some_and(|other| other != host);
        if power && !spared {
            let mut rng = self.fault_rng(FaultKind::PowerCut).clone();
            self.hosts[at].disk.power_cut(&mut rng);
            *self.fault_rng(FaultKind::PowerCut) = rng;
        }
        self.end_process(host, if power { "loses power" } else { "is killed" });
        if !power {
            self.show_crash(host);
        }
    }

    /// Ends the process after a disk error, as the real server does, and plans its restart.
    pub(crate) fn stop_after_disk_error(&mut self, host: HostId, why: &str) {
        let at = usize::from(host);
        self.note(host, format_args!("ends because of its disk: {why}"));
        // The kernel has discarded the data that it could not write.
        if self.data_loss_host.is_none_or(|other| other == host) {
            let mut rng = self.fault_rng(FaultKind::SyncError).clone();
            self.hosts[at].disk.power_cut(&mut rng);
            *self.fault_rng(FaultKind::SyncError) = rng;
        }
        self.end_process(host, "has ended");
    }

    pub(crate) fn end_process(&mut self, host: HostId, how: &str) {
        let at = usize::from(host);
        self.starts.end(host);
        if !self.end_trial_process(host) && self.hosts[at].process.take().is_none() {
            return;
        }
        self.note(host, format_args!("{how}"));
        if self.sickness.illness.is_some() {
            self.mark(Mark::CrashDuringSickness);
        }
        self.note_disturbance();
        self.host_faults[at].crash_after = None;
        self.break_connections(host);
        self.network.close_streams(host);
        let down = self.rng.range(50 * MILLI, 4 * SECOND);
        self.queue.plan(self.now + down, SimEvent::Start(host));
    }

    pub(crate) fn free_disk(&mut self, host: HostId) {
        // A process that has just started has seen the full disk before its first tick.
        self.note_disk_size(host);
        self.hosts[usize::from(host)].disk.fill(false);
    }

    /// Ends the faults, and starts the hosts that are down. A pause in progress runs to its planned end, within 12
    /// seconds. Differences between clocks and damage to disks remain.
    pub fn heal(&mut self) {
        self.healed_at = Some(self.now);
        self.note(0, format_args!("all faults end"));
        self.network.heal();
        self.enlarge_memory();
        self.remove_quotas();
        for host in 0..self.hosts.len() {
            self.free_disk(host as HostId);
            let host_faults = &mut self.host_faults[host];
            host_faults.crash_after = None;
            host_faults.slow_until = 0;
            host_faults.stuck_until = 0;
            host_faults.sync_fails = false;
            self.queue.plan(self.now + MILLI, SimEvent::Start(host as HostId));
        }
    }
}
