//! Restores and the feed for the objects that a real Kubernetes has written.

use ringd_messages::v3::PutRequest;
use ringd_testkit::grpc::GrpcClient;
use ringd_testkit::recording::{Change, Recording};
use ringd_testkit::v3::delete_request;
use serde_json::json;

use super::archiving::archiving;
use super::common::{RINGWAL, ToolTest, all_text, history};
use super::undo::{Api, assert_has, assert_lacks};

const CLAIM: &str = "/registry/persistentvolumeclaims/shop/data";
const DATABASE: &str = "/registry/shop.example/databases/shop/orders";
const DEFINITION: &str = "/registry/apiextensions.k8s.io/customresourcedefinitions/databases.shop.example";
const JOB: &str = "/registry/jobs/shop/migrate";
const NAMESPACE: &str = "/registry/namespaces/shop";
const SECRET: &str = "/registry/secrets/shop/db";
const SERVICE: &str = "/registry/services/specs/shop/web";
const SETTINGS: &str = "/registry/configmaps/shop/settings";
const VOLUME: &str = "/registry/persistentvolumes/pv-1";
const WEB: &str = "/registry/deployments/shop/web";

struct Shop {
    test: ToolTest,
    client: GrpcClient,
    recording: Recording,
}

impl Shop {
    fn at(stage: &str) -> Self {
        let test = ToolTest::new();
        let mut shop = Self { client: test.instance.grpc(), test, recording: Recording::load() };
        shop.play(stage);
        shop
    }

    /// Returns the moment at the end of the stage.
    fn play(&mut self, stage: &str) -> String {
        format!("rev:{}", self.recording.play(&self.client, stage))
    }

    fn now(&self) -> String {
        format!("rev:{}", self.client.put("now", ""))
    }

    fn get(&self, key: &str) -> Option<Vec<u8>> {
        self.client.range(key, "").kvs.pop().map(|kv| kv.value)
    }

    fn put(&self, key: &str, value: impl Into<Vec<u8>>) {
        self.client.call(&PutRequest { key: key.into(), value: value.into(), ..PutRequest::default() }).expect("a put");
    }

    fn delete(&self, key: &str) {
        self.client.call(&delete_request(key, "")).expect("a deletion");
    }

    fn yaml(&self, key: &str) -> String {
        self.run(&format!("get {key} --decode --print-value-only"))
    }

    /// The value of the first field with this name.
    fn field(&self, key: &str, name: &str) -> String {
        let yaml = self.yaml(key);
        let value = yaml.lines().find_map(|line| line.trim_start().strip_prefix(&format!("{name}: ")));
        value.unwrap_or_else(|| panic!("no {name} in {yaml}")).trim_matches('"').to_owned()
    }

    fn run(&self, line: &str) -> String {
        Api(&self.test.instance, "3").run(line)
    }

    fn fail(&self, line: &str) -> String {
        Api(&self.test.instance, "3").fail(line)
    }
}

/// Replaces a text in a stored object by another one of the same length.
fn replaced(value: &[u8], old: &str, new: &str) -> Vec<u8> {
    assert_eq!(old.len(), new.len());
    let mut result = value.to_vec();
    memchr::memmem::find_iter(value, old).for_each(|at| result[at..at + new.len()].copy_from_slice(new.as_bytes()));
    assert_ne!(result, value, "{old} is in the object");
    result
}

fn encrypted(key: &str) -> Vec<u8> {
    [format!("k8s:enc:aescbc:v1:{key}:").as_bytes(), &[0xa5; 48]].concat()
}

#[test]
fn a_namespace_returns_without_what_was_running() {
    let mut shop = Shop::at("changed");
    let declared = [NAMESPACE, SETTINGS, SECRET, SERVICE, CLAIM, WEB, JOB, DATABASE];
    let before = declared.map(|key| shop.get(key));
    assert_has(&shop.fail("restore --namespace shop"), "the history has no deletion of /registry/namespaces/shop");
    shop.play("deleted");

    assert_has(&shop.fail("restore --namespace shop"), "repeat the command with --yes");
    let output = shop.run("restore --namespace shop --yes");
    for expected in ["ago), before the last deletion", " skipped. All other", "Restored 14 keys."] {
        assert_has(&output, expected);
    }
    assert_eq!(declared.map(|key| shop.get(key)), before);

    // What a controller needs is there before the objects that make it act.
    let restored = shop.run("get --prefix /registry/ --keys-only --sort-by CREATE");
    let order = [NAMESPACE, CLAIM, SETTINGS, SECRET, SERVICE, WEB, JOB, DATABASE];
    assert_eq!(Vec::from_iter(restored.split_whitespace().filter(|key| order.contains(key))), order);
    ["/pods/shop/web", "/endpoints/", "/endpointslices/", "/events/shop/"]
        .iter()
        .for_each(|part| assert_lacks(&restored, part));

    let pod = shop.yaml("/registry/pods/shop/debug");
    assert_has(&pod, "phase: Pending");
    ["podIP", "nodeName"].iter().for_each(|name| assert_lacks(&pod, &format!(" {name}:")));
}

#[test]
fn no_restore_writes_a_deletion_timestamp() {
    let mut shop = Shop::at("changed");
    let claim = shop.get(CLAIM);
    shop.play("deleted");

    // The last versions of these objects were terminating.
    let last_revision = |key| {
        let (changes, _) = history(&shop.test.instance, &format!("/history?key={key}&limit=1"));
        changes[0]["revision"].as_u64().expect("a revision") - 1
    };
    for key in [NAMESPACE, CLAIM] {
        let at = format!("rev:{}", last_revision(key));
        assert_has(&shop.run(&format!("show {key} --at {at} --decode")), "deletionTimestamp");
        shop.run(&format!("restore {key} --at {at}"));
        assert_lacks(&shop.yaml(key), "  deletion");
    }
    assert_eq!(shop.field(NAMESPACE, "phase"), "Active");
    assert_has(&shop.yaml(NAMESPACE), "finalizers:\n  - kubernetes\n");

    shop.delete(CLAIM);
    let mut again = Recording::load();
    again.0.retain(|change| !matches!(change, Change::Put(key, _) | Change::Delete(key) if key != CLAIM));
    again.play(&shop.client, "deleted");
    shop.run(&format!("restore {CLAIM}"));
    assert_eq!(shop.get(CLAIM), claim);
}

#[test]
fn a_deletion_that_has_not_ended_is_stopped() {
    let mut shop = Shop::at("changed");
    let (namespace, settings) = (shop.get(NAMESPACE), shop.get(SETTINGS));
    let end = shop.recording.0.iter().position(|change| matches!(change, Change::Delete(key) if key == SETTINGS));
    shop.recording.0.insert(end.expect("a deletion") + 1, Change::Mark("midway".to_owned()));
    shop.play("midway");

    assert_has(&shop.fail(&format!("restore {SETTINGS}")), "the namespace shop is being deleted");
    assert_has(&shop.fail("restore --namespace shop --deleted --yes"), "the namespace shop is being deleted");
    assert_has(&shop.run("restore --namespace shop --yes"), "Namespace shop; its deletion is stopped");
    assert_eq!((shop.get(NAMESPACE), shop.get(SETTINGS)), (namespace, settings));
}

#[test]
fn another_identity_is_never_replaced() {
    let mut shop = Shop::at("changed");
    let (at, claim) = (shop.now(), shop.get(CLAIM).expect("a claim"));
    let other = replaced(&claim, &shop.field(CLAIM, "uid"), "00000000-0000-0000-0000-000000000000");
    shop.play("deleted");
    shop.put(CLAIM, other.clone());

    assert_has(
        &shop.run("restore --namespace shop --yes"),
        &format!("1 key left out, as the preview has shown: {CLAIM}"),
    );
    for line in [
        "--namespace shop --yes",
        &format!("--prefix /registry/persistentvolumeclaims/ --at {at} --yes"),
        CLAIM,
        &format!("{CLAIM} --at {at}"),
    ] {
        assert_has(&shop.fail(&format!("restore {line}")), "an object with another UID has this name now");
        assert_eq!(shop.get(CLAIM).as_ref(), Some(&other));
    }
    assert!(shop.get(SECRET).is_some());

    assert_has(&shop.run(&format!("restore {CLAIM} --at {at} --exact --yes")), "a risk: an object with another UID");
    assert_eq!(shop.get(CLAIM), Some(claim));
}

#[test]
fn objects_that_kubernetes_could_not_read_are_blocked() {
    let shop = Shop::at("installed");
    let (definition, database) = (shop.get(DEFINITION).expect("a definition"), shop.get(DATABASE));
    let restore_database = format!("restore {DATABASE}");
    shop.delete(DATABASE);
    shop.put(DEFINITION, replaced(&definition, r#"["v1"]"#, r#"["v2"]"#));
    assert_has(&shop.fail(&restore_database), "the version v1 of databases.shop.example is no longer stored");
    shop.delete(DEFINITION);
    assert_has(&shop.fail(&restore_database), "its CustomResourceDefinition databases.shop.example was deleted");
    shop.put(DEFINITION, definition);
    shop.run(&restore_database);
    assert_eq!(shop.get(DATABASE), database);

    let (other, restore_secret) = ("/registry/secrets/default/other", format!("restore {SECRET}"));
    shop.delete(SECRET);
    shop.put(other, encrypted("key1"));
    assert_has(&shop.fail(&restore_secret), "it isn't encrypted, but all objects of its kind are now");

    shop.put(SECRET, encrypted("key1"));
    let at = shop.now();
    shop.put(SECRET, [encrypted("key1"), vec![1]].concat());
    assert_has(&shop.fail(&format!("{restore_secret} --at {at}")), "is a live Kubernetes object");
    shop.delete(SECRET);
    shop.put(SECRET, [encrypted("key1"), vec![2]].concat());
    assert_has(&shop.fail(&restore_secret), "it may be another object with this name");
    shop.delete(SECRET);
    assert_has(&shop.run(&restore_secret), "encrypted with the key key1");

    shop.delete(SECRET);
    shop.put(other, encrypted("key2"));
    assert_has(&shop.fail(&restore_secret), "the aescbc key key1, which no object of its kind uses now");
    shop.delete(other);
    shop.put("/registry/configmaps/default/other", encrypted("key2"));
    assert_has(&shop.fail(&restore_secret), "the aescbc key key1");

    let class = |version: &str| json!({"apiVersion": version, "kind": "FlowSchema", "metadata": {}}).to_string();
    shop.put("/registry/flowschemas/old", class("flowcontrol.apiserver.k8s.io/v1beta3"));
    shop.put("/registry/flowschemas/new", class("flowcontrol.apiserver.k8s.io/v1"));
    shop.delete("/registry/flowschemas/old");
    assert_has(&shop.fail("restore /registry/flowschemas/old"), "v1beta3 is no longer stored");
}

#[test]
fn a_taken_cluster_ip_or_node_port_is_blocked() {
    let shop = Shop::at("installed");
    let (service, address) = (shop.get(SERVICE).expect("a Service"), shop.field(SERVICE, "clusterIP"));
    let (port, other) = (shop.field(SERVICE, "nodePort"), "/registry/services/specs/blog/web");
    shop.delete(SERVICE);

    shop.put(other, service.clone());
    assert_has(&shop.fail(&format!("restore {SERVICE}")), &format!("another Service has the cluster IP {address} now"));
    shop.put(other, replaced(&service, "10.0.0.", "10.0.1."));
    assert_has(&shop.fail(&format!("restore {SERVICE}")), &format!("another Service has the node port {port} now"));

    let manifest = shop.run(&format!("restore {SERVICE} --yaml"));
    assert_has(&manifest, "type: NodePort");
    ["clusterIP", "nodePort", "uid", "managedFields", "status"].iter().for_each(|name| assert_lacks(&manifest, name));
    assert_eq!(shop.get(SERVICE), None);
}

#[test]
fn live_objects_are_not_rolled_back() {
    let mut shop = Shop::at("installed");
    let at = shop.now();
    shop.play("changed");
    let live = [JOB, SECRET, SETTINGS, WEB];
    let before = live.map(|key| shop.get(key));

    assert_has(&shop.fail(&format!("restore --namespace shop --at {at} --yaml")), "Secrets need --show-secrets");
    assert_has(&shop.run(&format!("restore {SECRET} --at {at} --yaml --show-secrets")), "password: aHVudGVyMg==");

    let output = shop.run(&format!("restore --namespace shop --at {at} -p --yes --exclude /registry/pods/"));
    for expected in [
        "Deployment shop/web; it exists, and differs",
        "--yaml | kubectl apply -f -",
        "+  currency: EUR",
        "Restored 0 keys.",
    ] {
        assert_has(&output, expected);
    }
    assert_lacks(&output, "f:");
    assert_has(&shop.fail(&format!("restore {WEB} --at {at}")), "--yaml");
    assert_eq!(live.map(|key| shop.get(key)), before);

    shop.run(&format!("restore {WEB} --at {at} --exact --yes"));
    assert_eq!(shop.field(WEB, "image"), "shop:1.4");

    // The Job has finished after the moment.
    shop.play("deleted");
    shop.run(&format!("restore {JOB} --at {at}"));
    assert_has(&shop.yaml(JOB), "type: Complete");
}

#[test]
fn a_claim_without_its_volume_asks_for_a_new_one() {
    let shop = Shop::at("installed");
    let mut volume = json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "pv-1"}});
    volume["spec"] = json!({"persistentVolumeReclaimPolicy": "Delete"});
    shop.put(VOLUME, volume.to_string());
    let at = shop.now();
    [CLAIM, VOLUME].iter().for_each(|key| shop.delete(key));

    let output = shop.run(&format!("restore --prefix /registry/ --at {at} --yes"));
    assert_has(&output, "its policy was Delete, so its storage is probably gone");
    assert_has(&output, "its volume is gone or taken, so it gets a new, empty one");
    assert_eq!((shop.field(CLAIM, "phase"), shop.get(VOLUME)), ("Pending".to_owned(), None));
    ["\n  volumeName:", "\n    pv.kubernetes.io/bind"].iter().for_each(|name| assert_lacks(&shop.yaml(CLAIM), name));
}

#[test]
fn an_object_returns_without_the_owners_that_are_gone() {
    let shop = Shop::at("installed");
    let owner = |kind, name, uid: &str| json!({"apiVersion": "v1", "kind": kind, "name": name, "uid": uid});
    let owners = [owner("ConfigMap", "settings", &shop.field(SETTINGS, "uid")), owner("Secret", "gone", "1")];
    let metadata = json!({"name": "part", "namespace": "shop", "ownerReferences": owners});
    let key = "/registry/shop.example/databases/shop/part";
    shop.put(key, json!({"apiVersion": "shop.example/v1", "kind": "Database", "metadata": metadata}).to_string());
    shop.delete(key);

    assert_has(&shop.run(&format!("restore {key}")), "without its owner Secret gone");
    assert_has(&shop.yaml(key), "name: settings");
    assert_lacks(&shop.yaml(key), "name: gone");
}

#[test]
fn an_archive_gives_the_same_plan() {
    let mut shop = Shop::at("deleted");
    let archive = shop.test.path("archive");
    let source = archiving(&archive, &[]);
    let server = source.start();
    shop.recording = Recording::load();
    shop.recording.play(&source.grpc(), "deleted");
    super::archiving::stop(server);

    let preview = |option: &str| {
        let output = shop.run(&format!("restore --namespace shop --dry-run{option}"));
        output.split_once("State at").expect("the age").0.to_owned()
    };
    let from_archive = format!(" --data-dir {}", archive.display());
    assert_eq!(preview(&from_archive), preview(""));
    assert_eq!(preview(&format!(" --since rev:9{from_archive}")), preview(" --since rev:9"));

    shop.run("erase-history --before now --yes");
    assert_has(&shop.run(&format!("restore --namespace shop --yes{from_archive}")), "Restored 14 keys.");
    assert_eq!(shop.field(WEB, "image"), "shop:1.5");
}

#[test]
fn the_feed_has_a_line_for_each_change_of_intent() {
    let mut shop = Shop::at("installed");
    let since = shop.now();
    shop.play("deleted");
    shop.put("/registry/leases/shop/leader", "1");
    ["old", "new", "new"].iter().for_each(|value| shop.put("/plain", *value));

    let feed = shop.run(&format!("log --feed --since {since}"));
    let lines = Vec::from_iter(feed.lines().filter_map(|line| Some(line.get(9..)?.split_once("  (rev:")?.0)));
    assert_eq!(
        lines[1..9],
        [
            "ConfigMap shop/settings kubectl-patch data.currency EUR → CHF",
            "Secret shop/db kubectl-patch data.password changed",
            "Deployment shop/web kubectl-set image 1.4 → 1.5",
            "Deployment shop/web kubectl-set env.LOG_LEVEL = debug",
            "Deployment shop/web kubectl-label labels.team = checkout",
            "Pod shop/debug deleted",
            "Pod shop/debug kubectl-run created",
            "Namespace shop deleted, 14 objects",
        ]
    );
    assert_eq!(lines[9..], ["/plain created old", "/plain old → new"]);

    // Pages and the filter for a namespace skip the same changes.
    let last = shop.run("log --feed --namespace shop -n 10");
    assert_eq!(last.lines().filter(|line| line.contains("(rev:")).count(), 10);
    assert_has(&last, lines[7]);
    assert_has(&shop.run("log --feed --namespace shop -n 1"), lines[8]);
    assert_has(&shop.run("log --feed --namespace shpo"), "the history has no changes in a namespace shpo");

    // Programs get each change.
    assert_has(&shop.run("log --feed --namespace shop -w json -n 9"), "Secret shop/db");
}

#[test]
fn a_restore_is_not_credited_to_a_field_manager() {
    let shop = Shop::at("installed");
    shop.delete(SETTINGS);
    shop.run(&format!("restore {SETTINGS}"));
    assert_has(&shop.run("log --feed -n 1"), "ConfigMap shop/settings restored by ringctl  (rev:");

    let mut ringwal = shop.test.command(&*RINGWAL, &["log"], &[]);
    let log = all_text(
        &ringwal.arg(&shop.test.instance.data_dir).args([SETTINGS, "--decode"]).output().expect("ringwal runs"),
    );
    assert_eq!(log.matches("kubectl").count(), 1, "{log}");

    for (labels, intent) in [(json!({}), "created"), (json!({"age": "new"}), "labels.age = new")] {
        let metadata = json!({"name": "own", "namespace": "shop", "uid": "1", "labels": labels});
        shop.run(&format!(
            "put {SETTINGS}-own {}",
            json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata})
        ));
        assert_has(&shop.run("log --feed -n 1"), &format!("ConfigMap shop/own {intent}  (rev:"));
    }
}

#[test]
fn diffs_hide_managed_fields_from_people() {
    let shop = Shop::at("changed");
    let ringwal = |options: &[&str]| {
        let mut command = shop.test.command(&*RINGWAL, &["log"], &[]);
        all_text(
            &command.arg(&shop.test.instance.data_dir).args([WEB, "-p"]).args(options).output().expect("ringwal runs"),
        )
    };
    let has_managed_fields = |text: &str| text.lines().any(|line| line.starts_with('+') && line.contains("f:image"));

    for short in [shop.run(&format!("log -p {WEB}")), ringwal(&[])] {
        assert_has(&short, "image: shop:1.5");
        assert!(!has_managed_fields(&short) && !short.contains("\n+    kubectl.kubernetes.io/last-applied"), "{short}");
    }
    for complete in [shop.run(&format!("log -p {WEB} --show-managed-fields")), ringwal(&["--show-managed-fields"])] {
        assert!(has_managed_fields(&complete), "{complete}");
    }
    assert_has(&shop.run(&format!("log -p {WEB} -w json")), "f:image");
}
