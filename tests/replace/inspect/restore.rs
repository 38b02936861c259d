//! Objects that a real Kubernetes has written return from etcd's files.

use std::path::Path;

use ringd_testkit::grpc::GrpcClient;
use ringd_testkit::recording::{Change, Recording};
use ringd_testkit::v3::delete_request;
use ringd_testkit::{Instance, flip_bit};

use super::copies::DirectoryCopy;
use super::workload::{compact, if_unchanged};
use super::{printed, started};
use crate::tools::common::{all_text, ringctl};

const SETTINGS: &str = "/registry/configmaps/shop/settings";

/// Writes a stage with the transactions of a kube-apiserver. Each is followed by one that loses against it.
fn play(recording: &mut Recording, client: &GrpcClient, stage: &str) {
    loop {
        let (key, value) = match recording.0.pop_front().unwrap() {
            Change::Put(key, value) => (key, Some(value)),
            Change::Delete(key) => (key, None),
            Change::Mark(name) if name == stage => return,
            Change::Mark(_) => continue,
        };
        let current = client.range(&key, "").kvs.first().map_or(0, |kv| kv.mod_revision);
        assert!(client.call(&if_unchanged(&key, current, value.as_deref())).unwrap().succeeded);
        assert!(!client.call(&if_unchanged(&key, current, Some(b"too late"))).unwrap().succeeded);
    }
}

fn restore(target: &Instance, source: &Path, line: &str) -> (bool, String) {
    let line =
        format!("--endpoints {} restore --settle 0s --data-dir {} {line}", target.client_url(), source.display());
    let output = ringctl("3", &Vec::from_iter(line.split(' ')));
    (output.status.success(), all_text(&output))
}

#[test]
fn a_namespace_returns_from_each_source() {
    let cluster = started(1, &[]);
    let (etcd, client, mut recording) = (&cluster.nodes[0], cluster.grpc(0), Recording::load());
    let installation = cluster.status(0).raft_index + 1;
    play(&mut recording, &client, "changed");
    let (snapshot, settings) = (cluster.save_snapshot(0), client.range(SETTINGS, "").kvs.remove(0).value);

    let deletion = cluster.status(0).raft_index + 1;
    assert!(!client.call(&if_unchanged(SETTINGS, 0, Some(b"too late"))).unwrap().succeeded);
    play(&mut recording, &client, "deleted");
    compact(&client, client.put("later", ""));
    let copy = DirectoryCopy::of(&etcd.data_dir);
    copy.purge_before(installation);

    let plan = |source: &Path, line: &str| {
        let (is_done, text) = restore(etcd, source, &format!("{line} --dry-run"));
        assert!(is_done && text.contains(SETTINGS), "{text}");
        Vec::from_iter(text.lines().filter(|line| line.starts_with("create")).map(str::to_owned))
    };
    let expected = plan(&snapshot, "--namespace shop");
    assert!(expected.len() > 5, "{expected:?}");
    for source in [&etcd.data_dir, &copy.path, &copy.log] {
        assert_eq!(plan(source, "--namespace shop"), expected);
        assert!(printed(0, source, &format!("log -p --deleted {SETTINGS}")).contains("-kind: ConfigMap"));

        let feed = printed(0, source, "log --feed");
        let line =
            feed.lines().find(|line| line.starts_with("Namespace shop") && line.contains("deleted, ")).expect(&feed);
        assert_eq!(plan(source, line.split_once("undo: ringctl restore ").unwrap().1), expected);
    }

    // This log has only the deletions, and a creation that has failed.
    copy.purge_before(deletion);
    let (_, text) = restore(etcd, &copy.path, "--namespace shop --dry-run");
    for (key, obstacle) in [("/registry/secrets/shop/", "older than these files"), (SETTINGS, "don't say whether")] {
        assert!(
            text.lines().any(|line| line.starts_with("blocked") && line.contains(key) && line.contains(obstacle)),
            "{text}"
        );
    }

    let ringd = Instance::new();
    let _server = ringd.start();
    copy.purge_before(installation);
    for (target, source) in [(&**etcd, &copy.path), (&ringd, &snapshot)] {
        let (_, text) = restore(target, source, "--namespace shop --yes");
        assert_eq!(target.grpc().range(SETTINGS, "").kvs.pop().expect(&text).value, settings);
    }
}

#[test]
fn uncertain_values_need_another_option() {
    let cluster = started(1, &[]);
    let (etcd, client) = (&cluster.nodes[0], cluster.grpc(0));
    let (first, revision) = (cluster.status(0).raft_index + 1, client.put("/app/conditional", "first"));
    client.call(&if_unchanged("/app/conditional", revision, Some(b"second"))).unwrap();
    client.put("/app/plain", "value");
    let snapshot = cluster.save_snapshot(0);

    let expect = |source: &Path, line: &str, advice: &str, values: &[&str]| {
        let (_, text) = restore(etcd, source, &format!("/app/ --yes {line}"));
        let found = Vec::from_iter(
            client.range("/app/", "/app0").kvs.into_iter().map(|kv| String::from_utf8(kv.value).unwrap()),
        );
        assert!(text.contains(advice) && found == values, "{line}: {found:?} {text}");
        client.call(&delete_request("/app/", "/app0")).unwrap();
    };
    expect(&snapshot, "--prefix --at 5m", "no times", &["second", "value"]);
    compact(&client, client.put("later", ""));

    let copy = DirectoryCopy::of(&etcd.data_dir);
    copy.purge_before(first);
    expect(
        &copy.path,
        &format!("--since raft:{first}"),
        &format!("restore /app/conditional --since raft:{first}"),
        &["value"],
    );
    expect(&copy.path, &format!("--since raft:{first} --exact"), "only requests", &["second", "value"]);

    flip_bit(&snapshot, snapshot.metadata().unwrap().len() - 1);
    expect(&snapshot, "--prefix", "--ignore-damage", &[]);
    expect(&snapshot, "--prefix --ignore-damage", "damaged at byte", &["second", "value"]);
}

#[test]
fn a_snapshot_says_first_that_it_may_be_outdated() {
    let (job, secret) = ("/registry/jobs/shop/migrate", "/registry/secrets/shop/encrypted");
    let cluster = started(1, &[]);
    let (etcd, client) = (&cluster.nodes[0], cluster.grpc(0));
    play(&mut Recording::load(), &client, "installed");
    [secret, "/registry/secrets/default/other"]
        .iter()
        .for_each(|key| _ = client.put(key, "k8s:enc:aescbc:v1:key1:old"));
    let snapshot = cluster.save_snapshot(0);

    let (_, text) = restore(etcd, &snapshot, "--namespace shop --dry-run");
    assert!(text.contains("may be outdated") && !text.contains("before the last deletion"), "{text}");

    let exists = |key| !client.range(key, "").kvs.is_empty();
    let other_cluster = r#"{"apiVersion":"v1","kind":"Namespace","metadata":{"name":"kube-system","uid":"other"}}"#;
    for is_other in [false, true] {
        [job, secret, SETTINGS].iter().for_each(|key| drop(client.call(&delete_request(key, "")).unwrap()));
        if is_other {
            client.put("/registry/namespaces/kube-system", other_cluster);
        }
        let (is_done, text) = restore(etcd, &snapshot, "--namespace shop --yes");
        assert!(is_done && text.contains(&format!("ringctl restore {job} --at rev:")), "{text}");
        assert_eq!([job, secret, SETTINGS].map(exists), [false, !is_other, true], "{text}");
    }
}
