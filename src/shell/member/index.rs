//! Passes the notes of each turn to the change index, and runs the thread that writes it.

use std::cell::OnceCell;
use std::io;
use std::sync::{Arc, Weak};
use std::thread::{self, Thread};
use std::time::Duration;

use ringd_storage::log::format::Identity;

use super::log::Disk;
use crate::core::node::Node;
use crate::history::index::ChangeIndex;

/// Without new notes, the thread checks the beginning of the history at this interval.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Creates the index for a node that hasn't had a turn yet.
pub(super) fn create(node: &mut Node, disk: &Disk) -> Arc<ChangeIndex> {
    node.begin_notes();
    let identity = Identity { cluster: node.config().cluster, member: node.config().id };
    let index = ChangeIndex::new(identity, disk.segments().with_history(), disk.snapshots(), node.applied());
    update_rules(&index, node, disk);
    Arc::new(index)
}

fn update_rules(index: &ChangeIndex, node: &Node, disk: &Disk) {
    // In a trial, each start rebuilds the log, and the exchange moves the directories.
    index.set_uses_files(!disk.mirror.is_active());
    index.set_bytes_max(disk.log.borrow().index_bytes_max());
    index.set_format_level(node.format_level());
    index.discard_before(node.erasure().entry());
}

/// The thread that writes the index. It ends after the index is dropped.
#[derive(Default)]
pub struct IndexThread(OnceCell<Thread>);

impl IndexThread {
    /// # Errors
    /// The thread can't be created.
    pub fn start(&self, index: &Arc<ChangeIndex>) -> io::Result<()> {
        let index = Arc::downgrade(index);
        let started = thread::Builder::new().name("ringd-index".to_owned()).spawn(move || write(&index))?;
        self.0.get_or_init(|| started.thread().clone());
        Ok(())
    }

    /// Adds the notes of a turn to the index. Never waits.
    pub(super) fn add_notes(&self, index: &ChangeIndex, node: &mut Node, disk: &Disk) {
        update_rules(index, node, disk);
        let applied = node.applied();
        if index.add(node.take_notes(), applied)
            && let Some(thread) = self.0.get()
        {
            thread.unpark();
        }
    }
}

fn write(index: &Weak<ChangeIndex>) {
    let mut has_warned = false;
    while let Some(index) = index.upgrade() {
        let result = index.write();
        if let (Err(error), false) = (&result, has_warned) {
            tracing::warn!(
                "cannot write the change index in {}: {error}; no data is lost, but searches in the key history may be \
                 slower. Check the disk and the permissions of the directory",
                index.directory().display()
            );
        }
        has_warned = result.is_err();

        drop(index);
        thread::park_timeout(CHECK_INTERVAL);
    }
}
