//! Checks the time limits of all connections once per second, and takes the memory from stalled connections for which others
//! wait (`memory/pool.rs`). Another task wakes connections for the progress notifications of watches, whose interval can be
//! shorter than a second.

use std::time::Duration;

use glommio::timer::Timer;

use super::table::ConnectionHandle;
use crate::config::Timeouts;
use crate::metrics;
use crate::shell::clients::frontend::Frontend;
use crate::shell::host::executor;

/// The unit of all time limits.
const STEP: Duration = Duration::from_secs(1);
/// Number of connections that are checked at once. Each can cause a cache miss, so this takes less than a millisecond.
const SLICE: usize = 1024;

/// Runs until the process ends.
pub async fn run(front: &'static Frontend, timeouts: Timeouts) {
    loop {
        Timer::new(STEP).await;
        let second = front.second.get().wrapping_add(1);
        front.second.set(second);
        front.report_omitted(false);
        free_memory(front, second).await;
        wake_where(front, |conn| conn.deadline.check(&timeouts, second) || conn.results.is_check_due(second)).await;
    }
}

/// Runs until the process ends.
pub async fn time_progress(front: &'static Frontend) {
    loop {
        Timer::new(front.limits.v3.progress_step).await;
        let step = front.progress_step.get().wrapping_add(1);
        front.progress_step.set(step);
        wake_where(front, |conn| conn.results.is_progress_due(step)).await;
    }
}

/// Wakes the connections for which `is_due` returns true, in slices.
async fn wake_where(front: &Frontend, is_due: impl Fn(&ConnectionHandle) -> bool) {
    let mut slot = 0;
    loop {
        let end = front.connections.borrow().slots().min(slot + SLICE);
        for slot in slot..end {
            if let Some(conn) = front.connections.borrow().at(slot).filter(|conn| is_due(conn)) {
                conn.wake();
            }
        }
        if end <= slot {
            break;
        }
        slot = end;
        executor::yield_if_needed().await;
    }
}

/// Makes stalled connections release their memory.
async fn free_memory(front: &Frontend, second: u32) {
    let (memory, metrics) = (&front.member.memory, &front.member.metrics);
    // A pool also gets room when the process is no longer short of memory.
    memory.bodies.pass_turn();
    memory.responses.pass_turn();
    if !memory.bodies.has_waiters() && !memory.responses.has_waiters() {
        return;
    }

    let closed_before = metrics.answers_refused.get();
    wake_where(front, |conn| {
        let (is_unsent, is_unread) = (conn.requests.share.tick(second), conn.responses.share.tick(second));
        // The transport rejects stalled requests, but it doesn't run while the socket accepts nothing.
        if (is_unread || (is_unsent && conn.deadline.is_writing())) && conn.deadline.overdue().is_none() {
            metrics::add(&metrics.answers_refused, 1);
            conn.deadline.end();
        }
        is_unsent || is_unread
    })
    .await;

    let closed = metrics.answers_refused.get() - closed_before;
    if closed > 0 {
        tracing::warn!(
            closed,
            "closed connections that don't read their responses, because others wait for the memory"
        );
    }
}
