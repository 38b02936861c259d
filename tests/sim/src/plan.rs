//! What a run consists of: a seed, a set of features, and the kinds of faults that are disabled.
//!
//! The seed and the name of a feature alone decide whether the feature is drawn, and with which numbers it runs. A feature that is
//! off gets no numbers. So a new feature changes neither the draws of the others, nor any run that doesn't have it.

use std::collections::BTreeSet;

use crate::config::{DisabledFaults, FIRST_TAKEOVER_SEED, FaultKind};
use crate::rng::Rng;

/// So many of 100 seeds have none of the [`SETTINGS`].
const DEFAULTS_PERCENT: u64 = 25;
/// So many have each kind of fault.
const FAULT_PERCENT: u64 = 45;

/// Something that only some runs have, besides the kinds of faults. `README.md` describes each.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Feature {
    Archive,
    AutoBootstrap,
    Comparisons,
    FewEvents,
    FewLayers,
    FollowerLimit,
    NoHandover,
    NoIndex,
    NoRejoin,
    PrefixQuotas,
    Quota,
    Retention,
    ShortHistory,
    ShortLog,
    ShortTurns,
    SmallMember,
    SmallMemory,
    ValuesOnDisk,

    Defragments,
    Erasures,
    Growth,
    ManyClients,
    Measured,
    PacedSnapshots,
    SlowMember,
    SlowReaders,
    SmallDisks,
    Upgrade,
}

/// A feature, its name, and for how many of 100 seeds it is drawn.
type Row = (Feature, &'static str, u64);

/// The features that depart from the server's defaults.
const SETTINGS: &[Row] = &[
    (Feature::Archive, "archive", 35),
    (Feature::AutoBootstrap, "auto-bootstrap", 45),
    (Feature::Comparisons, "comparisons", 45),
    (Feature::FewEvents, "few-events", 45),
    (Feature::FewLayers, "few-layers", 50),
    (Feature::FollowerLimit, "follower-limit", 50),
    (Feature::NoHandover, "no-handover", 15),
    (Feature::NoIndex, "no-index", 35),
    (Feature::NoRejoin, "no-rejoin", 20),
    (Feature::PrefixQuotas, "prefix-quotas", 25),
    (Feature::Quota, "quota", 25),
    (Feature::Retention, "retention", 25),
    (Feature::ShortHistory, "short-history", 45),
    (Feature::ShortLog, "short-log", 35),
    (Feature::ShortTurns, "short-turns", 45),
    (Feature::SmallMember, "small-member", 15),
    (Feature::SmallMemory, "small-memory", 15),
    (Feature::ValuesOnDisk, "values-on-disk", 50),
];

/// The features that happen to a server with any settings.
const CIRCUMSTANCES: &[Row] = &[
    (Feature::Defragments, "defragments", 25),
    (Feature::Erasures, "erasures", 15),
    (Feature::Growth, "growth", 15),
    (Feature::ManyClients, "many-clients", 50),
    (Feature::Measured, "measured", 15),
    (Feature::PacedSnapshots, "paced-snapshots", 50),
    (Feature::SlowMember, "slow-member", 25),
    (Feature::SlowReaders, "slow-readers", 30),
    (Feature::SmallDisks, "small-disks", 50),
    (Feature::Upgrade, "upgrade", 20),
];

/// The model of etcd has no sizes of files, and begins with all its members. Older versions of ringd have no trial.
const NOT_WITH_ETCD: [Feature; 3] = [Feature::Growth, Feature::SmallDisks, Feature::Upgrade];

/// The features that delay no request, so that a measured run can have them.
const WHILE_MEASURED: [Feature; 6] = [
    Feature::Measured,
    Feature::Archive,
    Feature::AutoBootstrap,
    Feature::NoIndex,
    Feature::NoRejoin,
    Feature::SlowReaders,
];

fn rows() -> impl Iterator<Item = &'static Row> {
    SETTINGS.iter().chain(CIRCUMSTANCES)
}

impl Feature {
    pub fn all() -> impl Iterator<Item = Self> {
        rows().map(|(feature, ..)| *feature)
    }

    /// The name in reports and for `--features`.
    pub fn name(self) -> &'static str {
        rows().find(|(feature, ..)| *feature == self).expect("each feature has a row").1
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    pub seed: u64,
    pub disabled: DisabledFaults,
    features: BTreeSet<Feature>,
}

impl Plan {
    /// Draws the features of a seed.
    pub fn draw(seed: u64) -> Self {
        Self::new(seed, draw_from(seed, SETTINGS, CIRCUMSTANCES))
    }

    /// A run with exactly these features, as far as they can meet. Unlike [`Self::draw`], it never gets one that is added later.
    pub fn new(seed: u64, features: impl IntoIterator<Item = Feature>) -> Self {
        let mut features = BTreeSet::from_iter(features);
        if seed >= FIRST_TAKEOVER_SEED {
            features.retain(|feature| !NOT_WITH_ETCD.contains(feature));
        }
        if features.contains(&Feature::Measured) {
            features.retain(|feature| WHILE_MEASURED.contains(feature));
        }
        Self { seed, disabled: 0, features }
    }

    /// For a run whose configuration is written down instead of drawn. It has no files but the log and the snapshots.
    pub(crate) fn bare(seed: u64) -> Self {
        Self::new(seed, [Feature::NoIndex])
    }

    /// The reverse of [`Self::names`].
    pub fn parse(seed: u64, names: &str) -> Result<Self, String> {
        let find = |name: &str| {
            let unknown = || format!("{name} is not a feature. The features are: {}", join(Feature::all()));
            Feature::all().find(|feature| feature.name() == name).ok_or_else(unknown)
        };
        let features: Result<Vec<_>, _> = names.split(',').filter(|name| !name.is_empty()).map(find).collect();
        Ok(Self::new(seed, features?))
    }

    /// The names of the features, separated by commas.
    pub fn names(&self) -> String {
        join(self.features())
    }

    pub fn features(&self) -> impl Iterator<Item = Feature> {
        self.features.iter().copied()
    }

    pub fn has(&self, feature: Feature) -> bool {
        self.features.contains(&feature)
    }

    pub fn has_fault(&self, kind: FaultKind) -> bool {
        let is_disabled = self.disabled & (1 << kind.index()) != 0 || self.has(Feature::Measured);
        !is_disabled && is_drawn(self.seed, kind.name(), FAULT_PERCENT)
    }

    pub fn without(&self, feature: Feature) -> Self {
        let mut plan = self.clone();
        plan.features.remove(&feature);
        plan
    }

    pub fn with_disabled(&self, disabled: DisabledFaults) -> Self {
        Self { disabled, ..self.clone() }
    }

    /// The random numbers of a feature, if the run has it.
    pub(crate) fn stream(&self, feature: Feature) -> Option<Rng> {
        self.has(feature).then(|| Rng::named(self.seed, feature.name()))
    }
}

fn join(features: impl Iterator<Item = Feature>) -> String {
    features.map(Feature::name).collect::<Vec<_>>().join(",")
}

fn is_drawn(seed: u64, name: &str, percent: u64) -> bool {
    Rng::named(seed, &format!("has {name}")).below(100) < percent
}

fn draw_from(seed: u64, settings: &[Row], circumstances: &[Row]) -> Vec<Feature> {
    let settings = if is_drawn(seed, "defaults", DEFAULTS_PERCENT) { &[] } else { settings };
    let drawn = settings.iter().chain(circumstances).filter(|(_, name, percent)| is_drawn(seed, name, *percent));
    drawn.map(|(feature, ..)| *feature).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_feature_changes_no_draw_of_the_others() {
        for new in Feature::all() {
            let earlier = |rows: &[Row]| rows.iter().copied().filter(|row| row.0 != new).collect::<Vec<_>>();
            for seed in 0..20 {
                let mut features = draw_from(seed, SETTINGS, CIRCUMSTANCES);
                features.retain(|feature| *feature != new);
                assert_eq!(features, draw_from(seed, &earlier(SETTINGS), &earlier(CIRCUMSTANCES)), "{new:?}");
            }
        }
    }

    #[test]
    fn any_two_features_meet_and_many_seeds_have_the_defaults() {
        let plans: Vec<_> = (0..1000).map(Plan::draw).collect();
        let unmeasured = || Feature::all().filter(|feature| *feature != Feature::Measured);
        for (one, other) in unmeasured().flat_map(|one| unmeasured().map(move |other| (one, other))) {
            assert!(plans.iter().any(|plan| plan.has(one) && plan.has(other)), "{one:?} and {other:?}");
        }

        let has_defaults = |plan: &&Plan| SETTINGS.iter().all(|(feature, ..)| !plan.has(*feature));
        assert!(plans.iter().filter(has_defaults).count() > 200);
    }

    #[test]
    fn the_names_of_a_plan_give_the_same_plan() {
        for seed in (0..100).chain(FIRST_TAKEOVER_SEED..FIRST_TAKEOVER_SEED + 20) {
            let plan = Plan::draw(seed);
            assert_eq!(Plan::parse(seed, &plan.names()), Ok(plan));
        }
    }
}
