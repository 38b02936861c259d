//! Recognizes the writes that Kubernetes needs to survive a full quota, and to free it.
//!
//! Any client can imitate these writes, so each priority has a limit.

use ringd_storage::payload::v3::{Op, Put, Txn, Write};
use ringd_storage::snapshot::LONG_VALUE_BYTES;
use ringd_values::objects::{Object, ObjectKey, ROOT, has_deletion_begun};

use crate::v3::Mvcc;

/// kube-apiserver compacts only after it has written this key.
pub(super) const COMPACTION_KEY: &[u8] = b"compact_rev_key";
/// Maximum number of versions of [`COMPACTION_KEY`] since the last compaction that are exempt from the quotas. kube-apiserver
/// needs two.
pub(super) const COMPACTION_VERSIONS_MAX: usize = 64;
/// The addresses of the kube-apiservers, which have leases of the v3 API.
const APISERVERS_PREFIX: &[u8] = b"/registry/masterleases/";

/// The variants are sorted by how early a quota rejects them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Priority {
    /// A new object, or a write of another client.
    Ordinary,
    /// A change of an object, or the first Lease of a node, a leader or a kube-apiserver.
    Update,
    /// A change of an encrypted object, which may be a step of its deletion.
    OpaqueUpdate,
    /// The renewal of a Lease, or a step of a deletion.
    Essential,
    /// The write before a compaction.
    Compaction,
}

impl Priority {
    /// Decodes objects, which takes longer than the write itself.
    pub(crate) fn of(write: &Write<'_>, mvcc: &Mvcc) -> Self {
        match write {
            Write::Put(put) => Self::of_put(put, mvcc),
            Write::Txn(txn) => Self::of_txn(txn, mvcc),
            // A grant doesn't show its client. A kube-apiserver needs a new lease to renew its address.
            Write::LeaseGrant { .. } if has_apiserver(mvcc) => Self::Essential,
            _ => Self::Ordinary,
        }
    }

    /// kube-apiserver puts one key, and reads that key if its condition fails.
    fn of_txn(txn: &Txn<'_>, mvcc: &Mvcc) -> Self {
        match (&txn.success[..], &txn.failure[..]) {
            ([Op::Put(put)], [] | [Op::Range(_)]) => Self::of_put(put, mvcc),
            _ => Self::Ordinary,
        }
    }

    fn of_put(put: &Put<'_>, mvcc: &Mvcc) -> Self {
        if precedes_compaction(put, mvcc) {
            return Self::Compaction;
        }

        let exists = mvcc.get(put.key, mvcc.revision()).is_some();
        let is_lease = ObjectKey::guess(put.key).is_some_and(|key| matches!(key.resource, "leases" | "masterleases"));
        if !exists && !is_lease {
            return Self::Ordinary;
        }

        match Object::read(put.key, put.value) {
            None if !put.key.starts_with(ROOT.as_bytes()) => Self::Ordinary,
            _ if !exists => Self::Update,
            _ if is_lease || has_deletion_begun(put.value) => Self::Essential,
            Some(object) if object.is_opaque() => Self::OpaqueUpdate,
            _ => Self::Update,
        }
    }

    /// The size up to which a full quota accepts the write. A controller that changes its objects without end can't use up the part
    /// for renewals and deletions.
    pub(crate) const fn limit(self, quota_bytes: u64) -> u64 {
        quota_bytes.saturating_add(match self {
            Self::Ordinary => 0,
            Self::Update | Self::OpaqueUpdate => quota_bytes / 8,
            Self::Essential => quota_bytes / 4,
            Self::Compaction => u64::MAX,
        })
    }
}

/// Whether this is the put that kube-apiserver needs before it compacts.
pub(super) fn precedes_compaction(put: &Put<'_>, mvcc: &Mvcc) -> bool {
    put.key == COMPACTION_KEY
        && put.value.len() < LONG_VALUE_BYTES
        && !put.ignore_value
        && mvcc.changes_of(put.key).nth(COMPACTION_VERSIONS_MAX - 1).is_none_or(|revision| revision <= mvcc.compacted())
}

/// The key for compactions doesn't depend on `--etcd-prefix`, but a new cluster lacks it for five minutes.
fn has_apiserver(mvcc: &Mvcc) -> bool {
    mvcc.get(COMPACTION_KEY, mvcc.revision()).is_some() || mvcc.prefix_bytes(APISERVERS_PREFIX) > 0
}
