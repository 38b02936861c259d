//! Users, roles and logins of the v3 API in the log and in snapshots.
//!
//! Passwords and tokens are never written, only the bcrypt hash of a password and the SHA-256 digest of a token. A digest
//! doesn't reveal the token, which has 91 random bits.

use serde::{Deserialize, Serialize};

use crate::ids::AuthRevision;

pub type TokenDigest = [u8; 32];

/// The authenticated user of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct By<'a> {
    pub user: &'a str,
    /// The auth revision in which the user was authenticated. With auth enabled, the write is refused if this is before
    /// [`UserRecord::changed`] or [`AuthRecord::since`].
    pub revision: AuthRevision,
}

/// A change of the v3 auth state. Errors, such as an unknown user, are detected when it is applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change<'a> {
    /// From now on, requests need permissions.
    Enable,
    Disable,
    AddUser {
        name: &'a str,
        /// A bcrypt hash. A user without a password authenticates with a certificate.
        password_hash: Option<&'a str>,
    },
    DeleteUser {
        name: &'a str,
    },
    ChangePassword {
        name: &'a str,
        /// A bcrypt hash.
        password_hash: &'a str,
    },
    GrantRole {
        user: &'a str,
        role: &'a str,
    },
    RevokeRole {
        user: &'a str,
        role: &'a str,
    },
    AddRole {
        name: &'a str,
    },
    /// Also revokes the role from its users.
    DeleteRole {
        name: &'a str,
    },
    /// Adds a permission, or changes the access of the permission for the same range.
    GrantPermission {
        role: &'a str,
        #[serde(borrow)]
        permission: PermissionRecord<'a>,
    },
    /// Removes the permission for exactly this range.
    RevokePermission {
        role: &'a str,
        #[serde(with = "serde_bytes")]
        key: &'a [u8],
        #[serde(with = "serde_bytes")]
        end: &'a [u8],
    },
    /// A user has authenticated with a password, and gets a token.
    Login {
        #[serde(borrow)]
        by: By<'a>,
        token: TokenDigest,
        /// The token expires when it was not used for this number of seconds.
        ttl: u64,
    },
}

impl Change<'_> {
    /// Whether the change may need more space for users and roles. A login only adds a token.
    #[must_use]
    pub const fn can_grow(&self) -> bool {
        matches!(
            self,
            Self::AddUser { .. } | Self::GrantRole { .. } | Self::AddRole { .. } | Self::GrantPermission { .. }
        )
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Access {
    Read,
    Write,
    ReadWrite,
    /// A permission that etcd has stored, but ignores. It grants nothing. Only clusters that come from etcd have it.
    Unknown,
}

/// A permission of a role for a range of keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PermissionRecord<'a> {
    pub access: Access,
    #[serde(with = "serde_bytes")]
    pub key: &'a [u8],
    /// As in [`super::v3::KeyRange`].
    #[serde(with = "serde_bytes")]
    pub end: &'a [u8],
}

/// The v3 auth state in snapshots, except for users and roles.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuthRecord {
    /// Whether requests need permissions.
    pub is_enabled: bool,
    /// The current auth revision.
    pub revision: AuthRevision,
    /// The auth revision in which auth was enabled last. Earlier authentications are invalid.
    pub since: AuthRevision,
}

/// A user in snapshots. The name is in the item's key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserRecord<'a> {
    /// A bcrypt hash, or `None` for a user without a password.
    pub password_hash: Option<&'a str>,
    /// The auth revision in which the user was created, or got the current password.
    pub changed: AuthRevision,
    /// Sorted.
    #[serde(borrow)]
    pub roles: Vec<&'a str>,
}

/// A role in snapshots. The name is in the item's key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoleRecord<'a> {
    /// Sorted by key.
    #[serde(borrow)]
    pub permissions: Vec<PermissionRecord<'a>>,
}
