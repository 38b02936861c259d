//! Messages of the Maintenance service.

use prost::Message;
use ringd_messages::v3::{
    AlarmAction, AlarmMember, AlarmRequest, AlarmResponse, AlarmType, DowngradeAction, DowngradeInfo, DowngradeRequest,
    DowngradeResponse, HashKVRequest, HashKVResponse, HashResponse, MoveLeaderRequest, SnapshotResponse,
    StatusResponse,
};
use ringd_storage::ids::UnixNanos;
use ringd_storage::ids::{MemberId, Revision};
use ringd_storage::payload::{AlarmKind, AlarmRecord};

use super::proto::read;
use super::response::{Origin, encode};
use super::status::{self, Code, Status};
use crate::core::etcd::trial::Stage;
use crate::core::node::Node;
use crate::core::v3::KeySpaceHash;
use crate::history::moment::describe_time;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AlarmCall {
    /// List the active alarms of this kind, or of all kinds.
    Get(Option<AlarmKind>),
    /// Activate or deactivate an alarm.
    Set { alarm: AlarmRecord, is_on: bool },
    /// Activate or deactivate an alarm without a kind, which changes nothing.
    Nothing,
}

/// Reads a request of `Alarm`.
///
/// # Errors
/// The message is malformed, has an unknown action or kind, or activates an alarm without a kind.
pub fn alarm(message: &[u8]) -> Result<AlarmCall, Status> {
    let request = AlarmRequest::decode(message)?;
    let unknown = || Status::new(Code::InvalidArgument, "etcdserver: unknown alarm or action".to_owned());
    let action = AlarmAction::try_from(request.action).map_err(|_| unknown())?;
    let kind = match AlarmType::try_from(request.alarm).map_err(|_| unknown())? {
        AlarmType::None => None,
        AlarmType::NoSpace => Some(AlarmKind::NoSpace),
        AlarmType::Corrupt => Some(AlarmKind::Corrupt),
    };
    let set = |kind| AlarmRecord { member: MemberId::new(request.member_id), kind };
    Ok(match (action, kind) {
        (AlarmAction::Get, kind) => AlarmCall::Get(kind),
        (_, None) => AlarmCall::Nothing,
        (action, Some(kind)) => AlarmCall::Set { alarm: set(kind), is_on: action == AlarmAction::Activate },
    })
}

/// Whether an `AlarmRequest` does more than list alarms.
pub(crate) fn changes_alarms(message: &[u8]) -> Result<bool, Status> {
    let mut action = 0;
    read::<Status>(message, |field, value| {
        if field == 1 {
            action = value.choice()?;
        }
        Ok(())
    })?;
    Ok(action != 0)
}

const fn shown(alarm: AlarmRecord) -> AlarmMember {
    let kind = match alarm.kind {
        AlarmKind::NoSpace => AlarmType::NoSpace,
        AlarmKind::Corrupt => AlarmType::Corrupt,
    };
    AlarmMember { member_id: alarm.member.get(), alarm: kind as i32 }
}

/// Appends the response to `Alarm`.
pub fn push_alarms(
    out: &mut Vec<u8>,
    origin: Origin,
    revision: Revision,
    alarms: impl IntoIterator<Item = AlarmRecord>,
) {
    encode(out, &AlarmResponse { header: origin.header(revision), alarms: alarms.into_iter().map(shown).collect() });
}

/// Appends the response to `Status`. `alarms` are the active ones, `version` is the version of etcd that this member
/// reports, and `quota` is the limit for [`Node::quota_bytes`].
pub fn push_status(
    out: &mut Vec<u8>,
    origin: Origin,
    node: &Node,
    alarms: &[AlarmRecord],
    (version, quota): (&str, u64),
) {
    let text = |alarm: &AlarmRecord| {
        let kind = if alarm.kind == AlarmKind::NoSpace { "NOSPACE" } else { "CORRUPT" };
        format!("memberID:{} alarm:{kind} ", alarm.member.get())
    };
    let mut errors: Vec<String> = alarms.iter().map(text).collect();
    if node.memory_quota().is_full() {
        errors.push(crate::api::health::MEMORY_IS_FULL.to_owned());
    }
    if !node.has_leader() {
        errors.push(status::NO_LEADER.message.into_owned());
    }
    if node.state_differs() {
        errors.push(status::STATE_DIFFERS.message.into_owned());
    } else if node.is_lagging() {
        errors.push(status::MEMBER_BEHIND.message.into_owned());
    }

    // A size of zero would be left out of the message. etcd always reports one.
    let bytes = i64::try_from(node.quota_bytes()).unwrap_or(i64::MAX).max(1);
    let response = StatusResponse {
        header: origin.header(node.mvcc().revision()),
        version: version.to_owned(),
        // There is no fragmentation, so all of the size is in use.
        db_size: bytes,
        db_size_in_use: bytes,
        leader: node.leader().get(),
        raft_index: node.committed().get(),
        raft_term: node.term().get(),
        raft_applied_index: node.applied().get(),
        errors,
        is_learner: node.is_learner(),
        storage_version: node.cluster_version().to_owned(),
        db_size_quota: i64::try_from(quota).unwrap_or(i64::MAX),
        downgrade_info: Some(if node.is_downgraded() {
            DowngradeInfo { enabled: true, target_version: node.cluster_version().to_owned() }
        } else {
            DowngradeInfo::default()
        }),
        ..StatusResponse::default()
    };
    encode(out, &response);
}

/// Adds the stage of the replacement of etcd to the response that [`push_status`] has appended.
pub fn push_stage(out: &mut Vec<u8>, stage: Stage, is_way_back_open: bool) {
    push_checked_stage(out, stage, is_way_back_open, &[]);
}

/// Like [`push_stage`], with the names of failed checks.
pub(crate) fn push_checked_stage(out: &mut Vec<u8>, stage: Stage, is_way_back_open: bool, failed: &[&str]) {
    if stage != Stage::Ordinary {
        // The text has no comma, because commas separate the columns of `endpoint status`.
        let mut ringd_stage =
            format!("{} (way back {})", stage.name(), if is_way_back_open { "open" } else { "closed" });
        if !failed.is_empty() {
            ringd_stage = format!("{ringd_stage}; failed checks: {}", failed.join(" "));
        }
        encode(out, &StatusResponse { ringd_stage, ..StatusResponse::default() });
    }
}

/// Adds up to when the archive can restore to the response that [`push_status`] has appended.
pub(crate) fn push_archive(out: &mut Vec<u8>, restores_until: Option<UnixNanos>, now: UnixNanos) {
    let until = restores_until.map(|time| format!("restores up to {}", describe_time(time, now)));
    let ringd_archive = until.unwrap_or_else(|| "not complete since the start".to_owned());
    encode(out, &StatusResponse { ringd_archive, ..StatusResponse::default() });
}

/// Reads the revision in a request of `HashKV`.
pub fn hash_kv(message: &[u8]) -> Result<i64, Status> {
    Ok(HashKVRequest::decode(message)?.revision)
}

/// Appends the response to `HashKV`, or to `Hash`, which has fewer fields.
pub fn push_hash(out: &mut Vec<u8>, origin: Origin, found: &KeySpaceHash, is_kv: bool) {
    let (header, hash) = (origin.header(found.revision), found.hash);
    if is_kv {
        // etcd reports -1 before the first compaction.
        let compact_revision = found.compacted.get().cast_signed();
        let compact_revision = if compact_revision == 0 { -1 } else { compact_revision };
        let hash_revision = found.upto.get().cast_signed();
        encode(out, &HashKVResponse { header, hash, compact_revision, hash_revision });
    } else {
        encode(out, &HashResponse { header, hash });
    }
}

/// Appends a part of the response to `Snapshot`. `remaining_bytes` of the file follow, and `version` is that of the cluster.
pub fn push_snapshot(out: &mut Vec<u8>, remaining_bytes: u64, blob: Vec<u8>, version: &str) {
    encode(out, &SnapshotResponse { header: None, remaining_bytes, blob, version: version.to_owned() });
}

/// A request of `Downgrade`. Versions have the form `3.6.0`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DowngradeCall {
    /// Check whether the cluster can be downgraded to this version.
    Validate(String),
    Enable(String),
    Cancel,
}

/// Reads a request of `Downgrade`.
///
/// # Errors
/// The message is malformed, has an unknown action, or has no valid version for an action other than `Cancel`.
pub fn downgrade(message: &[u8]) -> Result<DowngradeCall, Status> {
    let request = DowngradeRequest::decode(message)?;
    let version = || minor_version(&request.version).ok_or(status::MALFORMED_DOWNGRADE_VERSION);
    Ok(match DowngradeAction::try_from(request.action).map_err(|_| status::UNKNOWN_METHOD)? {
        DowngradeAction::Validate => DowngradeCall::Validate(version()?),
        DowngradeAction::Enable => DowngradeCall::Enable(version()?),
        DowngradeAction::Cancel => DowngradeCall::Cancel,
    })
}

/// `3.6.0` for `3.6`, `3.6.9` or `3.6.0-rc.1`.
fn minor_version(text: &str) -> Option<String> {
    let release = text.split(['-', '+']).next()?;
    let numbers = release.split('.').map(str::parse::<u32>).collect::<Result<Vec<_>, _>>().ok()?;
    match numbers[..] {
        [major, minor] | [major, minor, _] => Some(format!("{major}.{minor}.0")),
        _ => None,
    }
}

/// Appends the response to `Downgrade`. As in etcd, `cluster_version` is sent without its last number.
pub fn push_downgrade(out: &mut Vec<u8>, origin: Origin, revision: Revision, cluster_version: &str) {
    let version = cluster_version.rsplit_once('.').map_or(cluster_version, |(minor, _)| minor).to_owned();
    encode(out, &DowngradeResponse { header: origin.header(revision), version });
}

/// Reads the new leader in a request of `MoveLeader`.
pub fn move_leader(message: &[u8]) -> Result<MemberId, Status> {
    Ok(MemberId::new(MoveLeaderRequest::decode(message)?.target_id))
}

#[test]
fn downgrades_need_a_minor_version() {
    for (text, version) in [("3.6", Some("3.6.0")), ("3.6.9", Some("3.6.0")), ("3.6.0-rc.1", Some("3.6.0"))] {
        assert_eq!(minor_version(text).as_deref(), version);
    }
    for text in ["", "x", "3", "3.", "3.6.0.0", "-3.6", "3.99999999999"] {
        assert_eq!(minor_version(text), None, "{text}");
    }
}
