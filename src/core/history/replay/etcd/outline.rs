//! What etcd's log asks for, by key. Values stay in the files.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeBounds;

use foldhash::quality::FixedState;
use hashbrown::HashMap;
use ringd_storage::etcd::inspect::{EtcdFiles, LogEntries, LogEntry, ReadError};
use ringd_storage::etcd::rescue::Progress;
use ringd_storage::ids::{LeaseId, MemberId, RaftIndex, Revision};
use ringd_storage::io::damage::DamageList;
use ringd_storage::log::record::EntryKind;
use ringd_storage::payload::detached::ValueLocation;
use ringd_storage::payload::v3::Write;

use super::range_map::RangeMap;
use super::request_of;
use crate::etcd::change::EtcdChange;
use crate::etcd::request::{AuthRequest, Request};
use crate::history::replay::inference::{expected_revisions, hash};
use crate::history::replay::writes::{KeyWrite, Writes};

/// Lets [`LogEntries`] return the entries that aren't known to be committed, too.
pub(super) const ALL_ENTRIES: RaftIndex = RaftIndex::new(u64::MAX);

/// A transaction that expects a higher revision hasn't read it from a key.
const ESTIMATE_MAX: u64 = 1 << 40;

/// The hash of a put, and of the version that it creates.
pub(super) fn fingerprint(key: &[u8], value: &[u8], lease: LeaseId) -> u64 {
    hash((key, value, lease))
}

#[derive(Clone, Copy)]
pub(super) struct LoggedPut {
    pub fingerprint: u64,
    pub lease: LeaseId,
    pub value: ValueLocation,
}

#[derive(Clone, Copy)]
pub(super) enum Effect {
    Put(LoggedPut),
    /// A put that keeps the value or the lease.
    PartialPut,
    Delete,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Condition {
    None,
    /// The key must have this revision. 0 stands for a missing key.
    Revision(u64),
    Other,
}

pub(super) struct KeyRequest {
    /// The number of the key.
    key: u32,
    /// The number of earlier requests.
    order: u32,
    pub index: RaftIndex,
    pub effect: Effect,
    pub condition: Condition,
    /// Whether a missing lease, key or revision can have failed the request.
    pub may_fail: bool,
}

#[derive(Default)]
pub(super) struct LogOutline {
    /// The log has entries after `start`, up to `last`.
    pub start: RaftIndex,
    pub last: RaftIndex,
    pub committed: RaftIndex,
    /// The first and the last entry of each missing part.
    pub gaps: Vec<(RaftIndex, RaftIndex)>,
    pub begins_with_cluster: bool,
    pub ends_with_damage: bool,
    /// The offset of an incomplete last record.
    pub torn_end: Option<u64>,
    /// Whether the file ends within that record. A crash rather leaves zeros, because etcd allocates its files in advance.
    pub is_cut: bool,
    /// The last entry before the first request.
    pub last_of_bootstrap: RaftIndex,
    pub own: Option<MemberId>,
    /// The members that the entries add or remove.
    pub members: BTreeSet<MemberId>,
    pub has_v2_keys: bool,
    /// Whether alarms or permissions can have failed any request.
    pub may_refuse: bool,
    pub keys: HashMap<Box<[u8]>, u32, FixedState>,
    /// Sorted by key and index.
    requests: Vec<KeyRequest>,
    /// The fingerprints of all puts with their entries, sorted.
    puts: Vec<(u64, RaftIndex)>,
    /// The keys with an [`Effect::PartialPut`].
    partly_put: BTreeSet<u32>,
    /// The last deletion of each range without a condition, and with one.
    pub deleted: [RangeMap<RaftIndex>; 2],
    /// True for a grant, and false for the end of a lease.
    leases: BTreeMap<(LeaseId, RaftIndex), bool>,
    pub last_revocation: RaftIndex,
}

impl LogOutline {
    pub fn read(files: &EtcdFiles, damage: &DamageList, progress: Progress<'_>) -> Result<Self, ReadError> {
        let (mut log, mut entries) = (Self::default(), LogEntries::new(files, damage));
        while let Some(next) = entries.take(ALL_ENTRIES)? {
            progress("reading the log", next.place.file as u64, files.log.len() as u64);
            log.add(&next);
        }

        // A stable sort would need more memory.
        log.requests.sort_unstable_by_key(|request| (request.key, request.order));
        log.puts.sort_unstable();

        let is_cut = files.log.last().zip(entries.torn_end()).map_or(Ok(false), |(file, at)| file.is_cut_at(at))?;
        Ok(Self {
            committed: entries.commit(),
            begins_with_cluster: log.start == RaftIndex::ZERO && log.last > log.start && !entries.begins_with_snapshot,
            ends_with_damage: entries.ends_with_damage,
            torn_end: entries.torn_end(),
            is_cut,
            own: entries.member,
            ..log
        })
    }

    fn add(&mut self, logged @ LogEntry { entry, .. }: &LogEntry) {
        let (index, before) = (entry.index, RaftIndex::new(entry.index.get() - 1));
        match std::mem::replace(&mut self.last, index) {
            RaftIndex::ZERO => self.start = before,
            last if last < before => self.gaps.push((last.next(), before)),
            _ => {}
        }

        match request_of(entry.as_ref()) {
            Some(Request::Write(Write::LeaseRevoke { id })) => {
                self.leases.insert((id, index), false);
                self.last_revocation = index;
            }
            Some(Request::Write(write)) => self.add_write(logged, &write),
            Some(Request::LeaseGrant { id, .. }) => _ = self.leases.insert((id, index), true),
            Some(Request::Alarm { .. } | Request::Auth(AuthRequest::Enable | AuthRequest::Disable)) => {
                self.may_refuse = true;
            }
            Some(Request::V2(write)) => self.has_v2_keys |= write.path.starts_with(b"/1/"),
            None if entry.kind != EntryKind::Normal => {
                self.members.extend(EtcdChange::decode(&entry.data).map(|change| change.member.id));
                if self.last_of_bootstrap == before {
                    self.last_of_bootstrap = index;
                }
            }
            _ => {}
        }
    }

    fn add_write(&mut self, LogEntry { entry, place }: &LogEntry, write: &Write<'_>) {
        let (index, writes) = (entry.index, Writes::of(write, &mut |_| None));
        let may_fail = writes.reads_revision
            || writes.puts().any(|put| put.lease != LeaseId::NONE || put.ignore_value || put.ignore_lease);
        let condition = match expected_revisions(write).as_deref() {
            Some(&[revision]) => Condition::Revision(revision),
            _ if writes.is_undecided => Condition::Other,
            _ => Condition::None,
        };

        for write in &writes.list {
            let range = write.range();
            if !range.is_one() {
                self.deleted[usize::from(condition != Condition::None)].insert(range, index);
                continue;
            }

            let count = self.keys.len() as u32;
            let key = *self.keys.entry(range.key.into()).or_insert(count);
            let effect = match write {
                KeyWrite::Delete(_) => Effect::Delete,
                KeyWrite::Put(put) if put.ignore_value || put.ignore_lease => {
                    self.partly_put.insert(key);
                    Effect::PartialPut
                }
                KeyWrite::Put(put) => {
                    let at = put.value.first().and_then(|first| entry.data.element_offset(first)).unwrap_or(0);
                    let value = ValueLocation::new(place.file as u32, place.data_offset + at as u64, put.value);
                    let fingerprint = fingerprint(put.key, put.value, put.lease);
                    self.puts.push((fingerprint, index));
                    Effect::Put(LoggedPut { fingerprint, lease: put.lease, value })
                }
            };
            self.requests.push(KeyRequest {
                key,
                order: self.requests.len() as u32,
                index,
                effect,
                condition,
                may_fail,
            });
        }
    }

    /// Frees the memory of the requests, for a caller that replays all of them.
    pub fn forget_requests(&mut self) {
        (self.keys, self.requests, self.puts) = Default::default();
    }

    /// An estimate of the cluster's last revision. Only a restore lets it exceed the number of entries.
    pub fn estimate_revision(&self) -> Revision {
        let expected = self.requests.iter().filter_map(|request| match request.condition {
            Condition::Revision(revision) => Some(revision).filter(|revision| *revision < ESTIMATE_MAX),
            Condition::None | Condition::Other => None,
        });
        Revision::new(expected.fold(self.last.get().min(ESTIMATE_MAX), u64::max))
    }

    /// The last entry after which the log has all entries up to `index`.
    pub fn whole_after(&self, index: RaftIndex) -> RaftIndex {
        let gap = self.gaps.iter().rfind(|gap| gap.0 <= index);
        if self.last < index { index } else { gap.map_or(self.start, |gap| gap.1).min(index) }
    }

    /// The last entry up to which the log has all entries after `index`.
    pub fn whole_until(&self, index: RaftIndex) -> RaftIndex {
        let gap = self.gaps.iter().find(|gap| gap.1 > index);
        if self.start > index { index } else { gap.map_or(self.last, |gap| RaftIndex::new(gap.0.get() - 1)).max(index) }
    }

    /// The requests for a key after the entry `after`, up to the entry `last`.
    pub fn requests(&self, key: &[u8], after: RaftIndex, last: RaftIndex) -> &[KeyRequest] {
        let Some(&key) = self.keys.get(key) else { return &[] };
        let end_of = |index| self.requests.partition_point(|request| (request.key, request.index) <= (key, index));
        &self.requests[end_of(after)..end_of(last.max(after))]
    }

    /// Whether an entry up to `last` can have created a version.
    pub fn has_put(&self, key: &[u8], fingerprint: u64, last: RaftIndex) -> bool {
        let first = self.puts.get(self.puts.partition_point(|put| put.0 < fingerprint));
        first.is_some_and(|put| put.0 == fingerprint && put.1 <= last)
            || self.keys.get(key).is_some_and(|key| self.partly_put.contains(key))
    }

    /// The last deletion of a range with this key, whatever its condition.
    pub fn last_range_deletion(&self, key: &[u8]) -> Option<RaftIndex> {
        self.deleted.iter().filter_map(|ranges| ranges.get(key)).max()
    }

    /// For each entry in the range that grants or revokes a lease, whether it grants the lease.
    pub fn grants(&self, id: LeaseId, range: impl RangeBounds<RaftIndex>) -> impl DoubleEndedIterator<Item = bool> {
        let all = self.leases.range((id, RaftIndex::ZERO)..=(id, ALL_ENTRIES));
        all.filter(move |((_, index), _)| id != LeaseId::NONE && range.contains(index)).map(|(_, is_grant)| *is_grant)
    }
}
