//! The Auth service: users, roles and tokens. Passwords are hashed and verified by tasks (`passwords.rs`), after which
//! the request is served again.

use std::time::Instant;

use ringd_storage::ids::Revision;
use ringd_storage::payload::v3::Write;
use ringd_storage::payload::v3_auth::{Access, By, Change, PermissionRecord};

use super::kv;
use crate::api::v3::auth::{self, AuthCall};
use crate::api::v3::rpc::Method;
use crate::api::v3::status::{self, Code, Status};
use crate::core::outcome::ProposalOutcome;
use crate::core::v3::auth::{Permission, ROOT, StoredUser};
use crate::core::v3::{Body, Response};
use crate::shell::auth::passwords::{PasswordResult, PasswordTask, TokenRequest};
use crate::shell::auth::tokens::{self, Tokens};
use crate::shell::clients::CallId;
use crate::shell::clients::call::calls::{CallResult, Calls, Next, in_name_of};
use crate::shell::clients::call::failure::failure;
use crate::shell::clients::call::results::WorkResult;
use crate::shell::clients::call::writers::WritePurpose;
use crate::shell::clients::service::permissions;

/// Maximum length of a password.
const BCRYPT_BYTES_MAX: usize = 72;
const HASH_BESIDE_OLD_ETCD: Status =
    Status::fixed(Code::InvalidArgument, "etcdserver: etcd 3.4 accepts no hash; send the password until the takeover");

/// Serves all calls of the service.
pub fn serve(
    calls: &mut Calls,
    id: CallId,
    method: Method,
    message: &[u8],
    is_current: bool,
    out: &mut Vec<u8>,
) -> CallResult {
    let work = calls.get(id).and_then(|call| call.work.take());
    let given_hash;
    let change = match auth::parse_call(method, message)? {
        AuthCall::Change(Change::Enable) => return enable(calls, id, message.len()),
        AuthCall::Change(change) => change,
        AuthCall::SetPassword { user, password, is_new } => {
            given_hash = auth::parse_hash(method, message)?;
            let logs_passwords = calls.front.member.node.borrow().logs_passwords();
            let hash = match (&given_hash, work.as_deref()) {
                (Some(hash), _) if logs_passwords && !hash.is_empty() => return Err(HASH_BESIDE_OLD_ETCD),
                _ if logs_passwords && password.len() <= BCRYPT_BYTES_MAX => password,
                (Some(hash), _) | (None, Some(WorkResult::Password(PasswordResult::Hashed(hash)))) => hash,
                // bcrypt would ignore the rest, so that other passwords with the same beginning would be accepted.
                (None, None) if password.len() > BCRYPT_BYTES_MAX => {
                    return Err(Status::fixed(Code::Unknown, "bcrypt: password length exceeds 72 bytes"));
                }
                (None, None) => {
                    let task = PasswordTask::Hash(password.to_owned());
                    return Ok(permissions::start_password_task(calls, id, task));
                }
                (None, Some(_)) => return Err(status::TOO_MANY_REQUESTS),
            };
            if is_new {
                Change::AddUser { name: user, password_hash: Some(hash) }
            } else {
                Change::ChangePassword { name: user, password_hash: hash }
            }
        }
        AuthCall::Authenticate { user, password } => {
            return authenticate(calls, id, user, password, work.as_deref(), is_current, out);
        }
        call @ (AuthCall::User(_) | AuthCall::Users | AuthCall::Role(_) | AuthCall::Roles | AuthCall::Status) => {
            return show(calls, id, call, is_current, out);
        }
    };
    kv::propose(calls, id, WritePurpose::Auth, Write::Auth(change), message.len())
}

/// Unlike the other changes, this one may come from root of the v2 API.
fn enable(calls: &mut Calls, id: CallId, bytes: usize) -> CallResult {
    let write = Write::Auth(Change::Enable);
    if !kv::admit(calls, id, &write, bytes, bytes)? {
        return Ok(Next::AfterRoom);
    }

    let login = calls.get(id).and_then(|call| call.login.clone());
    calls.propose_as_root(id, WritePurpose::Auth, in_name_of(login.as_deref(), write));
    Ok(Next::Served)
}

fn authenticate(
    calls: &mut Calls,
    id: CallId,
    user: &str,
    password: &str,
    work: Option<&WorkResult>,
    is_current: bool,
    out: &mut Vec<u8>,
) -> CallResult {
    let (front, now) = (calls.front, calls.now());
    let node = front.member.node.borrow();
    if !(is_current || work.is_some() || node.is_current_alone()) {
        return Ok(Next::AfterRound(None));
    }

    let auth = node.mvcc().auth();
    if !auth.is_enabled() {
        let (origin, revision) = (kv::origin(front), node.mvcc().revision());
        drop(node);
        match permissions::log_in_as_v2_root(calls, id, user, password, work)? {
            Ok(token) => calls.respond(id, out, |out| auth::push_token(out, origin, revision, &token)),
            Err(next) => return Ok(next),
        }
        return Ok(Next::Served);
    }

    let address = calls.conn.address.get();
    let fail = |status| {
        front.failed_logins.log(&node, user, address);
        Err(status)
    };

    let found = auth.user(user);
    let hash = found.and_then(StoredUser::password_hash);
    if found.is_some() && hash.is_none() {
        return fail(status::NO_PASSWORD_USER);
    }

    let by = By { user, revision: auth.revision() };
    let token = match work {
        Some(WorkResult::Password(PasswordResult::Correct { hash: verified, token })) if hash == Some(verified) => {
            token
        }
        Some(WorkResult::Password(PasswordResult::Wrong)) => return fail(status::AUTH_FAILED),
        Some(WorkResult::TooManyWaiting) => return Err(status::TOO_MANY_REQUESTS),
        Some(WorkResult::Password(PasswordResult::NotSigned(error))) => {
            return Err(Status::new(Code::Unknown, format!("auth: {error}")));
        }
        // The first attempt, or the password was changed during the verification.
        _ => {
            let token = match &front.access.tokens {
                Tokens::Simple { .. } => None,
                Tokens::Signed(keys) => {
                    Some(TokenRequest { keys: keys.clone(), user: user.to_owned(), revision: by.revision, now })
                }
            };
            let (password, hash) = (password.to_owned(), hash.map(str::to_owned));
            let task = PasswordTask::Verify { password, hash, token };
            return Ok(permissions::start_password_task(calls, id, task));
        }
    };

    let (origin, revision, applied) = (kv::origin(front), node.mvcc().revision(), node.applied());
    drop(node);
    match (token, &front.access.tokens) {
        (Some(token), _) => calls.respond(id, out, |out| auth::push_token(out, origin, revision, token)),
        (None, Tokens::Simple { ttl }) => {
            let token =
                tokens::random(applied.get()).map_err(|error| Status::new(Code::Internal, error.to_string()))?;
            let login = Change::Login { by, token: tokens::digest(token.as_bytes()), ttl: *ttl };
            let next = kv::propose(calls, id, WritePurpose::Auth, Write::Auth(login), user.len())?;
            if let (Next::Served, Some(call)) = (&next, calls.get(id)) {
                call.work = Some(Box::new(WorkResult::Token(token)));
            }
            return Ok(next);
        }
        (None, Tokens::Signed(_)) => unreachable!("the password task has signed a token"),
    }
    Ok(Next::Served)
}

fn show(calls: &mut Calls, id: CallId, call: AuthCall<'_>, is_current: bool, out: &mut Vec<u8>) -> CallResult {
    let front = calls.front;
    let node = front.member.node.borrow();
    if !(is_current || node.is_current_alone()) {
        return Ok(Next::AfterRound(None));
    }

    let (origin, revision, auth) = (kv::origin(front), node.mvcc().revision(), node.mvcc().auth());
    match call {
        AuthCall::User(name) => {
            let user = auth.user(name).ok_or(status::USER_NOT_FOUND)?;
            calls.respond(id, out, |out| auth::push_names(out, origin, revision, user.roles()));
        }
        AuthCall::Role(name) => {
            let granted = auth.role(name).ok_or(status::ROLE_NOT_FOUND)?;
            // The role root may access all keys, independently of its permissions.
            let all = [Permission::from(&PermissionRecord { access: Access::ReadWrite, key: b"", end: b"\0" })];
            let role = if name == ROOT { &all[..] } else { granted };
            calls.respond(id, out, |out| auth::push_role(out, origin, revision, role));
        }
        AuthCall::Status => calls.respond(id, out, |out| {
            auth::push_auth_status(out, origin, revision, auth.is_enabled(), auth.revision());
        }),
        AuthCall::Roles => calls.respond(id, out, |out| auth::push_names(out, origin, revision, auth.roles())),
        _ => calls.respond(id, out, |out| auth::push_names(out, origin, revision, auth.users())),
    }
    Ok(Next::Served)
}

/// Answers a change when it is applied. The response to a login contains the token.
pub fn write_ended(calls: &mut Calls, id: CallId, begun: Instant, outcome: ProposalOutcome, out: &mut Vec<u8>) {
    match outcome {
        ProposalOutcome::V3(Ok(Response { revision, body: Body::Token(token) })) => {
            respond_with_token(calls, id, revision, &token, out);
        }
        ProposalOutcome::V3(Ok(Response { revision, .. })) => {
            let work = calls.get(id).and_then(|call| call.work.take());
            let token = if let Some(WorkResult::Token(token)) = work.as_deref() { token } else { "" };
            respond_with_token(calls, id, revision, token, out);
        }
        ProposalOutcome::V3(Err(rejection)) => calls.reject(id, &rejection.into(), out),
        other => calls.reject(id, &failure(calls.front, &other, begun), out),
    }
}

fn respond_with_token(calls: &mut Calls, id: CallId, revision: Revision, token: &str, out: &mut Vec<u8>) {
    let origin = kv::origin(calls.front);
    calls.respond(id, out, |out| auth::push_token(out, origin, revision, token));
}
