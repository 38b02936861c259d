//! Promotions of learners in a trial. Only the leader knows whether a learner has caught up, so other members send it the request.

use std::io;
use std::rc::Rc;

use glommio::timer::Timer;
use ringd_storage::ids::MemberId;
use serde_json::{Value, json};

use super::leases::{REQUEST_LIMIT, RETRY_PAUSE};
use crate::api::access::Requirement;
use crate::core::cluster::membership::{MemberChange, MemberRejection};
use crate::core::input::Input;
use crate::core::node::admission::ClientWrite;
use crate::core::outcome::{ProposalFailure, ProposalOutcome};
use crate::shell::auth::access::PermissionCheck;
use crate::shell::clients::CallId;
use crate::shell::clients::call::calls::{Calls, Next};
use crate::shell::clients::call::responder::{Form, ResponseContext};
use crate::shell::clients::call::state::HttpCall;
use crate::shell::clients::call::writers::WritePurpose;
use crate::shell::clients::frontend::Frontend;
use crate::shell::clients::service::permissions;
use crate::shell::net::{dial, http_client, transfer};
use crate::wire::http_response::{JSON, TEXT};

/// The decimal ID of the learner follows.
pub const PATH: &str = "/members/promote/";

/// Sends a client's promotion to the leader. The call gets the result like that of a proposal.
pub fn forward(calls: &mut Calls, id: CallId, learner: MemberId) {
    let token = calls.get(id).and_then(|call| call.token.as_ref().map(|token| token.text().to_vec()));
    let result = calls.expect_result(id, WritePurpose::Members(Box::new(MemberChange::Promote(learner))));
    let (front, conn) = (calls.front, Rc::downgrade(&calls.conn));

    glommio::spawn_local(async move {
        let limit = REQUEST_LIMIT + 2 * front.member.leadership.election_timeout;
        let outcome = transfer::limited(limit, ask_leader(front, learner, token.as_deref())).await;
        if let Some(conn) = conn.upgrade() {
            conn.results.add_outcome(result.seq, outcome.unwrap_or(ProposalOutcome::Failed(ProposalFailure::Timeout)));
        }
    })
    .detach();
}

async fn ask_leader(front: &Frontend, learner: MemberId, token: Option<&[u8]>) -> io::Result<ProposalOutcome> {
    let ([_, tls], node) = (&front.tls, &front.member.node);
    let (leader, cluster) = (node.borrow().leader(), node.borrow().config().cluster);
    let token = token.filter(|token| token.iter().all(u8::is_ascii_graphic));
    let header =
        token.map(|token| format!("Authorization: {}\r\n", String::from_utf8_lossy(token))).unwrap_or_default();

    for url in front.member.peers.get(leader).map(|peer| peer.urls()).unwrap_or_default() {
        let Ok(mut stream) = dial::reach(tls, &url).await else { continue };
        let (host, id) = (url.host_port(), learner.get());
        let request = format!(
            "POST {PATH}{id} HTTP/1.1\r\nHost: {host}\r\nX-Etcd-Cluster-ID: {cluster}\r\n{header}Content-Length: 0\r\n\r\n"
        );
        let response = http_client::exchange(&mut stream, request.as_bytes()).await?;

        let text = String::from_utf8_lossy(&response.body);
        let rejection = match response.head.status {
            200 => {
                // The response to the client has the members that this member knows.
                while node.borrow().members().stays_learner(learner) {
                    Timer::new(RETRY_PAUSE).await;
                }
                return Ok(ProposalOutcome::Members(Ok(())));
            }
            404 => MemberRejection::IdNotFound,
            412 if text.contains("in sync with leader") => MemberRejection::NotInSync,
            412 => MemberRejection::NotLearner,
            408 | 503 => break,
            status => {
                let why =
                    format!("etcdserver: the leader has answered with status {status}; send the request to the leader");
                return Ok(ProposalOutcome::Failed(ProposalFailure::Unsupported(why.into())));
            }
        };
        return Ok(ProposalOutcome::Members(Err(rejection)));
    }
    Ok(ProposalOutcome::Failed(ProposalFailure::NotProposed))
}

/// Serves the request of another member as the leader. [`render_outcome`] writes the response to a proposal.
pub fn serve(calls: &mut Calls, call: &HttpCall<'_>, id: &[u8], out: &mut Vec<u8>) -> Next {
    let front = calls.front;
    let learner = std::str::from_utf8(id).ok().and_then(|id| id.parse().ok()).map(MemberId::new);
    let permission = permissions::check_route(front, &calls.conn, &call.request.head, Requirement::Root);

    let (status, text) = match (learner, permission) {
        (None, _) => (404, "membership: ID not found\n"),
        (_, PermissionCheck::Ask(_) | PermissionCheck::Denied) => (401, "etcdserver: permission denied\n"),
        _ if calls.admit(ClientWrite::Administration, id.len()).is_err() => (503, "the log has no space\n"),
        (Some(learner), PermissionCheck::Granted(_)) => {
            let token = calls.expect_result(call.id, WritePurpose::Http(Form::Promotion, call.context));
            front.member.input(Input::Sender { client: permissions::sign_root_request(calls, &call.request.head) });
            front.member.input(Input::Members { token, change: MemberChange::Promote(learner) });
            return Next::ServedAlone;
        }
    };
    front.responder.page(out, status, TEXT, text.as_bytes(), call.context);
    Next::Served
}

pub fn render_outcome(front: &Frontend, out: &mut Vec<u8>, outcome: &ProposalOutcome, context: ResponseContext) {
    let (status, content_type, body) = match outcome {
        ProposalOutcome::Members(Ok(())) => {
            let node = front.member.node.borrow();
            let members = node.members().iter().map(|member| {
                json!({
                    "id": member.id.get(),
                    "peerURLs": member.peer_urls,
                    "isLearner": node.members().stays_learner(member.id),
                    "name": member.name,
                    "clientURLs": member.client_urls,
                })
            });
            (200, JSON, members.collect::<Value>().to_string())
        }
        ProposalOutcome::Members(Err(why @ (MemberRejection::IdNotFound | MemberRejection::IdRemoved))) => {
            (404, TEXT, why.to_string())
        }
        ProposalOutcome::Members(Err(why)) => (412, TEXT, why.to_string()),
        _ => (408, TEXT, "etcdserver: request timed out".to_owned()),
    };
    front.responder.page(out, status, content_type, body.as_bytes(), context);
}
