//! Counters of operations since the start of the process, for metrics. Not part of the replicated state.

use std::cell::Cell;

use super::response::{Body, Response};

/// Number of operations by type, including the operations inside of transactions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OperationCounts {
    pub ranges: u64,
    pub puts: u64,
    pub deletes: u64,
    /// Transactions with more than one operation.
    pub txns: u64,
    pub leases_granted: u64,
    pub leases_revoked: u64,
}

/// [`OperationCounts`] with interior mutability, so that reads can update them.
#[derive(Debug, Default)]
pub(super) struct OperationCounter(Cell<OperationCounts>);

impl OperationCounter {
    pub(super) const fn get(&self) -> OperationCounts {
        self.0.get()
    }

    /// Counts a request by its response.
    #[inline]
    pub(super) fn note(&self, body: &Body) {
        let mut counts = self.0.get();
        let operations = add(&mut counts, body);
        counts.txns += u64::from(operations > 1);
        self.0.set(counts);
    }
}

fn add(counts: &mut OperationCounts, body: &Body) -> usize {
    let count = match body {
        Body::Range(_) | Body::PinnedRange(_) => &mut counts.ranges,
        Body::Put { .. } => &mut counts.puts,
        Body::DeleteRange { .. } => &mut counts.deletes,
        Body::Txn { responses, .. } => {
            return responses.iter().map(|Response { body, .. }| add(counts, body)).sum();
        }
        Body::LeaseGrant { .. } => &mut counts.leases_granted,
        Body::LeaseRevoke => &mut counts.leases_revoked,
        Body::Compact
        | Body::LeaseExpire
        | Body::LeaseCheckpoint
        | Body::LeaseRenew { .. }
        | Body::Auth
        | Body::Token(_) => return 0,
    };
    *count += 1;
    1
}

#[test]
fn each_operation_of_a_transaction_counts() {
    let counter = OperationCounter::default();
    let response = |body| Response { revision: ringd_storage::ids::Revision::ZERO, body };
    let put = || response(Body::Put { prev: None });
    counter.note(&put().body);
    counter.note(&Body::Txn { succeeded: true, responses: vec![put()] });
    let inner =
        response(Body::Txn { succeeded: true, responses: vec![put(), response(Body::Range(Default::default()))] });
    counter.note(&Body::Txn { succeeded: false, responses: vec![inner] });
    assert_eq!(counter.get(), OperationCounts { puts: 3, ranges: 1, txns: 1, ..OperationCounts::default() });
}
