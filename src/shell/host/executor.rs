//! The executor of the process, which runs on a single thread.

use std::time::Duration;

use glommio::{GlommioError, LocalExecutor, LocalExecutorBuilder, Placement, PoolPlacement};
use ringd_storage::io::fallback;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::ring;

/// How long timers and completed I/O may wait while a task runs. glommio's default of 100 ms would increase all tail
/// latencies.
const PREEMPT_TIMER: Duration = Duration::from_millis(1);
/// Memory for registered buffers, which ringd doesn't use. glommio's default would lock about 30 MB.
const IO_MEMORY_BYTES: usize = 64 << 10;
/// Number of I/O operations that can be in progress before further ones wait.
const RING_DEPTH: usize = 1024;
/// Number of threads for blocking work. Several tasks can occupy a thread for seconds at the same time: writing a snapshot,
/// sending snapshots to followers, and reading a received snapshot. Short tasks must not wait for them.
/// The log has its own threads ([`super::worker`]). All threads have normal priority: with a lower one, a snapshot took five
/// times as long on a busy processor, and writes waited longer for the space that it frees in the log.
const BLOCKING_THREADS: usize = 6;

/// Creates the executor on the current thread.
///
/// # Errors
/// The process can't get enough file descriptors, threads or memory.
pub fn build() -> Result<LocalExecutor, GlommioError<()>> {
    raise_descriptor_limit();
    LocalExecutorBuilder::new(Placement::Unbound)
        .name("ringd")
        .io_memory(IO_MEMORY_BYTES)
        .ring_depth(RING_DEPTH)
        .preempt_timer(PREEMPT_TIMER)
        .blocking_thread_pool_placement(PoolPlacement::Unbound(BLOCKING_THREADS))
        .make()
}

/// Lets the other ready tasks run. After [`PREEMPT_TIMER`], timers, sockets and the disk get their turn, too.
#[expect(clippy::disallowed_methods, reason = "this function replaces it")]
pub async fn yield_now() {
    ring::expire_timeouts();
    glommio::executor().yield_now().await;
}

/// Like [`yield_now`], but continues at once until [`PREEMPT_TIMER`] has passed.
#[expect(clippy::disallowed_methods, reason = "this function replaces it")]
pub async fn yield_if_needed() {
    ring::expire_timeouts();
    glommio::yield_if_needed().await;
}

/// Raises the limit for open file descriptors to the hard limit, because each connection needs one.
fn raise_descriptor_limit() {
    let limit = getrlimit(Resource::Nofile);
    if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, maximum: limit.maximum }) {
        fallback::warn("cannot raise the limit for open files", error, "fewer clients can connect. Raise `ulimit -n`");
    }
}
