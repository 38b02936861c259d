//! Decides every start of a member. The start is a loop: look at the disk, ask the peers, call [`decide`], and do one step.
//!
//! The decision has no memory, so whatever peers say holds only while they repeat it. The first row that applies counts.
//!
//! | disk | condition | decision |
//! |---|---|---|
//! | log | it is a copy of a cluster of one, and the settings name more members | refuse |
//! | log | `--force-new-cluster` | force, unless [`check_force`] objects |
//! | log without data of its own | there is a backup | as for an empty disk, but only with the answers of all founders |
//! | disputed log | a new member has its peer URL, or a peer knows a later log | *return* |
//! | disputed log | it has acknowledged nothing, and the peers know this member | *return* |
//! | disputed log | a majority calls from a cluster that this member has founded again | wait |
//! | empty log | this member was founding its cluster | found |
//! | log | | resume |
//! | unusable files | the second damage within a day | refuse |
//! | unusable files, or empty | the peers know this member, or its files name peers | *return* |
//! | unusable files | | refuse |
//! | empty | | found or join, as `--initial-cluster-state` says |
//!
//! A member *returns* to its cluster with a new log. If it has run before, a majority of the other voters must have their data, and must be
//! calling this process. One of them then has each write that the lost log had acknowledged. A copy of a running member gets no calls.
//!
//! Invariants:
//! 1. Only calls prove the shared secret, so answers alone never make a member give up data.
//! 2. A member with data never takes itself for a new one.
//! 3. No caller knows a later generation than that of a log which replaces a lost one.
//!
//! [`super::process_info`] keeps the lost log from returning, and [`crate::raft::vote_guard`] restricts the votes.

use std::time::Duration;

use ringd_storage::ids::{ClusterId, Generation, MemberId};
use ringd_storage::log::format::Identity;
use ringd_storage::log::rejoin_notes::Loss;
use ringd_storage::mutation::RejoinMutation;

pub use self::facts::*;
use super::history_id::Relation;
use super::process_info::ProcessInfo;
use super::restart::{ForceRejection, MemberLists, check_force, is_single_copy};
use crate::event::Standing;

mod facts;
#[cfg(test)]
mod tests;

/// How long a member waits for the calls of running peers, which try at least twice a second.
pub const LISTEN_TIME: Duration = Duration::from_secs(1);
/// For how long a call counts. A member that gets no response calls again within this time.
pub const CALL_LIFETIME: Duration = Duration::from_secs(7);
/// For how long a peer that doesn't answer prevents a founding. A proxy without a backend looks the same, and stays so.
const LOADING_PATIENCE: Duration = Duration::from_secs(60);
/// A disk that damages the files twice within this time needs an operator.
const REPAIR_PAUSE: Duration = Duration::from_secs(24 * 3600);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    /// Run with the log as it is.
    Resume,
    /// Remove the other members from the log, and run with it.
    Force,
    /// Write the first entries of a cluster, or restore the backup. Unless all founders have answered, this member may have had a log.
    Found { own: Identity, may_have_forgotten: bool },
    /// Begin an empty log as this member.
    Join(Identity),
    /// Begin a log that replaces the lost one.
    Rejoin(Identity, Generation),
    /// Change nothing, and look again.
    Wait(Obstacle),
    /// Change nothing, and end the process.
    Refuse(Refusal),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// Peers may be about to call.
    Listening,
    /// A process whose answer is needed hasn't answered.
    NoAnswer,
    /// The founders have different settings or backups.
    Conflict,
    /// Another founder has a newer archive.
    NewerArchive,
    NotMember(ClusterId),
    /// Too few of the other voters have their data and call this process.
    NoMajority,
    /// This member has founded its cluster again, and has acknowledged writes that the first one lacks.
    SecondCluster,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The files are unusable, and no peer may replace them.
    Unusable,
    RepeatedDamage,
    /// The disk is empty, but this member has run before, and may not rejoin.
    AlreadyStarted,
    /// `--initial-cluster-state existing` finds no cluster with this member.
    NoCluster,
    UnreadableBackup,
    /// Each member with this data would lead a cluster of its own, and all would have the same IDs.
    Copy,
    Force(ForceRejection),
}

/// Whether [`decide`] needs a round of questions. An ordinary restart waits for nobody.
#[must_use]
pub fn needs_round(disk: &Disk, settings: &Settings) -> bool {
    match disk {
        Disk::Empty => true,
        Disk::Log(log) => settings.is_forced || log.is_disputed || may_restore_over(log, settings),
        Disk::Unusable(_) => settings.may_rejoin && !settings.is_forced,
    }
}

/// The value of [`Report::has_run`] for a process that hasn't decided yet.
#[must_use]
pub fn has_run(disk: &Disk, settings: &Settings) -> bool {
    match disk {
        Disk::Empty => false,
        Disk::Log(log) => !log.is_tentative() && !may_restore_over(log, settings),
        Disk::Unusable(_) => true,
    }
}

#[must_use]
pub fn decide(disk: &Disk, settings: &Settings, round: &Round) -> Decision {
    let start = Start { settings, round };
    let decision = match disk {
        Disk::Empty => start.with_empty_disk(false),
        Disk::Log(log) => start.with_log(log),
        Disk::Unusable(files) => start.with_unusable_files(files),
    };

    let has_data = match disk {
        Disk::Empty => false,
        Disk::Log(log) => !log.is_tentative() && !log.yields_to_restore(),
        Disk::Unusable(_) => true,
    };
    match decision {
        Decision::Join(own) if has_data => {
            assert!(round.calls_to(own).next().is_some(), "invariant 1: a member has called")
        }
        Decision::Found { .. } => assert!(!has_data, "invariant 2: a founder has no data"),
        Decision::Rejoin(own, generation) => {
            let known = round.calls_to(own).map(|call| call.info.generation(own.member).rejoins).max();
            assert!(known.is_some_and(|known| known <= generation.rejoins), "invariants 1 and 3");
        }
        _ => {}
    }
    decision
}

/// Whether a list of the cluster lacks the member `own`. Only such a list can show that no new member has its peer URL.
#[must_use]
pub fn shows_removal(own: Identity, round: &Round) -> bool {
    round.reports().any(|it| it.cluster == own.cluster && it.has_list() && !it.members.contains(&own.member))
}

/// Whether the files may have acknowledged writes that the cluster lacks, in which this member continues as `new`.
#[must_use]
pub fn may_be_only_copy(disk: &Disk, new: Identity, round: &Round) -> bool {
    let (owner, peers) = match disk {
        Disk::Empty => return false,
        Disk::Log(log) if log.is_empty || log.is_tentative() => return false,
        Disk::Log(log) => (Some(log.own), log.logged.members.iter().map(|member| member.id).collect()),
        Disk::Unusable(files) => (files.owner, files.peers.clone()),
    };

    let remains = |peer: &&MemberId| round.calls_to(new).any(|call| call.standing.voters.contains(peer));
    match owner {
        None => true,
        // A cluster that has never seen this member may have been founded again.
        Some(owner) if owner == new => !round.calls_to(new).any(|call| call.standing.knows_you),
        // Only `--force-new-cluster` removes members without their quorum, and it keeps a single one.
        Some(_) => peers.iter().filter(remains).count() < 2,
    }
}

/// Whether the log is a backup or copy of a cluster of one, although the settings are those of a larger cluster.
#[must_use]
pub fn is_copy(log: &Log, settings: &Settings) -> bool {
    // An incomplete log may end at a time when this member was alone.
    !log.may_lack_entries
        && (settings.names_others || settings.is_discovered)
        && is_single_copy(log.own.member, &log.logged, &settings.name, &settings.peer_urls)
}

/// Whether the log of another member has all that the member has acknowledged, as far as that member knows.
pub(crate) const fn has_its_data(standing: &Standing, info: &ProcessInfo) -> bool {
    standing.past_bootstrap && !info.is_rejoining
}

fn may_restore_over(log: &Log, settings: &Settings) -> bool {
    // A rejoin proves that there were peers, and a member that names none of them can't ask whether they are lost.
    log.yields_to_restore()
        && settings.backup.is_some_and(|backup| backup != Backup::Unreadable)
        && (settings.names_others || !log.is_rejoining)
}

struct Start<'a> {
    settings: &'a Settings,
    round: &'a Round,
}

/// The rows for a disk with files.
impl Start<'_> {
    fn with_log(&self, log: &Log) -> Decision {
        let Self { settings, round } = *self;

        // The flag says that one member is intended.
        let has_twin = round.configured_reports().any(|report| report.cluster == log.own.cluster);
        if is_copy(log, settings) && (!settings.is_forced || has_twin) {
            return Decision::Refuse(Refusal::Copy);
        }

        if settings.is_forced && !log.logged.members.is_empty() {
            return self.force(log);
        }
        if may_restore_over(log, settings) {
            return match self.with_empty_disk(log.is_rejoining) {
                Decision::Join(own) if own == log.own => Decision::Resume,
                Decision::Rejoin(own, _) if own == log.own && log.is_rejoining && !self.is_outdated(log) => {
                    Decision::Resume
                }
                decision => decision,
            };
        }
        if let Some(decision) = self.settle_dispute(log).filter(|_| log.is_disputed) {
            return decision;
        }

        // The only member of a cluster has chosen a random cluster ID.
        let has_random_id = self.founds_alone() && !log.may_lack_entries;
        let is_founder =
            settings.founding.is_some_and(|own| own == log.own || has_random_id && own.member == log.own.member);
        if log.is_empty && !log.is_rejoining && is_founder && settings.state != InitialState::Existing {
            return Decision::Found { own: log.own, may_have_forgotten: log.may_lack_entries };
        }
        Decision::Resume
    }

    fn force(&self, log: &Log) -> Decision {
        // A member without a log has nothing to lose, and doesn't vote.
        let running = self.round.answers.iter().filter_map(|answer| {
            let report =
                answer.report.as_ref().ok().filter(|report| report.cluster == log.own.cluster && report.has_list())?;
            Some((answer.member?, report.members.clone()))
        });
        match check_force(log.own.member, &log.logged, &running.collect::<MemberLists>()) {
            Ok(()) => Decision::Force,
            Err(rejection) => Decision::Refuse(Refusal::Force(rejection)),
        }
    }

    /// Returns `None` if no peer repeats an objection to the log.
    fn settle_dispute(&self, log: &Log) -> Option<Decision> {
        let lists = self.round.reports().filter(|report| report.cluster == log.own.cluster && report.has_list());
        let listed = lists.max_by_key(|report| report.index).and_then(Report::your_identity);

        if listed.is_some_and(|listed| listed != log.own) || self.is_outdated(log) {
            return match self.settings.may_rejoin {
                true => self.return_to_cluster(Some(log.own), true),
                false => Some(Decision::Refuse(Refusal::Unusable)),
            };
        }

        let objection = match log.is_tentative() {
            true => self.return_to_cluster(None, false).filter(|decision| *decision != Decision::Join(log.own)),
            false => self.has_second_cluster(log).then_some(Decision::Wait(Obstacle::SecondCluster)),
        };
        objection.or_else(|| self.listen())
    }

    fn is_outdated(&self, log: &Log) -> bool {
        let reports = self.round.reports().filter(|report| report.cluster == log.own.cluster);
        let mut known =
            self.round.calls_to(log.own).map(|call| &call.info.generations).chain(reports.map(|it| &it.generations));
        known.any(|generations| generations.get(&log.own.member) > Some(&log.generation))
    }

    /// The only voter knows all members that its cluster has had, unless `--force-new-cluster` has removed some.
    fn has_second_cluster(&self, log: &Log) -> bool {
        let members = &log.logged.members;
        let is_former_peer = |call: &&Call| {
            let lists_caller =
                |report: &Report| report.cluster == call.to.cluster && report.members.contains(&call.from);
            (call.to.cluster == log.own.cluster || self.means_this_member(call))
                && call.standing.knows_you
                && members.get(call.from).is_none()
                && self.round.reports().any(lists_caller)
        };
        log.logged.is_only_voter(log.own.member)
            && members.removed().next().is_none()
            && has_majority(&self.round.calls.iter().filter(is_former_peer).collect::<Vec<_>>())
    }

    fn with_unusable_files(&self, files: &UnusableFiles) -> Decision {
        let Self { settings, round } = *self;
        if !settings.may_rejoin || settings.is_forced {
            return Decision::Refuse(Refusal::Unusable);
        }

        let since_repair = files.repaired_at.map(|at| Duration::from_nanos(round.now.get().abs_diff(at.get())));
        if files.loss == Loss::Damaged && since_repair.is_some_and(|time| time < REPAIR_PAUSE) {
            return Decision::Refuse(Refusal::RepeatedDamage);
        }

        let has_peers = !files.peers.is_empty() || !files.knows_members && settings.names_others;
        let alone = if has_peers { Some(Decision::Wait(Obstacle::NoMajority)) } else { self.listen() };
        self.return_to_cluster(files.owner, true).or(alone).unwrap_or(Decision::Refuse(Refusal::Unusable))
    }

    fn listen(&self) -> Option<Decision> {
        (self.settings.may_have_peers && self.round.listened < LISTEN_TIME)
            .then_some(Decision::Wait(Obstacle::Listening))
    }
}

/// The return to a cluster.
impl Start<'_> {
    /// Returns `None` if no peer knows of the cluster, or if this member may be a new one. `owner` is the member of the files.
    fn return_to_cluster(&self, owner: Option<Identity>, has_files: bool) -> Option<Decision> {
        let reports = self.reports_of_cluster(owner, has_files);
        let newest =
            reports.iter().filter(|report| report.has_list() && !report.is_etcd).max_by_key(|report| report.index);
        if !has_files && newest.is_none() && reports.iter().any(|report| report.is_etcd) {
            return None;
        }

        let is_meant =
            |call: &&Call| owner.map_or_else(|| self.means_this_member(call), |it| it.cluster == call.to.cluster);
        let is_known = self.round.calls.iter().filter(is_meant).any(|call| call.standing.knows_you)
            || reports.iter().any(|report| !report.has_list() && report.has_run);
        let may_be_new = !has_files && !is_known;

        let Some(list) = newest else { return is_known.then_some(Decision::Wait(Obstacle::NoMajority)) };
        let (Some(own), Some(listed)) = (list.your_identity(), list.you) else {
            return (!may_be_new).then_some(Decision::Wait(Obstacle::NotMember(list.cluster)));
        };

        let calls: Vec<&Call> = self.round.calls_to(own).collect();
        let has_started = owner == Some(own) || listed.has_started || calls.iter().any(|call| call.standing.knows_you);
        let last = calls.iter().map(|call| call.info.generation(own.member)).max().unwrap_or_default();
        Some(match has_started {
            false if may_be_new && (self.joins_any() || self.settings.founding == Some(own)) => return None,
            // A backup is given up only for a cluster that has had a leader.
            false if may_be_new && self.settings.backup.is_some() && !list.had_election => return None,
            false if !calls.is_empty() => Decision::Join(own),
            true if has_majority(&calls) => Decision::Rejoin(own, last.next(self.round.now)),
            _ => Decision::Wait(Obstacle::NoMajority),
        })
    }

    fn reports_of_cluster(&self, owner: Option<Identity>, has_files: bool) -> Vec<&Report> {
        let settings = self.settings;
        let recognizes = |report: &&Report| {
            // Founders with the same token and different lists of members are a mistake in the settings, and must not join each other.
            let is_no_cofounder = |you: Listed| you.has_started || !settings.names_others || has_files;
            let is_established =
                !report.is_etcd && report.you.map_or(report.has_run && !report.has_list(), is_no_cofounder);
            self.joins_any()
                || self.could_be(report.cluster, report.you.map(|you| you.id))
                || report.has_same_token && is_established
        };
        let is_own = |cluster| match owner {
            Some(owner) => owner.cluster == cluster,
            None => self.round.reports().filter(recognizes).any(|report| report.cluster == cluster),
        };
        self.round.reports().filter(|report| is_own(report.cluster)).collect()
    }

    fn means_this_member(&self, call: &Call) -> bool {
        [Some(call.to.member), call.info.founding_id].into_iter().any(|id| self.could_be(call.to.cluster, id))
    }

    /// One equal ID suffices: an only founder may have chosen a random cluster ID, and a replaced member has a new ID.
    fn could_be(&self, cluster: ClusterId, member: Option<MemberId>) -> bool {
        let Settings { founding, usual_id, .. } = self.settings;
        founding.is_some_and(|own| own.cluster == cluster || Some(own.member) == member)
            || member.is_some() && member == *usual_id
    }

    /// Whether the settings let this member join whichever cluster has its peer URL.
    fn joins_any(&self) -> bool {
        self.settings.state != InitialState::New && !self.founds_alone()
    }

    fn founds_alone(&self) -> bool {
        self.settings.state == InitialState::Auto && !self.settings.names_others && !self.settings.is_registered
    }
}

/// Whether a majority of the other voters of one history has its data and calls.
fn has_majority(calls: &[&Call]) -> bool {
    calls.iter().any(|first| {
        let is_related = |call: &Call| {
            let claims = call.info.history.zip(first.info.history);
            call.to == first.to && claims.is_none_or(|(one, other)| one.relation(other) == Relation::Same)
        };
        let related = calls.iter().copied().filter(|call| is_related(call));
        let furthest =
            related.clone().max_by_key(|call| (call.standing.last_term, call.standing.last_index)).unwrap_or(first);

        let others = furthest.standing.voters.iter().filter(|voter| **voter != first.to.member);
        let has_data = |voter: &&MemberId| {
            related.clone().any(|call| call.from == **voter && has_its_data(&call.standing, &call.info))
        };
        2 * others.clone().filter(has_data).count() > others.count() || RejoinMutation::NeedNoMajority.is_on()
    })
}

/// The rows for an empty disk.
impl Start<'_> {
    /// With `needs_all`, even `--initial-cluster-state new` needs the answers of all founders.
    fn with_empty_disk(&self, needs_all: bool) -> Decision {
        if !self.settings.may_rejoin {
            return self.as_new_member(needs_all);
        }

        // A member with a list has listened already.
        let has_list = self.reports_of_cluster(None, false).iter().any(|report| report.has_list());
        if let Some(decision) = self.return_to_cluster(None, false).or_else(|| self.listen().filter(|_| !has_list)) {
            return decision;
        }

        let is_loading = |answer: &Answer| answer.report.as_ref().err() == Some(&NoReport::Loading);
        match self.as_new_member(needs_all) {
            Decision::Found { .. }
                if self.round.listened < LOADING_PATIENCE && self.round.answers.iter().any(is_loading) =>
            {
                Decision::Wait(Obstacle::NoAnswer)
            }
            decision => decision,
        }
    }

    fn as_new_member(&self, needs_all: bool) -> Decision {
        let Self { settings, round } = *self;
        let Some(own) = settings.founding else { return Decision::Refuse(Refusal::NoCluster) };

        let exists = round.reports().any(|report| report.had_election && !report.is_etcd);
        let decision = match (settings.state, settings.backup) {
            (_, Some(Backup::Unreadable)) if !exists => Decision::Refuse(Refusal::UnreadableBackup),
            (InitialState::Existing, _) => self.join(),
            (InitialState::New, None | Some(Backup::File)) if !needs_all => self.found_at_once(own),
            // If this member has lost its data, its former peers reject the new ID.
            _ if self.founds_alone() => {
                Decision::Found { own: Identity { cluster: round.random, ..own }, may_have_forgotten: false }
            }
            _ => self.agree_with_founders(own),
        };

        match (decision, settings.backup) {
            (Decision::Found { .. }, Some(Backup::Unreadable)) => Decision::Refuse(Refusal::UnreadableBackup),
            // Only one founder restores its archive. The others get its state.
            (Decision::Found { .. }, Some(Backup::Archive(_))) if round.configured_reports().any(Report::has_list) => {
                Decision::Join(own)
            }
            (Decision::Found { .. }, Some(Backup::Archive(_))) if newest_archive(settings, round) != settings.name => {
                Decision::Wait(Obstacle::NewerArchive)
            }
            _ => decision,
        }
    }

    /// `--initial-cluster-state existing`
    fn join(&self) -> Decision {
        let newest =
            self.round.configured_reports().filter(|report| report.has_list()).max_by_key(|report| report.index);
        match newest.map(Report::your_identity) {
            _ if self.settings.is_registered => Decision::Refuse(Refusal::AlreadyStarted),
            Some(Some(own)) => Decision::Join(own),
            None if self.settings.names_others => Decision::Wait(Obstacle::NoAnswer),
            _ => Decision::Refuse(Refusal::NoCluster),
        }
    }

    /// `--initial-cluster-state new`
    fn found_at_once(&self, own: Identity) -> Decision {
        let has_started =
            |report: &Report| report.your_identity() == Some(own) && report.you.is_some_and(|you| you.has_started);
        if self.round.reports().any(has_started) {
            return Decision::Refuse(Refusal::AlreadyStarted);
        }

        // etcd's first entries differ from ringd's, so this member gets them from the leader.
        if self.round.reports().any(|report| report.is_etcd && report.cluster == own.cluster) {
            return Decision::Join(own);
        }

        // The founders without the backup must not outvote a restore. Only a restore changes the ID of a founder with the same token.
        if self.settings.backup.is_none() {
            let mut cofounders =
                self.round.configured_reports().filter(|report| report.has_same_token && !report.had_election);
            if let Some(restored) =
                cofounders.clone().filter_map(Report::your_identity).find(|it| it.member != own.member)
            {
                return Decision::Join(restored);
            }
            if cofounders.any(|report| report.archive_end.is_some()) {
                return Decision::Wait(Obstacle::Conflict);
            }
        }

        Decision::Found { own, may_have_forgotten: !matches!(self.agree_with_founders(own), Decision::Found { .. }) }
    }

    /// Founds a cluster only if all founders have answered and none has seen an election, so that no member can have lost data.
    fn agree_with_founders(&self, own: Identity) -> Decision {
        let reports = self.round.configured_reports();
        let lists = reports.clone().filter(|report| report.has_list());
        let had_election = lists.clone().any(|report| report.had_election);

        if let Some(first) = lists.clone().next() {
            match first.your_identity() {
                listed
                    if lists.clone().any(|other| (other.cluster, other.your_identity()) != (first.cluster, listed)) =>
                {
                    return Decision::Wait(Obstacle::Conflict);
                }
                None => return Decision::Wait(Obstacle::NotMember(first.cluster)),
                Some(listed) if had_election => return Decision::Join(listed),
                // That cluster lacks the backup, and would get its quorum from this member.
                Some(listed) if listed != own && self.settings.backup.is_some() => {
                    return Decision::Wait(Obstacle::Conflict);
                }
                Some(listed) if listed != own => return Decision::Join(listed),
                Some(_) => {}
            }
        }

        if reports.clone().any(|report| report.cluster != own.cluster) {
            Decision::Wait(Obstacle::Conflict)
        } else if self.round.configured().any(|answer| answer.report.is_err()) {
            Decision::Wait(Obstacle::NoAnswer)
        } else {
            Decision::Found { own, may_have_forgotten: false }
        }
    }
}

/// The name of the founder that restores its archive.
#[must_use]
pub fn newest_archive<'a>(settings: &'a Settings, round: &'a Round) -> &'a str {
    let own = if let Some(Backup::Archive(end)) = settings.backup { Some(end) } else { None };
    let others = round
        .answers
        .iter()
        .filter_map(|answer| Some((answer.report.as_ref().ok()?.archive_end, answer.name.as_deref()?)));

    // As in an election, the term comes first: a former leader may have many entries that were never committed.
    others.fold((own, settings.name.as_str()), Ord::max).1
}
