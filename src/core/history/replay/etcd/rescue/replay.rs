//! Applies the entries after the base of a rescue. The state has only the keys that these entries need.

use std::collections::BTreeSet;
use std::io;
use std::rc::Rc;

use ringd_storage::etcd::inspect::{EtcdFiles, LogEntries, LogEntry};
use ringd_storage::etcd::rescue::{Progress, Spool, Tables, Version};
use ringd_storage::etcd::schema::VersionKey;
use ringd_storage::ids::{MemberId, RaftIndex, Revision, Term};
use ringd_storage::io::damage::DamageList;
use ringd_storage::payload::detached::{LOCATION_BYTES, ValueLocation};
use ringd_storage::payload::origin::OriginRecord;
use ringd_storage::payload::v3::Write;

use super::base::Base;
use super::read_error;
use crate::etcd::import::add_attributes;
use crate::etcd::request::Request;
use crate::etcd::wrap::wrap;
use crate::history::replay::etcd::needed::NeededKeys;
use crate::history::replay::etcd::outline::{ALL_ENTRIES, LogOutline};
use crate::history::replay::etcd::request_of;
use crate::history::replay::etcd::source::FIRST_REVISION;
use crate::history::replay::etcd::stored::without_keys;
use crate::history::replay::{OPTIONS, Replay};
use crate::raft::entries::entry_from_record;
use crate::state::install::State;
use crate::v3::{Event, KeyValue};

pub(super) struct LateReplay<'a> {
    files: &'a EtcdFiles,
    log: &'a LogOutline,
    /// The last entry of the base.
    applied: RaftIndex,
    spool: &'a Spool,
    replay: Replay,
    needed: NeededKeys,
    /// The last version in the spool.
    pub last: Option<VersionKey>,
}

impl<'a> LateReplay<'a> {
    /// Begins with the leases and users of the base, and describes the lost ones.
    pub fn new(
        files: &'a EtcdFiles,
        log: &'a LogOutline,
        base: &Base<'_>,
        spool: &'a Rc<Spool>,
        losses: &mut Vec<String>,
    ) -> io::Result<Self> {
        let mut tables = base.tables().cloned().unwrap_or_default();
        losses.extend(base.damage().iter().map(|place| format!("leases, users or roles may be missing: {place}")));
        if tables.unlock_without_root() {
            losses.push("authentication is OFF in the snapshot, because the user root is lost".to_owned());
        }

        let origin = OriginRecord { version: tables.version(), ..OriginRecord::default() };
        let mut state = State { origin: Some(origin), ..State::empty(&OPTIONS) };
        match without_keys(tables.compacted(), &tables.snapshot_items()?) {
            Ok(mvcc) => state.mvcc = mvcc,
            Err(why) => losses.push(format!("all leases, users and roles are lost, and authentication is OFF: {why}")),
        }
        tables.members().for_each(|(id, json)| _ = add_attributes(&mut state.members, id, json));

        let (mut replay, values) =
            (Replay::new(MemberId::new(u64::MAX), state, None).map_err(io::Error::other)?, Rc::clone(spool));
        replay.read_value = Some(Rc::new(move |kv| kv.with_value(&values.read_value(kv.location()?).ok()?)));
        tables.alarms().for_each(|alarm| _ = replay.machine.alarms.set(alarm, true));

        let (applied, mut needed) = (base.applied(), NeededKeys::new());
        for_each_entry(files, log, applied, |logged| {
            if let Some(Request::Write(write)) = request_of(logged.entry.as_ref()) {
                needed.add_write(&write);
            }
            Ok(())
        })?;
        Ok(Self { files, log, applied, spool, replay, needed, last: None })
    }

    /// Adds a version that no entry of the replay creates.
    pub fn store(&mut self, version: &Version<'_>) -> io::Result<()> {
        let (location, record) = (self.push(version)?, &version.record);
        let mvcc = &mut self.replay.machine.mvcc;
        if !record.key.is_empty() {
            let is_needed = !version.at.is_deletion && self.needed.contains(record);
            mvcc.move_to(version.at.revision);
            mvcc.record(record.key, is_needed.then(|| KeyValue::of_parts(record, location)));
        }
        Ok(())
    }

    /// Returns the location of a value that is too long for the memory.
    fn push(&mut self, version: &Version<'_>) -> io::Result<Option<ValueLocation>> {
        let (offset, value) = (self.spool.push(version)?, version.record.value);
        self.last = Some(version.at);
        Ok((value.len() > LOCATION_BYTES).then(|| ValueLocation::new(0, offset, value)))
    }

    /// Applies the entries up to `last`. Of the later ones, only leases and users count. Returns the keys that entries have
    /// changed without being known as committed.
    pub fn run(
        &mut self,
        last: RaftIndex,
        progress: Progress<'_>,
        losses: &mut Vec<String>,
    ) -> io::Result<BTreeSet<Vec<u8>>> {
        let mvcc = &mut self.replay.machine.mvcc;
        mvcc.move_to(self.last.map_or(FIRST_REVISION, |last| last.revision).max(mvcc.compacted()));

        let (log, applied, mut uncommitted) = (self.log, self.applied, BTreeSet::new());
        for_each_entry(self.files, log, applied, |LogEntry { entry, .. }| {
            progress("replaying the log", entry.index.steps_since(applied), log.last.steps_since(applied));
            let request = request_of(entry.as_ref());
            let is_write =
                matches!(&request, Some(Request::Write(write)) if !matches!(write, Write::LeaseRevoke { .. }));
            if is_write && entry.index > last {
                return Ok(());
            }

            self.replay.machine.applied = RaftIndex::new(entry.index.get() - 1);
            self.replay.machine.mvcc.forget_old_versions();
            let done = self.replay.apply_from_etcd(&wrap(&entry_from_record(entry.as_ref())));
            let differs = self.replay.machine.etcd.differs.take();
            losses.extend(differs.filter(|_| request.is_none()));
            losses.extend(done.is_none().then(|| format!("raft:{} can't be applied", entry.index)));
            if self.replay.revision().is_none() {
                return Err(io::Error::other("a value can't be read from the temporary file"));
            }

            let changes = done.filter(|_| entry.index <= last).unwrap_or_default().changes;
            if entry.index > log.committed && self.replay.machine.members.len() != 1 {
                uncommitted.extend(changes.iter().map(|change| change.kv.key().to_vec()));
            }
            changes.iter().zip(0..).try_for_each(|(change, sub)| self.add_change(change, sub))
        })?;
        Ok(uncommitted)
    }

    fn add_change(&mut self, Event { kv, deleted, .. }: &Event, sub: u64) -> io::Result<()> {
        let whole = self.replay.with_value(kv).map_err(io::Error::other)?;
        let (record, revision): (_, Revision) = (whole.parts(), self.replay.machine.mvcc.revision());
        let at = VersionKey { revision, sub, is_deletion: *deleted };

        if let Some(location) = self.push(&Version { at, record, is_unconfirmed: false })? {
            self.replay.machine.mvcc.move_to_file(kv, location);
        }
        Ok(())
    }

    /// The tables after the last entry.
    pub fn into_tables(self) -> Tables {
        self.replay.machine.mvcc.tables(self.log.last.max(self.applied), Term::new(1))
    }
}

fn for_each_entry(
    files: &EtcdFiles,
    log: &LogOutline,
    after: RaftIndex,
    mut visit: impl FnMut(&LogEntry) -> io::Result<()>,
) -> io::Result<()> {
    let mut entries = LogEntries::new(files, &DamageList::default());
    while log.last > after
        && let Some(next) = entries.take(ALL_ENTRIES).map_err(read_error)?
    {
        if next.entry.index > after {
            visit(&next)?;
        }
    }
    Ok(())
}
