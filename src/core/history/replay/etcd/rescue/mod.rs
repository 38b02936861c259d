//! Writes a snapshot from the best that etcd's database and its log have together.
//!
//! 1. The *base* is the newest transaction of the database that is whole and agrees with the log. A log that begins with the
//!    cluster needs none. Scanned leaves fill the holes of a damaged base (`base`).
//! 2. The entries after a whole base are replayed, as etcd would do it (`replay`).
//! 3. If anything is missing then, each key gets the state that its requests suggest, and is listed (`decision`). The snapshot
//!    has no earlier revisions in that case, because they would be incomplete.

mod base;
mod decision;
mod replay;

use std::io::{self, Write};
use std::rc::Rc;

use ringd_storage::etcd::inspect::{EtcdFiles, REVISION_LIMIT, ReadError};
use ringd_storage::etcd::rescue::{Progress, Spool, Transaction};
use ringd_storage::etcd::schema::bucket;
use ringd_storage::ids::Revision;
use ringd_storage::io::damage::DamageList;

use self::base::{Base, Survey};
use self::decision::Decision;
use self::replay::LateReplay;
use super::Disagreement;
use super::outline::LogOutline;
use super::source::FIRST_REVISION;
use crate::etcd::import::V2Keys;
use crate::history::replay::OPTIONS;
use crate::history::replay::rescue::{Rescue, Rescued, V2_LOSS};

/// What is missing after the replay.
#[derive(Default)]
struct Losses {
    /// The first and the last revision that may have changes which the base lacks.
    hidden: Option<(Revision, Revision)>,
    /// The same for the versions that a compaction has kept.
    kept: Option<(Revision, Revision)>,
    /// Whether any key may have a change that neither the base nor the log has.
    is_end_unknown: bool,
}

fn read_error(error: ReadError) -> io::Error {
    io::Error::other(error)
}

impl Rescue<'_> {
    /// Writes the database of a snapshot from the files of a stopped etcd.
    ///
    /// # Errors
    /// A file can't be read or written. Damage is no error.
    pub fn of_etcd(&mut self, files: &EtcdFiles, spool: Spool, out: &mut dyn Write) -> io::Result<Rescued> {
        let (progress, damage, spool) = (self.progress, DamageList::default(), Rc::new(spool));
        let transactions = list_transactions(files, progress)?;
        let mut log = LogOutline::read(files, &damage, progress).map_err(read_error)?;
        let mut notes = Vec::from_iter(damage.take().iter().map(ToString::to_string));
        let mut result = Rescued::default();

        let mut surveys = Survey::of_each(&transactions, &log, progress)?;
        if Survey::has_foreign_log(&surveys) {
            result.losses.push(format!("{}, so the log is left out", Disagreement::Foreign));
            log = LogOutline::default();
            surveys = Survey::of_each(&transactions, &log, progress)?;
        }
        notes.extend(surveys.iter().take(1).flat_map(Survey::describe));
        notes.extend(log.torn_end.map(|at| format!("the last record of the log, at byte {at}, is incomplete")));

        let base = Base::choose(&transactions, &surveys, &log);
        result.losses.extend(surveys.first().filter(|_| base.is_empty()).and_then(Survey::describe_left_out));
        if base.is_empty() && log.begins_with_cluster && log.gaps.is_empty() {
            log.forget_requests();
        }

        let mut replay = LateReplay::new(files, &log, &base, &spool, &mut result.losses)?;
        let (mut losses, first_logged) = base.read(&log, progress, &mut |version| replay.store(&version))?;
        notes.push(base.describe());

        let is_whole = losses.hidden.is_none() && losses.kept.is_none() && base.is_sound(&log);
        let replayed = if is_whole { log.whole_until(base.applied()) } else { base.applied() };
        let uncommitted = replay.run(replayed, progress, &mut result.losses)?;
        if replayed > base.applied() {
            notes.push(format!("the log adds raft:{} to raft:{replayed}", base.applied().next()));
        }

        let has_tail = base.read_tail(replay.last, progress, &mut |version| replay.store(&version))?;
        losses.is_end_unknown = describe_end(&base, &log, has_tail, &mut result.losses);
        losses.describe(first_logged, &mut result.losses);
        if log.has_v2_keys || has_v2_snapshot(files) {
            result.losses.push(format!("{V2_LOSS}: `ringwal ls DIR --api 2 --recursive` shows them"));
        }

        let (last, mut tables) = (replay.last, replay.into_tables());
        let is_exact = is_whole && !losses.is_end_unknown && replayed >= log.last;
        let revision = last.map_or(FIRST_REVISION, |last| last.revision).max(tables.compacted());

        // The restore must lead above all revisions that clients have seen.
        let revision = if is_exact || base.has_root() { revision } else { revision.max(log.estimate_revision()) };
        let decision =
            Decision { files, log: &log, base: &base, losses, first_logged, replayed, uncommitted, is_exact };
        let mut is_kept = decision.run(self, &spool, &mut tables, revision, &mut result)?;

        result.revision = Revision::new(result.revision.get() + self.bump_revision);
        if !is_exact || self.bump_revision > 0 {
            tables.set_compacted(result.revision);
        } else {
            is_kept = history(&spool, tables.compacted(), progress)?;
        }
        spool.write(&tables, &is_kept, progress, out)?;

        let count = |bucket| tables.keys(bucket).count() as u64;
        let (leases, users, compacted) = (count(bucket::LEASE), count(bucket::AUTH_USERS), tables.compacted());
        Ok(Rescued { leases, users, compacted, notes, ..result })
    }
}

/// The transactions of all databases, the newest one first.
fn list_transactions(files: &EtcdFiles, progress: Progress<'_>) -> io::Result<Vec<Transaction>> {
    let mut lists = Vec::new();
    for path in files.databases() {
        let named = |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", path.display()));
        lists.push(Transaction::list(path, progress).map_err(named)?);
    }
    lists.sort_by_key(|list| std::cmp::Reverse(list[0].tables.applied()));
    Ok(lists.into_iter().flatten().collect())
}

/// For each version, whether it remains after a compaction.
fn history(spool: &Spool, compacted: Revision, progress: Progress<'_>) -> io::Result<Vec<bool>> {
    let mut is_kept = spool.newest_until(compacted, progress)?;
    spool.for_each(("compacting", progress), |number, version| {
        is_kept[number] = version.at.revision > compacted || is_kept[number] && !version.at.is_deletion;
        Ok(())
    })?;
    Ok(is_kept)
}

fn has_v2_snapshot(files: &EtcdFiles) -> bool {
    let read = |(_, path): &(_, std::path::PathBuf)| EtcdFiles::read_snapshot(path, &DamageList::default()).ok()?;
    let keys =
        files.snapshots.iter().rev().find_map(read).map(|found| V2Keys::with_options(Some(&found.store), &OPTIONS));
    matches!(keys, Some(Ok(V2Keys(state))) if state.store.has_keys())
}

/// Describes what may have happened after the base. Returns whether that can have changed any key.
fn describe_end(base: &Base<'_>, log: &LogOutline, has_tail: bool, losses: &mut Vec<String>) -> bool {
    let (applied, before) = (base.applied(), losses.len());
    let end = log.last.max(applied);

    let mut gaps = Vec::from_iter((log.start > applied).then_some((applied.next(), log.start)));
    gaps.extend(log.gaps.iter().filter(|gap| gap.1 > applied).map(|gap| (gap.0.max(applied.next()), gap.1)));
    gaps.extend((log.committed > end).then_some((end.next(), log.committed)));
    losses.extend(gaps.iter().map(|(first, last)| format!("raft:{first} to raft:{last} are in none of the files")));

    if !base.has_root() && !log.begins_with_cluster {
        losses.push(
            "no database tells the state before the log: older keys, leases and users may be missing, and authentication may be OFF".into(),
        );
    }
    // The last transaction of the database limits what a log can have lost at its end.
    let is_log_last = log.last >= applied && log.committed <= end;
    if is_log_last && (log.ends_with_damage || log.is_cut && !base.knows_last_transaction) {
        losses.push(format!("the log is damaged after raft:{end}, where it may have had further entries"));
    }
    if base.has_root() && (has_tail || !base.is_last && log.last < base.newest) {
        losses.push("the last transaction of the database is damaged, and the log doesn't replace it".into());
    }
    if base.has_wrong_hash() {
        losses.push("the hash of the snapshot doesn't match, so any key or value may be wrong".into());
    }

    let is_unknown = losses.len() > before;
    if base.has_root() && log.last < applied && !base.is_snapshot() {
        let what = "no log continues the database, which can lack the writes of about its last 100 ms";
        losses.push(format!("{what}, after raft:{applied}"));
    } else if is_log_last && log.is_cut && !is_unknown {
        losses.push(format!(
            "the log ends within a record: if this copy is incomplete, it lacks the writes after raft:{end}"
        ));
    }
    is_unknown
}

impl Losses {
    fn describe(&self, first_logged: Revision, losses: &mut Vec<String>) {
        let span = |(first, last): (Revision, Revision)| match last {
            REVISION_LIMIT => format!("from rev:{first} on"),
            _ => format!("between rev:{first} and rev:{last}"),
        };
        losses.extend(self.kept.map(|kept| format!("keys whose last change was {} may be missing", span(kept))));
        losses.extend(self.hidden.map(|hidden| {
            let rest = if first_logged <= hidden.0 { "The log has their requests" } else { "Keys may be missing" };
            format!("the database lacks changes {}. {rest}", span(hidden))
        }));
    }
}
