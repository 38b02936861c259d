//! Writes to etcd's directory during a trial, and exchanges the directories at its end. The core's [`Mirror`] decides when.
//!
//! One thread changes the directory, so checkpoints are installed between the writes to the log. As with the member's own log,
//! a write waits while the disk is full, and any other failure ends the process.

use std::cell::{Cell, RefCell};
use std::io;
use std::rc::Rc;
use std::sync::{Arc, Mutex};

use futures_lite::future::zip;
use glommio::timer::Timer;
use ringd_storage::etcd::dir::DirError;
use ringd_storage::etcd::notes::TrialNotes;
use ringd_storage::etcd::snap::EtcdSnapshot;
use ringd_storage::etcd::trial_files::{NewDatabase, NewSnapshot, TrialFiles};
use ringd_storage::ids::RaftIndex;
use ringd_storage::io::fs::FsMedium;

use super::checkpoint::Requests;
use crate::core::etcd::mirror::{LogWrite, Mirror, MirrorBatch};
use crate::core::raft::entries::Append;
use crate::shell::host::ending::die;
use crate::shell::host::worker::WorkerThread;
use crate::shell::member::driver::LocalMember;
use crate::shell::member::sync::RETRY_PAUSE;

/// The mirror of a member. It does nothing outside a trial.
pub struct DiskMirror {
    active: RefCell<Option<Rc<ActiveMirror>>>,
    /// The directory of the member's own snapshots.
    snapshots: FsMedium,
    pub(super) requests: Requests,
}

struct ActiveMirror {
    core: RefCell<Mirror>,
    /// Only `worker` locks it.
    files: Arc<Mutex<TrialFiles>>,
    worker: WorkerThread,
    staged: RefCell<Vec<NewSnapshot>>,
    snapshot_index: Cell<RaftIndex>,
    log_bytes: Cell<u64>,
}

impl DiskMirror {
    #[must_use]
    pub fn new(snapshots: FsMedium) -> Self {
        Self { active: RefCell::new(None), snapshots, requests: Requests::default() }
    }

    /// Begins to mirror the log. Must precede the first turn.
    ///
    /// # Errors
    /// The thread can't be created.
    pub fn start(&self, files: TrialFiles) -> io::Result<()> {
        self.active.replace(Some(Rc::new(ActiveMirror {
            core: RefCell::default(),
            worker: WorkerThread::start("ringd-mirror")?,
            staged: RefCell::default(),
            snapshot_index: Cell::new(files.snapshot_index()),
            log_bytes: Cell::new(files.log_bytes()),
            files: Arc::new(Mutex::new(files)),
        })));
        Ok(())
    }

    fn active(&self) -> Option<Rc<ActiveMirror>> {
        self.active.borrow().clone()
    }

    /// Whether etcd can start with this member's directory.
    pub fn is_active(&self) -> bool {
        self.active.borrow().is_some()
    }

    /// The last entry in etcd's newest snapshot, or zero.
    pub fn snapshot_index(&self) -> RaftIndex {
        self.active().map_or(RaftIndex::ZERO, |mirror| mirror.snapshot_index.get())
    }

    /// The approximate size of etcd's log after that snapshot.
    pub fn log_bytes(&self) -> u64 {
        self.active().map_or(0, |mirror| mirror.log_bytes.get())
    }

    /// Reports an append to the member's own log.
    pub fn append(&self, append: &Append) {
        if let Some(mirror) = &*self.active.borrow() {
            mirror.core.borrow_mut().append(append);
        }
    }

    /// See [`TrialFiles::update_notes`].
    pub async fn update_notes(&self, change: impl FnOnce(&mut TrialNotes, RaftIndex) + Send + 'static) {
        if let Some(mirror) = self.active()
            && let Err(error) = mirror.run(|files| files.update_notes(change)).await
        {
            tracing::warn!("a restart will lack the newest notes about the trial: {error}");
        }
    }

    /// Creates the file for a checkpoint, or for the database in a snapshot from etcd.
    ///
    /// # Errors
    /// A message if the disk has failed.
    pub async fn new_database(&self) -> Result<NewDatabase, String> {
        let created = match self.active() {
            Some(mirror) => mirror.run(|files| files.new_database()).await,
            // An etcd leader can replace an uncommitted takeover, and may send a snapshot later.
            None => {
                let snapshots = self.snapshots.clone();
                glommio::executor().spawn_blocking(move || NewDatabase::create(snapshots.path())).await
            }
        };
        created.map_err(|error| error.to_string())
    }

    /// Replaces etcd's database and the beginning of its log. Returns false if the checkpoint is obsolete.
    ///
    /// # Errors
    /// A message if the files can't be written. etcd's directory is still valid.
    pub async fn install_checkpoint(&self, database: NewDatabase, snapshot: EtcdSnapshot) -> Result<bool, String> {
        let mut new = finish(database, snapshot).await?;
        let Some(mirror) = self.active() else {
            discard(new);
            return Ok(false);
        };

        let (installed, new) = mirror.run(move |files| (checked(files.install_checkpoint(&mut new)), new)).await;
        discard(new);
        mirror.remove_obsolete().await;
        installed.map_err(|error| error.to_string())
    }

    /// Keeps a snapshot from etcd, and installs it if raft accepts it. The node must get the snapshot afterwards.
    ///
    /// # Errors
    /// A message if the disk has failed.
    pub async fn stage_snapshot(&self, database: NewDatabase, snapshot: EtcdSnapshot) -> Result<(), String> {
        let new = finish(database, snapshot).await?;
        let Some(mirror) = self.active() else {
            discard(new);
            return Ok(());
        };

        mirror.core.borrow_mut().snapshot_staged(new.marker());
        mirror.staged.borrow_mut().extract_if(.., |old| old.marker() == new.marker()).for_each(discard);
        mirror.staged.borrow_mut().push(new);
        mirror.discard_unneeded();
        Ok(())
    }

    /// Waits for a sync of the member's own log that has just begun, and makes the same appends durable in etcd's directory.
    pub async fn sync_beside<T>(&self, member: &LocalMember, own_sync: impl Future<Output = T>) -> T {
        let Some(mirror) = self.active() else { return own_sync.await };

        let MirrorBatch { writes, exchanges } = mirror.core.borrow_mut().take();
        let writes: Vec<_> = writes.into_iter().map(|write| (mirror.take_snapshot(&write), write)).collect();
        mirror.discard_unneeded();
        let ((), synced) = zip(mirror.write(member, writes), own_sync).await;

        if exchanges {
            let kept = mirror.insist(member, TrialFiles::exchange).await;
            self.active.take();

            let kept: Vec<_> = kept.iter().map(|path| path.display().to_string()).collect();
            tracing::info!(
                "exchanged etcd's files for ringd's: etcd can no longer start with this directory. Its files are kept in {}, \
                 and lack all later writes",
                kept.join(" and ")
            );
        }
        synced
    }
}

impl ActiveMirror {
    async fn run<T: Send + 'static>(&self, work: impl FnOnce(&mut TrialFiles) -> T + Send + 'static) -> T {
        let files = Arc::clone(&self.files);
        let run = move || {
            let mut files = files.lock().expect("a panic ends the thread");
            (work(&mut files), files.snapshot_index(), files.log_bytes())
        };

        let (result, snapshot_index, log_bytes) = self.worker.run(run).await;
        self.snapshot_index.set(snapshot_index);
        self.log_bytes.set(log_bytes);
        result
    }

    /// Repeats `work` until the disk has space for it.
    async fn insist<T: Send + 'static>(
        &self,
        member: &LocalMember,
        mut work: impl FnMut(&mut TrialFiles) -> Result<T, DirError> + Send + 'static,
    ) -> T {
        let set_shortage = |is_short| {
            member.disk.change(|log| log.set_mirror_shortage(is_short));
            member.retry_waiting();
        };

        let mut was_full = false;
        loop {
            let result;
            (result, work) = self.run(move |files| (checked(work(files)), work)).await;
            match result {
                Ok(done) if was_full => {
                    tracing::info!("there is space for etcd's log again");
                    set_shortage(false);
                    return done;
                }
                Ok(done) => return done,
                Err(error) if !error.lacks_space() => die(&error.to_string()),
                Err(_) if was_full => {}
                Err(error) => {
                    tracing::error!(
                        "{error}; this member rejects writes and deletions, and doesn't follow its cluster, until the disk has \
                         more space. etcd's directory is still valid"
                    );
                    set_shortage(true);
                    was_full = true;
                }
            }
            Timer::new(RETRY_PAUSE).await;
        }
    }

    async fn write(&self, member: &LocalMember, writes: Vec<(Option<NewSnapshot>, LogWrite)>) {
        for (snapshot, LogWrite { entries, hard_state, .. }) in writes {
            if let Some(mut new) = snapshot {
                self.insist(member, move |files| files.install_received(&mut new, hard_state)).await;
                self.remove_obsolete().await;
            }
            self.insist(member, move |files| files.append(&entries, hard_state)).await;
        }
    }

    async fn remove_obsolete(&self) {
        let mut removed = Vec::new();
        let (result, removed) = self.run(move |files| (checked(files.remove_obsolete(&mut removed)), removed)).await;
        discard(removed);
        if let Err(error) = result {
            tracing::warn!("etcd's directory keeps obsolete files until the next checkpoint: {error}");
        }
    }

    fn take_snapshot(&self, write: &LogWrite) -> Option<NewSnapshot> {
        let (marker, mut staged) = (write.snapshot?, self.staged.borrow_mut());
        let at = staged.iter().position(|new| new.marker() == marker);
        Some(staged.remove(at.expect("a snapshot is kept while the core needs it")))
    }

    fn discard_unneeded(&self) {
        let core = self.core.borrow();
        self.staged.borrow_mut().extract_if(.., |new| !core.needs_snapshot(new.marker())).for_each(discard);
    }
}

/// Ends the process after a failed sync, before the thread can begin another one.
fn checked<T>(result: Result<T, DirError>) -> Result<T, DirError> {
    match result {
        Err(error @ (DirError::Sync { .. } | DirError::Interrupted(_))) => die(&error.to_string()),
        other => other,
    }
}

/// Syncing a database takes long, so the thread of the log doesn't do it.
async fn finish(database: NewDatabase, snapshot: EtcdSnapshot) -> Result<NewSnapshot, String> {
    glommio::executor().spawn_blocking(move || database.finish(snapshot)).await.map_err(|error| error.to_string())
}

/// Closes files on another thread, because that may free much space.
fn discard(files: impl Send + 'static) {
    glommio::spawn_local(async move { glommio::executor().spawn_blocking(move || drop(files)).await }).detach();
}
