//! Where etcd's entries have another effect on the key space than ringd's. `etcd/apply.rs` calls these methods.

use ringd_storage::ids::{Revision, UnixNanos};
use ringd_storage::payload::v3::{Op, Range, Txn, Write};
use ringd_storage::payload::v3_auth::By;

use super::auth::{AccessRequest, AuthStore};
use super::{ApplyContext, Mvcc, Rejection, Response};

impl Mvcc {
    pub(crate) const fn auth_mut(&mut self) -> &mut AuthStore {
        &mut self.auth
    }

    /// Like [`Mvcc::authorize`], by the rules with which etcd applies entries.
    pub(crate) fn authorize_as_etcd(&self, by: By<'_>, request: AccessRequest<'_>) -> Result<(), Rejection> {
        self.auth.authorize_as_etcd(by, request, &self.leases).map_err(Rejection::Auth)
    }

    /// Like [`Mvcc::apply`], without ringd's validation. In etcd, a transaction can put and delete the same key, and can be
    /// nested more deeply.
    pub(crate) fn apply_from_etcd(
        &mut self,
        mut write: Write<'_>,
        context: ApplyContext,
    ) -> Option<Result<Response, Rejection>> {
        if let Write::Txn(txn) = &mut write {
            self.fail_negative_reads(txn);
        }

        // Deadlines must be equal on all members, so they don't depend on a clock.
        let result = self.apply_checked(&write, ApplyContext { at: UnixNanos::ZERO, ..context });

        // etcd's leader renews leases without entries, so they are open from the start.
        if let (Write::LeaseGrant { id, .. }, Some(Ok(_))) = (write, &result) {
            self.leases.renew_by_entry(id, UnixNanos::ZERO);
        }
        result
    }

    /// Checks the revision of a read in a transaction. Before the first compaction, etcd's oldest revision is -1.
    pub(crate) fn check_read_as_etcd(&self, read: &Range<'_>) -> Result<(), Rejection> {
        let oldest = if self.compacted == Revision::ZERO { -1 } else { 0 };
        if read.revision < oldest { Err(Rejection::Compacted) } else { self.check_revision(read, self.revision) }
    }

    /// Replaces the negative revisions that etcd refuses by one that ringd refuses.
    fn fail_negative_reads(&self, txn: &mut Txn<'_>) {
        for op in txn.success.iter_mut().chain(&mut txn.failure) {
            match op {
                Op::Range(read) if read.revision < 0 && self.check_read_as_etcd(read).is_err() => {
                    read.revision = i64::MAX
                }
                Op::Txn(nested) => self.fail_negative_reads(nested),
                _ => {}
            }
        }
    }
}
