//! Compares decoded values with the JSON of the real kube-apiserver that has stored them.

use std::collections::BTreeSet;

use ringd_testkit::kubernetes::Kubernetes;
use ringd_testkit::{Instance, grpc, wait_for};
use ringd_values::{Format, Secrets, decode, diff, field_manager, is_in_namespace};
use serde_json::{Value, json};

const OBJECTS: &str = include_str!("../../tools/files/kubernetes-objects.yaml");
const ENCRYPTION: &str = concat!(
    "--encryption-provider-config=",
    env!("CARGO_MANIFEST_DIR"),
    "/tests/tools/files/kubernetes-encryption.yaml"
);
const ENCRYPTED_KEY: &str = "/registry/example.com/vaults/shop";

fn text(value: &Value) -> &str {
    value.as_str().expect("a string")
}

fn items(value: &Value) -> &[Value] {
    value.as_array().expect("a list")
}

fn version_path(version: &str) -> String {
    format!("/{}/{version}", if version == "v1" { "api" } else { "apis" })
}

/// The path of the list that contains an object. A custom resource gets one some time after its definition.
fn list_path(api: &Kubernetes, object: &Value) -> String {
    let version = version_path(text(&object["apiVersion"]));
    let is_wanted = |resource: &&Value| resource["kind"] == object["kind"] && !text(&resource["name"]).contains('/');
    let resource =
        wait_for(text(&object["kind"]), || items(&api.get(&version)["resources"]).iter().find(is_wanted).cloned());

    let namespace = object["metadata"]["namespace"].as_str().map(|name| format!("/namespaces/{name}"));
    format!("{version}{}/{}", namespace.unwrap_or_default(), text(&resource["name"]))
}

fn create(api: &Kubernetes, object: &Value) {
    let path = list_path(api, object);
    api.get(&path);
    let (status, body) = api.try_request("POST", &path, &object.to_string()).expect("a response");
    assert_eq!(status, 201, "{path}: {body}");
}

/// The kinds that the kube-apiserver can store.
fn served_kinds(api: &Kubernetes) -> BTreeSet<String> {
    let groups = api.get("/apis");
    let versions = items(&groups["groups"]).iter().map(|group| text(&group["preferredVersion"]["groupVersion"]));
    let resources =
        versions.chain(["v1"]).flat_map(|version| items(&api.get(&version_path(version))["resources"]).to_vec());
    let stored = resources.filter(|resource| items(&resource["verbs"]).contains(&json!("watch")));
    stored.map(|resource| text(&resource["kind"]).to_owned()).collect()
}

/// The kube-apiserver writes `null` for some absent fields.
fn remove_nulls(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(remove_nulls),
        Value::Object(fields) => {
            fields.retain(|_, value| !value.is_null());
            fields.values_mut().for_each(remove_nulls);
        }
        _ => {}
    }
}

fn read_yaml(key: &str, value: &[u8]) -> Value {
    let decoded = decode(key.as_bytes(), value, Secrets::Shown);
    assert_eq!(decoded.format, Format::Kubernetes, "{key}: {}", decoded.text);

    let mut object = serde_saphyr::from_str(&decoded.text).expect("YAML");
    convert_to_served_version(&mut object);
    remove_nulls(&mut object);
    object
}

/// Some kinds are stored in a beta version that the kube-apiserver doesn't serve.
fn convert_to_served_version(object: &mut Value) {
    if object["apiVersion"] == "apiextensions.k8s.io/v1beta1" {
        let spec = &mut object["spec"];
        spec["versions"][0]["schema"] = spec["validation"].take();
        assert_eq!(spec["version"].take(), "v1");
        assert_eq!(spec["preserveUnknownFields"].take(), false);
    }
    object["apiVersion"] = text(&object["apiVersion"]).replace("beta1", "").replace("beta2", "").into();
}

/// Compares the version that the kube-apiserver returns, because its own controllers still change some objects.
fn difference(api: &Kubernetes, store: &grpc::GrpcClient, key: &str, object: &Value) -> Option<String> {
    let mut expected = api.get(&format!("{}/{}", list_path(api, object), text(&object["metadata"]["name"])));
    let revision = text(&expected["metadata"]["resourceVersion"].take()).parse().expect("a revision");
    if expected["kind"] == "PersistentVolumeClaim" {
        assert_eq!(expected["status"]["phase"].take(), "Pending", "a default, which isn't stored");
    }
    remove_nulls(&mut expected);

    let mut request = ringd_testkit::v3::range_request(key, "");
    request.revision = revision;
    let decoded = read_yaml(key, &store.call(&request).expect("a version").kvs[0].value);
    (decoded != expected).then(|| format!("{key}:\n{decoded}\n{expected}\n"))
}

#[test]
fn every_stored_object_equals_the_json_of_the_apiserver() {
    let instance = Instance::new();
    let _server = instance.start();
    let flags = [ENCRYPTION, "--watch-cache=false", "--etcd-compaction-interval=0"];
    let api = Kubernetes::start(&instance.client_url(), &flags);
    let store = instance.grpc();
    let stored = |key: &str| store.range(key, "").kvs.remove(0).value;

    let objects: Vec<Value> = serde_saphyr::from_str(OBJECTS).unwrap();
    objects.iter().for_each(|object| create(&api, object));

    // A change by kubectl.
    let key = "/registry/deployments/shop/web";
    let before = stored(key);
    api.kubectl(&["--namespace=shop", "set", "image", "deployment/web", "web=nginx:2"]);
    let hunks = diff(key.as_bytes(), Some(&before), Some(&stored(key)), Secrets::Hidden).text;
    assert!(hunks.contains("-        image: nginx:1\n+        image: nginx:2\n"), "{hunks}");
    assert_eq!(field_manager(Some(&before), &stored(key)).as_deref(), Some("kubectl-set"));

    // A Secret that kubectl has copied into an annotation, and an encrypted object.
    api.apply("apiVersion: v1\nkind: Secret\nmetadata: {name: web, namespace: shop}\ndata: {password: enp6}");
    let secret = decode(b"", &stored("/registry/secrets/shop/web"), Secrets::Hidden).text;
    assert!(secret.contains("password: (hidden)") && !secret.contains("enp6"), "{secret}");
    let label = decode(b"", &stored(ENCRYPTED_KEY), Secrets::Hidden).text;
    assert!(label.starts_with("(encrypted by Kubernetes with aescbc v1, key tests, "), "{label}");

    let mut differences = String::new();
    let mut missing = served_kinds(&api);
    missing.remove("Vault");
    for pair in store.range("/registry/", "/registry0").kvs.iter().filter(|pair| pair.key != ENCRYPTED_KEY.as_bytes()) {
        let key = crate::tools::common::text(&pair.key);
        let object = read_yaml(&key, &pair.value);
        missing.remove(text(&object["kind"]));

        let namespace = &object["metadata"][if object["kind"] == "Namespace" { "name" } else { "namespace" }];
        assert_eq!(is_in_namespace(&pair.key, "shop"), namespace == "shop", "{key}");

        // The API doesn't serve the bitmaps of allocated ports and addresses.
        if object["kind"] != "RangeAllocation" {
            differences.extend(difference(&api, &store, &key, &object));
        }
    }
    assert!(missing.is_empty(), "kubernetes-objects.yaml lacks {missing:?}");
    assert!(differences.is_empty(), "{differences}");
}
