//! etcd's rules for users and roles, where they differ from ringd's.
//!
//! etcd refuses writes with an older auth revision, so the revision must be exactly that of the etcd members.

use std::collections::BTreeMap;

use ringd_storage::ids::{AuthRevision, UnixNanos};
use ringd_storage::payload::v3::KeyRange;
use ringd_storage::payload::v3_auth::{Access, By, Change, PermissionRecord};

use super::permissions::{self, NeededPermission};
use super::{AccessRequest, AuthStore, AuthStoreRejection, Permission, ROOT, find_permission, text_bytes, with_key};
use crate::v3::lease::Leases;

/// etcd's auth revision before the first change.
const FIRST_REVISION: AuthRevision = AuthRevision::new(1);

impl AuthStore {
    /// The revision in etcd's database.
    pub(crate) fn etcd_revision(&self) -> AuthRevision {
        self.revision.max(FIRST_REVISION)
    }

    pub(in crate::v3) fn authorize_as_etcd(
        &self,
        by: By<'_>,
        request: AccessRequest<'_>,
        leases: &Leases,
    ) -> Result<(), AuthStoreRejection> {
        if !self.is_enabled {
            return Ok(());
        }

        let user = self.users.get(by.user);
        let is_root = user.is_some_and(|user| user.roles.contains(ROOT));
        let is_empty = |lease| leases.keys().first(lease).is_none();
        permissions::check(request, &mut |needed| match needed {
            NeededPermission::AnyUser => Ok(()),
            NeededPermission::Root | NeededPermission::WriteLease(_) if is_root => Ok(()),
            NeededPermission::WriteLease(lease) if is_empty(lease) => Ok(()),
            _ if by.revision == AuthRevision::ZERO => Err(AuthStoreRejection::UserNameMissing),
            _ if by.revision < self.revision => Err(AuthStoreRejection::OldRevision),
            _ if user.is_some_and(|user| self.grants((by.user, user), needed, leases)) => Ok(()),
            _ => Err(AuthStoreRejection::PermissionDenied),
        })
    }

    pub(crate) fn apply_from_etcd(&mut self, change: &Change<'_>, at: UnixNanos) -> Result<(), AuthStoreRejection> {
        let (before, was_enabled) = (self.revision, self.is_enabled);
        self.revision = self.etcd_revision();

        let result = match *change {
            Change::GrantPermission { permission: PermissionRecord { key: b"", .. }, .. } => {
                Err(AuthStoreRejection::InvalidManagement)
            }
            Change::GrantPermission { role, permission } if self.is_granted_twice(role, &permission) => {
                let bytes = self.role_bytes(role);
                let all = self.roles.get_mut(role).expect("the role has a permission");
                all.insert(with_key(all, permission.key).end, Permission::from(&permission));
                self.bytes += self.role_bytes(role) - bytes;
                self.revision = before.next();
                self.restrict_holders(role, self.revision);
                Ok(())
            }
            // All permissions for the range are revoked in one revision.
            Change::RevokePermission { role, key, end } => self.apply(change, at).inspect(|()| {
                while find_permission(&self.roles[role], key, end).is_some() {
                    self.revision = before;
                    self.apply(change, at).expect("the role has the permission");
                }
            }),
            _ => self.apply(change, at),
        };

        // In etcd, enabling takes no revision.
        if result.is_err() || self.is_enabled && !was_enabled {
            self.revision = before;
            self.since = self.since.min(before);
        }
        result
    }

    /// Sets the revision, and merges the permissions that a role has for one range. ringd's entries rely on both being equal on all
    /// members, and etcd's don't.
    pub(crate) fn align(&mut self, revision: AuthRevision) {
        let revision = revision.max(FIRST_REVISION);
        if revision < self.revision {
            // These logins would outlast a change of the password.
            self.logins.clear();
        }
        (self.revision, self.since, self.restricted) = (revision, self.since.min(revision), revision);
        for user in self.users.values_mut() {
            (user.changed, user.restricted) = (user.changed.min(revision), user.restricted.min(revision));
        }

        for permissions in self.roles.values_mut() {
            let mut merged = access_by_range(permissions.iter().map(Permission::record));
            let mut kept = Vec::new();
            for record in permissions.iter().map(Permission::record) {
                match merged.remove(&(record.key, record.end)) {
                    Some(access) => kept.push(Permission::from(&PermissionRecord { access, ..record })),
                    None => self.bytes -= text_bytes([record.key.len(), record.end.len()]),
                }
            }
            *permissions = kept;
        }
    }

    /// Whether etcd adds a second permission for a range, because it only looks at the first one with the same key.
    fn is_granted_twice(&self, role: &str, &PermissionRecord { key, end, .. }: &PermissionRecord<'_>) -> bool {
        let (all, range) = (self.role(role).unwrap_or_default(), KeyRange { key, end });
        range.contains(key) && find_permission(all, key, end).is_some_and(|at| at > with_key(all, key).start)
    }
}

/// What permissions grant for each range, by its key and its end.
pub(crate) fn access_by_range<'a>(
    permissions: impl IntoIterator<Item = PermissionRecord<'a>>,
) -> BTreeMap<(&'a [u8], &'a [u8]), Access> {
    let mut merged = BTreeMap::new();
    for PermissionRecord { access, key, end } in permissions {
        let known = merged.entry((key, end)).or_insert(access);
        if access != *known && access != Access::Unknown {
            *known = if *known == Access::Unknown { access } else { Access::ReadWrite };
        }
    }
    merged
}
