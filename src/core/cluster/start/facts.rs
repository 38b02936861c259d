//! What a starting member knows: its disk, its settings, and what its peers have said in the last round of questions.

use std::collections::BTreeSet;
use std::time::Duration;

use ringd_storage::ids::{ClusterId, Generation, MemberId, RaftIndex, UnixNanos};
use ringd_storage::io::medium::Medium;
use ringd_storage::log::format::{HardState, Identity};
use ringd_storage::log::recover::Recovered;
use ringd_storage::log::rejoin_notes::{Generations, Loss, RejoinNotes};

use crate::cluster::logged_members::LoggedMembers;
use crate::cluster::membership::{BOOTSTRAP_TERM, Membership};
use crate::cluster::process_info::ProcessInfo;
use crate::event::Standing;
use crate::raft::replica::LogPosition;

#[derive(Clone, Debug)]
pub enum Disk {
    Empty,
    Log(Log),
    Unusable(UnusableFiles),
}

/// A log that recovery has accepted.
#[derive(Clone, Debug)]
pub struct Log {
    pub own: Identity,
    pub generation: Generation,
    /// The members at the end of the log.
    pub logged: LoggedMembers,
    /// Whether the log has no entry, term or vote.
    pub is_empty: bool,
    pub has_snapshot: bool,
    /// Whether the member has seen an election.
    pub had_election: bool,
    pub may_lack_entries: bool,
    pub is_rejoining: bool,
    /// Whether the last process has ended because of what its peers have said about this log.
    pub is_disputed: bool,
}

impl Log {
    /// `members` are those of the snapshot.
    #[must_use]
    pub fn new(recovered: &Recovered<impl Medium>, members: &Membership, notes: &RejoinNotes) -> Self {
        let Recovered { identity, snapshot, entries, hard_state, must_catch_up, .. } = recovered;
        let voters = snapshot.as_ref().map_or(&[][..], |(meta, _)| &meta.voters);
        Self {
            own: *identity,
            generation: notes.generations.get(&identity.member).copied().unwrap_or_default(),
            logged: LoggedMembers::at_end_of_log(members, voters, entries),
            is_empty: entries.is_empty() && snapshot.is_none() && *hard_state == HardState::default(),
            has_snapshot: snapshot.is_some(),
            had_election: hard_state.term > BOOTSTRAP_TERM,
            may_lack_entries: *must_catch_up,
            is_rejoining: *must_catch_up && notes.is_rejoining,
            is_disputed: notes.is_disputed,
        }
    }

    /// An undisputed log with all its entries.
    #[must_use]
    pub fn complete(own: Identity, logged: LoggedMembers) -> Self {
        Self {
            own,
            generation: Generation::default(),
            logged,
            is_empty: false,
            has_snapshot: true,
            had_election: true,
            may_lack_entries: false,
            is_rejoining: false,
            is_disputed: false,
        }
    }

    /// Whether the member has taken itself for a new one without a proof, and has acknowledged nothing since.
    #[must_use]
    pub const fn is_tentative(&self) -> bool {
        self.may_lack_entries && !self.is_rejoining && !self.had_election
    }

    /// Whether a restore may replace the log, because the log has no data of its own.
    #[must_use]
    pub const fn yields_to_restore(&self) -> bool {
        self.is_rejoining || !self.has_snapshot && !self.had_election
    }
}

#[derive(Clone, Debug)]
pub struct UnusableFiles {
    pub loss: Loss,
    /// The member to which the files belong, if they still say so.
    pub owner: Option<Identity>,
    /// The other members according to the files.
    pub peers: Vec<MemberId>,
    /// Whether the files still name any member.
    pub knows_members: bool,
    /// When this member has last replaced damaged files.
    pub repaired_at: Option<UnixNanos>,
}

/// `--initial-cluster-state`
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum InitialState {
    #[default]
    New,
    Existing,
    Auto,
}

/// `--ringd-restore-from`
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Backup {
    /// All founders restore the same file.
    File,
    /// Each founder has its own archive, and this one ends with this entry.
    Archive(LogPosition),
    Unreadable,
}

#[derive(Clone, Debug, Default)]
pub struct Settings {
    pub name: String,
    pub peer_urls: Vec<String>,
    pub state: InitialState,
    /// The identity of this member in a new cluster. It depends on the backup.
    pub founding: Option<Identity>,
    /// The ID of this member in a new cluster without a backup.
    pub usual_id: Option<MemberId>,
    /// Whether `--initial-cluster` names other members.
    pub names_others: bool,
    /// Whether a discovery service or SRV records name the members.
    pub is_discovered: bool,
    /// Whether a discovery service has the last word on new members.
    pub is_registered: bool,
    /// False for a member with the default peer URL that names no other one.
    pub may_have_peers: bool,
    pub may_rejoin: bool,
    /// `--force-new-cluster`
    pub is_forced: bool,
    pub backup: Option<Backup>,
}

/// The result of one round of questions.
#[derive(Clone, Debug, Default)]
pub struct Round {
    /// One for each process that the settings, the files or the backup name, or that has called.
    pub answers: Vec<Answer>,
    pub calls: Vec<Call>,
    /// For how long this process could receive calls before the round.
    pub listened: Duration,
    pub now: UnixNanos,
    /// For a cluster whose ID must not follow from the settings.
    pub random: ClusterId,
}

#[derive(Clone, Debug)]
pub struct Answer {
    /// The name in `--initial-cluster`, if the process is listed there.
    pub name: Option<String>,
    /// The member that is expected at the URL, if the files or another answer name one.
    pub member: Option<MemberId>,
    pub report: Result<Report, NoReport>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NoReport {
    Unreachable,
    /// The process accepts connections, but doesn't answer.
    Loading,
}

/// What a process says about its cluster, or about the one that it would found.
#[derive(Clone, Debug, Default)]
pub struct Report {
    pub cluster: ClusterId,
    /// Whether both processes have the same `--initial-cluster-token`. After a restore, the IDs don't follow from the settings.
    pub has_same_token: bool,
    /// Empty if the process runs no log.
    pub members: BTreeSet<MemberId>,
    /// The entry up to which `members` is current.
    pub index: RaftIndex,
    /// The starting member in that list.
    pub you: Option<Listed>,
    pub had_election: bool,
    /// Whether the process runs etcd, or is in a trial.
    pub is_etcd: bool,
    /// Whether the own files of the process prove that the cluster has existed. No process passes on what it has heard.
    pub has_run: bool,
    /// The last entry of the archive from which the process would restore the cluster.
    pub archive_end: Option<LogPosition>,
    pub generations: Generations,
}

impl Report {
    pub(super) fn has_list(&self) -> bool {
        !self.members.is_empty()
    }

    pub(super) fn your_identity(&self) -> Option<Identity> {
        self.you.map(|you| Identity { cluster: self.cluster, member: you.id })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Listed {
    pub id: MemberId,
    pub has_started: bool,
}

/// A recent attempt of a member to open a stream to this process.
#[derive(Clone, Debug)]
pub struct Call {
    pub from: MemberId,
    pub to: Identity,
    pub standing: Standing,
    /// The default for versions that send none.
    pub info: ProcessInfo,
}

impl Round {
    pub(super) fn reports(&self) -> impl Iterator<Item = &Report> + Clone {
        self.answers.iter().filter_map(|answer| answer.report.as_ref().ok())
    }

    /// The answers of the other members of `--initial-cluster`.
    pub(super) fn configured(&self) -> impl Iterator<Item = &Answer> + Clone {
        self.answers.iter().filter(|answer| answer.name.is_some())
    }

    pub(super) fn configured_reports(&self) -> impl Iterator<Item = &Report> + Clone {
        self.configured().filter_map(|answer| answer.report.as_ref().ok())
    }

    pub(super) fn calls_to(&self, own: Identity) -> impl Iterator<Item = &Call> + Clone {
        self.calls.iter().filter(move |call| call.to == own)
    }
}
