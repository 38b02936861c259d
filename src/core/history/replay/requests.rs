//! Follows entries whose earlier state is unknown: those behind damage, and those that etcd's database has compacted.
//!
//! Each key gets the value of its last request, except for requests that must have failed. `inference` finds those.
//!
//! The revisions of these changes are unknown. In the key space, they have [`REVISION_LIMIT`] plus their raft index instead.

use ringd_storage::etcd::inspect::REVISION_LIMIT;
use ringd_storage::ids::{EtcdIndex, LeaseId, RaftIndex, Revision};
use ringd_storage::payload::command::Command;
use ringd_storage::payload::detached::ValueLocation;
use ringd_storage::payload::v3::{Put, Write};
use ringd_storage::payload::{self, AlarmKind, WriteMethod};

use super::inference::{Existence, Inference, expected_revisions};
use super::writes::{COMPARE_FAILED, KeyWrite, Writes, command_of, key_request};
use super::{Basis, EntryChanges, Replay, asked_at};
use crate::history::change::ApiVersion;
use crate::history::entries::KeyEntry;
use crate::raft::entries::Entry;
use crate::v3::{Event, KeyValue, Parts};

/// The file of a value that no file has.
pub(super) const NO_FILE: u32 = u32::MAX;

/// What the files say about a version. The number is the field `version` of a version from a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Certainty {
    /// The key had this version.
    Stored = 0,
    /// A request has asked for this value, and nothing shows that it has failed.
    Requested = 1,
    /// The request had a condition whose result is unknown.
    Undecided = 2,
    /// The value is unknown.
    Unknown = 3,
}

impl Certainty {
    #[must_use]
    pub fn of(kv: &KeyValue) -> Self {
        match kv.parts() {
            Parts { mod_revision, .. } if mod_revision < REVISION_LIMIT => Self::Stored,
            Parts { version: 2, .. } => Self::Undecided,
            Parts { version: 3, .. } => Self::Unknown,
            _ => Self::Requested,
        }
    }
}

pub(super) fn unknown_version(key: &[u8]) -> KeyValue {
    let parts = Parts {
        key,
        create_revision: REVISION_LIMIT,
        mod_revision: REVISION_LIMIT,
        version: Certainty::Unknown as u64,
        ..Parts::default()
    };
    KeyValue::of_parts(&parts, Some(ValueLocation::new(NO_FILE, 0, b"?")))
}

const fn revision_of(index: RaftIndex) -> Revision {
    Revision::new(REVISION_LIMIT.get().saturating_add(index.get()))
}

impl Replay {
    /// Notes that missing entries, up to the applied one, may have changed any v3 key.
    pub(super) fn lose_v3_state(&mut self) -> &mut Inference {
        self.machine.mvcc.move_to(revision_of(self.machine.applied));
        self.seen.1 = self.machine.mvcc.revision();
        self.inference.insert(Inference::default())
    }

    /// The same for the v2 keys and the members.
    pub(super) fn lose_v2_state(&mut self) {
        self.replayed_index.get_or_insert(self.machine.store.index());
    }

    #[doc(hidden)]
    #[must_use]
    pub fn certainty(&self, entry: &KeyEntry<'_>) -> Certainty {
        match entry {
            KeyEntry::V3(kv) => Certainty::of(kv),
            KeyEntry::V2(node, ..) if self.replayed_index.is_some_and(|last| node.modified() > last) => {
                Certainty::Undecided
            }
            KeyEntry::V2(..) => Certainty::Stored,
        }
    }

    /// Whether the files tell if a key exists.
    #[doc(hidden)]
    #[must_use]
    pub fn knows_existence(&self, api: ApiVersion, key: &[u8]) -> bool {
        match api {
            ApiVersion::V2 => self.replayed_index.is_none(),
            ApiVersion::V3 => {
                self.inference.as_ref().is_none_or(|inference| inference.facts(key).existence > Existence::Unknown)
            }
        }
    }

    /// Continues with an entry for a key space whose state is lost.
    pub(super) fn take_request(&mut self, entry: &Entry) -> (EntryChanges, Basis) {
        self.machine.applied = RaftIndex::new(entry.index);
        match &command_of(entry) {
            Some(command) if let Some((write, user)) = key_request(command) => {
                return self.take_v3_request(write, user);
            }
            // The key of a `POST` is its index.
            Some(Command::Keys(write)) if write.method != WriteMethod::Post => {
                let write = payload::KeyWrite { prev_index: EtcdIndex::ZERO, prev_value: None, ..write.clone() };
                self.machine.store.apply_with(&write, None, asked_at(entry).unwrap_or_default(), &mut Vec::new()).ok();
                self.take_events(&mut EntryChanges::default());
                self.machine.store.clear_some();
            }
            Some(Command::Alarm { alarm, is_on }) => _ = self.machine.alarms.set(*alarm, *is_on),
            Some(
                Command::V3(Write::LeaseGrant { id, .. }) | Command::V3By { write: Write::LeaseGrant { id, .. }, .. },
            ) => {
                self.inference().ended_leases.remove(id);
            }
            _ => {}
        }
        undecided(entry)
    }

    fn inference(&mut self) -> &mut Inference {
        self.inference.as_mut().expect("the state of the v3 keys is lost")
    }

    fn take_v3_request(&mut self, write: &Write<'_>, user: &str) -> (EntryChanges, Basis) {
        let expected = expected_revisions(write);
        let writes = Writes::of(write, &mut |compare| self.infer(compare, expected.is_some()));
        if let Some(why) = self.refusal(&writes) {
            return (EntryChanges::default(), Basis::Refusal(why));
        }

        // A renewal, or a new leader, can cancel an expiry.
        let may_be_refused = matches!(write, Write::LeaseExpire { .. })
            || self.may_be_denied(write, user)
            || writes.reads_revision
            || self.machine.alarms.is_on(AlarmKind::Corrupt);
        let is_decided = !writes.is_undecided && !may_be_refused;
        // An undecided transaction says something about a key only if nothing else can have made it fail.
        let mut expected = expected.filter(|all| is_decided || all.len() == 1 && !may_be_refused).into_iter().flatten();

        let certainty = if is_decided { Certainty::Requested } else { Certainty::Undecided };
        self.machine.mvcc.move_to(revision_of(self.machine.applied));
        self.seen.1 = self.machine.mvcc.revision();

        let mut changes = Vec::new();
        for write in &writes.list {
            let (range, mut found) = (write.range(), Vec::new());
            if range.is_one() {
                let put = if let KeyWrite::Put(put) = write { Some(put) } else { None };
                changes.extend(self.change(range.key, put, certainty, expected.next()));
                continue;
            }
            self.machine.mvcc.visit_at(&range, self.seen.1, |kv| {
                found.push(kv.clone());
                true
            });
            changes.extend(found.iter().filter_map(|kv| self.change(kv.key(), None, certainty, None)));
        }

        let ended = match write {
            Write::LeaseRevoke { id } => std::slice::from_ref(id),
            Write::LeaseExpire { ids, .. } => ids,
            _ => &[],
        };
        for lease in ended {
            let keys = Vec::from_iter(self.machine.mvcc.lease_keys(*lease, b"").map(<[u8]>::to_vec));
            changes.extend(keys.iter().filter_map(|key| self.change(key, None, certainty, None)));
            self.inference().ended_leases.extend((is_decided && *lease != LeaseId::NONE).then_some(lease));
        }

        // These requests fail if a lease or a key is missing, so they must not decide later ones.
        if !ended.is_empty()
            || writes.puts().any(|put| put.lease != LeaseId::NONE || put.ignore_value || put.ignore_lease)
        {
            for change in &changes {
                let facts = self.inference().facts_mut(change.kv.key());
                facts.existence = facts.existence.min(Existence::Assumed);
            }
        }

        (EntryChanges { changes, ..EntryChanges::default() }, Basis::Request { is_decided })
    }

    fn refusal(&mut self, writes: &Writes<'_>) -> Option<&'static str> {
        if writes.has_failed && writes.list.is_empty() {
            return Some(COMPARE_FAILED);
        }
        if self.machine.alarms.is_on(AlarmKind::NoSpace)
            && self.machine.origin.is_some_and(|origin| !origin.is_taken_over)
        {
            return writes.puts().next().map(|_| "no space");
        }

        let ended = &self.inference().ended_leases;
        (!writes.is_undecided && writes.puts().any(|put| ended.contains(&put.lease))).then_some("lease not found")
    }

    /// Sets a key, or deletes it without `put`. `None` if the key is known to be missing, and stays so.
    fn change(
        &mut self,
        key: &[u8],
        put: Option<&Put<'_>>,
        certainty: Certainty,
        expected: Option<u64>,
    ) -> Option<Event> {
        let current = self.machine.mvcc.newest(key).cloned();
        let is_missing = match expected {
            Some(revision) => revision == 0,
            None => self.knows_existence(ApiVersion::V3, key),
        };
        let prev = current.or_else(|| (!is_missing).then(|| unknown_version(key)));
        if prev.is_none() && put.is_none_or(|put| put.ignore_value || put.ignore_lease) {
            return None;
        }

        let event = requested_change(self.machine.applied, key, put, prev, certainty);
        self.machine.mvcc.record_lease(event.kv.parts().lease);
        self.machine.mvcc.record(key, put.map(|_| event.kv.clone()));
        self.inference().note_write(key, put.is_some(), certainty == Certainty::Requested, expected);
        Some(event)
    }
}

/// All that an entry asks for, without a state.
pub(super) fn undecided(entry: &Entry) -> (EntryChanges, Basis) {
    let writes = command_of(entry).as_ref().and_then(key_request).map(|(write, _)| Writes::of(write, &mut |_| None));
    let changes = writes.iter().flat_map(|writes| &writes.list).filter(|write| write.range().is_one()).map(|write| {
        let (key, put) = (write.range().key, if let KeyWrite::Put(put) = write { Some(put) } else { None });
        requested_change(RaftIndex::new(entry.index), key, put, Some(unknown_version(key)), Certainty::Undecided)
    });
    (EntryChanges { changes: changes.collect(), ..EntryChanges::default() }, Basis::Request { is_decided: false })
}

fn requested_change(
    index: RaftIndex,
    key: &[u8],
    put: Option<&Put<'_>>,
    prev: Option<KeyValue>,
    certainty: Certainty,
) -> Event {
    let deletion = Parts { key, mod_revision: revision_of(index), ..Parts::default() };
    let Some(put) = put else { return Event { deleted: true, kv: KeyValue::of_parts(&deletion, None), prev } };

    let (old, kept) = (prev.as_ref().map(KeyValue::parts), prev.as_ref().filter(|_| put.ignore_value));
    let parts = Parts {
        create_revision: old.map_or(deletion.mod_revision, |old| old.create_revision),
        version: kept.map_or(certainty, Certainty::of).max(certainty) as u64,
        value: kept.map_or(put.value, |kept| kept.parts().value),
        lease: old.filter(|_| put.ignore_lease).map_or(put.lease, |old| old.lease),
        ..deletion
    };
    Event { deleted: false, kv: KeyValue::of_parts(&parts, kept.and_then(KeyValue::location)), prev }
}
