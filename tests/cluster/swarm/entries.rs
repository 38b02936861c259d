//! Converts log entries to writes of the model.

use prost::{Message, Oneof};
use ringd_messages::v3::*;
use ringd_storage::log::record::{Entry, EntryKind};
use ringd_storage::payload::command::{Command, Proposal};
use ringd_storage::payload::erasure::ErasureStep;
use ringd_storage::payload::v3 as logged;

use super::history::Request;
use super::model::Write;
use super::workload::compare;

/// The part of etcd's entries that concerns keys and leases. The server's decoder isn't used, because it is under test.
#[derive(Message)]
struct EtcdEntry {
    #[prost(oneof = "EtcdWrite", tags = "4, 5, 6, 7, 8, 9")]
    write: Option<EtcdWrite>,
}

#[derive(Oneof)]
enum EtcdWrite {
    #[prost(message, tag = "4")]
    Put(PutRequest),
    #[prost(message, tag = "5")]
    DeleteRange(DeleteRangeRequest),
    #[prost(message, tag = "6")]
    Txn(TxnRequest),
    #[prost(message, tag = "7")]
    Compact(CompactionRequest),
    #[prost(message, tag = "8")]
    LeaseGrant(LeaseGrantRequest),
    #[prost(message, tag = "9")]
    LeaseRevoke(LeaseRevokeRequest),
}

/// As in etcd, an entry that can't be decoded is a v2 request.
fn write_of_etcd(data: &[u8]) -> Option<Write> {
    let request = match EtcdEntry::decode(data).ok()?.write? {
        EtcdWrite::Put(put) => Request::Put(put),
        EtcdWrite::DeleteRange(delete) => Request::DeleteRange(delete),
        EtcdWrite::Txn(txn) => Request::Txn(txn),
        EtcdWrite::Compact(compaction) => Request::Compact(compaction),
        EtcdWrite::LeaseGrant(grant) => Request::LeaseGrant(grant),
        EtcdWrite::LeaseRevoke(revoke) => Request::LeaseRevoke(revoke),
    };
    Some(Write::Request { request, at: 0 })
}

/// Returns `None` for entries without an effect on the v3 key space.
pub fn write_of(entry: &Entry) -> Option<Write> {
    if entry.kind != EntryKind::Normal || entry.data.is_empty() {
        return None;
    }
    let proposal = Proposal::decode(&entry.data).expect("a proposal");
    let write = match &proposal.command {
        Command::Etcd(data) => return write_of_etcd(data),
        // For the key space, an erasure is a compaction.
        Command::Erasure(ErasureStep::Begin(until)) => {
            &logged::Write::Compact { revision: until.revision.get().cast_signed() }
        }
        Command::V3(write) | Command::V3By { write, .. } => write,
        _ => return None,
    };
    let at = proposal.at.get();

    let request = match write {
        logged::Write::Put(put) => Request::Put(put_of(put)),
        logged::Write::DeleteRange(delete) => Request::DeleteRange(delete_of(delete)),
        logged::Write::Txn(txn) => Request::Txn(txn_of(txn)),
        &logged::Write::Compact { revision } => Request::Compact(CompactionRequest { revision, physical: false }),
        logged::Write::LeaseGrant { id, ttl } => {
            Request::LeaseGrant(LeaseGrantRequest { id: id.get(), ttl: ttl.cast_signed() })
        }
        logged::Write::LeaseRevoke { id } => Request::LeaseRevoke(LeaseRevokeRequest { id: id.get() }),
        // Decisions about leases only count in the term of the leader that has made them.
        logged::Write::LeaseCheckpoint { term, leases } => {
            let deadlines = leases.iter().map(|(id, deadline)| (id.get(), deadline.get())).collect();
            return (*term == entry.term).then_some(Write::SetDeadlines(deadlines));
        }
        logged::Write::LeaseExpire { term, ids } => {
            let leases = ids.iter().map(|id| id.get()).collect();
            return (*term == entry.term).then_some(Write::Expire { leases, at });
        }
        logged::Write::LeaseRenew { id } => return Some(Write::Renew { lease: id.get(), at }),
        // The recorded clients are root, and no step changes that user.
        logged::Write::Auth(_) => return None,
    };
    Some(Write::Request { request, at })
}

fn put_of(put: &logged::Put<'_>) -> PutRequest {
    let &logged::Put { key, value, lease, prev_kv, ignore_value, ignore_lease } = put;
    PutRequest { key: key.into(), value: value.into(), lease: lease.get(), prev_kv, ignore_value, ignore_lease }
}

fn delete_of(delete: &logged::DeleteRange<'_>) -> DeleteRangeRequest {
    DeleteRangeRequest { key: delete.range.key.into(), range_end: delete.range.end.into(), prev_kv: delete.prev_kv }
}

/// Leaves out sort orders and filters, which the clients don't use.
fn range_of(read: &logged::Range<'_>) -> RangeRequest {
    let &logged::Range { range, revision, limit, keys_only, count_only, .. } = read;
    let (key, range_end) = (range.key.into(), range.end.into());
    RangeRequest { key, range_end, revision, limit, keys_only, count_only, ..RangeRequest::default() }
}

fn txn_of(txn: &logged::Txn<'_>) -> TxnRequest {
    TxnRequest {
        compare: txn.compares.iter().map(compare_of).collect(),
        success: txn.success.iter().map(operation_of).collect(),
        failure: txn.failure.iter().map(operation_of).collect(),
    }
}

fn operation_of(operation: &logged::Op<'_>) -> RequestOp {
    let request = match operation {
        logged::Op::Range(range) => RequestOpKind::RequestRange(range_of(range)),
        logged::Op::Put(put) => RequestOpKind::RequestPut(put_of(put)),
        logged::Op::DeleteRange(delete) => RequestOpKind::RequestDeleteRange(delete_of(delete)),
        logged::Op::Txn(txn) => RequestOpKind::RequestTxn(txn_of(txn)),
    };
    RequestOp { request: Some(request) }
}

fn compare_of(logged: &logged::Compare<'_>) -> Compare {
    let result = match logged.relation {
        logged::Relation::Equal => CompareResult::Equal,
        logged::Relation::NotEqual => CompareResult::NotEqual,
        logged::Relation::Greater => CompareResult::Greater,
        logged::Relation::Less => CompareResult::Less,
    };
    let operand = match logged.operand {
        logged::Operand::Version(version) => CompareTargetUnion::Version(version),
        logged::Operand::CreateRevision(revision) => CompareTargetUnion::CreateRevision(revision),
        logged::Operand::ModRevision(revision) => CompareTargetUnion::ModRevision(revision),
        logged::Operand::Value(value) => CompareTargetUnion::Value(value.into()),
        logged::Operand::Lease(lease) => CompareTargetUnion::Lease(lease),
    };
    Compare { range_end: logged.range.end.into(), ..compare(logged.range.key, result, operand) }
}
