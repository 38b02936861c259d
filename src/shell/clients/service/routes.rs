//! Checks HTTP requests against their rows in `api/access.rs`, and passes them to the functions that serve them.

use super::ops::{console, erase, history, pages, status, takeover};
use super::v2::{admin, keys};
use super::{differing, etcd, permissions};
use crate::api::access::{self, ConsolePath, Listeners, Requirement, RouteAccess, RouteGroup};
use crate::api::console::KeyRoute;
use crate::api::history::error_line;
use crate::api::router::{Method, MethodVerdict, Route, Routed, route};
use crate::api::v3;
use crate::api::v3::status::{Code, NO_SUCH_PATH, Status};
use crate::config::url::Url;
use crate::shell::auth::access::{PermissionCheck, PermissionRequest};
use crate::shell::auth::identity::Proofs;
use crate::shell::clients::call::calls::{Calls, Next};
use crate::shell::clients::call::responder::ResponseContext;
use crate::shell::clients::call::state::HttpCall;
use crate::shell::clients::connection::table::ConnectionHandle;
use crate::shell::clients::frontend::Frontend;
use crate::shell::clients::transport::json::{self, JsonCall};
use crate::shell::net::headers::{CorsChoice, HeaderRejection};
use crate::shell::net::listen::Audience;
use crate::wire::http_body::{BodyError, BodyLimit};
use crate::wire::http_request::{RequestError, RequestHead};
use crate::wire::http_response::{JSON, TEXT};
use crate::wire::peer_handshake::is_handshake;
use crate::wire::websocket::{Websocket, key, push_agreement};

/// The subprotocol with which a web page sends a token, because it can't set other headers for a websocket.
const TOKEN_PROTOCOL: &str = "Bearer";

/// Serves a request. `out` receives the response.
pub fn serve(calls: &mut Calls, call: &HttpCall<'_>, out: &mut Vec<u8>) -> Next {
    let (front, head) = (calls.front, &call.request.head);
    let (audience, is_peer) = (calls.conn.audience, calls.conn.is_peer());
    if is_peer && is_handshake(head.path, head.upgrade) {
        return Next::MemberStream;
    }
    if is_peer && let Some(next) = etcd::routes::serve(calls, call, out) {
        return next;
    }

    if audience == Audience::Clients
        && let Some(rejection) = front.responder.cors.check(head, calls.conn.is_secure.get())
    {
        return if call.is_behind_writes { Next::AfterWrites } else { reject_headers(front, call, &rejection, out) };
    }

    let mut decoded = front.responder.path_scratch.borrow_mut();
    let Routed { route, query } = route(head.target, &mut decoded);
    let route = match route {
        Route::Console(path) if !console::has(call, path) => Route::NotFound,
        route => route,
    };
    let (route, row) = offered(front, &calls.conn, head, route);
    if !front.is_ready() && needs_state(&route, audience) {
        return Next::AfterStart;
    }

    let is_private = row.group == RouteGroup::Ringd;
    let cors = if is_private { front.responder.cors.choose_listed(head.origin) } else { call.context.cors };
    let call = &HttpCall { context: ResponseContext { cors, ..call.context }, ..*call };
    if front.state_differs() && call.method != Method::Options && differing::rejects_route(&route) {
        if call.is_behind_writes {
            return Next::AfterWrites;
        }
        differing::reject(front, &route, call.context, out);
        return Next::Served;
    }

    let is_own = |name: &str| is_member_host(front, name);
    // Other methods get a response without data.
    let needs_own_name =
        is_private && call.method != Method::Options && route.check_method(call.method) == MethodVerdict::Allowed;

    match needs_own_name
        .then(|| front.responder.cors.check_host_name(head, calls.conn.is_secure.get(), is_own))
        .flatten()
    {
        Some(_) if call.is_behind_writes => Next::AfterWrites,
        Some(rejection) if matches!(route, Route::Console(_)) => reject_headers(front, call, &rejection, out),
        Some(rejection) => {
            front.responder.cors.log_rejection(&rejection, front.second.get().into());
            let (status, text) = rejection.response();
            front.responder.page(out, status, JSON, &error_line(text.trim_end()), call.context);
            Next::Served
        }
        None => check_and_serve(calls, call, route, row.requires, query, out),
    }
}

/// The route with its row, or [`Route::NotFound`] if the listener or the settings exclude it.
#[inline]
fn offered<'a>(
    front: &Frontend,
    conn: &ConnectionHandle,
    head: &RequestHead<'_>,
    route: Route<'a>,
) -> (Route<'a>, RouteAccess) {
    let method = Method::from_bytes(head.method);
    let route = if conn.is_peer() && head.path == b"/members" { Route::PeerMembers } else { route };
    let row = access::for_route(&route, method);

    let is_listening = match row.listeners {
        Listeners::All => true,
        Listeners::ClientsAndPeers => conn.audience != Audience::Monitors,
        Listeners::Clients => conn.audience == Audience::Clients,
        Listeners::Peers => conn.is_peer(),
    };
    let is_enabled = match (row.group, &route) {
        (RouteGroup::V2, _) => front.access.has_v2(&front.member.node.borrow()),
        (RouteGroup::Gateway, _) => front.limits.v3.has_gateway,
        (_, Route::Console(_)) => front.console.is_some(),
        (_, Route::Pprof(_)) => front.profiler.is_enabled(),
        _ => true,
    };
    if is_listening && is_enabled {
        (route, row)
    } else {
        (Route::NotFound, access::for_route(&Route::NotFound, method))
    }
}

/// Whether a request waits for the end of the start. Before that, a member doesn't know whether auth is enabled.
fn needs_state(route: &Route<'_>, audience: Audience) -> bool {
    match route {
        Route::Health | Route::Livez(_) | Route::Readyz(_) | Route::Metrics | Route::Version => false,
        Route::PeerMembers | Route::BadTarget | Route::Redirect(_) => false,
        Route::NotFound => audience == Audience::Clients,
        Route::Console(path) => ConsolePath::of(path) != ConsolePath::File || KeyRoute::of(path).is_some(),
        _ => true,
    }
}

/// Whether a client URL of a member has this host name.
fn is_member_host(front: &Frontend, name: &str) -> bool {
    let node = front.member.node.borrow();
    let urls = node.members().iter().flat_map(|member| &member.client_urls);
    urls.filter_map(|url| Url::parse(url).ok()).any(|url| url.host().eq_ignore_ascii_case(name))
}

/// Serves a request for a route that is offered, if the client has what the route requires.
fn check_and_serve(
    calls: &mut Calls,
    call: &HttpCall<'_>,
    route: Route<'_>,
    requires: Requirement<'_>,
    query: &[u8],
    out: &mut Vec<u8>,
) -> Next {
    let (front, head, method) = (calls.front, &call.request.head, call.method);
    match route {
        Route::Keys(path) if route.check_method(method) == MethodVerdict::Allowed => {
            keys::serve(calls, call, path, query, out)
        }
        _ if call.is_behind_writes => Next::AfterWrites,
        _ if let Some(next) = check_permission(calls, call, &route, requires, out) => next,
        Route::Console(path) if let (Method::Post, Some(KeyRoute::Read(called))) = (method, KeyRoute::of(path)) => {
            json_call(front, call, called, out)
        }
        Route::Console(path) if let Some(console) = front.console.as_ref().filter(|_| method != Method::Options) => {
            console::serve(calls, call, console, path, query, out)
        }
        Route::BadTarget if method != Method::Options => {
            out.extend_from_slice(RequestError::Malformed("target").response());
            Next::Close
        }
        // As in etcd, RangeStream isn't available in JSON.
        Route::Gateway(Some(v3::rpc::Method::RangeStream)) if method != Method::Options => {
            json::reject(&front.responder, out, &NO_SUCH_PATH, call.context);
            Next::Served
        }
        Route::Gateway(Some(called)) if method == Method::Post => json_call(front, call, called, out),
        Route::Gateway(Some(called)) if key(head).is_some() => websocket(call, called, out),
        Route::Takeover => takeover::serve(calls, call, query, out),
        Route::History if method == Method::Delete => erase::serve(calls, call, query, out),
        Route::History | Route::PastKeys if method == Method::Get => {
            history::serve(calls, call, route == Route::PastKeys, query, out)
        }
        _ if method != Method::Options && admin::has(&route, method) => admin::serve(calls, call, &route, out),
        _ => {
            if method != Method::Options
                && route.check_method(method) == MethodVerdict::Allowed
                && let Some(next) = status::serve(calls, call, &route, query, out)
            {
                return next;
            }
            pages::serve(front, call, &route, out);
            Next::Served
        }
    }
}

/// Returns how a request continues, unless its client has what the route requires.
fn check_permission(
    calls: &mut Calls,
    call: &HttpCall<'_>,
    route: &Route<'_>,
    requires: Requirement<'_>,
    out: &mut Vec<u8>,
) -> Option<Next> {
    let (front, head) = (calls.front, &call.request.head);
    match permissions::check_route(front, &calls.conn, head, requires) {
        PermissionCheck::Granted(_) => None,
        PermissionCheck::Ask(plan) => Some(permissions::verify_password(calls, call.id, plan)),
        // This member may not know a token that another member has just created.
        PermissionCheck::Denied
            if matches!(requires, Requirement::Root)
                && call.attempt.is_confirmed.is_none()
                && Proofs::of_request(&calls.conn.caller, head, &mut None, calls.now()).has_token()
                && !calls.is_current_alone() =>
        {
            Some(Next::AfterRound(None))
        }
        PermissionCheck::Denied => {
            admin::deny(front, route, call.context, out);
            Some(Next::Served)
        }
    }
}

/// The part of a large body that is read: no more than the service accepts, and nothing before the client's permission
/// is known, unless the permission depends on the body.
pub fn body_limit(front: &Frontend, conn: &ConnectionHandle, head: &RequestHead<'_>) -> BodyLimit {
    if conn.audience != Audience::Clients {
        return if etcd::routes::is_for_raft(front, conn, head) { BodyLimit::Nothing } else { BodyLimit::Bytes(0) };
    }
    if !front.is_ready() || front.responder.cors.check(head, conn.is_secure.get()).is_some() {
        return BodyLimit::Nothing;
    }

    let method = Method::from_bytes(head.method);
    let mut decoded = front.responder.path_scratch.borrow_mut();
    let (route, row) = offered(front, conn, head, route(head.target, &mut decoded).route);
    let bytes_max = route.body_bytes_max(method, front.limits.v3.json_bytes_max() as u64);
    let node = front.member.node.borrow();
    let permission = match &route {
        _ if bytes_max == 0 => return BodyLimit::Bytes(0),
        // The permission for a v3 call depends on the body.
        Route::Gateway(_) => return BodyLimit::OwnLimit(bytes_max),
        // The console sends values that such calls have written.
        Route::Console(_) => return BodyLimit::OwnLimit(bytes_max),
        Route::Keys(_) if !node.auth().is_enabled() => return BodyLimit::Bytes(bytes_max),
        // The body may ask for a recursive operation, but each request needs at least the permission for the key
        // itself.
        Route::Keys(path) => front.access.to_key(&node, &conn.caller, head, path, PermissionRequest::alone(method)),
        _ => permissions::check_route(front, conn, head, row.requires),
    };
    if matches!(permission, PermissionCheck::Granted(_)) { BodyLimit::Bytes(bytes_max) } else { BodyLimit::Nothing }
}

/// Rejects a request because of its headers. As in etcd, the response has no CORS headers.
#[cold]
fn reject_headers(front: &Frontend, call: &HttpCall<'_>, rejection: &HeaderRejection<'_>, out: &mut Vec<u8>) -> Next {
    let responder = &front.responder;
    responder.cors.log_rejection(rejection, front.second.get().into());
    let (status, text) = rejection.response();
    responder.page(out, status, TEXT, text.as_bytes(), ResponseContext { cors: CorsChoice::NONE, ..call.context });
    Next::Served
}

/// Starts a call of the v3 API with a JSON body.
fn json_call(front: &Frontend, call: &HttpCall<'_>, method: v3::rpc::Method, out: &mut Vec<u8>) -> Next {
    let (request, context) = (call.request, call.context);
    let error = match request.body.map(|body| (body, json::metadata(&request.head))) {
        Ok((body, Ok(metadata))) => {
            let agent = request.head.user_agent.unwrap_or_default().into();
            let trace = request.head.trace();
            return Next::Json(Box::new(JsonCall {
                method,
                metadata,
                agent,
                trace,
                context,
                body: Some(body.to_vec()),
            }));
        }
        Ok((_, Err(error))) => error,
        Err(BodyError::TooLarge) => Status::fixed(Code::ResourceExhausted, "the request is too large for the gateway"),
        Err(error) => Status::fixed(Code::InvalidArgument, error.cause()),
    };
    json::reject(&front.responder, out, &error, context);
    Next::Served
}

/// Opens a websocket for a call of the v3 API.
fn websocket(call: &HttpCall<'_>, method: v3::rpc::Method, out: &mut Vec<u8>) -> Next {
    let head = &call.request.head;
    let token = token_among_protocols(head);
    push_agreement(out, key(head).expect("the route requires a key"), token.map(|_| TOKEN_PROTOCOL));
    match json::metadata(head) {
        Ok(mut metadata) => {
            metadata.token = token.map(Box::from).or(metadata.token);
            let agent = head.user_agent.unwrap_or_default().into();
            let trace = head.trace();
            Next::Json(Box::new(JsonCall { method, metadata, agent, trace, context: call.context, body: None }))
        }
        Err(error) => {
            json::reject_on_websocket(out, &error);
            Websocket::new(0).finish(out);
            Next::Close
        }
    }
}

fn token_among_protocols<'a>(head: &RequestHead<'a>) -> Option<&'a [u8]> {
    let offered = head.header("sec-websocket-protocol")?.strip_prefix(TOKEN_PROTOCOL.as_bytes())?;
    Some(offered.trim_ascii_start().strip_prefix(b",")?.trim_ascii())
}
