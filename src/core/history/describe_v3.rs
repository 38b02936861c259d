//! Describes log records and snapshot items of the v3 API as JSON objects.

use ringd_storage::ids::{LeaseId, UnixNanos};
use ringd_storage::payload::codec::{self, CodecError};
use ringd_storage::payload::item_class::ItemClass;
use ringd_storage::payload::key_value::KeyValueRecord;
use ringd_storage::payload::v3::{
    Compare, DeleteRange, KeyRange, LeaseRecord, Op, Operand, Put, Range, Relation, RevisionsRecord, Txn, Write,
};
use ringd_storage::payload::v3_auth::{Access, AuthRecord, By, Change, PermissionRecord, RoleRecord, UserRecord};
use serde_json::{Map, Value};

use super::text::{hex, instant, put_bytes};

type Object = Map<String, Value>;

fn set(object: &mut Object, name: &str, value: impl Into<Value>) {
    object.insert(name.to_owned(), value.into());
}

/// Formats a lease ID as etcdctl does.
fn lease(id: LeaseId) -> String {
    format!("{:016x}", id.get())
}

pub fn write(object: &mut Object, write: &Write<'_>) {
    let command = match write {
        Write::Put(_) => "v3-put",
        Write::DeleteRange(_) => "v3-delete-range",
        Write::Txn(_) => "v3-txn",
        Write::Compact { .. } => "v3-compact",
        Write::LeaseGrant { .. } => "lease-grant",
        Write::LeaseRevoke { .. } => "lease-revoke",
        Write::LeaseRenew { .. } => "lease-renew",
        Write::LeaseExpire { .. } => "lease-expire",
        Write::LeaseCheckpoint { .. } => "lease-checkpoint",
        Write::Auth(change) => auth_command(change),
    };
    set(object, "command", command);
    match write {
        Write::Put(one) => put(object, one),
        Write::DeleteRange(one) => delete(object, one),
        Write::Txn(one) => txn(object, one),
        Write::Compact { revision } => set(object, "revision", *revision),
        Write::LeaseGrant { id, ttl } => {
            set(object, "lease", lease(*id));
            set(object, "ttl", *ttl);
        }
        Write::LeaseRevoke { id } | Write::LeaseRenew { id } => set(object, "lease", lease(*id)),
        Write::LeaseExpire { term, ids } => {
            set(object, "leaderTerm", term.get());
            set(object, "leases", ids.iter().map(|id| lease(*id)).collect::<Vec<_>>());
        }
        Write::LeaseCheckpoint { term, leases } => {
            set(object, "leaderTerm", term.get());
            let ends = |(id, deadline): &(LeaseId, UnixNanos)| match *deadline {
                UnixNanos::ZERO => format!("{} over", lease(*id)),
                deadline => format!("{} {}", lease(*id), instant(deadline)),
            };
            set(object, "leases", leases.iter().map(ends).collect::<Vec<_>>());
        }
        Write::Auth(change) => auth(object, change),
    }
}

const fn auth_command(change: &Change<'_>) -> &'static str {
    match change {
        Change::Enable => "v3-auth-enable",
        Change::Disable => "v3-auth-disable",
        Change::AddUser { .. } => "v3-user-add",
        Change::DeleteUser { .. } => "v3-user-delete",
        Change::ChangePassword { .. } => "v3-user-passwd",
        Change::GrantRole { .. } => "v3-user-grant-role",
        Change::RevokeRole { .. } => "v3-user-revoke-role",
        Change::AddRole { .. } => "v3-role-add",
        Change::DeleteRole { .. } => "v3-role-delete",
        Change::GrantPermission { .. } => "v3-role-grant-permission",
        Change::RevokePermission { .. } => "v3-role-revoke-permission",
        Change::Login { .. } => "v3-login",
    }
}

/// Password hashes are secret, and digests of tokens are useless to readers. Neither is shown.
fn auth(object: &mut Object, change: &Change<'_>) {
    match *change {
        Change::Enable | Change::Disable => {}
        Change::AddUser { name, password_hash } => {
            set(object, "user", name);
            set(object, "password", password_hash.is_some());
        }
        Change::DeleteUser { name } | Change::ChangePassword { name, .. } => set(object, "user", name),
        Change::GrantRole { user, role } | Change::RevokeRole { user, role } => {
            set(object, "user", user);
            set(object, "role", role);
        }
        Change::AddRole { name } | Change::DeleteRole { name } => set(object, "role", name),
        Change::GrantPermission { role, permission: one } => {
            set(object, "role", role);
            permission(object, &one);
        }
        Change::RevokePermission { role, key, end } => {
            set(object, "role", role);
            keys(object, &KeyRange { key, end });
        }
        Change::Login { by: of, ttl, .. } => {
            by(object, of);
            set(object, "ttl", ttl);
        }
    }
}

fn permission(object: &mut Object, permission: &PermissionRecord<'_>) {
    keys(object, &KeyRange { key: permission.key, end: permission.end });
    let access = match permission.access {
        Access::Read => "read",
        Access::Write => "write",
        Access::Unknown => "unknown",
        Access::ReadWrite => "readwrite",
    };
    set(object, "access", access);
}

/// Adds the user who made the request.
pub fn by(object: &mut Object, by: By<'_>) {
    set(object, "user", by.user);
    set(object, "authRevision", by.revision.get());
}

/// Describes an item about users, roles, or whether authentication is enabled. Returns `None` for other classes.
pub fn auth_item(object: &mut Object, class: u8, rest: &[u8], value: &[u8]) -> Option<Result<(), CodecError>> {
    let name = || String::from_utf8_lossy(rest);
    Some(if class == ItemClass::V3Auth as u8 {
        codec::decode(value).map(|record: AuthRecord| {
            set(object, "type", "v3-auth");
            set(object, "enabled", record.is_enabled);
            set(object, "authRevision", record.revision.get());
        })
    } else if class == ItemClass::V3User as u8 {
        codec::decode(value).map(|record: UserRecord<'_>| {
            set(object, "type", "v3-user");
            set(object, "user", name());
            set(object, "password", record.password_hash.is_some());
            set(object, "roles", record.roles);
        })
    } else if class == ItemClass::V3Role as u8 {
        codec::decode(value).map(|record: RoleRecord<'_>| {
            set(object, "type", "v3-role");
            set(object, "role", name());
            let shown = record.permissions.iter().map(|one| {
                let mut object = Object::new();
                permission(&mut object, one);
                Value::Object(object)
            });
            set(object, "permissions", shown.collect::<Vec<_>>());
        })
    } else {
        return None;
    })
}

fn keys(object: &mut Object, range: &KeyRange<'_>) {
    put_bytes(object, "key", range.key);
    if !range.is_one() {
        put_bytes(object, "rangeEnd", range.end);
    }
}

fn flags(object: &mut Object, flags: &[(&str, bool)]) {
    flags.iter().filter(|(_, on)| *on).for_each(|(name, _)| set(object, name, true));
}

fn put(object: &mut Object, put: &Put<'_>) {
    put_bytes(object, "key", put.key);
    put_bytes(object, "value", put.value);
    if put.lease != LeaseId::NONE {
        set(object, "lease", lease(put.lease));
    }
    flags(object, &[("prevKv", put.prev_kv), ("ignoreValue", put.ignore_value), ("ignoreLease", put.ignore_lease)]);
}

fn delete(object: &mut Object, delete: &DeleteRange<'_>) {
    keys(object, &delete.range);
    flags(object, &[("prevKv", delete.prev_kv)]);
}

fn txn(object: &mut Object, txn: &Txn<'_>) {
    set(object, "compare", txn.compares.iter().map(|one| Value::Object(compare(one))).collect::<Vec<_>>());
    for (name, ops) in [("success", &txn.success), ("failure", &txn.failure)] {
        set(object, name, ops.iter().map(|one| Value::Object(op(one))).collect::<Vec<_>>());
    }
}

fn op(op: &Op<'_>) -> Object {
    let mut object = Object::new();
    let kind = match op {
        Op::Range(_) => "range",
        Op::Put(_) => "put",
        Op::DeleteRange(_) => "delete-range",
        Op::Txn(_) => "txn",
    };
    set(&mut object, "op", kind);
    match op {
        Op::Range(one) => range(&mut object, one),
        Op::Put(one) => put(&mut object, one),
        Op::DeleteRange(one) => delete(&mut object, one),
        Op::Txn(one) => txn(&mut object, one),
    }
    object
}

fn range(object: &mut Object, range: &Range<'_>) {
    keys(object, &range.range);
    for (name, number) in [
        ("revision", range.revision),
        ("limit", range.limit),
        ("minModRevision", range.min_mod_revision),
        ("maxModRevision", range.max_mod_revision),
        ("minCreateRevision", range.min_create_revision),
        ("maxCreateRevision", range.max_create_revision),
    ] {
        if number != 0 {
            set(object, name, number);
        }
    }
    flags(object, &[("keysOnly", range.keys_only), ("countOnly", range.count_only)]);
}

fn compare(compare: &Compare<'_>) -> Object {
    let mut object = Object::new();
    keys(&mut object, &compare.range);
    let relation = match compare.relation {
        Relation::Equal => "=",
        Relation::NotEqual => "!=",
        Relation::Greater => ">",
        Relation::Less => "<",
    };
    set(&mut object, "relation", relation);
    match compare.operand {
        Operand::Version(number) => set(&mut object, "version", number),
        Operand::CreateRevision(number) => set(&mut object, "createRevision", number),
        Operand::ModRevision(number) => set(&mut object, "modRevision", number),
        Operand::Value(value) => put_bytes(&mut object, "value", value),
        Operand::Lease(id) => set(&mut object, "lease", lease(LeaseId::new(id))),
    }
    object
}

/// Describes the current and the compacted revision.
pub fn revisions(object: &mut Object, value: &[u8]) -> Result<(), CodecError> {
    let record: RevisionsRecord = codec::decode(value)?;
    set(object, "type", "revisions");
    set(object, "revision", record.revision.get());
    set(object, "compacted", record.compacted.get());
    Ok(())
}

/// Describes a lease. `rest` is its ID.
pub fn lease_item(object: &mut Object, rest: &[u8], value: &[u8]) -> Result<(), CodecError> {
    let record: LeaseRecord = codec::decode(value)?;
    set(object, "type", "lease");
    set(object, "lease", hex(rest));
    set(object, "ttl", record.ttl);
    set(object, "expiration", instant(record.deadline));
    flags(object, &[("renewed", record.is_open)]);
    Ok(())
}

/// Describes one version of a key. Returns `false` if the value can't be decoded.
pub fn version(object: &mut Object, value: &[u8]) -> bool {
    let Some(record) = KeyValueRecord::decode(value) else { return false };
    set(object, "type", "key");
    put_bytes(object, "key", record.key);
    set(object, "modRevision", record.mod_revision.get());
    if record.version == 0 {
        set(object, "deleted", true);
        return true;
    }
    set(object, "createRevision", record.create_revision.get());
    set(object, "version", record.version);
    put_bytes(object, "value", record.value);
    if record.lease != LeaseId::NONE {
        set(object, "lease", lease(record.lease));
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transaction_is_described_completely() {
        let operand = Operand::ModRevision(3);
        let compares = vec![Compare { range: KeyRange::one(b"k"), relation: Relation::Equal, operand }];
        let put = Put { lease: LeaseId::new(10), ..Put::new(b"k", b"\xff") };
        let failure = vec![Op::Range(Range::new(KeyRange { key: b"k", end: b"l" }))];
        let mut object = Object::new();
        write(&mut object, &Write::Txn(Txn { compares, success: vec![Op::Put(put)], failure }));
        let expected = serde_json::json!({
            "compare": [{"key": "k", "relation": "=", "modRevision": 3}],
            "success": [{"key": "k", "value": "\u{fffd}", "value_hex": "ff", "lease": "000000000000000a", "op": "put"}],
            "failure": [{"key": "k", "rangeEnd": "l", "op": "range"}],
            "command": "v3-txn",
        });
        assert_eq!(Value::Object(object), expected);
    }

    #[test]
    fn hashes_and_digests_are_not_shown() {
        let revision = ringd_storage::ids::AuthRevision::new(4);
        let login = Change::Login { by: By { user: "al", revision }, token: [7; 32], ttl: 300 };
        for (change, expected) in [
            (
                Change::AddUser { name: "al", password_hash: Some("$2a$secret") },
                serde_json::json!({"command": "v3-user-add", "user": "al", "password": true}),
            ),
            (
                Change::ChangePassword { name: "al", password_hash: "$2a$secret" },
                serde_json::json!({"command": "v3-user-passwd", "user": "al"}),
            ),
            (login, serde_json::json!({"command": "v3-login", "user": "al", "authRevision": 4, "ttl": 300})),
        ] {
            let mut object = Object::new();
            write(&mut object, &Write::Auth(change));
            assert_eq!(Value::Object(object), expected);
        }
    }

    #[test]
    fn key_versions_are_described_and_other_bytes_are_not() {
        let mut object = Object::new();
        assert!(version(&mut object, b"\x0a\x01a\x18\x03"));
        assert_eq!(
            Value::Object(object),
            serde_json::json!({"type": "key", "key": "a", "modRevision": 3, "deleted": true})
        );
        assert!(!version(&mut Object::new(), b"\xff"));
    }
}
