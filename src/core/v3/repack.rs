//! Copies the long values in memory when many others have left it, so that the allocator can return their pages.
//!
//! After a burst of writes, the current values are spread over all pages that the burst has needed. The allocator fills one page
//! after the other with the copies, so most of the others become empty.

use std::time::Duration;

use super::Mvcc;
use crate::step::Step;

/// The memory must stay low for this time, because further writes would fill the gaps anyway.
const PERIOD: Duration = Duration::from_secs(2);
/// Less free memory isn't worth a pass.
const FREED_BYTES_MIN: u64 = if cfg!(test) { 1000 } else { 16 << 20 };
/// Shorter versions are expensive to copy for their size, and longer ones share few pages.
const COPIED_BYTES: std::ops::Range<usize> = 256..64 << 10;
/// Size of the values that a slice copies, which takes a few tenths of a millisecond.
const SLICE_BYTES: usize = if cfg!(test) { 2000 } else { 256 << 10 };
/// Checking a slot takes about as long as copying this many bytes.
const SLOT_COST_BYTES: usize = 32;

#[derive(Default)]
pub(super) struct Repack {
    /// The most memory of the versions since the start of the last pass.
    peak_bytes: u64,
    /// The most memory of the versions in this period.
    recent_bytes: u64,
    waited: Duration,
    /// The next slot of the pass, if one is in progress.
    next: Option<u32>,
}

impl Mvcc {
    /// Starts a pass if the memory has fallen by a third, so that a pass copies at most twice as much as was freed.
    pub(super) fn tick_repack(&mut self, passed: Duration) {
        let repack = &mut self.repack;
        repack.recent_bytes = repack.recent_bytes.max(self.versions.memory());
        repack.waited += passed;
        if repack.waited < PERIOD {
            return;
        }

        let recent_bytes = std::mem::take(&mut repack.recent_bytes);
        (repack.peak_bytes, repack.waited) = (repack.peak_bytes.max(recent_bytes), Duration::ZERO);
        if repack.peak_bytes - recent_bytes >= FREED_BYTES_MIN.max(recent_bytes / 2) {
            repack.peak_bytes = recent_bytes;
            repack.next.get_or_insert(0);
        }
    }

    pub(crate) const fn is_repacking(&self) -> bool {
        self.repack.next.is_some()
    }

    /// Copies the next values of the pass, if one is in progress.
    pub(crate) fn repack_some(&mut self) -> Step {
        let mut cost_bytes = 0;
        while let Some(id) = self.repack.next.take().filter(|id| *id < self.versions.slots()) {
            let kv = &self.versions[id].kv;
            let bytes = kv.stored().len();
            // The old allocation of a shared version would stay.
            if COPIED_BYTES.contains(&bytes) && !kv.is_shared() {
                self.versions.reallocate(id);
                cost_bytes += bytes;
            }

            self.repack.next = Some(id + 1);
            cost_bytes += SLOT_COST_BYTES;
            if cost_bytes >= SLICE_BYTES {
                return Step::More;
            }
        }
        Step::Done
    }
}
