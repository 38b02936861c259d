//! Execution of transactions.
//!
//! All comparisons, including those of nested transactions, and all checks of operations precede the first write. Comparisons
//! and operations can be interrupted, and each step receives the request again.

use ringd_storage::ids::Revision;
use ringd_storage::payload::v3::{Compare, KeyRange, Op, Operand, Range, Relation, Txn};

use super::Mvcc;
use super::check::is_read_only;
use super::holds::{Hold, Holder};
use super::key_value::{KeyValue, Parts};
use super::needed::NeededValues;
use super::progress::{Comparing, Deleting, OpenTxn, PartialOperation, Reading, RunningTxn};
use super::response::{Body, RangeResult, Rejection, Response};
use super::versions::end_of;
use crate::step::Step;

/// Number of comparisons and operations that a transaction without nested ones has at most by default.
const USUAL_PARTS_MAX: usize = 3 * 128;

/// A step of a transaction, after nested transactions were flattened.
enum TxnStep<'t, 'a> {
    /// The start of a transaction, whose response has `ops` parts.
    Begin { succeeded: bool, ops: usize },
    /// An operation that is not a transaction.
    Do(&'t Op<'a>),
}

/// A read-only transaction that is executed in slices by [`Mvcc::read_txn`].
#[derive(Debug)]
pub struct TxnReader {
    running: RunningTxn,
    /// Holds the revision at the start. Each slice checks the revisions that operations name.
    hold: Hold,
}

impl TxnReader {
    /// The values that must be provided before the transaction can continue.
    pub const fn needed(&mut self) -> &mut NeededValues {
        &mut self.running.needed
    }

    /// Frees up to `keys_max` keys of an abandoned transaction.
    pub fn free_step(&mut self, keys_max: usize) -> Step {
        if let PartialOperation::Range(reading) = &mut self.running.operation
            && reading.free_step(keys_max).is_more()
        {
            return Step::More;
        }
        self.running.operation = PartialOperation::None;
        let mut left = keys_max;
        let mut responses = self.running.open.iter_mut().flat_map(|open| &mut open.responses);
        Step::done_if(responses.all(|response| response.free_step(&mut left).is_done()))
    }
}

impl Mvcc {
    /// Starts a read-only transaction.
    #[must_use]
    pub fn begin_read_txn(&self) -> TxnReader {
        let hold = self.versions.holds.hold(self.revision, Holder::Read);
        TxnReader { running: RunningTxn::new(self.begin(), self.revision, true), hold }
    }

    /// Processes about `keys_max` more keys of a read-only transaction. Returns `None` until the transaction is complete.
    /// Like a range request, the transaction starts again if its revision is lost.
    ///
    /// # Errors
    /// The error of an operation.
    ///
    /// # Panics
    /// The transaction contains a write.
    pub fn read_txn(
        &mut self,
        txn: &Txn<'_>,
        reader: &mut TxnReader,
        keys_max: usize,
    ) -> Option<Result<Response, Rejection>> {
        assert!(is_read_only(txn), "only log entries may write");
        if !self.keeps(&mut reader.hold) {
            if reader.free_step(keys_max).is_done() {
                *reader = self.begin_read_txn();
            }
            return None;
        }
        self.run(txn, &mut reader.running, &mut keys_max.saturating_add(decoding_cost(txn)))
    }

    /// Executes the transaction with which Kubernetes writes an object: a number of a key is as expected, and its put follows. That
    /// needs no plan, and is never interrupted. Returns `None` for all other transactions.
    pub(super) fn put_if_unchanged(
        &mut self,
        txn: &Txn<'_>,
        budget: &mut usize,
    ) -> Option<Result<Response, Rejection>> {
        let ([compare], [Op::Put(put)]) = (&txn.compares[..], &txn.success[..]) else { return None };
        if compare.range != KeyRange::one(put.key) || matches!(compare.operand, Operand::Value(_)) {
            return None;
        }
        let position = self.index.find(&self.versions, put.key);
        let current = position.and_then(|position| self.versions.visible(self.index.head(position), self.revision));
        if !compares(compare, &current.map(|version| version.kv.parts()).unwrap_or_default()) {
            return None;
        }

        Some(self.check_put(put).and_then(|()| {
            let mut changes = self.begin();
            let prev = self.put_at(position, put, &mut changes)?;
            changes.pay(budget);
            self.notes.set_branches(&[true]);
            self.commit(changes);

            let responses = vec![Response { revision: self.revision, body: Body::Put { prev } }];
            Ok(self.response_at(self.revision, Body::Txn { succeeded: true, responses }))
        }))
    }

    /// Continues a transaction. Returns `None` if `budget` is used up before the end, or if a value has to be read first.
    pub(super) fn run(
        &mut self,
        txn: &Txn<'_>,
        running: &mut RunningTxn,
        budget: &mut usize,
    ) -> Option<Result<Response, Rejection>> {
        let mut steps = Vec::new();
        self.plan(txn, running, &mut steps, &mut 0, budget)?;
        if let Err(rejection) = self.check_steps(&steps, running, budget)? {
            return Some(Err(rejection));
        }
        loop {
            let body = match steps[running.done] {
                _ if *budget == 0 => return None,
                TxnStep::Begin { succeeded, ops } => {
                    running.open.push(OpenTxn { succeeded, expected: ops, responses: Vec::with_capacity(ops) });
                    if ops == 0 { running.close() } else { None }
                }
                TxnStep::Do(op) => Some(self.execute(op, running, budget)?),
            };
            running.done += 1;
            if let Some(body) = body.and_then(|body| running.push_response(body)) {
                if running.changes.count > 0 {
                    self.notes.set_branches(&running.comparing.outcomes);
                }
                self.commit(running.changes);
                return Some(Ok(self.response_at(running.seen(), body)));
            }
        }
    }

    /// Evaluates the comparisons of the transaction and of the nested transactions in the selected branches, and
    /// appends the resulting steps to `steps`. `evaluated` is the number of transactions before this one. Returns
    /// `None` if the budget ran out, or if a value has to be read first.
    fn plan<'t, 'a>(
        &self,
        txn: &'t Txn<'a>,
        running: &mut RunningTxn,
        steps: &mut Vec<TxnStep<'t, 'a>>,
        evaluated: &mut usize,
        budget: &mut usize,
    ) -> Option<()> {
        let RunningTxn { now, comparing, needed, .. } = running;
        if comparing.outcomes.len() == *evaluated {
            let mut succeeds = true;
            while succeeds && let Some(compare) = txn.compares.get(comparing.at) {
                succeeds = self.holds(compare, *now, comparing, needed, budget)?;
                comparing.at += 1;
            }
            comparing.at = 0;
            comparing.outcomes.push(succeeds);
        }
        let succeeded = comparing.outcomes[*evaluated];
        *evaluated += 1;
        let ops = if succeeded { &txn.success } else { &txn.failure };
        steps.push(TxnStep::Begin { succeeded, ops: ops.len() });
        for op in ops {
            match op {
                Op::Txn(nested) => self.plan(nested, running, steps, evaluated, budget)?,
                op => steps.push(TxnStep::Do(op)),
            }
        }
        Some(())
    }

    /// Checks all operations for errors: first the puts, then the reads.
    fn check_steps(
        &self,
        steps: &[TxnStep<'_, '_>],
        running: &mut RunningTxn,
        budget: &mut usize,
    ) -> Option<Result<(), Rejection>> {
        while let Some(step) = steps.get(running.checked) {
            if let TxnStep::Do(Op::Put(put)) = step {
                *budget = budget.checked_sub(1)?;
                if let Err(rejection) = self.check_put(put) {
                    return Some(Err(rejection));
                }
            }
            running.checked += 1;
        }
        Some(steps.iter().try_for_each(|step| match step {
            TxnStep::Do(Op::Range(range)) => self.check_revision(range, running.now),
            _ => Ok(()),
        }))
    }

    /// Executes an operation or a part of it.
    fn execute(&mut self, op: &Op<'_>, running: &mut RunningTxn, budget: &mut usize) -> Option<Body> {
        let before = std::mem::replace(&mut running.operation, PartialOperation::None);
        match op {
            Op::Range(_) if !running.is_awaited => return Some(Body::Range(RangeResult::default())),
            Op::Range(range) => {
                let is_limited = self.txn_keys_max < usize::MAX;
                let keys_left = if is_limited { self.txn_keys_max.saturating_sub(running.found) } else { usize::MAX };
                let mut reading = match before {
                    PartialOperation::Range(reading) => *reading,
                    _ if self.may_exceed(range, running.seen(), keys_left, budget) => {
                        return Some(self.pin(range, running.now, running.changes.count));
                    }
                    _ => Reading::new(range, running.seen()),
                };
                if self.read_some(range, &mut reading, &mut running.needed, budget).is_done() {
                    running.found += reading.result.kvs.len();
                    return Some(Body::Range(reading.result));
                }
                running.operation = PartialOperation::Range(Box::new(reading));
            }
            Op::Put(put) => {
                // `check_steps` has already refused invalid puts.
                let prev = self.put(put, &mut running.changes).unwrap_or_default();
                running.changes.pay(budget);
                return Some(Body::Put { prev });
            }
            Op::DeleteRange(delete) => {
                let mut deleting = match before {
                    PartialOperation::Delete(deleting) => deleting,
                    _ => Deleting::new(delete.prev_kv && running.is_awaited),
                };
                if self.delete_some(&delete.range, &mut deleting, &mut running.changes, budget).is_done() {
                    let Deleting { deleted, prevs, .. } = deleting;
                    return Some(Body::DeleteRange { deleted, prevs: prevs.unwrap_or_default() });
                }
                running.operation = PartialOperation::Delete(deleting);
            }
            Op::Txn(_) => unreachable!("nested transactions were flattened"),
        }
        None
    }

    /// Checks that the revision of a read is neither compacted nor after `now`, the newest revision that the request sees.
    pub(super) fn check_revision(&self, range: &Range<'_>, now: Revision) -> Result<(), Rejection> {
        if range.revision > now.get() as i64 {
            Err(Rejection::FutureRevision)
        } else if range.revision > 0 && Revision::new(range.revision as u64) < self.compacted {
            Err(Rejection::Compacted)
        } else {
            Ok(())
        }
    }

    /// Whether a comparison is true for all keys of its range. If the range has no keys, numbers are compared with zero, and a
    /// comparison of values is false. Returns `None` if the budget ran out, or if a value has to be read first.
    fn holds(
        &self,
        compare: &Compare<'_>,
        now: Revision,
        Comparing { from, found, .. }: &mut Comparing,
        needed: &mut NeededValues,
        budget: &mut usize,
    ) -> Option<bool> {
        let is_value = matches!(compare.operand, Operand::Value(_));
        let mut all = true;
        if compare.range.is_one() {
            *budget = budget.checked_sub(1)?;
            if let Some(kv) = self.get_before(compare.range.key, end_of(now), budget) {
                return compares_version(compare, kv, needed);
            }
        } else {
            let key = if from.is_empty() { compare.range.key } else { from.as_slice() };
            let next = self.walk(&KeyRange { key, end: compare.range.end }, |head| {
                if *budget == 0 || !all {
                    return false;
                }
                *budget -= 1;
                if let Some(id) = self.versions.visible_before(head, end_of(now), budget) {
                    let Some(holds) = compares_version(compare, &self.versions[id].kv, needed) else { return false };
                    (*found, all) = (true, holds);
                }
                true
            });
            if all && let Some(next) = next {
                *from = next.to_vec();
                return None;
            }
            from.clear();
        }
        Some(if std::mem::take(found) { all } else { !is_value && compares(compare, &Parts::default()) })
    }
}

/// The cost of decoding and planning a transaction, which each step repeats. It is added to the budget of a step, because the
/// repetitions would otherwise take quadratic time. Zero for transactions of usual sizes.
pub(super) fn decoding_cost(txn: &Txn<'_>) -> usize {
    fn parts(txn: &Txn<'_>) -> usize {
        let ops = txn.success.iter().chain(&txn.failure);
        txn.compares.len() + ops.map(|op| if let Op::Txn(nested) = op { 1 + parts(nested) } else { 1 }).sum::<usize>()
    }
    parts(txn).saturating_sub(USUAL_PARTS_MAX)
}

/// Evaluates a comparison for one key. Returns `None` if its value has to be read first.
fn compares_version(compare: &Compare<'_>, kv: &KeyValue, needed: &mut NeededValues) -> Option<bool> {
    let (Operand::Value(operand), Some(location)) = (compare.operand, kv.location()) else {
        return Some(compares(compare, &kv.parts()));
    };
    // A different checksum proves that the values differ. With an equal one, the bytes decide.
    if matches!(compare.relation, Relation::Equal | Relation::NotEqual) && !location.is_of(operand) {
        return Some(compare.relation == Relation::NotEqual);
    }
    needed.get(kv).map(|whole| compares(compare, &whole.parts()))
}

pub(crate) fn compares(compare: &Compare<'_>, parts: &Parts<'_>) -> bool {
    let order = match compare.operand {
        Operand::Version(version) => (parts.version as i64).cmp(&version),
        Operand::CreateRevision(revision) => (parts.create_revision.get() as i64).cmp(&revision),
        Operand::ModRevision(revision) => (parts.mod_revision.get() as i64).cmp(&revision),
        Operand::Value(value) => parts.value.cmp(value),
        Operand::Lease(lease) => parts.lease.get().cmp(&lease),
    };
    match compare.relation {
        Relation::Equal => order.is_eq(),
        Relation::NotEqual => order.is_ne(),
        Relation::Greater => order.is_gt(),
        Relation::Less => order.is_lt(),
    }
}
