//! Writes ringd's files from etcd's: the database becomes a snapshot, and the later entries keep their index and term.
//!
//! An interruption does no harm, because the next start begins again. All functions block.

use std::fmt::Display;

use ringd_storage::etcd::dir::EtcdDir;
use ringd_storage::etcd::import::{ImportSummary, begin_log};
use ringd_storage::ids::RaftIndex;
use ringd_storage::io::fs::FsMedium;
use ringd_storage::log::format::HardState;
use ringd_storage::log::prepare::prepare_spare;
use ringd_storage::log::wal::{AppendError, Wal, WalOptions};

use super::progress::Progress;
use super::survey::{begin_import, open_database};
use crate::core::etcd::wrap::wrap;
use crate::core::raft::entries::{Entry, entry_from_record, entry_ref, room_for_entry};
use crate::shell::boot::StartError;
use crate::shell::boot::open::FIRST_SEGMENT_BYTES;
use crate::shell::host::clock;

/// Maximum size of a frame with several entries.
const FRAME_BYTES: u64 = 512 << 10;

/// Imports the database, unless it has applied no entry.
pub fn write_snapshot(etcd: &EtcdDir, target: FsMedium, progress: &Progress) -> Result<ImportSummary, StartError> {
    let Some(database) = open_database(etcd)?.filter(|_| etcd.applied.index > RaftIndex::ZERO) else {
        return Ok(ImportSummary::default());
    };

    let mut reported = 0;
    let mut report = |read: u64| progress.add(read.saturating_sub(std::mem::replace(&mut reported, read)));
    let written = begin_import(etcd, &database)?.write(&database, etcd.identity, clock::now(), target, &mut report);
    let (meta, summary) = written.map_err(StartError::Import)?;

    assert_eq!(meta.marker, etcd.applied, "the log continues the snapshot");
    Ok(summary)
}

/// Creates the log after the imported database. `entries_bytes` is the expected size of its entries.
pub fn write_log(
    etcd: &EtcdDir,
    target: FsMedium,
    (options, entries_bytes): (WalOptions, u64),
    progress: &Progress,
) -> Result<(), StartError> {
    // Segments are filled with zeros first, so they are no larger than necessary.
    let wanted_bytes = (entries_bytes + FRAME_BYTES).next_multiple_of(FIRST_SEGMENT_BYTES);
    let options = WalOptions { segment_bytes: wanted_bytes.min(options.segment_bytes), ..options };
    let mut wal = Wal::create(target, etcd.identity, options)?;
    if etcd.applied.index > RaftIndex::ZERO {
        begin_log(&mut wal, etcd.applied).map_err(failed)?;
    }

    let (mut entries, mut batch, mut batch_bytes) = (etcd.entries(etcd.applied.index), Vec::new(), 0);
    while let Some(entry) = entries.next()? {
        let entry = wrap(&entry_from_record(entry));
        let bytes = room_for_entry(&entry);
        if batch_bytes + bytes > FRAME_BYTES && !batch.is_empty() {
            append(&mut wal, &batch, None)?;
            progress.add(std::mem::take(&mut batch_bytes));
            batch.clear();
        }

        batch.push(entry);
        batch_bytes += bytes;
    }

    append(&mut wal, &batch, Some(etcd.hard_state))?;
    assert_eq!(wal.last_raft_index(), etcd.last_index, "all entries were copied");
    Ok(())
}

/// Appends one frame and syncs it, because a large frame stays in memory until then.
fn append(wal: &mut Wal<FsMedium>, entries: &[Entry], hard_state: Option<HardState>) -> Result<(), StartError> {
    loop {
        let mut frame = wal.begin();
        entries.iter().for_each(|entry| frame.push_entry(&entry_ref(entry)));
        hard_state.iter().for_each(|state| frame.push_hard_state(state));

        match frame.finish() {
            Ok(_) => break,
            Err(AppendError::NoSpace { .. }) => {
                let spare = prepare_spare(wal.medium(), wal.options().segment_bytes, None, &mut || {});
                wal.add_spare(spare.map_err(failed)?);
            }
            Err(error @ AppendError::TooLarge { .. }) => {
                return Err(failed(format_args!("{error}: use etcd's --max-request-bytes, or a larger disk")));
            }
            Err(error) => return Err(failed(error)),
        }
    }

    if let Some(ticket) = wal.begin_sync().map_err(failed)? {
        ticket.run().map_err(failed)?;
        wal.finish_sync(ticket);
    }
    Ok(())
}

fn failed(error: impl Display) -> StartError {
    StartError::Import(format!("cannot copy etcd's log: {error}"))
}
