//! The KV service.
//!
//! A read of many keys continues in `long_read.rs`, and a long response in `long_response.rs`.

use std::time::Instant;

use ringd_storage::payload::codec;
use ringd_storage::payload::v3::{Op, Txn, Write};

use super::long_read::{RangeRead, SLICE_BYTES, TxnRead};
use super::long_response::{Source, respond};
use crate::api::v3::kv;
use crate::api::v3::response::Origin;
use crate::api::v3::rpc::Method;
use crate::api::v3::status::{self, Status};
use crate::config::REQUEST_BYTES_MAX;
use crate::core::node::admission::ClientWrite;
use crate::core::outcome::ProposalOutcome;
use crate::core::v3::auth::AccessRequest;
use crate::core::v3::is_read_only;
use crate::shell::clients::CallId;
use crate::shell::clients::call::calls::{CallResult, Calls, Next, in_name_of};
use crate::shell::clients::call::failure::failure;
use crate::shell::clients::call::writers::WritePurpose;
use crate::shell::clients::frontend::Frontend;
use crate::shell::clients::service::permissions;
use crate::shell::memory::requests::KeptMessage;

/// Number of keys that are processed at once, which takes about a tenth of a millisecond.
pub const KEYS_AT_ONCE: usize = 1000;
/// A range with more keys is pinned. It is then read twice, but needs no memory for each key.
const RANGE_KEYS_MAX: usize = 16 * KEYS_AT_ONCE;
/// Longer transactions are encoded to measure their log entry, which can be twice as long as the message.
const MEASURED_BYTES_MIN: usize = 1 << 20;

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
pub(super) fn can_read(
    calls: &mut Calls,
    id: CallId,
    request: &kv::RangeQuery<'_>,
    is_current: bool,
) -> Result<bool, Status> {
    permissions::check(calls, id, AccessRequest::Read(request.range.range))?;
    // A request that has waited for a quorum was counted before.
    if !is_current {
        count_prefix(calls, request.range.range.key);
    }
    Ok(is_current || request.is_serializable || calls.is_current_alone())
}

/// Whether this is the read with which `ringctl` and the gRPC proxy ask whether to use this member.
fn is_member_check(calls: &mut Calls, id: CallId, request: &kv::RangeQuery<'_>) -> bool {
    let keys = request.range.range;
    request.is_serializable && keys.is_one() && keys.key == b"\0" && calls.get(id).is_some_and(|call| call.needs_leader)
}

/// `Range`.
pub fn range(calls: &mut Calls, id: CallId, message: &[u8], is_current: bool, out: &mut Vec<u8>) -> CallResult {
    let request = kv::range(message)?;
    if calls.front.is_lagging() && is_member_check(calls, id, &request) {
        return Err(status::MEMBER_BEHIND);
    }
    if !can_read(calls, id, &request, is_current)? {
        return Ok(Next::AfterRound(None));
    }

    let node = calls.front.member.node.borrow();
    let response = if request.range.range.is_one() {
        node.mvcc().range(&request.range)?
    } else if !calls.admits_read(SLICE_BYTES) {
        return Ok(Next::AfterRoom);
    } else if let Some(pinned) = node.mvcc().pin_range(&request.range, RANGE_KEYS_MAX)? {
        pinned
    } else {
        let mut reader = node.mvcc().begin_range(&request.range)?;
        if reader.step(node.mvcc(), KEYS_AT_ONCE)?.is_more() {
            drop(node);
            let memory = calls.reserve_response(reader.memory());
            calls.begin_long_later(id, Box::new(RangeRead { reader, memory }));
            return Ok(Next::Served);
        }
        reader.finish(node.mvcc())
    };

    drop(node);
    respond(calls, id, response, Source::Read, out);
    Ok(Next::Served)
}

/// `Txn`.
pub fn txn(calls: &mut Calls, id: CallId, message: &[u8], is_current: bool, out: &mut Vec<u8>) -> CallResult {
    let txn = kv::txn(message, calls.front.limits.v3.txn_ops_max)?;
    if !is_read_only(&txn) {
        // This member may only be behind.
        match calls.front.member.node.borrow().check_reads_in_trial(&txn) {
            Err(_) if !is_current => return Ok(Next::AfterRound(None)),
            verdict => verdict?,
        }
        return propose(calls, id, WritePurpose::Keys, Write::Txn(txn), message.len());
    }

    permissions::check(calls, id, AccessRequest::ReadTxn(&txn))?;
    if !is_current && let Some(key) = first_key(&txn) {
        count_prefix(calls, key);
    }

    let mut node = calls.front.member.node.borrow_mut();
    if !(is_current || node.is_current_alone() || kv::is_serializable_txn(message)?) {
        return Ok(Next::AfterRound(None));
    }

    if !calls.admits_read(SLICE_BYTES) {
        return Ok(Next::AfterRoom);
    }

    let mut reader = node.mvcc().begin_read_txn();
    let read = calls.front.member.poison.during(|| node.mvcc_mut().read_txn(&txn, &mut reader, KEYS_AT_ONCE));
    drop(node);
    if let Some(response) = read {
        respond(calls, id, response?, Source::Read, out);
    } else {
        let message = KeptMessage::new(&calls.conn.requests, message)?;
        calls.begin_long_later(id, Box::new(TxnRead { message, reader }));
    }
    Ok(Next::Served)
}

/// `Put`, `DeleteRange` and `Compact`.
pub fn write(calls: &mut Calls, id: CallId, method: Method, message: &[u8]) -> CallResult {
    let write = match method {
        Method::Put => kv::put(message),
        Method::DeleteRange => kv::delete_range(message),
        _ => kv::compact(message),
    };
    propose(calls, id, WritePurpose::Keys, write?, message.len())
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

/// Checks whether a write can be proposed. Returns false if it has to wait for room. `bytes` is an
/// estimate for the size of the log entry.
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
        Write::Txn(txn) if let Some(key) = first_key(txn) => count_prefix(calls, key),
        _ => {}
    }

    calls.admit_v3(id, ClientWrite::V3(write), bytes)
}

/// Answers a write.
pub fn write_ended(calls: &mut Calls, id: CallId, begun: Instant, outcome: ProposalOutcome, out: &mut Vec<u8>) {
    match outcome {
        ProposalOutcome::V3(Ok(response)) => respond(calls, id, response, Source::Write, out),
        ProposalOutcome::V3(Err(rejection)) => calls.reject(id, &rejection.into(), out),
        other => calls.reject(id, &failure(calls.front, &other, begun), out),
    }
}
