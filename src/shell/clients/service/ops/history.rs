//! `/history` and `/history/at`: who changed a key, and what the key was at an earlier time.
//!
//! 1. A client needs permission to read the keys. Users, addresses and programs are shown only to root if authentication is
//!    enabled.
//! 2. While a client doesn't read, the next part of the response isn't fetched from the thread for searches.

use std::rc::Rc;

use crate::api::history::{HistoryRequest, error_line, parse_with_view};
use crate::api::undo;
use crate::api::v3::status::STOPPED;
use crate::history::undo::read_plan;
use crate::history::view::HistoryView;
use crate::shell::auth::history_access::{HistoryReader, Obstacle};
use crate::shell::auth::identity::Proofs;
use crate::shell::clients::CallId;
use crate::shell::clients::call::calls::{Calls, Next};
use crate::shell::clients::call::long::{Flow, Lifetime, LongCall, Wakeup};
use crate::shell::clients::call::responder::ResponseContext;
use crate::shell::clients::call::state::HttpCall;
use crate::shell::clients::call::task::Task;
use crate::shell::clients::frontend::Frontend;
use crate::shell::clients::service::permissions;
use crate::shell::host::clock;
use crate::shell::searches::ReadPast;
use crate::shell::searches::SearchClient;
use crate::shell::searches::{SearchPart, SearchParts};
use crate::wire::http_response::StreamFraming;
use crate::wire::http_response::{JSON, JSON_LINES, ResponseHead, begin_stream};

const LOST_PERMISSION: &str = "the permission to read these keys has ended";
const NO_QUORUM: &str = "this member can't reach a quorum, which a restore needs: ask another one";

/// Serves `/history/at` if `is_past` is set, and `/history` otherwise.
pub fn serve(calls: &mut Calls, call: &HttpCall<'_>, is_past: bool, query: &[u8], out: &mut Vec<u8>) -> Next {
    let (front, head, context) = (calls.front, &call.request.head, call.context);
    let mut view = HistoryView::default();
    let parsed = if is_past && undo::is_requested(query) {
        undo::parse(query, calls.now()).map(|(request, options)| (request, Some(options)))
    } else {
        parse_with_view(query, is_past, calls.now(), (!is_past).then_some(&mut view)).map(|request| (request, None))
    };
    let (mut request, mut undo) = match parsed {
        Ok(parsed) => parsed,
        Err(message) => return reject(front, 400, &message, context, out),
    };

    let (now, conn) = (calls.now(), Rc::clone(&calls.conn));
    let proofs = Proofs::of_request(&conn.caller, head, &mut calls.last_token, now);
    let identified = HistoryReader::identify(&front.access, &front.member.node.borrow(), &proofs, &mut request);
    let mut reader = match identified {
        Ok(reader) => reader,
        Err(Obstacle::Verify(plan)) => return permissions::verify_password(calls, call.id, plan),
        Err(Obstacle::TurnedOff(message)) => return reject(front, 404, message, context, out),
        // This member may not know the latest permissions.
        Err(Obstacle::Rejected(..)) if call.attempt.is_confirmed.is_none() && !calls.is_current_alone() => {
            return Next::AfterRound(None);
        }
        Err(Obstacle::Rejected(status, message)) => return reject(front, status, message, context, out),
    };

    if let Some(within @ Some(_)) = undo.as_mut().map(undo::UndoOptions::dependents_within) {
        *within = reader.widen(&front.access, &front.member.node.borrow());
    }

    let state_bytes = front.member.node.borrow().memory();
    let name = reader.name(conn.caller.certificate_user().map(|user| &**user), conn.address.get());
    let begun = match (request, undo) {
        // A plan has to include all acknowledged writes.
        (HistoryRequest::PastKeys(query), Some(options)) => match call.attempt.is_confirmed {
            None if !calls.is_current_alone() => return Next::AfterRound(None),
            Some(false) => Err((503, NO_QUORUM.to_owned())),
            None | Some(true) => {
                let read: ReadPast =
                    Box::new(move |dirs, bounds, is_wanted| read_plan(dirs, bounds, &query, &options, is_wanted));
                front.searches.begin_replay(read, &name, state_bytes)
            }
        },
        (request, _) => front.searches.begin(request, view, &name, state_bytes),
    };

    match begun {
        Err((status, message)) => reject(front, status, &message, context, out),
        Ok((parts, client)) => {
            let next = NextPart::request(calls, call.id, parts);
            calls
                .begin_http(call.id, Box::new(HistorySearch { reader, _client: client, next, context, framing: None }));
            Next::Served
        }
    }
}

fn reject(front: &Frontend, status: u16, message: &str, context: ResponseContext, out: &mut Vec<u8>) -> Next {
    front.responder.page(out, status, JSON, &error_line(message), context);
    Next::Served
}

/// The response to a search in the history of keys.
pub struct HistorySearch {
    reader: HistoryReader,
    /// The search ends together with the call.
    _client: SearchClient,
    next: NextPart,
    context: ResponseContext,
    /// Set when the head of the response was written.
    framing: Option<StreamFraming>,
}

enum NextPart {
    /// The task returns `None` at the end of the response.
    Requested(Task<(SearchParts, Option<SearchPart>)>),
    /// The client has no room for it.
    Postponed(SearchParts),
}

impl NextPart {
    fn request(calls: &Calls, id: CallId, mut parts: SearchParts) -> Self {
        Self::Requested(Task::spawn(calls, id, async move {
            let part = parts.next().await;
            (parts, part)
        }))
    }
}

impl LongCall for HistorySearch {
    fn lifetime(&self) -> Lifetime {
        Lifetime::Endless
    }

    fn resume(mut self: Box<Self>, calls: &mut Calls, id: CallId, wakeup: Wakeup, out: &mut Vec<u8>) -> Flow {
        match wakeup {
            Wakeup::Task => self.send_part(calls, id, out),
            Wakeup::Room => {
                if let NextPart::Postponed(parts) = self.next {
                    self.next = NextPart::request(calls, id, parts);
                }
                Flow::Wait(self)
            }
            Wakeup::Permissions if self.is_permitted(calls.front) => Flow::Wait(self),
            Wakeup::Permissions => self.fail(calls, id, 403, LOST_PERMISSION, out),
            Wakeup::Interrupt(status) if status == STOPPED => self.fail(calls, id, 503, "the server stops", out),
            Wakeup::Interrupt(status) => self.fail(calls, id, 503, &status.message, out),
            _ => Flow::Wait(self),
        }
    }
}

impl HistorySearch {
    fn is_permitted(&mut self, front: &Frontend) -> bool {
        self.reader.is_permitted(&front.access, &front.member.node.borrow())
    }

    /// Sends the part that has arrived, and requests the next one if the client has room for it.
    fn send_part(mut self: Box<Self>, calls: &mut Calls, id: CallId, out: &mut Vec<u8>) -> Flow {
        let front = calls.front;
        let NextPart::Requested(task) = &self.next else { unreachable!("only a requested part arrives") };
        let (parts, part) = task.take_result();
        let lines = match (part, self.framing) {
            (Some(SearchPart::Lines(lines)), _) if self.is_permitted(front) => lines,
            (Some(SearchPart::Lines(_)), _) => return self.fail(calls, id, 403, LOST_PERMISSION, out),
            (Some(SearchPart::Failed(status, message)), _) => return self.fail(calls, id, status, &message, out),
            (None, None) => return self.fail(calls, id, 500, "the search has ended without a result", out),
            (None, Some(framing)) => return finish(calls, id, framing, out),
        };

        calls.write_text(id, out, |out| {
            let framing = self.framing.get_or_insert_with(|| {
                let date = front.responder.date(clock::now());
                let head = front.responder.head(200, self.context, &date);
                begin_stream(out, &ResponseHead { content_type: JSON_LINES, nosniff: true, ..head })
            });
            framing.append(out, |out| out.extend_from_slice(&lines));
        });

        if calls.room(id, out) == 0 {
            self.next = NextPart::Postponed(parts);
            return Flow::WaitForRoom(self);
        }
        self.next = NextPart::request(calls, id, parts);
        Flow::Wait(self)
    }

    /// Ends the response with an error, which is its last line if the head was sent.
    fn fail(&self, calls: &mut Calls, id: CallId, status: u16, message: &str, out: &mut Vec<u8>) -> Flow {
        let front = calls.front;
        let Some(framing) = self.framing else {
            calls.write_text(id, out, |out| drop(reject(front, status, message, self.context, out)));
            calls.end_text(id, self.context.keep_alive, out);
            return Flow::Done;
        };
        calls.write_text(id, out, |out| framing.append(out, |out| out.extend_from_slice(&error_line(message))));
        finish(calls, id, framing, out)
    }
}

fn finish(calls: &mut Calls, id: CallId, framing: StreamFraming, out: &mut Vec<u8>) -> Flow {
    calls.write_text(id, out, |out| framing.finish(out));
    calls.end_text(id, !framing.must_close(), out);
    Flow::Done
}
