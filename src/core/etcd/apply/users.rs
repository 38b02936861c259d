//! etcd's logins, and its changes of v3 users and roles.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ringd_storage::etcd::schema::name_from_bytes;
use ringd_storage::ids::AuthRevision;
use ringd_storage::payload::origin::EtcdVersion;
use ringd_storage::payload::v3_auth::{Access, By, Change, PermissionRecord};
use sha2::{Digest as _, Sha256};

use super::bcrypt::{PASSWORD_BYTES_MAX, PasswordHasher};
use super::{Envelope, Progress};
use crate::effects::{Effects, Notice};
use crate::etcd::request::AuthRequest;
use crate::outcome::ProposalOutcome;
use crate::state::machine::Machine;
use crate::v3::auth::{AccessRequest, AuthStoreRejection, StoredUser};
use crate::v3::{Body, Rejection, Response};

impl Machine {
    pub(super) fn apply_etcd_auth(
        &mut self,
        request: &AuthRequest<'_>,
        envelope: &Envelope<'_>,
        effects: &mut Effects,
    ) -> Progress {
        let result = if let AuthRequest::Login { name, token, .. } = request {
            self.log_in(&name_from_bytes(name), token, envelope)
        } else {
            let Some(result) = self.change_users(request, envelope).transpose() else { return Progress::Again };
            self.origin.get_or_insert_default().had_auth |= self.mvcc.auth().is_enabled();
            effects.notices.push(Notice::PermissionsChanged);
            result
        };

        let response = result.map(|body| Response { revision: self.mvcc.revision(), body });
        Progress::Done(Some(ProposalOutcome::V3(response.map_err(Rejection::Auth))))
    }

    /// The member that has proposed the login has verified the password.
    fn log_in(&mut self, user: &str, text: &[u8], envelope: &Envelope<'_>) -> Result<Body, AuthStoreRejection> {
        let auth = self.mvcc.auth_mut();
        if auth.user(user).and_then(StoredUser::password_hash).is_none() {
            return Err(AuthStoreRejection::UserNotFound);
        }

        // Signed tokens have no text. Without this check, the index alone would be a token.
        if text.is_empty() {
            return Ok(Body::Auth);
        }

        // The number in etcd's tokens depends on its version and timing, so only the text identifies the login.
        let by = By { user, revision: auth.revision() };
        let login = Change::Login { by, token: Sha256::digest(text).into(), ttl: self.etcd.token_ttl };
        auth.apply_from_etcd(&login, envelope.context.at)?;

        let is_previous = envelope.version >= EtcdVersion::V3_5;
        let number = envelope.index.get() - u64::from(is_previous);
        Ok(Body::Token(format!("{}.{number}", String::from_utf8_lossy(text)).into()))
    }

    /// Returns `None` while a password is being hashed.
    fn change_users(
        &mut self,
        request: &AuthRequest<'_>,
        envelope: &Envelope<'_>,
    ) -> Result<Option<Body>, AuthStoreRejection> {
        let sender = name_from_bytes(envelope.header.user);
        let by = By { user: &sender, revision: AuthRevision::ZERO };
        if self.mvcc.authorize_as_etcd(by, AccessRequest::Root).is_err() && !self.ignores_permissions(envelope) {
            return Err(AuthStoreRejection::PermissionDenied);
        }

        let [user, role] = names(request).map(name_from_bytes);
        let (user, role) = (&*user, &*role);
        let has_password = self.mvcc.auth().user(user).map(|user| user.password_hash().is_some());
        let given = match *request {
            AuthRequest::AddUser { password, hashed_password, no_password: false, .. } if has_password.is_none() => {
                self.password_hash(password, hashed_password, envelope)?
            }
            AuthRequest::ChangePassword { password, hashed_password, .. } if has_password == Some(true) => {
                self.password_hash(password, hashed_password, envelope)?
            }
            _ => Some(String::new()),
        };
        let Some(hash) = given.as_deref() else { return Ok(None) };

        let change = match *request {
            AuthRequest::Enable => Change::Enable,
            AuthRequest::Disable => Change::Disable,
            AuthRequest::AddUser { no_password, .. } => {
                Change::AddUser { name: user, password_hash: (!no_password).then_some(hash) }
            }
            AuthRequest::DeleteUser { .. } => Change::DeleteUser { name: user },
            AuthRequest::ChangePassword { .. } => Change::ChangePassword { name: user, password_hash: hash },
            AuthRequest::GrantRole { .. } => Change::GrantRole { user, role },
            AuthRequest::RevokeRole { .. } => Change::RevokeRole { user, role },
            AuthRequest::AddRole { .. } => Change::AddRole { name: role },
            AuthRequest::DeleteRole { .. } => Change::DeleteRole { name: role },
            AuthRequest::GrantPermission { permission, .. } => {
                let (kind, range) = permission.ok_or(AuthStoreRejection::InvalidManagement)?;
                let known = [Access::Read, Access::Write, Access::ReadWrite];
                let access = known.into_iter().find(|access| *access as i32 == kind).unwrap_or(Access::Unknown);
                Change::GrantPermission {
                    role,
                    permission: PermissionRecord { access, key: range.key, end: range.end },
                }
            }
            AuthRequest::RevokePermission { range, .. } => {
                Change::RevokePermission { role, key: range.key, end: range.end }
            }
            AuthRequest::Login { .. } => unreachable!("a login changes no user"),
        };
        self.mvcc.auth_mut().apply_from_etcd(&change, envelope.context.at)?;
        Ok(Some(Body::Auth))
    }

    /// The hash that a request sets. etcd 3.4 logs the password itself. Then each call does a part of the work, and returns
    /// `None` until the hash is complete.
    fn password_hash(
        &mut self,
        password: &[u8],
        base64_hash: &[u8],
        envelope: &Envelope<'_>,
    ) -> Result<Option<String>, AuthStoreRejection> {
        if !base64_hash.is_empty() || password.is_empty() && envelope.version >= EtcdVersion::V3_5 {
            let hash = STANDARD.decode(base64_hash).map_err(|_| AuthStoreRejection::InvalidManagement)?;
            // No password matches an invalid hash or an empty one.
            return Ok(Some(String::from_utf8(hash).unwrap_or_default()));
        }
        if password.len() > PASSWORD_BYTES_MAX {
            return Err(AuthStoreRejection::InvalidManagement);
        }

        // A salt needn't be secret, only unique. The ID of a request contains a member and a time.
        let salt = (u128::from(envelope.header.id) << 64 | u128::from(envelope.index.get())).to_be_bytes();
        let begun = self.etcd.hasher.take().filter(|(index, _)| *index == envelope.index);
        let mut hasher = begun.map_or_else(|| Box::new(PasswordHasher::new(password, salt)), |(_, hasher)| hasher);
        let hash = hasher.step();
        self.etcd.hasher = hash.is_none().then_some((envelope.index, hasher));
        Ok(hash)
    }
}

/// The user and the role that a request concerns, or empty names.
const fn names<'a>(request: &AuthRequest<'a>) -> [&'a [u8]; 2] {
    match *request {
        AuthRequest::Enable | AuthRequest::Disable => [b"", b""],
        AuthRequest::Login { name, .. }
        | AuthRequest::AddUser { name, .. }
        | AuthRequest::DeleteUser { name }
        | AuthRequest::ChangePassword { name, .. } => [name, b""],
        AuthRequest::GrantRole { user, role } | AuthRequest::RevokeRole { user, role } => [user, role],
        AuthRequest::AddRole { name: role }
        | AuthRequest::DeleteRole { name: role }
        | AuthRequest::GrantPermission { role, .. }
        | AuthRequest::RevokePermission { role, .. } => [b"", role],
    }
}
