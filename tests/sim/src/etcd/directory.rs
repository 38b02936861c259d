//! The durable content of etcd's data directory. Both programs write to it. A database is represented by its last entry.

use std::cell::{Ref, RefCell, RefMut};
use std::rc::Rc;

use raft::eraftpb::{ConfState, HardState, Snapshot};
use raft::{GetEntriesContext, RaftState, Storage, StorageError};
use ringd_core::raft::entries::Entry;
use ringd_storage::ids::UnixNanos;

use super::requests::{self, ChangeType};

#[derive(Default)]
pub(super) struct EtcdLog {
    pub(super) hard_state: HardState,
    /// The index and the term of the entry before `entries`.
    pub(super) base: (u64, u64),
    /// In etcd's form.
    pub(super) entries: Vec<Entry>,
    /// The configuration after the committed entries. Only valid while etcd runs.
    pub(super) configuration: ConfState,
    /// The last entry that was compared with the other directories.
    pub(super) compared: u64,
}

impl EtcdLog {
    pub(super) fn last_index(&self) -> u64 {
        self.base.0 + self.entries.len() as u64
    }

    pub(super) fn after(&self, index: u64) -> &[Entry] {
        &self.entries[(index - self.base.0) as usize..]
    }

    pub(super) fn term_of(&self, index: u64) -> u64 {
        if index == self.base.0 { self.base.1 } else { self.after(index - 1)[0].term }
    }

    /// An entry with a repeated index replaces the end of the log.
    pub(super) fn append(&mut self, entry: Entry) {
        assert!(entry.index > self.hard_state.commit, "committed entry {} of etcd's log is replaced", entry.index);
        assert!(entry.index <= self.last_index() + 1, "etcd's log has a gap before entry {}", entry.index);
        self.entries.truncate((entry.index - self.base.0 - 1) as usize);
        self.entries.push(entry);
    }

    pub(super) fn install_snapshot(&mut self, index: u64, term: u64) {
        (self.base, self.compared) = ((index, term), index);
        self.entries.clear();
    }

    /// Removes the committed entries up to `index`.
    pub(super) fn compact(&mut self, index: u64) {
        let index = index.clamp(self.base.0, self.compared);
        (self.base, self.entries) = ((index, self.term_of(index)), self.after(index).to_vec());
    }
}

#[derive(Clone, Default)]
pub(super) struct EtcdDirectory(Rc<RefCell<EtcdLog>>);

impl EtcdDirectory {
    /// The directory of a founding member.
    pub(super) fn founded(members: u8, has_auth: bool) -> Self {
        let additions = (1..=members.into()).map(|id| requests::change(ChangeType::Add, id));
        let version = requests::v2("PUT", "/0/version", "3.5.0", UnixNanos::ZERO);

        let mut log = EtcdLog::default();
        let auth = requests::enable_auth().into_iter().filter(|_| has_auth);
        for (entry, index) in additions.chain([version]).chain(auth).zip(1..) {
            log.append(Entry { index, term: 1, ..entry });
        }
        (log.hard_state.term, log.hard_state.commit) = (1, log.last_index());
        Self(Rc::new(RefCell::new(log)))
    }

    pub(super) fn log(&self) -> Ref<'_, EtcdLog> {
        self.0.borrow()
    }

    pub(super) fn log_mut(&self) -> RefMut<'_, EtcdLog> {
        self.0.borrow_mut()
    }

    fn conf_state(&self) -> ConfState {
        self.log().configuration.clone()
    }
}

impl Storage for EtcdDirectory {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(RaftState::new(self.log().hard_state.clone(), self.conf_state()))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        bytes_max: impl Into<Option<u64>>,
        _: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        if low <= self.log().base.0 {
            return Err(StorageError::Compacted.into());
        }
        let mut entries = self.log().after(low - 1)[..(high - low) as usize].to_vec();
        raft::util::limit_size(&mut entries, bytes_max.into());
        Ok(entries)
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        match self.log() {
            log if index < log.base.0 => Err(StorageError::Compacted.into()),
            log if index > log.last_index() => Err(StorageError::Unavailable.into()),
            log => Ok(log.term_of(index)),
        }
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.log().base.0 + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.log().last_index())
    }

    /// etcd sends its current database.
    fn snapshot(&self, _: u64, _: u64) -> raft::Result<Snapshot> {
        let (mut snapshot, index) = (Snapshot::default(), self.log().hard_state.commit);
        let metadata = snapshot.mut_metadata();
        (metadata.index, metadata.term) = (index, self.log().term_of(index));
        metadata.set_conf_state(self.conf_state());
        Ok(snapshot)
    }
}
