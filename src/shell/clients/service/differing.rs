//! Rejects clients while the state of this member differs from that of the majority.
//!
//! New requests are checked where they begin: in `routes.rs` and in `Session::start_call`. Monitoring continues to work.

use crate::api::access::ConsolePath;
use crate::api::router::Route;
use crate::api::v2::error::{ApiError, ErrorCode};
use crate::api::v2::members;
use crate::api::v3::rpc::Method;
use crate::api::v3::status::STATE_DIFFERS;
use crate::shell::clients::call::calls::Calls;
use crate::shell::clients::call::responder::ResponseContext;
use crate::shell::clients::call::state::State;
use crate::shell::clients::frontend::Frontend;
use crate::wire::http_response::JSON;

/// Whether a call of the v3 API is rejected.
pub const fn rejects_call(method: Method) -> bool {
    !matches!(method, Method::Status | Method::HealthCheck)
}

/// Whether an HTTP request is rejected. Calls of the v3 API in JSON get their error from [`rejects_call`].
pub fn rejects_route(route: &Route<'_>) -> bool {
    match route {
        Route::Console(path) => matches!(ConsolePath::of(path), ConsolePath::List | ConsolePath::Value),
        Route::Health | Route::Livez(_) | Route::Readyz(_) | Route::Metrics | Route::DebugVars | Route::Pprof(_) => {
            false
        }
        Route::Version | Route::StatsSelf | Route::StatsLeader | Route::LocalLog | Route::PeerMembers => false,
        Route::Gateway(_) | Route::Takeover | Route::Redirect(_) | Route::NotFound | Route::BadTarget => false,
        _ => true,
    }
}

/// Answers an HTTP request with status 503.
#[cold]
pub fn reject(front: &Frontend, route: &Route<'_>, context: ResponseContext, out: &mut Vec<u8>) {
    let text = STATE_DIFFERS.message;
    if let Route::Keys(_) = route {
        let error = ApiError { is_overload: true, ..ApiError::request(ErrorCode::RaftInternal, &*text) };
        return front.responder.error(out, &error, context);
    }

    let mut body = Vec::new();
    members::render_message(&mut body, &text);
    front.responder.page(out, 503, JSON, &body, context);
}

/// Ends the calls and streams of a connection that are in progress.
#[cold]
pub fn end_calls(calls: &mut Calls, out: &mut Vec<u8>) {
    for id in calls.calls_where(|_| true) {
        let Some(call) = calls.get(id) else { continue };
        // Other HTTP requests are checked when they are served again.
        if matches!(call.state, State::Long(_)) || call.open.is_some_and(|(method, _)| rejects_call(method)) {
            calls.interrupt(id, &STATE_DIFFERS, out);
        }
    }
}
