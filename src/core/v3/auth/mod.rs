//! Users, roles and permissions of the v3 API. They are independent of those of the v2 API.
//!
//! Passwords are only stored as hashes, and tokens as digests. The shell verifies passwords.
//!
//! Invariants:
//! 1. The same changes in the same order result in the same state and errors on all members. Logins are not part of that state.
//! 2. `revision` increases with every change of users, roles and the auth state. A failed change has no effect.
//! 3. A login becomes invalid when the user's password changes, when the user is deleted, and when authentication is enabled
//!    again.

mod etcd;
mod logins;
mod permissions;
#[cfg(test)]
mod tests;

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use ringd_storage::ids::{AuthRevision, UnixNanos};
use ringd_storage::payload::codec;
use ringd_storage::payload::item_class::ItemClass;
use ringd_storage::payload::v3::KeyRange;
use ringd_storage::payload::v3_auth::{
    Access, AuthRecord, By, Change, PermissionRecord, RoleRecord, TokenDigest, UserRecord,
};
use ringd_storage::snapshot::push_item;

pub(crate) use etcd::access_by_range;
pub use logins::Login;
pub use permissions::AccessRequest;

use super::coverage::KeyRanges;
use super::lease::Leases;
use crate::v2::auth::entry_bytes;
use logins::Logins;
use permissions::NeededPermission;

#[doc(hidden)]
pub use crate::compat::AuthStoreRefusal;

/// The name of the user and of the role with all permissions.
pub const ROOT: &str = "root";

/// A permission that a role grants for a range of keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Permission {
    access: Access,
    key: Box<[u8]>,
    end: Box<[u8]>,
}

impl Permission {
    /// The permission as log entries and snapshots contain it.
    pub fn record(&self) -> PermissionRecord<'_> {
        PermissionRecord { access: self.access, key: &self.key, end: &self.end }
    }
}

/// The positions of the permissions of a role whose ranges start at `key`.
fn with_key(permissions: &[Permission], key: &[u8]) -> std::ops::Range<usize> {
    permissions.partition_point(|other| *other.key < *key)..permissions.partition_point(|other| *other.key <= *key)
}

/// The position of the permission of a role for a range.
fn find_permission(permissions: &[Permission], key: &[u8], end: &[u8]) -> Option<usize> {
    with_key(permissions, key).find(|&at| *permissions[at].end == *end)
}

/// The size that texts of these lengths add to a user or role.
fn text_bytes(lengths: impl IntoIterator<Item = usize>) -> u64 {
    entry_bytes(lengths) - entry_bytes([])
}

impl From<&PermissionRecord<'_>> for Permission {
    fn from(record: &PermissionRecord<'_>) -> Self {
        Self { access: record.access, key: record.key.into(), end: record.end.into() }
    }
}

#[derive(Clone, Debug)]
pub struct StoredUser {
    password_hash: Option<Box<str>>,
    roles: BTreeSet<Box<str>>,
    /// The revision in which the user was created or got the current password.
    changed: AuthRevision,
    /// The last revision in which the user may have lost a permission. Not replicated.
    restricted: AuthRevision,
    /// Calculated on first use, extended by grants, and dropped when the user may have lost a permission.
    permissions: OnceCell<EffectivePermissions>,
}

impl StoredUser {
    /// The bcrypt hash, or `None` for a user without a password.
    pub fn password_hash(&self) -> Option<&str> {
        self.password_hash.as_deref()
    }

    /// The user's roles in order.
    pub fn roles(&self) -> impl Iterator<Item = &str> {
        self.roles.iter().map(|role| &**role)
    }

    fn restrict(&mut self, revision: AuthRevision) {
        self.restricted = revision;
        self.permissions.take();
    }
}

/// The permissions that a user has through all roles together.
#[derive(Clone, Debug, Default)]
struct EffectivePermissions {
    /// Whether the user has the role `root`, which grants everything.
    is_root: bool,
    read: Rc<KeyRanges>,
    write: Rc<KeyRanges>,
}

impl EffectivePermissions {
    fn grant(&self, permission: &Permission) {
        let range = KeyRange { key: &permission.key, end: &permission.end };
        if matches!(permission.access, Access::Read | Access::ReadWrite) {
            self.read.add(&range);
        }
        if matches!(permission.access, Access::Write | Access::ReadWrite) {
            self.write.add(&range);
        }
    }
}

/// Users, roles and logins.
#[derive(Default)]
pub struct AuthStore {
    is_enabled: bool,
    revision: AuthRevision,
    /// The revision in which authentication was enabled. Earlier logins are invalid.
    since: AuthRevision,
    users: BTreeMap<Box<str>, StoredUser>,
    roles: BTreeMap<Box<str>, Vec<Permission>>,
    /// The users that have each role.
    holders: BTreeMap<Box<str>, BTreeSet<Box<str>>>,
    /// The last revision in which any client may have lost a permission. Not replicated.
    restricted: AuthRevision,
    /// Size of all users and roles.
    bytes: u64,
    logins: Logins,
}

/// The reason why a client has no permission, or why a change of users and roles has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AuthStoreRejection {
    /// The client isn't authenticated, or a new user has no name.
    UserNameMissing,
    PermissionDenied,
    /// The login is older than the user's password, or than the activation of authentication.
    OldRevision,
    NotEnabled,
    /// Authentication can't be enabled without a user `root`.
    NoRootUser,
    /// Authentication can't be enabled before the user `root` has the role `root`.
    RootWithoutRole,
    /// While authentication is enabled, neither the user `root` nor the role `root` can be deleted, and that user can't lose
    /// that role. Also the error for a permission whose range can't contain any keys.
    InvalidManagement,
    UserExists,
    UserNotFound,
    RoleNameMissing,
    RoleExists,
    RoleNotFound,
    RoleNotGranted,
    PermissionNotGranted,
}

impl AuthStore {
    /// Whether requests need permissions.
    #[inline]
    pub const fn is_enabled(&self) -> bool {
        self.is_enabled
    }

    /// The auth revision: the number of changes so far, without logins.
    #[inline]
    pub const fn revision(&self) -> AuthRevision {
        self.revision
    }

    /// The revision for which the result of a check may be cached. Zero without authentication, because etcd's entries enable
    /// it without a new revision.
    #[inline]
    pub const fn enforced_revision(&self) -> AuthRevision {
        if self.is_enabled { self.revision } else { AuthRevision::ZERO }
    }

    /// Size of all users and roles, including their overhead. Logins have a limit of their own.
    pub const fn bytes(&self) -> u64 {
        self.bytes
    }

    fn user_bytes(&self, name: &str) -> u64 {
        let bytes = |user: &StoredUser| {
            let texts = [name.len(), user.password_hash().map_or(0, str::len)];
            entry_bytes(texts.into_iter().chain(user.roles().map(str::len)))
        };
        self.users.get(name).map_or(0, bytes)
    }

    fn role_bytes(&self, name: &str) -> u64 {
        let bytes = |permissions: &Vec<Permission>| {
            let keys = permissions.iter().flat_map(|permission| [permission.key.len(), permission.end.len()]);
            entry_bytes([name.len()].into_iter().chain(keys))
        };
        self.roles.get(name).map_or(0, bytes)
    }

    /// Size of the parts of users and roles that a change affects.
    fn affected_bytes(&self, change: &Change<'_>) -> u64 {
        match *change {
            Change::AddUser { name, .. } | Change::DeleteUser { name } | Change::ChangePassword { name, .. } => {
                self.user_bytes(name)
            }
            Change::GrantRole { user, role } | Change::RevokeRole { user, role } => {
                let has_role = self.users.get(user).is_some_and(|user| user.roles.contains(role));
                u64::from(has_role) * text_bytes([role.len()])
            }
            Change::AddRole { name } => self.role_bytes(name),
            Change::DeleteRole { name } => {
                let holders = self.holders.get(name).map_or(0, BTreeSet::len) as u64;
                self.role_bytes(name) + holders * text_bytes([name.len()])
            }
            Change::GrantPermission { role, permission: PermissionRecord { key, end, .. } }
            | Change::RevokePermission { role, key, end } => {
                // A role from etcd can have several permissions for one range.
                let all = self.role(role).unwrap_or_default();
                let count = all[with_key(all, key)].iter().filter(|other| *other.end == *end).count() as u64;
                count * text_bytes([key.len(), end.len()])
            }
            Change::Enable | Change::Disable | Change::Login { .. } => 0,
        }
    }

    /// Whether there were no changes, so that snapshots contain no items.
    pub(super) const fn is_untouched(&self) -> bool {
        self.revision.get() == 0
    }

    #[must_use]
    pub fn user(&self, name: &str) -> Option<&StoredUser> {
        self.users.get(name)
    }

    /// The names of all users in order.
    pub fn users(&self) -> impl Iterator<Item = &str> {
        self.users.keys().map(|name| &**name)
    }

    /// The permissions of a role, sorted by key.
    #[must_use]
    pub fn role(&self, name: &str) -> Option<&[Permission]> {
        self.roles.get(name).map(Vec::as_slice)
    }

    /// The names of all roles in order.
    pub fn roles(&self) -> impl Iterator<Item = &str> {
        self.roles.keys().map(|name| &**name)
    }

    /// The login with a token.
    #[must_use]
    pub fn login(&self, token: &TokenDigest) -> Option<&Rc<Login>> {
        self.logins.get(token)
    }

    /// Whether the user of a login exists, and the login is older than neither the user's password nor the activation of
    /// authentication. [`Login::use_at`] checks whether the login has expired.
    #[must_use]
    pub fn knows(&self, by: By<'_>) -> bool {
        self.users.get(by.user).is_some_and(|user| self.is_valid(user, by))
    }

    /// The login for the claims of a signed token, which a service outside the cluster may have chosen. `None` for a revision in
    /// the future, with which the token would survive changes of the password. [`Self::knows`] checks the rest.
    #[must_use]
    pub fn signed_login<'a>(&self, claimed: By<'a>) -> Option<By<'a>> {
        if claimed.revision > self.revision {
            return None;
        }

        // In etcd, enabling authentication doesn't change the revision. The login gets the later one, because members of
        // all versions compare it when they apply a write.
        let has_same_password = self.users.get(claimed.user)?.changed <= claimed.revision;
        let is_just_before = claimed.revision.next() == self.since && has_same_password;
        Some(if is_just_before { By { revision: self.since, ..claimed } } else { claimed })
    }

    /// The user of a write for etcd, which refuses all auth revisions before the current one.
    #[must_use]
    pub fn for_etcd<'a>(&self, by: By<'a>) -> By<'a> {
        if self.knows(by) { By { revision: self.revision, ..by } } else { by }
    }

    fn is_valid(&self, user: &StoredUser, by: By<'_>) -> bool {
        by.revision >= self.since.max(user.changed)
    }

    /// The last revision in which any client may have lost a permission or a login.
    #[inline]
    pub fn restricted_in(&self) -> AuthRevision {
        self.restricted.max(self.since).min(self.enforced_revision())
    }

    /// Whether a client may have lost a permission or its login after `revision`.
    #[must_use]
    pub fn has_restricted(&self, by: Option<By<'_>>, revision: AuthRevision) -> bool {
        let user = by.and_then(|by| self.users.get(by.user));
        self.is_enabled && user.is_none_or(|user| self.since.max(user.changed).max(user.restricted) > revision)
    }

    /// See [`super::Mvcc::authorize`].
    pub(super) fn authorize(
        &self,
        by: Option<By<'_>>,
        request: AccessRequest<'_>,
        leases: &Leases,
    ) -> Result<(), AuthStoreRejection> {
        if !self.is_enabled {
            return Ok(());
        }

        let user = match by {
            None => Err(AuthStoreRejection::UserNameMissing),
            Some(by) => match self.users.get(by.user) {
                // A client certificate may have any name.
                None => Err(AuthStoreRejection::PermissionDenied),
                Some(user) if !self.is_valid(user, by) => Err(AuthStoreRejection::OldRevision),
                Some(user) => Ok((by.user, user)),
            },
        };
        permissions::check(request, &mut |needed| {
            // A lease without keys needs no permission.
            if let NeededPermission::ReadLease(id) | NeededPermission::WriteLease(id) = needed
                && leases.keys().first(id).is_none()
            {
                return Ok(());
            }
            if self.grants(user?, needed, leases) { Ok(()) } else { Err(AuthStoreRejection::PermissionDenied) }
        })
    }

    fn grants(&self, (name, user): (&str, &StoredUser), needed: NeededPermission<'_>, leases: &Leases) -> bool {
        let permissions = self.permissions_of(user);
        permissions.is_root
            || match needed {
                NeededPermission::AnyUser => true,
                NeededPermission::Root => false,
                NeededPermission::User(other) => other == name,
                NeededPermission::Role(role) => user.roles.contains(role),
                NeededPermission::Read(range) => permissions.read.cover(&range),
                NeededPermission::Write(range) => permissions.write.cover(&range),
                NeededPermission::ReadLease(id) => leases.keys().are_covered(id, &permissions.read),
                NeededPermission::WriteLease(id) => leases.keys().are_covered(id, &permissions.write),
            }
    }

    fn permissions_of<'a>(&'a self, user: &'a StoredUser) -> &'a EffectivePermissions {
        user.permissions.get_or_init(|| {
            let all = EffectivePermissions { is_root: user.roles.contains(ROOT), ..EffectivePermissions::default() };
            for permission in user.roles.iter().filter_map(|role| self.roles.get(role)).flatten() {
                all.grant(permission);
            }
            all
        })
    }

    /// Applies a change, and increases the auth revision. The revision stays the same for a login, and if
    /// authentication already has the requested status or the user already has the granted role.
    pub(super) fn apply(&mut self, change: &Change<'_>, at: UnixNanos) -> Result<(), AuthStoreRejection> {
        let before = self.affected_bytes(change);
        let revision_before = self.revision;
        let result = self.apply_uncounted(change, at);
        debug_assert!(result.is_ok() || self.revision == revision_before, "invariant 2: a failed change has no effect");
        self.bytes = self.bytes - before + self.affected_bytes(change);
        result
    }

    fn apply_uncounted(&mut self, change: &Change<'_>, at: UnixNanos) -> Result<(), AuthStoreRejection> {
        let next = self.revision.next();
        match *change {
            Change::Enable if self.is_enabled => return Ok(()),
            Change::Enable => {
                let root = self.users.get(ROOT).ok_or(AuthStoreRejection::NoRootUser)?;
                if !root.roles.contains(ROOT) {
                    return Err(AuthStoreRejection::RootWithoutRole);
                }
                (self.is_enabled, self.since) = (true, next);
            }
            Change::Disable if !self.is_enabled => return Ok(()),
            Change::Disable => {
                self.is_enabled = false;
                self.logins.clear();
            }
            Change::AddUser { name, password_hash } => {
                if name.is_empty() {
                    return Err(AuthStoreRejection::UserNameMissing);
                }
                if self.users.contains_key(name) {
                    return Err(AuthStoreRejection::UserExists);
                }
                let (roles, password_hash) = (BTreeSet::new(), password_hash.map(Into::into));
                let user =
                    StoredUser { password_hash, roles, changed: next, restricted: next, permissions: OnceCell::new() };
                self.users.insert(name.into(), user);
            }
            Change::DeleteUser { name } => {
                if self.is_enabled && name == ROOT {
                    return Err(AuthStoreRejection::InvalidManagement);
                }
                for role in self.users.remove(name).ok_or(AuthStoreRejection::UserNotFound)?.roles {
                    self.remove_holder(&role, name);
                }
                self.restricted = next;
            }
            Change::ChangePassword { name, password_hash } => {
                let user = self.users.get_mut(name).ok_or(AuthStoreRejection::UserNotFound)?;
                // Like in etcd, a user that was created without a password never gets one.
                if let Some(old) = &mut user.password_hash {
                    *old = password_hash.into();
                }
                (user.changed, self.restricted) = (next, next);
            }
            Change::GrantRole { user: name, role } => {
                let user = self.users.get_mut(name).ok_or(AuthStoreRejection::UserNotFound)?;
                if role != ROOT && !self.roles.contains_key(role) {
                    return Err(AuthStoreRejection::RoleNotFound);
                }
                if !user.roles.insert(role.into()) {
                    return Ok(());
                }
                if let Some(all) = user.permissions.get_mut() {
                    all.is_root |= role == ROOT;
                    self.roles.get(role).into_iter().flatten().for_each(|permission| all.grant(permission));
                }
                self.holders.entry(role.into()).or_default().insert(name.into());
            }
            Change::RevokeRole { user: name, role } => {
                if self.is_enabled && (name, role) == (ROOT, ROOT) {
                    return Err(AuthStoreRejection::InvalidManagement);
                }
                let user = self.users.get_mut(name).ok_or(AuthStoreRejection::UserNotFound)?;
                if !user.roles.remove(role) {
                    return Err(AuthStoreRejection::RoleNotGranted);
                }
                user.restrict(next);
                self.restricted = next;
                self.remove_holder(role, name);
            }
            Change::AddRole { name } => {
                if name.is_empty() {
                    return Err(AuthStoreRejection::RoleNameMissing);
                }
                if self.roles.contains_key(name) {
                    return Err(AuthStoreRejection::RoleExists);
                }
                self.roles.insert(name.into(), Vec::new());
            }
            Change::DeleteRole { name } => {
                if self.is_enabled && name == ROOT {
                    return Err(AuthStoreRejection::InvalidManagement);
                }
                self.roles.remove(name).ok_or(AuthStoreRejection::RoleNotFound)?;
                self.restrict_holders(name, next);
                for user in self.holders.remove(name).unwrap_or_default() {
                    self.users.get_mut(&user).expect("the holders of roles exist").roles.remove(name);
                }
            }
            Change::GrantPermission { role, permission } => {
                let range = KeyRange { key: permission.key, end: permission.end };
                if !range.is_one() && range.limit().is_some_and(|limit| limit <= range.key) {
                    return Err(AuthStoreRejection::InvalidManagement);
                }
                let permissions = self.roles.get_mut(role).ok_or(AuthStoreRejection::RoleNotFound)?;
                let new = Permission::from(&permission);
                let replaced = if let Some(at) = find_permission(permissions, range.key, range.end) {
                    Some(std::mem::replace(&mut permissions[at].access, new.access))
                } else {
                    permissions.insert(with_key(permissions, range.key).end, new.clone());
                    None
                };
                if replaced.is_some_and(|old| old != new.access) {
                    self.restrict_holders(role, next);
                } else {
                    let holders = self.holders.get(role).into_iter().flatten();
                    holders.filter_map(|user| self.users[user].permissions.get()).for_each(|all| all.grant(&new));
                }
            }
            Change::RevokePermission { role, key, end } => {
                let permissions = self.roles.get_mut(role).ok_or(AuthStoreRejection::RoleNotFound)?;
                let position = find_permission(permissions, key, end);
                permissions.remove(position.ok_or(AuthStoreRejection::PermissionNotGranted)?);
                self.restrict_holders(role, next);
            }
            Change::Login { by, token, ttl } => {
                if !self.is_enabled {
                    return Err(AuthStoreRejection::NotEnabled);
                }
                if !self.knows(by) {
                    return Err(AuthStoreRejection::OldRevision);
                }
                self.logins.add(token, Login::new(by, at.plus_seconds(ttl), Some(ttl)), at);
                // A login doesn't change any permissions.
                return Ok(());
            }
        }
        self.revision = next;
        Ok(())
    }

    /// Records that the users with a role may have lost a permission.
    fn restrict_holders(&mut self, role: &str, revision: AuthRevision) {
        for user in self.holders.get(role).into_iter().flatten() {
            self.users.get_mut(user).expect("the holders of roles exist").restrict(revision);
            self.restricted = revision;
        }
    }

    fn remove_holder(&mut self, role: &str, user: &str) {
        let holders = self.holders.get_mut(role).expect("the user had the role");
        holders.remove(user);
        if holders.is_empty() {
            self.holders.remove(role);
        }
    }

    /// The next change that is needed to enable authentication, or `None` if it is enabled. `root_hash` is the password hash
    /// for a new user `root`. Existing users keep their passwords.
    #[must_use]
    pub fn next_to_close<'a>(&self, root_hash: &'a str) -> Option<Change<'a>> {
        match self.users.get(ROOT) {
            _ if self.is_enabled => None,
            None => Some(Change::AddUser { name: ROOT, password_hash: Some(root_hash) }),
            Some(root) if !root.roles.contains(ROOT) => Some(Change::GrantRole { user: ROOT, role: ROOT }),
            Some(_) => Some(Change::Enable),
        }
    }

    /// Takes over the logins of `old`, the state that a snapshot has replaced.
    pub(super) fn take_over(&mut self, old: &mut Self) {
        self.logins = std::mem::take(&mut old.logins);
    }

    /// Appends the snapshot items of all users and roles.
    pub(super) fn write_items(&self, out: &mut Vec<u8>) {
        if self.is_untouched() {
            return;
        }

        let &Self { is_enabled, revision, since, .. } = self;
        push_item(out, &[&[ItemClass::V3Auth as u8]], |out| {
            codec::encode_into(&AuthRecord { is_enabled, revision, since }, out);
        });

        for (name, user) in &self.users {
            push_item(out, &[&[ItemClass::V3User as u8], name.as_bytes()], |out| {
                let roles = user.roles().collect();
                codec::encode_into(
                    &UserRecord { password_hash: user.password_hash(), changed: user.changed, roles },
                    out,
                );
            });
        }

        for (name, permissions) in &self.roles {
            push_item(out, &[&[ItemClass::V3Role as u8], name.as_bytes()], |out| {
                codec::encode_into(
                    &RoleRecord { permissions: permissions.iter().map(Permission::record).collect() },
                    out,
                );
            });
        }
    }

    /// Loads a snapshot item. Returns false if it isn't an item of users and roles.
    pub(super) fn read_item(&mut self, class: u8, rest: &[u8], value: &[u8]) -> Result<bool, String> {
        if class == ItemClass::V3Auth as u8 {
            let record: AuthRecord = codec::decode(value).map_err(|error| error.to_string())?;
            if !self.is_untouched() || record.revision.get() == 0 || !rest.is_empty() {
                return Err("the record of the auth revision is invalid or repeated".to_owned());
            }
            (self.is_enabled, self.revision, self.since) = (record.is_enabled, record.revision, record.since);
            self.restricted = record.revision;
            return Ok(true);
        }

        let is_user = class == ItemClass::V3User as u8;
        if !is_user && class != ItemClass::V3Role as u8 {
            return Ok(false);
        }
        if self.is_untouched() {
            return Err("the record of the auth revision must precede users and roles".to_owned());
        }

        let name = std::str::from_utf8(rest).map_err(|_| "the name is not valid UTF-8")?;
        if is_user {
            let before = self.user_bytes(name);
            let record: UserRecord<'_> = codec::decode(value).map_err(|error| error.to_string())?;
            let user = StoredUser {
                password_hash: record.password_hash.map(Into::into),
                roles: record.roles.into_iter().map(Into::into).collect(),
                changed: record.changed,
                restricted: self.revision,
                permissions: OnceCell::new(),
            };
            for role in self.users.remove(name).into_iter().flat_map(|old| old.roles) {
                self.remove_holder(&role, name);
            }
            for role in &user.roles {
                self.holders.entry(role.clone()).or_default().insert(name.into());
            }
            self.users.insert(name.into(), user);
            self.bytes = self.bytes - before + self.user_bytes(name);
        } else {
            let before = self.role_bytes(name);
            let record: RoleRecord<'_> = codec::decode(value).map_err(|error| error.to_string())?;
            self.roles.insert(name.into(), record.permissions.iter().map(Permission::from).collect());
            self.bytes = self.bytes - before + self.role_bytes(name);
        }
        Ok(true)
    }
}
