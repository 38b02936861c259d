//! The permissions that each request needs.

use ringd_storage::ids::LeaseId;
use ringd_storage::payload::v3::{DeleteRange, KeyRange, Op, Put, Txn, Write};
use ringd_storage::payload::v3_auth::Change;

/// A request to the v3 API, as far as permissions depend on it.
#[derive(Clone, Copy, Debug)]
pub enum AccessRequest<'a> {
    /// A write, by the rules for new requests and for log entries since format level 3.
    StrictWrite(&'a Write<'a>),
    /// A write, by the rules for log entries of earlier format levels.
    Write(&'a Write<'a>),
    /// A read-only transaction.
    ReadTxn(&'a Txn<'a>),
    /// Reading or watching keys.
    Read(KeyRange<'a>),
    /// Reading the names of a lease's keys.
    LeaseKeys(LeaseId),
    RenewLease(LeaseId),
    /// Reading a user.
    User(&'a str),
    /// Reading a role.
    Role(&'a str),
    /// A request that any authenticated user may make.
    AnyUser,
    /// A request that needs the role `root`.
    Root,
    /// A request that needs no authentication.
    Public,
}

/// A permission that a request needs.
#[derive(Clone, Copy, Debug)]
pub(super) enum NeededPermission<'a> {
    Read(KeyRange<'a>),
    Write(KeyRange<'a>),
    /// For all keys of the lease.
    ReadLease(LeaseId),
    WriteLease(LeaseId),
    /// The client is this user, or has the role `root`.
    User(&'a str),
    /// The client has this role, or the role `root`.
    Role(&'a str),
    AnyUser,
    Root,
}

/// Calls `may` for each permission that a request needs, until one is missing.
///
/// The rules for writes decide on the effect of log entries, so they are part of the log format: an entry must have the same
/// effect on all members, regardless of their versions. Changing these rules requires a new format level.
pub(super) fn check<'a, E>(
    request: AccessRequest<'a>,
    may: &mut impl FnMut(NeededPermission<'a>) -> Result<(), E>,
) -> Result<(), E> {
    match request {
        AccessRequest::StrictWrite(write) => match write {
            Write::Compact { .. } => may(NeededPermission::Root),
            Write::LeaseGrant { .. } => may(NeededPermission::AnyUser),
            Write::LeaseRevoke { id } | Write::LeaseRenew { id } => {
                may(NeededPermission::AnyUser)?;
                may(NeededPermission::WriteLease(*id))
            }
            _ => check(AccessRequest::Write(write), may),
        },
        AccessRequest::Write(write) => match write {
            Write::Put(one) => put(one, may),
            Write::DeleteRange(one) => delete(one, may),
            Write::Txn(one) => txn(one, may),
            Write::Compact { .. } => may(NeededPermission::AnyUser),
            Write::LeaseRevoke { id } => may(NeededPermission::WriteLease(*id)),
            Write::LeaseGrant { .. } | Write::LeaseRenew { .. } => Ok(()),
            // Only members create these writes.
            Write::LeaseExpire { .. } | Write::LeaseCheckpoint { .. } => Ok(()),
            Write::Auth(change) => match change {
                // The proposing member has verified the password.
                Change::Login { .. } => Ok(()),
                Change::Enable
                | Change::Disable
                | Change::AddUser { .. }
                | Change::DeleteUser { .. }
                | Change::ChangePassword { .. }
                | Change::GrantRole { .. }
                | Change::RevokeRole { .. }
                | Change::AddRole { .. }
                | Change::DeleteRole { .. }
                | Change::GrantPermission { .. }
                | Change::RevokePermission { .. } => may(NeededPermission::Root),
            },
        },
        AccessRequest::ReadTxn(one) => txn(one, may),
        AccessRequest::Read(range) => may(NeededPermission::Read(range)),
        AccessRequest::LeaseKeys(id) => may(NeededPermission::ReadLease(id)),
        AccessRequest::RenewLease(id) => may(NeededPermission::WriteLease(id)),
        AccessRequest::User(name) => may(NeededPermission::User(name)),
        AccessRequest::Role(name) => may(NeededPermission::Role(name)),
        AccessRequest::AnyUser => may(NeededPermission::AnyUser),
        AccessRequest::Root => may(NeededPermission::Root),
        AccessRequest::Public => Ok(()),
    }
}

fn put<'a, E>(put: &Put<'a>, may: &mut impl FnMut(NeededPermission<'a>) -> Result<(), E>) -> Result<(), E> {
    let key = KeyRange::one(put.key);
    may(NeededPermission::Write(key))?;
    if put.prev_kv {
        may(NeededPermission::Read(key))?;
    }
    // Like in etcd, a client may only attach keys to leases that it may revoke.
    if put.lease == LeaseId::NONE { Ok(()) } else { may(NeededPermission::WriteLease(put.lease)) }
}

fn delete<'a, E>(
    delete: &DeleteRange<'a>,
    may: &mut impl FnMut(NeededPermission<'a>) -> Result<(), E>,
) -> Result<(), E> {
    may(NeededPermission::Write(delete.range))?;
    if delete.prev_kv { may(NeededPermission::Read(delete.range)) } else { Ok(()) }
}

/// Requires the permissions for both branches and for all nested transactions.
fn txn<'a, E>(of: &Txn<'a>, may: &mut impl FnMut(NeededPermission<'a>) -> Result<(), E>) -> Result<(), E> {
    may(NeededPermission::AnyUser)?;
    of.compares.iter().try_for_each(|compare| may(NeededPermission::Read(compare.range)))?;
    of.success.iter().chain(&of.failure).try_for_each(|op| match op {
        Op::Range(range) => may(NeededPermission::Read(range.range)),
        Op::Put(one) => put(one, may),
        Op::DeleteRange(one) => delete(one, may),
        Op::Txn(nested) => txn(nested, may),
    })
}
