//! Reads the revisions of the source, and repeats them in the target.
//!
//! A transaction without a response may have been applied. The target's revision shows this, and the conditions of the
//! transaction (`revisions.rs`) reject a copy that arrives later.

use std::sync::Arc;

use ringd_messages::v3::{Method, RangeResponse, TxnRequest, TxnResponse, WatchCreateRequest};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinSet;

use super::cluster::{ALL_KEYS, Cluster, Progress, START_AGAIN, may_pass, wrong_revision};
use super::leases::Leases;
use crate::output;
use crate::v3::error::{V3Error, V3Result};
use crate::v3::revisions::{RevisionChanges, at_once};
use crate::v3::rpc::{Backoff, RpcClient, RpcError, WatchStream, revision_of};

/// Maximum number of revisions that are sent at the same time. If the target applies only some of them, because it
/// processes them out of order, fewer are sent the next time.
const REVISIONS_MAX: usize = 64;
/// Maximum number of responses of the watch that are repeated together.
const RESPONSES_MAX: usize = 1024;
/// Maximum size of the changes that wait for the target. A compaction of the source can't remove them any more.
const WAITING_BYTES_MAX: usize = 64 << 20;
/// The memory of a change in addition to its encoded size.
const CHANGE_BYTES: usize = 512;

/// The revisions in a response of the watch, and their share of [`WAITING_BYTES_MAX`].
pub type Changes = (Vec<RevisionChanges>, OwnedSemaphorePermit);

/// Passes on all revisions after `revision`. Only returns with an error.
pub async fn read(source: &Cluster, mut revision: i64, changes: UnboundedSender<Changes>) -> V3Result {
    let (key, range_end) = (ALL_KEYS.to_vec(), ALL_KEYS.to_vec());
    let request = WatchCreateRequest { key, range_end, start_revision: revision + 1, ..WatchCreateRequest::default() };
    let mut watch = WatchStream::new(&source.client, request, tokio::sync::watch::channel(()).1);
    let room = Arc::new(Semaphore::new(WAITING_BYTES_MAX));
    loop {
        let response = source.persist(async || watch.next().await).await?;
        if response.canceled {
            return Err(V3Error::general(if response.compact_revision == 0 {
                response.cancel_reason
            } else {
                format!("the source has compacted the changes after revision {revision}: {START_AGAIN}")
            }));
        }

        let bytes = prost::Message::encoded_len(&response) + response.events.len() * CHANGE_BYTES;
        let share = Arc::clone(&room).acquire_many_owned(bytes.min(WAITING_BYTES_MAX) as u32).await;
        let revisions = RevisionChanges::all(response.events);
        revision = revisions.last().map_or(revision, |last| last.number);
        changes.send((revisions, share.expect("the semaphore is never closed"))).map_err(V3Error::general)?;
    }
}

/// The result of the transaction for a revision.
enum Outcome {
    /// The transaction has created this revision.
    Applied(i64),
    /// The revision isn't the next one yet, or was applied before.
    Skipped,
    /// The transaction may have been applied, and can be sent again.
    Unknown(RpcError),
}

pub struct Copier<'a> {
    target: &'a Cluster,
    leases: &'a Leases,
    progress: &'a Progress,
    /// Maximum number of revisions to send at the same time, which depends on the last results.
    window_max: usize,
}

impl<'a> Copier<'a> {
    pub fn new(target: &'a Cluster, leases: &'a Leases, progress: &'a Progress) -> Self {
        Copier { target, leases, progress, window_max: REVISIONS_MAX }
    }

    /// Repeats the revisions that [`read`] passes on.
    pub async fn follow(&mut self, changes: &mut UnboundedReceiver<Changes>) -> V3Result {
        let mut received = Vec::new();
        while changes.recv_many(&mut received, RESPONSES_MAX).await > 0 {
            let (revisions, _shares): (Vec<_>, Vec<_>) = received.drain(..).unzip();
            self.repeat(&revisions.into_iter().flatten().collect::<Vec<_>>()).await?;
        }
        Ok(())
    }

    async fn repeat(&mut self, mut revisions: &[RevisionChanges]) -> V3Result {
        let mut backoff = Backoff::default();
        while !revisions.is_empty() {
            let window = &revisions[..at_once(revisions, self.window_max)];
            self.leases.keep(window.iter().flat_map(RevisionChanges::leases).collect()).await?;

            let before = self.progress.applied.get();
            let (mut now, error) = self.send(window).await?;
            if let Some(error) = &error {
                output::eprintln(&format!("{error}: trying again"));
                backoff.wait().await;
            } else {
                backoff = Backoff::default();
            }
            // Revisions without a response may have been applied, also those of an earlier window.
            if error.is_some() || now == before {
                now = self.target.newest().await?;
            }

            let is_explained = (before..=self.progress.sent.get()).contains(&now) && (now > before || error.is_some());
            if !is_explained {
                return Err(wrong_revision(now, before + 1));
            }
            let applied = (now - before) as usize;
            self.window_max =
                (if applied >= window.len() { self.window_max * 2 } else { applied + 1 }).min(REVISIONS_MAX);
            self.progress.applied.set(now);
            revisions = &revisions[applied..];
        }
        Ok(())
    }

    /// Sends revisions at the same time. Returns the newest one that was applied, and an error if others may have been
    /// applied without a response.
    async fn send(&self, window: &[RevisionChanges]) -> Result<(i64, Option<RpcError>), V3Error> {
        let mut calls = JoinSet::new();
        for (at, revision) in window.iter().enumerate() {
            let request = if revision.has_too_many() {
                self.as_range(revision).await?.transaction(None)
            } else {
                revision.transaction(at.checked_sub(1).map(|previous| &window[previous]))
            };
            let (client, number) = (self.target.client.clone(), revision.number);
            self.progress.sent.set(number.max(self.progress.sent.get()));
            calls.spawn_local(async move { (number, transact(&client, request, at == 0).await) });
        }

        let (mut now, mut error) = (self.progress.applied.get(), None);
        while let Some(call) = calls.join_next().await {
            let (number, outcome) = call.map_err(V3Error::general)?;
            match outcome? {
                Outcome::Applied(made) if made != number => return Err(wrong_revision(made, number)),
                Outcome::Applied(_) => now = now.max(number),
                Outcome::Skipped => {}
                Outcome::Unknown(last) => error = Some(last),
            }
        }
        Ok((now, error))
    }

    /// Replaces more deletions than a transaction can have by a single deletion of their range.
    async fn as_range(&self, revision: &RevisionChanges) -> Result<RevisionChanges, V3Error> {
        if let Some((range, keys)) = revision.as_range() {
            let found: RangeResponse = self.target.call(Method::Range, &range.count_request()).await?;
            // Without any keys, an earlier attempt has been applied, and the conditions reject this one.
            if found.count == keys as i64 || found.count == 0 {
                return Ok(range);
            }
        }
        Err(V3Error::general(format!("revision {} changes more keys than a transaction can", revision.number)))
    }
}

/// Sends the transaction for a revision once. `is_next` tells that the target has applied the previous revision.
async fn transact(client: &RpcClient, mut request: TxnRequest, is_next: bool) -> Result<Outcome, RpcError> {
    let is_too_large =
        |error: &RpcError| error.has_message("request is too large") || error.has_message("larger than max");
    let response: TxnResponse = match client.call(Method::Txn, &request).await {
        Err(error) if is_too_large(&error) && !is_next => return Ok(Outcome::Skipped),
        // The original request was so close to the limit that conditions don't fit. Without them, it can't be repeated.
        Err(error) if is_too_large(&error) => {
            request.compare.clear();
            client.call(Method::Txn, &request).await?
        }
        // A lease without keys may have expired while the target was stalled. Its next renewal finds this out.
        Err(error) if may_pass(&error) || error.has_message("lease not found") => return Ok(Outcome::Unknown(error)),
        result => result?,
    };
    Ok(if response.succeeded { Outcome::Applied(revision_of(&response.header)) } else { Outcome::Skipped })
}
