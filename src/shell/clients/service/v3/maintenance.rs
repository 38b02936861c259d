//! The Maintenance service.
//!
//! Hashes and snapshots of a large key space are created in parts.

use std::collections::BTreeSet;

use ringd_storage::payload::{AlarmKind, AlarmRecord, Command};
use sha2::{Digest as _, Sha256};

use super::kv::{continue_with, origin};
use crate::api::v3::maintenance::{self, AlarmCall, DowngradeCall, push_snapshot};
use crate::api::v3::method::Method;
use crate::api::v3::status;
use crate::core::cluster_version;
use crate::core::event::Input;
use crate::core::node::Node;
use crate::shell::clients::CallId;
use crate::shell::clients::call::calls::{CallResult, Calls, Next};
use crate::shell::clients::call::results::OnDamage;
use crate::shell::clients::call::state::{Call, Exporting, Hashing, State};
use crate::shell::clients::call::writers::WritePurpose;
use crate::shell::clients::frontend::Frontend;
use crate::shell::clients::service::ops::observe::has_no_space;

/// Maximum number of hashes, and of snapshots, that a connection can create at the same time. Each needs memory for
/// every key.
const AT_ONCE_MAX: usize = 4;
/// Size of the parts of a snapshot, as in etcd.
const BLOB_BYTES: usize = 32 << 10;

/// The alarms that were raised with the `Alarm` call, and NOSPACE if this member exceeds its quota or its disk is full.
fn alarms(front: &Frontend, node: &Node) -> BTreeSet<AlarmRecord> {
    let own = AlarmRecord { member: node.config().id, kind: AlarmKind::NoSpace };
    node.alarms().iter().chain(has_no_space(front).then_some(own)).collect()
}

/// `Status`.
pub fn status(calls: &mut Calls, id: CallId, out: &mut Vec<u8>) -> CallResult {
    let (front, origin) = (calls.front, origin(calls.front));
    let node = front.member.node.borrow();
    let alarms: Vec<_> = alarms(front, &node).into_iter().collect();
    let quota = front.member.memory.ceilings().quota;
    calls.respond(id, out, |out| {
        maintenance::push_status(out, origin, &node, &alarms, (&front.etcd_version, quota));
    });
    Ok(Next::Served)
}

/// `Alarm`.
pub fn alarm(calls: &mut Calls, id: CallId, message: &[u8], is_current: bool, out: &mut Vec<u8>) -> CallResult {
    let front = calls.front;
    let (alarm, is_on) = match maintenance::alarm(message)? {
        AlarmCall::Set { alarm, is_on } => (alarm, is_on),
        AlarmCall::Nothing => {
            respond_with_alarms(calls, id, None, out);
            return Ok(Next::Served);
        }
        AlarmCall::Get(kind) => {
            let node = front.member.node.borrow();
            if !(is_current || node.is_current_alone()) {
                return Ok(Next::AfterRound(None));
            }
            let wanted = alarms(front, &node).into_iter().filter(|alarm| kind.is_none_or(|kind| alarm.kind == kind));
            let wanted: Vec<_> = wanted.collect();
            drop(node);
            respond_with_alarms(calls, id, wanted, out);
            return Ok(Next::Served);
        }
    };
    let command = Command::Alarm { alarm, is_on };
    calls.administrate(message.len(), |calls| calls.propose(id, WritePurpose::Call, command))
}

/// Answers a request of `Alarm`.
pub fn respond_with_alarms(
    calls: &mut Calls,
    id: CallId,
    alarms: impl IntoIterator<Item = AlarmRecord>,
    out: &mut Vec<u8>,
) {
    let (origin, revision) = (origin(calls.front), calls.front.member.node.borrow().mvcc().revision());
    calls.respond(id, out, |out| maintenance::push_alarms(out, origin, revision, alarms));
}

/// `Defragment`: a full snapshot that replaces the older ones.
pub fn defragment(calls: &mut Calls, id: CallId) -> Next {
    let token = calls.expect_result(id, WritePurpose::Call);
    calls.front.member.input(Input::Defragment { token });
    Next::Served
}

/// Whether `is_one` returns true for at least [`AT_ONCE_MAX`] calls of the connection.
fn are_too_many(calls: &Calls, is_one: impl Fn(&Call) -> bool) -> bool {
    calls.calls_where(is_one).len() >= AT_ONCE_MAX
}

/// `Hash` and `HashKV`. As in etcd, the hash is that of this member's keys.
pub fn hash(calls: &mut Calls, id: CallId, method: Method, message: &[u8]) -> CallResult {
    let is_kv = method == Method::HashKv;
    let revision = if is_kv { maintenance::hash_kv(message)? } else { 0 };
    if are_too_many(calls, |call| matches!(call.state, State::Hashing(_))) {
        return Err(status::TOO_MANY_REQUESTS);
    }
    let reader = calls.front.member.node.borrow().mvcc().begin_hash(revision)?;
    calls.set_state(id, State::Hashing(Box::new(Hashing { reader, is_kv })));
    calls.gathering.push_back(id);
    Ok(Next::Served)
}

pub fn continue_hash(calls: &mut Calls, id: CallId, out: &mut Vec<u8>) {
    let Some(State::Hashing(mut hashing)) = calls.take_state(id) else { return };
    let origin = origin(calls.front);
    let hashed = hashing.reader.slice(calls.front.member.node.borrow().mvcc());
    match hashed {
        Ok(None) => {
            let provided = calls.provide_values(id, hashing.reader.needed());
            calls.set_state(id, State::Hashing(hashing));
            continue_with(calls, id, provided, out);
        }
        Ok(Some(found)) => calls.respond(id, out, |out| maintenance::push_hash(out, origin, &found, hashing.is_kv)),
        Err(rejection) => calls.reject(id, &rejection.into(), out),
    }
}

/// `Snapshot`: an etcd snapshot file of this member's keys.
pub fn snapshot(calls: &mut Calls, id: CallId) -> CallResult {
    if are_too_many(calls, |call| matches!(call.state, State::Exporting(_))) {
        return Err(status::TOO_MANY_REQUESTS);
    }
    let node = calls.front.member.node.borrow();
    let Some(export) = node.mvcc().begin_export(node.applied(), node.term()) else { return Ok(Next::AfterRoom) };
    drop(node);
    let exporting = Exporting { export, hash: Sha256::new(), left: 0, blob: Vec::new() };
    calls.set_state(id, State::Exporting(Box::new(exporting)));
    calls.gathering.push_back(id);
    Ok(Next::Served)
}

/// Creates and sends the next part of a snapshot, if the client can receive it.
pub fn continue_snapshot(calls: &mut Calls, id: CallId, out: &mut Vec<u8>) {
    let Some(State::Exporting(mut exporting)) = calls.take_state(id) else { return };
    let Exporting { export, hash, left, blob } = &mut *exporting;
    let was_measured = export.is_measured();
    let Ok(step) = export.step(calls.front.member.node.borrow().mvcc(), blob) else {
        return calls.reject(id, &status::STATE_REPLACED, out);
    };
    if !was_measured {
        *left = export.bytes();
    }
    let version = calls.front.member.node.borrow().cluster_version().to_owned();
    while blob.len() >= BLOB_BYTES || (step.is_done() && !blob.is_empty()) {
        let rest = blob.split_off(blob.len().min(BLOB_BYTES));
        let part = std::mem::replace(blob, rest);
        hash.update(&part);
        *left -= part.len() as u64;
        calls.send(id, out, |out| push_snapshot(out, *left, part, &version));
    }
    if step.is_done() {
        let hash = std::mem::take(hash).finalize();
        calls.send(id, out, |out| push_snapshot(out, 0, hash.to_vec(), &version));
        return calls.finish(id, out);
    }
    let on_damage = OnDamage::Skip(
        "the snapshot that a client is saving has a deletion of the key instead; if this is the current value, write the key \
         again, and save another snapshot",
    );
    let is_provided = calls.provide_values_or(on_damage, id, export.needed());
    let can_continue = !export.is_measured() || calls.room(id, out) > 0;
    calls.set_state(id, State::Exporting(exporting));
    if can_continue {
        continue_with(calls, id, Ok(is_provided), out);
    } else {
        calls.continue_with_room(id);
    }
}

/// `Downgrade`. See `core/cluster_version.rs`.
pub fn downgrade(calls: &mut Calls, id: CallId, message: &[u8], is_current: bool, out: &mut Vec<u8>) -> CallResult {
    let call = maintenance::downgrade(message)?;
    let node = calls.front.member.node.borrow();
    if !(is_current || node.is_current_alone()) {
        return Ok(Next::AfterRound(None));
    }
    let current = node.cluster_version();
    if let DowngradeCall::Validate(target) | DowngradeCall::Enable(target) = &call {
        if current.is_empty() {
            return Err(status::NO_CLUSTER_VERSION);
        }
        if cluster_version::previous(current).as_ref() != Some(target) {
            return Err(status::BAD_DOWNGRADE_VERSION);
        }
        if node.is_downgraded() {
            return Err(status::DOWNGRADE_IN_PROGRESS);
        }
    }
    let version = match call {
        DowngradeCall::Enable(target) => cluster_version::downgraded_to(&target),
        DowngradeCall::Cancel if node.is_downgraded() => node.config().cluster_version.to_owned(),
        DowngradeCall::Cancel | DowngradeCall::Validate(_) => {
            drop(node);
            respond_to_downgrade(calls, id, out);
            return Ok(Next::Served);
        }
    };
    drop(node);
    let command = Command::ClusterVersion(&version);
    calls.administrate(message.len(), |calls| calls.propose(id, WritePurpose::Call, command))
}

/// Answers a request of `Downgrade`.
pub fn respond_to_downgrade(calls: &mut Calls, id: CallId, out: &mut Vec<u8>) {
    let front = calls.front;
    let (origin, node) = (origin(front), front.member.node.borrow());
    let revision = node.mvcc().revision();
    calls.respond(id, out, |out| maintenance::push_downgrade(out, origin, revision, node.cluster_version()));
}

/// `MoveLeader`.
pub fn move_leader(calls: &mut Calls, id: CallId, message: &[u8]) -> CallResult {
    let (to, member) = (maintenance::move_leader(message)?, &calls.front.member);
    let (is_leader, is_voter) = {
        let node = member.node.borrow();
        (node.is_leader(), node.is_voter(to))
    };
    if !is_leader {
        return Err(status::NOT_LEADER);
    }
    if !is_voter {
        return Err(status::BAD_TRANSFEREE);
    }
    let token = calls.expect_result(id, WritePurpose::Call);
    member.input(Input::MoveLeader { token, to });
    Ok(Next::Served)
}
