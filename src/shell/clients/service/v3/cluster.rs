//! The Cluster service.

use std::time::Instant;

use crate::api::v3::cluster;
use crate::api::v3::rpc::Method;
use crate::api::v3::status::{self, Status};
use crate::config::url::Url;
use crate::core::cluster::membership::MemberChange;
use crate::core::input::Input;
use crate::shell::clients::CallId;
use crate::shell::clients::call::calls::{CallResult, Calls, Next};
use crate::shell::clients::call::writers::WritePurpose;
use crate::shell::clients::frontend::Frontend;

use super::kv::origin;
use crate::core::outcome::ProposalOutcome;
use crate::shell::clients::call::failure::failure;
use crate::shell::clients::service::etcd::{leases, promotion};
use crate::shell::clients::service::permissions;

/// `MemberList`. The response contains the members that this member knows. A linearizable request waits for
/// `is_current`: a ReadIndex has succeeded since the request arrived. A sole voter needs no wait.
pub fn list(calls: &mut Calls, id: CallId, message: &[u8], is_current: bool, out: &mut Vec<u8>) -> CallResult {
    if cluster::is_linearizable(message)? && !(is_current || calls.is_current_alone()) {
        return Ok(Next::AfterRound(None));
    }
    respond(calls, id, None, out);
    Ok(Next::Served)
}

/// `MemberAdd`, `MemberRemove`, `MemberUpdate` and `MemberPromote`.
pub fn change(calls: &mut Calls, id: CallId, method: Method, message: &[u8]) -> CallResult {
    let front = calls.front;
    let check_url = |url: &str| Url::parse(url).map(|url| url.as_str().to_owned());
    let change = cluster::parse_change(method, message, calls.now(), check_url)?;
    check_quorum(front, &change)?;
    if let (MemberChange::Promote(learner), true) = (&change, leases::must_ask(front)) {
        promotion::forward(calls, id, *learner);
        return Ok(Next::Served);
    }

    calls.administrate(id, message.len(), |calls| {
        let token = calls.expect_result(id, WritePurpose::Members(Box::new(change.clone())));
        front.member.input(Input::Sender { client: permissions::sign_root_call(calls, id) });
        front.member.input(Input::Members { token, change });
        calls.pass_deadline(id, token);
    })
}

/// Rejects a change that could cost the quorum, if `--strict-reconfig-check` is set.
fn check_quorum(front: &Frontend, change: &MemberChange) -> Result<(), Status> {
    let node = front.member.node.borrow();
    let config = node.config();
    if !config.strict_reconfig_check {
        return Ok(());
    }
    node.members().check_quorum(change).map_err(cluster::rejected)?;
    front.member.peers.check_health(node.members(), config.id, change).map_err(|missing| {
        tracing::warn!(?missing, "members have not been connected for five seconds, rejecting the change of members");
        status::UNHEALTHY
    })
}

/// Answers a change when it is applied.
pub fn change_ended(
    calls: &mut Calls,
    id: CallId,
    change: &MemberChange,
    begun: Instant,
    outcome: ProposalOutcome,
    out: &mut Vec<u8>,
) {
    match outcome {
        ProposalOutcome::Members(Ok(())) => respond(calls, id, Some(change), out),
        ProposalOutcome::Members(Err(rejection)) => calls.reject(id, &cluster::rejected(rejection), out),
        other => calls.reject(id, &failure(calls.front, &other, begun), out),
    }
}

fn respond(calls: &mut Calls, id: CallId, change: Option<&MemberChange>, out: &mut Vec<u8>) {
    let (front, origin) = (calls.front, origin(calls.front));
    let node = front.member.node.borrow();
    let learners = node.configuration().1;
    calls.respond(id, out, |out| cluster::push_members(out, origin, change, node.members(), &learners));
}
