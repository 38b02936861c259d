//! Describes wrapped entries of etcd. Their bytes are never shown, because they can contain passwords and tokens.

use ringd_storage::ids::AuthRevision;
use ringd_storage::payload::command::{Command, Proposal};
use ringd_storage::payload::v3::Write;
use ringd_storage::payload::v3_auth::{Access, By, Change, PermissionRecord};
use ringd_storage::payload::{AlarmKind, AlarmRecord, KeyWrite, MemberRecord, WriteMethod};
use serde_json::{Map, Value};

use super::text::{instant, put_bytes};
use crate::etcd::check_step::CheckStep;
use crate::etcd::checks::{Check, Checks};
use crate::etcd::request::{AuthRequest, Request, decode};

/// Replaces etcd's request by the same command of ringd, if there is one. The result lacks all secrets, so it can't be applied.
pub(super) fn readable(mut proposal: Proposal<'_>) -> Proposal<'_> {
    if let Command::Etcd(data) = proposal.command
        && let Some(command) = same_command(data)
    {
        proposal.command = command;
    }
    proposal
}

fn same_command(data: &[u8]) -> Option<Command<'_>> {
    let (header, request) = decode(data).ok()?;
    let write = match request {
        Request::Write(write) => write,
        Request::LeaseGrant { id, ttl } => Write::LeaseGrant { id, ttl: ttl.max(0).cast_unsigned() },
        Request::Auth(request) => Write::Auth(auth_change(request)),
        Request::Alarm { member, kind: kind @ (1 | 2), is_on } => {
            let kind = if kind == 1 { AlarmKind::NoSpace } else { AlarmKind::Corrupt };
            return Some(Command::Alarm { alarm: AlarmRecord { member, kind }, is_on });
        }
        Request::V2(write) => {
            let path = if write.path == b"/1" { b"/" } else { write.path.strip_prefix(b"/1")? };
            return Some(Command::Keys(KeyWrite { path, ..write }));
        }
        Request::ClusterVersion(version) => return Some(Command::ClusterVersion(version)),
        Request::Attributes { member: id, name, client_urls } => {
            return Some(Command::Publish(MemberRecord { id, name, peer_urls: Vec::new(), client_urls }));
        }
        _ => return None,
    };

    let by = By { user: text(header.user), revision: AuthRevision::new(header.auth_revision) };
    Some(if by.user.is_empty() { Command::V3(write) } else { Command::V3By { by, write } })
}

fn text(name: &[u8]) -> &str {
    std::str::from_utf8(name).unwrap_or("(not UTF-8)")
}

fn auth_change(request: AuthRequest<'_>) -> Change<'_> {
    match request {
        AuthRequest::Enable => Change::Enable,
        AuthRequest::Disable => Change::Disable,
        AuthRequest::Login { name, .. } => {
            Change::Login { by: By { user: text(name), revision: AuthRevision::ZERO }, token: [0; 32], ttl: 0 }
        }
        AuthRequest::AddUser { name, no_password, .. } => {
            Change::AddUser { name: text(name), password_hash: (!no_password).then_some("") }
        }
        AuthRequest::DeleteUser { name } => Change::DeleteUser { name: text(name) },
        AuthRequest::ChangePassword { name, .. } => Change::ChangePassword { name: text(name), password_hash: "" },
        AuthRequest::GrantRole { user, role } => Change::GrantRole { user: text(user), role: text(role) },
        AuthRequest::RevokeRole { user, role } => Change::RevokeRole { user: text(user), role: text(role) },
        AuthRequest::AddRole { name } => Change::AddRole { name: text(name) },
        AuthRequest::DeleteRole { name } => Change::DeleteRole { name: text(name) },
        AuthRequest::GrantPermission { role, permission } => {
            let access = match permission {
                Some((0, _)) => Access::Read,
                Some((1, _)) => Access::Write,
                Some((2, _)) => Access::ReadWrite,
                _ => Access::Unknown,
            };
            let (key, end) = permission.map(|(_, range)| (range.key, range.end)).unwrap_or_default();
            Change::GrantPermission { role: text(role), permission: PermissionRecord { access, key, end } }
        }
        AuthRequest::RevokePermission { role, range } => {
            Change::RevokePermission { role: text(role), key: range.key, end: range.end }
        }
    }
}

/// Describes a request that [`readable`] doesn't replace.
pub(super) fn request(object: &mut Map<String, Value>, data: &[u8]) {
    let mut put = |name: &str, value: Value| drop(object.insert(name.to_owned(), value));
    match decode(data).map(|(_, request)| request) {
        Ok(Request::Sync(time)) => {
            put("command", "expire".into());
            put("until", instant(time).into());
        }
        Ok(Request::LeaseCheckpoint(leases)) => {
            put("command", "lease-checkpoint".into());
            put("leases", leases.iter().map(|(id, ttl)| format!("{:016x} {ttl}s", id.get())).collect());
        }
        Ok(Request::Downgrade { is_enabled, version }) => {
            put("command", "downgrade".into());
            put("on", is_enabled.into());
            put("version", version.into());
        }
        Ok(Request::Alarm { member, kind, is_on }) => {
            put("command", "alarm".into());
            put("member", member.to_string().into());
            put("alarm", kind.to_string().into());
            put("on", is_on.into());
        }
        Ok(Request::V2(write)) => {
            put("command", if write.method == WriteMethod::Delete { "internal-delete" } else { "internal-put" }.into());
            put_bytes(object, "path", write.path);
            // The values below `/2` contain password hashes.
            if write.path.starts_with(b"/0/") {
                put_bytes(object, "value", write.value);
            }
        }
        Ok(_) if let Some(step) = CheckStep::decode(data) => {
            let names = |checks: Checks| checks.iter().map(Check::name).collect();
            match step {
                CheckStep::Begin { request: None } => put("command", "begin-checks".into()),
                CheckStep::Begin { request: Some(forced) } => {
                    put("command", "request-takeover".into());
                    put("forced", names(forced));
                }
                CheckStep::Report { round, report } => {
                    put("command", "report-checks".into());
                    put("round", round.get().into());
                    put("hash", report.hash.map(|hash| format!("{hash:016x}")).into());
                    put("failed", names(report.failed));
                    put("manual", report.is_manual.into());
                }
            }
        }
        Ok(_) => put("command", "read".into()),
        Err(error) => {
            put("command", "unknown".into());
            put("error", error.to_string().into());
        }
    }
}
