//! The state with which a plan compares the earlier keys.

use ringd_storage::ids::LeaseId;
use ringd_values::undo::{CurrentKeys, PastKeys as _, Role};

use super::candidates::Version;
use super::selection::Selection;
use crate::history::change::ApiVersion;
use crate::history::replay::Replay;
use crate::history::select::with_prefix_range;
use crate::v3::KeyValue;

pub struct CurrentKey {
    /// `None` for a directory, and for a damaged value.
    pub value: Option<Vec<u8>>,
    pub is_dir: bool,
    /// Revisions, or indexes of the v2 API.
    pub created: u64,
    pub modified: u64,
    pub lease: LeaseId,
}

/// The keys that a restore will change. [`CurrentKeys`] has those of the v3 API.
pub trait Present: CurrentKeys {
    fn find(&self, api: ApiVersion, key: &[u8]) -> Option<CurrentKey>;

    fn has_lease(&self, lease: LeaseId) -> bool;

    /// Whether a key is known to be still the version with this number. It spares the reading of both values.
    fn is_unchanged(&self, _api: ApiVersion, _key: &[u8], _modified: u64) -> bool {
        false
    }
}

fn value(replay: &Replay, kv: &KeyValue) -> Option<Vec<u8>> {
    Some(replay.with_value(kv).ok()?.parts().value.to_vec())
}

impl CurrentKeys for Replay {
    fn get(&self, key: &[u8]) -> Option<Vec<u8>> {
        Some(self.find(ApiVersion::V3, key)?.value.unwrap_or_default())
    }

    fn visit(&self, prefix: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> bool) {
        let mvcc = &self.machine.mvcc;
        with_prefix_range(prefix, |range| {
            mvcc.visit_at(&range, mvcc.revision(), |kv| visit(kv.key(), &value(self, kv).unwrap_or_default()));
        });
    }
}

impl Present for Replay {
    fn find(&self, api: ApiVersion, key: &[u8]) -> Option<CurrentKey> {
        let Version { stored, created, modified, lease, .. } = Version::find(&self.machine, api, key)?;
        Some(CurrentKey {
            is_dir: stored.is_none(),
            value: stored.and_then(|kv| value(self, &kv)),
            created,
            modified,
            lease,
        })
    }

    fn has_lease(&self, lease: LeaseId) -> bool {
        self.machine.mvcc.lease(lease).is_some()
    }

    fn is_unchanged(&self, api: ApiVersion, key: &[u8], modified: u64) -> bool {
        Version::find(&self.machine, api, key).is_some_and(|version| version.modified == modified)
    }
}

/// Stands in for a cluster that can't be asked: the selected keys are missing, and those that they need are as they were.
pub(super) struct Assumed<'a>(pub &'a Selection<'a>);

impl CurrentKeys for Assumed<'_> {
    fn get(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.find(ApiVersion::V3, key)?.value
    }

    fn visit(&self, _prefix: &[u8], _visit: &mut dyn FnMut(&[u8], &[u8]) -> bool) {}
}

impl Present for Assumed<'_> {
    fn find(&self, _api: ApiVersion, key: &[u8]) -> Option<CurrentKey> {
        let earlier = self.0.get(key).filter(|earlier| earlier.role < Role::Selected)?;
        let (created, modified) = (earlier.created, earlier.modified);
        Some(CurrentKey { value: Some(earlier.value), is_dir: false, created, modified, lease: LeaseId::NONE })
    }

    fn has_lease(&self, _lease: LeaseId) -> bool {
        false
    }
}
