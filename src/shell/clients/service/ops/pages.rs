//! Members, versions, redirects and error pages.

use ringd_storage::ids::RaftIndex;

use crate::api::router::{Method, MethodVerdict, Route};
use crate::api::v2::members;
use crate::api::{admin, peer_members};
use crate::shell::clients::call::state::HttpCall;
use crate::shell::clients::frontend::Frontend;
use crate::shell::host::clock;
use crate::shell::member::client_outbox::raft_position;
use crate::wire::http_response::{HTML, JSON, ResponseHead, TEXT, append_response, append_response_bytes};
use crate::wire::peer_headers::{StartHeaders, render_process_info};

/// Serves a request that needs only the applied state.
pub fn serve(front: &Frontend, call: &HttpCall<'_>, route: &Route<'_>, out: &mut Vec<u8>) {
    let HttpCall { method, context, .. } = *call;
    let responder = &front.responder;
    let date = responder.date(clock::now());
    if method == Method::Options {
        append_response_bytes(out, &responder.head(200, context, &date), b"");
        return;
    }

    if let MethodVerdict::NotAllowed { allow } = route.check_method(method) {
        let head = ResponseHead { allow, content_type: TEXT, nosniff: true, ..responder.head(405, context, &date) };
        append_response_bytes(out, &head, b"Method Not Allowed\n");
        return;
    }

    let node = front.member.node.borrow();
    let json = ResponseHead { content_type: JSON, ..responder.head(200, context, &date) };
    let of_cluster = ResponseHead { cluster_id: Some(responder.cluster_id()), ..json };
    let peer_lines = || {
        let info = node.process_info(node.config().id, None);
        let start = StartHeaders { token: Some(front.cluster_token), has_run: info.is_rejoining, archive_end: None };
        start.render() + &render_process_info(&info)
    };
    match route {
        Route::Members if method == Method::Get => {
            append_response(out, &of_cluster, |out| members::render_list(out, node.members()));
        }
        // The same response as that of a member without a log (`pre_start.rs`).
        Route::PeerMembers if node.standing(node.config().id).last_index == RaftIndex::ZERO => {
            append_response(out, &ResponseHead { status: 503, lines: &peer_lines(), ..of_cluster }, |out| {
                admin::render_version(out, &front.etcd_version, "")
            });
        }
        Route::PeerMembers => {
            // etcd sends no term, and a new member recognizes a trial by that.
            let raft = (!node.is_trial_current()).then(|| raft_position(&node));
            let head = ResponseHead { raft, lines: &peer_lines(), ..of_cluster };
            append_response(out, &head, |out| peer_members::render(out, node.known_members()));
        }
        Route::MembersLeader if method == Method::Get => match node.members().get(node.leader()) {
            Some(leader) => append_response(out, &of_cluster, |out| members::render_one(out, leader)),
            None => {
                let head = ResponseHead { status: 503, ..of_cluster };
                append_response(out, &head, |out| members::render_message(out, "During election"));
            }
        },
        Route::Member(_) if method == Method::Get => {
            let head = ResponseHead { status: 404, ..of_cluster };
            append_response(out, &head, |out| members::render_message(out, "Not found"));
        }
        Route::Machines => {
            let head = ResponseHead { content_type: TEXT, ..responder.head(200, context, &date) };
            append_response(out, &head, |out| members::render_machines(out, node.members()));
        }
        Route::Version => {
            append_response(out, &json, |out| {
                admin::render_version(out, &front.reported_version(), node.cluster_version())
            });
        }
        Route::Redirect(location) => {
            let mut head = ResponseHead { location: Some(location), ..responder.head(301, context, &date) };
            if matches!(method, Method::Get | Method::Head) {
                head.content_type = HTML;
                append_response(out, &head, |out| moved_page(out, location));
            } else {
                append_response_bytes(out, &head, b"");
            }
        }
        _ => {
            // etcd's JSON gateway has its own error page.
            let text = if let Route::Gateway(_) = route { "Not Found\n" } else { "404 page not found\n" };
            responder.page(out, 404, TEXT, text.as_bytes(), context);
        }
    }
}

/// Go's page for a redirect.
fn moved_page(out: &mut Vec<u8>, location: &[u8]) {
    out.extend_from_slice(b"<a href=\"");
    for &byte in location {
        match byte {
            b'&' => out.extend_from_slice(b"&amp;"),
            b'<' => out.extend_from_slice(b"&lt;"),
            b'>' => out.extend_from_slice(b"&gt;"),
            b'"' => out.extend_from_slice(b"&#34;"),
            b'\'' => out.extend_from_slice(b"&#39;"),
            plain => out.push(plain),
        }
    }
    out.extend_from_slice(b"\">Moved Permanently</a>.\n\n");
}
