//! The size of a prefix: the length of its existing keys and of their current values. The index has the sums, so that a measurement
//! takes microseconds for any number of keys.

use std::collections::{BTreeMap, BTreeSet};

use ringd_storage::payload::v3::{KeyRange, Op, Put, Txn, Write};
use ringd_values::objects::ObjectKey;

use super::{KeyValue, Mvcc};

/// The number of keys from which [`Mvcc::largest_prefix`] chooses.
const SAMPLES: u64 = 64;

/// The [`KeyRange::end`] for all keys with a prefix.
pub(crate) fn prefix_end(prefix: &[u8]) -> Vec<u8> {
    match prefix.iter().rposition(|&byte| byte < u8::MAX) {
        Some(last) => [&prefix[..last], &[prefix[last] + 1]].concat(),
        None => vec![0],
    }
}

/// The prefix of a Kubernetes resource, or else the first directory of the key.
fn group_of(key: &[u8]) -> &[u8] {
    let slash = match ObjectKey::guess(key) {
        Some(object) => Some(object.root.len() + object.resource.len()),
        None => (1..key.len()).find(|&at| key[at] == b'/'),
    };
    slash.map_or(key, |at| &key[..=at])
}

/// Whether any branch of a write has a put that `matches`.
pub(crate) fn has_put(write: &Write<'_>, matches: impl Fn(&Put<'_>) -> bool) -> bool {
    fn in_txn(txn: &Txn<'_>, matches: &impl Fn(&Put<'_>) -> bool) -> bool {
        txn.success.iter().chain(&txn.failure).any(|op| match op {
            Op::Put(put) => matches(put),
            Op::Txn(nested) => in_txn(nested, matches),
            Op::Range(_) | Op::DeleteRange(_) => false,
        })
    }

    match write {
        Write::Put(put) => matches(put),
        Write::Txn(txn) => in_txn(txn, &matches),
        _ => false,
    }
}

impl Mvcc {
    #[doc(hidden)]
    #[must_use]
    pub fn prefix_bytes(&self, prefix: &[u8]) -> u64 {
        let Self { index, versions, .. } = self;
        let end = prefix_end(prefix);
        let after = KeyRange { key: prefix, end: &end }.limit().and_then(|limit| index.seek(versions, limit));
        index.bytes_before(versions, after) - index.bytes_before(versions, index.seek(versions, prefix))
    }

    /// The Kubernetes resource or the first directory that takes the most space, as far as samples at equal distances show.
    #[doc(hidden)]
    #[must_use]
    pub fn largest_prefix(&self) -> Option<&[u8]> {
        let Self { index, versions, .. } = self;
        let total = index.bytes_before(versions, None);

        let mut counts = BTreeMap::<_, u32>::new();
        for position in (0..SAMPLES).filter_map(|number| index.seek_byte(versions, total * number / SAMPLES)) {
            *counts.entry(group_of(versions.key(index.head(position)))).or_default() += 1;
        }
        counts.into_iter().max_by_key(|(_, count)| *count).map(|(prefix, _)| prefix)
    }

    /// What a write would add to [`Mvcc::prefix_bytes`] at most. Of a transaction, the branch that adds more counts. `None` if no key
    /// grows, and zero if other keys make room.
    pub(crate) fn prefix_growth(&self, prefix: &[u8], write: &Write<'_>) -> Option<u64> {
        if !has_put(write, |put| self.change_by_put(prefix, put) > 0) {
            return None;
        }

        let of_branch = |ops| self.change_by_puts(prefix, ops) - self.deleted_bytes(prefix, ops);
        let change = match write {
            Write::Put(put) => self.change_by_put(prefix, put),
            Write::Txn(txn) => of_branch(&txn.success).max(of_branch(&txn.failure)),
            _ => 0,
        };
        Some(change.try_into().unwrap_or(0))
    }

    /// What the operations free at least. Ranges and nested transactions don't count, because they may delete the same keys.
    fn deleted_bytes(&self, prefix: &[u8], ops: &[Op<'_>]) -> i64 {
        let keys = ops.iter().filter_map(|op| match op {
            Op::DeleteRange(delete) if delete.range.is_one() => Some(delete.range.key),
            _ => None,
        });
        let keys: BTreeSet<_> = keys.filter(|key| key.starts_with(prefix)).collect();
        keys.into_iter().map(|key| self.current_bytes(key)).sum()
    }

    fn change_by_puts(&self, prefix: &[u8], ops: &[Op<'_>]) -> i64 {
        let of_op = |op: &Op<'_>| match op {
            Op::Put(put) => self.change_by_put(prefix, put),
            Op::Txn(txn) => self.change_by_puts(prefix, &txn.success).max(self.change_by_puts(prefix, &txn.failure)),
            Op::Range(_) | Op::DeleteRange(_) => 0,
        };
        ops.iter().map(of_op).sum()
    }

    fn change_by_put(&self, prefix: &[u8], put: &Put<'_>) -> i64 {
        if put.ignore_value || !put.key.starts_with(prefix) {
            return 0;
        }
        (put.key.len() + put.value.len()) as i64 - self.current_bytes(put.key)
    }

    fn current_bytes(&self, key: &[u8]) -> i64 {
        self.get(key, self.revision).map_or(0, KeyValue::content_bytes).cast_signed()
    }
}

#[cfg(test)]
mod tests {
    use ringd_storage::ids::{Term, UnixNanos};

    use super::*;
    use crate::v3::ApplyContext;

    #[test]
    fn the_largest_prefix_is_a_resource_or_a_first_directory() {
        let mut mvcc = Mvcc::new(0);
        let context = ApplyContext { at: UnixNanos::ZERO, term: Term::new(1), is_awaited: false };
        assert_eq!(mvcc.largest_prefix(), None);

        let prefixes = ["/registry/events/", "jobs/", "/tenant/shop.example/reports/", "/app/"];
        for (prefix, value_bytes) in prefixes.into_iter().zip([100, 400, 1600, 6400]) {
            let keys: Vec<_> = (0..50).map(|number| format!("{prefix}n{}/k{number}", number % 7)).collect();
            for key in &keys {
                mvcc.apply(&Write::Put(Put::new(key.as_bytes(), &vec![0; value_bytes])), context).unwrap().unwrap();
            }

            assert_eq!(mvcc.largest_prefix(), Some(prefix.as_bytes()));
            assert_eq!(mvcc.prefix_bytes(prefix.as_bytes()), (keys.concat().len() + 50 * value_bytes) as u64);
        }
    }
}
