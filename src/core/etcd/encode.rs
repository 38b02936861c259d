//! Translates the proposals of a ringd member in a trial to etcd's requests.
//!
//! etcd panics at a request that it doesn't know, on all members and at every start. The translation therefore depends on the
//! version of the cluster.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ringd_storage::etcd::schema::name_to_bytes;
use ringd_storage::ids::UnixNanos;
use ringd_storage::payload::command::{Command, Proposal};
use ringd_storage::payload::origin::EtcdVersion;
use ringd_storage::payload::protobuf::{number_tag, push_bytes, push_message, push_nested, push_number, push_varint};
use ringd_storage::payload::v3::Write;
use ringd_storage::payload::v3_auth::Change;
use ringd_storage::payload::{AlarmKind, KeyWrite, MemberRecord, ProposalId, WriteMethod};
use serde_json::json;

use super::fields::push_field;
use super::kv::{push_delete, push_put, push_txn};
use super::request::field;
use super::wrap::Stamp;
pub use crate::compat::{can_translate, translate};

pub(crate) fn has_v2(version: EtcdVersion) -> bool {
    version < EtcdVersion::V3_6
}

/// Whether each member hashes passwords itself. Changes then have the password in place of its hash.
pub(crate) fn logs_passwords(version: EtcdVersion) -> bool {
    version < EtcdVersion::V3_5
}

/// Whether a cluster of this version has a request for `command`.
pub(crate) fn has_request(command: &Command<'_>, version: EtcdVersion) -> bool {
    match command {
        Command::V3(write) | Command::V3By { write, .. } => matches!(
            write,
            Write::Put(_)
                | Write::DeleteRange(_)
                | Write::Txn(_)
                | Write::Compact { .. }
                | Write::LeaseGrant { .. }
                | Write::LeaseRevoke { .. }
                | Write::Auth(_)
        ),
        Command::Keys(write) => has_v2(version) && !resembles_attributes(write),
        Command::Expire { .. } => has_v2(version),
        Command::Alarm { .. } | Command::Publish(_) | Command::Etcd(_) => true,
        Command::ClusterVersion(_)
        | Command::Auth(_)
        | Command::UpdateMember(_)
        | Command::RaiseFormatLevel(_)
        | Command::ExpireNodes { .. }
        | Command::Comparison(_)
        | Command::Erasure(_)
        | Command::Takeover
        | Command::HistoryId(_)
        | Command::Align(_) => false,
    }
}

/// Whether etcd could mistake the value for the attributes of a member. It would panic if they are invalid.
fn resembles_attributes(write: &KeyWrite<'_>) -> bool {
    let contains = |part: &str| memchr::memmem::find(write.path, part.as_bytes()).is_some();
    write.method == WriteMethod::Put && contains("/0/members/") && contains("/attributes")
}

/// The data of the wrapped entry for a proposal. `client` must also be the context of that entry. `None` unless
/// [`has_request`] is true.
///
/// In `proposal`, [`Command::Etcd`] has a request without a header.
#[doc(hidden)]
#[must_use]
pub fn encode_proposal(proposal: &Proposal<'_>, client: &[u8], version: EtcdVersion) -> Option<Vec<u8>> {
    if !has_request(&proposal.command, version) {
        return None;
    }

    let (id, mut request) = (request_id(proposal.id), Vec::new());
    match &proposal.command {
        Command::Keys(write) => {
            let path = [b"/1", write.path.strip_suffix(b"/").unwrap_or(write.path)].concat();
            push_v2_write(&mut request, id, &KeyWrite { path: &path, ..write.clone() });
        }
        Command::Expire { .. } => {
            push_v2_head(&mut request, id, "SYNC", false);
            push_number(&mut request, 15, signed_time(proposal.at));
        }
        Command::Publish(record) if has_v2(version) => {
            let path = format!("/0/members/{}/attributes", record.id);
            let value = json!({"name": record.name, "clientURLs": record.client_urls}).to_string();
            let write = KeyWrite { value: value.as_bytes(), ..KeyWrite::new(WriteMethod::Put, path.as_bytes()) };
            push_v2_write(&mut request, id, &write);
        }
        command => push_v3(&mut request, id, command, version),
    }

    let stamp = Stamp { id: proposal.id, at: proposal.at, client };
    stamp.append_to(&mut request);
    Some(stamp.wrap(&request))
}

/// As in etcd, the ID begins with 16 bits of the member's ID, so that no other member waits for the same ID.
pub(super) const fn request_id(id: ProposalId) -> u64 {
    (id.origin.get() << 48) | (id.seq & ((1 << 48) - 1))
}

fn signed_time(time: UnixNanos) -> u64 {
    time.get().min(i64::MAX.cast_unsigned())
}

/// The content of a [`Command::Etcd`] for a write to any path of etcd's v2 store.
pub(crate) fn internal_write(write: &KeyWrite<'_>) -> Vec<u8> {
    let mut request = Vec::new();
    push_field(&mut request, field::V2, |out| push_v2_write(out, 0, write));
    request
}

fn push_v2_head(out: &mut Vec<u8>, id: u64, method: &str, is_dir: bool) {
    push_number(out, 1, id);
    push_bytes(out, 2, method.as_bytes());
    // Written even if it is false, because it distinguishes v2 requests from others.
    out.extend([number_tag(5), is_dir.into()]);
}

fn push_v2_write(out: &mut Vec<u8>, id: u64, write: &KeyWrite<'_>) {
    let method = match write.method {
        WriteMethod::Put => "PUT",
        WriteMethod::Post => "POST",
        WriteMethod::Delete => "DELETE",
    };
    push_v2_head(out, id, method, write.dir);

    push_bytes(out, 3, write.path);
    push_bytes(out, 4, write.value);
    push_bytes(out, 6, write.prev_value.unwrap_or_default());
    push_number(out, 7, write.prev_index.get());
    if let Some(exists) = write.prev_exist {
        out.extend([number_tag(8), exists.into()]);
    }
    push_number(out, 9, write.expires_at.map_or(0, signed_time));
    push_number(out, 12, write.recursive.into());
    if write.refresh {
        push_varint(out, 17 << 3);
        out.push(1);
    }
}

fn push_v3(out: &mut Vec<u8>, id: u64, command: &Command<'_>, version: EtcdVersion) {
    match command {
        Command::V3(write) | Command::V3By { write, .. } => push_write(out, write, version),
        Command::Alarm { alarm, is_on } => push_field(out, field::ALARM, |out| {
            push_number(out, 1, if *is_on { 1 } else { 2 });
            push_number(out, 2, alarm.member.get());
            push_number(out, 3, if alarm.kind == AlarmKind::NoSpace { 1 } else { 2 });
        }),
        Command::Publish(record) => push_attributes(out, record),
        Command::Etcd(request) => out.extend_from_slice(request),
        _ => unreachable!("`has_request` has accepted the command"),
    }

    push_field(out, field::HEADER, |out| {
        push_number(out, 1, id);
        if let Command::V3By { by, .. } = command {
            push_bytes(out, 2, &name_to_bytes(by.user));
            push_number(out, 3, by.revision.get());
        }
    });
}

fn push_write(out: &mut Vec<u8>, write: &Write<'_>, version: EtcdVersion) {
    match write {
        Write::Put(put) => push_put(out, field::PUT as u8, put),
        Write::DeleteRange(delete) => push_delete(out, field::DELETE as u8, delete),
        Write::Txn(txn) => push_txn(out, field::TXN as u8, txn),
        Write::Compact { revision } => {
            push_field(out, field::COMPACT, |out| push_number(out, 1, revision.cast_unsigned()))
        }
        Write::LeaseGrant { id, ttl } => push_field(out, field::LEASE_GRANT, |out| {
            push_number(out, 1, *ttl);
            push_number(out, 2, id.get().cast_unsigned());
        }),
        Write::LeaseRevoke { id } => {
            push_field(out, field::LEASE_REVOKE, |out| push_number(out, 1, id.get().cast_unsigned()))
        }
        Write::Auth(change) => push_auth(out, change, version),
        _ => unreachable!("`has_request` has accepted the write"),
    }
}

/// The requests are those of the gRPC API.
fn push_auth(out: &mut Vec<u8>, change: &Change<'_>, version: EtcdVersion) {
    let push_names = |out: &mut Vec<u8>, names: &[&str]| {
        (1..).zip(names).for_each(|(field, name)| push_bytes(out, field, &name_to_bytes(name)));
    };
    let push_password = |out: &mut Vec<u8>, hash_field, secret: &str| match logs_passwords(version) {
        true => push_bytes(out, 2, secret.as_bytes()),
        false => push_bytes(out, hash_field, STANDARD.encode(secret).as_bytes()),
    };
    let push_range = |out: &mut Vec<u8>, key, end| {
        push_bytes(out, 2, key);
        push_bytes(out, 3, end);
    };

    match *change {
        Change::Enable => push_field(out, field::ENABLE_AUTH, |_| {}),
        Change::Disable => push_field(out, field::DISABLE_AUTH, |_| {}),
        Change::AddUser { name, password_hash } => push_field(out, field::ADD_USER, |out| {
            push_names(out, &[name]);
            password_hash.inspect(|secret| push_password(out, 4, secret));
            push_field(out, 3, |out| push_number(out, 1, password_hash.is_none().into()));
        }),
        Change::DeleteUser { name } => push_field(out, field::DELETE_USER, |out| push_names(out, &[name])),
        Change::ChangePassword { name, password_hash } => push_field(out, field::CHANGE_PASSWORD, |out| {
            push_names(out, &[name]);
            push_password(out, 3, password_hash);
        }),
        Change::GrantRole { user, role } => push_field(out, field::GRANT_ROLE, |out| push_names(out, &[user, role])),
        Change::RevokeRole { user, role } => push_field(out, field::REVOKE_ROLE, |out| push_names(out, &[user, role])),
        Change::AddRole { name } => push_field(out, field::ADD_ROLE, |out| push_names(out, &[name])),
        Change::DeleteRole { name } => push_field(out, field::DELETE_ROLE, |out| push_names(out, &[name])),
        Change::GrantPermission { role, permission } => push_field(out, field::GRANT_PERMISSION, |out| {
            push_names(out, &[role]);
            push_field(out, 2, |out| {
                push_number(out, 1, permission.access as u64);
                push_range(out, permission.key, permission.end);
            });
        }),
        Change::RevokePermission { role, key, end } => push_field(out, field::REVOKE_PERMISSION, |out| {
            push_names(out, &[role]);
            push_range(out, key, end);
        }),
        // The proposer has checked the password. etcd's token is this text, followed by the index of the entry.
        Change::Login { by, token, .. } => push_field(out, field::LOGIN, |out| {
            let random = u128::from_be_bytes(*token.first_chunk().expect("a digest has 32 bytes"));
            push_names(out, &[by.user]);
            push_bytes(out, 3, format!("{random:032x}").as_bytes());
        }),
    }
}

fn push_attributes(out: &mut Vec<u8>, record: &MemberRecord<'_>) {
    push_field(out, field::ATTRIBUTES, |out| {
        push_number(out, 1, record.id.get());
        push_nested(out, 2, 0, |out| {
            push_bytes(out, 1, record.name.as_bytes());
            record.client_urls.iter().for_each(|url| push_message(out, 2, url.as_bytes()));
        });
    });
}
