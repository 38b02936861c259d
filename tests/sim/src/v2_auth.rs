//! Requests that change and read the users and roles of the v2 API.
//!
//! Each user's password, the grant of the role, the role itself, and the switch of authentication are registers whose
//! linearizability is checked.

use ringd_core::v2::auth::{ROOT, V2Auth, V2AuthRejection, V2AuthResponse};
use ringd_storage::payload::{AuthWrite, PermissionRecord, RoleChange, RoleRecord, UserChange};

use crate::check::linear::RegisterOp;
use crate::rng::Rng;
use crate::v2_client::number_of;

/// Users that are created and deleted. Root is never deleted.
const USERS: [&str; 3] = ["ann", "bob", ROOT];
/// The user to whom the role is granted. This user is never deleted.
const ROLE_HOLDER: &str = "keeper";
const ROLE: &str = "reader";
/// The only value of a register that records whether something exists or is enabled.
const YES: u64 = 1;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AuthRequest {
    /// Creates the user, or changes its password.
    PutUser(u16),
    DeleteUser(u16),
    Grant,
    Revoke,
    /// Creates [`ROLE_HOLDER`], or changes its password.
    PutRoleHolder,
    CreateRole,
    AddPermission,
    DeleteRole,
    Enable,
    Disable,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AuthRegister {
    Password(u16),
    Granted,
    Role,
    Enabled,
}

impl AuthRegister {
    /// The number of the register among all registers, including keys.
    pub const fn index(self) -> u16 {
        /// Keys have smaller numbers.
        const FIRST: u16 = 100;
        match self {
            Self::Granted => FIRST,
            Self::Role => FIRST + 1,
            Self::Enabled => FIRST + 2,
            Self::Password(user) => FIRST + 3 + user,
        }
    }

    pub fn choose(rng: &mut Rng) -> Self {
        match rng.below(6) {
            0..3 => Self::Password(rng.below(USERS.len() as u64) as u16),
            3 => Self::Granted,
            4 => Self::Role,
            _ => Self::Enabled,
        }
    }

    pub fn value_in(self, auth: &V2Auth) -> Option<u64> {
        let yes = |is: bool| is.then_some(YES);
        match self {
            Self::Password(user) => auth.password_hash(USERS[usize::from(user)]).map(|hash| number_of(hash.as_bytes())),
            Self::Granted => yes(auth.roles_of(ROLE_HOLDER).is_ok_and(|roles| roles.iter().any(|role| role == ROLE))),
            Self::Role => yes(auth.role(ROLE).is_ok()),
            Self::Enabled => yes(auth.is_enabled()),
        }
    }
}

impl AuthRequest {
    pub fn choose(rng: &mut Rng) -> Self {
        match rng.below(20) {
            0..6 => Self::PutUser(rng.below(USERS.len() as u64) as u16),
            // Root must stay, because authentication can't be enabled without it.
            6..8 => Self::DeleteUser(rng.below(USERS.len() as u64 - 1) as u16),
            8..11 => Self::Grant,
            11..13 => Self::Revoke,
            13 => Self::PutRoleHolder,
            14 => Self::CreateRole,
            15 => Self::AddPermission,
            16 => Self::DeleteRole,
            17..19 => Self::Enable,
            _ => Self::Disable,
        }
    }

    /// The command. `text` begins with the unique number of the write, and becomes the password hash or a pattern.
    pub fn write(self, text: &str) -> AuthWrite<'_> {
        let user = |name| UserChange { name, password_hash: None, roles: None, grant: vec![], revoke: vec![] };
        let pattern = PermissionRecord { read: Some(vec![text]), write: None };
        match self {
            Self::PutUser(of) => {
                AuthWrite::PutUser(UserChange { password_hash: Some(text), ..user(USERS[usize::from(of)]) })
            }
            Self::PutRoleHolder => AuthWrite::PutUser(UserChange { password_hash: Some(text), ..user(ROLE_HOLDER) }),
            Self::DeleteUser(of) => AuthWrite::DeleteUser(USERS[usize::from(of)]),
            Self::Grant => AuthWrite::PutUser(UserChange { grant: vec![ROLE], ..user(ROLE_HOLDER) }),
            Self::Revoke => AuthWrite::PutUser(UserChange { revoke: vec![ROLE], ..user(ROLE_HOLDER) }),
            Self::CreateRole => AuthWrite::CreateRole(RoleRecord { name: ROLE, permissions: pattern }),
            Self::AddPermission => AuthWrite::UpdateRole(RoleChange { name: ROLE, grant: Some(pattern), revoke: None }),
            Self::DeleteRole => AuthWrite::DeleteRole(ROLE),
            Self::Enable => AuthWrite::Enable,
            Self::Disable => AuthWrite::Disable,
        }
    }

    /// The register that the request changes. Passwords of [`ROLE_HOLDER`] are not checked.
    pub const fn register(self) -> Option<AuthRegister> {
        Some(match self {
            Self::PutUser(user) | Self::DeleteUser(user) => AuthRegister::Password(user),
            Self::Grant | Self::Revoke => AuthRegister::Granted,
            Self::CreateRole | Self::AddPermission | Self::DeleteRole => AuthRegister::Role,
            Self::Enable | Self::Disable => AuthRegister::Enabled,
            Self::PutRoleHolder => return None,
        })
    }

    /// The operation on the register that the response implies.
    pub fn op(self, number: u64, response: &Result<V2AuthResponse, V2AuthRejection>) -> Option<RegisterOp> {
        let (yes, no) = (RegisterOp::Read(Some(YES)), RegisterOp::Read(None));
        Some(match (self, response) {
            (Self::PutUser(_), Ok(V2AuthResponse::User { created: true, .. })) => RegisterOp::Create(number),
            (Self::PutUser(_), Ok(_)) => RegisterOp::Replace(number),
            (Self::DeleteUser(_), Ok(_)) => RegisterOp::DeleteAny,
            (Self::DeleteUser(_), Err(V2AuthRejection::NoUserToDelete(_))) => RegisterOp::NotFound,
            (Self::Grant | Self::CreateRole | Self::Enable, Ok(_)) => RegisterOp::Create(YES),
            (Self::Revoke | Self::DeleteRole | Self::Disable, Ok(_)) => RegisterOp::Delete(YES),
            (Self::AddPermission, Ok(_)) => yes,
            (Self::Grant, Err(V2AuthRejection::DuplicateRole { .. })) => yes,
            (Self::Grant | Self::Revoke, Err(V2AuthRejection::NoUser(_))) => no,
            (Self::Revoke, Err(V2AuthRejection::UngrantedRole { .. })) => no,
            (Self::CreateRole, Err(V2AuthRejection::RoleExists(_))) => yes,
            (Self::AddPermission, Err(V2AuthRejection::NoRole(_))) => no,
            (Self::DeleteRole, Err(V2AuthRejection::NoRoleToDelete(_))) => no,
            (Self::Enable, Err(V2AuthRejection::AlreadyEnabled)) => yes,
            (Self::Enable, Err(V2AuthRejection::NoRootUser)) => no,
            (Self::Disable, Err(V2AuthRejection::AlreadyDisabled)) => no,
            (Self::PutRoleHolder, Ok(_)) => return None,
            (_, Err(rejection)) => unreachable!("{self:?} is never refused with {rejection}"),
        })
    }

    /// The operation on the register that may have taken place if the request was not answered.
    pub const fn op_if_unanswered(self, number: u64) -> Option<RegisterOp> {
        Some(match self {
            Self::PutUser(_) => RegisterOp::MaybeSet(number),
            Self::Grant | Self::CreateRole | Self::Enable => RegisterOp::MaybeCreate(YES),
            Self::DeleteUser(_) | Self::Revoke | Self::DeleteRole | Self::Disable => RegisterOp::MaybeDelete(None),
            Self::PutRoleHolder | Self::AddPermission => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::linear::{RegisterCall, check};

    /// Applies the changes one after the other. Returns the operations on the register that the responses imply, and a read
    /// after each change.
    fn history(changes: &[AuthRequest], register: AuthRegister) -> (Vec<RegisterCall>, V2Auth) {
        let (mut auth, mut calls) = (V2Auth::default(), Vec::new());
        for (at, change) in changes.iter().enumerate() {
            let number = at as u64 + 10;
            let response = auth.apply(&change.write(&format!("{number}-x"))).outcome;
            if change.register() == Some(register)
                && let Some(op) = change.op(number, &response)
            {
                calls.push(RegisterCall { begun: number * 10, ended: number * 10 + 5, op });
            }
            let read = RegisterOp::Read(register.value_in(&auth));
            calls.push(RegisterCall { begun: number * 10 + 6, ended: number * 10 + 7, op: read });
        }
        (calls, auth)
    }

    #[test]
    fn answers_of_the_core_are_linearizable_unless_a_change_is_missing() {
        let root = USERS.len() as u16 - 1;
        let cases: [(AuthRegister, &[AuthRequest]); 4] = [
            (
                AuthRegister::Password(0),
                &[
                    AuthRequest::DeleteUser(0),
                    AuthRequest::PutUser(0),
                    AuthRequest::PutUser(0),
                    AuthRequest::DeleteUser(0),
                ],
            ),
            (
                AuthRegister::Granted,
                &[
                    AuthRequest::Grant,
                    AuthRequest::PutRoleHolder,
                    AuthRequest::Revoke,
                    AuthRequest::Grant,
                    AuthRequest::Grant,
                    AuthRequest::Revoke,
                    AuthRequest::PutRoleHolder,
                ],
            ),
            (
                AuthRegister::Role,
                &[
                    AuthRequest::AddPermission,
                    AuthRequest::CreateRole,
                    AuthRequest::CreateRole,
                    AuthRequest::AddPermission,
                    AuthRequest::DeleteRole,
                ],
            ),
            (
                AuthRegister::Enabled,
                &[
                    AuthRequest::Enable,
                    AuthRequest::Disable,
                    AuthRequest::PutUser(root),
                    AuthRequest::Enable,
                    AuthRequest::Enable,
                    AuthRequest::Disable,
                ],
            ),
        ];
        for (register, changes) in cases {
            let (calls, _) = history(changes, register);
            check(&calls).unwrap();
            let writes = |op: RegisterOp| {
                matches!(
                    op,
                    RegisterOp::Create(_) | RegisterOp::Replace(_) | RegisterOp::Delete(_) | RegisterOp::DeleteAny
                )
            };
            for at in (0..calls.len()).filter(|at| writes(calls[*at].op)) {
                let mut without = calls.clone();
                without.remove(at);
                assert!(check(&without).is_err(), "{register:?} without {:?}", calls[at].op);
            }
        }
    }

    #[test]
    fn unanswered_change_may_have_had_an_effect_or_not() {
        for register in [AuthRegister::Password(0), AuthRegister::Granted, AuthRegister::Enabled] {
            let change = match register {
                AuthRegister::Granted => AuthRequest::Grant,
                AuthRegister::Enabled => AuthRequest::Enable,
                _ => AuthRequest::PutUser(0),
            };
            let open = RegisterCall { begun: 1, ended: u64::MAX, op: change.op_if_unanswered(YES).unwrap() };
            for found in [None, Some(YES)] {
                check(&[open, RegisterCall { begun: 5, ended: 6, op: RegisterOp::Read(found) }]).unwrap();
            }
            let later = |begun, found| RegisterCall { begun, ended: begun + 1, op: RegisterOp::Read(found) };
            assert!(check(&[open, later(5, Some(YES)), later(8, None)]).is_err(), "the change was undone");
        }
    }
}
