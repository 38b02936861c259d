//! A lease that is renewed until its session ends.

use std::time::Duration;

use ringd_messages::v3::{
    HeadOnly, LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseRevokeRequest,
    Method,
};
use tokio::sync::watch;
use tokio::task::{AbortHandle, spawn_local};
use tokio::time::{Instant, sleep_until, timeout_at};

use super::client::RpcClient;
use super::error::RpcError;

pub struct LeaseSession {
    client: RpcClient,
    pub lease: i64,
    renewal: AbortHandle,
    has_ended: watch::Receiver<bool>,
}

impl LeaseSession {
    /// Creates a lease of `ttl` seconds, and renews it each time a third of its TTL has passed.
    pub async fn begin(client: &RpcClient, ttl: i64) -> Result<LeaseSession, RpcError> {
        let (request, limit) = (LeaseGrantRequest { ttl, id: 0 }, client.settings().call_timeout);
        let began = Instant::now();
        let granted: LeaseGrantResponse = client.call_any(Method::LeaseGrant, &request, Some(limit)).await?;
        let (ended, has_ended) = watch::channel(false);
        let (renewing, lease) = (client.clone(), granted.id);
        let length = seconds(granted.ttl);
        let renewal = spawn_local(async move {
            // The answer may be late, so the TTL counts from the request. Otherwise the end would be noticed too late.
            let (mut asked, mut until) = (began, began + length);
            loop {
                sleep_until(asked + length / 3).await;
                asked = Instant::now();
                match timeout_at(until, renew(&renewing, lease)).await {
                    Ok(Ok(response)) if response.ttl > 0 => until = asked + seconds(response.ttl),
                    _ => break,
                }
            }
            // An error means that the receiver was dropped.
            ended.send(true).ok();
        });
        Ok(LeaseSession { client: client.clone(), lease, renewal: renewal.abort_handle(), has_ended })
    }

    /// Waits until the lease has ended, or can't be renewed.
    pub async fn ended(&self) {
        // An error means that the task has ended, and with it the renewal.
        self.has_ended.clone().wait_for(|ended| *ended).await.ok();
    }

    /// Revokes the lease. This deletes all its keys.
    pub async fn end(self) -> Result<(), RpcError> {
        self.renewal.abort();
        let (request, limit) = (LeaseRevokeRequest { id: self.lease }, self.client.settings().call_timeout);
        match self.client.call_any::<HeadOnly>(Method::LeaseRevoke, &request, Some(limit)).await {
            Err(error) if !error.has_message("lease not found") => Err(error),
            _ => Ok(()),
        }
    }
}

impl Drop for LeaseSession {
    fn drop(&mut self) {
        self.renewal.abort();
    }
}

fn seconds(ttl: i64) -> Duration {
    Duration::from_secs(u64::try_from(ttl).unwrap_or(0))
}

/// Renews a lease. This waits until an endpoint answers, without a time limit. If the lease doesn't exist, the answer
/// has a TTL of 0.
pub async fn renew(client: &RpcClient, lease: i64) -> Result<LeaseKeepAliveResponse, RpcError> {
    client.call_any(Method::LeaseKeepAlive, &LeaseKeepAliveRequest { id: lease }, None).await
}
