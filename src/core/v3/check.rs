//! Validation of requests that doesn't depend on the state of the key space.
//!
//! A valid request writes no key twice in one revision, and has no empty keys.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use ringd_storage::ids::LeaseId;
use ringd_storage::payload::v3::{KeyRange, Op, Put, TXN_DEPTH_MAX, Txn, Write};

use super::response::Rejection;

/// Validates a write. Called before the write is proposed, to keep invalid writes out of the log, and again when the write is
/// applied. `ops_max` limits the number of comparisons and of operations per branch in each transaction.
///
/// # Errors
/// The first violated rule, in etcd's order.
pub fn check(write: &Write<'_>, ops_max: usize) -> Result<(), Rejection> {
    match write {
        Write::Put(put) => check_put(put),
        Write::DeleteRange(delete) => check_key(&delete.range),
        Write::Txn(txn) => {
            check_txn(txn, ops_max, 1)?;
            check_branch(&txn.success)?;
            check_branch(&txn.failure)
        }
        _ => Ok(()),
    }
}

/// Whether a transaction contains only reads, so that it doesn't have to enter the log.
#[must_use]
pub fn is_read_only(txn: &Txn<'_>) -> bool {
    txn.success.iter().chain(&txn.failure).all(|op| match op {
        Op::Range(_) => true,
        Op::Txn(nested) => is_read_only(nested),
        Op::Put(_) | Op::DeleteRange(_) => false,
    })
}

fn check_key(range: &KeyRange<'_>) -> Result<(), Rejection> {
    if range.key.is_empty() { Err(Rejection::KeyMissing) } else { Ok(()) }
}

fn check_put(put: &Put<'_>) -> Result<(), Rejection> {
    if put.key.is_empty() {
        Err(Rejection::KeyMissing)
    } else if put.ignore_value && !put.value.is_empty() {
        Err(Rejection::ValueProvided)
    } else if put.ignore_lease && put.lease != LeaseId::NONE {
        Err(Rejection::LeaseProvided)
    } else {
        Ok(())
    }
}

fn check_txn(txn: &Txn<'_>, ops_max: usize, depth: usize) -> Result<(), Rejection> {
    let longest = txn.compares.len().max(txn.success.len()).max(txn.failure.len());
    if longest > ops_max || depth > TXN_DEPTH_MAX {
        return Err(Rejection::TooManyOps);
    }
    txn.compares.iter().try_for_each(|compare| check_key(&compare.range))?;
    txn.success.iter().chain(&txn.failure).try_for_each(|op| match op {
        Op::Range(range) => check_key(&range.range),
        Op::Put(put) => check_put(put),
        Op::DeleteRange(delete) => check_key(&delete.range),
        // As in etcd, nested transactions share the limit of the outer one.
        Op::Txn(nested) => check_txn(nested, ops_max - longest, depth + 1),
    })
}

/// Checks that a branch writes no key twice.
fn check_branch(ops: &[Op<'_>]) -> Result<(), Rejection> {
    match ops {
        [] | [Op::Range(_) | Op::Put(_) | Op::DeleteRange(_)] => Ok(()),
        _ => touched(ops).map(drop),
    }
}

/// The keys that the operations of a branch may write, including both branches of nested transactions.
#[derive(Default)]
struct Touched<'a> {
    puts: BTreeSet<&'a [u8]>,
    /// Keys that are deleted individually, not as part of a range.
    deletes: BTreeSet<&'a [u8]>,
    /// Deleted ranges, merged if they overlap: start and exclusive end, or `None` for ranges without an end.
    ranges: BTreeMap<&'a [u8], Option<&'a [u8]>>,
}

impl<'a> Touched<'a> {
    fn delete(&mut self, range: &KeyRange<'a>) {
        if range.is_one() {
            self.deletes.insert(range.key);
        } else if range.limit().is_none_or(|limit| range.key < limit) {
            self.delete_between(range.key, range.limit());
        }
    }

    fn delete_between(&mut self, mut from: &'a [u8], mut to: Option<&'a [u8]>) {
        while let Some((&other, &limit)) = to.map_or_else(
            || self.ranges.last_key_value(),
            |to| self.ranges.range::<[u8], _>((Bound::Unbounded, Bound::Included(to))).next_back(),
        ) {
            if limit.is_some_and(|limit| limit < from) {
                break;
            }
            self.ranges.remove(other);
            from = from.min(other);
            to = to.zip(limit).map(|(a, b)| a.max(b));
        }
        self.ranges.insert(from, to);
    }

    fn is_deleted(&self, key: &[u8]) -> bool {
        let before = self.ranges.range::<[u8], _>((Bound::Unbounded, Bound::Included(key))).next_back();
        self.deletes.contains(key) || before.is_some_and(|(_, limit)| limit.is_none_or(|limit| key < limit))
    }

    fn put(&mut self, key: &'a [u8]) -> Result<(), Rejection> {
        if self.is_deleted(key) || !self.puts.insert(key) { Err(Rejection::DuplicateKey) } else { Ok(()) }
    }

    /// Whether any of `keys` is deleted.
    fn deletes_any(&self, keys: &BTreeSet<&[u8]>) -> bool {
        let is_hit = |(from, to): (&&[u8], &Option<&[u8]>)| {
            let first = keys.range::<[u8], _>((Bound::Included(*from), Bound::Unbounded)).next();
            first.is_some_and(|key| to.is_none_or(|to| *key < to))
        };
        self.deletes.iter().any(|key| keys.contains(key)) || self.ranges.iter().any(is_hit)
    }

    /// Adds the deletions of a nested transaction.
    fn join_deletes(&mut self, other: Self) {
        // `append` would rebuild the whole set for each nested transaction.
        self.deletes.extend(other.deletes);
        for (from, to) in other.ranges {
            self.delete_between(from, to);
        }
    }
}

/// The keys that a branch may write, or an error if it may write a key twice. Deletions may overlap. The two branches
/// of a nested transaction may write the same key, because only one of them is executed. Unlike in etcd, a nested
/// transaction can't delete a key that an earlier one puts.
fn touched<'a>(ops: &[Op<'a>]) -> Result<Touched<'a>, Rejection> {
    let mut all = Touched::default();
    for op in ops {
        if let Op::DeleteRange(delete) = op {
            all.delete(&delete.range);
        }
    }

    for op in ops {
        let Op::Txn(nested) = op else { continue };
        let (mut success, mut failure) = (touched(&nested.success)?, touched(&nested.failure)?);
        if success.deletes_any(&all.puts) || failure.deletes_any(&all.puts) {
            return Err(Rejection::DuplicateKey);
        }
        let puts = std::mem::take(&mut success.puts);
        puts.iter().try_for_each(|key| all.put(key))?;
        let other_puts = std::mem::take(&mut failure.puts);
        other_puts.difference(&puts).try_for_each(|key| all.put(key))?;
        all.join_deletes(success);
        all.join_deletes(failure);
    }

    for op in ops {
        if let Op::Put(put) = op {
            all.put(put.key)?;
        }
    }
    Ok(all)
}
