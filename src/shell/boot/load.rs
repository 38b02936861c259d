//! Recovers the log and the state.
//!
//! A separate thread reads the files once and passes the items of the snapshot to the event loop, which builds the
//! state in slices and serves other tasks in between. Items of a snapshot that turns out to be unusable are discarded.

use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::Duration;

use ringd_storage::io::damage::{Damage, DamageList};
use ringd_storage::io::fs::{FsFile, FsMedium};
use ringd_storage::io::medium::Medium as _;
use ringd_storage::log::recover::{Recovered, Selection, recover_listing};
use ringd_storage::log::wal::WalOptions;
use ringd_storage::snapshot::{LONG_VALUE_BYTES, SnapshotError, SnapshotMeta, SnapshotReader};

use super::{LoadSnapshotError, StartError};
use crate::core::state::install::{State, StateLoader};
use crate::core::v2::StoreOptions;
use crate::shell::host::{clock, executor, memory, supervisor};

/// Approximate size of a batch. Processing a batch takes much longer than passing it on.
const BATCH_BYTES: usize = 256 << 10;
/// Maximum number of batches in the queue, so that the thread can continue to read while the event loop is busy.
const BATCHES_MAX: usize = 8;
/// Time after which other tasks run.
const SLICE: Duration = Duration::from_micros(500);
/// How often to log the progress and to notify systemd.
const REPORT_EVERY: Duration = Duration::from_secs(5);

/// The number of bytes of a snapshot that were read, and its size.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LoadProgress {
    pub read: u64,
    pub total: u64,
}

/// The snapshot of a recovered state. Long values stay in its files until the member runs.
pub type LoadedSnapshot = Option<SnapshotReader<FsFile>>;

/// A message from the reading thread.
enum FromReader {
    /// A snapshot with these files begins. The items before it are discarded.
    Begin(SnapshotReader<FsFile>),
    Items(ItemBatch, LoadProgress),
}

/// Keys and values in one buffer.
#[derive(Default)]
struct ItemBatch {
    bytes: Vec<u8>,
    lengths: Vec<(usize, usize)>,
}

impl ItemBatch {
    fn push(&mut self, key: &[u8], value: &[u8]) {
        self.bytes.extend_from_slice(key);
        self.bytes.extend_from_slice(value);
        self.lengths.push((key.len(), value.len()));
    }

    fn iter(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        let mut rest = self.bytes.as_slice();
        self.lengths.iter().map(move |&(key, value)| {
            let (item, after) = rest.split_at(key + value);
            rest = after;
            item.split_at(key)
        })
    }
}

/// Recovers the log, and the state at the snapshot that recovery has chosen. Without a snapshot, the state is empty.
/// `on_progress` is called after each batch. Also returns the files that contain the long values of the state.
///
/// # Errors
/// The errors of [`recover_listing`], a snapshot with invalid items, or a process that needs more than `memory_max` bytes.
pub async fn recover(
    wal_dir: FsMedium,
    snap_dir: &FsMedium,
    (options, selection): (WalOptions, Selection),
    (store_options, memory_max): (&StoreOptions, u64),
    on_progress: impl Fn(LoadProgress),
) -> Result<(Recovered<FsMedium>, State, LoadedSnapshot), StartError> {
    let (sender, mut messages) = sync_channel(BATCHES_MAX);
    let skipped = DamageList::default();
    let (medium, listed) = (snap_dir.clone(), skipped.clone());
    // Spawned, because the thread must start before the result is awaited.
    let recovering = glommio::spawn_local(glommio::executor().spawn_blocking(move || {
        let mut read = |name: &str| read(&medium, name, &sender);
        recover_listing(wal_dir, &medium, options, selection, &mut read, &listed)
    }));

    let (mut loading, mut files) = (Ok(StateLoader::new(store_options)), None);
    let mut last_report = clock::monotonic();

    loop {
        let (receiver, message) = glommio::executor().spawn_blocking(move || next(messages)).await;
        messages = receiver;

        match message {
            None => break,
            Some(FromReader::Begin(of_snapshot)) => {
                (loading, files) = (Ok(StateLoader::new(store_options)), Some(of_snapshot));
            }
            Some(FromReader::Items(items, progress)) => {
                // After an invalid item, the rest of the snapshot is ignored.
                if let Ok(loader) = &mut loading
                    && let Err(reason) = load(loader, &items).await
                {
                    loading = Err(reason);
                }
                if let Some(used) = memory::used_above(memory_max) {
                    let loaded_percent = progress.read * 100 / progress.total.max(1);
                    return Err(StartError::Memory { loaded_percent, used_mib: used >> 20 });
                }

                on_progress(progress);
                if last_report.elapsed() > REPORT_EVERY {
                    last_report = clock::monotonic();
                    tracing::info!("reading the snapshot: {} of {} MiB", progress.read >> 20, progress.total >> 20);
                    supervisor::recovering().await;
                }
            }
        }
    }

    let recovered = recovering.await?;
    for Damage { file, offset, what } in skipped.take() {
        tracing::warn!(
            "skipped old entries that a snapshot contains, because {file} is damaged at offset {offset}: {what}. No data is \
             lost, but the key history of this member has a gap. Check the disk"
        );
    }

    let state = match &recovered.snapshot {
        None => State::empty(store_options),
        Some((_, name)) => loading
            .and_then(StateLoader::finish)
            .map_err(|reason| StartError::Load(LoadSnapshotError { file: snap_dir.path_of(name), reason }))?,
    };
    let files = files.filter(|_| recovered.snapshot.is_some());
    Ok((recovered, state, files))
}

/// Returns the next message, or `None` after the reading thread has ended. Blocks the calling thread.
fn next(messages: Receiver<FromReader>) -> (Receiver<FromReader>, Option<FromReader>) {
    let message = messages.recv().ok();
    (messages, message)
}

/// Adds items to the state in slices.
async fn load(loader: &mut StateLoader, items: &ItemBatch) -> Result<(), String> {
    let mut begun = clock::monotonic();
    for (key, value) in items.iter() {
        loader.item(key, value)?;
        if begun.elapsed() > SLICE {
            executor::yield_now().await;
            begun = clock::monotonic();
        }
    }
    Ok(())
}

/// Reads a snapshot and sends its items. Blocks the thread.
fn read(medium: &FsMedium, name: &str, messages: &SyncSender<FromReader>) -> Result<SnapshotMeta, SnapshotError> {
    let snapshot = SnapshotReader::open(medium, name)?;
    let total = snapshot.bytes();
    // Sending fails only if the start was aborted, and the process ends then.
    let send = |message| drop(messages.send(message));
    send(FromReader::Begin(snapshot.clone()));
    let (mut items, mut batch) = (snapshot.items_with_locations(0, LONG_VALUE_BYTES)?, ItemBatch::default());
    while let Some((key, value)) = items.next()? {
        batch.push(key, value);
        if batch.bytes.len() >= BATCH_BYTES {
            send(FromReader::Items(std::mem::take(&mut batch), LoadProgress { read: items.bytes_read(), total }));
        }
    }
    send(FromReader::Items(batch, LoadProgress { read: total, total }));
    Ok(snapshot.meta().clone())
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};
    use std::rc::Rc;

    use ringd_storage::ids::{ClusterId, EtcdIndex, MemberId, RaftIndex, Term, UnixNanos};
    use ringd_storage::log::format::{Identity, SnapshotMarker};
    use ringd_storage::log::wal::Wal;
    use ringd_storage::payload::v3::{Put, Write};
    use ringd_storage::snapshot::SnapshotWriter;

    use super::*;
    use crate::core::node::NodeStart;
    use crate::core::v3::ApplyContext;
    use crate::shell::host::executor;

    const IDENTITY: Identity = Identity { cluster: ClusterId::new(1), member: MemberId::new(1) };

    /// Writes a snapshot with `keys` keys.
    fn snapshot(medium: &FsMedium, keys: u32, term: u64) -> SnapshotMarker {
        let mut state = State::empty(&StoreOptions::default());
        let context = ApplyContext { at: UnixNanos::ZERO, term: Term::new(1), is_awaited: true };
        for key in 0..keys {
            let key = key.to_be_bytes();
            state.mvcc.apply(&Write::Put(Put::new(&key, &[7; LONG_VALUE_BYTES - 1])), context).unwrap().unwrap();
        }
        let marker = SnapshotMarker { index: RaftIndex::new(5), term: Term::new(term) };
        let mut writer = SnapshotWriter::new(SnapshotMeta {
            identity: IDENTITY,
            marker,
            etcd_index: EtcdIndex::ZERO,
            voters: vec![IDENTITY.member],
            learners: Vec::new(),
            items: 0,
            base: None,
            created: UnixNanos::ZERO,
        });
        let mut chunk = Vec::new();
        state.store.capture_begin(usize::MAX);
        while state.store.capture_step(&mut chunk, usize::MAX).is_more() {}
        state.mvcc.capture_begin();
        while state.mvcc.capture_step(&mut chunk, usize::MAX).is_more() {}
        writer.push_chunk(chunk);
        writer.publish(medium.clone(), &mut || {}).unwrap();
        marker
    }

    #[test]
    fn other_tasks_run_while_a_snapshot_is_loaded_and_progress_is_reported() {
        const KEYS: u32 = 60_000;
        let directory = tempfile::tempdir().unwrap();
        let open = |name: &str| {
            std::fs::create_dir(directory.path().join(name)).unwrap();
            FsMedium::open(&directory.path().join(name)).unwrap()
        };
        let (wal_dir, snap_dir) = (open("wal"), open("snap"));
        let options = WalOptions { segment_bytes: 1 << 20, epoch_seed: 3, ..WalOptions::default() };
        let mut wal = Wal::create(wal_dir.clone(), IDENTITY, options).unwrap();
        let marker = snapshot(&snap_dir, KEYS, 1);
        let mut frame = wal.begin();
        frame.push_snapshot_received(marker);
        frame.finish().unwrap();
        let ticket = wal.begin_sync().unwrap().unwrap();
        ticket.run().unwrap();
        wal.finish_sync(ticket);
        drop(wal);
        // The log doesn't refer to this snapshot. It is read first, because it is newer, and then discarded.
        snapshot(&snap_dir, 3, 2);
        let (turns, reports) = (Rc::new(Cell::new(0)), RefCell::new(Vec::new()));
        let (recovered, state) = executor::build().unwrap().run(async {
            let counted = Rc::clone(&turns);
            let other = glommio::spawn_local(async move {
                loop {
                    counted.set(counted.get() + 1);
                    glommio::timer::Timer::new(Duration::from_millis(1)).await;
                }
            });
            let on_progress = |progress| reports.borrow_mut().push(progress);
            let (recovered, state, _) = recover(
                wal_dir,
                &snap_dir,
                (options, NodeStart::selection(0)),
                (&StoreOptions::default(), u64::MAX),
                on_progress,
            )
            .await
            .unwrap();
            other.cancel().await;
            (recovered, state)
        });
        assert_eq!(recovered.snapshot.unwrap().0.marker, marker);
        assert_eq!(state.mvcc.keys(), u64::from(KEYS));
        assert!(turns.get() > 5, "{} turns", turns.get());
        let reports = reports.into_inner();
        let total = reports.last().unwrap().total;
        assert!(total > 10_000_000 && reports.last() == Some(&LoadProgress { read: total, total }), "{reports:?}");
        let of_larger: Vec<_> = reports.iter().filter(|progress| progress.total == total).collect();
        assert!(of_larger.len() > 20 && of_larger.is_sorted_by_key(|progress| progress.read), "{reports:?}");
    }
}
