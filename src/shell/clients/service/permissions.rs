//! Permissions in the v3 API, and password tasks of both APIs.
//!
//! 1. If authentication is enabled, nothing is read or proposed for a call before its permission was checked.
//! 2. A member that may lack the latest permissions confirms its state before it rejects a call (`session.rs`).

use std::rc::Rc;

use ringd_storage::ids::UnixNanos;
use ringd_storage::payload::v3_auth::By;

use crate::api::v3::auth;
use crate::api::v3::method::Method;
use crate::api::v3::status::{self, Status};
use crate::core::v3::WatcherId;
use crate::core::v3::auth::{AccessRequest, Login};
use crate::shell::auth::credentials::{HashPlan, VerifyPlan};
use crate::shell::auth::passwords::PasswordTask;
use crate::shell::clients::CallId;
use crate::shell::clients::calls::{Calls, Next};
use crate::shell::clients::connections::Conn;
use crate::shell::clients::results::WorkResult;

/// Checks a call, as far as its permissions depend only on the method and the message. Also determines the user.
pub fn check_call(calls: &mut Calls, id: CallId, method: Method, message: &[u8]) -> Result<(), Status> {
    if !calls.front.member.node.borrow().mvcc().auth().is_enabled() {
        return Ok(());
    }
    let request = auth::needs(method, message)?;
    if matches!(request, Some(AccessRequest::Public)) {
        return Ok(());
    }
    identify(calls, id)?;
    request.map_or(Ok(()), |request| check(calls, id, request))
}

/// Determines the user of a call: that of its token, or that of the client certificate.
fn identify(calls: &mut Calls, id: CallId) -> Result<(), Status> {
    let (front, conn, now) = (calls.front, Rc::clone(&calls.conn), calls.now());
    let node = front.member.node.borrow();
    let auth = node.mvcc().auth();
    let Some(call) = calls.get(id) else { return Ok(()) };
    // A long-lived stream keeps its login when the TTL of the token ends.
    if call.state.is_long_lived() && call.login.as_ref().is_some_and(|login| auth.knows(login.by())) {
        return Ok(());
    }
    call.login =
        match &call.token {
            Some(token) => Some(front.tokens.find(token, auth, now).ok_or(status::INVALID_TOKEN)?),
            // Calls in JSON can't use the user of a client certificate (`json.rs`).
            None if call.is_json() => None,
            None => conn.caller.certificate_user().map(|user| &**user).filter(|user| !user.is_empty()).map(|user| {
                Rc::new(Login::new(By { user, revision: auth.revision() }, UnixNanos::new(u64::MAX), None))
            }),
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
    node.mvcc().judge(by, request).map_err(Status::from)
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

/// Starts a task for a password of the v3 API. The request is then served again.
pub fn start_password_task(calls: &Calls, id: CallId, task: PasswordTask) -> Next {
    let (passwords, from) = (Rc::clone(&calls.front.passwords), calls.conn.address.get());
    let conn = Rc::downgrade(&calls.conn);
    calls.start_work(id, async move {
        let result = passwords.run(task, from, || Conn::presence(&conn)).await;
        result.map_or(WorkResult::TooManyWaiting, WorkResult::Password)
    });
    Next::AfterWork
}

/// Starts to verify the password of a request to the v2 API, which is then served again.
pub fn verify_password(calls: &Calls, id: CallId, plan: VerifyPlan) -> Next {
    let (front, from) = (calls.front, calls.conn.address.get());
    let conn = Rc::downgrade(&calls.conn);
    calls.start_work(id, async move {
        let presence = || Conn::presence(&conn);
        let verified = front.access.credentials.verify(&front.member.node, from, presence, plan).await;
        match (verified, conn.upgrade()) {
            (Err(_), _) => return WorkResult::TooManyWaiting,
            (Ok(Some(refusal)), Some(conn)) => conn.caller.refuse(refusal),
            _ => {}
        }
        WorkResult::Prepared
    });
    Next::AfterWork
}

/// Starts to hash a password for a user of the v2 API. The request is then served again.
pub fn hash_password(calls: &Calls, id: CallId, plan: HashPlan) -> Next {
    let (front, from) = (calls.front, calls.conn.address.get());
    let conn = Rc::downgrade(&calls.conn);
    calls.start_work(id, async move {
        let Ok(hash) = front.access.credentials.hash_for(from, plan).await else { return WorkResult::TooManyWaiting };
        conn.upgrade().into_iter().for_each(|conn| conn.caller.keep_hash(hash.clone()));
        WorkResult::Prepared
    });
    Next::AfterWork
}
