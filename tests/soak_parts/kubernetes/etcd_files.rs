//! Kubernetes runs on etcd. A deleted namespace returns from etcd's files, although etcd has compacted its history.

use std::process::Command;

use ringd_messages::v3::CompactionRequest;
use ringd_testkit::{Instance, scratch, wait_until};
use serde_json::json;

use super::shop::{Shop, encryption_flag, revision, run};
use crate::replace::replacement::Replacement;
use crate::tools::common::{ringwal, text};

const OBJECTS: &str =
    "get -n shop -o jsonpath={.items[*].metadata.uid}{.items[*].data} cm,secret,svc,deploy,rs,pvc,job,database";

const WORKLOADS: &str = "
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db, namespace: shop}
spec:
  podManagementPolicy: Parallel
  persistentVolumeClaimRetentionPolicy: {whenScaled: Delete}
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec: {containers: [{name: db, image: db}], terminationGracePeriodSeconds: 0}
  volumeClaimTemplates: [{metadata: {name: files}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}]
---
apiVersion: batch/v1
kind: CronJob
metadata: {name: invoices, namespace: shop}
spec:
  schedule: 0 0 1 1 *
  jobTemplate:
    spec: {template: {spec: {containers: [{name: a, image: a}], restartPolicy: Never, terminationGracePeriodSeconds: 0}}}
";

#[test]
fn a_namespace_returns_from_a_snapshot_and_from_the_log() {
    let mut cluster = Replacement::new(1, &["--snapshot-count=50", "--max-wals=1"]);
    cluster.start_etcd();
    let (etcd, client) = (&cluster.nodes[0], cluster.grpc(0));
    let shop = Shop::start(etcd, &[]);

    // As in every older cluster, the log doesn't begin with the first entry.
    let first = etcd.data_dir.join("member/wal/0000000000000000-0000000000000000.wal");
    (0..200).for_each(|number| _ = client.put("filler", &"x".repeat(if number < 70 { 1 << 20 } else { 1 })));
    wait_until("etcd to remove its first log file", || !first.exists());

    shop.install("shop", "volume");
    shop.finish_jobs("shop");
    let (snapshot, copy, objects) =
        (cluster.save_snapshot(0), cluster.scratch.path().join("copy"), shop.kubectl(OBJECTS));

    for source in [&copy, &snapshot] {
        shop.delete_namespace("shop");
        wait_until("the volume is released", || shop.volume_phase("volume") == "Released");
        client.call(&CompactionRequest { revision: revision(etcd), physical: true }).unwrap();

        if source == &copy {
            cluster.signal(0, rustix::process::Signal::STOP.as_raw());
            assert!(Command::new("cp").arg("-a").args([&etcd.data_dir, &copy]).status().unwrap().success());
            cluster.signal(0, rustix::process::Signal::CONT.as_raw());

            let feed = text(&ringwal(&copy, "log", &["--feed", "--namespace", "shop"]).stdout);
            assert!(feed.contains("request)  undo: ringctl restore --since raft:"), "{feed}");
            println!("{feed}");
        }

        println!("{}", run(etcd, &format!("restore --namespace shop --yes --data-dir {}", source.display())));
        shop.wait_for_collector("shop");
        shop.wait_for_rollout("shop");
        shop.wait_until_bound("volume");
        shop.assert_healthy();
        assert_eq!(shop.kubectl(OBJECTS), objects);
    }
}

#[test]
fn an_outdated_snapshot_harms_neither_its_cluster_nor_another_one() {
    let (mut cluster, directory) = (Replacement::new(1, &[]), scratch());
    cluster.start_etcd();
    let (etcd, encryption) = (&cluster.nodes[0], encryption_flag(directory.path(), &["key1"]));
    let shop = Shop::start(etcd, &[&encryption]);
    let count = |kind: &str| shop.kubectl(&format!("get {kind} --namespace shop --output name")).lines().count();
    shop.install("shop", "volume");
    shop.kubernetes.apply(WORKLOADS);

    // The CronJob is due at the time of the snapshot.
    let snapshot = shop.without_controllers(|| {
        let (path, status) = (
            "/apis/batch/v1/namespaces/shop/cronjobs/invoices/status",
            json!({"lastScheduleTime": "2020-01-01T00:00:00Z"}),
        );
        let response = shop.kubernetes.try_request("PATCH", path, &json!({"status": status}).to_string());
        assert!(matches!(response, Some((200, _))), "{response:?}");
        cluster.save_snapshot(0)
    });
    let restore = format!("restore --namespace shop --yes --data-dir {}", snapshot.display());

    shop.kubectl("scale --namespace shop statefulset db --replicas=3");
    wait_until("the CronJob has run, and the StatefulSet has grown", || (count("jobs"), count("pvc")) == (2, 4));
    shop.finish_jobs("shop");
    shop.kubectl("delete --namespace shop statefulset db --cascade=orphan");
    shop.kubectl("delete --namespace shop cronjob/invoices job/migrate secret/db deployment/web --cascade=foreground");

    println!("{}", run(etcd, &restore));
    shop.wait_for_collector("shop");
    shop.wait_for_rollout("shop");
    shop.assert_healthy();
    assert_eq!(["jobs", "pvc", "secrets"].map(count), [0, 4, 1]);
    drop(shop);

    // The key of the other cluster has the same name.
    let path = encryption.split_once('=').unwrap().1;
    std::fs::write(path, std::fs::read_to_string(path).unwrap().replacen("AAAA", "BBBB", 1)).unwrap();
    let store = Instance::new();
    let _server = store.start();
    let other = Shop::start(&store, &[&encryption]);
    other.kubectl("create secret generic own --from-literal=password=hunter2");

    println!("{}", run(&store, &restore));
    other.wait_for_rollout("shop");
    other.assert_healthy();
    assert_eq!(other.kubectl("get secrets --all-namespaces --output name"), "secret/own\n");
}
