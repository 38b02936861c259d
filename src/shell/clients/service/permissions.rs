//! Enforces the requirements of `api/access.rs`, and starts the password tasks of both APIs.
//!
//! 1. If authentication is enabled, nothing is read or proposed for a call before its permission was checked.
//! 2. A member that may lack the latest permissions waits for ReadIndex before it rejects a call (`session.rs`).

use std::rc::Rc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use ringd_storage::payload::v3::KeyRange;

use crate::api::access::{self, Requirement};
use crate::api::v3::rpc::Method;
use crate::api::v3::status::{self, Status};
use crate::core::v3::WatcherId;
use crate::core::v3::auth::{AccessRequest, Login};
use crate::shell::auth::access::PermissionCheck;
use crate::shell::auth::credentials::{Api, HashPlan, Sender, VerifyPlan};
use crate::shell::auth::identity::Proofs;
use crate::shell::auth::passwords::PasswordTask;
use crate::shell::auth::tokens::{ShownToken, Tokens};
use crate::shell::auth::waiter::Waiter;
use crate::shell::clients::CallId;
use crate::shell::clients::call::calls::{Calls, Next};
use crate::shell::clients::call::results::WorkResult;
use crate::shell::clients::connection::table::ConnectionHandle;
use crate::shell::clients::frontend::Frontend;
use crate::wire::http_request::RequestHead;

/// Checks an HTTP request, as far as its permissions depend only on the route.
pub fn check_route(
    front: &Frontend,
    conn: &ConnectionHandle,
    head: &RequestHead<'_>,
    requires: Requirement<'_>,
) -> PermissionCheck {
    let (access, node) = (&front.access, front.member.node.borrow());
    match requires {
        Requirement::Nothing | Requirement::Keys | Requirement::Call => PermissionCheck::Granted(Sender::Guest),
        Requirement::V2Root => access.to_root(&node, &[Api::V2], &Proofs::of_v2_request(&conn.caller, head)),
        Requirement::Root => {
            let proofs = Proofs::of_request(&conn.caller, head, &mut None, front.member.clock.wall(front.now.get()));
            access.to_root(&node, access.root_apis(&node), &proofs)
        }
        Requirement::V3(_) => unreachable!("only calls need permissions of the v3 API"),
    }
}

/// Checks a call, as far as its permissions depend only on the method and the message. Also determines the user. Returns what
/// the call has to wait for, if the result isn't known yet.
pub fn check_call(calls: &mut Calls, id: CallId, method: Method, message: &[u8]) -> Result<Option<Next>, Status> {
    let front = calls.front;
    if front.access.root_apis(&front.member.node.borrow()).is_empty() {
        return Ok(None);
    }

    match access::for_call(method, message)? {
        Requirement::Nothing => {}
        Requirement::Keys => identify(calls, id)?,
        Requirement::V3(request) => {
            identify(calls, id)?;
            check(calls, id, request)?;
        }
        Requirement::Root => return check_root(calls, id),
        Requirement::V2Root | Requirement::Call => unreachable!("only routes have this requirement"),
    }
    Ok(None)
}

/// Checks a call that affects both APIs.
fn check_root(calls: &mut Calls, id: CallId) -> Result<Option<Next>, Status> {
    let (front, conn, now) = (calls.front, Rc::clone(&calls.conn), calls.now());
    let identified = identify(calls, id);
    let Some(call) = calls.get(id) else { return Ok(None) };
    let is_verification = |work: &mut Box<_>| matches!(**work, WorkResult::Prepared | WorkResult::TooManyWaiting);
    if let Some(WorkResult::TooManyWaiting) = call.work.take_if(is_verification).as_deref() {
        return Err(status::TOO_MANY_REQUESTS);
    }

    let node = front.member.node.borrow();
    let has_token = call.token.is_some();
    let proofs = Proofs::of_call(&conn.caller, call.token.clone(), call.is_json(), now);
    match front.access.to_root(&node, front.access.root_apis(&node), &proofs) {
        PermissionCheck::Granted(_) => Ok(None),
        PermissionCheck::Ask(plan) => Ok(Some(verify_password(calls, id, plan))),
        PermissionCheck::Denied => {
            // If the v3 API has auth, the error is that of etcd.
            identified?;
            check(calls, id, AccessRequest::Root)?;
            Err(if has_token { status::PERMISSION_DENIED } else { status::USER_NAME_EMPTY })
        }
    }
}

/// Describes the client of a call that needs root of either API. Its command doesn't name the user.
pub fn sign_root_call(calls: &mut Calls, id: CallId) -> Bytes {
    let call = calls.get(id);
    let is_json = call.as_ref().is_some_and(|call| call.is_json());
    let trace = call.as_ref().and_then(|call| call.trace());
    let token = call.and_then(|call| call.token.clone());

    let front = calls.front;
    let node = front.member.node.borrow();
    let proofs = Proofs::of_call(&calls.conn.caller, token, is_json, calls.now());
    let check = front.access.to_root(&node, front.access.root_apis(&node), &proofs);
    calls.conn.sign(check.user(), Some(&calls.agent), trace, front.log_clients)
}

/// The same for an HTTP request.
pub fn sign_root_request(calls: &Calls, head: &RequestHead<'_>) -> Bytes {
    let check = check_route(calls.front, &calls.conn, head, Requirement::Root);
    calls.conn.sign(check.user(), head.user_agent, head.trace(), calls.front.log_clients)
}

/// Serves `Authenticate` while the v3 API has no auth. Root of the v2 API gets a token for the calls that affect both APIs, because
/// clients of the v3 API have no other way to send a password. The token contains the password, so every member can verify it.
/// Returns the token, or what the call has to wait for.
pub fn log_in_as_v2_root(
    calls: &mut Calls,
    id: CallId,
    user: &str,
    password: &str,
    work: Option<&WorkResult>,
) -> Result<Result<String, Next>, Status> {
    if let Some(WorkResult::TooManyWaiting) = work {
        return Err(status::TOO_MANY_REQUESTS);
    }

    let (front, token) = (calls.front, format!("Basic {}", STANDARD.encode(format!("{user}:{password}"))));
    let shown = ShownToken::again(&mut None, token.as_bytes());
    let proofs = Proofs::of_call(&calls.conn.caller, Some(shown), false, calls.now());
    match front.access.to_root(&front.member.node.borrow(), &[Api::V2], &proofs) {
        PermissionCheck::Granted(Sender::User(_)) => Ok(Ok(token)),
        PermissionCheck::Ask(plan) => Ok(Err(verify_password(calls, id, plan))),
        PermissionCheck::Granted(_) | PermissionCheck::Denied => Err(status::AUTH_NOT_ENABLED),
    }
}

/// Determines the user of a call in the v3 API, if that has auth.
fn identify(calls: &mut Calls, id: CallId) -> Result<(), Status> {
    let (front, conn, now) = (calls.front, Rc::clone(&calls.conn), calls.now());
    let node = front.member.node.borrow();
    let Some(call) = calls.get(id).filter(|_| Api::V3.has_auth(&node)) else { return Ok(()) };
    // A long-lived stream keeps its login when the TTL of the token ends.
    if call.state.is_long_lived() && call.login.as_ref().is_some_and(|login| node.mvcc().auth().knows(login.by())) {
        return Ok(());
    }

    let proofs = Proofs::of_call(&conn.caller, call.token.clone(), call.is_json(), now);
    call.login = match front.access.identify(&node, Api::V3, &proofs) {
        Sender::Rejected => return Err(status::INVALID_TOKEN),
        sender => sender.into_login(&node),
    };
    Ok(())
}

/// Checks whether the user of a call has a permission.
pub fn check(calls: &mut Calls, id: CallId, request: AccessRequest<'_>) -> Result<(), Status> {
    let node = calls.front.member.node.borrow();
    if !node.mvcc().auth().is_enabled() {
        return Ok(());
    }
    let by = calls.get(id).and_then(|call| call.login.as_deref()).map(Login::by);
    node.mvcc().authorize(by, request).map_err(Status::from)
}

/// Checks whether a stream may start a watch. As in etcd, a signed token allows none after its `exp`.
pub fn check_new_watch(calls: &mut Calls, id: CallId, range: KeyRange<'_>) -> Result<(), Status> {
    identify(calls, id)?;

    let (front, now) = (calls.front, calls.now());
    let is_checked = matches!(front.access.tokens, Tokens::Signed(_)) && Api::V3.has_auth(&front.member.node.borrow());
    if is_checked && calls.get(id).and_then(|call| call.login.as_ref()).is_some_and(|login| !login.use_at(now)) {
        return Err(status::INVALID_TOKEN);
    }
    check(calls, id, AccessRequest::Read(range))
}

/// Checks whether the user of a call may still see the keys of a watcher.
pub fn check_watcher(calls: &mut Calls, id: CallId, watcher: WatcherId) -> Result<(), Status> {
    let node = calls.front.member.node.borrow();
    if !node.mvcc().auth().is_enabled() {
        return Ok(());
    }
    identify(calls, id)?;
    node.mvcc().watched(watcher).map_or(Ok(()), |range| check(calls, id, AccessRequest::Read(range)))
}

/// The client of a call, which waits for a password task until the call ends.
fn waiter(calls: &mut Calls, id: CallId) -> Waiter {
    let conn = Rc::downgrade(&calls.conn);
    let is_half_closed = move || conn.upgrade().is_none_or(|conn| conn.has_sent_all.get());
    let (waiter, presence) = Waiter::client(calls.conn.address.get(), is_half_closed);
    if let Some(call) = calls.get(id) {
        call.presence = Some(presence);
    } else if let Some(http) = calls.transport.as_http1() {
        http.presence = Some(presence);
    }
    waiter
}

/// Starts a task for a password of the v3 API. The request is then served again.
pub fn start_password_task(calls: &mut Calls, id: CallId, task: PasswordTask) -> Next {
    let (passwords, waiter) = (Rc::clone(&calls.front.passwords), waiter(calls, id));
    calls.start_work(id, async move {
        let result = passwords.run(task, waiter).await;
        result.map_or(WorkResult::TooManyWaiting, WorkResult::Password)
    });
    Next::AfterWork
}

/// Starts to verify the password that comes with a request, which is then served again.
pub fn verify_password(calls: &mut Calls, id: CallId, plan: VerifyPlan) -> Next {
    let (front, from, waiter) = (calls.front, calls.conn.address.get(), waiter(calls, id));
    let conn = Rc::downgrade(&calls.conn);
    calls.start_work(id, async move {
        let user = plan.user_at_stake().map(str::to_owned);
        let verified = front.access.credentials.verify(&front.member.node, waiter, plan).await;
        if let (Ok(Some(_)), Some(user)) = (&verified, user) {
            front.failed_logins.log(&front.member.node.borrow(), &user, from);
        }

        match (verified, conn.upgrade()) {
            (Err(_), _) => return WorkResult::TooManyWaiting,
            (Ok(Some(rejection)), Some(conn)) => conn.caller.reject(rejection),
            _ => {}
        }
        WorkResult::Prepared
    });
    Next::AfterWork
}

/// Starts to hash a password for a user of the v2 API. The request is then served again.
pub fn hash_password(calls: &mut Calls, id: CallId, plan: HashPlan) -> Next {
    let (front, waiter) = (calls.front, waiter(calls, id));
    let conn = Rc::downgrade(&calls.conn);
    calls.start_work(id, async move {
        let Ok(hash) = front.access.credentials.hash_for(waiter, plan).await else { return WorkResult::TooManyWaiting };
        if let Some(conn) = conn.upgrade() {
            conn.caller.keep_hash(hash);
        }
        WorkResult::Prepared
    });
    Next::AfterWork
}
