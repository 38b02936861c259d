//! Decides for each key what a rescue writes, and whether it lists the key.
//!
//! Entries that can't be replayed count as requests. A request has its effect unless something shows that it has failed, or its
//! condition is unknown. As in `inference`, the first transaction that expects a later revision of a Kubernetes object succeeds.

use std::collections::BTreeSet;
use std::io;

use ringd_storage::etcd::inspect::{EtcdFiles, REVISION_LIMIT};
use ringd_storage::etcd::rescue::{Spool, Tables, Version};
use ringd_storage::etcd::schema::VersionKey;
use ringd_storage::ids::{LeaseId, RaftIndex, Revision};
use ringd_values::objects::ObjectKey;

use super::base::Base;
use super::{Losses, read_error};
use crate::history::replay::etcd::agreement::Current;
use crate::history::replay::etcd::outline::{ALL_ENTRIES, Condition, Effect, KeyRequest, LogOutline, LoggedPut};
use crate::history::replay::rescue::{Doubt, Rescue, Rescued};
use crate::v3::Parts;

#[derive(Clone, Copy)]
enum KeyState {
    /// The base lacks the key.
    Missing,
    Stored(Current),
    Put(LoggedPut),
    Deleted,
}

impl KeyState {
    /// The fingerprint and the lease of an existing key.
    const fn content(self) -> Option<(u64, LeaseId)> {
        match self {
            Self::Stored(Current { fingerprint, lease, .. }) | Self::Put(LoggedPut { fingerprint, lease, .. }) => {
                Some((fingerprint, lease))
            }
            Self::Missing | Self::Deleted => None,
        }
    }
}

/// What is written for a key.
#[derive(Clone, Copy)]
enum Choice {
    Nothing,
    Stored,
    Put(LoggedPut),
}

pub(super) struct Decision<'a> {
    pub files: &'a EtcdFiles,
    pub log: &'a LogOutline,
    pub base: &'a Base<'a>,
    pub losses: Losses,
    pub first_logged: Revision,
    /// The last entry whose changes are in the spool.
    pub replayed: RaftIndex,
    pub uncommitted: BTreeSet<Vec<u8>>,
    /// Whether the spool has all changes.
    pub is_exact: bool,
}

impl Decision<'_> {
    /// Lists keys, and appends those from requests after `revision`. Returns for each version whether it is a key's value.
    pub fn run(
        &self,
        rescue: &mut Rescue<'_>,
        spool: &Spool,
        tables: &mut Tables,
        revision: Revision,
        result: &mut Rescued,
    ) -> io::Result<Vec<bool>> {
        let progress = rescue.progress;
        let (mut is_kept, mut is_seen) =
            (spool.newest_until(REVISION_LIMIT, progress)?, vec![false; self.log.keys.len()]);
        let (mut puts, mut lost_leases) = (Vec::new(), BTreeSet::new());

        let mut decide = |key: &[u8], newest: Option<&Version<'_>>| {
            let (mut choice, mut doubt) = self.choose(key, newest, tables);
            if doubt == Some(Doubt::Unconfirmed) && !rescue.writes_unconfirmed {
                choice = Choice::Nothing;
            }

            let lease = match choice {
                Choice::Nothing => None,
                Choice::Stored => newest.map(|newest| newest.record.lease),
                Choice::Put(put) => {
                    let old = newest.filter(|newest| !newest.at.is_deletion).map(|newest| &newest.record);
                    puts.push((key.to_vec(), put, old.map(|old| (old.create_revision, old.version))));
                    Some(put.lease)
                }
            };
            if let Some(id) = lease.filter(|id| !self.is_exact && *id != LeaseId::NONE && !tables.has_lease(*id)) {
                lost_leases.insert(id);
                doubt = doubt.or(Some(Doubt::LostLease));
            }

            result.keys += u64::from(lease.is_some());
            doubt.into_iter().for_each(|doubt| (rescue.list)(key, doubt));
            matches!(choice, Choice::Stored)
        };

        spool.for_each(("checking the keys", progress), |number, version| {
            let key = version.record.key;
            if is_kept[number] && !key.is_empty() {
                self.log.keys.get(key).into_iter().for_each(|number| is_seen[*number as usize] = true);
                is_kept[number] = decide(key, Some(&version));
            }
            Ok(())
        })?;
        let mut unseen = Vec::from_iter(self.log.keys.iter().filter(|(_, number)| !is_seen[**number as usize]));
        unseen.sort_unstable_by_key(|(_, number)| **number);
        unseen.into_iter().for_each(|(key, _)| _ = decide(key, None));

        for id in lost_leases {
            let hex = format!("{:016x}", id.get());
            result.losses.push(format!("the lease {hex} is lost: its keys stay until `etcdctl lease revoke {hex}`"));
            tables.add_lost_lease(id);
        }

        result.revision = revision;
        for (key, put, old) in puts {
            result.revision = result.revision.next();
            let (mod_revision, value) = (result.revision, self.files.read_value(put.value).map_err(read_error)?);
            let (create_revision, version) = old.map_or((mod_revision, 1), |(created, version)| (created, version + 1));

            let record = Parts { key: &key, value: &value, lease: put.lease, create_revision, mod_revision, version };
            let at = VersionKey { revision: mod_revision, sub: 0, is_deletion: false };
            spool.push(&Version { at, record, is_unconfirmed: false })?;
            is_kept.push(true);
        }
        Ok(is_kept)
    }

    fn choose(&self, key: &[u8], newest: Option<&Version<'_>>, tables: &Tables) -> (Choice, Option<Doubt>) {
        let is_stored = newest.is_some_and(|newest| !newest.at.is_deletion);
        let stored = if is_stored { Choice::Stored } else { Choice::Nothing };
        let uncommitted = self.uncommitted.contains(key).then_some(Doubt::Uncommitted);
        if self.is_exact {
            return (stored, uncommitted);
        }

        let (log, applied) = (self.log, self.base.applied());
        let current = newest.and_then(|newest| Current::of(newest.at, &newest.record));
        let (revision, is_unconfirmed) =
            newest.map_or_else(Default::default, |new| (new.at.revision, new.is_unconfirmed));

        // The first revision that may have a change of the key which the base lacks.
        let lacks_key = newest.is_none() && self.losses.kept.is_some();
        let hidden = self.losses.hidden.filter(|hidden| revision <= hidden.1).map(|hidden| hidden.0.max(revision));
        let first_lost = if is_unconfirmed || lacks_key { Some(revision) } else { hidden };

        let is_unrequested = self.base.disagrees
            && current.is_some_and(|it| revision >= self.first_logged && !log.has_put(key, it.fingerprint, applied));
        let start = current.filter(|_| !is_unrequested).map_or(KeyState::Missing, KeyState::Stored);
        let after = if first_lost.is_some() || self.base.disagrees { log.whole_after(applied) } else { self.replayed };
        let (state, undecided) = self.follow(key, start, after, tables);

        let is_requested = matches!(state, KeyState::Put(_));
        let is_covered = is_requested || first_lost.is_none_or(|first| self.first_logged <= first);
        let is_unsure = undecided.is_some() || self.losses.is_end_unknown;
        match (state, current, undecided) {
            (KeyState::Put(put), ..) if current.is_none_or(|current| current.fingerprint != put.fingerprint) => {
                (Choice::Put(put), Some(Doubt::Requested))
            }
            (KeyState::Missing | KeyState::Deleted, _, Some(Effect::Put(put))) if !is_unrequested => {
                (Choice::Put(put), Some(Doubt::Unconfirmed))
            }
            (KeyState::Deleted, Some(_), _) => (Choice::Nothing, Some(Doubt::Deleted)),
            (_, None, _) => (Choice::Nothing, uncommitted),
            (KeyState::Missing, ..) => (stored, Some(Doubt::Unrequested)),
            _ if is_unconfirmed && (is_unsure || !is_covered) => (stored, Some(Doubt::Unconfirmed)),
            _ if is_unsure || !is_covered => (stored, Some(Doubt::Outdated)),
            _ => (stored, uncommitted),
        }
    }

    /// The state of a key after its requests since the entry `after`, and the last effect that may have replaced that state.
    fn follow(&self, key: &[u8], start: KeyState, after: RaftIndex, tables: &Tables) -> (KeyState, Option<Effect>) {
        let (log, is_object) = (self.log, ObjectKey::guess(key).is_some());
        let [deleted, maybe_deleted] = log.deleted.each_ref().map(|ranges| ranges.get(key).filter(|at| *at > after));
        let (mut state, mut since) =
            deleted.map_or((start, after), |at| (KeyState::Deleted, RaftIndex::new(at.get() - 1)));

        // The key has left all lower revisions behind.
        let mut lowest = if let KeyState::Stored(current) = state { current.revision.get() } else { 0 };
        let (mut undecided, mut last_certain) = (None, since);
        let expire = |state: KeyState, since: RaftIndex, until: RaftIndex| match state.content() {
            Some((_, lease)) if log.grants(lease, since.next()..until).any(|is_grant| !is_grant) => KeyState::Deleted,
            _ => state,
        };

        for request @ &KeyRequest { index, effect, condition, .. } in log.requests(key, since, ALL_ENTRIES) {
            state = expire(state, since, index);
            let holds = match (condition, state) {
                (Condition::None, _) => Some(true),
                (Condition::Revision(0), _) => Some(state.content().is_none()),
                (Condition::Revision(_), KeyState::Deleted) => Some(false),
                (Condition::Revision(expected), _) if expected < lowest => Some(false),
                (Condition::Revision(expected), KeyState::Stored(_)) if expected == lowest => Some(true),
                (Condition::Revision(_), _) => is_object.then_some(true),
                (Condition::Other, _) => None,
            };

            state = match (holds, self.has_lease(request, tables), effect) {
                (Some(false), ..) | (_, Some(false), _) => continue,
                (Some(true), Some(true), Effect::Put(put)) => KeyState::Put(put),
                (Some(true), _, Effect::Delete) => KeyState::Deleted,
                _ => {
                    undecided = Some(effect);
                    continue;
                }
            };
            since = index;
            match condition {
                Condition::Revision(expected) => lowest = lowest.max(expected + 1),
                _ => (undecided, last_certain) = (None, index),
            }
        }

        let maybe_deleted = maybe_deleted.filter(|at| *at >= last_certain).map(|_| Effect::Delete);
        (expire(state, since, ALL_ENTRIES), undecided.or(maybe_deleted))
    }

    /// Whether the lease of a request existed, if that is known.
    fn has_lease(&self, request: &KeyRequest, tables: &Tables) -> Option<bool> {
        let Effect::Put(LoggedPut { lease, .. }) = request.effect else { return Some(true) };
        let before = self.log.grants(lease, ..request.index).next_back();
        let after = || self.log.grants(lease, request.index..).next().map(|is_grant| !is_grant);
        before.or_else(after).or((lease == LeaseId::NONE || tables.has_lease(lease)).then_some(true))
    }
}
