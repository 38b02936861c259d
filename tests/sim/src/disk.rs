//! A host's disk in memory: the directories of the log and of the snapshots, and the faults that can happen to them.
//!
//! | data | possible faults |
//! |---|---|
//! | unsynced bytes | After a power cut, each 512-byte sector has any of the states since its last sync. |
//! | unsynced file names | After a power cut, any subset of the changes since the last sync of the directory survives. |
//! | bytes of a failed sync | As after a power cut: the kernel has dropped the pages, and the disk has some of them. |
//! | synced log | One bit changes, or one sector in the newest segment is zeroed. |
//! | synced snapshots | One bit changes. |
//! | free space | Some disks are small, and any disk can be full for a while. The partial file of a failed allocation stays. |
//! | whole disk | It is replaced by an empty one, and may return (`lost_disks.rs`). |
//!
//! File lengths are durable at once.
//!
//! Two sectors are never zeroed: the last sector of the log, and in a recycled segment the one in which the last frame
//! begins. No log could notice either loss. If the last frame vanishes completely, the log looks as if the frame had
//! never been written. If only its header is lost, the rest of the frame looks like old data of the recycled segment.
//!
//! Damage and replaced disks affect one member at a time, because raft can lose data that a majority has forgotten.
//! Until that member has caught up, no other one loses the end of its log. Otherwise each of the two would wait for the
//! other before it votes (see `src/core/raft/vote_guard.rs`).

use ringd_storage::dir::history_files::former_name;
use ringd_storage::ids::{MemberId, Term};
use ringd_storage::io::damage::DamageList;
use ringd_storage::io::medium::Medium;
use ringd_storage::io::memory::{MemoryMedium, Surviving};
use ringd_storage::log::format::{FrameHeader, SEGMENT_FLAG_ZEROED, SegmentHeader, SnapshotMarker};
use ringd_storage::log::record::{Entry, Records};
use ringd_storage::log::recover::{contents, inspect_listing};
use ringd_storage::log::salvage::Contents;
use ringd_storage::log::verdict::Reason;
use ringd_storage::log::walk::{Visitor, walk};
use ringd_storage::snapshot::{verify, verify_blocks};

use crate::rng::Rng;

const SECTOR_BYTES: usize = 512;
/// About the size of one frame. Half of the bit flips in logs happen in these last bytes.
const TAIL_BYTES: u64 = 200;

/// The positions of the frames in the newest segment.
#[derive(Default)]
struct FrameRanges {
    ranges: Vec<(usize, usize)>,
    is_recycled: bool,
}

impl Visitor for FrameRanges {
    fn segment(&mut self, _path: &str, header: &SegmentHeader, _bytes: u64) {
        *self = Self { ranges: Vec::new(), is_recycled: header.flags & SEGMENT_FLAG_ZEROED == 0 };
    }

    fn frame(&mut self, offset: u64, frame: &FrameHeader, _records: Records<'_>) -> Result<(), Reason> {
        self.ranges.push((offset as usize, (offset + frame.total_bytes()) as usize));
        Ok(())
    }
}

/// The names of the files that end with `ending`, in alphabetical order.
fn files(directory: &MemoryMedium, ending: &str) -> Vec<String> {
    let names = directory.list().expect("a directory in memory can be listed");
    names.into_iter().filter(|name| name.ends_with(ending)).collect()
}

/// A copy of a directory in which the history files have their former names, or the directory itself if it has none.
pub fn with_history(directory: &MemoryMedium) -> MemoryMedium {
    if files(directory, ".history").is_empty() {
        return directory.clone();
    }

    let copy = MemoryMedium::new();
    for name in files(directory, "") {
        copy.put_file(former_name(&name).unwrap_or(&name), directory.contents(&name).expect("the file was listed"));
    }
    copy
}

/// The snapshot of a disk, the entries after it, the term and the vote.
pub(crate) type Recoverable = (Option<SnapshotMarker>, Vec<Entry>, Term, MemberId);

#[derive(Default)]
pub struct SimDisk {
    /// The directory `wal`.
    pub wal: MemoryMedium,
    /// The directory `snap`.
    pub snap: MemoryMedium,
    /// The snapshots in which [`Self::flip`] has hit a value outside of the blocks.
    with_flipped_values: Vec<String>,
    /// The size that both directories share. `None` for no limit.
    size: Option<u64>,
    /// Other programs have taken all free space.
    is_full: bool,
}

impl SimDisk {
    pub fn new(size: Option<u64>) -> Self {
        let disk = Self { size, ..Self::default() };
        disk.join();
        disk
    }

    /// Cuts the power. None, all or a random part of the unsynced writes survive.
    pub fn power_cut(&mut self, rng: &mut Rng) {
        let style = rng.below(4);
        let mut survive = |what: Surviving<'_>| match (style, what) {
            (0, _) => 0,
            (1, _) => u32::MAX,
            (_, Surviving::Sector { writes, .. }) => rng.below(u64::from(writes) + 1) as u32,
            (_, Surviving::Name(_)) => rng.below(2) as u32,
        };
        self.power_cut_with(&mut survive);
    }

    /// Cuts the power. `survive` selects the version of each unsynced sector and name that survives.
    pub fn power_cut_with(&mut self, survive: &mut dyn FnMut(Surviving<'_>) -> u32) {
        self.wal = self.wal.crash(survive);
        self.snap = self.snap.crash(survive);
        self.join();
    }

    fn segments(&self) -> Vec<String> {
        files(&self.wal, ".wal")
    }

    /// Changes one bit in the written part of a segment or snapshot. Returns where. Half of the flips in logs are near
    /// the end, where recovery cuts the log instead of refusing it.
    pub fn flip(&mut self, rng: &mut Rng) -> Option<String> {
        let snapshots = files(&self.snap, ".snap");
        let in_snapshot = !snapshots.is_empty() && rng.chance(300_000);
        let (medium, names) = if in_snapshot { (&self.snap, snapshots) } else { (&self.wal, self.segments()) };
        if names.is_empty() {
            return None;
        }
        let in_tail = !in_snapshot && rng.chance(500_000);
        let name = if in_tail { names.last()? } else { rng.pick(&names) };
        let bytes = medium.contents(name)?;
        let written = bytes.iter().rposition(|byte| *byte != 0)? as u64 + 1;
        let from = if in_tail { written.saturating_sub(TAIL_BYTES) } else { 0 };
        let (offset, bit) = (rng.range(from, written), rng.below(8) as u8);
        let text = medium.flip_bit(name, offset, bit).then(|| format!("{name} offset {offset} bit {bit}"))?;

        if in_snapshot && verify_blocks(medium, name).is_ok() && verify(medium, name).is_err() {
            self.with_flipped_values.push(name.clone());
        }
        Some(text)
    }

    /// Whether a snapshot still exists in which [`Self::flip`] has hit a value.
    pub fn has_flipped_value(&self) -> bool {
        files(&self.snap, ".snap").iter().any(|name| self.with_flipped_values.contains(name))
    }

    /// Zeroes one sector of the newest segment that has bytes of a frame. Returns where, or `None` if no sector may be
    /// lost. The comment at the top of this file says which are spared.
    pub fn lose_sector(&mut self, rng: &mut Rng) -> Option<String> {
        let name = self.segments().pop()?;
        let mut bytes = self.wal.contents(&name)?;
        let mut frames = FrameRanges::default();
        walk(&self.wal, &mut frames).ok()?;
        let (last_begin, end) = *frames.ranges.last()?;
        let last_written = end - 1 - bytes[..end].iter().rev().position(|byte| *byte != 0)?;
        let has_frame_bytes = |sector: usize| {
            let (begin, end) = (sector * SECTOR_BYTES, (sector + 1) * SECTOR_BYTES);
            let of_sector =
                |(from, to): &(usize, usize)| bytes[begin.max(*from)..end.min(*to).max(begin.max(*from))].iter();
            frames.ranges.iter().any(|range| of_sector(range).any(|byte| *byte != 0))
        };
        let is_spared = |sector: usize| {
            sector == last_written / SECTOR_BYTES || frames.is_recycled && sector == last_begin / SECTOR_BYTES
        };
        let first = frames.ranges[0].0 / SECTOR_BYTES;
        let sectors: Vec<usize> = (first..last_written / SECTOR_BYTES)
            .filter(|sector| has_frame_bytes(*sector) && !is_spared(*sector))
            .collect();
        if sectors.is_empty() {
            return None;
        }
        let sector = *rng.pick(&sectors);
        bytes[sector * SECTOR_BYTES..(sector + 1) * SECTOR_BYTES].fill(0);
        self.wal.put_file(&name, bytes);
        Some(format!("{name} sector {sector}"))
    }

    /// What a start would recover, unless it would refuse the disk.
    pub(crate) fn recoverable(&self) -> Option<Recoverable> {
        let Contents { snapshot, entries, hard_state, .. } = contents(&self.wal, &self.snap).ok()?;
        Some((snapshot.map(|(meta, _)| meta.marker), entries, hard_state.term, hard_state.vote))
    }

    /// Whether recovery names damage in the log, and still has exactly what it had from the `intact` disk.
    pub(crate) fn reports_damage_and_has(&self, intact: Option<Recoverable>) -> bool {
        let (Some(mut intact), Some(found)) = (intact, self.recoverable()) else { return false };

        // A power cut may have left a snapshot without its marker, which a hole at that place makes usable.
        let is_last = |entry: &Entry| found.0 == Some(SnapshotMarker { index: entry.index, term: entry.term });
        if let Some(last) = intact.1.iter().position(is_last) {
            (intact.0, intact.1) = (found.0, intact.1.split_off(last + 1));
        }

        let skipped = DamageList::default();
        inspect_listing(&self.wal, &self.snap, &skipped).is_ok() && !skipped.is_empty() && found == intact
    }

    pub fn newest_segment(&self) -> Option<String> {
        self.segments().pop()
    }

    /// The offset of the last byte that is not 0.
    pub fn last_written(&self, segment: &str) -> Option<u64> {
        self.wal.contents(segment)?.iter().rposition(|byte| *byte != 0).map(|at| at as u64)
    }

    /// Changes one bit in every snapshot, or only in the newest one.
    pub fn damage_snapshots(&self, only_newest: bool) {
        let names = self.snap.list().expect("a directory in memory can be listed");
        let skipped = if only_newest { names.len().saturating_sub(1) } else { 0 };
        for name in &names[skipped..] {
            self.snap.flip_bit(name, 20, 0);
        }
    }

    /// A disk with all that was written to this one.
    pub(crate) fn copy(&self) -> Self {
        let [wal, snap] = [&self.wal, &self.snap].map(|directory| directory.crash(&mut |_| u32::MAX));
        let copy =
            Self { wal, snap, with_flipped_values: self.with_flipped_values.clone(), size: self.size, is_full: false };
        copy.join();
        copy
    }

    pub fn replace(&mut self) {
        *self = Self::new(self.size);
    }

    /// Lets other programs take all free space, or return it.
    pub fn fill(&mut self, is_full: bool) {
        self.is_full = is_full;
        self.join();
    }

    /// Whether the member can have less than `bytes` at the moment.
    pub(crate) fn is_smaller_than(&self, bytes: u64) -> bool {
        self.is_full || self.size.is_some_and(|size| size < bytes)
    }

    /// Makes both directories share the space of one disk.
    fn join(&self) {
        self.snap.share_disk(&self.wal);
        self.wal.set_capacity(if self.is_full { Some(0) } else { self.size });
    }
}
