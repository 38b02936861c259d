//! HTTP/1 connections, and websockets.
//!
//! 1. Responses have the order of the requests. A read sees all earlier writes of its connection, because it is served
//!    after they were answered.
//! 2. All buffers are limited: the input by the limits for requests, and the output by [`OUT_HIGH_BYTES`] plus one
//!    response.

use super::state::{OpenWebsocket, Transport};
use super::{Opening, Progress};
use crate::api::v3::rpc::Method;
use crate::metrics;
use crate::shell::clients::call::calls::Next;
use crate::shell::clients::call::long::Lifetime;
use crate::shell::clients::call::session::{Session, Slice};
use crate::shell::clients::call::state::{Attempt, HttpCall, ResponseFormat, State};
use crate::shell::clients::service::routes;
use crate::shell::clients::service::v2::large::LargeResponse;
use crate::shell::memory::requests::FREE_BYTES;
use crate::shell::memory::requests::RequestMemory;
use crate::shell::memory::reservation::Reservation;
use crate::shell::memory::responses::OUT_HIGH_BYTES;
use crate::shell::net::deadlines::Phase;
use crate::shell::net::input::Input;
use crate::shell::net::listen::Audience;
use crate::wire::http_body::{ReaderAction, RequestReader};
use crate::wire::http_request::RequestError;
use crate::wire::http_response::{CONTINUE, TOO_MANY_BODIES};
use crate::wire::peer_handshake::{is_handshake, parse_request};
use crate::wire::peer_headers::parse_process_info;
use crate::wire::websocket::{Websocket, WebsocketEvent};

/// Maximum number of a connection's writes in progress. Further requests wait in the input buffer.
const WRITES_PENDING_MAX: usize = 256;
/// Maximum input behind a request in progress. The rest stays in the socket. If the call must keep reading to notice
/// that its client has left, the connection is reset at this limit instead.
const INPUT_BEHIND_MAX: usize = 64 << 10;

/// Processes results and input.
pub fn step(session: &mut Session, input: &mut Input, out: &mut Vec<u8>) -> Progress {
    session.process_results(out);
    let is_closing = session.calls.front.is_closing(session.calls.conn.audience);
    if session.calls.len() > 0 {
        session.check_time(is_closing, out);
    }

    let mut slice = Slice::default();
    let progress = take_requests(session, input, is_closing, out, &mut slice);
    let had_call = session.calls.len() > 0;
    if !had_call && session.calls.leftovers.is_empty() {
        return if session.has_results() { Progress::Continue { reads: false } } else { progress };
    }

    let is_done = session.work(out, &mut slice).is_done();
    session.schedule_check(1);
    match progress {
        // The call has ended, so that the next request can be served.
        Progress::Wait { .. } if had_call && session.calls.len() == 0 => Progress::Continue { reads: false },
        Progress::Wait { reads } if !is_done => Progress::Continue { reads },
        progress => progress,
    }
}

/// Serves the requests in the input until something must be awaited.
fn take_requests(
    session: &mut Session,
    input: &mut Input,
    is_closing: bool,
    out: &mut Vec<u8>,
    slice: &mut Slice,
) -> Progress {
    loop {
        let calls = &mut session.calls;
        let (front, has_writes) = (calls.front, !calls.writers.is_empty());
        let Transport::Http1(http) = &mut calls.transport else { return Progress::Http2 };
        if http.is_broken {
            return Progress::Reset;
        }
        if http.websocket.is_some() {
            return take_messages(session, input, out);
        }

        if let Some(id) = http.current() {
            let ends_with_client = http.ends_with_client;
            if calls.conn.requests.share.bytes() > 0 {
                // The input buffer no longer counts towards the memory limit for bodies, only what the call holds.
                calls.conn.requests.recount();
            }
            return match calls.state(id) {
                Some(state) if state.is::<LargeResponse>() => Progress::Wait { reads: false },
                _ if !ends_with_client => Progress::Wait { reads: false },
                // Only reading tells whether the client has left.
                _ if input.len() < INPUT_BEHIND_MAX => Progress::Wait { reads: true },
                Some(State::WaitingText(_)) => Progress::Wait { reads: false },
                _ => {
                    tracing::debug!("closed a connection with too many requests behind a call");
                    Progress::Reset
                }
            };
        }

        if http.is_last {
            return if has_writes { Progress::Wait { reads: false } } else { Progress::Close };
        }
        http.waits_for_writes &= has_writes;
        if http.waits_for_writes || calls.writers.len() >= WRITES_PENDING_MAX {
            return Progress::Wait { reads: false };
        }
        if out.len() >= OUT_HIGH_BYTES || slice.is_over() {
            return Progress::Continue { reads: false };
        }

        let body_limit = |head: &_| routes::body_limit(front, &calls.conn, head);
        match http.reader.next_wanted(input.unread(), &front.limits.http1, body_limit) {
            ReaderAction::Request(request) => {
                calls.conn.deadline.serve();
                let first =
                    Attempt { begun: calls.early_arrival.take().unwrap_or(front.now.get()), is_confirmed: None };
                let (id, attempt) = (http.next_id(), http.attempt.take().unwrap_or(first));
                let keep_alive = request.keep_alive && !is_closing;
                let mut call = HttpCall::new(front, &calls.conn, id, &request, attempt);
                call.context.keep_alive = keep_alive;
                call.is_behind_writes = has_writes;
                let next = routes::serve(calls, &call, out);

                let Transport::Http1(http) = &mut calls.transport else { return Progress::Http2 };
                http.ends_with_client = !matches!(next, Next::AfterRound(_) | Next::AfterRoom);
                match next {
                    Next::Served | Next::ServedAlone | Next::Close => {
                        input.advance(http.reader.served());
                        http.waits_for_writes = matches!(next, Next::ServedAlone);
                        http.is_last |= !keep_alive || matches!(next, Next::Close);
                    }
                    Next::Json(call) => {
                        input.advance(http.reader.served());
                        if call.body.is_none() {
                            let memory = Reservation::empty(&calls.conn.requests);
                            http.websocket =
                                Some(Box::new(open_websocket(call.method, front.limits.v3.json_bytes_max(), memory)));
                        }
                        session.start_json(id, *call, out);
                    }
                    Next::MemberStream if !is_handshake(request.head.path, request.head.upgrade) => {
                        return Progress::MemberStream(Opening::Etcd);
                    }
                    Next::MemberStream => {
                        let (request, _) = input.unread().split_at(http.reader.served());
                        let Some(handshake) = parse_request(request) else {
                            out.extend_from_slice(RequestError::Malformed("peer handshake").response());
                            return Progress::Close;
                        };
                        let opening = Opening::Ringd(Box::new((handshake, parse_process_info(request))));
                        input.advance(request.len());
                        return Progress::MemberStream(opening);
                    }
                    Next::AfterWrites => {
                        http.attempt = Some(attempt);
                        return Progress::Wait { reads: false };
                    }
                    _ if has_writes => {
                        http.attempt = Some(attempt);
                        return Progress::Wait { reads: false };
                    }
                    next => {
                        // The request stays in the input buffer.
                        let memory = calls.reserve_request(input.len()).ok();
                        calls.start(id, ResponseFormat::Http, State::WaitingText(attempt)).request_memory = memory;
                        session.wait(id, &next);
                    }
                }
            }
            ReaderAction::Decode => http.reader.decode(input.unread_mut()),
            ReaderAction::Refuse(RequestError::Http2Preface) if calls.conn.audience != Audience::Members => {
                return Progress::Http2;
            }
            _ if has_writes => return Progress::Wait { reads: false },
            ReaderAction::Refuse(error) => {
                out.extend_from_slice(error.response());
                return Progress::Close;
            }
            ReaderAction::NeedMore { send_continue, total } => {
                http.owes_continue |= send_continue;
                let requests = &calls.conn.requests;
                input.expect_rest(&mut http.reader, requests, total);
                if requests.share.is_stalled() && requests.share.bytes() > 0 {
                    return reject_body(session, input, out);
                }
                if !requests.may_receive() {
                    // The client isn't to blame for this time.
                    calls.conn.deadline.serve();
                    return Progress::Wait { reads: false };
                }

                if is_closing && !http.reader.is_inside_request(input.unread()) {
                    return Progress::Close;
                }
                if std::mem::take(&mut http.owes_continue) {
                    out.extend_from_slice(CONTINUE);
                }
                calls.conn.deadline.enter(awaited(&http.reader, input.unread()), front.second.get());
                return Progress::Wait { reads: true };
            }
        }
    }
}

/// Whether the current call continues when the client closes its side of the connection, because the client may still
/// read the response. Calls that could last forever end, because the client has probably left.
pub fn responses_after_end(session: &mut Session) -> bool {
    let calls = &mut session.calls;
    let Transport::Http1(http) = &calls.transport else { return false };
    let current = http.current().filter(|_| http.websocket.is_none() && calls.front.is_ready());
    current.and_then(|id| calls.state(id)).is_some_and(|state| match state {
        State::KeepingAlive(renewals) => renewals.is_client_done,
        state => state.lifetime() == Lifetime::Bounded,
    })
}

fn awaited(reader: &RequestReader, input: &[u8]) -> Phase {
    if reader.is_inside_body() {
        Phase::Body
    } else if reader.is_inside_request(input) {
        Phase::Head
    } else {
        Phase::Idle
    }
}

/// Rejects an incomplete body, because its client sends nothing while others wait for the memory.
#[cold]
fn reject_body(session: &Session, input: &mut Input, out: &mut Vec<u8>) -> Progress {
    metrics::add(&session.calls.front.member.metrics.bodies_refused, 1);
    out.extend_from_slice(TOO_MANY_BODIES);
    // The rest of the body is discarded when it arrives.
    *input = Input::default();
    session.calls.conn.requests.count_input(0);
    Progress::Close
}

fn open_websocket(method: Method, message_bytes_max: usize, memory: RequestMemory) -> OpenWebsocket {
    OpenWebsocket {
        parser: Websocket::new(message_bytes_max),
        method,
        has_request: false,
        is_receiving: true,
        is_converting: false,
        memory,
    }
}

/// Passes the messages of a websocket to its call. The websocket ends with the call.
fn take_messages(session: &mut Session, input: &mut Input, out: &mut Vec<u8>) -> Progress {
    loop {
        let calls = &mut session.calls;
        let Transport::Http1(http) = &mut calls.transport else { return Progress::Http2 };
        let current = http.current();
        let Some(websocket) = &mut http.websocket else { return Progress::Close };
        let Some(id) = current else {
            websocket.parser.finish(out);
            return Progress::Close;
        };

        if websocket.is_converting {
            return Progress::Wait { reads: input.len() < INPUT_BEHIND_MAX };
        }
        if calls.watching.requests_left == 0 {
            return Progress::Continue { reads: false };
        }
        let mut unread = input.unread();
        let event = websocket.parser.next(&mut unread, out);
        let used = input.len() - unread.len();
        input.advance(used);

        match event {
            WebsocketEvent::NeedMore => {
                let requests = &calls.conn.requests;
                requests.share.note_progress(used);
                let is_stalled = requests.share.is_stalled() && websocket.parser.held() > FREE_BYTES;
                if is_stalled || websocket.memory.try_resize(websocket.parser.held()).is_err() {
                    metrics::add(&calls.front.member.metrics.bodies_refused, 1);
                    websocket.parser.put_off(out);
                    return Progress::Close;
                }
                return Progress::Wait { reads: requests.may_receive() };
            }
            WebsocketEvent::End => return Progress::Close,
            WebsocketEvent::Message(json) if websocket.is_receiving && !json.trim_ascii().is_empty() => {
                let method = websocket.method;
                session.convert_json(id, method, json, out);
            }
            WebsocketEvent::Message(_) => {}
        }
    }
}
