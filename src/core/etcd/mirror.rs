//! Decides which records are also written to etcd's log during a trial, and when the member exchanges its directories.
//!
//! Invariants:
//! 1. An append is reported as persisted only after the batch that follows it is complete. So everything that the member has
//!    acknowledged is in etcd's log, or etcd can't start any more.
//! 2. etcd's log gets nothing from the first append that etcd can't read, and nothing after it.

use ringd_storage::ids::MemberId;
use ringd_storage::log::format::{HardState, SnapshotMarker};
use ringd_storage::log::record::{Entry, EntryRef, Record};
use ringd_storage::mutation::{self, Mutation};

use super::wrap::etcd_data;
use crate::raft::entries::Append;

/// How many snapshots from etcd are kept although raft hasn't accepted them. Each has a database on the disk. Raft decides in the
/// turn after the transfer, so the oldest one was rejected.
const STAGED_MAX: usize = 4;

/// Records for etcd's log, in the order of the fields.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogWrite {
    /// A staged snapshot that replaces the log.
    pub snapshot: Option<SnapshotMarker>,
    /// Entries in etcd's format. One with a repeated index replaces the end of the log.
    pub entries: Vec<Entry>,
    pub hard_state: Option<HardState>,
}

/// The work on etcd's directory that belongs to one sync of the member's own log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MirrorBatch {
    pub writes: Vec<LogWrite>,
    /// Whether the exchange follows the writes and the sync.
    pub exchanges: bool,
}

/// The records that etcd's log still lacks.
#[derive(Debug, Default)]
pub struct Mirror {
    batch: MirrorBatch,
    /// Snapshots that exist in etcd's format, the oldest first.
    staged: Vec<SnapshotMarker>,
    /// Whether this or an earlier batch has the exchange.
    has_ended: bool,
}

impl Mirror {
    /// Reports that a snapshot from etcd is on the disk in both formats, before the node gets it.
    pub fn snapshot_staged(&mut self, marker: SnapshotMarker) {
        self.staged.retain(|staged| *staged != marker);
        if self.staged.len() == STAGED_MAX {
            self.staged.remove(0);
        }
        self.staged.push(marker);
    }

    /// Whether a later batch may contain a staged snapshot. Otherwise its files can be removed.
    #[must_use]
    pub fn needs_snapshot(&self, marker: SnapshotMarker) -> bool {
        !self.has_ended && self.staged.contains(&marker)
            || self.batch.writes.iter().any(|write| write.snapshot == Some(marker))
    }

    /// Reports an append to the member's own log.
    pub fn append(&mut self, append: &Append) {
        if self.has_ended {
            return;
        }
        let Some(write) = self.translate(append) else {
            (self.has_ended, self.batch.exchanges) = (true, !mutation::is_on(Mutation::SkipExchange));
            return;
        };

        // Raft ignores a snapshot of committed entries.
        if let Some(state) = write.hard_state {
            self.staged.retain(|staged| staged.index > state.commit);
        }

        match self.batch.writes.last_mut() {
            Some(last) if write.snapshot.is_none() => {
                last.entries.extend(write.entries);
                // The commit index of an only voter is ahead of raft's.
                let committed = last.hard_state.map(|state| state.commit).unwrap_or_default();
                let state = write.hard_state.map(|state| HardState { commit: state.commit.max(committed), ..state });
                last.hard_state = state.or(last.hard_state);
            }
            _ => self.batch.writes.push(write),
        }
    }

    /// Returns `None` if etcd can't read a part of the append.
    fn translate(&self, append: &Append) -> Option<LogWrite> {
        let mut write = LogWrite::default();
        for record in append.mirrored_records() {
            match record {
                Record::SnapshotMarker { marker, .. } if self.staged.contains(&marker) => write.snapshot = Some(marker),
                Record::SnapshotMarker { .. } => return None,
                Record::Entry(entry) => {
                    write.entries.push(EntryRef { data: etcd_data(entry)?, context: &[], ..entry }.into())
                }
                Record::HardState(state) if mutation::is_on(Mutation::MirrorNoVote) => {
                    write.hard_state = Some(HardState { vote: MemberId::default(), ..state });
                }
                Record::HardState(state) => write.hard_state = Some(state),
            }
        }
        Some(write)
    }

    /// The work for all appends so far. Called when a sync of the member's own log begins.
    pub fn take(&mut self) -> MirrorBatch {
        std::mem::take(&mut self.batch)
    }
}

#[cfg(test)]
mod tests {
    use ringd_storage::ids::{MemberId, RaftIndex, Term, UnixNanos};
    use ringd_storage::payload::ProposalId;
    use ringd_storage::payload::command::{Command, Proposal};

    use super::*;
    use crate::raft::entries::{self, first_append};

    /// An append of one committed entry.
    fn append(index: u64, command: Command<'_>) -> Append {
        let (id, mut data) = (ProposalId { origin: MemberId::new(1), seq: index }, Vec::new());
        Proposal { id, at: UnixNanos::ZERO, command }.encode_into(&mut data);
        let entry = entries::Entry { index, term: 1, data: data.into(), ..Default::default() };
        first_append(vec![entry], Term::new(1), RaftIndex::new(index))
    }

    fn marker(index: u64) -> SnapshotMarker {
        SnapshotMarker { index: RaftIndex::new(index), term: Term::new(1) }
    }

    fn snapshot(index: u64) -> Append {
        Append { replaces_log: Some(marker(index)), ..append(index + 1, Command::Etcd(b"next")) }
    }

    #[test]
    fn nothing_is_written_from_the_takeover_on() {
        let mut mirror = Mirror::default();
        let commands = [Command::Etcd(b"a"), Command::Etcd(b"b"), Command::Takeover, Command::Etcd(b"c")];
        (1..).zip(commands).for_each(|(index, command)| mirror.append(&append(index, command)));

        let MirrorBatch { writes, exchanges } = mirror.take();
        assert!(exchanges && writes.len() == 1);
        assert_eq!(writes[0].entries.iter().map(|entry| &entry.data[..]).collect::<Vec<_>>(), [b"a", b"b"]);
        assert_eq!(writes[0].hard_state.unwrap().commit.get(), 2);

        // An etcd leader replaces the takeover.
        mirror.append(&append(3, Command::Etcd(b"d")));
        assert_eq!(mirror.take(), MirrorBatch::default());
    }

    #[test]
    fn a_later_hard_state_takes_no_commit_back() {
        let mut mirror = Mirror::default();
        mirror.append(&append(5, Command::Etcd(b"a")));
        mirror.append(&first_append(Vec::new(), Term::new(2), RaftIndex::new(4)));

        let state = mirror.take().writes[0].hard_state.unwrap();
        assert_eq!((state.term.get(), state.commit.get()), (2, 5));
    }

    #[test]
    fn only_staged_snapshots_keep_the_way_back_open() {
        let mut mirror = Mirror::default();
        [3, 5, 9].into_iter().for_each(|index| mirror.snapshot_staged(marker(index)));
        mirror.append(&append(1, Command::Etcd(b"a")));
        mirror.append(&snapshot(5));
        assert_eq!([3, 5, 9].map(|index| mirror.needs_snapshot(marker(index))), [false, true, true]);

        let MirrorBatch { writes, exchanges } = mirror.take();
        assert_eq!(writes.iter().map(|write| write.snapshot).collect::<Vec<_>>(), [None, Some(marker(5))]);
        assert!(!exchanges && !mirror.needs_snapshot(marker(5)));

        mirror.append(&snapshot(8));
        assert_eq!(mirror.take(), MirrorBatch { writes: Vec::new(), exchanges: true });
        assert!(!mirror.needs_snapshot(marker(9)));
    }
}
