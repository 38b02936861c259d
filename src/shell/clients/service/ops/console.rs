//! `/ui/`: the files of the web console, and the data that it can't get from the APIs of etcd in bounded responses.
//!
//! | path | response |
//! |---|---|
//! | `/ui/`, `/ui/app.js`, … | the files in `src/ui` |
//! | `/ui/apis` | the APIs that are served, those of them that have auth, and `noGateway` or `noHistory` if that is turned off |
//! | `/ui/ls` | a page of keys or sizes (`api/browse.rs`) |
//! | `/ui/value?path=` | the bytes of a v2 key, which the v2 API changes unless they are text |
//! | `/ui/metrics?member=ID` | `/metrics` of any member, because pages can't ask other hosts. Status 204 if it doesn't answer |
//! | `/ui/vars?member=ID` | the same for `/debug/vars` |
//! | `/ui/learners` | the IDs of the learners, because the v2 API lists all members alike |
//! | `/ui/permissions?key=` | whether the client may write a key, and read its history (`console_keys.rs`) |
//! | `POST /ui/decode?key=`, `POST /ui/diff?key=` | the value in the body as YAML, or the difference between two values |
//! | `POST /ui/v3/…` | the calls of the gateway with which the console reads (`api/console.rs`) |

use std::rc::Rc;
use std::time::Duration;

use ringd_storage::ids::MemberId;
use ringd_storage::payload::v3::KeyRange;

use super::{console_keys, pages, status};
use crate::api::access::ConsolePath;
use crate::api::browse::{PageKind, PageRequest, RawValue, TreePage, push_key_page};
use crate::api::console::KeyRoute;
use crate::api::router::{Method, Route};
use crate::api::v2::members;
use crate::api::v3::status::INVALID_TOKEN;
use crate::api::vars;
use crate::config::access::KeyHistory;
use crate::core::v3::auth::AccessRequest;
use crate::metrics;
use crate::shell::auth::access::{PermissionCheck, PermissionRequest};
use crate::shell::auth::credentials::{Api, Sender};
use crate::shell::auth::identity::Proofs;
use crate::shell::clients::call::calls::{Calls, Next};
use crate::shell::clients::call::long::Lifetime;
use crate::shell::clients::call::responder::ResponseContext;
use crate::shell::clients::call::state::HttpCall;
use crate::shell::clients::frontend::{Console, Frontend};
use crate::shell::clients::service::permissions;
use crate::shell::clients::service::v2::large::{LargeHead, LargeResponse, TreeBody};
use crate::shell::clients::transport::json;
use crate::shell::host::clock;
use crate::shell::net::{gzip, http_client, transfer};
use crate::wire::http_response::{HTML, JSON, ResponseHead, append_response, append_response_bytes};

const JAVASCRIPT: &str = "text/javascript; charset=utf-8";
const CSS: &str = "text/css; charset=utf-8";
const BYTES: &str = "application/octet-stream";

/// The files of the console with their paths and types.
const FILES: [(&str, &str, &[u8]); 26] = [
    ("/ui/", HTML, include_bytes!("../../../../ui/index.html")),
    ("/ui/style.css", CSS, include_bytes!("../../../../ui/style.css")),
    ("/ui/access.js", JAVASCRIPT, include_bytes!("../../../../ui/access.js")),
    ("/ui/accident.js", JAVASCRIPT, include_bytes!("../../../../ui/accident.js")),
    ("/ui/api.js", JAVASCRIPT, include_bytes!("../../../../ui/api.js")),
    ("/ui/app.js", JAVASCRIPT, include_bytes!("../../../../ui/app.js")),
    ("/ui/archive.js", JAVASCRIPT, include_bytes!("../../../../ui/archive.js")),
    ("/ui/cluster.js", JAVASCRIPT, include_bytes!("../../../../ui/cluster.js")),
    ("/ui/diff.js", JAVASCRIPT, include_bytes!("../../../../ui/diff.js")),
    ("/ui/disk.js", JAVASCRIPT, include_bytes!("../../../../ui/disk.js")),
    ("/ui/dom.js", JAVASCRIPT, include_bytes!("../../../../ui/dom.js")),
    ("/ui/edit.js", JAVASCRIPT, include_bytes!("../../../../ui/edit.js")),
    ("/ui/events.js", JAVASCRIPT, include_bytes!("../../../../ui/events.js")),
    ("/ui/history.js", JAVASCRIPT, include_bytes!("../../../../ui/history.js")),
    ("/ui/keys.js", JAVASCRIPT, include_bytes!("../../../../ui/keys.js")),
    ("/ui/kubernetes.js", JAVASCRIPT, include_bytes!("../../../../ui/kubernetes.js")),
    ("/ui/leases.js", JAVASCRIPT, include_bytes!("../../../../ui/leases.js")),
    ("/ui/overview.js", JAVASCRIPT, include_bytes!("../../../../ui/overview.js")),
    ("/ui/plan.js", JAVASCRIPT, include_bytes!("../../../../ui/plan.js")),
    ("/ui/prefixes.js", JAVASCRIPT, include_bytes!("../../../../ui/prefixes.js")),
    ("/ui/preview.js", JAVASCRIPT, include_bytes!("../../../../ui/preview.js")),
    ("/ui/quotas.js", JAVASCRIPT, include_bytes!("../../../../ui/quotas.js")),
    ("/ui/restore.js", JAVASCRIPT, include_bytes!("../../../../ui/restore.js")),
    ("/ui/timeline.js", JAVASCRIPT, include_bytes!("../../../../ui/timeline.js")),
    ("/ui/users.js", JAVASCRIPT, include_bytes!("../../../../ui/users.js")),
    ("/ui/writer.js", JAVASCRIPT, include_bytes!("../../../../ui/writer.js")),
];

/// Time limit for the metrics of another member.
const MEMBER_LIMIT: Duration = Duration::from_secs(3);
/// Number of requests to other members at the same time.
const ASKING_MAX: u32 = 32;

/// Whether a request gets a page of the console. `/` is the console only for browsers, because other clients expect status
/// 404 there, as in etcd.
pub fn has(call: &HttpCall<'_>, path: &[u8]) -> bool {
    let accepts_pages = || call.request.head.header("accept").is_some_and(|types| contains(types, b"text/html"));
    path != b"/" || (matches!(call.method, Method::Get | Method::Head) && accepts_pages())
}

fn contains(text: &[u8], part: &[u8]) -> bool {
    memchr::memmem::find(text, part).is_some()
}

/// Serves a path for which [`has`] returns true.
pub fn serve(
    calls: &mut Calls,
    call: &HttpCall<'_>,
    console: &'static Console,
    path: &[u8],
    query: &[u8],
    out: &mut Vec<u8>,
) -> Next {
    if let (Method::Get, Some(route @ KeyRoute::Permissions))
    | (Method::Post, Some(route @ (KeyRoute::Decode | KeyRoute::Diff))) = (call.method, KeyRoute::of(path))
    {
        return console_keys::serve(calls, call, &console.decoder, route, query, out);
    }

    let front = calls.front;
    let file = FILES.iter().find(|(name, ..)| name.as_bytes() == path);
    match (call.method, ConsolePath::of(path)) {
        (Method::Get | Method::Head, _) if matches!(path, b"/" | b"/ui") => {
            let date = front.responder.date(clock::now());
            let head = front.responder.console_head(307, "", call.context, &date);
            append_response_bytes(out, &ResponseHead { location: Some(b"/ui/"), ..head }, b"");
        }
        (Method::Get | Method::Head, _) if let Some((_, content_type, bytes)) = file => {
            let date = front.responder.date(clock::now());
            append_response_bytes(out, &front.responder.console_head(200, content_type, call.context, &date), bytes);
        }
        (Method::Get, kind @ (ConsolePath::List | ConsolePath::Value)) => match PageRequest::parse(query) {
            Ok(request) if request.is_v3 => return keys(calls, call, &request, out),
            Ok(_) if !front.access.has_v2(&front.member.node.borrow()) => {
                reject(front, out, 404, "the v2 API is turned off", call.context)
            }
            Ok(request) => return tree(calls, call, request, kind == ConsolePath::Value, out),
            Err(why) => reject(front, out, 400, &why, call.context),
        },
        (Method::Get, ConsolePath::Metrics) => return ask_member(calls, call, console, &Route::Metrics, query, out),
        (Method::Get, ConsolePath::Vars) => return ask_member(calls, call, console, &Route::DebugVars, query, out),
        (Method::Get, ConsolePath::Apis) => {
            let served: &[u8] = if front.access.has_v2(&front.member.node.borrow()) { &[2, 3] } else { &[3] };
            let has_auth = |api: &u8| if *api == 2 { Api::V2 } else { Api::V3 }.has_auth(&front.member.node.borrow());
            let locked: Vec<u8> = served.iter().copied().filter(has_auth).collect();
            let date = front.responder.date(clock::now());
            let head = front.responder.console_head(200, JSON, call.context, &date);
            let gateway = if front.limits.v3.has_gateway { "" } else { r#","noGateway":true"# };
            let has_history = front.access.key_history(&front.member.node.borrow()) != KeyHistory::Off;
            let history = if has_history { "" } else { r#","noHistory":true"# };
            let body = format!(r#"{{"served":{served:?},"locked":{locked:?}{gateway}{history}}}"#);
            append_response_bytes(out, &head, body.as_bytes());
        }
        (Method::Get, ConsolePath::Learners) => {
            let ids: Vec<String> =
                front.member.node.borrow().members().learners().map(|id| format!("\"{id}\"")).collect();
            let date = front.responder.date(clock::now());
            let head = front.responder.console_head(200, JSON, call.context, &date);
            append_response_bytes(out, &head, format!("[{}]", ids.join(",")).as_bytes());
        }
        _ => pages::serve(front, call, &Route::NotFound, out),
    }
    Next::Served
}

pub(super) fn reject(front: &Frontend, out: &mut Vec<u8>, status: u16, why: &str, context: ResponseContext) {
    let date = front.responder.date(clock::now());
    let head = front.responder.console_head(status, JSON, context, &date);
    append_response(out, &head, |out| members::render_message(out, why));
}

/// Answers with a page of the v2 API, or with the value of a key.
fn tree(calls: &mut Calls, call: &HttpCall<'_>, request: PageRequest, is_value: bool, out: &mut Vec<u8>) -> Next {
    let front = calls.front;
    if front.member.node.borrow().auth().is_enabled() {
        let access = PermissionRequest::reading(request.kind != PageKind::Children);
        let head = &call.request.head;
        let check =
            |path: &[u8]| front.access.to_key(&front.member.node.borrow(), &calls.conn.caller, head, path, access);

        // The permission `/svc/*` covers the directory `/svc/`, but not the path `/svc`.
        let check = match check(&request.path) {
            PermissionCheck::Denied if !is_value => check(&[&request.path[..], b"/"].concat()),
            check => check,
        };
        match check {
            PermissionCheck::Granted(_) => {}
            PermissionCheck::Denied => {
                front.responder.deny(out, call.context);
                return Next::Served;
            }
            PermissionCheck::Ask(plan) => return permissions::verify_password(calls, call.id, plan),
        }
    }

    let path = request.path.clone();
    let body = |node| {
        if is_value {
            TreeBody::Value(RawValue::new(node))
        } else {
            TreeBody::Page(Box::new(TreePage::new(request, node)))
        }
    };
    match LargeResponse::get(calls, &path, call.context, body) {
        Ok(Some(mut large)) => {
            large.head = LargeHead::Console(if is_value { BYTES } else { JSON });
            large.begin(calls, call.id);
        }
        Ok(None) => return Next::AfterRoom,
        Err(error) => front.responder.store_error(out, &error, call.context),
    }
    Next::Served
}

/// Answers with a page of the v3 API, if the client may read all of its keys.
fn keys(calls: &mut Calls, call: &HttpCall<'_>, request: &PageRequest, out: &mut Vec<u8>) -> Next {
    let (front, conn, now) = (calls.front, Rc::clone(&calls.conn), calls.now());
    let node = front.member.node.borrow();
    if Api::V3.has_auth(&node) {
        let proofs = Proofs::of_request(&conn.caller, &call.request.head, &mut calls.last_token, now);
        let (key, end) = request.range();
        let range = AccessRequest::Read(KeyRange { key: &key, end: &end });
        let permitted = match front.access.identify(&node, Api::V3, &proofs) {
            Sender::Unknown(plan) => return permissions::verify_password(calls, call.id, plan),
            Sender::Rejected => Err(INVALID_TOKEN),
            sender => node.mvcc().authorize(sender.by(&node), range).map_err(Into::into),
        };
        if let Err(status) = permitted {
            json::reject(&front.responder, out, &status, call.context);
            return Next::Served;
        }
    }

    let date = front.responder.date(clock::now());
    let head = front.responder.console_head(200, JSON, call.context, &date);
    append_response(out, &head, |out| push_key_page(out, node.mvcc(), request));
    Next::Served
}

/// Answers with the metrics or variables of a member. Behind a load balancer, the page doesn't know which member it
/// reaches, so the ID can be that of this member. Other members are asked only while they are connected: if
/// authentication is disabled, any client can add a member with any URL, and could otherwise make this server send
/// requests to that URL.
fn ask_member(
    calls: &mut Calls,
    call: &HttpCall<'_>,
    console: &'static Console,
    route: &Route<'_>,
    query: &[u8],
    out: &mut Vec<u8>,
) -> Next {
    let front = calls.front;
    let id: Option<MemberId> = status::parameter(query, "member").and_then(|id| members::parse_id(&id).ok());
    if id == Some(front.member.node.borrow().config().id) {
        return status::serve(calls, call, route, query, out).unwrap_or(Next::Served);
    }

    let Some(peer) = id.and_then(|id| front.member.peers.get(id)) else {
        reject(front, out, 404, "there is no member with this ID", call.context);
        return Next::Served;
    };
    let Some(url) = peer.url(0).filter(|_| peer.is_connected()) else {
        respond_with_member(front, out, None, "", false, call.context);
        return Next::Served;
    };

    if console.asking.get() >= ASKING_MAX {
        reject(front, out, 503, "too many requests to other members", call.context);
        return Next::Served;
    }

    console.asking.set(console.asking.get() + 1);
    let (path, content_type) = match route {
        Route::Metrics => ("/metrics".to_owned(), metrics::CONTENT_TYPE),
        _ => (format!("/debug/vars?{}", status::member_query(front, query)), vars::CONTENT_TYPE),
    };

    let accepts_gzip = gzip::is_accepted(&call.request.head);
    let context = call.context;
    let request = async move {
        let response = transfer::limited(MEMBER_LIMIT, http_client::get(&console.peer_tls, &url, &path)).await;
        console.asking.set(console.asking.get() - 1);
        response.ok().filter(|response| response.head.status == 200).map(|response| response.body)
    };
    calls.respond_after(call, Lifetime::Bounded, request, move |body, out| {
        respond_with_member(front, out, body.as_deref(), content_type, accepts_gzip, context);
    });
    Next::Served
}

fn respond_with_member(
    front: &Frontend,
    out: &mut Vec<u8>,
    metrics: Option<&[u8]>,
    content_type: &str,
    accepts_gzip: bool,
    context: ResponseContext,
) {
    let date = front.responder.date(clock::now());
    match metrics {
        Some(text) => {
            let head = front.responder.console_head(200, content_type, context, &date);
            gzip::append_text(out, &head, accepts_gzip, text);
        }
        None => append_response_bytes(out, &front.responder.console_head(204, "", context, &date), b""),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_files_are_small_and_load_nothing_from_other_hosts() {
        assert!(FILES.iter().map(|(.., bytes)| bytes.len()).sum::<usize>() < 150 << 10);
        for (name, _, bytes) in FILES {
            let text = std::str::from_utf8(bytes).expect("text");
            for forbidden in ["innerHTML", "outerHTML", "insertAdjacentHTML", "document.write", "eval(", "https://"] {
                assert!(!text.contains(forbidden), "{name} contains {forbidden}");
            }
        }
    }
}
