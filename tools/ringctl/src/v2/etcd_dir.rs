//! Reads the keys of the v2 API from a data directory of etcd, including hidden keys, which servers don't list. The etcd may be
//! running.
//!
//! The requests in the log are applied to ringd's store, which behaves like etcd's. Only data with a valid checksum is
//! used. The newest file may end with an incomplete record.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use prost::Message;
use ringd_client::{GO_DEPTH_MAX, read_deep_json};
use ringd_core::v2::{Action, LoadError, Store, StoreOptions};
use ringd_storage::etcd::dir::DirError;
use ringd_storage::etcd::foreign;
use ringd_storage::etcd::snap::EtcdSnapshot;
use ringd_storage::etcd::wal_scan::WalScan;
use ringd_storage::ids::{EtcdIndex, RaftIndex, UnixNanos};
use ringd_storage::log::record::{EntryKind, EntryRef};
use ringd_storage::payload::codec;
use ringd_storage::payload::{EventNode, EventRecord, ItemClass, KeyWrite, NodeRecord, StoreRecord, WriteMethod};
use serde_json::Value;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// Path of the keys in etcd's store. The path `/0` contains the members.
pub const KEYS: &str = "/1";

/// Why a directory can't be read.
#[derive(Debug, thiserror::Error)]
pub enum EtcdDirError {
    #[error("{path}: {source}")]
    Io { path: String, source: io::Error },
    #[error("{path} is damaged at byte {at}")]
    Damaged { path: String, at: usize },
    #[error("the log has entry {found} instead of entry {wanted}")]
    Gap { found: u64, wanted: u64 },
    #[error("a snapshot has no valid store of API 2: {0}")]
    Store(String),
    #[error("the store in a snapshot cannot be loaded: {0}")]
    Load(#[from] LoadError),
    #[error(transparent)]
    Other(DirError),
}

/// The remedies in the messages of [`DirError`] are for a member that starts, so they are left out.
impl From<DirError> for EtcdDirError {
    fn from(error: DirError) -> Self {
        match error {
            DirError::Io { path, source, .. } => Self::Io { path: path.display().to_string(), source },
            DirError::Damaged { path, at, .. } => Self::Damaged { path: path.display().to_string(), at: at as usize },
            DirError::Gap { found, wanted } => Self::Gap { found: found.get(), wanted: wanted.get() },
            other => Self::Other(other),
        }
    }
}

#[derive(Clone, PartialEq, Eq, Message)]
struct MemberChangeEntry {
    #[prost(int32, tag = "2")]
    kind: i32,
}

/// The kind of a [`MemberChangeEntry`] that removes a member.
const REMOVAL: i32 = 1;

/// A write of the v2 API.
#[derive(Clone, PartialEq, Eq, Message)]
struct V2Request {
    #[prost(bytes = "vec", tag = "2")]
    method: Vec<u8>,
    #[prost(bytes = "vec", tag = "3")]
    path: Vec<u8>,
    #[prost(bytes = "vec", tag = "4")]
    value: Vec<u8>,
    #[prost(bool, tag = "5")]
    dir: bool,
    #[prost(bytes = "vec", tag = "6")]
    prev_value: Vec<u8>,
    #[prost(uint64, tag = "7")]
    prev_index: u64,
    #[prost(bool, optional, tag = "8")]
    prev_exist: Option<bool>,
    #[prost(int64, tag = "9")]
    expiration: i64,
    /// Unused, but needed to tell the two forms of requests apart. [`WrappedRequest`] decodes field 2 as a `V2Request`,
    /// and in a request that isn't wrapped, field 2 is the method. The bytes `POST` would be a valid message if field
    /// 10 were unknown.
    #[prost(bool, tag = "10")]
    wait: bool,
    #[prost(bool, tag = "12")]
    recursive: bool,
    #[prost(int64, tag = "15")]
    time: i64,
    #[prost(bool, tag = "17")]
    refresh: bool,
}

/// A write of any API. Since version 3.0, etcd wraps some writes of the v2 API in this message.
#[derive(Clone, PartialEq, Eq, Message)]
struct WrappedRequest {
    #[prost(message, optional, tag = "2")]
    of_api_2: Option<V2Request>,
}

/// The effect of an entry on the store.
enum EntryEffect {
    /// None, or only on another API.
    None,
    Members(MemberChangeEntry),
    Keys(Box<V2Request>),
}

/// Whether etcd has written a `member` folder.
pub fn is_etcd_dir(member: &Path) -> bool {
    foreign::check_directory(&member.join("wal")).is_err()
}

/// The store after the directory's last entry. In a cluster of several members, the last entries may not be committed.
pub fn read(member: &Path) -> Result<Store, EtcdDirError> {
    let (mut store, covered) = match EtcdSnapshot::read_newest(&member.join("snap"))? {
        Some(snapshot) => (restore_store(&snapshot.store)?, snapshot.marker.index),
        None => (Store::new(&StoreOptions::default()), RaftIndex::ZERO),
    };

    let log = WalScan::read(&member.join("wal"))?;
    let (mut entries, mut events) = (log.entries(covered), Vec::new());
    while let Some(EntryRef { kind, data, .. }) = entries.next()? {
        match effect(kind, data) {
            EntryEffect::None => {}
            // The removal of a member increments the store's index twice.
            EntryEffect::Members(change) => {
                (0..if change.kind == REMOVAL { 2 } else { 1 }).for_each(|_| store.bump(UnixNanos::ZERO));
            }
            EntryEffect::Keys(request) => apply_request(&mut store, &request, &mut events),
        }
        events.clear();
    }
    Ok(store)
}

/// Converts a store that etcd has saved as JSON.
fn restore_store(json: &[u8]) -> Result<Store, EtcdDirError> {
    let json: Value = read_deep_json(json, GO_DEPTH_MAX).map_err(|error| EtcdDirError::Store(error.to_string()))?;
    let index = json.get("CurrentIndex").and_then(Value::as_u64);
    let index = EtcdIndex::new(index.ok_or_else(|| EtcdDirError::Store("it has no index".to_owned()))?);

    let (mut nodes, mut pending) = (BTreeMap::new(), Vec::from_iter(json.get("Root")));
    while let Some(node) = pending.pop() {
        pending
            .extend(node.get("Children").and_then(Value::as_object).into_iter().flat_map(|children| children.values()));
        nodes.insert(node.get("Path").and_then(Value::as_str).unwrap_or("/"), node);
    }
    nodes.remove("/");

    let mut items = Vec::new();
    let mut push = |class: ItemClass, name: &[u8], write: &dyn Fn(&mut Vec<u8>)| {
        let mut value = Vec::new();
        write(&mut value);
        items.push(([&[class as u8], name].concat(), value));
    };
    let record = StoreRecord { index, cluster_version: "", stats: Vec::new(), expiry_seq: nodes.len() as u64 };
    push(ItemClass::Store, b"", &|out| codec::encode_into(&record, out));
    if index != EtcdIndex::ZERO {
        let (created, modified) = (EtcdIndex::ZERO, EtcdIndex::ZERO);
        let node = EventNode { path: b"/", dir: true, value: None, created, modified, expires_at: None };
        let (action, at) = (Action::Bookkeeping as u8, UnixNanos::new(0));
        let record = EventRecord { index, action, silent: true, node, prev: None, at };
        push(ItemClass::Event, &index.get().to_be_bytes(), &|out| codec::encode_into(&record, out));
    }

    for (seq, (path, node)) in nodes.into_iter().enumerate() {
        let number = |name| EtcdIndex::new(node.get(name).and_then(Value::as_u64).unwrap_or(0));
        let expires_at = node.get("ExpireTime").and_then(Value::as_str).and_then(nanos_since_1970);
        let record = NodeRecord {
            created: number("CreatedIndex"),
            modified: number("ModifiedIndex"),
            expires_at,
            expiry_seq: if expires_at.is_some() { seq as u64 } else { 0 },
            value: match node.get("Children") {
                Some(Value::Object(_)) => None,
                _ => Some(node.get("Value").and_then(Value::as_str).unwrap_or_default().as_bytes()),
            },
        };
        push(ItemClass::Node, path.as_bytes(), &|out| codec::encode_into(&record, out));
    }

    Ok(Store::load(&StoreOptions::default(), items.iter().map(|(key, value)| (&**key, &**value)))?)
}

/// Parses a time in RFC 3339 format. `None` for invalid times and those up to 1970, such as Go's zero time, with which
/// etcd marks keys that don't expire.
fn nanos_since_1970(time: &str) -> Option<UnixNanos> {
    let nanos = OffsetDateTime::parse(time, &Rfc3339).ok()?.unix_timestamp_nanos();
    u64::try_from(nanos).ok().filter(|nanos| *nanos > 0).map(UnixNanos::new)
}

fn effect(kind: EntryKind, data: &[u8]) -> EntryEffect {
    if kind != EntryKind::Normal {
        return MemberChangeEntry::decode(data).map_or(EntryEffect::None, EntryEffect::Members);
    }
    // A request of the v2 API that isn't wrapped is invalid as a wrapped one.
    let request = match WrappedRequest::decode(data) {
        Ok(any) => any.of_api_2,
        Err(_) => V2Request::decode(data).ok(),
    };
    request.map_or(EntryEffect::None, |request| EntryEffect::Keys(Box::new(request)))
}

fn apply_request(store: &mut Store, request: &V2Request, events: &mut Vec<ringd_core::v2::Fired>) {
    let at = UnixNanos::new(request.time.max(0).cast_unsigned());
    let method = match request.method.as_slice() {
        b"PUT" => WriteMethod::Put,
        b"POST" => WriteMethod::Post,
        b"DELETE" => WriteMethod::Delete,
        b"SYNC" => {
            store.expire(at, u32::MAX, events);
            return;
        }
        _ => return,
    };

    if !request.path.starts_with(KEYS.as_bytes()) {
        // A change of a member or of the cluster's version.
        store.bump(at);
        return;
    }
    if request.path == KEYS.as_bytes() && method != WriteMethod::Post {
        // etcd rejects changes of the root.
        return;
    }

    let write = KeyWrite {
        value: &request.value,
        dir: request.dir,
        recursive: request.recursive,
        refresh: request.refresh,
        prev_exist: request.prev_exist,
        prev_value: Some(request.prev_value.as_slice()).filter(|value| !value.is_empty()),
        prev_index: EtcdIndex::new(request.prev_index),
        expires_at: (request.expiration > 0).then(|| UnixNanos::new(request.expiration.cast_unsigned())),
        ..KeyWrite::new(method, &request.path)
    };
    // An error means that etcd has also rejected the request, which then changed nothing.
    store.apply(&write, at, events).ok();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wrapped_and_other_requests_are_distinguished() {
        for method in ["PUT", "POST", "DELETE", "SYNC"] {
            let request = V2Request { method: method.into(), path: b"/1/a".to_vec(), time: 5, ..V2Request::default() };
            let wrapped = WrappedRequest { of_api_2: Some(request.clone()) };
            for data in [request.encode_to_vec(), wrapped.encode_to_vec()] {
                let found = effect(EntryKind::Normal, &data);
                assert!(matches!(found, EntryEffect::Keys(found) if *found == request), "{method}");
            }
        }
    }
}
