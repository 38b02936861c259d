//! Converts the revisions of one cluster into transactions for another.
//!
//! 1. Among the revisions that [`at_once`] groups, a transaction only changes something if its revision is the next
//!    one. If it arrives twice or too early, it changes nothing. So the server can process the group in any order.
//!    A copy that arrives after later groups changes nothing either, unless its revision only creates keys and the first
//!    of them has been deleted again: no condition can tell this key from one that never existed.
//! 2. A revision stays one transaction, so that it gets the same number. More than [`ALL_OPS_MAX`] changes are only
//!    possible as the deletion of a range.

use std::collections::BTreeSet;

use ringd_messages::v3::{
    Compare, CompareResult, CompareTarget, CompareTargetUnion, DeleteRangeRequest, Event, EventType, PutRequest,
    RangeRequest, RequestOp, RequestOpKind, TxnRequest,
};

/// Maximum number of operations in a transaction. Those of a nested transaction and of the transactions around it count
/// together.
const OPS_MAX: usize = 128;
/// Number of operations in each nested transaction.
const NESTED_OPS: usize = OPS_MAX / 2;
/// Maximum number of operations in all nested transactions. ringd accepts 4096, including the nested transactions
/// themselves and three comparisons.
const ALL_OPS_MAX: usize = (NESTED_OPS - 2) * NESTED_OPS;
/// Maximum total size of the revisions that are sent at the same time. A revision that is sent alone can be larger.
const BYTES_MAX: usize = 4 << 20;

/// A revision and its changes, in order.
pub struct RevisionChanges {
    pub number: i64,
    changes: Vec<RequestOpKind>,
    /// The position of the first change whose key existed before the revision.
    existing: Option<usize>,
}

fn key(change: &RequestOpKind) -> &[u8] {
    match change {
        RequestOpKind::RequestPut(put) => &put.key,
        RequestOpKind::RequestDeleteRange(delete) => &delete.key,
        _ => &[],
    }
}

fn is_put(change: &RequestOpKind) -> bool {
    matches!(change, RequestOpKind::RequestPut(_))
}

/// Compares the revision of the last change of `key`. A missing key has revision 0.
pub fn compare_revision(key: &[u8], result: CompareResult, revision: i64) -> Compare {
    Compare {
        result: result.into(),
        target: CompareTarget::Mod.into(),
        key: key.to_vec(),
        target_union: Some(CompareTargetUnion::ModRevision(revision)),
        range_end: Vec::new(),
    }
}

impl RevisionChanges {
    /// The revisions in the events of a watch for all keys.
    pub fn all(events: Vec<Event>) -> Vec<RevisionChanges> {
        let mut all: Vec<RevisionChanges> = Vec::new();
        for event in events {
            let kv = event.kv.unwrap_or_default();
            let (number, key) = (kv.mod_revision, kv.key);
            let is_deletion = event.kind == i32::from(EventType::Delete);
            let has_existed = is_deletion || kv.version > 1;
            let change = if is_deletion {
                RequestOpKind::RequestDeleteRange(DeleteRangeRequest { key, ..DeleteRangeRequest::default() })
            } else {
                let (value, lease) = (kv.value, kv.lease);
                RequestOpKind::RequestPut(PutRequest { key, value, lease, ..PutRequest::default() })
            };
            if all.last().is_none_or(|last| last.number != number) {
                all.push(RevisionChanges { number, changes: Vec::new(), existing: None });
            }
            let last = all.last_mut().expect("the revision was added");
            // The revision itself may have created the key.
            let is_first_change = || last.changes.iter().all(|earlier| self::key(earlier) != self::key(&change));
            if has_existed && last.existing.is_none() && is_first_change() {
                last.existing = Some(last.changes.len());
            }
            last.changes.push(change);
        }
        all
    }

    /// The leases of the keys.
    pub fn leases(&self) -> impl Iterator<Item = i64> {
        let lease = |change: &RequestOpKind| match change {
            RequestOpKind::RequestPut(put) if put.lease != 0 => Some(put.lease),
            _ => None,
        };
        self.changes.iter().filter_map(lease)
    }

    fn bytes(&self) -> usize {
        let value = |change: &RequestOpKind| match change {
            RequestOpKind::RequestPut(put) => put.value.len(),
            _ => 0,
        };
        self.changes.iter().map(|change| key(change).len() + value(change)).sum()
    }

    /// Whether the revision has more changes than a transaction can have.
    pub fn has_too_many(&self) -> bool {
        self.changes.len() > ALL_OPS_MAX
    }

    /// A single deletion of a range in place of all changes, if they can be replaced, and the number of keys that it
    /// must delete.
    pub fn as_range(&self) -> Option<(RevisionChanges, usize)> {
        let is_range = !self.changes.iter().any(is_put) && self.changes.is_sorted_by_key(key);
        let (first, last) = (self.changes.first()?, self.changes.last()?);
        let range_end = [key(last), b"\0"].concat();
        let request = DeleteRangeRequest { key: key(first).to_vec(), range_end, prev_kv: false };
        let changes = vec![RequestOpKind::RequestDeleteRange(request)];
        is_range.then_some((RevisionChanges { number: self.number, changes, existing: Some(0) }, self.changes.len()))
    }

    /// A request that counts the existing keys in the range of the first change.
    pub fn count_request(&self) -> RangeRequest {
        let (key, range_end) = match &self.changes[0] {
            RequestOpKind::RequestDeleteRange(delete) => (delete.key.clone(), delete.range_end.clone()),
            other => (key(other).to_vec(), Vec::new()),
        };
        RangeRequest { key, range_end, count_only: true, ..RangeRequest::default() }
    }

    /// The transaction for this revision. `previous` is the revision before it, if that is sent at the same time.
    pub fn transaction(&self, previous: Option<&RevisionChanges>) -> TxnRequest {
        // The server applies the transaction if it has applied the previous revision, but not this one.
        let is_new = match self.existing.map(|at| key(&self.changes[at])) {
            // After this revision, the key never again exists with an older revision.
            Some(key) => vec![
                compare_revision(key, CompareResult::Greater, 0),
                compare_revision(key, CompareResult::Less, self.number),
            ],
            None => vec![compare_revision(key(&self.changes[0]), CompareResult::Equal, 0)],
        };
        let is_next = previous.map(|previous| match previous.changes.iter().find(|change| is_put(change)) {
            Some(put) => compare_revision(key(put), CompareResult::Equal, previous.number),
            // `previous` deletes this key, and `at_once` makes sure that no revision sent with it puts the key.
            None => compare_revision(key(&previous.changes[0]), CompareResult::Equal, 0),
        });
        TxnRequest { compare: is_next.into_iter().chain(is_new).collect(), ..transaction_of(self.changes.clone()) }
    }
}

/// The number of `revisions` that can be sent at the same time: at least one, at most `most`.
pub fn at_once(revisions: &[RevisionChanges], most: usize) -> usize {
    let (mut put, mut deleted, mut sum) = (BTreeSet::new(), BTreeSet::new(), 0);
    for (count, revision) in revisions.iter().enumerate() {
        sum += revision.bytes();
        // The conditions in `transaction` infer from a key's existence which revisions were applied. This is ambiguous
        // if the revisions that are sent together both put and delete the key.
        let is_blind = revision.changes.iter().any(|change| {
            let others = if is_put(change) { &deleted } else { &put };
            others.contains(key(change))
        });
        if count > 0 && (count >= most || sum > BYTES_MAX || revision.has_too_many() || is_blind) {
            return count;
        }
        for change in &revision.changes {
            if is_put(change) { &mut put } else { &mut deleted }.insert(key(change));
        }
    }
    revisions.len()
}

/// Puts all operations into one transaction. If there are too many, it contains other transactions.
fn transaction_of(mut ops: Vec<RequestOpKind>) -> TxnRequest {
    let transaction = |ops: &mut dyn Iterator<Item = RequestOpKind>| {
        let success = ops.map(|op| RequestOp { request: Some(op) }).collect();
        TxnRequest { success, ..TxnRequest::default() }
    };
    if ops.len() > OPS_MAX {
        let mut rest = ops.into_iter().peekable();
        let mut outer = Vec::new();
        while rest.peek().is_some() {
            outer.push(RequestOpKind::RequestTxn(transaction(&mut rest.by_ref().take(NESTED_OPS))));
        }
        ops = outer;
    }
    transaction(&mut ops.into_iter())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use ringd_messages::v3::KeyValue;

    use super::*;

    /// Counts the changes, and checks like a server that each transaction and those around it have at most `ops_max`
    /// operations together.
    fn count(txn: &TxnRequest, ops_max: usize) -> usize {
        let left = ops_max.checked_sub(txn.success.len()).expect("a server accepts the number of operations");
        let of = |op: &RequestOp| match &op.request {
            Some(RequestOpKind::RequestTxn(inner)) => count(inner, left),
            _ => 1,
        };
        txn.success.iter().map(of).sum()
    }

    #[test]
    fn a_revision_fits_into_one_transaction() {
        for changes in [1, OPS_MAX, OPS_MAX + 1, ALL_OPS_MAX] {
            let ops = vec![RequestOpKind::RequestPut(PutRequest::default()); changes];
            assert_eq!(count(&transaction_of(ops), OPS_MAX), changes);
        }
    }

    /// Revisions with one change each, beginning with revision 2. A minus before the name means a deletion. The keys
    /// `x` and `y` exist before.
    fn revisions(names: &[&str]) -> Vec<RevisionChanges> {
        let mut versions = BTreeMap::from([("x".to_owned(), 1), ("y".to_owned(), 1)]);
        let event = |(number, name): (usize, &&str)| {
            let (kind, key) = name.strip_prefix('-').map_or((EventType::Put, *name), |key| (EventType::Delete, key));
            let version = versions.entry(key.to_owned()).or_insert(0);
            *version = if kind == EventType::Put { *version + 1 } else { 0 };
            let kv =
                KeyValue { key: key.into(), mod_revision: number as i64 + 2, version: *version, ..KeyValue::default() };
            Event { kind: kind.into(), kv: Some(kv), prev_kv: None }
        };
        RevisionChanges::all(names.iter().enumerate().map(event).collect())
    }

    /// Applies a transaction like a server. `keys` has the revision of each key's last change.
    fn apply(keys: &mut BTreeMap<Vec<u8>, i64>, newest: &mut i64, txn: &TxnRequest) {
        let holds = |compare: &Compare| {
            let revision = keys.get(&compare.key).copied().unwrap_or(0);
            let Some(CompareTargetUnion::ModRevision(wanted)) = compare.target_union else { unreachable!() };
            match CompareResult::try_from(compare.result).expect("a known one") {
                CompareResult::Equal => revision == wanted,
                CompareResult::Greater => revision > wanted,
                CompareResult::Less => revision < wanted,
                CompareResult::NotEqual => revision != wanted,
            }
        };
        if !txn.compare.iter().all(holds) {
            return;
        }
        *newest += 1;
        for op in &txn.success {
            match op.request.as_ref().expect("an operation") {
                RequestOpKind::RequestPut(put) => drop(keys.insert(put.key.clone(), *newest)),
                other => drop(keys.remove(key(other))),
            }
        }
    }

    #[test]
    fn revisions_are_applied_once_and_in_order() {
        for names in [
            &["a", "b", "a", "c"][..],
            &["a", "-a", "a", "-a"],
            &["-x", "-y", "x", "b"],
            &["a", "-x", "b", "-a", "-b"],
            &["x", "-x", "-y", "y", "-y"],
        ] {
            let revisions = revisions(names);
            let begin = || (BTreeMap::from([(b"x".to_vec(), 1), (b"y".to_vec(), 1)]), 1);
            let (mut wanted, mut last) = begin();
            revisions.iter().for_each(|one| apply(&mut wanted, &mut last, &transaction_of(one.changes.clone())));
            for seed in 0..500_usize {
                let (mut keys, mut newest) = begin();
                let mut rest = revisions.as_slice();
                while !rest.is_empty() {
                    let window = &rest[..at_once(rest, 4)];
                    let before = newest;
                    for step in 0..2 * window.len() {
                        let at = (seed / 7_usize.pow(step as u32 % 4) + step) % window.len();
                        let previous = at.checked_sub(1).map(|previous| &window[previous]);
                        apply(&mut keys, &mut newest, &window[at].transaction(previous));
                    }
                    apply(&mut keys, &mut newest, &window[0].transaction(None));
                    let applied = (newest - before) as usize;
                    assert!(applied <= window.len(), "{names:?}: a revision was applied twice");
                    rest = &rest[applied..];
                }
                assert_eq!((&keys, newest), (&wanted, last), "{names:?}");
            }
        }
    }

    #[test]
    fn a_copy_that_arrives_after_later_revisions_changes_nothing() {
        for names in [&["x", "-x"][..], &["-x", "x"], &["x", "-x", "x"], &["a", "a", "-y", "y", "y", "-y"]] {
            let revisions = revisions(names);
            let (mut keys, mut newest) = (BTreeMap::from([(b"x".to_vec(), 1), (b"y".to_vec(), 1)]), 1);
            for count in 1..=revisions.len() {
                revisions[..count]
                    .iter()
                    .for_each(|revision| apply(&mut keys, &mut newest, &revision.transaction(None)));
                assert_eq!(newest, revisions[count - 1].number, "{names:?}");
            }
        }
    }

    #[test]
    fn revisions_that_are_sent_together_are_limited() {
        let mut all = revisions(&["a", "b", "c"]);
        assert_eq!((at_once(&all, 8), at_once(&all, 2)), (3, 2));
        let RequestOpKind::RequestPut(put) = &mut all[1].changes[0] else { unreachable!() };
        put.value = vec![0; BYTES_MAX];
        assert_eq!((at_once(&all, 8), at_once(&all[1..], 8)), (1, 1));
        assert!(!all[1].transaction(None).compare.is_empty());
    }
}
