//! The objects that return only by their own key, and the result of a restore that leaves objects out.

use serde_json::{Value, json};

use super::common::{RINGCTL, ToolTest, text};
use super::kubernetes_store::{CLAIM, DATABASE, ENCRYPTED, NAMESPACE, SECRET, Store, VOLUME};
use super::undo::{assert_has, assert_lacks};

const CLUSTER: &str = "namespaces/kube-system";
const CRON_JOB: &str = "cronjobs/shop/invoices";
const JOB: &str = "jobs/shop/migrate";
const SET: &str = "statefulsets/shop/db";
const SETTINGS: &str = "configmaps/shop/settings";
const LONG_AGO: &str = "2020-01-01T00:00:00Z";

fn retention(event: &str, policy: &str) -> Value {
    json!({"replicas": 1, "persistentVolumeClaimRetentionPolicy": {event: policy}})
}

/// Checks that a restore has left an object out, and that the command which it has printed writes the object.
#[track_caller]
fn restore_by_key(store: &Store<'_>, output: &str, path: &str) -> String {
    let start = format!("ringctl restore {} ", store.key(path));
    let command = output.lines().map(str::trim).find(|line| line.starts_with(&start));
    let command = command.unwrap_or_else(|| panic!("no command for {path} in:\n{output}"));

    let before = store.find(path).map(|kv| kv.mod_revision);
    let output = store.api.run(&format!("{} --yes", &command["ringctl ".len()..]));
    assert_ne!(Some(store.revision(path)), before, "{output}");
    assert_has(&output, "a risk: ");
    output
}

#[test]
fn ciphertext_from_another_cluster_returns_only_by_its_key() {
    let [source, test] = [ToolTest::new(), ToolTest::new()];
    let [old, new] = [&source, &test].map(|test| Store::new(test, "/clusters/blue/"));
    old.create_all(&[CLUSTER, NAMESPACE, SETTINGS], &[]);
    old.put(SECRET, ENCRYPTED);
    new.create_all(&[CLUSTER], &[]);
    new.put("secrets/kube-system/token", ENCRYPTED);
    let restore = format!("restore --namespace shop --at now --yes {}", old.files());

    // A later label doesn't make it another cluster.
    new.set_metadata(CLUSTER, "labels", json!({"team": "platform"}));
    assert_has(&new.api.run(&restore), "Restored 3 keys.");

    new.set_metadata(CLUSTER, "uid", "other".into());
    for option in ["", " --exact"] {
        new.delete(&[NAMESPACE, SETTINGS, SECRET]);
        let output = new.api.run(&format!("{restore}{option}"));
        assert_eq!([SETTINGS, SECRET].map(|path| new.is_live(path)), [true, false]);
        assert_has(&restore_by_key(&new, &output, SECRET), "all lists of its kind fail");
    }

    // Only the operator can say that it is the same cluster.
    new.delete(&[SECRET]);
    let restore = format!("restore --prefix / --at now --yes --exact {}", old.files());
    let output = [(); 2].map(|()| new.api.run(&restore));
    assert!(!new.is_live(SECRET));
    restore_by_key(&new, &output[1], CLUSTER);
    new.api.run(&restore);
    assert!(new.is_live(SECRET));
}

#[test]
fn files_without_the_deletion_return_no_workload_that_would_act() {
    let [source, test] = [ToolTest::new(), ToolTest::new()];
    let [old, new] = [&source, &test].map(|test| Store::new(test, "/registry/"));
    let held @ [_, _, _, owning, encrypted] =
        [JOB, CRON_JOB, SET, "statefulsets/shop/owning", "cronjobs/shop/encrypted"];
    let harmless @ [_, finished, keeping] = [NAMESPACE, "jobs/shop/finished", "statefulsets/shop/keeping"];

    // The files have an earlier deletion, but not the last one.
    old.create_all(&[NAMESPACE, CRON_JOB], &[]);
    old.delete(&[NAMESPACE, CRON_JOB]);
    old.create_all(&[NAMESPACE, JOB, CRON_JOB, finished], &[]);
    old.finish_job(finished, LONG_AGO);
    old.put(encrypted, ENCRYPTED);
    old.create(SET, &[], retention("whenScaled", "Delete"));
    old.create(owning, &[], retention("whenDeleted", "Delete"));
    old.create(keeping, &[], retention("whenScaled", "Retain"));
    old.create_all(&[CLAIM], &[owning]);
    let files = old.files();

    let line = format!("restore --namespace shop --dry-run {files}");
    let output = test.command(&*RINGCTL, &Vec::from_iter(line.split(' ')), &[("ETCDCTL_API", "3")]).output();
    let output = output.expect("ringctl runs");
    assert!(text(&output.stderr).starts_with("warning: these files lack the deletion"), "{output:?}");
    assert_lacks(&text(&output.stderr), "before the last deletion");
    assert_has(&text(&output.stdout), "would repeat its last run");

    assert_has(&new.api.run(&format!("restore --namespace shop --dry-run --exact --at now {files}")), "4 to create");
    let output = new.api.run(&format!("restore --namespace shop --yes --at now {files}"));
    assert_eq!((held.map(|path| new.is_live(path)), harmless.map(|path| new.is_live(path))), ([false; 5], [true; 3]));
    assert_eq!(new.owners(CLAIM), 0, "the garbage collector would delete the claim");
    [JOB, CRON_JOB, SET, owning].iter().for_each(|path| drop(restore_by_key(&new, &output, path)));

    // With the deletion, the state is known.
    let all = [&harmless[..], &held, &[CLAIM]].concat();
    [&old, &new].iter().for_each(|store| store.delete(&all));
    let output = new.api.run(&format!("restore --namespace shop --yes {}", old.files()));
    assert_has(&output, "Restored 9 keys.");
    assert_lacks(&output, "outdated");
}

#[test]
fn a_workload_that_has_gone_on_since_the_moment_returns_only_by_its_key() {
    let test = ToolTest::new();
    let (store, idle) = (Store::new(&test, "/registry/"), "statefulsets/shop/idle");
    store.create_all(&[JOB, CRON_JOB], &[]);
    [SET, idle].iter().for_each(|path| store.create(path, &[], retention("whenScaled", "Delete")));
    let restore = format!("restore --namespace shop --at {} --yes", store.now());
    store.finish_job(JOB, LONG_AGO);
    store.set(CRON_JOB, ["status", "lastScheduleTime"], LONG_AGO.into());
    store.set(SET, ["spec", "replicas"], 3.into());
    store.set(idle, ["spec", "replicas"], 0.into());

    assert_has(&store.api.run(&format!("{restore} --exact")), "0 to create, 1 to replace, 3 skipped");
    store.delete(&[JOB, CRON_JOB, SET, idle]);
    assert_has(&store.api.run(&format!("{restore} --exact --dry-run")), "1 to create, 0 to replace, 3 skipped");

    let output = store.api.run(&restore);
    assert_eq!([JOB, CRON_JOB, SET, idle].map(|path| store.is_live(path)), [true, false, false, true]);
    assert_eq!(store.get(JOB)["status"]["conditions"][0]["type"], "Complete");
    assert_has(&output, &format!("ringctl restore {} --at", store.key(SET)));
}

#[test]
fn no_selection_replaces_live_claims_volumes_or_their_owners() {
    let test = ToolTest::new();
    let (store, operator) = (Store::new(&test, "/registry/"), "shop.example/clusters/shop/main");
    let storage = [CLAIM, VOLUME, DATABASE, operator];
    store.create_all(&[NAMESPACE, SETTINGS, DATABASE, operator], &[]);
    store.create_claim(&[DATABASE], "Delete");
    store.put(SECRET, ENCRYPTED);
    let restore = format!("restore --prefix /registry/ --at {} --yes", store.now());

    // Somebody has installed the application again.
    store.delete(&[SECRET]);
    store.put(SECRET, [ENCRYPTED, b"new"].concat());
    [CLAIM, DATABASE, operator, SETTINGS]
        .iter()
        .for_each(|path| store.set_metadata(path, "uid", format!("new {path}").into()));
    store.set(VOLUME, ["spec", "claimRef"], json!({"uid": format!("new {CLAIM}")}));
    store.create(SET, &[], retention("whenDeleted", "Delete"));
    for (path, owner) in [(CLAIM, DATABASE), (SET, operator)] {
        store.set_metadata(path, "ownerReferences", json!([{"uid": format!("new {owner}")}]));
    }
    let live = storage.map(|path| store.revision(path));

    let output = store.api.fail(&restore);
    assert_has(&output, &format!("ringctl restore {} --at", store.key(SECRET)));
    for line in output.lines().filter(|line| line.contains("--exact") || line.contains("--yaml")) {
        assert!(line.trim().starts_with("ringctl restore /registry/") && !line.contains("--prefix"), "{line}");
    }

    let output = store.api.run(&format!("{restore} --exact"));
    assert_has(&output, "Restored 2 keys.");
    assert_eq!(storage.map(|path| store.revision(path)), live);
    [DATABASE, operator, CLAIM, VOLUME].iter().for_each(|path| drop(restore_by_key(&store, &output, path)));

    // This saves the volume.
    store.mark(CLAIM);
    store.api.run(&format!("{restore} --exact"));
    assert!(store.is_live(CLAIM));
}

#[test]
fn webhooks_and_ephemeral_claims_return_only_by_their_keys() {
    let test = ToolTest::new();
    let (store, pod) = (Store::new(&test, "/registry/"), "pods/shop/db-1");
    let held @ [mutating, validating, ephemeral] = [
        "mutatingwebhookconfigurations/a",
        "validatingwebhookconfigurations/b",
        "persistentvolumeclaims/shop/db-1-scratch",
    ];
    let scaled_down = "persistentvolumeclaims/shop/data-db-1";
    store.create_all(&[SET, mutating, validating], &[]);
    store.create_all(&[pod], &[SET]);
    store.create_all(&[ephemeral, scaled_down], &[pod]);
    let since = store.now();
    store.delete(&[SET, mutating, validating, pod, scaled_down]);
    let until = store.now();
    store.delete(&[ephemeral]);

    assert_has(&store.api.run(&format!("restore --since {since} --until {until} --exact --dry-run")), "2 skipped");
    let output = store.api.run(&format!("restore --since {since} --yes"));
    assert_has(&output, "Restored 2 keys.");
    assert_eq!((held.map(|path| store.is_live(path)), store.is_live(scaled_down)), ([false; 3], true));
    held.iter().for_each(|path| drop(restore_by_key(&store, &output, path)));
}

#[test]
fn lost_data_is_the_last_line_and_no_failure() {
    let test = ToolTest::new();
    let store = Store::new(&test, "/registry/");
    let range = format!("--since {}", store.now());

    for options in
        [&format!("{range} --dry-run"), &format!("{range} --yes"), "--namespace shop --yes", &store.key(CLAIM)]
    {
        store.create_claim(&[], "Delete");
        store.set(VOLUME, ["spec", "claimRef"], json!({"namespace": "shop", "name": "data", "uid": CLAIM}));
        store.create_all(&[NAMESPACE], &[]);
        store.delete(&[NAMESPACE, CLAIM, VOLUME]);

        let output = store.api.run(&format!("restore {options}"));
        let last = output.lines().last().unwrap_or_default();
        assert!(last.starts_with("DATA LOST: PersistentVolumeClaim shop/data; "), "{output}");
        assert_lacks(&output, "DATA LOST: PersistentVolume disk");
    }

    store.create_all(&[NAMESPACE], &[]);
    assert_has(
        &store.api.run(&format!("restore {range} --yes -w json")),
        r#""lost":["/registry/persistentvolumes/disk"]"#,
    );
    assert_has(&store.api.fail(&format!("restore {} {range} --yes", store.key(VOLUME))), "could not be restored");
}

#[test]
fn a_job_whose_ttl_has_passed_is_not_written() {
    let test = ToolTest::new();
    let store = Store::new(&test, "/registry/");
    let jobs @ [expired, kept, _] = ["jobs/shop/expired", "jobs/shop/kept", JOB];
    store.create_all(&[NAMESPACE], &[]);
    jobs.iter().for_each(|path| store.create(path, &[], json!({"ttlSecondsAfterFinished": 60})));
    store.finish_job(expired, LONG_AGO);
    store.finish_job(kept, "2200-01-01T00:00:00Z");
    store.delete(&[&[NAMESPACE][..], &jobs].concat());

    assert_has(&store.api.run("restore --namespace shop --yes"), "Restored 3 keys.");
    assert_eq!(jobs.map(|path| store.is_live(path)), [false, true, true]);

    let refusal = store.api.fail(&format!("restore {}", store.key(expired)));
    let command = refusal.split_once("its TTL has passed. To restore it anyway: ringctl ").expect(&refusal).1;
    assert_has(&store.api.run(&format!("{} --yes", command.trim())), "Restored 1 key.");
}
