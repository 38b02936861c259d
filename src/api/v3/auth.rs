//! Messages of the Auth service.

use base64::Engine as _;
use base64::alphabet::STANDARD;
use base64::engine::{GeneralPurpose, GeneralPurposeConfig};
use ringd_storage::ids::{AuthRevision, Revision};
use ringd_storage::payload::v3_auth::{Access, Change, PermissionRecord};

use super::proto::{push_bytes, push_message, push_nested, push_number, read};
use super::response::Origin;
use super::rpc::Method;
use super::status::{self, Code, Status};
use crate::core::v3::auth::Permission;

pub use super::compat::{given_hash, needs, parse_request, with_etcd_code};
#[doc(hidden)]
pub use crate::compat::api_v3_auth::*;

/// Like Go, ignores the unused bits of the last character.
const BASE64: GeneralPurpose =
    GeneralPurpose::new(&STANDARD, GeneralPurposeConfig::new().with_decode_allow_trailing_bits(true));

/// A call of the Auth service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AuthCall<'a> {
    /// Exchange a plain password for a token.
    Authenticate { user: &'a str, password: &'a str },
    /// Set a user's password, which is given in plain text unless the request has a [hash](parse_hash). `is_new` creates the user.
    SetPassword { user: &'a str, password: &'a str, is_new: bool },
    /// Any other change of users and roles.
    Change(Change<'a>),
    /// List the roles of a user.
    User(&'a str),
    /// List all users.
    Users,
    /// List the permissions of a role.
    Role(&'a str),
    /// List all roles.
    Roles,
    /// Tell whether auth is enabled.
    Status,
}

/// The first four fields of a request. No request of this service has more than one number among them.
#[derive(Default)]
struct RequestFields<'a> {
    /// Strings, bytes or nested messages.
    parts: [Option<&'a [u8]>; 4],
    /// The first field if it is a number, else 0.
    number: i64,
}

impl<'a> RequestFields<'a> {
    fn read(message: &'a [u8]) -> Result<Self, Status> {
        let mut fields = Self::default();
        read::<Status>(message, |field, value| {
            match (field, value.bytes()) {
                (1..=4, Ok(bytes)) => fields.parts[field as usize - 1] = Some(bytes),
                (1, Err(_)) => fields.number = value.int()?,
                (2 | 3, Err(error)) => return Err(error.into()),
                _ => {}
            }
            Ok(())
        })?;
        Ok(fields)
    }

    fn bytes(&self, field: usize) -> &'a [u8] {
        self.parts[field - 1].unwrap_or_default()
    }

    fn text(&self, field: usize) -> Result<&'a str, Status> {
        std::str::from_utf8(self.bytes(field)).map_err(|_| {
            Status::fixed(Code::Internal, "grpc: error unmarshalling request: string field contains invalid UTF-8")
        })
    }
}

/// Reads a request of the Auth service.
///
/// # Errors
/// The message is malformed or incomplete, or the method belongs to another service.
pub(crate) fn parse_call(method: Method, message: &[u8]) -> Result<AuthCall<'_>, Status> {
    let fields = RequestFields::read(message)?;
    let change = match method {
        Method::Authenticate => return Ok(AuthCall::Authenticate { user: fields.text(1)?, password: fields.text(2)? }),
        Method::UserAdd => {
            let (user, password) = (fields.text(1)?, fields.text(2)?);
            if user.is_empty() {
                return Err(status::USER_NAME_EMPTY);
            }
            if RequestFields::read(fields.bytes(3))?.number == 0 {
                return Ok(AuthCall::SetPassword { user, password, is_new: true });
            }
            Change::AddUser { name: user, password_hash: None }
        }
        Method::UserChangePassword => {
            return Ok(AuthCall::SetPassword { user: fields.text(1)?, password: fields.text(2)?, is_new: false });
        }
        Method::UserGet => return Ok(AuthCall::User(fields.text(1)?)),
        Method::UserList => return Ok(AuthCall::Users),
        Method::RoleGet => return Ok(AuthCall::Role(fields.text(1)?)),
        Method::RoleList => return Ok(AuthCall::Roles),
        Method::AuthStatus => return Ok(AuthCall::Status),
        Method::AuthEnable => Change::Enable,
        Method::AuthDisable => Change::Disable,
        Method::UserDelete => Change::DeleteUser { name: fields.text(1)? },
        Method::UserGrantRole => Change::GrantRole { user: fields.text(1)?, role: fields.text(2)? },
        Method::UserRevokeRole => Change::RevokeRole { user: fields.text(1)?, role: fields.text(2)? },
        Method::RoleAdd => Change::AddRole { name: fields.text(1)? },
        Method::RoleDelete => Change::DeleteRole { name: fields.text(1)? },
        Method::RoleGrantPermission => {
            let permission = fields.parts[1].ok_or(status::PERMISSION_MISSING)?;
            Change::GrantPermission { role: fields.text(1)?, permission: permission_of(permission)? }
        }
        Method::RoleRevokePermission => {
            Change::RevokePermission { role: fields.text(1)?, key: fields.bytes(2), end: fields.bytes(3) }
        }
        _ => return Err(Status::fixed(Code::Unimplemented, "the Auth service has no such method")),
    };
    Ok(AuthCall::Change(change))
}

/// The hash that a request of [`AuthCall::SetPassword`] stores instead of a hash of its password, which has priority.
///
/// As in etcd, a change without any password stores the empty hash, which no password matches, and a new user without any
/// password gets the empty one. etcd also gives the empty password to a new user with only a hash, which no client intends.
///
/// # Errors
/// The message is malformed, or `hashedPassword` isn't base64.
pub(crate) fn parse_hash(method: Method, message: &[u8]) -> Result<Option<String>, Status> {
    let (fields, is_new) = (RequestFields::read(message)?, method == Method::UserAdd);
    let encoded = fields.text(if is_new { 4 } else { 3 })?;
    if !fields.bytes(2).is_empty() || (is_new && encoded.is_empty()) {
        return Ok(None);
    }

    // Go skips line breaks, which the program `base64` inserts.
    let hash = BASE64.decode(encoded.replace(['\r', '\n'], "")).map_err(|_| status::NO_PASSWORD_USER)?;
    // Go also ignores a line break after the hash. Other bytes than text are no hash.
    Ok(Some(std::str::from_utf8(hash.trim_ascii_end()).unwrap_or_default().to_owned()))
}

/// Reads a `Permission`.
fn permission_of(message: &[u8]) -> Result<PermissionRecord<'_>, Status> {
    let fields = RequestFields::read(message)?;
    let access = match fields.number {
        0 => Access::Read,
        1 => Access::Write,
        2 => Access::ReadWrite,
        // etcd stores an unknown type, although its meaning is undefined.
        other => {
            return Err(Status::new(Code::InvalidArgument, format!("etcdserver: unknown permission type {other}")));
        }
    };
    // Older versions of ringd have accepted permissions with an empty key, so the state machine still does.
    if fields.bytes(2).is_empty() {
        return Err(status::INVALID_AUTH_MANAGEMENT);
    }
    Ok(PermissionRecord { access, key: fields.bytes(2), end: fields.bytes(3) })
}

/// Reads the name in a request of `UserGet` or `RoleGet`.
pub(crate) fn parse_name(message: &[u8]) -> Result<&str, Status> {
    RequestFields::read(message)?.text(1)
}

/// The status with the code that etcd uses for a missing permission in this call.
pub(crate) fn etcd_status(method: Method, status: Status) -> Status {
    if !status.is_about_rights() {
        return status;
    }
    match method {
        Method::Lock
        | Method::Unlock
        | Method::Campaign
        | Method::Proclaim
        | Method::Leader
        | Method::Observe
        | Method::Resign => Status { code: Code::Unknown, ..status },
        _ => status,
    }
}

/// Appends the response to `Authenticate`.
pub fn push_token(out: &mut Vec<u8>, origin: Origin, revision: Revision, token: &str) {
    origin.push(out, revision);
    push_bytes(out, 2, token.as_bytes());
}

/// Appends the response to `AuthStatus`. `changes` is the number of changes of users and roles.
pub fn push_auth_status(
    out: &mut Vec<u8>,
    origin: Origin,
    revision: Revision,
    is_enabled: bool,
    changes: AuthRevision,
) {
    origin.push(out, revision);
    push_number(out, 2, is_enabled.into());
    // etcd's auth revisions begin with 1.
    push_number(out, 3, changes.get().max(1));
}

/// Appends a response with names of users or roles.
pub fn push_names<'a>(out: &mut Vec<u8>, origin: Origin, revision: Revision, names: impl Iterator<Item = &'a str>) {
    origin.push(out, revision);
    names.for_each(|name| push_message(out, 2, name.as_bytes()));
}

/// Appends the response to `RoleGet`.
pub fn push_role(out: &mut Vec<u8>, origin: Origin, revision: Revision, permissions: &[Permission]) {
    origin.push(out, revision);
    for permission in permissions {
        let PermissionRecord { access, key, end } = permission.record();
        push_nested(out, 2, key.len() + end.len() + 6, |out| {
            push_number(out, 1, access as u64);
            push_bytes(out, 2, key);
            push_bytes(out, 3, end);
        });
    }
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;
    use ringd_messages::v3 as pb;

    #[test]
    fn requests_of_the_protobuf_library_are_read() {
        let user = |no_password| pb::AuthUserAddRequest {
            name: "u".to_owned(),
            password: "p".to_owned(),
            options: Some(pb::UserAddOptions { no_password }),
            ..Default::default()
        };
        assert_eq!(
            parse_call(Method::UserAdd, &user(false).encode_to_vec()),
            Ok(AuthCall::SetPassword { user: "u", password: "p", is_new: true })
        );
        let change = Change::AddUser { name: "u", password_hash: None };
        assert_eq!(parse_call(Method::UserAdd, &user(true).encode_to_vec()), Ok(AuthCall::Change(change)));
        let granted = |perm| pb::AuthRoleGrantPermissionRequest { name: "r".to_owned(), perm }.encode_to_vec();
        let perm = |perm_type| Some(pb::Permission { perm_type, key: b"a".to_vec(), range_end: b"b".to_vec() });
        let permission = PermissionRecord { access: Access::ReadWrite, key: b"a", end: b"b" };
        let change = Change::GrantPermission { role: "r", permission };
        assert_eq!(parse_call(Method::RoleGrantPermission, &granted(perm(2))), Ok(AuthCall::Change(change)));
        assert_eq!(parse_call(Method::RoleGrantPermission, &granted(None)), Err(status::PERMISSION_MISSING));
        assert!(parse_call(Method::RoleGrantPermission, &granted(perm(3))).is_err());
        let without_key = pb::Permission { perm_type: 0, key: Vec::new(), range_end: b"\0".to_vec() };
        let granted = granted(Some(without_key));
        assert_eq!(parse_call(Method::RoleGrantPermission, &granted), Err(status::INVALID_AUTH_MANAGEMENT));
        assert!(parse_call(Method::RoleAdd, b"\x0a\x01\xff").is_err(), "names are text");
    }
}
