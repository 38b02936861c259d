//! The Maintenance service.
//!
//! Hashes and snapshots are created in parts, by `hash.rs` and `snapshot.rs`.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Instant;

use ringd_storage::payload::command::Command;
use ringd_storage::payload::{AlarmKind, AlarmRecord};

use super::kv::origin;
use crate::api::v3::maintenance::{self, AlarmCall, DowngradeCall};
use crate::api::v3::status::{self, Code, Status};
use crate::core::cluster::cluster_version;
use crate::core::etcd::checks::Check;
use crate::core::etcd::trial::Stage;
use crate::core::input::Input;
use crate::core::node::Node;
use crate::core::outcome::{ProposalFailure, ProposalOutcome};
use crate::shell::clients::CallId;
use crate::shell::clients::call::calls::{CallResult, Calls, Next};
use crate::shell::clients::call::failure::failure;
use crate::shell::clients::call::long::LongCall;
use crate::shell::clients::call::writers::WritePurpose;
use crate::shell::clients::frontend::Frontend;
use crate::shell::clients::service::ops::observe::{failed_checks, has_no_space};
use crate::shell::clients::service::permissions;
use crate::shell::host::clock;
use crate::shell::member::elections;
use crate::shell::member::etcd::checkpoint;

/// Maximum number of hashes, and of snapshots, that a connection can create at the same time. Each needs memory for
/// every key.
const AT_ONCE_MAX: usize = 4;
const DOWNGRADE_IN_TRIAL: Status = Status::fixed(
    Code::FailedPrecondition,
    "etcdserver: ringd can't follow a downgrade; start etcd again on all members, and repeat the request",
);
const DOWNGRADE_AFTER_TAKEOVER: Status = Status::fixed(
    Code::FailedPrecondition,
    "etcdserver: no etcd can start on the files of ringd; to return to etcd, run `snapshot save`, and restore that file with etcdutl",
);

/// The alarms that were raised with the `Alarm` call, and NOSPACE if this member has no space for more data.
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
    // The stage `differs` stands for the check `hash`.
    let is_in_stage = |check| check == Check::Hash && node.stage() == Stage::Differs;
    let failed: Vec<_> =
        failed_checks(&node).filter(|check| check.is_problem() && !is_in_stage(*check)).map(Check::name).collect();
    // Unlike decoders of protobuf, strict decoders of JSON reject a field that etcd doesn't have.
    let is_json = calls.get(id).is_some_and(|call| call.is_json());
    let archive = front.member.disk.archive.as_ref().filter(|_| !is_json);

    calls.respond(id, out, |out| {
        maintenance::push_status(out, origin, &node, &alarms, (&front.reported_version(), quota));
        maintenance::push_checked_stage(out, node.stage(), front.is_way_back_open(), &failed);
        if let Some(archive) = archive {
            maintenance::push_archive(out, archive.restores_until(), clock::now());
        }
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
    calls.administrate(id, message.len(), |calls| calls.propose_as_root(id, WritePurpose::Maintenance, command))
}

/// Answers a request of `Alarm`.
fn respond_with_alarms(
    calls: &mut Calls,
    id: CallId,
    alarms: impl IntoIterator<Item = AlarmRecord>,
    out: &mut Vec<u8>,
) {
    let (origin, revision) = (origin(calls.front), calls.front.member.node.borrow().mvcc().revision());
    calls.respond(id, out, |out| maintenance::push_alarms(out, origin, revision, alarms));
}

/// `Defragment`: a full snapshot that replaces the older ones. In a trial, a checkpoint first does the same for etcd's database.
pub fn defragment(calls: &mut Calls, id: CallId) -> Next {
    let token = calls.expect_result(id, WritePurpose::Maintenance);
    let (front, conn) = (calls.front, Rc::downgrade(&calls.conn));
    glommio::spawn_local(async move {
        if checkpoint::request(&front.member).await {
            front.member.input(Input::Defragment { token });
        } else if let Some(conn) = conn.upgrade() {
            let why = "etcd's database can't be rewritten now; the log of the member names the cause";
            conn.results.add_outcome(token.seq, ProposalOutcome::Failed(ProposalFailure::NoSnapshot(why)));
        }
    })
    .detach();
    Next::Served
}

/// Whether the connection has at least [`AT_ONCE_MAX`] calls of the type `T`.
pub(super) fn are_too_many<T: LongCall>(calls: &Calls) -> bool {
    calls.calls_where(|call| call.state.is::<T>()).len() >= AT_ONCE_MAX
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
        if node.origin().is_some() {
            return Err(if node.is_in_trial() { DOWNGRADE_IN_TRIAL } else { DOWNGRADE_AFTER_TAKEOVER });
        }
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
    calls.administrate(id, message.len(), |calls| calls.propose(id, WritePurpose::Maintenance, command))
}

/// Answers a request of `Downgrade`.
fn respond_to_downgrade(calls: &mut Calls, id: CallId, out: &mut Vec<u8>) {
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

    let client = permissions::sign_root_call(calls, id);
    elections::log_move(&member.node.borrow(), to, &client);

    let token = calls.expect_result(id, WritePurpose::Maintenance);
    member.input(Input::MoveLeader { token, to });
    Ok(Next::Served)
}

/// Answers a request that the node has processed.
pub fn write_ended(calls: &mut Calls, id: CallId, begun: Instant, outcome: ProposalOutcome, out: &mut Vec<u8>) {
    match outcome {
        ProposalOutcome::Alarm(alarm) => respond_with_alarms(calls, id, alarm, out),
        ProposalOutcome::ClusterVersion => respond_to_downgrade(calls, id, out),
        ProposalOutcome::LeaderMoved | ProposalOutcome::Defragmented => calls.respond(id, out, |_| {}),
        other => calls.reject(id, &failure(calls.front, &other, begun), out),
    }
}
