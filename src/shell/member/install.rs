//! Loads a snapshot from the leader into the node, in slices between the node's turns (`driver.rs`).
//!
//! A newer snapshot replaces one that is being loaded. An unreadable item ends the process, because the log already
//! refers to the snapshot. If the memory can't hold both the old and the new state, the process restarts, and recovery
//! loads only the new state.

use std::rc::Rc;
use std::time::Duration;

use glommio::timer::Timer;
use ringd_storage::io::fs::FsFile;
use ringd_storage::log::format::SnapshotMarker;
use ringd_storage::snapshot::{LayerReader, Merged, SnapshotError, snapshot_name};

use super::driver::LocalMember;
use crate::core::event::Install;
use crate::metrics::LoopStep;
use crate::shell::host::clock;
use crate::shell::host::ending::{die, restart};

/// Pause between slices when the replaced state is freed.
const DISCARD_PAUSE: Duration = Duration::from_millis(1);
/// Size of the items that are read at once.
const BATCH_BYTES: usize = 64 << 10;
/// Number of items per slice, which takes less than a millisecond.
const SLICE_ITEMS: usize = 128;
/// Length of the pause after a slice, relative to the slice. Members may share processors: without pauses, loading a
/// snapshot doubled the p99 latency of writes through a leader on the same two cores. At a fifth of the speed there was
/// no effect.
const PAUSE_FACTOR: u32 = 4;

/// Loads the snapshots that the node requests. `may_restart` is false if a start with the same settings would change the
/// cluster.
pub async fn run(member: Rc<LocalMember>, may_restart: bool) {
    loop {
        member.snapshots.install_wanted.wait().await;
        while let Some(install) = member.snapshots.install.take() {
            if let Err(message) = load(&member, install, may_restart).await {
                die(&message);
            }
        }
    }
}

async fn load(member: &LocalMember, install: Install, may_restart: bool) -> Result<(), String> {
    let begun = clock::monotonic();
    let name = snapshot_name(SnapshotMarker { index: install.index, term: install.term });
    let medium = member.disk.snapshots();
    let opened = glommio::executor().spawn_blocking(move || LayerReader::open(&medium, &name)).await;
    let opened = opened.map_err(|error| error.to_string())?;

    // Reading the first block may wait for the disk.
    let start = member.values.files.borrow_mut().begin_install(opened);
    let mut rest = glommio::executor().spawn_blocking(start).await.map_err(|error| error.to_string())?;

    loop {
        let read = glommio::executor().spawn_blocking(move || next_items(rest)).await;
        let batch;
        (rest, batch) = read.map_err(|error| error.to_string())?;

        if batch.is_empty() {
            break;
        }
        if member.node.borrow().memory_with_installed() > member.memory.process.size.get().two_states_bytes() {
            let problem = "the memory can't hold the snapshot from the leader beside the current keys";
            if may_restart {
                restart(&format!("{problem}; the process restarts and loads only the snapshot"));
            }
            return Err(format!("{problem}; start this member again without --force-new-cluster"));
        }

        let mut items = batch.into_iter();
        while items.len() > 0 {
            let begun = clock::monotonic();
            {
                let mut node = member.node.borrow_mut();
                for (key, value) in items.by_ref().take(SLICE_ITEMS) {
                    if !node.install_item(install, &key, &value)? {
                        return Ok(());
                    }
                }
            }
            let spent = begun.elapsed();
            member.metrics.step(LoopStep::Install, spent);
            Timer::new(spent * PAUSE_FACTOR).await;
        }
    }

    if member.node.borrow_mut().install_done(install)? {
        let milliseconds = begun.elapsed().as_millis();
        tracing::info!(index = %install.index, milliseconds, "read the snapshot from the leader");
        member.turn();
        discard(member).await;
    }
    Ok(())
}

/// Frees the replaced state in slices.
async fn discard(member: &LocalMember) {
    loop {
        let begun = clock::monotonic();
        let more = member.node.borrow_mut().discard_step().is_more();
        member.metrics.step(LoopStep::Install, begun.elapsed());
        if !more {
            return;
        }
        // A snapshot of the old state may still be in progress. Its slices run in the pauses, and nothing is freed
        // until it ends.
        Timer::new(DISCARD_PAUSE).await;
    }
}

type KeyAndValue = (Vec<u8>, Vec<u8>);

/// Reads the next items. Blocks the thread.
fn next_items(mut rest: Merged<FsFile>) -> Result<(Merged<FsFile>, Vec<KeyAndValue>), SnapshotError> {
    let (mut items, mut bytes) = (Vec::new(), 0);
    while bytes < BATCH_BYTES
        && let Some((key, value)) = rest.next()?
    {
        bytes += key.len() + value.len();
        items.push((key.to_vec(), value.to_vec()));
    }
    Ok((rest, items))
}
