//! The rule for a member without a usable log: it asks its peers, moves its files aside, and joins without a vote until it has
//! caught up.
//!
//! A member that has run before needs *witnesses*: a majority of the other voters must have their logs, and must be calling this
//! process. One of them then has each write that the lost log had acknowledged. A copy of a running member never gets their calls.
//!
//! Invariants:
//! 1. Only calls prove the shared secret, so answers alone never make a member give up its files.
//! 2. A member with files never takes itself for a new one.
//! 3. A log that replaces a lost one has witnesses, and no caller knows a later generation.
//!
//! [`super::process_info`] keeps the lost log from returning, and [`crate::raft::vote_guard`] restricts the votes.

use std::time::Duration;

use ringd_storage::ids::{ClusterId, Generation, MemberId, RaftIndex, UnixNanos};
use ringd_storage::log::format::Identity;
use ringd_storage::log::rejoin_notes::Loss;
use ringd_storage::mutation::RejoinMutation;

use super::process_info::ProcessInfo;
use crate::event::Standing;

#[cfg(test)]
mod tests;

/// A disk that damages the files twice within this time needs an operator.
const REPAIR_PAUSE: Duration = Duration::from_secs(24 * 3600);

/// A member without a usable log.
#[derive(Clone, Debug, Default)]
pub struct Applicant {
    /// `None` if the directory is empty.
    pub loss: Option<Loss>,
    /// The member to which the files belong.
    pub owner: Option<Identity>,
    /// The other members according to the files.
    pub former_peers: Vec<MemberId>,
    /// The identity that the settings give this member in a new cluster.
    pub founding: Option<Identity>,
    /// Whether the settings let this member join whichever cluster has its peer URL.
    pub joins_any: bool,
    /// Whether the settings name no other member, so that a new cluster would serve clients at once.
    pub founds_alone: bool,
    /// Whether its cluster is known to exist, and to have other members. This member then never founds it, even if they all stop.
    pub has_peers: bool,
    /// When this member has last replaced damaged files.
    pub repaired_at: Option<UnixNanos>,
}

/// The answer of a process that the settings or the files name, or that has called.
#[derive(Clone, Copy, Debug)]
pub struct Answer {
    pub cluster: ClusterId,
    /// Whether both processes have the same `--initial-cluster-token`. After a restore, the IDs don't follow from the settings.
    pub has_same_token: bool,
    pub kind: AnswerKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AnswerKind {
    /// The process has no log. See [`Applicant::has_peers`].
    NoLog { has_peers: bool },
    /// The process runs etcd, or is in a trial.
    Etcd,
    /// The process has a list of members as of `index`, in which the applicant is `you`.
    Members { index: RaftIndex, you: Option<Listed> },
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

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Nothing shows that this member has run before, so `--initial-cluster-state` decides.
    FirstStart,
    /// Begin a log as this member, which has never had one.
    Join(Identity),
    /// Begin a log that replaces the lost one.
    Rejoin(Identity, Generation),
    /// Change nothing, and ask again.
    Wait(Obstacle),
    /// Change nothing, and end the process.
    Refuse(Refusal),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// Former peers may be about to call.
    Listening,
    /// The others have the member in their lists, but none of them calls this process.
    NotCalled,
    TooFewWitnesses,
    NotMember(ClusterId),
    /// The cluster has never seen the owner of the files. It may have been founded again, and the files may be the only copy.
    NeverStarted(ClusterId),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// No other member has the data.
    Alone,
    RepeatedDamage,
    /// No new member has the peer URL of the removed one.
    NoSuccessor,
    /// The files have acknowledged writes that no other member has.
    SecondCluster,
}

/// Whether the log of another member has all that the member has acknowledged, as far as that member knows.
pub(crate) const fn has_its_data(standing: &Standing, info: &ProcessInfo) -> bool {
    standing.past_bootstrap && !info.is_rejoining
}

impl Applicant {
    /// Decides after a round of questions. `has_listened` is set if running peers have had the time to call before that round.
    pub fn decide(&mut self, answers: &[Answer], calls: &[Call], has_listened: bool, now: UnixNanos) -> Verdict {
        let verdict = self.apply_rule(answers, calls, has_listened, now);
        let calls_to = |identity: Identity| calls.iter().filter(move |call| call.to == identity);

        if let Verdict::Join(identity) | Verdict::Rejoin(identity, _) = verdict {
            assert!(calls_to(identity).next().is_some(), "invariant 1: a member has called");
        }
        assert!(verdict != Verdict::FirstStart || self.loss.is_none(), "invariant 2: a new member has no files");
        if let Verdict::Rejoin(identity, generation) = verdict {
            debug_assert!(
                calls_to(identity).any(|call| has_its_data(&call.standing, &call.info))
                    || RejoinMutation::NeedNoMajority.is_on(),
                "invariant 3: a caller has the acknowledged writes"
            );
            debug_assert!(
                calls_to(identity).all(|call| call.info.generation(identity.member).rejoins <= generation.rejoins),
                "invariant 3: the new log has the latest generation"
            );
        }
        verdict
    }

    fn apply_rule(&mut self, answers: &[Answer], calls: &[Call], has_listened: bool, now: UnixNanos) -> Verdict {
        let is_recent = |at: UnixNanos| Duration::from_nanos(now.get().abs_diff(at.get())) < REPAIR_PAUSE;
        match self.loss {
            Some(Loss::SecondCluster) => return Verdict::Refuse(Refusal::SecondCluster),
            Some(Loss::Damaged) if self.repaired_at.is_some_and(is_recent) => {
                return Verdict::Refuse(Refusal::RepeatedDamage);
            }
            _ => {}
        }

        let is_ours = |cluster| answers.iter().any(|answer| answer.cluster == cluster && self.recognizes(answer));
        let answers: Vec<&Answer> = answers.iter().filter(|answer| is_ours(answer.cluster)).collect();
        let lists = answers.iter().filter_map(|answer| match answer.kind {
            AnswerKind::Members { index, you } => Some((index, answer.cluster, you)),
            AnswerKind::NoLog { .. } | AnswerKind::Etcd => None,
        });
        let newest = lists.max_by_key(|(index, ..)| *index);
        if self.loss.is_none() && newest.is_none() && answers.iter().any(|answer| answer.kind == AnswerKind::Etcd) {
            return Verdict::FirstStart;
        }

        if let Some(owner) = self.owner.filter(|_| self.loss == Some(Loss::Removed))
            && newest.and_then(|(.., you)| you).is_none_or(|you| you.id == owner.member)
        {
            let has_no_successor = has_listened && calls.iter().all(|call| call.to == owner);
            return if has_no_successor {
                Verdict::Refuse(Refusal::NoSuccessor)
            } else {
                Verdict::Wait(Obstacle::Listening)
            };
        }

        let remembers = |call: &Call| {
            let ids = [Some(call.to.member), call.info.founding_id];
            call.standing.knows_you && ids.into_iter().any(|id| self.could_be(call.to.cluster, id))
        };
        self.has_peers |= calls.iter().any(remembers)
            || answers.iter().any(|answer| answer.kind == AnswerKind::NoLog { has_peers: true });

        match newest {
            Some((_, cluster, Some(listed))) => self.decide_as(cluster, listed, calls, now),
            Some(_) if self.may_be_new() => Verdict::FirstStart,
            Some((_, cluster, None)) => Verdict::Wait(Obstacle::NotMember(cluster)),
            None if self.has_peers => Verdict::Wait(Obstacle::TooFewWitnesses),
            None if !has_listened => Verdict::Wait(Obstacle::Listening),
            None if self.may_be_new() => Verdict::FirstStart,
            None => Verdict::Refuse(Refusal::Alone),
        }
    }

    /// Decides for a member that `cluster` has in its list.
    fn decide_as(&mut self, cluster: ClusterId, listed: Listed, calls: &[Call], now: UnixNanos) -> Verdict {
        let identity = Identity { cluster, member: listed.id };
        let calls: Vec<&Call> = calls.iter().filter(|call| call.to == identity).collect();
        let has_started = listed.has_started || calls.iter().any(|call| call.standing.knows_you);
        if !has_started && self.may_be_new() && (self.joins_any || self.founding == Some(identity)) {
            return Verdict::FirstStart;
        }

        self.has_peers = true;
        match (self.owner == Some(identity), has_started) {
            (true, false) => Verdict::Wait(Obstacle::NeverStarted(cluster)),
            _ if calls.is_empty() => Verdict::Wait(Obstacle::NotCalled),
            (false, false) => Verdict::Join(identity),
            (_, true) => count_witnesses(identity, &calls, now),
        }
    }

    /// Whether the files may have acknowledged writes that the cluster lacks, in which this member continues as `identity`.
    ///
    /// Only `--force-new-cluster` removes members without their quorum, and it keeps a single one.
    #[must_use]
    pub fn may_have_only_copy(&self, identity: Identity, calls: &[Call]) -> bool {
        let is_voter =
            |peer: &&MemberId| calls.iter().any(|call| call.to == identity && call.standing.voters.contains(peer));
        let may_be_left_out = |owner| owner != identity && self.former_peers.iter().filter(is_voter).count() < 2;
        self.loss.is_some() && self.owner.is_none_or(may_be_left_out)
    }

    const fn may_be_new(&self) -> bool {
        self.loss.is_none() && !self.has_peers
    }

    /// Whether an answer comes from the cluster of this member.
    fn recognizes(&self, answer: &Answer) -> bool {
        // Founders with the same token and different lists of members are a mistake in the settings, and must not join each other.
        let is_no_cofounder = |you: Listed| you.has_started || self.founds_alone || self.loss.is_some();
        let (you, is_established) = match answer.kind {
            AnswerKind::Members { you, .. } => (you.map(|you| you.id), you.is_some_and(is_no_cofounder)),
            AnswerKind::NoLog { has_peers } => (None, has_peers),
            AnswerKind::Etcd => (None, false),
        };
        self.could_be(answer.cluster, you)
            || self.owner.is_none() && (self.joins_any || answer.has_same_token && is_established)
    }

    /// One equal ID suffices: an only founder may have chosen a random cluster ID, and a replaced member has a new ID.
    fn could_be(&self, cluster: ClusterId, member: Option<MemberId>) -> bool {
        match self.owner {
            Some(owner) => owner.cluster == cluster,
            None => self.founding.is_some_and(|own| own.cluster == cluster || Some(own.member) == member),
        }
    }
}

fn count_witnesses(identity: Identity, calls: &[&Call], now: UnixNanos) -> Verdict {
    let furthest =
        calls.iter().max_by_key(|call| (call.standing.last_term, call.standing.last_index)).expect("a member calls");
    let others = furthest.standing.voters.iter().filter(|voter| **voter != identity.member);
    let testifies =
        |voter: &&MemberId| calls.iter().any(|call| call.from == **voter && has_its_data(&call.standing, &call.info));
    if 2 * others.clone().filter(testifies).count() <= others.count() && !RejoinMutation::NeedNoMajority.is_on() {
        return Verdict::Wait(Obstacle::TooFewWitnesses);
    }

    let last = calls.iter().map(|call| call.info.generation(identity.member)).max().unwrap_or_default();
    Verdict::Rejoin(identity, last.next(now))
}
