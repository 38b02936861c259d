//! Kubernetes runs on etcd. A deleted namespace returns from etcd's files, although etcd has compacted its history.

use std::process::Command;

use ringd_messages::v3::CompactionRequest;
use ringd_testkit::wait_until;

use super::shop::{Shop, revision, run};
use crate::replace::replacement::Replacement;
use crate::tools::common::{ringwal, text};

const OBJECTS: &str =
    "get -n shop -o jsonpath={.items[*].metadata.uid}{.items[*].data} cm,secret,svc,deploy,rs,pvc,job,database";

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
    shop.finish_job("shop");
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
        assert_eq!(shop.kubectl(OBJECTS), objects);
    }
}
