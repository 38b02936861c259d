//! Prepares the state before the early entries, if the log doesn't begin with the cluster.
//!
//! A key is older than the log if a transaction expects, or the database has, a revision that precedes the key's first request. An
//! attempt to create such a key doesn't count as a success.

use std::collections::BTreeMap;

use ringd_storage::etcd::inspect::{LogEntries, ReadError, StoredVersions};
use ringd_values::objects::ObjectKey;

use super::history::EtcdHistory;
use super::request_of;
use crate::etcd::request::Request;
use crate::history::replay::inference::{Existence, Inference, compared_revision};
use crate::history::replay::requests::unknown_version;
use crate::history::replay::writes::{KeyWrite, Writes};

/// What the early entries say about a key before its first request.
#[derive(Default)]
struct FirstRequest {
    index: u64,
    /// The cluster had reached this revision.
    reached: u64,
    /// The revisions that transactions expect, as far as they rise.
    expected: Vec<u64>,
    creates: bool,
    deletes: bool,
}

impl EtcdHistory {
    pub(super) fn load_early_state(&mut self) -> Result<(), ReadError> {
        let source = self.source.clone();
        let mut inference = Inference::default();
        inference.revision_max = source.database.as_ref().map(|_| source.revision);
        let firsts = self.read_first_requests(&inference)?;

        // Without a gap, the keys that no early entry names have stayed as the database has them.
        if let Some(database) =
            source.database.as_ref().filter(|_| source.gaps.iter().all(|gap| gap.0 > source.early_end))
        {
            let mut versions = StoredVersions::new(database);
            while let Some(version) = versions.next_until(source.compacted())? {
                let first = firsts.get(version.record().key);
                if first.is_none_or(|first| version.at.revision.get() <= first.reached) {
                    self.store(&version);
                }
            }
        }

        self.replay.lose_v3_state();
        let mvcc = &mut self.replay.machine.mvcc;
        for (key, first) in firsts {
            let (old, facts) = (first.expected.iter().rfind(|old| **old <= first.reached), inference.facts_mut(&key));
            facts.replaced = old.map_or(0, |old| old - 1);
            facts.existence = match mvcc.newest(&key) {
                Some(_) => Existence::Certain,
                None if old.is_some() || first.creates => Existence::Assumed,
                None => Existence::Unknown,
            };
            if facts.existence != Existence::Certain && (old.is_some() || first.deletes) {
                mvcc.record(&key, Some(unknown_version(&key)));
            }
        }
        self.replay.inference = Some(inference);
        Ok(())
    }

    /// Reads the early entries up to the first gap.
    fn read_first_requests(&self, inference: &Inference) -> Result<BTreeMap<Vec<u8>, FirstRequest>, ReadError> {
        let source = &self.source;
        let is_early = |index| index <= source.early_end && source.gaps.first().is_none_or(|gap| index < gap.0);
        let (mut entries, mut firsts, mut reached) =
            (LogEntries::new(&source.files, &source.damage), BTreeMap::new(), 0);

        // Each entry adds one revision at most. So before an entry, the revision was at least the entry's index plus this lead.
        let lead_of = |revision: u64, before: u64| i128::from(revision) - i128::from(before);
        let mut leads = Vec::new();

        while let Some(next) = entries.take(source.last)?.filter(|next| is_early(next.entry.index)) {
            let (Some(Request::Write(write)), index) = (request_of(next.entry.as_ref()), next.entry.index.get()) else {
                continue;
            };
            let writes = Writes::of(&write, &mut |compare| {
                let key = Some(compare.range.key).filter(|key| ObjectKey::guess(key).is_some())?;
                let revision =
                    compared_revision(compare).filter(|revision| *revision == 0 || inference.is_possible(*revision))?;
                let new = FirstRequest {
                    index,
                    reached: revision.max(reached),
                    creates: revision == 0,
                    ..FirstRequest::default()
                };
                let expected = &mut firsts.entry(key.to_vec()).or_insert(new).expected;

                // A revision counts only when a later one confirms it, so that one wrong number doesn't affect all keys.
                let confirmed = expected.last().copied().unwrap_or(0);
                if revision > confirmed {
                    expected.push(revision);
                    reached = confirmed.max(reached);
                    leads.push((index, lead_of(reached, index)));
                }
                None
            });
            for write in writes.list.iter().filter(|write| write.range().is_one()) {
                let deletes = matches!(write, KeyWrite::Delete(_));
                firsts.entry(write.range().key.to_vec()).or_insert(FirstRequest {
                    index,
                    reached,
                    deletes,
                    ..FirstRequest::default()
                });
            }
        }

        // A lead also holds for all earlier entries.
        leads.extend(
            source
                .database
                .as_ref()
                .map(|_| (u64::MAX, lead_of(source.compacted().get(), source.early_end.next().get()))),
        );
        (1..leads.len()).rev().for_each(|later| leads[later - 1].1 = leads[later - 1].1.max(leads[later].1));
        for first in firsts.values_mut() {
            if let Some((_, lead)) = leads.get(leads.partition_point(|(index, _)| *index < first.index)) {
                first.reached = first.reached.max(u64::try_from(i128::from(first.index) + lead).unwrap_or(0));
            }
        }
        Ok(firsts)
    }
}
