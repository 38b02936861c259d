//! Gets the evidence that the state of a member in a trial is right: from etcd if one is connected, and otherwise from the other
//! ringd members.

use std::io;
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_lite::future::or;
use glommio::timer::Timer;
use ringd_storage::ids::Revision;

use super::checks::run_round;
use crate::core::etcd::hash_check::{EtcdHash, HashCheck, STORES_HASHES, Verdict, Witnesses};
use crate::core::input::Input;
use crate::core::node::etcd_check::{EtcdCheck, Evidence};
use crate::core::v3::{HashReader, KeySpaceHash, NeededValues};
use crate::shell::host::{clock, executor};
use crate::shell::member::driver::LocalMember;
use crate::shell::member::outboxes::Peer;
use crate::shell::member::own_read::OwnRead;
use crate::shell::member::repair::read_for_client;
use crate::shell::net::stream::Stream;
use crate::shell::net::tls::files::TlsContext;
use crate::shell::net::{dial, http_client, transfer};

/// The time that etcd gets for a stored hash, and that this member gets to reach etcd's revision.
const TIMEOUT: Duration = Duration::from_secs(15);
/// The speed of a scan with a cold cache.
const SCANNED_BYTES_PER_SECOND: u64 = 1 << 20;
/// Interval for checking whether this member has reached etcd's revision, and whether etcd is still connected.
const CATCH_UP_POLL: Duration = Duration::from_millis(10);
/// The time that an etcd gets to reach the revision of this member.
const FOLLOWER_LAG: Duration = Duration::from_millis(500);
const COMPACTED: &str = "its revision was compacted";

pub(super) struct Comparer {
    member: Rc<LocalMember>,
    tls: Rc<TlsContext>,
    pub(super) earlier: HashCheck,
    /// Rises with each failed scan, and selects the etcd member and its URL.
    failures: usize,
    /// The earliest time for the next scan.
    next_scan: Instant,
    /// The last compaction whose hash was attempted.
    last_compaction: Revision,
}

impl Comparer {
    pub(super) fn new(member: Rc<LocalMember>, tls: Rc<TlsContext>) -> Self {
        Self {
            member,
            tls,
            earlier: HashCheck::default(),
            failures: 0,
            next_scan: clock::monotonic(),
            last_compaction: Revision::ZERO,
        }
    }

    /// The connected etcd members, ordered by the clients that a scan delays: none for a learner, and all for the leader.
    fn etcd_members(&self) -> Vec<Rc<Peer>> {
        let (mut peers, node) = (self.member.peers.all(), self.member.node.borrow());
        peers.retain(|peer| peer.runs_etcd());
        peers.sort_by_key(|peer| (node.is_voter(peer.id), peer.id == node.leader()));
        peers
    }

    /// Notes the release of the etcd members, and compares the hash of a compaction if there is a new one.
    pub(super) async fn follow_etcd(&mut self) {
        let (member, release) = (Rc::clone(&self.member), self.member.peers.lowest_release());
        if release.is_some() && release != member.node.borrow().etcd_release() {
            member.input(Input::EtcdRelease(release));
            member.disk.mirror.update_notes(move |notes, _| notes.release = release).await;
        }

        if let Some(own) = self.hash_compactions().await.filter(|_| release >= Some(STORES_HASHES))
            && let Some(peer) = self.etcd_members().first()
            && let Ok(etcd) = transfer::limited(TIMEOUT, self.ask_stored(peer, own.upto)).await
            && self.earlier.judge_stored(etcd, own, clock::now())
        {
            tracing::info!(
                hash = own.hash,
                "the compaction at revision {} equals that of etcd member {}",
                own.upto,
                peer.id
            );
            // The difference may be in a later revision.
            if !member.node.borrow().differs_from_etcd() {
                self.record_equal().await;
            }
        }
    }

    /// Computes the hashes of new compactions. Returns the one to compare with etcd's.
    async fn hash_compactions(&mut self) -> Option<KeySpaceHash> {
        self.member.node.borrow_mut().follow_stored_hashes();
        let mut revisions = self.member.node.borrow().mvcc().deferred_hashes();
        revisions.retain(|revision| *revision > self.last_compaction);

        let mut comparable = None;
        for revision in revisions {
            self.last_compaction = revision;
            let reader = self.member.node.borrow().mvcc().begin_hash(revision.get().cast_signed()).ok()?;
            comparable = self.earlier.compacted(complete(&self.member, reader).await.ok()?);
        }
        comparable
    }

    /// Succeeds if no evidence is missing afterwards.
    pub(super) async fn compare(&mut self, check: &mut EtcdCheck) -> Result<(), String> {
        match check.missing(&self.earlier, !self.etcd_members().is_empty(), clock::now()) {
            None => Ok(()),
            Some(Evidence::Round) => self.ask_voters(check).await,
            Some(Evidence::Scan) => match self.scan(check).await {
                Err(reason) if check.falls_back(&self.member.node.borrow(), &self.earlier) => {
                    tracing::info!("{reason}; comparing the state with the voters instead");
                    self.ask_voters(check).await
                }
                result => result,
            },
        }
    }

    async fn ask_voters(&self, check: &mut EtcdCheck) -> Result<(), String> {
        let round = run_round(&self.member, None, Bytes::new()).await;
        let needs_etcd =
            !self.etcd_members().is_empty() && !check.falls_back(&self.member.node.borrow(), &self.earlier);
        let is_confirmed = round.is_some_and(|round| check.judge_round(&self.earlier, &round, needs_etcd));
        is_confirmed.then_some(()).ok_or_else(|| "too few voters have confirmed the state of this member".to_owned())
    }

    /// Succeeds if the keys equal those of an etcd member.
    async fn scan(&mut self, check: &mut EtcdCheck) -> Result<(), String> {
        // The checkpoint begins again, because it keeps old versions in memory.
        if clock::monotonic() < self.next_scan {
            return Err("etcd may still be computing a hash".to_owned());
        }

        // The leader is only asked if there is no other etcd voter, or a second opinion is needed.
        let peers = self.etcd_members();
        let voters = peers.iter().filter(|peer| self.member.node.borrow().is_voter(peer.id)).count();
        let candidates = peers.len() - usize::from(voters > 1 && self.earlier.mismatches() == 0);
        let peer = &peers[self.failures % candidates];

        // Under load, a follower of ringd is always a moment behind, so a new check would fail again.
        let mut verdict = self.scan_member(check, peer).await;
        if matches!(verdict, Ok(Verdict::Undecided(_))) && self.earlier.mismatches() == 0 {
            Timer::new(self.next_scan.saturating_duration_since(clock::monotonic()).max(FOLLOWER_LAG)).await;
            verdict = self.scan_member(check, peer).await;
        }

        // A voter only stands in for a learner once.
        if verdict != Ok(Verdict::Equal) {
            self.failures += 1;
        } else if voters < peers.len() && self.member.node.borrow().is_voter(peer.id) {
            self.failures = self.failures.next_multiple_of(candidates);
        }

        let failed = |reason: &str| format!("the keys can't be compared with etcd member {}: {reason}", peer.id);
        match verdict.map_err(|reason| failed(&reason))? {
            Verdict::Equal => Ok(()),
            Verdict::Undecided(reason) => Err(failed(reason)),
            Verdict::Differs => Err("the keys differ from those of etcd".to_owned()),
        }
    }

    /// Compares the keys with those of `peer`, and records the verdict.
    async fn scan_member(&mut self, check: &mut EtcdCheck, peer: &Peer) -> Result<Verdict, String> {
        let etcd = self.ask_newest(peer).await.map_err(|error| error.to_string())?;
        self.catch_up(etcd.revision).await?;
        let own = own_hash(&self.member, etcd).await?;

        let witnesses = Witnesses::like(&self.member.node.borrow(), peer.id);
        let verdict = check.judge_among(&mut self.earlier, etcd, own, witnesses);
        if verdict == Verdict::Equal {
            self.record_equal().await;
            tracing::info!(hash = own.hash, "the keys equal those of etcd member {} at revision {}", peer.id, own.upto);
        } else if verdict == Verdict::Differs {
            if !self.member.node.borrow().differs_from_etcd() {
                tracing::error!(
                    "this member has the hash {} at revision {}, but etcd member {} has {} at revision {}: start etcd again \
                     on this member, and compare the members with `etcdctl endpoint hashkv --cluster`",
                    own.hash,
                    own.upto,
                    peer.id,
                    etcd.hash,
                    etcd.revision
                );
            }
            self.record_difference(witnesses).await;
        }
        Ok(verdict)
    }

    async fn record_equal(&self) {
        let (mirror, now) = (&self.member.disk.mirror, clock::now());
        mirror.update_notes(move |notes, _| (notes.equal_at, notes.learner_differs_at) = (Some(now), None)).await;
        self.member.input(Input::EtcdHashEqual(now));
    }

    async fn record_difference(&self, witnesses: Witnesses) {
        let noted = self.member.disk.mirror.update_notes(move |notes, in_database| match witnesses {
            Witnesses::Voters(_) => notes.differs_at = Some(in_database),
            Witnesses::Learners(_) => notes.learner_differs_at = Some(in_database),
        });
        noted.await;
        self.member.input(witnesses.difference());
    }

    async fn ask_stored(&self, peer: &Peer, compaction: Revision) -> io::Result<EtcdHash> {
        let (mut stream, request) = self.prepare(peer, compaction).await?;
        exchange(&mut stream, &request).await
    }

    async fn ask_newest(&mut self, peer: &Peer) -> io::Result<EtcdHash> {
        let newest = self.ask_scan(peer, Revision::ZERO).await?;
        if !newest.is_of_revision_zero() {
            return Ok(newest);
        }

        // The response has etcd's current revision, which may be a later one.
        let mut named = self.ask_scan(peer, newest.revision).await?;
        named.revision = newest.revision;
        Ok(named)
    }

    /// Lets etcd compute its hash at a revision, or with zero at its newest one. A voter has no time limit, because etcd wouldn't stop
    /// its scan.
    async fn ask_scan(&mut self, peer: &Peer, revision: Revision) -> io::Result<EtcdHash> {
        let (mut stream, request) = transfer::limited(TIMEOUT, self.prepare(peer, revision)).await?;
        let disconnected = async {
            while peer.runs_etcd() {
                Timer::new(CATCH_UP_POLL).await;
            }
            Err(io::ErrorKind::NotConnected.into())
        };

        let longest = Duration::from_secs(self.member.node.borrow().state_bytes() / SCANNED_BYTES_PER_SECOND);
        let limit = (!self.member.node.borrow().is_voter(peer.id)).then_some(TIMEOUT + longest);
        let begun = clock::monotonic();
        let hash = transfer::within(limit, or(exchange(&mut stream, &request), disconnected)).await;

        // After a response, etcd gets as much time for its clients. Without one, its scan may still be running.
        let has_ended = hash.as_ref().err().is_none_or(|error| error.kind() == io::ErrorKind::InvalidData);
        self.next_scan = clock::monotonic() + if has_ended { begun.elapsed() } else { longest };
        hash
    }

    async fn prepare(&self, peer: &Peer, revision: Revision) -> io::Result<(Stream, Vec<u8>)> {
        let url = peer
            .url(self.failures / self.etcd_members().len().max(1))
            .ok_or_else(|| io::Error::other("it has no peer URL"))?;
        let cluster = self.member.node.borrow().config().cluster;
        let body = format!(r#"{{"revision":{revision}}}"#);
        let request = http_client::render_request(&url, "GET", "/members/hashkv", cluster, body.as_bytes());
        Ok((dial::reach(&self.tls, &url).await?, request))
    }

    /// Waits until this member has etcd's revision, or a linearizable read has shown that it has all of etcd's entries anyway.
    async fn catch_up(&self, revision: Revision) -> Result<(), &'static str> {
        let (member, begun) = (&self.member, clock::monotonic());
        let is_behind = || member.node.borrow().mvcc().revision() < revision;
        let Some(read) = is_behind().then(|| OwnRead::begin(member)) else { return Ok(()) };

        while is_behind() && !read.is_ready() {
            if begun.elapsed() >= TIMEOUT {
                return Err("this member is behind");
            }
            Timer::new(CATCH_UP_POLL).await;
        }
        Ok(())
    }
}

async fn exchange(stream: &mut Stream, request: &[u8]) -> io::Result<EtcdHash> {
    let response = http_client::exchange(stream, request).await?;
    let status = response.head.status;
    let hash = EtcdHash::parse(&response.body).filter(|_| status == 200);
    hash.ok_or_else(|| {
        io::Error::new(io::ErrorKind::InvalidData, format!("its response with the status {status} has no hash"))
    })
}

/// This member's hash at etcd's revision, by the rules of either kind of etcd's releases.
async fn own_hash(member: &Rc<LocalMember>, etcd: EtcdHash) -> Result<KeySpaceHash, String> {
    let begin = || etcd.begin_own(member.node.borrow().mvcc()).ok_or(COMPACTED);
    let usual = complete(member, begin()?).await?;
    if usual.hash == etcd.hash {
        return Ok(usual);
    }
    let other = complete(member, begin()?.as_if_without_keys()).await?;
    Ok(if other.hash == etcd.hash { other } else { usual })
}

async fn complete(member: &Rc<LocalMember>, mut reader: HashReader) -> Result<KeySpaceHash, String> {
    loop {
        let hashed = reader.slice(member.node.borrow().mvcc()).map_err(|_| COMPACTED)?;
        match hashed {
            Some(hash) => return Ok(hash),
            None => end_slice(member, reader.needed()).await?,
        }
    }
}

/// Reads the values for the next slice, and lets other tasks run.
pub(super) async fn end_slice(member: &Rc<LocalMember>, needed: &mut NeededValues) -> Result<(), String> {
    let found = read_for_client(Rc::clone(member), needed.take_missing()).await;
    needed.provide(found.map_err(|damaged| damaged.fault())?);
    executor::yield_now().await;
    Ok(())
}
