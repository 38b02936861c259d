//! Deletions in a real Kubernetes are undone while its controllers run.

use ringd_testkit::{Instance, scratch, wait_until};
use serde_json::json;

use super::shop::{Shop, encryption_flag, revision, run, try_run};
use crate::console::browser::Browser;
use crate::console::common::console_url;

const DECLARED: &str = "deployments,services,secrets,persistentvolumeclaims,jobs,databases";

const SHORT_LIVED: &str = "
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: cache, namespace: shop}
spec:
  selector: {matchLabels: {app: cache}}
  template:
    metadata: {labels: {app: cache}}
    spec:
      containers: [{name: cache, image: cache}]
      terminationGracePeriodSeconds: 0
      volumes:
      - name: scratch
        ephemeral: {volumeClaimTemplate: {spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}}
---
apiVersion: batch/v1
kind: Job
metadata: {name: report, namespace: shop}
spec:
  ttlSecondsAfterFinished: 0
  template:
    spec: {containers: [{name: report, image: report}], restartPolicy: Never, terminationGracePeriodSeconds: 0}
";

/// A line for each declared object. UIDs tell restored objects from those that somebody has created again.
fn objects(shop: &Shop, namespace: &str) -> String {
    let format = r#"--output=jsonpath={range .items[*]}{.kind} {.metadata.uid} {.spec} {.data}{"\n"}{end}"#;
    shop.kubernetes.kubectl(&["get", DECLARED, "--namespace", namespace, format])
}

/// Waits until the garbage collector has seen all earlier writes, and then lists all kinds.
fn assert_settled(shop: &Shop, namespace: &str) {
    shop.wait_for_collector(namespace);
    shop.wait_for_rollout(namespace);
    shop.assert_healthy();
    shop.kubectl(&format!(
        "get --all-namespaces {DECLARED},pods,replicasets,configmaps,serviceaccounts,endpointslices"
    ));
}

/// The steps share a Kubernetes, whose start takes most of the time.
#[test]
fn deletions_are_undone_while_the_controllers_run() {
    let store = Instance::new();
    let _server = store.start();
    let shop = Shop::start(&store, &[]);

    for step in [
        a_namespace_returns,
        a_claim_gets_its_volume_back,
        a_deployment_returns_and_is_rolled_back,
        a_taken_address_is_replaced,
        a_deletion_that_hangs_is_stopped,
        what_kubernetes_removes_itself_stays_away,
        a_new_installation_keeps_its_volume,
        the_console_restores_a_namespace,
    ] {
        step(&shop, &store);
    }
}

fn a_namespace_returns(shop: &Shop, store: &Instance) {
    shop.install("shop", "pv-1");
    shop.finish_jobs("shop");
    let before = objects(shop, "shop");
    shop.delete_namespace("shop");
    wait_until("the volume is released", || shop.volume_phase("pv-1") == "Released");

    let output = run(store, "restore --namespace shop --yes");
    assert!(
        output.contains("before the last deletion") && output.contains("create   /registry/replicasets/shop/"),
        "{output}"
    );
    let debug = shop.kubernetes.get("/api/v1/namespaces/shop/pods/debug");
    assert!(debug["status"]["podIP"].is_null() && debug["spec"]["nodeName"].is_null(), "{debug}");

    assert_settled(shop, "shop");
    shop.wait_until_bound("pv-1");
    assert_eq!(objects(shop, "shop"), before);
    assert_eq!(shop.kubectl("get pods --namespace shop --selector job-name=migrate --output name"), "");
    shop.kubernetes.get("/api/v1/namespaces/shop/configmaps/kube-root-ca.crt");
}

fn a_claim_gets_its_volume_back(shop: &Shop, store: &Instance) {
    let before = objects(shop, "shop");
    shop.kubectl("delete --namespace shop persistentvolumeclaim data");
    wait_until("the volume is released", || shop.volume_phase("pv-1") == "Released");

    run(store, "restore /registry/persistentvolumeclaims/shop/data");
    shop.wait_until_bound("pv-1");
    assert_settled(shop, "shop");
    assert_eq!(objects(shop, "shop"), before);
}

fn a_deployment_returns_and_is_rolled_back(shop: &Shop, store: &Instance) {
    let (before, key) = (objects(shop, "shop"), "/registry/deployments/shop/web");
    for cascade in ["background", "foreground"] {
        shop.kubectl(&format!("delete --namespace shop deployment web --cascade={cascade}"));
        run(store, &format!("restore {key}"));
        assert_settled(shop, "shop");
        assert_eq!(objects(shop, "shop"), before);
    }

    let at = revision(store);
    shop.kubectl("set image --namespace shop deployment/web web=shop:bad");
    shop.wait_for_rollout("shop");
    let (has_succeeded, printed, all) = try_run(store, &format!("restore {key} --at rev:{at} --yaml"));
    assert!(has_succeeded, "{all}");
    shop.kubernetes.apply(&printed);
    wait_until("the earlier image", || objects(shop, "shop") == before);
    shop.wait_for_rollout("shop");
}

fn a_taken_address_is_replaced(shop: &Shop, store: &Instance) {
    let (path, key) = ("/api/v1/namespaces/shop/services/web", "/registry/services/specs/shop/web");
    let address = shop.kubernetes.get(path)["spec"]["clusterIP"].as_str().expect("an address").to_owned();
    shop.kubectl("delete --namespace shop service web");
    shop.kubectl(&format!("create service clusterip other --tcp=80 --clusterip={address}"));

    let (has_succeeded, _, all) = try_run(store, &format!("restore {key}"));
    assert!(!has_succeeded && all.contains(&format!("another Service has the cluster IP {address}")), "{all}");
    shop.kubernetes.apply(&try_run(store, &format!("restore {key} --yaml")).1);
    assert_ne!(shop.kubernetes.get(path)["spec"]["clusterIP"], address);
}

fn a_deletion_that_hangs_is_stopped(shop: &Shop, store: &Instance) {
    shop.kubectl(r#"patch --namespace shop secret db -p {"metadata":{"finalizers":["shop.example/hold"]}}"#);
    let before = objects(shop, "shop");
    shop.kubectl("delete namespace shop --wait=false");
    wait_until("only the Secret is left", || {
        let conditions = shop.kubernetes.get("/api/v1/namespaces/shop")["status"]["conditions"].to_string();
        conditions.contains("remaining: secrets. has 1 resource instances\"")
    });

    run(store, "restore --namespace shop --yes");
    assert_settled(shop, "shop");
    shop.wait_until_bound("pv-1");
    assert_eq!(objects(shop, "shop"), before);
    assert!(shop.kubernetes.get("/api/v1/namespaces/shop/secrets/db")["metadata"]["deletionTimestamp"].is_null());
    shop.kubectl(r#"patch --namespace shop secret db --type=merge -p {"metadata":{"finalizers":null}}"#);
}

fn what_kubernetes_removes_itself_stays_away(shop: &Shop, store: &Instance) {
    let [pod, claim] = ["pods/cache-0", "persistentvolumeclaims/cache-0-scratch"]
        .map(|name| format!("/api/v1/namespaces/shop/{name}"));
    shop.kubernetes.apply(SHORT_LIVED);
    shop.kubernetes.get(&claim);
    let at = revision(store);
    shop.finish_jobs("shop");
    shop.wait_until_deleted("/apis/batch/v1/namespaces/shop/jobs/report");
    shop.kubectl("delete --namespace shop statefulset cache");
    shop.wait_until_deleted(&claim);

    let output = run(store, &format!("restore --namespace shop --at rev:{at} --yes"));
    assert!(output.contains("the claim of an ephemeral volume") && !output.contains("jobs/shop/report"), "{output}");
    let [pod, claim] = [pod, claim].map(|path| shop.kubernetes.get(&path)["metadata"].take());
    assert_eq!(claim["ownerReferences"][0]["uid"], pod["uid"]);
    assert_settled(shop, "shop");
    shop.kubectl("delete --namespace shop statefulset cache --cascade=foreground");
}

fn a_new_installation_keeps_its_volume(shop: &Shop, store: &Instance) {
    shop.kubectl("create secret generic by-hand --namespace shop --from-literal=token=1");
    let at = revision(store);
    shop.delete_namespace("shop");
    shop.install("shop", "pv-2");
    let installed = objects(shop, "shop");

    for moment in [String::new(), format!(" --at rev:{at}")] {
        let output = run(store, &format!("restore --namespace shop --yes{moment}"));
        assert!(output.contains("blocked  /registry/persistentvolumeclaims/shop/data"), "{output}");
        assert_settled(shop, "shop");
        shop.kubectl("delete secret by-hand --namespace shop");
        assert_eq!((objects(shop, "shop"), shop.volume_phase("pv-2")), (installed.clone(), json!("Bound")));
    }

    let claim = || shop.kubernetes.get("/api/v1/namespaces/shop/persistentvolumeclaims/data")["metadata"]["uid"].take();
    let live = claim();
    run(store, &format!("restore --namespace shop --at rev:{at} --exact --yes --exclude /registry/pods/"));
    shop.assert_healthy();
    assert_eq!((claim(), shop.volume_phase("pv-2")), (live, json!("Bound")));
}

fn the_console_restores_a_namespace(shop: &Shop, store: &Instance) {
    shop.install("blog", "pv-3");
    let before = objects(shop, "blog");
    shop.delete_namespace("blog");

    let mut browser = Browser::start();
    browser.open(&format!("{}#/timeline?deleted=1&namespace=blog", console_url(store)));
    browser.click("Undo the deletion of Namespace blog");
    browser.click("Restore 13 keys");
    browser.wait_for_text("Restored 13 keys.");
    browser.assert_clean(&store.server_url());

    assert_settled(shop, "blog");
    shop.wait_until_bound("pv-3");
    assert_eq!(objects(shop, "blog"), before);
}

#[test]
fn a_secret_returns_only_with_its_encryption_key() {
    let (store, directory) = (Instance::new(), scratch());
    let _server = store.start();
    let start = |names: &[&str]| Shop::start(&store, &[&encryption_flag(directory.path(), names)]);
    let (restore, list) = ("restore /registry/secrets/default/db", "get secrets --all-namespaces --output name");

    let shop = start(&["key1"]);
    for name in ["db", "other"] {
        shop.kubectl(&format!("create secret generic {name} --from-literal=password=hunter2"));
    }
    shop.kubectl("delete secret db");
    run(&store, restore);
    shop.kubernetes.get("/api/v1/namespaces/default/secrets/db");
    shop.kubectl("delete secret db");
    drop(shop);

    let shop = start(&["key2", "key1"]);
    shop.kubectl("label secret other rewritten=true");
    drop(shop);

    let shop = start(&["key2"]);
    let (has_succeeded, _, all) = try_run(&store, restore);
    assert!(!has_succeeded && all.contains("aescbc key key1"), "{all}");
    assert_eq!(shop.kubectl(list), "secret/other\n");
    drop(shop);

    // This is the remedy that the message names.
    let shop = start(&["key2", "key1"]);
    run(&store, &format!("{restore} --exact --yes"));
    wait_until("both Secrets are listed", || shop.kubectl(list) == "secret/db\nsecret/other\n");
}
