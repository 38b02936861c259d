//! A namespace of a real Kubernetes is deleted, and restored with ringctl and in the console.

use ringd_testkit::kubernetes::Kubernetes;
use ringd_testkit::{Instance, wait_until};
use serde_json::{Value, json};

use crate::console::browser::Browser;
use crate::console::common::{console_url, ringctl, select_newest};

const CONTROLLERS: &str = "namespace,deployment,replicaset,garbagecollector";
/// ringctl restores the first one, and the browser the second one.
const NAMESPACES: [&str; 2] = ["shop", "blog"];
/// The Deployment whose image changes.
const WEB: &str = "/registry/deployments/default/web";

fn create(kubernetes: &Kubernetes, path: &str, object: &Value) {
    let (status, body) = kubernetes.try_request("POST", path, &object.to_string()).expect("a response");
    assert_eq!(status, 201, "{path}: {body}");
}

fn create_deployment(kubernetes: &Kubernetes, namespace: &str) {
    // The deletion of a namespace waits for the grace period.
    let pod = json!({"containers": [{"name": "web", "image": "web:1"}], "terminationGracePeriodSeconds": 0});
    let template = json!({"metadata": {"labels": {"app": "web"}}, "spec": pod});
    let spec = json!({"selector": {"matchLabels": {"app": "web"}}, "template": template});
    let path = format!("/apis/apps/v1/namespaces/{namespace}/deployments");
    create(kubernetes, &path, &json!({"metadata": {"name": "web"}, "spec": spec}));
}

fn create_namespace(kubernetes: &Kubernetes, name: &str) {
    create(kubernetes, "/api/v1/namespaces", &json!({"metadata": {"name": name}}));
    let secret = json!({"metadata": {"name": "db"}, "stringData": {"password": "hunter2"}});
    create(kubernetes, &format!("/api/v1/namespaces/{name}/secrets"), &secret);
    let service = json!({"metadata": {"name": "web"}, "spec": {"ports": [{"port": 80}]}});
    create(kubernetes, &format!("/api/v1/namespaces/{name}/services"), &service);
    create_deployment(kubernetes, name);
}

/// A line for each object. UIDs tell restored objects from those that a controller has created again.
fn objects(kubernetes: &Kubernetes, namespace: &str) -> String {
    let format = r#"--output=jsonpath={range .items[*]}{.kind} {.metadata.uid} {.data}{"\n"}{end}"#;
    kubernetes.kubectl(&["get", "deployments,replicasets,pods,services,secrets", "--namespace", namespace, format])
}

fn wait_until_deleted(kubernetes: &Kubernetes, path: &str) {
    wait_until(&format!("the deletion of {path}"), || {
        matches!(kubernetes.try_request("GET", path, ""), Some((404, _)))
    });
}

/// ringctl and the browser share a Kubernetes, whose start takes most of the time.
#[test]
fn a_deleted_namespace_is_found_and_restored() {
    let instance = Instance::new();
    let _server = instance.start();
    let kubernetes = Kubernetes::start(&instance.client_url(), &[]);

    let controllers = kubernetes.controller_manager(CONTROLLERS);
    create_deployment(&kubernetes, "default");
    NAMESPACES.iter().for_each(|name| create_namespace(&kubernetes, name));
    let before = NAMESPACES.map(|name| {
        wait_until("a Pod", || kubernetes.get(&format!("/api/v1/namespaces/{name}/pods"))["items"][0].is_object());
        objects(&kubernetes, name)
    });
    assert!(before.iter().all(|objects| objects.lines().count() == 5), "{before:?}");

    kubernetes.kubectl(&["delete", "namespace", "--wait=false", NAMESPACES[0], NAMESPACES[1]]);
    NAMESPACES.iter().for_each(|name| wait_until_deleted(&kubernetes, &format!("/api/v1/namespaces/{name}")));
    // The manual asks for this stop. It also makes the new image the last change of its Deployment.
    drop(controllers);
    kubernetes.kubectl(&["set", "image", "deployment/web", "web=web:2"]);

    restore_with_ringctl(&instance);
    wait_until("the objects that ringctl has restored", || objects(&kubernetes, "shop") == before[0]);
    assert_eq!(objects(&kubernetes, "blog"), "");

    restore_in_browser(Browser::start(), &instance);

    // The garbage collector is at work when it has deleted an object without an owner.
    let owner = json!({"apiVersion": "v1", "kind": "Secret", "name": "none", "uid": "none"});
    let orphan = json!({"metadata": {"name": "orphan", "ownerReferences": [owner]}});
    create(&kubernetes, "/api/v1/namespaces/shop/configmaps", &orphan);
    let _controllers = kubernetes.controller_manager(CONTROLLERS);
    wait_until_deleted(&kubernetes, "/api/v1/namespaces/shop/configmaps/orphan");

    assert_eq!(NAMESPACES.map(|name| objects(&kubernetes, name)), before);
    for name in NAMESPACES {
        assert_eq!(kubernetes.get(&format!("/api/v1/namespaces/{name}"))["status"]["phase"], "Active");
    }
    assert_eq!(kubernetes.kubectl(&["get", "deployment/web", "--output=jsonpath={..image}"]), "web:2");
}

fn restore_with_ringctl(instance: &Instance) {
    let log = ringctl(instance, &format!("log -p {WEB}"));
    let has_line = |sign, end| log.lines().any(|line| line.starts_with(sign) && line.ends_with(end));
    assert!(has_line('-', "image: web:1") && has_line('+', "image: web:2") && log.contains("kubectl-set"), "{log}");
    let deletions = ringctl(instance, "log /registry/ --deleted --namespace shop");
    assert!(deletions.contains("/registry/namespaces/shop") && !deletions.contains("/blog"), "{deletions}");

    let log = ringctl(instance, "log -p /registry/namespaces/shop -w json");
    let first = log.lines().find(|line| line.contains("+  deletionTimestamp:")).expect("the deletion");
    let revision = serde_json::from_str::<Value>(first).expect("JSON")["revision"].as_u64().expect("a revision");
    let too_late = ringctl(instance, &format!("restore --namespace shop --at rev:{revision} --dry-run -w json"));
    assert!(too_late.contains(r#""terminating":true"#), "{too_late}");

    let output = ringctl(instance, &format!("restore --namespace shop --at rev:{} --yes", revision - 1));
    assert!(output.contains("Deployment shop/web") && output.ends_with("Restored 6 keys.\n"), "{output}");
}

fn restore_in_browser(mut browser: Browser, instance: &Instance) {
    let url = console_url(instance);
    browser.open(&format!("{url}#/timeline?key={WEB}"));
    select_newest(&mut browser);
    browser
        .wait_for("[...document.querySelectorAll('.diff ins')].some(line => line.innerText.includes('image: web:2'))");
    browser.wait_for_text("Field manager: kubectl-set");

    browser.open(&format!("{url}#/timeline?deleted=1&namespace=blog"));
    browser.wait_for("document.querySelector('.row a[title=\"/registry/namespaces/blog\"]')");
    select_newest(&mut browser);
    browser.click("Restore the namespace…");
    browser.wait_for_text("Stop all instances of kube-controller-manager");
    browser.click("Restore 6 keys");
    browser.wait_for_text("Restored 6 keys.");
    browser.assert_clean(&instance.server_url());
}
