//! `GET /takeover` runs the checks of a trial on all members. `PUT /takeover` also takes over if they pass.

use std::time::Duration;

use bytes::Bytes;
use glommio::timer::Timer;

use crate::api::access::Requirement;
use crate::api::history::error_line;
use crate::api::router::Method;
use crate::api::takeover::{parse_forced, render};
use crate::core::etcd::checks::{Check, Checks};
use crate::core::etcd::trial::Stage;
use crate::core::node::takeover::RoundResult;
use crate::shell::auth::access::PermissionCheck;
use crate::shell::clients::call::calls::{Calls, Next};
use crate::shell::clients::call::long::Lifetime;
use crate::shell::clients::call::state::HttpCall;
use crate::shell::clients::service::permissions;
use crate::shell::host::clock;
use crate::shell::member::driver::LocalMember;
use crate::shell::member::etcd::checks::run_round;
use crate::wire::http_response::JSON;

/// Interval for looking at the stage.
const POLL: Duration = Duration::from_millis(20);
/// Number of rounds for one request, if members are writing snapshots.
const ROUNDS_MAX: usize = 60;
/// The time between these rounds.
const ROUND_PAUSE: Duration = Duration::from_millis(500);

/// Serves a request of root.
pub fn serve(calls: &mut Calls, call: &HttpCall<'_>, query: &[u8], out: &mut Vec<u8>) -> Next {
    let (front, head, context) = (calls.front, &call.request.head, call.context);
    let request = match (call.method, parse_forced(query)) {
        _ if front.member.node.borrow().stage() == Stage::Ordinary => {
            Err((409, "this cluster hasn't come from etcd".to_owned()))
        }
        (_, Err(message)) => Err((400, message)),
        (Method::Get | Method::Put, Ok(forced)) => Ok(forced),
        _ => Err((405, "GET runs the checks, and PUT takes over".to_owned())),
    };
    let respond = move |result: Result<Vec<u8>, (u16, String)>, out: &mut Vec<u8>| {
        let (status, body) = result.map_or_else(|(status, message)| (status, error_line(&message)), |body| (200, body));
        front.responder.page(out, status, JSON, &body, context);
    };

    match request {
        Ok(forced) => {
            let check = permissions::check_route(front, &calls.conn, head, Requirement::Root);
            let root = if let PermissionCheck::Granted(root) = &check { root.user() } else { None };
            let client = calls.conn.sign(root, head.user_agent, head.trace(), front.log_clients);
            let work = check_and_take_over(&front.member, forced, call.method == Method::Put, client);
            calls.respond_after(call, Lifetime::Bounded, work, respond);
        }
        Err(rejection) => respond(Err(rejection), out),
    }
    Next::Served
}

/// Returns the body of the response.
async fn check_and_take_over(
    member: &LocalMember,
    forced: Checks,
    takes_over: bool,
    client: Bytes,
) -> Result<Vec<u8>, (u16, String)> {
    let (stage, request) = (|| member.node.borrow().stage(), takes_over.then_some(forced));
    if takes_over && stage().is_trial() {
        tracing::warn!(forced = ?Vec::from_iter(forced.iter().map(Check::name)), "a client requests the takeover");
    }

    let mut result = None;
    for _ in 0..ROUNDS_MAX {
        result = run_round(member, request, client.clone()).await;
        if !result.as_ref().is_some_and(|result| result.was_busy) {
            break;
        }
        Timer::new(ROUND_PAUSE).await;
    }

    let passes = |result: &RoundResult| !result.findings.iter().any(|finding| finding.check.prevents(forced));
    let is_expected = takes_over && result.as_ref().is_some_and(passes);
    let begun = clock::monotonic();
    while is_expected && stage().is_trial() && begun.elapsed() < member.request_timeout() {
        Timer::new(POLL).await;
    }

    match result {
        _ if !stage().is_trial() => Ok(render(stage(), None, forced)),
        Some(result) if !is_expected => Ok(render(stage(), Some(&result), forced)),
        _ if !takes_over => Err((503, "no quorum has run the checks in time; repeat the request".to_owned())),
        _ => Err((
            503,
            "no quorum has confirmed the takeover in time, but it may still happen; repeat the request".to_owned(),
        )),
    }
}
