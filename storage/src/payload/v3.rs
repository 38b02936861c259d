//! Writes of the v3 API in the log, with the fields of the requests. The format rules in [`super`] apply.
//!
//! The nesting of transactions is limited to [`TXN_DEPTH_MAX`], so that decoding untrusted bytes can't overflow the stack.

use std::cell::Cell;

use serde::{Deserialize, Deserializer, Serialize};

use super::FormatLevel;
use super::v3_auth::Change;
use crate::ids::{LeaseId, Revision, Term, UnixNanos};
use crate::payload::codec::{self, CodecError};

/// How deep transactions may be nested, including the outermost one. Clients use two or three levels.
pub const TXN_DEPTH_MAX: usize = 32;

/// A write of the v3 API. Errors, such as an unknown lease, are detected when it is applied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Write<'a> {
    #[serde(borrow)]
    Put(Put<'a>),
    #[serde(borrow)]
    DeleteRange(DeleteRange<'a>),
    /// Several operations in one revision. Comparisons with the current state select the operations.
    #[serde(borrow)]
    Txn(Txn<'a>),
    /// Removes the versions that can only be read at revisions before this one.
    Compact {
        revision: i64,
    },
    LeaseGrant {
        /// Chosen by the client or the proposer. Never [`LeaseId::NONE`].
        id: LeaseId,
        /// In seconds, at least the minimum TTL of the proposer.
        ttl: u64,
    },
    /// Ends a lease, and deletes its keys.
    LeaseRevoke {
        id: LeaseId,
    },
    /// Restarts the TTL of a lease. From now on, the leader may renew the lease without an entry, until the next
    /// [`Write::LeaseCheckpoint`] that contains the lease.
    LeaseRenew {
        id: LeaseId,
    },
    /// Ends leases that were not renewed in time, and deletes their keys. A lease whose deadline in the log is later than the
    /// time of the entry is kept.
    LeaseExpire {
        /// The leader's term. In an entry of another term, the write has no effect, because another leader may have renewed the
        /// leases.
        term: Term,
        /// Each lease with keys ends in a revision of its own.
        ids: Vec<LeaseId>,
    },
    /// Records the deadlines of leases that the leader has not renewed for a while. Before a [`Write::LeaseExpire`], the leader
    /// sets the deadline to 0, so that any renewal between the two entries keeps the lease.
    LeaseCheckpoint {
        /// As in [`Write::LeaseExpire`].
        term: Term,
        leases: Vec<(LeaseId, UnixNanos)>,
    },
    Auth(#[serde(borrow)] Change<'a>),
}

impl Write<'_> {
    /// The lowest format level that can read this write with all its fields.
    #[must_use]
    pub fn format_level(&self) -> FormatLevel {
        match self {
            Self::Txn(txn) => txn.format_level(),
            Self::Put(_)
            | Self::DeleteRange(_)
            | Self::Compact { .. }
            | Self::LeaseGrant { .. }
            | Self::LeaseRevoke { .. }
            | Self::LeaseRenew { .. }
            | Self::LeaseExpire { .. }
            | Self::LeaseCheckpoint { .. }
            | Self::Auth(_) => FormatLevel::LEVEL_2,
        }
    }
}

/// A key, or a range of keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyRange<'a> {
    #[serde(with = "serde_bytes")]
    pub key: &'a [u8],
    /// As in requests: empty for the single key `key`, a zero byte for all keys from `key` on, else the first key after the
    /// range.
    #[serde(with = "serde_bytes")]
    pub end: &'a [u8],
}

impl<'a> KeyRange<'a> {
    #[must_use]
    pub const fn one(key: &'a [u8]) -> Self {
        Self { key, end: b"" }
    }

    /// Whether the range is a single key.
    pub const fn is_one(&self) -> bool {
        self.end.is_empty()
    }

    /// The first key after the range, or `None` if the range is open. Meaningless for a single key.
    pub fn limit(&self) -> Option<&'a [u8]> {
        (self.end != b"\0").then_some(self.end)
    }

    #[must_use]
    pub fn contains(&self, key: &[u8]) -> bool {
        if self.is_one() { key == self.key } else { key >= self.key && self.limit().is_none_or(|limit| key < limit) }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Put<'a> {
    /// Never empty.
    #[serde(with = "serde_bytes")]
    pub key: &'a [u8],
    #[serde(with = "serde_bytes")]
    pub value: &'a [u8],
    /// The lease of the key, or [`LeaseId::NONE`].
    pub lease: LeaseId,
    /// Return the previous version.
    pub prev_kv: bool,
    /// Keep the value. The key must exist.
    pub ignore_value: bool,
    /// Keep the lease. The key must exist.
    pub ignore_lease: bool,
}

impl<'a> Put<'a> {
    #[must_use]
    pub const fn new(key: &'a [u8], value: &'a [u8]) -> Self {
        Self { key, value, lease: LeaseId::NONE, prev_kv: false, ignore_value: false, ignore_lease: false }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeleteRange<'a> {
    #[serde(borrow)]
    pub range: KeyRange<'a>,
    /// Return the deleted versions.
    pub prev_kv: bool,
}

/// Carries out `success` if all comparisons hold, else `failure`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Txn<'a> {
    #[serde(borrow)]
    pub compares: Vec<Compare<'a>>,
    #[serde(borrow)]
    pub success: Vec<Op<'a>>,
    #[serde(borrow)]
    pub failure: Vec<Op<'a>>,
}

impl<'a> Txn<'a> {
    /// Decodes a transaction that this process has encoded. One from etcd may exceed [`TXN_DEPTH_MAX`].
    pub fn decode_trusted(bytes: &'a [u8]) -> Result<Self, CodecError> {
        let usual = LEVELS_LEFT.replace(usize::MAX);
        let txn = codec::decode(bytes);
        LEVELS_LEFT.set(usual);
        txn
    }

    /// The highest level of the operations. All comparisons, ranges and options have level 2.
    fn format_level(&self) -> FormatLevel {
        let operations = self.success.iter().chain(&self.failure);
        let levels = operations.map(|operation| match operation {
            Op::Range(_) | Op::Put(_) | Op::DeleteRange(_) => FormatLevel::LEVEL_2,
            Op::Txn(txn) if txn.can_put_deleted_key() => FormatLevel::LEVEL_4,
            Op::Txn(txn) => txn.format_level(),
        });
        levels.max().unwrap_or(FormatLevel::LEVEL_2)
    }

    /// Whether `failure` puts a key that `success` deletes. Members below level 4 refuse such nested transactions,
    /// although only one of the branches is carried out.
    fn can_put_deleted_key(&self) -> bool {
        let (mut deletes, mut puts) = (Vec::new(), Vec::new());
        visit(&self.success, &mut |operation| {
            if let Op::DeleteRange(delete) = operation {
                deletes.push(delete.range);
            }
        });
        visit(&self.failure, &mut |operation| {
            if let Op::Put(put) = operation {
                puts.push(put.key);
            }
        });
        puts.sort_unstable();
        deletes.iter().any(|range| {
            let first = puts.partition_point(|key| *key < range.key);
            puts.get(first).is_some_and(|key| range.contains(key))
        })
    }
}

/// Calls `see` for all operations, including those in both branches of nested transactions.
fn visit<'o, 'a>(operations: &'o [Op<'a>], see: &mut impl FnMut(&'o Op<'a>)) {
    for operation in operations {
        see(operation);
        if let Op::Txn(txn) = operation {
            visit(&txn.success, see);
            visit(&txn.failure, see);
        }
    }
}

/// An operation of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Op<'a> {
    /// Sees the writes of the operations before it.
    #[serde(borrow)]
    Range(Range<'a>),
    #[serde(borrow)]
    Put(Put<'a>),
    #[serde(borrow)]
    DeleteRange(DeleteRange<'a>),
    /// A nested transaction. It has the same revision.
    #[serde(borrow, deserialize_with = "deserialize_nested")]
    Txn(Txn<'a>),
}

/// A condition that every key of a range must meet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Compare<'a> {
    #[serde(borrow)]
    pub range: KeyRange<'a>,
    pub relation: Relation,
    #[serde(borrow)]
    pub operand: Operand<'a>,
}

/// How a field of a key must compare with the operand. `Greater` means that the key's field is greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Relation {
    Equal,
    Greater,
    Less,
    NotEqual,
}

/// The compared field of a key, and the number or value that the request compares it with.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Operand<'a> {
    Version(i64),
    CreateRevision(i64),
    ModRevision(i64),
    Value(#[serde(with = "serde_bytes")] &'a [u8]),
    Lease(i64),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Range<'a> {
    #[serde(borrow)]
    pub range: KeyRange<'a>,
    /// The revision at which the keys are read. 0 or less means the current one.
    pub revision: i64,
    /// The most keys that are returned, after sorting. 0 or less means all.
    pub limit: i64,
    /// `None` if the request doesn't specify an order, which then is ascending.
    pub order: Option<SortOrder>,
    pub target: SortTarget,
    pub keys_only: bool,
    pub count_only: bool,
    /// Returns only keys whose last change is at this revision or later. In this and the following fields, 0 means no limit.
    pub min_mod_revision: i64,
    pub max_mod_revision: i64,
    pub min_create_revision: i64,
    pub max_create_revision: i64,
}

impl<'a> Range<'a> {
    /// A read of the current versions, without options.
    #[must_use]
    pub const fn new(range: KeyRange<'a>) -> Self {
        Self {
            range,
            revision: 0,
            limit: 0,
            order: None,
            target: SortTarget::Key,
            keys_only: false,
            count_only: false,
            min_mod_revision: 0,
            max_mod_revision: 0,
            min_create_revision: 0,
            max_create_revision: 0,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SortOrder {
    Ascend,
    Descend,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SortTarget {
    Key,
    Version,
    CreateRevision,
    ModRevision,
    Value,
}

/// The revisions of the v3 key space in snapshots.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevisionsRecord {
    /// The revision of the latest write.
    pub revision: Revision,
    /// The oldest revision that can be read, or 0 before the first compaction.
    pub compacted: Revision,
}

/// A lease in snapshots.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseRecord {
    /// In seconds.
    pub ttl: u64,
    /// The deadline in the log, which renewals without an entry don't change.
    pub deadline: UnixNanos,
    /// The leader may have renewed the lease without an entry.
    pub is_open: bool,
}

/// Appends the key of an item of [`super::ItemClass::KeyVersion`], without the class byte: the key with 255 after each zero
/// byte; the bytes 0 and 1; the revision, 8 bytes; the number of the change within the revision, 4 bytes. Numbers are
/// big-endian, so that items are sorted by key and revision.
pub fn version_key(key: &[u8], revision: Revision, sub: u32, out: &mut Vec<u8>) {
    versions_prefix(key, out);
    out.extend_from_slice(&revision.get().to_be_bytes());
    out.extend_from_slice(&sub.to_be_bytes());
}

/// Appends the prefix that the [`version_key`]s of all versions of a key have, and those of no other key.
pub fn versions_prefix(key: &[u8], out: &mut Vec<u8>) {
    for part in key.split_inclusive(|&byte| byte == 0) {
        out.extend_from_slice(part);
        if part.ends_with(&[0]) {
            out.push(u8::MAX);
        }
    }
    out.extend_from_slice(&[0, 1]);
}

/// Splits a [`version_key`] into the prefix and the revision.
#[must_use]
pub fn split_version_key(key: &[u8]) -> Option<(&[u8], Revision)> {
    let (rest, _) = key.split_last_chunk::<4>()?;
    let (prefix, revision) = rest.split_last_chunk::<8>()?;
    Some((prefix, Revision::new(u64::from_be_bytes(*revision))))
}

thread_local! {
    /// How much deeper the transaction that is being decoded may be nested.
    static LEVELS_LEFT: Cell<usize> = const { Cell::new(TXN_DEPTH_MAX - 1) };
}

/// Decodes a transaction within another one, and refuses it if it is nested too deeply.
fn deserialize_nested<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Txn<'de>, D::Error> {
    let left = LEVELS_LEFT.get();
    if left == 0 {
        return Err(serde::de::Error::custom("transactions are nested too deeply"));
    }
    LEVELS_LEFT.set(left - 1);
    let txn = Txn::deserialize(deserializer);
    LEVELS_LEFT.set(left);
    txn
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nested(levels: usize) -> Txn<'static> {
        let mut txn = Txn::default();
        for _ in 1..levels {
            txn = Txn { success: vec![Op::Txn(txn)], ..Txn::default() };
        }
        txn
    }

    #[test]
    fn nested_transactions_are_decoded_up_to_a_depth() {
        for (levels, is_read) in [(1, true), (TXN_DEPTH_MAX, true), (TXN_DEPTH_MAX + 1, false), (2, true)] {
            let mut bytes = Vec::new();
            codec::encode_into(&Write::Txn(nested(levels)), &mut bytes);
            let decoded = codec::decode::<Write<'_>>(&bytes);
            assert_eq!(decoded.is_ok(), is_read, "{levels}");
            if is_read {
                assert_eq!(decoded.unwrap(), Write::Txn(nested(levels)));
            }
        }
    }

    #[test]
    fn version_keys_sort_by_key_and_revision() {
        let mut items = Vec::new();
        for key in [&b""[..], b"\0", b"\0\x01", b"a", b"a\0", b"a\0\0", b"a\x01", b"ab"] {
            for (revision, sub) in [(1, 5), (2, 0), (2, 1), (300, 0)] {
                let mut item = Vec::new();
                version_key(key, Revision::new(revision), sub, &mut item);
                items.push(item);
            }
        }
        assert!(items.is_sorted() && items.windows(2).all(|pair| pair[0] != pair[1]));
    }

    #[test]
    fn ranges_contain_keys_up_to_their_ends() {
        let range = |key, end| KeyRange { key, end };
        assert!(range(b"b", b"").contains(b"b") && !range(b"b", b"").contains(b"ba"));
        assert!(range(b"b", b"\0").contains(b"zz") && !range(b"b", b"\0").contains(b"a"));
        assert!(range(b"b", b"d").contains(b"c") && !range(b"b", b"d").contains(b"d"));
        assert!(!range(b"d", b"b").contains(b"c"));
    }
}
