//! Reads the committed entries of etcd's log in one pass. An entry waits in memory until a later record commits or replaces it.

use std::collections::VecDeque;
use std::path::PathBuf;

use super::{EtcdFiles, Found, ReadError, RecordPlace, Records};
use crate::etcd::wal_reader::WalRecord;
use crate::ids::{MemberId, RaftIndex};
use crate::io::damage::DamageList;
use crate::log::record::{Entry, EntryKind};

pub struct LogEntry {
    /// In etcd's form.
    pub entry: Entry,
    pub place: RecordPlace,
}

/// The indexes of the entries rise. Damage, and a snapshot from the leader, leave gaps.
pub struct LogEntries {
    records: Records,
    directory: Option<PathBuf>,
    waiting: VecDeque<LogEntry>,
    commit: RaftIndex,
    /// The commit index in the last record. It may be that of a snapshot whose record follows, so it counts one record later.
    next_commit: RaftIndex,
    /// The last entry that was taken.
    taken: RaftIndex,
    is_at_end: bool,
    /// Whether no term was read since the last damage.
    follows_damage: bool,
    has_normal_entry: bool,
    /// Whether a snapshot precedes all requests. The log of a restored cluster begins with entry 1, but its state isn't empty.
    pub begins_with_snapshot: bool,
    /// The member that has written the log.
    pub member: Option<MemberId>,
    /// Whether no entry was read since the last damage.
    pub ends_with_damage: bool,
}

impl LogEntries {
    #[must_use]
    pub fn new(files: &EtcdFiles, damage: &DamageList) -> Self {
        Self {
            records: Records::new(&files.log, damage),
            directory: files.log_directory.clone(),
            waiting: VecDeque::new(),
            commit: RaftIndex::ZERO,
            next_commit: RaftIndex::ZERO,
            taken: RaftIndex::ZERO,
            is_at_end: false,
            follows_damage: false,
            has_normal_entry: false,
            begins_with_snapshot: false,
            member: None,
            ends_with_damage: false,
        }
    }

    /// The index of the next committed entry. The log records commits late, so at its end, the entries up to `known` also count.
    pub fn peek(&mut self, known: RaftIndex) -> Result<Option<RaftIndex>, ReadError> {
        loop {
            let commit = if self.is_at_end { self.commit.max(known) } else { self.commit };
            let next = self.waiting.front().map(|next| next.entry.index).filter(|index| *index <= commit);
            if next.is_some() || self.is_at_end {
                return Ok(next);
            }
            self.read()?;
        }
    }

    /// Takes the entry of [`Self::peek`].
    pub fn take(&mut self, known: RaftIndex) -> Result<Option<LogEntry>, ReadError> {
        Ok(self.peek(known)?.inspect(|index| self.taken = *index).and_then(|_| self.waiting.pop_front()))
    }

    /// At the end of the log, the entries that aren't known to be committed.
    #[must_use]
    pub const fn waiting(&self) -> &VecDeque<LogEntry> {
        &self.waiting
    }

    /// The highest commit index in the records that were read.
    #[must_use]
    pub fn commit(&self) -> RaftIndex {
        self.commit.max(self.next_commit)
    }

    /// At the end of the log, the offset of an incomplete record in the newest file.
    #[must_use]
    pub fn torn_end(&self) -> Option<u64> {
        Some(self.records.position()).filter(|end| end.is_torn).map(|end| end.offset)
    }

    /// Continues with what etcd has written since the end was reached.
    pub fn refresh(&mut self) -> Result<(), ReadError> {
        self.is_at_end = false;
        Ok(self.records.refresh(self.directory.as_deref())?)
    }

    fn read(&mut self) -> Result<(), ReadError> {
        let (mut term, earlier_commit) = (None, self.commit);
        self.commit = self.commit.max(self.next_commit);

        match self.records.read()? {
            Found::End => self.is_at_end = true,
            Found::Damage => (self.follows_damage, self.ends_with_damage) = (true, true),
            Found::Record(WalRecord::Entry(entry), place) if entry.index > self.taken => {
                while self.waiting.pop_back_if(|last| last.entry.index >= entry.index).is_some() {}
                self.waiting.push_back(LogEntry { entry: entry.into(), place });
                self.has_normal_entry |= entry.kind == EntryKind::Normal;
                self.ends_with_damage = false;
                term = Some(entry.term);
            }
            Found::Record(WalRecord::HardState(state), _) => {
                self.next_commit = state.commit;
                term = Some(state.term);
            }
            Found::Record(WalRecord::Snapshot(snapshot), _) => {
                let marker = snapshot.marker;
                self.begins_with_snapshot |= marker.index > RaftIndex::ZERO && !self.has_normal_entry;

                // A snapshot from the leader replaces the entries, unless they lead to it.
                let found = self.waiting.binary_search_by_key(&marker.index, |waiting| waiting.entry.index);
                let is_later = self.waiting.front().is_some_and(|first| first.entry.index <= marker.index);
                if is_later && !found.is_ok_and(|at| self.waiting[at].entry.term == marker.term) {
                    let last = if self.commit < marker.index { self.commit } else { earlier_commit };
                    self.waiting.retain(|waiting| waiting.entry.index <= last);
                }
            }
            Found::Record(WalRecord::Metadata(identity), _) => self.member = Some(identity.member),
            Found::Record(WalRecord::Entry(_), _) => {}
        }

        // In the skipped records, a later leader may have replaced entries.
        if let Some(term) = term
            && std::mem::take(&mut self.follows_damage)
        {
            self.waiting.retain(|waiting| waiting.entry.term == term);
        }
        Ok(())
    }
}
