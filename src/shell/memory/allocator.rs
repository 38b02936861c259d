//! Lets the memory of the process follow its data.
//!
//! Huge pages save a tenth of the processor time, but the partly used ones take about 50 MiB. So a member only gets them while it is
//! large or busy. The allocator returns free memory only during later allocations, of which an idle member has too few.

use std::rc::Rc;
use std::time::Duration;

use ringd_storage::io::huge_pages;
use rustix::time::{ClockId, clock_gettime};

use crate::shell::host::{interval, raw};
use crate::shell::member::driver::LocalMember;

const INTERVAL: Duration = Duration::from_secs(1);
/// From this size of the keys and values on, partly used huge pages hardly matter.
const LARGE_BYTES: u64 = 1 << 30;
/// A member is busy if its event loop has worked for half of this many intervals in a row. A list or a start takes less.
const BUSY_INTERVALS: u32 = 10;

/// The processor time of the event loop.
fn loop_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime).try_into().unwrap_or_default()
}

/// Runs until the process ends.
pub async fn run(member: Rc<LocalMember>) {
    let mut busy_intervals = 0_u32;
    loop {
        let before = loop_time();
        // Returning gigabytes takes long.
        let release = || {
            raw::release_expired_memory();
            huge_pages::release_unused();
        };
        glommio::executor().spawn_blocking(release).await;
        interval::next(INTERVAL).await;

        busy_intervals = if loop_time() - before > INTERVAL / 2 { busy_intervals.saturating_add(1) } else { 0 };
        let is_worthwhile = busy_intervals >= BUSY_INTERVALS || member.node.borrow().memory() >= LARGE_BYTES;
        huge_pages::use_for_heap(is_worthwhile && !member.memory.process.size.get().is_small());
    }
}
