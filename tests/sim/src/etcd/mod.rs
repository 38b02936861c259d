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

use std::collections::BTreeMap;

use ringd_core::etcd::mirror::{Mirror, MirrorBatch};
use ringd_core::etcd::trial::Program;
use ringd_core::event::ClientToken;
use ringd_core::raft::entries::Entry;
use ringd_storage::ids::Term;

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
    /// Whether members are added as learners.
    adds_learners: bool,
    /// When the operator has last requested a change of the members from ringd.
    changed_members_at: Option<Nanos>,
    /// Whether the operator has requested the takeover, and whether any such request has overridden missing voters.
    has_requested: bool,
    has_forced: bool,
    /// The client whose change of v2 users has no certain result yet.
    v2_auth_change: Option<ClientToken>,
}

/// What a host has in addition to [`crate::host::Host`].
#[derive(Default)]
struct TrialHost {
    /// The program of the next start.
    wanted: Program,
    directory: EtcdDirectory,
    is_exchanged: bool,
    /// The entries in etcd's form that ringd has appended since the exchange, by their indexes.
    after_exchange: BTreeMap<u64, Entry>,
    /// `--ringd-takeover manual`.
    is_manual: bool,
    /// The highest term that ringd has had on this host.
    term_of_ringd: Term,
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
        let has_auth = rng.chance(500_000);
        let mut founder = |_| TrialHost {
            wanted: Program::Etcd,
            directory: EtcdDirectory::founded(members, has_auth),
            is_manual: rng.chance(150_000),
            ..TrialHost::default()
        };
        Self {
            hosts: (0..members).map(&mut founder).collect(),
            committed: CommittedLog::new(),
            has_pre_vote: rng.chance(700_000),
            pace: fault_period / rng.range(2, 7) / u64::from(members),
            next_action_at: 0,
            requests: 0,
            adds_learners: rng.chance(600_000),
            changed_members_at: None,
            has_requested: false,
            has_forced: false,
            v2_auth_change: None,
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

    /// Whether a client may send a change of v2 users to a host now. As in etcd, such a change writes a result that follows from
    /// the state of its member, after a linearizable read. It isn't atomic, so the clients make one at a time.
    pub(crate) fn begin_v2_auth_change(&mut self, host: HostId, token: ClientToken) -> bool {
        let Some(replacement) = &mut self.replacement else { return true };
        let nodes = self.hosts.iter().map(|host| host.process.as_ref().map(|process| &process.node));
        let applied =
            nodes.clone().flatten().map(|node| node.applied().get()).chain([replacement.committed.last_index()]).max();
        let is_current = nodes.clone().nth(host.into()).flatten().map(|node| node.applied().get()) == applied;
        is_current && *replacement.v2_auth_change.get_or_insert(token) == token
    }

    /// Reports that the client with this token has a certain result.
    pub(crate) fn end_v2_auth_change(&mut self, token: ClientToken) {
        if let Some(replacement) = &mut self.replacement {
            replacement.v2_auth_change.take_if(|open| *open == token);
        }
    }

    pub(crate) fn runs_etcd(&self, host: HostId) -> bool {
        self.etcd_process(host).is_some()
    }
}
