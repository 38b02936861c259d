//! `DELETE /history`: erases the history before a moment on all members, and waits until the reachable ones have finished.
//!
//! The erasure continues if the client leaves. While it is incomplete, a request that erases nothing more only waits for it.

use std::time::Duration;

use bytes::Bytes;
use glommio::timer::Timer;
use ringd_storage::ids::{MemberId, RaftIndex};
use ringd_storage::payload::command::Command;
use ringd_storage::payload::erasure::{ErasedUntil, ErasureStep};

use crate::api::access::Requirement;
use crate::api::erasure::{ErasureRequest, parse_request, render, render_dry_run};
use crate::api::history::error_line;
use crate::core::disk::log_manager::{Admission, SizeChange};
use crate::core::history::replay::{HistoryStart, PointInTime};
use crate::core::node::Node;
use crate::shell::auth::access::PermissionCheck;
use crate::shell::clients::call::calls::{Calls, Next};
use crate::shell::clients::call::long::Lifetime;
use crate::shell::clients::call::state::HttpCall;
use crate::shell::clients::frontend::Frontend;
use crate::shell::clients::service::permissions;
use crate::shell::host::clock;
use crate::shell::member::driver::{LocalMember, NO_CLIENT};
use crate::wire::http_response::JSON;

/// Upper bound for the size of the entry in the log.
const WRITE_BYTES: usize = 128;
/// Interval between checks of the progress.
const POLL: Duration = Duration::from_millis(50);
/// The response reports the members that haven't finished after this time.
const WAIT_MAX: Duration = Duration::from_secs(300);
/// The name under which the search for the moment waits for its turn.
const SEARCHER: &str = "the erasure of the history";

/// An HTTP status and a message.
type Rejection = (u16, String);

/// Serves a request of root.
pub fn serve(calls: &mut Calls, call: &HttpCall<'_>, query: &[u8], out: &mut Vec<u8>) -> Next {
    let front = calls.front;
    let mut reject = |status, message: &str| {
        front.responder.page(out, status, JSON, &error_line(message), call.context);
        Next::Served
    };
    let request = match parse_request(query, calls.now()) {
        Ok(request) => request,
        Err(message) => return reject(400, &message),
    };

    // The moment has to include all acknowledged writes.
    match call.attempt.is_confirmed {
        None if !calls.is_current_alone() => return Next::AfterRound(None),
        Some(false) => return reject(503, "nothing was erased, because this member can't reach a quorum"),
        None | Some(true) => {}
    }
    if let Some(why) = front.member.node.borrow().erasure_rejection() {
        return reject(409, &format!("nothing was erased: {why}"));
    }

    let head = &call.request.head;
    let check = permissions::check_route(front, &calls.conn, head, Requirement::Root);
    let root = if let PermissionCheck::Granted(root) = &check { root.user() } else { None };
    let client = calls.conn.sign(root, head.user_agent, head.trace(), front.log_clients);

    // The entry that names the client is erased with the log, so the line in the member's log has to do that.
    let user = root.map_or_else(|| "a client".to_owned(), |user| format!("the user {user:?}"));
    let author = calls.conn.address.get().map_or_else(|| user.clone(), |address| format!("{user} at {address}"));

    let context = call.context;
    calls.respond_after(call, Lifetime::Bounded, erase(front, request, author, client), move |result, out| {
        let (status, body) = result.map_or_else(|(status, message)| (status, error_line(&message)), |body| (200, body));
        front.responder.page(out, status, JSON, &body, context);
    });
    Next::Served
}

/// Returns the body of the response.
async fn erase(front: &Frontend, request: ErasureRequest, author: String, client: Bytes) -> Result<Vec<u8>, Rejection> {
    let member = &*front.member;
    let until = locate(front, request.before).await?;
    if request.is_dry_run {
        return Ok(render_dry_run(until));
    }

    let is_under_way = {
        let node = member.node.borrow();
        let erasure = node.erasure();
        erasure.until().raft >= until.raft && node.members().iter().any(|other| erasure.is_pending_on(other.id))
    };
    if !is_under_way {
        tracing::warn!("{author} erases the history up to raft index {}", until.raft);
        begin(member, until, client).await?;
    }

    let own = member.node.borrow().config().id;
    let is_reachable = |id: MemberId| id == own || member.peers.get(id).is_some_and(|peer| peer.is_connected());
    let is_awaited = |node: &Node, id| node.erasure().is_pending_on(id) && is_reachable(id);
    wait_until(member, WAIT_MAX, |node| !node.members().iter().any(|other| is_awaited(node, other.id))).await;

    let node = member.node.borrow();
    Ok(render(node.erasure(), node.members(), is_reachable))
}

/// Finds a moment in all notations. `None` is the present.
async fn locate(front: &Frontend, before: Option<PointInTime>) -> Result<ErasedUntil, Rejection> {
    let (present, erased, state_bytes) = {
        let node = front.member.node.borrow();
        let (index, revision) = (node.store().index(), node.mvcc().revision());
        let present = ErasedUntil { raft: node.applied(), index, revision, at: clock::now() };
        (present, node.erasure().until(), node.memory())
    };
    let Some(before) = before else { return Ok(present) };

    // The log no longer has this moment, but the operator may want to repeat an erasure.
    let is_erased = before == PointInTime::Raft(erased.raft) || !HistoryStart::from(erased).knows(before);
    if is_erased && erased.raft > RaftIndex::ZERO {
        return Ok(erased);
    }

    match front.searches.locate(before, SEARCHER, state_bytes).await {
        Ok(HistoryStart { after, .. }) if after == RaftIndex::ZERO => {
            Err((400, "nothing was erased, because the cluster has no history before this moment".to_owned()))
        }
        Ok(HistoryStart { after: raft, index, revision, at }) => Ok(ErasedUntil { raft, index, revision, at }),
        Err((status, why)) => Err((status, format!("nothing was erased: {why}; give another moment, or now"))),
    }
}

/// Proposes the erasure, and waits until it is applied.
async fn begin(member: &LocalMember, until: ErasedUntil, client: Bytes) -> Result<(), Rejection> {
    let (applied, timeout) = (member.node.borrow().applied(), member.request_timeout());

    let has_room = |_: &Node| member.disk.admit(WRITE_BYTES, SizeChange::Shrinks) == Admission::Yes;
    if !wait_until(member, timeout, has_room).await {
        return Err((503, "nothing was erased, because the log has no space; enlarge the disk".to_owned()));
    }
    member.propose(NO_CLIENT, Command::Erasure(ErasureStep::Begin(until)), client, clock::now());

    let is_applied = |node: &Node| node.erasure().entry() > applied && node.erasure().until().raft >= until.raft;
    if wait_until(member, timeout, is_applied).await {
        return Ok(());
    }
    Err((503, "no quorum has confirmed the erasure in time, but it may still happen; repeat the request".to_owned()))
}

/// Returns false if the condition isn't met in time.
async fn wait_until(member: &LocalMember, timeout: Duration, condition: impl Fn(&Node) -> bool) -> bool {
    let begun = clock::monotonic();
    while !condition(&member.node.borrow()) {
        if begun.elapsed() > timeout {
            return false;
        }
        Timer::new(POLL).await;
    }
    true
}
