//! Messages of the Lease service, except for the responses to `LeaseGrant` and `LeaseRevoke`, which `response.rs`
//! writes.

use ringd_storage::ids::{LeaseId, Revision};
use ringd_storage::payload::v3::Write;

use super::proto::{push_message, push_nested, push_number, read};
use super::response::Origin;
use super::status::{self, Status};
use crate::core::v3::{LEASE_TTL_MAX, LeaseView};

/// The fields of requests that name a lease: `LeaseRevokeRequest`, `LeaseKeepAliveRequest` and `LeaseTimeToLiveRequest`.
struct LeaseQuery {
    id: LeaseId,
    wants_keys: bool,
}

fn read_query(message: &[u8]) -> Result<LeaseQuery, Status> {
    let mut query = LeaseQuery { id: LeaseId::NONE, wants_keys: false };
    read::<Status>(message, |field, value| {
        match field {
            1 => query.id = LeaseId::new(value.int()?),
            2 => query.wants_keys = value.flag()?,
            _ => {}
        }
        Ok(())
    })?;
    Ok(query)
}

/// Reads a request of `LeaseGrant`. The lease lasts at least `ttl_min` seconds, and gets the id `fresh` if the client has
/// chosen none.
///
/// # Errors
/// The message is malformed, or the TTL is too large.
pub fn grant(message: &[u8], ttl_min: u64, fresh: LeaseId) -> Result<Write<'_>, Status> {
    let (mut ttl, mut id) = (0, LeaseId::NONE);
    read::<Status>(message, |field, value| {
        match field {
            1 => ttl = value.int()?,
            2 => id = LeaseId::new(value.int()?),
            _ => {}
        }
        Ok(())
    })?;
    let ttl = u64::try_from(ttl).unwrap_or(0).max(ttl_min);
    if ttl > LEASE_TTL_MAX {
        return Err(status::LEASE_TTL_TOO_LARGE);
    }
    Ok(Write::LeaseGrant { id: if id == LeaseId::NONE { fresh } else { id }, ttl })
}

/// Reads a request of `LeaseRevoke`.
pub fn revoke(message: &[u8]) -> Result<Write<'_>, Status> {
    Ok(Write::LeaseRevoke { id: read_query(message)?.id })
}

/// Reads one of the messages that a client sends on the stream of `LeaseKeepAlive`.
pub fn keep_alive(message: &[u8]) -> Result<LeaseId, Status> {
    read_query(message).map(|query| query.id)
}

/// Reads a request of `LeaseTimeToLive`: the lease, and whether the client wants its keys.
pub fn time_to_live(message: &[u8]) -> Result<(LeaseId, bool), Status> {
    read_query(message).map(|query| (query.id, query.wants_keys))
}

/// Appends a response to a renewal. `ttl` is zero if the lease doesn't exist.
pub fn push_keep_alive(out: &mut Vec<u8>, origin: Origin, revision: Revision, id: LeaseId, ttl: u64) {
    origin.push(out, revision);
    push_number(out, 2, id.get().cast_unsigned());
    push_number(out, 3, ttl);
}

/// Appends the response to `LeaseTimeToLive`. [`push_lease_keys`] can add further keys.
pub fn push_time_to_live<'a>(
    out: &mut Vec<u8>,
    origin: Origin,
    revision: Revision,
    id: LeaseId,
    lease: Option<LeaseView>,
    keys: impl IntoIterator<Item = &'a [u8]>,
) {
    origin.push(out, revision);
    push_number(out, 2, id.get().cast_unsigned());
    let Some(lease) = lease else {
        // etcd answers with a TTL of -1 for a lease that doesn't exist.
        return push_number(out, 3, (-1_i64).cast_unsigned());
    };
    push_number(out, 3, lease.remaining);
    push_number(out, 4, lease.granted_ttl);
    push_lease_keys(out, keys);
}

/// Appends more keys to the response to `LeaseTimeToLive`.
pub fn push_lease_keys<'a>(out: &mut Vec<u8>, keys: impl IntoIterator<Item = &'a [u8]>) {
    keys.into_iter().for_each(|key| push_message(out, 5, key));
}

/// Appends the response to `LeaseLeases`.
pub fn push_leases(out: &mut Vec<u8>, origin: Origin, revision: Revision, leases: impl IntoIterator<Item = LeaseId>) {
    origin.push(out, revision);
    push_more_leases(out, leases);
}

/// Appends more leases to the response to `LeaseLeases`.
pub fn push_more_leases(out: &mut Vec<u8>, leases: impl IntoIterator<Item = LeaseId>) {
    for id in leases {
        push_nested(out, 2, 0, |out| push_number(out, 1, id.get().cast_unsigned()));
    }
}
