//! What a round draws before it begins: its steps, its members, their settings, and the data.

use std::path::Path;

use super::flags::{DRAWN, Scope};
use super::random::Random;
use super::steps::{Needs, Step};

const STEPS_MIN: u64 = 10;
const STEPS_MAX: u64 = 25;
/// A restore takes as long as several other steps.
const RESTORES_MAX: usize = 2;
const KUBEADM_FLAGS: [&str; 3] =
    ["--snapshot-count=10000", "--feature-gates=InitialCorruptCheck=true", "--watch-progress-notify-interval=5s"];
const ARCHIVE: &str = "ringd-archive-dir";
const SECRET: &str = "ringd-peer-secret-file";
/// etcd gets the same value as ringd.
const ALSO_FOR_ETCD: [&str; 3] = ["heartbeat-interval", "election-timeout", "strict-reconfig-check"];

/// The settings that a round begins with, before it draws further flags.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Profile {
    /// The server's defaults, to which only steps add flags.
    Defaults,
    /// kubeadm's flags and mutual TLS between members, and a few further flags.
    Kubeadm,
    /// A third of all flags.
    Mixed,
}

/// The data in addition to the ten keys that change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Data {
    Nothing,
    /// So many keys between the ten that reads take several slices.
    ManyKeys,
    /// A client writes values of 900 KB.
    LargeValues,
    /// Keys take all memory, so that each snapshot moves the long values to the disk.
    ValuesOnDisk,
}

#[derive(Clone, Debug)]
pub struct Plan {
    pub seed: u64,
    pub steps: Vec<Step>,
    pub voters: usize,
    pub profile: Profile,
    pub data: Data,
    pub has_auth: bool,
    /// Without loop disks, the data is on a disk instead of in memory, so that syncs take time.
    pub is_on_disk: bool,
    /// Flags for all members, which override the drawn ones.
    pub flags: &'static [&'static str],
}

impl Plan {
    /// Draws everything, also the steps. A round has only some kinds of steps, so that these meet each other often.
    pub fn drawn(seed: u64, has_last_release: bool) -> Self {
        let origin = Random::named(seed, "origin").below(8);
        let is_possible = |step: &Step| match step.needs() {
            Needs::Etcd => origin == 0,
            Needs::LastRelease => origin == 1 && has_last_release,
            _ => Random::named(seed, &format!("{step:?}")).one_in(4),
        };
        let mut kinds: Vec<Step> = Step::ALL.iter().copied().filter(is_possible).collect();
        kinds.push(Step::Kill);

        let mut random = Random::named(seed, "steps");
        let mut steps: Vec<Step> = Vec::new();
        for _ in 0..STEPS_MIN + random.below(STEPS_MAX - STEPS_MIN) {
            if steps.iter().filter(|step| step.is_restore()).count() == RESTORES_MAX {
                kinds.retain(|step| !step.is_restore());
            }
            steps.push(random.pick(&kinds));
        }
        Self::new(seed, steps)
    }

    pub fn new(seed: u64, steps: Vec<Step>) -> Self {
        let random = |name| Random::named(seed, name);
        let data = [Data::Nothing, Data::Nothing, Data::Nothing, Data::ManyKeys, Data::LargeValues, Data::ValuesOnDisk];
        let mut plan = Self {
            seed,
            steps,
            voters: random("voters").pick(&[1, 3, 3, 3, 5]),
            profile: random("profile").pick(&[Profile::Defaults, Profile::Kubeadm, Profile::Mixed, Profile::Mixed]),
            data: random("data").pick(&data),
            has_auth: random("auth").one_in(3),
            is_on_disk: random("disk").one_in(3),
            flags: &[],
        };

        // In a trial, each change of users rejects the writes in progress, which the model doesn't know.
        plan.has_auth &= !plan.needs(Needs::Etcd);
        // The keys that take the memory exceed the quota.
        if plan.needs(Needs::Quota) && plan.data == Data::ValuesOnDisk {
            plan.data = Data::Nothing;
        }
        plan
    }

    pub fn needs(&self, needs: Needs) -> bool {
        self.steps.iter().any(|step| step.needs() == needs)
    }

    /// The sequence for a choice of this round.
    pub fn random(&self, name: &str) -> Random {
        Random::named(self.seed, name)
    }

    /// The flags of a member after `changes` changes of its settings. `dir` is the directory of the round.
    pub fn flags_of(&self, name: &str, changes: u64, dir: &Path, is_trial: bool) -> Vec<String> {
        let mut flags = Vec::new();
        if self.profile == Profile::Kubeadm {
            flags.extend(KUBEADM_FLAGS.map(str::to_owned));
        }

        for (flag, value) in self.drawn_flags(&format!("{name} {changes}")) {
            // ringd refuses to begin a trial with these flags. Afterwards, all members would have to get the secret at once.
            let is_forbidden = flag == ARCHIVE && is_trial || flag == SECRET && self.needs(Needs::Etcd);
            // All snapshots of a round can fill a loop disk, and a rejoin needs space for the old and the new files.
            let fills_disk = (flag, value) == ("max-snapshots", "0") && self.needs(Needs::LoopDisks);
            if !is_forbidden && !fills_disk {
                flags
                    .push(format!("--{flag}={value}").replace("{dir}", &dir.to_string_lossy()).replace("{name}", name));
            }
        }

        if self.data == Data::ValuesOnDisk {
            flags.extend(["--ringd-memory=64MiB", "--snapshot-count=10"].map(str::to_owned));
        }
        if self.needs(Needs::Quota) {
            flags.push("--quota-backend-bytes=8MiB".to_owned());
        }
        flags.extend(self.flags.iter().map(|&flag| flag.to_owned()));
        flags
    }

    pub fn flags_of_etcd(&self) -> Vec<String> {
        let shared = self.drawn_flags("").filter(|(flag, _)| ALSO_FOR_ETCD.contains(flag));
        // Without snapshots, etcd's log keeps all entries for the checker.
        let own = ["--logger=zap", "--snapshot-count=1000000"].map(str::to_owned);
        shared.map(|(flag, value)| format!("--{flag}={value}")).chain(own).collect()
    }

    /// The names and values of the flags. Each `member` gets other ones.
    fn drawn_flags(&self, member: &str) -> impl Iterator<Item = (&'static str, &'static str)> {
        DRAWN.iter().filter_map(move |&(flag, scope, values)| {
            let mut of_member = self.random(&format!("{flag} {member}"));
            let value = match scope {
                // An archive meets most other features, and keeps its place when the settings change.
                _ if flag == ARCHIVE => self.has_archives().then_some(values[0]),
                Scope::Cluster => self.draws(flag).then(|| self.random(&format!("value of {flag}")).pick(values)),
                Scope::Member => (self.draws(flag) && !of_member.one_in(4)).then(|| of_member.pick(values)),
            };
            Some((flag, value?))
        })
    }

    /// Whether members of this round may have a flag.
    pub fn draws(&self, flag: &str) -> bool {
        match self.profile {
            Profile::Defaults => false,
            Profile::Kubeadm => self.random(flag).one_in(10),
            Profile::Mixed => self.random(flag).one_in(3),
        }
    }

    fn has_archives(&self) -> bool {
        self.needs(Needs::Archives) || self.profile != Profile::Defaults && self.random("archives").one_in(2)
    }
}
