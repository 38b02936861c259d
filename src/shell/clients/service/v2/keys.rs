//! `/v2/keys`: answers reads, proposes writes, and answers them when they are applied.
//!
//! A GET of a small node needs no allocation.

use ringd_storage::ids::UnixNanos;
use ringd_storage::payload::KeyWrite;
use ringd_storage::payload::command::Command;

use super::{admin, watch};
use crate::api::router::Method;
use crate::api::v2::error::{ApiError, ErrorCode};
use crate::api::v2::keys::{KeysRequest, event_status, parse, render_event};
use crate::api::v2::listing::{GetBody, Insertion, ListOptions, MissingValue, render_get};
use crate::api::v2::params;
use crate::core::node::admission::{ClientWrite, Obstacle};
use crate::core::outcome::{ProposalFailure, ProposalOutcome};
use crate::core::v2::{Event, Store};
use crate::core::v3::KeyValue;
use crate::metrics::{self, RequestKind};
use crate::shell::auth::access::{PermissionCheck, PermissionGrant, PermissionRequest};
use crate::shell::auth::credentials::Sender;
use crate::shell::clients::CallId;
use crate::shell::clients::call::calls::{Calls, Next};
use crate::shell::clients::call::failure::{NO_ROOM_AT_LEADER, timed_out};
use crate::shell::clients::call::responder::{AT_ONCE_BYTES, Form, ResponseContext, is_large};
use crate::shell::clients::call::results::FoundValues;
use crate::shell::clients::call::state::HttpCall;
use crate::shell::clients::call::writers::WritePurpose;
use crate::shell::clients::frontend::Frontend;
use crate::shell::clients::service::etcd::promotion;
use crate::shell::clients::service::permissions;
use crate::shell::clients::service::v2::large::{LargeResponse, TreeBody};
use crate::shell::host::clock;
use crate::shell::member::client_outbox::raft_position;
use crate::shell::memory::responses::OUT_HIGH_BYTES;
use crate::wire::http_response::{HttpDate, MEASURED_BYTES_MAX, ResponseHead};

/// A larger buffer for decoded parameters is freed after use.
const PARAMETERS_KEPT: usize = 64 << 10;

/// Serves a request with a permitted method.
pub fn serve(calls: &mut Calls, call: &HttpCall<'_>, path: &[u8], query: &[u8], out: &mut Vec<u8>) -> Next {
    let HttpCall { request, method, context, is_behind_writes, .. } = *call;
    let (front, head) = (calls.front, &request.head);
    let now = front.member.clock.wall(context.begun);
    let mut parameters = front.responder.params_scratch.borrow_mut();
    if parameters.capacity() > PARAMETERS_KEPT {
        *parameters = Vec::new();
    }

    let body = match request.body {
        Ok(body) => Ok(body),
        Err(error) if matches!(method, Method::Put | Method::Post) => match params::is_form(head.content_type) {
            Ok(true) => Err(ApiError::request(ErrorCode::InvalidForm, error.cause())),
            // Only forms have parameters. `parse` reports an invalid content type.
            Ok(false) | Err(_) => Ok(&b""[..]),
        },
        Err(_) => Ok(&b""[..]),
    };

    let parsed = body.and_then(|body| parse(method, path, query, head.content_type, body, now, &mut parameters));
    let permission =
        parsed.as_ref().map_or(PermissionRequest::alone(method), |parsed| PermissionRequest::of(method, parsed));
    // An error in a body that wasn't read is reported only to clients with the permission.
    let needs_permission = parsed.is_ok() || request.body.is_err();
    let mut sender = Sender::Guest;
    if needs_permission && front.member.node.borrow().auth().is_enabled() {
        let check = front.access.to_key(&front.member.node.borrow(), &calls.conn.caller, head, path, permission);
        match check {
            PermissionCheck::Granted(permitted) => sender = permitted,
            _ if is_behind_writes => return Next::AfterWrites,
            PermissionCheck::Denied => {
                front.responder.deny(out, context);
                return Next::Served;
            }
            PermissionCheck::Ask(plan) => return permissions::verify_password(calls, call.id, plan),
        }
    }

    let context = ResponseContext { kind: parsed.as_ref().ok().map(|request| kind(method, request)), ..context };
    let is_first_attempt = call.attempt.is_confirmed.is_none() && calls.text_values.is_none();
    let found = match calls.text_values.take().transpose() {
        Ok(found) => found,
        Err(status) => {
            front.responder.value_error(out, &status, context);
            return Next::Served;
        }
    };

    match parsed {
        Ok(KeysRequest::Write { write, no_value_on_success }) => {
            let needed = front.member.node.borrow().store().needed_for(&write);
            if found.is_none()
                && let Some(needed) = needed
                && front.member.values.read_cached(&needed, &mut Vec::new()).is_none()
            {
                // The response contains the value, so damage is reported before the write has an effect.
                return calls.read_for_text(call.id, vec![needed]);
            }
            front.member.metrics.hot.see(path);
            let form = Form::Keys { no_value: no_value_on_success };
            propose(calls, &HttpCall { context, ..*call }, form, write, sender.user(), now, out)
        }
        _ if is_behind_writes => Next::AfterWrites,
        Ok(KeysRequest::Get { path, recursive, sorted, quorum }) => {
            if is_first_attempt {
                front.member.metrics.hot.see(path);
                front.responder.count_received(context);
            }
            match call.attempt.is_confirmed {
                None if quorum => return Next::AfterRound(None),
                Some(false) => {
                    front.responder.error(out, &timed_out(front, context.begun).error(), context);
                    return Next::Served;
                }
                _ => {}
            }
            let (options, now) = (ListOptions { recursive, sorted }, if is_first_attempt { now } else { clock::now() });
            match get(front, out, path, options, now, context, &found.unwrap_or_default()) {
                GetResult::Served => return Next::Served,
                GetResult::Missing(versions) => return calls.read_for_text(call.id, versions),
                GetResult::TooLarge => {}
            }
            let body = |node| TreeBody::Get(GetBody::new(node, options, now));
            match LargeResponse::get(calls, path, context, body) {
                Ok(Some(large)) => large.begin(calls, call.id),
                Ok(None) => return Next::AfterRoom,
                Err(error) => front.responder.store_error(out, &error, context),
            }
            Next::Served
        }
        Ok(KeysRequest::Watch { recursive, stream, wait_index, .. }) => {
            if is_first_attempt {
                front.member.metrics.hot.see(path);
                front.responder.count_received(context);
            }

            let grant = PermissionGrant::new(head, path, permission, sender);
            let options = watch::WatchOptions { recursive, stream, wait_index };
            watch::begin(calls, call.id, context, grant, options, found, out)
        }
        Err(error) => {
            front.responder.error(out, &error, context);
            Next::Served
        }
    }
}

/// Proposes a write, if there is room for it.
fn propose(
    calls: &mut Calls,
    call: &HttpCall<'_>,
    form: Form,
    write: KeyWrite<'_>,
    user: Option<&str>,
    now: UnixNanos,
    out: &mut Vec<u8>,
) -> Next {
    let (front, context) = (calls.front, call.context);
    let old_value_bytes = old_value_bytes(front.member.node.borrow().store(), &write);
    // The requests of an HTTP/2 connection don't wait for each other, so many writes with large responses could exceed
    // the memory limit for responses.
    if old_value_bytes > OUT_HIGH_BYTES && !calls.transport.is_ordered() && !calls.writers.is_empty() {
        return Next::AfterRoom;
    }

    if !calls.conn.responses.admits(old_value_bytes) {
        return Next::AfterRoom;
    }

    let bytes = write.path.len() + write.value.len() + write.prev_value.map_or(0, <[u8]>::len);
    let error = match calls.admit(ClientWrite::V2(&write), bytes) {
        Ok(()) => {
            front.responder.count_received(context);
            let token = calls.expect_result(call.id, WritePurpose::Http(form, context));
            let head = &call.request.head;
            let client = calls.conn.sign(user, head.user_agent, head.trace(), front.log_clients);
            front.member.propose(token, Command::Keys(write), client, now);
            return if old_value_bytes > OUT_HIGH_BYTES { Next::ServedAlone } else { Next::Served };
        }
        Err(Obstacle::Later) => return Next::AfterRoom,
        Err(_) if call.is_behind_writes => return Next::AfterWrites,
        Err(Obstacle::DiskFull) => {
            let cause = "etcdserver: no space left for the write-ahead log; free some, and writes are accepted again";
            ApiError::request(ErrorCode::RaftInternal, cause)
        }
        Err(Obstacle::OverQuota) => ApiError::space_exceeded(),
        Err(Obstacle::PrefixFull(_) | Obstacle::Corrupt) => unreachable!("these obstacles concern only v3 keys"),
        Err(Obstacle::Overload) => ApiError::too_many_requests(),
    };

    front.responder.count_received(context);
    front.responder.error(out, &error, context);
    Next::Served
}

enum GetResult {
    Served,
    /// The response is too large to be created at once.
    TooLarge,
    /// These values must be read from the disk first.
    Missing(Vec<KeyValue>),
}

/// Answers a GET from the applied state, unless the response is too large or needs values from the disk. `read` are the values
/// that were read for this request.
fn get(
    front: &Frontend,
    out: &mut Vec<u8>,
    path: &[u8],
    options: ListOptions,
    now: UnixNanos,
    context: ResponseContext,
    read: &FoundValues,
) -> GetResult {
    let node = &*front.member.node.borrow();
    let found = node.store().get(path);
    if options.recursive {
        let (successes, failures) = &front.member.metrics.recursive_reads;
        metrics::add(if found.is_ok() { successes } else { failures }, 1);
    }

    match found {
        Ok(found) => {
            let bytes_max = if context.head_only { MEASURED_BYTES_MAX } else { AT_ONCE_BYTES };
            let bytes_max =
                if front.member.memory.responses.has_room() { bytes_max } else { bytes_max.min(OUT_HIGH_BYTES) };
            let (index, raft) = (node.store().index(), raft_position(node));
            let (begin, mut unread) = (out.len(), Vec::new());
            let is_served = front.responder.found(out, index, raft, now, context, |out| {
                let mut missing = Vec::new();
                render_get(out, &found, options, now, bytes_max, &mut missing)
                    && (missing.is_empty() || insert_values(front, out, missing, read, &mut unread))
            });
            if !unread.is_empty() {
                out.truncate(begin);
                GetResult::Missing(unread)
            } else if is_served {
                GetResult::Served
            } else {
                GetResult::TooLarge
            }
        }
        Err(error) => {
            front.responder.store_error(out, &error, context);
            GetResult::Served
        }
    }
}

/// Inserts missing values into a body. Returns false and adds versions to `unread` if their values must be read from the disk.
#[cold]
fn insert_values(
    front: &Frontend,
    out: &mut Vec<u8>,
    missing: Vec<MissingValue>,
    read: &FoundValues,
    unread: &mut Vec<KeyValue>,
) -> bool {
    if read.is_empty() && front.member.values.skips_cache() {
        unread.extend(missing.into_iter().map(|missing| missing.version));
        return false;
    }
    let mut values = Vec::with_capacity(missing.len());
    for MissingValue { version, .. } in &missing {
        match front.member.values.find(read, version) {
            Some(whole) => values.push(whole),
            None => unread.push(version.clone()),
        }
    }
    unread.is_empty() && Insertion::new(out, missing, values).write_part(out, usize::MAX).is_done()
}

/// Answers a write of the v2 API.
pub fn write_ended(
    calls: &mut Calls,
    id: CallId,
    form: Form,
    context: ResponseContext,
    outcome: ProposalOutcome,
    out: &mut Vec<u8>,
) {
    let front = calls.front;
    match (form, outcome) {
        (Form::Keys { no_value }, ProposalOutcome::V2(Ok(event))) if is_large(&event) => {
            return LargeResponse::write(calls, event, no_value, context).begin(calls, id);
        }
        (Form::Keys { no_value }, outcome) => {
            calls.write_text(id, out, |out| render_outcome(front, out, &outcome, no_value, context));
        }
        (Form::Promotion, outcome) => {
            calls.write_text(id, out, |out| promotion::render_outcome(front, out, &outcome, context));
        }
        (form, outcome) => {
            calls.write_text(id, out, |out| admin::render_outcome(&front.responder, out, &form, &outcome, context));
        }
    }
    // On HTTP/1, a write isn't a call, so `end_text` has no effect there.
    calls.end_text(id, true, out);
}

fn render_outcome(
    front: &Frontend,
    out: &mut Vec<u8>,
    outcome: &ProposalOutcome,
    no_value: bool,
    context: ResponseContext,
) {
    let error = match outcome {
        ProposalOutcome::V2(Ok(event)) => {
            let date = front.responder.date(front.member.clock.wall(front.now.get()));
            let head = event_head(front, event, context, &date);
            return front.responder.written(out, &head, context.cors, |out| render_event(out, event, no_value));
        }
        ProposalOutcome::V2(Err(error)) => return front.responder.store_error(out, error, context),
        ProposalOutcome::Failed(ProposalFailure::NotProposed) => {
            ApiError::request(ErrorCode::RaftInternal, "etcdserver: no leader")
        }
        ProposalOutcome::Failed(ProposalFailure::NoRoomAtLeader) => {
            ApiError::request(ErrorCode::RaftInternal, NO_ROOM_AT_LEADER)
        }
        ProposalOutcome::Failed(ProposalFailure::Unsupported(why) | ProposalFailure::DamagedValue(why)) => {
            ApiError::request(ErrorCode::RaftInternal, why.as_ref())
        }
        // Other results than a timeout are impossible, unless another member has forged the token of this write.
        _ => timed_out(front, context.begun).error(),
    };
    front.responder.error(out, &error, context);
}

pub(super) fn event_head<'a>(
    front: &'a Frontend,
    event: &Event,
    context: ResponseContext,
    date: &'a HttpDate,
) -> ResponseHead<'a> {
    if let Some(kind) = context.kind {
        front.member.metrics.served(kind, front.now.get().saturating_duration_since(context.begun));
    }
    let position = front.member.outbox.raft_position.get();
    front.responder.keys_head(event_status(event), context, event.index, Some(position), date)
}

/// The kind under which a request is counted.
fn kind(method: Method, request: &KeysRequest<'_>) -> RequestKind {
    match (request, method) {
        (KeysRequest::Get { quorum: true, .. }, _) => RequestKind::QuorumGet,
        (_, Method::Put) => RequestKind::Put,
        (_, Method::Post) => RequestKind::Post,
        (_, Method::Delete) => RequestKind::Delete,
        (_, Method::Head) => RequestKind::Head,
        _ => RequestKind::Get,
    }
}

/// Approximate memory that the existing value needs in the response to a write. A refresh or a failed comparison keeps
/// the value, so many small requests of this kind could cause responses of any total size. Other writes return the old
/// value only once, because they replace it, so the value only counts if it isn't in memory yet.
#[inline]
fn old_value_bytes(store: &Store, write: &KeyWrite<'_>) -> usize {
    if write.refresh || write.prev_value.is_some() {
        2 * store.value_bytes(write.path)
    } else {
        store.bytes_in_file(write.path)
    }
}
