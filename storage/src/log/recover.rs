//! Opens the log of a data directory at the start of a node: selects a snapshot, reads the log after it, and cuts a torn end.
//!
//! A torn end consists of incomplete frames after the last valid frame of the log.
//!
//! Everything here blocks. The caller must hold the lock of the directory, except for [`inspect`] and [`contents`].
//!
//! - Damaged frames are skipped if the snapshot has their entries (`hole.rs`), and if the term and the vote are certain.
//! - Nothing is changed on the disk before the whole log was read and accepted.
//! - The newest segment is synced, and removed from the page cache, before it is read: after a failed sync, the page cache has
//!   data that never reached the disk, and a page that was read during a direct write may lack frames.
//! - A torn end is overwritten with zeros and synced before anything is appended, so that old frames can't reappear.
//! - A member with a torn end may have lost an acknowledged frame, and must not vote before it has caught up with a leader. The
//!   file `tail-cut` records this until [`clear_tail_cut`], so that the restriction survives a restart.
//! - If the disk is full, the log is opened nevertheless. Then appends may return [`AppendError::NoSpace`] until there is a
//!   spare.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use super::format::{
    FrameHeader, HardState, Identity, SEGMENT_BYTES_MAX, SEGMENT_BYTES_MIN, SnapshotMarker, TAIL_CUT_NAME,
    TEMPORARY_SUFFIX, align_page, parse_newest_name, parse_segment_name, parse_spare_name,
};
use super::hole::HoleEnd;
use super::outline::Outline;
use super::positions::{Positions, Stretch};
use super::prepare::{PACE_BYTES, PrepareError, Spare, adopt, is_no_space, prepare_spare};
use super::record::{Entry, EntryRef, Record, Records};
use super::remedy;
use super::salvage::Contents;
use super::segment::{Sealed, SegmentFile, Tail, TailSpace, page_start};
use super::sync::{SyncError, note_newest};
use super::verdict::{Reason, Rejection};
use super::wal::{AppendError, LogState, SPARES_MAX, Wal, WalOptions};
use super::walk::{self, TailCut, Visitor, Walk, WalkError};
use crate::ids::{MemberId, RaftIndex, SegmentSeq, Term};
use crate::io::damage::DamageList;
use crate::io::medium::{Access, Medium, StoredFile};
use crate::io::pages::PageBuffer;
use crate::snapshot::{self, SnapshotError, SnapshotFault, SnapshotMeta, is_bad_sector};

/// The explanation of a torn end in messages. Damage of the last frame looks the same, because no later frame proves that it
/// was synced.
pub const TORN_END: &str = "an interrupted write, which was not acknowledged, unless the disk has lost synced data";

/// If the disk has room for this number of additional segments, more spares are kept than the options ask for.
const SEGMENTS_AMPLE: u64 = 16;

/// The space in the log that a node needs until the first spare is ready: for its election, and for changes in progress.
const ROOM_LEAST_BYTES: u64 = 256 << 10;
/// The size of the spare that is created if there is less room.
const START_SEGMENT_BYTES: u64 = 4 << 20;
/// The minimum size of this spare on a nearly full disk.
const START_SEGMENT_BYTES_LEAST: u64 = 64 << 10;

/// Statistics about the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RecoveryStats {
    pub segments: u64,
    pub frames: u64,
    pub records: u64,
    /// The size of all frames.
    pub bytes: u64,
    /// Newer snapshots that were not used: damaged ones, those without a marker in the log, and those of another cluster.
    pub snapshots_passed_over: u64,
}

/// The recovered state of a node.
pub struct Recovered<M: Medium> {
    pub wal: Wal<M>,
    pub identity: Identity,
    /// The newest usable snapshot, and its file name. [`recover`] has verified all of its checksums. With [`recover_reading`],
    /// the caller decides what is verified.
    pub snapshot: Option<(SnapshotMeta, String)>,
    /// The entries after the snapshot. With [`recover_selecting`], only those of the [`Selection`].
    pub entries: Vec<Entry>,
    /// The terms and sizes of all entries after the snapshot.
    pub outline: Outline,
    /// The commit index is neither before the snapshot nor after the last entry.
    pub hard_state: HardState,
    /// The torn end that was cut.
    pub tail: Option<TailCut>,
    /// A torn end was cut now or earlier, or [`note_empty_start`] was called. This member must not vote before it has
    /// caught up with a leader. When it has, or at once if it is the only voter, the caller must call [`clear_tail_cut`].
    pub must_catch_up: bool,
    pub stats: RecoveryStats,
    /// The reasons why newer snapshots were not used, for log messages.
    pub passed_over: Vec<String>,
}

/// The reason why [`Recovered::write`] failed.
#[derive(Debug, thiserror::Error)]
pub enum WriteError {
    #[error(transparent)]
    Append(#[from] AppendError),
    #[error(transparent)]
    Sync(#[from] SyncError),
}

impl<M: Medium> Recovered<M> {
    /// Appends records durably, as if they had been in the log at the start. New entries must follow the last one, because
    /// [`Recovered::entries`] isn't truncated.
    ///
    /// # Panics
    /// If there is a snapshot marker.
    pub fn write<'r>(&mut self, records: impl Iterator<Item = Record<'r>>) -> Result<(), WriteError> {
        let mut frame = self.wal.begin();
        for record in records {
            match record {
                Record::Entry(entry) => {
                    frame.push_entry(&entry);
                    self.outline.push(entry.index, entry.term, entry.data.len() + entry.context.len());
                    self.entries.push(entry.into());
                }
                Record::HardState(state) => {
                    frame.push_hard_state(&state);
                    self.hard_state = state;
                }
                Record::SnapshotMarker { .. } => unreachable!("no snapshot is taken before the node runs"),
            }
        }
        frame.finish()?;
        if let Some(ticket) = self.wal.begin_sync()? {
            ticket.run()?;
            self.wal.finish_sync(ticket);
        }
        Ok(())
    }
}

/// The entries that recovery keeps in memory. [`Wal::read_entries`] reads the others.
#[derive(Clone, Copy, Debug)]
pub struct Selection {
    /// The memory for the newest entries. The last one is kept in any case.
    pub newest_bytes: u64,
    /// Whether to keep an older entry.
    pub keeps_older: fn(EntryRef<'_>) -> bool,
}

impl Selection {
    const ALL: Self = Self { newest_bytes: u64::MAX, keeps_older: |_| true };
}

/// The entries of a [`Selection`] in the part of the log that was read so far.
#[derive(Debug)]
struct Selected {
    selection: Selection,
    older: Vec<Entry>,
    newest: VecDeque<Entry>,
    newest_bytes: u64,
    outline: Outline,
}

impl Selected {
    fn new(selection: Selection) -> Self {
        Self { selection, older: Vec::new(), newest: VecDeque::new(), newest_bytes: 0, outline: Outline::default() }
    }

    fn memory_of(entry: &Entry) -> u64 {
        (size_of::<Entry>() + entry.data.len() + entry.context.len()) as u64
    }

    /// Removes the entries from `from` on.
    fn truncate(&mut self, from: RaftIndex) {
        self.outline.truncate(from);
        while let Some(entry) = self.newest.pop_back_if(|entry| entry.index >= from) {
            self.newest_bytes -= Self::memory_of(&entry);
        }
        while self.older.pop_if(|entry| entry.index >= from).is_some() {}
    }

    fn push(&mut self, entry: Entry) {
        self.outline.push(entry.index, entry.term, entry.data.len() + entry.context.len());
        self.newest_bytes += Self::memory_of(&entry);
        while self.newest_bytes > self.selection.newest_bytes
            && let Some(oldest) = self.newest.pop_front()
        {
            self.newest_bytes -= Self::memory_of(&oldest);
            if (self.selection.keeps_older)(oldest.as_ref()) {
                self.older.push(oldest);
            }
        }
        self.newest.push_back(entry);
    }

    fn finish(mut self) -> (Vec<Entry>, Outline) {
        self.older.extend(self.newest);
        (self.older, self.outline)
    }
}

/// Collects the entries after a snapshot, and the state of the log.
#[derive(Debug, Default)]
struct Collector {
    /// The last entry of the snapshot.
    base: RaftIndex,
    /// No segment was read yet, or none since a hole that ends with a segment.
    is_before_first: bool,
    /// The walk continues behind a hole in the segment that is being read.
    is_in_segment: bool,
    /// The index of the first entry after `base`, and the number of entries without a gap from there on.
    kept: (RaftIndex, u64),
    /// The entries themselves, if the caller needs them.
    entries: Option<Selected>,
    /// The segment that is being read.
    segment: SegmentSeq,
    positions: Positions,
    log: LogState,
    /// The term of the last entry.
    last_term: Term,
    markers: Vec<SnapshotMarker>,
    /// The damage that was skipped.
    holes: Vec<(Rejection, HoleEnd)>,
    /// A hole may hide a later term or vote than those in `log`.
    may_lack_vote: bool,
    stats: RecoveryStats,
}

impl Visitor for Collector {
    fn segment(&mut self, _path: &str, header: &crate::log::format::SegmentHeader, _bytes: u64) {
        self.stats.segments += 1;
        self.segment = header.seq;
        self.markers.extend(header.snapshot);
        self.log.add_snapshot(header.snapshot);

        // A segment that is entered in its middle has its header before the hole.
        if std::mem::take(&mut self.is_in_segment) {
            self.stats.segments -= 1;
            return;
        }
        if std::mem::take(&mut self.may_lack_vote) {
            self.log.hard_state = header.hard_state;
        }
        if !std::mem::replace(&mut self.is_before_first, false) {
            return;
        }

        let before = RaftIndex::new(header.first_raft_index.get() - 1);
        self.log = LogState {
            last: before,
            max: before,
            term: header.hard_state.term,
            hard_state: header.hard_state,
            snapshot: header.snapshot,
        };
    }

    fn frame(&mut self, offset: u64, frame: &FrameHeader, records: Records<'_>) -> Result<(), Reason> {
        self.stats.frames += 1;
        self.stats.records += u64::from(frame.records);
        self.stats.bytes += frame.total_bytes();
        for record in records {
            match record.map_err(Reason::Record)? {
                Record::Entry(entry) => {
                    self.entry(entry)?;
                    self.positions.add(Stretch { first: entry.index, segment: self.segment, offset }, entry.index);
                }
                Record::HardState(state) => {
                    (self.log.hard_state, self.may_lack_vote) = (state, false);
                    self.log.term = self.log.term.max(state.term);
                }
                Record::SnapshotMarker { marker, replaces_log } => self.marker(marker, replaces_log)?,
            }
        }
        Ok(())
    }
}

impl Collector {
    fn after(base: RaftIndex, selection: Option<Selection>) -> Self {
        Self { base, is_before_first: true, entries: selection.map(Selected::new), ..Self::default() }
    }

    fn entry(&mut self, entry: EntryRef<'_>) -> Result<(), Reason> {
        let index = entry.index;
        if index == RaftIndex::ZERO || index > self.log.last.next() {
            let what = format!("raft entry {index} follows entry {}: entries between them are missing", self.log.last);
            return Err(Reason::Contradiction(what));
        }
        self.log.last = index;
        self.last_term = entry.term;
        self.log.max = self.log.max.max(index);
        self.log.term = self.log.term.max(entry.term);
        // The entry replaces all entries from its index on.
        let (first, count) = self.kept;
        let first = if count == 0 { index } else { first.min(index) };
        let before = index.steps_since(first);
        self.kept = (first, if index > self.base { before + 1 } else { before });
        if let Some(entries) = &mut self.entries {
            entries.truncate(index);
            if index > self.base {
                entries.push(entry.into());
            }
        }
        Ok(())
    }

    fn marker(&mut self, marker: SnapshotMarker, replaces_log: bool) -> Result<(), Reason> {
        if replaces_log {
            self.begin_after(marker.index, marker.term);
            self.last_term = marker.term;
        } else if marker.index > self.log.last {
            let what = format!("a snapshot of raft index {} in a log that ends at {}", marker.index, self.log.last);
            return Err(Reason::Contradiction(what));
        }
        self.log.add_snapshot(Some(marker));
        self.markers.push(marker);
        Ok(())
    }

    /// Forgets all entries. The next one follows `last`.
    fn begin_after(&mut self, last: RaftIndex, term: Term) {
        self.kept = (RaftIndex::ZERO, 0);
        self.entries.iter_mut().for_each(|entries| entries.truncate(RaftIndex::ZERO));
        self.log.last = last;
        self.log.max = self.log.max.max(last);
        self.log.term = self.log.term.max(term);
    }

    /// Reads the log, and skips the holes that the snapshot covers.
    fn read<M: Medium>(&mut self, wal_dir: &M) -> Result<Walk, WalkError> {
        let mut start = None;
        let walked = loop {
            let damage = match walk::walk_from(wal_dir, start.as_ref(), self) {
                Err(WalkError::Refused(damage)) => *damage,
                result => break result?,
            };
            let Some(end) = HoleEnd::find(wal_dir, &damage)?.filter(|end| end.last <= self.base) else {
                return Err(damage.into());
            };
            self.skip(&end);
            self.holes.push((damage, end.clone()));
            start = Some(end);
        };

        match self.may_lack_vote {
            true => Err(self.holes.pop().expect("only a hole hides a vote").0.into()),
            false => Ok(walked),
        }
    }

    fn skip(&mut self, end: &HoleEnd) {
        let term = end.term();
        self.begin_after(end.last, term);
        self.positions = Positions::default();
        (self.is_in_segment, self.is_before_first) = (end.frame.is_some(), end.frame.is_none());

        // A member votes once in a term, and each frame has the highest term so far.
        let known = self.log.hard_state;
        self.may_lack_vote |= known.term != term || known.vote == MemberId::default();
    }

    /// Whether the log continues the snapshot at `base`. If a hole has taken its marker, the log must commit its last entry:
    /// otherwise, it may be a snapshot of the leader that was never installed.
    fn continues(&self, marker: SnapshotMarker) -> bool {
        let may_be_hidden = self.holes.iter().any(|(_, end)| end.last == marker.index && end.term() >= marker.term);
        self.markers.contains(&marker) || may_be_hidden && self.log.hard_state.commit >= marker.index
    }

    fn list_holes(&self, damage: &DamageList) {
        self.holes.iter().for_each(|(hole, _)| damage.add(&hole.file, hole.offset, &hole.reason));
    }

    /// Checks the log as a whole. `unusable` are the reasons why newer snapshots can't be used, for the error message.
    fn finish(&mut self, unusable: &[String]) -> Result<(), Reason> {
        let (first, count) = self.kept;
        let first = if count == 0 { self.log.last.next() } else { first };
        if first > self.base.next() {
            return Err(Reason::Gap { first, snapshot: self.base, unusable: unusable.to_vec() });
        }
        let last = self.log.last.max(self.base);
        if self.log.hard_state.commit > last {
            return Err(Reason::CommitPastEnd { commit: self.log.hard_state.commit, last });
        }
        // Snapshots only contain committed entries. The hard state may be older.
        self.log.hard_state.commit = self.log.hard_state.commit.max(self.base);
        self.log.last = last;
        Ok(())
    }
}

/// Whether the directory has a log, or had one. Then the log must be recovered instead of created.
pub fn holds_wal<M: Medium>(medium: &M) -> Result<bool, WalkError> {
    let names = walk::names(medium)?;
    Ok(!names.segments.is_empty() || names.newest.is_some())
}

/// Opens the log in `wal_dir` for appending, with the newest usable snapshot in `snap_dir`.
pub fn recover<M: Medium>(wal_dir: M, snap_dir: &M, options: WalOptions) -> Result<Recovered<M>, WalkError> {
    recover_reading(wal_dir, snap_dir, options, &mut |name| snapshot::verify(snap_dir, name))
}

/// Reads the snapshot with this file name, and returns its description or the reason why it can't be used.
pub type ReadSnapshot<'r> = &'r mut dyn FnMut(&str) -> Result<SnapshotMeta, SnapshotError>;

/// Like [`recover`], but the caller reads the snapshots, so that it can load the state at the same time. `read` is called for
/// the newest snapshot first, until it returns one that can be used, or a read fails.
pub fn recover_reading<M: Medium>(
    wal_dir: M,
    snap_dir: &M,
    options: WalOptions,
    read: ReadSnapshot<'_>,
) -> Result<Recovered<M>, WalkError> {
    recover_selecting(wal_dir, snap_dir, options, Selection::ALL, read)
}

/// Like [`recover_reading`], but only some of the entries stay in memory, however long the log is.
pub fn recover_selecting<M: Medium>(
    wal_dir: M,
    snap_dir: &M,
    options: WalOptions,
    selection: Selection,
    read: ReadSnapshot<'_>,
) -> Result<Recovered<M>, WalkError> {
    recover_listing(wal_dir, snap_dir, options, selection, read, &DamageList::default())
}

/// Like [`recover_selecting`], and adds the damage that recovery has skipped to a list.
#[doc(hidden)]
pub fn recover_listing<M: Medium>(
    wal_dir: M,
    snap_dir: &M,
    options: WalOptions,
    selection: Selection,
    read: ReadSnapshot<'_>,
    skipped: &DamageList,
) -> Result<Recovered<M>, WalkError> {
    options.check();
    let names = walk::names(&wal_dir)?;
    let io = |what, name: &str| {
        let file = wal_dir.path_of(name);
        move |source| WalkError::Io { what, file, source }
    };
    if let Some(name) = names.segments.last() {
        // For reading only, because overlayfs copies a file when it is opened for writing, which may need free space.
        let file = wal_dir.open(name, Access::Read).map_err(io("open", name))?;
        file.sync_data().map_err(io("sync", name))?;
        file.forget_cache();
    }

    // If an earlier process was killed between a rename and the sync of the directory, a power failure could still undo the
    // rename, and lose everything that is appended from here on.
    wal_dir.sync_dir().map_err(io("sync", ""))?;
    let in_snap_dir = |what| move |source| WalkError::Io { what, file: snap_dir.path_of(""), source };
    snapshot::restore_names(snap_dir).map_err(in_snap_dir("rename snapshots in"))?;

    let mut passed_over = Vec::new();
    let (walked, log, snapshot) = read_log(&wal_dir, snap_dir, Some(selection), &mut passed_over, read)
        .map_err(|error| remedy::advise(error, &wal_dir, snap_dir))?;
    log.list_holes(skipped);
    let sealed = sealed_segments(&wal_dir, &names.segments, &walked)?;
    let mut stats = log.stats;
    stats.snapshots_passed_over = passed_over.len() as u64;
    let tail_name = &walked.segments.last().expect("a walk has a tail").name;
    let cut = walked.end.torn.clone();
    let was_marked = names.must_catch_up;
    let mut can_write = true;
    if let Some(cut) = &cut {
        if !was_marked {
            note_tail_cut(&wal_dir, cut).map_err(io("write", TAIL_CUT_NAME))?;
        }
        let wiped = wal_dir.open(tail_name, Access::ReadWrite).and_then(|file| wipe(&file, cut));
        // Without space to overwrite the torn end, this segment can't be continued.
        can_write = unless_full(wiped).map_err(io("zero the torn end of", tail_name))?.is_some();
    }

    remove_leftovers(&wal_dir, &walked.leftovers).map_err(io("clean up", ""))?;
    note_newest(&wal_dir, walked.segments.last().expect("a walk has a tail").header.seq);
    snapshot::remove_leftovers(snap_dir).map_err(in_snap_dir("clean up"))?;

    let mut spares = adopt_spares(&wal_dir, &options).map_err(io("reuse the spares in", ""))?;
    let tail = open_tail(&wal_dir, &walked, can_write).map_err(io("open", tail_name))?;
    if spares.is_empty() && tail.room_bytes() < ROOM_LEAST_BYTES.min(options.segment_bytes / 8) {
        spares.extend(make_room(&wal_dir, &options)?);
    }
    let identity = tail.header.identity;
    let hard_state = log.log.hard_state;
    let wal = Wal::resume(wal_dir, identity, options, sealed, tail, spares, walked.last, (log.log, log.positions));
    let (entries, outline) = log.entries.map(Selected::finish).unwrap_or_default();
    let must_catch_up = was_marked || cut.is_some();
    Ok(Recovered {
        wal,
        identity,
        snapshot,
        entries,
        outline,
        hard_state,
        tail: cut,
        must_catch_up,
        stats,
        passed_over,
    })
}

/// All segments in `names` but the tail. Those before a hole stay in the log until they are retired like any other.
fn sealed_segments<M: Medium>(wal_dir: &M, names: &[String], walked: &Walk) -> Result<Vec<Sealed>, WalkError> {
    let mut sealed = Vec::new();
    for (name, successor) in names.iter().zip(&names[1..]) {
        let (bytes, max_raft_index) = match walked.segments.binary_search_by_key(&name, |segment| &segment.name) {
            Ok(at) => (walked.segments[at].bytes, walked.segments[at].max_raft_index),
            Err(_) => {
                let bytes = wal_dir.open(name, Access::Read).and_then(|file| file.len_bytes());
                let bytes =
                    bytes.map_err(|source| WalkError::Io { what: "open", file: wal_dir.path_of(name), source })?;
                let (_, next) = parse_segment_name(successor).expect("only segment names were listed");
                (bytes, RaftIndex::new(next.get().saturating_sub(1)))
            }
        };
        sealed.push(Sealed { name: name.clone(), bytes, max_raft_index });
    }
    Ok(sealed)
}

/// Records that the member has caught up with a leader after its tail was cut. This blocks.
pub fn clear_tail_cut<M: Medium>(wal_dir: &M) -> io::Result<()> {
    super::rejoin_notes::end_rejoin(wal_dir)?;
    match wal_dir.remove(TAIL_CUT_NAME) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
        Ok(()) => wal_dir.sync_dir(),
    }
}

/// The result that [`recover`] would have.
#[derive(Debug)]
pub struct Inspection {
    /// If damage was skipped, only the part of the log behind it.
    pub walk: Walk,
    /// The snapshot that would be used, and its file name.
    pub snapshot: Option<(SnapshotMeta, String)>,
    pub hard_state: HardState,
    /// The last entry of the log.
    pub last: RaftIndex,
    /// The term of the last entry.
    pub last_term: Term,
    /// The number of entries after the snapshot.
    pub entries: usize,
    pub stats: RecoveryStats,
    /// The reasons why newer snapshots would not be used.
    pub passed_over: Vec<String>,
}

/// Reads the log like a starting member, without changing anything. Errors are those of [`recover`], but without the advice of
/// [`remedy::advise`]. Long values in snapshots aren't read. No lock is needed, so a node may use the directory at the same time.
pub fn inspect<M: Medium>(wal_dir: &M, snap_dir: &M) -> Result<Inspection, WalkError> {
    inspect_listing(wal_dir, snap_dir, &DamageList::default())
}

/// Like [`inspect`], and adds the damage that recovery would skip to a list.
#[doc(hidden)]
pub fn inspect_listing<M: Medium>(wal_dir: &M, snap_dir: &M, skipped: &DamageList) -> Result<Inspection, WalkError> {
    let mut passed_over = Vec::new();
    let mut read = |name: &str| snapshot::verify_blocks(snap_dir, name);
    let (walk, log, snapshot) = read_log(wal_dir, snap_dir, None, &mut passed_over, &mut read)?;
    log.list_holes(skipped);

    let Collector { kept: (_, entries), log, last_term, stats, .. } = log;
    let (entries, last, hard_state) = (entries as usize, log.last, log.hard_state);
    let of_snapshot = snapshot.as_ref().map(|(meta, _)| meta.marker).filter(|marker| marker.index == last);
    let last_term = of_snapshot.map_or(last_term, |marker| marker.term);
    Ok(Inspection { walk, snapshot, hard_state, last, last_term, entries, stats, passed_over })
}

/// Reads the log and its entries, without changing anything. If a node uses the directory at the same time, the log ends with
/// the last complete frame. If the node removes a needed segment or snapshot meanwhile, this fails, and can be retried.
///
/// The snapshot only has damaged values if the log doesn't continue an older one that is intact.
pub fn contents<M: Medium>(wal_dir: &M, snap_dir: &M) -> Result<Contents, WalkError> {
    let read_with = |read: ReadSnapshot<'_>| {
        let mut read = |name: &str| read(name).map_err(bad_sector_as_damage);
        read_log(wal_dir, snap_dir, Some(Selection::ALL), &mut Vec::new(), &mut read)
    };
    let (walk, log, snapshot) = read_with(&mut |name| snapshot::verify_state(snap_dir, name))
        .or_else(|_| read_with(&mut |name| snapshot::verify_blocks(snap_dir, name)))?;
    let identity = walk.segments.last().expect("a walk has a tail").header.identity;
    let (entries, _) = log.entries.map(Selected::finish).unwrap_or_default();
    Ok(Contents { identity, snapshot, entries, hard_state: log.log.hard_state })
}

/// For readers that change nothing, and save what a failing disk still supplies.
fn bad_sector_as_damage(error: SnapshotError) -> SnapshotError {
    match error.fault {
        SnapshotFault::Io(source) if is_bad_sector(&source) => {
            SnapshotError { fault: io::Error::new(io::ErrorKind::InvalidData, source).into(), ..error }
        }
        _ => error,
    }
}

type LogContents = (Walk, Collector, Option<(SnapshotMeta, String)>);

/// Reads the log after the newest snapshot that is undamaged and has a marker in the log, without changing anything.
fn read_log<M: Medium>(
    wal_dir: &M,
    snap_dir: &M,
    selection: Option<Selection>,
    passed_over: &mut Vec<String>,
    read: ReadSnapshot<'_>,
) -> Result<LogContents, WalkError> {
    let list = |source| WalkError::Io { what: "list", file: snap_dir.path_of(""), source };
    let mut candidates = snapshot::list(snap_dir).map_err(list)?;
    let must_catch_up = walk::names(wal_dir)?.must_catch_up;
    let mut damaged = snapshot::DamagedFiles::default();
    let mut of_newer_version = None;
    loop {
        // Tries the snapshots from the newest to the oldest, and finally the log without a snapshot.
        let candidate = candidates.pop();
        let meta = match &candidate {
            None => None,
            Some((marker, name)) => match damaged.read(snap_dir, name, || read(name)) {
                Ok(meta) => Some(meta),
                Err(error) => {
                    passed_over.push(error.to_string());
                    match error.fault {
                        _ if error.fault.is_damage() => {}
                        // No checksum protects the version, so an older snapshot gets its chance.
                        SnapshotFault::Version(_) => {
                            of_newer_version = Some(Rejection::of_snapshot(error, marker.index))
                        }
                        _ => return Err(Rejection::of_snapshot(error, marker.index).into()),
                    }
                    continue;
                }
            },
        };
        let mut log =
            Collector::after(candidate.as_ref().map_or(RaftIndex::ZERO, |(marker, _)| marker.index), selection);
        let walked = log.read(wal_dir)?;
        let tail = walked.segments.last().expect("a walk has a tail");
        let reject = |log: &Collector, reason| {
            let (file, offset) = (wal_dir.path_of(&tail.name), walked.end.offset);
            let rejection = Rejection::new(file, offset, walked.last.next(), log.log.last.next(), reason);
            WalkError::Refused(Box::new(rejection))
        };
        if let (Some((marker, name)), Some(meta)) = (&candidate, &meta) {
            let last = log.log.last;
            // A snapshot of this member after the end of the log proves that entries were lost. With `tail-cut`, such a loss is
            // known, and the member may have got its own old snapshot from another member. An archive gets its snapshots
            // independently of its log.
            let is_archive = || snap_dir.open(crate::archive::ID_NAME, Access::Read).is_ok();
            if meta.identity == tail.header.identity && marker.index > last && !must_catch_up && !is_archive() {
                let reason = Reason::EndsBeforeSnapshot { last, snapshot: marker.index };
                return Err(reject(&log, reason));
            }
            if !log.continues(*marker) {
                passed_over.push(format!("{} has no marker in the WAL", snap_dir.path_of(name)));
                continue;
            }
            // A leader may have sent the snapshot, so another member may have written it.
            if meta.identity.cluster != tail.header.identity.cluster {
                passed_over.push(format!("{} belongs to another cluster", snap_dir.path_of(name)));
                continue;
            }
            log.log.add_snapshot(Some(*marker));
        }

        return match log.finish(passed_over) {
            Ok(()) => Ok((walked, log, meta.zip(candidate.map(|(_, name)| name)))),
            Err(Reason::Gap { .. }) if let Some(rejection) = of_newer_version => Err(rejection.into()),
            Err(reason) => Err(reject(&log, reason)),
        };
    }
}

/// Records that the log begins in an empty directory. The member may have had another log before, so it must not vote before it
/// has caught up with a leader. Must be called before [`Wal::create`]. This blocks.
pub fn note_empty_start<M: Medium>(wal_dir: &M) -> io::Result<()> {
    note_lost_end(wal_dir, "it began in an empty directory\n")
}

fn note_tail_cut<M: Medium>(wal_dir: &M, cut: &TailCut) -> io::Result<()> {
    note_lost_end(
        wal_dir,
        &format!(
            "its end was torn: {} offset {} wal index {} bytes {}\n",
            cut.file, cut.offset, cut.wal_index, cut.bytes
        ),
    )
}

/// Records that the log may lack its last entries, for the reason in `text`. This blocks.
pub fn note_lost_end<M: Medium>(wal_dir: &M, text: &str) -> io::Result<()> {
    // Only the existence of the file matters. A full disk may have no block for the text.
    match wal_dir.create(TAIL_CUT_NAME) {
        Ok(file) => drop(unless_full(file.write_at(text.as_bytes(), 0).and_then(|()| file.sync_data()))?),
        // An earlier start has created the file.
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
        // The disk may have no room for another file name either. The file that marks the newest segment is less
        // important, so it is renamed.
        Err(error) if is_no_space(&error) => {
            match wal_dir.list()?.iter().find(|name| parse_newest_name(name).is_some()) {
                Some(other) => wal_dir.rename(other, TAIL_CUT_NAME)?,
                None => return Err(error),
            }
        }
        Err(error) => return Err(error),
    }
    wal_dir.sync_dir()
}

/// Returns `None` if the disk was full.
fn unless_full<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if is_no_space(&error) => Ok(None),
        result => result.map(Some),
    }
}

/// Overwrites everything after the end of the log with zeros, and syncs the file.
fn wipe<F: StoredFile>(file: &F, cut: &TailCut) -> io::Result<()> {
    let end = align_page(cut.offset + cut.bytes).min(file.len_bytes()?);
    let zeros = vec![0; PACE_BYTES.min(end - cut.offset) as usize];
    for at in (cut.offset..end).step_by(PACE_BYTES as usize) {
        file.write_at(&zeros[..PACE_BYTES.min(end - at) as usize], at)?;
    }
    file.sync_data()
}

fn remove_leftovers<M: Medium>(wal_dir: &M, segments: &[String]) -> io::Result<()> {
    let mut removed = false;
    let temporary = wal_dir
        .list()?
        .into_iter()
        .filter(|name| name.strip_suffix(TEMPORARY_SUFFIX).is_some_and(|stem| parse_spare_name(stem).is_some()));
    for name in temporary.chain(segments.iter().cloned()) {
        wal_dir.remove(&name)?;
        removed = true;
    }
    if removed { wal_dir.sync_dir() } else { Ok(()) }
}

/// Opens the spares of earlier runs. They count as recycled, not as full of zeros, because one of them may have been the tail
/// without being published.
///
/// On a large disk, more spares are kept than the options ask for, because new ones would have to be filled with zeros. A spare
/// of another size, from when the disk had another size, is kept only if there is no other one.
fn adopt_spares<M: Medium>(wal_dir: &M, options: &WalOptions) -> io::Result<Vec<Spare<M>>> {
    let is_ample = wal_dir.free_bytes()? / options.segment_bytes >= SEGMENTS_AMPLE;
    let spares_max = if is_ample { options.spares.max(SPARES_MAX) } else { options.spares };
    let (mut spares, mut others) = (Vec::new(), Vec::new());
    let (segments, names): (Vec<_>, Vec<_>) =
        wal_dir.list()?.into_iter().partition(|name| parse_segment_name(name).is_some());
    for name in names.into_iter().filter(|name| parse_spare_name(name).is_some()) {
        if is_segment(wal_dir, &name, &segments)? {
            continue; // This spare can't be used. Removing it isn't safe either, because the link count may be wrong.
        }
        // Names that can't be opened as files are ignored.
        let file = match wal_dir.open(&name, Access::ReadWrite) {
            Ok(file) => file,
            Err(_) => continue,
        };
        let bytes = file.len_bytes()?;
        if bytes == options.segment_bytes { &mut spares } else { &mut others }.push((name, file, bytes));
    }

    others.sort_by_key(|(_, _, bytes)| std::cmp::Reverse(*bytes));
    let (mut adopted, mut removed) = (Vec::new(), false);
    for (name, file, bytes) in spares.into_iter().chain(others) {
        let is_wanted = adopted.is_empty() || adopted.len() < spares_max && bytes == options.segment_bytes;
        if is_wanted
            && (SEGMENT_BYTES_MIN..=SEGMENT_BYTES_MAX).contains(&bytes)
            && !file.has_other_names()
            // In a copy of the directory, files may have holes or share their blocks.
            && file.reserve(0, bytes).is_ok_and(|is_reserved| is_reserved)
        {
            adopted.push(adopt(wal_dir, name, file, bytes, false, true));
        } else {
            wal_dir.remove(&name)?;
            removed = true;
        }
    }

    if removed {
        wal_dir.sync_dir()?;
    }
    Ok(adopted)
}

/// Creates a small spare, so that the node can append until the first regular spare is ready. Returns `None` if the disk is
/// full.
fn make_room<M: Medium>(wal_dir: &M, options: &WalOptions) -> Result<Option<Spare<M>>, WalkError> {
    let mut bytes = START_SEGMENT_BYTES.min(options.segment_bytes);
    loop {
        match prepare_spare(wal_dir, bytes, None, &mut || {}) {
            Ok(spare) => return Ok(Some(spare)),
            Err(PrepareError::NoSpace { .. }) if bytes / 4 >= START_SEGMENT_BYTES_LEAST => bytes /= 4,
            Err(PrepareError::NoSpace { .. }) => return Ok(None),
            Err(PrepareError::Io { what, file, source }) => return Err(WalkError::Io { what, file, source }),
        }
    }
}

/// Whether a spare is another name of a segment: see [`Medium::same_file`].
fn is_segment<M: Medium>(wal_dir: &M, spare: &str, segments: &[String]) -> io::Result<bool> {
    for segment in segments {
        if wal_dir.same_file(spare, segment)? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Opens the newest segment as the tail.
fn open_tail<M: Medium>(wal_dir: &M, walked: &Walk, can_write: bool) -> io::Result<Tail<M>> {
    let segment = walked.segments.last().expect("a walk has a tail");
    let offset = walked.end.offset;
    let page_at = page_start(offset);
    let (file, space) = match unless_full(wal_dir.open(&segment.name, Access::ReadWrite))?.filter(|_| can_write) {
        None => (wal_dir.open(&segment.name, Access::Read)?, TailSpace::Closed),
        Some(file) => {
            let is_reserved = unless_full(file.reserve(page_at, segment.bytes))? == Some(true);
            (file, if is_reserved { TailSpace::Reserved } else { TailSpace::Shared })
        }
    };

    let mut pages = PageBuffer::zeros((offset - page_at) as usize);
    if file.read_at(&mut pages, page_at)? < pages.len() {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }

    Ok(Tail {
        open: SegmentFile::new(wal_dir, &segment.name, file, space == TailSpace::Reserved),
        header: segment.header,
        name: segment.name.clone(),
        path: Arc::from(wal_dir.path_of(&segment.name)),
        unpublished: None,
        capacity: segment.bytes,
        space,
        offset,
        written: offset,
        pages,
        last_crc: segment.last_crc,
        max_raft_index: segment.max_raft_index,
    })
}
