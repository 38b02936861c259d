//! Repeats the compactions of the source in the target, and compares the clusters, while revisions are being copied.
//!
//! A hash only covers the history since the last compaction, so both clusters must be compacted equally. The target is never
//! compacted further than the source.

use std::time::Duration;

use ringd_messages::v3::{CompactionRequest, HashKVRequest, HashKVResponse, HeadOnly, Method};
use tokio::time::{Instant, MissedTickBehavior, interval};

use super::cluster::{Cluster, Progress, START_AGAIN, is_compacted, wrong_revision};
use super::leases::Leases;
use crate::output;
use crate::v3::error::{V3Error, V3Result};
use crate::v3::rpc::{Backoff, RpcError, revision_of};

/// How often to report the progress, and to look for a compaction.
const INTERVAL: Duration = Duration::from_secs(1);
/// A hash reads all data. While clients write, the pause after a comparison is this many times as long as the comparison.
const PAUSE_FACTOR: u32 = 10;
/// The minimum time limit for calls. The default is too short for the hash of much data.
const HASH_TIMEOUT: Duration = Duration::from_secs(300);

pub struct Comparison<'a> {
    source: Cluster,
    target: Cluster,
    progress: &'a Progress,
    /// Both clusters are compacted at least up to this revision.
    compacted: i64,
}

/// The hash at a revision, by a member that is compacted at least up to `compacted`. Returns `None` if the revision is
/// compacted, or the member is behind.
async fn hash(cluster: &Cluster, revision: i64, compacted: i64) -> Result<Option<HashKVResponse>, RpcError> {
    // A read with a quorum finds a member that is up to date.
    cluster.newest().await?;

    // For the revision of a compaction, servers return an error or the hash from before, unless they are asked for their
    // current hash.
    for asked in [revision, 0] {
        let request = HashKVRequest { revision: asked };
        match cluster.persist(async || cluster.client.call::<HashKVResponse>(Method::HashKv, &request).await).await {
            Ok(found) if asked == 0 && revision_of(&found.header) != revision => {}
            Ok(found) if found.compact_revision.max(0) >= compacted => return Ok(Some(found)),
            Err(error) if !is_compacted(&error) && !error.has_message("future revision") => return Err(error),
            _ => {}
        }
        if cluster.newest().await? != revision {
            break;
        }
    }
    Ok(None)
}

fn differs(revision: i64) -> V3Error {
    V3Error::general(format!(
        "the target cluster differs from the source at revision {revision}: make sure that no other client writes to it, and \
         {START_AGAIN}"
    ))
}

impl<'a> Comparison<'a> {
    pub fn new(source: &Cluster, target: &Cluster, progress: &'a Progress) -> Self {
        let [source, target] = [source, target].map(|cluster| cluster.with_own_connection(HASH_TIMEOUT));
        Comparison { source, target, progress, compacted: 0 }
    }

    /// Checks that the target has the history of the source, before any key is written to it.
    pub async fn verify_start(&mut self) -> V3Result {
        let (revision, mut backoff) = (self.progress.applied.get(), Backoff::default());
        if self.source.newest().await? < revision {
            return Err(differs(revision));
        }

        while self.compare(revision).await?.is_none() {
            if self.source.has_lost(revision - 1).await? && self.source.newest().await? > revision {
                return Err(V3Error::general(format!(
                    "the clusters cannot be compared, because revision {revision} is compacted: {START_AGAIN}"
                )));
            }
            self.verify_no_other_writes().await?;
            backoff.wait().await;
            self.follow_compaction(revision).await?;
        }
        Ok(())
    }

    /// Compacts, compares and reports. With `once`, returns when the clusters are equal.
    pub async fn follow(&mut self, leases: &Leases, once: bool) -> V3Result {
        let mut clock = interval(INTERVAL);
        clock.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut previous, mut compared, mut due) = (self.progress.applied.get(), 0, Instant::now());
        loop {
            clock.tick().await;
            let revision = self.progress.applied.get();
            let behind = self.source.newest().await? - revision;
            match behind {
                ..0 => return Err(differs(revision)),
                0 => self.verify_no_other_writes().await?,
                _ => output::println(&format!("at revision {revision}, {behind} behind")),
            }
            self.follow_compaction(revision).await?;

            // When the writers have stopped, an operator waits for the result.
            let is_unchanged = std::mem::replace(&mut previous, revision) == revision;
            let is_awaited = behind == 0 && (once || is_unchanged);
            let begun = Instant::now();
            if compared == revision || (begun < due && !is_awaited) {
                continue;
            }
            // The newest revision is the least likely to be compacted before the source computes its hash.
            let revision = if behind == 0 { revision } else { self.progress.applied.get() };
            let hash = self.compare(revision).await?;
            due = Instant::now() + begun.elapsed() * PAUSE_FACTOR;
            let Some(hash) = hash else { continue };

            if behind > 0 {
                output::println(&format!("no difference up to revision {revision}, hash {hash}"));
                continue;
            }
            leases.update(self.progress).await?;
            output::println(&format!("equal at revision {revision}, hash {hash}"));
            if once {
                return Ok(());
            }
            compared = revision;
        }
    }

    async fn verify_no_other_writes(&self) -> V3Result {
        let (now, sent) = (self.target.newest().await?, self.progress.sent.get());
        if now > sent { Err(wrong_revision(now, sent)) } else { Ok(()) }
    }

    /// Compacts the target as far as the source, but at most up to `revision`, which the target has applied.
    async fn follow_compaction(&mut self, revision: i64) -> V3Result {
        // Only a hash names the compacted revision. A binary search with reads of one key is much cheaper.
        let (mut lost, mut kept) = (self.compacted.max(1), revision);
        if lost >= kept || !self.source.has_lost(lost).await? {
            return Ok(());
        }
        while kept - lost > 1 {
            let middle = lost.midpoint(kept);
            if self.source.has_lost(middle).await? {
                lost = middle;
            } else {
                kept = middle;
            }
        }
        self.compact(kept).await
    }

    async fn compact(&mut self, revision: i64) -> V3Result {
        if revision <= self.compacted {
            return Ok(());
        }
        match self.target.call::<HeadOnly>(Method::Compact, &CompactionRequest { revision, physical: false }).await {
            Err(error) if !is_compacted(&error) => return Err(error.into()),
            _ => self.compacted = revision,
        }
        Ok(())
    }

    /// Checks that both clusters have the same hash at a revision, and returns it. Returns `None` if a compaction or a member
    /// that is behind has prevented the comparison.
    async fn compare(&mut self, revision: i64) -> Result<Option<u32>, V3Error> {
        let Some(source) = hash(&self.source, revision, self.compacted).await? else { return Ok(None) };
        self.compact(source.compact_revision).await?;
        let Some(target) = hash(&self.target, revision, self.compacted).await? else { return Ok(None) };

        if target.compact_revision.max(0) == source.compact_revision.max(0) {
            return if source.hash == target.hash { Ok(Some(source.hash)) } else { Err(differs(revision)) };
        }
        if self.source.has_lost(target.compact_revision - 1).await? {
            return Ok(None);
        }
        Err(V3Error::general(format!(
            "the clusters cannot be compared, because the target is compacted up to revision {}, and the source up to {}: \
             disable --auto-compaction-retention in the target, and run `compaction {0}` in the source",
            target.compact_revision, source.compact_revision
        )))
    }
}
