//! `/history` and `/history/at`: who changed a key, and what the key was at an earlier time.
//!
//! 1. A client needs permission to read the keys. Users, addresses and programs are shown only to root if authentication is
//!    enabled.
//! 2. While a client doesn't read, the next part of the response isn't fetched from the thread for searches.

use std::rc::Rc;

use crate::api::history::{error_line, parse};
use crate::shell::auth::history_access::{HistoryReader, Obstacle};
use crate::shell::auth::identity::Proofs;
use crate::shell::clients::CallId;
use crate::shell::clients::call::calls::{Calls, Next};
use crate::shell::clients::call::responder::ResponseContext;
use crate::shell::clients::call::results::WorkResult;
use crate::shell::clients::call::state::{HistoryResponse, HttpCall, ResponseFormat, State};
use crate::shell::clients::frontend::Frontend;
use crate::shell::clients::service::permissions;
use crate::shell::host::clock;
use crate::shell::searches::{SearchPart, SearchParts};
use crate::wire::http_response::{JSON, JSON_LINES, ResponseHead, begin_stream};

const LOST_PERMISSION: &str = "the permission to read these keys has ended";

/// Serves `/history/at` if `is_past` is set, and `/history` otherwise.
pub fn serve(calls: &mut Calls, call: &HttpCall<'_>, is_past: bool, query: &[u8], out: &mut Vec<u8>) -> Next {
    let (front, head, context) = (calls.front, &call.request.head, call.context);
    let mut request = match parse(query, is_past, calls.now()) {
        Ok(request) => request,
        Err(message) => return reject(front, 400, &message, context, out),
    };
    let (now, conn) = (calls.now(), Rc::clone(&calls.conn));
    let proofs = Proofs::of_request(&conn.caller, head, &mut calls.last_token, now);
    let identified = HistoryReader::identify(&front.access, &front.member.node.borrow(), &proofs, &mut request);
    let reader = match identified {
        Ok(reader) => reader,
        Err(Obstacle::Verify(plan)) => return permissions::verify_password(calls, call.id, plan),
        Err(Obstacle::TurnedOff(message)) => return reject(front, 404, message, context, out),
        // This member may not know the latest permissions.
        Err(Obstacle::Rejected(..)) if call.attempt.is_confirmed.is_none() && !calls.is_current_alone() => {
            return Next::AfterRound(None);
        }
        Err(Obstacle::Rejected(status, message)) => return reject(front, status, message, context, out),
    };
    let state_bytes = front.member.node.borrow().memory();
    let name = reader.name(conn.caller.certificate_user().map(|user| &**user), conn.address.get());
    match front.searches.begin(request, &name, state_bytes) {
        Err((status, message)) => reject(front, status, &message, context, out),
        Ok((parts, client)) => {
            let response = HistoryResponse { reader, _client: client, parts: None, framing: None };
            calls.start(call.id, ResponseFormat::Http(context), State::SearchingHistory(Box::new(response)));
            wait_for_part(calls, call.id, parts);
            Next::Served
        }
    }
}

fn reject(front: &Frontend, status: u16, message: &str, context: ResponseContext, out: &mut Vec<u8>) -> Next {
    front.responder.page(out, status, JSON, &error_line(message), context);
    Next::Served
}

fn wait_for_part(calls: &Calls, id: CallId, mut parts: SearchParts) {
    calls.start_work(id, async move {
        let part = parts.next().await;
        WorkResult::History(Box::new((parts, part)))
    });
}

/// Continues when the client can receive more.
pub fn resume(calls: &mut Calls, id: CallId) {
    let Some(State::SearchingHistory(response)) = calls.state(id) else { return };
    if let Some(parts) = response.parts.take() {
        wait_for_part(calls, id, parts);
    }
}

/// Ends a search whose client has lost the permission, also while no part arrives.
pub fn check_permission(calls: &mut Calls, id: CallId, out: &mut Vec<u8>) {
    let front = calls.front;
    let Some(State::SearchingHistory(response)) = calls.state(id) else { return };
    if !response.reader.is_permitted(&front.access, &front.member.node.borrow()) {
        fail(calls, id, 403, LOST_PERMISSION, out);
    }
}

/// Sends a part of the response. `None` is the end.
pub fn part_arrived(
    calls: &mut Calls,
    id: CallId,
    (parts, part): (SearchParts, Option<SearchPart>),
    out: &mut Vec<u8>,
) {
    let front = calls.front;
    let Some(&ResponseFormat::Http(context)) = calls.get(id).map(|call| &call.format) else { return };
    let Some(State::SearchingHistory(response)) = calls.state(id) else { return };
    let is_permitted = response.reader.is_permitted(&front.access, &front.member.node.borrow());
    let mut framing = response.framing;
    let lines = match part {
        Some(SearchPart::Lines(lines)) if is_permitted => lines,
        Some(SearchPart::Lines(_)) => return fail(calls, id, 403, LOST_PERMISSION, out),
        Some(SearchPart::Failed(status, message)) => return fail(calls, id, status, &message, out),
        None => match framing {
            Some(framing) => {
                calls.write_text(id, out, |out| framing.finish(out));
                return calls.end_text(id, !framing.must_close(), out);
            }
            None => return fail(calls, id, 500, "the search has ended without a result", out),
        },
    };
    calls.write_text(id, out, |out| {
        let framing = framing.get_or_insert_with(|| {
            let date = front.responder.date(clock::now());
            let head =
                ResponseHead { content_type: JSON_LINES, nosniff: true, ..front.responder.head(200, context, &date) };
            begin_stream(out, &head)
        });
        framing.append(out, |out| out.extend_from_slice(&lines));
    });
    let has_room = calls.room(id, out) > 0;
    let Some(State::SearchingHistory(response)) = calls.state(id) else { return };
    response.framing = framing;
    if has_room {
        wait_for_part(calls, id, parts);
    } else {
        response.parts = Some(parts);
        calls.continue_with_room(id);
    }
}

/// Ends a response with an error.
pub fn fail(calls: &mut Calls, id: CallId, status: u16, message: &str, out: &mut Vec<u8>) {
    let front = calls.front;
    let Some(&ResponseFormat::Http(context)) = calls.get(id).map(|call| &call.format) else { return };
    let Some(State::SearchingHistory(response)) = calls.state(id) else { return };
    let Some(framing) = response.framing else {
        calls.write_text(id, out, |out| drop(reject(front, status, message, context, out)));
        return calls.end_text(id, context.keep_alive, out);
    };
    calls.write_text(id, out, |out| {
        framing.append(out, |out| out.extend_from_slice(&error_line(message)));
        framing.finish(out);
    });
    calls.end_text(id, !framing.must_close(), out);
}
