//! `restore --yaml` prints the plan that a restore would write.

use std::collections::BTreeSet;

use ringd_testkit::free_port;
use serde_json::json;

use super::common::{ToolTest, all_text, ringctl};
use super::kubernetes_store::{CLAIM, DATABASE, NAMESPACE, SECRET, Store, VOLUME};
use super::undo::{assert_has, assert_lacks};

const JOB: &str = "jobs/shop/migrate";
const POD: &str = "pods/shop/backup";
const WEBHOOK: &str = "validatingwebhookconfigurations/policy";

fn install(store: &Store<'_>) {
    store.create_all(&[NAMESPACE, DATABASE, JOB, POD, WEBHOOK, "leases/shop/leader"], &[]);
    store.create_all(&[SECRET, "pods/shop/db-0"], &[DATABASE]);
    store.create_claim(&[], "Retain");
    let account =
        json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "default", "namespace": "shop"}});
    store.put("serviceaccounts/shop/default", account.to_string());
    store.finish_job(JOB, "2020-01-01T00:00:00Z");
    store.set(POD, ["status", "phase"], "Succeeded".into());
}

/// The name and the text of each manifest, in their order.
fn manifests(output: &str) -> Vec<(&str, &str)> {
    let name = |text| str::split_once(text, "\n  name: ").and_then(|(_, rest)| rest.lines().next()).expect(output);
    output.split("---\n").skip(1).map(|text| (name(text), text)).collect()
}

fn manifest<'o>(output: &'o str, name: &str) -> &'o str {
    manifests(output).into_iter().find(|(other, _)| *other == name).expect(output).1
}

#[test]
fn the_manifests_are_the_objects_of_the_preview() {
    let test = ToolTest::new();
    let store = Store::new(&test, "/registry/");
    install(&store);
    let since = store.now();
    store.api.run("del --prefix /registry/");

    let preview = store.api.run(&format!("restore --since {since} --dry-run"));
    let created =
        preview.lines().filter_map(|line| line.strip_prefix("create   ")?.split(' ').next()?.rsplit('/').next());
    let output = store.api.run(&format!("restore --since {since} --yaml --show-secrets"));
    let names = Vec::from_iter(manifests(&output).into_iter().map(|(name, _)| name));
    assert_eq!(BTreeSet::from_iter(names.iter().copied()), BTreeSet::from_iter(created));

    // The Secret precedes the object whose operator would create another one.
    assert_eq!(names, ["shop", "disk", "data", "migrate", "backup", "root", "orders", "default"]);
    assert_has(manifest(&output, "migrate"), "suspend: true");
    assert_has(manifest(&output, "backup"), "schedulingGates:");
    assert_has(manifest(&output, "data"), "volumeName: disk");
    assert_lacks(manifest(&output, "disk"), "uid:");
    assert_lacks(&output, "kubectl patch");

    let command = format!("restore {} --since {since} --yaml", store.key(WEBHOOK));
    assert_has(&output, &format!("ringctl {command} | kubectl apply -f -"));
    assert_has(manifest(&store.api.run(&command), "policy"), "a risk: a webhook");
    assert!(!store.is_live(NAMESPACE));
}

#[test]
fn a_selection_rolls_live_objects_back_except_for_their_storage() {
    let test = ToolTest::new();
    let store = Store::new(&test, "/registry/");
    install(&store);
    let at = store.now();
    [DATABASE, CLAIM, VOLUME].iter().for_each(|path| store.set_metadata(path, "labels", json!({"changed": "yes"})));

    let output = store.api.run(&format!("restore --prefix /registry/ --at {at} --yaml"));
    assert_eq!(Vec::from_iter(manifests(&output).into_iter().map(|(name, _)| name)), ["orders"]);
    assert_has(&output, &format!("ringctl restore {} --at {at} --yaml |", store.key(CLAIM)));
    assert_has(&store.api.run(&format!("restore {} --at {at} --yaml", store.key(CLAIM))), "volumeName: disk");

    // A repeated rollback still has something to apply.
    store.set(JOB, ["status", "succeeded"], 1.into());
    assert_has(&store.api.run(&format!("restore {} --at {at} --yaml", store.key(JOB))), "kind: Job");
}

#[test]
fn files_need_no_server() {
    let test = ToolTest::new();
    let store = Store::new(&test, "/registry/");
    install(&store);
    store.create_all(&["cronjobs/shop/invoices"], &[]);

    let line = format!("--endpoints 127.0.0.1:{} restore --namespace shop --at now {}", free_port(), store.files());
    let output = ringctl("3", &Vec::from_iter(line.split(' ').chain(["--yaml", "--show-secrets"])));
    let text = all_text(&output);
    assert!(output.status.success() && output.stderr.starts_with(b"warning: these files lack the deletion"), "{text}");

    let names = Vec::from_iter(manifests(&text).into_iter().map(|(name, _)| name));
    assert_eq!(names, ["shop", "data", "migrate", "backup", "root", "orders", "default"]);
    assert_has(manifest(&text, "data"), "volumeName: disk");
    for advice in
        ["the cluster can't be read", "kubectl patch persistentvolume disk --type json", "would repeat its last run"]
    {
        assert_has(&text, advice);
    }
}
