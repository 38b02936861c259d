//! The entries that etcd members propose, written without ringd's encoder.

use ringd_core::raft::entries::{Entry, EntryType};
use ringd_storage::ids::UnixNanos;
use ringd_storage::payload::protobuf::{number_tag, push_bytes, push_nested, push_number, push_varint};
use serde_json::json;

use crate::simulation::member;

/// etcd's `ConfChangeType`.
#[derive(Clone, Copy, Debug)]
pub(super) enum ChangeType {
    Add = 0,
    Remove = 1,
    Update = 2,
    AddLearner = 3,
    /// etcd has the type `Add` for this, and a flag in the context.
    Promote = 4,
}

fn entry(entry_type: EntryType, fill: impl FnOnce(&mut Vec<u8>)) -> Entry {
    let mut data = Vec::new();
    fill(&mut data);
    Entry { entry_type, data: data.into(), ..Entry::default() }
}

pub(super) fn change(kind: ChangeType, id: u64) -> Entry {
    let (is_learner, is_promote) = (matches!(kind, ChangeType::AddLearner), matches!(kind, ChangeType::Promote));
    let context = json!({"id": id, "peerURLs": member(id).peer_urls, "isLearner": is_learner, "isPromote": is_promote});
    entry(EntryType::EntryConfChange, |out| {
        push_number(out, 2, if is_promote { 0 } else { kind as u64 });
        push_number(out, 3, id);
        push_bytes(out, 4, context.to_string().as_bytes());
    })
}

/// A request of root, whose token has this auth revision.
fn as_root(id: u64, revision: u64, field: u64, fill: impl FnOnce(&mut Vec<u8>)) -> Entry {
    let push_field = |out: &mut Vec<u8>, field: u64, message: &[u8]| {
        push_varint(out, field << 3 | 2);
        push_varint(out, message.len() as u64);
        out.extend_from_slice(message);
    };
    let (mut header, mut request) = (Vec::new(), Vec::new());
    push_number(&mut header, 1, id);
    push_bytes(&mut header, 2, b"root");
    push_number(&mut header, 3, revision);
    fill(&mut request);

    entry(EntryType::EntryNormal, |out| {
        push_field(out, 100, &header);
        push_field(out, field, &request);
    })
}

/// The requests that add root without a password, and enable auth.
pub(super) fn enable_auth() -> [Entry; 3] {
    let add = |out: &mut Vec<u8>| {
        push_bytes(out, 1, b"root");
        push_nested(out, 3, 0, |out| push_number(out, 1, 1));
    };
    let grant = |out: &mut Vec<u8>| (1..=2).for_each(|field| push_bytes(out, field, b"root"));
    [as_root(0, 0, 1100, add), as_root(0, 0, 1104, grant), as_root(0, 0, 1000, |_| {})]
}

pub(super) fn add_role(id: u64, revision: u64, name: &str) -> Entry {
    as_root(id, revision, 1200, |out| push_bytes(out, 1, name.as_bytes()))
}

pub(super) fn put(id: u64, revision: u64, key: &str, value: &[u8]) -> Entry {
    as_root(id, revision, 4, |out| {
        push_bytes(out, 1, key.as_bytes());
        push_bytes(out, 2, value);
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
