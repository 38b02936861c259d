//! Tells the web console what its user may do with a key, and decodes values for it.
//!
//! The page sends the values, so that it shows exactly the bytes that it has read. Decoding takes time and memory in proportion
//! to their size. It therefore needs the permission to read the key, and runs on its own thread, for one request at a time.

use std::cell::OnceCell;
use std::net::IpAddr;
use std::rc::Rc;

use ringd_storage::payload::v3::{DeleteRange, KeyRange, Write};
use serde_json::json;

use super::console::reject;
use crate::api::console::{KeyRequest, KeyRoute};
use crate::api::v3::status::INVALID_TOKEN;
use crate::config::access::KeyHistory;
use crate::core::node::Node;
use crate::core::v3::auth::AccessRequest;
use crate::history::select::with_prefix_range;
use crate::shell::auth::access::{AccessControl, PermissionRequest};
use crate::shell::auth::credentials::{Api, Sender};
use crate::shell::auth::identity::Proofs;
use crate::shell::clients::call::calls::{Calls, Next};
use crate::shell::clients::call::long::Lifetime;
use crate::shell::clients::call::responder::ResponseContext;
use crate::shell::clients::call::state::HttpCall;
use crate::shell::clients::frontend::Frontend;
use crate::shell::clients::service::permissions;
use crate::shell::host::clock;
use crate::shell::host::worker::WorkerThread;
use crate::shell::net::turns::Turns;
use crate::wire::http_body::BodyError;
use crate::wire::http_response::{JSON, append_response_bytes};

/// Number of requests that wait for the thread. Each has a copy of its values. An address may take half of the places that
/// the others leave.
const WAITING_MAX: usize = 16;

/// A body in JSON, or the status and the message of an error.
type Response = Result<String, (u16, &'static str)>;

/// The thread that decodes values, and its queue. The first request starts it.
pub struct Decoder {
    turns: Turns,
    thread: OnceCell<WorkerThread>,
}

impl Default for Decoder {
    fn default() -> Self {
        Self { turns: Turns::new(1), thread: OnceCell::new() }
    }
}

impl Decoder {
    async fn run(&self, from: Option<IpAddr>, work: impl FnOnce() -> Response + Send + 'static) -> Response {
        if self.turns.waiting() + self.turns.waiting_from(from) >= WAITING_MAX {
            return Err((429, "too many values are being decoded: try again"));
        }
        let _turn = self.turns.take(from).await;
        let thread = match self.thread.get() {
            Some(thread) => thread,
            None => {
                let started = WorkerThread::start("ringd-decode");
                let started = started.map_err(|_| (503, "cannot start a thread: raise the member's limit of tasks"))?;
                self.thread.get_or_init(|| started)
            }
        };
        thread.run(work).await
    }
}

/// Serves `/ui/permissions`, `/ui/decode` and `/ui/diff`.
pub fn serve(
    calls: &mut Calls,
    call: &HttpCall<'_>,
    decoder: &'static Decoder,
    route: KeyRoute,
    query: &[u8],
    out: &mut Vec<u8>,
) -> Next {
    let (front, conn, now, context) = (calls.front, Rc::clone(&calls.conn), calls.now(), call.context);
    let request = match KeyRequest::parse(query) {
        Ok(request) => request,
        Err(why) => return respond(front, Err((400, &why)), context, out),
    };

    let node = front.member.node.borrow();
    let api = if request.is_v3 { Api::V3 } else { Api::V2 };
    if api == Api::V2 && !front.access.has_v2(&node) {
        return respond(front, Err((404, "the v2 API is turned off")), context, out);
    }

    let proofs = Proofs::of_request(&conn.caller, &call.request.head, &mut calls.last_token, now);
    let sender = api.has_auth(&node).then(|| front.access.identify(&node, api, &proofs));
    let has_wrong_token = request.is_v3 && proofs.has_token() && matches!(sender, Some(Sender::Rejected));
    let granted = match sender {
        None => Granted { read: true, write: true, history: true },
        Some(Sender::Unknown(plan)) => return permissions::verify_password(calls, call.id, plan),
        Some(sender) => Granted::to(&sender, api, &request, &front.access, &node),
    };
    drop(node);

    // This member may not know a token that another member has just created.
    if has_wrong_token && call.attempt.is_confirmed.is_none() && !calls.is_current_alone() {
        return Next::AfterRound(None);
    }
    if has_wrong_token {
        return respond(front, Err((401, &INVALID_TOKEN.message)), context, out);
    }
    if route == KeyRoute::Permissions {
        let body = json!({"write": granted.write, "history": granted.history});
        return respond(front, Ok(body.to_string()), context, out);
    }

    let body = match call.request.body {
        _ if !granted.read => return respond(front, Err((403, "no permission to read this key")), context, out),
        Err(BodyError::TooLarge) => return respond(front, Err((413, "the values are too large")), context, out),
        Err(error) => return respond(front, Err((400, error.cause())), context, out),
        Ok(body) => body.to_vec(),
    };
    let decoded = decoder.run(conn.address.get(), move || {
        if route == KeyRoute::Diff { request.diff(&body).map_err(|why| (400, why)) } else { Ok(request.decode(&body)) }
    });
    calls.respond_after(call, Lifetime::Bounded, decoded, move |response, out| {
        respond(front, response, context, out);
    });
    Next::Served
}

/// What a client may do with a key, or with all keys below a prefix.
struct Granted {
    read: bool,
    write: bool,
    history: bool,
}

impl Granted {
    /// The permissions in an API that has auth.
    fn to(sender: &Sender, api: Api, request: &KeyRequest, access: &AccessControl, node: &Node) -> Self {
        let KeyRequest { key, is_prefix, .. } = request;
        let of_range = |range: KeyRange<'_>| {
            let deletion = Write::DeleteRange(DeleteRange { range, prev_kv: false });
            [AccessRequest::Read(range), AccessRequest::StrictWrite(&deletion)]
                .map(|wanted| node.mvcc().authorize(sender.by(node), wanted).is_ok())
        };
        let [read, write] = match api {
            Api::V3 if *is_prefix => with_prefix_range(key, of_range),
            Api::V3 => of_range(KeyRange::one(key)),
            Api::V2 => [PermissionRequest::reading(*is_prefix), PermissionRequest::writing(*is_prefix)]
                .map(|wanted| access.allows(node, sender, &absolute(key), wanted)),
        };

        let history = read && (access.key_history(node) == KeyHistory::Readers || sender.is_root(api, node));
        Self { read, write, history }
    }
}

/// Paths of the v2 API begin with a slash, and contain no empty names.
fn absolute(path: &[u8]) -> Vec<u8> {
    let mut path = [b"/", path].concat();
    path.dedup_by(|byte, before| [*byte, *before] == *b"//");
    path
}

fn respond(
    front: &Frontend,
    response: Result<String, (u16, &str)>,
    context: ResponseContext,
    out: &mut Vec<u8>,
) -> Next {
    match response {
        Ok(body) => {
            let date = front.responder.date(clock::now());
            append_response_bytes(out, &front.responder.console_head(200, JSON, context, &date), body.as_bytes());
        }
        Err((status, why)) => reject(front, out, status, why, context),
    }
    Next::Served
}
