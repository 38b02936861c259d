//! Writes checkpoints during a trial, so that etcd's log stays bounded and its database recent.
//!
//! [`EtcdCheck`] decides which evidence a checkpoint needs. A failed one changes nothing.

use std::cell::Cell;
use std::io::{self, Write as _};
use std::rc::Rc;
use std::time::{Duration, Instant};

use futures_lite::future::or;
use glommio::timer::Timer;
use ringd_storage::etcd::trial_files::NewDatabase;

use super::comparison::{Comparer, end_slice};
use crate::core::etcd::checkpoint::{Checkpoint, age_max};
use crate::core::etcd::trial::Stage;
use crate::core::node::etcd_check::{EtcdCheck, EtcdLog};
use crate::core::step::Step;
use crate::core::v3::Replaced;
use crate::shell::host::clock;
use crate::shell::host::notify::Notify;
use crate::shell::member::driver::LocalMember;
use crate::shell::net::tls::files::TlsContext;

/// Interval for checking whether a comparison or a checkpoint is due. It doubles with each failure, up to [`PAUSE_MAX`].
const PAUSE: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(10);
/// Failures are logged when they have lasted for this time, and again after each such time.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// The database is written and synced in parts of this size, so that syncs of the logs never wait for more.
const PART_BYTES: usize = 2 << 20;
/// The space that a checkpoint leaves free for the next files of both logs.
const RESERVED_BYTES: u64 = 128 << 20;
/// A client's request fails after this number of failed attempts.
const ATTEMPTS_PER_REQUEST: u64 = 6;

/// The requests of clients for a checkpoint.
#[derive(Default)]
pub struct Requests {
    made: Cell<u64>,
    /// The number of the requests before the beginning of the last checkpoint.
    served: Cell<u64>,
    /// The number of failed attempts.
    failures: Cell<u64>,
    /// Ends the pause after failed attempts.
    added: Notify,
}

/// Waits for a checkpoint that begins after this call, unless the way back is closed. Returns false if there is none.
pub async fn request(member: &LocalMember) -> bool {
    let (mirror, requests) = (&member.disk.mirror, &member.disk.mirror.requests);
    requests.made.update(|made| made + 1);
    requests.added.notify();

    let (number, failures_max) = (requests.made.get(), requests.failures.get() + ATTEMPTS_PER_REQUEST);
    while requests.served.get() < number && mirror.is_active() {
        if requests.failures.get() >= failures_max || member.node.borrow().differs_from_etcd() {
            return false;
        }
        Timer::new(PAUSE).await;
    }
    true
}

struct Checkpoints {
    member: Rc<LocalMember>,
    comparer: Comparer,
    snapshot_count: u64,
    /// Since when etcd's database lacks a change.
    outdated_since: Option<Instant>,
}

/// Runs until the stage `trial` ends.
pub async fn run(member: Rc<LocalMember>, tls: Rc<TlsContext>, snapshot_count: u64) {
    let comparer = Comparer::new(Rc::clone(&member), tls);
    let mut checkpoints = Checkpoints { member: Rc::clone(&member), comparer, snapshot_count, outdated_since: None };
    let (mut pause, mut quiet_since) = (PAUSE, clock::monotonic());
    let requests = &member.disk.mirror.requests;

    while member.node.borrow().stage() == Stage::Trial {
        checkpoints.comparer.follow_etcd().await;
        match checkpoints.attempt().await {
            Ok(()) => (pause, quiet_since) = (PAUSE, clock::monotonic()),
            Err(reason) => {
                requests.failures.update(|failures| failures + 1);
                pause = PAUSE_MAX.min(2 * pause);
                if quiet_since.elapsed() >= WARNING_INTERVAL || requests.served < requests.made {
                    quiet_since = clock::monotonic();
                    tracing::warn!("{reason}; etcd's log on this member grows until a later attempt succeeds");
                } else {
                    tracing::debug!("{reason}");
                }
            }
        }

        let after_request = async {
            requests.added.wait().await;
            PAUSE
        };
        let unchanged = async {
            Timer::new(pause).await;
            pause
        };
        pause = or(after_request, unchanged).await;
    }
    member.node.borrow_mut().follow_stored_hashes();
}

impl Checkpoints {
    /// Compares the state and writes a checkpoint, as far as these are due.
    async fn attempt(&mut self) -> Result<(), String> {
        let member = Rc::clone(&self.member);
        let (mirror, begun) = (&member.disk.mirror, clock::monotonic());
        let (snapshot_index, requested) = (mirror.snapshot_index(), mirror.requests.made.get());
        let log = EtcdLog { snapshot_index, bytes: mirror.log_bytes(), entries_max: self.snapshot_count };

        let check = {
            let mut node = member.node.borrow_mut();
            node.set_trial_space(member.disk.log.borrow().ledger().usage(), log.bytes);

            let is_outdated = node.last_change_for_etcd() > snapshot_index;
            self.outdated_since = is_outdated.then(|| self.outdated_since.unwrap_or(begun));
            let is_old = self.outdated_since.is_some_and(|since| since.elapsed() >= age_max(node.state_bytes()));
            let is_wanted = is_old || requested > mirror.requests.served.get();
            EtcdCheck::begin_for(&mut node, &self.comparer.earlier, mirror.is_active().then_some(log), is_wanted)
        };
        let Some(mut check) = check else { return Ok(()) };

        let compared = self.comparer.compare(&mut check).await;
        let Some(mut checkpoint) = check.end(&mut member.node.borrow_mut()) else { return compared };

        let failed = |reason| format!("no checkpoint can be written for etcd: {reason}");
        let written = write(&member, &mut checkpoint).await.map_err(failed);

        let bytes = checkpoint.bytes();
        let snapshot = checkpoint.end(member.node.borrow_mut().store_mut());
        let index = snapshot.marker.index;
        if mirror.install_checkpoint(written?, snapshot).await.map_err(failed)? {
            let milliseconds = begun.elapsed().as_millis();
            tracing::info!(bytes, milliseconds, "saved a checkpoint for etcd at index {index}");
        }
        mirror.requests.served.set(requested);
        self.outdated_since = Some(begun);
        Ok(())
    }
}

/// Runs the next slices of a checkpoint. Returns a part of its database, which is empty only at the end.
///
/// # Errors
/// The reason why the checkpoint can't be completed.
pub async fn next_part(member: &Rc<LocalMember>, checkpoint: &mut Checkpoint) -> Result<(Vec<u8>, Step), String> {
    let mut part = Vec::new();
    loop {
        end_slice(member, checkpoint.needed()).await?;
        let node = member.node.borrow();
        let step = checkpoint.step(node.store(), node.mvcc(), &mut part);
        let step = step.map_err(|Replaced| "a snapshot has replaced the state")?;
        if step.is_done() || part.len() >= PART_BYTES {
            return Ok((part, step));
        }
    }
}

/// Runs all slices of a checkpoint, and writes its database to a temporary file.
async fn write(member: &Rc<LocalMember>, checkpoint: &mut Checkpoint) -> Result<NewDatabase, String> {
    let (mut database, mut written) = (member.disk.mirror.new_database().await?, 0);
    while member.disk.mirror.is_active() {
        let (part, step) = next_part(member, checkpoint).await?;
        let left = checkpoint.bytes() - written;
        written += part.len() as u64;

        let work = move || match append(&database, &part, left) {
            Ok(()) => Ok(database),
            Err(error) => Err(format!("{}: {error}", database.path().display())),
        };
        database = glommio::executor().spawn_blocking(work).await?;
        if step.is_done() {
            return Ok(database);
        }
    }
    Err("the way back is closed".to_owned())
}

/// Writes the next part, if the disk has room for all `left` bytes of the checkpoint. Blocks the thread.
fn append(database: &NewDatabase, part: &[u8], left: u64) -> io::Result<()> {
    let mut file = database.file();
    let disk = rustix::fs::fstatvfs(file)?;
    // A small checkpoint frees more space than it takes.
    let needed = left + left.min(RESERVED_BYTES);
    if disk.f_bavail.saturating_mul(disk.f_frsize) < needed {
        return Err(io::Error::other(format!("the disk needs {} MiB of free space", needed.div_ceil(1 << 20))));
    }

    file.write_all(part)?;
    file.sync_data()
}
