//! Decides whether etcd applies a write of v3 keys or leases: alarms, permissions, and the reads in transactions.

use ringd_storage::etcd::notes::EtcdRelease;
use ringd_storage::etcd::schema::name_from_bytes;
use ringd_storage::ids::AuthRevision;
use ringd_storage::payload::AlarmKind;
use ringd_storage::payload::origin::EtcdVersion;
use ringd_storage::payload::v3::{Op, Txn, Write};
use ringd_storage::payload::v3_auth::By;

use super::{Envelope, Progress};
use crate::etcd::kv::has_reversed_range;
use crate::outcome::{ProposalFailure, ProposalOutcome};
use crate::state::machine::Machine;
use crate::v3::Rejection;
use crate::v3::auth::AccessRequest;

impl Machine {
    pub(super) fn apply_etcd_write(&mut self, mut write: Write<'_>, envelope: &Envelope<'_>) -> Progress {
        let user = name_from_bytes(envelope.header.user);
        let by = By { user: &user, revision: AuthRevision::new(envelope.header.auth_revision) };

        // Without its reads, a transaction has no correct response. After a timeout, clients expect either outcome.
        let lacks_reads =
            if let Write::Txn(txn) = &mut write { self.skip_failing_reads(txn, by, envelope) } else { false };
        let failure = lacks_reads.then_some(ProposalFailure::Timeout);

        let allowed = self.check_alarms(&write, envelope);
        let result = match allowed.and_then(|()| self.check_permissions(&write, by, envelope)) {
            Ok(()) => {
                if let (Write::Compact { revision }, true) = (&write, self.etcd.hashes_compactions) {
                    self.mvcc.defer_hash(*revision);
                }
                self.mvcc.apply_from_etcd(write, envelope.context)
            }
            Err(rejection) => Some(Err(rejection)),
        };
        match result {
            Some(result) => Progress::Done(Some(failure.map_or(ProposalOutcome::V3(result), ProposalOutcome::Failed))),
            None => Progress::Begun(failure),
        }
    }

    /// Before 3.7, only the etcd member with the client checks the outermost reads, and the others apply the writes even if a
    /// read fails. Returns whether such a read was removed.
    fn skip_failing_reads(&mut self, txn: &mut Txn<'_>, by: By<'_>, envelope: &Envelope<'_>) -> bool {
        if envelope.version >= EtcdVersion::V3_7 || envelope.is_from_etcd && self.members.len() == 1 {
            return false;
        }

        // An old auth revision also fails the writes, and the client should learn that.
        let by = By { revision: self.mvcc.auth().revision(), ..by };
        let fails = |op: &Op<'_>| {
            matches!(op, Op::Range(read) if self.mvcc.check_read_as_etcd(read).is_err()
                || self.mvcc.authorize_as_etcd(by, AccessRequest::Read(read.range)).is_err())
        };
        if !txn.success.iter().chain(&txn.failure).any(fails) {
            return false;
        }

        txn.success.retain(|op| !fails(op));
        txn.failure.retain(|op| !fails(op));
        self.etcd.disputed = envelope.index;
        true
    }

    fn check_alarms(&mut self, write: &Write<'_>, envelope: &Envelope<'_>) -> Result<(), Rejection> {
        if self.alarms.is_on(AlarmKind::Corrupt) {
            return Err(Rejection::Corrupt);
        }
        if !self.alarms.is_on(AlarmKind::NoSpace) {
            return Ok(());
        }

        let needs_space = match write {
            Write::Put(_) | Write::LeaseGrant { .. } => true,
            Write::Txn(txn) if has_put(txn, false) => true,
            Write::Txn(txn) if has_put(txn, true) => {
                self.etcd.disputed = envelope.index;
                self.etcd.release.map_or(envelope.version >= EtcdVersion::V3_6, counts_nested_puts)
            }
            _ => false,
        };
        if needs_space { Err(Rejection::NoSpace) } else { Ok(()) }
    }

    fn check_permissions(&mut self, write: &Write<'_>, by: By<'_>, envelope: &Envelope<'_>) -> Result<(), Rejection> {
        let is_restricted = self.mvcc.authorize_as_etcd(by, AccessRequest::Root).is_err();
        if is_restricted && matches!(write, Write::Txn(txn) if has_reversed_range(txn)) {
            self.etcd.disputed = envelope.index;
        }

        let verdict = self.mvcc.authorize_as_etcd(by, AccessRequest::Write(write));
        if verdict.is_ok() || self.ignores_permissions(envelope) {
            return Ok(());
        }

        // Older patch levels check less in transactions.
        if matches!(write, Write::Txn(_)) {
            self.etcd.disputed = envelope.index;
        }
        verdict
    }

    /// Whether etcd applies an entry that lacks a permission. Before 3.6, it does so during an alarm, unless it has restarted
    /// since. Entries of ringd's clients were checked before they were proposed.
    pub(super) fn ignores_permissions(&mut self, envelope: &Envelope<'_>) -> bool {
        let ignores = envelope.version < EtcdVersion::V3_6 && self.alarms.iter().next().is_some();
        if ignores {
            self.etcd.disputed = envelope.index;
        }
        ignores
    }
}

/// Whether the alarm NOSPACE rejects a transaction whose only puts are nested.
fn counts_nested_puts(release: EtcdRelease) -> bool {
    match release.version {
        EtcdVersion::V3_5 => release.patch >= 33,
        EtcdVersion::V3_6 => release.patch >= 14,
        _ => release >= EtcdRelease::new(EtcdVersion::V3_7, 1),
    }
}

fn has_put(txn: &Txn<'_>, includes_nested: bool) -> bool {
    txn.success.iter().chain(&txn.failure).any(|op| match op {
        Op::Put(_) => true,
        Op::Txn(nested) => includes_nested && has_put(nested, true),
        Op::Range(_) | Op::DeleteRange(_) => false,
    })
}

#[test]
fn nested_puts_count_from_a_patch_level_on() {
    let counts = |release| counts_nested_puts(EtcdRelease::parse(release).unwrap());
    assert_eq!(["3.4.44", "3.5.32", "3.6.13", "3.7.0"].map(counts), [false; 4]);
    assert_eq!(["3.5.33", "3.6.14", "3.7.1", "3.8.0"].map(counts), [true; 4]);
}
