//! The snapshot files from which a member reads values: their names, references and descriptors.
//!
//! Current values are in memory while they fit. A start and a snapshot from the leader leave long values in their files, from which
//! `loading.rs` reads them afterwards. Replaced values leave the memory once a snapshot has them, and current ones when memory is
//! short. Keys refer to a file by a number.
//!
//! [`crate::disk::retention`] removes the names of old files, but a file keeps its disk space until it is closed.
//!
//! Invariants:
//! 1. A file is open while the node refers to a value in it, and is closed soon afterwards.
//! 2. A file with a whole state replaces all older files, whether it comes from a snapshot, a merge or the leader. All
//!    references then move to newer files, or their values into memory.
//! 3. A snapshot has at most [`layers_limit`] files, so that [`descriptors_needed`] are enough.
//!
//! The caller repeats [`SnapshotFiles::step`], and runs the blocking work on another thread.

use std::collections::BTreeMap;
use std::io;

use ringd_storage::io::medium::{Medium, StoredFile};
use ringd_storage::log::format::SnapshotMarker;
use ringd_storage::mutation::{self, Mutation};
use ringd_storage::payload::detached::{ValueLocation, is_detached};
use ringd_storage::payload::item_class::ItemClass;
use ringd_storage::snapshot::{LayerReader, Merged, SnapshotError, SnapshotFault, SnapshotReader, snapshot_name};

use super::loading::{Batch, Loader};
use super::retention::LAYERS_MAX;
use super::snapshot_check::{BlockCheck, BlockCheckResult, SnapshotCheck};
use crate::node::{DiskPosition, Node};
use crate::v3::KeyValue;

/// Size of the items that are read from a file at once.
const BATCH_BYTES: usize = 64 << 10;
/// Number of values that are moved at once, which takes less than a tenth of a millisecond.
const SLICE_ITEMS: usize = 128;
/// Layers are merged at this number even if few descriptors are available.
const LAYERS_MIN: usize = 8;
/// The descriptors of a file: two for reading values, one for a merge, and the rest for transfers and searches. The last ones
/// are rarely all in use, which leaves room for the log and the executor.
const DESCRIPTORS_PER_FILE: u64 = 8;
/// Snapshot files get this fraction of the descriptors of the process.
const DESCRIPTORS_DIVISOR: u64 = 8;

/// The number of layers above which they are merged, in a process that may open `descriptors` files.
#[must_use]
pub fn layers_for(descriptors: u64) -> usize {
    let layers = descriptors / DESCRIPTORS_DIVISOR / DESCRIPTORS_PER_FILE / 2;
    usize::try_from(layers).unwrap_or(usize::MAX).clamp(LAYERS_MIN, LAYERS_MAX)
}

/// The number of files at which no further layer is written. Snapshots continue during a merge, so this is above `layers`.
#[must_use]
pub fn layers_limit(layers: usize) -> usize {
    layers.max(LAYERS_MIN).saturating_mul(2)
}

/// The descriptors that a member needs apart from its connections, if it merges more than `layers` layers.
#[must_use]
pub fn descriptors_needed(layers: usize) -> u64 {
    layers_limit(layers) as u64 * DESCRIPTORS_PER_FILE
}

/// Which values leave the memory.
#[derive(Clone, Copy, Debug)]
pub struct PlacementPolicy {
    /// If keys and values need more memory, values move to files until three quarters of this limit are used.
    pub memory_max: u64,
    /// Shorter values stay in memory.
    pub value_bytes_min: usize,
}

/// A file with values.
#[derive(Debug)]
pub struct OpenFile<F> {
    pub file: F,
    pub path: String,
    pub bytes: u64,
    marker: SnapshotMarker,
    /// Whether the file doesn't belong to the newest snapshot any more.
    is_replaced: bool,
}

/// Whether the references were moved to a file of the newest snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LayerState {
    Unplaced,
    /// The memory has some of the current values in this file.
    Cached,
    Placed,
    /// The file couldn't be read. It is tried again after the next snapshot.
    Failed,
}

/// An item with a long value.
struct LongItem {
    key: Vec<u8>,
    item: Vec<u8>,
}

/// The work in progress.
enum Stage<F: StoredFile> {
    Idle,
    /// References move to the file with this number.
    Placing {
        marker: SnapshotMarker,
        number: u32,
        /// The state of the file afterwards.
        result: LayerState,
        batch: std::vec::IntoIter<LongItem>,
        /// `None` while a job reads the next batch, and at the end of the file.
        rest: Option<Box<Merged<F>>>,
    },
    /// Values that only replaced files contain return to the memory.
    Keeping {
        position: Option<DiskPosition>,
        reading: Vec<KeyValue>,
    },
}

/// What the caller of [`SnapshotFiles::step`] does next.
pub enum Step<M: Medium> {
    /// Nothing, until [`SnapshotFiles::has_work`] is true.
    Idle,
    /// Let other tasks run, and take another step.
    Again,
    /// Run the job, and pass its result to [`SnapshotFiles::finish`] before the next step.
    Read(ReadJob<M>),
    /// Drop the file with this number, which may block while its space is freed.
    Close(u32, OpenFile<M::File>),
}

/// Work for a thread that may block.
pub struct ReadJob<M: Medium>(Task<M>);

enum Task<M: Medium> {
    Open { medium: M, marker: SnapshotMarker, number: u32, value_bytes_min: usize },
    Items(Box<Merged<M::File>>),
    Values(Vec<(M::File, ValueLocation)>),
    Batch(Vec<KeyValue>, BTreeMap<u32, M::File>),
}

/// The result of a [`ReadJob`].
pub struct ReadResult<F: StoredFile>(Result<Found<F>, SnapshotError>);

enum Found<F: StoredFile> {
    File(OpenFile<F>, Box<Merged<F>>),
    /// The next items, and the rest of the file if there is one.
    Items(Vec<LongItem>, Option<Box<Merged<F>>>),
    Values(Vec<Option<Vec<u8>>>),
    Batch(Batch),
}

impl<F: StoredFile> OpenFile<F> {
    fn new(layer: &LayerReader<F>) -> Self {
        let (file, path) = (layer.file().clone(), layer.path().to_owned());
        Self { file, path, bytes: layer.bytes(), marker: layer.meta().marker, is_replaced: false }
    }
}

impl<M: Medium> ReadJob<M> {
    /// Performs the work.
    #[must_use]
    pub fn run(self) -> ReadResult<M::File> {
        ReadResult(match self.0 {
            Task::Open { medium, marker, number, value_bytes_min } => {
                LayerReader::open(&medium, &snapshot_name(marker)).and_then(|layer| {
                    let file = OpenFile::new(&layer);
                    let items = SnapshotReader::alone(layer).items_with_locations(number, value_bytes_min)?;
                    Ok(Found::File(file, Box::new(items)))
                })
            }
            Task::Items(items) => read_items(items),
            Task::Batch(versions, files) => Ok(Found::Batch(Batch::read(versions, |number| &files[&number]))),
            Task::Values(values) => {
                Ok(Found::Values(values.iter().map(|(file, location)| location.read(file).ok()).collect()))
            }
        })
    }
}

/// Reads the next keys with long values.
fn read_items<F: StoredFile>(mut rest: Box<Merged<F>>) -> Result<Found<F>, SnapshotError> {
    let (mut batch, mut bytes) = (Vec::new(), 0);
    while bytes < BATCH_BYTES {
        let Some((key, item)) = rest.next()? else { return Ok(Found::Items(batch, None)) };
        if is_detached(item) && key.first() != Some(&(ItemClass::Event as u8)) {
            bytes += key.len() + item.len();
            batch.push(LongItem { key: key.to_vec(), item: item.to_vec() });
        }
    }
    Ok(Found::Items(batch, Some(rest)))
}

pub struct SnapshotFiles<M: Medium> {
    medium: M,
    policy: PlacementPolicy,
    open: BTreeMap<u32, OpenFile<M::File>>,
    next_number: u32,
    /// The files of the newest snapshot. The first one has a whole state.
    layers: BTreeMap<SnapshotMarker, LayerState>,
    /// The files from the leader that may still be installed, once for each arrival.
    received: Vec<SnapshotMarker>,
    /// The file of the last snapshot from the leader that the node has started to load.
    installing: Option<u32>,
    stage: Stage<M::File>,
    /// Whether [`Stage::Keeping`] has yet to run for the replaced files.
    must_keep_values: bool,
    loader: Loader,
    /// The values that `loader` has chosen, once they are read.
    loaded: Batch,
    has_work: bool,
    check: SnapshotCheck,
}

impl<M: Medium> SnapshotFiles<M> {
    /// `loaded` is the snapshot whose items the node has got from [`SnapshotReader::items_with_locations`], with 0 as the number
    /// of the first file.
    #[must_use]
    pub fn new(medium: M, policy: PlacementPolicy, loaded: Option<&SnapshotReader<M::File>>) -> Self {
        let files = loaded.into_iter().flat_map(SnapshotReader::layers).map(OpenFile::new);
        let open: BTreeMap<_, _> = (0..).zip(files).collect();
        open.values().for_each(|open| open.file.expect_random_reads());
        Self {
            medium,
            policy,
            next_number: open.last_key_value().map_or(0, |(number, _)| number + 1),
            layers: open.values().map(|open| (open.marker, LayerState::Placed)).collect(),
            open,
            received: Vec::new(),
            installing: None,
            stage: Stage::Idle,
            must_keep_values: false,
            loader: Loader::new(),
            loaded: Batch::default(),
            has_work: true,
            check: SnapshotCheck::default(),
        }
    }

    pub const fn policy(&self) -> PlacementPolicy {
        self.policy
    }

    /// Changes [`PlacementPolicy::memory_max`].
    pub const fn set_memory_max(&mut self, bytes: u64) {
        (self.policy.memory_max, self.has_work) = (bytes, true);
        self.loader.limit_changed();
    }

    /// Frees the saved values that a turn has replaced, and checks whether further values can leave or enter the memory.
    pub(crate) fn note_memory(&mut self, node: &mut Node) {
        self.has_work |= node.mvcc_mut().release_some().is_more()
            || node.mvcc().is_repacking()
            || self.is_load_due(node)
            || node.mvcc().may_have_replaced_values()
                && self.layers.values().any(|state| *state == LayerState::Unplaced);
    }

    fn is_load_due(&self, node: &Node) -> bool {
        !self.open.is_empty() && self.loader.is_due(node, self.policy.memory_max)
    }

    /// The file that a [`ValueLocation`] names.
    #[inline]
    #[must_use]
    pub fn get(&self, number: u32) -> Option<&OpenFile<M::File>> {
        self.open.get(&number)
    }

    /// All open files, for the writer of a snapshot.
    pub fn all(&self) -> BTreeMap<u32, M::File> {
        self.open.iter().map(|(number, open)| (*number, open.file.clone())).collect()
    }

    /// The number of files of the newest snapshot.
    pub fn layers(&self) -> usize {
        self.layers.len()
    }

    /// Whether files are open that don't belong to the newest snapshot. Their last references can end at any time, so callers
    /// take a step at regular intervals.
    pub fn has_replaced(&self) -> bool {
        self.open.values().any(|open| open.is_replaced)
    }

    /// Whether the next step may differ from [`Step::Idle`] because of a new file, replaced values or free memory.
    pub const fn has_work(&self) -> bool {
        self.has_work
    }

    /// The next step of the check of the newest snapshot, which reads about `budget_bytes`. Its result belongs to
    /// [`MemberCore::check_ended`](crate::node::turn::MemberCore::check_ended).
    #[doc(hidden)]
    pub fn next_check(&self, budget_bytes: u64) -> BlockCheck<M> {
        self.check.next(self.medium.clone(), self.layers.keys().copied(), budget_bytes)
    }

    /// Whether the check has read some files of the newest snapshot, but not all.
    #[doc(hidden)]
    pub const fn is_checking(&self) -> bool {
        self.check.is_in_pass()
    }

    /// See [`SnapshotCheck::finish`].
    pub(crate) fn check_ended(&mut self, result: BlockCheckResult) -> Option<(SnapshotError, bool)> {
        self.check.finish(result, |marker| self.layers.contains_key(&marker))
    }

    /// Reports a file that this member has written: a snapshot, or the result of a merge.
    pub(crate) fn written(&mut self, marker: SnapshotMarker, is_whole: bool) {
        if self.layers.first_key_value().is_some_and(|(whole, _)| marker < *whole) {
            return;
        }
        if is_whole {
            self.replace_up_to(marker);
        }

        for state in self.layers.values_mut().filter(|state| **state == LayerState::Failed) {
            *state = LayerState::Unplaced;
        }
        self.layers.insert(marker, LayerState::Unplaced);
        (self.must_keep_values, self.has_work) = (true, true);
    }

    /// Reports the result of a merge. If a crash has lost the marker of that snapshot, later ones aren't based on it.
    pub(crate) fn merged(&mut self, marker: SnapshotMarker) {
        if self.layers.contains_key(&marker) {
            self.written(marker, true);
        }
    }

    /// Reports a file from the leader. Even if the node doesn't install it, the file replaces a layer with the same name.
    pub(crate) fn received(&mut self, marker: SnapshotMarker) {
        self.received.push(marker);
        self.merged(marker);
    }

    fn replace_up_to(&mut self, whole: SnapshotMarker) {
        self.layers.retain(|marker, _| *marker > whole);
        self.received.retain(|marker| *marker > whole);
        self.open.values_mut().for_each(|open| open.is_replaced |= open.marker <= whole);
        if !matches!(self.stage, Stage::Placing { marker, .. } if marker > whole) {
            self.stage = Stage::Idle;
        }
    }

    /// Adds the file of a snapshot from the leader. Returns a function that may block, and returns the items for
    /// [`Node::install_item`].
    pub fn begin_install(
        &mut self,
        layer: LayerReader<M::File>,
    ) -> impl FnOnce() -> Result<Merged<M::File>, SnapshotError> + use<M> {
        let number = self.take_number();
        // The file counts as replaced until it is installed, so that it is closed if the installation is abandoned.
        self.open.insert(number, OpenFile { is_replaced: true, ..OpenFile::new(&layer) });
        self.installing = Some(number);
        let value_bytes_min = self.policy.value_bytes_min;
        move || SnapshotReader::alone(layer).items_with_locations(number, value_bytes_min)
    }

    /// Reports that the snapshot from [`Self::begin_install`] has replaced the state.
    pub(crate) fn installed(&mut self) {
        let number = self.installing.take().expect("an installation has begun");
        let marker = self.open[&number].marker;
        let arrivals = self.received.iter().filter(|received| **received == marker).count();
        self.replace_up_to(marker);

        let open = self.open.get_mut(&number).expect("the file is open");
        open.is_replaced = false;
        open.file.expect_random_reads();
        self.layers.insert(marker, LayerState::Placed);
        (self.loader, self.has_work) = (Loader::new(), true);

        // A second copy may have taken the name of the file that was loaded.
        if arrivals > 1 {
            self.written(marker, true);
        }
    }

    const fn take_number(&mut self) -> u32 {
        self.next_number += 1;
        self.next_number - 1
    }

    /// Does a short piece of work, or returns one that blocks.
    pub fn step(&mut self, node: &mut Node) -> Step<M> {
        if node.mvcc_mut().release_some().is_more() {
            return Step::Again;
        }
        match self.stage {
            Stage::Idle if !self.loaded.is_empty() => self.load_some(node),
            Stage::Idle => self.begin_stage(node),
            Stage::Placing { .. } => self.place_some(node),
            Stage::Keeping { .. } => self.keep_some(node),
        }
    }

    fn begin_stage(&mut self, node: &mut Node) -> Step<M> {
        // The items of a snapshot in progress may refer to any file.
        let is_capturing = node.capturing();
        let installing = self.installing.filter(|_| node.is_installing());
        let mut numbers = self.open.keys().copied().filter(|number| !is_capturing && Some(*number) != installing);
        if let Some(number) = numbers.find(|number| !node.uses_value_file(*number)) {
            return Step::Close(number, self.open.remove(&number).expect("the file is open"));
        }

        let mut replaced = self.open.iter().filter(|(_, open)| open.is_replaced);
        let must_move =
            replaced.any(|(number, _)| node.uses_value_file(*number)) && !mutation::is_on(Mutation::KeepReplacedFiles);
        let is_short = node.memory() > self.policy.memory_max;
        let is_due = |state: LayerState| match state {
            LayerState::Unplaced => is_short || must_move || node.mvcc().may_have_replaced_values(),
            LayerState::Cached => is_short,
            LayerState::Placed | LayerState::Failed => false,
        };
        if let Some((&marker, _)) = self.layers.iter().find(|(_, state)| is_due(**state)) {
            let (medium, number) = (self.medium.clone(), self.take_number());
            let result = if is_short { LayerState::Placed } else { LayerState::Cached };
            self.stage = Stage::Placing { marker, number, result, batch: Default::default(), rest: None };
            let value_bytes_min = self.policy.value_bytes_min;
            return Step::Read(ReadJob(Task::Open { medium, marker, number, value_bytes_min }));
        }

        if must_move && std::mem::take(&mut self.must_keep_values) {
            self.stage = Stage::Keeping { position: Some(DiskPosition::default()), reading: Vec::new() };
            return Step::Again;
        }

        if self.is_load_due(node) {
            let versions = self.loader.next_versions(node, self.policy.memory_max);
            return if versions.is_empty() {
                Step::Again
            } else {
                Step::Read(ReadJob(Task::Batch(versions, self.all())))
            };
        }
        if node.mvcc_mut().repack_some().is_more() {
            return Step::Again;
        }
        self.has_work = false;
        Step::Idle
    }

    fn load_some(&mut self, node: &mut Node) -> Step<M> {
        self.loaded.load_some(node);
        for state in self.layers.values_mut().filter(|state| **state == LayerState::Placed) {
            *state = LayerState::Cached;
        }
        Step::Again
    }

    fn place_some(&mut self, node: &mut Node) -> Step<M> {
        let Stage::Placing { marker, number, result, batch, rest } = &mut self.stage else {
            unreachable!("called by `step`")
        };
        if batch.len() > 0 {
            let older = self.open.iter().filter(|(other, open)| *other != number && open.marker <= *marker);
            let older: Vec<u32> = older.map(|(number, _)| *number).collect();
            let frees_memory = node.memory() > self.policy.memory_max / 4 * 3;
            if frees_memory {
                self.loader = Loader::after_eviction();
            } else {
                *result = LayerState::Cached;
            }

            for LongItem { key, item } in batch.take(SLICE_ITEMS) {
                node.place_value(&key, &item, &older, frees_memory);
            }
        } else if let Some(rest) = rest.take() {
            return Step::Read(ReadJob(Task::Items(rest)));
        } else {
            self.open[number].file.expect_random_reads();
            self.layers.insert(*marker, *result);
            self.stage = Stage::Idle;
        }
        Step::Again
    }

    fn keep_some(&mut self, node: &Node) -> Step<M> {
        let Stage::Keeping { position: Some(from), .. } = self.stage else {
            self.stage = Stage::Idle;
            return Step::Again;
        };
        let replaced: Vec<u32> = self.open.iter().filter(|(_, open)| open.is_replaced).map(|(n, _)| *n).collect();
        let (reading, position) = match from {
            DiskPosition::V3(slot) => {
                let (found, next) = node.mvcc().left_in_files(&replaced, slot);
                (found, Some(next.map_or(DiskPosition::V2(0), DiskPosition::V3)))
            }
            DiskPosition::V2(slot) => {
                let (found, next) = node.store().left_in_files(&replaced, slot);
                (found, next.map(DiskPosition::V2))
            }
        };

        let locations = reading.iter().map(|kv| kv.location().expect("the value is in a file"));
        let values: Vec<_> = locations.map(|location| (self.open[&location.file].file.clone(), location)).collect();
        self.stage = Stage::Keeping { position, reading };
        if values.is_empty() { Step::Again } else { Step::Read(ReadJob(Task::Values(values))) }
    }

    /// Processes the result of a [`Step::Read`].
    ///
    /// # Errors
    /// A file can't be read. Its values stay in memory or in older files.
    pub fn finish(&mut self, result: ReadResult<M::File>, node: &mut Node) -> Result<(), SnapshotError> {
        match (result.0, &mut self.stage) {
            (Ok(Found::File(file, items)), Stage::Placing { number, rest, .. }) => {
                self.open.insert(*number, file);
                *rest = Some(items);
            }
            (Ok(Found::Items(items, more)), Stage::Placing { batch, rest, .. }) => {
                (*batch, *rest) = (items.into_iter(), more);
            }
            (Ok(Found::Values(values)), Stage::Keeping { reading, .. }) => {
                // The file of a damaged value stays open until the value is restored or no longer needed.
                for whole in reading.drain(..).zip(values).filter_map(|(kv, value)| kv.with_value(&value?)) {
                    // During the read, a write may have passed the location on to a later version.
                    self.must_keep_values = true;
                    if whole.is_node() { node.store_mut().keep_value(&whole) } else { node.mvcc_mut().repair(whole) }
                }
            }
            (Ok(Found::Batch(batch)), _) => self.loaded = batch,
            (Err(error), &mut Stage::Placing { marker, .. }) => {
                self.layers.insert(marker, LayerState::Failed);
                self.stage = Stage::Idle;
                // The name is missing if a newer file has replaced this one.
                if !matches!(&error.fault, SnapshotFault::Io(source) if source.kind() == io::ErrorKind::NotFound) {
                    return Err(error);
                }
            }
            // A newer file has replaced the one that was read.
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use ringd_storage::ids::{ClusterId, EtcdIndex, MemberId, RaftIndex, Term, UnixNanos};
    use ringd_storage::io::memory::MemoryMedium;
    use ringd_storage::log::format::Identity;
    use ringd_storage::snapshot::{SnapshotMeta, SnapshotWriter};

    use super::*;

    const MARKER: SnapshotMarker = SnapshotMarker { index: RaftIndex::new(99), term: Term::new(2) };

    fn receive(files: &mut SnapshotFiles<MemoryMedium>) {
        let meta = SnapshotMeta {
            identity: Identity { cluster: ClusterId::new(1), member: MemberId::new(2) },
            marker: MARKER,
            etcd_index: EtcdIndex::new(99),
            voters: vec![MemberId::new(2)],
            learners: Vec::new(),
            items: 0,
            base: None,
            created: UnixNanos::ZERO,
        };
        SnapshotWriter::new(meta).publish(files.medium.clone(), &mut || {}).unwrap();
        files.received(MARKER);
    }

    #[test]
    fn no_values_move_to_a_merged_snapshot_whose_marker_was_lost() {
        let [base, lost, newest] = [1, 2, 3].map(|index| SnapshotMarker { index: RaftIndex::new(index), ..MARKER });
        let policy = PlacementPolicy { memory_max: u64::MAX, value_bytes_min: 1 };
        let mut files = SnapshotFiles::new(MemoryMedium::new(), policy, None);
        files.written(base, true);
        files.written(newest, false);

        files.merged(lost);
        assert!(files.layers.keys().eq(&[base, newest]));
        files.merged(newest);
        assert!(files.layers.keys().eq(&[newest]));
    }

    #[test]
    fn a_snapshot_that_arrives_again_during_its_installation_replaces_the_loaded_file() {
        for arrives_again in [false, true] {
            let policy = PlacementPolicy { memory_max: u64::MAX, value_bytes_min: 1 };
            let mut files = SnapshotFiles::new(MemoryMedium::new(), policy, None);
            receive(&mut files);
            drop(files.begin_install(LayerReader::open(&files.medium, &snapshot_name(MARKER)).unwrap()));

            if arrives_again {
                receive(&mut files);
            }
            files.installed();
            assert_eq!(files.has_replaced(), arrives_again);
        }
    }
}
