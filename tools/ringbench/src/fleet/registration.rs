//! The lease of a worker, and its key.

use std::time::Duration;

use prost::Message;
use ringbench::grpc::CallError;
use ringd_messages::v3::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseRevokeRequest, Method, PutRequest,
};

use super::client::{CallId, Client, Decoded, NEVER};
use super::context::Context;

const GRANT: CallId = (Method::LeaseGrant, 0);
const PUT: CallId = (Method::Put, 0);
const RENEW: CallId = (Method::LeaseKeepAlive, 0);
const REVOKE: CallId = (Method::LeaseRevoke, 0);
/// About the size of an address with some labels.
const VALUE: [u8; 128] = [b'v'; 128];

#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    #[default]
    NoLease,
    /// The lease may exist.
    Requested,
    Granted,
    HasKey,
}

#[derive(Default)]
pub struct Registration {
    stage: Stage,
    /// The worker chooses the ID, so that it can repeat a grant and revoke the lease even if a response was lost.
    lease: i64,
    /// When the next renewal is due. Its latency counts from this time, also if the worker has no connection then.
    renew_at: Duration,
    /// The lease would end at this time without a renewal. etcd's Go client then gives it up.
    expires_at: Duration,
    is_overdue: bool,
    /// Only the answer to a renewal that was sent at or after this time proves that the lease exists.
    doubted_at: Option<Duration>,
    sent_at: Duration,
    /// The current stream has renewed the lease.
    is_renewing: bool,
}

impl Registration {
    /// Begins the calls that are due, and returns the time of the next one.
    pub fn advance(&mut self, worker: usize, client: &mut Client, context: &mut Context) -> Duration {
        let now = context.now;
        if self.stage < Stage::Granted {
            if client.try_begin(GRANT, context) {
                if self.stage == Stage::NoLease {
                    (self.stage, self.lease) = (Stage::Requested, 1 + context.rng.below(usize::MAX >> 2) as i64);
                }
                let ttl = context.plan.ttl.as_secs().cast_signed();
                client.send(GRANT, &LeaseGrantRequest { ttl, id: self.lease }, context);
            }
            return NEVER;
        }

        if self.stage == Stage::Granted && client.try_begin(PUT, context) {
            let (key, value) = (context.plan.keys.of_worker(worker), VALUE.to_vec());
            client.send(PUT, &PutRequest { key, value, lease: self.lease, ..PutRequest::default() }, context);
        }

        if !client.has(RENEW) {
            (self.doubted_at, self.is_renewing) = (Some(now), false);
            client.try_begin(RENEW, context);
        }
        if client.has(RENEW) && !client.is_waiting(RENEW) && (self.doubted_at.is_some() || now >= self.renew_at) {
            self.sent_at = now;
            client.send(RENEW, &LeaseKeepAliveRequest { id: self.lease }, context);
        }

        if now >= self.expires_at && !std::mem::replace(&mut self.is_overdue, true) {
            context.tally.overdue_leases += 1;
        }
        [self.renew_at, self.expires_at].into_iter().find(|time| *time > now).unwrap_or(NEVER)
    }

    /// Asks for a renewal at once.
    pub fn doubt(&mut self, now: Duration) {
        self.doubted_at = Some(now);
    }

    pub fn is_confirmed(&self) -> bool {
        self.doubted_at.is_none()
    }

    pub fn is_complete(&self) -> bool {
        self.stage == Stage::HasKey && self.is_renewing && !self.is_overdue
    }

    /// When the renewal that has no answer yet was due.
    pub fn late_since(&self, now: Duration) -> Option<Duration> {
        Some(self.renew_at).filter(|due| self.stage >= Stage::Granted && *due <= now)
    }

    pub fn receive(&mut self, call: CallId, message: &[u8], client: &mut Client, context: &mut Context) -> Decoded {
        match call {
            GRANT => self.note_grant(context),
            PUT => self.stage = Stage::HasKey,
            REVOKE => self.stage = Stage::NoLease,
            _ => match u32::try_from(LeaseKeepAliveResponse::decode(message)?.ttl) {
                Ok(ttl @ 1..) => self.note_renewal(Duration::from_secs(ttl.into()), client, context),
                _ => self.note_loss(client, context),
            },
        }
        Ok(())
    }

    pub fn accept(&mut self, call: CallId, error: &CallError, client: &mut Client, context: &mut Context) -> bool {
        match (call, error.code) {
            // The lease exists, so an earlier attempt has succeeded.
            (GRANT, "FailedPrecondition") => self.note_grant(context),
            (PUT, "NotFound") => self.note_loss(client, context),
            (REVOKE, "NotFound") => self.stage = Stage::NoLease,
            _ => return false,
        }
        true
    }

    /// As in etcd's Go client, the first renewal follows at once. Its answer has the TTL, which the server may have raised.
    fn note_grant(&mut self, context: &Context) {
        (self.stage, self.renew_at, self.expires_at) = (Stage::Granted, context.now, context.now + context.plan.ttl);
    }

    fn note_renewal(&mut self, ttl: Duration, client: &mut Client, context: &mut Context) {
        client.end_wait(RENEW);
        self.record_wait(true, context);

        self.is_renewing = true;
        self.doubted_at.take_if(|time| *time <= self.sent_at);
        (self.renew_at, self.expires_at, self.is_overdue) = (context.now + ttl / 3, context.now + ttl, false);
    }

    fn note_loss(&mut self, client: &mut Client, context: &mut Context) {
        client.cancel(PUT);
        client.cancel(RENEW);
        self.record_wait(false, context);

        context.tally.lost_leases += 1;
        *self = Self::default();
    }

    /// Records how long the renewal that is due has waited.
    pub fn record_wait(&self, has_succeeded: bool, context: &mut Context) {
        if let Some(due) = self.late_since(context.now) {
            context.tally.record_renewal(due, context.now, has_succeeded);
        }
    }

    /// Revokes the lease, which deletes the key. Waits for a grant, which could otherwise take effect later.
    pub fn remove(&mut self, client: &mut Client, context: &Context) {
        client.cancel(PUT);
        client.cancel(RENEW);
        if !self.is_removed() && !client.has(GRANT) && client.try_begin(REVOKE, context) {
            client.send(REVOKE, &LeaseRevokeRequest { id: self.lease }, context);
        }
    }

    pub fn is_removed(&self) -> bool {
        self.stage == Stage::NoLease
    }
}
