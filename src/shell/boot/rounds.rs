//! The timing and the log messages of the rounds of questions that a member asks before its start.

use std::time::{Duration, Instant};

use glommio::timer::Timer;

use crate::shell::host::{clock, supervisor};

/// Time limit for the answer from one URL of another member.
const ASK_LIMIT: Duration = Duration::from_secs(1);
/// Like [`ASK_LIMIT`], after [`PATIENCE`]. Members answer immediately, unless the machine or the network is slow.
pub const LATE_ASK_LIMIT: Duration = Duration::from_secs(5);
/// Pause between rounds of questions. It is short, because the members are often started together.
const PAUSE: Duration = Duration::from_millis(40);
/// Like [`PAUSE`], after [`PATIENCE`].
const LATE_PAUSE: Duration = Duration::from_secs(1);
/// Time before the first warning, so that members which are started one after the other cause none.
const PATIENCE: Duration = Duration::from_secs(3);

pub struct Rounds {
    begun: Instant,
    /// The time in which this process hasn't run, and couldn't notice calls.
    stalled: Duration,
    logged: String,
}

impl Rounds {
    pub fn begin() -> Self {
        Self { begun: clock::monotonic(), stalled: Duration::ZERO, logged: String::new() }
    }

    /// For how long running peers have had the time to call.
    pub fn listened(&self) -> Duration {
        self.begun.elapsed().saturating_sub(self.stalled)
    }

    /// Runs `work`, during which this process may not notice calls.
    pub async fn apart<T>(&mut self, work: impl Future<Output = T>) -> T {
        let begun = clock::monotonic();
        let result = work.await;
        self.stalled += begun.elapsed();
        result
    }

    pub fn is_late(&self) -> bool {
        self.begun.elapsed() >= PATIENCE
    }

    pub fn ask_limit(&self) -> Duration {
        if self.is_late() { LATE_ASK_LIMIT } else { ASK_LIMIT }
    }

    /// Logs why this member waits, if that has changed. The `details` may differ in each round.
    pub fn warn(&mut self, what: String, details: &str) {
        if self.is_late() && self.logged != what {
            tracing::warn!("{what}{details}");
            self.logged = what;
        }
    }

    pub async fn pause(&mut self) {
        if self.is_late() {
            supervisor::waiting().await;
        }

        let (begun, pause) = (clock::monotonic(), if self.is_late() { LATE_PAUSE } else { PAUSE });
        Timer::new(pause).await;
        self.stalled += begun.elapsed().saturating_sub(pause);
    }
}
