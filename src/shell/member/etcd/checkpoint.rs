//! Compares the keys with those of etcd during a trial, and writes checkpoints, so that etcd's log stays bounded.
//!
//! [`EtcdCheck`] decides when. A failed checkpoint changes nothing.

use std::io::{self, Write as _};
use std::rc::Rc;
use std::time::Duration;

use glommio::timer::Timer;
use ringd_storage::etcd::trial_files::NewDatabase;
use ringd_storage::ids::{ClusterId, Revision};

use crate::core::etcd::checkpoint::Checkpoint;
use crate::core::etcd::hash_check::{EtcdHash, HashCheck, Verdict};
use crate::core::etcd::trial::{Program, Stage};
use crate::core::event::{ClientToken, Input};
use crate::core::node::etcd_check::{EtcdCheck, EtcdLog};
use crate::core::step::Step;
use crate::core::v3::{KeySpaceHash, NeededValues, Replaced};
use crate::shell::host::clock;
use crate::shell::member::driver::{LocalMember, NO_CLIENT};
use crate::shell::member::outboxes::Peer;
use crate::shell::member::repair::read_for_client;
use crate::shell::net::tls::files::TlsContext;
use crate::shell::net::{http_client, transfer};

/// Interval for checking whether a comparison or a checkpoint is due. It doubles with each failure, up to [`PAUSE_MAX`].
const PAUSE: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(10);
/// Failures are logged when they have lasted for this time, and again after each such time.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// The time that etcd gets for a hash, and that this member gets to reach etcd's revision.
const TIMEOUT: Duration = Duration::from_secs(15);
/// etcd gets another second for each part of the state with this size.
const HASHED_BYTES_PER_SECOND: u64 = 16 << 20;
/// Interval for checking whether this member has reached etcd's revision.
const CATCH_UP_POLL: Duration = Duration::from_millis(10);
/// The database is written and synced in parts of this size, so that syncs of the logs never wait for more.
const PART_BYTES: usize = 2 << 20;
/// The space that a checkpoint leaves free for the next files of both logs.
const RESERVED_BYTES: u64 = 128 << 20;

struct Checker {
    member: Rc<LocalMember>,
    tls: Rc<TlsContext>,
    cluster: ClusterId,
    earlier: HashCheck,
    /// The number of failed attempts, which selects the etcd member and its URL.
    failures: usize,
    /// The number of the last linearizable read.
    reads: u32,
}

/// Runs until the stage `trial` ends.
pub async fn run(member: Rc<LocalMember>, tls: Rc<TlsContext>, cluster: ClusterId, snapshot_count: u64) {
    let mut checker = Checker { member, tls, cluster, earlier: HashCheck::default(), failures: 0, reads: 0 };
    let (mut pause, mut quiet_since) = (PAUSE, clock::monotonic());

    while checker.member.node.borrow().stage() == Stage::Trial {
        let begun = clock::monotonic();
        match checker.attempt(snapshot_count).await {
            Ok(()) => (pause, quiet_since) = (PAUSE, clock::monotonic()),
            Err(reason) => {
                checker.failures += 1;
                pause = PAUSE_MAX.min(2 * pause);
                if quiet_since.elapsed() >= WARNING_INTERVAL {
                    quiet_since = clock::monotonic();
                    tracing::warn!("{reason}; etcd's log on this member grows until a later attempt succeeds");
                } else {
                    tracing::debug!("{reason}");
                }
            }
        }

        // Even with frequent compactions, etcd computes hashes for less than half of its time.
        Timer::new(pause.max(begun.elapsed())).await;
    }
}

impl Checker {
    /// Compares the hashes and writes a checkpoint, as far as these are due.
    async fn attempt(&mut self, snapshot_count: u64) -> Result<(), String> {
        let member = Rc::clone(&self.member);
        let mirror = &member.disk.mirror;
        let log =
            EtcdLog { snapshot_index: mirror.snapshot_index(), bytes: mirror.log_bytes(), entries_max: snapshot_count };
        let log = mirror.is_active().then_some(log);
        let Some(mut check) = EtcdCheck::begin(&mut member.node.borrow_mut(), &self.earlier, log) else {
            return Ok(());
        };

        let begun = clock::monotonic();
        let compared = self.compare(&mut check).await;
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
        Ok(())
    }

    /// Succeeds if the keys equal those of an etcd member.
    async fn compare(&mut self, check: &mut EtcdCheck) -> Result<(), String> {
        let mut peers = self.member.peers.all();
        peers.retain(|peer| self.member.node.borrow().program_of(peer.id) == Program::Etcd);
        if peers.is_empty() {
            return Err("the keys can't be compared, because no etcd member is connected".to_owned());
        }

        let peer = &peers[self.failures % peers.len()];
        let failed = |reason: &str| format!("the keys can't be compared with etcd member {}: {reason}", peer.id);
        let etcd = self.ask(peer, self.failures / peers.len()).await.map_err(|error| failed(&error.to_string()))?;
        self.catch_up(etcd.revision).await.map_err(failed)?;
        let own = own_hash(&self.member, etcd).await.map_err(|reason| failed(&reason))?;

        match check.judge(&mut self.earlier, etcd, own, peers.len()) {
            Verdict::Equal => {
                tracing::info!(
                    hash = own.hash,
                    "the keys equal those of etcd member {} at revision {}",
                    peer.id,
                    own.upto
                );
                Ok(())
            }
            Verdict::Undecided(reason) => Err(failed(reason)),
            Verdict::Differs => {
                tracing::error!(
                    "this member has the hash {} at revision {}, but etcd member {} has {} at revision {}: start etcd again \
                     on this member, and compare the members with `etcdctl endpoint hashkv --cluster`",
                    own.hash,
                    own.upto,
                    peer.id,
                    etcd.hash,
                    etcd.revision
                );
                self.member.disk.mirror.update_notes(|notes, in_database| notes.differs_at = Some(in_database)).await;
                self.member.input(Input::EtcdHashDiffers);
                Err("the keys differ from those of etcd".to_owned())
            }
        }
    }

    /// Requests etcd's hash at its newest revision.
    async fn ask(&self, peer: &Peer, number_of_try: usize) -> io::Result<EtcdHash> {
        let url = peer.url(number_of_try).ok_or_else(|| io::Error::other("it has no peer URL"))?;
        let limit = TIMEOUT + Duration::from_secs(self.member.node.borrow().state_bytes() / HASHED_BYTES_PER_SECOND);
        let request = http_client::request(&self.tls, &url, "GET", "/members/hashkv", self.cluster, b"{}");
        let response = transfer::within(Some(limit), request).await?;

        let status = response.head.status;
        let hash = EtcdHash::parse(&response.body).filter(|_| status == 200);
        hash.ok_or_else(|| io::Error::other(format!("its response with the status {status} has no hash")))
    }

    /// Waits until this member has etcd's revision, or a linearizable read has shown that it has all of etcd's entries anyway.
    async fn catch_up(&mut self, revision: Revision) -> Result<(), &'static str> {
        let (member, begun) = (&self.member, clock::monotonic());
        let is_behind = || member.node.borrow().mvcc().revision() < revision;
        if is_behind() {
            self.reads = self.reads.wrapping_add(1);
            let token = ClientToken { generation: 1, seq: self.reads, ..NO_CLIENT };
            member.outbox.own_read.set(Some(token));
            member.input(Input::LinearRead { token });
        }

        while is_behind() && member.outbox.own_read.get().is_some() && begun.elapsed() < TIMEOUT {
            Timer::new(CATCH_UP_POLL).await;
        }
        if member.outbox.own_read.take().is_some() && is_behind() { Err("this member is behind") } else { Ok(()) }
    }
}

async fn own_hash(member: &Rc<LocalMember>, etcd: EtcdHash) -> Result<KeySpaceHash, String> {
    const COMPACTED: &str = "its revision was compacted";

    let mut reader = etcd.begin_own(member.node.borrow().mvcc()).ok_or(COMPACTED)?;
    loop {
        let hashed = reader.slice(member.node.borrow().mvcc()).map_err(|_| COMPACTED)?;
        match hashed {
            Some(hash) => return Ok(hash),
            None => end_slice(member, reader.needed()).await?,
        }
    }
}

/// Reads the values for the next slice, and lets other tasks run.
async fn end_slice(member: &Rc<LocalMember>, needed: &mut NeededValues) -> Result<(), String> {
    let found = read_for_client(Rc::clone(member), needed.take_missing()).await;
    needed.provide(found.map_err(|damaged| damaged.fault())?);
    glommio::executor().yield_now().await;
    Ok(())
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
