//! A cluster of one member: full snapshots on request, and damaged values that no other member can supply.

use ringd_messages::v3::*;
use ringd_testkit::v3::{put_request, txn_request};
use ringd_testkit::{Instance, Server, damage_value};

const SKIP: &str = "--ringd-skip-unreadable-entries";

/// Requests a full snapshot. Returns the size of the only snapshot file.
fn defragment(instance: &Instance) -> u64 {
    instance.grpc().call_empty::<HeadOnly>(Method::Defragment, &[]).expect("a full snapshot");

    let files = std::fs::read_dir(instance.data_dir.join("member/snap")).expect("a directory");
    let files: Vec<_> = files.map(|file| file.expect("a file").path()).collect();
    assert_eq!(files.len(), 1, "{files:?}");
    files[0].metadata().expect("a file").len()
}

#[test]
fn defrag_leaves_one_snapshot_and_frees_space() {
    let instance = Instance::with_flags(&["--snapshot-count=10"]);
    let server = instance.start();
    let (client, value) = (instance.grpc(), "v".repeat(20_000));
    let revision = (0..50).map(|_| client.put("key", &value)).max().expect("a revision");
    assert!(defragment(&instance) > 1_000_000);

    client.call(&CompactionRequest { revision, physical: true }).expect("a compaction");
    for _ in 0..3 {
        assert!(defragment(&instance) < 100_000);
    }

    server.kill();
    let _server = instance.start();
    assert!(defragment(&instance) < 100_000);
    assert!(instance.grpc().range("key", "").kvs[0].value == value.as_bytes());
}

fn value() -> String {
    "a value on the disk. ".repeat(20)
}

/// A member that has [`value`] in a snapshot.
fn member_with_value() -> (Instance, Server) {
    let instance = Instance::new();
    let server = instance.start();
    instance.grpc().put("key", &value());
    defragment(&instance);
    (instance, server)
}

/// Writes the key `result` if the value of `key` is greater than `a`.
fn ordering_txn() -> TxnRequest {
    let compare = Compare {
        key: "key".into(),
        result: CompareResult::Greater.into(),
        target: CompareTarget::Value.into(),
        target_union: Some(CompareTargetUnion::Value("a".into())),
        ..Compare::default()
    };
    TxnRequest { compare: vec![compare], ..txn_request([RequestOpKind::RequestPut(put_request("result", "x"))]) }
}

fn assert_works_without_result(instance: &Instance) {
    let client = instance.grpc();
    client.put("other", "x");
    assert_eq!(client.range("result", "").count, 0);
}

#[test]
fn a_comparison_with_a_damaged_value_fails_and_the_member_restarts() {
    let (instance, server) = member_with_value();
    server.kill();
    assert_eq!(damage_value(&instance.data_dir, &value()), 1);

    let server = instance.start();
    let refusal = instance.grpc().call(&ordering_txn()).expect_err("the value is damaged");
    assert_eq!(refusal.code, "DATA_LOSS", "{refusal}");
    assert_eq!(instance.metric("ringd_damaged_values"), 1.0);
    assert_works_without_result(&instance);

    server.kill();
    let _server = instance.start();
    assert_works_without_result(&instance);
}

#[test]
fn an_acknowledged_comparison_with_a_damaged_value_is_only_skipped_on_request() {
    let (mut instance, server) = member_with_value();
    assert!(instance.grpc().call(&ordering_txn()).expect("a transaction").succeeded);
    server.kill();
    assert_eq!(damage_value(&instance.data_dir, &value()), 1);

    let mut refused = instance.spawn();
    assert_eq!(refused.wait_for_exit().code(), Some(1));
    assert!(refused.stderr().contains(SKIP), "{}", refused.stderr());

    for flags in [vec![SKIP.to_owned()], Vec::new()] {
        instance.flags = flags;
        let _server = instance.start();
        assert_works_without_result(&instance);
    }
}
