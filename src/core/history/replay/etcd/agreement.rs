//! Finds out whether etcd's database has what its log asks for.
//!
//! The log has checksums, and the database has none. But the log lacks the results of its requests, and usually the beginning of
//! the cluster. So only these two things count as a disagreement:
//!
//! - A key has a state that neither a request which must have succeeded nor a later request can have left.
//! - No request asks for a version, although the log has created an earlier revision.

use std::collections::BTreeSet;
use std::fmt;

use ringd_storage::etcd::inspect::{REVISION_LIMIT, ReadError, StoredVersions};
use ringd_storage::etcd::rescue::Progress;
use ringd_storage::etcd::schema::VersionKey;
use ringd_storage::ids::{LeaseId, RaftIndex, Revision};
use ringd_values::objects::ObjectKey;

use super::EtcdSource;
use super::outline::{Condition, Effect, KeyRequest, LogOutline, fingerprint};
use crate::history::replay::HistoryError;
use crate::history::text::escape;
use crate::v3::Parts;

/// Fewer disagreements than this count as damage, even if nothing agrees.
const FOREIGN_DISAGREEMENTS_MIN: usize = 10;

/// The last version of a key, which is no deletion.
#[derive(Clone, Copy)]
pub(super) struct Current {
    pub revision: Revision,
    pub fingerprint: u64,
    pub lease: LeaseId,
}

impl Current {
    pub fn of(at: VersionKey, record: &Parts<'_>) -> Option<Self> {
        let fingerprint = || fingerprint(record.key, record.value, record.lease);
        (!at.is_deletion).then(|| Self { revision: at.revision, fingerprint: fingerprint(), lease: record.lease })
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Disagreement {
    /// The log is that of another cluster.
    Foreign,
    /// The newest version that no request asks for.
    Unrequested { key: Vec<u8>, revision: Revision },
    /// The first of `count` keys that lack the change of an entry.
    Missing { key: Vec<u8>, index: RaftIndex, count: usize },
}

impl fmt::Display for Disagreement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Foreign => write!(f, "the log and the database differ as if they were from different clusters"),
            Self::Unrequested { key, revision } => {
                write!(f, "the database has a change of {} at rev:{revision} that the log lacks", escape(key, false))
            }
            Self::Missing { key, index, count } => {
                let others =
                    if *count > 1 { format!(", and changes of {} other keys", count - 1) } else { String::new() };
                write!(f, "the database lacks the change of {} at raft:{index} of the log{others}", escape(key, false))
            }
        }
    }
}

/// Gets the versions of a database in ascending order.
pub(super) struct Comparison<'l> {
    log: &'l LogOutline,
    /// The log has all entries after `after`, up to the last one in the database.
    after: RaftIndex,
    applied: RaftIndex,
    may_refuse: bool,
    /// By the numbers of the log's keys.
    current: Vec<Option<Current>>,
    revision: Revision,
    /// The numbers of versions that no request and that some request asks for.
    counts: [usize; 2],
    unrequested: Option<(Revision, Vec<u8>)>,
}

pub(super) struct Agreement {
    pub disagreements: Vec<Disagreement>,
    /// The log has the requests of this and all later revisions.
    pub first_logged: Revision,
}

impl<'l> Comparison<'l> {
    /// `may_refuse` is set if the database has an alarm, or authentication.
    pub fn new(log: &'l LogOutline, applied: RaftIndex, may_refuse: bool) -> Self {
        Self {
            log,
            after: log.whole_after(applied),
            applied,
            may_refuse: may_refuse || log.may_refuse,
            current: vec![None; log.keys.len()],
            revision: Revision::ZERO,
            counts: [0; 2],
            unrequested: None,
        }
    }

    pub fn add(&mut self, at: VersionKey, record: &Parts<'_>) {
        self.revision = at.revision;
        if record.key.is_empty() || self.after == self.applied {
            return;
        }

        let (log, key, current) = (self.log, record.key, Current::of(at, record));
        let is_requested = match current {
            Some(current) => log.has_put(key, current.fingerprint, self.applied),
            None => {
                log.keys.contains_key(key) || log.last_range_deletion(key).is_some() || log.last_revocation > self.after
            }
        };
        self.counts[usize::from(is_requested)] += 1;
        if !is_requested {
            self.unrequested = Some((at.revision, key.to_vec()));
        }
        if let Some(number) = log.keys.get(key) {
            self.current[*number as usize] = current;
        }
    }

    /// `members` are the IDs of the database in hex. If it lacks versions, nothing but the members can disagree.
    pub fn finish<'m>(self, members: impl Iterator<Item = &'m [u8]>, is_whole: bool) -> Agreement {
        let has_all = self.log.begins_with_cluster && self.after == RaftIndex::ZERO;
        let (mut first_logged, mut missing) = (REVISION_LIMIT, Vec::new());
        // Each entry creates one revision at most.
        let lowest = Revision::new(self.revision.get().saturating_sub(self.applied.steps_since(self.after)));

        for (key, number) in &self.log.keys {
            let (current, requests) =
                (self.current[*number as usize], self.log.requests(key, self.after, self.applied));
            missing.extend(self.missing_change(key, current, requests).map(|index| (index, key)));
            if let Some(current) = current.filter(|current| (lowest..first_logged).contains(&current.revision))
                && requests.iter().any(|request| self.has_created(key, request, current))
            {
                first_logged = current.revision;
            }
        }

        let contrary = missing.len() + if has_all { self.counts[0] } else { 0 };
        let is_foreign = is_whole && contrary >= FOREIGN_DISAGREEMENTS_MIN && contrary > self.counts[1]
            || first_logged == REVISION_LIMIT && self.has_other_members(members);
        if is_foreign {
            return Agreement { disagreements: vec![Disagreement::Foreign], first_logged: REVISION_LIMIT };
        }

        let first_logged = if has_all { Revision::ZERO } else { first_logged };
        let (count, first) = (missing.len(), missing.into_iter().min());
        let missing = first.map(|(index, key)| Disagreement::Missing { key: key.to_vec(), index, count });
        let unrequested = self.unrequested.filter(|(revision, _)| *revision >= first_logged);
        let unrequested = unrequested.map(|(revision, key)| Disagreement::Unrequested { key, revision });
        Agreement { disagreements: missing.into_iter().chain(unrequested).filter(|_| is_whole).collect(), first_logged }
    }

    /// A restored database has the members of the old cluster until it gets its first request.
    fn has_other_members<'m>(&self, members: impl Iterator<Item = &'m [u8]>) -> bool {
        let stored = BTreeSet::from_iter(members);
        let mut logged = self.log.own.iter().chain(&self.log.members).map(|id| format!("{:x}", id.get()));
        self.log.own.is_some()
            && self.applied > self.log.last_of_bootstrap
            && self.log.last > self.log.start
            && !stored.is_empty()
            && !logged.any(|id| stored.contains(id.as_bytes()))
    }

    /// Whether a version is no older than a request. A kube-apiserver doesn't write the value that an object already has.
    fn has_created(&self, key: &[u8], request: &KeyRequest, current: Current) -> bool {
        matches!(request.effect, Effect::Put(put) if put.fingerprint == current.fingerprint)
            && match request.condition {
                Condition::None => !request.may_fail && !self.may_refuse,
                Condition::Revision(_) => ObjectKey::guess(key).is_some(),
                Condition::Other => false,
            }
    }

    /// The last request that must have changed a key, unless the database shows it or a later request.
    fn missing_change(&self, key: &[u8], current: Option<Current>, requests: &[KeyRequest]) -> Option<RaftIndex> {
        let log = self.log;
        let is_certain = |request: &KeyRequest| match (request.condition, current) {
            _ if request.may_fail || self.may_refuse => false,
            (Condition::None, _) => true,
            // Otherwise the key may have existed, until its lease ended.
            (Condition::Revision(0), None) => log.last_revocation < request.index,
            (Condition::Revision(expected), Some(current)) => expected == current.revision.get(),
            _ => false,
        };
        let explains = |request: &KeyRequest| match (request.effect, current) {
            (Effect::Put(put), Some(current)) => put.fingerprint == current.fingerprint,
            (Effect::Put(put), None) => log.grants(put.lease, request.index..).any(|is_grant| !is_grant),
            (Effect::PartialPut, _) => true,
            (Effect::Delete, _) => current.is_none(),
        };

        let since = &requests[requests.iter().rposition(is_certain)?..];
        let is_deleted = current.is_none() && log.last_range_deletion(key) >= Some(since[0].index);
        (!is_deleted && !since.iter().any(explains)).then_some(since[0].index)
    }
}

impl EtcdSource {
    /// Compares the database with the log.
    ///
    /// # Errors
    /// [`HistoryError::State`].
    pub fn disagreements(&self, progress: Progress<'_>) -> Result<Vec<Disagreement>, HistoryError> {
        self.compare(progress).map_err(|error| self.failed(error))
    }

    fn compare(&self, progress: Progress<'_>) -> Result<Vec<Disagreement>, ReadError> {
        let Some(database) = self.database.as_ref().filter(|_| !self.files.log.is_empty()) else {
            return Ok(Vec::new());
        };
        let (head, log) = (&database.head, LogOutline::read(&self.files, &self.damage, progress)?);

        let mut comparison = Comparison::new(&log, head.applied, head.has_auth || !head.alarms.is_empty());
        let (mut versions, mut count) = (StoredVersions::new(database), 0);
        while let Some(version) = versions.next_until(REVISION_LIMIT)? {
            count += 1;
            progress("comparing the database with the log", count, self.versions);
            comparison.add(version.at, &version.record());
        }
        Ok(comparison.finish(head.members.iter().map(|(id, _)| &id[..]), !database.is_damaged()).disagreements)
    }
}
