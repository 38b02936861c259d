//! The members of the cluster, as of the last applied entry. Only applied entries change the member list.

use std::collections::{BTreeMap, BTreeSet};

use ringd_storage::ids::{MemberId, RaftIndex};
use ringd_storage::payload::MemberRecord;
use ringd_storage::payload::history_id::{HistoryId, NewHistoryId};
pub use ringd_storage::payload::members::{BOOTSTRAP_TERM, cluster_id, member_id};

#[doc(hidden)]
pub use crate::compat::MemberRefusal;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    pub id: MemberId,
    /// Empty until the member has started for the first time.
    pub name: String,
    pub peer_urls: Vec<String>,
    pub client_urls: Vec<String>,
}

impl Member {
    /// Converts the member to the form that snapshots contain.
    #[must_use]
    pub fn record(&self) -> MemberRecord<'_> {
        MemberRecord {
            id: self.id,
            name: &self.name,
            peer_urls: self.peer_urls.iter().map(String::as_str).collect(),
            client_urls: self.client_urls.iter().map(String::as_str).collect(),
        }
    }
}

impl From<MemberRecord<'_>> for Member {
    fn from(record: MemberRecord<'_>) -> Self {
        Self {
            id: record.id,
            name: record.name.to_owned(),
            peer_urls: record.peer_urls.into_iter().map(str::to_owned).collect(),
            client_urls: record.client_urls.into_iter().map(str::to_owned).collect(),
        }
    }
}

/// A membership change that a client requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberChange {
    /// Adds a member that becomes a voter. Unless the cluster has only one voter, the new member starts as a learner, and is
    /// promoted automatically when it has caught up.
    Add(Member),
    /// Adds a learner, which stays a learner until [`MemberChange::Promote`].
    AddLearner(Member),
    /// Turns a learner into a voter.
    Promote(MemberId),
    /// Changes the peer URLs of a member.
    Update { id: MemberId, peer_urls: Vec<String> },
    /// Removes a member permanently.
    Remove(MemberId),
}

/// The reason why a membership change was rejected, with etcd's messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MemberRejection {
    #[error("membership: ID exists")]
    IdExists,
    /// Another member uses one of these peer URLs.
    #[error("membership: peerURL exists")]
    PeerUrlExists,
    #[error("membership: ID not found")]
    IdNotFound,
    /// The member was removed. Identifiers of removed members can't be used again.
    #[error("membership: ID removed")]
    IdRemoved,
    /// The started members would not be a quorum after the change (`--strict-reconfig-check`), or the change would remove the
    /// last voter.
    #[error("etcdserver: re-configuration failed due to not enough started members")]
    NotEnoughStarted,
    #[error("membership: too many learner members in cluster")]
    TooManyLearners,
    #[error("membership: can only promote a learner member")]
    NotLearner,
    /// The learner is too far behind the leader.
    #[error("etcdserver: can only promote a learner member which is in sync with leader")]
    NotInSync,
}

/// The state of the connection to a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Connection {
    Missing,
    /// The connection is too new to count for a quorum.
    Recent,
    Steady,
}

/// The members as of the last applied entry.
#[derive(Clone, Debug, Default)]
pub struct Membership {
    members: BTreeMap<MemberId, Member>,
    removed: BTreeSet<MemberId>,
    /// The learners that only a client can promote. Learners that are promoted automatically are not included.
    learners: BTreeSet<MemberId>,
    /// See [`super::history_id`].
    pub(crate) history_id: Option<HistoryId>,
}

impl Membership {
    pub(crate) fn apply_history_id(&mut self, new: NewHistoryId, index: RaftIndex) {
        self.history_id = Some(new.apply(self.history_id, index));
    }

    /// Adds or replaces a member. Returns whether this changed the member list.
    pub fn put(&mut self, member: Member) -> bool {
        self.members.insert(member.id, member.clone()).is_none_or(|before| before != member)
    }

    /// Sets the name and the client URLs of a member. Has no effect if the member was removed.
    pub fn publish(&mut self, id: MemberId, name: &str, client_urls: &[&str]) {
        if let Some(member) = self.members.get_mut(&id) {
            name.clone_into(&mut member.name);
            member.client_urls = client_urls.iter().map(|url| (*url).to_owned()).collect();
        }
    }

    /// Marks a member as a learner that only a client can promote, until [`Membership::promote`].
    pub fn keep_learner(&mut self, id: MemberId) {
        self.learners.insert(id);
    }

    /// Ends the mark of [`Membership::keep_learner`].
    pub fn promote(&mut self, id: MemberId) {
        self.learners.remove(&id);
    }

    /// Whether a member stays a learner until a client requests its promotion.
    #[must_use]
    pub fn stays_learner(&self, id: MemberId) -> bool {
        self.learners.contains(&id)
    }

    /// The members for which [`Membership::stays_learner`] is true, sorted by identifier.
    pub fn learners(&self) -> impl Iterator<Item = MemberId> {
        self.learners.iter().copied()
    }

    /// Removes a member permanently. Returns whether the member existed.
    pub fn remove(&mut self, id: MemberId) -> bool {
        self.learners.remove(&id);
        self.removed.insert(id);
        self.members.remove(&id).is_some()
    }

    /// Sets the peer URLs of a member. Has no effect for unknown members.
    pub fn set_peer_urls(&mut self, id: MemberId, peer_urls: &[&str]) {
        if let Some(member) = self.members.get_mut(&id) {
            member.peer_urls = peer_urls.iter().map(|&url| url.to_owned()).collect();
        }
    }

    /// The removed members, sorted by identifier.
    pub fn removed(&self) -> impl Iterator<Item = MemberId> {
        self.removed.iter().copied()
    }

    #[must_use]
    pub fn is_removed(&self, id: MemberId) -> bool {
        self.removed.contains(&id)
    }

    /// Adds a removed member while a snapshot is loaded.
    pub fn restore_removed(&mut self, id: MemberId) {
        self.removed.insert(id);
    }

    /// Checks a change against the current members by etcd's rules.
    ///
    /// # Errors
    /// [`MemberRejection::IdRemoved`], [`MemberRejection::IdExists`], [`MemberRejection::IdNotFound`] or
    /// [`MemberRejection::PeerUrlExists`].
    pub fn validate(&self, change: &MemberChange) -> Result<(), MemberRejection> {
        let (id, peer_urls) = match change {
            MemberChange::Add(member) | MemberChange::AddLearner(member) => (member.id, member.peer_urls.as_slice()),
            MemberChange::Update { id, peer_urls } => (*id, peer_urls.as_slice()),
            MemberChange::Remove(id) | MemberChange::Promote(id) => (*id, &[][..]),
        };
        let is_new = matches!(change, MemberChange::Add(_) | MemberChange::AddLearner(_));
        if self.removed.contains(&id) {
            return Err(MemberRejection::IdRemoved);
        }
        if self.members.contains_key(&id) == is_new {
            return Err(if is_new { MemberRejection::IdExists } else { MemberRejection::IdNotFound });
        }
        let others = self.members.values().filter(|member| member.id != id);
        if others.flat_map(|member| &member.peer_urls).any(|url| peer_urls.contains(url)) {
            return Err(MemberRejection::PeerUrlExists);
        }
        Ok(())
    }

    /// Checks that another learner that only a client can promote may join. `max` is the maximum number of such learners.
    ///
    /// # Errors
    /// [`MemberRejection::TooManyLearners`].
    pub fn check_learners(&self, max: u64) -> Result<(), MemberRejection> {
        if (self.learners.len() as u64) < max { Ok(()) } else { Err(MemberRejection::TooManyLearners) }
    }

    /// Checks that the started members are a quorum after the change (`--strict-reconfig-check`). Adding a second member to a
    /// cluster of one is always allowed. Learners that only a client can promote don't count.
    ///
    /// # Errors
    /// [`MemberRejection::NotEnoughStarted`].
    pub fn check_quorum(&self, change: &MemberChange) -> Result<(), MemberRejection> {
        let (leaving, joining) = match change {
            MemberChange::Add(_) => (None, 1),
            MemberChange::Remove(id) => (Some(*id), 0),
            // A learner that is ready for promotion has started, so the promotion can't cost the quorum.
            MemberChange::AddLearner(_) | MemberChange::Promote(_) | MemberChange::Update { .. } => return Ok(()),
        };
        let counts = |member: &&Member| Some(member.id) != leaving && !self.learners.contains(&member.id);
        let stay = || self.members.values().filter(counts);
        let started = stay().filter(|member| !member.name.is_empty()).count();
        let members = stay().count() + joining;
        let from_one_to_two = joining == 1 && started == 1 && members == 2;
        if from_one_to_two || started > members / 2 { Ok(()) } else { Err(MemberRejection::NotEnoughStarted) }
    }

    /// Checks that the members with a steady connection are a quorum after the change (`--strict-reconfig-check`). As in
    /// etcd, a new member counts as a voter without a connection, even if it is a learner. A cluster of one can always
    /// grow, and a member without a connection can always be removed. Existing learners that only a client can promote
    /// don't count.
    ///
    /// # Errors
    /// The members without a steady connection.
    pub fn check_connections(
        &self,
        change: &MemberChange,
        connection: impl Fn(MemberId) -> Connection,
    ) -> Result<(), Vec<MemberId>> {
        let voters = self.members.keys().copied().filter(|id| !self.stays_learner(*id));
        let (steady, missing): (Vec<_>, Vec<_>) = voters.partition(|id| connection(*id) == Connection::Steady);
        let (steady, voters) = (steady.len(), steady.len() + missing.len());
        let quorum = |voters: usize| voters / 2 + 1;

        let keeps_quorum = match change {
            MemberChange::Add(_) | MemberChange::AddLearner(_) => missing.is_empty() || steady >= quorum(voters + 1),
            MemberChange::Remove(id) if connection(*id) == Connection::Missing || self.stays_learner(*id) => true,
            MemberChange::Remove(_) => steady > quorum(voters.saturating_sub(1)),
            MemberChange::Promote(_) | MemberChange::Update { .. } => true,
        };
        if keeps_quorum { Ok(()) } else { Err(missing) }
    }

    /// The members that were added and have never run, except for learners that only a client can promote.
    #[must_use]
    pub fn unstarted(&self) -> Vec<MemberId> {
        let is_unstarted = |member: &&Member| member.name.is_empty() && !self.stays_learner(member.id);
        self.iter().filter(is_unstarted).map(|member| member.id).collect()
    }

    #[must_use]
    pub fn get(&self, id: MemberId) -> Option<&Member> {
        self.members.get(&id)
    }

    /// All members, sorted by identifier.
    pub fn iter(&self) -> impl Iterator<Item = &Member> {
        self.members.values()
    }

    pub fn len(&self) -> usize {
        self.members.len()
    }

    pub fn is_empty(&self) -> bool {
        self.members.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: u64, name: &str) -> Member {
        Member {
            id: MemberId::new(id),
            name: name.to_owned(),
            peer_urls: vec![format!("http://m{id}:1")],
            client_urls: Vec::new(),
        }
    }

    fn members(list: &[(u64, &str)]) -> Membership {
        let mut members = Membership::default();
        for &(id, name) in list {
            assert!(members.put(member(id, name)));
        }
        members
    }

    #[test]
    fn changes_are_validated_as_etcd_validates_them() {
        let mut members = members(&[(1, "a"), (2, "b")]);
        let update = |id, url: &str| MemberChange::Update { id: MemberId::new(id), peer_urls: vec![url.to_owned()] };
        assert_eq!(members.validate(&MemberChange::Add(member(3, ""))), Ok(()));
        assert_eq!(members.validate(&MemberChange::Add(member(1, ""))), Err(MemberRejection::IdExists));
        let taken = Member { id: MemberId::new(9), ..member(1, "") };
        assert_eq!(members.validate(&MemberChange::Add(taken)), Err(MemberRejection::PeerUrlExists));
        assert_eq!(members.validate(&update(1, "http://m1:1")), Ok(()));
        assert_eq!(members.validate(&update(1, "http://m2:1")), Err(MemberRejection::PeerUrlExists));
        assert_eq!(members.validate(&update(7, "http://m7:1")), Err(MemberRejection::IdNotFound));
        assert_eq!(members.validate(&MemberChange::Remove(MemberId::new(7))), Err(MemberRejection::IdNotFound));
        assert_eq!(members.validate(&MemberChange::Remove(MemberId::new(2))), Ok(()));
        assert!(members.remove(MemberId::new(2)));
        assert_eq!(members.removed().collect::<Vec<_>>(), [MemberId::new(2)]);
        for change in
            [MemberChange::Add(member(2, "")), update(2, "http://m2:1"), MemberChange::Remove(MemberId::new(2))]
        {
            assert_eq!(members.validate(&change), Err(MemberRejection::IdRemoved));
        }
    }

    #[test]
    fn learners_may_stay_and_cost_no_quorum() {
        let mut members = members(&[(1, "a"), (2, "")]);
        members.keep_learner(MemberId::new(2));
        assert_eq!(members.check_quorum(&MemberChange::Add(member(3, ""))), Ok(()), "from one to two");
        assert_eq!(members.validate(&MemberChange::Add(member(3, ""))), Ok(()));
        let second = MemberChange::AddLearner(member(3, ""));
        assert_eq!((members.check_quorum(&second), members.validate(&second)), (Ok(()), Ok(())));
        assert_eq!([1, 2].map(|max| members.check_learners(max)), [Err(MemberRejection::TooManyLearners), Ok(())]);
        assert_eq!(members.validate(&MemberChange::AddLearner(member(2, ""))), Err(MemberRejection::IdExists));
        let promote = |id| MemberChange::Promote(MemberId::new(id));
        assert_eq!(
            (members.validate(&promote(2)), members.validate(&promote(7))),
            (Ok(()), Err(MemberRejection::IdNotFound))
        );
        members.promote(MemberId::new(2));
        assert_eq!(members.check_learners(1), Ok(()));
        members.keep_learner(MemberId::new(2));
        members.remove(MemberId::new(2));
        assert_eq!((members.learners().count(), members.check_learners(1)), (0, Ok(())));
    }

    #[test]
    fn the_connected_members_must_be_a_quorum_after_a_change() {
        let check = |size: u64, down: u64, change: &MemberChange| {
            let members = members(&(1..=size).map(|id| (id, "name")).collect::<Vec<_>>());
            let connection = |id: MemberId| if id.get() <= down { Connection::Missing } else { Connection::Steady };
            members.check_connections(change, connection).map_err(|missing| missing.len() as u64)
        };
        for add in [MemberChange::Add(member(9, "")), MemberChange::AddLearner(member(9, ""))] {
            for (size, down_max) in [(1, 0), (2, 0), (3, 0), (4, 1), (5, 1), (6, 2), (7, 2)] {
                assert_eq!(check(size, down_max, &add), Ok(()), "{size} members");
                assert_eq!(check(size, down_max + 1, &add), Err(down_max + 1), "{size} members");
            }
        }

        let remove = |id| MemberChange::Remove(MemberId::new(id));
        assert_eq!((check(3, 1, &remove(1)), check(3, 1, &remove(3))), (Ok(()), Err(1)));
        assert_eq!((check(5, 1, &remove(5)), check(5, 2, &remove(5))), (Ok(()), Err(2)));
    }

    #[test]
    fn the_strict_check_keeps_a_quorum_of_started_members() {
        let add = MemberChange::Add(member(9, ""));
        let remove = |id| MemberChange::Remove(MemberId::new(id));
        let short = Err(MemberRejection::NotEnoughStarted);
        let one = members(&[(1, "a")]);
        assert_eq!((one.check_quorum(&add), one.check_quorum(&remove(1))), (Ok(()), short));
        assert_eq!(one.check_quorum(&remove(7)), Ok(()));
        let one_and_new = members(&[(1, "a"), (2, "")]);
        assert_eq!((one_and_new.check_quorum(&add), one_and_new.check_quorum(&remove(2))), (short, Ok(())));
        let three = members(&[(1, "a"), (2, "b"), (3, "c")]);
        assert_eq!((three.check_quorum(&add), three.check_quorum(&remove(1))), (Ok(()), Ok(())));
        let three_and_new = members(&[(1, "a"), (2, "b"), (3, "c"), (4, "")]);
        assert_eq!(three_and_new.check_quorum(&add), Ok(()));
        let two_of_four = members(&[(1, "a"), (2, "b"), (3, ""), (4, "")]);
        assert_eq!((two_of_four.check_quorum(&add), two_of_four.check_quorum(&remove(1))), (short, short));
        assert_eq!(two_of_four.check_quorum(&remove(3)), Ok(()));
    }
}
