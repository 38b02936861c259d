//! Sends clients to other members while the node is unavailable.
//!
//! Writes are refused at their admission, and streams at their start. Linearizable reads need no check, because the node fails
//! their rounds at once. Requests that need no other member are served as usual.

use super::v2::watch::PathWatch;
use crate::api::v2::error::{ApiError, ErrorCode};
use crate::api::v3::rpc::Method;
use crate::api::v3::status::{MEMBER_BEHIND, Status};
use crate::core::node::admission::{Obstacle, Verdict};
use crate::shell::clients::call::calls::Calls;
use crate::shell::clients::call::failure::REFUSED;
use crate::shell::clients::call::long::Lifetime;
use crate::shell::clients::call::state::Call;
use crate::shell::clients::frontend::Frontend;

/// Whether a write is refused. A lack of space and an alarm keep their own errors, which name the remedy.
#[inline]
pub fn refuses_write(front: &Frontend, verdict: Verdict) -> bool {
    front.is_unavailable() && matches!(verdict, Ok(()) | Err(Obstacle::Later | Obstacle::Overload))
}

/// The error for a call of the v3 API that is rejected whatever its request is.
#[inline]
pub fn rejection_at_start(front: &Frontend, method: Method, needs_leader: bool) -> Option<Status> {
    match method {
        _ if !front.is_unavailable() => None,
        Method::Watch | Method::LeaseKeepAlive => Some(REFUSED),
        Method::HealthWatch => Some(MEMBER_BEHIND),
        // `ringctl` and the gRPC proxy check members with such a read, and a reset wouldn't tell them the reason.
        Method::Range if needs_leader => Some(MEMBER_BEHIND),
        _ => None,
    }
}

/// The refusal in the v2 API, with status 503.
#[cold]
pub fn v2_error() -> ApiError {
    ApiError { is_overload: true, ..ApiError::request(ErrorCode::RaftInternal, &*REFUSED.message) }
}

/// Ends the watches, renewals and waits for locks of a connection, which would get no news from this member.
#[cold]
pub fn end_streams(calls: &mut Calls, out: &mut Vec<u8>) {
    let waits = |call: &Call| matches!(call.state.lifetime(), Lifetime::Blocked | Lifetime::Endless);
    for id in calls.calls_where(|call| call.open.is_some() && waits(call) || call.state.is::<PathWatch>()) {
        calls.interrupt(id, &MEMBER_BEHIND, out);
    }
}
