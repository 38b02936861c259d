//! Timers for regular checks. Waking the thread takes longer than most checks, so their timers end together.

use std::sync::LazyLock;
use std::time::{Duration, Instant};

use glommio::timer::Timer;

use super::clock;

static EPOCH: LazyLock<Instant> = LazyLock::new(clock::monotonic);

/// Waits until the next multiple of `period`, so for at most that time.
pub async fn next(period: Duration) {
    let passed_nanos = EPOCH.elapsed().as_nanos().checked_rem(period.as_nanos()).unwrap_or(0);
    Timer::new(period - Duration::from_nanos_u128(passed_nanos)).await;
}
