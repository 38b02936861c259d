//! Holds back writes that add data before the kernel kills the process for lack of memory.
//!
//! Keys and short values can't move to disk, and the allocator needs more memory than their size. The guard therefore
//! measures the memory of the process. Writes first wait, because a snapshot usually frees memory within seconds.

use std::rc::Rc;
use std::time::Duration;

use glommio::timer::Timer;

use super::driver::LocalMember;
use crate::core::log_manager::{Admission, WriteRefusal};
use crate::shell::host::{clock, memory};

/// Interval between two measurements. Writes add a few MiB in this time.
const INTERVAL: Duration = Duration::from_millis(50);
/// Writes are rejected if the memory stays above the limit for this time.
const PATIENCE: Duration = Duration::from_secs(3);

/// Keeps the memory of the process near `limit_bytes`.
pub async fn run(member: Rc<LocalMember>, limit_bytes: u64) {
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
