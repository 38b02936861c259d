//! The conditions of one run: the cluster's settings, the load, and which faults happen how often.
//!
//! Each seed disables some kinds of faults and makes others frequent (swarm testing). Disabling a further kind with a flag does
//! not change the random numbers for the other kinds.

use std::time::Duration;

use ringd_core::node::ComparisonPolicy;
use ringd_core::state::memory_quota::MemoryCapacity;
use ringd_storage::payload::FormatLevel;

use crate::events::{MICRO, MILLI, Nanos, SECOND};
use crate::rng::Rng;

/// The discriminants are the indexes in [`FAULT_KINDS`]. Each kind draws from a random stream with its own number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FaultKind {
    Loss,
    /// A message is delayed, and later messages overtake it.
    Delay,
    Duplicate,
    /// The messages of a host overtake each other for a while.
    Reorder,
    /// One host can't reach another one, which still reaches it.
    OneWay,
    /// The hosts are split into two groups that can't reach each other.
    Partition,
    /// A process ends at once. The data that it has written remains, because the kernel keeps it.
    Kill,
    /// A host loses power. Any subset of the unsynced writes survives.
    PowerCut,
    /// Syncs take many times as long for a while.
    SlowSync,
    /// Syncs hang for up to 6 seconds.
    StuckSync,
    /// A sync fails, and some of its data is lost.
    SyncError,
    NoSpace,
    /// One bit changes on the disk of a stopped host.
    BitFlip,
    /// One synced sector in the log of a stopped host is zeroed, as if the disk had dropped an acknowledged write.
    LostWrite,
    /// Clocks have different offsets and rates.
    ClockSkew,
    ClockJump,
    /// The transfer of a snapshot breaks off, or the host loses power while it writes one.
    SnapshotBreak,
    Membership,
    /// A host comes back with an empty disk.
    DiskReplaced,
    /// A process is stopped for seconds, and then handles everything that has arrived meanwhile.
    Pause,
    /// A value can't be read from a snapshot file at the first attempt.
    BadRead,
    /// A value in a snapshot file of a running host gets a wrong bit, or can never be read again.
    DamagedValue,
}

pub const FAULT_KINDS: [FaultKind; 22] = [
    FaultKind::Loss,
    FaultKind::Delay,
    FaultKind::Duplicate,
    FaultKind::Reorder,
    FaultKind::OneWay,
    FaultKind::Partition,
    FaultKind::Kill,
    FaultKind::PowerCut,
    FaultKind::SlowSync,
    FaultKind::StuckSync,
    FaultKind::SyncError,
    FaultKind::NoSpace,
    FaultKind::BitFlip,
    FaultKind::LostWrite,
    FaultKind::ClockSkew,
    FaultKind::ClockJump,
    FaultKind::SnapshotBreak,
    FaultKind::Membership,
    FaultKind::DiskReplaced,
    FaultKind::Pause,
    FaultKind::BadRead,
    FaultKind::DamagedValue,
];

impl FaultKind {
    pub const fn index(self) -> usize {
        self as usize
    }

    /// The name in reports and for `--without`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Loss => "loss",
            Self::Delay => "delay",
            Self::Duplicate => "duplicate",
            Self::Reorder => "reorder",
            Self::OneWay => "one-way",
            Self::Partition => "partition",
            Self::Kill => "kill",
            Self::PowerCut => "power-cut",
            Self::SlowSync => "slow-sync",
            Self::StuckSync => "stuck-sync",
            Self::SyncError => "sync-error",
            Self::NoSpace => "no-space",
            Self::BitFlip => "bit-flip",
            Self::LostWrite => "lost-write",
            Self::ClockSkew => "clock-skew",
            Self::ClockJump => "clock-jump",
            Self::SnapshotBreak => "snapshot-break",
            Self::Membership => "membership",
            Self::DiskReplaced => "disk-replaced",
            Self::Pause => "pause",
            Self::BadRead => "bad-read",
            Self::DamagedValue => "damaged-value",
        }
    }

    pub fn from_name(name: &str) -> Option<Self> {
        FAULT_KINDS.into_iter().find(|kind| kind.name() == name)
    }

    /// The mean time between two faults of this kind. `None` for kinds that are drawn per message, snapshot step or
    /// read, or once per run.
    const fn mean_interval(self) -> Option<Nanos> {
        Some(match self {
            Self::Loss | Self::Delay | Self::Duplicate | Self::ClockSkew | Self::SnapshotBreak | Self::BadRead => {
                return None;
            }
            Self::Reorder | Self::DamagedValue => 6 * SECOND,
            Self::OneWay | Self::Partition | Self::Pause => 8 * SECOND,
            Self::Kill | Self::PowerCut => 7 * SECOND,
            Self::SlowSync | Self::StuckSync => 8 * SECOND,
            Self::SyncError | Self::NoSpace | Self::ClockJump => 12 * SECOND,
            Self::BitFlip | Self::LostWrite | Self::Membership => 15 * SECOND,
            Self::DiskReplaced => 25 * SECOND,
        })
    }
}

/// From this seed on, clusters begin with etcd members.
pub const FIRST_TAKEOVER_SEED: u64 = 1_000_000_000_000_000_000;

/// Lower seeds have unlimited memory, fast transfers, no archives and no index, because the tests rely on the bugs that they find.
pub(crate) const FIRST_VARIED_SEED: u64 = 1000;
/// Enough for the state of any run, but unlike [`MemoryCapacity::UNLIMITED`], members announce it.
const AMPLE_MEMORY: MemoryCapacity = MemoryCapacity { fixed: 1 << 30, ..MemoryCapacity::UNLIMITED };

/// A bit mask of fault kinds, by their index in [`FAULT_KINDS`].
pub type DisabledFaults = u32;

#[derive(Clone, Debug)]
pub struct RunConfig {
    /// The number of founding members: 1, 3 or 5.
    pub members: u8,
    /// Whether the operator adds two members to the only founder, as soon as the founder has a snapshot.
    pub grows: bool,
    /// Whether the members run etcd at first.
    pub replaces_etcd: bool,
    pub v2_clients: u16,
    pub v2_watchers: u16,
    pub v3_clients: u16,
    /// The mean pause of a client between two requests.
    pub think_time: Nanos,
    /// The mean time between two faults of each kind. 0 if the kind is disabled, or if its frequency has a field of its
    /// own.
    pub fault_intervals: [Nanos; FAULT_KINDS.len()],
    /// How many messages in a million are lost. The next two fields count delayed and duplicated ones.
    pub loss_ppm: u32,
    pub delay_ppm: u32,
    pub duplicate_ppm: u32,
    /// How many transfers of snapshots in a million break off. At each step of writing a snapshot, the host loses power
    /// with a tenth of this probability.
    pub snapshot_break_ppm: u32,
    /// How many reads of values in a million fail.
    pub bad_read_ppm: u32,
    /// The largest difference between the offsets of clocks, apart from those that are an hour off.
    pub clock_skew: Nanos,
    /// The minimum of a message's latency, and the range of the random part that is added.
    pub latency: (Nanos, Nanos),
    /// The usual duration of one step of a sync.
    pub sync_time: Nanos,
    /// A turn, in which a host performs the effects of its node (`turn.rs`), starts up to this long after an input, so
    /// that it can cover several inputs. With 0, each input gets its own turn.
    pub max_turn_delay: Nanos,
    /// `--snapshot-count`
    pub snapshot_entries: u64,
    /// The number of files that a snapshot may consist of before they are merged.
    pub layers: usize,
    /// `--ringd-history-retention`
    pub history: Option<std::time::Duration>,
    /// The number of entries that are kept in the log after a snapshot.
    pub catch_up_entries: u64,
    /// The maximum size of the entries that the leader keeps for slow followers.
    pub lagging_bytes: u64,
    /// Whether the values of the v3 API stay in the files of snapshots.
    pub values_on_disk: bool,
    /// The maximum size of the committed entries in memory. Older ones are read from the WAL.
    pub log_bytes: u64,
    /// The number of events that are kept for watchers.
    pub history_events: usize,
    /// How long faults happen.
    pub fault_period: Nanos,
    pub value_bytes: u64,
    pub segment_bytes: u64,
    /// `--initial-cluster-state auto`: a member with an empty disk asks the others whether it founds the cluster or
    /// joins it.
    pub auto_bootstrap: bool,
    /// `None` for unlimited disks.
    pub disk_bytes: Option<u64>,
    /// The format level of the version that members run at first. A restart upgrades a member.
    pub format_level: FormatLevel,
    /// The size of the entries that a turn applies. `None` for the size of the server, which no run reaches.
    pub applied_per_turn: Option<usize>,
    /// When the members compare their states.
    pub comparisons: ComparisonPolicy,
    /// Whether the operator requests full snapshots from time to time.
    pub defragments: bool,
    /// Whether the operator erases the history from time to time.
    pub erases: bool,
    /// What the memory of each member can hold until the faults end.
    pub memory: MemoryCapacity,
}

impl RunConfig {
    /// Draws the conditions of a seed, without the disabled kinds of faults.
    pub fn draw(seed: u64, disabled: DisabledFaults) -> Self {
        let mut rng = Rng::new(seed, 1000);
        let mut fault_intervals = [0; FAULT_KINDS.len()];
        let mut enabled = [false; FAULT_KINDS.len()];
        for kind in FAULT_KINDS {
            let mut kind_rng = Rng::new(seed, 2000 + kind.index() as u64);
            let drawn = kind_rng.chance(450_000);
            enabled[kind.index()] = drawn && disabled & (1 << kind.index()) == 0;
            if let Some(mean) = kind.mean_interval().filter(|_| enabled[kind.index()]) {
                fault_intervals[kind.index()] = kind_rng.range(mean / 3, mean * 2);
            }
        }
        let is_enabled = |kind: FaultKind| enabled[kind.index()];
        let members = *rng.pick(&[1, 3, 3, 3, 3, 3, 5, 5]);
        let replaces_etcd = seed >= FIRST_TAKEOVER_SEED;
        let grows = !replaces_etcd && members == 3 && Rng::new(seed, 1008).chance(200_000);
        let v2_clients = rng.range(2, 7) as u16;
        let v2_watchers = rng.range(1, 4) as u16;
        let think_time = rng.range(100 * MILLI, 500 * MILLI);
        let loss_ppm = rng.range(2_000, 80_000) as u32;
        let delay_ppm = rng.range(2_000, 80_000) as u32;
        let duplicate_ppm = rng.range(2_000, 50_000) as u32;
        let snapshot_break_ppm = rng.range(100_000, 600_000) as u32;
        let clock_skew = rng.range(MILLI, 3 * SECOND);
        let value_bytes = *rng.pick(&[24, 64, 400, 2000]);
        // With small segments, new segments begin and old ones are recycled often. A segment must still have space for the
        // entries that a follower may receive in one turn.
        let segment_bytes = if value_bytes < 100 { *rng.pick(&[64 << 10, 256 << 10]) } else { 256 << 10 };
        let max_entries = segment_bytes * 2 / 5 / (value_bytes + 150);
        let short_tail = *Rng::new(seed, 1012).pick(&[0, 0, 1 << 10, 8 << 10]);
        let min_latency = rng.range(50 * MICRO, 500 * MICRO);
        Self {
            members: if grows { 1 } else { members },
            grows,
            replaces_etcd,
            v2_clients,
            v2_watchers,
            v3_clients: Rng::new(seed, 1005).range(0, 5) as u16,
            think_time,
            fault_intervals,
            loss_ppm: if is_enabled(FaultKind::Loss) { loss_ppm } else { 0 },
            delay_ppm: if is_enabled(FaultKind::Delay) { delay_ppm } else { 0 },
            duplicate_ppm: if is_enabled(FaultKind::Duplicate) { duplicate_ppm } else { 0 },
            bad_read_ppm: if is_enabled(FaultKind::BadRead) { 50_000 } else { 0 },
            snapshot_break_ppm: if is_enabled(FaultKind::SnapshotBreak) { snapshot_break_ppm } else { 0 },
            clock_skew: if is_enabled(FaultKind::ClockSkew) { clock_skew } else { 0 },
            latency: (min_latency, rng.range(100 * MICRO, 5 * MILLI)),
            sync_time: rng.range(200 * MICRO, 4 * MILLI),
            max_turn_delay: *rng.pick(&[0, 0, 100 * MICRO, MILLI]),
            snapshot_entries: rng.range(20, 400.min(max_entries)),
            layers: *Rng::new(seed, 1002).pick(&[1, 2, 5]),
            catch_up_entries: rng.range(1, 150.min(max_entries / 2)),
            lagging_bytes: draw_lagging_bytes(seed),
            values_on_disk: Rng::new(seed, 1007).chance(500_000),
            log_bytes: *Rng::new(seed, 1003).pick(&[u64::MAX, u64::MAX, short_tail]),
            history_events: *rng.pick(&[10, 50, 1000]),
            fault_period: rng.range(20, 60) * SECOND,
            value_bytes,
            segment_bytes,
            auto_bootstrap: Rng::new(seed, 1006).chance(500_000),
            // On limited disks, snapshots must make room for the log from time to time.
            disk_bytes: Rng::new(seed, 1004)
                .pick(&[None, Some(10 * segment_bytes), Some(6 * segment_bytes)])
                .filter(|_| !replaces_etcd),
            format_level: match seed % 16 {
                _ if replaces_etcd => FormatLevel::CURRENT,
                11 => FormatLevel::LEVEL_6,
                12 => FormatLevel::LEVEL_1,
                13 => FormatLevel::LEVEL_2,
                _ => FormatLevel::CURRENT,
            },
            applied_per_turn: *Rng::new(seed, 1009).pick(&[None, None, Some(1), Some(8 << 10)]),
            comparisons: draw_comparisons(&mut Rng::new(seed, 1010)),
            defragments: Rng::new(seed, 1011).chance(250_000),
            history: matches!(seed % 16, 5 | 12 | 14)
                .then(|| std::time::Duration::from_secs(*Rng::new(seed, 1060).pick(&[1, 5, 3600]))),
            erases: seed % 16 >= 14,
            memory: draw_memory(seed),
        }
    }

    /// A cluster without load and faults, for scenarios.
    pub fn without_faults(members: u8) -> Self {
        Self {
            members,
            grows: false,
            replaces_etcd: false,
            v2_clients: 0,
            v2_watchers: 0,
            v3_clients: 0,
            think_time: SECOND,
            fault_intervals: [0; FAULT_KINDS.len()],
            loss_ppm: 0,
            delay_ppm: 0,
            duplicate_ppm: 0,
            bad_read_ppm: 0,
            snapshot_break_ppm: 0,
            clock_skew: 0,
            latency: (500 * MICRO, 500 * MICRO),
            sync_time: MILLI,
            max_turn_delay: 0,
            snapshot_entries: 10_000,
            layers: 3,
            catch_up_entries: 5000,
            lagging_bytes: 0,
            values_on_disk: false,
            log_bytes: u64::MAX,
            history_events: 1000,
            fault_period: 0,
            value_bytes: 64,
            segment_bytes: 256 << 10,
            auto_bootstrap: false,
            disk_bytes: None,
            format_level: FormatLevel::CURRENT,
            applied_per_turn: None,
            comparisons: ComparisonPolicy::default(),
            defragments: false,
            history: None,
            erases: false,
            memory: MemoryCapacity::UNLIMITED,
        }
    }

    pub fn fault_interval(&self, kind: FaultKind) -> Nanos {
        self.fault_intervals[kind.index()]
    }

    /// The longest time for the transfer of a snapshot. Slow transfers need a leader that keeps the entries after the snapshot.
    pub(crate) const fn transfer_time_max(&self) -> Nanos {
        if self.lagging_bytes == u64::MAX { 8 * SECOND } else { 300 * MILLI }
    }

    /// The memory of the first host, if the state may outgrow it.
    pub(crate) fn small_memory(&self, seed: u64) -> Option<MemoryCapacity> {
        let fixed = Rng::new(seed, 1101).range(2 << 10, 16 << 10);
        (self.memory == AMPLE_MEMORY).then_some(MemoryCapacity { fixed, ..AMPLE_MEMORY })
    }
}

/// The server has no limit. With a low one, followers need more snapshots, which is the more complex case.
fn draw_lagging_bytes(seed: u64) -> u64 {
    let mut rng = Rng::new(seed, 1001);
    let limit = *rng.pick(&[0, 0, 0, 16 << 10, 64 << 10]);
    if (FIRST_VARIED_SEED..FIRST_TAKEOVER_SEED).contains(&seed) && rng.chance(500_000) { u64::MAX } else { limit }
}

fn draw_memory(seed: u64) -> MemoryCapacity {
    let mut rng = Rng::new(seed, 1100);
    match seed % 16 {
        _ if seed < FIRST_VARIED_SEED => MemoryCapacity::UNLIMITED,
        9 => MemoryCapacity {
            fixed: rng.range(2 << 10, 16 << 10),
            physical: u64::MAX,
            values: rng.range(4 << 10, 64 << 10),
        },
        10 if seed < FIRST_TAKEOVER_SEED => AMPLE_MEMORY,
        _ => MemoryCapacity::UNLIMITED,
    }
}

fn draw_comparisons(rng: &mut Rng) -> ComparisonPolicy {
    let interval = Duration::from_nanos(rng.range(SECOND, 10 * SECOND));
    let (interval, at_start) = (rng.chance(500_000).then_some(interval), rng.chance(200_000));
    ComparisonPolicy { interval, interval_after_compaction: None, at_start }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fault_kinds_are_found_by_index_and_name() {
        assert!(FAULT_KINDS.iter().enumerate().all(|(index, kind)| kind.index() == index));
        assert!(FAULT_KINDS.iter().all(|kind| FaultKind::from_name(kind.name()) == Some(*kind)));
    }

    #[test]
    fn disabling_one_kind_of_fault_does_not_change_the_others() {
        for seed in 0..50 {
            let (all, less) = (RunConfig::draw(seed, 0), RunConfig::draw(seed, 1 << FaultKind::PowerCut.index()));
            assert_eq!(less.fault_interval(FaultKind::PowerCut), 0);
            for kind in FAULT_KINDS.into_iter().filter(|kind| *kind != FaultKind::PowerCut) {
                assert_eq!(all.fault_interval(kind), less.fault_interval(kind));
            }
            assert_eq!((all.members, all.loss_ppm, all.sync_time), (less.members, less.loss_ppm, less.sync_time));
        }
    }
}
