//! etcd's log has requests that etcd has refused. They must not falsify the results of other requests.

use ringd_messages::v3::*;
use ringd_testkit::grpc::GrpcClient;
use ringd_testkit::v3::{delete_request, put_request, range_request, txn_request};
use serde_json::Value;

use super::copies::DirectoryCopy;
use super::workload::if_unchanged;
use super::{objects, started};

/// The files after these requests, and the entry of the first one.
fn files_after(requests: impl Fn(&GrpcClient)) -> (DirectoryCopy, u64) {
    let mut cluster = started(1, &[]);
    cluster.grpc(0).call(&LeaseGrantRequest { id: 7, ttl: 5000 }).unwrap();

    let first = cluster.status(0).raft_index + 1;
    requests(&cluster.grpc(0));
    cluster.stop(0);
    (DirectoryCopy::of(&cluster.nodes[0].data_dir), first)
}

/// For each change, the number of requests before the one that has made it.
fn causes(requests: impl Fn(&GrpcClient)) -> Vec<Option<u64>> {
    let (files, first) = files_after(requests);
    let changes = objects(0, &files.path, "log --api 3").into_iter().filter(|line| line["revision"].is_number());
    changes.map(|line| line["raft"].as_u64().map(|entry| entry - first)).collect()
}

/// Puts that fail because their lease or their key is missing.
fn refused_puts() -> [PutRequest; 3] {
    [
        PutRequest { lease: 8, ..put_request("a", "1") },
        PutRequest { ignore_value: true, ..put_request("b", "") },
        PutRequest { ignore_lease: true, ..put_request("c", "1") },
    ]
}

fn put_with_future_read(key: &str) -> TxnRequest {
    let read = RequestOpKind::RequestRange(RangeRequest { revision: 1000, ..range_request(key, "") });
    txn_request([read, RequestOpKind::RequestPut(put_request(key, "1"))])
}

#[test]
fn a_change_has_its_own_entry() {
    let found = causes(|client| {
        client.call(&PutRequest { lease: 7, ..put_request("a", "1") }).unwrap();
        for put in refused_puts() {
            client.call(&put).unwrap_err();
            client.call(&PutRequest { key: put.key, ..put_request("", "1") }).unwrap();
        }
    });
    assert_eq!(found, [0, 2, 4, 6].map(Some));
}

#[test]
fn a_change_has_no_entry_if_two_can_have_made_it() {
    let found = causes(|client| {
        client.call(&put_with_future_read("a")).unwrap_err();
        client.put("a", "1");
    });
    assert_eq!(found, [None]);

    let found = causes(|client| {
        client.put("a", "1");
        for action in [AlarmAction::Activate, AlarmAction::Deactivate] {
            client
                .call(&AlarmRequest { action: action.into(), member_id: 1, alarm: AlarmType::Corrupt.into() })
                .unwrap();
            assert_eq!(client.call(&delete_request("a", "")).is_ok(), action == AlarmAction::Deactivate);
        }
    });
    assert_eq!(found, [Some(0), None]);
}

#[test]
fn a_refused_request_makes_no_later_one_count_as_failed() {
    let (files, first) = files_after(|client| {
        refused_puts().iter().for_each(|put| _ = client.call(put).unwrap_err());
        client.call(&put_with_future_read("d")).unwrap_err();
        for key in ["a", "b", "c", "d"] {
            assert!(client.call(&if_unchanged(key, 0, Some(b"2"))).unwrap().succeeded);
        }

        let revision = client.put("e", "1");
        client.call(&PutRequest { lease: 9, ..put_request("e", "1") }).unwrap_err();
        client.call(&LeaseRevokeRequest { id: 9 }).unwrap_err();
        assert!(client.call(&if_unchanged("e", revision, Some(b"2"))).unwrap().succeeded);
        client.put("last", "commits the others");
    });

    files.purge_before(first);
    let lines = objects(0, &files.log, "log --api 3");
    let written = Value::from_iter(lines.iter().filter(|line| line["value"] == "2").map(|line| line["key"].clone()));
    assert_eq!(written, serde_json::json!(["a", "b", "c", "d", "e"]));
}
