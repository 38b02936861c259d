//! The checks that tell whether clients would notice a takeover. `--check-config`, the start and a running member collect the same
//! [`Facts`], and `node/takeover.rs` adds the checks that concern several members.

use std::fmt;

use ringd_storage::dir::usage::Usage;
use ringd_storage::etcd::notes::EtcdRelease;
use ringd_storage::ids::MemberId;
use ringd_storage::payload::AlarmKind;
use ringd_storage::payload::origin::EtcdVersion;
use serde::{Deserialize, Serialize};

/// The first release of each version that has ringd's rules for permissions.
const RELEASES_MIN: [EtcdRelease; 3] = [
    EtcdRelease::new(EtcdVersion::V3_4, 44),
    EtcdRelease::new(EtcdVersion::V3_5, 30),
    EtcdRelease::new(EtcdVersion::V3_6, 11),
];

/// Room for the first segments of ringd's log.
const SEGMENTS_BYTES: u64 = 16 << 20;
/// ringd accepts writes only if the disk has room for this many copies of the state.
const STATE_COPIES: u64 = 3;

/// The positions are the bits of [`Checks`] in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Check {
    Etcd,
    Voters,
    Learners,
    Majority,
    Hash,
    States,
    Quota,
    Memory,
    Disk,
    Corrupt,
    NoSpace,
    HiddenKeys,
    StrayMembers,
    PatchLevel,
}

/// What a failed check means for the takeover.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Weight {
    Required,
    /// The operator can override it.
    Forceable,
    /// It is only reported.
    Note,
}

impl Check {
    /// All checks with their names, their weights, and what holds if they pass.
    const TABLE: [(Self, &'static str, Weight, &'static str); 14] = [
        (Self::Etcd, "etcd", Weight::Required, "no voter runs etcd"),
        (Self::Voters, "voters", Weight::Forceable, "the other voters run ringd 0.4.0 or later"),
        (Self::Learners, "learners", Weight::Forceable, "no learner would be left behind"),
        (Self::Majority, "majority", Weight::Required, "a majority of the voters runs ringd with the right data"),
        (Self::Hash, "hash", Weight::Forceable, "no member has differed from etcd"),
        (Self::States, "states", Weight::Forceable, "the ringd members have equal states"),
        (Self::Quota, "quota", Weight::Forceable, "the data fits the quota"),
        (Self::Memory, "memory", Weight::Forceable, "the keys fit into the memory"),
        (Self::Disk, "disk", Weight::Forceable, "the disks have enough space"),
        (Self::Corrupt, "corrupt", Weight::Forceable, "the alarm CORRUPT is off"),
        (Self::NoSpace, "nospace", Weight::Note, "the alarm NOSPACE is off"),
        (Self::HiddenKeys, "v2-keys", Weight::Note, "no keys of the v2 API are hidden"),
        (Self::StrayMembers, "member-list", Weight::Note, "raft knows all listed members"),
        (Self::PatchLevel, "patch-level", Weight::Note, "etcd checks permissions as ringd does"),
    ];

    pub fn all() -> impl Iterator<Item = Self> {
        Self::TABLE.into_iter().map(|(check, ..)| check)
    }

    #[must_use]
    pub const fn name(self) -> &'static str {
        Self::TABLE[self as usize].1
    }

    #[must_use]
    pub const fn weight(self) -> Weight {
        Self::TABLE[self as usize].2
    }

    /// What holds if the check passes.
    #[must_use]
    pub const fn meaning(self) -> &'static str {
        Self::TABLE[self as usize].3
    }

    /// Whether a failure prevents a takeover for which the operator has overridden `forced`.
    #[must_use]
    pub fn prevents(self, forced: Checks) -> bool {
        self.weight() == Weight::Required || self.weight() == Weight::Forceable && !forced.contains(self)
    }

    /// Whether a failure needs the attention of the operator. Members that don't run ringd are a part of each trial.
    #[must_use]
    pub fn is_problem(self) -> bool {
        self.weight() == Weight::Forceable && self != Self::Voters
    }

    pub(crate) fn fails(self, text: impl Into<String>) -> Finding {
        Finding { check: self, text: text.into() }
    }
}

/// A set of checks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checks(u64);

impl Checks {
    /// In a report, this bit says that only a learner fails [`Check::Hash`]. 0.4.0 ignores it.
    const ONLY_BY_LEARNER: u64 = 1 << 63;

    pub(crate) const fn only_by_learner(self) -> Self {
        Self(self.0 | Self::ONLY_BY_LEARNER)
    }

    /// Whether the member that has reported these failures differs from an etcd voter.
    pub(crate) const fn has_wrong_data(self) -> bool {
        self.contains(Check::Hash) && self.0 & Self::ONLY_BY_LEARNER == 0
    }

    #[must_use]
    pub const fn contains(self, check: Check) -> bool {
        self.0 >> check as u32 & 1 == 1
    }

    pub fn iter(self) -> impl Iterator<Item = Check> {
        Check::all().filter(move |check| self.contains(*check))
    }
}

impl FromIterator<Check> for Checks {
    fn from_iter<I: IntoIterator<Item = Check>>(checks: I) -> Self {
        Self(checks.into_iter().fold(0, |bits, check| bits | 1 << check as u32))
    }
}

/// Why a check fails, and the remedy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    pub check: Check,
    pub text: String,
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (check {})", self.text, self.check.name())
    }
}

/// A resource, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Need {
    pub needed: u64,
    pub available: u64,
}

impl Need {
    /// Both sizes in MiB, if the resource is too small.
    fn unmet(self) -> Option<(u64, u64)> {
        (self.needed > self.available).then_some((self.needed.div_ceil(1 << 20), self.available >> 20))
    }
}

/// What a member needs on the disk of the snapshots, and on that of the log if it is another one. `log_bytes` is the part of etcd's
/// log that a start imports. A trial also needs room for the database of a checkpoint.
#[must_use]
pub fn disk_needs(state_bytes: u64, log_bytes: u64, space: &Usage, is_trial: bool) -> Vec<(&'static str, Need)> {
    let of_state = (STATE_COPIES + u64::from(is_trial)) * state_bytes;
    let of_log = log_bytes + SEGMENTS_BYTES;

    let data = |needed| ("--data-dir", Need { needed, available: space.snapshots_room() });
    match space.is_shared {
        true => vec![data(of_state + of_log)],
        false => vec![data(of_state), ("--wal-dir", Need { needed: of_log, available: space.log_room() })],
    }
}

/// What is known about one member. The default passes all checks.
#[derive(Clone, Debug, Default)]
pub struct Facts {
    /// Whether the last comparison with etcd has found a difference.
    pub differs: bool,
    /// Like `differs`, for a comparison with a learner.
    pub learner_differs: bool,
    pub quota: Need,
    pub memory: Need,
    /// The space besides etcd's files, by the flag with a directory on each disk.
    pub disks: Vec<(&'static str, Need)>,
    pub is_disk_full: bool,
    pub alarms: Vec<AlarmKind>,
    /// The number of v2 keys and directories, if that API is off.
    pub hidden_keys: usize,
    /// The listed members that are outside of raft's configuration.
    pub stray_members: Vec<MemberId>,
    /// With auth, the lowest release among the etcd members.
    pub release_with_auth: Option<EtcdRelease>,
}

impl Facts {
    /// The checks that fail.
    #[must_use]
    pub fn findings(&self) -> Vec<Finding> {
        let mut all = Vec::new();
        if self.differs {
            all.push(Check::Hash.fails("the data differs from etcd's: start etcd again on this member"));
        } else if self.learner_differs {
            all.push(Check::Hash.fails(
                "the data differs from that of the etcd learner, so etcd's log grows without checkpoints: start etcd again on \
                 one voter, and compare the members with `etcdctl endpoint hashkv`; if only the learner differs, replace it",
            ));
        }
        if let Some((needed, quota)) = self.quota.unmet() {
            all.push(Check::Quota.fails(format!(
                "the keys of both APIs take {needed} MiB, and the quota is {quota} MiB, so puts fail: raise \
                 --quota-backend-bytes on all members, or delete keys and run `etcdctl compaction`"
            )));
        }
        if let Some((needed, capacity)) = self.memory.unmet() {
            all.push(Check::Memory.fails(format!(
                "etcd's keys need at least {needed} MiB of memory, and this member's capacity is {capacity} MiB: give it more \
                 memory (--ringd-memory, or the limit of its control group), or start etcd again, and run `etcdctl compaction`"
            )));
        }

        for (flag, (needed, available)) in self.disks.iter().filter_map(|(flag, need)| Some((flag, need.unmet()?))) {
            all.push(Check::Disk.fails(format!(
                "ringd needs {needed} MiB besides etcd's files on the disk of {flag}, which has {available} MiB: free some \
                 space, enlarge the disk, or run `etcdctl compaction` and `etcdctl defrag` with either program"
            )));
        }
        if self.is_disk_full {
            all.push(Check::Disk.fails("the disk is full, so writes fail: free some space, or enlarge the disk"));
        }

        if self.alarms.contains(&AlarmKind::Corrupt) {
            all.push(Check::Corrupt.fails(
                "the alarm CORRUPT is on: compare the members with `etcdctl endpoint hashkv --cluster`, replace those that \
                 differ, and run `etcdctl alarm disarm`",
            ));
        }
        self.add_notes(&mut all);
        all
    }

    fn add_notes(&self, all: &mut Vec<Finding>) {
        if self.alarms.contains(&AlarmKind::NoSpace) {
            all.push(
                Check::NoSpace.fails("the alarm NOSPACE is on: it ends with `etcdctl alarm disarm` or the takeover"),
            );
        }
        if self.hidden_keys > 0 {
            let count = self.hidden_keys;
            all.push(Check::HiddenKeys.fails(format!("hidden keys of the v2 API: {count}; --enable-v2 serves them")));
        }
        for id in &self.stray_members {
            all.push(Check::StrayMembers.fails(format!(
                "member {id} is listed, but takes no part in raft: remove it with `etcdctl member remove {id}`"
            )));
        }

        if let Some(found) = self.release_with_auth
            && let Some(needed) = RELEASES_MIN.into_iter().find(|min| min.version == found.version && found < *min)
        {
            all.push(Check::PatchLevel.fails(format!(
                "the cluster has auth, and a member runs etcd {found}, which applies some transactions without the permissions \
                 that ringd requires: upgrade all members to etcd {needed} or later, or give --ringd-allow-old-etcd if no \
                 client depends on that"
            )));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_has_the_order_of_the_bits() {
        assert!(Check::all().enumerate().all(|(position, check)| check as usize == position));
        assert_eq!(Checks::from_iter([Check::Etcd, Check::Corrupt]), Checks(0b10_0000_0001));
    }

    #[test]
    fn only_old_patch_levels_of_etcd_are_reported() {
        let text = |release| {
            let facts = Facts { release_with_auth: EtcdRelease::parse(release), ..Facts::default() };
            facts.findings().pop().map(|finding| finding.text).unwrap_or_default()
        };
        for (release, needed) in [("3.4.9", "3.4.44"), ("3.5.29", "3.5.30"), ("3.6.0-rc.1", "3.6.11")] {
            assert!(text(release).contains(&format!("to etcd {needed} or later")), "{release}");
        }
        assert_eq!(["3.4.44", "3.5.100", "3.7.0", ""].map(text).concat(), "");
    }
}
