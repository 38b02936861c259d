//! Runs a step of the import on a thread, and reports its progress to the log and to systemd.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_lite::future::or;
use glommio::timer::Timer;

use crate::shell::boot::load::LoadProgress;
use crate::shell::host::supervisor;

const REPORT_EVERY: Duration = Duration::from_secs(2);

/// How many bytes a step has processed. The total is 0 while it is unknown.
#[derive(Default)]
pub struct Progress {
    done: AtomicU64,
    total: AtomicU64,
}

impl Progress {
    pub fn set_total(&self, bytes: u64) {
        self.total.store(bytes, Ordering::Relaxed);
    }

    pub fn add(&self, bytes: u64) {
        self.done.fetch_add(bytes, Ordering::Relaxed);
    }

    fn get(&self) -> LoadProgress {
        let total = self.total.load(Ordering::Relaxed);
        LoadProgress { read: self.done.load(Ordering::Relaxed).min(total), total }
    }
}

/// Performs `work`, which `what` describes in the log.
pub async fn run<T: Send + 'static>(
    what: &str,
    on_progress: impl Fn(LoadProgress),
    work: impl FnOnce(&Progress) -> T + Send + 'static,
) -> T {
    let progress = Arc::new(Progress::default());
    let shared = Arc::clone(&progress);

    let report = async {
        loop {
            Timer::new(REPORT_EVERY).await;
            match progress.get() {
                LoadProgress { total: 0, .. } => tracing::info!("{what}"),
                now => {
                    tracing::info!("{what}: {} of {} MiB", now.read >> 20, now.total >> 20);
                    on_progress(now);
                }
            }
            supervisor::recovering().await;
        }
    };
    or(glommio::executor().spawn_blocking(move || work(&shared)), report).await
}
