//! Kubernetes runs on etcd. A deleted namespace returns from etcd's files, although etcd has compacted its history.
//! A broken etcd returns from a rescue.

use std::process::Command;

use ringd_messages::v3::CompactionRequest;
use ringd_testkit::{Instance, installed_path, scratch, wait_until, without_settings};
use serde_json::json;

use super::shop::{Shop, encryption_flag, revision, run};
use crate::replace::replacement::{Program, Replacement};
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

#[test]
fn kubernetes_continues_on_a_rescued_store() {
    let mut cluster = Replacement::new(1, &["--snapshot-count=50", "--max-wals=1"]);
    cluster.start_etcd();
    let (path, client) = (cluster.nodes[0].data_dir.clone(), cluster.grpc(0));
    let shop = Shop::start(&cluster.nodes[0], &[]);
    shop.install("shop", "volume");
    shop.finish_jobs("shop");

    // The log has only the later objects.
    (0..200).for_each(|number| _ = client.put("filler", &"x".repeat(if number < 70 { 1 << 20 } else { 1 })));
    wait_until("etcd to remove its first log file", || {
        !path.join("member/wal/0000000000000000-0000000000000000.wal").exists()
    });
    client.call(&CompactionRequest { revision: revision(&cluster.nodes[0]), physical: true }).unwrap();
    shop.kubectl("create configmap late --namespace shop --from-literal=written=last");
    let objects = shop.kubectl(OBJECTS);

    cluster.kill(0);
    let verified = ringwal(&path, "verify", &[]);
    assert!(verified.status.success(), "{verified:?}");
    let mut database = std::fs::read(path.join("member/snap/db")).unwrap();
    database[..8192].fill(0);
    std::fs::write(path.join("member/snap/db"), database).unwrap();
    cluster.refused(0, Program::Etcd);

    // The printed command runs with the flags of the member, while the kube-apiserver keeps its caches.
    let file = cluster.scratch.path().join("rescued.db");
    let report = text(&ringwal(&path, "rescue", &[&file.display().to_string()]).stdout);
    assert!(report.contains("nothing is known to be lost"), "{report}");
    let mut words = report.lines().last().unwrap().split_whitespace();
    let mut restore = Command::new(installed_path("etcd-3.5").join(words.next().unwrap()));
    restore.args(words).args(["--name", &cluster.nodes[0].name, "--initial-cluster", &cluster.initial(&[0])]);
    restore.args(["--initial-advertise-peer-urls", &cluster.nodes[0].peer_url]).current_dir(cluster.scratch.path());
    assert!(restore.status().unwrap().success());

    std::fs::rename(&path, cluster.scratch.path().join("broken")).unwrap();
    std::fs::rename(cluster.scratch.path().join("rescued.etcd"), &path).unwrap();
    let mut newer = without_settings(Command::new(installed_path("etcd-3.5").join("etcd")));
    newer.args(cluster.command_of(0, Program::Etcd).get_args());
    cluster.spawn_command(0, newer);
    cluster.wait_for_reads(0);

    wait_until("the caches to be read again", || {
        let list = shop.kubernetes.try_request("GET", "/api/v1/configmaps?resourceVersion=0", "");
        let list = list.and_then(|(_, list)| serde_json::from_str::<serde_json::Value>(&list).ok()).unwrap_or_default();
        list["metadata"]["resourceVersion"].as_str().and_then(|version| version.parse().ok()) > Some(1_000_000_000_u64)
    });
    shop.assert_healthy();
    assert_eq!(shop.kubectl(OBJECTS), objects);
}
