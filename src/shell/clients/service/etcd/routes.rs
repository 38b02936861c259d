//! The routes that etcd members expect at a peer URL. Only a cluster that comes from etcd has them.
//!
//! `/members/hashkv` is missing on purpose. etcd ignores the status 404, but a different hash would raise the alarm CORRUPT, so a
//! fault of ringd could stop the writes of the whole cluster.

use ringd_storage::payload::origin::EtcdVersion;
use serde_json::Value;

use super::promotion;
use crate::api::admin;
use crate::api::v3::lease;
use crate::core::v3::LeaseRenewal;
use crate::shell::clients::call::calls::{Calls, Next};
use crate::shell::clients::call::state::HttpCall;
use crate::shell::clients::connection::table::ConnectionHandle;
use crate::shell::clients::frontend::Frontend;
use crate::shell::clients::service::v3::kv::{KEYS_AT_ONCE, origin};
use crate::wire::etcd::http::{KNOWN_RELEASE, RaftRoute};
use crate::wire::etcd::lease::{LeaseQuery, NOT_FOUND};
use crate::wire::http_request::RequestHead;
use crate::wire::http_response::{JSON, TEXT};

/// A status, a content type and a body.
type Page = (u16, &'static str, Vec<u8>);

/// Whether `peers/etcd` serves a request, and reads its body.
pub fn is_for_raft(front: &Frontend, conn: &ConnectionHandle, head: &RequestHead<'_>) -> bool {
    conn.is_peer() && RaftRoute::of(head).is_some() && front.member.node.borrow().origin().is_some()
}

/// Serves a request at a peer URL. Returns `None` if it isn't one of etcd's.
#[cold]
pub fn serve(calls: &mut Calls, call: &HttpCall<'_>, out: &mut Vec<u8>) -> Option<Next> {
    let (front, head) = (calls.front, &call.request.head);
    if is_for_raft(front, &calls.conn, head) {
        return Some(Next::MemberStream);
    }
    let (version, is_in_trial, is_leader) = {
        let node = front.member.node.borrow();
        (node.origin()?.version, node.is_in_trial(), node.is_leader())
    };

    let (status, content_type, body) = match (head.method, head.path) {
        (b"GET", b"/version") if is_in_trial => report_version(front, version),
        (b"GET", b"/downgrade/enabled") if is_in_trial => (200, TEXT, b"false".to_vec()),
        (b"POST", path) if let Some(id) = path.strip_prefix(promotion::PATH.as_bytes()) => {
            if is_in_trial && is_leader && !front.access.has_peer_secret {
                return Some(promotion::serve(calls, call, id, out));
            }
            // With the status 404, etcd would report that the member doesn't exist.
            try_again()
        }
        (b"POST", path) => {
            let query = LeaseQuery::of(path)?;
            match call.attempt.is_confirmed {
                _ if !is_in_trial || !is_leader || front.access.has_peer_secret => try_again(),
                None => return Some(Next::AfterRound(None)),
                Some(false) => try_again(),
                Some(true) => answer_about_lease(front, query, call.request.body.ok()),
            }
        }
        _ => return None,
    };
    front.responder.page(out, status, content_type, &body, call.context);
    Some(Next::Served)
}

/// etcd repeats its request after this response, and sends it to the next leader if there is one.
fn try_again() -> Page {
    (503, TEXT, b"this member can't answer now\n".to_vec())
}

/// etcd's leader sets the version of the cluster to the lowest one of all members. This member reports the current version as
/// its own, so that the etcd which it has replaced can still start. Until there is one, it reports that of the etcd members.
fn report_version(front: &Frontend, version: EtcdVersion) -> Page {
    let cluster = if version == EtcdVersion::default() { String::new() } else { format!("{version}.0") };
    let release = front.member.node.borrow().etcd_release();

    // A member that replays old entries could lower the version. Without a version of each member, the leader changes nothing.
    let own = Some(version).filter(|version| *version >= EtcdVersion::V3_4).or(release.map(|release| release.version));
    let own = own.filter(|_| front.is_ready()).map_or_else(|| admin::NOT_DECIDED.to_owned(), |own| format!("{own}.0"));

    let mut body = Vec::new();
    admin::render_version(&mut body, &own, &cluster);
    // The last member to be replaced has no etcd to ask.
    if let (Some(release), Ok(mut json)) = (release, serde_json::from_slice::<Value>(&body)) {
        json[KNOWN_RELEASE] = release.to_string().into();
        body = json.to_string().into_bytes();
    }
    (200, JSON, body)
}

/// Answers as the leader, whom a quorum has confirmed since the request. The follower has checked the client's permissions.
fn answer_about_lease(front: &Frontend, query: LeaseQuery, body: Option<&[u8]>) -> Page {
    let Some(Ok((id, wants_keys))) = body.and_then(|body| query.message(body)).map(lease::time_to_live) else {
        return (400, TEXT, b"the request is malformed\n".to_vec());
    };
    let (origin, member) = (origin(front), &front.member);
    let revision = member.node.borrow().mvcc().revision();

    let body = match query {
        LeaseQuery::Renew => match member.poison.during(|| member.node.borrow_mut().renew_confirmed_lease(id)) {
            LeaseRenewal::Renewed { ttl } => {
                Some(query.body(|out| lease::push_keep_alive(out, origin, revision, id, ttl)))
            }
            LeaseRenewal::NotFound => None,
            LeaseRenewal::Propose => return try_again(),
        },
        LeaseQuery::TimeToLive => {
            let node = member.node.borrow();
            let keys = || node.mvcc().lease_keys(id, b"").take_while(|_| wants_keys);
            // Only etcd asks for keys. A long list would block the event loop, so it is left to etcd, which leads soon.
            if keys().nth(KEYS_AT_ONCE).is_some() {
                return try_again();
            }
            let found = node.mvcc().lease(id);
            found.map(|_| query.body(|out| lease::push_time_to_live(out, origin, revision, id, found, keys())))
        }
    };
    body.map_or_else(|| (404, TEXT, NOT_FOUND.to_vec()), |body| (200, "application/protobuf", body))
}
