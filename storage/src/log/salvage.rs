//! Finds the data that can be saved from a damaged directory, without changing it.
//!
//! The result is a state that this member once had: a snapshot, or none, and all entries after it from consecutive frames.
//! Frames after a missing one are only used if a snapshot contains all entries before them, because the missing frame may have
//! replaced entries.

use std::cmp::Reverse;

use super::format::{HardState, Identity, SnapshotMarker};
use super::frames::Frames;
use super::record::{Entry, Record};
use super::walk::{self, WalkError};
use crate::ids::{MemberId, RaftIndex, Term, UnixNanos, WalIndex};
use crate::io::medium::Medium;
use crate::payload::command::Proposal;
use crate::payload::members::Members;
use crate::snapshot::{self, DamagedFiles, SnapshotMeta, SnapshotReader};

/// The content of a data directory, from which another one can be written.
#[derive(Debug)]
pub struct Contents {
    pub identity: Identity,
    /// The newest usable snapshot, and its file name.
    pub snapshot: Option<(SnapshotMeta, String)>,
    /// All entries after the snapshot.
    pub entries: Vec<Entry>,
    pub hard_state: HardState,
}

/// The result of [`salvage`].
#[derive(Debug)]
pub struct Salvage {
    /// The data that can be saved. All of its entries count as committed.
    pub contents: Contents,
    /// The last entry of any valid frame or snapshot.
    pub known_last: RaftIndex,
    /// The time at which the last readable entry was proposed, or 0 if it is unknown.
    pub known_until: UnixNanos,
    /// The members of the cluster, as far as they can be read.
    pub members: Members,
}

impl Salvage {
    /// The last entry that can be saved.
    #[must_use]
    pub fn last(&self) -> RaftIndex {
        let of_snapshot = self.contents.snapshot.as_ref().map_or(RaftIndex::ZERO, |(meta, _)| meta.marker.index);
        self.contents.entries.last().map_or(of_snapshot, |entry| entry.index)
    }

    /// The time of the last proposal that can be saved, or else the time of the snapshot. 0 if it is unknown.
    #[must_use]
    pub fn until(&self) -> UnixNanos {
        let of_snapshot = self.contents.snapshot.as_ref().map_or(UnixNanos::ZERO, |(meta, _)| meta.created);
        self.contents.entries.iter().rev().map(proposed_at).find(|at| *at != UnixNanos::ZERO).unwrap_or(of_snapshot)
    }
}

/// The time of the proposal, or 0 for raft's own entries.
fn proposed_at(entry: &Entry) -> UnixNanos {
    Proposal::decode(&entry.data).map_or(UnixNanos::ZERO, |proposal| proposal.at)
}

/// Entries from consecutive frames.
#[derive(Debug, Default)]
struct EntryRun {
    /// The index before the first entry.
    before: RaftIndex,
    entries: Vec<Entry>,
}

impl EntryRun {
    fn new(first: RaftIndex) -> Self {
        Self { before: RaftIndex::new(first.get().saturating_sub(1)), entries: Vec::new() }
    }

    fn last(&self) -> RaftIndex {
        self.entries.last().map_or(self.before, |entry| entry.index)
    }

    fn add(&mut self, record: Record<'_>) {
        match record {
            Record::Entry(entry) => {
                if entry.index <= self.before || entry.index > self.last().next() {
                    *self = Self::new(entry.index);
                }
                let keep = self.entries.partition_point(|kept| kept.index < entry.index);
                self.entries.truncate(keep);
                self.entries.push(entry.into());
            }
            Record::SnapshotMarker { marker, replaces_log: true } => *self = Self::new(marker.index.next()),
            Record::SnapshotMarker { .. } | Record::HardState(_) => {}
        }
    }

    /// Whether the entries begin directly after a snapshot, or contain its last entry.
    fn continues(&self, snapshot: SnapshotMarker) -> bool {
        let at = self.entries.binary_search_by_key(&snapshot.index, |entry| entry.index);
        self.before == snapshot.index || at.is_ok_and(|at| self.entries[at].term == snapshot.term)
    }
}

/// The member in the first readable segment. A snapshot may name another member, which has sent it.
#[doc(hidden)]
pub fn owner_of_log(wal_dir: &impl Medium) -> Option<Identity> {
    let names = walk::names(wal_dir).ok()?;
    names.segments.iter().find_map(|name| Some(Frames::open(wal_dir, name).ok()?.segment.header().identity))
}

/// Reads all valid frames that belong to the same member as the first readable segment.
fn read_runs<M: Medium>(wal_dir: &M) -> Result<(Option<Identity>, Vec<EntryRun>), WalkError> {
    let names = walk::names(wal_dir)?;
    let (mut owner, mut runs): (Option<Identity>, Vec<EntryRun>) = (None, Vec::new());
    // The first WAL index and the `prev_crc` of a segment that continues the last run.
    let mut follows: Option<(WalIndex, u32)> = None;
    for name in names.leftovers.iter().chain(&names.segments) {
        let Ok(mut frames) = Frames::open(wal_dir, name) else { continue };
        let header = *frames.segment.header();
        if *owner.get_or_insert(header.identity) != header.identity {
            continue;
        }
        if follows != Some((header.first_wal_index, header.prev_crc)) {
            runs.push(EntryRun::new(header.first_raft_index));
        }

        // An unreadable part of the file ends the segment, and a frame that can't be decoded ends its run.
        let mut is_intact = true;
        while let Ok(next) = frames.peek() {
            let frame = match next.filter(|_| is_intact) {
                Some(frame) => frame,
                None => {
                    let Ok(Some(frame)) = frames.after_damage() else { break };
                    runs.push(EntryRun::new(frame.header.first_raft_index));
                    frame
                }
            };
            let run = runs.last_mut().expect("a segment begins or continues one");
            let Ok(mut records) = frames.records(&frame) else { break };
            is_intact = records.all(|record| record.map(|record| run.add(record)).is_ok());
            frames.pass(&frame);
        }
        follows = is_intact.then(|| (frames.wal_index(), frames.prev_crc()));
    }
    Ok((owner, runs))
}

/// A snapshot, or none, and the entries that continue it.
struct Candidate<'a> {
    snapshot: Option<&'a String>,
    /// The last entry of the snapshot.
    covered: RaftIndex,
    /// The position of the run with the entries.
    run: Option<usize>,
    last: RaftIndex,
}

/// Combines each snapshot with its longest run. The latest entry comes first, and then the newest snapshot.
fn candidates<'a>(snapshots: &'a [(SnapshotMarker, String)], runs: &[EntryRun]) -> Vec<Candidate<'a>> {
    let combine = |(marker, snapshot): (SnapshotMarker, Option<&'a String>)| {
        let fitting = runs.iter().enumerate().filter(|(_, run)| run.continues(marker));
        let longest = fitting.min_by_key(|(_, run)| Reverse(run.last()));
        let last = longest.map_or(marker.index, |(_, run)| run.last());
        Candidate { snapshot, covered: marker.index, run: longest.map(|(position, _)| position), last }
    };

    let bases = snapshots.iter().map(|(marker, name)| (*marker, Some(name)));
    let mut candidates: Vec<_> = bases.chain([(SnapshotMarker::default(), None)]).map(combine).collect();
    candidates.sort_by_key(|candidate| Reverse((candidate.last, candidate.covered)));
    candidates
}

/// Finds the state with the highest raft index that can be restored from a directory.
///
/// # Errors
/// [`WalkError::Empty`] if there is neither a segment with a valid header nor an undamaged snapshot.
pub fn salvage<M: Medium>(wal_dir: &M, snap_dir: &M) -> Result<Salvage, WalkError> {
    let (owner, mut runs) = read_runs(wal_dir)?;
    let list = |source| WalkError::Io { what: "list", file: snap_dir.path_of(""), source };
    let named = snapshot::list(snap_dir).map_err(list)?;

    // Each check reads the whole state, and there can be hundreds of layers. So only the snapshots that matter are checked.
    let mut damaged = DamagedFiles::default();
    let mut if_usable = |name: &String| {
        let meta = damaged.read(snap_dir, name, || snapshot::verify_blocks(snap_dir, name)).ok()?;
        owner.is_none_or(|owner| owner.cluster == meta.identity.cluster).then(|| (meta, name.clone()))
    };
    let newest_usable = named.iter().rev().find_map(|(_, name)| if_usable(name));
    let Some(identity) = owner.or_else(|| newest_usable.as_ref().map(|(meta, _)| meta.identity)) else {
        return Err(WalkError::Empty(wal_dir.path_of("").trim_end_matches('/').to_owned()));
    };

    // The best state has the latest entry. Among states with the same latest entry, it is the one with the newest snapshot that
    // has no damaged values, or else with the newest snapshot.
    let candidates = candidates(&named, &runs);
    let mut load = |candidate: &Candidate<'_>| candidate.snapshot.map_or(Some(None), |name| if_usable(name).map(Some));
    let (position, usable) = (0..).find_map(|at| Some((at, load(&candidates[at])?))).expect("one has no snapshot");

    let mut with_damaged_values = DamagedFiles::default();
    let mut is_intact =
        |name: &String| with_damaged_values.read(snap_dir, name, || snapshot::verify_state(snap_dir, name)).is_ok();
    let last = candidates[position].last;
    let equally_long = candidates[position..].iter().take_while(|candidate| candidate.last == last);
    let mut intact = equally_long.filter(|candidate| candidate.snapshot.is_none_or(&mut is_intact));
    let (best, snapshot) =
        intact.find_map(|candidate| Some((candidate, load(candidate)?))).unwrap_or((&candidates[position], usable));

    let members = read_members(snap_dir, newest_usable.as_ref().map(|(_, name)| name.as_str()), &runs);
    let known_last = runs.iter().map(EntryRun::last).fold(last, RaftIndex::max);
    let newest = runs.iter().filter_map(|run| run.entries.last()).max_by_key(|entry| entry.index);
    let known_until = newest.map_or(UnixNanos::ZERO, proposed_at);
    let mut entries = best.run.map_or_else(Vec::new, |at| std::mem::take(&mut runs[at].entries));
    entries.retain(|entry| entry.index > best.covered);
    let of_snapshot = snapshot.as_ref().map_or(Term::ZERO, |(meta, _)| meta.marker.term);
    let term = entries.last().map_or(of_snapshot, |entry| entry.term);
    let hard_state = HardState { term, vote: MemberId::default(), commit: last };
    Ok(Salvage { contents: Contents { identity, snapshot, entries, hard_state }, known_last, known_until, members })
}

/// The members according to the newest snapshot and all readable entries after it.
fn read_members<M: Medium>(snap_dir: &M, newest: Option<&str>, runs: &[EntryRun]) -> Members {
    let mut members = Members::default();
    if let Some(reader) = newest.and_then(|name| SnapshotReader::open(snap_dir, name).ok()) {
        // The checksums have just been verified. Items that can't be decoded are ignored.
        let read = reader.for_each_with_locations(|key, value| {
            drop(members.restore(key, value));
            Ok::<(), snapshot::SnapshotError>(())
        });
        drop(read);
        let covered = reader.meta().marker.index;
        let later = runs.iter().flat_map(|run| &run.entries).filter(|entry| entry.index > covered);
        later.for_each(|entry| drop(members.apply(entry)));
    } else {
        runs.iter().flat_map(|run| &run.entries).for_each(|entry| drop(members.apply(entry)));
    }
    members
}
