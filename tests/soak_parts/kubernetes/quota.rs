//! A client creates objects without end: first below a prefix with a quota, and then until the quota of the member is full.

use ringd_testkit::kubernetes::Kubernetes;
use ringd_testkit::{Instance, wait_until};
use serde_json::{Value, json};

const NAMESPACE: &str = "/api/v1/namespaces/default";
const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/default/leases";

/// Returns the body of an error.
fn request(api: &Kubernetes, method: &str, path: &str, body: &Value) -> Result<(), String> {
    let (status, text) = api.try_request(method, path, &body.to_string()).expect("a response");
    if status < 300 { Ok(()) } else { Err(text) }
}

fn create(api: &Kubernetes, resource: &str, name: &str) -> Result<(), String> {
    let object = json!({"metadata": {"name": name}, "data": {"report": "x".repeat(100_000)}});
    request(api, "POST", &format!("{NAMESPACE}/{resource}"), &object)
}

/// Returns the first error.
fn fill(api: &Kubernetes, resource: &str) -> String {
    (0..200).find_map(|number| create(api, resource, &format!("r{number}")).err()).expect("a quota")
}

#[test]
fn kubernetes_survives_a_full_prefix_and_leaves_a_full_quota() {
    let instance =
        Instance::with_flags(&["--quota-backend-bytes=8MiB", "--ringd-quota-prefix=/registry/secrets/=1MiB"]);
    let server = instance.start();
    let api = Kubernetes::start(&instance.client_url(), &["--etcd-compaction-interval=3s"]);
    let has_alarm = || instance.metric("ringd_alarm_nospace") == 1.0;

    let error = fill(&api, "secrets");
    assert!(error.contains("/registry/secrets/") && error.contains("--ringd-quota-prefix"), "{error}");
    assert_eq!(instance.request("GET", "/health", "").status, 200);
    for path in [LEASES, "/api/v1/nodes"] {
        request(&api, "POST", path, &json!({"metadata": {"name": "node-1"}})).unwrap();
    }
    let pod = json!({"metadata": {"name": "web"}, "spec": {"containers": [{"name": "web", "image": "shop"}]}});
    request(&api, "POST", &format!("{NAMESPACE}/pods"), &pod).unwrap();
    api.kubectl(&["delete", "secret", "r0"]);
    create(&api, "secrets", "r0").unwrap();

    let error = fill(&api, "configmaps");
    assert!(error.contains("database space exceeded") && has_alarm(), "{error}");
    server.wait_for_log("The largest prefix is /registry/configmaps/");
    request(&api, "PATCH", "/api/v1/nodes/node-1/status", &json!({"status": {"phase": "Running"}})).unwrap();

    // Renewals and deletions don't depend on the reserve for updates.
    let more = json!({"data": {"more": "x".repeat(200_000)}});
    assert!((0..50).any(|number| request(&api, "PATCH", &format!("{NAMESPACE}/configmaps/r{number}"), &more).is_err()));
    request(&api, "PATCH", &format!("{LEASES}/node-1"), &json!({"spec": {"holderIdentity": "other"}})).unwrap();
    api.kubectl(&["delete", "pod", "web"]);
    assert!(has_alarm());

    api.kubectl(&["delete", "configmaps", "--all", "--wait=false"]);
    wait_until("the end of the alarm", || !has_alarm());
    create(&api, "configmaps", "new").unwrap();
}
