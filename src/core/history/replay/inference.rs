//! Finds the results of comparisons from the entries since the last gap, without the state before them.
//!
//! Kubernetes objects have a rule of their own. A kube-apiserver compares only with revisions that it has read from the key, so the
//! first transaction with a higher revision succeeds, and the others fail. The first ones after a gap may have lost against missing
//! entries. Therefore what follows from their success is only *assumed*, and makes no later request count as failed.

use std::collections::BTreeSet;
use std::hash::{BuildHasher as _, Hash};

use foldhash::quality::FixedState;
use hashbrown::HashMap;
use ringd_storage::etcd::inspect::REVISION_LIMIT;
use ringd_storage::ids::{LeaseId, Revision};
use ringd_storage::payload::v3::{Compare, Op, Operand, Relation, Write};
use ringd_values::objects::ObjectKey;

use super::{Certainty, Replay};

pub(super) fn hash(value: impl Hash) -> u64 {
    FixedState::default().hash_one(value)
}

/// The revision that a comparison expects of its key, as those of Kubernetes do. 0 stands for a missing key.
pub(super) fn compared_revision(compare: &Compare<'_>) -> Option<u64> {
    match (compare.relation, compare.operand) {
        (Relation::Equal, Operand::ModRevision(revision)) if compare.range.is_one() => revision.try_into().ok(),
        _ => None,
    }
}

/// For a transaction that writes keys if each has a certain revision, and nothing otherwise: these revisions, in order.
pub(super) fn expected_revisions(write: &Write<'_>) -> Option<Vec<u64>> {
    let Write::Txn(txn) = write else { return None };
    let expected = txn.compares.iter().zip(&txn.success).map(|(compare, op)| match op {
        Op::Put(put) if put.key == compare.range.key => compared_revision(compare),
        Op::DeleteRange(delete) if delete.range == compare.range => compared_revision(compare),
        _ => None,
    });
    let is_swap = txn.compares.len() == txn.success.len() && txn.failure.iter().all(|op| matches!(op, Op::Range(_)));
    is_swap.then(|| expected.collect()).flatten()
}

/// How well it is known that a key exists, or is missing, as the state has it.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Existence {
    #[default]
    Unknown,
    Assumed,
    Certain,
}

#[derive(Clone, Copy, Default)]
pub(super) struct KeyFacts {
    pub existence: Existence,
    /// The highest revision that the key is known to have left behind.
    pub replaced: u64,
    /// Whether the key may have left a higher revision behind, because its last write didn't name one.
    pub has_skipped: bool,
}

#[derive(Default)]
pub(super) struct Inference {
    /// By the hashes of the keys.
    keys: HashMap<u64, KeyFacts, FixedState>,
    /// No key has a later revision.
    pub revision_max: Option<Revision>,
    pub ended_leases: BTreeSet<LeaseId>,
}

impl Inference {
    pub fn facts(&self, key: &[u8]) -> KeyFacts {
        self.keys.get(&hash(key)).copied().unwrap_or_default()
    }

    pub fn facts_mut(&mut self, key: &[u8]) -> &mut KeyFacts {
        self.keys.entry(hash(key)).or_default()
    }

    /// Whether a key can have this revision. The first write has revision 2.
    pub fn is_possible(&self, revision: u64) -> bool {
        (2..=self.revision_max.unwrap_or(REVISION_LIMIT).get()).contains(&revision)
    }

    /// Notes a put or a deletion that may have happened. `expected` is the revision that the key had to have.
    pub fn note_write(&mut self, key: &[u8], is_put: bool, is_decided: bool, expected: Option<u64>) {
        let facts = self.facts_mut(key);
        facts.existence = match expected {
            // The key exists now, whether the transaction has succeeded or not.
            Some(0) if is_put => Existence::Certain,
            Some(_) if is_put && facts.existence == Existence::Certain => Existence::Certain,
            _ if !is_decided => Existence::Unknown,
            Some(_) => Existence::Assumed,
            None => Existence::Certain,
        };
        facts.replaced = facts.replaced.max(expected.unwrap_or(0));
        facts.has_skipped = expected.is_none();
    }
}

impl Replay {
    /// The result of a comparison, if it is known. `is_swap` is set for the transactions of [`expected_revisions`].
    pub(super) fn infer(&self, compare: &Compare<'_>, is_swap: bool) -> Option<bool> {
        let (key, inference) = (compare.range.key, self.inference.as_ref().filter(|_| compare.range.is_one())?);
        let (current, facts) = (self.machine.mvcc.newest(key), inference.facts(key));
        let stored =
            current.filter(|kv| Certainty::of(kv) == Certainty::Stored).map(|kv| kv.parts().mod_revision.get());

        let has_operand = match compare.operand {
            _ if current.is_none() || stored.is_some() => true,
            Operand::Value(_) => current.map(Certainty::of) == Some(Certainty::Requested),
            Operand::Version(number) | Operand::CreateRevision(number) | Operand::ModRevision(number) => number == 0,
            Operand::Lease(_) => false,
        };
        if facts.existence == Existence::Certain && has_operand {
            return self.holds(compare);
        }

        let is_object = is_swap && ObjectKey::guess(key).is_some();
        match compared_revision(compare)? {
            0 => (is_object && current.is_none()).then_some(true),
            revision if !inference.is_possible(revision) || Some(revision) < stored => Some(false),
            revision if is_object && revision <= facts.replaced => Some(false),
            _ => (is_object && !facts.has_skipped).then_some(true),
        }
    }
}
