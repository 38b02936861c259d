//! Describes log records and snapshot items as JSON objects. The text output is made from the same objects. `describe_v3`
//! has the parts for the v3 API.

use ringd_storage::ids::{EtcdIndex, UnixNanos};
use ringd_storage::log::record::{EntryKind, EntryRef, Record};
use ringd_storage::payload::codec::{self, CodecError};
use ringd_storage::payload::command::{Command, Proposal};
use ringd_storage::payload::conf_change::{self, ConfChange};
use ringd_storage::payload::erasure::{ErasedUntil, ErasureRecord, ErasureStep};
use ringd_storage::payload::history_id::HistoryId;
use ringd_storage::payload::item_class::ItemClass;
use ringd_storage::payload::origin::OriginRecord;
use ringd_storage::payload::{
    AlarmKind, AlarmRecord, AuthRecord, AuthWrite, ComparisonRecord, EventNode, EventRecord, FormatLevel, KeyWrite,
    MemberRecord, NodeRecord, PermissionRecord, RoleRecord, StoreRecord, UserRecord, WriteMethod,
};
use serde_json::{Map, Value, json};

use super::text::{escape, hex, instant, put_bytes};
use super::{describe_etcd, describe_v3};
use crate::etcd::change::{ChangeKind, EtcdChange};
use crate::etcd::wrap::etcd_data;

type Object = Map<String, Value>;

fn put(object: &mut Object, name: &str, value: impl Into<Value>) {
    object.insert(name.to_owned(), value.into());
}

pub fn record(record: &Record<'_>) -> Object {
    let mut object = Object::new();
    match record {
        Record::Entry(found) => entry(&mut object, found),
        Record::HardState(state) => {
            put(&mut object, "type", "hardstate");
            put(&mut object, "term", state.term.get());
            put(&mut object, "vote", state.vote.to_string());
            put(&mut object, "commit", state.commit.get());
        }
        Record::SnapshotMarker { marker, replaces_log } => {
            put(&mut object, "type", "snapshot");
            put(&mut object, "term", marker.term.get());
            put(&mut object, "index", marker.index.get());
            put(&mut object, "replacesLog", *replaces_log);
        }
    }
    object
}

fn entry(object: &mut Object, entry: &EntryRef<'_>) {
    let is_normal = entry.kind == EntryKind::Normal;
    put(object, "type", if is_normal { "entry" } else { "confchange" });
    put(object, "term", entry.term.get());
    put(object, "index", entry.index.get());
    match entry.kind {
        EntryKind::Normal if entry.data.is_empty() => put(object, "command", "empty"),
        EntryKind::Normal => match Proposal::decode(entry.data) {
            Ok(found) => proposal(object, &describe_etcd::readable(found)),
            Err(error) => undecodable(object, entry.data, &error.to_string()),
        },
        EntryKind::ConfChange => change(object, entry, conf_change::decode_v1(entry.data)),
        EntryKind::ConfChangeV2 => change(object, entry, conf_change::decode_v2(entry.data)),
    }

    if let Some(data) = etcd_data(*entry).filter(|_| !entry.data.is_empty()) {
        correct_for_etcd(object, entry, data);
    }
}

/// Corrects the description of a wrapped entry, in which etcd has the bytes `data`.
fn correct_for_etcd(object: &mut Object, entry: &EntryRef<'_>, data: &[u8]) {
    put(object, "format", "etcd");
    if entry.kind != EntryKind::Normal {
        if let Ok(EtcdChange { kind: ChangeKind::Update, member, .. }) = EtcdChange::decode(data) {
            put(object, "change", "update");
            put(object, "peerURLs", member.peer_urls);
        }
    } else if Proposal::decode_head(entry.data).is_ok_and(|(id, _)| id.origin.get() == 0) {
        // etcd records neither the proposer nor the time, from which the TTL of a v2 key follows.
        object.shift_remove("at");
        object.shift_remove("origin");
        if object.contains_key("expiration") {
            object.shift_remove("ttl");
        }
    }
}

fn undecodable(object: &mut Object, data: &[u8], error: &str) {
    put(object, "command", "unknown");
    put(object, "error", error);
    put(object, "data_hex", hex(data));
}

fn change(object: &mut Object, entry: &EntryRef<'_>, change: Option<ConfChange<'_>>) {
    let Some(change) = change else {
        return undecodable(object, entry.data, "not a membership change");
    };
    put(object, "command", "members");
    let named = |c: &conf_change::Change| json!({"change": c.kind_name(), "member": format!("{:x}", c.node)});
    match change.changes.as_slice() {
        [only] => {
            put(object, "change", only.kind_name());
            put(object, "member", format!("{:x}", only.node));
        }
        several => put(object, "changes", several.iter().map(named).collect::<Vec<_>>()),
    }
    let context = change.context;
    match codec::decode::<MemberRecord<'_>>(context) {
        Ok(record) => member(object, &record),
        Err(_) if context.is_empty() => {}
        Err(_) => put(object, "context_hex", hex(context)),
    }
}

fn member(object: &mut Object, record: &MemberRecord<'_>) {
    put(object, "id", record.id.to_string());
    put(object, "name", record.name);
    put(object, "peerURLs", record.peer_urls.clone());
    put(object, "clientURLs", record.client_urls.clone());
}

fn erased_until(object: &mut Object, until: &ErasedUntil) {
    put(object, "until_raft", until.raft.get());
    put(object, "until_index", until.index.get());
    put(object, "until_revision", until.revision.get());
    put(object, "until_time", instant(until.at));
}

fn proposal(object: &mut Object, proposal: &Proposal<'_>) {
    match &proposal.command {
        Command::Keys(write) => keys(object, write, proposal.at),
        Command::Expire { limit } => {
            put(object, "command", "expire");
            put(object, "limit", *limit);
        }
        Command::Comparison(ComparisonRecord::Begin) => put(object, "command", "compare-states"),
        Command::Comparison(ComparisonRecord::Hash { index, hash }) => {
            put(object, "command", "state-hash");
            put(object, "of_index", index.get());
            put(object, "hash", hash.map(|hash| format!("{hash:016x}")));
        }
        Command::Erasure(ErasureStep::Begin(until)) => {
            put(object, "command", "erase-history");
            erased_until(object, until);
        }
        Command::Erasure(ErasureStep::Finished { entry, report }) => {
            put(object, "command", "history-erased");
            put(object, "of_index", entry.get());
            put(object, "remaining", report.remaining.clone());
            put(object, "later_history_lost", report.later_history_lost.clone());
        }
        Command::ExpireNodes { deadlines } => {
            put(object, "command", "expire-nodes");
            put(object, "deadlines", deadlines.iter().map(|(at, _)| instant(*at)).collect::<Vec<_>>());
        }
        Command::Publish(record) => {
            put(object, "command", "publish");
            member(object, record);
        }
        Command::ClusterVersion(version) => {
            put(object, "command", "cluster-version");
            put(object, "version", *version);
        }
        Command::Auth(write) => auth(object, write),
        Command::UpdateMember(record) => {
            put(object, "command", "update-member");
            put(object, "id", record.id.to_string());
            put(object, "peerURLs", record.peer_urls.clone());
        }
        Command::V3(write) => describe_v3::write(object, write),
        Command::Alarm { alarm: raised, is_on } => {
            put(object, "command", "alarm");
            alarm(object, raised);
            put(object, "on", *is_on);
        }
        Command::RaiseFormatLevel(level) => {
            put(object, "command", "raise-format-level");
            put(object, "level", level.get());
        }
        Command::Etcd(data) => describe_etcd::request(object, data),
        Command::Align(revision) => {
            put(object, "command", "align");
            put(object, "authRevision", revision.get());
        }
        Command::Takeover => put(object, "command", "takeover"),
        Command::HistoryId(new) => {
            put(object, "command", "history-id");
            put(object, "id", format!("{:x}", new.number));
        }
        Command::V3By { by, write } => {
            let mut author = Map::new();
            describe_v3::by(&mut author, *by);
            describe_v3::write(object, write);
            put(object, "by", author);
        }
    }

    put(object, "at", instant(proposal.at));
    put(object, "origin", proposal.id.origin.to_string());
    put(object, "seq", proposal.id.seq);
}

fn alarm(object: &mut Object, alarm: &AlarmRecord) {
    put(object, "member", alarm.member.to_string());
    put(object, "alarm", if alarm.kind == AlarmKind::NoSpace { "NOSPACE" } else { "CORRUPT" });
}

/// Password hashes are secret. Only whether there is one is shown.
fn auth(object: &mut Object, write: &AuthWrite<'_>) {
    match write {
        AuthWrite::Enable => put(object, "command", "auth-enable"),
        AuthWrite::Disable => put(object, "command", "auth-disable"),
        AuthWrite::PutUser(change) => {
            put(object, "command", "auth-put-user");
            put(object, "user", change.name);
            put(object, "password", change.password_hash.is_some());
            put(object, "roles", change.roles.clone());
            put(object, "grant", change.grant.clone());
            put(object, "revoke", change.revoke.clone());
        }
        AuthWrite::DeleteUser(name) => {
            put(object, "command", "auth-delete-user");
            put(object, "user", *name);
        }
        AuthWrite::CreateRole(role) => {
            put(object, "command", "auth-create-role");
            put(object, "role", role.name);
            permissions(object, "", &role.permissions);
        }
        AuthWrite::UpdateRole(change) => {
            put(object, "command", "auth-update-role");
            put(object, "role", change.name);
            for (prefix, changed) in [("grant-", &change.grant), ("revoke-", &change.revoke)] {
                if let Some(changed) = changed {
                    permissions(object, prefix, changed);
                }
            }
        }
        AuthWrite::DeleteRole(name) => {
            put(object, "command", "auth-delete-role");
            put(object, "role", *name);
        }
    }
}

fn permissions(object: &mut Object, prefix: &str, permissions: &PermissionRecord<'_>) {
    put(object, &format!("{prefix}read"), permissions.read.clone());
    put(object, &format!("{prefix}write"), permissions.write.clone());
}

fn keys(object: &mut Object, write: &KeyWrite<'_>, at: UnixNanos) {
    put(object, "command", "keys");
    let method = match write.method {
        WriteMethod::Put => "PUT",
        WriteMethod::Post => "POST",
        WriteMethod::Delete => "DELETE",
    };
    put(object, "method", method);
    put_bytes(object, "path", write.path);
    if write.method != WriteMethod::Delete && !write.dir {
        put_bytes(object, "value", write.value);
    }

    for (name, on) in [("dir", write.dir), ("recursive", write.recursive), ("refresh", write.refresh)] {
        if on {
            put(object, name, true);
        }
    }

    if let Some(exist) = write.prev_exist {
        put(object, "prevExist", exist);
    }
    if let Some(value) = write.prev_value {
        put_bytes(object, "prevValue", value);
    }
    if write.prev_index != EtcdIndex::ZERO {
        put(object, "prevIndex", write.prev_index.get());
    }
    if let Some(deadline) = write.expires_at {
        // Whole seconds, rounded up, as etcd reports a TTL.
        put(object, "ttl", deadline.nanos_since(at).div_ceil(1_000_000_000));
        put(object, "expiration", instant(deadline));
    }
}

/// Describes that a snapshot layer removes a key, or all keys that begin with it. `kind` is the value of the field `type`.
pub fn removal(key: &[u8], kind: &str) -> Object {
    let mut object = Object::new();
    let (class, rest) = key.split_first().map_or((0, key), |(class, rest)| (*class, rest));
    put(&mut object, "type", kind);
    put(&mut object, "class", class);
    put_bytes(&mut object, "key", rest);
    object
}

pub fn item(key: &[u8], value: &[u8]) -> Object {
    let mut object = Object::new();
    let (class, rest) = key.split_first().map_or((0, key), |(class, rest)| (*class, rest));
    let decoded = if class == ItemClass::Store as u8 {
        codec::decode(value).map(|record| store(&mut object, &record))
    } else if class == ItemClass::Member as u8 {
        codec::decode(value).map(|record| {
            put(&mut object, "type", "member");
            member(&mut object, &record);
        })
    } else if class == ItemClass::Node as u8 {
        codec::decode(value).map(|record| node(&mut object, rest, &record))
    } else if class == ItemClass::Event as u8 {
        codec::decode(value).map(|record| event(&mut object, &record))
    } else if class == ItemClass::RemovedMember as u8 || class == ItemClass::Learner as u8 {
        let is_removed = class == ItemClass::RemovedMember as u8;
        put(&mut object, "type", if is_removed { "removed-member" } else { "learner" });
        put(
            &mut object,
            "member",
            rest.try_into().map_or_else(|_| hex(rest), |id| format!("{:x}", u64::from_be_bytes(id))),
        );
        Ok(())
    } else if class == ItemClass::Auth as u8 {
        codec::decode(value).map(|record: AuthRecord| {
            put(&mut object, "type", "auth");
            put(&mut object, "enabled", record.enabled);
            put(&mut object, "prepared", record.prepared);
        })
    } else if class == ItemClass::User as u8 {
        codec::decode(value).map(|record: UserRecord<'_>| {
            put(&mut object, "type", "user");
            put(&mut object, "user", record.name);
            put(&mut object, "password", !record.password_hash.is_empty());
            put(&mut object, "roles", record.roles);
        })
    } else if class == ItemClass::Role as u8 {
        codec::decode(value).map(|record: RoleRecord<'_>| {
            put(&mut object, "type", "role");
            put(&mut object, "role", record.name);
            permissions(&mut object, "", &record.permissions);
        })
    } else if class == ItemClass::Alarm as u8 {
        codec::decode(value).map(|record| {
            put(&mut object, "type", "alarm");
            alarm(&mut object, &record);
        })
    } else if class == ItemClass::FormatLevel as u8 {
        codec::decode(value).map(|level: FormatLevel| {
            put(&mut object, "type", "format-level");
            put(&mut object, "level", level.get());
        })
    } else if class == ItemClass::Erasure as u8 {
        codec::decode(value).map(|record: ErasureRecord| {
            put(&mut object, "type", "erasure");
            put(&mut object, "of_index", record.entry.get());
            erased_until(&mut object, &record.until);
            put(&mut object, "finished", record.finished.iter().map(|(id, _)| id.to_string()).collect::<Vec<_>>());
        })
    } else if class == ItemClass::HistoryId as u8 {
        codec::decode(value).map(|id: HistoryId| {
            put(&mut object, "type", "history-id");
            put(&mut object, "cluster", id.cluster.to_string());
            put(&mut object, "root", format!("{:x}", id.root));
            put(&mut object, "branch", format!("{:x}", id.branch));
        })
    } else if class == ItemClass::Origin as u8 {
        codec::decode(value).map(|record: OriginRecord| {
            put(&mut object, "type", "origin");
            put(&mut object, "etcdVersion", record.version.to_string());
            put(&mut object, "takenOver", record.is_taken_over);
            put(&mut object, "hadV2Keys", record.had_v2_keys);
            put(&mut object, "hadAuth", record.had_auth);
        })
    } else if class == ItemClass::Revisions as u8 {
        describe_v3::revisions(&mut object, value)
    } else if class == ItemClass::Lease as u8 {
        describe_v3::lease_item(&mut object, rest, value)
    } else if class == ItemClass::KeyVersion as u8 && describe_v3::version(&mut object, value) {
        Ok(())
    } else if let Some(decoded) = describe_v3::auth_item(&mut object, class, rest, value) {
        decoded
    } else {
        put(&mut object, "type", "unknown");
        put(&mut object, "key_hex", hex(key));
        put(&mut object, "data_hex", hex(value));
        Ok(())
    };
    if let Err(error) = decoded {
        malformed(&mut object, key, value, &error);
    }
    object
}

fn malformed(object: &mut Object, key: &[u8], value: &[u8], error: &CodecError) {
    put(object, "type", "unknown");
    put(object, "key_hex", hex(key));
    put(object, "error", error.to_string());
    put(object, "data_hex", hex(value));
}

fn store(object: &mut Object, record: &StoreRecord<'_>) {
    put(object, "type", "store");
    put(object, "etcdIndex", record.index.get());
    put(object, "clusterVersion", record.cluster_version);
    put(object, "stats", record.stats.clone());
    put(object, "expirySeq", record.expiry_seq);
}

fn node(object: &mut Object, path: &[u8], record: &NodeRecord<'_>) {
    put(object, "type", "node");
    put_bytes(object, "path", path);
    match record.value {
        Some(value) => put_bytes(object, "value", value),
        None => put(object, "dir", true),
    }
    put(object, "createdIndex", record.created.get());
    put(object, "modifiedIndex", record.modified.get());
    if let Some(deadline) = record.expires_at {
        put(object, "expiration", instant(deadline));
    }
}

fn event(object: &mut Object, record: &EventRecord<'_>) {
    let shown = |node: &EventNode<'_>| {
        let mut object = Object::new();
        put_bytes(&mut object, "path", node.path);
        if node.dir {
            put(&mut object, "dir", true);
        }
        if let Some(value) = node.value {
            put_bytes(&mut object, "value", value);
        }
        put(&mut object, "createdIndex", node.created.get());
        put(&mut object, "modifiedIndex", node.modified.get());
        if let Some(deadline) = node.expires_at {
            put(&mut object, "expiration", instant(deadline));
        }
        object
    };
    put(object, "type", "event");
    put(object, "etcdIndex", record.index.get());
    put(object, "action", record.action);
    put(object, "silent", record.silent);
    put(object, "at", instant(record.at));
    put(object, "node", shown(&record.node));
    if let Some(prev) = &record.prev {
        put(object, "prevNode", shown(prev));
    }
}

/// Formats an object as one line of text: `type name=value …`.
pub fn line(object: &Object) -> String {
    let mut words = Vec::with_capacity(object.len());
    for (name, value) in object {
        // The field without the suffix shows these bytes.
        if name.strip_suffix("_hex").is_some_and(|base| object.contains_key(base)) {
            continue;
        }
        let exact = object.get(&format!("{name}_hex")).and_then(Value::as_str).and_then(unhex);
        words.push(match (value, exact) {
            (_, Some(bytes)) => format!("{name}={}", escape(&bytes, true)),
            (Value::String(text), _) if name == "type" => text.clone(),
            (Value::String(text), _) if matches!(name.as_str(), "value" | "prevValue" | "error" | "path" | "name") => {
                format!("{name}={}", escape(text.as_bytes(), true))
            }
            (Value::String(text), _) => format!("{name}={}", escape(text.as_bytes(), false)),
            (other, _) => format!("{name}={other}"),
        });
    }
    words.join(" ")
}

fn unhex(text: &str) -> Option<Vec<u8>> {
    let (pairs, _) = text.as_bytes().as_chunks::<2>();
    pairs.iter().map(|pair| u8::from_str_radix(std::str::from_utf8(pair).ok()?, 16).ok()).collect()
}
