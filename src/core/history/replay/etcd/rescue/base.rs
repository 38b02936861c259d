//! Chooses the transaction with which a rescue begins, and fills its holes.

use std::io;

use ringd_storage::etcd::inspect::REVISION_LIMIT;
use ringd_storage::etcd::rescue::{Hole, Piece, Progress, Tables, Transaction, Version};
use ringd_storage::etcd::schema::{VersionKey, bucket};
use ringd_storage::ids::{RaftIndex, Revision};
use ringd_storage::io::damage::Damage;

use super::Losses;
use crate::history::replay::etcd::Disagreement;
use crate::history::replay::etcd::agreement::{Agreement, Comparison};
use crate::history::replay::etcd::outline::LogOutline;
use crate::history::replay::etcd::source::FIRST_REVISION;

/// Further damaged places of a database aren't described.
const PLACES_MAX: usize = 20;

type Store<'s> = &'s mut dyn FnMut(Version<'_>) -> io::Result<()>;

/// What is wrong with a transaction.
pub(super) struct Survey {
    damage: Vec<Damage>,
    is_whole: bool,
    pub disagreements: Vec<Disagreement>,
}

impl Survey {
    /// Ends with the first flawless transaction.
    pub fn of_each(transactions: &[Transaction], log: &LogOutline, progress: Progress<'_>) -> io::Result<Vec<Self>> {
        let mut surveys = Vec::new();
        for transaction in transactions {
            let (mut damage, mut ignore) = (transaction.damage.clone(), |_: Version<'_>| Ok(()));
            let mut reader = Reader::new(transaction, log, &mut ignore);
            transaction.read_versions(progress, &mut |piece| match piece {
                Piece::Version(version) => reader.take(version),
                Piece::Hole(hole) => {
                    damage.extend(hole.damage.into_iter().take(PLACES_MAX.saturating_sub(damage.len())));
                    widen(&mut reader.losses.hidden, Revision::ZERO, REVISION_LIMIT);
                    Ok(())
                }
            })?;

            let (losses, Agreement { disagreements, .. }) = reader.finish();
            // Only the log can show that a lagging transaction is right.
            let is_doubtful = transaction.lags && log.last < transaction.tables.applied();
            surveys.push(Self {
                is_whole: damage.is_empty() && losses.hidden.is_none() && !is_doubtful,
                damage,
                disagreements,
            });
            if surveys.last().is_some_and(Self::is_flawless) {
                break;
            }
        }
        Ok(surveys)
    }

    /// One half-written transaction can look foreign, too.
    pub fn has_foreign_log(surveys: &[Self]) -> bool {
        let is_foreign = |survey: &Self| survey.disagreements == [Disagreement::Foreign];
        surveys.iter().any(is_foreign) && surveys.iter().all(|survey| is_foreign(survey) || !survey.is_whole)
    }

    const fn is_flawless(&self) -> bool {
        self.is_whole && self.disagreements.is_empty()
    }

    /// What a rescue from the log alone lacks.
    pub fn describe_left_out(&self) -> Option<String> {
        let what = self.disagreements.iter().find(|found| matches!(found, Disagreement::Unrequested { .. }))?;
        Some(format!("{what}. Only a rescue of the file db alone keeps such changes"))
    }

    pub fn describe(&self) -> impl Iterator<Item = String> {
        self.damage.iter().map(Damage::to_string).chain(self.disagreements.iter().map(Disagreement::to_string))
    }
}

pub(super) struct Base<'t> {
    /// `None` for the empty state before the first entry.
    transaction: Option<&'t Transaction>,
    /// Whether no database has a later transaction.
    pub is_last: bool,
    /// The last entry in any transaction.
    pub newest: RaftIndex,
    /// Whether that is known to be the last transaction which etcd has written.
    pub knows_last_transaction: bool,
    pub disagrees: bool,
}

impl<'t> Base<'t> {
    pub fn choose(transactions: &'t [Transaction], surveys: &[Survey], log: &LogOutline) -> Self {
        let newest = transactions.first();
        let applied = newest.map_or(RaftIndex::ZERO, |newest| newest.tables.applied());
        let knows_last_transaction = newest.is_some_and(|newest| newest.is_last && !newest.is_snapshot);
        let empty =
            Self { transaction: None, is_last: true, newest: applied, knows_last_transaction, disagrees: false };

        let replaces = |newest: &Transaction| newest.has_root || log.whole_until(RaftIndex::ZERO) == log.last;
        if newest.is_none_or(|newest| log.begins_with_cluster && replaces(newest))
            && log.whole_until(RaftIndex::ZERO) >= applied
        {
            return empty;
        }

        let whole = || surveys.iter().position(|survey| survey.is_whole);
        let chosen = surveys.iter().position(Survey::is_flawless).or_else(whole).unwrap_or(0);
        let (transaction, disagrees) = (&transactions[chosen], !surveys[chosen].disagreements.is_empty());
        Self { transaction: Some(transaction), is_last: chosen == 0 && transaction.is_last, disagrees, ..empty }
    }

    pub fn tables(&self) -> Option<&'t Tables> {
        self.transaction.filter(|transaction| transaction.has_root).map(|transaction| &transaction.tables)
    }

    pub const fn is_empty(&self) -> bool {
        self.transaction.is_none()
    }

    pub fn has_root(&self) -> bool {
        self.tables().is_some()
    }

    pub fn applied(&self) -> RaftIndex {
        self.tables().map_or(RaftIndex::ZERO, Tables::applied)
    }

    /// The damage of the leases, users and roles.
    pub fn damage(&self) -> &[Damage] {
        self.transaction.filter(|_| self.has_root()).map_or(&[], |transaction| &transaction.damage)
    }

    /// Whether entries have the same effect on this base as they had in etcd, provided that it has all versions.
    pub fn is_sound(&self, log: &LogOutline) -> bool {
        (!self.is_empty() || log.begins_with_cluster) && !self.disagrees && self.damage().is_empty()
    }

    pub fn is_snapshot(&self) -> bool {
        self.transaction.is_some_and(|transaction| transaction.is_snapshot)
    }

    pub fn has_wrong_hash(&self) -> bool {
        self.transaction.is_some_and(Transaction::has_wrong_hash)
    }

    pub fn describe(&self) -> String {
        let Some(Transaction { path, has_root, .. }) = self.transaction else {
            return "the keys come from the log alone".to_owned();
        };
        let (path, applied) = (path.display(), self.applied());
        match (has_root, self.is_last) {
            (false, _) => format!("{path} has no readable root, so its leaves are scanned"),
            (true, false) => format!("{path} has an intact root of the state up to raft:{applied}"),
            (true, true) => format!("{path} has the state up to raft:{applied}"),
        }
    }

    /// Passes all versions to `store`. Returns what is missing, and [`Agreement::first_logged`].
    pub fn read(&self, log: &LogOutline, progress: Progress<'_>, store: Store<'_>) -> io::Result<(Losses, Revision)> {
        let Some(transaction) = self.transaction else { return Ok((Losses::default(), REVISION_LIMIT)) };

        let mut reader = Reader::new(transaction, log, store);
        transaction.read_versions(progress, &mut |piece| match piece {
            Piece::Version(version) => reader.take(version),
            Piece::Hole(hole) => reader.fill(hole, progress),
        })?;

        let (losses, agreement) = reader.finish();
        Ok((losses, agreement.first_logged))
    }

    /// Passes the versions of later transactions to `store`, as far as they follow `last`. Returns whether there are any.
    pub fn read_tail(&self, last: Option<VersionKey>, progress: Progress<'_>, store: Store<'_>) -> io::Result<bool> {
        let (Some(transaction), Some(tables), false) = (self.transaction, self.tables(), self.is_last) else {
            return Ok(false);
        };

        let revision = last.map_or(Revision::ZERO, |last| last.revision).max(tables.compacted());
        let (after, mut is_found) = (VersionKey { revision, sub: u64::MAX, is_deletion: true }, false);
        transaction.leaves(progress)?.between((Some(after), None), revision, &mut |version| {
            is_found = true;
            store(version)
        })?;
        Ok(is_found)
    }
}

/// Reads the versions of a transaction, and notes the missing ones.
struct Reader<'a> {
    transaction: &'a Transaction,
    compacted: Revision,
    store: Store<'a>,
    comparison: Comparison<'a>,
    last: Option<VersionKey>,
    losses: Losses,
}

impl<'a> Reader<'a> {
    fn new(transaction: &'a Transaction, log: &'a LogOutline, store: Store<'a>) -> Self {
        let tables = &transaction.tables;
        let comparison = Comparison::new(log, tables.applied(), tables.has_auth() || tables.alarms().next().is_some());
        let compacted = if transaction.has_root { tables.compacted() } else { REVISION_LIMIT };
        Self { transaction, compacted, store, comparison, last: None, losses: Losses::default() }
    }

    fn take(&mut self, version: Version<'_>) -> io::Result<()> {
        let (at, last) = (version.at, self.last.map_or((FIRST_REVISION, 0), |last| (last.revision, last.sub)));
        if (at.revision, at.sub) <= last {
            return Ok(());
        }

        // Each revision after the last compaction has all its versions. An empty version only raises the revision.
        let next = last.0.max(self.compacted).next();
        let follows = [(last.0, last.1 + 1), (next, 0)].contains(&(at.revision, at.sub));
        if at.revision > self.compacted && !follows && !version.record.key.is_empty() {
            let last_hidden = Revision::new(at.revision.get() - u64::from(at.sub == 0));
            widen(&mut self.losses.hidden, next.min(last_hidden), last_hidden);
        }

        self.last = Some(at);
        self.comparison.add(at, &version.record);
        (self.store)(version)
    }

    fn fill(&mut self, Hole { bounds, mut firsts, .. }: Hole, progress: Progress<'_>) -> io::Result<()> {
        let (transaction, compacted) = (self.transaction, self.compacted);
        firsts.reverse();
        transaction.leaves(progress)?.between(bounds, compacted, &mut |version| {
            firsts.pop_if(|first| *first == Some(version.at));
            self.take(version)
        })?;

        let first = bounds.0.map_or(FIRST_REVISION, |after| after.revision);
        let last = bounds.1.map_or(REVISION_LIMIT, |before| before.revision);
        if first <= compacted {
            widen(&mut self.losses.kept, first, last.min(compacted));
        }

        // After a finished compaction, each key has one version at most, which hides no other one.
        let swept = transaction.tables.swept();
        if !firsts.is_empty() && last > swept {
            widen(&mut self.losses.hidden, first.max(swept.next()), last);
        } else if first <= compacted && last > swept && compacted > swept {
            widen(&mut self.losses.hidden, first.max(swept.next()), last.min(compacted));
        }

        // No later version shows whether the end of the tree is complete.
        if bounds.1.is_none() {
            let found = self.last.map_or(FIRST_REVISION, |last| last.revision);
            widen(&mut self.losses.hidden, found.max(swept.next()), REVISION_LIMIT);
        }
        Ok(())
    }

    fn finish(self) -> (Losses, Agreement) {
        let is_whole = self.losses.hidden.is_none() && self.losses.kept.is_none();
        (self.losses, self.comparison.finish(self.transaction.tables.keys(bucket::MEMBERS), is_whole))
    }
}

fn widen(span: &mut Option<(Revision, Revision)>, first: Revision, last: Revision) {
    *span = Some(span.map_or((first, last), |old| (old.0.min(first), old.1.max(last))));
}
