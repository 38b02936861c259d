//! Calls to one of the two clusters of a migration, and how far the migration has come.

use std::cell::Cell;
use std::time::Duration;

use ringd_messages::v3::{LeaseLeasesResponse, Method, RangeRequest, RangeResponse};

use crate::output;
use crate::v3::error::V3Error;
use crate::v3::rpc::{Backoff, RpcClient, RpcError, revision_of};

/// The advice if the clusters can't become equal any more.
pub const START_AGAIN: &str = "start the target cluster again with a new snapshot of the source (`migrate --save`, then \
                               ringd --ringd-restore-from, or `etcdctl snapshot restore` for etcd)";
/// As the beginning and the end of a range, this means all keys.
pub const ALL_KEYS: &[u8] = b"\0";

/// Revisions of the target.
pub struct Progress {
    /// The target has applied at least this revision.
    pub applied: Cell<i64>,
    /// The highest revision that was sent. Only another client, or a lease that expires, can cause a higher one.
    pub sent: Cell<i64>,
}

#[derive(Clone)]
pub struct Cluster {
    pub client: RpcClient,
    /// `old` or `new`.
    pub name: &'static str,
    /// Whether calls are repeated after their time limit.
    pub is_patient: bool,
}

/// Whether a call may succeed later.
pub fn may_pass(error: &RpcError) -> bool {
    let is_busy = error.has_message("too many requests") || error.has_message("proposal dropped");
    error.is_temporary() || is_busy || matches!(error, RpcError::Deadline(_))
}

pub fn is_compacted(error: &RpcError) -> bool {
    error.has_message("has been compacted")
}

pub fn wrong_revision(now: i64, wanted: i64) -> V3Error {
    V3Error::general(format!(
        "the target cluster is at revision {now} instead of {wanted}, because another client writes to it, or a lease has \
         expired there: {START_AGAIN}"
    ))
}

impl Cluster {
    /// The same cluster with a connection of its own, and at least this time limit for calls.
    pub fn with_own_connection(&self, limit: Duration) -> Cluster {
        Cluster { client: self.client.with_timeout(limit.max(self.client.settings().call_timeout)), ..*self }
    }

    /// Repeats a call that does no harm if it is applied twice, until the cluster is available.
    pub async fn persist<A>(&self, mut call: impl AsyncFnMut() -> Result<A, RpcError>) -> Result<A, RpcError> {
        let mut backoff = Backoff::default();
        loop {
            match call().await {
                Err(error) if self.is_patient && may_pass(&error) => {
                    let cause = if let RpcError::Deadline(causes) = &error { causes.last().cloned() } else { None };
                    let cause = cause.unwrap_or_else(|| error.to_string());
                    output::eprintln(&format!("waiting for the {} cluster: {cause}", self.name));
                    backoff.wait().await;
                }
                result => return result,
            }
        }
    }

    /// Sends a small, repeatable call, also to other members if one doesn't respond.
    pub async fn call<A: prost::Message + Default>(
        &self,
        method: Method,
        request: &impl prost::Message,
    ) -> Result<A, RpcError> {
        let limit = Some(self.client.settings().call_timeout);
        self.persist(async || self.client.call_any(method, request, limit).await).await
    }

    /// Reads one key at a revision, with a quorum. Returns the newest revision.
    async fn probe(&self, revision: i64) -> Result<i64, RpcError> {
        let request = RangeRequest { key: ALL_KEYS.to_vec(), count_only: true, revision, ..RangeRequest::default() };
        let response: RangeResponse = self.call(Method::Range, &request).await?;
        Ok(revision_of(&response.header))
    }

    pub async fn newest(&self) -> Result<i64, RpcError> {
        self.probe(0).await
    }

    /// Whether the cluster is compacted beyond a revision.
    pub async fn has_lost(&self, revision: i64) -> Result<bool, RpcError> {
        match self.probe(revision.max(1)).await {
            Err(error) if is_compacted(&error) => Ok(true),
            result => result.map(|_| false),
        }
    }

    pub async fn leases(&self) -> Result<impl Iterator<Item = i64>, RpcError> {
        let response: LeaseLeasesResponse = self.call(Method::LeaseLeases, &()).await?;
        Ok(response.leases.into_iter().map(|lease| lease.id))
    }
}
