//! The replicated state machine: applies committed entries to the state, and answers the clients that wait for the results.
//!
//! Invariants:
//! 1. Each entry is applied once, in the order of the log.
//! 2. All members that apply the same entries have the same state. Therefore the time comes from the entry, and not from a
//!    clock.
//! 3. An entry that can't be decoded stops the node, because skipping it would make the states of the members different.

use bytes::Bytes;
use ringd_storage::change_index::NotedState;
use ringd_storage::ids::{MemberId, RaftIndex, Term, UnixNanos};
use ringd_storage::mutation::{self, Mutation};
use ringd_storage::payload::codec;
use ringd_storage::payload::command::{Command, Proposal};
use ringd_storage::payload::erasure::{ErasedUntil, ErasureStep};
use ringd_storage::payload::item_class::ItemClass;
use ringd_storage::payload::origin::{BUMP_KEY, OriginRecord};
use ringd_storage::payload::{AlarmKind, ComparisonRecord, FormatLevel, KeyWrite, MemberRecord, ProposalId};
use ringd_storage::snapshot::push_item;

use super::alarms::Alarms;
use super::erasure::Erasure;
use super::install::State;
use super::root_account::{self, OtherApi};
use crate::cluster::member_entry::{MemberEntry, update_member};
use crate::cluster::membership::{MemberChange, MemberRejection, Membership};
use crate::effects::{Effects, Notice};
use crate::etcd::apply::{EtcdRules, Progress, compared_value};
use crate::etcd::change::EtcdChange;
use crate::etcd::check_step::CheckStep;
use crate::event::{ClientToken, LostWatcher, WatchEvent};
use crate::history::notes::NoteTaker;
use crate::outcome::{ProposalFailure, ProposalOutcome, ProposalResponse};
use crate::raft::entries::{ChangeAction, Entry, EntryType, room_for_entry};
use crate::raft::proposals::Proposals;
use crate::raft::replica::Replica;
use crate::v2::auth::V2Auth;
use crate::v2::{Fired, Store};
use crate::v3::auth::AccessRequest;
use crate::v3::{ApplyContext, Body, KeyValue, Mvcc, NeededValues, WithoutValue};

/// The state as of the last applied entry.
pub struct Machine {
    /// The v2 key space.
    pub store: Store,
    /// The v3 key space.
    pub mvcc: Mvcc,
    /// Events for watchers of the v2 key space since the last [`Machine::tell_watchers`].
    pub fired: Vec<Fired>,
    pub members: Membership,
    /// The users and roles of the v2 API.
    pub auth: V2Auth,
    pub alarms: Alarms,
    pub erasure: Erasure,
    /// `None` unless the cluster comes from etcd.
    pub origin: Option<OriginRecord>,
    pub etcd: EtcdRules,
    /// The format level that all members support. It never falls.
    pub format_level: FormatLevel,
    /// The highest format level that this member can read.
    pub readable_level: FormatLevel,
    /// The last applied entry.
    pub applied: RaftIndex,
    /// The term of that entry.
    pub applied_term: Term,
    /// The size of all entries that were applied since the start.
    pub applied_bytes: u64,
    pub proposals: Proposals,
    /// Whether a proposal that this member has made since its start was applied.
    pub own_was_applied: bool,
    unfinished: Option<UnfinishedEntry>,
    /// The stored value that a conditional write of the v2 API has to compare, if the value is in a snapshot file.
    compared: NeededValues,
    /// `None` unless the member has a change index.
    pub(crate) notes: Option<NoteTaker>,
    /// Whether the entries from before the start are applied, so that further changes are news.
    pub(crate) has_caught_up: bool,

    // Only the released `Machine::apply` in `compat.rs` uses the fields below.
    /// The last membership change of this member's clients that was applied or rejected.
    pub changed: Option<ProposalId>,
    /// Whether an entry that expires keys was applied.
    pub nodes_expired: bool,
    /// A proposal that the caller waits for, until it is applied.
    pub awaited_lease_entry: Option<ProposalId>,
    /// Whether the entry of `awaited_lease_entry` was applied.
    pub lease_entry_applied: bool,
}

/// What an entry was, as far as the node has to react to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Applied {
    /// The entry has expired keys of the v2 API, and further ones may be due.
    Expiry,
    /// A step in a comparison of the members' states, and its proposer.
    Comparison(MemberId, ComparisonRecord),
    /// A membership change of this member's clients, which may have been rejected.
    MemberChange(ProposalId),
    /// A step in the checks of a trial, and its proposer.
    Check(MemberId, CheckStep),
    Takeover,
    /// Any other proposal. It may be unfinished.
    Proposal(ProposalId),
    Other,
}

/// An entry that is applied in steps, or needs values from snapshot files. The entries after it have to wait.
struct UnfinishedEntry {
    id: ProposalId,
    position: (RaftIndex, Term),
    log_bytes: u64,
    /// The entry, if it is applied again: a write of the v2 API that waits for [`Machine::compared`], or a password from etcd.
    write: Option<Entry>,
    /// Replaces the result for the client, if the response would need a damaged value.
    failure: Option<ProposalFailure>,
}

impl UnfinishedEntry {
    fn new(id: ProposalId, entry: &Entry, write: Option<Entry>) -> Self {
        let position = (RaftIndex::new(entry.index), Term::new(entry.term));
        Self { id, position, log_bytes: room_for_entry(entry), write, failure: None }
    }
}

impl Machine {
    /// `applied` and `applied_term` are the last entry in `state` and its term.
    #[must_use]
    pub fn new(state: State, proposals: Proposals, (applied, applied_term): (RaftIndex, Term)) -> Self {
        Self {
            store: state.store,
            mvcc: state.mvcc,
            fired: Vec::new(),
            members: state.members,
            auth: state.auth,
            alarms: state.alarms,
            erasure: state.erasure,
            origin: state.origin,
            etcd: EtcdRules::default(),
            format_level: state.format_level,
            readable_level: FormatLevel::CURRENT,
            changed: None,
            applied,
            applied_term,
            applied_bytes: 0,
            proposals,
            nodes_expired: false,
            own_was_applied: false,
            awaited_lease_entry: None,
            lease_entry_applied: false,
            unfinished: None,
            compared: NeededValues::default(),
            notes: None,
            has_caught_up: false,
        }
    }

    /// Replaces the state by a snapshot from the leader. `position` is its last entry and the term of that entry. Returns the
    /// replaced key spaces.
    pub fn replace(
        &mut self,
        mut state: State,
        position: (RaftIndex, Term),
        lost_watchers: &mut Vec<LostWatcher>,
    ) -> (Store, Mvcc) {
        state.auth.take_over(&self.auth);
        let mut old = std::mem::replace(&mut self.store, state.store);
        let mut lost = Vec::new();
        self.store.take_over(&mut old, &mut self.fired, &mut lost);
        lost_watchers.extend(lost.into_iter().map(|(token, watcher)| LostWatcher { token, watcher }));
        let mut old_mvcc = std::mem::replace(&mut self.mvcc, state.mvcc);
        self.mvcc.take_over(&mut old_mvcc);
        (self.members, self.auth, self.alarms) = (state.members, state.auth, state.alarms);
        (self.erasure, self.origin) = (state.erasure, state.origin);
        self.format_level = self.format_level.max(state.format_level);
        (self.applied, self.applied_term) = position;
        self.proposals.skip_entries(self.applied_term);
        // The snapshot contains the unfinished entry.
        (self.unfinished, self.compared) = (None, NeededValues::default());
        if self.notes.is_some() {
            self.begin_notes();
        }
        (old, old_mvcc)
    }

    /// Takes notes from the next entry on.
    pub(crate) fn begin_notes(&mut self) {
        let state = self.noted_state();
        let spaces = [&mut self.store.notes, &mut self.mvcc.notes];
        self.notes.get_or_insert_default().begin_at(state, spaces, &self.members);
    }

    /// Like [`Machine::begin_notes`], but leaves no entry out.
    pub(crate) fn begin_all_notes(&mut self) {
        self.notes = Some(NoteTaker::unlimited());
        self.begin_notes();
    }

    /// Lets the next entry begin a block of the change index, so that the notes before it can be kept or removed separately.
    pub(crate) fn end_note_block(&mut self) {
        self.notes.iter_mut().for_each(NoteTaker::end_block);
    }

    const fn noted_state(&self) -> NotedState {
        let (index, revision) = (self.store.index(), self.mvcc.revision());
        NotedState { raft: self.applied, term: self.applied_term, index, revision, at: UnixNanos::ZERO }
    }

    /// Records that the entry at `position` is completely applied.
    #[inline]
    fn end_entry(&mut self, position: (RaftIndex, Term), log_bytes: u64) {
        (self.applied, self.applied_term) = position;
        self.applied_bytes += log_bytes;

        let state = self.noted_state();
        if let Some(notes) = &mut self.notes {
            notes.end_entry(state, [&mut self.store.notes, &mut self.mvcc.notes], &self.members);
        }
    }

    /// The size of both key spaces with their users and roles.
    #[inline]
    pub const fn bytes(&self) -> u64 {
        self.store.bytes() + self.mvcc.bytes() + self.auth_bytes()
    }

    /// See [`Node::quota_bytes`](crate::node::Node::quota_bytes).
    #[inline]
    pub(crate) const fn quota_bytes(&self) -> u64 {
        self.store.bytes() + self.mvcc.quota_bytes() + self.auth_bytes()
    }

    /// The size of the users and roles of both APIs.
    pub const fn auth_bytes(&self) -> u64 {
        self.auth.bytes() + self.mvcc.auth().bytes()
    }

    /// Whether an entry is being applied in steps; see [`Machine::resume_entry`].
    pub const fn is_unfinished(&self) -> bool {
        self.unfinished.is_some()
    }

    /// Whether more entries may be applied in this turn.
    pub const fn may_apply_more(&self) -> bool {
        !self.is_unfinished() && !self.mvcc.has_done_enough()
    }

    /// The values that the unfinished entry needs from snapshot files, if there are any.
    pub fn needed(&mut self) -> Option<&mut NeededValues> {
        if self.compared.is_waiting() { Some(&mut self.compared) } else { self.mvcc.needed() }
    }

    /// Whether the unfinished entry can't continue before [`Machine::needed`] has its values.
    pub fn needs_values(&self) -> bool {
        self.compared.is_waiting() || self.mvcc.needs_values()
    }

    /// Finds the key version that `like` identifies, in either API. The result contains the value, or its current location in a
    /// snapshot file.
    #[must_use]
    pub fn version(&self, like: &KeyValue) -> Option<KeyValue> {
        if like.is_node() {
            let (path, modified, _) = like.node_parts();
            self.store.version(path, modified)
        } else {
            self.mvcc.version(like.key(), like.parts().mod_revision).cloned()
        }
    }

    /// Replaces a key version whose value is damaged on the disk by `version`, which contains the value.
    pub fn repair(&mut self, version: KeyValue) {
        if version.is_node() { self.store.repair(&version) } else { self.mvcc.repair(version) }
    }

    /// Lets the unfinished entry continue without the damaged value of `kv`, if its effect is certain without that value: it
    /// tests for equality, which the checksum decides, or only its response needs the value. Returns false otherwise.
    pub(crate) fn continue_without(&mut self, kv: &KeyValue) -> bool {
        let Some(unfinished) = &mut self.unfinished else { return false };
        if let Some(entry) = &unfinished.write {
            let compared = match Proposal::decode(&entry.data).map(|proposal| proposal.command) {
                Ok(Command::Keys(write)) => write.prev_value,
                Ok(Command::Etcd(data)) => compared_value(data),
                _ => return false,
            };
            let whole = compared.and_then(|value| kv.with_value(value));
            if whole.is_none() {
                let text = format!("the comparison has failed, and the value of {} is damaged", kv.name());
                unfinished.failure = Some(ProposalFailure::DamagedValue(text.into()));
            }
            // `prevValue` is never empty, so the comparison with an empty value fails.
            let (path, modified, _) = kv.node_parts();
            self.compared
                .provide([(kv.clone(), whole.unwrap_or_else(|| KeyValue::of_whole_node(path, modified, b"")))]);
            return true;
        }

        let way = self.mvcc.continue_without(kv);
        if way == Some(WithoutValue::NoResponse) {
            let text =
                format!("the transaction was applied, but its response needs the damaged value of {}", kv.name());
            unfinished.failure = Some(ProposalFailure::DamagedValue(text.into()));
        }
        way.is_some()
    }

    /// Whether this member has proposed the unfinished entry since its start.
    pub(crate) fn unfinished_is_own(&self) -> bool {
        self.unfinished.as_ref().is_some_and(|unfinished| self.proposals.is_own(unfinished.id))
    }

    /// Ends the unfinished entry without an effect, after [`Machine::continue_without`] has returned false. Returns the client
    /// that waits for the entry.
    pub(crate) fn skip_unfinished(&mut self) -> Option<ClientToken> {
        let unfinished = self.unfinished.take().expect("an entry is unfinished");
        self.mvcc.skip_unfinished();
        self.end_entry(unfinished.position, unfinished.log_bytes);
        self.proposals.applied(unfinished.id)
    }

    /// Frees the next deleted and compacted keys, and continues with the unfinished entry.
    pub(crate) fn continue_long_work(&mut self, effects: &mut Effects) {
        self.store.clear_some();
        self.mvcc.compact_some();
        self.resume_entry(effects);
    }

    /// Continues with the unfinished entry.
    ///
    /// # Panics
    /// Never, because the entry was decoded before.
    pub(crate) fn resume_entry(&mut self, effects: &mut Effects) {
        if self.needs_values() {
            return;
        }

        let Some(unfinished) = self.unfinished.take() else { return };
        if let Some(entry) = &unfinished.write {
            if let Some(failure) = unfinished.failure.clone() {
                self.complete(unfinished.id, Some(ProposalOutcome::Failed(failure)), effects);
            }
            self.apply_proposal(entry, effects).expect("the entry was decoded before");
            if self.unfinished.is_some() {
                return;
            }
        } else {
            let Some(result) = self.mvcc.resume() else {
                self.unfinished = Some(unfinished);
                return;
            };
            let outcome = unfinished.failure.map_or(ProposalOutcome::V3(result), ProposalOutcome::Failed);
            self.complete(unfinished.id, Some(outcome), effects);
        }

        debug_assert_eq!(unfinished.position.0, self.applied.next(), "invariant 1: entries are applied in order");
        self.end_entry(unfinished.position, unfinished.log_bytes);
    }

    /// Applies a committed entry. After a long entry, [`Machine::is_unfinished`] is true, and [`Machine::resume_entry`] has to be
    /// called before the next entry.
    ///
    /// # Errors
    /// A message for the operator if the entry can't be applied. The node must stop.
    pub(crate) fn apply_entry(
        &mut self,
        replica: &mut Replica,
        entry: &Entry,
        effects: &mut Effects,
    ) -> Result<Applied, String> {
        assert_eq!(entry.index, self.applied.next().get(), "invariant 1: entries are applied in order");
        assert!(!self.is_unfinished(), "invariant 1: the previous entry is complete");

        let outcome = match entry.get_entry_type() {
            EntryType::EntryNormal if entry.data.is_empty() => Ok(Applied::Other),
            EntryType::EntryNormal => {
                let first = self.apply_proposal(entry, effects);
                let repeats =
                    mutation::is_on(Mutation::ApplyTwice) && !self.own_was_applied && !self.members.is_empty();
                if repeats && !self.is_unfinished() {
                    first.and_then(|_| self.apply_proposal(entry, effects))
                } else {
                    first
                }
            }
            EntryType::EntryConfChange | EntryType::EntryConfChangeV2 => {
                self.apply_conf_change(replica, entry, effects)
            }
        };
        let applied = outcome.map_err(|error| {
            format!(
                "the entry at raft index {} cannot be applied: {error}; look at it with `ringwal dump`",
                entry.index
            )
        })?;

        if applied == Applied::Takeover {
            // ringd would promote the learners that etcd lists as voters.
            replica.configuration().1.into_iter().for_each(|id| self.members.keep_learner(id));
        }
        if self.unfinished.is_none() {
            self.end_entry((RaftIndex::new(entry.index), Term::new(entry.term)), room_for_entry(entry));
        }
        Ok(applied)
    }

    /// Adds to `effects` the events for watchers since the last call.
    pub(crate) fn notify_watchers(&mut self, effects: &mut Effects) {
        effects.watch_events.extend(self.fired.drain(..).map(WatchEvent::V2));
        self.notify_v3_watchers(effects);
    }

    /// Also needed before each entry, because no watcher is notified while a long one is unfinished.
    #[inline]
    pub(crate) fn notify_v3_watchers(&mut self, effects: &mut Effects) {
        self.mvcc.take_woken(|woken| effects.watch_events.push(WatchEvent::V3(woken)));
    }

    fn apply_proposal(&mut self, entry: &Entry, effects: &mut Effects) -> Result<Applied, String> {
        let proposal = Proposal::decode(&entry.data).map_err(|error| error.to_string())?;
        let (level, awaited_alignment) = (proposal.command.format_level(), self.format_level < FormatLevel::LEVEL_6);
        if level > self.format_level {
            if level > self.readable_level {
                return Err(format!(
                    "it has format level {level}, and this member reads up to {}",
                    self.readable_level
                ));
            }
            self.format_level = level;
            effects.notices.push(Notice::FormatLevel(level));
        }

        if let Some(notes) = &mut self.notes {
            notes.set_time(proposal.at);
        }

        let mut applied = Applied::Proposal(proposal.id);
        let other_api = root_account::follow_up(&proposal.command, &self.auth, self.mvcc.auth(), self.format_level);
        let outcome = match &proposal.command {
            Command::Keys(write) => {
                let Ok(found) = self.compared_version(write) else {
                    self.unfinished = Some(UnfinishedEntry::new(proposal.id, entry, Some(entry.clone())));
                    return Ok(applied);
                };
                let value = found.as_ref().map(|found| found.node_parts().2);
                Some(ProposalOutcome::V2(self.store.apply_with(write, value, proposal.at, &mut self.fired)))
            }
            Command::Expire { limit } => {
                self.store.expire(proposal.at, *limit, &mut self.fired);
                applied = Applied::Expiry;
                None
            }
            Command::ExpireNodes { deadlines } => {
                self.store.expire_named(deadlines, proposal.at, &mut self.fired);
                applied = Applied::Expiry;
                None
            }
            Command::Publish(record) => {
                self.publish(record, proposal.at, effects);
                None
            }
            Command::ClusterVersion(version) => {
                self.store.set_cluster_version(version);
                self.store.bump(proposal.at);
                effects.notices.push(Notice::ClusterVersion((*version).to_owned()));
                Some(ProposalOutcome::ClusterVersion)
            }
            Command::Auth(write) => {
                let changed = self.auth.apply(write);
                (0..changed.steps).for_each(|_| self.store.bump(proposal.at));
                Some(ProposalOutcome::Auth(changed.outcome))
            }
            Command::UpdateMember(record) => {
                let verdict = update_member(&mut self.members, record);
                if verdict.is_ok() {
                    self.store.bump(proposal.at);
                    effects.notices.push(Notice::MembershipChanged);
                }
                Some(ProposalOutcome::Members(verdict))
            }
            Command::V3(write) | Command::V3By { write, .. } => {
                let mut by = if let Command::V3By { by, .. } = &proposal.command { Some(*by) } else { None };
                if let (Some(by), Some(origin)) = (&mut by, &self.origin) {
                    by.revision = by.revision.max(origin.auth_revision);
                }
                let term = Term::new(entry.term);
                let is_awaited = self.proposals.is_awaited(proposal.id);
                let known = self.mvcc.auth().revision();
                let is_strict = self.format_level >= FormatLevel::LEVEL_3;
                let request = if is_strict { AccessRequest::StrictWrite(write) } else { AccessRequest::Write(write) };
                let result = match self.mvcc.authorize(by, request) {
                    Ok(()) => self.mvcc.apply(write, ApplyContext { at: proposal.at, term, is_awaited }),
                    Err(rejection) => Some(Err(rejection)),
                };
                if self.mvcc.auth().revision() != known {
                    effects.notices.push(Notice::PermissionsChanged);
                }
                let Some(result) = result else {
                    self.unfinished = Some(UnfinishedEntry::new(proposal.id, entry, None));
                    return Ok(applied);
                };
                Some(ProposalOutcome::V3(result))
            }
            // An alarm must belong to an existing member, or to none (zero). This limits the number of alarms.
            Command::Alarm { alarm, is_on: true }
                if alarm.member.get() != 0 && self.members.get(alarm.member).is_none() =>
            {
                Some(ProposalOutcome::Alarm(None))
            }
            Command::Alarm { alarm, is_on } => Some(ProposalOutcome::Alarm(self.alarms.set(*alarm, *is_on))),
            Command::Comparison(record) => {
                applied = Applied::Comparison(proposal.id.origin, *record);
                None
            }
            Command::Erasure(ErasureStep::Begin(until)) => {
                self.erase(RaftIndex::new(entry.index), *until, proposal.at);
                Some(ProposalOutcome::ErasureBegun)
            }
            Command::Erasure(ErasureStep::Finished { entry, report }) => {
                self.erasure.finish(*entry, proposal.id.origin, report, &self.members);
                None
            }
            Command::Align(revision) => {
                // Two leaders may have proposed one.
                if awaited_alignment {
                    if self.alarms.is_on(AlarmKind::NoSpace) {
                        self.report_change(entry, proposal.id, effects);
                    }
                    self.apply_alignment(RaftIndex::new(entry.index), *revision, effects);
                }
                None
            }
            Command::Etcd(data) => match self.apply_etcd(entry, &proposal, data, effects)? {
                Progress::Done(outcome) => outcome,
                Progress::Expired => {
                    applied = Applied::Expiry;
                    None
                }
                Progress::Check(step) => {
                    applied = Applied::Check(proposal.id.origin, step);
                    None
                }
                Progress::Begun(failure) => {
                    self.unfinished =
                        Some(UnfinishedEntry { failure, ..UnfinishedEntry::new(proposal.id, entry, None) });
                    return Ok(applied);
                }
                Progress::Again => {
                    self.unfinished = Some(UnfinishedEntry::new(proposal.id, entry, Some(entry.clone())));
                    return Ok(applied);
                }
            },
            Command::Takeover => {
                self.apply_takeover(RaftIndex::new(entry.index), entry.context.is_empty());
                applied = Applied::Takeover;
                None
            }
            Command::HistoryId(new) => {
                self.members.apply_history_id(*new, RaftIndex::new(entry.index));
                None
            }
            // The code above has already raised the level.
            Command::RaiseFormatLevel(_) => None,
        };
        if let Some(other_api) = other_api {
            let context = ApplyContext { at: proposal.at, term: Term::new(entry.term), is_awaited: false };
            self.share_root_password(&other_api, context, effects);
        }
        if outcome.as_ref().is_some_and(|outcome| self.is_reported(&proposal.command, outcome)) {
            self.report_change(entry, proposal.id, effects);
        }
        self.complete(proposal.id, outcome, effects);
        Ok(applied)
    }

    /// Whether a command with this outcome needs a [`Notice::Changed`].
    #[inline]
    const fn is_reported(&self, command: &Command<'_>, outcome: &ProposalOutcome) -> bool {
        match outcome {
            ProposalOutcome::V3(Ok(response)) => matches!(response.body, Body::Auth | Body::Compact),
            // Of etcd's entries, only the proposer gets this outcome. `apply_etcd` reports them on all members.
            ProposalOutcome::Auth(Ok(_)) => !matches!(command, Command::Etcd(_)),
            ProposalOutcome::Members(Ok(())) => true,
            ProposalOutcome::Alarm(Some(_)) => self.alarms.has_changed(),
            _ => false,
        }
    }

    fn is_news(&self, proposal: Option<ProposalId>) -> bool {
        self.has_caught_up || proposal.is_some_and(|id| self.proposals.is_own(id))
    }

    #[cold]
    pub(crate) fn report_change(&self, entry: &Entry, proposal: ProposalId, effects: &mut Effects) {
        if self.is_news(Some(proposal)) {
            let index = RaftIndex::new(entry.index);
            effects.notices.push(Notice::Changed { index, data: entry.data.clone(), client: entry.context.clone() });
        }
    }

    /// Reports the membership change that is being applied.
    fn report_member_change(&self, change: MemberChange, proposal: Option<ProposalId>, effects: &mut Effects) {
        if self.is_news(proposal) {
            let index = self.applied.next();
            effects.notices.push(Notice::MemberChanged { index, change, proposal, client: Bytes::new() });
        }
    }

    /// The version whose value a write of the v2 API compares, if that is in a snapshot file. Fails until the value is read.
    #[inline]
    pub(crate) fn compared_version(&mut self, write: &KeyWrite<'_>) -> Result<Option<KeyValue>, ()> {
        let needed = self.store.needed_for(write);
        let found = self.compared.take_found(needed.as_ref());
        if let (None, Some(version)) = (&found, needed) {
            self.compared.request(&version);
            return Err(());
        }
        Ok(found)
    }

    /// Gives root's new password to the other API, unless the change has failed.
    fn share_root_password(&mut self, other_api: &OtherApi<'_>, context: ApplyContext, effects: &mut Effects) {
        if root_account::is_shared(&self.auth, self.mvcc.auth()) {
            return;
        }

        match other_api {
            OtherApi::V2(write) => (0..self.auth.apply(write).steps).for_each(|_| self.store.bump(context.at)),
            OtherApi::V3(write) => {
                let result = self.mvcc.apply(write, context);
                assert!(matches!(result, Some(Ok(_))), "root exists, and the change takes one step");
                effects.notices.push(Notice::PermissionsChanged);
            }
            OtherApi::Unchanged => effects.notices.push(Notice::RootsSeparated),
        }
    }

    /// Answers the client that waits for an applied proposal, if this member has received the request.
    fn complete(&mut self, id: ProposalId, outcome: Option<ProposalOutcome>, effects: &mut Effects) {
        self.own_was_applied |= self.proposals.is_own(id);
        if let (Some(token), Some(outcome)) = (self.proposals.applied(id), outcome) {
            effects.answers.push(ProposalResponse { token, outcome });
        }
    }

    /// Removes the history up to a moment from both key spaces. A moment after the entry means the entry.
    fn erase(&mut self, entry: RaftIndex, until: ErasedUntil, at: UnixNanos) {
        let until = ErasedUntil {
            raft: until.raft.min(self.applied),
            index: until.index.min(self.store.index()),
            revision: until.revision.min(self.mvcc.revision()),
            at: until.at.min(at),
        };
        self.erasure.begin(entry, until);
        self.end_note_block();
        self.mvcc.erase_versions(until.revision);

        // With a newer event, a watch from the last erased index fails instead of missing its event.
        self.store.bump(at);
        self.store.erase_events(until.index);
    }

    /// Appends the items of a snapshot that don't belong to the key spaces.
    pub(crate) fn write_head_items(&self, out: &mut Vec<u8>) {
        for member in self.members.iter() {
            let id = member.id.get().to_be_bytes();
            push_item(out, &[&[ItemClass::Member as u8], &id], |out| codec::encode_into(&member.record(), out));
        }
        for id in self.members.removed() {
            push_item(out, &[&[ItemClass::RemovedMember as u8], &id.get().to_be_bytes()], |_| {});
        }
        for id in self.members.learners() {
            push_item(out, &[&[ItemClass::Learner as u8], &id.get().to_be_bytes()], |_| {});
        }
        self.auth.write_items(out);
        self.alarms.write_items(out);
        self.erasure.write_item(out);
        if let Some(origin) = &self.origin {
            push_item(out, &[&[ItemClass::Origin as u8]], |out| codec::encode_into(origin, out));
        }
        if let Some(bump) = &self.mvcc.bump {
            push_item(out, &[&[ItemClass::Origin as u8], BUMP_KEY], |out| codec::encode_into(bump, out));
        }
        if let Some(id) = &self.members.history_id {
            push_item(out, &[&[ItemClass::HistoryId as u8]], |out| codec::encode_into(id, out));
        }
        if self.format_level >= FormatLevel::LEVEL_3 {
            push_item(out, &[&[ItemClass::FormatLevel as u8]], |out| codec::encode_into(&self.format_level, out));
        }
    }

    fn publish(&mut self, record: &MemberRecord<'_>, at: UnixNanos, effects: &mut Effects) {
        self.members.publish(record.id, record.name, &record.client_urls);
        self.store.bump(at);
        effects.notices.push(Notice::MembershipChanged);
    }

    fn apply_conf_change(
        &mut self,
        replica: &mut Replica,
        entry: &Entry,
        effects: &mut Effects,
    ) -> Result<Applied, String> {
        if let Some(change) = EtcdChange::of(entry) {
            let change = change.map_err(|error| error.to_string())?;
            let (id, verdict) = self.apply_etcd_change(&change, entry, replica, effects)?;
            if verdict.is_ok() {
                self.report_member_change(change.into_request(), Some(id), effects);
            }
            return Ok(self.complete_change(id, verdict, effects));
        }
        let entry = MemberEntry::decode(entry)?;

        // Rejected changes don't reach raft's configuration. (etcd passes them to raft with the member ID 0.) raft itself rejects
        // the removal of the last voter, with the same result on all members.
        let mut verdict = entry.check(&self.members);
        if verdict.is_ok() && replica.apply_conf_change(&entry.change).is_err() {
            verdict = Err(MemberRejection::NotEnoughStarted);
        }

        if verdict.is_ok() {
            entry.apply(&mut self.members);
            if entry.change.action == ChangeAction::Remove {
                // etcd deletes the key of the member and creates another one for the removed identifier, which takes two
                // indexes.
                self.store.bump(UnixNanos::ZERO);
                self.store.bump(UnixNanos::ZERO);
            } else if entry.member.is_some() {
                // etcd stores members in the v2 key space, so a new member takes an index there. A promotion takes none,
                // because etcd's v2 API has no learners.
                self.store.bump(UnixNanos::ZERO);
            } else if entry.waiter.is_some() {
                effects.notices.push(Notice::LearnerPromoted);
            }
            self.report_member_change(entry.request(), entry.waiter, effects);
            effects.notices.push(Notice::MembershipChanged);
        }

        Ok(entry.waiter.map_or(Applied::Other, |id| self.complete_change(id, verdict, effects)))
    }

    /// Answers the client that waits for a membership change, if this member has received the request.
    fn complete_change(
        &mut self,
        id: ProposalId,
        verdict: Result<(), MemberRejection>,
        effects: &mut Effects,
    ) -> Applied {
        if let Some(token) = self.proposals.applied(id) {
            effects.answers.push(ProposalResponse { token, outcome: ProposalOutcome::Members(verdict) });
        }
        if id.origin == self.proposals.origin() { Applied::MemberChange(id) } else { Applied::Other }
    }
}
