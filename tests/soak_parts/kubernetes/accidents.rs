//! One command undoes an accident in a real Kubernetes, while controllers, an operator and other people work.

use std::collections::BTreeMap;
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use ringd_testkit::{Instance, scratch, wait_until};
use serde_json::{Value, json};

use super::shop::{APPLICATION, Shop, encryption_flag, revision, run, try_run};

const KINDS: &str = "namespaces,customresourcedefinitions,clusterrolebindings,persistentvolumes,persistentvolumeclaims,configmaps,\
                     secrets,serviceaccounts,services,deployments,replicasets,jobs";
const DATABASES: &str = "/apis/shop.example/v1/databases";
const BINDINGS: &str = "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings";
/// The feed takes deletions that are closer than a second for those of one command.
const PAUSE: Duration = Duration::from_millis(1500);

/// See [`essence`].
type Objects = BTreeMap<String, Value>;

#[test]
fn accidents_are_undone() {
    with_cluster("/registry", &[], |cluster| {
        cluster.undo_all_kinds();
        cluster.a_namespace_returns_through_kubectl();
    });
}

#[test]
fn accidents_are_undone_with_encryption_in_another_root() {
    let directory = scratch();
    with_cluster("/clusters/blue.example", &[&encryption_flag(directory.path(), &["key1"])], |cluster| {
        cluster.undo_all_kinds();
        cluster.a_large_namespace();
    });
}

fn with_cluster(root: &str, flags: &[&str], test: impl FnOnce(&Cluster<'_>)) {
    let store = Instance::new();
    let _server = store.start();
    let shop = Shop::start(&store, &[flags, &[&format!("--etcd-prefix={root}")]].concat());
    scope(|threads| {
        let (_is_running, ended) = channel();
        threads.spawn(|| operate(&shop, ended));
        test(&Cluster { shop: &shop, store: &store, root });
    });
}

/// Gives each Database a Secret with a new password if it has none, as operators do.
fn operate(shop: &Shop, ended: Receiver<()>) {
    let begun = Instant::now();
    while ended.recv_timeout(Duration::from_millis(100)) == Err(RecvTimeoutError::Timeout) {
        let Some((200, list)) = shop.kubernetes.try_request("GET", DATABASES, "") else { continue };
        let list: Value = serde_json::from_str(&list).expect("JSON");
        for database in list["items"].as_array().into_iter().flatten().map(|database| &database["metadata"]) {
            let metadata = json!({"name": "root", "ownerReferences": [reference_to_database(database)]});
            let secret = json!({"metadata": metadata, "stringData": {"password": format!("{:?}", begun.elapsed())}});
            let path = format!("/api/v1/namespaces/{}/secrets", database["namespace"].as_str().expect("a name"));
            if database["deletionTimestamp"].is_null() {
                shop.kubernetes.try_request("POST", &path, &secret.to_string());
            }
        }
    }
}

fn reference_to_database(metadata: &Value) -> Value {
    json!({"apiVersion": "shop.example/v1", "kind": "Database", "name": metadata["name"], "uid": metadata["uid"], "controller": true})
}

struct Cluster<'a> {
    shop: &'a Shop,
    store: &'a Instance,
    root: &'a str,
}

/// The accidents.
impl Cluster<'_> {
    fn undo_all_kinds(&self) {
        self.a_namespace();
        self.a_namespace_in_the_middle_of_its_deletion();
        self.a_namespace_that_has_lost_its_pods();
        self.helm_uninstall();
        self.a_prune();
        self.a_definition_with_finalizers();
    }

    fn a_namespace(&self) {
        self.install("shop");
        self.shop.kubectl("rollout pause --namespace shop deployment/web");
        self.check("default", || self.shop.delete_namespace("shop"), |_| "restore --namespace shop".to_owned());
        self.shop.wait_for_rollout("shop");
    }

    fn a_namespace_in_the_middle_of_its_deletion(&self) {
        self.install("half");
        self.fill("half", 1000);
        let accident = || {
            let count = || self.count("configmaps/half") + self.count("secrets/half");
            let before = count();
            self.shop.kubectl("delete namespace half --wait=false");
            wait_until("the namespace is being emptied", || count() + 10 < before);
        };
        let output = self.check_at_once(accident, "restore --namespace half");
        assert!(output.contains("Namespace half; its deletion is stopped"), "{output}");
        self.shop.wait_for_rollout("half");
    }

    /// Kubernetes deletes the Pods first, and waits for them.
    fn a_namespace_that_has_lost_its_pods(&self) {
        let pods = "/api/v1/namespaces/half/pods";
        let owner = reference_to_database(&self.database("half"));
        let metadata = json!({"name": "slow", "finalizers": ["shop.example/hold"], "ownerReferences": [owner]});
        self.request(
            "POST",
            pods,
            &json!({"metadata": metadata, "spec": {"containers": [{"name": "a", "image": "a"}]}}),
        );

        let before = self.objects();
        self.shop.kubectl("delete namespace half --wait=false");
        wait_until("one Pod is left", || self.count("pods/half") == 1);

        let output = run(self.store, "restore --namespace half --yes");
        assert!(output.contains("restart kube-controller-manager"), "{output}");
        self.assert_lasts(&before);
        self.shop.wait_for_rollout("half");
    }

    fn helm_uninstall(&self) {
        let (chart, helm) = (scratch(), |line: &str| self.shop.kubernetes.helm(&Vec::from_iter(line.split(' '))));
        let application = APPLICATION.replace("NAME", "apps").replace("VOLUME", "apps");
        std::fs::create_dir(chart.path().join("templates")).expect("a scratch directory");
        for (name, text) in [
            ("Chart.yaml", "{apiVersion: v2, name: blog, version: 1.0.0}"),
            ("templates/all.yaml", application.split_once("---").expect("the Namespace is first").1),
        ] {
            std::fs::write(chart.path().join(name), text).expect("a scratch file");
        }
        helm(&format!(
            "install blog {} --namespace apps --create-namespace --disable-openapi-validation",
            chart.path().display()
        ));
        self.wait_until_installed("apps");

        self.check("apps", || drop(helm("uninstall blog --namespace apps")), |since| self.command_of_feed(since));
        assert_eq!(helm("list --namespace apps --deployed --short"), "blog\n");
        self.shop.wait_for_rollout("apps");
    }

    fn a_prune(&self) {
        self.shop.kubectl("create clusterrolebinding readers --clusterrole=view --user=reader");
        self.shop.kubectl("label clusterrolebinding readers pruned=true");
        for namespace in ["apps", "shop"] {
            self.shop.kubectl(&format!(
                "label --namespace {namespace} deployment/web service/web secret/db pvc/data pruned=true"
            ));
        }

        // Without its server, the webhook rejects all Pods.
        let webhook = json!({
            "name": "policy.shop.example", "admissionReviewVersions": ["v1"], "sideEffects": "None",
            "clientConfig": {"service": {"namespace": "shop", "name": "policy"}},
            "rules": [{"operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["pods"]}],
        });
        let webhooks = json!({"metadata": {"name": "policy", "labels": {"pruned": "true"}}, "webhooks": [webhook]});
        self.request("POST", "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations", &webhooks);

        let port =
            self.shop.kubernetes.get("/api/v1/namespaces/shop/services/web")["spec"]["ports"][0]["nodePort"].take();
        let prune = "delete deployments,services,secrets,pvc,clusterrolebindings,validatingwebhookconfigurations \
             --all-namespaces --selector pruned=true";
        self.check("shop", || drop(self.shop.kubectl(prune)), |since| self.command_of_feed(since));

        let rival = json!({"metadata": {"name": "rival"}, "spec": {"type": "NodePort", "ports": [{"port": 80, "nodePort": port}]}});
        let response =
            self.shop.kubernetes.try_request("POST", "/api/v1/namespaces/default/services", &rival.to_string());
        assert!(response.as_ref().is_some_and(|(_, text)| text.contains("already allocated")), "{response:?}");
    }

    /// Two Databases wait for their finalizers. The third one is gone, with its Secret and its claim.
    fn a_definition_with_finalizers(&self) {
        for namespace in ["apps", "shop"] {
            let path = format!("/apis/shop.example/v1/namespaces/{namespace}/databases/orders");
            self.request("PATCH", &path, &json!({"metadata": {"finalizers": ["shop.example/cleanup"]}}));
        }

        let accident = || {
            self.shop.kubectl("delete customresourcedefinition databases.shop.example --wait=false");
            self.shop.wait_until_deleted("/api/v1/namespaces/half/persistentvolumeclaims/data");
        };
        let key = format!("{}/apiextensions.k8s.io/customresourcedefinitions/databases.shop.example", self.root);
        self.check("shop", accident, |_| format!("restore {key}"));
    }

    /// The objects get new UIDs and addresses.
    fn a_namespace_returns_through_kubectl(&self) {
        let content = || {
            let list = "get secrets,configmaps,pvc,deployments,replicasets,jobs,databases --namespace applied --output";
            self.shop.kubectl(&format!(
                "{list} jsonpath={{.items[*].metadata.name}}{{.items[*].data}}{{.items[*].spec.volumeName}}"
            ))
        };
        self.install("applied");
        let before = content();
        self.shop.delete_namespace("applied");

        let (has_succeeded, manifests, all) = try_run(self.store, "restore --namespace applied --yaml --show-secrets");
        assert!(has_succeeded, "{all}");
        self.shop.kubernetes.apply(&manifests);
        let command = all.lines().find_map(|line| line.trim_start().strip_prefix("kubectl ")).expect(&all);
        self.shop.kubectl(&command.replace('\'', ""));

        self.shop.wait_for_rollout("applied");
        self.shop.wait_until_bound("applied");
        self.assert_lasts(&self.objects());
        assert_eq!(content(), before);
    }

    fn a_large_namespace(&self) {
        self.install("large");
        self.fill("large", 5000);
        self.check("default", || self.shop.delete_namespace("large"), |since| self.command_of_feed(since));
    }
}

/// The rule for all accidents.
impl Cluster<'_> {
    /// Other people work in `namespace` before and after the accident. `command` gets the revision with which the accident began.
    fn check(&self, namespace: &str, accident: impl FnOnce(), command: impl FnOnce(i64) -> String) {
        let (before, since) = (self.prepare(namespace), revision(self.store) + 1);
        accident();
        sleep(2 * PAUSE);
        self.undo(namespace, before, || command(since));
    }

    /// Leaves Kubernetes no time between the accident and the command. Returns the output.
    fn check_at_once(&self, accident: impl FnOnce(), command: &str) -> String {
        let before = self.prepare("default");
        accident();
        self.undo("default", before, || command.to_owned())
    }

    fn prepare(&self, namespace: &str) -> Objects {
        let role = json!({"kind": "ClusterRole", "name": "cluster-admin"});
        for name in ["revoked-before", "revoked-after"] {
            self.request("POST", BINDINGS, &json!({"metadata": {"name": name}, "roleRef": role}));
            self.request("POST", &secrets(namespace), &json!({"metadata": {"name": name}}));
        }
        self.request("POST", &secrets(namespace), &json!({"metadata": {"name": "rotated"}}));
        self.work(namespace, "revoked-before");

        sleep(PAUSE);
        self.objects()
    }

    /// Deletes a Secret and a binding, and returns a Secret with a new password.
    fn work(&self, namespace: &str, name: &str) -> Value {
        for path in [BINDINGS, &secrets(namespace)] {
            self.request("DELETE", &format!("{path}/{name}"), &json!({}));
        }
        self.request("PATCH", &format!("{}/rotated", secrets(namespace)), &json!({"stringData": {"password": name}}))
    }

    fn undo(&self, namespace: &str, mut expected: Objects, command: impl FnOnce() -> String) -> String {
        expected.extend([essence(&self.work(namespace, "revoked-after"))]);
        expected.retain(|name, _| !name.contains("revoked-after"));

        let (command, begun) = (command(), Instant::now());
        let output = run(self.store, &format!("{command} --yes"));
        eprintln!("{command}: {:.1?}", begun.elapsed());

        self.assert_lasts(&expected);
        self.request("DELETE", &format!("{}/rotated", secrets(namespace)), &json!({}));
        output
    }

    /// All objects have their UIDs, owners and content, no other objects exist, all volumes are bound, and the cluster is healthy.
    fn assert_lasts(&self, expected: &Objects) {
        self.shop.restart_controllers();
        self.shop.wait_for_collector("default");
        wait_until("no volume is released", || {
            let volumes = self.shop.kubernetes.get("/api/v1/persistentvolumes");
            volumes["items"].as_array().expect("a list").iter().all(|volume| volume["status"]["phase"] == "Bound")
        });

        self.shop.assert_healthy();

        let found = self.objects();
        for name in expected.keys().chain(found.keys()) {
            assert_eq!(found.get(name), expected.get(name), "{name}");
        }
    }

    fn objects(&self) -> Objects {
        let list = self.shop.kubectl(&format!("get {KINDS},databases --all-namespaces --output json"));
        let list: Value = serde_json::from_str(&list).expect("JSON");
        list["items"].as_array().expect("a list").iter().map(essence).collect()
    }

    /// The command for the first accident in the feed.
    fn command_of_feed(&self, since: i64) -> String {
        let feed = run(self.store, &format!("log --feed --since rev:{since}"));
        eprintln!("{feed}");
        let command = feed.lines().find_map(|line| Some(line.split_once("undo: ringctl ")?.1));
        command.expect("an accident").to_owned()
    }
}

/// The application.
impl Cluster<'_> {
    /// The claim belongs to the Database, and has a volume with the name of the namespace.
    fn install(&self, namespace: &str) {
        self.shop.install(namespace, namespace);
        self.wait_until_installed(namespace);
        let owners = json!({"metadata": {"ownerReferences": [reference_to_database(&self.database(namespace))]}});
        self.request("PATCH", &format!("/api/v1/namespaces/{namespace}/persistentvolumeclaims/data"), &owners);
    }

    fn wait_until_installed(&self, namespace: &str) {
        self.shop.wait_for_rollout(namespace);
        self.shop.wait_until_bound(namespace);
        self.shop.finish_jobs(namespace);
        self.shop.kubernetes.get(&format!("{}/root", secrets(namespace)));
    }

    fn database(&self, namespace: &str) -> Value {
        self.shop.kubernetes.get(&format!("/apis/shop.example/v1/namespaces/{namespace}/databases/orders"))["metadata"]
            .take()
    }

    /// Adds ConfigMaps, each of which owns a Secret.
    fn fill(&self, namespace: &str, objects: usize) {
        for name in (0..objects / 2).map(|number| format!("part-{number}")) {
            let map = json!({"metadata": {"name": name}, "data": {"text": "x".repeat(2000)}});
            let map = self.request("POST", &format!("/api/v1/namespaces/{namespace}/configmaps"), &map);
            let owner = json!({"apiVersion": "v1", "kind": "ConfigMap", "name": name, "uid": map["metadata"]["uid"]});
            self.request("POST", &secrets(namespace), &json!({"metadata": {"name": name, "ownerReferences": [owner]}}));
        }
    }

    fn count(&self, directory: &str) -> usize {
        self.store
            .grpc()
            .range(&format!("{}/{directory}/", self.root), &format!("{}/{directory}0", self.root))
            .kvs
            .len()
    }

    fn request(&self, method: &str, path: &str, body: &Value) -> Value {
        let (status, text) = self.shop.kubernetes.try_request(method, path, &body.to_string()).expect("a response");
        assert!(status < 300, "{method} {path}: {text}");
        serde_json::from_str(&text).expect("JSON")
    }
}

fn secrets(namespace: &str) -> String {
    format!("/api/v1/namespaces/{namespace}/secrets")
}

/// The name of an object, and the fields that a restore must preserve.
fn essence(object: &Value) -> (String, Value) {
    let metadata = &object["metadata"];
    let kept = ["uid", "ownerReferences", "finalizers", "labels", "deletionTimestamp"].map(|name| &metadata[name]);
    (
        format!("{} {} {}", object["kind"], metadata["namespace"], metadata["name"]),
        json!([kept, object["spec"], object["data"]]),
    )
}
