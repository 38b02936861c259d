//! Runs in which the cluster begins with etcd members, which an operator replaces by ringd.
//!
//! | file | simulates |
//! |---|---|
//! | `directory.rs` | etcd's data directory |
//! | `member.rs` | an etcd process |
//! | `committed.rs` | etcd's state machine, once for all members |
//! | `import.rs` | `src/shell/boot/etcd` |
//! | `mirror.rs` | `src/shell/member/etcd` |
//! | `streams.rs` | `src/shell/peers/etcd` |
//! | `operator.rs` | the operator, who stops one program and starts the other |
//!
//! When all members run ringd and have taken over, the run continues like any other.

mod committed;
mod directory;
mod import;
mod member;
mod mirror;
mod operator;
mod requests;
mod streams;

use ringd_core::etcd::mirror::{Mirror, MirrorBatch};
use ringd_core::etcd::trial::Program;

use crate::events::{HostId, Nanos};
use crate::rng::Rng;
use crate::simulation::{HOSTS_MAX, Simulation};
use committed::CommittedLog;
use directory::EtcdDirectory;
use member::EtcdProcess;

/// The state of a replacement in progress.
pub(crate) struct Replacement {
    hosts: Vec<TrialHost>,
    committed: CommittedLog,
    rng: Rng,
    /// etcd 3.4 has no pre-vote by default.
    has_pre_vote: bool,
    /// The mean time between two actions of the operator.
    pace: Nanos,
    next_action_at: Nanos,
    /// The number of requests that etcd members have proposed.
    requests: u64,
    /// Whether a leader has told the operator that a member needs a snapshot.
    pub(crate) has_withheld_snapshot: bool,
}

/// What a host has in addition to [`crate::host::Host`].
#[derive(Default)]
struct TrialHost {
    /// The program of the next start.
    wanted: Program,
    directory: EtcdDirectory,
    is_exchanged: bool,
    etcd: Option<EtcdProcess>,
    mirror: Mirror,
    /// The work of the sync in progress.
    batch: MirrorBatch,
    /// Whether the log of the ringd process had the takeover after the last turn.
    had_takeover: bool,
    /// When ringd has last received a message from the running etcd process of each host.
    heard_at: [Option<Nanos>; HOSTS_MAX],
}

impl Replacement {
    pub(crate) fn new(seed: u64, members: u8, fault_period: Nanos) -> Self {
        let mut rng = Rng::new(seed, 50_000);
        let founder =
            |_| TrialHost { wanted: Program::Etcd, directory: EtcdDirectory::founded(members), ..TrialHost::default() };
        Self {
            hosts: (0..members).map(founder).collect(),
            committed: CommittedLog::new(),
            has_pre_vote: rng.chance(700_000),
            pace: fault_period / rng.range(2, 7) / u64::from(members),
            next_action_at: 0,
            requests: 0,
            has_withheld_snapshot: false,
            rng,
        }
    }
}

impl Simulation {
    fn replacement(&mut self) -> &mut Replacement {
        self.replacement.as_mut().expect("a replacement is in progress")
    }

    fn trial_host(&mut self, host: HostId) -> &mut TrialHost {
        &mut self.replacement().hosts[usize::from(host)]
    }

    fn etcd_process(&self, host: HostId) -> Option<&EtcdProcess> {
        self.replacement.as_ref()?.hosts[usize::from(host)].etcd.as_ref()
    }

    /// The program that a host runs now.
    fn program(&self, host: HostId) -> Program {
        match self.hosts[usize::from(host)].process {
            Some(_) => Program::Ringd,
            None if self.runs_etcd(host) => Program::Etcd,
            None => Program::Unknown,
        }
    }

    pub(crate) fn runs_etcd(&self, host: HostId) -> bool {
        self.etcd_process(host).is_some()
    }
}
