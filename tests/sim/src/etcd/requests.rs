//! The entries that etcd members propose, written without ringd's encoder.

use ringd_core::raft::entries::{Entry, EntryType};
use ringd_storage::ids::UnixNanos;
use ringd_storage::payload::protobuf::{number_tag, push_bytes, push_nested, push_number};
use serde_json::json;

use crate::simulation::member;

/// etcd's `ConfChangeType`.
#[derive(Clone, Copy, Debug)]
pub(super) enum ChangeType {
    Add = 0,
    Remove = 1,
    Update = 2,
}

fn entry(entry_type: EntryType, fill: impl FnOnce(&mut Vec<u8>)) -> Entry {
    let mut data = Vec::new();
    fill(&mut data);
    Entry { entry_type, data: data.into(), ..Entry::default() }
}

pub(super) fn change(kind: ChangeType, id: u64) -> Entry {
    entry(EntryType::EntryConfChange, |out| {
        push_number(out, 2, kind as u64);
        push_number(out, 3, id);
        push_bytes(out, 4, json!({"id": id, "peerURLs": member(id).peer_urls}).to_string().as_bytes());
    })
}

pub(super) fn put(id: u64, key: &str, value: &[u8]) -> Entry {
    entry(EntryType::EntryNormal, |out| {
        push_number(out, 1, id);
        push_nested(out, 4, 0, |out| {
            push_bytes(out, 1, key.as_bytes());
            push_bytes(out, 2, value);
        });
    })
}

pub(super) fn v2(method: &str, path: &str, value: &str, time: UnixNanos) -> Entry {
    entry(EntryType::EntryNormal, |out| {
        push_bytes(out, 2, method.as_bytes());
        push_bytes(out, 3, path.as_bytes());
        push_bytes(out, 4, value.as_bytes());
        out.extend([number_tag(5), 0]);
        push_number(out, 15, time.get());
    })
}
