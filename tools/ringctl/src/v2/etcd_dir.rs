//! Reads the keys of the v2 API from a data directory of etcd, including hidden keys, which servers don't list. The etcd may be
//! running.
//!
//! The requests in the log are applied to ringd's store, which behaves like etcd's. Only data with a valid checksum is
//! used. The newest file may end with an incomplete record.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use prost::Message;
use prost::encoding::decode_varint;
use ringd_client::{GO_DEPTH_MAX, read_deep_json};
use ringd_core::v2::{Action, LoadError, Store, StoreOptions};
use ringd_storage::ids::{EtcdIndex, UnixNanos};
use ringd_storage::payload::{EventNode, EventRecord, ItemClass, KeyWrite, NodeRecord, StoreRecord, WriteMethod};
use ringd_storage::{codec, foreign};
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
}

/// Kinds of records in the log.
const ENTRY: i64 = 2;
const CHECKSUM: i64 = 4;

#[derive(Clone, PartialEq, Eq, Message)]
struct WalRecord {
    #[prost(int64, tag = "1")]
    kind: i64,
    #[prost(uint32, tag = "2")]
    checksum: u32,
    #[prost(bytes = "vec", tag = "3")]
    data: Vec<u8>,
}

#[derive(Clone, PartialEq, Eq, Message)]
struct RaftEntry {
    #[prost(int32, tag = "1")]
    kind: i32,
    #[prost(uint64, tag = "3")]
    index: u64,
    #[prost(bytes = "vec", tag = "4")]
    data: Vec<u8>,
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

/// The contents of a snapshot file.
#[derive(Clone, PartialEq, Eq, Message)]
struct SnapshotFile {
    #[prost(uint32, tag = "1")]
    checksum: u32,
    #[prost(bytes = "vec", tag = "2")]
    data: Vec<u8>,
}

#[derive(Clone, PartialEq, Eq, Message)]
struct RaftSnapshot {
    #[prost(bytes = "vec", tag = "1")]
    store: Vec<u8>,
    #[prost(message, optional, tag = "2")]
    metadata: Option<SnapshotMetadata>,
}

#[derive(Clone, PartialEq, Eq, Message)]
struct SnapshotMetadata {
    #[prost(uint64, tag = "2")]
    index: u64,
}

/// The effect of an entry on the store.
enum EntryEffect {
    /// None, or only on another API.
    None,
    Members(MemberChangeEntry),
    Keys(Box<V2Request>),
}

/// The files of a folder by the two numbers in their names. etcd writes each of them with 16 hexadecimal digits.
fn numbered_files(folder: &Path, extension: &str) -> Result<BTreeMap<(u64, u64), PathBuf>, EtcdDirError> {
    let failed = |source| EtcdDirError::Io { path: folder.display().to_string(), source };
    let mut files = BTreeMap::new();
    for entry in std::fs::read_dir(folder).map_err(failed)? {
        let path = entry.map_err(failed)?.path();
        let stem = path.file_stem().and_then(|stem| stem.to_str()).filter(|stem| stem.len() == 33);
        let Some((first, second)) = stem.and_then(|stem| stem.split_once('-')) else { continue };
        if path.extension().is_some_and(|found| found == extension)
            && let (Ok(first), Ok(second)) = (u64::from_str_radix(first, 16), u64::from_str_radix(second, 16))
        {
            files.insert((first, second), path);
        }
    }
    Ok(files)
}

/// Whether etcd has written a `member` folder.
pub fn is_etcd_dir(member: &Path) -> bool {
    foreign::check_directory(&member.join("wal")).is_err()
}

fn read_file(path: &Path) -> Result<Vec<u8>, EtcdDirError> {
    std::fs::read(path).map_err(|source| EtcdDirError::Io { path: path.display().to_string(), source })
}

/// The store after the directory's last entry. In a cluster of several members, the last entries may not be committed.
pub fn read(member: &Path) -> Result<Store, EtcdDirError> {
    let (mut store, covered) = newest_snapshot(&member.join("snap"))?;
    let mut events = Vec::new();
    for (_, effect) in entries(&member.join("wal"), covered)? {
        match effect {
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

/// The store in the newest intact snapshot, and the raft index of the snapshot's last entry. Without such a snapshot,
/// an empty store and 0.
fn newest_snapshot(folder: &Path) -> Result<(Store, u64), EtcdDirError> {
    for path in numbered_files(folder, "snap")?.into_values().rev() {
        let file = SnapshotFile::decode(&*read_file(&path)?).unwrap_or_default();
        if file.data.is_empty() || crc32c::crc32c(&file.data) != file.checksum {
            continue;
        }
        if let Ok(RaftSnapshot { store, metadata }) = RaftSnapshot::decode(&*file.data) {
            return Ok((restore_store(&store)?, metadata.unwrap_or_default().index));
        }
    }
    Ok((Store::new(&StoreOptions::default()), 0))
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

/// The raft indexes and effects of the entries after `covered`, the last index in the snapshot, in order.
fn entries(folder: &Path, covered: u64) -> Result<Vec<(u64, EntryEffect)>, EtcdDirError> {
    let files = numbered_files(folder, "wal")?;
    let (mut entries, mut sum, mut left) = (Vec::<(u64, EntryEffect)>::new(), 0, files.len());

    for path in files.into_values() {
        left -= 1;
        let bytes = read_file(&path)?;
        let mut rest = &bytes[..];
        while let Some((record, after)) = next_record(rest) {
            let damaged = || EtcdDirError::Damaged { path: path.display().to_string(), at: bytes.len() - rest.len() };
            let Ok(record) = WalRecord::decode(record) else {
                if left == 0 && is_torn(rest) { break } else { return Err(damaged()) }
            };

            if record.kind == CHECKSUM {
                // The first remaining file continues the checksum of a removed one.
                if sum != 0 && sum != record.checksum {
                    return Err(damaged());
                }
                sum = record.checksum;
            } else {
                let found = crc32c::crc32c_append(sum, &record.data);
                if found != record.checksum {
                    if left == 0 && is_torn(rest) { break } else { return Err(damaged()) }
                }
                sum = found;
            }
            rest = after;

            if record.kind != ENTRY {
                continue;
            }
            let entry = RaftEntry::decode(&*record.data).map_err(|_| damaged())?;
            if entry.index > covered {
                // If an index occurs again, a new leader has replaced the entries from that index on.
                entries.truncate(entries.partition_point(|(index, _)| *index < entry.index));
                let wanted = entries.last().map_or(covered, |(index, _)| *index) + 1;
                if entry.index != wanted {
                    return Err(EtcdDirError::Gap { found: entry.index, wanted });
                }
                entries.push((entry.index, effect(&entry)));
            }
        }

        // The checksums at the beginning of later files show whether an earlier one is complete.
        if left == 0 && !is_torn(rest) {
            return Err(EtcdDirError::Damaged { path: path.display().to_string(), at: bytes.len() - rest.len() });
        }
    }
    Ok(entries)
}

/// The length of a record and of the padding after it, from the bytes before the record.
fn lengths(head: [u8; 8]) -> (usize, usize) {
    let head = u64::from_le_bytes(head);
    // The highest bit shows that there is padding. The lowest three bits of the same byte are its length.
    let padding = if head >> 63 == 1 { (head >> 56) as usize & 7 } else { 0 };
    ((head & ((1 << 56) - 1)) as usize, padding)
}

/// The next record of a file, and the bytes after it. Unused space is zero.
fn next_record(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (head, rest) = bytes.split_first_chunk::<8>()?;
    let (length, padding) = lengths(*head);
    if length == 0 || length + padding > rest.len() {
        return None;
    }
    Some((&rest[..length], &rest[length + padding..]))
}

/// Whether `rest`, the end of the newest file, contains at most one record that etcd hasn't written completely. A wrong length
/// could hide later records, so the fields of the record must not contradict the length.
fn is_torn(rest: &[u8]) -> bool {
    let Some((head, record)) = rest.split_first_chunk::<8>() else { return true };
    let (length, padding) = lengths(*head);
    let after = record.get(length + padding..).unwrap_or_default();
    after.iter().all(|byte| *byte == 0) && length_by_fields(record).is_none_or(|found| found == length as u64)
}

/// The length of the record at the beginning of `bytes` according to its fields. `None` if a field is missing.
fn length_by_fields(bytes: &[u8]) -> Option<u64> {
    let mut rest = bytes;
    // The first byte of a field has its number and its type.
    let mut number = |field: u8| {
        rest = rest.strip_prefix(&[field])?;
        decode_varint(&mut rest).ok()
    };
    let kind = number(0x08)?;
    // The checksum.
    number(0x10)?;
    // Data is never empty, so a length of 0 wasn't written yet.
    let data_bytes = if kind == CHECKSUM.cast_unsigned() { 0 } else { number(0x1a).filter(|bytes| *bytes > 0)? };
    Some(data_bytes.saturating_add((bytes.len() - rest.len()) as u64))
}

fn effect(entry: &RaftEntry) -> EntryEffect {
    if entry.kind != 0 {
        return MemberChangeEntry::decode(&*entry.data).map_or(EntryEffect::None, EntryEffect::Members);
    }
    // A request of the v2 API that isn't wrapped is invalid as a wrapped one.
    let request = match WrappedRequest::decode(&*entry.data) {
        Ok(any) => any.of_api_2,
        Err(_) => V2Request::decode(&*entry.data).ok(),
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

    /// An entry as it is in the log. `sum` is the checksum of all data until then.
    fn logged_entry(index: u64, sum: &mut u32) -> Vec<u8> {
        let data = RaftEntry { kind: 0, index, data: vec![b'x'; 100] }.encode_to_vec();
        *sum = crc32c::crc32c_append(*sum, &data);
        let record = WalRecord { kind: ENTRY, checksum: *sum, data }.encode_to_vec();
        let padding = record.len().next_multiple_of(8) - record.len();
        let head = record.len() as u64 | ((0x80 | padding as u64) << 56);
        [&head.to_le_bytes()[..], &record, &[0; 7][..padding]].concat()
    }

    #[test]
    fn wrapped_and_other_requests_are_distinguished() {
        for method in ["PUT", "POST", "DELETE", "SYNC"] {
            let request = V2Request { method: method.into(), path: b"/1/a".to_vec(), time: 5, ..V2Request::default() };
            let wrapped = WrappedRequest { of_api_2: Some(request.clone()) };
            for data in [request.encode_to_vec(), wrapped.encode_to_vec()] {
                let found = effect(&RaftEntry { kind: 0, index: 1, data });
                assert!(matches!(found, EntryEffect::Keys(found) if *found == request), "{method}");
            }
        }
    }

    #[test]
    fn only_an_incomplete_record_is_the_end_of_the_log() {
        let folder = tempfile::tempdir().expect("a scratch directory");
        let path = folder.path().join("0000000000000000-0000000000000000.wal");
        let count = |bytes: &[u8]| {
            std::fs::write(&path, bytes).expect("a scratch file");
            entries(folder.path(), 0).map(|entries| entries.len()).map_err(|error| error.to_string())
        };
        let mut sum = 0;
        let [first, second, third] = [1, 2, 3].map(|index| logged_entry(index, &mut sum));
        let (last, end) = (first.len() + second.len(), first.len() + second.len() + third.len());
        // etcd 3 fills the file with zeros in advance. In etcd 2, the file ends after the last write.
        let whole = [first.as_slice(), &second, &third, &[0; 4096]].concat();
        assert_eq!((count(&whole), count(&whole[..end])), (Ok(3), Ok(3)));
        for written in last..end {
            let mut filled = whole.clone();
            filled[written..end].fill(0);
            let padding_only = whole[written..end].iter().all(|byte| *byte == 0);
            assert_eq!(count(&filled), Ok(if padding_only { 3 } else { 2 }), "{written}");
            assert_eq!(count(&whole[..written]), Ok(2), "{written}");
        }
        for wrong in [0_u64, 1, 1000, 1 << 40] {
            let mut damaged = whole.clone();
            damaged[first.len()..first.len() + 8].copy_from_slice(&wrong.to_le_bytes());
            let error = format!("{} is damaged at byte {}", path.display(), first.len());
            assert_eq!(count(&damaged), Err(error), "{wrong}");
        }
    }
}
