//! Keeps the leases of the source alive in the target.
//!
//! A lease that expires in the target deletes its keys in a revision that the source doesn't have. So each lease is renewed by
//! a task of its own, which depends neither on the source nor on the other work of the migration.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use ringd_messages::v3::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse, Method,
};
use tokio::sync::Semaphore;
use tokio::task::{JoinHandle, JoinSet, spawn_local};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::cluster::{Cluster, Progress, may_pass};
use crate::v3::error::{V3Error, V3Result};
use crate::v3::rpc::{RpcClient, RpcError};

/// How often to list the leases of the source.
const LIST_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of leases that are added at the same time.
const ADDED_MAX: usize = 32;
/// Maximum number of renewals at the same time. Leases that are being added can't use them all.
const RENEWALS_MAX: usize = 4 * ADDED_MAX;
/// If a renewal gets no response in this time, the next member gets it as well. The shortest usual TTL is 2 seconds.
const NEXT_MEMBER_DELAY: Duration = Duration::from_millis(250);
/// With this many attempts for a renewal in progress, the delay grows, so that an overloaded cluster can recover.
const FAST_ATTEMPTS: u32 = 12;
/// The TTL in seconds for a lease that has already ended in the source, so that its TTL is unknown.
const ENDED_TTL: i64 = 60;

/// A lease that is renewed in the target until this value is dropped.
struct KeptLease {
    /// Ends if the lease has expired, or a renewal is rejected. [`Leases::keep`] then tries again, and reports errors.
    renewal: JoinHandle<()>,
    /// The source's revision when the lease was found to have ended there. The lease is renewed until the target has
    /// reached this revision, and thereby deleted the lease's keys.
    ended: Option<i64>,
}

impl Drop for KeptLease {
    fn drop(&mut self) {
        self.renewal.abort();
    }
}

/// What the tasks for single leases share.
struct LeaseCalls {
    source: Cluster,
    target: Cluster,
    /// A client for each endpoint of the target. With the connection of `target`, renewals would wait behind transactions.
    members: Vec<RpcClient>,
    /// The position in `members` of the last one that has renewed a lease.
    fastest: Cell<usize>,
    renewals: Semaphore,
}

impl LeaseCalls {
    /// Renews a lease in the target. Returns the time for the next renewal, or `None` if the lease doesn't exist.
    ///
    /// A lease can't wait until a failed member is noticed, and a second renewal does no harm. So the request goes to one member
    /// after the other, while the earlier attempts continue.
    async fn renew(&self, id: i64) -> Result<Option<Instant>, RpcError> {
        let _permit = self.renewals.acquire().await.expect("the semaphore is never closed");
        let (mut attempts, mut next) = (JoinSet::new(), self.fastest.get());
        loop {
            let (member, begun) = (next % self.members.len(), Instant::now());
            let client = self.members[member].clone();
            next += 1;
            attempts.spawn_local(async move {
                let request = LeaseKeepAliveRequest { id };
                (member, begun, client.call::<LeaseKeepAliveResponse>(Method::LeaseKeepAlive, &request).await)
            });

            let until = begun + NEXT_MEMBER_DELAY * (1 + attempts.len() as u32 / FAST_ATTEMPTS);
            while let Ok(Some(attempt)) = timeout_at(until, attempts.join_next()).await {
                match attempt.expect("attempts neither panic nor are aborted") {
                    (member, begun, Ok(lease)) => {
                        self.fastest.set(member);
                        return Ok((lease.ttl > 0).then(|| begun + Duration::from_secs(lease.ttl.cast_unsigned()) / 4));
                    }
                    (.., Err(error)) if !may_pass(&error) => return Err(error),
                    _ => {}
                }
            }
            sleep_until(until).await;
        }
    }

    /// Renews a lease, and creates it if the target doesn't have it. Returns the time for the next renewal.
    async fn add(&self, id: i64) -> Result<Instant, RpcError> {
        loop {
            if let Some(due) = self.renew(id).await? {
                return Ok(due);
            }

            let request = LeaseTimeToLiveRequest { id, keys: false };
            let lease: LeaseTimeToLiveResponse = self.source.call(Method::LeaseTimeToLive, &request).await?;
            let ttl = if lease.granted_ttl > 0 { lease.granted_ttl } else { ENDED_TTL };
            match self.target.call::<LeaseGrantResponse>(Method::LeaseGrant, &LeaseGrantRequest { ttl, id }).await {
                Err(error) if !error.has_message("lease already exists") => return Err(error),
                _ => {}
            }
        }
    }

    async fn keep_renewing(self: Rc<Self>, id: i64, first: Instant) {
        let mut next = Some(first);
        while let Some(due) = next {
            sleep_until(due).await;
            next = self.renew(id).await.ok().flatten();
        }
    }
}

pub struct Leases {
    calls: Rc<LeaseCalls>,
    kept: RefCell<BTreeMap<i64, KeptLease>>,
}

impl Leases {
    /// Begins to renew the leases that the target has.
    pub async fn begin(source: &Cluster, target: &Cluster) -> Result<Leases, V3Error> {
        let endpoints = target.client.settings().endpoints.iter();
        let calls = Rc::new(LeaseCalls {
            source: source.clone(),
            target: target.clone(),
            members: endpoints.map(|endpoint| target.client.with_endpoints(vec![endpoint.clone()])).collect(),
            fastest: Cell::new(0),
            renewals: Semaphore::new(RENEWALS_MAX),
        });
        let leases = Leases { calls, kept: RefCell::default() };
        leases.keep(leases.calls.target.leases().await?.collect()).await?;
        Ok(leases)
    }

    /// Makes sure that these leases exist in the target, and are renewed.
    pub async fn keep(&self, ids: BTreeSet<i64>) -> V3Result {
        let is_missing = |id: &i64| self.kept.borrow().get(id).is_none_or(|lease| lease.renewal.is_finished());
        let (mut missing, mut adding) = (ids.into_iter().filter(is_missing), JoinSet::new());
        loop {
            for id in missing.by_ref().take(ADDED_MAX - adding.len()) {
                let calls = Rc::clone(&self.calls);
                adding.spawn_local(async move { (id, calls.add(id).await) });
            }

            let Some(added) = adding.join_next().await else { return Ok(()) };
            let (id, due) = added.map_err(V3Error::general)?;
            let renewal = spawn_local(Rc::clone(&self.calls).keep_renewing(id, due?));
            self.kept.borrow_mut().insert(id, KeptLease { renewal, ended: None });
        }
    }

    /// Adds the new leases of the source, and lets those expire that have ended there.
    pub async fn update(&self, progress: &Progress) -> V3Result {
        let source = &self.calls.source;
        // The list can't show whether a lease has ended if the lease is newer than the list.
        let known: Vec<i64> = self.kept.borrow().keys().copied().collect();
        // etcd lists leases without a quorum. After a read with a quorum, the member knows all earlier ones.
        source.newest().await?;
        let listed: BTreeSet<i64> = source.leases().await?.collect();
        let newest = source.newest().await?;

        for id in known {
            self.kept.borrow_mut().entry(id).and_modify(|lease| {
                lease.ended = if listed.contains(&id) { None } else { lease.ended.or(Some(newest)) };
            });
        }
        self.kept.borrow_mut().retain(|_, lease| lease.ended.is_none_or(|revision| progress.applied.get() < revision));
        self.keep(listed).await
    }

    /// Repeats [`Leases::update`] until it fails.
    pub async fn follow(&self, progress: &Progress) -> V3Result {
        loop {
            self.update(progress).await?;
            sleep(LIST_INTERVAL).await;
        }
    }
}
