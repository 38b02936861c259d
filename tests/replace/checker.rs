//! The clients and the checker of `tests/cluster/revisions`, adapted to logs that begin with etcd's entries.

#[path = "../cluster/revisions/check.rs"]
pub mod check;
#[path = "../cluster/revisions/clients.rs"]
#[expect(dead_code, reason = "only the tests of `cluster` need all clients")]
pub mod clients;
#[path = "../cluster/revisions/history.rs"]
pub mod history;
#[path = "../cluster/revisions/logs.rs"]
pub mod logs;
#[path = "../cluster/revisions/model.rs"]
pub mod model;
#[path = "../cluster/revisions/entries.rs"]
mod ringd_entries;
#[path = "../cluster/revisions/watchers.rs"]
#[expect(dead_code, reason = "only the tests of `cluster` need all watchers")]
pub mod watchers;
#[path = "../cluster/revisions/workload.rs"]
#[expect(dead_code, reason = "only the tests of `cluster` need many keys")]
pub mod workload;

pub mod entries {
    use prost::{Message, Oneof};
    use ringd_messages::*;
    use ringd_storage::payload::{Command, Proposal, v3};
    use ringd_storage::record::{Entry, EntryKind};

    use super::history::Request;
    use super::model::Write;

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

    /// Returns `None` for entries without an effect on the model.
    pub fn write_of(entry: &Entry) -> Option<Write> {
        if entry.kind != EntryKind::Normal || entry.data.is_empty() {
            return None;
        }
        let data = match Proposal::decode(&entry.data).expect("a proposal").command {
            Command::Etcd(data) => data,
            // The only lease that is renewed outlives the test.
            Command::V3(v3::Write::LeaseRenew { .. }) => return None,
            _ => return super::ringd_entries::write_of(entry),
        };

        // As in etcd, an entry that can't be decoded is a v2 request.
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
}
