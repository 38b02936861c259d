//! The conditions of one run: the cluster's settings, the load, and which faults happen how often.
//!
//! Each seed disables some kinds of faults and makes others frequent (swarm testing). Disabling a further kind with a flag does
//! not change the random numbers for the other kinds. `plan.rs` has the features.

use std::time::Duration;

use ringd_core::disk::snapshot_files::layers_for;
use ringd_core::node::ComparisonPolicy;
use ringd_core::state::memory_quota::MemoryCapacity;
use ringd_storage::payload::FormatLevel;

use crate::events::{MICRO, MILLI, Nanos, SECOND};
use crate::plan::{Feature, Plan};
use crate::rng::Rng;
use crate::sickness::Case;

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

/// `--ringd-history-retention`
const DEFAULT_HISTORY: Duration = Duration::from_secs(24 * 3600);
/// `--corrupt-check-time`
const DEFAULT_COMPARISONS: ComparisonPolicy =
    ComparisonPolicy { interval: Some(Duration::from_secs(3600)), interval_after_compaction: None, at_start: false };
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
        Self::of(&Plan::draw(seed).with_disabled(disabled))
    }

    /// Each value has a random stream of its own, so no value changes with another one that it doesn't depend on.
    #[doc(hidden)]
    pub fn of(plan: &Plan) -> Self {
        let mut config = match Case::measured_in(plan) {
            Some(case) => case.config(plan.seed),
            None => Self::draw_cluster(plan.seed).with_faults(plan),
        };
        config.add_features(plan);
        config
    }

    /// The machines and the load. The settings are the server's defaults, except for the sizes of the log.
    fn draw_cluster(seed: u64) -> Self {
        let rng = |name| Rng::named(seed, name);
        let value_bytes = *rng("values").pick(&[24, 64, 400, 2000]);
        // With small segments, new segments begin and old ones are recycled often. A segment must still have space for the
        // entries that a follower may receive in one turn.
        let segment_bytes = if value_bytes < 100 { *rng("segments").pick(&[64 << 10, 256 << 10]) } else { 256 << 10 };
        let max_entries = segment_bytes * 2 / 5 / (value_bytes + 150);

        Self {
            replaces_etcd: seed >= FIRST_TAKEOVER_SEED,
            v2_clients: rng("v2 clients").range(2, 7) as u16,
            v2_watchers: rng("v2 watchers").range(1, 4) as u16,
            v3_clients: rng("v3 clients").range(0, 5) as u16,
            think_time: rng("think time").range(100 * MILLI, 500 * MILLI),
            latency: (rng("latency").range(50 * MICRO, 500 * MICRO), rng("jitter").range(100 * MICRO, 5 * MILLI)),
            sync_time: rng("syncs").range(200 * MICRO, 4 * MILLI),
            max_turn_delay: *rng("turns").pick(&[0, 0, 100 * MICRO, MILLI]),
            snapshot_entries: rng("snapshots").range(20, 400.min(max_entries)),
            catch_up_entries: rng("catch-up").range(1, 150.min(max_entries / 2)),
            fault_period: rng("fault period").range(20, 60) * SECOND,
            value_bytes,
            segment_bytes,
            layers: layers_for(u64::MAX),
            history: Some(DEFAULT_HISTORY),
            lagging_bytes: u64::MAX,
            comparisons: DEFAULT_COMPARISONS,
            ..Self::without_faults(*rng("members").pick(&[1, 3, 3, 3, 3, 3, 5, 5]))
        }
    }

    fn with_faults(mut self, plan: &Plan) -> Self {
        for kind in FAULT_KINDS.into_iter().filter(|kind| plan.has_fault(*kind)) {
            let mut rng = Rng::named(plan.seed, kind.name());
            if let Some(mean) = kind.mean_interval() {
                self.fault_intervals[kind.index()] = rng.range(mean / 3, mean * 2);
            }
            match kind {
                FaultKind::Loss => self.loss_ppm = rng.range(2_000, 80_000) as u32,
                FaultKind::Delay => self.delay_ppm = rng.range(2_000, 80_000) as u32,
                FaultKind::Duplicate => self.duplicate_ppm = rng.range(2_000, 50_000) as u32,
                FaultKind::SnapshotBreak => self.snapshot_break_ppm = rng.range(100_000, 600_000) as u32,
                FaultKind::ClockSkew => self.clock_skew = rng.range(MILLI, 3 * SECOND),
                FaultKind::BadRead => self.bad_read_ppm = 50_000,
                _ => {}
            }
        }
        self
    }

    /// Adds the features that have fields here. The modules of the others ask the plan themselves.
    fn add_features(&mut self, plan: &Plan) {
        self.auto_bootstrap = plan.has(Feature::AutoBootstrap);
        self.values_on_disk = plan.has(Feature::ValuesOnDisk);
        self.defragments = plan.has(Feature::Defragments);
        self.erases = plan.has(Feature::Erasures);
        if plan.has(Feature::Growth) {
            self.members = 1;
            self.grows = true;
        }

        if let Some(mut rng) = plan.stream(Feature::Comparisons) {
            self.comparisons.interval = Some(Duration::from_nanos(rng.range(SECOND, 10 * SECOND)));
            self.comparisons.at_start = rng.chance(400_000);
        }
        if let Some(mut rng) = plan.stream(Feature::FewEvents) {
            self.history_events = *rng.pick(&[10, 50]);
        }
        if let Some(mut rng) = plan.stream(Feature::FewLayers) {
            self.layers = *rng.pick(&[1, 2, 5]);
        }
        if let Some(mut rng) = plan.stream(Feature::FollowerLimit) {
            self.lagging_bytes = *rng.pick(&[0, 0, 0, 16 << 10, 64 << 10]);
        }
        if let Some(mut rng) = plan.stream(Feature::ShortHistory) {
            self.history = rng.pick(&[None, Some(1), Some(5)]).map(Duration::from_secs);
        }
        if let Some(mut rng) = plan.stream(Feature::ShortLog) {
            self.log_bytes = *rng.pick(&[0, 0, 1 << 10, 8 << 10]);
        }
        if let Some(mut rng) = plan.stream(Feature::ShortTurns) {
            self.applied_per_turn = Some(*rng.pick(&[1, 8 << 10]));
        }
        if let Some(mut rng) = plan.stream(Feature::SmallDisks) {
            self.disk_bytes = Some(rng.pick(&[6, 10]) * self.segment_bytes);
        }
        if let Some(mut rng) = plan.stream(Feature::Upgrade) {
            self.format_level =
                *rng.pick(&[FormatLevel::LEVEL_1, FormatLevel::LEVEL_2, FormatLevel::LEVEL_6, FormatLevel::LEVEL_7]);
        }

        if let Some(mut rng) = plan.stream(Feature::SmallMemory) {
            self.memory.fixed = rng.range(2 << 10, 16 << 10);
            self.memory.values = rng.range(4 << 10, 64 << 10);
        } else if plan.has(Feature::SmallMember) {
            self.memory = AMPLE_MEMORY;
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

    /// The memory of the first host, which the state may outgrow.
    pub(crate) fn first_memory(&self, plan: &Plan) -> MemoryCapacity {
        let small = plan.stream(Feature::SmallMember).map_or(u64::MAX, |mut rng| rng.range(2 << 10, 16 << 10));
        MemoryCapacity { fixed: self.memory.fixed.min(small), ..self.memory }
    }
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
    fn a_feature_changes_only_its_own_fields() {
        let own_fields = |feature| match feature {
            Feature::AutoBootstrap => "auto_bootstrap",
            Feature::Comparisons => "comparisons",
            Feature::Defragments => "defragments",
            Feature::Erasures => "erases",
            Feature::FewEvents => "history_events",
            Feature::FewLayers => "layers",
            Feature::FollowerLimit => "lagging_bytes",
            Feature::Growth => "members grows",
            Feature::ShortHistory => "history",
            Feature::ShortLog => "log_bytes",
            Feature::ShortTurns => "applied_per_turn",
            Feature::SmallDisks => "disk_bytes",
            Feature::SmallMember | Feature::SmallMemory => "memory",
            Feature::Upgrade => "format_level",
            Feature::ValuesOnDisk => "values_on_disk",
            _ => "",
        };
        let other_fields = |plan: &Plan, feature| {
            let text = format!("{:#?}", RunConfig::of(plan)).replace("\n     ", "");
            let is_own =
                |line: &str| own_fields(feature).split(' ').any(|own| line.starts_with(&format!("    {own}:")));
            // The other lines only close brackets.
            text.lines().filter(|line| line.contains(':') && !is_own(line)).collect::<String>()
        };

        for plan in (0..50).map(Plan::draw).filter(|plan| !plan.has(Feature::Measured)) {
            for feature in plan.features() {
                assert_eq!(other_fields(&plan, feature), other_fields(&plan.without(feature), feature), "{feature:?}");
            }
        }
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
