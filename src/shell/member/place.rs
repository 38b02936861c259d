//! Moves values from memory to snapshot files when memory is short, and from old snapshot files to new ones after a merge.
//!
//! When the memory of the keys and values exceeds `ValueFiles::memory_max`, values that snapshot files contain are removed
//! from memory, until three quarters of this limit are used. The files are processed one after the other, in slices.
//! The next file is only opened if the memory still exceeds the whole limit.

use std::io;
use std::rc::Rc;

use glommio::timer::Timer;
use ringd_storage::fs::FsFile;
use ringd_storage::medium::StoredFile as _;
use ringd_storage::payload::ItemClass;
use ringd_storage::payload::detached::is_detached;
use ringd_storage::snapshot::{LayerReader, Merged, SnapshotError, SnapshotFault, SnapshotReader};

use super::driver::LocalMember;
use super::snapshot::GIVE_BACK_PAUSE;
use super::values::VALUE_BYTES_MIN;
use crate::metrics::LoopStep;
use crate::shell::host::clock;

/// Size of the versions that are read from a snapshot file at once, to move their values.
const BATCH_BYTES: usize = 64 << 10;
/// Number of values that are moved at once, which takes less than a tenth of a millisecond.
const SLICE_ITEMS: usize = 128;

/// See the module documentation.
pub async fn place(member: Rc<LocalMember>) {
    let values = &member.values;
    loop {
        values.place_wanted.wait().await;
        loop {
            let memory = member.node.borrow().memory();
            let Some((name, is_merged)) = values.next_to_place(memory) else { break };
            match place_file(&member, &name, is_merged).await {
                Ok(()) => {}
                // A merge or a newer snapshot has replaced the file.
                Err(SnapshotError { fault: SnapshotFault::Io(source), .. })
                    if source.kind() == io::ErrorKind::NotFound => {}
                Err(error) => tracing::error!("{error}; the values stay in memory or in older files"),
            }
            values.unplaced.borrow_mut().remove(&name);
        }
        close_unused(&member).await;
    }
}

async fn place_file(member: &LocalMember, name: &str, is_merged: bool) -> Result<(), SnapshotError> {
    let (values, medium, name) = (&member.values, member.disk.snapshots(), name.to_owned());
    let opened = glommio::executor().spawn_blocking(move || LayerReader::open(&medium, &name)).await?;
    let (file, path) = (opened.file().clone(), opened.path().to_owned());
    let Ok(number) = values.add(file.clone(), path) else { return Ok(()) };
    let older = values.replaced_by(number);
    let mut items = SnapshotReader::alone(opened).items_with_locations(number, VALUE_BYTES_MIN)?;
    loop {
        let read = glommio::executor().spawn_blocking(move || next_items(items)).await?;
        let batch;
        (items, batch) = read;
        if batch.is_empty() {
            break;
        }
        for slice in batch.chunks(SLICE_ITEMS) {
            let begun = clock::monotonic();
            {
                let mut node = member.node.borrow_mut();
                let frees_memory = node.memory() > values.memory_max / 4 * 3;
                slice.iter().for_each(|(key, item)| node.place_value(key, item, &older, frees_memory));
            }
            member.metrics.step(LoopStep::Install, begun.elapsed());
            Timer::new(begun.elapsed()).await;
        }
    }
    file.expect_random_reads();
    if is_merged {
        keep_values(member, &older).await;
    }
    Ok(())
}

/// Puts v2 values into memory that are only in files which a merge has replaced, so that these files can be closed.
async fn keep_values(member: &LocalMember, replaced: &[u32]) {
    let mut position = Some(0);
    while let Some(from) = position {
        let versions;
        (versions, position) = member.node.borrow().store().left_in_files(replaced, from);
        for version in versions {
            // The file of a damaged value stays open until the value is restored or replaced.
            if let Ok(whole) = member.values.read(&version).await {
                member.node.borrow_mut().store_mut().keep_value(&whole);
            }
        }
        glommio::executor().yield_now().await;
    }
}

type KeyAndItem = (Vec<u8>, Vec<u8>);

/// Reads the next keys with long values. Blocks the thread.
fn next_items(mut items: Merged<FsFile>) -> Result<(Merged<FsFile>, Vec<KeyAndItem>), SnapshotError> {
    let (mut batch, mut bytes) = (Vec::new(), 0);
    while bytes < BATCH_BYTES
        && let Some((key, item)) = items.next()?
    {
        if is_detached(item) && key.first() != Some(&(ItemClass::Event as u8)) {
            bytes += key.len() + item.len();
            batch.push((key.to_vec(), item.to_vec()));
        }
    }
    Ok((items, batch))
}

/// Closes the files that the node doesn't need any more.
async fn close_unused(member: &LocalMember) {
    for number in member.values.numbers() {
        let is_busy = || member.node.borrow().is_installing() || member.node.borrow().capturing();
        if is_busy() {
            // The state that is being loaded and the snapshot that is being created may refer to any file.
            return;
        }
        let is_used = member.node.borrow_mut().uses_value_file(number);
        let Some((file, path)) = (if is_used { None } else { member.values.close(number) }) else { continue };
        let freed = glommio::executor().spawn_blocking(move || {
            let freed = file.give_back(&mut || std::thread::sleep(GIVE_BACK_PAUSE));
            drop(file);
            freed
        });
        if let Err(error) = freed.await {
            tracing::warn!("cannot free the space of {path} in small parts: {error}");
        }
    }
}
