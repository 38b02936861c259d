//! Creates snapshots and merges their layers.
//!
//! The state is captured in slices between turns, which share long values with the key space. A blocking thread sorts the items
//! and writes the file. Items that don't fit into memory are sorted in a temporary file. The marker, a record that names the
//! snapshot, is appended to the log after the file has its final name, and older snapshots are removed after the marker is durable.
//! A failed snapshot loses no data, because the log still contains the entries.

use std::collections::BTreeMap;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use glommio::timer::Timer;
use ringd_storage::io::fs::{FsFile, FsMedium};
use ringd_storage::io::medium::Medium as _;
use ringd_storage::log::format::{Identity, SnapshotMarker};
use ringd_storage::log::prepare::is_no_space;
use ringd_storage::snapshot::{
    BLOCK_BYTES, Chunk, PUSH_BYTES, Publish, PublishStep, SnapshotError, SnapshotFault, SnapshotMeta, SnapshotReader,
    SnapshotWriter, SortedRuns,
};

use super::driver::LocalMember;
use crate::core::disk::log_manager::LogManager;
use crate::core::event::SnapshotSummary;
use crate::metrics::{LoopStep, nanos};
use crate::shell::host::{clock, executor};

/// Size of a slice, which takes much less than 100 µs.
const SLICE_BYTES: usize = 32 << 10;
/// Number of slices between two pauses.
const SLICES_PER_PAUSE: usize = 8;
/// Pause between slices, which limits capturing to 250 MB/s. This takes less than a third of the event loop's time, and is
/// faster than writing.
const CAPTURE_PAUSE: Duration = Duration::from_millis(1);
/// The number of blocks in about one write.
const BLOCKS_PER_PAUSE: u64 = PUSH_BYTES / BLOCK_BYTES as u64;
/// Pause after these blocks, which limits writing to 120 MB/s, so that syncs of the log are not delayed.
const WRITE_PAUSE: Duration = Duration::from_millis(8);
/// Pause between steps of freeing a file, which limits freeing to 100 MB/s. Twice this rate delayed the log.
pub(super) const GIVE_BACK_PAUSE: Duration = Duration::from_millis(40);
/// Interval for checking whether the names of merged layers were removed.
const REMOVAL_POLL: Duration = Duration::from_millis(5);
/// Captured items move to the temporary file in parts of at least this fraction of the capacity for fixed memory.
const RUN_DIVISOR: u64 = 64;

/// The captured items of a snapshot.
#[derive(Default)]
struct CapturedItems {
    chunks: Vec<Chunk>,
    /// The size of `chunks` with their shared values, which they keep in memory even after a compaction.
    bytes: u64,
    /// The items that have left the memory. After an error, the snapshot fails, and further items are dropped.
    runs: Option<io::Result<SortedRuns<FsFile>>>,
}

impl CapturedItems {
    /// Moves the chunks to the temporary file. Blocks the thread.
    fn spill(self, medium: &FsMedium) -> io::Result<SortedRuns<FsFile>> {
        let mut runs = self.runs.unwrap_or_else(|| SortedRuns::create(medium))?;
        runs.add_chunks(self.chunks).map(|()| runs)
    }
}

/// Creates snapshots when the node requests them.
pub async fn run(member: Rc<LocalMember>, identity: Identity) {
    loop {
        member.snapshots.capture_begun.wait().await;
        if !member.node.borrow().capturing() {
            continue;
        }

        let begun = clock::monotonic();
        let (items, done) = capture(&member).await;

        let meta = SnapshotMeta {
            identity,
            marker: SnapshotMarker { index: done.index, term: done.term },
            etcd_index: done.etcd_index,
            voters: done.voters.clone(),
            learners: done.learners.clone(),
            items: 0,
            base: done.base,
            created: clock::now(),
        };
        let medium = member.disk.snapshots();
        let (values, mut pace) = (member.values.files.borrow().all(), pace(Arc::clone(&member.disk.hurry)));
        let written = glommio::executor().spawn_blocking(move || write(meta, items, medium, values, &mut pace)).await;

        match &written {
            Ok((name, bytes, synced_in)) => {
                member.metrics.snapshot_sync.observe(nanos(*synced_in));
                member.metrics.snapshot.observe(nanos(begun.elapsed()));
                member.metrics.snapshot_saved.set(clock::now().get());
                let milliseconds = begun.elapsed().as_millis();
                tracing::info!(file = name, bytes, milliseconds, "saved snapshot at index {}", done.index);
            }
            Err(error) => {
                tracing::error!(
                    "{error}; no data is lost, because the log contains it, and a later snapshot will be tried"
                );
            }
        }

        if member.change(|core| core.snapshot_ended(&done, written.as_ref().err())) {
            member.values.is_suspicious.set(true);
        }
    }
}

/// Merges layers when the log manager requests it.
pub async fn merge(member: Rc<LocalMember>) {
    loop {
        member.disk.merge_wanted.wait().await;
        let Some(name) = member.disk.change(LogManager::next_merge) else { continue };

        let begun = clock::monotonic();
        let medium = member.disk.snapshots();
        let mut pace = pace(Arc::clone(&member.disk.hurry));
        let merged = glommio::executor()
            .spawn_blocking(move || {
                let layers = SnapshotReader::open(&medium, &name)?;
                let (file, bytes) = Publish::merging(medium, &layers).run(&mut pace, &mut |_| {})?;
                Ok::<_, SnapshotError>((file, bytes, layers))
            })
            .await;

        match &merged {
            Ok((file, bytes, _)) => {
                let milliseconds = begun.elapsed().as_millis();
                tracing::info!(file, bytes, milliseconds, "merged the layers of a snapshot");
            }
            Err(SnapshotError { fault: SnapshotFault::Io(source), .. }) if is_no_space(source) => {
                tracing::warn!("there is no space to merge the layers of a snapshot, so they remain separate");
            }
            Err(error) => {
                tracing::error!(
                    "{error}; a new snapshot with the whole state follows, so that it doesn't depend on these layers"
                );
            }
        }

        if member.change(|core| core.merge_ended(merged.as_ref().map(|(_, _, layers)| layers.meta().marker))) {
            member.values.is_suspicious.set(true);
        }

        let layers = merged.ok().map(|(_, _, layers)| layers);
        // If space is short, the old layers are freed at once.
        let layers = layers.filter(|layers| member.disk.log.borrow().can_free_slowly(layers.bytes()));
        if let Some(layers) = layers {
            give_back(&member, layers).await;
        }
    }
}

/// Frees the space of merged layers slowly, after their names were removed.
async fn give_back(member: &LocalMember, layers: SnapshotReader<FsFile>) {
    while member.disk.log.borrow().retains() {
        Timer::new(REMOVAL_POLL).await;
    }
    let given = glommio::executor().spawn_blocking(move || {
        let mut rest = || std::thread::sleep(GIVE_BACK_PAUSE);
        layers.layers().try_for_each(|layer| layer.file().release_space(&mut rest))
    });
    if let Err(error) = given.await {
        tracing::warn!("cannot free the space of old layers in small parts: {error}");
    }
}

/// Creates the function that is called after each block.
fn pace(hurry: Arc<AtomicBool>) -> impl FnMut() + Send {
    let mut blocks = 0_u64;
    move || {
        blocks += 1;
        if blocks.is_multiple_of(BLOCKS_PER_PAUSE) && !hurry.load(Ordering::Relaxed) {
            std::thread::sleep(WRITE_PAUSE);
        }
    }
}

/// Captures the state in slices, between which other tasks run. Pauses limit the share of the event loop, unless the log needs
/// the snapshot soon.
async fn capture(member: &Rc<LocalMember>) -> (CapturedItems, SnapshotSummary) {
    let memory_max = member.memory.process.size.get().capacity().fixed;
    let (mut items, mut slices) = (CapturedItems::default(), 0_usize);
    loop {
        let mut chunk = Chunk::from(Vec::with_capacity(SLICE_BYTES + (SLICE_BYTES >> 2)));
        let begun = clock::monotonic();
        let done = member.node.borrow_mut().capture_chunk(&mut chunk, SLICE_BYTES);
        chunk.items.shrink_to_fit();
        member.metrics.step(LoopStep::Capture, begun.elapsed());
        items.bytes += chunk.bytes() as u64;
        items.chunks.push(chunk);
        if let Some(done) = done {
            return (items, done);
        }
        slices += 1;
        let may_pause = slices.is_multiple_of(SLICES_PER_PAUSE);
        // Sorting small items needs almost their size again.
        let lacks_memory = || items.runs.is_some() || member.node.borrow().memory() + 2 * items.bytes > memory_max;
        if may_pause && items.bytes >= memory_max / RUN_DIVISOR && lacks_memory() {
            let medium = member.disk.snapshots();
            let runs = glommio::executor().spawn_blocking(move || items.spill(&medium)).await;
            items = CapturedItems { runs: Some(runs), ..CapturedItems::default() };
        } else if may_pause && !member.disk.hurry.load(Ordering::Relaxed) {
            Timer::new(CAPTURE_PAUSE).await;
        } else {
            executor::yield_now().await;
        }
    }
}

/// Sorts the items, writes the file and gives it its final name. Blocks the thread. Returns the name, the size, and the
/// duration of the sync.
fn write(
    meta: SnapshotMeta,
    items: CapturedItems,
    medium: FsMedium,
    values: BTreeMap<u32, FsFile>,
    pace: &mut dyn FnMut(),
) -> Result<(String, u64, Duration), SnapshotError> {
    let publish = if items.runs.is_some() {
        let file = medium.path_of(&meta.file_name());
        let runs = items.spill(&medium).map_err(|source| SnapshotError { file, offset: 0, fault: source.into() })?;
        Publish::from_runs(medium, meta, runs)
    } else {
        let mut writer = SnapshotWriter::new(meta);
        items.chunks.into_iter().for_each(|chunk| writer.push(chunk));
        writer.into_publish(medium)
    };
    let (mut last, mut synced_in) = (clock::monotonic(), Duration::ZERO);
    let (name, bytes) = publish.with_value_files(values).run(pace, &mut |step| {
        let took = std::mem::replace(&mut last, clock::monotonic()).elapsed();
        if step == PublishStep::SyncFile {
            synced_in = took;
        }
    })?;
    Ok((name, bytes, synced_in))
}
