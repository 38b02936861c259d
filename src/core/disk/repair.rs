//! Replaces values that are damaged on this member's disk by those of other members.
//!
//! All members have the same key versions, so another member can send a lost value. The checksum of the lost value decides
//! whether the received one is right. Members with later entries may have replaced a node of the v2 API. They can send its
//! earlier value as long as an event in their history contains that value. A member that doesn't have the value answers with
//! an empty one, so that the requesting member knows when the value is lost.

use std::collections::BTreeSet;

use bytes::Bytes;
use ringd_storage::ids::{MemberId, Revision};

use crate::v3::KeyValue;

/// Maximum number of values that are requested at the same time. Further ones are requested when they are read again.
const DAMAGED_MAX: usize = 64;

/// A message between members about the value of a key's version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ValueMessage {
    /// The receiver of an outgoing message, or the sender of an incoming one.
    pub peer: MemberId,
    /// Whether this is a node of the v2 API, and not a version of a v3 key.
    pub is_node: bool,
    /// The key, or the path of the node.
    pub key: Bytes,
    /// The revision that has created the version, or the `modifiedIndex` of the node.
    pub revision: Revision,
    /// The value, or `None` to request the value. Empty if the sender doesn't have the value.
    pub value: Option<Bytes>,
}

impl ValueMessage {
    /// A message about a version, without its value.
    #[must_use]
    pub fn about(kv: &KeyValue, peer: MemberId) -> Self {
        let parts = kv.parts();
        let key = Bytes::copy_from_slice(parts.key);
        Self { peer, is_node: kv.is_node(), key, revision: parts.mod_revision, value: None }
    }
}

#[derive(Debug)]
struct DamagedVersion {
    kv: KeyValue,
    /// The tick of the last request.
    requested: Option<u64>,
    /// The members that have answered that they don't have the value.
    declined: BTreeSet<MemberId>,
}

/// The damaged values of this member.
#[derive(Debug, Default)]
pub(crate) struct Repair {
    damaged: Vec<DamagedVersion>,
}

impl Repair {
    pub(crate) const fn is_idle(&self) -> bool {
        self.damaged.is_empty()
    }

    /// The versions whose values can't be read.
    pub(crate) fn versions(&self) -> impl Iterator<Item = &KeyValue> {
        self.damaged.iter().map(|damaged| &damaged.kv)
    }

    /// Adds a version whose value can't be read.
    pub(crate) fn add(&mut self, kv: KeyValue) {
        if self.versions().any(|known| known.is_same_version(&kv)) {
            return;
        }
        // Values that were requested in vain must not keep others from being restored.
        if self.damaged.len() == DAMAGED_MAX {
            let Some(oldest) = self.damaged.iter().position(|damaged| damaged.requested.is_some()) else { return };
            self.damaged.remove(oldest);
        }
        self.damaged.push(DamagedVersion { kv, requested: None, declined: BTreeSet::new() });
    }

    /// Reports that a value can be read.
    pub(crate) fn remove(&mut self, kv: &KeyValue) {
        self.damaged.retain(|damaged| !damaged.kv.is_same_version(kv));
    }

    /// Whether the value is damaged, and none of `others` has it.
    pub(crate) fn is_lost(&self, kv: &KeyValue, mut others: impl Iterator<Item = MemberId>) -> bool {
        let found = self.damaged.iter().find(|damaged| damaged.kv.is_same_version(kv));
        found.is_some_and(|damaged| others.all(|other| damaged.declined.contains(&other)))
    }

    /// Requests the damaged values from `others`, and repeats each request after `interval` ticks. `in_file` returns the current
    /// form of a version, if it still exists and has its value in a file.
    pub(crate) fn request(
        &mut self,
        in_file: impl Fn(&KeyValue) -> Option<KeyValue>,
        others: impl Iterator<Item = MemberId> + Clone,
        tick: u64,
        interval: u64,
        messages: &mut Vec<ValueMessage>,
    ) {
        self.damaged.retain_mut(|damaged| {
            if damaged.requested.is_some_and(|at| tick < at + interval) {
                return true;
            }
            // The old location would keep its file open.
            let Some(current) = in_file(&damaged.kv) else { return false };
            (damaged.kv, damaged.requested) = (current, Some(tick));
            messages.extend(others.clone().map(|peer| ValueMessage::about(&damaged.kv, peer)));
            true
        });
    }

    /// Processes the answer to a request. Returns the version with its value, unless the value was already restored or
    /// is wrong.
    pub(crate) fn receive(&mut self, message: &ValueMessage) -> Option<KeyValue> {
        let is_meant = |DamagedVersion { kv, .. }: &DamagedVersion| {
            (kv.is_node(), kv.key(), kv.parts().mod_revision) == (message.is_node, &*message.key, message.revision)
        };
        let at = self.damaged.iter().position(is_meant)?;
        let Some(restored) = self.damaged[at].kv.with_value(message.value.as_ref()?) else {
            self.damaged[at].declined.insert(message.peer);
            return None;
        };
        self.damaged.remove(at);
        Some(restored)
    }
}
