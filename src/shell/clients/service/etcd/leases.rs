//! Asks the leader about leases in a trial. etcd's log has no renewals, so only the leader knows when a lease ends.

use std::cell::RefCell;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures_lite::future::or;
use glommio::sync::Semaphore;
use glommio::timer::Timer;
use ringd_storage::ids::{LeaseId, MemberId};
use ringd_storage::payload::v3::Write;

use crate::core::event::ClientToken;
use crate::core::input::Input;
use crate::core::outcome::{ProposalFailure, ProposalOutcome};
use crate::core::v3::{Body, Rejection, Response};
use crate::shell::clients::CallId;
use crate::shell::clients::call::calls::{Calls, in_name_of};
use crate::shell::clients::call::writers::WritePurpose;
use crate::shell::clients::frontend::Frontend;
use crate::shell::host::clock;
use crate::shell::net::stream::Stream;
use crate::shell::net::{http_client, transfer};
use crate::wire::etcd::lease::{LeaseAnswer, LeaseQuery};

/// Maximum number of connections to the leader. Each has one request at a time.
const CONNECTIONS_MAX: u64 = 16;
/// Maximum number of requests in progress. Further ones fail.
const REQUESTS_MAX: usize = 20_000;
/// Pause between attempts, as in etcd.
pub const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// Time limit for all attempts, in addition to two election timeouts. Writes have the same limit.
pub(super) const REQUEST_LIMIT: Duration = Duration::from_secs(5);

/// The connections for requests about leases.
pub struct LeaderConnections {
    permits: Semaphore,
    idle: RefCell<Vec<(MemberId, Stream)>>,
    /// Each request in progress has a weak reference.
    requests: Rc<()>,
}

impl Default for LeaderConnections {
    fn default() -> Self {
        Self { permits: Semaphore::new(CONNECTIONS_MAX), idle: RefCell::default(), requests: Rc::default() }
    }
}

/// Whether this member must ask the leader about leases and learners.
pub fn must_ask(front: &Frontend) -> bool {
    let node = front.member.node.borrow();
    node.is_in_trial() && !node.is_leader()
}

/// Renews a lease at the leader after `pause`. The call gets the result like that of a write.
pub fn renew(calls: &mut Calls, id: CallId, lease: LeaseId, pause: Duration) {
    let login = calls.get(id).and_then(|call| call.login.clone());
    let (token, front) = (calls.expect_result(id, WritePurpose::Renewal(lease)), calls.front);
    spawn_query(calls, token, (LeaseQuery::Renew, lease), pause, move || {
        let command = in_name_of(login.as_deref(), Write::LeaseRenew { id: lease });
        front.member.propose(token, command, Bytes::new(), clock::now());
    });
}

/// Asks the leader for the remaining time of a lease. A long call gets the result like that of [`Input::TimeToLive`].
pub fn time_to_live(calls: &mut Calls, id: CallId, lease: LeaseId) {
    let (token, front) = (calls.expect_result(id, WritePurpose::Long), calls.front);
    spawn_query(calls, token, (LeaseQuery::TimeToLive, lease), Duration::ZERO, move || {
        front.member.input(Input::TimeToLive { token, id: lease });
    });
}

/// Calls `ask_node` instead of the leader if this member has become the leader, or if the trial has ended.
fn spawn_query(
    calls: &Calls,
    token: ClientToken,
    (query, lease): (LeaseQuery, LeaseId),
    pause: Duration,
    ask_node: impl FnOnce() + 'static,
) {
    let (front, conn) = (calls.front, Rc::downgrade(&calls.conn));
    glommio::spawn_local(async move {
        Timer::new(pause).await;
        let outcome = match ask(front, query, lease).await {
            Ok(Some(LeaseAnswer::Remaining(ttl))) => {
                let revision = front.member.node.borrow().mvcc().revision();
                ProposalOutcome::V3(Ok(Response { revision, body: Body::LeaseRenew { ttl } }))
            }
            Ok(Some(LeaseAnswer::NotFound)) => ProposalOutcome::V3(Err(Rejection::LeaseNotFound)),
            Ok(None) => return ask_node(),
            Err(_) => ProposalOutcome::Failed(ProposalFailure::Timeout),
        };
        if let Some(conn) = conn.upgrade() {
            conn.results.add_outcome(token.seq, outcome);
        }
    })
    .detach();
}

/// Repeats a request until a leader answers it. Returns `None` as soon as [`must_ask`] is false.
///
/// # Errors
/// No leader has answered in time, or too many requests are in progress.
async fn ask(front: &Frontend, query: LeaseQuery, lease: LeaseId) -> io::Result<Option<LeaseAnswer>> {
    let connections = &front.leader_connections;
    let counted = Rc::downgrade(&connections.requests);
    if counted.weak_count() > REQUESTS_MAX {
        return Err(io::ErrorKind::ResourceBusy.into());
    }

    let attempts = async {
        let _permit = connections.permits.acquire_permit(1).await?;
        while must_ask(front) {
            let leader = front.member.node.borrow().leader();
            // A leader that hangs must not use up the time.
            let replaced = async {
                while front.member.node.borrow().leader() == leader {
                    Timer::new(RETRY_PAUSE).await;
                }
                None
            };
            // The box keeps the requests small that wait for a permit.
            if let Some(answer) = Box::pin(or(attempt(front, leader, query, lease), replaced)).await {
                return Ok(Some(answer));
            }
            Timer::new(RETRY_PAUSE).await;
        }
        Ok(None)
    };
    transfer::limited(REQUEST_LIMIT + 2 * front.member.leadership.election_timeout, attempts).await
}

async fn attempt(front: &Frontend, leader: MemberId, query: LeaseQuery, lease: LeaseId) -> Option<LeaseAnswer> {
    let ([_, tls], idle) = (&front.tls, &front.leader_connections.idle);
    let (urls, cluster) = (front.member.peers.get(leader)?.urls(), front.member.node.borrow().config().cluster);
    idle.borrow_mut().retain(|(member, _)| *member == leader);
    let mut kept = idle.borrow_mut().pop().map(|(_, stream)| stream);

    // The leader may have closed an idle connection, so its failure doesn't count.
    let extra = urls.first().filter(|_| kept.is_some());
    for url in extra.into_iter().chain(&urls) {
        let request = http_client::render_request(url, "POST", query.path(), cluster, &query.request(lease));
        if let Ok(response) = http_client::exchange_keeping(tls, url, &mut kept, &request).await {
            idle.borrow_mut().extend(kept.map(|stream| (leader, stream)));
            return query.answer(lease, response.head.status, &response.body);
        }
    }
    None
}
