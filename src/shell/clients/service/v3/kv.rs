//! The KV service.
//!
//! Reads of many keys are collected and sent in parts. Waiting responses refer to keys in the store instead of copying
//! them.

use std::collections::VecDeque;
use std::time::Instant;

use ringd_storage::codec;
use ringd_storage::payload::AlarmKind;
use ringd_storage::payload::v3::{Op, Txn, Write};

use crate::api::v3::kv;
use crate::api::v3::method::Method;
use crate::api::v3::response::{Origin, ResponsePieces, fits, push_response, range_key_bytes};
use crate::api::v3::status::{self, Code, Status};
use crate::config::REQUEST_BYTES_MAX;
use crate::core::event::{ProposalFailure, ProposalOutcome};
use crate::core::log_manager::{Admission, SizeChange, WriteRejection};
use crate::core::node::Node;
use crate::core::step::Step;
use crate::core::v3::auth::AccessRequest;
use crate::core::v3::{KeyValue, Response, TxnReader, growth_max, is_read_only};
use crate::metrics;
use crate::shell::clients::CallId;
use crate::shell::clients::call::calls::{CallResult, Calls, Next, in_name_of};
use crate::shell::clients::call::state::{LongResponse, RangeStream, State};
use crate::shell::clients::call::writers::WritePurpose;
use crate::shell::clients::frontend::Frontend;
use crate::shell::clients::service::permissions;
use crate::shell::clients::service::v2::keys;

/// Number of keys that are processed at once, which takes about a tenth of a millisecond.
pub const KEYS_AT_ONCE: usize = 1000;
/// Longer responses are sent in parts of about this size.
const PART_BYTES: usize = 32 << 10;
/// Longer transactions are encoded to measure their log entry, which can be twice as long as the message.
const MEASURED_BYTES_MIN: usize = 1 << 20;
/// Maximum size of a message of `RangeStream`, unless a single key is larger. Most clients accept 4 MiB.
const STREAM_PART_BYTES: usize = 512 << 10;
/// Size of the values that are read from the disk at the same time for a long response.
const READ_AHEAD_BYTES: usize = 256 << 10;

/// The response to a read that would need too much memory, because most values are on disk.
const SORTS_TOO_MUCH: Status = Status::fixed(
    Code::ResourceExhausted,
    "the values to sort exceed --ringd-answers-bytes: set a limit, or sort the keys in the client",
);

/// The end of a stream of the current state whose revision is lost. Its keys can't be combined with those of a later one.
const STREAM_OUTDATED: Status = Status::fixed(
    Code::Unavailable,
    "the revision of this stream is no longer available, because the client or the member fell too far behind: try again",
);

/// The header fields that all responses have in common.
pub fn origin(front: &Frontend) -> Origin {
    let node = front.member.node.borrow();
    let config = node.config();
    Origin { cluster: config.cluster, member: config.id, term: node.term() }
}

/// Counts a request for the list of frequently used prefixes.
fn count_prefix(calls: &Calls, key: &[u8]) {
    // A range of all keys starts with the key `\0`, which is not a real prefix.
    if key != b"\0" {
        calls.front.member.metrics.hot_v3.see(key);
    }
}

/// The key under which a transaction is counted.
fn first_key<'a>(txn: &Txn<'a>) -> Option<&'a [u8]> {
    let compared = txn.compares.first().map(|compare| compare.range.key);
    compared.or_else(|| match txn.success.first()? {
        Op::Range(range) => Some(range.range.key),
        Op::Put(put) => Some(put.key),
        Op::DeleteRange(delete) => Some(delete.range.key),
        Op::Txn(inner) => first_key(inner),
    })
}

/// Checks the permission for a range request. Returns false if it must wait for ReadIndex first.
fn can_read(calls: &mut Calls, id: CallId, request: &kv::RangeQuery<'_>, is_current: bool) -> Result<bool, Status> {
    permissions::check(calls, id, AccessRequest::Read(request.range.range))?;
    // A request that has waited for a quorum was counted before.
    if !is_current {
        count_prefix(calls, request.range.range.key);
    }
    Ok(is_current || request.is_serializable || calls.is_current_alone())
}

/// `Range`.
pub fn range(calls: &mut Calls, id: CallId, message: &[u8], is_current: bool, out: &mut Vec<u8>) -> CallResult {
    let request = kv::range(message)?;
    if !can_read(calls, id, &request, is_current)? {
        return Ok(Next::AfterRound(None));
    }
    let node = calls.front.member.node.borrow();
    let response = if request.range.range.is_one() {
        node.mvcc().range(&request.range)?
    } else {
        let mut reader = node.mvcc().begin_range(&request.range)?;
        if reader.step(node.mvcc(), KEYS_AT_ONCE)?.is_more() {
            drop(node);
            calls.set_state(id, State::ReadingRange(Box::new(reader)));
            calls.gathering.push_back(id);
            return Ok(Next::Served);
        }
        reader.finish(node.mvcc())
    };
    drop(node);
    respond(calls, id, response, true, out);
    Ok(Next::Served)
}

/// Continues a read of many keys.
pub fn continue_read(calls: &mut Calls, id: CallId, out: &mut Vec<u8>) {
    let mut reader = match calls.take_state(id) {
        Some(State::ReadingRange(reader)) => reader,
        Some(State::Measuring(pieces, is_read)) => return measure(calls, id, pieces, is_read, out),
        Some(State::ReadingTxn(message, reader)) => return continue_txn(calls, id, message, reader, out),
        _ => return,
    };
    let node = calls.front.member.node.borrow();
    match reader.step(node.mvcc(), KEYS_AT_ONCE) {
        Ok(Step::More) if calls.front.member.memory.is_too_large(reader.copied_bytes() as u64) => {
            drop(node);
            metrics::add(&calls.front.member.metrics.answers_refused, 1);
            calls.leftovers.push(State::ReadingRange(reader));
            calls.reject(id, &SORTS_TOO_MUCH, out);
        }
        Ok(Step::More) => {
            drop(node);
            let provided = calls.provide_values(id, reader.needed());
            calls.set_state(id, State::ReadingRange(reader));
            continue_with(calls, id, provided, out);
        }
        Ok(Step::Done) => {
            let response = reader.finish(node.mvcc());
            drop(node);
            respond(calls, id, response, true, out);
        }
        Err(rejection) => {
            drop(node);
            calls.leftovers.push(State::ReadingRange(reader));
            calls.reject(id, &rejection.into(), out);
        }
    }
}

/// Schedules the next step of a call, unless it waits for values from the disk or a value is damaged. `provided` is the
/// result of [`Calls::provide_values`].
pub fn continue_with(calls: &mut Calls, id: CallId, provided: Result<bool, Status>, out: &mut Vec<u8>) {
    match provided {
        Ok(true) => calls.gathering.push_back(id),
        Ok(false) => {}
        Err(status) => calls.fail(id, &status, out),
    }
}

/// `RangeStream`.
pub fn range_stream(calls: &mut Calls, id: CallId, message: &[u8], is_current: bool) -> CallResult {
    let request = kv::range_stream(message)?;
    if !can_read(calls, id, &request, is_current)? {
        return Ok(Next::AfterRound(None));
    }
    let reader = calls.front.member.node.borrow().mvcc().begin_stream(&request.range)?;
    let (keys_only, has_revision) = (request.range.keys_only, request.range.revision > 0);
    let stream = RangeStream {
        reader,
        found: VecDeque::new(),
        part: None,
        sorting_bytes: 0,
        keys_only,
        has_revision,
        is_complete: false,
    };
    calls.set_state(id, State::StreamingRange(Box::new(stream)));
    calls.gathering.push_back(id);
    Ok(Next::Served)
}

/// Reads and sends the next part of the response to `RangeStream`, if the client can receive it.
pub fn continue_stream(calls: &mut Calls, id: CallId, out: &mut Vec<u8>) {
    if calls.room(id, out) == 0 {
        return calls.continue_with_room(id);
    }
    let Some(State::StreamingRange(mut stream)) = calls.take_state(id) else { return };
    if let Some(part) = &mut stream.part {
        if calls.send_pieces(id, out, part, PART_BYTES) {
            calls.hold_response(part.length(), 0);
            stream.part = None;
        }
        calls.set_state(id, State::StreamingRange(stream));
        return calls.gathering.push_back(id);
    }
    if stream.found.is_empty() && !stream.is_complete {
        match find_for_stream(calls, id, &mut stream) {
            Ok(true) => {}
            Ok(false) => return calls.set_state(id, State::StreamingRange(stream)),
            Err(status) => {
                calls.set_state(id, State::StreamingRange(stream));
                return calls.reject(id, &status, out);
            }
        }
    }
    let (keys_only, mut bytes) = (stream.keys_only, 0);
    let fits = |kv: &&KeyValue| {
        let is_first = bytes == 0;
        bytes += range_key_bytes(kv, keys_only);
        is_first || bytes <= STREAM_PART_BYTES
    };
    let count = stream.found.iter().take_while(fits).count();
    // Many streams whose clients don't read would otherwise keep a part each, regardless of the limit for responses.
    if bytes > calls.front.member.memory.response_bytes_max() {
        metrics::add(&calls.front.member.metrics.answers_refused, 1);
        calls.set_state(id, State::StreamingRange(stream));
        return calls.reject(id, &status::TOO_MANY_REQUESTS, out);
    }
    if !keys_only {
        match calls.read_values(id, stream.found.iter_mut().take(count)) {
            Ok(true) => {}
            Ok(false) => return calls.set_state(id, State::StreamingRange(stream)),
            Err(status) => {
                calls.set_state(id, State::StreamingRange(stream));
                return calls.fail(id, &status, out);
            }
        }
    }
    let part: Vec<KeyValue> = stream.found.drain(..count).collect();
    if stream.is_complete && stream.found.is_empty() {
        calls.hold_response(stream.sorting_bytes, 0);
        let (front, reader) = (calls.front, stream.reader);
        let (origin, response) = (origin(front), reader.finish(front.member.node.borrow().mvcc()));
        return begin_sending(calls, id, ResponsePieces::range_part(part, keys_only, Some((origin, &response))), out);
    }
    if !part.is_empty() {
        let part = ResponsePieces::range_part(part, keys_only, None);
        calls.hold_response(0, part.length());
        calls.begin_message(id, out, part.length());
        stream.part = Some(part);
    }
    calls.set_state(id, State::StreamingRange(stream));
    calls.gathering.push_back(id);
}

/// Reads the next keys of a stream. Returns false if the call waits for values from the disk.
fn find_for_stream(calls: &mut Calls, id: CallId, stream: &mut RangeStream) -> Result<bool, Status> {
    let member = &calls.front.member;
    let read = stream.reader.step(member.node.borrow().mvcc(), KEYS_AT_ONCE);
    stream.is_complete =
        read.map_err(|rejection| if stream.has_revision { rejection.into() } else { STREAM_OUTDATED })?.is_done();
    stream.found = stream.reader.take_found().into();

    // Sorted keys stay in memory until the client has read them.
    let bytes = stream.reader.sorting_bytes();
    if bytes > stream.sorting_bytes && bytes > member.memory.response_bytes_max() {
        metrics::add(&member.metrics.answers_refused, 1);
        return Err(if member.memory.is_too_large(bytes as u64) { SORTS_TOO_MUCH } else { status::TOO_MANY_REQUESTS });
    }
    calls.hold_response(std::mem::replace(&mut stream.sorting_bytes, bytes), bytes);

    calls.provide_values(id, stream.reader.needed())
}

/// Sends a response at once if it is short and the client can receive it.
fn respond(calls: &mut Calls, id: CallId, mut response: Response, is_read: bool, out: &mut Vec<u8>) {
    let origin = origin(calls.front);
    if fits(&response, PART_BYTES.min(calls.room(id, out))) {
        match calls.read_values(id, response.versions_on_disk()) {
            Ok(true) => return calls.respond(id, out, |out| push_response(out, origin, &response)),
            Ok(false) => {}
            Err(status) => return calls.fail(id, &status, out),
        }
    }
    measure(calls, id, Box::new(ResponsePieces::new(origin, response)), is_read, out);
}

/// Determines the length of a long response, and then starts to send it.
fn measure(calls: &mut Calls, id: CallId, mut pieces: Box<ResponsePieces>, is_read: bool, out: &mut Vec<u8>) {
    if pieces.count_step(KEYS_AT_ONCE).is_more() {
        calls.set_state(id, State::Measuring(pieces, is_read));
        return calls.gathering.push_back(id);
    }
    let (length, length_max) = (pieces.length(), calls.front.member.memory.response_bytes_max());
    // A write was already applied, so its response isn't rejected for lack of memory.
    if (is_read && length > length_max) || u32::try_from(length).is_err() {
        metrics::add(&calls.front.member.metrics.answers_refused, 1);
        calls.leftovers.push(State::Measuring(pieces, is_read));
        return calls.reject(id, &status::TOO_MANY_REQUESTS, out);
    }
    begin_sending(calls, id, *pieces, out);
}

/// Starts to send the last message of a response.
fn begin_sending(calls: &mut Calls, id: CallId, pieces: ResponsePieces, out: &mut Vec<u8>) {
    calls.hold_response(0, pieces.length());
    calls.set_state(id, State::Sending(Box::new(LongResponse { pieces, is_begun: false })));
    continue_sending(calls, id, out);
}

/// Sends the next part of a long response.
pub fn continue_sending(calls: &mut Calls, id: CallId, out: &mut Vec<u8>) {
    if calls.is_reading(id) {
        return;
    }
    let Some(State::Sending(mut response)) = calls.take_state(id) else { return };
    match calls.read_values(id, response.pieces.versions_on_disk(READ_AHEAD_BYTES)) {
        Ok(true) => {}
        Ok(false) => return calls.set_state(id, State::Sending(response)),
        Err(status) => {
            calls.set_state(id, State::Sending(response));
            return calls.fail(id, &status, out);
        }
    }
    if !std::mem::replace(&mut response.is_begun, true) {
        calls.begin_message(id, out, response.pieces.length());
    }
    if calls.send_pieces(id, out, &mut response.pieces, PART_BYTES) {
        calls.hold_response(response.pieces.length(), 0);
        calls.finish(id, out);
    } else {
        calls.set_state(id, State::Sending(response));
        calls.continue_with_room(id);
    }
}

/// `Txn`.
pub fn txn(calls: &mut Calls, id: CallId, message: &[u8], is_current: bool, out: &mut Vec<u8>) -> CallResult {
    let txn = kv::txn(message, calls.front.limits.v3.txn_ops_max)?;
    if !is_read_only(&txn) {
        return propose(calls, id, WritePurpose::Call, Write::Txn(txn), message.len());
    }
    permissions::check(calls, id, AccessRequest::ReadTxn(&txn))?;
    if !is_current && let Some(key) = first_key(&txn) {
        count_prefix(calls, key);
    }
    let mut node = calls.front.member.node.borrow_mut();
    if !(is_current || node.is_current_alone() || kv::is_serializable_txn(message)?) {
        return Ok(Next::AfterRound(None));
    }
    let mut reader = node.mvcc().begin_read_txn();
    let read = calls.front.member.poison.during(|| node.mvcc_mut().read_txn(&txn, &mut reader, KEYS_AT_ONCE));
    drop(node);
    if let Some(response) = read {
        respond(calls, id, response?, true, out);
    } else if calls.hold(0, message.len()) {
        calls.set_state(id, State::ReadingTxn(message.into(), Box::new(reader)));
        calls.gathering.push_back(id);
    } else {
        return Err(status::TOO_MANY_REQUESTS);
    }
    Ok(Next::Served)
}

fn continue_txn(calls: &mut Calls, id: CallId, message: Box<[u8]>, mut reader: Box<TxnReader>, out: &mut Vec<u8>) {
    let member = &calls.front.member;
    let read = kv::txn(&message, calls.front.limits.v3.txn_ops_max).map(|txn| {
        let mut node = member.node.borrow_mut();
        member.poison.during(|| node.mvcc_mut().read_txn(&txn, &mut reader, KEYS_AT_ONCE))
    });
    let response = match read {
        Ok(None) => {
            let provided = calls.provide_values(id, reader.needed());
            calls.set_state(id, State::ReadingTxn(message, reader));
            return continue_with(calls, id, provided, out);
        }
        Ok(Some(response)) => response.map_err(Status::from),
        Err(status) => Err(status),
    };
    calls.hold(message.len(), 0);
    calls.leftovers.push(State::ReadingTxn(Box::default(), reader));
    match response {
        Ok(response) => respond(calls, id, response, true, out),
        Err(status) => calls.reject(id, &status, out),
    }
}

/// `Put`, `DeleteRange` and `Compact`.
pub fn write(calls: &mut Calls, id: CallId, method: Method, message: &[u8]) -> CallResult {
    let write = match method {
        Method::Put => kv::put(message),
        Method::DeleteRange => kv::delete_range(message),
        _ => kv::compact(message),
    };
    propose(calls, id, WritePurpose::Call, write?, message.len())
}

/// Proposes a write, if it is permitted and there is room for it. `bytes` is the size of its message.
pub fn propose(calls: &mut Calls, id: CallId, purpose: WritePurpose, write: Write<'_>, bytes: usize) -> CallResult {
    if !admit(calls, id, &write, bytes, bytes)? {
        return Ok(Next::AfterRoom);
    }
    let login = calls.get(id).and_then(|call| call.login.clone());
    calls.propose(id, purpose, in_name_of(login.as_deref(), write));
    Ok(Next::Served)
}

/// Checks whether a write can be proposed. Returns false if it has to wait for room. The last argument contains the
/// size of the message, and an estimate for the size of the log entry.
pub fn admit(
    calls: &mut Calls,
    id: CallId,
    write: &Write<'_>,
    message_bytes: usize,
    mut bytes: usize,
) -> Result<bool, Status> {
    let front = calls.front;
    if matches!(write, Write::Txn(_)) && bytes > MEASURED_BYTES_MIN {
        let mut encoded = Vec::new();
        codec::encode_into(write, &mut encoded);
        bytes = message_bytes.max(encoded.len());
    }
    if message_bytes > front.limits.v3.request_bytes_max || bytes as u64 > REQUEST_BYTES_MAX {
        return Err(status::TOO_LARGE);
    }
    permissions::check(calls, id, AccessRequest::StrictWrite(write))?;
    match write {
        Write::Put(put) => count_prefix(calls, put.key),
        Write::DeleteRange(delete) => count_prefix(calls, delete.range.key),
        Write::Txn(txn) => {
            if let Some(key) = first_key(txn) {
                count_prefix(calls, key);
            }
        }
        _ => {}
    }
    let admission = if let Write::Auth(change) = write {
        // Operators may need users and logins to resolve an overload or an alarm.
        calls.admit_auth(bytes, change.can_grow())
    } else {
        let growth = growth_max(write) + front.member.node.borrow().mvcc().kept_bytes(write);
        check_alarms(&front.member.node.borrow(), growth > 0)?;
        let change = if growth == 0 { SizeChange::Shrinks } else { SizeChange::Grows };
        calls.admit(bytes, growth, |_| change)
    };
    let frees_memory = admission != Admission::Yes && front.member.node.borrow().mvcc().urge_compaction();
    match admission {
        Admission::Yes => Ok(true),
        Admission::Later => Ok(false),
        // Compacted versions count for the quota, but other clients that still read them must not make this write fail.
        Admission::Refused(WriteRejection::OverQuota) if frees_memory => Ok(false),
        Admission::Refused(WriteRejection::DiskFull | WriteRejection::OverQuota) => Err(status::NO_SPACE),
        Admission::Refused(WriteRejection::Overload) => Err(status::TOO_MANY_REQUESTS),
    }
}

/// Checks the alarms that were raised with the `Alarm` call. `grows` tells whether the write needs space.
fn check_alarms(node: &Node, grows: bool) -> Result<(), Status> {
    if node.alarms().is_on(AlarmKind::Corrupt) {
        Err(status::CORRUPT)
    } else if grows && node.alarms().is_on(AlarmKind::NoSpace) {
        Err(status::NO_SPACE)
    } else {
        Ok(())
    }
}

/// Answers a write.
pub fn write_ended(calls: &mut Calls, id: CallId, begun: Instant, outcome: ProposalOutcome, out: &mut Vec<u8>) {
    match outcome {
        ProposalOutcome::V3(Ok(response)) => respond(calls, id, response, false, out),
        ProposalOutcome::V3(Err(rejection)) => calls.reject(id, &rejection.into(), out),
        other => calls.reject(id, &failure(calls.front, &other, begun), out),
    }
}

/// The error for a write without a result.
pub fn failure(front: &Frontend, outcome: &ProposalOutcome, begun: Instant) -> Status {
    match outcome {
        ProposalOutcome::Failed(ProposalFailure::NotProposed) => status::NO_LEADER,
        ProposalOutcome::Failed(ProposalFailure::Unsupported(why)) => {
            Status::new(Code::Unavailable, why.as_ref().to_owned())
        }
        ProposalOutcome::Failed(ProposalFailure::DamagedValue(why)) => {
            Status::new(Code::DataLoss, why.as_ref().to_owned())
        }
        ProposalOutcome::Failed(ProposalFailure::NoSnapshot(why)) => {
            Status::new(Code::FailedPrecondition, (*why).to_owned())
        }
        // Other results than a timeout are impossible, unless another member has forged the token of this write.
        _ => timed_out(front, begun),
    }
}

/// The error for a request without a result that has started at `begun`.
pub fn timed_out(front: &Frontend, begun: Instant) -> Status {
    let cause = keys::timed_out(front, begun).error().cause;
    Status::new(Code::Unavailable, String::from_utf8_lossy(&cause).into_owned())
}
