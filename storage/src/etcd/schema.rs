//! The content of etcd's database, from etcd 3.3 to 3.7: the names of the buckets, and their keys and values. Everything that
//! is read is untrusted. Each line below has a bucket and its items in the form `key: value`.
//!
//! ```text
//! alarm            etcdserverpb.AlarmMember: nothing
//! auth             authEnabled: one byte; authRevision: u64
//! authRoles        name: authpb.Role
//! authUsers        name: authpb.User
//! cluster          clusterVersion: text; downgrade: JSON
//! key              revision: mvccpb.KeyValue
//! lease            id: leasepb.Lease
//! members          id in hex: JSON
//! members_removed  id in hex: the text `removed`
//! meta             consistent_index, term: u64; finishedCompactRev, scheduledCompactRev: revisions
//! ```
//!
//! Numbers are big-endian. Since etcd 3.5, `meta` has further items (`confState`, `storageVersion`), which a new
//! cluster doesn't need.

use std::borrow::Cow;

use crate::ids::{AuthRevision, LeaseId, MemberId, Revision};
use crate::payload::protobuf::{FieldValue, for_each_field, push_bytes, push_message, push_nested, push_number};
use crate::payload::v3_auth::{Access, PermissionRecord, RoleRecord, UserRecord};
use crate::payload::{AlarmKind, AlarmRecord};

/// The names of the buckets.
pub mod bucket {
    pub const ALARM: &str = "alarm";
    pub const AUTH: &str = "auth";
    pub const AUTH_ROLES: &str = "authRoles";
    pub const AUTH_USERS: &str = "authUsers";
    pub const CLUSTER: &str = "cluster";
    pub const KEY: &str = "key";
    pub const LEASE: &str = "lease";
    pub const MEMBERS: &str = "members";
    pub const MEMBERS_REMOVED: &str = "members_removed";
    pub const META: &str = "meta";
}

/// Keys of [`bucket::AUTH`], [`bucket::CLUSTER`] and [`bucket::META`].
pub mod name {
    pub const AUTH_ENABLED: &str = "authEnabled";
    pub const AUTH_REVISION: &str = "authRevision";
    pub const CLUSTER_VERSION: &str = "clusterVersion";
    pub const CONF_STATE: &str = "confState";
    pub const CONSISTENT_INDEX: &str = "consistent_index";
    pub const DOWNGRADE: &str = "downgrade";
    pub const FINISHED_COMPACTION: &str = "finishedCompactRev";
    /// Only in the snapshots of `ringctl migrate`: the leases of the new cluster wait for the migration.
    pub const HOLD_LEASES: &str = "ringdHoldLeases";
    pub const SCHEDULED_COMPACTION: &str = "scheduledCompactRev";
    pub const STORAGE_VERSION: &str = "storageVersion";
    pub const TERM: &str = "term";
}

/// The length of an encoded [`VersionKey`]. That of a deletion is one byte longer.
const VERSION_KEY_BYTES: usize = 17;
/// The length of the longest encoded [`VersionKey`].
pub const VERSION_KEY_BYTES_MAX: usize = 18;

/// The key under which etcd stores a version of a key. Versions are sorted by their position in the history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct VersionKey {
    pub revision: Revision,
    /// The number of the change within the revision.
    pub sub: u64,
    /// Whether the version is a deletion.
    pub is_deletion: bool,
}

/// The name of [`VersionKey`] in the API of released versions.
pub type Place = VersionKey;
/// The name of [`VERSION_KEY_BYTES_MAX`] in the API of released versions.
pub const PLACE_BYTES_MAX: usize = VERSION_KEY_BYTES_MAX;

impl VersionKey {
    /// Encodes the key into `room`.
    #[must_use]
    pub fn encode(self, room: &mut [u8; VERSION_KEY_BYTES_MAX]) -> &[u8] {
        room[..8].copy_from_slice(&self.revision.get().to_be_bytes());
        room[8] = b'_';
        room[9..VERSION_KEY_BYTES].copy_from_slice(&self.sub.to_be_bytes());
        room[VERSION_KEY_BYTES] = b't';
        if self.is_deletion { room } else { &room[..VERSION_KEY_BYTES] }
    }

    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (revision, rest) = bytes.split_first_chunk::<8>()?;
        let (sub, mark) = rest.strip_prefix(b"_")?.split_first_chunk::<8>()?;
        let is_deletion = match mark {
            b"" => false,
            b"t" => true,
            _ => return None,
        };
        let revision = read_number(revision)?;
        Some(Self { revision: Revision::new(revision), sub: read_number(sub)?, is_deletion })
    }
}

/// Decodes a big-endian number of 8 bytes. Numbers above `i64::MAX` are rejected, because etcd never writes them.
#[must_use]
pub fn read_number(bytes: &[u8]) -> Option<u64> {
    bytes.try_into().ok().map(u64::from_be_bytes).filter(|number| *number <= i64::MAX as u64)
}

/// Appends the key of an alarm.
pub fn push_alarm(alarm: AlarmRecord, out: &mut Vec<u8>) {
    push_number(out, 1, alarm.member.get());
    push_number(out, 2, alarm.kind as u64 + 1);
}

/// Decodes the key of an alarm. The inner value is `None` for a kind that etcd stores, but that has no effect.
#[must_use]
pub fn read_alarm(bytes: &[u8]) -> Option<Option<AlarmRecord>> {
    let (mut member, mut kind) = (MemberId::default(), None);
    for_each_field(bytes, |field, value| match (field, value) {
        (1, FieldValue::Number(number)) => member = MemberId::new(number),
        (2, FieldValue::Number(1)) => kind = Some(AlarmKind::NoSpace),
        (2, FieldValue::Number(2)) => kind = Some(AlarmKind::Corrupt),
        _ => {}
    })?;
    Some(kind.map(|kind| AlarmRecord { member, kind }))
}

/// Appends a lease with a TTL in seconds.
pub fn push_lease(id: LeaseId, ttl: u64, out: &mut Vec<u8>) {
    push_number(out, 1, id.get() as u64);
    push_number(out, 2, ttl);
}

/// Decodes the TTL of a lease in seconds. Returns `None` if the lease is malformed or has another id.
#[must_use]
pub fn read_lease(id: LeaseId, bytes: &[u8]) -> Option<u64> {
    let (mut found, mut ttl) = (0, 0);
    for_each_field(bytes, |field, value| match (field, value) {
        (1, FieldValue::Number(number)) => found = number,
        (2, FieldValue::Number(number)) => ttl = number,
        _ => {}
    })?;
    (found == id.get() as u64 && ttl <= i64::MAX as u64).then_some(ttl)
}

/// In names from etcd, the last 128 characters of Unicode stand for bytes: this number plus the byte.
const ESCAPE_BASE: u32 = 0x10_ff00;

fn escaped_byte(character: char) -> Option<u8> {
    u8::try_from(u32::from(character).checked_sub(ESCAPE_BASE)?).ok().filter(|byte| !byte.is_ascii())
}

/// The name of a user or role of etcd, which may have any bytes. [`name_to_bytes`] restores them.
#[must_use]
pub fn name_from_bytes(bytes: &[u8]) -> Cow<'_, str> {
    let escape = |&byte: &u8| char::from_u32(ESCAPE_BASE + u32::from(byte)).filter(|_| !byte.is_ascii());
    match std::str::from_utf8(bytes) {
        Ok(name) if name.chars().all(|character| escaped_byte(character).is_none()) => name.into(),
        _ => bytes.iter().map(|byte| escape(byte).unwrap_or(char::from(*byte))).collect(),
    }
}

/// The inverse of [`name_from_bytes`].
#[must_use]
pub fn name_to_bytes(name: &str) -> Cow<'_, [u8]> {
    let byte = |character: char| if character.is_ascii() { Some(character as u8) } else { escaped_byte(character) };
    name.chars().map(byte).collect::<Option<Vec<u8>>>().map_or(name.as_bytes().into(), Cow::Owned)
}

pub fn push_user(name: &str, user: &UserRecord<'_>, out: &mut Vec<u8>) {
    push_bytes(out, 1, &name_to_bytes(name));
    push_bytes(out, 2, user.password_hash.unwrap_or_default().as_bytes());
    let mut roles: Vec<_> = user.roles.iter().map(|role| name_to_bytes(role)).collect();
    roles.sort_unstable();
    roles.iter().for_each(|role| push_message(out, 3, role));
    // `UserAddOptions`, which has the single field `no_password`. etcd always writes it.
    push_nested(out, 4, 0, |out| push_number(out, 1, user.password_hash.is_none().into()));
}

/// Decodes a user. `changed` is the auth revision of the last change. Returns `None` if the user is malformed or has another
/// name.
#[must_use]
pub fn read_user<'a>(name: &[u8], changed: AuthRevision, bytes: &'a [u8]) -> Option<UserRecord<'a>> {
    let (password_hash, roles) = read_user_parts(name, bytes)?;
    let borrowed = |role| if let Cow::Borrowed(role) = role { Some(role) } else { None };
    Some(UserRecord { password_hash, changed, roles: roles.into_iter().map(borrowed).collect::<Option<_>>()? })
}

/// The password hash of a user and the sorted roles, whose names may have any bytes.
pub(crate) fn read_user_parts<'a>(name: &[u8], bytes: &'a [u8]) -> Option<(Option<&'a str>, Vec<Cow<'a, str>>)> {
    let (mut found_name, mut password, mut roles) = (&b""[..], &b""[..], Vec::new());
    let mut options = &b""[..];
    for_each_field(bytes, |field, value| match (field, value) {
        (1, FieldValue::Bytes(bytes)) => found_name = bytes,
        (2, FieldValue::Bytes(bytes)) => password = bytes,
        (4, FieldValue::Bytes(bytes)) => options = bytes,
        (3, FieldValue::Bytes(bytes)) => roles.push(name_from_bytes(bytes)),
        _ => {}
    })?;
    roles.sort_unstable();
    roles.dedup();
    // Without `no_password`, the only option, a user with an empty hash is locked until the next change of the password.
    // Clients can store any bytes as a hash.
    let hash = std::str::from_utf8(password).unwrap_or_default();
    let password_hash = Some(hash).filter(|hash| !hash.is_empty() || options.is_empty());
    (found_name == name).then_some((password_hash, roles))
}

pub fn push_role(name: &str, role: &RoleRecord<'_>, out: &mut Vec<u8>) {
    push_bytes(out, 1, &name_to_bytes(name));
    for PermissionRecord { access, key, end } in &role.permissions {
        let mut permission = Vec::new();
        push_number(&mut permission, 1, *access as u64);
        push_bytes(&mut permission, 2, key);
        push_bytes(&mut permission, 3, end);
        push_message(out, 2, &permission);
    }
}

/// Decodes a role. Returns `None` if the role is malformed or has another name.
#[must_use]
pub fn read_role<'a>(name: &[u8], bytes: &'a [u8]) -> Option<RoleRecord<'a>> {
    read_any_role(name, bytes).filter(|role| role.permissions.iter().all(|one| one.access != Access::Unknown))
}

/// Like [`read_role`], but accepts unknown types of permissions.
pub(crate) fn read_any_role<'a>(name: &[u8], bytes: &'a [u8]) -> Option<RoleRecord<'a>> {
    let (mut found_name, mut permissions) = (&b""[..], Vec::new());
    for_each_field(bytes, |field, value| match (field, value) {
        (1, FieldValue::Bytes(bytes)) => found_name = bytes,
        (2, FieldValue::Bytes(bytes)) => permissions.push(read_permission(bytes)),
        _ => {}
    })?;
    let mut permissions = permissions.into_iter().collect::<Option<Vec<_>>>()?;
    permissions.sort_by_key(|permission| permission.key);
    (found_name == name).then_some(RoleRecord { permissions })
}

fn read_permission(bytes: &[u8]) -> Option<PermissionRecord<'_>> {
    let (mut access, mut key, mut end) = (Some(Access::Read), &b""[..], &b""[..]);
    for_each_field(bytes, |field, value| match (field, value) {
        (1, FieldValue::Number(number)) => {
            access = [Access::Read, Access::Write, Access::ReadWrite].into_iter().find(|known| *known as u64 == number);
        }
        (2, FieldValue::Bytes(bytes)) => key = bytes,
        (3, FieldValue::Bytes(bytes)) => end = bytes,
        _ => {}
    })?;
    Some(PermissionRecord { access: access.unwrap_or(Access::Unknown), key, end })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_sorted_by_their_position_in_the_history() {
        let version = |revision, sub, is_deletion| VersionKey { revision: Revision::new(revision), sub, is_deletion };
        let all = [version(1, 0, false), version(2, 0, true), version(2, 1, false), version(300, 0, false)];
        let mut before = Vec::new();
        for one in all {
            let bytes = one.encode(&mut [0; VERSION_KEY_BYTES_MAX]).to_vec();
            assert!(bytes > before && VersionKey::decode(&bytes) == Some(one), "{one:?}");
            assert_eq!(VersionKey::decode(&bytes[..16]), None);
            before = bytes;
        }
        assert_eq!(VersionKey::decode(b"\0\0\0\0\0\0\0\x02_\0\0\0\0\0\0\0\x01x"), None);
    }

    #[test]
    fn names_keep_their_bytes() {
        assert_eq!(name_from_bytes("jürgen".as_bytes()), "jürgen");
        for bytes in [&b""[..], b"al", b"a\xff\x80", "ü".as_bytes(), "ü\u{10ffff}".as_bytes()] {
            assert_eq!(name_to_bytes(&name_from_bytes(bytes)), bytes);
        }
    }

    #[test]
    fn users_roles_and_leases_are_decoded_as_encoded() {
        let changed = AuthRevision::new(3);
        let mut out = Vec::new();
        let known = UserRecord { password_hash: Some("$2a$10$x"), changed, roles: vec!["a", "root"] };
        push_user("al", &known, &mut out);
        assert_eq!(out, b"\x0a\x02al\x12\x08$2a$10$x\x1a\x01a\x1a\x04root\x22\0");
        assert_eq!((read_user(b"al", changed, &out), read_user(b"bo", changed, &out)), (Some(known), None));
        let by_certificate = UserRecord { password_hash: None, changed, roles: Vec::new() };
        out.clear();
        push_user("cy", &by_certificate, &mut out);
        assert_eq!(out, b"\x0a\x02cy\x22\x02\x08\x01");
        assert_eq!(read_user(b"cy", changed, &out), Some(by_certificate));
        let locked = UserRecord { password_hash: Some(""), changed, roles: Vec::new() };
        out.clear();
        push_user("di", &locked, &mut out);
        assert_eq!(read_user(b"di", changed, &out), Some(locked));
        let all = [(Access::Read, &b"a"[..], &b""[..]), (Access::Write, b"b", b"c"), (Access::ReadWrite, b"d", b"\0")];
        let permissions = all.map(|(access, key, end)| PermissionRecord { access, key, end }).to_vec();
        let role = RoleRecord { permissions };
        out.clear();
        push_role("r", &role, &mut out);
        assert_eq!(read_role(b"r", &out), Some(role));
        assert_eq!(read_role(b"r", b"\x0a\x01r\x12\x02\x08\x07"), None, "an unknown kind of permission");
        for id in [1, -1, i64::MIN].map(LeaseId::new) {
            out.clear();
            push_lease(id, 60, &mut out);
            assert_eq!((read_lease(id, &out), read_lease(LeaseId::new(9), &out)), (Some(60), None));
        }
    }
}
