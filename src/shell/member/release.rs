//! Frees the space of deleted segments and snapshots in small steps, because syncs of the log wait while the disk frees blocks.
//!
//! The pauses delay no job on files. If space is short, or if files are deleted faster than they are freed, they are freed at once.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use glommio::timer::Timer;
use ringd_storage::dir::removed::{KEPT_FILES_MAX, RemovedFile};

use super::driver::LocalMember;
use crate::core::disk::log_manager::LogManager;
use crate::shell::host::notify::Notify;

/// The pause after each step, which limits freeing to about 100 MB/s. It is divided by the number of waiting files, so that freeing
/// keeps up with fast writes.
const STEP_PAUSE: Duration = Duration::from_millis(40);

/// The deleted files whose space isn't freed yet, oldest first.
#[derive(Default)]
pub(super) struct ReleaseQueue {
    files: RefCell<VecDeque<RemovedFile>>,
    added: Notify,
}

impl ReleaseQueue {
    pub(super) fn add(&self, files: Vec<RemovedFile>) {
        if !files.is_empty() {
            self.files.borrow_mut().extend(files);
            self.added.notify();
        }
    }

    pub(super) fn is_full(&self) -> bool {
        self.files.borrow().len() >= KEPT_FILES_MAX
    }

    fn bytes(&self) -> u64 {
        self.files.borrow().iter().map(RemovedFile::bytes).sum()
    }
}

/// Frees the files of the queue.
pub async fn run(member: Rc<LocalMember>) {
    let (disk, queue) = (&member.disk, &member.disk.releases);
    loop {
        let is_slow = !queue.is_full() && disk.log.borrow().can_free_slowly(queue.bytes());
        let Some(mut file) = queue.files.borrow_mut().pop_front() else {
            queue.added.wait().await;
            continue;
        };

        // Closing the file frees the rest, also after an error.
        let step = move || (is_slow && file.release_step().is_ok_and(|step| step.is_more())).then_some(file);
        match glommio::executor().spawn_blocking(step).await {
            Some(file) => {
                queue.files.borrow_mut().push_front(file);
                let waiting = queue.files.borrow().len() as u32;
                Timer::new(STEP_PAUSE / waiting).await;
            }
            None => disk.change(LogManager::retry_allocation),
        }
    }
}
