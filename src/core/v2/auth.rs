//! Users, roles and permissions of the v2 API.
//!
//! The rules and error messages equal those of etcd 3.4 (`tests/conformance/cases/v2_http/z_auth.json`). `src/shell/auth`
//! verifies passwords, and only their hashes are stored here. A rejected change has no effect on users and roles.

mod etcd;
mod patterns;

use std::collections::{BTreeMap, BTreeSet};

use ringd_storage::payload::codec::{self, CodecError};
use ringd_storage::payload::item_class::ItemClass;
use ringd_storage::payload::{AuthRecord, AuthWrite, PermissionRecord, RoleChange, RoleRecord, UserChange, UserRecord};
use ringd_storage::snapshot::push_item;

use patterns::PatternIndex;

#[doc(hidden)]
pub use crate::compat::V2AuthRefusal;

/// The name of the user and of the role that have all permissions.
pub const ROOT: &str = "root";
/// The role of requests without credentials.
pub const GUEST: &str = "guest";
/// The pattern that covers every key.
const EVERYTHING: &str = "/*";
/// The amount by which the first auth change advances the index of the v2 key space, in addition to the change itself. etcd
/// stores users and roles in that key space, and first creates three directories and a key for them.
const PREPARE_STEPS: u32 = 4;
/// Memory for a user or role without its texts. `TEXT_BYTES` is the overhead of each text.
const ENTRY_BYTES: u64 = 128;
const TEXT_BYTES: u64 = 32;

/// The size of a user or role with texts of these lengths.
pub(crate) fn entry_bytes(texts: impl IntoIterator<Item = usize>) -> u64 {
    texts.into_iter().fold(ENTRY_BYTES, |sum, length| sum + TEXT_BYTES + length as u64)
}

/// The permissions of a role, as patterns for paths. A pattern is an exact path, or a prefix followed by `*`. A list is `None`
/// if the request that created the role had none and no update has followed. Responses show `None` as `null`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RolePermissions {
    pub read: Option<Vec<String>>,
    pub write: Option<Vec<String>>,
}

/// A requested access to a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyAccess {
    pub write: bool,
    /// Whether the access includes everything below the key.
    pub recursive: bool,
}

impl RolePermissions {
    fn everything() -> Self {
        let list = || Some(vec![EVERYTHING.to_owned()]);
        Self { read: list(), write: list() }
    }

    /// Whether a pattern permits the access.
    #[must_use]
    pub fn allow(&self, key: &[u8], access: KeyAccess) -> bool {
        let list = if access.write { &self.write } else { &self.read };
        let matches = if access.recursive { covers_below } else { covers };
        list.iter().flatten().any(|pattern| matches(pattern.as_bytes(), key))
    }

    fn record(&self) -> PermissionRecord<'_> {
        PermissionRecord { read: borrowed(&self.read), write: borrowed(&self.write) }
    }
}

fn borrowed(list: &Option<Vec<String>>) -> Option<Vec<&str>> {
    list.as_ref().map(|list| list.iter().map(String::as_str).collect())
}

fn owned(list: Option<&Vec<&str>>) -> Option<Vec<String>> {
    list.map(|list| list.iter().map(|&text| text.to_owned()).collect())
}

impl From<&PermissionRecord<'_>> for RolePermissions {
    fn from(record: &PermissionRecord<'_>) -> Self {
        Self { read: owned(record.read.as_ref()), write: owned(record.write.as_ref()) }
    }
}

/// Whether a pattern matches a key. An empty pattern matches nothing.
#[must_use]
pub fn covers(pattern: &[u8], key: &[u8]) -> bool {
    match pattern {
        [prefix @ .., b'*'] => key.starts_with(prefix),
        exact => !exact.is_empty() && key == exact,
    }
}

/// Whether a pattern matches a key and everything below it. Patterns without `*` never do.
#[must_use]
pub fn covers_below(pattern: &[u8], key: &[u8]) -> bool {
    matches!(pattern, [prefix @ .., b'*'] if key.starts_with(prefix))
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct V2Role {
    permissions: RolePermissions,
    read: PatternIndex,
    write: PatternIndex,
}

impl V2Role {
    fn new(permissions: RolePermissions) -> Self {
        let index = |list: &Option<Vec<String>>| PatternIndex::new(list.as_deref().unwrap_or_default());
        Self { read: index(&permissions.read), write: index(&permissions.write), permissions }
    }

    /// Like [`RolePermissions::allow`], in logarithmic time.
    fn allow(&self, key: &[u8], access: KeyAccess) -> bool {
        let (index, list) =
            if access.write { (&self.write, &self.permissions.write) } else { (&self.read, &self.permissions.read) };
        index.matches(list.as_deref().unwrap_or_default(), key, access.recursive)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct V2User {
    password_hash: String,
    roles: Option<Vec<String>>,
}

/// The content of the response to a successful change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum V2AuthResponse {
    Empty,
    User {
        name: String,
        roles: Option<Vec<String>>,
        /// Whether the user is new and the request contained no roles. Only in this case, etcd responds with status 201.
        created: bool,
    },
    Role {
        name: String,
        permissions: RolePermissions,
        created: bool,
    },
}

/// The reason why a request was rejected, with etcd's messages.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum V2AuthRejection {
    #[error("auth: already enabled")]
    AlreadyEnabled,
    #[error("auth: already disabled")]
    AlreadyDisabled,
    #[error("auth: No root user available, please create one")]
    NoRootUser,
    #[error("auth: Cannot create user {0} with an empty password")]
    EmptyPassword(String),
    #[error("auth: User {0} already exists.")]
    UserExists(String),
    #[error("auth: User {0} does not exist.")]
    NoUser(String),
    /// The message for deletions differs.
    #[error("auth: User {0} does not exist")]
    NoUserToDelete(String),
    #[error("auth: Cannot delete root user while auth is enabled.")]
    RootUserNeeded,
    #[error("auth: Granting duplicate role {role} for user {user}")]
    DuplicateRole { role: String, user: String },
    #[error("auth: Revoking ungranted role {role} for user {user}")]
    UngrantedRole { role: String, user: String },
    #[error("auth: User not updated. Use grant/revoke/password to update the user.")]
    UserUnchanged,
    #[error("auth: Cannot modify role {ROOT}: is root role.")]
    RootRole,
    #[error("auth: Role {0} already exists.")]
    RoleExists(String),
    #[error("auth: Role {0} does not exist.")]
    NoRole(String),
    /// The message for deletions differs.
    #[error("auth: Role {0} doesn't exist.")]
    NoRoleToDelete(String),
    #[error("auth: Granting duplicate {kind} permission {pattern}")]
    DuplicatePermission { kind: &'static str, pattern: String },
    #[error("auth: Role not updated. Use grant/revoke to update the role.")]
    RoleUnchanged,
}

/// The result of a change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Applied {
    pub outcome: Result<V2AuthResponse, V2AuthRejection>,
    /// Number of indexes that the change takes in the v2 key space. As in etcd, a rejected change may take [`PREPARE_STEPS`].
    pub steps: u32,
}

/// The users and roles as of the last applied entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct V2Auth {
    enabled: bool,
    /// Whether a change has taken [`PREPARE_STEPS`].
    prepared: bool,
    /// How many of these steps etcd's entries have taken for directories. Not replicated.
    etcd_directories: usize,
    users: BTreeMap<String, V2User>,
    roles: BTreeMap<String, V2Role>,
    /// Size of all users and roles.
    bytes: u64,
    version: u64,
}

impl V2Auth {
    #[inline]
    pub const fn is_enabled(&self) -> bool {
        self.enabled
    }

    /// Increases with every change, even a rejected one, so that cached permissions can be invalidated. Not replicated.
    pub const fn version(&self) -> u64 {
        self.version
    }

    /// Invalidates cached permissions after this state has replaced `old`.
    pub const fn take_over(&mut self, old: &Self) {
        self.version = old.version + 1;
    }

    /// Size of all users and roles, including their overhead.
    pub const fn bytes(&self) -> u64 {
        self.bytes
    }

    fn user_bytes(&self, name: &str) -> u64 {
        let bytes = |user: &V2User| {
            let roles = user.roles.iter().flatten().map(String::len);
            entry_bytes([name.len(), user.password_hash.len()].into_iter().chain(roles))
        };
        self.users.get(name).map_or(0, bytes)
    }

    fn role_bytes(&self, name: &str) -> u64 {
        let bytes = |V2Role { permissions: role, .. }: &V2Role| {
            let patterns = role.read.iter().chain(&role.write).flatten().map(String::len);
            entry_bytes([name.len()].into_iter().chain(patterns))
        };
        self.roles.get(name).map_or(0, bytes)
    }

    /// Size of the user or role that a change affects.
    fn affected_bytes(&self, write: &AuthWrite<'_>) -> u64 {
        match write {
            AuthWrite::Enable => self.role_bytes(GUEST),
            AuthWrite::Disable => 0,
            AuthWrite::PutUser(UserChange { name, .. }) | AuthWrite::DeleteUser(name) => self.user_bytes(name),
            AuthWrite::CreateRole(RoleRecord { name, .. })
            | AuthWrite::UpdateRole(RoleChange { name, .. })
            | AuthWrite::DeleteRole(name) => self.role_bytes(name),
        }
    }

    /// Whether a change may add a user, a role or a grant. False for `Enable`, although it may add the role `guest`.
    #[must_use]
    pub fn can_grow(&self, write: &AuthWrite<'_>) -> bool {
        match write {
            AuthWrite::PutUser(change) => !change.grant.is_empty() || !self.users.contains_key(change.name),
            AuthWrite::CreateRole(_) => true,
            AuthWrite::UpdateRole(change) => change.grant.is_some(),
            AuthWrite::Enable | AuthWrite::Disable | AuthWrite::DeleteUser(_) | AuthWrite::DeleteRole(_) => false,
        }
    }

    /// Applies a replicated change.
    pub fn apply(&mut self, write: &AuthWrite<'_>) -> Applied {
        let (mut steps, before) = (0, self.affected_bytes(write));
        let outcome = match write {
            AuthWrite::Enable => self.enable(&mut steps),
            AuthWrite::Disable => self.disable(&mut steps),
            AuthWrite::PutUser(change) => self.put_user(change, &mut steps),
            AuthWrite::DeleteUser(name) => self.delete_user(name, &mut steps),
            AuthWrite::CreateRole(role) => self.create_role(role, &mut steps),
            AuthWrite::UpdateRole(change) => self.update_role(change, &mut steps),
            AuthWrite::DeleteRole(name) => self.delete_role(name, &mut steps),
        };
        self.bytes = self.bytes - before + self.affected_bytes(write);
        self.version += 1;
        Applied { outcome, steps }
    }

    /// Adds [`PREPARE_STEPS`] to `steps`, unless an earlier change has taken them.
    fn prepare(&mut self, steps: &mut u32) {
        if !self.prepared {
            self.prepared = true;
            *steps += PREPARE_STEPS;
        }
    }

    fn enable(&mut self, steps: &mut u32) -> Result<V2AuthResponse, V2AuthRejection> {
        if self.enabled {
            return Err(V2AuthRejection::AlreadyEnabled);
        }
        if !self.users.contains_key(ROOT) {
            return Err(V2AuthRejection::NoRootUser);
        }
        self.prepare(steps);
        if !self.roles.contains_key(GUEST) {
            self.roles.insert(GUEST.to_owned(), V2Role::new(RolePermissions::everything()));
            *steps += 1;
        }
        self.enabled = true;
        *steps += 1;
        Ok(V2AuthResponse::Empty)
    }

    fn disable(&mut self, steps: &mut u32) -> Result<V2AuthResponse, V2AuthRejection> {
        if !self.enabled {
            return Err(V2AuthRejection::AlreadyDisabled);
        }
        self.prepare(steps);
        self.enabled = false;
        *steps += 1;
        Ok(V2AuthResponse::Empty)
    }

    /// Creates or updates a user. As in etcd, a request that grants or revokes roles updates a user. Otherwise, a request with
    /// roles creates one. Other requests create the user or, if it exists, update it.
    fn put_user(&mut self, change: &UserChange<'_>, steps: &mut u32) -> Result<V2AuthResponse, V2AuthRejection> {
        let changes_roles = !change.grant.is_empty() || !change.revoke.is_empty();
        let has_roles = change.roles.as_ref().is_some_and(|roles| !roles.is_empty());
        if !changes_roles && (has_roles || !self.users.contains_key(change.name)) {
            self.create_user(change, steps)?;
            return Ok(V2AuthResponse::User {
                name: change.name.to_owned(),
                roles: self.users[change.name].roles.clone(),
                created: !has_roles,
            });
        }
        self.update_user(change, steps)
    }

    fn create_user(&mut self, change: &UserChange<'_>, steps: &mut u32) -> Result<(), V2AuthRejection> {
        let name = change.name.to_owned();
        let Some(hash) = change.password_hash else { return Err(V2AuthRejection::EmptyPassword(name)) };
        self.prepare(steps);
        if self.users.contains_key(&name) {
            return Err(V2AuthRejection::UserExists(name));
        }
        let roles = with_root_role(&name, owned(change.roles.as_ref()));
        self.users.insert(name, V2User { password_hash: hash.to_owned(), roles });
        *steps += 1;
        Ok(())
    }

    fn update_user(&mut self, change: &UserChange<'_>, steps: &mut u32) -> Result<V2AuthResponse, V2AuthRejection> {
        let name = change.name.to_owned();
        let Some(old) = self.users.get(&name) else { return Err(V2AuthRejection::NoUser(name)) };
        let old_roles = with_root_role(&name, old.roles.clone());
        let mut roles: BTreeSet<String> = old_roles.iter().flatten().cloned().collect();
        for &role in &change.grant {
            if !roles.insert(role.to_owned()) {
                return Err(V2AuthRejection::DuplicateRole { role: role.to_owned(), user: name });
            }
        }

        for &role in &change.revoke {
            if !roles.remove(role) {
                return Err(V2AuthRejection::UngrantedRole { role: role.to_owned(), user: name });
            }
        }

        let roles: Option<Vec<String>> = Some(roles.into_iter().collect());
        let password_hash = change.password_hash.unwrap_or(&old.password_hash).to_owned();
        if roles == old_roles && password_hash == old.password_hash {
            return Err(V2AuthRejection::UserUnchanged);
        }

        self.prepare(steps);
        self.users.insert(name.clone(), V2User { password_hash, roles: roles.clone() });
        *steps += 1;
        Ok(V2AuthResponse::User { name, roles, created: false })
    }

    fn delete_user(&mut self, name: &str, steps: &mut u32) -> Result<V2AuthResponse, V2AuthRejection> {
        if self.enabled && name == ROOT {
            return Err(V2AuthRejection::RootUserNeeded);
        }
        self.prepare(steps);
        self.users.remove(name).ok_or_else(|| V2AuthRejection::NoUserToDelete(name.to_owned()))?;
        *steps += 1;
        Ok(V2AuthResponse::Empty)
    }

    fn create_role(&mut self, role: &RoleRecord<'_>, steps: &mut u32) -> Result<V2AuthResponse, V2AuthRejection> {
        let name = role.name.to_owned();
        if name == ROOT {
            return Err(V2AuthRejection::RootRole);
        }
        self.prepare(steps);
        if self.roles.contains_key(&name) {
            return Err(V2AuthRejection::RoleExists(name));
        }
        let permissions = RolePermissions::from(&role.permissions);
        self.roles.insert(name.clone(), V2Role::new(permissions.clone()));
        *steps += 1;
        Ok(V2AuthResponse::Role { name, permissions, created: true })
    }

    fn update_role(&mut self, change: &RoleChange<'_>, steps: &mut u32) -> Result<V2AuthResponse, V2AuthRejection> {
        let name = change.name.to_owned();
        if name == ROOT {
            return Err(V2AuthRejection::RootRole);
        }

        let Some(V2Role { permissions: old, .. }) = self.roles.get(&name) else {
            return Err(V2AuthRejection::NoRole(name));
        };
        let mut new = old.clone();
        if let Some(grant) = &change.grant {
            new.read = Some(granted("read", old.read.as_deref(), grant.read.as_deref())?);
            new.write = Some(granted("write", old.write.as_deref(), grant.write.as_deref())?);
        }

        if let Some(revoke) = &change.revoke {
            new.read = Some(revoked(new.read.as_deref(), revoke.read.as_deref()));
            new.write = Some(revoked(new.write.as_deref(), revoke.write.as_deref()));
        }

        if new == *old {
            return Err(V2AuthRejection::RoleUnchanged);
        }

        self.prepare(steps);
        self.roles.insert(name.clone(), V2Role::new(new.clone()));
        *steps += 1;
        Ok(V2AuthResponse::Role { name, permissions: new, created: false })
    }

    fn delete_role(&mut self, name: &str, steps: &mut u32) -> Result<V2AuthResponse, V2AuthRejection> {
        if name == ROOT {
            return Err(V2AuthRejection::RootRole);
        }
        self.prepare(steps);
        self.roles.remove(name).ok_or_else(|| V2AuthRejection::NoRoleToDelete(name.to_owned()))?;
        *steps += 1;
        Ok(V2AuthResponse::Empty)
    }

    /// The permissions of a role. The role `root` always exists.
    ///
    /// # Errors
    /// [`V2AuthRejection::NoRole`].
    pub fn role(&self, name: &str) -> Result<RolePermissions, V2AuthRejection> {
        if name == ROOT {
            return Ok(RolePermissions::everything());
        }
        self.roles
            .get(name)
            .map(|role| role.permissions.clone())
            .ok_or_else(|| V2AuthRejection::NoRole(name.to_owned()))
    }

    /// The roles of a user. The user `root` always has the role `root`.
    ///
    /// # Errors
    /// [`V2AuthRejection::NoUser`].
    pub fn roles_of(&self, user: &str) -> Result<Vec<String>, V2AuthRejection> {
        let found = self.users.get(user).ok_or_else(|| V2AuthRejection::NoUser(user.to_owned()))?;
        Ok(with_root_role(user, found.roles.clone()).unwrap_or_default())
    }

    /// The next change that is necessary to enable auth without permissions for guests. `None` if auth is enabled. `root_hash`
    /// is the password hash for the user root if it doesn't exist yet. Existing users and roles are not changed.
    #[must_use]
    pub fn next_to_close<'a>(&self, root_hash: &'a str) -> Option<AuthWrite<'a>> {
        let none = || Some(Vec::new());
        if self.enabled {
            None
        } else if !self.roles.contains_key(GUEST) {
            // Otherwise, enabling auth would create this role with all permissions.
            let permissions = PermissionRecord { read: none(), write: none() };
            Some(AuthWrite::CreateRole(RoleRecord { name: GUEST, permissions }))
        } else if !self.users.contains_key(ROOT) {
            // A request with roles fails if another member has created the user in the meantime, so this change never replaces
            // a password.
            let (password_hash, roles) = (Some(root_hash), Some(vec![ROOT]));
            let change = UserChange { name: ROOT, password_hash, roles, grant: Vec::new(), revoke: Vec::new() };
            Some(AuthWrite::PutUser(change))
        } else {
            Some(AuthWrite::Enable)
        }
    }

    /// The names of all users, sorted.
    pub fn user_names(&self) -> impl Iterator<Item = &str> {
        self.users.keys().map(String::as_str)
    }

    /// The names of all roles, sorted, including the built-in role `root`.
    #[must_use]
    pub fn role_names(&self) -> Vec<&str> {
        let mut names: Vec<&str> = self.roles.keys().map(String::as_str).chain([ROOT]).collect();
        names.sort_unstable();
        names
    }

    /// The bcrypt hash of a user's password.
    #[must_use]
    pub fn password_hash(&self, user: &str) -> Option<&str> {
        self.users.get(user).map(|user| user.password_hash.as_str())
    }

    /// Whether a user has the role `root`. The caller has verified the password.
    #[must_use]
    pub fn is_root(&self, user: &str) -> bool {
        self.users.get(user).is_some_and(|found| user == ROOT || has_role(found, ROOT))
    }

    /// Whether a user may access a key. The caller has verified the password. `user` is `None` for requests without
    /// credentials, for which etcd ignores [`KeyAccess::recursive`].
    #[must_use]
    pub fn allows(&self, user: Option<&str>, key: &[u8], access: KeyAccess) -> bool {
        self.grants(user, key, KeyAccess { recursive: access.recursive && user.is_some(), ..access })
    }

    /// Like [`V2Auth::allows`], but recursive requests always need permissions for the key and for everything below it. These
    /// may be separate patterns.
    #[must_use]
    pub fn allows_strictly(&self, user: Option<&str>, key: &[u8], access: KeyAccess) -> bool {
        let alone = KeyAccess { recursive: false, ..access };
        self.grants(user, key, access)
            || access.recursive && self.grants(user, key, alone) && self.grants(user, &[key, b"/"].concat(), access)
    }

    fn grants(&self, user: Option<&str>, key: &[u8], access: KeyAccess) -> bool {
        let Some(name) = user else { return self.roles.get(GUEST).is_some_and(|role| role.allow(key, access)) };
        let Some(user) = self.users.get(name) else { return false };
        name == ROOT
            || has_role(user, ROOT)
            || user.roles.iter().flatten().any(|role| self.roles.get(role).is_some_and(|role| role.allow(key, access)))
    }

    /// Appends the users and roles to a snapshot, unless there was never a change.
    pub fn write_items(&self, out: &mut Vec<u8>) {
        if *self == (Self { version: self.version, etcd_directories: self.etcd_directories, ..Self::default() }) {
            return;
        }
        push_item(out, &[&[ItemClass::Auth as u8]], |out| {
            codec::encode_into(&AuthRecord { enabled: self.enabled, prepared: self.prepared }, out);
        });
        for (name, user) in &self.users {
            push_item(out, &[&[ItemClass::User as u8], name.as_bytes()], |out| {
                let roles = borrowed(&user.roles);
                codec::encode_into(&UserRecord { name, password_hash: &user.password_hash, roles }, out);
            });
        }
        for (name, V2Role { permissions, .. }) in &self.roles {
            push_item(out, &[&[ItemClass::Role as u8], name.as_bytes()], |out| {
                codec::encode_into(&RoleRecord { name, permissions: permissions.record() }, out);
            });
        }
    }

    /// Loads an item from a snapshot. Returns false if the item has another class.
    ///
    /// # Errors
    /// [`CodecError`] if the item can't be decoded.
    pub fn read_item(&mut self, key: &[u8], value: &[u8]) -> Result<bool, CodecError> {
        let Some(&class) = key.first() else { return Ok(false) };
        if class == ItemClass::Auth as u8 {
            let record: AuthRecord = codec::decode(value)?;
            (self.enabled, self.prepared) = (record.enabled, record.prepared);
        } else if class == ItemClass::User as u8 {
            let record: UserRecord<'_> = codec::decode(value)?;
            let user = V2User { password_hash: record.password_hash.to_owned(), roles: owned(record.roles.as_ref()) };
            let before = self.user_bytes(record.name);
            self.users.insert(record.name.to_owned(), user);
            self.bytes = self.bytes - before + self.user_bytes(record.name);
        } else if class == ItemClass::Role as u8 {
            let record: RoleRecord<'_> = codec::decode(value)?;
            let before = self.role_bytes(record.name);
            self.roles.insert(record.name.to_owned(), V2Role::new(RolePermissions::from(&record.permissions)));
            self.bytes = self.bytes - before + self.role_bytes(record.name);
        } else {
            return Ok(false);
        }
        Ok(true)
    }
}

fn has_role(user: &V2User, role: &str) -> bool {
    user.roles.iter().flatten().any(|name| name == role)
}

/// Adds the role `root` to the roles of the user `root`.
fn with_root_role(name: &str, roles: Option<Vec<String>>) -> Option<Vec<String>> {
    if name != ROOT || roles.iter().flatten().any(|role| role == ROOT) {
        return roles;
    }
    let mut roles = roles.unwrap_or_default();
    roles.push(ROOT.to_owned());
    Some(roles)
}

fn granted(kind: &'static str, old: Option<&[String]>, grant: Option<&[&str]>) -> Result<Vec<String>, V2AuthRejection> {
    let mut all: BTreeSet<String> = old.unwrap_or_default().iter().cloned().collect();
    for &pattern in grant.unwrap_or_default() {
        if !all.insert(pattern.to_owned()) {
            return Err(V2AuthRejection::DuplicatePermission { kind, pattern: pattern.to_owned() });
        }
    }
    Ok(all.into_iter().collect())
}

/// Removes patterns from a list. Patterns that were not granted are ignored.
fn revoked(old: Option<&[String]>, revoke: Option<&[&str]>) -> Vec<String> {
    let mut all: BTreeSet<String> = old.unwrap_or_default().iter().cloned().collect();
    for &pattern in revoke.unwrap_or_default() {
        all.remove(pattern);
    }
    all.into_iter().collect()
}

#[cfg(test)]
mod tests;
