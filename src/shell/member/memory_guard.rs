//! Holds back writes that add data before the kernel kills the process for lack of memory.
//!
//! Keys and short values can't move to disk, and the allocator needs more memory than their size. The guard therefore
//! measures the memory of the process. Writes first wait, because a snapshot usually frees memory within seconds.
//!
//! A deletion of v3 keys also needs memory, because each deleted key gets a new version until the next compaction. A
//! deletion that doesn't fit must not reach the log, because each restart would apply the deletion again.

use std::rc::Rc;
use std::time::Duration;

use glommio::timer::Timer;
use ringd_storage::payload::v3::{KeyRange, Op, Range, Txn, Write};

use super::driver::LocalMember;
use crate::core::log_manager::{Admission, WriteRefusal};
use crate::core::v3::{Body, Mvcc, Response};
use crate::shell::host::{clock, memory};

/// Interval between two measurements. Writes add a few MiB in this time.
const INTERVAL: Duration = Duration::from_millis(50);
/// Writes are rejected if the memory stays above the limit for this time.
const PATIENCE: Duration = Duration::from_secs(3);
/// Memory of the version that records a deletion, without the key.
const DELETION_OVERHEAD_BYTES: u64 = 100;
/// A deleted key is in its new version, and once more in the next snapshot while that snapshot is written.
const DELETION_COPIES: u64 = 2;
/// Deletions that need at most this fraction of the limit are always accepted, so that clients can free a full memory.
const SMALL_DELETION_DIVISOR: u64 = 16;
/// Number of keys among which the first key of a range is searched. Deleted keys are skipped.
const SAMPLE_KEYS: usize = 100;

/// Keeps the memory of the process near `limit_bytes`.
pub async fn run(member: Rc<LocalMember>, limit_bytes: u64) {
    member.memory.process_bytes_max.set(limit_bytes);
    let mut exceeded_since = None;
    loop {
        Timer::new(INTERVAL).await;
        // Requests and responses have their own limits, so the process is only measured if the data is large.
        let is_data_large = member.node.borrow().memory() > member.values.memory_max;
        let used_bytes = is_data_large.then(memory::used).flatten().filter(|used| *used > limit_bytes);
        exceeded_since = used_bytes.map(|_| exceeded_since.unwrap_or_else(clock::monotonic));
        let admission = match exceeded_since {
            None => Admission::Yes,
            Some(since) if since.elapsed() < PATIENCE => Admission::Later,
            Some(_) => Admission::Refused(WriteRefusal::Overload),
        };
        let before = member.memory.growth.replace(admission);
        if before == admission {
            continue;
        }
        member.look_for_room();
        if let Admission::Refused(_) = admission {
            tracing::warn!(
                used_bytes,
                limit_bytes,
                "the memory is full; writes that add data are rejected: delete keys and compact their history, or \
                 provide more memory (--ringd-memory)"
            );
        } else if let Admission::Refused(_) = before {
            tracing::info!("there is free memory; writes are accepted again");
        }
    }
}

/// Whether the process has enough free memory for the deletions of key ranges in `write`.
#[must_use]
pub fn has_room_for_deletions(member: &LocalMember, write: &Write<'_>) -> bool {
    let node = member.node.borrow();
    let needed = match write {
        Write::DeleteRange(delete) => deletion_bytes(node.mvcc(), delete.range),
        Write::Txn(txn) => txn_deletion_bytes(node.mvcc(), txn),
        _ => return true,
    };
    let limit = member.memory.process_bytes_max.get();
    needed <= limit / SMALL_DELETION_DIVISOR || memory::used().is_none_or(|used| used.saturating_add(needed) <= limit)
}

/// The sum of [`deletion_bytes`] for the branch of the transaction that needs more memory.
fn txn_deletion_bytes(store: &Mvcc, txn: &Txn<'_>) -> u64 {
    let of_op = |op: &Op<'_>| match op {
        Op::DeleteRange(delete) => deletion_bytes(store, delete.range),
        Op::Txn(nested) => txn_deletion_bytes(store, nested),
        Op::Put(_) | Op::Range(_) => 0,
    };
    txn.success.iter().map(of_op).sum::<u64>().max(txn.failure.iter().map(of_op).sum())
}

/// Estimates the memory for the deletion of a range. Assumes that all keys are as long as the first one, because a
/// visit of all keys would block the event loop.
fn deletion_bytes(store: &Mvcc, range: KeyRange<'_>) -> u64 {
    if range.is_one() {
        return 0;
    }
    let count = match store.range(&Range { count_only: true, ..Range::new(range) }) {
        Ok(Response { body: Body::Range(all), .. }) if all.count > 0 => all.count,
        _ => return 0,
    };
    let first = store.begin_stream(&Range::new(range)).ok().and_then(|mut reader| {
        reader.slice(store, SAMPLE_KEYS).ok()?;
        reader.take_found().first().map(|kv| kv.key().len())
    });
    count * (first.unwrap_or(range.key.len()) as u64 + DELETION_OVERHEAD_BYTES) * DELETION_COPIES
}
