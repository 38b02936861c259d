//! The permissions that each request needs, and the key ranges of a user's permissions.

use std::collections::BTreeSet;
use std::ops::Bound;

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

/// A range of keys: its start and its exclusive end, or `None` for a range without an end.
type KeyInterval = (Box<[u8]>, Option<Box<[u8]>>);

/// Sorted ranges that neither overlap nor touch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct KeyRanges(Vec<KeyInterval>);

impl KeyRanges {
    pub(super) fn join<'a>(ranges: impl Iterator<Item = KeyRange<'a>>) -> Self {
        let mut spans: Vec<KeyInterval> = ranges.map(|range| (range.key.into(), end_of(&range))).collect();
        spans.sort_unstable();
        let mut joined: Vec<KeyInterval> = Vec::with_capacity(spans.len());
        for (begin, end) in spans {
            match joined.last_mut() {
                Some((_, last)) if last.as_deref().is_none_or(|last| *begin <= *last) => {
                    *last = last.take().zip(end).map(|(one, other)| one.max(other));
                }
                _ => joined.push((begin, end)),
            }
        }
        Self(joined)
    }

    /// The end of the range that contains `key`. The outer `None` means that there is no such range, the inner one that the
    /// range has no end.
    #[inline]
    fn reach(&self, key: &[u8]) -> Option<Option<&[u8]>> {
        let (_, end) = &self.0[self.0.partition_point(|(begin, _)| **begin <= *key).checked_sub(1)?];
        let end = end.as_deref();
        end.is_none_or(|end| key < end).then_some(end)
    }

    /// Whether all keys of a range are included, even those that don't exist. For a range that ends before its start, only the
    /// start counts.
    #[inline]
    pub(super) fn cover(&self, range: &KeyRange<'_>) -> bool {
        match self.reach(range.key) {
            Some(Some(end)) => range.is_one() || range.limit().is_some_and(|limit| limit <= end),
            Some(None) => true,
            None => false,
        }
    }

    /// Whether all of `keys` are included. The cost depends on the number of different ranges that contain them.
    pub(super) fn cover_all(&self, keys: &BTreeSet<Box<[u8]>>) -> bool {
        let mut next = keys.first();
        while let Some(key) = next {
            match self.reach(key) {
                Some(Some(end)) => {
                    next = keys.range::<[u8], _>((Bound::Included(end), Bound::Unbounded)).next();
                }
                Some(None) => return true,
                None => return false,
            }
        }
        true
    }
}

fn end_of(range: &KeyRange<'_>) -> Option<Box<[u8]>> {
    if range.is_one() { Some([range.key, b"\0"].concat().into()) } else { range.limit().map(Into::into) }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn ranges(of: &[(&'static str, &'static str)]) -> KeyRanges {
        KeyRanges::join(of.iter().map(|(key, end)| KeyRange { key: key.as_bytes(), end: end.as_bytes() }))
    }

    #[test]
    fn touching_ranges_are_joined() {
        let all = ranges(&[("c", "e"), ("a", "c"), ("x", ""), ("x\0", "y"), ("m", "")]);
        for (key, end, is_covered) in [
            ("a", "e", true),
            ("a", "e\0", false),
            ("b", "", true),
            ("e", "", false),
            ("x", "y", true),
            ("m", "", true),
            ("m", "m\0", true),
            ("m", "m\0\0", false),
            ("x", "\0", false),
            ("\0", "\0", false),
            // These ranges can't contain any keys.
            ("d", "b", true),
            ("f", "b", false),
        ] {
            assert_eq!(
                all.cover(&KeyRange { key: key.as_bytes(), end: end.as_bytes() }),
                is_covered,
                "{key:?} {end:?}"
            );
        }
        let open = ranges(&[("m", "\0"), ("n", "o")]);
        assert!(open.cover(&KeyRange { key: b"n", end: b"\0" }) && !open.cover(&KeyRange { key: b"a", end: b"\0" }));
        assert_eq!(open.0.len(), 1);
    }

    proptest! {
        #[test]
        fn a_range_is_covered_if_all_its_keys_are(
            given in prop::collection::vec((0..9u8, 0..10u8), 0..5),
            (from, to) in (0..9u8, 0..10u8),
        ) {
            let keys: Vec<[u8; 1]> = (0..=10).map(|key| [key]).collect();
            // An end of 0 stands for a single key, 9 for a range without an end.
            let range = |(from, to): (u8, u8)| KeyRange {
                key: &keys[from as usize],
                end: match to { 0 => b"", 9 => b"\0", to => &keys[to as usize + 1] },
            };
            let ranges = KeyRanges::join(given.iter().map(|&given| range(given)));
            let is_allowed = |key: &[u8]| given.iter().any(|&given| range(given).contains(key));
            let asked = range((from, to));
            // Also tests a key between each two neighbors in `keys`.
            let all = keys.iter().flat_map(|key| [key.to_vec(), [&key[..], b"\0"].concat()]);
            let wanted: Vec<Vec<u8>> = all.filter(|key| asked.contains(key)).collect();
            let is_covered = wanted.iter().all(|key| is_allowed(key));
            if !wanted.is_empty() {
                prop_assert_eq!(ranges.cover(&asked), is_covered);
            }
            let set: BTreeSet<Box<[u8]>> = wanted.into_iter().map(Into::into).collect();
            prop_assert_eq!(ranges.cover_all(&set), is_covered);
        }
    }
}
