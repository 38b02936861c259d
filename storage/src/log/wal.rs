//! The write-ahead log of a node.
//!
//! The log is a sequence of segment files. Each batch of records is appended to the newest segment, the tail, as one frame.
//! When the tail is full, a spare (a prepared file) becomes the new tail. A segment is retired when a snapshot contains its
//! entries.
//!
//! No method of [`Wal`] blocks, except [`Wal::create`]. Appended frames stay in memory until the next sync: the caller takes
//! a [`SyncTicket`], which writes them, and returns it.
//!
//! - `durable <= appended`. Only [`Wal::finish_sync`] advances `durable`, and there is at most one ticket at a time.
//! - After a crash, recovery finds all records of a frame or none of them.
//! - After a failed sync, nothing is appended or synced again. The kernel marks the pages as clean though the disk may not have
//!   them, so a second fsync would report success.
//! - Segments are retired in their order, and only when the next segment is published: renamed from a spare to a `.wal` name.
//! - The buffers of frames are reused, so appending usually doesn't allocate memory.

use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};

use super::finder::EntryRead;
use super::format::{
    FrameHeader, HardState, Identity, PAGE_BYTES, SEGMENT_BYTES, SEGMENT_BYTES_MAX, SEGMENT_BYTES_MIN,
    SEGMENT_FLAG_ZEROED, SegmentHeader, SnapshotMarker, align_frame, parse_segment_name,
};
use super::live::LiveSegment;
use super::positions::{Positions, Stretch};
use super::prepare::{PrepareError, Retired, Spare, prepare_spare};
use super::record::{self, EntryRef};
use super::segment::{Sealed, Tail, TailSpace, page_start};
use super::sync::{SyncOperation, publish};
pub use crate::compat::STAGED_BYTES;
pub use crate::compat::sync::SyncStep;
use crate::ids::{RaftIndex, SegmentSeq, Term, WalIndex};
use crate::io::medium::{Medium, StoredFile};
use crate::io::pages::PageBuffer;
pub use crate::log::sync::{SyncError, SyncTicket};
use crate::mix::splitmix;
use crate::mutation::{self, Mutation};

/// Further frames go to another write when this many bytes wait for a sync. Otherwise, the growth of their buffer would take long.
const WRITE_BYTES: usize = 4 << 20;
/// A larger buffer is freed after its write. This is enough for a batch of a hundred values of some KiB.
const KEPT_BYTES: usize = 2 << 20;

/// How many retired segments are kept as spares if the disk has room: about as many as are filled between two snapshots. They
/// neither have to be deleted nor to be filled with zeros, both of which delay the log's syncs.
pub const SPARES_MAX: usize = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WalOptions {
    /// The size of new segments, a multiple of [`PAGE_BYTES`].
    pub segment_bytes: u64,
    /// How many spares should be ready.
    pub spares: usize,
    /// Determines the epoch of each segment, a number that all its frames repeat. The seed must be a new random number at each
    /// start, because a segment number can be used again after a crash, and then only the epoch distinguishes the frames of the
    /// two segments.
    pub epoch_seed: u64,
}

impl Default for WalOptions {
    fn default() -> Self {
        Self { segment_bytes: SEGMENT_BYTES, spares: 1, epoch_seed: 1 }
    }
}

impl WalOptions {
    pub(crate) fn check(&self) {
        let range = SEGMENT_BYTES_MIN..=SEGMENT_BYTES_MAX;
        assert!(range.contains(&self.segment_bytes), "segment size out of range");
        assert!(self.segment_bytes.is_multiple_of(PAGE_BYTES), "segments are whole pages");
    }

    /// The epoch of a segment. Never 0.
    pub(crate) fn epoch(&self, seq: SegmentSeq) -> u64 {
        if mutation::is_on(Mutation::AcceptStaleFrame) {
            return 1;
        }
        splitmix(self.epoch_seed, seq.get()).max(1)
    }
}

/// The reason why a frame was not appended. Except after [`AppendError::Poisoned`], the log is unchanged, and can be
/// used.
#[derive(Debug, thiserror::Error)]
pub enum AppendError {
    /// The frame exceeds [`Wal::frame_limit_bytes`]. The batch has to be split.
    #[error("a batch of {frame_bytes} bytes exceeds the limit of {limit_bytes} for one segment")]
    TooLarge { frame_bytes: u64, limit_bytes: u64 },
    /// The tail is full, and no spare is large enough. Appending is possible again after [`Wal::add_spare`].
    #[error("no prepared segment has room for {wanted_bytes} bytes")]
    NoSpace { wanted_bytes: u64 },
    /// This append, or an earlier write or sync, has failed.
    #[error("the WAL was poisoned by an earlier failure: {0}")]
    Poisoned(String),
}

/// A part of a segment or spare that must stay writable when the disk is full. On some file systems, a copy of the file or a
/// snapshot of the file system shares its blocks, so that overwriting them needs free blocks.
#[derive(Debug)]
pub struct Guarded<M: Medium> {
    name: String,
    file: M::File,
    from: u64,
    to: u64,
}

impl<M: Medium> Guarded<M> {
    /// Reserves unshared blocks again if necessary. This blocks.
    #[must_use]
    pub fn check(self) -> Checked {
        Checked {
            is_reserved: self.file.reserve(self.from, self.to).is_ok_and(|is_reserved| is_reserved),
            name: self.name,
        }
    }
}

/// The result of [`Guarded::check`].
#[derive(Debug)]
pub struct Checked {
    name: String,
    is_reserved: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Appended {
    /// The index of the frame. The frame is durable when [`Wal::durable`] reaches it.
    pub index: WalIndex,
    /// The size of the frame on disk.
    pub bytes: u64,
    /// Always true: the frame will be written by the next [`SyncTicket`].
    pub staged: bool,
    /// A spare became the tail.
    pub rolled: bool,
}

#[derive(Debug, thiserror::Error)]
pub enum CreateError {
    /// The directory contains a log, which has to be recovered.
    #[error("{0} already belongs to a WAL")]
    Exists(String),
    #[error(transparent)]
    Prepare(#[from] PrepareError),
    #[error(transparent)]
    Sync(#[from] SyncError),
}

/// The state of raft's log after the last frame.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LogState {
    /// The last entry, or the last entry of the snapshot that replaced the log.
    pub last: RaftIndex,
    /// The highest index that the log ever had. It is above `last` after entries were replaced.
    pub max: RaftIndex,
    pub term: Term,
    pub hard_state: HardState,
    pub snapshot: Option<SnapshotMarker>,
}

/// The changes of [`LogState`] by the frame under construction. Copying the whole state for each frame would take longer than
/// the checksum, because it reads fields that the last append has just written.
#[derive(Debug, Default)]
struct LogChanges {
    records: u32,
    first_entry: Option<RaftIndex>,
    /// The first entry that no later record of the frame replaces.
    first_kept: Option<RaftIndex>,
    last: Option<RaftIndex>,
    max: RaftIndex,
    term: Term,
    hard_state: Option<HardState>,
    snapshot: Option<SnapshotMarker>,
}

impl LogState {
    /// The newest marker isn't always the last one in the log: if a leader's snapshot replaces the log while this node takes a
    /// snapshot, the marker of the older snapshot follows.
    pub(crate) fn add_snapshot(&mut self, marker: Option<SnapshotMarker>) {
        self.snapshot = self.snapshot.max(marker);
    }

    fn apply(&mut self, changes: &LogChanges) {
        self.last = changes.last.unwrap_or(self.last);
        self.max = self.max.max(changes.max);
        self.term = self.term.max(changes.term);
        if let Some(state) = changes.hard_state {
            self.hard_state = state;
        }
        self.add_snapshot(changes.snapshot);
    }
}

/// An open log.
pub struct Wal<M: Medium> {
    medium: M,
    identity: Identity,
    options: WalOptions,
    sealed: VecDeque<Sealed>,
    tail: Tail<M>,
    spares: VecDeque<Spare<M>>,
    /// The memory of the last write. One buffer is written while the other one is filled.
    unused: PageBuffer,
    log: LogState,
    positions: Positions,
    appended: WalIndex,
    durable: WalIndex,
    synced_end: (SegmentSeq, u64),
    /// The last frame that the current ticket will make durable.
    in_flight: Option<WalIndex>,
    /// The writes of the next ticket that come before the one of the tail's last frames.
    pending: Vec<SyncOperation<M>>,
    /// The segments that the next ticket publishes, with their old and new names.
    publish: Vec<(String, String)>,
    /// How many of the sealed segments have a published successor.
    retirable: usize,
    /// The first failure of a write or sync.
    poisoned: Option<String>,
}

impl<M: Medium> Wal<M> {
    /// Creates a log with one published segment, in a directory without segments. This blocks.
    pub fn create(medium: M, identity: Identity, options: WalOptions) -> Result<Self, CreateError> {
        options.check();
        let io = |source| PrepareError::Io { what: "list the directory of", file: medium.path_of(""), source };
        if let Some(name) = medium.list().map_err(io)?.into_iter().find(|name| parse_segment_name(name).is_some()) {
            return Err(CreateError::Exists(medium.path_of(&name)));
        }

        let spare = prepare_spare(&medium, options.segment_bytes, None, &mut || {})?;
        let seq = SegmentSeq::ZERO.next();
        let header = SegmentHeader {
            flags: SEGMENT_FLAG_ZEROED,
            identity,
            bytes: spare.bytes,
            seq,
            epoch: options.epoch(seq),
            first_wal_index: WalIndex::ZERO.next(),
            first_raft_index: RaftIndex::ZERO.next(),
            prev_end: 0,
            prev_crc: 0,
            hard_state: HardState::default(),
            snapshot: None,
        };
        let from = spare.name.clone();
        let mut tail = Tail::begin(&medium, spare, header, RaftIndex::ZERO);
        tail.take_write(&mut PageBuffer::default()).expect("a new segment has a header").run()?;
        publish(&medium, &from, &tail.name)?;
        tail.mark_published(&medium);

        Ok(Self::resume(medium, identity, options, Vec::new(), tail, Vec::new(), WalIndex::ZERO, Default::default()))
    }

    /// Continues a recovered log.
    #[expect(clippy::too_many_arguments, reason = "only this module and recovery call it")]
    pub(crate) fn resume(
        medium: M,
        identity: Identity,
        options: WalOptions,
        sealed: Vec<Sealed>,
        tail: Tail<M>,
        spares: Vec<Spare<M>>,
        appended: WalIndex,
        (log, positions): (LogState, Positions),
    ) -> Self {
        let retirable = sealed.len();
        Self {
            medium,
            identity,
            options,
            sealed: sealed.into(),
            synced_end: (tail.seq(), tail.offset),
            tail,
            spares: spares.into(),
            unused: PageBuffer::default(),
            log,
            positions,
            appended,
            durable: appended,
            in_flight: None,
            pending: Vec::new(),
            publish: Vec::new(),
            retirable,
            poisoned: None,
        }
    }

    /// Begins a frame. [`FrameBuilder::finish`] appends it. Dropping the builder discards it.
    pub fn begin(&mut self) -> FrameBuilder<'_, M> {
        if self.tail.filled() >= WRITE_BYTES {
            self.queue_write();
        }
        self.tail.begin_frame();
        FrameBuilder { wal: self, changes: LogChanges::default() }
    }

    fn append(&mut self, changes: &LogChanges) -> Result<Appended, AppendError> {
        if let Some(reason) = &self.poisoned {
            return Err(AppendError::Poisoned(reason.clone()));
        }

        assert!(changes.records > 0, "a frame without records");
        let bytes = align_frame(self.tail.frame().len() as u64);
        let limit_bytes = self.frame_limit_bytes();
        if bytes > limit_bytes {
            return Err(AppendError::TooLarge { frame_bytes: bytes, limit_bytes });
        }

        let fits = self.tail.offset + bytes <= self.tail.capacity && self.tail.space != TailSpace::Closed;
        let mut rolled = false;
        if !fits || self.tail.space == TailSpace::Shared {
            let spare = self.spares.iter().position(|spare| spare.bytes - PAGE_BYTES >= bytes);
            if let Some(spare) = spare.and_then(|number| self.spares.remove(number)) {
                let frame = self.tail.frame().to_vec();
                self.roll(spare);
                self.tail.pages.extend_from_slice(&frame);
                rolled = true;
            } else if !fits {
                return Err(AppendError::NoSpace { wanted_bytes: bytes });
            }
        }

        let (index, offset) = (self.appended.next(), self.tail.offset);
        self.tail.finish_frame(FrameHeader {
            epoch: self.tail.header.epoch,
            wal_index: index,
            first_raft_index: changes.first_entry.unwrap_or_else(|| changes.last.unwrap_or(self.log.last).next()),
            term: self.log.term.max(changes.term),
            durable: self.durable,
            prev_crc: self.tail.last_crc,
            crc: 0,
            length: 0,
            records: changes.records,
        });

        self.log.apply(changes);
        if let Some(first) = changes.first_kept {
            self.positions.add(Stretch { first, segment: self.tail.seq(), offset }, self.log.last);
        }
        self.tail.max_raft_index = self.log.max;
        self.appended = index;
        debug_assert!(self.durable < index, "a new frame isn't durable");
        Ok(Appended { index, bytes, staged: true, rolled })
    }

    /// Adds the write of the tail's new frames to the next ticket.
    fn queue_write(&mut self) {
        self.pending.extend(self.tail.take_write(&mut self.unused).map(SyncOperation::Write));
    }

    /// Seals the tail, and makes a spare the new tail.
    fn roll(&mut self, spare: Spare<M>) {
        let seq = self.tail.seq().next();
        let header = SegmentHeader {
            flags: if spare.zeroed { SEGMENT_FLAG_ZEROED } else { 0 },
            identity: self.identity,
            bytes: spare.bytes,
            seq,
            epoch: self.options.epoch(seq),
            first_wal_index: self.appended.next(),
            first_raft_index: self.log.last.next(),
            prev_end: self.tail.offset,
            prev_crc: self.tail.last_crc,
            hard_state: self.log.hard_state,
            snapshot: self.log.snapshot,
        };

        self.queue_write();
        let from = spare.name.clone();
        let old = std::mem::replace(&mut self.tail, Tail::begin(&self.medium, spare, header, self.log.max));
        self.publish.push((from, self.tail.name.clone()));
        self.sealed.push_back(old.into_sealed());
    }

    /// Begins a sync of all appended frames. Returns `None` if they are durable already.
    ///
    /// # Panics
    /// If the last ticket was not returned.
    pub fn begin_sync(&mut self) -> Result<Option<SyncTicket<M>>, AppendError> {
        if let Some(reason) = &self.poisoned {
            return Err(AppendError::Poisoned(reason.clone()));
        }
        assert_eq!(self.in_flight, None, "one sync at a time");
        if self.appended == self.durable {
            return Ok(None);
        }

        self.queue_write();
        let mut operations = std::mem::take(&mut self.pending);
        for (from, to) in self.publish.drain(..) {
            operations.push(SyncOperation::Publish { medium: self.medium.clone(), from, to });
        }

        self.in_flight = Some(self.appended);
        let (tail, tail_offset) = (self.tail.seq(), self.tail.offset);
        Ok(Some(SyncTicket { upto: self.appended, tail, tail_offset, operations, steps: OnceLock::new() }))
    }

    /// Marks the frames of a ticket as durable, after it has succeeded.
    ///
    /// # Panics
    /// If `ticket` isn't the current one, or if the log is poisoned, because then nothing may be acknowledged.
    pub fn finish_sync(&mut self, ticket: SyncTicket<M>) {
        assert_eq!(self.poisoned, None, "a sync finished on a poisoned WAL");
        assert_eq!(self.in_flight.take(), Some(ticket.upto), "a ticket of another sync");
        self.durable = ticket.upto;
        self.synced_end = (ticket.tail, ticket.tail_offset);
        if matches!(ticket.operations.last(), Some(SyncOperation::Publish { .. })) {
            // Segments that were sealed during the sync have to wait for the next ticket.
            let newer = self.tail.seq().steps_since(ticket.tail) as usize;
            self.retirable = self.sealed.len() - newer;
        }
        if ticket.tail == self.tail.seq() {
            self.tail.mark_published(&self.medium);
        }

        // Reuse the memory for the next frames and the next ticket.
        let mut operations = ticket.operations;
        if let Some(SyncOperation::Write(write)) = operations.drain(..).next() {
            self.unused =
                Arc::into_inner(write.pages).filter(|pages| pages.capacity() <= KEPT_BYTES).unwrap_or_default();
        }
        if self.pending.is_empty() {
            self.pending = operations;
        }
    }

    /// Prevents all further appends and syncs after a failed write or sync. Later calls don't change the reason.
    pub fn poison(&mut self, reason: &str) -> AppendError {
        let reason = self.poisoned.get_or_insert_with(|| reason.to_owned());
        AppendError::Poisoned(reason.clone())
    }

    /// Removes from the log the sealed segments that only have entries before `keep_from`, the first entry after the oldest
    /// snapshot that is kept. The caller recycles or deletes their files in this order.
    pub fn retire(&mut self, keep_from: RaftIndex) -> Vec<Retired> {
        let mut retired = Vec::new();
        while self.retirable > 0 && self.sealed.front().is_some_and(|front| front.max_raft_index < keep_from) {
            let Sealed { name, bytes, .. } = self.sealed.pop_front().expect("front() returned it");
            self.retirable -= 1;
            retired.push(Retired { name, bytes });
        }
        self.positions.retire(self.oldest_seq());
        retired
    }

    /// The size of the segments that [`Wal::retire`] would remove.
    #[doc(hidden)]
    #[must_use]
    pub fn retirable_bytes(&self, keep_from: RaftIndex) -> u64 {
        let retirable = self.sealed.iter().take(self.retirable);
        retirable.take_while(|segment| segment.max_raft_index < keep_from).map(|segment| segment.bytes).sum()
    }

    /// The first entry that [`Wal::read_entries`] finds, or the next one if there is none.
    #[doc(hidden)]
    #[must_use]
    pub fn first_entry(&self) -> RaftIndex {
        self.positions.first()
    }

    fn oldest_seq(&self) -> SegmentSeq {
        SegmentSeq::new(self.tail.seq().get() - self.sealed.len() as u64)
    }

    /// Prepares a read of the entries from `first` on, up to `last` at most. These entries must be durable: before that, their
    /// frames are only in memory, and their segment may have the name of a spare. Returns `None` if no segment has the first one.
    #[must_use]
    pub fn read_entries(&self, first: RaftIndex, last: RaftIndex) -> Option<EntryRead<M>> {
        let (stretch, end) = self.positions.find(first)?;
        let sealed = self.sealed.get(stretch.segment.steps_since(self.oldest_seq()) as usize);
        let name = sealed.map_or(&self.tail.name, |sealed| &sealed.name).clone();
        Some(EntryRead { medium: self.medium.clone(), name, stretch, first, last: last.min(end) })
    }

    /// Adds a prepared spare.
    ///
    /// # Panics
    /// If it is larger than [`WalOptions::segment_bytes`].
    pub fn add_spare(&mut self, spare: Spare<M>) {
        assert!(spare.bytes <= self.options.segment_bytes, "a spare is larger than a segment");
        self.spares.push_back(spare);
    }

    /// Removes a spare from the log. The caller deletes its file.
    pub fn take_spare(&mut self) -> Option<Retired> {
        self.spares.pop_back().map(|Spare { name, bytes, .. }| Retired { name, bytes })
    }

    /// Whether a spare may contain frames of earlier segments.
    pub fn has_used_spare(&self) -> bool {
        self.spares.iter().any(|spare| !spare.zeroed)
    }

    /// Like [`Wal::take_spare`], for a spare that may contain frames of earlier segments.
    pub fn take_used_spare(&mut self) -> Option<Retired> {
        let position = self.spares.iter().position(|spare| !spare.zeroed)?;
        self.spares.remove(position).map(|Spare { name, bytes, .. }| Retired { name, bytes })
    }

    /// Seals the tail although it has room, and continues in the next spare. Returns the last entry that a snapshot must contain
    /// so that all sealed segments can be retired.
    pub fn seal(&mut self) -> Result<RaftIndex, AppendError> {
        if let Some(reason) = &self.poisoned {
            return Err(AppendError::Poisoned(reason.clone()));
        }
        let spare = self.spares.pop_front().ok_or(AppendError::NoSpace { wanted_bytes: self.options.segment_bytes })?;
        self.roll(spare);

        // Only the sync of a frame publishes a segment.
        let (hard_state, end) = (self.log.hard_state, self.log.max);
        let mut frame = self.begin();
        frame.push_hard_state(&hard_state);
        frame.finish().map(|_| end)
    }

    /// The parts of files for which the caller has to call [`Guarded::check`] regularly. Empty on file systems where unshared
    /// blocks stay unshared.
    #[must_use]
    pub fn guarded(&self) -> Vec<Guarded<M>> {
        let tail = Some(&self.tail).filter(|tail| tail.open.is_guarded && tail.space != TailSpace::Closed);
        let tail = tail.map(|tail| Guarded {
            name: tail.name.clone(),
            file: tail.open.file.clone(),
            from: page_start(tail.offset),
            to: tail.capacity,
        });
        let spares = self.spares.iter().filter(|spare| spare.open.is_guarded);
        let spares = spares.map(|spare| Guarded {
            name: spare.name.clone(),
            file: spare.open.file.clone(),
            from: 0,
            to: spare.bytes,
        });
        tail.into_iter().chain(spares).collect()
    }

    /// Processes the results of checks. Returns spares that can't be used any longer. The caller deletes their files.
    pub fn note_checked(&mut self, found: &[Checked]) -> Vec<Retired> {
        if let Some(tail) = found.iter().find(|checked| checked.name == self.tail.name)
            && self.tail.space != TailSpace::Closed
        {
            self.tail.space = if tail.is_reserved { TailSpace::Reserved } else { TailSpace::Shared };
        }
        let is_lost = |spare: &Spare<M>| found.iter().any(|checked| !checked.is_reserved && checked.name == spare.name);
        let (lost, kept): (Vec<_>, Vec<_>) = self.spares.drain(..).partition(is_lost);
        self.spares = kept.into();
        lost.into_iter().map(|Spare { name, bytes, .. }| Retired { name, bytes }).collect()
    }

    /// The tail, as soon as it has its name.
    #[doc(hidden)]
    #[must_use]
    pub fn live_segment(&self) -> Option<LiveSegment<M::File>> {
        let Tail { name, open, capacity, unpublished, .. } = &self.tail;
        unpublished.is_none().then(|| LiveSegment { name: name.clone(), file: open.file.clone(), bytes: *capacity })
    }

    /// How many spares are missing. The caller subtracts those that are being prepared.
    pub fn spares_wanted(&self) -> usize {
        self.options.spares.saturating_sub(self.spares.len())
    }

    pub fn spares_ready(&self) -> usize {
        self.spares.len()
    }

    /// The number of the segment that takes the next frame.
    pub fn tail_seq(&self) -> SegmentSeq {
        self.tail.seq()
    }

    /// Whether the writes to the tail bypass the page cache.
    #[doc(hidden)]
    pub fn is_direct(&self) -> bool {
        self.tail.open.direct.is_some()
    }

    /// The size of the tail's file.
    pub fn tail_capacity_bytes(&self) -> u64 {
        self.tail.capacity
    }

    /// The used part of the tail, in thousandths.
    pub fn tail_used_per_mille(&self) -> u64 {
        self.tail.offset * 1000 / self.tail.capacity
    }

    /// How many bytes can be appended as small frames, even on a full disk, to the tail and to all spares.
    pub fn room_bytes(&self) -> u64 {
        self.tail_room_bytes() + self.spares.iter().map(|spare| spare.bytes - PAGE_BYTES).sum::<u64>()
    }

    /// How many bytes can be appended to the tail, even on a full disk.
    pub fn tail_room_bytes(&self) -> u64 {
        self.tail.room_bytes()
    }

    /// The largest frame that fits into a spare, or 0 without spares.
    pub fn spare_room_bytes(&self) -> u64 {
        self.spares.iter().map(|spare| spare.bytes - PAGE_BYTES).max().unwrap_or(0)
    }

    /// The size of the largest frame that fits into a new segment.
    pub fn frame_limit_bytes(&self) -> u64 {
        self.options.segment_bytes - PAGE_BYTES
    }

    /// The index of the last appended frame.
    pub fn appended(&self) -> WalIndex {
        self.appended
    }

    /// The index of the last frame that is known to be on the disk.
    pub fn durable(&self) -> WalIndex {
        self.durable
    }

    /// The published segment and the offset at which the durable frames end. The bytes before it never change.
    pub fn synced_end(&self) -> (SegmentSeq, u64) {
        self.synced_end
    }

    /// Whether there is a ticket that was not returned.
    pub fn sync_in_flight(&self) -> bool {
        self.in_flight.is_some()
    }

    /// The last entry of the log, or the last entry of the snapshot that replaced the log.
    pub fn last_raft_index(&self) -> RaftIndex {
        self.log.last
    }

    /// The number of segments, including the tail, but without spares.
    pub fn segments(&self) -> usize {
        self.sealed.len() + 1
    }

    /// The last entry that a snapshot must contain so that the oldest segment can be retired. `None` if there is only the tail.
    pub fn oldest_sealed_end(&self) -> Option<RaftIndex> {
        self.sealed.front().map(|segment| segment.max_raft_index)
    }

    pub fn identity(&self) -> Identity {
        self.identity
    }

    /// The directory of the log.
    pub fn medium(&self) -> &M {
        &self.medium
    }

    pub const fn options(&self) -> WalOptions {
        self.options
    }
}

/// A frame under construction.
pub struct FrameBuilder<'a, M: Medium> {
    wal: &'a mut Wal<M>,
    changes: LogChanges,
}

impl<M: Medium> FrameBuilder<'_, M> {
    fn last(&self) -> RaftIndex {
        self.changes.last.unwrap_or(self.wal.log.last)
    }

    /// Begins a record, and returns the function that appends its bytes.
    #[inline]
    fn record(&mut self) -> impl FnMut(&[u8]) {
        self.changes.records += 1;
        |bytes| self.wal.tail.pages.extend_from_slice(bytes)
    }

    /// Adds an entry. As in raft, it replaces the entry with the same index and all entries after that.
    ///
    /// # Panics
    /// If entries are missing between the last entry and this one.
    pub fn push_entry(&mut self, entry: &EntryRef<'_>) {
        assert!(entry.index > RaftIndex::ZERO && entry.index <= self.last().next(), "a gap in the raft log");
        record::encode_entry(self.record(), entry);
        self.changes.first_entry.get_or_insert(entry.index);
        self.changes.first_kept = Some(self.changes.first_kept.map_or(entry.index, |first| first.min(entry.index)));
        self.changes.last = Some(entry.index);
        self.changes.max = self.changes.max.max(entry.index);
        self.changes.term = self.changes.term.max(entry.term);
    }

    pub fn push_hard_state(&mut self, state: &HardState) {
        record::encode_hard_state(self.record(), state);
        self.changes.hard_state = Some(*state);
        self.changes.term = self.changes.term.max(state.term);
    }

    /// Records that a snapshot of this node is published. Recovery only uses snapshots with such a marker.
    ///
    /// # Panics
    /// If the snapshot contains entries that the log doesn't have.
    pub fn push_snapshot_taken(&mut self, marker: SnapshotMarker) {
        assert!(marker.index > RaftIndex::ZERO && marker.index <= self.last(), "a snapshot ahead of the log");
        record::encode_snapshot_marker(self.record(), &marker, false);
        self.changes.snapshot = Some(marker);
    }

    /// Records that a snapshot from the leader is published, and replaces the log. The next entry follows the snapshot.
    pub fn push_snapshot_received(&mut self, marker: SnapshotMarker) {
        assert!(marker.index > RaftIndex::ZERO, "a snapshot of nothing");
        record::encode_snapshot_marker(self.record(), &marker, true);
        self.changes.snapshot = Some(marker);
        self.changes.first_kept = None;
        self.changes.last = Some(marker.index);
        self.changes.max = self.changes.max.max(marker.index);
        self.changes.term = self.changes.term.max(marker.term);
    }

    /// The size of the frame on disk with the records so far. It must not exceed [`Wal::frame_limit_bytes`].
    pub fn bytes(&self) -> u64 {
        align_frame(self.wal.tail.frame().len() as u64)
    }

    /// Whether the frame has no records.
    pub fn is_empty(&self) -> bool {
        self.changes.records == 0
    }

    /// Appends the frame to the log.
    ///
    /// # Panics
    /// If the frame has no records.
    pub fn finish(self) -> Result<Appended, AppendError> {
        self.wal.append(&self.changes)
    }
}
